//! Many observers that need a megabyte each take turns.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_node::io::{ConnId, Node, NodeInput};
use quorate_protocol::batch::split_batches;
use quorate_protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData, ReplicaState};
use quorate_protocol::messages::fetch_snapshot::{RequestPartitionSnapshot, RequestTopicSnapshot};
use quorate_protocol::messages::{
    AlterClientQuotasRequest, ApiKey, FetchRequest, FetchSnapshotRequest, Response,
};
use quorate_types::{ErrorCode, Offset, OffsetAndEpoch, Uuid};

use super::fixture::*;

const MIB: usize = 1 << 20;
const MAX_WAIT: Duration = Duration::from_millis(500);
const MILLISECOND: Duration = Duration::from_millis(1);

/// The largest window, and the response that fills it.
const MAX_IN_FLIGHT_BYTES: usize = 9 * MIB;

const OBSERVER_COUNT: usize = 100;

/// A controller whose log ends with almost a megabyte that its observers lack.
struct LaggingObservers {
    controller: SingleController,
    observers: Vec<ConnId>,
    large_change_start: Offset,
}

impl LaggingObservers {
    fn new(batch_cache_bytes: usize) -> LaggingObservers {
        let mut config = node_config(None);
        config.quorum.batch_cache_bytes = batch_cache_bytes;
        config.quorum.snapshots.max_bytes_between_snapshots = MIB as u64 / 2;

        // Time passes only when a test says so, and the pauses of pacing need it.
        config.quorum.raft.max_unpaced_replicas = usize::MAX;
        let mut controller = SingleController::with_config(config);

        let observers = (0..OBSERVER_COUNT).map(|_| controller.connect(PLAINTEXT)).collect();
        let large_change_start = controller.node.quorum().raft().log_end();
        let mut cluster = LaggingObservers { controller, observers, large_change_start };
        cluster.set_quotas("large", 900);
        cluster
    }

    /// Commits a record of a kilobyte for each of so many users.
    fn set_quotas(&mut self, prefix: &str, user_count: usize) {
        let entry = |user| RequestEntryData {
            entity: vec![EntityData {
                entity_type: "user".into(),
                entity_name: Some(format!("{prefix}{user:01000}")),
                ..Default::default()
            }],
            ops: vec![OpData {
                key: "producer_byte_rate".into(),
                value: 1.0,
                ..Default::default()
            }],
            ..Default::default()
        };
        let entries = (0..user_count).map(entry).collect();

        let client = self.controller.connect(PLAINTEXT);
        let request = AlterClientQuotasRequest { entries, ..Default::default() };
        self.controller.input_request(client, 1, request);
        while self.controller.receive_frame(client).is_none() {
            self.controller.run_until_idle();
        }
    }

    fn log_end(&self) -> Offset {
        self.controller.node.quorum().raft().log_end()
    }

    fn fetch_request(&self, observer: usize, offset: Offset) -> FetchRequest {
        let epoch = self.controller.node.quorum().raft().epoch().0;
        let partition = FetchPartition {
            current_leader_epoch: epoch,
            last_fetched_epoch: epoch,
            fetch_offset: offset.0,
            ..Default::default()
        };
        FetchRequest {
            replica_state: ReplicaState { replica_id: 100 + observer as i32, ..Default::default() },
            max_wait_ms: 500,
            topics: vec![FetchTopic {
                topic_id: Uuid::METADATA_TOPIC,
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn fetch(&mut self, observer: usize, offset: Offset) {
        let request = self.fetch_request(observer, offset);
        self.controller.input_request(self.observers[observer], 17, request);
        self.controller.run_until_idle();
    }

    fn fetch_large_change(&mut self, observers: impl IntoIterator<Item = usize>) {
        let offset = self.large_change_start;
        observers.into_iter().for_each(|observer| self.fetch(observer, offset));
    }

    fn fetch_snapshot(&mut self, observer: usize, id: OffsetAndEpoch) {
        let mut partition =
            RequestPartitionSnapshot { current_leader_epoch: id.epoch.0, ..Default::default() };
        partition.snapshot_id.end_offset = id.offset.0;
        partition.snapshot_id.epoch = id.epoch.0;

        let request = FetchSnapshotRequest {
            replica_id: 100 + observer as i32,
            max_bytes: i32::MAX,
            topics: vec![RequestTopicSnapshot {
                name: "__cluster_metadata".into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        self.controller.input_request(self.observers[observer], 1, request);
    }

    /// The responses since the last call. Checks that they stay within the budget together.
    fn receive(&mut self, api: ApiKey, version: i16) -> Vec<(usize, Response)> {
        let bytes: usize = self.controller.sent.iter().map(|(_, frame)| frame.len()).sum();
        assert!(bytes <= MAX_IN_FLIGHT_BYTES, "{bytes} bytes are in flight");

        let observers = self.observers.iter().enumerate();
        observers
            .filter_map(|(at, conn)| Some((at, self.controller.receive(*conn, api, version)?)))
            .collect()
    }

    fn receive_fetches(&mut self) -> Vec<(usize, PartitionData)> {
        let partition = |(observer, response)| {
            let Response::Fetch(mut response) = response else {
                panic!("unexpected response");
            };
            let partition = response.responses.remove(0).partitions.remove(0);
            assert_eq!(partition.error_code, ErrorCode::None);
            (observer, partition)
        };
        self.receive(ApiKey::Fetch, 17).into_iter().map(partition).collect()
    }

    /// The sizes of the received chunks of a snapshot.
    fn receive_chunks(&mut self) -> Vec<usize> {
        let size = |(_, response)| match response {
            Response::FetchSnapshot(it) => it.topics[0].partitions[0].unaligned_records.len(),
            _ => panic!("unexpected response"),
        };
        self.receive(ApiKey::FetchSnapshot, 1).into_iter().map(size).collect()
    }
}

fn batch_count(partition: &PartitionData) -> usize {
    split_batches(partition.records.clone().unwrap_or_default()).count()
}

#[test]
fn the_next_fetch_of_an_observer_makes_room_for_another() {
    for batch_cache_bytes in [8 * MIB, 0] {
        let mut cluster = LaggingObservers::new(batch_cache_bytes);
        for observer in 0..OBSERVER_COUNT {
            let request = cluster.fetch_request(observer, cluster.large_change_start);
            cluster.controller.input_request(cluster.observers[observer], 17, request);
        }
        cluster.controller.run_until_idle();

        let mut served = Vec::new();
        while served.len() < OBSERVER_COUNT {
            let responses = cluster.receive_fetches();
            assert!(!responses.is_empty(), "only {served:?} are served");
            for (observer, partition) in responses {
                assert!(batch_count(&partition) > 0);
                served.push(observer);
                cluster.fetch(observer, cluster.log_end());
            }
        }
        assert!(served.into_iter().eq(0..OBSERVER_COUNT));
    }
}

#[test]
fn observers_that_have_stopped_hold_up_the_others_only_until_a_timeout() {
    let mut cluster = LaggingObservers::new(8 * MIB);
    let start = cluster.controller.now;
    cluster.fetch_large_change(1..OBSERVER_COUNT / 4);
    cluster.receive_fetches();

    cluster.controller.advance(MAX_WAIT / 2);
    cluster.fetch_large_change([0]);
    assert_eq!(cluster.receive_fetches(), []);

    while cluster.controller.sent.is_empty() {
        cluster.controller.now = cluster.controller.node.deadline().expect("a response waits");
        cluster.controller.run_until_idle();
    }
    assert_eq!(cluster.controller.now.since(start), MAX_WAIT);
    assert!(matches!(&cluster.receive_fetches()[0], (0, partition) if batch_count(partition) > 0));
}

#[test]
fn slow_observers_get_responses_within_their_maximum_wait_and_records_in_turn() {
    let mut cluster = LaggingObservers::new(8 * MIB);
    cluster.fetch_large_change(0..OBSERVER_COUNT);

    // They never catch up, and always fetch in the same order. Each turn has room for at least
    // three.
    let mut served = BTreeSet::new();
    for _ in 0..OBSERVER_COUNT.div_ceil(3) {
        let mut responses = cluster.receive_fetches();
        cluster.controller.advance(MAX_WAIT);
        responses.extend(cluster.receive_fetches());
        assert_eq!(responses.len(), OBSERVER_COUNT);

        served.extend(responses.iter().filter(|(_, it)| batch_count(it) > 0).map(|(it, _)| *it));
        cluster.fetch_large_change(0..OBSERVER_COUNT);
    }
    assert_eq!(served.len(), OBSERVER_COUNT);
}

#[test]
fn only_small_responses_and_fetches_that_allow_no_wait_skip_the_queue() {
    let mut cluster = LaggingObservers::new(8 * MIB);
    cluster.fetch_large_change(3..OBSERVER_COUNT);
    cluster.receive_fetches();

    cluster.fetch(0, cluster.log_end());
    cluster.set_quotas("small", 1);
    let mut without_id = cluster.fetch_request(1, cluster.large_change_start);
    without_id.replica_state.replica_id = -1;
    cluster.controller.input_request(cluster.observers[2], 17, without_id.clone());
    without_id.max_wait_ms = 0;
    cluster.controller.input_request(cluster.observers[1], 17, without_id);
    cluster.controller.run_until_idle();

    let responses = cluster.receive_fetches();
    assert!(responses.iter().map(|(observer, _)| *observer).eq([0, 1]));
    assert!(responses.iter().all(|(_, partition)| batch_count(partition) > 0));
}

#[test]
fn a_response_that_has_waited_has_the_current_high_watermark() {
    let mut cluster = LaggingObservers::new(8 * MIB);
    cluster.fetch_large_change(0..OBSERVER_COUNT);
    cluster.receive_fetches();

    cluster.set_quotas("small", 1);
    cluster.fetch(0, cluster.log_end());
    let [(_, partition), ..] = &cluster.receive_fetches()[..] else {
        panic!("one response has made room for another");
    };
    assert_eq!(partition.high_watermark, cluster.log_end().0);
}

#[test]
fn the_end_of_the_leadership_ends_the_wait_without_records() {
    let mut cluster = LaggingObservers::new(8 * MIB);

    // A leader steps down if an observer stays in a larger epoch.
    let stray = cluster.controller.connect(PLAINTEXT);
    let mut request = cluster.fetch_request(OBSERVER_COUNT, cluster.log_end());
    request.topics[0].partitions[0].current_leader_epoch += 5;
    cluster.controller.send_request(stray, 17, request.clone());
    cluster.controller.advance(MAX_WAIT * 5);

    cluster.fetch_large_change(0..OBSERVER_COUNT);
    let served = cluster.receive_fetches().len();
    cluster.controller.send_request(stray, 17, request);

    let responses = cluster.receive_fetches();
    assert_eq!(responses.len(), OBSERVER_COUNT - served);
    assert!(responses.iter().all(|(_, partition)| batch_count(partition) == 0));
}

#[test]
fn observers_that_have_disconnected_take_no_room() {
    let mut cluster = LaggingObservers::new(8 * MIB);
    cluster.fetch_large_change(0..OBSERVER_COUNT);
    let served = cluster.receive_fetches().len();
    for conn in &cluster.observers[served..OBSERVER_COUNT - 1] {
        cluster.controller.input(NodeInput::Closed { conn: *conn, by_peer: true });
    }

    cluster.fetch(0, cluster.log_end());
    let responses = cluster.receive_fetches();
    assert!(responses.iter().map(|(observer, _)| *observer).eq([OBSERVER_COUNT - 1]));
}

#[test]
fn a_chunk_of_a_snapshot_that_finds_no_room_in_time_is_small() {
    let mut cluster = LaggingObservers::new(8 * MIB);
    cluster.controller.advance(MAX_WAIT);
    cluster.fetch(0, Offset::ZERO);
    let id = &cluster.receive_fetches()[0].1.snapshot_id;
    let id = OffsetAndEpoch::new(id.end_offset, id.epoch);

    (0..OBSERVER_COUNT).for_each(|observer| cluster.fetch_snapshot(observer, id));
    cluster.controller.run_until_idle();
    let first = cluster.receive_chunks();
    assert!(first.iter().all(|size| *size > MIB / 2), "{first:?}");

    cluster.controller.advance(MAX_WAIT - MILLISECOND);
    assert!(cluster.receive_chunks().is_empty());
    cluster.controller.advance(MILLISECOND);
    let rest = cluster.receive_chunks();
    assert_eq!(first.len() + rest.len(), OBSERVER_COUNT);
    assert_eq!(rest.iter().min(), Some(&(1 << 10)));
}

#[test]
fn cached_records_do_not_wait_for_a_slow_disk() {
    let mut cluster = LaggingObservers::new(8 * MIB);
    cluster.controller.advance(MAX_WAIT);
    cluster.fetch(0, Offset::ZERO);
    let id = &cluster.receive_fetches()[0].1.snapshot_id;
    let id = OffsetAndEpoch::new(id.end_offset, id.epoch);

    (1..=10).for_each(|observer| cluster.fetch_snapshot(observer, id));
    cluster.controller.run_round();
    let request = cluster.fetch_request(0, cluster.large_change_start);
    cluster.controller.input_request(cluster.observers[0], 17, request);
    cluster.controller.run_round();
    assert!(matches!(&cluster.receive_fetches()[..], [(0, it)] if batch_count(it) > 0));

    cluster.controller.advance(MAX_WAIT);
    assert_eq!(cluster.receive_chunks().len(), 10);
}

#[test]
fn a_response_has_the_requested_size_but_at_least_one_batch() {
    let mut cluster = LaggingObservers::new(8 * MIB);
    let start = cluster.log_end();
    for prefix in ["a", "b", "c"] {
        cluster.set_quotas(prefix, 1);
    }

    for (max_bytes, batches) in [(-1, 1), (1, 1), (2500, 2), (i32::MAX, 3)] {
        let request = FetchRequest { max_bytes, ..cluster.fetch_request(0, start) };
        cluster.controller.input_request(cluster.observers[0], 17, request);
        cluster.controller.run_until_idle();
        assert_eq!(batch_count(&cluster.receive_fetches()[0].1), batches, "{max_bytes}");
    }
}
