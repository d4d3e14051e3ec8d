//! Starts controllers.
//!
//! 1. Open the listeners, so that a port in use is reported before a file changes.
//! 2. Open the directory. An empty one is formatted, unless the controller has no [`StartMode`].
//! 3. Start the event loop. Without a cluster, it runs the discovery before the controller.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use quorate_controller::__private::{LogReader, with_log_reader};
use quorate_controller::{ControllerConfig, QuorumController};
use quorate_engine::EngineConfig;
use quorate_kafka_node::controller::{
    AccessGuard, ControllerNode, ControllerNodeConfig, ControllerRegistrationConfig,
    ListenerConfig, SecurityConfig, VoterHistory,
};
use quorate_kafka_node::startup;
use quorate_metadata::MetadataVersion;
use quorate_metadata::directory::StoredMetadata;
use quorate_node::bootstrap::{
    BootstrapNode, ClusterBootstrap, Discovery, DiscoveryNode, Handover, MemberConfig, NodeStatus,
    StartMode,
};
use quorate_node::disk::DiskWorker;
use quorate_node::io::{Address, Now};
use quorate_node::quorum::{QuorumConfig, read_disk_replacement};
use quorate_node::startup::{conflicting_directory_id, initial_raft_state};
use quorate_protocol::messages::api_versions::ApiVersion;
use quorate_protocol::messages::controller_registration::Listener;
use quorate_protocol::messages::{ApiKey, ApiVersionsResponse};
use quorate_raft::{Config, DiskReplacement, PersistentState, PersistentStateError};
use quorate_runtime::{
    BATCH_CACHE_BYTES, BootstrapDirectory, Clock, DirectoryError, ListenerSocket,
    LoadedCertificates, LogDirectory, RuntimeConfig, SocketOptions, Sockets, StartError,
    bind_listener, os_random_bytes, os_seeded_rng,
};
use quorate_sasl::Nonces;
use quorate_types::{ControlRecord, IncarnationId, NodeId, Offset, ReplicaKey};
use tokio::runtime::Handle;

use super::dynamic_quotas::DynamicQuotas;
use super::event_log::start_event_log;
use super::log_reader::log_reader;
use super::{ControllerSpec, ListenerSpec, NODE_KIND};
use crate::box_future::BoxFuture;
use crate::nodes::format::default_features;
use crate::nodes::log_directories::DirectoryLock;
use crate::nodes::tuning::{check_quotas, check_tuning};
use crate::nodes::{RunningController, describe_login_limit, run_blocking};

impl ControllerSpec {
    /// Opens the listeners and the directory, and starts the controller on the current tokio
    /// runtime. The call returns without waiting for the other controllers; the first metadata of
    /// [`RunningController::watch`] shows that there is a cluster.
    ///
    /// | The directory | The other controllers | The controller |
    /// |---|---|---|
    /// | is empty | are all empty | waits for a permission to bootstrap, unless all are on loopback |
    /// | is empty | have a cluster | joins it, and becomes a voter when it has the log |
    /// | is empty | do not all respond | waits without a time limit, and logs for whom |
    /// | belongs to a cluster, or was written by `quorate recover` | | continues in that cluster |
    ///
    /// [`with_start_mode`](Self::with_start_mode) changes the rows for an empty directory, and a
    /// [formatted](Self::formatted) controller refuses an empty directory.
    ///
    /// The controllers ask each other on the first listener, with its TLS and its login. Under SASL
    /// they need PLAIN, and with an authorizer they must be super users: a new cluster has neither
    /// SCRAM users nor ACLs.
    ///
    /// # Errors
    /// If the controller's files, sockets or threads cannot be used, or the directory does not fit
    /// ([`DirectoryError`]). Also if it needs [open access](Self::with_open_access) and lacks it.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start(self) -> Result<RunningController, StartError> {
        self.start_boxed().await
    }

    fn start_boxed(self) -> BoxFuture<'static, Result<RunningController, StartError>> {
        Box::pin(async move {
            let tokio = Handle::current();
            let start = move || self.start_threads(&tokio, Clock::new());
            let (controller, _) = run_blocking(start).await??;
            Ok(controller)
        })
    }

    /// Starts the controller, and also returns the lock of its directory.
    pub(crate) fn start_threads(
        mut self,
        tokio: &Handle,
        clock: Clock,
    ) -> Result<(RunningController, DirectoryLock), StartError> {
        check_tuning(self.node, &mut self.raft, &mut self.snapshots, &mut self.limits)?;
        check_quotas(&self.limits.quotas)?;
        self.config.validate().map_err(StartError::invalid_config)?;

        // A new value would silently drop the file's protections, such as its authorizer.
        if self.is_from_settings && self.config.described_settings.is_empty() {
            return Err(StartError::invalid_config(
                "ControllerSpec::config has lost the settings of the properties file; \
                 change single fields of that value instead of replacing it",
            ));
        }
        if self.config.bootstrap_records.is_some() {
            return Err(StartError::invalid_config(
                "leave ControllerConfig::bootstrap_records unset: this node reads bootstrap.checkpoint",
            ));
        }

        let sockets = self.open_listeners()?;
        self.warn_of_other_voter_port(&sockets);
        for warning in self.open_access_warnings(&sockets) {
            tracing::warn!("{warning}");
        }
        self.start_on_sockets(sockets, tokio, clock)
    }

    /// The same with the sockets of the listeners, or without any.
    pub(crate) fn start_on_sockets(
        mut self,
        sockets: Sockets,
        tokio: &Handle,
        clock: Clock,
    ) -> Result<(RunningController, DirectoryLock), StartError> {
        if self.config.plugins.authorizer().is_some() {
            self.plugin_settings.apply(&mut self.config.authorizer)?;
        }

        if let Some(refusal) = self.access_refusal(&sockets) {
            return Err(StartError::invalid_config(refusal));
        }

        let cluster_id = Arc::new(OnceLock::new());
        let (on_event, event_writer) = start_event_log(self.node, clock)?;
        let on_event = std::mem::take(&mut self.event_handler).before(on_event);
        #[cfg(feature = "http")]
        let (http, on_event) =
            crate::nodes::http::ControllerHttp::prepare(&self, cluster_id.clone(), on_event);

        let (files, discovery) = self.open_directory(clock.now())?;
        let status = discovery.as_ref().map(Discovery::status);
        let parts = self.member_parts(&files, status, &sockets, cluster_id.clone())?;
        let node = match discovery {
            Some(discovery) => {
                BootstrapNode::new(parts, self.discovery_node(discovery), clock.now())
            }
            None => parts
                .into_controller(Handover::default(), clock.now())
                .map(BootstrapNode::from_member),
        };
        let path = &self.metadata_log_dir;
        let node = node.map_err(|error| StartError::from_raft_error(path, error))?;

        if node.member().is_none() {
            let path = path.display();
            tracing::info!(
                "{path} is empty; asking the other controllers whether the cluster exists"
            );
            #[cfg(feature = "http")]
            crate::nodes::http::report_discovery(&self);
        }

        let peers: Vec<_> = self.peers()?.values().map(Address::to_string).collect();
        let own_address = Address::from(&self.first_listener()?.endpoint).to_string();
        let lock = files.log.directory_lock();
        let worker = DiskWorker::new(files.log);
        let runtime = RuntimeConfig { tokio, clock, limits: self.limits.clone() };
        let mut running =
            RunningController::start(self.node, node, worker, sockets, &runtime, on_event)?;
        running.cluster_id = cluster_id;
        running.peers = (peers.join(","), self.client_security.clone());
        running.advertised_address = own_address;
        running.event_writer = Some(event_writer);

        tokio.spawn(DynamicQuotas::new(&self).run(running.watch(), running.handle.quota_setter()));
        #[cfg(feature = "tls")]
        if let Some(watcher) = self.store_watcher {
            running.stores = Some(watcher.start(clock)?);
        }
        #[cfg(feature = "http")]
        if let Some(http) = http {
            running.http = Some(http.serve(&running));
        }
        Ok((running, lock))
    }

    /// Warns if the other voters look for this controller at another port than it has bound.
    ///
    /// The mistake can stay hidden until the next failover, because a follower opens its own
    /// connections. It is no error, because a proxy or a container may forward the port.
    fn warn_of_other_voter_port(&self, sockets: &Sockets) {
        let voter = self.static_voters.as_ref().and_then(|voters| voters.get(self.node));
        if let Some(listed) = voter.and_then(|voter| voter.endpoints.first())
            && let Some(listener) = sockets.listeners.first()
            && let Ok(bound) = listener.socket.local_addr()
            && ![0, bound.port()].contains(&listed.port)
        {
            tracing::warn!(
                "this controller listens on port {}, but controller.quorum.voters lists it with \
                 port {}; unless that port is forwarded, correct `listeners` or that entry",
                bound.port(),
                listed.port
            );
        }
    }

    /// The warnings about settings that admit everybody, which their author may not know.
    fn open_access_warnings(&self, sockets: &Sockets) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(topic) = self.config.plugins.manager_acl_topic()
            && !self.config.has_authorizer()
        {
            warnings.push(format!(
                "the ACLs of the topic {topic} do not protect the manager, because this controller \
                 has no authorizer; every client may call the manager until you set \
                 ControllerConfig::authorizer"
            ));
        }

        let open: Vec<_> = (self.listeners_beyond_loopback(sockets))
            .filter(|(listener, _)| !listener.security.has_authentication())
            .map(|(listener, address)| format!("{} at {address}", listener.endpoint.name))
            .collect();
        if !open.is_empty() && !self.has_open_access {
            warnings.push(format!(
                "this controller accepts clients without authentication on {}; use an authorizer \
                 with SASL or client certificates, or let only trusted machines reach the port",
                open.join(" and ")
            ));
        }
        warnings
    }

    /// Why the controller must not start, as far as that is known before it has caught up.
    fn access_refusal(&self, sockets: &Sockets) -> Option<String> {
        let guard = self.access_guard(sockets)?;
        guard.refusal().or_else(|| {
            // An error of this read is reported when the directory is opened.
            let stored = StoredMetadata::read(&*self.vfs, &self.metadata_log_dir).ok()?;

            // Another voter may know that a broker on this disk is gone.
            let voters = stored.voters.as_ref().or(self.static_voters.as_ref())?;
            voters.ids().eq([self.node]).then(|| guard.refusal_in(&stored.image))?
        })
    }

    /// `None` if the controller admits no strangers, or has the operator's consent to that.
    fn access_guard(&self, sockets: &Sockets) -> Option<AccessGuard> {
        if self.has_open_access {
            return None;
        }

        let mut guard = AccessGuard::for_controller(self.config.authorizer.as_ref())?;
        for (ListenerSpec { endpoint, security }, address) in
            self.listeners_beyond_loopback(sockets)
        {
            guard.add_listener(&endpoint.name, address, security.has_authentication());
        }
        Some(guard)
    }

    /// A socket whose address is unknown counts too.
    fn listeners_beyond_loopback(
        &self,
        sockets: &Sockets,
    ) -> impl Iterator<Item = (&ListenerSpec, SocketAddr)> {
        let unknown = SocketAddr::from(([0; 4], 0));
        let addresses =
            sockets.listeners.iter().map(move |bound| bound.socket.local_addr().unwrap_or(unknown));
        let listeners = self.listeners.iter().zip(addresses);
        listeners.filter(|(_, address)| !address.ip().to_canonical().is_loopback())
    }

    /// Binds the listeners that have no socket, and fills in the ports that the system has chosen.
    fn open_listeners(&mut self) -> Result<Sockets, StartError> {
        if self.sockets.len() > self.listeners.len() {
            return Err(StartError::invalid_config(
                "the controller has more sockets than listeners",
            ));
        }

        let mut bound = std::mem::take(&mut self.sockets).into_iter();
        let mut listeners = Vec::new();
        for ListenerSpec { endpoint, security } in &mut self.listeners {
            let address = Address::from(&*endpoint);
            let socket = match bound.next() {
                Some(socket) => socket,
                None => bind_listener(&address, SocketOptions::default())
                    .map_err(|error| StartError::Listen { address, error })?,
            };
            if endpoint.port == 0 {
                endpoint.port = socket.local_addr()?.port();
            }

            let name = endpoint.name.clone();
            let tls = security.tls.clone();
            listeners.push(ListenerSocket {
                name,
                socket,
                tls,
                requires_sasl: security.sasl.is_some(),
            });
        }
        Ok(Sockets { listeners, outbound_tls: self.client_security.tls().cloned() })
    }

    /// Opens the directory. A controller without a start mode has no discovery.
    fn open_directory(&self, now: Now) -> Result<(LogDirectory, Option<Discovery>), StartError> {
        let vfs = self.vfs.clone();
        let path = &self.metadata_log_dir;
        let log = self.log.clone();
        let peers = self.peers()?;
        let Some(mode) = self.start_mode else {
            return Ok((LogDirectory::open(vfs, path, &self.cluster_id, self.node, log)?, None));
        };

        let directory = BootstrapDirectory {
            vfs,
            path,
            node: self.node,
            kind: NODE_KIND,
            cluster_id: self.cluster_id(),
            peers,
            mode,
            bootstrap_setting: self.bootstrap_setting,
            features: default_features(),
        };
        let (files, discovery) =
            directory.open(log, |_| Ok(os_seeded_rng().uuid().to_string()), now)?;
        Ok((files, Some(discovery)))
    }

    /// The listener to which the other controllers connect.
    fn first_listener(&self) -> Result<&ListenerSpec, StartError> {
        let first = self.listeners.first();
        first.ok_or_else(|| StartError::invalid_config("a controller needs a listener"))
    }

    /// The controllers that bootstrap the cluster if all are empty.
    fn peers(&self) -> Result<BTreeMap<NodeId, Address>, StartError> {
        let own = (self.node, Address::from(&self.first_listener()?.endpoint));
        if self.is_from_addresses {
            return Ok((1..).map(NodeId).zip(self.bootstrap_servers.iter().cloned()).collect());
        }

        // Bootstrap servers have no ids, so without voters this controller knows only itself.
        let voters = self.static_voters.iter().flat_map(|voters| voters.iter());
        let voters =
            voters.filter_map(|(id, voter)| Some((id, Address::from(voter.endpoints.first()?))));
        Ok([own].into_iter().chain(voters).collect())
    }

    /// A node for the discovery, with the logins of this controller.
    fn discovery_node(&self, discovery: Discovery) -> DiscoveryNode {
        let mut node = DiscoveryNode::new(discovery, all_api_versions(), self.raft.retry_backoff);
        let mut nonces = Nonces::new(os_random_bytes());
        if let Some(sasl) =
            self.listeners.first().and_then(|listener| listener.security.sasl.clone())
        {
            node.require_login(sasl, nonces.fork());
        }
        if let Some(credentials) = self.client_security.credentials().cloned() {
            node.set_credentials(credentials, nonces);
        }
        node
    }

    /// Reads all that the controller needs from its directory, because the event loop reads no
    /// files.
    fn member_parts(
        &self,
        files: &LogDirectory,
        status: Option<&NodeStatus>,
        sockets: &Sockets,
        cluster_id: Arc<OnceLock<String>>,
    ) -> Result<ControllerParts, StartError> {
        let path = &self.metadata_log_dir;
        let mut settings = self.config.clone();
        describe_login_limit(&mut settings.described_settings, &self.limits);
        let invalid = |error| StartError::BootstrapRecords(Box::new(error));
        match startup::bootstrap_records(&*files.vfs, path).map_err(invalid)? {
            Some(records) => {
                startup::check_bootstrap_records(path, &files.recovered_state, &records)
                    .map_err(invalid)?;
                settings.bootstrap_records = Some(records);
            }
            None if files.recovered_state.end == Offset::ZERO => tracing::warn!(
                "{}/bootstrap.checkpoint is missing: if this controller starts the cluster, it starts with the \
                 features of {} and without the credentials given to format",
                path.display(),
                MetadataVersion::DEFAULT
            ),
            None => {}
        }
        settings.bootstrap_records.get_or_insert_with(startup::default_bootstrap_records);
        startup::add_safe_defaults(&mut settings);

        let mut state =
            initial_raft_state(&files.recovered_state, self.static_voters.clone(), true)?;
        if let Some(status) = status {
            self.choose_static_voters(status, &mut state)?;
        }

        Ok(ControllerParts {
            voter_history: VoterHistory::read(&*files.vfs, path, &state)?,
            quorum: QuorumConfig {
                raft: self.raft_config(files),
                cluster_id: self.cluster_id.clone(),
                listener: self.first_listener()?.endpoint.name.clone(),
                bootstrap_servers: self.bootstrap_servers.clone(),
                batch_cache_bytes: BATCH_CACHE_BYTES,
                snapshots: self.snapshots.clone(),
            },
            settings,
            listeners: self.listeners.iter().map(registration_listener).collect(),
            security: SecurityConfig {
                listeners: self.listeners.iter().map(sasl_listener).collect(),
                outbound_credentials: self.client_security.credentials().cloned(),
                nonce_key: os_random_bytes(),
            },
            state,
            certificates: sockets.certificates(),
            log_reader: log_reader(&self.client_security, self.broker_security.clone()),
            access_guard: self.access_guard(sockets),
            can_be_joined: self.can_be_joined(),
            cluster_id,
        })
    }

    /// Whether controllers with an empty directory are told about the cluster.
    fn can_be_joined(&self) -> bool {
        self.start_mode.is_some_and(|mode| mode != StartMode::Standalone)
    }

    fn raft_config(&self, files: &LogDirectory) -> Config {
        // A stock node terminates on a fetch response that does not fit into one of its segments.
        let segment_bytes = u32::try_from(self.log.segment_bytes).unwrap_or(u32::MAX);
        let mut raft = self.raft.clone();
        raft.local = ReplicaKey::new(self.node, Some(files.id));
        raft.endpoints = self.listeners.iter().map(|listener| listener.endpoint.clone()).collect();
        raft.max_fetch_bytes = self.raft.max_fetch_bytes.min(segment_bytes);

        // Also without auto-join, a controller with a new disk takes the place of the voter with
        // its id.
        if self.can_be_joined() && !raft.auto_join {
            raft.disk_replacement = read_disk_replacement(&*self.vfs, &self.metadata_log_dir);
        }

        if let Some(known) = conflicting_directory_id(&files.recovered_state, raft.local)
            && raft.disk_replacement == DiskReplacement::Disabled
        {
            tracing::warn!(
                "the quorum knows controller {} by directory {known}, but this one is {}, which is not a \
                 voter; remove the old directory from the voters and add this one, or restore the old one",
                self.node,
                files.id
            );
        }
        raft
    }

    /// With a start mode the configured voters only name the peers, unless the log is that of an
    /// existing static quorum.
    fn choose_static_voters(
        &self,
        status: &NodeStatus,
        state: &mut PersistentState,
    ) -> Result<(), DirectoryError> {
        // A directory that bootstraps or joins belongs to a dynamic quorum, even if its log does
        // not show that yet.
        let path = &self.metadata_log_dir;
        let is_formatted = status.bootstrap().is_some_and(|bootstrap| {
            ClusterBootstrap::read(&*self.vfs, path, &bootstrap.cluster_id).is_err()
        });
        let has_voters =
            |(_, record): &(Offset, ControlRecord)| matches!(record, ControlRecord::Voters(_));
        if !is_formatted || state.log.control_records.iter().any(has_voters) {
            state.static_voters = None;
        }

        // A new static quorum and a new disk for a dynamic one are formatted alike. As static
        // voters, two such disks would elect a second leader; as observers, a new quorum would wait
        // for ever.
        if state.static_voters.is_some() && state.log.end == Offset::ZERO {
            return Err(DirectoryError::FormattedWithoutVoters { directory: path.clone() });
        }
        Ok(())
    }
}

/// A controller before it knows its cluster.
struct ControllerParts {
    quorum: QuorumConfig,
    settings: ControllerConfig,
    listeners: Vec<Listener>,
    security: SecurityConfig,
    state: PersistentState,
    voter_history: VoterHistory,
    certificates: LoadedCertificates,
    log_reader: LogReader,
    access_guard: Option<AccessGuard>,
    can_be_joined: bool,
    /// Tells other threads the cluster's id.
    cluster_id: Arc<OnceLock<String>>,
}

impl ControllerParts {
    fn into_controller(
        self,
        handover: Handover,
        now: Now,
    ) -> Result<ControllerNode, PersistentStateError> {
        self.cluster_id.get_or_init(|| self.quorum.cluster_id.clone());

        let clock = Clock::new();
        let start = clock.mono();
        let controller = QuorumController::new(&self.quorum.cluster_id, self.settings)
            .with_clock(move || clock.mono().since(start));
        let controller = with_log_reader(controller, self.log_reader);

        let mut rng = os_seeded_rng();
        let incarnation = IncarnationId(rng.uuid());
        let config = ControllerNodeConfig {
            quorum: self.quorum,
            controller,
            engine: EngineConfig::default(),
            registration: ControllerRegistrationConfig { incarnation, listeners: self.listeners },
            security: self.security,
        };
        let mut node = ControllerNode::after_discovery(config, self.state, rng, handover, now)?;
        node.set_voter_history(now, self.voter_history);
        node.set_certificates(move || self.certificates.status());
        if let Some(guard) = self.access_guard {
            node.set_access_guard(guard);
        }
        Ok(node)
    }
}

impl MemberConfig for ControllerParts {
    type Member = ControllerNode;

    fn into_member(
        mut self,
        bootstrap: &ClusterBootstrap,
        status: NodeStatus,
        handover: Handover,
        now: Now,
    ) -> Result<ControllerNode, PersistentStateError> {
        let listener = self.quorum.listener.clone();
        let can_be_joined = self.can_be_joined;
        self.quorum.cluster_id.clone_from(&bootstrap.cluster_id);
        bootstrap.add_initial_voters(status.key(), &listener, &mut self.state);

        let mut node = self.into_controller(handover, now)?;
        if can_be_joined {
            node.set_status(status, &listener);
        }
        Ok(node)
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

/// Lists every API that a controller may have. A client that missed its API would give up, but
/// after a closed connection it tries again.
fn all_api_versions() -> ApiVersionsResponse {
    // Clients recognize a broker by this API.
    let apis = ApiKey::ALL.iter().filter(|api| **api != ApiKey::Metadata).filter_map(|api| {
        let range = api.versions()?;
        Some(ApiVersion {
            api_key: api.code(),
            min_version: range.min,
            max_version: range.max,
            ..Default::default()
        })
    });
    ApiVersionsResponse { api_keys: apis.collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use quorate_controller::Plugins;
    use quorate_metadata::authorizer::AuthorizerConfig;
    use quorate_sasl::{Mechanism, MechanismConfig, SaslConfig};

    use super::*;
    use crate::ListenerSecurity;

    fn warnings(host: &str, change: impl FnOnce(&mut ControllerSpec)) -> Vec<String> {
        let mut spec = ControllerSpec::new(NodeId(1), "unused", "127.0.0.1:1").unwrap();
        spec.sockets = vec![std::net::TcpListener::bind((host, 0)).unwrap()];
        change(&mut spec);

        let sockets = spec.open_listeners().unwrap();
        spec.open_access_warnings(&sockets)
    }

    #[test]
    fn only_a_listener_beyond_loopback_without_authentication_is_reported() {
        assert_eq!(warnings("127.0.0.1", |_| {}), [""; 0]);

        let [warning] = &warnings("0.0.0.0", |_| {})[..] else { panic!("not one warning") };
        assert!(warning.contains("without authentication on CONTROLLER at 0.0.0.0:"), "{warning}");

        let sasl = SaslConfig::new([(Mechanism::Plain, MechanismConfig::default())]);
        let security = ListenerSecurity::default().with_sasl(sasl);
        assert_eq!(warnings("0.0.0.0", |spec| spec.listeners[0].security = security), [""; 0]);
    }

    #[test]
    fn the_acl_topic_of_a_manager_is_reported_without_an_authorizer() {
        for (authorizer, count) in [(None, 1), (Some(AuthorizerConfig::default()), 0)] {
            let found = warnings("127.0.0.1", |spec| {
                spec.config.plugins = Plugins::default().with_manager_acl_topic("quorate:manager");
                spec.config.authorizer = authorizer;
            });
            assert_eq!(found.len(), count, "{found:?}");
        }
    }
}
