//! Invariant: a vote is durable before it is sent.
//!
//! The votes are read from the frames that leave a node.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::{ApiKey, Request, RequestHeader, Response};
use quorate_types::{Epoch, NodeId};

use super::one_vote_per_epoch::OneVote;
use crate::net::ConnectionId;
use crate::violation::{CheckResult, InvariantViolation};

/// A request for a vote.
#[derive(Debug)]
struct PendingVote {
    api_version: i16,
    epoch: Epoch,
    candidate: NodeId,
}

/// The requests for votes without a response.
#[derive(Debug, Default)]
pub(super) struct SentVotes {
    pending: BTreeMap<(ConnectionId, i32), PendingVote>,
}

impl SentVotes {
    /// A request is sent over a connection.
    pub(super) fn on_request_sent(&mut self, connection: ConnectionId, frame: &Bytes) {
        let vote = ApiKey::Vote.code();
        if frame.first_chunk::<2>() != Some(&vote.to_be_bytes()) {
            return;
        }
        let mut reader = Reader::from_shared(frame);
        let Ok(header) = RequestHeader::read_from(&mut reader) else {
            return;
        };
        let version = header.api_version;
        let Ok(Request::Vote(vote)) = Request::decode(ApiKey::Vote, version, &mut reader) else {
            return;
        };
        let mut partitions = vote.topics.iter().flat_map(|topic| &topic.partitions);
        if let Some(partition) = partitions.next().filter(|partition| !partition.pre_vote) {
            let pending = PendingVote {
                api_version: version,
                epoch: Epoch(partition.replica_epoch),
                candidate: NodeId(partition.replica_id),
            };
            self.pending.insert((connection, header.correlation_id), pending);
        }
    }

    /// A voter sends a response.
    pub(super) fn on_response_sent(
        &mut self,
        id: NodeId,
        connection: ConnectionId,
        frame: &Bytes,
        votes: &OneVote,
    ) -> CheckResult {
        let Some(correlation) = frame.first_chunk::<4>().map(|bytes| i32::from_be_bytes(*bytes))
        else {
            return Ok(());
        };
        let Some(pending) = self.pending.remove(&(connection, correlation)) else {
            return Ok(());
        };

        let response = Response::from_frame(ApiKey::Vote, pending.api_version, correlation, frame);
        let Ok(Response::Vote(response)) = response else {
            return Ok(());
        };

        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let granted = partitions.any(|partition| partition.vote_granted);
        let PendingVote { epoch, candidate, .. } = pending;
        if granted && votes.vote_of(id, epoch) != Some(candidate) {
            let detail = format!("{id} grants its vote in epoch {epoch} to {candidate}");
            return Err(InvariantViolation::new("a vote is durable before it is sent", detail));
        }
        Ok(())
    }
}
