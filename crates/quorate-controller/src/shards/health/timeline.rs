//! Notices that the cause of a series of crashes may have ended.
//!
//! A bad release makes suspects of healthy shards. After the rollback, these shards should return
//! quickly and without an operator, so the controller watches for two signs:
//!
//! - **The crashes have stopped** if no worker has crashed for [`CRASH_FREE_TIME`]. The suspects
//!   then open as a group.
//! - **The conditions have changed** if a shard settles that had failed a test, or if a new process
//!   becomes proven. The restart of a process that a shard has crashed does not count. Quarantines
//!   then end early, and isolated shards without a failed test rejoin the group.

use std::time::Duration;

use quorate_types::{MonoTime, WallTime};

use super::suspect::{CrashHistory, Suspicion};
use super::{FAILURE_MEMORY, SETTLE_TIME};

/// After this time without a crash, the suspects open as a group. A shorter time speeds up the
/// recovery from a bad release, but risks more crashes while the cause persists.
const CRASH_FREE_TIME: Duration = Duration::from_secs(10);

/// A repeated quarantine ignores changed conditions during this fraction of its length: 19 s, 38 s,
/// and so on.
const COOLDOWN_DIVISOR: u32 = 64;

/// The crashes of the whole cluster in which shards were involved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CrashTimeline {
    /// When the first and the last worker of the latest series have died.
    deaths: Option<(MonoTime, MonoTime)>,
    /// When the last crash was noticed.
    last_crash: MonoTime,
    /// When the conditions last changed, which makes earlier evidence outdated. Quarantines use the
    /// wall clock, which drifts against the monotonic clock, so the time is stored for both clocks.
    last_change: Option<(MonoTime, WallTime)>,
}

impl CrashTimeline {
    /// The crashes that earlier controllers have seen may have lasted until `now`.
    pub(crate) fn new(now: MonoTime) -> CrashTimeline {
        CrashTimeline { deaths: None, last_crash: now, last_change: None }
    }

    /// `died_at` is the worker's last heartbeat.
    pub(crate) fn on_crash(&mut self, died_at: MonoTime, now: MonoTime) {
        let series = self.deaths.filter(|_| now.since(self.last_crash) <= FAILURE_MEMORY);
        let (first, last) = series.unwrap_or((died_at, died_at));
        self.deaths = Some((first, last.max(died_at)));
        self.last_crash = now;
    }

    pub(crate) fn on_settled(&mut self, history: CrashHistory, now: MonoTime, wall: WallTime) {
        // If workers are still crashing, nothing has changed: the shard only found a better worker.
        if history.failed_tests() > 0 && now.since(self.last_crash) >= SETTLE_TIME {
            self.last_change = Some((now, wall));
        }
    }

    /// A new process, which may have a new release or more memory, has settled its first shard.
    pub(crate) fn on_new_worker(&mut self, started_at: MonoTime, wall: WallTime) {
        self.last_change = self.last_change.max(Some((started_at, wall)));
    }

    pub(crate) fn first_death(&self) -> Option<MonoTime> {
        self.deaths.map(|(first, _)| first)
    }

    pub(crate) fn time_since_crash(&self, now: MonoTime) -> Duration {
        now.since(self.last_crash)
    }

    /// Whether the crashes have stopped. Workers that are waiting for their restart cannot crash,
    /// so the time without a crash counts only up to `proven_age`, the age of the oldest proven
    /// process.
    pub(crate) fn have_crashes_stopped(&self, proven_age: Duration, now: MonoTime) -> bool {
        self.time_since_crash(now).min(proven_age) >= CRASH_FREE_TIME
    }

    /// Whether a shard opens with the others when the crashes have stopped. A group that has
    /// crashed before gets another attempt only under new conditions, for example with more
    /// workers.
    pub(crate) fn admits_to_group(&self, history: CrashHistory) -> bool {
        let has_changed = self.last_change.map(|(at, _)| at) > self.deaths.map(|(_, last)| last);
        history.suspicion() <= Suspicion::Suspect || (has_changed && history.failed_tests() == 0)
    }

    /// Whether a quarantine that would last until `end` ends now. `is_flaky` says that the worker
    /// of the last test has since crashed without the shard.
    pub(crate) fn ends_quarantine(
        &self,
        history: CrashHistory,
        end: WallTime,
        is_flaky: bool,
        now: WallTime,
    ) -> bool {
        let length = history.quarantine_length();

        // Without the cooldown, each new worker of a rollout would cause another test and crash.
        let is_first = history.quarantine_count() <= 1;
        let cooldown = if is_first { Duration::ZERO } else { length / COOLDOWN_DIVISOR };
        let cooldown_end = WallTime(end.0.saturating_sub((length - cooldown).as_millis() as i64));
        let is_outdated = self.last_change.is_some_and(|(_, at)| at > cooldown_end);
        now >= end || is_outdated || (is_first && is_flaky)
    }
}
