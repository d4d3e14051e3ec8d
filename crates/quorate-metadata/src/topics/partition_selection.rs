//! Selections of partitions, and walks over them while they change.
//!
//! A walk follows the ordinals. A relocated topic always gets higher ordinals, so a walk that
//! continues later visits all partitions that existed at its start, some possibly twice. The walk
//! may miss partitions that are created meanwhile.

use quorate_types::{DirectoryId, NodeId};

use super::bitmap::Bitmap;
use super::{PackedPartition, Partition, PartitionId, Topics};

/// A step of a walk checks at most this many times its limit.
const MAX_CHECKS_PER_RESULT: usize = 16;
/// The largest initial capacity for the partitions of a step.
const MAX_INITIAL_CAPACITY: usize = 256;

/// A filter for partitions that [`Topics::select`] answers from an index, without a scan of all
/// partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selection {
    /// Partitions with a replica on the broker.
    ReplicaOn(NodeId),
    /// Partitions that the broker leads.
    LedBy(NodeId),
    /// Partitions with the broker in the ISR.
    InIsr(NodeId),
    /// Partitions with the broker in the ELR.
    InElr(NodeId),
    /// Partitions with a replica in that directory of the broker.
    InDirectory(NodeId, DirectoryId),
    /// Partitions without a leader.
    Leaderless,
    /// Partitions whose leader is not the first replica.
    NotPreferred,
    /// Partitions with a pending reassignment.
    Reassigning,
}

/// The position at which [`select_chunk`] continues. The default is the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SelectionPosition(pub u32);

impl SelectionPosition {
    /// The position at which a walk continues with this partition; `None` if it does not exist.
    pub fn of(topics: &Topics, id: PartitionId) -> Option<SelectionPosition> {
        topics.by_id(id.topic)?.entry.ordinal(id.index).map(SelectionPosition)
    }
}

/// The result of one call of [`select_chunk`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectionChunk {
    /// The partitions.
    pub partitions: Vec<(PartitionId, Partition)>,
    /// The position of the next step; `None` at the end of the walk.
    pub next: Option<SelectionPosition>,
}

impl Topics {
    /// The partitions of a selection, in an unspecified order.
    pub fn select(
        &self,
        selection: Selection,
    ) -> impl Iterator<Item = (PartitionId, Partition)> + use<'_> {
        let ordinals = self.selection_index(selection).into_iter().flat_map(Bitmap::iter);
        let filter = PartitionFilter::new(self, selection);
        ordinals.filter_map(move |ordinal| filter.partition_at(ordinal))
    }

    /// The index that contains the selection, possibly with other partitions.
    fn selection_index(&self, selection: Selection) -> Option<&Bitmap> {
        match selection {
            Selection::ReplicaOn(broker)
            | Selection::LedBy(broker)
            | Selection::InIsr(broker)
            | Selection::InElr(broker)
            | Selection::InDirectory(broker, _) => self.indexes.replicas_of(broker),
            Selection::Leaderless => Some(self.indexes.leaderless()),
            Selection::NotPreferred => Some(self.indexes.not_preferred()),
            Selection::Reassigning => Some(self.indexes.reassigning()),
        }
    }
}

/// Returns up to `limit` partitions of a selection, starting at `from`. Use this function to
/// spread the work on many partitions over several steps, between which the metadata may
/// change.
///
/// A chunk can be short or empty before the end, so continue until
/// [`next`](SelectionChunk::next) is `None`. The walk visits every selected partition that
/// existed at its start, possibly twice, and may miss partitions that are created later.
pub fn select_chunk(
    topics: &Topics,
    selection: Selection,
    from: SelectionPosition,
    limit: usize,
) -> SelectionChunk {
    let index = topics.selection_index(selection).into_iter();
    let ordinals = index.flat_map(|index| index.iter_from(from.0));
    let filter = PartitionFilter::new(topics, selection);
    let mut partitions = Vec::with_capacity(limit.min(MAX_INITIAL_CAPACITY));
    for (looked_at, ordinal) in ordinals.enumerate() {
        if partitions.len() >= limit || looked_at >= limit.saturating_mul(MAX_CHECKS_PER_RESULT) {
            let next = Some(SelectionPosition(ordinal));
            return SelectionChunk { partitions, next };
        }
        if let Some(selected) = filter.partition_at(ordinal) {
            partitions.push(selected);
        }
    }
    SelectionChunk { partitions, next: None }
}

/// Filters the partitions of a selection. Partitions outside the selection are not unpacked.
struct PartitionFilter<'a> {
    topics: &'a Topics,
    selection: Selection,
    /// The number of the directory of the selection.
    directory_number: Option<u32>,
}

impl<'a> PartitionFilter<'a> {
    fn new(topics: &'a Topics, selection: Selection) -> PartitionFilter<'a> {
        let directory = match selection {
            Selection::InDirectory(_, directory) => topics.directories.number_of(directory),
            _ => None,
        };
        PartitionFilter { topics, selection, directory_number: directory }
    }

    #[inline(always)]
    fn partition_at(&self, ordinal: u32) -> Option<(PartitionId, Partition)> {
        let packed = self.topics.packed_partitions.get(ordinal)?;
        if !packed.is_out_of_line() && !self.matches_packed(packed) {
            return None;
        }
        let partition = self.topics.unpack_partition(ordinal, packed)?;
        if packed.is_out_of_line() && !self.matches(&partition) {
            return None;
        }
        Some((self.topics.partition_id(ordinal, packed)?, partition))
    }

    fn matches_packed(&self, packed: &PackedPartition) -> bool {
        match self.selection {
            Selection::LedBy(broker) => packed.leader() == Some(broker),
            Selection::InIsr(broker) => packed.is_in_isr(broker),
            Selection::InElr(broker) => packed.is_in_elr(broker),
            Selection::InDirectory(broker, _) => self
                .directory_number
                .is_some_and(|number| packed.has_replica_in_directory(broker, number)),
            // The indexes of these selections contain no other partitions.
            Selection::ReplicaOn(_)
            | Selection::Leaderless
            | Selection::NotPreferred
            | Selection::Reassigning => true,
        }
    }

    fn matches(&self, partition: &Partition) -> bool {
        match self.selection {
            Selection::LedBy(broker) => partition.leader == Some(broker),
            Selection::InIsr(broker) => partition.is_in_isr(broker),
            Selection::InElr(broker) => partition.is_in_elr(broker),
            Selection::InDirectory(broker, directory) => {
                partition.directory(broker) == Some(directory)
            }
            Selection::ReplicaOn(_)
            | Selection::Leaderless
            | Selection::NotPreferred
            | Selection::Reassigning => true,
        }
    }
}
