//! FetchSnapshot (KIP-630): serving snapshots, and loading a snapshot if the leader no longer has
//! the records.
//!
//! 1. The leader names a snapshot in a fetch response.
//! 2. The follower fetches its chunks and writes them to a partial file. Its log stays as it is,
//!    because until the snapshot is complete, the log is its only copy of what it has acknowledged.
//! 3. The complete snapshot replaces the log on disk.
//! 4. The state in memory is reset to the snapshot.
//!
//! A change of leader before step 3 deletes the partial file: the snapshots of two leaders can
//! differ in their bytes. Between steps 3 and 4 the node neither fetches nor campaigns.

use quorate_types::{Epoch, ErrorCode, KRaftVersion, Offset, OffsetAndEpoch, VoterSet};

use crate::explain::{explain, format_voters};
use crate::request_manager::{Peer, RequestKind};
use crate::responses::is_valid_offset;
use crate::role::{PartialSnapshot, RoleState};
use crate::rpc::{
    FetchSnapshotRequest, FetchSnapshotResponse, PeerFetchSnapshotResponse, Request, Response,
};
use crate::{DiskOp, Raft, RaftOutput, RequestId};

impl<P> Raft<P> {
    pub(crate) fn on_fetch_snapshot(&mut self, from: RequestId, fetch: &FetchSnapshotRequest) {
        let (size, position) = match self.check_fetch_snapshot(fetch) {
            Ok(size_and_position) => size_and_position,
            Err(error) => {
                explain!(self, "refused byte {} of snapshot {}: {error}", fetch.position, fetch.id);
                return self.respond_with_error(
                    from,
                    &Request::FetchSnapshot(fetch.clone()),
                    error,
                );
            }
        };

        // A voter sends no Fetch while it loads a snapshot, which can outlast check-quorum.
        self.record_contact(fetch.replica);

        let requested_bytes = u32::try_from(fetch.max_bytes).unwrap_or(0);
        let response = FetchSnapshotResponse {
            error: ErrorCode::None,
            leadership: self.leadership(),
            id: fetch.id,
            size,
            position,
            max_bytes: requested_bytes.min(self.config.max_snapshot_fetch_bytes),
        };
        self.respond(from, Response::FetchSnapshot(response));
    }

    /// Returns the size of the requested snapshot and the position in it.
    fn check_fetch_snapshot(&self, fetch: &FetchSnapshotRequest) -> Result<(u64, u64), ErrorCode> {
        self.check_fetcher(fetch.epoch, fetch.replica)?;

        let size = self.log.snapshot_size(fetch.id).ok_or(ErrorCode::SnapshotNotFound)?;
        match u64::try_from(fetch.position) {
            // An empty snapshot has one empty chunk.
            Ok(position) if position < size.max(1) => Ok((size, position)),
            _ => Err(ErrorCode::PositionOutOfRange),
        }
    }

    /// The leader no longer has the records after the end of this log and names a snapshot.
    pub(crate) fn on_snapshot_offered(&mut self, peer: Peer, id: OffsetAndEpoch) {
        if let Err(reason) = self.check_offered_snapshot(id) {
            explain!(self, "not loading the leader's snapshot {id}: {reason}");
            return self.back_off(peer);
        }

        let own = self.log.end_offset_and_epoch();
        explain!(self, "fetching the snapshot {id}, which the leader offers for a log at {own}");
        self.on_leader_contact();
        if let RoleState::Follower(follower) = &mut self.role {
            follower.partial_snapshot = Some(PartialSnapshot::new(id));
        }
    }

    fn check_offered_snapshot(&self, id: OffsetAndEpoch) -> Result<(), &'static str> {
        if id.offset <= Offset::ZERO || !is_valid_offset(id.offset) || id.epoch <= Epoch(0) {
            return Err("its id is out of range");
        }

        // No log contains a record of a future epoch. Such a snapshot would win every comparison of
        // logs.
        if id.epoch > self.election.epoch {
            return Err("its epoch has not begun");
        }

        // The snapshot replaces the whole log, so it would remove committed records. Unlike a
        // divergence, an old snapshot does not show that the leader lacks them, so this is not
        // fatal.
        if Some(id.offset) < self.high_watermark {
            return Err("it ends below the high watermark");
        }

        // Epochs never decrease along a log, so such a snapshot lacks committed records.
        let committed = self.high_watermark.unwrap_or_default();
        if let Some(epoch) = self.epoch_before(committed)
            && ((id.offset > committed && id.epoch < epoch)
                || (id.offset == committed && id.epoch != epoch))
        {
            return Err("its epoch contradicts the committed records");
        }

        if self.log.snapshot_size(id).is_some() {
            return Err("this node has it already");
        }
        Ok(())
    }

    pub(crate) fn send_fetch_snapshot(&mut self, leader: Peer, partial: PartialSnapshot) {
        // Otherwise a network that is faster than the disk would fill the memory with chunks.
        if !self.disk.is_durable(partial.last_seq) {
            return;
        }

        let request = FetchSnapshotRequest {
            replica: Some(self.config.local),
            epoch: self.election.epoch,
            id: partial.id,
            position: i64::try_from(partial.position).unwrap_or(i64::MAX),
            max_bytes: i32::try_from(self.config.max_snapshot_fetch_bytes).unwrap_or(i32::MAX),
        };
        let kind = RequestKind::FetchSnapshot { id: partial.id, position: partial.position };
        self.send_request(leader, kind, Request::FetchSnapshot(request));
    }

    /// Handles a chunk, or the error that the leader no longer has the snapshot.
    pub(crate) fn on_fetch_snapshot_response(
        &mut self,
        peer: Peer,
        id: OffsetAndEpoch,
        position: u64,
        response: PeerFetchSnapshotResponse<P>,
    ) {
        let RoleState::Follower(follower) = &mut self.role else {
            return;
        };
        let requested = follower
            .partial_snapshot
            .filter(|partial| partial.id == id && partial.position == position);
        let Some(requested) = requested else {
            return;
        };

        // The leader deletes old snapshots at any time. The next fetch names a newer snapshot.
        let is_rewritten = position > 0 && u64::try_from(response.size) != Ok(requested.size);
        if response.error == ErrorCode::SnapshotNotFound || response.id != id || is_rewritten {
            let partial = follower.partial_snapshot.take();
            explain!(self, "dropping the snapshot {id}: the leader no longer serves it");
            self.drop_partial_snapshot(partial);
            self.on_leader_contact();
            return self.back_off(peer);
        }

        let Some(end) = chunk_end(position, &response) else {
            return self.back_off(peer);
        };
        let size = response.size.unsigned_abs();
        let is_last = end == size;
        self.on_leader_contact();

        let chunk = DiskOp::SnapshotChunk { id, position, payload: response.payload };
        let received =
            PartialSnapshot { id, position: end, size, last_seq: self.submit_disk_op(chunk) };
        if let RoleState::Follower(follower) = &mut self.role {
            follower.partial_snapshot = if is_last { None } else { Some(received) };
        }

        if is_last {
            let last_seq = self.submit_disk_op(DiskOp::InstallSnapshot { id });
            self.log.add_install_op(last_seq);
            self.installing = Some(PartialSnapshot { last_seq, ..received });
        }
    }

    /// The snapshot has replaced the log on disk. Resets the log in memory.
    pub(crate) fn reset_to_snapshot(
        &mut self,
        id: OffsetAndEpoch,
        size: u64,
        voters: Option<VoterSet>,
        version: KRaftVersion,
    ) {
        self.installing = None;

        // The paper keeps matching records after a snapshot (Raft, 7). Dropping the whole log loses
        // no needed record here: the leader offers a snapshot only to a log that ends or diverges
        // before the snapshot's end.
        self.log.reset_to_snapshot(id, size);
        self.voter_set_history.reset_to_snapshot(id.offset, voters, version);
        let voters = self.voters();
        explain!(self, "the snapshot {id} has replaced the log; voters {}", format_voters(voters));

        // A snapshot contains only committed records (Raft, 7).
        self.push_output(RaftOutput::LoadSnapshot { snapshot: id });
        self.raise_high_watermark(id.offset);
    }

    /// The role has changed. One stall of a long transfer starts a pre-vote, which leads back to
    /// the same leader. On a link with such stalls, a transfer that started again might never end.
    pub(crate) fn resume_or_drop_paused_snapshot(&mut self) {
        let Some((election, partial)) = self.paused_snapshot.take() else {
            return;
        };
        match &mut self.role {
            RoleState::Follower(follower) if election == self.election => {
                follower.partial_snapshot = Some(partial)
            }
            _ => self.drop_partial_snapshot(Some(partial)),
        }
    }

    /// Deletes the partial file of a snapshot.
    pub(crate) fn drop_partial_snapshot(&mut self, partial: Option<PartialSnapshot>) {
        if let Some(PartialSnapshot { id, position, .. }) = partial
            && position > 0
        {
            self.submit_disk_op(DiskOp::DropSnapshot { id });
        }
    }
}

/// The end of the chunk in a response. `None` unless the chunk starts at `position`, makes
/// progress, and lies within the snapshot.
fn chunk_end<P>(position: u64, response: &PeerFetchSnapshotResponse<P>) -> Option<u64> {
    if u64::try_from(response.position) != Ok(position) || (response.len == 0 && response.size > 0)
    {
        return None;
    }

    let size = u64::try_from(response.size).ok()?;
    position.checked_add(response.len).filter(|end| *end <= size)
}
