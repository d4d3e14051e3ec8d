//! Links with a low bandwidth or a high latency.

use std::time::Duration;

use quorate_raft::Role;
use quorate_raft::rpc::{self, FetchResult};
use quorate_types::{ErrorCode, NodeId, OffsetAndEpoch};

use crate::node::{Input, endpoint, replica_key};
use crate::test_node::{TestNode, config, empty_disk, three_voters};

const STEP: Duration = Duration::from_millis(100);

/// For how many milliseconds the node keeps its role while `step` repeats; 10,000 at most.
fn time_in_role(node: &mut TestNode, mut step: impl FnMut(&mut TestNode)) -> u128 {
    let role = node.role();
    let mut time = Duration::ZERO;
    while node.role() == role && time < 100 * STEP {
        step(node);
        node.advance_time(STEP);
        time += STEP;
    }
    time.as_millis()
}

#[test]
fn a_follower_waits_for_a_slow_response_only_while_its_leader_announces_itself() {
    for (sender, is_announced, expected) in [(2, true, 10_000), (2, false, 2000), (3, true, 2000)] {
        let mut node = TestNode::new();
        node.announce_leader(1, 2);
        let time = time_in_role(&mut node, |node| {
            node.handle_input(Input::Receiving { node: NodeId(sender) });
            if is_announced {
                node.announce_leader(1, 2);
            }
            assert!(!node.raft.has_live_leader(), "bytes give the leader no lease");
        });
        assert_eq!(time, expected, "from {sender}, announced: {is_announced}");
    }
}

#[test]
fn a_leader_waits_for_slow_followers_for_a_limited_time_and_commits_nothing() {
    for (has_new_records, expected) in [(true, 5000), (false, 3000)] {
        let mut node = TestNode::new();
        node.become_leader();
        node.receive_fetch(2, 1, node.epoch());
        node.receive_fetch(3, 1, node.epoch());
        if has_new_records {
            node.append(1);
        }

        let time = time_in_role(&mut node, |node| {
            for (call, _) in node.take_requests() {
                let leadership = node.leader_and_epoch(node.epoch(), Some(1));
                let accepted = rpc::QuorumEpochResponse { error: ErrorCode::None, leadership };
                node.respond(call, rpc::PeerResponse::BeginQuorumEpoch(accepted));
            }
        });
        assert_eq!(time, expected);
        assert_eq!(node.high_watermark(), Some(1));
    }
}

#[test]
fn a_voter_gives_way_to_a_simultaneous_campaign_with_a_smaller_id_once() {
    let mut config = config();
    config.local = replica_key(2);
    config.endpoints = vec![endpoint(2)];
    let mut node = TestNode::with_state(config, empty_disk(three_voters()));

    let role_after_pre_vote = |node: &mut TestNode, rival| {
        node.send_request(rpc::Request::Vote(rpc::VoteRequest {
            voter: None,
            candidate: replica_key(rival),
            epoch: node.raft.epoch(),
            last: OffsetAndEpoch::new(0, 0),
            pre_vote: true,
        }));
        node.role()
    };

    node.wait_for_role_change();
    assert_eq!(role_after_pre_vote(&mut node, 3), Role::Prospective);
    assert_eq!(role_after_pre_vote(&mut node, 1), Role::Unattached);
    node.wait_for_role_change();
    assert_eq!(role_after_pre_vote(&mut node, 1), Role::Prospective);
}

#[test]
fn a_snapshot_is_continued_after_a_failed_pre_vote_but_not_with_another_leader() {
    for has_new_leader in [false, true] {
        let mut node = TestNode::new();
        node.announce_leader(1, 2);
        let (call, _) = node.take_fetch();
        node.respond_to_fetch(call, FetchResult::Snapshot(OffsetAndEpoch::new(9, 1)), Some(9));
        node.wait_for_role_change();
        node.take_requests();

        if has_new_leader {
            node.announce_leader(2, 3);
        } else {
            node.wait_for_role_change();
        }
        let is_continued =
            matches!(node.take_requests()[..], [(_, rpc::Request::FetchSnapshot(_))]);
        assert_eq!(is_continued, !has_new_leader);
    }
}
