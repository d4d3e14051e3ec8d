//! Follows the metadata of a cluster from any program.

use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{
    Client, ClientError, Connection, ConnectionConfig, RetryPolicy, TransferProgress,
};
use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_kafka_node::observer::ObserverNode;
use quorate_metadata::{Delta, MetadataImage, ProgramLevels};
use quorate_node::disk::DiskWorker;
use quorate_node::events::NodeEvent;
use quorate_node::io::{Address, InvalidAddress};
use quorate_node::quorum::QuorumConfig;
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup::initial_raft_state;
use quorate_protocol::extensions::{AcceptsRedaction, Extension};
use quorate_protocol::messages::{
    ApiKey, DescribeClusterRequest, DescribeClusterResponse, DescribeQuorumRequest, FetchRequest,
};
use quorate_raft::Config;
use quorate_runtime::{
    BATCH_CACHE_BYTES, ClientSecurity, Clock, Limits, LogDirectory, MetricsReader, NodeError,
    NodeHandle, RuntimeConfig, Sockets, StartError, os_random_bytes, os_seeded_rng,
    read_cluster_id,
};
use quorate_sasl::Nonces;
use quorate_storage::vfs::{MemVfs, OsVfs};
use quorate_storage::{LogConfig, MetadataLog, RecoveredState, Retention};
use quorate_types::{Epoch, ErrorCode, NodeId, Offset, OffsetAndEpoch, ReplicaKey};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::format::format_directory;
use super::observer_updates::{CommittedMetadata, UpdateSender};
use super::run_blocking;
use crate::box_future::BoxFuture;

/// The replica id in the requests of an observer. Controllers send it the log, but do not list it.
pub(super) const ANONYMOUS_REPLICA_ID: NodeId = NodeId(-1);

/// The `node.id` in the directories of observers, so that no other node uses them.
const DIRECTORY_NODE_ID: NodeId = NodeId(i32::MAX);

/// The timeout of each request before the observer starts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before the controllers are tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A start that waits logs the reason after this many attempts.
const ATTEMPTS_PER_WARNING: u32 = 100;

/// The updates that may wait for the caller. After that, the observer stops fetching.
const MAX_PENDING_UPDATES: usize = 16;

/// The bytes of log after which an observer without a directory replaces its log by a snapshot.
const MEMORY_LOG_BYTES: u64 = 4 * 1024 * 1024;

/// The configuration of an [observer](RunningObserver). Create it, chain its `with_` methods, and
/// [`start`](Self::start) it.
#[derive(Debug, Clone)]
#[must_use]
#[non_exhaustive]
pub struct ObserverSpec {
    /// Addresses of controllers. One address is enough, since the controllers know each other.
    pub bootstrap_servers: Vec<Address>,
    /// The name of the listener to use if the controllers have several.
    pub controller_listener: String,

    pub(crate) client_security: ClientSecurity,
    pub(crate) cluster_id: Option<String>,
    pub(crate) log_dir: Option<PathBuf>,
    pub(crate) program_levels: ProgramLevels,
    /// Whether the controllers may blank the secrets in the log.
    pub(crate) accepts_redaction: bool,
}

impl ObserverSpec {
    /// An observer of the controllers at these addresses: `host:port`, separated by commas. The
    /// observer keeps the log in memory.
    ///
    /// # Errors
    /// If an address is not `host:port`.
    pub fn new(controllers: &str) -> Result<ObserverSpec, ObserverError> {
        let servers: Result<Vec<Address>, _> = controllers.split(',').map(str::parse).collect();
        Ok(ObserverSpec::from_servers(servers?))
    }

    pub(super) fn from_servers(bootstrap_servers: Vec<Address>) -> ObserverSpec {
        ObserverSpec {
            bootstrap_servers,
            client_security: ClientSecurity::default(),
            controller_listener: "CONTROLLER".to_owned(),
            cluster_id: None,
            log_dir: None,
            program_levels: ProgramLevels::default(),
            accepts_redaction: false,
        }
    }

    /// Sets how connections to controllers are encrypted and authenticated. If the controllers have
    /// an authorizer, the principal needs Read on the topic `quorate:observer`. Kafka's controllers
    /// require ClusterAction on the cluster.
    pub fn with_client_security(self, security: ClientSecurity) -> ObserverSpec {
        ObserverSpec { client_security: security, ..self }
    }

    /// Follows only the cluster with this id, and ignores the controllers of other clusters.
    ///
    /// By default the observer reads the id from its directory, or asks the controllers, which must
    /// agree. Kafka's controllers require Alter on the cluster for that.
    pub fn with_cluster_id(self, cluster_id: &str) -> ObserverSpec {
        ObserverSpec { cluster_id: Some(cluster_id.to_owned()), ..self }
    }

    /// Declares the [levels](ProgramLevels) that this version of your program supports; only level
    /// 1 by default. The observer stops if the cluster is at another level. A tool that reads none
    /// of the program's data passes `1..=i16::MAX`.
    ///
    /// # Panics
    /// If the range is empty or begins below 1.
    #[track_caller]
    pub fn with_program_levels(self, levels: RangeInclusive<i16>) -> ObserverSpec {
        ObserverSpec { program_levels: ProgramLevels::new(levels), ..self }
    }

    /// Keeps the log in a directory instead of in memory, so that only new records are fetched
    /// after a restart. The directory must be empty, or belong to an earlier observer.
    pub fn with_log_dir(self, directory: impl Into<PathBuf>) -> ObserverSpec {
        ObserverSpec { log_dir: Some(directory.into()), ..self }
    }

    /// Starts the observer on the current tokio runtime. If the controllers are down, the call
    /// waits without a time limit, and logs why. Dropping the future cancels the start.
    ///
    /// # Errors
    /// If a controller rejects this client or denies it the metadata, an address belongs to a
    /// broker, or the directory cannot be used. Also if the addresses belong to different clusters
    /// and no id selects a cluster, or if all addresses belong to the wrong cluster.
    pub async fn start(self) -> Result<RunningObserver, ObserverError> {
        self.start_boxed().await
    }

    fn start_boxed(self) -> BoxFuture<'static, Result<RunningObserver, ObserverError>> {
        Box::pin(async move {
            // A configured id that contradicts the directory is refused when the directory is
            // opened.
            let stored = match self.log_dir.clone() {
                Some(path) => {
                    let stored = run_blocking(move || read_cluster_id(&OsVfs, &path)).await;
                    stored.map_err(StartError::from)?.map_err(StartError::from)?
                }
                None => None,
            };
            let expected = stored.or(self.cluster_id.clone());

            let check = |server| self.check_may_observe(server);
            let cluster_id =
                self.wait_for_cluster_id("observer", expected.as_deref(), check).await?;
            let tokio = Handle::current();
            let started = run_blocking(move || self.start_node(cluster_id, &tokio)).await;
            started.map_err(StartError::from)?
        })
    }

    fn start_node(
        self,
        cluster_id: String,
        tokio: &Handle,
    ) -> Result<RunningObserver, ObserverError> {
        let client = self.client(self.client_security.connection_config())?;

        let clock = Clock::new();
        let (log, recovered, snapshots) = match &self.log_dir {
            Some(path) => open_observer_directory(path, &cluster_id, clock)?,
            None => open_memory_log()?,
        };
        let path = self.log_dir.unwrap_or_default();

        let mut raft = Config::new(ReplicaKey::new(ANONYMOUS_REPLICA_ID, None));
        raft.is_controller = false;
        let config = QuorumConfig {
            raft,
            cluster_id: cluster_id.clone(),
            listener: self.controller_listener,
            bootstrap_servers: self.bootstrap_servers,
            batch_cache_bytes: BATCH_CACHE_BYTES,
            snapshots,
        };

        let recovered = initial_raft_state(&recovered, None, false).map_err(StartError::from)?;
        let mut node = ObserverNode::new(config, recovered, os_seeded_rng(), clock.now())
            .map_err(|error| StartError::from_raft_error(&path, error))?;
        node.set_program_levels(self.program_levels);
        if self.accepts_redaction {
            node.accept_redaction();
        }
        if let Some(credentials) = self.client_security.credentials().cloned() {
            node.set_credentials(credentials, Nonces::new(os_random_bytes()));
        }

        let (sender, updates) = mpsc::channel(MAX_PENDING_UPDATES);
        let (sender, committed) = UpdateSender::start(sender, client, cluster_id.clone(), tokio);
        let on_event = move |event| match event {
            KafkaEvent::Published(new) => sender.lock().on_published(*new),
            // Tools run observers too, and their output has no room for routine events.
            KafkaEvent::Node(
                NodeEvent::QuorumLeader { .. }
                | NodeEvent::SnapshotLoaded { .. }
                | NodeEvent::SnapshotWritten { .. },
            ) => {}
            KafkaEvent::Node(event) => event.log(format_args!("observer: {event}")),
            _ => {}
        };

        let sockets =
            Sockets { listeners: Vec::new(), outbound_tls: self.client_security.tls().cloned() };
        let config = RuntimeConfig { tokio, clock, limits: Limits::default() };
        let worker = DiskWorker::for_observer(log);
        let node =
            NodeHandle::start("observer", node, worker, sockets, &config, Box::new(on_event));
        let node = node.map_err(StartError::from)?;
        let metrics = node.metrics().clone();
        let progress = node.response_progress().clone();
        Ok(RunningObserver { cluster_id, updates, committed, metrics, progress, node: Some(node) })
    }

    /// Waits without a time limit until a server passes `check`, which returns the cluster's id.
    /// The warnings name the `waiter`. Controllers of another cluster than the `expected` one are
    /// ignored.
    pub(super) async fn wait_for_cluster_id<F: Future<Output = Result<String, ObserverError>>>(
        &self,
        waiter: &str,
        expected: Option<&str>,
        check: impl Fn(Arc<Connection>) -> F,
    ) -> Result<String, ObserverError> {
        let mut attempts: u32 = 0;
        let is_temporary = |result: &Result<String, ObserverError>| {
            let Some(error) = result.as_ref().err().filter(|error| error.is_temporary()) else {
                return false;
            };
            if attempts.is_multiple_of(ATTEMPTS_PER_WARNING) {
                // The advice of that error is for a missing permission.
                let reason = match error {
                    ObserverError::ClusterId { address, error } => {
                        format!("{address} is starting or knows no leader ({error})")
                    }
                    error => error.to_string(),
                };
                tracing::warn!("{waiter}: waits for the controllers: {reason}");
            }
            attempts = attempts.wrapping_add(1);
            true
        };

        let retries = RetryPolicy::new(Duration::MAX, RETRY_INTERVAL);
        retries.run(|| self.discover_cluster_id(expected, &check), is_temporary).await
    }

    /// A client of the controllers. An address such as one with port 0 is skipped, unless there is
    /// no other.
    fn client(&self, config: ConnectionConfig) -> Result<Client, ClientError> {
        let servers = self.bootstrap_servers.iter().map(Address::to_string);
        let (valid, invalid): (Vec<_>, Vec<_>) =
            servers.partition(|server| server.parse::<Address>().is_ok());
        let servers = if valid.is_empty() { invalid } else { valid };
        Client::connect_lazily(&servers.join(","), config)
    }

    /// Tries each server once. Returns the cluster's id.
    async fn discover_cluster_id<F: Future<Output = Result<String, ObserverError>>>(
        &self,
        expected: Option<&str>,
        check: impl Fn(Arc<Connection>) -> F,
    ) -> Result<String, ObserverError> {
        let mut config = self.client_security.connection_config();
        config.connect_timeout = REQUEST_TIMEOUT;
        config.request_timeout = REQUEST_TIMEOUT;
        config.cluster_id = expected.map(str::to_owned);

        let client = self.client(config)?;
        let errors = match client.find_server(check).await {
            Ok(cluster_id) => return Ok(cluster_id),
            Err(errors) => errors,
        };

        // What a server has responded says more than that another one is down, unless it belongs to
        // another cluster.
        let rank = |error: &ObserverError| {
            let is_foreign =
                matches!(error, ObserverError::Client(ClientError::OtherCluster { .. }));
            let is_connect = matches!(error, ObserverError::Client(ClientError::Connect { .. }));
            (is_foreign, error.is_temporary(), is_connect)
        };
        let error = errors.into_iter().min_by_key(rank);
        Err(error.unwrap_or_else(|| StartError::Io(io::ErrorKind::AddrNotAvailable.into()).into()))
    }

    /// The node would retry a denied fetch for ever, so the start finds out whether it may fetch.
    async fn check_may_observe(&self, server: Arc<Connection>) -> Result<String, ObserverError> {
        let cluster_id = self.check_bootstrap_server(server.clone()).await?;

        // Epoch 0 never has a leader, so the response comes at once and has no records.
        let mut request = FetchRequest::anonymous(&cluster_id, Epoch(0), OffsetAndEpoch::default());
        if self.accepts_redaction {
            AcceptsRedaction::default().add_to(&mut request.unknown_tags);
        }
        let address = server.server().clone();
        match server.send(&request).await?.error_code {
            ErrorCode::ClusterAuthorizationFailed => Err(ObserverError::Denied { address }),
            error if is_starting(error) => Err(ObserverError::ClusterId { address, error }),
            _ => Ok(cluster_id),
        }
    }

    pub(super) async fn check_bootstrap_server(
        &self,
        server: Arc<Connection>,
    ) -> Result<String, ObserverError> {
        let address = server.server();
        if server.versions(ApiKey::FetchSnapshot).is_none() {
            return Err(ObserverError::Broker {
                address: address.clone(),
                controllers: request_controller_addresses(&server).await.unwrap_or_default(),
            });
        }
        if let Some(cluster_id) = &self.cluster_id {
            return Ok(cluster_id.clone());
        }
        let cluster_id = request_cluster_id(&server).await?;
        cluster_id.map_err(|error| ObserverError::ClusterId { address: address.clone(), error })
    }
}

/// The cluster's id from a controller, or the controller's error.
async fn request_cluster_id(
    controller: &Connection,
) -> Result<Result<String, ErrorCode>, ClientError> {
    let request = DescribeClusterRequest {
        endpoint_type: DescribeClusterRequest::CONTROLLERS,
        ..Default::default()
    };
    let response = controller.send(&request).await?;
    Ok(cluster_id_of(response))
}

/// The id in a controller's response to DescribeCluster. Below metadata.version 3.7-IV0 that
/// request fails, but our controllers still return the id.
pub(crate) fn cluster_id_of(response: DescribeClusterResponse) -> Result<String, ErrorCode> {
    match response.error_code {
        ErrorCode::None => Ok(response.cluster_id),
        ErrorCode::UnsupportedVersion if !response.cluster_id.is_empty() => Ok(response.cluster_id),
        error => Err(error),
    }
}

/// What to do if a controller returns `error` instead of the cluster's id. `permission` is the
/// advice for a denial.
pub(crate) fn cluster_id_advice(error: ErrorCode, permission: &str) -> &str {
    if error != ErrorCode::UnsupportedVersion {
        return permission;
    }
    "Kafka's controllers return it only from metadata.version 3.7-IV0 on, so pass the id with \
     --cluster-id, or with_cluster_id in a program"
}

/// The addresses of the controllers, as a broker knows them.
async fn request_controller_addresses(broker: &Connection) -> Result<Vec<Address>, ClientError> {
    let request = DescribeQuorumRequest::for_metadata_log();
    let nodes = broker.send(&request).await?.nodes;
    let listeners = nodes.into_iter().flat_map(|node| node.listeners);
    Ok(listeners.map(|listener| Address::new(listener.host, listener.port)).collect())
}

type OpenedLog = (MetadataLog, RecoveredState, SnapshotConfig);

fn open_observer_directory(
    path: &Path,
    cluster_id: &str,
    clock: Clock,
) -> Result<OpenedLog, StartError> {
    format_directory(path, cluster_id, DIRECTORY_NODE_ID, clock)?;
    let vfs = Arc::new(OsVfs);
    let log = LogConfig::default();
    let files = LogDirectory::open(vfs, path, cluster_id, DIRECTORY_NODE_ID, log)?;
    Ok((files.log, files.recovered_state, SnapshotConfig::default()))
}

pub(super) fn open_memory_log() -> Result<OpenedLog, StartError> {
    let mut config = LogConfig::default();
    config.segment_bytes = MEMORY_LOG_BYTES / 4;
    let (log, recovered) = MetadataLog::open(Arc::new(MemVfs::new()), Path::new("/"), config)?;
    let mut snapshots = SnapshotConfig::default();
    snapshots.max_bytes_between_snapshots = MEMORY_LOG_BYTES;
    snapshots.expansion_factor = 1;
    snapshots.max_interval = Duration::ZERO;
    // Only the last snapshot is kept.
    snapshots.retention = Retention::new(Some(0), None);
    snapshots.clean_every = Duration::from_secs(10);
    Ok((log, recovered, snapshots))
}

/// The reason why an observer cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ObserverError {
    /// An address has another form than `host:port`.
    #[error(transparent)]
    Address(#[from] InvalidAddress),
    /// No controller can be reached, a controller does not accept this client, or the addresses
    /// belong to other clusters.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The server is a broker. Only controllers send the metadata log.
    #[error("{address} is a broker; observers need the address of a controller: {}", controller_hint(.controllers))]
    Broker {
        /// The broker.
        address: Address,
        /// The addresses of the controllers, if the broker has provided them.
        controllers: Vec<Address>,
    },
    /// The controller did not return the cluster's id.
    #[error(
        "{address} does not return the cluster's id ({error}); {}",
        cluster_id_advice(
            *.error,
            "Routes needs Read on the topic quorate:router, and other clients need \
             Read on the topic quorate:observer, which reveals credentials. \
             With ClusterAction, call ObserverSpec::with_cluster_id, or allow Alter on the cluster"
        )
    )]
    ClusterId {
        /// The controller.
        address: Address,
        /// The error that the controller has returned.
        error: ErrorCode,
    },
    /// The client lacks the permission to read the metadata.
    #[error(
        "{address} does not let this client read the metadata; Routes needs Read on the topic \
         quorate:router, and other clients need Read on the topic quorate:observer, which reveals \
         credentials. Kafka's controllers require ClusterAction on the cluster"
    )]
    Denied {
        /// The controller.
        address: Address,
    },
    /// The directory, a thread or a socket cannot be used.
    #[error(transparent)]
    Start(#[from] StartError),
}

impl ObserverError {
    /// Whether the controllers are down or starting.
    fn is_temporary(&self) -> bool {
        match self {
            // TLS reports a rejected certificate as invalid data.
            ObserverError::Client(ClientError::Connect { source, .. }) => {
                source.kind() != io::ErrorKind::InvalidData
            }
            ObserverError::Client(
                ClientError::Disconnected { .. } | ClientError::TimedOut { .. },
            ) => true,
            ObserverError::ClusterId { error, .. } => is_starting(*error),
            _ => false,
        }
    }
}

/// A controller with an authorizer responds with the second error until it has loaded the ACLs.
fn is_starting(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::NotController | ErrorCode::UnknownServerError)
}

fn controller_hint(controllers: &[Address]) -> String {
    match controllers {
        [] => {
            "see controller.quorum.bootstrap.servers or controller.quorum.voters in the broker's \
               configuration"
                .to_owned()
        }
        known => {
            let known: Vec<String> = known.iter().map(Address::to_string).collect();
            known.join(" or ")
        }
    }
}

/// New metadata.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MetadataUpdate {
    /// The metadata before and after, and the differences.
    pub delta: Delta,
    /// The offset after the last record in this update.
    pub end: Offset,
}

impl MetadataUpdate {
    /// The whole metadata.
    pub fn image(&self) -> &MetadataImage {
        self.delta.after()
    }
}

/// Follows the metadata of a cluster, whose controllers may be those of Kafka or of quorate.
///
/// The observer fetches the metadata log as brokers do, but does not register, so the cluster does
/// not depend on the observer. The first update contains the whole metadata, with every change that
/// was acknowledged before the start. To guarantee that with Kafka's controllers, the observer
/// waits for their next commit, for up to half a second. Each later update contains the changes
/// from one fetch. If you stop receiving updates, the observer stops fetching until you resume.
///
/// An observer finds new leaders by itself. While no controller can be reached it keeps trying, and
/// logs warnings with `tracing`.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let mut observer = quorate::ObserverSpec::new("localhost:9093")?.start().await?;
/// while let Some(update) = observer.next().await {
///     for topic in update?.delta.topics_created() {
///         println!("{} has {} partitions", topic.name(), topic.partition_count());
///     }
/// }
/// # Ok(()) }
/// ```
pub struct RunningObserver {
    cluster_id: String,
    updates: mpsc::Receiver<MetadataUpdate>,
    pub(crate) committed: Arc<CommittedMetadata>,
    pub(crate) metrics: MetricsReader<KafkaMetrics>,
    progress: TransferProgress,
    /// `None` once it has failed.
    node: Option<NodeHandle<KafkaMetrics>>,
}

impl RunningObserver {
    /// The id of the cluster that it follows.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The progress of the observer's downloads. Use it to limit the wait for the
    /// [next](Self::next) update without discarding a large snapshot on a slow link.
    pub fn progress(&self) -> TransferProgress {
        self.progress.clone()
    }

    /// Waits for the next update.
    ///
    /// Returns an error if the observer has failed, and then `None`. The observer can be started
    /// again.
    pub async fn next(&mut self) -> Option<Result<MetadataUpdate, NodeError>> {
        match self.updates.recv().await {
            Some(update) => Some(Ok(update)),
            None => self.stop_node().await.err().map(Err),
        }
    }

    /// Stops the observer and closes its files. Dropping the observer does the same, but blocks the
    /// calling thread.
    ///
    /// # Errors
    /// If the observer had failed before, or its files could not be closed in time.
    pub async fn shutdown(mut self) -> Result<(), NodeError> {
        self.stop_node().await
    }

    fn stop_node(&mut self) -> BoxFuture<'_, Result<(), NodeError>> {
        Box::pin(async move {
            // The node may be waiting for an update to be received.
            self.updates.close();
            let Some(node) = self.node.take() else {
                return Ok(());
            };
            let stopped = run_blocking(move || node.shutdown()).await;
            stopped.unwrap_or_else(|error| Err(NodeError::other(error)))
        })
    }
}

/// Stops the observer and closes its files.
impl Drop for RunningObserver {
    fn drop(&mut self) {
        // The node may be waiting for an update to be received.
        self.updates.close();
        if let Some(node) = self.node.take()
            && let Err(error) = node.shutdown()
        {
            tracing::warn!("observer: {error}");
        }
    }
}
