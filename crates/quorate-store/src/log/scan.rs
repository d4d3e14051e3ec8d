//! Reads a segment in order up to its first bad record, and writes good records in that place.
//!
//! The bytes of a record depend only on its entry, and those of a header only on the earlier
//! entries. So a mended segment has exactly its old bytes.

use std::io;

use quorate_broker::replicas::{LogEntry, LogPosition};
use quorate_types::Offset;

use super::files::{LogFile, LogFiles};
use super::records::{
    ENTRY_OVERHEAD, INDEX_INTERVAL, RecordReader, SegmentHeader, SegmentIndex, put_entry,
    stored_bytes,
};
use crate::history::LogHistory;
use crate::io_errors::catch_damage;

const CHUNK_BYTES: usize = 1 << 20;

/// Where a segment is in its log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Segment {
    pub number: u64,
    pub start: LogPosition,
    pub bytes: u64,
}

/// A segment, as far as it has been read or written.
#[derive(Debug, Clone, Default)]
pub(super) struct Scan {
    pub number: u64,
    pub start: LogPosition,
    /// The history of the whole log up to here.
    pub history: LogHistory,
    pub index: SegmentIndex,
    /// The position of the next record, which is 0 if segment 0 has no header yet.
    pub bytes: u64,
}

/// Why a scan has stopped early.
#[derive(Debug)]
pub(super) struct BadRecord {
    pub error: io::Error,
    /// Whether an interrupted write could have left these bytes.
    pub may_be_torn: bool,
}

impl From<io::Error> for BadRecord {
    fn from(error: io::Error) -> BadRecord {
        BadRecord { error, may_be_torn: false }
    }
}

impl Scan {
    /// Begins after the header of a segment.
    pub(super) fn new(files: &LogFiles, number: u64) -> io::Result<Scan> {
        let scan = files.read(number, |reader| {
            let start = reader.read_header()?.start;
            let history = reader.read_history(start)?;
            Ok(Scan { number, start, history, index: Vec::new(), bytes: reader.position })
        });

        // The header of segment 0 is always the same, and is written with the first entries.
        match catch_damage(scan)? {
            Err(_) if number == 0 => Ok(Scan::default()),
            scan => scan,
        }
    }

    /// Begins at the last readable header among the segments `first` to `number`.
    pub(super) fn at_or_before(files: &LogFiles, first: u64, number: u64) -> io::Result<Scan> {
        for number in (first + 1..=number).rev() {
            if let Ok(scan) = catch_damage(Scan::new(files, number))? {
                return Ok(scan);
            }
        }
        Scan::new(files, first)
    }

    pub(super) fn end(&self) -> LogPosition {
        self.history.end()
    }

    pub(super) fn segment(&self) -> Segment {
        Segment { number: self.number, start: self.start, bytes: self.bytes }
    }

    pub(super) fn next_header(&self) -> SegmentHeader {
        let previous_index = self.index.clone();
        SegmentHeader { start: self.end(), previous_bytes: self.bytes, previous_index }
    }

    pub(super) fn add(&mut self, entry: &LogEntry) {
        if self.index.last().is_none_or(|(_, indexed)| self.bytes >= indexed + INDEX_INTERVAL) {
            self.index.push((entry.offset, self.bytes));
        }
        self.history.apply(entry);
        self.bytes += stored_bytes(entry);
    }

    /// The bytes that continue the segment with `entries`, and how many of them are its header.
    pub(super) fn encode(&self, files: &LogFiles, entries: &[LogEntry]) -> (Vec<u8>, u64) {
        let seed = files.checksum_seed(self.number);
        let mut bytes = match self.bytes {
            0 => SegmentHeader::default().encode(&self.history, seed),
            _ => Vec::new(),
        };
        let header_bytes = bytes.len() as u64;
        bytes.reserve(entries.iter().map(|entry| ENTRY_OVERHEAD + entry.data.len()).sum());
        entries.iter().for_each(|entry| put_entry(&mut bytes, entry, seed));
        (bytes, header_bytes)
    }

    /// The next segment and its bytes. It has this history, and the entries that `next_entry`
    /// yields.
    pub(super) fn encode_next(
        &self,
        files: &LogFiles,
        history: LogHistory,
        mut next_entry: impl FnMut(&Scan) -> Option<LogEntry>,
    ) -> (Scan, Vec<u8>) {
        let (number, start) = (self.number + 1, history.end());
        let seed = files.checksum_seed(number);
        let mut bytes = SegmentHeader { start, ..self.next_header() }.encode(&history, seed);
        let mut next = Scan { number, start, history, index: vec![], bytes: bytes.len() as u64 };
        while let Some(entry) = next_entry(&next) {
            put_entry(&mut bytes, &entry, seed);
            next.add(&entry);
        }
        (next, bytes)
    }

    /// Reads on up to the offset `end`, or else to the end of the file.
    pub(super) fn read_until(
        &mut self,
        files: &mut LogFiles,
        end: Option<Offset>,
    ) -> io::Result<Option<BadRecord>> {
        let name = LogFile::Segment(self.number);
        let is_unwritten = self.bytes == 0 && end.is_none() && !files.existing.contains(&name);
        if is_unwritten || end.is_some_and(|end| self.end().offset >= end) {
            return Ok(None);
        }
        if self.bytes == 0 {
            self.mend_first_header(files)?;
        }

        let mut may_be_torn = false;
        let result = files.read(self.number, |reader| {
            reader.seek(self.bytes);
            reader.chunk_bytes = CHUNK_BYTES;
            let result = self.read_entries(reader, end);
            may_be_torn = !reader.has_read_error;
            result
        });
        Ok(catch_damage(result)?.err().map(|error| BadRecord { error, may_be_torn }))
    }

    fn read_entries(&mut self, reader: &mut RecordReader, end: Option<Offset>) -> io::Result<()> {
        while end.map_or(!reader.is_at_end(), |end| self.end().offset < end) {
            if self.bytes == 0 {
                reader.read_header()?;
                return Err(reader.damage("is followed by a bad record"));
            }
            let entry = reader.read_entry(self.end())?;
            self.add(&entry);
        }
        Ok(())
    }

    /// Writes the header of segment 0 again, if the first entry shows that the file is this log's.
    fn mend_first_header(&mut self, files: &mut LogFiles) -> io::Result<()> {
        let (header, header_bytes) = self.encode(files, &[]);
        let first_entry = files.read(0, |reader| {
            reader.seek(header_bytes);
            reader.read_entry(self.end())
        });
        if catch_damage(first_entry)?.is_ok() {
            files.overwrite(0, 0, &header)?;
            self.bytes = header_bytes;
        }
        Ok(())
    }

    /// Writes entries in place of the bad record and the following ones. The scan stays there.
    pub(super) fn write(&mut self, files: &mut LogFiles, entries: &[LogEntry]) -> io::Result<()> {
        let first = entries.first().map(|first| first.offset);
        assert_eq!(first, Some(self.end().offset), "the entries do not begin at the bad record");
        let (bytes, header_bytes) = self.encode(files, entries);
        files.overwrite(self.number, self.bytes, &bytes)?;
        self.bytes += header_bytes;
        Ok(())
    }

    /// Turns from a finished segment to the next one, whose header it writes again if necessary.
    pub(super) fn next_segment(&self, files: &mut LogFiles) -> io::Result<Scan> {
        let number = self.number + 1;
        let stored = catch_damage(files.read(number, |reader| reader.read_header()))?;
        let fits =
            |next: SegmentHeader| (next.start, next.previous_bytes) == (self.end(), self.bytes);
        if self.index.is_empty() || !stored.map_or(true, fits) {
            let problem = format!("it does not end where segment {number} begins");
            return Err(files.damage(LogFile::Segment(self.number), problem));
        }

        catch_damage(Scan::new(files, number))?.or_else(|damage| {
            tracing::warn!("{damage}; its header is written again");
            let header = self.next_header().encode(&self.history, files.checksum_seed(number));
            files.overwrite(number, 0, &header)?;
            Scan::new(files, number)
        })
    }
}
