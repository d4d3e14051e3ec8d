//! Controllers and brokers that start with empty directories, and know only the addresses of the controllers.
//!
//! `cluster.id` in a controller's `meta.properties` is [`NO_CLUSTER_ID`] until it has saved the founding of its
//! cluster. [`quorate_node::founding`] has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use quorate_metadata::authorizer::WORKER_RESOURCE_PREFIX;
use quorate_node::disk::DiskWorker;
use quorate_node::events::NodeEvent;
use quorate_node::founding::{DirectoryState, Discovery, DiscoveryNode, Founding, NodeStatus};
use quorate_node::io::Address;
use quorate_node::quorum::read_disk_replacement;
use quorate_protocol::messages::api_versions::ApiVersion;
use quorate_protocol::messages::{ApiKey, ApiVersionsResponse};
use quorate_runtime::{
    Clock, Limits, LogDirectory, NodeError, NodeHandle, RuntimeConfig, SocketOptions, StartError,
    bind_listener, os_random_bytes, os_seeded_rng,
};
use quorate_sasl::Nonces;
use quorate_storage::vfs::{OsVfs, Vfs};
use quorate_storage::{MetaProperties, RecoveredVote, StorageError};
use quorate_types::{DirectoryId, Endpoint, NodeId};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::running_node::log_events;
use super::{
    BrokerSpec, ControllerSpec, FormatOptions, ObserverError, ObserverSpec, OnEvent, RunningNode,
    run_blocking,
};

/// The cluster id of a directory that belongs to no cluster yet.
pub(crate) const NO_CLUSTER_ID: &str = "not-founded-yet";

/// The name in the status of every controller. That of a service's replica is another.
const STATUS_NAME: &str = "metadata controller";

/// A controller with an empty directory that founds or finds its cluster. Dropping it stops it as in a crash.
pub struct RunningDiscovery {
    node: NodeHandle,
    /// Nothing is ever sent: the sender is dropped with the node.
    ended: watch::Receiver<()>,
}

impl RunningDiscovery {
    /// Completes when the directory belongs to a cluster, or the discovery has failed.
    pub async fn ended(&mut self) {
        let _ = self.ended.changed().await;
    }

    /// Stops the discovery, and releases the directory. The listeners stay open.
    ///
    /// # Errors
    /// If it has failed.
    pub fn shutdown(self) -> Result<(), NodeError> {
        self.node.shutdown()
    }
}

impl ControllerSpec {
    /// One of the controllers at these addresses, for [`found_or_join`](Self::found_or_join). The addresses are
    /// `host:port`, separated by commas: the first is that of controller 1, the second that of controller 2, and so
    /// on. All controllers need the same list.
    ///
    /// # Errors
    /// If an address is invalid or repeated, or none is that of `node`.
    pub fn from_addresses(
        node: NodeId,
        directory: impl Into<PathBuf>,
        controllers: &str,
    ) -> Result<ControllerSpec, StartError> {
        let addresses = parse_addresses(controllers)?;
        let Some(Address { host, port }) = number_addresses(&addresses).remove(&node) else {
            let count = addresses.len();
            return Err(StartError::other(format!(
                "there is no controller {node}: the addresses {controllers} are those of controllers 1 to {count}"
            )));
        };

        let endpoint = Endpoint { name: "CONTROLLER".to_owned(), host, port };
        let mut spec = ControllerSpec::new(node, "", directory.into(), endpoint);
        spec.bootstrap_servers = addresses;
        // A controller that has lost its disk takes the place of its old directory among the voters.
        spec.raft.auto_join = true;
        Ok(spec)
    }

    /// Opens the listeners of a controller [from addresses](Self::from_addresses), and starts it on the current tokio
    /// runtime. Its directory needs no formatting. It logs its events with `tracing`.
    ///
    /// | The directory | The other controllers | The controller |
    /// |---|---|---|
    /// | is empty | are all empty | founds the cluster with them, which gets a random id |
    /// | is empty | have a cluster | joins it, and becomes a voter when it has the log |
    /// | is empty | do not all respond | waits without a time limit, and logs for whom |
    /// | belongs to a cluster, or was written by `quorate recover` | | starts at once |
    ///
    /// The controllers ask each other on the first listener, with its TLS and its login. Under SASL they need PLAIN,
    /// and with an authorizer they must be super users: a new cluster has neither SCRAM users nor ACLs.
    ///
    /// # Errors
    /// If its files, sockets or threads cannot be used, if the directory was formatted in another way, or if there is
    /// only one address: a single controller cannot tell a new cluster from a lost disk.
    pub async fn found_or_join(self) -> Result<RunningNode, StartError> {
        let (tokio, clock) = (Handle::current(), Clock::new());
        let (spec, on_thread) = (self.clone(), tokio.clone());
        let (sockets, mut discovery) = run_blocking(move || {
            let sockets = spec.bind_listeners()?;
            let runtime = RuntimeConfig { tokio: &on_thread, clock, limits: Limits::default() };
            let discovery = spec.start_discovery(&sockets, &runtime)?;
            Ok::<_, StartError>((sockets, discovery))
        })
        .await??;

        if let Some(discovery) = &mut discovery {
            discovery.ended().await;
        }
        run_blocking(move || {
            if let Some(discovery) = discovery {
                discovery.shutdown().map_err(StartError::other)?;
            }
            let runtime = RuntimeConfig { tokio: &tokio, clock, limits: Limits::default() };
            let (seed, on_event) =
                (os_seeded_rng().next_u64(), log_events("controller", self.node));
            self.start_member(sockets, &runtime, seed, on_event)
        })
        .await?
    }

    fn bind_listeners(&self) -> Result<Vec<TcpListener>, StartError> {
        let bind = |endpoint: &Endpoint| {
            let address = Address::from(endpoint);
            bind_listener(&address, SocketOptions::default())
                .map_err(|error| StartError::other(format!("cannot listen on {address}: {error}")))
        };
        self.listeners.iter().map(|listener| bind(&listener.endpoint)).collect()
    }

    /// The first step of [`found_or_join`](Self::found_or_join), for a caller with its own sockets and runtime: begins to
    /// found or find the cluster. Returns `None` if the directory belongs to one.
    ///
    /// If the spec has a [`cluster_id`](Self::cluster_id), only that cluster is founded or joined, and the founders are
    /// its [`static_voters`](Self::static_voters). The quorum is dynamic all the same.
    ///
    /// # Errors
    /// If the files or threads cannot be used, or if there are fewer than two founders.
    pub fn start_discovery(
        &self,
        sockets: &[TcpListener],
        runtime: &RuntimeConfig<'_>,
    ) -> Result<Option<RunningDiscovery>, StartError> {
        let (node, path) = (self.node, &self.metadata_log_dir);
        let cluster_id = read_cluster_id(&*self.vfs, path)?;
        if cluster_id.as_ref().is_some_and(|id| id != NO_CLUSTER_ID) {
            return Ok(None);
        }

        if self.founders().len() < 2 {
            return Err(StartError::other(
                "a cluster is founded by two or more controllers; format the directory of a single one with \
                 FormatOptions, and call ControllerSpec::start",
            ));
        }
        if cluster_id.is_none() {
            format_directory(&*self.vfs, path, NO_CLUSTER_ID, node, runtime.clock)?;
        }

        let files =
            LogDirectory::open(self.vfs.clone(), path, NO_CLUSTER_ID, node, self.log.clone())?;
        if files.recovered_state.vote != RecoveredVote::NeverVoted {
            return Err(StartError::other(format!(
                "{} has a log, but its meta.properties is older than that; restore the file, or empty the \
                 directory and let the controller join again",
                path.display()
            )));
        }

        #[cfg(feature = "http")]
        super::http::report_founding(self);

        let new_cluster_id = match self.configured_cluster_id() {
            Some(id) => id.to_owned(),
            None => os_seeded_rng().uuid().to_string(),
        };
        let discovery =
            Discovery::new(self.read_status()?, Some(new_cluster_id), runtime.clock.mono());
        let discovery = self.discovery_node(discovery);
        let (running, ended) = watch::channel(());
        let on_event = Box::new(move |event: NodeEvent| {
            let _held = &running;
            tracing::warn!("controller {node}: {event}");
        });

        // The sockets stay open after this node, so a peer that connects before the controller starts only waits.
        let sockets = sockets.iter().map(TcpListener::try_clone).collect::<Result<_, _>>()?;
        let (sockets, worker) = (self.runtime_sockets(sockets), DiskWorker::new(files.log));
        let name = format!("controller-{node}");
        let node = NodeHandle::start(&name, discovery, worker, sockets, runtime, on_event)?;
        Ok(Some(RunningDiscovery { node, ended }))
    }

    /// A node for the discovery, with the logins of this controller.
    fn discovery_node(&self, discovery: Discovery) -> DiscoveryNode {
        let mut node = DiscoveryNode::new(discovery, all_api_versions(), self.raft.retry_backoff);
        let mut nonces = Nonces::new(os_random_bytes());
        if let Some(sasl) = self.listeners.first().and_then(|it| it.security.sasl.clone()) {
            node.require_login(sasl, nonces.fork());
        }
        if let Some(credentials) = self.client_security.credentials.clone() {
            node.set_credentials(credentials, nonces);
        }
        node
    }

    /// The second step, after the [discovery](Self::start_discovery) has ended: starts the controller like
    /// [`start_with_listeners`](Self::start_with_listeners). It tells empty peers about its cluster.
    ///
    /// If a voter has its id and another directory, it takes the place of that voter. Otherwise it joins the voters only
    /// with auto-join.
    ///
    /// # Errors
    /// If its files, sockets or threads cannot be used, or the directory belongs to no cluster or to another one. Also if
    /// there are [`static_voters`](Self::static_voters), and the directory was formatted without voters and has no log.
    pub fn start_member(
        mut self,
        sockets: Vec<TcpListener>,
        runtime: &RuntimeConfig<'_>,
        seed: u64,
        on_event: OnEvent,
    ) -> Result<RunningNode, StartError> {
        let status = self.read_status()?;
        let Some(founding) = status.founding() else {
            return Err(StartError::other("the controller has stopped before it had a cluster"));
        };
        if self.configured_cluster_id().is_none() {
            self.cluster_id.clone_from(&founding.cluster_id);
        }

        // A directory that has founded or joined belongs to a dynamic quorum, even if its log does not show that yet.
        if Founding::read(&*self.vfs, &self.metadata_log_dir, &self.cluster_id).is_ok() {
            self.static_voters = None;
        }
        if !self.raft.auto_join {
            self.raft.disk_replacement = read_disk_replacement(&*self.vfs, &self.metadata_log_dir);
        }

        let (node, _) =
            self.start_and_share_lock(sockets, Some(status), runtime, seed, on_event)?;
        Ok(node)
    }

    fn read_status(&self) -> Result<NodeStatus, StartError> {
        let (vfs, path) = (&*self.vfs, &self.metadata_log_dir);

        // A killed process may have replaced `meta.properties` without a sync. Peers will rely on its content.
        let sync_error = |error| StorageError::Io { operation: "sync", path: path.clone(), error };
        vfs.sync_dir(path).map_err(sync_error)?;
        let properties = MetaProperties::read(vfs, path)?;
        let Some(directory) = properties.directory else {
            return Err(StartError::NoDirectoryId { path: path.display().to_string() });
        };

        let state = match properties.cluster_id.unwrap_or_default().as_str() {
            NO_CLUSTER_ID => DirectoryState::Empty,
            cluster_id => DirectoryState::Member(self.read_founding(cluster_id)?),
        };

        // Answers with another name do not count, so this controller takes no part in a cluster with another id.
        let name = match self.configured_cluster_id() {
            Some(id) => format!("{STATUS_NAME} of cluster {id}"),
            None => STATUS_NAME.to_owned(),
        };
        Ok(NodeStatus { name, node: self.node, directory, peers: self.founders(), state })
    }

    fn read_founding(&self, cluster_id: &str) -> Result<Founding, StartError> {
        match Founding::read(&*self.vfs, &self.metadata_log_dir, cluster_id) {
            Ok(founding) => Ok(founding),
            // Kafka or `format` has written the directory, and the id shows that it is the right one.
            Err(StorageError::Io { error, .. })
                if error.kind() == io::ErrorKind::NotFound && self.cluster_id == cluster_id =>
            {
                Ok(Founding { cluster_id: cluster_id.to_owned(), founders: BTreeMap::new() })
            }
            Err(error) => Err(StartError::other(format!(
                "{error}; this is not the directory of a controller that has founded or joined its \
                 cluster, or was recovered. Keep it: it may be a broker's, or need ControllerSpec::start. \
                 To join a running cluster, use another, empty directory"
            ))),
        }
    }

    /// A controller [from addresses](Self::from_addresses) has none.
    fn configured_cluster_id(&self) -> Option<&str> {
        Some(self.cluster_id.as_str()).filter(|id| !id.is_empty())
    }

    /// The controllers that found the cluster if all are empty.
    fn founders(&self) -> BTreeMap<NodeId, Address> {
        if self.configured_cluster_id().is_none() {
            return number_addresses(&self.bootstrap_servers);
        }

        // Bootstrap servers have no ids, so without voters this controller knows only itself.
        let own = self.listeners.first().map(|it| (self.node, Address::from(&it.endpoint)));
        let voters = self.static_voters.iter().flat_map(|voters| voters.iter());
        let voters =
            voters.filter_map(|(id, voter)| Some((id, Address::from(voter.endpoints.first()?))));
        own.into_iter().chain(voters).collect()
    }
}

impl BrokerSpec {
    /// A broker of the controllers at these addresses: `host:port`, separated by commas. If its directory is empty,
    /// [`start`](Self::start) asks a controller for the cluster's id, and formats the directory. If you set
    /// [`cluster_id`](Self::cluster_id), the broker starts only in that cluster.
    ///
    /// The broker may have the id of a controller. For that it fetches the metadata log without an id, so
    /// DescribeQuorum does not list it.
    ///
    /// # Errors
    /// If an address is invalid or repeated.
    pub fn from_addresses(
        node: NodeId,
        directory: impl Into<PathBuf>,
        controllers: &str,
    ) -> Result<BrokerSpec, StartError> {
        let mut spec = BrokerSpec::new(node, "", directory.into(), parse_addresses(controllers)?);
        spec.is_from_addresses = true;
        Ok(spec)
    }

    /// The configured cluster id, or else the one in the directory. Empty directories are formatted with that of the controllers.
    pub(super) fn find_cluster_id(
        &self,
    ) -> impl Future<Output = Result<String, StartError>> + Send + use<> {
        let observer = ObserverSpec {
            security: self.controller_security.clone(),
            ..ObserverSpec::new(self.bootstrap_servers.clone())
        };
        let (node, clock) = (self.node, self.clock);
        let configured = Some(self.cluster_id.clone()).filter(|id| !id.is_empty());
        let (log_dirs, metadata_dir) = (self.log_dirs.clone(), self.metadata_log_dir.clone());

        async move {
            let path = metadata_dir.clone();
            if let Some(cluster_id) = run_blocking(move || read_broker_cluster_id(&path)).await?? {
                return Ok(configured.unwrap_or(cluster_id));
            }

            let reported = observer.wait_for_cluster_id(&format!("broker {node}")).await;
            let cluster_id = choose_cluster_id(node, configured, reported)?;
            run_blocking(move || {
                // The directory of the metadata is the last, so an interrupted start is repeated.
                let others = log_dirs.iter().filter(|path| **path != metadata_dir);
                for path in others.chain([&metadata_dir]) {
                    format_directory(&OsVfs, path, &cluster_id, node, clock)?;
                }
                Ok(cluster_id)
            })
            .await?
        }
    }
}

/// The cluster id for an empty directory. The controllers are asked also if one is configured, because a wrong id would
/// stay in the directory.
fn choose_cluster_id(
    node: NodeId,
    configured: Option<String>,
    reported: Result<String, ObserverError>,
) -> Result<String, StartError> {
    match (configured, reported) {
        (Some(configured), Ok(reported)) if configured != reported => {
            Err(StartError::other(format!(
                "broker {node} has the cluster_id {configured:?}, but its controllers belong to {reported:?}; \
             correct the id or their addresses"
            )))
        }
        (_, Ok(reported)) => Ok(reported),
        // ClusterAction alone does not allow the question.
        (Some(configured), Err(ObserverError::ClusterId { .. })) => Ok(configured),
        (None, Err(ObserverError::ClusterId { address, error })) => {
            Err(StartError::other(format!(
                "{address} does not return the cluster's id ({error}); allow this worker Write on the topic \
             {WORKER_RESOURCE_PREFIX}{node}. A broker with ClusterAction needs BrokerSpec::cluster_id, or Alter \
             on the cluster"
            )))
        }
        (_, Err(error)) => Err(StartError::other(error)),
    }
}

fn parse_addresses(text: &str) -> Result<Vec<Address>, StartError> {
    let addresses: Result<Vec<Address>, _> = text.split(',').map(str::parse).collect();
    let addresses = addresses.map_err(StartError::other)?;
    if BTreeSet::from_iter(&addresses).len() < addresses.len() {
        return Err(StartError::other(format!("{text}: two controllers have the same address")));
    }
    Ok(addresses)
}

fn number_addresses(addresses: &[Address]) -> BTreeMap<NodeId, Address> {
    (1..).map(NodeId).zip(addresses.iter().cloned()).collect()
}

/// The cluster id of a directory, or `None` if it is not formatted.
pub(crate) fn read_cluster_id(vfs: &dyn Vfs, path: &Path) -> Result<Option<String>, StorageError> {
    match MetaProperties::read(vfs, path) {
        Ok(properties) => Ok(Some(properties.cluster_id.unwrap_or_default())),
        Err(StorageError::NotFormatted { .. } | StorageError::DirectoryNotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn read_broker_cluster_id(path: &Path) -> Result<Option<String>, StartError> {
    let Some(cluster_id) = read_cluster_id(&OsVfs, path)? else {
        return Ok(None);
    };

    // The node id does not tell them apart, and a broker would overwrite the controller's vote.
    if cluster_id == NO_CLUSTER_ID || Founding::read(&OsVfs, path, &cluster_id).is_ok() {
        return Err(StartError::other(format!(
            "{} is the directory of a controller; give the broker a directory of its own",
            path.display()
        )));
    }
    Ok(Some(cluster_id))
}

pub(crate) fn format_directory(
    vfs: &dyn Vfs,
    path: &Path,
    cluster_id: &str,
    node: NodeId,
    clock: Clock,
) -> Result<(), StartError> {
    let options = FormatOptions {
        path: path.to_owned(),
        cluster_id: cluster_id.to_owned(),
        node,
        directory: DirectoryId(os_seeded_rng().uuid()),
        initial_voters: None,
    };
    options.format_on(vfs, clock.now().wall)?;
    Ok(())
}

/// Lists every API that a controller may have. A client that missed its API would give up, but after a closed connection it
/// tries again.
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
