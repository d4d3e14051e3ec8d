//! A read-only file system whose files are fixed ranges of open files.
//!
//! An open file stays readable after a running node has deleted it, and a fixed range hides what
//! the node appends. So all readers of a view see the same log.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::vfs::{DirEntry, LockGuard, OpenMode, Vfs, VfsFile};

#[derive(Debug, Default)]
pub(super) struct FileView {
    files: BTreeMap<PathBuf, FileRange>,
}

#[derive(Debug, Clone)]
struct FileRange {
    file: Arc<dyn VfsFile>,
    range: Range<u64>,
}

impl FileView {
    /// Shows a range of an open file under `path`.
    pub(super) fn add(&mut self, path: PathBuf, file: Arc<dyn VfsFile>, range: Range<u64>) {
        self.files.insert(path, FileRange { file, range });
    }

    /// Shows a file of another file system with its current length.
    pub(super) fn add_file(&mut self, vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
        let file = vfs.open(path, OpenMode::Read)?;
        let len = file.len()?;
        self.add(path.to_path_buf(), file, 0..len);
        Ok(())
    }

    /// Shows the bytes of the file `from` that start at `position` under the path `to`.
    pub(super) fn add_tail(&mut self, from: &Path, position: u64, to: &Path) {
        if let Some(FileRange { file, range }) = self.files.get(from).cloned() {
            self.add(to.to_path_buf(), file, range.start + position..range.end);
        }
    }

    pub(super) fn hide(&mut self, path: &Path) {
        self.files.remove(path);
    }

    /// Hides all but the first `len` bytes of a file.
    pub(super) fn shorten(&mut self, path: &Path, len: u64) {
        if let Some(FileRange { range, .. }) = self.files.get_mut(path) {
            range.end = range.end.min(range.start + len);
        }
    }
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Vfs for FileView {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        if mode != OpenMode::Read {
            return read_only();
        }
        let file = self.files.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(file.clone()))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = BTreeSet::new();
        for path in self.files.keys().filter_map(|path| path.strip_prefix(dir).ok()) {
            let mut parts = path.iter();
            if let Some(name) = parts.next().and_then(|name| name.to_str()) {
                entries.insert(DirEntry { name: name.to_owned(), is_dir: parts.next().is_some() });
            }
        }

        if entries.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(entries.into_iter().collect())
    }

    fn exists(&self, path: &Path) -> bool {
        self.files.contains_key(path)
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn set_read_only(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn LockGuard>> {
        read_only()
    }
}

impl VfsFile for FileRange {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.len()?.saturating_sub(position);
        if left == 0 {
            return Ok(0);
        }
        let len = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        self.file.read_at(self.range.start + position, &mut buffer[..len])
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.range.end - self.range.start)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        read_only()
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        read_only()
    }

    fn sync(&self) -> io::Result<()> {
        read_only()
    }
}
