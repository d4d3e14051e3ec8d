//! Backups: the whole state of a service in one file.
//!
//! A backup is a snapshot in the format of the log's own snapshots. Its first record contains the name of the service
//! and the offset at which the log continues, so offsets never repeat. It contains neither voters nor the id of
//! a deployment. The replicas that are restored from it found a new deployment, so no directory of an earlier one can
//! mix with them, not even one that was restored from the same file.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_node::replica::CodecError;
use quorate_node::snapshots::SnapshotContent;
use quorate_protocol::snapshot::{SnapshotEntry, SnapshotHeader};
use quorate_runtime::{Clock, os_seeded_rng};
use quorate_storage::vfs::{OpenMode, OsVfs, Vfs, replace_file};
use quorate_storage::{
    LogFiles, MetaProperties, MetadataLog, QuorumState, RecoveredState, SnapshotFile, StorageError,
    file_names,
};
use quorate_types::{DirectoryId, KRaftVersion, NodeId, Offset, OffsetAndEpoch};

use crate::client::RequestError;
use crate::directory::{is_of_service, restored_cluster_id};
use crate::encoding::{self, RecordDecoder, SnapshotEncoder};
use crate::state_machine::{FullState, LogRecord, StateMachine};

/// Combines the CRCs of batches so that their order matters: the 64-bit prime of FNV.
const CHECKSUM_MULTIPLIER: u64 = 0x0100_0000_01b3;

/// The reason why a backup cannot be written or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The state cannot be read from the service.
    #[error("the state cannot be read: {0}")]
    Read(#[from] RequestError),
    /// A file cannot be read or written.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The files of a replica or the backup are damaged, incomplete, or belong to another service.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The file is a snapshot, but not a backup.
    #[error("{path} is not a backup")]
    NotABackup {
        /// The file.
        path: PathBuf,
    },
    /// The backup belongs to another service.
    #[error("{path} is a backup of the service {found}, not of {expected}")]
    OtherService {
        /// The file.
        path: PathBuf,
        /// The service that has written it.
        found: String,
        /// The service that was requested.
        expected: String,
    },
    /// A record cannot be read or written, for example because it is from a later version of the service.
    #[error("{0}")]
    Record(CodecError),
    /// The directory is not empty.
    #[error("{directory} is not empty; a backup is restored only to an empty directory")]
    NotEmpty {
        /// The directory.
        directory: PathBuf,
    },
}

/// Adds the path to an error.
fn io_error(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    let path = path.to_owned();
    |error| BackupError::Io { path, error }
}

/// Writes a state into a file, which becomes visible when it is complete.
pub(crate) fn write_backup<S: StateMachine>(
    full: FullState<S>,
    end: OffsetAndEpoch,
    path: &Path,
) -> Result<(), BackupError> {
    let now = Clock::new().now().wall;
    let header = SnapshotHeader { last_contained_log_timestamp: now, ..SnapshotHeader::default() };
    let first = LogRecord::Backup { end: end.offset.0, service: S::name().to_owned() };
    let mut content = SnapshotEncoder::new(Some(first), full, &header, end.epoch, now)
        .map_err(BackupError::Record)?;

    // Another backup to the same path may be running.
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{:016x}.tmp", os_seeded_rng().next_u64()));
    let temporary = PathBuf::from(temporary);
    let written = write_batches(&mut content, &temporary)
        .and_then(|()| OsVfs.rename(&temporary, path).map_err(io_error(path)));
    if written.is_err() {
        // It may not even exist.
        let _ = fs::remove_file(&temporary);
        return written;
    }
    sync_parent(path)
}

fn write_batches(content: &mut SnapshotEncoder, path: &Path) -> Result<(), BackupError> {
    let file = OsVfs.open(path, OpenMode::Truncate).map_err(io_error(path))?;
    let mut size = 0;
    while let Some(batch) = content.next_batch().map_err(BackupError::Record)? {
        file.write_at(size, &batch).map_err(io_error(path))?;
        size += batch.len() as u64;
    }
    file.sync().map_err(io_error(path))
}

fn sync_parent(path: &Path) -> Result<(), BackupError> {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    OsVfs.sync_dir(parent).map_err(io_error(parent))
}

/// Writes a backup from the directory of a replica that is not running, for example of the only one that is left. It
/// does not change the directory.
///
/// The backup contains all records in the directory. The replica may miss the last requests that were acknowledged,
/// unless it led the service, and may have records of requests that were not acknowledged. If several replicas are
/// left, use the backup with the largest returned position.
///
/// # Errors
/// If the directory is in use, damaged or belongs to another service, or the backup cannot be written.
pub fn backup_from_directory<S: StateMachine>(
    directory: impl AsRef<Path>,
    path: impl AsRef<Path>,
) -> Result<OffsetAndEpoch, BackupError> {
    let directory = directory.as_ref();
    let properties = MetaProperties::read(&OsVfs, directory)?;
    if let Some(found) = properties.cluster_id.filter(|id| !is_of_service::<S>(id)) {
        return Err(BackupError::Storage(StorageError::ForeignDirectory {
            path: directory.join(file_names::META_PROPERTIES),
            property: "cluster.id",
            found,
            expected: S::name().to_owned(),
        }));
    }

    let lock = directory.join(file_names::LOCK);
    let _lock = match OsVfs.exists(&lock).then(|| OsVfs.lock(&lock)) {
        Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {
            return Err(StorageError::Locked { path: lock }.into());
        }
        // The directory may be read-only.
        lock => lock,
    };

    let recovered = MetadataLog::verify(&OsVfs, directory)?;
    let full = load_state::<S>(directory, &recovered)?;
    let end = OffsetAndEpoch { offset: recovered.end, epoch: recovered.last_epoch() };
    write_backup(full, end, path.as_ref())?;
    Ok(end)
}

/// Loads the last snapshot of a log, and the records after it.
fn load_state<S: StateMachine>(
    directory: &Path,
    recovered: &RecoveredState,
) -> Result<FullState<S>, BackupError> {
    let files = LogFiles::list(&OsVfs, directory)?;
    let mut full = FullState::<S>::default();
    let mut next = Offset::ZERO;

    if let Some(id) = recovered.latest_snapshot() {
        let mut records = RecordDecoder::default();
        for entry in files.open_snapshot(id)?.entries() {
            if let SnapshotEntry::Data(batch) = entry? {
                apply_records(&mut full, records.decode::<S>(&batch))?;
            }
        }
        records.finish().map_err(BackupError::Record)?;
        next = id.offset;
    }

    for base in files.segments() {
        let mut segment = files.open_segment(*base)?;
        while let Some((_, batch)) = segment.next_batch()? {
            if batch.base_offset() < next || batch.end_offset() > recovered.end {
                continue;
            }
            next = batch.end_offset();
            if !batch.is_control() {
                apply_records(&mut full, encoding::log_records::<S>(&batch))?;
            }
        }
    }

    Ok(full)
}

fn apply_records<S: StateMachine>(
    full: &mut FullState<S>,
    records: impl Iterator<Item = Result<LogRecord<S::Record>, CodecError>>,
) -> Result<(), BackupError> {
    for record in records {
        full.apply(&record.map_err(BackupError::Record)?);
    }
    Ok(())
}

/// Creates the directory of replica `id` from a backup. Do that for the replicas in the peers, with the same backup,
/// and then start them with [`Service::start`](crate::Service::start) as always. Requests that were completed before the
/// backup are remembered.
///
/// Restore no others: replicas that use [`Service::join`](crate::Service::join) start with empty directories. If the
/// peers are a single replica, call [`found_alone`](crate::found_alone) before its start.
///
/// When all of them are running, they found a deployment with a new id. Stop the replicas of the service that the backup
/// was taken from: they are rejected, but a majority of them would still serve clients.
///
/// # Errors
/// If the directory is not empty, or the backup is damaged or belongs to another service.
pub fn restore<S: StateMachine>(
    backup: impl AsRef<Path>,
    id: i32,
    directory: impl AsRef<Path>,
) -> Result<(), BackupError> {
    let (backup, directory) = (backup.as_ref(), directory.as_ref());
    let (end, checksum) = verify_backup::<S>(backup)?;
    let is_used = match fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(io_error(directory)(error)),
    };
    if is_used {
        let directory = directory.to_owned();
        return Err(BackupError::NotEmpty { directory });
    }
    let restored = create_replica_directory::<S>(backup, end, checksum, id, directory);
    if restored.is_err() {
        // The directory was empty, so it can be used again.
        let _ = fs::remove_dir_all(directory.join(file_names::METADATA_PARTITION_DIR));
    }
    restored
}

fn create_replica_directory<S: StateMachine>(
    backup: &Path,
    end: OffsetAndEpoch,
    checksum: u64,
    id: i32,
    directory: &Path,
) -> Result<(), BackupError> {
    let log = directory.join(file_names::METADATA_PARTITION_DIR);
    OsVfs.create_dir_all(&log).map_err(io_error(&log))?;

    // A replica does not start with this file and without `meta.properties`, which is written last.
    let state = QuorumState { epoch: end.epoch, ..QuorumState::default() };
    let path = log.join(file_names::QUORUM_STATE);
    replace_file(&OsVfs, &path, &state.encode(KRaftVersion::STATIC)).map_err(io_error(&path))?;

    let path = log.join(file_names::snapshot_file_name(end));
    let mut original = fs::File::open(backup).map_err(io_error(backup))?;
    let mut copy = fs::File::create_new(&path).map_err(io_error(&path))?;
    io::copy(&mut original, &mut copy).map_err(io_error(&path))?;
    copy.sync_all().map_err(io_error(&path))?;
    OsVfs.set_read_only(&path).map_err(io_error(&path))?;

    // The log continues here.
    let path = LogFiles::list(&OsVfs, directory)?.segment_path(end.offset);
    OsVfs.open(&path, OpenMode::Write).map_err(io_error(&path))?;
    OsVfs.sync_dir(&log).map_err(io_error(&log))?;

    let properties = MetaProperties {
        cluster_id: Some(restored_cluster_id::<S>(checksum)),
        node: Some(NodeId(id)),
        directory: Some(DirectoryId(os_seeded_rng().uuid())),
    };
    properties.write(&OsVfs, directory, Clock::new().now().wall)?;
    sync_parent(directory)
}

/// Reads a whole backup. Returns the end of the log that it replaces, and a checksum that tells it from other backups.
fn verify_backup<S: StateMachine>(path: &Path) -> Result<(OffsetAndEpoch, u64), BackupError> {
    let not_a_backup = || BackupError::NotABackup { path: path.to_owned() };
    let (mut end, mut checksum) = (None, 0u64);
    let file = SnapshotFile::open(&OsVfs, path.to_owned(), OffsetAndEpoch::default())?;
    let mut records = RecordDecoder::default();

    for entry in file.entries() {
        let SnapshotEntry::Data(batch) = entry? else {
            continue;
        };
        // The batches have been checked against their CRCs, which also cover the time of the backup.
        checksum = checksum.wrapping_mul(CHECKSUM_MULTIPLIER) ^ u64::from(batch.header().crc);
        for record in records.decode::<S>(&batch) {
            match record.map_err(BackupError::Record)? {
                LogRecord::Backup { service, .. } if service != S::name() => {
                    return Err(BackupError::OtherService {
                        path: path.to_owned(),
                        found: service,
                        expected: S::name().to_owned(),
                    });
                }
                LogRecord::Backup { end: offset, .. } => {
                    end = Some(OffsetAndEpoch::new(offset, batch.epoch().0));
                }
                _ if end.is_none() => return Err(not_a_backup()),
                _ => {}
            }
        }
    }

    records.finish().map_err(BackupError::Record)?;
    Ok((end.ok_or_else(not_a_backup)?, checksum))
}
