//! What the repair knows about the space on brokers, and about the sizes of partitions.
//!
//! A measurement is a second or more old, and many small copies can end within that time. So the
//! room of a broker is its measured free space, minus:
//!
//! - the rest of each copy that is in progress, whoever began it;
//! - the rest of each copy that has ended since the measurement.
//!
//! A controller sees the ends of copies only while it is active and the repair is on. It therefore
//! waits for a measurement from that time.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::{MetadataImage, NodeList, PartitionId};
use quorate_protocol::extensions::DiskReport;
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
    /// The replicas that each reassignment is adding.
    adding: BTreeMap<PartitionId, NodeList>,
    arrivals: Vec<Arrival>,
    /// The size of each copy that was taken back, and when that happened.
    taken_back: BTreeMap<PartitionId, (u64, MonoTime)>,
}

/// The end of a copy.
#[derive(Debug, Clone, Copy)]
struct Arrival {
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
    /// The broker reports nothing, like Kafka's. Nothing guards its disks.
    Silent,
    Measured,
}

/// The input of one plan.
#[derive(Debug)]
pub(super) struct Disks {
    reported: ReportedDisks,
    recent: RecentChanges,
    now: MonoTime,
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
            let reassigning = image.topics().reassigning();
            self.adding = reassigning.map(|(id, partition)| (id, partition.adding)).collect();
        }

        self.arrivals.retain(|arrival| {
            let disk = reported.get(arrival.broker, now);
            let is_measured = disk.is_some_and(|disk| disk.metadata_end > arrival.offset);
            !is_measured && now.since(arrival.time) <= DiskReport::MAX_AGE
        });
        self.taken_back.retain(|_, (_, time)| now.since(*time) < TAKE_BACK_MEMORY);
    }

    /// Handles a record at `offset` that sets the replicas which are being added to a partition.
    pub(super) fn on_adding_changed(
        &mut self,
        id: PartitionId,
        adding: NodeList,
        offset: Offset,
        time: MonoTime,
    ) {
        if self.since.is_none() {
            return;
        }

        let earlier = self.adding.remove(&id).unwrap_or_default();
        let ended = earlier.into_iter().filter(|broker| !adding.contains(broker));
        self.arrivals.extend(ended.map(|broker| Arrival { id, broker, offset, time }));
        if !adding.is_empty() {
            self.adding.insert(id, adding);
        }
    }

    pub(super) fn on_topic_removed(&mut self, topic: TopicId) {
        let partitions = PartitionId::new(topic, 0)..=PartitionId::new(topic, i32::MAX);
        while let Some((&id, _)) = self.adding.range(partitions.clone()).next() {
            self.adding.remove(&id);
        }
    }

    pub(super) fn on_taken_back(&mut self, id: PartitionId, bytes: u64, now: MonoTime) {
        let earlier = self.taken_back.get(&id).map_or(0, |(bytes, _)| *bytes);
        self.taken_back.insert(id, (bytes.max(earlier), now));
    }
}

impl Disks {
    pub(super) fn new(reported: &ReportedDisks, recent: &RecentChanges, now: MonoTime) -> Disks {
        Disks { reported: reported.clone(), recent: recent.clone(), now }
    }

    pub(super) fn state(&self, broker: NodeId) -> DiskState {
        let (first_offset, since) = self.recent.since.unwrap_or_default();
        let is_new = self.now.since(since) <= DiskReport::MAX_AGE;
        match self.measurement(broker) {
            Some(disk) if is_new && disk.metadata_end < first_offset => DiskState::Awaited,
            Some(_) => DiskState::Measured,
            None if self.reported.is_unheard(broker, self.now) => DiskState::Awaited,
            None => DiskState::Silent,
        }
    }

    /// The last measurement of a broker, even if it is too old to choose a receiver by.
    pub(super) fn measurement(&self, broker: NodeId) -> Option<&ReportedDisk> {
        self.reported.get(broker, self.now)
    }

    /// The size that the partition's leader has reported.
    pub(super) fn reported_size(&self, id: PartitionId) -> Option<u64> {
        self.reported.size(id)
    }

    /// The room that a new replica of the partition needs at least.
    pub(super) fn needed_bytes(&self, id: PartitionId) -> u64 {
        let taken_back = self.recent.taken_back.get(&id).map(|(bytes, _)| *bytes);
        self.reported.size(id).max(taken_back).unwrap_or(0)
    }

    /// For each broker, the bytes that its copies have added since its measurement, or will add.
    pub(super) fn unmeasured_bytes(&self, image: &MetadataImage) -> BTreeMap<NodeId, u64> {
        let adding = self.recent.adding.iter();
        let in_progress =
            adding.flat_map(|(id, brokers)| brokers.iter().map(|broker| (*id, *broker)));

        // A copy that was given up takes no space.
        let arrived = self.recent.arrivals.iter().map(|arrival| (arrival.id, arrival.broker));
        let arrived = arrived.filter(|(id, broker)| {
            image.topics().partition(*id).is_some_and(|partition| partition.has_replica(*broker))
        });

        let mut bytes = BTreeMap::<NodeId, u64>::new();
        for (id, broker) in in_progress.chain(arrived) {
            let copy = self.measurement(broker).and_then(|disk| disk.copies.get(&id));
            let rest = self.needed_bytes(id).saturating_sub(copy.map_or(0, |copy| copy.bytes));
            let sum = bytes.entry(broker).or_default();
            *sum = sum.saturating_add(rest);
        }
        bytes
    }
}
