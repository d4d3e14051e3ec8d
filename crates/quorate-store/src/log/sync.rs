//! Writes and syncs the last segment of a log while the replica goes on.
//!
//! An append only queues its bytes. So the thread that serves all partitions never waits for a
//! disk, not even if the system blocks writes to the page cache.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_storage::vfs::{OpenMode, Vfs, VfsFile};
use quorate_types::Offset;

use super::files::sync_directory;
use crate::io_errors::classify;

/// A segment with unsynced bytes. Each step has its own lock, so that an append waits for no write,
/// and a write for no sync.
#[derive(Debug)]
pub(super) struct UnsyncedFile {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    queue: Mutex<VecDeque<Bytes>>,
    written: Mutex<Written>,
    /// The length at the last good sync, or `None` after a failure. The system reports a failure
    /// only once, so a concurrent or later sync would succeed.
    synced_bytes: Mutex<Option<u64>>,
}

#[derive(Debug, Default)]
struct Written {
    bytes: u64,
    /// The file is open from a write until its sync, because the system reports a failed write only
    /// to the descriptors that were open at the time.
    file: Option<Arc<dyn VfsFile>>,
    /// Until then, the file may have unsynced bytes of an earlier process.
    was_opened: bool,
    is_abandoned: bool,
}

impl UnsyncedFile {
    /// Continues a file that has so many bytes, or is missing if they are 0.
    pub(super) fn new(vfs: Arc<dyn Vfs>, path: PathBuf, bytes: u64) -> UnsyncedFile {
        UnsyncedFile {
            vfs,
            path,
            queue: Mutex::default(),
            written: Mutex::new(Written { bytes, ..Written::default() }),
            synced_bytes: Mutex::new(Some(bytes)),
        }
    }

    pub(super) fn append(&self, bytes: Bytes) {
        self.queue.lock().push_back(bytes);
    }

    /// Waits for a running write, and prevents all further ones.
    pub(super) fn abandon(&self) {
        self.written.lock().is_abandoned = true;
    }

    /// Writes the queued bytes. After a temporary error, they stay in the queue.
    pub(super) fn write(&self) -> io::Result<()> {
        let written = &mut *self.written.lock();
        self.write_queue(written).map_err(|error| classify(&self.path, error))
    }

    fn write_queue(&self, written: &mut Written) -> io::Result<()> {
        if written.is_abandoned {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let queued = self.queue.lock().clone();
        if queued.is_empty() && written.was_opened {
            return Ok(());
        }

        let file = written.file.clone().map_or_else(|| self.open(written.bytes), Ok)?;
        written.file = Some(file.clone());
        written.was_opened = true;
        for bytes in queued {
            if let Err(error) = file.write_at(written.bytes, &bytes) {
                // The part that was written may have taken the last bytes of the disk.
                file.truncate(written.bytes).map_err(io::Error::other)?;
                return Err(error);
            }
            written.bytes += bytes.len() as u64;
            self.queue.lock().pop_front();
        }
        Ok(())
    }

    fn open(&self, expected: u64) -> io::Result<Arc<dyn VfsFile>> {
        let file = self.vfs.open(&self.path, OpenMode::Write)?;
        let bytes = file.len()?;
        if bytes != expected {
            let problem = format!("it has {bytes} bytes instead of {expected}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        Ok(file)
    }

    /// Makes all appended bytes durable, and closes the file.
    fn sync(&self) -> io::Result<()> {
        let failure =
            |cause| io::Error::other(format!("cannot sync {}: {cause}", self.path.display()));
        let mut state = self.synced_bytes.lock();
        let synced_bytes = state.ok_or_else(|| failure("an earlier sync has failed".into()))?;

        // A log that waits for space must not hold its descriptor meanwhile.
        let result = self.write();
        let (file, bytes) = {
            let written = self.written.lock();
            (written.file.clone(), written.bytes)
        };
        if let Some(file) = file
            && let Err(error) = file.sync()
        {
            // The page cache would show the unwritten bytes to the next process.
            let _ = file.truncate(synced_bytes);
            self.abandon();
            *state = None;
            return Err(failure(error.to_string()));
        }

        *state = Some(bytes);
        let written = &mut *self.written.lock();
        written.file.take_if(|_| written.bytes == bytes);
        result
    }
}

/// Makes the entries before `end` durable.
#[derive(Debug)]
pub(crate) struct LogSync {
    pub(super) file: Arc<UnsyncedFile>,
    pub(super) end: Offset,
    /// The directory, unless the names of the log's files are known to be durable.
    pub(super) directory: Option<PathBuf>,
}

impl LogSync {
    /// The bytes that only the memory has.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.file.queue.lock().iter().map(Bytes::len).sum()
    }

    pub(crate) fn run(self) -> io::Result<FinishedSync> {
        self.file.sync()?;
        if let Some(directory) = &self.directory {
            sync_directory(&*self.file.vfs, directory)?;
        }
        Ok(FinishedSync(self))
    }
}

/// The proof that a sync has succeeded.
#[derive(Debug)]
pub(crate) struct FinishedSync(pub(super) LogSync);
