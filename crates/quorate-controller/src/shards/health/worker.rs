//! The circuit breaker of a worker.
//!
//! A worker with broken storage still sends heartbeats. It keeps losing its shards, so it looks
//! like the best place for more. The controller therefore starts each worker with a single shard,
//! its *trial*, and trusts the worker only when a shard has settled there.
//!
//! | From | Event | To |
//! |---|---|---|
//! | | it registers | probing |
//! | any | a shard settles that was opened after its last failure | trusted |
//! | probing, trusted | its trial fails, or [`MAX_FAILURES`] healthy shards fail | suspended |
//! | suspended | the suspension ends | probing |
//!
//! The state is only a preference in placement, so the worker's own failures are enough to change
//! the state. An *ejection* reports the worker as broken, so it also requires that another worker
//! serves a shard that has failed here.

use std::time::Duration;

use quorate_metadata::shards::{EjectionCause, WorkerEjection};
use quorate_types::MonoTime;

use super::{FAILURE_MEMORY, SETTLE_TIME};

/// This many failures in a row suspend a worker.
const MAX_FAILURES: u32 = 3;

/// The length of a suspension. It is doubled for an ejected worker, because each trial can make a
/// shard unavailable for the whole timeout of `open`.
const SUSPENSION: Duration = Duration::from_secs(30);

/// A worker ranks as suspended while it has shards to open and has opened none for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The stall timeout for a probing worker's first `open`, for which other shards are waiting.
const FIRST_OPEN_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Each shard that a probing worker opens lets it receive this many more, as in TCP's slow start.
const WINDOW_GROWTH: usize = 4;

/// How far the controller trusts a worker, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkerRank {
    /// The worker has served a shard for several seconds.
    Trusted,
    /// The worker is new, or its suspension has ended. It receives shards gradually.
    Probing,
    /// Shards have just failed on the worker, or are slow to open there. The cause may be
    /// elsewhere.
    Suspended,
    /// The worker is [ejected](quorate_metadata::MetadataImage::worker_ejection).
    Ejected,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Breaker {
    Probing { opening: usize, opened: usize },
    Trusted,
    Suspended { since: MonoTime },
}

/// A call that hangs fails only after its timeout, so the controller watches the progress too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Idle,
    Waiting { since: MonoTime },
    Stalled,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lease {
    Unknown,
    Held,
    /// The lease was missing for a whole session timeout, and has not been reported since.
    Lost,
}

/// The health of one registration of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WorkerHealth {
    breaker: Breaker,
    progress: Progress,
    failure_count: u32,
    last_failure: Option<MonoTime>,
    /// When a shard that was failing already has last failed here too, while the worker was not
    /// trusted.
    last_shared_failure: Option<MonoTime>,
    /// Whether the worker has opened no shard since its last failure.
    has_failed_last: bool,
    /// The error for which the worker is ejected.
    confirmed_failure: Option<String>,
    lease: Lease,
    lacks_lease_since: Option<MonoTime>,
}

impl Default for WorkerHealth {
    fn default() -> WorkerHealth {
        WorkerHealth {
            breaker: Breaker::Probing { opening: 0, opened: 0 },
            progress: Progress::Idle,
            failure_count: 0,
            last_failure: None,
            last_shared_failure: None,
            has_failed_last: false,
            confirmed_failure: None,
            lease: Lease::Unknown,
            lacks_lease_since: None,
        }
    }
}

/// Observations.
impl WorkerHealth {
    /// Continues an ejection that an earlier controller has recorded.
    pub(crate) fn restore(&mut self, ejection: WorkerEjection, now: MonoTime) {
        match ejection.cause {
            EjectionCause::FailedShards => {
                self.confirmed_failure = Some(ejection.reason);
                self.on_failure(true, now);
            }
            EjectionCause::NoLease => self.lease = Lease::Lost,
            _ => {}
        }
    }

    /// The worker has received a shard to open.
    pub(crate) fn on_assigned(&mut self, now: MonoTime) {
        if let Breaker::Probing { opening, .. } = &mut self.breaker {
            *opening += 1;
        }
        self.expect_progress(now);
    }

    /// The worker has something to open, or a trial to prepare.
    pub(crate) fn expect_progress(&mut self, now: MonoTime) {
        if self.progress == Progress::Idle {
            self.progress = Progress::Waiting { since: now };
        }
    }

    pub(crate) fn on_open_ended(&mut self, is_open: bool, now: MonoTime) {
        if let Breaker::Probing { opening, opened } = &mut self.breaker {
            *opening = opening.saturating_sub(1);
            *opened += usize::from(is_open);
        }
        if is_open {
            self.has_failed_last = false;
            self.progress = Progress::Waiting { since: now };
        }
    }

    pub(crate) fn on_settled(&mut self, opened_at: MonoTime) {
        if self.breaker != Breaker::Trusted && self.last_failure < Some(opened_at) {
            self.breaker = Breaker::Trusted;
            self.failure_count = 0;
            self.confirmed_failure = None;
        }
    }

    /// A shard that was healthy has failed on the worker.
    pub(crate) fn on_failure(&mut self, is_trial: bool, now: MonoTime) {
        let is_outdated = self.last_failure.is_some_and(|last| now.since(last) > FAILURE_MEMORY);
        if is_outdated && self.breaker == Breaker::Trusted {
            self.failure_count = 0;
        }
        let added = if is_trial { MAX_FAILURES } else { 1 };
        self.failure_count = self.failure_count.saturating_add(added);
        self.last_failure = Some(now);
        self.has_failed_last = true;

        // Failures of the worker's remaining shards do not extend a suspension. Otherwise the
        // worker might never receive a trial.
        if self.was_suspended() && !matches!(self.breaker, Breaker::Suspended { .. }) {
            self.breaker = Breaker::Suspended { since: now };
        }
    }

    /// A shard that was failing elsewhere has failed here too, which does not count against the
    /// worker. But a process that starts during an outage sees only such failures, and its later
    /// success must not confirm the failures of other workers.
    pub(crate) fn on_shared_failure(&mut self, now: MonoTime) {
        if self.breaker != Breaker::Trusted {
            self.last_shared_failure = Some(now);
            self.has_failed_last = true;
        }
    }

    /// Another worker serves a shard that has failed here.
    pub(crate) fn on_failure_confirmed(&mut self, reason: String) {
        if self.was_suspended() {
            assert_ne!(self.breaker, Breaker::Trusted, "a trusted worker has few failures");
            self.confirmed_failure.get_or_insert(reason);
        }
    }

    pub(crate) fn end_unconfirmed_suspension(&mut self) {
        if matches!(self.breaker, Breaker::Suspended { .. }) && self.confirmed_failure.is_none() {
            self.breaker = Breaker::Probing { opening: 0, opened: 0 };
        }
    }

    /// Ends an ejection for failed shards, because no shard is available for a trial. Such an
    /// ejection could never end, and protects no shard.
    pub(crate) fn on_trial_impossible(&mut self) {
        self.confirmed_failure = None;
    }

    /// Handles what a heartbeat says about the lease. `session` is the session timeout, or `None`
    /// while the worker is fenced. Returns whether the lease has been missing for a whole session.
    pub(crate) fn on_lease_report(
        &mut self,
        has_lease: bool,
        session: Option<Duration>,
        now: MonoTime,
    ) -> bool {
        let since = self.lacks_lease_since.unwrap_or(now);
        self.lacks_lease_since = (!has_lease && session.is_some()).then_some(since);
        let is_overdue = !has_lease && session.is_some_and(|timeout| now.since(since) > timeout);

        if has_lease {
            self.lease = Lease::Held;
        } else if is_overdue {
            self.lease = Lease::Lost;
        } else if self.lease == Lease::Held {
            self.lease = Lease::Unknown;
        }
        is_overdue
    }

    /// Advances the timers. `is_busy` scans the worker's shards, so it is called rarely.
    pub(crate) fn on_tick(&mut self, now: MonoTime, is_busy: impl FnOnce() -> bool) {
        let suspension = self.doubled_if_ejected(SUSPENSION);
        if matches!(self.breaker, Breaker::Suspended { since } if now.since(since) >= suspension) {
            self.breaker = Breaker::Probing { opening: 0, opened: 0 };
        }

        let limit = if self.has_opened_shard() { STALL_TIMEOUT } else { FIRST_OPEN_STALL_TIMEOUT };
        match self.progress {
            Progress::Idle => {}
            Progress::Waiting { since } if now.since(since) < limit => {}
            _ if is_busy() => self.progress = Progress::Stalled,
            _ => {
                self.progress = Progress::Idle;
                if let Breaker::Probing { opening, .. } = &mut self.breaker {
                    *opening = 0;
                }
            }
        }
    }
}

/// Decisions.
impl WorkerHealth {
    /// The worker's rank, ignoring any ejection.
    pub(crate) fn rank(&self) -> WorkerRank {
        match self.breaker {
            _ if self.is_stalled() => WorkerRank::Suspended,
            Breaker::Probing { .. } => WorkerRank::Probing,
            Breaker::Trusted => WorkerRank::Trusted,
            Breaker::Suspended { .. } => WorkerRank::Suspended,
        }
    }

    /// The rank to use when promising that the worker can take shards over. The end of a suspension
    /// only allows another attempt, and does not show that the worker is repaired.
    pub(crate) fn strict_rank(&self) -> WorkerRank {
        if self.has_failed_last { WorkerRank::Suspended } else { self.rank() }
    }

    /// Whether the worker has shards to open, and has opened none within the stall timeout.
    pub(crate) fn is_stalled(&self) -> bool {
        self.progress == Progress::Stalled
    }

    /// Whether the worker has opened a shard since it began probing.
    pub(crate) fn has_opened_shard(&self) -> bool {
        matches!(self.breaker, Breaker::Trusted | Breaker::Probing { opened: 1.., .. })
    }

    /// Whether the worker was suspended, and has not settled a shard since.
    pub(crate) fn was_suspended(&self) -> bool {
        self.failure_count >= MAX_FAILURES
    }

    /// How many more unowned shards the worker may receive now, even if better workers exist.
    pub(crate) fn window(&self) -> usize {
        match self.breaker {
            Breaker::Probing { opening, opened } => {
                (1 + WINDOW_GROWTH * opened).saturating_sub(opening + opened)
            }
            Breaker::Trusted => usize::MAX,
            Breaker::Suspended { .. } => 0,
        }
    }

    /// Whether the worker is probing, and is not opening any shard.
    pub(crate) fn can_begin_trial(&self) -> bool {
        self.rank() == WorkerRank::Probing
            && matches!(self.breaker, Breaker::Probing { opening: 0, .. })
    }

    /// How long a shard must stay open here to settle. A rarely written shard must not end an
    /// ejection for read-only storage.
    pub(crate) fn settle_time(&self) -> Duration {
        self.doubled_if_ejected(SETTLE_TIME)
    }

    /// Whether the worker has had no failure since shortly before `time`. Only then does its
    /// success confirm failures that began elsewhere at `time`. Otherwise, the success only shows
    /// that a common cause has ended.
    pub(crate) fn is_healthy_since(&self, time: MonoTime) -> bool {
        self.last_failure.max(self.last_shared_failure).is_none_or(|last| last + SUSPENSION <= time)
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.lease == Lease::Held
    }

    /// Why the worker is ejected. The three causes are independent, and the most severe is
    /// returned.
    pub(crate) fn ejection(&self, is_in_crash_loop: bool) -> Option<WorkerEjection> {
        if self.lease == Lease::Lost {
            Some(WorkerEjection::new(EjectionCause::NoLease, ""))
        } else if let Some(reason) = &self.confirmed_failure {
            Some(WorkerEjection::new(EjectionCause::FailedShards, reason))
        } else {
            is_in_crash_loop.then(|| WorkerEjection::new(EjectionCause::CrashLoop, ""))
        }
    }

    fn doubled_if_ejected(&self, time: Duration) -> Duration {
        if self.confirmed_failure.is_some() { 2 * time } else { time }
    }
}
