//! The driver of all random runs: it starts a cluster, injects [faults](super::faults), ends them,
//! and reports.
//!
//! A [`Workload`] supplies what differs between the runs with metadata, with data and with shards:
//! its clients, its invariants, and what it expects after the faults.

use std::time::Duration;

use quorate_types::{MonoTime, NodeId, Rng, catch_panic};

use super::KafkaCluster;
use super::false_crashes::fences_crashed_brokers;
use super::faults::{BrokerFault, FaultMix, WorkerFault, inject_random_fault};
use super::marks::has_marks;
use super::report::RunReport;
use super::spec::ClusterSpec;
use crate::history::RunHistory;
use crate::interruption::Interruption;
use crate::machine::ClockRate;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// The options of a run. A run ignores the options of other workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunOptions {
    /// The number of faults; eight by default.
    pub steps: u32,
    /// Whether to keep the trace.
    pub trace: bool,
    /// One more fault, at one of the events before the faults end.
    pub interruption: Option<Interruption>,
    /// Whether every third fault is an operator error.
    pub has_operator_errors: bool,

    /// With metadata: the number of brokers. `None` lets the seed decide.
    pub broker_count: Option<usize>,

    /// With data: whether the seed chooses among settings and faults that can lose writes; off by
    /// default. These are any minimum ISR, no ELR, forced elections, a short timeout of unclean
    /// recoveries, and several lost disks.
    pub has_unsafe_settings: bool,
    /// With data, but without a manager or a disaster: whether brokers die for good and are
    /// drained, and the controller moves their replicas; off by default. Half of these runs also
    /// choose the number of replicas and forced elections, which can lose writes.
    pub has_repair: bool,
    /// With `quorate::store`: whether each replica has a state; off by default.
    pub has_states: bool,

    /// With shards: whether the run ends with the liveness phase, in which faults last and no
    /// operator helps; off by default. The phase takes about two and a half minutes of virtual
    /// time.
    pub has_liveness_phase: bool,
    /// With shards: whether a fault with a common cause hits all workers after the other faults,
    /// such as a bad release; off by default. The phase takes about a minute of virtual time.
    pub has_common_cause_phase: bool,
    /// With shards: whether the run ends with links or disks that stay slow; off by default. The
    /// whole run then has three controllers with the default timeouts.
    pub has_slowness_phase: bool,
    /// With shards: whether the workers have a lease; on by default. Without a lease, a run with a
    /// pause or a partition fails.
    pub has_lease: bool,
    /// With shards: how long each call of the owner may take; one second by default. Sessions last
    /// for one to three seconds.
    pub call_timeout: Duration,
    /// With shards: whether a deleted topic is created again with the same name; off by default. A
    /// workload then needs the ids of topics.
    pub reuses_topic_names: bool,
    /// With shards: whether the quorum is lost and recovered after the faults, while a worker is
    /// cut off; off by default.
    pub has_disaster: bool,
}

impl Default for RunOptions {
    fn default() -> RunOptions {
        RunOptions {
            steps: 8,
            trace: false,
            interruption: None,
            has_operator_errors: false,
            broker_count: None,
            has_unsafe_settings: false,
            has_repair: false,
            has_states: false,
            has_liveness_phase: false,
            has_common_cause_phase: false,
            has_slowness_phase: false,
            has_lease: true,
            call_timeout: Duration::from_secs(1),
            reuses_topic_names: false,
            has_disaster: false,
        }
    }
}

/// The seed and the options of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) options: RunOptions,
}

/// The clients and the invariants of one kind of run. It owns the nodes.
pub(crate) trait Workload: Sized {
    /// What its report has beyond the common part.
    type Stats;

    fn nodes(&mut self) -> &mut Simulation<KafkaCluster>;

    /// Prepares the cluster for the faults. The controllers and brokers have just been started.
    fn start(&mut self) -> CheckResult;

    /// Checks that the cluster recovers. All faults have just ended.
    fn finish(&mut self, run: Run) -> CheckResult;

    fn into_stats(self) -> (Simulation<KafkaCluster>, Self::Stats);

    /// When its own next event is due, beside those of the nodes.
    fn next_event_time(&self) -> Option<MonoTime> {
        None
    }

    /// Processes that event.
    fn process_event(&mut self) -> CheckResult {
        Ok(())
    }

    /// Handles and checks what the last event or fault has changed.
    fn check(&mut self) -> CheckResult {
        Ok(())
    }

    /// Its column in the table of faults.
    fn fault_mix(&self) -> FaultMix;

    /// The machines of its brokers or workers.
    fn brokers(&self) -> Vec<NodeId>;

    /// The machines that most faults hit.
    fn fault_targets(&self) -> Vec<NodeId> {
        self.brokers()
    }

    /// How long a fault lasts before the next one.
    fn fault_time(&mut self) -> Duration;

    /// How long the cluster runs without faults before the next one; `None` lets them pile up.
    fn repair_time(&mut self) -> Option<Duration> {
        None
    }

    fn before_fault(&mut self) -> CheckResult {
        Ok(())
    }

    /// Sometimes undoes a part of the fault at once, before the controller has noticed it.
    fn after_fault(&mut self, target: NodeId) -> CheckResult;

    fn on_power_loss(&mut self, _: NodeId) {}

    fn on_pause(&mut self, _: NodeId) {}

    /// Only a workload whose column has these faults gets them.
    fn inject_broker_fault(&mut self, _: BrokerFault, _target: NodeId) -> CheckResult {
        Ok(())
    }

    /// The same for the faults of workers.
    fn inject_worker_fault(&mut self, _: WorkerFault, _target: NodeId) -> CheckResult {
        Ok(())
    }

    /// Ends all faults but pauses, which end by themselves.
    fn heal(&mut self) -> CheckResult {
        self.nodes().heal_all()
    }

    /// The event loop: runs the nodes and the workload's own events for some time.
    fn run_for(&mut self, time: Duration) -> CheckResult {
        let until = self.nodes().now + time;
        loop {
            self.check()?;

            let next = self.next_event_time().filter(|at| *at <= until);
            if self.nodes().step(next.unwrap_or(until))? {
                continue;
            }

            self.nodes().now = next.unwrap_or(until);
            if next.is_none() {
                return Ok(());
            }
            self.process_event()?;
        }
    }
}

impl Run {
    /// Whether the run has every kind of fault. The other half of the seeds leave out the kinds
    /// that are far from their workload, which makes a rare sequence of the remaining ones more
    /// likely.
    pub(crate) fn has_all_faults(self) -> bool {
        self.seed % 2 == 1
    }

    /// The nodes of a cluster, with the faults that last for the whole run.
    pub(crate) fn new_nodes(self, mut spec: ClusterSpec, mut rng: Rng) -> Simulation<KafkaCluster> {
        spec.has_operator_errors = self.options.has_operator_errors;
        spec.fences_crashed_brokers = fences_crashed_brokers(self.seed);
        if self.has_all_faults() {
            for (id, _) in spec.controllers.iter().chain(&spec.brokers) {
                spec.clock_rates.entry(*id).or_insert_with(|| random_clock_rate(&mut rng));
            }
        }

        let mut nodes = Simulation::of_cluster(spec, rng, RunHistory::new(self.options.trace));
        nodes.interruption = self.options.interruption;
        nodes
    }

    /// Runs a workload until its end or its first violation.
    pub(crate) fn drive<W: Workload>(self, mut workload: W) -> RunReport<W::Stats> {
        let result = catch_panic(|| {
            workload.nodes().start_cluster()?;
            workload.start()?;
            self.inject_faults(&mut workload)?;
            workload.finish(self)
        });
        let violation = match result {
            Ok(result) => result.err(),
            Err(panic) => Some(InvariantViolation::new("nothing panics", panic.to_string())),
        };

        let (nodes, stats) = workload.into_stats();
        RunReport {
            seed: self.seed,
            options: self.options,
            violation,
            history_hash: nodes.history.hash(),
            time: nodes.now.since(MonoTime::ZERO),
            committed_end: nodes.invariants.committed_log().end(),
            epochs: nodes.invariants.led_epoch_count(),
            counts: nodes.counts,
            forged_requests: nodes.cluster.requests.forged,
            operator_errors: nodes.cluster.operator_errors.count,
            stats,
            lines: nodes.history.into_lines(),
        }
    }

    /// Injects the faults one after the other, and then ends all of them.
    pub(crate) fn inject_faults(self, workload: &mut impl Workload) -> CheckResult {
        for _ in 0..self.options.steps {
            self.inject_fault(workload)?;
            let time = workload.fault_time();
            run_with_forged_requests(workload, time)?;

            if let Some(time) = workload.repair_time() {
                workload.heal()?;
                workload.run_for(time)?;
            }
        }

        let nodes = workload.nodes();
        nodes.interruption = None;
        nodes.counts.events_before_recovery = nodes.counts.events;
        workload.heal()
    }

    fn inject_fault(self, workload: &mut impl Workload) -> CheckResult {
        workload.before_fault()?;
        if has_marks(self.seed) {
            workload.nodes().change_random_mark()?;
        }
        let brokers = workload.brokers();
        workload.nodes().inject_false_crash(&brokers);

        if !self.options.has_operator_errors {
            return inject_random_fault(workload);
        }
        if workload.nodes().rng.one_in(3) {
            workload.nodes().make_random_operator_error()?;
        } else {
            inject_random_fault(workload)?;
        }
        workload.nodes().copy_random_directories();
        Ok(())
    }
}

/// Runs for some time. If the cluster's spec has forged requests, all kinds of them are sent
/// meanwhile.
fn run_with_forged_requests(workload: &mut impl Workload, time: Duration) -> CheckResult {
    let until = workload.nodes().now + time;
    while workload.nodes().cluster.spec.has_forged_requests && workload.nodes().now < until {
        let nodes = workload.nodes();
        let only_votes = !nodes.rng.one_in(20);
        nodes.send_forged_requests(only_votes)?;

        let most = [2, 50, 1000][nodes.rng.index(3)];
        let pause = Duration::from_millis(1 + nodes.rng.below(most)).min(until.since(nodes.now));
        workload.run_for(pause)?;
    }

    let rest = until.since(workload.nodes().now);
    workload.run_for(rest)
}

/// The fastest clock gains 10.5 % on the slowest. A lease that is a tenth shorter than its session
/// allows 11.1 %.
pub(crate) fn random_clock_rate(rng: &mut Rng) -> ClockRate {
    ClockRate([950, 1050, 950 + rng.below(101)][rng.index(3)])
}
