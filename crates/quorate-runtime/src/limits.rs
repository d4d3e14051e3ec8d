//! Limits on the number of connections of a node, and on their resources.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Limits of a node's connections.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Limits {
    /// The largest frame that is accepted, in bytes (Kafka: `socket.request.max.bytes`). The
    /// effective limit is never more than half of [`max_memory_bytes`](Limits::max_memory_bytes).
    pub max_frame_bytes: usize,
    /// The largest frame that is accepted before the peer has authenticated, on listeners that
    /// require SASL (Kafka: `sasl.server.max.receive.size`, whose default of 512 KiB is meant for
    /// Kerberos).
    pub max_login_frame_bytes: usize,
    /// Requests of one connection that may be in flight. A request is in flight until its response
    /// is written.
    pub max_in_flight_per_connection: usize,
    /// Requests of all connections that may wait for the node's response, in addition to one
    /// request per connection.
    pub max_unanswered_requests: usize,
    /// About how many bytes all accepted connections may hold: requests until their responses are
    /// written, and responses until the peers have read them. Above this limit, connections are
    /// closed.
    ///
    /// The node receives requests of about a fifth of this size at a time, and holds them until it
    /// drops their frames, even if their connections are closed. Further requests wait, except Raft
    /// requests and heartbeats.
    pub max_memory_bytes: usize,
    /// The expected size of the first responses of a connection, if any request may have a large
    /// response. A request in flight then counts as at least the size of the recent responses, so a
    /// connection with large responses has fewer requests in flight. With `None` only the sizes of
    /// the requests count.
    pub initial_response_bytes: Option<usize>,
    /// How long connecting to another node may take, including TLS. The lookup of its host name
    /// does not count.
    pub connect_timeout: Duration,
    /// How long the TLS handshake of an accepted connection may take.
    pub tls_handshake_timeout: Duration,
    /// How long the SASL login on a connection that a broker accepts for its storage may take, from
    /// the end of the TLS handshake.
    pub login_timeout: Duration,
    /// An accepted connection without traffic is closed after this time; `None` means never (Kafka:
    /// `connections.max.idle.ms`).
    pub idle_timeout: Option<Duration>,
    /// How long a connection stays open after its TLS handshake failed, which slows down clients
    /// that reconnect at once (Kafka: `connection.failed.authentication.delay.ms`).
    pub tls_failure_delay: Duration,
    /// The quotas of accepted connections.
    pub quotas: ConnectionQuotaConfig,
    /// The number of file descriptors that accepted connections may use, regardless of the quotas.
    /// Each connection uses one descriptor. Leave enough descriptors for the node's files and
    /// outbound connections.
    pub max_accepted_connections: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_frame_bytes: 100 * 1024 * 1024,
            max_login_frame_bytes: 8 * 1024,
            max_in_flight_per_connection: 128,
            max_unanswered_requests: 1024,
            max_memory_bytes: 64 * 1024 * 1024,
            initial_response_bytes: None,
            connect_timeout: Duration::from_secs(2),
            tls_handshake_timeout: Duration::from_secs(30),
            login_timeout: Duration::from_secs(30),
            idle_timeout: Some(Duration::from_secs(600)),
            tls_failure_delay: Duration::from_millis(100),
            quotas: ConnectionQuotaConfig::default(),
            max_accepted_connections: usize::MAX,
        }
    }
}

/// Limits on the number and the rate of accepted connections. Unlimited by default.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionQuotaConfig {
    /// Connections of all listeners (Kafka: `max.connections`).
    pub max_connections: usize,
    /// New connections per second of all listeners (Kafka: `max.connection.creation.rate`).
    pub max_creation_rate: u32,
    /// Connections from one IP address (Kafka: `max.connections.per.ip`).
    pub max_per_ip: usize,
    /// Overrides of that limit for individual addresses (Kafka:
    /// `max.connections.per.ip.overrides`).
    pub max_per_ip_overrides: BTreeMap<IpAddr, usize>,
    /// Further limits of single listeners, by listener name.
    pub listeners: BTreeMap<String, ListenerQuotas>,
}

/// Limits on the number and the rate of accepted connections of one listener. Unlimited by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerQuotas {
    /// Connections (Kafka: `listener.name.<listener>.max.connections`).
    pub max_connections: usize,
    /// New connections per second (Kafka: `listener.name.<listener>.max.connection.creation.rate`).
    pub max_creation_rate: u32,
}

impl Default for ConnectionQuotaConfig {
    fn default() -> ConnectionQuotaConfig {
        ConnectionQuotaConfig {
            max_connections: usize::MAX,
            max_creation_rate: u32::MAX,
            max_per_ip: usize::MAX,
            max_per_ip_overrides: BTreeMap::new(),
            listeners: BTreeMap::new(),
        }
    }
}

impl Default for ListenerQuotas {
    fn default() -> ListenerQuotas {
        ListenerQuotas { max_connections: usize::MAX, max_creation_rate: u32::MAX }
    }
}
