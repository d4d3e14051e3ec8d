//! Two running processes that claim one identity do not displace each other.

use std::time::Duration;

use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::NodeEvent;
use quorate_node::io::Address;
use quorate_storage::vfs::MemVfs;
use quorate_types::{NodeId, Offset, Voter};

use super::new_addresses::restart_advertising;
use super::{directory, raft};
use crate::fixtures::*;

/// The machine of the second process.
const SECOND: NodeId = NodeId(50);

const MINUTE: Duration = Duration::from_secs(60);

/// Three registered voters with auto-join. Returns the leader and a follower.
fn quorum() -> (TestCluster, NodeId, NodeId) {
    let mut cluster = TestCluster::new(3, 0);
    for id in (1..=3).map(controller) {
        cluster.kill(id);
        cluster.config(id).auto_join = true;
        cluster.config(id).controller.max_idle_interval = None;
        cluster.start(id);
    }
    let leader = cluster.wait_until_ready();
    cluster.run_for(Duration::from_secs(5));
    let follower = (1..=3).map(controller).find(|id| *id != leader).unwrap();
    (cluster, leader, follower)
}

fn start_process(cluster: &mut TestCluster, at: NodeId, id: NodeId, disk: MemVfs, auto_join: bool) {
    // The invariants know a node by its machine.
    cluster.disable_invariants();
    cluster.add_machine(at, disk, true);
    let config = cluster.config(at);
    config.node_id = id;
    config.auto_join = auto_join;
    config.bootstrap_servers = (1..=3).map(controller).map(address).collect();
    cluster.start(at);
}

fn new_disk(at: NodeId, id: NodeId) -> MemVfs {
    let disk = MemVfs::new();
    format_disk(&disk, id, directory(at), None);
    disk
}

fn entry(cluster: &TestCluster, at: NodeId, id: NodeId) -> Option<Voter> {
    raft(cluster, at).voters().get(id).cloned()
}

fn registered_host(cluster: &TestCluster, at: NodeId, id: NodeId) -> String {
    cluster.image(at).unwrap().controller(id).unwrap().endpoints[0].host.clone()
}

fn warnings(cluster: &TestCluster, at: NodeId) -> Vec<&str> {
    let warnings = cluster.events(at).iter().filter_map(|event| match event {
        KafkaEvent::Node(NodeEvent::Warning(text)) => Some(text.as_str()),
        _ => None,
    });
    warnings.collect()
}

/// The second process causes no record and no election, and says once for whom it waits.
fn assert_second_process_waits(
    cluster: &mut TestCluster,
    leader: NodeId,
    id: NodeId,
    reason: &str,
) {
    let before = raft(cluster, leader).end_offset_and_epoch();
    cluster.run_for(MINUTE);
    assert_eq!(raft(cluster, leader).end_offset_and_epoch(), before);
    assert_eq!(cluster.active_controller(), Some(leader));

    let warnings = warnings(cluster, SECOND);
    let [warning] = warnings[..] else { panic!("{warnings:?}") };
    let start = format!("another process is voter {id}: it runs at {}", endpoint(id, "CONTROLLER"));
    assert!(warning.starts_with(&start) && warning.contains(reason), "{warning}");
}

/// The second process becomes the voter and the registered controller, within that time.
fn assert_second_process_takes_over(cluster: &mut TestCluster, id: NodeId, within: Duration) {
    let witness = (1..=3).map(controller).find(|other| *other != id).unwrap();
    let has_taken_over = |cluster: &TestCluster| {
        let host = address(SECOND).host;
        entry(cluster, witness, id).is_some_and(|voter| voter.endpoints[0].host == host)
            && registered_host(cluster, witness, id) == host
    };
    assert!(cluster.run_until(within, has_taken_over));
}

#[test]
fn a_new_directory_waits_while_the_voter_with_its_id_runs() {
    let (mut cluster, leader, follower) = quorum();
    start_process(&mut cluster, SECOND, follower, new_disk(SECOND, follower), true);
    assert_second_process_waits(&mut cluster, leader, follower, "stays an observer");

    // The voter keeps its place during a restart.
    let before = entry(&cluster, leader, follower);
    cluster.kill(follower);
    cluster.run_for(Duration::from_secs(6));
    cluster.start(follower);
    cluster.run_for(MINUTE);
    assert_eq!(entry(&cluster, leader, follower), before);

    cluster.kill(follower);
    assert_second_process_takes_over(&mut cluster, follower, Duration::from_secs(20));
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_new_directory_waits_while_the_leader_has_its_id() {
    let (mut cluster, leader, _) = quorum();
    start_process(&mut cluster, SECOND, leader, new_disk(SECOND, leader), true);
    assert_second_process_waits(&mut cluster, leader, leader, "is the leader");

    cluster.kill(leader);
    assert_second_process_takes_over(&mut cluster, leader, Duration::from_secs(10));
}

#[test]
fn a_copy_waits_while_its_original_runs() {
    for copies_leader in [false, true] {
        let (mut cluster, leader, follower) = quorum();
        let id = if copies_leader { leader } else { follower };
        let copy = cluster.disk(id).copy();
        start_process(&mut cluster, SECOND, id, copy, true);
        assert_second_process_waits(&mut cluster, leader, id, "is a copy");

        cluster.kill(id);
        assert_second_process_takes_over(&mut cluster, id, Duration::from_secs(20));
    }
}

#[test]
fn a_copy_from_an_earlier_epoch_acknowledges_nothing() {
    let (mut cluster, leader, follower) = quorum();
    let copy = cluster.disk(follower).copy();
    cluster.kill(leader);
    cluster.start(leader);
    cluster.run_for(Duration::from_secs(10));
    let leader = cluster.wait_until_ready();
    start_process(&mut cluster, SECOND, follower, copy, false);

    let end: Offset = raft(&cluster, SECOND).log_end();
    assert_second_process_waits(&mut cluster, leader, follower, "is a copy");
    assert_eq!(raft(&cluster, SECOND).log_end(), end, "it has not fetched");
}

#[test]
fn a_copy_that_has_seen_its_original_does_not_campaign() {
    let (mut cluster, _) = TestCluster::running(1, 0);
    let id = controller(1);
    let copy = cluster.disk(id).copy();
    start_process(&mut cluster, SECOND, id, copy, false);
    cluster.run_for(Duration::from_secs(5));
    assert!(!cluster.metrics(SECOND).controller.unwrap().is_active);

    cluster.kill(id);
    cluster.run_for(MINUTE);
    assert_eq!(cluster.active_controller(), None);
}

#[test]
fn a_dead_voter_is_replaced_at_once_and_waits_when_it_returns() {
    for is_copy in [false, true] {
        let (mut cluster, leader, follower) = quorum();
        cluster.kill(follower);
        let disk = if is_copy { cluster.disk(follower).copy() } else { new_disk(SECOND, follower) };
        start_process(&mut cluster, SECOND, follower, disk, true);
        assert_second_process_takes_over(&mut cluster, follower, Duration::from_secs(5));
        assert_eq!(warnings(&cluster, SECOND), [""; 0]);

        let before = raft(&cluster, leader).end_offset_and_epoch();
        cluster.start(follower);
        cluster.run_for(MINUTE);
        assert_eq!(raft(&cluster, leader).end_offset_and_epoch(), before);
        assert_eq!(warnings(&cluster, follower).len(), 1);
    }
}

#[test]
fn a_voter_with_a_new_name_does_not_take_itself_for_another_process() {
    let (mut cluster, leader, follower) = quorum();
    cluster.kill(follower);
    // The old name still leads to it.
    cluster.set_address(follower, Address::new("renamed", 9093));
    cluster.start(follower);

    let is_renamed = |cluster: &TestCluster| {
        entry(cluster, leader, follower).is_some_and(|voter| voter.endpoints[0].host == "renamed")
    };
    assert!(cluster.run_until(Duration::from_secs(3), is_renamed));
    assert_eq!(warnings(&cluster, follower), [""; 0]);
}

#[test]
fn the_first_of_two_observers_with_one_id_keeps_the_registration() {
    let (mut cluster, leader, _) = quorum();
    let id = controller(4);
    for at in [id, SECOND] {
        start_process(&mut cluster, at, id, new_disk(at, id), false);
        cluster.run_for(Duration::from_secs(5));
    }

    let end = raft(&cluster, leader).log_end();
    cluster.run_for(MINUTE * 5);
    assert_eq!(raft(&cluster, leader).log_end(), end);
    assert_eq!(registered_host(&cluster, leader, id), address(id).host);
    let warnings = warnings(&cluster, SECOND);
    assert!(warnings[0].starts_with("another process registers as controller 4"), "{warnings:?}");
}

#[test]
fn a_copy_waits_while_its_original_advertises_a_mistyped_address() {
    let (mut cluster, leader, follower) = quorum();
    restart_advertising(&mut cluster, follower, Address::new("mistyped", 9093));
    cluster.run_for(Duration::from_secs(5));

    let copy = cluster.disk(follower).copy();
    start_process(&mut cluster, SECOND, follower, copy, false);
    assert_second_process_waits(&mut cluster, leader, follower, "is a copy");
}
