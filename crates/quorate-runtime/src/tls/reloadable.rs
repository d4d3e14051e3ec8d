//! A TLS configuration that can be replaced while it is in use, as certificates are before they
//! expire.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use quorate_node::certificates::LoadedCertificate;

/// Clones share the configuration.
#[derive(Debug)]
pub(super) struct ReloadableConfig<T> {
    current: Arc<RwLock<(Arc<T>, Vec<LoadedCertificate>)>>,
    /// Why the files of the configuration cannot replace it.
    pub(super) reload_error: Arc<Mutex<Option<String>>>,
}

impl<T> ReloadableConfig<T> {
    /// `certificates` describes the certificates in `config`.
    pub(super) fn new(config: T, certificates: Vec<LoadedCertificate>) -> ReloadableConfig<T> {
        let current = Arc::new(RwLock::new((Arc::new(config), certificates)));
        ReloadableConfig { current, reload_error: Arc::default() }
    }

    /// The configuration for a new connection.
    pub(super) fn current(&self) -> Arc<T> {
        self.current.read().0.clone()
    }

    pub(super) fn certificates(&self) -> Vec<LoadedCertificate> {
        self.current.read().1.clone()
    }

    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.current) > 1
    }

    pub(super) fn replace_config(&self, new: &ReloadableConfig<T>) {
        let new = new.current.read().clone();
        *self.current.write() = new;
    }
}

impl<T> Clone for ReloadableConfig<T> {
    fn clone(&self) -> ReloadableConfig<T> {
        ReloadableConfig { current: self.current.clone(), reload_error: self.reload_error.clone() }
    }
}
