//! Reads the cluster's id from a node's log directories, and checks them before a controller starts.

use std::path::Path;

use quorate_storage::MetaProperties;
use quorate_storage::vfs::OsVfs;

use super::{ControllerSettings, SettingsError};
use crate::nodes::log_directories::check_log_directories;

impl ControllerSettings {
    /// Checks that all directories belong to this node, and returns the cluster id that they were formatted with.
    ///
    /// # Errors
    /// If one cannot be read or belongs to others, or if the metadata log is in another than the configured one.
    pub fn check_log_directories(&self) -> Result<String, SettingsError> {
        let cluster_id = read_cluster_id(&self.metadata_log_dir)?;

        // Unlike a broker, a controller does not start with a directory that is offline.
        for directory in &self.log_dirs {
            read_meta_properties(directory)?;
        }
        check_log_directories(self.node, &cluster_id, &self.metadata_log_dir, &self.log_dirs)
            .map_err(SettingsError::new)?;
        Ok(cluster_id)
    }
}

pub(super) fn read_cluster_id(directory: &Path) -> Result<String, SettingsError> {
    read_meta_properties(directory)?.cluster_id.ok_or_else(|| {
        SettingsError::new(format!(
            "{}/meta.properties contains no cluster.id; restore the file, or empty the directory, \
             format it, and let the node join the quorum again",
            directory.display()
        ))
    })
}

fn read_meta_properties(directory: &Path) -> Result<MetaProperties, SettingsError> {
    MetaProperties::read(&OsVfs, directory).map_err(|error| {
        SettingsError::new(format!("{} cannot be used: {error}", directory.display()))
    })
}
