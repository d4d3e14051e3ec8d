//! The configuration of a node, and its start.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_node::bootstrap::StartMode;
use quorate_node::disk::DiskWorker;
use quorate_node::io::Address;
use quorate_node::quorum::{QuorumConfig, default_raft_config};
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup;
#[cfg(feature = "http")]
use quorate_runtime::http::{HttpServer, serve_node};
use quorate_runtime::{
    BATCH_CACHE_BYTES, Clock, Limits, ListenerSocket, NodeHandle, RuntimeConfig, Sockets,
    StartError, os_seeded_rng,
};
use quorate_storage::LogConfig;
use quorate_storage::vfs::OsVfs;
use quorate_types::{NodeId, ReplicaKey};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::client::{Client, MAX_IN_FLIGHT_REQUESTS, connection_config};
use crate::directory::{new_cluster_id, node_directory};
use crate::leadership::Leadership;
use crate::member::NodeConfig;
use crate::open_access::check_listener;
use crate::peers::{self, PEER_LISTENER_NAME, Peers};
use crate::service::{CommittedVersion, ConnectionSecurity, RunningService};
use crate::service_node::ServiceParts;
use crate::state_dropper::StateDropper;
use crate::state_machine::{MIN_TICK_INTERVAL, StateMachine};
use crate::{event_log, listeners};

/// The log grows to this many times the last snapshot before the next one. So snapshots are a fifth
/// of what a busy service writes (Ongaro's thesis, 5.1.2).
const SNAPSHOT_EXPANSION_FACTOR: u64 = 4;

/// The configuration of one node of a service. The [crate](crate) has an example.
#[must_use]
pub struct ServiceSpec<S> {
    state_machine: S,
    node: NodeId,
    directory: PathBuf,
    peers: Peers,
    start_mode: StartMode,
    bind_address: Option<String>,
    #[cfg(feature = "http")]
    http_address: Option<String>,
    security: ConnectionSecurity,
    has_open_access: bool,
}

impl<S: StateMachine> ServiceSpec<S> {
    /// The member `node` of `peers`, with its files in `directory`, which is created if it does not
    /// exist. The other nodes get the same `peers`.
    pub fn new(
        state_machine: S,
        node: NodeId,
        directory: impl Into<PathBuf>,
        peers: &Peers,
    ) -> ServiceSpec<S> {
        ServiceSpec {
            state_machine,
            node,
            directory: directory.into(),
            peers: peers.clone(),
            start_mode: StartMode::default(),
            bind_address: None,
            #[cfg(feature = "http")]
            http_address: None,
            security: ConnectionSecurity::plaintext(),
            has_open_access: false,
        }
    }

    /// Sets what the node does if its directory is empty or [restored](crate::restore).
    #[doc(alias = "add_voter", alias = "join")]
    pub fn with_start_mode(self, start_mode: StartMode) -> ServiceSpec<S> {
        ServiceSpec { start_mode, ..self }
    }

    /// Listens for the other nodes at this address, such as `10.0.0.7:7101`, `[::1]:7101`, or
    /// `:7101` for all interfaces. The other nodes still connect to the address in [`Peers`], which
    /// may be translated on its way.
    ///
    /// By default a node listens on the port of its entry in the peers. The node uses all
    /// interfaces, unless its host there is `localhost` or a loopback address.
    pub fn with_bind_address(self, address: &str) -> ServiceSpec<S> {
        ServiceSpec { bind_address: Some(address.to_owned()), ..self }
    }

    /// Serves `/livez`, `/readyz` and `/metrics` over HTTP at this address, such as `:9404`,
    /// without authentication. The listener opens before the node reads its files, and closes with
    /// the node. This method needs the feature `http`.
    ///
    /// `/livez` fails if a single call to your state machine has been running for 15 seconds. If
    /// your program already has an HTTP server, use `RunningService::metrics` instead.
    #[cfg(feature = "http")]
    pub fn with_http_address(self, address: &str) -> ServiceSpec<S> {
        ServiceSpec { http_address: Some(address.to_owned()), ..self }
    }

    /// Uses TLS between the nodes and to clients. Enable TLS on all nodes. This method needs the
    /// feature `tls`.
    #[cfg(feature = "tls")]
    pub fn with_tls(self, tls: &crate::Tls) -> ServiceSpec<S> {
        ServiceSpec { security: tls.security.clone(), ..self }
    }

    /// Lets the node listen beyond loopback without requiring certificates. Anybody who can connect
    /// can then read and change the service, so only trusted machines may reach its ports.
    ///
    /// Without this call such a node fails to start.
    pub fn with_open_access(self) -> ServiceSpec<S> {
        ServiceSpec { has_open_access: true, ..self }
    }

    /// Starts the node on the current tokio runtime. The call returns without waiting for the other
    /// nodes.
    ///
    /// A new service begins when all nodes are running with empty directories, and the node with
    /// the lowest id has [`StartMode::BootstrapOrJoin`]; peers that are all on loopback need no
    /// mode. Later a majority is enough. A node that has lost its files joins the service again.
    /// Until a node has a service, it waits, and logs what it is waiting for. A service with a
    /// single node needs [`StartMode::Standalone`].
    ///
    /// # Errors
    /// If the peers do not contain this node, if the directory does not fit
    /// ([`DirectoryError`](crate::DirectoryError)), or if files, sockets or threads cannot be used.
    /// A node beyond loopback needs TLS or [open access](Self::with_open_access).
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start(self) -> Result<RunningService<S>, StartError> {
        let started = tokio::task::spawn_blocking(move || self.start_threads()).await;
        started.unwrap_or_else(|error| Err(io::Error::other(error).into()))
    }

    fn start_threads(self) -> Result<RunningService<S>, StartError> {
        if self.state_machine.tick_interval().is_some_and(|interval| interval < MIN_TICK_INTERVAL) {
            return Err(StartError::invalid_config(
                "StateMachine::tick_interval must be at least 1 ms; return None for no ticks",
            ));
        }

        let id = self.node;
        let path = &self.directory;
        let mode = self.start_mode;
        let address = self.peers.address_of(id)?;
        let socket = listeners::bind_peer_listener(self.bind_address.as_deref(), &address)?;
        #[cfg(feature = "http")]
        let http = self.http_address.as_deref().map(start_http_server).transpose()?;
        let security = self.security;
        let tls = security.peer_listener_tls.as_ref();
        check_listener(socket.local_addr()?, tls, self.has_open_access)?;
        let mut client_config = connection_config(&security.client_security);
        client_config.socket_address = Some(listeners::local_address(&socket)?);

        let clock = Clock::new();
        let mut rng = os_seeded_rng();
        let directory = node_directory::<S>(Arc::new(OsVfs), path, id, &self.peers, mode)?;
        let cluster_id = |status: &_| new_cluster_id::<S>(&mut rng, status, clock);
        let (files, discovery) = directory.open(LogConfig::default(), cluster_id, clock.now())?;
        let state = startup::initial_raft_state(&files.recovered_state, None, true)?;

        let (publisher, committed) = watch::channel(CommittedVersion::empty());
        let (leader_epoch, leadership) = watch::channel(None);
        let config = NodeConfig {
            service: self.state_machine,
            quorum: quorum_config(discovery.status().key(), &address, &self.peers),
            rng,
            committed_state: publisher,
            leader_epoch,
            dropper: StateDropper::in_background(),
            on_handled: None,
        };
        let can_be_joined = mode != StartMode::Standalone;
        let node = ServiceParts { config, state, can_be_joined }
            .into_node(discovery, clock.now())
            .map_err(|error| StartError::from_raft_error(path, error))?;

        let runtime = RuntimeConfig { tokio: &Handle::current(), clock, limits: limits() };
        let name = format!("{}-{id}", S::name());
        let worker = DiskWorker::new(files.log);
        let sockets = Sockets {
            listeners: vec![ListenerSocket {
                tls: security.peer_listener_tls,
                ..ListenerSocket::plaintext(PEER_LISTENER_NAME, socket)
            }],
            outbound_tls: security.client_security.tls().cloned(),
        };
        let on_event = Box::new(event_log::start(id, clock));
        let node = NodeHandle::start(&name, node, worker, sockets, &runtime, on_event)?;

        #[cfg(feature = "http")]
        if let Some(http) = &http {
            serve_node(http, node.metrics().clone(), |metrics| metrics);
            let certificates = node.certificates().clone();
            http.add_metrics(move || certificates.prometheus_text());
        }
        Ok(RunningService {
            node,
            directory: self.directory,
            client: Client::new(&address.to_string()).with_config(client_config),
            committed_state: committed,
            leadership: Leadership(leadership),
            client_listener_tls: security.client_listener_tls,
            has_open_access: self.has_open_access,
            #[cfg(feature = "http")]
            _http: http,
        })
    }
}

#[cfg(feature = "http")]
fn start_http_server(address: &str) -> Result<HttpServer, StartError> {
    let address = listeners::parse_address(address).map_err(StartError::invalid_config)?;
    Ok(HttpServer::bind(&address)?)
}

/// The limits of a node's connections.
fn limits() -> Limits {
    let mut limits = Limits::default();
    // All tasks of a client share one connection.
    limits.max_in_flight_per_connection = MAX_IN_FLIGHT_REQUESTS;
    // A connection that exceeds the memory is closed, and the responses to its retried requests are
    // written to the log. So it has few requests in flight until its responses prove small, and
    // room if they suddenly grow.
    limits.initial_response_bytes = Some(2 * 1024 * 1024);
    limits.max_memory_bytes = MAX_IN_FLIGHT_REQUESTS * 256 * 1024;
    limits.max_frame_bytes = 32 * 1024 * 1024;
    limits
}

pub(crate) fn quorum_config(local: ReplicaKey, address: &Address, peers: &Peers) -> QuorumConfig {
    let mut snapshots = SnapshotConfig::default();
    snapshots.expansion_factor = SNAPSHOT_EXPANSION_FACTOR;
    let mut raft = default_raft_config(local);
    raft.endpoints = vec![peers::peer_endpoint(address)];
    raft.auto_join = true;
    QuorumConfig {
        raft,
        cluster_id: String::new(),
        listener: PEER_LISTENER_NAME.to_owned(),
        bootstrap_servers: peers.addresses().cloned().collect(),
        batch_cache_bytes: BATCH_CACHE_BYTES,
        snapshots,
    }
}
