//! The file system interface of this crate.
//!
//! The trait is small and synchronous, so the same code can run on a simulated disk, `MemVfs`,
//! which loses unsynced data. Only what POSIX guarantees is assumed: data is durable after
//! [`VfsFile::sync`], and names after [`Vfs::sync_dir`]. After a failed sync, the state of all data
//! written since the last successful sync is unknown.

#[cfg(feature = "write")]
mod ballast;
#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(feature = "write")]
mod mem;
mod os;
#[cfg(feature = "write")]
mod overflow;
#[cfg(feature = "write")]
mod simulated_disk;

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use quorate_types::DiskSpace;

#[cfg(feature = "write")]
pub use ballast::{keep_ballast, release_ballast, shrink_ballast};
#[cfg(feature = "write")]
pub use mem::{Crash, MemVfs};
pub use os::OsVfs;
#[cfg(feature = "write")]
pub use overflow::OverflowVfs;

/// How to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading; the file must exist.
    Read,
    /// For reading and writing; created if it does not exist.
    Write,
    /// For reading and writing; created, or truncated if it exists.
    Truncate,
}

/// An entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The name within the directory. Names that are not Unicode are not listed.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
}

/// A file system. The module `conformance` checks everything that this crate relies on.
pub trait Vfs: fmt::Debug + Send + Sync + 'static {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>>;

    /// Renames a file, and replaces the target if it exists. Durable after [`Vfs::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable after [`Vfs::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// The entries of a directory, sorted by name.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;

    /// Creates a directory and its parents, durably.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable: created, renamed and removed files.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes a file read-only, which protects it from mistakes.
    fn set_read_only(&self, path: &Path) -> io::Result<()>;

    /// Locks a file exclusively until the guard is dropped, and creates it if it does not exist.
    /// The error is `WouldBlock` if the file is already locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>>;

    /// Whether a file exists.
    fn exists(&self, path: &Path) -> bool;

    /// The space for new files in a directory, or `None` if the space is unknown. Returns an error
    /// if the directory is read-only.
    fn space(&self, dir: &Path) -> io::Result<Option<DiskSpace>> {
        let _ = dir;
        Ok(None)
    }

    /// The free and the total number of inodes on the disk of a directory, if they are limited.
    fn inodes(&self, dir: &Path) -> Option<(u64, u64)> {
        let _ = dir;
        None
    }

    /// The space of a node that may keep `capacity` bytes in the files of `dir`, not counting
    /// subdirectories. Use a capacity for nodes that share a disk. Without one, the capacity is
    /// that of the whole [disk](Self::space).
    ///
    /// The available bytes are the least of what is left of the capacity, the disk's free bytes,
    /// and the same share of the capacity as is free of the [inodes](Self::inodes).
    fn space_within(&self, dir: &Path, capacity: Option<u64>) -> io::Result<Option<DiskSpace>> {
        let disk = self.space(dir)?;
        let mut space = match (capacity, disk) {
            (None, None) => return Ok(None),
            (None, Some(disk)) => disk,
            (Some(capacity), _) => {
                let mut used = 0u64;
                for file in self.list(dir)?.into_iter().filter(|entry| !entry.is_dir) {
                    used = used.saturating_add(self.file_size(&dir.join(file.name))?);
                }
                DiskSpace::of_share(capacity, used)
            }
        };

        let by_inodes = self.inodes(dir).and_then(|(free, total)| {
            let bytes =
                (u128::from(space.total_bytes) * u128::from(free)).checked_div(total.into());
            u64::try_from(bytes?).ok()
        });
        let limits = disk.map(|disk| disk.available_bytes).into_iter().chain(by_inodes);
        space.available_bytes = limits.fold(space.available_bytes, u64::min);
        Ok(Some(space))
    }

    /// The length of a file in bytes, or 0 if the file does not exist.
    fn file_size(&self, path: &Path) -> io::Result<u64> {
        zero_if_missing(self.open(path, OpenMode::Read).and_then(|file| file.len()))
    }

    /// The bytes that a file takes on the disk, which are fewer than its length if it is sparse.
    fn allocated_size(&self, path: &Path) -> io::Result<u64> {
        self.file_size(path)
    }

    /// The content of a file. The error is `InvalidData` if it is longer than `limit` bytes.
    fn read_all(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let len = file.len()?;
        if len > limit {
            let text = format!("the file has {len} bytes; the limit is {limit}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }

        let mut bytes = vec![0; len as usize];
        let read = read_full(&*file, 0, &mut bytes)?;
        bytes.truncate(read);
        Ok(bytes)
    }
}

fn zero_if_missing(size: io::Result<u64>) -> io::Result<u64> {
    match size {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        size => size,
    }
}

/// An open file. Handles may be used from several threads at once.
pub trait VfsFile: fmt::Debug + Send + Sync {
    /// Reads at most `buffer.len()` bytes from `position` on. Returns how many, which is 0 at the
    /// end of the file.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Writes all `bytes` at `position`. After an error, any part of them may be written.
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()>;

    /// The length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Changes the length of the file.
    fn truncate(&self, len: u64) -> io::Result<()>;

    /// Makes the file at least `len` bytes long, and takes that much space on the disk.
    fn allocate(&self, len: u64) -> io::Result<()> {
        let end = self.len()?;
        self.write_at(end, &vec![0; len.saturating_sub(end) as usize])
    }

    /// Makes the content and the length durable.
    fn sync(&self) -> io::Result<()>;

    /// Lets the next reads of synced bytes go to the device, if the system can be asked for that.
    fn drop_cache(&self) {}

    /// A number that is equal for two open handles only if they belong to one file, such as its
    /// device and inode. Without this number, a node does not notice that a file was replaced by
    /// another file of the same length.
    fn identity(&self) -> io::Result<Option<u128>> {
        Ok(None)
    }
}

/// Holds a lock until it is dropped.
pub trait LockGuard: fmt::Debug + Send + Sync {}

/// Reads until `buffer` is full or the file ends. Returns how many bytes were read.
pub fn read_full(file: &dyn VfsFile, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut read = 0;
    while read < buffer.len() {
        match file.read_at(position + read as u64, &mut buffer[read..]) {
            Ok(0) => break,
            Ok(more) => read += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

/// Reads `len` bytes, or fewer at the end of the file.
pub(crate) fn read_chunk(file: &dyn VfsFile, position: u64, len: u64) -> io::Result<Bytes> {
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let read = read_full(file, position, &mut bytes)?;
    bytes.truncate(read);
    Ok(Bytes::from(bytes))
}

/// Replaces a file atomically: writes and syncs a temporary file, renames it, and syncs the
/// directory.
pub fn replace_file(vfs: &dyn Vfs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = Path::new(&temporary);

    // The content is durable before the rename. Otherwise a crash could leave the name with an
    // empty file, and neither the old nor the new content.
    let file = vfs.open(temporary, OpenMode::Truncate)?;
    file.write_at(0, bytes).and_then(|()| file.sync()).inspect_err(|_| {
        // The part that was written may have taken the last free bytes of the disk.
        let _ = vfs.remove(temporary);
    })?;

    // Until the directory is synced, a crash can bring the old file back.
    vfs.rename(temporary, path)?;
    match path.parent() {
        Some(dir) => vfs.sync_dir(dir),
        None => Ok(()),
    }
}
