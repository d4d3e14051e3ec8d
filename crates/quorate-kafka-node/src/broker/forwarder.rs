//! Sends requests of a broker and its clients to the active controller and to other brokers.
//!
//! Each kind of request has a connection of its own, as in Kafka, so that heartbeats do not wait
//! behind CreateTopics. A request to the active controller is retried until there is a response or
//! it expires, also when the active controller changes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_broker::{BrokerRequestId, RequestTarget};
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, OutboundError, PoolEvent};
use quorate_node::io::{Address, NodeInput, NodeOutput};
use quorate_node::responder::Responder;
use quorate_protocol::messages::{Request, Response};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{Epoch, ErrorCode, MonoTime, NodeId, VersionRange};

use super::routing::ForwardedRequest;

/// The pause between two attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// The timeout of one attempt. The request itself may have a longer one.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that is left for an attempt when the leader changes. It is not zero, because the receiver may
/// be the new leader, or may have committed the request.
const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection that a request uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OutboundChannel {
    /// Registration and heartbeats.
    Lifecycle,
    /// AlterPartition, AssignReplicasToDirs and AllocateProducerIds.
    PartitionUpdates,
    /// Requests of clients, in Envelopes.
    Forward,
    /// Fetches from other brokers.
    ReplicaFetch,
}

/// The sender of a request, who gets the response.
#[derive(Debug)]
pub(super) enum RequestOrigin {
    /// The broker itself.
    Broker(BrokerRequestId),
    /// A client on a connection of the node.
    Client { to: Responder, request: ForwardedRequest },
    /// The driver of the node, which has chosen this id.
    Driver(u64),
    /// Topics that are created automatically. The response is ignored.
    AutoCreate(Vec<String>),
}

/// A request without a response yet.
#[derive(Debug)]
struct PendingRequest {
    channel: OutboundChannel,
    to: RequestTarget,
    request: Request,
    origin: RequestOrigin,
    expires: Option<MonoTime>,
    /// When to send it; `None` while an attempt is in progress.
    due: Option<MonoTime>,
}

/// The outbound requests of one broker.
#[derive(Debug)]
pub(super) struct RequestForwarder {
    channels: BTreeMap<OutboundChannel, ConnectionPool>,
    requests: BTreeMap<u64, PendingRequest>,
    last_request_id: u64,
    /// The last known leader of the quorum. Its address changes within an epoch if it was forged.
    leader: Option<(Epoch, Address)>,
}

impl RequestForwarder {
    pub(super) fn new(node: NodeId, conn_ids: &ConnIdAllocator) -> RequestForwarder {
        let channels = [
            OutboundChannel::Lifecycle,
            OutboundChannel::PartitionUpdates,
            OutboundChannel::Forward,
            OutboundChannel::ReplicaFetch,
        ];
        let pool = |channel| {
            let client_id = node.to_string();
            let pool = ConnectionPool::new(client_id, RETRY_BACKOFF, conn_ids.clone());
            (channel, pool)
        };
        RequestForwarder {
            channels: channels.into_iter().map(pool).collect(),
            requests: BTreeMap::new(),
            last_request_id: 0,
            leader: None,
        }
    }

    /// Sets the credentials for new connections.
    pub(super) fn set_credentials(
        &mut self,
        for_controllers: Option<Credentials>,
        for_brokers: Option<Credentials>,
        mut nonces: Nonces,
    ) {
        for (channel, pool) in &mut self.channels {
            let credentials = match channel {
                OutboundChannel::ReplicaFetch => &for_brokers,
                _ => &for_controllers,
            };
            if let Some(credentials) = credentials {
                pool.set_credentials(credentials.clone(), nonces.fork());
            }
        }
    }

    /// Sends a request. It ends with a response or after `timeout`.
    pub(super) fn send_request(
        &mut self,
        now: MonoTime,
        channel: OutboundChannel,
        to: RequestTarget,
        request: Request,
        origin: RequestOrigin,
        timeout: Option<Duration>,
    ) {
        self.last_request_id += 1;
        let expires = timeout.map(|timeout| now + timeout);
        let pending = PendingRequest { channel, to, request, origin, expires, due: Some(now) };
        self.requests.insert(self.last_request_id, pending);
    }

    /// The quorum has a leader. If its epoch or address is new, attempts in progress time out soon,
    /// because an earlier leader that has lost power neither responds nor closes its connections.
    pub(super) fn on_leader_known(&mut self, now: MonoTime, epoch: Epoch, address: &Address) {
        if self.leader.as_ref().is_some_and(|known| known.0 == epoch && known.1 == *address) {
            return;
        }
        self.leader = Some((epoch, address.clone()));
        for (channel, pool) in &mut self.channels {
            if *channel != OutboundChannel::ReplicaFetch {
                pool.shorten_timeouts(now + LEADER_CHANGE_TIMEOUT);
            }
        }
    }

    /// Sends due requests and returns the results of finished ones. `address_of` returns the current
    /// address of a receiver.
    pub(super) fn process_requests(
        &mut self,
        now: MonoTime,
        address_of: impl Fn(RequestTarget) -> Option<Address>,
    ) -> Vec<(RequestOrigin, Result<Response, OutboundError>)> {
        for pool in self.channels.values_mut() {
            pool.tick(now);
        }
        let mut finished = self.process_responses(now);
        for (id, pending) in &mut self.requests {
            if pending.due.is_none_or(|due| due > now) {
                continue;
            }
            let Some(address) = address_of(pending.to) else {
                pending.due = Some(now + RETRY_BACKOFF);
                continue;
            };
            pending.due = None;
            let timeout = pending
                .expires
                .map_or(ATTEMPT_TIMEOUT, |expires| expires.since(now).min(ATTEMPT_TIMEOUT));
            if let Some(pool) = self.channels.get_mut(&pending.channel) {
                pool.send_request(now, &address, *id, pending.request.clone(), timeout);
            }
        }
        finished.extend(self.process_responses(now));
        finished.extend(self.expire_requests(now));
        finished
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let requests = self.requests.values().flat_map(|pending| [pending.due, pending.expires]);
        let pools = self.channels.values().map(ConnectionPool::deadline);
        requests.chain(pools).flatten().min()
    }

    /// The API versions of the controller at that address, if known.
    pub(super) fn controller_api_versions(
        &self,
        controller: &Address,
    ) -> Option<&BTreeMap<i16, VersionRange>> {
        self.channels.get(&OutboundChannel::Lifecycle)?.api_versions(controller)
    }

    pub(super) fn drain_outputs(&mut self, out: &mut impl Extend<NodeOutput>) {
        for pool in self.channels.values_mut() {
            pool.drain_outputs(out);
        }
    }

    /// The pool whose connection an input is for.
    pub(super) fn pool_of_input(&mut self, input: &NodeInput) -> Option<&mut ConnectionPool> {
        self.channels.values_mut().find(|pool| pool.accepts_input(input))
    }

    fn process_responses(
        &mut self,
        now: MonoTime,
    ) -> Vec<(RequestOrigin, Result<Response, OutboundError>)> {
        let mut finished = Vec::new();
        for pool in self.channels.values_mut() {
            while let Some(event) = pool.poll() {
                let PoolEvent::Response { id, result } = event else {
                    continue;
                };
                let Some(pending) = self.requests.get_mut(&id) else {
                    continue;
                };
                if pending.should_retry(&result) {
                    pending.due = Some(now + RETRY_BACKOFF);
                } else if let Some(pending) = self.requests.remove(&id) {
                    finished.push((pending.origin, result));
                }
            }
        }
        finished
    }

    fn expire_requests(
        &mut self,
        now: MonoTime,
    ) -> Vec<(RequestOrigin, Result<Response, OutboundError>)> {
        let is_expired =
            |pending: &PendingRequest| pending.expires.is_some_and(|expires| expires <= now);
        let expired: Vec<u64> = self
            .requests
            .iter()
            .filter(|(_, pending)| is_expired(pending))
            .map(|(id, _)| *id)
            .collect();
        expired
            .into_iter()
            .filter_map(|id| self.requests.remove(&id))
            .map(|pending| (pending.origin, Err(OutboundError::TimedOut)))
            .collect()
    }
}

impl PendingRequest {
    /// Whether to retry: the receiver is gone or is not the active controller. Requests to other brokers
    /// are not retried, because the follower sends its next fetch anyway.
    fn should_retry(&self, result: &Result<Response, OutboundError>) -> bool {
        if self.to != RequestTarget::ActiveController {
            return false;
        }
        match result {
            Ok(response) => is_not_controller_response(response),
            Err(OutboundError::Disconnected | OutboundError::TimedOut) => true,
            Err(OutboundError::Unsupported | OutboundError::Malformed) => false,
        }
    }
}

fn is_not_controller_response(response: &Response) -> bool {
    let error = match response {
        Response::BrokerRegistration(response) => response.error_code,
        Response::BrokerHeartbeat(response) => response.error_code,
        Response::AlterPartition(response) => response.error_code,
        Response::AssignReplicasToDirs(response) => response.error_code,
        Response::AllocateProducerIds(response) => response.error_code,
        Response::Envelope(response) => response.error_code,
        _ => ErrorCode::None,
    };
    error == ErrorCode::NotController
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_goes_to_the_real_leader_after_a_forged_one_of_the_same_epoch() {
        let (forged, real) = (Address::new("forged", 9093), Address::new("real", 9093));
        let mut forwarder = RequestForwarder::new(NodeId(11), &ConnIdAllocator::default());
        forwarder.send_request(
            MonoTime::ZERO,
            OutboundChannel::PartitionUpdates,
            RequestTarget::ActiveController,
            Request::AlterPartition(Default::default()),
            RequestOrigin::AutoCreate(Vec::new()),
            None,
        );
        let mut outputs = Vec::new();
        for (ms, leader) in [(0, &forged), (100, &real), (1100, &real), (1200, &real)] {
            let now = MonoTime::ZERO + Duration::from_millis(ms);
            forwarder.on_leader_known(now, Epoch(7), leader);
            forwarder.process_requests(now, |_| Some(leader.clone()));
            forwarder.drain_outputs(&mut outputs);
        }
        assert!(matches!(outputs.last(), Some(NodeOutput::Connect { to, .. }) if *to == real));
    }
}
