//! Remembers how fast each reader of the log has received its large responses.
//!
//! The leader cannot see the links of its readers. But a reader's next request shows that the
//! previous response has arrived, so the leader can time each transfer. All that follows from such
//! a time concerns that reader alone:
//!
//! - Its [`Speed`] selects its queue, as in a multilevel feedback queue. The speed drops by at most
//!   one level for each transfer, and a single pause of a fast reader does not count.
//! - Within a queue, readers that are new or have recently taken long let the others go first.

use std::time::Duration;

use quorate_types::MonoTime;

/// A reader lets others go first for this multiple of its recent transfer time.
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

#[derive(Debug, Clone, Copy)]
pub(super) struct ReaderHistory {
    speed: Option<Speed>,
    /// When the large response that is in flight was sent.
    sent_at: Option<MonoTime>,
    /// The longest recent transfer. It decays with each further transfer.
    recent_time: Duration,
    first_seen_at: MonoTime,
    gave_up_at: Option<MonoTime>,
}

impl ReaderHistory {
    pub(super) fn new(now: MonoTime) -> ReaderHistory {
        ReaderHistory {
            speed: None,
            sent_at: None,
            recent_time: Duration::ZERO,
            first_seen_at: now,
            gave_up_at: None,
        }
    }

    /// `None` before the end of the first transfer.
    pub(super) fn speed(&self) -> Option<Speed> {
        self.speed
    }

    /// Whether the reader has closed its connection during its last transfer.
    pub(super) fn has_given_up(&self) -> bool {
        self.gave_up_at.is_some()
    }

    /// A request that begins to wait `now` is queued as if it had arrived at this time.
    pub(super) fn rank(&self, now: MonoTime) -> MonoTime {
        // Such readers have their own queues, and keep their order across connections.
        if let Some(at) = self.gave_up_at {
            return at;
        }

        // A new reader yields too, or reconnecting would clear a bad history.
        let for_being_new = MAX_YIELD_TIME.saturating_sub(now.since(self.first_seen_at));
        now + (self.recent_time * YIELD_FACTOR).clamp(for_being_new, MAX_YIELD_TIME)
    }

    pub(super) fn on_sent(&mut self, now: MonoTime) {
        self.sent_at = Some(now);
    }

    /// Returns the time of the transfer that this request acknowledges, if there is one.
    pub(super) fn on_request(&mut self, now: MonoTime) -> Option<Duration> {
        let time = now.since(self.sent_at.take()?);
        self.gave_up_at = None;
        self.record_transfer(time);
        Some(time)
    }

    /// Kafka's brokers close their connection if a response takes two seconds. Returns whether the
    /// reader has given up a transfer now.
    pub(super) fn on_closed(&mut self, now: MonoTime) -> bool {
        let was_receiving = self.sent_at.take().is_some();
        if was_receiving {
            self.gave_up_at = Some(now);
            self.record_transfer(Speed::Slow.timeout());
        }
        was_receiving
    }

    fn record_transfer(&mut self, time: Duration) {
        let slowest = match self.speed {
            Some(Speed::Fast) if self.recent_time <= Speed::Fast.timeout() => Speed::Fast,
            None | Some(Speed::Fast) => Speed::Medium,
            Some(Speed::Medium | Speed::Slow) => Speed::Slow,
        };
        self.recent_time = time.min(Speed::Medium.timeout()).max(self.recent_time * 3 / 4);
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
            (&[20, 60_000], Some(Speed::Fast)),
            (&[20, 60_000, 60_000], Some(Speed::Medium)),
            (&[900, 900], Some(Speed::Medium)),
            (&[3000, 3000], Some(Speed::Slow)),
            (&[3000, 3000, 20], Some(Speed::Fast)),
        ] {
            let mut history = ReaderHistory::new(MonoTime::ZERO);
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
