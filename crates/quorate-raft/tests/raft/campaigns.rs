//! When a voter campaigns, and which vote requests it refuses.

use std::time::Duration;

use quorate_raft::Role;
use quorate_raft::rpc::{self, FetchResult, Request};
use quorate_types::{ControlRecord, Epoch, ErrorCode, NodeId, OffsetAndEpoch};

use crate::leader::leader;
use crate::node::{Input, replica_key, voters};
use crate::test_node::{TestNode, config, dynamic_disk, ms};

pub fn vote_request(candidate: i32, epoch: i32, last: OffsetAndEpoch, pre_vote: bool) -> Request {
    let candidate = replica_key(candidate);
    Request::Vote(rpc::VoteRequest { voter: None, candidate, epoch: Epoch(epoch), last, pre_vote })
}

fn follower() -> TestNode {
    TestNode::follower(config(), dynamic_disk(&[1, 2, 3]))
}

fn time_until_role_change(node: &mut TestNode) -> Duration {
    let start = node.now;
    node.wait_for_role_change();
    node.now.since(start)
}

#[test]
fn a_vote_request_with_impossible_numbers_is_invalid() {
    let mut node = TestNode::new();
    for (candidate, epoch, end, last_epoch) in
        [(2, 1, -1, 0), (2, 1, 0, -1), (2, 1, 1, 1), (2, i32::MAX, 0, 0), (-1, 1, 0, 0)]
    {
        let vote = vote_request(candidate, epoch, OffsetAndEpoch::new(end, last_epoch), false);
        assert_eq!((node.error_for(vote), node.epoch()), (ErrorCode::InvalidRequest, 0));
    }

    assert!(!node.request_vote(1, 1, OffsetAndEpoch::new(0, 0)), "the id of this node");
    assert!(node.request_vote(1, 0, OffsetAndEpoch::new(0, 0)), "zero is a valid id");
}

#[test]
fn a_voter_waits_longer_from_its_third_vote_without_a_commit() {
    let mut node = TestNode::new();
    for (epoch, timeouts) in [(1, 1), (2, 1), (3, 5), (4, 9)] {
        assert!(node.request_vote(epoch, 2, OffsetAndEpoch::new(0, 0)));
        assert_eq!(time_until_role_change(&mut node).as_secs(), timeouts);
    }

    node.announce_leader(4, 2);
    node.replicate(ControlRecord::Voters(voters(&[1, 2, 3], true)), Some(1));
    node.wait_for_role_change();
    node.advance_time(ms(999));
    assert!(node.request_vote(5, 2, OffsetAndEpoch::new(1, 4)));
    assert_eq!(time_until_role_change(&mut node).as_secs(), 1);
}

#[test]
fn a_candidate_waits_longer_from_its_third_election_unless_it_is_denied() {
    // The number of denials in each election, and the election timeouts that each lasts.
    for (denials, expected) in [(0, [1, 1, 5, 9]), (1, [1, 1, 1, 9]), (2, [1, 1, 1, 1])] {
        let mut node = TestNode::new();
        node.wait_for_role_change();
        for timeouts in expected {
            node.respond_to_votes(true);
            for vote in node.take_requests().into_iter().take(denials) {
                node.respond_with(vote, ErrorCode::None, node.epoch(), None);
            }
            assert_eq!(time_until_role_change(&mut node).as_secs(), timeouts, "{denials} denials");
        }
    }
}

#[test]
fn a_slow_disk_gives_a_leader_more_time_only_before_its_first_commit() {
    let mut new_leader = TestNode::new();
    new_leader.become_leader();
    for (mut node, expected) in [(new_leader, 3800), (leader(), 3000)] {
        node.handle_input(Input::SlowDisk { sync_time: ms(100) });
        assert_eq!(time_until_role_change(&mut node), ms(expected));
    }
}

#[test]
fn only_the_crash_of_the_leader_starts_a_campaign_early() {
    for (crashed, expected) in [(2, ms(5)..=ms(25)), (3, ms(2000)..=ms(2000))] {
        let mut node = follower();
        node.handle_input(Input::PeerDown { node: NodeId(crashed) });
        assert!(expected.contains(&time_until_role_change(&mut node)));
    }
}

#[test]
fn denied_pre_votes_count_again_when_a_leader_that_seemed_gone_responds() {
    for responds_to_fetch in [false, true] {
        let mut node = follower();
        let (call, _) = node.take_fetch();
        node.handle_input(Input::PeerDown { node: NodeId(2) });
        if responds_to_fetch {
            node.respond_to_fetch(call, FetchResult::Nothing, None);
        }
        node.wait_for_role_change();

        for voter in if responds_to_fetch { [3, 2] } else { [2, 3] } {
            let pre_vote = node.take_requests_to(voter).pop().unwrap();
            node.respond_with(pre_vote, ErrorCode::None, 1, Some(2));
        }
        assert_eq!(node.role(), Role::Follower);
        assert_eq!(time_until_role_change(&mut node), config().fetch_timeout);
    }
}

#[test]
fn an_observer_campaigns_only_while_its_own_removal_is_uncommitted() {
    for (removed, is_controller, committed, role) in [
        (1, true, 1, Role::Prospective),
        (1, true, 2, Role::Follower),
        (1, false, 1, Role::Follower),
        (4, true, 1, Role::Follower),
    ] {
        let mut config = config();
        config.is_controller = is_controller;
        let mut node = TestNode::follower(config, dynamic_disk(&[removed, 2, 3]));
        node.replicate(ControlRecord::Voters(voters(&[removed, 2, 3], true)), None);
        node.replicate(ControlRecord::Voters(voters(&[2, 3], true)), Some(committed));

        node.advance_time(ms(2000));
        assert_eq!(node.role(), role);
    }
}
