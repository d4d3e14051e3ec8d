//! Requests of peers: converts Kafka's messages for Raft. `responses.rs` converts the responses.
//!
//! The cluster id, topic and partition are checked here, in Kafka's order. Raft checks the rest.

use quorate_protocol::messages::{
    self, AddRaftVoterResponse, BeginQuorumEpochRequest, BeginQuorumEpochResponse,
    DescribeQuorumRequest, DescribeQuorumResponse, EndQuorumEpochRequest, EndQuorumEpochResponse,
    FetchRequest, FetchResponse, FetchSnapshotRequest, FetchSnapshotResponse,
    RemoveRaftVoterResponse, Request, Response, UpdateRaftVoterResponse, VoteRequest, VoteResponse,
};
use quorate_raft::rpc::{self, LeaderAndEpoch};
use quorate_types::{
    Epoch, ErrorCode, METADATA_TOPIC, NodeId, Offset, OffsetAndEpoch, Uuid, VersionRange,
};

use super::QuorumConfig;
use super::conversions::{
    default_error_message, endpoints_from_wire, replica_key_from_wire, single_item,
    unchecked_replica_key, window_from_wire,
};
use super::membership::replacement_from_wire;
use super::responses::fetch_snapshot_response_to_wire;

/// The partition of a request, if the request names only the metadata log's partition.
macro_rules! metadata_partition {
    ($topics:expr) => {
        single_item($topics)
            .filter(|topic| topic.topic_name == METADATA_TOPIC)
            .and_then(|topic| single_item(topic.partitions))
            .filter(|partition| partition.partition_index == 0)
    };
}

/// A response with only an error.
macro_rules! error_response {
    ($response:ident, $error:expr) => {
        Box::new(Response::from($response { error_code: $error, ..Default::default() }))
    };
}

/// The request for Raft, or the response that rejects it.
type RaftRequestResult = Result<rpc::Request, Box<Response>>;

/// Converts the requests for one quorum.
pub(super) struct RequestDecoder<'a> {
    pub(super) config: &'a QuorumConfig,
}

impl RequestDecoder<'_> {
    pub(super) fn decode(&self, request: Request, version: i16) -> RaftRequestResult {
        let api = request.key();
        let checked = match request {
            Request::Vote(request) => self.vote_request_from_wire(request),
            Request::BeginQuorumEpoch(request) => {
                self.begin_quorum_epoch_request_from_wire(request)
            }
            Request::EndQuorumEpoch(request) => {
                self.end_quorum_epoch_request_from_wire(request, version)
            }
            Request::Fetch(request) => self.fetch_request_from_wire(request, version),
            Request::FetchSnapshot(request) => self.fetch_snapshot_request_from_wire(request),
            Request::DescribeQuorum(request) => self.describe_quorum_request_from_wire(&request),
            Request::AddRaftVoter(request) => self.add_voter_request_from_wire(request),
            Request::RemoveRaftVoter(request) => self.remove_voter_request_from_wire(request),
            Request::UpdateRaftVoter(request) => self.update_voter_request_from_wire(request),
            Request::TransferLeader(request) => {
                Ok(rpc::Request::TransferLeader(NodeId::from_wire(request.target_id)))
            }
            other => unreachable!("{} is not a request to the quorum", other.key()),
        };

        if checked.is_err() {
            tracing::debug!(
                target: "quorate.quorum",
                node = self.config.raft.local.id.0,
                "refused {api}: it is not for the metadata log of cluster {}",
                self.config.cluster_id
            );
        }
        checked
    }

    /// Checks that a request names no other cluster and has the partition of the metadata log.
    fn check_cluster_and_partition<P>(
        &self,
        cluster_id: Option<&str>,
        partition: Option<P>,
    ) -> Result<P, ErrorCode> {
        if self.is_other_cluster(cluster_id) {
            return Err(ErrorCode::InconsistentClusterId);
        }
        partition.ok_or(ErrorCode::InvalidRequest)
    }

    /// Whether a request names another cluster. Node ids, epochs and offsets repeat across
    /// clusters, so Raft would take such a request for that of a peer. The id is optional in
    /// Kafka's messages.
    fn is_other_cluster(&self, cluster_id: Option<&str>) -> bool {
        cluster_id.is_some_and(|id| id != self.config.cluster_id)
    }

    /// Kafka's error message for a request that names another cluster.
    fn other_cluster_message(&self, named: Option<String>) -> Option<String> {
        let named = named?;
        let own = &self.config.cluster_id;
        Some(format!("The given id \"{named}\" doesn't match the cluster id \"{own}\""))
    }

    fn vote_request_from_wire(&self, request: VoteRequest) -> RaftRequestResult {
        let partition = self
            .check_cluster_and_partition(
                request.cluster_id.as_deref(),
                metadata_partition!(request.topics),
            )
            .map_err(|error| error_response!(VoteResponse, error))?;

        Ok(rpc::Request::Vote(rpc::VoteRequest {
            voter: replica_key_from_wire(request.voter_id, partition.voter_directory_id),
            candidate: unchecked_replica_key(partition.replica_id, partition.replica_directory_id),
            epoch: Epoch(partition.replica_epoch),
            last: OffsetAndEpoch::new(partition.last_offset, partition.last_offset_epoch),
            pre_vote: partition.pre_vote,
        }))
    }

    fn begin_quorum_epoch_request_from_wire(
        &self,
        request: BeginQuorumEpochRequest,
    ) -> RaftRequestResult {
        let partition = self
            .check_cluster_and_partition(
                request.cluster_id.as_deref(),
                metadata_partition!(request.topics),
            )
            .map_err(|error| error_response!(BeginQuorumEpochResponse, error))?;

        Ok(rpc::Request::BeginQuorumEpoch(rpc::BeginQuorumEpochRequest {
            voter: replica_key_from_wire(request.voter_id, partition.voter_directory_id),
            leader: NodeId(partition.leader_id),
            epoch: Epoch(partition.leader_epoch),
            endpoints: endpoints_from_wire(request.leader_endpoints),
        }))
    }

    fn end_quorum_epoch_request_from_wire(
        &self,
        request: EndQuorumEpochRequest,
        version: i16,
    ) -> RaftRequestResult {
        let partition = self
            .check_cluster_and_partition(
                request.cluster_id.as_deref(),
                metadata_partition!(request.topics),
            )
            .map_err(|error| error_response!(EndQuorumEpochResponse, error))?;

        // Version 1 names the successors with their directories (KIP-853).
        let successors = if version == 0 {
            partition
                .preferred_successors
                .iter()
                .filter_map(|id| replica_key_from_wire(*id, Uuid::ZERO))
                .collect()
        } else {
            partition
                .preferred_candidates
                .iter()
                .filter_map(|candidate| {
                    replica_key_from_wire(candidate.candidate_id, candidate.candidate_directory_id)
                })
                .collect()
        };

        Ok(rpc::Request::EndQuorumEpoch(rpc::EndQuorumEpochRequest {
            leader: NodeId(partition.leader_id),
            epoch: Epoch(partition.leader_epoch),
            successors,
            endpoints: endpoints_from_wire(request.leader_endpoints),
        }))
    }

    fn fetch_request_from_wire(&self, request: FetchRequest, version: i16) -> RaftRequestResult {
        let metadata_partition = single_item(request.topics)
            .filter(|topic| topic.topic_id == Uuid::METADATA_TOPIC)
            .and_then(|topic| single_item(topic.partitions))
            .filter(|partition| partition.partition == 0);
        let partition = self
            .check_cluster_and_partition(request.cluster_id.as_deref(), metadata_partition)
            .map_err(|error| error_response!(FetchResponse, error))?;

        // Version 15 has moved the replica's id into `ReplicaState` (KIP-903).
        let id = if version < 15 { request.replica_id } else { request.replica_state.replica_id };

        Ok(rpc::Request::Fetch(rpc::FetchRequest {
            replica: replica_key_from_wire(id, partition.replica_directory_id),
            epoch: Epoch(partition.current_leader_epoch),
            offset: Offset(partition.fetch_offset),
            last_epoch: Epoch(partition.last_fetched_epoch),
            max_wait_ms: request.max_wait_ms,
            high_watermark: Offset(partition.high_watermark),
            window: window_from_wire(&request.unknown_tags).unwrap_or(1),
        }))
    }

    fn fetch_snapshot_request_from_wire(&self, request: FetchSnapshotRequest) -> RaftRequestResult {
        let reject = |error| Err(error_response!(FetchSnapshotResponse, error));
        if self.is_other_cluster(request.cluster_id.as_deref()) {
            return reject(ErrorCode::InconsistentClusterId);
        }
        let Some(topic) = single_item(request.topics) else {
            return reject(ErrorCode::InvalidRequest);
        };
        let (name, Some(partition)) = (topic.name, single_item(topic.partitions)) else {
            return reject(ErrorCode::InvalidRequest);
        };

        // This error belongs to the partition, so the response repeats its name.
        if name != METADATA_TOPIC || partition.partition != 0 {
            let leadership = LeaderAndEpoch::default();
            let error = ErrorCode::UnknownTopicOrPartition;
            let mut response =
                fetch_snapshot_response_to_wire(&leadership, error, &self.config.listener);
            if let Some(topic) = response.topics.first_mut() {
                topic.name = name;
                for item in &mut topic.partitions {
                    item.index = partition.partition;
                }
            }
            return Err(Box::new(Response::FetchSnapshot(response)));
        }

        let id = partition.snapshot_id;
        Ok(rpc::Request::FetchSnapshot(rpc::FetchSnapshotRequest {
            replica: replica_key_from_wire(request.replica_id, partition.replica_directory_id),
            epoch: Epoch(partition.current_leader_epoch),
            id: OffsetAndEpoch::new(id.end_offset, id.epoch),
            position: partition.position,
            max_bytes: request.max_bytes,
        }))
    }

    fn describe_quorum_request_from_wire(
        &self,
        request: &DescribeQuorumRequest,
    ) -> RaftRequestResult {
        if let [topic] = &request.topics[..]
            && let [partition] = &topic.partitions[..]
            && topic.topic_name == METADATA_TOPIC
            && partition.partition_index == 0
        {
            return Ok(rpc::Request::DescribeQuorum);
        }
        Err(Box::new(unknown_partitions_response(request)))
    }

    fn add_voter_request_from_wire(
        &self,
        request: messages::AddRaftVoterRequest,
    ) -> RaftRequestResult {
        if self.is_other_cluster(request.cluster_id.as_deref()) {
            return Err(Box::new(Response::from(AddRaftVoterResponse {
                error_code: ErrorCode::InconsistentClusterId,
                error_message: self.other_cluster_message(request.cluster_id),
                ..Default::default()
            })));
        }

        Ok(rpc::Request::AddVoter(rpc::AddVoterRequest {
            voter: unchecked_replica_key(request.voter_id, request.voter_directory_id),
            endpoints: endpoints_from_wire(request.listeners),
            ack_when_committed: request.ack_when_committed,
        }))
    }

    fn remove_voter_request_from_wire(
        &self,
        request: messages::RemoveRaftVoterRequest,
    ) -> RaftRequestResult {
        if self.is_other_cluster(request.cluster_id.as_deref()) {
            return Err(Box::new(Response::from(RemoveRaftVoterResponse {
                error_code: ErrorCode::InconsistentClusterId,
                error_message: self.other_cluster_message(request.cluster_id),
                ..Default::default()
            })));
        }

        Ok(rpc::Request::RemoveVoter(rpc::RemoveVoterRequest {
            voter: unchecked_replica_key(request.voter_id, request.voter_directory_id),
            replacement: replacement_from_wire(&request.unknown_tags),
        }))
    }

    fn update_voter_request_from_wire(
        &self,
        request: messages::UpdateRaftVoterRequest,
    ) -> RaftRequestResult {
        if self.is_other_cluster(request.cluster_id.as_deref()) {
            return Err(error_response!(UpdateRaftVoterResponse, ErrorCode::InconsistentClusterId));
        }

        let range = request.kraft_version_feature;
        Ok(rpc::Request::UpdateVoter(rpc::UpdateVoterRequest {
            epoch: Epoch(request.current_leader_epoch),
            voter: unchecked_replica_key(request.voter_id, request.voter_directory_id),
            endpoints: endpoints_from_wire(request.listeners),
            kraft_versions: VersionRange {
                min: range.min_supported_version,
                max: range.max_supported_version,
            },
        }))
    }
}

/// The response to a DescribeQuorum request for other partitions.
fn unknown_partitions_response(request: &DescribeQuorumRequest) -> Response {
    use messages::describe_quorum::{ResponsePartitionData, ResponseTopicData};

    let topics = request.topics.iter().map(|topic| ResponseTopicData {
        topic_name: topic.topic_name.clone(),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| ResponsePartitionData {
                partition_index: partition.partition_index,
                error_code: ErrorCode::UnknownTopicOrPartition,
                error_message: default_error_message(ErrorCode::UnknownTopicOrPartition),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    });

    Response::DescribeQuorum(DescribeQuorumResponse {
        error_message: Some(String::new()),
        topics: topics.collect(),
        ..Default::default()
    })
}
