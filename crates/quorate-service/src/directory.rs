//! The directory of a node: which service and which deployment it belongs to.
//!
//! `cluster.id` in `meta.properties` says both:
//!
//! | `cluster.id` | The directory |
//! |---|---|
//! | `NAME.empty` | has only its directory id |
//! | `NAME.restored~POINT~CHECKSUM` | has the data of that backup, and belongs to no deployment yet |
//! | `NAME.RANDOM` | belongs to the deployment with this id |
//! | `NAME.RANDOM~POINT~CHECKSUM` | the same for a deployment that has begun with that backup |
//!
//! `POINT` is the [`RestorePoint`]: the end of the backup, or the raised start of the deployment.
//! Versions before 0.3 write none, and their restores raise nothing.
//!
//! A deployment that has begun empty with 0.2 or later has `~closed` behind `RANDOM`. A restore
//! inherits that mark, behind `restored`. The mark matters only after a rollback: version 0.3
//! admits strangers to a deployment without it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::bootstrap::{DirectoryState, NodeStatus, RestorePoint, StartMode};
use quorate_runtime::{
    BootstrapDirectory, Clock, DirectoryError, StartError, read_cluster_id, restored_cluster_id,
};
use quorate_storage::vfs::Vfs;
use quorate_types::{NodeId, OffsetAndEpoch, Rng, WallTime};

use crate::peers::Peers;
use crate::state_machine::StateMachine;

const CLOSED: &str = "closed";

/// The directory of node `id`, which is one of `peers`.
///
/// # Errors
/// If it belongs to another service. Opening a log repairs it, so that log must not be opened.
pub(crate) fn node_directory<'a, S: StateMachine>(
    vfs: Arc<dyn Vfs>,
    path: &'a Path,
    id: NodeId,
    peers: &Peers,
    mode: StartMode,
) -> Result<BootstrapDirectory<'a>, StartError> {
    if let Some(cluster_id) = read_cluster_id(&*vfs, path)?
        && !is_of_service::<S>(&cluster_id)
    {
        return Err(StartError::Directory(DirectoryError::OtherService {
            directory: path.to_owned(),
            found: service_name(&cluster_id).to_owned(),
            expected: S::name().to_owned(),
        }));
    }
    Ok(BootstrapDirectory {
        vfs,
        path,
        node: id,
        kind: S::name(),
        cluster_id: None,
        peers: peers.to_map(),
        mode,
        bootstrap_setting: "StartMode::BootstrapOrJoin",
        features: Vec::new(),
    })
}

/// A random id for a deployment that begins empty.
pub(crate) fn empty_deployment_id<S: StateMachine>(rng: &mut Rng) -> String {
    format!("{}.{}~{CLOSED}", S::name(), rng.uuid())
}

/// A random id for a deployment that the node with this status begins.
pub(crate) fn new_cluster_id<S: StateMachine>(
    rng: &mut Rng,
    status: &NodeStatus,
    clock: Clock,
) -> Result<String, StartError> {
    let DirectoryState::Restored { backup } = &status.state else {
        return Ok(empty_deployment_id::<S>(rng));
    };

    let mut backup = backup.clone();
    if let Some(end) = RestorePoint::find_in(&backup) {
        let start = end.raised(wait_for_next_second(clock)).map_err(|epoch| {
            StartError::invalid_config(format!(
                "the restored log cannot continue in epoch {epoch}, which is out of range; check \
                 the clock of this machine"
            ))
        })?;
        backup = backup.replace(&end.to_string(), &start.to_string());
    }
    Ok(format!("{}.{}~{backup}", S::name(), rng.uuid()))
}

/// The margins grow once a second, so two restores of one backup must not use the same second.
#[allow(clippy::disallowed_methods, reason = "a node starts on a thread that may block")]
fn wait_for_next_second(clock: Clock) -> WallTime {
    let now = clock.now().wall.0;
    let remaining_ms = 1_000 - now.rem_euclid(1_000);
    std::thread::sleep(Duration::from_millis(remaining_ms.unsigned_abs()));
    WallTime(now + remaining_ms)
}

/// The `cluster.id` of a directory that is restored from a backup of the deployment `source`.
pub(crate) fn restored_id<S: StateMachine>(
    source: &str,
    end: OffsetAndEpoch,
    checksum: u32,
) -> String {
    let mark = if is_closed(source) { format!("{CLOSED}~") } else { String::new() };
    let count = RestorePoint::find_in(source).map_or(0, |point| point.count);
    let point = RestorePoint { count, start: end };
    restored_cluster_id(S::name(), &format!("{mark}{point}~{checksum:08x}"))
}

/// Whether a `cluster.id` has the mark of a closed deployment.
fn is_closed(cluster_id: &str) -> bool {
    let (_, deployment) = cluster_id.rsplit_once('.').unwrap_or_default();
    deployment.split('~').any(|part| part == CLOSED)
}

/// Whether the directory or the deployment with this `cluster.id` has begun with the backup that
/// has this checksum.
pub(crate) fn is_restored_from(cluster_id: &str, checksum: u32) -> bool {
    cluster_id.ends_with(&format!("~{checksum:08x}"))
}

/// Whether a `cluster.id` is one of this service.
pub(crate) fn is_of_service<S: StateMachine>(cluster_id: &str) -> bool {
    service_name(cluster_id) == S::name()
}

/// The name of the service in a `cluster.id`. The id of a Kafka cluster is returned whole.
pub(crate) fn service_name(cluster_id: &str) -> &str {
    cluster_id.rsplit_once('.').map_or(cluster_id, |(name, _)| name)
}
