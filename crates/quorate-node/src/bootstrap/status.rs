//! The bootstrap of a cluster as a file, and the status of a node as a message.
//!
//! The request and the status are tagged fields of ApiVersions. Every node handles that request
//! before it knows its cluster, and Kafka's own nodes ignore the field. ApiVersions needs no login,
//! so a listener with SASL adds the status only after a login.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use quorate_protocol::extensions::{
    BootstrapPeer, BootstrapStatusRequest, BootstrapStatusResponse, Extension,
};
use quorate_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use quorate_raft::PersistentState;
use quorate_storage::vfs::{Vfs, replace_file};
use quorate_storage::{MetaProperties, ParseError, StorageError};
use quorate_types::{
    ControlRecord, DirectoryId, Endpoint, KRaftVersion, NodeId, Offset, ReplicaKey, Uuid, Voter,
    WallTime,
};

use crate::io::Address;
use crate::quorum::KRAFT_VERSIONS;

/// The file with the initial voters, beside `meta.properties`.
pub(crate) const INITIAL_VOTERS_FILE: &str = "initial-voters";

/// The maximum size of the file. The voters of a status need less than three times their bytes as
/// text.
const MAX_BYTES: usize = 3 * BootstrapStatusResponse::MAX_BYTES;

/// The first voters of a cluster, each with its address and its directory.
pub type InitialVoters = BTreeMap<NodeId, (Address, DirectoryId)>;

/// How a cluster began. It never changes, and every member has a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterBootstrap {
    /// The id of the cluster.
    pub cluster_id: String,
    /// The first voters. Empty if the cluster was formatted or recovered, so that only its log has
    /// them.
    pub initial_voters: InitialVoters,
}

impl ClusterBootstrap {
    /// Whether this node with this directory is one of the first voters.
    pub(crate) fn has_initial_voter(&self, key: ReplicaKey) -> bool {
        self.initial_voters
            .get(&key.id)
            .is_some_and(|(_, directory)| Some(*directory) == key.directory)
    }

    /// Makes the log directory of `owner` a member of the cluster. The directory is a member as
    /// soon as `meta.properties` has the cluster id, so that file is written last.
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
        let path = log_dir.join(INITIAL_VOTERS_FILE);
        let text = initial_voters_text(&self.initial_voters) + "\n";
        replace_file(vfs, &path, text.as_bytes()).map_err(io_error("write", &path))?;

        let properties = MetaProperties {
            cluster_id: Some(self.cluster_id.clone()),
            node: Some(owner.id),
            directory: owner.directory,
        };
        properties.write(vfs, log_dir, at)
    }

    /// Reads the bootstrap from a log directory whose `meta.properties` has this cluster id.
    ///
    /// # Errors
    /// If the file is missing or invalid.
    pub fn read(
        vfs: &dyn Vfs,
        log_dir: &Path,
        cluster_id: &str,
    ) -> Result<ClusterBootstrap, StorageError> {
        let path = log_dir.join(INITIAL_VOTERS_FILE);
        let bytes = vfs.read_all(&path, MAX_BYTES as u64).map_err(io_error("read", &path))?;
        match str::from_utf8(&bytes).ok().and_then(parse_initial_voters) {
            Some(initial_voters) => {
                Ok(ClusterBootstrap { cluster_id: cluster_id.to_owned(), initial_voters })
            }
            None => {
                let error = ParseError::Syntax("list of ID@HOST:PORT:DIRECTORY");
                Err(StorageError::Parse { path, error })
            }
        }
    }

    /// Adds the first voters to the recovered state of an initial voter, as if it had been
    /// formatted with them. The first leader writes them to the log, where other members find them.
    /// `listener` is the name of their listener.
    pub fn add_initial_voters(
        &self,
        local: ReplicaKey,
        listener: &str,
        state: &mut PersistentState,
    ) {
        // The voters of a snapshot replace the initial voters for good. A voter set in the log can
        // still be truncated.
        let log = &mut state.log;
        let snapshot_end = log.snapshots.keys().next_back().map_or(Offset::ZERO, |id| id.offset);
        let is_replaced = log.control_records.iter().any(|(offset, record)| {
            *offset < snapshot_end && matches!(record, ControlRecord::Voters(_))
        });
        if is_replaced || !self.has_initial_voter(local) {
            return;
        }

        let voters = self.initial_voters.iter().map(|(id, (address, directory))| {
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
    /// The data of a backup, from which no cluster has been bootstrapped yet.
    Restored {
        /// Identifies the content of the backup.
        backup: String,
    },
    /// The node is writing a bootstrap, which may or may not become durable.
    Saving,
    /// The bootstrap of its cluster, and any number of records.
    Member(ClusterBootstrap),
}

/// Who a node is, and what it holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// What all nodes of the cluster have in common before it is bootstrapped, such as the name of
    /// their state machine.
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

    /// The bootstrap of its cluster, if the node is a member of one.
    pub fn bootstrap(&self) -> Option<&ClusterBootstrap> {
        match &self.state {
            DirectoryState::Member(bootstrap) => Some(bootstrap),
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
        let mut message = BootstrapStatusResponse {
            name: self.name.clone(),
            node_id: self.node.0,
            directory_id: self.directory.0,
            peers: self.peers.iter().map(|(id, address)| peer_to_wire(*id, address)).collect(),
            ..Default::default()
        };

        message.state = match &self.state {
            DirectoryState::Empty => BootstrapStatusResponse::EMPTY,
            DirectoryState::Restored { backup } => {
                message.backup = backup.clone();
                BootstrapStatusResponse::RESTORED
            }
            DirectoryState::Saving => BootstrapStatusResponse::SAVING,
            DirectoryState::Member(bootstrap) => {
                message.cluster_id = bootstrap.cluster_id.clone();
                for (id, (address, directory)) in &bootstrap.initial_voters {
                    let voter =
                        BootstrapPeer { directory_id: directory.0, ..peer_to_wire(*id, address) };
                    message.initial_voters.push(voter);
                }
                BootstrapStatusResponse::MEMBER
            }
        };
        message.add_to(&mut response.unknown_tags);
    }

    /// `None` if the message has a value that no node can have.
    fn from_wire(message: BootstrapStatusResponse) -> Option<NodeStatus> {
        let peers: BTreeMap<_, _> =
            message.peers.iter().map(peer_from_wire).collect::<Option<_>>()?;
        if peers.is_empty() {
            return None;
        }

        let initial_voter = |voter: &BootstrapPeer| {
            let (id, address) = peer_from_wire(voter)?;
            Some((id, (address, valid_directory(voter.directory_id)?)))
        };
        let state = match message.state {
            BootstrapStatusResponse::EMPTY => DirectoryState::Empty,
            BootstrapStatusResponse::RESTORED => {
                DirectoryState::Restored { backup: message.backup }
            }
            BootstrapStatusResponse::SAVING => DirectoryState::Saving,
            BootstrapStatusResponse::MEMBER => DirectoryState::Member(ClusterBootstrap {
                cluster_id: message.cluster_id,
                initial_voters: message
                    .initial_voters
                    .iter()
                    .map(initial_voter)
                    .collect::<Option<_>>()?,
            }),
            _ => return None,
        };

        let directory = valid_directory(message.directory_id)?;
        Some(NodeStatus {
            name: message.name,
            node: NodeId(message.node_id),
            directory,
            peers,
            state,
        })
    }
}

/// Requests the [`NodeStatus`] of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatusRequest {
    /// Whether the sender bootstraps a cluster if all answers are as in its previous round.
    pub is_confirmation: bool,
}

impl StatusRequest {
    /// The message for the peer.
    pub fn to_request(self) -> ApiVersionsRequest {
        let mut request = ApiVersionsRequest::from_quorate();
        let message =
            BootstrapStatusRequest { is_confirmation: self.is_confirmation, ..Default::default() };
        message.add_to(&mut request.unknown_tags);
        request
    }

    /// The request in a message, if it has one.
    pub fn from_request(request: &ApiVersionsRequest) -> Option<StatusRequest> {
        let message = BootstrapStatusRequest::find_in(&request.unknown_tags)?;
        Some(StatusRequest { is_confirmation: message.is_confirmation })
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
        let status = BootstrapStatusResponse::find_in(&response.unknown_tags)
            .and_then(NodeStatus::from_wire);
        status.map_or(Answer::Unsupported, Answer::Status)
    }
}

fn peer_to_wire(id: NodeId, address: &Address) -> BootstrapPeer {
    BootstrapPeer { id: id.0, host: address.host.clone(), port: address.port, ..Default::default() }
}

/// Initial voters are saved as text, so only a peer that can be read from its text is valid.
fn peer_from_wire(peer: &BootstrapPeer) -> Option<(NodeId, Address)> {
    parse_peer(&format!("{}@{}", peer.id, Address::new(peer.host.clone(), peer.port)))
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
fn initial_voters_text(initial_voters: &InitialVoters) -> String {
    let initial_voters = initial_voters
        .iter()
        .map(|(id, (address, directory))| format!("{id}@{address}:{directory}"));
    initial_voters.collect::<Vec<_>>().join(",")
}

fn parse_initial_voters(text: &str) -> Option<InitialVoters> {
    let initial_voter = |text: &str| {
        let (peer, directory) = text.rsplit_once(':')?;
        let (id, address) = parse_peer(peer)?;
        Some((id, (address, valid_directory(directory.parse().ok()?)?)))
    };
    text.trim().split_terminator(',').map(initial_voter).collect()
}

fn valid_directory(id: Uuid) -> Option<DirectoryId> {
    Some(DirectoryId(id)).filter(|id| !id.is_reserved())
}
