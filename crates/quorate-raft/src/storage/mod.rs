//! Runs Raft on a storage of your own: the trait, and the types around it.

mod memory;
mod snapshot;
mod stored_raft;

use std::error::Error;

use quorate_types::Offset;

pub use self::memory::MemoryRaftStorage;
pub use self::stored_raft::{CommittedData, StoredRaft};
use crate::{ElectionState, FatalError, PersistentStateError, RaftBatch};

/// The durable state of one node: its election state, its latest snapshot, and its log. The log is
/// an ordered map from the `base` offset of each batch to the whole batch.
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

    /// The latest saved election state, with all its fields; `None` in a new storage.
    fn read_election(&mut self) -> Result<Option<ElectionState>, Self::Error>;

    /// Replaces the election state.
    fn save_election(&mut self, election: ElectionState) -> Result<(), Self::Error>;

    /// The latest saved snapshot; `None` in a new storage.
    fn read_snapshot(&mut self) -> Result<Option<Vec<u8>>, Self::Error>;

    /// Replaces the snapshot, and leaves the log as it is. The bytes include the snapshot's id, its
    /// voters and a checksum.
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
    /// The stored snapshot does not match its checksum.
    #[error("the stored snapshot is damaged; let this node join again with a new, empty storage")]
    DamagedSnapshot,
    /// The snapshot that has arrived is not the one that the leader has offered.
    #[error("the leader's snapshot was damaged on its way; this node's log is unchanged")]
    DamagedTransfer,
    /// Only a new storage can be formatted.
    #[error("the storage is in use already, and was not formatted")]
    NotEmpty,
    /// The stored state contradicts itself.
    #[error(transparent)]
    Inconsistent(#[from] PersistentStateError),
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
