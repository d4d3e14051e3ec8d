//! Decides what `--continuous` does next. It does no I/O: the time and the state of the cluster are
//! arguments.
//!
//! A broker is *down* if it has replicas and does not run. It is *dead* once it has been seen down
//! for the whole delay. The first row that applies decides:
//!
//! | Condition | Decision | Reason |
//! |---|---|---|
//! | the balancer is paused | `Paused` | |
//! | the controller rebalances, or its repair is on and a down or draining broker has replicas of partitions with a leader | `WaitForController` | two planners would undo each other's moves |
//! | more brokers are down than the limit | `TooManyDown` | that is a network fault, and copying would make it worse |
//! | a broker is down, but not dead | `WaitForRestart` | a restart must move no replica |
//! | else | `Balance`, without the dead brokers and the draining ones | |
//!
//! The delay of a broker begins again when it runs, while too many are down, and when the cluster
//! cannot be read. A broker that was cut off needs time to return, and one that nobody has watched
//! may have run meanwhile.
//!
//! A broker whose moves have [stalled](super::stall) is *ejected* for a while, so that the next
//! plan chooses other receivers. The cause can also be the leader of a partition, so the stalled
//! partitions come last in that plan.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::types::{Backoff, MonoTime};

use super::stall::Stalled;

/// How long a broker gets no replicas after its moves have stalled.
const EJECTION_TIME: Duration = Duration::from_secs(600);

/// The pause after failures grows up to this, or stays at the interval if that is longer.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(300);

/// The settings of a [`Decider`].
#[derive(Debug, Clone, Copy)]
pub struct DeciderConfig {
    /// The time between two observations, and the first pause after a failure.
    pub interval: Duration,
    /// How long a broker must be down before it is replaced.
    pub replace_after: Duration,
    /// If more brokers are down, none is replaced.
    pub down_brokers_max: usize,
}

/// What a decision depends on.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    pub is_paused: bool,
    /// Whether the controller rebalances, or moves the replicas of a broker that is down or
    /// draining.
    pub is_controller_moving: bool,
    /// The brokers that have replicas and do not run.
    pub down: BTreeSet<i32>,
    /// The brokers that are marked for a drain.
    pub draining: BTreeSet<i32>,
}

/// What to do until the next observation. See the [module](self).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Paused,
    WaitForController,
    TooManyDown(BTreeSet<i32>),
    WaitForRestart(BTreeSet<i32>),
    Balance { dead: BTreeSet<i32>, draining: BTreeSet<i32> },
}

/// The state between two observations.
pub struct Decider {
    config: DeciderConfig,
    down_since: BTreeMap<i32, MonoTime>,
    decision: Option<Decision>,
    backoff: Backoff,
    retry_at: MonoTime,
    ejected_until: BTreeMap<i32, MonoTime>,
    /// When the move of a partition has last stalled, by its name.
    stalled_at: BTreeMap<String, MonoTime>,
}

impl Decider {
    pub fn new(config: DeciderConfig) -> Decider {
        let backoff = Backoff::new(config.interval, MAX_RETRY_PAUSE.max(config.interval));
        Decider {
            config,
            down_since: BTreeMap::new(),
            decision: None,
            backoff,
            retry_at: MonoTime::ZERO,
            ejected_until: BTreeMap::new(),
            stalled_at: BTreeMap::new(),
        }
    }

    /// Handles an observation.
    pub fn decide(&mut self, now: MonoTime, observed: Observation) -> Decision {
        let Observation { is_paused, is_controller_moving, down, draining } = observed;
        self.ejected_until.retain(|_, until| now < *until);

        let has_too_many = down.len() > self.config.down_brokers_max;
        self.down_since.retain(|id, _| down.contains(id) && !has_too_many);

        let mut awaited = BTreeSet::new();
        for id in down.iter().filter(|_| !has_too_many) {
            let since = *self.down_since.entry(*id).or_insert(now);
            if now.since(since) < self.config.replace_after {
                awaited.insert(*id);
            }
        }

        let decision = if is_paused {
            Decision::Paused
        } else if is_controller_moving {
            Decision::WaitForController
        } else if has_too_many {
            Decision::TooManyDown(down)
        } else if !awaited.is_empty() {
            Decision::WaitForRestart(awaited)
        } else {
            Decision::Balance { dead: down, draining }
        };

        // The failures of other work must not delay the replacement of a dead broker.
        if self.decision.as_ref().is_some_and(|last| *last != decision) {
            self.retry_at = now;
        }
        self.decision = Some(decision.clone());
        decision
    }

    /// Whether the pause after the last failure is over.
    pub fn can_retry(&self, now: MonoTime) -> bool {
        now >= self.retry_at
    }

    /// Handles a plan that has run to its end.
    pub fn on_success(&mut self) {
        self.backoff.reset();

        // A plan without the ejected brokers may have left the stalled partitions out.
        if self.ejected_until.is_empty() {
            self.stalled_at.clear();
        }
    }

    /// Handles moves that were given up.
    pub fn on_stall(&mut self, now: MonoTime, stalled: &Stalled) {
        self.ejected_until
            .extend(stalled.ejected_brokers.iter().map(|id| (*id, now + EJECTION_TIME)));
        self.stalled_at.extend(stalled.partitions.iter().map(|name| (name.clone(), now)));
    }

    /// The brokers that are ejected because of stalled moves, as of the last observation.
    pub fn ejected_brokers(&self) -> impl Iterator<Item = i32> {
        self.ejected_until.keys().copied()
    }

    /// When the move of a partition has last stalled.
    pub fn stalled_at(&self, partition: &str) -> Option<MonoTime> {
        self.stalled_at.get(partition).copied()
    }

    /// Handles a plan that has failed, and returns the pause before the next one.
    pub fn on_failure(&mut self, now: MonoTime) -> Duration {
        let pause = self.backoff.next_delay();
        self.retry_at = now + pause;
        pause
    }

    /// Handles an observation that has failed, and returns the pause before the next one.
    pub fn on_unreadable_cluster(&mut self, now: MonoTime) -> Duration {
        self.down_since.clear();
        self.on_failure(now)
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Paused, TooManyDown, WaitForRestart};
    use super::*;

    fn decider(down_brokers_max: usize) -> Decider {
        let [interval, replace_after] = [10, 60].map(Duration::from_secs);
        Decider::new(DeciderConfig { interval, replace_after, down_brokers_max })
    }

    fn at(seconds: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_secs(seconds)
    }

    fn down<const N: usize>(ids: [i32; N]) -> Observation {
        Observation { down: ids.into(), ..Default::default() }
    }

    fn replace<const N: usize>(ids: [i32; N]) -> Decision {
        Decision::Balance { dead: ids.into(), draining: BTreeSet::new() }
    }

    /// Each row has the time in seconds, the observation and the expected decision.
    #[track_caller]
    fn check(down_brokers_max: usize, rows: &[(u64, Observation, Decision)]) {
        let mut decider = decider(down_brokers_max);
        for (time, observed, expected) in rows {
            assert_eq!(decider.decide(at(*time), observed.clone()), *expected, "at {time} s");
        }
    }

    #[test]
    fn a_broker_is_replaced_after_the_delay() {
        let rows = [
            (0, down([]), replace([])),
            (10, down([7]), WaitForRestart([7].into())),
            (69, down([7]), WaitForRestart([7].into())),
            (70, down([7]), replace([7])),
            (80, down([]), replace([])),
        ];
        check(1, &rows);
    }

    #[test]
    fn each_restart_has_the_whole_delay() {
        let rows = [
            (0, down([7]), WaitForRestart([7].into())),
            (50, down([6]), WaitForRestart([6].into())),
            (100, down([7]), WaitForRestart([7].into())),
            (159, down([7]), WaitForRestart([7].into())),
        ];
        check(1, &rows);
    }

    #[test]
    fn no_broker_is_replaced_while_too_many_are_down_or_just_afterwards() {
        let rows = [
            (0, down([7]), WaitForRestart([7].into())),
            (10, down([6, 7]), TooManyDown([6, 7].into())),
            (900, down([6, 7]), TooManyDown([6, 7].into())),
            (910, down([7]), WaitForRestart([7].into())),
            (970, down([7]), replace([7])),
        ];
        check(1, &rows);
    }

    #[test]
    fn a_replacement_waits_for_another_broker_that_may_restart() {
        let rows = [
            (0, down([7]), WaitForRestart([7].into())),
            (60, down([6, 7]), WaitForRestart([6].into())),
            (120, down([6, 7]), replace([6, 7])),
        ];
        check(2, &rows);
    }

    #[test]
    fn a_pause_stops_replacements_and_drains_but_not_the_delay() {
        let observed = |is_paused| Observation { is_paused, draining: [5].into(), ..down([7]) };
        let rows = [
            (0, observed(true), Paused),
            (60, observed(true), Paused),
            (70, observed(false), Decision::Balance { dead: [7].into(), draining: [5].into() }),
        ];
        check(1, &rows);
    }

    #[test]
    fn nothing_is_planned_while_the_controller_repairs() {
        let repairing = Observation { is_controller_moving: true, ..down([7]) };
        let rows = [
            (0, repairing.clone(), Decision::WaitForController),
            (600, repairing, Decision::WaitForController),
            (610, down([]), replace([])),
        ];
        check(1, &rows);
    }

    #[test]
    fn the_delay_begins_again_after_the_cluster_was_unreadable() {
        let mut decider = decider(1);
        decider.decide(at(0), down([7]));
        decider.on_unreadable_cluster(at(10));
        assert_eq!(decider.decide(at(100), down([7])), WaitForRestart([7].into()));
    }

    #[test]
    fn an_ejection_ends_by_itself() {
        let mut decider = decider(1);
        let description = String::new();
        let partitions = vec!["a-0".to_owned()];
        decider.on_stall(at(0), &Stalled { description, ejected_brokers: [7].into(), partitions });

        for (time, ejected, stalled_at) in [(599, vec![7], Some(at(0))), (600, vec![], None)] {
            decider.decide(at(time), down([]));
            decider.on_success();
            assert_eq!(Vec::from_iter(decider.ejected_brokers()), ejected);
            assert_eq!(decider.stalled_at("a-0"), stalled_at);
        }
    }

    #[test]
    fn the_pause_doubles_with_each_failure_until_a_success() {
        let mut decider = decider(1);
        let pauses = [(); 7].map(|()| decider.on_failure(at(0)).as_secs());
        assert_eq!(pauses, [10, 20, 40, 80, 160, 300, 300]);
        decider.on_success();
        assert_eq!(decider.on_failure(at(0)).as_secs(), 10);
    }

    #[test]
    fn only_another_decision_ends_the_pause_early() {
        let mut decider = decider(1);
        decider.decide(at(0), down([]));
        decider.on_failure(at(0));
        decider.decide(at(5), down([]));
        assert!(!decider.can_retry(at(5)) && decider.can_retry(at(10)));
        decider.decide(at(6), down([7]));
        assert!(decider.can_retry(at(6)));
    }
}
