//! Measures the directories about once a second, and reports the result in heartbeats, so that the
//! controller's repair fills no disk and sees the progress of its copies.
//!
//! A report has room for only a few hundred sizes. It takes the next replicas from each of three
//! lists, in this order:
//!
//! | Replicas | At most | Why |
//! |---|---|---|
//! | the copies into this broker | half of the room | their growth is their progress |
//! | the led partitions that have a replica out of sync or on a draining broker | three quarters of the rest | the repair needs these sizes next |
//! | the other led partitions | 100 | all brokers send these all the time, which costs the controller CPU time |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_metadata::balancing::BalancerSettings;
use quorate_protocol::extensions::{DiskReport, Extension, ReplicaSize, TopicSizes};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::{DirectoryId, MonoTime, Offset};

use super::storage_jobs::Job;
use super::{DirectoryUsage, ReplicaDirectory};

/// The pause between two measurements.
const INTERVAL: Duration = Duration::from_secs(1);

/// Assignments wait for a measurement. If it takes longer than this, the next one is smaller.
const MAX_MEASURING_TIME: Duration = Duration::from_millis(500);

/// How long the unfencing waits for the first measurement.
const MAX_UNFENCING_DELAY: Duration = Duration::from_secs(3);

/// The bytes of a report's own fields, of a topic, of a size, and of the mark of a paused copy.
const HEADER_BYTES: usize = 40;
const TOPIC_BYTES: usize = 19;
const SIZE_BYTES: usize = 13;
const PAUSE_BYTES: usize = 3;

const MIN_SIZES: usize = 16;
const MAX_ROUTINE_SIZES: usize = 100;

/// The replicas whose sizes could be reported, with their directories. Each list is ordered by the
/// partitions.
#[derive(Debug, Default)]
pub(super) struct ReplicaLists {
    pub copies: Vec<(PartitionId, DirectoryId)>,
    pub urgent: Vec<(PartitionId, DirectoryId)>,
    pub routine: Vec<(PartitionId, DirectoryId)>,
}

/// The last replica that was taken from each list.
type Cursors = [Option<PartitionId>; 3];

/// The measurement that the storage is making.
#[derive(Debug)]
pub(super) struct RunningMeasurement {
    started_at: MonoTime,
    metadata_end: Offset,
    settings: BalancerSettings,
    selected: ReplicaLists,
    /// What the job asks of each directory.
    requests: Vec<(DirectoryId, Vec<PartitionId>)>,
    next_cursors: Cursors,
}

#[derive(Debug)]
struct Measurement {
    started_at: MonoTime,
    report: DiskReport,
    next_cursors: Cursors,
}

#[derive(Debug, Default)]
pub(crate) struct DiskReporter {
    /// The time of the last tick.
    now: MonoTime,
    next_measurement: MonoTime,
    /// When the first measurement began, and whether it has ended.
    first_start: Option<MonoTime>,
    has_first_result: bool,
    is_unsupported: bool,
    is_failing: bool,
    /// The number of sizes that the storage can probably measure in time.
    max_sizes: usize,
    /// The cursors advance only when a heartbeat carries the sizes, because heartbeats can be rarer
    /// than measurements.
    cursors: Cursors,
    last: Option<Measurement>,
    /// The directories that were full at the last good measurement. A measurement that fails does
    /// not resume their copies, because a full disk may be the very cause.
    pub(super) full_directories: BTreeSet<DirectoryId>,
}

impl DiskReporter {
    pub(super) fn tick(&mut self, now: MonoTime) {
        self.now = now;
    }

    pub(super) fn is_due(&self) -> bool {
        !self.is_unsupported && self.now >= self.next_measurement
    }

    /// When the next measurement becomes due, or the unfencing stops waiting for the first one.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let deadline = match self.first_start {
            _ if self.is_unsupported => return None,
            Some(start) if !self.has_first_result => start + MAX_UNFENCING_DELAY,
            _ => self.next_measurement,
        };
        Some(deadline).filter(|deadline| *deadline > self.now)
    }

    /// Whether the unfencing should wait. Without a report, the controller would give an empty
    /// broker replicas regardless of its space.
    pub(crate) fn is_awaiting_first_result(&self) -> bool {
        !self.has_first_result
            && self.first_start.is_none_or(|start| self.now < start + MAX_UNFENCING_DELAY)
    }

    /// Chooses the replicas for a measurement of the online `directories`, and returns its job.
    pub(super) fn begin<'a>(
        &mut self,
        directories: impl Iterator<Item = &'a ReplicaDirectory>,
        lists: &ReplicaLists,
        settings: BalancerSettings,
        metadata_end: Offset,
    ) -> (Job, RunningMeasurement) {
        self.first_start.get_or_insert(self.now);

        let sizes = self.max_sizes.max(MIN_SIZES);
        let mut room = Room { bytes: DiskReport::MAX_BYTES - HEADER_BYTES, sizes };
        let [mut after_copy, mut after_urgent, mut after_routine] = self.cursors;
        let copies = room.take(&lists.copies, &mut after_copy, 50, SIZE_BYTES + PAUSE_BYTES);
        let urgent = room.take(&lists.urgent, &mut after_urgent, 75, SIZE_BYTES);
        room.sizes = room.sizes.min(MAX_ROUTINE_SIZES);
        let routine = room.take(&lists.routine, &mut after_routine, 100, SIZE_BYTES);

        // Only the repair needs sizes.
        let measured = copies.iter().chain(&urgent).chain(&routine);
        let measured = measured.filter(|_| settings.replace_after.is_some());
        let request = |directory: &ReplicaDirectory| {
            let here = measured.clone().filter(|(_, of_replica)| *of_replica == directory.id());
            (directory.clone(), here.map(|(id, _)| *id).collect::<Vec<_>>())
        };
        let directories: Vec<_> = directories.map(request).collect();

        let running = RunningMeasurement {
            started_at: self.now,
            metadata_end,
            requests: directories.iter().map(|(dir, ids)| (dir.id(), ids.clone())).collect(),
            settings,
            selected: ReplicaLists { copies, urgent, routine },
            next_cursors: [after_copy, after_urgent, after_routine],
        };
        (Job::Measure { directories }, running)
    }

    /// Handles the result of the job. Returns a warning if the measurements have begun to fail.
    pub(super) fn finish(
        &mut self,
        now: MonoTime,
        running: RunningMeasurement,
        result: Result<Option<Vec<DirectoryUsage>>, String>,
    ) -> Option<String> {
        // A slow storage spends at most half of its time on measurements.
        let elapsed = now.since(running.started_at);
        self.next_measurement = now + INTERVAL.max(elapsed);
        let sizes: usize = running.requests.iter().map(|(_, replicas)| replicas.len()).sum();
        self.max_sizes = if elapsed > MAX_MEASURING_TIME { sizes / 2 } else { sizes * 2 };

        let is_first = !std::mem::replace(&mut self.has_first_result, true);
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        match result {
            Ok(Some(usages)) => self.store(running, usages),
            Ok(None) => self.is_unsupported = is_first,
            Err(reason) if !was_failing => {
                return Some(format!(
                    "{reason}; if this lasts for a minute, the repair no longer protects this broker's disks"
                ));
            }
            Err(_) => {}
        }
        None
    }

    fn store(&mut self, running: RunningMeasurement, usages: Vec<DirectoryUsage>) {
        let RunningMeasurement { started_at, settings, selected, next_cursors, .. } = running;

        // The controller cannot choose the directory of a copy, so it must assume the worst one.
        // That need not be the fullest: a small directory can be empty and still lack the room.
        let room = |usage: &&DirectoryUsage| {
            i128::from(usage.space.available_bytes) - i128::from(settings.disk_reserve(usage.space))
        };
        let Some(space) = usages.iter().min_by_key(room).map(|usage| usage.space) else {
            return;
        };

        self.full_directories.clear();
        let mut sizes = BTreeMap::new();
        for ((directory, replicas), usage) in running.requests.into_iter().zip(usages) {
            if settings.is_full(usage.space) {
                self.full_directories.insert(directory);
            }
            sizes.extend(replicas.into_iter().zip(usage.replica_bytes));
        }

        let copies = selected.copies.iter().filter_map(|(id, directory)| {
            let is_paused = self.full_directories.contains(directory);
            Some((*id, sizes.get(id).copied().or(is_paused.then_some(0))?, is_paused))
        });
        let led = selected.urgent.iter().chain(&selected.routine);
        let report = DiskReport {
            total_bytes: bytes_to_wire(space.total_bytes),
            free_bytes: bytes_to_wire(space.available_bytes),
            metadata_end: running.metadata_end.0,
            copies: sizes_to_wire(copies),
            led: sizes_to_wire(led.filter_map(|(id, _)| Some((*id, *sizes.get(id)?, false)))),
            ..Default::default()
        };
        self.last = Some(Measurement { started_at, report, next_cursors });
    }

    pub(crate) fn add_to_heartbeat(&mut self, now: MonoTime, request: &mut BrokerHeartbeatRequest) {
        self.last.take_if(|last| now.since(last.started_at) > DiskReport::MAX_AGE);
        let Some(last) = &mut self.last else {
            return;
        };

        last.report.age_ms = now.since(last.started_at).as_millis() as i32;
        last.report.add_to(&mut request.unknown_tags);

        // If this heartbeat is lost, the sizes have their next turn later.
        last.report.led.clear();
        self.cursors = last.next_cursors;
    }
}

/// What is left of a report.
struct Room {
    bytes: usize,
    sizes: usize,
}

impl Room {
    /// Takes the replicas after `cursor`, and then those before it, until they fill `percent` of
    /// the room.
    fn take(
        &mut self,
        replicas: &[(PartitionId, DirectoryId)],
        cursor: &mut Option<PartitionId>,
        percent: usize,
        size_bytes: usize,
    ) -> Vec<(PartitionId, DirectoryId)> {
        let kept_bytes = self.bytes - self.bytes * percent / 100;
        let (earlier, later) =
            replicas.split_at(replicas.partition_point(|(id, _)| Some(*id) <= *cursor));

        let mut taken: Vec<(PartitionId, DirectoryId)> = Vec::new();
        for &(id, directory) in later.iter().chain(earlier).take(self.sizes * percent / 100) {
            let has_same_topic = taken.last().is_some_and(|(last, _)| last.topic == id.topic);
            let bytes = size_bytes + if has_same_topic { 0 } else { TOPIC_BYTES };
            if self.bytes < kept_bytes + bytes {
                break;
            }

            self.bytes -= bytes;
            self.sizes -= 1;
            *cursor = Some(id);
            taken.push((id, directory));
        }
        taken
    }
}

fn bytes_to_wire(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Groups consecutive replicas of a topic. Each has its bytes, and whether it is paused.
fn sizes_to_wire(sizes: impl Iterator<Item = (PartitionId, u64, bool)>) -> Vec<TopicSizes> {
    let mut topics: Vec<TopicSizes> = Vec::new();
    for (id, bytes, is_paused) in sizes {
        let bytes = bytes_to_wire(bytes);
        let size = ReplicaSize { index: id.index, bytes, is_paused, ..Default::default() };
        match topics.last_mut().filter(|topic| topic.topic_id == id.topic.0) {
            Some(topic) => topic.partitions.push(size),
            None => topics.push(TopicSizes {
                topic_id: id.topic.0,
                partitions: vec![size],
                ..Default::default()
            }),
        }
    }
    topics
}
