//! The body of a response that is computed only on request, on a thread that may block, and once
//! for all requests that wait for it.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::NodeReport;
use super::sampler::{Sampler, Unavailable};

/// How long a request waits for a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(8);

/// Further requests get the last body. Otherwise a flood would fill all connections with waiting
/// requests, and each new one would reset an older one.
pub(super) const MAX_WAITING_REQUESTS: usize = 32;

/// `None` if the node has no such body.
type BodyResult = Result<Option<Bytes>, Unavailable>;

#[derive(Default)]
pub(super) struct SharedBody {
    /// The last body, and the latest time of a request that it is new enough for.
    last: watch::Sender<Option<(BodyResult, Instant)>>,
    /// The time of the latest request.
    requested_at: parking_lot::Mutex<Option<Instant>>,
    has_request: Notify,
}

impl SharedBody {
    /// Waits for a body that is new enough, unless too many requests do.
    pub(super) async fn get(&self) -> BodyResult {
        let now = Instant::now();
        let mut bodies = self.last.subscribe();
        *self.requested_at.lock() = Some(now);
        self.has_request.notify_one();

        if self.last.receiver_count() > MAX_WAITING_REQUESTS
            && let Some((body, _)) = &*bodies.borrow()
        {
            return body.clone();
        }

        let new_enough = bodies.wait_for(|last| last.as_ref().is_some_and(|(_, end)| now <= *end));
        let last = timeout(BODY_TIMEOUT, new_enough).await.ok().and_then(|last| last.ok()?.clone());
        last.map_or(Err(Unavailable::Busy), |(body, _)| body)
    }

    /// Computes one body at a time, however many requests wait or give up. A body shows the node as
    /// it was at most `age_max` before the request.
    pub(super) async fn run(
        &self,
        sampler: &Sampler,
        age_max: Duration,
        compute: impl Fn(&dyn NodeReport) -> Option<String> + Clone + Send + 'static,
    ) {
        let mut valid_until = None;
        loop {
            self.has_request.notified().await;
            if *self.requested_at.lock() <= valid_until {
                continue;
            }

            let end = Instant::now() + age_max;
            let body = compute_body(sampler, compute.clone()).await;
            self.last.send_replace(Some((body, end)));
            valid_until = Some(end);
        }
    }
}

async fn compute_body(
    sampler: &Sampler,
    compute: impl Fn(&dyn NodeReport) -> Option<String> + Send + 'static,
) -> BodyResult {
    let sample = sampler.next_sample().await?;
    match tokio::task::spawn_blocking(move || compute(&*sample.report)).await {
        Ok(body) => Ok(body.map(Bytes::from)),
        // The panic was printed already.
        Err(_) => Err(Unavailable::Panicked),
    }
}
