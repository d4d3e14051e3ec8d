//! Backups: the whole state of a service in one file.
//!
//! A backup has the format of those of controllers
//! ([`BackupWriter`](quorate_storage::BackupWriter)), and is restored by the same code
//! ([`write_directory`]). It contains the id of the deployment and a snapshot, but no voters. The
//! nodes that are restored from it bootstrap a new deployment, so no directory of an earlier one
//! can mix with them, not even one that was restored from the same file. That deployment continues
//! the log at a [raised epoch and offset](quorate_node::bootstrap::RestorePoint).

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_node::recovery::{ContinuationError, write_directory};
use quorate_node::replica::CodecError;
use quorate_node::snapshots::SnapshotContent;
use quorate_protocol::snapshot::{SnapshotEntry, SnapshotHeader, SnapshotWriter};
use quorate_runtime::{BackupOutput, Clock, os_seeded_rng};
use quorate_storage::vfs::{OsVfs, Vfs};
use quorate_storage::{BatchReader, LogFiles, LogSource, MetaProperties, StorageError, file_names};
use quorate_types::{DirectoryId, EpochHistory, NodeId, Offset, OffsetAndEpoch};

use crate::client::RequestError;
use crate::directory::{is_of_service, is_restored_from, restored_id, service_name};
use crate::encoding::{self, RecordDecoder, SnapshotEncoder};
use crate::state_machine::{FullState, LogRecord, StateMachine};

/// The reason why a backup cannot be written or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The state cannot be read from the service.
    #[error("the state cannot be read: {0}")]
    Read(#[from] RequestError),
    /// A file cannot be read or written, is damaged or incomplete, or belongs to another service.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The path is a directory, or a backup without a snapshot, which no service writes.
    #[error("{path} is not the backup of a service")]
    NotABackup {
        /// The path.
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
    /// A record cannot be read or written, for example because it is from a later version of the
    /// service.
    #[error("{0}")]
    Record(CodecError),
    /// The directory is not empty.
    #[error("{directory} is not empty; a backup is restored only to an empty directory")]
    NotEmpty {
        /// The directory.
        directory: PathBuf,
    },
}

/// Writes the state of the running node that uses `directory`.
pub(crate) fn backup_running_node<S: StateMachine>(
    full: FullState<S>,
    end: OffsetAndEpoch,
    directory: &Path,
    path: &Path,
) -> Result<(), BackupError> {
    let cluster_id = MetaProperties::read(&OsVfs, directory)?.cluster_id.unwrap_or_default();

    // The state is in memory, and its backup is needed most when the log is damaged.
    let history = LogSource::open(&OsVfs, directory).map(|log| log.state().history.clone());
    write_backup(full, end, &cluster_id, &history.unwrap_or_default(), path)
}

/// Writes a state into a file, which becomes visible when it is complete.
fn write_backup<S: StateMachine>(
    full: FullState<S>,
    end: OffsetAndEpoch,
    cluster_id: &str,
    history: &EpochHistory,
    path: &Path,
) -> Result<(), BackupError> {
    let now = Clock::new().now().wall;
    let header = SnapshotHeader {
        last_contained_log_timestamp: now,
        epochs: history.starts_before(end.offset).to_vec(),
        ..SnapshotHeader::default()
    };
    let mut content =
        SnapshotEncoder::new(full, &header, end.epoch, now).map_err(BackupError::Record)?;

    let output = BackupOutput::open(path)?;
    let mut writer = output.begin(Some(end))?;
    while let Some(batch) = content.next_batch().map_err(BackupError::Record)? {
        writer.append_snapshot(&batch)?;
    }
    output.finish(writer, cluster_id, now, reason_to_keep)?;
    Ok(())
}

/// Nodes that have lost all disks begin another deployment, without any state. Nodes that are
/// started from old copies keep the id, but their log diverges. Neither backup may replace the
/// earlier one.
fn reason_to_keep(earlier: &LogSource, new: &LogSource) -> Option<String> {
    let before = earlier.cluster_id();
    let now = new.cluster_id();
    if before == now {
        let offset = earlier.find_conflict(new).or_else(|| new.find_conflict(earlier))?;
        return Some(format!(
            "the log of the service has diverged from it at offset {offset}, so its nodes were started from old copies"
        ));
    }

    let is_restored = earlier.backup().is_some_and(|info| is_restored_from(now, info.checksum));
    (!is_restored).then(|| format!("it belongs to {before}, and {now} was not restored from it"))
}

/// Writes a backup from the directory of a node that is not running, for example of the only
/// surviving node. The directory is not changed.
///
/// The backup contains all records in the directory. The node may miss the last requests that were
/// acknowledged, unless it led the service, and may have records of requests that were not
/// acknowledged. If several nodes are left, use the backup with the largest returned position.
/// `path` is treated as by [`RunningService::backup`](crate::RunningService::backup).
///
/// # Errors
/// If the directory is in use, damaged or belongs to another service, or the backup cannot be
/// written.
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

    let source = LogSource::open(&OsVfs, directory)?;
    let full = load_state::<S>(&source)?;
    let history = &source.state().history;
    write_backup(full, source.end(), source.cluster_id(), history, path.as_ref())?;
    Ok(source.end())
}

/// Loads the last snapshot of a log, and the records after it.
fn load_state<S: StateMachine>(source: &LogSource) -> Result<FullState<S>, BackupError> {
    let files = LogFiles::list(source.vfs(), source.dir())?;
    let mut full = FullState::<S>::default();
    let mut next = Offset::ZERO;

    if let Some(id) = source.state().latest_snapshot() {
        let mut records = RecordDecoder::default();
        for entry in files.open_snapshot(id)?.entries() {
            if let SnapshotEntry::Data(batch) = entry? {
                apply_records(&mut full, records.decode(&batch))?;
            }
        }
        records.finish().map_err(BackupError::Record)?;
        next = id.offset;
    }

    for base in files.segments() {
        let mut segment = files.open_segment(*base)?;
        while let Some((_, batch)) = segment.next_batch()? {
            if batch.base_offset() < next {
                continue;
            }
            next = batch.end_offset();
            if !batch.is_control() {
                apply_records(&mut full, encoding::log_records(&batch))?;
            }
        }
    }

    Ok(full)
}

fn apply_records<S: StateMachine>(
    full: &mut FullState<S>,
    records: impl Iterator<Item = Result<LogRecord, CodecError>>,
) -> Result<(), BackupError> {
    for record in records {
        record.and_then(|record| full.apply(&record)).map_err(BackupError::Record)?;
    }
    Ok(())
}

/// Creates the directory of node `id` from a backup. Do that for the nodes in the peers, with the
/// same backup, and then start them as always. Requests that were completed before the backup are
/// remembered. An interrupted call can be repeated.
///
/// Do not restore any other node: nodes that [only join](crate::StartMode::JoinOnly) start with
/// empty directories. If the peers are a single node, start it
/// [standalone](crate::StartMode::Standalone).
///
/// When all restored nodes are running, they bootstrap a deployment with a new id. Stop the nodes
/// of the service that the backup was taken from: the new deployment rejects them, but a majority
/// of them would still serve clients.
///
/// The new deployment raises its epochs by at least 1,000 and its offsets by at least 100,000,000,
/// so both stay valid as fencing tokens. The margins also grow with the clock of the restored node
/// with the lowest id, so a second restore of the same backup rises above the first.
///
/// # Errors
/// If the directory is not empty, or the backup is damaged or belongs to another service.
pub fn restore<S: StateMachine>(
    backup: impl AsRef<Path>,
    id: NodeId,
    directory: impl AsRef<Path>,
) -> Result<(), BackupError> {
    let path = backup.as_ref();
    let not_a_backup = || BackupError::NotABackup { path: path.to_owned() };
    let source = LogSource::open(&OsVfs, path)?;
    let info = source.backup().ok_or_else(not_a_backup)?;
    if !is_of_service::<S>(source.cluster_id()) {
        return Err(BackupError::OtherService {
            path: path.to_owned(),
            found: service_name(source.cluster_id()).to_owned(),
            expected: S::name().to_owned(),
        });
    }
    if source.state().latest_snapshot() != Some(source.end()) {
        return Err(not_a_backup());
    }

    // A node would stop at a record that this version cannot read.
    load_state::<S>(&source)?;

    let snapshot = LogFiles::list(source.vfs(), source.dir())?.open_snapshot(source.end())?;
    let mut batches = BatchReader::open(source.vfs(), snapshot.path())?;

    // The header lists the old epochs. Peers would take the skipped offsets for a part of the last
    // of them, and the logs for diverged.
    let (_, old_header) = batches.next_batch()?.ok_or_else(not_a_backup)?;
    let at = old_header.timestamp();
    let header = SnapshotHeader { last_contained_log_timestamp: at, ..SnapshotHeader::default() };
    let (_, header) = SnapshotWriter::new(source.end().epoch, &header, at)
        .map_err(|error| BackupError::Record(CodecError::new(error)))?;
    let mut content = StoredSnapshot { header: Some(header), batches };

    let properties = MetaProperties {
        cluster_id: Some(restored_id::<S>(source.cluster_id(), source.end(), info.checksum)),
        node: Some(id),
        directory: Some(DirectoryId(os_seeded_rng().uuid())),
    };
    let directory = directory.as_ref();
    let now = Clock::new().now().wall;
    let written =
        write_directory(&OsVfs, directory, &properties, source.end(), &mut content, now, &mut drop);

    written.map_err(|error| match error {
        ContinuationError::NotEmpty { directory, .. } => BackupError::NotEmpty { directory },
        ContinuationError::Storage(error) => BackupError::Storage(error),
        error => BackupError::Record(CodecError::new(error)),
    })
}

/// The snapshot in a backup, with a new header. The records are copied and not encoded again, so
/// all nodes get the same bytes.
#[derive(Debug)]
struct StoredSnapshot {
    header: Option<Bytes>,
    batches: BatchReader,
}

impl SnapshotContent for StoredSnapshot {
    fn next_batch(&mut self) -> Result<Option<Bytes>, CodecError> {
        if let Some(header) = self.header.take() {
            return Ok(Some(header));
        }
        let batch = self.batches.next_batch().map_err(CodecError::new)?;
        Ok(batch.map(|(_, batch)| batch.into_bytes()))
    }
}
