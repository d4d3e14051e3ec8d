//! The time of a store's node, which one wrong clock cannot move.
//!
//! A leader stamps each write, and all replicas forget writers and expire entries by these stamps,
//! so a wrong stamp outlives the fault. Each heartbeat therefore reports the node's clock, and the
//! controller responds with its distance from the clocks of most nodes. The node carries that
//! agreed time forward on its monotonic clock, so a jump of its own clock has no effect even before
//! the next heartbeat, or while the controllers are down.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_protocol::extensions::ClockError;
use quorate_types::{MonoTime, WallTime};

use crate::RequestNumber;

const MAX_ROUND_TRIP_MS: i64 = 1000;

/// Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct AgreedClock(Arc<Mutex<Origins>>);

/// An origin is the wall time, in milliseconds, at which the monotonic clock has read zero.
#[derive(Debug, Default)]
struct Origins {
    own: Option<i64>,
    /// The last heartbeat, when it was sent, and what it has reported.
    reported: Option<(RequestNumber, MonoTime, i64)>,
    agreed: Option<i64>,
    /// The earliest that the true origin can be, unless the clocks contradict each other.
    confirmed: Option<i64>,
    /// Whether `agreed` comes from a prompt response that knew all running nodes, and was certain.
    is_exact: bool,
}

fn millis(now: MonoTime) -> i64 {
    (now.0 / 1000).cast_signed()
}

impl AgreedClock {
    /// Takes a reading of the node's own clock, and returns the time for a stamp. That time is
    /// never behind the agreed one, because an entry would then expire early.
    pub fn correct(&self, now: MonoTime, own: WallTime) -> WallTime {
        let origins = &mut *self.0.lock();
        origins.own = Some(own.0.saturating_sub(millis(now)));
        let agreed = origins.agreed.map(|origin| WallTime(origin.saturating_add(millis(now))));
        let max_lead =
            if origins.is_exact { MAX_ROUND_TRIP_MS as u64 } else { ClockError::TOLERANCE_MS };
        let is_wrong = |agreed: &WallTime| own.0.abs_diff(agreed.0) > max_lead;
        agreed.filter(|agreed| own < *agreed || is_wrong(agreed)).unwrap_or(own)
    }

    /// A time that has passed even if any one clock is wrong.
    pub fn confirmed(&self, now: MonoTime) -> Option<WallTime> {
        Some(WallTime(self.0.lock().confirmed?.saturating_add(millis(now))))
    }

    /// The node's own time for a heartbeat, once it has been read.
    pub fn report(&self, now: MonoTime, heartbeat: RequestNumber) -> Option<i64> {
        let origins = &mut *self.0.lock();
        origins.reported = origins.own.map(|origin| (heartbeat, now, origin));
        origins.own.map(|origin| origin.saturating_add(millis(now)))
    }

    /// Takes the controller's verdict on the time of a heartbeat.
    pub fn on_response(&self, now: MonoTime, heartbeat: RequestNumber, error: &ClockError) {
        let origins = &mut *self.0.lock();
        let Some((_, sent_at, origin)) = origins.reported.take_if(|(id, ..)| *id == heartbeat)
        else {
            return;
        };

        // The delay of a heartbeat makes its clock look slow.
        let round_trip_ms = millis(now) - millis(sent_at);
        let is_certain = error.uncertainty_ms.unsigned_abs() <= ClockError::TOLERANCE_MS;
        let is_exact = is_certain && !error.is_preliminary && round_trip_ms <= MAX_ROUND_TRIP_MS;
        if origins.is_exact && !is_exact {
            return;
        }

        let agreed = origin.saturating_sub(error.ahead_ms);
        origins.is_exact = is_exact;
        origins.agreed = Some(agreed);
        origins.confirmed =
            is_certain.then(|| agreed.saturating_sub(error.uncertainty_ms.abs() + round_trip_ms));
    }
}
