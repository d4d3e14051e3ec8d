//! Takes a broker's storage through its phases, and chooses its next job. [`ReplicaTable`] decides
//! on the directories and the roles of the replicas, and [`DiskMonitor`] on the measurements.
//!
//! | Phase | Next | When |
//! |---|---|---|
//! | `WaitingForRegistration` | `Recovering` | the metadata has the registration of this process |
//! | `Recovering` | `Running` | Recover is done |
//! | `Recovering`, `Running` | `Closing` | the broker stops |
//! | `Closing` | `Closed` | Close is done |
//! | `WaitingForRegistration` | `Closed` | the broker stops |

use std::path::PathBuf;
use std::task::Waker;
use std::time::Duration;

use quorate_metadata::__private::store_nodes::HEARTBEAT_INTERVAL;
use quorate_metadata::__private::store_settings::is_trimming_paused;
use quorate_metadata::{Delta, PartitionId};
use quorate_protocol::extensions::{ClockError, Extension, StoreReport};
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
use quorate_types::{
    BrokerEpoch, DirectoryId, ErrorCode, MonoTime, NodeId, Offset, TopicId, WallTime,
};

use super::agreed_clock::AgreedClock;
use super::disk_monitor::DiskMonitor;
use super::disk_reporter::{DiskReporter, RunningMeasurement};
use super::hang_detector::Activity;
use super::isr_shrink_log::IsrShrinkLog;
use super::known_topics::KnownTopics;
use super::local_metadata::LocalMetadata;
use super::log_reporter::LogReporter;
use super::notifications::Notification;
use super::planned_stop::PlannedStop;
use super::replica_table::ReplicaTable;
use super::storage_jobs::{CountedJob, Job};
use super::store_link::{StoreLink, store_report};
use super::store_monitor::StoreMonitor;
use super::trim_lease::TrimLease;
use super::{PartitionIsr, ReplicaDirectory, ReplicaStorageConfig, StorageJob, StorageJobResult};
use crate::RequestNumber;
use crate::clean_shutdown::ClosedReplicas;
use crate::isr::{CommittedIsr, IsrChange};

/// An operator may delete quarantined files at any time.
const QUARANTINE_LIST_INTERVAL: Duration = Duration::from_secs(3);

/// What the other parts of the broker have to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReplicasOutput {
    RecoveryStarted,
    /// The storage has done the jobs of the metadata before `end`.
    Applied {
        end: Offset,
        registered_epoch: Option<BrokerEpoch>,
        /// Whether the broker may be unfenced.
        is_recovered: bool,
    },
    ProposeIsr(PartitionId, IsrChange),
    WithdrawIsr(PartitionId),
    /// The replica is in another directory than the metadata says.
    ReportDirectory(PartitionId, DirectoryId),
    /// The directory at `path` has a second copy of a replica.
    CopyIgnored {
        partition: PartitionId,
        path: PathBuf,
        used: DirectoryId,
    },
    /// The storage is told to quarantine these replicas.
    UnknownReplicas(Vec<(PartitionId, PathBuf)>),
    DirectoryFailed {
        directory: DirectoryId,
        path: PathBuf,
        reason: String,
    },
    /// Log why a replica is offline.
    ReplicaOffline(String),
    /// Log that a replica has less than the last clean stop has left.
    EntriesLost(String),
    /// Log that a directory is full or cannot be measured, or that the storage hangs.
    DiskProblem(String),
    /// The next heartbeat has news on which the controller should act at once.
    HeartbeatNeeded,
    /// The successors of a stopping node with states are ready, or will not be.
    ReadyToShutDown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    WaitingForRegistration,
    Recovering,
    Running,
    Closing,
    Closed,
}

/// The job that the storage is running.
#[derive(Debug)]
enum RunningJob {
    Recover,
    /// Holds the [`ReplicasOutput::Applied`] to emit when the job is done, unless opens or
    /// removals are left for later jobs.
    Assign(Option<ReplicasOutput>),
    Measure(Box<RunningMeasurement>),
    Close,
}

/// The replicas of a [`Broker`](crate::Broker). See the [module](super).
#[derive(Debug)]
#[doc(alias = "ReplicaManager")]
pub struct LocalReplicas {
    table: ReplicaTable,
    disks: DiskMonitor,
    phase: Phase,
    running_job: Option<RunningJob>,
    /// Whether the last job was an Assign, so that a measurement may go before the next one.
    has_just_assigned: bool,
    /// Whether the storage has recovered and opened all replicas since the last crash, if any.
    is_repaired: bool,
    /// The end of the metadata whose jobs the storage has done.
    applied_end: Offset,
    next_lag_check: Option<MonoTime>,
    isr_shrinks: IsrShrinkLog,
    /// When a store's node sends its next heartbeat at the latest.
    next_heartbeat: Option<MonoTime>,
    store_monitor: StoreMonitor,
    planned_stop: Option<PlannedStop>,
    store_clock: AgreedClock,
    trim_lease: TrimLease,
    /// The time of the last tick.
    now: MonoTime,
    /// When a measurement is to list the quarantined records again.
    next_quarantine_list: Option<MonoTime>,
}

impl LocalReplicas {
    pub(crate) fn new(
        broker: NodeId,
        config: ReplicaStorageConfig,
        was_closed_cleanly: bool,
    ) -> LocalReplicas {
        LocalReplicas {
            table: ReplicaTable::new(LocalMetadata::new(broker, config), was_closed_cleanly),
            disks: DiskMonitor::default(),
            phase: Phase::WaitingForRegistration,
            running_job: None,
            has_just_assigned: false,
            is_repaired: was_closed_cleanly,
            applied_end: Offset::ZERO,
            next_lag_check: None,
            isr_shrinks: IsrShrinkLog::default(),
            next_heartbeat: None,
            store_monitor: StoreMonitor::default(),
            planned_stop: None,
            store_clock: AgreedClock::default(),
            trim_lease: TrimLease::default(),
            now: MonoTime::ZERO,
            next_quarantine_list: Some(MonoTime::ZERO),
        }
    }

    pub(crate) fn with_closed_replicas(mut self, closed: ClosedReplicas) -> LocalReplicas {
        for directory in self.directories().filter(|_| self.table.metadata().config.hosts_store) {
            let mut shared = directory.shared_with_store();
            shared.closed = closed.clone();
            shared.work = self.disks.hang_detector.store.clone();
            shared.clock = self.store_clock.clone();
        }
        self.table.lost.closed = closed;
        self
    }

    pub(crate) fn closed_replicas(&self) -> &ClosedReplicas {
        &self.table.lost.closed
    }

    /// Whether the partition has a replica on this broker.
    pub(crate) fn has_replica(&self, partition: PartitionId) -> bool {
        self.table.directory_of(partition).is_some()
    }

    /// Returns two numbers: the replicas on this broker that are leaders, and all its other
    /// replicas.
    pub fn role_counts(&self) -> (usize, usize) {
        let leaders = self.table.isrs().count();
        (leaders, self.table.replica_count() - leaders)
    }

    /// The log directories, including those that have failed.
    pub fn directories(&self) -> impl Iterator<Item = &ReplicaDirectory> {
        self.table.directories().iter()
    }

    pub(crate) fn log_reporter(&mut self) -> &mut LogReporter {
        &mut self.table.log_reporter
    }

    pub(crate) fn has_unsent_log_reports(&self) -> bool {
        self.table.log_reporter.has_unsent_reports()
    }

    pub(crate) fn disk_reporter(&mut self) -> &mut DiskReporter {
        &mut self.disks.reporter
    }

    pub(crate) fn add_store_report(
        &mut self,
        now: MonoTime,
        id: RequestNumber,
        heartbeat: &mut BrokerHeartbeatRequest,
    ) {
        // A directory that is still to be recovered must not see the generation of another one.
        if self.table.metadata().config.hosts_store && self.phase == Phase::Running {
            self.next_heartbeat = Some(now + HEARTBEAT_INTERVAL);
            let mut report = store_report(self.directories());
            report.clock_ms = self.store_clock.report(now, id).unwrap_or(0);
            self.trim_lease.on_heartbeat(now, id);
            report.doubts_metadata = self.trim_lease.has_doubts();
            let quarantined = self.table.quarantined_topics.iter().take(StoreReport::MAX_ITEMS);
            report.quarantined = quarantined.map(|topic| topic.0).collect();
            let delay = self.disks.hang_detector.disk_delay(now);
            report.disk_delay_ms = delay.as_millis().try_into().unwrap_or(i64::MAX);
            self.store_monitor.add_to_report(&self.table, &mut report);
            report.add_to(&mut heartbeat.unknown_tags);
        }
    }

    pub(crate) fn set_wall_time(&self, now: MonoTime, wall: WallTime) {
        self.store_clock.correct(now, wall);
    }

    pub(crate) fn set_metadata_delay(&mut self, delay: Duration) {
        self.disks.hang_detector.metadata_delay = delay;
    }

    /// Corrects the clock of a store, and renews its lease for trimming.
    pub(crate) fn on_heartbeat_response(
        &mut self,
        now: MonoTime,
        id: RequestNumber,
        response: &BrokerHeartbeatResponse,
        interval: Duration,
    ) {
        let error = ClockError::find_in(&response.unknown_tags);
        if let Some(error) = &error {
            self.store_clock.on_response(now, id, error);
        }

        // Kafka's controllers and those of 0.3 name no end, so only the contact counts with them.
        if response.error_code.is_none() && self.phase == Phase::Running {
            let metadata_end = Offset(error.map_or(0, |error| error.metadata_end));
            self.trim_lease.on_response(id, metadata_end.max(self.table.metadata().end), interval);
            self.share_trim_lease();
            self.planned_stop.iter_mut().for_each(|stop| stop.last_response = now);
        }
    }

    fn share_trim_lease(&mut self) {
        if self.table.metadata().config.hosts_store {
            let is_paused = is_trimming_paused(&self.table.metadata().image);
            self.trim_lease.update(self.applied_end, is_paused);
            let end = self.trim_lease.end();
            self.directories().for_each(|directory| StoreLink(directory).allow_trims_until(end));
        }
    }

    pub(crate) fn has_first_measurement(&self) -> bool {
        self.disks.reporter.has_first_result
    }

    pub(crate) fn set_waker(&self, waker: Waker) {
        self.table.notifications.set_waker(waker);
    }

    pub(crate) fn on_registered(&mut self, epoch: BrokerEpoch) {
        if self.table.set_epoch(epoch) {
            self.table.log_reporter.on_registered();
            self.on_registration_changed();
        }
    }

    /// Returns whether the controlled shutdown may begin. Otherwise
    /// [`ReplicasOutput::ReadyToShutDown`] follows, at `deadline` at the latest.
    pub(crate) fn on_shutdown_started(&mut self, now: MonoTime, deadline: MonoTime) -> bool {
        let is_first = !std::mem::replace(&mut self.table.is_shutting_down, true);
        if is_first && self.table.metadata().config.has_states {
            self.planned_stop = Some(PlannedStop::new(now, deadline));
            self.advance_planned_stop(now);
        }
        self.planned_stop.is_none()
    }

    fn advance_planned_stop(&mut self, now: MonoTime) {
        let (table, monitor) = (&self.table, &mut self.store_monitor);
        if self.planned_stop.take_if(|stop| stop.advance(now, table, monitor)).is_some() {
            self.table.outputs.push_back(ReplicasOutput::ReadyToShutDown);
        }
    }

    pub(crate) fn set_last_recovery(&mut self, start: Offset) {
        self.table.removals.set_last_recovery(start);
    }

    pub(crate) fn known_topics(&mut self) -> &mut KnownTopics {
        &mut self.table.removals.known
    }

    /// A running broker sees each deletion in its images.
    pub(crate) fn on_topic_removed(&mut self, topic: TopicId) {
        if matches!(self.phase, Phase::WaitingForRegistration | Phase::Recovering) {
            self.known_topics().insert(topic);
        }
    }

    /// Applies a change of the metadata. The new image contains all records before `end`.
    pub(crate) fn apply_delta(&mut self, delta: &Delta, end: Offset) {
        let was_registered = self.table.metadata().is_registered();
        self.table.set_image(delta, end);
        self.share_trim_lease();

        if was_registered != self.table.metadata().is_registered() {
            self.on_registration_changed();
        }
        if self.phase == Phase::Running {
            self.table.update_changed_replicas(delta, &mut self.isr_shrinks);
        }
        self.report_if_applied();
    }

    pub(crate) fn on_isr_response(
        &mut self,
        partition: PartitionId,
        result: &Result<CommittedIsr, ErrorCode>,
    ) {
        if let Some(isr) = self.table.isr(partition) {
            isr.update(|isr| isr.on_isr_response(result));
        }
    }

    /// Removes followers that lag, and handles the notifications of the storage.
    pub(crate) fn tick(&mut self, now: MonoTime) {
        self.now = now;
        self.isr_shrinks.tick(now, self.table.metadata().broker);
        let activity = match self.running_job {
            Some(RunningJob::Assign(_)) => Activity::Assigning,
            Some(RunningJob::Measure(_)) => {
                Activity::Measuring { delays_roles: self.has_pending_changes() }
            }
            Some(RunningJob::Recover | RunningJob::Close) | None => Activity::Other,
        };
        let outputs = self.disks.tick(now, activity, self.table.directories());
        self.table.outputs.extend(outputs);

        let max_lag = self.table.metadata().config.max_replica_lag_time;
        if self.phase == Phase::Running && self.next_lag_check.is_none_or(|at| at <= now) {
            self.next_lag_check = Some(now + (max_lag / 2).max(Duration::from_millis(1)));
            for isr in self.table.isrs() {
                isr.update(|isr| isr.remove_lagging_followers(now, max_lag));
            }
            self.table.resume_rebuilds();
        }

        self.handle_notifications();
        self.advance_planned_stop(now);
        if self.store_monitor.take_news() || self.next_heartbeat.is_some_and(|at| at <= now) {
            self.next_heartbeat = Some(now + HEARTBEAT_INTERVAL);
            self.table.outputs.push_back(ReplicasOutput::HeartbeatNeeded);
        }
    }

    fn handle_notifications(&mut self) {
        for notification in self.table.notifications.take_all() {
            match notification {
                Notification::IsrProposed(partition) => {
                    let isr = self.table.isr(partition);
                    let change = isr.and_then(|isr| isr.update(PartitionIsr::take_proposal));
                    let output = change.map(|change| ReplicasOutput::ProposeIsr(partition, change));
                    self.table.outputs.extend(output);
                }
                Notification::StateBehind(partition, end) => {
                    let isr = self.table.isr(partition);
                    isr.inspect(|isr| {
                        isr.update(|isr| self.store_monitor.offer(partition, isr, end))
                    });
                }
                Notification::MeasurementNeeded => self.disks.reporter.request_measurement(),
                Notification::LogChanged(partition) => self.table.describe_again(partition),
                Notification::DirectoryFailed { directory, reason } => {
                    let path = self.table.directories().path(directory);
                    let output = ReplicasOutput::DirectoryFailed { directory, path, reason };
                    self.table.outputs.push_back(output);
                    self.table.update_all_replicas();
                }
                Notification::ReplicaClosed { partition, directory, closed } => {
                    // A storage also closes the replicas that it removes, and ignored copies.
                    if matches!(self.running_job, Some(RunningJob::Close))
                        && self.table.directory_of(partition) == Some(directory)
                    {
                        self.table.lost.closed.0.entry(partition).or_insert(closed);
                    }
                }
                Notification::ReplicaFailed { partition, directory, reason } => {
                    self.table.on_replica_failed(partition, directory, &reason);
                }
            }
        }
    }

    /// Whether `log.dirs` has more than one directory, including those that are offline.
    pub(crate) fn has_several_directories(&self) -> bool {
        self.table.metadata().config.directories.len()
            + usize::from(self.table.metadata().config.has_offline_directory)
            > 1
    }

    /// The latest time for the next [`tick`](Self::tick).
    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        if !self.table.notifications.is_empty() {
            return Some(MonoTime::ZERO);
        }
        let of_disks = self.disks.reporter.deadline().filter(|_| self.phase == Phase::Running);
        self.next_lag_check.into_iter().chain(self.next_heartbeat).chain(of_disks).min()
    }

    pub(crate) fn poll(&mut self) -> Option<ReplicasOutput> {
        self.table.outputs.pop_front()
    }

    /// The next job, unless one is running.
    pub(crate) fn poll_job(&mut self) -> Option<StorageJob> {
        if self.running_job.is_some() {
            return None;
        }

        // Roles are more urgent than a measurement, but a stream of them must not prevent it.
        // The first measurement precedes all roles, or each restart would let a full disk grow.
        let may_measure = self.has_just_assigned
            || self.table.pending().is_empty()
            || !self.disks.reporter.has_first_result;
        let (job, running) = match self.phase {
            Phase::Recovering => {
                let directories = self.directories().cloned().collect();
                (
                    Job::Recover { directories, assigned: self.table.metadata().assigned() },
                    RunningJob::Recover,
                )
            }
            Phase::Running if may_measure && self.disks.reporter.is_due() => {
                let (job, running) = self.disks.begin_measurement(&self.table, self.applied_end);
                (job, RunningJob::Measure(Box::new(running)))
            }
            Phase::Running if !self.table.pending().is_empty() => {
                let job = self.table.take_changes();
                (job, RunningJob::Assign(self.table.pending().is_empty().then(|| self.applied())))
            }

            // The next process could not tell why these replicas have left, and would keep them.
            Phase::Closing if self.table.pending().has_removals() => {
                let removed = self.table.take_removals();
                (
                    Job::Assign { roles: Vec::new(), removed, opened: Vec::new() },
                    RunningJob::Assign(None),
                )
            }
            Phase::Closing => {
                let directories = self.directories().cloned().collect();
                (Job::Close { directories }, RunningJob::Close)
            }
            Phase::WaitingForRegistration | Phase::Running | Phase::Closed => return None,
        };
        self.has_just_assigned = matches!(running, RunningJob::Assign(_));
        self.running_job = Some(running);
        Some(self.complete_job(job))
    }

    fn complete_job(&mut self, job: Job) -> StorageJob {
        let now = self.now;
        if matches!(&job, Job::Assign { removed, .. } if !removed.is_empty()) {
            self.next_quarantine_list = Some(now);
        }
        let lists_quarantine = matches!(job, Job::Measure { .. })
            && self.next_quarantine_list.is_some_and(|at| at <= now);

        // The file of the previous process counts until the replicas are recovered. A new file
        // must not hide a doubt from the next process.
        let is_urgent = matches!(job, Job::Assign { .. });
        let may_write = self.phase == Phase::Running && !self.trim_lease.has_doubts();
        let known_topics =
            may_write.then(|| self.known_topics().take_file(now, is_urgent)).flatten();

        let calls = self.disks.hang_detector.on_job_started();
        StorageJob(CountedJob { job, calls, lists_quarantine, known_topics })
    }

    pub(crate) fn on_job_done(&mut self, now: MonoTime, result: StorageJobResult) {
        // A replica that has failed during the job must not count as a log that cannot report.
        self.handle_notifications();
        for replica in &result.described {
            self.table.on_log_described(replica);
        }

        // A storage may open and repair its logs as late as in `assign`.
        self.is_repaired |= matches!(self.running_job, Some(RunningJob::Assign(Some(_))));
        match self.running_job.take() {
            Some(RunningJob::Recover) if self.phase == Phase::Recovering => {
                self.phase = Phase::Running;
                if !self.table.on_recovered(result.found)
                    && self.table.metadata().config.hosts_store
                {
                    self.trim_lease.doubt_metadata();
                }
                self.is_repaired |= self.table.pending().is_empty();
            }
            Some(RunningJob::Assign(Some(mut applied))) => {
                if let ReplicasOutput::Applied { end, is_recovered, .. } = &mut applied {
                    self.applied_end = *end;
                    *is_recovered &= !self.table.lost.has_incomplete();
                }
                self.table.outputs.push_back(applied);
            }
            Some(RunningJob::Measure(running)) => {
                if let Some(quarantined) = result.quarantined {
                    self.next_quarantine_list =
                        (!quarantined.is_empty()).then(|| now + QUARANTINE_LIST_INTERVAL);
                    self.disks.reporter.quarantined_bytes =
                        self.table.on_quarantine_listed(quarantined);
                }

                let outputs = self.disks.on_measured(
                    now,
                    *running,
                    result.measured,
                    self.table.directories(),
                );
                self.table.outputs.extend(outputs);
                return self.table.set_paused_copies(&self.disks.reporter.paused);
            }
            Some(RunningJob::Close) => self.phase = Phase::Closed,
            Some(RunningJob::Recover | RunningJob::Assign(None)) | None => {}
        }
        self.report_if_applied();
    }

    /// Ends all leaderships and closes the storage.
    pub(crate) fn close(&mut self) {
        self.table.close();
        (self.next_lag_check, self.next_heartbeat) = (None, None);

        // A storage that was never asked to recover has nothing to close.
        self.phase = match (self.phase, &self.running_job) {
            (Phase::WaitingForRegistration | Phase::Closed, _) | (Phase::Recovering, None) => {
                Phase::Closed
            }
            _ => Phase::Closing,
        };
    }

    pub(crate) fn has_pending_changes(&self) -> bool {
        !self.table.pending().is_empty()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    pub(crate) fn is_repaired(&self) -> bool {
        self.is_repaired
    }

    fn on_registration_changed(&mut self) {
        // Older metadata describes an earlier process, and may lack replicas, which Recover would
        // remove. Such metadata may also name this broker as leader, although a crash has removed
        // the end of the broker's log.
        if self.phase == Phase::WaitingForRegistration && self.table.metadata().is_registered() {
            self.phase = Phase::Recovering;
            self.table.outputs.push_back(ReplicasOutput::RecoveryStarted);
        }
        self.table.update_all_replicas();
    }

    fn applied(&self) -> ReplicasOutput {
        ReplicasOutput::Applied {
            end: self.table.metadata().end,
            registered_epoch: self.table.metadata().registered_epoch(),
            is_recovered: self.phase == Phase::Running && self.table.are_losses_reported(),
        }
    }

    /// Reports the offset of the image if the storage has nothing left to do for that image.
    fn report_if_applied(&mut self) {
        let is_applying = !matches!(self.running_job, None | Some(RunningJob::Measure(_)));
        let is_idle = !is_applying && self.table.pending().is_empty();
        if is_idle && matches!(self.phase, Phase::WaitingForRegistration | Phase::Running) {
            self.applied_end = self.table.metadata().end;
            self.table.outputs.push_back(self.applied());
        }
    }
}
