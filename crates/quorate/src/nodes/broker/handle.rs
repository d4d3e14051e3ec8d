//! A running broker, and the handle that the user's tasks share.

use std::net::{IpAddr, SocketAddr};
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use quorate_client::{ClientError, Connection};
use quorate_kafka_node::broker::BrokerNode;
use quorate_kafka_node::broker::routing::RequestRouter;
use quorate_kafka_node::events::PublishedMetadata;
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_node::connection_pool::OutboundError;
use quorate_node::io::Address;
use quorate_protocol::messages::{AllocateProducerIdsRequest, Request, Response};
use quorate_runtime::{
    ClientSecurity, Clock, Limits, MessageSender, MetricsReader, NodeError, NodeHandle,
    StreamMemory,
};
use quorate_types::{BrokerEpoch, ErrorCode, MonoTime, NodeId};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::connection_log::ConnectionLog;
use super::hosted_node::{BrokerMessage, BrokerStatus};
use super::listeners::Listeners;
use super::socket_thread::SocketThread;
use super::storage_thread::StorageThread;
use super::{BrokerSpec, ClientConnection, Session};
use crate::box_future::BoxFuture;
use crate::nodes::{LatestMetadata, MetadataWatch, RunningController};

/// How long a producer waits for a new block of ids before it is told to retry.
const PRODUCER_ID_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the storage thread may take to end after a clean stop, with the clean-shutdown files.
const CLEAN_STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long it may take otherwise. It may be in a job that never ends.
const UNCLEAN_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a crash waits for all threads. That of a hanging disk is left behind.
const CRASH_TIMEOUT: Duration = Duration::from_secs(10);

/// What the event loop and the user's tasks share.
pub(super) struct SharedBroker {
    pub(super) node: NodeId,
    pub(super) router: ArcSwap<RequestRouter>,
    pub(super) status: watch::Sender<BrokerStatus>,
    pub(super) messages: MessageSender<BrokerMessage>,
    pub(super) clock: Clock,
    pub(super) limits: Limits,
    /// The memory of all client connections.
    pub(super) memory: Arc<StreamMemory>,
    pub(super) connection_log: ConnectionLog,
    pub(super) stop_token: CancellationToken,
    /// The state of the token, which takes a lock.
    is_stopped: AtomicBool,
    pub(super) published: LatestMetadata,
    listeners: Listeners,
    inter_broker_security: ClientSecurity,
    /// The unused ids of the current block. Held while the next block is requested, so that callers
    /// share it.
    producer_ids: tokio::sync::Mutex<Range<i64>>,
}

impl SharedBroker {
    pub(super) fn new(
        spec: &BrokerSpec,
        node: &BrokerNode,
        listeners: Listeners,
        messages: MessageSender<BrokerMessage>,
        published: LatestMetadata,
    ) -> SharedBroker {
        // The limit of frames is that of Produce requests, so it is not lowered to fit the memory.
        let Limits { max_memory_bytes, max_frame_bytes, .. } = spec.limits;
        let memory_bytes =
            max_memory_bytes.max(max_frame_bytes.saturating_add(max_frame_bytes / 4));

        SharedBroker {
            node: spec.node,
            router: ArcSwap::new(node.router().clone()),
            status: watch::Sender::default(),
            messages,
            clock: spec.clock,
            limits: spec.limits.clone(),
            memory: Arc::new(StreamMemory::new(spec.clock, memory_bytes)),
            connection_log: ConnectionLog::new(spec.node, spec.clock),
            stop_token: CancellationToken::new(),
            is_stopped: AtomicBool::new(false),
            published,
            listeners,
            inter_broker_security: spec.inter_broker_security.clone(),
            producer_ids: tokio::sync::Mutex::new(0..0),
        }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// Closes the listeners and ends all connections.
    pub(super) fn stop_serving(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.listeners.close();
        self.stop_token.cancel();
    }

    /// Sends a request through the node, which knows the active controller. `None` if the node has
    /// stopped.
    pub(super) async fn send_to_controller(
        &self,
        request: Request,
    ) -> Option<Result<Response, OutboundError>> {
        let (caller, response) = oneshot::channel();
        self.messages.send(BrokerMessage::SendToController(Box::new(request), caller));
        response.await.ok()
    }
}

/// A running broker, for the tasks that serve its clients and fetch from its leaders. Clones share
/// the broker, but do not keep it running.
#[derive(Clone)]
pub struct BrokerHandle(pub(super) Arc<SharedBroker>);

impl BrokerHandle {
    /// Waits for the next connection on any listener. Returns `None` once the broker has stopped.
    /// This method is cancel safe.
    pub async fn accept(&self) -> Option<ClientConnection> {
        let accepted = self.0.stop_token.run_until_cancelled(self.0.listeners.accept());
        let (listener, socket, peer) = accepted.await?;
        Some(ClientConnection::new(self.0.clone(), listener, socket, peer))
    }

    /// The session of a connection that you have accepted yourself, or `None` if the broker has no
    /// listener of that name. `certificate_subject` is the subject of the client's verified TLS
    /// certificate.
    pub fn session(
        &self,
        listener: &str,
        peer: IpAddr,
        certificate_subject: Option<String>,
    ) -> Option<Session> {
        // With a misspelled name, the client would skip the login of its listener.
        let is_known = self.0.listeners.specs.iter().any(|spec| spec.endpoint.name == listener);
        is_known.then(|| Session::new(self.0.clone(), listener, peer, certificate_subject))
    }

    /// Connects to the inter-broker listener of another broker, with this broker's certificate and
    /// credentials. Connect again once the connection is not [usable](Connection::is_usable).
    ///
    /// # Errors
    /// If the other broker is not registered with such a listener, cannot be reached, or rejects
    /// this broker.
    pub async fn connect_to_broker(&self, broker: NodeId) -> Result<Connection, ClientError> {
        let listener = self.0.listeners.specs.first().map_or("", |spec| &spec.endpoint.name);
        let image = self.metadata().image;
        let endpoint = image
            .broker(broker)
            .and_then(|registration| registration.endpoint(listener))
            .ok_or(ClientError::UnknownBroker(broker))?;
        let address = Address::new(endpoint.host.clone(), endpoint.port).to_string();

        let mut config = self.0.inter_broker_security.connection_config();
        config.client_id = format!("broker-{}", self.0.node);
        Connection::open(&address, &config).await
    }

    /// Allocates a producer id for InitProducerId. No broker of the cluster has handed out the id
    /// before. Brokers obtain the ids from the controller in blocks (KIP-730).
    ///
    /// # Errors
    /// `COORDINATOR_LOAD_IN_PROGRESS` if no new block arrives in time. Producers retry after this
    /// error.
    pub async fn next_producer_id(&self) -> Result<i64, ErrorCode> {
        let next = async {
            let mut ids = self.0.producer_ids.lock().await;
            if ids.is_empty() {
                *ids = self.allocate_producer_ids().await?;
            }
            ids.next()
        };
        let id = tokio::time::timeout(PRODUCER_ID_TIMEOUT, next).await.ok().flatten();
        id.ok_or(ErrorCode::CoordinatorLoadInProgress)
    }

    async fn allocate_producer_ids(&self) -> Option<Range<i64>> {
        let request = AllocateProducerIdsRequest {
            broker_id: self.0.node.0,
            broker_epoch: self.epoch()?.0,
            ..Default::default()
        };
        let Ok(Response::AllocateProducerIds(block)) =
            self.0.send_to_controller(request.into()).await?
        else {
            return None;
        };
        if block.error_code != ErrorCode::None {
            let node = self.0.node;
            let error = block.error_code;
            tracing::warn!("broker {node}: the controller has refused producer ids with {error}");
            return None;
        }

        let end = block.producer_id_start.checked_add(block.producer_id_len.into())?;
        Some(block.producer_id_start..end)
    }

    /// Sets or clears the [request to be fenced](quorate_broker::BrokerInput::WantFence), and
    /// returns at once. The [metadata](Self::watch) shows when the controller has acted.
    ///
    /// If the storage may have lost data meanwhile, neither clear the request nor shut down
    /// gracefully, because the controller would still trust the replicas to be complete. Call
    /// [`RunningBroker::crash`](crate::RunningBroker::crash), and start the broker again.
    pub fn set_want_fence(&self, is_wanted: bool) {
        self.0.messages.send(BrokerMessage::WantFence(is_wanted));
    }

    /// Completes when the broker has stopped: by itself, after a shutdown, or in a crash.
    pub async fn stopped(&self) {
        self.0.stop_token.cancelled().await;
    }

    /// The newest metadata.
    pub fn metadata(&self) -> PublishedMetadata {
        let router = self.0.router.load();
        let cache = router.metadata_cache();
        PublishedMetadata { image: cache.image().clone(), end: cache.end() }
    }

    /// Waits for changes of the metadata.
    pub fn watch(&self) -> MetadataWatch {
        self.0.published.watch()
    }

    /// The broker's id.
    pub fn id(&self) -> NodeId {
        self.0.node
    }

    /// The epoch of the broker's registration. It changes if the broker has to register again.
    pub fn epoch(&self) -> Option<BrokerEpoch> {
        self.0.status.borrow().epoch
    }

    /// The address of the first listening socket, if there is one.
    pub fn address(&self) -> Option<SocketAddr> {
        self.0.listeners.address
    }

    /// The broker's clock.
    pub fn clock(&self) -> Clock {
        self.0.clock
    }

    /// The time on the broker's clock, for the calls of a
    /// [`SharedIsr`](quorate_broker::replicas::SharedIsr).
    pub fn now(&self) -> MonoTime {
        self.0.clock.mono()
    }
}

/// What a store needs of its broker.
#[cfg(feature = "store")]
impl BrokerHandle {
    pub(crate) fn cluster_id(&self) -> String {
        self.0.router.load().metadata_cache().cluster_id().to_owned()
    }

    /// Logs a line that any stranger can cause.
    pub(crate) fn log_connection(&self, text: String) {
        let kind = crate::ConnectionErrorKind::InvalidRequest;
        self.0.connection_log.log(quorate_node::log_rate_limit::EventKind::Connection(kind), text);
    }

    /// Stops the broker as in a crash.
    pub(crate) fn abort(&self, reason: String) {
        self.0.messages.send(BrokerMessage::Abort(reason));
    }
}

/// The threads of a broker.
pub(super) struct BrokerThreads {
    pub(super) node: NodeHandle<KafkaMetrics>,
    pub(super) controller: Option<RunningController>,
    pub(super) storage: Option<StorageThread>,
    /// It has to outlive the nodes.
    pub(super) _sockets: SocketThread,
    /// What a store runs beside the broker. It is dropped last.
    pub(super) _attached: Vec<Box<dyn Send + Sync>>,
}

impl BrokerThreads {
    /// Stops the threads in the steps of [`RunningBroker::shutdown`], and blocks meanwhile.
    fn shutdown(
        self,
        shared: &SharedBroker,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<(), NodeError> {
        let stopped = self.node.shutdown();
        let reason = shared.status.borrow().failure.clone();
        let stopped = stopped.and(reason.map_or(Ok(()), |reason| Err(NodeError::other(reason))));

        // After a cancellation the controller is dropped, which is its crash.
        let controller = self.controller.filter(|_| !is_cancelled());
        let timeout = if stopped.is_ok() { CLEAN_STOP_TIMEOUT } else { UNCLEAN_STOP_TIMEOUT };
        let marked = match self.storage.map_or(Some(Ok(())), |storage| storage.join(timeout)) {
            Some(result) => result.map_err(NodeError::other),
            None => {
                Err(NodeError::other("the storage has panicked or blocked when it was dropped"))
            }
        };

        let controller = controller.map_or(Ok(()), RunningController::shutdown_blocking);
        stopped.and(marked).and(controller)
    }

    fn crash(self) {
        self.node.crash();
        drop(self.controller);
        if let Some(storage) = self.storage {
            storage.join(UNCLEAN_STOP_TIMEOUT);
        }
    }
}

/// Ends the node when the future of its shutdown is dropped. That has no effect if it has stopped.
struct ShutdownGuard(Arc<SharedBroker>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.0.stop_serving();
        self.0.messages.send(BrokerMessage::Abort("its shutdown was cancelled".into()));
    }
}

/// The owner of a running broker, with all methods of a [`BrokerHandle`]. Dropping this value
/// causes a [`crash`](RunningBroker::crash), which blocks the calling thread. In async code, await
/// [`shutdown`](Self::shutdown).
#[doc(alias = "BrokerServer")]
pub struct RunningBroker {
    handle: BrokerHandle,
    metrics: MetricsReader<KafkaMetrics>,
    /// `None` once they are being stopped.
    threads: Option<BrokerThreads>,
}

impl RunningBroker {
    pub(super) fn new(shared: Arc<SharedBroker>, threads: BrokerThreads) -> RunningBroker {
        let metrics = threads.node.metrics().clone();
        RunningBroker { handle: BrokerHandle(shared), metrics, threads: Some(threads) }
    }

    /// Returns `false` if the broker stops first.
    pub(super) async fn wait_until_unfenced(&self) -> bool {
        let shared = &self.handle.0;
        let mut status = shared.status.subscribe();
        let unfenced = async { status.wait_for(|status| status.is_unfenced).await.is_ok() };
        shared.stop_token.run_until_cancelled(unfenced).await == Some(true)
    }

    pub(crate) fn status(&self) -> watch::Receiver<BrokerStatus> {
        self.handle.0.status.subscribe()
    }

    /// Keeps `value` until the broker's threads have ended.
    #[cfg(feature = "store")]
    pub(crate) fn attach(&mut self, value: impl Send + Sync + 'static) {
        if let Some(threads) = &mut self.threads {
            threads._attached.push(Box::new(value));
        }
    }

    /// A handle for other tasks.
    pub fn handle(&self) -> BrokerHandle {
        self.handle.clone()
    }

    /// Reads the metrics of the broker's copy of the metadata.
    pub fn metrics(&self) -> &MetricsReader<KafkaMetrics> {
        &self.metrics
    }

    /// The controller in the same process, if there is one. If this controller fails, the broker
    /// continues with the other controllers.
    pub fn controller(&self) -> Option<&RunningController> {
        self.threads.as_ref()?.controller.as_ref()
    }

    /// Stops the broker cleanly. Keep serving its connections until this returns: followers catch
    /// up through them.
    ///
    /// 1. The controller moves the leaderships to other brokers. If the controller does not respond
    ///    within the [shutdown timeout](BrokerSpec::with_shutdown_timeout), the broker logs the
    ///    timeout and continues.
    /// 2. The storage is [closed](quorate_broker::replicas::ReplicaStorage::close).
    /// 3. Every directory gets a clean-shutdown file, so that the broker stays eligible as a leader
    ///    (KIP-966).
    /// 4. The controller of this process stops, if there is one.
    ///
    /// Dropping the future stops the broker as in a crash, so you can use `tokio::time::timeout`.
    /// The directories stay locked until the storage has ended its current job.
    ///
    /// # Errors
    /// If the broker had stopped by itself, or if the stop is not marked as clean.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        self.shutdown_boxed().await
    }

    fn shutdown_boxed(mut self) -> BoxFuture<'static, Result<(), NodeError>> {
        Box::pin(async move {
            let Some(threads) = self.threads.take() else {
                return Ok(());
            };
            let shared = self.handle.0.clone();
            let _guard = ShutdownGuard(shared.clone());

            // A tokio runtime that is dropped waits for its blocking tasks, so this is a plain
            // thread.
            let (sender, stopped) = oneshot::channel();
            let spawned = self.stopping_thread().spawn(move || {
                let result = threads.shutdown(&shared, || sender.is_closed());
                // Nobody may be waiting any more.
                let _ = sender.send(result);
            });
            spawned.map_err(|error| {
                NodeError::other(format!("no thread for the shutdown: {error}"))
            })?;
            stopped.await.unwrap_or(Err(NodeError::Panicked))
        })
    }

    /// Stops the broker as a crash of its process would: the storage is dropped without being
    /// closed, and nobody is notified.
    ///
    /// The call blocks until the threads have ended: at most two seconds for the current job of the
    /// storage, and ten seconds in total if the disk of the metadata log hangs. The directories
    /// stay locked for as long as a thread may write to them.
    pub fn crash(self) {
        drop(self);
    }

    fn stopping_thread(&self) -> thread::Builder {
        thread::Builder::new().name(format!("broker-{}-stop", self.id()))
    }
}

impl Drop for RunningBroker {
    fn drop(&mut self) {
        let Some(threads) = self.threads.take() else {
            return;
        };

        // If there is no thread, the closure is dropped, which stops the nodes on this one.
        let (running, ended) = crossbeam_channel::bounded::<()>(0);
        let _ = self.stopping_thread().spawn(move || {
            threads.crash();
            drop(running);
        });
        let _ = ended.recv_timeout(CRASH_TIMEOUT);
    }
}

impl Deref for RunningBroker {
    type Target = BrokerHandle;

    fn deref(&self) -> &BrokerHandle {
        &self.handle
    }
}
