//! The founding of a cluster as a file, and the status of a node as a message.
//!
//! The request and the status are tagged fields of ApiVersions. Every node handles that request before it knows its
//! cluster, and Kafka's own nodes ignore the field. ApiVersions needs no login, so a listener with SASL adds the status
//! only after one.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use quorate_protocol::codec::{RawTaggedField, UnknownTags};
use quorate_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use quorate_raft::PersistentState;
use quorate_storage::vfs::{Vfs, replace_file};
use quorate_storage::{MetaProperties, ParseError, StorageError};
use quorate_types::{
    ControlRecord, DirectoryId, Endpoint, KRaftVersion, NodeId, Offset, ReplicaKey, Voter, WallTime,
};

use crate::io::Address;
use crate::quorum::KRAFT_VERSIONS;

/// The file with the founders, beside `meta.properties`.
pub(crate) const FOUNDERS_FILE: &str = "founders";

/// The tag of both fields. Kafka numbers its own tags from 0.
const STATUS_TAG: u32 = 10_000;

/// The maximum size of the file and of a status. Parts of both are written to the log of the node.
const BYTES_MAX: usize = 16 * 1024;

const EMPTY: u8 = 0;
const RESTORED: u8 = 1;
const SAVING: u8 = 2;
const MEMBER: u8 = 3;

/// The first voters of a cluster, each with its address and its directory.
pub type Founders = BTreeMap<NodeId, (Address, DirectoryId)>;

/// How a cluster began. It never changes, and every member has a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founding {
    /// The id of the cluster.
    pub cluster_id: String,
    /// The first voters. Empty if the cluster was formatted or recovered, so that only its log has them.
    pub founders: Founders,
}

impl Founding {
    /// Whether this node with this directory is one of the first voters.
    pub fn has_founder(&self, key: ReplicaKey) -> bool {
        self.founders.get(&key.id).is_some_and(|(_, directory)| Some(*directory) == key.directory)
    }

    /// Makes the log directory of `owner` a member of the cluster. It is one as soon as `meta.properties` has the
    /// cluster id, so that file is written last.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn save(
        &self,
        vfs: &dyn Vfs,
        log_dir: &Path,
        owner: ReplicaKey,
        at: WallTime,
    ) -> Result<(), StorageError> {
        let path = log_dir.join(FOUNDERS_FILE);
        let text = founders_text(&self.founders) + "\n";
        replace_file(vfs, &path, text.as_bytes()).map_err(io_error("write", &path))?;

        let properties = MetaProperties {
            cluster_id: Some(self.cluster_id.clone()),
            node: Some(owner.id),
            directory: owner.directory,
        };
        properties.write(vfs, log_dir, at)
    }

    /// Reads the founding from a log directory whose `meta.properties` has this cluster id.
    ///
    /// # Errors
    /// If the file is missing or invalid.
    pub fn read(vfs: &dyn Vfs, log_dir: &Path, cluster_id: &str) -> Result<Founding, StorageError> {
        let path = log_dir.join(FOUNDERS_FILE);
        let bytes = vfs.read_all(&path, BYTES_MAX as u64).map_err(io_error("read", &path))?;
        match str::from_utf8(&bytes).ok().and_then(parse_founders) {
            Some(founders) => Ok(Founding { cluster_id: cluster_id.to_owned(), founders }),
            None => {
                let error = ParseError::Syntax("list of ID@HOST:PORT:DIRECTORY");
                Err(StorageError::Parse { path, error })
            }
        }
    }

    /// Adds the first voters to the recovered state of a founder, as if it had been formatted with them. The first
    /// leader writes them to the log, where other members find them. `listener` is the name of their listener.
    pub fn add_initial_voters(
        &self,
        local: ReplicaKey,
        listener: &str,
        state: &mut PersistentState,
    ) {
        // The voters of a snapshot replace them for good. Those in the log can still be truncated.
        let log = &mut state.log;
        let snapshot_end = log.snapshots.keys().next_back().map_or(Offset::ZERO, |id| id.offset);
        let is_replaced = log.control_records.iter().any(|(offset, record)| {
            *offset < snapshot_end && matches!(record, ControlRecord::Voters(_))
        });
        if is_replaced || !self.has_founder(local) {
            return;
        }

        let voters = self.founders.iter().map(|(id, (address, directory))| {
            let Address { host, port } = address.clone();
            let endpoints = vec![Endpoint { name: listener.to_owned(), host, port }];
            (*id, Voter { directory: Some(*directory), endpoints, kraft_versions: KRAFT_VERSIONS })
        });
        let records = [
            ControlRecord::KRaftVersion(KRaftVersion::DYNAMIC),
            ControlRecord::Voters(voters.collect()),
        ];
        log.control_records.splice(..0, records.map(|record| (Offset(-1), record)));
    }
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let path = path.to_owned();
    move |error| StorageError::Io { operation, path, error }
}

/// What the directory of a node holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirectoryState {
    /// Only its directory id.
    Empty,
    /// The data of a backup, from which no cluster has been founded yet.
    Restored {
        /// Identifies the content of the backup.
        backup: String,
    },
    /// The node is writing a founding, which may or may not become durable.
    Saving,
    /// The founding of its cluster, and any number of records.
    Member(Founding),
}

/// Who a node is, and what it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// What all nodes of the cluster have in common before it is founded, such as the name of their state machine.
    pub name: String,
    /// The node.
    pub node: NodeId,
    /// Its directory. The id is durable, and new whenever the directory has been emptied.
    pub directory: DirectoryId,
    /// The peers in its configuration, and the node itself.
    pub peers: BTreeMap<NodeId, Address>,
    /// The content of its directory.
    pub state: DirectoryState,
}

impl NodeStatus {
    /// The node and its directory.
    pub fn key(&self) -> ReplicaKey {
        ReplicaKey::new(self.node, Some(self.directory))
    }

    /// The founding of its cluster, if the node is a member of one.
    pub fn founding(&self) -> Option<&Founding> {
        match &self.state {
            DirectoryState::Member(founding) => Some(founding),
            _ => None,
        }
    }

    pub(super) fn backup(&self) -> Option<&str> {
        match &self.state {
            DirectoryState::Restored { backup } => Some(backup),
            _ => None,
        }
    }

    pub(super) fn other_peers(&self) -> impl Iterator<Item = (NodeId, &Address)> {
        let peers = self.peers.iter().map(|(id, address)| (*id, address));
        peers.filter(|(id, _)| *id != self.node)
    }

    /// Adds the status to the response to a [`StatusRequest`].
    pub fn add_to_response(&self, response: &mut ApiVersionsResponse) {
        let mut bytes = Vec::new();
        put_text(&mut bytes, &self.name);
        bytes.put_i32(self.node.0);
        put_text(&mut bytes, &self.directory.to_string());
        put_text(&mut bytes, &peers_text(&self.peers));

        match &self.state {
            DirectoryState::Empty => bytes.put_u8(EMPTY),
            DirectoryState::Restored { backup } => {
                bytes.put_u8(RESTORED);
                put_text(&mut bytes, backup);
            }
            DirectoryState::Saving => bytes.put_u8(SAVING),
            DirectoryState::Member(founding) => {
                bytes.put_u8(MEMBER);
                put_text(&mut bytes, &founding.cluster_id);
                put_text(&mut bytes, &founders_text(&founding.founders));
            }
        }

        response.unknown_tags.insert(RawTaggedField { tag: STATUS_TAG, data: bytes.into() });
    }

    /// Later versions may append fields, which are ignored.
    fn decode(mut bytes: &[u8]) -> Option<NodeStatus> {
        let bytes = &mut bytes;
        let name = take_text(bytes)?.to_owned();
        let node = NodeId(bytes.try_get_i32().ok()?);
        let directory = parse_directory(take_text(bytes)?)?;
        let peers = take_text(bytes)?.split(',').map(parse_peer).collect::<Option<_>>()?;

        let state = match bytes.try_get_u8().ok()? {
            EMPTY => DirectoryState::Empty,
            RESTORED => DirectoryState::Restored { backup: take_text(bytes)?.to_owned() },
            SAVING => DirectoryState::Saving,
            MEMBER => DirectoryState::Member(Founding {
                cluster_id: take_text(bytes)?.to_owned(),
                founders: parse_founders(take_text(bytes)?)?,
            }),
            _ => return None,
        };
        Some(NodeStatus { name, node, directory, peers, state })
    }
}

/// Requests the [`NodeStatus`] of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatusRequest {
    /// Whether the sender founds a cluster if all answers are as in its previous round.
    pub is_confirmation: bool,
}

impl StatusRequest {
    /// The message for the peer.
    pub fn to_request(self) -> ApiVersionsRequest {
        let mut request = ApiVersionsRequest::from_quorate();
        let data = Bytes::copy_from_slice(&[u8::from(self.is_confirmation)]);
        request.unknown_tags.insert(RawTaggedField { tag: STATUS_TAG, data });
        request
    }

    /// The request in a message, if it has one.
    pub fn from_request(request: &ApiVersionsRequest) -> Option<StatusRequest> {
        let flag = status_field(&request.unknown_tags)?.first()?;
        Some(StatusRequest { is_confirmation: *flag != 0 })
    }
}

/// How a [`StatusRequest`] has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// There was no response.
    Silent,
    /// The response has no valid status.
    Unsupported,
    /// The status of the node at that address.
    Status(NodeStatus),
}

impl Answer {
    /// The answer in a response.
    pub fn from_response(response: &ApiVersionsResponse) -> Answer {
        let status = status_field(&response.unknown_tags).and_then(NodeStatus::decode);
        status.map_or(Answer::Unsupported, Answer::Status)
    }
}

fn status_field(tags: &UnknownTags) -> Option<&[u8]> {
    let field = tags.as_slice().iter().find(|field| field.tag == STATUS_TAG)?;
    (field.data.len() <= BYTES_MAX).then_some(&field.data[..])
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.put_u32(text.len() as u32);
    bytes.put_slice(text.as_bytes());
}

fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let length = bytes.try_get_u32().ok()?;
    let (text, rest) = bytes.split_at_checked(length as usize)?;
    *bytes = rest;
    str::from_utf8(text).ok()
}

/// `ID@HOST:PORT`, separated by commas.
pub(super) fn peers_text(peers: &BTreeMap<NodeId, Address>) -> String {
    let peers = peers.iter().map(|(id, address)| format!("{id}@{address}"));
    peers.collect::<Vec<_>>().join(",")
}

fn parse_peer(text: &str) -> Option<(NodeId, Address)> {
    let (id, address) = text.split_once('@')?;
    let id = id.parse().ok().filter(|id| *id >= 0)?;
    Some((NodeId(id), address.parse().ok()?))
}

/// `ID@HOST:PORT:DIRECTORY`, separated by commas, like Kafka's `--initial-controllers`.
fn founders_text(founders: &Founders) -> String {
    let founders =
        founders.iter().map(|(id, (address, directory))| format!("{id}@{address}:{directory}"));
    founders.collect::<Vec<_>>().join(",")
}

fn parse_founders(text: &str) -> Option<Founders> {
    let founder = |text: &str| {
        let (peer, directory) = text.rsplit_once(':')?;
        let (id, address) = parse_peer(peer)?;
        Some((id, (address, parse_directory(directory)?)))
    };
    text.trim().split_terminator(',').map(founder).collect()
}

fn parse_directory(text: &str) -> Option<DirectoryId> {
    text.parse().ok().map(DirectoryId).filter(|id| !id.is_reserved())
}
