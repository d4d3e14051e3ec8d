//! Watches the storage of a node. A failed write stops the node; the monitor notices the faults
//! that fail no write.
//!
//! Once a second the monitor sends a job through each disk thread. A thread runs its jobs in order,
//! so that job does not return while any earlier job hangs. A thread that completes earlier jobs is
//! only slow. The `SyncTimer` times the thread of the log.
//!
//! | Finding | The node |
//! |---|---|
//! | the thread of the log hangs, or the last segment is not in place | is not ready, acknowledges nothing, and gives up its leadership |
//! | the background thread hangs, another file is lost or corrupt, or snapshots keep failing | is not ready |
//! | the disk is nearly full, or slow (`sync_timer.rs`) | stays ready, because it works |
//!
//! Each finding is logged when it begins and when it ends.

use std::borrow::Cow;
use std::time::Duration;

use quorate_raft::{RaftInput, Role};
use quorate_types::{MonoTime, Offset};

use crate::disk::{DiskDone, DiskJob, DiskJobError, FileCheck};
use crate::io::{NodeInput, Now};
use crate::metrics::{NodeMetrics, Readiness, StorageFault, StorageMetrics};
use crate::quorum::Quorum;
use crate::sync_timer::HANGING_TIME;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the storage of a node; see the [module](self).
#[derive(Debug)]
pub struct StorageMonitor {
    next_check_at: MonoTime,
    background_thread: ThreadCheck,
    last_file_check: Option<FileCheck>,
    /// Where the verification of the log continues. It stays at a damaged batch.
    verified_end: Offset,
    verify_error: Option<DiskJobError>,
    snapshot_error: Option<DiskJobError>,
    reported_fault: Option<String>,
    has_reported_nearly_full: bool,
    has_reported_slow_disk: bool,
    /// What Raft knows of the slow disk.
    reported_sync_time: Duration,
}

/// The job that the background thread has to return.
#[derive(Debug, Default)]
struct ThreadCheck {
    /// For how many intervals the job has been pending without progress of the thread; `None` if it
    /// has returned.
    pending_intervals: Option<u32>,
}

impl ThreadCheck {
    /// An interval has passed. Returns whether to submit a new job.
    fn on_interval(&mut self) -> bool {
        let intervals = self.pending_intervals.map_or(0, |count| count.saturating_add(1));
        self.pending_intervals = Some(intervals);
        intervals == 0
    }

    /// The thread has completed an earlier job.
    fn on_progress(&mut self) {
        self.pending_intervals = self.pending_intervals.map(|_| 0);
    }

    fn is_hanging(&self) -> bool {
        // Intervals are counted, so that a pause of the whole process does not look like a hang.
        CHECK_INTERVAL * self.pending_intervals.unwrap_or(0) >= HANGING_TIME
    }
}

impl StorageMonitor {
    /// A monitor for files that have just been opened.
    pub fn new(now: MonoTime) -> StorageMonitor {
        StorageMonitor {
            next_check_at: now + CHECK_INTERVAL,
            background_thread: ThreadCheck::default(),
            last_file_check: None,
            verified_end: Offset::ZERO,
            verify_error: None,
            snapshot_error: None,
            reported_fault: None,
            has_reported_nearly_full: false,
            has_reported_slow_disk: false,
            reported_sync_time: Duration::ZERO,
        }
    }

    /// Takes the result of a check, and passes any other input to the quorum.
    pub fn handle(&mut self, now: Now, input: NodeInput, quorum: &mut Quorum) {
        match input {
            NodeInput::Disk(DiskDone::FilesChecked(check)) => {
                quorum.sync_timer.on_files_checked(now.mono, check.are_writes_suspended);
                self.last_file_check = Some(check);

                // A check that directly follows a late check finds no new write, so it probes the
                // disk. On a slow disk, those extra syncs would delay the next fetch beyond the
                // fetch timeout.
                if quorum.sync_timer.is_disk_slow() {
                    self.next_check_at = now.mono + CHECK_INTERVAL;
                }
            }
            NodeInput::Disk(DiskDone::Verified { result }) => {
                self.background_thread = ThreadCheck::default();
                self.verified_end = *result.as_ref().unwrap_or(&self.verified_end);
                self.verify_error = result.err();
            }
            NodeInput::Disk(done) => {
                match done {
                    DiskDone::Durable { upto } | DiskDone::Installed { upto, .. } => {
                        quorum.sync_timer.on_durable(now.mono, upto);
                    }
                    _ => self.background_thread.on_progress(),
                }
                return quorum.handle(now, NodeInput::Disk(done));
            }
            input => return quorum.handle(now, input),
        }
        self.report_changes(quorum);
    }

    /// Submits the checks that are due. Jobs and warnings become outputs and events of the quorum.
    pub fn tick(&mut self, now: Now, quorum: &mut Quorum) {
        quorum.sync_timer.tick(now.mono);
        let sync_time = quorum.sync_timer.slow_sync_duration().unwrap_or_default();
        if std::mem::replace(&mut self.reported_sync_time, sync_time) != sync_time {
            quorum.step_raft(now, RaftInput::SlowDisk { sync_time });
        }

        if now.mono < self.next_check_at {
            return;
        }
        self.next_check_at = now.mono + CHECK_INTERVAL;

        if !quorum.sync_timer.has_pending_check() {
            quorum.submit_disk_job(DiskJob::CheckFiles);
            quorum.sync_timer.on_check_submitted(now.mono);
        }
        if self.background_thread.on_interval() {
            let raft = quorum.raft();
            let end = raft.high_watermark().unwrap_or_default().min(raft.durable_end());
            quorum.submit_disk_job(DiskJob::Verify { from: self.verified_end, end });
        }
        self.report_changes(quorum);

        // A leader that cannot write resigns. Otherwise its followers would stay with it while its
        // unwritten batches fill the memory. The node cannot win again before its disk has stored a
        // vote.
        let raft = quorum.raft();
        if self.are_writes_blocked(quorum) && raft.role() == Role::Leader && raft.voters().len() > 1
        {
            quorum.resign(now, raft.epoch());
        }
    }

    /// When [`tick`](StorageMonitor::tick) is due.
    pub fn deadline(&self, quorum: &Quorum) -> MonoTime {
        quorum.sync_timer.deadline().map_or(self.next_check_at, |at| at.min(self.next_check_at))
    }

    /// Adds the state of the storage to the metrics of the quorum. A fault is the first reason for
    /// not being ready, because it causes the others.
    pub fn add_to_metrics(&self, metrics: &mut NodeMetrics, quorum: &Quorum) {
        let check = self.last_file_check.as_ref();
        let fault = self.fault(quorum);
        if let Some((fault, _)) = &fault {
            metrics.quorum.readiness = Readiness::Storage(*fault);
        }
        metrics.storage = StorageMetrics {
            fault,
            available_bytes: check.and_then(|check| check.available_bytes),
            is_nearly_full: check.is_some_and(|check| check.is_nearly_full),
            slow_disk: self.describe_slow_disk(quorum),
            sync_duration: quorum.sync_timer.write_durations(),
        };
    }

    fn are_writes_blocked(&self, quorum: &Quorum) -> bool {
        let check = self.last_file_check.as_ref();
        quorum.sync_timer.is_hanging() || check.is_some_and(|check| check.are_writes_suspended)
    }

    fn directory(&self) -> Cow<'_, str> {
        self.last_file_check
            .as_ref()
            .map_or("the log".into(), |check| check.directory.to_string_lossy())
    }

    fn describe_slow_disk(&self, quorum: &Quorum) -> Option<String> {
        let seconds = quorum.sync_timer.slow_sync_duration()?.as_secs_f64();
        Some(format!("writing and syncing in {} takes {seconds:.1} s", self.directory()))
    }

    /// The worst fault, and its description.
    fn fault(&self, quorum: &Quorum) -> Option<(StorageFault, String)> {
        let check = self.last_file_check.as_ref();
        let hanging = |operation| {
            let directory = self.directory();
            let seconds = HANGING_TIME.as_secs();
            let text =
                format!("{operation} in {directory} has not returned for more than {seconds} s");
            Some((StorageFault::Hanging, text))
        };
        if quorum.sync_timer.is_hanging() {
            return hanging("a write or sync");
        }
        if self.background_thread.is_hanging() {
            return hanging("a read, a deletion or the writing of a snapshot");
        }

        let Some(error) =
            check.and_then(|check| check.error.as_ref()).or(self.verify_error.as_ref())
        else {
            let error = self.snapshot_error.as_ref()?;
            let text = format!("snapshots cannot be written or deleted, so the log grows: {error}");
            return Some((StorageFault::Damaged, text));
        };
        let consequence = if self.are_writes_blocked(quorum) {
            "; until then the node acknowledges nothing"
        } else {
            ""
        };
        Some((StorageFault::Damaged, format!("{error}{consequence}")))
    }

    fn report_changes(&mut self, quorum: &mut Quorum) {
        self.snapshot_error = quorum.snapshot_error().cloned();
        let fault = self
            .fault(quorum)
            .map(|(fault, text)| format!("the storage of this node {fault}: {text}"));
        if fault != self.reported_fault {
            quorum.warn(fault.clone().unwrap_or("the storage of this node works again".into()));
            self.reported_fault = fault;
        }

        if quorum.sync_timer.is_disk_slow() != self.has_reported_slow_disk {
            self.has_reported_slow_disk = quorum.sync_timer.is_disk_slow();
            let text = match self.describe_slow_disk(quorum) {
                Some(description) => format!("the disk of this node is slow: {description}"),
                None => "the disk of this node is no longer slow".to_owned(),
            };
            quorum.warn(text);
        }

        let Some(check) = &self.last_file_check else {
            return;
        };
        if let Some(bytes) = check.available_bytes
            && check.is_nearly_full != self.has_reported_nearly_full
        {
            self.has_reported_nearly_full = check.is_nearly_full;
            let directory = check.directory.display();
            quorum.warn(match check.is_nearly_full {
                true => format!(
                    "the disk of {directory} is nearly full: {bytes} bytes are left, and this node stops \
                     when a write fails"
                ),
                false => format!("the disk of {directory} has enough space again"),
            });
        }
    }
}
