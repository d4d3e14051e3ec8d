//! Changes of the voter set, and observers.

use quorate_raft::{DiskReplacement, Role, rpc};
use quorate_types::{
    ControlRecord, Epoch, ErrorCode, KRaftVersion, NodeId, Offset, OffsetAndEpoch, ReplicaKey,
};

use crate::cluster::{NetworkConditions, SimulatedQuorum};
use crate::elections_and_commits::{SECOND, election_state, followers};
use crate::node::{Output, directory, endpoint, replica_key, voters};
use crate::test_node::{TestNode, config, disk_with_log, dynamic_disk, empty_disk, ms};

#[test]
fn voter_changes_wait_for_the_high_watermark_and_for_earlier_changes() {
    let mut cluster = SimulatedQuorum::dynamic(2, 3, NetworkConditions::reliable());
    cluster.start_all();
    cluster.run_until(SECOND * 10, |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    let voter = replica_key(followers(&cluster, leader)[0].0);
    let remove = || rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None });

    let too_early = cluster.send_request(leader, remove());
    cluster.run(ms(2));
    let too_early = cluster.responses.remove(&too_early);
    let refused = |message: &str| {
        let response = rpc::VoterChangeResponse::new(ErrorCode::RequestTimedOut, message);
        rpc::Response::RemoveVoter(response)
    };
    let no_high_watermark = "Request timed out waiting for leader to establish HWM and fence \
                             previous voter changes";
    assert_eq!(too_early, Some(refused(no_high_watermark)));

    cluster.wait_for_leader();
    let others = followers(&cluster, leader);
    let first = cluster.send_request(leader, remove());
    cluster.wait_for_voter_count(leader, 2);
    cluster.partitioned_pairs.extend(others.iter().map(|id| (leader, *id)));
    cluster.run(ms(2100));
    let timeout_error = cluster.responses.remove(&first);
    let appended = "The new voter set was appended, but is not known to be committed. It may still \
                    take effect.";
    assert_eq!(timeout_error, Some(refused(appended)));

    let voter = replica_key(others[1].0);
    let second = cluster.send_and_expect_response(
        leader,
        rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None }),
    );
    assert_eq!(
        second,
        refused("Request timed out waiting for leader to handle previous voter change request"),
        "the first change is still pending"
    );
    assert_eq!(cluster.raft(leader).voters().len(), 2);
}

#[test]
fn a_voter_that_missed_its_removal_becomes_an_observer() {
    let mut cluster = SimulatedQuorum::dynamic(8, 3, NetworkConditions::reliable());
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    let gone = followers(&cluster, leader)[0];
    cluster.isolate(gone);
    let voter = replica_key(gone.0);
    let request = cluster.send_request(
        leader,
        rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None }),
    );
    assert!(cluster.run_until(SECOND * 2, |cluster| { cluster.responses.contains_key(&request) }));
    cluster.run(SECOND * 20);
    let epoch = cluster.raft(leader).epoch();
    assert_eq!(cluster.raft(gone).epoch(), epoch, "it starts no election");
    cluster.partitioned_pairs.clear();
    cluster.run(SECOND * 5);
    let raft = cluster.raft(gone);
    assert_eq!((raft.role(), raft.is_voter()), (Role::Follower, false));
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.raft(leader).epoch(), epoch);
}

#[test]
fn a_new_voter_votes_before_it_has_seen_its_promotion() {
    let mut config = config();
    config.local = replica_key(9);
    let mut node = TestNode::with_state(config, empty_disk(voters(&[1, 2, 3], false)));
    let mut vote = rpc::VoteRequest {
        voter: Some(replica_key(9)),
        candidate: replica_key(2),
        epoch: Epoch(3),
        last: OffsetAndEpoch::new(5, 2),
        pre_vote: false,
    };
    vote.voter = Some(ReplicaKey::new(NodeId(9), Some(directory(9, 2))));
    let response = node.send_request(rpc::Request::Vote(vote.clone()));
    assert!(
        matches!(response, Some(rpc::Response::Vote(response)) if response.error == ErrorCode::InvalidVoterKey)
    );
    vote.voter = Some(replica_key(9));
    let response = node.send_request(rpc::Request::Vote(vote));
    assert!(matches!(response, Some(rpc::Response::Vote(response)) if response.granted));
}

#[test]
fn a_returning_voter_votes_for_voters_that_were_added_meanwhile() {
    for seed in 0..20 {
        let mut cluster = SimulatedQuorum::dynamic(seed, 3, NetworkConditions::reliable());
        cluster.add(4, true);
        cluster.add(5, true);
        cluster.bootstrap_servers = (1..=5).map(NodeId).collect();
        for node in cluster.nodes.values_mut() {
            node.config.bootstrap_server_count = 5;
        }
        let [one, two, three] = [1, 2, 3].map(NodeId);
        cluster.start(one);
        cluster.start(two);
        cluster.wait_for_leader();
        for id in [4, 5] {
            cluster.start(NodeId(id));
            let leader = cluster.wait_for_leader();
            cluster.run(SECOND);
            let add = rpc::Request::AddVoter(rpc::AddVoterRequest {
                voter: replica_key(id),
                endpoints: vec![endpoint(id)],
                ack_when_committed: true,
            });
            cluster.send_request(leader, add);
            cluster.run(SECOND);
            assert!(cluster.raft(leader).voters().contains(replica_key(id)));
        }
        cluster.crash(one, false);
        cluster.crash(two, false);
        cluster.start(three);
        let elected = cluster.run_until(SECOND * 5, |cluster| cluster.stable_leader().is_some());
        assert!(elected, "seed {seed}: two fetch timeouts and an election are enough");
    }
}

#[test]
fn a_reformatted_disk_does_not_count_as_the_voter() {
    let mut state = disk_with_log(election_state(1, None, None), &[(1, 0)], 10);
    state.static_voters = None;
    let set = voters(&[1, 2, 3], true);
    state.log.control_records = vec![
        (Offset(0), quorate_types::ControlRecord::KRaftVersion(quorate_types::KRaftVersion(1))),
        (Offset(1), quorate_types::ControlRecord::Voters(set)),
    ];
    let mut node = TestNode::with_state(config(), state);
    node.become_leader();
    let stranger = ReplicaKey::new(NodeId(2), Some(directory(2, 7)));
    let fetch = rpc::FetchRequest {
        replica: Some(stranger),
        epoch: node.raft.epoch(),
        offset: Offset(11),
        last_epoch: Epoch(2),
        max_wait_ms: 0,
        high_watermark: Offset(-1),
        window: 1,
    };
    node.send_request(rpc::Request::Fetch(fetch));
    assert_eq!(node.high_watermark(), None, "two of three voters have not fetched");
    let description = node.raft.describe_quorum(node.now);
    assert_eq!(description.voters[1].log_end, None);
    assert_eq!(description.observers[0].replica, stranger, "it is an observer");
}

#[test]
fn an_observer_finds_the_next_leader_through_bootstrap_servers() {
    let mut cluster = SimulatedQuorum::new(6, 3, NetworkConditions::reliable());
    cluster.add(4, false);
    // It has no configured voters.
    cluster.nodes.get_mut(&NodeId(4)).unwrap().static_voters = None;
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    cluster.crash(leader, false);
    let next = cluster.wait_for_leader();
    assert_ne!(next, leader);
    assert_eq!(cluster.raft(NodeId(4)).leader(), Some(next));
    assert_eq!(cluster.raft(NodeId(4)).leader_endpoints(), vec![endpoint(next.0)]);
}

/// Node 1 has led, and appended its own removal. Node 2 has succeeded it, appended a new address of
/// its own, and failed. Nodes 3 and 4 have neither record, so they need the vote of node 1, which
/// denies it to their shorter logs.
#[test]
fn a_removed_voter_campaigns_although_a_voter_update_follows_its_uncommitted_removal() {
    for seed in 0..10 {
        let mut cluster = SimulatedQuorum::dynamic(seed, 4, NetworkConditions::reliable());
        cluster.start_all();
        let removed = cluster.wait_for_leader();
        let [successor, third, fourth] = followers(&cluster, removed)[..] else { panic!() };

        let remove = rpc::RemoveVoterRequest { voter: replica_key(removed.0), replacement: None };
        cluster.send_request(removed, rpc::Request::RemoveVoter(remove));
        cluster.wait_for_voter_count(removed, 3);
        for id in [third, fourth] {
            cluster.crash(id, false);
        }
        cluster.run(ms(100));
        assert_eq!(cluster.raft(successor).voters().len(), 3, "seed {seed}");

        // The successor restarts at another port, and wins without the removed node.
        cluster.isolate(removed);
        cluster.crash(successor, false);
        cluster.nodes.get_mut(&successor).unwrap().config.endpoints[0].port += 1;
        for id in [successor, third, fourth] {
            cluster.start(id);
        }
        assert!(cluster.run_until(SECOND * 20, |it| it.raft(successor).role() == Role::Leader));

        // Only the removed node gets the records of its epoch.
        cluster.partitioned_pairs.clear();
        cluster.partitioned_pairs.extend([(successor, third), (successor, fourth)]);
        let end = cluster.raft(successor).end_offset_and_epoch();
        let has_update = |it: &SimulatedQuorum| it.raft(removed).end_offset_and_epoch() == end;
        assert!(cluster.run_until(SECOND * 3, has_update), "seed {seed}");
        cluster.crash(successor, false);
        assert_eq!([third, fourth].map(|id| cluster.raft(id).voters().len()), [4, 4]);

        let is_led = |it: &SimulatedQuorum| it.leader().is_some_and(|id| id != removed);
        assert!(cluster.run_until(SECOND * 30, is_led), "seed {seed}: two of three voters run");
    }
}

#[test]
fn a_truncation_restores_and_reports_the_previous_voters_and_version() {
    let mut node = TestNode::follower(config(), empty_disk(voters(&[1, 2, 3], false)));
    node.replicate(ControlRecord::KRaftVersion(KRaftVersion::DYNAMIC), None);
    node.replicate(ControlRecord::Voters(voters(&[1, 2, 3], true)), None);

    for (end, epoch, version) in [(1, 1, KRaftVersion::DYNAMIC), (0, 0, KRaftVersion::STATIC)] {
        let voters = voters(&[1, 2, 3], false);
        assert_eq!(node.raft.version_and_voters_before(Offset(end)), (version, &voters));

        let (call, _) = node.take_fetch();
        node.outputs.clear();
        let diverging = rpc::FetchResult::Diverging(OffsetAndEpoch::new(end, epoch));
        node.respond_to_fetch(call, diverging, None);
        assert!(node.outputs.contains(&Output::VotersChanged { version, voters }));
    }
}

#[test]
fn a_controller_is_joining_until_its_addition_is_committed() {
    let mut config = config();
    config.disk_replacement = DiskReplacement::InProgress;
    let mut node = TestNode::follower(config, dynamic_disk(&[2, 3]));
    assert!(node.raft.is_joining());

    for (committed, is_joining) in [(0, true), (1, false)] {
        node.replicate(ControlRecord::Voters(voters(&[1, 2, 3], true)), Some(committed));
        assert_eq!(node.raft.is_joining(), is_joining);
        assert_eq!(node.raft.disk_replacement() == DiskReplacement::InProgress, is_joining);
    }
}

#[test]
fn auto_join_needs_a_controller_with_an_endpoint_and_a_dynamic_quorum() {
    for (is_controller, endpoints, disk) in [
        (false, vec![endpoint(1)], dynamic_disk(&[2, 3])),
        (true, vec![], dynamic_disk(&[2, 3])),
        (true, vec![endpoint(1)], empty_disk(voters(&[2, 3], false))),
    ] {
        let mut config = config();
        config.auto_join = true;
        config.is_controller = is_controller;
        config.endpoints = endpoints;
        assert!(!TestNode::follower(config, disk).raft.is_joining());
    }
}
