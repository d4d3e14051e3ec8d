//! Reads the cluster's id from a node's log directories, and checks them before a controller
//! starts.

use std::path::Path;

use quorate_runtime::{Clock, empty_cluster_id};
use quorate_storage::MetaProperties;
use quorate_storage::vfs::OsVfs;

use super::environment::CLUSTER_ID;
use super::{ControllerSettings, Settings, SettingsError};
use crate::nodes::controller::NODE_KIND;
use crate::nodes::format::format_directory;
use crate::nodes::log_directories::check_log_directories;

/// The id that the image `apache/kafka` uses without `CLUSTER_ID`, so that its brokers have the
/// same.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

impl ControllerSettings {
    /// Checks that all directories belong to this node, and returns the cluster id that they were
    /// formatted with.
    ///
    /// # Errors
    /// If one cannot be read or belongs to others, or if the metadata log is in another than the
    /// configured one.
    pub(crate) fn check_log_directories(&self) -> Result<String, SettingsError> {
        let cluster_id = read_cluster_id(&self.metadata_log_dir)?;

        // Unlike a broker, a controller does not start with a directory that is offline.
        for directory in &self.log_dirs {
            read_meta_properties(directory)?;
        }
        check_log_directories(self.node, &cluster_id, &self.metadata_log_dir, &self.log_dirs)
            .map_err(SettingsError::new)?;
        Ok(cluster_id)
    }

    /// The same for [settings from the environment](Settings::from_environment), whose directories
    /// may be empty. Formats those, except that of the metadata log, which the start of the
    /// controller formats.
    ///
    /// # Errors
    /// Also if `CLUSTER_ID` is not the id in the directories, or if an empty controller has no
    /// other initial voters to ask. Nothing is formatted then.
    pub(crate) fn prepare_log_directories(
        &self,
        settings: &Settings,
    ) -> Result<String, SettingsError> {
        let mut formatted = Vec::new();
        let mut empty = Vec::new();
        let mut stored_id = None;
        for directory in &self.log_dirs {
            let found =
                quorate_runtime::read_cluster_id(&OsVfs, directory).map_err(SettingsError::new)?;
            match found.filter(|id| *id != empty_cluster_id(NODE_KIND)) {
                Some(id) => {
                    stored_id = stored_id.or(Some((directory.as_path(), id)));
                    formatted.push(directory.clone());
                }
                None => empty.push(directory),
            }
        }

        let cluster_id = choose_cluster_id(settings, stored_id)?;
        check_log_directories(self.node, &cluster_id, &self.metadata_log_dir, &formatted)
            .map_err(SettingsError::new)?;
        if empty.contains(&&self.metadata_log_dir) {
            self.check_initial_voters(settings)?;
        }

        for directory in empty.into_iter().filter(|directory| **directory != self.metadata_log_dir)
        {
            format_directory(directory, &cluster_id, self.node, Clock::new())
                .map_err(SettingsError::new)?;
        }
        Ok(cluster_id)
    }

    fn check_initial_voters(&self, settings: &Settings) -> Result<(), SettingsError> {
        if self
            .quorum
            .static_voters
            .as_ref()
            .is_some_and(|initial_voters| initial_voters.len() >= 2)
        {
            return Ok(());
        }

        let problem = format!(
            "{} is empty, and only other controllers can tell a new cluster from a lost disk; list all of them \
             here. For a cluster with a single controller, run `quorate format --standalone --cluster-id ID` once",
            self.metadata_log_dir.display()
        );
        Err(settings.setting_error("controller.quorum.voters", problem))
    }
}

/// The id in `CLUSTER_ID`, or else the one that is stored in a directory.
fn choose_cluster_id(
    settings: &Settings,
    stored: Option<(&Path, String)>,
) -> Result<String, SettingsError> {
    match (&settings.cluster_id, stored) {
        (Some(id), Some((directory, stored))) if *id != stored => Err(SettingsError::new(format!(
            "{CLUSTER_ID}={id}: {} belongs to the cluster {stored}; correct the variable, or mount the right disk",
            directory.display()
        ))),
        (_, Some((_, stored))) => Ok(stored),
        (Some(id), None) if *id == empty_cluster_id(NODE_KIND) => {
            Err(SettingsError::new(format!("{CLUSTER_ID}={id}: this id is reserved")))
        }
        (Some(id), None) => Ok(id.clone()),
        (None, None) => {
            tracing::warn!(
                "{CLUSTER_ID} is not set, so the id is {DEFAULT_CLUSTER_ID} as in the image apache/kafka. Nodes of \
                 clusters with the same id can mix; `quorate random-uuid` prints a new one"
            );
            Ok(DEFAULT_CLUSTER_ID.to_owned())
        }
    }
}

pub(super) fn read_cluster_id(directory: &Path) -> Result<String, SettingsError> {
    read_meta_properties(directory)?.cluster_id.ok_or_else(|| {
        SettingsError::new(format!(
            "{}/meta.properties contains no cluster.id; restore the file, or add the line \
             cluster.id=… from the file of another node",
            directory.display()
        ))
    })
}

fn read_meta_properties(directory: &Path) -> Result<MetaProperties, SettingsError> {
    MetaProperties::read(&OsVfs, directory).map_err(|error| {
        SettingsError::new(format!("{} cannot be used: {error}", directory.display()))
    })
}
