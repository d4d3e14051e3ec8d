//! What a store and its broker share about one directory, outside the jobs of the storage.
//!
//! A store reads the metadata when it opens or mends a log, and has news for the heartbeats at any
//! time.

use std::collections::BTreeMap;

use quorate_metadata::__private::quorate_version;
use quorate_metadata::__private::store_nodes::peers_of;
use quorate_metadata::__private::watermarks::stored_generations;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::{
    DamagedEntry, DirectoryGeneration, LostEntries, StateProblem, StateReport, StoreReport,
};
use quorate_types::{DirectoryId, LeaderEpoch, MonoTime, NodeId, Offset};

use super::agreed_clock::AgreedClock;
use super::hang_detector::StoreWork;
use super::notifications::Notification;
use super::write_budget::Append;
use super::{ReplicaDirectory, ReplicaStorageConfig};
use crate::clean_shutdown::ClosedReplicas;

#[derive(Debug, Default)]
pub(super) struct SharedWithStore {
    broker: NodeId,
    image: MetadataImage,
    pub closed: ClosedReplicas,
    generation: Option<i64>,
    damaged: BTreeMap<PartitionId, Offset>,
    lost: BTreeMap<PartitionId, LostEntries>,
    states: BTreeMap<PartitionId, StateProblem>,
    large_state: Option<PartitionId>,
    unreachable: Vec<NodeId>,
    trims_until: MonoTime,
    /// All directories have the same two.
    pub work: StoreWork,
    pub clock: AgreedClock,
}

/// What the latest metadata says about a replica of this node.
#[derive(Debug, Default)]
pub struct ReplicaMetadata {
    /// The nodes with the partition's other replicas, including those that a move adds or removes.
    pub others: Vec<NodeId>,
    /// Whether the replica may have had no earlier log: it is eligible, or a move is adding it.
    pub may_be_new: bool,
    /// The leader epoch, if the replica is in the ISR or the ELR and there is no leader.
    pub eligible_in: Option<LeaderEpoch>,
    /// Whether the replica was last known to be in another directory, or to have lost entries.
    pub was_elsewhere: bool,
    /// Whether the ISR has its minimum.
    pub has_min_isr: bool,
}

/// The store's side of a [`ReplicaDirectory`].
#[derive(Debug, Clone, Copy)]
pub struct StoreLink<'a>(pub &'a ReplicaDirectory);

impl StoreLink<'_> {
    /// Takes the latest image of this broker.
    pub fn set_image(self, broker: NodeId, image: &MetadataImage) {
        let mut shared = self.0.shared_with_store();
        shared.broker = broker;
        shared.image = image.clone();
    }

    /// The default if the metadata lacks the replica.
    pub fn replica(self, id: PartitionId) -> ReplicaMetadata {
        let SharedWithStore { broker, ref image, .. } = *self.0.shared_with_store();
        let Some(partition) = image.topics().partition(id).filter(|it| it.has_replica(broker))
        else {
            return ReplicaMetadata::default();
        };

        let others = partition.replicas.iter().copied().filter(|node| *node != broker);
        let here = [self.0.id(), DirectoryId::UNASSIGNED, DirectoryId::MIGRATING];
        let config =
            ReplicaStorageConfig { hosts_store: true, ..ReplicaStorageConfig::new(vec![]) };
        let min_isr = config.min_isr(image, broker, id.topic).min(partition.replicas.len());
        let is_eligible = partition.is_in_isr(broker) || partition.is_in_elr(broker);
        ReplicaMetadata {
            others: others.collect(),
            may_be_new: is_eligible || partition.adding.contains(&broker),
            eligible_in: (partition.leader.is_none() && is_eligible)
                .then_some(partition.leader_epoch),
            was_elsewhere: partition.directory(broker).is_some_and(|named| !here.contains(&named)),
            has_min_isr: partition.leader.is_some() && partition.isr.len() >= min_isr,
        }
    }

    /// Whether all nodes can read the checksums of replies.
    pub fn has_receipts(self) -> bool {
        quorate_version::is_finalized(&self.0.shared_with_store().image)
    }

    /// Takes the end of the node's lease for trimming.
    pub fn allow_trims_until(self, end: MonoTime) {
        self.0.shared_with_store().trims_until = end;
    }

    /// Whether the settings of the topics are known to be current.
    pub fn may_trim(self, now: MonoTime) -> bool {
        now < self.0.shared_with_store().trims_until
    }

    /// Where a log has ended at the last clean stop. Only the first call tells.
    pub fn take_end_at_clean_stop(self, id: PartitionId) -> Option<Offset> {
        Some(self.0.shared_with_store().closed.0.remove(&id)?.end)
    }

    /// The generation that the directory has reached at least, which is 0 for a new directory.
    /// `None` if the node is not known to have stored watermarks.
    pub fn stored_generation(self) -> Option<i64> {
        let shared = self.0.shared_with_store();
        let stored = stored_generations(&shared.image, shared.broker);
        let own = stored.iter().find(|(directory, _)| *directory == self.0.id());
        (!stored.is_empty()).then(|| own.map_or(0, |(_, generation)| *generation))
    }

    /// Reports a generation that is durable.
    pub fn report_generation(self, generation: i64) {
        self.0.shared_with_store().generation = Some(generation);
    }

    /// Reports the entry that no running replica can supply, or that there is none any more.
    pub fn report_damage(self, id: PartitionId, offset: Option<Offset>) {
        let damaged = &mut self.0.shared_with_store().damaged;
        match offset {
            Some(offset) => damaged.insert(id, offset),
            None => damaged.remove(&id),
        };
    }

    /// Reports committed entries that a replica has not got back, or that there are none any more.
    pub fn report_loss(self, id: PartitionId, entries: Option<LostEntries>) {
        let lost = &mut self.0.shared_with_store().lost;
        match entries {
            Some(entries) => lost.insert(id, entries),
            None => lost.remove(&id),
        };
    }

    /// Reports what is wrong with a replica's state, or that nothing is any more.
    pub fn report_state(self, id: PartitionId, problem: Option<StateProblem>) {
        let states = &mut self.0.shared_with_store().states;
        match problem {
            Some(problem) => states.insert(id, problem),
            None => states.remove(&id),
        };
    }

    /// Reports the largest state of a directory that its states are about to fill.
    pub fn report_large_state(self, id: Option<PartitionId>) {
        self.0.shared_with_store().large_state = id;
    }

    /// Offers a leadership to the followers whose states keep up, and have applied more than `end`.
    pub fn hand_over(self, id: PartitionId, end: Option<Offset>) {
        self.0.notify(Notification::StateBehind(id, end));
    }

    /// The bytes that the directory could take at its last measurement.
    pub fn room(self) -> u64 {
        self.0.budget().room()
    }

    /// Returns whether a restore may store so many bytes, and then counts them.
    pub fn admit_import(self, bytes: usize) -> bool {
        let reserve_percent =
            self.0.shared_with_store().image.balancer_settings().disk_reserve_percent.into();
        self.0.admit_bytes(Append::Import { reserve_percent }, bytes as u64)
    }

    /// The running nodes with which this one shares a partition.
    pub fn peers(self) -> Vec<NodeId> {
        let (broker, image) = {
            let shared = self.0.shared_with_store();
            (shared.broker, shared.image.clone())
        };
        let running = peers_of(&image, broker).into_iter().filter(|peer| peer.is_active());
        running.map(|peer| peer.id).collect()
    }

    /// Reports the peers to which the node cannot connect. One directory speaks for all.
    pub fn report_unreachable(self, peers: Vec<NodeId>) {
        self.0.shared_with_store().unreachable = peers;
    }

    /// What the broker watches for hangs.
    pub fn work(self) -> StoreWork {
        self.0.shared_with_store().work.clone()
    }

    /// The node's clock, which the next heartbeat reports.
    pub fn clock(self) -> AgreedClock {
        self.0.shared_with_store().clock.clone()
    }

    /// Makes the broker request a new description of the log, if an election needs one.
    pub fn report_changed_log(self, id: PartitionId) {
        self.0.notify(Notification::LogChanged(id));
    }
}

/// The field of the next heartbeat.
pub(super) fn store_report<'a>(
    directories: impl Iterator<Item = &'a ReplicaDirectory>,
) -> StoreReport {
    let mut report = StoreReport::default();
    for directory in directories.filter(|it| !it.has_failed()) {
        let shared = directory.shared_with_store();
        report.unreachable.extend(shared.unreachable.iter().map(|peer| peer.0));
        report.generations.extend(shared.generation.map(|generation| DirectoryGeneration {
            directory_id: directory.id().0,
            generation,
            ..Default::default()
        }));

        // A node that restores many states must still name those that have failed.
        let is_slow = |problem: &StateProblem| {
            matches!(problem, StateProblem::Restoring | StateProblem::Lagging)
        };
        let states = [false, true].into_iter().flat_map(|wants_slow| {
            shared.states.iter().filter(move |(_, problem)| is_slow(problem) == wants_slow)
        });
        let large = shared.large_state.iter().map(|id| (id, &StateProblem::TooLarge));
        let states = large.chain(states).take(StoreReport::MAX_ITEMS - report.states.len());
        report
            .states
            .extend(states.map(|(id, problem)| StateReport::new(id.topic.0, id.index, *problem)));

        let room = StoreReport::MAX_ITEMS - report.lost.len();
        report.lost.extend(shared.lost.values().take(room).cloned());

        let room = StoreReport::MAX_ITEMS - report.damaged.len();
        report.damaged.extend(shared.damaged.iter().take(room).map(|(id, offset)| DamagedEntry {
            topic_id: id.topic.0,
            index: id.index,
            offset: offset.0,
            ..Default::default()
        }));
    }
    report.unreachable.truncate(StoreReport::MAX_ITEMS);
    report.generations.truncate(StoreReport::MAX_ITEMS);
    report
}
