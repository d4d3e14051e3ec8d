//! A broker searches for the successor of a silent leader.

use quorate_raft::rpc::FetchResult;
use quorate_types::{ErrorCode, NodeId};

use crate::node::replica_key;
use crate::test_node::{TestNode, config, empty_disk, ms, three_voters};

/// An observer whose leader, node 2, has just responded.
fn observer(is_controller: bool) -> TestNode {
    let mut config = config();
    config.local = replica_key(9);
    config.is_controller = is_controller;
    config.leader_search_interval = Some(ms(200));
    let mut node = TestNode::follower(config, empty_disk(three_voters()));

    node.advance_time(ms(500));
    let (call, _) = node.take_fetch();
    node.respond_to_fetch(call, FetchResult::Nothing, None);
    node.take_fetch();
    node
}

#[test]
fn a_broker_asks_the_other_voters_at_an_interval_once_the_response_is_overdue() {
    let mut node = observer(false);
    assert_eq!(node.raft.deadline(), Some(node.now + ms(700)), "the maximum wait and an interval");
    node.advance_time(ms(700));
    assert_eq!(node.take_requests_to(1).len(), 1);

    // Node 1 is silent, and gets no second request.
    for (epoch, leader) in [(0, None), (1, Some(2)), (2, Some(3))] {
        let search = node.take_requests_to(3).remove(0);
        assert_eq!(node.take_requests(), []);
        node.respond_with(search, ErrorCode::FencedLeaderEpoch, epoch, leader);
        assert_eq!(node.raft.deadline(), Some(node.now + ms(200)));
        node.advance_time(ms(200));
    }
    assert_eq!(node.raft.leader(), Some(NodeId(3)));
}

#[test]
fn a_controller_waits_for_its_fetch() {
    let mut node = observer(true);
    node.advance_time(ms(1000));
    assert_eq!(node.take_requests(), []);
}
