//! Reads what brokers and controllers have in common: roles, id, quorum and directories.

use std::path::PathBuf;

use quorate_types::NodeId;

use super::controller::{read_directories, read_node_id, read_quorum};
use super::listeners::read_listeners;
use super::related_settings::check_related_settings;
use super::{ControllerSettings, ListenerSettings, QuorumServers, Settings, SettingsError};

/// `process.roles`
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProcessRoles {
    Broker,
    Controller,
    /// A broker and a controller in one process.
    Combined,
}

impl ProcessRoles {
    pub(super) fn read(settings: &Settings) -> Result<ProcessRoles, SettingsError> {
        match &settings.list_value("process.roles")[..] {
            ["broker"] => Ok(ProcessRoles::Broker),
            ["controller"] => Ok(ProcessRoles::Controller),
            ["broker", "controller"] | ["controller", "broker"] => Ok(ProcessRoles::Combined),
            _ => Err(settings.setting_error(
                "process.roles",
                "must be controller, broker or both; clusters without KRaft are not supported",
            )),
        }
    }
}

/// The validated identity and directories of a node with any roles, which is enough to format it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSettings {
    /// The node id.
    pub node: NodeId,
    /// The listener for other controllers; `None` if the node is only a broker.
    pub controller_listener: Option<ListenerSettings>,
    /// Whether the node is a broker, perhaps beside a controller.
    pub is_broker: bool,
    /// The voters, or the servers that know them.
    pub quorum: QuorumServers,
    /// The directory of the metadata log.
    pub metadata_log_dir: PathBuf,
    /// All log directories, sorted, including the metadata log directory.
    pub log_dirs: Vec<PathBuf>,
}

impl NodeSettings {
    /// Reads and validates the configuration.
    ///
    /// # Errors
    /// Invalid settings, with file and line.
    pub fn new(settings: &Settings) -> Result<NodeSettings, SettingsError> {
        let roles = ProcessRoles::read(settings)?;
        let (node, controller_listener, quorum) = if roles == ProcessRoles::Broker {
            let node = read_node_id(settings)?;
            let (listener, _) = read_listeners(settings, roles)?.to_controllers;
            check_related_settings(settings)?;
            (node, None, read_quorum(settings, node, &listener, roles)?)
        } else {
            let controller = ControllerSettings::with_roles(settings, roles)?;
            (controller.node, controller.listeners.into_iter().next(), controller.quorum)
        };

        let (metadata_log_dir, log_dirs) = read_directories(settings, roles);
        let is_broker = roles != ProcessRoles::Controller;
        Ok(NodeSettings {
            node,
            controller_listener,
            is_broker,
            quorum,
            metadata_log_dir,
            log_dirs,
        })
    }
}
