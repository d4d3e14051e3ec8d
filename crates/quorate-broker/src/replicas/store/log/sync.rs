//! Syncs the last segment of a log while the replica goes on.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_storage::vfs::{Vfs, VfsFile};
use quorate_types::Offset;

use super::files::sync_directory;

/// A segment with unsynced bytes. It stays open until they are synced, because the system reports a
/// failed write only to the descriptors that were open at the time.
#[derive(Debug)]
pub(super) struct UnsyncedFile {
    pub file: Arc<dyn VfsFile>,
    path: PathBuf,
    /// The system reports a failure only once, so a concurrent or later sync would succeed.
    has_failed: Mutex<bool>,
}

impl UnsyncedFile {
    pub(super) fn new(file: Arc<dyn VfsFile>, path: PathBuf) -> UnsyncedFile {
        UnsyncedFile { file, path, has_failed: Mutex::new(false) }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let mut has_failed = self.has_failed.lock();
        let result = match *has_failed {
            true => Err(io::Error::other("an earlier sync has failed")),
            false => self.file.sync(),
        };
        *has_failed = result.is_err();
        result.map_err(|error| {
            io::Error::other(format!("cannot sync {}: {error}", self.path.display()))
        })
    }
}

/// Makes the entries before `end` durable.
#[derive(Debug)]
pub(in crate::replicas::store) struct LogSync {
    pub(super) file: Arc<UnsyncedFile>,
    pub(super) end: Offset,
    /// The directory, unless the names of the log's files are known to be durable.
    pub(super) directory: Option<(Arc<dyn Vfs>, PathBuf)>,
}

impl LogSync {
    pub(in crate::replicas::store) fn run(self) -> io::Result<FinishedSync> {
        self.file.sync()?;
        if let Some((vfs, directory)) = &self.directory {
            sync_directory(&**vfs, directory)?;
        }
        Ok(FinishedSync(self))
    }
}

/// The proof that a sync has succeeded.
#[derive(Debug)]
pub(in crate::replicas::store) struct FinishedSync(pub(super) LogSync);
