//! The log lines about rejected requests and unclean elections, and their limits.
//!
//! This is a program of its own, because `tracing` remembers for the whole process that a line is
//! disabled if a test without a subscriber reaches it first.

use std::io::{Read, Seek};
use std::time::Duration;

use quorate_controller::{
    ApiError, ControllerCommand, ControllerConfig, QuorumController, RejectionLog,
};
use quorate_engine::SingleNode;
use quorate_metadata::ConfigKind;
use quorate_metadata::Features;
use quorate_protocol::messages::alter_partition::{RequestPartitionData, RequestTopicData};
use quorate_protocol::messages::broker_registration::{Feature, Listener};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    AlterPartitionRequest, ApiKey, AssignReplicasToDirsRequest, BrokerHeartbeatRequest,
    BrokerRegistrationRequest, ControllerRegistrationRequest, CreateTopicsRequest,
    ElectLeadersRequest, IncrementalAlterConfigsRequest, Request,
};
use quorate_types::{ErrorCode, MonoTime, NodeId, Rng};

/// The lines that the scenario logs at the default level.
fn log_lines(scenario: impl FnOnce()) -> Vec<String> {
    let mut file = tempfile::tempfile().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(file.try_clone().unwrap()).finish();
    tracing::subscriber::with_default(subscriber, scenario);

    let mut text = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut text).unwrap();
    text.lines().map(str::to_owned).collect()
}

#[track_caller]
fn assert_lines_contain(lines: &[String], expected: &[&str]) {
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, part) in lines.iter().zip(expected) {
        assert!(line.contains(part), "{line:?} lacks {part:?}");
    }
}

fn invalid(message: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRegistration, message)
}

fn send(node: &mut SingleNode<QuorumController>, request: impl Into<Request>) {
    node.execute(ControllerCommand::new(request, node.now())).unwrap();
}

/// A valid registration, which is the same for each call with this id.
fn registration(broker_id: i32) -> BrokerRegistrationRequest {
    let mut rng = Rng::new(broker_id as u64);
    let supported = Features::supported();
    let listener = Listener {
        name: "PLAINTEXT".into(),
        host: "localhost".into(),
        port: 9092,
        ..Default::default()
    };
    BrokerRegistrationRequest {
        broker_id,
        cluster_id: "test".into(),
        incarnation_id: rng.uuid(),
        listeners: vec![listener],
        features: supported.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
        log_dirs: vec![rng.uuid()],
        ..Default::default()
    }
}

#[test]
fn each_request_of_a_node_is_logged_with_the_reason_for_its_rejection() {
    let lines = log_lines(|| {
        let mut node = SingleNode::new(QuorumController::new("test", Default::default()), 1);
        send(&mut node, registration(1));
        let mut registration = registration(2);
        registration.log_dirs.clear();

        let voter = ControllerRegistrationRequest { controller_id: -3, ..Default::default() };
        let heartbeat = BrokerHeartbeatRequest { broker_id: 1, ..Default::default() };
        let assignment = AssignReplicasToDirsRequest { broker_id: 7, ..Default::default() };
        let partitions = vec![RequestPartitionData::default()];
        let isr_change = AlterPartitionRequest {
            broker_id: 1,
            broker_epoch: node.state().broker(NodeId(1)).unwrap().epoch.0,
            topics: vec![RequestTopicData { partitions, ..Default::default() }],
            ..Default::default()
        };

        send(&mut node, registration);
        send(&mut node, voter);
        send(&mut node, heartbeat);
        send(&mut node, assignment);
        send(&mut node, isr_change);
    });

    let expected = [
        "BrokerRegistration of node 2 with INVALID_REGISTRATION: the registration has no log",
        "ControllerRegistration of node -3 with INVALID_REQUEST: a negative controller id",
        "BrokerHeartbeat of node 1 with STALE_BROKER_EPOCH: broker 1 is registered with epoch",
        "AssignReplicasToDirs of node 7 with STALE_BROKER_EPOCH: broker 7 is not registered",
        "AlterPartition of node 1 with UNKNOWN_TOPIC_ID: partition AAAAAAAAAAAAAAAAAAAAAA-0",
    ];
    assert_lines_contain(&lines, &expected);
}

#[test]
fn an_incarnation_id_that_is_reused_after_a_shutdown_is_accepted_with_a_warning() {
    let lines = log_lines(|| {
        let mut node = SingleNode::new(QuorumController::new("test", Default::default()), 1);

        // A retry before the shutdown is routine.
        send(&mut node, registration(1));
        send(&mut node, registration(1));
        let broker_epoch = node.state().broker(NodeId(1)).unwrap().epoch.0;

        // Only the leader of a partition needs a controlled shutdown.
        let heartbeat = BrokerHeartbeatRequest {
            broker_id: 1,
            broker_epoch,
            current_metadata_offset: node.end().0 - 1,
            ..Default::default()
        };
        let topic = CreatableTopic {
            name: "a".into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        };
        send(&mut node, heartbeat.clone());
        send(&mut node, CreateTopicsRequest { topics: vec![topic], ..Default::default() });
        send(&mut node, BrokerHeartbeatRequest { want_shut_down: true, ..heartbeat });

        send(&mut node, registration(1));
        assert_eq!(node.state().broker(NodeId(1)).unwrap().epoch.0, broker_epoch);
    });
    assert_lines_contain(&lines, &["restart it with a new id"]);
}

#[test]
fn a_node_that_retries_is_logged_every_ten_seconds() {
    let mut log = RejectionLog::default();
    let lines = log_lines(|| {
        for second in 0..15 {
            let now = MonoTime::ZERO + Duration::from_secs(second);
            let error = invalid(&format!("attempt {second}"));
            log.record(now, ApiKey::BrokerRegistration, NodeId(1), error);
        }
    });

    assert_lines_contain(&lines, &["attempt 0", "attempt 10 (9 earlier rejections"]);
    assert_eq!(log.latest(ApiKey::BrokerRegistration, NodeId(1)), Some(&invalid("attempt 14")));
}

#[test]
fn a_flood_of_node_ids_is_limited_and_hides_no_other_api() {
    let mut log = RejectionLog::default();
    let lines = log_lines(|| {
        for id in 0..1000 {
            log.record(MonoTime::ZERO, ApiKey::BrokerHeartbeat, NodeId(id), invalid("flood"));
        }
        log.record(MonoTime::ZERO, ApiKey::BrokerRegistration, NodeId(1), invalid("other"));
    });
    assert_lines_contain(&lines[9..], &["flood", "other"]);

    let kept = (0..1000).filter(|id| log.latest(ApiKey::BrokerHeartbeat, NodeId(*id)).is_some());
    assert!(kept.eq(1000 - 128..1000));
}

#[test]
fn a_request_cannot_forge_a_line() {
    let lines = log_lines(|| {
        let mut log = RejectionLog::default();
        log.record(MonoTime::ZERO, ApiKey::BrokerRegistration, NodeId(1), invalid("a\nERROR b"));
    });
    assert_lines_contain(&lines, &["a ERROR b"]);
}

#[test]
fn unclean_elections_are_logged_with_their_reason_at_a_limited_rate() {
    let start_broker = |node: &mut SingleNode<QuorumController>, process| {
        let incarnation_id = Rng::new(process).uuid();
        send(node, BrokerRegistrationRequest { incarnation_id, ..registration(1) });
        let heartbeat = BrokerHeartbeatRequest {
            broker_id: 1,
            broker_epoch: node.state().broker(NodeId(1)).unwrap().epoch.0,
            current_metadata_offset: node.end().0 - 1,
            ..Default::default()
        };
        send(node, heartbeat);
    };

    let lines = log_lines(|| {
        let mut node = SingleNode::new(QuorumController::new("test", Default::default()), 1);
        start_broker(&mut node, 1);
        let topic = CreatableTopic {
            name: "a".into(),
            num_partitions: 25,
            replication_factor: 1,
            ..Default::default()
        };
        send(&mut node, CreateTopicsRequest { topics: vec![topic], ..Default::default() });

        node.advance_time(Duration::from_secs(15));
        start_broker(&mut node, 2);
        node.advance_time(Duration::from_secs(15));
    });

    let mut expected = vec![
        "broker 1 leads, because no other replica is known to have more (replica 1 may have data)";
        20
    ];
    expected[0] = "unclean election of a-0";
    expected.push("5 more unclean elections were not logged");
    assert_lines_contain(&lines, &expected);
}

#[test]
fn a_minimum_isr_that_the_stored_default_overrides_is_reported_once() {
    let with_minimum = |minimum: &str| {
        let mut config = ControllerConfig::default();
        config.static_configs.insert("min.insync.replicas".into(), minimum.into());
        QuorumController::new("test", config)
    };
    let lines = log_lines(|| {
        let mut node = SingleNode::new(with_minimum("2"), 1);
        for minimum in ["1", "2", "3"] {
            node.fail_over_to(with_minimum(minimum));
            node.advance_time(Duration::from_secs(2));
        }
    });
    assert_lines_contain(&lines, &["quorate configs --cluster --set min.insync.replicas=3"]);
}

#[test]
fn a_broker_that_does_not_list_tables_yet_is_logged_from_its_second_rejection() {
    let mut config = ControllerConfig::default();
    config.shards_enable = true;
    let lines = log_lines(|| {
        let mut node = SingleNode::new(QuorumController::new("test", config), 1);
        for id in [1, 2, 2] {
            send(&mut node, registration(id));
        }
        let rejections = &node.soft_state().managers.rejections;
        assert!(rejections.latest(ApiKey::BrokerRegistration, NodeId(1)).is_some());

        // Other reasons are logged at once.
        let features =
            vec![Feature::new(Features::TABLES, quorate_types::VersionRange { min: 0, max: 0 })];
        send(&mut node, BrokerRegistrationRequest { features, ..registration(3) });
        send(&mut node, BrokerRegistrationRequest { log_dirs: Vec::new(), ..registration(4) });
    });

    assert_lines_contain(&lines, &["of node 2", "of node 3", "of node 4"]);
    assert!(!lines[0].contains("not logged"));
}

#[test]
fn forced_elections_are_logged_also_during_a_recovery_and_clean_elections_are_not() {
    let set_fenced = |node: &mut SingleNode<QuorumController>, broker_id, want_fence| {
        let mut request = BrokerHeartbeatRequest { broker_id, want_fence, ..Default::default() };
        request.broker_epoch = node.state().broker(NodeId(broker_id)).unwrap().epoch.0;
        request.current_metadata_offset = node.end().0 - 1;
        send(node, request);
    };
    let topics = vec![CreatableTopic {
        name: "a".into(),
        num_partitions: 1,
        replication_factor: 2,
        ..Default::default()
    }];
    let force =
        ElectLeadersRequest { election_type: 1, topic_partitions: None, ..Default::default() };

    let lines = log_lines(|| {
        let mut node = SingleNode::new(QuorumController::new("test", Default::default()), 1);
        send(&mut node, registration(0));
        send(&mut node, registration(1));
        set_fenced(&mut node, 0, false);
        send(&mut node, CreateTopicsRequest { topics, ..Default::default() });

        // In the last round, the leader returns from the ELR.
        for (old, new) in [(0, 1), (1, 0), (0, 0)] {
            set_fenced(&mut node, old, true);
            set_fenced(&mut node, new, false);
            send(&mut node, force.clone());
        }
    });
    assert_lines_contain(&lines, &["1 leads, because an operator", "0 leads, because an operator"]);
}

#[test]
fn a_stored_setting_that_nodes_ignore_is_logged_without_its_value() {
    let lines = log_lines(|| {
        let mut node = SingleNode::new(QuorumController::new("test", Default::default()), 1);
        for (value, validate_only) in [("1000", false), ("secret", true), ("secret", false)] {
            let resource = AlterConfigsResource {
                resource_type: ConfigKind::BROKER.0,
                configs: vec![AlterableConfig::set_or_delete(
                    "log.retention.ms",
                    Some(value.into()),
                )],
                ..Default::default()
            };
            let resources = vec![resource];
            send(
                &mut node,
                IncrementalAlterConfigsRequest { resources, validate_only, ..Default::default() },
            );
        }
    });
    assert_lines_contain(&lines, &["nodes ignore the stored setting log.retention.ms"]);
    assert!(!lines[0].contains("secret"), "{lines:?}");
}
