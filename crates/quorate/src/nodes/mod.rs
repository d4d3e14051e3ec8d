//! Controllers, brokers and observers of Kafka's metadata in this process.

pub(crate) mod authorizer_settings;
pub(crate) mod broker;
pub(crate) mod controller;
mod event_handler;
pub(crate) mod format;
#[cfg(feature = "http")]
mod http;
pub(crate) mod log_directories;
mod metadata_watch;
pub(crate) mod observer;
pub(crate) mod observer_updates;
mod running_controller;
pub(crate) mod tuning;

use std::collections::BTreeSet;
use std::io;
use std::panic::resume_unwind;

pub use broker::{
    BrokerHandle, BrokerListener, BrokerSpec, ClientConnection, Routed, RunningBroker, Session,
};
pub use controller::{ControllerSpec, ListenerSecurity, ListenerSpec};
pub use format::FormatOptions;
use metadata_watch::LatestMetadata;
pub use metadata_watch::MetadataWatch;
pub use observer::{MetadataUpdate, ObserverError, ObserverSpec, RunningObserver};
use quorate_controller::NodeSetting;
use quorate_node::io::Address;
use quorate_runtime::{Limits, StartError};
pub use running_controller::RunningController;

/// Parses the addresses of controllers: `host:port`, separated by commas.
fn parse_addresses(text: &str) -> Result<Vec<Address>, StartError> {
    let addresses: Result<Vec<Address>, _> = text.split(',').map(str::parse).collect();
    let addresses = addresses.map_err(StartError::invalid_config)?;
    if BTreeSet::from_iter(&addresses).len() < addresses.len() {
        let reason = format!("{text}: two controllers have the same address");
        return Err(StartError::invalid_config(reason));
    }
    Ok(addresses)
}

/// Makes DescribeConfigs report the size limit that applies before a SASL login. Its default is
/// lower than Kafka's, and a program can change it without a properties file.
fn describe_login_limit(settings: &mut Vec<NodeSetting>, limits: &Limits) {
    const KEY: &str = "sasl.server.max.receive.size";
    let is_in_file = settings.iter().any(|setting| setting.name() == KEY && setting.is_set());
    settings.retain(|setting| setting.name() != KEY);

    let default = Limits::default().max_login_frame_bytes;
    settings.push(NodeSetting::new(KEY, Some(&default.to_string()), false, None));

    let limit = limits.max_login_frame_bytes;
    if is_in_file || limit != default {
        settings.push(NodeSetting::new(KEY, Some(&limit.to_string()), true, None));
    }
}

/// Runs work that blocks on a thread of the current runtime.
///
/// # Errors
/// If the runtime is shutting down.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| match error.try_into_panic() {
        Ok(panic) => resume_unwind(panic),
        Err(cancelled) => io::Error::other(cancelled),
    })
}
