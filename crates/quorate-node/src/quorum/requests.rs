//! Requests of peers: converts Kafka's messages for Raft. `responses.rs` converts the responses.
//!
//! The cluster id, topic and partition are checked here, in Kafka's order. Raft checks the rest.

use std::time::Duration;

use quorate_protocol::messages::{
    self, AddRaftVoterResponse, BeginQuorumEpochRequest, BeginQuorumEpochResponse,
    DescribeQuorumRequest, DescribeQuorumResponse, EndQuorumEpochRequest, EndQuorumEpochResponse,
    FetchRequest, FetchResponse, FetchSnapshotRequest, FetchSnapshotResponse,
    RemoveRaftVoterResponse, Request, Response, UpdateRaftVoterResponse, VoteRequest, VoteResponse,
};
use quorate_raft::rpc::{self, LeaderAndEpoch};
use quorate_raft::{RaftInput, RequestId};
use quorate_types::{
    Epoch, ErrorCode, METADATA_TOPIC, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Uuid,
    VersionRange,
};

use super::conversions::{
    default_error_message, endpoints_from_wire, replica_key_from_wire, single_item,
    unchecked_replica_key,
};
use super::disk_replacement::replacement_from_wire;
use super::recovered_log::fetcher_directory;
use super::responses::fetch_snapshot_response_to_wire;
use super::{Quorum, QuorumEvent};
use crate::io::{ConnId, Now};

/// The partition of a request, if it has exactly that of the metadata log.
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

/// The metadata of a request.
#[derive(Debug)]
pub struct RequestInfo {
    /// Identifies the request in [`QuorumEvent::Response`].
    pub token: u64,
    /// The connection that received it.
    pub conn: ConnId,
    /// The API version.
    pub version: i16,
    /// The name of the listener that received it.
    pub listener: String,
}

/// A request without a response yet.
#[derive(Debug, Clone)]
pub(super) struct PendingRequest {
    pub(super) version: i16,
    /// The name of the listener that received it.
    pub(super) listener: String,
    /// Whether it is a fetch of a replica that is not a voter.
    is_observer_fetch: bool,
    /// The sender of a Fetch or a FetchSnapshot, if it has an id.
    pub(super) replica: Option<ReplicaKey>,
    /// The connection of a Fetch or a FetchSnapshot whose response can wait for its turn.
    pub(super) reader: Option<ConnId>,
    /// Until when its response may wait for room in the budget.
    pub(super) expiry: MonoTime,
    /// The limit for the records of a Fetch. A larger batch is sent alone.
    pub(super) max_bytes: usize,
}

/// The request for Raft, or the response that rejects it.
type RaftRequestResult = Result<rpc::Request, Box<Response>>;

impl Quorum {
    /// Handles a request of a peer. [`QuorumEvent::Response`] with its token follows, perhaps much
    /// later.
    ///
    /// # Panics
    /// If the API is not one of the quorum's.
    pub fn handle_request(&mut self, now: Now, info: RequestInfo, request: Request) {
        let RequestInfo { token, conn, version, listener } = info;
        let mut max_bytes = self.config.raft.max_fetch_bytes as usize;
        let mut max_wait = self.config.raft.fetch_max_wait;
        if let Request::Fetch(fetch) = &request {
            max_bytes = max_bytes.min(fetch.max_bytes.try_into().unwrap_or(0));
            max_wait =
                max_wait.min(Duration::from_millis(fetch.max_wait_ms.try_into().unwrap_or(0)));
        }

        let api = request.key();
        let directory = fetcher_directory(&request);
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

        match checked {
            Ok(body) => {
                let refusal = self.refuse_old_request(now, &body);
                if let Some(refusal) =
                    refusal.or_else(|| self.refuse_newer_directory(now, &body, directory))
                {
                    return self.queue_response(token, refusal);
                }

                let from = RequestId(token);
                let replica = match &body {
                    rpc::Request::Fetch(fetch) => fetch.replica,
                    rpc::Request::FetchSnapshot(fetch) => fetch.replica,
                    _ => None,
                };
                let is_observer_fetch = matches!(body, rpc::Request::Fetch(_))
                    && replica.is_none_or(|replica| !self.raft.voters().contains(replica));
                let is_fetch =
                    matches!(body, rpc::Request::Fetch(_) | rpc::Request::FetchSnapshot(_));
                let reader = (is_fetch && !max_wait.is_zero()).then_some(conn);
                if let Some(reader) = reader {
                    self.response_budget.record_request(now.mono, reader, replica.is_some());
                }

                let expiry = now.mono + max_wait;
                let pending = PendingRequest {
                    version,
                    listener,
                    is_observer_fetch,
                    replica,
                    reader,
                    expiry,
                    max_bytes,
                };
                self.pending_requests.insert(from, pending);
                self.record_peer_request(now.mono, &body);
                self.handle_raft_request(now, from, body);
            }
            Err(response) => {
                tracing::debug!(
                    target: "quorate.quorum",
                    node = self.config.raft.local.id.0,
                    "refused {api}: it is not for the metadata log of cluster {}",
                    self.config.cluster_id
                );
                self.queue_response(token, *response);
            }
        }
    }

    /// The connection of a request was closed, so it needs no response.
    pub fn cancel_request(&mut self, now: Now, token: u64) {
        let from = RequestId(token);
        if self.pending_requests.remove(&from).is_some() {
            self.disk_reads.cancel_reads(from);
            self.step_raft(now, RaftInput::RequestCancelled { from });
        }
    }

    /// Whether a request is a fetch of a replica that is not a voter.
    pub(super) fn is_observer_fetch(&self, request: RequestId) -> bool {
        self.pending_requests.get(&request).is_some_and(|pending| pending.is_observer_fetch)
    }

    pub(super) fn queue_response(&mut self, token: u64, mut response: Response) {
        self.add_recovery_tag(&mut response);
        self.events.push_back(QuorumEvent::Response { token, response: Box::new(response) });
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
