//! One running node of a service.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_node::events::NodeEvent;
use quorate_node::metrics::{NODE_METRICS, PrometheusText, write_metrics};
use quorate_node::replica::CodecError;
use quorate_runtime::tls::ServerTls;
use quorate_runtime::{ClientSecurity, ListenerSocket, NodeError, NodeHandle};
use quorate_types::{NodeId, Offset, OffsetAndEpoch};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::backup::{self, BackupError};
use crate::client::{Client, RequestError};
use crate::completed_requests::ServiceRequestId;
use crate::leadership::Leadership;
use crate::listeners;
use crate::open_access::check_listener;
use crate::state_machine::{FullVersion, StateMachine};

/// How long a read waits until this node has the records that it must contain, unless they are
/// still arriving.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The limit of that wait. A node that is stuck still receives the responses to the requests that
/// it forwards.
const MAX_READ_TIME: Duration = Duration::from_secs(600);

/// A committed state of a service, and its position in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedState<T> {
    /// The state.
    pub state: T,
    /// The offset after the last record that the state contains. Of two states, the newer one has
    /// the larger offset.
    pub end: Offset,
}

/// The committed version of a node's state.
pub(crate) struct CommittedVersion<S: StateMachine> {
    pub(crate) version: FullVersion<S>,
    /// The offset after the last record, and the epoch of the node.
    pub(crate) end: OffsetAndEpoch,
    /// Whether it has everything that was committed when the node started. Before that it is empty,
    /// or a state of the past that the node passes while it loads the log.
    pub(crate) has_caught_up: bool,
}

impl<S: StateMachine> CommittedVersion<S> {
    /// The state without records.
    pub(crate) fn empty() -> CommittedVersion<S> {
        CommittedVersion {
            version: FullVersion::default(),
            end: OffsetAndEpoch::default(),
            has_caught_up: false,
        }
    }

    pub(crate) fn to_state(&self) -> CommittedState<S::State> {
        CommittedState { state: self.version.state.to_state(), end: self.end.offset }
    }

    fn state_if_caught_up(&self) -> Option<CommittedState<S::State>> {
        self.has_caught_up.then(|| self.to_state())
    }
}

/// One running node of a service, from [`ServiceSpec::start`](crate::ServiceSpec::start). Dropping
/// this value stops the node as a crash would, and blocks until its threads have ended;
/// [`shutdown`](RunningService::shutdown) stops the node cleanly, without blocking.
pub struct RunningService<S: StateMachine> {
    pub(crate) node: NodeHandle,
    pub(crate) directory: PathBuf,
    pub(crate) client: Client<S>,
    pub(crate) committed_state: watch::Receiver<CommittedVersion<S>>,
    pub(crate) leadership: Leadership,
    /// For connections of clients.
    pub(crate) client_listener_tls: Option<ServerTls>,
    pub(crate) has_open_access: bool,
    #[cfg(feature = "http")]
    pub(crate) _http: Option<quorate_runtime::http::HttpServer>,
}

/// How connections are secured. Without the feature `tls` they are not.
#[derive(Clone)]
pub(crate) struct ConnectionSecurity {
    /// For accepted connections of other nodes.
    pub(crate) peer_listener_tls: Option<ServerTls>,
    /// For connections to other nodes, and of the process to its own node.
    pub(crate) client_security: ClientSecurity,
    /// For accepted connections of clients.
    pub(crate) client_listener_tls: Option<ServerTls>,
}

impl ConnectionSecurity {
    pub(crate) fn plaintext() -> ConnectionSecurity {
        ConnectionSecurity {
            peer_listener_tls: None,
            client_security: ClientSecurity::default(),
            client_listener_tls: None,
        }
    }
}

impl<S: StateMachine> RunningService<S> {
    /// Submits a request and waits until its records are committed. Any node accepts the request
    /// and forwards it to the leader.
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

    /// Reads the state with every change that was acknowledged before (a linearizable read). This
    /// takes a round trip from the leader to a majority of the nodes, which concurrent reads share.
    ///
    /// # Errors
    /// See [`RequestError`]. A read never changes the state.
    pub async fn read(&self) -> Result<CommittedState<S::State>, RequestError> {
        self.read_linearizable_state(CommittedVersion::to_state).await
    }

    /// Calls `read` with a committed state that contains every change that was acknowledged before.
    async fn read_linearizable_state<T>(
        &self,
        read: impl Fn(&CommittedVersion<S>) -> T,
    ) -> Result<T, RequestError> {
        let end = self.client.begin_linearizable_read().await?;
        let mut states = self.committed_state.clone();
        let caught_up =
            states.wait_for(|committed| committed.has_caught_up && committed.end.offset.0 >= end);
        let waiting =
            self.node.response_progress().timeout(Instant::now(), READ_TIMEOUT, caught_up);
        let outcome = timeout(MAX_READ_TIME, waiting).await;
        match outcome {
            Ok(Ok(Ok(committed))) => Ok(read(&committed)),
            _ => Err(RequestError::NodeBehind),
        }
    }

    /// Writes the state with every change that was acknowledged before into one file, which
    /// [`restore`](crate::restore) reads. `-`, a named pipe or a device receives the backup as a
    /// stream.
    ///
    /// An earlier backup at this path is replaced once the new backup is complete, and only if the
    /// log of this deployment continues the earlier backup, or this deployment was restored from
    /// that backup.
    ///
    /// # Errors
    /// [`BackupError::Read`] if the state cannot be read, and other variants if the file cannot be
    /// written.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<OffsetAndEpoch, BackupError> {
        let read =
            |committed: &CommittedVersion<S>| (committed.version.to_full_state(), committed.end);
        let (full, end) = self.read_linearizable_state(read).await?;
        let path = path.as_ref().to_owned();
        let directory = self.directory.clone();
        let write = move || backup::backup_running_node(full, end, &directory, &path).map(|()| end);
        let written = tokio::task::spawn_blocking(write).await;
        written.unwrap_or_else(|panic| Err(BackupError::Record(CodecError::new(panic))))
    }

    /// The committed state that this node knows. The state may be older than what others have read,
    /// and does not change while the node is cut off from the leader.
    ///
    /// `None` after a start, until the node has heard from a leader and has applied the records
    /// that the leader had committed. The result therefore stays `None` while no majority of the
    /// nodes runs, and is `Some` once [`read`](Self::read) has succeeded.
    pub fn local_state(&self) -> Option<CommittedState<S::State>> {
        self.committed_state.borrow().state_if_caught_up()
    }

    /// Follows the committed state of this node, beginning with the first state that
    /// [`local_state`](Self::local_state) returns.
    pub fn watch(&self) -> Watch<S> {
        Watch(self.committed_state.clone())
    }

    /// Tells in which epoch this node leads, and waits for that to change. The answer can be stale;
    /// see [`Leadership`]. The returned value does not keep the node running.
    pub fn leadership(&self) -> Leadership {
        self.leadership.clone()
    }

    /// Accepts [clients](Client) at this address, which accepts no requests of nodes. Without a
    /// host, as in `:7001`, the node listens on all interfaces, with IPv4 and IPv6.
    ///
    /// # Errors
    /// If the address cannot be used. An address beyond loopback needs TLS with a client authority,
    /// or [open access](crate::ServiceSpec::with_open_access).
    pub fn listen(&self, address: &str) -> io::Result<()> {
        let socket = listeners::bind(address)?;
        check_listener(
            socket.local_addr()?,
            self.client_listener_tls.as_ref(),
            self.has_open_access,
        )?;
        self.node.listen(ListenerSocket {
            tls: self.client_listener_tls.clone(),
            ..ListenerSocket::plaintext("CLIENTS", socket)
        })
    }

    /// Accepts clients at this address until the process is interrupted or terminated. Then stops
    /// the node cleanly.
    ///
    /// # Errors
    /// If the address cannot be used, or the node fails.
    pub async fn serve(self, address: &str) -> io::Result<()> {
        self.listen(address)?;
        #[cfg(unix)]
        let mut terminate =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        #[cfg(windows)]
        let mut terminate = tokio::signal::windows::ctrl_shutdown()?;
        tokio::select! {
            interrupted = tokio::signal::ctrl_c() => interrupted?,
            _ = terminate.recv() => {}
            () = self.stopped() => {}
        }
        self.shutdown().await.map_err(io::Error::other)
    }

    /// Removes a node that will not return. Stop the node first, or it joins again.
    ///
    /// # Errors
    /// [`RequestError::Rejected`] if the node is not a voter, or if no majority of the remaining
    /// voters runs. Nothing has changed then, nor after [`RequestError::Unavailable`]. After
    /// [`RequestError::OutcomeUnknown`] the node may be removed, now or later.
    pub async fn remove_voter(&self, id: NodeId) -> Result<(), RequestError> {
        self.client.remove_voter(id.0).await
    }

    /// The metrics of this node in Prometheus' text format, or `None` if it has stopped.
    pub async fn metrics(&self) -> Option<String> {
        let metrics = self.node.metrics().read().await?;
        let mut text = PrometheusText::default();
        write_metrics(&mut text, NODE_METRICS, &metrics);
        Some(String::from(text) + &self.node.certificates().prometheus_text())
    }

    /// Completes when the node has stopped by itself, for example because its disk is full.
    /// [`shutdown`](Self::shutdown) then returns the reason.
    pub async fn stopped(&self) {
        // The node owns the sender.
        let mut leadership = self.leadership.0.clone();
        while leadership.changed().await.is_ok() {}
    }

    /// Stops the node cleanly. A leader hands its leadership over first.
    ///
    /// # Errors
    /// If the node had failed before, or its files could not be closed in time.
    pub async fn shutdown(self) -> Result<(), NodeError> {
        let stopped = tokio::task::spawn_blocking(move || self.node.shutdown()).await;
        stopped.unwrap_or(Err(NodeError::Panicked))
    }
}

/// Follows the committed state of a node.
pub struct Watch<S: StateMachine>(watch::Receiver<CommittedVersion<S>>);

impl<S: StateMachine> Watch<S> {
    /// Waits for the next state. Skips states if the caller is slow. `None`
    /// when the node has stopped.
    pub async fn next(&mut self) -> Option<CommittedState<S::State>> {
        loop {
            self.0.changed().await.ok()?;
            if let Some(state) = self.0.borrow_and_update().state_if_caught_up() {
                return Some(state);
            }
        }
    }
}

/// The text of an event. That of the event itself calls nodes controllers, as Kafka does.
pub(crate) fn event_text(event: &NodeEvent) -> String {
    match event {
        NodeEvent::QuorumLeader { epoch, leader: Some(leader) } => {
            format!("node {leader} leads in epoch {epoch}")
        }
        NodeEvent::QuorumLeader { epoch, leader: None } => {
            format!("there is no leader in epoch {epoch}")
        }
        NodeEvent::Active { epoch } => format!("this node handles requests in epoch {epoch}"),
        NodeEvent::Inactive => "this node does not lead any more".to_owned(),
        event => event.to_string(),
    }
}
