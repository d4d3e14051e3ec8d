//! The state machine: it handles an input and returns outputs.
//!
//! Each input has three steps: the input is handled, then the timeouts that have passed, then all
//! requests are sent that the role needs and that do not wait for the disk. So the handlers only
//! change the state and respond. A request that has failed is sent again, because the state still
//! needs it.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_types::{
    Endpoint, Epoch, ErrorCode, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng,
    VoterSet,
};

use crate::abstention::Abstention;
use crate::disk_queue::DiskQueue;
use crate::explain::explain;
use crate::identity::IdentityState;
use crate::leader_search::LeaderSearch;
use crate::log::Log;
use crate::new_addresses::NewAddresses;
use crate::pending_fetches::PendingFetches;
use crate::request_manager::{Peer, PeerReadiness, RequestKind, RequestManager};
use crate::role::{PartialSnapshot, Role, RoleState};
use crate::rpc::{ApiVersionsResponse, LeaderAndEpoch, Request, Response};
use crate::timer::{RoleTimer, Timer};
use crate::voter_set_history::VoterSetHistory;
use crate::{
    Config, Destination, DiskOp, DiskReplacement, DiskSeq, ElectionState, FatalError, OutboundId,
    PersistentState, PersistentStateError, RaftInput, RaftOutput, RequestId,
};

/// A timer that started at the very end of time would expire again and again.
const MAX_TIME: MonoTime = MonoTime(u64::MAX / 4 * 3);

/// The Raft state machine of a node. The [crate](crate) documentation describes how it is driven.
///
/// A clone behaves like the original, so a test can try several continuations of one state. Two
/// clones must not vote in the same quorum. The `Debug` output contains the whole state.
///
/// `P` is the payload of batches and snapshot chunks, such as their bytes. Raft never reads it.
#[derive(Debug, Clone)]
#[doc(alias = "KafkaRaftClient")]
pub struct Raft<P> {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    pub(crate) now: MonoTime,
    pub(crate) election: ElectionState,
    /// The endpoints that the leader has reported. If there are none, those in the voter set are
    /// used.
    pub(crate) leader_endpoints: Vec<Endpoint>,
    pub(crate) role: RoleState,
    pub(crate) timer: RoleTimer,
    pub(crate) log: Log,
    pub(crate) voter_set_history: VoterSetHistory,
    pub(crate) identity: IdentityState,
    pub(crate) new_addresses: NewAddresses,
    pub(crate) disk_replacement: DiskReplacement,
    /// Whether a fetch has succeeded since this node last requested a change of its own entry in
    /// the voter set.
    pub(crate) has_fetched_since_join_request: bool,
    pub(crate) is_joining_paused: bool,
    pub(crate) abstention: Option<Abstention>,
    pub(crate) disk: DiskQueue,
    pub(crate) requests: RequestManager,
    pub(crate) leader_search: Option<LeaderSearch>,
    pub(crate) pending_fetches: PendingFetches,
    pub(crate) high_watermark: Option<Offset>,
    /// The epoch whose leader is known to be gone or to have resigned.
    pub(crate) gone_leader_epoch: Option<Epoch>,
    /// The epoch in which this node has ended its campaign to break a tie.
    pub(crate) yielded_epoch: Option<Epoch>,
    /// How long a sync takes while the disk is slow, and otherwise zero.
    pub(crate) slow_sync_time: Duration,
    /// In how many elections this node has voted since its high watermark last moved.
    pub(crate) votes_since_commit: u32,
    /// The snapshot that is about to replace the log.
    pub(crate) installing: Option<PartialSnapshot>,
    /// The snapshot that a Prospective voter was fetching, and from which leader.
    pub(crate) paused_snapshot: Option<(ElectionState, PartialSnapshot)>,
    /// The deadline of the shutdown.
    pub(crate) shutdown_deadline: Option<MonoTime>,
    /// The received requests whose responses the driver has not taken yet.
    open_requests: BTreeSet<RequestId>,
    stopped: bool,
    failed: bool,
    last_reported: LastReportedState,
    deadline: Option<MonoTime>,
    outputs: VecDeque<RaftOutput<P>>,
}

/// The state that was last reported to the driver.
#[derive(Debug, Clone, Default)]
struct LastReportedState {
    leader: Option<(Epoch, Option<NodeId>, Option<Offset>)>,
    version_and_voters: Option<(KRaftVersion, VoterSet)>,
    /// The revision of the voter set history at the last report.
    revision: Option<u64>,
}

impl<P> Raft<P> {
    /// Creates a node from the state on its disk. Call [`poll`](Self::poll) next, because the start
    /// already produces outputs.
    ///
    /// `rng` randomizes the election timeouts, so seed it differently on each node. `now` can have
    /// any origin, but all later calls must use the same clock.
    ///
    /// # Errors
    /// If the state contradicts itself, or the node has lost its vote. See
    /// [`PersistentStateError`].
    pub fn new(
        config: Config,
        state: PersistentState,
        rng: Rng,
        now: MonoTime,
    ) -> Result<Raft<P>, PersistentStateError> {
        state.log.check_consistency()?;

        let config = config.clamped();
        let now = now.min(MAX_TIME);
        let last_id = state.election.unwrap_or_default().last_used_id();
        let fallback = state.static_voters.unwrap_or_default();
        let mut raft = Raft {
            disk_replacement: config.disk_replacement,
            has_fetched_since_join_request: true,
            is_joining_paused: false,
            abstention: None,
            leader_search: LeaderSearch::new(&config, now),
            config,
            rng,
            now,
            election: ElectionState::default(),
            leader_endpoints: Vec::new(),
            role: RoleState::Unattached,
            timer: RoleTimer::new(Timer::Election, now),
            log: Log::from_summary(&state.log),
            voter_set_history: VoterSetHistory::new(fallback, &state.log.control_records),
            identity: IdentityState::default(),
            new_addresses: NewAddresses::default(),
            disk: DiskQueue::after(DiskSeq(last_id)),
            requests: RequestManager::after(OutboundId(last_id)),
            pending_fetches: PendingFetches::default(),
            high_watermark: None,
            gone_leader_epoch: None,
            yielded_epoch: None,
            slow_sync_time: Duration::ZERO,
            votes_since_commit: 0,
            installing: None,
            paused_snapshot: None,
            shutdown_deadline: None,
            open_requests: BTreeSet::new(),
            stopped: false,
            failed: false,
            last_reported: LastReportedState::default(),
            deadline: None,
            outputs: VecDeque::new(),
        };

        // Only a snapshot is known to be committed. The next leader may truncate the records after
        // it.
        if let Some(snapshot) = raft.log.latest_snapshot() {
            raft.push_output(RaftOutput::LoadSnapshot { snapshot });
            raft.raise_high_watermark(snapshot.offset);
        }

        raft.enter_initial_role(state.election)?;
        raft.run_due_actions();
        Ok(raft)
    }

    /// Processes one input, and any timeouts that have expired by `now`. Afterwards, call
    /// [`poll`](Self::poll) until it returns `None`.
    pub fn handle(&mut self, now: MonoTime, input: RaftInput<P>) {
        self.advance_time(now);

        match input {
            RaftInput::Request { from, body } => self.on_request(from, body),
            RaftInput::RequestCancelled { from } => self.cancel_request(from),
            RaftInput::Response { call, result } => self.on_response(call, result),
            // This includes `Durable`: after a failed sync the kernel may drop the unwritten pages,
            // so a later sync that succeeds proves nothing.
            _ if self.failed => {}
            RaftInput::Tick => {}
            // This input follows every response with records, and makes nothing else due.
            RaftInput::RecordsSent { to, end } => return self.on_records_sent(to, end),
            RaftInput::Receiving { node } => self.on_receiving(node),
            RaftInput::SlowDisk { sync_time } => self.slow_sync_time = sync_time,
            RaftInput::PeerDown { node } => self.on_peer_down(node),
            RaftInput::Durable { upto } => self.on_durable(upto),
            RaftInput::DiskFailed { seq } => self.fail_permanently(FatalError::Disk { seq }),
            RaftInput::SnapshotInstalled { id, voters, version } => {
                self.on_snapshot_installed(id, voters, version)
            }
            RaftInput::SnapshotAdded { id, size } => self.on_snapshot_added(id, size),
            RaftInput::LogStartMoved { log_start, earliest } => {
                self.on_log_start_moved(log_start, earliest)
            }
            RaftInput::Read { id } => self.on_read(id),
            RaftInput::Resign { epoch } => self.on_resign(epoch),
            RaftInput::Shutdown { within } => self.shutdown_deadline = Some(self.now + within),
        }

        self.run_due_actions();
    }

    /// Removes and returns the next output. Execute the outputs in this order.
    pub fn poll(&mut self) -> Option<RaftOutput<P>> {
        match self.outputs.front()? {
            RaftOutput::Disk { seq, .. } => self.disk.on_polled(*seq),
            RaftOutput::SendResponse { to, .. } => {
                self.open_requests.remove(to);
            }
            _ => {}
        }
        self.outputs.pop_front()
    }

    /// The time at which the driver must pass [`RaftInput::Tick`], or `None` if no timer is
    /// running. Every input and every append can change the deadline.
    pub fn deadline(&self) -> Option<MonoTime> {
        self.deadline
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.config.local.id
    }

    /// The current epoch, which is the largest epoch that this node has accepted.
    pub fn epoch(&self) -> Epoch {
        self.election.epoch
    }

    /// The leader of the current epoch, if this node knows it. A leader that has resigned is
    /// returned until the next epoch begins. To find out whether this node can append, use
    /// [`role`](Self::role).
    pub fn leader(&self) -> Option<NodeId> {
        self.election.leader
    }

    /// The known endpoints of the leader.
    pub fn leader_endpoints(&self) -> Vec<Endpoint> {
        match self.election.leader {
            Some(leader) if leader == self.config.local.id => self.advertised_endpoints(),
            Some(leader) if self.leader_endpoints.is_empty() => self.endpoints_of(leader),
            Some(_) => self.leader_endpoints.clone(),
            None => Vec::new(),
        }
    }

    /// The current role.
    pub fn role(&self) -> Role {
        self.role.role()
    }

    /// Whether this node is one of the current [`voters`](Self::voters).
    pub fn is_voter(&self) -> bool {
        self.config.is_controller && self.voters().contains(self.config.local)
    }

    /// The current epoch, leader and vote, which may not have reached the disk yet.
    pub fn election(&self) -> ElectionState {
        self.election
    }

    /// The offset of the oldest record in the log. Earlier records exist only in a snapshot.
    pub fn log_start(&self) -> Offset {
        self.log.start()
    }

    /// The offset that the next record will have. The records before this offset are not
    /// necessarily durable or committed.
    pub fn log_end(&self) -> Offset {
        self.log.end()
    }

    /// Whether [`append`](Self::append) would fail with [`Full`](crate::RaftAppendError::Full),
    /// because too many appends are waiting for the disk or the leadership is being transferred.
    /// Both conditions are temporary, so apply backpressure instead of resigning.
    pub fn is_full(&self) -> bool {
        self.log.pending_len() >= self.config.max_unflushed_appends || self.is_draining()
    }

    /// The end of the log and the epoch of its last record.
    pub fn end_offset_and_epoch(&self) -> OffsetAndEpoch {
        self.log.end_offset_and_epoch()
    }

    /// The epoch of the record at offset `end - 1`. Returns `None` if that record is neither in the
    /// log nor the last record of the earliest snapshot.
    pub fn epoch_before(&self, end: Offset) -> Option<Epoch> {
        let snapshot = self.log.earliest_snapshot().filter(|id| id.offset == end);
        self.log.epoch_before(end).or(snapshot.map(|id| id.epoch))
    }

    /// The offset to which this replica would truncate its log if a leader reported the diverging
    /// epoch `theirs`. The call does not change the log.
    pub fn truncation_point(&self, theirs: OffsetAndEpoch) -> Offset {
        self.log.truncation_point(theirs)
    }

    /// The offset after the last record that the driver has reported as durable.
    pub fn durable_end(&self) -> Offset {
        self.log.durable_end()
    }

    /// The offset after the last record that is both committed and durable on this node. You can
    /// apply all records before this offset.
    ///
    /// The high watermark never decreases while the node runs. After a restart it is the end of the
    /// latest snapshot, or `None`, until the node learns of a later commit.
    pub fn high_watermark(&self) -> Option<Offset> {
        self.high_watermark
    }

    /// The high watermark of the current leader, as far as this node knows it. Unlike
    /// [`high_watermark`](Self::high_watermark) it may be beyond the end of this log.
    pub fn leader_high_watermark(&self) -> Option<Offset> {
        match &self.role {
            RoleState::Leader(leader_state) => leader_state.high_watermark,
            RoleState::Follower(follower) => follower.leader_hw,
            _ => None,
        }
    }

    /// The current voter set. A voter set takes effect as soon as it is in the log, even before it
    /// is committed. If the log contains no voter set, these are the static voters.
    pub fn voters(&self) -> &VoterSet {
        self.voter_set_history.voters()
    }

    /// The current `kraft.version`: 0 if the voters are fixed, and 1 if they can change. Like a
    /// voter set, a new version takes effect before it is committed.
    pub fn kraft_version(&self) -> KRaftVersion {
        self.voter_set_history.kraft_version()
    }

    /// The `kraft.version` and the voter set that result from the records before `end`. Store both
    /// in a snapshot that ends at `end`.
    pub fn version_and_voters_before(&self, end: Offset) -> (KRaftVersion, &VoterSet) {
        self.voter_set_history.members_before(end)
    }

    /// The snapshot that this node offers to followers. You may delete the records before its end.
    pub fn latest_snapshot(&self) -> Option<OffsetAndEpoch> {
        self.log.latest_snapshot()
    }

    /// The sequence number of the latest [`RaftOutput::Disk`], which may not be durable yet.
    pub fn last_disk_seq(&self) -> DiskSeq {
        self.disk.last_seq()
    }

    /// Whether the node has stopped after [`RaftOutput::Fatal`].
    pub fn is_failed(&self) -> bool {
        self.failed
    }

    fn on_request(&mut self, from: RequestId, body: Request) {
        // The driver would send the response to an earlier request with this id to the new caller.
        if !self.open_requests.insert(from) {
            self.cancel_request(from);
            self.open_requests.insert(from);
        }

        if self.failed {
            return self.respond_with_error(from, &body, ErrorCode::BrokerNotAvailable);
        }

        match body {
            Request::Vote(vote) if self.is_vote_for_other_process(&vote) => {
                self.refuse_vote_for_other_process(from, vote);
            }
            Request::Vote(vote) => self.on_vote(from, &vote),
            Request::BeginQuorumEpoch(begin) => self.on_begin_quorum_epoch(from, begin),
            Request::EndQuorumEpoch(end) => self.on_end_quorum_epoch(from, end),
            Request::Fetch(fetch) => self.on_fetch(from, fetch),
            Request::FetchSnapshot(fetch) => self.on_fetch_snapshot(from, &fetch),
            Request::DescribeQuorum => {
                let response = self.describe_quorum_response();
                self.respond(from, Response::DescribeQuorum(response));
            }
            Request::AddVoter(add) => self.on_add_voter(from, add),
            Request::RemoveVoter(remove) => self.on_remove_voter(from, &remove),
            Request::UpdateVoter(update) => self.on_update_voter(from, update),
            Request::TransferLeader(target) => self.on_transfer_leader(from, target),
            Request::ApiVersions => {
                let kraft_versions = Some(self.config.kraft_versions);
                let response = ApiVersionsResponse { error: ErrorCode::None, kraft_versions };
                self.respond(from, Response::ApiVersions(response));
            }
        }
    }

    fn cancel_request(&mut self, from: RequestId) {
        if !self.open_requests.remove(&from) {
            return;
        }

        self.pending_fetches.remove(from);
        self.cancel_voter_change_response(from);
        self.cancel_transfer_response(from);
        self.disk.drop_deferred_response(from);
        self.outputs
            .retain(|output| !matches!(output, RaftOutput::SendResponse { to, .. } if *to == from));
    }

    /// Handles timeouts, sends requests, reports changes, and determines the next deadline.
    pub(crate) fn run_due_actions(&mut self) {
        // Each step below schedules a tick for whatever it still waits for. So no request can have
        // expired before the previous deadline.
        if self.deadline.take().is_none_or(|deadline| deadline <= self.now) {
            self.expire_requests();
        }

        if !self.failed {
            self.update_foreign_entry();
            self.update_disk_replacement();
            self.update_abstention();

            // A new role can inherit a timeout that has passed.
            while self.handle_role_timeout() {}
            self.complete_due_fetches();
            self.advance_voter_change();
            self.advance_address_checks();
            self.advance_leader_transfer();
            self.report_stopped();
            if self.has_role_timer()
                && let Some(at) = self.role_timeout()
            {
                self.schedule_tick(at);
            }
        }

        // Peers act on the epoch in a request, and a candidate counts its own vote. If a crash lost
        // that epoch or vote, this node could vote again in that epoch (Ongaro's thesis, 3.8).
        if self.disk.is_election_durable() {
            self.send_requests();
        }
        if let Some((expires_at, _)) = self.requests.next_expiry() {
            self.schedule_tick(expires_at);
        }

        self.confirm_reads();
        self.report_leader();
        self.report_voters();
        self.debug_assert_invariants();
    }

    fn send_requests(&mut self) {
        let is_stopping = self.shutdown_deadline.is_some() || self.failed;
        if !is_stopping {
            self.send_identity_probe();
            self.send_address_probe();
            self.probe_new_addresses();
        }
        if self.is_suspended() {
            return;
        }

        match self.role {
            // A stopping node sends EndQuorumEpoch too, so that a successor takes over without a
            // fetch timeout.
            RoleState::Resigned(_) => self.send_end_quorum_epoch(),
            _ if is_stopping => {}
            RoleState::Unattached => self.discover_leader(),
            RoleState::Prospective(_) | RoleState::Candidate(_) => self.send_vote_requests(),
            RoleState::Leader(_) => {
                self.send_begin_quorum_epoch();
                self.send_api_versions_request();
            }
            RoleState::Follower(_) => self.fetch_from_leader(),
        }

        if !is_stopping {
            self.search_leader();
        }
    }

    /// Whether the timeout of the role can have an effect.
    fn has_role_timer(&self) -> bool {
        match self.role {
            RoleState::Unattached | RoleState::Follower(_) => self.can_campaign(),
            _ => true,
        }
    }

    /// Reports the end of a shutdown, once.
    fn report_stopped(&mut self) {
        let Some(deadline) = self.shutdown_deadline else {
            return;
        };

        // A leader stays until there is a new epoch: the voters have to get its EndQuorumEpoch, and
        // its successor may need its pre-vote.
        let is_alone = self.voters().ids().all(|id| id == self.config.local.id);
        let has_led = matches!(self.role, RoleState::Leader(_) | RoleState::Resigned(_));
        if has_led && !is_alone && !self.is_suspended() && self.now < deadline {
            return self.schedule_tick(deadline);
        }

        if !self.stopped {
            self.stopped = true;
            self.push_output(RaftOutput::Stopped);
        }
    }

    /// Reports the epoch and its leader if they have changed.
    fn report_leader(&mut self) {
        let epoch = self.election.epoch;
        let (leader, epoch_start) = match &self.role {
            RoleState::Leader(leader_state) => {
                (self.election.leader, Some(leader_state.epoch_start))
            }
            // A resigned leader is still the leader of its epoch, but its state machine must stop.
            _ if self.election.leader == Some(self.config.local.id) => (None, None),
            _ => (self.election.leader, None),
        };

        if self.last_reported.leader != Some((epoch, leader, epoch_start)) {
            self.last_reported.leader = Some((epoch, leader, epoch_start));
            self.push_output(RaftOutput::Leader { epoch, leader, epoch_start });
        }
    }

    /// Reports the voter set and the `kraft.version` if they have changed.
    fn report_voters(&mut self) {
        // This runs after every input. The revision saves copying and comparing the set each time.
        let revision = self.voter_set_history.revision();
        if self.last_reported.revision == Some(revision) {
            return;
        }
        self.last_reported.revision = Some(revision);

        let version = self.kraft_version();
        let voters = self.voters().clone();
        let current = Some((version, voters.clone()));
        if self.last_reported.version_and_voters != current {
            self.last_reported.version_and_voters = current;
            self.push_output(RaftOutput::VotersChanged { version, voters });
        }
    }

    /// Stops after a fatal error: the node does not acknowledge, vote or fetch any more. A leader
    /// still sends EndQuorumEpoch.
    pub(crate) fn fail_permanently(&mut self, reason: FatalError) {
        explain!(self, "stopping for good: {reason}");
        if matches!(self.role, RoleState::Leader(_)) {
            self.become_resigned("this node has failed");
        }
        self.failed = true;

        // The deferred responses depend on an epoch or a vote that will never be known to be
        // durable.
        self.disk.drop_deferred_responses();
        self.push_output(RaftOutput::Fatal { reason });
    }
}

impl<P> Raft<P> {
    pub(crate) fn advance_time(&mut self, now: MonoTime) {
        self.now = now.clamp(self.now, MAX_TIME);
    }

    pub(crate) fn push_output(&mut self, output: RaftOutput<P>) {
        self.outputs.push_back(output);
    }

    pub(crate) fn submit_disk_op(&mut self, op: DiskOp<P>) -> DiskSeq {
        let saves_election = matches!(op, DiskOp::SaveElection(_));
        let seq = self.disk.push(self.now, saves_election);
        self.push_output(RaftOutput::Disk { seq, op });
        seq
    }

    /// Saves epoch, leader and vote. Responses and requests wait until this is durable.
    pub(crate) fn save_election(&mut self) {
        // Each save costs two syncs. A vote in a new epoch needs only the second of its two states.
        if let Some(RaftOutput::Disk { op: DiskOp::SaveElection(state), .. }) =
            self.outputs.back_mut()
            && state.epoch == self.election.epoch
        {
            *state = self.election;
            return;
        }
        self.submit_disk_op(DiskOp::SaveElection(self.election));
    }

    /// Sends a response as soon as the current epoch and vote are durable.
    pub(crate) fn respond(&mut self, to: RequestId, body: Response) {
        if let Some(body) = self.disk.defer_response(to, body) {
            self.push_output(RaftOutput::SendResponse { to, body });
        }
    }

    pub(crate) fn respond_with_error(
        &mut self,
        to: RequestId,
        request: &Request,
        error: ErrorCode,
    ) {
        let mut body = request.error_response(error, self.leadership());
        if let Response::Fetch(response) = &mut body {
            response.log_start = self.log.start();
        }
        self.respond(to, body);
    }

    /// The epoch and leader for responses. Both are omitted if they may be lost in a crash.
    pub(crate) fn leadership(&self) -> LeaderAndEpoch {
        if self.failed && !self.disk.is_election_durable() {
            return LeaderAndEpoch::default();
        }

        // Kafka's nodes end their process if a response names a leader without an endpoint.
        let endpoints = self.leader_endpoints();
        let mut leader =
            self.election.leader.filter(|id| self.has_leader_endpoint(*id, &endpoints));

        // A peer can name this node as the leader of an epoch that it does not remember to have
        // led, for example after its disk was emptied. This node does not repeat that claim.
        let has_led = matches!(self.role, RoleState::Leader(_) | RoleState::Resigned(_));
        if leader == Some(self.config.local.id) && !has_led {
            leader = None;
        }

        LeaderAndEpoch { epoch: self.election.epoch, leader, endpoints }
    }

    pub(crate) fn endpoints_of(&self, node: NodeId) -> Vec<Endpoint> {
        self.voters().get(node).map(|voter| voter.endpoints.clone()).unwrap_or_default()
    }

    pub(crate) fn send_request(&mut self, peer: Peer, kind: RequestKind, body: Request) {
        let endpoints = match peer {
            Peer::Bootstrap(_) | Peer::NewAddress(_) => Vec::new(),
            Peer::Node(id) => self.peer_endpoints(id),
        };
        self.send_request_to(peer, endpoints, kind, body);
    }

    /// Sends a request to a peer at endpoints that the voter set may not contain.
    pub(crate) fn send_request_to(
        &mut self,
        peer: Peer,
        endpoints: Vec<Endpoint>,
        kind: RequestKind,
        body: Request,
    ) {
        assert!(self.disk.is_election_durable(), "{kind:?} is sent before the epoch is durable");
        debug_assert!(
            !self.failed || kind == RequestKind::EndQuorumEpoch,
            "a failed node sends {kind:?}"
        );

        let timeout = self.config.request_timeout;
        let expires_at = self.config.times_out_requests.then(|| self.now + timeout);
        let call = self.requests.add_pending_request(peer, kind, expires_at);
        let to = match peer {
            Peer::Bootstrap(index) => Destination::Bootstrap(index),
            Peer::Node(id) | Peer::NewAddress(id) => Destination::Node { id, endpoints },
        };
        self.push_output(RaftOutput::SendRequest { call, to, body, timeout });
    }

    fn peer_endpoints(&self, id: NodeId) -> Vec<Endpoint> {
        if self.election.leader == Some(id) {
            self.leader_endpoints()
        } else {
            self.endpoints_of(id)
        }
    }

    /// Whether a request can be sent to the peer now. The end of a backoff sets the deadline.
    pub(crate) fn is_peer_ready(&mut self, peer: Peer) -> bool {
        match self.requests.readiness(peer, self.now) {
            PeerReadiness::Ready => true,
            PeerReadiness::InFlight => false,
            PeerReadiness::BackingOff { until } => {
                self.schedule_tick(until);
                false
            }
        }
    }

    /// Sends no requests to a peer for the retry backoff.
    pub(crate) fn back_off(&mut self, peer: Peer) {
        if self.is_known_leader(peer) {
            self.close_window("a request to the leader has failed");
        }
        self.requests.back_off(peer, self.now + self.retry_backoff());
    }

    pub(crate) fn schedule_tick(&mut self, at: MonoTime) {
        self.deadline = Some(self.deadline.map_or(at, |wake| wake.min(at)));
    }

    /// The other voters in ascending order. An entry with the id of this node and another directory
    /// is another voter.
    pub(crate) fn other_voters(&self) -> Vec<NodeId> {
        let own = self.is_voter().then_some(self.config.local.id);
        self.voters().ids().filter(|id| Some(*id) != own).collect()
    }
}
