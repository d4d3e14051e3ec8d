//! What the active controller keeps in memory for a user's manager.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use quorate_types::{Backoff, MonoTime, catch_panic};

/// The delays after failed ticks. Each failure is logged, and may have applied a whole batch in
/// vain.
const TICK_BACKOFF_INITIAL: Duration = Duration::from_secs(1);
const MAX_TICK_BACKOFF: Duration = Duration::from_secs(30);

/// The state of a user's manager that is lost with the leadership.
#[derive(Debug)]
pub(crate) struct UserLeaderState {
    /// When this controller became active.
    pub(super) active_since: MonoTime,
    /// The manager's values, one of each type.
    values: BTreeMap<TypeId, Box<dyn Any + Send>>,
    tick_backoff: Backoff,
    has_last_tick_failed: bool,
}

impl UserLeaderState {
    /// The state of a controller that becomes active at `now`.
    pub(crate) fn new(now: MonoTime) -> UserLeaderState {
        UserLeaderState {
            active_since: now,
            values: BTreeMap::new(),
            tick_backoff: Backoff::new(TICK_BACKOFF_INITIAL, MAX_TICK_BACKOFF),
            has_last_tick_failed: false,
        }
    }

    /// The value of that type, which starts as its default.
    pub(super) fn value<T: Default + Send + 'static>(&mut self) -> &mut T {
        let value = self.values.entry(TypeId::of::<T>()).or_insert_with(|| Box::<T>::default());
        value.downcast_mut().expect("a value is stored under the id of its type")
    }

    /// A tick can still fail after it has returned, when the log refuses its batch. So a tick
    /// counts as a success only if the next tick starts without a failure in between.
    pub(super) fn on_tick_started(&mut self) {
        if !mem::take(&mut self.has_last_tick_failed) {
            self.tick_backoff.reset();
        }
    }

    /// Returns the delay of the next tick.
    pub(crate) fn on_tick_failed(&mut self) -> Duration {
        self.has_last_tick_failed = true;
        self.tick_backoff.next_delay()
    }
}

impl Drop for UserLeaderState {
    /// The destructors are the user's code. A panicking destructor must not stop a controller that
    /// steps down.
    fn drop(&mut self) {
        while let Some((_, value)) = self.values.pop_first() {
            let _ = catch_panic(move || drop(value));
        }
    }
}
