//! Starts brokers.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_broker::__private::KNOWN_TOPICS_FILE;
use quorate_broker::lifecycle::LifecycleConfig;
use quorate_broker::replicas::ReplicaStorageConfig;
use quorate_kafka_node::broker::{BrokerNode, BrokerNodeConfig};
use quorate_kafka_node::controller::AccessGuard;
use quorate_kafka_node::startup::read_clean_shutdown;
use quorate_metadata::__private::parse_min_isr;
use quorate_metadata::RegisteredListener;
use quorate_node::disk::DiskWorker;
use quorate_node::io::Address;
use quorate_node::quorum::QuorumConfig;
use quorate_node::startup::initial_raft_state;
use quorate_raft::PersistentState;
use quorate_runtime::{
    BATCH_CACHE_BYTES, LogDirectory, MessageReceiver, MessageSender, NodeError, NodeHandle,
    RuntimeConfig, Sockets, StartError, message_channel, os_random_bytes, os_seeded_rng,
};
use quorate_sasl::Nonces;
use quorate_storage::MetadataLog;
use quorate_storage::file_names::METADATA_PARTITION_DIR;
use quorate_storage::vfs::{OsVfs, OverflowVfs, shrink_ballast};
use quorate_types::{BrokerEpoch, IncarnationId, ReplicaKey, Rng};
use tokio::runtime::Handle;

use super::handle::{BrokerThreads, SharedBroker};
use super::hosted_node::{BrokerMessage, HostedNode, UserCode};
use super::listeners::Listeners;
use super::socket_thread::SocketThread;
use super::storage_thread::{StorageFiles, StorageThread};
use super::{BrokerSpec, RunningBroker, publisher_thread};
use crate::box_future::BoxFuture;
use crate::nodes::event_handler::log_broker_events;
use crate::nodes::log_directories::{CheckedDirectories, DirectoryLock, check_log_directories};
use crate::nodes::observer::{ANONYMOUS_REPLICA_ID, open_memory_log};
use crate::nodes::tuning::{check_timeouts, check_tuning};
use crate::nodes::{
    ControllerSpec, LatestMetadata, ListenerSpec, RunningController, describe_login_limit,
    run_blocking,
};

/// The timeout of the first registration: in effect none.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// How often a broker that is not unfenced yet logs what it waits for.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// A broker's copy of the metadata log.
pub(crate) struct OpenedLog {
    pub(crate) log: MetadataLog,
    pub(crate) state: PersistentState,
    pub(crate) local: ReplicaKey,
}

/// A broker or a worker before its event loop starts.
pub(crate) struct NodeParts {
    pub(crate) node: BrokerNode,
    pub(crate) log: MetadataLog,
    pub(crate) listeners: Listeners,
    pub(crate) socket_thread: SocketThread,
    pub(crate) channel: (MessageSender<BrokerMessage>, MessageReceiver<BrokerMessage>),
    pub(crate) user_code: UserCode,
    pub(crate) storage_thread: Option<StorageThread>,
    pub(crate) controller: Option<RunningController>,
}

/// Waits until the broker is unfenced, and logs why that takes long. Returns `false` if it stops
/// first.
pub(crate) async fn wait_until_started(
    broker: &RunningBroker,
    name: &str,
    bootstrap: &[Address],
) -> bool {
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, broker.wait_until_unfenced()).await {
            Ok(is_unfenced) => return is_unfenced,
            Err(_) if broker.epoch().is_none() => {
                let servers =
                    bootstrap.iter().map(Address::to_string).collect::<Vec<_>>().join(", ");
                tracing::warn!("{name} waits to register at the controllers {servers}");
            }
            Err(_) => tracing::info!("{name} waits for the metadata and its storage"),
        }
    }
}

/// The error of a broker that has stopped before it was unfenced.
pub(crate) async fn failed_start(broker: RunningBroker) -> StartError {
    match broker.shutdown().await {
        Err(error) => error.into(),
        Ok(()) => NodeError::other("the node has stopped before it was unfenced").into(),
    }
}

impl BrokerSpec {
    /// Starts the broker. Returns when its storage has recovered and the controller has unfenced
    /// it. The connections of clients use the current tokio runtime; connections to controllers run
    /// on a thread of their own.
    ///
    /// The call waits for controllers without a time limit, and logs why. Dropping the future stops
    /// the broker, so you can use `tokio::time::timeout`. After a crash, the call also waits until
    /// the session of the previous process has expired (`broker.session.timeout.ms` of the
    /// controllers). Kafka's controllers require that wait after a controlled shutdown too.
    ///
    /// # Errors
    /// If there is no storage, if a directory belongs to another node or is in use, if the
    /// broker is [open to the network](Self::with_open_access), or if it stops before it is
    /// unfenced, for example because all its directories have failed.
    pub async fn start(self) -> Result<RunningBroker, StartError> {
        self.start_boxed().await
    }

    pub(crate) fn check_tuning(&mut self) -> Result<(), StartError> {
        check_tuning(self.node, &mut self.raft, &mut self.snapshots, &mut self.limits)?;
        check_timeouts([
            ("the heartbeat interval", Some(&mut self.heartbeat_interval)),
            ("max_replica_lag_time", Some(&mut self.max_replica_lag_time)),
        ])
    }

    fn start_boxed(mut self) -> BoxFuture<'static, Result<RunningBroker, StartError>> {
        Box::pin(async move {
            self.check_tuning()?;
            self.check_controller_of_file()?;
            self.take_cluster_id_of_controller()?;
            if self.is_from_addresses && self.controller.is_none() {
                self.cluster_id = self.find_cluster_id().await?;
            }

            let name = self.log_name();
            let bootstrap = self.bootstrap_servers.clone();
            let publisher = self.metadata_publisher.take();
            let tokio = Handle::current();
            let broker = run_blocking(move || self.start_threads(&tokio)).await??;

            if !wait_until_started(&broker, &name, &bootstrap).await {
                return Err(failed_start(broker).await);
            }

            // Earlier images replay the log, and may lack topics that exist by now.
            if let Some(publisher) = publisher {
                publisher_thread::start(broker.handle().0, publisher)?;
            }
            Ok(broker)
        })
    }

    fn check_controller_of_file(&self) -> Result<(), StartError> {
        let is_kept = self.controller.as_ref().is_some_and(|spec| spec.is_from_combined_file);
        if self.is_from_combined_file && !is_kept {
            return Err(StartError::invalid_config(
                "the controller of the properties file was replaced, and its settings are lost; \
                 edit it with BrokerSpec::controller_mut instead",
            ));
        }
        Ok(())
    }

    /// A combined node must not ask the controllers for the cluster's id, because its own has not
    /// started yet.
    fn take_cluster_id_of_controller(&mut self) -> Result<(), StartError> {
        let Some(controller) = &self.controller else {
            return Ok(());
        };
        if controller.cluster_id.is_empty() {
            return Err(StartError::invalid_config(
                "the controller of BrokerSpec::with_controller needs a cluster id and a formatted directory; start \
                 one with an empty directory with ControllerSpec::start, and give the broker a directory of its own",
            ));
        }

        if self.cluster_id.is_empty() {
            self.cluster_id.clone_from(&controller.cluster_id);
        }
        Ok(())
    }

    /// Applies the settings of an authorizer plugin, and shares the authorizer of a combined node.
    ///
    /// The controller checks the forwarded requests, and the broker all others. A role without an
    /// authorizer would therefore open a part of the APIs to every client.
    fn complete_authorizer(&mut self) -> Result<(), StartError> {
        let router = &mut self.router;
        if let Some(ControllerSpec { config: controller, plugin_settings, .. }) = &self.controller
            && router.authorizer.is_none()
            && router.authorizer_plugin.is_none()
        {
            router.authorizer.clone_from(&controller.authorizer);
            router.authorizer_plugin = controller.plugins.authorizer().cloned();
            self.plugin_settings.clone_from(plugin_settings);
        }
        if router.authorizer_plugin.is_some() {
            self.plugin_settings.apply(&mut router.authorizer)?;
        }

        if let Some(ControllerSpec { config: controller, .. }) = &mut self.controller
            && controller.plugins.authorizer().is_none()
        {
            controller.authorizer = controller.authorizer.take().or(router.authorizer.clone());
            if let Some(plugin) = router.authorizer_plugin.clone() {
                controller.plugins = controller.plugins.clone().with_authorizer(plugin);
            }
        }
        Ok(())
    }

    fn start_threads(mut self, tokio: &Handle) -> Result<RunningBroker, StartError> {
        let Some(storage) = self.storage.take() else {
            return Err(StartError::invalid_config(
                "the broker needs a storage; call BrokerSpec::with_storage, or use WorkerSpec for a node without replicas",
            ));
        };
        if let Some(controller) = &self.controller {
            self.metadata_log_dir.clone_from(&controller.metadata_log_dir);
        }
        for directory in &self.log_dirs {
            // A directory that cannot be used is reported below.
            let _ = shrink_ballast(&OsVfs, directory);
        }
        let mut checked = self.check_and_complete()?;
        let listeners = Listeners::new(&mut self.listeners, tokio)?;
        let name = self.thread_name();
        let socket_thread = SocketThread::start(&name)?;
        let limits = self.limits.clone();
        let runtime = RuntimeConfig { tokio: &socket_thread.tokio, clock: self.clock, limits };

        // The log locks its own directory. The storage shares that lock, because it may outlive the
        // log.
        let mut locks = checked.lock(&self.metadata_log_dir)?;
        let (controller, controller_lock) = self.start_controller(&runtime)?.unzip();
        let opened = match controller {
            Some(_) => self.open_log_in_memory()?,
            None => self.open_log()?,
        };
        locks.push(controller_lock.unwrap_or_else(|| opened.log.directory_lock()));
        let CheckedDirectories { online: directories, offline, .. } = checked;
        let paths: Vec<PathBuf> = directories.iter().map(|(_, path)| path.clone()).collect();

        let min_insync_replicas = self.min_insync_replicas()?;
        let (previous_epoch, closed_replicas) = read_clean_shutdown(&OsVfs, &self.log_dirs).unzip();
        let mut storage_config = ReplicaStorageConfig::new(directories);
        storage_config.max_replica_lag_time = self.max_replica_lag_time;
        storage_config.min_insync_replicas = min_insync_replicas;
        storage_config.has_offline_directory = !offline.is_empty();
        #[cfg(feature = "store")]
        if let Some(has_states) = self.store_has_states {
            quorate_store::StoreStorage::configure(&mut storage_config, has_states);
        }
        let mut rng = os_seeded_rng();
        let now = self.clock.now();
        let mut config = self.node_config(opened.local, previous_epoch, &mut rng);
        config.lifecycle.closed_replicas = closed_replicas.unwrap_or_default();
        config.lifecycle.has_own_controller = controller.is_some();
        let mut node = BrokerNode::new(config, storage_config, opened.state, rng, now)
            .map_err(|error| StartError::from_raft_error(&self.metadata_log_dir, error))?;

        // Without this file, the broker only keeps the replicas of a topic that it cannot explain.
        let topics_file =
            self.metadata_log_dir.join(METADATA_PARTITION_DIR).join(KNOWN_TOPICS_FILE);
        node.restore_known_topics(&std::fs::read(&topics_file).unwrap_or_default());

        let (messages, receiver) = message_channel();
        let files = StorageFiles { directories: paths, topics_file };
        let (jobs, storage) =
            StorageThread::start(&name, storage, files, locks, messages.clone(), tokio.clone())?;
        self.start_event_loop(NodeParts {
            node,
            log: opened.log,
            listeners,
            socket_thread,
            channel: (messages, receiver),
            user_code: UserCode::Storage(jobs),
            storage_thread: Some(storage),
            controller,
        })
    }

    /// What the node calls itself in its log.
    pub(crate) fn log_name(&self) -> String {
        let role = if self.is_worker { "worker" } else { "broker" };
        format!("{role} {}", self.node)
    }

    pub(crate) fn thread_name(&self) -> String {
        self.log_name().replace(' ', "-")
    }

    pub(crate) fn start_event_loop(self, parts: NodeParts) -> Result<RunningBroker, StartError> {
        let NodeParts { mut node, socket_thread, channel: (messages, receiver), .. } = parts;
        self.set_security(&mut node);
        node.set_waker(messages.waker());

        let (publisher, published) = LatestMetadata::channel();
        let shared =
            Arc::new(SharedBroker::new(&self, &node, parts.listeners, messages, published));
        let node = HostedNode::new(node, shared.clone(), parts.user_code, publisher);

        let name = self.thread_name();
        let log_name = self.log_name();
        let mut runtime =
            RuntimeConfig { tokio: &socket_thread.tokio, clock: self.clock, limits: self.limits };
        // This node accepts no connections, so their memory limit would only halve the size of its
        // frames. The response to a forwarded request can be several times as large as the request.
        runtime.limits.max_memory_bytes = runtime.limits.max_frame_bytes.saturating_mul(2);
        let worker = DiskWorker::for_observer(parts.log);
        let sockets =
            Sockets { listeners: Vec::new(), outbound_tls: self.client_security.tls().cloned() };
        let on_event = self.event_handler.before(log_broker_events(log_name));
        let node = NodeHandle::start_with_messages(
            &name, node, worker, sockets, &runtime, on_event, receiver,
        )?;
        let controller = parts.controller;
        let storage = parts.storage_thread;
        Ok(RunningBroker::new(
            shared,
            BrokerThreads {
                node,
                controller,
                storage,
                _sockets: socket_thread,
                _attached: Vec::new(),
            },
        ))
    }

    /// Checks the listeners and their authorizer, and fills in the ports that the system has
    /// chosen.
    pub(crate) fn complete_listeners(&mut self) -> Result<(), StartError> {
        self.complete_authorizer()?;
        self.has_open_access |= self.controller.as_ref().is_some_and(|spec| spec.has_open_access);

        let mut names = BTreeSet::new();
        for listener in &mut self.listeners {
            let endpoint = &mut listener.spec.endpoint;
            if !names.insert(endpoint.name.clone()) {
                return Err(StartError::invalid_config(format!(
                    "two listeners are named {}",
                    endpoint.name
                )));
            }
            if let Some(socket) = &listener.socket {
                let bound = listener.bound_address.insert(socket.local_addr()?);
                if endpoint.port == 0 {
                    endpoint.port = bound.port();
                }
            }

            // The settings of a formatted broker have Kafka's rules for this.
            let address = Address::from(&*endpoint).to_string();
            if self.is_from_addresses && Address::is_wildcard(&address) {
                return Err(StartError::invalid_config(format!(
                    "the listener {} advertises the wildcard {address}; use the host and the port at which \
                     clients reach this node",
                    endpoint.name
                )));
            }
        }
        self.access_refusal().map_or(Ok(()), |refusal| Err(StartError::invalid_config(refusal)))
    }

    /// Why the broker must not start, if a listener admits strangers without the consent to that.
    fn access_refusal(&self) -> Option<String> {
        if self.has_open_access {
            return None;
        }

        let mut guard = AccessGuard::for_broker(self.router.authorizer.as_ref())?;
        for listener in &self.listeners {
            if let Some(address) = listener.address_beyond_loopback() {
                let ListenerSpec { endpoint, security } = &listener.spec;
                guard.add_listener(&endpoint.name, address, security.has_authentication());
            }
        }
        guard.refusal()
    }

    /// Completes the listeners, and checks the directories.
    fn check_and_complete(&mut self) -> Result<CheckedDirectories, StartError> {
        self.complete_listeners()?;
        self.check_labels()?;

        if self.bootstrap_servers.is_empty()
            && self.static_voters.is_none()
            && self.controller.is_none()
        {
            return Err(StartError::invalid_config("the broker needs the address of a controller"));
        }

        let metadata = &self.metadata_log_dir;
        let all = &self.log_dirs;
        let mut checked = check_log_directories(self.node, &self.cluster_id, metadata, all)?;
        if !checked.without_id.is_empty() {
            checked.check_ids_can_be_added(self.node, metadata)?;
            for path in &checked.without_id {
                LogDirectory::add_id(&OsVfs, path, &self.cluster_id, self.node)?;
            }
            checked = check_log_directories(self.node, &self.cluster_id, metadata, all)?;
        }

        for error in &checked.offline {
            tracing::error!("broker {}: a directory stays offline: {error}", self.node);
        }
        if checked.online.is_empty() {
            return Err(match checked.offline.into_iter().next() {
                Some(error) => error.into(),
                None => StartError::invalid_config("the broker needs a directory for its replicas"),
            });
        }
        Ok(checked)
    }

    fn min_insync_replicas(&self) -> Result<usize, StartError> {
        let value = self.topic_defaults.get("min.insync.replicas").map_or("1", String::as_str);
        parse_min_isr(value).ok_or_else(|| {
            StartError::invalid_config(format!(
                "min.insync.replicas={value}: must be a whole number from 1"
            ))
        })
    }

    /// Starts the controller of this process, if there is one, and lets the broker find it.
    fn start_controller(
        &mut self,
        runtime: &RuntimeConfig<'_>,
    ) -> Result<Option<(RunningController, DirectoryLock)>, StartError> {
        let Some(mut spec) = self.controller.take() else {
            return Ok(None);
        };
        spec.start_mode = None;

        // The log in memory starts without voters, so static ones become bootstrap servers.
        let voters = self.static_voters.take().unwrap_or_default();
        let of_voters = voters.ids().filter_map(|id| voters.get(id)?.endpoints.first());
        let own = spec
            .listeners
            .iter()
            .map(|listener| &listener.endpoint)
            .filter(|endpoint| endpoint.name == self.controller_listener);
        for endpoint in own.chain(of_voters) {
            let address = Address::new(endpoint.host.clone(), endpoint.port);
            if !self.bootstrap_servers.contains(&address) {
                self.bootstrap_servers.push(address);
            }
        }

        spec.start_threads(runtime.tokio, runtime.clock).map(Some)
    }

    fn open_log(&self) -> Result<OpenedLog, StartError> {
        let path = &self.metadata_log_dir;
        let vfs = Arc::new(OverflowVfs::new(Arc::new(OsVfs), path));
        let files = LogDirectory::open(vfs, path, &self.cluster_id, self.node, self.log.clone())?;
        let state = initial_raft_state(&files.recovered_state, self.static_voters.clone(), false)?;

        // A recovered quorum learns from the directory id that this log can be a source.
        let id = if self.is_from_addresses { ANONYMOUS_REPLICA_ID } else { self.node };
        Ok(OpenedLog { log: files.log, state, local: ReplicaKey::new(id, Some(files.id)) })
    }

    pub(crate) fn open_log_in_memory(&mut self) -> Result<OpenedLog, StartError> {
        let (log, recovered, snapshots) = open_memory_log()?;
        self.snapshots = snapshots;
        let state = initial_raft_state(&recovered, None, false)?;

        // With the id of the controller, the leader would count the broker's fetches as that
        // voter's acknowledgements, although nothing is on its disk.
        Ok(OpenedLog { log, state, local: ReplicaKey::new(ANONYMOUS_REPLICA_ID, None) })
    }

    pub(crate) fn node_config(
        &self,
        local: ReplicaKey,
        previous_broker_epoch: Option<BrokerEpoch>,
        rng: &mut Rng,
    ) -> BrokerNodeConfig {
        let listeners = self.listeners.iter().map(|listener| RegisteredListener {
            name: listener.spec.endpoint.name.clone(),
            host: listener.spec.endpoint.host.clone(),
            port: listener.spec.endpoint.port,
            security_protocol: listener.spec.security.security_protocol(),
        });
        // The broker registers the directories of its storage.
        let mut lifecycle = LifecycleConfig::new(
            self.node,
            &self.cluster_id,
            IncarnationId(rng.uuid()),
            Vec::new(),
        );
        lifecycle.listeners = listeners.collect();
        lifecycle.program_levels = self.program_levels;
        lifecycle.address = self.address.clone();
        lifecycle.rack = self.rack.clone();
        lifecycle.labels = self.labels.clone();
        lifecycle.weight = self.weight;
        lifecycle.previous_broker_epoch = previous_broker_epoch;
        lifecycle.registration_timeout = REGISTRATION_TIMEOUT;
        lifecycle.heartbeat_interval = self.heartbeat_interval;
        lifecycle.directory_failure_timeout = self.directory_failure_timeout;
        lifecycle.controlled_shutdown_timeout = self.shutdown_timeout;

        let mut raft = self.raft.clone();
        raft.local = local;
        raft.is_controller = false;
        BrokerNodeConfig {
            quorum: QuorumConfig {
                raft,
                cluster_id: self.cluster_id.clone(),
                listener: self.controller_listener.clone(),
                bootstrap_servers: self.bootstrap_servers.clone(),
                batch_cache_bytes: BATCH_CACHE_BYTES,
                snapshots: self.snapshots.clone(),
            },
            lifecycle,
            cache: self.metadata_cache.clone(),
            static_configs: self.topic_defaults.clone(),
        }
    }

    fn set_security(&self, node: &mut BrokerNode) {
        let mut router = self.router.clone();
        describe_login_limit(&mut router.described_settings, &self.limits);
        let sasl = self.listeners.iter().filter_map(|listener| {
            Some((listener.spec.endpoint.name.clone(), listener.spec.security.sasl.clone()?))
        });
        router.sasl_listeners = sasl.collect();
        node.set_router_config(router);

        if let Some(credentials) = self.client_security.credentials().cloned() {
            node.set_credentials(credentials, Nonces::new(os_random_bytes()));
        }
    }
}
