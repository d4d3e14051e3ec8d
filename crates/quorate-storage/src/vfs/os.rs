//! The operating system's file system.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{DirEntry, LockGuard, OpenMode, Vfs, VfsFile};

/// The operating system's file system. Files are synced with `fdatasync`. On Unix, only the owner
/// has access to new files, and files and directories that root creates get the owner of their
/// directory. On Windows, they inherit the permissions of their directory.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsVfs;

impl Vfs for OsVfs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        let file = match mode {
            OpenMode::Read => File::open(path)?,
            OpenMode::Write | OpenMode::Truncate => open_or_create(path, mode)?,
        };
        Ok(Arc::new(OsFile(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if let Ok(name) = entry.file_name().into_string() {
                let is_dir = entry.file_type()?.is_dir();
                entries.push(DirEntry { name, is_dir });
            }
        }

        entries.sort();
        Ok(entries)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
        }

        if let Some(parent) = parent_directory(dir) {
            self.create_dir_all(parent)?;
        }

        match fs::create_dir(dir) {
            Ok(()) => platform::inherit_directory_owner(dir),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }

        // The name of the new directory is an entry of its parent.
        self.sync_dir(parent_directory(dir).unwrap_or(Path::new(".")))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        platform::open_directory(dir)?.sync_all()
    }

    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        let mut permissions = fs::metadata(path)?.permissions();
        permissions.set_readonly(true);
        fs::set_permissions(path, permissions)
    }

    fn exists(&self, path: &Path) -> bool {
        path.is_file()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        let file = open_or_create(path, OpenMode::Write)?;
        try_lock_file(&file)?;
        Ok(Box::new(OsLock(file)))
    }

    /// Needs no file descriptor.
    fn file_size(&self, path: &Path) -> io::Result<u64> {
        super::zero_if_missing(std::fs::metadata(path).map(|file| file.len()))
    }

    #[cfg(unix)]
    fn allocated_size(&self, path: &Path) -> io::Result<u64> {
        use std::os::unix::fs::MetadataExt;
        super::zero_if_missing(fs::metadata(path).map(|file| file.blocks() * 512))
    }

    #[cfg(all(target_os = "linux", feature = "write"))]
    #[allow(clippy::useless_conversion, reason = "the types depend on the platform")]
    fn space(&self, dir: &Path) -> io::Result<Option<quorate_types::DiskSpace>> {
        nix::unistd::eaccess(dir, nix::unistd::AccessFlags::W_OK)?;
        let Ok(stats) = nix::sys::statvfs::statvfs(dir) else {
            return Ok(None);
        };

        // Free blocks are of no use without a free inode. Some file systems count neither.
        let has_inodes = stats.files() == 0 || stats.files_available() > 0;
        let bytes = |blocks| u64::from(blocks).saturating_mul(u64::from(stats.fragment_size()));
        let space = quorate_types::DiskSpace {
            available_bytes: if has_inodes { bytes(stats.blocks_available()) } else { 0 },
            total_bytes: bytes(stats.blocks()),
        };
        Ok(Some(space).filter(|space| space.total_bytes > 0))
    }

    #[cfg(all(target_os = "linux", feature = "write"))]
    #[allow(clippy::useless_conversion, reason = "the types depend on the platform")]
    fn inodes(&self, dir: &Path) -> Option<(u64, u64)> {
        let stats = nix::sys::statvfs::statvfs(dir).ok().filter(|stats| stats.files() > 0)?;
        Some((stats.files_available().into(), stats.files().into()))
    }
}

fn open_or_create(path: &Path, mode: OpenMode) -> io::Result<File> {
    let mut options = platform::private_file_options();
    options.read(true).write(true);

    // Most files exist, and an attempt to create one locks its directory.
    match options.clone().truncate(mode == OpenMode::Truncate).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => return result,
    }

    // Only a new file may change its owner. An existing name may be a link to any file of root.
    match options.clone().create_new(true).open(path) {
        Ok(file) => {
            platform::inherit_file_owner(&file, path);
            Ok(file)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            options.create(true).truncate(mode == OpenMode::Truncate).open(path)
        }
        Err(error) => Err(error),
    }
}

/// Locks a file exclusively. The lock conflicts with that of Java's `FileChannel.tryLock`. It
/// belongs to the open file and not to the process: it is held until this file is closed, even if
/// the process opens and closes the same file elsewhere.
#[cfg(all(target_os = "linux", feature = "write"))]
fn try_lock_file(file: &File) -> io::Result<()> {
    set_lock(file, nix::libc::F_WRLCK as nix::libc::c_short)
}

#[cfg(all(target_os = "linux", feature = "write"))]
fn set_lock(file: &File, kind: nix::libc::c_short) -> io::Result<()> {
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;

    let whole_file = libc::flock {
        l_type: kind,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };

    match fcntl(file, FcntlArg::F_OFD_SETLK(&whole_file)) {
        Ok(_) => Ok(()),
        Err(nix::Error::EAGAIN | nix::Error::EACCES) => Err(io::ErrorKind::WouldBlock.into()),
        Err(error) => Err(error.into()),
    }
}

/// The lock of the standard library is no substitute, because it does not exclude a running node.
#[cfg(all(target_os = "linux", not(feature = "write")))]
fn try_lock_file(_: &File) -> io::Result<()> {
    let text = "locking a file needs the feature `write` of quorate-storage";
    Err(io::Error::new(io::ErrorKind::Unsupported, text))
}

/// Locks a file exclusively. The lock conflicts only with that of other processes of this program.
#[cfg(not(target_os = "linux"))]
fn try_lock_file(file: &File) -> io::Result<()> {
    file.try_lock().map_err(|error| match error {
        fs::TryLockError::WouldBlock => io::ErrorKind::WouldBlock.into(),
        fs::TryLockError::Error(error) => error,
    })
}

/// The parent directory, or `None` for a relative path without one.
fn parent_directory(path: &Path) -> Option<&Path> {
    path.parent().filter(|parent| !parent.as_os_str().is_empty())
}

#[derive(Debug)]
struct OsFile(File);

impl VfsFile for OsFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        platform::read_at(&self.0, position, buffer)
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        platform::write_all_at(&self.0, position, bytes)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    #[cfg(all(target_os = "linux", feature = "write"))]
    fn allocate(&self, len: u64) -> io::Result<()> {
        let len = len.try_into().map_err(io::Error::other)?;
        Ok(nix::fcntl::posix_fallocate(&self.0, 0, len)?)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    #[cfg(all(target_os = "linux", feature = "write"))]
    fn drop_cache(&self) {
        let advice = nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED;
        let _ = nix::fcntl::posix_fadvise(&self.0, 0, 0, advice);
    }

    fn identity(&self) -> io::Result<Option<u128>> {
        platform::file_identity(&self.0)
    }
}

#[derive(Debug)]
struct OsLock(#[allow(dead_code, reason = "only held without the feature `write`")] File);

/// Closing the file is not enough. A child process that another thread is starting shares it until
/// its `exec`.
impl Drop for OsLock {
    fn drop(&mut self) {
        #[cfg(all(target_os = "linux", feature = "write"))]
        let _ = set_lock(&self.0, nix::libc::F_UNLCK as nix::libc::c_short);
        #[cfg(not(target_os = "linux"))]
        let _ = self.0.unlock();
    }
}

impl LockGuard for OsLock {}

#[cfg(unix)]
mod platform {
    use std::fs::{self, File, OpenOptions};
    use std::io;
    use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown, lchown};
    use std::path::Path;

    use super::parent_directory;

    /// The mode of new files. Only the owner has access, since segments and snapshots contain SCRAM
    /// credentials. File names are not secret, so the mode of directories depends on the umask.
    const FILE_MODE: u32 = 0o600;

    pub fn private_file_options() -> OpenOptions {
        let mut options = OpenOptions::new();
        options.mode(FILE_MODE);
        options
    }

    pub fn open_directory(dir: &Path) -> io::Result<File> {
        File::open(dir)
    }

    pub fn read_at(file: &File, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        file.read_at(buffer, position)
    }

    pub fn write_all_at(file: &File, position: u64, bytes: &[u8]) -> io::Result<()> {
        file.write_all_at(bytes, position)
    }

    pub fn file_identity(file: &File) -> io::Result<Option<u128>> {
        let metadata = file.metadata()?;
        Ok(Some(u128::from(metadata.dev()) << 64 | u128::from(metadata.ino())))
    }

    pub fn inherit_file_owner(file: &File, path: &Path) {
        if let Some((user, group)) = owner_to_inherit(path) {
            // A root without that capability keeps the file, and can use it.
            let _ = fchown(file, Some(user), Some(group));
        }
    }

    pub fn inherit_directory_owner(dir: &Path) {
        if let Some((user, group)) = owner_to_inherit(dir) {
            let _ = lchown(dir, Some(user), Some(group));
        }
    }

    /// The user and the group of the directory, if root has created `path` in that of another user.
    ///
    /// Operators format, recover and back up with `sudo`. The node or the nightly job, which runs
    /// as the owner of the directory, could not read those files otherwise.
    fn owner_to_inherit(path: &Path) -> Option<(u32, u32)> {
        const ROOT: u32 = 0;
        if fs::symlink_metadata(path).ok()?.uid() != ROOT {
            return None;
        }

        let directory = fs::metadata(parent_directory(path).unwrap_or(Path::new("."))).ok()?;
        (directory.uid() != ROOT).then(|| (directory.uid(), directory.gid()))
    }
}

#[cfg(windows)]
mod platform {
    use std::fs::{File, OpenOptions};
    use std::io;
    use std::os::windows::fs::{FileExt, OpenOptionsExt};
    use std::path::Path;

    /// Windows opens a directory only with this flag.
    const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

    pub fn private_file_options() -> OpenOptions {
        OpenOptions::new()
    }

    /// Only a handle with write access can be synced.
    pub fn open_directory(dir: &Path) -> io::Result<File> {
        OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir)
    }

    pub fn read_at(file: &File, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        file.seek_read(buffer, position)
    }

    pub fn write_all_at(file: &File, position: u64, bytes: &[u8]) -> io::Result<()> {
        let mut written = 0;
        while written < bytes.len() {
            match file.seek_write(&bytes[written..], position + written as u64)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                length => written += length,
            }
        }
        Ok(())
    }

    /// Stable Rust cannot read the index of a file.
    pub fn file_identity(_: &File) -> io::Result<Option<u128>> {
        Ok(None)
    }

    pub fn inherit_file_owner(_: &File, _: &Path) {}

    pub fn inherit_directory_owner(_: &Path) {}
}

#[cfg(all(test, feature = "write"))]
mod tests {
    use super::*;

    #[test]
    fn a_lock_ends_although_a_child_process_shares_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(".lock");
        let file = open_or_create(&path, OpenMode::Write).unwrap();
        try_lock_file(&file).unwrap();

        let _inherited = file.try_clone().unwrap();
        drop(OsLock(file));
        OsVfs.lock(&path).unwrap();
    }
}
