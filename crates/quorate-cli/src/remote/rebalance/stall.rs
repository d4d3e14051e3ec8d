//! Finds the brokers whose copies make no progress. It does no I/O: the time and the sizes are
//! arguments.
//!
//! Progress is judged for each broker, not for each partition. A throttled broker copies its
//! partitions in turn, so one of them can wait for long although nothing is wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::types::MonoTime;

/// The replicas of one broker that moves are waiting for.
#[derive(Debug, Clone, Copy, Default)]
pub struct PendingCopies {
    pub count: usize,
    /// Their total size, or `None` if the broker has not reported it.
    pub bytes: Option<u64>,
}

/// The error with which a plan is left because moves have stalled.
#[derive(Debug, thiserror::Error)]
#[error("{description}")]
pub struct Stalled {
    pub description: String,
    /// The stalled brokers that have not copied anything. If a broker has, the cause is more likely
    /// the leader.
    pub ejected_brokers: BTreeSet<i32>,
    /// The names of the partitions whose moves are cancelled.
    pub partitions: Vec<String>,
}

/// The progress of the brokers during one wait.
pub struct StallDetector(BTreeMap<i32, BrokerProgress>);

struct BrokerProgress {
    pending: PendingCopies,
    idle_since: MonoTime,
    has_progressed: bool,
}

impl StallDetector {
    /// `receivers` has each broker once for each replica that it gets. The time begins at zero.
    pub fn new(receivers: impl Iterator<Item = i32>) -> StallDetector {
        let mut detector = StallDetector(BTreeMap::new());
        for id in receivers {
            detector.broker(id, MonoTime::ZERO).pending.count += 1;
        }
        detector
    }

    /// Handles the brokers that moves are waiting for, and returns how long each has made no
    /// progress.
    pub fn observe(
        &mut self,
        now: MonoTime,
        pending: &BTreeMap<i32, PendingCopies>,
    ) -> BTreeMap<i32, Duration> {
        self.0.retain(|id, _| pending.contains_key(id));

        let mut idle_times = BTreeMap::new();
        for (id, new) in pending {
            let broker = self.broker(*id, now);
            let old = broker.pending;

            // Retention can delete more than is copied, so a smaller size is progress too.
            let has_copied = old.bytes.zip(new.bytes).is_some_and(|(old, new)| old != new);
            if has_copied || new.count < old.count {
                broker.idle_since = now;
                broker.has_progressed = true;
            }

            broker.pending = PendingCopies { count: new.count, bytes: new.bytes.or(old.bytes) };
            idle_times.insert(*id, now.since(broker.idle_since));
        }
        idle_times
    }

    /// Whether a broker has made any progress during this wait.
    pub fn has_progressed(&self, id: i32) -> bool {
        self.0.get(&id).is_some_and(|broker| broker.has_progressed)
    }

    fn broker(&mut self, id: i32, now: MonoTime) -> &mut BrokerProgress {
        let pending = PendingCopies::default();
        self.0.entry(id).or_insert(BrokerProgress {
            pending,
            idle_since: now,
            has_progressed: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Broker 7 gets three replicas. Each row has the time in seconds, the number and the size of
    /// those that are pending, and the expected idle time. Returns whether the broker has made
    /// progress.
    #[track_caller]
    fn check(rows: &[(u64, usize, Option<u64>, u64)]) -> bool {
        let mut detector = StallDetector::new([7; 3].into_iter());
        for &(time, count, bytes, expected) in rows {
            let now = MonoTime::ZERO + Duration::from_secs(time);
            let idle_times = detector.observe(now, &[(7, PendingCopies { count, bytes })].into());
            assert_eq!(idle_times[&7].as_secs(), expected, "at {time} s");
        }
        detector.has_progressed(7)
    }

    #[test]
    fn a_broker_that_cannot_fetch_is_idle_from_the_start() {
        assert!(!check(&[(5, 3, Some(0), 5), (300, 3, Some(0), 300)]));
    }

    #[test]
    fn any_change_of_the_size_is_progress() {
        assert!(check(&[(5, 3, Some(9), 5), (10, 3, Some(10), 0), (15, 3, Some(4), 0)]));
    }

    #[test]
    fn a_complete_replica_is_progress_also_before_the_first_observation() {
        assert!(check(&[(5, 1, Some(0), 0), (300, 1, Some(0), 295)]));
    }

    #[test]
    fn a_broker_that_responds_only_sometimes_makes_no_progress_by_that() {
        let rows = [(5, 3, None, 5), (10, 3, Some(8), 10), (15, 3, None, 15), (20, 3, Some(8), 20)];
        assert!(!check(&rows));
    }
}
