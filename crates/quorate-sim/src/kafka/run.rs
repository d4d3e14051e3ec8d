//! Runs one seed: faults, recovery, and the final checks.

use std::time::Duration;

use quorate_types::{NodeId, Offset, Rng, catch_panic};

use super::KafkaCluster;
use super::cluster::RequestCounts;
use super::false_crashes::fences_crashed_brokers;
use super::faults::fault_interval;
use super::invariants::NotRecovered;
use super::spec::ClusterSpec;
use crate::event_counts::EventCounts;
use crate::history::RunHistory;
use crate::interruption::Interruption;
use crate::machine::MachineRole;
use crate::simulation::Simulation;
use crate::violation::{CheckResult, InvariantViolation};

/// How long the cluster may take to start before the first fault.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the cluster may take to recover after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the cluster then runs with forged vote requests as the only fault.
const FORGED_VOTES_TIME: Duration = Duration::from_millis(300);

/// The name of the invariant that bounds the recovery.
const RECOVERS: &str = "the cluster recovers after the faults";

/// How often recovery is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The options of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunOptions {
    /// The number of faults.
    pub steps: u32,
    /// Whether to keep the trace.
    pub trace: bool,
    /// The number of brokers. `None` lets the seed decide.
    pub broker_count: Option<usize>,
    /// One more fault, at one of the events before the faults end.
    pub interruption: Option<Interruption>,
    /// Whether some of the faults are operator errors.
    pub has_operator_errors: bool,
}

impl Default for RunOptions {
    fn default() -> RunOptions {
        RunOptions {
            steps: 8,
            trace: false,
            broker_count: None,
            interruption: None,
            has_operator_errors: false,
        }
    }
}

/// The result of a run.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RunReport {
    /// The seed.
    pub seed: u64,
    /// The violated invariant, if any.
    pub violation: Option<InvariantViolation>,
    /// The hash of the history.
    pub history_hash: u64,
    /// The virtual time that passed.
    pub time: Duration,
    /// How long the recovery took.
    pub recovered_after: Option<Duration>,
    /// The end of the committed log.
    pub committed_end: Offset,
    /// The number of epochs that had a leader.
    pub epochs: usize,
    /// The number of acknowledged changes.
    pub acknowledged: usize,
    /// What happened, counted.
    pub counts: EventCounts,
    /// The requests, counted.
    pub requests: RequestCounts,
    /// The number of operator errors.
    pub operator_errors: u64,
    /// Whether an operator error has exceeded Raft, so that acknowledged changes may be lost.
    pub is_raft_exceeded: bool,
    /// The trace, if it was kept.
    pub lines: Vec<String>,
}

/// Runs one seed.
pub fn run(seed: u64, options: RunOptions) -> RunReport {
    let mut rng = Rng::new(seed);
    let mut spec = ClusterSpec::random(&mut rng, options.broker_count);
    spec.has_operator_errors = options.has_operator_errors;
    spec.fences_crashed_brokers = fences_crashed_brokers(seed);
    let mut simulation = Simulation::of_cluster(spec, rng, RunHistory::new(options.trace));
    simulation.interruption = options.interruption;

    let mut recovered_after = None;
    let result = catch_panic(|| {
        inject_faults_and_recover(&mut simulation, seed, options, &mut recovered_after)
    });
    let violation = match result {
        Ok(verdict) => verdict.err(),
        Err(panic) => Some(InvariantViolation::new("nothing panics", panic.to_string())),
    };

    RunReport {
        seed,
        violation,
        history_hash: simulation.history.hash(),
        time: simulation.now.since(quorate_types::MonoTime::ZERO),
        recovered_after,
        committed_end: simulation.invariants.committed_log().end(),
        epochs: simulation.invariants.led_epoch_count(),
        acknowledged: simulation.cluster.invariants.acknowledged(),
        counts: simulation.counts,
        requests: simulation.cluster.requests,
        operator_errors: simulation.cluster.operator_errors.count,
        is_raft_exceeded: simulation.invariants.is_raft_exceeded(),
        lines: simulation.history.into_lines(),
    }
}

/// Starts the cluster, injects the faults, and then waits for the recovery.
fn inject_faults_and_recover(
    simulation: &mut Simulation<KafkaCluster>,
    seed: u64,
    options: RunOptions,
    recovered_after: &mut Option<Duration>,
) -> CheckResult {
    simulation.start_cluster()?;
    // Most runs begin with a working cluster. In others the faults begin during its start.
    if !simulation.rng.one_in(3) {
        wait_until_recovered(simulation, START_TIMEOUT)?;
    }

    simulation.cluster.operator_errors.can_exceed_raft =
        options.has_operator_errors && simulation.rng.one_in(2);
    for _ in 0..options.steps {
        if super::marks::has_marks(seed) {
            simulation.change_random_mark()?;
        }
        let brokers = Vec::from_iter(simulation.cluster.incarnations.keys().copied());
        simulation.inject_false_crash(&brokers);
        inject_fault_or_operator_error(simulation)?;
        let pause = fault_interval(&mut simulation.rng);
        simulation.run_with_forged_requests(pause)?;
    }
    simulation.interruption = None;
    simulation.counts.events_before_recovery = simulation.counts.events;
    simulation.heal_all()?;

    // Without a majority or after a loss the cluster does not have to recover.
    let settle_time = simulation.cluster.spec.fetch_timeout * 8;
    if simulation.invariants.is_raft_exceeded() {
        return simulation.check_no_node_follows_diverged_log(settle_time);
    }
    let has_lost_majority = simulation.has_emptied_disk_cost_the_majority();
    let timeout = if has_lost_majority { settle_time } else { RECOVERY_TIMEOUT };
    match wait_until_recovered(simulation, timeout) {
        Ok(time) => *recovered_after = Some(time),
        Err(violation)
            if violation.invariant == RECOVERS
                && (has_lost_majority || simulation.has_emptied_disk_cost_the_majority()) =>
        {
            return simulation.cluster.invariants.check_acknowledged();
        }
        Err(violation) => return Err(violation),
    }

    if simulation.cluster.spec.has_forged_requests {
        simulation.wait_until_leader_is_stable(RECOVERY_TIMEOUT)?;
        simulation.check_forged_votes(FORGED_VOTES_TIME)?;
    }
    if options.has_operator_errors {
        check_voter_changes_keep_the_quorum(simulation)?;
    } else if simulation.rng.one_in(4) {
        check_fencing(simulation)?;
    }
    simulation.cluster.invariants.check_acknowledged()
}

/// In a run with operator errors, every third fault is one.
fn inject_fault_or_operator_error(simulation: &mut Simulation<KafkaCluster>) -> CheckResult {
    if !simulation.cluster.spec.has_operator_errors {
        return simulation.inject_random_fault();
    }

    if simulation.rng.one_in(3) {
        simulation.make_random_operator_error()?;
    } else {
        simulation.inject_random_fault()?;
    }
    simulation.copy_random_directories();
    Ok(())
}

/// While a voter is dead, clients request any voter changes. The others must still acknowledge a create.
fn check_voter_changes_keep_the_quorum(simulation: &mut Simulation<KafkaCluster>) -> CheckResult {
    if !simulation.change_voters_while_one_is_dead()? {
        return Ok(());
    }

    let creates = simulation.cluster.invariants.acknowledged_create_count();
    let until = simulation.now + RECOVERY_TIMEOUT;
    while simulation.now < until {
        simulation.run_for(POLL_INTERVAL)?;

        // A broker may complete a shutdown only now that was requested before the faults ended.
        for (broker, _) in simulation.cluster.spec.brokers.clone() {
            simulation.start_if_stopped(broker)?;
        }
        if simulation.cluster.invariants.acknowledged_create_count() > creates {
            return Ok(());
        }
    }
    let detail = "no create is acknowledged while one voter is dead".to_owned();
    Err(InvariantViolation::new("a voter change does not cost the quorum", detail))
}

/// Kills a broker, which must be fenced after its session timeout.
fn check_fencing(simulation: &mut Simulation<KafkaCluster>) -> CheckResult {
    let (id, _) = simulation.cluster.spec.brokers
        [simulation.rng.index(simulation.cluster.spec.brokers.len())];
    let until =
        simulation.now + simulation.cluster.spec.session_timeout * 2 + Duration::from_secs(1);
    simulation.kill(id);
    while simulation.now < until {
        simulation.run_for(POLL_INTERVAL)?;
        let broker = simulation.cluster.invariants.committed_image().broker(id);
        if broker.is_some_and(|broker| broker.fenced) {
            return Ok(());
        }
    }
    let detail = format!("{id} was killed and is still unfenced");
    Err(InvariantViolation::new("a crashed broker is fenced", detail))
}

/// Runs until the cluster works and all nodes have its metadata; returns how long that took.
fn wait_until_recovered(
    simulation: &mut Simulation<KafkaCluster>,
    within: Duration,
) -> Result<Duration, InvariantViolation> {
    let start = simulation.now;
    let creates = simulation.cluster.invariants.acknowledged_create_count();
    let mut target = None;
    loop {
        let missing = why_not_recovered(simulation, creates, &mut target);
        let Some(missing) = missing else {
            return Ok(simulation.now.since(start));
        };
        if simulation.now.since(start) >= within {
            let detail = format!("after {} s: {missing}", within.as_secs());
            return Err(InvariantViolation::new(RECOVERS, detail));
        }
        simulation.run_for(POLL_INTERVAL)?;
        restart_stopped(simulation)?;
    }
}

/// A node that got a shutdown request before the faults were healed may stop only now. It is
/// restarted.
fn restart_stopped(simulation: &mut Simulation<KafkaCluster>) -> CheckResult {
    let is_stopped = |id: &NodeId| simulation.machines[id].process.is_none();
    if simulation.replicas().iter().any(is_stopped) {
        simulation.heal_all()?;
    }
    Ok(())
}

/// Why the cluster has not recovered yet. `target` is the end of the log when everything else had
/// recovered.
fn why_not_recovered(
    simulation: &Simulation<KafkaCluster>,
    creates: usize,
    target: &mut Option<Offset>,
) -> Option<NotRecovered> {
    let nodes =
        || simulation.machines.values().filter(|machine| machine.role != MachineRole::Client);
    let ids = || nodes().map(|machine| machine.id);
    if let Some(down) = nodes().find(|machine| machine.process.is_none()) {
        return Some(NotRecovered::Down(down.id));
    }

    if simulation.active_controller().is_none() {
        return Some(NotRecovered::NoActive);
    }
    if simulation.cluster.invariants.acknowledged_create_count() == creates {
        return Some(NotRecovered::NoCreate);
    }

    let incarnations = &simulation.cluster.incarnations;
    let brokers = nodes()
        .filter(|machine| matches!(machine.role, MachineRole::Observer))
        .map(|machine| (machine.id, incarnations.get(&machine.id).copied()));
    if let Some(fenced) = simulation.cluster.invariants.find_fenced_broker(brokers) {
        return Some(fenced);
    }
    if let Some(unserved) = simulation.cluster.invariants.find_unserved_partition() {
        return Some(unserved);
    }

    let target = *target.get_or_insert(simulation.invariants.committed_log().end());
    simulation.cluster.invariants.find_lagging_node(ids(), target)
}
