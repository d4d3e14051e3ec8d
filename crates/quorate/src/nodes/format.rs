//! Formats the log directories of controllers and brokers.

use std::path::{Path, PathBuf};

use quorate_controller::__private::default_feature_levels;
use quorate_metadata::MetadataVersion;
use quorate_runtime::{Clock, StartError, format_if_new, os_seeded_rng};
use quorate_storage::FormatSpec;
use quorate_storage::vfs::{OsVfs, Vfs};
use quorate_types::{DirectoryId, NodeId, VoterSet, WallTime};

/// How to format a log directory.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FormatOptions {
    /// The directory.
    pub path: PathBuf,
    /// The cluster's id.
    pub cluster_id: String,
    /// The node that the directory belongs to.
    pub node: NodeId,
    /// The directory's id.
    pub directory: DirectoryId,
    /// The initial voters, on the controllers that start a dynamic quorum.
    pub initial_voters: Option<VoterSet>,
}

impl FormatOptions {
    /// A directory with a random id and without voters.
    pub fn new(
        path: impl Into<PathBuf>,
        cluster_id: impl Into<String>,
        node: NodeId,
    ) -> FormatOptions {
        FormatOptions {
            path: path.into(),
            cluster_id: cluster_id.into(),
            node,
            directory: DirectoryId(os_seeded_rng().uuid()),
            initial_voters: None,
        }
    }

    /// Formats the directory. Returns `false` if it was formatted already.
    ///
    /// # Errors
    /// If the directory cannot be written or belongs to another node.
    pub fn format(&self, now: WallTime) -> Result<bool, StartError> {
        self.format_on(&OsVfs, now)
    }

    /// Formats the directory in this file system; see
    /// [`ControllerSpec::vfs`](crate::ControllerSpec::vfs).
    ///
    /// # Errors
    /// As [`format`](FormatOptions::format).
    pub fn format_on(&self, vfs: &dyn Vfs, now: WallTime) -> Result<bool, StartError> {
        let mut spec = FormatSpec::new(self.cluster_id.clone(), self.node, self.directory, now);
        spec.features = default_features();
        spec.initial_voters = self.initial_voters.clone();
        format_if_new(vfs, &self.path, &spec)
    }
}

/// The features of a new cluster, with their levels.
pub(super) fn default_features() -> Vec<(String, i16)> {
    let levels = default_feature_levels(MetadataVersion::DEFAULT);
    levels.into_iter().map(|(name, level)| (name.to_owned(), level)).collect()
}

/// Formats a directory with a random id and without voters, unless it is formatted.
pub(crate) fn format_directory(
    path: &Path,
    cluster_id: &str,
    node: NodeId,
    clock: Clock,
) -> Result<(), StartError> {
    FormatOptions::new(path, cluster_id, node).format(clock.now().wall)?;
    Ok(())
}
