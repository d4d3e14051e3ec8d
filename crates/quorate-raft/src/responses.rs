//! Responses of peers, and the epochs and leaders that peers report.
//!
//! The epoch, leader and error of a response are handled first, in this order:
//!
//! 1. A response with an older epoch changes neither epoch nor leader. Such a response to a
//!    pre-vote counts as a denial.
//! 2. A larger epoch is adopted (Raft, 5.1).
//! 3. A new leader is followed, and the response is used if it has no error.
//! 4. Any other error starts a backoff.
//!
//! Kafka ends its process if a response contradicts its state, such as a second leader in an epoch.
//! This node continues, because a peer must not be able to stop it that way.

use std::fmt::Display;

use quorate_types::{Endpoint, Epoch, ErrorCode, NodeId, Offset};

use crate::explain::explain;
use crate::request_manager::{Peer, PendingRequest, RequestKind};
use crate::role::RoleState;
use crate::rpc::{LeaderAndEpoch, PeerResponse};
use crate::{OutboundId, Raft, RpcError};

impl<P> Raft<P> {
    /// Fails the requests whose timeouts have passed. Otherwise a lost message would block all
    /// further requests to its peer.
    pub(crate) fn expire_requests(&mut self) {
        while let Some((expires_at, call)) = self.requests.next_expiry()
            && expires_at <= self.now
        {
            self.on_response(call, Err(RpcError::TimedOut));
        }
    }

    pub(crate) fn on_response(
        &mut self,
        call: OutboundId,
        result: Result<PeerResponse<P>, RpcError>,
    ) {
        let Some(pending) = self.requests.remove_request(call) else {
            return;
        };

        if self.is_failed() {
            return self.on_response_after_failure(pending, result.is_ok());
        }

        // A probe belongs to no role.
        if let RequestKind::IdentityProbe { revision } = pending.kind {
            return self.on_identity_probe_result(revision, result);
        }
        if let RequestKind::NewAddressProbe { voter, serial } = pending.kind {
            return self.on_new_address_probe_result(voter, serial, result);
        }
        if pending.kind == RequestKind::AddressProbe {
            return self.on_address_probe_result(result);
        }

        if pending.kind == RequestKind::LeaderSearch && pending.is_from_current_role {
            return self.on_leader_search_result(pending.peer, result);
        }

        // A response to an earlier role is stale: a vote would count for another campaign, and
        // records could come from a deposed leader. Only a larger epoch in it is still news.
        if !pending.is_from_current_role {
            if let Ok(response) = result
                && let Some(leadership) = response.leadership()
                && leadership.epoch > self.election.epoch
            {
                self.update_leadership(leadership, pending.peer);
            }
            return;
        }

        match result {
            Ok(response) => self.on_current_response(pending, response),
            Err(error) => self.on_request_failed(pending, error),
        }

        // The earlier fetch may be lost, and later responses would keep postponing its timeout.
        if pending.kind == RequestKind::PipelinedFetch && self.requests.has_fetch_before(call) {
            self.close_window("a response has overtaken an earlier response");
        }
    }

    /// After a failure, a response only decides whether EndQuorumEpoch is sent again. Its epoch is
    /// not adopted, because it could not be saved.
    fn on_response_after_failure(&mut self, pending: PendingRequest, has_response: bool) {
        if !matches!((pending.peer, &self.role), (Peer::Node(_), RoleState::Resigned(_))) {
            return;
        }

        if !has_response {
            self.back_off(pending.peer);
        } else if pending.kind == RequestKind::EndQuorumEpoch {
            self.on_end_quorum_epoch_response(pending.peer);
        }
    }

    fn on_request_failed(&mut self, pending: PendingRequest, error: RpcError) {
        self.back_off(pending.peer);
        self.end_lease_if_leader(pending.peer, error);

        let unsupported = matches!(
            error,
            RpcError::Unsupported | RpcError::Refused(ErrorCode::UnsupportedVersion)
        );
        match pending.kind {
            RequestKind::PreVote if unsupported => self.on_pre_vote_unsupported(pending.peer),
            RequestKind::UpdateVoter if unsupported => self.on_update_voter_response(true),
            RequestKind::ApiVersions { voter } => self.on_api_versions_response(voter, None),
            _ => {}
        }
    }

    fn on_current_response(&mut self, pending: PendingRequest, response: PeerResponse<P>) {
        self.detect_leader_with_same_id(&response);

        if let Some(leadership) = response.leadership()
            && !self.handle_common_response(pending, response.error(), leadership)
        {
            return;
        }

        match (pending.kind, response) {
            (RequestKind::PreVote | RequestKind::Vote, PeerResponse::Vote(response)) => {
                self.on_vote_response(pending.peer, pending.kind, &response);
            }
            (RequestKind::BeginQuorumEpoch { read }, PeerResponse::BeginQuorumEpoch(_)) => {
                if let Peer::Node(voter) = pending.peer {
                    self.on_begin_quorum_epoch_response(voter, read);
                    self.postpone_resignation(voter);
                }
            }
            (RequestKind::EndQuorumEpoch, PeerResponse::EndQuorumEpoch(_)) => {
                self.on_end_quorum_epoch_response(pending.peer)
            }
            (RequestKind::Fetch { offset, sent_at }, PeerResponse::Fetch(response)) => {
                self.on_fetch_response(pending.peer, offset, sent_at, response);
            }
            (RequestKind::PipelinedFetch, PeerResponse::Fetch(response))
                if self.is_from_followed_leader(&response) =>
            {
                self.on_pipelined_response(pending.peer, response);
            }
            (
                RequestKind::FetchSnapshot { id, position },
                PeerResponse::FetchSnapshot(response),
            ) => {
                self.on_fetch_snapshot_response(pending.peer, id, position, response);
            }
            (RequestKind::UpdateVoter, PeerResponse::UpdateVoter(response)) => {
                self.on_update_voter_response(response.error == ErrorCode::None);
            }
            // The log shows whether this node has joined. Until then it retries the request.
            (RequestKind::AddVoter, PeerResponse::AddVoter(response))
            | (RequestKind::RemoveVoter, PeerResponse::RemoveVoter(response)) => {
                if response.error != ErrorCode::None {
                    let reason = response.message.as_deref().unwrap_or_default();
                    explain!(self, "the request to join fails with {}. {reason}", response.error);
                }
            }
            (RequestKind::ApiVersions { voter }, PeerResponse::ApiVersions(response)) => {
                let usable = response.error == ErrorCode::None;
                self.on_api_versions_response(voter, usable.then_some(response.kraft_versions));
            }
            // The response has another type than the request, or another sender.
            _ => self.back_off(pending.peer),
        }
    }

    /// Updates the epoch and leader from a response. Returns whether the rest of the response may
    /// be used.
    fn handle_common_response(
        &mut self,
        pending: PendingRequest,
        error: ErrorCode,
        leadership: &LeaderAndEpoch,
    ) -> bool {
        let PendingRequest { peer, kind, .. } = pending;

        if leadership.epoch < self.election.epoch || error == ErrorCode::UnknownLeaderEpoch {
            self.on_request_rejected(pending, error, leadership.epoch);

            // A voter with a live leader keeps its smaller epoch. That counts as a denial. This
            // node rejoins after its response to BeginQuorumEpoch has made that leader step down.
            if kind == RequestKind::PreVote {
                self.record_vote(peer, kind, false);
            }
            return false;
        }

        // A leader that has resigned responds like this, possibly before its EndQuorumEpoch
        // arrives.
        let is_ahead = leadership.epoch > self.election.epoch;
        let does_not_lead =
            matches!(error, ErrorCode::NotLeaderOrFollower | ErrorCode::BrokerNotAvailable);
        if does_not_lead && !is_ahead && self.is_known_leader(peer) {
            self.on_leader_resigned();
        }

        // After a redirection that tells something new, the next request goes out at once.
        let has_changed = self.update_leadership(leadership, peer);
        let is_redirection =
            matches!(error, ErrorCode::FencedLeaderEpoch | ErrorCode::NotLeaderOrFollower);
        if is_ahead || is_redirection {
            if !has_changed {
                self.on_request_rejected(pending, error, leadership.epoch);
            }
            return false;
        }

        // These errors are regular results, which the handlers of their requests act on.
        let is_expected = match kind {
            RequestKind::FetchSnapshot { .. } => error == ErrorCode::SnapshotNotFound,
            RequestKind::UpdateVoter => error == ErrorCode::UnsupportedVersion,
            _ => false,
        };
        if error != ErrorCode::None && !is_expected {
            self.on_request_rejected(pending, error, leadership.epoch);
            return false;
        }
        true
    }

    /// Starts the backoff of a peer whose response in `epoch` cannot be used. A leader that rejects
    /// a fetch loses its lease.
    fn on_request_rejected(&mut self, pending: PendingRequest, error: ErrorCode, epoch: Epoch) {
        let PendingRequest { peer, kind, .. } = pending;
        self.back_off(peer);

        if kind.is_fetch() {
            self.end_lease_if_leader(peer, format_args!("{error} in epoch {epoch}"));
        } else if matches!(kind, RequestKind::PreVote | RequestKind::Vote) {
            explain!(self, "{peer} has responded to {kind:?} in epoch {epoch}, with error {error}");
        }
    }

    /// Ends the lease if the peer whose request has failed is the leader. The leader may be gone,
    /// and then its successor must not be denied.
    fn end_lease_if_leader(&mut self, peer: Peer, failure: impl Display) {
        if !self.is_known_leader(peer) {
            return;
        }

        if self.has_live_leader() {
            explain!(self, "the leader's lease ends: a request to {peer} has failed: {failure}");
        }
        self.end_leader_lease();
    }

    /// Adopts the epoch and leader that `source` reports if they are newer. Returns whether this
    /// node has entered a new epoch or follows a new leader.
    pub(crate) fn update_leadership(
        &mut self,
        theirs: &LeaderAndEpoch,
        source: impl Display,
    ) -> bool {
        let epoch = theirs.epoch;
        let endpoints = &theirs.endpoints;

        if epoch == self.election.epoch {
            return theirs.leader.is_some_and(|id| self.update_leader(id, endpoints, source));
        }
        if epoch < self.election.epoch {
            return false;
        }
        if !self.is_newer_epoch(epoch) {
            explain!(self, "ignored epoch {epoch} of {source}: it is implausibly far ahead");
            return false;
        }

        match theirs.leader {
            Some(leader) if self.can_follow(leader, endpoints) => {
                let reason = format_args!("{source} reports a larger epoch with leader {leader}");
                self.become_follower(epoch, leader, endpoints.clone(), reason);
            }
            leader => {
                let reason =
                    format_args!("{source} reports a larger epoch, but no leader to follow");
                self.become_unattached(epoch, leader, reason);
            }
        }
        true
    }

    /// Updates the leader of the current epoch. Returns whether this node follows a new leader.
    ///
    /// An epoch has one leader, so of two different reports one is forged. While the known leader
    /// responds, no peer can replace it or its address. Otherwise the latest report is used, so
    /// that a forged report that came first does not hide the real leader.
    fn update_leader(
        &mut self,
        leader: NodeId,
        endpoints: &[Endpoint],
        source: impl Display,
    ) -> bool {
        // A resigned leader knows who has led this epoch, and no report makes this node the leader.
        let known = self.election.leader;
        let has_led = matches!(self.role, RoleState::Resigned(_));
        if self.has_live_leader() || has_led || leader == self.config.local.id {
            if known != Some(leader) {
                explain!(self, "ignored leader {leader} of {source}: this node knows otherwise");
            }
            return false;
        }

        // A Prospective voter has given up on this leader. That other voters still name it must not
        // end the campaign, which their votes decide.
        let knows_leader = matches!(self.role, RoleState::Follower(_) | RoleState::Prospective(_));
        if knows_leader && known == Some(leader) {
            self.update_leader_endpoints(endpoints);
            return false;
        }

        if self.can_follow(leader, endpoints) {
            let reason = format_args!("{source} reports leader {leader}");
            self.become_follower(self.election.epoch, leader, endpoints.to_vec(), reason);
            return true;
        }

        // The leader cannot be reached yet, but its id shows that the election of this epoch is
        // over.
        if known.is_none() {
            explain!(self, "{source} reports leader {leader}, but no endpoint of it is known");
            self.election.leader = Some(leader);
            self.save_election();
        }
        false
    }

    /// BeginQuorumEpoch lists all endpoints of the leader, but a response has only the endpoint on
    /// its own listener. The clients of the other listeners still need theirs.
    fn update_leader_endpoints(&mut self, reported: &[Endpoint]) {
        if let [single] = reported
            && let Some(known) =
                self.leader_endpoints.iter_mut().find(|known| known.name == single.name)
        {
            known.clone_from(single);
        } else if !reported.is_empty() {
            self.leader_endpoints = reported.to_vec();
        }
    }

    /// Whether the epoch is larger than the current one and valid.
    pub(crate) fn is_newer_epoch(&self, epoch: Epoch) -> bool {
        epoch > self.election.epoch && is_epoch_jump_allowed(self.election.epoch, epoch)
    }

    /// Whether the leader is another node, and its address is known.
    pub(crate) fn can_follow(&self, leader: NodeId, endpoints: &[Endpoint]) -> bool {
        leader != self.config.local.id && self.has_leader_endpoint(leader, endpoints)
    }

    pub(crate) fn is_known_leader(&self, peer: Peer) -> bool {
        matches!((peer, self.election.leader), (Peer::Node(id), Some(leader)) if id == leader)
    }

    /// Whether an endpoint of the leader is known.
    pub(crate) fn has_leader_endpoint(&self, leader: NodeId, endpoints: &[Endpoint]) -> bool {
        !endpoints.is_empty() || self.voters().contains_id(leader)
    }
}

/// Whether an epoch can be the result of elections. The largest numbers are invalid, so that
/// `Epoch::next` cannot overflow.
pub(crate) fn is_valid_epoch(epoch: Epoch) -> bool {
    epoch <= Epoch(i32::MAX / 4 * 3)
}

/// Whether a peer can be in that epoch. An epoch in the upper half of the range is only accepted if
/// it is close to the own epoch, so that no single forged request can exhaust the epochs.
fn is_epoch_jump_allowed(own: Epoch, theirs: Epoch) -> bool {
    const MAX_EPOCH_JUMP: i32 = 1024;
    theirs.0 <= i32::MAX / 2
        || (is_valid_epoch(theirs) && theirs.0.saturating_sub(own.0) <= MAX_EPOCH_JUMP)
}

/// Whether an offset can be the result of appends. The limit avoids overflows.
pub(crate) fn is_valid_offset(offset: Offset) -> bool {
    (Offset::ZERO..=Offset(i64::MAX / 2)).contains(&offset)
}
