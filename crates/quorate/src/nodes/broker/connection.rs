//! A client's connection: TLS, frames, timeouts, and the responses that are not the user's.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::TransferProgress;
use quorate_kafka_node::broker::routing::ClientRequest;
use quorate_node::events::ConnectionErrorKind;
use quorate_node::log_rate_limit::EventKind;
use quorate_protocol::messages::Response;
use quorate_runtime::FramedStream;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::handle::SharedBroker;
use super::{Routed, Session};
use crate::nodes::ListenerSpec;

type BoxError = Box<dyn Error + Send + Sync>;

/// The connection of a client or a follower to one of the broker's listeners.
///
/// The connection handles one request at a time, as Kafka does, which keeps the responses in order.
/// After an error, the connection closes the socket and logs the reason, and
/// [`next_request`](ClientConnection::next_request) returns `None`. The same happens if a future of
/// one of its methods is dropped before it completes. Drop the connection to close it.
pub struct ClientConnection {
    broker: Arc<SharedBroker>,
    listener: Arc<ListenerSpec>,
    peer: SocketAddr,
    /// A child of the broker's token, so that waiting for it takes no lock that connections share.
    stop_token: CancellationToken,
    /// `None` once the connection is closed. A method takes it, and puts it back when it has
    /// succeeded.
    state: Option<ConnectionState>,
}

enum ConnectionState {
    /// The TLS handshake is next. It is not part of the accept loop, which a slow client would hold
    /// up.
    Accepted(TcpStream),
    Open(FramedStream, Session),
}

impl ClientConnection {
    pub(super) fn new(
        broker: Arc<SharedBroker>,
        listener: Arc<ListenerSpec>,
        socket: TcpStream,
        peer: SocketAddr,
    ) -> ClientConnection {
        let stop_token = broker.stop_token.child_token();
        let state = Some(ConnectionState::Accepted(socket));
        ClientConnection { broker, listener, peer, stop_token, state }
    }

    /// The client's address.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Waits for the next request of an API that you [serve](crate::BrokerSpec::with_served_api).
    /// Meanwhile the library responds to all other requests. Returns `None` if the connection is
    /// closed or the broker has stopped.
    ///
    /// Respond before you call this method again, unless the request has no response, like Produce
    /// with `acks=0`.
    pub async fn next_request(&mut self) -> Option<ClientRequest> {
        let state = self.state.take()?;
        let result = self.stop_token.run_until_cancelled(self.read_request(state)).await?;
        let (request, state) = result.inspect_err(|error| self.log_error(error)).ok()??;
        self.state = Some(state);
        Some(request)
    }

    /// Sends the response to a request.
    pub async fn respond(&mut self, request: &ClientRequest, response: impl Into<Response>) {
        match request.encode_response(response) {
            Ok(frame) => self.respond_with_frame(frame).await,
            Err(error) => {
                // A client can repeat the request without end, also one that is denied.
                let api = request.api();
                let version = request.version();
                let text =
                    format!("the response to {api} version {version} cannot be encoded: {error}");
                self.broker.connection_log.log(EventKind::Fault, text);
                self.state = None;
            }
        }
    }

    /// Sends a response that you have encoded: its header and its body, without the length prefix.
    pub async fn respond_with_frame(&mut self, frame: Bytes) {
        let Some(ConnectionState::Open(mut stream, session)) = self.state.take() else {
            return;
        };
        let progress = stream.progress().clone();
        let writing =
            with_timeout(self.broker.limits.idle_timeout, &progress, stream.write_frame(frame));
        match self.stop_token.run_until_cancelled(writing).await {
            Some(Ok(())) => self.state = Some(ConnectionState::Open(stream, session)),
            Some(Err(error)) => self.log_error(&error.into()),
            None => {}
        }
    }

    /// Answers frames until one is the user's. `None` if the connection has ended without an error.
    async fn read_request(
        &self,
        state: ConnectionState,
    ) -> Result<Option<(ClientRequest, ConnectionState)>, BoxError> {
        let (mut stream, mut session) = match state {
            ConnectionState::Accepted(socket) => {
                let (mut stream, mut session) = self.open(socket).await?;

                // The idle timeout starts again with each frame, so it does not limit a login.
                let timeout = self.broker.limits.login_timeout;
                let login = tokio::time::timeout(timeout, log_in(&mut stream, &mut session)).await;
                if !login.map_err(|_| format!("no login within {} ms", timeout.as_millis()))?? {
                    return Ok(None);
                }
                stream.set_can_replicate(session.can_replicate());
                (stream, session)
            }
            ConnectionState::Open(stream, session) => (stream, session),
        };

        let timeout = self.broker.limits.idle_timeout;
        let progress = stream.progress().clone();
        loop {
            let reading = stream.read_frame(session.max_frame_bytes());
            let Some(frame) = with_timeout(timeout, &progress, reading).await? else {
                return Ok(None);
            };
            match session.route(frame).await? {
                Routed::Yours(request) => {
                    return Ok(Some((request, ConnectionState::Open(stream, session))));
                }
                Routed::Answered(frame) => {
                    with_timeout(timeout, &progress, stream.write_frame(frame)).await?
                }
                Routed::Rejected(frame) => {
                    with_timeout(timeout, &progress, stream.write_frame(frame)).await?;
                    return Ok(None);
                }
            }
        }
    }

    async fn open(&self, socket: TcpStream) -> io::Result<(FramedStream, Session)> {
        let ListenerSpec { endpoint, security } = &*self.listener;
        let tls = security.tls.as_ref();
        let memory = self.broker.memory.clone();
        let accepting = FramedStream::accept(socket, tls, security.sasl.is_some(), memory);
        let stream =
            tokio::time::timeout(self.broker.limits.tls_handshake_timeout, accepting).await??;

        let subject = stream.certificate_subject().map(str::to_owned);
        let session = Session::new(self.broker.clone(), &endpoint.name, self.peer.ip(), subject);
        Ok((stream, session))
    }

    fn log_error(&self, error: &BoxError) {
        let peer = self.peer;
        let listener = &self.listener.endpoint.name;
        let text = format!("closed the connection of {peer} on {listener}: {error}");

        // Clients disappear and go idle all the time. Invalid data needs somebody's attention.
        match error.downcast_ref::<io::Error>().map(io::Error::kind) {
            None
            | Some(
                io::ErrorKind::InvalidData | io::ErrorKind::OutOfMemory | io::ErrorKind::Other,
            ) => {
                let kind = EventKind::Connection(ConnectionErrorKind::InvalidRequest);
                self.broker.connection_log.log(kind, text);
            }
            Some(_) => tracing::debug!("broker {}: {text}", self.broker.node),
        }
    }
}

/// Answers frames until the client has logged in, if it has to. Returns `false` if the connection
/// ends first.
async fn log_in(stream: &mut FramedStream, session: &mut Session) -> Result<bool, BoxError> {
    while !session.is_authenticated() {
        let Some(frame) = stream.read_frame(session.max_frame_bytes()).await? else {
            return Ok(false);
        };
        match session.route(frame).await? {
            Routed::Answered(frame) => stream.write_frame(frame).await?,
            Routed::Rejected(frame) => {
                stream.write_frame(frame).await?;
                return Ok(false);
            }
            Routed::Yours(request) => {
                return Err(format!("{} before the login", request.api()).into());
            }
        }
    }
    Ok(true)
}

async fn with_timeout<T>(
    timeout: Option<Duration>,
    progress: &TransferProgress,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    match timeout {
        Some(timeout) => progress.timeout(Instant::now(), timeout, work).await?,
        None => work.await,
    }
}
