//! The sessions that were lost at one address. They outlast the registrations, because a worker
//! that restarts usually draws a new id.
//!
//! | From | Event | To |
//! |---|---|---|
//! | stable | a session is lost while a control keeps its own | lost once |
//! | lost once | the same | looping |
//! | looping | a session lasts for [`FAILURE_MEMORY`] | lost once |
//! | any | no session is lost for [`LOSS_MEMORY`] | stable |

use std::time::Duration;

use quorate_types::MonoTime;

use super::FAILURE_MEMORY;

const LOSS_MEMORY: Duration = Duration::from_secs(300);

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
}

impl SessionLosses {
    /// A crash loop that an earlier controller has found.
    pub(crate) fn looping(now: MonoTime) -> SessionLosses {
        SessionLosses { phase: Phase::Looping, last: Some(now), last_idle: None }
    }

    /// `has_control` says that another worker has kept its session meanwhile, and `is_idle` that
    /// no shard was new on the worker.
    pub(crate) fn on_loss(&mut self, has_control: bool, is_idle: bool, now: MonoTime) {
        // A single loss may be an operator's kill.
        if is_idle && self.last.is_some() {
            self.last_idle = Some(now);
        }
        self.last = Some(now);

        if has_control {
            self.phase = if self.phase == Phase::Stable { Phase::LostOnce } else { Phase::Looping };
        }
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

    /// Whether workers crash here without the help of a shard, so that a crash proves nothing.
    pub(crate) fn is_flaky(&self, now: MonoTime) -> bool {
        self.last_idle.is_some_and(|at| now.since(at) < FAILURE_MEMORY)
    }

    pub(crate) fn is_outdated(&self, now: MonoTime) -> bool {
        self.last.is_none_or(|last| now.since(last) > LOSS_MEMORY)
    }
}
