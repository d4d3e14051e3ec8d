//! The trait for the log of one replica.

use std::{fmt, io};

use bytes::Bytes;
use quorate_types::{LeaderEpoch, Offset};

/// The error of the default [`ReplicaLog::reset`].
#[derive(Debug, thiserror::Error)]
#[error("its log must restart at {0}, but does not implement `ReplicaLog::reset`")]
pub(super) struct ResetNotImplemented(LogPosition);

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
/// A log makes no decisions: the replica tells it what to append and where to truncate. Test your
/// log with `ReplicaLogSuite`, which needs the feature `conformance`. The module `data` of
/// `quorate-sim` adds power failures.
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

    /// Adds at least one entry at the end: all that a follower has received in one response, or
    /// that a leader [appends together](super::PartitionReplica::append_all). If you sync appends,
    /// sync once. No entry begins before its predecessor's end, or has a lower epoch.
    ///
    /// A crash may leave any prefix of the entries.
    ///
    /// # Errors
    /// See [the trait](Self#errors). After `ResourceBusy`, the log must have none of the entries.
    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()>;

    /// Removes all entries that end after `end`, which is at least the start and the checkpoint,
    /// and below [`end`](Self::end). The replica calls [`sync`](Self::sync) next.
    ///
    /// After an unclean election, **this call can remove entries that you have applied.**
    /// [`read_unapplied`](super::PartitionReplica::read_unapplied) then demands a rebuild.
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn truncate(&mut self, end: Offset) -> io::Result<()>;

    /// Makes all appends and truncations durable. If the log is new, that includes its creation,
    /// for example the entry of its file in the directory.
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn sync(&mut self) -> io::Result<()>;

    /// Whether [`append`](Self::append) makes its entries durable before it returns, so that no
    /// crash loses an acknowledged entry. The default is `false`.
    ///
    /// After all replicas have crashed, the controller trusts a last leader that says so, and stops
    /// waiting for the other replicas after a timeout. Otherwise it waits for each of them, because
    /// any may hold the only copy of an entry.
    fn syncs_appends(&self) -> bool {
        false
    }

    /// The end of the durable entries, for a log that syncs in the background. The default is
    /// `None`: appended entries count at once, whether they are durable or not.
    ///
    /// With a value, the replica acknowledges only synced entries. A follower has no
    /// [request](super::PartitionReplica::fetch_request) until its whole log is synced, and a
    /// leader [commits only what it has synced](super::PartitionIsr::on_synced). Elections trust
    /// such a log like one that [syncs its appends](Self::syncs_appends).
    ///
    /// Advance the value in [`sync`](Self::sync) and in
    /// [`complete_sync`](super::PartitionReplica::complete_sync). After a crash of the process, the
    /// entries that you find may not be synced yet.
    fn synced_end(&self) -> Option<Offset> {
        None
    }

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
        Err(io::Error::new(io::ErrorKind::InvalidData, ResetNotImplemented(start)))
    }

    /// The position of the durable copy of your state, which is the default position before the
    /// first checkpoint. `None` means that there is no state, so that old entries just expire.
    ///
    /// **A checkpoint releases all entries before it,** even those that you have not trimmed: a
    /// follower that needs a snapshot begins there. If readers need old entries, as in a queue,
    /// return `None`, or keep the checkpoint at the oldest entry that they need.
    ///
    /// The replica never trims or truncates past the checkpoint. If a crash during an install has
    /// left the log shorter than the checkpoint, the replica resets the log.
    fn checkpoint(&self) -> Option<LogPosition> {
        None
    }

    /// Whether an entry may begin after the end of the previous one. Return `true` only to follow a
    /// stock Kafka leader that compacts its log. Any other follower refuses a gap.
    ///
    /// The log itself must not remove entries except by trimming. If an election loses committed
    /// entries, the follower copies the log again from its first gap on, because a lost entry may
    /// have replaced the entry in that gap.
    fn accepts_gaps(&self) -> bool {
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

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        self.extend_from_slice(entries);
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
