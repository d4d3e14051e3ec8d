//! The directory of a node: which service and which deployment it belongs to.
//!
//! `cluster.id` in `meta.properties` says both:
//!
//! | `cluster.id` | The directory |
//! |---|---|
//! | `NAME.empty` | has only its directory id |
//! | `NAME.restored~CHECKSUM` | has the data of that backup, and belongs to no deployment yet |
//! | `NAME.RANDOM` | belongs to the deployment with this id |
//! | `NAME.RANDOM~CHECKSUM` | the same for a deployment that has begun with that backup |
//!
//! A deployment that has begun empty with 0.2 or later is [closed](crate::open_access), and has
//! `~closed` behind `RANDOM`. A restore inherits that mark, behind `restored`. Version 0.1 passes
//! the mark on as a part of the id or of the checksum.

use std::path::Path;
use std::sync::Arc;

use quorate_node::bootstrap::{DirectoryState, NodeStatus, StartMode};
use quorate_runtime::{
    BootstrapDirectory, DirectoryError, StartError, read_cluster_id, restored_cluster_id,
};
use quorate_storage::vfs::Vfs;
use quorate_types::{NodeId, Rng};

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

/// A random id for a deployment that the node with this status begins.
pub(crate) fn new_cluster_id<S: StateMachine>(rng: &mut Rng, status: &NodeStatus) -> String {
    match &status.state {
        DirectoryState::Restored { backup } => format!("{}.{}~{backup}", S::name(), rng.uuid()),
        _ => format!("{}.{}~{CLOSED}", S::name(), rng.uuid()),
    }
}

/// The `cluster.id` of a directory that is restored from a backup of the deployment `source`.
pub(crate) fn restored_id<S: StateMachine>(source: &str, checksum: u32) -> String {
    let mark = if is_closed(source) { format!("{CLOSED}~") } else { String::new() };
    restored_cluster_id(S::name(), &format!("{mark}{checksum:08x}"))
}

/// Whether a `cluster.id` has the mark of a closed deployment.
pub(crate) fn is_closed(cluster_id: &str) -> bool {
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
