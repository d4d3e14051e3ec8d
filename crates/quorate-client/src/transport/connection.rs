//! One connection to a broker or controller.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::messages::{ApiKey, ApiRequest, Response};
use quorate_sasl::Nonces;
use quorate_types::{Address, VersionRange};
use tokio::io::BufReader;
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

use super::box_future::BoxFuture;
use super::cluster_connector::{check_cluster_id, request_cluster_id};
use super::stream::{self, AsyncReadWrite, read_frame, write_frames};
use super::{ClientError, ConnectionConfig, Resolver, TransferProgress};
use crate::{ConnectionProtocol, ProtocolError, ProtocolEvent};

/// Queued requests are written together until they have this many bytes.
const WRITE_BYTES: usize = 64 * 1024;

/// The result of a request: the response with its version.
type ResponseResult = Result<(i16, Response), ProtocolError>;

/// A response that no caller waits for any more, with the start and the timeout of its request.
type AbandonedResponse = (oneshot::Receiver<ResponseResult>, Instant, Duration);

/// A connection to one broker or controller.
///
/// Requests can be sent concurrently; the server responds to them in order. After a timeout or an
/// invalid response the connection is closed, even if the caller has stopped waiting. Use a
/// [`Client`](super::Client) to find servers and to connect again.
#[derive(Debug)]
pub struct Connection {
    server: Address,
    /// The cluster of the server, if it was requested and the server has named it.
    cluster_id: Option<String>,
    request_timeout: Duration,
    protocol: Arc<Mutex<ConnectionProtocol>>,
    requests: mpsc::UnboundedSender<(Bytes, oneshot::Sender<ResponseResult>)>,
    abandoned_responses: mpsc::UnboundedSender<AbandonedResponse>,
    /// When the SASL session is about to expire.
    login_expires_at: Option<Instant>,
    /// When the last frame arrived.
    last_response_at: Arc<Mutex<Instant>>,
    progress: TransferProgress,
    task: AbortHandle,
    /// Set at once when the task is aborted, which takes a moment.
    is_closed: AtomicBool,
}

impl Connection {
    /// Connects to `host:port`, requests the server's API versions, and logs in if there are
    /// credentials.
    ///
    /// # Errors
    /// If the server cannot be reached or does not respond in time, if either side rejects the
    /// other, or if the server belongs to another cluster than the
    /// [expected one](ConnectionConfig::cluster_id).
    pub async fn open(server: &str, config: &ConnectionConfig) -> Result<Connection, ClientError> {
        Connection::open_address(&server.parse()?, config).await
    }

    pub(super) async fn open_address(
        server: &Address,
        config: &ConnectionConfig,
    ) -> Result<Connection, ClientError> {
        if config.cluster_id.is_some() {
            return Connection::open_and_identify(server, config).await;
        }
        within_connect_timeout(server, config, Connection::connect_boxed(server, config)).await
    }

    /// Connects, and requests the cluster id of the server. It must be the expected one, if there
    /// is any.
    pub(super) async fn open_and_identify(
        server: &Address,
        config: &ConnectionConfig,
    ) -> Result<Connection, ClientError> {
        let open = async {
            let mut connection = Connection::connect_boxed(server, config).await?;

            // No request of the caller was sent, so the error must not say that one may have taken
            // effect.
            let found = request_cluster_id(&connection).await.map_err(|error| match error {
                ClientError::TimedOut { timeout, .. } => connect_timeout_error(server, timeout),
                ClientError::Disconnected { .. } => {
                    let reason =
                        "it closed the connection; it may have stopped, or require a login";
                    connect_error(server, io::Error::new(io::ErrorKind::ConnectionAborted, reason))
                }
                error => error,
            })?;

            if let (Some(expected), Some(found)) = (&config.cluster_id, &found) {
                check_cluster_id(server, expected, found)?;
            }
            connection.cluster_id = found;
            Ok(connection)
        };
        within_connect_timeout(server, config, open).await
    }

    async fn connect(
        server: &Address,
        config: &ConnectionConfig,
    ) -> Result<Connection, ClientError> {
        let failed = |source| connect_error(server, source);
        let invalid = |error| ClientError::from_protocol_error(server, error);
        let credentials = match &config.credentials {
            Some(credentials) => Some((credentials.clone(), random_nonces().map_err(failed)?)),
            None => None,
        };
        let mut protocol = ConnectionProtocol::new(&config.client_id, credentials)
            .with_cluster_id(config.cluster_id.clone());

        let mut stream = stream::connect(server, config).await.map_err(failed)?;
        let progress = TransferProgress::default();
        let mut next = protocol.on_connected().map_err(invalid)?;
        let renew_after = loop {
            write_frames(&mut stream, &[next], &progress).await.map_err(failed)?;
            let frame = read_frame(&mut stream, &progress).await.map_err(failed)?;
            match protocol.handle_frame(&frame).map_err(invalid)? {
                ProtocolEvent::Continue(frame) => next = frame,
                ProtocolEvent::Ready { renew_after } => break renew_after,
                ProtocolEvent::Response { .. } => return Err(invalid(ProtocolError::Unrequested)),
            }
        };

        let protocol = Arc::new(Mutex::new(protocol));
        let (requests, queue) = mpsc::unbounded_channel();
        let (abandoned_responses, abandoned) = mpsc::unbounded_channel();
        let last_response_at = Arc::new(Mutex::new(Instant::now()));
        let run = run_connection(
            stream,
            queue,
            abandoned,
            protocol.clone(),
            last_response_at.clone(),
            progress.clone(),
        );
        let task = tokio::spawn(run);
        Ok(Connection {
            server: server.clone(),
            cluster_id: None,
            request_timeout: config.request_timeout,
            protocol,
            requests,
            abandoned_responses,
            login_expires_at: renew_after.map(|after| Instant::now() + after),
            last_response_at,
            progress,
            task: task.abort_handle(),
            is_closed: AtomicBool::new(false),
        })
    }

    fn connect_boxed<'a>(
        server: &'a Address,
        config: &'a ConnectionConfig,
    ) -> BoxFuture<'a, Result<Connection, ClientError>> {
        Box::pin(Connection::connect(server, config))
    }

    /// The server's address.
    pub fn server(&self) -> &Address {
        &self.server
    }

    /// The cluster id that the server has reported. `None` if the server has reported none, or if
    /// the connection has not asked: only a connection with an expected cluster id, or one from a
    /// [`ClusterConnector`](super::ClusterConnector), asks.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// The versions of an API that the server supports; `None` if it does not support the API.
    pub fn versions(&self, api: ApiKey) -> Option<VersionRange> {
        self.protocol.lock().versions(api)
    }

    /// The progress of large requests and responses, for a timeout of your own.
    pub fn progress(&self) -> &TransferProgress {
        &self.progress
    }

    /// Whether the connection is open and its SASL session does not expire soon.
    pub fn is_usable(&self) -> bool {
        let is_current = self.login_expires_at.is_none_or(|expires| Instant::now() < expires);
        is_current && !self.is_closed.load(Ordering::Relaxed) && !self.requests.is_closed()
    }

    /// Sends a request in the newest version that both sides support, and waits for the response.
    ///
    /// # Errors
    /// If there is no common version, or no valid response in time.
    pub async fn send<R: ApiRequest>(&self, request: &R) -> Result<R::Response, ClientError> {
        let (_version, response) = self.send_with_timeout(request, self.request_timeout).await?;
        Ok(response)
    }

    /// Like [`send`](Connection::send) with another timeout, and also returns the version.
    pub(super) async fn send_with_timeout<R: ApiRequest>(
        &self,
        request: &R,
        request_timeout: Duration,
    ) -> Result<(i16, R::Response), ClientError> {
        let (version, response) = self.send_any(request, request_timeout).await?;
        Ok((version, self.convert_response::<R>(response)?))
    }

    /// The response as the type that belongs to the request.
    pub(super) fn convert_response<R: ApiRequest>(
        &self,
        response: Response,
    ) -> Result<R::Response, ClientError> {
        R::Response::try_from(response)
            .map_err(|_| ClientError::from_protocol_error(&self.server, ProtocolError::Unrequested))
    }

    /// Whether anything has arrived after that time, or a transfer has made progress.
    pub(super) fn has_responded_since(&self, time: Instant) -> bool {
        *self.last_response_at.lock() > time
            || self.progress.postponed_until(time.elapsed()).is_some()
    }

    /// Closes the connection. Its pending requests fail.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.task.abort();
    }

    /// Sends a request, and returns the version and the response of any API.
    pub(super) async fn send_any<R: ApiRequest>(
        &self,
        request: &R,
        request_timeout: Duration,
    ) -> Result<(i16, Response), ClientError> {
        let api = request.api();
        let invalid = |error| ClientError::from_protocol_error(&self.server, error);
        let response = self.enqueue_request(request).map_err(invalid)?;
        let server = || self.server.clone();

        // A timer costs about as much as the rest of sending a request.
        let response = if request_timeout == Duration::MAX {
            Ok(response.await)
        } else {
            self.wait_for_response(response, request_timeout).await
        };
        match response {
            Ok(Ok(reply)) => reply.map_err(invalid),
            Ok(Err(_closed)) => Err(ClientError::Disconnected { server: server(), api }),
            Err(_elapsed) => {
                self.close();
                Err(ClientError::TimedOut { server: server(), api, timeout: request_timeout })
            }
        }
    }

    /// Waits for a response. If the caller stops waiting, the task of the connection continues.
    /// Otherwise callers with shorter timeouts of their own would keep the connection to a silent
    /// server, and fill its queue.
    async fn wait_for_response(
        &self,
        response: oneshot::Receiver<ResponseResult>,
        request_timeout: Duration,
    ) -> Result<Result<ResponseResult, RecvError>, Elapsed> {
        let sent_at = Instant::now();
        let mut guard = AbandonOnDrop { connection: self, pending: None };
        let (response, ..) = guard.pending.insert((response, sent_at, request_timeout));
        let result = self.progress.timeout(sent_at, request_timeout, response).await;
        guard.pending = None;
        result
    }

    /// Encodes a request and queues it, in the same order for all callers.
    fn enqueue_request<R: ApiRequest>(
        &self,
        request: &R,
    ) -> Result<oneshot::Receiver<ResponseResult>, ProtocolError> {
        let (to, response) = oneshot::channel();
        let mut protocol = self.protocol.lock();
        let frame = protocol.send(request)?;
        // If the connection is closed, `to` is dropped, and the caller finds out.
        let _ = self.requests.send((frame, to));
        Ok(response)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Passes a pending response to the task of its connection when it is dropped.
struct AbandonOnDrop<'a> {
    connection: &'a Connection,
    pending: Option<AbandonedResponse>,
}

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(pending) = self.pending.take() {
            // The connection may be closed already.
            let _ = self.connection.abandoned_responses.send(pending);
        }
    }
}

/// Sends and receives until the connection breaks. Then all callers stop waiting.
async fn run_connection(
    stream: Box<dyn AsyncReadWrite>,
    mut queue: mpsc::UnboundedReceiver<(Bytes, oneshot::Sender<ResponseResult>)>,
    mut abandoned: mpsc::UnboundedReceiver<AbandonedResponse>,
    protocol: Arc<Mutex<ConnectionProtocol>>,
    last_response_at: Arc<Mutex<Instant>>,
    progress: TransferProgress,
) {
    let (reader, mut writer) = tokio::io::split(stream);
    let mut reader = BufReader::new(reader);
    let (sent, mut pending) = mpsc::unbounded_channel();

    let write = async {
        while let Some(first) = queue.recv().await {
            // tokio runs a woken task next, so this one would write each request alone, before the
            // other callers run.
            tokio::task::yield_now().await;

            let mut frames = Vec::new();
            let mut bytes = 0;
            let mut next = Some(first);
            while let Some((frame, to)) = next {
                bytes += frame.len();
                frames.push(frame);
                // The receiver lives as long as this future.
                let _ = sent.send(to);
                next = if bytes < WRITE_BYTES { queue.try_recv().ok() } else { None };
            }
            if write_frames(&mut writer, &frames, &progress).await.is_err() {
                return;
            }
        }
    };

    let read = async {
        // It also reads without a pending request, to notice that the server has closed the
        // connection.
        while let Ok(frame) = read_frame(&mut reader, &progress).await {
            *last_response_at.lock() = Instant::now();
            let received = protocol.lock().handle_frame(&frame);
            let reply = received.and_then(|received| match received {
                ProtocolEvent::Response { version, response } => Ok((version, response)),
                _ => Err(ProtocolError::Unrequested),
            });
            let is_valid = reply.is_ok();
            if let Ok(to) = pending.try_recv() {
                let to: oneshot::Sender<ResponseResult> = to;
                // The caller may have stopped waiting.
                let _ = to.send(reply);
            }
            if !is_valid {
                return;
            }
        }
    };

    let expire = async {
        while let Some((response, sent_at, limit)) = abandoned.recv().await {
            if progress.timeout(sent_at, limit, response).await.is_err() {
                return;
            }
        }
    };

    tokio::select! {
        () = expire => {}
        () = write => {}
        () = read => {}
    }
}

async fn within_connect_timeout(
    server: &Address,
    config: &ConnectionConfig,
    open: impl Future<Output = Result<Connection, ClientError>>,
) -> Result<Connection, ClientError> {
    wait_for_address(server, config).await?;

    // The future is large, and a part of that of every request.
    let opened = timeout(config.connect_timeout, Box::pin(open)).await;
    opened.unwrap_or_else(|_| Err(connect_timeout_error(server, config.connect_timeout)))
}

/// Waits until an IP address of the server is known. Call it before a connect timeout starts.
pub(super) async fn wait_for_address(
    server: &Address,
    config: &ConnectionConfig,
) -> Result<(), ClientError> {
    if config.socket_address.is_none() {
        let resolved = Resolver::global().resolve(&server.host).await;
        resolved.map_err(|source| connect_error(server, source))?;
    }
    Ok(())
}

fn connect_error(server: &Address, source: io::Error) -> ClientError {
    let server = server.clone();
    ClientError::Connect { server, source }
}

/// The error for a silent server to which no request was sent.
pub(super) fn connect_timeout_error(server: &Address, waited: Duration) -> ClientError {
    let reason = format!("no response within {waited:?}");
    connect_error(server, io::Error::new(io::ErrorKind::TimedOut, reason))
}

fn random_nonces() -> io::Result<Nonces> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(Nonces::new(key))
}
