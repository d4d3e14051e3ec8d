//! The connections of a client to the nodes, and the node at which its next request starts.
//!
//! A node that does not respond cannot be told from a slow one. So the client goes by evidence
//! only: it keeps a connection and a node while they respond. A request can be dropped at any time,
//! by its timeout or by the caller, so the guards here do their work when they are dropped.
//!
//! Any node forwards requests to the leader, but that costs a round trip and the time of that node.
//! So a busy client looks for the leader. It does so beside its requests, which must not wait for a
//! node that hangs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{ClientError, ClusterConnector, Connection, ConnectionConfig};
use quorate_types::ErrorCode;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;

use crate::client::{ATTEMPT_TIMEOUT, MAX_IN_FLIGHT_REQUESTS};
use crate::client_request::{ClientRequest, is_forwarded, request_envelope};

/// The client looks for the leader after this many forwarded requests.
const FORWARDED_REQUESTS_PER_SEARCH: usize = 1000;

/// A connection that the first of its users opens.
pub(crate) type SharedConnection = Arc<OnceCell<Connection>>;

/// What the clones of a client share.
pub(crate) struct ClientConnections {
    pub(crate) addresses: Vec<String>,
    /// One for each address.
    connections: Vec<Mutex<SharedConnection>>,
    /// The index of the node at which the next request starts.
    first_node: AtomicUsize,
    forwarded_request_count: AtomicUsize,
    /// One for each request in flight. It is never closed.
    pub(crate) request_permits: Semaphore,
    pub(crate) connector: ClusterConnector,
}

impl ClientConnections {
    pub(crate) fn new(addresses: Vec<String>, config: ConnectionConfig) -> ClientConnections {
        let valid = addresses.iter().filter_map(|address| address.parse().ok());
        ClientConnections {
            connector: ClusterConnector::new(valid, config),
            connections: addresses.iter().map(|_| Mutex::default()).collect(),
            addresses,
            first_node: AtomicUsize::new(0),
            forwarded_request_count: AtomicUsize::new(0),
            request_permits: Semaphore::new(MAX_IN_FLIGHT_REQUESTS),
        }
    }

    /// The node at which a request starts.
    pub(crate) fn first_node(&self) -> FirstNode<'_> {
        let index = self.first_node.load(Ordering::Relaxed);
        FirstNode { connections: self, index, next_index: (index + 1) % self.addresses.len() }
    }

    /// The connection to a node, for one attempt.
    pub(crate) fn connection(&self, node: usize) -> ConnectionInUse<'_> {
        let mut current = self.connections[node].lock();
        if current.get().is_some_and(|connection| !connection.is_usable()) {
            *current = SharedConnection::default();
        }
        let connection = Arc::clone(&current);
        ConnectionInUse { connections: self, node, connection, is_kept: false }
    }

    /// Counts a request that this node has forwarded, and from time to time asks the others whether
    /// they lead.
    pub(crate) fn on_request_forwarded(self: &Arc<Self>, follower: usize) {
        let count = self.forwarded_request_count.fetch_add(1, Ordering::Relaxed) + 1;
        if !count.is_multiple_of(FORWARDED_REQUESTS_PER_SEARCH) {
            return;
        }
        for node in (0..self.addresses.len()).filter(|node| *node != follower) {
            tokio::spawn(timeout(ATTEMPT_TIMEOUT, Arc::clone(self).switch_if_leader(node)));
        }
    }

    /// Lets requests start at this node if it confirms a read itself.
    async fn switch_if_leader(self: Arc<Self>, node: usize) -> Option<()> {
        let connection = self.connection(node);
        let read = request_envelope(ClientRequest::Read.encode());
        let response = connection.open(ATTEMPT_TIMEOUT).await.ok()?.send(&read).await.ok()?;
        connection.keep();

        if response.error_code == ErrorCode::None && !is_forwarded(&response) {
            self.first_node.store(node, Ordering::Relaxed);
        }
        Some(())
    }
}

/// The node at which a request has started. Later requests start at the one that has responded, or
/// at the next one if none has.
pub(crate) struct FirstNode<'a> {
    connections: &'a ClientConnections,
    pub(crate) index: usize,
    next_index: usize,
}

impl FirstNode<'_> {
    pub(crate) fn on_response(mut self, node: usize) {
        self.next_index = node;
    }
}

impl Drop for FirstNode<'_> {
    fn drop(&mut self) {
        if self.next_index == self.index {
            return;
        }

        // Another request may have moved on already. Many requests that fail together must not
        // return to the start.
        let first = &self.connections.first_node;
        let relaxed = Ordering::Relaxed;
        let _ = first.compare_exchange(self.index, self.next_index, relaxed, relaxed);
    }
}

/// The connection of an attempt. Unless it is kept, later attempts open a new one: the peer may be
/// gone without having closed it, and a load balancer may lead to another node. Other attempts that
/// use it continue.
pub(crate) struct ConnectionInUse<'a> {
    connections: &'a ClientConnections,
    node: usize,
    connection: SharedConnection,
    is_kept: bool,
}

impl ConnectionInUse<'_> {
    /// Connects if necessary, for a request with this time limit.
    pub(crate) async fn open(&self, time_limit: Duration) -> Result<&Connection, ClientError> {
        let ClientConnections { addresses, connector, .. } = self.connections;
        let connect = || async move {
            let server = addresses[self.node].parse()?;
            let connection = connector.open(&server, time_limit.min(ATTEMPT_TIMEOUT)).await?;

            // The connection would stay open when the node joins a deployment, which may be another
            // one.
            if connection.cluster_id().is_none() {
                let source = io::Error::other("it belongs to no deployment yet");
                return Err(ClientError::Connect { server, source });
            }
            Ok(connection)
        };

        // The future that connects is large. Without a box, every request would allocate and move
        // room for it.
        self.connection.get_or_try_init(|| Box::pin(connect())).await
    }

    /// The connection, which may not be open yet.
    pub(crate) fn shared(&self) -> SharedConnection {
        Arc::clone(&self.connection)
    }

    pub(crate) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for ConnectionInUse<'_> {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        let mut current = self.connections.connections[self.node].lock();
        if Arc::ptr_eq(&current, &self.connection) {
            *current = SharedConnection::default();
        }
    }
}
