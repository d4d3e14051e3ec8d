//! Runs Raft on a storage of your own: the trait, and the types around it.

mod encoding;
mod identity;
mod local_raft;
mod memory;
mod migration;
mod snapshot;
mod stored_raft;
mod survivors;

use std::error::Error;

use quorate_types::{NodeId, Offset, ReplicaKey};

pub use self::identity::StorageIdentity;
pub use self::local_raft::LocalRaft;
pub use self::memory::MemoryRaftStorage;
pub use self::migration::migrate_storage;
pub use self::stored_raft::{CommittedData, ForeignMessage, StoredRaft};
pub use self::survivors::{SurvivingLog, Survivors, SurvivorsError};
use crate::{FatalError, PersistentStateError, RaftBatch};

/// Ends each error after which an operator may want to replace the disk.
pub(crate) const REPLACEMENT_RULES: &str = "To replace a lost or damaged storage, let an empty one join the \
    cluster, while a majority of the voters runs. Without a majority, recover the cluster from its \
    surviving storages";

/// The durable state of one node: its election state, its latest snapshot, and its log. The first
/// two are byte strings, which have a version and a checksum of their own. The log is an ordered
/// map from the `base` offset of each batch to the whole batch.
///
/// [`StoredRaft`] makes all calls. The feature `conformance` adds a test suite for this trait.
///
/// # Durability
///
/// Reads must see every change at once, but changes need to be durable only after
/// [`sync`](Self::sync). A crash may undo the changes since the last sync, and leave:
///
/// - an earlier election state or snapshot, but not a mixture of two;
/// - an earlier state of the log, or a part of a change that leaves no gap and no torn batch.
///
/// The three parts may reach the disk in any order, because `StoredRaft` syncs wherever their order
/// matters. Report damaged data as an error. A node that silently forgets its vote or a batch can
/// make the quorum lose committed records.
///
/// # Errors
///
/// Any error stops the node, and is not retried.
pub trait RaftStorage {
    /// The content of a batch, such as `Vec<u8>`.
    type Payload: RaftPayload;
    /// For example `std::io::Error` or `anyhow::Error`.
    type Error: Into<Box<dyn Error + Send + Sync>>;

    /// The latest saved election state; `None` in a new storage.
    fn read_election(&mut self) -> Result<Option<Vec<u8>>, Self::Error>;

    /// Replaces the election state. The bytes contain the epoch, the vote and the
    /// [`StorageIdentity`].
    fn save_election(&mut self, election: &[u8]) -> Result<(), Self::Error>;

    /// The latest saved snapshot; `None` in a new storage.
    fn read_snapshot(&mut self) -> Result<Option<Vec<u8>>, Self::Error>;

    /// Replaces the snapshot, and leaves the log as it is. The bytes include the snapshot's id and
    /// its voters.
    fn save_snapshot(&mut self, snapshot: &[u8]) -> Result<(), Self::Error>;

    /// The first batch with `base >= from`, if there is one.
    fn read_batch(&mut self, from: Offset)
    -> Result<Option<RaftBatch<Self::Payload>>, Self::Error>;

    /// Adds at least one batch, without a gap. An empty log continues at the latest `start` of
    /// [`delete_before`](Self::delete_before).
    fn append(&mut self, batches: &[RaftBatch<Self::Payload>]) -> Result<(), Self::Error>;

    /// Removes the batches with `base >= end`, which may be none or all.
    fn truncate(&mut self, end: Offset) -> Result<(), Self::Error>;

    /// Removes the batches with `base < start`, which may be none or all. `start` never decreases,
    /// and can lie inside a batch or beyond the log.
    ///
    /// A log in segments may just hide these batches in memory. After a restart they are not read,
    /// and this call is repeated before the first append.
    fn delete_before(&mut self, start: Offset) -> Result<(), Self::Error>;

    /// Returns when all stored data would survive a power failure, including what an earlier
    /// process has written.
    fn sync(&mut self) -> Result<(), Self::Error>;
}

/// The content of a batch, or of a chunk of a snapshot on its way to a follower.
///
/// `Vec<u8>`, `Bytes` and similar types implement this trait. For typed records, implement it on an
/// enum with one variant for bytes.
pub trait RaftPayload {
    /// Wraps a chunk. Raft's own batches have an empty chunk as their payload.
    fn from_chunk(bytes: Vec<u8>) -> Self;

    /// The bytes that were passed to [`from_chunk`](Self::from_chunk); otherwise any bytes.
    fn as_chunk(&self) -> &[u8];

    /// How many bytes this payload takes in a message, for
    /// [`max_fetch_bytes`](crate::Config::max_fetch_bytes).
    fn message_bytes(&self) -> usize;
}

impl<P: AsRef<[u8]> + From<Vec<u8>>> RaftPayload for P {
    fn from_chunk(bytes: Vec<u8>) -> P {
        bytes.into()
    }

    fn as_chunk(&self) -> &[u8] {
        self.as_ref()
    }

    fn message_bytes(&self) -> usize {
        self.as_ref().len()
    }
}

/// Why a [`StoredRaft`] cannot start or continue. Show the error, and stop the node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RaftStorageError {
    /// A method of the [`RaftStorage`] has failed.
    #[error("RaftStorage::{method} has failed: {error:#}")]
    Storage {
        /// The name of the method.
        method: &'static str,
        /// Its error.
        error: Box<dyn Error + Send + Sync>,
    },
    /// The storage has not returned the batch that was appended at this offset.
    #[error("the storage has lost or changed the batch at offset {0}, or no batch begins there")]
    MissingBatch(Offset),
    /// A stored value does not match its checksum, or is missing or outdated beside other data.
    #[error("the stored {part} is damaged, outdated or missing. {REPLACEMENT_RULES}")]
    Damaged {
        /// The election state or the snapshot.
        part: &'static str,
    },
    /// A stored value, or the leader's snapshot, is intact but has a format that this version of
    /// the crate does not know.
    #[error(
        "a newer version of quorate-raft has written the {part}, in format {version}; keep the \
         storage as it is, and start this node with the newer version"
    )]
    NewerFormat {
        /// The election state or the snapshot.
        part: &'static str,
        /// The version of its format.
        version: i64,
    },
    /// The election state has no format version, so it lacks the [`StorageIdentity`] too.
    #[error(
        "the stored election state has no format version. If your program has encoded it itself, \
         as before quorate-raft 0.1.0, call migrate_storage once, which keeps the vote and all \
         records. Otherwise the election state is damaged. {REPLACEMENT_RULES}"
    )]
    OlderFormat,
    /// The storage has records but no voters, because its cluster had static voters.
    #[error(
        "the storage belongs to a cluster with static voters, which it does not contain. To keep \
         all records, stop the nodes, pass all their storages to Survivors::read and \
         StoredRaft::recover (for a controller, recover_cluster), and let the other nodes join the \
         new cluster"
    )]
    StaticVoters,
    /// The snapshot that has arrived is not the one that the leader has offered.
    #[error("the leader's snapshot was damaged on its way; this node's log is unchanged")]
    DamagedTransfer,
    /// Neither [`StoredRaft::create`] nor [`StoredRaft::join`] has completed for this storage.
    #[error(
        "the storage is not formatted. If this node has run before, check that its disk is \
         mounted; otherwise format it once. {REPLACEMENT_RULES}"
    )]
    NotFormatted,
    /// The storage was formatted for another cluster, node id or directory id.
    #[error(
        "the storage belongs to {stored}, but this is node {local} of the cluster {cluster_id}; \
         check these ids, and the location of the storage"
    )]
    ForeignStorage {
        /// The identity in the storage.
        stored: Box<StorageIdentity>,
        /// The cluster id that was passed to [`StoredRaft::open`].
        cluster_id: String,
        /// The value of [`Config::local`](crate::Config::local).
        local: ReplicaKey,
    },
    /// Only a new storage can be formatted.
    #[error("the storage is formatted already, for {0}; it was left unchanged")]
    AlreadyFormatted(Box<StorageIdentity>),
    /// The [`Config`](crate::Config) of a voter has no endpoint, or is that of an observer.
    #[error(
        "node {0} cannot be a voter with this configuration: it needs Config::is_controller, and \
         an entry in Config::endpoints at which the other nodes reach it"
    )]
    CannotVote(NodeId),
    /// The stored state contradicts itself.
    #[error("{0}. {REPLACEMENT_RULES}")]
    Inconsistent(PersistentStateError),
    /// Raft has stopped, or would stop if it accepted the call.
    #[error(transparent)]
    Fatal(#[from] FatalError),
    /// See [`RaftOutput::TruncationRefused`](crate::RaftOutput::TruncationRefused).
    #[error(
        "the leader lacks the committed records {to}..{committed}; this may be their last copy"
    )]
    TruncationRefused {
        /// The demanded end of the log.
        to: Offset,
        /// The high watermark of this node.
        committed: Offset,
    },
    /// An earlier call has failed, with this text.
    #[error("the node has stopped: {0}")]
    Stopped(String),
}

/// For `map_err` after a call of the storage.
pub(crate) fn failed<E: Into<Box<dyn Error + Send + Sync>>>(
    method: &'static str,
) -> impl FnOnce(E) -> RaftStorageError {
    move |error| RaftStorageError::Storage { method, error: error.into() }
}
