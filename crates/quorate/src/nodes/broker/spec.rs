//! The configuration of a broker.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use quorate_broker::cache::MetadataCacheConfig;
use quorate_broker::replicas::ReplicaStorage;
use quorate_config::ConfigKey;
use quorate_kafka_node::broker::routing::RouterConfig;
use quorate_kafka_node::events::KafkaEvent;
use quorate_metadata::authorizer::{Authorizer, AuthorizerConfig, AuthorizerPlugin};
use quorate_metadata::balancing::{
    LABELS_CONFIG, REGISTERED_ADDRESS_CONFIG, WEIGHT_CONFIG, check_config, format_labels,
};
use quorate_metadata::{MetadataPublisher, ProgramLevels};
use quorate_node::io::Address;
use quorate_node::snapshots::SnapshotConfig;
use quorate_protocol::messages::ApiKey;
use quorate_raft::Config;
use quorate_runtime::{ClientSecurity, Clock, Limits, StartError};
use quorate_storage::LogConfig;
use quorate_types::{Endpoint, NodeId, ReplicaKey, Secret, VersionRange, VoterSet};

use crate::nodes::authorizer_settings::PluginSettings;
use crate::nodes::event_handler::EventHandler;
use crate::nodes::{ControllerSpec, ListenerSecurity, ListenerSpec, parse_addresses};

/// A listener of a broker.
#[derive(Debug)]
#[non_exhaustive]
pub struct BrokerListener {
    /// The listener's name, advertised address and security settings.
    pub spec: ListenerSpec,
    /// The listening socket. Without a socket, the listener is only advertised: accept its
    /// connections yourself, and pass their frames to a [`Session`](crate::Session).
    pub socket: Option<TcpListener>,
    /// The address of the last socket that the listener had. The user may take the socket.
    pub(super) bound_address: Option<SocketAddr>,
}

impl BrokerListener {
    pub(crate) fn new(spec: ListenerSpec, socket: TcpListener) -> BrokerListener {
        BrokerListener { spec, bound_address: socket.local_addr().ok(), socket: Some(socket) }
    }

    /// The address at which other machines may reach the listener, if there is one.
    pub(super) fn address_beyond_loopback(&self) -> Option<Address> {
        let bound = self
            .bound_address
            .map(|address| Address::new(address.ip().to_string(), address.port()));
        bound
            .into_iter()
            .chain([Address::from(&self.spec.endpoint)])
            .find(|address| !address.is_loopback())
    }
}

/// The configuration of a broker. Create it, chain its `with_` methods, and [`start`](Self::start)
/// it. The public fields hold further settings, which few programs change. No setting has both a
/// field and a `with_` method.
///
/// The library registers the broker, follows the metadata, keeps the ISRs, authenticates clients,
/// and answers or forwards every request about metadata. You store the records:
///
/// ```no_run
/// # use quorate::broker::replicas::ReplicaStorage;
/// # use quorate::protocol::messages::{Request, Response};
/// # async fn handle(_: &quorate::ClientRequest, _: Request) -> Response { unreachable!() }
/// # async fn run(
/// #     storage: impl ReplicaStorage + 'static,
/// # ) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::BrokerSpec;
/// use quorate::protocol::messages::ApiKey;
/// use quorate::types::{Endpoint, NodeId};
///
/// let endpoint = Endpoint { name: "PLAINTEXT".into(), host: "localhost".into(), port: 9092 };
/// let broker = BrokerSpec::new(NodeId(4), "/data", "localhost:9093")?
///     .with_listener(endpoint, std::net::TcpListener::bind("localhost:9092")?)
///     .with_storage(storage)
///     .with_served_api(ApiKey::Produce, 3..=13)
///     .with_served_api(ApiKey::Fetch, 4..=18)
///     .start()
///     .await?;
///
/// while let Some(mut connection) = broker.accept().await {
///     tokio::spawn(async move {
///         while let Some(request) = connection.next_request().await {
///             let Ok(body) = request.decode() else { return };
///             connection.respond(&request, handle(&request, body).await).await;
///         }
///     });
/// }
/// broker.shutdown().await?;
/// # Ok(()) }
/// ```
///
/// # Retries
///
/// The library forwards admin requests to the active controller, and retries them if the connection
/// is lost, as Kafka does. They are therefore delivered at least once. For example, a retried
/// CreateTopics can fail with TOPIC_ALREADY_EXISTS. CreateDelegationToken and changes to the voters
/// are never retried. Their client receives REQUEST_TIMED_OUT, and must check whether the request
/// took effect.
///
/// # Other designs
///
/// - **Manage the sockets yourself.** Create a `Session` for each connection with
///   `BrokerHandle::session`, and pass every frame to `Session::route`.
/// - **Serve APIs that quorate does not know.** Declare the API with `ApiKey::from_code`, decode
///   `ClientRequest::body` with another crate, and respond with
///   `ClientConnection::respond_with_frame`.
/// - **Replicate without a log.** Use the leader's `SharedIsr` directly, and let each follower
///   report its end offset to `SharedIsr::on_follower_caught_up`. Never substitute the leader's own
///   log end for the reported offset, because the leader may have appended more records meanwhile.
///   Such a broker needs no listener.
#[must_use]
#[non_exhaustive]
pub struct BrokerSpec {
    /// `log.dirs`: the directories of the replicas. A directory that cannot be read at the start
    /// stays offline.
    pub log_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`, which may be one of `log_dirs`. The broker stops if this directory
    /// fails.
    pub metadata_log_dir: PathBuf,
    /// `broker.rack`
    pub rack: Option<String>,
    /// The name of the listener to use for connections to controllers.
    pub controller_listener: String,
    /// `controller.quorum.bootstrap.servers`
    pub bootstrap_servers: Vec<Address>,
    /// `controller.quorum.voters`, if the quorum is static.
    pub static_voters: Option<VoterSet>,
    /// Timeouts of the connection to the quorum. Leave the replica key, the endpoints and the
    /// number of bootstrap servers as they are: [`start`](Self::start) derives them, and refuses
    /// other values.
    pub raft: Config,
    /// Segments of the metadata log.
    pub log: LogConfig,
    /// When snapshots are written and deleted.
    pub snapshots: SnapshotConfig,
    /// `log.dir.failure.timeout.ms`: the broker stops if it cannot report a failed directory within
    /// this time.
    pub directory_failure_timeout: Duration,
    /// `replica.lag.time.max.ms`
    pub max_replica_lag_time: Duration,
    /// Settings of the metadata cache, which client requests are answered from.
    pub metadata_cache: MetadataCacheConfig,
    /// The default configuration of topics, under Kafka's broker keys, such as
    /// `min.insync.replicas`. `num.partitions` and `default.replication.factor` apply to topics
    /// that are created automatically.
    pub topic_defaults: BTreeMap<String, String>,
    /// Limits of connections. A [`ClientConnection`](crate::ClientConnection) enforces the frame
    /// sizes, the timeouts and the memory limit, which is at least 1.25 times the largest frame.
    /// The connection quotas are not enforced: the number of connections is up to your accept loop.
    pub limits: Limits,
    /// The clock, which all nodes of a process share.
    pub clock: Clock,

    pub(crate) node: NodeId,
    pub(crate) cluster_id: String,
    pub(crate) listeners: Vec<BrokerListener>,
    pub(crate) address: Option<String>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) weight: Option<u32>,
    pub(crate) program_levels: ProgramLevels,
    pub(crate) client_security: ClientSecurity,
    pub(crate) inter_broker_security: ClientSecurity,
    /// Its SASL listeners are filled in from `listeners` at the start.
    pub(crate) router: RouterConfig,
    pub(crate) has_open_access: bool,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) shutdown_timeout: Duration,
    pub(crate) storage: Option<Box<dyn ReplicaStorage>>,
    pub(super) metadata_publisher: Option<Box<dyn MetadataPublisher + Send>>,
    pub(super) event_handler: EventHandler,
    pub(crate) controller: Option<ControllerSpec>,
    /// Whether the properties file has both roles.
    pub(crate) is_from_combined_file: bool,
    pub(super) is_from_addresses: bool,
    pub(crate) is_worker: bool,
    #[cfg(feature = "store")]
    pub(crate) store_has_states: Option<bool>,
    pub(crate) plugin_settings: PluginSettings,
}

impl BrokerSpec {
    /// A broker of the controllers at these addresses: `host:port`, separated by commas. The broker
    /// has no listener yet. If its directory is empty, [`start`](Self::start) asks a controller for
    /// the cluster's id, and formats the directory.
    ///
    /// The broker may have the id of a controller. To allow that, the broker fetches the metadata
    /// log without an id, so DescribeQuorum does not list the broker.
    ///
    /// # Errors
    /// If an address is invalid or repeated.
    pub fn new(
        node: NodeId,
        directory: impl Into<PathBuf>,
        controllers: &str,
    ) -> Result<BrokerSpec, StartError> {
        let spec = BrokerSpec::formatted(node, "", directory, parse_addresses(controllers)?);
        Ok(BrokerSpec { is_from_addresses: true, ..spec })
    }

    /// A broker whose directory was [formatted](crate::FormatOptions) for this cluster, as Kafka's
    /// are. The broker has Kafka's defaults and no listener, and finds the controllers through
    /// `bootstrap`.
    pub fn formatted(
        node: NodeId,
        cluster_id: &str,
        directory: impl Into<PathBuf>,
        bootstrap: Vec<Address>,
    ) -> BrokerSpec {
        let directory = directory.into();
        BrokerSpec {
            node,
            cluster_id: cluster_id.to_owned(),
            log_dirs: vec![directory.clone()],
            metadata_log_dir: directory,

            listeners: Vec::new(),
            address: None,
            rack: None,
            labels: BTreeMap::new(),
            weight: None,
            program_levels: ProgramLevels::default(),

            controller_listener: "CONTROLLER".to_owned(),
            bootstrap_servers: bootstrap,
            static_voters: None,
            client_security: ClientSecurity::default(),
            inter_broker_security: ClientSecurity::default(),
            router: RouterConfig::default(),
            has_open_access: false,

            raft: Config::new(ReplicaKey::new(node, None)),
            log: LogConfig::default(),
            snapshots: SnapshotConfig::default(),

            heartbeat_interval: Duration::from_secs(2),
            shutdown_timeout: Duration::from_secs(300),
            directory_failure_timeout: Duration::from_secs(30),
            max_replica_lag_time: Duration::from_secs(30),

            metadata_cache: MetadataCacheConfig::default(),
            topic_defaults: BTreeMap::new(),
            limits: Limits::default(),
            clock: Clock::new(),

            storage: None,
            metadata_publisher: None,
            event_handler: EventHandler::default(),
            controller: None,
            is_from_combined_file: false,
            is_from_addresses: false,
            is_worker: false,
            #[cfg(feature = "store")]
            store_has_states: None,
            plugin_settings: PluginSettings::default(),
        }
    }

    /// The broker's `node.id`.
    pub fn id(&self) -> NodeId {
        self.node
    }

    /// The listeners that were added or read from a properties file. Take the socket of a listener
    /// to accept its connections yourself.
    pub fn listeners_mut(&mut self) -> &mut [BrokerListener] {
        &mut self.listeners
    }

    /// Adds a listener without TLS and SASL. If the port of `endpoint` is 0, the socket's port is
    /// advertised.
    ///
    /// Other brokers connect to the first listener. A worker that has no Kafka clients needs no
    /// listener. Beyond loopback, a listener needs an [authorizer](Self::with_authorizer_config) or
    /// [open access](Self::with_open_access).
    pub fn with_listener(self, endpoint: Endpoint, socket: TcpListener) -> BrokerSpec {
        let security = ListenerSecurity::default();
        self.with_secure_listener(ListenerSpec { endpoint, security }, socket)
    }

    /// Adds a listener with TLS, SASL or both.
    pub fn with_secure_listener(mut self, spec: ListenerSpec, socket: TcpListener) -> BrokerSpec {
        self.listeners.push(BrokerListener::new(spec, socket));
        self
    }

    /// Advertises where this broker serves a protocol of your own. Such a broker needs no listener.
    /// [Followers](quorate_broker::replicas::FollowedLeader::address) and
    /// [routes](crate::routing::Routes) receive the text as it is.
    ///
    /// [`start`](Self::start) refuses a wildcard, such as `0.0.0.0:7000`, and more than 1,024
    /// bytes. Kafka's own controllers ignore the address.
    pub fn with_address(mut self, address: impl Into<String>) -> BrokerSpec {
        self.address = Some(address.into());
        self
    }

    /// Adds a label that placers see, such as `disk` = `ssd`. Neither part can be empty, or contain
    /// `,` or `=`.
    ///
    /// An operator's label of the same name takes precedence. Kafka's own controllers ignore
    /// labels.
    pub fn with_label(mut self, name: impl Into<String>, value: impl Into<String>) -> BrokerSpec {
        self.labels.insert(name.into(), value.into());
        self
    }

    /// Sets the broker's share of the replicas, relative to the default of 100: from 1 to
    /// 1,000,000. A weight set by an operator takes precedence.
    pub fn with_weight(mut self, weight: u32) -> BrokerSpec {
        self.weight = Some(weight);
        self
    }

    /// Declares the [levels](ProgramLevels) that this version of your program supports; only level
    /// 1 by default. The broker stops if the cluster is at another level.
    ///
    /// # Panics
    /// If the range is empty or begins below 1.
    #[track_caller]
    pub fn with_program_levels(mut self, levels: RangeInclusive<i16>) -> BrokerSpec {
        self.program_levels = ProgramLevels::new(levels);
        self
    }

    /// Checks the labels, weight and address, because the controller's refusal names no reason.
    pub(crate) fn check_labels(&self) -> Result<(), StartError> {
        if self.labels.iter().any(|(name, value)| name.contains(',') || value.contains(',')) {
            return Err(StartError::invalid_config("a label of the broker contains a comma"));
        }

        let weight = self.weight.map(|weight| (WEIGHT_CONFIG, weight.to_string()));
        let address = self.address.clone().map(|address| (REGISTERED_ADDRESS_CONFIG, address));
        let labels = Some((LABELS_CONFIG, format_labels(&self.labels)));
        for (key, value) in [weight, address, labels].into_iter().flatten() {
            check_config(Some(self.node), key, &value).map_err(|error| {
                StartError::invalid_config(format!("{key} of the broker: {error}"))
            })?;
        }
        Ok(())
    }

    /// Sets the storage. Its methods run on a thread of their own, so they may block. They may also
    /// spawn tasks on the tokio runtime that starts the broker.
    pub fn with_storage(mut self, storage: impl ReplicaStorage + 'static) -> BrokerSpec {
        self.storage = Some(Box::new(storage));
        self
    }

    /// Passes the changes of the metadata to `publisher`, for example to follow a manager's tables.
    ///
    /// The calls begin when the broker is unfenced, with a delta from the empty image. They run on
    /// a thread of their own, so they may block, and may spawn tasks on the tokio runtime that
    /// starts the broker. The broker never waits for a call: not at its start, not before it calls
    /// the storage, and not at its shutdown.
    ///
    /// Changes that arrive during a call are merged into the next delta, and a call that took more
    /// than five seconds is logged. If the publisher panics, the broker stops as in a crash, and
    /// [`shutdown`](crate::RunningBroker::shutdown) returns the panic as its error.
    pub fn with_metadata_publisher(
        mut self,
        publisher: impl MetadataPublisher + Send + 'static,
    ) -> BrokerSpec {
        self.metadata_publisher = Some(Box::new(publisher));
        self
    }

    /// Lists these versions of an API in ApiVersions, and passes its requests to you. You can serve
    /// any Kafka API except ApiVersions and the SASL APIs, even an API that the library would
    /// otherwise handle.
    pub fn with_served_api(mut self, api: ApiKey, versions: RangeInclusive<i16>) -> BrokerSpec {
        let (min, max) = versions.into_inner();
        // A known API can also be named by its key.
        self.router.served_apis.insert(ApiKey::from_code(api.code()), VersionRange { min, max });
        self
    }

    /// Enables authorization with these super users. ACLs decide about other clients, unless the
    /// broker has [an authorizer](Self::with_authorizer).
    pub fn with_authorizer_config(mut self, config: AuthorizerConfig) -> BrokerSpec {
        self.router.authorizer = Some(config);
        self
    }

    /// Lets the broker listen or be advertised beyond loopback although it has no authorizer, or
    /// one that admits anonymous clients. Anybody who can connect then reads and writes all topics,
    /// so only trusted machines may reach the port. The controllers need
    /// [their own consent](ControllerSpec::with_open_access), which also covers a broker in the
    /// same process.
    ///
    /// Without this call such a broker fails to start.
    #[doc(alias = "quorate.open.access")]
    pub fn with_open_access(mut self) -> BrokerSpec {
        self.has_open_access = true;
        self
    }

    /// `delegation.token.secret.key`: lets clients log in with delegation tokens. The controllers
    /// need [the same key](quorate_controller::ControllerConfig::delegation_tokens).
    pub fn with_delegation_token_key(mut self, key: Secret) -> BrokerSpec {
        self.router.token_key = Some(key);
        self
    }

    /// Decides with `authorizer` what clients may do, in place of the ACLs. This enables
    /// authorization, with the super users of
    /// [`with_authorizer_config`](Self::with_authorizer_config) or of the properties file.
    ///
    /// Controllers check the forwarded requests, so give them the same authorizer with
    /// [`Plugins::with_authorizer`](quorate_controller::Plugins::with_authorizer). A controller in
    /// this process uses the broker's authorizer unless it has an authorizer plugin.
    pub fn with_authorizer(mut self, authorizer: impl Authorizer + 'static) -> BrokerSpec {
        self.router.authorizer_plugin = Some(AuthorizerPlugin::new(authorizer));
        self
    }

    /// Describes a custom topic configuration. Without the key, the values of that configuration
    /// are hidden. Controllers get the same key from
    /// [`Plugins::with_topic_config`](quorate_controller::Plugins::with_topic_config).
    ///
    /// # Panics
    /// See [`TopicConfigKeys::add`](quorate_controller::TopicConfigKeys::add).
    #[track_caller]
    pub fn with_topic_config(mut self, key: ConfigKey) -> BrokerSpec {
        self.router.topic_config_keys.add(key);
        self
    }

    /// Passes each event to your handler before the event is logged. The handler runs on the thread
    /// that sends heartbeats, so it must not block.
    pub fn with_event_handler(
        mut self,
        handler: impl FnMut(&KafkaEvent) + Send + 'static,
    ) -> BrokerSpec {
        self.event_handler = EventHandler::new(handler);
        self
    }

    /// Runs a controller in the same process (`process.roles=broker,controller`). The controller
    /// starts before the broker and stops after it.
    ///
    /// The broker and the controller may share their id and their directories. The metadata log on
    /// disk is the controller's; the broker keeps its copy in memory. The controller needs its
    /// cluster id and a formatted directory.
    ///
    /// If only one of the two roles has an authorizer, the other role enforces it too. A properties
    /// file with both roles has a controller already, which you can [edit](Self::controller_mut).
    /// [`start`](Self::start) refuses a replacement, which would lose the file's protections.
    pub fn with_controller(mut self, spec: ControllerSpec) -> BrokerSpec {
        self.controller = Some(spec);
        self
    }

    /// The controller in the same process, if there is one. For example, set its `config.plugins`
    /// to give the controller of a properties file your placer.
    pub fn controller_mut(&mut self) -> Option<&mut ControllerSpec> {
        self.controller.as_mut()
    }

    /// Starts the broker only in the cluster with this id, and ignores the controllers of other
    /// clusters. Without an id, a broker with an empty directory refuses addresses of different
    /// clusters.
    pub fn with_cluster_id(mut self, cluster_id: &str) -> BrokerSpec {
        cluster_id.clone_into(&mut self.cluster_id);
        self
    }

    /// Sets how connections to controllers are encrypted and authenticated. If the controllers have
    /// an authorizer, a data node needs Write on the topic `quorate:broker:ID`. A broker with a
    /// Kafka listener needs ClusterAction on the cluster, which equals a super user.
    pub fn with_client_security(mut self, security: ClientSecurity) -> BrokerSpec {
        self.client_security = security;
        self
    }

    /// Sets how connections to other brokers are encrypted and authenticated.
    pub fn with_inter_broker_security(mut self, security: ClientSecurity) -> BrokerSpec {
        self.inter_broker_security = security;
        self
    }

    /// `broker.heartbeat.interval.ms`: two seconds by default. The broker shortens the interval to
    /// a third of the controllers' session timeout if necessary. Kafka's controllers do not report
    /// their timeout, so with them you must choose an interval that fits.
    ///
    /// Setting a short interval also makes the broker look for a new active controller more often,
    /// and fetch less metadata at a time.
    pub fn with_heartbeat_interval(mut self, interval: Duration) -> BrokerSpec {
        self.heartbeat_interval = interval;
        self
    }

    /// Sets how long a controlled shutdown may take before the broker stops anyway; five minutes by
    /// default. The storage is given the same amount of time to close. A broker that reaches no
    /// controller stops waiting after one session.
    pub fn with_shutdown_timeout(mut self, timeout: Duration) -> BrokerSpec {
        self.shutdown_timeout = timeout;
        self
    }
}
