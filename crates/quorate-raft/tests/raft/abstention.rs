//! A voter that has lost its log takes no part in elections until it has caught up.

use quorate_raft::{ElectionState, Role, RpcError};
use quorate_types::{ControlRecord, Epoch, NodeId, Offset, OffsetAndEpoch};

use crate::node::voters;
use crate::test_node::{TestNode, config, disk_with_log, ms};

const LONG_LOG: OffsetAndEpoch = OffsetAndEpoch { offset: Offset(100), epoch: Epoch(1) };

fn abstain(node: &mut TestNode) {
    node.raft.abstain_until_caught_up(node.now);
    node.process_outputs();
}

#[test]
fn an_abstention_ends_a_campaign_and_begins_no_other() {
    let mut node = TestNode::new();
    node.wait_for_role_change();
    node.respond_to_votes(true);
    assert_eq!(node.role(), Role::Candidate);

    abstain(&mut node);
    node.respond_to_votes(true);
    for _ in 0..20 {
        assert_eq!(node.role(), Role::Unattached);
        node.advance_time(ms(500));
    }
    assert!(!node.request_pre_vote(2, 2, LONG_LOG));
    assert!(!node.request_vote(2, 2, LONG_LOG));
}

#[test]
fn an_abstention_lasts_until_the_log_reaches_the_first_high_watermark_of_a_leader() {
    let record =
        || ControlRecord::LeaderChange { leader: NodeId(2), voters: vec![], granting: vec![] };
    let mut node = TestNode::new();
    abstain(&mut node);
    node.announce_leader(1, 2);

    // A leader that has committed nothing in its epoch does not know what is committed.
    for high_watermark in [None, Some(3)] {
        node.replicate(record(), high_watermark);
        assert!(node.raft.is_abstaining());
    }

    node.is_disk_working = false;
    node.replicate(record(), Some(50));
    assert!(node.raft.is_abstaining(), "the last record is not durable");
    node.is_disk_working = true;
    node.sync_disk();

    let (fetch, _) = node.take_fetch();
    node.fail_request(fetch, RpcError::Disconnected);
    assert!(node.request_vote(2, 3, LONG_LOG));
}

#[test]
fn an_abstention_is_resumed_although_the_fetched_records_name_only_two_voters() {
    let election = ElectionState { epoch: Epoch(1), ..ElectionState::default() };
    let mut state = disk_with_log(election, &[(1, 0)], 5);
    state.static_voters = Some(voters(&[1, 2], false));

    let mut node = TestNode::with_state(config(), state);
    abstain(&mut node);
    assert!(node.raft.is_abstaining());
}
