//! The metrics of a controller.

use std::time::Duration;

use quorate_node::io::Now;
use quorate_node::metrics::{EventLoopMetrics, NodeMetrics, Readiness};
use quorate_node::replica::Replica;
use quorate_types::{NodeId, Offset};

use super::published_state::PublishedState;
use super::split_brain::SplitBrainDetector;
use crate::codec::KafkaCodec;
use crate::metrics::{ControllerCounts, ControllerMetrics};

/// The metrics that only controllers have.
pub(super) fn controller_metrics(
    now: Now,
    replica: &Replica<KafkaCodec>,
    published: &PublishedState,
    counts: ControllerCounts,
) -> ControllerMetrics {
    let engine = &replica.engine;
    let (end, appended_at) = engine.last_applied();
    ControllerMetrics {
        is_active: replica.is_active(),
        last_applied: (end > Offset::ZERO).then(|| (end - 1, appended_at)),
        counts,
        overdue_shards: published.shard_timers.overdue(now.mono),
        balancer: engine.soft_state().map(|soft| soft.balancer.status().clone()),
        plugin_times: engine.controller().plugin_times(),
        engine: *engine.stats(),
        paused_job_count: engine.paused_job_count(),
        ..ControllerMetrics::from_image(&published.image, |id| {
            time_since_heartbeat(now, replica, id)
        })
    }
}

/// The metrics that all nodes have, except those of the requests.
pub(super) fn node_metrics(
    now: Now,
    replica: &Replica<KafkaCodec>,
    split_brain: &SplitBrainDetector,
    event_loop: EventLoopMetrics,
) -> NodeMetrics {
    let mut metrics = replica.metrics(now, event_loop);
    let is_split = split_brain.other_leaders().next().is_some();
    if is_split && metrics.quorum.readiness.is_ready() {
        metrics.quorum.readiness = Readiness::SplitBrain;
    }
    metrics
}

/// The time since the last heartbeat of a broker, at most the session timeout. Only the active
/// controller receives heartbeats.
fn time_since_heartbeat(
    now: Now,
    replica: &Replica<KafkaCodec>,
    broker: NodeId,
) -> Option<Duration> {
    let sessions = &replica.engine.soft_state()?.managers.sessions;
    let timeout = replica.engine.controller().config().broker_session_timeout;
    let last = sessions.get(broker).and_then(|state| state.last_heartbeat);
    Some(last.map_or(timeout, |last| now.mono.since(last).min(timeout)))
}
