//! Connections: frames are received for the node and sent for it, and not interpreted.
//!
//! Each connection has a task that reads and writes it. It ends when the node closes the
//! connection, when the peer does, when an accepted connection is idle for too long, and when a
//! quota is exceeded (`connection_quotas.rs`). Frames that the node has sent before are still
//! written if the peer reads them.

mod flow_control;
mod writer;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use parking_lot::Mutex;
use quorate_client::TransferProgress;
use quorate_node::events::{ConnectionErrorKind, NodeEvent};
use quorate_node::io::{ConnId, NodeInput};
use quorate_types::MonoTime;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub(crate) use self::flow_control::FlowControl;
pub(crate) use self::writer::FrameSender;
use self::writer::{FrameWriter, WriteStream};
use crate::clock::Clock;
use crate::connection_quotas::ConnectionQuotas;
use crate::frame_buffer::{bytes_to_reserve, next_frame};
use crate::inbox::{EventLoopMessage, Inbox};
use crate::limits::Limits;
use crate::memory_limit::ExceededLimit;
use crate::request_memory::RequestMemory;

/// The timeout for writing the last frames to a peer that does not read, when the connection is
/// closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection reads ahead by at most this fraction of [`Limits::max_memory_bytes`]: 16 KiB by
/// default. Received bytes count against that limit before flow control can delay them.
const READ_AHEAD_MEMORY_DIVISOR: usize = 4096;

/// The minimum interval between two reports of an incomplete response. Each wakes the event loop.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// The minimum interval between equal warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The context that all connections of a node share.
#[derive(Clone)]
pub(crate) struct ConnectionContext {
    pub(crate) runtime: Handle,
    pub(crate) inbox: Inbox,
    pub(crate) clock: Clock,
    pub(crate) limits: Arc<Limits>,
    pub(crate) shutdown: ShutdownTokens,
    /// The quotas of accepted connections.
    pub(crate) quotas: ConnectionQuotas,
    /// The memory of the requests that the node holds.
    request_memory: RequestMemory,
    /// Permits for unanswered requests of all accepted connections. The first request of each
    /// connection needs none.
    pub(crate) shared_request_permits: Arc<Semaphore>,
    /// The progress of the responses on all outbound connections.
    pub(crate) response_progress: TransferProgress,
    /// The id of the next accepted connection.
    pub(crate) next_connection_id: Arc<AtomicU64>,
    /// The time of the last report of each warning.
    pub(crate) last_warning_times: Arc<Mutex<BTreeMap<String, MonoTime>>>,
}

/// Notifies the tasks of a node's sockets of its shutdown.
#[derive(Clone)]
pub(crate) struct ShutdownTokens {
    /// All tasks end at once.
    pub(crate) abort_token: CancellationToken,
    /// Nothing is accepted or read any more; responses are still written. Also cancelled by
    /// `aborted`.
    pub(crate) stop_token: CancellationToken,
}

impl ShutdownTokens {
    pub(crate) fn new() -> ShutdownTokens {
        let aborted = CancellationToken::new();
        let stopping = aborted.child_token();
        ShutdownTokens { abort_token: aborted, stop_token: stopping }
    }
}

/// The stream of a new connection.
pub(crate) enum ConnectionStream {
    Plain(TcpStream),
    Encrypted(Box<dyn EncryptedStream>),
}

/// A stream with TLS.
pub trait EncryptedStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> EncryptedStream for T {}

/// Lets a socket send small frames at once.
pub(crate) fn set_nodelay(socket: &TcpStream) {
    if let Err(error) = socket.set_nodelay(true) {
        tracing::debug!(target: "quorate.connections", %error, "cannot set TCP_NODELAY");
    }
}

/// The origin of an accepted connection.
#[derive(Clone)]
pub(crate) struct ConnectionOrigin {
    pub(crate) listener: String,
    pub(crate) address: IpAddr,
}

impl ConnectionOrigin {
    /// An event about an error of the connection.
    pub(crate) fn error_event(
        &self,
        kind: ConnectionErrorKind,
        what: impl Into<String>,
    ) -> NodeEvent {
        NodeEvent::Connection {
            listener: self.listener.clone(),
            from: self.address.to_string(),
            kind,
            what: what.into(),
        }
    }

    /// An event about a connection that was closed because of a limit.
    pub(crate) fn limit_event(&self, reason: ExceededLimit) -> NodeEvent {
        match reason {
            ExceededLimit::TooManyConnections => self.error_event(
                ConnectionErrorKind::TooManyConnections,
                "closed: there are more connections than max.connections allows, and this one was idle \
                 for longest",
            ),
            ExceededLimit::TooMuchMemory => self.error_event(
                ConnectionErrorKind::MemoryLimit,
                "closed: requests and responses of all connections take more memory than \
                 queued.max.request.bytes allows, and this one has held most for longest",
            ),
        }
    }
}

impl ConnectionContext {
    pub(crate) fn new(runtime: Handle, clock: Clock, inbox: Inbox, limits: Limits) -> Self {
        ConnectionContext {
            runtime,
            inbox,
            clock,
            shutdown: ShutdownTokens::new(),
            quotas: ConnectionQuotas::new(clock, &limits),
            request_memory: RequestMemory::new(limits.max_memory_bytes),
            shared_request_permits: Arc::new(Semaphore::new(
                limits.max_unanswered_requests.min(Semaphore::MAX_PERMITS),
            )),
            response_progress: TransferProgress::default(),
            next_connection_id: Arc::default(),
            last_warning_times: Arc::default(),
            limits: Arc::new(limits),
        }
    }

    /// Starts to read and write a connection. `opened` reports it to the node. Accepted connections
    /// have an origin and flow control.
    pub(crate) fn open_connection(
        &self,
        id: ConnId,
        stream: ConnectionStream,
        opened: NodeInput,
        accepted: Option<(ConnectionOrigin, Arc<FlowControl>)>,
    ) {
        let (read, write): (Box<dyn AsyncRead + Unpin + Send>, _) = match stream {
            ConnectionStream::Plain(stream) => {
                let (read, write) = stream.into_split();
                (Box::new(read), WriteStream::Plain(Arc::new(write)))
            }
            ConnectionStream::Encrypted(stream) => {
                let (read, write) = tokio::io::split(stream);
                (Box::new(read), WriteStream::Encrypted(write))
            }
        };

        let closing = self.shutdown.stop_token.child_token();
        let (origin, flow) = accepted.unzip();
        let (sender, writer) =
            writer::frame_queue(write, flow.clone(), closing.clone().drop_guard());
        self.inbox.send_message(EventLoopMessage::Opened { conn: id, sender, input: opened });

        let connection =
            Connection { context: self.clone(), id, origin, flow, close_token: closing };
        let aborted = self.shutdown.abort_token.clone();
        self.runtime
            .spawn(async move { aborted.run_until_cancelled(connection.run(read, writer)).await });
    }

    /// Reports an event to the operator.
    pub(crate) fn report_event(&self, event: NodeEvent) {
        self.inbox.send_message(EventLoopMessage::Event(event));
    }

    /// Reports an error that may be repeated: the first time at once, then at most once per
    /// interval.
    pub(crate) fn warn_at_intervals(&self, what: String, error: &impl Display) {
        let now = self.clock.mono();
        let mut warnings = self.last_warning_times.lock();
        let last = warnings.get(&what);
        if last.is_none_or(|last| now.since(*last) >= WARNING_INTERVAL) {
            self.report_event(NodeEvent::Warning(format!("{what}: {error}")));
            warnings.insert(what, now);
        }
    }
}

struct Connection {
    context: ConnectionContext,
    id: ConnId,
    /// Of an accepted connection.
    origin: Option<ConnectionOrigin>,
    /// Of an accepted connection.
    flow: Option<Arc<FlowControl>>,
    /// Cancelled when the node closes the connection, or stops.
    close_token: CancellationToken,
}

/// The reason why a connection is not read any more.
enum CloseReason {
    /// Everything was written after the node has closed the connection, or it cannot be written any
    /// more.
    WriterEnded(io::Result<()>),
    /// The node closed it, or stops.
    Closed,
    Idle,
    LimitExceeded(ExceededLimit),
    /// The peer closed it, it broke, or the peer sent an invalid frame length.
    ReaderEnded(io::Result<()>),
}

impl CloseReason {
    /// Whether the peer has closed or reset the connection.
    fn is_by_peer(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
        match self {
            CloseReason::ReaderEnded(Ok(())) => true,
            // With TLS, a process that is killed sends no close message, so the end is unexpected.
            CloseReason::ReaderEnded(Err(error)) | CloseReason::WriterEnded(Err(error)) => {
                matches!(
                    error.kind(),
                    BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
                )
            }
            _ => false,
        }
    }
}

impl Connection {
    async fn run(self, read: impl AsyncRead + Unpin, writer: FrameWriter) {
        let mut writing = pin!(writer.run());
        let idle_timeout = self.flow.as_ref().and(self.context.limits.idle_timeout);
        let end = tokio::select! {
            biased;
            result = &mut writing => CloseReason::WriterEnded(result),
            () = self.close_token.cancelled() => CloseReason::Closed,
            reason = self.wait_for_close_request() => CloseReason::LimitExceeded(reason),
            () = self.wait_until_idle(idle_timeout) => CloseReason::Idle,
            result = self.read_frames(read) => CloseReason::ReaderEnded(result),
        };

        self.report_connection_end(&end);
        self.context
            .inbox
            .send_input(NodeInput::Closed { conn: self.id, by_peer: end.is_by_peer() });
        if let (CloseReason::Closed, Some(flow)) = (&end, &self.flow) {
            // A request may have been passed to the node after it had closed the connection.
            flow.clear_unanswered_requests();
        }
        if let CloseReason::Closed | CloseReason::ReaderEnded(_) = end {
            tokio::select! {
                biased;
                _ = writing => {}
                _ = self.wait_for_close_request() => {}
                () = self.wait_until_idle(Some(CLOSE_TIMEOUT)) => {}
            }
        }
    }

    /// Waits until a limit requires that the connection is closed.
    async fn wait_for_close_request(&self) -> ExceededLimit {
        match &self.flow {
            Some(flow) => flow.permit().wait_for_close_request().await,
            None => std::future::pending().await,
        }
    }

    async fn wait_until_idle(&self, timeout: Option<Duration>) {
        match (timeout, &self.flow) {
            (Some(timeout), Some(flow)) => flow.wait_until_idle(timeout).await,
            (Some(timeout), None) => tokio::time::sleep(timeout).await,
            (None, _) => std::future::pending().await,
        }
    }

    async fn read_frames(&self, mut read: impl AsyncRead + Unpin) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        let read_ahead_bytes_max = self.context.limits.max_memory_bytes / READ_AHEAD_MEMORY_DIVISOR;
        let mut received = 0;
        let mut unreported_bytes = 0;
        let mut reported_at = MonoTime::ZERO;
        loop {
            self.pass_frames_to_node(&mut buffer).await?;

            unreported_bytes = buffer.len().min(unreported_bytes + received);
            if unreported_bytes > 0 && matches!(self.id, ConnId::Outbound(_)) {
                let now = self.context.clock.mono();
                if now.since(reported_at) >= PROGRESS_INTERVAL {
                    reported_at = now;
                    let bytes = std::mem::take(&mut unreported_bytes);
                    self.context.inbox.send_input(NodeInput::Receiving { conn: self.id, bytes });
                }
            }

            if let Some(flow) = &self.flow {
                flow.permit().wait_for_room(buffer.len()).await;
            }

            // A peer that sends much at a time gets larger reads.
            let bytes = bytes_to_reserve(&buffer).max(read_ahead_bytes_max.min(2 * received));
            buffer.reserve(bytes);
            received = read.read_buf(&mut (&mut buffer).limit(bytes)).await?;
            if received == 0 {
                return Ok(());
            }
            if let Some(flow) = &self.flow {
                flow.record_received_bytes(received);
            } else {
                self.context.response_progress.record(received, buffer.len());
            }
        }
    }

    /// Removes the complete frames from the buffer. Those that flow control admits at once reach
    /// the node together.
    async fn pass_frames_to_node(&self, buffer: &mut BytesMut) -> io::Result<()> {
        let admitted = Mutex::new(Vec::new());
        let mut admit_all = pin!(async {
            while let Some(mut frame) = next_frame(buffer, self.max_frame_bytes())? {
                if let Some(flow) = &self.flow {
                    flow.admit_request(&frame).await;
                    frame = self.context.request_memory.admit(frame).await;
                }
                admitted.lock().push(frame);
            }
            Ok(())
        });

        poll_fn(|context| {
            let poll = admit_all.as_mut().poll(context);
            let frames = std::mem::take(&mut *admitted.lock());
            if !frames.is_empty() {
                self.context.inbox.send_message(EventLoopMessage::Frames { conn: self.id, frames });
            }
            poll
        })
        .await
    }

    fn max_frame_bytes(&self) -> usize {
        match &self.flow {
            Some(flow) => flow.max_frame_bytes(),
            None => self.context.limits.max_frame_bytes,
        }
    }

    /// Reports or logs the reason for the end of a connection.
    fn report_connection_end(&self, end: &CloseReason) {
        let conn = self.id;
        match (end, &self.origin) {
            (CloseReason::LimitExceeded(reason), Some(origin)) => {
                self.context.report_event(origin.limit_event(*reason));
            }
            (CloseReason::ReaderEnded(Err(error)), Some(origin))
                if error.kind() == io::ErrorKind::InvalidData =>
            {
                let event = origin
                    .error_event(ConnectionErrorKind::InvalidLength, format!("closed: {error}"));
                self.context.report_event(event);
            }
            (CloseReason::ReaderEnded(Err(error)), _) => {
                tracing::debug!(target: "quorate.connections", ?conn, %error, "connection broken");
            }
            (CloseReason::Idle, _) => {
                tracing::debug!(target: "quorate.connections", ?conn, "idle connection closed");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a connection that `close` ends is reported as closed by the peer.
    async fn is_closed_by_peer(
        close: impl FnOnce(&mut Option<FrameSender>, &mut Option<TcpStream>),
    ) -> bool {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (own, peer) = tokio::join!(TcpStream::connect(address), listener.accept());
        let (inbox, messages) = Inbox::new();
        let context =
            ConnectionContext::new(Handle::current(), Clock::new(), inbox, Limits::default());
        let conn = ConnId::Outbound(1);
        let stream = ConnectionStream::Plain(own.unwrap());
        context.open_connection(conn, stream, NodeInput::Connected { conn }, None);

        let next = || messages.recv_timeout(CLOSE_TIMEOUT).unwrap();
        let EventLoopMessage::Opened { sender, .. } = next() else {
            panic!("the connection is not open");
        };
        let mut sender = Some(sender);
        let mut peer = Some(peer.unwrap().0);
        close(&mut sender, &mut peer);

        let EventLoopMessage::Input(NodeInput::Closed { conn: closed, by_peer }) = next() else {
            panic!("the connection is not closed");
        };
        assert_eq!(closed, conn);
        by_peer
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_end_of_a_connection_is_reported_with_the_side_that_has_closed_it() {
        assert!(!is_closed_by_peer(|sender, _| *sender = None).await);
        assert!(is_closed_by_peer(|_, peer| *peer = None).await);

        let send_negative_length = |_: &mut _, peer: &mut Option<TcpStream>| {
            let mut socket = peer.take().unwrap().into_std().unwrap();
            io::Write::write_all(&mut socket, &[0xff; 4]).unwrap();
            *peer = Some(TcpStream::from_std(socket).unwrap());
        };
        assert!(!is_closed_by_peer(send_negative_length).await);
    }
}
