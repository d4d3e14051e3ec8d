//! The log of a replica: segments of checksummed records. Only its newest entries are in memory.
//!
//! # Crash rules
//! 1. A segment is synced before the next one begins, so only the last segment can be torn.
//! 2. A new segment is durable before the [range](files) includes it, and a segment is deleted only
//!    after a durable range has excluded it.
//! 3. The first sync of a segment includes the directory.
//! 4. Removed bytes are synced away before the next append, or a power failure could bring them
//!    back between the new entries.
//! 5. A summary describes synced bytes, and is durably removed before any of them change.
//! 6. The [watermark](crate::watermarks) is durably lowered before any entry below it is cut.
//!
//! A file is open only during a read, or while it has unsynced bytes. [`recovery`] opens a log,
//! [`mending`] fills its [`holes`], and [`trimming`] chooses its [`segments`]. A [`checkpoint`] may
//! lie beside it. The [`journal`] may stand in for the last bytes of a segment. Only [`removal`]
//! destroys entries.

mod checkpoint;
mod checkpoint_slot;
mod files;
mod holes;
mod journal;
mod kept;
mod losses;
mod mending;
mod read;
mod records;
mod recovery;
mod removal;
mod salvage;
mod scan;
mod segments;
mod sync;
mod trimming;

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_broker::replicas::{LogEntry, LogPosition, ReplicaLog};
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_storage::vfs::OpenMode;
use quorate_types::{LeaderEpoch, Offset};

pub(crate) use self::checkpoint::{
    BlockWriter, Bookmark, Checkpoint, CheckpointFile, CheckpointFiles, Draft,
};
use self::checkpoint_slot::CheckpointSlot;
pub use self::files::is_log_file;
pub(crate) use self::files::{LogFile, LogFiles, NO_PARTITION, parse_stray};
use self::holes::Holes;
pub(crate) use self::journal::{Appended, Journal, JournalFile, parse_journal_name};
pub(crate) use self::mending::Supply;
use self::read::Place;
pub(crate) use self::read::SegmentRead;
use self::records::ENTRY_OVERHEAD;
use self::recovery::Rest;
pub(crate) use self::removal::Proof;
use self::scan::{Scan, Segment};
use self::segments::Segments;
use self::sync::UnsyncedFile;
pub(crate) use self::sync::{FinishedSync, LogSync};
pub(crate) use self::trimming::SegmentLimits;
use crate::history::LogHistory;
use crate::io_errors::{Refusal, fails_directory, lacks_descriptor};
use crate::requests::{MAX_ENTRY_BYTES, StoreError};
use crate::watermarks::{MAX_EPOCHS, WatermarkSlot};
use crate::writers::time_of_write;

const MAX_SEGMENT_BYTES: u64 = 64 << 20;

/// A shorter last segment is scanned faster than its summary is written.
const MIN_SUMMARIZED_BYTES: u64 = 128 << 10;

/// Measurements read these values without a lock on the log.
#[derive(Debug, Default)]
pub(crate) struct LogSizes {
    /// The bytes of all segments.
    pub segments: AtomicU64,
    /// Those of them that may be only in memory.
    pub unsynced: AtomicU64,
    /// The bytes that were cut and are kept, or wait to be mended.
    pub other: AtomicU64,
    /// The bytes of the checkpoint, of unfinished ones, and of the state's own files.
    pub checkpoint: AtomicU64,
    pub drafts: AtomicU64,
    pub scratch: AtomicU64,
    /// How large the next checkpoint may become.
    pub reserve: AtomicU64,
    /// A measurement sets this if the directory needs the room of the kept files.
    pub must_free_room: AtomicBool,
    /// Whether the log has been in sync since its last crash, and has neither damage nor a loss.
    pub is_whole: AtomicBool,
}

impl LogSizes {
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segments.load(Ordering::Relaxed)
    }
}

/// The log of one replica of a store. Each entry has one offset.
#[derive(Debug)]
pub struct SegmentLog {
    pub(crate) files: LogFiles,
    pub(crate) watermark: WatermarkSlot,
    pub(crate) segments: Segments,
    rest: Option<Rest>,
    pub(crate) holes: Holes,
    sizes: Arc<LogSizes>,
    limits: SegmentLimits,
    cut_count: u64,
    pub(crate) checkpoint: CheckpointSlot,
    /// Whether the last read, append or sync has failed because the process lacks a descriptor.
    lacks_descriptor: Cell<bool>,

    journal: Option<Arc<Journal>>,
    /// The tail, while its own file may lack some of its bytes.
    unsynced: Option<Arc<UnsyncedFile>>,
    /// The last entries of the tail. They stay until they are synced and committed, because the
    /// file may not have them yet, and the followers are about to fetch them.
    recent: VecDeque<LogEntry>,
    appended_bytes: usize,
    synced_end: Offset,
    has_unsynced_names: bool,
    closed_end: Option<Offset>,

    /// The offsets and positions at which the last reads have ended. A follower continues there.
    read_ends: Cell<[Option<Place>; 4]>,
    /// The history that the next reset begins with, if it fits.
    next_history: Option<LogHistory>,
}

impl SegmentLog {
    /// Lets the log use a journal, which may still have bytes of the partition's previous log.
    pub(crate) fn use_journal(&mut self, journal: Arc<Journal>) -> io::Result<()> {
        self.journal.insert(journal).cancel(self.files.partition, (0, 0))
    }

    pub(crate) fn history(&self) -> &LogHistory {
        &self.segments.tail.history
    }

    /// The bytes of all appends of this process, whatever has been trimmed since.
    pub(crate) fn appended_bytes(&self) -> usize {
        self.appended_bytes
    }

    pub(crate) fn sizes(&self) -> &Arc<LogSizes> {
        &self.sizes
    }

    /// Remembers whether an operation has lacked a descriptor, which its error code cannot say.
    pub(crate) fn note_result<T>(&self, result: io::Result<T>) -> io::Result<T> {
        self.lacks_descriptor.set(result.as_ref().is_err_and(lacks_descriptor));
        result
    }

    /// The error for a caller whose request the files have refused.
    pub(crate) fn refusal_or(&self, other: StoreError) -> StoreError {
        if self.lacks_descriptor.get() { StoreError::TooManyOpenFiles } else { other }
    }

    pub(crate) fn set_next_history(&mut self, history: LogHistory) {
        self.next_history = Some(history);
    }

    /// How far an election may rely on this log.
    pub(crate) fn trust(&self) -> LogTrust {
        match &self.rest {
            Some(rest) if rest.is_mendable => LogTrust::Mending,
            Some(_) => LogTrust::Suspect,
            None => self.watermark.get().trust,
        }
    }

    /// The watermark, if the readable entries end before it.
    pub(crate) fn lost_until(&self) -> Option<Offset> {
        Some(self.watermark.end().offset).filter(|end| *end > self.end())
    }

    /// The end of the readable entries that the watermark shows to be committed.
    pub(crate) fn stored_high_watermark(&self) -> Offset {
        let committed = &self.watermark.get().committed;
        match committed.agrees_with(&self.history().epochs) {
            Some(true) => committed.end().offset.min(self.end()),
            Some(false) | None => Offset::ZERO,
        }
    }

    /// Raises the watermark, which the next flush stores.
    pub(crate) fn store_high_watermark(&mut self, high_watermark: Offset) {
        let end = high_watermark.min(self.synced_end);
        self.forget_entries_before(end);
        let first_segment = self.segments.first().number;
        let stored = self.watermark.get();
        let has_grown = end > stored.committed.end().offset;
        if self.rest.is_none() && (has_grown || first_segment != stored.first_segment) {
            self.watermark.update(|watermark| {
                watermark.first_segment = first_segment;
                if has_grown {
                    watermark.committed = self.segments.tail.history.epochs.up_to(end, MAX_EPOCHS);
                }
            });
        }
    }

    fn forget_entries_before(&mut self, end: Offset) {
        debug_assert!(end <= self.synced_end, "an entry is neither in memory nor in its file");
        while self.recent.pop_front_if(|entry| entry.end <= end).is_some() {}
        if self.recent.is_empty() {
            self.recent = VecDeque::new();
        }
    }

    /// The first entry that this process has appended and not synced, if there is one.
    pub(crate) fn droppable_from(&self) -> Option<Offset> {
        Some(self.recent.front()?.offset.max(self.synced_end)).filter(|from| *from < self.end())
    }

    /// Whether a read from this offset needs no file.
    pub(crate) fn has_in_memory(&self, from: Offset) -> bool {
        from >= self.first_in_memory()
    }

    fn first_in_memory(&self) -> Offset {
        self.recent.front().map_or(self.end(), |first| first.offset)
    }

    /// Rule 6.
    fn lower_watermark(&mut self, end: Offset) -> io::Result<()> {
        self.files.note_loss(end.max(self.start().offset), self.watermark.end());
        let committed = self.history().epochs.up_to(end, MAX_EPOCHS);
        self.watermark.update_durably(|watermark| watermark.committed = committed)
    }

    /// The files, which the log and its running sync change no more.
    pub(crate) fn abandon_files(&self) -> LogFiles {
        self.unsynced.iter().for_each(|file| file.abandon());
        self.files.clone()
    }

    /// The history of the entries before the start.
    pub(crate) fn read_first_history(&self) -> io::Result<LogHistory> {
        let first = self.segments.first();
        if first.start.offset == Offset::ZERO {
            return Ok(LogHistory::default());
        }
        self.read_history_before(first).map_err(|error| self.holes.note(first.number, error))
    }

    fn read_history_before(&self, segment: Segment) -> io::Result<LogHistory> {
        self.files.read(segment.number, |reader| {
            reader.read_header()?;
            reader.read_history(segment.start)
        })
    }

    /// The job that makes the current entries durable, unless they are.
    pub(crate) fn begin_sync(&mut self) -> Option<LogSync> {
        if self.synced_end == self.end() || self.rest.is_some() {
            return None;
        }
        Some(self.new_sync())
    }

    fn new_sync(&mut self) -> LogSync {
        LogSync {
            file: self.unsynced_tail(),
            end: self.end(),
            directory: self.has_unsynced_names.then(|| self.files.directory.clone()),
            // The names are also unsynced after a crash, when the file may have unsynced bytes.
            journal: self.journal.clone().filter(|_| !self.has_unsynced_names),
        }
    }

    /// Lets the tail's own file hold the entries that only the journal has.
    pub(crate) fn sync_journaled(&self) -> io::Result<()> {
        self.unsynced.as_ref().map_or(Ok(()), |file| file.sync_journaled())
    }

    /// Writes the appended entries to their file, without a sync.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn flush(&self) -> io::Result<()> {
        self.unsynced.as_ref().map_or(Ok(()), |file| file.write(u64::MAX))
    }

    pub(crate) fn complete_sync(&mut self, FinishedSync { sync, is_in_journal }: FinishedSync) {
        // A truncation replaces the file. The offsets of an earlier sync may name other entries
        // now.
        if !self.unsynced.as_ref().is_some_and(|file| Arc::ptr_eq(file, &sync.file)) {
            return;
        }

        debug_assert!(sync.end <= self.end(), "a sync counts across a truncation");
        self.synced_end = self.synced_end.max(sync.end);
        self.has_unsynced_names &= sync.directory.is_none();
        if self.synced_end == self.end() {
            self.sizes.unsynced.store(0, Ordering::Relaxed);
            self.unsynced.take_if(|_| !is_in_journal);
        }
    }

    /// Saves the next start the scan of the last segment. The summary is not synced, because a
    /// start without it is only slower.
    pub(crate) fn write_summary(&mut self) -> io::Result<()> {
        if self.segments.tail.bytes < MIN_SUMMARIZED_BYTES || self.rest.is_some() {
            return Ok(());
        }
        self.sync()?;
        let seed = self.files.checksum_seed(self.segments.tail.number + 1);
        let summary = self.segments.tail.next_header().encode(self.history(), seed);
        let _ = self.files.create(LogFile::Summary, &summary);
        Ok(())
    }

    /// Rule 5.
    fn remove_summary(&mut self) -> io::Result<()> {
        if self.files.existing.contains(&LogFile::Summary) {
            self.files.remove(LogFile::Summary)?;
        }
        self.files.sync_directory()
    }

    fn on_segments_changed(&mut self) {
        let finished: u64 = self.segments.finished.iter().map(|segment| segment.bytes).sum();
        self.sizes.segments.store(finished + self.segments.tail.bytes, Ordering::Relaxed);
        self.read_ends.take();
        self.holes.retain(self.segments.numbers());
    }

    fn unsynced_tail(&mut self) -> Arc<UnsyncedFile> {
        assert!(self.rest.is_none(), "a log changes while it is only a prefix");
        let name = LogFile::Segment(self.segments.tail.number);
        self.has_unsynced_names |= self.files.existing.insert(name);
        let Scan { number, bytes, .. } = self.segments.tail;
        let new =
            || UnsyncedFile::new(self.files.vfs.clone(), self.files.path(name), number, bytes);
        self.unsynced.get_or_insert_with(|| Arc::new(new())).clone()
    }

    /// Renames the range. The caller syncs the directory.
    fn set_range(&mut self, first: u64, last: u64) -> io::Result<()> {
        assert!(
            (self.segments.first().number..=last).contains(&first),
            "a range has a deleted segment"
        );
        let current = LogFile::Range(self.segments.first().number, self.segments.tail.number);
        assert!(self.rest.is_none(), "a log changes while it is only a prefix");
        self.has_unsynced_names = true;
        self.files.rename(current, LogFile::Range(first, last))
    }

    fn create_range(&mut self) -> io::Result<()> {
        let range = LogFile::Range(self.segments.first().number, self.segments.tail.number);
        if !self.files.existing.contains(&range) {
            // Without a range, a segment after the first one would show that the range was lost.
            self.files.open(LogFile::Segment(0), OpenMode::Write)?;
            self.files.existing.insert(LogFile::Segment(0));
            self.files.sync_directory()?;
            self.files.create(range, &[])?;
            self.files.sync_directory()?;
        }
        Ok(())
    }

    /// Rules 1 and 2. Creates the next segment, and makes `first` the first one.
    fn begin_segment(&mut self, history: LogHistory, first: u64) -> io::Result<()> {
        self.sync()?;
        self.create_range()?;

        assert_eq!(self.synced_end, self.end(), "a segment begins after an unsynced one");
        let (next, bytes) = self.segments.tail.encode_next(&self.files, history, |_| None);
        self.files.create_durably(LogFile::Segment(next.number), &bytes)?;
        self.files.sync_directory()?;
        self.set_range(first, next.number)?;

        let previous = std::mem::replace(&mut self.segments.tail, next);
        self.segments.finished.push_back(previous.segment());
        self.segments.finished.retain(|segment| segment.number >= first);
        self.synced_end = self.end();
        self.on_segments_changed();
        Ok(())
    }

    pub(crate) fn delete_excluded_segments(&mut self, proof: Proof) -> io::Result<()> {
        // No flush must write to the segment while a mended header moves it to a new file.
        // A trim must work on a full disk, but a failed sync has cut the file.
        if self.segments.finished.is_empty()
            && let Err(error) = self.sync_journaled()
            && fails_directory(&error)
        {
            return Err(error);
        }

        // The first copy shares the sync of the directory. The second one is for a full disk.
        self.files.mirror_first_header(self.segments.first().number)?;
        self.remove_excluded_segments(Some(proof))?;
        self.files.mirror_first_header(self.segments.first().number)
    }

    fn excluded_segments(&self) -> Vec<u64> {
        let mut excluded = self.files.segment_numbers();
        excluded.retain(|number| !self.segments.numbers().contains(number));
        excluded
    }

    /// Rule 2. Makes the range durable, and deletes or keeps the segments outside it.
    fn remove_excluded_segments(&mut self, proof: Option<Proof>) -> io::Result<()> {
        let excluded = self.excluded_segments();
        if !excluded.is_empty() {
            self.files.sync_directory()?;
        }
        excluded
            .into_iter()
            .try_for_each(|it| self.files.delete_or_keep(LogFile::Segment(it), proof))
    }
}

impl ReplicaLog for SegmentLog {
    fn start(&self) -> LogPosition {
        self.segments.first().start
    }

    fn end(&self) -> Offset {
        self.history().end().offset
    }

    fn synced_end(&self) -> Option<Offset> {
        Some(self.synced_end)
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.history().epochs.epoch_at(offset)
    }

    /// Damage ends the result early, or is a temporary error, because the log is then mended.
    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        if let Some(first) = self.recent.front().filter(|first| first.offset <= from) {
            let mut bytes = 0;
            let entries =
                self.recent.iter().skip((from - first.offset) as usize).take_while(|entry| {
                    let is_wanted = bytes < max_bytes.max(1);
                    bytes += ENTRY_OVERHEAD + entry.data.len();
                    is_wanted
                });
            return Ok(entries.cloned().collect());
        }

        let segment = self.segments.containing(from);
        let mut entries = Vec::new();
        let result = self.read_segment(from, max_bytes, &mut entries);
        match self.note_result(result).map_err(|error| self.holes.note(segment.number, error)) {
            Err(error) if entries.is_empty() => Err(error),
            _ => Ok(entries),
        }
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        let is_storable = |entry: &LogEntry| {
            entry.end == entry.offset + 1 && entry.data.len() <= 2 * MAX_ENTRY_BYTES
        };
        if !entries.iter().all(is_storable) {
            return Err(Refusal::InvalidEntry.into());
        }
        if self.is_segment_full(entries.first().and_then(|first| time_of_write(&first.data))) {
            let begun = self.begin_segment(self.history().clone(), self.segments.first().number);
            self.note_result(begun)?;
        }

        let (bytes, header_bytes) = self.segments.tail.encode(&self.files, entries);
        self.sizes.unsynced.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.sizes.segments.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.appended_bytes = self.appended_bytes.wrapping_add(bytes.len());
        self.unsynced_tail().append(bytes.into());

        self.segments.tail.bytes += header_bytes;
        entries.iter().for_each(|entry| self.segments.tail.add(entry));
        self.recent.extend(entries.iter().cloned());
        Ok(())
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        // The cut syncs what stays, so entries that have found no room need not be written first.
        if self.droppable_from() != Some(end) {
            self.sync()?;
        }
        self.sync_journaled()?;

        // The scan also restores the writers' earlier ids.
        let segment = self.segments.containing(end);
        let scan = Scan::new(&self.files, segment.number).and_then(|mut scan| {
            let bad = scan.read_until(&mut self.files, Some(end))?;
            bad.map_or(Ok(scan), |bad| Err(bad.error))
        });
        let tail = scan.map_err(|error| self.holes.note(segment.number, error))?;

        let proof = Proof::uncommitted(self, &tail.history.epochs);
        let for_cut = proof.map_or_else(|| self.keep_bytes(&tail, LogPosition::default()), Ok)?;
        if end < self.watermark.end().offset {
            self.lower_watermark(end)?;
        }
        self.remove_summary()?;

        // The log changes from here on, so no error is temporary. Rule 4.
        self.unsynced.take().inspect(|file| file.abandon());
        self.recent.clear();
        let mut change = || {
            if let Some(journal) = &self.journal {
                journal.cancel(self.files.partition, (segment.number, tail.bytes))?;
            }
            if segment.number < self.segments.tail.number {
                self.set_range(self.segments.first().number, segment.number)?;
            }
            self.segments.end_with(tail.clone());
            self.remove_excluded_segments(proof)?;
            self.files.truncate(segment.number, tail.bytes, for_cut)
        };
        change().map_err(io::Error::other)?;

        self.synced_end = self.end();
        self.sizes.unsynced.store(0, Ordering::Relaxed);
        self.holes.search_again();
        self.on_segments_changed();
        self.measure_other_files().map_err(io::Error::other)
    }

    fn sync(&mut self) -> io::Result<()> {
        if let Some(sync) =
            self.begin_sync().or_else(|| self.unsynced.is_some().then(|| self.new_sync()))
        {
            self.complete_sync(sync.run()?);
        }
        self.forget_entries_before(self.synced_end);
        Ok(())
    }

    fn trim(&mut self, start: LogPosition) -> io::Result<()> {
        if start.offset == self.end() && start.offset > self.segments.tail.start.offset {
            // On a full disk, the earlier segments must go first to make room for a new one.
            self.trim(self.segments.tail.start)?;
            self.begin_segment(self.history().clone(), self.segments.tail.number + 1)?;
        }

        let first = self.segments.containing(start.offset).number;
        if first > self.segments.first().number {
            self.mend_header(first)?;
            self.set_range(first, self.segments.tail.number)?;
            self.segments.finished.retain(|segment| segment.number >= first);
            self.on_segments_changed();
        }
        self.delete_excluded_segments(Proof::TRIMMED)
    }

    fn reset(&mut self, start: LogPosition) -> io::Result<()> {
        let history = self.next_history.take().filter(|history| history.end() == start);
        let history = history.unwrap_or_else(|| LogHistory::before(start));

        // Usually the leader has only trimmed the entries that this log drops.
        let proof = Proof::contained(&history.epochs, self.history().end())
            .or(Proof::uncommitted(self, &history.epochs));
        if proof.is_none() {
            self.note_kept_files(LogPosition::default());
        }
        if !history.epochs.contains(self.watermark.end()) {
            self.lower_watermark(Offset::ZERO)?;
        }
        self.begin_segment(history, self.segments.tail.number + 1)?;
        let removed = self.remove_excluded_segments(proof);
        removed.and_then(|()| self.measure_other_files()).map_err(io::Error::other)?;

        // The reset is done, and the next start makes the copy if this attempt fails.
        let copied = self.files.mirror_first_header(self.segments.tail.number);
        let _ = copied.and_then(|()| self.files.sync_directory());
        Ok(())
    }
}
