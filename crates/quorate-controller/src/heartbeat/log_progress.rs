//! How far a worker must have applied the log to keep its session and its lease.
//!
//! A renewal of the lease waits only for the records that may have revoked something from the
//! worker. If the renewal waited for the whole log, a slow link or a slow commit would interrupt
//! the lease.
//!
//! The session needs more: each renewal makes the end of the log a *target*, which the worker must
//! have applied by its next heartbeat. On a slow link, one large topic makes all workers miss their
//! targets. Fencing them would only write more log, so a worker that is catching up is allowed more
//! time.
//!
//! That time ends when the worker lags by three session timeouts, receives nothing from the leader,
//! or has lost its lease. A worker that has lagged for half a session receives no further shards.

use std::time::Duration;

use quorate_types::{MonoTime, Offset};

/// A worker that lags by more session timeouts than this holds up its shards' moves for too long.
const MAX_LAG_SESSIONS: u32 = 3;

/// The progress of one worker since its first renewal by this controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogProgress {
    /// The end of the log when the worker last reached its target, and that time.
    target: Offset,
    target_time: MonoTime,
    /// When the log ended at the previous target.
    reached_time: MonoTime,
    /// An offset after the last revocation; `None` if there has been a revocation since the last
    /// renewal.
    revocation_end: Option<Offset>,
}

impl LogProgress {
    /// What earlier controllers have revoked is unknown, so the first renewal waits for the whole
    /// log.
    pub(super) fn new(log_end: Offset, now: MonoTime) -> LogProgress {
        LogProgress { target: log_end, target_time: now, reached_time: now, revocation_end: None }
    }

    /// Notes that a record may revoke something from the worker.
    pub(super) fn on_revocation(&mut self) {
        self.revocation_end = None;
    }

    /// Returns the offset that a renewal must wait for. `applied` is the worker's last applied
    /// offset.
    pub(super) fn renew(
        &mut self,
        applied: Option<Offset>,
        log_end: Offset,
        now: MonoTime,
    ) -> Offset {
        if self.has_reached_target(applied) {
            self.reached_time = std::mem::replace(&mut self.target_time, now);
            self.target = log_end;
        }
        *self.revocation_end.get_or_insert(log_end)
    }

    pub(super) fn has_reached_target(&self, applied: Option<Offset>) -> bool {
        applied.is_some_and(|applied| applied >= self.target - 1)
    }

    /// The time since the current target was set.
    pub(super) fn target_age(&self, now: MonoTime) -> Duration {
        now.since(self.target_time)
    }

    pub(super) fn is_lag_tolerable(&self, session_timeout: Duration, now: MonoTime) -> bool {
        now.since(self.reached_time) <= session_timeout.saturating_mul(MAX_LAG_SESSIONS)
    }
}
