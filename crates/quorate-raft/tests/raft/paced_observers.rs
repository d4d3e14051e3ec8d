//! A leader with many observers serves them after the commit and in groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorate_raft::RequestId;
use quorate_raft::rpc::{self, FetchResult};
use quorate_types::{Epoch, ErrorCode, Offset, OffsetAndEpoch};

use crate::node::{Input, Output, replica_key};
use crate::test_node::TestNode;

const OBSERVERS: Range<i32> = 100..1100;
const MAX_WAIT: Duration = Duration::from_millis(500);
const MILLISECOND: Duration = Duration::from_millis(1);

/// The high watermark in the fetches of Kafka 4.0 and 4.1, which do not report theirs.
const NOT_REPORTED: i64 = i64::MAX;

/// A leader of three voters whose first record is committed.
struct Leader {
    node: TestNode,
    /// The observers by their pending fetches.
    observers: BTreeMap<RequestId, i32>,
}

impl Leader {
    /// These observers have caught up, and each has a pending fetch.
    fn with_observers(ids: Range<i32>) -> Leader {
        let mut node = TestNode::new();
        node.become_leader();
        let mut leader = Leader { node, observers: BTreeMap::new() };
        leader.commit();
        assert_eq!(leader.node.high_watermark(), Some(1));

        // The leader gets to know them all before any of them waits.
        for id in ids.clone() {
            leader.send_fetch(id, |fetch| fetch.max_wait_ms = 0);
        }
        leader.take_responses();
        ids.for_each(|id| leader.fetch(id, 1, 1));
        leader
    }

    fn fetch(&mut self, id: i32, offset: i64, high_watermark: i64) {
        self.send_fetch(id, |fetch| {
            fetch.offset = Offset(offset);
            fetch.high_watermark = Offset(high_watermark);
        });
    }

    fn send_fetch(&mut self, id: i32, change: impl FnOnce(&mut rpc::FetchRequest)) {
        let epoch = self.node.raft.epoch();
        let mut fetch = rpc::FetchRequest {
            replica: Some(replica_key(id)),
            epoch,
            offset: Offset(1),
            last_epoch: epoch,
            max_wait_ms: 500,
            high_watermark: Offset(1),
            window: 1,
        };
        change(&mut fetch);

        let response = self.node.send_request(rpc::Request::Fetch(fetch));
        let to = self.node.last_request_id();
        self.observers.insert(to, id);
        self.node.outputs.extend(response.map(|body| Output::SendResponse { to, body }));
    }

    /// A voter acknowledges the whole log.
    fn commit(&mut self) {
        self.node.receive_fetch(2, self.node.raft.log_end().0, self.node.epoch());
    }

    /// The responses to observers since the last call, in their order.
    fn take_responses(&mut self) -> Vec<(i32, rpc::FetchResponse)> {
        let responses = self.node.outputs.drain(..).filter_map(|output| match output {
            Output::SendResponse { to, body: rpc::Response::Fetch(response) } => {
                Some((self.observers.remove(&to)?, response))
            }
            _ => None,
        });
        responses.collect()
    }

    fn responses_within(&mut self, time: Duration) -> Vec<(i32, rpc::FetchResponse)> {
        self.node.advance_time(time);
        self.take_responses()
    }
}

fn records(range: Range<i64>) -> FetchResult<Range<Offset>> {
    FetchResult::Records(Offset(range.start)..Offset(range.end))
}

#[test]
fn a_few_observers_get_records_before_the_commit() {
    let mut leader = Leader::with_observers(100..110);
    leader.node.append(2);
    assert_eq!(leader.take_responses().len(), 10);
}

#[test]
fn a_voter_gets_records_at_once_and_many_observers_get_them_with_the_commit() {
    let mut leader = Leader::with_observers(OBSERVERS);
    assert_eq!(leader.node.receive_fetch(3, 1, leader.node.epoch()), None);
    let voter = leader.node.last_request_id();

    leader.node.append(2);
    assert!(leader.node.take_response(voter).is_some());
    assert_eq!(leader.responses_within(MILLISECOND * 100), []);

    leader.commit();
    let responses = leader.responses_within(MILLISECOND * 10);
    assert!(responses.iter().map(|(id, _)| *id).eq(OBSERVERS));
    for (_, response) in responses {
        assert_eq!((response.body, response.high_watermark), (records(1..3), Some(Offset(3))));
    }
}

#[test]
fn observers_without_an_id_are_paced_too() {
    let mut leader = Leader::with_observers(0..0);
    OBSERVERS.for_each(|id| leader.send_fetch(id, |fetch| fetch.replica = None));
    leader.node.append(2);
    assert!(leader.take_responses().len() <= 16);
}

#[test]
fn responses_leave_in_groups_and_more_slowly_during_the_next_commit() {
    let mut leader = Leader::with_observers(OBSERVERS);
    leader.node.append(2);
    leader.commit();
    assert_eq!(leader.take_responses().len(), 16);
    assert_eq!(leader.responses_within(MILLISECOND).len(), 160);

    leader.node.append(2);
    assert_eq!(leader.responses_within(MILLISECOND * 10).len(), 160);
}

#[test]
fn an_observer_that_has_missed_a_commit_does_not_wait_for_the_next() {
    let mut leader = Leader::with_observers(OBSERVERS);
    leader.node.append(2);
    leader.commit();
    leader.responses_within(MILLISECOND * 10);

    for (offset, high_watermark) in [(1, 1), (1, NOT_REPORTED), (3, 1)] {
        leader.fetch(100, offset, high_watermark);
        assert_eq!(leader.responses_within(MILLISECOND).len(), 1, "{offset}, {high_watermark}");
    }
}

#[test]
fn no_observer_starves_under_continuous_writes_and_all_count_as_caught_up() {
    let mut leader = Leader::with_observers(OBSERVERS);
    let start = leader.node.now;
    for _ in 0..3 {
        let mut served = BTreeSet::new();
        for _ in 0..70 {
            // There are always uncommitted records.
            let end = leader.node.raft.log_end().0;
            leader.node.append(1);
            leader.node.receive_fetch(2, end, leader.node.epoch());

            for (id, response) in leader.responses_within(MILLISECOND) {
                let FetchResult::Records(range) = response.body else {
                    panic!("{id} gets no records");
                };
                served.insert(id);
                leader.fetch(id, range.end.0, Offset::to_wire(response.high_watermark));
            }
        }
        assert!(served.into_iter().eq(OBSERVERS));
    }

    // A replica becomes a voter only if it has caught up.
    let now = leader.node.now;
    for observer in leader.node.raft.describe_quorum(now).observers {
        assert!(observer.time_since_last_caught_up.unwrap() < now.since(start), "{observer:?}");
    }
}

#[test]
fn an_observer_with_a_long_maximum_wait_is_not_overtaken_for_ever() {
    let mut leader = Leader::with_observers(OBSERVERS);
    leader.send_fetch(7, |fetch| fetch.max_wait_ms = 60_000);

    for _ in 0..100 {
        let end = leader.node.raft.log_end().0;
        leader.node.append(1);
        leader.node.receive_fetch(2, end, leader.node.epoch());

        for (id, response) in leader.responses_within(MILLISECOND) {
            if id == 7 {
                return;
            }
            leader.fetch(id, end, Offset::to_wire(response.high_watermark));
        }
    }
    panic!("the others have had several turns");
}

#[test]
fn without_a_commit_a_paced_fetch_ends_with_its_maximum_wait() {
    let mut leader = Leader::with_observers(OBSERVERS);
    leader.node.append(2);
    assert_eq!(leader.responses_within(MAX_WAIT - MILLISECOND), []);

    let responses = leader.responses_within(MILLISECOND);
    assert_eq!(responses.len(), OBSERVERS.len());
    assert_eq!(responses[0].1.body, records(1..3));
}

#[test]
fn a_diverging_observer_and_one_that_does_not_wait_get_their_responses_at_once() {
    let mut leader = Leader::with_observers(OBSERVERS);
    leader.node.append(2);
    leader.send_fetch(7, |fetch| fetch.max_wait_ms = 0);
    leader.fetch(8, 9, 1);

    let bodies: Vec<_> = leader.take_responses().into_iter().map(|(_, it)| it.body).collect();
    let end = OffsetAndEpoch::new(3, leader.node.epoch());
    assert_eq!(bodies, [records(1..3), FetchResult::Diverging(end)]);
}

#[test]
fn the_end_of_the_leadership_refuses_all_paced_fetches_that_are_not_cancelled() {
    let mut leader = Leader::with_observers(OBSERVERS);
    let cancelled = leader.node.last_request_id();
    leader.node.append(2);
    leader.commit();
    for (id, _) in leader.take_responses() {
        leader.fetch(id, 3, 3);
    }

    leader.node.handle_input(Input::RequestCancelled { from: cancelled });
    leader.node.handle_input(Input::Resign { epoch: Epoch(leader.node.epoch()) });
    let responses = leader.take_responses();
    assert!(responses.iter().all(|(_, it)| it.error == ErrorCode::NotLeaderOrFollower));
    assert_eq!(responses.len(), OBSERVERS.len() - 1);
    assert_eq!(leader.observers.into_keys().collect::<Vec<_>>(), [cancelled]);
}
