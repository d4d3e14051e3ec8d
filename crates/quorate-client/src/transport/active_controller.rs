//! Finds the active controller, with no other permission than the request needs.
//!
//! The client tries the controller that was active last, then its bootstrap servers, then those
//! that were active before:
//!
//! 1. It checks that the server responds, so that no request is lost in a frozen one. Steps 1 and 2
//!    have no effect, so they run at several servers if the first is slow (`server_search.rs`).
//! 2. Unless it has a reason to take the server for the active one, it asks DescribeCluster which
//!    one is. That needs ALTER on the cluster, or the permission of an observer. After a refusal it
//!    never asks again, and tries each server in turn.
//! 3. It sends the request. Only a response that says "not the active controller" makes it go on to
//!    the next server. CreateDelegationToken must not run twice, so a request without an effect
//!    gets that response in its place.
//! 4. It gives up a request at which three leaders have failed (`retry_budget.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::messages::{
    ApiKey, ApiRequest, ApiVersionsRequest, DescribeClusterRequest, RenewDelegationTokenRequest,
    Response,
};
use quorate_types::{Address, ErrorCode};
use tokio::time::{Instant, timeout};

use super::box_future::BoxFuture;
use super::client::ClientInner;
use super::connection::connect_timeout_error;
use super::probe::{PROBE_INTERVAL, PROBE_TIMEOUT};
use super::retry_budget::{FailedAttempt, LATE_AFTER, RetryBudget};
use super::server_search::ServerSearch;
use super::{ClientError, Connection};

/// A connection to a live server, and the active controller if the server was asked for it.
type Candidate = (Arc<Connection>, Option<Address>);

/// What a client knows about the controllers.
#[derive(Debug, Default)]
pub(super) struct KnownControllers {
    /// The controller that was active at the last request.
    active: Option<Address>,
    /// All controllers that were active at some request. They may outlive the bootstrap servers.
    once_active: BTreeSet<Address>,
    /// Whether DescribeCluster was refused.
    is_describe_refused: bool,
}

impl ClientInner {
    /// Sends a request to the active controller. See the [module](self).
    pub(super) async fn send_to_active_controller<R: ApiRequest>(
        &self,
        request: &R,
        budget: &RetryBudget,
    ) -> Result<R::Response, ClientError> {
        // A leader that resigns during a voter change responds like one that never led, although
        // the change may take effect. So it is never retried, and its receiver is always looked up.
        // Both need the same permission.
        let is_voter_change =
            matches!(request.api(), ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter);
        let remembered = self.controllers.lock().active.clone();
        let is_token_creation = request.api() == ApiKey::CreateDelegationToken;

        let mut search = ServerSearch::new(self, self.controller_candidates());
        let mut named = BTreeSet::new();
        let mut refusal = None;
        loop {
            let is_presumed_active = |address: &Address| {
                let is_remembered = remembered.as_ref() == Some(address) && !is_voter_change;
                is_remembered || named.contains(address)
            };
            let check = |address| self.check_candidate(is_presumed_active(&address), address);
            let Some((address, (server, described))) = search.next_response(check).await else {
                return refusal.ok_or_else(|| search.into_error());
            };

            // Each named controller is tried once, so servers that name each other cause no loop.
            if let Some(active) = described {
                if named.insert(active.clone()) {
                    search.prefer(active);
                }
                continue;
            }

            if is_token_creation && self.refuses_tokens(&server).await? {
                let reason = "it is not the active controller".to_owned();
                search.record_error(ClientError::NoController { server: address.clone(), reason });
            } else {
                let response = self
                    .send_attempt(&server, request, is_presumed_active(&address), budget)
                    .await?;
                if !is_not_controller_response(&response) {
                    self.remember_active_controller(address);
                    return server.convert_response::<R>(response);
                }

                // The server has resigned meanwhile, and its successor may commit the token.
                if is_token_creation {
                    self.forget_active_controller(&address);
                    return server.convert_response::<R>(response);
                }
                refusal = Some(server.convert_response::<R>(response)?);
            }
            self.forget_active_controller(&address);
            named.insert(address);

            // A former leader probably knows its successor, and may be the only server that can be
            // reached.
            if let Ok(Some(active)) = self.describe_active_controller(&server).await
                && named.insert(active.clone())
            {
                search.prefer(active);
            }
        }
    }

    /// Steps 3 and 4 at one server.
    async fn send_attempt<R: ApiRequest>(
        &self,
        server: &Connection,
        request: &R,
        is_presumed_active: bool,
        budget: &RetryBudget,
    ) -> Result<Response, ClientError> {
        let sent_at = Instant::now();
        let result = self.send_unless_frozen(server, request).await;

        // On a slow link, even a standby needs a long time to receive and refuse a large request.
        let is_transferring = server.progress().postponed_until(Duration::MAX).is_some();
        let is_late = sent_at.elapsed() >= LATE_AFTER && !is_transferring;
        let attempt = match &result {
            Ok(response) if is_not_controller_response(response) => {
                FailedAttempt::NotController { is_late }
            }
            Err(ClientError::TimedOut { .. }) => FailedAttempt::TimedOut,
            Err(ClientError::Disconnected { .. }) => {
                FailedAttempt::Disconnected { is_late, is_presumed_active }
            }
            _ => return result,
        };

        budget.record(server.server(), attempt);
        budget.check(request.api())?;
        result
    }

    /// All servers that may be the active controller, the most likely one first.
    fn controller_candidates(&self) -> Vec<Address> {
        let bootstrap = self.metadata().servers();
        let known = self.controllers.lock();
        let all = known.active.iter().chain(&bootstrap).chain(&known.once_active);

        let mut seen = BTreeSet::new();
        all.filter(|server| seen.insert(*server)).cloned().collect()
    }

    /// Steps 1 and 2.
    fn check_candidate(
        &self,
        is_presumed_active: bool,
        address: Address,
    ) -> BoxFuture<'_, Result<Candidate, ClientError>> {
        Box::pin(async move {
            let server = self.connect_to_live_server(&address).await?;
            if is_presumed_active {
                return Ok((server, None));
            }
            let active = self.describe_active_controller(&server).await?;
            Ok((server, active))
        })
    }

    /// Whether any request has reached an active controller directly.
    pub(super) fn knows_controllers(&self) -> bool {
        !self.controllers.lock().once_active.is_empty()
    }

    /// Whether a server refuses requests about tokens because it is not the active controller. The
    /// renewal of a token without a secret changes nothing, and needs no permission.
    async fn refuses_tokens(&self, server: &Connection) -> Result<bool, ClientError> {
        let response =
            self.send_unless_frozen(server, &RenewDelegationTokenRequest::default()).await?;
        Ok(is_not_controller_response(&response))
    }

    pub(super) fn remember_active_controller(&self, address: Address) {
        let mut known = self.controllers.lock();
        known.once_active.insert(address.clone());
        known.active = Some(address);
    }

    fn forget_active_controller(&self, address: &Address) {
        self.controllers.lock().active.take_if(|active| active == address);
    }

    /// A connection to a server that has just responded.
    async fn connect_to_live_server(
        &self,
        address: &Address,
    ) -> Result<Arc<Connection>, ClientError> {
        if let Some(open) = self.existing_connection(address) {
            let request = ApiVersionsRequest::from_quorate();
            let sent_at = Instant::now();
            match timeout(PROBE_INTERVAL, open.send(&request)).await {
                Ok(Ok(_)) => return Ok(open),
                // The server may have restarted.
                Ok(Err(_)) => open.close(),
                // A new connection shows whether the server is silent, or only this connection.
                Err(_) => self.discard_connection_if_silent(address, sent_at),
            }
        }

        let opening = self.connect_to(address);
        let opened = self.probes.unless_frozen(address, &self.config, None, opening).await;
        opened.unwrap_or_else(|| Err(connect_timeout_error(address, PROBE_TIMEOUT)))
    }

    async fn send_unless_frozen<R: ApiRequest>(
        &self,
        server: &Connection,
        request: &R,
    ) -> Result<Response, ClientError> {
        let exchange = async {
            let sending = server.send_any(request, self.config.request_timeout);
            match self
                .probes
                .unless_frozen(server.server(), &self.config, Some(server), sending)
                .await
            {
                Some(result) => result.map(|(_version, response)| response),
                None => {
                    server.close();
                    let server = server.server().clone();
                    let api = request.api();
                    Err(ClientError::TimedOut { server, api, timeout: PROBE_TIMEOUT })
                }
            }
        };
        self.track_response(server.server(), exchange).await
    }

    /// The address of the active controller, which every controller knows. `None` if this client
    /// cannot ask for it.
    async fn describe_active_controller(
        &self,
        controller: &Connection,
    ) -> Result<Option<Address>, ClientError> {
        if self.controllers.lock().is_describe_refused {
            return Ok(None);
        }

        let request = DescribeClusterRequest {
            endpoint_type: DescribeClusterRequest::CONTROLLERS,
            ..Default::default()
        };
        let response = self.send_unless_frozen(controller, &request).await?;
        let cluster = controller.convert_response::<DescribeClusterRequest>(response)?;
        let unknown = |reason: String| ClientError::NoController {
            server: controller.server().clone(),
            reason,
        };
        match cluster.error_code {
            ErrorCode::None => {}
            // Controllers do not register at an old metadata.version.
            ErrorCode::ClusterAuthorizationFailed | ErrorCode::UnsupportedVersion => {
                self.controllers.lock().is_describe_refused = true;
                return Ok(None);
            }
            error => {
                let message = cluster.error_message.unwrap_or_default();
                return Err(unknown(format!("{error} {message}")));
            }
        }

        let active = cluster
            .brokers
            .iter()
            .find(|node| node.broker_id == cluster.controller_id)
            .ok_or_else(|| unknown("an election is in progress".to_owned()))?;
        let port = u16::try_from(active.port).map_err(|error| unknown(error.to_string()))?;
        Ok(Some(Address::new(active.host.clone(), port)))
    }
}

/// Whether the server has refused the whole request because it is not the active controller.
fn is_not_controller_response(response: &Response) -> bool {
    let is_not_leader = |code| code == ErrorCode::NotLeaderOrFollower;
    match response {
        Response::DescribeQuorum(response) => {
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.any(|partition| is_not_leader(partition.error_code))
        }
        Response::Fetch(response) => {
            let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            partitions.any(|partition| is_not_leader(partition.error_code))
        }
        Response::TransferLeader(response) => is_not_leader(response.error_code),

        // A leader that resigns may have begun the change.
        Response::AddRaftVoter(_) | Response::RemoveRaftVoter(_) => false,

        // Every controller handles these.
        Response::DescribeCluster(_) | Response::DescribeConfigs(_) => false,

        _ => {
            let mut has_refusal = false;
            let mut has_success = false;
            response.for_each_error_code(|code| {
                has_refusal |= code == ErrorCode::NotController;
                has_success |= code.is_none();
            });
            has_refusal && !has_success
        }
    }
}
