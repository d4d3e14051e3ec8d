//! A new cluster finalizes `quorate.version` by itself, and an upgraded one leaves that to its
//! operator, so that a rollback works.

use std::time::Duration;

use quorate_controller::{ControllerConfig, Plugins, feature_upgrade};
use quorate_metadata::__private::watermarks;
use quorate_metadata::{Features, MetadataImage};
use quorate_protocol::messages::{
    BrokerRegistrationRequest, Response, UnregisterBrokerRequest, UpdateFeaturesRequest,
};
use quorate_protocol::records::Feature;
use quorate_types::{ErrorCode, Uuid, VersionRange};

use crate::fixtures::*;
use crate::safe_defaults::{existing_cluster, notes};

const SETTLE: Duration = Duration::from_secs(3);
const COMMAND: &str = "quorate features finalize 1 --feature quorate.version";

const STOCK: &[(&str, VersionRange)] = &[];
const OLD_STORE: &[(&str, VersionRange)] = &[(watermarks::FEATURE, watermarks::LEVELS)];
const STORE: &[(&str, VersionRange)] = &[
    (watermarks::FEATURE, watermarks::LEVELS),
    (Features::TABLES, Features::TABLES_LEVELS),
    (Features::VERSION, Features::VERSION_LEVELS),
    (Features::PROGRAM, VersionRange { min: 0, max: 2 }),
];

/// Registers a broker with Kafka's features and these.
fn register(cluster: &mut TestCluster, id: u8, own: &[(&str, VersionRange)]) {
    let of_kafka = Features::supported();
    let of_kafka = of_kafka.iter().map(|(name, levels)| (name.as_str(), *levels));
    let features = of_kafka.chain(own.iter().copied());
    let request = BrokerRegistrationRequest {
        broker_id: id.into(),
        cluster_id: CLUSTER.into(),
        incarnation_id: Uuid::from_bytes([id; 16]),
        features: features.map(|(name, levels)| Feature::new(name, levels)).collect(),
        log_dirs: vec![Uuid::from_bytes([id; 16])],
        ..Default::default()
    };

    let active = cluster.active_controller().unwrap();
    let Some(Response::BrokerRegistration(response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    assert_eq!(response.error_code, ErrorCode::None);
    cluster.run_for(SETTLE);
}

/// Returns the message of a refusal.
pub fn update(cluster: &mut TestCluster, name: &str, level: i16, kind: i8) -> Option<String> {
    let mut update = feature_upgrade(name, level);
    update.upgrade_type = kind;
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };

    let active = cluster.active_controller().unwrap();
    let Some(Response::UpdateFeatures(response)) = cluster.call(active, &request.into()) else {
        panic!("no response");
    };
    response.error_message
}

fn image(cluster: &TestCluster) -> &MetadataImage {
    cluster.image(cluster.active_controller().unwrap()).unwrap()
}

/// The finalized levels of quorate's own features.
fn own_levels(cluster: &TestCluster) -> Vec<(&str, i16)> {
    image(cluster).features().iter().filter(|(name, _)| name.starts_with("quorate.")).collect()
}

fn health(cluster: &mut TestCluster) -> String {
    notes(cluster, cluster.active_controller().unwrap())
}

fn restart_all(cluster: &mut TestCluster, config: ControllerConfig) {
    cluster.set_controller_config(config);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.start_all();
    cluster.run_for(Duration::from_secs(15));
}

fn with_two_program_levels() -> ControllerConfig {
    ControllerConfig::new(Plugins::default().with_program_levels(1..=2))
}

fn new_cluster(config: ControllerConfig) -> TestCluster {
    let mut cluster = TestCluster::formatted(3, 1);
    cluster.set_controller_config(config);
    cluster.start_until_ready();
    cluster.run_for(SETTLE);
    cluster
}

#[test]
fn a_new_cluster_mentions_the_feature_only_once_it_has_a_store() {
    let mut cluster = new_cluster(with_two_program_levels());
    assert!(!format!("{:?}", image(&cluster)).contains(Features::VERSION));
    assert!(update(&mut cluster, Features::VERSION, 1, 1).unwrap().contains("with a store"));

    register(&mut cluster, 77, STORE);
    assert_eq!(own_levels(&cluster), [(Features::PROGRAM, 2), (Features::VERSION, 1)]);
    assert!(!health(&mut cluster).contains("finalize"));

    // Controllers that start again list their levels before they are asked for them.
    restart_all(&mut cluster, with_two_program_levels());
    assert_eq!(update(&mut cluster, Features::PROGRAM, 2, 1), None);
}

#[test]
fn a_new_cluster_with_shards_begins_with_the_level() {
    let mut config = ControllerConfig::default();
    config.shards_enable = true;
    assert_eq!(own_levels(&new_cluster(config)), [(Features::TABLES, 1), (Features::VERSION, 1)]);
}

#[test]
fn a_store_runs_beside_stock_brokers_whichever_registers_first() {
    let mut cluster = new_cluster(ControllerConfig::default());
    register(&mut cluster, 77, STORE);
    register(&mut cluster, 78, STOCK);
    assert_eq!(own_levels(&cluster), [(Features::VERSION, 1)]);

    let mut cluster = new_cluster(with_two_program_levels());
    register(&mut cluster, 78, STOCK);
    register(&mut cluster, 77, STORE);
    assert_eq!(own_levels(&cluster), []);
    assert!(update(&mut cluster, Features::VERSION, 1, 1).unwrap().contains("Broker 78"));

    // The program has data by now, and its operator may still want to roll it back.
    let active = cluster.active_controller().unwrap();
    let response = cluster.call(active, &create_topics_request(&["orders"])).unwrap();
    assert_eq!(first_topic_error(&response), ErrorCode::None);
    let request = UnregisterBrokerRequest { broker_id: 78, ..Default::default() };
    cluster.call(active, &request.into()).unwrap();
    cluster.run_for(SETTLE);
    assert_eq!(own_levels(&cluster), [(Features::VERSION, 1)]);
}

#[test]
fn a_new_store_without_a_common_program_level_says_so_and_finalizes_nothing() {
    let mut cluster = new_cluster(ControllerConfig::default());
    let only_level_2 = (Features::PROGRAM, VersionRange { min: 2, max: 2 });
    register(&mut cluster, 77, &[&STORE[..3], &[only_level_2]].concat());

    assert!(health(&mut cluster).contains("levels 2-2 on fenced broker 77"));
    let refusal = update(&mut cluster, Features::VERSION, 1, 1).unwrap();
    assert!(refusal.contains("broker 77 supports level 2"), "{refusal}");
    assert_eq!(own_levels(&cluster), []);
}

#[test]
fn an_upgraded_store_finalizes_nothing_without_its_operator() {
    let (mut cluster, _) = existing_cluster(1);
    restart_all(&mut cluster, with_two_program_levels());
    register(&mut cluster, 77, OLD_STORE);
    assert!(update(&mut cluster, Features::VERSION, 1, 1).unwrap().contains("Broker 77"));
    assert!(health(&mut cluster).contains("levels 0-0 on fenced broker 77"));

    register(&mut cluster, 77, STORE);
    assert_eq!(own_levels(&cluster), []);
    assert!(health(&mut cluster).contains(COMMAND));
    assert!(update(&mut cluster, Features::PROGRAM, 2, 1).unwrap().contains(COMMAND));

    assert_eq!(update(&mut cluster, Features::VERSION, 1, 1), None);
    assert_eq!(own_levels(&cluster), [(Features::VERSION, 1)]);
    assert!(update(&mut cluster, Features::VERSION, 0, 3).unwrap().contains("be lowered"));
    assert!(health(&mut cluster).contains("`quorate features finalize 2`"));
    assert_eq!(update(&mut cluster, Features::PROGRAM, 2, 1), None);
}

#[test]
fn an_upgraded_cluster_that_enables_shards_gets_only_the_tables() {
    let (mut cluster, _) = existing_cluster(1);
    let mut config = ControllerConfig::default();
    config.shards_enable = true;
    restart_all(&mut cluster, config);

    assert_eq!(own_levels(&cluster), [(Features::TABLES, 1)]);
    assert!(health(&mut cluster).contains(COMMAND));
}
