//! Responses to peers: converts Raft's responses to Kafka's messages.

use quorate_protocol::messages::{
    self, AddRaftVoterResponse, DescribeQuorumResponse, FetchResponse, FetchSnapshotResponse,
    RemoveRaftVoterResponse, Response, TransferLeaderResponse, UpdateRaftVoterResponse,
};
use quorate_raft::rpc::{self, FetchResult, LeaderAndEpoch};
use quorate_types::{Endpoint, ErrorCode, METADATA_TOPIC, NodeId, Offset, OffsetAndEpoch, Uuid};

use super::conversions::{
    concat_batches, default_error_message, directory_to_wire, endpoints_to_wire, pick_endpoint,
};
use crate::batch_cache::EncodedBatch;
use crate::io::Now;

/// The leader's endpoint in a response, if it is known. Each message has its own type for it.
macro_rules! node_endpoints {
    ($NodeEndpoint:ident, $leadership:expr, $listener:expr) => {
        leader_endpoint($leadership, $listener)
            .map(|(node_id, endpoint)| $NodeEndpoint {
                node_id,
                host: endpoint.host.clone(),
                port: endpoint.port.into(),
                ..Default::default()
            })
            .into_iter()
            .collect()
    };
}

/// The response to Vote, BeginQuorumEpoch or EndQuorumEpoch: one partition, and the leader's
/// endpoint.
macro_rules! epoch_response {
    ($module:ident :: $response:ident, $raft:expr, $listener:expr $(, $field:ident : $value:expr)?) => {{
        use messages::$module::{$response, NodeEndpoint, ResponsePartitionData, ResponseTopicData};
        let leadership = &$raft.leadership;
        Response::from($response {
            topics: vec![ResponseTopicData {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![ResponsePartitionData {
                    error_code: $raft.error,
                    leader_id: NodeId::to_wire(leadership.leader),
                    leader_epoch: leadership.epoch.0,
                    $($field: $value,)?
                    ..Default::default()
                }],
                ..Default::default()
            }],
            node_endpoints: node_endpoints!(NodeEndpoint, leadership, $listener),
            ..Default::default()
        })
    }};
}

/// The message for a response without records. Fetch and FetchSnapshot have their own functions.
pub(super) fn response_to_wire(
    now: Now,
    response: rpc::Response,
    version: i16,
    listener: &str,
) -> Response {
    match response {
        rpc::Response::Vote(response) => {
            let granted = response.granted;
            epoch_response!(vote::VoteResponse, response, listener, vote_granted: granted)
        }
        rpc::Response::BeginQuorumEpoch(response) => {
            epoch_response!(begin_quorum_epoch::BeginQuorumEpochResponse, response, listener)
        }
        rpc::Response::EndQuorumEpoch(response) => {
            epoch_response!(end_quorum_epoch::EndQuorumEpochResponse, response, listener)
        }
        rpc::Response::DescribeQuorum(response) => {
            Response::DescribeQuorum(describe_quorum_response_to_wire(now, &response, version))
        }
        rpc::Response::AddVoter(response) => Response::AddRaftVoter(AddRaftVoterResponse {
            error_code: response.error,
            error_message: response.message,
            ..Default::default()
        }),
        rpc::Response::RemoveVoter(response) => {
            Response::RemoveRaftVoter(RemoveRaftVoterResponse {
                error_code: response.error,
                error_message: response.message,
                ..Default::default()
            })
        }
        rpc::Response::UpdateVoter(response) => {
            Response::UpdateRaftVoter(update_voter_response_to_wire(&response, listener))
        }
        rpc::Response::TransferLeader(response) => Response::from(TransferLeaderResponse {
            error_code: response.error,
            error_message: response.message,
            successor_id: NodeId::to_wire(response.successor),
            ..Default::default()
        }),
        rpc::Response::Fetch(_)
        | rpc::Response::FetchSnapshot(_)
        | rpc::Response::ApiVersions(_) => {
            unreachable!("{response:?} is not converted here")
        }
    }
}

/// The first version of a response that can name the leader's endpoint.
pub(super) fn first_version_with_endpoints(response: &rpc::Response) -> i16 {
    match response {
        rpc::Response::Fetch(_) => 16,
        rpc::Response::UpdateVoter(_) => 0,
        _ => 1,
    }
}

/// The leader and epoch in a response, if it has them.
pub(super) fn leadership_in_response(response: &mut rpc::Response) -> Option<&mut LeaderAndEpoch> {
    match response {
        rpc::Response::Vote(response) => Some(&mut response.leadership),
        rpc::Response::BeginQuorumEpoch(response)
        | rpc::Response::EndQuorumEpoch(response)
        | rpc::Response::UpdateVoter(response) => Some(&mut response.leadership),
        rpc::Response::Fetch(response) => Some(&mut response.leadership),
        rpc::Response::FetchSnapshot(response) => Some(&mut response.leadership),
        _ => None,
    }
}

/// The leader's id and endpoint, if known.
fn leader_endpoint<'a>(
    leadership: &'a LeaderAndEpoch,
    listener: &str,
) -> Option<(i32, &'a Endpoint)> {
    let leader = leadership.leader?;
    let endpoint = pick_endpoint(&leadership.endpoints, listener)?;
    Some((leader.0, endpoint))
}

pub(super) fn fetch_response_to_wire(
    response: &rpc::FetchResponse,
    records: &[EncodedBatch],
    listener: &str,
) -> FetchResponse {
    use messages::fetch::{FetchableTopicResponse, NodeEndpoint, PartitionData};

    let mut partition = PartitionData {
        error_code: response.error,
        high_watermark: Offset::to_wire(response.high_watermark),
        log_start_offset: response.log_start.0,
        records: Some(concat_batches(records)),
        ..Default::default()
    };
    partition.current_leader.leader_id = NodeId::to_wire(response.leadership.leader);
    partition.current_leader.leader_epoch = response.leadership.epoch.0;

    match response.body {
        FetchResult::Diverging(OffsetAndEpoch { offset, epoch }) => {
            partition.diverging_epoch.end_offset = offset.0;
            partition.diverging_epoch.epoch = epoch.0;
        }
        FetchResult::Snapshot(OffsetAndEpoch { offset, epoch }) => {
            partition.snapshot_id.end_offset = offset.0;
            partition.snapshot_id.epoch = epoch.0;
        }
        FetchResult::Nothing | FetchResult::Records(_) => {}
    }

    FetchResponse {
        responses: vec![FetchableTopicResponse {
            topic: METADATA_TOPIC.into(),
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![partition],
            ..Default::default()
        }],
        node_endpoints: node_endpoints!(NodeEndpoint, &response.leadership, listener),
        ..Default::default()
    }
}

pub(super) fn fetch_snapshot_response_to_wire(
    leadership: &LeaderAndEpoch,
    error: ErrorCode,
    listener: &str,
) -> FetchSnapshotResponse {
    use messages::fetch_snapshot::{
        NodeEndpoint, ResponsePartitionSnapshot, ResponseTopicSnapshot,
    };

    let mut partition = ResponsePartitionSnapshot { error_code: error, ..Default::default() };
    partition.current_leader.leader_id = NodeId::to_wire(leadership.leader);
    partition.current_leader.leader_epoch = leadership.epoch.0;

    FetchSnapshotResponse {
        topics: vec![ResponseTopicSnapshot {
            name: METADATA_TOPIC.into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        node_endpoints: node_endpoints!(NodeEndpoint, leadership, listener),
        ..Default::default()
    }
}

fn update_voter_response_to_wire(
    raft_response: &rpc::QuorumEpochResponse,
    listener: &str,
) -> UpdateRaftVoterResponse {
    let mut response =
        UpdateRaftVoterResponse { error_code: raft_response.error, ..Default::default() };
    let leader = &mut response.current_leader;
    leader.leader_id = NodeId::to_wire(raft_response.leadership.leader);
    leader.leader_epoch = raft_response.leadership.epoch.0;

    if let Some((_, endpoint)) = leader_endpoint(&raft_response.leadership, listener) {
        leader.host.clone_from(&endpoint.host);
        leader.port = i32::from(endpoint.port);
    }
    response
}

pub(super) fn describe_quorum_response_to_wire(
    now: Now,
    response: &rpc::DescribeQuorumResponse,
    version: i16,
) -> DescribeQuorumResponse {
    use messages::describe_quorum::{
        QuorumNode, ReplicaState, ResponsePartitionData, ResponseTopicData,
    };

    // Raft measures ages on the monotonic clock. Kafka's message has timestamps, -1 if unknown.
    let wall = |age: Option<std::time::Duration>| {
        age.map_or(-1, |age| now.wall.0 - i64::try_from(age.as_millis()).unwrap_or(0))
    };
    let states = |replicas: &[rpc::ReplicaStatus]| {
        let state = |status: &rpc::ReplicaStatus| ReplicaState {
            replica_id: status.replica.id.0,
            replica_directory_id: if version >= 2 {
                directory_to_wire(status.replica)
            } else {
                Uuid::ZERO
            },
            log_end_offset: Offset::to_wire(status.log_end),
            last_fetch_timestamp: wall(status.time_since_last_fetch),
            last_caught_up_timestamp: wall(status.time_since_last_caught_up),
            ..Default::default()
        };
        replicas.iter().map(state).collect::<Vec<_>>()
    };

    let is_leader = response.error.is_none();
    DescribeQuorumResponse {
        // Without an error, Kafka's message is empty, not null.
        error_message: Some(String::new()),
        topics: vec![ResponseTopicData {
            topic_name: METADATA_TOPIC.into(),
            partitions: vec![ResponsePartitionData {
                error_code: response.error,
                error_message: Some(default_error_message(response.error).unwrap_or_default()),
                leader_id: NodeId::to_wire(response.leadership.leader),
                leader_epoch: response.leadership.epoch.0,
                high_watermark: Offset::to_wire(response.high_watermark),
                current_voters: if is_leader { states(&response.voters) } else { Vec::new() },
                observers: if is_leader { states(&response.observers) } else { Vec::new() },
                ..Default::default()
            }],
            ..Default::default()
        }],
        nodes: if version >= 2 && is_leader {
            let node = |(id, endpoints): &(NodeId, Vec<Endpoint>)| QuorumNode {
                node_id: id.0,
                listeners: endpoints_to_wire(endpoints),
                ..Default::default()
            };
            response.nodes.iter().map(node).collect()
        } else {
            Vec::new()
        },
        ..Default::default()
    }
}
