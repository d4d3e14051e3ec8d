//! The state of a router, for probes and metrics.

use std::time::Duration;

use quorate_node::metrics::MetricKind::Gauge;
use quorate_node::metrics::MetricValue::{Number, OptionalNumber};
use quorate_node::metrics::{MetricDefinition, PrometheusText, count_to_f64, write_metrics};

/// The state of [`Routes`](super::Routes) at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouterStatus {
    /// Whether the routes still follow the controllers, or try to. If not, restart the process.
    ///
    /// Use this for readiness too. A router cannot tell whether it is cut off or all controllers
    /// are down, and in an outage its last routes are right. A probe that required contact with the
    /// controllers would therefore take all routers out of service needlessly.
    pub is_running: bool,
    /// The time since the active controller has last responded, normally below a second. The routes
    /// can be outdated by that much. `None` if the routes have stopped.
    pub since_controller_contact: Option<Duration>,
    /// The shards that a worker serves, or whose [last owner](super::Route::is_last_owner) is
    /// tried.
    pub shards_with_route: usize,
    /// The shards whose requests wait, because they are being opened or closed, or have no owner.
    pub shards_without_route: usize,
}

impl RouterStatus {
    /// The metrics `quorate_router_*` in Prometheus' text format. You can append your own.
    pub fn to_prometheus(&self) -> String {
        let mut text = PrometheusText::default();
        write_metrics(&mut text, ROUTER_METRICS, self);
        text.into()
    }
}

#[rustfmt::skip]
const ROUTER_METRICS: &[MetricDefinition<RouterStatus>] = &[
    MetricDefinition::new("–", "quorate_router_running", Gauge, "1 until the routes have stopped, then 0.", Number(|s| f64::from(s.is_running))),
    MetricDefinition::new("–", "quorate_router_controller_contact_age_seconds", Gauge, "Time since the active controller has last responded.", OptionalNumber(|s| s.since_controller_contact.map(|age| age.as_secs_f64()))),
    MetricDefinition::new("–", "quorate_router_shards_with_route", Gauge, "Shards that a worker serves, or whose last owner is tried.", Number(|s| count_to_f64(s.shards_with_route))),
    MetricDefinition::new("–", "quorate_router_shards_without_route", Gauge, "Shards that are being opened or closed, or have no owner.", Number(|s| count_to_f64(s.shards_without_route))),
];
