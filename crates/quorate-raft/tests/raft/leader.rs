//! What a leader accepts, what it reports about its replicas, and how it stops.

use quorate_raft::rpc::{FetchRequest, Request};
use quorate_raft::{RaftAppendError, Role, RpcError};
use quorate_types::{ControlRecord, Epoch, ErrorCode, NodeId, Offset, ReplicaKey};

use crate::fetch_window::fetch_request;
use crate::node::{Batch, Input, Output, Payload, batch, directory, replica_key};
use crate::test_node::{TestNode, config, dynamic_disk, ms, three_voters};
use crate::voter_confirmation::removal;

/// The leader of epoch 1 in a dynamic quorum of three. Its records 0..3 are committed.
pub fn leader() -> TestNode {
    TestNode::leader(config(), dynamic_disk(&[1, 2, 3]))
}

#[test]
fn an_append_must_continue_the_log_with_data_batches_of_the_current_epoch() {
    use RaftAppendError::{Invalid, NotLeader, UnexpectedBaseOffset};
    let voters = vec![ControlRecord::Voters(three_voters())];

    for (epoch, base, batches, error) in [
        (0, 3, vec![batch(3, 1, 0)], NotLeader),
        (2, 3, vec![batch(3, 1, 2)], NotLeader),
        (1, 4, vec![batch(4, 1, 1)], UnexpectedBaseOffset),
        (1, 3, vec![batch(3, 1, 0)], Invalid),
        (1, 3, vec![batch(3, 1, 1), batch(4, 1, 2)], Invalid),
        (1, 3, vec![batch(3, 1, 1), batch(5, 1, 1)], Invalid),
        (1, 3, vec![batch(3, 1, 1), batch(4, 0, 1)], Invalid),
        (1, 3, vec![batch(3, i64::MAX - 3, 1)], Invalid),
        (1, 3, vec![Batch::control(Offset(3), Epoch(1), voters, Payload::Nothing)], Invalid),
        (1, 3, vec![], Invalid),
    ] {
        let mut node = leader();
        let result = node.raft.append(node.now, Epoch(epoch), Offset(base), batches.clone());
        assert_eq!(result, Err(error), "{batches:?}");
        assert_eq!((node.raft.log_end(), node.raft.poll()), (Offset(3), None));
    }
}

#[test]
fn appends_are_refused_while_too_many_wait_for_the_disk() {
    for (limit, accepted) in [(0, 1), (2, 2)] {
        let mut config = config();
        config.max_unflushed_appends = limit;
        let mut node = TestNode::leader(config, dynamic_disk(&[1, 2, 3]));
        node.is_disk_working = false;
        (0..accepted).for_each(|_| node.append(1));

        let base = node.raft.log_end();
        let result = node.raft.append(node.now, Epoch(1), base, vec![batch(base.0, 1, 1)]);
        assert_eq!(result, Err(RaftAppendError::Full));

        node.sync_disk();
        node.append(1);
    }
}

#[test]
fn a_fetch_with_a_negative_wait_or_last_epoch_is_invalid() {
    let mut node = leader();
    let valid = fetch_request(&node, 2, 3, 1);
    for fetch in
        [FetchRequest { max_wait_ms: -1, ..valid }, FetchRequest { last_epoch: Epoch(-1), ..valid }]
    {
        assert_eq!(node.error_for(Request::Fetch(fetch)), ErrorCode::InvalidRequest);
    }
}

#[test]
fn observers_are_described_until_their_sessions_expire() {
    let mut config = config();
    config.observer_session_timeout = ms(1000);
    let mut node = TestNode::leader(config, dynamic_disk(&[1, 2, 3]));
    node.acknowledge(8);

    for expected in [vec![8, 9], vec![9]] {
        node.advance_time(ms(1000));
        node.acknowledge(9);

        let quorum = node.raft.describe_quorum(node.now);
        let ids = Vec::from_iter(quorum.observers.iter().map(|status| status.replica.id.0));
        assert_eq!(node.raft.observer_count(), Some(expected.len()));
        assert_eq!(ids, expected);

        let ends = Vec::from_iter(quorum.voters.iter().map(|status| status.log_end));
        assert_eq!(ends, [Some(Offset(3)), Some(Offset(3)), None], "voters do not expire");
    }
}

#[test]
fn a_voter_may_take_several_fetches_to_catch_up_but_an_observer_only_one() {
    let mut node = leader();
    for offset in 1..=3 {
        node.receive_fetch(3, offset, 1);
        node.receive_fetch(9, offset, 1);
        node.append(1);
        node.advance_time(ms(100));
    }

    let quorum = node.raft.describe_quorum(node.now);
    assert_eq!(quorum.voters[2].time_since_last_caught_up, Some(ms(300)));
    assert_eq!(quorum.observers[0].time_since_last_caught_up, None);
}

#[test]
fn one_follower_of_four_and_an_observer_do_not_keep_the_leader_in_its_role() {
    let mut node = TestNode::leader(config(), dynamic_disk(&[1, 2, 3, 4, 5]));
    node.acknowledge(3);

    for role in [Role::Leader, Role::Leader, Role::Resigned] {
        let other_disk = Some(ReplicaKey::new(NodeId(3), Some(directory(3, 2))));
        let fetch = FetchRequest { replica: other_disk, ..fetch_request(&node, 3, 3, 1) };
        node.submit(Request::Fetch(fetch));
        node.acknowledge(2);
        node.advance_time(ms(1000));
        assert_eq!(node.role(), role);
    }
}

#[test]
fn a_leader_that_removes_itself_leads_as_an_observer_while_the_last_voter_fetches() {
    let mut node = TestNode::leader(config(), dynamic_disk(&[1, 2]));
    node.acknowledge(9);
    node.append(1);
    let request = node.submit(removal(NodeId(1)));
    node.receive_fetch(2, 3, 1);

    // This commits the record before the removal.
    node.receive_fetch(2, 4, 1);
    assert_eq!((node.high_watermark(), node.take_error(request)), (Some(4), None));
    let observers = node.raft.describe_quorum(node.now).observers;
    assert_eq!(Vec::from_iter(observers.iter().map(|status| status.replica.id.0)), [1, 9]);

    node.advance_time(ms(3000));
    assert_eq!(node.role(), Role::Resigned);
}

#[test]
fn only_the_first_resignation_for_the_current_epoch_has_an_effect() {
    let mut node = leader();
    for (epoch, role) in [(0, Role::Leader), (1, Role::Resigned), (1, Role::Resigned)] {
        node.handle_input(Input::Resign { epoch: Epoch(epoch) });
        assert_eq!(node.role(), role);
    }
}

#[test]
fn a_shutdown_waits_for_its_deadline_only_if_a_successor_may_need_this_node() {
    let single_voter = TestNode::with_state(config(), dynamic_disk(&[1]));
    let stops =
        |node: &TestNode| node.outputs.iter().filter(|output| **output == Output::Stopped).count();

    for (mut node, early_stops) in [(leader(), 0), (single_voter, 1), (TestNode::new(), 1)] {
        node.handle_input(Input::Shutdown { within: ms(5000) });
        node.take_requests();
        let role = node.role();
        node.advance_time(ms(4999));
        assert_eq!((stops(&node), node.role()), (early_stops, role));

        node.advance_time(ms(1));
        assert_eq!(stops(&node), 1);
        let requests = node.take_requests();
        assert!(requests.iter().all(|(_, body)| matches!(body, Request::EndQuorumEpoch(_))));
    }
}

#[test]
fn a_failed_leader_retries_end_quorum_epoch_until_it_has_a_response() {
    let mut node = leader();
    let begin = node.take_requests_to(3).remove(0);
    node.handle_input(Input::DiskFailed { seq: node.raft.last_disk_seq() });
    node.respond_with(begin, ErrorCode::None, 1, Some(1));

    let (call, _) = node.take_requests_to(3).remove(0);
    node.fail_request(call, RpcError::Disconnected);
    assert_eq!(node.take_requests_to(3), []);

    node.advance_time(config().retry_backoff);
    let retry = node.take_requests_to(3).remove(0);
    node.respond_with(retry, ErrorCode::FencedLeaderEpoch, 2, None);
    node.advance_time(ms(5000));
    assert_eq!((node.take_requests_to(3), node.epoch()), (vec![], 1));
}

#[test]
fn a_transfer_pauses_appends_once_the_target_has_caught_up_and_then_waits_for_the_commit() {
    let mut node = leader();
    node.is_disk_working = false;
    node.append(1);
    let transfer = node.submit(Request::TransferLeader(Some(NodeId(3))));
    node.receive_fetch(3, 3, 1);
    assert!(!node.raft.is_full());

    // Each of the two steps has a whole election timeout.
    node.advance_time(ms(900));
    node.acknowledge(3);
    node.handle_input(Input::RequestCancelled { from: node.last_request_id() });
    node.advance_time(ms(900));
    assert!(node.raft.is_full());

    node.sync_disk();
    assert_eq!(node.take_error(transfer), Some(ErrorCode::None));
    let (_, last) = node.take_requests().pop().unwrap();
    assert!(matches!(last, Request::EndQuorumEpoch(end) if end.successors == [replica_key(3)]));
}

#[test]
fn the_leadership_is_not_transferred_during_a_voter_change_or_to_a_removed_voter() {
    let mut node = leader();
    node.submit(removal(NodeId(3)));
    assert_eq!(node.error_for(Request::TransferLeader(None)), ErrorCode::OperationNotAttempted);

    let mut node = leader();
    node.submit(Request::TransferLeader(Some(NodeId(3))));
    node.submit(removal(NodeId(3)));
    for replica in [3, 2, 2, 3] {
        node.acknowledge(replica);
        assert_eq!(node.role(), Role::Leader);
    }
}

#[test]
fn a_resigning_leader_prefers_the_successor_with_the_longest_log() {
    let mut node = leader();
    node.append(1);
    node.acknowledge(3);
    node.handle_input(Input::Resign { epoch: Epoch(1) });

    let (_, last) = node.take_requests().pop().unwrap();
    let successors = [3, 2].map(replica_key);
    assert!(matches!(last, Request::EndQuorumEpoch(end) if end.successors == successors));
}

#[test]
fn the_replicated_end_needs_a_majority_without_the_leader() {
    let mut node = leader();
    assert_eq!(node.raft.replicated_end(), None);

    node.is_disk_working = false;
    node.append(1);
    for (replica, end) in [(3, 3), (9, 3), (2, 4)] {
        node.acknowledge(replica);
        assert_eq!(node.raft.replicated_end(), Some(Offset(end)));
    }
}

#[test]
fn static_voters_are_reported_as_ignored_only_if_the_log_has_voters_too() {
    let mut both = dynamic_disk(&[1, 2]);
    both.static_voters = Some(three_voters());

    assert!(TestNode::with_state(config(), both).raft.ignores_static_voters());
    assert!(!leader().raft.ignores_static_voters());
    assert!(!TestNode::new().raft.ignores_static_voters());
}
