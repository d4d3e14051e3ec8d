//! Tests each row of the transition table in the documentation of `role.rs`.

use std::time::Duration;

use quorate_raft::{ElectionState, Role, RpcError, rpc};
use quorate_types::{Epoch, ErrorCode, NodeId, OffsetAndEpoch};

use crate::node::{DiskOp, Input, replica_key};
use crate::test_node::{TestNode, config, disk_with_log, empty_disk, three_voters};

const EMPTY_LOG: OffsetAndEpoch = OffsetAndEpoch::new(0, 0);

/// The rows of the table: the role, the event, and the next role.
fn transition_table() -> Vec<(String, String, String)> {
    let source = include_str!("../../src/role.rs");
    let rows = source.lines().filter_map(|line| {
        let cells: Vec<&str> =
            line.strip_prefix("//! | ")?.trim_end_matches(" |").split(" | ").collect();
        match cells[..] {
            [from, when, to] if from != "From" => Some((from.into(), when.into(), to.into())),
            _ => None,
        }
    });
    rows.collect()
}

fn observer() -> TestNode {
    let mut config = config();
    config.local = replica_key(9);
    TestNode::with_state(config, empty_disk(three_voters()))
}

fn unattached() -> TestNode {
    TestNode::new()
}

fn follower() -> TestNode {
    let mut node = TestNode::new();
    node.announce_leader(1, 2);
    node
}

fn prospective() -> TestNode {
    let mut node = TestNode::new();
    node.wait_for_role_change();
    node
}

fn prospective_with_leader() -> TestNode {
    let mut node = follower();
    node.wait_for_role_change();
    node
}

fn candidate() -> TestNode {
    let mut node = prospective();
    node.respond_to_votes(true);
    node
}

fn leader() -> TestNode {
    let mut node = TestNode::new();
    node.become_leader();
    node
}

fn resigned() -> TestNode {
    let leads =
        ElectionState { epoch: Epoch(1), leader: Some(NodeId(1)), voted: None, incarnation: 1 };
    TestNode::with_state(config(), disk_with_log(leads, &[(1, 0)], 1))
}

/// A node in this role, to which the event can happen.
fn node_in_state(from: &str, when: &str) -> TestNode {
    match from {
        "Unattached" if when.contains("observer") => observer(),
        "Unattached" => unattached(),
        "Prospective" if when.contains("a leader is known") => prospective_with_leader(),
        "Prospective" => prospective(),
        "Candidate" => candidate(),
        "Leader" => leader(),
        "Resigned" => resigned(),
        "Follower" if when.contains("observer") => {
            let mut node = observer();
            node.announce_leader(1, 2);
            node
        }
        "Follower" => follower(),
        other => panic!("{other} is not a role"),
    }
}

fn fail_pre_votes_as_unsupported(node: &mut TestNode) {
    for (call, body) in node.take_requests() {
        if matches!(body, rpc::Request::Vote(_)) {
            node.fail_request(call, RpcError::Unsupported);
        }
    }
}

/// Triggers the event of a row.
fn trigger_event(node: &mut TestNode, when: &str) {
    let epoch = node.epoch();
    match when {
        "a vote is granted" => assert!(node.request_vote(epoch + 1, 2, EMPTY_LOG)),
        "a leader becomes known" => {
            node.announce_leader(epoch, 2);
        }
        "a larger epoch becomes known" => {
            // Node 8 has no known endpoint.
            node.announce_leader(epoch + 4, 8);
        }
        "a larger epoch and its leader become known" => {
            node.announce_leader(epoch + 4, 3);
        }
        "a majority would vote" | "a majority votes" => node.respond_to_votes(true),
        "a peer does not support pre-votes" => fail_pre_votes_as_unsupported(node),
        "the state machine resigns" => node.handle_input(Input::Resign { epoch: Epoch(epoch) }),
        "it shuts down" => {
            let within = Duration::from_secs(5);
            node.handle_input(Input::Shutdown { within });
        }
        "its disk hangs" => {
            node.is_disk_working = false;
            node.append(1);
            for _ in 0..8 {
                node.advance_time(Duration::from_millis(500));
                node.receive_fetch(2, 1, 1);
                node.receive_fetch(3, 1, 1);
            }
        }
        "the leader's process has crashed" => {
            node.handle_input(Input::PeerDown { node: NodeId(2) });
            node.advance_time(Duration::from_millis(100));
        }
        "the leader ends its epoch" => {
            let end = rpc::EndQuorumEpochRequest {
                leader: NodeId(2),
                epoch: Epoch(epoch),
                successors: vec![replica_key(1), replica_key(3)],
                endpoints: Vec::new(),
            };
            node.send_request(rpc::Request::EndQuorumEpoch(end));
            node.reject_fetch(ErrorCode::NotLeaderOrFollower);
        }
        _ if when.starts_with("a majority would not") || when == "a majority does not vote" => {
            node.respond_to_votes(false)
        }
        _ if when.contains("timeout passes") && when.contains("observer") => {
            node.advance_time(Duration::from_secs(60));
        }
        "the election timeout passes, no leader is known" => {
            node.advance_time(Duration::from_millis(2000));
        }
        _ if when.contains("timeout passes") || when == "no majority fetches" => {
            node.wait_for_role_change()
        }
        other => panic!("unknown event: {other}"),
    }
}

#[test]
fn the_transition_table_holds() {
    let rows = transition_table();
    assert!(rows.len() > 30, "the table was not found");
    for (from, when, to) in rows {
        let mut node = node_in_state(&from, &when);
        assert_eq!(node.role().to_string(), from, "before: {when}");
        let before = node.epoch();
        trigger_event(&mut node, &when);
        assert_eq!(node.role().to_string(), to, "{from}, when {when}");
        assert!(node.epoch() >= before, "{from}, when {when}: the epoch decreased");
        let same_epoch = ["the state machine resigns", "it shuts down"].contains(&&*when)
            || when.contains("would not");
        assert!(!same_epoch || node.epoch() == before, "{from}, when {when}: the epoch increased");
    }
}

#[test]
fn the_first_role_follows_from_the_persistent_state() {
    let state = |epoch, leader: Option<i32>, voted: Option<i32>| ElectionState {
        epoch: Epoch(epoch),
        leader: leader.map(NodeId),
        voted: voted.map(replica_key),
        incarnation: 0,
    };
    let cases = [
        (
            "the epoch is older than that of the log",
            state(2, Some(1), None),
            Role::Unattached,
            state(3, None, None),
        ),
        ("it led", state(4, Some(1), None), Role::Resigned, state(4, Some(1), None)),
        ("it voted for itself", state(4, None, Some(1)), Role::Candidate, state(4, None, Some(1))),
        (
            "it voted for itself and lost",
            state(4, Some(2), Some(1)),
            Role::Follower,
            state(4, Some(2), Some(1)),
        ),
        (
            "a leader is known",
            state(4, Some(2), Some(2)),
            Role::Follower,
            state(4, Some(2), Some(2)),
        ),
        (
            "a leader is known by its id",
            state(4, Some(8), None),
            Role::Unattached,
            state(4, Some(8), None),
        ),
        ("it voted", state(4, None, Some(3)), Role::Unattached, state(4, None, Some(3))),
        ("nothing", state(4, None, None), Role::Unattached, state(4, None, None)),
    ];
    for (what, saved, role, after) in cases {
        let after = ElectionState { incarnation: 1, ..after };

        // Only a node that never votes can start with an outdated state.
        let mut config = config();
        config.is_controller = saved.epoch >= Epoch(3);
        let node = TestNode::with_state(config, disk_with_log(saved, &[(1, 0), (3, 5)], 9));
        assert_eq!(node.role(), role, "{what}");
        assert_eq!(node.raft.election(), after, "{what}");
        assert_eq!(node.disk_ops.first(), Some(&DiskOp::SaveElection(after)), "{what}");
    }
}
