//! The protocol between the nodes of a store.
//!
//! A follower opens one connection to each of its leaders, and begins with a [`Hello`]. The leader
//! responds with an empty frame, or with the reason for a refusal. Each further frame is an empty
//! ping, or a [`PeerMessage`]: its kind, its partition, and the fields of that kind.
//!
//! No message names its sender. The connection does, so nobody can fetch in another node's name.
//!
//! A node with a damaged log connects in the same way to any other replica.
//!
//! Nodes with states greet differently, so they never follow a plain store, and none follows them.

use bytes::{Buf, BufMut, Bytes};
use quorate_broker::__private::store::StateReadiness;
use quorate_broker::replicas::{
    EpochEnd, FetchedData, LogEntry, LogPosition, ReplicaFetchRequest, ReplicaFetchResponse,
};
use quorate_metadata::PartitionId;
use quorate_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Offset};

use crate::codec::{GetField, Malformed, PutField};
use crate::epochs::Epochs;
use crate::log::{Checkpoint, Supply};
use crate::receipt::Receipt;

/// The size of the largest frame.
pub const MAX_MESSAGE_BYTES: usize = 16 << 20;

const MAGIC: &[u8] = b"quorate-store";
const MAGIC_WITH_STATES: &[u8] = b"quorate-state";
const PROTOCOL_VERSION: u16 = 1;

/// The memory of a queued message or entry, apart from its data.
const OVERHEAD_BYTES: usize = 128;

/// Why a connection between two nodes must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerProtocolError {
    /// The first frame is no [`Hello`].
    #[error("this port serves only the other nodes of a store; clients use the node's own address")]
    NotAStore,
    /// The peer speaks another version.
    #[error(
        "the peer speaks version {0} of the store's protocol, and this node {PROTOCOL_VERSION}"
    )]
    Version(u16),
    /// A frame cannot be decoded, or belongs to the other direction.
    #[error("the peer has sent a malformed message")]
    Malformed,
    /// The node cannot keep up with its peers.
    #[error("too many messages of peers wait for this node's disk")]
    Overloaded,
}

impl From<Malformed> for PeerProtocolError {
    fn from(_: Malformed) -> PeerProtocolError {
        PeerProtocolError::Malformed
    }
}

/// The other end of a connection. Two nodes that follow each other have two connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// This node has connected to that node, and fetches or mends from it.
    Leader(NodeId),
    /// That node has connected to this node.
    Follower(NodeId),
}

/// The first frame of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The node that connects.
    pub follower: NodeId,
    /// The node that the follower means to reach.
    pub leader: NodeId,
    /// The follower's cluster.
    pub cluster_id: Bytes,
    /// Whether the follower's replicas have states.
    pub has_states: bool,
}

impl Hello {
    /// The frame.
    pub fn encode(&self) -> Bytes {
        let mut bytes = if self.has_states { MAGIC_WITH_STATES } else { MAGIC }.to_vec();
        bytes.put_u16(PROTOCOL_VERSION);
        bytes.put_i32(self.follower.0);
        bytes.put_i32(self.leader.0);
        bytes.put_sized(&self.cluster_id);
        bytes.into()
    }

    /// Ignores further bytes, in which a later release can offer a newer version.
    pub fn decode(frame: &[u8]) -> Result<Hello, PeerProtocolError> {
        let has_states = frame.starts_with(MAGIC_WITH_STATES);
        let magic = if has_states { MAGIC_WITH_STATES } else { MAGIC };
        let mut bytes = frame.strip_prefix(magic).ok_or(PeerProtocolError::NotAStore)?;
        let version = bytes.try_get_u16().map_err(Malformed::from)?;
        if version != PROTOCOL_VERSION {
            return Err(PeerProtocolError::Version(version));
        }

        let follower = NodeId(bytes.try_get_i32().map_err(Malformed::from)?);
        let leader = NodeId(bytes.try_get_i32().map_err(Malformed::from)?);
        Ok(Hello { follower, leader, cluster_id: bytes.get_sized()?, has_states })
    }
}

/// A message about one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerMessage {
    pub(crate) partition: PartitionId,
    pub(crate) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    Fetch(Fetch),
    /// A response with the [history](crate::history) before the leader's start, if it names that
    /// start. Any other response can have the leader's receipt there, which 0.3 ignores. After a
    /// response without entries, the fetch keeps waiting.
    Fetched(ReplicaFetchResponse, Bytes),
    /// The leader asks whether the follower still follows it in this epoch.
    Confirm(LeaderEpoch, u64),
    Confirmed(LeaderEpoch, u64),
    /// A replica asks for the entries from this offset on, to mend its log.
    Supply(Offset),
    /// `None` if the other replica cannot tell whether it has them.
    Supplied(Offset, Option<Supply>),
    GetPiece(PieceRequest),
    /// `None` if the leader has no such checkpoint yet.
    Piece(Option<Piece>),
}

/// Asks for the bytes at a position of a checkpoint that reaches at least `min_offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PieceRequest {
    pub min_offset: Offset,
    pub position: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Piece {
    pub checkpoint: Checkpoint,
    pub position: u64,
    pub bytes: Bytes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FollowerState {
    pub readiness: StateReadiness,
    /// `None` unless the state runs.
    pub applied: Option<Offset>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fetch {
    pub request: ReplicaFetchRequest,
    /// The high watermark that the follower knows.
    pub high_watermark: Offset,
    /// Whether the leader must respond at once, even without news.
    pub needs_response: bool,
    /// `None` in a plain store.
    pub state: Option<FollowerState>,
}

impl Body {
    pub(crate) fn memory_bytes(&self) -> usize {
        let data_bytes = match self {
            Body::Fetched(response, history) => entry_bytes(response) + history.len(),
            Body::Supplied(_, Some(supply)) => memory_of(&supply.entries),
            Body::Piece(Some(piece)) => piece.bytes.len(),
            _ => 0,
        };
        OVERHEAD_BYTES + data_bytes
    }

    pub(crate) fn receipt(&self) -> Option<Receipt> {
        let Body::Fetched(response, bytes) = self else { return None };
        Receipt::decode(bytes)
            .filter(|_| matches!(response.result, Ok(FetchedData::Entries { .. }) | Err(_)))
    }

    pub(crate) fn is_for_leader(&self) -> bool {
        matches!(self, Body::Fetch(_) | Body::Confirmed(..) | Body::Supply(_) | Body::GetPiece(_))
    }
}

/// About the memory of the entries in a response.
pub(crate) fn entry_bytes(response: &ReplicaFetchResponse) -> usize {
    let Ok(FetchedData::Entries { entries, .. }) = &response.result else {
        return 0;
    };
    memory_of(entries)
}

pub(crate) fn memory_of(entries: &[LogEntry]) -> usize {
    entries.iter().map(|entry| OVERHEAD_BYTES / 2 + entry.data.len()).sum()
}

impl PeerMessage {
    /// The frame.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.body.memory_bytes());
        bytes.put_u8(match self.body {
            Body::Fetch(_) => 1,
            Body::Fetched(..) => 2,
            Body::Confirm(..) => 3,
            Body::Confirmed(..) => 4,
            Body::Supply(_) => 5,
            Body::Supplied(..) => 6,
            Body::GetPiece(_) => 7,
            Body::Piece(_) => 8,
        });
        bytes.put_partition(self.partition);

        match &self.body {
            Body::Fetch(fetch) => {
                put_request(&mut bytes, fetch.request);
                bytes.put_i64(fetch.high_watermark.0);
                bytes.put_u8(fetch.needs_response.into());
                if let Some(state) = fetch.state {
                    bytes.put_u8(state.readiness as u8);
                    bytes.put_i64(state.applied.map_or(0, |end| end.0 + 1));
                }
            }
            Body::Fetched(response, history) => {
                put_request(&mut bytes, response.request);
                put_result(&mut bytes, &response.result);
                bytes.put_sized(history);
            }
            Body::Confirm(epoch, number) | Body::Confirmed(epoch, number) => {
                bytes.put_i32(epoch.0);
                bytes.put_u64(*number);
            }
            Body::Supply(offset) => bytes.put_i64(offset.0),
            Body::Supplied(offset, supply) => {
                bytes.put_i64(offset.0);
                bytes.put_u8(supply.is_some().into());
                if let Some(supply) = supply {
                    bytes.put_position(supply.start);
                    put_entries(&mut bytes, &supply.entries);
                    supply.committed.encode(&mut bytes);
                }
            }
            Body::GetPiece(request) => {
                bytes.put_i64(request.min_offset.0);
                bytes.put_u64(request.position);
            }
            Body::Piece(None) => {}
            Body::Piece(Some(piece)) => {
                bytes.put_position(piece.checkpoint.position);
                bytes.put_u64(piece.checkpoint.bytes);
                bytes.put_u64(piece.position);
                bytes.put_sized(&piece.bytes);
            }
        }
        bytes.into()
    }

    /// Decodes a frame of the connection that `follower` has opened.
    pub fn decode(mut frame: Bytes, follower: NodeId) -> Result<PeerMessage, PeerProtocolError> {
        let message = get_message(&mut frame, follower)?;
        if frame.is_empty() { Ok(message) } else { Err(PeerProtocolError::Malformed) }
    }
}

fn put_request(bytes: &mut Vec<u8>, request: ReplicaFetchRequest) {
    bytes.put_i64(request.follower_epoch.0);
    bytes.put_i32(request.leader_epoch.0);
    bytes.put_position(LogPosition { offset: request.offset, last_epoch: request.last_epoch });
}

fn put_result(bytes: &mut Vec<u8>, result: &Result<FetchedData, ErrorCode>) {
    match result {
        Err(error) => {
            bytes.put_u8(0);
            bytes.put_i16(error.code());
        }
        Ok(FetchedData::Entries { entries, high_watermark }) => {
            bytes.put_u8(1);
            bytes.put_i64(high_watermark.0);
            put_entries(bytes, entries);
        }
        Ok(FetchedData::Diverged { epoch_end, snapshot }) => {
            bytes.put_u8(2);
            bytes.put_i32(epoch_end.epoch.0);
            bytes.put_i64(epoch_end.end.0);
            bytes.put_position(*snapshot);
        }
        Ok(FetchedData::Trimmed { snapshot }) => {
            bytes.put_u8(3);
            bytes.put_position(*snapshot);
        }
    }
}

fn put_entries(bytes: &mut Vec<u8>, entries: &[LogEntry]) {
    bytes.put_count(entries.len());
    for entry in entries {
        bytes.put_i32(entry.epoch.0);
        bytes.put_sized(&entry.data);
    }
}

/// Reads entries of which the first has the offset `end`.
fn get_entries(bytes: &mut Bytes, mut end: Offset) -> Result<Vec<LogEntry>, Malformed> {
    bytes.get_list(|bytes| {
        end += 1;
        let epoch = Some(bytes.get_epoch()?).filter(|epoch| epoch.0 >= 0).ok_or(Malformed)?;
        Ok(LogEntry { offset: end - 1, end, epoch, data: bytes.get_sized()? })
    })
}

fn get_supply(bytes: &mut Bytes) -> Result<Option<Supply>, Malformed> {
    if bytes.try_get_u8()? == 0 {
        return Ok(None);
    }
    let start = bytes.get_position()?;
    let entries = get_entries(bytes, start.offset)?;

    let epochs = start.last_epoch.into_iter().chain(entries.iter().map(|entry| entry.epoch));
    if !epochs.is_sorted() {
        return Err(Malformed);
    }
    Ok(Some(Supply { start, entries, committed: Epochs::decode(bytes)? }))
}

fn get_follower_state(bytes: &mut Bytes) -> Result<FollowerState, Malformed> {
    let all = [StateReadiness::Ready, StateReadiness::Cold, StateReadiness::Incomplete];
    let readiness = bytes.get_one_of(all)?;
    let applied = Some(bytes.get_offset()? - 1).filter(|end| *end >= Offset::ZERO);
    Ok(FollowerState { readiness, applied })
}

fn get_piece(bytes: &mut Bytes) -> Result<Piece, Malformed> {
    let checkpoint = Checkpoint { position: bytes.get_position()?, bytes: bytes.try_get_u64()? };
    Ok(Piece { checkpoint, position: bytes.try_get_u64()?, bytes: bytes.get_sized()? })
}

fn get_message(bytes: &mut Bytes, follower: NodeId) -> Result<PeerMessage, Malformed> {
    let kind = bytes.try_get_u8()?;
    let partition = bytes.get_partition()?;
    let body = match kind {
        1 => Body::Fetch(Fetch {
            request: get_request(bytes, partition, follower)?,
            high_watermark: bytes.get_offset()?,
            needs_response: bytes.try_get_u8()? != 0,
            state: bytes.has_remaining().then(|| get_follower_state(bytes)).transpose()?,
        }),
        2 => {
            let request = get_request(bytes, partition, follower)?;
            let result = get_result(bytes, request.offset)?;
            Body::Fetched(ReplicaFetchResponse { request, result }, bytes.get_sized()?)
        }
        3 => Body::Confirm(bytes.get_epoch()?, bytes.try_get_u64()?),
        4 => Body::Confirmed(bytes.get_epoch()?, bytes.try_get_u64()?),
        5 => Body::Supply(bytes.get_offset()?),
        6 => Body::Supplied(bytes.get_offset()?, get_supply(bytes)?),
        7 => Body::GetPiece(PieceRequest {
            min_offset: bytes.get_offset()?,
            position: bytes.try_get_u64()?,
        }),
        8 => Body::Piece(bytes.has_remaining().then(|| get_piece(bytes)).transpose()?),
        _ => return Err(Malformed),
    };
    Ok(PeerMessage { partition, body })
}

fn get_request(
    bytes: &mut Bytes,
    partition: PartitionId,
    follower: NodeId,
) -> Result<ReplicaFetchRequest, Malformed> {
    // Without a broker epoch, the leader could not tell the follower's processes apart.
    let follower_epoch = BrokerEpoch(bytes.get_offset()?.0);
    let leader_epoch = bytes.get_epoch()?;
    let LogPosition { offset, last_epoch } = bytes.get_position()?;
    Ok(ReplicaFetchRequest {
        partition,
        follower,
        follower_epoch,
        leader_epoch,
        offset,
        last_epoch,
    })
}

fn get_result(bytes: &mut Bytes, end: Offset) -> Result<Result<FetchedData, ErrorCode>, Malformed> {
    Ok(match bytes.try_get_u8()? {
        0 => Err(ErrorCode::from_code(bytes.try_get_i16()?)),
        1 => Ok(FetchedData::Entries {
            high_watermark: bytes.get_offset()?,
            entries: get_entries(bytes, end)?,
        }),
        2 => Ok(FetchedData::Diverged {
            epoch_end: EpochEnd { epoch: bytes.get_epoch()?, end: bytes.get_offset()? },
            snapshot: bytes.get_position()?,
        }),
        3 => Ok(FetchedData::Trimmed { snapshot: bytes.get_position()? }),
        _ => return Err(Malformed),
    })
}
