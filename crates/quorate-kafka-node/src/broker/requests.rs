//! What a [`BrokerNode`] does for the sessions of its clients, which run on other threads: it
//! publishes their router, and sends their requests to the active controller.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::cache::ApiVersionManager;
use quorate_broker::lifecycle::BrokerState;
use quorate_broker::{Broker, BrokerInput};
use quorate_node::connection_pool::OutboundError;
use quorate_node::events::NodeEvent;
use quorate_node::io::{NodeOutput, Now};
use quorate_protocol::messages::{Request, Response};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{KRaftVersion, MonoTime};

use super::BrokerNode;
use super::forwarder::{OutboundChannel, RequestOrigin};
use super::routing::{DenialQueue, RequestRouter, RouterConfig, TopicCreation};

/// How long a request may wait for the active controller.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the automatic creation of a topic may take before it is tried again.
const AUTO_CREATE_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a broker's clients and of their requests.
pub(super) struct BrokerClients {
    router: Arc<RequestRouter>,
    /// Topics that are being created automatically.
    auto_creating_topics: BTreeSet<String>,
    /// The results of [`BrokerNode::send_to_controller`].
    controller_responses: VecDeque<(u64, Result<Response, OutboundError>)>,
}

impl BrokerClients {
    pub(super) fn new(broker: &Broker, static_configs: BTreeMap<String, String>) -> BrokerClients {
        let lifecycle = broker.lifecycle().config();
        let config = RouterConfig::default();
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
            auto_creating_topics: BTreeSet::new(),
            controller_responses: VecDeque::new(),
        }
    }
}

impl BrokerNode {
    /// Sets the served APIs, the logins and the authorizer. Call this method before the first
    /// input.
    pub fn set_router_config(&mut self, config: RouterConfig) {
        let features = self.broker.lifecycle().config().features.clone();
        let router = Arc::make_mut(&mut self.clients.router);
        router.apis = ApiVersionManager::new(config.offered_apis(), features);
        router.config = Arc::new(config);
    }

    /// Sets the credentials for controllers that require a login. Call this method before the first
    /// [`drive`](quorate_node::io::Node::drive).
    pub fn set_credentials(&mut self, credentials: Credentials, mut nonces: Nonces) {
        self.forwarder.set_credentials(&credentials, nonces.fork());
        self.observer.set_credentials(credentials, nonces);
    }

    /// The router for the sessions of other threads. Each [`drive`](quorate_node::io::Node::drive)
    /// may replace it.
    pub fn router(&self) -> &Arc<RequestRouter> {
        &self.clients.router
    }

    /// Sends a request to the active controller, and retries for up to a minute. An Envelope whose
    /// request must not run twice is sent only once, and times out early.
    /// [`poll_controller_response`](BrokerNode::poll_controller_response) returns the result
    /// together with `id`.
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
        self.forwarder.send_request(now.mono, channel, request, origin, Some(timeout));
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

        let has_stopped =
            self.outputs.iter().any(|output| matches!(output, NodeOutput::Stopped { .. }));
        self.clients.router.denials.drain_events(now, has_stopped, &mut self.events);
    }
}
