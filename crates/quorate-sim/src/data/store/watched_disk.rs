//! The disk of a store's process, which reports each write that a file loses.
//!
//! It finds the simulator's own writes by their bytes, in a file of any name and format.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Buf;
use parking_lot::Mutex;
use quorate_storage::vfs::{DirEntry, LockGuard, MemVfs, OpenMode, Vfs, VfsFile};
use quorate_types::{DiskSpace, LeaderEpoch, Offset};

use super::WRITE_HEADER_BYTES;

/// The offset and the epoch before a write, and its client and its sequence after its header.
const FOUND_BYTES: usize = 12 + WRITE_HEADER_BYTES + 12;

/// The copy of a write in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredWrite {
    pub offset: Offset,
    pub epoch: LeaderEpoch,
    pub client: i64,
    pub sequence: i32,
}

pub(super) fn find_writes(bytes: &[u8]) -> BTreeSet<StoredWrite> {
    let places = bytes.array_windows::<FOUND_BYTES>().filter(|place| place[12] == 1);
    let writes = places.filter_map(|place| {
        let mut fields = &place[..];
        let (offset, epoch) = (Offset(fields.get_i64()), LeaderEpoch(fields.get_i32()));
        fields.advance(1);
        let id = (fields.get_i128(), fields.get_i64());
        fields.advance(16);
        let (client, sequence) = (fields.get_i64(), fields.get_i32());
        (id == (client.into(), sequence.into())).then_some(StoredWrite {
            offset,
            epoch,
            client,
            sequence,
        })
    });
    writes.collect()
}

#[derive(Debug)]
pub(super) enum DiskChange {
    /// A file has lost these synced writes.
    Loss { path: PathBuf, how: &'static str, writes: BTreeSet<StoredWrite> },
    /// A checkpoint has got its name.
    Checkpoint { name: String, end: Offset },
    /// A log has got another range. Its segments have these bytes, and these offsets.
    Range { name: String, bytes: u64, start: Offset, end: Offset },
}

#[derive(Debug, Default)]
struct Observations {
    changes: Vec<DiskChange>,
    /// The files with unsynced appends, each with its synced length.
    synced_lengths: BTreeMap<PathBuf, u64>,
    /// The writes that the process has put into each segment since its last sync, and before.
    unsynced_writes: BTreeMap<PathBuf, Vec<StoredWrite>>,
    synced_writes: BTreeSet<StoredWrite>,
    has_lacked_room: bool,
}

/// Clones share their observations.
#[derive(Debug, Clone)]
pub(in crate::data) struct WatchedDisk {
    pub(super) files: MemVfs,
    seen: Arc<Mutex<Observations>>,
}

impl WatchedDisk {
    pub(super) fn new(files: MemVfs) -> WatchedDisk {
        WatchedDisk { files, seen: Arc::default() }
    }

    pub(super) fn take_changes(&self) -> Vec<DiskChange> {
        std::mem::take(&mut self.seen.lock().changes)
    }

    /// Whether the process has ever found less than an eighth of the disk free.
    pub(super) fn has_lacked_room(&self) -> bool {
        self.seen.lock().has_lacked_room
    }

    /// The bytes of a file, also those that the process cannot read.
    fn content(&self, path: &Path) -> Vec<u8> {
        let unreadable = || self.files.files().into_iter().find(|(name, _)| name == path);
        match self.files.read_all(path, u64::MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            result => result.ok().or_else(|| Some(unreadable()?.1)).unwrap_or_default(),
        }
    }

    fn watch<T>(&self, path: &Path, how: &'static str, change: impl FnOnce() -> T) -> T {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("watermarks") {
            return change();
        }
        let mut synced = self.content(path);
        let length = self.seen.lock().synced_lengths.get(path).copied();
        synced.truncate(length.map_or(usize::MAX, |length| length as usize));

        let result = change();
        let mut writes = &find_writes(&synced) - &find_writes(&self.content(path));

        // A process cannot know of a fault that has hit a segment since its sync.
        if name.starts_with("journal") {
            writes = &writes - &self.seen.lock().synced_writes;
        }
        if !writes.is_empty() {
            self.seen.lock().changes.push(DiskChange::Loss { path: path.into(), how, writes });
        }
        result
    }

    /// A header has its start after the length, the checksum and the version of its record.
    fn describe_range(&self, path: &Path) -> Option<DiskChange> {
        let (name, range) = path.file_stem()?.to_str()?.split_once('.')?;
        let (first, last) = range.split_once('-')?;
        let segment = |number: u64| path.with_file_name(format!("{name}.{number}.segment"));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        let start_of = |bytes: &[u8]| Some(Offset(bytes.get(10..)?.try_get_i64().ok()?));

        let tail = self.content(&segment(last));
        let end = find_writes(&tail).last().map(|write| write.offset + 1).or(start_of(&tail))?;
        let bytes = (first..=last).filter_map(|number| self.files.file_size(&segment(number)).ok());
        let start = start_of(&self.content(&segment(first)))?;
        Some(DiskChange::Range { name: name.into(), bytes: bytes.sum(), start, end })
    }

    fn describe_checkpoint(&self, path: &Path) -> Option<DiskChange> {
        let end = Offset(self.content(path).get(2..)?.try_get_i64().ok()?);
        Some(DiskChange::Checkpoint { name: path.file_stem()?.to_str()?.into(), end })
    }
}

impl Vfs for WatchedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        let file = match mode {
            OpenMode::Read => return self.files.open(path, mode),
            OpenMode::Write => self.files.open(path, mode)?,
            OpenMode::Truncate => self.watch(path, "empties", || self.files.open(path, mode))?,
        };
        Ok(Arc::new(WatchedFile { disk: self.clone(), path: path.into(), file }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.watch(to, "replaces", || self.files.rename(from, to))?;
        let change = match to.extension().and_then(|extension| extension.to_str()) {
            Some("range") => self.describe_range(to),
            Some("checkpoint") => self.describe_checkpoint(to),
            _ => None,
        };

        let seen = &mut *self.seen.lock();
        seen.changes.extend(change);
        match seen.synced_lengths.remove(from) {
            Some(length) => seen.synced_lengths.insert(to.into(), length),
            None => seen.synced_lengths.remove(to),
        };
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.watch(path, "deletes", || self.files.remove(path))?;
        self.seen.lock().synced_lengths.remove(path);
        Ok(())
    }

    fn space(&self, dir: &Path) -> io::Result<Option<DiskSpace>> {
        let space = self.files.space(dir)?;
        self.seen.lock().has_lacked_room |=
            space.is_some_and(|space| space.available_bytes < space.total_bytes / 8);
        Ok(space)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.files.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }

    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        self.files.set_read_only(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        self.files.lock(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.files.exists(path)
    }
}

#[derive(Debug)]
struct WatchedFile {
    disk: WatchedDisk,
    path: PathBuf,
    file: Arc<dyn VfsFile>,
}

impl VfsFile for WatchedFile {
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        if self.path.extension().is_some_and(|extension| extension == "segment") {
            let unsynced = &mut self.disk.seen.lock().unsynced_writes;
            unsynced.entry(self.path.clone()).or_default().extend(find_writes(bytes));
        }

        let length = self.file.len()?;
        if position < length {
            return self
                .disk
                .watch(&self.path, "overwrites", || self.file.write_at(position, bytes));
        }
        self.disk.seen.lock().synced_lengths.entry(self.path.clone()).or_insert(length);
        self.file.write_at(position, bytes)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.disk.watch(&self.path, "cuts", || self.file.truncate(len))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()?;
        let seen = &mut *self.disk.seen.lock();
        seen.synced_lengths.remove(&self.path);
        seen.synced_writes.extend(seen.unsynced_writes.remove(&self.path).unwrap_or_default());
        Ok(())
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(position, buffer)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn drop_cache(&self) {
        self.file.drop_cache();
    }
}
