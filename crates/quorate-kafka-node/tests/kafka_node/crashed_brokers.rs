//! Brokers that are fenced as soon as their process is gone, and those that only look so.

use std::time::Duration;

use quorate_controller::heartbeat::FenceReason;
use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_metadata::{AclOperation, AclPermission, ResourceType};
use quorate_node::events::NodeEvent;
use quorate_node::io::{Address, ConnId};
use quorate_protocol::messages::broker_registration::{Feature, Listener};
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::*;
use quorate_types::{ErrorCode, NodeId, Uuid};

use crate::authorization::{acl, create_acls};
use crate::fixtures::*;

const MOMENT: Duration = Duration::from_millis(20);
const INTERVAL: Duration = Duration::from_secs(2);
const SESSION: Duration = Duration::from_secs(9);

/// Sets `quorate.fence.crashed.brokers`, and an authorizer if there is a super user.
fn configure(cluster: &mut TestCluster, id: NodeId, super_user: Option<&'static str>) {
    let settings = &mut cluster.config(id).controller;
    settings.fence_crashed_brokers = true;
    settings.authorizer = super_user.map(|user| AuthorizerConfig::new([user.parse().unwrap()]));
}

fn formatted_cluster() -> TestCluster {
    let mut cluster = TestCluster::formatted(3, 3);
    (1..=3).for_each(|n| configure(&mut cluster, controller(n), None));
    cluster
}

/// Waits until the active controller has seen the brokers' heartbeats, fetches and listeners.
fn settle(cluster: &mut TestCluster) -> NodeId {
    cluster.wait_until_ready();
    cluster.run_for(INTERVAL * 2);
    cluster.wait_until_ready()
}

fn running_cluster() -> (TestCluster, NodeId) {
    let mut cluster = formatted_cluster();
    cluster.start_all();
    let active = settle(&mut cluster);
    (cluster, active)
}

fn is_fenced(cluster: &TestCluster, id: NodeId) -> bool {
    let image = cluster.active_controller().and_then(|active| cluster.image(active));
    image.and_then(|image| image.broker(id)).is_some_and(|broker| broker.fenced)
}

fn is_fenced_within(cluster: &mut TestCluster, id: NodeId, time: Duration) -> bool {
    cluster.run_until(time, |cluster| is_fenced(cluster, id))
}

/// The fencings that a node has reported, with their reasons.
fn fencings(cluster: &TestCluster, id: NodeId) -> Vec<(NodeId, Option<FenceReason>)> {
    let fencing = |event: &KafkaEvent| match event {
        KafkaEvent::BrokerFenced { broker, reason, .. } => Some((*broker, *reason)),
        _ => None,
    };
    cluster.events(id).iter().filter_map(fencing).collect()
}

fn warning_count(cluster: &TestCluster, id: NodeId, part: &str) -> usize {
    let events = cluster.events(id).iter();
    events
        .filter(
            |it| matches!(it, KafkaEvent::Node(NodeEvent::Warning(text)) if text.contains(part)),
        )
        .count()
}

fn probe_count(cluster: &TestCluster) -> usize {
    cluster.recording().iter().filter(|(_, it)| matches!(it, NodeActivity::Probe(_))).count()
}

/// The registration of another process with that id.
fn registration(cluster: &TestCluster, id: NodeId, listener: &Address) -> Request {
    let image = cluster.image(cluster.active_controller().unwrap()).unwrap();
    let features =
        image.features().iter().map(|(name, _)| name).chain(["metadata.version", "kraft.version"]);
    let feature = |name: &str| Feature {
        name: name.to_owned(),
        max_supported_version: i16::MAX,
        ..Default::default()
    };
    let name = "PLAINTEXT".to_owned();
    let host = listener.host.clone();
    let port = listener.port;

    Request::from(BrokerRegistrationRequest {
        broker_id: id.0,
        cluster_id: CLUSTER.to_owned(),
        incarnation_id: Uuid::from_bytes([7; 16]),
        listeners: vec![Listener { name, host, port, ..Default::default() }],
        features: features.map(feature).collect(),
        log_dirs: vec![Uuid::from_bytes([8; 16])],
        ..Default::default()
    })
}

fn try_to_register(cluster: &mut TestCluster, id: NodeId) -> ErrorCode {
    let request = registration(cluster, id, &Address::new("elsewhere", 1));
    match cluster.call(cluster.active_controller().unwrap(), &request) {
        Some(Response::BrokerRegistration(response)) => response.error_code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_killed_broker_is_fenced_at_once_and_the_event_says_why() {
    let (mut cluster, active) = running_cluster();
    cluster.call(active, &create_topics_request(&["a", "b", "c", "d", "e", "f"])).unwrap();
    let leads =
        |cluster: &TestCluster, id| cluster.image(active).unwrap().topics().leaders_on(id).count();
    let victim = (1..=3).map(broker).max_by_key(|id| leads(&cluster, *id)).unwrap();

    cluster.kill(victim);
    assert!(is_fenced_within(&mut cluster, victim, MOMENT));
    assert_eq!(leads(&cluster, victim), 0);
    assert_eq!(fencings(&cluster, active), [(victim, Some(FenceReason::Crashed))]);

    cluster.run_for(SESSION);
    let standby = (1..=3).map(controller).find(|id| *id != active).unwrap();
    assert_eq!(fencings(&cluster, standby), [(victim, None)]);
}

#[test]
fn without_the_setting_no_controller_connects_to_a_broker() {
    let mut cluster = TestCluster::formatted(1, 1);
    cluster.start_recording();
    cluster.start_all();
    let active = settle(&mut cluster);

    cluster.kill(broker(1));
    assert!(!is_fenced_within(&mut cluster, broker(1), SESSION - INTERVAL));
    assert!(is_fenced_within(&mut cluster, broker(1), INTERVAL * 2));
    assert_eq!(fencings(&cluster, active), [(broker(1), Some(FenceReason::SessionExpired))]);
    assert_eq!(probe_count(&cluster), 0);
}

#[test]
fn the_next_process_is_unfenced_long_before_the_session_would_end_and_can_crash_too() {
    let (mut cluster, _) = running_cluster();
    for _ in 0..2 {
        cluster.kill(broker(1));
        assert!(is_fenced_within(&mut cluster, broker(1), MOMENT));

        // Its first attempt is refused, and it retries in each interval.
        cluster.start(broker(1));
        assert!(cluster.run_until(INTERVAL * 2 + MOMENT * 10, |it| !is_fenced(it, broker(1))));
        cluster.run_for(INTERVAL + Duration::from_secs(1));
    }
}

#[test]
fn a_healthy_broker_is_probed_once_by_each_active_controller() {
    let mut cluster = formatted_cluster();
    cluster.start_recording();
    cluster.start_all();
    let active = settle(&mut cluster);
    cluster.run_for(Duration::from_secs(60));
    assert_eq!(probe_count(&cluster), 3);

    cluster.kill(active);
    settle(&mut cluster);
    assert_eq!(probe_count(&cluster), 6);
}

#[test]
fn restarts_of_brokers_and_failovers_are_no_crashes() {
    let (mut cluster, _) = running_cluster();
    for round in 0..9 {
        let active = settle(&mut cluster);
        match round % 3 {
            0 => cluster.kill(active),
            1 => cluster.stop(active),
            _ => cluster.stop(broker(1 + round / 3)),
        }
        cluster.run_for(SESSION / 2);
        cluster.start_all();
    }

    let reasons =
        (1..=3).flat_map(|n| fencings(&cluster, controller(n))).filter_map(|(_, reason)| reason);
    assert_eq!(Vec::from_iter(reasons), [FenceReason::Requested; 3]);
}

#[test]
fn closed_connections_alone_or_a_closed_listener_alone_fence_nobody() {
    let (mut cluster, _) = running_cluster();
    cluster.refuse_connections(broker(1), Duration::ZERO);
    cluster.remove_address(&address(broker(2)));

    let has_fenced = |it: &TestCluster| is_fenced(it, broker(1)) || is_fenced(it, broker(2));
    assert!(!cluster.run_until(SESSION * 2, has_fenced));
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_listener_that_has_never_accepted_is_no_evidence_and_is_reported_once() {
    let mut cluster = formatted_cluster();
    cluster.remove_address(&address(broker(1)));
    cluster.start_recording();
    cluster.start_all();
    let active = settle(&mut cluster);

    cluster.run_for(Duration::from_secs(300));
    assert_eq!(warning_count(&cluster, active, "cannot connect to broker 11"), 1);
    assert!(probe_count(&cluster) <= 2 + 8, "{}", probe_count(&cluster));

    cluster.kill(broker(1));
    assert!(!is_fenced_within(&mut cluster, broker(1), SESSION - INTERVAL));
}

#[test]
fn a_broker_without_power_waits_for_its_session() {
    let (mut cluster, _) = running_cluster();
    cluster.lose_power(broker(1));
    assert!(!is_fenced_within(&mut cluster, broker(1), SESSION - INTERVAL));
}

#[test]
fn a_second_broker_within_a_session_waits_also_after_a_failover() {
    for has_failover in [false, true] {
        let (mut cluster, mut active) = running_cluster();
        cluster.kill(broker(1));
        cluster.run_for(Duration::from_millis(100));
        if has_failover {
            cluster.kill(active);
            active = settle(&mut cluster);
        }

        cluster.kill(broker(2));
        assert!(!is_fenced_within(&mut cluster, broker(2), SESSION - INTERVAL));
        assert_eq!(warning_count(&cluster, active, "broker 12 seems to have crashed"), 1);

        cluster.run_for(INTERVAL * 2);
        cluster.kill(broker(3));
        assert!(is_fenced_within(&mut cluster, broker(3), MOMENT));
    }
}

#[test]
fn a_live_broker_is_soon_back_and_not_fenced_like_that_again() {
    let (mut cluster, active) = running_cluster();
    cluster.refuse_connections(broker(1), MOMENT);
    assert!(is_fenced_within(&mut cluster, broker(1), MOMENT));
    assert!(cluster.run_until(INTERVAL + MOMENT * 10, |it| !is_fenced(it, broker(1))));
    cluster.run_for(SESSION * 2);
    assert_eq!(warning_count(&cluster, active, "broker 11 is alive"), 1);

    for has_failover in [false, true] {
        if has_failover {
            cluster.kill(active);
            settle(&mut cluster);
        }
        cluster.refuse_connections(broker(1), MOMENT);
        assert!(!is_fenced_within(&mut cluster, broker(1), SESSION * 2));
    }

    // Its next process begins anew.
    cluster.measure_shutdown(broker(1));
    cluster.start(broker(1));
    settle(&mut cluster);
    cluster.kill(broker(1));
    assert!(is_fenced_within(&mut cluster, broker(1), MOMENT));
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_second_process_never_replaces_a_live_broker() {
    for round in 0..16 {
        // Each round begins at another point between two heartbeats.
        let (mut cluster, active) = running_cluster();
        cluster.run_for(INTERVAL * round / 16);
        cluster.refuse_connections(broker(1), MOMENT);
        assert!(is_fenced_within(&mut cluster, broker(1), MOMENT));

        if round % 2 == 1 {
            // The broker finds no controller before the next one is active.
            cluster.refuse_connections(broker(1), INTERVAL * 2);
            cluster.run_for(MOMENT);
            if round % 4 == 1 {
                cluster.kill(active)
            } else {
                cluster.lose_power(active)
            }
            assert!(cluster.run_until(SESSION, |it| it.active_controller().is_some()));
        }
        for _ in 0..80 {
            let error = try_to_register(&mut cluster, broker(1));
            assert_eq!(error, ErrorCode::DuplicateBrokerRegistration, "round {round}");
            cluster.run_for(MOMENT * 3);
        }
    }
}

/// Sends what a broker sends on its two connections, for three intervals. Returns the connections.
fn act_as_broker(cluster: &mut TestCluster, id: NodeId, epoch: i64) -> [ConnId; 2] {
    let active = cluster.active_controller().unwrap();
    let heartbeat = BrokerHeartbeatRequest {
        broker_id: id.0,
        broker_epoch: epoch,
        current_metadata_offset: i64::MAX - 1,
        ..Default::default()
    };
    let mut fetch = FetchRequest::default();
    fetch.replica_state.replica_id = id.0;

    let requests: [Request; 2] = [heartbeat.into(), fetch.into()];
    let connections = [cluster.connect(active), cluster.connect(active)];
    for _ in 0..3 {
        for (conn, request) in connections.iter().zip(&requests) {
            cluster.send_request(*conn, newest_version(request), request);
        }
        cluster.run_for(INTERVAL);
    }
    connections
}

#[test]
fn a_caller_without_permission_causes_neither_a_probe_nor_a_fencing() {
    for is_allowed in [true, false] {
        let mut cluster = TestCluster::formatted(1, 0);
        let id = controller(1);
        let target = broker(1);
        let listener = Address::new("target", 1);
        cluster.add_address(id, listener.clone());

        configure(&mut cluster, id, Some("User:ANONYMOUS"));
        cluster.start(id);
        settle(&mut cluster);
        let allow = |operation: AclOperation, name: &str| AclCreation {
            resource_type: ResourceType::TOPIC.0,
            resource_name: name.into(),
            ..acl("User:ANONYMOUS", "*", operation.0, AclPermission::ALLOW.0)
        };
        let node = if is_allowed { "quorate:broker:11" } else { "quorate:worker:11" };
        create_acls(&mut cluster, id, vec![allow(AclOperation::WRITE, node)]);

        // The broker registers and is unfenced while the test is a super user.
        let request = registration(&cluster, target, &listener);
        cluster.call(id, &request);
        let epoch = cluster.image(id).unwrap().broker(target).unwrap().epoch.0;
        act_as_broker(&mut cluster, target, epoch);

        configure(&mut cluster, id, Some("User:admin"));
        cluster.start(id);
        assert!(cluster.run_until(TIMEOUT, |it| it.active_controller().is_some()));
        cluster.run_for(MOMENT * 10);

        cluster.start_recording();
        let connections = act_as_broker(&mut cluster, target, epoch);
        assert_eq!(probe_count(&cluster), usize::from(is_allowed));

        // The probe was routed to the controller's own machine, which now refuses it.
        cluster.remove_address(&address(id));
        connections.into_iter().for_each(|conn| cluster.close(conn));
        assert_eq!(is_fenced_within(&mut cluster, target, INTERVAL / 2), is_allowed);
    }
}
