//! The reasons why a node cannot be started.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use quorate_node::io::Address;
use quorate_node::startup::VoteLost;
use quorate_storage::StorageError;
use quorate_types::__private::REJOIN_ADVICE;
use quorate_types::{DirectoryId, NodeId};

use crate::NodeError;

/// The reason why a node cannot be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The log directory cannot be read or written, or belongs to another node.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The content of a directory does not allow this start.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The configuration is incomplete or contradicts itself.
    #[error("{reason}")]
    InvalidConfig {
        /// What is wrong, and how to correct it.
        reason: String,
    },
    /// A listener cannot be opened, for example because its port is in use.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The listener's address.
        address: Address,
        /// The cause.
        error: io::Error,
    },
    /// The controllers belong to another cluster than the configured one.
    #[error(
        "node {node} has the cluster id {configured:?}, but its controllers belong to {reported:?}; correct the \
         id or their addresses"
    )]
    WrongCluster {
        /// The node.
        node: NodeId,
        /// The id in its configuration.
        configured: String,
        /// The id of the controllers.
        reported: String,
    },
    /// A controller rejects the node's certificate or login, or denies the node a permission.
    #[error(transparent)]
    Rejected(Box<dyn Error + Send + Sync>),
    /// The node has stopped before its start was complete.
    #[error(transparent)]
    Stopped(#[from] NodeError),
    /// The file with the node's vote is lost.
    #[error(transparent)]
    VoteLost(#[from] VoteLost),
    /// `bootstrap.checkpoint` cannot be read, or a cluster cannot begin with its records. Format
    /// the directory again.
    #[error(transparent)]
    BootstrapRecords(Box<dyn Error + Send + Sync>),
    /// The log does not fit the node's configuration.
    #[error("{path}: {error}")]
    Raft {
        /// The log directory.
        path: String,
        /// The cause.
        error: String,
    },
    /// `meta.properties` has no `directory.id`, although the cluster knows one. With a new id, the
    /// directory would count as an empty disk.
    #[error(
        "{path}/meta.properties has no directory.id, but the metadata log knows the directory by \
         an id; add the line {} to that file. Only if this is a new disk, take an id from \
         `quorate random-uuid` instead",
        .known.iter().map(|id| format!("directory.id={id}")).collect::<Vec<_>>().join(" or ")
    )]
    NoDirectoryId {
        /// The log directory.
        path: String,
        /// The ids that it may have had. There are several if several of a broker's directories
        /// are missing or lack their ids.
        known: Vec<DirectoryId>,
    },
    /// A socket or thread cannot be used.
    #[error("cannot start: {0}")]
    Io(#[from] io::Error),
    /// The node cannot start for a reason that no other variant describes.
    #[error(transparent)]
    Other(Box<dyn Error + Send + Sync>),
}

impl StartError {
    /// Creates a [`StartError::Raft`]: Raft cannot start with the log in `directory`.
    pub fn from_raft_error(directory: &Path, error: impl Display) -> StartError {
        StartError::Raft { path: directory.display().to_string(), error: error.to_string() }
    }

    /// The configuration cannot be used for this reason.
    pub fn invalid_config(reason: impl Display) -> StartError {
        StartError::InvalidConfig { reason: reason.to_string() }
    }

    /// Creates a [`StartError::Other`], for a cause that no other variant describes.
    pub fn other(error: impl Into<Box<dyn Error + Send + Sync>>) -> StartError {
        StartError::Other(error.into())
    }
}

/// The reason why a node does not start with the content of a directory. The directory is
/// unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// The directory is empty, and there is no other node to ask whether the cluster exists.
    #[error(
        "{directory} is empty, and the peers contain no other node. If the cluster has other nodes, add them \
         to the peers, and this one joins them again. If the cluster is new, use StartMode::Standalone"
    )]
    EmptyAndAlone {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory was restored, and there is no other node to ask whether the cluster still
    /// runs.
    #[error(
        "{directory} was restored from a backup, and the peers contain no other node. If other nodes of the \
         cluster still run, empty the directory and add them to the peers, and this one joins them again. If the \
         backup replaces the cluster, stop them all, and use StartMode::Standalone"
    )]
    RestoredAndAlone {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory was restored, but a node that joins gets the state from the other nodes.
    #[error(
        "{directory} was restored from a backup, so it cannot join a cluster. Restore only the initial voters, \
         and start them without StartMode::JoinOnly; empty this directory and join again"
    )]
    RestoredAndJoining {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory has records or a vote, but its `meta.properties` is from before the cluster
    /// bootstrap.
    #[error(
        "{directory} has a log, but its meta.properties is older than that; restore the file. If that is \
         impossible: {REJOIN_ADVICE}"
    )]
    OutdatedProperties {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory is formatted, but its file with the initial voters cannot be read.
    #[error(
        "{cause}; {directory} is not the directory of a node that has bootstrapped or joined its cluster, or was \
         recovered. Keep it: it may be a broker's, or need the id of the cluster that it was formatted for. To join a \
         running cluster, use another, empty directory"
    )]
    NotBootstrapped {
        /// The directory.
        directory: PathBuf,
        /// Why the file cannot be read.
        cause: String,
    },
    /// The directory could belong to a new static quorum, or be a new disk for a dynamic quorum.
    #[error(
        "{directory} is formatted, but has neither a log nor initial voters, so the controller cannot tell whether \
         its cluster exists. Empty the directory, and the controller bootstraps or joins the cluster; or format it \
         again with --initial-controllers. A new static quorum needs a properties file"
    )]
    FormattedWithoutVoters {
        /// The directory.
        directory: PathBuf,
    },
    /// A broker was given the directory of a controller.
    #[error("{directory} is the directory of a controller; give the broker a directory of its own")]
    OfController {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory has a metadata log, but another directory is configured for the metadata log.
    #[error(
        "{directory}/__cluster_metadata-0 contains a metadata log, but the metadata log directory is {configured}; \
         set metadata.log.dir={directory}, or move the log away if it is obsolete"
    )]
    MisplacedLog {
        /// The directory.
        directory: PathBuf,
        /// `metadata.log.dir`
        configured: PathBuf,
    },
    /// Two directories have the same id.
    #[error(
        "{other} and {directory} have the same directory.id={id}: one is a copy of the other; restore its own \
         meta.properties, or remove the line directory.id from the copied file"
    )]
    DuplicateId {
        /// The directory.
        directory: PathBuf,
        /// The other directory.
        other: PathBuf,
        /// Their id.
        id: DirectoryId,
    },
    /// The directory of a store has a file that this release does not know.
    #[error(
        "{file:?} is not a file of a store of this release. Keep the file: if a later release has \
         run here, the file may hold acknowledged writes, so start that release, and follow its \
         changelog for a rollback. Another program must not share the directory of a store"
    )]
    UnknownFile {
        /// The file.
        file: PathBuf,
    },
    /// The directory belongs to another state machine.
    #[error("{directory} belongs to {found}, not to the service {expected}; use another directory")]
    OtherService {
        /// The directory.
        directory: PathBuf,
        /// The name of its service, or the id of its Kafka cluster.
        found: String,
        /// The name of this service.
        expected: String,
    },
}
