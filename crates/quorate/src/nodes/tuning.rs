//! Checks the fields of a spec that tune Raft, the snapshots and the connections. Each value works,
//! or is refused by its name.

use std::time::Duration;

use quorate_node::snapshots::SnapshotConfig;
use quorate_raft::Config;
use quorate_runtime::{ConnectionQuotaConfig, Limits, StartError};
use quorate_types::__private::MAX_TIMEOUT;
use quorate_types::NodeId;

/// The largest value of Kafka's settings. A node that waits longer between two attempts is as good
/// as stopped.
const MAX_DELAY: Duration = Duration::from_millis(i32::MAX as u64);

/// Refuses the values with which a node cannot work, and shortens the timeouts that mean "never"
/// until they can be multiplied.
pub(crate) fn check_tuning(
    node: NodeId,
    raft: &mut Config,
    snapshots: &mut SnapshotConfig,
    limits: &mut Limits,
) -> Result<(), StartError> {
    check_derived_raft_fields(raft, node)?;
    check_timeouts([
        ("raft.election_timeout", Some(&mut raft.election_timeout)),
        ("raft.fetch_timeout", Some(&mut raft.fetch_timeout)),
        ("raft.request_timeout", Some(&mut raft.request_timeout)),
        ("snapshots.clean_every", Some(&mut snapshots.clean_every)),
        ("limits.connect_timeout", Some(&mut limits.connect_timeout)),
        ("limits.tls_handshake_timeout", Some(&mut limits.tls_handshake_timeout)),
        ("limits.login_timeout", Some(&mut limits.login_timeout)),
        ("limits.idle_timeout", limits.idle_timeout.as_mut()),
    ])?;

    let delays = [
        ("raft.retry_backoff", raft.retry_backoff),
        ("raft.max_election_backoff", raft.max_election_backoff),
        ("raft.fetch_max_wait", raft.fetch_max_wait),
        ("raft.failover_election_delay", raft.failover_election_delay),
        ("raft.leader_search_interval", raft.leader_search_interval.unwrap_or_default()),
        ("limits.tls_failure_delay", limits.tls_failure_delay),
    ];
    if let Some((name, _)) = delays.into_iter().find(|(_, delay)| *delay > MAX_DELAY) {
        return Err(StartError::invalid_config(format!("{name} must be at most 24 days")));
    }

    check_counts([
        ("limits.max_frame_bytes", limits.max_frame_bytes),
        ("limits.max_login_frame_bytes", limits.max_login_frame_bytes),
        ("limits.max_memory_bytes", limits.max_memory_bytes),
        ("limits.max_accepted_connections", limits.max_accepted_connections),
    ])
}

/// Only a controller obeys these quotas.
pub(crate) fn check_quotas(quotas: &ConnectionQuotaConfig) -> Result<(), StartError> {
    let max_per_ip =
        quotas.max_per_ip_overrides.values().copied().fold(quotas.max_per_ip, usize::max);
    check_counts([
        ("limits.quotas.max_connections (max.connections)", quotas.max_connections),
        ("limits.quotas.max_per_ip (max.connections.per.ip)", max_per_ip),
    ])
}

pub(crate) fn check_timeouts<const N: usize>(
    timeouts: [(&str, Option<&mut Duration>); N],
) -> Result<(), StartError> {
    for (name, timeout) in timeouts {
        let Some(timeout) = timeout else { continue };
        if timeout.as_millis() == 0 {
            return Err(StartError::invalid_config(format!("{name} must be at least 1 ms")));
        }
        *timeout = MAX_TIMEOUT.min(*timeout);
    }
    Ok(())
}

fn check_counts<const N: usize>(counts: [(&str, usize); N]) -> Result<(), StartError> {
    match counts.into_iter().find(|(_, count)| *count == 0) {
        Some((name, _)) => Err(StartError::invalid_config(format!("{name} must not be 0"))),
        None => Ok(()),
    }
}

/// Refuses changes to the fields of a spec's Raft configuration that the start derives, because
/// they would be overwritten.
fn check_derived_raft_fields(raft: &Config, node: NodeId) -> Result<(), StartError> {
    if raft.local.id != node {
        return Err(StartError::invalid_config(format!(
            "raft.local names node {}, but the spec is for node {node}; leave it unchanged",
            raft.local.id
        )));
    }

    let changed = if raft.local.directory.is_some() {
        "raft.local.directory"
    } else if !raft.endpoints.is_empty() {
        "raft.endpoints"
    } else if raft.bootstrap_server_count != 0 {
        "raft.bootstrap_server_count"
    } else {
        return Ok(());
    };
    Err(StartError::invalid_config(format!(
        "{changed} is derived from the spec; leave it unchanged"
    )))
}
