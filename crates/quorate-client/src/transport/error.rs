//! The errors of requests.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_protocol::messages::ApiKey;
use quorate_types::{Address, InvalidAddress, NodeId};

use crate::ProtocolError;

/// The reason why a client has no response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// A server's address is invalid.
    #[error(transparent)]
    InvalidAddress(#[from] InvalidAddress),
    /// No connection could be opened. No request was sent.
    #[error("cannot connect to {server}: {source}")]
    Connect {
        /// The server.
        server: Address,
        /// The cause.
        source: io::Error,
    },
    /// The server rejected the client's credentials.
    #[error("{server} rejected the login: {reason}")]
    Authentication {
        /// The server.
        server: Address,
        /// The server's message.
        reason: String,
    },
    /// The server does not belong to the expected cluster, or to the cluster that this client has
    /// used so far. No request was sent.
    #[error(
        "{server} belongs to {}, not to {expected:?}; correct the address or the cluster id, or start this client \
         again if its cluster was replaced",
        .found.as_ref().map_or("another cluster".to_owned(), |id| format!("the cluster {id:?}"))
    )]
    OtherCluster {
        /// The server.
        server: Address,
        /// The cluster of this client.
        expected: String,
        /// The cluster of the server, unless the server reveals its cluster id only after a login.
        found: Option<String>,
    },
    /// The addresses belong to different clusters, and the client has no
    /// [cluster id](super::ConnectionConfig::cluster_id) that says which cluster is right. No
    /// request was sent.
    #[error(
        "the addresses belong to different clusters: {}; correct the addresses, or give the id of the right cluster",
        clusters_text(.clusters)
    )]
    SeveralClusters {
        /// The servers that have responded, by their cluster ids.
        clusters: BTreeMap<String, Vec<Address>>,
    },
    /// The connection broke before there was a response. The request may have taken effect.
    #[error(
        "{server} closed the connection before it responded to {api}: it may have stopped, or require a login; the \
         request may have taken effect"
    )]
    Disconnected {
        /// The server.
        server: Address,
        /// The API.
        api: ApiKey,
    },
    /// There was no response in time. The request may have taken effect.
    #[error(
        "{server} did not respond to {api} within {timeout:?}; the request may have taken effect"
    )]
    TimedOut {
        /// The server.
        server: Address,
        /// The API.
        api: ApiKey,
        /// The timeout.
        timeout: Duration,
    },
    /// The server supports no version of the API that this client supports.
    #[error("{server} supports no version of {api} that this client supports{}", unsupported_api_hint(*.api))]
    Unsupported {
        /// The server.
        server: Address,
        /// The API.
        api: ApiKey,
    },
    /// The request could not be sent, or its response is invalid.
    #[error("{server}: {error}")]
    Protocol {
        /// The server.
        server: Address,
        /// The error.
        error: ProtocolError,
    },
    /// The leader of a partition could not be determined.
    #[error("partition {partition} of {topic} has no known leader: {reason}")]
    NoLeader {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// The reason.
        reason: String,
    },
    /// No broker has returned the cluster's metadata in time.
    #[error("no broker has returned the metadata of the cluster in time")]
    NoMetadata,
    /// There is no such broker in the cluster's metadata.
    #[error("the cluster has no broker {0}, or it is not running")]
    UnknownBroker(NodeId),
    /// A controller does not serve the metadata log to this client.
    #[error("{server} refuses to send the metadata log: {error}")]
    FetchRefused {
        /// The controller.
        server: Address,
        /// The error that the controller has returned.
        error: quorate_types::ErrorCode,
    },
    /// The controllers have no leader.
    #[error("{server} knows no active controller: {reason}")]
    NoController {
        /// The controller that was asked.
        server: Address,
        /// The reason.
        reason: String,
    },
    /// The timeout expired while the client looked for the active controller or waited for its
    /// response. The request may have taken effect.
    #[error(
        "no active controller has responded to {api} within {timeout:?} ({reason}); the request may have taken \
         effect"
    )]
    ControllerTimedOut {
        /// The API.
        api: ApiKey,
        /// The timeout.
        timeout: Duration,
        /// The error of the last attempt.
        reason: String,
    },
    /// Three leaders in different epochs have each received the request and never returned its
    /// result, so the client has [given it up](super::RetryBudget). The request may have taken
    /// effect. Find the cause before you send it again, because each attempt can cause an election.
    #[error(
        "outcome unknown: {} leaders in a row ({}) received {api} and then stopped responding or lost the \
         leadership, so it is not sent again; the request may have taken effect; look for a slow manager, \
         placer or policy in the logs of those controllers",
        .leaders.len(),
        .leaders.iter().map(Address::to_string).collect::<Vec<_>>().join(", ")
    )]
    OutcomeUnknown {
        /// The API.
        api: ApiKey,
        /// The leaders, in the order in which they received the request.
        leaders: Vec<Address>,
    },
    /// Two controllers with the same cluster id have each committed a record as the leader.
    #[error(
        "both {one} and {other} lead the cluster, so each may lack changes of the other; if that lasts, \
         compare them with `quorate health`, and stop the wrong one"
    )]
    SeveralLeaders {
        /// The first leader.
        one: Address,
        /// The second leader.
        other: Address,
    },
    /// The blocking client could not start its runtime.
    #[error("the client could not start: {0}")]
    Runtime(io::Error),
}

/// What to do if an API is not supported.
fn unsupported_api_hint(api: ApiKey) -> &'static str {
    match api {
        ApiKey::Metadata => ", as controllers do not; use the address of a broker",
        ApiKey::CallManager => "; use the addresses of controllers that have a manager",
        ApiKey::TransferLeader => "; only a controller of quorate can transfer its leadership",
        ApiKey::DescribeOfflinePartitions | ApiKey::ElectReplicas => {
            "; only an active controller of quorate can elect a chosen replica"
        }
        _ => "",
    }
}

fn clusters_text(clusters: &BTreeMap<String, Vec<Address>>) -> String {
    let describe = |(id, servers): (&String, &Vec<Address>)| {
        format!(
            "{id:?} at {}",
            servers.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
        )
    };
    clusters.iter().map(describe).collect::<Vec<_>>().join(" and ")
}

impl ClientError {
    /// Whether every attempt fails until the credentials, the addresses or the cluster id are
    /// corrected, or the request was [given up](Self::OutcomeUnknown). Do not retry such an error.
    pub fn is_permanent(&self) -> bool {
        use ClientError::{Authentication, OtherCluster, SeveralClusters, Unsupported};
        matches!(
            self,
            Authentication { .. }
                | Unsupported { .. }
                | OtherCluster { .. }
                | SeveralClusters { .. }
                | ClientError::OutcomeUnknown { .. }
        )
    }

    /// Whether the request was not sent, and another server or attempt may have more success.
    pub fn is_retriable(&self) -> bool {
        matches!(self, ClientError::Connect { .. } | ClientError::NoController { .. })
    }

    /// Whether another attempt may succeed. This one may have taken effect.
    pub(super) fn is_transient(&self) -> bool {
        use ClientError::{Disconnected, NoMetadata, TimedOut};
        self.is_retriable() || matches!(self, Disconnected { .. } | TimedOut { .. } | NoMetadata)
    }

    pub(super) fn from_protocol_error(server: &Address, error: ProtocolError) -> ClientError {
        let server = server.clone();
        match error {
            ProtocolError::Unsupported(api) => ClientError::Unsupported { server, api },
            ProtocolError::Authentication(reason) => ClientError::Authentication { server, reason },
            ProtocolError::OtherCluster { expected, found } => {
                ClientError::OtherCluster { server, expected, found }
            }
            error => ClientError::Protocol { server, error },
        }
    }
}
