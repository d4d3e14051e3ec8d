//! Changes of topics and partitions by records.

use std::sync::Arc;

use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::TopicId;

use super::ordinal_allocator::FIRST_LARGE_ORDINAL;
use super::topic_indexes::IndexedFields;
use super::{PackedPartition, Partition, PartitionId, TopicEntry, Topics};
use crate::InvalidRecordKind;

/// The limit for partition indexes. Kafka's controller creates at most 10,000 partitions at once.
const MAX_PARTITIONS: i32 = 1 << 24;

/// A topic with more replicas is large. Relocating this many takes a few milliseconds.
const MAX_SMALL_TOPIC_REPLICAS: usize = 32_768;

/// A large topic reserves this many ordinals. Unused ordinals cost no memory.
const LARGE_TOPIC_ORDINALS: u32 = 1 << 20;

impl Topics {
    /// Adds a topic without partitions.
    pub(crate) fn create_topic(
        &mut self,
        id: TopicId,
        name: &str,
        is_single_owner: bool,
    ) -> Result<(), InvalidRecordKind> {
        if let Some(topic) = self.by_id(id) {
            let name = topic.name().clone();
            return Err(InvalidRecordKind::TopicIdTaken { id, name });
        }
        if let Some(topic) = self.by_name(name) {
            let id = topic.id();
            let name = topic.name().clone();
            return Err(InvalidRecordKind::TopicNameTaken { name, id });
        }

        let slot = match self.free_slots.iter().next() {
            Some(slot) => slot,
            None => u32::try_from(self.len()).map_err(|_| InvalidRecordKind::CapacityExceeded)?,
        };
        self.free_slots.remove(slot);
        debug_assert!(self.slots.get(slot).is_none(), "two topics share the slot {slot}");

        let name: Arc<str> = name.into();
        self.indexes.add_name(&name);
        self.by_id.insert(id, slot);
        self.by_name.insert(name.clone(), slot);
        let entry = TopicEntry {
            id,
            name,
            first_ordinal: 0,
            ordinal_count: 0,
            partition_count: 0,
            is_single_owner,
        };
        self.slots.set(slot, Some(entry));
        self.last_used_slot = slot;
        Ok(())
    }

    /// Removes a topic with its partitions. Returns its name.
    pub(crate) fn remove_topic(&mut self, id: TopicId) -> Result<Arc<str>, InvalidRecordKind> {
        let slot = self.by_id.remove(&id).ok_or(InvalidRecordKind::UnknownTopic(id))?;
        let entry = self.slots.get(slot).cloned().ok_or(InvalidRecordKind::UnknownTopic(id))?;
        self.remove_partitions(&entry);
        self.ordinals.half_of(entry.first_ordinal).free(entry.first_ordinal, entry.ordinal_count);
        self.slots.set(slot, None);
        self.free_slots.insert(slot);
        self.by_name.remove(&entry.name);
        debug_assert_eq!(
            self.by_id.len(),
            self.by_name.len(),
            "each topic has one id and one name"
        );
        self.indexes.remove_name(&entry.name);
        Ok(entry.name)
    }

    /// Removes all partitions of a topic at once, in less than 0.1 µs each.
    fn remove_partitions(&mut self, topic: &TopicEntry) {
        let range = topic.first_ordinal..topic.first_ordinal + topic.ordinal_count;
        let out_of_line = &self.out_of_line;
        let partitions = self
            .packed_partitions
            .iter_from(range.start)
            .take_while(|(ordinal, _)| *ordinal < range.end);
        let fields =
            partitions.map(|(ordinal, packed)| stored_fields(packed, out_of_line.get(&ordinal)));
        self.indexes.remove_range(&range, fields);
        self.packed_partitions.remove_range(range.clone());
        let kept_whole: Vec<u32> = self.out_of_line.range(range).map(|(at, _)| *at).collect();
        for ordinal in kept_whole {
            self.out_of_line.remove(&ordinal);
        }
        self.partition_count -= topic.partition_count as usize;
    }

    /// Adds a partition or replaces it.
    pub(crate) fn put_partition(
        &mut self,
        id: PartitionId,
        partition: &Partition,
    ) -> Result<(), InvalidRecordKind> {
        let (slot, _) =
            self.use_topic(id.topic).ok_or(InvalidRecordKind::UnknownTopic(id.topic))?;
        if id.index < 0 {
            return Err(InvalidRecordKind::NegativePartition(id));
        }
        if id.index >= MAX_PARTITIONS {
            return Err(InvalidRecordKind::PartitionIndexTooLarge(id));
        }

        let index = id.index as u32;

        // An unowned shard has no replicas, but has to be copied all the same.
        let replication_factor = partition.replicas.len().max(1);
        let first = self
            .extend_ordinals(slot, index + 1, replication_factor)
            .ok_or(InvalidRecordKind::CapacityExceeded)?;
        self.replace_partition(first + index, slot, partition);
        Ok(())
    }

    /// Applies a PartitionChangeRecord.
    pub(crate) fn change_partition(
        &mut self,
        record: &PartitionChangeRecord,
    ) -> Result<(), InvalidRecordKind> {
        let id = PartitionId::new(TopicId(record.topic_id), record.partition_id);
        let ordinal = self.use_topic(id.topic).and_then(|(_, entry)| entry.ordinal(id.index));

        // Most changes affect only the leader and the ISR. Fencing a broker can cause millions of
        // such changes.
        if let Some(ordinal) = ordinal
            && let Some(packed) = self.packed_partitions.get_mut(ordinal)
            && let Some(after) = packed.merged(record)
        {
            let before = std::mem::replace(packed, after);
            self.indexes.update_leader_and_isr(ordinal, &before, &after);
            return Ok(());
        }
        self.change_unpacked(id, record)
    }

    /// Applies any change of a partition, by unpacking the partition and packing the result.
    fn change_unpacked(
        &mut self,
        id: PartitionId,
        record: &PartitionChangeRecord,
    ) -> Result<(), InvalidRecordKind> {
        let unknown = InvalidRecordKind::UnknownPartition(id);
        let Some((slot, entry)) = self.use_topic(id.topic) else {
            return Err(unknown);
        };
        let found = entry.ordinal(id.index).and_then(|ordinal| {
            let packed = self.packed_partitions.get(ordinal)?;
            Some((ordinal, self.unpack_partition(ordinal, packed)?))
        });
        let (ordinal, before) = found.ok_or(unknown)?;
        let after = before.merged(record)?;
        self.replace_partition(ordinal, slot, &after);
        Ok(())
    }

    /// Removes the ELRs and last known ELRs of one topic, or of all topics. Adds `epoch_increment`
    /// to the partition epoch of each partition that had one.
    pub(crate) fn clear_elrs(&mut self, topic: Option<TopicId>, epoch_increment: i32) {
        let of_topic = topic.and_then(|id| self.by_id(id)).into_iter();
        let of_all = topic.is_none().then(|| self.packed_partitions.iter_from(0)).into_iter();
        let ordinals: Vec<u32> = of_topic
            .flat_map(|topic| topic.packed_partitions(0))
            .chain(of_all.flatten())
            .filter_map(|(ordinal, packed)| packed.has_elr().then_some(ordinal))
            .collect();

        // No index depends on the ELRs.
        for ordinal in ordinals {
            if let Some(packed) = self.packed_partitions.get_mut(ordinal) {
                packed.clear_elr(epoch_increment);
            }
        }
    }

    /// Extends the range of ordinals of a topic to `len`. Relocates the topic if its range cannot
    /// grow. Returns its first ordinal, or `None` if there are no ordinals left.
    fn extend_ordinals(&mut self, slot: u32, len: u32, replication_factor: usize) -> Option<u32> {
        let entry = self.slots.get(slot)?;
        let first = entry.first_ordinal;
        let old = entry.ordinal_count;
        if len <= old {
            return Some(first);
        }

        // A topic that has become large moves while that is still cheap, even if it could grow in
        // place. If the upper half is full, the topic continues like a small one.
        let replica_count = (entry.partition_count as usize).saturating_mul(replication_factor);
        if replica_count > MAX_SMALL_TOPIC_REPLICAS && first < FIRST_LARGE_ORDINAL {
            let len = len.max(LARGE_TOPIC_ORDINALS);
            if let Some(to) = self.ordinals.large.allocate(len) {
                return self.relocate(slot, to, len);
            }
        }

        let ordinals = self.ordinals.half_of(first);
        if old > 0 && ordinals.extend_range(first + old, len - old) {
            self.slots.get_mut(slot)?.ordinal_count = len;
            return Some(first);
        }

        // A relocated topic gets spare ordinals, so that it is relocated less often. The topic gets
        // higher ordinals than before, so that a running walk does not miss it.
        let len = len.max(old + old / 2);
        let to = match old {
            0 => ordinals.allocate(len)?,
            _ => ordinals.allocate_at_end(len)?,
        };
        self.relocate(slot, to, len)
    }

    /// Moves a topic to the allocated range of `len` ordinals at `to`, and returns `to`.
    fn relocate(&mut self, slot: u32, to: u32, len: u32) -> Option<u32> {
        let old = self.slots.get(slot)?.clone();

        // A partition does not contain its ordinal, so it is copied without unpacking it.
        for from in self.ordinals_of(slot) {
            let ordinal = to + (from - old.first_ordinal);
            let packed = *self.packed_partitions.get(from)?;
            let stored = self.out_of_line.get(&from).cloned();
            let fields = stored_fields(&packed, stored.as_ref());
            self.indexes.update_partition(ordinal, None, fields);
            if let Some(partition) = stored {
                self.out_of_line.insert(ordinal, partition);
            }

            let replaced = self.packed_partitions.set(ordinal, Some(packed));
            debug_assert!(replaced.is_none(), "two partitions share the ordinal {ordinal}");
            self.partition_count += 1;
        }

        self.remove_partitions(&old);
        self.ordinals.half_of(old.first_ordinal).free(old.first_ordinal, old.ordinal_count);
        let entry = self.slots.get_mut(slot)?;
        entry.first_ordinal = to;
        entry.ordinal_count = len;
        Some(to)
    }

    fn ordinals_of(&self, slot: u32) -> Vec<u32> {
        let topic = self.topic_in_slot(slot).into_iter();
        topic.flat_map(|topic| topic.packed_partitions(0)).map(|(ordinal, _)| ordinal).collect()
    }

    /// Adds or replaces the partition at an ordinal. `slot` is the slot of the partition's topic.
    fn replace_partition(&mut self, ordinal: u32, slot: u32, after: &Partition) {
        let (packed, fields, out_of_line) =
            match PackedPartition::pack(after, slot, &mut self.directories) {
                Some(packed) => (packed, packed.indexed_fields(), None),
                None => (PackedPartition::out_of_line(after, slot), after.into(), Some(after)),
            };

        let before = self.packed_partitions.set(ordinal, Some(packed));
        let was_out_of_line = before.as_ref().is_some_and(PackedPartition::is_out_of_line);
        let out_of_line_before = match out_of_line {
            Some(partition) => self.out_of_line.insert(ordinal, Arc::new(partition.clone())),
            // Removing a missing key would still copy the path to it.
            None if was_out_of_line => self.out_of_line.remove(&ordinal),
            None => None,
        };
        debug_assert_eq!(
            out_of_line_before.is_some(),
            was_out_of_line,
            "a partition is either packed or stored out of line"
        );

        let fields_before =
            before.map(|packed| stored_fields(&packed, out_of_line_before.as_ref()));
        self.indexes.update_partition(ordinal, fields_before, fields);

        if before.is_none()
            && let Some(entry) = self.slots.get_mut(slot)
        {
            self.partition_count += 1;
            entry.partition_count += 1;
            debug_assert!(
                entry.partition_count <= entry.ordinal_count,
                "a topic has more partitions than ordinals"
            );
        }
    }
}

/// The indexed fields of a partition, from the form in which it is stored.
fn stored_fields(packed: &PackedPartition, out_of_line: Option<&Arc<Partition>>) -> IndexedFields {
    match out_of_line {
        Some(partition) => IndexedFields::from(&**partition),
        None => packed.indexed_fields(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_types::Uuid;

    use super::*;

    const TOPIC: Uuid = Uuid::from_bytes([7; 16]);

    fn nodes() -> impl Strategy<Value = Vec<i32>> {
        prop::collection::vec(1..5, 0..5)
    }

    fn change() -> impl Strategy<Value = PartitionChangeRecord> {
        let lists = [0.7, 0.1, 0.1, 0.5, 0.3].map(|often| prop::option::weighted(often, nodes()));
        let [isr, replicas, adding, elr, last_known] = lists;
        let others = (-2..5, -1..3i8);
        (isr, replicas, adding, elr, last_known, others).prop_map(
            |(isr, replicas, adding, elr, last_known, (leader, recovery))| PartitionChangeRecord {
                partition_id: 0,
                topic_id: TOPIC,
                isr,
                leader,
                replicas,
                adding_replicas: adding,
                leader_recovery_state: recovery,
                eligible_leader_replicas: elr,
                last_known_elr: last_known,
                ..Default::default()
            },
        )
    }

    proptest! {
        #[test]
        fn changing_a_packed_partition_equals_changing_the_unpacked_one(
            replicas in prop::collection::vec(1..5, 0..4),
            is_moving: bool,
            changes in prop::collection::vec(change(), 1..12),
        ) {
            let id = PartitionId::new(TOPIC.into(), 0);
            let mut fast = Topics::default();
            fast.create_topic(id.topic, "orders", false).unwrap();
            fast.put_partition(id, &Partition::default()).unwrap();
            let mut first = PartitionChangeRecord { replicas: Some(replicas.clone()), ..changes[0].clone() };
            if is_moving && let Some((removing, adding)) = replicas.split_at_checked(1) {
                first.removing_replicas = Some(removing.into());
                first.adding_replicas = Some(adding.into());
            }
            let mut whole = fast.clone();
            for record in std::iter::once(&first).chain(&changes) {
                let expected = whole.change_unpacked(id, record);
                prop_assert_eq!(fast.change_partition(record), expected);
                prop_assert_eq!(fast.partition(id), whole.partition(id));
                prop_assert_eq!(fast.find_index_error(), None);
            }
        }
    }
}
