//! A TLS configuration that can be replaced while it is in use, as certificates are before they expire.

use std::sync::Arc;

use parking_lot::RwLock;
use quorate_node::certificates::LoadedCertificate;

/// Clones share the configuration.
#[derive(Debug)]
pub(super) struct ReloadableConfig<T>(Arc<RwLock<(Arc<T>, Vec<LoadedCertificate>)>>);

impl<T> ReloadableConfig<T> {
    /// `certificates` describes the certificates in `config`.
    pub(super) fn new(config: T, certificates: Vec<LoadedCertificate>) -> ReloadableConfig<T> {
        ReloadableConfig(Arc::new(RwLock::new((Arc::new(config), certificates))))
    }

    /// The configuration for a new connection.
    pub(super) fn current(&self) -> Arc<T> {
        self.0.read().0.clone()
    }

    pub(super) fn certificates(&self) -> Vec<LoadedCertificate> {
        self.0.read().1.clone()
    }

    pub(super) fn replace_config(&self, new: &ReloadableConfig<T>) {
        let new = new.0.read().clone();
        *self.0.write() = new;
    }
}

impl<T> Clone for ReloadableConfig<T> {
    fn clone(&self) -> ReloadableConfig<T> {
        ReloadableConfig(Arc::clone(&self.0))
    }
}
