//! Controllers, brokers and observers of Kafka's metadata in this process.

mod broker;
mod controller;
mod format;
pub(crate) mod founding;
#[cfg(feature = "http")]
mod http;
pub(crate) mod log_directories;
mod observer;
mod observer_updates;
mod running_node;

use std::io;
use std::panic::resume_unwind;

use quorate_client::ConnectionConfig;
use quorate_runtime::ClientSecurity;

pub use broker::{
    BrokerHandle, BrokerListener, BrokerSpec, ClientConnection, Routed, RunningBroker, Session,
};
pub use controller::{ControllerSpec, ListenerSecurity, ListenerSpec};
pub use format::FormatOptions;
pub use founding::RunningDiscovery;
pub use observer::{MetadataUpdate, Observer, ObserverError, ObserverSpec};
pub use running_node::{LatestMetadata, OnEvent, RunningNode};

/// Runs work that blocks on a thread of the current runtime.
///
/// # Errors
/// If the runtime is shutting down.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| match error.try_into_panic() {
        Ok(panic) => resume_unwind(panic),
        Err(cancelled) => io::Error::other(cancelled),
    })
}

/// The configuration of a client's connections with the current certificates.
pub(crate) fn connection_config(security: &ClientSecurity) -> ConnectionConfig {
    ConnectionConfig {
        #[cfg(feature = "tls")]
        tls: security.tls.as_ref().map(quorate_runtime::tls::ClientTls::client_config),
        credentials: security.credentials.clone(),
        ..ConnectionConfig::default()
    }
}
