//! One Raft state machine. The test provides its peers, its disk and its clock.

use std::time::Duration;

use quorate_raft::{
    Config, Destination, DiskSeq, ElectionState, LogSummary, OutboundId, PersistentState,
    RequestId, Role, RpcError, rpc,
};
use quorate_types::{
    ControlRecord, Epoch, ErrorCode, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng,
    VoterSet,
};

use crate::node::{
    Batch, DiskOp, Input, Output, Payload, Raft, batch, endpoint, replica_key, voters,
};

pub struct TestNode {
    pub raft: Raft,
    pub now: MonoTime,
    /// The outputs that the test has not taken yet, except disk operations.
    pub outputs: Vec<Output>,
    /// All disk operations.
    pub disk_ops: Vec<DiskOp>,
    /// Whether disk operations complete at once.
    pub is_disk_working: bool,
    last_seq: DiskSeq,
    request_count: u64,
}

/// Node 1 of three static voters.
pub fn config() -> Config {
    let mut raft = Config::new(replica_key(1));
    raft.endpoints = vec![endpoint(1)];
    raft
}

pub fn three_voters() -> VoterSet {
    voters(&[1, 2, 3], false)
}

/// An empty disk in a static quorum.
pub fn empty_disk(voters: VoterSet) -> PersistentState {
    PersistentState { static_voters: Some(voters), ..PersistentState::default() }
}

/// A newly formatted disk in a dynamic quorum.
pub fn dynamic_disk(ids: &[i32]) -> PersistentState {
    let id = OffsetAndEpoch::new(0, 0);
    let voters = Some(voters(ids, true));
    let log = LogSummary::after_snapshot::<()>(id, 0, voters, KRaftVersion::DYNAMIC, &[]);
    PersistentState { log: log.unwrap(), ..PersistentState::default() }
}

pub fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A disk with this election state and `end` records, in epochs with these start offsets.
pub fn disk_with_log(election: ElectionState, epochs: &[(i32, i64)], end: i64) -> PersistentState {
    let mut state = empty_disk(three_voters());
    state.election = Some(election);
    state.log.end = Offset(end);
    let epochs = epochs.iter().map(|(epoch, start)| (Epoch(*epoch), Offset(*start)));
    state.log.epochs = epochs.collect();
    state
}

/// The response as a peer receives it, without records and snapshot bytes.
pub fn without_payload(response: rpc::Response) -> rpc::PeerResponse<Payload> {
    response.into_peer_response(|_| [], |_| (0, Payload::Nothing)).expect("a response to a peer")
}

impl TestNode {
    /// Node 1 of three static voters, with an empty disk.
    pub fn new() -> TestNode {
        TestNode::with_state(config(), empty_disk(three_voters()))
    }

    pub fn with_state(config: Config, state: PersistentState) -> TestNode {
        let raft = Raft::new(config, state, Rng::new(5), MonoTime(1)).expect("a valid disk");
        let mut node = TestNode {
            raft,
            now: MonoTime(1),
            outputs: Vec::new(),
            disk_ops: Vec::new(),
            is_disk_working: true,
            last_seq: DiskSeq(0),
            request_count: 0,
        };
        node.process_outputs();
        node
    }

    /// A leader that has committed its first records together with voter 2.
    pub fn leader(config: Config, state: PersistentState) -> TestNode {
        let mut node = TestNode::with_state(config, state);
        node.become_leader();
        node.acknowledge(2);
        node
    }

    /// A follower of node 2 in epoch 1.
    pub fn follower(config: Config, state: PersistentState) -> TestNode {
        let leader = Some(NodeId(2));
        let election = Some(ElectionState { epoch: Epoch(1), leader, ..ElectionState::default() });
        TestNode::with_state(config, PersistentState { election, ..state })
    }

    /// Takes all outputs, and completes the disk operations if the disk works.
    pub fn process_outputs(&mut self) {
        loop {
            let mut wrote = false;
            while let Some(output) = self.raft.poll() {
                match output {
                    Output::Disk { seq, op } => {
                        assert!(
                            self.disk_ops.is_empty() || seq.0 == self.last_seq.0 + 1,
                            "disk operations are numbered without gaps"
                        );
                        self.last_seq = seq;
                        self.disk_ops.push(op);
                        wrote = true;
                    }
                    output => self.outputs.push(output),
                }
            }
            if !wrote || !self.is_disk_working {
                return;
            }
            self.raft.handle(self.now, Input::Durable { upto: self.last_seq });
        }
    }

    pub fn handle_input(&mut self, input: Input) {
        self.raft.handle(self.now, input);
        self.process_outputs();
    }

    /// Completes all disk operations.
    pub fn sync_disk(&mut self) {
        let upto = self.last_seq;
        self.handle_input(Input::Durable { upto });
    }

    pub fn role(&self) -> Role {
        self.raft.role()
    }

    pub fn epoch(&self) -> i32 {
        self.raft.epoch().0
    }

    pub fn advance_time(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = self.raft.deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.handle_input(Input::Tick);
        }
        self.now = end;
        self.handle_input(Input::Tick);
    }

    /// Advances the time until the role changes.
    pub fn wait_for_role_change(&mut self) {
        let before = self.role();
        for _ in 0..1000 {
            let Some(at) = self.raft.deadline() else {
                return;
            };
            self.now = self.now.max(at);
            self.handle_input(Input::Tick);
            if self.role() != before {
                return;
            }
        }
        panic!("{before} has no timeout");
    }

    /// Sends a request. Returns the response if it is available at once.
    pub fn send_request(&mut self, body: rpc::Request) -> Option<rpc::Response> {
        let from = self.submit(body);
        self.take_response(from)
    }

    pub fn last_request_id(&self) -> RequestId {
        RequestId(self.request_count)
    }

    pub fn take_response(&mut self, request: RequestId) -> Option<rpc::Response> {
        let is_it =
            |output: &Output| matches!(output, Output::SendResponse { to, .. } if *to == request);
        let at = self.outputs.iter().position(is_it)?;
        match self.outputs.remove(at) {
            Output::SendResponse { body, .. } => Some(body),
            _ => None,
        }
    }

    /// Sends a request, and leaves its response in the outputs.
    pub fn submit(&mut self, body: rpc::Request) -> RequestId {
        self.request_count += 1;
        let from = RequestId(self.request_count);
        self.handle_input(Input::Request { from, body });
        from
    }

    /// Takes the response to a request, and returns its error code.
    pub fn take_error(&mut self, request: RequestId) -> Option<ErrorCode> {
        match self.take_response(request)? {
            rpc::Response::TransferLeader(response) => Some(response.error),
            response => Some(without_payload(response).error()),
        }
    }

    /// Sends a request, and returns the error code of the immediate response.
    pub fn error_for(&mut self, body: rpc::Request) -> ErrorCode {
        let request = self.submit(body);
        self.take_error(request).expect("an immediate response")
    }

    /// Takes the requests that the node has sent to the address `endpoint(host)`.
    pub fn take_requests_to(&mut self, host: i32) -> Vec<(OutboundId, rpc::Request)> {
        let mut requests = Vec::new();
        self.outputs.retain(|output| match output {
            Output::SendRequest { call, to: Destination::Node { endpoints, .. }, body, .. }
                if *endpoints == [endpoint(host)] =>
            {
                requests.push((*call, body.clone()));
                false
            }
            _ => true,
        });
        requests
    }

    /// Responds with nothing but an error code, an epoch and its leader.
    pub fn respond_with(
        &mut self,
        (call, request): (OutboundId, rpc::Request),
        error: ErrorCode,
        epoch: i32,
        leader: Option<i32>,
    ) {
        let response = request.error_response(error, self.leader_and_epoch(epoch, leader));
        self.respond(call, without_payload(response));
    }

    /// Takes the requests that the node has sent.
    pub fn take_requests(&mut self) -> Vec<(OutboundId, rpc::Request)> {
        let mut requests = Vec::new();
        self.outputs.retain(|output| match output {
            Output::SendRequest { call, body, .. } => {
                requests.push((*call, body.clone()));
                false
            }
            _ => true,
        });
        requests
    }

    /// Takes all requests, and returns the last fetch.
    pub fn take_fetch(&mut self) -> (OutboundId, rpc::FetchRequest) {
        let requests = self.take_requests();
        let mut fetches = requests.into_iter().filter_map(|(call, body)| match body {
            rpc::Request::Fetch(fetch) => Some((call, fetch)),
            _ => None,
        });
        fetches.next_back().expect("a fetch is pending")
    }

    pub fn respond(&mut self, call: OutboundId, response: rpc::PeerResponse<Payload>) {
        let result = Ok(response);
        self.handle_input(Input::Response { call, result });
    }

    pub fn fail_request(&mut self, call: OutboundId, error: RpcError) {
        let result = Err(error);
        self.handle_input(Input::Response { call, result });
    }

    /// Responds to all pending vote requests.
    pub fn respond_to_votes(&mut self, granted: bool) {
        for (call, body) in self.take_requests() {
            if let rpc::Request::Vote(vote) = body {
                let leadership = self.leader_and_epoch(vote.epoch.0, None);
                let error = ErrorCode::None;
                self.respond(
                    call,
                    rpc::PeerResponse::Vote(rpc::VoteResponse { error, leadership, granted }),
                );
            }
        }
    }

    pub fn leader_and_epoch(&self, epoch: i32, leader: Option<i32>) -> rpc::LeaderAndEpoch {
        rpc::LeaderAndEpoch {
            epoch: Epoch(epoch),
            leader: leader.map(NodeId),
            endpoints: Vec::new(),
        }
    }

    /// A new leader sends BeginQuorumEpoch, and gets an immediate response.
    pub fn announce_leader(&mut self, epoch: i32, leader: i32) -> rpc::Response {
        self.send_begin_quorum_epoch(epoch, leader).expect("an immediate response")
    }

    /// The same, but the response may wait for the disk.
    pub fn send_begin_quorum_epoch(&mut self, epoch: i32, leader: i32) -> Option<rpc::Response> {
        let begin = rpc::BeginQuorumEpochRequest {
            voter: None,
            leader: NodeId(leader),
            epoch: Epoch(epoch),
            endpoints: Vec::new(),
        };
        self.send_request(rpc::Request::BeginQuorumEpoch(begin))
    }

    /// A candidate requests a vote. Returns whether it is granted.
    pub fn request_vote(&mut self, epoch: i32, candidate: i32, last: OffsetAndEpoch) -> bool {
        self.send_vote_request(epoch, candidate, last, false)
    }

    pub fn request_pre_vote(&mut self, epoch: i32, candidate: i32, last: OffsetAndEpoch) -> bool {
        self.send_vote_request(epoch, candidate, last, true)
    }

    fn send_vote_request(
        &mut self,
        epoch: i32,
        from: i32,
        last: OffsetAndEpoch,
        pre_vote: bool,
    ) -> bool {
        let vote = rpc::VoteRequest {
            voter: None,
            candidate: replica_key(from),
            epoch: Epoch(epoch),
            last,
            pre_vote,
        };
        match self.send_request(rpc::Request::Vote(vote)) {
            Some(rpc::Response::Vote(response)) => response.granted,
            other => panic!("{other:?} is not a vote response"),
        }
    }

    /// Elects this node.
    pub fn become_leader(&mut self) {
        self.wait_for_role_change();
        assert_eq!(self.role(), Role::Prospective);
        self.respond_to_votes(true);
        assert_eq!(self.role(), Role::Candidate);
        self.respond_to_votes(true);
        assert_eq!(self.role(), Role::Leader);
    }

    /// A replica fetches from this node. Returns the response if it is available at once.
    pub fn receive_fetch(
        &mut self,
        replica: i32,
        offset: i64,
        last_epoch: i32,
    ) -> Option<rpc::FetchResponse> {
        let fetch = rpc::FetchRequest {
            replica: Some(replica_key(replica)),
            epoch: self.raft.epoch(),
            offset: Offset(offset),
            last_epoch: Epoch(last_epoch),
            max_wait_ms: 500,
            high_watermark: Offset(i64::MAX),
            window: 1,
        };
        match self.send_request(rpc::Request::Fetch(fetch)) {
            Some(rpc::Response::Fetch(response)) => Some(response),
            _ => None,
        }
    }

    /// A replica fetches from the end of this leader's log.
    pub fn acknowledge(&mut self, replica: i32) {
        self.receive_fetch(replica, self.raft.log_end().0, self.epoch());
    }

    /// The leader responds to the last fetch with a control record.
    pub fn replicate(&mut self, record: ControlRecord, high_watermark: Option<i64>) {
        let (call, fetch) = self.take_fetch();
        let batch = Batch::control(fetch.offset, fetch.epoch, vec![record], Payload::Nothing);
        self.respond_to_fetch(call, rpc::FetchResult::Records(vec![batch]), high_watermark);
    }

    /// The leader responds to a fetch of this node.
    pub fn respond_to_fetch(
        &mut self,
        call: OutboundId,
        body: rpc::FetchResult<Vec<Batch>>,
        high_watermark: Option<i64>,
    ) {
        let leadership = rpc::LeaderAndEpoch {
            epoch: self.raft.epoch(),
            leader: self.raft.leader(),
            endpoints: Vec::new(),
        };
        let answer = rpc::PeerFetchResponse {
            error: ErrorCode::None,
            leadership,
            high_watermark: high_watermark.map(Offset),
            body,
            has_damaged_batch: false,
            max_window: 1,
        };
        self.respond(call, rpc::PeerResponse::Fetch(answer));
    }

    /// The leader responds to the last fetch with an error.
    pub fn reject_fetch(&mut self, error: ErrorCode) {
        let (call, _) = self.take_fetch();
        let answer = rpc::PeerFetchResponse {
            error,
            leadership: rpc::LeaderAndEpoch {
                epoch: self.raft.epoch(),
                leader: self.raft.leader(),
                endpoints: Vec::new(),
            },
            high_watermark: None,
            body: rpc::FetchResult::Nothing,
            has_damaged_batch: false,
            max_window: 1,
        };
        self.respond(call, rpc::PeerResponse::Fetch(answer));
    }

    /// The last high watermark that was reported.
    pub fn high_watermark(&self) -> Option<i64> {
        let mut reported = self.outputs.iter().filter_map(|output| match output {
            Output::HighWatermark(end) => Some(end.0),
            _ => None,
        });
        reported.next_back()
    }

    /// Appends records at a leader.
    pub fn append(&mut self, count: i64) {
        let epoch = self.raft.epoch();
        let base = self.raft.log_end();
        let batch = batch(base.0, count, epoch.0);
        self.raft.append(self.now, epoch, base, vec![batch]).expect("the leader accepts records");
        self.process_outputs();
    }
}
