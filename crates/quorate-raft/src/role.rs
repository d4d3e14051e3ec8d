//! The six roles of a node, the state of each, and the transitions between them.
//!
//! The epoch, its leader and the vote are kept across roles, so they are not part of the role's
//! state. The test `the_transition_table_holds` checks the table below. A "voter" is a controller
//! in the voter set in force, or one whose removal is not known to be committed.
//!
//! | From | When | To |
//! |---|---|---|
//! | Unattached | the election timeout passes at a voter | Prospective |
//! | Unattached | the election timeout passes at an observer | Unattached |
//! | Unattached | a leader becomes known | Follower |
//! | Unattached | a vote is granted | Unattached |
//! | Unattached | a larger epoch becomes known | Unattached |
//! | Prospective | a majority would vote | Candidate |
//! | Prospective | a peer does not support pre-votes | Candidate |
//! | Prospective | a majority would not vote, a leader is known | Follower |
//! | Prospective | a majority would not vote, no leader is known | Unattached |
//! | Prospective | the election timeout passes, a leader is known | Follower |
//! | Prospective | the election timeout passes, no leader is known | Prospective |
//! | Prospective | a leader becomes known | Follower |
//! | Prospective | a larger epoch becomes known | Unattached |
//! | Candidate | a majority votes | Leader |
//! | Candidate | a majority does not vote | Candidate |
//! | Candidate | the election timeout passes | Prospective |
//! | Candidate | a leader becomes known | Follower |
//! | Candidate | a larger epoch becomes known | Unattached |
//! | Leader | no majority fetches | Resigned |
//! | Leader | its disk hangs | Resigned |
//! | Leader | the state machine resigns | Resigned |
//! | Leader | it shuts down | Resigned |
//! | Leader | a larger epoch becomes known | Unattached |
//! | Leader | a larger epoch and its leader become known | Follower |
//! | Resigned | the election timeout passes | Prospective |
//! | Resigned | a larger epoch becomes known | Unattached |
//! | Resigned | a larger epoch and its leader become known | Follower |
//! | Follower | the fetch timeout passes at a voter | Prospective |
//! | Follower | the fetch timeout passes at an observer | Follower |
//! | Follower | the leader's process has crashed | Prospective |
//! | Follower | the leader ends its epoch | Prospective |
//! | Follower | a larger epoch becomes known | Unattached |
//! | Follower | a larger epoch and its leader become known | Follower |
//!
//! A Prospective voter without a leader whose campaign is undecided becomes Unattached without a
//! timeout, and so does a Resigned one in the next epoch. Both campaign again at once.

use std::collections::BTreeSet;
use std::fmt;

use quorate_types::{
    ControlRecord, Endpoint, Epoch, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch,
    ReplicaKey,
};

use crate::leader_state::LeaderState;
use crate::responses::is_valid_epoch;
use crate::votes::Votes;
use crate::{Batch, DiskOp, DiskSeq, ElectionState, Raft, RecoveryError};

/// The roles of a node in the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Searches for a leader.
    Unattached,
    /// Sends pre-votes to find out whether it can win an election.
    Prospective,
    /// Requests votes.
    Candidate,
    /// Leads the epoch.
    Leader,
    /// Has led the epoch and waits for another leader.
    Resigned,
    /// Fetches from a leader.
    Follower,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The state of the current role.
#[derive(Debug, Clone)]
pub(crate) enum RoleState {
    Unattached,
    Prospective(Votes),
    Candidate(Votes),
    Leader(Box<LeaderState>),
    Resigned(ResignedState),
    Follower(FollowerState),
}

/// The state of a resigned leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct ResignedState {
    /// The voters that have acknowledged EndQuorumEpoch.
    pub(crate) acknowledged: BTreeSet<NodeId>,
    /// The order in which the voters should campaign; empty after a restart.
    pub(crate) successors: Vec<ReplicaKey>,
}

/// The state of a follower.
#[derive(Debug, Clone)]
pub(crate) struct FollowerState {
    /// The end of the leader's lease; see [`Raft::has_live_leader`](crate::Raft::has_live_leader).
    pub(crate) lease_until: MonoTime,
    /// The high watermark of the leader.
    pub(crate) leader_hw: Option<Offset>,
    /// When a voter update is due next.
    pub(crate) update_voter_at: MonoTime,
    /// Whether the leader has received the update (kraft.version 0).
    pub(crate) is_voter_updated: bool,
    /// The snapshot that is being fetched.
    pub(crate) partial_snapshot: Option<PartialSnapshot>,
}

/// A snapshot that is being fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PartialSnapshot {
    pub(crate) id: OffsetAndEpoch,
    /// The number of bytes received.
    pub(crate) position: u64,
    /// The disk operation of the last chunk.
    pub(crate) last_chunk_seq: DiskSeq,
}

impl PartialSnapshot {
    /// A snapshot without any chunks.
    pub(crate) fn new(id: OffsetAndEpoch) -> PartialSnapshot {
        PartialSnapshot { id, position: 0, last_chunk_seq: DiskSeq(0) }
    }
}

impl RoleState {
    pub(crate) fn role(&self) -> Role {
        match self {
            RoleState::Unattached => Role::Unattached,
            RoleState::Prospective(_) => Role::Prospective,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
            RoleState::Resigned(_) => Role::Resigned,
            RoleState::Follower(_) => Role::Follower,
        }
    }
}

/// The transitions.
impl<P> Raft<P> {
    /// Enters the first role after a start. The first match counts: (1) the log is ahead of
    /// `quorum-state`: Unattached; (2) this node led the epoch: Resigned; (3) it voted for itself
    /// and knows no leader: Candidate; (4) it knows a reachable leader: Follower; (5) Unattached. A
    /// single voter does not wait for the timeout.
    pub(crate) fn enter_initial_role(
        &mut self,
        saved: Option<ElectionState>,
    ) -> Result<(), RecoveryError> {
        let log_epoch = self.log.last_epoch();
        let saved = match saved {
            Some(saved) => saved,
            None if self.config.is_controller && log_epoch > Epoch(0) => {
                return Err(RecoveryError::VoteLost { log_epoch });
            }
            None => ElectionState::default(),
        };
        let epoch = saved.epoch.max(log_epoch);
        if !is_valid_epoch(epoch) {
            return Err(RecoveryError::ImpossibleEpoch { epoch });
        }
        let local = self.config.local;
        let leader = saved.leader;
        self.election = saved;
        self.role = if saved.epoch < log_epoch {
            self.election = ElectionState { epoch: log_epoch, ..ElectionState::default() };
            RoleState::Unattached
        } else if leader == Some(local.id) {
            self.election.voted = None;
            RoleState::Resigned(ResignedState::default())
        } else if leader.is_none() && saved.voted.is_some_and(|voted| voted.matches(local)) {
            RoleState::Candidate(Votes::new(local.id))
        } else if leader.is_some_and(|leader| self.voters().contains_id(leader)) {
            self.new_follower()
        } else {
            RoleState::Unattached
        };
        self.role_deadline = match self.role {
            RoleState::Follower(_) => self.now + self.config.fetch_timeout,
            _ => self.random_election_deadline(),
        };
        if self.is_voter() && self.voters().len() == 1 {
            self.role_deadline = self.now;
        }
        self.save_election();
        self.check_election_result();
        Ok(())
    }

    /// Enters a larger epoch whose leader is unknown or has no known endpoint.
    ///
    /// A running election timeout continues, unless a majority has denied its vote.
    pub(crate) fn become_unattached(&mut self, epoch: Epoch, leader: Option<NodeId>) {
        let deadline = match &self.role {
            RoleState::Leader(_) | RoleState::Follower(_) => self.random_election_deadline(),
            RoleState::Prospective(votes) if votes.is_lost(self.voters()) => {
                self.random_election_deadline()
            }
            _ => self.role_deadline,
        };
        self.leader_endpoints.clear();
        self.enter_epoch(epoch, leader);
        self.set_role(RoleState::Unattached, deadline);
        self.fail_pending_fetches();
    }

    /// Follows the leader of the current epoch or of a larger one.
    pub(crate) fn become_follower(
        &mut self,
        epoch: Epoch,
        leader: NodeId,
        endpoints: Vec<Endpoint>,
    ) {
        let mut timeout = self.config.fetch_timeout;
        if self.gone_leader_epoch == Some(epoch) {
            let patience = self.config.failover_election_delay;
            timeout = self.rng.duration(patience * 4, patience * 8);
        }
        self.leader_endpoints = endpoints;
        self.enter_epoch(epoch, Some(leader));
        self.set_role(self.new_follower(), self.now + timeout);
        self.fail_pending_fetches();
    }

    /// Starts to send pre-votes. Epoch, leader and vote do not change. The reported endpoint of the
    /// leader is dropped because it did not respond there; the one in the voter set is used again.
    pub(crate) fn become_prospective(&mut self) {
        self.leader_endpoints.clear();
        self.start_campaign(RoleState::Prospective);
    }

    /// Starts a new epoch and votes for itself.
    pub(crate) fn become_candidate(&mut self) {
        self.election = ElectionState {
            epoch: self.election.epoch.next(),
            leader: None,
            voted: Some(self.config.local),
        };
        self.leader_endpoints.clear();
        self.save_election();
        self.start_campaign(RoleState::Candidate);
    }

    fn start_campaign(&mut self, role: fn(Votes) -> RoleState) {
        let deadline = self.random_election_deadline();
        self.set_role(role(Votes::new(self.config.local.id)), deadline);
        self.check_election_result();
    }

    /// Becomes the leader and appends the first records of the epoch.
    pub(crate) fn become_leader(&mut self, granting: Vec<NodeId>) {
        self.election.leader = Some(self.config.local.id);
        self.election.voted = None;
        self.save_election();
        let leader_state = RoleState::Leader(Box::new(LeaderState::new(self.log.end())));
        self.set_role(leader_state, self.now + self.config.check_quorum_timeout());
        let records = self.epoch_start_records(granting);
        self.append_control_records(records);
    }

    /// Stops leading without leaving the epoch.
    pub(crate) fn become_resigned(&mut self) {
        let successors = self.preferred_successors();
        let resigned = ResignedState { successors, ..ResignedState::default() };
        let deadline = self.random_election_deadline();
        self.set_role(RoleState::Resigned(resigned), deadline);
        self.fail_pending_fetches();
    }

    /// Appends a batch of control records.
    pub(crate) fn append_control_records(&mut self, records: Vec<ControlRecord>) {
        let base = self.log.end();
        let epoch = self.election.epoch;
        self.append_to_memory(&Batch::control(base, epoch, records.clone(), ()));
        let new_voters = records.iter().any(|record| matches!(record, ControlRecord::Voters(_)));
        if let RoleState::Leader(leader_state) = &mut self.role
            && new_voters
        {
            leader_state.clear_contacts();
            self.role_deadline = self.now + self.config.check_quorum_timeout();
        }
        let seq = self.submit_disk_op(DiskOp::AppendControl { base, epoch, records });
        self.log.add_append_op(seq);
        self.complete_fetches(false);
    }

    /// Adds a batch to the log and its control records to the voter set history.
    pub(crate) fn append_to_memory<Q>(&mut self, batch: &Batch<Q>) {
        self.log.append(batch);
        for (at, record) in (0..).zip(&batch.control_records) {
            self.voter_set_history.add_record(batch.base + at, record);
        }
    }

    /// Writes batches that [`append_to_memory`](Self::append_to_memory) has added.
    pub(crate) fn append_to_disk(&mut self, batches: Vec<Batch<P>>) {
        let seq = self.submit_disk_op(DiskOp::Append(batches));
        self.log.add_append_op(seq);
    }

    /// The first records of an epoch: the leader change and, in a dynamic quorum, the voter set if
    /// the log has none yet or the entry of this node is outdated.
    fn epoch_start_records(&self, granting: Vec<NodeId>) -> Vec<ControlRecord> {
        let voters = self.voters();
        let mut records = vec![ControlRecord::LeaderChange {
            leader: self.config.local.id,
            voters: voters.ids().collect(),
            granting,
        }];
        if self.kraft_version() == KRaftVersion::STATIC {
            return records;
        }
        let only_formatted = self.voter_set_history.last_voters_offset().is_none_or(|at| at.0 < 0);
        let own = self.own_voter_if_changed();
        if only_formatted || own.is_some() {
            let set = match own {
                Some(entry) => voters.with_voter(self.config.local.id, entry),
                None => voters.clone(),
            };
            records.push(ControlRecord::KRaftVersion(self.kraft_version()));
            records.push(ControlRecord::Voters(set));
        }
        records
    }

    /// Saves the epoch and its leader if they are new. A vote of the same epoch is kept.
    fn enter_epoch(&mut self, epoch: Epoch, leader: Option<NodeId>) {
        let voted = self.election.voted.filter(|_| epoch == self.election.epoch);
        let next = ElectionState { epoch, leader, voted };
        if next != self.election {
            self.election = next;
            self.save_election();
        }
    }

    /// Replaces the role. Its pending requests, partial snapshot and voter change end.
    fn set_role(&mut self, role: RoleState, deadline: MonoTime) {
        self.requests.on_role_change();
        self.role_deadline = deadline;
        match std::mem::replace(&mut self.role, role) {
            RoleState::Follower(mut follower) => {
                self.drop_partial_snapshot(follower.partial_snapshot.take())
            }
            RoleState::Leader(mut leader_state) => {
                self.fail_voter_change(leader_state.voter_change.take())
            }
            _ => {}
        }
    }

    fn new_follower(&self) -> RoleState {
        RoleState::Follower(FollowerState {
            lease_until: MonoTime::ZERO,
            leader_hw: None,
            update_voter_at: self.now + self.config.fetch_timeout,
            is_voter_updated: false,
            partial_snapshot: None,
        })
    }

    pub(crate) fn random_election_deadline(&mut self) -> MonoTime {
        let timeout = self.config.election_timeout;
        self.now + self.rng.duration(timeout, timeout * 2)
    }
}
