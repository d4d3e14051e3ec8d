//! Starts brokers.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::{LifecycleConfig, MetadataCacheConfig};
use quorate_controller::features::supported_features;
use quorate_kafka_node::broker::{BrokerNode, BrokerNodeConfig};
use quorate_kafka_node::startup::take_previous_broker_epoch;
use quorate_metadata::{RegisteredListener, SecurityProtocol};
use quorate_node::disk::DiskWorker;
use quorate_node::io::Address;
use quorate_node::quorum::QuorumConfig;
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup::initial_raft_state;
use quorate_raft::Config;
use quorate_runtime::{BATCH_CACHE_BYTES, ListenerSocket, LogDirectory, RuntimeConfig, StartError};
use quorate_storage::LogConfig;
use quorate_storage::vfs::OsVfs;
use quorate_types::{Endpoint, IncarnationId, NodeId, ReplicaKey, Rng, VoterSet};

use super::{OnEvent, RunningNode};

/// The configuration of a broker. Its log directory must be formatted.
#[derive(Debug, Clone)]
pub struct BrokerSpec {
    /// `node.id`
    pub node: NodeId,
    /// The cluster's id.
    pub cluster_id: String,
    /// The only directory of `log.dirs`, which holds the metadata log.
    pub log_dir: PathBuf,
    /// The listener that clients and other brokers connect to.
    pub endpoint: Endpoint,
    /// `broker.rack`
    pub rack: Option<String>,
    /// The name of the listener to use for connections to controllers.
    pub controller_listener: String,
    /// `controller.quorum.bootstrap.servers`
    pub bootstrap_servers: Vec<Address>,
    /// `controller.quorum.voters`, if the quorum is static.
    pub static_voters: Option<VoterSet>,
    /// When snapshots are written and deleted.
    pub snapshots: SnapshotConfig,
    /// How long a controlled shutdown may take before the broker stops anyway.
    pub shutdown_timeout: Duration,
    /// Settings of the metadata cache, which client requests are answered from.
    pub metadata_cache: MetadataCacheConfig,
    /// The broker's configuration by key; it provides the defaults of topic configurations.
    pub settings: BTreeMap<String, String>,
}

impl BrokerSpec {
    /// A broker with Kafka's defaults that finds the controllers through the servers in `bootstrap`.
    pub fn new(
        node: NodeId,
        cluster_id: &str,
        directory: PathBuf,
        endpoint: Endpoint,
        bootstrap: Vec<Address>,
    ) -> BrokerSpec {
        BrokerSpec {
            node,
            cluster_id: cluster_id.to_owned(),
            log_dir: directory,
            endpoint,
            rack: None,
            controller_listener: "CONTROLLER".to_owned(),
            bootstrap_servers: bootstrap,
            static_voters: None,
            snapshots: SnapshotConfig::default(),
            shutdown_timeout: Duration::from_secs(300),
            metadata_cache: MetadataCacheConfig::default(),
            settings: BTreeMap::new(),
        }
    }

    /// Starts the broker. `seed` seeds its random number generator.
    ///
    /// # Errors
    /// If its files, sockets or threads cannot be used.
    pub fn start(
        self,
        listener: TcpListener,
        runtime: &RuntimeConfig<'_>,
        seed: u64,
        on_event: OnEvent,
    ) -> Result<RunningNode, StartError> {
        let (vfs, log) = (Arc::new(OsVfs), LogConfig::default());
        let files = LogDirectory::open(vfs, &self.log_dir, &self.cluster_id, self.node, log)?;
        let mut rng = Rng::new(seed);
        let incarnation = IncarnationId(rng.uuid());
        let local = ReplicaKey::new(self.node, Some(files.id));
        let raft = Config { is_controller: false, ..Config::new(local) };
        let listener = ListenerSocket::plaintext(&self.endpoint.name, listener);
        let lifecycle = LifecycleConfig {
            listeners: vec![RegisteredListener {
                name: self.endpoint.name,
                host: self.endpoint.host,
                port: self.endpoint.port,
                security_protocol: SecurityProtocol::PLAINTEXT,
            }],
            features: supported_features(),
            rack: self.rack,
            previous_broker_epoch: take_previous_broker_epoch(&*files.vfs, &self.log_dir)
                .map_err(StartError::other)?,
            directories: vec![files.id],
            controlled_shutdown_timeout: self.shutdown_timeout,
            ..LifecycleConfig::new(self.node, &self.cluster_id, incarnation)
        };
        let config = BrokerNodeConfig {
            quorum: QuorumConfig {
                raft,
                cluster_id: self.cluster_id,
                listener: self.controller_listener,
                bootstrap_servers: self.bootstrap_servers,
                batch_cache_bytes: BATCH_CACHE_BYTES,
                snapshots: self.snapshots,
            },
            lifecycle,
            cache: self.metadata_cache,
            static_configs: self.settings,
        };
        let boot = initial_raft_state(&files.recovered_state, self.static_voters, false)?;
        let node = BrokerNode::new(config, boot, rng, runtime.clock.now())
            .map_err(|error| StartError::from_raft_error(&self.log_dir, error))?;
        let worker = DiskWorker::for_observer(files.log);
        let name = format!("broker-{}", self.node);
        Ok(RunningNode::start(&name, node, worker, listener, runtime, on_event)?)
    }
}
