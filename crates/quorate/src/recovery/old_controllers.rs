//! Checks that no old controller runs. With others it could elect a leader, and the cluster would
//! have two quorums.
//!
//! | At an old address | Verdict |
//! |---|---|
//! | no connection can be opened | stopped, as far as this machine can tell |
//! | a broker, or a controller of another cluster | stopped |
//! | a controller of this cluster | running |
//! | a connection is accepted, and there is no such response | possibly running: frozen, or with other security settings |

use std::collections::BTreeSet;
use std::io;

use quorate_client::{ClientError, Connection, ConnectionConfig, Resolver, connect_tcp};
use quorate_protocol::messages::{ApiKey, FetchRequest};
use quorate_types::{Address, Epoch, ErrorCode, OffsetAndEpoch};
use tokio::time::timeout;

/// What was found at the address of an old controller.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OldController {
    /// No connection can be opened, for this reason.
    Unreachable(String),
    /// A broker, or a controller of another cluster.
    OtherServer,
    /// A controller of this cluster.
    Running,
    /// Something accepts connections, and fails to respond for this reason.
    PossiblyRunning(String),
    /// The same, at an address of [`assume_stopped`](super::RecoveryOptions::assume_stopped).
    AssumedStopped,
}

impl OldController {
    /// Whether this finding forbids the recovery.
    pub fn may_run(&self) -> bool {
        matches!(self, OldController::Running | OldController::PossiblyRunning(_))
    }
}

/// Probes all addresses at once.
pub(super) fn probe_all(
    addresses: BTreeSet<Address>,
    assume_stopped: &[Address],
    cluster_id: &str,
    config: &ConnectionConfig,
) -> io::Result<Vec<(Address, OldController)>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let spawn = |address: &Address| {
        runtime.spawn(probe(address.clone(), cluster_id.to_owned(), config.clone()))
    };
    let probes = Vec::from_iter(addresses.iter().map(spawn));

    let findings = addresses.into_iter().zip(probes).map(|(address, probe)| {
        match runtime.block_on(probe)? {
            OldController::PossiblyRunning(_) if assume_stopped.contains(&address) => {
                Ok((address, OldController::AssumedStopped))
            }
            found => Ok((address, found)),
        }
    });
    findings.collect()
}

async fn probe(address: Address, cluster_id: String, config: ConnectionConfig) -> OldController {
    // A slow name server must not make a running controller look stopped.
    if let Err(error) = Resolver::global().resolve(&address.host).await {
        return OldController::Unreachable(error.to_string());
    }
    match timeout(config.connect_timeout, connect_tcp(&address)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return OldController::Unreachable(error.to_string()),
        Err(_) => return OldController::Unreachable("timed out".to_owned()),
    }
    let identified = identify(&address, &cluster_id, &config).await;
    identified.unwrap_or_else(|error| OldController::PossiblyRunning(error.to_string()))
}

async fn identify(
    address: &Address,
    cluster_id: &str,
    config: &ConnectionConfig,
) -> Result<OldController, ClientError> {
    let connection = Connection::open(&address.to_string(), config).await?;

    // Controllers do not support Metadata.
    if connection.versions(ApiKey::Metadata).is_some() {
        return Ok(OldController::OtherServer);
    }

    // A controller checks the cluster id of a fetch also without a leader.
    let request = FetchRequest::anonymous(cluster_id, Epoch(0), OffsetAndEpoch::default());
    Ok(match connection.send(&request).await?.error_code {
        ErrorCode::InconsistentClusterId => OldController::OtherServer,
        _ => OldController::Running,
    })
}
