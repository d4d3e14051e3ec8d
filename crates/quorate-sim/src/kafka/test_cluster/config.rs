//! The configuration of a machine in a test, and the node that starts with it.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use quorate_broker::replicas::ReplicaStorageConfig;
use quorate_controller::ControllerConfig;
use quorate_kafka_node::controller::{ControllerNode, VoterHistory};
use quorate_node::io::{Address, Now};
use quorate_node::quorum::{QuorumConfig, read_disk_replacement};
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup::initial_raft_state;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, MetaProperties, RecoveredState};
use quorate_types::{IncarnationId, NodeId, ReplicaKey, Rng, VoterSet};

use super::address;
use super::storage::{STORAGE_DIRECTORY, StorageFactory};
use crate::kafka::broker::BrokerProcess;
use crate::kafka::node_configs;
use crate::kafka::process::KafkaProcess;
use crate::machine::DIRECTORY;

/// The configuration of the node on a machine. The cluster id and the directory id come from its
/// disk.
#[non_exhaustive]
pub struct MachineConfig {
    /// `node.id`. At first it is the id of the machine.
    pub node_id: NodeId,
    /// `controller.quorum.bootstrap.servers`
    pub bootstrap_servers: Vec<Address>,
    /// `controller.quorum.voters`
    pub static_voters: Option<VoterSet>,
    /// `controller.quorum.auto.join.enable`
    pub auto_join: bool,
    /// Whether a controller replaces the voter with its id and another directory, as a controller
    /// does when it is configured by environment variables.
    pub replaces_previous_disk: bool,
    /// When the node writes snapshots and deletes old segments.
    pub snapshot_config: SnapshotConfig,
    /// The segments of the node's log.
    pub log_config: LogConfig,
    /// `broker.rack`
    pub rack: Option<String>,
    /// The labels of a broker, which the placer sees.
    pub labels: BTreeMap<String, String>,
    /// The configuration of a controller. A broker uses only its heartbeat interval and its program
    /// levels. Machines with different plugins are versions of a program that run side by side.
    pub controller: ControllerConfig,
    pub(super) storage_factory: Option<StorageFactory>,
    pub(super) address: Address,
    is_controller: bool,
}

impl MachineConfig {
    pub(super) fn new(id: NodeId, is_controller: bool) -> MachineConfig {
        MachineConfig {
            node_id: id,
            bootstrap_servers: Vec::new(),
            static_voters: None,
            auto_join: false,
            replaces_previous_disk: false,
            snapshot_config: SnapshotConfig::default(),
            log_config: LogConfig::default(),
            rack: None,
            labels: BTreeMap::new(),
            controller: ControllerConfig::default(),
            storage_factory: None,
            address: address(id),
            is_controller,
        }
    }

    /// Starts the node from the files of its machine.
    pub(super) fn new_process(
        &self,
        vfs: &MemVfs,
        recovered: &RecoveredState,
        rng: &mut Rng,
        now: Now,
    ) -> Result<KafkaProcess, Box<dyn Error>> {
        let dir = Path::new(DIRECTORY);
        let properties = MetaProperties::read(vfs, dir)?;
        let cluster_id = properties.cluster_id.ok_or("meta.properties has no cluster id")?;
        let state = initial_raft_state(recovered, self.static_voters.clone(), self.is_controller)?;
        let local = ReplicaKey::new(self.node_id, properties.directory);
        let mut quorum = self.quorum_config(local, cluster_id);
        if self.replaces_previous_disk {
            quorum.raft.disk_replacement = read_disk_replacement(vfs, dir);
        }
        let incarnation = IncarnationId(rng.uuid());

        if self.is_controller {
            let controller = node_configs::new_controller(&quorum, self.controller.clone(), vfs)?;
            let config = node_configs::controller_node_config(quorum, controller, incarnation);
            let history = VoterHistory::read(vfs, dir, &state)?;
            let mut node = ControllerNode::new(config, state, rng.fork(), now)?;
            node.set_voter_history(now, history);
            return Ok(KafkaProcess::Controller(Box::new(node)));
        }

        let address = self.address.clone();
        let mut config = node_configs::broker_node_config(quorum, address, incarnation, vfs)?;
        config.lifecycle.controlled_shutdown_timeout = Duration::from_secs(5);
        config.lifecycle.heartbeat_interval = self.controller.broker_heartbeat_interval;
        config.lifecycle.rack = self.rack.clone();
        config.lifecycle.labels = self.labels.clone();
        config.lifecycle.program_levels =
            self.controller.plugins.program_levels().unwrap_or_default();

        let storage = if self.storage_factory.is_some() {
            let directory = properties.directory.ok_or("meta.properties has no directory id")?;
            Some(ReplicaStorageConfig::new(vec![(directory, STORAGE_DIRECTORY.into())]))
        } else {
            None
        };
        let node = BrokerProcess::new(config, storage, state, rng.fork(), now)?;
        Ok(KafkaProcess::Broker(Box::new(node)))
    }

    fn quorum_config(&self, local: ReplicaKey, cluster_id: String) -> QuorumConfig {
        let address = self.is_controller.then(|| self.address.clone());
        let servers = self.bootstrap_servers.clone();
        let mut config = node_configs::quorum_config(local, cluster_id, address, servers);

        config.raft.auto_join = self.auto_join;
        config.snapshots = self.snapshot_config.clone();
        config
    }
}
