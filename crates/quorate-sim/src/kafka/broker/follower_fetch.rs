//! Kafka's Fetch between replicas without data, version 17 or later.
//!
//! There are no records, so a follower always fetches from offset 0 and gets an empty response at
//! once.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_metadata::PartitionId;
use quorate_protocol::messages::fetch::{
    FetchPartition, FetchTopic, FetchableTopicResponse, PartitionData, ReplicaState,
};
use quorate_protocol::messages::{FetchRequest, FetchResponse};
use quorate_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, TopicId};

/// A follower's request for partitions in ascending order.
pub(super) fn fetch_request(
    follower: NodeId,
    follower_epoch: BrokerEpoch,
    partitions: &[(PartitionId, LeaderEpoch)],
) -> FetchRequest {
    let partition = |(id, epoch): &(PartitionId, LeaderEpoch)| FetchPartition {
        partition: id.index,
        current_leader_epoch: epoch.0,
        log_start_offset: 0,
        ..Default::default()
    };

    FetchRequest {
        replica_state: ReplicaState {
            replica_id: follower.0,
            replica_epoch: follower_epoch.0,
            ..Default::default()
        },
        topics: partitions
            .chunk_by(|(one, _), (next, _)| one.topic == next.topic)
            .map(|of_topic| FetchTopic {
                topic_id: of_topic[0].0.topic.0,
                partitions: of_topic.iter().map(partition).collect(),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    }
}

/// The follower that sends the request. `None` if it comes from a consumer, or has no leader epochs
/// and so does not show whether the follower is in sync.
pub(super) fn fetching_follower(request: &FetchRequest) -> Option<NodeId> {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let has_epochs = partitions.all(|partition| partition.current_leader_epoch >= 0);
    NodeId::from_wire(request.replica_state.replica_id).filter(|_| has_epochs)
}

/// The leader's response. `check` accepts a partition or returns its error.
pub(super) fn fetch_response(
    request: &FetchRequest,
    mut check: impl FnMut(PartitionId, LeaderEpoch) -> Result<(), ErrorCode>,
) -> FetchResponse {
    let mut partition = |topic: &FetchTopic, partition: &FetchPartition| {
        let id = PartitionId::new(TopicId(topic.topic_id), partition.partition);
        let checked = check(id, LeaderEpoch(partition.current_leader_epoch));
        let end = if checked.is_ok() { 0 } else { -1 };
        PartitionData {
            partition_index: id.index,
            error_code: checked.err().unwrap_or(ErrorCode::None),
            high_watermark: end,
            last_stable_offset: end,
            log_start_offset: end,
            records: Some(Bytes::new()),
            ..Default::default()
        }
    };

    let responses = request.topics.iter().map(|topic| FetchableTopicResponse {
        topic: topic.topic.clone(),
        topic_id: topic.topic_id,
        partitions: topic.partitions.iter().map(|requested| partition(topic, requested)).collect(),
        ..Default::default()
    });
    FetchResponse { responses: responses.collect(), ..Default::default() }
}

/// The partitions that the leader has accepted.
pub(super) fn accepted_partitions(response: &FetchResponse) -> BTreeSet<PartitionId> {
    let partitions = response.responses.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|partition| (TopicId(topic.topic_id), partition))
    });
    partitions
        .filter(|(_, partition)| partition.error_code.is_none())
        .map(|(topic, partition)| PartitionId::new(topic, partition.partition_index))
        .collect()
}
