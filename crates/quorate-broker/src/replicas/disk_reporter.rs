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
use quorate_metadata::balancing::{BalancerSettings, DISK_RESERVE_CONFIG};
use quorate_protocol::extensions::{DiskReport, Extension, ReplicaSize, TopicSizes};
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_types::{DirectoryId, MonoTime, Offset};

use super::ReplicaDirectory;
use super::hang_detector::Hang;
use super::storage_jobs::{Job, Measured, MeasuredDirectory};

/// The pause between two measurements.
const INTERVAL: Duration = Duration::from_secs(1);

/// Assignments wait for a measurement. If it takes longer than this, the next one is smaller.
const MAX_MEASURING_TIME: Duration = Duration::from_millis(500);

/// The bytes of a report's own fields, of a directory, of a topic, of a size, and of the mark of a
/// paused copy.
const HEADER_BYTES: usize = 80;
const DIRECTORY_BYTES: usize = 16;
const TOPIC_BYTES: usize = 19;
const SIZE_BYTES: usize = 13;
const PAUSE_BYTES: usize = 3;

const MIN_SIZES: usize = 16;
const MAX_SIZES: usize = DiskReport::MAX_BYTES / SIZE_BYTES;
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
    report: DiskReport,
    next_cursors: Cursors,
}

#[derive(Debug, Default)]
pub(crate) struct DiskReporter {
    /// The time of the last tick.
    now: MonoTime,
    next_measurement: MonoTime,
    is_requested: bool,
    /// When the last good measurement began, or else the first one.
    last_good_start: Option<MonoTime>,
    pub(crate) has_first_result: bool,
    is_unsupported: bool,
    /// Whether the last measurement has failed.
    has_failed: bool,
    /// The number of sizes that the storage can probably measure in time.
    max_sizes: usize,
    /// The cursors advance only when a heartbeat carries the sizes, because heartbeats can be rarer
    /// than measurements.
    cursors: Cursors,
    last: Option<Measurement>,
    pub(super) paused: PausedCopies,
    pub(super) out_of_space: Vec<DirectoryId>,
    pub(super) hang: Option<Hang>,
    pub(super) quarantined_bytes: u64,
}

/// Where a replica that is being added may not grow.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PausedCopies {
    /// The directories that were full at the last good measurement.
    pub full_directories: BTreeSet<DirectoryId>,
    /// What is not known counts as no room.
    is_space_unknown: bool,
}

impl PausedCopies {
    pub(super) fn contains(&self, directory: DirectoryId) -> bool {
        self.is_space_unknown || self.full_directories.contains(&directory)
    }
}

impl DiskReporter {
    pub(super) fn tick(&mut self, now: MonoTime) {
        self.now = now;
    }

    pub(super) fn is_due(&self) -> bool {
        !self.is_unsupported && (self.is_requested || self.now >= self.next_measurement)
    }

    /// Makes the next measurement due, also if one is running.
    pub(super) fn request_measurement(&mut self) {
        self.is_requested = true;
    }

    /// When the next measurement becomes due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        Some(self.next_measurement).filter(|due| !self.is_unsupported && *due > self.now)
    }

    /// Chooses the replicas for a measurement of the online `directories`, and returns its job.
    pub(super) fn begin<'a>(
        &mut self,
        directories: impl Iterator<Item = &'a ReplicaDirectory>,
        lists: &ReplicaLists,
        settings: BalancerSettings,
        metadata_end: Offset,
    ) -> (Job, RunningMeasurement) {
        self.last_good_start.get_or_insert(self.now);
        self.is_requested = false;

        let sizes = self.max_sizes.max(MIN_SIZES);
        let directories = Vec::from_iter(directories);
        let header =
            HEADER_BYTES + DIRECTORY_BYTES * directories.len().min(DiskReport::MAX_DIRECTORIES);
        let mut room = Room { bytes: DiskReport::MAX_BYTES - header, sizes };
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
        let directories: Vec<_> = directories.into_iter().map(request).collect();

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
        result: Measured,
    ) -> Option<String> {
        // Assignments wait for each measurement, so a slow storage is asked less, and less often.
        let elapsed = now.since(running.started_at);
        self.next_measurement = now + elapsed.max(INTERVAL);
        self.max_sizes = if elapsed > MAX_MEASURING_TIME {
            running.requests.iter().map(|(_, replicas)| replicas.len()).sum::<usize>() / 2
        } else {
            (self.max_sizes.max(MIN_SIZES) * 2).min(MAX_SIZES)
        };

        let is_first = !std::mem::replace(&mut self.has_first_result, true);
        let has_guard = running.settings.disk_reserve_percent > 0;
        let failure = match result {
            Ok(Some(usages)) => {
                self.store(running, usages);
                None
            }
            Ok(None) if is_first => {
                self.is_unsupported = true;
                None
            }
            Ok(None) => Some("the storage has stopped measuring its directories".to_owned()),
            Err(reason) => Some(reason),
        };

        let had_failed = std::mem::replace(&mut self.has_failed, failure.is_some());
        self.paused.is_space_unknown = self.has_failed && has_guard;
        if self.has_failed {
            self.last = None;
            self.paused.full_directories.retain(|_| has_guard);
        }
        let failure = failure.filter(|_| !had_failed)?;
        Some(format!(
            "{failure}; until a measurement succeeds, this broker copies no new replicas, unless \
             {DISK_RESERVE_CONFIG} is 0"
        ))
    }

    fn store(&mut self, running: RunningMeasurement, usages: Vec<MeasuredDirectory>) {
        let RunningMeasurement { started_at, settings, selected, next_cursors, .. } = running;

        // The controller cannot choose the directory of a copy, so it must assume the worst one.
        // That need not be the fullest: a small directory can be empty and still lack the room.
        let room = |usage: &&MeasuredDirectory| {
            i128::from(usage.space.available_bytes) - i128::from(settings.disk_reserve(usage.space))
        };
        let Some(space) = usages.iter().min_by_key(room).map(|usage| usage.space) else {
            return;
        };
        let lacks_sizes = usages.iter().any(|usage| usage.replica_bytes.is_none());

        let full = &mut self.paused.full_directories;
        full.clear();
        let mut sizes = BTreeMap::new();
        for ((directory, replicas), usage) in running.requests.into_iter().zip(usages) {
            if settings.is_full(usage.space) {
                full.insert(directory);
            }
            sizes.extend(replicas.into_iter().zip(usage.replica_bytes.unwrap_or_default()));
        }

        let copies = selected.copies.iter().filter_map(|(id, directory)| {
            let is_paused = full.contains(directory);
            Some((*id, sizes.get(id).copied().or(is_paused.then_some(0))?, is_paused))
        });
        let led = selected.urgent.iter().chain(&selected.routine);
        let total_bytes = bytes_to_wire(space.total_bytes);
        let report = DiskReport {
            total_bytes: if lacks_sizes { 0 } else { total_bytes },
            free_bytes: bytes_to_wire(space.available_bytes),
            metadata_end: running.metadata_end.0,
            copies: sizes_to_wire(copies),
            led: sizes_to_wire(led.filter_map(|(id, _)| Some((*id, *sizes.get(id)?, false)))),
            total_bytes_without_sizes: if lacks_sizes { total_bytes } else { 0 },
            ..Default::default()
        };
        self.last = Some(Measurement { report, next_cursors });
        self.last_good_start = Some(started_at);
    }

    pub(crate) fn add_to_heartbeat(&mut self, now: MonoTime, request: &mut BrokerHeartbeatRequest) {
        // A report without a measurement makes the repair wait for this broker, but not for ever.
        let age = self.last_good_start.map(|start| now.since(start));
        let age = age.filter(|age| *age <= DiskReport::MAX_AGE && !self.is_unsupported);
        if age.is_none() && self.hang.is_none() && self.out_of_space.is_empty() {
            return;
        }

        let mut empty = DiskReport::default();
        let report = match self.last.as_mut().zip(age) {
            Some((last, age)) => {
                last.report.age_ms = age.as_millis() as i32;
                self.cursors = last.next_cursors;
                &mut last.report
            }
            None => &mut empty,
        };
        let directories = self.out_of_space.iter().take(DiskReport::MAX_DIRECTORIES);
        report.out_of_space = directories.map(|directory| directory.0).collect();
        report.is_hung = self.hang.is_some();
        report.is_hang_harmless = self.hang.is_some_and(Hang::is_harmless);
        report.commits_while_moving = true;
        report.quarantined_bytes = bytes_to_wire(self.quarantined_bytes);
        report.add_to(&mut request.unknown_tags);

        // If this heartbeat is lost, the sizes have their next turn later.
        report.led.clear();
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

#[cfg(test)]
mod tests {
    use quorate_types::{DiskSpace, Rng, TopicId};

    use super::*;

    const DIRECTORY: DirectoryId = DirectoryId::MIGRATING;

    /// Measures `lists` in this time, and returns the warning and the next report.
    fn measure(
        reporter: &mut DiskReporter,
        lists: &ReplicaLists,
        time: Duration,
    ) -> (Option<String>, Option<DiskReport>) {
        let directory = ReplicaDirectory::new(
            DIRECTORY,
            "/".into(),
            true,
            Default::default(),
            Default::default(),
        );
        let mut settings = BalancerSettings::default();
        settings.replace_after = Some(time);

        reporter.tick(reporter.next_measurement);
        let (_, running) = reporter.begin([&directory].into_iter(), lists, settings, Offset::ZERO);
        let replica_bytes = Some(vec![u64::MAX; running.requests[0].1.len()]);
        let usage = MeasuredDirectory { space: DiskSpace::of_share(100, 100), replica_bytes };
        let now = reporter.now + time;
        let warning = reporter.finish(now, running, Ok(Some(vec![usage])));

        let mut heartbeat = BrokerHeartbeatRequest::default();
        reporter.out_of_space = vec![DIRECTORY];
        reporter.add_to_heartbeat(now, &mut heartbeat);
        (warning, DiskReport::find_in(&heartbeat.unknown_tags))
    }

    /// Replicas in topics of this size.
    fn replicas(seed: u64, count: i32, per_topic: i32) -> Vec<(PartitionId, DirectoryId)> {
        let mut rng = Rng::new(seed);
        let topics = (0..count / per_topic).map(|_| TopicId(rng.uuid()));
        let ids = topics
            .flat_map(|topic| (0..per_topic).map(move |index| PartitionId::new(topic, index)));
        BTreeSet::from_iter(ids.map(|id| (id, DIRECTORY))).into_iter().collect()
    }

    fn count(topics: &[TopicSizes]) -> usize {
        topics.iter().map(|topic| topic.partitions.len()).sum()
    }

    #[test]
    fn reports_fit_into_their_tag_and_name_each_replica_in_turn() {
        for per_topic in [1, 1000] {
            let [copies, urgent, routine] = [1, 2, 3].map(|seed| replicas(seed, 1000, per_topic));
            let lists = ReplicaLists { copies, urgent, routine };
            let mut reporter = DiskReporter::default();

            let mut named = BTreeSet::new();
            for _ in 0..40 {
                let report = measure(&mut reporter, &lists, Duration::ZERO).1.unwrap();
                for topic in report.copies.iter().chain(&report.led) {
                    named.extend(topic.partitions.iter().map(|size| (topic.topic_id, size.index)));
                }
            }
            assert_eq!(named.len(), 3000);
        }
    }

    #[test]
    fn a_broker_that_leads_nothing_soon_reports_hundreds_of_copies() {
        let lists = ReplicaLists { copies: replicas(1, 250, 250), ..Default::default() };
        let mut reporter = DiskReporter::default();
        let reports = [(); 6].map(|()| measure(&mut reporter, &lists, Duration::ZERO).1.unwrap());
        assert_eq!(reports.map(|report| count(&report.copies)), [8, 16, 32, 64, 128, 250]);
    }

    #[test]
    fn a_storage_that_measures_slowly_spends_half_of_its_time_on_it() {
        let mut reporter = DiskReporter::default();
        measure(&mut reporter, &ReplicaLists::default(), Duration::from_secs(4));
        assert_eq!(reporter.deadline(), Some(MonoTime::ZERO + Duration::from_secs(8)));
    }
}
