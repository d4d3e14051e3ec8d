//! Brokers with many replicas fail: the active controller fences them and stays active.
//!
//! The clusters are small, and each record takes as long as about ten thousand records in real
//! time. The limits of the engine are smaller by the same factor. If a broker were fenced in a
//! single step, it would take longer than the fetch timeout of the followers; the last test shows
//! that.

use std::time::Duration;

use quorate_engine::EngineConfig;
use quorate_sim::__private::{ClusterSpec, CpuCosts, KafkaCluster, RunHistory, Simulation, Timing};
use quorate_types::{DirectoryId, Epoch, NodeId, Rng};

/// The CPU time of a record.
const RECORD_CPU_TIME: Duration = Duration::from_millis(50);

/// The fetch timeout of the followers.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of records in one step, which take 0.2 s.
const RECORDS_PER_STEP: usize = 4;

/// Six brokers in three racks, each with so many replicas that fencing it takes longer than the
/// fetch timeout. All clients are stopped.
fn large_cluster(seed: u64, max_step_records: usize) -> Simulation<KafkaCluster> {
    let ms = Duration::from_millis;
    let mut rng = Rng::new(seed);
    let mut config = EngineConfig::default();
    config.max_round_records = RECORDS_PER_STEP;
    config.max_step_records = max_step_records;
    let spec = ClusterSpec {
        // It takes two followers to elect another leader. The quorum is static, because the clients
        // would remove voters from a dynamic one.
        controllers: (1..=3).map(|id| (NodeId(id), DirectoryId(rng.uuid()))).collect(),
        initial_voter_count: 3,
        dynamic: false,
        clients: (101..109).map(NodeId).collect(),
        timing: Timing {
            network_latency: (ms(1), ms(2)),
            disk_latency: (ms(1), ms(2)),
            connect_timeout: ms(1500),
            input_wait_max: Duration::ZERO,
            costs: CpuCosts { per_record: RECORD_CPU_TIME, ..CpuCosts::MEASURED },
        },
        engine: config,
        rack_count: 3,
        partitions_max: 6,
        election_timeout: ms(1000),
        fetch_timeout: FETCH_TIMEOUT,
        session_timeout: ms(9000),
        heartbeat_interval: ms(2000),
        client_pause: (ms(2000), ms(6000)),
        client_timeout: ms(1500),
        has_forged_requests: false,
        ..ClusterSpec::random(&mut rng, Some(6))
    };

    let mut simulation = Simulation::of_cluster(spec, rng, RunHistory::new(false));
    simulation.start_cluster().unwrap();

    let is_large = |simulation: &Simulation<KafkaCluster>| {
        let mut brokers = simulation.cluster.spec.brokers.iter();
        brokers.all(|(id, _)| RECORD_CPU_TIME * replicas(simulation, *id) > FETCH_TIMEOUT * 5 / 4)
    };
    while !is_large(&simulation) {
        assert!(simulation.now.0 < 900_000_000, "seed {seed} does not grow");
        simulation.run_for(ms(500)).unwrap();
    }

    for client in simulation.cluster.spec.clients.clone() {
        simulation.kill(client);
    }
    simulation.run_for(Duration::from_secs(20)).unwrap();
    simulation
}

/// The number of replicas on a broker, in the committed metadata.
fn replicas(simulation: &Simulation<KafkaCluster>, broker: NodeId) -> u32 {
    let topics = simulation.cluster.invariants.committed_image().topics();
    let partitions = topics.iter().flat_map(|topic| topic.partitions());
    let held = partitions.filter(|(_, partition)| partition.replicas.contains(&broker));
    held.count() as u32
}

/// Kills these brokers and waits up to a minute until they are fenced; returns the highest epoch
/// before and after, and whether all are fenced.
fn kill_until_fenced(
    simulation: &mut Simulation<KafkaCluster>,
    brokers: &[NodeId],
) -> (Epoch, Epoch, bool) {
    let before = simulation.invariants.highest_epoch();
    brokers.iter().for_each(|id| simulation.kill(*id));
    let is_fenced = |simulation: &Simulation<KafkaCluster>| {
        let image = simulation.cluster.invariants.committed_image();
        let mut brokers = brokers.iter();
        brokers.all(|id| image.broker(*id).is_some_and(|broker| broker.fenced))
    };
    for _ in 0..120 {
        if is_fenced(simulation) {
            break;
        }
        simulation.run_for(Duration::from_millis(500)).unwrap();
    }
    (before, simulation.invariants.highest_epoch(), is_fenced(simulation))
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_fencing_a_large_broker_does_not_depose_the_leader() {
    for seed in 1..=2 {
        let mut simulation = large_cluster(seed, RECORDS_PER_STEP);
        let broker = simulation.cluster.spec.brokers[0].0;
        let (before, after, fenced) = kill_until_fenced(&mut simulation, &[broker]);
        assert!(fenced, "seed {seed}");
        assert_eq!(before, after, "seed {seed} lost its leader");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_fencing_a_whole_rack_does_not_depose_the_leader() {
    for seed in 4..=6 {
        let mut simulation = large_cluster(seed, RECORDS_PER_STEP);
        let brokers = simulation.cluster.spec.brokers.iter().map(|(id, _)| *id);
        let rack: Vec<NodeId> =
            brokers.filter(|id| id.0 % simulation.cluster.spec.rack_count == 0).collect();
        assert_eq!(rack.len(), 2);
        let (before, after, fenced) = kill_until_fenced(&mut simulation, &rack);
        assert!(fenced, "seed {seed}");
        assert_eq!(before, after, "seed {seed} lost its leader");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_fencing_in_a_single_step_deposes_the_leader() {
    for seed in 1..=2 {
        let mut simulation = large_cluster(seed, usize::MAX);
        let broker = simulation.cluster.spec.brokers[0].0;
        let (before, after, _) = kill_until_fenced(&mut simulation, &[broker]);
        assert!(after > before, "seed {seed} kept its leader, so the other tests cannot fail");
    }
}
