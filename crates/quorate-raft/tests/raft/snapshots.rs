//! The validation of snapshot ids, and the followers that load a snapshot.

use quorate_raft::Role;
use quorate_raft::rpc::{FetchResult, Request};
use quorate_types::{Offset, OffsetAndEpoch};

use crate::elections_and_commits::election_state;
use crate::node::{Input, Output, voters};
use crate::test_node::{TestNode, config, disk_with_log};

/// A single voter whose log has 42 records, the last in epoch 3, and its LeaderChange in epoch 4.
fn leader() -> TestNode {
    let mut state = disk_with_log(election_state(3, None, None), &[(1, 0), (3, 20)], 42);
    state.static_voters = Some(voters(&[1], false));
    let node = TestNode::with_state(config(), state);
    assert_eq!(node.role(), Role::Leader);
    assert_eq!(node.high_watermark(), Some(43));
    node
}

fn add_snapshot(node: &mut TestNode, offset: i64, epoch: i32) -> OffsetAndEpoch {
    let id = OffsetAndEpoch::new(offset, epoch);
    node.handle_input(Input::SnapshotAdded { id, size: 100 });
    id
}

/// The response to the first fetch of an observer with an empty log.
fn fetch_as_new_observer(node: &mut TestNode) -> FetchResult<std::ops::Range<Offset>> {
    node.receive_fetch(9, 0, 0).expect("an immediate response").body
}

#[test]
fn a_snapshot_id_is_its_end_and_the_epoch_of_its_last_record() {
    let mut node = leader();
    let named = |offset, epoch| node.raft.is_valid_snapshot_id(OffsetAndEpoch::new(offset, epoch));
    assert!(named(42, 3) && named(43, 4) && named(20, 1));
    for (offset, epoch) in [(42, 2), (42, 4), (43, 3), (20, 3), (44, 4), (0, 0), (0, 1)] {
        assert!(!named(offset, epoch), "({offset}, {epoch})");
    }
    assert!(matches!(fetch_as_new_observer(&mut node), FetchResult::Records(_)));
    let id = add_snapshot(&mut node, 42, 3);
    assert_eq!(fetch_as_new_observer(&mut node), FetchResult::Snapshot(id));
}

#[test]
fn an_empty_observer_is_sent_to_the_snapshot_even_if_the_log_is_complete() {
    let mut node = leader();
    let id = add_snapshot(&mut node, 40, 3);
    assert_eq!(node.raft.log_start(), Offset(0));
    assert_eq!(fetch_as_new_observer(&mut node), FetchResult::Snapshot(id));
}

#[test]
fn a_truncation_below_the_log_start_is_refused_whatever_snapshots_the_disk_has() {
    // A stray snapshot has the largest epoch.
    let mut state = disk_with_log(election_state(3, Some(2), None), &[(1, 8)], 10);
    state.log.start = Offset(8);
    state.log.snapshots = [(OffsetAndEpoch::new(8, 1), 50), (OffsetAndEpoch::new(2, 3), 50)].into();
    let mut node = TestNode::with_state(config(), state);

    let (call, _) = node.take_fetch();
    node.respond_to_fetch(call, FetchResult::Diverging(OffsetAndEpoch::new(5, 1)), None);

    assert!(
        node.outputs.contains(&Output::TruncationRefused { to: Offset(5), committed: Offset(8) })
    );
    assert_eq!(node.raft.log_end(), Offset(10));
}

#[test]
fn a_snapshot_of_a_future_epoch_is_not_fetched() {
    let state = disk_with_log(election_state(3, Some(2), None), &[(1, 0)], 10);
    let mut node = TestNode::with_state(config(), state);

    let (call, _) = node.take_fetch();
    node.respond_to_fetch(call, FetchResult::Snapshot(OffsetAndEpoch::new(50, 4)), None);

    let requests = node.take_requests();
    assert!(!requests.iter().any(|(_, request)| matches!(request, Request::FetchSnapshot(_))));
}

#[test]
fn a_snapshot_is_fetched_only_if_it_is_new_and_contains_the_committed_records() {
    for (end, epoch, is_fetched) in
        [(3, 1, false), (4, 1, false), (4, 2, false), (5, 1, true), (5, 2, true)]
    {
        let mut state = disk_with_log(election_state(2, Some(2), None), &[(1, 0)], 4);
        state.log.snapshots.insert(OffsetAndEpoch::new(4, 1), 1);
        let mut node = TestNode::with_state(config(), state);

        let (call, _) = node.take_fetch();
        node.respond_to_fetch(call, FetchResult::Snapshot(OffsetAndEpoch::new(end, epoch)), None);
        let requests = node.take_requests();
        assert_eq!(matches!(requests[..], [(_, Request::FetchSnapshot(_))]), is_fetched);
        assert_eq!(node.raft.has_live_leader(), is_fetched);
    }
}
