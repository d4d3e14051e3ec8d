//! Chooses each replica's directory at startup, among the copies that the storage has found.
//!
//! An empty or older copy in place of the current copy could become the leader. So a replica stays
//! offline if its current copy may be in a directory that cannot be read, or cannot be
//! distinguished from an older copy.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{DirectoryId, NodeId};

use super::replica_directory::ReplicaDirectories;

/// The directories of the replicas that were found, and of the replicas that must not be created
/// again. [`DirectoryId::LOST`] if the directory is not known.
pub(super) fn choose_directories(
    broker: NodeId,
    image: &MetadataImage,
    found: &BTreeSet<(PartitionId, DirectoryId)>,
    directories: &ReplicaDirectories,
    has_offline_directory: bool,
) -> BTreeMap<PartitionId, DirectoryId> {
    let named = |id| {
        let partition = image.topics().partition(id);
        partition
            .and_then(|partition| partition.directory(broker))
            .unwrap_or(DirectoryId::UNASSIGNED)
    };

    // If there are two copies, the metadata names the copy that was in use. After the replica has
    // failed, the metadata names neither copy.
    let mut chosen = BTreeMap::new();
    for &(id, directory) in found {
        if named(id) == directory || !chosen.contains_key(&id) {
            chosen.insert(id, directory);
        } else if named(id) == DirectoryId::LOST {
            chosen.insert(id, DirectoryId::LOST);
        }
    }

    if has_offline_directory {
        for (id, _) in image.topics().replicas_on(broker) {
            match named(id) {
                DirectoryId::UNASSIGNED | DirectoryId::MIGRATING => {
                    chosen.entry(id).or_insert(DirectoryId::LOST);
                }
                named if !directories.is_online(named) => {
                    chosen.insert(id, named);
                }
                _ => {}
            }
        }
    }
    chosen
}
