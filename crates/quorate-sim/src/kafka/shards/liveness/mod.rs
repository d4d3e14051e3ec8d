//! The liveness phase: faults last, no operator helps, and the shards must be served all the same.
//!
//! A check after all faults have ended cannot see an outage that lasts as long as its fault does.
//! So this phase picks a healthy *core*: a majority of the controllers, and one to three workers.
//! Up to four other workers misbehave until the run ends. The idea is that of TigerBeetle's
//! liveness mode.
//!
//! 1. New workers replace the old ones, and the operator creates topics and sets marks
//!    ([`events`]).
//! 2. The faults of the [`plan`] begin. After the last loss of a healthy worker, the controller has
//!    [`SETTLE_TIME`] to learn which workers are bad.
//! 3. For [`CONVERGED_TIME`] only trials may move shards.
//! 4. A worker of the core stops, after `health --without` was asked about it.
//!
//! The gaps of all shards and the answers of [`health`] are checked from step 2 on. A violation
//! does not end the phase, so that the report has all figures.
//!
//! # Known failures
//! About one new history in two hundred violates a bound, and any change of timing draws new
//! histories. Two cases are known. Both arise because a fetch ends with its segment, and the
//! simulator's segments can be tiny:
//!
//! - The only worker crashes, and needs most of the allowed gap to fetch the log.
//! - A worker on a slow link passes its trial, but cannot keep up with the records that move its
//!   share to it. The worker loses its session, is ejected for a minute, and then repeats this.

mod availability;
mod events;
mod health;
mod plan;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::balancing::BrokerMark;
use quorate_metadata::{ConfigResource, MetadataImage, PartitionId};
use quorate_placement::{PlacementSpec, TopicDescription, UsableBroker};
use quorate_types::{MonoTime, NodeId, Rng};

pub use self::availability::Availability;
use self::availability::{AvailabilityMeter, Sample};
use self::plan::{Event, LastingFault, Plan, PlannedWorker};
use super::ShardWorkload;
use super::operator::{Shard, all_shards};
use super::run::{POOL_LABEL, ShardSimulation};
use super::storage_faults::{POISON_TOPIC, StorageFault};
use crate::kafka::driver::Workload;
use crate::violation::{CheckResult, InvariantViolation};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const HEALTH_INTERVAL: Duration = Duration::from_secs(2);

const SETTLE_TIME: Duration = Duration::from_secs(60);

/// Time for a session to end, and for a worker to pass its trial and get its share.
const REBALANCE_TIME: Duration = Duration::from_secs(20);

/// The longest that a worker needs to clear one suspect: the five seconds after an `open` in which
/// a death counts against a shard, the controller's margin, and a heartbeat.
const SUSPECT_TEST_TIME: Duration = Duration::from_secs(7);

/// The longest that a suspect waits for a worker that is stable and opens nothing else.
const QUIET_WORKER_WAIT: Duration = Duration::from_secs(30);

/// An ejected worker gets a trial once a minute, so it can have two in this time.
const CONVERGED_TIME: Duration = Duration::from_secs(65);
const MAX_TRIALS_PER_WORKER: u32 = 2;

/// A failed trial moves a shard to the ejected worker and on to a healthy one. A third move can
/// restore the balance.
const MAX_MOVES_PER_TRIAL: u64 = 3;

/// Crashes can coincide with each attempt to open an innocent shard. Further crashes end its
/// quarantine within this time.
const MAX_FALSE_QUARANTINE: Duration = Duration::from_secs(90);

/// A worker with this many shards can spare one for an empty worker, whatever their loads are.
const SPARE_SHARDS: usize = 4;

/// A worker of the plan, on its machine.
#[derive(Debug, Clone, Copy)]
struct Worker {
    planned: PlannedWorker,
    machine: NodeId,
    /// Whether it has not joined yet, or was stopped for good.
    is_gone: bool,
    /// Its calls of `prepare` and `open` before the active controller could see its fault; `None`
    /// until that begins.
    attempts_before: Option<u64>,
    /// Whether it was fenced at the last sample.
    is_fenced: bool,
}

impl Worker {
    fn is_core(&self) -> bool {
        self.planned.fault.is_none()
    }
}

struct LivenessPhase<'a, W> {
    sim: &'a mut ShardSimulation<W>,
    plan: Plan,
    /// The longest session that a worker can have.
    session: Duration,
    /// In the order of the plan.
    workers: Vec<Worker>,
    events: Vec<(MonoTime, Event)>,
    meter: AvailabilityMeter,
    next_health_check: MonoTime,
    /// The crashes and lost sessions that faults have caused.
    lost_session_count: u32,
    /// When a worker of the core was last killed or asked to leave.
    last_loss: MonoTime,
    /// When a suspect was last waiting for its turn.
    last_suspect: MonoTime,
    /// The most suspects that there have been at one time.
    suspect_count_max: u32,
    /// The workers of the core that each poison shard has killed.
    poison_deaths: BTreeMap<i32, u32>,
    /// When each innocent shard was first seen in quarantine.
    false_quarantines: BTreeMap<PartitionId, MonoTime>,
    /// The first violation of each invariant.
    violations: Vec<InvariantViolation>,
}

/// Runs the phase in a cluster without faults. Its result names all invariants that were violated.
pub(super) fn run<W: ShardWorkload>(sim: &mut ShardSimulation<W>) -> CheckResult {
    let spec = &sim.nodes.cluster.spec;
    let session = spec.other_session_timeouts.values().fold(spec.session_timeout, |a, b| a.max(*b));
    let plan = Plan::random(&mut sim.nodes.rng, session, sim.options.call_timeout);
    sim.nodes.note(None, || format!("the liveness phase is set up: {plan:?}"));

    let mut phase = LivenessPhase {
        sim,
        plan,
        session,
        workers: Vec::new(),
        events: Vec::new(),
        meter: AvailabilityMeter::default(),
        next_health_check: MonoTime::ZERO,
        lost_session_count: 0,
        last_loss: MonoTime::ZERO,
        last_suspect: MonoTime::ZERO,
        suspect_count_max: 0,
        poison_deaths: BTreeMap::new(),
        false_quarantines: BTreeMap::new(),
        violations: Vec::new(),
    };
    let result = phase.run();
    phase.sim.availability = Some(phase.meter.totals);
    result?;

    let mut violations = phase.violations.into_iter();
    let Some(mut first) = violations.next() else {
        return Ok(());
    };
    for later in violations {
        first.detail += &format!("; later also {later}");
    }
    first.detail += &format!("; the faults: {}", phase.plan);
    Err(first)
}

impl<W: ShardWorkload> LivenessPhase<'_, W> {
    fn run(&mut self) -> CheckResult {
        self.set_up()?;
        self.sim.nodes.note(None, || "the lasting faults begin");
        for (after, event) in self.plan.events.clone() {
            self.schedule(after, event);
        }
        self.run_for(SETTLE_TIME)?;

        // A healthy worker that was killed twice is ejected for a minute, and gets its share again
        // afterwards.
        while self.violations.is_empty()
            && self.sim.nodes.now
                < (self.last_loss + SETTLE_TIME).max(self.last_suspect) + REBALANCE_TIME
        {
            self.run_for(HEALTH_INTERVAL)?;
        }

        self.check_convergence()?;
        self.check_health_without()
    }

    fn run_for(&mut self, time: Duration) -> CheckResult {
        let until = self.sim.nodes.now + time;
        while self.sim.nodes.now < until {
            self.take_sample()?;
            if self.next_health_check <= self.sim.nodes.now {
                self.next_health_check = self.sim.nodes.now + HEALTH_INTERVAL;
                self.check_health()?;
            }
        }
        Ok(())
    }

    fn fail(&mut self, invariant: &'static str, detail: String) {
        if self.violations.iter().all(|known| known.invariant != invariant) {
            let violation = InvariantViolation::new(invariant, detail);
            self.sim.nodes.note(None, || format!("violated: {violation}"));
            self.violations.push(violation);
        }
    }

    /// Runs for one interval, and then looks at all shards.
    fn take_sample(&mut self) -> CheckResult {
        self.run_due_events()?;
        self.sim.run_for(SAMPLE_INTERVAL)?;

        let now = self.sim.nodes.now;
        let image = self.sim.image().clone();
        self.count_sessions_lost_to_slow_links(&image);

        let mut shards = all_shards(&image);
        shards.retain(|shard| !image.is_being_deleted(shard.id.topic));
        self.meter.shards.retain(|id, _| shards.iter().any(|shard| shard.id == *id));

        let suspect_count = shards.iter().filter(|shard| is_suspect(&image, shard)).count();
        self.suspect_count_max = self.suspect_count_max.max(suspect_count as u32);

        for of_topic in shards.chunk_by(|one, other| one.id.topic == other.id.topic) {
            let topic = of_topic[0].topic;
            let is_required =
                topic != POISON_TOPIC && self.allowed_workers(topic).any(Worker::is_core);

            for shard in of_topic {
                let is_excused = topic != POISON_TOPIC
                    && shard.is_quarantined
                    && self.check_false_quarantine(shard, is_required);
                let sample = self.sample(shard, is_required && !is_excused);
                let history = *self.meter.add(now, SAMPLE_INTERVAL, shard.id, sample);
                let since = history.last_available;
                if since == now {
                    continue;
                }

                let mut gap_max = self.gap_max();
                if history.was_suspect {
                    self.last_suspect = now;
                    gap_max += QUIET_WORKER_WAIT + SUSPECT_TEST_TIME * self.suspect_count_max;
                }

                // Each loss of a healthy worker may interrupt a shard anew.
                if now.since(since.max(self.last_loss)) > gap_max {
                    let failure = image.shard_failure(shard.id).map(|failure| failure.to_string());
                    let gap = now.since(since);
                    let detail = format!("{shard} after {gap:.1?}, with the failure {failure:?}");
                    self.fail("a shard that a healthy worker may own is served", detail);
                }
            }
        }
        Ok(())
    }

    /// Checks the quarantine of an innocent shard. Returns whether the controller could not know
    /// better.
    fn check_false_quarantine(&mut self, shard: &Shard<'_>, has_core_worker: bool) -> bool {
        let now = self.sim.nodes.now;
        let since = *self.false_quarantines.entry(shard.id).or_insert(now);

        // If there is a healthy worker, suspects are tried on it. It dies only of poison, and then
        // not for long.
        let may_be_dead = self.plan.poison.is_some() && now.since(since) <= MAX_FALSE_QUARANTINE;
        let is_excused = self.plan.has_crash_loop() && (may_be_dead || !has_core_worker);
        if !is_excused {
            let detail = format!("{shard}, for {:.1?}", now.since(since));
            self.fail("only a shard that kills workers is quarantined", detail);
        }
        is_excused
    }

    /// Whether a slow link costs a session depends on the timing, so no event counts that.
    fn count_sessions_lost_to_slow_links(&mut self, image: &MetadataImage) {
        for worker in &mut self.workers {
            if !worker.is_gone && matches!(worker.planned.fault, Some(LastingFault::SlowLink(_))) {
                let id = self.sim.workers[&worker.machine].id;
                let is_fenced = image.broker(id).is_some_and(|broker| broker.fenced);
                self.lost_session_count += u32::from(is_fenced && !worker.is_fenced);
                worker.is_fenced = is_fenced;
            }
        }
    }

    fn sample(&self, shard: &Shard<'_>, is_required: bool) -> Sample {
        let owner = shard.phase.serving_owner();
        let machine = owner.and_then(|owner| {
            self.sim.invariants.lock().serving_machine(shard.id, owner, shard.epoch)
        });
        let fault =
            machine.and_then(|machine| self.sim.faults.lock().by_machine.get(&machine).copied());
        Sample {
            is_open_in_log: owner.is_some(),
            is_open: machine.is_some(),
            is_served: machine.is_some() && fault != Some(StorageFault::ReadOnly),
            is_required,
            is_suspect: is_suspect(self.sim.image(), shard),
            destination: shard.phase.target().or(shard.phase.owner()),
        }
    }

    /// The workers that the rules of a topic allow, and that are not drained.
    fn allowed_workers(&self, topic: &str) -> impl Iterator<Item = &Worker> {
        let image = self.sim.image();
        let mut described = TopicDescription::new(topic);
        for (name, value) in image.configs().entries(&ConfigResource::topic(topic)) {
            described = described.with_config(name, value);
        }

        self.workers.iter().filter(|worker| !worker.is_gone).filter(move |worker| {
            let id = self.sim.workers[&worker.machine].id;
            let usable = UsableBroker::new(id.0, None).with_label(POOL_LABEL, worker.planned.pool);
            let spec = PlacementSpec { start_partition: 0, partitions: 1, replication_factor: 1 };
            let placer = self.sim.nodes.cluster.spec.controller.plugins.placer();
            image.broker_mark(id) != Some(BrokerMark::Drain)
                && placer.place(&mut Rng::new(0), &described, spec, &[usable]).is_ok()
        })
    }

    /// The longest that one bad worker can hold a shard back: a call that hangs, and then the end
    /// of its session.
    fn attempt_time_max(&self) -> Duration {
        self.sim.options.call_timeout * 2 + self.session
    }

    /// The longest time for which a shard may be without service. Each faulty worker may fail it
    /// once, and so may a failover of the controllers, before a healthy worker opens it.
    fn gap_max(&self) -> Duration {
        let faulty_count = self.workers.iter().filter(|worker| !worker.is_core()).count();

        // A worker finds the concurrency that its disk allows only by exceeding it.
        let shard_count = self.meter.shards.len() as u32;
        let disk_time = self.plan.disk_time.map_or(Duration::ZERO, |time| time * shard_count * 3);

        self.attempt_time_max() * (faulty_count as u32 + 2) + disk_time
    }

    fn attempts(&self, machine: NodeId) -> u64 {
        self.sim.faults.lock().attempts.get(&machine).copied().unwrap_or(0)
    }

    /// Whether the active controller has given a shard to the worker since its fault began.
    fn has_been_tried(&self, worker: &Worker) -> bool {
        worker.attempts_before.is_some_and(|before| self.attempts(worker.machine) > before)
    }

    fn on_poisoned(&mut self, index: usize, shard: i32) {
        // The death of a faulty worker proves nothing about the shard.
        if !self.workers[index].is_core() {
            self.lost_session_count += 1;
            return;
        }

        self.last_loss = self.sim.nodes.now;
        let deaths = self.poison_deaths.entry(shard).or_default();
        *deaths += 1;
        if *deaths > self.plan.poison_deaths_max() {
            let detail = format!("{POISON_TOPIC}-{shard} has killed {deaths} healthy workers");
            self.fail("a shard that kills workers is quarantined", detail);
        }
    }

    /// Runs for [`CONVERGED_TIME`], in which only trials may move shards or interrupt them.
    fn check_convergence(&mut self) -> CheckResult {
        self.sim.nodes.note(None, || "the cluster should have converged");
        let before = self.meter.totals;
        let lost_sessions_before = self.lost_session_count;
        self.run_for(CONVERGED_TIME)?;

        // A manager may move shards all the time, or keep them where they are. A worker that is
        // barely fast enough passes some of its trials, and gets its share each time.
        if self.sim.has_manager() || self.plan.has_marginal_worker(self.sim.options.call_timeout) {
            return Ok(());
        }

        // A worker that returns may look like a new one, which gets a trial.
        let faulty_count = self.workers.iter().filter(|worker| !worker.is_core()).count() as u32;
        let returns = self.lost_session_count - lost_sessions_before;
        let trials = faulty_count * MAX_TRIALS_PER_WORKER + returns;

        let moves = self.meter.totals.moves - before.moves;
        let unserved = self.meter.totals.unserved_time - before.unserved_time;

        // A move counts when it begins, so an earlier one can end in this time.
        let unserved_max = self.attempt_time_max() * trials + self.sim.options.call_timeout;
        if moves > u64::from(trials) * MAX_MOVES_PER_TRIAL || unserved > unserved_max {
            let detail = format!(
                "{moves} moves and {unserved:.1?} without service in {CONVERGED_TIME:?}, with at most {trials} trials"
            );
            self.fail("in the end only trials move shards", detail);
        }

        if let Some(detail) = self.find_unused_worker() {
            self.fail("a healthy worker gets shards", detail);
        }
        Ok(())
    }

    /// Describes an empty worker of the core, beside one with many shards that it may own.
    fn find_unused_worker(&self) -> Option<String> {
        let image = self.sim.image();
        let shards = all_shards(image);
        let core = self.workers.iter().filter(|worker| worker.is_core() && !worker.is_gone);
        let ids: Vec<_> =
            core.map(|worker| (worker.machine, self.sim.workers[&worker.machine].id)).collect();

        let owned_by = |id| shards.iter().filter(move |shard| shard.phase.owner() == Some(id));
        for &(machine, empty) in &ids {
            if owned_by(empty).next().is_some() || image.broker_mark(empty).is_some() {
                continue;
            }

            let may_own = |shard: &&Shard<'_>| {
                self.allowed_workers(shard.topic).any(|worker| worker.machine == machine)
            };
            for &(_, full) in &ids {
                let count = owned_by(full).filter(may_own).count();
                if count >= SPARE_SHARDS {
                    return Some(format!("{empty} has none, and may own {count} of {full}"));
                }
            }
        }
        None
    }
}

fn is_suspect(image: &MetadataImage, shard: &Shard<'_>) -> bool {
    image.shard_failure(shard.id).is_some_and(|failure| failure.is_suspect)
}
