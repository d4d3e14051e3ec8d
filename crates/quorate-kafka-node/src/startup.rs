//! Reads what the log directory of a controller or broker contains for its start, beyond the log.

use std::path::{Path, PathBuf};

use quorate_broker::clean_shutdown::{self, ClosedReplicas};
use quorate_controller::__private::bootstrap_feature_level;
use quorate_controller::ControllerConfig;
use quorate_engine::ReplicatedState;
use quorate_metadata::__private::safe_defaults_record;
use quorate_metadata::{
    ConfigKind, Features, InvalidRecord, MetadataImage, MetadataStateMachine, MetadataVersion,
    decode_records,
};
use quorate_protocol::records::{ConfigRecord, MetadataRecord, VersionedRecord};
use quorate_protocol::snapshot::{SnapshotEntry, SnapshotReader};
use quorate_storage::vfs::Vfs;
use quorate_storage::{RecoveredState, file_names};
use quorate_types::{BrokerEpoch, ControlRecord, Offset, OffsetAndEpoch};

use crate::health::MIN_INSYNC_REPLICAS;

/// The maximum size of a clean shutdown file in bytes; a real one is far smaller.
const MAX_CLEAN_SHUTDOWN_BYTES: u64 = 4096;

/// The maximum size of the list of closed replicas in bytes, which suffices for ten million.
const MAX_CLOSED_REPLICAS_BYTES: u64 = 1 << 30;

/// A file that this release cannot use may be intact, so the advice removes nothing.
pub(crate) const BOOTSTRAP_ADVICE: &str = "if a later release has formatted the directory, start that \
    release. Otherwise restore bootstrap.checkpoint, or copy it from another controller of the cluster. \
    For a new cluster, you can also format another directory";

/// The reason why a node cannot start although its log can be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BootstrapError {
    /// `bootstrap.checkpoint` cannot be read.
    #[error("{path} cannot be read: {reason}; {BOOTSTRAP_ADVICE}")]
    Bootstrap {
        /// The file.
        path: String,
        /// The error.
        reason: String,
    },
    /// `bootstrap.checkpoint` sets no `metadata.version`.
    #[error("{path} sets no metadata.version, so no cluster can start from it; {BOOTSTRAP_ADVICE}")]
    NoFeatures {
        /// The file.
        path: String,
    },
    /// The cluster would start with a `metadata.version` that is not supported.
    #[error(
        "{directory} is formatted for a new cluster of metadata.version {level}, and the newest \
         that is known here is {latest}; start the later release that has formatted it, or format \
         another directory with --release-version {latest}",
        latest = MetadataVersion::LATEST
    )]
    NewerFeatures {
        /// The log directory.
        directory: String,
        /// The level of `metadata.version`.
        level: i16,
    },
    /// The bootstrap records cannot be applied.
    #[error(
        "no cluster can start from the records that {directory} is formatted with: {error}; \
         {BOOTSTRAP_ADVICE}"
    )]
    BadRecords {
        /// The log directory.
        directory: String,
        /// The first invalid record and the reason.
        error: InvalidRecord,
    },
    /// The clean shutdown file of the last run cannot be deleted, so it would be wrong after a
    /// crash.
    #[error("{path} cannot be removed: {reason}; make the directory writable")]
    CleanShutdownFile {
        /// The file.
        path: String,
        /// The error.
        reason: String,
    },
}

/// The bootstrap records of a new cluster, from `bootstrap.checkpoint` or, if Kafka 4.4 formatted
/// the directory, from the snapshot before the log. `None` if there are none.
///
/// # Errors
/// If `bootstrap.checkpoint` cannot be read or sets no `metadata.version`.
pub fn bootstrap_records(
    vfs: &dyn Vfs,
    log_dir: &Path,
) -> Result<Option<Vec<VersionedRecord>>, BootstrapError> {
    let path = log_dir.join(file_names::BOOTSTRAP_CHECKPOINT);
    if vfs.exists(&path) {
        let records = read_snapshot_records(vfs, &path)?;
        return match bootstrap_feature_level(&records, MetadataVersion::FEATURE) {
            Some(_) => Ok(Some(records)),
            None => Err(BootstrapError::NoFeatures { path: path.display().to_string() }),
        };
    }
    let before_log = file_names::snapshot_file_name(OffsetAndEpoch::default());
    let path = log_dir.join(file_names::METADATA_PARTITION_DIR).join(before_log);
    // A missing or damaged snapshot is reported when the log is opened.
    let records = read_snapshot_records(vfs, &path).unwrap_or_default();
    Ok((!records.is_empty()).then_some(records))
}

/// The bootstrap records for a directory that has none. They do not enable tables, because another
/// voter may be one of Kafka's.
pub fn default_bootstrap_records() -> Vec<VersionedRecord> {
    quorate_controller::__private::bootstrap_records(MetadataVersion::DEFAULT)
}

/// Adds the full node's defaults to the bootstrap records of a new cluster: their marker, and with
/// ELR a minimum ISR of 2, unless another is configured.
///
/// The records of a restored cluster contain more than features and users, and stay as they are.
pub fn add_safe_defaults(config: &mut ControllerConfig) {
    let is_formatting = |record: &VersionedRecord| {
        matches!(
            record.data,
            MetadataRecord::FeatureLevel(_) | MetadataRecord::UserScramCredential(_)
        )
    };
    let Some(records) = &mut config.bootstrap_records else { return };
    if !records.iter().all(is_formatting) {
        return;
    }
    records.push(safe_defaults_record());

    // With ELR the stored value overrides the files of all brokers. Without ELR those files count.
    let has_elr = bootstrap_feature_level(records, Features::ELR).is_some_and(|level| level > 0);
    if has_elr && !config.static_configs.contains_key(MIN_INSYNC_REPLICAS) {
        let record = ConfigRecord {
            resource_type: ConfigKind::BROKER.0,
            name: MIN_INSYNC_REPLICAS.to_owned(),
            value: Some("2".to_owned()),
            ..Default::default()
        };
        records.push(VersionedRecord::new(0, record));
    }
}

/// Checks whether this controller could lead a new cluster that starts with the `bootstrap`
/// records. They do not matter for a controller that joins a cluster.
///
/// # Errors
/// [`BootstrapError::NewerFeatures`], [`BootstrapError::BadRecords`]
pub fn check_bootstrap_records(
    log_dir: &Path,
    recovered: &RecoveredState,
    bootstrap: &[VersionedRecord],
) -> Result<(), BootstrapError> {
    let is_voters =
        |(_, record): &(Offset, ControlRecord)| matches!(record, ControlRecord::Voters(_));
    if recovered.end > Offset::ZERO || !recovered.control.iter().any(is_voters) {
        return Ok(());
    }
    match bootstrap_feature_level(bootstrap, MetadataVersion::FEATURE) {
        Some(level) if MetadataVersion::from_level(level).is_none() => {
            Err(BootstrapError::NewerFeatures { directory: log_dir.display().to_string(), level })
        }
        _ => apply_bootstrap_records(bootstrap).map_err(|error| BootstrapError::BadRecords {
            directory: log_dir.display().to_string(),
            error,
        }),
    }
}

/// Applies the bootstrap records, which follow the record that begins their transaction.
fn apply_bootstrap_records(bootstrap: &[VersionedRecord]) -> Result<(), InvalidRecord> {
    let mut image = MetadataImage::default();
    for (record, at) in bootstrap.iter().zip(1..) {
        MetadataStateMachine::apply(&mut image, record, Offset(at))?;
    }
    Ok(())
}

/// The broker epoch and the replicas of the previous process, if that process shut down cleanly.
///
/// Without the list of replicas the shutdown counts as unclean, because whatever has removed the
/// list may also have removed a replica's files.
pub fn read_clean_shutdown(
    vfs: &dyn Vfs,
    log_dirs: &[PathBuf],
) -> Option<(BrokerEpoch, ClosedReplicas)> {
    let epoch = read_previous_broker_epoch(vfs, log_dirs)?;
    log_dirs.iter().find_map(|log_dir| {
        let path = log_dir.join(ClosedReplicas::FILE_NAME);
        let file = vfs.read_all(&path, MAX_CLOSED_REPLICAS_BYTES).ok()?;
        Some((epoch, ClosedReplicas::decode(&file, epoch)?))
    })
}

/// The broker epoch in the clean shutdown files of these directories, or `None` unless all files
/// agree. A file that cannot be read counts as missing.
fn read_previous_broker_epoch(vfs: &dyn Vfs, log_dirs: &[PathBuf]) -> Option<BrokerEpoch> {
    let read = |log_dir: &PathBuf| {
        vfs.read_all(&log_dir.join(clean_shutdown::FILE_NAME), MAX_CLEAN_SHUTDOWN_BYTES).ok()
    };
    let files: Vec<_> = log_dirs.iter().map(read).collect();
    clean_shutdown::read_broker_epoch(files.iter().map(Option::as_deref))
}

/// Reads the broker epoch from the clean shutdown file, and deletes the file so that a later crash
/// is not mistaken for a clean shutdown.
///
/// # Errors
/// If the file cannot be deleted. A file that cannot be read counts as missing.
pub fn take_previous_broker_epoch(
    vfs: &dyn Vfs,
    log_dir: &Path,
) -> Result<Option<BrokerEpoch>, BootstrapError> {
    let path = log_dir.join(clean_shutdown::FILE_NAME);
    if !vfs.exists(&path) {
        return Ok(None);
    }
    let epoch = read_previous_broker_epoch(vfs, &[log_dir.to_owned()]);
    let removed = vfs.remove(&path).and_then(|()| vfs.sync_dir(log_dir));
    removed.map_err(|error| BootstrapError::CleanShutdownFile {
        path: path.display().to_string(),
        reason: error.to_string(),
    })?;
    Ok(epoch)
}

/// The records of a snapshot file.
fn read_snapshot_records(
    vfs: &dyn Vfs,
    path: &Path,
) -> Result<Vec<VersionedRecord>, BootstrapError> {
    let failed =
        |reason: String| BootstrapError::Bootstrap { path: path.display().to_string(), reason };
    let bytes = vfs.read_all(path, u64::MAX).map_err(|error| failed(error.to_string()))?;
    let mut reader = SnapshotReader::new();
    reader.feed(bytes.into());

    let mut records = Vec::new();
    while let Some(part) = reader.next_entry().map_err(|error| failed(error.to_string()))? {
        if let SnapshotEntry::Data(view) = part {
            let decoded = decode_records(&view).map_err(|error| failed(error.to_string()))?;
            records.extend(decoded);
        }
    }
    if reader.is_complete() {
        Ok(records)
    } else {
        Err(failed("it ends before its footer".to_owned()))
    }
}
