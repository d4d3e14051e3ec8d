//! The configuration of a controller.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_controller::ControllerConfig;
use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::SecurityProtocol;
use quorate_node::bootstrap::StartMode;
use quorate_node::io::Address;
use quorate_node::quorum::default_raft_config;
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

    /// Whether every client must prove who it is.
    pub(crate) fn has_authentication(&self) -> bool {
        self.sasl.is_some() || self.tls.as_ref().is_some_and(ServerTls::requires_client_certificate)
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

/// Describes a controller on real sockets and disks. Create the spec, set its
/// [`config`](Self::config), and [`start`](Self::start) it.
///
/// The other public fields tune the network, Raft and the storage, which few programs need. No
/// setting has both a field and a `with_` method.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::{ControllerSpec, NodeId};
///
/// let controllers = "localhost:9093,localhost:9094,localhost:9095";
/// let spec = ControllerSpec::new(NodeId(1), "data", controllers)?;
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
    /// The plugins, and the settings that the controller's decisions depend on. If the spec comes
    /// from a properties file, change single fields: a new value replaces the file's settings.
    pub config: ControllerConfig,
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
    /// `quorate.dynamic.connection.limits.enable`: whether dynamic configs override the quotas, as
    /// they do by default. Turn this off to undo a stored limit that locks everybody out.
    pub applies_dynamic_connection_limits: bool,
    /// `quorate.status.page.names.enable`: whether the status page shows the names of topics, hosts
    /// and racks, and the cluster's id. By default the page shows them only on loopback, and only
    /// without an authorizer.
    pub status_page_names: Option<bool>,

    pub(crate) node: NodeId,
    /// Empty if the id comes from the directory or from the peers, or is drawn for a new cluster.
    pub(crate) cluster_id: String,
    pub(crate) client_security: ClientSecurity,
    pub(crate) broker_security: Option<ClientSecurity>,
    pub(crate) has_open_access: bool,
    /// `None` if the directory must be formatted.
    pub(crate) start_mode: Option<StartMode>,
    /// How the operator permits this controller to bootstrap a cluster.
    pub(crate) bootstrap_setting: &'static str,
    /// Whether the bootstrap servers are controllers 1, 2 and so on.
    pub(super) is_from_addresses: bool,
    /// The sockets of the first listeners.
    pub(crate) sockets: Vec<TcpListener>,
    pub(crate) event_handler: EventHandler,
    /// Whether `config` was read from a properties file or from environment variables.
    pub(crate) is_from_settings: bool,
    /// Whether that file also has the role of a broker.
    pub(crate) is_from_combined_file: bool,
    pub(crate) plugin_settings: PluginSettings,
    #[cfg(feature = "http")]
    pub(crate) http: Option<HttpServer>,
    #[cfg(feature = "tls")]
    pub(crate) store_watcher: Option<crate::certificates::StoreWatcher>,
}

impl ControllerSpec {
    /// One of the controllers at these addresses: `host:port`, separated by commas. The first
    /// address belongs to controller 1, the second to controller 2, and so on. All controllers need
    /// the same list. The directory needs no formatting. Unless all addresses are on loopback, a
    /// new cluster begins when you start controller 1 once with [`StartMode::BootstrapOrJoin`].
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
        Ok(spec.with_start_mode(StartMode::Auto))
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
            broker_security: None,
            has_open_access: false,
            bootstrap_servers: Vec::new(),
            static_voters: None,
            raft: default_raft_config(ReplicaKey::new(node, None)),
            log: LogConfig::default(),
            snapshots: SnapshotConfig::default(),
            config: ControllerConfig::default(),
            limits: Limits::default(),
            applies_dynamic_connection_limits: true,
            status_page_names: None,
            start_mode: None,
            bootstrap_setting: "StartMode::BootstrapOrJoin",
            is_from_addresses: false,
            sockets: Vec::new(),
            event_handler: EventHandler::default(),
            is_from_settings: false,
            is_from_combined_file: false,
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

    /// Sets how connections to the other controllers are encrypted and authenticated.
    pub fn with_client_security(mut self, security: ClientSecurity) -> ControllerSpec {
        self.client_security = security;
        self
    }

    /// Sets how the active controller connects to stock brokers, whose logs it compares after all
    /// replicas of a partition have crashed. The principal needs Read on the topics.
    ///
    /// By default the controller uses a broker's SSL listener with its own certificate, or a
    /// PLAINTEXT listener. It never sends its own password to a broker.
    #[doc(alias = "quorate.broker.client.config")]
    pub fn with_broker_security(mut self, security: ClientSecurity) -> ControllerSpec {
        self.broker_security = Some(security);
        self
    }

    /// Admits other machines although the controller has no authorizer, or one that admits
    /// anonymous clients. Anybody who reaches the controller or a broker then controls the cluster,
    /// so only trusted machines may reach their ports.
    ///
    /// Without this call such a controller fails to start if it listens beyond loopback. It refuses
    /// brokers that are advertised beyond loopback, and the requests that brokers forward from
    /// there. If such a broker is registered already, the controller stops as soon as it has caught
    /// up with the quorum, and a single voter fails to start.
    #[doc(alias = "quorate.open.access")]
    pub fn with_open_access(mut self) -> ControllerSpec {
        self.has_open_access = true;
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
