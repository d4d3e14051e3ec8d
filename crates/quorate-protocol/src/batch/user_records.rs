//! Reads the records of a user's batch from a stream.
//!
//! Keys, values and headers are skipped, so a batch that decompresses to gigabytes takes no memory.

use std::io::BufRead;
use std::ops::Range;

use quorate_types::{Offset, WallTime};

use super::varint::{read_varint, read_varlong};
use super::{BatchError, UserBatchHeader};

/// A record of a [`UserBatch`](super::UserBatch) without its contents.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScannedRecord {
    /// The offset.
    pub offset: Offset,
    /// The timestamp.
    pub timestamp: WallTime,
    /// The size in bytes, without the length field.
    pub size: usize,
    /// The position of the key in the uncompressed payload; `None` if it is null.
    pub key: Option<Range<usize>>,
    /// The position of the value in the uncompressed payload; `None` if it is null.
    pub value: Option<Range<usize>>,
}

/// Iterates over the records, and ends after the first error.
pub(super) struct RecordScanner<R> {
    header: UserBatchHeader,
    input: R,
    position: usize,
    indexes: Range<usize>,
    /// The smallest offset delta that the next record can have.
    offset_delta_min: i64,
}

impl<R: BufRead> Iterator for RecordScanner<R> {
    type Item = Result<ScannedRecord, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let index = self.indexes.next()?;
        let record = self.read_record().filter(|_| !self.indexes.is_empty() || self.is_at_end());
        if record.is_none() {
            self.indexes = 0..0;
        }

        let base = self.header.base_offset.0;
        Some(record.ok_or(BatchError::Record { base, index, reason: "it is malformed" }))
    }
}

impl<R: BufRead> RecordScanner<R> {
    pub(super) fn new(header: UserBatchHeader, input: R) -> RecordScanner<R> {
        let indexes = 0..header.record_count as usize;
        RecordScanner { header, input, position: 0, indexes, offset_delta_min: 0 }
    }

    /// `None` if the record is malformed or cannot be read.
    fn read_record(&mut self) -> Option<ScannedRecord> {
        let size = usize::try_from(self.read_number(read_varint)?).ok()?;
        let end = self.position.checked_add(size)?;

        let _attributes = self.read_byte()?;
        let timestamp_delta = self.read_number(read_varlong)?;
        let offset_delta = i64::from(self.read_number(read_varint)?);
        let key = self.skip_nullable(end)?;
        let value = self.skip_nullable(end)?;

        // Each header has a key that is not null, and a value.
        for _ in 0..u32::try_from(self.read_number(read_varint)?).ok()? {
            self.skip_nullable(end)??;
            self.skip_nullable(end)?;
        }

        // A consumer skips a record whose offset is not larger than the previous one.
        let offset_deltas = self.offset_delta_min..self.header.offset_count;
        if self.position != end || !offset_deltas.contains(&offset_delta) {
            return None;
        }
        self.offset_delta_min = offset_delta + 1;

        let timestamp = if self.header.has_log_append_time() {
            self.header.max_timestamp
        } else {
            WallTime(self.header.base_timestamp.0.wrapping_add(timestamp_delta))
        };
        let offset = self.header.base_offset + offset_delta;
        Some(ScannedRecord { offset, timestamp, size, key, value })
    }

    fn is_at_end(&mut self) -> bool {
        self.input.fill_buf().is_ok_and(<[u8]>::is_empty)
    }

    fn read_byte(&mut self) -> Option<u8> {
        let byte = *self.input.fill_buf().ok()?.first()?;
        self.input.consume(1);
        self.position += 1;
        Some(byte)
    }

    /// Reads the bytes of a varint, which may span two buffers of the stream, and decodes them.
    fn read_number<T>(&mut self, decode: impl Fn(&mut &[u8]) -> Option<T>) -> Option<T> {
        let mut bytes = [0; 10];
        for index in 0..bytes.len() {
            bytes[index] = self.read_byte()?;
            if bytes[index] < 0x80 {
                return decode(&mut &bytes[..=index]);
            }
        }
        None
    }

    /// Skips a byte string with a length prefix, and returns its position. `None` if it is
    /// truncated or exceeds `record_end`, `Some(None)` if it is null.
    fn skip_nullable(&mut self, record_end: usize) -> Option<Option<Range<usize>>> {
        let length = usize::try_from(self.read_number(read_varint)?).ok();
        let start = self.position;
        let end = start.checked_add(length.unwrap_or(0)).filter(|end| *end <= record_end)?;

        while self.position < end {
            let count = self.input.fill_buf().ok()?.len().min(end - self.position);
            if count == 0 {
                return None;
            }
            self.input.consume(count);
            self.position += count;
        }
        Some(length.map(|_| start..end))
    }
}
