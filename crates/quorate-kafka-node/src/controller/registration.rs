//! Registers this controller with the active one (KIP-919).
//!
//! The registration is due once the metadata supports it (metadata.version 15) and does not contain
//! this start of this node. One request is in flight at a time. After a failure it is retried with
//! a backoff that doubles from 100 ms up to two minutes, and at once when the leader changes.
//!
//! Two processes with one id would replace each other's registration without end, as Kafka's do. So
//! a controller does not register while the voter with its id may be another running process. If
//! neither is a voter, or the voters are static, the registrations show the conflict: the newcomer
//! sees the incarnation return that it has replaced, and gives up.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_controller::{ControllerCommand, QuorumController, RequestContext};
use quorate_engine::{CommandId, Priority};
use quorate_metadata::__private::{quorate_version, watermarks};
use quorate_metadata::{
    ControllerRegistration, Delta, Features, MetadataImage, ProgramLevels, RegisteredListener,
};
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, PoolEvent};
use quorate_node::io::Now;
use quorate_node::quorum::QuorumConfig;
use quorate_node::replica::Replica;
use quorate_protocol::messages::controller_registration::Listener;
use quorate_protocol::messages::{
    ControllerRegistrationRequest, ControllerRegistrationResponse, Request,
};
use quorate_protocol::records::Feature;
use quorate_raft::Role;
use quorate_types::{Backoff, Endpoint, IncarnationId, KRaftVersion, MonoTime, NodeId, Uuid};

use super::pending_requests::PendingRequests;
use crate::codec::KafkaCodec;

const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_REGISTRATION_BACKOFF: Duration = Duration::from_millis(100);
const MAX_REGISTRATION_BACKOFF: Duration = Duration::from_secs(120);

/// How often another incarnation must replace this one to count as running. Once can be a late
/// request of the previous start.
const CONFLICT_REPLACEMENTS: u32 = 2;

/// The interval in which a controller that waits for another process checks whether it may
/// register.
const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The identity of a controller in its registration.
#[derive(Debug, Clone)]
pub struct ControllerRegistrationConfig {
    /// The id of this start of the process.
    pub incarnation: IncarnationId,
    /// The listeners, with Kafka's numbers for their security protocols.
    pub listeners: Vec<Listener>,
}

/// The state of the registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RegistrationState {
    /// No registration is needed.
    Idle,
    /// To be sent at this time.
    Due { at: MonoTime },
    /// Sent to the active controller.
    Sent,
    /// Submitted to the engine of this node, which is the active controller.
    Submitted { id: CommandId },
}

/// The registration of this start of the controller.
#[derive(Debug)]
pub(super) struct ControllerRegistrationManager {
    request: ControllerRegistrationRequest,
    program_levels: ProgramLevels,
    /// The endpoints that Raft advertised when the listeners in `request` were last set.
    endpoints: Vec<Endpoint>,
    /// The connection to the active controller.
    pub(super) pool: ConnectionPool,
    state: RegistrationState,
    failures: Backoff,
    /// The incarnation that was registered before this one first was.
    predecessor: Option<IncarnationId>,
    /// Whether the published metadata contains this incarnation.
    is_registered: bool,
    /// How often another incarnation has replaced this one.
    replacements: Backoff,
    /// Whether the predecessor still runs, and keeps the registration.
    has_yielded: bool,
    last_request_id: u64,
}

impl ControllerRegistrationManager {
    pub(super) fn new(
        identity: ControllerRegistrationConfig,
        quorum: &QuorumConfig,
        controller: &QuorumController,
        conn_ids: ConnIdAllocator,
    ) -> ControllerRegistrationManager {
        let node = quorum.raft.local.id;

        // A registration names no cluster. Without a manager or shards, controllers still send only
        // Kafka's bytes.
        let mut pool = ConnectionPool::new(node.to_string(), Duration::from_millis(50), conn_ids);
        if controller.config().supports_tables() {
            pool = pool.with_cluster_id(&quorum.cluster_id);
        }

        ControllerRegistrationManager {
            request: ControllerRegistrationRequest {
                listeners: identity.listeners,
                ..controller.registration(node, identity.incarnation)
            },
            program_levels: controller.config().program_levels(),
            endpoints: quorum.raft.endpoints.clone(),
            pool,
            state: RegistrationState::Idle,
            failures: Backoff::new(MIN_REGISTRATION_BACKOFF, MAX_REGISTRATION_BACKOFF),
            predecessor: None,
            is_registered: false,
            replacements: Backoff::new(MIN_REGISTRATION_BACKOFF, MAX_REGISTRATION_BACKOFF),
            has_yielded: false,
            last_request_id: 0,
        }
    }

    /// New metadata was published. Returns a warning if it shows another process with this id.
    pub(super) fn on_metadata_published(&mut self, now: MonoTime, delta: &Delta) -> Option<String> {
        self.list_features_for_store(now, delta);

        let image = delta.after();
        let current = image.controller(NodeId(self.request.controller_id));
        let was_registered = self.is_registered;
        self.is_registered =
            current.is_some_and(|current| current.incarnation.0 == self.request.incarnation_id);
        let is_up_to_date = self.is_registered
            && current.is_some_and(|current| {
                self.has_same_addresses(current)
                    && current.features.contains_key(Features::VERSION) == self.lists_version()
            });
        if is_up_to_date || !image.features().metadata_version().has_controller_registration() {
            self.state = RegistrationState::Idle;
            self.failures.reset();
            return None;
        }

        if self.state == RegistrationState::Idle {
            self.state = RegistrationState::Due { at: now };
        }
        match current {
            Some(_) if self.is_registered => {}
            Some(other) if was_registered => return self.on_replaced(now, other),
            Some(other) if self.replacements.failures() == 0 => {
                self.predecessor = Some(other.incarnation)
            }
            Some(_) => {}
            None => self.has_yielded = false,
        }
        None
    }

    /// Adds quorate's version and the program's levels once the cluster has a store. Until then, a
    /// controller without a manager or shards registers with Kafka's bytes.
    fn list_features_for_store(&mut self, now: MonoTime, delta: &Delta) {
        let image = delta.after();
        let has_store = || {
            quorate_version::is_finalized(image)
                || delta.brokers().any(|change| watermarks::has_watermarks(image, change.key))
        };
        if self.lists_version() || !has_store() {
            return;
        }

        let mut added = BTreeMap::new();
        quorate_version::add_features(&mut added, self.program_levels);
        self.request
            .features
            .extend(added.iter().map(|(name, levels)| Feature::new(name, *levels)));

        // A registration without these features may have been refused, or be on its way.
        if self.state != RegistrationState::Idle {
            self.state = RegistrationState::Due { at: now };
        }
    }

    fn lists_version(&self) -> bool {
        self.request.features.iter().any(|feature| feature.name == Features::VERSION)
    }

    fn has_same_addresses(&self, registered: &ControllerRegistration) -> bool {
        registered.endpoints.iter().all(|endpoint| {
            let mut listeners = self.request.listeners.iter();
            listeners.any(|own| {
                own.name == endpoint.name && own.host == endpoint.host && own.port == endpoint.port
            })
        })
    }

    /// Registers the addresses that Raft advertises. Clients find the active controller by its
    /// registration, so a mistyped address must stay out of the registration too.
    fn update_addresses(&mut self, now: MonoTime, endpoints: Vec<Endpoint>) {
        if endpoints == self.endpoints {
            return;
        }

        for listener in &mut self.request.listeners {
            if let Some(endpoint) = endpoints.iter().find(|new| new.name == listener.name) {
                listener.host.clone_from(&endpoint.host);
                listener.port = endpoint.port;
            }
        }
        self.endpoints = endpoints;
        if self.is_registered {
            self.state = RegistrationState::Due { at: now };
        }
    }

    /// Another incarnation has replaced this one. Returns a warning once that is a conflict.
    fn on_replaced(&mut self, now: MonoTime, other: &ControllerRegistration) -> Option<String> {
        // Kafka's controllers never give up. The backoff keeps the two from filling the log.
        self.replacements.on_failure(now);
        self.state = RegistrationState::Due { at: self.replacements.retry_at() };

        self.has_yielded = self.replacements.failures() >= CONFLICT_REPLACEMENTS
            && self.predecessor == Some(other.incarnation);
        if self.replacements.failures() != CONFLICT_REPLACEMENTS {
            return None;
        }

        let addresses =
            other.endpoints.iter().map(|endpoint| format!("{}:{}", endpoint.host, endpoint.port));
        Some(format!(
            "another process registers as controller {}: it runs at {}; stop one of the two, or give it an \
             id of its own",
            other.id,
            addresses.collect::<Vec<_>>().join(",")
        ))
    }

    /// The leader has changed. The new one may not have the registration.
    pub(super) fn on_leader_changed(&mut self, now: MonoTime) {
        if self.state != RegistrationState::Idle {
            self.state = RegistrationState::Due { at: now };
            self.failures.reset();
        }
    }

    /// The id of this start of the process.
    pub(super) fn incarnation_id(&self) -> Uuid {
        self.request.incarnation_id
    }

    /// Whether that command is the registration of this node.
    pub(super) fn is_registration_command(&self, id: CommandId) -> bool {
        self.state == RegistrationState::Submitted { id }
    }

    /// This node's engine or the active controller has responded; `None` if the request has failed.
    /// The registration is due again, also after a success, until the record is published.
    pub(super) fn on_response(
        &mut self,
        now: MonoTime,
        response: Option<ControllerRegistrationResponse>,
    ) {
        let at = if response.is_some_and(|response| response.error_code.is_none()) {
            now + REGISTRATION_TIMEOUT
        } else {
            self.failures.on_failure(now);
            self.failures.retry_at()
        };
        self.state = RegistrationState::Due { at };
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let due = match self.state {
            RegistrationState::Due { at } => Some(at),
            _ => None,
        };
        [due, self.pool.deadline()].into_iter().flatten().min()
    }

    /// Processes the responses of the active controller.
    fn process_responses(&mut self, now: MonoTime) {
        while let Some(event) = self.pool.poll() {
            if let PoolEvent::Response { id, result, .. } = event
                && id == self.last_request_id
                && self.state == RegistrationState::Sent
            {
                self.on_response(now, result.ok().and_then(|response| response.try_into().ok()));
            }
        }
    }

    /// Whether the registration would displace another running process.
    fn would_displace_other_process(&self, replica: &Replica<KafkaCodec>) -> bool {
        let raft = replica.quorum.raft();
        if raft.is_identity_contested() {
            return true;
        }

        // Clients find the leader by its registration, and upgrades check those of the voters. Only
        // a dynamic quorum says which process is the voter.
        let is_dynamic_voter = raft.is_voter() && raft.kraft_version() > KRaftVersion::STATIC;
        self.has_yielded && !is_dynamic_voter && raft.role() != Role::Leader
    }

    /// Sends the registration if it is due.
    pub(super) fn send_if_due(
        &mut self,
        now: Now,
        is_stopping: bool,
        replica: &mut Replica<KafkaCodec>,
        pending: &mut PendingRequests,
    ) {
        self.pool.tick(now.mono);
        self.process_responses(now.mono);
        self.update_addresses(now.mono, replica.quorum.raft().advertised_endpoints());
        let RegistrationState::Due { at } = self.state else {
            return;
        };
        if is_stopping {
            // Otherwise the deadline would stay in the past.
            self.state = RegistrationState::Idle;
            return;
        }
        if at > now.mono {
            return;
        }
        if self.would_displace_other_process(replica) {
            self.state = RegistrationState::Due { at: now.mono + CONFLICT_CHECK_INTERVAL };
            return;
        }

        let request = self.request.clone();
        if replica.engine.active_epoch().is_some() {
            let id = CommandId(pending.next_id());
            let mut context = RequestContext::anonymous(0, now.mono);
            context.is_api_authorized = true;
            let command = ControllerCommand { context, request: request.into() };
            self.state = RegistrationState::Submitted { id };
            replica.engine.submit(id, Priority::Cluster, command, None);
        } else if let Some((leader, address)) = replica.quorum.leader_address()
            && leader != replica.quorum.config().raft.local.id
        {
            self.last_request_id += 1;
            let id = self.last_request_id;
            let request = Request::from(request);
            self.state = RegistrationState::Sent;
            self.pool.send_request(now.mono, &address, id, request, REGISTRATION_TIMEOUT);
        } else {
            self.state = RegistrationState::Due { at: now.mono + MIN_REGISTRATION_BACKOFF };
        }
    }
}

/// The endpoints of each registered controller.
pub(super) fn registered_endpoints(image: &MetadataImage) -> BTreeMap<NodeId, Vec<Endpoint>> {
    let to_endpoint = |listener: &RegisteredListener| Endpoint {
        name: listener.name.clone(),
        host: listener.host.clone(),
        port: listener.port,
    };
    let controllers = image.controllers();
    controllers
        .map(|controller| (controller.id, controller.endpoints.iter().map(to_endpoint).collect()))
        .collect()
}
