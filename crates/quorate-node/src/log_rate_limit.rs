//! Limits how often events are logged that any client can cause. The first few of each kind are
//! logged. Further events are counted, and the number is logged at the end of the interval.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::MonoTime;

use crate::events::{ConnectionErrorKind, NodeEvent};

/// How many events of a kind are logged in an interval.
const MAX_EVENTS: u32 = 5;

/// The limit for changes of the quorum's leader. Each election causes two events, and a few
/// elections in a row must be logged in full.
const MAX_QUORUM_LEADER_EVENTS: u32 = 30;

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
    /// [`NodeEvent::QuorumLeader`]. Each forged request with a larger epoch causes such an event.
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
            EventKind::QuorumLeader => MAX_QUORUM_LEADER_EVENTS,
            _ => MAX_EVENTS,
        }
    }
}

/// Counts lines by a key. Each key has an interval, which begins with its first line.
#[derive(Debug)]
pub struct LineRateLimiter<K> {
    intervals: BTreeMap<K, Interval>,
}

#[derive(Debug)]
struct Interval {
    started_at: MonoTime,
    logged: u32,
    suppressed: u32,
}

impl Interval {
    fn new(started_at: MonoTime) -> Interval {
        Interval { started_at, logged: 0, suppressed: 0 }
    }

    fn has_ended(&self, now: MonoTime) -> bool {
        now.since(self.started_at) >= RATE_LIMIT_INTERVAL
    }
}

impl<K> Default for LineRateLimiter<K> {
    fn default() -> LineRateLimiter<K> {
        LineRateLimiter { intervals: BTreeMap::new() }
    }
}

impl<K: Ord + Clone> LineRateLimiter<K> {
    /// Counts a line. Returns whether it is among the first `max_lines` of its interval.
    pub fn allows_line(&mut self, now: MonoTime, key: K, max_lines: u32) -> bool {
        let interval = self.intervals.entry(key).or_insert(Interval::new(now));
        let is_allowed = interval.logged < max_lines;
        if is_allowed {
            interval.logged += 1;
        } else {
            interval.suppressed = interval.suppressed.saturating_add(1);
        }
        is_allowed
    }

    /// Counts lines that the caller has dropped, and uses up the limit of their key. If the key has
    /// no interval, a new interval begins at time zero.
    pub fn add_suppressed(&mut self, key: K, count: u32) {
        let interval = self.intervals.entry(key).or_insert(Interval::new(MonoTime::ZERO));
        interval.logged = u32::MAX;
        interval.suppressed = interval.suppressed.saturating_add(count);
    }

    /// Whether this key is already counted, or can be added without exceeding `max_keys` keys.
    pub fn has_room_for(&self, key: &K, max_keys: usize) -> bool {
        self.intervals.len() < max_keys || self.intervals.contains_key(key)
    }

    /// Whether the interval of any key has ended.
    pub fn has_interval_ended(&self, now: MonoTime) -> bool {
        self.intervals.values().any(|interval| interval.has_ended(now))
    }

    /// Removes the intervals that have ended. Returns their numbers of suppressed lines, except for
    /// zeros.
    pub(crate) fn take_ended(&mut self, now: MonoTime) -> Vec<(K, u32)> {
        self.take_if(|interval| interval.has_ended(now))
    }

    /// Removes all intervals. Returns their numbers of suppressed lines, except for zeros.
    pub fn take_all(&mut self) -> Vec<(K, u32)> {
        self.take_if(|_| true)
    }

    fn take_if(&mut self, is_taken: impl Fn(&Interval) -> bool) -> Vec<(K, u32)> {
        let mut suppressed = Vec::new();
        self.intervals.retain(|key, interval| {
            if is_taken(interval) && interval.suppressed > 0 {
                suppressed.push((key.clone(), interval.suppressed));
            }
            !is_taken(interval)
        });
        suppressed
    }
}

/// Limits the events of each kind, and keeps the last suppressed event.
#[derive(Debug)]
pub struct EventRateLimiter<E> {
    event_kind: fn(&E) -> Option<EventKind>,
    lines: LineRateLimiter<EventKind>,
    last_suppressed: BTreeMap<EventKind, E>,
}

impl<E> EventRateLimiter<E> {
    /// Limits the events for which `event_kind` returns a kind.
    pub fn new(event_kind: fn(&E) -> Option<EventKind>) -> EventRateLimiter<E> {
        EventRateLimiter {
            event_kind,
            lines: LineRateLimiter::default(),
            last_suppressed: BTreeMap::new(),
        }
    }

    /// Returns the event if it is to be logged now.
    pub fn pass_or_suppress(&mut self, now: MonoTime, event: E) -> Option<E> {
        match (self.event_kind)(&event) {
            Some(kind) if !self.lines.allows_line(now, kind, kind.events_max()) => {
                self.last_suppressed.insert(kind, event);
                None
            }
            _ => Some(event),
        }
    }

    /// The last event and the number of suppressed events of each kind whose interval has ended.
    pub fn take_suppressed_events(&mut self, now: MonoTime) -> Vec<(E, u32)> {
        let ended = self.lines.take_ended(now).into_iter();
        ended
            .filter_map(|(kind, count)| Some((self.last_suppressed.remove(&kind)?, count)))
            .collect()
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
        assert_eq!(logged, MAX_EVENTS);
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
            [(connection_event(ConnectionErrorKind::InvalidLength, 999), 1000 - MAX_EVENTS)]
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
