//! Outbound connections and the requests on them.
//!
//! There is one connection per address, made when it is first needed. It starts with ApiVersions,
//! as in Kafka, and with a login if credentials are set. Requests use the newest version that both
//! sides support. Each request ends exactly once: with a response, with a timeout, which also
//! closes the connection, or with a disconnect.
//!
//! A timeout measures silence: a response that arrives at 16 KiB/s or more is never given up.
//!
//! A login that expires is renewed on the same connection, between two requests.
//!
//! A refused connection shows that the peer's process is gone, and [`PoolEvent::PeerDown`] reports
//! that long before a timeout would. To find out, the node reconnects at once when a peer closes an
//! established connection, even if it has no request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{ConnectionProtocol, ProtocolError, ProtocolEvent};
use quorate_protocol::messages::{Request, Response};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{MonoTime, VersionRange};

use crate::io::{Address, ConnId, NodeInput, NodeOutput};
use crate::metrics::ChannelMetrics;
use crate::response_timer::ResponseTimer;

/// A connection is replaced after the peer has rejected all requests for this long.
const MAX_REJECTION_TIME: Duration = Duration::from_secs(3);

/// The reason why a request has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutboundError {
    /// There was no response in time.
    TimedOut,
    /// The connection failed.
    Disconnected,
    /// The peer does not support the API or has no version in common.
    Unsupported,
    /// The response could not be decoded.
    Malformed,
}

/// The events of outbound connections.
#[derive(Debug)]
pub enum PoolEvent {
    /// A request has ended.
    Response {
        /// The id that the caller chose.
        id: u64,
        /// The result.
        result: Result<Response, OutboundError>,
        /// Whether the request was written to a connection. If so, the peer may have acted on it
        /// despite an error.
        is_sent: bool,
    },
    /// A response is arriving, and is not complete yet.
    Receiving {
        /// The peer.
        address: Address,
        /// The bytes so far.
        bytes: usize,
        /// The time since the first byte.
        elapsed: Duration,
    },
    /// A login failed. Reported once per reason.
    LoginFailed {
        /// The peer.
        address: Address,
        /// The peer's error message.
        reason: String,
    },
    /// A connection was refused: the peer's process is gone.
    PeerDown {
        /// The peer.
        address: Address,
    },
}

/// A request that is not sent yet.
#[derive(Debug)]
struct QueuedRequest {
    id: u64,
    request: Request,
    timer: ResponseTimer,
}

/// A sent request.
#[derive(Debug)]
struct SentRequest {
    /// `None` for ApiVersions and the login.
    id: Option<u64>,
    is_fetch: bool,
    timer: ResponseTimer,
}

#[derive(Debug, PartialEq, Eq)]
enum ConnectionState {
    /// There is no connection, and none is made before this time.
    Disconnected { until: MonoTime },
    /// Connecting.
    Connecting { conn: ConnId },
    /// Connected, waiting for the response to ApiVersions or the login, which may be a renewal.
    Handshaking { conn: ConnId },
    /// Ready for requests.
    Ready { conn: ConnId },
}

#[derive(Debug)]
struct PeerConnection {
    state: ConnectionState,
    protocol: ConnectionProtocol,
    /// When to renew the login.
    renew_login_at: Option<MonoTime>,
    /// The last reported login error.
    reported_login_error: Option<String>,
    /// The times of the first and the last rejection in the current series.
    rejections: Option<(MonoTime, MonoTime)>,
    queued: VecDeque<QueuedRequest>,
    sent: VecDeque<SentRequest>,
    /// When the first part of the next response arrived, and its bytes so far.
    partial_response: Option<(MonoTime, usize)>,
}

impl PeerConnection {
    fn new(protocol: ConnectionProtocol) -> PeerConnection {
        PeerConnection {
            state: ConnectionState::Disconnected { until: MonoTime::ZERO },
            protocol,
            renew_login_at: None,
            reported_login_error: None,
            rejections: None,
            queued: VecDeque::new(),
            sent: VecDeque::new(),
            partial_response: None,
        }
    }

    fn conn(&self) -> Option<ConnId> {
        match self.state {
            ConnectionState::Disconnected { .. } => None,
            ConnectionState::Connecting { conn }
            | ConnectionState::Handshaking { conn }
            | ConnectionState::Ready { conn } => Some(conn),
        }
    }
}

/// Allocates the ids of all outbound connections of a node. Its pools have clones of one allocator.
#[derive(Debug, Clone, Default)]
pub struct ConnIdAllocator(Arc<AtomicU64>);

impl ConnIdAllocator {
    fn allocate(&self) -> ConnId {
        ConnId::Outbound(self.0.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// The outbound connections for one purpose, for example those of Raft.
#[derive(Debug)]
pub struct ConnectionPool {
    client_id: String,
    /// The cluster that peers must belong to.
    cluster_id: Option<String>,
    backoff: Duration,
    conn_ids: ConnIdAllocator,
    /// The credentials, if peers require a login.
    credentials: Option<(Credentials, Nonces)>,
    handshake_timeout: Duration,
    connections: BTreeMap<Address, PeerConnection>,
    addresses: BTreeMap<ConnId, Address>,
    metrics: ChannelMetrics,
    events: VecDeque<PoolEvent>,
    outputs: Vec<NodeOutput>,
}

impl ConnectionPool {
    /// Requests have this `client_id`. After a failure the next connection is made after `backoff`.
    pub fn new(client_id: String, backoff: Duration, conn_ids: ConnIdAllocator) -> ConnectionPool {
        ConnectionPool {
            client_id,
            cluster_id: None,
            backoff,
            conn_ids,
            credentials: None,
            handshake_timeout: Duration::from_secs(2),
            connections: BTreeMap::new(),
            addresses: BTreeMap::new(),
            metrics: ChannelMetrics::default(),
            events: VecDeque::new(),
            outputs: Vec::new(),
        }
    }

    /// Sends no request to a controller of another cluster: its connection fails as if it had been
    /// refused. Requests that name no cluster need this, because an address can pass to another
    /// node at any time.
    #[must_use]
    pub fn with_cluster_id(self, cluster_id: &str) -> ConnectionPool {
        ConnectionPool { cluster_id: Some(cluster_id.to_owned()), ..self }
    }

    /// Sets the client id of connections to new addresses.
    pub(crate) fn set_client_id(&mut self, client_id: String) {
        self.client_id = client_id;
    }

    /// Sets the credentials for new connections.
    pub fn set_credentials(&mut self, credentials: Credentials, nonces: Nonces) {
        self.credentials = Some((credentials, nonces));
    }

    /// Sends a request. It waits up to `timeout` for a connection, and then up to `timeout` for its
    /// response, unless that is arriving by then.
    pub fn send_request(
        &mut self,
        now: MonoTime,
        to: &Address,
        id: u64,
        request: Request,
        timeout: Duration,
    ) {
        let connection = self.connections.entry(to.clone()).or_insert_with(|| {
            let credentials = self
                .credentials
                .as_mut()
                .map(|(credentials, nonces)| (credentials.clone(), nonces.fork()));
            let protocol = ConnectionProtocol::new(&self.client_id, credentials);
            PeerConnection::new(protocol.with_cluster_id(self.cluster_id.clone()))
        });

        connection.queued.push_back(QueuedRequest {
            id,
            request,
            timer: ResponseTimer::new(now, timeout),
        });
        self.connect_or_send(now, to);
    }

    /// Fails a request whose receiver has no address.
    pub fn fail_request(&mut self, id: u64) {
        let result = Err(OutboundError::Disconnected);
        self.events.push_back(PoolEvent::Response { id, result, is_sent: false });
    }

    /// Records whether the peer has rejected a request. If the peer keeps rejecting all requests,
    /// its connection is closed.
    ///
    /// The peer may be another node: when containers restart, a host name can resolve for a while
    /// to an IP address that now belongs to another container. Only a new connection looks the name
    /// up again.
    pub fn record_outcome(&mut self, now: MonoTime, address: &Address, is_rejected: bool) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };
        if !is_rejected {
            connection.rejections = None;
            return;
        }

        // Every election has a few rejections, and must not wait for a new connection.
        let recent =
            connection.rejections.filter(|(_, last)| now.since(*last) < MAX_REJECTION_TIME);
        let first = recent.map_or(now, |(first, _)| first);
        connection.rejections = Some((first, now));

        let is_idle = connection.sent.is_empty() && connection.queued.is_empty();
        if is_idle && now.since(first) >= MAX_REJECTION_TIME {
            self.disconnect(now, address);
        }
    }

    /// The API versions of the peer at that address, if known.
    pub fn api_versions(&self, address: &Address) -> Option<&BTreeMap<i16, VersionRange>> {
        let versions = self.connections.get(address)?.protocol.all_versions();
        if versions.is_empty() { None } else { Some(versions) }
    }

    /// The current connection to that address, established or not.
    pub(crate) fn connection(&self, address: &Address) -> Option<ConnId> {
        self.connections.get(address)?.conn()
    }

    pub(crate) fn renews_login_by(&self, address: &Address, time: MonoTime) -> bool {
        let renew_at = self.connections.get(address).and_then(|peer| peer.renew_login_at);
        renew_at.is_some_and(|renew_at| renew_at <= time)
    }

    /// The traffic of all connections since the start.
    pub fn metrics(&self) -> ChannelMetrics {
        self.metrics
    }

    /// Whether an input is for one of these connections.
    pub fn accepts_input(&self, input: &NodeInput) -> bool {
        input.conn().is_some_and(|conn| self.addresses.contains_key(&conn))
    }

    /// Handles an input of one of these connections. Others are ignored.
    pub fn handle(&mut self, now: MonoTime, input: NodeInput) {
        let Some(address) = input.conn().and_then(|conn| self.addresses.get(&conn)).cloned() else {
            // A connection that was closed before it was established.
            if let NodeInput::Connected { conn } = input {
                self.outputs.push(NodeOutput::Close { conn });
            }
            return;
        };
        let Some(connection) = self.connections.get_mut(&address) else {
            return;
        };

        match input {
            NodeInput::Connected { .. } => {
                let first = connection.protocol.on_connected().map(ProtocolEvent::Continue);
                self.continue_handshake(now, &address, first);
            }
            NodeInput::ConnectFailed { refused, .. } => {
                self.mark_disconnected(now, &address);

                // A peer that is merely silent may still be alive.
                if refused {
                    self.events.push_back(PoolEvent::PeerDown { address });
                }
            }
            NodeInput::Frame { frame, .. } => self.on_frame(now, &address, &frame),
            NodeInput::Receiving { bytes, .. } => {
                // Later responses wait behind this one.
                connection.sent.iter_mut().for_each(|sent| sent.timer.on_received(now, bytes));

                let (since, total) = connection.partial_response.get_or_insert((now, 0));
                *total = total.saturating_add(bytes);
                let elapsed = now.since(*since);
                self.events.push_back(PoolEvent::Receiving { address, bytes: *total, elapsed });
            }
            NodeInput::Closed { .. } => self.on_closed(now, &address),
            _ => {}
        }
    }

    /// A connection was closed by the peer. Reconnects at once to find out whether the peer is
    /// still there.
    fn on_closed(&mut self, now: MonoTime, address: &Address) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };

        // A connection that renews its login is in a handshake, but was established.
        let was_established = matches!(connection.state, ConnectionState::Ready { .. })
            || connection.renew_login_at.is_some();

        // A dying process may accept one more connection before its listener is closed. Then the
        // next request finds out.
        self.mark_disconnected(now, address);
        if was_established {
            self.connect(address);
        }
    }

    fn on_frame(&mut self, now: MonoTime, address: &Address, frame: &Bytes) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };

        self.metrics.record_response(frame);
        connection.partial_response = None;

        // Responses come in the order of the requests. A frame without a request is a violation of
        // the protocol.
        let Some(sent) = connection.sent.pop_front() else {
            return self.disconnect(now, address);
        };

        // The leader lets only the oldest fetch of a window expire, so the others wait longer.
        if let Some(next) = connection.sent.front_mut().filter(|next| next.is_fetch) {
            next.timer.restart(now);
        }

        match (sent.id, connection.protocol.handle_frame(frame)) {
            (Some(id), Ok(ProtocolEvent::Response { response, .. })) => {
                let result = Ok(response);
                self.events.push_back(PoolEvent::Response { id, result, is_sent: true });
            }
            (Some(id), _) => {
                let result = Err(OutboundError::Malformed);
                self.events.push_back(PoolEvent::Response { id, result, is_sent: true });
                self.disconnect(now, address);
            }
            (None, received) => self.continue_handshake(now, address, received),
        }

        self.connect_or_send(now, address);
    }

    /// Fails expired requests and makes connections that are due.
    pub fn tick(&mut self, now: MonoTime) {
        let due: Vec<Address> = self
            .connections
            .iter()
            .filter(|(_, connection)| connection.deadline().is_some_and(|at| at <= now))
            .map(|(address, _)| address.clone())
            .collect();

        for address in due {
            self.expire_sent_request(now, &address);
            self.expire_queued_requests(now, &address);
            self.connect_or_send(now, &address);
        }
    }

    /// Fails the oldest sent request if it has expired. That closes the connection, because later
    /// responses would have to wait behind the missing response.
    fn expire_sent_request(&mut self, now: MonoTime, address: &Address) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };
        if connection.sent.front().is_none_or(|sent| sent.timer.deadline() > now) {
            return;
        }

        if let Some(id) = connection.sent.pop_front().and_then(|sent| sent.id) {
            let result = Err(OutboundError::TimedOut);
            self.events.push_back(PoolEvent::Response { id, result, is_sent: true });
        }
        self.disconnect(now, address);
    }

    fn expire_queued_requests(&mut self, now: MonoTime, address: &Address) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };

        let (expired, queued): (VecDeque<_>, _) =
            connection.queued.drain(..).partition(|request| request.timer.deadline() <= now);
        connection.queued = queued;
        for QueuedRequest { id, .. } in expired {
            let result = Err(OutboundError::TimedOut);
            self.events.push_back(PoolEvent::Response { id, result, is_sent: false });
        }
    }

    /// Lets all present requests time out at `latest`, unless they end before.
    pub fn shorten_timeouts(&mut self, latest: MonoTime) {
        for connection in self.connections.values_mut() {
            let queued = connection.queued.iter_mut().map(|request| &mut request.timer);
            let sent = connection.sent.iter_mut().map(|request| &mut request.timer);
            queued.chain(sent).for_each(|timer| timer.end_by(latest));
        }
    }

    /// Closes all connections. Their requests end with [`OutboundError::Disconnected`].
    pub fn close_all(&mut self, now: MonoTime) {
        let addresses: Vec<Address> = self.addresses.values().cloned().collect();
        for address in addresses {
            self.disconnect(now, &address);
        }
    }

    /// When [`tick`](ConnectionPool::tick) is due.
    pub fn deadline(&self) -> Option<MonoTime> {
        self.connections.values().filter_map(PeerConnection::deadline).min()
    }

    /// The next event.
    pub fn poll(&mut self) -> Option<PoolEvent> {
        self.events.pop_front()
    }

    /// Whether there are outputs to drain.
    pub(crate) fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Moves the outputs to `out`.
    pub fn drain_outputs(&mut self, out: &mut impl Extend<NodeOutput>) {
        out.extend(self.outputs.drain(..));
    }

    /// Continues or ends the handshake of a connection, or the renewal of its login.
    fn continue_handshake(
        &mut self,
        now: MonoTime,
        address: &Address,
        received: Result<ProtocolEvent, ProtocolError>,
    ) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };
        let Some(conn) = connection.conn() else {
            return;
        };

        match received {
            Ok(ProtocolEvent::Continue(frame)) => {
                connection.state = ConnectionState::Handshaking { conn };
                connection.sent.push_back(SentRequest {
                    id: None,
                    is_fetch: false,
                    timer: ResponseTimer::new(now, self.handshake_timeout),
                });
                self.metrics.record_request(&frame);
                self.outputs.push(NodeOutput::Send { conn, frame });
            }
            Ok(ProtocolEvent::Ready { renew_after }) => {
                connection.state = ConnectionState::Ready { conn };
                connection.reported_login_error = None;
                connection.renew_login_at = renew_after.map(|after| now + after);
            }
            Err(ProtocolError::Authentication(reason)) => {
                self.on_login_failed(now, address, reason)
            }
            Err(error @ ProtocolError::Unsupported(_)) => {
                self.on_login_failed(now, address, error.to_string());
            }
            _ => self.disconnect(now, address),
        }
    }

    fn on_login_failed(&mut self, now: MonoTime, address: &Address, reason: String) {
        if let Some(connection) = self.connections.get_mut(address)
            && connection.reported_login_error.as_ref() != Some(&reason)
        {
            connection.reported_login_error = Some(reason.clone());
            let address = address.clone();
            self.events.push_back(PoolEvent::LoginFailed { address, reason });
        }

        self.disconnect(now, address);
    }

    /// Connects if requests are queued, or sends them.
    fn connect_or_send(&mut self, now: MonoTime, address: &Address) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };

        // While a renewal is due, no request is sent, so that the connection becomes idle for it.
        let is_renewal_due = connection.renew_login_at.is_some_and(|at| at <= now);
        match connection.state {
            ConnectionState::Disconnected { until }
                if until <= now && !connection.queued.is_empty() =>
            {
                self.connect(address);
            }
            ConnectionState::Ready { .. } if is_renewal_due && connection.sent.is_empty() => {
                let login = connection.protocol.log_in();
                self.continue_handshake(now, address, login);
            }
            ConnectionState::Ready { conn } if !is_renewal_due => {
                while let Some(QueuedRequest { id, request, mut timer }) =
                    connection.queued.pop_front()
                {
                    match connection.protocol.send(&request) {
                        Ok(frame) => {
                            timer.restart(now);
                            let is_fetch = matches!(request, Request::Fetch(_));
                            connection.sent.push_back(SentRequest {
                                id: Some(id),
                                is_fetch,
                                timer,
                            });
                            self.metrics.record_request(&frame);
                            self.outputs.push(NodeOutput::Send { conn, frame });
                        }
                        Err(_) => {
                            let result = Err(OutboundError::Unsupported);
                            self.events.push_back(PoolEvent::Response {
                                id,
                                result,
                                is_sent: false,
                            });
                        }
                    }
                }
            }
            _ => {}
        }
    }

    fn connect(&mut self, address: &Address) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };

        let conn = self.conn_ids.allocate();
        connection.state = ConnectionState::Connecting { conn };
        self.addresses.insert(conn, address.clone());
        self.outputs.push(NodeOutput::Connect { conn, to: address.clone() });
    }

    /// Closes a connection.
    fn disconnect(&mut self, now: MonoTime, address: &Address) {
        if let Some(conn) = self.connections.get(address).and_then(PeerConnection::conn) {
            self.outputs.push(NodeOutput::Close { conn });
        }
        self.mark_disconnected(now, address);
    }

    /// Fails every request of a closed connection.
    fn mark_disconnected(&mut self, now: MonoTime, address: &Address) {
        let Some(connection) = self.connections.get_mut(address) else {
            return;
        };

        if let Some(conn) = connection.conn() {
            self.addresses.remove(&conn);
        }
        connection.state = ConnectionState::Disconnected { until: now + self.backoff };
        connection.renew_login_at = None;
        connection.partial_response = None;
        connection.rejections = None;

        let sent = connection.sent.drain(..).filter_map(|sent| Some((sent.id?, true)));
        let queued = connection.queued.drain(..).map(|request| (request.id, false));
        for (id, is_sent) in sent.chain(queued) {
            let result = Err(OutboundError::Disconnected);
            self.events.push_back(PoolEvent::Response { id, result, is_sent });
        }
    }
}

impl PeerConnection {
    fn deadline(&self) -> Option<MonoTime> {
        let queued = self.queued.iter().map(|request| request.timer.deadline()).min();
        let sent = self.sent.front().map(|sent| sent.timer.deadline());
        let next_action = match self.state {
            ConnectionState::Disconnected { until } if !self.queued.is_empty() => Some(until),
            ConnectionState::Ready { .. } if self.sent.is_empty() => self.renew_login_at,
            _ => None,
        };
        [queued, sent, next_action].into_iter().flatten().min()
    }
}
