//! The circuit breaker of a worker.
//!
//! A worker whose storage is broken still sends heartbeats. It has no shards, so it looks like the
//! best place for one. Therefore a worker has to earn its shards.
//!
//! | From | Event | To |
//! |---|---|---|
//! | | it registers | probing |
//! | any | a shard settles that was opened after its last failure | trusted |
//! | probing, trusted | its trial fails, or [`FAILURES_MAX`] healthy shards | suspended |
//! | suspended | the suspension ends | probing |
//!
//! The state is only a preference, so it needs no control. An *ejection* names the worker as
//! broken, and needs another worker that serves what has failed here.

use std::time::Duration;

use quorate_metadata::shards::{EjectionCause, WorkerEjection};
use quorate_types::MonoTime;

use super::{FAILURE_MEMORY, SETTLE_TIME, WAIT_MAX};

/// So many failures in a row are no coincidence.
const FAILURES_MAX: u32 = 3;

/// It is twice as long for an ejected worker, because each trial can cost a whole timeout of
/// `open`.
const SUSPENSION: Duration = Duration::from_secs(30);

/// Each shard that a probing worker opens lets it receive this many more, as in TCP's slow start.
const WINDOW_GROWTH: usize = 4;

/// How far the controller trusts a worker, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkerRank {
    /// It has served a shard for several seconds.
    Trusted,
    /// It is new, or its suspension has ended. It receives shards gradually.
    Probing,
    /// Shards have just failed on it, or it takes long to open one. The cause may be elsewhere.
    Suspended,
    /// It is [ejected](quorate_metadata::MetadataImage::worker_ejection).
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
    /// It was missing for a whole session, and has not been reported since.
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
    /// Whether it has opened no shard since its last failure.
    has_failed_last: bool,
    /// The failure for which it is ejected.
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
        let added = if is_trial { FAILURES_MAX } else { 1 };
        self.failure_count = self.failure_count.saturating_add(added);
        self.last_failure = Some(now);
        self.has_failed_last = true;

        // The shards that it has kept do not extend a suspension, or it might never get a trial.
        if self.was_suspended() && !matches!(self.breaker, Breaker::Suspended { .. }) {
            self.breaker = Breaker::Suspended { since: now };
        }
    }

    /// A shard that was failing elsewhere has failed here too. That does not count against the
    /// worker. But a process that starts during an outage sees no other kind of failure, and is no
    /// control.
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

    /// No shard exists that could end the ejection, so the ejection protects none either.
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

    /// Lets time pass. `is_busy` takes a pass over the worker's shards, so it is called rarely.
    pub(crate) fn on_tick(&mut self, now: MonoTime, is_busy: impl FnOnce() -> bool) {
        let suspension = self.doubled_if_ejected(SUSPENSION);
        if matches!(self.breaker, Breaker::Suspended { since } if now.since(since) >= suspension) {
            self.breaker = Breaker::Probing { opening: 0, opened: 0 };
        }

        // Other shards wait for the first `open` of a probing worker, so it has less time.
        let limit = if self.has_opened_shard() { WAIT_MAX } else { SETTLE_TIME };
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
    /// Its rank, apart from an ejection.
    pub(crate) fn rank(&self) -> WorkerRank {
        match self.breaker {
            _ if self.is_stalled() => WorkerRank::Suspended,
            Breaker::Probing { .. } => WorkerRank::Probing,
            Breaker::Trusted => WorkerRank::Trusted,
            Breaker::Suspended { .. } => WorkerRank::Suspended,
        }
    }

    /// Its rank for a promise that it can take shards over. The end of a suspension only allows
    /// another attempt, and does not show that the worker is repaired.
    pub(crate) fn proven_rank(&self) -> WorkerRank {
        if self.has_failed_last { WorkerRank::Suspended } else { self.rank() }
    }

    /// Whether it has shards to open, and has opened none for long.
    pub(crate) fn is_stalled(&self) -> bool {
        self.progress == Progress::Stalled
    }

    /// Whether it has opened a shard since it began to probe.
    pub(crate) fn has_opened_shard(&self) -> bool {
        matches!(self.breaker, Breaker::Trusted | Breaker::Probing { opened: 1.., .. })
    }

    /// Whether no shard has settled since its last suspension.
    pub(crate) fn was_suspended(&self) -> bool {
        self.failure_count >= FAILURES_MAX
    }

    /// How many more unowned shards it may take now, although better workers are available.
    pub(crate) fn window(&self) -> usize {
        match self.breaker {
            Breaker::Probing { opening, opened } => {
                (1 + WINDOW_GROWTH * opened).saturating_sub(opening + opened)
            }
            Breaker::Trusted => usize::MAX,
            Breaker::Suspended { .. } => 0,
        }
    }

    /// Whether it is probing, and opens nothing.
    pub(crate) fn can_begin_trial(&self) -> bool {
        self.rank() == WorkerRank::Probing
            && matches!(self.breaker, Breaker::Probing { opening: 0, .. })
    }

    /// How long a shard must stay open here to settle. A rarely written shard must not end an
    /// ejection for read-only storage.
    pub(crate) fn settle_time(&self) -> Duration {
        self.doubled_if_ejected(SETTLE_TIME)
    }

    /// Whether it is a control for failures that began at `time`. If its own shards have failed at
    /// about that time, its success only shows that the cause has ended.
    pub(crate) fn is_control_since(&self, time: MonoTime) -> bool {
        self.last_failure.max(self.last_shared_failure).is_none_or(|last| last + SUSPENSION <= time)
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.lease == Lease::Held
    }

    /// Why it is ejected. The three conditions are independent, and the gravest one is named.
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
