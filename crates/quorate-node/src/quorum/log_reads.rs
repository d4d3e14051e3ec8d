//! Reads what this node's state machine applies: a snapshot, and then the committed batches.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_types::{Offset, OffsetAndEpoch};

use super::CommittedRead;
use super::QuorumEvent;
use super::disk_reads::{DiskReads, PendingRead};
use super::local_replica::LocalReplica;
use super::outbox::Outbox;
use crate::batch_cache::EncodedBatch;
use crate::disk::{DiskJob, DiskJobError};
use crate::io::{NodeFailure, NodeOutput};

/// About how many bytes this node reads for itself at a time. It applies them in smaller portions.
const READ_AHEAD_BYTES: usize = 4 << 20;

/// Batches that this node has read for itself and not applied yet.
#[derive(Debug)]
struct ReadAhead {
    /// The start of the next batch.
    from: Offset,
    batches: VecDeque<EncodedBatch>,
}

impl ReadAhead {
    /// Takes batches up to the end `limit` and about `max_bytes`, at least one if there is one.
    /// Batches beyond the limit are dropped, because they may be replaced before they are
    /// committed.
    fn take_committed_batches(&mut self, limit: Offset, max_bytes: usize) -> Vec<EncodedBatch> {
        let mut taken: Vec<EncodedBatch> = Vec::new();
        let mut bytes = 0;

        while let Some(batch) = self.batches.front() {
            bytes += batch.bytes.len();
            if batch.end > limit {
                self.batches.clear();
                break;
            }
            if bytes > max_bytes && !taken.is_empty() {
                break;
            }

            self.from = batch.end;
            taken.extend(self.batches.pop_front());
        }
        taken
    }
}

/// Bytes of a snapshot that are loaded at a time: some thousand records, which take a few
/// milliseconds.
const LOAD_CHUNK_BYTES: usize = 256 * 1024;

/// A snapshot that is being loaded.
#[derive(Debug)]
struct SnapshotLoad {
    id: OffsetAndEpoch,
    /// How many bytes the state machine has taken.
    position: u64,
    /// The next chunk, once the disk has read it. It is empty at the end of the file.
    chunk: Option<Bytes>,
}

#[derive(Debug, Default)]
pub(super) struct CommittedReader {
    read_ahead: Option<ReadAhead>,
    /// The snapshot that is being loaded. Committed batches are not read meanwhile.
    snapshot_load: Option<SnapshotLoad>,
    /// Whether this node leads or has received a response of a leader. Without such a contact the
    /// node cannot know how old the state on its disk is, so it reports no progress.
    has_contacted_leader: bool,
    /// Progress to report after the first contact with a leader.
    deferred_events: VecDeque<QuorumEvent>,
}

impl CommittedReader {
    pub(super) fn read_committed(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        disk_reads: &mut DiskReads,
        from: Offset,
        max_bytes: usize,
    ) -> CommittedRead {
        if self.snapshot_load.is_some() {
            return self.next_snapshot_chunk(outbox, disk_reads);
        }

        // Only committed records are applied: later records may still be replaced (Raft, section
        // 5.3).
        let limit = local.raft.high_watermark().unwrap_or(Offset::ZERO);
        if from >= limit {
            return CommittedRead::Batches(Vec::new());
        }

        if let Some(batches) = local.batch_cache.read(from, limit, max_bytes) {
            return CommittedRead::Batches(batches);
        }

        if let Some(mut ahead) = self.read_ahead.take_if(|ahead| ahead.from == from) {
            let batches = ahead.take_committed_batches(limit, max_bytes);
            if !ahead.batches.is_empty() {
                self.read_ahead = Some(ahead);
            }
            return CommittedRead::Batches(batches);
        }

        if !disk_reads.is_reading_committed(from) {
            let max_bytes = max_bytes.max(READ_AHEAD_BYTES);
            disk_reads.read_batches(
                local,
                outbox,
                from..limit,
                max_bytes,
                PendingRead::Committed { from },
            );
        }
        CommittedRead::Pending
    }

    /// The disk has read the batches from `from` on.
    pub(super) fn on_batches_read(
        &mut self,
        outbox: &mut Outbox,
        from: Offset,
        batches: Vec<EncodedBatch>,
    ) {
        self.read_ahead = Some(ReadAhead { from, batches: batches.into() });
        outbox.report(QuorumEvent::ReadReady);
    }

    pub(super) fn is_loading_snapshot(&self) -> bool {
        self.snapshot_load.is_some()
    }

    /// Starts to load a snapshot, which replaces the applied state.
    pub(super) fn load_snapshot(
        &mut self,
        outbox: &mut Outbox,
        disk_reads: &mut DiskReads,
        id: OffsetAndEpoch,
    ) {
        self.read_ahead = None;
        self.snapshot_load = Some(SnapshotLoad { id, position: 0, chunk: None });
        self.read_snapshot_chunk(outbox, disk_reads, id, 0);
    }

    /// The next chunk of the snapshot that is being loaded, if the disk has read it.
    fn next_snapshot_chunk(
        &mut self,
        outbox: &mut Outbox,
        disk_reads: &mut DiskReads,
    ) -> CommittedRead {
        let Some(loading) = &mut self.snapshot_load else {
            return CommittedRead::Pending;
        };
        let id = loading.id;

        // The last chunk completes the state, which is not shown before the first contact with a
        // leader.
        let is_available = |chunk: &mut Bytes| !chunk.is_empty() || self.has_contacted_leader;
        let Some(chunk) = loading.chunk.take_if(is_available) else {
            return CommittedRead::Pending;
        };

        if chunk.is_empty() {
            self.snapshot_load = None;
        } else {
            loading.position += chunk.len() as u64;
            let position = loading.position;
            self.read_snapshot_chunk(outbox, disk_reads, id, position);
        }
        CommittedRead::Snapshot { id, chunk }
    }

    fn read_snapshot_chunk(
        &mut self,
        outbox: &mut Outbox,
        disk_reads: &mut DiskReads,
        id: OffsetAndEpoch,
        position: u64,
    ) {
        let job = disk_reads.start_read(PendingRead::Load { id }, |token| DiskJob::ReadSnapshot {
            token,
            id,
            position,
            max_bytes: LOAD_CHUNK_BYTES,
            has_whole_batches: false,
        });
        outbox.outputs.extend(job.map(NodeOutput::Disk));
    }

    /// The disk has read a chunk of a snapshot. Returns the snapshot's size after the last chunk.
    pub(super) fn on_snapshot_chunk_read(
        &mut self,
        outbox: &mut Outbox,
        id: OffsetAndEpoch,
        chunk: Result<Bytes, DiskJobError>,
    ) -> Option<u64> {
        // Raft may have requested a later snapshot meanwhile.
        let loading = self.snapshot_load.as_mut().filter(|loading| loading.id == id)?;
        debug_assert!(loading.chunk.is_none(), "a chunk of snapshot {id} would be skipped");

        match chunk {
            Ok(chunk) => {
                outbox.report(QuorumEvent::ReadReady);
                loading.chunk.insert(chunk).is_empty().then_some(loading.position)
            }
            Err(error) => {
                outbox.report(QuorumEvent::Fatal(NodeFailure::Disk(error.to_string())));
                None
            }
        }
    }

    /// Reports progress, but not before the first contact with a leader.
    pub(super) fn report_progress(&mut self, outbox: &mut Outbox, event: QuorumEvent) {
        if self.has_contacted_leader {
            outbox.report(event);
        } else {
            self.deferred_events.push_back(event);
        }
    }

    /// This node leads or has received a response of a leader. Reports the deferred progress.
    pub(super) fn on_leader_contact(&mut self, outbox: &mut Outbox) {
        if self.has_contacted_leader {
            return;
        }
        self.has_contacted_leader = true;

        // The last chunk of a snapshot may have been held back.
        if self.snapshot_load.is_some() {
            outbox.report(QuorumEvent::ReadReady);
        }
        outbox.events.append(&mut self.deferred_events);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_read_ahead_are_taken_in_portions_and_only_if_committed() {
        let batch = |base: i64| EncodedBatch {
            base: Offset(base),
            end: Offset(base + 2),
            epoch: quorate_types::Epoch(1),
            bytes: bytes::Bytes::from(vec![0; 100]),
        };
        let mut ahead =
            ReadAhead { from: Offset(10), batches: (10..20).step_by(2).map(batch).collect() };
        let mut take = |limit, max_bytes| {
            let taken = ahead.take_committed_batches(Offset(limit), max_bytes);
            (taken.iter().map(|batch| batch.base.0).collect(), ahead.from.0)
        };
        assert_eq!(take(20, 250), (vec![10, 12], 14));
        assert_eq!(take(20, 1), (vec![14], 16));
        assert_eq!(take(19, 1000), (vec![16], 18));
        assert_eq!(take(20, 1000), (vec![], 18));
    }
}
