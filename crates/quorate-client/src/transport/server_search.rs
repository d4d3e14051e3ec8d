//! Finds a server that responds.
//!
//! A silent server cannot be told from a slow one before a timeout, and the caller may not wait
//! that long. So:
//!
//! 1. If a server has not responded after a short delay, the next one is tried too. Earlier
//!    attempts stay open.
//! 2. A server that fails or leaves a request unanswered comes last in later searches, until it
//!    responds again. A caller can drop a request at any time, so a guard records this when it is
//!    dropped.
//! 3. If nothing has arrived on its connection meanwhile, later requests open a new one. The server
//!    may be well, and only the packets of that connection lost.

use std::time::Duration;

use quorate_types::Address;
use tokio::time::{Instant, timeout};

use super::ClientError;
use super::client::ClientInner;
use super::hedging::{HedgedAttempts, hedging_delay};
use super::probe::PROBE_TIMEOUT;

/// The head start of an attempt before the next one begins. It is shorter if the client's timeout
/// is.
const MAX_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
const MIN_ATTEMPT_DELAY: Duration = Duration::from_millis(5);

/// How many failed servers are remembered. Their addresses can come from the network.
const MAX_FAILED_SERVERS: usize = 256;

/// The servers whose last attempt has failed or got no response, the most recent one last.
#[derive(Debug, Default)]
pub(super) struct FailedServers(Vec<Address>);

impl FailedServers {
    fn insert(&mut self, server: Address) {
        self.remove(&server);
        if self.0.len() == MAX_FAILED_SERVERS {
            self.0.remove(0);
        }
        self.0.push(server);
    }

    fn remove(&mut self, server: &Address) {
        self.0.retain(|failed| failed != server);
    }

    /// Moves the failed servers to the end. The others keep their order.
    fn sort(&self, servers: &mut [Address]) {
        servers.sort_by_key(|server| self.0.iter().position(|failed| failed == server));
    }
}

/// The servers that a caller waits for, and since when. Those that are left when it is dropped have
/// failed.
struct AwaitedServers<'a> {
    client: &'a ClientInner,
    servers: Vec<(Address, Instant)>,
}

impl AwaitedServers<'_> {
    fn on_response(&mut self, server: &Address) {
        self.servers.retain(|(awaited, _)| awaited != server);
        self.client.failed_servers.lock().remove(server);
    }
}

impl Drop for AwaitedServers<'_> {
    fn drop(&mut self) {
        // The first server has had the most time, so it goes to the very end. Otherwise the next
        // search could have the same order.
        for (server, since) in self.servers.drain(..).rev() {
            self.client.discard_connection_if_silent(&server, since);
            self.client.failed_servers.lock().insert(server);
        }
    }
}

impl ClientInner {
    /// Waits for an exchange with one server. The server has failed unless that succeeds.
    pub(super) async fn track_response<T>(
        &self,
        server: &Address,
        exchange: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let servers = vec![(server.clone(), Instant::now())];
        let mut awaited = AwaitedServers { client: self, servers };
        exchange.await.inspect(|_| awaited.on_response(server))
    }
}

/// A search among some servers. See the [module](self).
pub(super) struct ServerSearch<'a> {
    client: &'a ClientInner,
    /// The servers that have neither responded nor failed.
    servers: Vec<Address>,
    /// The most informative error so far.
    error: Option<ClientError>,
}

impl<'a> ServerSearch<'a> {
    pub(super) fn new(client: &'a ClientInner, servers: Vec<Address>) -> ServerSearch<'a> {
        ServerSearch { client, servers, error: None }
    }

    /// Lets the search continue at this server, also if it has failed before.
    pub(super) fn prefer(&mut self, server: Address) {
        self.client.failed_servers.lock().remove(&server);
        self.servers.retain(|other| *other != server);
        self.servers.insert(0, server);
    }

    /// Returns the first attempt that succeeds, and drops the others. Their servers stay in the
    /// search.
    pub(super) async fn next_response<T, F>(
        &mut self,
        attempt: impl Fn(Address) -> F,
    ) -> Option<(Address, T)>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let config = &self.client.config;
        let time_limit = config.connect_timeout.min(config.request_timeout);
        let delay = hedging_delay(time_limit, self.servers.len())
            .clamp(MIN_ATTEMPT_DELAY, MAX_ATTEMPT_DELAY);
        let patience_end = Instant::now() + PROBE_TIMEOUT.min(time_limit / 2);

        self.client.failed_servers.lock().sort(&mut self.servers);
        let mut untried = self.servers.clone().into_iter();
        let mut awaited = AwaitedServers { client: self.client, servers: Vec::new() };
        let mut attempts = HedgedAttempts::default();
        loop {
            // A silent server must not hide what another one has said, such as that the password is
            // wrong.
            let has_reason =
                self.error_rank() > Some(ErrorRank::Down) && Instant::now() >= patience_end;
            if let Some(server) = untried.next() {
                awaited.servers.push((server.clone(), Instant::now()));
                attempts.push(server.clone(), attempt(server));
            } else if attempts.is_empty() || has_reason {
                return None;
            }

            let Ok((server, result)) = timeout(delay, attempts.next_ended()).await else {
                continue;
            };
            self.servers.retain(|other| *other != server);
            match result {
                Ok(response) => {
                    awaited.on_response(&server);
                    return Some((server, response));
                }
                // Another attempt could miss one of the clusters, and would take the other for the
                // right one.
                Err(error @ ClientError::SeveralClusters { .. }) => {
                    self.error = Some(error);
                    return None;
                }
                Err(error) => self.record_error(error),
            }
        }
    }

    /// Keeps the error unless an earlier one says more.
    pub(super) fn record_error(&mut self, error: ClientError) {
        if Some(ErrorRank::of(&error)) >= self.error_rank() {
            self.error = Some(error);
        }
    }

    fn error_rank(&self) -> Option<ErrorRank> {
        self.error.as_ref().map(ErrorRank::of)
    }

    /// The reason why the search has found nothing.
    pub(super) fn into_error(self) -> ClientError {
        self.error.unwrap_or(ClientError::NoMetadata)
    }
}

/// How much an error says about the cluster, the least first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ErrorRank {
    /// It is the result only if all servers are foreign. One that is down may return.
    OtherCluster,
    Down,
    RejectsClient,
    AcceptsClient,
}

impl ErrorRank {
    fn of(error: &ClientError) -> ErrorRank {
        match error {
            ClientError::OtherCluster { .. } => ErrorRank::OtherCluster,
            ClientError::NoController { .. } => ErrorRank::AcceptsClient,
            error if error.is_transient() => ErrorRank::Down,
            _ => ErrorRank::RejectsClient,
        }
    }
}
