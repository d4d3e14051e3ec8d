//! Decides when a leader submits the command that its state [asks for](Wake).
//!
//! 1. **A wake counts only if the state has applied the previous wake, and all earlier epochs.** So
//!    one wake is under way at a time, and a new leader repeats none that its log has.
//! 2. **A wake is an ordinary write at the end of the queue,** and at least 10 ms after the
//!    previous one. So a state that always asks starves no client.
//! 3. **Nothing is stored.** The state asks until it has got its command, so no failover loses one.

use std::time::Duration;

use quorate_types::{MonoTime, Offset, Uuid};

use crate::callers::StoreCaller;
use crate::requests::WriteId;
use crate::round::Round;
use crate::user_state::Wake;

/// No random id has these bytes.
pub(crate) const WAKE_WRITER: Uuid = Uuid::from_bytes([0xff; 16]);

const MIN_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The wall clock can be corrected during a sleep.
const MAX_SLEEP: Duration = Duration::from_mins(1);

/// The wakes of one leader epoch.
#[derive(Debug)]
pub(crate) struct Wakes {
    /// Rule 1.
    min_applied: Offset,
    not_before: MonoTime,
    attempt: Option<StoreCaller>,
}

impl Wakes {
    pub(crate) fn new(log_end: Offset) -> Wakes {
        Wakes { min_applied: log_end, not_before: MonoTime::ZERO, attempt: None }
    }

    /// Takes what the state has asked for when it had applied the entries before `applied`. Returns
    /// the caller and the id of a write, if the wake is due.
    pub(crate) fn poll(
        &mut self,
        (applied, wake): &(Offset, Wake),
        round: &mut Round,
    ) -> Option<(StoreCaller, WriteId)> {
        if *applied < self.min_applied {
            return None;
        }
        let left_ms = wake.time.0.saturating_sub(round.wall.0).max(0).unsigned_abs();
        let at = self.not_before.max(round.now + Duration::from_millis(left_ms).min(MAX_SLEEP));
        if round.now < at {
            round.wake_at(at);
            return None;
        }

        // Nobody learns of a refusal, so a later attempt replaces this one.
        self.not_before = round.now + RETRY_DELAY;
        round.wake_at(self.not_before);
        let caller = StoreCaller::new(u64::MAX);
        self.attempt.replace(caller.clone()).inspect(StoreCaller::give_up);
        let sequence = self.min_applied.0.cast_unsigned();
        Some((caller, WriteId { writer: WAKE_WRITER, sequence, time: round.wall }))
    }

    /// The wake is in the log, before `end`.
    pub(crate) fn on_appended(&mut self, now: MonoTime, end: Offset) {
        (self.min_applied, self.not_before) = (end, now + MIN_INTERVAL);
    }
}
