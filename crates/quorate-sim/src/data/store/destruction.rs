//! Judges each acknowledged write that a process [removes from its disk](super::watched_disk).
//!
//! The judgement knows what the operator has last asked for, even if a restore of the controllers
//! has undone that. It knows none of the store's own reasons. A write may leave a file if:
//!
//! - another file on that disk has it;
//! - the operator has deleted its topic, moved its replica, or trimmed it;
//! - the retention releases it, and a checkpoint covers it if there are states;
//! - it was cut from a log, and the disk lacks room.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_storage::vfs::MemVfs;
use quorate_store::Token;
use quorate_types::{MonoTime, NodeId, Offset, TopicId};

use super::Store;
use super::watched_disk::{DiskChange, StoredWrite, WatchedDisk, find_writes};
use crate::data::ClientWrite;
use crate::data::brokers::LARGE_DISK;
use crate::data::invariants::violation;
use crate::data::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::violation::CheckResult;

const NOT_DESTROYED: &str = "a node destroys no acknowledged write that the operator wants kept";

/// The size of the record of the largest write.
const MAX_RECORD_BYTES: u64 = 103;

/// A topic's `retention.ms`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum TimeRetention {
    #[default]
    Unset,
    ForEver,
    Of(Duration),
}

#[derive(Default)]
struct PartitionFacts {
    /// When the last write at each offset was first stored.
    stored_at: BTreeMap<Offset, MonoTime>,
    checkpoint_end: Offset,
    /// Some replica has kept enough bytes from here on.
    start_by_size: Offset,
    /// The operator's trims and earlier retentions have released the entries before this offset.
    released_end: Offset,
    moved_from: BTreeSet<NodeId>,
}

/// What may leave the disks.
#[derive(Default)]
pub(in crate::data) struct Permissions {
    /// The disk of each broker's last process.
    disks: BTreeMap<NodeId, WatchedDisk>,
    partitions: BTreeMap<PartitionId, PartitionFacts>,
    deleted_topics: BTreeSet<TopicId>,
    retention: TimeRetention,
    /// The retention before a change, until each node must know of that change or stop trimming.
    earlier_retention: Option<TimeRetention>,
}

impl Permissions {
    pub(in crate::data) fn watch(&mut self, broker: NodeId, files: MemVfs) -> WatchedDisk {
        self.disks.entry(broker).insert_entry(WatchedDisk::new(files)).get().clone()
    }

    pub(super) fn on_stored(&mut self, id: PartitionId, offset: Offset, now: MonoTime) {
        self.partitions.entry(id).or_default().stored_at.insert(offset, now);
    }

    pub(in crate::data) fn on_trim(&mut self, id: PartitionId, end: Offset) {
        let facts = self.partitions.entry(id).or_default();
        facts.released_end = facts.released_end.max(end);
    }

    pub(in crate::data) fn on_topic_deleted(&mut self, topic: TopicId) {
        self.deleted_topics.insert(topic);
    }

    /// A replica counts as moved from its removal until it is in sync again.
    pub(in crate::data) fn set_moved(&mut self, id: PartitionId, broker: NodeId, is_moved: bool) {
        let moved_from = &mut self.partitions.entry(id).or_default().moved_from;
        match is_moved {
            true => moved_from.insert(broker),
            false => moved_from.remove(&broker),
        };
    }
}

impl DataSimulation<Store> {
    /// Several clocks may have been wrong so far, so the earlier writes may count as old.
    pub(super) fn correct_clocks(&mut self) -> CheckResult {
        self.nodes.machines.values_mut().for_each(|machine| machine.clock_offset_ms = 0);
        self.run_for(self.nodes.cluster.spec.session_timeout)?;
        for facts in self.store.permissions.partitions.values_mut() {
            facts.stored_at.values_mut().for_each(|at| *at = MonoTime::ZERO);
        }
        Ok(())
    }

    pub(super) fn begin_retention(&mut self, retention: TimeRetention) {
        let permissions = &mut self.store.permissions;
        permissions.earlier_retention = Some(permissions.retention);
        permissions.retention = retention;
    }

    pub(super) fn end_earlier_retention(&mut self) {
        for id in self.partitions.clone() {
            let end = self.released_end(id);
            self.store.permissions.on_trim(id, end);
        }
        self.store.permissions.earlier_retention = None;
    }

    fn released_end(&self, id: PartitionId) -> Offset {
        let Permissions { partitions, retention, earlier_retention, .. } = &self.store.permissions;
        let Some(facts) = partitions.get(&id) else {
            return Offset::ZERO;
        };

        let has_states = self.store.has_states();
        let end_by = |retention| match retention {
            TimeRetention::Unset if has_states && self.store.retention_bytes.is_none() => {
                facts.checkpoint_end
            }
            TimeRetention::Unset | TimeRetention::ForEver => facts.start_by_size,
            TimeRetention::Of(age) => {
                let last =
                    facts.stored_at.iter().rfind(|(_, at)| self.nodes.now.since(**at) >= age);
                facts.start_by_size.max(last.map_or(Offset::ZERO, |(offset, _)| *offset + 1))
            }
        };
        let due = end_by(*retention).max(earlier_retention.map_or(Offset::ZERO, end_by));
        facts.released_end.max(if has_states { due.min(facts.checkpoint_end) } else { due })
    }

    pub(in crate::data) fn check_disks(&mut self) -> CheckResult {
        for (broker, disk) in self.store.permissions.disks.clone() {
            for change in disk.take_changes() {
                match change {
                    DiskChange::Loss { path, how, writes } => {
                        self.check_loss(broker, &disk, (&path, how), writes)?;
                    }
                    DiskChange::Checkpoint { name, end } => {
                        if let Some(facts) = self.facts_of(&name) {
                            facts.checkpoint_end = facts.checkpoint_end.max(end);
                        }
                    }
                    DiskChange::Range { name, bytes, start, end } => {
                        let needed = self.store.retention_bytes.unwrap_or(u64::MAX);
                        if let Some(facts) = self.facts_of(&name) {
                            // A log also counts the entries that its files do not have yet.
                            let unwritten = facts.stored_at.range(end..).count() as u64;
                            if bytes + unwritten * MAX_RECORD_BYTES >= needed {
                                facts.start_by_size = facts.start_by_size.max(start);
                            }
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn facts_of(&mut self, name: &str) -> Option<&mut PartitionFacts> {
        let mut partitions = self.store.permissions.partitions.iter_mut();
        partitions.find(|(id, _)| id.to_string() == name).map(|(_, facts)| facts)
    }

    /// The partition of a write, if this copy of it was acknowledged and no election has lost it.
    fn acknowledged_in(&self, stored: StoredWrite) -> Option<PartitionId> {
        let StoredWrite { offset, epoch, client, sequence } = stored;
        let partition = self.producers.get(usize::try_from(client).ok()?)?.partition;
        let tokens = &self.store.writes.get(&(partition, client, sequence))?.tokens;
        let is_kept =
            self.invariants.is_committed(partition, offset, ClientWrite { client, sequence });
        (is_kept && tokens.contains(&Token { partition, offset, epoch })).then_some(partition)
    }

    fn check_loss(
        &self,
        broker: NodeId,
        disk: &WatchedDisk,
        (path, how): (&Path, &str),
        writes: BTreeSet<StoredWrite>,
    ) -> CheckResult {
        let name = path.to_string_lossy();
        let is_cut = how == "cuts" || name.ends_with(".cut.stray");
        let capacity = self.brokers[&broker].process.as_ref().and_then(|it| it.storage.capacity);
        let has_small_capacity = capacity.is_some_and(|bytes| bytes < LARGE_DISK.total_bytes / 2);
        if is_cut && (disk.has_lacked_room() || has_small_capacity) {
            return Ok(());
        }

        let permissions = &self.store.permissions;
        let is_quarantined = name.ends_with(".stray") && !is_cut;
        let mut released_ends = BTreeMap::new();
        let mut needed = BTreeMap::from_iter(writes.into_iter().filter_map(|write| {
            let id = self.acknowledged_in(write)?;
            let is_moved = permissions.partitions.get(&id)?.moved_from.contains(&broker);
            let is_released = permissions.deleted_topics.contains(&id.topic)
                || (is_moved && !is_quarantined)
                || write.offset < *released_ends.entry(id).or_insert_with(|| self.released_end(id));
            (!is_released).then_some((write, id))
        }));

        let files = if needed.is_empty() { Vec::new() } else { disk.files.files() };
        for (_, bytes) in &files {
            find_writes(bytes).iter().for_each(|write| _ = needed.remove(write));
        }
        let Some((first, id)) = needed.first_key_value() else {
            return Ok(());
        };
        let detail = format!(
            "{broker} {how} {name} with its last copies of {} writes, such as {first:?}; only the \
             entries before offset {} may go",
            needed.len(),
            self.released_end(*id)
        );
        Err(violation(NOT_DESTROYED, *id, detail))
    }
}
