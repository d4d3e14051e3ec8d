//! The commands of the controller: the bodies of Kafka's requests, and the context of each request.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_engine::{CommandError, Priority};
use quorate_metadata::authorizer::Principal;
use quorate_protocol::messages::api_properties::{ApiPermission, api_properties};
use quorate_protocol::messages::{ApiKey, Request, Response};
use quorate_types::{ErrorCode, KRaftVersion, MonoTime, NodeId};

use super::error_responses::error_response;
use crate::{ApiError, ControllerConfig};

/// A request for a [`QuorumController`](crate::QuorumController), with its context.
#[derive(Debug, Clone, PartialEq)]
pub struct ControllerCommand {
    /// The client, the connection and the time.
    pub context: RequestContext,
    /// The body of the request.
    pub request: Request,
}

/// What the server knows about a request besides its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestContext {
    /// The client's principal.
    pub principal: Principal,
    /// Whether the client was authenticated by a delegation token.
    pub is_token_authenticated: bool,
    /// Whether a broker has forwarded the request.
    pub is_forwarded: bool,
    /// Identifies the connection that carried the request. The administrative requests of one
    /// connection take effect in their order, as in Kafka. Without this field, a request can
    /// overtake a large one that runs in several steps.
    pub connection_id: Option<u64>,
    /// The client's address, in the form that ACLs use: `10.0.0.1`, `0:0:0:0:0:0:0:1`.
    pub host: String,
    /// The client id in the request's header.
    pub client_id: Option<String>,
    /// The version of the request.
    pub api_version: i16,
    /// The name of the listener that received the request.
    pub listener: String,
    /// Whether the server has already checked the permission on the cluster that the API needs.
    /// Otherwise the controller checks it.
    pub is_api_authorized: bool,
    /// The finalized kraft.version, which brokers must support. Set this field if your brokers run
    /// a Raft observer, and your voters can change.
    pub kraft_version: KRaftVersion,
    /// The host names in the request that have an address. Only
    /// AlterClientQuotas has host names, and the active controller looks up all of them first.
    pub resolved_hosts: BTreeSet<String>,
    /// The size of the request, an estimate of the work that it takes.
    pub request_bytes: usize,
    /// When this node received the request. A heartbeat extends the session from then on.
    pub received_at: MonoTime,
}

impl RequestContext {
    /// The context of a request from an anonymous client.
    pub fn anonymous(api_version: i16, received_at: MonoTime) -> RequestContext {
        RequestContext {
            principal: Principal::anonymous(),
            is_token_authenticated: false,
            is_forwarded: false,
            connection_id: None,
            host: "127.0.0.1".to_owned(),
            client_id: None,
            api_version,
            listener: "CONTROLLER".to_string(),
            is_api_authorized: false,
            kraft_version: KRaftVersion::STATIC,
            resolved_hosts: BTreeSet::new(),
            request_bytes: 0,
            received_at,
        }
    }
}

impl ControllerCommand {
    /// Creates the command for a request of an anonymous client. The controller handles the request
    /// by the rules of the newest version of its API.
    ///
    /// `received_at` is the time at which this node received the request, by the clock that drives
    /// the engine. A heartbeat extends the broker's session from that time.
    pub fn new(request: impl Into<Request>, received_at: MonoTime) -> ControllerCommand {
        let request = request.into();
        let api_version = request.key().latest_version();
        let mut context = RequestContext::anonymous(api_version, received_at);

        // An ACL for the local host must not admit a client whose address is not known.
        context.host.clear();
        context.request_bytes = request.size(api_version).unwrap_or_default();
        ControllerCommand { context, request }
    }

    /// Sets the version in which the client has encoded its request. The controller then follows
    /// the rules of that version, and its response can be encoded in that version.
    #[must_use]
    pub fn with_api_version(mut self, version: i16) -> ControllerCommand {
        self.context.api_version = version;
        self
    }

    /// Sets the authenticated client, for the authorizer and for
    /// [`Tx::principal`](crate::manager::Tx::principal). If your ACLs name hosts, also set
    /// [`RequestContext::host`].
    #[must_use]
    pub fn with_principal(mut self, principal: Principal) -> ControllerCommand {
        self.context.principal = principal;
        self
    }

    /// The priority with which to submit this command to the engine.
    ///
    /// Heartbeats go first, so that a busy controller does not fence live brokers. The other
    /// requests of brokers follow, and then those of clients.
    pub fn priority(&self) -> Priority {
        let api = self.request.key();
        match api_properties(api).permission {
            _ if api == ApiKey::BrokerHeartbeat => Priority::Heartbeat,
            ApiPermission::Worker | ApiPermission::ClusterAction => Priority::Cluster,
            _ => Priority::Admin,
        }
    }

    /// The connection, if this request must wait for that connection's earlier requests.
    ///
    /// A broker forwards the requests of many clients on one connection, and a client of a manager
    /// sends independent calls on one connection. Neither must wait for a large request of another
    /// caller, and nor must the requests that brokers need to make progress.
    pub(crate) fn ordering_key(&self) -> Option<u64> {
        let is_ordered = self.priority() == Priority::Admin
            && !self.context.is_forwarded
            && self.request.key() != ApiKey::CallManager;
        self.context.connection_id.filter(|_| is_ordered)
    }

    /// The time at which the request's `timeout_ms` ends, if that timeout is positive. Submit the
    /// command with this time, so that a request which its client has given up does not run after a
    /// stall.
    pub fn expires_at(&self) -> Option<MonoTime> {
        let timeout = request_timeout(&self.request).filter(|timeout| !timeout.is_zero())?;
        Some(self.context.received_at + timeout)
    }

    /// Like [`expires_at`](Self::expires_at), but heartbeats expire too. No command runs while the
    /// backlog is full, and only a heartbeat that expires in the queue then extends its session.
    pub(crate) fn queue_expiry(&self, config: &ControllerConfig) -> Option<MonoTime> {
        match self.priority() {
            Priority::Heartbeat => queue_deadline(self, config),
            _ => self.expires_at(),
        }
    }
}

/// Until when Kafka lets a request wait in the queue. Besides [`ControllerCommand::expires_at`], a
/// heartbeat expires after half its interval, and a request with a timeout of 0 expires at once.
pub fn queue_deadline(command: &ControllerCommand, config: &ControllerConfig) -> Option<MonoTime> {
    let timeout = match &command.request {
        Request::BrokerHeartbeat(_) => config.broker_heartbeat_interval / 2,
        other => request_timeout(other)?,
    };
    Some(command.context.received_at + timeout)
}

/// The time for which a client lets its request wait in the engine's queue, if the API has a
/// timeout.
fn request_timeout(request: &Request) -> Option<Duration> {
    let timeout_ms = match request {
        Request::CreateTopics(request) => request.timeout_ms,
        Request::DeleteTopics(request) => request.timeout_ms,
        Request::CreatePartitions(request) => request.timeout_ms,
        Request::ElectLeaders(request) => request.timeout_ms,
        Request::AlterPartitionReassignments(request) => request.timeout_ms,
        Request::CallManager(request) => request.timeout_ms,
        _ => return None,
    };
    Some(Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)))
}

/// The error for clients of a controller that is not active. `active` is the active controller.
pub fn not_controller_error(active: Option<NodeId>) -> ApiError {
    let message = match active {
        Some(id) => format!("The active controller appears to be node {id}."),
        None => "No controller appears to be active.".to_owned(),
    };
    ApiError::new(ErrorCode::NotController, message)
}

/// Kafka's response to a request whose command has failed in the engine, such as NOT_CONTROLLER
/// from a standby. `active` is the active controller, if this node knows it.
///
/// Returns `None` if the controller does not handle this API; close the connection then.
pub fn failure_response(
    request: &Request,
    error: CommandError,
    active: Option<NodeId>,
) -> Option<Response> {
    error_response(request, &command_api_error(error, active))
}

/// The error for the client of a command that the engine did not handle. `active` is the active
/// controller.
pub fn command_api_error(error: CommandError, active: Option<NodeId>) -> ApiError {
    match error {
        CommandError::NotActive | CommandError::OutcomeUnknown => not_controller_error(active),
        CommandError::Expired | CommandError::QueueFull => ErrorCode::RequestTimedOut.into(),
        CommandError::TooLarge => {
            let message = "the request needs more records than one batch may have";
            ApiError::new(ErrorCode::PolicyViolation, message)
        }
        _ => ErrorCode::UnknownServerError.into(),
    }
}
