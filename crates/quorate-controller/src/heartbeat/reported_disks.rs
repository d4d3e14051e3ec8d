//! The disks and the sizes of replicas, as brokers report them in their heartbeats.
//!
//! Nothing here is replicated: a new active controller learns it all again. A report is input from
//! the network, so it counts only for the sender's own replicas, and all sums of sizes saturate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::{DiskReport, TopicSizes};
use quorate_protocol::records::MetadataRecord;
use quorate_types::{DiskSpace, MonoTime, NodeId, Offset, TopicId};

use super::ReportedStores;

/// Stands for a size that no leader has reported. Reported sizes are at most `i64::MAX`.
const UNKNOWN_SIZE: u64 = u64::MAX;

/// What the active controller has heard. A clone is cheap, and shares the sizes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReportedDisks {
    active_since: MonoTime,
    /// The brokers that have sent a heartbeat.
    brokers: im::OrdMap<NodeId, LastHeartbeat>,
    /// The size of each partition on its leader, by the partition's index.
    sizes: im::OrdMap<TopicId, Arc<Vec<u64>>>,
    pub stores: ReportedStores,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct LastHeartbeat {
    received_at: MonoTime,
    disk: Option<Arc<ReportedDisk>>,
    /// Whether the broker has had a measurement within a minute, or has just begun to measure.
    can_measure: bool,
    /// The first of the heartbeats in a row that have reported a hang.
    hung_since: Option<MonoTime>,
    is_hang_harmless: bool,
    commits_while_moving: bool,
}

/// One measurement of a broker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ReportedDisk {
    /// The directory with the least room.
    pub space: DiskSpace,
    /// The measurement includes the effects of all records before this offset.
    pub metadata_end: Offset,
    measured_at: MonoTime,
    /// Whether the broker also measures its replicas.
    pub has_sizes: bool,
    pub quarantined_bytes: u64,
    /// The broker may have more copies than fit into its report.
    pub copies: BTreeMap<PartitionId, ReportedCopy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReportedCopy {
    pub bytes: u64,
    pub is_paused: bool,
}

impl ReportedDisks {
    pub(crate) fn new(now: MonoTime) -> ReportedDisks {
        ReportedDisks {
            active_since: now,
            brokers: im::OrdMap::new(),
            sizes: im::OrdMap::new(),
            stores: ReportedStores::default(),
        }
    }

    /// Whether the broker neither has a usable measurement, nor may be about to send one.
    pub(crate) fn is_silent(&self, broker: NodeId, now: MonoTime) -> bool {
        self.is_hung(broker, now)
            || (self.get(broker, now).is_none() && !self.is_awaited(broker, now))
    }

    /// A new controller cannot tell before the broker's first heartbeat.
    fn is_awaited(&self, broker: NodeId, now: MonoTime) -> bool {
        if self.brokers.contains_key(&broker) {
            return self.recent_heartbeat(broker, now).is_some_and(|last| last.can_measure);
        }
        now.since(self.active_since) <= DiskReport::MAX_AGE
    }

    /// Whether a call of the broker's storage does not return, so that the broker takes no roles.
    pub(crate) fn is_hung(&self, broker: NodeId, now: MonoTime) -> bool {
        self.recent_heartbeat(broker, now).is_some_and(|last| last.hung_since.is_some())
    }

    /// For how long the broker has reported a hang, if that hang holds up partitions.
    pub(crate) fn harmful_hang_time(&self, broker: NodeId, now: MonoTime) -> Option<Duration> {
        let last = self.recent_heartbeat(broker, now).filter(|last| !last.is_hang_harmless)?;
        Some(now.since(last.hung_since?))
    }

    /// Whether the broker, as a leader, keeps committing while a partition with fewer replicas than
    /// its minimum ISR moves.
    pub(crate) fn commits_while_moving(&self, broker: NodeId) -> bool {
        self.brokers.get(&broker).is_some_and(|last| last.commits_while_moving)
    }

    fn recent_heartbeat(&self, broker: NodeId, now: MonoTime) -> Option<&LastHeartbeat> {
        self.brokers.get(&broker).filter(|last| now.since(last.received_at) <= DiskReport::MAX_AGE)
    }

    /// The broker's measurement, unless it has none or has only an outdated one.
    pub(crate) fn get(&self, broker: NodeId, now: MonoTime) -> Option<&ReportedDisk> {
        let disk = self.brokers.get(&broker)?.disk.as_deref()?;
        (now.since(disk.measured_at) <= DiskReport::MAX_AGE).then_some(disk)
    }

    /// All brokers that have a [measurement](Self::get).
    pub(crate) fn iter(&self, now: MonoTime) -> impl Iterator<Item = (NodeId, &ReportedDisk)> {
        self.brokers.keys().filter_map(move |id| Some((*id, self.get(*id, now)?)))
    }

    /// The size that a leader of the partition has last reported.
    pub(crate) fn size(&self, id: PartitionId) -> Option<u64> {
        let size = self.sizes.get(&id.topic)?.get(usize::try_from(id.index).ok()?)?;
        Some(*size).filter(|size| *size != UNKNOWN_SIZE)
    }

    /// The average of the known sizes of a topic's partitions, or of all partitions.
    pub(crate) fn average_size(&self, topic: Option<TopicId>) -> Option<u64> {
        let average = |topics: &mut dyn Iterator<Item = &Arc<Vec<u64>>>| {
            let known = topics.flat_map(|sizes| sizes.iter()).filter(|size| **size != UNKNOWN_SIZE);
            let (sum, count) =
                known.fold((0, 0), |(sum, count), size| (sum + u128::from(*size), count + 1));
            u128::checked_div(sum, count).map(|bytes| bytes as u64)
        };
        match topic {
            Some(topic) => average(&mut self.sizes.get(&topic).into_iter()),
            None => average(&mut self.sizes.values()),
        }
    }

    /// Leaders report no sizes while the repair is off, so the known sizes would become outdated.
    pub(crate) fn forget_sizes(&mut self) {
        self.sizes.clear();
    }

    /// Stores the report of a valid heartbeat, or notes that it has none.
    pub(crate) fn on_heartbeat(
        &mut self,
        image: &MetadataImage,
        broker: NodeId,
        report: Option<&DiskReport>,
        received_at: MonoTime,
    ) {
        let is_hung = report.is_some_and(|report| report.is_hung);
        let hung_since = self.brokers.get(&broker).and_then(|last| last.hung_since);
        let last = LastHeartbeat {
            received_at,
            disk: report
                .and_then(|report| read_disk(image, broker, report, received_at))
                .map(Arc::new),
            can_measure: report.is_some_and(|report| report.out_of_space.is_empty()),
            hung_since: is_hung.then(|| hung_since.unwrap_or(received_at)),
            is_hang_harmless: report.is_some_and(|report| report.is_hang_harmless),
            commits_while_moving: report.is_some_and(|report| report.commits_while_moving),
        };
        self.brokers.insert(broker, last);

        for topic in report.iter().flat_map(|report| &report.led) {
            self.store_sizes(image, broker, topic);
        }
    }

    fn store_sizes(&mut self, image: &MetadataImage, broker: NodeId, reported: &TopicSizes) {
        let Some(topic) = image.topics().by_id(TopicId(reported.topic_id)) else {
            return;
        };

        for size in &reported.partitions {
            let is_leader =
                topic.partition(size.index).is_some_and(|state| state.leader == Some(broker));
            let (true, Ok(bytes)) = (is_leader, u64::try_from(size.bytes)) else {
                continue;
            };

            let sizes = Arc::make_mut(self.sizes.entry(topic.id()).or_default());
            sizes.resize(topic.partition_count(), UNKNOWN_SIZE);
            if let Some(known) = sizes.get_mut(size.index as usize) {
                *known = bytes;
            }
        }
    }

    pub(crate) fn on_record_appended(&mut self, record: &MetadataRecord) {
        self.stores.on_record_appended(record);
        match record {
            // A new process may have another disk.
            MetadataRecord::RegisterBroker(record) => {
                self.brokers.remove(&NodeId(record.broker_id));
            }
            MetadataRecord::UnregisterBroker(record) => {
                self.brokers.remove(&NodeId(record.broker_id));
            }
            MetadataRecord::RemoveTopic(record) => {
                self.sizes.remove(&TopicId(record.topic_id));
            }
            _ => {}
        }
    }
}

/// `None` if the numbers describe no disk.
fn read_disk(
    image: &MetadataImage,
    broker: NodeId,
    report: &DiskReport,
    received_at: MonoTime,
) -> Option<ReportedDisk> {
    let total_bytes = u64::try_from(report.total_bytes.max(report.total_bytes_without_sizes))
        .ok()
        .filter(|total| *total > 0)?;
    let available_bytes = u64::try_from(report.free_bytes).ok()?.min(total_bytes);
    let age = Duration::from_millis(u64::try_from(report.age_ms).ok()?);
    if age > DiskReport::MAX_AGE {
        return None;
    }

    let mut copies = BTreeMap::new();
    for topic in &report.copies {
        for size in &topic.partitions {
            let id = PartitionId::new(TopicId(topic.topic_id), size.index);
            if image.topics().partition(id).is_some_and(|partition| partition.has_replica(broker))
                && let Ok(bytes) = u64::try_from(size.bytes)
            {
                copies.insert(id, ReportedCopy { bytes, is_paused: size.is_paused });
            }
        }
    }

    Some(ReportedDisk {
        space: DiskSpace { available_bytes, total_bytes },
        metadata_end: Offset(report.metadata_end),
        measured_at: received_at - age,
        has_sizes: report.total_bytes > 0,
        quarantined_bytes: report.quarantined_bytes.try_into().unwrap_or_default(),
        copies,
    })
}
