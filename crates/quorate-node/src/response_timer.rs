//! The timeout of a request whose response may arrive slowly.

use std::time::Duration;

use quorate_types::MonoTime;

/// A slower response times out in the end, so a trickle cannot hold a connection and its memory.
const MIN_BYTES_PER_SECOND: u32 = 16 << 10;

/// Each received byte postpones the deadline, but never beyond one timeout from now. So a fast
/// start does not make up for a later silence.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResponseTimer {
    deadline: MonoTime,
    timeout: Duration,
}

impl ResponseTimer {
    pub(crate) fn new(now: MonoTime, timeout: Duration) -> ResponseTimer {
        ResponseTimer { deadline: now + timeout, timeout }
    }

    /// Starts the timeout again, as when the request is written. If a slow handshake counted, the
    /// timeout would close each new connection before its first response could arrive.
    pub(crate) fn restart(&mut self, now: MonoTime) {
        self.deadline = self.deadline.max(now + self.timeout);
    }

    pub(crate) fn on_received(&mut self, now: MonoTime, bytes: usize) {
        let earned = Duration::from_secs(bytes as u64) / MIN_BYTES_PER_SECOND;
        self.deadline = (self.deadline + earned).min(now + self.timeout).max(self.deadline);
    }

    /// Sets a limit that neither sending nor received bytes move.
    pub(crate) fn end_by(&mut self, latest: MonoTime) {
        self.deadline = self.deadline.min(latest);
        self.timeout = Duration::ZERO;
    }

    pub(crate) fn deadline(&self) -> MonoTime {
        self.deadline
    }
}
