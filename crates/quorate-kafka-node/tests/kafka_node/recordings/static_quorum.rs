//! Replays a cluster with three static voters, SASL and ACLs that is formatted by Kafka 4.0 and
//! upgraded to 4.2. Then one controller moves to another port, and a fourth joins.

use std::time::Duration;

use quorate_metadata::ConfigKind;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_node::io::Address;
use quorate_protocol::messages::IncrementalAlterConfigsRequest;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_types::NodeId;

use super::recording::{self, Entry};
use super::replay::{Match, Replay, is_quorum_exchange};
use super::setup::{add_controller, map_epoch, spec, voters};
use crate::fixtures::TestCluster;

const RECORDING: &str = include_str!("data/static-quorum.txt");
const CONTROLLERS: [(i32, &str); 3] =
    [(1, "sYXBK4BBUy0eaH0AfO_ANg"), (2, "lgMYX6PTrW0O_02sIX6Dqw"), (3, "E3nFNTkezkamDQ8MdXF8Rw")];
/// The exchange that upgrades the features to those of 4.2.
const ELR_ENABLED_AT: usize = 171;
/// The controller that joins.
const JOINING_CONTROLLER: (i32, &str) = (7, "1Xe5CGczspBzjbYnWJDTzw");
/// Recorded requests between controllers that quorate does not send:
/// - 16, 17: the first election had two candidates;
/// - 29: the registration of the active controller, which quorate does not send over a connection;
/// - 192: a fetch after the restart without a high watermark; quorate has one from its snapshot.
const NOT_SENT: [usize; 4] = [16, 17, 29, 192];
/// Recorded requests between controllers that get another response:
/// - 28: ApiVersions before the registration (29);
/// - 181: a pre-vote after the leader has resigned, which quorate grants at once;
/// - 183: a vote of the stopped leader, whose process has already ended.
const DIFFERENT_RESPONSES: [usize; 3] = [28, 181, 183];
const PORTS: [(u16, i32); 5] = [(29091, 1), (29092, 2), (29093, 3), (29191, 1), (29097, 7)];

/// The features of a cluster formatted by Kafka 4.0.
pub fn feature_levels() -> Vec<(String, i16)> {
    let levels = [("metadata.version", 25), ("group.version", 1), ("transaction.version", 2)];
    levels.map(|(name, level)| (name.to_owned(), level)).to_vec()
}

/// A replay with the three controllers started.
fn replay(seed: u64) -> Replay {
    let mut replay = Replay::new(recording::parse(RECORDING), &PORTS);
    replay.cluster = TestCluster::empty_with_seed(seed);
    replay.cluster.run_for(Duration::from_millis(4900));
    replay.cluster.start_recording();
    let super_users = ["User:admin", "User:ANONYMOUS"].map(|user| user.parse().unwrap());
    replay.has_frequent_snapshots = true;
    replay.authorizer = Some(AuthorizerConfig::new(super_users));
    for (id, dir) in CONTROLLERS {
        let mut spec = spec(id, dir);
        spec.features = feature_levels();
        add_controller(&mut replay, &spec);
        replay.cluster.config(spec.node).static_voters = Some(voters(&CONTROLLERS, false));
        replay.cluster.start(spec.node);
    }
    replay
}

/// Stores the minimum ISR that Kafka chooses by itself when ELR is enabled.
fn choose_min_isr(cluster: &mut TestCluster) {
    let resources = vec![AlterConfigsResource {
        resource_type: ConfigKind::BROKER.0,
        configs: vec![AlterableConfig::set_or_delete("min.insync.replicas", Some("1".into()))],
        ..Default::default()
    }];
    let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
    let active = cluster.active_controller().unwrap();
    cluster.call(active, &request.into()).unwrap();
}

/// Applies an `event` line: stops, moves or adds a controller.
fn apply_event(replay: &mut Replay, event: &str) {
    let words: Vec<&str> = event.split(' ').collect();
    match words[0] {
        "stop" => {
            let seconds: f64 = words[2].parse().unwrap();
            replay.advance_to((seconds * 1e6) as u64);
            replay.cluster.stop(NodeId(1));
            replay.advance_to(((seconds + 1.0) * 1e6) as u64);
            assert_eq!(replay.cluster.active_controller(), Some(NodeId(2)));
            map_epoch(replay, 2, 2);
        }
        "move" => {
            replay.cluster.set_address(NodeId(1), Address::new("localhost", 29191));
            replay.cluster.start(NodeId(1));
        }
        "join" => {
            let (id, dir) = JOINING_CONTROLLER;
            let mut spec = spec(id, dir);
            spec.features = feature_levels();
            add_controller(replay, &spec);
            replay.cluster.config(spec.node).auto_join = true;
            replay.cluster.start(spec.node);
        }
        other => panic!("unknown event {other}"),
    }
}

#[test]
fn responses_equal_those_of_a_recorded_quorum_with_static_voters() {
    let mut replay = Replay::with_first_leader(replay, 6_800_000, NodeId(1));
    while let Some(entry) = replay.next() {
        match entry {
            Entry::Placement(partitions) => replay.add_recorded_placement(partitions),
            Entry::Event(event) if event == "end" => break,
            Entry::Event(event) => apply_event(&mut replay, &event),
            Entry::Unrecorded(exchange) => replay.send_unrecorded(&exchange),
            Entry::Exchange(exchange) if is_quorum_exchange(&exchange, &[1, 2, 3, 7]) => {}
            Entry::Exchange(exchange) => {
                if replay.recorded_value_map.quorum_epochs.is_empty()
                    && exchange.recorded_at_micros > 6_800_000
                {
                    replay.advance_to(exchange.recorded_at_micros);
                    map_epoch(&mut replay, 1, 1);
                }
                if exchange.number == ELR_ENABLED_AT {
                    replay.advance_to(exchange.recorded_at_micros);
                    choose_min_isr(&mut replay.cluster);
                }
                replay.send_and_compare(&exchange);
            }
        }
    }
    let counts = [Match::Exact, Match::Translated, Match::Different].map(|of| replay.count(of));
    let differences = replay.differences.join("\n");
    assert!(differences.is_empty(), "{counts:?}\n{differences}");
    // The number of equal responses: without a translation, and with one.
    assert_eq!(counts, [33, 37, 0]);
    let (not_sent, different_responses) = replay.unmatched_exchanges(&[1, 2, 3, 7]);
    assert_eq!(not_sent, NOT_SENT);
    assert_eq!(different_responses, DIFFERENT_RESPONSES);
}
