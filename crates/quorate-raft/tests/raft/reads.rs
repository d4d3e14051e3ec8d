//! Linearizable reads: only a leader that still leads confirms them.

use std::time::Duration;

use quorate_raft::{ReadId, Role, rpc};
use quorate_types::{Epoch, ErrorCode, NodeId, Offset, ReplicaKey};

use crate::cluster::{NetworkConditions, SimulatedQuorum};
use crate::node::{Input, Output, directory};
use crate::test_node::{TestNode, config, dynamic_disk};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_leader_confirms_reads_that_come_together_with_one_round_trip() {
    let mut cluster = SimulatedQuorum::new(1, 3, NetworkConditions::reliable());
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    cluster.trace = Some(Vec::new());
    for _ in 0..64 {
        cluster.read(leader);
    }
    assert_eq!(cluster.reads_confirmed, 0, "no voter has responded");
    assert!(cluster.run_until(SECOND, |cluster| cluster.reads_confirmed == 64));
    let trace = cluster.trace.take().unwrap();
    let confirmed = trace.iter().filter(|line| line.contains("confirms reads"));
    // The request for the first read is sent before the others begin.
    assert!(confirmed.count() <= 2, "{trace:#?}");
}

#[test]
fn a_leader_that_was_replaced_confirms_no_read() {
    let mut cluster = SimulatedQuorum::new(2, 3, NetworkConditions::reliable());
    cluster.start_all();
    let old = cluster.wait_for_leader();
    cluster.isolate(old);
    assert!(cluster.run_until(SECOND * 60, |cluster| cluster.leader() != Some(old)));
    let new = cluster.leader().unwrap();
    cluster.append(new, 3).unwrap();
    cluster.run(SECOND / 10);
    assert!(cluster.nodes[&old].has_role(Role::Leader), "it does not know the new leader yet");
    cluster.read(old);
    cluster.read(new);
    assert!(cluster.run_until(SECOND, |cluster| cluster.reads_confirmed == 1));
    cluster.partitioned_pairs.clear();
    cluster.run(SECOND * 10);
    assert_eq!(cluster.reads_confirmed, 1);
    assert!(cluster.pending_reads.is_empty(), "the read at {old} has failed");
}

#[test]
fn a_single_voter_confirms_a_read_at_once() {
    let mut cluster = SimulatedQuorum::new(3, 1, NetworkConditions::reliable());
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    cluster.read(leader);
    assert_eq!(cluster.reads_confirmed, 1);
}

#[test]
fn each_read_needs_a_new_majority_even_if_it_reuses_an_id() {
    let accept = |node: &mut TestNode, voter| {
        let request = node.take_requests_to(voter).remove(0);
        node.respond_with(request, ErrorCode::None, 1, Some(1));
        assert_eq!(node.take_requests_to(voter), [], "a voter is asked once for each read");
    };
    let mut node = TestNode::leader(config(), dynamic_disk(&[1, 2, 3, 4, 5]));
    node.acknowledge(3);
    accept(&mut node, 2);
    accept(&mut node, 3);

    for id in [1, 2, 2].map(ReadId) {
        node.outputs.clear();
        node.handle_input(Input::Read { id });
        accept(&mut node, 2);
        assert!(!node.outputs.iter().any(|output| matches!(output, Output::ReadConfirmed { .. })));

        accept(&mut node, 3);
        assert_eq!(node.outputs, [Output::ReadConfirmed { upto: id, end: Offset(3) }]);
    }
}

#[test]
fn a_voter_in_a_later_epoch_or_with_another_disk_does_not_confirm_a_leader() {
    for (epoch, disk, error) in
        [(0, 1, ErrorCode::FencedLeaderEpoch), (1, 2, ErrorCode::InvalidVoterKey)]
    {
        let begin = rpc::BeginQuorumEpochRequest {
            voter: Some(ReplicaKey::new(NodeId(1), Some(directory(1, disk)))),
            leader: NodeId(2),
            epoch: Epoch(epoch),
            endpoints: Vec::new(),
        };
        let mut node = TestNode::follower(config(), dynamic_disk(&[1, 2, 3]));
        assert_eq!(node.error_for(rpc::Request::BeginQuorumEpoch(begin)), error);
    }
}
