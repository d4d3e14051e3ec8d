//! The client of a service.
//!
//! A request starts at the node that has responded last. If that refuses it, or is silent for a
//! share of the timeout, the request is also sent to the next one, and so on. Earlier attempts stay
//! open, so a short timeout does not cut off nodes that are only slow. While a large request or
//! response makes progress, the client only waits.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::{ClientError, ConnectionConfig, HedgedAttempts, hedging_delay};
use quorate_runtime::ClientSecurity;
use quorate_types::ErrorCode;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::client_connections::{ClientConnections, ConnectionInUse, SharedConnection};
use crate::client_request::{
    ANY_EPOCH, ClientRequest, RequestAttempts, decode_read_response, forward_timeout, is_forwarded,
};
use crate::completed_requests::ServiceRequestId;
use crate::state_machine::{EncodingError, StateMachine};

/// How long a request is retried by default, and at most.
pub(crate) const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// After this time without a response the client tries another node, and earlier if its timeout is
/// short.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The requests that a client sends at a time. Further ones wait in the client: in a socket their
/// attempts would time out, and the retries would add to the load.
pub(crate) const MAX_IN_FLIGHT_REQUESTS: usize = 512;

/// The pause between two attempts.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(10);

/// The reason why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No leader was found in time. The request had no effect.
    #[error("no leader of the service was found at {addresses} in time; the request had no effect")]
    Unavailable {
        /// The nodes that were tried.
        addresses: String,
    },
    /// The request was sent, but there was no response in time, or three leaders in a row have
    /// failed before they responded. It may have taken effect, or may still do so.
    #[error(
        "there was no response in time, or from three leaders in a row; the request may have taken effect, or may still do so"
    )]
    OutcomeUnknown,
    /// The request was not sent, because it has waited for half of its timeout behind other
    /// requests of the same client, which sends 512 at a time. The service is too slow for this
    /// load, or has no leader. The request had no effect.
    #[error(
        "the request was not sent, because too many earlier ones of this client still wait for the service; it had no \
         effect; submit fewer requests, and check that the service has a leader"
    )]
    Overloaded,
    /// The request, its records or its response are too large. The request had no effect.
    ///
    /// A request may have 8 MiB, or [`StateMachine::MAX_REQUEST_BYTES`]. A request may produce
    /// 10,000 records, which may have 8 MiB together with the response, because the log stores the
    /// response for retries. The response to a request without records may have 30 MiB.
    #[error(
        "the request had no effect because it exceeds a limit: 8 MiB for the request unless the service sets less, \
         10,000 records, 8 MiB for the records together with the response, 30 MiB for a response without records"
    )]
    TooLarge,
    /// An earlier attempt with this id was completed, but the service has not kept its response.
    /// The service keeps 256 MiB of responses, but drops a response above 1 MiB if its request
    /// produced no records. This attempt had no effect.
    #[error(
        "an earlier attempt of the request was completed, but its response is no longer known; read the state to \
         see its outcome"
    )]
    ResponseLost,
    /// The service panicked on this request. The leader's log has the reason. The request had no
    /// effect.
    #[error("the service failed on this request; the log of the leader has the reason")]
    Failed,
    /// This node did not receive the latest changes in time. Read from another node.
    #[error("this node did not receive the latest changes in time")]
    NodeBehind,
    /// The leader has rejected the change of the voters. The request had no effect.
    #[error("the leader has rejected the change: {0}")]
    Rejected(String),
    /// The addresses belong to different deployments, or all belong to a deployment other than this
    /// client's. The text names the deployments. The request had no effect.
    #[error("{0}")]
    WrongCluster(String),
    /// One side cannot read the messages of the other: they run different versions of the service.
    #[error("the client and the node have different versions of the service: {0}")]
    Incompatible(String),
}

/// A client of a service. The client finds the leader, and retries requests whose outcome it does
/// not know. A retried request takes effect only once. Clones share the connections.
///
/// A client stays with one deployment: the deployment with [its cluster id](Self::with_cluster_id),
/// or else the first deployment that it finds. Restored nodes are a new deployment, and need a new
/// client.
pub struct Client<S> {
    connections: Arc<ClientConnections>,
    timeout: Duration,
    service: PhantomData<fn() -> S>,
}

/// The response to an attempt, or `None` if another attempt is necessary.
type AttemptResult = Option<Result<Bytes, RequestError>>;

/// The configuration of a client's connections.
pub(crate) fn connection_config(security: &ClientSecurity) -> ConnectionConfig {
    let mut config = security.connection_config();
    config.connect_timeout = ATTEMPT_TIMEOUT;
    config.client_id = "quorate-service".to_owned();
    // Each attempt has its own time limit.
    config.request_timeout = Duration::MAX;
    config
}

impl<S> Clone for Client<S> {
    fn clone(&self) -> Self {
        Client { connections: Arc::clone(&self.connections), ..*self }
    }
}

impl<S: StateMachine> Client<S> {
    /// A client of the nodes at these addresses, separated by commas. It connects when it is first
    /// used.
    pub fn new(addresses: &str) -> Client<S> {
        let addresses = addresses.split(',').map(|address| address.trim().to_owned());
        let config = connection_config(&ClientSecurity::default());
        Client {
            connections: Arc::new(ClientConnections::new(addresses.collect(), config)),
            timeout: MAX_REQUEST_TIMEOUT,
            service: PhantomData,
        }
    }

    /// A client of the same nodes that connects with this configuration.
    pub(crate) fn with_config(self, mut config: ConnectionConfig) -> Client<S> {
        config.cluster_id = config.cluster_id.or(self.cluster_id().map(str::to_owned));
        let connections = ClientConnections::new(self.connections.addresses.clone(), config);
        Client { connections: Arc::new(connections), ..self }
    }

    /// Sets how connections to the nodes are encrypted, for example with `ClientSecurity::from_pem`
    /// (feature `tls`). A service authenticates its clients by their certificates, and supports no
    /// SASL credentials.
    #[must_use]
    pub fn with_client_security(self, security: ClientSecurity) -> Client<S> {
        self.with_config(connection_config(&security))
    }

    /// Uses only the nodes of the deployment with this id, which is `cluster.id` in their
    /// `meta.properties`. Without an id, the client refuses addresses of different deployments.
    #[must_use]
    pub fn with_cluster_id(self, cluster_id: &str) -> Client<S> {
        let mut config = self.connections.connector.config();
        config.cluster_id = Some(cluster_id.to_owned());
        self.with_config(config)
    }

    /// The id of this client's deployment; `None` until it is set or a node has named it.
    pub fn cluster_id(&self) -> Option<&str> {
        self.connections.connector.cluster_id()
    }

    /// Sets how long a request is retried. The default of 30 s is also the maximum, because the
    /// service remembers a request for a minute. A request tries every node within this time, even
    /// if some nodes do not respond.
    ///
    /// A large request or response may take longer while it moves at 16 KiB/s or more, unless the
    /// request was sent twice or has an [id of yours](Self::submit_with_id).
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Client<S> {
        let timeout = timeout.min(MAX_REQUEST_TIMEOUT);
        Client { timeout, ..self }
    }

    /// Submits a request and waits until its records are committed.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn submit(&self, request: S::Request) -> Result<S::Response, RequestError> {
        self.submit_encoded(ServiceRequestId::random(), S::encode(&request), false).await
    }

    /// Submits a request with an id. If a request with this id has taken effect before, returns its
    /// response and changes nothing. The service remembers the last 100,000 requests, and all
    /// requests of the last minute.
    ///
    /// Create one id with `ServiceRequestId::random()`, and pass it on every attempt, including the
    /// first.
    ///
    /// # Errors
    /// See [`RequestError`]. After [`RequestError::OutcomeUnknown`] submit the request again with
    /// the same id. The timeout of the retry must end within a minute after the first submission
    /// began.
    pub async fn submit_with_id(
        &self,
        id: ServiceRequestId,
        request: S::Request,
    ) -> Result<S::Response, RequestError> {
        self.submit_encoded(id, S::encode(&request), true).await
    }

    async fn submit_encoded(
        &self,
        id: ServiceRequestId,
        request: Result<Vec<u8>, EncodingError>,
        is_retry: bool,
    ) -> Result<S::Response, RequestError> {
        let request = ClientRequest::Submit {
            id,
            is_retry,
            max_epoch: ANY_EPOCH,
            request: request.map_err(incompatible_versions)?.into(),
        };
        S::decode(&self.send(request).await?).map_err(incompatible_versions)
    }

    /// Begins a linearizable read. Returns the offset that the state must have reached.
    pub(crate) async fn begin_linearizable_read(&self) -> Result<i64, RequestError> {
        let response = self.send(ClientRequest::Read).await?;
        let end = decode_read_response(&response);
        end.ok_or_else(|| incompatible_versions("an offset was expected".into()))
    }

    pub(crate) async fn remove_voter(&self, id: i32) -> Result<(), RequestError> {
        // An attempt at a leader that has just failed would make the outcome unknown. A read has no
        // effect, and ends when there is a working leader.
        if self.begin_linearizable_read().await.is_err() {
            return Err(RequestError::Unavailable {
                addresses: self.connections.addresses.join(","),
            });
        }

        self.send(ClientRequest::RemoveVoter { id, is_retry: false }).await?;
        Ok(())
    }

    /// Retries a request until there is a response or the time is over.
    async fn send(&self, request: ClientRequest) -> Result<Bytes, RequestError> {
        let attempts = Mutex::new(RequestAttempts::new(request)?);
        let deadline = Instant::now() + self.timeout;

        // Under lasting overload each request would otherwise be sent just before its deadline, and
        // none would succeed.
        let permits = &self.connections.request_permits;
        let _permit = match permits.try_acquire() {
            Ok(permit) => Ok(permit),
            Err(_) => timeout(self.timeout / 2, permits.acquire())
                .await
                .map_err(|_| RequestError::Overloaded)?,
        };

        self.send_until_response(&attempts, deadline).await.unwrap_or_else(|| {
            if attempts.lock().may_take_effect() {
                return Err(RequestError::OutcomeUnknown);
            }
            Err(RequestError::Unavailable { addresses: self.connections.addresses.join(",") })
        })
    }

    /// Sends the request to one node after the other, with at most one open attempt for each.
    /// `None` if there is no response at the deadline.
    async fn send_until_response(
        &self,
        attempts: &Mutex<RequestAttempts>,
        deadline: Instant,
    ) -> Option<Result<Bytes, RequestError>> {
        let node_count = self.connections.addresses.len();
        // The wait for a permit may have used a part of the timeout.
        let mut now = Instant::now();
        let time_left = deadline.saturating_duration_since(now);
        let next_node_delay = hedging_delay(time_left, node_count).min(ATTEMPT_TIMEOUT);

        let first = self.connections.first_node();
        let mut next_node = first.index;
        let mut open_attempts = HedgedAttempts::<OpenAttempt, _>::default();
        loop {
            let is_free = |node: &usize| open_attempts.keys().all(|attempt| attempt.node != *node);
            let mut nodes = (0..node_count).map(|skip| (next_node + skip) % node_count);
            if let Some(node) = nodes.find(is_free) {
                let time_limit = attempts.lock().attempt_timeout();
                let connection = self.connections.connection(node);
                let attempt =
                    OpenAttempt { node, began: now, time_limit, connection: connection.shared() };
                open_attempts.push(attempt, self.send_attempt(node, connection, attempts));
                next_node = node + 1;
            }

            // One timer serves all time limits, because timers are a large part of the cost of a
            // request.
            let expiries = open_attempts.keys().map(OpenAttempt::expires_at);
            let mut wait_end = expiries.fold(deadline.min(now + next_node_delay), Instant::min);
            let ended = loop {
                let ended = timeout_at(wait_end, open_attempts.next_ended()).await;
                if ended.is_err()
                    && let Some(later) =
                        self.postponed_until(open_attempts.keys(), attempts, deadline)
                {
                    wait_end = later;
                } else {
                    break ended;
                }
            };
            let failed = match ended {
                Ok((attempt, Some(response))) => {
                    first.on_response(attempt.node);
                    return Some(response);
                }
                Ok((attempt, None)) => Some(attempt),
                Err(_elapsed) => None,
            };

            now = Instant::now();
            if now >= deadline {
                return None;
            }

            // The time of an attempt is over in this client, or in the node that has forwarded it.
            let expired = open_attempts.cancel_if(|attempt| {
                attempt.expires_at() <= now && attempt.postponed_until(self.timeout).is_none()
            });
            for attempt in expired.into_iter().chain(failed) {
                if now - attempt.began >= forward_timeout(attempt.time_limit) {
                    attempts.lock().on_attempt_timeout();
                }
            }
        }
    }

    /// The time until which the client waits for a transfer. Another attempt would compete with it
    /// for the link.
    fn postponed_until<'a>(
        &self,
        open_attempts: impl Iterator<Item = &'a OpenAttempt>,
        attempts: &Mutex<RequestAttempts>,
        deadline: Instant,
    ) -> Option<Instant> {
        let until =
            open_attempts.filter_map(|attempt| attempt.postponed_until(self.timeout)).max()?;

        // A retry must arrive while the service remembers the request, or the request could take
        // effect twice.
        if attempts.lock().is_retry() {
            return (Instant::now() < deadline).then_some(until.min(deadline));
        }
        Some(until)
    }

    /// Sends the request to one node. An attempt that fails ends after the backoff.
    async fn send_attempt(
        &self,
        node: usize,
        connection: ConnectionInUse<'_>,
        attempts: &Mutex<RequestAttempts>,
    ) -> AttemptResult {
        let send = async {
            let connection = match connection.open(self.timeout).await {
                Ok(connection) => connection,
                Err(error) => return self.final_error(node, &error, &mut attempts.lock()).map(Err),
            };
            loop {
                let (attempt, request) = attempts.lock().next_attempt();
                let response = connection.send(&request).await.ok()?;
                if is_forwarded(&response) {
                    self.connections.on_request_forwarded(node);
                }

                // This node reaches the new leader, while the next node may be frozen.
                let has_found_leader = response.error_code == ErrorCode::FencedLeaderEpoch;
                let result = attempts.lock().on_response(attempt, response).transpose();
                if result.is_some() || !has_found_leader {
                    return result;
                }
            }
        };

        if let Some(response) = send.await {
            connection.keep();
            return Some(response);
        }

        drop(connection);
        sleep(RETRY_BACKOFF).await;
        None
    }

    /// The error of a request whose connection to a node has failed, unless another attempt may
    /// succeed.
    fn final_error(
        &self,
        node: usize,
        error: &ClientError,
        attempts: &mut RequestAttempts,
    ) -> Option<RequestError> {
        let is_final = match error {
            ClientError::SeveralClusters { .. } => true,
            ClientError::OtherCluster { .. } => {
                attempts.foreign_nodes.insert(node);
                attempts.foreign_nodes.len() == self.connections.addresses.len()
            }
            _ => false,
        };
        let is_without_effect = !attempts.may_take_effect();
        (is_final && is_without_effect).then(|| RequestError::WrongCluster(error.to_string()))
    }
}

/// An attempt that has not ended.
struct OpenAttempt {
    node: usize,
    began: Instant,
    time_limit: Duration,
    connection: SharedConnection,
}

impl OpenAttempt {
    fn expires_at(&self) -> Instant {
        self.began + self.time_limit
    }

    /// The time until which a transfer on its connection keeps the attempt open.
    fn postponed_until(&self, request_timeout: Duration) -> Option<Instant> {
        // An earlier transfer says nothing about a node that has been silent for this whole
        // attempt.
        let silence_max = self.time_limit.min(request_timeout).min(self.began.elapsed());
        self.connection.get()?.progress().postponed_until(silence_max)
    }
}

fn incompatible_versions(error: EncodingError) -> RequestError {
    RequestError::Incompatible(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::Changes;

    struct Nothing;

    impl StateMachine for Nothing {
        type State = ();
        type Record = ();
        type Request = ();
        type Response = ();

        fn apply((): &mut (), (): &()) {}

        fn snapshot((): ()) -> impl Iterator<Item = ()> + Send + 'static {
            std::iter::empty()
        }

        fn handle(&self, _: &mut Changes<'_, Self>, (): &()) -> Result<(), crate::EarlyReturn> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn an_attempt_at_a_silent_node_doubles_the_time_limit_once() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::<Nothing>::new(&silent.local_addr().unwrap().to_string());

        // The time limits of the attempt and of its connection end together. The deadline is before
        // a second attempt could count as late.
        let attempts = Mutex::new(RequestAttempts::new(ClientRequest::Read).unwrap());
        let deadline = Instant::now() + 2 * ATTEMPT_TIMEOUT;
        assert_eq!(client.send_until_response(&attempts, deadline).await, None);
        assert_eq!(attempts.lock().attempt_timeout(), 2 * ATTEMPT_TIMEOUT);
    }

    #[tokio::test]
    async fn a_request_that_has_waited_tries_every_node_in_the_time_that_is_left() {
        let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = silent.each_ref().map(|socket| socket.local_addr().unwrap().to_string());
        let client = Client::<Nothing>::new(&addresses.join(","));

        let attempts = Mutex::new(RequestAttempts::new(ClientRequest::Read).unwrap());
        let deadline = Instant::now() + ATTEMPT_TIMEOUT - RETRY_BACKOFF;
        assert_eq!(client.send_until_response(&attempts, deadline).await, None);
        for listener in silent {
            listener.set_nonblocking(true).unwrap();
            listener.accept().expect("the client has connected");
        }
    }
}
