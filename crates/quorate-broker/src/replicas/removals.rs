//! Why a replica leaves the broker, and so whether its records may be deleted.
//!
//! | The partition | Running broker | At the start |
//! |---|---|---|
//! | is not in the metadata | deleted | deleted with [evidence](super::known_topics), or else unknown |
//! | has other replicas | moved | moved with the same evidence, or else unknown |
//! | either, and a disaster recovery may be the cause | unknown | unknown |
//!
//! A disaster recovery or a restore of the controllers can undo the creation of a topic and a
//! reassignment. The replica may then be the only copy of the records.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::Offset;

use super::RemovalReason;
use super::known_topics::KnownTopics;

/// What the broker knows about the change that removes a replica.
#[derive(Debug, Default)]
pub(super) struct RemovalContext {
    /// The first offset after the last disaster recovery of the metadata log.
    last_recovery: Option<Offset>,
    /// Whether the image has followed from the previous image without a recovery.
    is_continued: bool,
    pub known: KnownTopics,
}

impl RemovalContext {
    pub(super) fn set_last_recovery(&mut self, start: Offset) {
        self.last_recovery = self.last_recovery.max(Some(start));
    }

    /// A new image replaces the image that ends at `previous_end`. Returns whether it continues
    /// that image.
    pub(super) fn on_image(&mut self, previous_end: Offset) -> bool {
        // The new image may end before the last recovery, and still be the result of an earlier
        // recovery.
        self.is_continued = self.last_recovery.is_none_or(|start| start <= previous_end);
        self.is_continued
    }

    /// The removal reason for a replica that the previous image assigned to this broker, but
    /// `image` no longer does.
    pub(super) fn reason_for_change(
        &self,
        image: &MetadataImage,
        id: PartitionId,
    ) -> RemovalReason {
        match image.topics().partition(id) {
            _ if !self.is_continued => RemovalReason::Unknown,
            Some(_) => RemovalReason::Moved,
            None => RemovalReason::Deleted,
        }
    }

    /// The reason for a replica that the storage has found, and that `image` does not assign to
    /// this broker.
    pub(super) fn reason_at_start(&self, image: &MetadataImage, id: PartitionId) -> RemovalReason {
        // Nothing shows whether the replica is older than a recovery.
        match image.topics().partition(id) {
            Some(_) if self.last_recovery.is_none() && self.known.contains(id.topic) => {
                RemovalReason::Moved
            }
            _ if self.is_deleted(image, id) => RemovalReason::Deleted,
            _ => RemovalReason::Unknown,
        }
    }

    pub(super) fn is_deleted(&self, image: &MetadataImage, id: PartitionId) -> bool {
        image.topics().by_id(id.topic).is_none() && self.known.contains(id.topic)
    }
}

/// The warnings about unknown replicas: one for each topic and directory.
pub(crate) fn unknown_replica_warnings(replicas: Vec<(PartitionId, PathBuf)>) -> Vec<String> {
    let mut partitions: BTreeMap<_, Vec<i32>> = BTreeMap::new();
    for (id, path) in replicas {
        partitions.entry((id.topic, path)).or_default().push(id.index);
    }

    let warnings = partitions.into_iter().map(|((topic, path), indexes)| {
        format!(
            "the partitions {indexes:?} of the topic with the id {topic} in {} are set aside, because the metadata \
             does not assign them to this broker, and nothing proves that the topic was deleted; the controllers \
             may have been recovered from an older source; delete their files if you do not need the records",
            path.display()
        )
    });
    warnings.collect()
}
