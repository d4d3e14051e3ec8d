//! The clients of a [`BrokerNode`]: it routes the frames of its own connections, and does for the sessions of other
//! threads what needs the active controller.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::{ApiVersionManager, Broker, BrokerInput, BrokerState, RequestTarget};
use quorate_metadata::AclOperation;
use quorate_node::accepted_connections::ResponseSlot;
use quorate_node::connection_pool::OutboundError;
use quorate_node::events::NodeEvent;
use quorate_node::io::{AcceptedPeer, ConnId, NodeOutput, Now};
use quorate_node::responder::Responder;
use quorate_protocol::messages::{
    self, ApiKey, ListOffsetsRequest, ListOffsetsResponse, ProduceRequest, ProduceResponse,
    Request, Response,
};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{ErrorCode, KRaftVersion, MonoTime, VersionRange};

use super::BrokerNode;
use super::forwarder::{OutboundChannel, RequestOrigin};
use super::routing::{
    ClientRequest, ClientSession, DenialQueue, RequestRoute, RequestRouter, RouterConfig,
    SessionError, TopicCreation,
};
use crate::events::KafkaEvent;

/// How long a request may wait for the active controller.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the automatic creation of a topic may take before it is tried again.
const AUTO_CREATE_TIMEOUT: Duration = Duration::from_secs(30);

/// The error message for requests of records.
const NO_DATA_MESSAGE: &str = "this broker serves only metadata and stores no records";

/// The APIs for records of a broker without a storage. It answers followers and refuses everybody else.
pub fn dataless_apis() -> BTreeMap<ApiKey, VersionRange> {
    let apis = [ApiKey::Produce, ApiKey::Fetch, ApiKey::ListOffsets];
    apis.into_iter().filter_map(|api| Some((api, api.versions()?))).collect()
}

/// The state of a broker's clients and of their requests.
pub(super) struct BrokerClients {
    router: Arc<RequestRouter>,
    nonces: Nonces,
    sessions: BTreeMap<ConnId, ClientSession>,
    /// The responses to failed logins, by the time at which they are sent.
    failed_logins: BTreeMap<(MonoTime, ResponseSlot), Option<Bytes>>,
    /// Topics that are being created automatically.
    auto_creating_topics: BTreeSet<String>,
    /// The results of [`BrokerNode::send_to_controller`].
    controller_responses: VecDeque<(u64, Result<Response, OutboundError>)>,
}

impl BrokerClients {
    pub(super) fn new(broker: &Broker, static_configs: BTreeMap<String, String>) -> BrokerClients {
        let lifecycle = broker.lifecycle().config();
        let config = RouterConfig { served_apis: dataless_apis(), ..RouterConfig::default() };
        let router = RequestRouter {
            node: lifecycle.node_id,
            apis: ApiVersionManager::new(config.offered_apis(), lifecycle.features.clone()),
            config: Arc::new(config),
            static_configs: Arc::new(static_configs),
            cache: broker.metadata_cache().clone(),
            kraft_version: KRaftVersion(0),
            is_caught_up: false,
            denials: Arc::new(DenialQueue::new()),
        };
        BrokerClients {
            router: Arc::new(router),
            // No nonce is used until a configuration with SASL comes with a secret key.
            nonces: Nonces::new([0; 32]),
            sessions: BTreeMap::new(),
            failed_logins: BTreeMap::new(),
            auto_creating_topics: BTreeSet::new(),
            controller_responses: VecDeque::new(),
        }
    }

    /// When the next response to a failed login is due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.failed_logins.keys().next().map(|(at, _)| *at)
    }
}

impl BrokerNode {
    /// Sets the served APIs, the logins and the authorizer. Call it before the first input.
    pub fn set_router_config(&mut self, config: RouterConfig, nonces: Nonces) {
        let features = self.broker.lifecycle().config().features.clone();
        let router = Arc::make_mut(&mut self.clients.router);
        router.apis = ApiVersionManager::new(config.offered_apis(), features);
        router.config = Arc::new(config);
        self.clients.nonces = nonces;
    }

    /// Sets the credentials for controllers and for other brokers, if they require a login. Call it before the first
    /// [`drive`](quorate_node::io::Node::drive).
    pub fn set_credentials(
        &mut self,
        for_controllers: Option<Credentials>,
        for_brokers: Option<Credentials>,
        mut nonces: Nonces,
    ) {
        if let Some(credentials) = &for_controllers {
            self.observer.set_credentials(credentials.clone(), nonces.fork());
        }
        self.forwarder.set_credentials(for_controllers, for_brokers, nonces);
    }

    /// The router for the sessions of other threads. Each [`drive`](quorate_node::io::Node::drive) may replace it.
    pub fn router(&self) -> &Arc<RequestRouter> {
        &self.clients.router
    }

    /// Sends a request to the active controller, until there is a response or a minute has passed. An Envelope
    /// whose request must not run twice is written only once, and times out early. The result comes
    /// from [`poll_controller_response`](BrokerNode::poll_controller_response), with this `id`.
    pub fn send_to_controller(&mut self, now: Now, id: u64, request: Request) {
        self.forward(now, request, RequestOrigin::Driver(id), FORWARD_TIMEOUT);
    }

    /// The next result of [`send_to_controller`](BrokerNode::send_to_controller), with its id.
    pub fn poll_controller_response(&mut self) -> Option<(u64, Result<Response, OutboundError>)> {
        self.clients.controller_responses.pop_front()
    }

    /// Creates missing topics that a client has requested metadata for.
    pub fn auto_create_topics(&mut self, now: Now, mut creation: TopicCreation) {
        creation.retain_new_topics(&mut self.clients.auto_creating_topics);
        if creation.topics.is_empty() {
            return;
        }

        let envelope = creation.to_envelope(&self.clients.router);
        let origin = RequestOrigin::AutoCreate(creation.topics);
        match envelope {
            Ok(envelope) => self.forward(now, envelope.into(), origin, AUTO_CREATE_TIMEOUT),
            Err(_) => self.on_request_ended(now, origin, Err(OutboundError::Malformed)),
        }
    }

    fn forward(&mut self, now: Now, request: Request, origin: RequestOrigin, timeout: Duration) {
        // The broker's own requests do not wait behind those of its clients.
        let channel = match request {
            Request::Envelope(_) => OutboundChannel::Forward,
            _ => OutboundChannel::PartitionUpdates,
        };
        let to = RequestTarget::ActiveController;
        self.forwarder.send_request(now.mono, channel, to, request, origin, Some(timeout));
    }

    /// Passes the result of an outbound request to its sender.
    pub(super) fn on_request_ended(
        &mut self,
        now: Now,
        origin: RequestOrigin,
        result: Result<Response, OutboundError>,
    ) {
        match origin {
            RequestOrigin::Broker(id) => {
                let input = BrokerInput::Response { id, response: result.ok() };
                self.broker.handle(now.mono, input);
            }

            RequestOrigin::Client { to, request } => match request.to_response_frame(result) {
                Ok(frame) => {
                    if let Some(duration) = request.throttle_time(&frame) {
                        self.connections.throttle(to.conn(), duration);
                    }
                    to.send_encoded_response(frame, &mut self.connections);
                }
                Err(_) => self.close_client(to.conn()),
            },

            RequestOrigin::Driver(id) => self.clients.controller_responses.push_back((id, result)),
            RequestOrigin::AutoCreate(topics) => {
                for topic in topics {
                    self.clients.auto_creating_topics.remove(&topic);
                }
            }
        }
    }

    /// Replaces the router if anything in it has changed.
    pub(super) fn update_router(&mut self) {
        let cache = self.broker.metadata_cache();
        let quorum = self.observer.quorum();
        let kraft_version = quorum.raft().kraft_version();
        let state = self.broker.lifecycle().state();
        let current = &self.clients.router;
        let is_caught_up = current.is_caught_up
            || (BrokerState::Recovery..BrokerState::ShuttingDown).contains(&state);
        let controller_apis = quorum
            .leader_address()
            .and_then(|(_, address)| self.forwarder.controller_api_versions(&address))
            .filter(|apis| current.apis.controller_apis() != Some(*apis));

        let is_current = current.cache.end() == cache.end()
            && current.kraft_version == kraft_version
            && current.is_caught_up == is_caught_up
            && controller_apis.is_none();
        if is_current {
            return;
        }

        let router = Arc::make_mut(&mut self.clients.router);
        router.cache = cache.clone();
        router.kraft_version = kraft_version;
        router.is_caught_up = is_caught_up;
        if let Some(apis) = controller_apis {
            router.apis.set_controller_apis(apis);
        }
    }

    /// Turns the denials of all sessions into events.
    pub(super) fn report_denials(&mut self, now: MonoTime) {
        let plugin = self.clients.router.config.authorizer_plugin.as_ref();
        if let Some(fault) = plugin.and_then(|plugin| plugin.take_fault(now)) {
            self.events.push_back(NodeEvent::Fault(fault).into());
        }

        let has_stopped = self.outputs.iter().any(|it| matches!(it, NodeOutput::Stopped { .. }));
        self.clients.router.denials.drain_events(now, has_stopped, &mut self.events);
    }

    pub(super) fn on_client_accepted(&mut self, conn: ConnId, peer: AcceptedPeer) {
        let listener = self.broker.lifecycle().config().listeners.get(peer.listener_index);
        let session = ClientSession::new(
            &self.clients.router,
            listener.map_or("", |listener| &listener.name),
            &peer.address,
            peer.certificate_subject.clone(),
            self.rng.fork(),
            self.clients.nonces.fork(),
        );
        self.clients.sessions.insert(conn, session);
        self.connections.add_connection(conn, peer);
    }

    pub(super) fn on_client_closed(&mut self, conn: ConnId) {
        self.clients.sessions.remove(&conn);
        self.connections.remove_connection(conn);
    }

    fn close_client(&mut self, conn: ConnId) {
        self.clients.sessions.remove(&conn);
        self.connections.close_connection(conn);
    }

    /// Handles a frame of a client. An invalid one closes its connection, as in Kafka.
    pub(super) fn handle_request_frame(&mut self, now: Now, conn: ConnId, frame: Bytes) {
        // A client whose login has failed has no session while its response is delayed.
        let Some(session) = self.clients.sessions.get_mut(&conn) else {
            return;
        };
        let Some(slot) = self.connections.begin_request(conn) else {
            return;
        };

        let was_authenticated = session.is_authenticated();
        let route = session.route(now, self.clients.router.clone(), frame);
        if session.is_authenticated() && !was_authenticated {
            self.connections.set_authenticated(conn);
        }
        if route.and_then(|route| self.follow_route(now, slot, route)).is_err() {
            self.close_client(conn);
        }
    }

    fn follow_route(
        &mut self,
        now: Now,
        slot: ResponseSlot,
        route: RequestRoute,
    ) -> Result<(), SessionError> {
        match route {
            RequestRoute::Storage(request) => self.handle_storage_request(now, slot, &request)?,
            RequestRoute::Respond(local) => {
                let to = Responder::new(slot, &local.header);
                to.send_response(&local.response, &mut self.connections);
                if let Some(creation) = local.creation {
                    self.auto_create_topics(now, creation);
                }
            }

            RequestRoute::Forward(request) => {
                let envelope = request.to_envelope()?;
                let to = Responder::new(slot, request.header());
                let origin = RequestOrigin::Client { to, request };
                self.forward(now, envelope.into(), origin, FORWARD_TIMEOUT);
            }

            RequestRoute::Login(frame) => self.connections.respond(slot, frame),
            RequestRoute::LoginFailed { response, delay, reason } => {
                self.clients.failed_logins.insert((now.mono + delay, slot), response);
                if let Some(session) = self.clients.sessions.remove(&slot.conn()) {
                    let (listener, from) = (session.listener().into(), session.host().into());
                    self.events.push_back(KafkaEvent::LoginFailed { listener, from, reason });
                }
            }
        }
        Ok(())
    }

    /// Sends the due responses to failed logins and closes their connections.
    pub(super) fn respond_to_failed_logins(&mut self, now: MonoTime) {
        while let Some(first) = self.clients.failed_logins.first_entry()
            && first.key().0 <= now
        {
            let ((_, slot), response) = first.remove_entry();
            if let Some(response) = response {
                self.connections.respond(slot, response);
            }
            self.connections.close_connection(slot.conn());
        }
    }

    /// Handles a request for records on one of the node's own connections, which has no records to offer.
    fn handle_storage_request(
        &mut self,
        now: Now,
        slot: ResponseSlot,
        request: &ClientRequest,
    ) -> Result<(), SessionError> {
        // `can_replicate` would log a denial for each consumer.
        let is_from_broker = || request.authorizer().allows_cluster(AclOperation::CLUSTER_ACTION);
        let response: Response = match request.decode()? {
            Request::Fetch(fetch) if is_from_broker() => {
                self.broker.handle_fetch(now.mono, &fetch).into()
            }
            Request::ListOffsets(list) => list_offsets_error_response(&list).into(),
            Request::Produce(produce) if produce.acks != 0 => {
                produce_error_response(&produce).into()
            }
            // With acks=0 the client reads no response, so the connection is closed instead.
            _ => {
                self.close_client(slot.conn());
                return Ok(());
            }
        };
        Responder::new(slot, request.header()).send_response(&response, &mut self.connections);
        Ok(())
    }
}

fn produce_error_response(request: &ProduceRequest) -> ProduceResponse {
    use messages::produce::{PartitionProduceResponse, TopicProduceResponse};
    let topics = request.topic_data.iter().map(|topic| TopicProduceResponse {
        name: topic.name.clone(),
        topic_id: topic.topic_id,
        partition_responses: topic
            .partition_data
            .iter()
            .map(|partition| PartitionProduceResponse {
                index: partition.index,
                error_code: ErrorCode::InvalidRequest,
                error_message: Some(NO_DATA_MESSAGE.to_owned()),
                base_offset: -1,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    ProduceResponse { responses: topics.collect(), ..Default::default() }
}

fn list_offsets_error_response(request: &ListOffsetsRequest) -> ListOffsetsResponse {
    use messages::list_offsets::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
    let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
        name: topic.name.clone(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| ListOffsetsPartitionResponse {
                partition_index: partition.partition_index,
                error_code: ErrorCode::InvalidRequest,
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });
    ListOffsetsResponse { topics: topics.collect(), ..Default::default() }
}
