//! Writes a log directory that begins with a snapshot.
//!
//! `meta.properties` is written first under another name, and renamed last. No node starts without
//! the file. The other name shows that all files of the directory come from an interrupted run, so
//! the next run may delete them. A directory that has merely lost its `meta.properties` is never
//! touched.

use std::io;
use std::path::Path;

use quorate_storage::file_names::{
    self, LOCK, META_PROPERTIES, METADATA_PARTITION_DIR, QUORUM_STATE,
};
use quorate_storage::vfs::{DirEntry, LockGuard, OpenMode, Vfs};
use quorate_storage::{LogFiles, MetaProperties, QuorumState, StorageError};
use quorate_types::{KRaftVersion, OffsetAndEpoch, WallTime};

use super::ContinuationError;
use crate::bootstrap::INITIAL_VOTERS_FILE;
use crate::snapshots::SnapshotContent;

/// The name of `meta.properties` until all other files are durable.
const PENDING_META_PROPERTIES: &str = "meta.properties.recovering";

/// The root of a file system has this directory.
const LOST_AND_FOUND: &str = "lost+found";

/// Checks that a log directory is missing, empty, or left by an interrupted [`write_directory`].
/// Changes nothing.
///
/// # Errors
/// [`ContinuationError::NotEmpty`], or [`StorageError::Locked`] if a process uses the directory.
pub fn check_target(vfs: &dyn Vfs, log_dir: &Path) -> Result<(), ContinuationError> {
    // Locking would create the file.
    if vfs.exists(&log_dir.join(LOCK)) {
        lock_directory(vfs, log_dir)?;
    }
    check_is_empty(vfs, log_dir)
}

/// Writes a log directory whose log begins with the snapshot `id`. Creates the directory if it is
/// missing. `progress` gets the number of bytes that are written so far.
///
/// # Errors
/// As [`check_target`], or if a file cannot be written. The call can be repeated then.
pub fn write_directory(
    vfs: &dyn Vfs,
    log_dir: &Path,
    meta: &MetaProperties,
    id: OffsetAndEpoch,
    content: &mut dyn SnapshotContent,
    now: WallTime,
    progress: &mut dyn FnMut(u64),
) -> Result<(), ContinuationError> {
    // The first check keeps the lock file out of a foreign directory. The second check runs under
    // the lock.
    check_target(vfs, log_dir)?;
    vfs.create_dir_all(log_dir).map_err(failed("create", log_dir))?;
    let _lock = lock_directory(vfs, log_dir)?;
    check_is_empty(vfs, log_dir)?;

    let pending = log_dir.join(PENDING_META_PROPERTIES);
    write_file(vfs, &pending, &meta.encode(now))?;
    vfs.sync_dir(log_dir).map_err(failed("sync", log_dir))?;

    let dir = log_dir.join(METADATA_PARTITION_DIR);
    vfs.create_dir_all(&dir).map_err(failed("create", &dir))?;

    // A controller with a log does not start without this file. The file is written first, because
    // it keeps the directory from being mistaken for empty and formatted. Controllers read both
    // versions of the file.
    let state = QuorumState { epoch: id.epoch, ..QuorumState::default() };
    write_file(vfs, &dir.join(QUORUM_STATE), &state.encode(KRaftVersion::DYNAMIC))?;
    vfs.sync_dir(&dir).map_err(failed("sync", &dir))?;
    for entry in list_directory(vfs, &dir)?.into_iter().filter(|entry| entry.name != QUORUM_STATE) {
        let path = dir.join(entry.name);
        vfs.remove(&path).map_err(failed("remove", &path))?;
    }

    write_snapshot(vfs, &dir.join(file_names::snapshot_file_name(id)), content, progress)?;
    write_file(vfs, &LogFiles::list(vfs, log_dir)?.segment_path(id.offset), &[])?;
    vfs.sync_dir(&dir).map_err(failed("sync", &dir))?;

    // A controller that knows only addresses tells its own directory from a broker's by this file.
    // The file names no voters, because the snapshot has them.
    write_file(vfs, &log_dir.join(INITIAL_VOTERS_FILE), b"\n")?;
    vfs.sync_dir(log_dir).map_err(failed("sync", log_dir))?;

    vfs.rename(&pending, &log_dir.join(META_PROPERTIES)).map_err(failed("rename", &pending))?;
    Ok(vfs.sync_dir(log_dir).map_err(failed("sync", log_dir))?)
}

fn check_is_empty(vfs: &dyn Vfs, log_dir: &Path) -> Result<(), ContinuationError> {
    let entries = list_directory(vfs, log_dir)?;
    let is_interrupted = entries.iter().any(|entry| entry.name == PENDING_META_PROPERTIES);
    let is_data = |entry: &DirEntry| match entry.name.as_str() {
        LOCK | LOST_AND_FOUND | PENDING_META_PROPERTIES => false,
        METADATA_PARTITION_DIR | INITIAL_VOTERS_FILE => !is_interrupted,
        _ => true,
    };

    match entries.into_iter().find(is_data) {
        Some(DirEntry { name, .. }) => {
            Err(ContinuationError::NotEmpty { directory: log_dir.to_owned(), name })
        }
        None => Ok(()),
    }
}

fn write_snapshot(
    vfs: &dyn Vfs,
    path: &Path,
    content: &mut dyn SnapshotContent,
    progress: &mut dyn FnMut(u64),
) -> Result<(), ContinuationError> {
    let file = vfs.open(path, OpenMode::Truncate).map_err(failed("create", path))?;
    let mut size = 0;
    while let Some(batch) = content.next_batch()? {
        file.write_at(size, &batch).map_err(failed("write", path))?;
        size += batch.len() as u64;
        progress(size);
    }

    file.sync().map_err(failed("sync", path))?;
    Ok(vfs.set_read_only(path).map_err(failed("change permissions of", path))?)
}

fn write_file(vfs: &dyn Vfs, path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let file = vfs.open(path, OpenMode::Truncate).map_err(failed("create", path))?;
    file.write_at(0, bytes).map_err(failed("write", path))?;
    file.sync().map_err(failed("sync", path))
}

/// The entries of a directory; none if it is missing.
fn list_directory(vfs: &dyn Vfs, dir: &Path) -> Result<Vec<DirEntry>, StorageError> {
    match vfs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.map_err(failed("list", dir)),
    }
}

fn lock_directory(vfs: &dyn Vfs, log_dir: &Path) -> Result<Box<dyn LockGuard>, StorageError> {
    let path = log_dir.join(LOCK);
    match vfs.lock(&path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(StorageError::Locked { path })
        }
        lock => lock.map_err(failed("lock", &path)),
    }
}

/// Adds the operation and the path to an error.
fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    move |error| StorageError::Io { operation, path: path.to_owned(), error }
}
