//! The lease of a leader, and the effects of forged requests.

use std::time::Duration;

use quorate_raft::{Destination, RaftOutput, Role, RpcError, rpc};
use quorate_types::{Epoch, ErrorCode, NodeId, Offset, OffsetAndEpoch, ReplicaKey};

use crate::elections_and_commits::election_state;
use crate::node::{Input, directory, endpoint, replica_key};
use crate::test_node::{TestNode, config, disk_with_log, empty_disk, three_voters};

/// The end of a log that is longer than any other.
const LONGEST_LOG: OffsetAndEpoch = OffsetAndEpoch::new(1 << 40, 0);

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// BeginQuorumEpoch with another port of the leader.
fn begin_quorum_epoch(epoch: i32, leader: i32, port: u16) -> rpc::Request {
    let mut endpoint = endpoint(leader);
    endpoint.port = port;
    rpc::Request::BeginQuorumEpoch(rpc::BeginQuorumEpochRequest {
        voter: Some(replica_key(1)),
        leader: NodeId(leader),
        epoch: Epoch(epoch),
        endpoints: vec![endpoint],
    })
}

fn end_quorum_epoch(epoch: i32, leader: i32, successors: &[i32]) -> rpc::Request {
    rpc::Request::EndQuorumEpoch(rpc::EndQuorumEpochRequest {
        leader: NodeId(leader),
        epoch: Epoch(epoch),
        successors: successors.iter().map(|id| replica_key(*id)).collect(),
        endpoints: Vec::new(),
    })
}

fn error_of(response: Option<rpc::Response>) -> ErrorCode {
    match response {
        Some(rpc::Response::Vote(response)) => response.error,
        Some(
            rpc::Response::BeginQuorumEpoch(response) | rpc::Response::EndQuorumEpoch(response),
        ) => response.error,
        other => panic!("{other:?}"),
    }
}

/// Node 1 leads epoch 1.
fn leader() -> TestNode {
    let mut node = TestNode::new();
    node.become_leader();
    node
}

/// Node 1 follows node 2 in epoch 1, and has got a response to a fetch.
fn follower() -> TestNode {
    let mut node = TestNode::new();
    node.announce_leader(1, 2);
    respond_to_fetch(&mut node);
    node
}

fn respond_to_fetch(node: &mut TestNode) {
    let (call, _) = node.take_fetch();
    node.respond_to_fetch(call, rpc::FetchResult::Nothing, None);
}

#[test]
fn the_lease_ends_with_the_election_timeout() {
    let mut node = follower();
    node.advance_time(ms(999));
    assert!(!node.request_vote(2, 3, LONGEST_LOG));
    node.advance_time(ms(1));
    assert!(node.request_vote(2, 3, LONGEST_LOG));
}

#[test]
fn every_response_of_the_leader_renews_the_lease() {
    let mut node = follower();
    for _ in 0..3 {
        node.advance_time(ms(500));
        respond_to_fetch(&mut node);
        assert!(!node.request_vote(2, 3, LONGEST_LOG));
    }
}

#[test]
fn the_lease_ends_at_once_when_the_leader_fails() {
    type Failure = fn(&mut TestNode);
    let failures: [(&str, Failure); 6] = [
        ("the connection breaks", |node| {
            let (call, _) = node.take_fetch();
            node.fail_request(call, RpcError::Disconnected);
        }),
        ("a fetch times out", |node| {
            let (call, _) = node.take_fetch();
            node.fail_request(call, RpcError::TimedOut);
        }),
        ("the process has crashed", |node| {
            node.handle_input(Input::PeerDown { node: NodeId(2) });
        }),
        ("it rejects a fetch", |node| {
            node.reject_fetch(ErrorCode::UnknownServerError);
        }),
        ("it does not lead any more", |node| {
            node.reject_fetch(ErrorCode::NotLeaderOrFollower);
        }),
        ("it ends its epoch", |node| {
            node.send_request(end_quorum_epoch(1, 2, &[3, 1]));
        }),
    ];
    for (what, fail) in failures {
        let mut node = follower();
        assert!(!node.request_pre_vote(1, 3, LONGEST_LOG), "{what}");
        fail(&mut node);
        assert_eq!(node.role(), Role::Follower, "{what}");
        assert!(node.request_pre_vote(1, 3, LONGEST_LOG), "{what}");
        assert!(node.request_vote(2, 3, LONGEST_LOG), "{what}");
    }
}

#[test]
fn a_short_election_timeout_shortens_the_maximum_wait_of_fetches() {
    let mut config = config();
    config.election_timeout = ms(200);
    let mut node = TestNode::with_state(config, empty_disk(three_voters()));
    node.announce_leader(1, 2);
    assert_eq!(node.take_fetch().1.max_wait_ms, 100);
}

#[test]
fn a_fetch_from_the_leader_through_a_bootstrap_server_ends_the_backoff_of_the_leader() {
    let mut config = config();
    config.bootstrap_server_count = 3;
    let mut node = TestNode::with_state(config, empty_disk(three_voters()));
    let destination = |node: &TestNode| {
        node.outputs.iter().find_map(|output| match output {
            RaftOutput::SendRequest { to, .. } => Some(to.clone()),
            _ => None,
        })
    };
    node.announce_leader(1, 2);
    let (call, _) = node.take_fetch();
    node.fail_request(call, RpcError::Disconnected);
    assert!(matches!(destination(&node), Some(Destination::Bootstrap(_))));
    respond_to_fetch(&mut node);
    assert!(matches!(destination(&node), Some(Destination::Node { id: NodeId(2), .. })));
}

#[test]
fn begin_and_end_quorum_epoch_of_a_larger_epoch_are_adopted_despite_the_lease() {
    for mut node in [leader(), follower()] {
        node.announce_leader(4, 3);
        assert_eq!((node.role(), node.epoch()), (Role::Follower, 4));
        assert_eq!(node.raft.leader(), Some(NodeId(3)));
        node.send_request(end_quorum_epoch(5, 2, &[1]));
        assert_eq!((node.role(), node.epoch()), (Role::Prospective, 5));
    }
}

#[test]
fn a_leader_adopts_the_epoch_of_a_voter_that_is_ahead_from_its_response() {
    let mut node = leader();
    node.advance_time(ms(1000));
    let calls = node.take_requests();
    let begin = |(_, body): &&(_, rpc::Request)| matches!(body, rpc::Request::BeginQuorumEpoch(_));
    let (call, _) = calls.iter().find(begin).expect("a BeginQuorumEpoch request");
    let ahead = rpc::QuorumEpochResponse {
        error: ErrorCode::FencedLeaderEpoch,
        leadership: node.leader_and_epoch(7, None),
    };
    node.respond(*call, rpc::PeerResponse::BeginQuorumEpoch(ahead));
    assert_eq!((node.role(), node.epoch()), (Role::Unattached, 7));
}

#[test]
fn a_forged_endpoint_is_replaced_when_the_leader_does_not_respond() {
    let mut node = TestNode::new();
    node.send_request(begin_quorum_epoch(7, 2, 666));
    assert_eq!(node.raft.leader_endpoints()[0].port, 666);
    node.wait_for_role_change();
    assert_eq!(node.role(), Role::Prospective);
    assert_eq!(node.raft.leader_endpoints(), vec![endpoint(2)]);
}

#[test]
fn a_removed_voter_in_a_larger_epoch_continues_to_search_for_the_leader() {
    let mut node = TestNode::new();
    node.request_vote(7, 3, LONGEST_LOG);
    node.wait_for_role_change();
    assert_eq!(node.role(), Role::Prospective);
    // Nodes 2 and 3 have a leader in epoch 1 and keep their epoch.
    for (call, body) in node.take_requests() {
        if matches!(body, rpc::Request::Vote(_)) {
            let denial = rpc::VoteResponse {
                error: ErrorCode::None,
                leadership: node.leader_and_epoch(1, Some(2)),
                granted: false,
            };
            node.respond(call, rpc::PeerResponse::Vote(denial));
        }
    }
    assert_eq!((node.role(), node.epoch()), (Role::Unattached, 7));
    assert_eq!(node.take_fetch().1.epoch, Epoch(7));
}

fn fetch_request(replica: i32, epoch: i32) -> rpc::Request {
    rpc::Request::Fetch(rpc::FetchRequest {
        replica: (replica >= 0).then(|| replica_key(replica)),
        epoch: Epoch(epoch),
        offset: Offset::ZERO,
        last_epoch: Epoch(0),
        max_wait_ms: 0,
        high_watermark: Offset::ZERO,
        window: 1,
    })
}

#[test]
fn a_leader_adopts_the_epoch_of_an_observer_that_stays_ahead() {
    // Two fetches of a replica, their epochs, the pause between them, and the leader's epoch then.
    for (case, replica, epochs, pause_ms, expected) in [
        ("an observer", 9, [7, 7], 2000, 7),
        ("an observer without an id", -1, [7, 7], 2000, 7),
        ("a voter", 2, [7, 7], 2000, 1),
        ("too early", 9, [7, 7], 1500, 1),
        ("two single fetches", 9, [7, 7], 4000, 1),
        ("a smaller epoch", 9, [7, 6], 2000, 1),
        ("a larger epoch", 9, [7, 8], 2000, 1),
    ] {
        let mut node = leader();
        for (epoch, pause_ms) in epochs.into_iter().zip([0, pause_ms]) {
            for _ in 0..pause_ms / 500 {
                node.send_request(fetch_request(2, 1));
                node.advance_time(ms(500));
            }
            let response = node.send_request(fetch_request(replica, epoch));
            assert!(
                matches!(response, Some(rpc::Response::Fetch(response)) if !response.error.is_none())
            );
        }
        assert_eq!(node.epoch(), expected, "{case}");
    }
}

#[test]
fn a_second_leader_of_an_epoch_is_ignored_while_the_first_responds() {
    let mut node = follower();
    assert_eq!(
        error_of(node.send_request(begin_quorum_epoch(1, 3, 666))),
        ErrorCode::UnknownServerError
    );
    assert_eq!(error_of(node.send_request(begin_quorum_epoch(1, 2, 666))), ErrorCode::None);
    assert_eq!(node.raft.leader(), Some(NodeId(2)));
    assert_eq!(node.raft.leader_endpoints(), vec![endpoint(2)]);
}

#[test]
fn a_forged_leader_or_endpoint_does_not_hide_the_real_leader() {
    // Node 2 leads epoch 1, but a forged request arrives first.
    for forged in [begin_quorum_epoch(1, 3, 666), begin_quorum_epoch(1, 2, 666)] {
        let mut node = TestNode::new();
        node.send_request(forged);
        assert_eq!(node.raft.leader_endpoints()[0].port, 666);
        let (call, _) = node.take_fetch();
        node.fail_request(call, RpcError::Disconnected);
        node.send_request(begin_quorum_epoch(1, 2, endpoint(2).port));
        assert_eq!(node.raft.leader(), Some(NodeId(2)));
        assert_eq!(node.raft.leader_endpoints(), vec![endpoint(2)]);
    }
}

#[test]
fn a_retried_vote_request_compares_the_log_again() {
    let election = election_state(1, None, None);
    let mut node = TestNode::with_state(config(), disk_with_log(election, &[(1, 0)], 10));
    let far = OffsetAndEpoch::new(1 << 40, 1);
    assert!(node.request_vote(2, 2, far), "forged, in the name of node 2");
    assert!(!node.request_vote(2, 2, OffsetAndEpoch::new(9, 1)), "the real request of node 2");
    assert!(node.request_vote(2, 2, OffsetAndEpoch::new(10, 1)));
}

#[test]
fn a_retried_request_for_a_vote_does_not_restart_the_election_timeout() {
    let mut node = TestNode::new();
    for _ in 0..40 {
        assert!(node.request_vote(1, 2, LONGEST_LOG));
        node.advance_time(ms(50));
        if node.role() != Role::Unattached {
            return;
        }
    }
    panic!("it never campaigns");
}

#[test]
fn requests_cannot_exhaust_the_epochs() {
    let half = i32::MAX / 2;
    let mut node = TestNode::new();
    node.announce_leader(half + 1, 2);
    assert!(!node.request_vote(half + 1, 2, LONGEST_LOG));
    assert_eq!(node.epoch(), 0);
    node.announce_leader(half, 2);
    assert_eq!(node.epoch(), half);
    node.announce_leader(half + 1, 3);
    assert_eq!(node.epoch(), half + 1, "a quorum in such an epoch continues");
    node.announce_leader(half + 5000, 2);
    assert_eq!(node.epoch(), half + 1);
}

#[test]
fn requests_without_a_leader_or_from_this_node_are_refused() {
    let mut node = follower();
    for body in [begin_quorum_epoch(2, -1, 9), end_quorum_epoch(2, -1, &[])] {
        assert_eq!(error_of(node.send_request(body)), ErrorCode::InvalidRequest);
    }
    assert_eq!(
        error_of(node.send_request(begin_quorum_epoch(2, 1, 9))),
        ErrorCode::UnknownServerError
    );
    assert_eq!(node.epoch(), 1);
}

#[test]
fn invented_observers_do_not_keep_a_voter_from_acknowledging() {
    let mut node = leader();
    let end = node.raft.log_end().0;

    for invented in 100..10_200 {
        node.receive_fetch(invented, 0, 0);
    }
    node.receive_fetch(2, end, 1);

    assert_eq!(node.high_watermark(), Some(end));
}

#[test]
fn a_request_without_a_directory_does_not_free_the_vote_for_another_disk() {
    let mut node = TestNode::new();
    let mut is_granted = |directory| {
        let vote = rpc::VoteRequest {
            voter: None,
            candidate: ReplicaKey::new(NodeId(2), directory),
            epoch: Epoch(1),
            last: LONGEST_LOG,
            pre_vote: false,
        };
        let response = node.send_request(rpc::Request::Vote(vote));
        matches!(response, Some(rpc::Response::Vote(response)) if response.granted)
    };

    assert!(is_granted(Some(directory(2, 1))));
    assert!(is_granted(None));
    assert!(!is_granted(Some(directory(2, 2))));
}
