//! Keeps the connections of a client within one cluster.
//!
//! An address can pass to a server of another cluster, for example when containers restart. Most
//! requests name no cluster, so that server would handle them. So:
//!
//! 1. Each new connection requests the cluster id of its server.
//! 2. A client without an expected id compares the first id that it gets with those at all its
//!    other addresses. If they differ, it uses none of the servers. Otherwise that id is the
//!    expected one from then on.
//! 3. A server of another cluster than the expected one is refused, like a server that is down.
//!
//! Step 2 waits only briefly for a silent server. So a client without an id can still choose the
//! wrong cluster, if no server of the right one responds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use quorate_protocol::extensions::{ClusterIdentity, Extension};
use quorate_protocol::messages::{ApiKey, ApiVersionsRequest, DescribeClusterRequest};
use quorate_types::Address;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::box_future::BoxFuture;
use super::{ClientError, Connection, ConnectionConfig, Resolver};
use crate::connection_protocol::FLEXIBLE_API_VERSIONS_VERSION;

/// How long a silent server is waited for, beyond the time that the first server has needed.
const SILENT_SERVER_WAIT: Duration = Duration::from_millis(500);

/// The same once most servers have named their cluster. If they agree, a late one could not outvote
/// them.
const SILENT_MINORITY_WAIT: Duration = Duration::from_millis(150);

/// Opens connections to the servers of one cluster. A server of another cluster counts as down.
///
/// [`Client`](super::Client) already connects this way. Use the connector in a client that manages
/// its own [`Connection`]s, so that an address which has passed to another cluster does not receive
/// your requests.
///
/// Without a configured cluster id, the connector first compares the ids at all addresses. That
/// discovery has limits:
///
/// - A silent address delays the first connection by 150 ms if most addresses have responded, and
///   otherwise by half a second. An address that refuses the connection causes no delay.
/// - The connector chooses the wrong cluster if a server of another cluster responds during that
///   wait, but none of your own servers does.
/// - Apache Kafka's controllers reveal their cluster id only to clients with Alter on the cluster.
///   Other clients cannot check which cluster such a controller belongs to.
#[derive(Debug)]
pub struct ClusterConnector {
    bootstrap_servers: BTreeSet<Address>,
    config: ConnectionConfig,
    cluster_id: OnceLock<String>,
    /// It outlives the callers that stop waiting, so that callers with short timeouts complete it
    /// together.
    comparison: Mutex<Option<Comparison>>,
}

/// Step 2 while it runs.
#[derive(Debug)]
struct Comparison {
    /// The time at which another server would respond if it were as fast as the first.
    expected_at: Instant,
    cluster_ids: BTreeMap<Address, String>,
    requests: JoinSet<Option<(Address, String)>>,
}

impl ClusterConnector {
    /// A connector for the cluster in `config`, or else for the cluster of these servers.
    pub fn new(
        bootstrap_servers: impl IntoIterator<Item = Address>,
        config: ConnectionConfig,
    ) -> ClusterConnector {
        ClusterConnector {
            bootstrap_servers: bootstrap_servers.into_iter().collect(),
            cluster_id: config.cluster_id.clone().map(OnceLock::from).unwrap_or_default(),
            config,
            comparison: Mutex::default(),
        }
    }

    /// The id of the cluster, once it is known.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.get().map(String::as_str)
    }

    /// The configuration of the next connection.
    pub fn config(&self) -> ConnectionConfig {
        ConnectionConfig { cluster_id: self.cluster_id.get().cloned(), ..self.config.clone() }
    }

    /// Connects to any server of the cluster. Silent servers cost the caller at most a quarter of
    /// its `time_limit`.
    ///
    /// # Errors
    /// As [`Connection::open`], and [`ClientError::SeveralClusters`].
    pub async fn open(
        &self,
        server: &Address,
        time_limit: Duration,
    ) -> Result<Connection, ClientError> {
        self.open_boxed(server, time_limit).await
    }

    fn open_boxed<'a>(
        &'a self,
        server: &'a Address,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<Connection, ClientError>> {
        Box::pin(async move {
            self.prefetch_addresses();
            let started_at = Instant::now();
            let connection = Connection::open_and_identify(server, &self.config()).await?;

            if let Some(found) = connection.cluster_id() {
                let latency = started_at.elapsed();
                let expected =
                    self.learn_cluster_id(server, found, latency, time_limit / 4).await?;
                check_cluster_id(server, expected, found)?;
            }
            Ok(connection)
        })
    }

    /// Looks up all bootstrap servers at once. Otherwise slow lookups would hide the others from
    /// step 2, and would delay the first failover.
    pub(super) fn prefetch_addresses(&self) {
        if self.config.socket_address.is_none() {
            for server in &self.bootstrap_servers {
                Resolver::global().prefetch(&server.host, Duration::MAX);
            }
        }
    }

    /// The expected id. If there is none yet, it is the one `found` at `server`, unless other
    /// servers contradict that.
    async fn learn_cluster_id(
        &self,
        server: &Address,
        found: &str,
        latency: Duration,
        wait_max: Duration,
    ) -> Result<&str, ClientError> {
        let mut running = self.comparison.lock().await;
        if let Some(known) = self.cluster_id() {
            return Ok(known);
        }

        let comparison = running.get_or_insert_with(|| self.start_comparison(server, latency));
        comparison.cluster_ids.insert(server.clone(), found.to_owned());
        let latest = Instant::now() + wait_max.min(latency + SILENT_SERVER_WAIT);
        loop {
            let has_majority = 2 * comparison.cluster_ids.len() > self.bootstrap_servers.len();
            let wait = if has_majority { SILENT_MINORITY_WAIT } else { SILENT_SERVER_WAIT };
            let deadline = latest.min(comparison.expected_at + wait);
            match timeout_at(deadline, comparison.requests.join_next()).await {
                Ok(Some(response)) => comparison.cluster_ids.extend(response.ok().flatten()),
                Ok(None) | Err(_) => break,
            }
        }

        // After a contradiction the next caller compares again, because the other server may be
        // gone by then.
        let cluster_ids = running.take().map(|ended| ended.cluster_ids).unwrap_or_default();
        check_one_cluster(cluster_ids)?;
        Ok(self.cluster_id.get_or_init(|| found.to_owned()))
    }

    fn start_comparison(&self, first: &Address, latency: Duration) -> Comparison {
        let request = |server: &Address| {
            let server = server.clone();
            let config = self.config.clone();
            async move {
                let connection = Connection::open_and_identify(&server, &config).await.ok()?;
                Some((server, connection.cluster_id()?.to_owned()))
            }
        };
        let others = self.bootstrap_servers.iter().filter(|server| *server != first);
        Comparison {
            expected_at: Instant::now() + latency,
            cluster_ids: BTreeMap::new(),
            requests: others.map(request).collect(),
        }
    }
}

/// Checks that servers belong to one cluster, given the cluster id that each server has reported.
///
/// # Errors
/// [`ClientError::SeveralClusters`] if the ids differ.
pub fn check_one_cluster(
    cluster_ids: impl IntoIterator<Item = (Address, String)>,
) -> Result<(), ClientError> {
    let mut clusters: BTreeMap<String, Vec<Address>> = BTreeMap::new();
    for (server, cluster_id) in cluster_ids {
        clusters.entry(cluster_id).or_default().push(server);
    }
    if clusters.len() > 1 {
        return Err(ClientError::SeveralClusters { clusters });
    }
    Ok(())
}

pub(super) fn check_cluster_id(
    server: &Address,
    expected: &str,
    found: &str,
) -> Result<(), ClientError> {
    if found == expected {
        return Ok(());
    }
    let expected = expected.to_owned();
    let found = Some(found.to_owned());
    Err(ClientError::OtherCluster { server: server.clone(), expected, found })
}

/// Step 1. `None` if the server has no cluster yet, or does not name it to this client.
pub(super) async fn request_cluster_id(server: &Connection) -> Result<Option<String>, ClientError> {
    // Brokers describe the cluster to anybody. Controllers do that only with a permission and a
    // leader, so ours also name it in ApiVersions.
    let is_broker = server.versions(ApiKey::Metadata).is_some();
    let api_versions = server.versions(ApiKey::ApiVersions);
    if !is_broker
        && api_versions.is_some_and(|versions| versions.max >= FLEXIBLE_API_VERSIONS_VERSION)
    {
        let mut request = ApiVersionsRequest::from_quorate();
        ClusterIdentity::new(None).add_to(&mut request.unknown_tags);
        let response = server.send(&request).await?;
        if let Some(identity) = ClusterIdentity::find_in(&response.unknown_tags) {
            return Ok(identity.cluster_id);
        }
    }

    let mut request = DescribeClusterRequest::default();
    if !is_broker {
        request.endpoint_type = DescribeClusterRequest::CONTROLLERS;
    }
    match server.send(&request).await {
        Ok(cluster) => Ok(Some(cluster.cluster_id).filter(|id| !id.is_empty())),
        Err(ClientError::Unsupported { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
