//! AlterPartition and AssignReplicasToDirs.

use quorate_metadata::LeaderRecovery;
use quorate_protocol::messages::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerState, RequestPartitionData,
    RequestTopicData, ResponsePartitionData,
};
use quorate_protocol::messages::assign_replicas_to_dirs::{
    self as dirs, AssignReplicasToDirsRequest, AssignReplicasToDirsResponse,
};
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{DirectoryId, ErrorCode, TopicId, Uuid};

use crate::cluster::{RejectedCase, TestController, broker_directory, fixed_uuid, node_list};

/// A proposal for partition 0 of the topic: the ISR, with the current epoch of each member.
pub fn isr_proposal(cluster: &TestController, topic: &str, isr: &[i32]) -> RequestPartitionData {
    let partition = cluster.partition(topic, 0);
    let member = |id: &i32| BrokerState {
        broker_id: *id,
        broker_epoch: cluster.broker_epoch(*id),
        ..Default::default()
    };
    RequestPartitionData {
        partition_index: 0,
        leader_epoch: partition.leader_epoch.0,
        new_isr: isr.to_vec(),
        new_isr_with_epochs: isr.iter().map(member).collect(),
        leader_recovery_state: partition.leader_recovery.to_wire(),
        partition_epoch: partition.partition_epoch.0,
        ..Default::default()
    }
}

/// Sends a proposal from the broker.
pub fn send_isr_proposal(
    cluster: &mut TestController,
    sender: i32,
    topic: TopicId,
    proposal: RequestPartitionData,
) -> ResponsePartitionData {
    let request = AlterPartitionRequest {
        broker_id: sender,
        broker_epoch: cluster.broker_epoch(sender),
        topics: vec![RequestTopicData {
            topic_id: topic.0,
            partitions: vec![proposal],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response: AlterPartitionResponse = cluster.send_request(request);
    assert_eq!(response.error_code, NoError);
    response.topics[0].partitions[0].clone()
}

/// Changes the ISR of partition 0.
pub fn set_isr(cluster: &mut TestController, topic: &str, isr: &[i32]) -> ErrorCode {
    let id = cluster.image().topics().by_name(topic).expect("the topic exists").id();
    let leader = cluster.partition(topic, 0).leader.expect("a leader").0;
    let proposal = isr_proposal(cluster, topic, isr);
    send_isr_proposal(cluster, leader, id, proposal).error_code
}

/// Assigns the broker's replica to the directory.
pub fn assign_directory(
    cluster: &mut TestController,
    broker: i32,
    directory: Uuid,
    topic: TopicId,
    partition: i32,
) -> ErrorCode {
    let request = AssignReplicasToDirsRequest {
        broker_id: broker,
        broker_epoch: cluster.broker_epoch(broker),
        directories: vec![dirs::RequestDirectoryData {
            id: directory,
            topics: vec![dirs::RequestTopicData {
                topic_id: topic.0,
                partitions: vec![dirs::RequestPartitionData {
                    partition_index: partition,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let response: AssignReplicasToDirsResponse = cluster.send_request(request);
    if !response.error_code.is_none() {
        return response.error_code;
    }
    response.directories[0].topics[0].partitions[0].error_code
}

#[test]
fn a_leader_shrinks_and_grows_its_isr() {
    let mut cluster = TestController::with_brokers(3);
    let topic = cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    let shrink = isr_proposal(&cluster, "t", &[1, 2]);
    let response = send_isr_proposal(&mut cluster, 1, topic, shrink);
    assert_eq!(response.error_code, NoError);
    assert_eq!((response.leader_id, response.leader_epoch, response.partition_epoch), (1, 0, 1));
    assert_eq!(response.isr, [1, 2]);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 3]), NoError);
    assert_eq!(cluster.partition_state("t"), "1 [1,2,3]");
    // Without a change there is no record, and the response has the current state.
    let same = isr_proposal(&cluster, "t", &[1, 2, 3]);
    let names = cluster.record_names_written_by(|cluster| {
        let response = send_isr_proposal(cluster, 1, topic, same);
        assert_eq!((response.error_code, response.partition_epoch), (NoError, 2));
    });
    assert!(names.is_empty());
}

#[test]
fn before_metadata_version_12_a_shrinking_isr_increases_the_leader_epoch() {
    for (version, epoch) in [(11, 1), (12, 0)] {
        let mut cluster = TestController::at_metadata_version(version);
        cluster.start_brokers(2);
        cluster.create_assigned_topic("t", &[&[1, 2]]);
        assert_eq!(set_isr(&mut cluster, "t", &[1]), NoError);
        assert_eq!(cluster.partition("t", 0).leader_epoch.0, epoch, "at {version}");
        assert_eq!(set_isr(&mut cluster, "t", &[1, 2]), NoError);
        assert_eq!(cluster.partition("t", 0).leader_epoch.0, epoch, "at {version}");
    }
}

#[test]
fn request_version_2_has_no_broker_epochs() {
    let mut cluster = TestController::with_brokers(2);
    let topic = cluster.create_assigned_topic("t", &[&[1, 2]]);
    cluster.with_request_version(2, |cluster| {
        let mut shrink = isr_proposal(cluster, "t", &[1]);
        shrink.new_isr_with_epochs.clear();
        assert_eq!(send_isr_proposal(cluster, 1, topic, shrink).error_code, NoError);
    });
    assert_eq!(cluster.partition_state("t"), "1 [1]");
}

#[test]
fn invalid_proposals_are_rejected_with_the_first_error() {
    let mut cluster = TestController::with_brokers(4);
    let topic = cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    cluster.fence_broker(3);
    cluster.create_assigned_topic("of-4", &[&[4, 1]]);
    assert!(!cluster.shut_down_broker(4));
    let wide = cluster.create_assigned_topic("wide", &[&[1, 2]]);
    let _ = wide;

    let good = isr_proposal(&cluster, "t", &[1, 2]);
    let cases: Vec<RejectedCase<RequestPartitionData>> = vec![
        (ErrorCode::UnknownTopicOrPartition, |p| p.partition_index = 1),
        (ErrorCode::NotController, |p| p.leader_epoch += 1),
        (ErrorCode::NotController, |p| p.partition_epoch += 1),
        (ErrorCode::FencedLeaderEpoch, |p| p.leader_epoch -= 1),
        (ErrorCode::InvalidUpdateVersion, |p| p.partition_epoch -= 1),
        (ErrorCode::InvalidRequest, |p| p.new_isr_with_epochs.clear()),
        (ErrorCode::InvalidRequest, |p| p.new_isr_with_epochs[0].broker_id = 2),
        (ErrorCode::InvalidRequest, |p| p.new_isr_with_epochs[1].broker_id = 4),
        (ErrorCode::InvalidRequest, |p| drop(p.new_isr_with_epochs.remove(0))),
        (ErrorCode::InvalidRequest, |p| p.leader_recovery_state = 1),
        (ErrorCode::InvalidRequest, |p| p.leader_recovery_state = 2),
        (ErrorCode::InvalidRequest, |p| p.leader_recovery_state = -1),
        (ErrorCode::IneligibleReplica, |p| p.new_isr_with_epochs[1].broker_id = 3),
        (ErrorCode::IneligibleReplica, |p| p.new_isr_with_epochs[1].broker_epoch -= 1),
    ];

    for (at, (expected, change)) in cases.into_iter().enumerate() {
        let mut bad = good.clone();
        change(&mut bad);
        let end = cluster.node.end();
        assert_eq!(
            send_isr_proposal(&mut cluster, 1, topic, bad).error_code,
            expected,
            "case {at}"
        );
        assert_eq!(cluster.node.end(), end, "case {at}");
    }

    assert_eq!(
        send_isr_proposal(&mut cluster, 2, topic, good.clone()).error_code,
        ErrorCode::InvalidRequest
    );
    for unknown in [TopicId(fixed_uuid(9, 9)), TopicId(Uuid::ZERO)] {
        let response = send_isr_proposal(&mut cluster, 1, unknown, good.clone());
        assert_eq!(response.error_code, ErrorCode::UnknownTopicId);
    }

    let stale: AlterPartitionResponse = cluster.send_request(AlterPartitionRequest {
        broker_id: 1,
        broker_epoch: cluster.broker_epoch(1) - 1,
        ..Default::default()
    });
    assert_eq!(stale.error_code, ErrorCode::StaleBrokerEpoch);
}

#[test]
fn an_ineligible_replica_does_not_affect_other_partitions() {
    let mut cluster = TestController::with_brokers(3);
    let bad = cluster.create_assigned_topic("bad", &[&[1, 2, 3]]);
    let good = cluster.create_assigned_topic("good", &[&[1, 2, 3]]);
    cluster.fence_broker(3);
    let topic = |id: TopicId, proposal| RequestTopicData {
        topic_id: id.0,
        partitions: vec![proposal],
        ..Default::default()
    };
    let request = AlterPartitionRequest {
        broker_id: 1,
        broker_epoch: cluster.broker_epoch(1),
        topics: vec![
            topic(bad, isr_proposal(&cluster, "bad", &[1, 2, 3])),
            topic(good, isr_proposal(&cluster, "good", &[1])),
        ],
        ..Default::default()
    };
    let response: AlterPartitionResponse = cluster.send_request(request);
    let codes: Vec<_> = response.topics.iter().map(|t| t.partitions[0].error_code).collect();
    assert_eq!(codes, [ErrorCode::IneligibleReplica, NoError]);
    assert_eq!(
        (cluster.partition_state("bad"), cluster.partition_state("good")),
        ("1 [1,2]".into(), "1 [1]".into())
    );
}

#[test]
fn a_leader_reports_its_recovery() {
    let mut cluster = TestController::without_elr(2);
    cluster.create_topic_with_configs(
        "t",
        &[&[1, 2]],
        &[("unclean.leader.election.enable", "true")],
    );
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "2! [2]");
    cluster.unfence_broker(1);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2]), ErrorCode::InvalidRequest);
    let topic = cluster.image().topics().by_name("t").expect("there").id();
    let mut recovered = isr_proposal(&cluster, "t", &[1, 2]);
    recovered.leader_recovery_state = LeaderRecovery::Recovered.to_wire();
    let response = send_isr_proposal(&mut cluster, 2, topic, recovered);
    assert_eq!((response.error_code, response.leader_recovery_state), (NoError, 0));
    assert_eq!(cluster.partition_state("t"), "2 [1,2]");
}

#[test]
fn assigning_a_directory_changes_directories_only() {
    let mut cluster = TestController::new();
    let mut request = cluster.registration_request(1);
    request.log_dirs.push(fixed_uuid(0x0d, 101));
    cluster.send_registration(&request);
    cluster.unfence_broker(1);
    cluster.register_broker(2);
    cluster.unfence_broker(2);
    let topic = cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    cluster.fence_broker(2);
    assert_eq!(cluster.partition_state("t"), "1 [1] elr [2]");
    let before = cluster.partition("t", 0);
    let names = cluster.record_names_written_by(|cluster| {
        assert_eq!(assign_directory(cluster, 1, fixed_uuid(0x0d, 101), topic, 0), NoError);
    });
    assert_eq!(names, ["PartitionChangeRecord"]);
    let after = cluster.partition("t", 0);
    assert_eq!(
        after.directories,
        [DirectoryId(fixed_uuid(0x0d, 101)), DirectoryId(broker_directory(2))]
    );
    assert_eq!((after.isr, after.elr), (before.isr, before.elr));
    assert_eq!(after.leader_epoch, before.leader_epoch);
    // Assigning it again writes no record.
    let names = cluster.record_names_written_by(|cluster| {
        assert_eq!(assign_directory(cluster, 1, fixed_uuid(0x0d, 101), topic, 0), NoError);
    });
    assert!(names.is_empty());
}

#[test]
fn a_replica_that_starts_empty_in_another_directory_leaves_the_elr() {
    let mut cluster = TestController::with_brokers(2);
    let topic = cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    cluster.fence_broker(2);
    cluster.fence_broker(1);
    cluster.advance_time(9100);
    // The broker stopped cleanly, but returns without the replica's directory.
    let other = fixed_uuid(0x0d, 102);
    let mut request = cluster.registration_request(2);
    request.previous_broker_epoch = cluster.broker_epoch(2);
    request.log_dirs = vec![other];
    cluster.send_registration(&request);
    cluster.unfence_broker(2);
    assert_eq!(cluster.partition_state("t"), "- [] elr [1,2] last [1]");
    assert_eq!(assign_directory(&mut cluster, 2, other, topic, 0), NoError);
    assert_eq!(cluster.partition_state("t"), "- [] elr [1] last [1]");
    let elected = cluster.elect_leaders(0, Some(("t", 0)));
    assert_eq!(elected[0].2, ErrorCode::PreferredLeaderNotAvailable);
}

#[test]
fn a_replica_in_an_offline_directory_leaves_the_isr() {
    let mut cluster = TestController::with_brokers(2);
    let topic = cluster.create_assigned_topic("t", &[&[1, 2]]);
    let mut heartbeat = cluster.heartbeat_request(1);
    heartbeat.offline_log_dirs = vec![fixed_uuid(0x0d, 101)];
    cluster.send_heartbeat(heartbeat);

    let names = cluster.record_names_written_by(|cluster| {
        assert_eq!(assign_directory(cluster, 1, fixed_uuid(0x0d, 101), topic, 0), NoError);
    });
    assert_eq!(names, ["PartitionChangeRecord", "PartitionChangeRecord"]);
    assert_eq!(cluster.partition_state("t"), "2 [2]");
    assert_eq!(cluster.partition("t", 0).replicas, node_list(&[1, 2]));
}

#[test]
fn each_directory_assignment_is_checked_independently() {
    let mut cluster = TestController::with_brokers(3);
    let topic = cluster.create_assigned_topic("t", &[&[1, 2]]);
    let cluster = &mut cluster;
    let own = broker_directory(1);
    assert_eq!(
        assign_directory(cluster, 1, own, TopicId(fixed_uuid(9, 9)), 0),
        ErrorCode::UnknownTopicId
    );
    assert_eq!(assign_directory(cluster, 1, own, topic, 1), ErrorCode::UnknownTopicOrPartition);
    assert_eq!(
        assign_directory(cluster, 3, broker_directory(3), topic, 0),
        ErrorCode::NotLeaderOrFollower
    );
    assert_eq!(assign_directory(cluster, 9, own, topic, 0), ErrorCode::StaleBrokerEpoch);
    let mut old = TestController::at_metadata_version(16);
    old.start_brokers(1);
    let topic = old.create_assigned_topic("t", &[&[1]]);
    assert_eq!(assign_directory(&mut old, 1, own, topic, 0), ErrorCode::UnsupportedVersion);
}

#[test]
fn an_isr_has_no_duplicates_and_a_recovered_leader_cannot_recover_again() {
    let mut cluster = TestController::with_brokers(3);
    let id = cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 1]), ErrorCode::InvalidRequest);

    let mut proposal = isr_proposal(&cluster, "t", &[1]);
    proposal.leader_recovery_state = LeaderRecovery::Recovering.to_wire();
    let response = send_isr_proposal(&mut cluster, 1, id, proposal);
    assert_eq!(response.error_code, ErrorCode::InvalidRequest);

    // An uncleanly elected leader may confirm that it is still recovering.
    assert_eq!(set_isr(&mut cluster, "t", &[1]), NoError);
    cluster.fence_broker(1);
    cluster.elect_leaders(1, None);
    assert_eq!(set_isr(&mut cluster, "t", &[2]), NoError);
    assert_eq!(cluster.partition_state("t"), "2! [2]");
}
