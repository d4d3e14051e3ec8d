//! Directory assignments with scripted responses of a controller.

use quorate_protocol::messages::assign_replicas_to_dirs::{
    ResponseDirectoryData, ResponsePartitionData, ResponseTopicData,
};
use quorate_types::{ErrorCode, Uuid};

use super::*;
use crate::testing::partition_id;

fn at(millis: u64) -> MonoTime {
    MonoTime(millis * 1000)
}

fn directory(n: u8) -> DirectoryId {
    DirectoryId(Uuid::from_bytes([n; 16]))
}

fn registered_manager() -> AssignmentsManager {
    let mut assignments = AssignmentsManager::new(NodeId(1));
    assignments.on_registered(at(0), BrokerEpoch(7));
    assignments
}

fn count_replicas(request: &AssignReplicasToDirsRequest) -> usize {
    let topics = request.directories.iter().flat_map(|dir| &dir.topics);
    topics.map(|topic| topic.partitions.len()).sum()
}

fn response_to(
    request: &AssignReplicasToDirsRequest,
    error: impl Fn(PartitionId) -> ErrorCode,
) -> AssignReplicasToDirsResponse {
    let partition = |topic: Uuid, index: i32| ResponsePartitionData {
        partition_index: index,
        error_code: error(PartitionId::new(TopicId(topic), index)),
        ..Default::default()
    };
    let topic = |topic: &RequestTopicData| ResponseTopicData {
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .iter()
            .map(|requested| partition(topic.topic_id, requested.partition_index))
            .collect(),
        ..Default::default()
    };
    AssignReplicasToDirsResponse {
        directories: request
            .directories
            .iter()
            .map(|directory| ResponseDirectoryData {
                id: directory.id,
                topics: directory.topics.iter().map(topic).collect(),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}

#[test]
fn assignments_within_100_ms_are_sent_together() {
    let mut assignments = registered_manager();
    assignments.queue_assignment(at(0), partition_id(1, 0), directory(2));
    assignments.queue_assignment(at(50), partition_id(1, 1), directory(1));
    assignments.queue_assignment(at(90), partition_id(2, 5), directory(2));
    assert_eq!(assignments.deadline(), Some(at(100)), "100 ms after the first");
    assignments.tick(at(100));
    let (_, request) = assignments.poll().expect("sent");
    assert_eq!((request.broker_id, request.broker_epoch), (1, 7));
    let directories: Vec<(Uuid, Vec<usize>)> = request
        .directories
        .iter()
        .map(|dir| (dir.id, dir.topics.iter().map(|topic| topic.partitions.len()).collect()))
        .collect();
    assert_eq!(directories, [(directory(1).0, vec![1]), (directory(2).0, vec![1, 1])]);
}

#[test]
fn a_full_request_is_sent_immediately_and_the_rest_after_its_response() {
    let mut assignments = registered_manager();
    for index in 0..=2250 {
        assignments.queue_assignment(at(0), partition_id(1, index), directory(1));
    }
    let (request_id, request) = assignments.poll().expect("at once");
    assert_eq!(count_replicas(&request), MAX_REPLICAS_PER_REQUEST);
    assert_eq!(assignments.poll(), None, "one request is pending");
    assignments.on_response(
        at(1),
        request_id,
        Some(response_to(&request, |_| ErrorCode::None)),
        |_| true,
    );
    assignments.tick(at(101));
    let (_, request) = assignments.poll().expect("the rest");
    assert_eq!(count_replicas(&request), 1);
}

#[test]
fn failed_requests_are_retried_with_a_backoff_of_up_to_10_seconds() {
    let mut assignments = registered_manager();
    assignments.queue_assignment(at(0), partition_id(1, 0), directory(1));
    let mut now = at(100);
    for wait in [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000] {
        assignments.tick(now);
        let (request_id, _) = assignments.poll().expect("sent");
        assignments.on_response(now, request_id, None, |_| true);
        let next = now + Duration::from_millis(wait);
        assert_eq!(assignments.deadline(), Some(next));
        now = next;
    }
}

#[test]
fn rejected_and_omitted_assignments_are_sent_again_unless_the_replica_was_removed() {
    let mut assignments = registered_manager();
    for index in 0..4 {
        assignments.queue_assignment(at(0), partition_id(1, index), directory(1));
    }
    assignments.tick(at(100));
    let (request_id, request) = assignments.poll().expect("sent");
    let mut partly = response_to(&request, |id| match id.index {
        0 => ErrorCode::None,
        _ => ErrorCode::NotLeaderOrFollower,
    });
    partly.directories[0].topics[0].partitions.pop();
    assignments.on_response(at(110), request_id, Some(partly), |id| id.index != 1);
    assignments.tick(at(210));
    let (_, request) = assignments.poll().expect("sent");
    let again: Vec<i32> = request.directories[0].topics[0]
        .partitions
        .iter()
        .map(|partition| partition.partition_index)
        .collect();
    assert_eq!(again, [2, 3]);
}

#[test]
fn a_newer_directory_replaces_one_whose_request_failed() {
    let mut assignments = registered_manager();
    assignments.queue_assignment(at(0), partition_id(1, 0), directory(1));
    assignments.tick(at(100));
    let (request_id, _) = assignments.poll().expect("sent");
    assignments.queue_assignment(at(101), partition_id(1, 0), directory(2));
    assignments.on_response(at(102), request_id, None, |_| true);
    assignments.tick(at(1000));
    let (_, request) = assignments.poll().expect("sent");
    assert_eq!(request.directories[0].id, directory(2).0);
    assert_eq!(count_replicas(&request), 1);
}

#[test]
fn assignments_of_removed_replicas_are_not_sent() {
    let mut assignments = registered_manager();
    assignments.queue_assignment(at(0), partition_id(1, 0), directory(1));
    assignments.retain_assignments(|_| false);
    assignments.tick(at(100));
    assert_eq!((assignments.poll(), assignments.deadline()), (None, None));
}

#[test]
fn errors_and_timeouts_prolong_the_backoff_until_a_request_succeeds() {
    let mut assignments = AssignmentsManager::new(NodeId(1));
    assignments.queue_assignment(at(0), partition_id(1, 0), directory(1));
    assert_eq!(assignments.deadline(), None, "not registered");
    let mut now = at(100);
    assignments.on_registered(now, BrokerEpoch(7));

    // No response names the replica, so its assignment stays queued.
    let error = Some(ErrorCode::NotController);
    for (outcome, wait) in [(error, 100), (None, 200), (Some(ErrorCode::None), 100), (error, 100)] {
        let (id, _) = assignments.poll().expect("sent");
        if let Some(error_code) = outcome {
            let response = AssignReplicasToDirsResponse { error_code, ..Default::default() };
            assignments.on_response(now, id, Some(response), |_| true);
        } else {
            now = now + REQUEST_TIMEOUT;
            assignments.tick(now);
        }

        now = now + Duration::from_millis(wait);
        assert_eq!(assignments.deadline(), Some(now));
        assignments.tick(now);
    }

    assignments.queue_assignment(now, partition_id(1, 1), directory(1));
    assignments.tick(now + BATCH_DELAY);
    assert_eq!(std::iter::from_fn(|| assignments.poll()).count(), 1, "one request at a time");
}
