//! Elections: granting and requesting votes, election timeouts, and the beginnings and ends of
//! epochs.

use std::time::Duration;

use quorate_types::{Endpoint, Epoch, ErrorCode, MonoTime, NodeId, ReplicaKey};

use crate::request_manager::{Peer, RequestKind};
use crate::responses::is_valid_epoch;
use crate::role::{Role, RoleState};
use crate::rpc::{
    BeginQuorumEpochRequest, EndQuorumEpochRequest, LeaderAndEpoch, QuorumEpochResponse, Request,
    Response, VoteRequest, VoteResponse,
};
use crate::{Raft, RequestId};

impl<P> Raft<P> {
    /// Handles a Vote request. In order: (1) invalid numbers; (2) a stale epoch; (3) an invalid
    /// candidate; (4) another addressee; (5) a larger epoch is adopted unless there is a live
    /// leader; (6) the vote, which is durable before the response is sent.
    pub(crate) fn on_vote(&mut self, from: RequestId, vote: &VoteRequest) {
        let (error, granted) = match self.check_vote_request(vote) {
            Err(error) => (error, false),
            Ok(()) => {
                let keeps_epoch = self.has_live_leader();
                if self.is_newer_epoch(vote.epoch) && !keeps_epoch {
                    self.become_unattached(vote.epoch, None);
                }
                let granted = self.can_grant_vote(vote);
                if granted && !vote.pre_vote {
                    self.grant_vote(vote.candidate);
                }
                (ErrorCode::None, granted)
            }
        };
        let leadership = self.leadership();
        let response = VoteResponse { error, leadership, granted };
        self.respond(from, Response::Vote(response));
    }

    fn check_vote_request(&self, vote: &VoteRequest) -> Result<(), ErrorCode> {
        let last_epoch_possible = if vote.pre_vote {
            vote.last.epoch <= vote.epoch
        } else {
            vote.last.epoch < vote.epoch
        };
        let possible = last_epoch_possible && is_valid_epoch(vote.epoch);
        if vote.last.offset.0 < 0 || vote.last.epoch < Epoch(0) || !possible {
            return Err(ErrorCode::InvalidRequest);
        }
        if vote.epoch < self.election.epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if vote.candidate.id < NodeId(0) {
            return Err(ErrorCode::InvalidRequest);
        }
        if !self.is_valid_voter_key(vote.voter) {
            return Err(ErrorCode::InvalidVoterKey);
        }
        Ok(())
    }

    /// Whether the candidate gets the vote in the current state. The log is compared again for a
    /// candidate that already has the vote, because an earlier request may have been forged.
    fn can_grant_vote(&self, vote: &VoteRequest) -> bool {
        if vote.candidate.id == self.config.local.id || vote.epoch > self.election.epoch {
            return false;
        }
        let up_to_date = vote.last >= self.log.end_offset_and_epoch();
        if vote.pre_vote {
            return up_to_date && !self.has_live_leader();
        }
        let free = match (&self.role, self.election.voted) {
            (RoleState::Unattached | RoleState::Prospective(_), Some(voted)) => {
                voted.matches(vote.candidate)
            }
            (RoleState::Unattached | RoleState::Prospective(_), None) => {
                self.election.leader.is_none()
            }
            _ => false,
        };
        free && up_to_date
    }

    /// Saves the vote and restarts the election timer. A repeated request does not restart it.
    fn grant_vote(&mut self, candidate: ReplicaKey) {
        if self.election.voted == Some(candidate) {
            return;
        }
        self.role_deadline = self.random_election_deadline();
        self.election.voted = Some(candidate);
        self.save_election();
    }

    /// Whether this node leads, or its leader has responded within the election timeout and has not
    /// failed since. Such a node denies votes and pre-votes, also of larger epochs, and keeps its
    /// epoch. So neither a returning voter nor a forged request deposes the leader (Ongaro's
    /// thesis, 4.2.3).
    pub fn has_live_leader(&self) -> bool {
        match &self.role {
            RoleState::Leader(_) => true,
            RoleState::Follower(follower) => self.now < follower.lease_until,
            _ => false,
        }
    }

    /// Whether the leader of this epoch is known to be gone or to have resigned.
    pub(crate) fn is_leader_gone(&self) -> bool {
        self.gone_leader_epoch == Some(self.election.epoch)
    }

    /// Sends a vote request to every voter that has not responded yet.
    pub(crate) fn send_vote_requests(&mut self) {
        let pre_vote = matches!(self.role, RoleState::Prospective(_));
        let kind = if pre_vote { RequestKind::PreVote } else { RequestKind::Vote };
        for id in self.other_voters() {
            if self.has_vote_response_from(id) || !self.is_peer_ready(Peer::Node(id)) {
                continue;
            }
            let directory = self.voters().get(id).and_then(|voter| voter.directory);
            let request = VoteRequest {
                voter: Some(ReplicaKey::new(id, directory)),
                candidate: self.config.local,
                epoch: self.election.epoch,
                last: self.log.end_offset_and_epoch(),
                pre_vote,
            };
            self.send_request(Peer::Node(id), kind, Request::Vote(request));
        }
    }

    fn has_vote_response_from(&self, voter: NodeId) -> bool {
        match &self.role {
            RoleState::Prospective(votes) | RoleState::Candidate(votes) => votes.has_voted(voter),
            _ => true,
        }
    }

    /// Handles a vote response to the current campaign.
    ///
    /// A voter may deny a pre-vote because it still follows a leader that is known here to be gone.
    /// It will notice soon, so the request is repeated. If the leader itself denies, it is alive.
    pub(crate) fn on_vote_response(
        &mut self,
        peer: Peer,
        kind: RequestKind,
        response: &VoteResponse,
    ) {
        let Peer::Node(voter) = peer else { return };
        if response.leadership.leader == Some(voter) {
            self.gone_leader_epoch = None;
        }
        let follows = response.leadership.leader.is_some() && !response.granted;
        if kind == RequestKind::PreVote && follows && self.is_leader_gone() {
            let again = self.now + self.config.failover_election_delay;
            return self.requests.back_off(peer, again);
        }
        self.record_vote(peer, kind, response.granted);
    }

    /// Counts a vote if this node still campaigns.
    pub(crate) fn record_vote(&mut self, peer: Peer, kind: RequestKind, granted: bool) {
        let Peer::Node(voter) = peer else { return };
        match (&mut self.role, kind) {
            (RoleState::Prospective(votes), RequestKind::PreVote)
            | (RoleState::Candidate(votes), RequestKind::Vote) => votes.record_vote(voter, granted),
            _ => return,
        }
        self.check_election_result();
    }

    /// Checks whether the election is won or lost.
    pub(crate) fn check_election_result(&mut self) {
        let voters = self.voter_set_history.voters();
        match &self.role {
            RoleState::Prospective(votes) if votes.is_won(voters) => self.become_candidate(),
            RoleState::Prospective(votes) if votes.is_lost(voters) => self.abandon_pre_vote(),
            RoleState::Candidate(votes) if votes.is_won(voters) => {
                let granting = votes.granting_voters(voters).collect();
                self.become_leader(granting);
            }
            _ => {}
        }
    }

    /// The peer does not support pre-votes, so the candidate skips them.
    pub(crate) fn on_pre_vote_unsupported(&mut self) {
        if self.role.role() == Role::Prospective {
            self.become_candidate();
        }
    }

    /// Returns to the previous leader, or to the search for one.
    fn abandon_pre_vote(&mut self) {
        let epoch = self.election.epoch;
        let endpoints = self.leader_endpoints();
        match self.election.leader {
            Some(leader)
                if leader != self.config.local.id
                    && self.has_leader_endpoint(leader, &endpoints) =>
            {
                self.become_follower(epoch, leader, endpoints);
            }
            leader => self.become_unattached(epoch, leader),
        }
    }

    /// Handles the timeout of the current role if it has passed. Returns whether the state has
    /// changed.
    pub(crate) fn handle_role_timeout(&mut self) -> bool {
        if self.role_timeout().is_none_or(|at| self.now < at) {
            return false;
        }
        let campaigns = self.can_campaign();
        match &self.role {
            RoleState::Unattached | RoleState::Follower(_) | RoleState::Candidate(_)
                if campaigns =>
            {
                self.become_prospective();
            }
            RoleState::Prospective(_) => self.abandon_pre_vote(),
            RoleState::Resigned(_) => self.become_unattached(self.election.epoch.next(), None),
            RoleState::Leader(_) => self.become_resigned(),
            _ => {
                // The timeout has no effect on an observer. It restarts in case the node becomes a voter.
                let election_deadline = self.random_election_deadline();
                self.role_deadline = match self.role {
                    RoleState::Follower(_) => self.now + self.config.fetch_timeout,
                    _ => election_deadline,
                };
                return false;
            }
        }
        true
    }

    /// When the timeout of the current role passes, if it has one.
    pub(crate) fn role_timeout(&self) -> Option<MonoTime> {
        match &self.role {
            RoleState::Leader(_) => self.resignation_timeout(),
            RoleState::Resigned(_) if self.shutdown_deadline.is_some() => None,
            _ => Some(self.role_deadline),
        }
    }

    /// A leader resigns when no majority fetches any more or when its disk hangs. A single voter
    /// does not, because nobody could take over.
    fn resignation_timeout(&self) -> Option<MonoTime> {
        if self.shutdown_deadline.is_some() {
            return Some(self.now);
        }
        if self.other_voters().is_empty() {
            return None;
        }
        let timeout = self.config.check_quorum_timeout();
        let hangs_at = self.disk.oldest_pending_since().map(|since| since + timeout);
        Some(hangs_at.map_or(self.role_deadline, |at| at.min(self.role_deadline)))
    }

    /// The process of a peer is gone. If it was the leader, the followers do not wait for the fetch
    /// timeout: each campaigns after a delay by its rank among the remaining voters, so that the
    /// first usually wins without competition.
    pub(crate) fn on_peer_down(&mut self, node: NodeId) {
        if self.election.leader != Some(node) || node == self.config.local.id {
            return;
        }
        self.gone_leader_epoch = Some(self.election.epoch);
        self.end_leader_lease();
        let local = self.config.local.id;
        let remaining = self.voters().ids().filter(|id| *id != node);
        let rank = remaining.take_while(|id| *id < local).count() as u32;
        let stagger = self.config.failover_election_delay;
        let jitter = self.rng.duration(stagger / 10, stagger / 2);
        let campaign_at = self.now + stagger * rank + jitter;
        if matches!(self.role, RoleState::Follower(_)) {
            self.role_deadline = self.role_deadline.min(campaign_at);
        }
    }
}

/// BeginQuorumEpoch and EndQuorumEpoch.
impl<P> Raft<P> {
    /// A new leader announces itself. In order: (1) a stale epoch, an invalid leader, or a second
    /// leader of the epoch; (2) this node follows the leader; (3) another addressee.
    pub(crate) fn on_begin_quorum_epoch(
        &mut self,
        from: RequestId,
        begin: BeginQuorumEpochRequest,
    ) {
        let error = match self.follow_announced_leader(begin.leader, begin.epoch, begin.endpoints) {
            Err(error) => error,
            Ok(()) if !self.is_valid_voter_key(begin.voter) => ErrorCode::InvalidVoterKey,
            Ok(()) => ErrorCode::None,
        };
        let leadership = self.leadership();
        self.respond(from, Response::BeginQuorumEpoch(QuorumEpochResponse { error, leadership }));
    }

    /// A leader resigns. In order: (1) a stale epoch, an invalid leader, or a second leader of the
    /// epoch; (2) this node schedules its campaign.
    pub(crate) fn on_end_quorum_epoch(&mut self, from: RequestId, end: EndQuorumEpochRequest) {
        let error = match self.follow_announced_leader(end.leader, end.epoch, end.endpoints) {
            Err(error) => error,
            Ok(()) => {
                self.on_leader_resigned();
                self.schedule_campaign(&end.successors);
                ErrorCode::None
            }
        };
        let leadership = self.leadership();
        self.respond(from, Response::EndQuorumEpoch(QuorumEpochResponse { error, leadership }));
    }

    /// Follows the leader that a request names, unless the epoch is known to have another one.
    fn follow_announced_leader(
        &mut self,
        leader: NodeId,
        epoch: Epoch,
        endpoints: Vec<Endpoint>,
    ) -> Result<(), ErrorCode> {
        if epoch < self.election.epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if leader < NodeId(0) {
            return Err(ErrorCode::InvalidRequest);
        }
        if leader != self.config.local.id {
            self.update_leadership(&LeaderAndEpoch { epoch, leader: Some(leader), endpoints });
        }
        let follows = self.election.epoch == epoch && self.election.leader == Some(leader);
        follows.then_some(()).ok_or(ErrorCode::UnknownServerError)
    }

    /// The leader has resigned. It never leads this epoch again, so the epoch is over.
    pub(crate) fn on_leader_resigned(&mut self) {
        if matches!(self.role, RoleState::Follower(_)) {
            self.gone_leader_epoch = Some(self.election.epoch);
            self.end_leader_lease();
        }
    }

    /// Sets the fetch timeout so that this node campaigns in the order of the successors.
    fn schedule_campaign(&mut self, successors: &[ReplicaKey]) {
        let local = self.config.local;
        let position = successors.iter().position(|key| key.matches(local));
        let pause = campaign_delay(position, successors.len(), self.config.max_election_backoff);
        if matches!(self.role, RoleState::Follower(_)) {
            self.role_deadline = self.now + pause;
        }
    }

    /// Sends EndQuorumEpoch to each voter that has not acknowledged it yet.
    pub(crate) fn send_end_quorum_epoch(&mut self) {
        for id in self.other_voters() {
            let RoleState::Resigned(resigned) = &self.role else {
                return;
            };
            if resigned.acknowledged.contains(&id) {
                continue;
            }
            let end = EndQuorumEpochRequest {
                leader: self.config.local.id,
                epoch: self.election.epoch,
                successors: resigned.successors.clone(),
                endpoints: self.config.endpoints.clone(),
            };
            if self.is_peer_ready(Peer::Node(id)) {
                self.send_request(
                    Peer::Node(id),
                    RequestKind::EndQuorumEpoch,
                    Request::EndQuorumEpoch(end),
                );
            }
        }
    }

    pub(crate) fn on_end_quorum_epoch_response(&mut self, peer: Peer) {
        if let (Peer::Node(id), RoleState::Resigned(resigned)) = (peer, &mut self.role) {
            resigned.acknowledged.insert(id);
        }
    }
}

/// The delay before the successor at a position campaigns: none for the first or if the list is
/// empty, then doubling up to `max`. Voters that are not listed wait for `max`.
fn campaign_delay(position: Option<usize>, listed: usize, max: Duration) -> Duration {
    if listed == 0 {
        return Duration::ZERO;
    }
    match position {
        Some(0) => Duration::ZERO,
        Some(position) => {
            let halvings = u32::try_from(listed - position).unwrap_or(u32::MAX);
            max.checked_div(2u32.saturating_pow(halvings)).unwrap_or_default()
        }
        None => max,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_campaign_delay_doubles_from_successor_to_successor() {
        let max = Duration::from_millis(1000);
        let ms = |position, listed| campaign_delay(position, listed, max).as_millis();
        assert_eq!(ms(None, 0), 0, "a leader that restarted lists nobody");
        assert_eq!(ms(Some(0), 3), 0);
        assert_eq!((ms(Some(1), 3), ms(Some(2), 3)), (250, 500));
        assert_eq!(ms(Some(1), 2), 500);
        assert_eq!(ms(None, 3), 1000);
        assert_eq!(ms(Some(1), 200), 0, "far from the end of a long list");
    }
}
