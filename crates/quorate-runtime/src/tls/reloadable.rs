//! A TLS configuration that can be replaced while it is in use, as certificates are before they expire.

use std::sync::Arc;

use parking_lot::RwLock;

/// Clones share the configuration.
#[derive(Debug)]
pub(super) struct ReloadableConfig<T>(Arc<RwLock<Arc<T>>>);

impl<T> ReloadableConfig<T> {
    pub(super) fn new(config: T) -> ReloadableConfig<T> {
        ReloadableConfig(Arc::new(RwLock::new(Arc::new(config))))
    }

    /// The configuration for a new connection.
    pub(super) fn current(&self) -> Arc<T> {
        self.0.read().clone()
    }

    pub(super) fn replace_config(&self, new: &ReloadableConfig<T>) {
        let new = new.current();
        *self.0.write() = new;
    }
}

impl<T> Clone for ReloadableConfig<T> {
    fn clone(&self) -> ReloadableConfig<T> {
        ReloadableConfig(Arc::clone(&self.0))
    }
}
