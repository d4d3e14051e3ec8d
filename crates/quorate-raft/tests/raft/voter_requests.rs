//! The leader's checks of requests that add, remove or update a voter, and of an upgrade.

use quorate_raft::rpc::{self, Request};
use quorate_raft::{RequestId, UpgradeError};
use quorate_types::{
    Endpoint, Epoch, ErrorCode, KRaftVersion, NodeId, Offset, ReplicaKey, VersionRange, Voter,
};

use crate::leader::leader;
use crate::node::{Input, directory, endpoint, replica_key, voters};
use crate::test_node::{TestNode, config, dynamic_disk, empty_disk, ms, three_voters};
use crate::voter_confirmation::{addition, removal};

/// An update in epoch 1, with the address `endpoint(host)` and the versions `min..=max`.
pub fn update(voter: ReplicaKey, host: i32, (min, max): (i16, i16)) -> Request {
    Request::UpdateVoter(rpc::UpdateVoterRequest {
        epoch: Epoch(1),
        voter,
        endpoints: vec![endpoint(host)],
        kraft_versions: VersionRange { min, max },
    })
}

/// Node 4 responds to ApiVersions with the versions `0..=max`.
fn report_versions(node: &mut TestNode, error: ErrorCode, max: i16) {
    let [(call, Request::ApiVersions)] = node.take_requests_to(4)[..] else {
        panic!("the versions are not requested exactly once");
    };
    let kraft_versions = Some(VersionRange { min: 0, max });
    let response = rpc::ApiVersionsResponse { error, kraft_versions };
    node.respond(call, rpc::PeerResponse::ApiVersions(response));
}

#[test]
fn a_cancelled_voter_change_continues_without_a_response() {
    // The first fetch confirms the new voter set, and the second fetch commits it.
    for (is_addition, earlier_fetches) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let mut node = TestNode::leader(config(), dynamic_disk(&[1, 2]));
        let change = if is_addition { addition(replica_key(4)) } else { removal(NodeId(1)) };
        node.acknowledge(4);
        let from = node.submit(change);
        if is_addition {
            report_versions(&mut node, ErrorCode::None, 1);
        }

        (0..earlier_fetches).for_each(|_| node.acknowledge(2));
        node.handle_input(Input::RequestCancelled { from });
        (earlier_fetches..2).for_each(|_| node.acknowledge(2));
        assert_eq!((node.high_watermark(), node.take_response(from)), (Some(4), None));
    }
}

#[test]
fn an_addition_times_out_with_a_response_unless_that_request_is_cancelled() {
    for (is_cancelled, expected) in [(true, None), (false, Some(ErrorCode::RequestTimedOut))] {
        let mut config = config();
        config.times_out_requests = false;
        let mut node = TestNode::leader(config, dynamic_disk(&[1, 2, 3]));
        let fetch = node.last_request_id();
        let change = node.submit(addition(replica_key(4)));

        let from = if is_cancelled { change } else { fetch };
        node.handle_input(Input::RequestCancelled { from });
        node.advance_time(ms(2000));
        assert_eq!(node.take_error(change), expected);
        assert_eq!(node.raft.is_changing_voters(), Some(false));

        // The late versions of node 4 do not decide the next addition.
        let next = node.submit(addition(replica_key(5)));
        report_versions(&mut node, ErrorCode::None, 0);
        assert_eq!(node.take_error(next), None);
    }
}

#[test]
fn a_response_that_the_driver_has_not_taken_is_cancelled_with_its_request() {
    let mut node = leader();
    let from = RequestId(99);
    node.raft.handle(node.now, Input::Request { from, body: removal(NodeId(4)) });
    node.handle_input(Input::RequestCancelled { from });
    assert_eq!(node.take_response(from), None);
}

#[test]
fn invalid_requests_are_refused_and_only_the_leader_checks_them() {
    use ErrorCode as E;
    let without_directory = ReplicaKey::new(NodeId(3), None);
    let other_disk = ReplicaKey::new(NodeId(3), Some(directory(3, 2)));
    let remove = |voter| Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None });
    let other_listener = Request::AddVoter(rpc::AddVoterRequest {
        voter: replica_key(4),
        endpoints: vec![Endpoint { name: "OTHER".into(), ..endpoint(4) }],
        ack_when_committed: true,
    });

    let mut node = leader();
    let mut follower = TestNode::follower(config(), dynamic_disk(&[1, 2, 3]));
    for (request, error) in [
        (addition(without_directory), E::InvalidRequest),
        (addition(replica_key(-1)), E::InvalidRequest),
        (other_listener, E::InvalidRequest),
        (addition(other_disk), E::DuplicateVoter),
        (remove(without_directory), E::InvalidRequest),
        (remove(other_disk), E::VoterNotFound),
        (remove(replica_key(0)), E::VoterNotFound),
        (update(without_directory, 3, (0, 1)), E::InvalidRequest),
        (update(replica_key(3), 3, (-1, 1)), E::InvalidRequest),
        (update(replica_key(3), 3, (0, 0)), E::InvalidRequest),
        (update(replica_key(1), 1, (0, 1)), E::UnknownServerError),
        (update(other_disk, 3, (0, 1)), E::VoterNotFound),
    ] {
        assert_eq!(node.error_for(request.clone()), error, "{request:?}");
        assert_eq!(follower.error_for(request), E::NotLeaderOrFollower);
        assert_eq!(node.raft.log_end(), Offset(3));
    }

    let mut single_voter = TestNode::with_state(config(), dynamic_disk(&[1]));
    assert_eq!(single_voter.error_for(removal(NodeId(1))), E::VoterNotFound);
}

#[test]
fn an_uncommitted_update_blocks_every_other_voter_change() {
    let mut node = leader();
    assert_eq!(node.error_for(update(replica_key(3), 3, (1, 1))), ErrorCode::None);

    let second_update = update(replica_key(2), 2, (1, 1));
    for request in [addition(replica_key(4)), removal(NodeId(3)), second_update.clone()] {
        assert_eq!(node.error_for(request), ErrorCode::RequestTimedOut);
    }

    node.acknowledge(2);
    assert_eq!(node.error_for(second_update), ErrorCode::None);
}

#[test]
fn a_new_voter_must_support_the_version_and_have_caught_up_recently() {
    use ErrorCode as E;
    // The offset and the age in seconds of its last fetch, its ApiVersions, and the outcome.
    for (offset, age, error, max_version, expected) in [
        (3, 2, E::None, 1, E::None),
        (3, 0, E::None, 0, E::InvalidRequest),
        (3, 0, E::UnknownServerError, 1, E::RequestTimedOut),
        (1, 0, E::None, 1, E::RequestTimedOut),
        (3, 3, E::None, 1, E::NotEnoughReplicas),
        (3, 3601, E::None, 1, E::RequestTimedOut),
    ] {
        let mut node = TestNode::with_state(config(), dynamic_disk(&[1]));
        node.receive_fetch(4, offset, 1);
        node.advance_time(ms(age * 1000));

        let request = node.submit(Request::AddVoter(rpc::AddVoterRequest {
            voter: replica_key(4),
            endpoints: vec![endpoint(4)],
            ack_when_committed: false,
        }));
        report_versions(&mut node, error, max_version);
        node.advance_time(ms(500));
        assert_eq!(node.take_error(request), Some(expected), "offset {offset}, age {age}");
    }
}

#[test]
fn a_removed_voter_is_replaced_only_by_a_disk_that_could_be_added() {
    let valid = Voter {
        directory: Some(directory(3, 2)),
        endpoints: vec![endpoint(3)],
        kraft_versions: config().kraft_versions,
    };
    for (replacement, is_added) in [
        (Voter { directory: None, ..valid.clone() }, false),
        (Voter { endpoints: Vec::new(), ..valid.clone() }, false),
        (Voter { kraft_versions: VersionRange { min: 0, max: 0 }, ..valid.clone() }, false),
        (valid, true),
    ] {
        let mut node = leader();
        let voter = replica_key(3);
        let replacement = Some(replacement);
        node.submit(Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement }));

        (0..3).for_each(|_| node.acknowledge(2));
        assert_eq!(node.raft.voters().contains_id(NodeId(3)), is_added);
    }
}

#[test]
fn an_upgrade_needs_the_support_of_all_voters_and_cannot_be_undone() {
    let upgrade = |node: &mut TestNode, epoch, to, validate_only| {
        node.raft.upgrade_kraft_version(node.now, Epoch(epoch), KRaftVersion(to), validate_only)
    };
    let unreachable = |from, to| {
        Err(UpgradeError::Unreachable { from: KRaftVersion(from), to: KRaftVersion(to) })
    };
    let mut node = TestNode::leader(config(), empty_disk(three_voters()));
    node.submit(update(replica_key(2), 2, (0, 1)));
    node.submit(update(replica_key(3), 3, (0, 0)));
    assert_eq!(node.raft.describe_quorum(node.now).voters[2].replica, replica_key(3));
    assert_eq!(
        upgrade(&mut node, 1, 1, false),
        Err(UpgradeError::Unsupported { voter: NodeId(3) })
    );

    node.submit(update(replica_key(3), 3, (0, 1)));
    assert_eq!(upgrade(&mut node, 0, 1, false), Err(UpgradeError::NotLeader));
    assert_eq!(upgrade(&mut node, 1, 2, false), unreachable(0, 2));
    assert_eq!(upgrade(&mut node, 1, 0, false), Ok(()));
    assert_eq!(upgrade(&mut node, 1, 1, true), Ok(()));
    assert!(!node.raft.ignores_static_voters());

    assert_eq!(upgrade(&mut node, 1, 1, false), Ok(()));
    assert_eq!(*node.raft.voters(), voters(&[1, 2, 3], true));
    assert!(node.raft.ignores_static_voters());
    assert_eq!(upgrade(&mut node, 1, 0, false), unreachable(1, 0));

    node.acknowledge(2);
    assert_eq!(node.raft.observer_count(), Some(0), "the key without a directory is forgotten");
}
