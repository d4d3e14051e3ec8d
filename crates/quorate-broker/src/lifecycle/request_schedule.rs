//! The time of the next request to the controller.

use std::time::Duration;

use quorate_types::MonoTime;

/// When to send the next request.
#[derive(Debug, Clone, Default)]
pub(super) struct RequestSchedule {
    due: Option<MonoTime>,
    /// Whether to send the next request as soon as the pending request succeeds.
    is_next_immediate: bool,
}

impl RequestSchedule {
    /// Schedules the next request. This replaces a call of
    /// [`make_next_immediate`](RequestSchedule::make_next_immediate).
    pub(super) fn schedule_at(&mut self, time: MonoTime) {
        *self = RequestSchedule { due: Some(time), is_next_immediate: false };
    }

    /// Schedules the next request for the time when the pending request succeeds.
    pub(super) fn make_next_immediate(&mut self) {
        self.is_next_immediate = true;
    }

    /// The pending request has succeeded. The next request follows after `interval`, or at once if
    /// that was requested.
    pub(super) fn schedule_after_success(&mut self, now: MonoTime, interval: Duration) {
        let delay = if self.is_next_immediate { Duration::ZERO } else { interval };
        self.schedule_at(now + delay);
    }

    /// The pending request has failed. The next request always follows after `interval`.
    pub(super) fn schedule_after_failure(&mut self, now: MonoTime, interval: Duration) {
        self.schedule_at(now + interval);
    }

    /// Whether the next request is due. Returns true only once.
    pub(super) fn take_if_due(&mut self, now: MonoTime) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }

    pub(super) fn due(&self) -> Option<MonoTime> {
        self.due
    }
}
