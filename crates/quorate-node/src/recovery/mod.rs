//! Continues a log whose quorum is lost, from any surviving copy.
//!
//! A recovery writes one snapshot into an empty directory. The snapshot has the state of the chosen
//! source and the new voters. Its header has a [`RecoveryPoint`](quorate_types::RecoveryPoint),
//! which all later snapshots repeat.
//!
//! 1. Summarize each surviving log as a [`SourceSummary`].
//! 2. [`LogContinuation::new`] chooses the source, and the offset and epoch at which the log
//!    continues.
//! 3. Encode the state with [`LogContinuation::snapshot_header`]. Raise the counters in the state
//!    by the [`RecoveryMargins`].
//! 4. [`write_directory`] writes the snapshot.
//!
//! No record of an old log is ever continued: its node loads the snapshot, which replaces all of
//! its state. So diverged logs are not mixed, also on Kafka's brokers, which compare nothing. The
//! quorum decides who gets the snapshot (`quorum/recovered_log.rs`).

mod directory;
mod plan;

use std::path::PathBuf;

use quorate_storage::StorageError;
pub use quorate_types::__private::RecoveryMargins;
use quorate_types::Epoch;

pub use self::directory::{check_target, write_directory};
pub(crate) use self::plan::is_replaceable;
pub use self::plan::{LogContinuation, SourceSummary};
use crate::replica::CodecError;

/// The reason why a log cannot be recovered.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ContinuationError {
    /// No source has a record.
    #[error("no source contains any records; use the directory of another node, or a backup")]
    NoRecords,
    /// The next epoch or offset would be one that nodes do not accept.
    #[error(
        "the log cannot continue in epoch {epoch}, which is out of range; check the clock of this \
         machine. If the quorum-state of a source has an implausible epoch, use a copy of that source \
         without the file. Leave out a source only if its log is implausible"
    )]
    OutOfRange {
        /// The epoch.
        epoch: Epoch,
    },
    /// The target holds data.
    #[error(
        "{} holds data ({name}); a recovery writes only into an empty directory; move the directory \
         aside, and keep it as a source",
        .directory.display()
    )]
    NotEmpty {
        /// The log directory.
        directory: PathBuf,
        /// The name of a file or directory in it.
        name: String,
    },
    /// A file cannot be written, or another process uses the target ([`StorageError::Locked`]).
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state cannot be encoded.
    #[error("the recovered state cannot be written: {0}")]
    Codec(#[from] CodecError),
}
