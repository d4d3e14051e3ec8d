//! A running node of a service, without I/O: it handles the requests of clients and of its peers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::{CommandError, CommandId, EngineConfig, EngineError, Priority};
use quorate_node::accepted_connections::AcceptedConnections;
use quorate_node::bootstrap::{
    NodeStatus, OtherClusters, StatusRequest, add_cluster_identity, request_cluster_id,
};
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool};
use quorate_node::events::NodeEvent;
use quorate_node::io::{ConnId, Node, NodeFailure, NodeInput, NodeOutput, Now};
use quorate_node::metrics::{EventLoopMetrics, NodeMetrics};
use quorate_node::quorum::{KRAFT_VERSIONS, QuorumConfig, RequestInfo};
use quorate_node::replica::{Replica, ReplicaEvent};
use quorate_node::responder::Responder;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::api_versions::{ApiVersion, SupportedFeatureKey};
use quorate_protocol::messages::{
    ApiKey, ApiVersionsResponse, EnvelopeRequest, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
    Request, RequestHeader, Response,
};
use quorate_raft::rpc::VoterChangeResponse;
use quorate_raft::{PersistentState, PersistentStateError, ReadId};
use quorate_types::{Epoch, ErrorCode, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng, Uuid};
use tokio::sync::watch;

use crate::client::MAX_REQUEST_TIMEOUT;
use crate::client_request::{self, ClientRequest, RequestOrigin};
use crate::event_log::log_if_slow;
use crate::forwarder::RequestForwarder;
use crate::service::CommittedVersion;
use crate::state_dropper::StateDropper;
use crate::state_machine::{Command, FullVersion, OnHandled, ServiceController, StateMachine};

/// The APIs of a node. All but the last two are only for its peers and for tools.
const APIS: [ApiKey; 11] = [
    ApiKey::Fetch,
    ApiKey::Vote,
    ApiKey::BeginQuorumEpoch,
    ApiKey::EndQuorumEpoch,
    ApiKey::FetchSnapshot,
    ApiKey::DescribeQuorum,
    ApiKey::AddRaftVoter,
    ApiKey::RemoveRaftVoter,
    ApiKey::UpdateRaftVoter,
    ApiKey::ApiVersions,
    ApiKey::Envelope,
];

/// The index of the listener for the other nodes.
const PEER_LISTENER_INDEX: usize = 0;

/// How long forwarded requests still wait after a change of the leader. The earlier one may
/// respond, or be frozen.
const EARLIER_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The time limit of the leader transfer when a node stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(900);

/// The requests in one round of the engine. A round costs no copy of the state, so it can be short:
/// the followers then write its records while the leader handles the next requests.
const MAX_ROUND_REQUESTS: usize = 32;

/// The tagged fields and the elements of arrays in a frame. A request of Raft has a few for each
/// voter.
const MAX_REQUEST_ENTRIES: usize = 1000;

/// A node of a service.
pub(crate) struct ServiceMember<S: StateMachine> {
    replica: Replica<ServiceController<S>>,
    connections: AcceptedConnections,
    forwarder: RequestForwarder,
    /// The requests that wait for the quorum, the engine or the leader.
    pending_requests: BTreeMap<u64, Responder>,
    /// The reads that wait until a majority has confirmed that this node still leads.
    pending_reads: BTreeMap<ReadId, Responder>,
    last_request_id: u64,
    /// The answer to nodes that belong to no deployment yet. A standalone node has none.
    pub(crate) status: Option<NodeStatus>,
    other_clusters: OtherClusters,
    committed_state: watch::Sender<CommittedVersion<S>>,
    /// The epoch in which this node handles requests.
    leader_epoch: watch::Sender<Option<Epoch>>,
    /// What a leader had committed when this node first heard of it, or led itself.
    first_leader_high_watermark: Option<Offset>,
    pub(crate) events: VecDeque<NodeEvent>,
    pub(crate) outputs: VecDeque<NodeOutput>,
}

/// What a node is made of.
pub(crate) struct NodeConfig<S: StateMachine> {
    pub(crate) service: S,
    /// Its cluster id is set when the node knows its deployment.
    pub(crate) quorum: QuorumConfig,
    pub(crate) rng: Rng,
    pub(crate) committed_state: watch::Sender<CommittedVersion<S>>,
    pub(crate) leader_epoch: watch::Sender<Option<Epoch>>,
    pub(crate) dropper: StateDropper,
    /// For the simulator.
    pub(crate) on_handled: Option<OnHandled>,
}

impl<S: StateMachine> ServiceMember<S> {
    /// Continues with the accepted `connections`, and the ids of earlier outbound ones.
    pub(crate) fn new(
        config: NodeConfig<S>,
        state: PersistentState,
        connections: AcceptedConnections,
        conn_ids: ConnIdAllocator,
        now: Now,
    ) -> Result<ServiceMember<S>, PersistentStateError> {
        let NodeConfig { service, quorum, mut rng, dropper, on_handled, .. } = config;
        let controller = ServiceController { service, dropper, on_handled };
        let mut engine = EngineConfig::default();
        engine.max_round_commands = MAX_ROUND_REQUESTS;
        let client_id = quorum.raft.local.id.to_string();
        let backoff = quorum.raft.retry_backoff;

        let replica =
            Replica::new(quorum, controller, engine, state, conn_ids.clone(), &mut rng, now)?;
        Ok(ServiceMember {
            replica,
            connections,
            forwarder: RequestForwarder::new(ConnectionPool::new(client_id, backoff, conn_ids)),
            pending_requests: BTreeMap::new(),
            pending_reads: BTreeMap::new(),
            last_request_id: 0,
            status: None,
            other_clusters: OtherClusters::default(),
            committed_state: config.committed_state,
            leader_epoch: config.leader_epoch,
            first_leader_high_watermark: None,
            events: VecDeque::new(),
            outputs: VecDeque::new(),
        })
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn quorum(&self) -> &quorate_node::quorum::Quorum {
        &self.replica.quorum
    }

    /// Keeps a request until there is a response with the returned id.
    fn add_pending_request(&mut self, to: Responder) -> u64 {
        self.last_request_id += 1;
        self.pending_requests.insert(self.last_request_id, to);
        self.last_request_id
    }

    fn report_event(&mut self, event: NodeEvent) {
        self.events.push_back(event);
    }

    fn send_response(&mut self, to: &Responder, response: impl Into<Response>) {
        to.send_response(&response.into(), &mut self.connections);
    }

    fn respond_to_client(&mut self, to: &Responder, result: Result<Bytes, ErrorCode>) {
        let response = match result {
            Err(ErrorCode::FencedLeaderEpoch) => {
                client_request::new_leader_envelope(self.replica.quorum.raft().epoch())
            }
            result => client_request::response_envelope(result),
        };
        self.send_response(to, response);
    }

    /// Handles a request. One that cannot be decoded closes its connection.
    fn handle_request(&mut self, now: Now, conn: ConnId, frame: &Bytes) {
        let Some(slot) = self.connections.begin_request(conn) else {
            return;
        };

        let mut reader =
            Reader::from_shared(frame).share_all_bytes().with_max_entries(MAX_REQUEST_ENTRIES);
        let Ok(header) = RequestHeader::read_from(&mut reader) else {
            return self.connections.close_connection(conn);
        };

        let api = ApiKey::from_code(header.api_key);
        let is_for_clients = matches!(api, ApiKey::ApiVersions | ApiKey::Envelope);
        let is_peer = self.connections.listener_index(conn) == PEER_LISTENER_INDEX;
        // Only the nodes' listener takes requests of Raft, so that a client cannot vote or fetch
        // the log.
        if !APIS.contains(&api) || !(is_for_clients || is_peer) {
            return self.connections.close_connection(conn);
        }

        let to = Responder::new(slot, &header);
        match Request::decode(api, header.api_version, &mut reader) {
            Ok(Request::ApiVersions(request)) => {
                let wants_status = is_peer && StatusRequest::from_request(&request).is_some();
                let mut response =
                    api_versions_response(self.status.as_ref().filter(|_| wants_status));
                let cluster_id = &self.replica.quorum.config().cluster_id;
                add_cluster_identity(&request, &mut response, Some(cluster_id), false);
                self.send_response(&to, response);
            }
            Ok(Request::Envelope(envelope)) => self.handle_envelope(now, to, envelope, is_peer),
            Ok(request) => self.handle_quorum_request(now, to, request),
            Err(_) => self.connections.close_connection(conn),
        }
    }

    fn handle_envelope(
        &mut self,
        now: Now,
        to: Responder,
        envelope: EnvelopeRequest,
        is_peer: bool,
    ) {
        let Some(origin) = RequestOrigin::from_envelope(&envelope, is_peer) else {
            return self.connections.close_connection(to.conn());
        };

        // This node may have the address that the leader of another deployment had.
        if self.report_if_other_cluster(now, client_request::forwarding_cluster_id(&envelope)) {
            return self.respond_to_client(&to, Err(ErrorCode::NotController));
        }
        self.handle_client_request(now, to, envelope, origin);
    }

    /// Returns whether a request names another deployment, and warns about it from time to time.
    fn report_if_other_cluster(&mut self, now: Now, named: Option<&str>) -> bool {
        let own = &self.replica.quorum.config().cluster_id;
        let Some(other) = named.filter(|named| named != own) else {
            return false;
        };
        let warning = self.other_clusters.record_rejection(now.mono, own, other);
        self.events.extend(warning.map(NodeEvent::Warning));
        true
    }

    /// Passes a request to Raft, which responds later.
    fn handle_quorum_request(&mut self, now: Now, to: Responder, request: Request) {
        // The quorum rejects such a request itself.
        self.report_if_other_cluster(now, request_cluster_id(&request));

        let info = RequestInfo {
            conn: to.conn(),
            version: to.api_version(),
            token: self.add_pending_request(to),
            listener: self.replica.quorum.config().listener.clone(),
        };
        self.replica.quorum.handle_request(now, info, request);
    }

    /// Handles the request of a client, or forwards it to the leader.
    fn handle_client_request(
        &mut self,
        now: Now,
        to: Responder,
        envelope: EnvelopeRequest,
        origin: RequestOrigin,
    ) {
        if client_request::is_too_large(&envelope) {
            return self.respond_to_client(&to, Err(ErrorCode::MessageTooLarge));
        }
        if !self.replica.is_active() {
            return self.forward_to_leader(to, &envelope, origin);
        }

        match ClientRequest::decode(envelope.request_data) {
            Some(ClientRequest::Submit { id, is_retry, max_epoch, request }) => {
                let command = CommandId(self.add_pending_request(to));
                let request = Command { id, request, is_retry, max_epoch };
                // A retry that waits for longer than its client could find its first attempt
                // forgotten.
                let expires_at = now.mono + MAX_REQUEST_TIMEOUT;
                self.replica.engine.submit(command, Priority::Admin, request, Some(expires_at));
            }
            Some(ClientRequest::Read) => match self.replica.quorum.begin_linearizable_read(now) {
                Some(id) => drop(self.pending_reads.insert(id, to)),
                None => self.respond_to_client(&to, Err(ErrorCode::NotController)),
            },
            Some(ClientRequest::RemoveVoter { id, is_retry }) if origin.can_change_voters() => {
                self.remove_voter(now, to, NodeId(id), is_retry);
            }
            _ => self.respond_to_client(&to, Err(ErrorCode::InvalidRequest)),
        }
    }

    /// Passes a removal to Raft, which needs the directory of the voter.
    fn remove_voter(&mut self, now: Now, to: Responder, id: NodeId, is_retry: bool) {
        // A voter is not gone before its removal is committed.
        let raft = self.replica.quorum.raft();
        let (_, committed) =
            raft.version_and_voters_before(raft.high_watermark().unwrap_or_default());
        let Some(voter) = raft.voters().get(id).or(committed.get(id)) else {
            let reason = if is_retry { String::new() } else { format!("node {id} is not a voter") };
            return self.respond_to_client(&to, Ok(reason.into()));
        };

        let request = RemoveRaftVoterRequest {
            voter_id: id.0,
            voter_directory_id: voter.directory.map_or(Uuid::ZERO, |directory| directory.0),
            ..Default::default()
        };
        self.handle_quorum_request(now, to, request.into());
    }

    fn forward_to_leader(
        &mut self,
        to: Responder,
        received: &EnvelopeRequest,
        origin: RequestOrigin,
    ) {
        let cluster_id = &self.replica.quorum.config().cluster_id;
        let Some(envelope) = origin.forwarding_envelope(&received.request_data, cluster_id) else {
            return self.respond_to_client(&to, Err(ErrorCode::NotController));
        };
        let id = self.add_pending_request(to);
        let timeout = client_request::forward_timeout(client_request::attempt_timeout(received));
        self.forwarder.forward(id, envelope, timeout);
    }

    /// Sends queued requests to the leader, and passes its responses on.
    fn run_forwarder(&mut self, now: MonoTime) {
        self.forwarder.pool.tick(now);
        while let Some((id, response)) = self.forwarder.poll(now, &self.replica.quorum) {
            if let Some(to) = self.pending_requests.remove(&id) {
                self.send_response(&to, response);
            }
        }
    }

    fn process_replica_events(&mut self, now: Now) {
        while let Some(event) = self.replica.poll() {
            match event {
                ReplicaEvent::PeerResponse { token, response } => {
                    if let Some(to) = self.pending_requests.remove(&token) {
                        match *response {
                            Response::RemoveRaftVoter(response) if to.api() == ApiKey::Envelope => {
                                self.respond_to_client(&to, voter_removal_response(response));
                            }
                            response => self.send_response(&to, response),
                        }
                    }
                }
                ReplicaEvent::CommandResponse { id, result } => {
                    if let Some(to) = self.pending_requests.remove(&id.0) {
                        let result = result.unwrap_or_else(|error| Err(client_error_code(error)));
                        self.respond_to_client(&to, result);
                    }
                }

                ReplicaEvent::Published { state, end } => {
                    log_if_slow::<S, _>("apply", || self.publish_state(state, end))
                }

                ReplicaEvent::ReadConfirmed { upto, end } => {
                    let later = self.pending_reads.split_off(&ReadId(upto.0 + 1));
                    for (_, to) in std::mem::replace(&mut self.pending_reads, later) {
                        self.respond_to_client(&to, Ok(client_request::encode_read_response(end)));
                    }
                }

                ReplicaEvent::Leader { epoch, leader } => {
                    // A read is confirmed only in the epoch in which it began.
                    for (_, to) in std::mem::take(&mut self.pending_reads) {
                        self.respond_to_client(&to, Err(ErrorCode::NotController));
                    }
                    self.forwarder.pool.shorten_timeouts(now.mono + EARLIER_LEADER_TIMEOUT);
                    self.report_event(NodeEvent::QuorumLeader { epoch, leader });
                }

                ReplicaEvent::HighWatermark(_) | ReplicaEvent::ResponseDropped { .. } => {}
                ReplicaEvent::Active { epoch } => self.report_event(NodeEvent::Active { epoch }),
                ReplicaEvent::Job(job) => self.outputs.push_back(NodeOutput::Compute(job)),
                ReplicaEvent::Inactive => self.report_event(NodeEvent::Inactive),
                ReplicaEvent::SnapshotLoaded(id) => {
                    self.report_event(NodeEvent::SnapshotLoaded { id })
                }
                ReplicaEvent::SnapshotWritten(id) => {
                    self.report_event(NodeEvent::SnapshotWritten { id })
                }
                ReplicaEvent::Peer(event) => self.report_event(event),
                ReplicaEvent::Warning(text) => self.report_event(NodeEvent::Warning(text)),

                ReplicaEvent::EngineError(error @ EngineError::Committed { .. }) => {
                    self.stop_on_apply_error(NodeFailure::CannotApply(error.to_string()))
                }
                ReplicaEvent::EngineError(error) => {
                    self.report_event(NodeEvent::Fault(error.to_string()))
                }
                ReplicaEvent::Fatal(reason) => {
                    self.outputs.push_back(NodeOutput::Stopped { fault: Some(reason) })
                }
                ReplicaEvent::Stopped => {
                    self.outputs.push_back(NodeOutput::Stopped { fault: None })
                }
            }
        }
    }

    /// Applies committed records to the state that readers see. They see no half of a request.
    fn publish_state(&mut self, version: FullVersion<S>, end: Offset) {
        let has_caught_up = self.has_caught_up(end);
        let end = OffsetAndEpoch { offset: end, epoch: self.replica.quorum.raft().epoch() };
        let dropper = &self.replica.engine.controller().dropper;

        // Readers wait only for the second step.
        let prepared = version.state.prepare_commit();
        let mut applied = Ok(None);
        self.committed_state.send_modify(|committed| {
            applied = version.state.commit(prepared);
            let next = match applied {
                Ok(_) => CommittedVersion { version, end, has_caught_up },
                Err(_) => CommittedVersion::empty(),
            };

            // A snapshot of the leader replaces the whole state.
            let earlier = std::mem::replace(committed, next).version;
            if !earlier.state.has_base_of(&committed.version.state) {
                dropper.drop_state(earlier);
            }
        });

        match applied {
            Ok(Some(replaced)) => dropper.drop_state(replaced),
            Ok(None) => {}
            Err(error) => self.stop_on_apply_error(NodeFailure::CannotApply(error.to_string())),
        }
    }

    /// Stops the node, because its state would be wrong from now on.
    fn stop_on_apply_error(&mut self, fault: NodeFailure) {
        self.outputs.push_back(NodeOutput::Stopped { fault: Some(fault) });
    }

    /// Whether a state that ends at `end` has everything that was committed when this node started.
    fn has_caught_up(&self, end: Offset) -> bool {
        self.first_leader_high_watermark.is_some_and(|committed| end >= committed)
    }

    /// Notes how far this node has to catch up. Its own high watermark does not tell: that follows
    /// its log.
    fn record_first_leader_high_watermark(&mut self) {
        if self.first_leader_high_watermark.is_some() {
            return;
        }
        self.first_leader_high_watermark = self.replica.quorum.raft().leader_high_watermark();

        // A snapshot may have had everything, so that no further state is published.
        let end = self.committed_state.borrow().end.offset;
        if end > Offset::ZERO && self.has_caught_up(end) {
            self.committed_state.send_modify(|committed| committed.has_caught_up = true);
        }
    }

    /// Follows the publication of the state, which a task that learns of the leadership may read at
    /// once.
    fn publish_leader_epoch(&self) {
        // The engine does not know if the node has lost its state.
        let has_state = self.committed_state.borrow().has_caught_up;
        let epoch = self.replica.engine.active_epoch().filter(|_| has_state);
        self.leader_epoch.send_if_modified(|known| std::mem::replace(known, epoch) != epoch);
    }

    /// Drops the requests of a connection that still wait. They would take memory and time from
    /// other clients.
    fn on_connection_closed(&mut self, now: Now, conn: ConnId) {
        self.connections.remove_connection(conn);
        self.pending_reads.retain(|_, to| to.conn() != conn);

        let pending_count = self.pending_requests.len();
        self.pending_requests.retain(|id, to| {
            let is_closed = to.conn() == conn;
            if is_closed {
                // This has no effect if the quorum does not handle the request.
                self.replica.quorum.cancel_request(now, *id);
            }
            !is_closed
        });
        self.replica.quorum.on_connection_closed(now, conn);

        if self.pending_requests.len() < pending_count {
            let is_cancelled = |id| !self.pending_requests.contains_key(&id);
            self.replica.engine.cancel(|command| is_cancelled(command.0));
            self.forwarder.cancel(is_cancelled);
        }
    }
}

fn client_error_code(error: CommandError) -> ErrorCode {
    match error {
        CommandError::NotActive => ErrorCode::NotController,
        CommandError::TooLarge => ErrorCode::MessageTooLarge,
        CommandError::QueueFull | CommandError::Expired => ErrorCode::ThrottlingQuotaExceeded,
        CommandError::OutcomeUnknown => ErrorCode::NetworkException,
        _ => ErrorCode::UnknownServerError,
    }
}

/// The reason why a voter was not removed; empty if it was.
fn voter_removal_response(response: RemoveRaftVoterResponse) -> Result<Bytes, ErrorCode> {
    let response =
        VoterChangeResponse { error: response.error_code, message: response.error_message };
    match response.error {
        ErrorCode::None => Ok(Bytes::new()),
        // Raft has appended nothing, and the client tries again.
        ErrorCode::NotLeaderOrFollower | ErrorCode::BrokerNotAvailable => {
            Err(ErrorCode::NotController)
        }
        ErrorCode::RequestTimedOut if response.is_refusal() => {
            Err(ErrorCode::ThrottlingQuotaExceeded)
        }
        error if response.is_refusal() => {
            let message = response.message.filter(|message| !message.is_empty());
            Ok(message.unwrap_or_else(|| error.to_string()).into())
        }
        // The outcome is unknown.
        _ => Err(ErrorCode::NetworkException),
    }
}

/// The APIs and the supported features, and the status of the node if a peer has requested it.
pub(crate) fn api_versions_response(status: Option<&NodeStatus>) -> ApiVersionsResponse {
    let apis = APIS.iter().filter_map(|api| {
        let range = api.versions()?;
        Some(ApiVersion {
            api_key: api.code(),
            min_version: range.min,
            max_version: range.max,
            ..Default::default()
        })
    });

    let mut response = ApiVersionsResponse {
        api_keys: apis.collect(),
        supported_features: vec![SupportedFeatureKey {
            name: "kraft.version".to_owned(),
            min_version: KRAFT_VERSIONS.min,
            max_version: KRAFT_VERSIONS.max,
            ..Default::default()
        }],
        ..Default::default()
    };

    if let Some(status) = status {
        status.add_to_response(&mut response);
    }
    response
}

impl<S: StateMachine> Node for ServiceMember<S> {
    type Event = NodeEvent;
    type Metrics = NodeMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        self.connections.set_time(now.mono);
        match input {
            NodeInput::Accepted { conn, peer } => self.connections.add_connection(conn, peer),
            NodeInput::Frame { conn: conn @ ConnId::Accepted(_), frame } => {
                self.handle_request(now, conn, &frame)
            }
            NodeInput::Closed { conn: conn @ ConnId::Accepted(_), .. } => {
                self.on_connection_closed(now, conn)
            }
            NodeInput::Shutdown => self.replica.quorum.shut_down(now, SHUTDOWN_TIMEOUT),
            input if self.forwarder.pool.accepts_input(&input) => {
                self.forwarder.pool.handle(now.mono, input)
            }
            input => self.replica.handle(now, input),
        }
    }

    fn drive(&mut self, now: Now) {
        self.connections.set_time(now.mono);
        self.replica.begin_round(now);
        while self.replica.continue_round(now) {
            self.process_replica_events(now);
        }
        self.record_first_leader_high_watermark();
        self.publish_leader_epoch();
        self.run_forwarder(now.mono);
        self.connections.drain_outputs(&mut self.outputs);
        self.replica.quorum.drain_outputs(&mut self.outputs);
        self.forwarder.pool.drain_outputs(&mut self.outputs);
    }

    fn poll_event(&mut self) -> Option<NodeEvent> {
        self.events.pop_front()
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        let deadlines = [self.replica.deadline(), self.forwarder.pool.deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<NodeMetrics> {
        let mut metrics = self.replica.metrics(now, event_loop);
        metrics.requests = self.connections.request_metrics();
        Some(metrics)
    }
}
