//! The recent attempts to serve one shard.
//!
//! A failure can be the shard's, the worker's, or that of the whole storage. Only a comparison
//! tells them apart:
//!
//! 1. The shard goes to another worker: at once after its first failure, and then with exponential
//!    backoff.
//! 2. Only the failure of a healthy shard counts against a worker at once. So a corrupt shard
//!    counts once, against one worker.
//! 3. When the shard settles on a worker where it has not failed, its failures are *confirmed*.

use std::time::Duration;

use quorate_types::{MonoTime, NodeId, Rng};

use super::FAILURE_MEMORY;

/// The backoff after the second failure. It doubles with each further failure.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The limit of the backoff. It is low, because shards stay unavailable for up to this long after
/// an outage of the storage has ended.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

const MAX_REMEMBERED_FAILURES: usize = 16;

/// A failure that is confirmed if another worker can serve the shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnconfirmedFailure {
    pub(crate) worker: NodeId,
    /// Whether the failure has already counted against the worker.
    pub(crate) is_counted: bool,
}

/// The recent failures of a shard. They are kept for a while after the shard has opened, because
/// read-only storage lets every `open` succeed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShardHealth {
    /// The first and the last failure since the shard was last served.
    failing: Option<(MonoTime, MonoTime)>,
    failure_count: u32,
    retry_time: MonoTime,
    failed_on: Vec<NodeId>,
    unconfirmed: Vec<UnconfirmedFailure>,
    has_lost_target: bool,
}

impl ShardHealth {
    /// A call has failed on `worker`. `is_new_attempt` says that it was an `open` or a trial.
    /// Returns whether the failure counts against the worker now.
    pub(crate) fn on_failure(
        &mut self,
        worker: NodeId,
        is_new_attempt: bool,
        now: MonoTime,
        rng: &mut Rng,
    ) -> bool {
        // A broken shard can fail some time after each `open`, on every worker. Only the first of
        // these failures counts.
        let is_counted = self.failing.is_none() && (is_new_attempt || self.failed_on.is_empty());
        if is_counted || !self.failed_on.contains(&worker) {
            push_bounded(&mut self.unconfirmed, UnconfirmedFailure { worker, is_counted });
        }
        push_bounded(&mut self.failed_on, worker);
        self.failing = Some((self.failing.map_or(now, |(first, _)| first), now));

        // A shard that was served until it moved must not wait out the backoff of earlier moves.
        self.failure_count = if is_counted { 1 } else { self.failure_count.saturating_add(1) };

        // Shards that have overloaded a disk together must not return together.
        let delay = retry_delay(self.failure_count);
        self.retry_time = now + rng.duration(delay * 3 / 4, delay);
        is_counted
    }

    /// `worker` serves the shard without failing. Returns the failures that this confirms.
    pub(crate) fn on_served(&mut self, worker: NodeId) -> Vec<UnconfirmedFailure> {
        self.failing = None;
        let failures = std::mem::take(&mut self.unconfirmed);
        if self.failed_on.contains(&worker) { Vec::new() } else { failures }
    }

    /// The shard no longer avoids the workers on which it has failed. The backoff starts again,
    /// because the shard may have to try each of those workers once more.
    pub(crate) fn forget_workers(&mut self) {
        self.failure_count = 0;
        self.failed_on.clear();
        self.unconfirmed.clear();
    }

    /// A worker has crashed while it prepared the shard.
    pub(crate) fn on_target_lost(&mut self, now: MonoTime) {
        self.has_lost_target = true;
        self.delay_until(now);
    }

    pub(crate) fn delay_until(&mut self, time: MonoTime) {
        self.retry_time = self.retry_time.max(time);
    }

    pub(crate) fn is_due(&self, now: MonoTime) -> bool {
        now >= self.retry_time
    }

    pub(crate) fn due_since(&self) -> MonoTime {
        self.retry_time
    }

    /// Whether a drain may move the shard again. If it moved before it has settled, its failures
    /// would never be confirmed.
    pub(crate) fn can_move(&self, now: MonoTime) -> bool {
        self.failing.is_none() && self.is_due(now)
    }

    /// Whether a drain must move the shard without a warm-up, because the warm-up could crash one
    /// worker after another.
    pub(crate) fn has_lost_target(&self) -> bool {
        self.has_lost_target
    }

    /// The first and the last failure since the shard was last served.
    pub(crate) fn failure_times(&self) -> Option<(MonoTime, MonoTime)> {
        self.failing
    }

    pub(crate) fn has_failed_after(&self, time: MonoTime) -> bool {
        self.failing.is_some_and(|(_, last)| last > time)
    }

    pub(crate) fn failure_count(&self) -> u32 {
        self.failure_count
    }

    /// The worker of each recent failure, in their order.
    pub(crate) fn failed_on(&self) -> &[NodeId] {
        &self.failed_on
    }

    pub(crate) fn is_outdated(&self, now: MonoTime) -> bool {
        now.since(self.retry_time) > FAILURE_MEMORY
    }
}

fn retry_delay(failure_count: u32) -> Duration {
    let Some(doublings) = failure_count.checked_sub(2) else {
        return Duration::ZERO;
    };
    FIRST_RETRY_DELAY.saturating_mul(2u32.saturating_pow(doublings)).min(MAX_RETRY_DELAY)
}

fn push_bounded<T>(list: &mut Vec<T>, item: T) {
    if list.len() >= MAX_REMEMBERED_FAILURES {
        list.remove(0);
    }
    list.push(item);
}
