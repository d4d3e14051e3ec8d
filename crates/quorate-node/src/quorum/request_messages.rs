//! Converts Raft's requests to Kafka's messages.

use quorate_protocol::messages::{
    self, AddRaftVoterRequest, ApiVersionsRequest, BeginQuorumEpochRequest, EndQuorumEpochRequest,
    FetchRequest, FetchSnapshotRequest, RemoveRaftVoterRequest, Request, UpdateRaftVoterRequest,
    VoteRequest,
};
use quorate_raft::rpc;
use quorate_types::{METADATA_TOPIC, ReplicaKey, Uuid};

use super::QuorumConfig;
use super::conversions::{directory_to_wire, endpoints_to_wire};
use super::membership::replacement_to_wire;

/// The message of a request. It names the cluster, so that a peer of another cluster rejects it.
pub(super) fn request_to_wire(config: &QuorumConfig, body: &rpc::Request) -> Request {
    let cluster_id = Some(config.cluster_id.clone());

    match body {
        rpc::Request::Vote(vote) => Request::Vote(vote_request_to_wire(cluster_id, vote)),
        rpc::Request::BeginQuorumEpoch(begin) => {
            Request::BeginQuorumEpoch(begin_quorum_epoch_request_to_wire(cluster_id, begin))
        }
        rpc::Request::EndQuorumEpoch(end) => {
            Request::EndQuorumEpoch(end_quorum_epoch_request_to_wire(cluster_id, end))
        }

        rpc::Request::Fetch(fetch) => {
            let max_bytes = config.raft.max_fetch_bytes;
            Request::Fetch(fetch_request_to_wire(cluster_id, fetch, max_bytes))
        }
        rpc::Request::FetchSnapshot(fetch) => {
            Request::FetchSnapshot(fetch_snapshot_request_to_wire(cluster_id, fetch))
        }

        rpc::Request::AddVoter(add) => Request::AddRaftVoter(AddRaftVoterRequest {
            cluster_id,
            timeout_ms: i32::try_from(config.raft.request_timeout.as_millis()).unwrap_or(i32::MAX),
            voter_id: add.voter.id.0,
            voter_directory_id: directory_to_wire(add.voter),
            listeners: endpoints_to_wire(&add.endpoints),
            ack_when_committed: add.ack_when_committed,
            ..Default::default()
        }),
        rpc::Request::RemoveVoter(remove) => Request::RemoveRaftVoter(RemoveRaftVoterRequest {
            cluster_id,
            voter_id: remove.voter.id.0,
            voter_directory_id: directory_to_wire(remove.voter),
            unknown_tags: replacement_to_wire(remove.replacement.as_ref()),
        }),
        rpc::Request::UpdateVoter(update) => {
            Request::UpdateRaftVoter(update_voter_request_to_wire(cluster_id, update))
        }

        rpc::Request::DescribeQuorum
        | rpc::Request::TransferLeader(_)
        | rpc::Request::ApiVersions => {
            // The pool has sent ApiVersions when it connected, but keeps only the versions. Raft
            // needs the features.
            Request::ApiVersions(ApiVersionsRequest::from_quorate())
        }
    }
}

fn replica_key_to_wire(voter: Option<ReplicaKey>) -> (i32, Uuid) {
    voter.map_or((-1, Uuid::ZERO), |key| (key.id.0, directory_to_wire(key)))
}

fn vote_request_to_wire(cluster_id: Option<String>, vote: &rpc::VoteRequest) -> VoteRequest {
    use messages::vote::{RequestPartitionData, RequestTopicData};

    let (voter_id, voter_directory_id) = replica_key_to_wire(vote.voter);
    VoteRequest {
        cluster_id,
        voter_id,
        topics: vec![RequestTopicData {
            topic_name: METADATA_TOPIC.into(),
            partitions: vec![RequestPartitionData {
                replica_epoch: vote.epoch.0,
                replica_id: vote.candidate.id.0,
                replica_directory_id: directory_to_wire(vote.candidate),
                voter_directory_id,
                last_offset_epoch: vote.last.epoch.0,
                last_offset: vote.last.offset.0,
                pre_vote: vote.pre_vote,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn begin_quorum_epoch_request_to_wire(
    cluster_id: Option<String>,
    begin: &rpc::BeginQuorumEpochRequest,
) -> BeginQuorumEpochRequest {
    use messages::begin_quorum_epoch::{RequestPartitionData, RequestTopicData};

    let (voter_id, voter_directory_id) = replica_key_to_wire(begin.voter);
    BeginQuorumEpochRequest {
        cluster_id,
        voter_id,
        topics: vec![RequestTopicData {
            topic_name: METADATA_TOPIC.into(),
            partitions: vec![RequestPartitionData {
                voter_directory_id,
                leader_id: begin.leader.0,
                leader_epoch: begin.epoch.0,
                ..Default::default()
            }],
            ..Default::default()
        }],
        leader_endpoints: endpoints_to_wire(&begin.endpoints),
        ..Default::default()
    }
}

fn end_quorum_epoch_request_to_wire(
    cluster_id: Option<String>,
    end: &rpc::EndQuorumEpochRequest,
) -> EndQuorumEpochRequest {
    use messages::end_quorum_epoch::{ReplicaInfo, RequestPartitionData, RequestTopicData};

    let candidate = |key: &ReplicaKey| ReplicaInfo {
        candidate_id: key.id.0,
        candidate_directory_id: directory_to_wire(*key),
        ..Default::default()
    };
    EndQuorumEpochRequest {
        cluster_id,
        topics: vec![RequestTopicData {
            topic_name: METADATA_TOPIC.into(),
            partitions: vec![RequestPartitionData {
                leader_id: end.leader.0,
                leader_epoch: end.epoch.0,
                preferred_successors: end.successors.iter().map(|key| key.id.0).collect(),
                preferred_candidates: end.successors.iter().map(candidate).collect(),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn fetch_request_to_wire(
    cluster_id: Option<String>,
    fetch: &rpc::FetchRequest,
    max_bytes: u32,
) -> FetchRequest {
    use messages::fetch::{FetchPartition, FetchTopic};

    let (replica_id, replica_directory_id) = replica_key_to_wire(fetch.replica);
    let mut request = FetchRequest {
        cluster_id,
        max_wait_ms: fetch.max_wait_ms,
        max_bytes: i32::try_from(max_bytes).unwrap_or(i32::MAX),
        topics: vec![FetchTopic {
            topic: METADATA_TOPIC.into(),
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![FetchPartition {
                current_leader_epoch: fetch.epoch.0,
                fetch_offset: fetch.offset.0,
                last_fetched_epoch: fetch.last_epoch.0,
                replica_directory_id,
                high_watermark: fetch.high_watermark.0,
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    request.replica_state.replica_id = replica_id;
    request
}

fn fetch_snapshot_request_to_wire(
    cluster_id: Option<String>,
    fetch: &rpc::FetchSnapshotRequest,
) -> FetchSnapshotRequest {
    use messages::fetch_snapshot::{RequestPartitionSnapshot, RequestTopicSnapshot};

    let (replica_id, replica_directory_id) = replica_key_to_wire(fetch.replica);
    let mut partition = RequestPartitionSnapshot {
        current_leader_epoch: fetch.epoch.0,
        position: fetch.position,
        replica_directory_id,
        ..Default::default()
    };
    partition.snapshot_id.end_offset = fetch.id.offset.0;
    partition.snapshot_id.epoch = fetch.id.epoch.0;

    FetchSnapshotRequest {
        cluster_id,
        replica_id,
        max_bytes: fetch.max_bytes,
        topics: vec![RequestTopicSnapshot {
            name: METADATA_TOPIC.into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn update_voter_request_to_wire(
    cluster_id: Option<String>,
    update: &rpc::UpdateVoterRequest,
) -> UpdateRaftVoterRequest {
    let mut request = UpdateRaftVoterRequest {
        cluster_id,
        current_leader_epoch: update.epoch.0,
        voter_id: update.voter.id.0,
        voter_directory_id: directory_to_wire(update.voter),
        listeners: endpoints_to_wire(&update.endpoints),
        ..Default::default()
    };
    request.kraft_version_feature.min_supported_version = update.kraft_versions.min;
    request.kraft_version_feature.max_supported_version = update.kraft_versions.max;
    request
}
