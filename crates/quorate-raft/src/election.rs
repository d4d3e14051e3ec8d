//! Elections: granting and requesting votes, and the timeouts that start and end a campaign.
//!
//! 1. A voter that has not heard from a leader for a timeout becomes Prospective and sends
//!    pre-votes. They ask whether it could win, and bind nobody. So a voter that cannot win does
//!    not raise the epoch, which would depose a working leader (KIP-996; Ongaro's thesis, 9.6).
//! 2. With a majority it becomes Candidate: it starts the next epoch, saves its own vote, and
//!    requests the votes of the others.
//! 3. With a majority it becomes Leader and announces itself (`quorum_epoch.rs`).
//!
//! Two rules for votes make this safe. A voter has one vote in an epoch, so an epoch has at most
//! one leader. And a voter votes only for a log that is as up to date as its own, so the leader has
//! all committed records. The timeouts and the lease only decide how soon there is a leader and how
//! long it stays. Safety does not depend on any clock.

use std::fmt::Display;

use quorate_types::{Epoch, ErrorCode, MonoTime, NodeId, OffsetAndEpoch, ReplicaKey};

use crate::explain::explain;
use crate::request_manager::{Peer, RequestKind};
use crate::responses::is_valid_epoch;
use crate::role::{Role, RoleState};
use crate::rpc::{Request, Response, VoteRequest, VoteResponse};
use crate::timer::Timer;
use crate::{Raft, RequestId};

/// The reason why a candidate does not get a vote or a pre-vote.
#[derive(Debug, thiserror::Error)]
enum VoteDenial {
    #[error("no log can end at {0} in that epoch, or the epoch is out of range")]
    ImpossibleNumbers(OffsetAndEpoch),
    #[error("that epoch is over")]
    StaleEpoch,
    #[error("its id is negative")]
    NegativeId,
    #[error("the request is for the replica {0}")]
    OtherAddressee(ReplicaKey),
    #[error("it has the id of this node")]
    OwnId,
    #[error("the leader is alive")]
    LiveLeader,
    #[error("that epoch is implausibly far ahead")]
    EpochTooFar,
    #[error("this node has lost its log, and has not caught up yet")]
    Abstaining,
    #[error("this node is {0} in that epoch")]
    Role(Role),
    #[error("this node has voted for {0}")]
    AlreadyVoted(ReplicaKey),
    #[error("node {0} has won that epoch")]
    LeaderKnown(NodeId),
    #[error("its log ends at {theirs}, behind {own} here")]
    LogBehind { theirs: OffsetAndEpoch, own: OffsetAndEpoch },
}

impl VoteDenial {
    /// The error in the response. The denial of a valid request is no error.
    fn error_code(&self) -> ErrorCode {
        match self {
            VoteDenial::ImpossibleNumbers(_) | VoteDenial::NegativeId => ErrorCode::InvalidRequest,
            VoteDenial::StaleEpoch => ErrorCode::FencedLeaderEpoch,
            VoteDenial::OtherAddressee(_) => ErrorCode::InvalidVoterKey,
            _ => ErrorCode::None,
        }
    }
}

/// Granting votes.
impl<P> Raft<P> {
    /// Handles a Vote request. The response waits until the epoch and the vote are durable.
    pub(crate) fn on_vote(&mut self, from: RequestId, vote: &VoteRequest) {
        let name = vote_name(vote.pre_vote);
        let epoch = vote.epoch;
        let candidate = vote.candidate.id;

        let (error, granted) = match self.decide_vote(vote) {
            Ok(()) => {
                explain!(
                    self,
                    "granted the {name} of epoch {epoch} to node {candidate}: its log ends at {}, \
                     not behind {} here",
                    vote.last,
                    self.log.end_offset_and_epoch()
                );
                (ErrorCode::None, true)
            }
            Err(denial) => {
                explain!(self, "denied the {name} of epoch {epoch} to node {candidate}: {denial}");
                (denial.error_code(), false)
            }
        };

        let response = VoteResponse { error, leadership: self.leadership(), granted };
        self.respond(from, Response::Vote(response));

        if granted && vote.pre_vote {
            self.break_tie_with(candidate);
        }
    }

    /// Ends this node's own pre-vote in favour of a `rival` with a smaller id.
    ///
    /// Followers lose their leader at the same time. If their pre-votes cross on the network, both
    /// succeed and split the vote. A fixed stagger prevents that only if it exceeds the latency.
    fn break_tie_with(&mut self, rival: NodeId) {
        let is_tie = self.role() == Role::Prospective && rival < self.config.local.id;

        // A rival that can send but not receive would otherwise prevent every election.
        let epoch = Some(self.election.epoch);
        if !is_tie || !self.config.breaks_election_ties || self.yielded_epoch == epoch {
            return;
        }

        self.yielded_epoch = epoch;
        self.abandon_pre_vote(format_args!("node {rival} campaigns too, and has the smaller id"));
        self.timer.schedule_campaign(self.now + self.config.election_timeout / 2);
    }

    /// Adopts the epoch of the request if it is larger, and saves the vote if it is granted.
    ///
    /// Neither the candidate nor this node has to be in the voter set here. This log may lack the
    /// record that has added them, and the election may depend on this vote (Ongaro's thesis, 4.1).
    fn decide_vote(&mut self, vote: &VoteRequest) -> Result<(), VoteDenial> {
        self.check_vote_request(vote)?;

        // This comes before the epoch is adopted, because that alone would depose the leader
        // (Ongaro's thesis, 4.2.3).
        if self.has_live_leader() {
            return Err(VoteDenial::LiveLeader);
        }

        // A larger epoch ends the current epoch, also if its candidate gets no vote (Raft, 5.1).
        // That includes pre-votes: they carry the sender's current epoch, which has already begun.
        if self.is_newer_epoch(vote.epoch) {
            let name = vote_name(vote.pre_vote);
            let candidate = vote.candidate.id;
            let reason = format_args!("node {candidate} requests a {name} in a larger epoch");
            self.become_unattached(vote.epoch, None, reason);
        }

        // The epoch was not adopted, because it is too far ahead.
        if vote.epoch > self.election.epoch {
            return Err(VoteDenial::EpochTooFar);
        }

        // A node votes for itself only by becoming Candidate. This request comes from a second
        // process with the same id, or is forged.
        if vote.candidate.id == self.config.local.id {
            return Err(VoteDenial::OwnId);
        }

        if self.is_abstaining() {
            return Err(VoteDenial::Abstaining);
        }

        // A pre-vote promises nothing, so it can be granted to several candidates and is not saved.
        if vote.pre_vote {
            return self.check_candidate_log(vote.last);
        }

        // The logs are compared for a retried request too. Otherwise a forged request with a long
        // log could reserve the vote for a candidate whose real log is behind.
        self.check_vote_is_free(vote.candidate)?;
        self.check_candidate_log(vote.last)?;
        self.grant_vote(vote.candidate);
        Ok(())
    }

    /// The checks that come before any change of state. Their order is Kafka's, and determines the
    /// error of a request with several faults.
    fn check_vote_request(&self, vote: &VoteRequest) -> Result<(), VoteDenial> {
        // A candidate has just started its epoch, so it has no record of it. A pre-vote carries the
        // sender's current epoch, which may have had a leader.
        let is_last_epoch_possible = if vote.pre_vote {
            vote.last.epoch <= vote.epoch
        } else {
            vote.last.epoch < vote.epoch
        };
        let is_negative = vote.last.offset.0 < 0 || vote.last.epoch < Epoch(0);
        if is_negative || !is_last_epoch_possible || !is_valid_epoch(vote.epoch) {
            return Err(VoteDenial::ImpossibleNumbers(vote.last));
        }

        // Only the vote of the current epoch is remembered, so a vote in an earlier epoch could be
        // a second vote (Raft, 5.1).
        if vote.epoch < self.election.epoch {
            return Err(VoteDenial::StaleEpoch);
        }

        if vote.candidate.id < NodeId(0) {
            return Err(VoteDenial::NegativeId);
        }

        // A node with a new disk has lost the votes and the records of its old disk. It has another
        // directory id, and must not vote in the name of the old replica (KIP-853). Static voters
        // have no directory ids, so they rely on `abstention.rs`.
        if let Some(voter) = vote.voter
            && !voter.matches(self.config.local)
        {
            return Err(VoteDenial::OtherAddressee(voter));
        }
        Ok(())
    }

    /// A voter has one vote in an epoch. With two, it could be part of two majorities and elect two
    /// leaders (Raft, 5.2).
    fn check_vote_is_free(&self, candidate: ReplicaKey) -> Result<(), VoteDenial> {
        // A candidate has voted for itself. So has a leader, resigned or not, although its state no
        // longer shows that vote. A follower knows that the election is over.
        let role = self.role();
        if !matches!(role, Role::Unattached | Role::Prospective) {
            return Err(VoteDenial::Role(role));
        }

        match (self.election.voted, self.election.leader) {
            // The first response may have been lost, so the same candidate gets the vote again.
            (Some(voted), _) if voted.matches(candidate) => Ok(()),
            (Some(voted), _) => Err(VoteDenial::AlreadyVoted(voted)),
            (None, Some(leader)) => Err(VoteDenial::LeaderKnown(leader)),
            (None, None) => Ok(()),
        }
    }

    /// A committed record is on a majority, so each winner needs the vote of a voter that has it.
    /// That voter denies a log that is behind its own, so each leader has all committed records
    /// (Raft, 5.4.1).
    ///
    /// The epoch of the last record is compared first, then the end: a longer log may consist of
    /// records that a later leader has replaced.
    fn check_candidate_log(&self, theirs: OffsetAndEpoch) -> Result<(), VoteDenial> {
        let own = self.log.end_offset_and_epoch();
        if theirs < own {
            return Err(VoteDenial::LogBehind { theirs, own });
        }
        Ok(())
    }

    /// Saves the vote, and restarts the election timer to give the candidate time to win.
    fn grant_vote(&mut self, candidate: ReplicaKey) {
        debug_assert!(!self.is_failed(), "a failed node votes");
        debug_assert!(!self.has_live_leader(), "a node votes against its live leader");

        let epoch = self.election.epoch;
        let voted = self.election.voted;
        assert!(
            voted.is_none_or(|voted| voted.matches(candidate)),
            "a second vote in epoch {epoch}: for {candidate} after {voted:?}"
        );

        // If retried requests restarted the timer, they could keep this node from campaigning.
        if voted == Some(candidate) {
            return;
        }

        // A key without a directory matches every disk. Saving it would free the vote for a second
        // process with the candidate's id.
        if voted.is_some() && candidate.directory.is_none() {
            return;
        }

        self.restart_timer(Timer::Election);
        self.votes_since_commit += 1;
        self.timer.schedule_campaign(self.timer.deadline() + self.election_backoff());

        self.election.voted = Some(candidate);
        self.save_election();
    }

    /// Whether this node is the leader, or has a working leader. A leader counts as working if it
    /// has responded within the election timeout, and no request to it has failed since.
    ///
    /// While this is true, the node denies all votes and pre-votes, so that a candidate cannot
    /// depose a working leader (Ongaro's thesis, 4.2.3). The node still adopts a larger epoch from
    /// a response, from BeginQuorumEpoch or EndQuorumEpoch, or from repeated fetches.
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
}

/// Requesting votes.
impl<P> Raft<P> {
    /// Whether this node was removed from the voters, and that is not known to be committed.
    ///
    /// A removed node must still campaign then. Voters that lack the last set may need its vote,
    /// which it denies because their logs are behind. It leads until the removal is committed
    /// (Ongaro's thesis, 4.2.2; in Kafka it waits as an observer). The removal need not be the last
    /// voter set: a new leader appends its own endpoints before it has committed anything.
    fn is_being_removed(&self) -> bool {
        let removal = self.voter_set_history.last_removal_of(self.config.local);
        removal.is_some_and(|at| Some(at) >= self.high_watermark)
    }

    pub(crate) fn can_campaign(&self) -> bool {
        if self.is_outdated_copy() || self.is_abstaining() || self.is_first_election_deferred() {
            return false;
        }

        // A snapshot is about to replace the log, so vote requests would describe a log that is
        // gone.
        if self.installing.is_some() {
            return false;
        }
        if self.shutdown_deadline.is_some() || self.is_failed() {
            return false;
        }
        self.is_voter() || (self.config.is_controller && self.is_being_removed())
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
    pub(crate) fn on_vote_response(
        &mut self,
        peer: Peer,
        kind: RequestKind,
        response: &VoteResponse,
    ) {
        let Peer::Node(voter) = peer else {
            return;
        };

        // The leader itself has responded, so its process is not gone, and denials count again. If
        // the leader has resigned and the pre-vote fails, the next campaign waits for the fetch
        // timeout.
        if response.leadership.leader == Some(voter) {
            self.gone_leader_epoch = None;
        }

        // The voter may still follow the leader that is known here to be gone. The voter will soon
        // notice the loss too. Counting its denial could lose the campaign, so the request is
        // retried instead.
        let still_follows = !response.granted && response.leadership.leader.is_some();
        if kind == RequestKind::PreVote && still_follows && self.is_leader_gone() {
            explain!(self, "{peer} has denied the pre-vote; asking again, as the leader is gone");
            self.requests.back_off(peer, self.now + self.config.failover_election_delay);
            return;
        }

        self.record_vote(peer, kind, response.granted);
    }

    /// Counts a vote if this node still campaigns.
    pub(crate) fn record_vote(&mut self, peer: Peer, kind: RequestKind, granted: bool) {
        let Peer::Node(voter) = peer else {
            return;
        };

        // A pre-vote must never count as a vote: the voter can grant it to any number of
        // candidates (Ongaro's thesis, 9.6).
        let votes = match (&mut self.role, kind) {
            (RoleState::Prospective(votes), RequestKind::PreVote)
            | (RoleState::Candidate(votes), RequestKind::Vote) => votes,
            _ => return,
        };
        votes.record_vote(voter, granted);
        explain!(
            self,
            "{peer} has {} the {}: {}",
            if granted { "granted" } else { "denied" },
            vote_name(kind == RequestKind::PreVote),
            votes.describe(self.voter_set_history.voters())
        );

        self.check_election_result();
    }

    /// Changes the role if the campaign is decided. A candidate that has lost waits for the winner
    /// or for its random timeout, so that a split vote does not repeat (Raft, 5.2).
    pub(crate) fn check_election_result(&mut self) {
        let voters = self.voter_set_history.voters();
        match &self.role {
            RoleState::Prospective(votes) if votes.is_won(voters) => {
                self.become_candidate("a majority has granted the pre-vote");
            }
            RoleState::Prospective(votes) if votes.is_lost(voters) => {
                self.abandon_pre_vote("too many voters have denied the pre-vote");
            }
            RoleState::Candidate(votes) if votes.is_won(voters) => {
                let granting = votes.granting_voters(voters).collect();
                self.become_leader(granting);
            }
            _ => {}
        }
    }

    /// Skips the pre-votes, because a majority may need a peer that cannot answer them (KIP-996).
    /// That is safe: they only avoid needless elections.
    pub(crate) fn on_pre_vote_unsupported(&mut self, peer: Peer) {
        if self.role() == Role::Prospective {
            self.become_candidate(format_args!("{peer} does not support pre-votes"));
        }
    }

    /// Returns to the previous leader, which the other voters may still follow, or to the search
    /// for a leader.
    fn abandon_pre_vote(&mut self, reason: impl Display) {
        let epoch = self.election.epoch;
        let endpoints = self.leader_endpoints();
        match self.election.leader {
            Some(leader) if self.can_follow(leader, &endpoints) => {
                self.become_follower(epoch, leader, endpoints, reason);
            }
            leader => self.become_unattached(epoch, leader, reason),
        }
    }
}

/// Timeouts.
impl<P> Raft<P> {
    /// Handles the timeout of the current role if it has passed. Returns whether the role has
    /// changed.
    pub(crate) fn handle_role_timeout(&mut self) -> bool {
        if self.role_timeout().is_none_or(|at| self.now < at) {
            return false;
        }

        if let RoleState::Prospective(votes) | RoleState::Candidate(votes) = &self.role {
            explain!(self, "no majority in time: {}", votes.describe(self.voters()));
        }

        let can_campaign = self.can_campaign();
        match self.role() {
            Role::Follower if can_campaign && self.is_leader_gone() => {
                self.become_prospective("the leader has resigned or its process is gone");
            }
            Role::Follower if can_campaign => {
                self.become_prospective("the fetch timeout has passed");
            }
            // A candidate also begins with pre-votes again. Otherwise it would raise its epoch with
            // each timeout for as long as it is cut off (KIP-996).
            Role::Unattached | Role::Candidate if can_campaign => {
                self.become_prospective("the election timeout has passed");
            }
            Role::Prospective => self.abandon_pre_vote("the election timeout has passed"),
            // A resigned leader never leads its epoch again, and no other node can, so it moves on
            // to the next. That raises the epoch without a pre-vote, but only once for each
            // leadership (KIP-996).
            Role::Resigned => {
                let next = self.election.epoch.next();
                self.become_unattached(next, None, "no successor within the election timeout");
            }
            Role::Leader => self.become_resigned(self.resignation_reason()),
            Role::Unattached | Role::Candidate | Role::Follower => {
                // If this node becomes a voter, a timeout of long ago must not start a campaign.
                self.restart_timer(self.timer.kind());
                return false;
            }
        }
        true
    }

    /// When the timeout of the current role passes, if it has one.
    pub(crate) fn role_timeout(&self) -> Option<MonoTime> {
        match &self.role {
            RoleState::Leader(_) => self.resignation_timeout(),
            _ if self.is_suspended() => None,
            // During a shutdown the node sends EndQuorumEpoch until there is a new epoch or it
            // stops.
            RoleState::Resigned(_) if self.shutdown_deadline.is_some() => None,
            _ => Some(self.timer.deadline() + self.time_for_slow_disks()),
        }
    }

    /// When the leader resigns, unless a majority fetches and its disk works until then.
    fn resignation_timeout(&self) -> Option<MonoTime> {
        if self.shutdown_deadline.is_some() {
            return Some(self.now);
        }

        // Nobody could take over from a single voter.
        if self.voters().len() == 1 && self.is_voter() {
            return None;
        }

        // Check-quorum: a leader that no majority fetches from commits nothing. It would keep its
        // clients waiting (Ongaro's thesis, 6.2), and its remaining followers would deny their
        // votes to a successor. The same holds if its disk hangs, because commits wait for that
        // disk.
        let mut resign_at = self.timer.deadline() + self.time_for_slow_disks();
        if let Some(pending_since) = self.disk.oldest_pending_since() {
            let timeout = self.config.check_quorum_timeout() + self.time_for_own_disk();
            resign_at = resign_at.min(pending_since + timeout);
        }
        Some(resign_at)
    }

    /// The reason why [`resignation_timeout`](Self::resignation_timeout) has passed.
    fn resignation_reason(&self) -> &'static str {
        if self.shutdown_deadline.is_some() {
            "this node shuts down"
        } else if self.now >= self.timer.deadline() + self.time_for_slow_disks() {
            "no majority has fetched within the check-quorum timeout"
        } else {
            "a disk operation has not finished within the check-quorum timeout"
        }
    }

    /// The process of a peer is gone. If it was the leader, the followers do not wait for the fetch
    /// timeout.
    pub(crate) fn on_peer_down(&mut self, node: NodeId) {
        let local = self.config.local.id;
        if self.election.leader != Some(node) || node == local {
            return;
        }

        if !self.is_leader_gone() {
            explain!(self, "the process of leader {node} is gone: it refuses connections");
        }
        self.gone_leader_epoch = Some(self.election.epoch);
        self.end_leader_lease();

        // All followers notice at the same time, and would split the vote. So each waits by its
        // rank among the remaining voters, and the first usually wins without competition.
        let remaining = self.voters().ids().filter(|id| *id != node);
        let rank = remaining.take_while(|id| *id < local).count() as u32;
        let stagger = self.config.failover_election_delay;
        let jitter = self.rng.duration(stagger / 10, stagger / 2);
        let campaign_at = self.now + stagger * rank + jitter;

        if matches!(self.role, RoleState::Follower(_)) {
            self.timer.schedule_campaign(self.timer.deadline().min(campaign_at));
        }
    }
}

fn vote_name(pre_vote: bool) -> &'static str {
    if pre_vote { "pre-vote" } else { "vote" }
}
