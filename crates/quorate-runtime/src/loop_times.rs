//! Measures how long the event loop works and waits, for the node's metrics.

use quorate_node::metrics::{EventLoopMetrics, WindowedStat, duration_to_ms};
use quorate_types::MonoTime;

/// The times of the last half minute or more.
pub(crate) struct EventLoopTimes {
    /// Seconds without anything to do.
    idle: WindowedStat,
    /// Milliseconds of each call of [`Node::drive`](quorate_node::io::Node::drive).
    drive: WindowedStat,
    /// Milliseconds between two reads of the queue.
    round: WindowedStat,
}

impl EventLoopTimes {
    pub(crate) fn new(now: MonoTime) -> EventLoopTimes {
        let [idle, drive, round] = std::array::from_fn(|_| WindowedStat::new(now));
        EventLoopTimes { idle, drive, round }
    }

    pub(crate) fn record_drive_time(&mut self, start: MonoTime, end: MonoTime) {
        self.drive.record_value(end, duration_to_ms(end.since(start)));
    }

    pub(crate) fn record_round_time(&mut self, start: MonoTime, end: MonoTime) {
        self.round.record_value(end, duration_to_ms(end.since(start)));
    }

    pub(crate) fn record_idle_time(&mut self, start: MonoTime, end: MonoTime) {
        self.idle.record_value(end, end.since(start).as_secs_f64());
    }

    /// The measured times.
    pub(crate) fn metrics(&self, now: MonoTime) -> EventLoopMetrics {
        EventLoopMetrics {
            idle_ratio: self.idle.time_share(now),
            longest_drive_ms: self.drive.max(now),
            longest_round_ms: self.round.max(now),
        }
    }
}
