//! A running controller or broker.

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_kafka_node::events::{KafkaEvent, PublishedMetadata};
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_node::disk::DiskWorker;
use quorate_node::events::NodeEvent;
use quorate_node::io::Node;
use quorate_runtime::{NodeError, NodeHandle, RuntimeConfig, Sockets};
use quorate_types::NodeId;
use tokio_util::sync::CancellationToken;

/// Called on the node's event loop with each event; it must not block.
pub type OnEvent = quorate_runtime::OnEvent<KafkaEvent>;

/// The newest metadata that a node has published; clones share it.
#[derive(Clone, Default)]
pub struct LatestMetadata(Arc<RwLock<Option<PublishedMetadata>>>);

impl LatestMetadata {
    /// The newest metadata, or `None` if the node has not published any yet.
    pub fn get(&self) -> Option<PublishedMetadata> {
        let newest = self.0.read();
        newest.clone()
    }

    fn set(&self, metadata: PublishedMetadata) {
        *self.0.write() = Some(metadata);
    }
}

/// A running controller or broker: its [`NodeHandle`], and the metadata that it has published. Dropping it stops the
/// node as in a crash.
pub struct RunningNode {
    handle: NodeHandle<KafkaMetrics>,
    published: LatestMetadata,
    stop_token: CancellationToken,
    #[cfg(feature = "http")]
    _http: Option<quorate_runtime::http::HttpServer>,
}

impl RunningNode {
    /// Starts a node as [`NodeHandle::start`] does.
    ///
    /// # Errors
    /// If a listener cannot be used, or a thread cannot be started.
    pub fn start<N>(
        name: &str,
        node: N,
        worker: DiskWorker,
        sockets: impl Into<Sockets>,
        runtime: &RuntimeConfig<'_>,
        mut on_event: OnEvent,
    ) -> io::Result<RunningNode>
    where
        N: Node<Event = KafkaEvent, Metrics = KafkaMetrics> + Send + 'static,
    {
        let published = LatestMetadata::default();
        let newest = published.clone();

        // The event loop drops the function however it ends.
        let stop_token = CancellationToken::new();
        let cancel_on_drop = stop_token.clone().drop_guard();
        let on_event = Box::new(move |event| {
            let _held = &cancel_on_drop;
            if let KafkaEvent::Published(metadata) = &event {
                newest.set(PublishedMetadata::clone(metadata));
            }
            on_event(event);
        });
        let handle = NodeHandle::start(name, node, worker, sockets, runtime, on_event)?;
        Ok(RunningNode {
            handle,
            published,
            stop_token,
            #[cfg(feature = "http")]
            _http: None,
        })
    }

    /// Serves this controller on its HTTP listener, if it has one.
    #[cfg(feature = "http")]
    pub(super) fn with_http(self, http: Option<super::http::ControllerHttp>) -> RunningNode {
        RunningNode { _http: http.map(|http| http.serve(&self)), ..self }
    }

    /// The newest metadata that the node has published.
    pub fn published(&self) -> &LatestMetadata {
        &self.published
    }

    /// Completes when the node has stopped by itself, for example because its disk is full.
    /// [`shutdown`](Self::shutdown) then returns the reason.
    pub async fn stopped(&self) {
        self.stop_token.cancelled().await;
    }

    /// Stops the node cleanly; see [`NodeHandle::shutdown`].
    ///
    /// # Errors
    /// If the node had failed before, or was not stopped cleanly.
    pub fn shutdown(self) -> Result<(), NodeError> {
        self.handle.shutdown()
    }

    /// Stops the node as a crash of its process would; see [`NodeHandle::crash`].
    pub fn crash(self) {
        self.handle.crash();
    }
}

impl Deref for RunningNode {
    type Target = NodeHandle<KafkaMetrics>;

    fn deref(&self) -> &NodeHandle<KafkaMetrics> {
        &self.handle
    }
}

/// Logs the events of a broker with `tracing`; its denials in the format of controllers, under Kafka's name for their
/// logger.
pub(super) fn log_broker_events(node: NodeId) -> OnEvent {
    const AUTHORIZER: &str = "kafka.authorizer.logger";

    let mut log_other_event = log_events("broker", node);
    Box::new(move |event| match event {
        KafkaEvent::Audit(denial) => {
            for entry in denial.entries() {
                tracing::info!(target: AUTHORIZER, "broker {node}: audit: {entry}");
            }
        }
        KafkaEvent::AuditSuppressed(lines) => {
            tracing::info!(target: AUTHORIZER, "broker {node}: audit: {lines}");
        }
        other => log_other_event(other),
    })
}

/// Logs the events of a node with `tracing`.
pub(super) fn log_events(role: &'static str, node: NodeId) -> OnEvent {
    Box::new(move |event| match event {
        KafkaEvent::Published(_) => {}
        KafkaEvent::Node(NodeEvent::Fault(_)) => tracing::error!("{role} {node}: {event}"),
        KafkaEvent::Node(NodeEvent::Warning(_) | NodeEvent::PeerLost { .. }) => {
            tracing::warn!("{role} {node}: {event}")
        }
        KafkaEvent::Audit(ref audit) if audit.has_denials() => {
            tracing::info!("{role} {node}: {event}")
        }
        // These can be as frequent as the requests of clients.
        KafkaEvent::Node(NodeEvent::Connection { .. })
        | KafkaEvent::Audit(_)
        | KafkaEvent::TopicCreated { .. }
        | KafkaEvent::TopicDeleted { .. }
        | KafkaEvent::LeaderChanged { .. } => tracing::debug!("{role} {node}: {event}"),
        _ => tracing::info!("{role} {node}: {event}"),
    })
}
