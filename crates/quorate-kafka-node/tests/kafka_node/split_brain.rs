//! Several quorums with one cluster id.

use std::time::Duration;

use quorate_kafka_node::health::ProblemKind;
use quorate_node::io::{Address, NodeFailure};
use quorate_node::metrics::Readiness;
use quorate_sim::kafka::SourceDisk;
use quorate_storage::vfs::MemVfs;
use quorate_types::{DirectoryId, NodeId, Uuid, VersionRange, Voter};

use crate::fixtures::*;
use crate::health::{quorum_health, warnings};

/// An election, and three probes.
const DETECTION_TIME: Duration = Duration::from_secs(20);

fn has_noticed(cluster: &TestCluster, id: NodeId) -> bool {
    cluster.metrics(id).node.quorum.readiness == Readiness::SplitBrain
}

fn kinds(cluster: &mut TestCluster, ids: &[NodeId]) -> Vec<ProblemKind> {
    quorum_health(cluster, ids).iter().map(|problem| problem.kind).collect()
}

/// Starts a machine as the only voter, with the node id `id`.
fn start_standalone(cluster: &mut TestCluster, cluster_id: &str, machine: NodeId, id: NodeId) {
    let directory = DirectoryId(Uuid::from_bytes([100 + machine.0 as u8; 16]));
    let voter = Voter {
        directory: Some(directory),
        endpoints: vec![endpoint(machine, "CONTROLLER")],
        kraft_versions: VersionRange { min: 0, max: 1 },
    };
    let disk = MemVfs::new();
    format_disk_of(cluster_id, &disk, id, directory, Some([(id, voter)].into_iter().collect()));

    cluster.disable_invariants();
    cluster.add_machine(machine, disk, true);
    cluster.config(machine).node_id = id;
    cluster.config(machine).bootstrap_servers = (1..=3).map(controller).map(address).collect();
    cluster.start(machine);
}

/// Recovers each of three controllers from its own directory, and starts it. All recovered logs
/// have the same start, except that of an `earlier` controller, which has missed an epoch.
fn recover_each(earlier: Option<NodeId>) -> TestCluster {
    let (mut cluster, _) = TestCluster::running(3, 0);
    let ids = cluster.ids();
    cluster.run_for(Duration::from_secs(2));
    if let Some(earlier) = earlier {
        cluster.kill(earlier);
        ids.iter().filter(|id| **id != earlier).for_each(|id| cluster.start(*id));
        cluster.run_for(Duration::from_secs(10));
    }

    cluster.disable_invariants();
    ids.iter().for_each(|id| cluster.kill(*id));
    for id in ids {
        cluster.recover(id, &[SourceDisk::Directory(cluster.disk(id).copy())]);
    }
    cluster.disable_invariants();
    cluster.run_for(Duration::from_secs(1));
    cluster
}

#[test]
fn controllers_that_were_all_recovered_warn_and_continue() {
    for earlier in [Some(controller(1)), None] {
        let mut cluster = recover_each(earlier);
        let ids = cluster.ids();
        assert_eq!(kinds(&mut cluster, &ids), [ProblemKind::SplitBrain]);

        for restarted in [&[][..], &ids[..1], &ids[2..], &ids] {
            restarted.iter().for_each(|id| cluster.start(*id));
            cluster.run_for(DETECTION_TIME);
            for id in &ids {
                assert_eq!(cluster.failure(*id), None, "{earlier:?}, {restarted:?}");
                assert!(has_noticed(&cluster, *id));
                assert!(!warnings(&cluster, *id, "Split brain").is_empty());
                assert_eq!(kinds(&mut cluster, &[*id]), [ProblemKind::SplitBrain]);
            }
        }

        ids[1..].iter().for_each(|id| cluster.kill(*id));
        cluster.run_for(DETECTION_TIME);
        assert_eq!(kinds(&mut cluster, &ids), []);
        assert_eq!(cluster.metrics(ids[0]).node.quorum.readiness, Readiness::Ready);
    }
}

#[test]
fn a_recovered_controller_stops_if_its_log_was_the_source_of_another_recovery() {
    let mut cluster = recover_each(None);
    let one = controller(1);
    let two = controller(2);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.recover(two, &[SourceDisk::Directory(cluster.disk(one).copy())]);

    cluster.start(one);
    cluster.run_for(Duration::from_secs(2));
    assert!(matches!(cluster.failure(one), Some(NodeFailure::QuorumRecovered { .. })));
    assert_eq!(cluster.active_controller(), Some(two));
}

#[test]
fn standalone_controllers_notice_each_other_only_if_they_have_one_cluster_id() {
    let one = controller(1);
    let two = controller(2);
    for (cluster_id, second_id) in [(CLUSTER, two), (CLUSTER, one), ("another", two)] {
        let mut cluster = TestCluster::empty();
        start_standalone(&mut cluster, CLUSTER, one, one);
        start_standalone(&mut cluster, cluster_id, two, second_id);
        cluster.run_for(DETECTION_TIME);

        let is_split = cluster_id == CLUSTER;
        assert_eq!([has_noticed(&cluster, one), has_noticed(&cluster, two)], [is_split; 2]);
        assert!(!is_split || kinds(&mut cluster, &[one, two]) == [ProblemKind::SplitBrain]);
    }
}

#[test]
fn a_voter_that_was_formatted_as_a_quorum_of_its_own_is_noticed() {
    let (mut cluster, leader) = TestCluster::running(3, 0);
    let ids = cluster.ids();
    let stray = *ids.iter().find(|id| **id != leader).unwrap();
    cluster.kill(stray);
    start_standalone(&mut cluster, CLUSTER, stray, stray);
    cluster.run_for(DETECTION_TIME);

    // It may also learn of the other leader from its requests, and stop because the logs have
    // diverged.
    if cluster.is_running(stray) && cluster.is_leader(stray) {
        assert!(has_noticed(&cluster, leader) && has_noticed(&cluster, stray));
    }
    assert_ne!(kinds(&mut cluster, &ids), []);
}

fn fail_over_with_other_names(pauses: impl IntoIterator<Item = u64>) {
    let mut cluster = TestCluster::formatted(3, 0);
    let ids = cluster.ids();
    let alias = |id: &NodeId| Address::new(format!("alias-{id}"), 1);
    for id in &ids {
        cluster.add_address(*id, alias(id));
        cluster.config(*id).bootstrap_servers = ids.iter().map(alias).collect();
    }
    cluster.start_all();

    for pause in pauses {
        let leader = cluster.wait_until_ready();
        cluster.run_for(DETECTION_TIME);
        cluster.cut_off(leader);
        cluster.run_for(Duration::from_secs(pause));
        cluster.heal_network();
        cluster.run_for(Duration::from_secs(5));
    }
    assert!(ids.iter().all(|id| warnings(&cluster, *id, "Split brain").is_empty()));
}

#[test]
fn other_names_of_the_voters_and_failovers_are_no_split_brain() {
    fail_over_with_other_names([1, 11]);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_other_names_of_the_voters_and_failovers_are_no_split_brain_after_any_pause() {
    fail_over_with_other_names(1..12);
}
