//! FetchSnapshot: serving snapshots, and loading one if the leader no longer has the records.
//!
//! The steps of loading: (1) the leader names a snapshot in a fetch response; (2) chunks are
//! fetched and written to a partial file; (3) the complete snapshot replaces the log on disk; (4)
//! the state in memory is reset to it. A change of leader before (3) deletes the partial file.
//! Between (3) and (4) the node neither fetches nor campaigns.

use quorate_types::{Epoch, ErrorCode, KRaftVersion, Offset, OffsetAndEpoch, VoterSet};

use crate::request_manager::{Peer, RequestKind};
use crate::responses::is_valid_offset;
use crate::role::{PartialSnapshot, RoleState};
use crate::rpc::{
    FetchSnapshotRequest, FetchSnapshotResponse, PeerFetchSnapshotResponse, Request, Response,
};
use crate::{DiskOp, Output, Raft, RequestId};

impl<P> Raft<P> {
    /// Handles FetchSnapshot. In order: (1) this node does not lead that epoch; (2) the snapshot
    /// does not exist; (3) the position is not in it.
    pub(crate) fn on_fetch_snapshot(&mut self, from: RequestId, fetch: &FetchSnapshotRequest) {
        let checked = self.check_is_leader(Some(fetch.epoch)).and_then(|()| {
            if fetch.replica.is_some_and(|key| key.id == self.config.local.id) {
                return Err(ErrorCode::UnknownServerError);
            }
            self.check_snapshot_position(fetch)
        });
        match checked {
            Ok((size, position)) => {
                self.record_contact(fetch.replica);
                let response = FetchSnapshotResponse {
                    error: ErrorCode::None,
                    leadership: self.leadership(),
                    id: fetch.id,
                    size,
                    position,
                    max_bytes: u32::try_from(fetch.max_bytes)
                        .unwrap_or(0)
                        .min(self.config.max_snapshot_fetch_bytes),
                };
                self.respond(from, Response::FetchSnapshot(response));
            }
            Err(error) => {
                self.respond_with_error(from, &Request::FetchSnapshot(fetch.clone()), error)
            }
        }
    }

    fn check_snapshot_position(
        &self,
        fetch: &FetchSnapshotRequest,
    ) -> Result<(u64, u64), ErrorCode> {
        let size = self.log.snapshot_size(fetch.id);
        let size = size.ok_or(ErrorCode::SnapshotNotFound)?;
        match u64::try_from(fetch.position) {
            Ok(position) if position < size => Ok((size, position)),
            _ => Err(ErrorCode::PositionOutOfRange),
        }
    }

    /// The leader no longer has the records after the end of this log and names a snapshot.
    pub(crate) fn on_snapshot_offered(&mut self, peer: Peer, id: OffsetAndEpoch) {
        let sane = id.offset > Offset::ZERO && is_valid_offset(id.offset) && id.epoch > Epoch(0);
        let behind = self.high_watermark.is_some_and(|known| id.offset < known);
        if !sane || behind || self.log.snapshot_size(id).is_some() {
            return self.back_off(peer);
        }
        self.on_leader_contact();
        if let RoleState::Follower(follower) = &mut self.role {
            follower.partial_snapshot = Some(PartialSnapshot::new(id));
        }
    }

    pub(crate) fn send_fetch_snapshot(&mut self, leader: Peer, partial: PartialSnapshot) {
        if !self.disk.is_durable(partial.last_chunk_seq) {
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
        let asked = |partial: &PartialSnapshot| partial.id == id && partial.position == position;
        if !follower.partial_snapshot.as_ref().is_some_and(asked) {
            return;
        }
        if response.error == ErrorCode::SnapshotNotFound || response.id != id {
            let partial = follower.partial_snapshot.take();
            self.drop_partial_snapshot(partial);
            self.on_leader_contact();
            return self.back_off(peer);
        }
        let end = position.checked_add(response.len);
        let size = u64::try_from(response.size).ok();
        let fits =
            i64::try_from(position) == Ok(response.position) && response.len > 0 && end <= size;
        let (Some(end), true) = (end, fits) else {
            return self.back_off(peer);
        };
        self.on_leader_contact();
        let written =
            self.submit_disk_op(DiskOp::SnapshotChunk { id, position, payload: response.payload });
        let last = Some(end) == size;
        let partial =
            (!last).then_some(PartialSnapshot { id, position: end, last_chunk_seq: written });
        if let RoleState::Follower(follower) = &mut self.role {
            follower.partial_snapshot = partial;
        }
        if last {
            let seq = self.submit_disk_op(DiskOp::InstallSnapshot { id });
            self.log.add_install_op(seq);
            self.installing = Some(id);
        }
    }

    /// The snapshot has replaced the log on disk. Resets the log in memory.
    pub(crate) fn on_snapshot_installed(
        &mut self,
        id: OffsetAndEpoch,
        size: u64,
        voters: Option<VoterSet>,
        version: KRaftVersion,
    ) {
        if self.installing != Some(id) {
            return;
        }
        self.installing = None;
        self.log.reset_to_snapshot(id, size);
        self.voter_set_history.reset_to_snapshot(id.offset, voters, version);
        self.push_output(Output::LoadSnapshot { snapshot: id });
        self.raise_high_watermark(id.offset);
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
