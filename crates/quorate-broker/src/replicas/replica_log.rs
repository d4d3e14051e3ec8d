//! The trait for the log of one replica.

use std::io;

use bytes::Bytes;
use quorate_types::{LeaderEpoch, Offset};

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

/// Stores the entries of one [`PartitionReplica`](super::PartitionReplica), in the order of their
/// offsets.
///
/// A log makes no decisions: the replica tells it what to append and where to truncate. To test
/// your log through crashes and power failures, use the module `kafka::data` of `quorate-sim`.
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
/// A panic in `end` or `epoch_at` reaches your code that has called the replica.
///
/// # Removing old entries
/// Offsets may have gaps, so a log can compact its committed entries. The log must keep its last
/// entry and the first entry of each epoch, though their data may be emptied. Otherwise a new
/// follower would not learn where the epochs begin, and could later overlook a divergence. There is
/// no transfer of snapshots: a new follower receives only the entries that the leader still has.
#[doc(alias = "UnifiedLog")]
pub trait ReplicaLog {
    /// The offset after the last entry, or 0 if the log is empty.
    fn end(&self) -> Offset;

    /// The epoch of the last entry that begins at or before `offset`, if there is such an entry.
    ///
    /// `offset` is at least 0, and below [`end`](Self::end). Each fetch calls this method, so keep
    /// the first offset of each epoch in memory.
    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch>;

    /// Reads consecutive entries, beginning with the first entry that ends after `from`. `from` is
    /// at least 0, and below [`end`](Self::end).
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

    /// Removes all entries that end after `end`, which is at least 0, and below
    /// [`end`](Self::end). The replica calls [`sync`](Self::sync) next.
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn truncate(&mut self, end: Offset) -> io::Result<()>;

    /// Makes all appends and truncations durable.
    ///
    /// # Errors
    /// See [the trait](Self#errors).
    fn sync(&mut self) -> io::Result<()>;
}

/// A log in memory. Use it only in tests, or save the entries when the storage is closed: after a
/// clean stop the controller trusts that a replica has lost nothing.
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
