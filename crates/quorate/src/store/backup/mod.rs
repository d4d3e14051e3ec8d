//! Backs a topic of a store up into a file, and restores it.
//!
//! [`take`] and [`restore`] are the two calls. They reach the leaders through [`nodes`], on whose
//! side [`server`] runs. The format, and what a replica does, are in `quorate-store`.

mod nodes;
mod restore;
mod server;
mod source;
mod take;
mod target;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use quorate_store::{BackupContents, PartitionBackup};

pub(super) use self::server::BackupServer;
use self::source::Source;
use crate::admin::AdminError;

/// How many partitions are transferred at a time.
const CONCURRENCY: usize = 8;

/// Describes the backup of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicBackup {
    /// The name of the topic.
    pub topic: String,
    /// Whether the topic has states.
    pub has_states: bool,
    /// The topic's own settings.
    pub settings: BTreeMap<String, String>,
    /// The offsets of each partition, in the order of their indexes.
    pub partitions: Vec<PartitionBackup>,
    /// The size of the backup.
    pub size_bytes: u64,
    /// Whether the backup has just been written to the standard output. Any other text there would
    /// corrupt the backup.
    pub is_standard_output: bool,
}

impl TopicBackup {
    /// Reads a whole backup, and checks that it is complete and undamaged. `-` is the standard
    /// input. The call needs no cluster.
    ///
    /// # Errors
    /// [`TopicBackupError::File`].
    pub async fn verify(
        path: impl AsRef<Path>,
        mut on_progress: impl FnMut(BackupProgress),
    ) -> Result<TopicBackup, TopicBackupError> {
        Source::open(path.as_ref()).await?.verify(&mut on_progress).await
    }

    fn of(contents: &BackupContents) -> TopicBackup {
        TopicBackup {
            topic: contents.header.topic.clone(),
            has_states: contents.header.has_states,
            settings: contents.header.settings.clone(),
            partitions: contents.partitions.values().copied().collect(),
            size_bytes: contents.bytes,
            is_standard_output: false,
        }
    }
}

/// A topic that has been restored.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredTopic {
    /// Its name.
    pub name: String,
    /// What it has got.
    pub backup: TopicBackup,
    /// The retention that the restore has left out, so that no entry expires at once. Set these
    /// values when the entries may expire.
    pub retention: BTreeMap<String, String>,
}

/// How far a backup, a restore or a verification has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupProgress {
    /// What is being done.
    pub step: BackupStep,
    /// The bytes of the file that were written or read.
    pub bytes: u64,
    /// The partitions for which the step has ended.
    pub finished_partitions: i32,
    /// All partitions.
    pub partition_count: i32,
}

impl BackupProgress {
    fn of(step: BackupStep, contents: &BackupContents) -> BackupProgress {
        let (finished_partitions, partition_count) =
            (contents.complete_count, contents.header.partition_count);
        BackupProgress { step, bytes: contents.bytes, finished_partitions, partition_count }
    }
}

/// A step of a backup or of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BackupStep {
    /// The file is checked.
    Verifying,
    /// The partitions are copied between the file and their leaders.
    Transferring,
    /// The restored partitions gain their other replicas, and their states are restored.
    Replicating,
}

/// Why the backup or the restore of a topic has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopicBackupError {
    /// The file cannot be read or written, is damaged, or is no backup of a topic.
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The topic or the cluster does not fit the call.
    #[error("{reason}")]
    Refused {
        /// What does not fit, and what to do.
        reason: String,
    },
    /// A partition cannot be copied. A topic that is being restored stays marked.
    #[error("partition {index}: {reason}")]
    Partition {
        /// The index of the partition.
        index: i32,
        /// The cause, and what to do.
        reason: String,
    },
    /// The topic is whole, but the program has not restored a state, or gives other replies.
    #[error(
        "the topic is whole, but the state of partition {index} has failed, or gives other replies than the \
         backup has; `quorate health` says how to go on{}",
        String::from_iter(retention.iter().map(|(name, value)| format!("; the topic lacks its old {name}={value}")))
    )]
    StateFailed {
        /// The index of the first such partition.
        index: i32,
        /// As in [`RestoredTopic::retention`].
        retention: BTreeMap<String, String>,
    },
    /// The controllers have refused a request, or have not responded.
    #[error(transparent)]
    Admin(#[from] AdminError),
}

fn refused(reason: impl ToString) -> TopicBackupError {
    TopicBackupError::Refused { reason: reason.to_string() }
}

/// Works on the file at `path`, on a thread that may block.
async fn with_file<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, TopicBackupError> {
    let result = crate::nodes::run_blocking(work).await.flatten();
    result.map_err(|error| TopicBackupError::File { path: path.to_owned(), error })
}
