//! Features of Kafka 4.3 and 4.4: cordoned directories, unregistered controllers, networks in ACLs.

use quorate_metadata::MetadataVersion;
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::{
    BrokerHeartbeatRequest, ControllerRegistrationRequest, ControllerRegistrationResponse,
    UnregisterControllerRequest, UnregisterControllerResponse,
};
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{ErrorCode, NodeId, Uuid};

use crate::acls::{cluster_with_authorizer_at, create_acls, topic_read_acl};
use crate::cluster::{TestController, assigned_topic, broker_directory, placed_topic};
use crate::reassignment::reassign_partition;
use crate::topics::partitions_error;

const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// The records of a heartbeat with these cordoned directories.
fn cordon_directories(
    cluster: &mut TestController,
    id: i32,
    directories: Option<Vec<Uuid>>,
) -> Vec<&'static str> {
    cluster.record_names_written_by(|cluster| {
        let beat = BrokerHeartbeatRequest {
            cordoned_log_dirs: directories,
            ..cluster.heartbeat_request(id)
        };
        assert_eq!(cluster.send_heartbeat(beat).error_code, NoError);
    })
}

#[test]
fn no_replica_is_placed_on_a_broker_with_only_cordoned_directories() {
    let mut cluster = TestController::at_metadata_version(30);
    cluster.start_brokers(3);
    assert_eq!(cordon_directories(&mut cluster, 2, None), [""; 0]);
    let change = ["BrokerRegistrationChangeRecord"];
    let all = Some(vec![broker_directory(2)]);
    assert_eq!(cordon_directories(&mut cluster, 2, all.clone()), change);
    assert_eq!(cordon_directories(&mut cluster, 2, all.clone()), [""; 0]);

    assert_eq!(cluster.create_topic(placed_topic("a", 6, 2)).error_code, NoError);
    let counts = cluster.image().topics().broker_counts(NodeId(2));
    assert_eq!(counts.replicas, 0);
    let refused = cluster.create_topic(placed_topic("b", 6, 3));
    assert_eq!(refused.error_code, ErrorCode::InvalidReplicationFactor);
    let message = refused.error_message.unwrap();
    let why = "1 broker(s) have all their log directories cordoned";
    assert!(message.contains(why), "{message}");

    assert_eq!(cordon_directories(&mut cluster, 2, Some(Vec::new())), change);
    assert_eq!(cluster.create_topic(placed_topic("b", 6, 3)).error_code, NoError);
    // A new process has not reported cordoned directories yet.
    cordon_directories(&mut cluster, 2, all);
    cluster.advance_time(10_000);
    cluster.register_broker(2);
    let broker = cluster.broker(2);
    assert_eq!(broker.cordoned_directories, None);
}

/// KAFKA-20832.
#[test]
fn no_replica_is_assigned_to_a_broker_with_only_cordoned_directories() {
    let mut cluster = TestController::at_metadata_version(30);
    cluster.start_brokers(3);
    cluster.create_assigned_topic("without", &[&[1, 3]]);
    cluster.create_assigned_topic("with", &[&[1, 2]]);
    cordon_directories(&mut cluster, 2, Some(vec![broker_directory(2)]));

    let refused = ErrorCode::InvalidReplicaAssignment;
    let written = cluster.record_names_written_by(|cluster| {
        let created = cluster.create_topic(assigned_topic("new", &[&[2, 1]], &[]));
        assert_eq!(created.error_code, refused);
        let why = "The manual partition assignment includes broker 2, but all its log \
                   directories are cordoned.";
        assert_eq!(created.error_message.unwrap(), why);
        assert_eq!(partitions_error(cluster, "with", 2, Some(&[&[1, 2]])), refused);
        assert_eq!(reassign_partition(cluster, "without", Some(&[1, 2])), refused);
    });
    assert_eq!(written, [""; 0]);

    // The broker keeps the replica that it has, and the replica can leave it.
    assert_eq!(reassign_partition(&mut cluster, "with", Some(&[3, 2])), NoError);
    assert_eq!(reassign_partition(&mut cluster, "with", Some(&[1, 3])), NoError);

    cordon_directories(&mut cluster, 2, Some(Vec::new()));
    assert_eq!(reassign_partition(&mut cluster, "without", Some(&[1, 2])), NoError);
}

#[test]
fn directories_cannot_be_cordoned_before_4_3() {
    let mut cluster = TestController::at_metadata_version(29);
    cluster.start_brokers(1);
    assert_eq!(cordon_directories(&mut cluster, 1, Some(vec![broker_directory(1)])), [""; 0]);
    cluster.request_context.is_forwarded = true;
    let set = [(0, CORDONED_LOG_DIRS, Some("/data"))];
    assert_eq!(cluster.alter_configs((4, "1"), &set), ErrorCode::InvalidConfig);
}

#[test]
fn clients_of_a_controller_can_only_remove_cordoned_directories() {
    let mut cluster = TestController::at_metadata_version(30);
    cluster.start_brokers(1);
    let set = 0;
    let subtract = 3;
    let mut change = |forwarded, operation, value| {
        cluster.request_context.is_forwarded = forwarded;
        cluster.alter_configs((4, "1"), &[(operation, CORDONED_LOG_DIRS, Some(value))])
    };
    assert_eq!(change(false, set, "/a"), ErrorCode::InvalidConfig);
    assert_eq!(change(false, set, ","), ErrorCode::InvalidConfig);
    assert_eq!(change(true, set, "/a,/b,/c"), NoError);
    assert_eq!(change(false, set, "/a,/d"), ErrorCode::InvalidConfig);
    assert_eq!(change(false, set, "/a, /b"), NoError);
    assert_eq!(change(false, subtract, "/a"), NoError);
    assert_eq!(change(false, set, ""), NoError);
}

fn unregister_controller(cluster: &mut TestController, controller_id: i32) -> ErrorCode {
    let response: UnregisterControllerResponse =
        cluster.send_request(UnregisterControllerRequest { controller_id, ..Default::default() });
    response.error_code
}

#[test]
fn the_active_controller_cannot_be_unregistered() {
    let mut cluster = TestController::at_metadata_version(33);
    let controller_id = 3000;
    let _: ControllerRegistrationResponse =
        cluster.send_request(ControllerRegistrationRequest { controller_id, ..Default::default() });

    let response: UnregisterControllerResponse =
        cluster.send_request(UnregisterControllerRequest { controller_id, ..Default::default() });
    assert_eq!(response.error_code, ErrorCode::InvalidRequest);
    let expected = "Controller cannot unregister itself while it is active.";
    assert_eq!(response.error_message.as_deref(), Some(expected));
    assert!(cluster.image().controller(NodeId(controller_id)).is_some());
}

#[test]
fn a_controller_can_be_unregistered() {
    let mut cluster = TestController::at_metadata_version(33);
    let request = ControllerRegistrationRequest { controller_id: 101, ..Default::default() };
    let response: ControllerRegistrationResponse = cluster.send_request(request.clone());
    assert_eq!(response.error_code, NoError);
    assert_eq!(unregister_controller(&mut cluster, 101), NoError);
    assert!(cluster.image().controller(NodeId(101)).is_none());
    let again = unregister_controller(&mut cluster, 101);
    assert_eq!(again, ErrorCode::ControllerIdNotRegistered);

    let mut older = TestController::at_metadata_version(32);
    let _: ControllerRegistrationResponse = older.send_request(request);
    assert_eq!(unregister_controller(&mut older, 101), ErrorCode::UnsupportedVersion);
}

#[test]
fn an_acl_can_have_a_network_as_host() {
    let from = |host: &str| AclCreation { host: host.into(), ..topic_read_acl(3, "orders") };
    let outcome = |version, host| {
        let mut cluster = cluster_with_authorizer_at(MetadataVersion(version));
        create_acls(&mut cluster, vec![from(host)]).remove(0).0
    };
    assert_eq!(outcome(32, "10.0.0.0/8"), NoError);
    assert_eq!(outcome(32, "2001:db8::/32"), NoError);
    assert_eq!(outcome(32, "10.0.0.0/33"), ErrorCode::InvalidRequest);
    assert_eq!(outcome(32, ""), ErrorCode::InvalidRequest);
    assert_eq!(outcome(31, "10.0.0.0/8"), ErrorCode::UnsupportedVersion);
    assert_eq!(outcome(31, ""), ErrorCode::InvalidRequest);
    assert_eq!(outcome(31, "10.0.0.1"), NoError);
}
