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

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_controller::manager::{Manager, Tx};
use quorate_controller::{ApiError, Plugins};
use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::recovery::recovered_snapshot;
use quorate_metadata::MetadataImage;
use quorate_metadata::directory::StoredMetadata;
use quorate_node::quorum::KRAFT_VERSIONS;
use quorate_node::recovery::{RecoveryPlan, write_directory};
use quorate_runtime::{Clock, Sockets, StartError, os_seeded_rng};
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogSource, MetaProperties};
use quorate_types::{DirectoryId, Endpoint, NodeId, Voter, VoterSet};

pub(crate) use self::leader_copy::take_backup;
pub use self::leader_copy::{TakeBackupError, TakenBackup};
use crate::ControllerSpec;

/// How long the controller of a rehearsal may take to load the metadata and to commit.
const REHEARSAL_TIMEOUT: Duration = Duration::from_secs(300);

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

/// Recovers a controller in memory, and runs it until it has committed. Returns its metadata.
/// `image` and `replaced` are those of the sources that the plan names.
///
/// The controller opens no file and no socket, so it cannot disturb a running cluster. The call
/// blocks.
///
/// # Errors
/// If the recovery cannot be written, or the controller does not become active.
pub(crate) fn rehearse_recovery(
    plan: &RecoveryPlan,
    image: &MetadataImage,
    replaced: Option<&MetadataImage>,
) -> Result<MetadataImage, StartError> {
    let spec = recover_in_memory(plan, image, replaced)?;

    // The controller has no sockets, so nothing has to drive this runtime.
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, committed) = crossbeam_channel::bounded(1);
    let start = plan.point.start.offset;
    let spec = spec.with_event_handler(move |event| {
        if let KafkaEvent::Published(metadata) = event
            && metadata.end > start
        {
            let _ = sender.try_send(metadata.image.clone());
        }
    });
    let sockets = Sockets { listeners: Vec::new(), outbound_tls: None };
    let (controller, _) = spec.start_on_sockets(sockets, tokio.handle(), Clock::new())?;

    let image = committed.recv_timeout(REHEARSAL_TIMEOUT);
    let stopped = controller.shutdown_blocking();
    tokio.shutdown_background();
    stopped?;
    image.map_err(|_| StartError::other("the recovered controller has committed nothing"))
}

fn recover_in_memory(
    plan: &RecoveryPlan,
    image: &MetadataImage,
    replaced: Option<&MetadataImage>,
) -> Result<ControllerSpec, StartError> {
    let node = NodeId(1);
    let path = Path::new("/rehearsal");
    let directory = Some(DirectoryId(os_seeded_rng().uuid()));
    let endpoint =
        Endpoint { name: "CONTROLLER".into(), host: "rehearsal.invalid".into(), port: 1 };
    let mut spec = ControllerSpec::formatted(node, "rehearsal", path, endpoint.clone());
    spec.vfs = Arc::new(MemVfs::new());
    if image.has_manager() || replaced.is_some_and(MetadataImage::has_manager) {
        let level = image.program_level().max(replaced.map_or(1, MetadataImage::program_level));
        spec.config.plugins =
            Plugins::default().with_manager(IdleManager).with_program_levels(1..=level);
    }

    let voter = Voter { directory, endpoints: vec![endpoint], kraft_versions: KRAFT_VERSIONS };
    let voters = VoterSet::default().with_voter(node, voter);
    let mut content =
        recovered_snapshot(plan, image, replaced, Some(voters)).map_err(StartError::other)?;
    let meta =
        MetaProperties { cluster_id: Some(spec.cluster_id.clone()), node: Some(node), directory };
    write_directory(&*spec.vfs, path, &meta, plan.point.start, &mut *content, plan.time, &mut drop)
        .map_err(StartError::other)?;
    Ok(spec)
}

/// A controller does not start with tables unless it has a manager or allows shards. A manager
/// serves for both, and no request reaches this one.
struct IdleManager;

impl Manager for IdleManager {
    type Request = ();
    type Response = ();

    fn handle(&self, _: &mut Tx<'_>, (): ()) -> Result<(), ApiError> {
        Ok(())
    }
}
