//! The log lines about rejected requests, and their limits.
//!
//! This is a program of its own, because `tracing` remembers for the whole process that a line is
//! disabled if a test without a subscriber reaches it first.

use std::io::{Read, Seek};
use std::time::Duration;

use quorate_controller::cluster::ClusterControlManager;
use quorate_controller::conformance::{ManagerSandbox, SandboxController};
use quorate_controller::replication::ReplicationControlManager;
use quorate_controller::{ApiError, RejectionLog};
use quorate_engine::Proposal;
use quorate_protocol::messages::alter_partition::{RequestPartitionData, RequestTopicData};
use quorate_protocol::messages::{
    AlterPartitionRequest, ApiKey, AssignReplicasToDirsRequest, BrokerHeartbeatRequest,
    ControllerRegistrationRequest,
};
use quorate_protocol::records::{BrokerRegistrationChangeRecord, VersionedRecord};
use quorate_types::{ErrorCode, KRaftVersion, MonoTime, NodeId};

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

#[test]
fn each_request_of_a_node_is_logged_with_the_reason_for_its_rejection() {
    let lines = log_lines(|| {
        let mut sandbox = ManagerSandbox::with_brokers(1);
        let mut registration = sandbox.registration_request(NodeId(2));
        registration.log_dirs.clear();

        let voter = ControllerRegistrationRequest { controller_id: -3, ..Default::default() };
        let heartbeat = BrokerHeartbeatRequest { broker_id: 1, ..Default::default() };
        let assignment = AssignReplicasToDirsRequest { broker_id: 7, ..Default::default() };
        let partitions = vec![RequestPartitionData::default()];
        let isr_change = AlterPartitionRequest {
            broker_id: 1,
            broker_epoch: sandbox.image().broker(NodeId(1)).unwrap().epoch.0,
            topics: vec![RequestTopicData { partitions, ..Default::default() }],
            ..Default::default()
        };

        // These requests can share a command, because none of them pauses.
        let handled = sandbox.run(move |controller, proposal| {
            let cluster = ClusterControlManager::new(controller, ManagerSandbox::CLUSTER_ID);
            cluster.handle_broker_registration(proposal, &registration, 4, KRaftVersion::STATIC)?;
            cluster.handle_controller_registration(proposal, &voter)?;
            cluster.handle_heartbeat(proposal, &heartbeat, proposal.now())?;

            let replication = ReplicationControlManager::new(controller);
            replication.handle_assign_replicas_to_dirs(proposal, &assignment)?;
            replication.handle_alter_partition(proposal, &isr_change, 3)
        });
        handled.unwrap();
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
        let mut sandbox = ManagerSandbox::with_brokers(0);
        let request = sandbox.registration_request(NodeId(1));
        let register = move |controller: &_, proposal: &mut Proposal<'_, SandboxController>| {
            let cluster = ClusterControlManager::new(controller, ManagerSandbox::CLUSTER_ID);
            cluster.handle_broker_registration(proposal, &request, 4, KRaftVersion::STATIC)
        };

        // A retry before the shutdown is routine.
        sandbox.run(register.clone()).unwrap();
        let broker_epoch = sandbox.run(register.clone()).unwrap().broker_epoch;

        let shutdown = BrokerRegistrationChangeRecord {
            broker_id: 1,
            broker_epoch,
            in_controlled_shutdown: 1,
            ..Default::default()
        };
        let shutdown = VersionedRecord::new(1, shutdown);
        sandbox.run(move |_, proposal| proposal.push(shutdown.clone())).unwrap();
        assert_eq!(sandbox.run(register).unwrap().broker_epoch, broker_epoch);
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
