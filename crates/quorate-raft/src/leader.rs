//! The leader: it appends records and serves fetches.
//!
//! A fetch carries the end of the fetcher's log (in a window, the durable end) and the epoch of its
//! last record. If the leader's log has the same record there, the fetch acknowledges everything
//! before it, and the response has the next records. Otherwise the response tells the fetcher to
//! truncate its log or to load a snapshot (KIP-595). The leader never truncates its own log (Leader
//! Append-Only; Raft, figure 3).

use std::ops::Range;
use std::time::Duration;

use quorate_types::{
    Endpoint, Epoch, ErrorCode, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, VoterSet,
};

use crate::explain::explain;
use crate::leader_state::LeaderState;
use crate::pending_fetches::{CompletedFetches, FetchWait};
use crate::role::RoleState;
use crate::rpc::{FetchRequest, FetchResponse, FetchResult, Request, Response};
use crate::timer::Timer;
use crate::{Raft, RaftAppendError, RaftBatch, RequestId};

impl<P> Raft<P> {
    /// Appends your records to the leader's log. Afterwards, drain the outputs with
    /// [`poll`](Self::poll).
    ///
    /// `epoch` and `base` are the [`epoch`](Self::epoch) and the [`log_end`](Self::log_end) that
    /// you saw when you created the records. The batches must follow each other from `base` without
    /// gaps, must belong to `epoch`, and must not contain control records.
    ///
    /// Success does not mean that the records are committed. They are committed when the high
    /// watermark passes them while this node still leads `epoch`. If the leader changes first, the
    /// new leader may keep or replace them.
    ///
    /// # Errors
    /// See [`RaftAppendError`]. After an error, none of the batches is in the log.
    pub fn append(
        &mut self,
        now: MonoTime,
        epoch: Epoch,
        base: Offset,
        batches: Vec<RaftBatch<P>>,
    ) -> Result<(), RaftAppendError> {
        self.advance_time(now);

        // The state machine has decided on these records with the log as it knew it. If that was in
        // another epoch or at another end, there may be records that it has not seen.
        if self.is_failed() || self.check_is_leader(Some(epoch)).is_err() {
            return Err(RaftAppendError::NotLeader);
        }
        if base != self.log.end() {
            return Err(RaftAppendError::UnexpectedBaseOffset);
        }
        if !are_valid_appends(&batches, base, epoch) {
            return Err(RaftAppendError::Invalid);
        }
        if self.is_full() {
            return Err(RaftAppendError::Full);
        }

        for batch in &batches {
            self.append_to_memory(batch);
        }
        self.append_to_disk(batches);

        // The followers get the records while this disk still syncs them. That is safe, because the
        // leader counts only its durable records for a commit (Ongaro's thesis, 10.2.1). If the
        // leader crashes and loses them, it never resumes this epoch, so no other records take
        // their place.
        self.complete_fetches_with_records();
        self.run_due_actions();
        Ok(())
    }

    /// Handles a fetch. The response is sent at once, or waits for new records.
    pub(crate) fn on_fetch(&mut self, from: RequestId, fetch: FetchRequest) {
        if !has_valid_numbers(&fetch) {
            explain!(self, "refused a fetch whose offset, epoch or wait is impossible: {fetch:?}");
            return self.respond_with_error(
                from,
                &Request::Fetch(fetch),
                ErrorCode::InvalidRequest,
            );
        }

        let is_voter = fetch.replica.is_some_and(|replica| self.voters().contains(replica));
        if !is_voter && self.is_newer_epoch(fetch.epoch) {
            self.on_newer_observer_epoch(fetch.epoch);
        }
        if let Err(error) = self.check_fetcher(fetch.epoch, fetch.replica) {
            return self.respond_with_error(from, &Request::Fetch(fetch), error);
        }

        // Only a prefix of this log acknowledges anything. A log that diverges has other records at
        // these offsets, and counting them would commit records that no majority has (Raft, 5.3).
        let body = self.log.validate_offset_and_epoch(fetch.offset, fetch.last_epoch);
        if let Some(replica) = fetch.replica {
            if fetch.window <= 1 {
                self.discard_window(replica);
            }

            let last = OffsetAndEpoch { offset: fetch.offset, epoch: fetch.last_epoch };
            match &body {
                FetchResult::Nothing | FetchResult::Records(_) => {
                    self.record_fetch(replica, fetch.offset);
                }
                FetchResult::Diverging(end) => explain!(
                    self,
                    "node {} has to truncate: its log ends at {last}, but matches at most up to {end}",
                    replica.id
                ),
                FetchResult::Snapshot(id) => explain!(
                    self,
                    "node {} has to load the snapshot {id}: its log ends at {last}",
                    replica.id
                ),
            }
        }

        // This fetch may have committed the removal of the leader itself, which has then resigned.
        let RoleState::Leader(leader_state) = &self.role else {
            let request = Request::Fetch(fetch);
            return self.respond_with_error(from, &request, ErrorCode::NotLeaderOrFollower);
        };

        let is_paced = !is_voter && self.has_many_replicas(leader_state);

        if let Some(voter) = fetch.replica.filter(|_| is_voter)
            && matches!(body, FetchResult::Nothing | FetchResult::Records(_))
            && self.add_to_window(voter, from, &fetch)
        {
            return;
        }

        let response = self.build_fetch_response(&fetch);
        match fetch_wait(&fetch, &response, is_paced) {
            Some(wait) => {
                let expiry = self.fetch_expiry(&fetch, is_paced);
                self.pending_fetches.add(expiry, from, fetch, wait);
            }
            None => self.respond(from, Response::Fetch(response)),
        }
    }

    /// When the maximum wait of a new fetch ends.
    fn fetch_expiry(&self, fetch: &FetchRequest, is_paced: bool) -> MonoTime {
        let requested = Duration::from_millis(u64::try_from(fetch.max_wait_ms).unwrap_or(0));

        // Paced fetches are served in the order of their expiry, so a fetch with a longer wait
        // would be overtaken by all other fetches.
        self.now + if is_paced { requested.min(self.config.fetch_max_wait) } else { requested }
    }

    /// Whether the fetches of observers are paced; see `pending_fetches.rs`.
    fn has_many_replicas(&self, leader_state: &LeaderState) -> bool {
        // An observer without an id is known only by its pending fetch.
        let replicas = leader_state.replica_count().max(self.pending_fetches.len());
        replicas > self.config.max_unpaced_replicas
    }

    /// The checks of the sender of a Fetch or a FetchSnapshot.
    pub(crate) fn check_fetcher(
        &self,
        epoch: Epoch,
        replica: Option<ReplicaKey>,
    ) -> Result<(), ErrorCode> {
        self.check_is_leader(Some(epoch))?;

        // A second process with the id of this node must not acknowledge in its name. The error is
        // not INVALID_REQUEST, because a Kafka node that gets it ends its process.
        if replica.is_some_and(|replica| replica.id == self.config.local.id) {
            explain!(self, "refused a fetch: another process has the id of this node");
            return Err(ErrorCode::UnknownServerError);
        }
        Ok(())
    }

    /// An observer in a larger epoch cannot follow this leader, and gets no BeginQuorumEpoch whose
    /// response would report that epoch. So the leader steps down if it sees the same larger epoch
    /// again one to two fetch timeouts later. A single fetch has no effect.
    fn on_newer_observer_epoch(&mut self, epoch: Epoch) {
        let now = self.now;
        let timeout = self.config.fetch_timeout;
        let RoleState::Leader(leader_state) = &mut self.role else {
            return;
        };

        // Only the largest epoch is tracked, and it is forgotten after two timeouts, so that two
        // stray fetches far apart do not add up.
        match leader_state.newer_observer_epoch {
            Some((known, since)) if epoch <= known && now < since + timeout * 2 => {
                if epoch == known && now >= since + timeout {
                    let reason = "an observer has fetched in a larger epoch for a fetch timeout";
                    self.become_unattached(epoch, None, reason);
                }
            }
            _ => {
                leader_state.newer_observer_epoch = Some((epoch, now));
                explain!(
                    self,
                    "an observer fetches in epoch {epoch}; waiting whether it continues"
                );
            }
        }
    }

    /// The first check of all requests that only a leader can handle.
    pub(crate) fn check_is_leader(&self, epoch: Option<Epoch>) -> Result<(), ErrorCode> {
        if epoch.is_some_and(|epoch| epoch < self.election.epoch) {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if epoch.is_some_and(|epoch| epoch > self.election.epoch) {
            return Err(ErrorCode::UnknownLeaderEpoch);
        }

        if !matches!(self.role, RoleState::Leader(_)) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if self.shutdown_deadline.is_some() {
            return Err(ErrorCode::BrokerNotAvailable);
        }
        Ok(())
    }

    /// Records the log end of a replica. Its log is a prefix of this log, so it acknowledges all
    /// records before that end.
    fn record_fetch(&mut self, replica: ReplicaKey, end: Offset) {
        let now = self.now;
        let leader_end = self.log.end();
        let key = self.voter_key(replica);
        let is_voter = self.voters().contains(replica);
        let timeout = self.config.observer_session_timeout;
        if let RoleState::Leader(leader_state) = &mut self.role {
            leader_state.record_fetch(now, key, is_voter, end, leader_end);
            leader_state.clear_inactive_observers(now, timeout, self.voter_set_history.voters());
        }

        self.record_contact(Some(replica));
        self.confirm_proposed_voter(replica);
        if is_voter {
            self.confirm_transfer_target(key, end);
        }
        self.advance_high_watermark();
    }

    /// Records a contact. Contacts with a majority of the voters renew the leadership.
    pub(crate) fn record_contact(&mut self, replica: Option<ReplicaKey>) {
        let RoleState::Leader(leader_state) = &mut self.role else {
            return;
        };

        // Observers cannot commit anything, so their fetches must not keep a leader in its role.
        let voters = self.voter_set_history.voters();
        let Some(voter) = replica.filter(|replica| voters.contains(*replica)) else {
            return;
        };

        let due = self.now + self.config.begin_quorum_epoch_interval();
        leader_state.postpone_begin_quorum_epoch(voter.id, due);
        if leader_state.record_contact(voter.id, self.config.local.id, voters) {
            self.restart_timer(Timer::CheckQuorum);
        }
    }

    /// The endpoints of a voter. Endpoints that the voter has reported take precedence.
    pub(crate) fn known_endpoints(&self, leader_state: &LeaderState, id: NodeId) -> Vec<Endpoint> {
        match leader_state.reported_voters.get(&id) {
            Some(reported) => reported.endpoints.clone(),
            None if id == self.config.local.id && !self.config.endpoints.is_empty() => {
                self.advertised_endpoints()
            }
            None => self.endpoints_of(id),
        }
    }

    /// The key of the replica in the voter set. Static voters have no directory there.
    pub(crate) fn voter_key(&self, replica: ReplicaKey) -> ReplicaKey {
        match self.voters().get(replica.id) {
            Some(voter) if voter.directory.is_none() => ReplicaKey::new(replica.id, None),
            _ => replica,
        }
    }

    fn build_fetch_response(&self, fetch: &FetchRequest) -> FetchResponse {
        let is_voter = fetch.replica.is_some_and(|replica| self.voters().contains(replica));
        let body = self.log.validate_offset_and_epoch(fetch.offset, fetch.last_epoch);
        self.fetch_response(body, is_voter)
    }

    pub(crate) fn fetch_response(
        &self,
        body: FetchResult<Range<Offset>>,
        offers_window: bool,
    ) -> FetchResponse {
        FetchResponse {
            error: ErrorCode::None,
            leadership: self.leadership(),
            high_watermark: self.leader_high_watermark(),
            log_start: self.log.start(),
            max_bytes: self.config.max_fetch_bytes,
            body,
            max_window: if offers_window { self.config.fetch_window } else { 1 },
        }
    }

    /// Responds to the pending fetches that now have new records, unless they are paced.
    pub(crate) fn complete_fetches_with_records(&mut self) {
        self.serve_windows();

        let end = self.log.end();
        let completed = self.pending_fetches.take_unpaced_if(|fetch| fetch.offset < end);
        self.send_fetch_responses(completed);
    }

    /// Responds to the pending fetches, because the high watermark has moved. Paced fetches follow
    /// in their turn.
    pub(crate) fn announce_commit(&mut self) {
        self.serve_windows();

        let completed = self.pending_fetches.take_unpaced_if(|_| true);
        self.send_fetch_responses(completed);
        self.pending_fetches.on_commit();
    }

    /// Responds at once to a pending fetch of each of these voters, also to a paced fetch.
    pub(crate) fn complete_fetches_of(&mut self, voters: &VoterSet) {
        for (voter, window) in &mut self.pending_fetches.windows {
            if voters.contains_id(*voter) {
                window.expire(self.now);
            }
        }
        self.serve_windows();

        let is_voter = |fetch: &FetchRequest| fetch.replica.is_some_and(|key| voters.contains(key));
        let completed = self.pending_fetches.take_if(is_voter);
        self.send_fetch_responses(completed);
    }

    /// Responds to the pending fetches whose maximum wait has passed, or whose turn has come.
    pub(crate) fn complete_due_fetches(&mut self) {
        let Some(due_at) = self.pending_fetches.next_due() else {
            return;
        };
        if self.now < due_at {
            return self.schedule_tick(due_at);
        }

        self.serve_windows();

        let is_committing = self.high_watermark < Some(self.log.end());
        let due = self.pending_fetches.take_due(self.now, is_committing);
        self.send_fetch_responses(due);

        if let Some(at) = self.pending_fetches.next_due() {
            self.schedule_tick(at);
        }
    }

    fn send_fetch_responses(&mut self, fetches: CompletedFetches) {
        for (from, fetch) in fetches {
            if matches!(self.role, RoleState::Leader(_)) {
                let response = self.build_fetch_response(&fetch);
                self.respond(from, Response::Fetch(response));
            }
        }
    }

    /// Refuses all pending fetches, because this node no longer leads.
    pub(crate) fn fail_pending_fetches(&mut self) {
        for (from, fetch) in self.pending_fetches.take_all() {
            self.respond_with_error(from, &Request::Fetch(fetch), ErrorCode::NotLeaderOrFollower);
        }
    }

    /// The state machine resigns. A late request for an earlier epoch must not end the current
    /// epoch.
    pub(crate) fn on_resign(&mut self, epoch: Epoch) {
        if matches!(self.role, RoleState::Leader(_)) && epoch == self.election.epoch {
            self.become_resigned("the state machine has resigned");
        }
    }
}

/// What a fetch waits for, or `None` if it gets this response at once.
fn fetch_wait(fetch: &FetchRequest, response: &FetchResponse, is_paced: bool) -> Option<FetchWait> {
    let has_records = match response.body {
        FetchResult::Nothing => false,
        FetchResult::Records(_) => true,
        FetchResult::Diverging(_) | FetchResult::Snapshot(_) => return None,
    };
    if fetch.max_wait_ms == 0 {
        return None;
    }

    // A new high watermark is worth a response without records: the fetcher applies nothing
    // before it knows of the commit.
    let committed = Offset(Offset::to_wire(response.high_watermark));
    let has_new_high_watermark = fetch.high_watermark < committed;
    if !is_paced {
        return if has_records || has_new_high_watermark { None } else { Some(FetchWait::News) };
    }

    let has_committed_records = fetch.offset < committed;
    if has_committed_records || has_new_high_watermark {
        Some(FetchWait::Turn)
    } else {
        Some(FetchWait::Commit)
    }
}

/// Whether a log can end where the fetch says, and its wait is not negative.
fn has_valid_numbers(fetch: &FetchRequest) -> bool {
    fetch.max_wait_ms >= 0
        && fetch.offset >= Offset::ZERO
        && fetch.last_epoch >= Epoch(0)
        && fetch.last_epoch <= fetch.epoch
}

/// Whether the batches are contiguous data batches of the epoch, starting at `base`. Control
/// records are refused, because a voter set among them would bypass the rules of voter changes.
fn are_valid_appends<P>(batches: &[RaftBatch<P>], base: Offset, epoch: Epoch) -> bool {
    let mut end = base;
    for batch in batches {
        let is_next = batch.base == end && batch.has_valid_bounds() && batch.epoch == epoch;
        if !is_next || !batch.control_records.is_empty() {
            return false;
        }
        end = batch.end;
    }
    end > base
}
