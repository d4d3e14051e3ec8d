//! What happens in the liveness phase of a seed: the core, the faulty workers and their faults,
//! rules and marks.

use std::fmt;
use std::time::Duration;

use quorate_metadata::balancing::BrokerMark;
use quorate_types::Rng;

use crate::kafka::shards::storage_faults::StorageFault;

/// The values of the label that placement rules name.
pub(super) const POOLS: [&str; 2] = ["a", "b"];

/// All faults and events begin within this time.
pub(super) const LAST_EVENT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) workers: Vec<PlannedWorker>,
    /// Whether the new topics have placement rules.
    pub(super) has_rules: bool,
    /// The time that each `open` on the core needs of a shared disk.
    pub(super) disk_time: Option<Duration>,
    pub(super) poison: Option<Poison>,
    /// The events, with their times after the start of the faults.
    pub(super) events: Vec<(Duration, Event)>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PlannedWorker {
    /// `None` for a worker of the core.
    pub(super) fault: Option<LastingFault>,
    pub(super) pool: &'static str,
    pub(super) mark: Option<BrokerMark>,
    /// Whether it joins during the phase. Otherwise it has got its share of the shards before.
    pub(super) is_new: bool,
}

/// A fault of a worker that never ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastingFault {
    Storage(StorageFault),
    /// It is killed at this interval, and restarts at its address.
    CrashLoop(Duration),
    /// At this interval its heartbeats are lost for longer than a session.
    LostSessions(Duration),
    /// Its packets take this much longer in each direction.
    SlowLink(Duration),
    /// Its heartbeats arrive and keep its session, but their responses are too late for a lease.
    LateRenewals,
}

/// The shards that kill their workers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Poison {
    pub(super) shard_count: i32,
    /// How long after its `open` a shard does that; `None` for during the `open`.
    pub(super) delay: Option<Duration>,
}

/// Workers are named by their index in the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    /// A new worker joins, and a faulty one gets its fault.
    Begin(usize),
    /// The next crash or lost session of a faulty worker.
    RepeatFault(usize),
    DeliverHeartbeats(usize),
    Restart(usize),
    /// A worker of the core is gone for good.
    Kill(usize),
    Leave(usize),
    CreatePoison,
    /// The active controller gets a lasting fault, or is restarted if the quorum needs it.
    FailController,
}

impl Plan {
    pub(super) fn random(rng: &mut Rng, session: Duration, call_timeout: Duration) -> Plan {
        let core_count = 1 + rng.index(3);
        let faulty_count = rng.index(5);
        let has_marks = rng.one_in(2);

        // Faults often have a common cause, such as a bad release, and then begin together.
        let common = rng.one_in(2).then(|| random_fault(rng, session, call_timeout));
        let are_new = rng.one_in(2);

        let mut workers = Vec::new();
        let mut events = Vec::new();
        for index in 0..core_count + faulty_count {
            let fault = (index >= core_count)
                .then(|| common.unwrap_or_else(|| random_fault(rng, session, call_timeout)));
            let mark = [BrokerMark::Drain, BrokerMark::Demote][rng.index(2)];
            let is_new = match fault {
                None => index > 0 && rng.one_in(4),
                Some(_) if common.is_some() => are_new,
                Some(_) => rng.one_in(2),
            };
            workers.push(PlannedWorker {
                fault,
                // A topic can be created only if its pool has a worker.
                pool: if index == 0 { POOLS[0] } else { POOLS[rng.index(2)] },
                mark: (has_marks && rng.one_in(3)).then_some(mark),
                is_new,
            });

            if fault.is_some() || is_new {
                let latest = if common.is_some() { Duration::ZERO } else { LAST_EVENT / 2 };
                events.push((rng.duration(Duration::ZERO, latest), Event::Begin(index)));
            }
        }

        let poison = rng.one_in(5).then(|| Poison {
            shard_count: [1, 1, 2, 3][rng.index(4)],
            delay: rng.one_in(3).then(|| rng.duration(Duration::ZERO, Duration::from_secs(1))),
        });

        // More than four concurrent calls all exceed their timeout. They come when a worker is
        // killed.
        let disk_time = rng.one_in(6).then(|| call_timeout / 4);
        let loss = match rng.below(4) {
            _ if disk_time.is_some() && core_count > 1 => Some(Event::Kill(0)),
            0 => Some(Event::Kill(0)),
            1 => Some(Event::Leave(0)),
            _ => None,
        };
        let failover = rng.one_in(2).then_some(Event::FailController);
        for event in [poison.map(|_| Event::CreatePoison), loss, failover].into_iter().flatten() {
            events.push((rng.duration(Duration::ZERO, LAST_EVENT), event));
        }

        Plan { workers, has_rules: !rng.one_in(3), disk_time, poison, events }
    }

    /// The number of healthy workers that a poison shard may kill before it is quarantined.
    ///
    /// A trial has to be repeated if other shards arrive during it. They have more time for that if
    /// the shard kills after its `open`, and they keep arriving if a storage fails them or a second
    /// such shard kills their workers.
    pub(super) fn poison_deaths_max(&self) -> u32 {
        let has_storage_fault = self
            .workers
            .iter()
            .any(|worker| matches!(worker.fault, Some(LastingFault::Storage(_))));
        let kills_late = self.poison.is_some_and(|poison| poison.delay.is_some());
        let has_several = self.poison.is_some_and(|poison| poison.shard_count > 1);

        let without_restarts =
            if has_storage_fault || self.disk_time.is_some() || (kills_late && has_several) {
                6
            } else if kills_late {
                4
            } else {
                3
            };

        // Workers restart here, so the controller spends up to two more to exclude a common cause.
        without_restarts + 2
    }

    /// Whether the calls of a worker take so close to their timeout that some succeed and some
    /// fail.
    pub(super) fn has_marginal_worker(&self, call_timeout: Duration) -> bool {
        self.workers.iter().any(|worker| match worker.fault {
            Some(LastingFault::Storage(StorageFault::Slow(_, time))) => {
                time > call_timeout * 4 / 5 && time <= call_timeout
            }
            _ => false,
        })
    }

    pub(super) fn has_crash_loop(&self) -> bool {
        self.workers.iter().any(|worker| matches!(worker.fault, Some(LastingFault::CrashLoop(_))))
    }
}

/// One line for the report of a violation.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for PlannedWorker { fault, pool, mark, is_new } in &self.workers {
            write!(f, "[{}in {pool}", if *is_new { "new " } else { "" })?;
            mark.iter().try_for_each(|mark| write!(f, ", {mark}"))?;
            fault.iter().try_for_each(|fault| write!(f, ", {fault:.1?}"))?;
            f.write_str("] ")?;
        }

        f.write_str(if self.has_rules { "with rules" } else { "without rules" })?;
        self.disk_time.iter().try_for_each(|_| f.write_str(", a shared disk"))?;
        self.poison.iter().try_for_each(|poison| write!(f, ", {poison:.1?}"))?;

        let is_listed = |event: &Event| !matches!(event, Event::Begin(_) | Event::CreatePoison);
        let mut events = self.events.iter().filter(|(_, event)| is_listed(event));
        events.try_for_each(|(at, event)| write!(f, ", {event:?} at {at:.1?}"))
    }
}

fn random_fault(rng: &mut Rng, session: Duration, call_timeout: Duration) -> LastingFault {
    match rng.below(12) {
        0 | 1 => LastingFault::CrashLoop(rng.duration(session / 2, session * 5)),
        2 => LastingFault::LostSessions(rng.duration(session * 3, session * 10)),
        3 => LastingFault::SlowLink(rng.duration(session / 50, session / 3)),
        4 => LastingFault::LateRenewals,
        _ => LastingFault::Storage(StorageFault::random(rng, call_timeout)),
    }
}
