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
//! Two rows pass through Unattached: a Prospective voter that times out without a leader, and a
//! Resigned voter, which enters the next epoch. Both keep their expired deadline, so they campaign
//! at once. A leader also resigns when its removal from the voter set is committed, and when it
//! transfers the leadership. A Prospective voter also ends its campaign to break a tie.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use quorate_types::{
    ControlRecord, Endpoint, Epoch, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch,
    ReplicaKey,
};

use crate::explain::{explain, format_voters};
use crate::fetch_window::FollowerWindow;
use crate::leader_state::LeaderState;
use crate::responses::is_valid_epoch;
use crate::timer::{RoleTimer, Timer};
use crate::votes::Votes;
use crate::{DiskOp, DiskSeq, ElectionState, PersistentStateError, Raft, RaftBatch};

/// The roles of a node in the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(alias = "EpochState")]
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

impl Display for Role {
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

#[derive(Debug, Clone, Default)]
pub(crate) struct ResignedState {
    /// The voters that have acknowledged EndQuorumEpoch.
    pub(crate) acknowledged: BTreeSet<NodeId>,
    /// The order in which the voters should campaign; empty after a restart.
    pub(crate) successors: Vec<ReplicaKey>,
}

#[derive(Debug, Clone)]
pub(crate) struct FollowerState {
    /// The end of the leader's lease; see [`Raft::has_live_leader`](crate::Raft::has_live_leader).
    pub(crate) lease_until: MonoTime,
    /// The largest high watermark that this leader has sent while this log was a prefix of its log.
    pub(crate) leader_hw: Option<Offset>,
    /// When a part of a response and when BeginQuorumEpoch have last arrived; see `slow_links.rs`.
    pub(crate) received_bytes_at: MonoTime,
    pub(crate) announced_at: MonoTime,
    /// When a voter update is due next.
    pub(crate) update_voter_at: MonoTime,
    /// Whether the leader has received the update (kraft.version 0).
    pub(crate) is_voter_updated: bool,
    /// The window of fetches, while it is open.
    pub(crate) window: Option<FollowerWindow>,
    /// The snapshot that is being fetched.
    pub(crate) partial_snapshot: Option<PartialSnapshot>,
}

/// A snapshot that is being fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PartialSnapshot {
    pub(crate) id: OffsetAndEpoch,
    /// The number of bytes received.
    pub(crate) position: u64,
    /// The size of the whole snapshot, once a chunk has arrived.
    pub(crate) size: u64,
    /// The disk operation of the last chunk or, after all chunks, of the installation.
    pub(crate) last_seq: DiskSeq,
}

impl PartialSnapshot {
    /// A snapshot without any chunks.
    pub(crate) fn new(id: OffsetAndEpoch) -> PartialSnapshot {
        PartialSnapshot { id, position: 0, size: 0, last_seq: DiskSeq(0) }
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

/// The transitions. Each is logged with the `reason` that its caller gives.
impl<P> Raft<P> {
    /// Enters the first role after a start.
    pub(crate) fn enter_initial_role(
        &mut self,
        saved: Option<ElectionState>,
    ) -> Result<(), PersistentStateError> {
        // A controller with records has been in the quorum, and may have voted. If it started
        // without that vote, it could vote again in the same epoch (Ongaro's thesis, 3.8). An
        // epoch is saved before its records, so a state of an earlier epoch is an outdated copy.
        let log_epoch = self.log.last_epoch();
        self.election = saved.unwrap_or_default();
        if self.config.is_controller && self.election.epoch < log_epoch && is_valid_epoch(log_epoch)
        {
            return Err(PersistentStateError::VoteLost { log_epoch });
        }

        let epoch = self.election.epoch.max(log_epoch);
        if !is_valid_epoch(epoch) {
            return Err(PersistentStateError::ImpossibleEpoch { epoch });
        }

        let (role, reason) = self.restore_role(log_epoch);
        self.role = role;
        explain!(
            self,
            "starting as {} with a log that ends at {}: {reason}",
            self.role(),
            self.log.end_offset_and_epoch()
        );

        self.timer = self.new_timer(Timer::of_role(self.role()));
        // A single voter has no other leader to wait for.
        if self.is_voter() && self.voters().len() == 1 {
            self.timer.schedule_campaign(self.now);
        }

        // No request leaves before this is durable, so the next start uses other ids.
        self.election.incarnation = self.election.incarnation.wrapping_add(1);
        self.save_election();
        self.check_election_result();
        Ok(())
    }

    /// The role that the saved election state stands for, and the reason. The order is Kafka's.
    fn restore_role(&mut self, log_epoch: Epoch) -> (RoleState, &'static str) {
        let local = self.config.local;

        // A record proves that its epoch has begun. The saved leader and vote belong to an earlier
        // epoch.
        if self.election.epoch < log_epoch {
            self.election =
                ElectionState { epoch: log_epoch, leader: None, voted: None, ..self.election };
            return (RoleState::Unattached, "the log has a larger epoch than quorum-state");
        }

        match (self.election.leader, self.election.voted) {
            // A leader must not resume its epoch. Followers may have fetched records that it had
            // not synced. The leader would append other records with the same offsets and epoch,
            // and no fetch could detect the difference (Log Matching; Raft, 5.3).
            (Some(leader), _) if leader == local.id => {
                self.election.voted = None;
                (RoleState::Resigned(ResignedState::default()), "it has led this epoch")
            }
            (Some(leader), _) if self.voters().contains_id(leader) => {
                (self.new_follower(), "quorum-state names the leader")
            }
            // The leader's address is not saved, and only the voter set could supply it.
            (Some(_), _) => (RoleState::Unattached, "the voter set does not contain the leader"),
            // The campaign continues in its epoch. That disturbs no leader, so it needs no
            // pre-vote.
            (None, Some(voted)) if voted.matches(local) => {
                (RoleState::Candidate(Votes::new(local.id)), "it has voted for itself")
            }
            (None, _) => (RoleState::Unattached, "no leader is known"),
        }
    }

    /// Searches for the leader of the current epoch or of a larger one. The leader is unknown, or
    /// has no known endpoint.
    pub(crate) fn become_unattached(
        &mut self,
        epoch: Epoch,
        leader: Option<NodeId>,
        reason: impl Display,
    ) {
        // A running election timeout continues. Otherwise a candidate that cannot win could keep
        // this node from campaigning, by starting one epoch after another (Raft, figure 2). After a
        // lost pre-vote the timeout restarts, which leaves time to find the leader.
        let timer = match &self.role {
            RoleState::Leader(_) | RoleState::Follower(_) => self.new_timer(Timer::Election),
            RoleState::Prospective(votes) if votes.is_lost(self.voters()) => {
                self.new_timer(Timer::Election)
            }
            _ => RoleTimer::new(Timer::Election, self.timer.deadline()),
        };

        self.leader_endpoints.clear();
        self.enter_epoch(epoch, leader);
        self.set_role(RoleState::Unattached, timer, reason);
        self.fail_pending_fetches();
    }

    /// Follows the leader of the current epoch or of a larger one.
    pub(crate) fn become_follower(
        &mut self,
        epoch: Epoch,
        leader: NodeId,
        endpoints: Vec<Endpoint>,
        reason: impl Display,
    ) {
        assert_ne!(leader, self.config.local.id, "a node cannot follow itself");

        // A failed pre-vote leads back here, even if the leader is known to be gone. Then the next
        // campaign must not wait for a whole fetch timeout.
        let timeout = if self.gone_leader_epoch == Some(epoch) {
            let delay = self.config.failover_election_delay;
            self.rng.duration(delay * 4, delay * 8)
        } else {
            self.config.fetch_timeout
        };

        self.leader_endpoints = endpoints;
        self.enter_epoch(epoch, Some(leader));
        self.set_role(
            self.new_follower(),
            RoleTimer::new(Timer::Fetch, self.now + timeout),
            reason,
        );
        self.fail_pending_fetches();
    }

    /// Starts to send pre-votes. Epoch, leader and vote do not change, so nothing is saved.
    pub(crate) fn become_prospective(&mut self, reason: impl Display) {
        debug_assert!(self.can_campaign(), "a node that must not campaign sends pre-votes");

        // The leader did not respond at the reported endpoint, which may have been forged. The
        // endpoint in the voter set is used again.
        self.leader_endpoints.clear();
        self.start_campaign(RoleState::Prospective, reason);
    }

    /// Starts a new epoch and votes for itself.
    pub(crate) fn become_candidate(&mut self, reason: impl Display) {
        assert_eq!(self.role(), Role::Prospective, "every campaign begins with pre-votes");

        self.election = ElectionState {
            epoch: self.election.epoch.next(),
            leader: None,
            voted: Some(self.config.local),
            ..self.election
        };
        self.leader_endpoints.clear();
        self.save_election();

        self.votes_since_commit += 1;
        self.start_campaign(RoleState::Candidate, reason);
    }

    fn start_campaign(&mut self, role: fn(Votes) -> RoleState, reason: impl Display) {
        let role = role(Votes::new(self.config.local.id));
        let timer = self.new_timer(Timer::of_role(role.role()));
        self.set_role(role, timer, reason);

        // The own vote of a single voter is a majority.
        self.check_election_result();
    }

    /// Becomes the leader and appends the first records of the epoch.
    pub(crate) fn become_leader(&mut self, granting: Vec<NodeId>) {
        let local = self.config.local;
        let voted = self.election.voted;
        assert_eq!(self.role(), Role::Candidate, "only a candidate can win an election");
        assert!(voted.is_some_and(|voted| voted.matches(local)), "the winner voted for {voted:?}");
        assert!(granting.len() >= self.voters().majority(), "{granting:?} are no majority");

        // As in Kafka's file, the state of a leader has no vote. The state is saved before the
        // first record, so a restart finds that this node has led the epoch.
        self.election.leader = Some(local.id);
        self.election.voted = None;
        self.save_election();

        let role = RoleState::Leader(Box::new(LeaderState::new(self.log.end())));
        let timer = self.new_timer(Timer::CheckQuorum);
        self.set_role(role, timer, "a majority has granted the vote");

        // Earlier records are committed only together with a record of this epoch. The leader
        // appends such a record at once, so that the earlier records do not wait for the next write
        // (Raft, 5.4.2 and 8).
        let records = self.epoch_start_records(granting);
        self.append_control_records(records);
    }

    /// Stops leading without leaving the epoch.
    pub(crate) fn become_resigned(&mut self, reason: impl Display) {
        assert_eq!(self.role(), Role::Leader, "only a leader can resign");

        // Nothing is saved: the state of a leader already restarts as Resigned.
        let successors = self.preferred_successors();
        let resigned = ResignedState { successors, ..ResignedState::default() };
        let timer = self.new_timer(Timer::Successor);
        self.set_role(RoleState::Resigned(resigned), timer, reason);
        self.fail_pending_fetches();
    }

    /// Appends a batch of control records as the leader.
    pub(crate) fn append_control_records(&mut self, records: Vec<ControlRecord>) {
        assert_eq!(self.role(), Role::Leader, "only the leader creates records");

        let base = self.log.end();
        let epoch = self.election.epoch;
        self.append_to_memory(&RaftBatch::control(base, epoch, records.clone(), ()));

        // Check-quorum starts anew for a new voter set, because its majority may need a voter whose
        // fetches have not counted so far.
        let has_voters = records.iter().any(|record| matches!(record, ControlRecord::Voters(_)));
        if has_voters && let RoleState::Leader(leader_state) = &mut self.role {
            leader_state.clear_contacts();
            self.restart_timer(Timer::CheckQuorum);
        }

        let seq = self.submit_disk_op(DiskOp::AppendControl { base, epoch, records });
        self.log.add_append_op(seq);
        self.complete_fetches_with_records();

        // A new voter may have a paced fetch, which waits for a commit that needs this voter.
        if has_voters {
            self.complete_fetches_of(&self.voters().clone());
        }
    }

    /// Adds a batch to the log and its control records to the voter set history.
    pub(crate) fn append_to_memory<Q>(&mut self, batch: &RaftBatch<Q>) {
        debug_assert!(batch.epoch <= self.election.epoch, "a batch of a future epoch is appended");
        self.log.append(batch);

        // A voter set is in force from here on, before it is committed (Ongaro's thesis, 4.1).
        for (index, record) in (0..).zip(&batch.control_records) {
            let offset = batch.base + index;
            self.voter_set_history.add_record(offset, record);
            if let ControlRecord::Voters(voters) = record {
                explain!(
                    self,
                    "the record at {offset} sets the voters to {}",
                    format_voters(voters)
                );
            }
        }
    }

    /// Writes batches that [`append_to_memory`](Self::append_to_memory) has added.
    pub(crate) fn append_to_disk(&mut self, batches: Vec<RaftBatch<P>>) {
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

        // Formatting puts the first voter set into the `0-0` checkpoint, which is never served. The
        // other replicas can only learn it from the log (KIP-853).
        let is_in_log = self.voter_set_history.last_voters_offset() >= Some(Offset::ZERO);
        let new_voters = match self.own_voter_if_changed() {
            Some(own) => voters.with_voter(self.config.local.id, own),
            None if !is_in_log => voters.clone(),
            None => return records,
        };
        records.push(ControlRecord::KRaftVersion(self.kraft_version()));
        records.push(ControlRecord::Voters(new_voters));
        records
    }

    /// Saves the epoch and its leader if they are new.
    fn enter_epoch(&mut self, epoch: Epoch, leader: Option<NodeId>) {
        let current = self.election.epoch;
        assert!(epoch >= current, "the epoch goes back from {current} to {epoch}");
        debug_assert!(
            epoch > current || !matches!(self.role(), Role::Leader | Role::Resigned),
            "the leader of epoch {epoch} takes another role in that epoch"
        );

        // The vote is kept within its epoch, or the node could vote twice (Raft, 5.2). Only the
        // winner clears it: as Leader or Resigned it denies all votes of that epoch.
        let voted = if epoch == current { self.election.voted } else { None };

        let next = ElectionState { epoch, leader, voted, ..self.election };
        if next != self.election {
            self.election = next;
            self.save_election();
        }
    }

    /// Replaces the role. Its pending requests, voter change and transfer end.
    fn set_role(&mut self, role: RoleState, timer: RoleTimer, reason: impl Display) {
        explain!(self, "{} -> {}: {reason}", self.role(), role.role());
        self.requests.on_role_change();
        self.timer = timer;

        let previous = std::mem::replace(&mut self.role, role);
        self.resume_or_drop_paused_snapshot();
        match previous {
            RoleState::Follower(follower) if self.role() == Role::Prospective => {
                self.paused_snapshot =
                    follower.partial_snapshot.map(|partial| (self.election, partial));
            }
            RoleState::Follower(follower) => self.drop_partial_snapshot(follower.partial_snapshot),
            RoleState::Leader(leader_state) => {
                self.fail_voter_change(leader_state.voter_change);
                self.fail_leader_transfer(leader_state.transfer);
            }
            _ => {}
        }
    }

    /// A new follower grants no lease yet. It may have heard of the leader from a third node or
    /// from a forged request, so the leader has to respond first.
    fn new_follower(&self) -> RoleState {
        RoleState::Follower(FollowerState {
            lease_until: MonoTime::ZERO,
            leader_hw: None,
            received_bytes_at: MonoTime::ZERO,
            announced_at: MonoTime::ZERO,
            update_voter_at: self.now + self.config.fetch_timeout,
            is_voter_updated: false,
            window: None,
            partial_snapshot: None,
        })
    }
}
