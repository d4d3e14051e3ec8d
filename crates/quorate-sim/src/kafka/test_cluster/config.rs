//! The configuration of a machine in a test, and the node that starts with it.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use quorate_broker::{LifecycleConfig, MetadataCacheConfig};
use quorate_engine::EngineConfig;
use quorate_kafka::features::supported_features;
use quorate_kafka::{ControllerConfig, KafkaController};
use quorate_kafka_node::broker::{BrokerNode, BrokerNodeConfig};
use quorate_kafka_node::controller::{
    ControllerNode, ControllerNodeConfig, ControllerRegistrationConfig, SecurityConfig,
};
use quorate_kafka_node::startup::{bootstrap_records, take_previous_broker_epoch};
use quorate_metadata::{RegisteredListener as BrokerListener, SecurityProtocol};
use quorate_node::io::{Address, Now};
use quorate_node::quorum::QuorumConfig;
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup::initial_raft_state;
use quorate_protocol::messages::controller_registration::Listener;
use quorate_raft::Config;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, MetaProperties, RecoveredState};
use quorate_types::{Endpoint, IncarnationId, NodeId, ReplicaKey, Rng, VoterSet};

use super::address;
use crate::kafka::process::KafkaProcess;
use crate::kafka::spec::{BROKER_LISTENER, CONTROLLER_LISTENER};
use crate::machine::DIRECTORY;

/// The configuration of the node on a machine. The cluster id and the directory id come from its disk.
pub struct MachineConfig {
    /// `node.id`. At first it is the id of the machine.
    pub node_id: NodeId,
    /// `controller.quorum.bootstrap.servers`
    pub bootstrap_servers: Vec<Address>,
    /// `controller.quorum.voters`
    pub static_voters: Option<VoterSet>,
    /// `controller.quorum.auto.join.enable`
    pub auto_join: bool,
    /// When the node writes snapshots and deletes old segments.
    pub snapshot_config: SnapshotConfig,
    /// The segments of its log.
    pub log_config: LogConfig,
    /// `metadata.max.idle.interval.ms`; `None` for no NoOp records.
    pub noop_interval: Option<Duration>,
    /// Creates a controller. It may change the configuration first, for example to add plugins.
    pub controller_factory: Box<dyn Fn(ControllerConfig) -> KafkaController>,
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
            snapshot_config: SnapshotConfig::default(),
            log_config: LogConfig::default(),
            noop_interval: Some(Duration::from_millis(500)),
            controller_factory: Box::new(KafkaController::new),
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
        let quorum = self.quorum_config(local, cluster_id);
        let incarnation = IncarnationId(rng.uuid());

        if self.is_controller {
            let config = self.controller_config(vfs, quorum, incarnation)?;
            let node = ControllerNode::new(config, state, rng.fork(), now)?;
            return Ok(KafkaProcess::Controller(Box::new(node)));
        }

        let mut config = self.broker_config(quorum, incarnation);
        config.lifecycle.previous_broker_epoch = take_previous_broker_epoch(vfs, dir)?;
        let node = BrokerNode::new(config, state, rng.fork(), now)?;
        Ok(KafkaProcess::Broker(Box::new(node)))
    }

    fn quorum_config(&self, local: ReplicaKey, cluster_id: String) -> QuorumConfig {
        let Address { host, port } = self.address.clone();
        let endpoint = Endpoint { name: CONTROLLER_LISTENER.to_owned(), host, port };
        QuorumConfig {
            raft: Config {
                is_controller: self.is_controller,
                endpoints: if self.is_controller { vec![endpoint] } else { Vec::new() },
                auto_join: self.auto_join,
                ..Config::new(local)
            },
            cluster_id,
            listener: CONTROLLER_LISTENER.to_owned(),
            bootstrap_servers: self.bootstrap_servers.clone(),
            batch_cache_bytes: 1 << 20,
            snapshots: self.snapshot_config.clone(),
        }
    }

    fn controller_config(
        &self,
        vfs: &MemVfs,
        quorum: QuorumConfig,
        incarnation: IncarnationId,
    ) -> Result<ControllerNodeConfig, Box<dyn Error>> {
        let mut settings = ControllerConfig::new(self.node_id, quorum.cluster_id.clone());
        settings.max_idle_interval = self.noop_interval;
        if let Some(records) = bootstrap_records(vfs, Path::new(DIRECTORY))? {
            settings.bootstrap_records = records;
        }

        let listener = Listener {
            name: CONTROLLER_LISTENER.to_owned(),
            host: self.address.host.clone(),
            port: self.address.port,
            ..Default::default()
        };
        Ok(ControllerNodeConfig {
            quorum,
            controller: (self.controller_factory)(settings),
            engine: EngineConfig::default(),
            registration: ControllerRegistrationConfig { incarnation, listeners: vec![listener] },
            security: SecurityConfig::default(),
        })
    }

    fn broker_config(&self, quorum: QuorumConfig, incarnation: IncarnationId) -> BrokerNodeConfig {
        let listener = BrokerListener {
            name: BROKER_LISTENER.to_owned(),
            host: self.address.host.clone(),
            port: self.address.port,
            security_protocol: SecurityProtocol::PLAINTEXT,
        };
        let lifecycle = LifecycleConfig {
            listeners: vec![listener],
            features: supported_features(),
            directories: quorum.raft.local.directory.into_iter().collect(),
            controlled_shutdown_timeout: Duration::from_secs(5),
            ..LifecycleConfig::new(self.node_id, &quorum.cluster_id, incarnation)
        };
        BrokerNodeConfig {
            quorum,
            lifecycle,
            cache: MetadataCacheConfig::default(),
            static_configs: Default::default(),
        }
    }
}
