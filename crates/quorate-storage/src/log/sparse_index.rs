//! The sparse index of a segment: the position of one batch every 4 KiB.
//!
//! It is built from the batches when a log is opened. Its files, `.index` and `.timeindex`, are
//! written for Kafka when a segment is complete or the log is closed, and never read.

use quorate_protocol::batch::BatchHeader;
use quorate_types::Offset;

/// Kafka's `index.interval.bytes`.
const INDEX_INTERVAL_BYTES: u64 = 4096;

/// The last offset of a batch, relative to the segment's base, and the position of the batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IndexEntry {
    relative_offset: i32,
    position: u32,
}

/// The highest timestamp so far, and the last offset of the first batch with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TimeIndexEntry {
    timestamp: i64,
    relative_offset: i32,
}

/// The index of one segment.
#[derive(Debug, Clone, Default)]
pub(crate) struct SparseIndex {
    entries: Vec<IndexEntry>,
    time_entries: Vec<TimeIndexEntry>,
    max_timestamp_entry: Option<TimeIndexEntry>,
    /// The timestamp of the segment's first batch.
    pub(crate) first_timestamp: Option<i64>,
    bytes_since_entry: u64,
}

impl SparseIndex {
    /// Adds a batch at `position` of the segment that starts at `base`.
    pub(crate) fn add_batch(&mut self, base: Offset, batch: &BatchHeader, position: u64) {
        let last = relative_offset(base, batch.end_offset() - 1);
        let timestamp = batch.timestamp.0;

        self.first_timestamp.get_or_insert(timestamp);
        if self.max_timestamp_entry.is_none_or(|max_timestamp| timestamp > max_timestamp.timestamp)
        {
            self.max_timestamp_entry = Some(TimeIndexEntry { timestamp, relative_offset: last });
        }

        if self.bytes_since_entry > INDEX_INTERVAL_BYTES {
            // The file format has 32 bits for a position. Batches beyond are found from the last
            // entry.
            if let Ok(position) = u32::try_from(position) {
                self.entries.push(IndexEntry { relative_offset: last, position });
            }
            self.add_time_entry();
            self.bytes_since_entry = 0;
        }
        self.bytes_since_entry += batch.size as u64;
    }

    /// A position at or before the batch that contains `offset`.
    pub(crate) fn find_position(&self, base: Offset, offset: Offset) -> u64 {
        let relative_offset = relative_offset(base, offset);
        let after = self.entries.partition_point(|entry| entry.relative_offset <= relative_offset);
        match after.checked_sub(1) {
            Some(before) => u64::from(self.entries[before].position),
            None => 0,
        }
    }

    /// Removes the entries from `position` on, which is that of an entry. The batches from there on
    /// have to be added again.
    pub(crate) fn truncate(&mut self, position: u64) {
        let kept = self.entries.partition_point(|entry| u64::from(entry.position) < position);
        self.entries.truncate(kept);

        let last = self.entries.last().map_or(-1, |entry| entry.relative_offset);
        self.time_entries.retain(|time| time.relative_offset <= last);
        self.max_timestamp_entry = self.time_entries.last().copied();

        if position == 0 {
            self.first_timestamp = None;
            self.bytes_since_entry = 0;
        } else {
            // The batch at `position` gets its entry again.
            self.bytes_since_entry = INDEX_INTERVAL_BYTES + 1;
        }
    }

    /// The content of the `.index` file.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.entries.len() * 8);
        for entry in &self.entries {
            bytes.extend(entry.relative_offset.to_be_bytes());
            bytes.extend(entry.position.to_be_bytes());
        }
        bytes
    }

    /// The content of the `.timeindex` file of a complete segment, with a last entry for the
    /// highest timestamp.
    pub(crate) fn encode_time_index(&mut self) -> Vec<u8> {
        self.add_time_entry();
        let mut bytes = Vec::with_capacity(self.time_entries.len() * 12);
        for time in &self.time_entries {
            bytes.extend(time.timestamp.to_be_bytes());
            bytes.extend(time.relative_offset.to_be_bytes());
        }
        bytes
    }

    fn add_time_entry(&mut self) {
        // The timestamps of a time index increase strictly.
        let known = self.time_entries.last().map(|time| time.timestamp);
        if let Some(max_timestamp) = self.max_timestamp_entry
            && known.is_none_or(|known| max_timestamp.timestamp > known)
        {
            self.time_entries.push(max_timestamp);
        }
    }
}

/// The offset relative to a segment's base. A new segment starts before it exceeds 31 bits.
fn relative_offset(base: Offset, offset: Offset) -> i32 {
    i32::try_from(offset - base).unwrap_or(i32::MAX)
}
