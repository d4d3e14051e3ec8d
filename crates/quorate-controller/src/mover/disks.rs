//! What the mover knows about the space on brokers, and about the sizes of partitions.
//!
//! A measurement is a second or more old, and many small copies can end within that time. So the
//! room of a broker is its measured free space, minus:
//!
//! - the rest of each copy that is in progress, whoever began it;
//! - the rest of each copy that has ended since the measurement;
//! - each replica that it has lost with a disk, and that has no leader to copy from yet.
//!
//! A controller sees the ends of copies only while it is active and the mover is on. It therefore
//! waits for a measurement from that time.
//!
//! A new active controller does not know the size of a partition without a leader. It assumes the
//! average of the topic's other partitions, or else of all partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::{BrokerRegistration, MetadataImage, NodeList, Partition, PartitionId};
use quorate_protocol::extensions::DiskReport;
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{MonoTime, NodeId, Offset, TopicId};

use crate::heartbeat::{ReportedDisk, ReportedDisks};

/// How long a partition counts as at least as large as its copy that was taken back. If its leader
/// reports no size, nothing else keeps the same copy from filling the same disk again.
const TAKE_BACK_MEMORY: Duration = Duration::from_secs(3600);

/// The changes of the disks that their measurements may not show yet.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentChanges {
    /// The first record that this value has seen, and when.
    since: Option<(Offset, MonoTime)>,
    /// The receivers of the reassignments in progress.
    copies: BTreeMap<PartitionId, NodeList>,
    /// The copies that have ended since the measurement of their receiver, or were given up.
    ended: Vec<EndedCopy>,
    /// The least size of each copy that was taken back, and when that happened.
    taken_back: BTreeMap<PartitionId, (u64, MonoTime)>,
}

#[derive(Debug, Clone, Copy)]
struct EndedCopy {
    id: PartitionId,
    broker: NodeId,
    offset: Offset,
    time: MonoTime,
}

/// What is known about the disks of one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskState {
    /// The broker may report, but has sent no usable measurement yet.
    Awaited,
    /// The broker reports nothing, like Kafka's, or its storage hangs.
    Silent,
    Measured,
}

/// The input of one plan.
#[derive(Debug)]
pub(super) struct Disks {
    pub image: MetadataImage,
    pub reported: ReportedDisks,
    pub recent: RecentChanges,
    pub now: MonoTime,
}

impl RecentChanges {
    /// Begins to follow the reassignments of `image`, whose next record will have `offset`. Later
    /// calls only forget what no plan needs any more.
    pub(super) fn update(
        &mut self,
        image: &MetadataImage,
        reported: &ReportedDisks,
        offset: Offset,
        now: MonoTime,
    ) {
        if self.since.is_none() {
            self.since = Some((offset, now));
            for (id, partition) in image.topics().reassigning() {
                self.copies.insert(id, partition.adding);
            }
        }

        self.ended.retain(|ended| {
            let disk = reported.get(ended.broker, now);
            let is_measured = disk.is_some_and(|disk| disk.metadata_end > ended.offset);
            !is_measured && now.since(ended.time) <= DiskReport::MAX_AGE
        });
        self.taken_back.retain(|_, (_, time)| now.since(*time) < TAKE_BACK_MEMORY);
    }

    pub(super) fn on_partition_changed(
        &mut self,
        id: PartitionId,
        change: &PartitionChangeRecord,
        offset: Offset,
        time: MonoTime,
    ) {
        let Some(adding) = change.adding_replicas.as_ref().filter(|_| self.since.is_some()) else {
            return;
        };
        let earlier = self.copies.remove(&id).unwrap_or_default();
        let ended = earlier.into_iter().filter(|broker| !adding.contains(&broker.0));
        self.ended.extend(ended.map(|broker| EndedCopy { id, broker, offset, time }));
        if !adding.is_empty() {
            self.copies.insert(id, adding.iter().copied().map(NodeId).collect());
        }
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) {
        let partitions = PartitionId::new(topic, 0)..=PartitionId::new(topic, i32::MAX);
        while let Some((&id, _)) = self.copies.range(partitions.clone()).next() {
            self.copies.remove(&id);
        }
    }

    pub(super) fn on_taken_back(&mut self, id: PartitionId, bytes: u64, now: MonoTime) {
        let (earlier, _) = *self.taken_back.entry(id).or_default();
        self.taken_back.insert(id, (bytes.max(earlier), now));
    }
}

impl Disks {
    pub(super) fn state(&self, broker: NodeId) -> DiskState {
        let (first_offset, since) = self.recent.since.unwrap_or_default();
        let is_new = self.now.since(since) <= DiskReport::MAX_AGE;
        match self.measurement(broker) {
            _ if self.reported.is_silent(broker, self.now) => DiskState::Silent,
            Some(disk) if !is_new || disk.metadata_end >= first_offset => DiskState::Measured,
            _ => DiskState::Awaited,
        }
    }

    /// Whether the broker reports the sizes of its replicas, or may be about to.
    pub(super) fn may_report_sizes(&self, broker: NodeId) -> bool {
        self.state(broker) != DiskState::Silent
            && self.measurement(broker).is_none_or(|disk| disk.has_sizes)
    }

    /// Whether each replica would keep committing during a move, whatever the minimum ISR.
    pub(super) fn commits_while_moving(&self, partition: &Partition) -> bool {
        partition.replicas.iter().all(|node| self.reported.commits_while_moving(*node))
    }

    /// The last measurement of a broker, even if it is too old to choose a receiver by.
    pub(super) fn measurement(&self, broker: NodeId) -> Option<&ReportedDisk> {
        self.reported.get(broker, self.now)
    }

    /// The size that a leader of the partition has reported. If the current leader reports none,
    /// nothing corrects that size any more, so it counts only for [room](Self::needed_bytes).
    pub(super) fn reported_size(&self, id: PartitionId) -> Option<u64> {
        let size = self.reported.size(id)?;
        let leader = self.image.topics().partition(id)?.leader;
        leader.is_none_or(|leader| self.may_report_sizes(leader)).then_some(size)
    }

    /// The size of a copy at the measurement of its receiver; `None` if that has no sizes.
    pub(super) fn copied_bytes(&self, id: PartitionId, receiver: NodeId) -> Option<u64> {
        let disk = self.measurement(receiver)?;
        let bytes = disk.copies.get(&id).map_or(0, |copy| copy.bytes);
        (disk.has_sizes || bytes > 0).then_some(bytes)
    }

    /// The room that a new replica of the partition needs. An outdated size counts here, or a new
    /// leader that reports none would let the partition onto a disk that has just been too small.
    pub(super) fn needed_bytes(&self, id: PartitionId) -> u64 {
        let taken_back = self.recent.taken_back.get(&id).map(|(bytes, _)| *bytes);
        self.reported.size(id).max(taken_back).unwrap_or(0)
    }

    /// For each broker, the bytes that its copies have added since its measurement, or will add.
    pub(super) fn unmeasured_bytes(&self) -> BTreeMap<NodeId, u64> {
        let RecentChanges { copies, ended, .. } = &self.recent;
        let running = copies.iter().flat_map(|(id, brokers)| brokers.iter().map(|to| (*id, *to)));
        let ended = ended.iter().map(|copy| (copy.id, copy.broker));
        let has_replica = |(id, to): &_| {
            self.image.topics().partition(*id).is_some_and(|state| state.has_replica(*to))
        };
        let rests = running.chain(ended.filter(has_replica)).map(|(id, to)| {
            (to, self.needed_bytes(id).saturating_sub(self.copied_bytes(id, to).unwrap_or(0)))
        });

        let mut sums = BTreeMap::<NodeId, u64>::new();
        for (broker, bytes) in rests.chain(self.lost_replicas()) {
            let sum = sums.entry(broker).or_default();
            *sum = sum.saturating_add(bytes);
        }
        sums
    }

    /// The brokers and the sizes of the replicas that have neither their files nor a leader. Such a
    /// broker looks empty, but nothing will pause these replicas once a leader returns.
    ///
    /// After a failover, no running broker knows such a size. Counting it as no room could block
    /// the repair for good, so it is estimated by the topic's other partitions, or else by all.
    fn lost_replicas(&self) -> Vec<(NodeId, u64)> {
        let mut averages = BTreeMap::new();
        let mut average =
            |topic| *averages.entry(topic).or_insert_with(|| self.reported.average_size(topic));

        let mut lost = Vec::new();
        for (id, partition) in self.image.topics().leaderless() {
            // The broker may not have reported its new directory yet.
            let is_lost = |node: &NodeId| {
                let known = self.image.broker(*node).zip(partition.directory(*node));
                !partition.adding.contains(node)
                    && known.is_some_and(|(broker, directory)| {
                        directory.is_placeholder() || !broker.has_online_dir(directory)
                    })
            };
            for node in partition.replicas.iter().copied().filter(is_lost) {
                let bytes = self.reported.size(id).or_else(|| average(Some(id.topic)));
                lost.push((node, bytes.or_else(|| average(None)).unwrap_or(0)));
            }
        }
        lost
    }

    /// For each broker, the most that it must still fetch for the replicas that it has outside the
    /// ISR, apart from its copies. A broker with a new disk reports all that as free.
    pub(super) fn catch_up_bytes(&self) -> BTreeMap<NodeId, u64> {
        let topics = self.image.topics();
        let mut copy_counts = BTreeMap::<NodeId, usize>::new();
        for (_, partition) in topics.reassigning() {
            for copy in partition.adding.iter().filter(|node| !partition.is_in_isr(**node)) {
                *copy_counts.entry(*copy).or_default() += 1;
            }
        }

        let catching_up = self.image.brokers().filter(|broker| {
            let counts = topics.broker_counts(broker.id);
            broker.is_active()
                && counts.replicas > counts.isr_members + copy_counts.get(&broker.id).unwrap_or(&0)
        });
        catching_up.map(|broker| (broker.id, self.bytes_outside_isrs(broker))).collect()
    }

    fn bytes_outside_isrs(&self, broker: &BrokerRegistration) -> u64 {
        let fetches = |partition: &Partition| {
            partition.leader.is_some()
                && !partition.is_in_isr(broker.id)
                && !partition.adding.contains(&broker.id)
                && partition
                    .directory(broker.id)
                    .is_some_and(|directory| broker.has_online_dir(directory))
        };
        let replicas =
            self.image.topics().replicas_on(broker.id).filter(|(_, partition)| fetches(partition));
        replicas.map(|(id, _)| self.needed_bytes(id)).fold(0, u64::saturating_add)
    }
}
