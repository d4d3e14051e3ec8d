//! Warns about a slow round of the event loop, and names what took the time.
//!
//! Raft and all heartbeats wait during a round. After about two seconds the other voters elect a
//! new leader, and can report only that this node was silent. A separate thread for Raft would
//! prevent that election, but the brokers' heartbeats and the workers' leases would still wait.

use std::mem;
use std::time::Duration;

use quorate_types::MonoTime;

const SLOW_ROUND_TIME: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A faster part cannot explain a slow round, so most rounds need not format a name.
const MIN_NAMED_TIME: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct SlowRounds {
    /// The slowest part of the current round.
    slowest: Option<(String, Duration)>,
    next_warning: MonoTime,
    last_reported_time: Duration,
    unreported_count: u64,
}

impl SlowRounds {
    /// Records the time of a part of the current round.
    pub(crate) fn record_part(&mut self, time: Duration, name: impl FnOnce() -> String) {
        if time > self.slowest.as_ref().map_or(MIN_NAMED_TIME, |(_, slowest)| *slowest) {
            self.slowest = Some((name(), time));
        }
    }

    /// Ends a round, and returns the warning about it, if one is due.
    pub(crate) fn end_round(&mut self, start: MonoTime, end: MonoTime) -> Option<String> {
        let slowest = self.slowest.take();
        let time = end.since(start);
        if time <= SLOW_ROUND_TIME {
            return None;
        }

        // A slightly slow round must not hide the one that causes an election.
        if end < self.next_warning && time < 2 * self.last_reported_time {
            self.unreported_count += 1;
            return None;
        }
        self.next_warning = end + WARNING_INTERVAL;
        self.last_reported_time = time;

        let mut warning = format!("a round of the event loop has taken {time:.1?}");
        if let Some((name, part)) = &slowest {
            warning += &format!(", of which {name} took {part:.1?}");
        }
        if slowest.is_none_or(|(_, part)| part < time / 2) {
            warning += "; it may have handled many requests or records, or have lacked CPU time";
        }
        warning += "; the whole node waits meanwhile, which on a leader can cause an election";

        match mem::take(&mut self.unreported_count) {
            0 => Some(warning),
            count => Some(format!("{warning} ({count} earlier slow rounds were not logged)")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_round(rounds: &mut SlowRounds, millis: [u64; 2], parts: &[(&str, u64)]) -> String {
        for (name, time) in parts {
            rounds.record_part(Duration::from_millis(*time), || name.to_string());
        }
        let [start, end] = millis.map(|millis| MonoTime::ZERO + Duration::from_millis(millis));
        rounds.end_round(start, end).unwrap_or_default()
    }

    #[test]
    fn a_slow_round_names_its_own_slowest_part_with_a_rate_limit() {
        let rounds = &mut SlowRounds::default();
        assert_eq!(run_round(rounds, [0, 500], &[("earlier", 499)]), "");

        let warning = run_round(rounds, [500, 1_100], &[("a", 100), ("b", 400), ("c", 50)]);
        assert!(warning.contains("600.0ms, of which b took 400.0ms; the whole"), "{warning}");

        assert_eq!(run_round(rounds, [2_000, 3_100], &[("d", 1_100)]), "");
        let warning = run_round(rounds, [11_000, 12_000], &[]);
        assert!(warning.contains("1.0s; it may have handled"), "{warning}");
        assert!(warning.contains("(1 earlier slow rounds"), "{warning}");

        let warning = run_round(rounds, [12_000, 14_000], &[("e", 1_900)]);
        assert!(warning.contains("of which e took"), "a much slower round is not suppressed");
    }
}
