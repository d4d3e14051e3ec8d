//! One running replica of a service.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_client::ConnectionConfig;
use quorate_node::disk::DiskWorker;
use quorate_node::events::NodeEvent;
use quorate_node::io::Address;
use quorate_node::metrics::{NODE_METRICS, PrometheusText, write_metrics};
use quorate_node::quorum::QuorumConfig;
use quorate_node::replica::CodecError;
use quorate_node::snapshots::SnapshotConfig;
use quorate_node::startup;
use quorate_raft::Config;
use quorate_runtime::tls::{ClientTls, ServerTls};
use quorate_runtime::{
    BATCH_CACHE_BYTES, Clock, Limits, ListenerSocket, NodeError, NodeHandle, RuntimeConfig,
    Sockets, StartError, os_seeded_rng,
};
use quorate_types::{NodeId, OffsetAndEpoch, ReplicaKey};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::backup::{self, BackupError};
use crate::client::{Client, IN_FLIGHT_REQUESTS_MAX, RequestError, connection_config};
use crate::completed_requests::ServiceRequestId;
use crate::directory;
use crate::event_log;
use crate::first_start::{ReplicaNode, StartMode};
use crate::leadership::Leadership;
use crate::options::{self, ReplicaOptions};
use crate::peers::{self, Peers, REPLICA_LISTENER_NAME};
use crate::running_replica::NodeConfig;
use crate::state_dropper::StateDropper;
use crate::state_machine::{FullVersion, StateMachine};

/// How long a read waits until this replica has the records that it must contain.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How often [`Service::serve`] checks that the replica is running.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The log grows to this many times the last snapshot before the next one. So snapshots are a fifth of what a busy
/// service writes (Ongaro's thesis, 5.1.2).
const SNAPSHOT_EXPANSION_FACTOR: u64 = 4;

/// The committed state of a replica.
pub(crate) struct CommittedState<S: StateMachine> {
    pub(crate) version: FullVersion<S>,
    /// The offset after the last record, and the epoch of the replica.
    pub(crate) end: OffsetAndEpoch,
    /// Whether it has everything that was committed when the replica started. Before that it is empty, or a state of
    /// the past that the replica passes while it loads the log.
    pub(crate) has_caught_up: bool,
}

impl<S: StateMachine> CommittedState<S> {
    /// The state without records.
    pub(crate) fn empty() -> CommittedState<S> {
        CommittedState {
            version: FullVersion::default(),
            end: OffsetAndEpoch::default(),
            has_caught_up: false,
        }
    }

    pub(crate) fn state_and_offset(&self) -> (S::State, i64) {
        (self.version.state.to_state(), self.end.offset.0)
    }

    fn state_if_caught_up(&self) -> Option<(S::State, i64)> {
        self.has_caught_up.then(|| self.state_and_offset())
    }
}

/// One running replica of a service. Dropping it stops the replica as a crash would, and blocks until its
/// threads have ended; [`shutdown`](Service::shutdown) does not.
pub struct Service<S: StateMachine> {
    node: NodeHandle,
    directory: PathBuf,
    client: Client<S>,
    committed_state: watch::Receiver<CommittedState<S>>,
    leadership: Leadership,
    /// For connections of clients.
    client_listener_tls: Option<ServerTls>,
    #[cfg(feature = "http")]
    _http: Option<quorate_runtime::http::HttpServer>,
}

/// How connections are secured. Without the feature `tls` they are not.
#[derive(Clone)]
pub(crate) struct ConnectionSecurity {
    /// For accepted connections of other replicas.
    pub(crate) replica_listener_tls: Option<ServerTls>,
    /// For connections to other replicas.
    pub(crate) outbound_tls: Option<ClientTls>,
    /// For accepted connections of clients.
    pub(crate) client_listener_tls: Option<ServerTls>,
    /// For the connection of the process to its own replica.
    pub(crate) local_client_config: ConnectionConfig,
}

impl ConnectionSecurity {
    pub(crate) fn plaintext() -> ConnectionSecurity {
        ConnectionSecurity {
            replica_listener_tls: None,
            outbound_tls: None,
            client_listener_tls: None,
            local_client_config: connection_config(),
        }
    }
}

impl<S: StateMachine> Service<S> {
    /// Starts replica `id` with its files in `directory`, which is created if it does not exist. The other
    /// replicas are started in the same way, with the same `peers`.
    ///
    /// A new service starts when all of them are running with empty directories. Later a majority is enough. A replica
    /// that has lost its files joins the service again. Until a replica knows which is the case, it waits and logs
    /// for whom. A service with a single replica needs [`found_alone`](crate::found_alone) before its first start,
    /// also after a [`restore`](crate::restore).
    ///
    /// # Errors
    /// If `peers` does not contain `id`, if the directory does not fit ([`DirectoryError`](crate::DirectoryError)), or
    /// if files, sockets or threads cannot be used.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start(
        service: S,
        id: i32,
        directory: impl AsRef<Path>,
        peers: &Peers,
    ) -> Result<Service<S>, StartError> {
        Service::start_with_options(service, id, directory, peers, ReplicaOptions::default()).await
    }

    /// Like [`start`](Self::start), with options such as the address to listen on.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start_with_options(
        service: S,
        id: i32,
        directory: impl AsRef<Path>,
        peers: &Peers,
        options: ReplicaOptions,
    ) -> Result<Service<S>, StartError> {
        let (local, mode) = (peers.replica(id)?, StartMode::FoundOrJoin);
        Service::start_replica(service, local, directory.as_ref(), peers, mode, options).await
    }

    /// Like [`start`](Self::start), with TLS between the replicas and to clients. All replicas need it.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[cfg(feature = "tls")]
    pub async fn start_with_tls(
        service: S,
        id: i32,
        directory: impl AsRef<Path>,
        peers: &Peers,
        tls: &crate::Tls,
    ) -> Result<Service<S>, StartError> {
        let options = ReplicaOptions::default().with_tls(tls);
        Service::start_with_options(service, id, directory, peers, options).await
    }

    /// Starts a replica that joins a running service. Once it has a copy of the state it takes part in
    /// elections and commits. It is started in the same way later on.
    ///
    /// `peers` are the replicas that it asks for the leader, and `peer` is the replica itself, written like
    /// them: `4@host:7104`.
    ///
    /// # Errors
    /// If `peer` is not one replica, if the directory does not fit ([`DirectoryError`](crate::DirectoryError)), for
    /// example because it was restored from a backup, or if files, sockets or threads cannot be used.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[doc(alias = "add_voter")]
    pub async fn join(
        service: S,
        peer: &Peers,
        directory: impl AsRef<Path>,
        peers: &Peers,
    ) -> Result<Service<S>, StartError> {
        Service::join_with_options(service, peer, directory, peers, ReplicaOptions::default()).await
    }

    /// Like [`join`](Self::join), with options such as the address to listen on.
    ///
    /// # Errors
    /// See [`join`](Self::join).
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn join_with_options(
        service: S,
        peer: &Peers,
        directory: impl AsRef<Path>,
        peers: &Peers,
        options: ReplicaOptions,
    ) -> Result<Service<S>, StartError> {
        let (local, mode) = (peer.single_replica()?, StartMode::Join);
        Service::start_replica(service, local, directory.as_ref(), peers, mode, options).await
    }

    /// Like [`join`](Self::join), for a service with TLS.
    ///
    /// # Errors
    /// See [`join`](Self::join).
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[cfg(feature = "tls")]
    pub async fn join_with_tls(
        service: S,
        peer: &Peers,
        directory: impl AsRef<Path>,
        peers: &Peers,
        tls: &crate::Tls,
    ) -> Result<Service<S>, StartError> {
        let options = ReplicaOptions::default().with_tls(tls);
        Service::join_with_options(service, peer, directory, peers, options).await
    }

    /// Starts the replica on a thread that may block.
    async fn start_replica(
        service: S,
        local: (NodeId, Address),
        directory: &Path,
        peers: &Peers,
        mode: StartMode,
        options: ReplicaOptions,
    ) -> Result<Service<S>, StartError> {
        let (directory, peers) = (directory.to_owned(), peers.clone());
        let start =
            move || Service::start_blocking(service, &local, &directory, &peers, mode, options);
        let started = tokio::task::spawn_blocking(start).await;
        started.unwrap_or_else(|error| Err(io::Error::other(error).into()))
    }

    fn start_blocking(
        service: S,
        (id, address): &(NodeId, Address),
        directory: &Path,
        peers: &Peers,
        mode: StartMode,
        options: ReplicaOptions,
    ) -> Result<Service<S>, StartError> {
        let id = *id;
        let socket = options.bind_replica_listener(address)?;
        #[cfg(feature = "http")]
        let http = options.start_http_server()?;
        let security = options.security;
        let client_config = ConnectionConfig {
            socket_address: Some(options::local_address(&socket)?),
            ..security.local_client_config
        };

        // An empty replica needs somebody to ask whether the service exists.
        let all = peers.with_replica(id, address.clone());
        let has_others = all.addresses().count() > 1;
        directory::check_restored::<S>(directory, mode, has_others)?;
        let (files, status) = directory::open::<S>(directory, id, &all, has_others)?;
        let recovered = startup::initial_raft_state(&files.recovered_state, None, true)?;

        let (clock, rng) = (Clock::new(), os_seeded_rng());
        let quorum = quorum_config(status.key(), address, peers);
        let (publisher, committed) = watch::channel(CommittedState::empty());
        let (leader_epoch, leadership) = watch::channel(None);
        let config = NodeConfig {
            service,
            status,
            quorum,
            rng,
            committed_state: publisher,
            leader_epoch,
            dropper: StateDropper::in_background(),
            on_handled: None,
        };
        let node = ReplicaNode::new(config, recovered, mode, clock.now())
            .map_err(|error| StartError::from_raft_error(directory, error))?;

        let runtime = RuntimeConfig { tokio: &Handle::current(), clock, limits: limits() };
        let name = format!("{}-{id}", S::name());
        let worker = DiskWorker::new(files.log);
        let sockets = Sockets {
            listeners: vec![ListenerSocket {
                tls: security.replica_listener_tls,
                ..ListenerSocket::plaintext(REPLICA_LISTENER_NAME, socket)
            }],
            outbound_tls: security.outbound_tls,
        };
        let on_event = Box::new(event_log::start(id, clock));
        let node = NodeHandle::start(&name, node, worker, sockets, &runtime, on_event)?;

        #[cfg(feature = "http")]
        if let Some(http) = &http {
            http.serve_node(node.metrics().clone(), |metrics| metrics);
            let certificates = node.certificates().clone();
            http.add_metrics(move || certificates.prometheus_text());
        }
        Ok(Service {
            node,
            directory: directory.to_owned(),
            client: Client::new(&address.to_string()).with_config(client_config),
            committed_state: committed,
            leadership: Leadership(leadership),
            client_listener_tls: security.client_listener_tls,
            #[cfg(feature = "http")]
            _http: http,
        })
    }

    /// Submits a request and waits until its records are committed. Any replica accepts it and forwards it to
    /// the leader.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn submit(&self, request: S::Request) -> Result<S::Response, RequestError> {
        self.client.submit(request).await
    }

    /// Submits a request with an id; see [`Client::submit_with_id`].
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn submit_with_id(
        &self,
        id: ServiceRequestId,
        request: S::Request,
    ) -> Result<S::Response, RequestError> {
        self.client.submit_with_id(id, request).await
    }

    /// Reads the state with every change that was acknowledged before (a linearizable read), and its offset.
    /// This takes a round trip from the leader to a majority of the replicas, which concurrent reads share.
    ///
    /// # Errors
    /// See [`RequestError`]. A read never changes the state.
    pub async fn read(&self) -> Result<(S::State, i64), RequestError> {
        self.read_linearizable_state(CommittedState::state_and_offset).await
    }

    /// Calls `read` with a committed state that contains every change that was acknowledged before.
    async fn read_linearizable_state<T>(
        &self,
        read: impl Fn(&CommittedState<S>) -> T,
    ) -> Result<T, RequestError> {
        let end = self.client.begin_linearizable_read().await?;
        let mut states = self.committed_state.clone();
        let caught_up =
            states.wait_for(|committed| committed.has_caught_up && committed.end.offset.0 >= end);
        let outcome = tokio::time::timeout(READ_TIMEOUT, caught_up).await;
        match outcome {
            Ok(Ok(committed)) => Ok(read(&committed)),
            _ => Err(RequestError::ReplicaBehind),
        }
    }

    /// Writes the state with every change that was acknowledged before into one file, which
    /// [`restore`](crate::restore) reads. `-`, a named pipe or a device gets it as a stream.
    ///
    /// An earlier backup at this path is replaced once the new one is complete, and only if the log of this
    /// deployment continues it, or this deployment was restored from it.
    ///
    /// # Errors
    /// [`BackupError::Read`] if the state cannot be read, and others if the file cannot be written.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<OffsetAndEpoch, BackupError> {
        let read =
            |committed: &CommittedState<S>| (committed.version.to_full_state(), committed.end);
        let (full, end) = self.read_linearizable_state(read).await?;
        let (path, directory) = (path.as_ref().to_owned(), self.directory.clone());
        let write =
            move || backup::backup_running_replica(full, end, &directory, &path).map(|()| end);
        let written = tokio::task::spawn_blocking(write).await;
        written.unwrap_or_else(|panic| Err(BackupError::Record(CodecError::new(panic))))
    }

    /// The committed state that this replica knows, and its offset. It may be older than what others have
    /// read, and does not change while the replica is cut off from the leader.
    ///
    /// `None` after a start, until the replica has heard from a leader and has applied what that had committed. So it
    /// stays `None` while no majority of the replicas runs. It is `Some` once [`read`](Self::read) has succeeded.
    pub fn local_state(&self) -> Option<(S::State, i64)> {
        self.committed_state.borrow().state_if_caught_up()
    }

    /// Follows the committed state of this replica, from the first one that [`local_state`](Self::local_state)
    /// returns.
    pub fn watch(&self) -> Watch<S> {
        Watch(self.committed_state.clone())
    }

    /// Tells in which epoch this replica leads, and waits for that to change. The answer can be stale; see
    /// [`Leadership`]. It does not keep the replica running.
    pub fn leadership(&self) -> Leadership {
        self.leadership.clone()
    }

    /// Accepts [clients](Client) at this address, which accepts no requests of replicas. Without a host, as in
    /// `:7001`, it listens on all interfaces, with IPv4 and IPv6.
    ///
    /// # Errors
    /// If the address cannot be used.
    pub fn listen(&self, address: &str) -> io::Result<()> {
        let socket = options::bind(address)?;
        self.node.listen(ListenerSocket {
            tls: self.client_listener_tls.clone(),
            ..ListenerSocket::plaintext("CLIENTS", socket)
        })
    }

    /// Accepts clients at this address until the process is interrupted or terminated. Then stops the
    /// replica cleanly.
    ///
    /// # Errors
    /// If the address cannot be used, or the replica fails.
    pub async fn serve(self, address: &str) -> io::Result<()> {
        self.listen(address)?;
        #[cfg(unix)]
        let mut terminate =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        #[cfg(windows)]
        let mut terminate = tokio::signal::windows::ctrl_shutdown()?;
        let failed = async {
            while !self.node.has_ended() {
                tokio::time::sleep(LIVENESS_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            interrupted = tokio::signal::ctrl_c() => interrupted?,
            _ = terminate.recv() => {}
            () = failed => {}
        }
        self.shutdown().await.map_err(io::Error::other)
    }

    /// Removes a replica that will not return. Stop it first, or it joins again.
    ///
    /// # Errors
    /// [`RequestError::Rejected`] if the replica is not a voter, or if no majority of the remaining voters
    /// runs. Nothing has changed then, nor after [`RequestError::Unavailable`]. After
    /// [`RequestError::OutcomeUnknown`] the replica may be removed, now or later.
    pub async fn remove_voter(&self, id: i32) -> Result<(), RequestError> {
        self.client.remove_voter(id).await
    }

    /// The metrics of this replica in Prometheus' text format, or `None` if it has stopped.
    pub async fn metrics(&self) -> Option<String> {
        let metrics = self.node.metrics().read().await?;
        let mut text = PrometheusText::default();
        write_metrics(&mut text, NODE_METRICS, &metrics);
        Some(String::from(text) + &self.node.certificates().prometheus_text())
    }

    /// Stops the replica cleanly. A leader hands its leadership over first.
    ///
    /// # Errors
    /// If the replica had failed before, or its files could not be closed in time.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        let stopped = tokio::task::spawn_blocking(move || self.node.shutdown()).await;
        stopped.unwrap_or(Err(NodeError::Panicked))
    }
}

/// Follows the committed state of a replica.
pub struct Watch<S: StateMachine>(watch::Receiver<CommittedState<S>>);

impl<S: StateMachine> Watch<S> {
    /// Waits for the next state and returns it with its offset. Skips states if the caller is slow. `None`
    /// when the replica has stopped.
    pub async fn next(&mut self) -> Option<(S::State, i64)> {
        loop {
            self.0.changed().await.ok()?;
            if let Some(state) = self.0.borrow_and_update().state_if_caught_up() {
                return Some(state);
            }
        }
    }
}

/// The text of an event. That of the event itself calls replicas controllers, as Kafka does.
pub(crate) fn event_text(event: &NodeEvent) -> String {
    match event {
        NodeEvent::QuorumLeader { epoch, leader: Some(leader) } => {
            format!("replica {leader} leads in epoch {epoch}")
        }
        NodeEvent::QuorumLeader { epoch, leader: None } => {
            format!("there is no leader in epoch {epoch}")
        }
        NodeEvent::Active { epoch } => format!("this replica handles requests in epoch {epoch}"),
        NodeEvent::Inactive => "this replica does not lead any more".to_owned(),
        event => event.to_string(),
    }
}

/// The limits of a replica's connections.
fn limits() -> Limits {
    Limits {
        // All tasks of a client share one connection.
        max_in_flight_per_connection: IN_FLIGHT_REQUESTS_MAX,
        // A connection that exceeds the memory is closed, and the responses to its repeated requests are written to the
        // log. So it has few requests in flight until its responses prove small, and room if they suddenly grow.
        initial_response_bytes: Some(2 * 1024 * 1024),
        max_memory_bytes: IN_FLIGHT_REQUESTS_MAX * 256 * 1024,
        max_frame_bytes: 32 * 1024 * 1024,
        ..Limits::default()
    }
}

pub(crate) fn quorum_config(local: ReplicaKey, address: &Address, peers: &Peers) -> QuorumConfig {
    QuorumConfig {
        raft: Config {
            endpoints: vec![peers::replica_endpoint(address)],
            auto_join: true,
            ..Config::new(local)
        },
        cluster_id: String::new(),
        listener: REPLICA_LISTENER_NAME.to_owned(),
        bootstrap_servers: peers.addresses().cloned().collect(),
        batch_cache_bytes: BATCH_CACHE_BYTES,
        snapshots: SnapshotConfig {
            expansion_factor: SNAPSHOT_EXPANSION_FACTOR,
            ..SnapshotConfig::default()
        },
    }
}
