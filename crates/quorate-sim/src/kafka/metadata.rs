//! The metadata workload: clients change topics and voters. After the faults the cluster must
//! recover.

use std::fmt;
use std::time::Duration;

use quorate_types::{NodeId, Offset, Rng};
use serde::Serialize;

use super::driver::{Run, Workload};
use super::faults::FaultMix;
use super::invariants::NotRecovered;
use super::report::serialize_ms;
use super::spec::ClusterSpec;
use super::{KafkaCluster, RunOptions, RunReport};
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

/// What the clients of a run with metadata have done.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct MetadataStats {
    /// The number of acknowledged changes.
    pub acknowledged: usize,
    /// The responses after which a client did not know the outcome of its request.
    pub unknown_outcomes: u64,
    /// The voters that were added or removed.
    pub voter_changes: u64,
    /// The Metadata responses that clients got from brokers.
    pub metadata_responses: u64,
    /// How long the recovery took.
    #[serde(rename = "recovered_ms", serialize_with = "serialize_ms")]
    pub recovered_after: Option<Duration>,
    /// Whether an operator error has broken Raft's assumptions, so that acknowledged changes may be
    /// lost.
    #[serde(rename = "raft_exceeded")]
    pub is_raft_exceeded: bool,
}

impl fmt::Display for MetadataStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} acknowledged, {} unknown", self.acknowledged, self.unknown_outcomes)?;
        match self.recovered_after {
            Some(time) => write!(f, ", recovered after {:.1} s", time.as_secs_f64()),
            None => Ok(()),
        }
    }
}

/// Runs one seed with controllers, brokers without records, and clients that change the metadata.
pub fn run(seed: u64, options: RunOptions) -> RunReport<MetadataStats> {
    let run = Run { seed, options };
    let mut rng = Rng::new(seed);
    let spec = ClusterSpec::random(&mut rng, options.broker_count);
    let fault_mix = if run.has_all_faults() { FaultMix::Metadata } else { FaultMix::Consensus };
    run.drive(MetadataWorkload {
        nodes: run.new_nodes(spec, rng),
        fault_mix,
        recovered_after: None,
    })
}

/// Its clients are machines of the cluster, so it has no events of its own.
struct MetadataWorkload {
    nodes: Simulation<KafkaCluster>,
    fault_mix: FaultMix,
    recovered_after: Option<Duration>,
}

impl Workload for MetadataWorkload {
    type Stats = MetadataStats;

    fn nodes(&mut self) -> &mut Simulation<KafkaCluster> {
        &mut self.nodes
    }

    fn start(&mut self) -> CheckResult {
        // Most runs begin with a working cluster. In others the faults begin during its start.
        let nodes = &mut self.nodes;
        if !nodes.rng.one_in(3) {
            wait_until_recovered(nodes, START_TIMEOUT)?;
        }

        nodes.cluster.operator_errors.can_exceed_raft =
            nodes.cluster.spec.has_operator_errors && nodes.rng.one_in(2);
        Ok(())
    }

    fn finish(&mut self, _: Run) -> CheckResult {
        check_recovery(&mut self.nodes, &mut self.recovered_after)
    }

    fn into_stats(self) -> (Simulation<KafkaCluster>, MetadataStats) {
        let requests = self.nodes.cluster.requests;
        let stats = MetadataStats {
            acknowledged: self.nodes.cluster.invariants.acknowledged(),
            unknown_outcomes: requests.unknown_outcomes,
            voter_changes: requests.voter_changes,
            metadata_responses: requests.metadata_responses,
            recovered_after: self.recovered_after,
            is_raft_exceeded: self.nodes.invariants.is_raft_exceeded(),
        };
        (self.nodes, stats)
    }

    fn fault_mix(&self) -> FaultMix {
        self.fault_mix
    }

    fn brokers(&self) -> Vec<NodeId> {
        self.nodes.cluster.incarnations.keys().copied().collect()
    }

    fn fault_targets(&self) -> Vec<NodeId> {
        self.nodes.replicas()
    }

    /// From 1 ms to a few of the short timeouts.
    fn fault_time(&mut self) -> Duration {
        let most = [15, 75, 300, 900][self.nodes.rng.index(4)];
        self.nodes.rng.duration(Duration::from_millis(1), Duration::from_millis(most))
    }

    fn after_fault(&mut self, _: NodeId) -> CheckResult {
        let nodes = &mut self.nodes;
        if nodes.net.has_blocked_directions() && nodes.rng.one_in(4) {
            nodes.heal_network();
        }
        if nodes.rng.one_in(2) { nodes.restart_random() } else { Ok(()) }
    }
}

/// Waits for the recovery, and makes the checks that need a working cluster.
fn check_recovery(
    simulation: &mut Simulation<KafkaCluster>,
    recovered_after: &mut Option<Duration>,
) -> CheckResult {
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
    if simulation.cluster.spec.has_operator_errors {
        check_voter_changes_keep_the_quorum(simulation)?;
    } else if simulation.rng.one_in(4) {
        check_fencing(simulation)?;
    }
    simulation.cluster.invariants.check_acknowledged()
}

/// While a voter is dead, clients request any voter changes. The others must still acknowledge a
/// create.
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
