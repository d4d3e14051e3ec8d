//! Connects the schedule of the [snapshots](crate::snapshots) that a node writes with the disk and
//! Raft.

use quorate_engine::StateSnapshot;
use quorate_protocol::snapshot::SnapshotHeader;
use quorate_raft::RaftInput;
use quorate_types::{KRaftVersion, Offset, OffsetAndEpoch};

use super::{Quorum, QuorumEvent};
use crate::disk::{DiskJob, DiskJobError};
use crate::io::{NodeOutput, Now};
use crate::replica::CodecError;
use crate::snapshots::{SnapshotContent, SnapshotProgress};

impl Quorum {
    /// The node has published its state up to `end`. Starts a snapshot if one is due.
    ///
    /// There is no `snapshot` within a transaction and after a record that could not be applied.
    /// `content` creates the snapshot's content.
    pub fn on_state_published<S>(
        &mut self,
        now: Now,
        end: Offset,
        snapshot: Option<StateSnapshot<'_, S>>,
        content: impl FnOnce(
            &S,
            &SnapshotHeader,
            OffsetAndEpoch,
        ) -> Result<Box<dyn SnapshotContent>, CodecError>,
    ) {
        self.readiness.on_published(&self.local, now.mono, end);

        if !self.snapshot_scheduler.on_state_published(now.mono, end, self.local.raft.log_end()) {
            return;
        }
        let Some(StateSnapshot { state, end: id, last_append_time }) = snapshot else {
            return;
        };

        // The snapshot that is being loaded is about to replace the published state.
        if self.reader.is_loading_snapshot() || !self.local.raft.is_valid_snapshot_id(id) {
            return;
        }

        // The snapshot will replace the log's control records, so it has to carry the voters as of
        // its end (KIP-853). A static quorum has none in its log.
        let (version, voters) = self.local.raft.version_and_voters_before(id.offset);
        let quorum =
            if version > KRaftVersion::STATIC { Some((version, voters.clone())) } else { None };
        let header = SnapshotHeader {
            last_contained_log_timestamp: last_append_time,
            quorum,
            epochs: self.local.epoch_history.starts_before(id.offset).to_vec(),
            recoveries: self.local.recoveries().to_vec(),
        };

        let content = content(state, &header, id);
        let first = self.snapshot_scheduler.begin_snapshot(now.mono, id, content);
        self.continue_snapshot(now, first.map(Some));
    }

    /// Whether to call [`on_state_published`](Quorum::on_state_published) although the state has
    /// not changed.
    pub(crate) fn is_snapshot_retry_due(&self, now: Now) -> bool {
        self.snapshot_scheduler.is_retry_due(now.mono)
    }

    /// Why snapshots cannot be written or deleted.
    pub(crate) fn snapshot_error(&self) -> Option<&DiskJobError> {
        self.snapshot_scheduler.lasting_error()
    }

    /// A step of writing a snapshot has finished.
    pub(super) fn on_snapshot_progress(
        &mut self,
        now: Now,
        id: OffsetAndEpoch,
        result: Result<SnapshotProgress, DiskJobError>,
    ) {
        if let Ok(SnapshotProgress::Published { size }) = result {
            self.counts.last_snapshot = (size, now.mono);
            self.step_raft(now, RaftInput::SnapshotAdded { id, size });
            self.report_log_start(now);
            self.outbox.report(QuorumEvent::SnapshotWritten(id));
        }

        let next = self.snapshot_scheduler.on_snapshot_step_done(now.mono, id, result);
        self.continue_snapshot(now, next);
    }

    /// Continues a paused snapshot, and starts the cleanup of old ones, if that is due.
    pub(super) fn start_due_snapshot_jobs(&mut self, now: Now) {
        let scheduler = &mut self.snapshot_scheduler;
        let jobs = [scheduler.take_due_step(now.mono), scheduler.take_due_cleanup(now)];
        self.outbox.outputs.extend(jobs.into_iter().flatten().map(NodeOutput::Disk));
    }

    /// The cleanup of old snapshots has finished.
    pub(super) fn on_snapshots_cleaned(
        &mut self,
        now: Now,
        result: Result<Option<OffsetAndEpoch>, DiskJobError>,
    ) {
        self.snapshot_scheduler.clean_error = result.as_ref().err().cloned();
        match result {
            Ok(None) => {}
            Ok(Some(earliest)) => {
                self.snapshot_scheduler.unreported_log_start = Some(earliest);
                self.report_log_start(now);
            }
            Err(error) => {
                let text = format!("cannot delete old snapshots: {error}");
                self.outbox.warn(text);
            }
        }
    }

    /// Reports a cleanup to Raft, once Raft knows the snapshot that covers the deleted records.
    /// Another thread publishes that snapshot, so the cleanup's result can arrive first.
    fn report_log_start(&mut self, now: Now) {
        let latest = self.local.raft.latest_snapshot().unwrap_or_default();
        let unreported = &mut self.snapshot_scheduler.unreported_log_start;
        if let Some(earliest) = unreported.take_if(|id| *id <= latest && id.offset <= latest.offset)
        {
            self.step_raft(now, RaftInput::LogStartMoved { log_start: earliest.offset, earliest });
        }
    }

    /// Runs the next step of a snapshot, if there is one, or reports why it ended.
    fn continue_snapshot(&mut self, now: Now, next: Result<Option<DiskJob>, DiskJobError>) {
        match next {
            Ok(job) => self.outbox.outputs.extend(job.map(NodeOutput::Disk)),
            Err(error) => {
                let text = format!("a snapshot could not be written: {error}");
                self.outbox.warn(text);
                self.snapshot_scheduler.on_snapshot_failed(now.mono, error);
            }
        }
    }
}
