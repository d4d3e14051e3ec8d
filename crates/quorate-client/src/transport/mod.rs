//! Connections to brokers and controllers, on tokio.

mod active_controller;
pub mod blocking;
mod box_future;
mod client;
mod cluster_connector;
mod connection;
mod error;
mod hedging;
mod leader_confirmation;
mod probe;
mod progress;
mod resolver;
mod retry;
mod retry_budget;
mod server_search;
mod stream;
mod tcp;

use std::net::SocketAddr;
use std::time::Duration;

use quorate_sasl::Credentials;

pub use self::client::{Client, PartitionLeader};
pub use self::cluster_connector::{ClusterConnector, check_one_cluster};
pub use self::connection::Connection;
pub use self::error::ClientError;
pub use self::hedging::{HedgedAttempts, hedging_delay};
pub use self::progress::TransferProgress;
pub use self::resolver::Resolver;
pub use self::retry::RetryPolicy;
pub use self::retry_budget::RetryBudget;
pub use self::tcp::connect_tcp;

/// How to connect to servers. By default, connections are neither encrypted nor authenticated.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConnectionConfig {
    /// `client.id`: the name of this client in the logs and metrics of servers.
    pub client_id: String,
    /// The cluster that the servers must belong to. A [`Client`] ignores the servers of other
    /// clusters. Without an id, the client refuses addresses of different clusters, and stays with
    /// the cluster that it has found first.
    ///
    /// Kafka's own controllers name their cluster only to clients with Alter on the cluster. Other
    /// clients cannot verify the cluster id of these controllers.
    pub cluster_id: Option<String>,
    /// The TLS configuration, if the servers use TLS.
    #[cfg(feature = "tls")]
    pub tls: Option<std::sync::Arc<rustls::ClientConfig>>,
    /// The credentials, if the servers require SASL.
    pub credentials: Option<Credentials>,
    /// Where to connect instead of the address of the server, whose host name TLS still verifies.
    /// This suits a single server in the same process, or behind a tunnel.
    pub socket_address: Option<SocketAddr>,
    /// `socket.connection.setup.timeout.ms`: how long connecting may take, with TLS and SASL. The
    /// [lookup of the host name](Resolver::resolve) does not count.
    pub connect_timeout: Duration,
    /// `request.timeout.ms`: how long to wait for a response. [`Duration::MAX`] means no limit. A
    /// large request or response may take longer while it [makes progress](TransferProgress).
    pub request_timeout: Duration,
}

impl ConnectionConfig {
    /// The default with this timeout, for connecting and for each response.
    pub fn with_timeout(timeout: Duration) -> ConnectionConfig {
        ConnectionConfig {
            connect_timeout: timeout,
            request_timeout: timeout,
            ..ConnectionConfig::default()
        }
    }
}

impl Default for ConnectionConfig {
    fn default() -> ConnectionConfig {
        ConnectionConfig {
            client_id: "quorate".to_owned(),
            cluster_id: None,
            #[cfg(feature = "tls")]
            tls: None,
            credentials: None,
            socket_address: None,
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
        }
    }
}
