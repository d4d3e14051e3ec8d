//! What a controller serves on its HTTP listener.

use quorate_kafka_node::metrics::{KafkaMetrics, prometheus_text};
use quorate_node::metrics::NodeMetrics;
use quorate_runtime::http::{HttpServer, NodeReport};

use super::{ControllerSpec, OnEvent, RunningNode};

/// The listener of a controller that is starting.
pub(super) struct ControllerHttp {
    server: HttpServer,
}

impl ControllerHttp {
    /// Prepares the listener of a controller, if it has one.
    pub(super) fn prepare(
        spec: &ControllerSpec,
        on_event: OnEvent,
    ) -> (Option<ControllerHttp>, OnEvent) {
        let Some(server) = spec.http.clone() else {
            return (None, on_event);
        };
        server.set_starting("the controller reads its log");
        (Some(ControllerHttp { server }), on_event)
    }

    /// Serves the running controller.
    pub(super) fn serve(self, node: &RunningNode) -> HttpServer {
        self.server.serve_node(node.metrics().clone(), |metrics| ControllerReport { metrics });
        self.server
    }
}

/// Tells probes that the controller belongs to no cluster yet.
pub(super) fn report_founding(spec: &ControllerSpec) {
    if let Some(server) = &spec.http {
        server.set_starting("the controller waits for the other founders; its log says for which");
    }
}

/// A controller at one time.
struct ControllerReport {
    metrics: KafkaMetrics,
}

impl NodeReport for ControllerReport {
    fn node_metrics(&self) -> &NodeMetrics {
        &self.metrics.node
    }

    fn prometheus_text(&self) -> String {
        prometheus_text(&self.metrics)
    }
}
