//! Tells a frozen server from a slow request.
//!
//! A server responds to the requests of a connection in order, so a probe needs a connection of its
//! own. It consists of ApiVersions, which needs no login and no permission.

use std::io;
use std::time::Duration;

use quorate_types::Address;
use tokio::time::sleep;

use super::{ClientError, Connection, ConnectionConfig, TransferProgress};

/// The time without a response after which a server is probed, and the time between two probes.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// A server that does not answer a probe within this time counts as frozen.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits for `work`, as long as the server answers probes or a transfer makes progress. Returns
/// `None` otherwise.
pub(super) async fn unless_frozen<T>(
    server: &Address,
    config: &ConnectionConfig,
    progress: Option<&TransferProgress>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = wait_until_frozen(server, config, progress) => None,
    }
}

async fn wait_until_frozen(
    server: &Address,
    config: &ConnectionConfig,
    progress: Option<&TransferProgress>,
) {
    // A transfer that fills a slow link also delays the probes.
    let is_transferring = || progress.is_some_and(|it| it.postponed_until(PROBE_TIMEOUT).is_some());
    loop {
        sleep(PROBE_INTERVAL).await;

        // A refused or closed probe proves nothing: the server may have too many connections, or
        // may be finishing its requests before it stops.
        let config = ConnectionConfig {
            credentials: None,
            cluster_id: None,
            connect_timeout: PROBE_TIMEOUT,
            ..config.clone()
        };
        if let Err(ClientError::Connect { source, .. }) =
            Connection::open_address(server, &config).await
            && source.kind() == io::ErrorKind::TimedOut
            && !is_transferring()
        {
            return;
        }
    }
}
