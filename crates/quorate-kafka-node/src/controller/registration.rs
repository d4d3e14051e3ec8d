//! Registers this controller with the active one (KIP-919).
//!
//! The registration is due once the metadata supports it (metadata.version 15) and does not contain this
//! start of this node. One request is in flight at a time. After a failure it is retried with a backoff
//! that doubles from 100 ms up to two minutes, and at once when the leader changes.

use std::time::Duration;

use quorate_controller::features::supported_features;
use quorate_controller::{Command, RequestContext};
use quorate_engine::{CommandId, Priority};
use quorate_metadata::{Features, MetadataImage};
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, PoolEvent};
use quorate_node::io::Now;
use quorate_node::quorum::QuorumConfig;
use quorate_protocol::messages::controller_registration::{Feature, Listener};
use quorate_protocol::messages::{
    ControllerRegistrationRequest, ControllerRegistrationResponse, Request,
};
use quorate_types::{IncarnationId, MonoTime, NodeId};

use super::ControllerNode;

const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_REGISTRATION_BACKOFF: Duration = Duration::from_millis(100);
const MAX_REGISTRATION_BACKOFF: Duration = Duration::from_secs(120);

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
    /// The connection to the active controller.
    pub(super) pool: ConnectionPool,
    state: RegistrationState,
    failures: u32,
    last_request_id: u64,
}

impl ControllerRegistrationManager {
    pub(super) fn new(
        identity: ControllerRegistrationConfig,
        quorum: &QuorumConfig,
        conn_ids: ConnIdAllocator,
    ) -> ControllerRegistrationManager {
        let node = quorum.raft.local.id;
        let mut features: Vec<_> = supported_features().into_iter().collect();
        Features::sort_supported_like_kafka(&mut features, |(name, _)| name);
        ControllerRegistrationManager {
            request: ControllerRegistrationRequest {
                controller_id: node.0,
                incarnation_id: identity.incarnation.0,
                listeners: identity.listeners,
                features: features
                    .into_iter()
                    .map(|(name, levels)| Feature::new(&name, levels))
                    .collect(),
                ..Default::default()
            },
            pool: ConnectionPool::new(node.to_string(), Duration::from_millis(50), conn_ids),
            state: RegistrationState::Idle,
            failures: 0,
            last_request_id: 0,
        }
    }

    /// New metadata was published.
    pub(super) fn on_metadata_published(&mut self, now: MonoTime, image: &MetadataImage) {
        let node = NodeId(self.request.controller_id);
        let is_registered = image
            .controller(node)
            .is_some_and(|registration| registration.incarnation.0 == self.request.incarnation_id);
        let is_needed =
            image.features().metadata_version().has_controller_registration() && !is_registered;
        if !is_needed {
            self.state = RegistrationState::Idle;
            self.failures = 0;
        } else if self.state == RegistrationState::Idle {
            self.state = RegistrationState::Due { at: now };
        }
    }

    /// The leader has changed. The new one may not have the registration.
    pub(super) fn on_leader_changed(&mut self, now: MonoTime) {
        if self.state != RegistrationState::Idle {
            self.state = RegistrationState::Due { at: now };
            self.failures = 0;
        }
    }

    /// Whether that command is the registration of this node.
    pub(super) fn is_registration_command(&self, id: CommandId) -> bool {
        self.state == RegistrationState::Submitted { id }
    }

    /// This node's engine or the active controller has responded; `None` if the request has failed. The
    /// registration is due again, also after a success, until the record is published.
    pub(super) fn on_response(
        &mut self,
        now: MonoTime,
        response: Option<ControllerRegistrationResponse>,
    ) {
        let delay = if response.is_some_and(|response| response.error_code.is_none()) {
            REGISTRATION_TIMEOUT
        } else {
            let backoff = MIN_REGISTRATION_BACKOFF.saturating_mul(1 << self.failures.min(11));
            self.failures += 1;
            backoff.min(MAX_REGISTRATION_BACKOFF)
        };
        self.state = RegistrationState::Due { at: now + delay };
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
            if let PoolEvent::Response { id, result } = event
                && id == self.last_request_id
                && self.state == RegistrationState::Sent
            {
                self.on_response(now, result.ok().and_then(|response| response.try_into().ok()));
            }
        }
    }
}

impl ControllerNode {
    /// Sends the registration if it is due.
    pub(super) fn send_due_registration(&mut self, now: Now) {
        self.registration.pool.tick(now.mono);
        self.registration.process_responses(now.mono);
        let RegistrationState::Due { at } = self.registration.state else {
            return;
        };
        if self.is_stopping {
            // Otherwise the deadline would stay in the past.
            self.registration.state = RegistrationState::Idle;
            return;
        }
        if at > now.mono {
            return;
        }
        let request = self.registration.request.clone();
        if self.replica.engine.active_epoch().is_some() {
            let id = CommandId(self.next_request_id());
            let context = RequestContext::anonymous(0, now.mono);
            let command = Command { context, request: request.into() };
            self.registration.state = RegistrationState::Submitted { id };
            self.replica.submit(id, Priority::Cluster, command, None);
        } else if let Some((leader, address)) = self.replica.quorum.leader_address()
            && leader != self.replica.quorum.config().raft.local.id
        {
            self.registration.last_request_id += 1;
            let id = self.registration.last_request_id;
            let request = Request::from(request);
            self.registration.state = RegistrationState::Sent;
            self.registration.pool.send_request(
                now.mono,
                &address,
                id,
                request,
                REGISTRATION_TIMEOUT,
            );
        } else {
            self.registration.state =
                RegistrationState::Due { at: now.mono + MIN_REGISTRATION_BACKOFF };
        }
    }
}
