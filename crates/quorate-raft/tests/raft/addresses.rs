//! The probes that find a second process with the same identity, or a mistyped address.
//!
//! Address `n` is `endpoint(n)`. Voter `n` has that address in the voter set, and 9 is a new one.

use quorate_raft::rpc::{self, FetchResult, Request};
use quorate_raft::{Config, IdentityConflict, OutboundId, Role, RpcError};
use quorate_types::{ControlRecord, Endpoint, ErrorCode, NodeId, OffsetAndEpoch, Voter};

use crate::campaigns::vote_request;
use crate::leader::leader;
use crate::node::{directory, endpoint, replica_key, voters};
use crate::test_node::{
    TestNode, config, dynamic_disk, empty_disk, ms, three_voters, without_payload,
};
use crate::voter_confirmation::removal;
use crate::voter_requests::update;
use Host::{Addressee, Itself, LaterEpoch, OtherReplica, Silent};

/// The process at an address.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Host {
    Silent,
    /// The node under test.
    Itself,
    /// The replica that a request names. It accepts every request.
    Addressee,
    OtherReplica,
    LaterEpoch,
}

/// Lets the hosts and a healthy voter 2 respond for some seconds. Returns the requests to them.
fn run(node: &mut TestNode, seconds: u64, hosts: &[(i32, Host)]) -> Vec<(i32, Request)> {
    let mut sent = Vec::new();
    for _ in 0..seconds * 4 {
        for &(address, host) in hosts.iter().chain(&[(2, Addressee)]) {
            for request in node.take_requests_to(address) {
                sent.push((address, request.1.clone()));
                respond_as(host, node, request);
            }
        }
        if node.role() == Role::Leader {
            node.acknowledge(2);
        }
        node.advance_time(ms(250));
    }
    sent
}

fn respond_as(host: Host, node: &mut TestNode, request: (OutboundId, Request)) {
    let epoch = node.epoch();
    match (host, request) {
        (Silent, (call, _)) => node.fail_request(call, RpcError::Disconnected),
        (Itself, (call, body)) => {
            let response = node.send_request(body).unwrap();
            node.respond(call, without_payload(response));
        }
        (Addressee, (call, Request::Fetch(fetch))) => {
            node.respond_to_fetch(call, FetchResult::Nothing, Some(fetch.offset.0));
        }
        (Addressee, (call, Request::Vote(_))) => {
            let leadership = node.leader_and_epoch(epoch, None);
            let vote = rpc::VoteResponse { error: ErrorCode::None, leadership, granted: true };
            node.respond(call, rpc::PeerResponse::Vote(vote));
        }
        (Addressee, request) => node.respond_with(request, ErrorCode::None, epoch, None),
        (OtherReplica, request) => {
            node.respond_with(request, ErrorCode::InvalidVoterKey, epoch, None)
        }
        (LaterEpoch, request) => {
            node.respond_with(request, ErrorCode::FencedLeaderEpoch, 7, Some(2))
        }
    }
}

fn count_to(address: i32, sent: &[(i32, Request)]) -> usize {
    sent.iter().filter(|(to, _)| *to == address).count()
}

/// Node 1 at address 9, with auto-join. The voter set knows its disk 1.
fn moved(disk: u8) -> Config {
    let mut config = config();
    config.local.directory = Some(directory(1, disk));
    config.endpoints = vec![endpoint(9)];
    config.auto_join = true;
    config
}

fn follower(config: Config) -> TestNode {
    TestNode::follower(config, dynamic_disk(&[1, 2, 3]))
}

fn entry(node: &TestNode, id: i32) -> Voter {
    node.raft.voters().get(NodeId(id)).unwrap().clone()
}

#[test]
fn a_controller_is_contested_from_its_start_if_its_entry_has_another_directory_or_address() {
    for (disk, address, port, is_controller, is_contested) in [
        (1, 1, 9093, true, false),
        (2, 1, 9093, true, true),
        (1, 9, 9093, true, true),
        (1, 1, 9094, true, true),
        (2, 9, 9093, false, false),
    ] {
        let mut config = moved(disk);
        config.endpoints = vec![Endpoint { port, ..endpoint(address) }];
        config.is_controller = is_controller;

        let raft = follower(config).raft;
        assert_eq!((raft.is_identity_contested(), raft.identity_conflict()), (is_contested, None));
    }
}

#[test]
fn a_probe_that_is_fenced_updates_the_epoch_and_identifies_nobody() {
    let mut node = follower(moved(1));
    run(&mut node, 1, &[(1, LaterEpoch)]);
    assert_eq!((node.epoch(), node.raft.is_identity_contested()), (7, true));
}

#[test]
fn a_new_disk_replaces_a_running_voter_only_after_five_fetch_timeouts_of_silence() {
    let removes = |sent: &[(i32, Request)]| {
        sent.iter().any(|(_, body)| matches!(body, Request::RemoveVoter(_)))
    };
    let mut node = follower(moved(2));
    let sent = run(&mut node, 3, &[(1, Addressee), (9, Itself)]);
    assert_eq!((count_to(1, &sent), count_to(9, &sent)), (3, 3), "one probe a second");
    assert!(count_to(2, &sent) > 0, "the node fetches as an observer");

    assert!(!removes(&run(&mut node, 9, &[(1, Silent), (9, Itself)])));
    assert!(matches!(node.raft.identity_conflict(), Some(IdentityConflict::SameId { .. })));

    run(&mut node, 1, &[(1, Silent), (9, Itself)]);
    assert_eq!(node.raft.identity_conflict(), None);
    assert!(removes(&run(&mut node, 2, &[(1, Silent), (9, Itself)])));
}

#[test]
fn a_copy_of_a_running_voter_neither_votes_nor_campaigns_until_the_entry_is_its_own() {
    let pre_vote = |candidate| vote_request(candidate, 1, OffsetAndEpoch::new(0, 0), true);
    let mut node = follower(moved(1));
    assert_eq!(count_to(2, &run(&mut node, 3, &[(1, Addressee)])), 0);
    assert!(matches!(node.raft.identity_conflict(), Some(IdentityConflict::SameDirectory { .. })));
    assert_eq!(node.error_for(pre_vote(1)), ErrorCode::None, "the copy responds to probes");

    // The original stops, but it may have acknowledged records that the copy lacks.
    run(&mut node, 11, &[(1, Silent)]);
    assert_eq!((node.raft.identity_conflict(), node.epoch()), (None, 1));
    assert_eq!(node.error_for(pre_vote(3)), ErrorCode::InvalidVoterKey);

    let own = Voter { endpoints: vec![endpoint(9)], ..entry(&node, 1) };
    node.replicate(ControlRecord::Voters(node.raft.voters().with_voter(NodeId(1), own)), None);
    assert_eq!(node.error_for(pre_vote(3)), ErrorCode::None);
}

#[test]
fn a_probe_for_an_earlier_entry_says_nothing_about_the_current_entry() {
    let mut node = follower(moved(2));
    run(&mut node, 1, &[(1, Addressee), (9, Itself)]);
    let probe = node.take_requests_to(1).remove(0);

    let third = Voter { directory: Some(directory(1, 3)), ..entry(&node, 1) };
    node.replicate(ControlRecord::Voters(node.raft.voters().with_voter(NodeId(1), third)), None);
    respond_as(Addressee, &mut node, probe);
    run(&mut node, 1, &[(1, Silent)]);
    assert!(!node.raft.is_identity_contested());
}

#[test]
fn a_controller_does_not_join_while_its_address_may_belong_to_another_replica() {
    for (host, joins) in [(Itself, true), (OtherReplica, false), (LaterEpoch, false)] {
        let mut node = TestNode::follower(moved(1), dynamic_disk(&[2, 3]));
        let sent = run(&mut node, 3, &[(9, host)]);
        assert_eq!(sent.iter().any(|(_, body)| matches!(body, Request::AddVoter(_))), joins);
        assert_eq!(count_to(9, &sent), 3);

        let conflict = IdentityConflict::SameAddress { endpoints: vec![endpoint(9)] };
        assert_eq!(node.raft.identity_conflict(), (host == OtherReplica).then_some(conflict));
        assert_eq!(node.raft.is_identity_contested(), host == OtherReplica);
    }
}

#[test]
fn a_leader_with_the_same_id_is_a_conflict_until_its_epoch_ends() {
    for (error, leader, is_conflict) in [
        (ErrorCode::UnknownServerError, 1, true),
        (ErrorCode::UnknownServerError, 2, false),
        (ErrorCode::NotLeaderOrFollower, 1, false),
    ] {
        let mut node = TestNode::new();
        let fetch = node.take_requests().remove(0);
        node.respond_with(fetch, error, 1, Some(leader));
        assert_eq!(node.raft.identity_conflict().is_some(), is_conflict);

        node.announce_leader(2, 3);
        assert_eq!(node.raft.identity_conflict(), None);
    }
}

#[test]
fn a_voter_uses_its_new_address_if_it_responds_there_or_both_addresses_are_silent() {
    for (old, new, address, finding) in [
        (Itself, Itself, 9, None),
        (Itself, Silent, 1, Some("does not respond")),
        (Silent, Silent, 9, Some("does not respond")),
        (Silent, OtherReplica, 1, Some("another node responds")),
    ] {
        let hosts = [(1, old), (9, new)];
        let mut node = follower(moved(1));
        assert_eq!(node.raft.advertised_endpoints(), [endpoint(1)]);
        let sent = run(&mut node, 4, &hosts);
        assert_eq!(sent.contains(&(2, update(replica_key(1), 9, (0, 1)))), address == 9);
        assert_eq!(count_to(9, &sent), if new == Itself { 1 } else { 4 });
        assert_eq!(node.raft.wrong_addresses(), [], "the grace period is two fetch timeouts");

        run(&mut node, 1, &hosts);
        match finding {
            Some(text) => assert!(node.raft.wrong_addresses()[0].to_string().contains(text)),
            None => assert_eq!(node.raft.wrong_addresses(), []),
        }

        // A leader stores its own entry, and a silent address only after the grace period.
        let mut node = TestNode::with_state(moved(1), dynamic_disk(&[1, 2, 3]));
        run(&mut node, 4, &hosts);
        assert_eq!(entry(&node, 1).endpoints == [endpoint(9)], new == Itself);
        run(&mut node, 1, &hosts);
        assert_eq!(entry(&node, 1).endpoints, [endpoint(address)], "{hosts:?}");
    }
}

#[test]
fn an_old_address_that_has_worked_is_kept_for_ten_probes() {
    let mut node = follower(moved(1));
    for (seconds, old, address) in [(1, Itself, 1), (8, Silent, 1), (1, Silent, 9)] {
        run(&mut node, seconds, &[(1, old), (9, Silent)]);
        assert_eq!(node.raft.advertised_endpoints(), [endpoint(address)]);
    }
}

#[test]
fn a_static_voter_reports_its_old_address_once_and_its_new_address_when_that_works() {
    let mut node = TestNode::follower(moved(1), empty_disk(three_voters()));
    for (new, address) in [(Silent, 1), (Itself, 9)] {
        let mut sent = run(&mut node, 5, &[(9, new)]);
        sent.retain(|(_, body)| matches!(body, Request::UpdateVoter(_)));
        assert_eq!(sent, [(2, update(replica_key(1), address, (0, 1)))]);
    }
}

#[test]
fn the_leader_stores_only_the_address_at_which_the_voter_has_responded() {
    let mut node = leader();
    node.submit(update(replica_key(3), 8, (0, 1)));
    node.submit(update(replica_key(3), 9, (0, 1)));
    run(&mut node, 1, &[(8, Addressee), (9, OtherReplica)]);
    assert_eq!(*node.raft.voters(), voters(&[1, 2, 3], true));

    // The confirmed address waits for the commit of another change.
    node.submit(update(replica_key(2), 2, (1, 1)));
    let probe = node.take_requests_to(9).remove(0);
    assert!(matches!(probe, (_, Request::BeginQuorumEpoch(_))));
    respond_as(Addressee, &mut node, probe);
    assert_eq!(entry(&node, 3).endpoints, [endpoint(3)]);

    node.acknowledge(2);
    assert_eq!(entry(&node, 3).endpoints, [endpoint(9)]);
}

#[test]
fn the_leader_reports_a_wrong_address_for_as_long_as_the_voter_may_want_it() {
    let mistyped = update(replica_key(3), 9, (0, 1));
    let static_leader = TestNode::leader(config(), empty_disk(three_voters()));

    for (mut node, next_request, seconds, reported) in [
        (leader(), mistyped.clone(), 5, 1),
        (leader(), mistyped.clone(), 6, 0),
        (static_leader, mistyped.clone(), 6, 1),
        (leader(), update(replica_key(3), 3, (0, 1)), 3, 0),
        (leader(), removal(NodeId(3)), 3, 0),
        (leader(), Request::TransferLeader(None), 3, 0),
    ] {
        node.submit(mistyped.clone());
        run(&mut node, 2, &[(9, Silent)]);
        node.submit(next_request);
        run(&mut node, seconds, &[(9, Silent)]);
        assert_eq!(node.raft.wrong_addresses().len(), reported);
        assert_eq!(node.take_requests_to(9).len(), reported, "the probes end with the report");
    }
}
