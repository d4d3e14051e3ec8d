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
    /// The length at the last good sync, or `None` after a failure. The system reports a failure
    /// only once, so a concurrent or later sync would succeed.
    synced_bytes: Mutex<Option<u64>>,
}

impl UnsyncedFile {
    pub(super) fn new(file: Arc<dyn VfsFile>, path: PathBuf, bytes: u64) -> UnsyncedFile {
        UnsyncedFile { file, path, synced_bytes: Mutex::new(Some(bytes)) }
    }

    /// Whether the first `bytes` need no further sync. The call waits for a running sync.
    pub(super) fn is_synced(&self, bytes: u64) -> bool {
        self.synced_bytes.lock().is_some_and(|synced_bytes| synced_bytes >= bytes)
    }

    /// Makes at least the first `bytes` durable.
    pub(super) fn sync(&self, bytes: u64) -> io::Result<()> {
        let failure =
            |cause| io::Error::other(format!("cannot sync {}: {cause}", self.path.display()));
        let mut state = self.synced_bytes.lock();
        let synced_bytes =
            state.take().ok_or_else(|| failure("an earlier sync has failed".into()))?;

        if let Err(error) = self.file.sync() {
            // The page cache would show the unwritten bytes to the next process.
            let _ = self.file.truncate(synced_bytes);
            return Err(failure(error.to_string()));
        }
        *state = Some(synced_bytes.max(bytes));
        Ok(())
    }
}

/// Makes the entries before `end` durable.
#[derive(Debug)]
pub(crate) struct LogSync {
    pub(super) file: Arc<UnsyncedFile>,
    pub(super) end: Offset,
    pub(super) bytes: u64,
    /// The directory, unless the names of the log's files are known to be durable.
    pub(super) directory: Option<(Arc<dyn Vfs>, PathBuf)>,
}

impl LogSync {
    pub(crate) fn run(self) -> io::Result<FinishedSync> {
        self.file.sync(self.bytes)?;
        if let Some((vfs, directory)) = &self.directory {
            sync_directory(&**vfs, directory)?;
        }
        Ok(FinishedSync(self))
    }
}

/// The proof that a sync has succeeded.
#[derive(Debug)]
pub(crate) struct FinishedSync(pub(super) LogSync);
