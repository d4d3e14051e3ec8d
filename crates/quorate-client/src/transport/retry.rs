//! Retries an operation while a cluster starts, elects a leader, or cannot be reached.

use std::time::Duration;

use quorate_types::{Backoff, MonoTime, Rng};
use tokio::time::Instant;

/// The pause after the first failure. It doubles with each further one.
const BACKOFF_INITIAL: Duration = Duration::from_millis(50);

/// How long and how often an operation is retried. The operation must be idempotent.
///
/// ```
/// use std::time::Duration;
/// use quorate_client::RetryPolicy;
///
/// let policy = RetryPolicy::new(Duration::from_secs(10), Duration::from_millis(100));
/// let mut results = [Err("no leader"), Ok(7)].into_iter();
/// assert_eq!(policy.run_blocking(|| results.next().unwrap(), Result::is_err), Ok(7));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    time_limit: Duration,
    max_backoff: Duration,
}

impl RetryPolicy {
    /// No attempt begins after `time_limit`, which may be [`Duration::MAX`]. The pauses grow to
    /// about `max_backoff`.
    pub const fn new(time_limit: Duration, max_backoff: Duration) -> RetryPolicy {
        RetryPolicy { time_limit, max_backoff }
    }

    /// Returns the first result that is not transient, or the last result. A running attempt is
    /// never interrupted.
    pub async fn run<F: Future>(
        self,
        mut attempt: impl FnMut() -> F,
        mut is_transient: impl FnMut(&F::Output) -> bool,
    ) -> F::Output {
        let mut pauses = self.pauses();
        loop {
            let pause = {
                let result = attempt().await;
                match is_transient(&result).then(&mut pauses).flatten() {
                    Some(pause) => pause,
                    None => return result,
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Like [`run`](Self::run), but for programs without `async`.
    #[allow(clippy::disallowed_methods, reason = "the caller has chosen to block")]
    pub fn run_blocking<T>(
        self,
        mut attempt: impl FnMut() -> T,
        mut is_transient: impl FnMut(&T) -> bool,
    ) -> T {
        let mut pauses = self.pauses();
        loop {
            let result = attempt();
            match is_transient(&result).then(&mut pauses).flatten() {
                Some(pause) => std::thread::sleep(pause),
                None => return result,
            }
        }
    }

    /// Returns the pause after each failure, or `None` if the time would be over after it.
    fn pauses(self) -> impl FnMut() -> Option<Duration> {
        let started_at = Instant::now();
        let mut backoff = Backoff::new(BACKOFF_INITIAL, self.max_backoff);

        // The jitter keeps the clients of a failed leader from returning all at once.
        let mut rng = Rng::new(getrandom::u64().unwrap_or_default());
        move || {
            backoff.on_failure_with_jitter(MonoTime::ZERO, &mut rng);
            let pause = backoff.retry_at().since(MonoTime::ZERO);
            (started_at.elapsed() + pause <= self.time_limit).then_some(pause)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_result_is_returned_when_the_time_is_over() {
        let policy = RetryPolicy::new(Duration::from_millis(50), Duration::from_millis(10));
        let mut count = 0;
        let attempt = || {
            count += 1;
            std::future::ready(count)
        };
        let last = policy.run(attempt, |_| true).await;
        assert!(last == count && count <= 7, "{last} of {count}");
    }
}
