//! The metrics of a controller.

use std::time::Duration;

use quorate_node::io::Now;
use quorate_node::metrics::{EventLoopMetrics, NodeMetrics, Readiness};
use quorate_types::{NodeId, Offset};

use super::ControllerNode;
use crate::metrics::{ControllerMetrics, KafkaMetrics};

impl ControllerNode {
    pub(super) fn metrics_at(&self, now: Now, event_loop: EventLoopMetrics) -> KafkaMetrics {
        let (end, appended_at) = self.replica.engine.last_applied();
        let quorum = &self.replica.quorum;
        let node = NodeMetrics {
            requests: self.connections.request_metrics(),
            ..self.node_metrics(now, event_loop)
        };
        KafkaMetrics {
            controller: Some(ControllerMetrics {
                is_active: self.is_active(),
                last_applied: (end > Offset::ZERO).then(|| (end - 1, appended_at)),
                counts: self.counts,
                overdue_shards: self.shard_timers.overdue(now.mono),
                balancer: self.balancer_status().cloned(),
                engine: *self.replica.engine.stats(),
                paused_job_count: self.replica.engine.paused_job_count(),
                ..ControllerMetrics::from_image(&self.published_image, |id| {
                    self.time_since_heartbeat(now, id)
                })
            }),
            ..KafkaMetrics::new(node, &self.published_image, quorum.raft().kraft_version())
        }
    }

    /// The metrics that all nodes have, except those of the requests.
    pub(super) fn node_metrics(&self, now: Now, event_loop: EventLoopMetrics) -> NodeMetrics {
        let mut metrics = self.replica.metrics(now, event_loop);
        let is_split = self.split_brain.other_leaders().next().is_some();
        if is_split && metrics.quorum.readiness.is_ready() {
            metrics.quorum.readiness = Readiness::SplitBrain;
        }
        metrics
    }

    /// The time since the last heartbeat of a broker, at most the session timeout. Only the active
    /// controller receives heartbeats.
    fn time_since_heartbeat(&self, now: Now, broker: NodeId) -> Option<Duration> {
        let sessions = &self.replica.engine.soft_state()?.managers.sessions;
        let timeout = self.config().broker_session_timeout;
        let last = sessions.get(broker).and_then(|state| state.last_heartbeat);
        Some(last.map_or(timeout, |last| now.mono.since(last).min(timeout)))
    }
}
