//! Pending disk reads.
//!
//! Only a few reads for peers run at a time, so that many peers do not delay the reads of this
//! node. Further reads are queued, and dropped if their request is cancelled.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_raft::{OutboundId, RequestId, rpc};
use quorate_types::{Offset, OffsetAndEpoch};

use super::local_replica::LocalReplica;
use super::outbox::Outbox;
use crate::disk::DiskJob;
use crate::io::NodeOutput;

/// The number of concurrent reads for peers. Each reads some megabytes at most.
const MAX_PEER_READS: usize = 4;

/// A running or queued read.
#[derive(Debug)]
pub(super) enum PendingRead {
    /// The batches of a fetch response.
    Fetch { request: RequestId, response: Box<rpc::FetchResponse> },
    /// The chunk of a FetchSnapshot response.
    Snapshot { request: RequestId, response: Box<rpc::FetchSnapshotResponse> },
    /// Committed batches that this node applies.
    Committed { from: Offset },
    /// A chunk of the snapshot that this node loads.
    Load { id: OffsetAndEpoch },
    /// The batch that a divergence check compares with the leader's batch.
    DivergenceCheck { id: OutboundId },
}

impl PendingRead {
    /// The request of a peer that needs this read.
    fn peer_request(&self) -> Option<RequestId> {
        match self {
            PendingRead::Fetch { request, .. } | PendingRead::Snapshot { request, .. } => {
                Some(*request)
            }
            PendingRead::Committed { .. }
            | PendingRead::Load { .. }
            | PendingRead::DivergenceCheck { .. } => None,
        }
    }
}

/// All pending reads.
#[derive(Debug, Default)]
pub(super) struct DiskReads {
    running_reads: BTreeMap<u64, PendingRead>,
    queued_reads: VecDeque<(u64, DiskJob, PendingRead)>,
    last_token: u64,
}

impl DiskReads {
    /// Adds a read; `job` creates its disk job from its token. Returns the job if it can run now.
    pub(super) fn start_read(
        &mut self,
        read: PendingRead,
        job: impl FnOnce(u64) -> DiskJob,
    ) -> Option<DiskJob> {
        self.last_token += 1;
        let token = self.last_token;
        let job = job(self.last_token);

        if read.peer_request().is_some() && !self.can_start_peer_read() {
            self.queued_reads.push_back((token, job, read));
            return None;
        }
        self.running_reads.insert(token, read);
        Some(job)
    }

    /// Reads the batches in `range` that are not cached.
    pub(super) fn read_batches(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        range: Range<Offset>,
        max_bytes: usize,
        read: PendingRead,
    ) {
        // Cached batches may not be on disk yet.
        let end = range.end.min(local.batch_cache.start_offset());
        let job = self.start_read(read, |token| DiskJob::Read {
            token,
            from: range.start,
            end,
            max_bytes,
        });
        outbox.outputs.extend(job.map(NodeOutput::Disk));
    }

    /// Removes a finished read.
    pub(super) fn finish_read(&mut self, token: u64) -> Option<PendingRead> {
        self.running_reads.remove(&token)
    }

    /// The job of the oldest queued read, if it can run now.
    pub(super) fn start_next_read(&mut self) -> Option<DiskJob> {
        if !self.can_start_peer_read() {
            return None;
        }
        let (token, job, read) = self.queued_reads.pop_front()?;
        self.running_reads.insert(token, read);
        Some(job)
    }

    /// Moves the read that was just queued for that request to the front.
    pub(super) fn prioritize(&mut self, request: RequestId) {
        if self.queued_reads.back().is_some_and(|(.., read)| read.peer_request() == Some(request)) {
            self.queued_reads.rotate_right(1);
        }
    }

    /// Drops the queued reads of a cancelled request.
    pub(super) fn cancel_reads(&mut self, request: RequestId) {
        self.queued_reads.retain(|(_, _, read)| read.peer_request() != Some(request));
    }

    /// Whether committed batches are being read from that offset on.
    pub(super) fn is_reading_committed(&self, from: Offset) -> bool {
        self.running_reads
            .values()
            .any(|read| matches!(read, PendingRead::Committed { from: start } if *start == from))
    }

    /// Whether a read for a peer would run at once.
    fn can_start_peer_read(&self) -> bool {
        self.running_reads.values().filter(|read| read.peer_request().is_some()).count()
            < MAX_PEER_READS
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::ErrorCode;

    use super::*;

    fn start_snapshot_read(reads: &mut DiskReads, request: u64) -> Option<DiskJob> {
        let id = OffsetAndEpoch::new(1, 1);
        let response = rpc::FetchSnapshotResponse {
            error: ErrorCode::None,
            leadership: rpc::LeaderAndEpoch::default(),
            id,
            size: 64 << 20,
            position: 0,
            max_bytes: 8 << 20,
        };
        let read =
            PendingRead::Snapshot { request: RequestId(request), response: Box::new(response) };
        reads.start_read(read, |token| DiskJob::ReadSnapshot {
            token,
            id,
            position: 0,
            max_bytes: 8 << 20,
            has_whole_batches: false,
        })
    }

    #[test]
    fn reads_for_peers_are_queued_beyond_a_limit_and_dropped_with_their_requests() {
        let mut reads = DiskReads::default();
        let started =
            (1..=100).filter(|request| start_snapshot_read(&mut reads, *request).is_some());
        assert_eq!(started.count(), MAX_PEER_READS);
        let own = PendingRead::Committed { from: Offset(7) };
        let job = |token| DiskJob::Read { token, from: Offset(7), end: Offset(8), max_bytes: 1 };
        assert!(reads.start_read(own, job).is_some(), "own reads are not queued");
        assert!(reads.start_next_read().is_none(), "the limit is reached");
        // Two queued requests remain.
        for request in (1..=100).filter(|request| ![50, 60].contains(request)) {
            reads.cancel_reads(RequestId(request));
        }
        start_snapshot_read(&mut reads, 200);
        reads.prioritize(RequestId(200));
        for token in 1..=4 {
            assert!(reads.finish_read(token).is_some());
        }
        let next = |reads: &mut DiskReads| match reads.start_next_read() {
            Some(DiskJob::ReadSnapshot { token, .. }) => reads.finish_read(token)?.peer_request(),
            _ => None,
        };
        assert_eq!(next(&mut reads), Some(RequestId(200)));
        assert_eq!(next(&mut reads), Some(RequestId(50)));
        assert_eq!(next(&mut reads), Some(RequestId(60)));
        assert_eq!(next(&mut reads), None);
    }
}
