//! The time of a store's node, which one wrong clock cannot move.
//!
//! A leader stamps each write, and all replicas forget writers by these stamps, so a wrong stamp
//! outlives the fault. Each heartbeat therefore reports the node's clock, and the controller
//! responds with its distance from the clocks of most nodes. The node carries that agreed time
//! forward on its monotonic clock, so a jump of its own clock has no effect even before the next
//! heartbeat, or while the controllers are down.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_protocol::extensions::ClockError;
use quorate_types::{MonoTime, WallTime};

use crate::RequestNumber;

/// Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct AgreedClock(Arc<Mutex<Origins>>);

/// An origin is the wall time, in milliseconds, at which the monotonic clock has read zero.
#[derive(Debug, Default)]
struct Origins {
    own: Option<i64>,
    reported: Option<(RequestNumber, i64)>,
    agreed: Option<i64>,
}

fn millis(now: MonoTime) -> i64 {
    (now.0 / 1000).cast_signed()
}

impl AgreedClock {
    /// Takes a reading of the node's own clock, and returns it unless most clocks contradict it.
    pub fn correct(&self, now: MonoTime, own: WallTime) -> WallTime {
        let origins = &mut *self.0.lock();
        origins.own = Some(own.0.saturating_sub(millis(now)));
        let agreed = origins.agreed.map(|origin| WallTime(origin.saturating_add(millis(now))));
        agreed.filter(|agreed| own.0.abs_diff(agreed.0) > ClockError::TOLERANCE_MS).unwrap_or(own)
    }

    /// The node's own time for a heartbeat, once the store has read it.
    pub(super) fn report(&self, now: MonoTime, heartbeat: RequestNumber) -> Option<i64> {
        let origins = &mut *self.0.lock();
        origins.reported = origins.own.map(|origin| (heartbeat, origin));
        origins.own.map(|origin| origin.saturating_add(millis(now)))
    }

    pub(super) fn on_response(&self, heartbeat: RequestNumber, error: &ClockError) {
        let origins = &mut *self.0.lock();
        if let Some((_, origin)) = origins.reported.take_if(|(sent, _)| *sent == heartbeat) {
            origins.agreed = Some(origin.saturating_sub(error.ahead_ms));
        }
    }
}
