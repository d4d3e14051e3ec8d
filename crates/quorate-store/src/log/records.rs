//! The bytes of a segment: checksummed records, of which the first two are the header.
//!
//! | Record | Fields |
//! |---|---|
//! | every record | the length of the rest after the checksum (4 bytes), its CRC-32C (4), which begins with the partition and the segment's number |
//! | first | the format's version (2), the segment's start (12), the length of the previous segment (8), the index of that segment |
//! | second | the [history](LogHistory) of the earlier entries |
//! | an entry | the offset (8), the leader epoch (4), the data |
//!
//! Kafka's batches would not do, because their checksum covers neither the offset nor the epoch.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_broker::replicas::{LogEntry, LogPosition};
use quorate_storage::vfs::{VfsFile, read_full};
use quorate_types::Offset;

use super::sync::UnsyncedFile;
use crate::codec::{GetField, Malformed, PutField};
use crate::history::LogHistory;

const FORMAT_VERSION: u16 = 1;
const PREFIX_BYTES: usize = 8;
pub(super) const ENTRY_OVERHEAD: usize = PREFIX_BYTES + 12;

/// A damaged length must not cause a large allocation.
const MAX_RECORD_BYTES: usize = 32 << 20;

/// The distance between the entries in the index.
pub(super) const INDEX_INTERVAL: u64 = 32 << 10;

/// The offsets and the positions of some entries of a segment, in ascending order.
pub(super) type SegmentIndex = Vec<(Offset, u64)>;

/// The first record of a segment.
#[derive(Debug, Default)]
pub(super) struct SegmentHeader {
    pub start: LogPosition,
    /// A finished segment never changes, so its successor holds its length and its index.
    pub previous_bytes: u64,
    pub previous_index: SegmentIndex,
}

impl SegmentHeader {
    /// Both records of the header.
    pub(super) fn encode(&self, history: &LogHistory, seed: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_record(&mut bytes, seed, |bytes| {
            bytes.put_u16(FORMAT_VERSION);
            bytes.put_position(self.start);
            bytes.put_u64(self.previous_bytes);
            bytes.put_count(self.previous_index.len());
            for (offset, position) in &self.previous_index {
                bytes.put_i64(offset.0);
                bytes.put_u64(*position);
            }
        });
        put_record(&mut bytes, seed, |bytes| bytes.extend(history.encode()));
        bytes
    }

    fn decode(mut bytes: Bytes) -> Result<SegmentHeader, Malformed> {
        Ok(SegmentHeader {
            start: bytes.get_position()?,
            previous_bytes: bytes.try_get_u64()?,
            previous_index: bytes.get_list(|at| Ok((at.get_offset()?, at.try_get_u64()?)))?,
        })
    }
}

pub(super) fn stored_bytes(entry: &LogEntry) -> u64 {
    (ENTRY_OVERHEAD + entry.data.len()) as u64
}

pub(super) fn put_entry(bytes: &mut Vec<u8>, entry: &LogEntry, seed: u32) {
    put_record(bytes, seed, |bytes| {
        bytes.put_i64(entry.offset.0);
        bytes.put_i32(entry.epoch.0);
        bytes.put_slice(&entry.data);
    });
}

fn put_record(bytes: &mut Vec<u8>, seed: u32, put_body: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    bytes.put_bytes(0, PREFIX_BYTES);
    put_body(bytes);

    let (mut prefix, body) = bytes[start..].split_at_mut(PREFIX_BYTES);
    prefix.put_u32(body.len() as u32);
    prefix.put_u32(crc32c::crc32c_append(seed, body));
}

/// Reads the records of a segment in order. A bad or unreadable record is an error of the kind
/// `InvalidData`.
pub(super) struct RecordReader {
    file: Arc<dyn VfsFile>,
    /// Has the last bytes of the file, if the file itself may lack them.
    pub unsynced: Option<Arc<UnsyncedFile>>,
    /// The position of the next record. After an error, it is that of the bad record.
    pub position: u64,
    pub end: u64,
    /// How much to read at once.
    pub chunk_bytes: usize,
    /// Whether the disk has failed to read the bad record.
    pub has_read_error: bool,
    seed: u32,
    buffer: Bytes,
}

impl RecordReader {
    pub(super) fn new(file: Arc<dyn VfsFile>, end: u64, seed: u32) -> RecordReader {
        RecordReader {
            file,
            unsynced: None,
            position: 0,
            end,
            chunk_bytes: 4096,
            has_read_error: false,
            seed,
            buffer: Bytes::new(),
        }
    }

    pub(super) fn seek(&mut self, position: u64) {
        self.position = position;
        self.buffer.clear();
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.position >= self.end
    }

    pub(super) fn read_header(&mut self) -> io::Result<SegmentHeader> {
        // A later format is no damage, which would be cut or quarantined.
        let version = self.peek_record()?.try_get_u16().unwrap_or_default();
        if version > FORMAT_VERSION {
            let text = format!(
                "it has the format {version}, and this release reads only {FORMAT_VERSION}; start \
                 the release that has written it"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }

        self.read_record(|mut body| {
            body.try_get_u16()?;
            SegmentHeader::decode(body)
        })
    }

    pub(super) fn read_history(&mut self, start: LogPosition) -> io::Result<LogHistory> {
        self.read_record(|body| {
            Some(LogHistory::decode(body)?)
                .filter(|history| history.end() == start)
                .ok_or(Malformed)
        })
    }

    /// The bytes of a valid header and its history, at the beginning of the file.
    pub(super) fn read_raw_header(&mut self) -> io::Result<Bytes> {
        let start = self.read_header()?.start;
        self.read_history(start)?;

        let length = self.position as usize;
        self.seek(0);
        self.fill(length)?;
        Ok(self.buffer.slice(..length))
    }

    /// Reads the entry that must continue a log at `end`.
    pub(super) fn read_entry(&mut self, end: LogPosition) -> io::Result<LogEntry> {
        self.read_record(|mut data| {
            let offset = data.get_offset()?;
            let epoch = data.get_epoch()?;
            if offset != end.offset || Some(epoch) < end.last_epoch {
                return Err(Malformed);
            }
            Ok(LogEntry { offset, end: offset + 1, epoch, data })
        })
    }

    fn read_record<T>(
        &mut self,
        decode: impl FnOnce(Bytes) -> Result<T, Malformed>,
    ) -> io::Result<T> {
        let body = self.peek_record()?;
        let bytes = PREFIX_BYTES + body.len();
        let value = decode(body).map_err(|_| self.damage("does not belong there"))?;

        self.buffer.advance(bytes);
        self.position += bytes as u64;
        Ok(value)
    }

    fn peek_record(&mut self) -> io::Result<Bytes> {
        self.fill(PREFIX_BYTES)?;
        let mut prefix = &self.buffer[..PREFIX_BYTES];
        let length = prefix.get_u32() as usize;
        let checksum = prefix.get_u32();

        if !(1..=MAX_RECORD_BYTES).contains(&length) {
            return Err(self.damage("has an impossible length"));
        }
        self.fill(PREFIX_BYTES + length)?;

        let body = self.buffer.slice(PREFIX_BYTES..PREFIX_BYTES + length);
        if crc32c::crc32c_append(self.seed, &body) != checksum {
            return Err(self.damage("has a wrong checksum"));
        }
        Ok(body)
    }

    fn fill(&mut self, needed: usize) -> io::Result<()> {
        if self.buffer.len() >= needed {
            return Ok(());
        }

        let left = self.end.saturating_sub(self.position);
        let length = left.min(needed.max(self.chunk_bytes) as u64) as usize;
        let mut buffer = BytesMut::zeroed(length);
        let read = match &self.unsynced {
            Some(unsynced) => unsynced.read(&*self.file, self.position, &mut buffer),
            None => read_full(&*self.file, self.position, &mut buffer),
        };
        let read = match read {
            Ok(read) => read,
            // The unreadable byte may belong to a later record.
            Err(_) if length > needed => {
                self.chunk_bytes = 0;
                return self.fill(needed);
            }
            Err(error) => {
                self.has_read_error = true;
                return Err(self.damage(&format!("cannot be read: {error}")));
            }
        };
        if read < needed {
            return Err(self.damage("is incomplete"));
        }
        buffer.truncate(read);
        self.buffer = buffer.freeze();
        Ok(())
    }

    pub(super) fn damage(&self, problem: &str) -> io::Error {
        let text = format!("the record at byte {} {problem}", self.position);
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}
