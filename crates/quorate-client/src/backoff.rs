//! The back-off between metadata requests.
//!
//! There are two back-offs, and the longer one applies. One grows with consecutive failures. The
//! other one grows with consecutive responses without changes, so a client that gets the same
//! outdated leader several times does not overload the cluster. Both double from 100 ms to 1 s,
//! with a jitter of ±20 %.

use std::time::Duration;

use quorate_types::{Backoff, MonoTime, Rng};

#[derive(Debug, Clone)]
pub(crate) struct RefreshBackoff {
    failures: Backoff,
    unchanged_responses: Backoff,
}

impl RefreshBackoff {
    pub(crate) fn new(initial: Duration, max: Duration) -> RefreshBackoff {
        let backoff = Backoff::new(initial, max);
        RefreshBackoff { failures: backoff.clone(), unchanged_responses: backoff }
    }

    /// A request failed, or its response was invalid.
    pub(crate) fn on_failure(&mut self, now: MonoTime, rng: &mut Rng) {
        self.failures.on_failure_with_jitter(now, rng);
        self.unchanged_responses.reset();
    }

    /// A response was received. `has_changes` tells whether it changed the metadata.
    pub(crate) fn on_response(&mut self, now: MonoTime, has_changes: bool, rng: &mut Rng) {
        // As in Kafka's client, the initial delay also follows a success.
        self.failures.reset();
        self.failures.on_failure_with_jitter(now, rng);
        self.failures.on_success();

        if has_changes {
            self.unchanged_responses.reset();
        } else {
            self.unchanged_responses.on_failure_with_jitter(now, rng);
        }
    }

    /// Metadata is needed that was not requested before. Only failures delay the request.
    pub(crate) fn reset_unless_failing(&mut self) {
        self.unchanged_responses.reset();
        if self.failures.failures() == 0 {
            self.failures.reset();
        }
    }

    /// The earliest time of the next request.
    pub(crate) fn next_request_at(&self) -> MonoTime {
        self.failures.retry_at().max(self.unchanged_responses.retry_at())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delay_ms(backoff: &RefreshBackoff, now: MonoTime) -> u128 {
        backoff.next_request_at().since(now).as_millis()
    }

    #[test]
    fn failures_and_unchanged_responses_double_the_backoff_and_changes_reset_it() {
        let mut rng = Rng::new(1);
        let mut backoff = RefreshBackoff::new(Duration::from_millis(100), Duration::from_secs(1));
        let now = MonoTime(7_000_000);
        for expected in [100, 200, 400, 800, 1000, 1000] {
            backoff.on_failure(now, &mut rng);
            let delay = delay_ms(&backoff, now);
            assert!((expected * 8 / 10..=expected * 12 / 10).contains(&delay), "{delay}");
        }
        for expected in [100, 200, 400, 800, 1000] {
            backoff.on_response(now, false, &mut rng);
            let delay = delay_ms(&backoff, now);
            assert!((expected * 8 / 10..=expected * 12 / 10).contains(&delay), "{delay}");
        }
        backoff.on_response(now, true, &mut rng);
        assert!((80..=120).contains(&delay_ms(&backoff, now)));
        backoff.reset_unless_failing();
        assert_eq!(backoff.next_request_at(), MonoTime::ZERO);
    }

    #[test]
    fn a_new_topic_does_not_reset_the_backoff_after_failures() {
        let mut rng = Rng::new(1);
        let mut backoff = RefreshBackoff::new(Duration::from_millis(100), Duration::from_secs(1));
        backoff.on_failure(MonoTime::ZERO, &mut rng);
        backoff.reset_unless_failing();
        assert!(backoff.next_request_at() >= MonoTime(80_000));
    }
}
