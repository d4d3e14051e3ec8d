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

/// How long the unfencing waits for the first measurement. A measurement that takes longer counts
/// as too slow, and is followed by a pause of [`SLOW_PAUSE_FACTOR`] times its length.
const MAX_DELAY: Duration = Duration::from_secs(3);
const SLOW_PAUSE_FACTOR: u32 = 20;

/// The bytes of a report's own fields, of a topic, of a size, and of the mark of a paused copy.
const HEADER_BYTES: usize = 40;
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
    pub(super) has_first_result: bool,
    is_unsupported: bool,
    /// Whether the last measurement has failed or was too slow.
    has_problem: bool,
    /// The number of sizes that the storage can probably measure in time.
    max_sizes: usize,
    /// The cursors advance only when a heartbeat carries the sizes, because heartbeats can be rarer
    /// than measurements.
    cursors: Cursors,
    last: Option<Measurement>,
    /// The directories that were full at the last good measurement, while that is reported.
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
            Some(start) if !self.has_first_result => start + MAX_DELAY,
            _ => self.next_measurement,
        };
        Some(deadline).filter(|deadline| *deadline > self.now)
    }

    /// Whether the unfencing should wait. Without a report, the controller would give an empty
    /// broker replicas regardless of its space.
    pub(crate) fn is_awaiting_first_result(&self) -> bool {
        !self.has_first_result && self.first_start.is_none_or(|start| self.now < start + MAX_DELAY)
    }

    /// Whether a replica that is being added may grow in this directory. Before the first result
    /// the directory may be full, so each restart would cost a part of the reserve.
    pub(super) fn accepts_copies(&self, directory: DirectoryId) -> bool {
        self.has_first_result && !self.full_directories.contains(&directory)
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

    /// Handles the result of the job. Returns a warning if the measurements have begun to fail, or
    /// to take too long.
    pub(super) fn finish(
        &mut self,
        now: MonoTime,
        running: RunningMeasurement,
        result: Result<Option<Vec<DirectoryUsage>>, String>,
    ) -> Option<String> {
        // Assignments wait for each measurement, so a slow storage is asked less, and less often.
        let elapsed = now.since(running.started_at);
        let is_too_slow = elapsed > MAX_DELAY;
        let pause = if is_too_slow { elapsed * SLOW_PAUSE_FACTOR } else { elapsed.max(INTERVAL) };
        self.next_measurement = now + pause;
        self.max_sizes = if elapsed > MAX_MEASURING_TIME {
            running.requests.iter().map(|(_, replicas)| replicas.len()).sum::<usize>() / 2
        } else {
            (self.max_sizes.max(MIN_SIZES) * 2).min(MAX_SIZES)
        };

        let is_first = !std::mem::replace(&mut self.has_first_result, true);
        let has_guard = running.settings.disk_reserve_percent > 0;
        let mut problem = is_too_slow
            .then(|| format!("the storage has taken {elapsed:.1?} to measure its directories"));
        match result {
            Ok(Some(usages)) => self.store(running, usages),
            Ok(None) => self.is_unsupported = is_first,
            Err(reason) => problem = Some(reason),
        }

        // The controller no longer hears of paused copies then, so they would wait for ever.
        self.forget_outdated(now);
        if self.last.is_none() || !has_guard {
            self.full_directories.clear();
        }

        let had_problem = std::mem::replace(&mut self.has_problem, problem.is_some());
        let problem = problem.filter(|_| !had_problem)?;
        Some(format!(
            "{problem}; after a minute without a measurement, nothing protects this broker's disks"
        ))
    }

    fn forget_outdated(&mut self, now: MonoTime) {
        self.last.take_if(|last| now.since(last.started_at) > DiskReport::MAX_AGE);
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
        self.forget_outdated(now);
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
        let directory = ReplicaDirectory::new(DIRECTORY, "/".into(), true, Default::default());
        let mut settings = BalancerSettings::default();
        settings.replace_after = Some(time);

        reporter.tick(reporter.next_measurement);
        let (_, running) = reporter.begin([&directory].into_iter(), lists, settings, Offset::ZERO);
        let replica_bytes = vec![u64::MAX; running.requests[0].1.len()];
        let usage = DirectoryUsage { space: DiskSpace::of_share(100, 100), replica_bytes };
        let now = reporter.now + time;
        let warning = reporter.finish(now, running, Ok(Some(vec![usage])));

        let mut heartbeat = BrokerHeartbeatRequest::default();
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
    fn a_storage_that_measures_slowly_is_rarely_asked() {
        let mut reporter = DiskReporter::default();
        let (warning, _) =
            measure(&mut reporter, &ReplicaLists::default(), Duration::from_secs(30));
        assert!(warning.unwrap().contains("has taken 30.0s"));
        assert_eq!(reporter.deadline(), Some(MonoTime::ZERO + Duration::from_secs(630)));
    }

    #[test]
    fn the_unfencing_waits_three_seconds_for_a_measurement_and_copies_wait_for_its_end() {
        let mut reporter = DiskReporter::default();
        let _running =
            reporter.begin([].into_iter(), &Default::default(), Default::default(), Offset::ZERO);
        assert!(reporter.is_awaiting_first_result());

        reporter.tick(reporter.deadline().unwrap());
        assert_eq!(reporter.now, MonoTime::ZERO + Duration::from_secs(3));
        assert!(!reporter.is_awaiting_first_result() && !reporter.accepts_copies(DIRECTORY));
    }
}
