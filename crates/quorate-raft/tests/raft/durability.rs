//! What waits until data is durable: one test for each row of the table in the crate's
//! documentation.

use quorate_raft::{Config, Role, rpc};
use quorate_types::{Epoch, ErrorCode, NodeId, Offset, OffsetAndEpoch};

use crate::cluster::{NetworkConditions, SimulatedQuorum};
use crate::disk::DiskHealth;
use crate::node::{Batch, DiskOp, Input, batch, replica_key};
use crate::test_node::{TestNode, config, disk_with_log, empty_disk, three_voters};

fn take_vote_count(node: &mut TestNode) -> usize {
    let calls = node.take_requests();
    let vote = |body: &rpc::Request| matches!(body, rpc::Request::Vote(vote) if !vote.pre_vote);
    calls.iter().filter(|(_, body)| vote(body)).count()
}

fn records(base: i64, count: i64, epoch: i32) -> rpc::FetchResult<Vec<Batch>> {
    rpc::FetchResult::Records(vec![batch(base, count, epoch)])
}

fn broker() -> TestNode {
    let mut config = Config::new(replica_key(9));
    config.is_controller = false;
    TestNode::with_state(config, empty_disk(three_voters()))
}

#[test]
fn vote_requests_wait_until_the_own_vote_is_durable() {
    let mut node = TestNode::new();
    node.wait_for_role_change();
    node.is_disk_working = false;
    node.respond_to_votes(true);
    assert_eq!(node.role(), Role::Candidate);
    assert_eq!(take_vote_count(&mut node), 0);
    node.sync_disk();
    assert_eq!(take_vote_count(&mut node), 2);
}

#[test]
fn a_leader_announces_itself_after_its_election_state_is_durable() {
    let mut node = TestNode::new();
    node.wait_for_role_change();
    node.respond_to_votes(true);
    node.is_disk_working = false;
    node.respond_to_votes(true);
    assert_eq!(node.role(), Role::Leader);
    assert!(node.take_requests().is_empty(), "BeginQuorumEpoch waits");
    assert_eq!(node.receive_fetch(2, 0, 0), None, "the response waits");
    let request = node.last_request_id();
    node.sync_disk();
    assert!(node.take_response(request).is_some());
    let begins = node.take_requests();
    let announced =
        |(_, body): &(_, rpc::Request)| matches!(body, rpc::Request::BeginQuorumEpoch(_));
    assert_eq!(begins.len(), 1, "node 2 has fetched, so only node 3 gets it");
    assert!(begins.iter().all(announced));
}

#[test]
fn records_are_served_before_the_leader_has_flushed_them() {
    let mut node = TestNode::new();
    node.become_leader();
    node.is_disk_working = false;
    node.append(4);
    let response = node.receive_fetch(2, 1, 1).expect("an immediate response");
    assert_eq!(response.body, rpc::FetchResult::Records(Offset(1)..Offset(5)));
    assert_eq!(node.raft.durable_end(), Offset(1));
    node.receive_fetch(2, 5, 1);
    node.receive_fetch(3, 5, 1);
    assert_eq!(node.high_watermark(), Some(1), "they are not durable on the leader");
    node.sync_disk();
    assert_eq!(node.high_watermark(), Some(5));
}

#[test]
fn a_controller_fetches_only_when_its_append_is_durable() {
    let mut node = TestNode::new();
    node.announce_leader(1, 2);
    let (call, _) = node.take_fetch();
    node.is_disk_working = false;
    node.respond_to_fetch(call, records(0, 3, 1), Some(3));
    assert!(node.take_requests().is_empty());
    assert_eq!(node.high_watermark(), None);
    node.sync_disk();
    assert_eq!(node.take_fetch().1.offset, Offset(3));
    assert_eq!(node.high_watermark(), Some(3));
}

#[test]
fn a_broker_fetches_before_its_append_is_durable_but_not_before_a_truncation_is() {
    let mut node = broker();
    node.announce_leader(1, 2);
    let (call, _) = node.take_fetch();
    node.is_disk_working = false;
    node.respond_to_fetch(
        call,
        rpc::FetchResult::Records(vec![batch(0, 2, 1), batch(2, 1, 1)]),
        Some(2),
    );
    let (call, fetch) = node.take_fetch();
    assert_eq!(fetch.offset, Offset(3));
    assert_eq!(node.high_watermark(), None, "the records are not durable");
    node.sync_disk();
    node.respond_to_fetch(call, rpc::FetchResult::Diverging(OffsetAndEpoch::new(2, 1)), Some(2));
    assert_eq!(node.disk_ops.last(), Some(&DiskOp::Truncate { end: Offset(2) }));
    assert!(node.take_requests().is_empty());
    node.sync_disk();
    assert_eq!(node.take_fetch().1.offset, Offset(2));
}

#[test]
fn a_broker_stops_fetching_while_64_appends_wait_for_its_disk() {
    let mut node = broker();
    node.announce_leader(1, 2);
    node.is_disk_working = false;
    for base in 0..64 {
        let (call, _) = node.take_fetch();
        node.respond_to_fetch(call, records(base, 1, 1), Some(base));
    }
    assert!(node.take_requests().is_empty());
    node.sync_disk();
    assert_eq!(node.take_fetch().1.offset, Offset(64));
}

#[test]
fn a_response_that_waits_for_the_disk_is_dropped_with_its_request() {
    let mut node = TestNode::new();
    node.is_disk_working = false;
    assert_eq!(node.send_begin_quorum_epoch(4, 2), None, "the new epoch is not durable");
    let from = node.last_request_id();
    node.handle_input(Input::RequestCancelled { from });
    node.sync_disk();
    assert_eq!(node.take_response(from), None);
}

#[test]
fn responses_of_a_new_epoch_wait_for_the_disk_and_pre_votes_do_not() {
    let mut node = TestNode::new();
    node.is_disk_working = false;
    let writes = node.disk_ops.len();
    assert!(node.request_pre_vote(0, 2, OffsetAndEpoch::default()));
    assert_eq!(node.disk_ops.len(), writes, "pre-votes are not written");
    let vote = rpc::VoteRequest {
        voter: None,
        candidate: replica_key(2),
        epoch: Epoch(4),
        last: OffsetAndEpoch::default(),
        pre_vote: true,
    };
    let response = node.send_request(rpc::Request::Vote(vote));
    assert_eq!(response, None, "the new epoch is not durable");
    let request = node.last_request_id();
    node.sync_disk();
    assert!(node.take_response(request).is_some());
}

#[test]
fn the_response_to_a_voter_change_waits_for_the_commit() {
    let mut cluster = SimulatedQuorum::dynamic(3, 3, NetworkConditions::reliable());
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    cluster.run(std::time::Duration::from_millis(100));
    let others: Vec<NodeId> = cluster.nodes.keys().copied().filter(|id| *id != leader).collect();
    for id in &others {
        cluster.set_disk_health(*id, DiskHealth::Hanging);
    }
    let voter = replica_key(others[0].0);
    let remove = rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None });
    let request = cluster.send_request(leader, remove);
    cluster.run(std::time::Duration::from_millis(500));
    assert!(!cluster.responses.contains_key(&request), "the record is on no other disk");
    cluster.set_disk_health(others[1], DiskHealth::Good);
    cluster.run(std::time::Duration::from_millis(100));
    let done = rpc::Response::RemoveVoter(rpc::VoterChangeResponse::from_error(ErrorCode::None));
    assert_eq!(cluster.responses.get(&request), Some(&done));
}

#[test]
fn a_fetch_waits_until_the_latest_epoch_is_durable() {
    let mut node = TestNode::with_state(config(), disk_with_log(Default::default(), &[], 0));
    node.is_disk_working = false;
    for (epoch, leader) in [(1, 2), (2, 3)] {
        node.send_begin_quorum_epoch(epoch, leader);
    }
    let first = quorate_raft::DiskSeq(node.raft.last_disk_seq().0 - 1);
    node.outputs.clear();
    node.handle_input(Input::Durable { upto: first });
    assert!(node.take_requests().is_empty(), "epoch 2 is not durable");
    node.sync_disk();
    assert_eq!(node.take_fetch().1.epoch, Epoch(2));
}

#[test]
fn a_possible_voter_acknowledges_only_durable_records() {
    // A controller that the leader may have added, and a broker that is in the voter set.
    for (id, is_controller) in [(9, true), (1, false)] {
        let mut config = Config::new(replica_key(id));
        config.is_controller = is_controller;
        let mut node = TestNode::follower(config, empty_disk(three_voters()));
        node.is_disk_working = false;

        let (call, _) = node.take_fetch();
        node.respond_to_fetch(call, records(0, 1, 1), None);
        assert_eq!(node.take_requests(), []);
    }
}

#[test]
fn an_epoch_is_not_reported_after_the_sync_of_an_earlier_epoch_or_after_a_failed_sync() {
    let mut node = TestNode::new();
    node.is_disk_working = false;
    node.send_begin_quorum_epoch(1, 2);
    let upto = node.raft.last_disk_seq();
    node.send_begin_quorum_epoch(2, 3);
    node.handle_input(Input::Durable { upto });
    assert_eq!(node.take_response(node.last_request_id()), None);

    node.handle_input(Input::DiskFailed { seq: node.raft.last_disk_seq() });
    node.sync_disk();
    assert_eq!(node.take_response(node.last_request_id()), None);
    assert_eq!(node.raft.describe_quorum(node.now).leadership, rpc::LeaderAndEpoch::default());
}
