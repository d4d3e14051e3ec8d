//! Starts controllers.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_engine::EngineConfig;
use quorate_kafka::{ControllerConfig, KafkaController};
use quorate_kafka_node::controller::{
    ControllerNode, ControllerNodeConfig, ControllerRegistrationConfig, ListenerConfig,
    SecurityConfig,
};
use quorate_kafka_node::startup;
use quorate_metadata::{MetadataVersion, SecurityProtocol};
use quorate_node::disk::DiskWorker;
use quorate_node::founding::NodeStatus;
use quorate_node::io::Address;
use quorate_node::quorum::QuorumConfig;
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup::{conflicting_directory_id, initial_raft_state};
use quorate_protocol::messages::controller_registration::Listener;
use quorate_raft::{Config, DiskReplacement};
use quorate_runtime::tls::ServerTls;
use quorate_runtime::{
    BATCH_CACHE_BYTES, ClientSecurity, ListenerSocket, LogDirectory, RuntimeConfig, Sockets,
    StartError, os_random_bytes,
};
use quorate_sasl::SaslConfig;
use quorate_storage::LogConfig;
use quorate_storage::vfs::{OsVfs, Vfs};
use quorate_types::{
    ControlRecord, Endpoint, IncarnationId, NodeId, Offset, ReplicaKey, Rng, VoterSet,
};

use super::log_directories::DirectoryLock;
use super::{OnEvent, RunningNode};

/// How a listener's connections are encrypted and authenticated. By default they are neither.
#[derive(Debug, Clone, Default)]
pub struct ListenerSecurity {
    /// The TLS configuration, if the listener uses TLS.
    pub tls: Option<ServerTls>,
    /// The SASL configuration, if clients have to authenticate with SASL.
    pub sasl: Option<SaslConfig>,
}

impl ListenerSecurity {
    /// Kafka's name for this kind of security.
    pub fn security_protocol(&self) -> SecurityProtocol {
        match (&self.tls, &self.sasl) {
            (None, None) => SecurityProtocol::PLAINTEXT,
            (Some(_), None) => SecurityProtocol::SSL,
            (None, Some(_)) => SecurityProtocol::SASL_PLAINTEXT,
            (Some(_), Some(_)) => SecurityProtocol::SASL_SSL,
        }
    }
}

/// A listener of a controller.
#[derive(Debug, Clone)]
pub struct ListenerSpec {
    /// The listener's name, and the host and port that it is reached at.
    pub endpoint: Endpoint,
    /// How its connections are encrypted and authenticated.
    pub security: ListenerSecurity,
}

/// The configuration of a controller. Its log directory must be formatted, unless it
/// [founds or joins](ControllerSpec::found_or_join) its cluster.
#[derive(Debug, Clone)]
pub struct ControllerSpec {
    /// `node.id`
    pub node: NodeId,
    /// The cluster's id.
    pub cluster_id: String,
    /// `metadata.log.dir`
    pub metadata_log_dir: PathBuf,
    /// The file system of that directory.
    pub vfs: Arc<dyn Vfs>,
    /// The listeners; at least one. The other controllers connect to the first one, and their first ones have the same
    /// name. Brokers and tools can use all of them.
    pub listeners: Vec<ListenerSpec>,
    /// How connections to the other controllers are encrypted and authenticated.
    pub client_security: ClientSecurity,
    /// `controller.quorum.bootstrap.servers`
    pub bootstrap_servers: Vec<Address>,
    /// `controller.quorum.voters`, if the quorum is static.
    pub static_voters: Option<VoterSet>,
    /// Timeouts of the quorum, and whether the controller joins it automatically. The replica key, the
    /// endpoints and the number of bootstrap servers are set from the other fields.
    pub raft: Config,
    /// Segments and batches of the metadata log.
    pub log: LogConfig,
    /// When snapshots are written and deleted.
    pub snapshots: SnapshotConfig,
    /// Settings of the controller, and its placer and policies ([`ControllerConfig::plugins`]). The node and cluster ids
    /// are set from the other fields.
    pub settings: ControllerConfig,
    /// The listener that serves the controller's probes, metrics and status page. It responds from the time it is
    /// opened, so also while the controller loads its log or waits for founders. The running node keeps it open.
    #[cfg(feature = "http")]
    pub http: Option<quorate_runtime::http::HttpServer>,
    /// `quorate.status.page.names.enable`: whether the status page shows the names of topics, hosts and racks, and the
    /// cluster's id. By default it does so only without an authorizer.
    pub status_page_names: Option<bool>,
}

impl ControllerSpec {
    /// A controller with Kafka's defaults, and one listener.
    pub fn new(
        node: NodeId,
        cluster_id: &str,
        directory: PathBuf,
        endpoint: Endpoint,
    ) -> ControllerSpec {
        ControllerSpec {
            node,
            cluster_id: cluster_id.to_owned(),
            metadata_log_dir: directory,
            vfs: Arc::new(OsVfs),
            listeners: vec![ListenerSpec { endpoint, security: ListenerSecurity::default() }],
            client_security: ClientSecurity::default(),
            bootstrap_servers: Vec::new(),
            static_voters: None,
            raft: Config::new(ReplicaKey::new(node, None)),
            log: LogConfig::default(),
            snapshots: SnapshotConfig::default(),
            settings: ControllerConfig::new(node, cluster_id),
            #[cfg(feature = "http")]
            http: None,
            status_page_names: None,
        }
    }

    /// Starts a controller with one listener. `seed` seeds its random number generator.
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
        self.start_with_listeners(vec![listener], runtime, seed, on_event)
    }

    /// Starts a controller with the sockets of its [`listeners`](ControllerSpec::listeners), in the same order. `seed`
    /// seeds its random number generator; nonces are random all the same.
    ///
    /// # Errors
    /// If its files, sockets or threads cannot be used.
    pub fn start_with_listeners(
        self,
        sockets: Vec<TcpListener>,
        runtime: &RuntimeConfig<'_>,
        seed: u64,
        on_event: OnEvent,
    ) -> Result<RunningNode, StartError> {
        self.start_and_share_lock(sockets, None, runtime, seed, on_event).map(|(node, _)| node)
    }

    /// Starts the controller, and also returns the lock of its directory. A controller that has founded or joined its
    /// cluster has a `status`.
    pub(super) fn start_and_share_lock(
        self,
        sockets: Vec<TcpListener>,
        status: Option<NodeStatus>,
        runtime: &RuntimeConfig<'_>,
        seed: u64,
        on_event: OnEvent,
    ) -> Result<(RunningNode, DirectoryLock), StartError> {
        let sockets = self.runtime_sockets(sockets);
        #[cfg(feature = "http")]
        let (http, on_event) = super::http::ControllerHttp::prepare(&self, on_event);

        // A stock node terminates on a fetch response that does not fit into one of its segments.
        let segment_bytes = u32::try_from(self.log.segment_bytes).unwrap_or(u32::MAX);
        let path = &self.metadata_log_dir;
        let files = LogDirectory::open(self.vfs, path, &self.cluster_id, self.node, self.log)?;
        let mut rng = Rng::new(seed);

        let listeners = self.listeners;
        let Some(first) = listeners.first() else {
            return Err(StartError::other("a controller needs a listener"));
        };

        let mut settings = self.settings;
        settings.node_id = self.node;
        settings.cluster_id.clone_from(&self.cluster_id);
        match startup::bootstrap_records(&*files.vfs, path).map_err(StartError::other)? {
            Some(records) => {
                startup::check_bootstrap_records(path, &files.recovered_state, &records)
                    .map_err(StartError::other)?;
                settings.bootstrap_records = records;
            }
            None if files.recovered_state.end == Offset::ZERO => tracing::warn!(
                "{}/bootstrap.checkpoint is missing: if this controller starts the cluster, it starts with the \
                 features of {} and without the credentials given to format",
                path.display(),
                MetadataVersion::DEFAULT
            ),
            None => {}
        }

        let local = ReplicaKey::new(self.node, Some(files.id));
        if let Some(known) = conflicting_directory_id(&files.recovered_state, local)
            && self.raft.disk_replacement == DiskReplacement::Disabled
        {
            tracing::warn!(
                "the quorum knows controller {} by directory {known}, but this one is {}, which is not a \
                 voter; remove the old directory from the voters and add this one, or restore the old one",
                self.node,
                files.id
            );
        }

        let raft = Config {
            local,
            endpoints: listeners.iter().map(|it| it.endpoint.clone()).collect(),
            max_fetch_bytes: self.raft.max_fetch_bytes.min(segment_bytes),
            ..self.raft
        };
        let config = ControllerNodeConfig {
            quorum: QuorumConfig {
                raft,
                cluster_id: self.cluster_id,
                listener: first.endpoint.name.clone(),
                bootstrap_servers: self.bootstrap_servers,
                batch_cache_bytes: BATCH_CACHE_BYTES,
                snapshots: self.snapshots,
            },
            controller: KafkaController::new(settings),
            engine: EngineConfig::default(),
            registration: ControllerRegistrationConfig {
                incarnation: IncarnationId(rng.uuid()),
                listeners: listeners.iter().map(registration_listener).collect(),
            },
            security: SecurityConfig {
                listeners: listeners.iter().map(sasl_listener).collect(),
                outbound_credentials: self.client_security.credentials,
                nonce_key: os_random_bytes(),
            },
        };

        let mut boot = initial_raft_state(&files.recovered_state, self.static_voters, true)?;
        if let Some(founding) = status.as_ref().and_then(NodeStatus::founding) {
            founding.add_initial_voters(local, &first.endpoint.name, &mut boot);

            // The configured voters only name the founders, unless the log is that of an existing static quorum.
            let has_voters =
                |(_, record): &(Offset, ControlRecord)| matches!(record, ControlRecord::Voters(_));
            if boot.log.control_records.iter().any(has_voters) {
                boot.static_voters = None;
            }

            // A new static quorum and a new disk for a dynamic one are formatted alike. As static voters, two such disks
            // would elect a second leader; as observers, a new quorum would wait for ever.
            if boot.static_voters.is_some() && boot.log.end == Offset::ZERO {
                return Err(StartError::other(format!(
                    "{} is formatted, but has neither a log nor initial voters, so the controller cannot tell whether \
                     its cluster exists. Empty the directory, and the controller founds or joins the cluster; or \
                     format it again with --initial-controllers. A new static quorum needs a properties file",
                    path.display()
                )));
            }
        }
        let mut node = ControllerNode::new(config, boot, rng, runtime.clock.now())
            .map_err(|error| StartError::from_raft_error(path, error))?;
        if let Some(status) = status {
            node.set_status(status, &first.endpoint.name);
        }
        let certificates = sockets.certificates();
        node.set_certificates(move || certificates.status());

        let lock = files.log.directory_lock();
        let worker = DiskWorker::new(files.log);
        let name = format!("controller-{}", self.node);
        let running = RunningNode::start(&name, node, worker, sockets, runtime, on_event)?;
        #[cfg(feature = "http")]
        let running = running.with_http(http);
        Ok((running, lock))
    }

    /// The sockets of the listeners, with their security.
    pub(super) fn runtime_sockets(&self, sockets: Vec<TcpListener>) -> Sockets {
        let listeners =
            sockets.into_iter().zip(&self.listeners).map(|(socket, spec)| ListenerSocket {
                name: spec.endpoint.name.clone(),
                socket,
                tls: spec.security.tls.clone(),
                requires_sasl: spec.security.sasl.is_some(),
            });
        Sockets { listeners: listeners.collect(), outbound_tls: self.client_security.tls.clone() }
    }
}

/// A listener for the controller's registration.
fn registration_listener(spec: &ListenerSpec) -> Listener {
    Listener {
        name: spec.endpoint.name.clone(),
        host: spec.endpoint.host.clone(),
        port: spec.endpoint.port,
        security_protocol: spec.security.security_protocol().0,
        ..Default::default()
    }
}

/// A listener for authentication.
fn sasl_listener(spec: &ListenerSpec) -> ListenerConfig {
    ListenerConfig { name: spec.endpoint.name.clone(), sasl: spec.security.sasl.clone() }
}
