//! What the nodes of a quorum tell each other beyond Kafka's Raft.

use bytes::Bytes;
use quorate_types::Uuid;

use super::{Extension, OffsetAndEpochData};
use crate::codec::{Fields, Message, UnknownTags};
use crate::control::VoterEndpoint;
use crate::messages::Request;

/// Requests the status of a peer during the cluster bootstrap. It is a field of ApiVersions, which
/// a node handles before it knows its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct BootstrapStatusRequest {
    /// Whether this is the sender's confirmation round: the sender bootstraps a cluster if all
    /// peers repeat their responses of the previous round.
    pub is_confirmation: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for BootstrapStatusRequest {
    const TAG: u32 = 10_000;
    const MAX_BYTES: usize = BootstrapStatusResponse::MAX_BYTES;
}

/// The identity of a node, and the state of its directory.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct BootstrapStatusResponse {
    /// The name that all nodes of the cluster share, such as that of their state machine.
    pub name: String,
    /// The node.
    pub node_id: i32,
    /// The id of its directory.
    pub directory_id: Uuid,
    /// The peers in its configuration, and the node itself.
    pub peers: Vec<BootstrapPeer>,
    /// One of the constants of this type.
    pub state: i8,
    /// Identifies the backup, in the state [`RESTORED`](Self::RESTORED).
    pub backup: String,
    /// The cluster, in the state [`MEMBER`](Self::MEMBER).
    pub cluster_id: String,
    /// The initial voters of that cluster. Empty if it was formatted or recovered.
    pub initial_voters: Vec<BootstrapPeer>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl BootstrapStatusResponse {
    /// The directory has only its id.
    pub const EMPTY: i8 = 0;
    /// The directory has the data of a backup, and no cluster yet.
    pub const RESTORED: i8 = 1;
    /// The node is writing its cluster, which may or may not become durable.
    pub const SAVING: i8 = 2;
    /// The directory belongs to a cluster.
    pub const MEMBER: i8 = 3;
}

impl Extension for BootstrapStatusResponse {
    const TAG: u32 = 10_000;
    // The receiver logs parts of the status, and saves the initial voters.
    const MAX_BYTES: usize = 16 * 1024;
}

/// A peer or an initial voter.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct BootstrapPeer {
    /// The node.
    pub id: i32,
    /// The peer's host.
    pub host: String,
    /// The peer's port.
    pub port: u16,
    /// The directory of an initial voter; zero for a peer.
    pub directory_id: Uuid,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The new disk of the voter that a RemoveRaftVoter request removes. The leader adds the new disk
/// right after the removal.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct VoterReplacement {
    /// The id of the new directory.
    pub directory_id: Uuid,
    /// The endpoints of the voter.
    pub listeners: Vec<VoterEndpoint>,
    /// The lowest `kraft.version` that the voter supports.
    pub min_kraft_version: i16,
    /// The highest `kraft.version` that the voter supports.
    pub max_kraft_version: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for VoterReplacement {
    const TAG: u32 = 10_004;
    // It has a few endpoints, which the leader writes to the log.
    const MAX_BYTES: usize = 16 * 1024;
}

/// Asks a controller which controllers have registered in its log. Unlike the rest of
/// DescribeCluster, this needs no leader. A response has this tag only if its request had it.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct RegisteredControllers {
    /// Their ids; empty in the request.
    pub ids: Vec<i32>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for RegisteredControllers {
    const TAG: u32 = 10_024;
    const MAX_BYTES: usize = 16 * 1024;
}

/// The last disaster recovery of the sender's log. A node adds this field to its error responses.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct LastRecoveryData {
    /// Where the recovered log begins.
    pub start: OffsetAndEpochData,
    /// The end of the newest log whose records the recovery has taken.
    pub newest_source: OffsetAndEpochData,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for LastRecoveryData {
    const TAG: u32 = 10_005;
}

/// The id of a fetcher that never votes. The request itself has no replica id, so that no leader
/// can count it for a static voter with the same id.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ObserverIdentity {
    /// The `node.id` of the fetcher.
    pub node_id: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for ObserverIdentity {
    const TAG: u32 = 10_018;
    const MAX_BYTES: usize = 64;
}

/// Says that the fetcher never stores the log, so a leader may blank the secrets in its response.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct AcceptsRedaction {
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for AcceptsRedaction {
    const TAG: u32 = 10_021;
    const MAX_BYTES: usize = 64;
}

impl AcceptsRedaction {
    /// Whether a request is a Fetch or a FetchSnapshot with this field.
    pub fn is_in(request: &Request) -> bool {
        match request {
            Request::Fetch(fetch) => Self::find_in(&fetch.unknown_tags).is_some(),
            Request::FetchSnapshot(fetch) => Self::find_in(&fetch.unknown_tags).is_some(),
            _ => false,
        }
    }
}

/// Asks the leader to handle a request only after a majority has confirmed its leadership. The
/// response has this tag if that has happened, and then covers every change that was acknowledged
/// before the request.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ConfirmedRead {
    /// In the request DescribeCluster: the topics whose metadata the client needs.
    pub topics: Vec<String>,
    /// In its response: a snapshot with only those topics, and with their brokers.
    pub snapshot: Bytes,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for ConfirmedRead {
    const TAG: u32 = 10_022;
}

impl ConfirmedRead {
    /// A larger field in a request is ignored.
    pub const MAX_REQUEST_BYTES: usize = 16 << 10;

    /// Finds the field in a Fetch or a DescribeCluster.
    pub fn from_request(request: &Request) -> Option<ConfirmedRead> {
        let tags = match request {
            Request::Fetch(request) => &request.unknown_tags,
            Request::DescribeCluster(request) => &request.unknown_tags,
            _ => return None,
        };
        let is_small = tags.as_slice().iter().all(|tag| tag.data.len() <= Self::MAX_REQUEST_BYTES);
        is_small.then(|| Self::find_in(tags))?
    }
}

/// Lets a voter keep several fetches pending. A response has this tag only if its request had it.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct FetchWindow {
    /// In a request, the number of fetches that the voter keeps pending. In a response, the largest
    /// number that the leader allows.
    pub size: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for FetchWindow {
    const TAG: u32 = 10_016;
    const MAX_BYTES: usize = 64;
}
