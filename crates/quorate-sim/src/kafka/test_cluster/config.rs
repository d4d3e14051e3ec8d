//! The configuration of a machine in a test, and the node that starts with it.

use std::collections::BTreeMap;
use std::convert::identity;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use quorate_broker::replicas::ReplicaStorageConfig;
use quorate_controller::{ControllerConfig, Plugins, QuorumController};
use quorate_kafka_node::controller::ControllerNode;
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
    /// `metadata.max.idle.interval.ms`; `None` for no NoOp records.
    pub noop_interval: Option<Duration>,
    /// `broker.session.timeout.ms`
    pub session_timeout: Duration,
    /// `broker.heartbeat.interval.ms`
    pub heartbeat_interval: Duration,
    /// `broker.rack`
    pub rack: Option<String>,
    /// The labels of a broker, which the placer sees.
    pub labels: BTreeMap<String, String>,
    /// The placer, the policies and the manager of a controller. A broker uses only their program
    /// levels. Machines with different plugins are versions of a program that run side by side.
    pub plugins: Plugins,
    /// Changes the configuration of a controller at each start, after the other fields have been
    /// applied.
    pub configure_controller: Box<dyn Fn(ControllerConfig) -> ControllerConfig>,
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
            noop_interval: Some(Duration::from_millis(500)),
            session_timeout: Duration::from_secs(9),
            heartbeat_interval: Duration::from_secs(2),
            rack: None,
            labels: BTreeMap::new(),
            plugins: Plugins::default(),
            configure_controller: Box::new(identity),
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
            let mut settings = node_configs::controller_config(&quorum, vfs)?;
            settings.max_idle_interval = self.noop_interval;
            settings.broker_session_timeout = self.session_timeout;
            settings.broker_heartbeat_interval = self.heartbeat_interval;
            settings.plugins = self.plugins.clone();
            let controller = QuorumController::from_config((self.configure_controller)(settings));

            let config = node_configs::controller_node_config(quorum, controller, incarnation);
            let node = ControllerNode::new(config, state, rng.fork(), now)?;
            return Ok(KafkaProcess::Controller(Box::new(node)));
        }

        let address = self.address.clone();
        let mut config = node_configs::broker_node_config(quorum, address, incarnation, vfs)?;
        config.lifecycle.controlled_shutdown_timeout = Duration::from_secs(5);
        config.lifecycle.heartbeat_interval = self.heartbeat_interval;
        config.lifecycle.rack = self.rack.clone();
        config.lifecycle.labels = self.labels.clone();
        config.lifecycle.program_levels = self.plugins.program_levels().unwrap_or_default();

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
