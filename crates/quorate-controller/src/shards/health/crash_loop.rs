//! Detects a worker that keeps losing its session. Losses are counted by address, because a
//! restarted worker usually registers with a new id. A loss counts only if another worker kept its
//! session, so a restart of the whole cluster is not a crash loop.
//!
//! | From | Event | To |
//! |---|---|---|
//! | stable | a session is lost while another worker keeps its own | lost once |
//! | lost once | the same | looping |
//! | looping | a session lasts for [`FAILURE_MEMORY`] | lost once |
//! | any | no session is lost for [`LOSS_MEMORY`] | stable |
//!
//! The third rule also applies to the session that has just been lost. So a worker that runs for
//! that long between its crashes is not in a crash loop.

use std::time::Duration;

use quorate_types::MonoTime;

use super::FAILURE_MEMORY;

const LOSS_MEMORY: Duration = Duration::from_secs(300);

/// Whether a shard has caused the loss of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LossCause {
    /// No shard was new on the worker.
    NoShard,
    Unknown,
    /// A shard with earlier crashes was new on the worker.
    Shard,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Stable,
    LostOnce,
    Looping,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SessionLosses {
    phase: Phase,
    last: Option<MonoTime>,
    /// The last repeated loss that no shard can have caused.
    last_idle: Option<MonoTime>,
    /// Whether a shard explains a loss, and no process at this address has settled a shard since.
    awaits_restart: bool,
}

impl SessionLosses {
    /// A crash loop that an earlier controller has found.
    pub(crate) fn looping(now: MonoTime) -> SessionLosses {
        SessionLosses { phase: Phase::Looping, last: Some(now), ..Default::default() }
    }

    /// `has_survivor` says that another worker has kept its session meanwhile.
    pub(crate) fn on_loss(&mut self, has_survivor: bool, cause: LossCause, now: MonoTime) {
        // A single loss may be an operator's kill.
        if cause == LossCause::NoShard && self.last.is_some() {
            self.last_idle = Some(now);
        }
        self.last = Some(now);
        self.awaits_restart |= cause == LossCause::Shard;

        if has_survivor {
            self.phase = if self.phase == Phase::Stable { Phase::LostOnce } else { Phase::Looping };
        }
    }

    /// A process at this address has settled its first shard. Returns whether the process only
    /// replaces a process that a shard has crashed.
    pub(crate) fn on_proven(&mut self) -> bool {
        std::mem::take(&mut self.awaits_restart)
    }

    /// The present session has lasted this long.
    pub(crate) fn on_session_kept(&mut self, age: Duration) {
        if self.phase == Phase::Looping && age >= FAILURE_MEMORY {
            self.phase = Phase::LostOnce;
        }
    }

    pub(crate) fn is_crash_loop(&self) -> bool {
        self.phase == Phase::Looping
    }

    /// Whether workers at this address crash without any new shard. A crash here is then no
    /// evidence against a shard.
    pub(crate) fn is_flaky(&self, now: MonoTime) -> bool {
        self.last_idle.is_some_and(|at| now.since(at) < FAILURE_MEMORY)
    }

    pub(crate) fn is_outdated(&self, now: MonoTime) -> bool {
        self.last.is_none_or(|last| now.since(last) > LOSS_MEMORY)
    }
}
