//! What a user asks of the store, and what the store responds.

use bytes::Bytes;
use quorate_broker::replicas::LogEntry;
use quorate_metadata::__private::store_settings;
use quorate_metadata::PartitionId;
use quorate_types::{ErrorCode, LeaderEpoch, Offset, Uuid, WallTime};

use crate::backup_messages::{BackupRefusal, BackupRequest, BackupResponse, NextStep};
use crate::user_state::StateRead;
use crate::writers::decode_write;

/// The size of the largest write: 4 MiB.
pub const MAX_ENTRY_BYTES: usize = store_settings::MAX_ENTRY_BYTES;

/// Identifies a write, so that a retry is not stored twice. Take it from a `WriteIds`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct WriteId {
    /// A random id, which has one write in flight at a time.
    pub writer: Uuid,
    /// Higher than in all earlier ids of this writer.
    pub sequence: u64,
    /// When the id was made.
    pub time: WallTime,
}

/// Names a committed write. Pass it to [`Freshness::After`] to read that write on any replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Token {
    /// The partition of the entry.
    pub partition: PartitionId,
    /// The offset of the entry.
    pub offset: Offset,
    /// The leader epoch in which the entry was appended.
    pub epoch: LeaderEpoch,
}

/// Which writes a read must see. No read sees an entry that is not committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum Freshness {
    /// All writes that were acknowledged before the read began, so the read is linearizable. Only
    /// the leader serves it, after one round trip to its in-sync followers.
    #[default]
    Latest,
    /// At least this write, and all writes before it. Any replica serves the read once it knows
    /// that the write is committed.
    After(Token),
    /// Whatever this replica knows to be committed, which can be outdated by any time. Entries
    /// never change, so a reader of one offset can try this first, and `Latest` if it finds none.
    Any,
}

/// A committed write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Entry {
    /// The position in the partition. Offsets increase, but a change of the leader can skip one.
    pub offset: Offset,
    /// Pass the token of the last entry that you have applied to `Store::next`. The call then fails
    /// if a forced election has removed that entry, instead of continuing another history.
    pub token: Token,
    /// The bytes that were written.
    pub data: Bytes,
    /// The id of the write. It is all zeros in an entry that version 0.2 has serialized.
    #[cfg_attr(feature = "serde", serde(default = "unknown_id"))]
    pub id: WriteId,
    /// When the leader has appended the entry. It is the same on all replicas, so a state may use
    /// it as its clock, but a later entry can have an earlier time.
    #[cfg_attr(feature = "serde", serde(default))]
    pub time: WallTime,
}

#[cfg(feature = "serde")]
fn unknown_id() -> WriteId {
    WriteId { writer: Uuid::from_bytes([0; 16]), sequence: 0, time: WallTime(0) }
}

impl Entry {
    /// An entry as a store would return it, for example for the tests of a state.
    pub fn new(token: Token, id: WriteId, time: WallTime, data: Bytes) -> Entry {
        Entry { offset: token.offset, token, data, id, time }
    }

    /// `None` if the entry is not a write. The result shares the entry's buffer.
    pub(crate) fn of_write(partition: PartitionId, entry: &LogEntry) -> Option<Entry> {
        let (id, time, data) = decode_write(&entry.data)?;
        Some(Entry::new(
            Token { partition, offset: entry.offset, epoch: entry.epoch },
            id,
            time,
            data,
        ))
    }
}

/// Why a write or a read has failed.
///
/// [`is_retriable`](Self::is_retriable) says whether to send the same request again, and
/// [`may_have_taken_effect`](Self::may_have_taken_effect) whether a write may be stored anyway.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub enum StoreError {
    /// This node has no working replica of the partition, or the request needs the leader.
    #[error("this node does not lead the partition; retry at its leader")]
    NotLeader,
    /// The leadership has ended between the append and the commit.
    #[error("the leader has changed before the commit; retry at the new leader with the same id")]
    LeaderChanged,
    /// The ISR is smaller than its minimum.
    #[error("too few replicas of the partition are in sync; retry when its nodes are back")]
    NotEnoughReplicas,
    /// The request has waited for ten seconds.
    #[error("a replica of the partition has not responded in time; retry the same request")]
    TimedOut,
    /// Too many requests wait on this node, or the partition has too many recent writers.
    #[error("the node has too many waiting requests or recent writers; retry after a pause")]
    Overloaded,
    /// The leader's disk is full. A follower with room may take over.
    #[error("the leader's disk is out of space; delete a topic, lower a retention, or add a node")]
    OutOfSpace,
    /// The replica or its disk has failed, or the node has stopped. Also if the id of a write is in
    /// the future only by the time on which the nodes have last agreed, as after a suspend.
    #[error(
        "the replica has failed, its node has stopped, or its clock is ahead of the other nodes'; \
         retry, and see `health`"
    )]
    Unavailable,
    /// The data is larger than [`MAX_ENTRY_BYTES`], or than the topic's `max.message.bytes`.
    #[error(
        "the write has {bytes} bytes, and the limit is {MAX_ENTRY_BYTES} or the topic's \
         max.message.bytes; split it"
    )]
    TooLarge {
        /// The size of the data.
        bytes: usize,
    },
    /// The partition has stored a later write of the same writer.
    #[error("the writer has made a later write; give each concurrent write its own WriteIds")]
    IdSuperseded,
    /// The partition has forgotten writers with ids of this age, so it cannot detect a retry.
    #[error("the id is too old to detect a retry; retry within four minutes, and check the clock")]
    IdTooOld,
    /// The id is more than a minute ahead of the leader's clock.
    #[error("the id is more than a minute ahead of the leader's clock; correct one of the clocks")]
    IdInFuture,
    /// The retention has removed the first requested entry.
    #[error("the entries before offset {start} have expired")]
    Expired {
        /// The first offset that this replica has.
        start: Offset,
    },
    /// The token's write is not in the partition: a forced election has removed it, or the token
    /// belongs to another partition.
    #[error(
        "the token's write belongs to another partition or to a deleted topic, or a forced \
         election has removed it"
    )]
    UnknownToken,
    /// The node's process cannot open another file.
    #[error(
        "the node has reached its limit of open files; raise it (ulimit -n), or close connections"
    )]
    TooManyOpenFiles,
    /// The replica's state is being restored, is far behind, or has failed.
    #[error("the partition's state is being restored, lags or has failed; retry, and see `health`")]
    StateUnavailable,
    /// An earlier attempt of the command has taken effect, and its reply is not stored any more.
    #[error("the command has taken effect at offset {}, but its reply is gone", token.offset)]
    AlreadyApplied {
        /// The token of the command.
        token: Token,
    },
    /// The topic is being restored from a backup, and is not whole yet.
    #[error("the topic is being restored; retry when `quorate topics restore` has ended")]
    Restoring,
}

impl StoreError {
    /// Translates the error of a leader that has refused a request before any append.
    pub(crate) fn of_leader(error: ErrorCode) -> StoreError {
        match error {
            ErrorCode::NotEnoughReplicas => StoreError::NotEnoughReplicas,
            _ => StoreError::NotLeader,
        }
    }

    /// Whether the same request may succeed later or at another node. Retry a write with the same
    /// id, so that it is stored only once.
    pub fn is_retriable(&self) -> bool {
        use StoreError::*;
        match self {
            NotLeader | LeaderChanged | NotEnoughReplicas | TimedOut | Overloaded | OutOfSpace
            | Unavailable | TooManyOpenFiles | StateUnavailable | Restoring => true,
            TooLarge { .. }
            | IdSuperseded
            | IdTooOld
            | IdInFuture
            | Expired { .. }
            | AlreadyApplied { .. }
            | UnknownToken => false,
        }
    }

    /// Whether the write is stored or may still be stored. `false` says nothing about your earlier
    /// attempts with the same id.
    pub fn may_have_taken_effect(&self) -> bool {
        use StoreError::*;
        matches!(
            self,
            LeaderChanged
                | TimedOut
                | Unavailable
                | IdSuperseded
                | IdTooOld
                | TooManyOpenFiles
                | StateUnavailable
                | AlreadyApplied { .. }
        )
    }
}

impl From<StoreError> for BackupRefusal {
    fn from(error: StoreError) -> BackupRefusal {
        if error.is_retriable() { NextStep::Retry } else { NextStep::GiveUp }.because(error)
    }
}

/// A request to the replica of one partition.
#[derive(Debug)]
pub enum StoreRequest {
    /// Appends at most [`MAX_ENTRY_BYTES`], unless the log has a write with this id.
    Write(WriteId, Bytes),
    /// Reads committed entries.
    Read {
        /// Which writes the read must see.
        freshness: Freshness,
        /// The lowest offset.
        from: Offset,
        /// About how many bytes to return.
        max_bytes: usize,
    },
    /// Reads the entries after a token, and waits several seconds for one.
    Next(Option<Token>),
    /// Reads the replica's state.
    ReadState(Freshness, StateRead),
    /// A step of a backup or of a restore.
    Backup(BackupRequest),
}

/// The result of a [`StoreRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreResponse {
    /// The write is committed.
    Written(Token),
    /// The entries of a read.
    Entries(Vec<Entry>),
    /// The write is committed, and the replica's state has given this reply.
    Applied(Token, Bytes),
    /// The function has run, after this write and before the next one.
    StateRead(Option<Token>),
    /// The result of that step.
    Backup(BackupResponse),
}
