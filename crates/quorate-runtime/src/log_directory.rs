//! Formats and opens a node's log directory.

use std::path::Path;
use std::sync::Arc;

use quorate_node::startup::conflicting_directory_id;
use quorate_storage::vfs::Vfs;
use quorate_storage::{
    FormatSpec, LogConfig, MetaProperties, MetadataLog, RecoveredState, StorageError, format,
};
use quorate_types::{DirectoryId, NodeId, ReplicaKey};

use crate::{Clock, StartError, os_seeded_rng};

/// The approximate size of the newest record batches that a node keeps in memory.
pub const BATCH_CACHE_BYTES: usize = 4 * 1024 * 1024;

/// An opened log directory.
pub struct LogDirectory {
    /// Access to its files.
    pub vfs: Arc<dyn Vfs>,
    /// The directory's id.
    pub id: DirectoryId,
    /// The log.
    pub log: MetadataLog,
    /// The state that was recovered from the directory.
    pub recovered_state: RecoveredState,
}

impl LogDirectory {
    /// Opens a log directory in this file system, which must belong to this node and cluster. A
    /// directory without an id [gets one](Self::add_id).
    ///
    /// # Errors
    /// If the directory belongs to another node or cluster, or cannot be read.
    pub fn open(
        vfs: Arc<dyn Vfs>,
        path: &Path,
        cluster_id: &str,
        node: NodeId,
        config: LogConfig,
    ) -> Result<LogDirectory, StartError> {
        let properties = MetaProperties::read(&*vfs, path)?;
        properties.check_owner(path, cluster_id, node)?;
        let id = match properties.directory {
            Some(id) => id,
            None => LogDirectory::add_id(&*vfs, path, cluster_id, node)?,
        };

        let (log, recovered) = MetadataLog::open(vfs.clone(), path, config)?;
        for note in &recovered.notes {
            tracing::warn!(node = node.0, "{note}");
        }
        Ok(LogDirectory { vfs, id, log, recovered_state: recovered })
    }

    /// Gives a random id to a directory whose `meta.properties` has none, as Kafka wrote that file
    /// before 3.7.
    ///
    /// # Errors
    /// As [`check_id_can_be_added`](Self::check_id_can_be_added), or if the directory is in use or
    /// cannot be written.
    pub fn add_id(
        vfs: &dyn Vfs,
        path: &Path,
        cluster_id: &str,
        node: NodeId,
    ) -> Result<DirectoryId, StartError> {
        LogDirectory::check_id_can_be_added(vfs, path, node)?;

        let new = DirectoryId(os_seeded_rng().uuid());
        let now = Clock::new().now().wall;
        let id = MetaProperties::add_directory_id(vfs, path, cluster_id, node, new, now)?;
        tracing::info!(node = node.0, "{} had no directory.id, and now has {id}", path.display());
        Ok(id)
    }

    /// Checks that a directory without an id is not a voter that the quorum knows by an id. With a
    /// new id, the node would no longer be that voter. Changes no file.
    ///
    /// # Errors
    /// [`StartError::NoDirectoryId`] with the known id, or if the log cannot be read.
    pub fn check_id_can_be_added(
        vfs: &dyn Vfs,
        path: &Path,
        node: NodeId,
    ) -> Result<(), StartError> {
        let state = MetadataLog::verify(vfs, path)?;
        match conflicting_directory_id(&state, ReplicaKey::new(node, None)) {
            Some(id) => {
                Err(StartError::NoDirectoryId { path: path.display().to_string(), known: vec![id] })
            }
            None => Ok(()),
        }
    }
}

/// Formats a log directory in this file system. Returns `false` if it was formatted already.
///
/// # Errors
/// If the directory cannot be written or belongs to another node.
pub fn format_if_new(vfs: &dyn Vfs, path: &Path, spec: &FormatSpec) -> Result<bool, StartError> {
    match MetaProperties::read(vfs, path) {
        Ok(properties) => {
            properties.check_owner(path, &spec.cluster_id, spec.node)?;
            Ok(false)
        }
        Err(StorageError::NotFormatted { .. } | StorageError::DirectoryNotFound { .. }) => {
            format(vfs, path, spec)?;
            Ok(true)
        }
        Err(error) => Err(error.into()),
    }
}
