//! The differences between two versions of the topics.
//!
//! Two versions of the same image share most of their leaves, and their topics and directories have
//! the same numbers. So packed partitions are compared in place, and shared leaves are skipped.
//! Topics that were relocated, created or deleted are compared partition by partition, and so are
//! all topics of unrelated images.

use quorate_types::{LeaderEpoch, NodeId, TopicId};

use super::{PackedPartition, Partition, PartitionId, Topic, TopicEntry, Topics};
use crate::change::{Change, diff_maps};

/// A partition whose leader has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionLeaderChange {
    /// The partition.
    pub partition: PartitionId,
    /// The previous leader.
    pub before: Option<NodeId>,
    /// The new leader.
    pub after: Option<NodeId>,
    /// The new leader epoch.
    pub epoch: LeaderEpoch,
    /// Whether it was an unclean election, so that acknowledged records may be lost.
    pub is_unclean: bool,
    /// Whether the leader was elected from the eligible leader replicas.
    pub is_from_elr: bool,
}

impl PartitionLeaderChange {
    /// The change of the leader; `None` if the leader is the same, or the partition was added or
    /// removed.
    pub fn of(change: &Change<PartitionId, Partition>) -> Option<PartitionLeaderChange> {
        let before = change.before.as_ref()?;
        let after = change.after.as_ref()?;
        (before.leader != after.leader).then(|| PartitionLeaderChange {
            partition: change.key,
            before: before.leader,
            after: after.leader,
            epoch: after.leader_epoch,
            is_unclean: after.is_after_unclean_election() && !before.is_after_unclean_election(),
            is_from_elr: after.leader.is_some_and(|leader| before.is_in_elr(leader)),
        })
    }
}

impl Topics {
    /// The topics whose ids are not in `others`.
    pub(crate) fn missing_from<'a>(
        &'a self,
        others: &'a Topics,
    ) -> impl Iterator<Item = Topic<'a>> + use<'a> {
        diff_maps(&others.by_id, &self.by_id)
            .filter(Change::is_created)
            .filter_map(|change| self.topic_in_slot(*change.after?))
    }

    /// The partitions that were added, changed or removed in `after`. With `only_shards`,
    /// replicated partitions are skipped without unpacking them.
    pub(crate) fn partition_changes<'a>(
        &'a self,
        after: &'a Topics,
        only_shards: bool,
    ) -> impl Iterator<Item = Change<PartitionId, Partition>> + use<'a> {
        let pair = TopicsDiff { before: self, after, only_shards };
        let related = self.directories.shares_numbering_with(&after.directories);
        let relocated =
            if related { pair.topics_without_same_ordinals() } else { pair.all_topics() };
        let in_place = related.then(|| pair.changes_by_ordinal()).into_iter().flatten();
        let one_by_one = relocated.into_iter().flat_map(move |id| pair.changes_of_topic(id));
        in_place.chain(one_by_one).filter(|change| change.before != change.after)
    }

    /// The partitions whose leader has changed in `after`. Added and removed partitions are
    /// skipped.
    pub(crate) fn leader_changes<'a>(
        &'a self,
        after: &'a Topics,
    ) -> impl Iterator<Item = PartitionLeaderChange> + use<'a> {
        let pair = TopicsDiff { before: self, after, only_shards: false };
        let related = self.directories.shares_numbering_with(&after.directories);
        let relocated = if related { pair.relocated_common_topics() } else { pair.all_topics() };
        let in_place = related.then(|| pair.leader_changes_by_ordinal()).into_iter().flatten();
        let one_by_one = relocated.into_iter().flat_map(move |id| pair.changes_of_topic(id));
        in_place.chain(one_by_one.filter_map(|change| PartitionLeaderChange::of(&change)))
    }

    fn names_differ(&self, other: &Topics) -> bool {
        let renamed = |old: Option<&TopicEntry>, new: Option<&TopicEntry>| {
            old.zip(new).is_some_and(|(old, new)| old.id == new.id && old.name != new.name)
        };
        let moved = diff_maps(&self.by_id, &other.by_id).any(|change| {
            let old = change.before.and_then(|slot| self.slots.get(*slot));
            let new = change.after.and_then(|slot| other.slots.get(*slot));
            renamed(old, new)
        });
        moved || self.slots.diff(&other.slots).any(|(_, old, new)| renamed(old, new))
    }
}

impl PartialEq for Topics {
    fn eq(&self, other: &Topics) -> bool {
        self.len() == other.len()
            && self.partition_count == other.partition_count
            && self.missing_from(other).next().is_none()
            && self.partition_changes(other, false).next().is_none()
            && !self.names_differ(other)
    }
}

impl Eq for Topics {}

#[derive(Clone, Copy)]
struct TopicsDiff<'a> {
    before: &'a Topics,
    after: &'a Topics,
    only_shards: bool,
}

impl<'a> TopicsDiff<'a> {
    fn includes(self, topic: &TopicEntry) -> bool {
        topic.is_single_owner || !self.only_shards
    }

    /// Topics that are in only one version or were relocated.
    fn topics_without_same_ordinals(self) -> Vec<TopicId> {
        let changed = diff_maps(&self.before.by_id, &self.after.by_id).map(|change| *change.key);
        changed.chain(self.topics_with_new_ordinals()).collect()
    }

    /// Topics that are in both versions and were relocated or have another slot.
    fn relocated_common_topics(self) -> Vec<TopicId> {
        let changed = diff_maps(&self.before.by_id, &self.after.by_id);
        let both = changed.filter(|change| !change.is_created() && !change.is_removed());
        both.map(|change| *change.key).chain(self.topics_with_new_ordinals()).collect()
    }

    /// Relocated topics with the same slot.
    fn topics_with_new_ordinals(self) -> Vec<TopicId> {
        let slots = self.before.slots.diff(&self.after.slots);
        let moved = slots.filter_map(|(_, before, after)| {
            let (before, after) = before.zip(after)?;
            (before.id == after.id && before.first_ordinal != after.first_ordinal)
                .then_some(before.id)
        });
        moved.collect()
    }

    /// The changes of leaders among the partitions that
    /// [`changes_by_ordinal`](TopicsDiff::changes_by_ordinal) compares. There may be hundreds of
    /// thousands, so they are compared without unpacking them.
    fn leader_changes_by_ordinal(self) -> impl Iterator<Item = PartitionLeaderChange> + use<'a> {
        let has_other_leader = |old: Option<&PackedPartition>, new: Option<&PackedPartition>| {
            old.zip(new).is_some_and(|(old, new)| old.has_other_leader(new))
        };
        let before = &self.before.packed_partitions;
        let after = &self.after.packed_partitions;
        let packed =
            before.diff_by(after, has_other_leader).filter_map(move |(ordinal, old, new)| {
                let old = old?;
                let new = new?;
                let is_same_partition =
                    old.topic_slot == new.topic_slot && self.has_same_ordinals(old.topic_slot);
                if !is_same_partition {
                    return None;
                }
                Some(new.leader_change(old, self.after.partition_id(ordinal, new)?))
            });

        // If a partition is stored out of line in either version, a new leader changes that entry.
        let entries = diff_maps(&self.before.out_of_line, &self.after.out_of_line);
        let out_of_line = entries.filter_map(move |entry| {
            let ordinal = *entry.key;
            let (old, new) = before.get(ordinal).zip(after.get(ordinal))?;
            let mut changes = self.changes_at(ordinal, Some(old), Some(new));
            changes.find_map(|change| PartitionLeaderChange::of(&change))
        });
        packed.chain(out_of_line)
    }

    /// The topics of both versions.
    fn all_topics(self) -> Vec<TopicId> {
        let created = self.after.missing_from(self.before).map(Topic::id);
        self.before.by_id.keys().copied().chain(created).collect()
    }

    /// Compares the packed partitions of topics that were not relocated.
    fn changes_by_ordinal(self) -> impl Iterator<Item = Change<PartitionId, Partition>> + use<'a> {
        let TopicsDiff { before, after, .. } = self;
        let changes = before
            .packed_partitions
            .diff(&after.packed_partitions)
            .flat_map(move |(ordinal, old, new)| self.changes_at(ordinal, old, new));
        changes.chain(self.out_of_line_changes())
    }

    /// Partitions that are stored out of line and have changed while their packed form has stayed
    /// the same.
    fn out_of_line_changes(self) -> impl Iterator<Item = Change<PartitionId, Partition>> + use<'a> {
        let TopicsDiff { before, after, .. } = self;
        diff_maps(&before.out_of_line, &after.out_of_line).flat_map(move |change| {
            let ordinal = *change.key;
            let old = before.packed_partitions.get(ordinal);
            let new = after.packed_partitions.get(ordinal);
            let same = old.filter(|_| old == new);
            same.into_iter()
                .flat_map(move |packed| self.changes_at(ordinal, Some(packed), Some(packed)))
        })
    }

    /// The change at one ordinal. If a topic has replaced another topic at that ordinal, the result
    /// covers two partitions.
    fn changes_at(
        self,
        ordinal: u32,
        before: Option<&'a PackedPartition>,
        after: Option<&'a PackedPartition>,
    ) -> impl Iterator<Item = Change<PartitionId, Partition>> + use<'a> {
        let steady = |packed: &&PackedPartition| {
            let topic = self.after.slots.get(packed.topic_slot);
            topic.is_some_and(|topic| self.includes(topic))
                && self.has_same_ordinals(packed.topic_slot)
        };
        let old = before.filter(steady);
        let new = after.filter(steady);
        let pairs = match (old, new) {
            (Some(removed), Some(added)) if removed.topic_slot != added.topic_slot => {
                [(old, None), (None, new)]
            }
            _ => [(old, new), (None, None)],
        };

        pairs.into_iter().filter_map(move |(old, new)| {
            let id = match (old, new) {
                (Some(packed), _) => self.before.partition_id(ordinal, packed),
                (None, Some(packed)) => self.after.partition_id(ordinal, packed),
                (None, None) => None,
            };
            Some(Change {
                key: id?,
                before: old.and_then(|packed| self.before.unpack_partition(ordinal, packed)),
                after: new.and_then(|packed| self.after.unpack_partition(ordinal, packed)),
            })
        })
    }

    /// Whether the slot has the same topic in both versions, which was not relocated.
    fn has_same_ordinals(self, slot: u32) -> bool {
        let entries = self.before.slots.get(slot).zip(self.after.slots.get(slot));
        entries.is_some_and(|(old, new)| old.id == new.id && old.first_ordinal == new.first_ordinal)
    }

    /// Compares a topic partition by partition.
    fn changes_of_topic(
        self,
        id: TopicId,
    ) -> impl Iterator<Item = Change<PartitionId, Partition>> + use<'a> {
        let [mut old, mut new] = [self.before, self.after].map(|topics| {
            let topic = topics.by_id(id).filter(|topic| self.includes(topic.entry));
            topic.into_iter().flat_map(Topic::partitions).peekable()
        });
        std::iter::from_fn(move || {
            let index = match (old.peek(), new.peek()) {
                (Some((old_index, _)), Some((new_index, _))) => *old_index.min(new_index),
                (Some((index, _)), None) | (None, Some((index, _))) => *index,
                (None, None) => return None,
            };
            let taken = |(_, partition)| partition;
            Some(Change {
                key: PartitionId::new(id, index),
                before: old.next_if(|(other, _)| *other == index).map(taken),
                after: new.next_if(|(other, _)| *other == index).map(taken),
            })
        })
    }
}
