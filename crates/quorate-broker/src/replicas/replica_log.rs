//! The trait for the log of one replica.

use std::{fmt, io};

use bytes::Bytes;
use quorate_types::{LeaderEpoch, Offset};

use super::checked_log::invalid_log;

/// The unit that a leader appends and a follower copies.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LogEntry {
    /// The position of the entry in its log. The first entry has offset 0.
    pub offset: Offset,
    /// The offset after the entry. This is `offset + 1`, unless the entry is a
    /// [batch](super::PartitionReplica::append_batch).
    pub end: Offset,
    /// The leader epoch in which the entry was first appended.
    pub epoch: LeaderEpoch,
    /// Your data. The library never looks inside.
    pub data: Bytes,
}

/// Where the entries of a leader epoch end in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EpochEnd {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The offset at which the next epoch begins, or the end of the log.
    pub end: Offset,
}

/// A place between two entries. Two logs that contain the same position have had the same entries
/// before it (KIP-101). The default is the position before the first entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct LogPosition {
    /// The offset of the next entry.
    pub offset: Offset,
    /// The epoch of the previous entry, or `None` at offset 0.
    pub last_epoch: Option<LeaderEpoch>,
}

impl LogPosition {
    /// The position after `entry`.
    pub fn after(entry: &LogEntry) -> LogPosition {
        LogPosition { offset: entry.end, last_epoch: Some(entry.epoch) }
    }

    pub(super) fn is_valid(self) -> bool {
        self == LogPosition::default() || (self.offset > Offset::ZERO && self.last_epoch.is_some())
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last_epoch {
            Some(epoch) => write!(f, "offset {} in epoch {epoch}", self.offset),
            None => write!(f, "offset {}", self.offset),
        }
    }
}

/// Stores the entries of one [`PartitionReplica`](super::PartitionReplica), in the order of their
/// offsets.
///
/// A log makes no decisions: the replica tells it what to append and where to truncate. To test
/// your log through crashes and power failures, use the module `data` of `quorate-sim`.
///
/// # Durability
/// An append need not be synced, because the controller does not trust a replica whose broker has
/// crashed (KIP-966). After a crash the log may therefore have lost entries at its end, but it must
/// not have lost or changed an entry that precedes a surviving entry.
///
/// # Errors
/// The kind of an error decides how much goes offline until the broker restarts:
///
/// | Kind | Meaning | What goes offline |
/// |---|---|---|
/// | `ResourceBusy` | The call has changed nothing, and may succeed later. | nothing |
/// | `InvalidData`, or a panic | This log is damaged. | the replica |
/// | any other | The disk has failed. | all replicas in the directory |
///
/// A panic in a method that cannot return an error may reach your code that has called the replica.
///
/// # Removing old entries
/// A log that keeps all entries needs only the required methods. Any other log keeps this order:
///
/// ```text
/// start <= checkpoint <= high watermark <= end
/// ```
///
/// - For **retention**, implement [`start`](Self::start), [`trim`](Self::trim) and
///   [`reset`](Self::reset). A follower that is too far behind begins at the leader's start.
/// - If you **apply the entries to a state**, also implement [`checkpoint`](Self::checkpoint). Such
///   a follower then installs the leader's checkpoint as a snapshot.
/// - Only a log that [**compacts by key**](Self::is_compacted) may have gaps.
///
/// Change a log only in calls from its replica. The replica checks the result, and goes offline if
/// the log has visibly broken this contract.
#[doc(alias = "UnifiedLog")]
pub trait ReplicaLog {
    /// The offset after the last entry, or the offset of the [start](Self::start) if the log has no
    /// entries.
    fn end(&self) -> Offset;

    /// The epoch of the last entry that begins at or before `offset`, if there is such an entry.
    ///
    /// `offset` is at least the start, and below [`end`](Self::end). Each fetch calls this method,
    /// so keep the first offset of each epoch in memory.
    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch>;

    /// Reads consecutive entries, beginning with the first entry that ends after `from`. `from` is
    /// at least the start, and below [`end`](Self::end).
    ///
    /// Stop at about `max_bytes` of data, but return at least one entry. Otherwise a large entry
    /// would block the followers for ever (KIP-74).
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>>;

    /// Adds an entry at the end. The entry does not begin before [`end`](Self::end), and its epoch
    /// is not lower than the last entry's.
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn append(&mut self, entry: LogEntry) -> io::Result<()>;

    /// Removes all entries that end after `end`, which is at least the start and the checkpoint,
    /// and below [`end`](Self::end). The replica calls [`sync`](Self::sync) next.
    ///
    /// After an unclean election, **this call can remove entries that you have applied.**
    /// [`read_unapplied`](super::PartitionReplica::read_unapplied) then demands a rebuild.
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn truncate(&mut self, end: Offset) -> io::Result<()>;

    /// Makes all appends and truncations durable.
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn sync(&mut self) -> io::Result<()>;

    /// The position before which all entries are removed. Store both of its fields: a log without
    /// entries has no other record of its end and its epoch.
    fn start(&self) -> LogPosition {
        LogPosition::default()
    }

    /// Removes the entries before `start`, which may be all entries. The log may keep more, such as
    /// a whole segment; its start is then [after](LogPosition::after) the last removed entry. The
    /// default keeps everything.
    ///
    /// Make the new start durable before you delete an entry, or do both atomically.
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn trim(&mut self, start: LogPosition) -> io::Result<()> {
        let _ = start;
        Ok(())
    }

    /// Durably removes all entries, and makes `start` both the start and the end. `start` can be
    /// any position, and the checkpoint stays as it is. A crash must never leave old entries behind
    /// the new start.
    ///
    /// # Errors
    /// See [the trait](Self#errors). The default always fails.
    fn reset(&mut self, start: LogPosition) -> io::Result<()> {
        invalid_log(format!("must restart at {start}, but does not implement `ReplicaLog::reset`"))
    }

    /// The position of the durable copy of your state, which is the default position before the
    /// first checkpoint. `None` means that there is no state, so that old entries just expire.
    ///
    /// The replica never trims or truncates past the checkpoint. If a crash has left the log
    /// shorter than the checkpoint, the replica resets the log.
    fn checkpoint(&self) -> Option<LogPosition> {
        None
    }

    /// Whether the logs of this partition [compact by key](super::PartitionReplica::compact), and
    /// therefore have gaps. A follower with any other log refuses a gap.
    ///
    /// An entry may be removed if a later committed entry replaces it, except for these entries:
    /// - **The last committed entry.** All later entries can be truncated, and the log would then
    ///   reuse committed offsets.
    /// - **The first entry of each epoch.** A new follower would otherwise not learn where the
    ///   epochs begin, and could overlook a divergence.
    /// - **Every deletion.** A follower that was down would otherwise keep the key. Only trimming
    ///   removes a deletion. The replica cannot check this rule, but the simulator does if it can
    ///   compare your states.
    ///
    /// If an election loses a committed entry, the follower copies the entries again that it may
    /// have replaced. That cannot help a replica that was still copying a compacted log, or one
    /// that has crashed and has gaps after its checkpoint. As in Kafka, such a replica can then
    /// lack a key.
    fn is_compacted(&self) -> bool {
        false
    }
}

/// A log in memory that keeps all entries. Use it only in tests, or save the entries when the
/// storage is closed: after a clean stop the controller trusts that a replica has lost nothing.
impl ReplicaLog for Vec<LogEntry> {
    fn end(&self) -> Offset {
        self.last().map_or(Offset::ZERO, |entry| entry.end)
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let count = self.partition_point(|entry| entry.offset <= offset);
        self[..count].last().map(|entry| entry.epoch)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let first = self.partition_point(|entry| entry.end <= from);
        let mut entries = Vec::new();
        let mut size = 0;
        for entry in &self[first..] {
            // Entries without data must not be free, or a response would have no limit.
            size += size_of::<LogEntry>() + entry.data.len();
            if size > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn append(&mut self, entry: LogEntry) -> io::Result<()> {
        self.push(entry);
        Ok(())
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        self.retain(|entry| entry.end <= end);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}
