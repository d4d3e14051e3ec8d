//! Exponential backoff.

use std::time::Duration;

use crate::{MonoTime, Rng};

/// The maximum deviation of a delay with jitter, in percent. It is Kafka's (KIP-580).
const JITTER_PERCENT: u64 = 20;

/// The time of the next attempt after failures. The delay doubles with each consecutive failure.
///
/// ```
/// use std::time::Duration;
///
/// use quorate_types::{Backoff, MonoTime};
///
/// let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// backoff.on_failure(MonoTime::ZERO);
/// backoff.on_failure(MonoTime::ZERO);
/// assert_eq!(backoff.retry_at(), MonoTime::ZERO + Duration::from_millis(200));
/// ```
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    failures: u32,
    retry_at: MonoTime,
}

impl Backoff {
    /// A delay of `initial` after the first failure, and of at most `max` before jitter.
    pub fn new(initial: Duration, max: Duration) -> Backoff {
        Backoff { initial, max, failures: 0, retry_at: MonoTime::ZERO }
    }

    /// Counts a failure, and delays the next attempt.
    pub fn on_failure(&mut self, now: MonoTime) {
        self.retry_at = now + self.next_delay();
    }

    /// Like [`on_failure`](Self::on_failure), but with a delay that deviates by up to 20 %. Many
    /// clients that fail together then do not retry together.
    pub fn on_failure_with_jitter(&mut self, now: MonoTime, rng: &mut Rng) {
        let percent = 100 - JITTER_PERCENT + rng.below(2 * JITTER_PERCENT + 1);
        let micros = u64::try_from(self.next_delay().as_micros()).unwrap_or(u64::MAX);
        self.retry_at = now + Duration::from_micros(micros.saturating_mul(percent) / 100);
    }

    /// Forgets the failures, so the next failure causes the initial delay. A delay that has begun
    /// still lasts.
    pub fn on_success(&mut self) {
        self.failures = 0;
    }

    /// Forgets the failures, and ends the delay.
    pub fn reset(&mut self) {
        *self = Backoff::new(self.initial, self.max);
    }

    /// The number of consecutive failures.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// The earliest time of the next attempt.
    pub fn retry_at(&self) -> MonoTime {
        self.retry_at
    }

    /// Counts a failure and returns its delay, for a caller that schedules the next attempt itself.
    pub fn next_delay(&mut self) -> Duration {
        let factor = 1_u32.checked_shl(self.failures).unwrap_or(u32::MAX);
        self.failures = self.failures.saturating_add(1);
        self.initial.saturating_mul(factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_until_a_success() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
        assert_eq!(backoff.retry_at(), MonoTime::ZERO);
        let now = MonoTime(5_000_000);
        let mut next_delay = || {
            backoff.on_failure(now);
            backoff.retry_at().since(now).as_millis()
        };
        let delays: Vec<u128> = (0..40).map(|_| next_delay()).collect();
        assert_eq!(delays[..8], [100, 200, 400, 800, 1600, 3200, 6400, 10_000]);
        assert!(delays[8..].iter().all(|delay| *delay == 10_000));
        backoff.on_success();
        backoff.on_failure(now);
        assert_eq!(backoff.retry_at(), now + Duration::from_millis(100));
    }
}
