//! Reads batches of the log: committed ones for this node, and from disk those that are not cached.
//!
//! A read from disk is not ordered with writes, so the log may be truncated and extended meanwhile.

use std::ops::Range;

use bytes::Bytes;
use quorate_protocol::batch::BatchView;
use quorate_types::Offset;

use super::disk_reads::{PendingRead, READ_AHEAD_BYTES, ReadAhead};
use super::{CommittedRead, Quorum, QuorumEvent};
use crate::batch_cache::EncodedBatch;
use crate::disk::{DiskJob, DiskJobError};
use crate::io::{NodeFailure, NodeOutput, Now};

impl Quorum {
    /// Returns what the state machine has to apply next: the chunks of a snapshot, or the committed
    /// batches from `from` on. These are about `max_bytes`, but at least one batch if there is one.
    pub fn read_committed(&mut self, from: Offset, max_bytes: usize) -> CommittedRead {
        if self.snapshot_load.is_some() {
            return self.next_snapshot_chunk();
        }

        // Only committed records are applied: later ones may still be replaced (Raft, section 5.3).
        let limit = self.raft.high_watermark().unwrap_or(Offset::ZERO);
        if from >= limit {
            return CommittedRead::Batches(Vec::new());
        }

        if let Some(batches) = self.batch_cache.read(from, limit, max_bytes) {
            self.count_applied_batches(&batches);
            return CommittedRead::Batches(batches);
        }

        if let Some(mut ahead) = self.read_ahead.take_if(|ahead| ahead.from == from) {
            let batches = ahead.take_committed_batches(limit, max_bytes);
            self.count_applied_batches(&batches);
            if !ahead.batches.is_empty() {
                self.read_ahead = Some(ahead);
            }
            return CommittedRead::Batches(batches);
        }

        if !self.disk_reads.is_reading_committed(from) {
            let max_bytes = max_bytes.max(READ_AHEAD_BYTES);
            self.read_from_disk(from..limit, max_bytes, PendingRead::Committed { from });
        }
        CommittedRead::Pending
    }

    pub(super) fn on_batches_read(
        &mut self,
        now: Now,
        token: u64,
        result: Result<Vec<Bytes>, DiskJobError>,
    ) {
        let read = self.disk_reads.finish_read(token);
        let batches = match result {
            // A deposed leader may have read the records that replaced its own. They can be of an
            // earlier epoch than its own, so the peer would append them to records that they do not
            // follow (Log Matching, Raft, section 5.3). A truncation also makes a read fail.
            _ if read.as_ref().is_some_and(|it| self.is_outdated_read(it)) => Vec::new(),
            Ok(batches) => batches,
            // The disk has lost written batches, so this node must stop.
            Err(error) => {
                self.events.push_back(QuorumEvent::Fatal(NodeFailure::Disk(error.to_string())));
                return;
            }
        };

        let batches: Vec<EncodedBatch> = batches
            .into_iter()
            .filter_map(|bytes| BatchView::new(bytes).ok())
            .map(to_encoded_batch)
            .collect();

        match read {
            Some(PendingRead::Fetch { request, response }) => {
                self.complete_fetch(request, &response, &batches);
            }
            Some(PendingRead::Committed { from }) => {
                self.read_ahead = Some(ReadAhead { from, batches: batches.into() });
                self.events.push_back(QuorumEvent::ReadReady);
            }
            Some(PendingRead::DivergenceCheck { id }) => {
                self.on_own_batch_read(now, id, batches.first().map(|batch| &batch.bytes));
            }
            Some(PendingRead::Snapshot { .. } | PendingRead::Load { .. }) | None => {}
        }

        self.start_queued_reads(now);
    }

    /// Whether the log may have been truncated during the read, so that its result means nothing.
    fn is_outdated_read(&self, read: &PendingRead) -> bool {
        let leads = self.raft.leader() == Some(self.config.raft.local.id);
        match read {
            PendingRead::Fetch { response, .. } => {
                !leads || response.leadership.epoch < self.raft.epoch()
            }
            // A check that is not current any more does not keep the log from being truncated.
            PendingRead::DivergenceCheck { id } => !self.is_check_running_and_current(*id),
            PendingRead::Snapshot { .. }
            | PendingRead::Committed { .. }
            | PendingRead::Load { .. } => false,
        }
    }

    pub(super) fn read_from_disk(
        &mut self,
        range: Range<Offset>,
        max_bytes: usize,
        read: PendingRead,
    ) {
        // Cached batches may not be on disk yet.
        let end = range.end.min(self.batch_cache.start_offset());
        let job = self.disk_reads.start_read(read, |token| DiskJob::Read {
            token,
            from: range.start,
            end,
            max_bytes,
        });
        self.outputs.extend(job.map(NodeOutput::Disk));
    }

    pub(super) fn start_queued_reads(&mut self, now: Now) {
        while let Some(job) = self.disk_reads.start_next_read() {
            self.outputs.push(NodeOutput::Disk(job));
        }
        self.send_due_responses(now.mono);
    }
}

fn to_encoded_batch(view: BatchView) -> EncodedBatch {
    EncodedBatch {
        base: view.base_offset(),
        end: view.end_offset(),
        epoch: view.epoch(),
        bytes: view.into_bytes(),
    }
}
