//! A running controller.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use quorate_kafka_node::events::{KafkaEvent, PublishedMetadata};
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_node::disk::DiskWorker;
use quorate_node::io::Node;
use quorate_runtime::{
    ClientSecurity, ConnectionQuotaConfig, MetricsReader, NodeError, NodeHandle, RuntimeConfig,
    Sockets,
};
use quorate_types::NodeId;
use tokio_util::sync::CancellationToken;

use super::event_handler::OnEvent;
use super::{LatestMetadata, MetadataWatch, run_blocking};
use crate::backup::{TakeBackupError, TakenBackup, take_backup};
use crate::box_future::BoxFuture;
use crate::health::HealthCheck;

/// A running controller, from [`ControllerSpec::start`](crate::ControllerSpec::start). Dropping
/// this value causes a [`crash`](Self::crash), which blocks the calling thread. In async code,
/// await [`shutdown`](Self::shutdown).
#[doc(alias = "ControllerServer")]
pub struct RunningController {
    id: NodeId,
    pub(super) handle: NodeHandle<KafkaMetrics>,
    pub(super) published: LatestMetadata,
    stop_token: CancellationToken,
    pub(super) cluster_id: Arc<OnceLock<String>>,
    /// The addresses of the controllers, separated by commas, and how this one connects to them.
    pub(super) peers: (String, ClientSecurity),
    /// The `host:port` of a controller's first listener.
    pub(super) advertised_address: String,
    /// It ends after the event loop, when all events are logged.
    pub(super) event_writer: Option<JoinHandle<()>>,
    #[cfg(feature = "tls")]
    pub(crate) stores: Option<crate::certificates::WatchedStores>,
    #[cfg(feature = "http")]
    pub(super) http: Option<quorate_runtime::http::HttpServer>,
}

impl RunningController {
    /// Starts a node as [`NodeHandle::start`] does.
    pub(super) fn start<N>(
        id: NodeId,
        node: N,
        worker: DiskWorker,
        sockets: Sockets,
        runtime: &RuntimeConfig<'_>,
        mut on_event: OnEvent,
    ) -> io::Result<RunningController>
    where
        N: Node<Event = KafkaEvent, Metrics = KafkaMetrics> + Send + 'static,
    {
        let (publisher, published) = LatestMetadata::channel();

        // The event loop drops the function however it ends.
        let stop_token = CancellationToken::new();
        let cancel_on_drop = stop_token.clone().drop_guard();
        let on_event = Box::new(move |event| {
            let _held = &cancel_on_drop;
            if let KafkaEvent::Published(metadata) = &event {
                publisher.send_replace(Some(PublishedMetadata::clone(metadata)));
            }
            on_event(event);
        });
        let name = format!("controller-{id}");
        Ok(RunningController {
            id,
            handle: NodeHandle::start(&name, node, worker, sockets, runtime, on_event)?,
            published,
            stop_token,
            cluster_id: Arc::default(),
            peers: Default::default(),
            advertised_address: String::new(),
            event_writer: None,
            #[cfg(feature = "tls")]
            stores: None,
            #[cfg(feature = "http")]
            http: None,
        })
    }

    /// The controller's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The address of the first listener.
    pub fn address(&self) -> SocketAddr {
        self.handle.address()
    }

    /// The id of the cluster, or `None` while the controller's directory is empty.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.get().map(String::as_str)
    }

    /// The newest metadata, or `None` if the node has not published any yet.
    pub fn metadata(&self) -> Option<PublishedMetadata> {
        self.published.get()
    }

    /// Waits for changes of the metadata.
    pub fn watch(&self) -> MetadataWatch {
        self.published.watch()
    }

    /// Reads the node's metrics. There are no metrics while the node's directory is empty.
    pub fn metrics(&self) -> &MetricsReader<KafkaMetrics> {
        self.handle.metrics()
    }

    /// Takes a backup of the cluster's metadata with this controller's certificate and credentials;
    /// see [`AdminClient::backup`](crate::admin::AdminClient::backup).
    ///
    /// # Errors
    /// See [`TakeBackupError`].
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<TakenBackup, TakeBackupError> {
        let (controllers, security) = &self.peers;
        take_backup(controllers, security.connection_config(), path).await
    }

    /// A check of the cluster's health with this controller's certificate and credentials.
    pub fn health_check(&self) -> HealthCheck {
        // The check finds the voters itself. A configured peer may have been removed, and would
        // count as a problem.
        let (_, security) = &self.peers;
        HealthCheck::new(&self.advertised_address).with_client_security(security.clone())
    }

    /// Changes the limits on the number of connections, until the cluster's dynamic configs for
    /// them change.
    pub fn set_quotas(&self, quotas: ConnectionQuotaConfig) {
        self.handle.set_quotas(quotas);
    }

    /// Whether the node has stopped by itself.
    pub fn has_stopped(&self) -> bool {
        self.handle.has_ended()
    }

    /// Completes when the node has stopped by itself, for example because its disk is full.
    /// [`shutdown`](Self::shutdown) then returns the reason.
    pub async fn stopped(&self) {
        self.stop_token.cancelled().await;
    }

    /// Stops the node cleanly: it hands its leadership over, and closes its files and listeners.
    /// The shutdown continues if the future is dropped after its first poll.
    ///
    /// # Errors
    /// If the node had failed before, or was not stopped cleanly.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        self.shutdown_boxed().await
    }

    fn shutdown_boxed(self) -> BoxFuture<'static, Result<(), NodeError>> {
        Box::pin(async move {
            let stopped = run_blocking(move || self.shutdown_blocking()).await;
            stopped.unwrap_or_else(|error| Err(NodeError::other(error)))
        })
    }

    pub(crate) fn shutdown_blocking(self) -> Result<(), NodeError> {
        let stopped = self.handle.shutdown();
        if let Some(writer) = self.event_writer {
            // A panic was logged already.
            let _ = writer.join();
        }
        stopped
    }

    /// Stops the node as a crash of its process would: nothing is flushed, and other nodes are not
    /// notified. The call blocks until the threads have ended, so that the directory and the ports
    /// are free. That takes as long as the current disk job, plus a second for each listener on a
    /// single-threaded runtime.
    pub fn crash(self) {
        self.handle.crash();
    }
}
