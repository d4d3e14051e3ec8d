//! Responses to peers: converts Raft's responses to Kafka's messages, and adds the bytes of batches
//! and snapshots.

use bytes::Bytes;
use quorate_protocol::messages::{
    self, AddRaftVoterResponse, DescribeQuorumResponse, FetchResponse, FetchSnapshotResponse,
    RemoveRaftVoterResponse, Response, TransferLeaderResponse, UpdateRaftVoterResponse,
};
use quorate_raft::RequestId;
use quorate_raft::rpc::{self, FetchResult, LeaderAndEpoch};
use quorate_types::{Endpoint, ErrorCode, METADATA_TOPIC, NodeId, Offset, OffsetAndEpoch, Uuid};

use super::conversions::{
    concat_batches, default_error_message, directory_to_wire, endpoints_to_wire, pick_endpoint,
};
use super::handover::OWN_REQUEST;
use super::response_budget::UnreadResponse;
use super::{PendingRead, Quorum};
use crate::batch_cache::EncodedBatch;
use crate::disk::{DiskJob, DiskJobError};
use crate::io::{NodeOutput, Now};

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

impl Quorum {
    /// The response to a DescribeQuorum request of that version, with the directories of static
    /// voters.
    pub fn describe(&self, now: Now, version: i16) -> DescribeQuorumResponse {
        describe_quorum_response_to_wire(now, &self.raft.describe_quorum(now.mono), version)
    }

    /// Sends a response of Raft.
    pub(super) fn send_response(&mut self, now: Now, to: RequestId, mut response: rpc::Response) {
        if let (OWN_REQUEST, rpc::Response::TransferLeader(response)) = (to, &response) {
            return self.on_own_transfer_ended(response);
        }

        // The request may have been cancelled.
        let Some(request) = self.pending_requests.get(&to).cloned() else {
            return;
        };

        let has_endpoints = request.version >= first_version_with_endpoints(&response);
        if let Some(leadership) = leadership_in_response(&mut response) {
            self.select_leader_endpoint(leadership, &request.listener);

            // The response could not be encoded with them.
            if !has_endpoints {
                leadership.endpoints.clear();
            }
        }

        let listener = &request.listener;
        let response = match response {
            rpc::Response::Fetch(response) => {
                return self.send_within_budget(now.mono, to, UnreadResponse::Fetch(response));
            }
            rpc::Response::FetchSnapshot(response) => {
                return self.send_within_budget(now.mono, to, UnreadResponse::Snapshot(response));
            }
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
            rpc::Response::DescribeQuorum(response) => Response::DescribeQuorum(
                describe_quorum_response_to_wire(now, &response, request.version),
            ),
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
            // Raft never receives an ApiVersions request.
            rpc::Response::ApiVersions(_) => return,
        };

        self.pending_requests.remove(&to);
        self.queue_response(to.0, response);
    }

    /// Selects the leader's endpoint on that listener. If it has none there, the response names no
    /// leader, except on the controllers' listener: the client could not connect to it, and Kafka's
    /// brokers terminate on a leader without an endpoint.
    fn select_leader_endpoint(&self, leadership: &mut LeaderAndEpoch, listener: &str) {
        let own = &self.config.raft;
        if leadership.leader == Some(own.local.id) && !own.endpoints.is_empty() {
            leadership.endpoints = self.raft.advertised_endpoints();
        }

        let is_default = listener == self.config.listener;
        let known = pick_endpoint(&leadership.endpoints, listener)
            .filter(|endpoint| is_default || endpoint.name == listener)
            .cloned();
        if known.is_none() && !is_default {
            leadership.leader = None;
        }
        leadership.endpoints = known.into_iter().collect();
    }

    /// Adds the batches from the cache or from disk, and responds.
    pub(super) fn send_fetch_response(&mut self, to: RequestId, response: rpc::FetchResponse) {
        let FetchResult::Records(range) = &response.body else {
            return self.complete_fetch(to, &response, &[]);
        };
        let Some(request) = self.pending_requests.get(&to) else {
            return;
        };

        let limit = request.max_bytes;
        match self.batch_cache.read(range.start, range.end, limit) {
            Some(batches) => {
                // A response of the leader of an epoch holds no records of a later one.
                let epoch = response.leadership.epoch;
                let records: Vec<_> =
                    batches.into_iter().take_while(|batch| batch.epoch <= epoch).collect();
                self.complete_fetch(to, &response, &records);
            }
            None => {
                let range = range.clone();
                let read = PendingRead::Fetch { request: to, response: Box::new(response) };
                self.read_from_disk(range, limit, read);
            }
        }
    }

    /// Responds to a fetch with these batches.
    pub(super) fn complete_fetch(
        &mut self,
        to: RequestId,
        response: &rpc::FetchResponse,
        records: &[EncodedBatch],
    ) {
        if let Some(request) = self.pending_requests.remove(&to) {
            self.count_response(&request, records.iter().map(|batch| batch.bytes.len()).sum());
            let response = fetch_response_to_wire(response, records, &request.listener);
            self.queue_response(to.0, Response::Fetch(response));
        }
    }

    /// Adds the chunk from disk, and responds.
    pub(super) fn send_fetch_snapshot_response(
        &mut self,
        to: RequestId,
        response: rpc::FetchSnapshotResponse,
    ) {
        if !self.pending_requests.contains_key(&to) {
            return;
        }
        if !response.error.is_none() {
            return self.complete_fetch_snapshot(to, response, Ok(Bytes::new()));
        }

        let id = response.id;
        let position = response.position;
        let max_bytes = response.max_bytes as usize;
        let read = PendingRead::Snapshot { request: to, response: Box::new(response) };
        let job = self.disk_reads.start_read(read, |token| DiskJob::ReadSnapshot {
            token,
            id,
            position,
            max_bytes,
        });
        self.outputs.extend(job.map(NodeOutput::Disk));
    }

    /// Responds to a FetchSnapshot request with this chunk.
    pub(super) fn complete_fetch_snapshot(
        &mut self,
        to: RequestId,
        raft_response: rpc::FetchSnapshotResponse,
        chunk: Result<Bytes, DiskJobError>,
    ) {
        let Some(request) = self.pending_requests.remove(&to) else {
            return;
        };

        let (error, chunk) = match chunk {
            Ok(chunk) => (raft_response.error, chunk),
            // The snapshot may have been deleted meanwhile. With this error the peer returns to
            // Fetch, which names the current one.
            Err(_) => (ErrorCode::SnapshotNotFound, Bytes::new()),
        };
        self.count_response(&request, chunk.len());

        let mut response =
            fetch_snapshot_response_to_wire(&raft_response.leadership, error, &request.listener);
        let partition = response.topics.first_mut().and_then(|topic| topic.partitions.first_mut());
        if let Some(partition) = partition {
            partition.snapshot_id.end_offset = raft_response.id.offset.0;
            partition.snapshot_id.epoch = raft_response.id.epoch.0;
            partition.size = i64::try_from(raft_response.size).unwrap_or(i64::MAX);
            partition.position = i64::try_from(raft_response.position).unwrap_or(i64::MAX);
            partition.unaligned_records = chunk;
        }

        self.queue_response(to.0, Response::FetchSnapshot(response));
    }
}

/// The first version of a response that can name the leader's endpoint.
fn first_version_with_endpoints(response: &rpc::Response) -> i16 {
    match response {
        rpc::Response::Fetch(_) => 16,
        rpc::Response::UpdateVoter(_) => 0,
        _ => 1,
    }
}

/// The leader and epoch in a response, if it has them.
fn leadership_in_response(response: &mut rpc::Response) -> Option<&mut LeaderAndEpoch> {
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

fn fetch_response_to_wire(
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

fn describe_quorum_response_to_wire(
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
