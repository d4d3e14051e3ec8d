//! Errors of a node's files. Each names the file and what to do.

use std::io;
use std::path::{Path, PathBuf};

use quorate_protocol::batch::BatchError;
use quorate_protocol::snapshot::SnapshotError;
use quorate_types::__private::REJOIN_ADVICE;
use quorate_types::OffsetAndEpoch;

use crate::file_names::META_PROPERTIES;

/// Follows the advice to copy a snapshot. Beside a later epoch, `quorum-state` looks like an old
/// copy, so the controller's vote counts as lost.
const EPOCH_RULE: &str = "If the epoch in the snapshot's name is later than that in quorum-state, a \
    controller's directory is then usable only as the source of a recovery";

/// Why an operation on a node's files has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// An operation of the file system has failed.
    #[error("cannot {operation} {}: {error}", .path.display())]
    Io {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "{} is locked: another process uses this directory; stop it or choose another directory",
        .path.display()
    )]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// An earlier write or sync has failed, so the state of the log's end is unknown.
    #[error(
        "the log in {} stopped after a failed write or sync; repair the disk and restart the node",
        .dir.display()
    )]
    Stopped {
        /// The log's directory.
        dir: PathBuf,
    },
    /// Another program has deleted, moved, replaced or changed a file of an open log.
    #[error(
        "{} was {change} while the node was running; put the original back, or replace the directory \
         as after the loss of its disk",
        .path.display()
    )]
    FileChanged {
        /// The file.
        path: PathBuf,
        /// What has happened to the file, as a participle.
        change: &'static str,
    },
    /// A batch is corrupt and valid batches follow it, which a crash cannot cause.
    #[error(
        "{} is corrupt at position {position} ({error}), and a valid batch follows {}, so this is not a \
         torn write{}",
        .path.display(),
        match .next_valid {
            Some(position) => format!("at {position}"),
            None => "in the next segment".to_owned(),
        },
        self.advice()
    )]
    CorruptLog {
        /// The segment.
        path: PathBuf,
        /// The position of the corrupt batch.
        position: u64,
        /// What is wrong with the batch.
        error: BatchError,
        /// The position of the next valid batch, or `None` if it is in the next segment.
        next_valid: Option<u64>,
        /// The offset up to which the log or its latest snapshot has all records.
        intact_end: i64,
    },
    /// A corrupt batch was read.
    #[error("{} is corrupt at position {position}: {error}", .path.display())]
    CorruptBatch {
        /// The segment.
        path: PathBuf,
        /// The position of the batch.
        position: u64,
        /// What is wrong with the batch.
        error: BatchError,
    },
    /// There is a gap between two segments.
    #[error(
        "{} starts at {found}, but the segment before it ends at {expected}, which an interrupted \
         truncation or deletion cannot cause{}",
        .path.display(),
        self.advice()
    )]
    Gap {
        /// The segment after the gap.
        path: PathBuf,
        /// The end of the segment before.
        expected: i64,
        /// The start of the segment.
        found: i64,
    },
    /// The log does not start at 0, and no snapshot covers the missing records.
    #[error(
        "the log in {} starts at {log_start}, but {}{}",
        .dir.display(),
        match .latest {
            Some(id) => format!("its latest valid snapshot ends at {id}"),
            None => "there is no valid snapshot".to_owned(),
        },
        self.advice()
    )]
    MissingSnapshot {
        /// The log's directory.
        dir: PathBuf,
        /// The log's start.
        log_start: i64,
        /// The latest valid snapshot.
        latest: Option<OffsetAndEpoch>,
    },
    /// There is a `quorum-state` but no log.
    #[error(
        "{} contains quorum-state but neither a log nor a snapshot{}",
        .dir.display(),
        self.advice()
    )]
    MissingLog {
        /// The log's directory.
        dir: PathBuf,
    },
    /// The directory contains no segment and no snapshot.
    #[error("{} contains no metadata log", .dir.display())]
    NoLog {
        /// The directory.
        dir: PathBuf,
    },
    /// The records before an offset were deleted, and no snapshot ends there.
    #[error(
        "{}: the metadata is available from offset {start} on; older records were deleted",
        .dir.display()
    )]
    RecordsDeleted {
        /// The log's directory.
        dir: PathBuf,
        /// The first offset at which the metadata is available.
        start: i64,
    },
    /// A snapshot file is invalid.
    #[error("{} is not a valid snapshot: {error}", .path.display())]
    InvalidSnapshot {
        /// The file.
        path: PathBuf,
        /// What is wrong with the snapshot.
        error: SnapshotError,
    },
    /// A snapshot file has no footer.
    #[error("{} is an incomplete snapshot: it has no footer", .path.display())]
    IncompleteSnapshot {
        /// The file.
        path: PathBuf,
    },
    /// A file is damaged, or no backup at all.
    #[error("{} is not a valid backup: {problem}", .path.display())]
    InvalidBackup {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file, and what to do.
        problem: &'static str,
    },
    /// A new backup does not continue the backup that it would replace.
    #[error(
        "{} is not replaced, because it may be the last good backup: {reason}. If the present state is the \
         right one, move the file away and repeat the backup",
        .path.display()
    )]
    BackupNotReplaced {
        /// The earlier backup.
        path: PathBuf,
        /// How the two differ.
        reason: String,
    },
    /// A small text file cannot be parsed.
    #[error("{}: {error}{}", .path.display(), self.advice())]
    Parse {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        error: ParseError,
    },
    /// The directory is already formatted.
    #[error("{} exists: the directory is already formatted", .path.display())]
    AlreadyFormatted {
        /// The directory's `meta.properties`.
        path: PathBuf,
    },
    /// The directory is not formatted.
    #[error(
        "{} is missing: format the directory first, or restore that file if the directory holds replicas",
        .path.display()
    )]
    NotFormatted {
        /// The directory's `meta.properties`.
        path: PathBuf,
    },
    /// The directory does not exist.
    #[error(
        "{} does not exist; mount its disk, or create and format the directory if it is new",
        .dir.display()
    )]
    DirectoryNotFound {
        /// The directory.
        dir: PathBuf,
    },
    /// There is a metadata log, but no `meta.properties`.
    #[error(
        "{} is missing, but there is a metadata log{}",
        .path.display(),
        self.advice()
    )]
    MissingMetaProperties {
        /// The missing `meta.properties`.
        path: PathBuf,
    },
    /// The directory belongs to another cluster or node.
    #[error(
        "{} contains {property}={found}, but this node is configured with {expected}; use a separate \
         directory and configuration for each node",
        .path.display()
    )]
    ForeignDirectory {
        /// The directory's `meta.properties`.
        path: PathBuf,
        /// The property that differs.
        property: &'static str,
        /// The value in the file.
        found: String,
        /// The value that was expected.
        expected: String,
    },
    /// The batches cannot be appended.
    #[error("these batches do not continue the log: {error}")]
    InvalidAppend {
        /// The cause.
        #[from]
        error: BatchError,
    },
    /// The offset is not in the log.
    #[error("offset {offset} is not in the log, which contains {start}..{end}")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: i64,
        /// The log's start.
        start: i64,
        /// The log's end, exclusive.
        end: i64,
    },
    /// The log cannot be truncated below a snapshot, whose records are committed.
    #[error(
        "the log cannot be truncated to {end}: the records up to snapshot {snapshot} are committed"
    )]
    TruncationBelowSnapshot {
        /// The requested end of the log.
        end: i64,
        /// The latest snapshot.
        snapshot: OffsetAndEpoch,
    },
    /// The snapshot does not exist.
    #[error("snapshot {id} does not exist")]
    SnapshotNotFound {
        /// The snapshot's id.
        id: OffsetAndEpoch,
    },
}

/// Why a small text file cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// The file is empty.
    #[error("the file is empty")]
    Empty,
    /// The file does not have this format.
    #[error("the file is not a valid {0}")]
    Syntax(&'static str),
    /// A property or field is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A property or field has an invalid value.
    #[error("{field} cannot be {value:?}")]
    Value {
        /// The property or field.
        field: &'static str,
        /// The invalid value.
        value: String,
    },
    /// The file was written by newer software.
    #[error(
        "version {0} is not supported: the file was written by newer software; use that software"
    )]
    Version(i64),
}

impl StorageError {
    /// The message for a directory that is the source of a recovery. It lacks the advice to replace
    /// the node, which needs a quorum, but still says how to get the metadata out of the directory.
    pub fn message_for_recovery(&self) -> String {
        let mut message = self.to_string();
        message.truncate(message.len() - self.advice().len());
        message + &self.repair_advice() + &self.cut_advice()
    }

    /// The end of the message about a damaged directory; empty for other errors.
    fn advice(&self) -> String {
        let repair = self.repair_advice();
        let rejoin = match self {
            Self::CorruptLog { .. }
            | Self::Gap { .. }
            | Self::MissingSnapshot { .. }
            | Self::MissingLog { .. } => {
                format!(". If that is impossible: {REJOIN_ADVICE}")
            }
            _ => String::new(),
        };
        repair + &rejoin + &self.cut_advice()
    }

    /// How to repair the directory without any loss. An older copy of a segment is no such way: a
    /// voter would forget records that it has acknowledged.
    fn repair_advice(&self) -> String {
        let rewrite = "; restore the file, or write it again with the lines version=1, \
                       cluster.id=… and node.id=…. The next start adds the directory.id, or names \
                       the one that the cluster knows";
        match self {
            Self::Parse { error: ParseError::Version(_), .. } => String::new(),
            Self::Parse { path, .. } if path.ends_with(META_PROPERTIES) => rewrite.to_owned(),
            Self::MissingMetaProperties { .. } => rewrite.to_owned(),
            Self::Parse { .. } => "; restore the file".to_owned(),
            Self::CorruptLog { intact_end, .. } => format!(
                "; if another node of the cluster has a snapshot that ends after offset {intact_end}, \
                 a copy of that file beside this one can repair the log without a loss. {EPOCH_RULE}"
            ),
            Self::Gap { found, .. } => format!(
                "; if files were moved away, put them back, or copy a snapshot that ends at or after \
                 offset {found} from any node of the cluster. {EPOCH_RULE}"
            ),
            Self::MissingLog { .. } => "; if files were moved away, put them back".to_owned(),
            Self::MissingSnapshot { log_start, .. } => format!(
                "; restore a snapshot that ends at or after {log_start}, which can come from any \
                 node of the cluster. {EPOCH_RULE}"
            ),
            _ => String::new(),
        }
    }

    /// How to save the records before the damage.
    fn cut_advice(&self) -> String {
        let cut = match self {
            // One byte of the damaged batch stays, which shows a recovery that the end is missing.
            Self::CorruptLog { position, .. } => format!(
                "cut this file with `truncate -s {}`, and delete all later *.log files",
                position + 1
            ),
            Self::Gap { .. } => "delete this and all later *.log files".to_owned(),
            _ => return String::new(),
        };
        format!(
            ". To recover the records before the damage, copy the directory. In the copy, {cut}. \
             The copy lacks acknowledged records, so no controller may start on it. Use it only as \
             a source of `quorate recover`, or of `backup_from_directory` for a service"
        )
    }
}

/// Adds the operation and the file to an I/O error.
pub(crate) trait IoContext<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, StorageError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|error| StorageError::Io { operation, path: path.to_path_buf(), error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_to_use_newer_software_also_holds_after_a_disaster() {
        let error = StorageError::Parse { path: "file".into(), error: ParseError::Version(9) };
        assert!(error.message_for_recovery().ends_with("use that software"));
    }
}
