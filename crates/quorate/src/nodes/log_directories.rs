//! Checks and locks the log directories of a node before it starts.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_metadata::directory::StoredMetadata;
use quorate_runtime::{DirectoryError, LogDirectory, StartError};
use quorate_storage::vfs::{LockGuard, OsVfs, Vfs};
use quorate_storage::{LogSource, MetaProperties, StorageError, file_names};
use quorate_types::{DirectoryId, NodeId};

/// Keeps other nodes out of a directory until all clones are dropped.
pub(super) type DirectoryLock = Arc<dyn LockGuard>;

/// The directories of `log.dirs`.
#[derive(Default)]
pub(crate) struct CheckedDirectories {
    /// Those that can be read, with their ids.
    pub(crate) online: Vec<(DirectoryId, PathBuf)>,
    /// The errors of the others.
    pub(crate) offline: Vec<StorageError>,
    /// Those whose `meta.properties` has no `directory.id`, as Kafka wrote it before 3.7.
    pub(crate) without_id: Vec<PathBuf>,
}

/// Checks that all directories belong to this node, and that only the configured one has a metadata
/// log.
///
/// As in Kafka, a directory with an I/O error is offline, but one that is missing or not formatted
/// is an error: its disk may not be mounted yet.
pub(crate) fn check_log_directories(
    node: NodeId,
    cluster_id: &str,
    metadata_log_dir: &Path,
    log_dirs: &[PathBuf],
) -> Result<CheckedDirectories, StartError> {
    let mut checked = CheckedDirectories::default();
    let mut by_id = BTreeMap::new();
    for path in log_dirs {
        let properties = match MetaProperties::read(&OsVfs, path) {
            Err(error @ StorageError::Io { .. }) if path != metadata_log_dir => {
                checked.offline.push(error);
                continue;
            }
            read => read?,
        };
        properties.check_owner(path, cluster_id, node)?;

        // The node would start without that log.
        let log = path.join(file_names::METADATA_PARTITION_DIR);
        if path != metadata_log_dir && log.is_dir() {
            let directory = path.clone();
            let configured = metadata_log_dir.to_owned();
            return Err(DirectoryError::MisplacedLog { directory, configured }.into());
        }

        let Some(id) = properties.directory else {
            checked.without_id.push(path.clone());
            continue;
        };

        match by_id.insert(id, path) {
            None => checked.online.push((id, path.clone())),
            Some(other) if other == path => {}
            Some(other) => {
                let directory = path.clone();
                let other = other.clone();
                return Err(DirectoryError::DuplicateId { directory, other, id }.into());
            }
        }
    }
    Ok(checked)
}

impl CheckedDirectories {
    /// Checks that the broker has not registered the directories [without an id](Self::without_id)
    /// under an id. With a new id, their replicas would be presumed empty.
    pub(super) fn check_ids_can_be_added(
        &self,
        node: NodeId,
        metadata_log_dir: &Path,
    ) -> Result<(), StartError> {
        let Some(path) = self.without_id.first() else {
            return Ok(());
        };

        // The source skips damage that a snapshot covers, after which the registration may follow.
        let stored = match LogSource::open(&OsVfs, metadata_log_dir) {
            Ok(log) => StoredMetadata::read(log.vfs(), log.dir()),
            Err(_) => StoredMetadata::read(&OsVfs, metadata_log_dir),
        };
        let image = match stored {
            Ok(stored) => stored.image,
            Err(StorageError::NoLog { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        };

        let registered =
            image.broker(node).into_iter().flat_map(|broker| broker.directories.iter());
        let is_missing = |id: &DirectoryId| self.online.iter().all(|(found, _)| found != id);
        let known: Vec<DirectoryId> = registered.copied().filter(is_missing).collect();
        if !known.is_empty() {
            return Err(StartError::NoDirectoryId { path: path.display().to_string(), known });
        }
        self.without_id
            .iter()
            .try_for_each(|path| LogDirectory::check_id_can_be_added(&OsVfs, path, node))
    }

    /// Locks the online directories other than `except`. As in Kafka, one that another process uses
    /// is an error, and one with an I/O error, such as a read-only disk, goes offline. It is an
    /// error too if none stays online.
    pub(super) fn lock(&mut self, except: &Path) -> Result<Vec<DirectoryLock>, StorageError> {
        let mut locks = Vec::new();
        let mut last_error = None;
        for (id, directory) in std::mem::take(&mut self.online) {
            let path = directory.join(file_names::LOCK);
            match (directory != except).then(|| OsVfs.lock(&path)).transpose() {
                Ok(lock) => {
                    locks.extend(lock.map(DirectoryLock::from));
                    self.online.push((id, directory));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(StorageError::Locked { path });
                }
                Err(error) => {
                    let error = StorageError::Io { operation: "lock", path, error };
                    tracing::error!("a directory stays offline: {error}");
                    self.offline.extend(last_error.replace(error));
                }
            }
        }

        match last_error {
            Some(error) if self.online.is_empty() => return Err(error),
            error => self.offline.extend(error),
        }
        Ok(locks)
    }
}
