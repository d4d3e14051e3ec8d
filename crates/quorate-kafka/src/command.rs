//! The commands of the controller: the bodies of Kafka's requests, and the context of each request.

use std::collections::BTreeSet;

use quorate_controller::__private::{request_priority, request_timeout};
use quorate_controller::ApiError;
use quorate_engine::{CommandError, Priority};
use quorate_protocol::extensions::{Extension, ShardReports};
use quorate_protocol::messages::*;
use quorate_types::{ErrorCode, KRaftVersion, MonoTime, NodeId};

use crate::authorizer::Principal;
use crate::config::ControllerConfig;

/// A decoded request with its context.
#[derive(Debug, Clone, PartialEq)]
pub struct Command {
    /// The client, the connection and the time.
    pub context: RequestContext,
    /// The body of the request.
    pub request: ControllerRequest,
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
    /// The client's address, in the form that ACLs use: `10.0.0.1`, `0:0:0:0:0:0:0:1`.
    pub host: String,
    /// The client id in the request's header.
    pub client_id: Option<String>,
    /// The version of the request.
    pub api_version: i16,
    /// The name of the listener that received the request.
    pub listener: String,
    /// The voters of the quorum. A new feature level needs their registrations, and they can have
    /// configurations.
    pub voters: Vec<NodeId>,
    /// The registered controllers that are not voters and no longer fetch. They need not support a
    /// new level of quorate's own features. This is set only for UpdateFeatures.
    pub retired_controllers: Vec<NodeId>,
    /// The finalized kraft.version, which brokers must support.
    pub kraft_version: KRaftVersion,
    /// The [host names in the request](crate::hosts_to_resolve) that have an address. Only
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
            host: "127.0.0.1".to_owned(),
            client_id: None,
            api_version,
            listener: "CONTROLLER".to_string(),
            voters: Vec::new(),
            retired_controllers: Vec::new(),
            kraft_version: KRaftVersion::STATIC,
            resolved_hosts: BTreeSet::new(),
            request_bytes: 0,
            received_at,
        }
    }
}

/// A request that the controller handles in the engine.
#[derive(Debug, Clone, PartialEq)]
pub struct ControllerRequest(Request);

impl ControllerRequest {
    /// The key of the request's API.
    pub fn api_key(&self) -> ApiKey {
        self.0.key()
    }

    /// The request.
    pub fn body(&self) -> &Request {
        &self.0
    }
}

macro_rules! operations {
    ($($name:ident($request:ident),)*) => {
        impl TryFrom<Request> for ControllerRequest {
            type Error = Request;

            /// Returns the request unchanged if the controller does not handle it in the engine.
            fn try_from(request: Request) -> Result<ControllerRequest, Request> {
                match request {
                    $(Request::$name(_))|* => Ok(ControllerRequest(request)),
                    other => Err(other),
                }
            }
        }

        $(
            impl From<$request> for ControllerRequest {
                fn from(request: $request) -> ControllerRequest {
                    ControllerRequest(request.into())
                }
            }
        )*
    };
}

operations! {
    BrokerHeartbeat(BrokerHeartbeatRequest),
    BrokerRegistration(BrokerRegistrationRequest),
    ControllerRegistration(ControllerRegistrationRequest),
    UnregisterBroker(UnregisterBrokerRequest),
    UnregisterController(UnregisterControllerRequest),
    AlterPartition(AlterPartitionRequest),
    AssignReplicasToDirs(AssignReplicasToDirsRequest),
    AllocateProducerIds(AllocateProducerIdsRequest),
    CreateTopics(CreateTopicsRequest),
    DeleteTopics(DeleteTopicsRequest),
    CreatePartitions(CreatePartitionsRequest),
    ElectLeaders(ElectLeadersRequest),
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest),
    ListPartitionReassignments(ListPartitionReassignmentsRequest),
    AlterConfigs(AlterConfigsRequest),
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest),
    UpdateFeatures(UpdateFeaturesRequest),
    AlterClientQuotas(AlterClientQuotasRequest),
    AlterUserScramCredentials(AlterUserScramCredentialsRequest),
    DescribeAcls(DescribeAclsRequest),
    CreateAcls(CreateAclsRequest),
    DeleteAcls(DeleteAclsRequest),
    CreateDelegationToken(CreateDelegationTokenRequest),
    RenewDelegationToken(RenewDelegationTokenRequest),
    ExpireDelegationToken(ExpireDelegationTokenRequest),
    CallManager(CallManagerRequest),
}

impl Command {
    /// The priority in the engine's queue.
    pub fn priority(&self) -> Priority {
        request_priority(self.request.api_key())
    }

    /// Whether the response can renew the lease of a worker. A replaced leader must not send it.
    pub fn renews_lease(&self) -> bool {
        let Request::BrokerHeartbeat(request) = self.request.body() else {
            return false;
        };
        request.unknown_tags.as_slice().iter().any(|field| field.tag == ShardReports::TAG)
    }

    /// Until when the command may wait in the queue: heartbeats for half the heartbeat interval,
    /// others for the timeout in the request, or without a limit. The wait for the commit has no
    /// limit.
    pub fn queue_deadline(&self, config: &ControllerConfig) -> Option<MonoTime> {
        let timeout = match self.request.body() {
            Request::BrokerHeartbeat(_) => config.broker_heartbeat_interval / 2,
            other => request_timeout(other)?,
        };
        Some(self.context.received_at + timeout)
    }
}

/// The error for clients of a controller that is not active. `active` is the active one.
pub fn not_controller_error(active: Option<NodeId>) -> ApiError {
    let message = match active {
        Some(id) => format!("The active controller appears to be node {id}."),
        None => "No controller appears to be active.".to_owned(),
    };
    ApiError::new(ErrorCode::NotController, message)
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
