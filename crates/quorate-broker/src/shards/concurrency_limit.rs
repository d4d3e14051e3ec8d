//! Limits how many calls to its shard owner a worker runs concurrently.
//!
//! Calls that share a slow disk all finish late. If they time out together and are retried
//! together, none ever finishes. So the limit adapts, like a congestion window:
//!
//! | Event | The limit |
//! |---|---|
//! | a call times out while other calls run | becomes a quarter of the number of running calls |
//! | a call times out alone | returns to the maximum, because concurrency was not the cause |
//! | a call succeeds within a third of its timeout | grows by one, so that it doubles with each round of calls |
//!
//! If no call succeeds, the worker releases its queued shards to other workers.

use std::time::Duration;

use quorate_types::MonoTime;

#[derive(Debug)]
pub(super) struct ConcurrencyLimit {
    current: usize,
    max: usize,
    /// The calls that had started before the last timeout say nothing about the present limit.
    last_timeout: Option<MonoTime>,
    last_success: Option<MonoTime>,
    /// The number of consecutive rounds of calls that have timed out without any successful call.
    fruitless_rounds: u32,
}

impl ConcurrencyLimit {
    pub(super) fn new(max: usize) -> ConcurrencyLimit {
        let max = max.max(1);
        ConcurrencyLimit {
            current: max,
            max,
            last_timeout: None,
            last_success: None,
            fruitless_rounds: 0,
        }
    }

    pub(super) fn current(&self) -> usize {
        self.current
    }

    pub(super) fn max(&self) -> usize {
        self.max
    }

    pub(super) fn on_success(&mut self, now: MonoTime, started_at: MonoTime, timeout: Duration) {
        self.last_success = Some(now);
        self.fruitless_rounds = 0;

        if now.since(started_at) < timeout / 3 {
            self.current = self.max.min(self.current + 1);
        }
    }

    /// Handles the timeout of a call that started at `started_at`, and is one of `running_count`
    /// running calls. For the first timeout of a round, returns the number of consecutive rounds
    /// without a success. For later timeouts of that round, returns zero.
    pub(super) fn on_timeout(
        &mut self,
        now: MonoTime,
        started_at: MonoTime,
        running_count: usize,
    ) -> u32 {
        if self.last_timeout.is_some_and(|last| started_at < last) {
            return 0;
        }

        self.last_timeout = Some(now);
        let is_alone = running_count.min(self.current) <= 1;
        self.current = if is_alone { self.max } else { running_count.div_ceil(4) };

        if self.last_success.is_none_or(|last| last <= started_at) {
            self.fruitless_rounds = self.fruitless_rounds.saturating_add(1);
        }
        self.fruitless_rounds
    }
}
