//! A voter that keeps several fetches pending.

use std::ops::Range;
use std::time::Duration;

use quorate_raft::rpc::{self, FetchResult};
use quorate_raft::{Config, OutboundId, RequestId, RpcError};
use quorate_types::{ErrorCode, Offset, OffsetAndEpoch, VoterSet};

use crate::node::{Batch, Input, batch, directory, replica_key};
use crate::test_node::{TestNode, config, dynamic_disk, empty_disk, three_voters};

pub fn config_with_window() -> Config {
    let mut config = config();
    config.fetch_window = 3;
    config
}

fn node() -> TestNode {
    TestNode::with_state(config_with_window(), empty_disk(three_voters()))
}

/// A fetch of a replica that knows the high watermark 1.
pub fn fetch_request(
    leader: &TestNode,
    replica: i32,
    offset: i64,
    window: u8,
) -> rpc::FetchRequest {
    let epoch = leader.raft.epoch();
    rpc::FetchRequest {
        replica: Some(replica_key(replica)),
        epoch,
        offset: Offset(offset),
        last_epoch: epoch,
        max_wait_ms: 500,
        high_watermark: Offset(1),
        window,
    }
}

/// Sends a fetch, and leaves its response in the node.
fn fetch(leader: &mut TestNode, id: u64, replica: i32, offset: i64, window: u8) {
    let body = rpc::Request::Fetch(fetch_request(leader, replica, offset, window));
    leader.handle_input(Input::Request { from: RequestId(id), body });
}

/// A leader with the fetches 1, 2 and 3 of a voter that has the whole log.
fn leader() -> TestNode {
    let mut leader = node();
    leader.become_leader();
    (1..=3).for_each(|id| fetch(&mut leader, id, 2, 1, 3));
    leader
}

/// The new responses, each with the range of its records.
fn responses(leader: &mut TestNode) -> Vec<(u64, Range<i64>)> {
    let with_range = |id| match leader.take_response(RequestId(id))? {
        rpc::Response::Fetch(rpc::FetchResponse { body: FetchResult::Records(range), .. }) => {
            Some((id, range.start.0..range.end.0))
        }
        _ => Some((id, 0..0)),
    };
    (1..10).filter_map(with_range).collect()
}

#[test]
fn the_leader_continues_where_the_driver_has_cut_the_last_response() {
    let mut leader = leader();
    leader.append(1);
    leader.append(1);
    leader.append(1);
    assert_eq!(responses(&mut leader), [(1, 1..2)]);

    leader.handle_input(Input::RecordsSent { to: RequestId(1), end: Offset(2) });
    leader.handle_input(Input::RecordsSent { to: RequestId(2), end: Offset(3) });
    assert_eq!(responses(&mut leader), [(2, 2..4), (3, 3..4)]);
    assert_eq!(leader.high_watermark(), Some(1));
}

#[test]
fn a_missing_or_wrong_report_only_makes_the_leader_wait_for_the_acknowledgement() {
    for end in [None, Some(-1), Some(i64::MAX)] {
        let mut leader = leader();
        leader.append(1);
        if let Some(end) = end {
            leader.handle_input(Input::RecordsSent { to: RequestId(1), end: Offset(end) });
        }
        leader.append(1);
        assert_eq!(responses(&mut leader), [(1, 1..2)]);

        fetch(&mut leader, 4, 2, 2, 3);
        assert_eq!(responses(&mut leader), [(2, 2..3)]);
    }
}

#[test]
fn a_commit_alone_is_sent_only_when_the_whole_window_waits() {
    let mut leader = leader();
    for id in [1, 2] {
        leader.append(1);
        leader.handle_input(Input::RecordsSent { to: RequestId(id), end: leader.raft.log_end() });
    }
    responses(&mut leader);

    fetch(&mut leader, 4, 2, 2, 3);
    assert_eq!((leader.high_watermark(), responses(&mut leader)), (Some(2), vec![]));
    fetch(&mut leader, 5, 2, 3, 3);
    assert_eq!(responses(&mut leader), [(3, 0..0)]);
}

#[test]
fn only_the_oldest_fetch_expires_until_the_voter_stops_fetching() {
    let mut leader = leader();
    leader.advance_time(Duration::from_millis(500));
    assert_eq!(responses(&mut leader), [(1, 0..0)]);

    fetch(&mut leader, 4, 2, 1, 3);
    leader.advance_time(Duration::from_millis(500));
    assert_eq!(responses(&mut leader), [(2, 0..0)]);
    leader.advance_time(Duration::from_millis(250));
    assert_eq!(responses(&mut leader), [(3, 0..0), (4, 0..0)]);
}

#[test]
fn a_single_fetch_ends_the_window_and_an_observer_gets_none() {
    let mut leader = leader();
    fetch(&mut leader, 4, 2, 1, 1);
    assert_eq!(responses(&mut leader).len(), 3);

    for (replica, offered) in [(3, 3), (9, 1)] {
        assert_eq!(leader.receive_fetch(replica, 0, 0).unwrap().max_window, offered);
    }
}

#[test]
fn a_voter_update_ends_the_window_because_its_response_would_wait_behind_the_fetches() {
    let mut leader = leader();
    let body = rpc::Request::UpdateVoter(rpc::UpdateVoterRequest {
        epoch: leader.raft.epoch(),
        voter: replica_key(2),
        endpoints: config().endpoints,
        kraft_versions: config().kraft_versions,
    });
    leader.handle_input(Input::Request { from: RequestId(4), body });

    assert_eq!(responses(&mut leader), [1, 2, 3, 4].map(|id| (id, 0..0)));
}

#[test]
fn a_fetch_with_a_long_wait_does_not_delay_the_other_fetches_of_its_window() {
    let mut leader = node();
    leader.become_leader();
    fetch(&mut leader, 1, 2, 1, 3);

    let forged = rpc::FetchRequest { max_wait_ms: i32::MAX, ..fetch_request(&leader, 2, 1, 3) };
    leader.handle_input(Input::Request { from: RequestId(2), body: rpc::Request::Fetch(forged) });
    leader.advance_time(Duration::from_millis(500));

    assert_eq!(responses(&mut leader), [(1, 0..0)]);
}

fn respond(follower: &mut TestNode, call: OutboundId, body: FetchResult<Vec<Batch>>) {
    let response = rpc::PeerFetchResponse {
        error: ErrorCode::None,
        leadership: follower.leader_and_epoch(1, Some(2)),
        high_watermark: None,
        body,
        has_damaged_batch: false,
        max_window: 8,
    };
    follower.respond(call, rpc::PeerResponse::Fetch(response));
}

fn record(offset: i64) -> FetchResult<Vec<Batch>> {
    FetchResult::Records(vec![batch(offset, 1, 1)])
}

/// A follower with one record, and the calls of its open window.
fn follower() -> (TestNode, Vec<OutboundId>) {
    // A static voter with endpoints would first have to report them.
    let mut config = config_with_window();
    config.endpoints.clear();
    let mut follower = TestNode::with_state(config, empty_disk(three_voters()));
    follower.announce_leader(1, 2);

    let (call, first) = follower.take_fetch();
    assert_eq!(first.window, 1);
    respond(&mut follower, call, record(0));
    let calls = Vec::from_iter(follower.take_requests().into_iter().map(|(call, _)| call));
    assert_eq!(calls.len(), 3);
    (follower, calls)
}

#[test]
fn a_voter_without_a_directory_id_opens_its_window_without_a_voter_update() {
    let mut config = config_with_window();
    config.local.directory = None;
    let mut follower = TestNode::with_state(config, empty_disk(VoterSet::of_ids([1, 2, 3])));
    follower.announce_leader(1, 2);

    let (call, _) = follower.take_fetch();
    respond(&mut follower, call, record(0));
    assert_eq!(follower.take_fetch().1.window, 3);
}

#[test]
fn a_follower_whose_disk_hangs_stops_fetching() {
    let (mut follower, calls) = follower();
    follower.is_disk_working = false;
    for (call, body) in calls.into_iter().zip([record(1), record(2), FetchResult::Nothing]) {
        respond(&mut follower, call, body);
    }
    assert_eq!((follower.raft.log_end(), follower.take_requests()), (Offset(3), vec![]));

    follower.sync_disk();
    assert_eq!(follower.take_fetch().1.offset, Offset(3));
}

#[test]
fn a_follower_returns_to_a_single_fetch_after_anything_unexpected() {
    let events: [fn(&mut TestNode, &[OutboundId]); 6] = [
        |node, calls| respond(node, calls[0], record(2)),
        |node, calls| respond(node, calls[0], record(0)),
        |node, calls| respond(node, calls[1], FetchResult::Nothing),
        |node, calls| respond(node, calls[0], FetchResult::Diverging(OffsetAndEpoch::new(0, 0))),
        |node, calls| node.respond_to_fetch(calls[0], FetchResult::Nothing, None),
        |node, calls| node.fail_request(calls[0], RpcError::Disconnected),
    ];
    for event in events {
        let (mut follower, calls) = follower();
        event(&mut follower, &calls);
        respond(&mut follower, calls[2], record(1));

        let (_, fetch) = follower.take_fetch();
        assert_eq!((fetch.window, follower.raft.log_end()), (1, Offset(1)));
    }
}

#[test]
fn each_response_restarts_the_timeout_of_the_waiting_fetches() {
    let (mut follower, calls) = follower();
    for call in calls {
        follower.advance_time(Duration::from_millis(900));
        respond(&mut follower, call, FetchResult::Nothing);
        assert_eq!(follower.take_fetch().1.window, 3);
    }
}

#[test]
fn a_transfer_ends_the_oldest_fetch_of_a_window_that_is_not_cancelled() {
    let mut leader = leader();
    leader.handle_input(Input::RequestCancelled { from: RequestId(1) });
    let body = rpc::Request::TransferLeader(None);
    leader.handle_input(Input::Request { from: RequestId(4), body });

    assert_eq!(responses(&mut leader), [(2, 0..0)]);
}

#[test]
fn a_fetch_that_does_not_fit_the_window_is_served_as_a_single_fetch() {
    // The window is full, is larger than the leader's offer, or belongs to another disk.
    for (waiting, disk, window) in [(3, 1, 3), (1, 1, 4), (1, 2, 1)] {
        let mut leader = TestNode::leader(config_with_window(), dynamic_disk(&[1, 2, 3]));
        for id in 1..=waiting {
            let request =
                rpc::FetchRequest { high_watermark: Offset(3), ..fetch_request(&leader, 2, 3, 3) };
            leader.handle_input(Input::Request {
                from: RequestId(id),
                body: rpc::Request::Fetch(request),
            });
        }

        let mut request = fetch_request(&leader, 2, 1, window);
        request.replica.as_mut().unwrap().directory = Some(directory(2, disk));
        leader.handle_input(Input::Request {
            from: RequestId(4),
            body: rpc::Request::Fetch(request),
        });
        assert_eq!(responses(&mut leader), [(4, 1..3)]);
    }
}

#[test]
fn a_follower_acknowledges_each_sync_while_later_records_wait_for_the_disk() {
    let (mut follower, calls) = follower();
    follower.is_disk_working = false;
    respond(&mut follower, calls[0], record(1));
    let upto = follower.raft.last_disk_seq();
    respond(&mut follower, calls[1], record(2));

    follower.handle_input(Input::Durable { upto });
    assert_eq!(follower.take_fetch().1.offset, Offset(2));
}

#[test]
fn an_observer_and_a_voter_with_a_pending_update_open_no_window() {
    for id in [9, 1] {
        let mut config = config_with_window();
        config.local = replica_key(id);
        let mut follower = TestNode::follower(config, empty_disk(three_voters()));

        let (call, _) = follower.take_fetch();
        respond(&mut follower, call, record(0));
        assert_eq!(follower.take_fetch().1.window, 1);
    }
}

#[test]
fn a_damaged_batch_closes_the_window_after_the_intact_batches_are_appended() {
    for (has_damaged_batch, window) in [(false, 3), (true, 1)] {
        let (mut follower, calls) = follower();
        let response = rpc::PeerFetchResponse {
            error: ErrorCode::None,
            leadership: follower.leader_and_epoch(1, Some(2)),
            high_watermark: None,
            body: record(1),
            has_damaged_batch,
            max_window: 3,
        };
        follower.respond(calls[0], rpc::PeerResponse::Fetch(response));

        let (_, fetch) = follower.take_fetch();
        assert_eq!((fetch.offset, fetch.window), (Offset(2), window));
    }
}

#[test]
fn a_voter_asks_another_peer_for_the_leader_only_when_its_log_is_durable() {
    let (mut follower, calls) = follower();
    follower.is_disk_working = false;
    respond(&mut follower, calls[0], record(1));
    follower.fail_request(calls[1], RpcError::TimedOut);
    assert_eq!(follower.take_requests(), []);

    follower.sync_disk();
    assert_eq!(follower.take_requests_to(3).len(), 1);
}
