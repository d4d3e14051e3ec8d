//! Controlled shutdown and failed log directories.

use quorate_controller::usable_brokers;
use quorate_protocol::messages::BrokerHeartbeatRequest;
use quorate_protocol::records::MetadataRecord;
use quorate_types::{DirectoryId, ErrorCode, NodeId};

use crate::cluster::{TestController, broker_directory, fixed_uuid};
use crate::shards::Shards;

#[test]
fn a_leader_may_stop_when_the_others_have_applied_the_leader_changes() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    let names = cluster.record_names_written_by(|cluster| assert!(!cluster.shut_down_broker(1)));
    assert_eq!(names, ["BrokerRegistrationChangeRecord", "PartitionChangeRecord"]);
    assert_eq!(cluster.partition_state("t"), "2 [2,3]");
    let last = cluster.node.end().0 - 1;
    // Neither broker has applied the change yet, then one has, then both.
    assert!(!cluster.shut_down_broker(1));
    for (id, offset, granted) in [(2, last, false), (3, last - 1, false), (3, last, true)] {
        let beat = BrokerHeartbeatRequest {
            current_metadata_offset: offset,
            ..cluster.heartbeat_request(id)
        };
        cluster.send_heartbeat(beat);
        assert_eq!(cluster.shut_down_broker(1), granted, "after {id} applied {offset}");
    }
    let broker = cluster.broker(1);
    assert!(broker.fenced && broker.in_controlled_shutdown);
}

#[test]
fn a_broker_without_leaders_may_stop_at_once() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    let names = cluster.record_names_written_by(|cluster| assert!(cluster.shut_down_broker(2)));
    assert_eq!(names, ["PartitionChangeRecord", "BrokerRegistrationChangeRecord"]);
    assert_eq!(cluster.partition_state("t"), "1 [1]");
    // A fenced broker may always stop.
    let mut cluster = TestController::with_brokers(1);
    cluster.fence_broker(1);
    let names = cluster.record_names_written_by(|cluster| assert!(cluster.shut_down_broker(1)));
    assert_eq!(names, ["BrokerRegistrationChangeRecord"]);
}

#[test]
fn a_controlled_shutdown_continues_after_a_fail_over() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    cluster.create_assigned_topic("lone", &[&[1]]);
    assert!(!cluster.shut_down_broker(1));
    cluster.node.fail_over();
    // The other partition has no leader, so the broker leads nothing.
    let records = cluster.records_written_by(|cluster| assert!(cluster.shut_down_broker(1)));
    let changes = records.iter().filter(|record| {
        matches!(&record.data, MetadataRecord::BrokerRegistrationChange(change)
            if change.in_controlled_shutdown > 0)
    });
    assert_eq!(changes.count(), 0);
}

#[test]
fn a_broker_in_controlled_shutdown_gets_no_new_replicas() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    assert!(!cluster.shut_down_broker(1));
    for at in 0..20 {
        let topic = crate::cluster::placed_topic(&format!("p{at}"), 1, 2);
        assert_eq!(cluster.create_topic(topic).error_code, ErrorCode::None);
        let partition = cluster.partition(&format!("p{at}"), 0);
        assert!(!partition.has_replica(NodeId(1)), "{partition:?}");
    }
    let response = cluster.create_topic(crate::cluster::placed_topic("wide", 1, 3));
    assert_eq!(response.error_code, ErrorCode::InvalidReplicationFactor);
}

#[test]
fn a_heartbeat_can_request_a_fence_and_a_shutdown() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    let beat = BrokerHeartbeatRequest {
        want_fence: true,
        want_shut_down: true,
        ..cluster.heartbeat_request(1)
    };
    let response = cluster.send_heartbeat(beat);
    assert!(response.is_fenced && response.should_shut_down);
    assert_eq!(cluster.partition_state("t"), "2 [2]");
}

/// A cluster with broker 1, whose second directory has `t`, and broker 2.
fn cluster_with_two_directories() -> TestController {
    let mut cluster = TestController::new();
    let mut request = cluster.registration_request(1);
    request.log_dirs.push(fixed_uuid(0x0d, 101));
    cluster.send_registration(&request);
    cluster.unfence_broker(1);
    cluster.register_broker(2);
    cluster.unfence_broker(2);
    let id = cluster.create_assigned_topic("t", &[&[1, 2]]);
    assert_eq!(
        cluster.partition("t", 0).directories,
        [DirectoryId::UNASSIGNED, DirectoryId(broker_directory(2))]
    );
    let code =
        crate::alter_partition::assign_directory(&mut cluster, 1, fixed_uuid(0x0d, 101), id, 0);
    assert_eq!(code, ErrorCode::None);
    cluster
}

fn fail_directories(
    cluster: &mut TestController,
    id: i32,
    directories: &[quorate_types::Uuid],
) -> Vec<&'static str> {
    let beat = BrokerHeartbeatRequest {
        offline_log_dirs: directories.to_vec(),
        ..cluster.heartbeat_request(id)
    };
    cluster.record_names_written_by(|cluster| drop(cluster.send_heartbeat(beat)))
}

#[test]
fn replicas_in_a_failed_directory_leave_their_isrs() {
    let mut cluster = cluster_with_two_directories();
    let names = fail_directories(&mut cluster, 1, &[fixed_uuid(0x0d, 101)]);
    assert_eq!(names, ["PartitionChangeRecord", "BrokerRegistrationChangeRecord"]);
    assert_eq!(cluster.partition_state("t"), "2 [2]");
    let broker = cluster.broker(1);
    assert_eq!(broker.directories, [DirectoryId(broker_directory(1))]);
    // A failure is handled only once.
    assert_eq!(fail_directories(&mut cluster, 1, &[fixed_uuid(0x0d, 101)]).len(), 0);
    // An unknown directory is ignored.
    assert_eq!(fail_directories(&mut cluster, 2, &[fixed_uuid(0x0d, 77)]).len(), 0);
}

#[test]
fn the_registration_keeps_its_directories_if_all_fail() {
    let mut cluster = cluster_with_two_directories();
    let names = fail_directories(&mut cluster, 1, &[broker_directory(1), fixed_uuid(0x0d, 101)]);
    assert_eq!(names, ["PartitionChangeRecord"]);
    assert_eq!(cluster.partition_state("t"), "2 [2]");
    let broker = cluster.broker(1);
    assert_eq!(broker.directories.len(), 2);
}

#[test]
fn a_directory_can_fail_after_its_topic_was_deleted() {
    let mut cluster = cluster_with_two_directories();
    cluster.set_topic_config("t", "min.insync.replicas", "2");
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    assert_eq!(cluster.partition_state("t"), "- [] elr [1,2] last [1]");
    crate::topics::delete_topic(&mut cluster, "t");
    cluster.unfence_broker(1);
    let names = fail_directories(&mut cluster, 1, &[fixed_uuid(0x0d, 101)]);
    assert_eq!(names, ["BrokerRegistrationChangeRecord"]);
}

#[test]
fn only_the_epoch_of_a_clean_shutdown_lets_a_new_process_register_at_once() {
    let mut cluster = TestController::with_brokers(1);
    let epoch = cluster.broker_epoch(1);
    let register = |cluster: &mut TestController, previous_epoch| {
        let mut request = cluster.registration_request(1);
        request.previous_broker_epoch = previous_epoch;
        cluster.send_registration(&request).error_code
    };
    let duplicate = ErrorCode::DuplicateBrokerRegistration;
    assert_eq!(register(&mut cluster, epoch), duplicate, "the broker is not fenced");

    assert!(cluster.shut_down_broker(1));
    assert_eq!(register(&mut cluster, -1), duplicate);
    assert_eq!(register(&mut cluster, epoch - 1), duplicate);
    assert_eq!(register(&mut cluster, epoch), ErrorCode::None);

    cluster.fence_broker(1);
    assert_eq!(register(&mut cluster, epoch), duplicate, "a copy of the directory");
}

/// Otherwise a cluster of three brokers could not create topics during a rolling restart.
#[test]
fn a_broker_that_has_stopped_cleanly_gets_new_replicas_again() {
    let mut cluster = TestController::with_brokers(2);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    assert!(!cluster.shut_down_broker(1));
    assert_eq!(usable_brokers(cluster.image()).len(), 1);

    cluster.unfence_broker(2);
    assert!(cluster.shut_down_broker(1));
    assert!(cluster.is_fenced(1) && cluster.broker(1).in_controlled_shutdown);

    let created = cluster.create_topic(crate::cluster::placed_topic("wide", 1, 2));
    assert_eq!(created.error_code, ErrorCode::None);
    assert_eq!(cluster.partition_state("wide"), "2 [2]");

    cluster.advance_time(10_000);
    cluster.start_brokers(1);
    cluster.create_assigned_topic("after-restart", &[&[1]]);
    assert_eq!(usable_brokers(cluster.image()).len(), 2);
}

#[test]
fn a_failed_directory_leads_again_only_after_a_new_registration() {
    let mut cluster = TestController::with_brokers(1);
    cluster.create_assigned_topic("t", &[&[1]]);
    fail_directories(&mut cluster, 1, &[broker_directory(1)]);
    assert_eq!(cluster.partition("t", 0).leader, None);

    cluster.advance_time(10_000);
    cluster.start_brokers(1);
    assert_eq!(cluster.partition("t", 0).leader, Some(NodeId(1)));
}

#[test]
fn a_worker_that_lags_does_not_hold_up_a_broker() {
    let mut shards = Shards::new(1, 1);
    let registration = shards.registration(2);
    let cluster = &mut shards.0;
    cluster.send_registration(&registration);
    cluster.unfence_broker(2);
    cluster.create_assigned_topic("replicated", &[&[2]]);

    // The worker reports no progress after the first request.
    assert!(!cluster.shut_down_broker(2));
    assert!(cluster.shut_down_broker(2));
}
