//! Schedules the snapshots that a node writes, without delaying other work.
//!
//! 1. Applied bytes of the log are counted.
//! 2. When an image is published and enough bytes were applied, or the last snapshot is old, a new
//!    snapshot starts.
//! 3. The background thread encodes and writes the snapshot batch by batch, while the image changes
//!    and the log grows. For its first ten seconds, the snapshot pauses during a large change, such
//!    as the fencing of a broker, which clients wait for and which needs the same processors.
//! 4. The file is synced and published, and Raft may serve it to followers.
//! 5. Once a minute old snapshots and the log segments that the remaining snapshots cover are
//!    deleted.
//!
//! If a snapshot cannot be written, the node reports a warning. It retries if the storage was the
//! cause, and otherwise waits until the next snapshot is due.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::__private::SnapshotTrigger;
use quorate_storage::Retention;
use quorate_types::{Backoff, MonoTime, Offset, OffsetAndEpoch, Rng};

use crate::disk::{DiskJob, DiskJobError};
use crate::io::Now;
use crate::replica::CodecError;

/// The interval between two cleanups.
const CLEAN_INTERVAL: Duration = Duration::from_secs(60);

/// A large change is in progress if the log has at least this many records after the published
/// state.
const LARGE_CHANGE_RECORDS: i64 = 1500;

/// A large change has ended if it has not shown for this long.
const LARGE_CHANGE_GAP: Duration = Duration::from_millis(100);

/// An older snapshot pauses no more, so that a lasting load cannot let the log grow without limit.
const MAX_SNAPSHOT_DELAY: Duration = Duration::from_secs(10);

/// The delay before the first retry. It doubles up to [`MAX_RETRY_DELAY`], because an attempt may
/// fill the disk.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

/// When snapshots are written and deleted. The defaults are Kafka's.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotConfig {
    /// `metadata.log.max.record.bytes.between.snapshots`; 0 for never.
    pub max_bytes_between_snapshots: u64,
    /// The log must also grow by this many times the size of the last snapshot. A larger factor
    /// means less work for snapshots, but more disk space and a longer restart. Kafka has no such
    /// setting; the default is 1.
    pub expansion_factor: u64,
    /// `metadata.log.max.snapshot.interval.ms`; 0 for never.
    pub max_interval: Duration,
    /// `metadata.max.retention.bytes` and `metadata.max.retention.ms`.
    pub retention: Retention,
    /// The interval between two cleanups.
    pub clean_every: Duration,
}

impl Default for SnapshotConfig {
    fn default() -> SnapshotConfig {
        SnapshotConfig {
            max_bytes_between_snapshots: SnapshotTrigger::DEFAULT_MAX_BYTES,
            expansion_factor: SnapshotTrigger::DEFAULT_EXPANSION_FACTOR,
            max_interval: SnapshotTrigger::DEFAULT_MAX_INTERVAL,
            retention: Retention::default(),
            clean_every: CLEAN_INTERVAL,
        }
    }
}

/// The content of a snapshot file, which the background thread encodes while the state changes.
pub trait SnapshotContent: fmt::Debug + Send {
    /// The next batch; `None` after the footer.
    ///
    /// # Errors
    /// If a record cannot be encoded. The snapshot is dropped.
    fn next_batch(&mut self) -> Result<Option<Bytes>, CodecError>;
}

/// A step of writing a snapshot.
#[derive(Debug)]
pub enum SnapshotStep {
    /// Create a file for this content.
    Begin(Box<dyn SnapshotContent>),
    /// Encode the next batch and append it.
    NextBatch,
    /// Sync and publish the file.
    Finish,
}

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotProgress {
    /// A batch was written, and there are more.
    Written,
    /// The last batch was written.
    Complete,
    /// The snapshot is published.
    Published {
        /// Its size in bytes.
        size: u64,
    },
    /// The snapshot is not needed: it already exists, or a later snapshot has replaced the log.
    Obsolete,
}

/// The schedule and progress of snapshots.
#[derive(Debug)]
pub(crate) struct SnapshotScheduler {
    config: SnapshotConfig,
    trigger: SnapshotTrigger,
    applied_bytes: AppliedBytes,
    /// The snapshot that is being written.
    current_snapshot: Option<OffsetAndEpoch>,
    /// Its next step, while that waits for the end of a large change.
    paused_step: Option<SnapshotStep>,
    large_change_until: MonoTime,
    pauses_until: MonoTime,
    next_clean_at: MonoTime,
    /// Set until a snapshot succeeds.
    failure: Option<SnapshotFailure>,
    /// The error of the last cleanup.
    pub(crate) clean_error: Option<DiskJobError>,
    /// Where the log starts after a cleanup that Raft does not know of yet.
    pub(crate) unreported_log_start: Option<OffsetAndEpoch>,
}

/// A storage error that has made the last snapshots fail.
#[derive(Debug)]
struct SnapshotFailure {
    error: DiskJobError,
    backoff: Backoff,
}

impl SnapshotScheduler {
    /// For a log that ends at `end` when the node starts.
    pub(crate) fn new(
        config: SnapshotConfig,
        end: Offset,
        now: MonoTime,
        rng: &mut Rng,
    ) -> SnapshotScheduler {
        // Controllers that start together must not clean up at the same time.
        let first = rng.duration(config.clean_every / 2, config.clean_every * 3 / 2);
        SnapshotScheduler {
            trigger: SnapshotTrigger::new(
                config.max_bytes_between_snapshots,
                config.expansion_factor,
                config.max_interval,
                now,
            ),
            applied_bytes: AppliedBytes::new(end),
            current_snapshot: None,
            paused_step: None,
            large_change_until: MonoTime::ZERO,
            pauses_until: MonoTime::ZERO,
            next_clean_at: now + first,
            failure: None,
            clean_error: None,
            unreported_log_start: None,
            config,
        }
    }

    /// A batch was appended.
    pub(crate) fn on_batch_appended(&mut self, end: Offset, bytes: usize) {
        self.applied_bytes.add_appended_batch(end, bytes as u64);
    }

    /// The log was truncated.
    pub(crate) fn on_log_truncated(&mut self, end: Offset) {
        self.applied_bytes.remove_truncated_batches(end);
    }

    /// A batch was read to be applied.
    pub(crate) fn on_batch_read(&mut self, base: Offset, end: Offset, bytes: usize) {
        let bytes = self.applied_bytes.count_read_batch(base, end, bytes as u64);
        self.trigger.add_applied_bytes(bytes);
    }

    /// A snapshot has replaced the log.
    pub(crate) fn on_log_reset(&mut self) {
        self.applied_bytes = AppliedBytes::new(Offset::ZERO);
        (self.current_snapshot, self.paused_step) = (None, None);
        self.failure = None;
    }

    /// A snapshot was loaded, which counts like a written snapshot.
    pub(crate) fn on_snapshot_loaded(&mut self, now: MonoTime, size: u64) {
        self.trigger.restart_snapshot_schedule(now, size);
    }

    /// An image up to `end` was published. Returns whether a snapshot is due.
    pub(crate) fn on_state_published(
        &mut self,
        now: MonoTime,
        end: Offset,
        log_end: Offset,
    ) -> bool {
        let applied = self.applied_bytes.take_applied_bytes(end);
        self.trigger.add_applied_bytes(applied);

        if log_end - end >= LARGE_CHANGE_RECORDS {
            self.large_change_until = now + LARGE_CHANGE_GAP;
        }
        self.current_snapshot.is_none()
            && (self.trigger.is_snapshot_due(now) || self.is_retry_due(now))
    }

    /// Starts a snapshot with that content. Returns its first step, or the error of the content.
    pub(crate) fn begin_snapshot(
        &mut self,
        now: MonoTime,
        id: OffsetAndEpoch,
        content: Result<Box<dyn SnapshotContent>, CodecError>,
    ) -> Result<DiskJob, DiskJobError> {
        // The schedule restarts even if the content is an error, which would otherwise be repeated
        // with every published state.
        self.trigger.on_snapshot_started(now);
        self.pauses_until = now + MAX_SNAPSHOT_DELAY;
        let step = SnapshotStep::Begin(content?);
        self.current_snapshot = Some(id);
        Ok(DiskJob::Snapshot { id, step })
    }

    /// A step has finished. Returns the next step, if any, or the error that ended the snapshot.
    pub(crate) fn on_snapshot_step_done(
        &mut self,
        now: MonoTime,
        id: OffsetAndEpoch,
        result: Result<SnapshotProgress, DiskJobError>,
    ) -> Result<Option<DiskJob>, DiskJobError> {
        if let Ok(SnapshotProgress::Published { size }) = result {
            self.trigger.on_snapshot_written(size);
        }

        // A snapshot from the leader has cancelled this snapshot.
        if self.current_snapshot != Some(id) {
            return Ok(None);
        }

        let step = match result {
            Ok(SnapshotProgress::Written) => SnapshotStep::NextBatch,
            Ok(SnapshotProgress::Complete) => SnapshotStep::Finish,
            ended => {
                self.current_snapshot = None;
                self.failure.take_if(|_| ended.is_ok());
                return ended.map(|_| None);
            }
        };
        self.paused_step = Some(step);
        Ok(self.take_due_step(now))
    }

    /// The next step of the snapshot, unless it is running or must wait.
    pub(crate) fn take_due_step(&mut self, now: MonoTime) -> Option<DiskJob> {
        let is_due = self.pause_end() <= now;
        Some(DiskJob::Snapshot {
            id: self.current_snapshot?,
            step: self.paused_step.take_if(|_| is_due)?,
        })
    }

    fn pause_end(&self) -> MonoTime {
        self.large_change_until.min(self.pauses_until)
    }

    /// A snapshot has ended with an error. A retry would not change an error of its content.
    pub(crate) fn on_snapshot_failed(&mut self, now: MonoTime, error: DiskJobError) {
        let earlier = self.failure.take().map(|failure| failure.backoff);
        if matches!(error, DiskJobError::Storage(_)) {
            let mut backoff = earlier.unwrap_or(Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY));
            backoff.on_failure(now);
            self.failure = Some(SnapshotFailure { error, backoff });
        }
    }

    /// Whether a failed snapshot is due again, also without new records.
    pub(crate) fn is_retry_due(&self, now: MonoTime) -> bool {
        self.current_snapshot.is_none()
            && self.failure.as_ref().is_some_and(|failure| failure.backoff.retry_at() <= now)
    }

    /// The error that keeps the log from being shortened: of a snapshot and its retry, or of the
    /// last cleanup.
    pub(crate) fn lasting_error(&self) -> Option<&DiskJobError> {
        let repeated = self.failure.as_ref().filter(|failure| failure.backoff.failures() > 1);
        repeated.map(|failure| &failure.error).or(self.clean_error.as_ref())
    }

    /// The cleanup job, if it is due.
    pub(crate) fn take_due_cleanup(&mut self, now: Now) -> Option<DiskJob> {
        if now.mono < self.next_clean_at {
            return None;
        }
        self.next_clean_at = now.mono + self.config.clean_every;
        Some(DiskJob::Clean { retention: self.config.retention.clone(), now: now.wall })
    }

    /// When [`take_due_cleanup`](Self::take_due_cleanup) or a paused step is due.
    pub(crate) fn deadline(&self) -> MonoTime {
        let step = self.paused_step.as_ref().map(|_| self.pause_end());
        step.map_or(self.next_clean_at, |at| at.min(self.next_clean_at))
    }
}

/// Counts the applied bytes of the log, each once, whether this node appended, fetched or recovered
/// them.
#[derive(Debug)]
struct AppliedBytes {
    /// Appended batches that are not applied yet: their end offsets and sizes.
    unapplied: VecDeque<(Offset, u64)>,
    /// The end of the recovered log, whose bytes are counted when they are read.
    recovered_end: Offset,
    /// The end of the recovered log that was read.
    read_end: Offset,
}

impl AppliedBytes {
    fn new(recovered_end: Offset) -> AppliedBytes {
        AppliedBytes { unapplied: VecDeque::new(), recovered_end, read_end: Offset::ZERO }
    }

    fn add_appended_batch(&mut self, end: Offset, bytes: u64) {
        self.unapplied.push_back((end, bytes));
    }

    fn remove_truncated_batches(&mut self, end: Offset) {
        while self.unapplied.back().is_some_and(|(last, _)| *last > end) {
            self.unapplied.pop_back();
        }
        self.recovered_end = self.recovered_end.min(end);
    }

    /// The bytes of a batch that count when it is read.
    fn count_read_batch(&mut self, base: Offset, end: Offset, bytes: u64) -> u64 {
        if base < self.read_end || end > self.recovered_end {
            return 0;
        }
        self.read_end = end;
        bytes
    }

    /// The appended bytes that are applied up to `end`.
    fn take_applied_bytes(&mut self, end: Offset) -> u64 {
        let mut bytes = 0;
        while let Some((last, size)) = self.unapplied.front().copied()
            && last <= end
        {
            bytes += size;
            self.unapplied.pop_front();
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SNAPSHOT_ID: OffsetAndEpoch =
        OffsetAndEpoch { offset: Offset(2500), epoch: quorate_types::Epoch(3) };

    /// An empty file.
    #[derive(Debug)]
    struct EmptyContent;

    impl SnapshotContent for EmptyContent {
        fn next_batch(&mut self) -> Result<Option<Bytes>, CodecError> {
            Ok(None)
        }
    }

    fn begin_snapshot(snapshots: &mut SnapshotScheduler) {
        let content = Box::new(EmptyContent);
        let job = snapshots.begin_snapshot(MonoTime(7), SNAPSHOT_ID, Ok(content)).unwrap();
        assert!(matches!(job, DiskJob::Snapshot { id: SNAPSHOT_ID, .. }));
    }

    fn disk_full() -> DiskJobError {
        CodecError::new("no space left").into()
    }

    fn new_scheduler() -> SnapshotScheduler {
        let config =
            SnapshotConfig { max_bytes_between_snapshots: 100, ..SnapshotConfig::default() };
        SnapshotScheduler::new(config, Offset(0), MonoTime(0), &mut Rng::new(1))
    }

    #[test]
    fn no_snapshot_is_due_while_one_is_written_or_because_one_failed() {
        let mut snapshots = new_scheduler();
        snapshots.on_batch_appended(Offset(5), 100);
        assert!(snapshots.on_state_published(MonoTime(1), Offset(5), Offset(5)));
        begin_snapshot(&mut snapshots);
        snapshots.on_batch_appended(Offset(9), 100);
        assert!(
            !snapshots.on_state_published(MonoTime(2), Offset(9), Offset(9)),
            "one is being written"
        );
        let failed = snapshots.on_snapshot_step_done(MonoTime(9), SNAPSHOT_ID, Err(disk_full()));
        assert_eq!(failed.unwrap_err().to_string(), "no space left");
        assert!(
            snapshots.on_state_published(MonoTime(3), Offset(9), Offset(9)),
            "because of the new batch"
        );
        begin_snapshot(&mut snapshots);
        snapshots.on_snapshot_step_done(MonoTime(9), SNAPSHOT_ID, Err(disk_full())).unwrap_err();
        assert!(
            !snapshots.on_state_published(MonoTime(4), Offset(9), Offset(9)),
            "nothing was appended since"
        );
    }

    #[test]
    fn a_snapshot_pauses_during_a_large_change_but_not_for_ever() {
        let at = |millis| MonoTime::ZERO + Duration::from_millis(millis);
        let mut snapshots = new_scheduler();
        begin_snapshot(&mut snapshots);
        let mut is_paused = |millis, later_records: i64| {
            snapshots.on_state_published(at(millis), Offset(5), Offset(5 + later_records));
            let written = Ok(SnapshotProgress::Written);
            let next = snapshots.on_snapshot_step_done(at(millis), SNAPSHOT_ID, written).unwrap();
            assert!(next.is_some() || snapshots.take_due_step(snapshots.deadline()).is_some());
            next.is_none()
        };

        assert!(!is_paused(1, 10));
        assert!(is_paused(2, 2000) && is_paused(50, 10));
        assert!(!is_paused(200, 10));
        assert!(is_paused(9000, 2000) && !is_paused(10_001, 2000));
    }

    #[test]
    fn a_snapshot_from_the_leader_cancels_the_current_one() {
        let mut snapshots = new_scheduler();
        begin_snapshot(&mut snapshots);
        snapshots.on_log_reset();
        let next = snapshots.on_snapshot_step_done(
            MonoTime(9),
            SNAPSHOT_ID,
            Ok(SnapshotProgress::Written),
        );
        assert!(matches!(next, Ok(None)));
    }

    #[test]
    fn each_applied_byte_of_the_log_counts_once() {
        let mut applied = AppliedBytes::new(Offset(10));
        assert_eq!(applied.count_read_batch(Offset(0), Offset(4), 400), 400);
        assert_eq!(applied.count_read_batch(Offset(0), Offset(4), 400), 0, "read again");
        applied.remove_truncated_batches(Offset(8));
        applied.add_appended_batch(Offset(9), 7);
        applied.add_appended_batch(Offset(12), 30);
        assert_eq!(applied.count_read_batch(Offset(4), Offset(8), 400), 400);
        assert_eq!(applied.count_read_batch(Offset(8), Offset(9), 7), 0, "not found on disk");
        assert_eq!(applied.take_applied_bytes(Offset(8)), 0);
        assert_eq!(applied.take_applied_bytes(Offset(9)), 7);
        assert_eq!(applied.take_applied_bytes(Offset(12)), 30);
        assert_eq!(applied.take_applied_bytes(Offset(12)), 0);
    }

    #[test]
    fn truncated_batches_do_not_count() {
        let mut applied = AppliedBytes::new(Offset(0));
        applied.add_appended_batch(Offset(5), 50);
        applied.add_appended_batch(Offset(9), 40);
        applied.remove_truncated_batches(Offset(5));
        applied.add_appended_batch(Offset(6), 1);
        assert_eq!(applied.take_applied_bytes(Offset(20)), 51);
    }
}
