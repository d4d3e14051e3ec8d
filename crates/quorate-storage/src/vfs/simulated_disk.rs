//! The state of a simulated disk: the current and the durable content of each file, and the current
//! and the durable names.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use quorate_types::{DiskSpace, Rng};

const ENOSPC: i32 = 28;
const EIO: i32 = 5;
const ENOENT: i32 = 2;

pub(super) type FileId = u64;

/// The content of a file, now and after a crash.
#[derive(Debug, Default, Clone)]
struct FileContent {
    bytes: Vec<u8>,
    durable_bytes: Vec<u8>,
    /// The first position that has changed since the last sync.
    dirty_from: Option<usize>,
    /// Whether the file was shortened since the last sync.
    is_shortened: bool,
    /// The bytes whose reads fail, each with whether a write cures it.
    unreadable: BTreeMap<usize, bool>,
    /// How many handles are open.
    handles: usize,
}

impl FileContent {
    fn mark_dirty(&mut self, position: usize) {
        let lowest = self.dirty_from.map_or(position, |from| from.min(position));
        self.dirty_from = Some(lowest);
    }

    fn write(&mut self, position: usize, bytes: &[u8]) {
        let end = position + bytes.len();
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[position..end].copy_from_slice(bytes);
        self.mark_dirty(position);
        self.unreadable.retain(|at, is_curable| !(*is_curable && (position..end).contains(at)));
    }

    fn truncate(&mut self, len: usize) {
        if len != self.bytes.len() {
            self.mark_dirty(len.min(self.bytes.len()));
            self.is_shortened |= len < self.bytes.len();
            self.unreadable.retain(|at, _| *at < len);
            self.bytes.resize(len, 0);
        }
    }

    /// The length below which no crash shortens the file. A write in place harms no other bytes.
    fn stable_len(&self) -> usize {
        if self.is_shortened { 0 } else { self.durable_bytes.len() }
    }

    fn sync(&mut self) {
        self.is_shortened = false;
        if let Some(from) = self.dirty_from.take() {
            // The data of an earlier failed sync is lost, and reads as zeros.
            self.durable_bytes.resize(from, 0);
            self.durable_bytes.extend_from_slice(&self.bytes[from..]);
        }
    }

    /// Makes a random choice of the unsynced pages durable. The others keep their old content, or
    /// read as zeros.
    fn write_back_pages(&mut self, page_bytes: usize, rng: &mut Rng) {
        let Some(from) = self.dirty_from.take() else {
            return;
        };
        if rng.one_in(4) {
            return;
        }

        let len = from + rng.index(self.bytes.len() - from + 1);
        self.durable_bytes.resize(len.max(self.stable_len()), 0);
        let pages = self.durable_bytes.chunks_mut(page_bytes).zip(self.bytes.chunks(page_bytes));
        for (durable, current) in pages.skip(from / page_bytes) {
            if !rng.one_in(3) {
                durable.copy_from_slice(&current[..durable.len()]);
            }
        }
    }

    /// Changes the content to that after a crash: the synced data, and a random part of the
    /// unsynced data if `torn`.
    fn crash(&mut self, torn: Option<&mut Rng>) {
        if let (Some(rng), Some(from)) = (torn, self.dirty_from)
            && !rng.one_in(3)
        {
            let kept = rng.index(self.bytes.len() - from + 1);
            self.durable_bytes.resize(self.stable_len().max(from + kept), 0);
            self.durable_bytes[from..from + kept].copy_from_slice(&self.bytes[from..from + kept]);
            if rng.one_in(2) {
                // The length is durable, but the data is not.
                let zeros = rng.index(self.bytes.len() - from - kept + 1);
                self.durable_bytes.resize(self.durable_bytes.len().max(from + kept + zeros), 0);
            }
        }

        self.bytes = self.durable_bytes.clone();
        self.dirty_from = None;
        self.is_shortened = false;
        self.handles = 0;
    }
}

/// A change of names that is not durable yet.
#[derive(Debug, Clone)]
enum NameChange {
    Set(PathBuf, FileId),
    Remove(PathBuf),
}

impl NameChange {
    fn path(&self) -> &Path {
        match self {
            NameChange::Set(path, _) | NameChange::Remove(path) => path,
        }
    }

    fn sets_name_of(&self, id: FileId) -> bool {
        matches!(self, NameChange::Set(_, named) if *named == id)
    }

    /// Applies the change; returns the file that had this name before.
    fn apply(self, names: &mut BTreeMap<OsString, FileId>) -> Option<FileId> {
        match self {
            NameChange::Set(path, id) => names.insert(path.into_os_string(), id),
            NameChange::Remove(path) => names.remove(path.as_os_str()),
        }
    }
}

/// The size of a finite disk.
#[derive(Debug, Clone, Copy)]
struct DiskSize {
    total_bytes: u64,
    /// How much of it the files may take.
    max_file_bytes: u64,
}

/// Injected faults.
#[derive(Debug, Default)]
pub(super) struct DiskFaults {
    /// How many more bytes can be written.
    pub free_space: Option<u64>,
    /// How many syncs succeed, and how many fail after them.
    pub failing_syncs: Option<(u64, u64)>,
    /// A part of the path of files whose reads fail.
    pub failing_read_path: Option<String>,
}

/// The simulated disk.
#[derive(Debug, Default)]
pub(super) struct SimulatedDisk {
    files: BTreeMap<FileId, FileContent>,
    /// By path, as text, which is faster to compare.
    names: BTreeMap<OsString, FileId>,
    durable_names: BTreeMap<OsString, FileId>,
    /// In the order of the changes.
    pending_name_changes: Vec<NameChange>,
    dirs: BTreeSet<PathBuf>,
    next_id: FileId,
    pub(super) locks: BTreeSet<PathBuf>,
    pub(super) faults: DiskFaults,
    size: Option<DiskSize>,
    pub(super) syncs: u64,
    pub(super) crashes: u64,
}

impl SimulatedDisk {
    /// A disk without faults on which the current names and contents are durable.
    pub(super) fn durable_copy(&self) -> SimulatedDisk {
        let copy_file = |id: &FileId| {
            let bytes = self.files.get(id)?.bytes.clone();
            Some((
                *id,
                FileContent { durable_bytes: bytes.clone(), bytes, ..FileContent::default() },
            ))
        };
        SimulatedDisk {
            files: self.names.values().filter_map(copy_file).collect(),
            names: self.names.clone(),
            durable_names: self.names.clone(),
            dirs: self.dirs.clone(),
            next_id: self.next_id,
            ..SimulatedDisk::default()
        }
    }

    pub(super) fn create_dirs(&mut self, dir: &Path) {
        self.dirs.extend(dir.ancestors().map(Path::to_path_buf));
    }

    pub(super) fn find_file(&self, path: &Path) -> io::Result<FileId> {
        self.names
            .get(path.as_os_str())
            .copied()
            .ok_or_else(|| io::Error::from_raw_os_error(ENOENT))
    }

    pub(super) fn find_or_create_file(&mut self, path: &Path) -> io::Result<FileId> {
        if let Ok(id) = self.find_file(path) {
            return Ok(id);
        }
        if let Some(parent) = path.parent() {
            self.check_dir_exists(parent)?;
        }
        if self.faults.free_space == Some(0) {
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }

        self.next_id += 1;
        self.files.insert(self.next_id, FileContent::default());
        self.change_name(NameChange::Set(path.to_path_buf(), self.next_id));
        Ok(self.next_id)
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let id = self.find_file(from)?;
        // In this order, the file has a name after every crash.
        self.change_name(NameChange::Set(to.to_path_buf(), id));
        self.change_name(NameChange::Remove(from.to_path_buf()));
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.find_file(path)?;
        self.change_name(NameChange::Remove(path.to_path_buf()));
        Ok(())
    }

    pub(super) fn list_dir(&self, dir: &Path) -> io::Result<BTreeMap<String, bool>> {
        self.check_dir_exists(dir)?;

        let name_in_dir = |path: &Path| {
            if path.parent() != Some(dir) {
                return None;
            }
            Some(path.file_name()?.to_str()?.to_owned())
        };
        let files = self
            .names
            .keys()
            .filter_map(|path| name_in_dir(path.as_ref()))
            .map(|name| (name, false));
        let dirs = self.dirs.iter().filter_map(|path| name_in_dir(path)).map(|name| (name, true));
        Ok(files.chain(dirs).collect())
    }

    pub(super) fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        self.check_dir_exists(dir)?;
        self.begin_sync()?;

        let pending = std::mem::take(&mut self.pending_name_changes);
        let mut renamed = Vec::new();
        for change in pending {
            if change.path().parent() == Some(dir) {
                renamed.extend(change.apply(&mut self.durable_names));
            } else {
                self.pending_name_changes.push(change);
            }
        }

        for id in renamed {
            self.free_if_removed(id);
        }
        Ok(())
    }

    /// A handle of the file was opened.
    pub(super) fn add_handle(&mut self, id: FileId) -> io::Result<()> {
        self.content_mut(id)?.handles += 1;
        Ok(())
    }

    /// A handle of the file was closed.
    pub(super) fn remove_handle(&mut self, id: FileId) {
        // A crash has closed the handles of all files.
        if let Ok(content) = self.content_mut(id) {
            content.handles -= 1;
            self.free_if_removed(id);
        }
    }

    /// Frees the content of a file if nobody can read it any more, not even after a crash.
    fn free_if_removed(&mut self, id: FileId) {
        let is_readable = self.files.get(&id).is_some_and(|content| content.handles > 0)
            || self.names.values().any(|named| *named == id)
            || self.durable_names.values().any(|named| *named == id)
            || self.pending_name_changes.iter().any(|change| change.sets_name_of(id));
        if !is_readable {
            self.files.remove(&id);
        }
    }

    pub(super) fn flip_below_cache(&mut self, path: &Path, position: u64) -> io::Result<()> {
        let content = self.content_mut(self.find_file(path)?)?;
        content.durable_bytes.get_mut(position as usize).into_iter().for_each(|byte| *byte ^= 1);
        Ok(())
    }

    pub(super) fn drop_cache(&mut self, id: FileId) {
        if let Ok(FileContent { bytes, durable_bytes, dirty_from, .. }) = self.content_mut(id) {
            let clean = dirty_from.unwrap_or(bytes.len()).min(durable_bytes.len());
            bytes[..clean].copy_from_slice(&durable_bytes[..clean]);
        }
    }

    pub(super) fn read(
        &self,
        path: &Path,
        id: FileId,
        position: u64,
        buffer: &mut [u8],
    ) -> io::Result<usize> {
        let failing_path = self.faults.failing_read_path.as_deref();
        if failing_path.is_some_and(|part| path.to_string_lossy().contains(part)) {
            return Err(io::Error::from_raw_os_error(EIO));
        }

        let FileContent { bytes, unreadable, .. } = self.content(id)?;
        let from = usize::try_from(position).map_or(bytes.len(), |at| at.min(bytes.len()));
        let count = buffer.len().min(bytes.len() - from);
        if unreadable.range(from..from + count).next().is_some() {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        buffer[..count].copy_from_slice(&bytes[from..from + count]);
        Ok(count)
    }

    pub(super) fn write(&mut self, id: FileId, position: u64, bytes: &[u8]) -> io::Result<()> {
        let reusable = self.len(id)?.saturating_sub(position);
        let room = self.space().map_or(u64::MAX, |space| space.available_bytes + reusable);
        let fits = match &mut self.faults.free_space {
            None => bytes.len().min(usize::try_from(room).unwrap_or(usize::MAX)),
            Some(space) => {
                let fits = bytes.len().min(usize::try_from(*space).unwrap_or(usize::MAX));
                *space -= fits as u64;
                fits
            }
        };

        // A full disk takes the part that fits before it reports the error.
        let content = self.content_mut(id)?;
        content.write(position as usize, &bytes[..fits]);
        if fits < bytes.len() {
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        Ok(())
    }

    pub(super) fn make_unreadable(
        &mut self,
        path: &Path,
        position: u64,
        is_curable: bool,
    ) -> io::Result<()> {
        let id = self.find_file(path)?;
        self.content_mut(id)?.unreadable.insert(position as usize, is_curable);
        Ok(())
    }

    pub(super) fn set_space(&mut self, space: Option<DiskSpace>) {
        self.size = space.map(|space| DiskSize {
            total_bytes: space.total_bytes,
            max_file_bytes: self.file_bytes().saturating_add(space.available_bytes),
        });
    }

    pub(super) fn space(&self) -> Option<DiskSpace> {
        let DiskSize { total_bytes, max_file_bytes } = self.size?;
        let available_bytes = max_file_bytes.saturating_sub(self.file_bytes()).min(total_bytes);
        Some(DiskSpace { available_bytes, total_bytes })
    }

    fn file_bytes(&self) -> u64 {
        self.files().map(|(_, bytes)| bytes.len() as u64).sum()
    }

    pub(super) fn truncate(&mut self, id: FileId, len: u64) -> io::Result<()> {
        self.content_mut(id)?.truncate(len as usize);
        Ok(())
    }

    pub(super) fn len(&self, id: FileId) -> io::Result<u64> {
        Ok(self.content(id)?.bytes.len() as u64)
    }

    pub(super) fn sync(&mut self, id: FileId) -> io::Result<()> {
        if let Err(error) = self.begin_sync() {
            // As on Linux, data that could not be written is not written by the next sync.
            self.content_mut(id)?.dirty_from = None;
            return Err(error);
        }
        self.content_mut(id)?.sync();
        Ok(())
    }

    pub(super) fn write_back_pages(&mut self, page_bytes: usize, rng: &mut Rng) {
        self.files.values_mut().for_each(|content| content.write_back_pages(page_bytes, rng));
    }

    /// Changes the disk to its state after a crash. Open files become unusable.
    pub(super) fn crash(&mut self, mut torn: Option<&mut Rng>) {
        // Changes of names become durable in their order, so a prefix of them survives.
        let pending = std::mem::take(&mut self.pending_name_changes);
        let kept = torn.as_mut().map_or(0, |rng| rng.index(pending.len() + 1));
        for change in pending.into_iter().take(kept) {
            change.apply(&mut self.durable_names);
        }

        // The surviving files get new ids, which makes the handles from before the crash invalid.
        let mut files = BTreeMap::new();
        let mut names = BTreeMap::new();
        for (path, id) in &self.durable_names {
            if let Some(mut content) = self.files.remove(id) {
                content.crash(torn.as_deref_mut());
                self.next_id += 1;
                files.insert(self.next_id, content);
                names.insert(path.clone(), self.next_id);
            }
        }
        self.files = files;
        self.durable_names = names.clone();
        self.names = names;

        self.locks.clear();
        self.faults = DiskFaults::default();
        self.crashes += 1;
    }

    /// The current content of all files.
    pub(super) fn files(&self) -> impl Iterator<Item = (&Path, &[u8])> {
        self.names.iter().filter_map(|(path, id)| {
            let content = self.files.get(id)?;
            Some((path.as_ref(), &content.bytes[..]))
        })
    }

    fn change_name(&mut self, change: NameChange) {
        change.clone().apply(&mut self.names);
        self.pending_name_changes.push(change);
    }

    fn check_dir_exists(&self, dir: &Path) -> io::Result<()> {
        if !self.dirs.contains(dir) {
            return Err(io::Error::from_raw_os_error(ENOENT));
        }
        Ok(())
    }

    fn begin_sync(&mut self) -> io::Result<()> {
        self.syncs += 1;
        match &mut self.faults.failing_syncs {
            Some((successful, _)) if *successful > 0 => *successful -= 1,
            Some((_, failing)) if *failing > 0 => {
                *failing -= 1;
                return Err(io::Error::from_raw_os_error(EIO));
            }
            _ => {}
        }
        Ok(())
    }

    fn content(&self, id: FileId) -> io::Result<&FileContent> {
        let closed = || io::Error::from_raw_os_error(EIO);
        self.files.get(&id).ok_or_else(closed)
    }

    fn content_mut(&mut self, id: FileId) -> io::Result<&mut FileContent> {
        let closed = || io::Error::from_raw_os_error(EIO);
        self.files.get_mut(&id).ok_or_else(closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_files_are_freed_once_they_are_closed() {
        let dir = Path::new("/data");
        let path = Path::new("/data/log");
        let mut disk = SimulatedDisk::default();
        disk.create_dirs(dir);
        let id = disk.find_or_create_file(path).unwrap();
        disk.add_handle(id).unwrap();
        disk.write(id, 0, b"value").unwrap();
        disk.sync_dir(dir).unwrap();
        disk.remove(path).unwrap();
        disk.sync_dir(dir).unwrap();
        assert_eq!(disk.len(id).unwrap(), 5, "still open");
        disk.remove_handle(id);
        assert!(disk.files.is_empty());
    }
}
