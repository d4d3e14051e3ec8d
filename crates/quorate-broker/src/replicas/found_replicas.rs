//! Decides at the start in which directory each replica is, from the copies that the storage has
//! found.
//!
//! An empty or older copy in place of the current one could become the leader. So a replica stays
//! offline if its current copy may be in a directory that cannot be read, or cannot be told from an
//! older one.

use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{DirectoryId, NodeId};

use super::replica_directory::ReplicaDirectories;

/// The directories of the replicas that were found, and of those that must not be created again.
/// [`DirectoryId::LOST`] if the directory is not known.
pub(super) fn choose_directories(
    broker: NodeId,
    image: &MetadataImage,
    found: &BTreeSet<(PartitionId, DirectoryId)>,
    directories: &ReplicaDirectories,
    has_offline_directory: bool,
) -> BTreeMap<PartitionId, DirectoryId> {
    let named = |id| {
        let partition = image.topics().partition(id);
        partition.and_then(|it| it.directory(broker)).unwrap_or(DirectoryId::UNASSIGNED)
    };

    // Of two copies, the one that the metadata names has been in use. It names none after the
    // replica has failed.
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
