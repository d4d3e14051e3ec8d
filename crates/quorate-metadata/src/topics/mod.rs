//! Topics and partitions, which are the largest part of an image.
//!
//! [`Topics`] returns [`Partition`]s by value and hides how they are stored:
//!
//! - A partition is a [`PackedPartition`] of 44 bytes in an immutable [`RadixTree`]. Its index is
//!   its ordinal. A topic has a contiguous range of ordinals, and is relocated if the range cannot
//!   grow. Partitions that do not fit into this form are stored out of line.
//! - A relocation copies the whole topic, which would stall a node if the topic is large. So a
//!   topic that becomes large is relocated once, to a range with room for a million partitions.
//! - A topic has a slot, a small number that its partitions refer to.
//! - [`TopicIndexes`] contains the indexes.
//!
//! Ordinals, slots and directory numbers are internal. An equal image that was loaded from a
//! snapshot may use different numbers; `topics_diff` handles that.

mod bitmap;
mod directory_interner;
mod ordinal_allocator;
mod packed_partition;
mod partition;
mod partition_record;
pub(crate) mod partition_selection;
mod radix_tree;
mod topic_indexes;
mod topics_diff;
mod update_topics;

use std::ops::Bound;
use std::sync::Arc;

use im::OrdMap;
use quorate_types::{DirectoryId, NodeId, TopicId};

use self::bitmap::Bitmap;
use self::directory_interner::DirectoryInterner;
use self::ordinal_allocator::Ordinals;
use self::packed_partition::PackedPartition;
pub use self::partition::{DirectoryList, LeaderRecovery, NodeList, Partition, PartitionId};
pub use self::partition_selection::Selection;
use self::radix_tree::RadixTree;
use self::topic_indexes::{IndexedFields, TopicIndexes};
pub use self::topics_diff::PartitionLeaderChange;

/// All topics with their partitions.
#[derive(Clone, Default)]
#[doc(alias = "TopicsImage")]
pub struct Topics {
    by_id: OrdMap<TopicId, u32>,
    by_name: OrdMap<Arc<str>, u32>,
    /// The slot of the last topic that was used, because consecutive records often belong to the
    /// same topic.
    last_used_slot: u32,
    slots: RadixTree<TopicEntry>,
    /// The free slots below the highest slot ever used.
    free_slots: Bitmap,
    packed_partitions: RadixTree<PackedPartition>,
    out_of_line: OrdMap<u32, Arc<Partition>>,
    ordinals: Ordinals,
    directories: DirectoryInterner,
    partition_count: usize,
    indexes: TopicIndexes,
}

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq)]
struct TopicEntry {
    id: TopicId,
    name: Arc<str>,
    /// The range of ordinals. Not every ordinal needs to have a partition.
    first_ordinal: u32,
    ordinal_count: u32,
    /// The number of partitions.
    partition_count: u32,
    is_single_owner: bool,
}

/// A topic of an image.
#[derive(Clone, Copy)]
pub struct Topic<'a> {
    topics: &'a Topics,
    entry: &'a TopicEntry,
}

/// The numbers of partitions by the role of a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BrokerCounts {
    /// Partitions with a replica on the broker.
    pub replicas: usize,
    /// Partitions that the broker leads.
    pub leaders: usize,
    /// ISRs that the broker belongs to.
    pub isr_members: usize,
}

impl Topics {
    /// The number of topics.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no topics.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The number of partitions.
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// The topic with that name.
    pub fn by_name(&self, name: &str) -> Option<Topic<'_>> {
        self.topic_in_slot(*self.by_name.get(name)?)
    }

    /// The topic with that id.
    pub fn by_id(&self, id: TopicId) -> Option<Topic<'_>> {
        self.topic_in_slot(*self.by_id.get(&id)?)
    }

    /// All topics, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = Topic<'_>> {
        self.iter_from("")
    }

    /// The topics whose name is `first` or sorts after it, sorted by name.
    pub fn iter_from<'a>(&'a self, first: &str) -> impl Iterator<Item = Topic<'a>> + use<'a> {
        self.by_name
            .range::<_, str>((Bound::Included(first), Bound::Unbounded))
            .filter_map(|(_, slot)| self.topic_in_slot(*slot))
    }

    /// A copy of the partition's state, or `None` if the topic or the partition does not exist.
    pub fn partition(&self, id: PartitionId) -> Option<Partition> {
        self.by_id(id.topic)?.partition(id.index)
    }

    /// The partitions with a replica on the broker, in an unspecified order.
    pub fn replicas_on(&self, broker: NodeId) -> impl Iterator<Item = (PartitionId, Partition)> {
        self.select(Selection::ReplicaOn(broker))
    }

    /// The partitions that the broker leads.
    pub fn leaders_on(&self, broker: NodeId) -> impl Iterator<Item = (PartitionId, Partition)> {
        self.select(Selection::LedBy(broker))
    }

    /// The partitions with the broker in the ISR.
    pub fn isr_members_on(&self, broker: NodeId) -> impl Iterator<Item = (PartitionId, Partition)> {
        self.select(Selection::InIsr(broker))
    }

    /// The partitions with the broker in the ELR.
    pub fn elr_members_on(&self, broker: NodeId) -> impl Iterator<Item = (PartitionId, Partition)> {
        self.select(Selection::InElr(broker))
    }

    /// The partitions with a replica in that directory of the broker.
    pub fn replicas_in_directory(
        &self,
        broker: NodeId,
        directory: DirectoryId,
    ) -> impl Iterator<Item = (PartitionId, Partition)> {
        self.select(Selection::InDirectory(broker, directory))
    }

    /// The partitions without a leader.
    pub fn leaderless(&self) -> impl Iterator<Item = (PartitionId, Partition)> {
        self.select(Selection::Leaderless)
    }

    /// The partitions whose leader is not the first replica.
    pub fn not_preferred(&self) -> impl Iterator<Item = (PartitionId, Partition)> {
        self.select(Selection::NotPreferred)
    }

    /// The partitions with a pending reassignment.
    pub fn reassigning(&self) -> impl Iterator<Item = (PartitionId, Partition)> {
        self.select(Selection::Reassigning)
    }

    /// The number of partitions without a leader.
    pub fn leaderless_count(&self) -> usize {
        self.indexes.leaderless().len()
    }

    /// Whether every replica of every partition is in the ISR. The answer comes from an index,
    /// without a scan of the partitions.
    pub fn are_all_in_sync(&self) -> bool {
        self.indexes.are_all_in_sync()
    }

    /// The number of partitions whose leader is not the first replica.
    pub fn not_preferred_count(&self) -> usize {
        self.indexes.not_preferred().len()
    }

    /// Counts the partitions in which the broker has each role, such as replica or leader. The
    /// counts come from an index, without a scan of the partitions.
    pub fn broker_counts(&self, broker: NodeId) -> BrokerCounts {
        self.indexes.broker_counts(broker)
    }

    /// The brokers and workers that have a replica or a shard, whether they are registered or not.
    pub fn replica_holders(&self) -> impl Iterator<Item = NodeId> {
        self.indexes.replica_holders()
    }

    /// A topic whose name equals `name`, or differs only in `.` and `_`, so that the metrics of
    /// both topics would collide.
    pub fn find_name_collision(&self, name: &str) -> Option<&Arc<str>> {
        match self.by_name.get_key_value(name) {
            Some((name, _)) => Some(name),
            None => self.indexes.find_collision(name),
        }
    }

    /// Rebuilds the internal indexes from the partitions, and returns the name of the first index
    /// that differs. This consistency check is slow, and is meant for tests and simulators.
    pub fn find_index_error(&self) -> Option<&'static str> {
        let mut rebuilt = TopicIndexes::default();
        let mut count = 0;
        for topic in self.iter() {
            rebuilt.add_name(topic.name());
            for (ordinal, packed) in topic.packed_partitions(0) {
                if self.slots.get(packed.topic_slot) != Some(topic.entry) {
                    return Some("slots");
                }
                if let Some(partition) = self.unpack_partition(ordinal, packed) {
                    rebuilt.update_partition(ordinal, None, IndexedFields::from(&partition));
                }
                count += 1;
            }
            if topic.packed_partitions(0).count() != topic.partition_count() {
                return Some("partitions of a topic");
            }
        }

        if self.iter().map(|topic| topic.entry.ordinal_count).sum::<u32>()
            != self.ordinals.allocated_count()
        {
            return Some("runs of ordinals");
        }
        if count != self.partition_count || self.packed_partitions.iter_from(0).count() != count {
            return Some("partition count");
        }

        self.indexes.first_difference(&rebuilt)
    }

    /// The slot and the entry of a topic that a record changes.
    fn use_topic(&mut self, id: TopicId) -> Option<(u32, &TopicEntry)> {
        if let Some(entry) = self.slots.get(self.last_used_slot)
            && entry.id == id
        {
            return Some((self.last_used_slot, entry));
        }

        self.last_used_slot = *self.by_id.get(&id)?;
        Some((self.last_used_slot, self.slots.get(self.last_used_slot)?))
    }

    fn topic_in_slot(&self, slot: u32) -> Option<Topic<'_>> {
        let topics = self;
        self.slots.get(slot).map(|entry| Topic { topics, entry })
    }

    #[inline(always)]
    fn unpack_partition(&self, ordinal: u32, packed: &PackedPartition) -> Option<Partition> {
        if packed.is_out_of_line() {
            return self.out_of_line.get(&ordinal).map(|stored| packed.unpack_out_of_line(stored));
        }
        packed.unpack(&self.directories)
    }

    fn partition_id(&self, ordinal: u32, packed: &PackedPartition) -> Option<PartitionId> {
        let entry = self.slots.get(packed.topic_slot)?;
        let index = i32::try_from(ordinal.checked_sub(entry.first_ordinal)?).ok()?;
        Some(PartitionId::new(entry.id, index))
    }
}

impl std::fmt::Debug for Topics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter().map(|topic| (topic.name(), topic))).finish()
    }
}

impl<'a> Topic<'a> {
    /// The id of the topic.
    pub fn id(self) -> TopicId {
        self.entry.id
    }

    /// The name of the topic.
    pub fn name(self) -> &'a Arc<str> {
        &self.entry.name
    }

    /// The number of partitions.
    pub fn partition_count(self) -> usize {
        self.entry.partition_count as usize
    }

    /// Whether the topic's partitions are [shards](crate::shards) with one owner, and not
    /// replicated.
    pub fn is_single_owner(self) -> bool {
        self.entry.is_single_owner
    }

    /// The partition with that index.
    pub fn partition(self, index: i32) -> Option<Partition> {
        let ordinal = self.entry.ordinal(index)?;
        self.topics.unpack_partition(ordinal, self.topics.packed_partitions.get(ordinal)?)
    }

    /// The partitions in order.
    pub fn partitions(self) -> impl Iterator<Item = (i32, Partition)> + 'a {
        self.partitions_from(0)
    }

    /// The partitions in order, starting at `first`.
    pub fn partitions_from(self, first: i32) -> impl Iterator<Item = (i32, Partition)> + 'a {
        let start = self.entry.first_ordinal;
        self.packed_partitions(first).filter_map(move |(ordinal, packed)| {
            let index = i32::try_from(ordinal - start).ok()?;
            Some((index, self.topics.unpack_partition(ordinal, packed)?))
        })
    }

    fn packed_partitions(self, first: i32) -> impl Iterator<Item = (u32, &'a PackedPartition)> {
        let TopicEntry { first_ordinal: start, ordinal_count: len, .. } = *self.entry;
        let skipped = u32::try_from(first).unwrap_or(0).min(len);
        self.topics
            .packed_partitions
            .iter_from(start + skipped)
            .take_while(move |(ordinal, _)| *ordinal < start + len)
    }
}

impl std::fmt::Debug for Topic<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Topic")
            .field("id", &self.id())
            .field("partitions", &self.partitions().collect::<Vec<_>>())
            .finish()
    }
}

impl TopicEntry {
    /// The ordinal of that partition, if it is in the range of the topic.
    fn ordinal(&self, index: i32) -> Option<u32> {
        let index = u32::try_from(index).ok().filter(|index| *index < self.ordinal_count)?;
        Some(self.first_ordinal + index)
    }
}
