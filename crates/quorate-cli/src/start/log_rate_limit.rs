//! Limits how often events are logged that any client can cause. The first few of each kind are logged.
//! Further ones are counted, and the number is logged at the end of the interval.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::kafka_node::events::KafkaEvent;
use quorate::node::events::{ConnectionErrorKind, NodeEvent};
use quorate::types::MonoTime;

/// How many events of a kind are logged in an interval.
const EVENTS_MAX: u32 = 5;

/// The same for changes of the quorum's leader. Each election causes two, and a few elections in a row must be
/// logged in full.
const QUORUM_LEADER_EVENTS_MAX: u32 = 30;

/// The length of an interval.
pub const RATE_LIMIT_INTERVAL: Duration = Duration::from_secs(10);

/// The kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EventKind {
    LoginFailed,
    Connection(ConnectionErrorKind),
    Fault,
    QuorumLeader,
}

impl EventKind {
    fn events_max(self) -> u32 {
        match self {
            EventKind::QuorumLeader => QUORUM_LEADER_EVENTS_MAX,
            _ => EVENTS_MAX,
        }
    }
}

/// Counts the events of each kind.
#[derive(Debug, Default)]
pub struct EventRateLimiter {
    windows: BTreeMap<EventKind, RateLimitWindow>,
}

#[derive(Debug)]
struct RateLimitWindow {
    started_at: MonoTime,
    logged: u32,
    suppressed: u32,
    last_suppressed: Option<KafkaEvent>,
}

impl EventRateLimiter {
    /// Returns the event if it is to be logged now.
    pub fn pass_or_suppress(&mut self, now: MonoTime, event: KafkaEvent) -> Option<KafkaEvent> {
        let Some(kind) = event_kind(&event) else {
            return Some(event);
        };
        let window = self.windows.entry(kind).or_insert(RateLimitWindow {
            started_at: now,
            logged: 0,
            suppressed: 0,
            last_suppressed: None,
        });
        if window.logged < kind.events_max() {
            window.logged += 1;
            return Some(event);
        }
        window.suppressed += 1;
        window.last_suppressed = Some(event);
        None
    }

    /// The last event and the number of suppressed ones of each kind whose interval has ended.
    pub fn take_suppressed_events(&mut self, now: MonoTime) -> Vec<(KafkaEvent, u32)> {
        let mut suppressed = Vec::new();
        self.windows.retain(|_, window| {
            let is_over = now.since(window.started_at) >= RATE_LIMIT_INTERVAL;
            if is_over && let Some(last) = window.last_suppressed.take() {
                suppressed.push((last, window.suppressed));
            }
            !is_over
        });
        suppressed
    }
}

/// The kind of an event that any client can cause.
fn event_kind(event: &KafkaEvent) -> Option<EventKind> {
    match event {
        KafkaEvent::LoginFailed { .. } => Some(EventKind::LoginFailed),
        KafkaEvent::Node(NodeEvent::Connection { kind, .. }) => Some(EventKind::Connection(*kind)),
        KafkaEvent::Node(NodeEvent::Fault(_)) => Some(EventKind::Fault),
        // Each forged request with a larger epoch causes one.
        KafkaEvent::Node(NodeEvent::QuorumLeader { .. }) => Some(EventKind::QuorumLeader),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate::types::Epoch;

    use super::*;

    fn connection_event(kind: ConnectionErrorKind, number: u32) -> KafkaEvent {
        KafkaEvent::Node(NodeEvent::Connection {
            listener: "A".into(),
            from: number.to_string(),
            kind,
            what: "closed".into(),
        })
    }

    #[test]
    fn further_events_of_a_kind_are_counted() {
        let mut limiter = EventRateLimiter::default();
        let start = MonoTime::ZERO;
        let mut logged = 0;
        for number in 0..1000 {
            let passed = limiter.pass_or_suppress(
                start,
                connection_event(ConnectionErrorKind::InvalidLength, number),
            );
            logged += u32::from(passed.is_some());
        }
        assert_eq!(logged, EVENTS_MAX);
        // Events of other kinds are still logged.
        assert!(
            limiter
                .pass_or_suppress(start, connection_event(ConnectionErrorKind::Tls, 1))
                .is_some()
        );
        assert_eq!(limiter.take_suppressed_events(start + RATE_LIMIT_INTERVAL / 2), []);
        let later = start + RATE_LIMIT_INTERVAL;
        assert_eq!(
            limiter.take_suppressed_events(later),
            [(connection_event(ConnectionErrorKind::InvalidLength, 999), 1000 - EVENTS_MAX)]
        );
        assert_eq!(
            limiter.take_suppressed_events(later + RATE_LIMIT_INTERVAL),
            [],
            "the number is returned once"
        );
        assert!(
            limiter
                .pass_or_suppress(later, connection_event(ConnectionErrorKind::InvalidLength, 0))
                .is_some()
        );
    }

    #[test]
    fn a_flood_of_epochs_is_limited_and_the_last_one_is_reported() {
        let event = |epoch| NodeEvent::QuorumLeader { epoch: Epoch(epoch), leader: None }.into();
        let mut limiter = EventRateLimiter::default();

        let logged =
            (1..=1000).filter_map(|epoch| limiter.pass_or_suppress(MonoTime::ZERO, event(epoch)));
        assert_eq!(logged.count(), 30);

        let suppressed = limiter.take_suppressed_events(MonoTime::ZERO + RATE_LIMIT_INTERVAL);
        assert_eq!(suppressed, [(event(1000), 970)]);
    }

    #[test]
    fn events_that_clients_cannot_cause_are_always_logged() {
        let mut limiter = EventRateLimiter::default();
        for _ in 0..100 {
            assert!(limiter.pass_or_suppress(MonoTime::ZERO, NodeEvent::Inactive.into()).is_some());
        }
    }
}
