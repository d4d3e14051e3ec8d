//! The common-cause phase: one fault hits all workers, and the outage must not outlast the fault.
//!
//! The controller protects a cluster by holding failures against single workers and shards. If the
//! failures have a common cause, those conclusions are wrong, and can keep healthy shards down.
//!
//! 1. New workers replace the old ones, and serve even shares.
//! 2. The [`Cause`] lasts for up to a minute. Meanwhile the storage can fail for all workers, and
//!    the active controller can restart. A supervisor restarts each worker that crashes.
//! 3. Within [`RECOVERY_TIME`] after the end of the cause, every shard must be served, without an
//!    operator.
//!
//! A few seeds fail at two limits that `docs/guarantees.md` describes. Either the seed overloads
//! workers that declare no shard limit, or an outage of the storage begins during planned moves and
//! ejects their targets.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{MonoTime, NodeId, Rng};

use super::ShardWorkload;
use super::operator::{all_shards, create_request};
use super::run::ShardSimulation;
use super::storage_faults::{Calls, StorageFault};
use crate::kafka::driver::Workload;
use crate::kafka::marks::default_settings_request;
use crate::violation::{CheckResult, InvariantViolation};

const SECOND: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const RECOVERY_TIME: Duration = Duration::from_secs(20);

/// Time for new workers to receive their shares, and for those shards to settle.
const WARM_UP_TIME: Duration = Duration::from_secs(15);

const TOPIC: &str = "tenants";
const SHARD_COUNT: i32 = 48;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// Every worker crashes in `open`, or this long afterwards, until the release is rolled back.
    BadRelease { delay: Option<Duration>, has_backoff: bool },
    /// All workers are killed at this interval.
    MassRestarts(Duration),
    /// Workers die above one and a half times their share, and this many of four are killed once.
    /// If those stay away, the others cannot hold all shards.
    Overload { killed_count: usize, stay_away: bool },
    /// No worker reaches the controllers.
    Cut,
}

#[derive(Debug)]
struct Plan {
    cause: Cause,
    worker_count: usize,
    duration: Duration,
    /// Both begin halfway through the cause. The fault of the storage ends with the cause.
    storage_fault: Option<StorageFault>,
    has_failover: bool,
}

impl Plan {
    fn random(rng: &mut Rng) -> Plan {
        let cause = match rng.below(8) {
            0..4 => {
                let delay_max = [None, Some(SECOND), Some(10 * SECOND)][rng.index(3)];
                let delay = delay_max.map(|max| rng.duration(Duration::ZERO, max));
                Cause::BadRelease { delay, has_backoff: rng.one_in(3) }
            }
            4 => Cause::MassRestarts(rng.duration(2 * SECOND, 15 * SECOND)),
            5 | 6 => {
                let (killed_count, stay_away) = [(2, false), (4, false), (2, true)][rng.index(3)];
                Cause::Overload { killed_count, stay_away }
            }
            _ => Cause::Cut,
        };

        let storage_faults = [
            StorageFault::Fails(Calls::All),
            StorageFault::Hangs(Calls::All),
            StorageFault::ReadOnly,
        ];
        let is_overload = matches!(cause, Cause::Overload { .. });
        Plan {
            cause,
            worker_count: if is_overload { 4 } else { 1 + rng.index(4) },
            duration: rng.duration(10 * SECOND, 60 * SECOND),
            storage_fault: rng.one_in(3).then(|| storage_faults[rng.index(3)]),
            has_failover: rng.one_in(4),
        }
    }
}

struct CommonCausePhase<'a, W> {
    sim: &'a mut ShardSimulation<W>,
    plan: Plan,
    machines: Vec<NodeId>,
    /// When the supervisor starts the next process of each machine that has none.
    restarts: BTreeMap<NodeId, MonoTime>,
    next_mass_restart: Option<MonoTime>,
    /// The crashes that the release or an overload has caused.
    crash_count: u32,
}

/// Runs the phase in a cluster without faults.
pub(super) fn run<W: ShardWorkload>(sim: &mut ShardSimulation<W>) -> CheckResult {
    let plan = Plan::random(&mut sim.nodes.rng);
    let mut phase = CommonCausePhase {
        sim,
        plan,
        machines: Vec::new(),
        restarts: BTreeMap::new(),
        next_mass_restart: None,
        crash_count: 0,
    };

    phase.set_up()?;
    phase.begin_cause();
    phase.run_for(phase.plan.duration / 2)?;
    phase.add_further_faults()?;
    phase.run_for(phase.plan.duration / 2)?;
    phase.end_cause()?;
    phase.check_recovery()
}

impl<W: ShardWorkload> CommonCausePhase<'_, W> {
    fn set_up(&mut self) -> CheckResult {
        self.sim.faults.lock().is_liveness_phase = true;
        self.sim.has_default_concurrency = true;
        self.sim.heal()?;

        let old_workers = self.sim.running_workers();
        for _ in 0..self.plan.worker_count {
            let machine = self.sim.add_machine(None, None);
            self.sim.start_worker(machine)?;
            self.machines.push(machine);
        }
        self.sim.worker_count = 0;
        old_workers.into_iter().try_for_each(|machine| self.sim.nodes.shut_down(machine))?;
        self.sim.nodes.send_to_controller(default_settings_request())?;
        self.sim.run_for(self.sim.nodes.cluster.spec.session_timeout)?;

        self.sim.required_topics.insert(TOPIC, create_request(TOPIC, SHARD_COUNT, None));
        self.sim.wait_until_shards_are_open("every shard is open on new workers")?;
        self.sim.run_for(WARM_UP_TIME)
    }

    fn begin_cause(&mut self) {
        self.sim.nodes.note(None, || format!("the common cause begins: {:.1?}", self.plan));
        match self.plan.cause {
            Cause::BadRelease { delay, .. } => {
                self.sim.faults.lock().is_bad_release = true;
                self.sim.faults.lock().poison_delay = delay;
                self.kill_first(self.plan.worker_count, SECOND);
            }
            Cause::MassRestarts(_) => self.next_mass_restart = Some(self.sim.nodes.now),
            Cause::Overload { killed_count, stay_away } => {
                // The controller can count on a worker only if that is back within the shortest
                // session.
                let delay = if stay_away { self.plan.duration } else { SAMPLE_INTERVAL };
                self.kill_first(killed_count, delay);
            }
            Cause::Cut => self.machines.iter().for_each(|machine| self.sim.nodes.isolate(*machine)),
        }
    }

    fn add_further_faults(&mut self) -> CheckResult {
        if let Some(fault) = self.plan.storage_fault {
            self.machines.iter().for_each(|machine| self.sim.set_storage_fault(*machine, fault));
        }
        if self.plan.has_failover
            && let Some(active) = self.sim.nodes.active_controller()
        {
            self.sim.nodes.kill(active);
            self.sim.nodes.start(active)?;
        }
        Ok(())
    }

    fn end_cause(&mut self) -> CheckResult {
        self.sim.nodes.note(None, || "the common cause ends");
        self.next_mass_restart = None;
        if std::mem::take(&mut self.sim.faults.lock().is_bad_release) {
            self.kill_first(self.plan.worker_count, Duration::ZERO);
        }
        self.sim.heal()
    }

    fn check_recovery(&mut self) -> CheckResult {
        let deadline = self.sim.nodes.now + RECOVERY_TIME;
        while let Some(missing) = self.sim.find_unfinished_work() {
            if self.sim.nodes.now >= deadline {
                return self.fail("every shard is served soon after a common cause", missing);
            }
            self.run_for(SAMPLE_INTERVAL)?;
        }

        let image = self.sim.image();
        let ejection = image.ejected_workers().find_map(|id| image.worker_ejection(id));
        match self.plan.cause {
            Cause::Overload { stay_away: false, .. }
                if self.crash_count > 0 && self.plan.storage_fault.is_none() =>
            {
                let detail = format!("{} workers have died", self.crash_count);
                self.fail("no worker is overloaded while others have room", detail)
            }
            Cause::Cut | Cause::MassRestarts(_) if ejection.is_some() => {
                self.fail("a fault of all workers ejects none", format!("{ejection:?}"))
            }
            _ => Ok(()),
        }
    }

    fn fail(&self, invariant: &'static str, detail: String) -> CheckResult {
        Err(InvariantViolation::new(invariant, format!("{detail}; {:.1?}", self.plan)))
    }

    /// Runs the cluster, with the crashes that the cause brings and the supervisor's restarts.
    fn run_for(&mut self, time: Duration) -> CheckResult {
        let until = self.sim.nodes.now + time;
        while self.sim.nodes.now < until {
            self.sim.run_for(SAMPLE_INTERVAL)?;
            let now = self.sim.nodes.now;

            if let Cause::MassRestarts(interval) = self.plan.cause
                && self.next_mass_restart.is_some_and(|at| at <= now)
            {
                self.next_mass_restart = Some(now + interval);
                self.kill_first(self.plan.worker_count, SECOND);
            }

            let poisoned = std::mem::take(&mut self.sim.faults.lock().poisoned);
            for machine in self.sim.running_workers() {
                if poisoned.iter().any(|(other, _)| *other == machine)
                    || self.is_overloaded(machine)
                {
                    self.kill(machine, self.restart_delay());
                    self.crash_count += 1;
                }
            }

            for (machine, _) in self.restarts.clone().into_iter().filter(|(_, at)| *at <= now) {
                self.restarts.remove(&machine);
                self.sim.restart_worker(machine)?;
            }
        }
        Ok(())
    }

    fn is_overloaded(&self, machine: NodeId) -> bool {
        if !matches!(self.plan.cause, Cause::Overload { .. }) {
            return false;
        }

        let shards = all_shards(self.sim.image());
        let id = self.sim.workers[&machine].id;
        let invariants = self.sim.invariants.lock();
        let held = shards
            .iter()
            .filter(|shard| invariants.serving_machine(shard.id, id, shard.epoch).is_some());
        held.count() * self.plan.worker_count * 2 > shards.len() * 3
    }

    fn restart_delay(&self) -> Duration {
        match self.plan.cause {
            Cause::BadRelease { has_backoff: true, .. } => {
                SECOND * 2u32.saturating_pow(self.crash_count / self.plan.worker_count as u32)
            }
            _ => SECOND,
        }
    }

    fn kill_first(&mut self, count: usize, restart_delay: Duration) {
        for index in 0..count {
            self.kill(self.machines[index], restart_delay);
        }
    }

    fn kill(&mut self, machine: NodeId, restart_delay: Duration) {
        self.sim.nodes.kill(machine);
        self.restarts.insert(machine, self.sim.nodes.now + restart_delay);
    }
}
