//! Lets a broker's metadata log continue in memory while its disk is full.
//!
//! A broker learns only from the metadata that it may delete something, so a lack of room must not
//! stop its log. A broker acknowledges nothing to the quorum, and can fetch lost records again.
//!
//! 1. **The log leaves half of the [minimum](DiskSpace::min_available_bytes) free,** because a trim
//!    needs some room too.
//! 2. **From the first write without room on, no file of the log changes on the disk.** The stored
//!    copy stays as a killed process would have left it, so a start and a recovery can use it.
//! 3. **A [marker](INCOMPLETE_MARKER) tells a recovery that the broker knows more than that copy.**
//! 4. **A sync stores the changes once there is room,** in an order in which each step leaves a
//!    valid log: the vote and the snapshots, then the removals, and then the segments.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_types::DiskSpace;

use super::{DirEntry, LockGuard, OpenMode, Vfs, VfsFile, read_chunk, replace_file};
use crate::file_names::{self, INCOMPLETE_MARKER, LogFileKind};

/// Other writers take space too, so the disk is measured again after so many bytes.
const MAX_UNMEASURED_BYTES: u64 = 4096;

/// The file system for the [`MetadataLog`](crate::MetadataLog) of a node that never votes. If the
/// disk is full, the log's files change only in memory until there is room again.
#[derive(Debug, Clone)]
pub struct OverflowVfs(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    disk: Arc<dyn Vfs>,
    /// `__cluster_metadata-0`. All other files are always on the disk.
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The files that differ from the disk. `None` stands for a removed file.
    held: BTreeMap<PathBuf, Option<SharedContent>>,
    /// What may be written before the next measurement.
    budget: u64,
    has_marker: bool,
}

type SharedContent = Arc<Mutex<Content>>;

#[derive(Debug, Default)]
struct Content {
    /// `None` if only the memory has the file.
    file: Option<Arc<dyn VfsFile>>,
    /// How many bytes of `file` are still valid, and the bytes after them.
    tail: Option<(u64, Vec<u8>)>,
}

impl Content {
    /// The bytes from `position` on, which are in memory afterwards, and where they begin.
    fn tail_from(&mut self, position: u64) -> io::Result<&mut (u64, Vec<u8>)> {
        let end = self.len()?;
        let tail = self.tail.get_or_insert((end, Vec::new()));
        if let Some(file) = self.file.as_ref().filter(|_| position < tail.0) {
            tail.1.splice(..0, read_chunk(&**file, position, tail.0 - position)?);
            tail.0 = position;
        }
        Ok(tail)
    }

    fn len(&self) -> io::Result<u64> {
        match (&self.tail, &self.file) {
            (Some((start, bytes)), _) => Ok(start + bytes.len() as u64),
            (None, file) => file.as_ref().map_or(Ok(0), |file| file.len()),
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl OverflowVfs {
    /// Wraps the disk of the log in `log_dir`.
    pub fn new(disk: Arc<dyn Vfs>, log_dir: &Path) -> OverflowVfs {
        let dir = log_dir.join(file_names::METADATA_PARTITION_DIR);
        let has_marker = disk.exists(&dir.join(INCOMPLETE_MARKER));
        let state = Mutex::new(State { has_marker, ..State::default() });
        OverflowVfs(Arc::new(Shared { disk, dir, state }))
    }

    /// Makes a change that takes about `bytes` on the disk, or else in memory (rules 1 to 3).
    fn change<T>(
        &self,
        path: &Path,
        bytes: u64,
        on_disk: impl FnOnce() -> io::Result<T>,
        in_memory: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        let Shared { disk, dir, state } = &*self.0;
        if path.parent() != Some(dir) {
            return on_disk();
        }

        let state = &mut *state.lock();
        if state.held.is_empty() && state.budget < bytes {
            let room = self.room(|space| space.min_available_bytes() / 2);
            state.budget = room.min(MAX_UNMEASURED_BYTES.max(bytes));
        }
        if state.held.is_empty() && state.budget >= bytes {
            state.budget -= bytes;
            match on_disk() {
                Err(error) if is_full(&error) => {}
                result => return result,
            }
        }

        if !state.has_marker {
            let marker = disk.open(&dir.join(INCOMPLETE_MARKER), OpenMode::Write);
            state.has_marker = marker.and_then(|_| disk.sync_dir(dir)).is_ok();
        }
        in_memory(state)
    }

    /// The free bytes beyond those that must stay free.
    fn room(&self, kept: impl FnOnce(DiskSpace) -> u64) -> u64 {
        let space = self.0.disk.space(&self.0.dir).ok().flatten();
        space.map_or(u64::MAX, |space| space.available_bytes.saturating_sub(kept(space)))
    }

    /// Rule 4. The log must not take the room that has just ended a lack of space.
    fn store_held(&self, state: &mut State) -> io::Result<()> {
        let Shared { disk, dir, .. } = &*self.0;
        let tail_bytes = |content: &SharedContent| Some(content.lock().tail.as_ref()?.1.len());
        let needed: usize = state.held.values().flatten().filter_map(tail_bytes).sum();

        // The log is replacing a file, with the temporary name that its storing would use too.
        let is_temporary = |path: &Path| path.extension().is_some_and(|kind| kind == "tmp");
        let is_replacing =
            state.held.iter().any(|(path, file)| file.is_some() && is_temporary(path));
        if is_replacing || self.room(|space| 2 * space.min_available_bytes()) <= needed as u64 {
            return Ok(());
        }

        let is_segment = |path: &Path| {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            matches!(file_names::parse_file_name(name), Some(LogFileKind::Segment(_)))
        };
        let (removed, changed): (Vec<_>, Vec<_>) =
            state.held.clone().into_iter().partition(|(_, content)| content.is_none());
        let (segments, others): (Vec<_>, Vec<_>) =
            changed.into_iter().partition(|(path, _)| is_segment(path));

        // In descending order, the vote precedes the snapshots, and the removals leave no gap.
        for (path, content) in others.iter().rev().chain(removed.iter().rev()).chain(&segments) {
            match content {
                Some(content) => self.store(path, &mut content.lock())?,
                None if disk.exists(path) => disk.remove(path).and_then(|()| disk.sync_dir(dir))?,
                None => {}
            }
            state.held.remove(path);
        }
        self.remove_marker(state)
    }

    fn store(&self, path: &Path, content: &mut Content) -> io::Result<()> {
        match (&content.file, &content.tail) {
            (_, None) => {}
            (Some(file), Some((start, bytes))) => {
                // A crash must not leave the removed bytes behind the new ones.
                file.truncate(*start).and_then(|()| file.sync())?;
                file.write_at(*start, bytes)?;
                file.sync().map_err(io::Error::other)?;
            }
            (None, Some((_, bytes))) => {
                replace_file(&*self.0.disk, path, bytes)?;
                content.file = Some(self.0.disk.open(path, OpenMode::Write)?);
            }
        }
        content.tail = None;
        Ok(())
    }

    fn remove_marker(&self, state: &mut State) -> io::Result<()> {
        if state.held.is_empty() && std::mem::take(&mut state.has_marker) {
            self.0.disk.remove(&self.0.dir.join(INCOMPLETE_MARKER))?;
        }
        Ok(())
    }

    fn held(&self, path: &Path) -> Option<Option<SharedContent>> {
        self.0.state.lock().held.get(path).cloned()
    }

    fn content(&self, state: &State, path: &Path) -> io::Result<SharedContent> {
        match state.held.get(path) {
            Some(content) => content.clone().ok_or_else(|| io::ErrorKind::NotFound.into()),
            None => self.0.disk.open(path, OpenMode::Read).map(on_disk),
        }
    }

    /// The entry stays even if the disk lacks the file, so that the log stays in memory.
    fn remove_held(&self, state: &mut State, path: &Path) {
        state.held.retain(|path, content| content.is_some() || self.0.disk.exists(path));
        state.held.insert(path.to_owned(), None);
    }
}

fn on_disk(file: Arc<dyn VfsFile>) -> SharedContent {
    Arc::new(Mutex::new(Content { file: Some(file), tail: None }))
}

impl Vfs for OverflowVfs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        let open = || self.0.disk.open(path, mode).map(on_disk);
        let create = |state: &mut State| {
            let content = Arc::new(Mutex::new(Content { file: None, tail: Some((0, vec![])) }));
            state.held.insert(path.to_owned(), Some(content.clone()));
            Ok(content)
        };
        let content = match (self.held(path), mode) {
            (Some(Some(content)), OpenMode::Read | OpenMode::Write) => content,
            (Some(None), OpenMode::Read) => return Err(io::ErrorKind::NotFound.into()),
            (None, OpenMode::Read) => open()?,
            (None, OpenMode::Write) if self.0.disk.exists(path) => open()?,
            _ => self.change(path, 1, open, create)?,
        };
        Ok(Arc::new(OverflowFile { vfs: self.clone(), path: path.to_owned(), content }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let in_memory = |state: &mut State| {
            let content = self.content(state, from)?;
            content.lock().tail_from(0)?;

            // The log renames only temporary files, which no start needs.
            if content.lock().file.take().is_some() {
                self.0.disk.remove(from)?;
            }
            state.held.remove(from);
            state.held.insert(to.to_owned(), Some(content));
            Ok(())
        };
        self.change(to, 0, || self.0.disk.rename(from, to), in_memory)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let in_memory = |state: &mut State| {
            self.content(state, path)?;
            self.remove_held(state, path);
            Ok(())
        };
        self.change(path, 0, || self.0.disk.remove(path), in_memory)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let held = &self.0.state.lock().held;
        let mut entries = self.0.disk.list(dir)?;
        entries.retain(|entry| !held.contains_key(&dir.join(&entry.name)));

        let present =
            held.iter().filter(|(path, file)| file.is_some() && path.parent() == Some(dir));
        let names = present.filter_map(|(path, _)| Some(path.file_name()?.to_str()?.to_owned()));
        entries.extend(names.map(|name| DirEntry { name, is_dir: false }));
        entries.sort();
        Ok(entries)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.disk.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.disk.sync_dir(dir)
    }

    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        self.change(path, 0, || self.0.disk.set_read_only(path), |_| Ok(()))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        self.0.disk.lock(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.held(path).map_or_else(|| self.0.disk.exists(path), |content| content.is_some())
    }

    fn space(&self, dir: &Path) -> io::Result<Option<DiskSpace>> {
        self.0.disk.space(dir)
    }
}

#[derive(Debug)]
struct OverflowFile {
    vfs: OverflowVfs,
    path: PathBuf,
    content: SharedContent,
}

impl OverflowFile {
    /// `in_memory` receives the bytes from `position` on, or from the file's end, and their start.
    fn change(
        &self,
        position: u64,
        bytes: usize,
        on_disk: impl FnOnce(&dyn VfsFile) -> io::Result<()>,
        in_memory: impl FnOnce(usize, &mut Vec<u8>),
    ) -> io::Result<()> {
        // A file that was removed while only the memory had it has no readers left.
        let on_disk = || self.stored().map_or(Ok(()), |file| on_disk(&*file));
        self.vfs.change(&self.path, bytes as u64, on_disk, |state| {
            let content = &mut *self.content.lock();
            let (start, tail) = content.tail_from(position)?;
            in_memory((position - *start) as usize, tail);
            state.held.entry(self.path.clone()).or_insert_with(|| Some(self.content.clone()));
            Ok(())
        })
    }

    /// The file on the disk, if it has the whole content.
    fn stored(&self) -> Option<Arc<dyn VfsFile>> {
        let content = self.content.lock();
        content.file.clone().filter(|_| content.tail.is_none())
    }
}

impl VfsFile for OverflowFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let content = self.content.lock();
        let start = content.tail.as_ref().map_or(u64::MAX, |(start, _)| *start);
        if let Some(file) = content.file.clone().filter(|_| position < start) {
            drop(content);
            let length = (buffer.len() as u64).min(start - position) as usize;
            return file.read_at(position, &mut buffer[..length]);
        }

        let rest =
            content.tail.as_ref().and_then(|(_, tail)| tail.get((position - start) as usize..));
        io::Read::read(&mut rest.unwrap_or_default(), buffer)
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let in_memory = |at: usize, tail: &mut Vec<u8>| {
            tail.resize(tail.len().max(at + bytes.len()), 0);
            tail[at..at + bytes.len()].copy_from_slice(bytes);
        };
        self.change(position, bytes.len(), |file| file.write_at(position, bytes), in_memory)?;

        // The marker of an earlier process stays until this one hears from a leader again.
        match self.path.extension() {
            Some(kind) if kind == "log" => self.vfs.remove_marker(&mut self.vfs.0.state.lock()),
            _ => Ok(()),
        }
    }

    fn len(&self) -> io::Result<u64> {
        self.content.lock().len()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.change(len, 0, |file| file.truncate(len), |at, tail| tail.resize(at, 0))
    }

    fn sync(&self) -> io::Result<()> {
        self.stored().map_or(Ok(()), |file| file.sync())?;

        let state = &mut *self.vfs.0.state.lock();
        if state.held.is_empty() {
            return Ok(());
        }
        self.vfs
            .store_held(state)
            .or_else(|error| if is_full(&error) { Ok(()) } else { Err(error) })
    }

    fn identity(&self) -> io::Result<Option<u128>> {
        self.content.lock().file.as_ref().map_or(Ok(None), |file| file.identity())
    }
}
