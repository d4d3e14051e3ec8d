//! Completes a response with the records or the snapshot chunk that the driver reads.

use std::ops::Range;

use quorate_types::{ErrorCode, Offset};

use crate::RaftBatch;
use crate::rpc::{
    FetchResponse, FetchResult, FetchSnapshotResponse, PeerFetchResponse,
    PeerFetchSnapshotResponse, PeerResponse, Response,
};

/// The driver may offer its whole log, of which only the start is sent.
const MAX_RESERVED_BATCHES: usize = 4096;

impl Response {
    /// Adds the records or the snapshot chunk, and returns the message to send to the peer. Returns
    /// `None` for DescribeQuorum and TransferLeader, whose responses go to clients.
    ///
    /// `read_log` returns the batches from the start of the given range on, each with the number of
    /// bytes that it occupies in a message. This method takes as many batches as fit into
    /// [`max_fetch_bytes`](crate::Config::max_fetch_bytes), and at least one. So return an iterator
    /// that reads lazily.
    ///
    /// `read_snapshot` returns the length and the bytes of the chunk that starts at `position` and
    /// has at most `max_bytes`. If the snapshot does not exist, return an empty chunk. The follower
    /// then asks for the latest snapshot.
    ///
    /// Call this method before you execute later disk operations. If you read the log afterwards,
    /// return no batches if the node has lost its leadership in the meantime, because another
    /// leader may have replaced them.
    pub fn into_peer_response<P, I: IntoIterator<Item = (u64, RaftBatch<P>)>>(
        self,
        read_log: impl FnOnce(Range<Offset>) -> I,
        read_snapshot: impl FnOnce(&FetchSnapshotResponse) -> (u64, P),
    ) -> Option<PeerResponse<P>> {
        Some(match self {
            Response::Vote(response) => PeerResponse::Vote(response),
            Response::BeginQuorumEpoch(response) => PeerResponse::BeginQuorumEpoch(response),
            Response::EndQuorumEpoch(response) => PeerResponse::EndQuorumEpoch(response),
            Response::UpdateVoter(response) => PeerResponse::UpdateVoter(response),
            Response::AddVoter(response) => PeerResponse::AddVoter(response),
            Response::RemoveVoter(response) => PeerResponse::RemoveVoter(response),
            Response::ApiVersions(response) => PeerResponse::ApiVersions(response),
            Response::DescribeQuorum(_) | Response::TransferLeader(_) => return None,

            Response::Fetch(response) => PeerResponse::Fetch(response.with_records(read_log)),
            Response::FetchSnapshot(response) => {
                let (len, payload) = read_snapshot(&response);
                PeerResponse::FetchSnapshot(response.with_chunk(len, payload))
            }
        })
    }
}

impl FetchResponse {
    fn with_records<P, I: IntoIterator<Item = (u64, RaftBatch<P>)>>(
        self,
        read_log: impl FnOnce(Range<Offset>) -> I,
    ) -> PeerFetchResponse<P> {
        let body = match &self.body {
            FetchResult::Records(range) => {
                FetchResult::Records(self.select_batches(range, read_log(range.clone())))
            }
            FetchResult::Nothing => FetchResult::Nothing,
            FetchResult::Diverging(end) => FetchResult::Diverging(*end),
            FetchResult::Snapshot(id) => FetchResult::Snapshot(*id),
        };

        let FetchResponse { error, leadership, high_watermark, max_window, .. } = self;
        PeerFetchResponse {
            error,
            leadership,
            high_watermark,
            max_window,
            body,
            has_damaged_batch: false,
        }
    }

    fn select_batches<P>(
        &self,
        range: &Range<Offset>,
        batches: impl IntoIterator<Item = (u64, RaftBatch<P>)>,
    ) -> Vec<RaftBatch<P>> {
        let batches = batches.into_iter();
        let mut selected = Vec::with_capacity(batches.size_hint().0.min(MAX_RESERVED_BATCHES));
        let mut total_bytes = 0u64;

        // A driver may read whole segments or pages, which begin before the range.
        for (bytes, batch) in batches.skip_while(|(_, batch)| batch.end <= range.start) {
            // The log is read after Raft has decided, and may have a new leader by now.
            if batch.base >= range.end || batch.epoch > self.leadership.epoch {
                break;
            }

            // The first batch is sent whatever its size, or the follower could never pass it.
            total_bytes = total_bytes.saturating_add(bytes);
            if total_bytes > u64::from(self.max_bytes) && !selected.is_empty() {
                break;
            }
            selected.push(batch);
        }

        if selected.first().is_some_and(|first| first.base != range.start) {
            tracing::warn!(
                target: "quorate.quorum",
                "a follower needs offset {}, where no batch starts: a deletion has not been \
                 reported, or a snapshot ends within a batch",
                range.start
            );
        }
        selected
    }
}

impl FetchSnapshotResponse {
    fn with_chunk<P>(self, len: u64, payload: P) -> PeerFetchSnapshotResponse<P> {
        let FetchSnapshotResponse { mut error, leadership, id, size, position, .. } = self;

        // Without an error, the follower would request the same chunk forever.
        let remaining = size.saturating_sub(position);
        if error == ErrorCode::None && (len > remaining || (len == 0 && remaining > 0)) {
            tracing::warn!(
                target: "quorate.quorum",
                "snapshot {id} has {len} bytes at position {position}: it has been deleted, or \
                 its reported size of {size} bytes is wrong"
            );
            error = ErrorCode::SnapshotNotFound;
        }

        let size = size as i64;
        let position = position as i64;
        PeerFetchSnapshotResponse { error, leadership, id, size, position, len, payload }
    }
}
