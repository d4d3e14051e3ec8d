//! The shard workload: its workers, its operator, and the wait until all shards are open.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::__private::WorkerConfig;
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::messages::Request;
use quorate_types::{MonoTime, NodeId, Offset, Rng};
use serde::Serialize;

use super::invariants::SharedInvariants;
use super::operator::{Operator, TOPIC, all_shards, create_request, retry_request};
use super::storage_faults::SharedFaults;
use super::workload::start_workload;
use super::{Availability, ShardWorkload, WorkerProcess, common_cause, liveness, slowness};
use crate::history::hash_bytes;
use crate::kafka::cluster::node_address;
use crate::kafka::driver::{Run, Workload, random_clock_rate};
use crate::kafka::faults::{FaultMix, WorkerFault};
use crate::kafka::marks::mark_request;
use crate::kafka::process::KafkaProcess;
use crate::kafka::spec::ClusterSpec;
use crate::kafka::{KafkaCluster, RunOptions, RunReport};
use crate::machine::{Machine, MachineRole};
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

const FIRST_WORKER_MACHINE: i32 = 11;

/// The ids that restarted workers draw begin here, far from those of the machines.
const FIRST_DRAWN_ID: i32 = 1000;

/// The label of workers that placement rules name.
pub(super) const POOL_LABEL: &str = "pool";

/// How long all shards may take to open after the last fault. It exceeds the longest pause after a
/// failed `open`.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// How often that is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A shard that is quarantined gets a worker again if its last owner returns. The operator waits
/// for that.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// How long marks stay after the faults while a shard is not open.
const RESTORE_DELAY: Duration = Duration::from_secs(1);

/// What has happened to the shards of a run.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct ShardStats {
    /// The number of calls of `open`.
    pub opens: u64,
    /// The number of calls of `close` for a shard that was not lost.
    pub planned_closes: u64,
    /// The number of requests that have succeeded.
    pub requests: u64,
    /// The number of shards that the operator had to retry, because their owners had died while
    /// they opened them.
    pub quarantined: u64,
    /// How well the shards were served in the liveness phase, if the run has reached it.
    pub availability: Option<Availability>,
}

impl fmt::Display for ShardStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ShardStats { opens, planned_closes, requests, .. } = self;
        write!(f, "{opens} opens, {planned_closes} planned closes, {requests} requests")?;
        self.availability.iter().try_for_each(|availability| write!(f, ", {availability}"))
    }
}

/// Runs one seed with two to four workers of `workload`. Call it outside of a tokio runtime, in a
/// plain `#[test]`.
pub fn run(seed: u64, options: RunOptions, workload: impl ShardWorkload) -> RunReport<ShardStats> {
    let run = Run { seed, options };
    let mut rng = Rng::new(seed);
    let mut spec =
        ClusterSpec { controller: workload.controller_config(), ..random_spec(&mut rng, options) };
    spec.has_forged_requests &= run.has_all_faults();
    if options.has_slowness_phase {
        slowness::use_default_settings(&mut spec, &mut rng);
    }

    run.drive(ShardSimulation {
        workload: Arc::new(workload),
        options,
        worker_count: 2 + rng.index(3),
        workers: BTreeMap::new(),
        invariants: SharedInvariants::default(),
        faults: SharedFaults::default(),
        drawn_id_count: 0,
        has_default_concurrency: false,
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
        nodes: run.new_nodes(spec, rng),
    })
}

fn random_spec(rng: &mut Rng, options: RunOptions) -> ClusterSpec {
    let mut spec = ClusterSpec::random(rng, Some(0));
    spec.clients.clear();
    spec.controllers.truncate(spec.initial_voter_count);
    spec.has_shards = true;

    // With short steps, a heartbeat can arrive while its worker is being fenced.
    spec.engine.max_step_records = [2, spec.engine.max_step_records][rng.index(2)];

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
    pub(super) workload: Arc<W>,
    pub(super) options: RunOptions,
    /// The number of workers that run when there is no fault.
    pub(super) worker_count: usize,
    /// The machines for workers.
    pub(super) workers: BTreeMap<NodeId, WorkerMachine>,
    drawn_id_count: i32,
    /// Whether new workers keep the default limit of concurrent calls, instead of a random one.
    pub(super) has_default_concurrency: bool,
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

impl<W: ShardWorkload> Workload for ShardSimulation<W> {
    type Stats = ShardStats;

    fn nodes(&mut self) -> &mut Simulation<KafkaCluster> {
        &mut self.nodes
    }

    fn start(&mut self) -> CheckResult {
        self.invariants.lock().has_leases = self.options.has_lease;
        self.wait_until_shards_are_open("all shards open in a new cluster")?;

        self.next_request_at = Some(self.nodes.now);
        Ok(())
    }

    fn finish(&mut self, run: Run) -> CheckResult {
        self.complete_upgrade()?;

        // A worker that never learns of its shards must lose them.
        if self.nodes.rng.one_in(3) && !self.options.has_disaster {
            self.stop_log_of_one_worker();
            self.add_worker(None)?;
            self.run_for(self.nodes.cluster.spec.session_timeout)?;
        }
        self.next_request_at = None;
        self.wait_until_shards_are_open("every shard is open after the faults")?;

        if self.options.has_disaster && !self.options.has_slowness_phase {
            self.lose_and_recover_quorum()?;
            self.wait_until_shards_are_open("every shard is open after a recovery")?;
        }
        if self.options.has_common_cause_phase {
            common_cause::run(self)?;
        }
        if self.options.has_liveness_phase {
            liveness::run(self)?;
        }
        if self.options.has_slowness_phase {
            slowness::run(self, run.seed)?;
        }
        Ok(())
    }

    fn into_stats(self) -> (Simulation<KafkaCluster>, ShardStats) {
        // The tasks of the workers use the invariants when they are dropped.
        let ShardSimulation { mut nodes, invariants, retried_shards, availability, .. } = self;
        nodes.machines.clear();

        let invariants = invariants.lock();
        let stats = ShardStats {
            opens: invariants.open_count(),
            planned_closes: invariants.planned_closes,
            requests: invariants.requests,
            quarantined: retried_shards.len() as u64,
            availability,
        };
        (nodes, stats)
    }

    fn next_event_time(&self) -> Option<MonoTime> {
        self.next_request_at
    }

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

    /// Sends the operator's next request.
    fn process_event(&mut self) -> CheckResult {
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

    fn fault_mix(&self) -> FaultMix {
        FaultMix::Shards
    }

    fn brokers(&self) -> Vec<NodeId> {
        self.running_workers()
    }

    /// From a moment to more than two sessions.
    fn fault_time(&mut self) -> Duration {
        let most =
            self.nodes.cluster.spec.session_timeout * [1, 5, 15, 25][self.nodes.rng.index(4)];
        self.nodes.rng.duration(most / 40, most / 10)
    }

    /// Faults that pile up would leave no shard open for the rest of the run.
    fn repair_time(&mut self) -> Option<Duration> {
        (!self.nodes.rng.one_in(3)).then(|| self.fault_time() / 2)
    }

    fn before_fault(&mut self) -> CheckResult {
        self.deploy_random_version()?;
        if self.running_workers().is_empty() { self.add_worker(None) } else { Ok(()) }
    }

    fn after_fault(&mut self, target: NodeId) -> CheckResult {
        if self.nodes.rng.one_in(2) {
            return Ok(());
        }

        if self.workers.contains_key(&target) && self.worker_process(target).is_none() {
            return self.restart_worker(target);
        }
        self.nodes.restart_random()
    }

    fn on_pause(&mut self, machine: NodeId) {
        self.invariants.lock().on_code_stopped(machine);
    }

    fn inject_worker_fault(&mut self, fault: WorkerFault, worker: NodeId) -> CheckResult {
        self.inject(fault, worker)
    }

    fn heal(&mut self) -> CheckResult {
        self.nodes.heal_all()?;
        self.faults.lock().by_machine.clear();
        for worker in self.running_workers() {
            self.worker_process(worker).into_iter().for_each(|process| process.set_delay(None));
        }
        self.add_missing_workers()
    }
}

impl<W: ShardWorkload> ShardSimulation<W> {
    pub(super) fn image(&self) -> &MetadataImage {
        self.nodes.cluster.invariants.committed_image()
    }

    /// Delays the operator's next request.
    pub(super) fn pause_operator(&mut self, time: Duration) {
        self.next_request_at = self.next_request_at.map(|at| at + time);
    }

    pub(super) fn wait_until_shards_are_open(&mut self, invariant: &'static str) -> CheckResult {
        let start = self.nodes.now;
        loop {
            // A stop that was requested during the faults may end only now.
            self.nodes.start_all()?;
            self.add_missing_workers()?;
            self.run_for(POLL_INTERVAL)?;

            let Some(missing) = self.find_unfinished_work() else {
                self.faults.lock().is_recovery_late = false;
                return Ok(());
            };
            let waited = self.nodes.now.since(start);
            self.faults.lock().is_recovery_late = waited > RETRY_DELAY;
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
                if shard.is_quarantined && waited > RETRY_DELAY {
                    self.retried_shards.insert(shard.id);
                    self.nodes.send_to_controller(retry_request(&shard))?;
                }
            }
        }
    }

    /// Describes a shard that is not open, or a deletion or a leave that has not ended.
    pub(super) fn find_unfinished_work(&self) -> Option<String> {
        let image = self.image();
        let invariants = self.invariants.lock();
        let mut required = self.required_topics.keys();
        if let Some(name) = required.find(|name| image.topics().by_name(name).is_none()) {
            return Some(format!("the topic {name} is not created"));
        }

        // A manager may move shards all the time, so one that is being prepared elsewhere counts as
        // open.
        for shard in all_shards(image) {
            let is_served =
                |owner| invariants.serving_machine(shard.id, owner, shard.epoch).is_some();
            let is_open = match shard.phase {
                ShardPhase::Open { owner } => is_served(owner),
                ShardPhase::Preparing { owner, .. } => is_served(owner) && self.has_manager(),
                _ => false,
            };
            if !is_open || image.is_being_deleted(shard.id.topic) {
                let topic = shard.topic;
                let index = shard.id.index;
                let phase = shard.phase;
                let failure = image.shard_failure(shard.id);
                return Some(format!("{topic}-{index} is {phase:?}, with the failure {failure:?}"));
            }
        }

        let leaving =
            image.brokers().find(|broker| broker.in_controlled_shutdown && !broker.fenced)?;
        Some(format!("worker {} has not left", leaving.id))
    }

    pub(super) fn has_manager(&self) -> bool {
        self.nodes.cluster.spec.controller.plugins.has_manager()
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
        let ids = BTreeSet::from_iter(
            self.running_workers().iter().map(|machine| self.workers[machine].id),
        );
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

    /// Starts the next process of a machine, as a supervisor does. It has the same address, and
    /// perhaps a new id.
    pub(super) fn restart_worker(&mut self, machine: NodeId) -> CheckResult {
        if let Some(worker) = self.workers.get_mut(&machine).filter(|worker| worker.is_ephemeral) {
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
        if !self.has_default_concurrency {
            config.max_concurrent_calls = [1, 3, config.max_concurrent_calls][nodes.rng.index(3)];
        }
        // The liveness phase has bounds for handovers that are not cut short.
        if !self.options.has_liveness_phase && nodes.rng.one_in(2) {
            config.leave_timeout = nodes.rng.duration(Duration::ZERO, self.options.call_timeout);
        }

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
