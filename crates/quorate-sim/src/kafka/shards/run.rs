//! Runs one seed with shards: the start, the faults, and the wait until all shards are open.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::shards::WorkerConfig;
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::messages::Request;
use quorate_types::{MonoTime, NodeId, Offset, Rng, catch_panic};
use serde::Serialize;

use super::invariants::SharedInvariants;
use super::operator::{Operator, TOPIC, all_shards, create_request, retry_request};
use super::storage_faults::SharedFaults;
use super::workload::start_workload;
use super::{Availability, ShardWorkload, WorkerProcess, liveness};
use crate::event_counts::EventCounts;
use crate::history::{RunHistory, hash_bytes};
use crate::kafka::KafkaCluster;
use crate::kafka::cluster::node_address;
use crate::kafka::false_crashes::fences_crashed_brokers;
use crate::kafka::marks::mark_request;
use crate::kafka::process::KafkaProcess;
use crate::kafka::spec::ClusterSpec;
use crate::machine::{ClockRate, Machine, MachineRole};
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

const FIRST_WORKER_MACHINE: i32 = 11;

/// The ids that restarted workers draw begin here, far from those of the machines.
const FIRST_DRAWN_ID: i32 = 1000;

/// The label of workers that placement rules name.
pub(super) const POOL_LABEL: &str = "pool";

/// How long all shards may take to open after the last fault. It exceeds the longest pause after a failed `open`.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// How often that is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A shard that is set aside gets a worker again if its last owner returns. The operator waits for that.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// How long marks stay after the faults while a shard is not open.
const RESTORE_DELAY: Duration = Duration::from_secs(1);

/// The options of a run with shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardRunOptions {
    /// The number of faults.
    pub steps: u32,
    /// Whether to keep the trace.
    pub trace: bool,
    /// Whether the workers have a lease; on by default. Without one, a run with a pause or a partition fails.
    pub has_lease: bool,
    /// How long each call of the owner may take; one second by default. Sessions last for one to three seconds.
    pub call_timeout: Duration,
    /// Whether a deleted topic is created again with the same name; off by default. A workload then needs the ids of topics.
    pub reuses_topic_names: bool,
    /// Whether the quorum is lost and recovered at the end, while a worker is cut off; off by default.
    pub has_disaster: bool,
    /// Whether the run ends with the liveness phase; off by default.
    pub has_liveness_phase: bool,
}

impl Default for ShardRunOptions {
    fn default() -> ShardRunOptions {
        ShardRunOptions {
            steps: 8,
            trace: false,
            has_lease: true,
            call_timeout: Duration::from_secs(1),
            reuses_topic_names: false,
            has_disaster: false,
            has_liveness_phase: false,
        }
    }
}

/// The result of a run with shards.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ShardRunReport {
    /// The seed.
    pub seed: u64,
    /// The violated invariant, if any.
    pub violation: Option<InvariantViolation>,
    /// The hash of the history.
    pub history_hash: u64,
    /// The virtual time that passed.
    pub time: Duration,
    /// The number of calls of `open`.
    pub opens: u64,
    /// The number of calls of `close` for a shard that was not lost.
    pub planned_closes: u64,
    /// The number of requests that have succeeded.
    pub requests: u64,
    /// The number of shards that the operator had to retry, because their owners had died while they opened them.
    pub set_aside: u64,
    /// How well the shards were served in the liveness phase, if the run has reached it.
    pub availability: Option<Availability>,
    /// What happened to the nodes, counted.
    pub counts: EventCounts,
    /// The trace, if it was kept.
    pub lines: Vec<String>,
}

/// Runs one seed with two to four workers of `workload`. Call it outside of a tokio runtime, in a plain `#[test]`.
pub fn run(seed: u64, options: ShardRunOptions, workload: impl ShardWorkload) -> ShardRunReport {
    let mut rng = Rng::new(seed);
    let (plugins, fences_crashed_brokers) = (workload.plugins(), fences_crashed_brokers(seed));
    let spec = ClusterSpec { plugins, fences_crashed_brokers, ..random_spec(&mut rng, options) };
    let mut simulation = ShardSimulation {
        workload: Arc::new(workload),
        options,
        worker_count: 2 + rng.index(3),
        workers: BTreeMap::new(),
        invariants: SharedInvariants::default(),
        faults: SharedFaults::default(),
        drawn_id_count: 0,
        required_topics: BTreeMap::from([(
            TOPIC,
            create_request(TOPIC, 1 + rng.index(8) as i32, None),
        )]),
        availability: None,
        checked_end: Offset::ZERO,
        operator: Operator {
            reuses_topic_names: options.reuses_topic_names,
            created_topic_count: 0,
        },
        operator_pause_max: Duration::from_millis([40, 150, 600][rng.index(3)]),
        next_request_at: None,
        retried_shards: BTreeSet::new(),
        nodes: Simulation::of_cluster(spec, rng, RunHistory::new(options.trace)),
    };

    let violation = match catch_panic(|| simulation.run_history()) {
        Ok(result) => result.err(),
        Err(panic) => Some(InvariantViolation::new("nothing panics", panic.to_string())),
    };

    // The tasks of the workers use the invariants when they are dropped.
    let ShardSimulation { mut nodes, invariants, retried_shards, availability, .. } = simulation;
    nodes.machines.clear();
    let invariants = invariants.lock();
    ShardRunReport {
        seed,
        violation,
        history_hash: nodes.history.hash(),
        time: nodes.now.since(MonoTime::ZERO),
        opens: invariants.open_count(),
        planned_closes: invariants.planned_closes,
        requests: invariants.requests,
        set_aside: retried_shards.len() as u64,
        availability,
        counts: nodes.counts,
        lines: nodes.history.into_lines(),
    }
}

fn random_spec(rng: &mut Rng, options: ShardRunOptions) -> ClusterSpec {
    let mut spec = ClusterSpec::random(rng, Some(0));
    spec.clients.clear();
    spec.controllers.truncate(spec.initial_voter_count);
    spec.has_shards = true;

    // With short steps, a heartbeat can arrive while its worker is being fenced.
    spec.engine.step_records_max = [2, spec.engine.step_records_max][rng.index(2)];

    // A deposed controller can renew a lease only while it writes nothing, and until it notices.
    if rng.one_in(4) {
        spec.has_idle_records = false;
        spec.fetch_timeout = Duration::from_secs(2);
    }

    // A recovery is over before a short lease is, so that its wait would not matter.
    let seconds = if options.has_disaster { 3 } else { 1 + rng.below(2) };
    spec.session_timeout = Duration::from_secs(seconds);
    spec.heartbeat_interval = spec.session_timeout / 6;
    for (id, _) in &spec.controllers {
        spec.clock_rates.insert(*id, random_clock_rate(rng));
        if rng.one_in(3) {
            spec.other_session_timeouts.insert(*id, Duration::from_secs(1 + rng.below(3)));
        }
    }
    spec
}

/// The fastest clock gains 10.5 % on the slowest. A lease that is a tenth shorter than its session allows 11.1 %.
fn random_clock_rate(rng: &mut Rng) -> ClockRate {
    ClockRate([950, 1050, 950 + rng.below(101)][rng.index(3)])
}

/// The settings of the worker on one machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkerMachine {
    /// The id of its current or last process. Two machines can have the same.
    pub(super) id: NodeId,
    /// Whether each of its processes draws a new id.
    is_ephemeral: bool,
    pool: Option<&'static str>,
}

pub(super) struct ShardSimulation<W> {
    pub(super) nodes: Simulation<KafkaCluster>,
    workload: Arc<W>,
    pub(super) options: ShardRunOptions,
    /// The number of workers that run when there is no fault.
    pub(super) worker_count: usize,
    /// The machines for workers.
    pub(super) workers: BTreeMap<NodeId, WorkerMachine>,
    drawn_id_count: i32,
    pub(super) invariants: SharedInvariants,
    pub(super) faults: SharedFaults,
    /// The topics that the operator creates if they are missing, with their requests.
    pub(super) required_topics: BTreeMap<&'static str, Request>,
    pub(super) availability: Option<Availability>,
    /// The end of the metadata that the invariants know.
    checked_end: Offset,
    operator: Operator,
    operator_pause_max: Duration,
    /// `None` while the operator sends no random requests.
    next_request_at: Option<MonoTime>,
    retried_shards: BTreeSet<PartitionId>,
}

impl<W: ShardWorkload> ShardSimulation<W> {
    fn run_history(&mut self) -> CheckResult {
        self.invariants.lock().has_leases = self.options.has_lease;
        self.nodes.start_cluster()?;
        self.wait_until_shards_are_open("all shards open in a new cluster")?;

        self.next_request_at = Some(self.nodes.now);
        for _ in 0..self.options.steps {
            self.inject_fault()?;
        }
        self.heal()?;

        // A worker that never learns of its shards must lose them.
        if self.nodes.rng.one_in(3) && !self.options.has_disaster {
            self.stop_log_of_one_worker();
            self.add_worker(None)?;
            self.run_for(self.nodes.cluster.spec.session_timeout)?;
        }
        self.next_request_at = None;
        self.wait_until_shards_are_open("every shard is open after the faults")?;

        if self.options.has_disaster {
            self.lose_and_recover_quorum()?;
            self.wait_until_shards_are_open("every shard is open after a recovery")?;
        }
        if self.options.has_liveness_phase {
            liveness::run(self)?;
        }
        Ok(())
    }

    pub(super) fn image(&self) -> &MetadataImage {
        self.nodes.cluster.invariants.committed_image()
    }

    pub(super) fn run_for(&mut self, time: Duration) -> CheckResult {
        let until = self.nodes.now + time;
        loop {
            let request_at = self.next_request_at.filter(|at| *at <= until);
            self.check()?;
            while self.nodes.step(request_at.unwrap_or(until))? {
                self.check()?;
            }

            self.nodes.now = request_at.unwrap_or(until);
            if request_at.is_none() {
                return Ok(());
            }
            self.send_random_request()?;
        }
    }

    /// Delays the operator's next request.
    pub(super) fn pause_operator(&mut self, time: Duration) {
        self.next_request_at = self.next_request_at.map(|at| at + time);
    }

    /// Checks what the last event or fault has changed.
    fn check(&mut self) -> CheckResult {
        let nodes = &mut self.nodes;
        for machine in nodes.machines.values() {
            if let Some(KafkaProcess::Worker(process)) = &machine.process {
                process.set_lease_time(machine.clock_rate.to_local(nodes.now));
            }
        }

        let mut invariants = self.invariants.lock();
        for (machine, line) in invariants.lines.drain(..) {
            nodes.history.add_to_hash(hash_bytes(nodes.now.0, line.as_bytes()));
            nodes.note(Some(machine), || line);
        }

        let end = nodes.invariants.committed_log().end();
        let image = nodes.cluster.invariants.committed_image();
        if std::mem::replace(&mut self.checked_end, end) != end {
            invariants.on_commit(image);
        }
        invariants.check(image)
    }

    fn send_random_request(&mut self) -> CheckResult {
        let nodes = &mut self.nodes;
        let pause = nodes.rng.duration(Duration::from_millis(1), self.operator_pause_max);
        self.next_request_at = Some(nodes.now + pause);

        let image = nodes.cluster.invariants.committed_image();
        let Some((request, line)) = self.operator.next_request(&mut nodes.rng, image) else {
            return Ok(());
        };
        nodes.note(None, || format!("the operator {line}"));
        nodes.send_to_controller(request)
    }

    pub(super) fn wait_until_shards_are_open(&mut self, invariant: &'static str) -> CheckResult {
        let start = self.nodes.now;
        loop {
            // A stop that was requested during the faults may end only now.
            for id in self.nodes.replicas() {
                self.nodes.start_if_stopped(id)?;
            }
            self.add_missing_workers()?;
            self.run_for(POLL_INTERVAL)?;

            let Some(missing) = self.find_unfinished_work() else {
                return Ok(());
            };
            let waited = self.nodes.now.since(start);
            if waited > RECOVERY_TIMEOUT {
                let detail = format!("after {RECOVERY_TIMEOUT:?}: {missing}");
                return Err(InvariantViolation::new(invariant, detail));
            }

            let image = self.image().clone();
            for (name, request) in &self.required_topics {
                if image.topics().by_name(name).is_none() {
                    self.nodes.send_to_controller(request.clone())?;
                }
            }
            // The operator may have drained all workers.
            if waited > RESTORE_DELAY {
                for (worker, _) in image.marked_brokers() {
                    self.nodes.send_to_controller(mark_request(worker, None))?;
                }
            }
            for shard in all_shards(&image) {
                if shard.is_set_aside && waited > RETRY_DELAY {
                    self.retried_shards.insert(shard.id);
                    self.nodes.send_to_controller(retry_request(&shard))?;
                }
            }
        }
    }

    /// Describes a shard that is not open, or a deletion or a leave that has not ended.
    fn find_unfinished_work(&self) -> Option<String> {
        let (image, invariants) = (self.image(), self.invariants.lock());
        let mut required = self.required_topics.keys();
        if let Some(name) = required.find(|name| image.topics().by_name(name).is_none()) {
            return Some(format!("the topic {name} is not created"));
        }

        // A manager may move shards all the time, so one that is being prepared elsewhere counts as open.
        for shard in all_shards(image) {
            let is_served =
                |owner| invariants.serving_machine(shard.id, owner, shard.epoch).is_some();
            let is_open = match shard.phase {
                ShardPhase::Open { owner } => is_served(owner),
                ShardPhase::Preparing { owner, .. } => is_served(owner) && self.has_manager(),
                _ => false,
            };
            if !is_open || image.is_being_deleted(shard.id.topic) {
                let (topic, index, phase) = (shard.topic, shard.id.index, shard.phase);
                let failure = image.shard_failure(shard.id);
                return Some(format!("{topic}-{index} is {phase:?}, with the failure {failure:?}"));
            }
        }

        let leaving = image.brokers().find(|it| it.in_controlled_shutdown && !it.fenced)?;
        Some(format!("worker {} has not left", leaving.id))
    }

    pub(super) fn has_manager(&self) -> bool {
        self.nodes.cluster.spec.plugins.has_manager()
    }

    /// The machines on which a worker runs.
    pub(super) fn running_workers(&self) -> Vec<NodeId> {
        let machines = self.workers.keys().copied();
        machines.filter(|id| self.nodes.machines[id].process.is_some()).collect()
    }

    pub(super) fn worker_process(&mut self, machine: NodeId) -> Option<&mut WorkerProcess> {
        match &mut self.nodes.machines.get_mut(&machine)?.process {
            Some(KafkaProcess::Worker(process)) => Some(process),
            _ => None,
        }
    }

    pub(super) fn add_missing_workers(&mut self) -> CheckResult {
        let ids = BTreeSet::from_iter(self.running_workers().iter().map(|it| self.workers[it].id));
        (ids.len()..self.worker_count).try_for_each(|_| self.add_worker(None))
    }

    /// Starts a worker on a new machine. Its id is that of the machine, unless one is given.
    pub(super) fn add_worker(&mut self, worker: Option<NodeId>) -> CheckResult {
        let machine = self.add_machine(worker, None);
        self.start_worker(machine)
    }

    /// Adds a machine for a worker, without a process.
    pub(super) fn add_machine(
        &mut self,
        worker: Option<NodeId>,
        pool: Option<&'static str>,
    ) -> NodeId {
        let id = NodeId(FIRST_WORKER_MACHINE + self.workers.len() as i32);
        let mut machine = Machine::new(id, MachineRole::Client);
        machine.clock_rate = random_clock_rate(&mut self.nodes.rng);
        self.nodes.machines.insert(id, machine);

        let is_ephemeral = self.nodes.rng.one_in(2);
        self.workers.insert(id, WorkerMachine { id: worker.unwrap_or(id), is_ephemeral, pool });
        id
    }

    /// Starts the next process of a machine, as a supervisor does. It has the same address, and perhaps a new id.
    pub(super) fn restart_worker(&mut self, machine: NodeId) -> CheckResult {
        if let Some(worker) = self.workers.get_mut(&machine).filter(|it| it.is_ephemeral) {
            worker.id = NodeId(FIRST_DRAWN_ID + self.drawn_id_count);
            self.drawn_id_count += 1;
        }
        self.start_worker(machine)
    }

    /// Starts the process of a machine that has none.
    pub(super) fn start_worker(&mut self, id: NodeId) -> CheckResult {
        let WorkerMachine { id: worker, is_ephemeral, pool } = self.workers[&id];
        self.invariants.lock().on_start(id);

        let nodes = &mut self.nodes;
        let mut config = WorkerConfig::default();
        config.address = node_address(id).to_string();
        config.labels.extend(pool.map(|pool| (POOL_LABEL.to_owned(), pool.to_owned())));
        config.has_lease = self.options.has_lease;
        config.call_timeout = self.options.call_timeout;
        config.prepare_timeout = self.options.call_timeout;
        config.is_ephemeral = is_ephemeral;
        config.concurrent_calls_max = [1, 3, config.concurrent_calls_max][nodes.rng.index(3)];

        let now = nodes.machines[&id].local_time(nodes.clock(id));
        let start_code = |context| start_workload(&self.workload, context, id, &self.invariants);
        let process = WorkerProcess::new(
            worker,
            &nodes.cluster.spec,
            config,
            nodes.rng.fork(),
            now,
            self.faults.clone(),
            start_code,
        )
        .map_err(|error| InvariantViolation::new("workers start", error.to_string()))?;

        nodes.note(Some(id), || format!("starts as worker {worker}"));
        nodes.cluster.invariants.on_start(id);
        if let Some(machine) = nodes.machines.get_mut(&id) {
            machine.boot();
            machine.process = Some(KafkaProcess::Worker(Box::new(process)));
        }
        nodes.drive(id)
    }
}

/// A [`ShardRunReport`] in JSON.
#[derive(Serialize)]
struct ShardRunJson<'a> {
    events: u64,
    history: String,
    invariant: Option<&'a str>,
    ok: bool,
    opens: u64,
    planned_closes: u64,
    requests: u64,
    seed: u64,
    set_aside: u64,
    violation: Option<&'a str>,
    virtual_ms: u64,
}

impl ShardRunReport {
    /// The report as a JSON object.
    pub fn json(&self) -> String {
        let violation = self.violation.as_ref();
        let report = ShardRunJson {
            events: self.counts.events,
            history: format!("{:016x}", self.history_hash),
            invariant: violation.map(|violation| violation.invariant),
            ok: violation.is_none(),
            opens: self.opens,
            planned_closes: self.planned_closes,
            requests: self.requests,
            seed: self.seed,
            set_aside: self.set_aside,
            violation: violation.map(|violation| violation.detail.as_str()),
            virtual_ms: self.time.as_millis() as u64,
        };
        serde_json::to_string(&report).expect("numbers and strings can be written as JSON")
    }
}

impl fmt::Display for ShardRunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.violation {
            None => write!(f, "seed {}: ok", self.seed)?,
            Some(violation) => write!(f, "seed {}: FAILED {violation}", self.seed)?,
        }

        let ShardRunReport { opens, planned_closes, requests, set_aside, .. } = self;
        write!(
            f,
            "; {:.1} s, {opens} opens, {planned_closes} planned closes, {requests} requests, {set_aside} set aside",
            self.time.as_secs_f64(),
        )?;
        match self.availability {
            Some(it) => write!(
                f,
                ", longest gap {:.1?}, {:.2} % unserved, {} moves",
                it.longest_gap,
                it.unserved_share() * 100.0,
                it.moves
            ),
            None => Ok(()),
        }
    }
}
