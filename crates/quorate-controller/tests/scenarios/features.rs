//! UpdateFeatures and AllocateProducerIds.

use quorate_controller::__private::bootstrap_records;
use quorate_controller::{ControllerConfig, Plugins, QuorumController};
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{Features, MetadataVersion};
use quorate_protocol::messages::create_topics::CreatableTopicConfig;
use quorate_protocol::messages::update_features::FeatureUpdateKey;
use quorate_protocol::messages::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse, ControllerRegistrationRequest,
    ControllerRegistrationResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use quorate_protocol::records::Feature;
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{ErrorCode, NodeId};

use crate::cluster::{TestController, placed_topic};

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

fn update_features(
    cluster: &mut TestController,
    updates: &[(&str, i16, i8)],
) -> UpdateFeaturesResponse {
    let update = |(feature, level, upgrade_type): &(&str, i16, i8)| FeatureUpdateKey {
        feature: (*feature).into(),
        max_version_level: *level,
        upgrade_type: *upgrade_type,
        ..Default::default()
    };
    cluster.send_request(UpdateFeaturesRequest {
        feature_updates: updates.iter().map(update).collect(),
        ..Default::default()
    })
}

fn update_feature(
    cluster: &mut TestController,
    feature: &str,
    level: i16,
    upgrade_type: i8,
) -> ErrorCode {
    update_features(cluster, &[(feature, level, upgrade_type)]).error_code
}

#[test]
fn invalid_levels_and_upgrade_types_are_rejected() {
    const MV: &str = "metadata.version";
    let mut cluster = TestController::at_metadata_version(22);
    cluster.start_brokers(1);
    let cluster = &mut cluster;

    let bad = ErrorCode::InvalidUpdateVersion;
    let steps = [
        (MV, 34, UPGRADE, bad),
        (MV, 6, UNSAFE_DOWNGRADE, bad),
        (MV, -1, UNSAFE_DOWNGRADE, bad),
        (MV, 25, SAFE_DOWNGRADE, bad),
        (MV, 25, 0, bad),
        (MV, 25, 4, bad),
        (MV, 25, UPGRADE, NoError),
        (MV, 25, SAFE_DOWNGRADE, NoError),
        (MV, 24, UPGRADE, bad),
        (MV, 24, SAFE_DOWNGRADE, NoError),
        // Records changed at 23.
        (MV, 22, SAFE_DOWNGRADE, bad),
        (MV, 22, UNSAFE_DOWNGRADE, bad),
        ("no.such", 1, UPGRADE, bad),
        ("kraft.version", 1, UPGRADE, bad),
        ("transaction.version", 3, UPGRADE, bad),
        ("transaction.version", 2, UPGRADE, NoError),
        ("transaction.version", 0, SAFE_DOWNGRADE, NoError),
    ];

    for (feature, level, upgrade_type, expected) in steps {
        let end = cluster.node.end();
        assert_eq!(
            update_feature(cluster, feature, level, upgrade_type),
            expected,
            "{feature} to {level}"
        );
        assert_eq!(cluster.node.end() != end, expected.is_none(), "{feature} to {level}");
    }

    assert_eq!(cluster.image().features().metadata_version().level(), 24);
    assert_eq!(cluster.image().features().level("transaction.version"), 0);
}

#[test]
fn elr_can_be_enabled_together_with_its_metadata_version() {
    const ELR: &str = "eligible.leader.replicas.version";
    let mut cluster = TestController::at_metadata_version(22);
    assert_eq!(update_feature(&mut cluster, ELR, 1, UPGRADE), ErrorCode::InvalidUpdateVersion);
    assert_eq!(cluster.alter_configs((4, ""), &[(0, "min.insync.replicas", Some("2"))]), NoError);
    let both = [(ELR, 1, UPGRADE), ("metadata.version", 23, UPGRADE)];
    assert_eq!(update_features(&mut cluster, &both).error_code, NoError);
    assert!(cluster.image().features().is_elr_enabled());
}

#[test]
fn enabling_elr_sets_min_insync_replicas_for_the_cluster() {
    let mut cluster = TestController::with_config(|config| {
        config.bootstrap_records = Some(bootstrap_records(MetadataVersion(25)));
        config.static_configs.insert("min.insync.replicas".to_owned(), "2".to_owned());
    });
    cluster.start_brokers(2);
    let changes = [(0, "min.insync.replicas", Some("2"))];
    assert_eq!(cluster.alter_configs((4, "1"), &changes), NoError);
    let records = cluster.record_names_written_by(|cluster| {
        let level = update_feature(cluster, "eligible.leader.replicas.version", 1, UPGRADE);
        assert_eq!(level, NoError);
    });
    assert_eq!(records, ["ConfigRecord", "ConfigRecord", "FeatureLevelRecord"]);
    let broker = quorate_metadata::ConfigResource::new(quorate_metadata::ConfigKind::BROKER, "1");
    assert_eq!(cluster.image().configs().get(&broker, "min.insync.replicas"), None);
    assert_eq!(cluster.image().configs().cluster_config("min.insync.replicas"), Some("2"));
}

#[test]
fn disabling_elr_moves_the_elr_of_leaderless_partitions_to_the_isr() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    for broker in [3, 2, 1] {
        cluster.fence_broker(broker);
    }
    assert_eq!(cluster.partition_state("t"), "- [] elr [1,2] last [1]");
    let records = cluster.record_names_written_by(|cluster| {
        let level = update_feature(cluster, "eligible.leader.replicas.version", 0, SAFE_DOWNGRADE);
        assert_eq!(level, NoError);
    });
    assert_eq!(records, ["PartitionChangeRecord", "FeatureLevelRecord"]);
    assert_eq!(cluster.partition_state("t"), "- [1,2]");
    cluster.unfence_broker(3);
    assert_eq!(cluster.partition_state("t"), "- [1,2]");
    // Members that are not back yet must catch up first.
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "2 [2]");
}

#[test]
fn one_invalid_level_rejects_all() {
    let mut cluster = TestController::at_metadata_version(25);
    let updates = [("metadata.version", 26, UPGRADE), ("group.version", 9, UPGRADE)];
    let response = update_features(&mut cluster, &updates);
    assert_eq!(response.error_code, ErrorCode::InvalidUpdateVersion);
    assert!(response.error_message.is_some_and(|message| message.contains("group.version")));
    assert_eq!(cluster.image().features().metadata_version().level(), 25);
}

#[test]
fn the_last_update_of_a_feature_counts() {
    let mut cluster = TestController::at_metadata_version(25);
    let updates = [("metadata.version", 99, UPGRADE), ("metadata.version", 26, UPGRADE)];
    assert_eq!(update_features(&mut cluster, &updates).error_code, NoError);
    assert_eq!(cluster.image().features().metadata_version().level(), 26);
}

#[test]
fn request_version_0_cannot_downgrade() {
    let mut cluster = TestController::at_metadata_version(25);
    let request = UpdateFeaturesRequest {
        feature_updates: vec![FeatureUpdateKey {
            feature: "metadata.version".into(),
            max_version_level: 24,
            allow_downgrade: true,
            ..Default::default()
        }],
        ..Default::default()
    };
    let response: UpdateFeaturesResponse =
        cluster.with_request_version(0, |cluster| cluster.send_request(request));
    assert_eq!(response.error_code, ErrorCode::InvalidUpdateVersion);
}

#[test]
fn results_are_listed_up_to_request_version_1() {
    let mut cluster = TestController::at_metadata_version(25);
    let updates = [("metadata.version", 26, UPGRADE)];
    assert!(update_features(&mut cluster, &updates).results.is_empty());
    let updates = [("metadata.version", 27, UPGRADE)];
    let response = cluster.with_request_version(1, |cluster| update_features(cluster, &updates));
    assert_eq!(response.results.len(), 1);
}

#[test]
fn all_brokers_and_voters_must_support_a_level() {
    let mut cluster = TestController::with_config(|config| {
        config.bootstrap_records = Some(bootstrap_records(MetadataVersion(25)));
    });
    cluster.node.log_mut().other_voters = Some(vec![NodeId(101)]);
    let bad = ErrorCode::InvalidUpdateVersion;
    // The other controller has not registered yet.
    assert_eq!(update_feature(&mut cluster, "metadata.version", 26, UPGRADE), bad);
    let features = cluster.registration_request(1).features;
    let feature = |max| {
        let features = features.iter().map(|feature| {
            quorate_protocol::messages::controller_registration::Feature {
                name: feature.name.clone(),
                min_supported_version: feature.min_supported_version,
                max_supported_version: feature.max_supported_version.min(max),
                ..Default::default()
            }
        });
        ControllerRegistrationRequest {
            controller_id: 101,
            features: features.collect(),
            ..Default::default()
        }
    };
    let _: ControllerRegistrationResponse = cluster.send_request(feature(25));
    assert_eq!(update_feature(&mut cluster, "metadata.version", 26, UPGRADE), bad);
    let _: ControllerRegistrationResponse = cluster.send_request(feature(29));
    assert_eq!(update_feature(&mut cluster, "metadata.version", 26, UPGRADE), NoError);
    let mut broker = cluster.registration_request(1);
    for feature in &mut broker.features {
        feature.max_supported_version = feature.max_supported_version.min(26);
    }
    assert_eq!(cluster.send_registration(&broker).error_code, NoError);
    assert_eq!(update_feature(&mut cluster, "metadata.version", 27, UPGRADE), bad);
}

fn support_tables(config: &mut ControllerConfig) {
    config.supported_features.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);
}

fn cluster_that_supports_tables(version: MetadataVersion) -> TestController {
    TestController::with_config(|config| {
        config.bootstrap_records = Some(bootstrap_records(version));
        support_tables(config);
    })
}

/// The reason why a single-owner topic is refused, if it is.
fn tables_refusal(cluster: &mut TestController) -> Option<String> {
    let mut topic = placed_topic("shards", 1, 1);
    topic.configs.push(CreatableTopicConfig {
        name: SINGLE_OWNER_CONFIG.to_owned(),
        value: Some("true".to_owned()),
        ..Default::default()
    });
    let result = cluster.create_topic(topic);
    result.error_message.filter(|_| !result.error_code.is_none())
}

#[test]
fn tables_need_a_manager_and_the_support_of_all_nodes() {
    let bad = ErrorCode::InvalidUpdateVersion;
    assert_eq!(update_feature(&mut TestController::new(), Features::TABLES, 1, UPGRADE), bad);

    // The other controllers have not registered, also if the same request lets them.
    let mut old = cluster_that_supports_tables(MetadataVersion::V3_6_IV2);
    let both = [(Features::TABLES, 1, UPGRADE), (MetadataVersion::FEATURE, 29, UPGRADE)];
    assert_eq!(update_features(&mut old, &both).error_code, bad);
    assert!(tables_refusal(&mut old).unwrap().contains("upgrade it first"));

    let mut cluster = TestController::new();
    let mut config = ControllerConfig::default();
    support_tables(&mut config);
    cluster.node.log_mut().other_voters = Some(vec![NodeId(101)]);
    cluster.node.fail_over_to(QuorumController::new(crate::cluster::CLUSTER_ID, config));
    assert!(tables_refusal(&mut cluster).unwrap().contains("not finalized yet"));

    cluster.register_broker(1);
    assert_eq!(update_feature(&mut cluster, Features::TABLES, 1, UPGRADE), bad);
    let refusal = tables_refusal(&mut cluster).unwrap();
    assert!(refusal.contains("Broker 1 does not support this feature"), "{refusal}");
}

#[test]
fn finalized_tables_cannot_be_lowered_and_keep_out_stock_controllers() {
    let mut cluster = cluster_that_supports_tables(MetadataVersion::DEFAULT);
    assert_eq!(update_feature(&mut cluster, Features::TABLES, 1, UPGRADE), NoError);
    for upgrade_type in [UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE] {
        let error = update_feature(&mut cluster, Features::TABLES, 0, upgrade_type);
        assert_eq!(error, ErrorCode::InvalidUpdateVersion);
    }
    assert_eq!(tables_refusal(&mut cluster), None);

    let mut request = ControllerRegistrationRequest { controller_id: 101, ..Default::default() };
    let response: ControllerRegistrationResponse = cluster.send_request(request.clone());
    assert_eq!(response.error_code, ErrorCode::UnsupportedVersion);
    request.features.push(Feature::new(Features::TABLES, Features::TABLES_LEVELS));
    let response: ControllerRegistrationResponse = cluster.send_request(request);
    assert_eq!(response.error_code, NoError);
}

#[test]
fn kraft_version_is_removed_from_a_request() {
    let key = |feature: &str| FeatureUpdateKey { feature: feature.into(), ..Default::default() };
    let mut request = UpdateFeaturesRequest {
        feature_updates: ["group.version", "kraft.version", "share.version"].map(key).to_vec(),
        ..Default::default()
    };
    let taken = quorate_controller::__private::take_kraft_version_update(&mut request);
    assert_eq!(taken, Some(key("kraft.version")));
    assert_eq!(request.feature_updates, [key("group.version"), key("share.version")]);
    assert_eq!(quorate_controller::__private::take_kraft_version_update(&mut request), None);
}

#[test]
fn producer_ids_are_allocated_in_blocks_of_a_thousand() {
    let mut cluster = TestController::with_brokers(1);
    let request = AllocateProducerIdsRequest {
        broker_id: 1,
        broker_epoch: cluster.broker_epoch(1),
        ..Default::default()
    };
    for start in [0, 1000, 2000] {
        let response: AllocateProducerIdsResponse = cluster.send_request(request.clone());
        assert_eq!(
            (response.error_code, response.producer_id_start, response.producer_id_len),
            (NoError, start, 1000)
        );
    }
    assert_eq!(cluster.image().producer_ids().next, Some(3000));
    let stale = AllocateProducerIdsRequest { broker_epoch: 0, ..request };
    let response: AllocateProducerIdsResponse = cluster.send_request(stale);
    assert_eq!(response.error_code, ErrorCode::StaleBrokerEpoch);
}

/// The features of a node with tables, whose program supports the levels 1 to `max`.
fn program_features(max: i16) -> Vec<Feature> {
    let ranges = program_config(max).feature_ranges();
    ranges.iter().map(|(name, levels)| Feature::new(name, *levels)).collect()
}

fn program_config(max: i16) -> ControllerConfig {
    let mut config = ControllerConfig::new(Plugins::default().with_program_levels(1..=max));
    config.shards_enable = true;
    config
}

fn register_controller(
    cluster: &mut TestController,
    controller_id: i32,
    features: Vec<Feature>,
) -> ErrorCode {
    let request = ControllerRegistrationRequest { controller_id, features, ..Default::default() };
    cluster.send_request::<ControllerRegistrationResponse>(request).error_code
}

fn register_program_broker(cluster: &mut TestController, id: i32, max: i16) -> ErrorCode {
    let mut request = cluster.registration_request(id);
    request.features = program_features(max);
    cluster.send_registration(&request).error_code
}

/// The active controller supports the program levels up to 4, and controller 101 up to 2.
fn cluster_at_program_level_2() -> TestController {
    let mut cluster = TestController::new();
    register_controller(&mut cluster, 101, program_features(2));
    cluster.node.log_mut().other_voters = Some(vec![NodeId(101)]);
    cluster.node.fail_over_to(QuorumController::new(crate::cluster::CLUSTER_ID, program_config(4)));
    cluster.advance_time(1000);
    assert_eq!(cluster.image().program_level(), 2, "the highest level that all nodes support");
    cluster
}

#[test]
fn the_program_level_rises_only_if_all_nodes_in_service_support_it() {
    let mut cluster = cluster_at_program_level_2();
    let can_upgrade =
        |cluster: &mut _| update_feature(cluster, Features::PROGRAM, 3, UPGRADE).is_none();
    assert!(!can_upgrade(&mut cluster));

    // A broker still counts if a controller with its id has left the voters.
    cluster.node.log_mut().other_voters = Some(Vec::new());
    assert_eq!(register_program_broker(&mut cluster, 101, 2), NoError);
    assert!(!can_upgrade(&mut cluster));

    cluster.unregister_broker(101);
    cluster.node.log_mut().other_voters = Some(vec![NodeId(102)]);
    assert!(!can_upgrade(&mut cluster));

    // The registration of the active controller may stem from its previous process.
    register_controller(&mut cluster, 3000, program_features(2));
    register_controller(&mut cluster, 102, program_features(3));
    assert!(can_upgrade(&mut cluster));
}

#[test]
fn the_program_level_needs_tables_never_falls_and_keeps_out_older_nodes() {
    let bad = ErrorCode::InvalidUpdateVersion;
    let without_tables = [(Features::TABLES, 0, UPGRADE), (Features::PROGRAM, 1, UPGRADE)];
    let message = update_features(&mut TestController::new(), &without_tables).error_message;
    assert!(message.unwrap().contains("Only a cluster with a manager"));

    let mut cluster = cluster_at_program_level_2();
    register_controller(&mut cluster, 101, program_features(9));
    for (level, upgrade_type, expected) in [
        (1, UNSAFE_DOWNGRADE, bad),
        (2, SAFE_DOWNGRADE, NoError),
        (3, SAFE_DOWNGRADE, bad),
        (5, UPGRADE, bad),
        (4, UPGRADE, NoError),
    ] {
        let code = update_feature(&mut cluster, Features::PROGRAM, level, upgrade_type);
        assert_eq!(code, expected, "level {level}");
    }

    for (max, expected) in [(3, ErrorCode::UnsupportedVersion), (4, NoError)] {
        assert_eq!(register_program_broker(&mut cluster, 1, max), expected);
        assert_eq!(register_controller(&mut cluster, 102, program_features(max)), expected);
    }
}

#[test]
fn only_enabling_elr_needs_a_newer_metadata_version_and_unknown_features_are_rejected() {
    let mut cluster = cluster_that_supports_tables(MetadataVersion::V3_6_IV2);

    // Controllers cannot register at this version, so the levels of other voters do not count.
    cluster.node.log_mut().other_voters = Some(vec![NodeId(101)]);
    for (feature, level, is_valid) in [
        (Features::ELR, 0, true),
        (Features::ELR, 1, false),
        (Features::TABLES, 0, true),
        ("group.version", 1, true),
        ("no.such.version", 0, false),
    ] {
        let code = update_feature(&mut cluster, feature, level, UPGRADE);
        assert_eq!(code.is_none(), is_valid, "{feature} at {level}");
    }
}

#[test]
fn enabling_elr_keeps_the_clusters_minimum_and_other_configurations() {
    let mut cluster = TestController::without_elr(1);
    let records = cluster.record_names_written_by(|cluster| {
        cluster.alter_configs((4, ""), &[(0, "min.insync.replicas", Some("2"))]);
        cluster.alter_configs((4, "1"), &[(0, "num.io.threads", Some("9"))]);
        assert_eq!(update_feature(cluster, Features::ELR, 1, UPGRADE), NoError);
    });
    assert_eq!(records.len(), 3, "one record for each request: {records:?}");
}

#[test]
fn tables_ignore_an_observer_and_the_previous_process_of_the_active_controller() {
    let mut cluster = TestController::new();
    for id in [0, 3000] {
        assert_eq!(register_controller(&mut cluster, id, Vec::new()), NoError);
    }
    cluster.node.fail_over_to(QuorumController::new(crate::cluster::CLUSTER_ID, program_config(1)));

    cluster.advance_time(2000);
    assert!(cluster.image().features().has_tables());
    assert_eq!(cluster.image().features().level(Features::PROGRAM), 0, "level 1 needs no record");

    let mut features = program_features(1);
    let tables = features.iter_mut().find(|feature| feature.name == Features::TABLES);
    tables.unwrap().max_supported_version = 0;
    assert_eq!(register_controller(&mut cluster, 0, features), ErrorCode::UnsupportedVersion);
}

#[test]
fn elr_is_enabled_only_with_a_chosen_minimum_that_lowers_no_broker() {
    let mut cluster = TestController::without_elr(1);
    let set = |cluster: &mut TestController, broker, value| {
        let error = cluster.alter_configs((4, broker), &[(0, "min.insync.replicas", Some(value))]);
        assert_eq!(error, ErrorCode::None);
    };
    let enable = |cluster: &mut TestController| {
        update_features(cluster, &[("eligible.leader.replicas.version", 1, UPGRADE)])
    };

    let end = cluster.node.end();
    assert!(enable(&mut cluster).error_message.unwrap().contains("min.insync.replicas=2"));
    assert_eq!(cluster.node.end(), end);

    set(&mut cluster, "1", "2");
    set(&mut cluster, "", "1");
    assert!(enable(&mut cluster).error_message.unwrap().contains("of broker 1 from 2 to 1"));

    set(&mut cluster, "", "2");
    assert_eq!(enable(&mut cluster).error_code, ErrorCode::None);
}
