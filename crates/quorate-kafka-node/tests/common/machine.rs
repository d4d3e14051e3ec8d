//! A machine: its disk, the pending disk jobs, and its process if one runs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::{LifecycleConfig, MetadataCacheConfig};
use quorate_controller::features::supported_features;
use quorate_controller::{ControllerConfig, KafkaController};
use quorate_engine::EngineConfig;
use quorate_kafka_node::broker::{BrokerNode, BrokerNodeConfig};
use quorate_kafka_node::controller::{
    ControllerNode, ControllerNodeConfig, ControllerRegistrationConfig, SecurityConfig,
};
use quorate_kafka_node::events::{KafkaEvent, PublishedMetadata};
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_kafka_node::startup;
use quorate_metadata::{RegisteredListener as BrokerListener, SecurityProtocol};
use quorate_node::disk::{DiskDone, DiskJob, DiskWorker};
use quorate_node::io::{Address, Node, NodeInput, NodeOutput, Now};
use quorate_node::quorum::{Quorum, QuorumConfig};
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup::initial_raft_state;
use quorate_protocol::messages::controller_registration::Listener;
use quorate_raft::Config;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, MetaProperties, MetadataLog, RecoveredState};
use quorate_types::{Endpoint, IncarnationId, MonoTime, NodeId, ReplicaKey, Rng, VoterSet};

use super::{METADATA_LOG_DIR, address};

/// A controller or broker.
type KafkaNode = dyn Node<Event = KafkaEvent, Metrics = KafkaMetrics>;

enum Process {
    Controller(Box<ControllerNode>),
    Broker(Box<BrokerNode>),
}

pub struct Machine {
    pub id: NodeId,
    pub is_controller: bool,
    pub disk: MemVfs,
    /// The address.
    pub address: Address,
    pub bootstrap_servers: Vec<Address>,
    pub static_voters: Option<VoterSet>,
    /// `controller.quorum.auto.join.enable`
    pub auto_join: bool,
    pub snapshot_config: SnapshotConfig,
    pub log_config: LogConfig,
    /// The interval of NoOp records.
    pub noop_interval: Option<Duration>,
    /// Creates a controller from its configuration.
    pub controller_factory: Box<dyn Fn(ControllerConfig) -> KafkaController>,
    /// The recovered log of the current process.
    pub recovered_state: Option<RecoveredState>,
    pub events: Vec<KafkaEvent>,
    pub published: Option<PublishedMetadata>,
    /// The reason why the process ended by itself.
    pub exit_status: Option<Option<String>>,
    pub(super) is_disk_hung: bool,
    pub(super) incarnation: u64,
    pub(super) jobs: Vec<DiskJob>,
    running_jobs: Option<Vec<DiskJob>>,
    has_overdue_round: bool,
    process: Option<Process>,
    worker: Option<DiskWorker>,
}

impl Machine {
    pub(super) fn new(id: NodeId, disk: MemVfs, is_controller: bool) -> Machine {
        Machine {
            id,
            is_controller,
            disk,
            address: address(id),
            bootstrap_servers: Vec::new(),
            static_voters: None,
            auto_join: false,
            snapshot_config: SnapshotConfig::default(),
            log_config: LogConfig::default(),
            noop_interval: Some(Duration::from_millis(500)),
            controller_factory: Box::new(KafkaController::new),
            recovered_state: None,
            events: Vec::new(),
            published: None,
            exit_status: None,
            is_disk_hung: false,
            incarnation: 0,
            jobs: Vec::new(),
            running_jobs: None,
            has_overdue_round: false,
            process: None,
            worker: None,
        }
    }

    /// The address with the name of a listener.
    pub fn endpoint(&self, listener: &str) -> Endpoint {
        Endpoint {
            name: listener.to_owned(),
            host: self.address.host.clone(),
            port: self.address.port,
        }
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn is_active(&self) -> bool {
        matches!(&self.process, Some(Process::Controller(node)) if node.is_active())
    }

    /// The quorum of the node.
    pub fn quorum(&self) -> Option<&Quorum> {
        Some(match self.process.as_ref()? {
            Process::Controller(node) => node.quorum(),
            Process::Broker(node) => node.quorum(),
        })
    }

    /// Whether the node leads the quorum, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.quorum().is_some_and(|quorum| quorum.raft().leader() == Some(self.id))
    }

    pub fn fault(&self) -> Option<&str> {
        self.exit_status.as_ref()?.as_deref()
    }

    pub(super) fn start(&mut self, rng: &mut Rng, now: Now) -> Result<(), String> {
        let text = |error: &dyn std::fmt::Display| error.to_string();
        let dir = Path::new(METADATA_LOG_DIR);
        self.incarnation += 1;
        self.exit_status = None;
        self.published = None;
        let properties = MetaProperties::read(&self.disk, dir).map_err(|e| text(&e))?;
        let cluster_id = properties.cluster_id.unwrap();
        let config = self.log_config.clone();
        let (log, recovered) =
            MetadataLog::open(Arc::new(self.disk.clone()), dir, config).map_err(|e| text(&e))?;
        let local = ReplicaKey::new(self.id, properties.directory);
        let quorum = QuorumConfig {
            raft: Config {
                is_controller: self.is_controller,
                endpoints: self
                    .is_controller
                    .then(|| self.endpoint("CONTROLLER"))
                    .into_iter()
                    .collect(),
                auto_join: self.auto_join,
                ..Config::new(local)
            },
            cluster_id: cluster_id.clone(),
            listener: "CONTROLLER".to_owned(),
            bootstrap_servers: self.bootstrap_servers.clone(),
            batch_cache_bytes: 1 << 20,
            snapshots: self.snapshot_config.clone(),
        };
        let state = initial_raft_state(&recovered, self.static_voters.clone(), self.is_controller)
            .map_err(|e| text(&e))?;
        let incarnation = IncarnationId(rng.uuid());
        self.process = Some(if self.is_controller {
            let mut settings = ControllerConfig::new(self.id, cluster_id);
            settings.max_idle_interval = self.noop_interval;
            if let Some(records) =
                startup::bootstrap_records(&self.disk, dir).map_err(|e| text(&e))?
            {
                settings.bootstrap_records = records;
            }
            let config = ControllerNodeConfig {
                quorum,
                controller: (self.controller_factory)(settings),
                engine: EngineConfig::default(),
                registration: ControllerRegistrationConfig {
                    incarnation,
                    listeners: vec![Listener {
                        name: "CONTROLLER".into(),
                        host: self.address.host.clone(),
                        port: self.address.port,
                        ..Default::default()
                    }],
                },
                security: SecurityConfig::default(),
            };
            let node = ControllerNode::new(config, state, rng.fork(), now).map_err(|e| text(&e))?;
            Process::Controller(Box::new(node))
        } else {
            let config = BrokerNodeConfig {
                quorum,
                lifecycle: LifecycleConfig {
                    listeners: vec![BrokerListener {
                        name: "PLAINTEXT".to_owned(),
                        host: self.address.host.clone(),
                        port: self.address.port,
                        security_protocol: SecurityProtocol::PLAINTEXT,
                    }],
                    features: supported_features(),
                    directories: local.directory.into_iter().collect(),
                    controlled_shutdown_timeout: Duration::from_secs(5),
                    ..LifecycleConfig::new(self.id, &cluster_id, incarnation)
                },
                cache: MetadataCacheConfig::default(),
                static_configs: Default::default(),
            };
            let node = BrokerNode::new(config, state, rng.fork(), now).map_err(|e| text(&e))?;
            Process::Broker(Box::new(node))
        });
        self.recovered_state = Some(recovered);
        self.worker = Some(if self.is_controller {
            DiskWorker::new(log)
        } else {
            DiskWorker::for_observer(log)
        });
        Ok(())
    }

    /// Removes the process.
    pub(super) fn end_process(&mut self) {
        self.process = None;
        self.worker = None;
        self.jobs.clear();
        self.running_jobs = None;
        self.has_overdue_round = false;
    }

    fn node(&self) -> Option<&KafkaNode> {
        Some(match self.process.as_ref()? {
            Process::Controller(node) => &**node,
            Process::Broker(node) => &**node,
        })
    }

    fn node_mut(&mut self) -> Option<&mut KafkaNode> {
        Some(match self.process.as_mut()? {
            Process::Controller(node) => &mut **node,
            Process::Broker(node) => &mut **node,
        })
    }

    /// The metrics of the node.
    pub fn metrics(&self, now: Now) -> KafkaMetrics {
        let metrics = self.node().and_then(|node| node.metrics(now, Default::default()));
        metrics.expect("the node does not run")
    }

    pub(super) fn handle(&mut self, now: Now, input: NodeInput) {
        if let Some(node) = self.node_mut() {
            node.handle(now, input);
        }
    }

    pub(super) fn drive(&mut self, now: Now) {
        if let Some(node) = self.node_mut() {
            node.drive(now);
        }
    }

    pub(super) fn poll_event(&mut self) -> Option<KafkaEvent> {
        self.node_mut()?.poll_event()
    }

    pub(super) fn poll(&mut self) -> Option<NodeOutput> {
        self.node_mut()?.poll()
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.node()?.deadline()
    }

    /// Runs pending disk jobs. Returns whether there are any left.
    pub(super) fn start_disk_round(&mut self) -> bool {
        if self.running_jobs.is_some() || self.jobs.is_empty() {
            return false;
        }
        self.running_jobs = Some(std::mem::take(&mut self.jobs));
        true
    }

    pub(super) fn finish_disk_round(&mut self) -> Vec<DiskDone> {
        if self.is_disk_hung {
            self.has_overdue_round = true;
            return Vec::new();
        }
        match (self.worker.as_mut(), self.running_jobs.take()) {
            (Some(worker), Some(jobs)) => {
                let mut done = worker.execute_jobs(jobs);
                // The disk is idle now: sync the appends of an observer.
                done.extend(worker.sync_appends());
                done
            }
            _ => Vec::new(),
        }
    }

    /// Whether a disk round became due while the disk hung.
    pub(super) fn take_overdue_round(&mut self) -> bool {
        !self.is_disk_hung && std::mem::take(&mut self.has_overdue_round)
    }
}
