//! The log of a replica: segments of checksummed records, with no copy of them in memory.
//!
//! # Crash rules
//! 1. A segment is synced before the next one begins, so only the last segment can be torn.
//! 2. A new segment is durable before the [range](files) includes it, and a segment is deleted only
//!    after a durable range has excluded it.
//! 3. The first sync of a segment includes the directory.
//! 4. Removed bytes are synced away before the next append, or a power failure could bring them
//!    back between the new entries.
//! 5. A summary describes synced bytes, and is durably removed before any of them are cut.
//!
//! A file is open only during a read, or while it has unsynced bytes. [`recovery`] opens a log.

mod files;
mod records;
mod recovery;
mod sync;

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_broker::replicas::{LogEntry, LogPosition, ReplicaLog};
use quorate_storage::vfs::OpenMode;
use quorate_types::{LeaderEpoch, Offset};

pub use self::files::is_log_file;
pub(crate) use self::files::{LogFile, LogFiles};
use self::records::{
    ENTRY_OVERHEAD, INDEX_INTERVAL, RecordReader, SegmentHeader, SegmentIndex, put_entry,
};
use self::sync::UnsyncedFile;
pub(crate) use self::sync::{FinishedSync, LogSync};
use crate::history::LogHistory;
use crate::requests::MAX_ENTRY_BYTES;

/// A segment has an eighth of the log's size, within these limits. So a lower retention can free
/// most of any log, and the scan after a crash is short.
const MIN_SEGMENT_BYTES: u64 = 1 << 20;
const MAX_SEGMENT_BYTES: u64 = 64 << 20;

/// A shorter last segment is scanned faster than its summary is written.
const MIN_SUMMARIZED_BYTES: u64 = 128 << 10;

#[derive(Debug, Clone, Copy)]
struct Segment {
    number: u64,
    start: LogPosition,
    bytes: u64,
}

/// The last segment, to which the log appends.
#[derive(Debug, Default)]
struct Tail {
    /// The history of the whole log.
    history: LogHistory,
    index: SegmentIndex,
    /// The length of the file, which is 0 if it has no header yet.
    bytes: u64,
}

impl Tail {
    fn add(&mut self, entry: &LogEntry) {
        if self.index.last().is_none_or(|(_, indexed)| self.bytes >= indexed + INDEX_INTERVAL) {
            self.index.push((entry.offset, self.bytes));
        }
        self.history.apply(entry);
        self.bytes += (ENTRY_OVERHEAD + entry.data.len()) as u64;
    }
}

/// The log of one replica of a store. Each entry has one offset.
#[derive(Debug)]
pub struct SegmentLog {
    files: LogFiles,
    /// The segments before the last one, oldest first.
    finished: VecDeque<Segment>,
    last_number: u64,
    last_start: LogPosition,
    tail: Tail,
    /// The bytes of all segments. Measurements read the value without a lock on the log.
    bytes: Arc<AtomicU64>,
    /// The topic's limit on the size of a segment.
    max_segment_bytes: u64,

    unsynced: Option<Arc<UnsyncedFile>>,
    synced_end: Offset,
    has_unsynced_names: bool,

    /// The offsets and positions at which the last reads have ended. A follower continues there.
    read_ends: Cell<[Option<(Offset, u64)>; 4]>,
    /// The history that the next reset begins with, if it fits.
    next_history: Option<LogHistory>,
}

impl SegmentLog {
    pub(crate) fn history(&self) -> &LogHistory {
        &self.tail.history
    }

    pub(crate) fn shared_bytes(&self) -> Arc<AtomicU64> {
        self.bytes.clone()
    }

    pub(crate) fn set_max_segment_bytes(&mut self, bytes: u64) {
        self.max_segment_bytes = bytes;
    }

    pub(crate) fn set_next_history(&mut self, history: LogHistory) {
        self.next_history = Some(history);
    }

    pub(crate) fn mark_as_damaged(&mut self) {
        self.files.mark_as_damaged();
    }

    /// The files, which the log must not use any more.
    pub(crate) fn files(&self) -> LogFiles {
        self.files.clone()
    }

    /// The history of the entries before the start.
    pub(crate) fn read_first_history(&self) -> io::Result<LogHistory> {
        let first = self.segment_of(self.start().offset);
        if first.start.offset == Offset::ZERO {
            return Ok(LogHistory::default());
        }
        self.files.read(first.number, |reader| {
            reader.read_header()?;
            reader.read_history(first.start)
        })
    }

    /// Whether the next append begins a segment, which takes syncs.
    pub(crate) fn is_segment_full(&self) -> bool {
        let Some(&(_, header_bytes)) = self.tail.index.first() else {
            return false;
        };
        let by_size = (self.total_bytes() / 8).clamp(MIN_SEGMENT_BYTES, MAX_SEGMENT_BYTES);

        // With many writers the header is large, and must not make up most of the log.
        self.tail.bytes - header_bytes >= by_size.min(self.max_segment_bytes).max(header_bytes)
    }

    /// The latest start up to `limit` that keeps at least `retention_bytes`, if that removes a
    /// segment.
    pub(crate) fn start_for_retention(
        &self,
        retention_bytes: u64,
        limit: Offset,
    ) -> Option<Offset> {
        let mut kept = self.total_bytes();
        let mut start = None;
        for (index, segment) in self.finished.iter().copied().chain([self.last()]).enumerate() {
            let end = self.end_of_segment(index);
            kept -= segment.bytes;
            if kept < retention_bytes || end > limit || end == segment.start.offset {
                break;
            }
            start = Some(end);
        }
        start
    }

    /// The job that makes the current entries durable, unless they are.
    pub(crate) fn begin_sync(&mut self) -> io::Result<Option<LogSync>> {
        if self.synced_end == self.end() {
            return Ok(None);
        }
        let directory = (self.files.vfs.clone(), self.files.directory.clone());
        Ok(Some(LogSync {
            file: self.open_tail()?,
            end: self.end(),
            bytes: self.tail.bytes,
            directory: self.has_unsynced_names.then_some(directory),
        }))
    }

    pub(crate) fn complete_sync(&mut self, FinishedSync(sync): FinishedSync) {
        // A truncation closes the file. The offsets of an earlier sync may name other entries now.
        if !self.unsynced.as_ref().is_some_and(|file| Arc::ptr_eq(file, &sync.file)) {
            return;
        }

        debug_assert!(sync.end <= self.end(), "a sync counts across a truncation");
        self.synced_end = self.synced_end.max(sync.end);
        self.has_unsynced_names &= sync.directory.is_none();
        if self.synced_end == self.end() {
            self.unsynced = None;
        }
    }

    /// Closes the last segment if only the sync of the directory is missing. That sync needs a
    /// descriptor, and the logs that wait for it could otherwise hold all descriptors for ever.
    pub(crate) fn close_if_synced(&mut self) {
        self.unsynced.take_if(|file| file.is_synced(self.tail.bytes));
    }

    /// Saves the next start the scan of the last segment. The summary is not synced, because a
    /// start without it is only slower.
    pub(crate) fn write_summary(&mut self) -> io::Result<()> {
        if self.tail.bytes < MIN_SUMMARIZED_BYTES {
            return Ok(());
        }
        self.sync()?;
        let seed = self.files.checksum_seed(self.last_number + 1);
        let summary = self.next_header().encode(&self.tail.history, seed);
        let _ = self.files.create(LogFile::Summary, &summary);
        Ok(())
    }

    fn total_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn on_segments_changed(&mut self) {
        let finished: u64 = self.finished.iter().map(|segment| segment.bytes).sum();
        self.bytes.store(finished + self.tail.bytes, Ordering::Relaxed);
        self.read_ends.take();
    }

    fn last(&self) -> Segment {
        Segment { number: self.last_number, start: self.last_start, bytes: self.tail.bytes }
    }

    fn first_number(&self) -> u64 {
        self.last_number - self.finished.len() as u64
    }

    fn end_of_segment(&self, index: usize) -> Offset {
        match self.finished.get(index + 1) {
            Some(next) => next.start.offset,
            None if index < self.finished.len() => self.last_start.offset,
            None => self.end(),
        }
    }

    fn segment_of(&self, offset: Offset) -> Segment {
        if offset >= self.last_start.offset {
            return self.last();
        }
        let count = self.finished.partition_point(|segment| segment.start.offset <= offset);
        self.finished.get(count.saturating_sub(1)).copied().unwrap_or(self.last())
    }

    fn next_header(&self) -> SegmentHeader {
        SegmentHeader {
            start: self.tail.history.end(),
            previous_bytes: self.tail.bytes,
            previous_index: self.tail.index.clone(),
        }
    }

    fn open_tail(&mut self) -> io::Result<Arc<UnsyncedFile>> {
        if let Some(file) = &self.unsynced {
            return Ok(file.clone());
        }

        let name = LogFile::Segment(self.last_number);
        let file = self.files.open(name, OpenMode::Write)?;
        self.has_unsynced_names |= self.files.existing.insert(name);
        let bytes = file.len().map_err(|error| self.files.error(name, error))?;
        if bytes != self.tail.bytes {
            let problem = format!("it has {bytes} bytes instead of {}", self.tail.bytes);
            return Err(self.files.damage(name, problem));
        }
        Ok(self
            .unsynced
            .insert(Arc::new(UnsyncedFile::new(file, self.files.path(name), bytes)))
            .clone())
    }

    /// Rule 4.
    fn cut_tail(&mut self, bytes: u64) -> io::Result<()> {
        assert!(bytes <= self.tail.bytes, "a cut would extend a segment");
        let tail = self.open_tail()?;
        let name = LogFile::Segment(self.last_number);
        tail.file.truncate(bytes).map_err(|error| self.files.error(name, error))?;
        tail.sync(bytes)
    }

    /// Renames the range. The caller syncs the directory.
    fn set_range(&mut self, first: u64, last: u64) -> io::Result<()> {
        assert!((self.first_number()..=last).contains(&first), "a range has a deleted segment");
        let current = LogFile::Range(self.first_number(), self.last_number);
        self.has_unsynced_names = true;
        self.files.rename(current, LogFile::Range(first, last))
    }

    /// Rules 1 and 2. Creates the next segment, and makes `first` the first one.
    fn begin_segment(&mut self, history: LogHistory, first: u64) -> io::Result<()> {
        self.sync()?;
        let range = LogFile::Range(self.first_number(), self.last_number);
        if !self.files.existing.contains(&range) {
            // Without a range, a segment after the first one would show that the range was lost.
            self.open_tail()?;
            self.unsynced = None;
            self.files.sync_directory()?;
            self.files.create(range, &[])?;
            self.files.sync_directory()?;
        }

        assert_eq!(self.synced_end, self.end(), "a segment begins after an unsynced one");
        let header = SegmentHeader { start: history.end(), ..self.next_header() };
        let number = self.last_number + 1;
        let bytes = header.encode(&history, self.files.checksum_seed(number));
        let name = LogFile::Segment(number);
        let length = bytes.len() as u64;
        UnsyncedFile::new(self.files.create(name, &bytes)?, self.files.path(name), 0)
            .sync(length)?;
        self.files.sync_directory()?;
        self.set_range(first, number)?;

        self.finished.push_back(self.last());
        self.finished.retain(|segment| segment.number >= first);
        self.last_number = number;
        self.last_start = header.start;
        self.synced_end = header.start.offset;
        self.tail = Tail { history, index: Vec::new(), bytes: length };
        self.on_segments_changed();
        Ok(())
    }

    /// Rule 2. Makes the range durable, and deletes the segments outside it.
    fn delete_excluded_segments(&mut self) -> io::Result<()> {
        let range = self.first_number()..=self.last_number;
        let is_excluded =
            |file: &LogFile| matches!(file, LogFile::Segment(number) if !range.contains(number));
        let excluded = Vec::from_iter(self.files.existing.iter().copied().filter(is_excluded));
        if excluded.is_empty() {
            return Ok(());
        }

        self.files.sync_directory()?;
        excluded.into_iter().try_for_each(|file| self.files.remove(file))
    }

    /// An entry of `segment` at or before `offset`, and its position.
    fn locate(&self, segment: Segment, offset: Offset) -> io::Result<(Offset, u64)> {
        if let Some(end) = self.read_ends.get().into_iter().flatten().find(|end| end.0 == offset) {
            return Ok(end);
        }

        let search = |index: &SegmentIndex| {
            let count = index.partition_point(|(indexed, _)| *indexed <= offset);
            index[..count].last().copied()
        };
        let found = if segment.number == self.last_number {
            search(&self.tail.index)
        } else {
            let next = segment.number + 1;
            search(&self.files.read(next, |reader| reader.read_header())?.previous_index)
        };
        let name = LogFile::Segment(segment.number);
        found.ok_or_else(|| self.files.damage(name, format!("its index lacks offset {offset}")))
    }

    fn remember_read_end(&self, offset: Offset, position: u64) {
        let mut ends = self.read_ends.get();
        if !ends.contains(&Some((offset, position))) {
            ends.rotate_right(1);
            ends[0] = Some((offset, position));
            self.read_ends.set(ends);
        }
    }
}

impl ReplicaLog for SegmentLog {
    fn start(&self) -> LogPosition {
        self.finished.front().map_or(self.last_start, |first| first.start)
    }

    fn end(&self) -> Offset {
        self.tail.history.end().offset
    }

    fn synced_end(&self) -> Option<Offset> {
        Some(self.synced_end)
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.tail.history.epoch_at(offset)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let segment = self.segment_of(from);
        let (mut offset, position) = self.locate(segment, from)?;
        let name = LogFile::Segment(segment.number);
        let file = match self.unsynced.as_ref().filter(|_| segment.number == self.last_number) {
            Some(tail) => tail.file.clone(),
            None => self.files.open(name, OpenMode::Read)?,
        };

        let mut reader =
            RecordReader::new(file, segment.bytes, self.files.checksum_seed(segment.number));
        reader.seek(position);
        let skipped_bytes = if offset < from { INDEX_INTERVAL as usize } else { 0 };
        reader.chunk_bytes = max_bytes.saturating_add(skipped_bytes).max(reader.chunk_bytes);

        let mut entries = Vec::new();
        let mut bytes = 0;
        while entries.is_empty() || (bytes < max_bytes && !reader.is_at_end()) {
            let end = LogPosition { offset, ..segment.start };
            let entry = reader.read_entry(end).map_err(|error| self.files.error(name, error))?;
            offset = entry.end;
            if entry.offset >= from {
                bytes += ENTRY_OVERHEAD + entry.data.len();
                entries.push(entry);
            }

            // Only the rest of the last entry is missing from now on.
            reader.chunk_bytes = 4096;
        }

        // The next entry after a finished segment has a position in another file.
        if segment.number == self.last_number || !reader.is_at_end() {
            self.remember_read_end(offset, reader.position);
        }
        Ok(entries)
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        let is_storable = |entry: &LogEntry| {
            entry.end == entry.offset + 1 && entry.data.len() <= 2 * MAX_ENTRY_BYTES
        };
        if !entries.iter().all(is_storable) {
            let text = "an entry is too large, or has several offsets";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, text));
        }
        if self.is_segment_full() {
            self.begin_segment(self.tail.history.clone(), self.first_number())?;
        }

        let seed = self.files.checksum_seed(self.last_number);
        let mut bytes = match self.tail.bytes {
            0 => SegmentHeader::default().encode(&self.tail.history, seed),
            _ => Vec::new(),
        };
        let header_bytes = bytes.len() as u64;
        bytes.reserve(entries.iter().map(|entry| ENTRY_OVERHEAD + entry.data.len()).sum());
        entries.iter().for_each(|entry| put_entry(&mut bytes, entry, seed));

        if let Err(error) = self.open_tail()?.file.write_at(self.tail.bytes, &bytes) {
            // A refused append leaves nothing, because the next entries get the same offsets.
            self.cut_tail(self.tail.bytes).map_err(io::Error::other)?;
            self.unsynced.take_if(|_| self.synced_end == self.tail.history.end().offset);
            return Err(self.files.error(LogFile::Segment(self.last_number), error));
        }

        self.tail.bytes += header_bytes;
        entries.iter().for_each(|entry| self.tail.add(entry));
        self.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        // The scan also restores the writers' earlier ids.
        let segment = self.segment_of(end);
        let (tail, damage) = recovery::scan(&self.files, segment.number, None, end)?;
        if let Some(damage) = damage {
            return Err(damage);
        }
        if tail.history.end().offset < end.min(self.end()) {
            let problem = format!("it ends before offset {end}");
            return Err(self.files.damage(LogFile::Segment(segment.number), problem));
        }
        self.sync()?;

        // Rule 5.
        if self.files.existing.contains(&LogFile::Summary) {
            self.files.remove(LogFile::Summary)?;
        }
        self.files.sync_directory()?;
        self.open_tail()?;

        // The log changes from here on, so no error is temporary.
        let mut change = || {
            if segment.number < self.last_number {
                self.set_range(self.first_number(), segment.number)?;
                self.finished.retain(|finished| finished.number < segment.number);
                self.last_number = segment.number;
                self.last_start = segment.start;
                self.tail.bytes = segment.bytes;
                self.unsynced = None;
                self.delete_excluded_segments()?;
            }
            self.cut_tail(tail.bytes)
        };
        change().map_err(io::Error::other)?;

        self.tail = tail;
        self.unsynced = None;
        self.synced_end = self.end();
        self.on_segments_changed();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        if let Some(sync) = self.begin_sync()? {
            self.complete_sync(sync.run()?);
        }
        Ok(())
    }

    fn trim(&mut self, start: LogPosition) -> io::Result<()> {
        if start.offset == self.end() && start.offset > self.last_start.offset {
            // On a full disk, the earlier segments must go first to make room for a new one.
            self.trim(self.last_start)?;
            self.begin_segment(self.tail.history.clone(), self.last_number + 1)?;
        }

        let first = self.segment_of(start.offset).number;
        if first > self.first_number() {
            self.set_range(first, self.last_number)?;
            self.finished.retain(|segment| segment.number >= first);
            self.on_segments_changed();
        }
        self.delete_excluded_segments()
    }

    fn reset(&mut self, start: LogPosition) -> io::Result<()> {
        let history = self.next_history.take().filter(|history| history.end() == start);
        let history = history.unwrap_or_else(|| LogHistory::before(start));
        self.begin_segment(history, self.last_number + 1)?;
        self.delete_excluded_segments().map_err(io::Error::other)
    }
}
