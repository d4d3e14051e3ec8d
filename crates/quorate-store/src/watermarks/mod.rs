//! The watermarks of a directory's replicas, by which a log notices that it has lost entries.
//!
//! A log cannot prove that its own end is missing. So each replica stores elsewhere how far it is
//! committed, and whether it may have lost entries. No commit waits for that: the files are
//! flushed in the background, which leaves a blind spot of about [`FLUSH_INTERVAL`].
//!
//! # Rules
//! 1. **Two files hold the watermarks, and the flushes alternate between them.** So a torn write
//!    loses only its own flush, and damage to one file loses nothing.
//! 2. **A watermark falls only durably, and before its log is cut.** Otherwise a crash would make
//!    the cut look like damage.
//! 3. **Each flush begins a *generation*, which the controller stores.** Files with an earlier
//!    generation were restored from a snapshot.
//! 4. **A replica whose watermark is restored or lost is suspect.** But a node without any stored
//!    generation comes from a release without watermarks, and trusts its logs.

mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::__private::store::StoreLink;
use quorate_broker::replicas::{LogPosition, ReplicaDirectory};
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{OpenMode, Vfs, replace_file};

pub(crate) use self::pages::{MAX_EPOCHS, ScrubPosition};
use self::pages::{PAGE_BYTES, Page, WATERMARKS_PER_PAGE, Watermark};
use crate::io_errors::{classify, is_refusal};
use crate::unreadable::{quarantine, read_readable};

/// Releases without watermarks refuse a directory with these files, which they would leave
/// outdated.
pub(crate) const FILE_NAMES: [&str; 2] = ["watermarks-1", "watermarks-2"];

/// The least time between two flushes.
pub(crate) const FLUSH_INTERVAL: Duration = Duration::from_millis(80);

/// The watermarks as they should be on the disk.
#[derive(Debug, Default)]
struct Table {
    pages: Vec<BTreeMap<PartitionId, Watermark>>,
    page_numbers: BTreeMap<PartitionId, usize>,
    /// The pages that each file lacks.
    outdated: [BTreeSet<usize>; 2],
    scrub: ScrubPosition,
}

impl Table {
    fn get(&self, partition: PartitionId) -> Option<&Watermark> {
        self.pages[*self.page_numbers.get(&partition)?].get(&partition)
    }

    fn insert(&mut self, partition: PartitionId, watermark: Watermark) {
        let known = self.page_numbers.get(&partition).copied();
        let has_room = |page: &BTreeMap<_, _>| page.len() < WATERMARKS_PER_PAGE;
        let number = known.or_else(|| self.pages.iter().position(has_room)).unwrap_or_else(|| {
            // A growing file is written anew, so it doubles.
            let count = self.pages.len();
            self.pages.resize_with(2 * count, BTreeMap::new);
            count
        });

        self.page_numbers.insert(partition, number);
        self.pages[number].insert(partition, watermark);
        self.on_changed(number);
    }

    fn on_changed(&mut self, number: usize) {
        self.outdated.iter_mut().for_each(|numbers| numbers.extend([number]));
    }

    fn page(&self, number: usize, generation: i64, page_count: usize) -> Page {
        let watermarks = Vec::from_iter(self.pages[number].clone());
        Page { generation, page_count, scrub: self.scrub, watermarks }
    }
}

/// The state of the two files.
#[derive(Debug, Default)]
struct Stored {
    /// The generation of the last good flush of each file.
    generations: [i64; 2],
    last_generation: i64,
    /// Whether the next flush must replace its file atomically.
    needs_replacement: bool,
    has_warned: bool,
    is_closed: bool,
}

/// The watermarks of one directory. Only a flush waits for the disk, and it blocks no change.
#[derive(Debug)]
pub(crate) struct Watermarks {
    vfs: Arc<dyn Vfs>,
    pub directory: ReplicaDirectory,
    table: Mutex<Table>,
    stored: Mutex<Stored>,
}

impl Watermarks {
    /// Writes and syncs a byte that nothing reads, only to time the disk. All releases ignore a
    /// file whose name begins with a dot.
    pub(crate) fn probe_disk(&self) -> io::Result<()> {
        let file = self.vfs.open(&self.directory.path().join(".probe"), OpenMode::Write)?;
        file.write_at(0, &[0]).and_then(|()| file.sync())
    }

    /// Reads the watermarks of the `assigned` replicas, and applies rule 4.
    pub(crate) fn open(
        vfs: Arc<dyn Vfs>,
        directory: &ReplicaDirectory,
        assigned: &BTreeSet<PartitionId>,
    ) -> io::Result<Watermarks> {
        let paths = FILE_NAMES.map(|name| directory.path().join(name));
        let mut pages = BTreeMap::<usize, Page>::new();
        let mut generations = [0; 2];
        let mut unreadable = Vec::new();
        for (path, generation) in paths.iter().zip(&mut generations) {
            let (found, has_lost_blocks) = read_pages(&*vfs, path, directory)?;
            unreadable.extend(has_lost_blocks.then_some(path));
            for (number, page) in found {
                *generation = page.generation.max(*generation);
                if pages.get(&number).is_none_or(|other| other.generation < page.generation) {
                    pages.insert(number, page);
                }
            }
        }

        let link = StoreLink(directory);
        let reached = link.stored_generation();
        let generation = generations[0].max(generations[1]);
        let is_whole = pages.values().map(|page| page.page_count).max() == Some(pages.len());
        let is_restored = reached.is_some_and(|reached| generation < reached);
        let is_upgraded = reached.is_none() && !paths.iter().any(|path| vfs.exists(path));
        if (is_restored || !is_whole) && !is_upgraded && !assigned.is_empty() {
            tracing::warn!(
                "the watermarks in {} are {}, so the disk may be new or restored; no election relies \
                 on its replicas until they are in sync again",
                directory.path().display(),
                if is_whole { "outdated" } else { "missing or damaged" }
            );
        }

        // A watermark keeps its page, because the next start may combine the pages of both files.
        let page_count = pages.last_key_value().map_or(1, |(number, _)| number + 1);
        let scrub = pages.get(&0).map(|first| first.scrub).unwrap_or_default();
        let mut table =
            Table { pages: vec![BTreeMap::new(); page_count], scrub, ..Table::default() };
        for (number, page) in pages {
            for (partition, mut watermark) in page.watermarks {
                if is_restored {
                    watermark.trust = LogTrust::Suspect;
                } else if watermark.trust == LogTrust::Intact && !directory.was_closed_cleanly() {
                    watermark.trust = LogTrust::Crashed;
                }
                if assigned.contains(&partition) {
                    table.page_numbers.entry(partition).or_insert(number);
                    table.insert(partition, watermark);
                }
            }
        }

        for &partition in assigned.iter().filter(|_| is_restored || !is_whole) {
            let trust = match directory.was_closed_cleanly() {
                _ if !is_upgraded || link.replica(partition).was_elsewhere => LogTrust::Suspect,
                true => LogTrust::Intact,
                false => LogTrust::Crashed,
            };
            if table.get(partition).is_none() {
                table.insert(partition, Watermark { trust, ..Watermark::default() });
            }
        }
        (0..page_count).for_each(|number| table.on_changed(number));

        for path in unreadable {
            quarantine(&*vfs, path, "has unreadable blocks")?;
        }

        // A torn flush must not bring a new generation without all the suspects.
        let stored = Stored {
            generations,
            last_generation: generation.max(reached.unwrap_or_default()),
            needs_replacement: is_restored || !is_whole,
            ..Stored::default()
        };
        let directory = directory.clone();
        let watermarks = Watermarks { vfs, directory, table: table.into(), stored: stored.into() };
        watermarks.flush_both();
        Ok(watermarks)
    }

    /// Is higher at each start.
    pub(crate) fn generation(&self) -> u64 {
        self.stored.lock().last_generation.cast_unsigned()
    }

    pub(crate) fn contains(&self, partition: PartitionId) -> bool {
        self.table.lock().get(partition).is_some()
    }

    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.table.lock().page_numbers.keys().copied().collect()
    }

    pub(crate) fn has_commits(&self, partition: PartitionId) -> bool {
        self.table.lock().get(partition).is_some_and(|it| it.committed != Default::default())
    }

    /// Removes a watermark, durably if a later log of the partition could be measured against it.
    pub(crate) fn remove(&self, partition: PartitionId) {
        let mut table = self.table.lock();
        let Some(number) = table.page_numbers.remove(&partition) else {
            return;
        };
        let removed = table.pages[number].remove(&partition).unwrap_or_default();
        table.on_changed(number);
        drop(table);

        if removed.committed != Default::default() || removed.first_segment > 0 {
            self.flush_if_possible();
        }
    }

    pub(crate) fn scrub_position(&self) -> ScrubPosition {
        self.table.lock().scrub
    }

    /// All pages are written again, which also heals damage to the files.
    pub(crate) fn set_scrub_position(&self, position: ScrubPosition) {
        let mut table = self.table.lock();
        if std::mem::replace(&mut table.scrub, position) != position {
            (0..table.pages.len()).for_each(|number| table.on_changed(number));
        }
    }

    pub(crate) fn needs_flush(&self) -> bool {
        let is_outdated = self.table.lock().outdated.iter().any(|numbers| !numbers.is_empty());
        is_outdated && !self.directory.has_failed()
    }

    /// Flushes, unless a full disk or a lack of descriptors prevents it for now.
    pub(crate) fn flush_if_possible(&self) {
        match self.flush() {
            Err(error) if !is_refusal(&error) => self.directory.fail(error),
            Err(error) if !std::mem::replace(&mut self.stored.lock().has_warned, true) => {
                tracing::warn!("{error}; the watermarks are stored later");
            }
            _ => {}
        }
    }

    pub(crate) fn flush_both(&self) {
        FILE_NAMES.iter().for_each(|_| self.flush_if_possible());
    }

    /// Waits for a running flush, and makes no further one.
    pub(crate) fn close(&self) {
        self.stored.lock().is_closed = true;
    }

    /// Makes all earlier changes durable, in the older file.
    fn flush(&self) -> io::Result<()> {
        let mut stored = self.stored.lock();
        if stored.is_closed || !self.needs_flush() {
            return Ok(());
        }

        let older = usize::from(stored.generations[1] < stored.generations[0]);
        let path = self.directory.path().join(FILE_NAMES[older]);
        let mut numbers = std::mem::take(&mut self.table.lock().outdated[older]);
        stored.last_generation += 1;
        if let Err(error) = self.write(&path, &stored, &numbers) {
            self.table.lock().outdated[older].append(&mut numbers);
            return Err(classify(&path, error));
        }

        // A generation that only one file has would make the loss of that file look like a restore.
        StoreLink(&self.directory).report_generation(stored.generations[1 - older]);
        stored.generations[older] = stored.last_generation;
        stored.needs_replacement = false;
        stored.has_warned = false;
        Ok(())
    }

    fn write(&self, path: &Path, stored: &Stored, numbers: &BTreeSet<usize>) -> io::Result<()> {
        let page_count = self.table.lock().pages.len();
        let encode = |number| {
            let page = self.table.lock().page(number, stored.last_generation, page_count);
            page.encode(self.directory.id(), number)
        };

        let position = |number: usize| (number * PAGE_BYTES) as u64;
        if !stored.needs_replacement && self.vfs.file_size(path)? == position(page_count) {
            let file = self.vfs.open(path, OpenMode::Write)?;
            let write = |number: &usize| file.write_at(position(*number), &encode(*number));
            if numbers.iter().try_for_each(write).is_ok() {
                return file.sync();
            }
        }

        // A new file also avoids a bad block.
        let pages = Vec::from_iter((0..page_count).map(encode));
        replace_file(&*self.vfs, path, &pages.concat())
    }
}

/// The readable pages of a file, each with its number, and whether it has lost blocks.
fn read_pages(
    vfs: &dyn Vfs,
    path: &Path,
    directory: &ReplicaDirectory,
) -> io::Result<(Vec<(usize, Page)>, bool)> {
    if !vfs.exists(path) {
        return Ok((Vec::new(), false));
    }

    // A killed process may have left its last flush in the page cache.
    let named = |error| classify(path, error);
    vfs.open(path, OpenMode::Write).and_then(|file| file.sync()).map_err(named)?;

    let file = read_readable(vfs, path, 0..u64::MAX)?;
    let mut pages = Vec::new();
    for (number, bytes) in file.bytes.chunks(PAGE_BYTES).enumerate() {
        let page = Page::decode(bytes.to_vec().into(), directory.id(), number).map_err(named)?;
        pages.extend(page.map(|page| (number, page)));
    }
    Ok((pages, file.has_lost_blocks))
}

/// The watermark of one replica.
#[derive(Debug, Clone)]
pub(crate) struct WatermarkSlot {
    all: Arc<Watermarks>,
    partition: PartitionId,
    value: Watermark,
}

impl WatermarkSlot {
    /// Takes the stored watermark, or else adds one with this trust.
    pub(crate) fn new(all: Arc<Watermarks>, partition: PartitionId, trust: LogTrust) -> Self {
        let mut table = all.table.lock();
        let value = table.get(partition).cloned().unwrap_or_else(|| {
            let new = Watermark { trust, ..Watermark::default() };
            table.insert(partition, new.clone());
            new
        });
        drop(table);
        WatermarkSlot { all, partition, value }
    }

    pub(crate) fn get(&self) -> &Watermark {
        &self.value
    }

    /// The end of the entries that are known to be committed.
    pub(crate) fn end(&self) -> LogPosition {
        self.value.committed.end()
    }

    pub(crate) fn set_trust(&mut self, trust: LogTrust) {
        self.update(|watermark| watermark.trust = trust);
    }

    /// Makes a change that the next flush stores.
    pub(crate) fn update(&mut self, change: impl FnOnce(&mut Watermark)) {
        let before = self.value.clone();
        change(&mut self.value);
        if self.value != before {
            self.all.table.lock().insert(self.partition, self.value.clone());
        }
    }

    /// Makes a change, and waits until it is durable. After an error, nothing has changed.
    pub(crate) fn update_durably(&mut self, change: impl FnOnce(&mut Watermark)) -> io::Result<()> {
        let before = self.value.clone();
        self.update(change);
        self.all.flush().inspect_err(|_| self.update(|watermark| *watermark = before))?;

        if self.all.directory.has_failed() {
            return Err(io::Error::other("its watermarks cannot be stored any more"));
        }
        Ok(())
    }
}
