//! The configuration of a controller.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_controller::{
    ControllerConfig, DelegationTokenConfig, Loggers, Plugins, ProtectedTopics,
};
use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::SecurityProtocol;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_node::bootstrap::StartMode;
use quorate_node::io::Address;
use quorate_node::snapshots::SnapshotConfig;
use quorate_raft::Config;
#[cfg(feature = "http")]
use quorate_runtime::http::HttpServer;
use quorate_runtime::tls::ServerTls;
use quorate_runtime::{ClientSecurity, Limits, StartError};
use quorate_sasl::SaslConfig;
use quorate_storage::LogConfig;
use quorate_storage::vfs::{OsVfs, Vfs};
use quorate_types::{Endpoint, NodeId, ReplicaKey, VoterSet};

use crate::nodes::authorizer_settings::PluginSettings;
use crate::nodes::event_handler::EventHandler;
use crate::nodes::parse_addresses;

/// The name of the listener of a controller whose configuration names none.
const LISTENER_NAME: &str = "CONTROLLER";

/// How a listener's connections are encrypted and authenticated. By default they are neither.
#[derive(Debug, Clone, Default)]
pub struct ListenerSecurity {
    pub(crate) tls: Option<ServerTls>,
    pub(crate) sasl: Option<SaslConfig>,
}

impl ListenerSecurity {
    /// Encrypts the connections.
    #[must_use]
    pub fn with_tls(self, tls: ServerTls) -> ListenerSecurity {
        ListenerSecurity { tls: Some(tls), ..self }
    }

    /// Requires a login.
    #[must_use]
    pub fn with_sasl(self, sasl: SaslConfig) -> ListenerSecurity {
        ListenerSecurity { sasl: Some(sasl), ..self }
    }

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
#[non_exhaustive]
pub struct ListenerSpec {
    /// The listener's name, and the host and port that it is reached at.
    pub endpoint: Endpoint,
    /// How the listener's connections are encrypted and authenticated.
    pub security: ListenerSecurity,
}

impl ListenerSpec {
    /// A listener that is reached at `endpoint`.
    pub fn new(endpoint: Endpoint, security: ListenerSecurity) -> ListenerSpec {
        ListenerSpec { endpoint, security }
    }
}

/// The configuration of a controller. Create it, chain its `with_` methods, and
/// [`start`](Self::start) it.
///
/// The public fields tune the network, Raft and the storage, which few programs need. No setting
/// has both a field and a `with_` method.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::{ControllerSpec, NodeId};
///
/// let spec = ControllerSpec::new(NodeId(1), "data", "a:9093,b:9093,c:9093")?;
/// let controller = spec.start().await?;
/// tokio::signal::ctrl_c().await?;
/// controller.shutdown().await?;
/// # Ok(()) }
/// ```
///
/// A controller [logs](crate::loggers) its events and its audit trail, and obeys the connection
/// quotas that `kafka-configs` sets, as the `quorate` binary does.
#[derive(Debug)]
#[must_use]
#[non_exhaustive]
pub struct ControllerSpec {
    /// `metadata.log.dir`
    pub metadata_log_dir: PathBuf,
    /// The file system of the metadata log directory.
    pub vfs: Arc<dyn Vfs>,
    /// The listeners; at least one. The other controllers connect to the first listener, which has
    /// the same name on every controller. Brokers and tools can use any listener.
    pub listeners: Vec<ListenerSpec>,
    /// `controller.quorum.bootstrap.servers`
    pub bootstrap_servers: Vec<Address>,
    /// `controller.quorum.voters`, if the quorum is static.
    pub static_voters: Option<VoterSet>,
    /// Timeouts of the quorum, and whether the controller joins it automatically. Leave the replica
    /// key, the endpoints and the number of bootstrap servers as they are: [`start`](Self::start)
    /// derives them, and refuses other values.
    pub raft: Config,
    /// Segments and batches of the metadata log.
    pub log: LogConfig,
    /// When snapshots are written and deleted.
    pub snapshots: SnapshotConfig,
    /// Limits of connections. Dynamic configs of the cluster override the quotas.
    pub limits: Limits,
    /// `quorate.status.page.names.enable`: whether the status page shows the names of topics, hosts
    /// and racks, and the cluster's id. By default the page shows them only without an authorizer.
    pub status_page_names: Option<bool>,

    pub(crate) node: NodeId,
    /// Empty if the id comes from the directory or from the peers, or is drawn for a new cluster.
    pub(crate) cluster_id: String,
    pub(crate) client_security: ClientSecurity,
    pub(crate) settings: ControllerConfig,
    /// `None` if the directory must be formatted.
    pub(crate) start_mode: Option<StartMode>,
    /// Whether the bootstrap servers are controllers 1, 2 and so on.
    pub(super) is_from_addresses: bool,
    /// The sockets of the first listeners.
    pub(crate) sockets: Vec<TcpListener>,
    pub(crate) event_handler: EventHandler,
    pub(crate) plugin_settings: PluginSettings,
    #[cfg(feature = "http")]
    pub(crate) http: Option<HttpServer>,
    #[cfg(feature = "tls")]
    pub(crate) store_watcher: Option<super::certificates::StoreWatcher>,
}

impl ControllerSpec {
    /// One of the controllers at these addresses: `host:port`, separated by commas. The first
    /// address belongs to controller 1, the second to controller 2, and so on. All controllers need
    /// the same list. The directory needs no formatting.
    ///
    /// # Errors
    /// If an address is invalid or repeated, or the list has no address for `node`.
    pub fn new(
        node: NodeId,
        directory: impl Into<PathBuf>,
        controllers: &str,
    ) -> Result<ControllerSpec, StartError> {
        ControllerSpec::new_at(node, directory.into(), controllers)
    }

    fn new_at(
        node: NodeId,
        directory: PathBuf,
        controllers: &str,
    ) -> Result<ControllerSpec, StartError> {
        let addresses = parse_addresses(controllers)?;
        let Some((_, own)) = (1..).zip(&addresses).find(|(id, _)| *id == node.0) else {
            let count = addresses.len();
            return Err(StartError::invalid_config(format!(
                "there is no controller {node}: the addresses {controllers} are those of controllers 1 to {count}"
            )));
        };

        let mut spec = ControllerSpec::formatted(node, "", directory, endpoint_at(own.clone()));
        spec.bootstrap_servers = addresses;
        spec.is_from_addresses = true;
        // A controller that has lost its disk takes the place of its old directory among the
        // voters.
        spec.raft.auto_join = true;
        Ok(spec.with_start_mode(StartMode::BootstrapOrJoin))
    }

    /// The only controller of its cluster, for a laptop or a test; see [`StartMode::Standalone`].
    /// Its id is 1. With port 0, the controller listens on a free port, which
    /// [`RunningController::address`](crate::RunningController::address) returns.
    ///
    /// # Errors
    /// If the address is not `host:port`.
    pub fn standalone(
        directory: impl Into<PathBuf>,
        address: &str,
    ) -> Result<ControllerSpec, StartError> {
        let address = match Address::parse_listener(address) {
            Ok(listener) if !listener.host.is_empty() => listener,
            // Clients are told this address, so it needs a host.
            _ => address.parse().map_err(StartError::invalid_config)?,
        };
        let spec = ControllerSpec::formatted(NodeId(1), "", directory, endpoint_at(address));
        Ok(spec.with_start_mode(StartMode::Standalone))
    }

    /// A controller whose directory was [formatted](crate::FormatOptions) for this cluster, as
    /// Kafka's are. The controller has Kafka's defaults, and one listener.
    pub fn formatted(
        node: NodeId,
        cluster_id: &str,
        directory: impl Into<PathBuf>,
        endpoint: Endpoint,
    ) -> ControllerSpec {
        ControllerSpec::formatted_at(node, cluster_id, directory.into(), endpoint)
    }

    fn formatted_at(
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
            limits: Limits::default(),
            status_page_names: None,
            start_mode: None,
            is_from_addresses: false,
            sockets: Vec::new(),
            event_handler: EventHandler::default(),
            plugin_settings: PluginSettings::default(),
            #[cfg(feature = "http")]
            http: None,
            #[cfg(feature = "tls")]
            store_watcher: None,
        }
    }

    /// The controller's `node.id`.
    pub fn id(&self) -> NodeId {
        self.node
    }

    /// The id of the cluster, if the spec names one. Otherwise a new cluster gets a random id.
    pub fn cluster_id(&self) -> Option<&str> {
        Some(self.cluster_id.as_str()).filter(|id| !id.is_empty())
    }

    /// The [topics that cannot be deleted](Self::with_protected_topics).
    pub fn protected_topics(&self) -> Option<&ProtectedTopics> {
        self.settings.protected_topics.as_ref()
    }

    /// Sets what the controller does if its directory is empty. The peers of a
    /// [formatted](Self::formatted) controller are its [`static_voters`](Self::static_voters); a
    /// quorum that they bootstrap is dynamic nevertheless.
    pub fn with_start_mode(mut self, start_mode: StartMode) -> ControllerSpec {
        self.start_mode = Some(start_mode);
        self
    }

    /// Bootstraps or joins only the cluster with this id. All controllers need the same id.
    pub fn with_cluster_id(mut self, cluster_id: &str) -> ControllerSpec {
        cluster_id.clone_into(&mut self.cluster_id);
        self
    }

    /// Sets your manager, placer, policies and authorizer. All controllers need the same plugins.
    pub fn with_plugins(mut self, plugins: Plugins) -> ControllerSpec {
        self.settings.plugins = plugins;
        self
    }

    /// `quorate.shards.enable`: allows [workers and single-owner topics](crate::shards), as a
    /// manager does too. All controllers need this setting. From then on, Kafka's own brokers and
    /// controllers cannot join the cluster.
    pub fn with_shards(mut self) -> ControllerSpec {
        self.settings.shards_enable = true;
        self
    }

    /// Enables authorization with these super users. ACLs decide about other clients, unless the
    /// plugins have an authorizer.
    pub fn with_authorizer_config(mut self, config: AuthorizerConfig) -> ControllerSpec {
        self.settings.authorizer = Some(config);
        self
    }

    /// Enables delegation tokens. Brokers need
    /// [the same key](crate::BrokerSpec::with_delegation_token_key).
    pub fn with_delegation_tokens(mut self, config: DelegationTokenConfig) -> ControllerSpec {
        self.settings.delegation_tokens = Some(config);
        self
    }

    /// `quorate.protected.topics`: rejects requests to delete these topics.
    pub fn with_protected_topics(mut self, topics: ProtectedTopics) -> ControllerSpec {
        self.settings.protected_topics = Some(topics);
        self
    }

    /// `delete.topic.enable=false`: rejects requests to delete any topic.
    pub fn without_topic_deletion(mut self) -> ControllerSpec {
        self.settings.delete_topic_enable = false;
        self
    }

    /// `num.partitions`: the number of partitions of a new topic whose request names none; 1 by
    /// default.
    pub fn with_num_partitions(mut self, count: i32) -> ControllerSpec {
        self.settings.num_partitions = count;
        self
    }

    /// `default.replication.factor`: the number of replicas of a new topic whose request names
    /// none; 1 by default.
    pub fn with_default_replication_factor(mut self, factor: i16) -> ControllerSpec {
        self.settings.default_replication_factor = factor;
        self
    }

    /// Sets a default for topics or a limit for groups under Kafka's broker key, for example
    /// `min.insync.replicas` or `log.retention.hours`.
    pub fn with_static_config(
        mut self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> ControllerSpec {
        self.settings.static_configs.insert(key.into(), value.into());
        self
    }

    /// `leader.imbalance.check.interval.seconds`: how often leadership returns to the preferred
    /// replicas; every five minutes by default. `None` equals `auto.leader.rebalance.enable=false`.
    pub fn with_leader_imbalance_check_interval(
        mut self,
        interval: Option<Duration>,
    ) -> ControllerSpec {
        self.settings.leader_imbalance_check_interval = interval;
        self
    }

    /// `unclean.leader.election.interval.ms`: how often the controller tries an unclean election
    /// for leaderless partitions that allow one; every five minutes by default.
    pub fn with_unclean_election_interval(mut self, interval: Duration) -> ControllerSpec {
        self.settings.unclean_election_interval = interval;
        self
    }

    /// `quorate.unclean.recovery.timeout.ms`: how long an election that compares the logs of a
    /// partition waits for replicas that are down; one minute by default.
    pub fn with_unclean_recovery_timeout(mut self, timeout: Duration) -> ControllerSpec {
        self.settings.unclean_recovery_timeout = timeout;
        self
    }

    /// `metadata.max.idle.interval.ms`: how often the active controller writes a NoOp record; every
    /// 500 ms by default, and never with `None`.
    pub fn with_max_idle_interval(mut self, interval: Option<Duration>) -> ControllerSpec {
        self.settings.max_idle_interval = interval;
        self
    }

    /// `controller.quota.window.num` × `controller.quota.window.size.seconds`: the time for which
    /// an unused `controller_mutation_rate` accumulates; 11 seconds by default.
    pub fn with_mutation_quota_window(mut self, window: Duration) -> ControllerSpec {
        self.settings.mutation_quota_window = window;
        self
    }

    /// Lets clients read and change the levels of your program's [loggers](crate::loggers).
    pub fn with_loggers(mut self, loggers: Arc<dyn Loggers>) -> ControllerSpec {
        self.settings.loggers = Some(loggers);
        self
    }

    /// `broker.session.timeout.ms`: a broker is fenced after this time without a heartbeat.
    pub fn with_broker_session_timeout(mut self, timeout: Duration) -> ControllerSpec {
        self.settings.broker_session_timeout = timeout;
        self
    }

    /// `broker.heartbeat.interval.ms`: the interval that the brokers use.
    pub fn with_broker_heartbeat_interval(mut self, interval: Duration) -> ControllerSpec {
        self.settings.broker_heartbeat_interval = interval;
        self
    }

    /// `quorate.fence.crashed.brokers`: fences a broker, or a worker without a lease, as soon as
    /// its process is gone: the process has closed its connections, and its listeners refuse new
    /// connections. Enable this setting on all controllers.
    ///
    /// The active controller then connects to the addresses that brokers and workers advertise, but
    /// sends no data.
    pub fn with_fencing_of_crashed_brokers(mut self) -> ControllerSpec {
        self.settings.fence_crashed_brokers = true;
        self
    }

    /// Sets how connections to the other controllers are encrypted and authenticated.
    pub fn with_client_security(mut self, security: ClientSecurity) -> ControllerSpec {
        self.client_security = security;
        self
    }

    /// Uses a socket that you have bound for the first listener that has none, for example one on
    /// all interfaces. By default a listener binds the address of its endpoint.
    pub fn with_socket(mut self, socket: TcpListener) -> ControllerSpec {
        self.sockets.push(socket);
        self
    }

    /// Passes each event to your handler before the event is logged. The handler runs on the event
    /// loop, so it must not block.
    pub fn with_event_handler(
        mut self,
        handler: impl FnMut(&KafkaEvent) + Send + 'static,
    ) -> ControllerSpec {
        self.event_handler = EventHandler::new(handler);
        self
    }

    /// Serves the controller's probes, metrics and status page. The server responds from the time
    /// it is opened, so also while the controller loads its log or waits for its peers. The running
    /// node keeps it open. This method needs the feature `http`.
    #[cfg(feature = "http")]
    pub fn with_http_server(mut self, server: HttpServer) -> ControllerSpec {
        self.http = Some(server);
        self
    }

    /// The server of the probes, for example to add metrics of your own. This method needs the
    /// feature `http`.
    #[cfg(feature = "http")]
    pub fn http_server(&self) -> Option<&HttpServer> {
        self.http.as_ref()
    }
}

fn endpoint_at(Address { host, port }: Address) -> Endpoint {
    Endpoint { name: LISTENER_NAME.to_owned(), host, port }
}
