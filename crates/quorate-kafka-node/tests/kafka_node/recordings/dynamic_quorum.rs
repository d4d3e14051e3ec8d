//! Replays a cluster with three controllers, `kraft.version` 1, and three brokers with two
//! directories each.

use std::time::Duration;

use bytes::Bytes;
use quorate_controller::__private::default_feature_levels;
use quorate_engine::{ReplicatedState as _, TransactionMarker};
use quorate_metadata::{MetadataImage, MetadataStateMachine, MetadataVersion, decode_batch};
use quorate_protocol::batch::split_batches;
use quorate_protocol::records::{UserScramCredentialRecord, VersionedRecord};
use quorate_types::{NodeId, Offset};

use super::recording::{self, Entry};
use super::replay::{Match, Replay, is_quorum_exchange};
use super::setup::{add_controller, map_epoch, spec, voters};
use crate::fixtures::TestCluster;

const RECORDING: &str = include_str!("data/dynamic-quorum.txt");
/// The metadata log of the stock cluster.
const STOCK_LOG: &[u8] =
    include_bytes!("../../../../quorate-controller/tests/data/stock-4.2.0-dynamic.log");
/// Recorded requests between controllers that quorate does not send:
/// - 426, 429: campaigns of controller 3 after controller 2 was killed; the replay stops controller
///   3 meanwhile;
/// - 504: EndQuorumEpoch; the preferred successors have another order.
const NOT_SENT: [usize; 3] = [426, 429, 504];
/// Recorded requests between controllers that get another response:
/// - 16: a fetch during an election; quorate fetches before the election;
/// - 428, 431: the campaign of controller 3 (429) delayed the vote for controller 1.
const DIFFERENT_RESPONSES: [usize; 3] = [16, 428, 431];
/// Registrations after a controlled shutdown. Kafka rejects them until the previous session has
/// expired, and quorate would accept them, so they are not replayed.
const EARLY_REGISTRATIONS: [usize; 4] = [373, 375, 376, 377];
/// The exchange before which the states are compared. The end of the stock log is then 904.
const STATE_COMPARED_AT: usize = 500;
const CONTROLLERS: [(i32, &str); 3] =
    [(1, "MvDxzVmcRsaTz33bUuRU6A"), (2, "07R5amHmR32VDA6jHkGbTA"), (3, "zayyNKkzRSmbJhXeNMXVPg")];
const PORTS: [(u16, i32); 3] = [(29091, 1), (29092, 2), (29093, 3)];

/// The bootstrap record of `--add-scram`, with invalid keys.
fn alice_credential_record() -> VersionedRecord {
    let record = UserScramCredentialRecord {
        name: "alice".to_owned(),
        mechanism: 1,
        salt: "salt".into(),
        stored_key: "stored".into(),
        server_key: "server".into(),
        iterations: 8192,
        unknown_tags: Default::default(),
    };
    VersionedRecord::new(0, record)
}

/// The features of a cluster formatted by Kafka 4.2.
pub fn feature_levels() -> Vec<(String, i16)> {
    let levels = default_feature_levels(MetadataVersion::DEFAULT).into_iter();
    levels.map(|(name, level)| (name.to_owned(), level)).collect()
}

/// A replay with the three controllers started.
fn replay(seed: u64) -> Replay {
    let mut replay = Replay::new(recording::parse(RECORDING), &PORTS);
    replay.cluster = TestCluster::empty_with_seed(seed);
    replay.cluster.run_for(Duration::from_millis(6000));
    replay.cluster.start_recording();
    for (id, dir) in CONTROLLERS {
        let mut spec = spec(id, dir);
        spec.features = feature_levels();
        spec.records = vec![alice_credential_record()];
        spec.initial_voters = Some(voters(&CONTROLLERS, true));
        add_controller(&mut replay, &spec);
        replay.cluster.start(spec.node);
    }
    replay
}

/// Applies an `event` line: starts, stops or kills a process.
fn apply_event(replay: &mut Replay, event: &str) {
    let words: Vec<&str> = event.split(' ').collect();
    let id: i32 = words[1].parse().unwrap();
    match words[0] {
        "silent" => replay.kill_broker(id),
        "start" => replay.cluster.start(NodeId(id)),
        "stop" => {
            let seconds: f64 = words[2].parse().unwrap();
            replay.advance_to((seconds * 1e6) as u64);
            replay.cluster.stop(NodeId(id));
        }
        "kill" => {
            // Controller 3 is stopped too, so that controller 1 wins as in the recording.
            replay.cluster.kill(NodeId(id));
            replay.cluster.kill(NodeId(3));
            let now = replay.cluster.now().0;
            replay.advance_to(now + 3_000_000);
            replay.cluster.start(NodeId(3));
            replay.advance_to(now + 6_000_000);
            assert_eq!(replay.cluster.active_controller(), Some(NodeId(1)));
            map_epoch(replay, 3, 1);
        }
        other => panic!("unknown event {other}"),
    }
}

/// The metadata as text, without random ids.
fn describe_image(image: &MetadataImage) -> Vec<String> {
    let partitions = image.topics().iter().flat_map(|topic| {
        let name = topic.name().clone();
        let line = move |(index, partition)| format!("{name}-{index} {partition:?}");
        topic.partitions().map(line)
    });
    let configs = image.configs().iter();
    let configs = configs.map(|(resource, key, value)| format!("{resource:?} {key}={value}"));
    let quotas = image.client_quotas();
    let quotas = quotas.entities().map(|entity| {
        let limits: Vec<_> = quotas.limits(entity).collect();
        format!("{entity:?} {limits:?}")
    });
    let scram = image.scram().iter();
    let scram = scram.map(|(mechanism, user, _)| format!("{mechanism:?} {user}"));
    let producers = [format!("{:?}", image.producer_ids().next)];
    let features = image.features().iter().map(|feature| format!("{feature:?}"));
    let brokers = image.brokers().map(|broker| {
        let fenced = broker.fenced;
        let shutdown = broker.in_controlled_shutdown;
        format!("{} {fenced} {shutdown} {:?}", broker.id, broker.directories)
    });
    let all = partitions.chain(configs).chain(quotas).chain(scram);
    all.chain(producers).chain(features).chain(brokers).collect()
}

/// The metadata of the stock cluster up to that offset.
fn stock_image(end: i64) -> MetadataImage {
    let mut image = MetadataImage::default();
    for view in split_batches(Bytes::from_static(STOCK_LOG)) {
        let batch = decode_batch(&view.unwrap()).unwrap();
        for (offset, record) in (batch.base.0..end).zip(batch.records) {
            if MetadataStateMachine::transaction_marker(&record) == TransactionMarker::None {
                MetadataStateMachine::apply(&mut image, &record, Offset(offset)).unwrap();
            }
        }
    }
    image
}

#[test]
fn responses_and_state_equal_those_of_a_recorded_dynamic_quorum() {
    let mut replay = Replay::with_first_leader(replay, 7_700_000, NodeId(2));
    while let Some(entry) = replay.next() {
        match entry {
            Entry::Placement(partitions) => replay.add_recorded_placement(partitions),
            Entry::Event(event) => apply_event(&mut replay, &event),
            Entry::Unrecorded(exchange) => replay.send_unrecorded(&exchange),
            Entry::Exchange(exchange) if is_quorum_exchange(&exchange, &[1, 2, 3]) => {}
            Entry::Exchange(exchange) if EARLY_REGISTRATIONS.contains(&exchange.number) => {}
            Entry::Exchange(exchange) => {
                if replay.recorded_value_map.quorum_epochs.is_empty()
                    && exchange.recorded_at_micros > 7_700_000
                {
                    replay.advance_to(exchange.recorded_at_micros);
                    map_epoch(&mut replay, 1, 2);
                }
                if exchange.number == STATE_COMPARED_AT {
                    let ours = describe_image(replay.cluster.image(NodeId(1)).unwrap());
                    let stock = describe_image(&stock_image(904));
                    let only = |here: &[String], there: &[String]| {
                        let missing = |line: &&String| !there.contains(line);
                        here.iter().filter(missing).cloned().collect::<Vec<_>>()
                    };
                    let differ = (only(&ours, &stock), only(&stock, &ours));
                    assert_eq!(differ, (Vec::new(), Vec::new()), "ours, stock");
                }
                replay.send_and_compare(&exchange);
            }
        }
    }
    let counts = [Match::Exact, Match::Translated, Match::Different].map(|of| replay.count(of));
    let differences = replay.differences.join("\n");
    assert!(differences.is_empty(), "{counts:?}\n{differences}");
    // The number of equal responses: without a translation, and with one.
    assert_eq!(counts, [69, 74, 0]);
    let (not_sent, different_responses) = replay.unmatched_exchanges(&[1, 2, 3]);
    assert_eq!(not_sent, NOT_SENT);
    assert_eq!(different_responses, DIFFERENT_RESPONSES);
}
