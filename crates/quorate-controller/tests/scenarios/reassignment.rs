//! Partition reassignments.

use quorate_controller::replication::list_reassignments;
use quorate_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::list_partition_reassignments::ListPartitionReassignmentsTopics;
use quorate_protocol::messages::{
    AlterPartitionReassignmentsResponse, ListPartitionReassignmentsRequest,
};
use quorate_types::ErrorCode::None as NoError;
use quorate_types::{DirectoryId, ErrorCode};

use crate::alter_partition::set_isr;
use crate::cluster::{TestController, broker_directory, node_list};

/// Reassigns partition 0 of the topic, or cancels its reassignment.
pub fn reassign_partition(
    cluster: &mut TestController,
    topic: &str,
    replicas: Option<&[i32]>,
) -> ErrorCode {
    send_reassignment(cluster, topic, replicas, true)
}

fn send_reassignment(
    cluster: &mut TestController,
    topic: &str,
    replicas: Option<&[i32]>,
    allow_replication_factor_change: bool,
) -> ErrorCode {
    let partition =
        ReassignablePartition { replicas: replicas.map(<[i32]>::to_vec), ..Default::default() };
    let topic =
        ReassignableTopic { name: topic.into(), partitions: vec![partition], ..Default::default() };
    let response: AlterPartitionReassignmentsResponse =
        cluster.send_request(AlterPartitionReassignmentsRequest {
            allow_replication_factor_change,
            topics: vec![topic],
            ..Default::default()
        });
    assert_eq!(response.error_code, NoError);
    response.responses[0].partitions[0].error_code
}

/// The replicas, and those that are being added and removed.
fn replica_lists(cluster: &TestController) -> (Vec<i32>, Vec<i32>, Vec<i32>) {
    let partition = cluster.partition("t", 0);
    let wire = |nodes: quorate_metadata::NodeList| nodes.iter().map(|node| node.0).collect();
    (wire(partition.replicas), wire(partition.adding), wire(partition.removing))
}

fn expected_replicas(
    replicas_to: &[i32],
    adding: &[i32],
    removing: &[i32],
) -> (Vec<i32>, Vec<i32>, Vec<i32>) {
    (replicas_to.to_vec(), adding.to_vec(), removing.to_vec())
}

#[test]
fn a_reassignment_completes_when_all_targets_are_in_sync() {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[4, 3])), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[4, 3, 1, 2], &[3, 4], &[1, 2]));
    assert_eq!(
        cluster.partition("t", 0).directories,
        [4, 3, 1, 2].map(|id| DirectoryId(broker_directory(id)))
    );
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 3]), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[4, 3, 1, 2], &[3, 4], &[1, 2]));
    // The last target in the ISR moves the leader, so the old leader gets this error.
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 3, 4]), ErrorCode::NewLeaderElected);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[4, 3], &[], &[]));
    assert_eq!(cluster.partition_state("t"), "4 [3,4]");
}

#[test]
fn a_reassignment_can_change_the_replication_factor() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[1, 2, 3])), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[1, 2, 3], &[3], &[]));
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 3]), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[1, 2, 3], &[], &[]));
    // The remaining replica is in sync, so this completes at once. The new leader epoch fences the
    // other.
    let epoch = cluster.partition("t", 0).leader_epoch;
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[1])), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[1], &[], &[]));
    assert_eq!(cluster.partition_state("t"), "1 [1]");
    assert_eq!(cluster.partition("t", 0).leader_epoch.0, epoch.0 + 1);
}

#[test]
fn a_new_target_replaces_the_previous_one() {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    let steps: [(&[i32], _); 4] = [
        (&[1, 3], expected_replicas(&[1, 3, 2], &[3], &[2])),
        // Replicas that were being added are removed again, and those that were being removed stay.
        (&[1, 2, 4], expected_replicas(&[1, 2, 4, 3], &[4], &[3])),
        // Replicas 3 and 4 are still being added, and nothing is being removed.
        (&[1, 2, 3, 4], expected_replicas(&[1, 2, 3, 4], &[4], &[])),
        (&[1, 2], expected_replicas(&[1, 2], &[], &[])),
    ];
    for (at, (target, expected)) in steps.into_iter().enumerate() {
        assert_eq!(reassign_partition(&mut cluster, "t", Some(target)), NoError);
        assert_eq!(replica_lists(&cluster), expected, "step {at}");
    }
}

#[test]
fn cancelling_a_reassignment_restores_the_replicas() {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    assert_eq!(reassign_partition(&mut cluster, "t", None), ErrorCode::NoReassignmentInProgress);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[3, 4])), NoError);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 3]), NoError);
    assert_eq!(reassign_partition(&mut cluster, "t", None), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[1, 2], &[], &[]));
    assert_eq!(cluster.partition_state("t"), "1 [1,2]");
}

#[test]
fn cancelling_without_an_in_sync_replica_needs_unclean_elections() {
    let mut cluster = TestController::without_elr(3);
    cluster.create_assigned_topic("t", &[&[1]]);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[2, 3])), NoError);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2]), NoError);
    cluster.fence_broker(1);
    assert_eq!(cluster.partition_state("t"), "2 [2]");
    assert_eq!(reassign_partition(&mut cluster, "t", None), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[2, 3, 1], &[2, 3], &[1]));
    cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
    assert_eq!(reassign_partition(&mut cluster, "t", None), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[1], &[], &[]));
    assert_eq!(cluster.partition_state("t"), "- [1]");
}

#[test]
fn targets_are_validated() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    let bad = ErrorCode::InvalidReplicaAssignment;
    for target in [&[][..], &[9], &[1, 1]] {
        assert_eq!(reassign_partition(&mut cluster, "t", Some(target)), bad, "{target:?}");
    }
    let unknown = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(reassign_partition(&mut cluster, "u", Some(&[1])), unknown);
    let resized = ErrorCode::InvalidReplicationFactor;
    assert_eq!(send_reassignment(&mut cluster, "t", Some(&[1]), false), resized);
    assert_eq!(send_reassignment(&mut cluster, "t", Some(&[1, 3]), false), NoError);
    // There are three replicas for now, but the replication factor is still two.
    assert_eq!(send_reassignment(&mut cluster, "t", Some(&[1, 2, 3]), false), resized);
    assert_eq!(send_reassignment(&mut cluster, "t", Some(&[3, 2]), false), NoError);
}

#[test]
fn a_removed_replica_leaves_the_elr() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[3])), NoError);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 3]), ErrorCode::NewLeaderElected);
    assert_eq!(cluster.partition_state("t"), "3 [3]");
    let partition = cluster.partition("t", 0);
    assert_eq!((partition.replicas, partition.elr), (node_list(&[3]), node_list(&[])));
}

#[test]
fn ongoing_reassignments_are_listed() {
    let mut cluster = TestController::with_brokers(3);
    cluster.create_assigned_topic("t", &[&[1, 2]]);
    cluster.create_assigned_topic("u", &[&[1, 2]]);
    let list = |cluster: &TestController, topics: Option<&[&str]>| -> Vec<(String, Vec<i32>)> {
        let named = |name: &&str| ListPartitionReassignmentsTopics {
            name: (*name).into(),
            partition_indexes: vec![0, 1],
            ..Default::default()
        };
        let topics = topics.map(|topics| topics.iter().map(named).collect());
        let request = ListPartitionReassignmentsRequest { topics, ..Default::default() };
        let response = list_reassignments(cluster.image(), &request);
        let topics = response.topics.into_iter();
        topics.map(|topic| (topic.name, topic.partitions[0].adding_replicas.clone())).collect()
    };
    assert_eq!(list(&cluster, None), []);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[3, 2])), NoError);
    assert_eq!(list(&cluster, None), [("t".to_string(), vec![3])]);
    assert_eq!(list(&cluster, Some(&["u", "t", "v"])), [("t".to_string(), vec![3])]);
    assert_eq!(list(&cluster, Some(&["u"])), []);
}

/// Kafka 4.2 waits for the replica in both cases, and 4.4 only in the second.
#[test]
fn a_staying_replica_that_is_out_of_sync_delays_only_a_smaller_replication_factor() {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_assigned_topic("t", &[&[1, 2, 3]]);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 3]), NoError);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[1, 2, 4])), NoError);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 3, 4]), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[1, 2, 4], &[], &[]));
    assert_eq!(cluster.partition_state("t"), "1 [1,4]");

    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[1, 2])), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[1, 2, 4], &[], &[4]));
    assert_eq!(set_isr(&mut cluster, "t", &[1, 2, 4]), NoError);
    assert_eq!(replica_lists(&cluster), expected_replicas(&[1, 2], &[], &[]));
}

#[test]
fn removed_replicas_are_sorted_and_an_unclean_cancellation_elects_a_recovering_leader() {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_assigned_topic("t", &[&[2, 1]]);
    reassign_partition(&mut cluster, "t", Some(&[3, 4]));
    assert_eq!(replica_lists(&cluster), expected_replicas(&[3, 4, 1, 2], &[3, 4], &[1, 2]));

    set_isr(&mut cluster, "t", &[2, 3]);
    cluster.fence_broker(2);
    cluster.set_topic_config("t", "unclean.leader.election.enable", "true");
    assert_eq!(reassign_partition(&mut cluster, "t", None), NoError);
    assert_eq!(cluster.partition_state("t"), "1! [1]");
}

/// The brokers 4 and 5 are to replace the brokers 1 and 3, at a minimum ISR of 2. The leader 3 and
/// broker 4 commit without the others.
fn half_finished_move() -> TestController {
    let mut cluster = TestController::with_brokers(5);
    cluster.create_topic_with_configs("t", &[&[3, 1, 2]], &[("min.insync.replicas", "2")]);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[4, 5, 2])), NoError);
    assert_eq!(set_isr(&mut cluster, "t", &[3, 4]), NoError);
    cluster
}

#[test]
fn a_cancellation_does_not_leave_fewer_complete_replicas_than_the_minimum() {
    let mut cluster = half_finished_move();
    assert_eq!(reassign_partition(&mut cluster, "t", None), ErrorCode::InvalidReplicaAssignment);

    cluster.fence_broker(4);
    assert_eq!(cluster.partition_state("t"), "3 [3] elr [4]");
    assert_eq!(reassign_partition(&mut cluster, "t", None), ErrorCode::InvalidReplicaAssignment);

    assert_eq!(set_isr(&mut cluster, "t", &[3, 1]), NoError);
    assert_eq!(reassign_partition(&mut cluster, "t", None), NoError);
}

#[test]
fn an_unfinished_copy_can_be_taken_back_below_the_minimum() {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_topic_with_configs("t", &[&[1, 2]], &[("min.insync.replicas", "2")]);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[1, 4])), NoError);
    cluster.fence_broker(2);
    assert_eq!(cluster.unregister_broker(2), NoError);
    assert_eq!(reassign_partition(&mut cluster, "t", None), NoError);
}

/// Broker 4 is to replace the leader 3, and these two commit without the brokers 1 and 2.
fn move_with_two_copies() -> TestController {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_topic_with_configs("t", &[&[3, 1, 2]], &[("min.insync.replicas", "2")]);
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[4, 1, 2])), NoError);
    assert_eq!(set_isr(&mut cluster, "t", &[3]), NoError);
    assert_eq!(cluster.unregister_broker(1), NoError);
    assert_eq!(cluster.unregister_broker(2), NoError);
    assert_eq!(set_isr(&mut cluster, "t", &[3, 4]), NoError);
    assert_eq!(cluster.partition_state("t"), "3 [3,4]");
    cluster
}

#[test]
fn a_crash_of_the_removed_replica_does_not_end_a_move_that_needs_its_copy() {
    let mut cluster = move_with_two_copies();
    for _ in 0..10 {
        cluster.advance_time(1000);
        cluster.unfence_broker(4);
    }
    cluster.register_broker(3);
    assert_eq!(cluster.partition_state("t"), "4 [4]");

    cluster.elect_leaders(0, Some(("t", 0)));
    cluster.unfence_broker(3);
    assert_eq!(set_isr(&mut cluster, "t", &[4, 3]), NoError);
}

#[test]
fn a_dead_member_of_the_elr_does_not_count_for_the_end_of_a_move() {
    let mut cluster = TestController::with_brokers(4);
    cluster.create_topic_with_configs("t", &[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    [3, 2].into_iter().for_each(|follower| cluster.fence_broker(follower));
    assert_eq!(reassign_partition(&mut cluster, "t", Some(&[4, 2, 3])), NoError);

    assert_eq!(set_isr(&mut cluster, "t", &[1, 4]), NoError);
    assert_eq!(cluster.partition_state("t"), "1 [1,4]");

    cluster.unfence_broker(2);
    assert_eq!(set_isr(&mut cluster, "t", &[1, 4, 2]), ErrorCode::NewLeaderElected);
    assert_eq!(cluster.partition_state("t"), "4 [4,2]");
}

#[test]
fn a_move_does_not_end_with_fewer_complete_replicas_than_the_minimum() {
    let mut cluster = move_with_two_copies();
    cluster.register_broker(1);
    cluster.unfence_broker(1);
    assert_eq!(set_isr(&mut cluster, "t", &[3, 4, 1]), ErrorCode::NewLeaderElected);
    assert_eq!(cluster.partition_state("t"), "4 [4,1]");
}
