//! The commands of a [`QuorumController`](super::QuorumController).

use std::time::Duration;

use quorate_engine::Priority;
use quorate_metadata::authorizer::Principal;
use quorate_protocol::messages::{ApiKey, Request};
use quorate_types::{KRaftVersion, MonoTime};

use super::extension::RequestView;

/// A request for a [`QuorumController`](super::QuorumController), with the time of its arrival.
#[derive(Debug, Clone, PartialEq)]
pub struct ControllerCommand {
    request: Request,
    received_at: MonoTime,
    principal: Principal,
}

impl ControllerCommand {
    /// Creates the command for a request of an anonymous client. The controller handles the request
    /// by the rules of the newest version of its API.
    ///
    /// `received_at` is the time at which this node received the request, by the clock that drives
    /// the engine. A heartbeat extends the broker's session from that time.
    pub fn new(request: impl Into<Request>, received_at: MonoTime) -> ControllerCommand {
        ControllerCommand {
            request: request.into(),
            received_at,
            principal: Principal::anonymous(),
        }
    }

    /// Sets the authenticated client, which a manager reads with
    /// [`Tx::principal`](crate::manager::Tx::principal). The controller checks no permissions.
    #[must_use]
    pub fn with_principal(self, principal: Principal) -> ControllerCommand {
        ControllerCommand { principal, ..self }
    }

    /// The priority with which to submit this command to the engine.
    ///
    /// Heartbeats go first, so that a busy controller does not fence live brokers. The other
    /// requests of brokers follow, and then those of clients.
    pub fn priority(&self) -> Priority {
        request_priority(self.request.key())
    }

    /// The time at which the request's `timeout_ms` ends, if it has a positive one. Submit the
    /// command with this time, so that a request which its client has given up does not run after a
    /// stall.
    pub fn expires_at(&self) -> Option<MonoTime> {
        let timeout = request_timeout(&self.request).filter(|timeout| !timeout.is_zero())?;
        Some(self.received_at + timeout)
    }

    pub(super) fn view(&self) -> RequestView<'_> {
        RequestView {
            body: &self.request,
            api_version: self.request.key().versions().map_or(0, |versions| versions.max),
            received_at: self.received_at,
            principal: &self.principal,
            // Brokers receive decoded records from the user's transport, whatever the log is.
            kraft_version: KRaftVersion::STATIC,
        }
    }
}

/// The priority of the requests of an API in the engine's queue.
pub fn request_priority(api: ApiKey) -> Priority {
    match api {
        ApiKey::BrokerHeartbeat => Priority::Heartbeat,
        ApiKey::BrokerRegistration
        | ApiKey::ControllerRegistration
        | ApiKey::AlterPartition
        | ApiKey::AssignReplicasToDirs
        | ApiKey::AllocateProducerIds => Priority::Cluster,
        _ => Priority::Admin,
    }
}

/// The time for which a client lets its request wait in the engine's queue, if the API has one.
pub fn request_timeout(request: &Request) -> Option<Duration> {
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
