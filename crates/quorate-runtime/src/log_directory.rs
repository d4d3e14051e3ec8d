//! Formats and opens a node's log directory.

use std::path::Path;
use std::sync::Arc;

use quorate_storage::vfs::Vfs;
use quorate_storage::{
    FormatSpec, LogConfig, MetaProperties, MetadataLog, RecoveredState, StorageError, format,
};
use quorate_types::{DirectoryId, NodeId};

use crate::StartError;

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
    /// Opens a log directory in this file system, which must belong to this node and cluster.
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
        let Some(id) = properties.directory else {
            return Err(StartError::NoDirectoryId { path: path.display().to_string() });
        };
        let (log, recovered) = MetadataLog::open(vfs.clone(), path, config)?;
        for note in &recovered.notes {
            tracing::warn!(node = node.0, "{note}");
        }
        Ok(LogDirectory { vfs, id, log, recovered_state: recovered })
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
