//! Asks the event loop for its metrics at a bounded rate, and decides from the responses whether
//! the node is live and ready.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::metrics::Readiness;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::NodeReport;
use crate::node_handle::MetricsReader;

/// The time between two samples if nobody asks for metrics.
const MAX_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two samples however many clients ask.
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// An event loop that is silent for this long makes the node not ready. Its peers replace a leader
/// after that time.
pub(super) const MAX_READY_SILENCE: Duration = Duration::from_secs(2);

/// An event loop that is silent for this long hangs. A node loads its log and its snapshot in many
/// short rounds, so their size does not matter.
pub(super) const MAX_LIVE_SILENCE: Duration = Duration::from_secs(15);

/// How long a request waits for a new sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the node cannot serve a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unavailable {
    #[error("{0}")]
    Starting(String),
    #[error("{0}")]
    NotReady(Readiness),
    #[error("the event loop has not responded for {} s", .0.as_secs())]
    Silent(Duration),
    #[error("the node has stopped")]
    Stopped,
    #[error("the node is busy")]
    Busy,
    #[error("the response cannot be computed because of a panic, which is a bug")]
    Panicked,
}

/// A response of the event loop.
pub(super) struct Sample {
    requested_at: Instant,
    pub(super) report: Box<dyn NodeReport>,
}

/// What is known of the node.
pub(super) struct SampledState {
    /// `None` until the node has metrics.
    sample: Option<Arc<Sample>>,
    /// The time of the request that the event loop has not responded to.
    pub(super) pending_since: Option<Instant>,
    has_stopped: bool,
    starting_reason: String,
}

impl Default for SampledState {
    fn default() -> SampledState {
        SampledState {
            sample: None,
            pending_since: None,
            has_stopped: false,
            starting_reason: "the node is starting".to_owned(),
        }
    }
}

impl SampledState {
    /// Checks that the event loop has not ended, and responds within a limit.
    fn check_event_loop(&self, now: Instant, silence_max: Duration) -> Result<(), Unavailable> {
        if self.has_stopped {
            return Err(Unavailable::Stopped);
        }
        match self.pending_since.map(|since| now.duration_since(since)) {
            Some(silence) if silence >= silence_max => Err(Unavailable::Silent(silence)),
            _ => Ok(()),
        }
    }

    /// The last sample, unless it is outdated.
    fn recent_sample(&self, now: Instant) -> Result<Arc<Sample>, Unavailable> {
        self.check_event_loop(now, MAX_READY_SILENCE)?;
        self.sample.clone().ok_or_else(|| Unavailable::Starting(self.starting_reason.clone()))
    }

    /// Why the node is live. That never depends on peers, because a restart does not bring them
    /// back.
    pub(super) fn liveness(&self, now: Instant) -> Result<String, Unavailable> {
        self.check_event_loop(now, MAX_LIVE_SILENCE)?;
        Ok(match self.recent_sample(now) {
            Ok(_) => "the event loop runs".to_owned(),
            Err(reason) => reason.to_string(),
        })
    }

    /// Why the node is ready.
    pub(super) fn readiness(&self, now: Instant) -> Result<String, Unavailable> {
        let sample = self.recent_sample(now)?;
        let readiness = sample.report.node_metrics().quorum.readiness;
        if !readiness.is_ready() {
            return Err(Unavailable::NotReady(readiness));
        }
        Ok(readiness.to_string())
    }
}

/// Samples a node for all requests.
#[derive(Default)]
pub(super) struct Sampler {
    pub(super) state: watch::Sender<SampledState>,
    wants_sample: Notify,
}

impl Sampler {
    pub(super) fn set_starting(&self, reason: String) {
        self.state.send_modify(|state| state.starting_reason = reason);
    }

    /// Samples a node until it stops. At most one request is in the queue of its event loop.
    pub(super) async fn run<M, R: NodeReport>(
        &self,
        reader: MetricsReader<M>,
        into_report: impl Fn(M) -> R,
    ) {
        self.state.send_modify(|state| (state.sample, state.has_stopped) = (None, false));
        loop {
            let requested_at = Instant::now();
            self.state.send_modify(|state| state.pending_since = Some(requested_at));
            let Ok(metrics) = reader.request_metrics().await else {
                return self.state.send_modify(|state| state.has_stopped = true);
            };

            let sample = metrics.map(|metrics| {
                let report = Box::new(into_report(metrics));
                Arc::new(Sample { requested_at, report })
            });
            self.state.send_modify(|state| (state.sample, state.pending_since) = (sample, None));

            sleep(MIN_INTERVAL).await;
            let _ = timeout(MAX_INTERVAL - MIN_INTERVAL, self.wants_sample.notified()).await;
        }
    }

    /// A sample that is newer than this call, so that it has every change that was acknowledged
    /// before.
    pub(super) async fn next_sample(&self) -> Result<Arc<Sample>, Unavailable> {
        let called_at = Instant::now();
        let mut states = self.state.subscribe();
        states.borrow().recent_sample(called_at)?;
        self.wants_sample.notify_one();

        let is_final = |state: &SampledState| {
            state.has_stopped
                || state.sample.as_ref().is_none_or(|sample| sample.requested_at >= called_at)
        };
        match timeout(SAMPLE_TIMEOUT, states.wait_for(is_final)).await {
            Ok(Ok(state)) => state.recent_sample(Instant::now()),
            _ => Err(Unavailable::Busy),
        }
    }
}
