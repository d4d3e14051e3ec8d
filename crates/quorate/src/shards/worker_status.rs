//! The state of a worker, for probes and metrics, and the recording of its owner's calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::__private::{LeaseClock, ShardCall, ShardCallResult};
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_metadata::MetadataImage;
use quorate_metadata::shards::{EjectionCause, ShardPhase};
use quorate_node::metrics::MetricKind::{self, Counter, Gauge};
use quorate_node::metrics::MetricValue::{Number, OptionalNumber, Samples};
use quorate_node::metrics::{
    Histogram, MetricDefinition, PrometheusText, count_to_f64, write_metrics,
};
use quorate_runtime::MetricsReader;
use quorate_types::NodeId;
use tokio::sync::watch;
use tracing::Instrument;

use super::dyn_runner::DynRunner;
use crate::nodes::broker::hosted_node::BrokerStatus;
use crate::nodes::{BrokerHandle, RunningBroker};

/// The methods of an owner. Each has its metrics from the start, so that Prometheus sees the first
/// failure as an increase.
const METHODS: [&str; 4] = ["prepare", "discard", "open", "close"];

/// The state of a worker at one time, from [`WorkerHandle::status`](super::WorkerHandle::status).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerStatus {
    /// Whether the worker has not stopped. Use this for a liveness probe.
    pub is_running: bool,
    /// Whether the worker is registered and not fenced, as far as it knows. A worker that is cut
    /// off does not learn that its session has ended; its lease expires before that.
    pub has_session: bool,
    /// Whether the controller has begun to hand over the worker's shards, because the worker is
    /// leaving.
    pub is_leaving: bool,
    /// Whether a shard has stayed open on the worker for a few seconds, or the controller had no
    /// shard to try the worker with. Once true, the flag stays true until the process ends.
    pub has_passed_trial: bool,
    /// Why the controller has ejected the worker, according to the worker's newest metadata.
    pub ejection: Option<EjectionCause>,
    /// How long the worker's lease is still valid: zero if it has expired, and `None` for a worker
    /// without a lease.
    pub lease_remaining: Option<Duration>,
    /// The time since the active controller has last sent metadata, or confirmed that there is no
    /// new metadata. The value is normally below a second, and `None` if the worker has stopped.
    pub since_controller_contact: Option<Duration>,
    /// The worker's shards, according to its newest metadata.
    pub shards: ShardCounts,
    /// The calls of the worker's `ShardOwner`, by the method's name: `prepare`, `discard`, `open`
    /// and `close`.
    pub calls: BTreeMap<&'static str, CallStats>,
}

impl WorkerStatus {
    /// The result for a readiness probe: the worker runs, has a session, has passed its trial,
    /// is not ejected, and does not leave. A rollout that waits for readiness therefore stops at
    /// the first worker of a release that cannot open shards.
    ///
    /// A worker serves its trial shard before it is ready, so routers must be able to reach it.
    ///
    /// The trial takes place even if the balancer is paused, or there are fewer shards than
    /// workers. The shards of a new topic do not wait for the trial.
    ///
    /// Readiness does not depend on the lease or on contact with the controllers. Otherwise an
    /// outage of the controllers would take all workers out of service at once, although they can
    /// still serve. Alert on `lease_remaining` and `since_controller_contact` instead.
    pub fn is_ready(&self) -> bool {
        // Slow controllers can cost all workers their leases at once.
        let is_broken = self.ejection.is_some_and(|cause| cause != EjectionCause::NoLease);
        let is_member = self.is_running && self.has_session && !self.is_leaving;
        is_member && self.has_passed_trial && !is_broken
    }

    /// The metrics `quorate_worker_*` in Prometheus' text format. You can append your own.
    pub fn to_prometheus(&self) -> String {
        let mut text = PrometheusText::default();
        write_metrics(&mut text, WORKER_METRICS, self);
        text.into()
    }
}

/// The numbers of a worker's shards in each phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ShardCounts {
    /// Shards that are moving to this worker, which is warming up or waiting for the current owner
    /// to close them.
    pub preparing: usize,
    /// Shards that this worker owns, but does not serve yet.
    pub opening: usize,
    /// Shards that this worker serves, including shards whose next owner is warming up.
    pub open: usize,
    /// Shards that this worker is closing.
    pub closing: usize,
}

impl ShardCounts {
    fn of(image: &MetadataImage, worker: NodeId) -> ShardCounts {
        let mut counts = ShardCounts::default();
        for (_, shard) in image.topics().replicas_on(worker) {
            match ShardPhase::of(&shard) {
                phase if phase.target() == Some(worker) => counts.preparing += 1,
                phase if phase.owner() != Some(worker) => {}
                ShardPhase::Opening { .. } => counts.opening += 1,
                ShardPhase::Closing { .. } => counts.closing += 1,
                _ => counts.open += 1,
            }
        }
        counts
    }
}

/// The calls of one method of a [`ShardOwner`](super::ShardOwner) since the worker's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CallStats {
    /// The calls that run now.
    pub running: u64,
    /// The calls that have ended, including those that have failed.
    pub ended: u64,
    /// The calls that have returned an error, panicked or timed out. A `prepare` whose move was
    /// cancelled counts too.
    pub failed: u64,
    /// The durations of the calls that have ended. The duration of `close` includes the wait for
    /// the shard's last request.
    pub duration: Histogram,
}

/// Runs the calls of an owner, each in a span, and counts them.
pub(super) struct CallRecorder {
    worker: NodeId,
    pub(super) lease_clock: LeaseClock,
    calls: Mutex<BTreeMap<&'static str, CallStats>>,
}

impl CallRecorder {
    pub(super) fn new(worker: NodeId, lease_clock: LeaseClock) -> CallRecorder {
        let calls = METHODS.map(|method| (method, CallStats::default()));
        CallRecorder { worker, lease_clock, calls: Mutex::new(calls.into()) }
    }

    pub(super) async fn run(
        self: Arc<Self>,
        runner: Arc<dyn DynRunner>,
        call: ShardCall,
    ) -> ShardCallResult {
        let method = call.method_name();
        let span = tracing::info_span!("shard_call", worker = self.worker.0, method, shard = %call.shard());

        self.calls.lock().entry(method).or_default().running += 1;
        let started_at = (self.lease_clock)();
        let result = runner.run(call).instrument(span).await;
        let duration = (self.lease_clock)().since(started_at);

        let mut calls = self.calls.lock();
        let stats = calls.entry(method).or_default();
        stats.running -= 1;
        stats.ended += 1;
        stats.failed += u64::from(result.has_failed());
        stats.duration.record(duration);
        result
    }
}

/// Collects the status of a running worker from its parts.
pub(super) struct StatusReader {
    broker: BrokerHandle,
    broker_status: watch::Receiver<BrokerStatus>,
    metrics: MetricsReader<KafkaMetrics>,
    recorder: Arc<CallRecorder>,
}

impl StatusReader {
    pub(super) fn new(broker: &RunningBroker, recorder: Arc<CallRecorder>) -> StatusReader {
        StatusReader {
            broker: broker.handle(),
            broker_status: broker.status(),
            metrics: broker.metrics().clone(),
            recorder,
        }
    }

    pub(super) async fn read(&self) -> WorkerStatus {
        let quorum = self.metrics.read().await.map(|metrics| metrics.node.quorum);
        let is_running = quorum.is_some();

        // A worker that has stopped keeps its last metadata and lease, but its grants have ended.
        let id = self.broker.id();
        let image = self.broker.metadata().image;
        let shards = if is_running { ShardCounts::of(&image, id) } else { ShardCounts::default() };
        let broker = self.broker_status.borrow().clone();
        let lease_remaining = broker.lease_expires_at.map(|expires_at| match is_running {
            true => expires_at.since((self.recorder.lease_clock)()),
            false => Duration::ZERO,
        });

        WorkerStatus {
            is_running,
            has_session: is_running && broker.is_unfenced,
            is_leaving: is_running
                && image.broker(id).is_some_and(|broker| broker.in_controlled_shutdown),
            has_passed_trial: broker.has_passed_trial,
            ejection: image.worker_ejection(id).map(|ejection| ejection.cause),
            lease_remaining,
            since_controller_contact: quorum.and_then(|quorum| quorum.since_leader_response),
            shards,
            calls: self.recorder.calls.lock().clone(),
        }
    }
}

#[rustfmt::skip]
const WORKER_METRICS: &[MetricDefinition<WorkerStatus>] = &[
    MetricDefinition::new("–", "quorate_worker_running", Gauge, "1 until the worker has stopped, then 0.", Number(|s| f64::from(s.is_running))),
    MetricDefinition::new("–", "quorate_worker_ready", Gauge, "1 if the worker has a session, has passed its trial, and is neither ejected nor leaving.", Number(|s| f64::from(s.is_ready()))),
    MetricDefinition::new("–", "quorate_worker_has_session", Gauge, "1 if the worker is registered and not fenced, as far as it knows.", Number(|s| f64::from(s.has_session))),
    MetricDefinition::new("–", "quorate_worker_leaving", Gauge, "1 while the worker hands its shards over to leave.", Number(|s| f64::from(s.is_leaving))),
    MetricDefinition::new("–", "quorate_worker_lease_remaining_seconds", Gauge, "How long the lease is still valid; 0 if it has expired.", OptionalNumber(|s| s.lease_remaining.map(|rest| rest.as_secs_f64()))),
    MetricDefinition::new("–", "quorate_worker_controller_contact_age_seconds", Gauge, "Time since the active controller has last responded.", OptionalNumber(|s| s.since_controller_contact.map(|age| age.as_secs_f64()))),
    MetricDefinition::new("–", "quorate_worker_shards", Gauge, "Shards of the worker, by phase.", Samples(write_shards)),
    MetricDefinition::new("–", "quorate_worker_calls_running", Gauge, "Running calls of the owner, by method.", Samples(|s, text| write_calls(s, text, |calls| calls.running as f64))),
    MetricDefinition::new("–", "quorate_worker_call_failures_total", Counter, "Calls that have failed, panicked, timed out or were cancelled, by method.", Samples(|s, text| write_calls(s, text, |calls| calls.failed as f64))),
    MetricDefinition::new("–", "quorate_worker_call_duration_seconds", MetricKind::Histogram, "Duration of the calls that have ended, by method.", Samples(write_call_durations)),
];

fn write_shards(status: &WorkerStatus, text: &mut PrometheusText) {
    let ShardCounts { preparing, opening, open, closing } = status.shards;
    let phases =
        [("preparing", preparing), ("opening", opening), ("open", open), ("closing", closing)];
    for (phase, count) in phases {
        text.write_sample("", &[("phase", &phase)], count_to_f64(count));
    }
}

fn write_call_durations(status: &WorkerStatus, text: &mut PrometheusText) {
    for (method, stats) in &status.calls {
        text.write_histogram(&[("method", method)], &stats.duration);
    }
}

fn write_calls(status: &WorkerStatus, text: &mut PrometheusText, value: fn(&CallStats) -> f64) {
    for (method, stats) in &status.calls {
        text.write_sample("", &[("method", method)], value(stats));
    }
}
