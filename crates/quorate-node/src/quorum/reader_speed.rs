//! Remembers how fast each reader of the log has received its large responses.
//!
//! The leader cannot see the links of its readers. But a reader's next request shows that the
//! previous response has arrived, so the leader can time each transfer. All that follows from such
//! a time concerns that reader alone:
//!
//! - Its [`Speed`] selects its queue, as in a multilevel feedback queue. The speed drops by at most
//!   one level for each transfer, so one pause does not put a healthy reader among the slowest.
//! - Within a queue, readers that have recently occupied the window let the others go first.

use std::time::Duration;

use quorate_types::MonoTime;

/// A reader lets others go first for this multiple of the time that its transfers have taken.
const YIELD_FACTOR: u32 = 60;

/// No reader is overtaken for longer, so none starves.
const MAX_YIELD_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Speed {
    Fast,
    Medium,
    Slow,
}

impl Speed {
    /// How long a large response to such a reader may take.
    pub(super) fn timeout(self) -> Duration {
        match self {
            Speed::Fast => Duration::from_millis(500),
            Speed::Medium => Duration::from_secs(2),
            Speed::Slow => Duration::from_secs(8),
        }
    }

    pub(super) fn of_transfer(time: Duration) -> Speed {
        let mut speeds = [Speed::Fast, Speed::Medium].into_iter();
        speeds.find(|speed| time <= speed.timeout()).unwrap_or(Speed::Slow)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReaderHistory {
    speed: Option<Speed>,
    /// When the large response that is in flight was sent.
    sent_at: Option<MonoTime>,
    yields_until: MonoTime,
}

impl ReaderHistory {
    /// `None` before the end of the first transfer.
    pub(super) fn speed(&self) -> Option<Speed> {
        self.speed
    }

    /// A request that begins to wait `now` is queued as if it had arrived at this time.
    pub(super) fn rank(&self, now: MonoTime) -> MonoTime {
        self.yields_until.max(now)
    }

    pub(super) fn on_sent(&mut self, now: MonoTime) {
        self.sent_at = Some(now);
    }

    /// Returns the time of the transfer that this request acknowledges, if there is one.
    pub(super) fn on_request(&mut self, now: MonoTime) -> Option<Duration> {
        let time = now.since(self.sent_at.take()?);
        self.record_transfer(now, time);
        Some(time)
    }

    /// Kafka's brokers close their connection if a response takes two seconds.
    pub(super) fn on_closed(&mut self, now: MonoTime) {
        if self.sent_at.take().is_some() {
            self.record_transfer(now, Speed::Slow.timeout());
        }
    }

    fn record_transfer(&mut self, now: MonoTime, time: Duration) {
        // A new reader starts as if it had stalled, or reconnecting would clear a bad history.
        let charged = if self.speed.is_none() { Speed::Slow.timeout() } else { time };
        self.yields_until = (self.rank(now) + charged * YIELD_FACTOR).min(now + MAX_YIELD_TIME);

        let slowest = if self.speed <= Some(Speed::Fast) { Speed::Medium } else { Speed::Slow };
        self.speed = Some(Speed::of_transfer(time).min(slowest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_speed_drops_by_one_level_at_a_time_and_recovers_at_once() {
        for (transfers_ms, expected) in [
            (&[][..], None),
            (&[20], Some(Speed::Fast)),
            (&[20, 60_000], Some(Speed::Medium)),
            (&[900, 900], Some(Speed::Medium)),
            (&[3000, 3000], Some(Speed::Slow)),
            (&[3000, 3000, 20], Some(Speed::Fast)),
        ] {
            let mut history = ReaderHistory::default();
            let mut now = MonoTime::ZERO;
            for ms in transfers_ms {
                history.on_sent(now);
                now = now + Duration::from_millis(*ms);
                history.on_request(now);
            }
            assert_eq!(history.speed(), expected, "{transfers_ms:?}");
        }
    }
}
