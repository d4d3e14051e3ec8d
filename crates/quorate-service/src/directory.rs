//! The directory of a replica: which service and which deployment it belongs to.
//!
//! `cluster.id` in `meta.properties` says both:
//!
//! | `cluster.id` | The directory |
//! |---|---|
//! | `NAME.empty` | has only its directory id |
//! | `NAME.restored~CHECKSUM` | has the data of that backup, and belongs to no deployment yet |
//! | `NAME.RANDOM` | belongs to the deployment with this id |
//! | `NAME.RANDOM~CHECKSUM` | the same for a deployment that has begun with that backup |
//! | `NAME` | was written by an earlier version, in which deployments had no ids |

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_node::founding::{DirectoryState, Founding, NodeStatus};
use quorate_runtime::{Clock, LogDirectory, StartError, os_seeded_rng};
use quorate_storage::vfs::{OsVfs, Vfs};
use quorate_storage::{
    FormatSpec, LogConfig, MetaProperties, RecoveredState, RecoveredVote, StorageError, format,
};
use quorate_types::{DirectoryId, NodeId, Rng, WallTime};

use crate::first_start::StartMode;
use crate::peers::Peers;
use crate::state_machine::StateMachine;

const EMPTY_SUFFIX: &str = "empty";

/// No random id contains `~`.
const RESTORED_PREFIX: &str = "restored~";

/// The reason why a replica cannot use a directory. It is the cause in [`StartError::Other`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// The directory is empty, and there is no other replica to ask whether the service exists.
    #[error(
        "{directory} is empty, and the peers contain no other replica. If the service has other \
         replicas, add them to the peers, and this one joins them again. If the service is new, \
         call quorate_service::found_alone once before the first start"
    )]
    EmptyAndAlone {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory was restored, and there is no other replica to ask whether the service still runs.
    #[error(
        "{directory} was restored from a backup, and the peers contain no other replica. If other \
         replicas of the service still run, empty the directory and add them to the peers, and this \
         one joins them again. If the backup replaces the service, stop them all, and call \
         quorate_service::found_alone once before the first start"
    )]
    RestoredAndAlone {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory was restored, but a replica that joins gets the state from the others.
    #[error(
        "{directory} was restored from a backup, so it cannot join a service. Restore only the \
         replicas in the peers, which use Service::start; empty this directory and join again"
    )]
    RestoredAndJoining {
        /// The directory.
        directory: PathBuf,
    },
    /// A service cannot be founded in a directory that holds one.
    #[error("{directory} already holds a service; start the replica without founding it again")]
    AlreadyFounded {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory belongs to another state machine.
    #[error("{directory} belongs to {found}, not to the service {expected}; use another directory")]
    OtherService {
        /// The directory.
        directory: PathBuf,
        /// The name of its service, or the id of its Kafka cluster.
        found: String,
        /// The name of this service.
        expected: String,
    },
    /// The directory has no id of a deployment, because an earlier version has written it.
    #[error(
        "{directory} was written by an earlier version, in which deployments had no ids; stop all \
         replicas, call backup_from_directory, and restore the backup into new directories"
    )]
    EarlierVersion {
        /// The directory.
        directory: PathBuf,
    },
    /// The directory has records or a vote, but its `meta.properties` is from before the founding.
    #[error(
        "{directory} has a log, but its meta.properties is older than that; restore the file, or \
         empty the directory and let the replica join again"
    )]
    OutdatedProperties {
        /// The directory.
        directory: PathBuf,
    },
}

impl From<DirectoryError> for StartError {
    fn from(error: DirectoryError) -> StartError {
        StartError::other(error)
    }
}

/// Founds a new service whose only replica is `peer`, written as `1@host:7101`. Afterwards
/// [`Service::start`](crate::Service::start) runs it, and others can [`join`](crate::Service::join) it. The directory
/// is empty, or was [restored](crate::restore) from a backup.
///
/// Call this once, for example from a command of its own, and not at every start. A replica that has lost its disk
/// would then found a second service, and acknowledge requests that the first one never sees. Several replicas need no
/// such call: they found the service together.
///
/// # Errors
/// If `peer` is not one replica, or the directory belongs to a deployment already or cannot be written.
pub fn found_alone<S: StateMachine>(
    peer: &Peers,
    directory: impl AsRef<Path>,
) -> Result<(), StartError> {
    let ((id, address), directory) = (peer.single_replica()?, directory.as_ref());
    // The directory stays locked until the founding is written.
    let (_files, status) = open::<S>(directory, id, peer, true)?;
    if status.founding().is_some() {
        return Err(DirectoryError::AlreadyFounded { directory: directory.to_owned() }.into());
    }

    let founding = Founding {
        cluster_id: new_cluster_id::<S>(&mut os_seeded_rng(), &status),
        founders: [(id, (address, status.directory))].into(),
    };
    Ok(founding.save(&OsVfs, directory, status.key(), Clock::new().now().wall)?)
}

/// A random id for a deployment that the replica with this status begins.
pub(crate) fn new_cluster_id<S: StateMachine>(rng: &mut Rng, status: &NodeStatus) -> String {
    match &status.state {
        DirectoryState::Restored { backup } => format!("{}.{}~{backup}", S::name(), rng.uuid()),
        _ => format!("{}.{}", S::name(), rng.uuid()),
    }
}

/// Whether the directory or the deployment with this `cluster.id` has begun with the backup that has this checksum.
pub(crate) fn is_restored_from(cluster_id: &str, checksum: u32) -> bool {
    cluster_id.ends_with(&format!("~{checksum:08x}"))
}

/// The `cluster.id` of a directory that is restored from the backup with this checksum.
pub(crate) fn restored_cluster_id<S: StateMachine>(checksum: u32) -> String {
    format!("{}.{RESTORED_PREFIX}{checksum:08x}", S::name())
}

/// Whether a `cluster.id` is one of this service, of any version.
pub(crate) fn is_of_service<S: StateMachine>(cluster_id: &str) -> bool {
    cluster_id == S::name() || split_cluster_id(cluster_id).0 == S::name()
}

/// The name of the service in a `cluster.id`.
pub(crate) fn service_name(cluster_id: &str) -> &str {
    split_cluster_id(cluster_id).0
}

/// The name of the service, and the rest.
fn split_cluster_id(cluster_id: &str) -> (&str, &str) {
    cluster_id.rsplit_once('.').unwrap_or((cluster_id, ""))
}

/// How an empty directory is formatted.
pub(crate) fn empty_format<S: StateMachine>(id: NodeId, rng: &mut Rng, at: WallTime) -> FormatSpec {
    FormatSpec {
        cluster_id: format!("{}.{EMPTY_SUFFIX}", S::name()),
        node: id,
        directory: DirectoryId(rng.uuid()),
        features: Vec::new(),
        records: Vec::new(),
        initial_voters: None,
        at,
    }
}

/// Refuses a restored directory that could only wait. It founds a deployment together with other replicas, or through
/// [`found_alone`].
pub(crate) fn check_restored<S: StateMachine>(
    directory: &Path,
    mode: StartMode,
    has_others: bool,
) -> Result<(), DirectoryError> {
    // `open` reports a directory that cannot be read.
    let properties = MetaProperties::read(&OsVfs, directory).ok();
    let Some(cluster_id) = properties.and_then(|properties| properties.cluster_id) else {
        return Ok(());
    };
    if !check_service::<S>(directory, &cluster_id)?.starts_with(RESTORED_PREFIX) {
        return Ok(());
    }

    let directory = directory.to_owned();
    match mode {
        StartMode::Join => Err(DirectoryError::RestoredAndJoining { directory }),
        StartMode::FoundOrJoin if has_others => Ok(()),
        StartMode::FoundOrJoin => Err(DirectoryError::RestoredAndAlone { directory }),
    }
}

/// Opens and locks the directory of replica `id`, which is one of `peers`. If it `can_be_empty`, it is created if
/// necessary.
pub(crate) fn open<S: StateMachine>(
    directory: &Path,
    id: NodeId,
    peers: &Peers,
    can_be_empty: bool,
) -> Result<(LogDirectory, NodeStatus), StartError> {
    let alone = || DirectoryError::EmptyAndAlone { directory: directory.to_owned() }.into();
    let cluster_id = match MetaProperties::read(&OsVfs, directory) {
        Ok(properties) => properties.cluster_id.unwrap_or_default(),
        Err(StorageError::NotFormatted { .. } | StorageError::DirectoryNotFound { .. }) => {
            if !can_be_empty {
                return Err(alone());
            }
            let spec = empty_format::<S>(id, &mut os_seeded_rng(), Clock::new().now().wall);
            format(&OsVfs, directory, &spec)?;
            spec.cluster_id
        }
        Err(error) => return Err(error.into()),
    };

    // Opening a log repairs it, so the log of another service must not be opened.
    check_service::<S>(directory, &cluster_id)?;
    let config = LogConfig::default();
    let files = LogDirectory::open(Arc::new(OsVfs), directory, &cluster_id, id, config)?;

    // Until the lock was taken, another process could change the directory.
    let status = read_status::<S>(&OsVfs, directory, id, peers, &files.recovered_state)?;
    if status.state == DirectoryState::Empty && !can_be_empty {
        return Err(alone());
    }
    Ok((files, status))
}

/// Reads the status of replica `id` from its directory, whose log is open.
pub(crate) fn read_status<S: StateMachine>(
    vfs: &dyn Vfs,
    directory: &Path,
    id: NodeId,
    peers: &Peers,
    log: &RecoveredState,
) -> Result<NodeStatus, StartError> {
    // A killed process may have replaced `meta.properties` without a sync. Peers will rely on its content.
    let path = directory.to_owned();
    vfs.sync_dir(directory).map_err(|error| StorageError::Io { operation: "sync", path, error })?;

    let properties = MetaProperties::read(vfs, directory)?;
    let cluster_id = properties.cluster_id.unwrap_or_default();
    let Some(directory_id) = properties.directory else {
        return Err(StartError::NoDirectoryId { path: directory.display().to_string() });
    };

    let suffix = check_service::<S>(directory, &cluster_id)?;
    let (state, is_current) = match suffix.strip_prefix(RESTORED_PREFIX) {
        Some(backup) => {
            (DirectoryState::Restored { backup: backup.to_owned() }, log.epochs.is_empty())
        }
        None if suffix == EMPTY_SUFFIX => {
            (DirectoryState::Empty, log.vote == RecoveredVote::NeverVoted)
        }
        None => (DirectoryState::Member(Founding::read(vfs, directory, &cluster_id)?), true),
    };
    if !is_current {
        return Err(DirectoryError::OutdatedProperties { directory: directory.to_owned() }.into());
    }

    let (name, peers) = (S::name().to_owned(), peers.to_map());
    Ok(NodeStatus { name, node: id, directory: directory_id, peers, state })
}

/// Checks that a `cluster.id` is one of this service and this version. Returns the part after the name.
fn check_service<'a, S: StateMachine>(
    directory: &Path,
    cluster_id: &'a str,
) -> Result<&'a str, DirectoryError> {
    let directory = directory.to_owned();
    if cluster_id == S::name() {
        return Err(DirectoryError::EarlierVersion { directory });
    }
    match split_cluster_id(cluster_id) {
        (name, suffix) if name == S::name() => Ok(suffix),
        (name, _) => Err(DirectoryError::OtherService {
            directory,
            found: name.to_owned(),
            expected: S::name().to_owned(),
        }),
    }
}
