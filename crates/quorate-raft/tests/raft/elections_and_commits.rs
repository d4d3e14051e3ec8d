//! Elections, commits and restarts.

use std::time::Duration;

use quorate_raft::{DiskSeq, ElectionState, PersistentStateError, RaftAppendError, Role, rpc};
use quorate_types::{Epoch, ErrorCode, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng};

use crate::cluster::{NetworkConditions, SimulatedQuorum};
use crate::disk::Files;
use crate::node::{Batch, DiskOp, Input, Output, Payload, Raft, batch, replica_key, voters};
use crate::test_node::{TestNode, config, disk_with_log, empty_disk};

pub const SECOND: Duration = Duration::from_secs(1);

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

pub fn election_state(epoch: i32, leader: Option<i32>, voted: Option<i32>) -> ElectionState {
    ElectionState {
        epoch: Epoch(epoch),
        leader: leader.map(NodeId),
        voted: voted.map(replica_key),
        incarnation: 0,
    }
}

/// A disk with these batches: (first offset, number of records, epoch).
fn disk_files(epoch: i32, batches: &[(i64, i64, i32)]) -> Files {
    let tagged = |(base, count, epoch): &(i64, i64, i32)| Batch {
        payload: Payload::Tag((*base * 100 + i64::from(*epoch)) as u64),
        ..batch(*base, *count, *epoch)
    };
    Files {
        election: Some(election_state(epoch, None, None)),
        log: batches.iter().map(tagged).collect(),
        ..Files::default()
    }
}

fn cluster_with_leader(seed: u64, count: i32) -> (SimulatedQuorum, NodeId) {
    let mut cluster = SimulatedQuorum::new(seed, count, NetworkConditions::reliable());
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    (cluster, leader)
}

pub fn followers(cluster: &SimulatedQuorum, leader: NodeId) -> Vec<NodeId> {
    cluster.nodes.keys().copied().filter(|id| *id != leader).collect()
}

#[test]
fn a_new_leader_has_no_high_watermark_before_a_majority_has_its_first_record() {
    let mut node =
        TestNode::with_state(config(), disk_with_log(election_state(1, None, None), &[(1, 0)], 10));
    node.become_leader();
    assert_eq!(node.raft.log_end(), Offset(11), "LeaderChange is at offset 10");
    let response = node.receive_fetch(3, 10, 1).expect("an immediate response");
    assert_eq!(response.high_watermark, None);
    assert_eq!(response.body, rpc::FetchResult::Records(Offset(10)..Offset(11)));
    assert_eq!(
        node.high_watermark(),
        None,
        "records of earlier epochs are not committed by their replicas"
    );
    node.receive_fetch(3, 11, 2);
    assert_eq!(node.high_watermark(), Some(11), "LeaderChange is committed");
}

#[test]
fn a_restarted_leader_never_leads_its_epoch_again() {
    let mut node = TestNode::with_state(
        config(),
        disk_with_log(election_state(5, Some(1), None), &[(5, 0)], 3),
    );
    assert_eq!(node.role(), Role::Resigned);
    let batches = vec![batch(3, 1, 5)];
    let refused = node.raft.append(node.now, Epoch(5), Offset(3), batches);
    assert_eq!(refused, Err(RaftAppendError::NotLeader));
    assert!(
        !node.request_vote(5, 2, OffsetAndEpoch::new(9, 4)),
        "it votes for no other node in its epoch"
    );
    node.wait_for_role_change();
    node.respond_to_votes(true);
    node.respond_to_votes(true);
    assert_eq!(node.role(), Role::Leader);
    assert!(node.epoch() >= 6);
    let active = node.outputs.iter().filter_map(|output| match output {
        Output::Leader { epoch, epoch_start: Some(_), .. } => Some(epoch.0),
        _ => None,
    });
    assert_eq!(active.min(), Some(node.epoch()), "never active in epoch 5");
}

#[test]
fn a_vote_is_kept_for_its_whole_epoch() {
    let mut node = TestNode::new();
    let up_to_date = OffsetAndEpoch::new(0, 0);
    assert!(node.request_vote(4, 2, up_to_date));
    node.announce_leader(4, 2);
    assert_eq!(node.role(), Role::Follower);
    node.wait_for_role_change();
    assert_eq!(node.role(), Role::Prospective);
    node.respond_to_votes(false);
    assert_eq!((node.epoch(), node.raft.election().voted), (4, Some(replica_key(2))));
    assert!(!node.request_vote(4, 3, up_to_date), "no second vote in epoch 4");
    node.request_vote(5, 3, up_to_date);
    assert_eq!(node.raft.election().voted, Some(replica_key(3)), "a vote in the next epoch");
    let written = node.disk_ops.iter().filter_map(|op| match op {
        DiskOp::SaveElection(state) if state.epoch == Epoch(4) => Some(state.voted),
        _ => None,
    });
    let votes: Vec<_> = written.skip_while(Option::is_none).collect();
    assert!(votes.iter().all(|voted| *voted == Some(replica_key(2))), "written votes: {votes:?}");
}

#[test]
fn a_missing_vote_is_an_error_and_the_epoch_is_never_below_the_log() {
    let mut state = disk_with_log(election_state(0, None, None), &[(2, 0), (5, 7)], 9);
    state.election = None;
    let log_epoch = Epoch(5);
    let lost = Raft::new(config(), state.clone(), Rng::new(1), MonoTime(0));
    assert_eq!(lost.err(), Some(PersistentStateError::VoteLost { log_epoch }));
    state.election = Some(election_state(3, Some(1), Some(1)));
    let mut broker = config();
    broker.is_controller = false;
    let node = TestNode::with_state(broker, state);
    assert_eq!((node.role(), node.epoch()), (Role::Unattached, 5));
}

#[test]
fn an_invalid_epoch_on_disk_is_an_error() {
    let epoch = Epoch(i32::MAX);
    let mut state = disk_with_log(election_state(0, None, None), &[(2, 0), (5, 7)], 9);
    state.election = Some(election_state(epoch.0, Some(1), None));
    let impossible = Raft::new(config(), state, Rng::new(1), MonoTime(0));
    assert_eq!(impossible.err(), Some(PersistentStateError::ImpossibleEpoch { epoch }));
    let state = disk_with_log(election_state(5, None, None), &[(2, 0), (epoch.0, 7)], 9);
    let impossible = Raft::new(config(), state, Rng::new(1), MonoTime(0));
    assert_eq!(impossible.err(), Some(PersistentStateError::ImpossibleEpoch { epoch }));
}

#[test]
fn a_vote_is_granted_only_after_it_is_durable() {
    let mut node = TestNode::new();
    node.is_disk_working = false;
    let vote = rpc::VoteRequest {
        voter: Some(replica_key(1)),
        candidate: replica_key(2),
        epoch: Epoch(1),
        last: OffsetAndEpoch::default(),
        pre_vote: false,
    };
    assert_eq!(node.send_request(rpc::Request::Vote(vote)), None);
    let request = node.last_request_id();
    let saved =
        DiskOp::SaveElection(ElectionState { incarnation: 1, ..election_state(1, None, Some(2)) });
    assert_eq!(node.disk_ops.last(), Some(&saved));
    node.sync_disk();
    let response = node.take_response(request);
    assert!(matches!(response, Some(rpc::Response::Vote(response)) if response.granted));
}

#[test]
fn nodes_in_different_epochs_elect_the_longest_log() {
    for seed in 0..20 {
        let mut cluster = SimulatedQuorum::new(seed, 3, NetworkConditions::reliable());
        let disks = [disk_files(9, &[(0, 5, 2)]), disk_files(3, &[(0, 5, 2), (5, 4, 3)])];
        for (id, files) in (1..).zip(disks) {
            let node = cluster.nodes.get_mut(&NodeId(id)).unwrap();
            node.disk = crate::disk::Disk::new(files);
            cluster.start(NodeId(id));
        }
        let leader = cluster.wait_for_leader();
        assert_eq!(leader, NodeId(2), "seed {seed}: the longest log wins");
        let epoch = cluster.raft(leader).epoch().0;
        assert!((10..15).contains(&epoch), "seed {seed}: epoch {epoch}");
        assert!(cluster.now.since(MonoTime(0)) < SECOND * 15, "seed {seed}: took {}", cluster.now);
    }
}

fn check_election_times(seeds: u64) {
    for seed in 0..seeds {
        let (cluster, leader) = cluster_with_leader(seed, 5);
        let epoch = cluster.raft(leader).epoch();
        assert!(epoch <= Epoch(6), "seed {seed}: {epoch} elections");
        assert!(cluster.now.since(MonoTime(0)) < SECOND * 12, "seed {seed}: took {}", cluster.now);
    }
}

#[test]
fn a_leader_is_elected_within_a_few_election_timeouts() {
    check_election_times(6);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_leader_is_elected_within_a_few_election_timeouts_with_more_seeds() {
    check_election_times(60);
}

/// As in Kafka.
#[test]
fn static_voters_have_no_directory_in_the_response_to_describe_quorum() {
    let mut node = TestNode::new();
    node.become_leader();
    node.receive_fetch(2, 1, 1);

    let response = node.send_request(rpc::Request::DescribeQuorum);
    let Some(rpc::Response::DescribeQuorum(response)) = response else {
        panic!("unexpected response: {response:?}");
    };
    let directories: Vec<_> = response.voters.iter().map(|it| it.replica.directory).collect();
    assert_eq!(directories, [None; 3]);
}

#[test]
fn a_follower_without_progress_is_reported() {
    let mut node = TestNode::new();
    node.become_leader();
    node.receive_fetch(2, 1, 1);
    for _ in 0..5 {
        node.append(1);
        node.advance_time(ms(400));
        node.receive_fetch(2, 1, 1);
    }
    let description = node.raft.describe_quorum(node.now);
    let lagging = &description.voters[1];
    assert_eq!(lagging.log_end, Some(Offset(1)));
    assert_eq!(lagging.time_since_last_fetch, Some(Duration::ZERO));
    assert_eq!(lagging.time_since_last_caught_up, Some(ms(2000)));
    assert_eq!(description.voters[2].time_since_last_fetch, None, "3 never fetched");
}

#[test]
fn a_single_voter_does_not_resign() {
    let mut node = TestNode::with_state(config(), empty_disk(voters(&[1], false)));
    assert_eq!(node.role(), Role::Leader);
    node.is_disk_working = false;
    node.append(1);
    node.advance_time(SECOND * 60);
    assert_eq!(node.role(), Role::Leader, "there is no other voter");
}

#[test]
fn a_leader_that_removes_itself_needs_a_majority_of_the_others() {
    let mut cluster = SimulatedQuorum::dynamic(11, 5, NetworkConditions::reliable());
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    let others = followers(&cluster, leader);
    let voter = replica_key(leader.0);
    cluster.send_request(
        leader,
        rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None }),
    );
    // No voter can acknowledge the removal before two of them are cut off.
    cluster.wait_for_voter_count(leader, 4);
    // Two of the four others remain. With the leader they would be three of five.
    for id in &others[..2] {
        cluster.partitioned_pairs.insert((leader, *id));
    }
    let before = cluster.nodes[&leader].high_watermark;
    cluster.run(ms(2500));
    assert_eq!(cluster.nodes[&leader].high_watermark, before, "two of four are not a majority");
    cluster.run(ms(1000));
    assert_ne!(cluster.raft(leader).role(), Role::Leader, "without a majority it resigns");
}

#[test]
fn removing_a_follower_does_not_decrease_the_high_watermark() {
    let mut cluster = SimulatedQuorum::dynamic(5, 3, NetworkConditions::reliable());
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    let others = followers(&cluster, leader);
    // One follower is behind, and the other one is removed, so the majority has fewer records.
    cluster.network.max_batches = 1;
    cluster.crash(others[0], false);
    for _ in 0..9 {
        cluster.append(leader, 1).unwrap();
    }
    cluster.run(ms(50));
    let before = cluster.nodes[&leader].high_watermark;
    let voter = replica_key(others[1].0);
    let request = cluster.send_request(
        leader,
        rpc::Request::RemoveVoter(rpc::RemoveVoterRequest { voter, replacement: None }),
    );
    cluster.start(others[0]);
    cluster.wait_for_voter_count(leader, 2);
    cluster.isolate(others[0]);
    cluster.run(ms(100));
    assert_eq!(cluster.nodes[&leader].high_watermark, before);
    assert!(
        !cluster.responses.contains_key(&request),
        "the follower that is behind has to fetch it"
    );
    cluster.partitioned_pairs.clear();
    let answered =
        cluster.run_until(SECOND * 5, |cluster| cluster.responses.contains_key(&request));
    assert!(answered, "committed after the follower has fetched");
}

#[test]
fn no_committed_record_is_lost_when_all_unsynced_bytes_are() {
    for count in [1, 3, 5] {
        for seed in 0..8 {
            let (mut cluster, leader) = cluster_with_leader(seed, count);
            let pause = ms(seed % 7);
            for _ in 0..4 {
                cluster.append(leader, 2).unwrap();
                cluster.run(pause);
            }
            let acknowledged = cluster.nodes[&leader].high_watermark.unwrap();
            let ids: Vec<NodeId> = cluster.nodes.keys().copied().collect();
            for id in &ids {
                cluster.crash(*id, false);
            }
            for id in &ids {
                cluster.start(*id);
            }
            let leader = cluster.wait_for_leader();
            let end = cluster.files(leader).end();
            // The invariants compare the content of the batches.
            assert!(
                end >= acknowledged,
                "{count} voters, seed {seed}: {acknowledged} became {end}"
            );
            assert!(cluster.nodes[&leader].high_watermark >= Some(acknowledged));
        }
    }
}

#[test]
fn a_leader_resigns_after_a_failed_write() {
    let mut node = TestNode::new();
    node.become_leader();
    node.receive_fetch(2, 1, 1);
    assert_eq!(node.high_watermark(), Some(1));
    node.is_disk_working = false;
    node.append(2);
    let seq = node.raft.last_disk_seq();
    node.handle_input(Input::DiskFailed { seq });
    assert_eq!(node.role(), Role::Resigned);
    assert!(node.raft.is_failed());
    node.handle_input(Input::Durable { upto: seq });
    assert_eq!(node.high_watermark(), Some(1), "a later success does not count");
    let response = node.receive_fetch(2, 3, 1).expect("an immediate response");
    assert_eq!(response.error, ErrorCode::BrokerNotAvailable);
    assert!(!node.request_vote(9, 2, OffsetAndEpoch::new(9, 8)), "it grants no votes");
    let resigns = |body: &rpc::Request| matches!(body, rpc::Request::EndQuorumEpoch(_));
    assert!(node.take_requests().iter().any(|(_, body)| resigns(body)), "it sends EndQuorumEpoch");
}

#[test]
fn a_follower_acknowledges_nothing_after_a_failed_write() {
    let mut node = TestNode::new();
    node.announce_leader(1, 2);
    node.is_disk_working = false;
    let (call, _) = node.take_fetch();
    node.respond_to_fetch(call, rpc::FetchResult::Records(vec![batch(0, 3, 1)]), Some(3));
    let seq = node.raft.last_disk_seq();
    node.handle_input(Input::DiskFailed { seq });
    node.advance_time(SECOND * 10);
    assert!(node.take_requests().is_empty(), "it sends no more fetches");
    assert_eq!(node.raft.durable_end(), Offset(0));
    assert_eq!(node.high_watermark(), None);
}

#[test]
fn a_fetch_with_a_diverging_log_acknowledges_nothing() {
    // Node 1 leads epoch 2 from offset 10 on, and its log ends at 12. Node 3 has records of epoch 1
    // up to 15.
    let mut node =
        TestNode::with_state(config(), disk_with_log(election_state(1, None, None), &[(1, 0)], 10));
    node.become_leader();
    node.append(1);
    let response = node.receive_fetch(3, 15, 1).expect("an immediate response");
    assert_eq!(response.body, rpc::FetchResult::Diverging(OffsetAndEpoch::new(10, 1)));
    assert_eq!(node.high_watermark(), None, "the fetch acknowledges no records");
    assert_eq!(node.raft.describe_quorum(node.now).voters[2].log_end, None);
    node.receive_fetch(3, 10, 1);
    assert_eq!(node.raft.describe_quorum(node.now).voters[2].log_end, Some(Offset(10)));
    assert_eq!(node.high_watermark(), None);
    node.receive_fetch(3, 12, 2);
    assert_eq!(node.high_watermark(), Some(12));
}

#[test]
fn a_diverging_log_is_truncated_before_its_high_watermark_moves() {
    let mut node =
        TestNode::with_state(config(), disk_with_log(election_state(1, None, None), &[(1, 0)], 15));
    node.announce_leader(2, 2);
    let (call, fetch) = node.take_fetch();
    assert_eq!((fetch.offset, fetch.last_epoch), (Offset(15), Epoch(1)));
    node.is_disk_working = false;
    node.respond_to_fetch(call, rpc::FetchResult::Diverging(OffsetAndEpoch::new(10, 1)), Some(12));
    assert_eq!(node.disk_ops.last(), Some(&DiskOp::Truncate { end: Offset(10) }));
    assert_eq!(node.high_watermark(), None, "the diverging records are not reported as committed");
    assert!(node.take_requests().is_empty(), "the next fetch waits for the truncation");
    node.is_disk_working = true;
    node.sync_disk();
    let (call, fetch) = node.take_fetch();
    assert_eq!((fetch.offset, fetch.last_epoch), (Offset(10), Epoch(1)));
    node.respond_to_fetch(call, rpc::FetchResult::Records(vec![batch(10, 2, 2)]), Some(12));
    assert_eq!(node.high_watermark(), Some(12));
}

#[test]
fn the_valid_prefix_of_a_fetch_response_is_used() {
    let good = || vec![batch(0, 2, 1), batch(2, 3, 3)];
    let cases = [
        ("a later epoch", batch(5, 1, 4)),
        ("an earlier epoch", batch(5, 1, 2)),
        ("a gap", batch(6, 1, 3)),
        ("an overlap", batch(4, 3, 3)),
        ("no records", batch(5, 0, 3)),
        ("a negative length", batch(5, -3, 3)),
    ];
    for (what, bad) in cases {
        let mut node = TestNode::new();
        node.announce_leader(3, 2);
        let (call, _) = node.take_fetch();
        let mut batches = good();
        batches.extend([bad.clone(), batch(9, 1, 3)]);
        node.respond_to_fetch(call, rpc::FetchResult::Records(batches), None);
        let kept = DiskOp::Append(good());
        assert_eq!(node.disk_ops.last(), Some(&kept), "{what}");
        let (call, fetch) = node.take_fetch();
        assert_eq!((fetch.offset, fetch.last_epoch), (Offset(5), Epoch(3)), "{what}");
        // A response without a valid batch causes a backoff.
        node.respond_to_fetch(call, rpc::FetchResult::Records(vec![bad]), None);
        assert_eq!(node.raft.log_end(), Offset(5), "{what}");
    }
}

#[test]
fn unusable_fetch_responses_do_not_renew_the_lease() {
    // Damaged batches, or no batches although the high watermark is higher.
    for damaged in [true, false] {
        let mut node = TestNode::new();
        node.announce_leader(1, 2);
        let mut fetches = 0;
        while node.role() == Role::Follower && fetches < 1000 {
            for (call, body) in node.take_requests() {
                if let rpc::Request::Fetch(_) = body {
                    fetches += 1;
                    let answer = rpc::PeerFetchResponse {
                        error: ErrorCode::None,
                        leadership: node.leader_and_epoch(1, Some(2)),
                        high_watermark: Some(Offset(7)),
                        body: rpc::FetchResult::Records(Vec::new()),
                        has_damaged_batch: damaged,
                        max_window: 1,
                    };
                    node.respond(call, rpc::PeerResponse::Fetch(answer));
                }
            }
            node.advance_time(ms(5));
        }
        assert_eq!(node.role(), Role::Prospective, "{fetches} unusable responses");
        assert!((10..500).contains(&fetches), "{fetches} fetches in a fetch timeout");
    }
}

#[test]
fn disk_operations_are_numbered_from_one() {
    assert_eq!(TestNode::new().raft.last_disk_seq(), DiskSeq(1));
}
