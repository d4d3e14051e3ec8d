//! The suite's use of real time: a watchdog for placers that hang, and a clock for their cost.

use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{process, thread};

use super::cases::Case;

/// The watchdog counts its own ticks, so a process that is suspended uses up no time.
const TICK: Duration = Duration::from_millis(100);

/// The time limit applies once more for every so many combinations of a partition and a broker.
const WORK_PER_TIME_LIMIT: usize = 10_000;
const MAX_TIME_LIMITS: usize = 12;

/// The exit code of a failed test.
const EXIT_CODE: i32 = 101;

/// Ends the process if a placer does not return. Rust cannot stop a single thread.
#[derive(Default)]
pub(super) struct Watchdog {
    /// The case that runs, and for how long it has run.
    running: Mutex<Option<(Arc<Case>, Duration)>>,
}

impl Watchdog {
    /// Runs `work` on this thread, and a watchdog on another.
    pub fn run<T>(time_limit: Duration, work: impl FnOnce(&Watchdog) -> T) -> T {
        let watchdog = &Watchdog::default();
        thread::scope(|scope| {
            // Dropping the sender ends the thread, also after a panic.
            let (_sender, receiver) = mpsc::channel();
            scope.spawn(move || watchdog.count_time(&receiver, time_limit));
            work(watchdog)
        })
    }

    /// Runs code that passes `case` to a placer.
    pub fn watch<T>(&self, case: &Arc<Case>, call: impl FnOnce() -> T) -> T {
        *self.running() = Some((case.clone(), Duration::ZERO));
        let result = call();
        *self.running() = None;
        result
    }

    fn count_time(&self, end: &Receiver<()>, time_limit: Duration) {
        while end.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            let mut running = self.running();
            let Some((case, time)) = &mut *running else {
                continue;
            };

            *time += TICK;
            let work = case.brokers.len().saturating_mul(case.spec.partitions.max(0) as usize);
            let limits = (1 + work / WORK_PER_TIME_LIMIT).min(MAX_TIME_LIMITS);
            if *time > time_limit.saturating_mul(limits as u32) {
                // The test harness would capture `eprintln!`, and lose the text at the exit.
                let _ = writeln!(
                    io::stderr(),
                    "\nThe placer has not returned within {time:?}, so this process ends. If the placer is \
                     only slow, raise PlacerSuite::time_limit. The input is:\n{}",
                    case.describe(usize::MAX)
                );
                process::exit(EXIT_CODE);
            }
        }
    }

    fn running(&self) -> MutexGuard<'_, Option<(Arc<Case>, Duration)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The CPU time of this thread, which does not advance while other programs run.
#[cfg(unix)]
pub(super) fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The elapsed time, because Windows counts CPU time only in steps of about 16 ms.
#[cfg(not(unix))]
pub(super) fn cpu_time() -> Duration {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    START.get_or_init(std::time::Instant::now).elapsed()
}
