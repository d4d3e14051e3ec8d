//! A client of a cluster: it finds brokers, leaders and the active controller.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_protocol::messages::{ApiKey, ApiRequest};
use quorate_types::{Address, ErrorCode, LeaderEpoch, MonoTime, NodeId, OffsetAndEpoch, Rng};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use super::active_controller::KnownControllers;
use super::box_future::BoxFuture;
use super::connection::{connect_timeout_error, wait_for_address};
use super::probe::Probes;
use super::progress::timeout_unless_postponed;
use super::retry_budget::RetryBudget;
use super::server_search::{FailedServers, ServerSearch};
use super::{ClientError, ClusterConnector, Connection, ConnectionConfig, RetryPolicy};
use crate::{
    ClientMetadata, ClientMetadataConfig, ClusterSnapshot, MetadataRequestId, MissingMetadata,
};

/// Older metadata is requested again before it is used.
const MAX_METADATA_AGE: Duration = Duration::from_secs(1);

/// How long to wait for a topic that a broker does not know. It may have been created a moment ago.
const NEW_TOPIC_TIMEOUT: Duration = Duration::from_secs(2);

/// The retries of a request to the active controller. Its caller limits their time, and that of the
/// last attempt.
const CONTROLLER_RETRIES: RetryPolicy = RetryPolicy::new(Duration::MAX, Duration::from_millis(500));

/// The leader of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionLeader {
    /// The broker's id.
    pub id: NodeId,
    /// The broker's host and port for clients.
    pub address: Address,
    /// The leader epoch; `None` if the cluster is too old to return it.
    pub epoch: Option<LeaderEpoch>,
}

/// A client of a Kafka cluster.
///
/// The client connects to servers when they are needed, and again after a connection broke or its
/// login expired. A request is sent only once, since the client cannot know whether it is safe to
/// retry. Clones share connections and metadata.
///
/// A server that does not accept a connection delays the attempt on the next server by at most
/// 250 ms. A server that leaves a request unanswered is tried last afterwards, even if the caller
/// has dropped that request.
///
/// A client stays within [one cluster](ConnectionConfig::cluster_id). Unless the cluster id is
/// configured, the client asks all its servers for their cluster ids when it first connects, and
/// waits up to half a second for servers that do not respond.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<ClientInner>,
}

#[derive(Debug)]
pub(super) struct ClientInner {
    pub(super) config: ConnectionConfig,
    connector: ClusterConnector,
    started_at: Instant,
    metadata: Mutex<ClientMetadata>,
    /// Held while metadata is requested, so that concurrent callers share one request.
    update_lock: tokio::sync::Mutex<()>,
    /// The first caller that needs a connection opens it for all.
    connections: Mutex<BTreeMap<Address, Arc<OnceCell<Arc<Connection>>>>>,
    pub(super) failed_servers: Mutex<FailedServers>,
    pub(super) controllers: Mutex<KnownControllers>,
    pub(super) probes: Probes,
}

impl Client {
    /// Connects to a cluster. `servers` are the addresses of some brokers, as `host:port` separated
    /// by commas.
    ///
    /// # Errors
    /// If none of the servers can be reached, or they belong to different clusters.
    pub async fn connect(servers: &str) -> Result<Client, ClientError> {
        Client::connect_with(servers, ConnectionConfig::default()).await
    }

    /// Connects with TLS, credentials or timeouts. The servers may also be controllers, which know
    /// the active controller but no topics.
    ///
    /// # Errors
    /// If none of the servers can be reached, if either side rejects the other, or if they belong
    /// to different clusters.
    pub async fn connect_with(
        servers: &str,
        config: ConnectionConfig,
    ) -> Result<Client, ClientError> {
        let client = Client::connect_lazily(servers, config)?;
        client.shared.connect_to_any().await?;
        Ok(client)
    }

    /// A client that connects at its first request, so the servers may still be down.
    ///
    /// # Errors
    /// If an address is invalid.
    pub fn connect_lazily(servers: &str, config: ConnectionConfig) -> Result<Client, ClientError> {
        let bootstrap: Vec<Address> =
            servers.split(',').map(str::parse).collect::<Result<_, _>>()?;
        let connector = ClusterConnector::new(bootstrap.clone(), config.clone());
        let metadata = ClientMetadataConfig {
            max_age: MAX_METADATA_AGE,
            request_timeout: config.request_timeout,
            auto_create_topics: false,
            ..ClientMetadataConfig::new(bootstrap)
        };

        let seed = getrandom::u64().unwrap_or_default();
        Ok(Client {
            shared: Arc::new(ClientInner {
                config,
                connector,
                started_at: Instant::now(),
                metadata: Mutex::new(ClientMetadata::new(metadata, Rng::new(seed))),
                update_lock: tokio::sync::Mutex::default(),
                connections: Mutex::default(),
                failed_servers: Mutex::default(),
                controllers: Mutex::default(),
                probes: Probes::default(),
            }),
        })
    }

    /// The configured cluster id, or else the id that the servers have reported. `None` until the
    /// id is known.
    pub fn cluster_id(&self) -> Option<&str> {
        self.shared.connector.cluster_id()
    }

    /// The current leader of a partition, from metadata that is at most a second old. Waits for a
    /// leader if there is none, for at most `request_timeout`.
    ///
    /// # Errors
    /// If the partition does not exist or has no leader, or if no broker responds.
    pub async fn leader(
        &self,
        topic: &str,
        partition: i32,
    ) -> Result<PartitionLeader, ClientError> {
        let shared = &*self.shared;
        let started = shared.now();
        let deadline = started + shared.config.request_timeout;
        loop {
            // The update has to contain the topic.
            shared.metadata().add_topic(shared.now(), topic);
            shared.update_metadata_until(deadline).await?;
            let (reason, patience) = match shared.find_leader(topic, partition) {
                Ok(leader) => return Ok(leader),
                Err(missing) => missing,
            };
            if shared.now() >= deadline.min(started + patience) {
                return Err(ClientError::NoLeader { topic: topic.to_owned(), partition, reason });
            }
            shared.metadata().request_update();
        }
    }

    /// The brokers of the cluster, and the topics that this client has used, at most a second old.
    ///
    /// # Errors
    /// If no broker responds within `request_timeout`.
    pub async fn metadata(&self) -> Result<Arc<ClusterSnapshot>, ClientError> {
        let deadline = self.shared.now() + self.shared.config.request_timeout;
        self.shared.update_metadata_until(deadline).await?;
        Ok(self.shared.metadata().snapshot().clone())
    }

    /// Reports an error code in a response, such as `NOT_LEADER_OR_FOLLOWER`. If the error means
    /// that the metadata is outdated, [`leader`](Client::leader) requests the metadata again.
    pub fn invalidate_metadata_on_error(&self, error: ErrorCode) {
        self.shared.metadata().request_update_on_error(error);
    }

    /// Sends a request to any server.
    ///
    /// # Errors
    /// If no server can be reached, or there is no valid response in time.
    pub async fn send<R: ApiRequest>(&self, request: &R) -> Result<R::Response, ClientError> {
        let server = self.shared.connect_to_any().await?;
        self.shared.send(&server, request).await
    }

    /// Runs `check` against the servers of this client, and returns the first success. Use it to
    /// find a server with some property, for example the leader.
    ///
    /// A slow server does not delay the check of the next server, but its result still counts.
    /// Several checks may therefore run concurrently, and must not have side effects.
    ///
    /// # Errors
    /// The error of each server, if none has passed.
    pub async fn find_server<T, E, F>(
        &self,
        check: impl Fn(Arc<Connection>) -> F,
    ) -> Result<T, Vec<E>>
    where
        E: From<ClientError>,
        F: Future<Output = Result<T, E>>,
    {
        let errors = Mutex::new(Vec::new());
        let attempt = |server: Address| {
            let check = &check;
            let errors = &errors;
            async move {
                let checked = match self.shared.connect_to(&server).await {
                    Ok(connection) => check(connection).await,
                    Err(error @ ClientError::SeveralClusters { .. }) => return Err(error),
                    Err(error) => Err(error.into()),
                };
                checked.map_err(|error| {
                    // Only the caller can rank its errors, so the search gets one that says
                    // nothing.
                    errors.lock().push(error);
                    ClientError::NoMetadata
                })
            }
        };

        let servers = self.shared.metadata().servers();
        let mut search = ServerSearch::new(&self.shared, servers);
        let found = search.next_response(attempt).await;
        found.map(|(_, value)| value).ok_or_else(|| match search.into_error() {
            error @ ClientError::SeveralClusters { .. } => vec![error.into()],
            _ => errors.into_inner(),
        })
    }

    /// Sends a request to a certain broker.
    ///
    /// # Errors
    /// If the broker is unknown or cannot be reached, or there is no valid response in time.
    pub async fn send_to<R: ApiRequest>(
        &self,
        broker: NodeId,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let metadata = self.metadata().await?;
        let node = metadata.nodes.get(&broker).ok_or(ClientError::UnknownBroker(broker))?;
        let server = self.shared.connect_to(&node.address).await?;
        self.shared.send(&server, request).await
    }

    /// Whether this client is connected to controllers instead of brokers.
    ///
    /// # Errors
    /// If no server can be reached.
    pub async fn uses_controllers(&self) -> Result<bool, ClientError> {
        Ok(self.shared.knows_controllers() || is_controller(&*self.shared.connect_to_any().await?))
    }

    /// Sends a request to the active controller: directly if this client is connected to
    /// controllers, otherwise through a broker, which forwards it.
    ///
    /// The client remembers the active controller, and needs no other permission than the request
    /// does. Without ALTER on the cluster, the client cannot ask for the active controller and
    /// tries its servers in turn, so list all controllers.
    ///
    /// If a controller becomes silent during the request, the client gives up on that controller
    /// when a probe has had no response for two seconds. The request is sent to another controller
    /// only if it has not been sent yet, or if the response says that the receiver is not the
    /// active controller. If all controllers say so, that response is returned. A slow request to a
    /// live controller is never retried. CreateDelegationToken and changes of the voters are not
    /// retried after any response, because a leader that resigns may have begun them.
    ///
    /// # Errors
    /// If there is no active controller, or no valid response in time.
    pub async fn send_to_controller<R: ApiRequest>(
        &self,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        self.send_with_budget(request, &RetryBudget::default()).await
    }

    /// Like [`send_to_controller`](Self::send_to_controller), for one attempt of your own retry
    /// loop. Pass the same `budget` to all attempts of a request. Attempts through a broker do not
    /// count, because the client cannot see which controllers receive them.
    ///
    /// # Errors
    /// Also [`ClientError::OutcomeUnknown`] when the budget is used up.
    pub async fn send_with_budget<R: ApiRequest>(
        &self,
        request: &R,
        budget: &RetryBudget,
    ) -> Result<R::Response, ClientError> {
        budget.check(request.api())?;

        // The remembered controller may have outlived all bootstrap servers.
        if self.shared.knows_controllers() {
            return self.shared.send_to_active_controller(request, budget).await;
        }

        let server = self.shared.connect_to_any().await?;
        if is_controller(&server) {
            self.shared.send_to_active_controller(request, budget).await
        } else {
            self.shared.send(&server, request).await
        }
    }

    /// Returns an end offset of the metadata log that covers every change which was acknowledged
    /// before this call, and the epoch of the leader that has committed it. The servers must be
    /// controllers, which may be Kafka's.
    ///
    /// A leader that is cut off is never confirmed. With Kafka's controllers, the call therefore
    /// waits for the next commit, which takes up to half a second in an idle cluster. The
    /// client needs the permission to fetch the log.
    ///
    /// Controllers that were formatted or recovered separately are several quorums with one cluster
    /// id. To detect this split brain, the call then waits for the other servers, for at most
    /// `wait_for_others`. Only a server that is silent or cut off uses up that time.
    ///
    /// # Errors
    /// If no leader is confirmed within `request_timeout`, or all servers refuse this client.
    /// [`ClientError::SeveralLeaders`], which a failover during the call can cause too.
    pub async fn committed_metadata_end(
        &self,
        cluster_id: &str,
        wait_for_others: Duration,
    ) -> Result<OffsetAndEpoch, ClientError> {
        self.committed_metadata_end_boxed(cluster_id, wait_for_others).await
    }

    fn committed_metadata_end_boxed<'a>(
        &'a self,
        cluster_id: &'a str,
        wait_for_others: Duration,
    ) -> BoxFuture<'a, Result<OffsetAndEpoch, ClientError>> {
        Box::pin(self.shared.confirm_leader(cluster_id, wait_for_others))
    }

    /// Like [`send_to_controller`](Self::send_to_controller), for an idempotent request. The
    /// request is retried while there is no response, or the response `is_transient`, for at most
    /// `request_timeout` in total. If the last attempt has a transient response, that response is
    /// returned. A transfer that [makes progress](super::TransferProgress) may end after that time.
    ///
    /// # Errors
    /// At once after a [permanent](ClientError::is_permanent) error, such as a failed login.
    /// [`ClientError::OutcomeUnknown`] after [three leaders have failed](RetryBudget) to respond.
    /// Otherwise [`ClientError::ControllerTimedOut`].
    pub async fn send_with_retries<R: ApiRequest>(
        &self,
        request: &R,
        is_transient: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response, ClientError> {
        self.send_attempts::<R, _>(|_| request, is_transient).await
    }

    /// Like [`send_with_retries`](Self::send_with_retries), but builds each attempt's request. The
    /// argument of `request` is the number of earlier attempts that have had no response. Such an
    /// attempt may still reach a controller later.
    ///
    /// # Errors
    /// As for `send_with_retries`.
    pub async fn send_attempts<R: ApiRequest, B: Borrow<R>>(
        &self,
        request: impl Fn(u32) -> B,
        is_transient: impl Fn(&R::Response) -> bool,
    ) -> Result<R::Response, ClientError> {
        let limit = self.shared.config.request_timeout;
        let last = Mutex::new(None);
        let budget = RetryBudget::default();
        let unanswered = AtomicU32::new(0);

        let attempt = || async {
            let request = request(unanswered.load(Ordering::Relaxed));
            let result = self.send_with_budget(request.borrow(), &budget).await;
            if result.as_ref().is_err_and(|error| !error.is_retriable()) {
                unanswered.fetch_add(1, Ordering::Relaxed);
            }
            if !result.as_ref().map_or_else(ClientError::is_transient, &is_transient) {
                return Some(result);
            }
            *last.lock() = Some(result);
            None
        };

        // Progress prolongs only the running attempt. Otherwise large refusals could be retried
        // forever.
        let started_at = Instant::now();
        let should_retry = |result: &Option<_>| result.is_none() && started_at.elapsed() < limit;
        let attempts = Box::pin(CONTROLLER_RETRIES.run(attempt, should_retry));
        let postponed_until = || self.shared.postponed_until(limit);
        if let Ok(Some(result)) = timeout_unless_postponed(limit, postponed_until, attempts).await {
            return result;
        }

        // The last error may say that nothing was sent, but another attempt may have taken effect.
        let reason = match last.into_inner() {
            Some(Ok(response)) => return Ok(response),
            Some(Err(error)) => error.to_string(),
            None => "the first attempt has not ended".to_owned(),
        };
        Err(ClientError::ControllerTimedOut {
            api: request(0).borrow().api(),
            timeout: limit,
            reason,
        })
    }
}

/// Controllers do not support Metadata.
fn is_controller(server: &Connection) -> bool {
    server.versions(ApiKey::Metadata).is_none()
}

impl ClientInner {
    fn now(&self) -> MonoTime {
        MonoTime::ZERO + self.started_at.elapsed()
    }

    pub(super) fn metadata(&self) -> MutexGuard<'_, ClientMetadata> {
        self.metadata.lock()
    }

    /// The leader of a partition in the current metadata, or why it is missing and how long to wait
    /// for it.
    fn find_leader(
        &self,
        topic: &str,
        partition: i32,
    ) -> Result<PartitionLeader, (String, Duration)> {
        let metadata = self.metadata();
        metadata.snapshot().check_partition(topic, partition).map_err(|missing| {
            let patience = match missing {
                MissingMetadata::Rejected(_) => Duration::ZERO,
                _ => NEW_TOPIC_TIMEOUT,
            };
            (missing.to_string(), patience)
        })?;
        let current = metadata.leader(topic, partition);
        let reason = "none of its in-sync replicas is online";
        let node = current.node.ok_or((reason.to_owned(), self.config.request_timeout))?;
        Ok(PartitionLeader { id: node.id, address: node.address, epoch: current.epoch })
    }

    /// Updates the metadata if it is outdated. Retries the request until a broker responds, or
    /// until the deadline.
    async fn update_metadata_until(&self, deadline: MonoTime) -> Result<(), ClientError> {
        let version = self.metadata().version();
        let _turn = self.update_lock.lock().await;
        let mut last_error = None;
        loop {
            let now = self.now();
            let (is_current, next, due) = {
                let mut metadata = self.metadata();
                // After an update, metadata without a leader or a topic still counts as outdated.
                // Without brokers the client has only returned to the bootstrap servers.
                let is_updated =
                    metadata.version() > version && !metadata.snapshot().nodes.is_empty();
                let is_current = is_updated || !metadata.needs_update(now);
                let next = (!is_current).then(|| metadata.next_request(now)).flatten();
                (is_current, next, metadata.deadline())
            };

            if is_current {
                return Ok(());
            }
            if now >= deadline {
                return Err(last_error.unwrap_or(ClientError::NoMetadata));
            }
            let Some(next) = next else {
                sleep(due.min(deadline).since(now).max(Duration::from_millis(1))).await;
                continue;
            };

            let pending = PendingUpdate { shared: self, id: next.id };
            let attempt = async {
                let connected = timeout(deadline.since(now), self.connect_to_any()).await;
                let server = connected.unwrap_or(Err(ClientError::NoMetadata))?;

                // If it does not respond, there is time to try another one.
                let timeout = deadline.since(self.now()) / 2;
                let response = server.send_with_timeout(&next.request, timeout);
                self.track_response(server.server(), response).await
            };

            match attempt.await {
                Ok((version, response)) => {
                    self.metadata().on_response(self.now(), next.id, version, &response);
                }
                Err(error) if error.is_permanent() => return Err(error),
                // The last attempt may have had no time.
                Err(error) => drop(last_error.get_or_insert(error)),
            }
            drop(pending);
        }
    }

    /// Sends a request, and requests new metadata if the server does not respond.
    async fn send<R: ApiRequest>(
        &self,
        server: &Connection,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let response = self.track_response(server.server(), server.send(request)).await;
        if matches!(response, Err(ClientError::Disconnected { .. } | ClientError::TimedOut { .. }))
        {
            self.metadata().request_update_on_error(ErrorCode::NetworkException);
        }
        response
    }

    /// A connection to any broker, or to a bootstrap server if no broker can be reached.
    fn connect_to_any(&self) -> BoxFuture<'_, Result<Arc<Connection>, ClientError>> {
        Box::pin(async move {
            let known = self.metadata().servers();
            match self.connect_to_first_reachable(&known).await {
                Ok(server) => Ok(server),
                Err(error) => {
                    let bootstrap = {
                        let mut metadata = self.metadata();
                        metadata.on_no_usable_node(self.now());
                        metadata.servers()
                    };
                    if bootstrap == known {
                        Err(error)
                    } else {
                        self.connect_to_first_reachable(&bootstrap).await
                    }
                }
            }
        })
    }

    /// A connection to one of the servers, if possible an open one.
    async fn connect_to_first_reachable(
        &self,
        servers: &[Address],
    ) -> Result<Arc<Connection>, ClientError> {
        if let Some(open) = servers.iter().find_map(|server| self.existing_connection(server)) {
            return Ok(open);
        }

        let mut search = ServerSearch::new(self, servers.to_vec());
        let connect = |server| async move { self.connect_to(&server).await };
        match search.next_response(connect).await {
            Some((_, connection)) => Ok(connection),
            None => Err(search.into_error()),
        }
    }

    pub(super) fn existing_connection(&self, server: &Address) -> Option<Arc<Connection>> {
        let connections = self.connections.lock();
        let connection = connections.get(server)?.get()?;
        connection.is_usable().then(|| connection.clone())
    }

    /// The time until which the transfers of this client postpone a timeout of length `limit`.
    fn postponed_until(&self, limit: Duration) -> Option<Instant> {
        let connections = self.connections.lock();
        connections
            .values()
            .filter_map(|connection| connection.get()?.progress().postponed_until(limit))
            .max()
    }

    /// Lets later requests open a new connection, unless this one has responded since that time.
    /// The requests on it continue.
    pub(super) fn discard_connection_if_silent(&self, server: &Address, since: Instant) {
        let mut connections = self.connections.lock();
        let connection = connections.get(server).and_then(|shared| shared.get());
        if connection.is_some_and(|connection| !connection.has_responded_since(since)) {
            connections.remove(server);
        }
    }

    /// The connection to a server, which is opened if necessary.
    pub(super) async fn connect_to(
        &self,
        server: &Address,
    ) -> Result<Arc<Connection>, ClientError> {
        let shared = {
            let mut connections = self.connections.lock();
            let shared = connections.entry(server.clone()).or_default();
            if shared.get().is_some_and(|connection| !connection.is_usable()) {
                *shared = Arc::default();
            }
            shared.clone()
        };

        if !shared.initialized() {
            self.connector.prefetch_addresses();
            wait_for_address(server, &self.config).await?;
        }

        // The timeout includes the wait for the attempts of other callers.
        let time_limit = self.config.connect_timeout;
        let shortest_limit = time_limit.min(self.config.request_timeout);
        let open = || async { self.connector.open(server, shortest_limit).await.map(Arc::new) };
        match timeout(time_limit, shared.get_or_try_init(open)).await {
            Ok(opened) => opened.cloned(),
            Err(_) => Err(connect_timeout_error(server, time_limit)),
        }
    }
}

/// A metadata request. If its caller stops waiting, it has failed.
struct PendingUpdate<'a> {
    shared: &'a ClientInner,
    id: MetadataRequestId,
}

impl Drop for PendingUpdate<'_> {
    fn drop(&mut self) {
        // This has no effect after a response.
        self.shared.metadata().on_failure(self.shared.now(), self.id);
    }
}
