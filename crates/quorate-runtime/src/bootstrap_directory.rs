//! The directory of a node that bootstraps or joins its cluster if it is empty.
//! [`quorate_node::bootstrap`] has the rules.
//!
//! `cluster.id` in `meta.properties` says what the directory holds. `KIND` is `controller`, or the
//! name of a service.
//!
//! | `cluster.id` | The directory |
//! |---|---|
//! | `KIND.empty` | has only its directory id |
//! | `KIND.restored~CHECKSUM` | has the data of that backup, and belongs to no cluster yet |
//! | anything else | belongs to the cluster with this id |
//!
//! A directory also counts as empty if it has neither a `meta.properties` file nor a log. Other
//! entries, such as `lost+found`, are ignored.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_node::bootstrap::{
    BootstrapPermission, ClusterBootstrap, DirectoryState, Discovery, InitialVoters, NodeStatus,
    StartMode,
};
use quorate_node::io::{Address, Now};
use quorate_storage::vfs::Vfs;
use quorate_storage::{
    FormatSpec, LogConfig, MetaProperties, MetadataLog, RecoveredState, RecoveredVote,
    StorageError, file_names, format,
};
use quorate_types::{ControlRecord, DirectoryId, NodeId};

use crate::{DirectoryError, LogDirectory, StartError, os_seeded_rng};

/// The `cluster.id` of a directory that has only its directory id.
pub fn empty_cluster_id(kind: &str) -> String {
    format!("{kind}.empty")
}

/// The `cluster.id` of a directory that is restored from the backup with this name.
pub fn restored_cluster_id(kind: &str, backup: &str) -> String {
    format!("{}{backup}", restored_prefix(kind))
}

/// No random id contains `~`.
fn restored_prefix(kind: &str) -> String {
    format!("{kind}.restored~")
}

/// The `cluster.id` of a directory, or `None` if it is not formatted.
///
/// # Errors
/// If `meta.properties` cannot be read.
pub fn read_cluster_id(vfs: &dyn Vfs, path: &Path) -> Result<Option<String>, StorageError> {
    match MetaProperties::read(vfs, path) {
        Ok(properties) => Ok(Some(properties.cluster_id.unwrap_or_default())),
        Err(StorageError::NotFormatted { .. } | StorageError::DirectoryNotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The directory of a node, and what the node knows of its cluster before it has asked its peers.
pub struct BootstrapDirectory<'a> {
    /// The file system.
    pub vfs: Arc<dyn Vfs>,
    /// The directory. It need not exist.
    pub path: &'a Path,
    /// The node.
    pub node: NodeId,
    /// The kind of the node, which peers must share.
    pub kind: &'a str,
    /// The id of the cluster, if it is configured. The node then takes part in no other cluster.
    pub cluster_id: Option<&'a str>,
    /// The node and its peers. They are the initial voters if all their directories are empty.
    pub peers: BTreeMap<NodeId, Address>,
    /// What the node does if the directory is empty.
    pub mode: StartMode,
    /// How an operator selects [`StartMode::BootstrapOrJoin`], for the log of a waiting node.
    pub bootstrap_setting: &'static str,
    /// The levels of the features that an empty directory is formatted with.
    pub features: Vec<(String, i16)>,
}

impl BootstrapDirectory<'_> {
    /// Opens and locks the directory, and formats it if necessary. Returns the directory's files
    /// and the state of the cluster discovery. If the directory already belongs to a cluster, the
    /// discovery is complete. `new_cluster_id` is used only if this node bootstraps a new cluster.
    ///
    /// # Errors
    /// If the directory cannot be used, or its content does not fit the mode and the peers.
    pub fn open(
        &self,
        log: LogConfig,
        new_cluster_id: impl FnOnce(&NodeStatus) -> Result<String, StartError>,
        now: Now,
    ) -> Result<(LogDirectory, Discovery), StartError> {
        // Opening a log repairs it, so the directory of another kind of node is refused first.
        let stored = read_cluster_id(&*self.vfs, self.path)?;
        let cluster_id = stored.clone().unwrap_or_else(|| empty_cluster_id(self.kind));
        let state = self.read_state(&cluster_id)?;
        if stored.is_none() {
            // A refused start must not create the directory.
            self.check_mode(&state)?;
            self.format_empty(now)?;
        }

        let expected = match (&state, self.cluster_id) {
            (DirectoryState::Member(_), Some(configured)) => configured,
            _ => &cluster_id,
        };
        let mut files = LogDirectory::open(self.vfs.clone(), self.path, expected, self.node, log)?;

        // Until the lock was taken, another process could change the directory.
        let mut status = self.read_status(&files.recovered_state)?;
        self.check_mode(&status.state)?;
        if self.mode == StartMode::Standalone && status.bootstrap().is_some() {
            self.check_standalone_voters(&files.recovered_state)?;
        }

        let new_cluster_id = match self.cluster_id {
            Some(configured) => configured.to_owned(),
            None => new_cluster_id(&status)?,
        };
        if self.mode == StartMode::Standalone && status.bootstrap().is_none() {
            self.bootstrap_alone(&mut files.log, &mut status, new_cluster_id.clone(), now)?;
        }
        let permission = if self.may_bootstrap(&status.state) {
            BootstrapPermission::Granted { cluster_id: new_cluster_id }
        } else {
            BootstrapPermission::Missing { setting: self.bootstrap_setting }
        };
        Ok((files, Discovery::new(status, permission, now.mono)))
    }

    fn may_bootstrap(&self, state: &DirectoryState) -> bool {
        match self.mode {
            StartMode::BootstrapOrJoin => true,
            // Whoever has restored a directory has asked for a new cluster with its data.
            StartMode::Auto => {
                matches!(state, DirectoryState::Restored { .. })
                    || self.peers.values().all(Address::is_loopback)
            }
            _ => false,
        }
    }

    /// Reads the status of the node from the directory, whose log is open.
    ///
    /// # Errors
    /// If a file cannot be read, or the files contradict each other.
    pub fn read_status(&self, log: &RecoveredState) -> Result<NodeStatus, StartError> {
        // A killed process may have replaced `meta.properties` without a sync. Peers will rely on
        // its content.
        let path = self.path.to_owned();
        let sync_error = |error| StorageError::Io { operation: "sync", path, error };
        self.vfs.sync_dir(self.path).map_err(sync_error)?;

        let properties = MetaProperties::read(&*self.vfs, self.path)?;
        let Some(directory) = properties.directory else {
            // The id was there when the log was opened.
            let path = self.path.join(file_names::META_PROPERTIES);
            return Err(StorageError::FileChanged { path, change: "changed" }.into());
        };

        let state = self.read_state(&properties.cluster_id.unwrap_or_default())?;
        let is_outdated = match state {
            DirectoryState::Empty => log.vote != RecoveredVote::NeverVoted,
            DirectoryState::Restored { .. } => !log.epochs.is_empty(),
            DirectoryState::Saving | DirectoryState::Member(_) => false,
        };
        if is_outdated {
            let directory = self.path.to_owned();
            return Err(DirectoryError::OutdatedProperties { directory }.into());
        }

        // Answers with another name do not count, so the node takes no part in a cluster with
        // another id.
        let name = match self.cluster_id {
            Some(id) => format!("{} of cluster {id}", self.kind),
            None => self.kind.to_owned(),
        };
        Ok(NodeStatus { name, node: self.node, directory, peers: self.peers.clone(), state })
    }

    /// What the directory holds if it has this `cluster.id`.
    fn read_state(&self, cluster_id: &str) -> Result<DirectoryState, DirectoryError> {
        if cluster_id == empty_cluster_id(self.kind) {
            return Ok(DirectoryState::Empty);
        }
        if let Some(backup) = cluster_id.strip_prefix(&restored_prefix(self.kind)) {
            return Ok(DirectoryState::Restored { backup: backup.to_owned() });
        }

        match ClusterBootstrap::read(&*self.vfs, self.path, cluster_id) {
            Ok(bootstrap) => Ok(DirectoryState::Member(bootstrap)),
            // Kafka or `format` has written the directory, and the id shows that it is the right
            // one.
            Err(StorageError::Io { error, .. })
                if error.kind() == io::ErrorKind::NotFound
                    && self.cluster_id == Some(cluster_id) =>
            {
                let cluster_id = cluster_id.to_owned();
                let initial_voters = InitialVoters::new();
                Ok(DirectoryState::Member(ClusterBootstrap { cluster_id, initial_voters }))
            }
            Err(error) => Err(DirectoryError::NotBootstrapped {
                directory: self.path.to_owned(),
                cause: error.to_string(),
            }),
        }
    }

    /// Refuses a node that could only wait, and a standalone one that has peers.
    fn check_mode(&self, state: &DirectoryState) -> Result<(), StartError> {
        let has_others = self.peers.keys().any(|id| *id != self.node);
        if self.mode == StartMode::Standalone {
            if has_others {
                return Err(StartError::invalid_config("a standalone node must be its only peer"));
            }
            return Ok(());
        }

        let directory = self.path.to_owned();
        let refusal = match state {
            DirectoryState::Restored { .. } if self.mode == StartMode::JoinOnly => {
                DirectoryError::RestoredAndJoining { directory }
            }
            DirectoryState::Restored { .. } if !has_others => {
                DirectoryError::RestoredAndAlone { directory }
            }
            DirectoryState::Empty if !has_others => DirectoryError::EmptyAndAlone { directory },
            _ => return Ok(()),
        };
        Err(refusal.into())
    }

    /// Refuses the standalone mode in a cluster that has grown. After the loss of its disk, the
    /// node would bootstrap a second cluster beside the other voters.
    fn check_standalone_voters(&self, log: &RecoveredState) -> Result<(), StartError> {
        let voters = log.control.iter().rev().find_map(|(_, record)| match record {
            ControlRecord::Voters(voters) => Some(voters),
            _ => None,
        });

        match voters.and_then(|voters| voters.ids().find(|id| *id != self.node)) {
            Some(id) => Err(StartError::invalid_config(format!(
                "node {id} is a voter of the cluster in {}, so this node cannot run standalone; start it in the \
                 default mode",
                self.path.display()
            ))),
            None => Ok(()),
        }
    }

    fn format_empty(&self, now: Now) -> Result<(), StorageError> {
        let mut spec = FormatSpec::new(
            empty_cluster_id(self.kind),
            self.node,
            DirectoryId(os_seeded_rng().uuid()),
            now.wall,
        );
        spec.features = self.features.clone();
        format(&*self.vfs, self.path, &spec)?;
        Ok(())
    }

    fn bootstrap_alone(
        &self,
        log: &mut MetadataLog,
        status: &mut NodeStatus,
        cluster_id: String,
        now: Now,
    ) -> Result<(), StorageError> {
        // The node is its only peer.
        let voters = self.peers.iter().map(|(id, at)| (*id, (at.clone(), status.directory)));
        let bootstrap = ClusterBootstrap { cluster_id, initial_voters: voters.collect() };

        bootstrap.save_with_log(log, status.key(), now.wall)?;
        status.state = DirectoryState::Member(bootstrap);
        Ok(())
    }
}
