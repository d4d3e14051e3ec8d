//! Operations on many partitions take several steps. The result is the same as in one step, and
//! other requests can run in between.

use std::time::Duration;

use quorate_engine::EngineConfig;
use quorate_protocol::messages::elect_leaders::TopicPartitions;
use quorate_protocol::messages::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, BrokerHeartbeatRequest,
    BrokerHeartbeatResponse, BrokerRegistrationRequest, ElectLeadersRequest, ElectLeadersResponse,
    UnregisterBrokerRequest, assign_replicas_to_dirs as dirs,
};
use quorate_protocol::records::MetadataRecord;
use quorate_types::{DirectoryId, ErrorCode, NodeId, Uuid};

use crate::alter_partition::set_isr;
use crate::cluster::{TestController, fixed_uuid, placed_topic};
use crate::crashed_brokers::report_crash;

/// A cluster with this maximum number of records in a step.
fn cluster_with_step_size(records: usize) -> TestController {
    let mut limits = EngineConfig::default();
    limits.max_step_records = records;
    TestController::with_engine_limits(limits, |_| {})
}

/// A cluster with four brokers, and partitions with one to three replicas.
fn filled_cluster(records: usize) -> TestController {
    let mut cluster = cluster_with_step_size(records);
    cluster.start_brokers(4);
    for (name, factor) in [("one", 1), ("two", 2), ("three", 3)] {
        let created = cluster.create_topic(placed_topic(name, 12, factor));
        assert_eq!(created.error_code, ErrorCode::None);
    }
    cluster.create_topic_with_configs("kept", &[&[1, 2], &[2, 1]], &[("min.insync.replicas", "2")]);
    cluster
}

/// A registration with a second directory.
fn registration_with_two_directories(
    cluster: &mut TestController,
    id: i32,
) -> BrokerRegistrationRequest {
    let mut registration = cluster.registration_request(id);
    registration.log_dirs.push(fixed_uuid(0x0e, 1));
    registration
}

/// A request that assigns all of the broker's replicas of a topic to one directory.
fn assignment_request(
    cluster: &TestController,
    broker: i32,
    topic: &str,
    directory: Uuid,
) -> AssignReplicasToDirsRequest {
    let topic = cluster.image().topics().by_name(topic).expect("created");
    let held = topic.partitions().filter(|(_, partition)| partition.has_replica(NodeId(broker)));
    let partitions = held.map(|(partition_index, _)| dirs::RequestPartitionData {
        partition_index,
        ..Default::default()
    });
    AssignReplicasToDirsRequest {
        broker_id: broker,
        broker_epoch: cluster.broker_epoch(broker),
        directories: vec![dirs::RequestDirectoryData {
            id: directory,
            topics: vec![dirs::RequestTopicData {
                topic_id: topic.id().0,
                partitions: partitions.collect(),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Runs `act` with different sizes of steps, and compares the resulting topics.
fn compare_step_sizes(name: &str, act: impl Fn(&mut TestController)) {
    let mut at_once = filled_cluster(1_000_000);
    act(&mut at_once);
    for records in [1, 3, 10] {
        let mut in_steps = filled_cluster(records);
        act(&mut in_steps);
        in_steps.advance_time(0);
        let one = at_once.image().topics();
        let other = in_steps.image().topics();
        assert!(one == other, "{name} in steps of {records}");
        assert_eq!(other.find_index_error(), None);
    }
}

#[test]
fn operations_in_steps_have_the_same_result_as_at_once() {
    compare_step_sizes("fencing", |cluster| cluster.fence_broker(1));

    compare_step_sizes("unfencing", |cluster| {
        cluster.fence_broker(1);
        cluster.unfence_broker(1);
    });

    compare_step_sizes("a controlled shutdown", |cluster| {
        assert!(!cluster.shut_down_broker(2));
    });

    compare_step_sizes("unregistering", |cluster| {
        assert_eq!(cluster.unregister_broker(3), ErrorCode::None);
    });

    compare_step_sizes("a new process", |cluster| {
        cluster.fence_broker(1);
        // The old session must expire before a new process can register.
        cluster.advance_time(20_000);
        cluster.register_broker(1);
    });

    compare_step_sizes("sessions that run out together", |cluster| {
        cluster.advance_time(5_000);
        (3..=4).for_each(|id| cluster.unfence_broker(id));
        cluster.advance_time(5_000);
    });

    compare_step_sizes("preferred elections", |cluster| {
        cluster.fence_broker(1);
        cluster.unfence_broker(1);
        for topic in ["two", "three"] {
            set_isr(cluster, topic, &[1, 2]);
        }
        cluster.elect_leaders(0, None);
    });

    compare_step_sizes("a failed directory", |cluster| {
        let registration = registration_with_two_directories(cluster, 5);
        cluster.send_registration(&registration);
        cluster.unfence_broker(5);

        let created = cluster.create_topic(placed_topic("more", 20, 2));
        assert_eq!(created.error_code, ErrorCode::None);

        // Put all replicas of broker 5 in the directory that will fail.
        let request = assignment_request(cluster, 5, "more", registration.log_dirs[0]);
        let requested = request.directories[0].topics[0].partitions.len();
        let response: AssignReplicasToDirsResponse = cluster.send_request(request);
        let assigned = &response.directories[0].topics[0].partitions;
        assert_eq!(assigned.len(), requested);
        assert!(assigned.iter().all(|it| it.error_code.is_none()));

        let failed = BrokerHeartbeatRequest {
            offline_log_dirs: vec![registration.log_dirs[0]],
            ..cluster.heartbeat_request(5)
        };
        cluster.send_heartbeat(failed);
        let left = cluster.image().topics().broker_counts(NodeId(5));
        assert_eq!(left.leaders, 0);
    });
}

/// Advances the time while these brokers send heartbeats.
fn advance_with_heartbeats(cluster: &mut TestController, ids: &[i32], ms: u64) {
    for _ in 0..ms / 1000 {
        cluster.advance_time(1000);
        ids.iter().for_each(|id| cluster.unfence_broker(*id));
    }
}

#[test]
fn a_heartbeat_cancels_fencing_and_the_broker_leads_again() {
    let mut cluster = filled_cluster(1);
    advance_with_heartbeats(&mut cluster, &[2, 3, 4], 8_000);
    let led = cluster.image().topics().broker_counts(NodeId(1)).leaders;
    // Its session expires, and fencing starts.
    cluster.node.stall(Duration::from_millis(1_001));
    while cluster.image().topics().leaderless_count() < 2 {
        cluster.submit_request(cluster.heartbeat_request(2));
    }
    let left = cluster.image().topics().broker_counts(NodeId(1)).leaders;
    assert!(0 < left && left < led, "{left} of {led}");
    cluster.unfence_broker(1);
    cluster.advance_time(0);
    assert!(!cluster.is_fenced(1));
    assert_eq!(cluster.image().topics().leaderless_count(), 0);
    assert!(cluster.image().topics().broker_counts(NodeId(1)).leaders > left);
}

#[test]
fn a_heartbeat_in_steps_ends_when_the_broker_sends_the_next_one() {
    let mut cluster = filled_cluster(1);
    let fence = BrokerHeartbeatRequest { want_fence: true, ..cluster.heartbeat_request(1) };
    let fencing = cluster.submit_request(fence);
    cluster.node.stall(Duration::from_millis(1));
    cluster.unfence_broker(1);
    cluster.advance_time(0);
    let response = cluster.take_response::<BrokerHeartbeatResponse>(fencing);
    assert!(!response.expect("it is over").is_fenced);
    assert!(!cluster.is_fenced(1));
    assert_eq!(cluster.image().topics().leaderless_count(), 0);
}

#[test]
fn no_leader_moves_between_brokers_that_expire_together() {
    let mut cluster = filled_cluster(2);
    advance_with_heartbeats(&mut cluster, &[4], 8_000);
    let leaders_on =
        |cluster: &TestController, id| cluster.image().topics().broker_counts(NodeId(id)).leaders;
    let before = [1, 2, 3].map(|id| leaders_on(&cluster, id));
    cluster.node.stall(Duration::from_millis(1_001));
    for _ in 0..200 {
        cluster.submit_request(cluster.heartbeat_request(4));
        let now = [1, 2, 3].map(|id| leaders_on(&cluster, id));
        assert!(now.iter().zip(&before).all(|(now, before)| now <= before));
    }
    assert_eq!([1, 2, 3].map(|id| leaders_on(&cluster, id)), [0; 3]);
    let fenced = cluster.image().brokers().filter(|broker| broker.fenced);
    assert_eq!(fenced.count(), 3);
}

#[test]
fn a_broker_that_is_being_fenced_joins_no_isr() {
    let mut cluster = filled_cluster(1);
    let beat = BrokerHeartbeatRequest { want_fence: true, ..cluster.heartbeat_request(1) };
    let fencing = cluster.submit_request(beat);
    assert!(!cluster.is_fenced(1));
    let created = cluster.create_topic(placed_topic("new", 8, 4));
    assert_eq!(created.error_code, ErrorCode::None);
    let new = cluster.image().topics().by_name("new").expect("created");
    for (index, partition) in new.partitions() {
        assert!(!partition.is_in_isr(NodeId(1)), "new-{index}: {partition:?}");
    }
    assert_eq!(set_isr(&mut cluster, "new", &[1, 2, 3, 4]), ErrorCode::IneligibleReplica);
    assert_eq!(cluster.take_response::<BrokerHeartbeatResponse>(fencing), None);
    cluster.advance_time(0);
    assert_eq!(cluster.image().topics().broker_counts(NodeId(1)).leaders, 0);
}

#[test]
fn a_heartbeat_does_not_cancel_unregistering() {
    let mut cluster = filled_cluster(1);
    let removal =
        cluster.submit_request(UnregisterBrokerRequest { broker_id: 1, ..Default::default() });
    cluster.unfence_broker(1);
    cluster.advance_time(0);
    assert!(cluster.node.take_response(removal).expect("it is done").is_ok());
    assert!(cluster.image().broker(NodeId(1)).is_none());
    let counts = cluster.image().topics().broker_counts(NodeId(1));
    assert_eq!(counts.leaders, 0);
}

/// Sends a heartbeat three times without waiting for a response, as a broker does whose requests
/// time out.
fn repeat_heartbeat(cluster: &mut TestController, request: &BrokerHeartbeatRequest) {
    for _ in 0..3 {
        cluster.submit_request(request.clone());
        cluster.node.stall(Duration::from_millis(1));
    }
}

#[test]
fn repeated_heartbeats_do_not_interrupt_a_controlled_shutdown() {
    let mut cluster = filled_cluster(1);
    let request = BrokerHeartbeatRequest { want_shut_down: true, ..cluster.heartbeat_request(1) };
    repeat_heartbeat(&mut cluster, &request);
    cluster.advance_time(0);
    assert_eq!(cluster.image().topics().broker_counts(NodeId(1)).leaders, 0);
}

#[test]
fn repeated_heartbeats_do_not_interrupt_the_elections_after_unfencing() {
    let mut cluster = filled_cluster(1);
    (1..=4).rev().for_each(|id| cluster.fence_broker(id));
    let request = cluster.heartbeat_request(1);
    repeat_heartbeat(&mut cluster, &request);
    cluster.advance_time(0);

    // Broker 1 was fenced last, so it can lead every partition that it has a replica of.
    let topics = cluster.image().topics();
    for name in ["one", "two", "three", "kept"] {
        for (index, partition) in topics.by_name(name).expect("created").partitions() {
            let has_replica = partition.has_replica(NodeId(1));
            assert_eq!(partition.leader, has_replica.then_some(NodeId(1)), "{name}-{index}");
        }
    }
}

#[test]
fn a_step_with_more_records_than_a_batch_is_split() {
    let operations: [fn(&mut TestController); 4] = [
        |cluster| cluster.fence_broker(1),
        |cluster| advance_with_heartbeats(cluster, &[2], 11_000),
        |cluster| assert_eq!(cluster.unregister_broker(1), ErrorCode::None),
        |cluster| {
            cluster.fence_broker(2);
            cluster.fence_broker(1);
            advance_with_heartbeats(cluster, &[2], 11_000);
            cluster.register_broker(1);
            cluster.elect_leaders(1, None);
        },
    ];
    for operation in operations {
        let mut limits = EngineConfig::default();
        limits.max_batch_records = 3;
        let mut cluster = TestController::with_engine_limits(limits, |_| {});
        cluster.start_brokers(2);
        cluster.create_assigned_topic("a", &[&[1, 2], &[1, 2]]);
        cluster.create_assigned_topic("b", &[&[1, 2], &[1, 2]]);

        operation(&mut cluster);
        assert_eq!(cluster.image().topics().broker_counts(NodeId(2)).leaders, 4);
    }
}

#[test]
fn partitions_that_need_no_record_also_end_a_step() {
    let mut cluster = cluster_with_step_size(2);
    cluster.start_brokers(1);
    cluster.create_topic(placed_topic("t", 20, 1));
    cluster.fence_broker(1);

    let partitions = (0..20).collect();
    let named = TopicPartitions { topic: "t".into(), partitions, ..Default::default() };
    for topic_partitions in [None, Some(vec![named])] {
        let request =
            ElectLeadersRequest { election_type: 1, topic_partitions, ..Default::default() };
        let id = cluster.submit_request(request);
        assert_eq!(cluster.take_response::<ElectLeadersResponse>(id), None);

        cluster.advance_time(0);
        let response: ElectLeadersResponse = cluster.take_response(id).unwrap();
        assert_eq!(response.replica_election_results[0].partition_result.len(), 20);
    }
}

#[test]
fn a_broker_that_is_being_unregistered_stays_inactive_although_it_sends_heartbeats() {
    let mut cluster = filled_cluster(1);
    cluster.submit_request(BrokerHeartbeatRequest {
        want_fence: true,
        ..cluster.heartbeat_request(1)
    });
    cluster.submit_request(UnregisterBrokerRequest { broker_id: 1, ..Default::default() });
    cluster.node.stall(Duration::from_millis(1));

    let records = cluster.records_written_by(|cluster| {
        cluster.unfence_broker(1);
        assert_eq!(cluster.create_topic(placed_topic("new", 8, 1)).error_code, ErrorCode::None);
        cluster.advance_time(0);
    });
    for record in records {
        assert!(!matches!(record.data, MetadataRecord::PartitionChange(new) if new.leader == 1));
    }
}

#[test]
fn an_outdated_heartbeat_does_not_overwrite_the_cordoned_directories() {
    let mut limits = EngineConfig::default();
    limits.max_step_records = 1;
    let version = quorate_metadata::MetadataVersion::LATEST.level();
    let mut cluster = TestController::at_metadata_version_with_limits(version, limits);
    cluster.start_brokers(1);
    cluster.create_topic(placed_topic("t", 20, 1));
    cluster.fence_broker(1);

    for cordoned in [vec![crate::cluster::broker_directory(1)], Vec::new()] {
        let mut request = cluster.heartbeat_request(1);
        request.cordoned_log_dirs = Some(cordoned);
        cluster.submit_request(request);
        cluster.node.stall(Duration::from_millis(1));
    }
    cluster.advance_time(0);
    assert!(cluster.broker(1).is_placeable());
}

/// The evidence of the crash may be wrong, and no later heartbeat would repeat the elections.
#[test]
fn a_reported_crash_does_not_interrupt_the_elections_after_unfencing() {
    let mut cluster = cluster_with_step_size(1);
    cluster.start_brokers(1);
    cluster.create_topic(placed_topic("t", 20, 1));
    cluster.fence_broker(1);

    cluster.submit_request(cluster.heartbeat_request(1));
    cluster.node.stall(Duration::from_millis(1));
    assert!(cluster.image().topics().leaderless_count() > 0);
    report_crash(&mut cluster, 1);
    cluster.advance_time(0);

    cluster.unfence_broker(1);
    assert_eq!(cluster.image().topics().leaderless_count(), 0);
}

#[test]
fn a_heartbeat_in_steps_reports_that_a_newer_heartbeat_has_fenced_the_broker() {
    let mut cluster = cluster_with_step_size(1);
    cluster.start_brokers(2);
    cluster.create_assigned_topic("t", &[&[2][..]; 200]);
    cluster.fence_broker(2);
    cluster.fence_broker(1);

    // The elections visit each leaderless partition, but the fencing has no partition to change.
    let unfencing = cluster.submit_request(cluster.heartbeat_request(1));
    cluster.node.stall(Duration::from_millis(1));
    cluster.fence_broker(1);
    cluster.advance_time(0);

    let response: BrokerHeartbeatResponse = cluster.take_response(unfencing).unwrap();
    assert!(response.is_fenced);
}

#[test]
fn an_assignment_that_has_written_records_is_not_refused_when_another_process_appears() {
    let mut cluster = cluster_with_step_size(1);
    let registration = registration_with_two_directories(&mut cluster, 1);
    let directory = registration.log_dirs[1];
    cluster.send_registration(&registration);
    cluster.unfence_broker(1);
    cluster.create_topic(placed_topic("t", 20, 1));

    let assignment = cluster.submit_request(assignment_request(&cluster, 1, "t", directory));
    let second_process = cluster.registration_request(1);
    cluster.submit_request(second_process);
    cluster.advance_time(0);

    let response: AssignReplicasToDirsResponse = cluster.take_response(assignment).unwrap();
    assert_eq!(response.error_code, ErrorCode::None);
    assert_eq!(cluster.partition("t", 19).directory(NodeId(1)), Some(DirectoryId(directory)));
}
