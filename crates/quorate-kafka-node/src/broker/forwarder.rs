//! Sends requests of a broker and its clients to the active controller.
//!
//! Each kind of request has a connection of its own, as in Kafka, so that heartbeats do not wait
//! behind CreateTopics. A request is retried until there is a response or it expires, also when the
//! active controller changes. Kafka's brokers do the same. Here two kinds of Envelopes end early,
//! with a timeout, which tells the client that the outcome is unknown:
//!
//! - A request that must not run twice is written only once.
//! - A request that keeps breaking the connection is given up, because other clients share that
//!   connection.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use quorate_broker::BrokerRequestId;
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, OutboundError, PoolEvent};
use quorate_node::io::{Address, NodeInput, NodeOutput};
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::{ApiKey, Request, RequestHeader, Response};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{Epoch, ErrorCode, MonoTime, NodeId, VersionRange};

/// The pause between two attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// The timeout of one attempt. The request itself may have a longer one.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that is left for an attempt when the leader changes. It is not zero, because the
/// receiver may be the new leader, or may have committed the request.
const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the connection may break while the response to one Envelope is next. That response may
/// be too large.
const MAX_LOST_RESPONSES: u32 = 3;

/// The connection that a request uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OutboundChannel {
    /// Registration and heartbeats.
    Lifecycle,
    /// AlterPartition, AssignReplicasToDirs and AllocateProducerIds.
    PartitionUpdates,
    /// Requests of clients, in Envelopes.
    Forward,
}

/// The sender of a request, who gets the response.
#[derive(Debug)]
pub(super) enum RequestOrigin {
    /// The broker itself.
    Broker(BrokerRequestId),
    /// The driver of the node, which has chosen this id.
    Driver(u64),
    /// Topics that are created automatically. The response is ignored.
    AutoCreate(Vec<String>),
}

/// A request without a response yet.
#[derive(Debug)]
struct PendingRequest {
    channel: OutboundChannel,
    request: Request,
    origin: RequestOrigin,
    expires: Option<MonoTime>,
    /// When to send it; `None` while an attempt is in progress.
    due: Option<MonoTime>,
    /// How often the connection broke while the response to this request was next.
    lost_responses: u32,
}

/// The outbound requests of one broker.
#[derive(Debug)]
pub(super) struct RequestForwarder {
    channels: BTreeMap<OutboundChannel, ConnectionPool>,
    requests: BTreeMap<u64, PendingRequest>,
    last_request_id: u64,
    /// The last known leader of the quorum. Its address changes within an epoch if it was forged.
    leader: Option<(Epoch, Address)>,
    /// The timeout of one attempt of a heartbeat.
    pub(super) heartbeat_timeout: Duration,
}

impl RequestForwarder {
    pub(super) fn new(
        node: NodeId,
        cluster_id: &str,
        conn_ids: &ConnIdAllocator,
    ) -> RequestForwarder {
        let channels = [
            OutboundChannel::Lifecycle,
            OutboundChannel::PartitionUpdates,
            OutboundChannel::Forward,
        ];
        let pool = |channel| {
            let pool = ConnectionPool::new(node.to_string(), RETRY_BACKOFF, conn_ids.clone());
            // A controller of another cluster would renew a lease, or carry out the request of a
            // client.
            (channel, pool.with_cluster_id(cluster_id))
        };
        RequestForwarder {
            channels: channels.into_iter().map(pool).collect(),
            requests: BTreeMap::new(),
            last_request_id: 0,
            leader: None,
            heartbeat_timeout: ATTEMPT_TIMEOUT,
        }
    }

    /// Sets the credentials for new connections.
    pub(super) fn set_credentials(&mut self, credentials: &Credentials, mut nonces: Nonces) {
        for pool in self.channels.values_mut() {
            pool.set_credentials(credentials.clone(), nonces.fork());
        }
    }

    /// Sends a request. It ends with a response or after `timeout`.
    pub(super) fn send_request(
        &mut self,
        now: MonoTime,
        channel: OutboundChannel,
        request: Request,
        origin: RequestOrigin,
        timeout: Option<Duration>,
    ) {
        self.last_request_id += 1;
        let expires = timeout.map(|timeout| now + timeout);
        let pending =
            PendingRequest { channel, request, origin, expires, due: Some(now), lost_responses: 0 };
        self.requests.insert(self.last_request_id, pending);
    }

    /// The quorum has a leader. If its epoch or address is new, attempts in progress time out soon,
    /// because an earlier leader that has lost power neither responds nor closes its connections.
    ///
    /// Returns whether this leader replaces an earlier one.
    pub(super) fn on_leader_known(
        &mut self,
        now: MonoTime,
        epoch: Epoch,
        address: &Address,
    ) -> bool {
        if self.leader.as_ref().is_some_and(|known| known.0 == epoch && known.1 == *address) {
            return false;
        }
        let previous = self.leader.replace((epoch, address.clone()));
        let is_successor = previous.is_some();
        let has_moved = previous.is_some_and(|(_, previous)| previous != *address);

        for (channel, pool) in &mut self.channels {
            match channel {
                // The session at the new leader is already running, and a heartbeat is safe to
                // retry.
                OutboundChannel::Lifecycle if has_moved => pool.shorten_timeouts(now),
                _ => pool.shorten_timeouts(now + LEADER_CHANGE_TIMEOUT),
            }
        }
        is_successor
    }

    /// Sends due requests and returns the results of finished ones. `controller` is the address of
    /// the active controller, if it is known.
    pub(super) fn process_requests(
        &mut self,
        now: MonoTime,
        controller: Option<&Address>,
    ) -> Vec<(RequestOrigin, Result<Response, OutboundError>)> {
        for pool in self.channels.values_mut() {
            pool.tick(now);
        }
        let mut finished = self.process_responses(now);

        for (id, pending) in &mut self.requests {
            if pending.due.is_none_or(|due| due > now) {
                continue;
            }
            let Some(address) = controller else {
                pending.due = Some(now + RETRY_BACKOFF);
                continue;
            };

            pending.due = None;
            let limit = match pending.request {
                Request::BrokerHeartbeat(_) => self.heartbeat_timeout,
                _ => ATTEMPT_TIMEOUT,
            };
            let timeout = pending.expires.map_or(limit, |expires| expires.since(now).min(limit));
            if let Some(pool) = self.channels.get_mut(&pending.channel) {
                pending
                    .log_step("forwarded", format_args!("to the active controller at {address}"));
                pool.send_request(now, address, *id, pending.request.clone(), timeout);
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
            let mut has_failed = false;
            while let Some(event) = pool.poll() {
                let PoolEvent::Response { id, mut result, is_sent } = event else {
                    continue;
                };

                // Requests fail in the order in which they were sent. Those behind the first are
                // not the cause.
                let is_first_failure =
                    is_sent && result.is_err() && !std::mem::replace(&mut has_failed, true);
                let Some(pending) = self.requests.get_mut(&id) else {
                    continue;
                };
                if is_first_failure && matches!(result, Err(OutboundError::Disconnected)) {
                    pending.lost_responses += 1;
                }

                if should_retry(&result) {
                    if !is_sent || pending.is_safe_to_retry() {
                        pending.due = Some(now + RETRY_BACKOFF);
                        continue;
                    }
                    result = Err(OutboundError::TimedOut);
                }
                if let Some(pending) = self.requests.remove(&id) {
                    pending.log_result(&result);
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
            .inspect(|pending| pending.log_result(&Err(OutboundError::TimedOut)))
            .map(|pending| (pending.origin, Err(OutboundError::TimedOut)))
            .collect()
    }
}

impl PendingRequest {
    /// Logs a step of a client's request. The body can contain secrets, so only the header is read.
    fn log_step(&self, step: &str, text: impl Display) {
        if tracing::enabled!(target: "quorate.requests", tracing::Level::DEBUG)
            && let Request::Envelope(envelope) = &self.request
            && let Ok(header) = RequestHeader::read_from(&mut Reader::new(&envelope.request_data))
        {
            let request = ApiKey::from_code(header.api_key);
            tracing::debug!(
                target: "quorate.requests",
                step,
                %request,
                correlation_id = header.correlation_id,
                "{request} {text}"
            );
        }
    }

    fn log_result(&self, result: &Result<Response, OutboundError>) {
        match result {
            Ok(Response::Envelope(response)) if !response.error_code.is_none() => {
                self.log_step("failed", format_args!("was rejected with {}", response.error_code));
            }
            Ok(_) => self.log_step("answered", "with the controller's response"),
            Err(error) => self.log_step("failed", format_args!("has no response: {error:?}")),
        }
    }

    /// Whether to send the request again although a controller may have acted on it. Even
    /// NOT_CONTROLLER does not rule that out: a leader that resigns responds so to changes that its
    /// successor may commit.
    fn is_safe_to_retry(&self) -> bool {
        let Request::Envelope(envelope) = &self.request else {
            return true;
        };

        // A second token would be valid without anybody knowing it. A second change of the voters
        // could undo a later one, or be refused although the first has taken effect.
        let key = envelope.request_data.first_chunk().map(|key| i16::from_be_bytes(*key));
        let must_run_once = matches!(
            key.map(ApiKey::from_code),
            Some(ApiKey::CreateDelegationToken | ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter)
        );
        !must_run_once && self.lost_responses < MAX_LOST_RESPONSES
    }
}

/// Whether to retry: the receiver is gone or is not the active controller.
fn should_retry(result: &Result<Response, OutboundError>) -> bool {
    match result {
        Ok(response) => is_not_controller_response(response),
        Err(OutboundError::Disconnected | OutboundError::TimedOut) => true,
        Err(OutboundError::Unsupported | OutboundError::Malformed) => false,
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
    use bytes::Bytes;
    use quorate_protocol::messages::api_versions::ApiVersion;
    use quorate_protocol::messages::{ApiVersionsResponse, EnvelopeRequest};

    use super::*;

    /// Forwards requests of these APIs to a controller that refuses the first connection, and
    /// closes the others when an Envelope arrives. Returns how many connections were closed before
    /// each request timed out.
    fn closes_until_timeout(apis: &[ApiKey]) -> Vec<u32> {
        let mut forwarder = RequestForwarder::new(NodeId(11), "ours", &ConnIdAllocator::default());
        for api in apis {
            let request_data = Bytes::copy_from_slice(&api.code().to_be_bytes());
            let envelope = EnvelopeRequest { request_data, ..Default::default() }.into();
            let origin = RequestOrigin::Driver(0);
            forwarder.send_request(
                MonoTime::ZERO,
                OutboundChannel::Forward,
                envelope,
                origin,
                None,
            );
        }

        let mut is_up = false;
        let mut closed = Vec::new();
        let mut ends = Vec::new();
        for step in 0..200 {
            let now = MonoTime::ZERO + RETRY_BACKOFF * step;
            for (_, result) in forwarder.process_requests(now, Some(&Address::new("c", 9093))) {
                assert_eq!(result.err(), Some(OutboundError::TimedOut));
                ends.push(closed.len() as u32);
            }

            let mut outputs = Vec::new();
            forwarder.drain_outputs(&mut outputs);
            for output in outputs {
                let input = match output {
                    NodeOutput::Connect { conn, .. } if is_up => NodeInput::Connected { conn },
                    NodeOutput::Connect { conn, .. } => {
                        is_up = true;
                        NodeInput::ConnectFailed { conn, refused: true }
                    }
                    NodeOutput::Send { conn, frame } => match api_versions_response(&frame) {
                        Some(frame) => NodeInput::Frame { conn, frame },
                        None if closed.contains(&conn) => continue,
                        None => {
                            closed.push(conn);
                            NodeInput::Closed { conn, by_peer: true }
                        }
                    },
                    _ => continue,
                };
                forwarder.pool_of_input(&input).unwrap().handle(now, input);
            }
        }
        ends
    }

    fn api_versions_response(request: &Bytes) -> Option<Bytes> {
        let header = RequestHeader::read_from(&mut Reader::from_shared(request)).unwrap();
        let envelope = ApiVersion { api_key: ApiKey::Envelope.code(), ..Default::default() };
        let response = ApiVersionsResponse { api_keys: vec![envelope], ..Default::default() };
        (header.api_key == ApiKey::ApiVersions.code()).then(|| {
            Response::from(response).to_frame(header.api_version, header.correlation_id).unwrap()
        })
    }

    #[test]
    fn a_request_that_must_not_run_twice_is_written_exactly_once() {
        let apis = [ApiKey::CreateDelegationToken, ApiKey::AddRaftVoter, ApiKey::RemoveRaftVoter];
        assert_eq!(closes_until_timeout(&apis), [1, 1, 1]);
    }

    #[test]
    fn a_request_that_keeps_breaking_the_connection_makes_way_for_the_next() {
        let apis = [ApiKey::AlterPartitionReassignments, ApiKey::CreateTopics];
        assert_eq!(closes_until_timeout(&apis), [3, 6]);
    }

    #[test]
    fn a_request_goes_to_the_real_leader_after_a_forged_one_of_the_same_epoch() {
        let forged = Address::new("forged", 9093);
        let real = Address::new("real", 9093);
        let mut forwarder = RequestForwarder::new(NodeId(11), "ours", &ConnIdAllocator::default());
        forwarder.send_request(
            MonoTime::ZERO,
            OutboundChannel::PartitionUpdates,
            Request::AlterPartition(Default::default()),
            RequestOrigin::AutoCreate(Vec::new()),
            None,
        );
        let mut outputs = Vec::new();
        for (ms, leader) in [(0, &forged), (100, &real), (1100, &real), (1200, &real)] {
            let now = MonoTime::ZERO + Duration::from_millis(ms);
            forwarder.on_leader_known(now, Epoch(7), leader);
            forwarder.process_requests(now, Some(leader));
            forwarder.drain_outputs(&mut outputs);
        }
        assert!(matches!(outputs.last(), Some(NodeOutput::Connect { to, .. }) if *to == real));
    }
}
