//! A simulated disk that loses unsynced data in a crash, and can inject faults.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_types::{DiskSpace, Rng};

use super::simulated_disk::{FileId, SimulatedDisk};
use super::{DirEntry, LockGuard, OpenMode, Vfs, VfsFile};

/// The size that a disk reports while its space is limited.
const TOTAL_BYTES: u64 = 1 << 30;

/// A simulated disk; clones share it.
///
/// Directories are durable at once, everything else once it is synced. After [`MemVfs::crash`] all
/// open files are unusable, as after the end of a process.
///
/// ```
/// use std::path::Path;
/// use quorate_storage::vfs::{Crash, MemVfs, OpenMode, Vfs, VfsFile};
///
/// let disk = MemVfs::new();
/// disk.create_dir_all(Path::new("/data"))?;
/// let file = disk.open(Path::new("/data/log"), OpenMode::Write)?;
/// disk.sync_dir(Path::new("/data"))?;
/// file.write_at(0, b"kept")?;
/// file.sync()?;
/// file.write_at(4, b" lost")?;
/// disk.crash(Crash::LoseUnsynced);
/// assert_eq!(disk.read_all(Path::new("/data/log"), 100)?, b"kept");
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Default)]
pub struct MemVfs {
    disk: Arc<Mutex<SimulatedDisk>>,
}

/// Does not show the disk's content.
impl fmt::Debug for MemVfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemVfs")
    }
}

/// What happens to unsynced data.
#[derive(Debug)]
pub enum Crash<'a> {
    /// All unsynced data is lost.
    LoseUnsynced,
    /// A random part survives: the first changes of file names, and a prefix of each file's
    /// unsynced data, possibly followed by zeros. This is the behaviour of file systems that extend
    /// a file after its blocks are written.
    Torn(&'a mut Rng),
}

impl MemVfs {
    /// An empty disk.
    pub fn new() -> MemVfs {
        MemVfs::default()
    }

    /// Another disk with the files as they are now, like a backup. All its data is synced, and the
    /// copy has neither the locks nor the faults of this disk.
    ///
    /// ```
    /// use std::path::Path;
    /// use quorate_storage::vfs::{Crash, MemVfs, OpenMode, Vfs};
    ///
    /// let disk = MemVfs::new();
    /// let path = Path::new("/data/log");
    /// disk.create_dir_all(Path::new("/data"))?;
    /// let file = disk.open(path, OpenMode::Write)?;
    /// file.write_at(0, b"before")?;
    ///
    /// let copy = disk.copy();
    /// file.write_at(0, b"after!")?;
    /// copy.crash(Crash::LoseUnsynced);
    /// assert_eq!(copy.read_all(path, 100)?, b"before");
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn copy(&self) -> MemVfs {
        MemVfs { disk: Arc::new(Mutex::new(self.disk().durable_copy())) }
    }

    /// Simulates a power failure, which also ends all injected faults.
    pub fn crash(&self, crash: Crash<'_>) {
        self.disk().crash(match crash {
            Crash::LoseUnsynced => None,
            Crash::Torn(rng) => Some(rng),
        });
    }

    /// Like a crash with [`Crash::Torn`], but the unsynced pages of a file reach the disk in any
    /// order. So a hole can precede data that has survived. Choose pages that are smaller than what
    /// you write between two syncs.
    pub fn crash_with_reordered_pages(&self, page_bytes: usize, rng: &mut Rng) {
        self.disk().write_back_pages(page_bytes.max(1), rng);
        self.crash(Crash::Torn(rng));
    }

    /// Limits how many more bytes can be written, or removes the limit.
    pub fn set_space_left(&self, bytes: Option<u64>) {
        self.disk().faults.free_space = bytes;
    }

    /// Gives the disk a size, as if other files took the rest of it, or makes it infinite again.
    /// Unlike with [`set_space_left`](Self::set_space_left), removing a file frees its bytes, and a
    /// power failure changes nothing.
    pub fn set_space(&self, space: Option<DiskSpace>) {
        self.disk().set_space(space);
    }

    /// After `successful` more syncs of files or directories, the next `failing` syncs fail.
    pub fn fail_syncs(&self, successful: u64, failing: u64) {
        self.disk().faults.failing_syncs = Some((successful, failing));
    }

    /// Makes reads of all files fail whose path contains this text. `None` ends the fault.
    pub fn fail_reads_of(&self, part: Option<&str>) {
        self.disk().faults.failing_read_path = part.map(str::to_owned);
    }

    /// Makes all reads of one byte of a file fail, also after a crash. If the fault `is_curable`, a
    /// write of that byte ends it, as on a disk that remaps its bad sectors.
    ///
    /// # Errors
    /// If the file does not exist.
    pub fn make_unreadable(&self, path: &Path, position: u64, is_curable: bool) -> io::Result<()> {
        self.disk().make_unreadable(path, position, is_curable)
    }

    /// Flips a bit of a synced byte. Reads see that only after a crash or [`VfsFile::drop_cache`].
    ///
    /// # Errors
    /// If the file does not exist.
    pub fn flip_below_cache(&self, path: &Path, position: u64) -> io::Result<()> {
        self.disk().flip_below_cache(path, position)
    }

    /// The number of syncs so far.
    pub fn sync_count(&self) -> u64 {
        self.disk().syncs
    }

    /// All files with their content, by path.
    pub fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        self.disk().files().map(|(path, bytes)| (path.to_path_buf(), bytes.to_vec())).collect()
    }

    /// The disk stays usable after a panic in a thread that had locked it.
    fn disk(&self) -> MutexGuard<'_, SimulatedDisk> {
        self.disk.lock()
    }
}

impl Vfs for MemVfs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        let mut disk = self.disk();
        let id = match mode {
            OpenMode::Read => disk.find_file(path)?,
            OpenMode::Write | OpenMode::Truncate => disk.find_or_create_file(path)?,
        };
        if mode == OpenMode::Truncate {
            disk.truncate(id, 0)?;
        }

        disk.add_handle(id)?;
        Ok(Arc::new(MemFile { vfs: self.clone(), path: path.to_path_buf(), id }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk().rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk().remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let children = self.disk().list_dir(dir)?;
        Ok(children.into_iter().map(|(name, is_dir)| DirEntry { name, is_dir }).collect())
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk().create_dirs(dir);
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk().sync_dir(dir)
    }

    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        self.disk().find_file(path).map(|_| ())
    }

    fn exists(&self, path: &Path) -> bool {
        self.disk().find_file(path).is_ok()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        let mut disk = self.disk();
        if !disk.locks.insert(path.to_path_buf()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemLock { vfs: self.clone(), path: path.to_path_buf(), crashes: disk.crashes }))
    }

    fn space(&self, _: &Path) -> io::Result<Option<DiskSpace>> {
        let disk = self.disk();
        let with_fault =
            |left| DiskSpace { available_bytes: left, total_bytes: TOTAL_BYTES.max(left) };
        Ok(disk.faults.free_space.map(with_fault).or_else(|| disk.space()))
    }
}

#[derive(Debug)]
struct MemFile {
    vfs: MemVfs,
    path: PathBuf,
    id: FileId,
}

impl VfsFile for MemFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.vfs.disk().read(&self.path, self.id, position, buffer)
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.vfs.disk().write(self.id, position, bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.vfs.disk().len(self.id)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.vfs.disk().truncate(self.id, len)
    }

    fn sync(&self) -> io::Result<()> {
        self.vfs.disk().sync(self.id)
    }

    fn drop_cache(&self) {
        self.vfs.disk().drop_cache(self.id);
    }

    fn identity(&self) -> io::Result<Option<u128>> {
        Ok(Some(self.id.into()))
    }
}

impl Drop for MemFile {
    fn drop(&mut self) {
        self.vfs.disk().remove_handle(self.id);
    }
}

#[derive(Debug)]
struct MemLock {
    vfs: MemVfs,
    path: PathBuf,
    crashes: u64,
}

impl LockGuard for MemLock {}

impl Drop for MemLock {
    fn drop(&mut self) {
        let mut disk = self.vfs.disk();
        // A crash has released the lock, and it may have been acquired again.
        if disk.crashes == self.crashes {
            disk.locks.remove(&self.path);
        }
    }
}
