//! Lets one sync serve the appends of many logs in a directory.
//!
//! The new bytes of their segments go to a file of the journal, and otherwise stay in memory.
//! Within seconds, a *flush* writes and syncs each segment, and the last one deletes that file.
//! After a crash, the *replay* does the same before any log is opened.
//!
//! 1. **Nothing above the log can tell.** A sync still means that the bytes survive a power
//!    failure, and a read finds them in the memory. A log syncs its own file before any other
//!    change.
//! 2. **A replay brings back nothing that was removed.** It creates only a segment that its log has
//!    lost, and a truncation or a new log of the partition durably cancels the old fragments first.
//!    Mending needs no such step, because it restores the very same bytes.
//! 3. **A flush does not trust the page cache.** It opens, writes and syncs a segment in one step,
//!    so the system reports a failed write to it.
//! 4. **Damage costs only the fragments of one [page](pages).** Their logs then end before their
//!    watermarks, and are mended like any other log. The file is kept as `journal-N.cut.stray`
//!    until all logs of the directory are in sync, and have lost nothing.
//! 5. **The journal is only an option.** If it is full, or the disk nearly is, or a flush hangs,
//!    the logs sync their own files. All that a replay must write fits into the broker's ballast.
//! 6. **A clean stop leaves no file,** and releases without a journal refuse a directory with one.
//!    So a file that is found after such a stop comes from an older copy, and is quarantined.

mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use quorate_broker::replicas::ReplicaDirectory;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{OpenMode, Vfs, VfsFile};
use quorate_types::DiskSpace;

use self::pages::{CANCELLED, PageWriter, Target};
use super::files::{LogFile, LogFiles, sync_directory};
use super::sync::{FinishedSync, LogSync, UnsyncedFile};
use crate::io_errors::{catch_damage, classify, is_damage, is_refusal};
use crate::unreadable::{quarantine, read_readable};
use crate::watermarks::Watermarks;

const PREFIX: &str = "journal-";

/// Rule 5. One file is being filled, one is being flushed, and a third one may hang.
const MAX_FILES: usize = 3;
const MAX_FILE_BYTES: u64 = 16 << 20;

/// A replay syncs each segment, and each may need a further block of the disk.
const MAX_LOGS_PER_FILE: u64 = 1024;
const BLOCK_BYTES: u64 = 4096;

/// The number in the name of a journal's file.
pub(crate) fn parse_journal_name(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX)?.parse().ok().filter(|number| name == format!("{PREFIX}{number}"))
}

/// Consecutive bytes of a segment, and their position.
type Run = (u64, Vec<u8>);

/// The segment and the position at which a fragment ends, and its place in the journal's file.
type Fragment = ((u64, u64), u64);

/// The journal of one directory.
#[derive(Debug)]
pub(crate) struct Journal {
    vfs: Arc<dyn Vfs>,
    pub directory: ReplicaDirectory,
    /// So many syncs of the node must be under way, or they would gain nothing from sharing one.
    pub min_syncs: usize,
    /// The size of a file, which is 0 while the journal must not be used.
    limit: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    files: BTreeMap<u64, Arc<JournalFile>>,
    next_number: u64,
    is_closed: bool,
}

#[derive(Debug)]
pub(crate) struct JournalFile {
    number: u64,
    path: PathBuf,
    /// Nobody waits for the disk with this lock.
    contents: Mutex<Contents>,
    writer: Mutex<Writer>,
}

#[derive(Debug, Default)]
struct Contents {
    /// About the size of the file, once all that was admitted is written.
    bytes: u64,
    /// Each log, with its latest segment until that is flushed. Earlier ones were synced
    /// themselves.
    logs: BTreeMap<PartitionId, Option<Arc<UnsyncedFile>>>,
    flushed_count: usize,
    is_full: bool,
}

#[derive(Debug, Default)]
struct Writer {
    file: Option<Arc<dyn VfsFile>>,
    bytes: u64,
    fragments: BTreeMap<PartitionId, Vec<Fragment>>,
    is_sealed: bool,
    /// The process must not delete the file any more.
    is_closed: bool,
}

impl Journal {
    /// Replays and deletes the files of an earlier process.
    pub(crate) fn open(
        vfs: Arc<dyn Vfs>,
        watermarks: &Watermarks,
        min_syncs: usize,
    ) -> io::Result<Journal> {
        // The generation is higher at each start, so no stale block of a deleted file has valid
        // checksums.
        let next_number = watermarks.generation() << 24;
        let state = State { files: BTreeMap::new(), next_number, is_closed: false };
        let (directory, limit) = (watermarks.directory.clone(), AtomicU64::new(0));
        let journal = Journal { vfs, directory, min_syncs, limit, state: state.into() };
        journal.replay(watermarks)?;
        Ok(journal)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.path().join(format!("{PREFIX}{number}"))
    }

    /// Nodes that share a disk have files with the same numbers.
    fn seed(&self, number: u64) -> u32 {
        crc32c::crc32c_append(
            crc32c::crc32c(self.directory.id().0.as_bytes()),
            &number.to_be_bytes(),
        )
    }

    /// One file after the other, so that each frees the room for the next one's bytes.
    fn replay(&self, watermarks: &Watermarks) -> io::Result<()> {
        let names = self.vfs.list(self.directory.path())?;
        let numbers =
            BTreeSet::from_iter(names.iter().filter_map(|it| parse_journal_name(&it.name)));
        if numbers.is_empty() {
            return Ok(());
        }
        let existing = BTreeSet::from_iter(names.iter().filter_map(|it| LogFile::parse(&it.name)));
        let is_in_log = |partition, segment| {
            let ranges = (partition, LogFile::Range(0, 0))..(partition, LogFile::Header(0));
            existing.contains(&(partition, LogFile::Segment(segment)))
                || match existing.range(ranges).next() {
                    Some(&(_, LogFile::Range(first, last))) => (first..=last).contains(&segment),
                    _ => segment == 0 && watermarks.has_commits(partition),
                }
        };

        for number in numbers {
            if self.directory.was_closed_cleanly() {
                self.quarantine(number, "is older than the last clean stop")?;
                continue;
            }
            let file = read_readable(&*self.vfs, &self.path(number), 0..u64::MAX)?;
            let (segments, has_bad_pages) = self.decode(number, &file.bytes);
            for ((partition, segment), runs) in segments {
                if is_in_log(partition, segment) {
                    let mut files =
                        LogFiles::new(self.vfs.clone(), self.directory.path(), partition);
                    if let Err(damage) = catch_damage(write_runs(&mut files, segment, &runs))? {
                        tracing::warn!("{damage}; the log lacks its bytes from the journal");
                    }
                }
            }

            // The name of a new segment must be durable first. A truncation of this process cancels
            // nothing in the file, so it must not come back.
            sync_directory(&*self.vfs, self.directory.path())?;
            match file.has_lost_blocks {
                true => self.quarantine(number, "has unreadable blocks")?,
                false if has_bad_pages => self.keep(number)?,
                false => self.delete(number)?,
            }
        }
        Ok(())
    }

    fn quarantine(&self, number: u64, cause: &str) -> io::Result<()> {
        quarantine(&*self.vfs, &self.path(number), cause)?;
        sync_directory(&*self.vfs, self.directory.path())
    }

    fn keep(&self, number: u64) -> io::Result<()> {
        let path = self.path(number);
        let renamed = self.vfs.rename(&path, &path.with_extension("cut.stray"));
        renamed.map_err(|error| classify(&path, error))?;
        sync_directory(&*self.vfs, self.directory.path())
    }

    /// The bytes that a file has for each segment, and whether it has bad pages.
    fn decode(&self, number: u64, bytes: &[u8]) -> (BTreeMap<(PartitionId, u64), Vec<Run>>, bool) {
        let mut segments = BTreeMap::<_, Vec<Run>>::new();
        let bad_pages = pages::read(self.seed(number), bytes, |to, data| {
            let runs = segments.entry((to.partition, to.segment)).or_default();
            match runs.last_mut().filter(|(start, run)| start + run.len() as u64 == to.position) {
                Some((_, run)) => run.extend_from_slice(data),
                None => runs.push((to.position, data.into())),
            }
        });
        if let Some(first) = bad_pages.first() {
            tracing::warn!(
                "{} has {} torn or damaged pages from page {first} on; a log that lacks committed \
                 entries is mended from the other replicas",
                self.path(number).display(),
                bad_pages.len()
            );
        }
        (segments, !bad_pages.is_empty())
    }

    fn delete(&self, number: u64) -> io::Result<()> {
        let path = self.path(number);
        match self.vfs.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(classify(&path, error)),
            _ => sync_directory(&*self.vfs, self.directory.path()),
        }
    }

    /// Rule 5. Takes a measurement of the directory.
    pub(crate) fn on_measured(&self, space: Option<DiskSpace>) {
        let limit = space.map_or(MAX_FILE_BYTES, |space| {
            let min_bytes = space.min_available_bytes();
            if space.available_bytes < 2 * min_bytes {
                0
            } else {
                MAX_FILE_BYTES.min(min_bytes / 64)
            }
        });
        self.limit.store(limit, Relaxed);
    }

    /// The size of the files, which is also about what the segments still lack.
    pub(crate) fn bytes(&self) -> u64 {
        self.files().iter().map(|file| file.contents.lock().bytes).sum()
    }

    fn files(&self) -> Vec<Arc<JournalFile>> {
        self.state.lock().files.values().cloned().collect()
    }

    /// A file to fill, if the journal may have another one. It is created by its first append.
    pub(crate) fn begin_file(&self) -> Option<Arc<JournalFile>> {
        let mut state = self.state.lock();
        if state.is_closed || state.files.len() >= MAX_FILES || self.limit.load(Relaxed) == 0 {
            return None;
        }
        let number = state.next_number;
        state.next_number += 1;
        let (contents, writer) = Default::default();
        let file = Arc::new(JournalFile { number, path: self.path(number), contents, writer });
        state.files.insert(number, file.clone());
        Some(file)
    }

    /// Returns whether the file has room for a sync, which must then be [appended](Self::append).
    pub(crate) fn admit(&self, file: &JournalFile, partition: PartitionId, sync: &LogSync) -> bool {
        let (limit, contents) = (self.limit.load(Relaxed), &mut *file.contents.lock());
        let max_logs = MAX_LOGS_PER_FILE.min(limit / BLOCK_BYTES).max(1) as usize;

        // Only the flush of a log deletes a file, so each file takes its first log.
        contents.is_full |= contents.bytes >= limit.max(1);
        if contents.is_full
            || (contents.logs.len() >= max_logs && !contents.logs.contains_key(&partition))
        {
            return false;
        }

        contents.bytes += 64 + sync.unwritten_bytes() as u64;
        contents.logs.insert(partition, Some(sync.file.clone()));
        contents.is_full = contents.bytes >= limit;
        true
    }

    /// Makes the new bytes of the logs durable. Returns the syncs that are finished, and those that
    /// must sync their own files after all.
    pub(crate) fn append(
        &self,
        file: &JournalFile,
        mut syncs: Vec<(PartitionId, LogSync)>,
    ) -> Appended {
        let writer = &mut *file.writer.lock();
        let is_flushing = file.contents.lock().flushed_count > 0;
        assert!(writer.is_sealed || !is_flushing, "a flush would miss the appended bytes");
        let bytes =
            Vec::with_capacity(syncs.iter().map(|(_, sync)| 128 + sync.unwritten_bytes()).sum());
        let mut pages = PageWriter { seed: self.seed(file.number), start: writer.bytes, bytes };

        // A truncation abandons its segment before it waits for this lock to cancel.
        let mut ends = Vec::with_capacity(syncs.len());
        let refused = syncs.extract_if(.., |(partition, sync)| {
            let Some(chunks) = sync.file.new_chunks().filter(|_| !writer.is_sealed) else {
                return true;
            };
            let (partition, segment) = (*partition, sync.file.number);
            let fragments = writer.fragments.entry(partition).or_default();
            for (position, chunk) in &chunks {
                let to = Target { partition, segment, position: *position };
                pages.put(to, chunk, |place, end| fragments.push(((segment, end), place)));
            }
            ends.push(chunks.last().map_or(0, |(position, chunk)| position + chunk.len() as u64));
            false
        });
        let mut refused = Vec::from_iter(refused);

        if let Err(error) = self.write(file, writer, &pages.bytes) {
            if !is_refusal(&error) {
                self.directory.fail(error);
            }
            (writer.is_sealed, file.contents.lock().is_full) = (true, true);
            refused.append(&mut syncs);
        }
        let finished =
            syncs.into_iter().zip(ends).map(|((id, sync), end)| (id, sync.finish_in_journal(end)));
        Appended { finished: finished.collect(), refused }
    }

    fn write(&self, file: &JournalFile, writer: &mut Writer, bytes: &[u8]) -> io::Result<()> {
        let failure = |error| classify(&file.path, io::Error::other(error));
        if bytes.is_empty() {
            return Ok(());
        }
        let opened = match &writer.file {
            Some(opened) => opened,
            None => {
                let created = self.vfs.open(&file.path, OpenMode::Truncate);
                let created = created.map_err(|error| classify(&file.path, error))?;
                sync_directory(&*self.vfs, self.directory.path())?;
                writer.file.insert(created)
            }
        };

        // Bytes that no cancellation knows of must not stay, and neither must those of a failed
        // sync, which the page cache would show to the next process.
        let written =
            opened.write_at(writer.bytes, bytes).map_err(|error| classify(&file.path, error));
        if let Err(error) = written.and_then(|()| opened.sync().map_err(failure)) {
            opened.truncate(writer.bytes).and_then(|()| opened.sync()).map_err(failure)?;
            return Err(error);
        }
        writer.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Rule 2. Cancels the fragments of a log that end after this position of this segment. What
    /// stays of them must be synced in the segment.
    pub(super) fn cancel(&self, partition: PartitionId, after: (u64, u64)) -> io::Result<()> {
        for file in self.files() {
            if !file.contents.lock().logs.contains_key(&partition) {
                continue;
            }
            let Writer { file: Some(opened), bytes, fragments, .. } = &mut *file.writer.lock()
            else {
                continue;
            };

            let fragments = fragments.entry(partition).or_default();
            let outdated = fragments.iter().filter(|(end, place)| *end > after && place < bytes);
            if outdated.clone().next().is_some() {
                let mut places = outdated.map(|(_, place)| *place);
                let written = places.try_for_each(|place| opened.write_at(place, &[CANCELLED]));
                written
                    .and_then(|()| opened.sync())
                    .map_err(|error| classify(&file.path, io::Error::other(error)))?;
                fragments.retain(|(end, _)| *end <= after);
            }
        }
        Ok(())
    }

    /// Rule 3. Syncs one log's segment, and deletes the file if that was its last one. Nothing may
    /// be appended to the file any more.
    ///
    /// A damaged segment counts as flushed, because its replica fails with the error.
    pub(crate) fn flush(&self, file: &JournalFile, partition: PartitionId) -> io::Result<()> {
        let segment = file.contents.lock().logs.get(&partition).cloned().flatten();
        let synced = segment.map_or(Ok(()), |segment| segment.sync_journaled());
        if synced.as_ref().is_err_and(|error| !is_damage(error)) {
            return synced;
        }

        let mut contents = file.contents.lock();
        let flushed = contents.logs.get_mut(&partition).and_then(Option::take);
        contents.flushed_count += usize::from(flushed.is_some());
        if contents.flushed_count < contents.logs.len() {
            return synced;
        }
        assert!(contents.logs.values().all(Option::is_none), "a journal goes before its flush");
        drop(contents);

        // The file stays known until its deletion is durable, so a cancellation cannot miss it.
        let mut writer = file.writer.lock();
        if !writer.is_closed {
            self.delete(file.number)?;
            (writer.is_closed, writer.file) = (true, None);
            self.state.lock().files.remove(&file.number);
        }
        synced
    }

    /// Rule 6. Flushes everything, and begins no further file.
    pub(crate) fn empty(&self) -> io::Result<()> {
        self.state.lock().is_closed = true;
        for file in self.files() {
            file.writer.lock().is_sealed = true;
            file.contents.lock().is_full = true;
            for partition in file.partitions() {
                self.flush(&file, partition)?;
            }
        }
        Ok(())
    }

    /// Waits for a running append. The files stay as they are, for the next process.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        for file in self.files() {
            let mut writer = file.writer.lock();
            (writer.is_sealed, writer.is_closed) = (true, true);
        }
    }
}

fn write_runs(files: &mut LogFiles, segment: u64, runs: &[Run]) -> io::Result<()> {
    let name = LogFile::Segment(segment);
    let file = files.open(name, OpenMode::Write)?;
    if runs.iter().try_for_each(|(position, run)| file.write_at(*position, run)).is_ok() {
        return file.sync().map_err(|error| files.failure(name, error));
    }

    // A write into a block that cannot be read fails, and the segment then needs a new file.
    runs.iter().try_for_each(|(position, run)| files.overwrite(segment, *position, run))
}

/// The result of [`Journal::append`].
#[derive(Debug)]
pub(crate) struct Appended {
    pub finished: Vec<(PartitionId, FinishedSync)>,
    pub refused: Vec<(PartitionId, LogSync)>,
}

impl JournalFile {
    pub(crate) fn is_full(&self) -> bool {
        self.contents.lock().is_full
    }

    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.contents.lock().logs.keys().copied().collect()
    }
}
