//! Notices a call of the storage that does not return.
//!
//! Heartbeats go on while the storage hangs, so the controller would keep electing a broker that
//! can take no role. Only a single call counts: a job with many calls may rightly take long.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_types::MonoTime;

pub(super) const HANG_TIME: Duration = Duration::from_secs(30);

/// Counts the calls that jobs have begun. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(super) struct CallCounter(Arc<AtomicU64>);

impl CallCounter {
    pub(super) fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(super) struct HangDetector {
    calls: CallCounter,
    seen_calls: u64,
    last_progress: MonoTime,
}

impl HangDetector {
    /// The counter for a new job, whose start counts as progress.
    pub(super) fn on_job_started(&self) -> CallCounter {
        self.calls.count();
        self.calls.clone()
    }

    /// Returns whether the storage hangs. `is_busy` says whether it runs a job that should be
    /// quick.
    pub(super) fn tick(&mut self, now: MonoTime, is_busy: bool) -> bool {
        let calls = self.calls.0.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.seen_calls, calls) != calls || !is_busy {
            self.last_progress = now;
        }
        now.since(self.last_progress) >= HANG_TIME
    }
}
