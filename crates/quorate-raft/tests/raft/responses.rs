//! The effects of responses. Contradictory ones are ignored.

use std::time::Duration;

use quorate_raft::{Config, Destination, Role, RpcError, rpc};
use quorate_types::{Endpoint, Epoch, ErrorCode, NodeId, Offset, OffsetAndEpoch};

use crate::elections_and_commits::election_state;
use crate::node::{DiskOp, Output, Payload, batch, endpoint, replica_key};
use crate::test_node::{TestNode, config, disk_with_log, dynamic_disk, empty_disk, three_voters};

fn fetch_response(error: ErrorCode, leadership: rpc::LeaderAndEpoch) -> rpc::PeerResponse<Payload> {
    rpc::PeerResponse::Fetch(rpc::PeerFetchResponse {
        error,
        leadership,
        high_watermark: None,
        body: rpc::FetchResult::Nothing,
        has_damaged_batch: false,
        max_window: 1,
    })
}

/// A follower of node 2 in epoch 3, and the id of its fetch.
fn follower() -> (TestNode, quorate_raft::OutboundId) {
    let mut node = TestNode::new();
    node.announce_leader(3, 2);
    let (call, _) = node.take_fetch();
    (node, call)
}

#[test]
fn epochs_and_errors_of_responses_are_handled_in_order() {
    use ErrorCode as E;
    // The error, epoch and leader of the response; then the epoch, leader and role after it.
    let cases = [
        (E::None, 2, Some(3), (3, Some(2), Role::Follower)),
        (E::UnknownLeaderEpoch, 4, Some(3), (3, Some(2), Role::Follower)),
        (E::None, 4, Some(3), (4, Some(3), Role::Follower)),
        (E::FencedLeaderEpoch, 5, Some(3), (5, Some(3), Role::Follower)),
        (E::NotLeaderOrFollower, 5, None, (5, None, Role::Unattached)),
        (E::NotLeaderOrFollower, 3, None, (3, Some(2), Role::Follower)),
        (E::BrokerNotAvailable, 3, Some(2), (3, Some(2), Role::Follower)),
        (E::UnknownServerError, 3, Some(2), (3, Some(2), Role::Follower)),
        // Node 2 does not lead, so the earlier BeginQuorumEpoch was wrong.
        (E::NotLeaderOrFollower, 3, Some(3), (3, Some(3), Role::Follower)),
        // This node does not lead either.
        (E::NotLeaderOrFollower, 3, Some(1), (3, Some(2), Role::Follower)),
    ];
    for (error, epoch, leader, after) in cases {
        let (mut node, call) = follower();
        let leadership = node.leader_and_epoch(epoch, leader);
        node.respond(call, fetch_response(error, leadership));
        let got = (node.epoch(), node.raft.leader().map(|id| id.0), node.role());
        assert_eq!(got, after, "{error:?} e{epoch} led by {leader:?}");
        assert!(!node.outputs.iter().any(|output| matches!(output, Output::Fatal { .. })));
    }
}

#[test]
fn a_leader_without_an_endpoint_is_not_followed() {
    let (mut node, call) = follower();
    let unroutable = node.leader_and_epoch(4, Some(8));
    node.respond(call, fetch_response(ErrorCode::FencedLeaderEpoch, unroutable));
    assert_eq!((node.role(), node.raft.leader()), (Role::Unattached, Some(NodeId(8))));
    assert!(!node.request_vote(4, 3, OffsetAndEpoch::default()), "the epoch has a leader");
    match node.announce_leader(1, 2) {
        // Kafka's nodes fail if a leader has no endpoint.
        rpc::Response::BeginQuorumEpoch(response) => assert_eq!(response.leadership.leader, None),
        other => panic!("{other:?}"),
    }
    node.advance_time(Duration::from_millis(100));
    let (call, _) = node.take_fetch();
    let routable =
        rpc::LeaderAndEpoch { endpoints: vec![endpoint(8)], ..node.leader_and_epoch(4, Some(8)) };
    node.respond(call, fetch_response(ErrorCode::NotLeaderOrFollower, routable));
    assert_eq!(node.role(), Role::Follower);
    assert_eq!(node.raft.leader_endpoints(), vec![endpoint(8)]);
}

#[test]
fn responses_to_requests_of_an_earlier_role_only_update_the_epoch() {
    let (mut node, call) = follower();
    node.announce_leader(4, 3);
    let stale = rpc::PeerFetchResponse {
        error: ErrorCode::None,
        leadership: node.leader_and_epoch(4, Some(3)),
        high_watermark: Some(Offset(2)),
        body: rpc::FetchResult::Records(vec![batch(0, 2, 4)]),
        has_damaged_batch: false,
        max_window: 1,
    };
    node.respond(call, rpc::PeerResponse::Fetch(stale.clone()));
    assert_eq!(node.raft.log_end(), Offset(0), "the request belongs to an earlier role");
    node.respond(call, rpc::PeerResponse::Fetch(stale));
    assert_eq!(node.raft.log_end(), Offset(0), "a second response is ignored");
    let (mut node, call) = follower();
    node.announce_leader(4, 3);
    let newer = node.leader_and_epoch(9, None);
    node.respond(call, fetch_response(ErrorCode::FencedLeaderEpoch, newer));
    assert_eq!(node.epoch(), 9);
}

#[test]
fn only_an_observer_that_has_waited_fetches_again_at_once_if_the_leader_withholds_records() {
    let max_wait = Duration::from_millis(500);
    for (id, wait, is_at_once) in
        [(9, max_wait, true), (9, Duration::ZERO, false), (1, max_wait, false)]
    {
        let mut config = Config::new(replica_key(id));
        config.is_controller = id == 1;
        let mut node = TestNode::with_state(config, empty_disk(three_voters()));
        node.advance_time(Duration::ZERO);
        let (call, _) = node.take_fetch();
        let leadership = node.leader_and_epoch(3, Some(2));
        node.respond(call, fetch_response(ErrorCode::FencedLeaderEpoch, leadership));
        let (call, _) = node.take_fetch();
        node.respond_to_fetch(call, rpc::FetchResult::Nothing, None);

        let (call, _) = node.take_fetch();
        node.advance_time(wait);
        node.respond_to_fetch(call, rpc::FetchResult::Records(Vec::new()), Some(7));

        let has_asked_leader = node.outputs.iter().any(|output| {
            matches!(
                output,
                Output::SendRequest { to: Destination::Node { id: NodeId(2), .. }, .. }
            )
        });
        assert_eq!(has_asked_leader, is_at_once, "node {id} after {wait:?}");
        assert_eq!(node.raft.leader_high_watermark(), is_at_once.then_some(Offset(7)));
    }
}

#[test]
fn a_response_of_another_type_is_ignored() {
    let (mut node, call) = follower();
    let leadership = node.leader_and_epoch(3, Some(2));
    let confused = rpc::QuorumEpochResponse { error: ErrorCode::None, leadership };
    node.respond(call, rpc::PeerResponse::EndQuorumEpoch(confused));
    assert_eq!(node.role(), Role::Follower);
    node.advance_time(Duration::from_millis(50));
    node.take_fetch();
}

#[test]
fn one_fetch_is_pending_at_a_time_and_another_peer_is_asked_during_backoff() {
    let (mut node, call) = follower();
    node.advance_time(Duration::from_millis(300));
    assert!(node.take_requests().is_empty(), "a fetch is pending");
    node.fail_request(call, RpcError::TimedOut);
    let others = |output: &Output| match output {
        Output::SendRequest { to, body, .. } => {
            assert!(matches!(body, rpc::Request::Fetch(_)));
            assert_eq!(
                *to,
                quorate_raft::Destination::Node { id: NodeId(3), endpoints: vec![endpoint(3)] }
            );
            true
        }
        _ => false,
    };
    assert_eq!(node.outputs.iter().filter(|output| others(output)).count(), 1);
    let (call, _) = node.take_fetch();
    let same = node.leader_and_epoch(3, Some(2));
    node.advance_time(Duration::from_millis(30));
    node.respond(call, fetch_response(ErrorCode::NotLeaderOrFollower, same));
    let back = node.outputs.iter().any(|output| {
        let to_leader =
            |to: &_| matches!(to, quorate_raft::Destination::Node { id: NodeId(2), .. });
        matches!(output, Output::SendRequest { to, .. } if to_leader(to))
    });
    assert!(back, "the leader gets the next fetch");
}

#[test]
fn truncating_committed_records_is_refused_and_reported() {
    let mut node = TestNode::with_state(config(), disk_with_log(Default::default(), &[], 0));
    node.announce_leader(1, 2);
    let (call, _) = node.take_fetch();
    let records = vec![batch(0, 9, 1)];
    node.respond_to_fetch(call, rpc::FetchResult::Records(records), Some(9));
    assert_eq!(node.high_watermark(), Some(9));
    let (call, _) = node.take_fetch();
    node.respond_to_fetch(call, rpc::FetchResult::Diverging(OffsetAndEpoch::new(4, 1)), Some(9));
    let refusal = Output::TruncationRefused { to: Offset(4), committed: Offset(9) };
    assert!(node.outputs.contains(&refusal));
    assert_eq!(node.raft.log_end(), Offset(9));
    assert!(!node.raft.is_failed());
}

#[test]
fn a_node_skips_pre_votes_that_a_peer_does_not_support() {
    for error in [RpcError::Unsupported, RpcError::Refused(ErrorCode::UnsupportedVersion)] {
        let mut node = TestNode::new();
        node.wait_for_role_change();
        for (call, body) in node.take_requests() {
            if let rpc::Request::Vote(_) = body {
                node.fail_request(call, error);
            }
        }
        assert_eq!(
            (node.role(), node.epoch()),
            (Role::Candidate, 1),
            "only the first response counts"
        );
    }
}

#[test]
fn the_first_vote_requests_of_a_static_quorum_have_no_directories() {
    let mut node = TestNode::new();
    node.wait_for_role_change();
    let addressed = node.take_requests().into_iter().filter_map(|(_, body)| match body {
        rpc::Request::Vote(vote) => vote.voter,
        _ => None,
    });
    let addressed: Vec<_> = addressed.collect();
    assert_eq!(addressed.len(), 2);
    assert!(addressed.iter().all(|voter| voter.directory.is_none()));
}

#[test]
fn impossible_epochs_are_not_adopted() {
    let (mut node, call) = follower();
    let impossible = node.leader_and_epoch(i32::MAX, None);
    node.respond(call, fetch_response(ErrorCode::FencedLeaderEpoch, impossible));
    assert!(!node.request_vote(i32::MAX, 3, OffsetAndEpoch::default()));
    node.announce_leader(i32::MAX, 3);
    assert_eq!(node.epoch(), 3);
}

#[test]
fn an_unusable_fetch_result_changes_nothing_and_starts_a_backoff() {
    use rpc::FetchResult::{Diverging, Records, Snapshot};
    let id = OffsetAndEpoch::new;
    for body in [
        Records(vec![batch(2, 1, 4)]),
        Diverging(id(0, -1)),
        Diverging(id(1, 2)),
        Diverging(id(2, 2)),
        Snapshot(id(0, 2)),
        Snapshot(id(i64::MAX, 2)),
        Snapshot(id(9, 0)),
    ] {
        let (mut node, call) = follower();
        node.respond_to_fetch(call, Records(vec![batch(0, 2, 2)]), None);

        let (call, _) = node.take_fetch();
        node.respond_to_fetch(call, body.clone(), None);
        assert_eq!(
            (node.raft.log_end(), node.take_requests_to(2)),
            (Offset(2), vec![]),
            "{body:?}"
        );
    }
}

#[test]
fn a_fetch_response_of_another_epoch_or_without_the_leader_appends_nothing() {
    for (epoch, leader) in [(2, Some(2)), (4, Some(2)), (3, None)] {
        let (mut node, call) = follower();
        let mut response = fetch_response(ErrorCode::None, node.leader_and_epoch(epoch, leader));
        if let rpc::PeerResponse::Fetch(fetch) = &mut response {
            fetch.body = rpc::FetchResult::Records(vec![batch(0, 1, 2)]);
        }
        node.respond(call, response);
        assert_eq!(node.raft.log_end(), Offset(0), "epoch {epoch}");
    }
}

#[test]
fn a_response_with_only_a_damaged_batch_is_a_failed_fetch() {
    let (mut node, call) = follower();
    let mut response = fetch_response(ErrorCode::None, node.leader_and_epoch(3, Some(2)));
    if let rpc::PeerResponse::Fetch(fetch) = &mut response {
        fetch.has_damaged_batch = true;
    }

    node.respond(call, response);
    assert_eq!(node.take_requests_to(2), []);
    assert_eq!(node.raft.deadline(), Some(node.now + config().retry_backoff));
}

#[test]
fn a_failed_voter_update_is_retried_unless_the_leader_does_not_support_it() {
    for (error, is_retried) in [
        (RpcError::TimedOut, true),
        (RpcError::Unsupported, false),
        (RpcError::Refused(ErrorCode::UnsupportedVersion), false),
    ] {
        let mut node = TestNode::follower(config(), empty_disk(three_voters()));
        let mut update_count = 0;
        for _ in 0..30 {
            node.advance_time(config().fetch_timeout / 10);
            for (call, request) in node.take_requests() {
                if matches!(request, rpc::Request::UpdateVoter(_)) {
                    update_count += 1;
                    node.fail_request(call, error);
                } else {
                    node.respond_to_fetch(call, rpc::FetchResult::Nothing, None);
                }
            }
        }

        assert!(update_count > 0);
        assert_eq!(update_count > 1, is_retried, "{error:?}");
    }
}

#[test]
fn a_large_epoch_is_adopted_only_in_small_steps_and_up_to_a_limit() {
    let half = i32::MAX / 2;
    let limit = i32::MAX / 4 * 3;
    for (own, step, is_adopted) in
        [(half, 1024, true), (half, 1025, false), (limit - 1, 1, true), (limit - 1, 2, false)]
    {
        let state = disk_with_log(election_state(own, Some(2), None), &[], 0);
        let mut node = TestNode::with_state(config(), state);
        node.announce_leader(own + step, 3);
        assert_eq!(node.epoch() > own, is_adopted, "{own} + {step}");
    }
}

#[test]
fn a_truncation_ends_at_the_predicted_offset_and_restarts_the_fetch_timeout() {
    let state = disk_with_log(election_state(3, Some(2), None), &[(1, 0), (2, 4)], 9);
    let mut node = TestNode::with_state(Config::new(replica_key(1)), state);
    let theirs = OffsetAndEpoch::new(6, 1);
    assert_eq!(node.raft.truncation_point(theirs), Offset(4));

    let (call, _) = node.take_fetch();
    node.advance_time(config().fetch_timeout * 3 / 4);
    node.respond_to_fetch(call, rpc::FetchResult::Diverging(theirs), None);
    node.advance_time(config().fetch_timeout * 3 / 4);
    assert_eq!((node.raft.log_end(), node.role()), (Offset(4), Role::Follower));
}

#[test]
fn only_a_controller_with_an_outdated_entry_sends_a_voter_update() {
    for (is_controller, has_new_versions) in [(true, true), (true, false), (false, true)] {
        let mut config = config();
        config.is_controller = is_controller;
        config.kraft_versions.min += i16::from(has_new_versions);
        let mut node = TestNode::follower(config, dynamic_disk(&[1, 2, 3]));

        let mut has_updated = false;
        for _ in 0..10 {
            node.advance_time(Duration::from_millis(300));
            for (call, request) in node.take_requests() {
                has_updated |= matches!(request, rpc::Request::UpdateVoter(_));
                node.respond_to_fetch(call, rpc::FetchResult::Nothing, None);
            }
        }
        assert_eq!(has_updated, is_controller && has_new_versions);
    }
}

#[test]
fn a_leader_without_an_endpoint_is_saved_when_a_peer_names_it_for_the_current_epoch() {
    let state = disk_with_log(election_state(3, None, None), &[], 0);
    let mut node = TestNode::with_state(config(), state);
    let (call, _) = node.take_fetch();
    let leadership = node.leader_and_epoch(3, Some(8));
    node.respond(call, fetch_response(ErrorCode::NotLeaderOrFollower, leadership));

    let Some(DiskOp::SaveElection(saved)) = node.disk_ops.last() else {
        panic!("nothing is saved")
    };
    assert_eq!((node.role(), saved.leader), (Role::Unattached, Some(NodeId(8))));
}

#[test]
fn a_response_updates_only_the_endpoint_of_its_own_listener() {
    let mut node = TestNode::new();
    let of_clients = Endpoint { name: "CLIENTS".into(), port: 9094, ..endpoint(2) };
    node.send_request(rpc::Request::BeginQuorumEpoch(rpc::BeginQuorumEpochRequest {
        voter: None,
        leader: NodeId(2),
        epoch: Epoch(3),
        endpoints: vec![endpoint(2), of_clients.clone()],
    }));

    let (call, _) = node.take_fetch();
    let moved = Endpoint { port: 9193, ..endpoint(2) };
    let mut leadership = node.leader_and_epoch(3, Some(2));
    leadership.endpoints = vec![moved.clone()];
    node.respond(call, fetch_response(ErrorCode::None, leadership));
    assert_eq!(node.raft.leader_endpoints(), [moved, of_clients]);
}
