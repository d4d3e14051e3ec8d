//! The leader: it appends records, serves fetches, advances the high watermark and announces
//! itself.

use quorate_types::{Endpoint, Epoch, ErrorCode, MonoTime, NodeId, Offset, ReplicaKey};

use crate::leader_state::LeaderState;
use crate::request_manager::{Peer, RequestKind};
use crate::role::RoleState;
use crate::rpc::{
    BeginQuorumEpochRequest, FetchRequest, FetchResponse, FetchResult, Request, Response,
};
use crate::{AppendError, Batch, Raft, RequestId};

impl<P> Raft<P> {
    /// Appends records of the state machine. The batches must be contiguous from `base`, belong to
    /// `epoch`, and contain no control records. Appended records are not committed yet.
    ///
    /// # Errors
    /// Nothing was appended; see [`AppendError`].
    pub fn append(
        &mut self,
        now: MonoTime,
        epoch: Epoch,
        base: Offset,
        batches: Vec<Batch<P>>,
    ) -> Result<(), AppendError> {
        self.now = self.now.max(now);
        let leads = matches!(self.role, RoleState::Leader(_)) && self.shutdown_deadline.is_none();
        if self.is_failed() || !leads || epoch != self.election.epoch {
            return Err(AppendError::NotLeader);
        }
        if base != self.log.end() {
            return Err(AppendError::UnexpectedBaseOffset);
        }
        if !are_valid_appends(&batches, base, epoch) {
            return Err(AppendError::Invalid);
        }
        if self.is_full() {
            return Err(AppendError::Full);
        }
        for batch in &batches {
            self.append_to_memory(batch);
        }
        self.append_to_disk(batches);
        self.complete_fetches(false);
        self.run_due_actions();
        Ok(())
    }

    /// Handles a fetch. In order: (1) invalid numbers; (2) this node does not lead that epoch; (3)
    /// the fetcher's log is compared, and its progress recorded if it is a prefix of this log; (4)
    /// the response is sent, or waits for new records.
    pub(crate) fn on_fetch(&mut self, from: RequestId, fetch: FetchRequest) {
        let numbers = fetch.max_wait_ms >= 0
            && fetch.offset.0 >= 0
            && fetch.last_epoch >= Epoch(0)
            && fetch.last_epoch <= fetch.epoch;
        let observes = |key: ReplicaKey| !self.voters().contains(key);
        if numbers && fetch.replica.is_none_or(observes) && self.is_newer_epoch(fetch.epoch) {
            self.on_newer_observer_epoch(fetch.epoch);
        }
        let checked = if numbers {
            self.check_is_leader(Some(fetch.epoch))
        } else {
            Err(ErrorCode::InvalidRequest)
        };
        let own = fetch.replica.is_some_and(|key| key.id == self.config.local.id);
        let checked = match checked {
            Ok(()) if own => Err(ErrorCode::UnknownServerError),
            checked => checked,
        };
        if let Err(error) = checked {
            return self.respond_with_error(from, &Request::Fetch(fetch), error);
        }
        let result = self.log.validate_offset_and_epoch(fetch.offset, fetch.last_epoch);
        if let (Some(replica), FetchResult::Nothing | FetchResult::Records(_)) =
            (fetch.replica, result)
        {
            self.record_fetch(replica, fetch.offset);
        }
        if !matches!(self.role, RoleState::Leader(_)) {
            // This fetch has committed the removal of the leader itself.
            let request = Request::Fetch(fetch);
            return self.respond_with_error(from, &request, ErrorCode::NotLeaderOrFollower);
        }
        match self.immediate_fetch_response(&fetch) {
            Some(response) => self.respond(from, Response::Fetch(response)),
            None => self.pending_fetches.add(self.now, from, fetch),
        }
    }

    /// A leader sends no BeginQuorumEpoch to observers, so an observer in a larger epoch could not
    /// return. The leader adopts the larger epoch if such fetches continue for a fetch timeout. A
    /// single fetch has no effect.
    fn on_newer_observer_epoch(&mut self, epoch: Epoch) {
        let (now, timeout) = (self.now, self.config.fetch_timeout);
        let RoleState::Leader(leader_state) = &mut self.role else {
            return;
        };
        match leader_state.newer_observer_epoch {
            Some((known, since)) if epoch <= known && now < since + timeout * 2 => {
                if epoch == known && now >= since + timeout {
                    self.become_unattached(epoch, None);
                }
            }
            _ => leader_state.newer_observer_epoch = Some((epoch, now)),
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
        let (now, leader_end) = (self.now, self.log.end());
        let key = self.voter_key(replica);
        let timeout = self.config.observer_session_timeout;
        if let RoleState::Leader(leader_state) = &mut self.role {
            leader_state.record_fetch(now, key, end, leader_end);
            leader_state.clear_inactive_observers(now, timeout, self.voter_set_history.voters());
        }
        self.record_contact(Some(replica));
        self.advance_high_watermark();
    }

    /// Records a contact. Contacts with a majority of the voters renew the leadership.
    pub(crate) fn record_contact(&mut self, replica: Option<ReplicaKey>) {
        let voters = self.voter_set_history.voters();
        let Some(replica) = replica.filter(|replica| voters.contains(*replica)) else {
            return;
        };
        let begin = self.now + self.config.begin_quorum_epoch_interval();
        if let RoleState::Leader(leader_state) = &mut self.role {
            leader_state.postpone_begin_quorum_epoch(replica.id, begin);
            if leader_state.record_contact(replica.id, self.config.local.id, voters) {
                self.role_deadline = self.now + self.config.check_quorum_timeout();
            }
        }
    }

    /// The endpoints of a voter: the reported ones if there are any.
    pub(crate) fn known_endpoints(&self, leader_state: &LeaderState, id: NodeId) -> Vec<Endpoint> {
        match leader_state.reported_voters.get(&id) {
            Some(reported) => reported.endpoints.clone(),
            None if id == self.config.local.id && !self.config.endpoints.is_empty() => {
                self.config.endpoints.clone()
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

    /// The response to a fetch, or `None` if the fetch has to wait.
    fn immediate_fetch_response(&self, fetch: &FetchRequest) -> Option<FetchResponse> {
        let RoleState::Leader(leader_state) = &self.role else {
            return None;
        };
        let response = self.build_fetch_response(leader_state, fetch);
        let nothing_new = matches!(response.body, FetchResult::Nothing)
            && fetch.high_watermark.0 >= Offset::to_wire(leader_state.high_watermark);
        (!nothing_new || fetch.max_wait_ms == 0).then_some(response)
    }

    fn build_fetch_response(
        &self,
        leader_state: &LeaderState,
        fetch: &FetchRequest,
    ) -> FetchResponse {
        FetchResponse {
            error: ErrorCode::None,
            leadership: self.leadership(),
            high_watermark: leader_state.high_watermark,
            log_start: self.log.start(),
            body: self.log.validate_offset_and_epoch(fetch.offset, fetch.last_epoch),
        }
    }

    /// Responds to the pending fetches that now have new records. After a change of the high
    /// watermark responds to all.
    pub(crate) fn complete_fetches(&mut self, all: bool) {
        let end = self.log.end();
        let woken = self.pending_fetches.take_if(|_, fetch| all || fetch.offset < end);
        self.send_fetch_responses(woken);
    }

    /// Responds to the pending fetches whose maximum wait has passed.
    pub(crate) fn expire_pending_fetches(&mut self) {
        let now = self.now;
        let expired = self.pending_fetches.take_if(|until, _| until <= now);
        self.send_fetch_responses(expired);
        if let Some(at) = self.pending_fetches.next_expiry() {
            self.schedule_tick(at);
        }
    }

    fn send_fetch_responses(&mut self, fetches: Vec<(RequestId, FetchRequest)>) {
        for (from, fetch) in fetches {
            if let RoleState::Leader(leader_state) = &self.role {
                let response = self.build_fetch_response(leader_state, &fetch);
                self.respond(from, Response::Fetch(response));
            }
        }
    }

    /// Refuses all pending fetches, because this node no longer leads.
    pub(crate) fn fail_pending_fetches(&mut self) {
        for (from, fetch) in self.pending_fetches.take_if(|_, _| true) {
            self.respond_with_error(from, &Request::Fetch(fetch), ErrorCode::NotLeaderOrFollower);
        }
    }

    /// Advances the high watermark to the offset that a majority has on disk. It must lie in the
    /// current epoch and be durable on this node as well.
    pub(crate) fn advance_leader_high_watermark(&mut self) {
        let durable_end = self.log.durable_end();
        let (local, voters) = (self.config.local, self.voter_set_history.voters());
        let RoleState::Leader(leader_state) = &mut self.role else {
            return;
        };
        let reached = leader_state.majority_end(local, durable_end, voters);
        if reached > leader_state.high_watermark {
            leader_state.high_watermark = reached;
            if let Some(end) = reached {
                self.raise_high_watermark(end);
                self.complete_fetches(true);
                self.on_committed(end);
            }
        }
    }

    /// Sends BeginQuorumEpoch to the voters that have not fetched for a while, or that a read waits
    /// for.
    pub(crate) fn send_begin_quorum_epoch(&mut self) {
        let local = self.config.local.id;
        for id in self.other_voters() {
            let RoleState::Leader(leader_state) = &self.role else {
                return;
            };
            let (due, reads) = (leader_state.begin_quorum_epoch_due(id), &leader_state.reads);
            let (read, read_waits) = (reads.last_requested(), reads.is_waiting_for(id));
            if due > self.now && !read_waits {
                self.schedule_tick(due);
                continue;
            }
            if !self.is_peer_ready(Peer::Node(id)) {
                continue;
            }
            let directory = self.voters().get(id).and_then(|voter| voter.directory);
            let begin = BeginQuorumEpochRequest {
                voter: Some(ReplicaKey::new(id, directory)),
                leader: local,
                epoch: self.election.epoch,
                endpoints: self.config.endpoints.clone(),
            };
            self.send_request(
                Peer::Node(id),
                RequestKind::BeginQuorumEpoch { read },
                Request::BeginQuorumEpoch(begin),
            );
            let again = self.now + self.config.begin_quorum_epoch_interval();
            if let RoleState::Leader(leader_state) = &mut self.role {
                leader_state.postpone_begin_quorum_epoch(id, again);
            }
            self.schedule_tick(again);
        }
        self.send_api_versions_request();
    }

    /// The other voters, ordered by the ends of their logs, the largest first.
    pub(crate) fn preferred_successors(&self) -> Vec<ReplicaKey> {
        let RoleState::Leader(leader_state) = &self.role else {
            return Vec::new();
        };
        let others = self.other_voters();
        let is_other = |key: &ReplicaKey| others.contains(&key.id);
        let mut keys: Vec<ReplicaKey> = self.voters().replica_keys().filter(is_other).collect();
        keys.sort_by_key(|key| std::cmp::Reverse(leader_state.progress_of(*key).end));
        keys
    }

    /// The state machine resigns.
    pub(crate) fn on_resign(&mut self, epoch: Epoch) {
        if matches!(self.role, RoleState::Leader(_)) && epoch == self.election.epoch {
            self.become_resigned();
        }
    }
}

/// Whether the batches are contiguous data batches of the epoch, starting at `base`.
fn are_valid_appends<P>(batches: &[Batch<P>], base: Offset, epoch: Epoch) -> bool {
    let mut end = base;
    for batch in batches {
        let fits = batch.base == end && batch.end > batch.base && batch.epoch == epoch;
        if !fits || !batch.control_records.is_empty() {
            return false;
        }
        end = batch.end;
    }
    end > base
}
