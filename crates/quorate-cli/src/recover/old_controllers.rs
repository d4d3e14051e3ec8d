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

use anyhow::{Context, bail};
use quorate::client::{ClientError, Connection, ConnectionConfig, Resolver, connect_tcp};
use quorate::protocol::messages::{ApiKey, FetchRequest};
use quorate::types::{Address, Epoch, ErrorCode, OffsetAndEpoch};
use tokio::time::timeout;

use crate::output;

/// What was found at an address.
enum Probe {
    Unreachable(String),
    OtherServer,
    Controller,
    Unidentified(ClientError),
}

/// Probes all addresses at once, and prints the results.
pub fn check_stopped(
    addresses: &BTreeSet<Address>,
    assume_stopped: &[Address],
    cluster_id: &str,
    config: &ConnectionConfig,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot ask the old controllers")?;
    let spawn = |address: &Address| {
        runtime.spawn(probe(address.clone(), cluster_id.to_owned(), config.clone()))
    };
    let probes: Vec<_> = addresses.iter().map(spawn).collect();

    output::print_progress("Old controllers:");
    let mut obstacles = Vec::new();
    for (address, probe) in addresses.iter().zip(probes) {
        let finding = match runtime.block_on(probe)? {
            Probe::Unreachable(reason) => format!("no answer ({reason})"),
            Probe::OtherServer => "no controller of this cluster".to_owned(),
            Probe::Controller => {
                obstacles.push(format!("a controller of this cluster still runs at {address}"));
                "RUNNING".to_owned()
            }
            Probe::Unidentified(_) if assume_stopped.contains(address) => {
                "accepts connections, but is assumed to be stopped".to_owned()
            }
            Probe::Unidentified(error) => {
                obstacles.push(format!(
                    "{address} accepts connections, so a controller may still run there (if none does, add \
                     --assume-stopped {address})"
                ));
                format!("POSSIBLY RUNNING ({error})")
            }
        };
        output::print_progress(format_args!("  {address}: {finding}"));
    }

    if !obstacles.is_empty() {
        bail!("{}. Nothing was written. Stop all old controllers first", obstacles.join("; "));
    }
    output::print_report(
        "Make sure that they are stopped, and not only cut off from this machine. Their directories must \
         never be started again.\n",
    );
    Ok(())
}

async fn probe(address: Address, cluster_id: String, config: ConnectionConfig) -> Probe {
    // A slow name server must not make a running controller look stopped.
    if let Err(error) = Resolver::global().resolve(&address.host).await {
        return Probe::Unreachable(error.to_string());
    }
    match timeout(config.connect_timeout, connect_tcp(&address)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return Probe::Unreachable(error.to_string()),
        Err(_) => return Probe::Unreachable("timed out".to_owned()),
    }
    identify(&address, &cluster_id, &config).await.unwrap_or_else(Probe::Unidentified)
}

async fn identify(
    address: &Address,
    cluster_id: &str,
    config: &ConnectionConfig,
) -> Result<Probe, ClientError> {
    let connection = Connection::open(&address.to_string(), config).await?;

    // Controllers do not support Metadata.
    if connection.versions(ApiKey::Metadata).is_some() {
        return Ok(Probe::OtherServer);
    }

    // A controller checks the cluster id of a fetch also without a leader.
    let request = FetchRequest::anonymous(cluster_id, Epoch(0), OffsetAndEpoch::default());
    Ok(match connection.send(&request).await?.error_code {
        ErrorCode::InconsistentClusterId => Probe::OtherServer,
        _ => Probe::Controller,
    })
}
