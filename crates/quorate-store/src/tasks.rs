//! Work that runs beside a replica and under no lock, because it calls the user's code or reads
//! for a client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use quorate_types::MonoTime;

use crate::round::{Round, Work};

/// Code without progress for so long has failed. Its result still counts if it arrives.
pub(crate) const MAX_SILENCE: Duration = Duration::from_secs(30);

/// When to give up code that hangs, and begin again. Its thread may never return, and it may only
/// be slow, so the limit doubles each time.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    given_up: u32,
}

impl Patience {
    pub(crate) fn gives_up(&mut self, silence: Duration) -> bool {
        let is_over = silence >= MAX_SILENCE * (4 << self.given_up.min(20));
        self.given_up += u32::from(is_over);
        is_over
    }
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    steps: AtomicU64,
    is_cancelled: AtomicBool,
}

impl Progress {
    /// Counts a step, and fails if nobody needs the result any more.
    pub(crate) fn step(&self) -> io::Result<()> {
        self.steps.fetch_add(1, Ordering::Relaxed);
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the replica does not need this work any more"));
        }
        Ok(())
    }
}

/// The replica's side of some work. The node runs the replica when the work has ended.
pub(crate) struct Task<T> {
    shared: Arc<(Progress, Mutex<Option<T>>)>,
    /// The last count of steps, and since when it is known.
    seen: (u64, MonoTime),
}

impl<T: Send + 'static> Task<T> {
    pub(crate) fn spawn(
        round: &mut Round,
        work: impl FnOnce(&Progress) -> T + Send + 'static,
    ) -> Task<T> {
        let (task, work) = Task::new(round.now, work);
        round.work.push(work);
        task
    }

    /// Also returns the work, for the caller to queue.
    pub(crate) fn new(
        now: MonoTime,
        work: impl FnOnce(&Progress) -> T + Send + 'static,
    ) -> (Task<T>, Work) {
        let shared = Arc::new((Progress::default(), Mutex::new(None)));
        let of_work = shared.clone();
        let work = Work(Box::new(move || {
            let result = work(&of_work.0);
            *of_work.1.lock() = Some(result);
        }));
        (Task { shared, seen: (0, now) }, work)
    }

    pub(crate) fn take_result(&mut self) -> Option<T> {
        self.shared.1.lock().take()
    }

    /// Returns the time since the last progress. Call this method in each round until there is a
    /// result.
    pub(crate) fn watch(&mut self, round: &mut Round) -> Duration {
        let steps = self.shared.0.steps.load(Ordering::Relaxed);
        if steps != self.seen.0 {
            self.seen = (steps, round.now);
        }
        round.wake_at(round.now + MAX_SILENCE / 6);
        round.now.since(self.seen.1)
    }

    /// Ends the work at its next step, and drops its result in a job.
    pub(crate) fn cancel(self, round: &mut Round) {
        self.shared.0.is_cancelled.store(true, Ordering::Relaxed);
        round.discard(self);
    }
}

impl<T> fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.0.fmt(f)
    }
}
