//! Starts a node's threads and sockets, and stops them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use parking_lot::Mutex;
use quorate_client::TransferProgress;
use quorate_node::disk::DiskWorker;
use quorate_node::io::{MessageHandler, Node, NodeFailure, NodeInput};
use quorate_node::metrics::NodeMetrics;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::acceptor::Acceptor;
use crate::clock::Clock;
use crate::connection::{ConnectionContext, ShutdownTokens};
use crate::connector::Connector;
use crate::disk_thread;
use crate::event_loop::{EventLoop, ExitReason};
use crate::fair_queue::FairQueue;
use crate::inbox::{EventLoopMessage, Inbox};
use crate::limits::{ConnectionQuotaConfig, Limits};
use crate::loaded_certificates::LoadedCertificates;
use crate::loop_times::EventLoopTimes;
use crate::messages::{DeliverMessage, MessageReceiver, deliver_message};
use crate::tls::{ClientTls, Handshakes, ServerTls};

/// The timeout for closing the files of a stopped node.
const DISK_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for closing the listeners of a stopped node. That takes long only if the tokio
/// runtime is busy.
const LISTENER_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for writing the last responses of a stopped node.
const LAST_RESPONSES_TIMEOUT: Duration = Duration::from_secs(1);

/// The address of a node without listeners.
const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Called on the node's event loop with each event; it must not block.
pub type OnEvent<E> = Box<dyn FnMut(E) + Send>;

/// The resources that a node gets from its process.
pub struct RuntimeConfig<'a> {
    /// The runtime for the tasks of the sockets.
    pub tokio: &'a Handle,
    /// The clock that all nodes of a process share.
    pub clock: Clock,
    /// Limits of the node's connections.
    pub limits: Limits,
}

/// A listening socket, and how its connections are secured.
pub struct ListenerSocket {
    /// The listener's name.
    pub name: String,
    /// The socket.
    pub socket: TcpListener,
    /// The TLS configuration, if the listener uses TLS.
    pub tls: Option<ServerTls>,
    /// Whether clients must authenticate with SASL. Until a client has authenticated, only small
    /// frames are accepted.
    pub requires_sasl: bool,
}

impl ListenerSocket {
    /// A listener without TLS and authentication.
    pub fn plaintext(name: &str, socket: TcpListener) -> ListenerSocket {
        ListenerSocket { name: name.to_owned(), socket, tls: None, requires_sasl: false }
    }
}

/// The sockets of a node.
pub struct Sockets {
    /// The listeners, in the order in which the node numbers them.
    pub listeners: Vec<ListenerSocket>,
    /// The TLS configuration of connections to other nodes, if they use TLS.
    pub outbound_tls: Option<ClientTls>,
}

impl Sockets {
    /// The certificates of these sockets.
    pub fn certificates(&self) -> LoadedCertificates {
        let listeners = self
            .listeners
            .iter()
            .filter_map(|listener| Some((listener.name.clone(), listener.tls.clone()?)));
        LoadedCertificates::new(listeners.collect(), self.outbound_tls.clone())
    }
}

impl From<ListenerSocket> for Sockets {
    fn from(listener: ListenerSocket) -> Sockets {
        Sockets { listeners: vec![listener], outbound_tls: None }
    }
}

/// Reads a node's metrics, which are only computed when they are read.
#[derive(Clone)]
pub struct MetricsReader<M = NodeMetrics> {
    requests: Sender<oneshot::Sender<Option<M>>>,
    inbox: Inbox,
}

impl<M> MetricsReader<M> {
    /// The current values, or `None` if the node has stopped or has no metrics.
    pub async fn read(&self) -> Option<M> {
        self.request_metrics().await.ok()?
    }

    /// The response of the event loop. It is `None` if the node has no metrics.
    pub(crate) async fn request_metrics(&self) -> Result<Option<M>, EventLoopEnded> {
        let (response, metrics) = oneshot::channel();
        self.requests.send(response).map_err(|_| EventLoopEnded)?;
        self.inbox.send_message(EventLoopMessage::MetricsRequested);
        metrics.await.map_err(|_| EventLoopEnded)
    }
}

/// The event loop cannot respond, because it has ended.
pub(crate) struct EventLoopEnded;

/// The reason why a node has failed, or was not stopped cleanly.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The node could not continue, for example because its disk was full.
    #[error("the node has failed: {0}")]
    Failed(NodeFailure),
    /// A thread of the node panicked, which is a bug in quorate.
    #[error("a thread of the node panicked, which is a bug in quorate")]
    Panicked,
    /// The disk did not finish its last job. Everything that was acknowledged is safe, but the log
    /// was not closed cleanly and stays locked until the process ends.
    #[error(
        "the disk does not respond: files were not closed within {} ms; the next start checks them",
        DISK_CLOSE_TIMEOUT.as_millis()
    )]
    DiskTimeout,
}

impl NodeError {
    /// Creates a [`NodeFailure::Other`], for a failure that no other variant describes.
    pub fn other(reason: impl ToString) -> NodeError {
        NodeError::Failed(NodeFailure::Other(reason.to_string()))
    }
}

/// A running node with metrics of type `M`. Dropping it stops the node as in a crash.
pub struct NodeHandle<M = NodeMetrics> {
    address: SocketAddr,
    tokio: Handle,
    inbox: Inbox,
    shutdown: ShutdownTokens,
    socket_server: SocketServer,
    metrics: MetricsReader<M>,
    /// Set to make the disk thread leave the files as they are.
    is_crash_requested: Arc<AtomicBool>,
    event_loop: Option<JoinHandle<ExitReason>>,
    disk_thread: Option<JoinHandle<()>>,
    background_thread: Option<JoinHandle<()>>,
    /// Disconnected when the disk thread ends, even by a panic.
    disk_thread_end_receiver: Receiver<()>,
}

impl<M> NodeHandle<M> {
    /// Starts a node with these sockets. `worker` accesses its files, and `on_event` gets its
    /// events.
    ///
    /// # Errors
    /// If a listener cannot be used, or a thread cannot be started.
    pub fn start<N>(
        name: &str,
        node: N,
        worker: DiskWorker,
        sockets: impl Into<Sockets>,
        runtime: &RuntimeConfig<'_>,
        on_event: OnEvent<N::Event>,
    ) -> io::Result<NodeHandle<M>>
    where
        N: Node<Metrics = M> + Send + 'static,
        M: Send + 'static,
    {
        let queue = (Inbox::new(), (|_, _, _| {}) as DeliverMessage<N>);
        NodeHandle::start_threads(name, node, worker, sockets.into(), runtime, on_event, queue)
    }

    /// Starts a node that also gets the messages of a [`message_channel`](crate::message_channel).
    ///
    /// # Errors
    /// As [`start`](NodeHandle::start).
    pub fn start_with_messages<N>(
        name: &str,
        node: N,
        worker: DiskWorker,
        sockets: impl Into<Sockets>,
        runtime: &RuntimeConfig<'_>,
        on_event: OnEvent<N::Event>,
        receiver: MessageReceiver<N::Message>,
    ) -> io::Result<NodeHandle<M>>
    where
        N: MessageHandler<Metrics = M> + Send + 'static,
        M: Send + 'static,
    {
        let queue = ((receiver.inbox, receiver.messages), deliver_message as DeliverMessage<N>);
        NodeHandle::start_threads(name, node, worker, sockets.into(), runtime, on_event, queue)
    }

    fn start_threads<N>(
        name: &str,
        node: N,
        worker: DiskWorker,
        sockets: Sockets,
        runtime: &RuntimeConfig<'_>,
        on_event: OnEvent<N::Event>,
        queue: ((Inbox, Receiver<EventLoopMessage>), DeliverMessage<N>),
    ) -> io::Result<NodeHandle<M>>
    where
        N: Node<Metrics = M> + Send + 'static,
        M: Send + 'static,
    {
        let Sockets { listeners, outbound_tls: client_tls } = sockets;
        let address = match listeners.first() {
            Some(first) => first.socket.local_addr()?,
            None => NO_ADDRESS,
        };
        let ((inbox, messages), deliver_message) = queue;
        let mut limits = runtime.limits.clone();
        limits.max_frame_bytes = limits.max_frame_bytes.min(limits.max_memory_bytes / 2);
        let context =
            ConnectionContext::new(runtime.tokio.clone(), runtime.clock, inbox.clone(), limits);
        let shutdown = context.shutdown.clone();
        // Ends what was started if something else cannot be.
        let abort_on_error = shutdown.abort_token.clone().drop_guard();
        let socket_server = SocketServer {
            node_name: name.to_owned(),
            context: context.clone(),
            certificates: LoadedCertificates::new(Vec::new(), client_tls.clone()),
            listener_close_receivers: Mutex::default(),
        };
        for listener in listeners {
            socket_server.listen(listener)?;
        }

        let crashed = Arc::new(AtomicBool::new(false));
        let (background_queue, jobs) = crossbeam_channel::unbounded();
        let background = {
            let worker = worker.background_worker();
            let inbox = inbox.clone();
            let stopping = shutdown.stop_token.clone();
            spawn_thread(format!("{name}-background"), move || {
                disk_thread::run_background_jobs(worker, jobs, inbox, stopping);
            })?
        };
        let (disk_queue, jobs) = crossbeam_channel::unbounded();
        let (disk_running, disk_ended) = crossbeam_channel::unbounded();
        let disk = {
            let inbox = inbox.clone();
            let crashed = crashed.clone();
            spawn_thread(format!("{name}-disk"), move || {
                let _running: Sender<()> = disk_running;
                disk_thread::run_disk_jobs(worker, jobs, inbox, crashed);
            })?
        };
        let (requests, metrics_requests) = crossbeam_channel::unbounded();
        let metrics = MetricsReader { requests, inbox: inbox.clone() };
        let event_loop = EventLoop {
            node,
            clock: runtime.clock,
            messages,
            deliver_message,
            disk_jobs: disk_queue,
            background_jobs: background_queue,
            connector: Connector::new(context, client_tls),
            on_event,
            metrics_requests,
            senders: Default::default(),
            input_queue: FairQueue::new(),
            round: 0,
            loop_times: EventLoopTimes::new(runtime.clock.mono()),
            slow_rounds: Default::default(),
        };
        let event_loop_thread = {
            let ShutdownTokens { abort_token: aborted, stop_token: stopping } = shutdown.clone();
            // The engine and the loader do not know their node, and a process can run several
            // nodes.
            let span = tracing::error_span!(target: "quorate.requests", parent: None, "node", name);
            spawn_thread(name.to_owned(), move || {
                let _entered = span.enter();

                // Closes the sockets even after a panic, so that other nodes notice that this one
                // is gone.
                let abort = aborted.drop_guard();
                let reason = event_loop.run();
                if reason == ExitReason::Stopped {
                    abort.disarm();
                    stopping.cancel();
                }
                reason
            })?
        };
        abort_on_error.disarm();
        Ok(NodeHandle {
            address,
            tokio: runtime.tokio.clone(),
            inbox,
            shutdown,
            socket_server,
            metrics,
            is_crash_requested: crashed,
            event_loop: Some(event_loop_thread),
            disk_thread: Some(disk),
            background_thread: Some(background),
            disk_thread_end_receiver: disk_ended,
        })
    }

    /// The address of the node's first listener. Without a listener, the address is `0.0.0.0:0`.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Accepts connections on another socket too.
    ///
    /// # Errors
    /// If the socket or a thread cannot be used.
    pub fn listen(&self, listener: ListenerSocket) -> io::Result<()> {
        self.socket_server.listen(listener)
    }

    /// Changes the limits on the number of connections.
    pub fn set_quotas(&self, quotas: ConnectionQuotaConfig) {
        self.socket_server.context.quotas.set_quotas(quotas);
    }

    /// Returns a function that works like [`set_quotas`](Self::set_quotas), for a task that does
    /// not own the node.
    pub fn quota_setter(&self) -> impl Fn(ConnectionQuotaConfig) + Send + use<M> {
        let connections = self.socket_server.context.quotas.clone();
        move |quotas| connections.set_quotas(quotas)
    }

    /// Reads the node's metrics.
    pub fn metrics(&self) -> &MetricsReader<M> {
        &self.metrics
    }

    /// The progress of large responses to this node, such as the chunks of a snapshot.
    pub fn response_progress(&self) -> &TransferProgress {
        &self.socket_server.context.response_progress
    }

    /// The certificates that the node has loaded.
    pub fn certificates(&self) -> &LoadedCertificates {
        &self.socket_server.certificates
    }

    /// Whether the node has stopped by itself.
    pub fn has_ended(&self) -> bool {
        self.event_loop.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Stops the node cleanly: leadership is handed over, a broker performs a controlled shutdown,
    /// files and listeners are closed. Blocks until that is done or the disk does not respond.
    ///
    /// # Errors
    /// If the node had failed before, or was not stopped cleanly.
    pub fn shutdown(mut self) -> Result<(), NodeError> {
        self.inbox.send_input(NodeInput::Shutdown);
        let event_loop = self.event_loop.take().map(JoinHandle::join);
        self.shutdown.stop_token.cancel();

        let disk_timeout = self.disk_thread_end_receiver.recv_timeout(DISK_CLOSE_TIMEOUT)
            == Err(RecvTimeoutError::Timeout);
        // A blocked thread cannot be ended; it is left behind.
        let disk = self.disk_thread.take().filter(|_| !disk_timeout).map(JoinHandle::join);

        self.socket_server.await_listeners_closed();
        let aborted = self.shutdown.abort_token.clone();
        self.tokio.spawn(async move {
            tokio::time::sleep(LAST_RESPONSES_TIMEOUT).await;
            aborted.cancel();
        });

        match (event_loop, disk) {
            (Some(Ok(ExitReason::Failed(reason))), _) => Err(NodeError::Failed(reason)),
            (Some(Err(_)), _) | (_, Some(Err(_))) => Err(NodeError::Panicked),
            _ if disk_timeout => Err(NodeError::DiskTimeout),
            _ => Ok(()),
        }
    }

    /// Stops the node as a crash of its process would: nothing is flushed, and other nodes are not
    /// notified.
    pub fn crash(mut self) {
        self.abort();
    }

    fn abort(&mut self) {
        self.is_crash_requested.store(true, Ordering::Release);
        self.shutdown.abort_token.cancel();
        self.inbox.send_message(EventLoopMessage::Crash);
        // A panic was printed already.
        let _ = self.event_loop.take().map(JoinHandle::join);
        let _ = self.disk_thread.take().map(JoinHandle::join);
        let _ = self.background_thread.take().map(JoinHandle::join);
        self.socket_server.await_listeners_closed();
    }
}

impl<M> Drop for NodeHandle<M> {
    fn drop(&mut self) {
        if self.event_loop.is_some() {
            self.abort();
        }
    }
}

/// Starts the listeners of a node.
struct SocketServer {
    /// The name of the node.
    node_name: String,
    context: ConnectionContext,
    certificates: LoadedCertificates,
    /// For each listener a channel that is disconnected when the listener is closed.
    listener_close_receivers: Mutex<Vec<Receiver<()>>>,
}

impl SocketServer {
    /// Accepts connections on a socket.
    fn listen(&self, listener: ListenerSocket) -> io::Result<()> {
        let _entered = self.context.runtime.enter();
        listener.socket.set_nonblocking(true)?;
        let socket = tokio::net::TcpListener::from_std(listener.socket)?;

        self.certificates.add_listener(&listener.name, listener.tls.as_ref());
        let tls = match listener.tls {
            Some(tls) => {
                let stopping = self.context.shutdown.stop_token.clone();
                Some(Handshakes::start(tls, format!("{}-tls", self.node_name), stopping)?)
            }
            None => None,
        };

        let acceptor = Arc::new(Acceptor {
            context: self.context.clone(),
            listener_index: self.context.quotas.add_listener(listener.name.clone()),
            listener_name: listener.name,
            tls,
            requires_sasl: listener.requires_sasl,
        });

        let (open, closed) = crossbeam_channel::unbounded::<()>();
        self.listener_close_receivers.lock().push(closed);
        self.context.runtime.spawn(async move {
            acceptor.run(socket).await;
            drop(open);
        });
        Ok(())
    }

    /// Waits until the ports can be bound again.
    fn await_listeners_closed(&self) {
        for closed in self.listener_close_receivers.lock().drain(..) {
            // Nothing is ever sent: the channel is disconnected, or the timeout ends.
            let _ = closed.recv_timeout(LISTENER_CLOSE_TIMEOUT);
        }
    }
}

#[allow(clippy::disallowed_methods)]
pub(crate) fn spawn_thread<T: Send + 'static>(
    name: String,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    thread::Builder::new().name(name).spawn(run)
}
