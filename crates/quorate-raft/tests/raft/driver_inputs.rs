//! Inputs that the types allow, and that `quorate-node` never passes.

use std::time::Duration;

use quorate_raft::rpc::{self, FetchResult, PeerResponse, Request, Response};
use quorate_raft::{
    DiskSeq, FatalError, LogSummary, PersistentState, PersistentStateError, ReadId, Role,
};
use quorate_types::{
    ControlRecord, Epoch, ErrorCode, KRaftVersion, MonoTime, NodeId, Offset, OffsetAndEpoch, Rng,
};

use crate::elections_and_commits::election_state;
use crate::node::{Batch, DiskOp, Input, Output, Payload, Raft, batch, voters};
use crate::test_node::{TestNode, config, disk_with_log};

fn id(offset: i64, epoch: i32) -> OffsetAndEpoch {
    OffsetAndEpoch::new(offset, epoch)
}

/// The leader of epoch 2. It has committed 0..2 of epoch 1, its LeaderChange, and the batch 3..5.
fn leader() -> TestNode {
    let state = disk_with_log(election_state(1, None, None), &[(1, 0)], 2);
    let mut node = TestNode::with_state(config(), state);
    node.become_leader();
    node.append(2);
    node.receive_fetch(2, 5, 2);
    assert_eq!(node.high_watermark(), Some(5));
    node
}

/// A follower of node 2 in epoch 2, with five records of epoch 1.
fn follower_state() -> PersistentState {
    disk_with_log(election_state(2, Some(2), None), &[(1, 0)], 5)
}

fn fatal_error(node: &TestNode) -> Option<FatalError> {
    node.outputs.iter().find_map(|output| match output {
        Output::Fatal { reason } => Some(reason.clone()),
        _ => None,
    })
}

#[test]
fn a_snapshot_before_the_log_start_hides_no_divergence() {
    let mut running = leader();
    running.handle_input(Input::SnapshotAdded { id: id(2, 1), size: 1 });
    running.handle_input(Input::SnapshotAdded { id: id(5, 2), size: 1 });
    running.handle_input(Input::LogStartMoved { log_start: Offset(5), earliest: id(2, 1) });

    let mut state = disk_with_log(election_state(2, None, None), &[], 5);
    state.log.start = Offset(5);
    state.log.snapshots = [(id(2, 1), 1), (id(5, 2), 1)].into();
    let mut restarted = TestNode::with_state(config(), state);
    restarted.become_leader();

    for mut node in [running, restarted] {
        node.append(1);
        assert_eq!(node.receive_fetch(3, 5, 1).unwrap().body, FetchResult::Snapshot(id(5, 2)));
        assert!(matches!(node.receive_fetch(3, 5, 2).unwrap().body, FetchResult::Records(_)));
    }
}

#[test]
fn responses_and_reports_for_an_earlier_start_are_ignored_despite_the_same_seed() {
    let mut first = TestNode::with_state(config(), follower_state());
    let (old_call, _) = first.take_fetch();
    first.respond_to_fetch(old_call, FetchResult::Diverging(id(2, 1)), None);

    let state = disk_with_log(first.raft.election(), &[(1, 0), (2, 2)], 5);
    let mut second = TestNode::with_state(config(), state);
    second.respond_to_fetch(old_call, FetchResult::Diverging(id(2, 1)), None);
    assert_eq!(second.raft.log_end(), Offset(5));

    second.is_disk_working = false;
    let (call, _) = second.take_fetch();
    second.respond_to_fetch(call, FetchResult::Records(vec![batch(5, 1, 2)]), None);
    second.handle_input(Input::Durable { upto: first.raft.last_disk_seq() });
    assert_eq!((second.raft.durable_end(), fatal_error(&second)), (Offset(5), None));
}

#[test]
fn a_false_report_is_named_and_commits_nothing() {
    let with_unsynced_record = || {
        let mut node = leader();
        node.handle_input(Input::SnapshotAdded { id: id(3, 2), size: 1 });
        node.is_disk_working = false;
        node.append(1);
        node.receive_fetch(2, 6, 2);
        node
    };
    let issued = with_unsynced_record().raft.last_disk_seq();
    let reported = DiskSeq(issued.0 + 1);
    let added = |id| Input::SnapshotAdded { id, size: 1 };
    let moved = |start, earliest| Input::LogStartMoved { log_start: Offset(start), earliest };

    for (report, expected) in [
        (Input::Durable { upto: reported }, FatalError::UnissuedOperation { reported, issued }),
        (added(id(6, 2)), FatalError::UncommittedSnapshot { id: id(6, 2), committed: Offset(5) }),
        (added(id(2, 2)), FatalError::SnapshotOfOtherLog { id: id(2, 2) }),
        (added(id(-1, 1)), FatalError::SnapshotOfOtherLog { id: id(-1, 1) }),
        (added(id(4, 2)), FatalError::SplitBatch { at: Offset(4) }),
        (
            moved(5, id(3, 2)),
            FatalError::UncoveredDeletion { log_start: Offset(5), covered: Offset(3) },
        ),
        (moved(3, id(5, 2)), FatalError::UnknownSnapshot { id: id(5, 2) }),
        (moved(3, id(5, 1)), FatalError::UnknownSnapshot { id: id(5, 1) }),
        (moved(3, id(3, 3)), FatalError::UnknownSnapshot { id: id(3, 3) }),
        (added(id(0, 3)), FatalError::SnapshotOfOtherLog { id: id(0, 3) }),
        (installed(id(9, 2)), FatalError::UnrequestedInstallation { id: id(9, 2) }),
    ] {
        let mut node = with_unsynced_record();
        node.handle_input(report);
        assert_eq!(fatal_error(&node), Some(expected));
        assert_eq!(node.high_watermark(), Some(5));
    }
}

#[test]
fn an_operation_that_the_driver_has_not_taken_cannot_be_durable() {
    let mut node = leader();
    node.raft.append(node.now, Epoch(2), Offset(5), vec![batch(5, 1, 2)]).unwrap();
    node.handle_input(Input::Durable { upto: node.raft.last_disk_seq() });
    assert!(matches!(fatal_error(&node), Some(FatalError::UnissuedOperation { .. })));
}

fn installed(id: OffsetAndEpoch) -> Input {
    Input::SnapshotInstalled { id, voters: None, version: KRaftVersion::STATIC }
}

/// A follower that has requested the first chunk of the snapshot 9@2.
fn fetching_snapshot(state: PersistentState) -> TestNode {
    let mut node = TestNode::with_state(config(), state);
    let (call, _) = node.take_fetch();
    node.respond_to_fetch(call, FetchResult::Snapshot(id(9, 2)), None);
    node.is_disk_working = false;
    node
}

/// The leader's driver reads `len` bytes of a snapshot whose reported size is `size`.
fn send_chunk(node: &mut TestNode, len: u64, size: u64) {
    let Some((call, Request::FetchSnapshot(request))) = node.take_requests().pop() else {
        panic!("no chunk is requested");
    };
    let response = Response::FetchSnapshot(rpc::FetchSnapshotResponse {
        error: ErrorCode::None,
        leadership: node.leader_and_epoch(2, Some(2)),
        id: request.id,
        size,
        position: request.position as u64,
        max_bytes: 100,
    });
    node.respond(call, response.into_peer_response(|_| [], |_| (len, Payload::Nothing)).unwrap());
}

#[test]
fn an_installation_must_be_reported_with_the_voters_of_a_dynamic_quorum() {
    let mut node = fetching_snapshot(follower_state());
    send_chunk(&mut node, 10, 10);
    node.sync_disk();
    assert_eq!(fatal_error(&node), Some(FatalError::UnreportedInstallation { id: id(9, 2) }));

    let initial = Some(voters(&[1, 2, 3], true));
    let log = LogSummary::after_snapshot::<()>(id(0, 0), 0, initial, KRaftVersion::DYNAMIC, &[]);
    let mut node = fetching_snapshot(PersistentState { log: log.unwrap(), ..follower_state() });
    send_chunk(&mut node, 10, 10);
    node.handle_input(installed(id(9, 2)));
    assert_eq!(fatal_error(&node), Some(FatalError::SnapshotWithoutVoters { id: id(9, 2) }));
}

#[test]
fn reports_about_a_replaced_log_are_ignored() {
    let mut node = fetching_snapshot(follower_state());
    send_chunk(&mut node, 10, 10);
    node.handle_input(installed(id(9, 2)));

    node.handle_input(Input::SnapshotAdded { id: id(2, 1), size: 1 });
    node.handle_input(Input::LogStartMoved { log_start: Offset(2), earliest: id(2, 1) });
    node.handle_input(installed(id(9, 2)));
    node.sync_disk();
    assert_eq!(node.take_fetch().1.offset, Offset(9));
}

#[test]
fn an_empty_snapshot_is_served_and_installed() {
    let mut node = leader();
    node.handle_input(Input::SnapshotAdded { id: id(5, 2), size: 0 });
    let request = rpc::FetchSnapshotRequest {
        replica: None,
        epoch: Epoch(2),
        id: id(5, 2),
        position: 0,
        max_bytes: 100,
    };
    let response = node.send_request(Request::FetchSnapshot(request));
    assert!(matches!(response, Some(Response::FetchSnapshot(chunk)) if chunk.error.is_none()));

    let mut node = fetching_snapshot(follower_state());
    send_chunk(&mut node, 0, 0);
    assert_eq!(node.disk_ops.last(), Some(&DiskOp::InstallSnapshot { id: id(9, 2) }));
}

#[test]
fn a_transfer_ends_if_the_snapshot_is_deleted_or_rewritten() {
    for (len, size) in [(0, 10), (6, 10), (7, 12)] {
        let mut node = fetching_snapshot(follower_state());
        node.is_disk_working = true;
        send_chunk(&mut node, 5, 10);
        send_chunk(&mut node, len, size);
        assert_eq!(node.disk_ops.last(), Some(&DiskOp::DropSnapshot { id: id(9, 2) }));
    }
}

#[test]
fn a_fetch_response_has_the_batches_that_fit_and_at_least_one() {
    for (batch_bytes, expected) in [
        (1, vec![1, 2, 3, 4]),
        (400_000, vec![1, 2]),
        (512 * 1024, vec![1, 2]),
        (u64::MAX, vec![1]),
    ] {
        let response = Response::Fetch(leader().receive_fetch(3, 1, 1).unwrap());
        let endless_log = |_| (0..).map(|base| (batch_bytes, batch(base, 1, 1)));
        let response = response.into_peer_response(endless_log, |_| unreachable!());

        let Some(PeerResponse::Fetch(response)) = response else {
            panic!("{response:?}");
        };
        let expected = expected.into_iter().map(|base| batch(base, 1, 1)).collect();
        assert_eq!(response.body, FetchResult::Records(expected));
    }
}

#[test]
fn a_lost_request_is_sent_again_unless_its_response_is_arriving() {
    let mut observer = config();
    observer.is_controller = false;
    let mut node = TestNode::with_state(observer, follower_state());
    node.take_fetch();

    for _ in 0..5 {
        node.advance_time(Duration::from_secs(1));
        node.handle_input(Input::Receiving { node: NodeId(2) });
    }
    assert_eq!(node.take_requests(), []);

    node.advance_time(config().request_timeout);
    node.take_fetch();
}

#[test]
fn a_reused_request_id_gets_only_the_response_to_the_new_request() {
    for is_transfer in [false, true] {
        let mut node = leader();
        if is_transfer {
            node.send_request(Request::TransferLeader(None));
        } else {
            node.receive_fetch(3, 5, 2);
        }
        let from = node.last_request_id();
        node.handle_input(Input::Request { from, body: Request::ApiVersions });
        node.advance_time(Duration::from_secs(5));

        assert!(matches!(node.take_response(from), Some(Response::ApiVersions(_))));
        assert_eq!(node.take_response(from), None);
    }
}

#[test]
fn a_read_with_a_smaller_id_is_not_confirmed_by_earlier_requests() {
    let accept_requests = |node: &mut TestNode| {
        for (call, _) in node.take_requests() {
            let leadership = node.leader_and_epoch(2, Some(1));
            let response = rpc::QuorumEpochResponse { error: ErrorCode::None, leadership };
            node.respond(call, PeerResponse::BeginQuorumEpoch(response));
        }
        node.outputs.contains(&Output::ReadConfirmed { upto: ReadId(5), end: Offset(5) })
    };
    let mut node = leader();
    accept_requests(&mut node);

    node.handle_input(Input::Read { id: ReadId(5) });
    node.handle_input(Input::Read { id: ReadId(0) });
    assert!(!accept_requests(&mut node));
    assert!(accept_requests(&mut node));
}

#[test]
fn batches_that_form_no_log_are_refused() {
    for second in [batch(3, 1, 2), batch(1, 2, 2), batch(2, 0, 2), batch(2, 1, 1)] {
        let summary = LogSummary::of_batches(&[batch(0, 2, 2), second]);
        assert!(matches!(summary, Err(PersistentStateError::Inconsistent { at: Offset(2), .. })));
    }

    let summarize =
        |id, version| LogSummary::after_snapshot(id, 1, None, version, &[batch(0, 2, 2)]);
    assert!(summarize(id(2, 2), KRaftVersion::STATIC).is_ok());
    assert!(summarize(id(1, 2), KRaftVersion::STATIC).is_err());
    assert!(summarize(id(2, 2), KRaftVersion::DYNAMIC).is_err());
}

#[test]
fn a_summary_that_contradicts_itself_is_refused() {
    let mistakes: [fn(&mut LogSummary); 12] = [
        |log| log.start = Offset(6),
        |log| (log.start, log.epochs[0].1) = (Offset(-1), Offset(-1)),
        |log| log.epochs.push((Epoch(1), Offset(3))),
        |log| log.epochs.push((Epoch(2), Offset(0))),
        |log| log.epochs.push((Epoch(2), Offset(5))),
        |log| log.epochs.clear(),
        |log| log.epochs[0].1 = Offset(2),
        |log| log.epochs[0].0 = Epoch(-1),
        |log| log.end = Offset(i64::MAX),
        |log| log.snapshots = [(id(3, 2), 1)].into(),
        |log| (log.start, log.snapshots) = (Offset(3), [(id(3, 2), 1)].into()),
        |log| log.control_records.push((Offset(5), ControlRecord::Voters(voters(&[1], true)))),
    ];
    for mistake in mistakes {
        let mut state = follower_state();
        mistake(&mut state.log);
        let result = Raft::new(config(), state.clone(), Rng::new(1), MonoTime::ZERO);
        assert!(matches!(result, Err(PersistentStateError::Inconsistent { .. })), "{state:?}");
    }
}

#[test]
fn a_log_that_begins_before_its_snapshot_starts_despite_stray_snapshots() {
    let mut state = disk_with_log(election_state(3, None, None), &[(1, 0), (3, 6)], 10);
    state.log.start = Offset(4);
    state.log.snapshots = [id(0, 0), id(2, 1), id(7, 2), id(8, 3)].map(|id| (id, 1)).into();

    let mut node = TestNode::with_state(config(), state);
    assert_eq!(node.outputs[0], Output::LoadSnapshot { snapshot: id(8, 3) });
    node.become_leader();
    assert_eq!(node.receive_fetch(2, 7, 2).unwrap().body, FetchResult::Snapshot(id(8, 3)));
}

#[test]
fn extreme_timeouts_and_times_cause_no_overflow_and_no_endless_loop() {
    for timeout in [Duration::ZERO, Duration::MAX] {
        let mut config = config();
        config.election_timeout = timeout;
        config.fetch_timeout = timeout;
        config.request_timeout = timeout;
        config.failover_election_delay = timeout;

        let mut node = TestNode::with_state(config, follower_state());
        node.handle_input(Input::PeerDown { node: NodeId(2) });
        node.now = MonoTime(u64::MAX);
        node.handle_input(Input::Tick);
        assert_eq!(node.role(), Role::Prospective);
    }
}

#[test]
fn the_guide_links_to_the_duties_that_the_rustdoc_lists() {
    let guide = include_str!("../../../../docs/raft.md");
    assert!(guide.contains("(../crates/quorate-raft/src/driver_duties.md)"));
    assert!(include_str!("../../src/lib.rs").contains("driver_duties.md"));
}

#[test]
fn a_voter_does_not_start_with_an_election_state_that_is_older_than_its_log() {
    let state = disk_with_log(election_state(2, None, None), &[(3, 0)], 5);
    let result = Raft::new(config(), state, Rng::new(1), MonoTime::ZERO);
    assert_eq!(result.err(), Some(PersistentStateError::VoteLost { log_epoch: Epoch(3) }));
}

#[test]
fn a_snapshot_that_contradicts_the_committed_records_is_not_fetched() {
    for offered in [id(20, 1), id(5, 3)] {
        let state = disk_with_log(election_state(3, Some(2), None), &[(2, 0)], 5);
        let mut node = TestNode::with_state(config(), state);
        for result in [FetchResult::Nothing, FetchResult::Snapshot(offered)] {
            let (call, _) = node.take_fetch();
            node.respond_to_fetch(call, result, Some(5));
        }
        assert!(matches!(node.take_requests()[..], [(_, Request::Fetch(_))]));
    }
}

#[test]
fn an_idle_leader_is_asked_to_respond_before_the_request_times_out() {
    let mut config = config();
    config.request_timeout = Duration::from_millis(300);
    assert!(TestNode::with_state(config, follower_state()).take_fetch().1.max_wait_ms < 300);
}

#[test]
fn a_fetch_response_ends_before_the_batches_of_a_later_leader() {
    let response = Response::Fetch(leader().receive_fetch(3, 2, 1).unwrap());
    let replaced_log = |_| [(1, batch(2, 1, 2)), (1, batch(3, 2, 3))];
    let response = response.into_peer_response(replaced_log, |_| unreachable!());
    assert_eq!(response.unwrap().records_end(), Some(Offset(3)));
}

#[test]
fn a_follower_is_silent_while_it_writes_a_chunk_or_installs_a_snapshot() {
    let mut node = fetching_snapshot(follower_state());
    send_chunk(&mut node, 5, 10);
    assert_eq!(node.take_requests(), []);

    node.sync_disk();
    send_chunk(&mut node, 5, 10);
    let last_chunk = DiskSeq(node.raft.last_disk_seq().0 - 1);
    node.handle_input(Input::Durable { upto: last_chunk });
    assert_eq!(node.take_requests(), []);
    node.advance_time(config().fetch_timeout);
    assert_eq!(node.role(), Role::Follower);

    let voters = voters(&[1, 2, 4], true);
    let version = KRaftVersion::DYNAMIC;
    node.handle_input(Input::SnapshotInstalled {
        id: id(9, 2),
        voters: Some(voters.clone()),
        version,
    });
    assert!(node.outputs.contains(&Output::VotersChanged { version, voters }));
    assert_eq!(node.high_watermark(), Some(9));
}

#[test]
fn the_installation_of_another_snapshot_or_of_an_empty_voter_set_is_fatal() {
    for (id, error) in [
        (id(8, 2), FatalError::UnrequestedInstallation { id: id(8, 2) }),
        (id(9, 2), FatalError::SnapshotWithoutVoters { id: id(9, 2) }),
    ] {
        let mut node = fetching_snapshot(follower_state());
        send_chunk(&mut node, 10, 10);
        let voters = Some(voters(&[], true));
        node.handle_input(Input::SnapshotInstalled { id, voters, version: KRaftVersion::DYNAMIC });
        assert_eq!(fatal_error(&node), Some(error));
    }
}

#[test]
fn a_chunk_that_does_not_continue_the_snapshot_is_not_written() {
    for (end, position, len) in [(8, 0, 5), (9, 1, 5), (9, 0, 0), (9, 0, 11)] {
        let mut node = fetching_snapshot(follower_state());
        let (call, _) = node.take_requests().remove(0);
        let seq = node.raft.last_disk_seq();

        let chunk = rpc::PeerFetchSnapshotResponse {
            error: ErrorCode::None,
            leadership: node.leader_and_epoch(2, Some(2)),
            id: id(end, 2),
            size: 10,
            position,
            len,
            payload: Payload::Nothing,
        };
        node.respond(call, PeerResponse::FetchSnapshot(chunk));
        assert_eq!(node.raft.last_disk_seq(), seq);
    }
}

#[test]
fn a_chunk_is_refused_for_an_old_epoch_a_deleted_snapshot_or_a_position_at_the_end() {
    let mut node = leader();
    node.handle_input(Input::SnapshotAdded { id: id(3, 2), size: 10 });
    node.handle_input(Input::SnapshotAdded { id: id(5, 2), size: 10 });
    node.handle_input(Input::LogStartMoved { log_start: Offset(2), earliest: id(5, 2) });

    for (epoch, id, position, error) in [
        (Epoch(1), id(5, 2), 0, ErrorCode::FencedLeaderEpoch),
        (Epoch(2), id(3, 2), 10, ErrorCode::SnapshotNotFound),
        (Epoch(2), id(5, 2), 10, ErrorCode::PositionOutOfRange),
    ] {
        let fetch = rpc::FetchSnapshotRequest { replica: None, epoch, id, position, max_bytes: 1 };
        assert_eq!(node.error_for(Request::FetchSnapshot(fetch)), error);
    }
}

#[test]
fn a_summary_keeps_the_control_records_from_the_end_of_its_snapshot() {
    let record = ControlRecord::Voters(voters(&[1, 2], true));
    let batches = [0, 1, 2]
        .map(|base| Batch::control(Offset(base), Epoch(1), vec![record.clone()], Payload::Nothing));
    let voters = Some(voters(&[1, 2], true));
    let log = LogSummary::after_snapshot(id(2, 1), 1, voters, KRaftVersion::DYNAMIC, &batches);

    // The snapshot's version and voters have the offset before its end.
    let offsets = Vec::from_iter(log.unwrap().control_records.iter().map(|(at, _)| at.0));
    assert_eq!(offsets, [1, 1, 2]);
}
