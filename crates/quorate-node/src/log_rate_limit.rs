//! Limits how often events are logged that any client can cause. The first few of each kind are logged.
//! Further ones are counted, and the number is logged at the end of the interval.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::MonoTime;

use crate::events::{ConnectionErrorKind, NodeEvent};

/// How many events of a kind are logged in an interval.
const EVENTS_MAX: u32 = 5;

/// The same for changes of the quorum's leader. Each election causes two, and a few elections in a row must be
/// logged in full.
const QUORUM_LEADER_EVENTS_MAX: u32 = 30;

/// The length of an interval.
pub const RATE_LIMIT_INTERVAL: Duration = Duration::from_secs(10);

/// The kind of an event that any client can cause. Each kind has a limit of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum EventKind {
    /// A login has failed.
    LoginFailed,
    /// [`NodeEvent::Connection`]
    Connection(ConnectionErrorKind),
    /// [`NodeEvent::Fault`]
    Fault,
    /// [`NodeEvent::QuorumLeader`]. Each forged request with a larger epoch causes one.
    QuorumLeader,
}

impl EventKind {
    /// `None` if the event is always logged.
    pub fn of_node_event(event: &NodeEvent) -> Option<EventKind> {
        match event {
            NodeEvent::Connection { kind, .. } => Some(EventKind::Connection(*kind)),
            NodeEvent::Fault(_) => Some(EventKind::Fault),
            NodeEvent::QuorumLeader { .. } => Some(EventKind::QuorumLeader),
            _ => None,
        }
    }

    fn events_max(self) -> u32 {
        match self {
            EventKind::QuorumLeader => QUORUM_LEADER_EVENTS_MAX,
            _ => EVENTS_MAX,
        }
    }
}

/// Counts the events of each kind.
#[derive(Debug)]
pub struct EventRateLimiter<E> {
    event_kind: fn(&E) -> Option<EventKind>,
    windows: BTreeMap<EventKind, RateLimitWindow<E>>,
}

#[derive(Debug)]
struct RateLimitWindow<E> {
    started_at: MonoTime,
    logged: u32,
    suppressed: u32,
    last_suppressed: Option<E>,
}

impl<E> EventRateLimiter<E> {
    /// Limits the events for which `event_kind` returns a kind.
    pub fn new(event_kind: fn(&E) -> Option<EventKind>) -> EventRateLimiter<E> {
        EventRateLimiter { event_kind, windows: BTreeMap::new() }
    }

    /// Returns the event if it is to be logged now.
    pub fn pass_or_suppress(&mut self, now: MonoTime, event: E) -> Option<E> {
        let Some(kind) = (self.event_kind)(&event) else {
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
    pub fn take_suppressed_events(&mut self, now: MonoTime) -> Vec<(E, u32)> {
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

#[cfg(test)]
mod tests {
    use quorate_types::Epoch;

    use super::*;

    fn connection_event(kind: ConnectionErrorKind, number: u32) -> NodeEvent {
        NodeEvent::Connection {
            listener: "A".into(),
            from: number.to_string(),
            kind,
            what: "closed".into(),
        }
    }

    #[test]
    fn further_events_of_a_kind_are_counted() {
        let mut limiter = EventRateLimiter::new(EventKind::of_node_event);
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
        let event = |epoch| NodeEvent::QuorumLeader { epoch: Epoch(epoch), leader: None };
        let mut limiter = EventRateLimiter::new(EventKind::of_node_event);

        let logged =
            (1..=1000).filter_map(|epoch| limiter.pass_or_suppress(MonoTime::ZERO, event(epoch)));
        assert_eq!(logged.count(), 30);

        let suppressed = limiter.take_suppressed_events(MonoTime::ZERO + RATE_LIMIT_INTERVAL);
        assert_eq!(suppressed, [(event(1000), 970)]);
    }

    #[test]
    fn events_that_clients_cannot_cause_are_always_logged() {
        let mut limiter = EventRateLimiter::new(EventKind::of_node_event);
        for _ in 0..100 {
            assert!(limiter.pass_or_suppress(MonoTime::ZERO, NodeEvent::Inactive).is_some());
        }
    }
}
