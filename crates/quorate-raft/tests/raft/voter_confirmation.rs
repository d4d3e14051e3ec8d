//! A voter change is appended only after a majority of the new voter set has fetched.

use std::time::Duration;

use quorate_raft::{RequestId, rpc};
use quorate_types::{ErrorCode, NodeId, ReplicaKey};

use crate::cluster::{NetworkConditions, SimulatedQuorum};
use crate::disk::DiskHealth;
use crate::elections_and_commits::{SECOND, followers};
use crate::node::{Input, directory, endpoint, replica_key};

/// A dynamic quorum in which all followers have a pending fetch. Returns its leader and followers.
pub fn idle_quorum(voters: i32) -> (SimulatedQuorum, NodeId, Vec<NodeId>) {
    let mut cluster = SimulatedQuorum::dynamic(1, voters, NetworkConditions::reliable());
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    cluster.run(Duration::from_millis(50));
    let others = followers(&cluster, leader);
    (cluster, leader, others)
}

/// Starts a controller with an empty disk and a new directory, and lets it catch up.
fn start_empty_controller(
    cluster: &mut SimulatedQuorum,
    id: NodeId,
    auto_join: bool,
) -> ReplicaKey {
    let key = ReplicaKey::new(id, Some(directory(id.0, 2)));
    cluster.add(id.0, true);
    let node = cluster.nodes.get_mut(&id).unwrap();
    node.static_voters = None;
    node.config.local = key;
    node.config.auto_join = auto_join;
    cluster.start(id);
    cluster.run(Duration::from_millis(100));
    key
}

pub fn removal(id: NodeId) -> rpc::Request {
    rpc::Request::RemoveVoter(rpc::RemoveVoterRequest {
        voter: replica_key(id.0),
        replacement: None,
    })
}

pub fn addition(voter: ReplicaKey) -> rpc::Request {
    let endpoints = vec![endpoint(voter.id.0)];
    rpc::Request::AddVoter(rpc::AddVoterRequest { voter, endpoints, ack_when_committed: true })
}

fn wait_for_response(
    cluster: &mut SimulatedQuorum,
    request: RequestId,
) -> rpc::VoterChangeResponse {
    cluster.run_until(SECOND * 5, |cluster| cluster.responses.contains_key(&request));
    match cluster.responses.remove(&request) {
        Some(rpc::Response::AddVoter(response) | rpc::Response::RemoveVoter(response)) => response,
        other => panic!("{other:?}"),
    }
}

/// The change succeeds long before a pending fetch would have ended by itself.
fn assert_succeeds(cluster: &mut SimulatedQuorum, leader: NodeId, change: rpc::Request) {
    let began = cluster.now;
    let request = cluster.send_request(leader, change);
    assert_eq!(wait_for_response(cluster, request).error, ErrorCode::None);
    assert!(cluster.now.since(began) < Duration::from_millis(20));
}

/// The change is refused in time and names the silent voter, and the quorum is as before.
fn assert_refused(
    cluster: &mut SimulatedQuorum,
    leader: NodeId,
    change: rpc::Request,
    silent: ReplicaKey,
) {
    let began = cluster.now;
    let end = cluster.raft(leader).log_end();
    let request = cluster.send_request(leader, change);
    let response = wait_for_response(cluster, request);

    assert_eq!(response.error, ErrorCode::NotEnoughReplicas);
    assert!(response.is_refusal());
    let named = format!("voter {} (directory {})", silent.id, silent.directory.unwrap());
    assert!(response.message.as_ref().unwrap().contains(&named), "{response:?}");
    assert!(cluster.now.since(began) < SECOND);

    cluster.run(SECOND * 10);
    assert_eq!(cluster.raft(leader).log_end(), end);
    let end = cluster.append(leader, 1).unwrap();
    cluster.run(SECOND);
    assert_eq!(cluster.raft(leader).high_watermark(), Some(end));
}

#[test]
fn a_healthy_voter_is_not_removed_while_another_is_dead() {
    let (mut cluster, leader, others) = idle_quorum(3);
    // Its last fetch is recent and still pending.
    cluster.crash(others[1], false);
    assert_refused(&mut cluster, leader, removal(others[0]), replica_key(others[1].0));
}

#[test]
fn a_leader_that_removes_itself_does_not_count_itself() {
    let (mut cluster, leader, others) = idle_quorum(3);
    cluster.crash(others[1], false);
    assert_refused(&mut cluster, leader, removal(leader), replica_key(others[1].0));
}

#[test]
fn fetches_of_another_directory_do_not_count_for_a_voter() {
    let (mut cluster, leader, others) = idle_quorum(3);
    cluster.crash(others[1], false);
    start_empty_controller(&mut cluster, others[1], false);
    assert_refused(&mut cluster, leader, removal(others[0]), replica_key(others[1].0));
}

#[test]
fn a_second_voter_that_no_longer_fetches_is_not_added() {
    let (mut cluster, leader, _) = idle_quorum(1);
    let stopped = start_empty_controller(&mut cluster, NodeId(2), false);

    // Another directory now responds at its address.
    cluster.crash(stopped.id, false);
    cluster.nodes.get_mut(&stopped.id).unwrap().config.local = replica_key(2);
    cluster.start(stopped.id);
    assert_refused(&mut cluster, leader, addition(stopped), stopped);
}

#[test]
fn a_dead_voter_is_removed() {
    for voters in [2, 3] {
        let (mut cluster, leader, others) = idle_quorum(voters);
        cluster.crash(others[0], false);
        assert_succeeds(&mut cluster, leader, removal(others[0]));
    }
}

#[test]
fn the_leader_is_removed() {
    let (mut cluster, leader, _) = idle_quorum(3);
    assert_succeeds(&mut cluster, leader, removal(leader));
    assert_ne!(cluster.wait_for_leader(), leader);
}

#[test]
fn a_voter_is_added_while_another_is_dead() {
    let (mut cluster, leader, others) = idle_quorum(3);
    let new = start_empty_controller(&mut cluster, NodeId(4), false);
    cluster.crash(others[0], false);
    assert_succeeds(&mut cluster, leader, addition(new));
}

#[test]
fn a_disk_is_replaced_by_an_operator() {
    let (mut cluster, leader, others) = idle_quorum(3);
    cluster.crash(others[0], false);
    let new = start_empty_controller(&mut cluster, others[0], false);
    assert_succeeds(&mut cluster, leader, removal(others[0]));
    assert_succeeds(&mut cluster, leader, addition(new));
}

#[test]
fn a_disk_is_replaced_by_auto_join() {
    let (mut cluster, leader, others) = idle_quorum(3);
    cluster.crash(others[0], false);
    let new = start_empty_controller(&mut cluster, others[0], true);
    assert!(cluster.run_until(SECOND * 6, |cluster| cluster.raft(leader).voters().contains(new)));
}

#[test]
fn a_node_that_cannot_reach_its_own_address_joins() {
    let (mut cluster, leader, others) = idle_quorum(3);
    cluster.crash(others[0], false);
    cluster.partitioned_pairs.insert((others[0], others[0]));
    let new = start_empty_controller(&mut cluster, others[0], true);
    assert!(cluster.run_until(SECOND * 12, |cluster| cluster.raft(leader).voters().contains(new)));
}

#[test]
fn the_entry_of_a_previous_disk_stays_until_the_new_disk_has_caught_up() {
    let (mut cluster, leader, others) = idle_quorum(3);
    let id = others[0];
    cluster.crash(id, false);
    for _ in 0..200 {
        cluster.append(leader, 1).unwrap();
        cluster.run(Duration::from_millis(1));
    }

    // The start takes 100 ms, in which it gets only a part of the log.
    cluster.network.max_batches = 1;
    let new = start_empty_controller(&mut cluster, id, true);
    cluster.set_disk_health(id, DiskHealth::Hanging);
    cluster.run(SECOND * 10);
    assert!(cluster.raft(id).voters().contains_id(id));
    assert!(cluster.raft(id).log_end() < cluster.raft(leader).log_end());
    assert!(cluster.raft(leader).voters().contains(replica_key(id.0)));

    cluster.set_disk_health(id, DiskHealth::Good);
    assert!(cluster.run_until(SECOND * 10, |cluster| cluster.raft(leader).voters().contains(new)));
}

#[test]
fn a_quorum_grows_from_one_voter() {
    let (mut cluster, leader, _) = idle_quorum(1);
    for id in [2, 3] {
        let new = start_empty_controller(&mut cluster, NodeId(id), false);
        assert_succeeds(&mut cluster, leader, addition(new));
    }
}

#[test]
fn a_paced_observer_becomes_a_voter_whose_fetch_the_commit_needs() {
    let mut cluster = SimulatedQuorum::dynamic(1, 1, NetworkConditions::reliable());
    cluster.nodes.values_mut().for_each(|node| node.config.max_unpaced_replicas = 0);
    cluster.start_all();
    let leader = cluster.wait_for_leader();

    let new = start_empty_controller(&mut cluster, NodeId(2), false);
    assert_succeeds(&mut cluster, leader, addition(new));
}

/// Like Kafka's controllers, it does not fetch while it waits for the response.
#[test]
fn a_second_voter_joins_by_itself_with_its_first_request() {
    let (mut cluster, leader, _) = idle_quorum(1);
    let new = start_empty_controller(&mut cluster, NodeId(2), true);
    assert!(cluster.run_until(SECOND * 3, |cluster| cluster.raft(leader).voters().contains(new)));
}

#[test]
fn a_leader_that_resigns_reports_whether_it_has_appended_the_change() {
    for (is_appended, expected) in
        [(false, ErrorCode::NotLeaderOrFollower), (true, ErrorCode::RequestTimedOut)]
    {
        let (mut cluster, leader, others) = idle_quorum(3);
        let request = cluster.send_request(leader, removal(others[0]));
        if is_appended {
            cluster.wait_for_voter_count(leader, 2);
        }

        let epoch = cluster.raft(leader).epoch();
        cluster.handle_input(leader, Input::Resign { epoch });
        let response = wait_for_response(&mut cluster, request);
        assert_eq!(response.error, expected);
        assert!(!response.is_refusal());
        assert_eq!(cluster.raft(leader).voters().len(), if is_appended { 2 } else { 3 });
    }
}
