//! Checks that the files of an open log are still those in its directory.
//!
//! Writes and syncs of an open file succeed after it was deleted, moved or replaced, and after its
//! file system was detached. Without these checks, only the next start would show that the data is
//! gone.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_types::{DiskSpace, Offset};

use super::shared_log::Segment;
use super::{LogReader, MetadataLog};
use crate::error::{IoContext, StorageError};
use crate::file_names;
use crate::vfs::{OpenMode, Vfs, VfsFile, read_chunk};

/// The largest `meta.properties`, `quorum-state` or `.lock` that is compared.
const MAX_SMALL_FILE_BYTES: u64 = 1024 * 1024;

/// The files of a log directory that are neither segments nor snapshots, and that a start needs.
#[derive(Debug)]
pub(super) struct SmallFiles {
    /// `meta.properties` and `quorum-state`, if they exist.
    contents: BTreeMap<PathBuf, Vec<u8>>,
    /// `.lock`, if it exists. Another file with that name would let a second process into the
    /// directory.
    lock: Option<Arc<dyn VfsFile>>,
}

impl SmallFiles {
    /// The files of a directory that this process has locked.
    pub(super) fn read(vfs: &dyn Vfs, log_dir: &Path) -> SmallFiles {
        let partition_dir = log_dir.join(file_names::METADATA_PARTITION_DIR);
        let paths = [
            log_dir.join(file_names::META_PROPERTIES),
            partition_dir.join(file_names::QUORUM_STATE),
        ];
        let read = |path: PathBuf| {
            let content = vfs.read_all(&path, MAX_SMALL_FILE_BYTES).ok()?;
            Some((path, content))
        };

        let lock = log_dir.join(file_names::LOCK);
        SmallFiles {
            contents: paths.into_iter().filter_map(read).collect(),
            lock: if vfs.exists(&lock) { vfs.open(&lock, OpenMode::Write).ok() } else { None },
        }
    }

    /// The log has written one of the files.
    pub(super) fn on_replaced(&mut self, path: PathBuf, content: Vec<u8>) {
        self.contents.insert(path, content);
    }
}

impl MetadataLog {
    /// Call this after you have written `meta.properties` while the log is open. Otherwise
    /// [`check_files`](Self::check_files) reports the file as changed.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn on_meta_properties_written(&mut self) -> Result<(), StorageError> {
        let path = self.log_dir.join(file_names::META_PROPERTIES);
        let content = self.vfs.read_all(&path, MAX_SMALL_FILE_BYTES).context("read", &path)?;
        self.small_files.on_replaced(path, content);
        Ok(())
    }

    /// Checks that the segment which receives appends is still in the log directory. Writes to an
    /// open file succeed even after the file was deleted or replaced, but a restart would not find
    /// them.
    ///
    /// # Errors
    /// [`StorageError::FileChanged`] if a restart would not find the writes. After any other error,
    /// the result of the check is unknown.
    pub fn check_last_segment(&self) -> Result<(), StorageError> {
        let last = OpenSegment::of(&self.state.read().last_segment);
        last.check(&*self.vfs)
    }

    /// Checks that all files that a start needs are in place. Segments and snapshots are not read.
    ///
    /// # Errors
    /// For the first file that is not.
    pub fn check_files(&self) -> Result<(), StorageError> {
        // The cleaner may have deleted a file after the first attempt has listed it.
        self.check_segments_and_snapshot().or_else(|_| self.check_segments_and_snapshot())?;

        for (path, expected) in &self.small_files.contents {
            let file = open_by_name(&*self.vfs, path)?;
            let content = read_chunk(&*file, 0, expected.len() as u64 + 1).context("read", path)?;
            if content != *expected {
                return Err(file_changed(path, "changed"));
            }
        }

        match &self.small_files.lock {
            Some(lock) => check_identity(&*self.vfs, &self.log_dir.join(file_names::LOCK), &**lock),
            None => Ok(()),
        }
    }

    /// Syncs the log and writes to the disk without changing a file, so that an idle node notices a
    /// disk that hangs or fails.
    ///
    /// # Errors
    /// If a write or sync fails. The log is [stopped](MetadataLog::is_stopped) only if the failed
    /// operation was on the log's segments.
    pub fn probe_disk(&mut self) -> Result<(), StorageError> {
        // The next append waits for this probe, so a log without new writes is synced only after
        // a failure.
        let probed = self.rewrite_lock_file();
        self.has_unsynced_writes |= probed.is_err() || self.small_files.lock.is_none();
        self.sync()?;
        probed
    }

    fn rewrite_lock_file(&self) -> Result<(), StorageError> {
        // The sync of an unchanged file may not reach the disk. No start depends on the content of
        // this one.
        let Some(lock) = &self.small_files.lock else {
            return Ok(());
        };
        let path = self.log_dir.join(file_names::LOCK);
        let first_byte = read_chunk(&**lock, 0, 1).context("read", &path)?;
        lock.write_at(0, &first_byte).context("write", &path)?;
        lock.sync().context("sync", &path)
    }

    /// The space for the log, if the file system reports it.
    ///
    /// # Errors
    /// If the log could not create a file.
    pub fn disk_space(&self) -> Result<Option<DiskSpace>, StorageError> {
        self.vfs.space(&self.partition_dir).context("create files in", &self.partition_dir)
    }

    fn check_segments_and_snapshot(&self) -> Result<(), StorageError> {
        let (segments, latest) = {
            let state = self.state.read();
            let segments: Vec<_> = state.segments().map(OpenSegment::of).collect();
            (segments, state.snapshots.last().copied())
        };
        segments.iter().try_for_each(|segment| segment.check(&*self.vfs))?;

        let Some(snapshot) = latest else {
            return Ok(());
        };
        let path = self.partition_dir.join(file_names::snapshot_file_name(snapshot.id));
        if open_by_name(&*self.vfs, &path)?.len().context("read", &path)? != snapshot.size {
            return Err(file_changed(&path, "changed"));
        }
        Ok(())
    }
}

impl LogReader {
    /// Verifies the checksums of about `max_bytes` of batches, starting at `from`. Call this method
    /// repeatedly in the background to detect corruption before the batches are needed.
    ///
    /// Returns the offset for the next call, which wraps around to the start of the log after
    /// `end`. The records before `end` must not be truncated during the call.
    ///
    /// # Errors
    /// If the first batch is corrupt or cannot be read.
    pub fn verify_batches(
        &self,
        from: Offset,
        end: Offset,
        max_bytes: usize,
    ) -> Result<Offset, StorageError> {
        let start = self.start();
        let from = if (start..end).contains(&from) { from } else { start };
        if from >= end.min(self.end()) {
            return Ok(from);
        }

        match self.read(from, max_bytes) {
            Ok(batches) => match batches.last() {
                // The end of a growing log is another one in the next call.
                Some(last) if last.end_offset() >= end => Ok(start),
                Some(last) => Ok(last.end_offset()),
                None => Err(file_changed(&self.state.read().segment_of(from).path, "changed")),
            },
            // The cleaner or a snapshot from the leader has moved the start.
            Err(StorageError::OffsetOutOfRange { .. }) => Ok(from),
            Err(error) => Err(error),
        }
    }
}

/// A copy of a part of a [`Segment`], because the shared state is not locked during I/O.
struct OpenSegment {
    path: PathBuf,
    file: Arc<dyn VfsFile>,
    size: u64,
}

impl OpenSegment {
    fn of(segment: &Segment) -> OpenSegment {
        OpenSegment { path: segment.path.clone(), file: segment.file.clone(), size: segment.size }
    }

    fn check(&self, vfs: &dyn Vfs) -> Result<(), StorageError> {
        check_identity(vfs, &self.path, &*self.file)?;
        if self.file.len().context("read", &self.path)? < self.size {
            return Err(file_changed(&self.path, "truncated"));
        }
        Ok(())
    }
}

/// Checks that `path` is the name of an open file.
fn check_identity(vfs: &dyn Vfs, path: &Path, open: &dyn VfsFile) -> Result<(), StorageError> {
    let named = open_by_name(vfs, path)?;
    let describe = |file: &dyn VfsFile| Ok((file.identity()?, file.len()?));
    if describe(&*named).context("read", path)? != describe(open).context("read", path)? {
        return Err(file_changed(path, "replaced"));
    }
    Ok(())
}

fn open_by_name(vfs: &dyn Vfs, path: &Path) -> Result<Arc<dyn VfsFile>, StorageError> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match vfs.open(path, OpenMode::Read) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {
            Err(file_changed(path, "deleted, moved or unmounted"))
        }
        opened => opened.context("open", path),
    }
}

fn file_changed(path: &Path, change: &'static str) -> StorageError {
    StorageError::FileChanged { path: path.to_path_buf(), change }
}
