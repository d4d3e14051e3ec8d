//! The labels, the weight and the mark that an operator has set win over everything that a broker
//! or worker does.

use quorate_controller::records::feature_level_record;
use quorate_metadata::Features;
use quorate_metadata::balancing::{
    BrokerMark, LABELS_CONFIG, MARK_CONFIG, WEIGHT_CONFIG, broker_resource, format_labels,
};
use quorate_protocol::extensions::{BrokerLabels, Extension, ShardReports, WorkerRegistration};
use quorate_protocol::messages::BrokerRegistrationRequest;
use quorate_protocol::records::Feature;
use quorate_types::{ErrorCode, NodeId};

use crate::cluster::{TestController, assigned_topic, placed_topic};
use crate::marks::set_broker_config;

const FIXED_ID: i32 = 7;
const DRAWN_ID: i32 = (1 << 30) + 7;
const HOUR_MS: u64 = 3_600_000;

pub fn cluster_with_shards() -> TestController {
    TestController::with_config(|config| {
        config.shards_enable = true;
        config.max_idle_interval = None;
        config.bootstrap_records.as_mut().unwrap().push(feature_level_record(Features::TABLES, 1));
    })
}

/// The registration of a new process of a worker.
fn worker(
    cluster: &mut TestController,
    id: i32,
    worker: WorkerRegistration,
) -> BrokerRegistrationRequest {
    let mut request = cluster.registration_request(id);
    request.features.push(Feature::new(Features::TABLES, Features::TABLES_LEVELS));
    request.log_dirs.clear();
    worker.add_to(&mut request.unknown_tags);
    request
}

fn register(cluster: &mut TestController, mut request: BrokerRegistrationRequest, labels: &str) {
    if !labels.is_empty() {
        BrokerLabels { labels: Some(labels.into()), weight: 900, ..Default::default() }
            .add_to(&mut request.unknown_tags);
    }
    assert_eq!(cluster.send_registration(&request).error_code, ErrorCode::None);
}

pub fn register_ephemeral(cluster: &mut TestController, id: i32) {
    let request =
        worker(cluster, id, WorkerRegistration { is_ephemeral: true, ..Default::default() });
    register(cluster, request, "tier=trusted,zone=a");
}

fn leave(cluster: &mut TestController, id: i32) {
    let mut request = cluster.heartbeat_request(id);
    request.want_shut_down = true;
    ShardReports::default().add_to(&mut request.unknown_tags);
    assert!(cluster.send_heartbeat(request).should_shut_down);
    assert!(cluster.image().broker(NodeId(id)).is_none());
}

fn distrust(cluster: &mut TestController, id: i32) {
    for (key, value) in
        [(LABELS_CONFIG, "tier=untrusted"), (WEIGHT_CONFIG, "1"), (MARK_CONFIG, "drain")]
    {
        assert_eq!(set_broker_config(cluster, &id.to_string(), key, Some(value)), ErrorCode::None);
    }
}

fn settings(cluster: &TestController, id: i32) -> (String, u32, Option<BrokerMark>) {
    let settings = cluster.image().broker_settings(NodeId(id));
    (format_labels(&settings.labels), settings.weight, settings.mark)
}

#[track_caller]
fn assert_distrusted(cluster: &TestController, id: i32) {
    assert_eq!(settings(cluster, id), ("tier=untrusted,zone=a".into(), 1, Some(BrokerMark::Drain)));
}

fn config_count(cluster: &TestController, id: i32) -> usize {
    cluster.image().configs().entries(&broker_resource(NodeId(id))).count()
}

/// Lets hours pass without the periodic tasks in between, which would take long.
fn skip_hours(cluster: &mut TestController, hours: u64) {
    cluster.advance_time(2000);
    cluster.node.stall(std::time::Duration::from_millis(hours * HOUR_MS));
    cluster.advance_time(2000);
}

#[test]
fn no_registration_replaces_what_an_operator_has_set() {
    let mut broker_cluster = TestController::new();
    let broker = broker_cluster.registration_request(FIXED_ID);
    let mut worker_cluster = cluster_with_shards();
    let worker = worker(&mut worker_cluster, FIXED_ID, WorkerRegistration::default());

    for (mut cluster, mut request) in [(broker_cluster, broker), (worker_cluster, worker)] {
        register(&mut cluster, request.clone(), "zone=b");
        distrust(&mut cluster, FIXED_ID);
        register(&mut cluster, request.clone(), "tier=trusted,zone=a");
        assert_distrusted(&cluster, FIXED_ID);

        cluster.advance_time(10_000);
        request.incarnation_id = cluster.registration_request(FIXED_ID).incarnation_id;
        register(&mut cluster, request, "tier=trusted,zone=a");
        assert_distrusted(&cluster, FIXED_ID);
    }
}

#[test]
fn own_labels_and_weight_return_without_those_of_an_operator_and_end_with_their_registration() {
    let mut cluster = TestController::new();
    let request = cluster.registration_request(FIXED_ID);
    register(&mut cluster, request.clone(), "tier=trusted");
    distrust(&mut cluster, FIXED_ID);
    for key in [LABELS_CONFIG, WEIGHT_CONFIG, MARK_CONFIG] {
        set_broker_config(&mut cluster, &FIXED_ID.to_string(), key, None);
    }
    assert_eq!(settings(&cluster, FIXED_ID), ("tier=trusted".into(), 900, None));

    register(&mut cluster, request, "");
    assert_eq!(settings(&cluster, FIXED_ID), (String::new(), 100, None));
}

#[test]
fn a_fixed_id_keeps_its_settings_although_it_claims_to_be_drawn_and_stays_away() {
    let mut cluster = cluster_with_shards();
    register_ephemeral(&mut cluster, FIXED_ID);
    distrust(&mut cluster, FIXED_ID);

    leave(&mut cluster, FIXED_ID);
    skip_hours(&mut cluster, 1000);
    register_ephemeral(&mut cluster, FIXED_ID);
    assert_distrusted(&cluster, FIXED_ID);
}

#[test]
fn a_worker_that_was_cut_off_returns_with_its_settings() {
    let mut cluster = cluster_with_shards();
    register_ephemeral(&mut cluster, DRAWN_ID);
    distrust(&mut cluster, DRAWN_ID);

    // Each absence counts by itself.
    for _ in 0..2 {
        cluster.advance_time(75_000);
        assert!(cluster.image().broker(NodeId(DRAWN_ID)).is_none());
        cluster.node.fail_over();
        skip_hours(&mut cluster, 23);

        register_ephemeral(&mut cluster, DRAWN_ID);
        assert_distrusted(&cluster, DRAWN_ID);
    }
}

#[test]
fn the_settings_of_a_drawn_id_are_removed_after_a_day_whatever_failovers_there_are() {
    let mut cluster = cluster_with_shards();
    register_ephemeral(&mut cluster, DRAWN_ID);
    distrust(&mut cluster, DRAWN_ID);
    leave(&mut cluster, DRAWN_ID);

    skip_hours(&mut cluster, 13);
    assert_eq!(settings(&cluster, DRAWN_ID).2, Some(BrokerMark::Drain));
    cluster.node.fail_over();
    skip_hours(&mut cluster, 12);
    assert_eq!(config_count(&cluster, DRAWN_ID), 0);
}

#[test]
fn a_worker_without_settings_of_an_operator_leaves_nothing_behind() {
    let mut cluster = cluster_with_shards();
    for id in [FIXED_ID, DRAWN_ID] {
        register_ephemeral(&mut cluster, id);
        leave(&mut cluster, id);
        cluster.advance_time(2000);
        assert_eq!(config_count(&cluster, id), 0);
    }
}

#[test]
fn an_operator_can_change_and_remove_the_settings_of_a_worker_that_has_left() {
    let mut cluster = cluster_with_shards();
    let request = worker(&mut cluster, FIXED_ID, WorkerRegistration::default());
    register(&mut cluster, request, "");
    distrust(&mut cluster, FIXED_ID);
    leave(&mut cluster, FIXED_ID);

    let restored = set_broker_config(&mut cluster, &FIXED_ID.to_string(), MARK_CONFIG, None);
    assert_eq!(restored, ErrorCode::None);
    assert_eq!(cluster.unregister_broker(FIXED_ID), ErrorCode::None);
    assert_eq!(config_count(&cluster, FIXED_ID), 0);
    assert_eq!(cluster.unregister_broker(FIXED_ID), ErrorCode::BrokerIdNotRegistered);
}

#[test]
fn a_worker_with_a_wildcard_address_is_not_registered() {
    let mut cluster = cluster_with_shards();
    let address = "[::]:7000".to_owned();
    let request =
        worker(&mut cluster, FIXED_ID, WorkerRegistration { address, ..Default::default() });
    assert_eq!(cluster.send_registration(&request).error_code, ErrorCode::InvalidRegistration);
}

#[test]
fn no_client_changes_what_a_node_has_registered() {
    let mut cluster = TestController::new();
    let request = cluster.registration_request(FIXED_ID);
    register(&mut cluster, request, "zone=a");

    for (key, value, expected) in [
        ("address", Some("hostile:1"), ErrorCode::InvalidConfig),
        ("labels", Some("zone=b"), ErrorCode::InvalidConfig),
        ("labels", None, ErrorCode::InvalidConfig),
        ("weight", None, ErrorCode::InvalidConfig),
        // A tool may write back what it has read.
        ("labels", Some("zone=a"), ErrorCode::None),
    ] {
        let key = format!("quorate.registered.{key}");
        assert_eq!(set_broker_config(&mut cluster, &FIXED_ID.to_string(), &key, value), expected);
        assert_eq!(settings(&cluster, FIXED_ID), ("zone=a".into(), 900, None));
        assert_eq!(cluster.image().advertised_address(NodeId(FIXED_ID)), None);
    }
}

#[test]
fn a_heartbeat_supplies_what_kafkas_controller_has_not_stored() {
    let mut cluster = TestController::with_brokers(1);
    for (sent, stored) in [("room 7", Some("room 7")), ("0.0.0.0:1", Some("room 7")), ("", None)] {
        let mut request = cluster.heartbeat_request(1);
        BrokerLabels { address: sent.into(), ..Default::default() }
            .add_to(&mut request.unknown_tags);
        assert_eq!(cluster.send_heartbeat(request).error_code, ErrorCode::None);

        let request = cluster.heartbeat_request(1);
        cluster.send_heartbeat(request);
        assert_eq!(cluster.image().advertised_address(NodeId(1)), stored);
    }
}

fn start_fenced_session(cluster: &mut TestController, id: i32) {
    let mut request = cluster.heartbeat_request(id);
    request.current_metadata_offset = 0;
    ShardReports::default().add_to(&mut request.unknown_tags);
    let response = cluster.send_heartbeat(request);
    assert!(response.error_code.is_none() && response.is_fenced);
}

#[test]
fn a_worker_needs_tables_no_directories_and_the_end_of_its_previous_session() {
    let mut cluster = cluster_with_shards();
    let mut request = worker(&mut cluster, FIXED_ID, Default::default());
    let response = TestController::new().send_registration(&request);
    assert_eq!(response.error_code, ErrorCode::UnsupportedVersion);

    request.log_dirs = vec![crate::cluster::broker_directory(FIXED_ID)];
    assert_eq!(cluster.send_registration(&request).error_code, ErrorCode::InvalidRegistration);

    // Only a broker can prove a clean shutdown with its epoch.
    register_ephemeral(&mut cluster, FIXED_ID);
    start_fenced_session(&mut cluster, FIXED_ID);
    let mut request = worker(&mut cluster, FIXED_ID, Default::default());
    request.previous_broker_epoch = cluster.broker_epoch(FIXED_ID);
    let response = cluster.send_registration(&request);
    assert_eq!(response.error_code, ErrorCode::DuplicateBrokerRegistration);
}

#[test]
fn a_worker_without_shards_holds_no_lease_and_gets_no_replicas() {
    let mut cluster = cluster_with_shards();
    let with_lease = WorkerRegistration { has_lease: true, ..Default::default() };
    let request = worker(&mut cluster, FIXED_ID, with_lease);
    register(&mut cluster, request, "");
    start_fenced_session(&mut cluster, FIXED_ID);
    cluster.start_brokers(1);

    let assigned = cluster.create_topic(assigned_topic("t", &[&[1, FIXED_ID]], &[]));
    assert_eq!(assigned.error_code, ErrorCode::InvalidReplicaAssignment);
    let placed = cluster.create_topic(placed_topic("t", 1, 2));
    assert!(placed.error_message.unwrap().contains("Workers get only topics"));

    assert_eq!(cluster.unregister_broker(FIXED_ID), ErrorCode::None);
}

#[test]
fn the_settings_of_a_drawn_id_do_not_expire_while_it_is_registered() {
    let mut cluster = cluster_with_shards();
    let request = worker(&mut cluster, DRAWN_ID, Default::default());
    register(&mut cluster, request, "zone=a");
    distrust(&mut cluster, DRAWN_ID);

    skip_hours(&mut cluster, 25);
    assert_distrusted(&cluster, DRAWN_ID);
}
