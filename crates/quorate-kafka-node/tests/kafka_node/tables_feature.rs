//! The feature for users' tables is finalized without a step of the user, and only if all nodes
//! support it.

use std::time::Duration;

use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::Features;
use quorate_node::events::NodeEvent;
use quorate_protocol::messages::{
    ApiVersionsRequest, BrokerRegistrationRequest, Request, Response, UnregisterBrokerRequest,
};
use quorate_protocol::records::Feature;
use quorate_types::{ErrorCode, NodeId, Uuid};

use crate::fixtures::*;

const STOCK_BROKER: i32 = 77;

fn restart_with_tables(cluster: &mut TestCluster, id: NodeId) {
    cluster.kill(id);
    let config = &mut cluster.config(id).controller;
    config.supported_features.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);
    cluster.start(id);
}

/// A cluster whose controllers support tables from their first record on.
fn new_cluster_with_tables(controllers: i32, brokers: i32) -> TestCluster {
    let mut cluster = TestCluster::new(controllers, brokers);
    for n in 1..=controllers {
        restart_with_tables(&mut cluster, controller(n));
    }
    cluster
}

/// Whether all running nodes see the feature within ten seconds.
fn is_finalized_soon(cluster: &mut TestCluster) -> bool {
    cluster.run_until(Duration::from_secs(10), |cluster| {
        let mut running = cluster.ids().into_iter().filter(|id| cluster.is_running(*id));
        running.all(|id| cluster.image(id).is_some_and(|image| image.features().has_tables()))
    })
}

fn lists_tables(cluster: &mut TestCluster, id: NodeId) -> bool {
    let request = Request::from(ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    });
    let Some(Response::ApiVersions(response)) = cluster.call(id, &request) else {
        panic!("{id} does not respond");
    };
    response.supported_features.iter().any(|feature| feature.name == Features::TABLES)
}

fn register_stock_broker(cluster: &mut TestCluster) -> ErrorCode {
    let active = cluster.wait_until_ready();
    let features = Features::supported();
    let request = Request::from(BrokerRegistrationRequest {
        broker_id: STOCK_BROKER,
        cluster_id: CLUSTER.into(),
        incarnation_id: Uuid::from_bytes([7; 16]),
        features: features.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
        log_dirs: vec![Uuid::from_bytes([8; 16])],
        ..Default::default()
    });
    match cluster.call(active, &request) {
        Some(Response::BrokerRegistration(response)) => response.error_code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_cluster_without_a_manager_never_mentions_the_feature() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    assert!(!is_finalized_soon(&mut cluster));

    assert!(!format!("{:?}", cluster.image(active).unwrap()).contains(Features::TABLES));
    assert!(!lists_tables(&mut cluster, active));
    assert!(!lists_tables(&mut cluster, broker(1)));
}

#[test]
fn a_new_cluster_finalizes_it_and_then_rejects_stock_brokers() {
    let mut cluster = new_cluster_with_tables(3, 2);
    assert!(is_finalized_soon(&mut cluster));

    assert_eq!(register_stock_broker(&mut cluster), ErrorCode::UnsupportedVersion);
    assert!(lists_tables(&mut cluster, controller(1)));
    assert!(lists_tables(&mut cluster, broker(1)));
}

#[test]
fn a_broker_that_starts_later_joins_without_a_delay_or_a_warning() {
    let mut cluster = new_cluster_with_tables(1, 1);
    cluster.kill(broker(1));
    assert!(is_finalized_soon(&mut cluster));

    cluster.take_events(broker(1));
    let start = cluster.now();
    cluster.start(broker(1));
    cluster.wait_until_ready();

    assert!(cluster.now() < start + Duration::from_secs(1));
    let is_warning = |event: &&KafkaEvent| matches!(event, KafkaEvent::Node(NodeEvent::Warning(_)));
    assert_eq!(cluster.events(broker(1)).iter().find(is_warning), None);
}

#[test]
fn a_running_cluster_finalizes_it_after_the_last_controller_has_a_manager() {
    let (mut cluster, active) = TestCluster::running(3, 1);
    let epoch = cluster.image(active).unwrap().broker(broker(1)).unwrap().epoch;

    for n in 1..=3 {
        assert!(!is_finalized_soon(&mut cluster));
        restart_with_tables(&mut cluster, controller(n));
    }
    assert!(is_finalized_soon(&mut cluster));

    let registration = cluster.image(active).unwrap().broker(broker(1)).unwrap();
    assert_eq!((registration.epoch, registration.fenced), (epoch, false));
}

#[test]
fn a_voter_that_has_never_run_delays_it() {
    let mut cluster = new_cluster_with_tables(3, 0);
    cluster.kill(controller(3));
    cluster.wait_until_ready();
    assert!(!is_finalized_soon(&mut cluster));

    cluster.start(controller(3));
    assert!(is_finalized_soon(&mut cluster));
}

#[test]
fn an_observer_without_a_manager_does_not_prevent_it_and_stops() {
    let (mut cluster, _) = TestCluster::running(3, 0);
    let old = controller(3);
    (1..=2).for_each(|n| restart_with_tables(&mut cluster, controller(n)));
    assert!(!is_finalized_soon(&mut cluster));

    cluster.allow_faults();
    remove_from_voters(&mut cluster, old);
    assert!(cluster.run_until(Duration::from_secs(10), |cluster| !cluster.is_running(old)));
    assert!(cluster.failure(old).unwrap().to_string().contains("this controller has no manager"));
    assert!(is_finalized_soon(&mut cluster));
}

#[test]
fn a_stock_broker_prevents_it_until_it_is_unregistered() {
    let (mut cluster, active) = TestCluster::running(1, 1);
    assert_eq!(register_stock_broker(&mut cluster), ErrorCode::None);
    restart_with_tables(&mut cluster, active);
    assert!(!is_finalized_soon(&mut cluster));

    let request = UnregisterBrokerRequest { broker_id: STOCK_BROKER, ..Default::default() };
    cluster.call(active, &request.into()).unwrap();
    assert!(is_finalized_soon(&mut cluster));
}

#[test]
fn a_controller_that_has_lost_its_manager_stops() {
    let mut cluster = new_cluster_with_tables(3, 0);
    assert!(is_finalized_soon(&mut cluster));

    let id = controller(1);
    cluster.allow_faults();
    cluster.kill(id);
    cluster.config(id).controller = Default::default();
    cluster.start(id);
    assert!(cluster.run_until(Duration::from_secs(10), |cluster| !cluster.is_running(id)));
    assert!(cluster.failure(id).unwrap().to_string().contains("this controller has no manager"));

    restart_with_tables(&mut cluster, id);
    assert!(is_finalized_soon(&mut cluster) && cluster.is_running(id));
}
