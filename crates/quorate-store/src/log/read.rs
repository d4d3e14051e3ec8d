//! Reads the entries of one segment, with or without the lock of its log.
//!
//! A read without the lock may meet a file that has been cut, replaced or deleted since. So its
//! errors prove nothing, and its entries count only if the log [still has](SegmentLog::has_all)
//! them.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use quorate_broker::replicas::{LogEntry, LogPosition, ReplicaLog};
use quorate_storage::vfs::OpenMode;
use quorate_types::Offset;

use super::SegmentLog;
use super::files::{LogFile, LogFiles};
use super::records::{ENTRY_OVERHEAD, INDEX_INTERVAL, RecordReader, SegmentIndex};
use super::scan::{Scan, Segment};
use super::sync::UnsyncedFile;
use crate::io_errors::catch_damage;

/// The offset of an entry, and its position in its segment.
pub(super) type Place = (Offset, u64);

/// All that a read needs to know of its log.
#[derive(Debug)]
pub(crate) struct SegmentRead {
    files: LogFiles,
    segment: Segment,
    /// An entry at or before the first one, unless only the next segment's header knows one.
    known_place: Option<Place>,
    unsynced: Option<Arc<UnsyncedFile>>,
    offsets: Range<Offset>,
    max_bytes: usize,
}

impl SegmentRead {
    /// Returns no entries after any error. A read under the lock then finds the cause.
    pub(crate) fn run(&self) -> Vec<LogEntry> {
        let mut entries = Vec::new();
        match self.locate().and_then(|place| self.read_from(place, &mut entries)) {
            Ok(_) => entries,
            Err(_) => Vec::new(),
        }
    }

    /// Lets the read use the device, and not the page cache.
    pub(crate) fn drop_cache(&self) {
        self.files.drop_cache(LogFile::Segment(self.segment.number));
    }

    pub(crate) fn begins_segment(&self) -> bool {
        self.offsets.start == self.segment.start.offset
    }

    fn locate(&self) -> io::Result<Place> {
        if let Some(place) = self.known_place {
            return Ok(place);
        }
        let (number, from) = (self.segment.number, self.offsets.start);
        let next = self.files.read(number + 1, |reader| reader.read_header())?;
        search(&next.previous_index, from).ok_or_else(|| {
            self.files.damage(LogFile::Segment(number), format!("its index lacks offset {from}"))
        })
    }

    /// Adds the entries to `entries`, also those before an error. Returns where the read has ended.
    fn read_from(&self, start: Place, entries: &mut Vec<LogEntry>) -> io::Result<Place> {
        let (Segment { number, bytes: length, .. }, from) = (self.segment, self.offsets.start);
        let (mut offset, position) = start;
        let name = LogFile::Segment(number);
        let file = self.files.open(name, OpenMode::Read)?;

        let mut reader = RecordReader::new(file, length, self.files.checksum_seed(number));
        reader.unsynced = self.unsynced.clone();
        reader.seek(position);
        let skipped_bytes = if offset < from { INDEX_INTERVAL as usize } else { 0 };
        reader.chunk_bytes = self.max_bytes.saturating_add(skipped_bytes).max(reader.chunk_bytes);

        let mut bytes = 0;
        while entries.is_empty()
            || (bytes < self.max_bytes && !reader.is_at_end() && offset < self.offsets.end)
        {
            let end = LogPosition { offset, ..self.segment.start };
            let entry = reader.read_entry(end).map_err(|error| self.files.error(name, error))?;
            offset = entry.end;
            if entry.offset >= from {
                bytes += ENTRY_OVERHEAD + entry.data.len();
                entries.push(entry);
            }

            // Only the rest of the last entry is missing from now on.
            reader.chunk_bytes = 4096;
        }
        Ok((offset, reader.position))
    }
}

fn search(index: &SegmentIndex, offset: Offset) -> Option<Place> {
    let count = index.partition_point(|(indexed, _)| *indexed <= offset);
    index[..count].last().copied()
}

impl SegmentLog {
    /// The read of about `max_bytes` of these entries, if the first one is only in a file.
    pub(crate) fn plan_read(
        &self,
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Option<SegmentRead> {
        let (from, end) = (offsets.start, offsets.end.min(self.first_in_memory()));
        if !(self.start().offset..end).contains(&from) {
            return None;
        }

        let (segment, tail) = (self.segments.containing(from), &self.segments.tail);
        let read_end = self.read_ends.get().into_iter().flatten().find(|end| end.0 == from);
        let indexed = || search(&tail.index, from).filter(|_| segment.number == tail.number);
        Some(SegmentRead {
            files: LogFiles::new(
                self.files.vfs.clone(),
                &self.files.directory,
                self.files.partition,
            ),
            segment,
            known_place: read_end.or_else(indexed),
            unsynced: self.unsynced.clone().filter(|file| file.number == segment.number),
            offsets: from..end,
            max_bytes,
        })
    }

    /// Two entries with the same offset and epoch are equal, whichever file they were read from.
    pub(crate) fn has_all(&self, entries: &[LogEntry]) -> bool {
        entries.iter().all(|entry| self.epoch_at(entry.offset) == Some(entry.epoch))
    }

    /// Reads under the lock. Adds the entries to `entries`, also those before an error.
    pub(super) fn read_segment(
        &self,
        from: Offset,
        max_bytes: usize,
        entries: &mut Vec<LogEntry>,
    ) -> io::Result<()> {
        let Some(read) = self.plan_read(from..self.end(), max_bytes) else {
            let name = LogFile::Segment(self.segments.containing(from).number);
            return Err(self.files.damage(name, format!("it lacks offset {from}")));
        };
        let Segment { number, start, bytes } = read.segment;
        let place = match catch_damage(read.locate())? {
            Ok(place) => place,
            // Other replicas may need these entries before this log can mend that header.
            Err(damage) => {
                self.holes.note(number, damage);
                (start.offset, Scan::new(&self.files, number)?.bytes)
            }
        };
        let end = read.read_from(place, entries)?;

        // The next entry after a finished segment has a position in another file.
        let mut ends = self.read_ends.get();
        if (number == self.segments.tail.number || end.1 < bytes) && !ends.contains(&Some(end)) {
            ends.rotate_right(1);
            ends[0] = Some(end);
            self.read_ends.set(ends);
        }
        Ok(())
    }
}
