//! The engine's counters.

use std::time::Duration;

use crate::command_queue::Priority;

/// What an engine has done since it was created, over all epochs that it led.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EngineStats {
    /// Commands and tasks that were started.
    pub operations_started: u64,
    /// Started commands whose [receive time](crate::CommandHandler::received_at) is known.
    pub queue_time_count: u64,
    /// Total time between the receipt of those commands and their start.
    pub queue_time: Duration,
    expired: [u64; Priority::ALL.len()],
}

impl EngineStats {
    /// Commands of that priority that expired in the queue.
    pub fn expired(&self, priority: Priority) -> u64 {
        self.expired[priority.index()]
    }

    /// Commands of any priority that expired in the queue.
    pub fn total_expired(&self) -> u64 {
        self.expired.iter().sum()
    }

    pub(crate) fn record_expired(&mut self, priority: Priority) {
        self.expired[priority.index()] += 1;
    }

    pub(crate) fn record_queue_time(&mut self, time: Duration) {
        self.queue_time_count += 1;
        self.queue_time += time;
    }
}
