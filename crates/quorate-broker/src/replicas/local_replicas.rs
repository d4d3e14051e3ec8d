//! The replicas of a broker, according to the metadata: their directories, their roles, and the
//! next job for their storage.
//!
//! | Phase | Next | When |
//! |---|---|---|
//! | `WaitingForRegistration` | `Recovering` | the metadata has the registration of this process |
//! | `Recovering` | `Running` | Recover is done |
//! | `Recovering`, `Running` | `Closing` | the broker stops |
//! | `Closing` | `Closed` | Close is done |
//! | `WaitingForRegistration` | `Closed` | the broker stops |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::task::Waker;
use std::time::Duration;

use quorate_metadata::balancing::{BrokerMark, DISK_RESERVE_CONFIG, OUT_OF_SPACE_CONFIG};
use quorate_metadata::{
    ConfigKind, ConfigResource, Delta, ImageSection, MetadataImage, Partition, PartitionId,
};
use quorate_types::{
    Address, BrokerEpoch, DirectoryId, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset,
};

use super::disk_reporter::{DiskReporter, ReplicaLists, RunningMeasurement};
use super::found_replicas::choose_directories;
use super::hang_detector::{HANG_TIME, HangDetector};
use super::isr_shrink_log::IsrShrinkLog;
use super::log_reporter::LogReporter;
use super::notifications::{Notification, Notifications};
use super::pending_changes::PendingChanges;
use super::rebuilds::{RebuildStep, Rebuilds};
use super::removals::RemovalContext;
use super::replica_directory::ReplicaDirectories;
use super::storage_jobs::{CountedJob, Job, Measured, Removal};
use super::{
    AssignedReplica, FollowedLeader, PartitionIsr, ReplicaDirectory, ReplicaRole,
    ReplicaStorageConfig, SharedIsr, StorageJob, StorageJobResult,
};
use crate::clean_shutdown::ClosedReplicas;
use crate::isr::{CommittedIsr, IsrChange};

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

#[derive(Debug)]
struct Replica {
    /// [`DirectoryId::LOST`] if the replica may be in any directory that has failed.
    directory: DirectoryId,
    /// The replica's directory according to the latest image. Kept so that a mismatch is reported
    /// only once.
    directory_in_metadata: Option<DirectoryId>,
    leader_epoch: LeaderEpoch,
    role: ReplicaRole,
    /// Whether the storage has recovered this replica, or has received it in an Assign job.
    is_in_storage: bool,
    /// Whether the storage has received this replica in an Assign job.
    is_open: bool,
    is_leaderless: bool,
}

/// The replicas of a [`Broker`](crate::Broker). See the [module](super).
#[derive(Debug)]
#[doc(alias = "ReplicaManager")]
pub struct LocalReplicas {
    broker: NodeId,
    epoch: Option<BrokerEpoch>,
    config: ReplicaStorageConfig,
    phase: Phase,
    is_shutting_down: bool,
    /// Whether the storage has recovered and opened all replicas since the last crash, if any.
    is_repaired: bool,
    image: MetadataImage,
    image_end: Offset,
    /// The end of the metadata whose jobs the storage has done.
    applied_end: Offset,
    directories: ReplicaDirectories,
    replicas: BTreeMap<PartitionId, Replica>,
    /// The partitions led here whose ISR lacks a replica. They are updated when brokers change.
    under_replicated: BTreeSet<PartitionId>,
    /// The replicas that are [lost](DirectoryId::LOST) according to either this broker or the
    /// metadata, but not both.
    misreported: BTreeSet<PartitionId>,
    /// What the last clean stop has left. A replica stays here until its log has proved complete,
    /// or the controller knows of the loss, so that another clean stop cannot hide the loss.
    closed: ClosedReplicas,
    /// The replicas that have lost entries, while the controller still trusts them.
    incomplete: BTreeSet<PartitionId>,
    pub(crate) log_reporter: LogReporter,
    pub(crate) disk_reporter: DiskReporter,
    pending: PendingChanges,
    removals: RemovalContext,
    rebuilds: Rebuilds,
    running_job: Option<RunningJob>,
    hang_detector: HangDetector,
    /// Whether the last job was an Assign, so that a measurement may go before the next one.
    has_just_assigned: bool,
    next_lag_check: Option<MonoTime>,
    isr_shrinks: IsrShrinkLog,
    notifications: Notifications,
    outputs: VecDeque<ReplicasOutput>,
}

impl LocalReplicas {
    pub(crate) fn new(
        broker: NodeId,
        config: ReplicaStorageConfig,
        was_closed_cleanly: bool,
    ) -> LocalReplicas {
        let notifications = Notifications::default();

        LocalReplicas {
            broker,
            epoch: None,
            phase: Phase::WaitingForRegistration,
            is_shutting_down: false,
            is_repaired: was_closed_cleanly,
            image: MetadataImage::default(),
            image_end: Offset::ZERO,
            applied_end: Offset::ZERO,
            directories: ReplicaDirectories::new(
                &config.directories,
                was_closed_cleanly,
                &notifications,
            ),
            replicas: BTreeMap::new(),
            under_replicated: BTreeSet::new(),
            misreported: BTreeSet::new(),
            closed: ClosedReplicas::default(),
            incomplete: BTreeSet::new(),
            log_reporter: LogReporter::default(),
            disk_reporter: DiskReporter::default(),
            pending: PendingChanges::default(),
            removals: RemovalContext::default(),
            rebuilds: Rebuilds::default(),
            running_job: None,
            hang_detector: HangDetector::default(),
            has_just_assigned: false,
            next_lag_check: None,
            isr_shrinks: IsrShrinkLog::default(),
            outputs: VecDeque::new(),
            notifications,
            config,
        }
    }

    pub(crate) fn with_closed_replicas(mut self, closed: ClosedReplicas) -> LocalReplicas {
        self.closed = closed;
        self
    }

    pub(crate) fn closed_replicas(&self) -> &ClosedReplicas {
        &self.closed
    }

    /// Whether the partition has a replica on this broker.
    pub(crate) fn has_replica(&self, partition: PartitionId) -> bool {
        self.replicas.contains_key(&partition)
    }

    /// Returns two numbers: the replicas on this broker that are leaders, and all its other
    /// replicas.
    pub fn role_counts(&self) -> (usize, usize) {
        let leaders = self.replicas.values().filter_map(Replica::isr).count();
        (leaders, self.replicas.len() - leaders)
    }

    /// The log directories, including those that have failed.
    pub fn directories(&self) -> impl Iterator<Item = &ReplicaDirectory> {
        self.directories.iter()
    }

    pub(crate) fn set_waker(&self, waker: Waker) {
        self.notifications.set_waker(waker);
    }

    pub(crate) fn on_registered(&mut self, epoch: BrokerEpoch) {
        if self.epoch.replace(epoch) != Some(epoch) {
            self.log_reporter.on_registered();
            self.on_registration_changed();
        }
    }

    pub(crate) fn on_shutdown_started(&mut self) {
        self.is_shutting_down = true;
    }

    pub(crate) fn set_last_recovery(&mut self, start: Offset) {
        self.removals.set_last_recovery(start);
    }

    /// Applies a change of the metadata. The new image contains all records before `end`.
    pub(crate) fn apply_delta(&mut self, delta: &Delta, end: Offset) {
        let was_registered = self.is_registered();
        self.image = delta.after().clone();
        self.removals.on_image(self.image_end);
        self.image_end = end;

        if was_registered != self.is_registered() {
            self.on_registration_changed();
        }
        if self.phase == Phase::Running {
            self.update_changed_replicas(delta);
        }
        self.report_if_applied();
    }

    pub(crate) fn on_isr_response(
        &mut self,
        partition: PartitionId,
        result: &Result<CommittedIsr, ErrorCode>,
    ) {
        if let Some(isr) = self.replicas.get(&partition).and_then(Replica::isr) {
            isr.update(|isr| isr.on_isr_response(result));
        }
    }

    /// Removes followers that lag, and handles the notifications of the storage.
    pub(crate) fn tick(&mut self, now: MonoTime) {
        self.isr_shrinks.tick(now, self.broker);
        self.disk_reporter.tick(now);
        self.detect_hang(now);

        let max_lag = self.config.max_replica_lag_time;
        if self.phase == Phase::Running && self.next_lag_check.is_none_or(|at| at <= now) {
            self.next_lag_check = Some(now + (max_lag / 2).max(Duration::from_millis(1)));
            for isr in self.replicas.values().filter_map(Replica::isr) {
                isr.update(|isr| isr.remove_lagging_followers(now, max_lag));
            }
        }

        self.handle_notifications();
    }

    fn detect_hang(&mut self, now: MonoTime) {
        let is_busy =
            matches!(self.running_job, Some(RunningJob::Assign(_) | RunningJob::Measure(_)));
        let is_hung = self.hang_detector.tick(now, is_busy);
        if std::mem::replace(&mut self.disk_reporter.is_hung, is_hung) == is_hung {
            return;
        }

        self.outputs.push_back(ReplicasOutput::HeartbeatNeeded);
        if is_hung {
            // No measurement can renew a budget now, although trims may keep freeing space.
            self.directories.iter().for_each(|directory| directory.budget().on_measured(0, None));

            let is_measuring = matches!(self.running_job, Some(RunningJob::Measure(_)));
            let method = if is_measuring { "`measure`" } else { "`assign` or `remove`" };
            self.outputs.push_back(ReplicasOutput::DiskProblem(format!(
                "the storage has not returned from {method} for {HANG_TIME:?}, so this broker takes no new \
                 roles, and may be fenced; check its disks, or restart it"
            )));
        }
    }

    fn handle_notifications(&mut self) {
        for notification in self.notifications.take_all() {
            match notification {
                Notification::IsrProposed(partition) => {
                    let isr = self.replicas.get(&partition).and_then(Replica::isr);
                    let change = isr.and_then(|isr| isr.update(PartitionIsr::take_proposal));
                    let output = change.map(|change| ReplicasOutput::ProposeIsr(partition, change));
                    self.outputs.extend(output);
                }
                Notification::MeasurementNeeded => self.disk_reporter.request_measurement(),
                Notification::DirectoryFailed { directory, reason } => {
                    let path = self.directories.path(directory);
                    let output = ReplicasOutput::DirectoryFailed { directory, path, reason };
                    self.outputs.push_back(output);
                    self.update_all_replicas();
                }
                Notification::ReplicaClosed { partition, directory, closed } => {
                    // A storage also closes the replicas that it removes, and ignored copies.
                    if matches!(self.running_job, Some(RunningJob::Close))
                        && self
                            .replicas
                            .get(&partition)
                            .is_some_and(|replica| replica.directory == directory)
                    {
                        self.closed.0.entry(partition).or_insert(closed);
                    }
                }
                Notification::ReplicaFailed { partition, directory, reason } => {
                    self.on_replica_failed(partition, directory, &reason);
                }
            }
        }
    }

    /// Whether `log.dirs` has more than one directory, including those that are offline.
    pub(crate) fn has_several_directories(&self) -> bool {
        self.config.directories.len() + usize::from(self.config.has_offline_directory) > 1
    }

    fn on_replica_failed(&mut self, id: PartitionId, directory: DirectoryId, reason: &str) {
        let name = self.partition_name(id);
        if !self.image.features().metadata_version().has_directories() {
            // This metadata version cannot report a single replica, so the controller would keep
            // the failed replica as the leader. Fail the whole directory instead.
            if let Some(directory) = self.directories.get(directory) {
                directory.fail(format_args!("the replica of {name} has failed: {reason}"));
            }
            return;
        }
        if !self.directories.on_replica_failed(id, directory) {
            return;
        }

        let advice = if self.config.hosts_store {
            "it is copied again when another replica leads"
        } else {
            "remove the cause and restart the broker; if the partition has no leader, copy its \
             files first, because that start may remove damaged records"
        };
        self.outputs.push_back(ReplicasOutput::ReplicaOffline(format!(
            "the replica of {name} in {} is offline: {reason}; {advice}",
            self.directories.path(directory).display()
        )));

        if self.phase == Phase::Running
            && self.replicas.get(&id).is_some_and(|replica| replica.directory == directory)
        {
            // This report also replaces any queued report of the replica's real directory.
            self.outputs.push_back(ReplicasOutput::ReportDirectory(id, DirectoryId::LOST));
            self.update_replica(id);
        }
    }

    fn partition_name(&self, id: PartitionId) -> String {
        let topic = self.image.topics().by_id(id.topic);
        topic.map_or_else(|| id.to_string(), |topic| format!("{}-{}", topic.name(), id.index))
    }

    /// The latest time for the next [`tick`](Self::tick).
    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        if !self.notifications.is_empty() {
            return Some(MonoTime::ZERO);
        }
        let of_disks = self.disk_reporter.deadline().filter(|_| self.phase == Phase::Running);
        self.next_lag_check.into_iter().chain(of_disks).min()
    }

    pub(crate) fn poll(&mut self) -> Option<ReplicasOutput> {
        self.outputs.pop_front()
    }

    /// The next job, unless one is running.
    pub(crate) fn poll_job(&mut self) -> Option<StorageJob> {
        if self.running_job.is_some() {
            return None;
        }

        // Roles are more urgent than a measurement, but a stream of them must not prevent it.
        // The first measurement precedes all roles, or each restart would let a full disk grow.
        let may_measure = self.has_just_assigned
            || self.pending.is_empty()
            || !self.disk_reporter.has_first_result;
        let (job, running) = match self.phase {
            Phase::Recovering => {
                let directories = self.directories().cloned().collect();
                (Job::Recover { directories, assigned: self.assigned() }, RunningJob::Recover)
            }
            Phase::Running if may_measure && self.disk_reporter.is_due() => {
                let (job, running) = self.begin_measurement();
                (job, RunningJob::Measure(Box::new(running)))
            }
            Phase::Running if !self.pending.is_empty() => {
                let job = self.take_changes();
                (job, RunningJob::Assign(self.pending.is_empty().then(|| self.applied())))
            }

            // The next process could not tell why these replicas have left, and would keep them.
            Phase::Closing if self.pending.has_removals() => {
                let removed = self.take_removals();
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
        Some(StorageJob(CountedJob { job, calls: self.hang_detector.on_job_started() }))
    }

    pub(crate) fn on_job_done(&mut self, now: MonoTime, result: StorageJobResult) {
        // A replica that has failed during the job must not count as a log that cannot report.
        self.handle_notifications();
        for replica in &result.described {
            self.on_log_described(replica);
        }

        // A storage may open and repair its logs as late as in `assign`.
        self.is_repaired |= matches!(self.running_job, Some(RunningJob::Assign(Some(_))));
        match self.running_job.take() {
            Some(RunningJob::Recover) if self.phase == Phase::Recovering => {
                self.on_recovered(result.found);
                self.is_repaired |= self.pending.is_empty();
            }
            Some(RunningJob::Assign(Some(mut applied))) => {
                if let ReplicasOutput::Applied { end, is_recovered, .. } = &mut applied {
                    self.applied_end = *end;
                    *is_recovered &= self.incomplete.is_empty();
                }
                self.outputs.push_back(applied);
            }
            Some(RunningJob::Measure(running)) => {
                return self.on_measured(now, *running, result.measured);
            }
            Some(RunningJob::Close) => self.phase = Phase::Closed,
            Some(RunningJob::Recover | RunningJob::Assign(None)) | None => {}
        }
        self.report_if_applied();
    }

    fn begin_measurement(&mut self) -> (Job, RunningMeasurement) {
        let settings = self.image.balancer_settings();
        let in_storage = |id: PartitionId| {
            let replica = self.replicas.get(&id).filter(|replica| replica.is_open)?;
            let is_online = self.directories.is_replica_online(id, replica.directory);
            is_online.then_some((id, replica.directory))
        };

        let mut lists = ReplicaLists::default();
        lists.copies.extend(self.unfinished_copies().filter_map(in_storage));
        if settings.replace_after.is_some() {
            let marked = self.image.marked_brokers();
            let draining: BTreeSet<NodeId> =
                marked.filter(|(_, mark)| *mark == BrokerMark::Drain).map(|(id, _)| id).collect();

            for (id, partition) in self.image.topics().leaders_on(self.broker) {
                let is_urgent = partition.isr.len() < partition.replicas.len()
                    || partition.replicas.iter().any(|node| draining.contains(node));
                let list = if is_urgent { &mut lists.urgent } else { &mut lists.routine };
                list.extend(in_storage(id));
            }
        }
        for list in [&mut lists.copies, &mut lists.urgent, &mut lists.routine] {
            list.sort_unstable();
        }

        let online = self.directories.iter().filter(|directory| !directory.has_failed());
        self.disk_reporter.begin(online, &lists, settings, self.applied_end)
    }

    fn unfinished_copies(&self) -> impl Iterator<Item = PartitionId> {
        let reassigning = self.image.topics().reassigning();
        reassigning
            .filter(|(_, partition)| partition.is_unfinished_copy(self.broker))
            .map(|(id, _)| id)
    }

    /// Pauses the copies into directories that have become full, and resumes the others.
    fn on_measured(&mut self, now: MonoTime, running: RunningMeasurement, result: Measured) {
        let earlier = self.disk_reporter.paused.clone();
        let warning = self.disk_reporter.finish(now, running, result);
        self.outputs.extend(warning.map(ReplicasOutput::DiskProblem));
        self.report_lack_of_space();

        let paused = &self.disk_reporter.paused;
        if *paused == earlier || self.phase != Phase::Running {
            return;
        }
        for &directory in paused.full_directories.difference(&earlier.full_directories) {
            self.outputs.push_back(ReplicasOutput::DiskProblem(format!(
                "the log directory {} has less than its reserve free, so copies into it are paused; free some \
                 space, or lower {DISK_RESERVE_CONFIG}",
                self.directories.path(directory).display()
            )));
        }
        for id in Vec::from_iter(self.unfinished_copies()) {
            self.update_replica(id);
        }
    }

    fn report_lack_of_space(&mut self) {
        let online = self.directories.iter().filter(|directory| !directory.has_failed());
        let full = online.filter(|directory| directory.is_out_of_space()).map(ReplicaDirectory::id);
        let earlier = std::mem::replace(&mut self.disk_reporter.out_of_space, full.collect());
        if self.disk_reporter.out_of_space == earlier {
            return;
        }

        self.outputs.push_back(ReplicasOutput::HeartbeatNeeded);
        for &directory in self.disk_reporter.out_of_space.iter().filter(|id| !earlier.contains(id))
        {
            self.outputs.push_back(ReplicasOutput::DiskProblem(format!(
                "the log directory {} is out of space, so it stores no entries; delete a topic, lower a \
                 retention, or remove other files",
                self.directories.path(directory).display()
            )));
        }
    }

    /// Reports the log of a leaderless partition, and compares a log with the last clean stop.
    fn on_log_described(&mut self, assigned: &AssignedReplica) {
        let id = assigned.partition;
        let Some(replica) = self.replicas.get(&id) else {
            return;
        };
        if !self.directories.is_replica_online(id, replica.directory) {
            return;
        }

        // The storage may still be appending in an older epoch, so only this epoch's job counts.
        let log = assigned.description.as_ref().and_then(|description| description.get());
        let is_needed = replica.is_leaderless && replica.leader_epoch == assigned.leader_epoch;
        if assigned.closed.is_some() {
            let end = log.map(|log| log.last_epochs.first().map_or(Offset::ZERO, |last| last.end));
            self.compare_with_clean_stop(id, end);
        }

        // While the controller trusts a replica that has lost entries, it would take any log that
        // contains this log for complete, and would not wait for the other replicas.
        if is_needed && !self.incomplete.contains(&id) {
            self.log_reporter.insert(id, assigned.leader_epoch, log);
        }
    }

    /// `end` is the end of the replica's log, or `None` if the storage cannot tell.
    fn compare_with_clean_stop(&mut self, id: PartitionId, end: Option<Offset>) {
        let ends = end.zip(self.closed.0.get(&id).map(|closed| closed.end));
        let Some((end, closed_at)) = ends.filter(|(end, closed_at)| end < closed_at) else {
            self.closed.0.remove(&id);
            return;
        };

        self.outputs.push_back(ReplicasOutput::EntriesLost(format!(
            "the replica of {} ends at offset {end}, but ended at {closed_at} when the broker stopped; it \
             copies the lost entries if another replica has them; find out what has removed or damaged its files",
            self.partition_name(id)
        )));

        self.incomplete.insert(id);
        if self.phase == Phase::Running {
            self.replicas.entry(id).and_modify(|replica| replica.directory_in_metadata = None);
            self.update_replica(id);
        }
    }

    /// Whether the controller may prefer this broker's replica to a better copy, and can be told
    /// not to.
    fn is_trusted(&self, partition: &Partition) -> bool {
        let is_electable = partition.is_in_isr(self.broker)
            || partition.is_in_elr(self.broker)
            || (partition.leader.is_none() && partition.last_known_elr.contains(&self.broker));
        is_electable
            && !partition.is_presumed_empty(self.broker)
            && partition.replicas.len() > 1
            && self.image.features().metadata_version().has_directories()
    }

    /// Ends all leaderships and closes the storage.
    pub(crate) fn close(&mut self) {
        self.resign_all();
        self.next_lag_check = None;

        // A storage that was never asked to recover has nothing to close.
        self.phase = match (self.phase, &self.running_job) {
            (Phase::WaitingForRegistration | Phase::Closed, _) | (Phase::Recovering, None) => {
                Phase::Closed
            }
            _ => Phase::Closing,
        };
    }

    pub(crate) fn has_pending_changes(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    pub(crate) fn is_repaired(&self) -> bool {
        self.is_repaired
    }

    fn resign_all(&self) {
        for isr in self.replicas.values().filter_map(Replica::isr) {
            isr.update(PartitionIsr::resign);
        }
    }

    /// Whether the image has the registration of this process.
    fn is_registered(&self) -> bool {
        self.epoch.is_some() && self.registered_epoch() == self.epoch
    }

    fn registered_epoch(&self) -> Option<BrokerEpoch> {
        self.image.broker(self.broker).map(|broker| broker.epoch)
    }

    fn on_registration_changed(&mut self) {
        // Older metadata describes an earlier process, and may lack replicas, which Recover would
        // remove. Such metadata may also name this broker as leader, although a crash has removed
        // the end of the broker's log.
        if self.phase == Phase::WaitingForRegistration && self.is_registered() {
            self.phase = Phase::Recovering;
            self.outputs.push_back(ReplicasOutput::RecoveryStarted);
        }
        self.update_all_replicas();
    }

    fn assigned(&self) -> BTreeSet<PartitionId> {
        self.image.topics().replicas_on(self.broker).map(|(id, _)| id).collect()
    }

    fn on_recovered(&mut self, found: Vec<(PartitionId, DirectoryId)>) {
        let found = BTreeSet::from_iter(self.remove_unassigned(found));
        let has_offline = self.config.has_offline_directory
            || self.directories().any(ReplicaDirectory::has_failed);
        let chosen =
            choose_directories(self.broker, &self.image, &found, &self.directories, has_offline);

        for &(partition, directory) in
            found.iter().filter(|(id, directory)| chosen[id] != *directory)
        {
            let path = self.directories.path(directory);
            let used = chosen[&partition];
            self.outputs.push_back(match used {
                DirectoryId::LOST => ReplicasOutput::ReplicaOffline(format!(
                    "the replica of {} stays offline, because another directory may have a newer copy than {}; \
                     repair or remove all offline directories, keep only the newest copy, and restart the broker",
                    self.partition_name(partition),
                    path.display()
                )),
                _ => ReplicasOutput::CopyIgnored { partition, path, used },
            });
        }

        // The storage may not open these logs before they lead, which would be too late.
        let assigned = self.assigned();
        self.closed.0.retain(|id, _| assigned.contains(id));
        for id in assigned.into_iter().filter(|id| !chosen.contains_key(id)) {
            self.compare_with_clean_stop(id, Some(Offset::ZERO));

            // A disk is often replaced after its replicas have failed. The metadata has lost their
            // old directory by then, so only this broker can tell that they start empty.
            let named = self
                .image
                .topics()
                .partition(id)
                .and_then(|partition| partition.directory(self.broker));
            if named == Some(DirectoryId::LOST) {
                self.incomplete.insert(id);
            }
        }

        for (id, directory) in chosen {
            self.add_replica(id, directory, found.contains(&(id, directory)));
        }

        self.phase = Phase::Running;
        self.update_all_replicas();
    }

    /// Queues the removal of found replicas that are not assigned to this broker, and returns the
    /// remaining replicas.
    fn remove_unassigned(
        &mut self,
        mut found: Vec<(PartitionId, DirectoryId)>,
    ) -> Vec<(PartitionId, DirectoryId)> {
        let assigned = self.assigned();
        let unassigned =
            BTreeSet::from_iter(found.extract_if(.., |(id, _)| !assigned.contains(id)));
        for (id, directory) in unassigned {
            let reason = self.removals.reason_at_start(&self.image, id);
            if let Some(directory) = self.directories.get(directory) {
                self.pending.remove((id, directory.clone(), reason));
            }
        }
        found
    }

    fn update_changed_replicas(&mut self, delta: &Delta) {
        let changes = delta.local_changes(self.broker);
        for leader in &changes.leaders {
            self.isr_shrinks.record(delta, leader);
        }

        let mut changed: BTreeSet<PartitionId> = BTreeSet::new();
        changed.extend(changes.deletes.iter().map(|replica| replica.id));
        changed.extend(changes.leaders.iter().chain(&changes.followers).map(|replica| replica.id));
        changed.extend(changes.directory_ids.iter().map(|(id, _)| *id));
        if delta.has_changed(ImageSection::Cluster) {
            changed.extend(&self.under_replicated);
        }

        // The metadata version decides whether directories are reported, and this broker's
        // configuration sets the default of `min.insync.replicas`.
        let mut affects_all = delta.metadata_version().is_some();
        let mut moved_nodes = BTreeSet::new();
        for change in delta.configs() {
            let resource = change.resource();
            if resource.kind == ConfigKind::BROKER {
                // Any node can change its own settings with each heartbeat. Only its address
                // matters to its followers, and only its space to its leaders.
                match resource.name.parse().ok().map(NodeId).filter(|id| *id != self.broker) {
                    Some(other) => {
                        let address = delta.after().advertised_address(other);
                        if address != delta.before().advertised_address(other) {
                            moved_nodes.insert(other);
                        }

                        let space = delta.after().configs().get(resource, OUT_OF_SPACE_CONFIG);
                        if space != delta.before().configs().get(resource, OUT_OF_SPACE_CONFIG) {
                            let replicas = delta.after().topics().replicas_on(other);
                            let led =
                                replicas.filter(|(_, state)| state.leader == Some(self.broker));
                            changed.extend(led.map(|(id, _)| id));
                        }
                    }
                    None => affects_all = true,
                }
            } else if resource.kind == ConfigKind::TOPIC
                && let Some(topic) = delta.after().topics().by_name(&resource.name)
            {
                let of_topic =
                    PartitionId::new(topic.id(), 0)..=PartitionId::new(topic.id(), i32::MAX);
                for (id, replica) in self.replicas.range(of_topic) {
                    changed.insert(*id);
                    if self.directories.is_replica_online(*id, replica.directory) {
                        self.pending.assign(*id, replica.is_open);
                    }
                }
            }
        }

        if affects_all {
            return self.update_all_replicas();
        }
        if !moved_nodes.is_empty() {
            let followers = self.replicas.iter().filter(|(_, replica)| {
                matches!(&replica.role, ReplicaRole::Follower(leader) if moved_nodes.contains(&leader.id))
            });
            changed.extend(followers.map(|(id, _)| *id));
        }
        for id in changed {
            self.update_replica(id);
        }
    }

    fn update_all_replicas(&mut self) {
        if self.phase != Phase::Running {
            return;
        }
        let mut all = self.assigned();
        all.extend(self.replicas.keys());
        for id in all {
            self.update_replica(id);
        }
    }

    /// Updates a replica from the image, and queues the resulting work for the storage.
    fn update_replica(&mut self, id: PartitionId) {
        let partition = self.image.topics().partition(id);
        let Some(partition) = partition.filter(|partition| partition.has_replica(self.broker))
        else {
            self.rebuilds.on_replica_removed(id);
            return self.remove_replica(id);
        };
        let named = partition.directory(self.broker);
        let rebuild = self.rebuild_if_failed(id, &partition);
        if !self.has_replica(id) {
            let full = &self.disk_reporter.paused.full_directories;
            let directory = self.directories.choose(named, self.image.broker(self.broker), full);
            self.add_replica(id, directory, false);
        }

        let is_online = self.directories.is_replica_online(id, self.replicas[&id].directory);
        let role = if is_online { self.next_role(id, &partition) } else { ReplicaRole::Idle };
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };

        // The storage learns the role later. The old epoch ends now, however slow the storage is.
        let has_new_role = role != replica.role;
        if has_new_role && let Some(isr) = replica.isr() {
            isr.update(PartitionIsr::resign);
            self.outputs.push_back(ReplicasOutput::WithdrawIsr(id));
        }

        // After a failure the storage is only told to stop.
        let is_new = !replica.is_in_storage || replica.leader_epoch != partition.leader_epoch;
        if !is_online && !replica.is_in_storage {
            self.pending.cancel_assignment(id);
        } else if has_new_role || (is_online && is_new) {
            self.pending.assign(id, replica.is_open);
        }
        if replica.leader_epoch != partition.leader_epoch {
            self.log_reporter.remove(id);
        }
        replica.role = role;
        replica.is_leaderless = partition.leader.is_none();
        replica.leader_epoch = partition.leader_epoch;

        if replica.isr().is_some() && partition.isr.len() < partition.replicas.len() {
            self.under_replicated.insert(id);
        } else {
            self.under_replicated.remove(&id);
        }

        if self.incomplete.contains(&id) && !self.is_trusted(&partition) {
            self.incomplete.remove(&id);
            self.closed.0.remove(&id);

            // The log may be reported now, so the storage must describe it again.
            if is_online && partition.leader.is_none() {
                self.pending.assign(id, self.replicas[&id].is_open);
            }
        }
        self.report_directory(id, named);
        if rebuild == RebuildStep::ReportIncomplete {
            self.outputs.push_back(ReplicasOutput::ReportDirectory(id, DirectoryId::INCOMPLETE));
        }
    }

    /// Removes a failed replica of a store once it may begin again with an empty log.
    fn rebuild_if_failed(&mut self, id: PartitionId, partition: &Partition) -> RebuildStep {
        let Some(replica) = self.replicas.get_mut(&id).filter(|replica| {
            self.config.hosts_store && self.directories.has_failed_alone(id, replica.directory)
        }) else {
            return RebuildStep::Wait;
        };

        let step = self.rebuilds.take_step(self.broker, id, partition);
        if step == RebuildStep::Quarantine
            && let Some(directory) = self.directories.get(replica.directory).cloned()
        {
            // The quarantine takes the place of the usual removal.
            replica.is_in_storage = false;
            self.remove_replica(id);
            directory.on_replica_rebuilt(id);
            self.pending.quarantine(id, directory);
        }
        step
    }

    /// Reports the replica's directory if the metadata has `named` another one. The controller
    /// needs the directory to know which replicas a failure affects.
    fn report_directory(&mut self, id: PartitionId, named: Option<DirectoryId>) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if !self.image.features().metadata_version().has_directories()
            || replica.directory == DirectoryId::UNASSIGNED
        {
            return;
        }

        let actual = if self.incomplete.contains(&id) {
            DirectoryId::INCOMPLETE
        } else if replica.directory.is_placeholder() {
            // The replica was not opened, because it may be in an offline directory.
            DirectoryId::LOST
        } else {
            self.directories.reported(id, replica.directory)
        };
        if std::mem::replace(&mut replica.directory_in_metadata, named) != named
            && named != Some(actual)
        {
            self.outputs.push_back(ReplicasOutput::ReportDirectory(id, actual));
        }

        // The controller keeps a placeholder until the partition has a leader.
        if (named == Some(DirectoryId::LOST)) == (actual == DirectoryId::LOST)
            || named.is_some_and(DirectoryId::is_placeholder)
        {
            self.misreported.remove(&id);
        } else {
            self.misreported.insert(id);
        }
    }

    /// The role of a replica that is online. If the replica remains the leader, its ISR is updated
    /// from the new metadata.
    fn next_role(&mut self, id: PartitionId, partition: &Partition) -> ReplicaRole {
        // If the image contains a different registration of this broker, its roles belong to
        // another process.
        let (Some(leader), Some(epoch), true) =
            (partition.leader, self.epoch, self.is_registered())
        else {
            return ReplicaRole::Idle;
        };
        if leader == self.broker {
            return ReplicaRole::Leader(self.update_leader(id, partition));
        }

        // A broker that is shutting down cannot join an ISR, so its fetches would be of no use.
        let is_in_isr = partition.is_in_isr(self.broker);
        if self.is_shutting_down && !is_in_isr {
            return ReplicaRole::Idle;
        }

        // A copy must not fill the disk that the other replicas need. The broker decides this
        // itself, because the controller may be unreachable, or may not have begun the copy.
        if partition.is_unfinished_copy(self.broker)
            && self.disk_reporter.paused.contains(self.replicas[&id].directory)
        {
            return ReplicaRole::Idle;
        }

        ReplicaRole::Follower(FollowedLeader {
            id: leader,
            address: self.address_of(leader),
            follower: self.broker,
            follower_epoch: epoch,
            is_in_isr,
        })
    }

    fn address_of(&self, leader: NodeId) -> Option<String> {
        if let Some(address) = self.image.advertised_address(leader) {
            return Some(address.to_owned());
        }

        let listener = self.config.inter_broker_listener.as_deref()?;
        let endpoint = self.image.broker(leader)?.endpoint(listener)?;
        Some(Address::new(endpoint.host.clone(), endpoint.port).to_string())
    }

    /// The ISR of the partition's leader epoch, with the new metadata.
    fn update_leader(&mut self, id: PartitionId, partition: &Partition) -> SharedIsr {
        let min_isr = self.config.min_isr(&self.image, self.broker, id.topic);
        let replica = &self.replicas[&id];
        let current = replica.isr().filter(|_| replica.leader_epoch == partition.leader_epoch);
        let Some(shared) = current else {
            let isr = PartitionIsr::new(self.broker, partition, &self.image, min_isr);
            let directory = self.directories.get(replica.directory).cloned();
            return SharedIsr::new(isr, Some((id, self.notifications.clone())), directory);
        };

        let has_ended_proposal = shared.update(|isr| {
            let had_proposal = isr.has_taken_proposal();
            isr.apply_metadata(partition, &self.image, min_isr);
            had_proposal && !isr.has_taken_proposal()
        });
        if has_ended_proposal {
            self.outputs.push_back(ReplicasOutput::WithdrawIsr(id));
        }
        shared.clone()
    }

    fn add_replica(&mut self, id: PartitionId, directory: DirectoryId, is_in_storage: bool) {
        self.directories.on_replica_added(directory);
        let replica = Replica {
            directory,
            directory_in_metadata: None,
            // No partition has this epoch, so the replica gets its first Assign.
            leader_epoch: LeaderEpoch(i32::MIN),
            role: ReplicaRole::Idle,
            is_in_storage,
            is_open: false,
            is_leaderless: false,
        };
        self.replicas.insert(id, replica);
    }

    fn remove_replica(&mut self, id: PartitionId) {
        let Some(replica) = self.replicas.remove(&id) else {
            return;
        };
        self.under_replicated.remove(&id);
        self.misreported.remove(&id);
        self.pending.cancel_assignment(id);
        self.closed.0.remove(&id);
        self.incomplete.remove(&id);
        self.log_reporter.remove(id);

        if let Some(isr) = replica.isr() {
            isr.update(PartitionIsr::resign);
            self.outputs.push_back(ReplicasOutput::WithdrawIsr(id));
        }

        self.directories.on_replica_removed(id, replica.directory);
        if replica.is_in_storage
            && let Some(directory) = self.directories.get(replica.directory)
        {
            let reason = self.removals.reason_for_change(&self.image, id);
            self.pending.remove((id, directory.clone(), reason));
        }
    }

    /// Builds the next Assign job.
    fn take_changes(&mut self) -> Job {
        let roles = self.pending.take_roles();
        let removed = self.take_removals();
        let opened = self.pending.take_opens(removed.len());
        Job::Assign { roles: self.assign_all(roles), removed, opened: self.assign_all(opened) }
    }

    fn take_removals(&mut self) -> Vec<Removal> {
        let unknown = self.pending.take_unknown();
        if !unknown.is_empty() {
            self.outputs.push_back(ReplicasOutput::UnknownReplicas(unknown));
        }
        self.pending.take_removals()
    }

    fn assign_all(&mut self, ids: impl IntoIterator<Item = PartitionId>) -> Vec<AssignedReplica> {
        let mut assigned: Vec<_> = ids.into_iter().filter_map(|id| self.assign(id)).collect();

        // Clients wait for the leaders, so leaders are assigned first.
        assigned.sort_by_key(|replica| !matches!(replica.role, ReplicaRole::Leader(_)));
        assigned
    }

    fn assign(&mut self, id: PartitionId) -> Option<AssignedReplica> {
        let replica = self.replicas.get_mut(&id)?;
        let directory = self.directories.get(replica.directory)?.clone();
        let topic_name = self.image.topics().by_id(id.topic)?.name().clone();
        let configs = self.image.configs().values(&ConfigResource::topic(topic_name.clone()));

        replica.is_in_storage = true;
        replica.is_open = true;
        let partition = self.image.topics().partition(id);
        let closed = self.closed.0.get(&id).copied().filter(|_| !self.incomplete.contains(&id));
        Some(AssignedReplica {
            partition: id,
            topic_name,
            directory,
            leader_epoch: replica.leader_epoch,
            role: replica.role.clone(),
            is_unfinished_copy: partition
                .is_some_and(|state| state.is_unfinished_copy(self.broker)),
            closed,
            description: (replica.is_leaderless || closed.is_some()).then(Default::default),
            configs,
        })
    }

    fn applied(&self) -> ReplicasOutput {
        ReplicasOutput::Applied {
            end: self.image_end,
            registered_epoch: self.registered_epoch(),
            // The controller elects leaders when it unfences the broker, and not when a lost
            // replica returns.
            is_recovered: self.phase == Phase::Running
                && self.misreported.is_empty()
                && self.incomplete.is_empty(),
        }
    }

    /// Reports the offset of the image if the storage has nothing left to do for that image.
    fn report_if_applied(&mut self) {
        let is_applying = !matches!(self.running_job, None | Some(RunningJob::Measure(_)));
        let is_idle = !is_applying && self.pending.is_empty();
        if is_idle && matches!(self.phase, Phase::WaitingForRegistration | Phase::Running) {
            self.applied_end = self.image_end;
            self.outputs.push_back(self.applied());
        }
    }
}

/// The storage and its tasks can outlive a broker that has crashed or failed. Resigning keeps those
/// tasks from accepting appends and from waiting for commits.
impl Drop for LocalReplicas {
    fn drop(&mut self) {
        self.resign_all();
    }
}

impl Replica {
    fn isr(&self) -> Option<&SharedIsr> {
        match &self.role {
            ReplicaRole::Leader(isr) => Some(isr),
            ReplicaRole::Follower(_) | ReplicaRole::Idle => None,
        }
    }
}
