//! The quorum's requests and responses, without the parts of Kafka's messages that the driver
//! handles: cluster id, topic, partition, and bytes.
//!
//! Numbers that a peer may send out of range, such as negative offsets, are kept. Raft checks them
//! and responds with `INVALID_REQUEST` in Kafka's order of checks.

use std::ops::Range;
use std::time::Duration;

use quorate_types::{
    Endpoint, Epoch, ErrorCode, NodeId, Offset, OffsetAndEpoch, ReplicaKey, VersionRange, Voter,
};

use crate::RaftBatch;

/// A request.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Request {
    /// Vote (52): a vote or a pre-vote.
    Vote(VoteRequest),
    /// BeginQuorumEpoch (53).
    BeginQuorumEpoch(BeginQuorumEpochRequest),
    /// EndQuorumEpoch (54).
    EndQuorumEpoch(EndQuorumEpochRequest),
    /// Fetch (1).
    Fetch(FetchRequest),
    /// FetchSnapshot (59).
    FetchSnapshot(FetchSnapshotRequest),
    /// DescribeQuorum (55); only received.
    DescribeQuorum,
    /// AddRaftVoter (80).
    AddVoter(AddVoterRequest),
    /// RemoveRaftVoter (81).
    RemoveVoter(RemoveVoterRequest),
    /// UpdateRaftVoter (82).
    UpdateVoter(UpdateVoterRequest),
    /// TransferLeader, which Kafka does not have: resign in favour of that voter, or of any other;
    /// only received.
    TransferLeader(Option<NodeId>),
    /// ApiVersions (18), which a leader sends to a new voter.
    ApiVersions,
}

/// A response as Raft emits it. It refers to records and snapshot chunks, but does not contain
/// them. [`into_peer_response`](Self::into_peer_response) adds that data.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Response {
    /// To [`Request::Vote`].
    Vote(VoteResponse),
    /// To [`Request::BeginQuorumEpoch`].
    BeginQuorumEpoch(QuorumEpochResponse),
    /// To [`Request::EndQuorumEpoch`].
    EndQuorumEpoch(QuorumEpochResponse),
    /// To [`Request::Fetch`].
    Fetch(FetchResponse),
    /// To [`Request::FetchSnapshot`].
    FetchSnapshot(FetchSnapshotResponse),
    /// To [`Request::DescribeQuorum`].
    DescribeQuorum(DescribeQuorumResponse),
    /// To [`Request::AddVoter`].
    AddVoter(VoterChangeResponse),
    /// To [`Request::RemoveVoter`].
    RemoveVoter(VoterChangeResponse),
    /// To [`Request::UpdateVoter`].
    UpdateVoter(QuorumEpochResponse),
    /// To [`Request::TransferLeader`].
    TransferLeader(TransferLeaderResponse),
    /// To [`Request::ApiVersions`].
    ApiVersions(ApiVersionsResponse),
}

/// The response of a peer to a request of this node. `P` is the payload of batches and chunks.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum PeerResponse<P> {
    /// To [`Request::Vote`].
    Vote(VoteResponse),
    /// To [`Request::BeginQuorumEpoch`].
    BeginQuorumEpoch(QuorumEpochResponse),
    /// To [`Request::EndQuorumEpoch`].
    EndQuorumEpoch(QuorumEpochResponse),
    /// To [`Request::Fetch`].
    Fetch(PeerFetchResponse<P>),
    /// To [`Request::FetchSnapshot`].
    FetchSnapshot(PeerFetchSnapshotResponse<P>),
    /// To [`Request::AddVoter`].
    AddVoter(VoterChangeResponse),
    /// To [`Request::RemoveVoter`].
    RemoveVoter(VoterChangeResponse),
    /// To [`Request::UpdateVoter`].
    UpdateVoter(QuorumEpochResponse),
    /// To [`Request::ApiVersions`].
    ApiVersions(ApiVersionsResponse),
}

/// An epoch and its leader, as the responding node knows them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LeaderAndEpoch {
    /// The epoch.
    pub epoch: Epoch,
    /// The leader of that epoch, if known.
    pub leader: Option<NodeId>,
    /// The endpoints of the leader; empty if unknown. A response of this node lists all endpoints,
    /// and the driver selects the endpoint of the listener that received the request. A response of
    /// a peer has a single endpoint.
    pub endpoints: Vec<Endpoint>,
}

/// Requests a vote or a pre-vote.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct VoteRequest {
    /// The addressee; `None` if the request has none.
    pub voter: Option<ReplicaKey>,
    /// The candidate.
    pub candidate: ReplicaKey,
    /// The epoch of the election. A pre-vote has the current epoch of the candidate.
    pub epoch: Epoch,
    /// The end of the candidate's log and the epoch of its last record.
    pub last: OffsetAndEpoch,
    /// Whether it is a pre-vote (KIP-996).
    pub pre_vote: bool,
}

/// The response to a Vote request.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct VoteResponse {
    /// The error of the request.
    pub error: ErrorCode,
    /// The voter's epoch and leader.
    pub leadership: LeaderAndEpoch,
    /// Whether the vote is granted.
    pub granted: bool,
}

/// A new leader announces itself.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct BeginQuorumEpochRequest {
    /// The addressee; `None` if the request has none.
    pub voter: Option<ReplicaKey>,
    /// The leader.
    pub leader: NodeId,
    /// The epoch.
    pub epoch: Epoch,
    /// The leader's endpoints; empty below version 1.
    pub endpoints: Vec<Endpoint>,
}

/// A leader resigns.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EndQuorumEpochRequest {
    /// The leader.
    pub leader: NodeId,
    /// The epoch.
    pub epoch: Epoch,
    /// The order in which the voters should campaign. Below version 1 the keys have no directories.
    pub successors: Vec<ReplicaKey>,
    /// The leader's endpoints; Kafka sends none.
    pub endpoints: Vec<Endpoint>,
}

/// The response to BeginQuorumEpoch, EndQuorumEpoch and UpdateRaftVoter.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct QuorumEpochResponse {
    /// The error of the request.
    pub error: ErrorCode,
    /// The epoch and leader of the responding node.
    pub leadership: LeaderAndEpoch,
}

/// Requests the records from an offset on, and acknowledges all records before it.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct FetchRequest {
    /// The fetching replica; `None` for an observer without an id (−1), whose progress is not
    /// recorded.
    pub replica: Option<ReplicaKey>,
    /// The epoch in which the receiver should lead.
    pub epoch: Epoch,
    /// The end of the fetcher's log or, in a [window](Self::window), of its durable records.
    pub offset: Offset,
    /// The epoch of the last record before `offset`.
    pub last_epoch: Epoch,
    /// `MaxWaitMs`: how long the leader may wait for new records.
    pub max_wait_ms: i32,
    /// The high watermark that the fetcher knows (version 18): −1 if unknown, the largest number if
    /// the fetcher does not need new high watermarks at once.
    pub high_watermark: Offset,
    /// How many fetches the fetcher keeps pending at present: 1 in Kafka's protocol. In a larger
    /// [window](crate::Config::fetch_window), `offset` is the end of the durable records.
    pub window: u8,
}

/// The response to a fetch. [`Response::into_peer_response`] adds the records.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct FetchResponse {
    /// The error of the request.
    pub error: ErrorCode,
    /// The epoch and leader of the responding node.
    pub leadership: LeaderAndEpoch,
    /// The leader's high watermark; `None` if unknown or after an error.
    pub high_watermark: Option<Offset>,
    /// The start of the leader's log.
    pub log_start: Offset,
    /// The limit in bytes for the records. A larger batch is sent alone.
    pub max_bytes: u32,
    /// The result.
    pub body: FetchResult<Range<Offset>>,
    /// The largest [window](FetchRequest::window) that the leader offers: 1 in Kafka's protocol.
    pub max_window: u8,
}

/// The result of a fetch. `R` represents the records.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum FetchResult<R> {
    /// The fetcher's log is a prefix of the leader's log, and there are no new records.
    Nothing,
    /// The fetcher's log is a prefix of the leader's log. These are the next records.
    Records(R),
    /// The logs diverge. This is the end of the epoch in the leader's log.
    Diverging(OffsetAndEpoch),
    /// The leader's log starts later. The fetcher has to load this snapshot.
    Snapshot(OffsetAndEpoch),
}

/// The response of a peer to a fetch of this node.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PeerFetchResponse<P> {
    /// The error of the request.
    pub error: ErrorCode,
    /// The epoch and leader of the responding node.
    pub leadership: LeaderAndEpoch,
    /// The leader's high watermark.
    pub high_watermark: Option<Offset>,
    /// The result. Batches after the first invalid batch are left out.
    pub body: FetchResult<Vec<RaftBatch<P>>>,
    /// Whether a batch was invalid: a wrong CRC, a gap, or undecodable. An incomplete last batch is
    /// valid.
    pub has_damaged_batch: bool,
    /// The largest [window](FetchRequest::window) that the leader offers: 1 in Kafka's protocol.
    pub max_window: u8,
}

/// Requests a chunk of a snapshot.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct FetchSnapshotRequest {
    /// The fetching replica; `None` for a negative id.
    pub replica: Option<ReplicaKey>,
    /// The epoch in which the receiver should lead.
    pub epoch: Epoch,
    /// The snapshot.
    pub id: OffsetAndEpoch,
    /// The position of the chunk, which may be out of range.
    pub position: i64,
    /// The largest chunk in bytes.
    pub max_bytes: i32,
}

/// The response to FetchSnapshot. The driver adds the bytes from `position` on.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct FetchSnapshotResponse {
    /// The error of the request.
    pub error: ErrorCode,
    /// The epoch and leader of the responding node.
    pub leadership: LeaderAndEpoch,
    /// The snapshot.
    pub id: OffsetAndEpoch,
    /// Its size in bytes.
    pub size: u64,
    /// The position of the chunk.
    pub position: u64,
    /// The largest chunk in bytes.
    pub max_bytes: u32,
}

/// The response of a peer to FetchSnapshot of this node.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PeerFetchSnapshotResponse<P> {
    /// The error of the request.
    pub error: ErrorCode,
    /// The epoch and leader of the responding node.
    pub leadership: LeaderAndEpoch,
    /// The snapshot.
    pub id: OffsetAndEpoch,
    /// The size of the snapshot in bytes, which may be out of range.
    pub size: i64,
    /// The position of the chunk, which may be out of range.
    pub position: i64,
    /// The length of the chunk in bytes.
    pub len: u64,
    /// The bytes of the chunk.
    pub payload: P,
}

/// Adds a voter.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct AddVoterRequest {
    /// The new voter.
    pub voter: ReplicaKey,
    /// Its endpoints.
    pub endpoints: Vec<Endpoint>,
    /// Whether to respond after the commit instead of after the append.
    pub ack_when_committed: bool,
}

/// Removes a voter.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct RemoveVoterRequest {
    /// The voter.
    pub voter: ReplicaKey,
    /// The new disk of that voter, which the leader adds after the removal. Kafka's leaders ignore
    /// it.
    pub replacement: Option<Voter>,
}

/// Updates the endpoints and versions of a voter.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct UpdateVoterRequest {
    /// The epoch in which the receiver should lead.
    pub epoch: Epoch,
    /// The voter.
    pub voter: ReplicaKey,
    /// Its endpoints.
    pub endpoints: Vec<Endpoint>,
    /// Its supported `kraft.version`s.
    pub kraft_versions: VersionRange,
}

/// The response to AddRaftVoter and RemoveRaftVoter.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct VoterChangeResponse {
    /// The error of the request.
    pub error: ErrorCode,
    /// The error message.
    pub message: Option<String>,
}

/// The response to TransferLeader. Without an error the leader has resigned, unless it is the
/// successor itself. After an error the request has changed nothing.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct TransferLeaderResponse {
    /// The error of the request.
    pub error: ErrorCode,
    /// The error message.
    pub message: Option<String>,
    /// The voter that campaigns first. Another voter can still win.
    pub successor: Option<NodeId>,
}

/// The response to ApiVersions.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ApiVersionsResponse {
    /// The error of the request.
    pub error: ErrorCode,
    /// The supported `kraft.version`s, if there are any.
    pub kraft_versions: Option<VersionRange>,
}

/// The response to DescribeQuorum.
#[derive(Debug, Clone, PartialEq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct DescribeQuorumResponse {
    /// `NOT_LEADER_OR_FOLLOWER` if this node does not lead. Then only `leadership` is valid.
    pub error: ErrorCode,
    /// The epoch and leader of the responding node.
    pub leadership: LeaderAndEpoch,
    /// The high watermark.
    pub high_watermark: Option<Offset>,
    /// The voters, in ascending order.
    pub voters: Vec<ReplicaStatus>,
    /// The observers.
    pub observers: Vec<ReplicaStatus>,
    /// The endpoints of the voters, in ascending order.
    pub nodes: Vec<(NodeId, Vec<Endpoint>)>,
}

/// The progress of a replica.
#[derive(Debug, Clone, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ReplicaStatus {
    /// The replica.
    pub replica: ReplicaKey,
    /// The end of its log.
    pub log_end: Option<Offset>,
    /// The time since its last fetch.
    pub time_since_last_fetch: Option<Duration>,
    /// The time since it last had all records of the leader.
    pub time_since_last_caught_up: Option<Duration>,
}

impl Request {
    /// A response with an error for this request.
    pub fn error_response(&self, error: ErrorCode, leadership: LeaderAndEpoch) -> Response {
        match self {
            Request::Vote(_) => Response::Vote(VoteResponse { error, leadership, granted: false }),
            Request::BeginQuorumEpoch(_) => {
                Response::BeginQuorumEpoch(QuorumEpochResponse { error, leadership })
            }
            Request::EndQuorumEpoch(_) => {
                Response::EndQuorumEpoch(QuorumEpochResponse { error, leadership })
            }
            Request::UpdateVoter(_) => {
                Response::UpdateVoter(QuorumEpochResponse { error, leadership })
            }

            Request::Fetch(_) => Response::Fetch(FetchResponse {
                error,
                leadership,
                high_watermark: None,
                log_start: Offset(-1),
                max_bytes: 0,
                body: FetchResult::Nothing,
                max_window: 1,
            }),
            Request::FetchSnapshot(fetch) => Response::FetchSnapshot(FetchSnapshotResponse {
                error,
                leadership,
                id: fetch.id,
                size: 0,
                position: 0,
                max_bytes: 0,
            }),

            Request::DescribeQuorum => {
                let nothing = DescribeQuorumResponse::default();
                Response::DescribeQuorum(DescribeQuorumResponse { error, leadership, ..nothing })
            }
            Request::AddVoter(_) => Response::AddVoter(VoterChangeResponse::from_error(error)),
            Request::RemoveVoter(_) => {
                Response::RemoveVoter(VoterChangeResponse::from_error(error))
            }
            Request::TransferLeader(_) => {
                Response::TransferLeader(TransferLeaderResponse::from_error(error))
            }
            Request::ApiVersions => {
                Response::ApiVersions(ApiVersionsResponse { error, kraft_versions: None })
            }
        }
    }
}

impl VoterChangeResponse {
    /// An error with a message.
    pub fn new(error: ErrorCode, message: impl Into<String>) -> VoterChangeResponse {
        let message = Some(message.into());
        VoterChangeResponse { error, message }
    }

    /// An error without a message.
    pub fn from_error(error: ErrorCode) -> VoterChangeResponse {
        VoterChangeResponse { error, message: None }
    }
}

impl TransferLeaderResponse {
    pub(crate) fn with_successor(successor: NodeId) -> TransferLeaderResponse {
        TransferLeaderResponse { error: ErrorCode::None, message: None, successor: Some(successor) }
    }

    pub(crate) fn refusal(error: ErrorCode, message: impl Into<String>) -> TransferLeaderResponse {
        TransferLeaderResponse { error, message: Some(message.into()), successor: None }
    }

    pub(crate) fn from_error(error: ErrorCode) -> TransferLeaderResponse {
        TransferLeaderResponse { error, message: None, successor: None }
    }
}

impl<P> PeerResponse<P> {
    /// The end of the records in a fetch response, for
    /// [`RecordsSent`](crate::RaftInput::RecordsSent).
    pub fn records_end(&self) -> Option<Offset> {
        match self {
            PeerResponse::Fetch(PeerFetchResponse {
                body: FetchResult::Records(batches), ..
            }) => batches.last().map(|batch| batch.end),
            _ => None,
        }
    }

    /// The epoch and leader of the responding node, if the response has them.
    pub fn leadership(&self) -> Option<&LeaderAndEpoch> {
        match self {
            PeerResponse::Vote(response) => Some(&response.leadership),
            PeerResponse::BeginQuorumEpoch(response)
            | PeerResponse::EndQuorumEpoch(response)
            | PeerResponse::UpdateVoter(response) => Some(&response.leadership),
            PeerResponse::Fetch(response) => Some(&response.leadership),
            PeerResponse::FetchSnapshot(response) => Some(&response.leadership),
            PeerResponse::AddVoter(_)
            | PeerResponse::RemoveVoter(_)
            | PeerResponse::ApiVersions(_) => None,
        }
    }

    /// The error of the response.
    pub fn error(&self) -> ErrorCode {
        match self {
            PeerResponse::Vote(response) => response.error,
            PeerResponse::BeginQuorumEpoch(response)
            | PeerResponse::EndQuorumEpoch(response)
            | PeerResponse::UpdateVoter(response) => response.error,
            PeerResponse::Fetch(response) => response.error,
            PeerResponse::FetchSnapshot(response) => response.error,
            PeerResponse::AddVoter(response) | PeerResponse::RemoveVoter(response) => {
                response.error
            }
            PeerResponse::ApiVersions(response) => response.error,
        }
    }
}
