//! Backups of the cluster metadata, for recovery after the controllers have lost their disks.
//!
//! [`AdminClient::backup`](crate::admin::AdminClient::backup) takes a backup from a running
//! cluster. This module contains its result and its errors, and checks whether a new backup may
//! replace an older one.
//!
//! ```no_run
//! use quorate::admin::AdminClient;
//! use quorate::metadata::directory::{OsVfs, StoredMetadata};
//! use quorate::storage::LogSource;
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let path = std::path::Path::new("metadata.backup");
//! AdminClient::new("a:9093,b:9093,c:9093")?.backup(path).await?;
//!
//! // A backup can be read like a log directory.
//! let backup = LogSource::open(&OsVfs, path)?;
//! let metadata = StoredMetadata::read(backup.vfs(), backup.dir())?;
//! println!("{} partitions up to {}", metadata.image.topics().partition_count(), metadata.end);
//! # Ok(()) }
//! ```

mod leader_copy;

use quorate_metadata::directory::StoredMetadata;
use quorate_storage::LogSource;

pub(crate) use self::leader_copy::take_backup;
pub use self::leader_copy::{TakeBackupError, TakenBackup};

/// Why a new backup must not replace an earlier one; `None` if it continues it.
///
/// The cluster id is not enough. Controllers that have lost all disks bootstrap an empty cluster
/// with the same id, and its log grows beyond the old one.
fn reason_to_keep(earlier: &LogSource, new: &LogSource) -> Option<String> {
    if earlier.cluster_id() != new.cluster_id() {
        let before = earlier.cluster_id();
        let now = new.cluster_id();
        return Some(format!(
            "it belongs to cluster {before}, but the controllers to cluster {now}"
        ));
    }
    if let Some(offset) = earlier.find_conflict(new).or_else(|| new.find_conflict(earlier)) {
        return Some(format!(
            "the log of the controllers has diverged from it at offset {offset}, so they have lost their disks or \
             were started from old copies"
        ));
    }

    let end = earlier.end();
    let history = &new.state().history;
    let next_recovery = history.recoveries().iter().find(|point| point.is_after(end));
    if let Some(point) = next_recovery.filter(|point| point.lacks_records_of(end)) {
        let source = point.source;
        return Some(format!(
            "it ends at {end}, but the cluster was recovered from a log that ends at {source}"
        ));
    }

    // An epoch with the same first batch proves one history. A recovery, or a snapshot of Kafka's,
    // lists no epochs.
    let last_epoch = earlier.state().history.start_of_epoch(end.epoch);
    if last_epoch.is_some() && last_epoch == history.start_of_epoch(end.epoch) {
        return None;
    }
    has_lost_all_topics(earlier, new).then(|| "the cluster has none of its topics".to_owned())
}

fn has_lost_all_topics(earlier: &LogSource, new: &LogSource) -> bool {
    let image_of = |log: &LogSource| {
        StoredMetadata::read(log.vfs(), log.dir()).map(|found| found.image).unwrap_or_default()
    };

    // One image at a time, since each may be large.
    let ids: Vec<_> = image_of(earlier).topics().iter().map(|topic| topic.id()).collect();
    let now = image_of(new);
    !ids.is_empty() && ids.iter().all(|id| now.topics().by_id(*id).is_none())
}
