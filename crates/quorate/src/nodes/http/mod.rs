//! What a controller serves on its HTTP listener: its metrics and its status page.
//!
//! The page is the static files in `page/`, which fetch `/status.json` and show it as text. The
//! event loop only notes the latest changes. Everything else is computed from a published image, on
//! another thread, and only on request.

mod changes;
mod leader_view;
mod partition_cache;
mod status;

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use quorate_kafka_node::health::default_min_isr;
use quorate_kafka_node::metrics::{KafkaMetrics, prometheus_text};
use quorate_metadata::MetadataImage;
use quorate_node::metrics::{NodeMetrics, Readiness};
use quorate_runtime::http::{HttpServer, NodeReport, StaticFile, serve_files, serve_node};
use quorate_runtime::{Clock, LoadedCertificates};
use quorate_types::{ErrorCode, NodeId};

use self::changes::ChangeLog;
use self::leader_view::{LeaderClient, LeaderView};
use self::partition_cache::PartitionCache;
use self::status::Status;
use super::event_handler::OnEvent;
use super::{ControllerSpec, LatestMetadata, RunningController};

const PAGE_FILES: &[StaticFile] = &[
    StaticFile {
        path: "/",
        content_type: "text/html; charset=utf-8",
        content: include_str!("page/index.html"),
    },
    StaticFile {
        path: "/status.css",
        content_type: "text/css; charset=utf-8",
        content: include_str!("page/status.css"),
    },
    StaticFile {
        path: "/status.js",
        content_type: "text/javascript; charset=utf-8",
        content: include_str!("page/status.js"),
    },
    StaticFile {
        path: "/icon.svg",
        content_type: "image/svg+xml",
        content: include_str!("page/icon.svg"),
    },
];

/// The listener of a controller that is starting.
pub(super) struct ControllerHttp {
    server: HttpServer,
    page: StatusPage,
}

/// What the status page keeps between two requests.
struct StatusPage {
    node: NodeId,
    /// It is set before the controller has metrics.
    cluster_id: Arc<OnceLock<String>>,
    shows_names: bool,
    changes: Arc<Mutex<ChangeLog>>,
    partitions: PartitionCache,
    leader: LeaderClient,
}

impl ControllerHttp {
    /// Prepares the listener of a controller, if it has one. The returned function also notes the
    /// changes for the page.
    pub(super) fn prepare(
        spec: &ControllerSpec,
        cluster_id: Arc<OnceLock<String>>,
        mut on_event: OnEvent,
    ) -> (Option<ControllerHttp>, OnEvent) {
        let Some(server) = spec.http.clone() else {
            return (None, on_event);
        };
        serve_files(&server, PAGE_FILES);
        server.set_starting("the controller reads its log");

        // The listener has no authentication, so it would reveal what ACLs or a firewall hide.
        let is_local = server.address().ip().to_canonical().is_loopback();
        let shows_names =
            spec.status_page_names.unwrap_or(is_local && !spec.config.has_authorizer());
        let changes = Arc::new(Mutex::new(ChangeLog::new(shows_names)));
        let page = StatusPage {
            node: spec.node,
            cluster_id,
            shows_names,
            changes: changes.clone(),
            partitions: PartitionCache::new(default_min_isr(&spec.config)),
            leader: LeaderClient::new(spec.client_security.clone()),
        };

        let clock = Clock::new();
        let on_event = Box::new(move |event| {
            changes.lock().record_event(&event, clock.now().wall);
            on_event(event);
        });
        (Some(ControllerHttp { server, page }), on_event)
    }

    /// Serves the running controller.
    pub(super) fn serve(self, node: &RunningController) -> HttpServer {
        let page = Arc::new(self.page);
        let published = node.published.clone();
        let certificates = node.handle.certificates().clone();

        serve_node(&self.server, node.metrics().clone(), move |metrics: KafkaMetrics| {
            if matches!(metrics.node.quorum.readiness, Readiness::Joining | Readiness::Ready) {
                page.changes.lock().end_replay();
            }
            let published = published.clone();
            let certificates = certificates.clone();
            ControllerReport { metrics, published, certificates, page: page.clone() }
        });
        self.server
    }
}

/// Tells probes and the page that the controller belongs to no cluster yet.
pub(super) fn report_discovery(spec: &ControllerSpec) {
    if let Some(server) = &spec.http {
        serve_files(server, PAGE_FILES);
        server.set_starting(
            "the controller waits for the other initial voters; its log says for which",
        );
    }
}

/// A controller at one time.
struct ControllerReport {
    metrics: KafkaMetrics,
    published: LatestMetadata,
    certificates: LoadedCertificates,
    page: Arc<StatusPage>,
}

impl ControllerReport {
    fn image(&self) -> Option<MetadataImage> {
        self.published.get().map(|published| published.image)
    }
}

impl NodeReport for ControllerReport {
    fn node_metrics(&self) -> &NodeMetrics {
        &self.metrics.node
    }

    fn prometheus_text(&self) -> String {
        let mut metrics = self.metrics.clone();
        if let (Some(controller), Some(image)) = (&mut metrics.controller, self.image()) {
            let partitions = self.page.partitions.get(&image, controller.overdue_shards.clone());
            controller.under_min_isr_partition_count = Some(partitions.below_min_isr.count);
            controller.under_replicated_partition_count =
                Some(partitions.below_min_isr.count + partitions.under_replicated.count);

            let shards = &partitions.shards;
            controller.unserved_shard_count = Some(shards.unserved_count());
            controller.quarantined_shard_count = Some(shards.quarantined.count);
            controller.stuck_shard_count = Some(shards.stuck.count + shards.undeleted.count);
        }
        prometheus_text(&metrics) + &self.certificates.prometheus_text()
    }

    fn status_json(&self) -> Option<String> {
        let page = &*self.page;
        let quorum = &self.metrics.node.quorum;
        let cluster_id = page.cluster_id.get()?;
        let response = page.leader.ask(page.node, quorum, page.shows_names);
        let leader_view =
            response.as_ref().and_then(|response| LeaderView::from_response(response, cluster_id));
        let is_view_denied = response
            .is_some_and(|response| response.error_code == ErrorCode::ClusterAuthorizationFailed);
        let image = self.image().unwrap_or_default();
        let overdue =
            self.metrics.controller.as_ref().map(|controller| controller.overdue_shards.clone());
        // The event loop takes this lock too.
        let changes = page.changes.lock().newest_first();

        let status = Status {
            node: page.node,
            cluster_id,
            shows_names: page.shows_names,
            now: self.metrics.node.timestamp,
            quorum,
            storage: &self.metrics.node.storage,
            leader_view,
            is_view_denied,
            certificates: self.certificates.status(),
            partitions: &page.partitions.get(&image, overdue.unwrap_or_default()),
            image: &image,
            balancer: self
                .metrics
                .controller
                .as_ref()
                .and_then(|controller| controller.balancer.as_ref()),
            changes,
        };
        Some(status.to_json().to_string())
    }
}
