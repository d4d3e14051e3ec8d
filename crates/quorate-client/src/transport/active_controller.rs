//! Finds the active controller, with no other permission than the request needs.
//!
//! The client tries the controller that was active last, then its bootstrap servers, then those that were active before:
//!
//! 1. It checks that the server responds, so that no request is lost in a frozen one.
//! 2. Unless it has a reason to take the server for the active one, it asks DescribeCluster which one is. That needs
//!    ALTER on the cluster. After a refusal it never asks again, and tries each server in turn.
//! 3. It sends the request. Only a response that says "not the active controller" makes it go on to the next server.
//!    CreateDelegationToken must not run twice, so a request without an effect gets that response in its place.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_protocol::messages::{
    ApiKey, ApiRequest, ApiVersionsRequest, DescribeClusterRequest, RenewDelegationTokenRequest,
    Response,
};
use quorate_types::{Address, ErrorCode};

use super::client::ClientInner;
use super::probe::{PROBE_TIMEOUT, frozen_error, unless_frozen};
use super::{ClientError, Connection};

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
    ) -> Result<R::Response, ClientError> {
        // A leader that resigns during a voter change responds like one that never led, although the change may take
        // effect. So it is never repeated, and its receiver is always looked up. Both need the same permission.
        let is_voter_change =
            matches!(request.api(), ApiKey::AddRaftVoter | ApiKey::RemoveRaftVoter);
        let remembered = self.controllers.lock().active.clone();
        let is_token_creation = request.api() == ApiKey::CreateDelegationToken;

        // Each server with whether it is taken for the active controller.
        let mut others = self.metadata().servers();
        let once_active = self.controllers.lock().once_active.clone();
        others.extend(
            once_active.into_iter().filter(|server| !others.contains(server)).collect::<Vec<_>>(),
        );
        let others = others.into_iter().map(|server| (server, false));
        let mut candidates: VecDeque<_> =
            remembered.map(|server| (server, !is_voter_change)).into_iter().chain(others).collect();
        let mut unusable = BTreeSet::new();
        let mut outcome = Err(ClientError::NoMetadata);

        while let Some((address, is_presumed_active)) = candidates.pop_front() {
            if unusable.contains(&address) {
                continue;
            }
            let server = match self.connect_to_live_server(&address).await {
                Ok(server) => server,
                Err(error) => {
                    self.forget_active_controller(&address);
                    unusable.insert(address);
                    outcome = outcome.or(Err(error));
                    continue;
                }
            };

            if !is_presumed_active {
                match self.describe_active_controller(&server).await {
                    Ok(None) => {}
                    Ok(Some(active)) => {
                        candidates.push_front((active, true));
                        continue;
                    }
                    Err(error) => {
                        outcome = outcome.or(Err(error));
                        continue;
                    }
                }
            }

            let is_refused = is_token_creation
                && self
                    .refuses_tokens(&server)
                    .await
                    .inspect_err(|_| self.forget_active_controller(&address))?;
            if is_refused {
                let reason = "it is not the active controller".to_owned();
                outcome = Err(ClientError::NoController { server: address.clone(), reason });
            } else {
                let response = self
                    .send_unless_frozen(&server, request)
                    .await
                    .inspect_err(|_| self.forget_active_controller(&address))?;
                if !is_not_controller_response(&response) {
                    let mut known = self.controllers.lock();
                    known.once_active.insert(address.clone());
                    known.active = Some(address);
                    return server.convert_response::<R>(response);
                }
                outcome = Ok(server.convert_response::<R>(response)?);
            }
            self.forget_active_controller(&address);

            // The server has resigned meanwhile, and its successor may commit the token.
            if is_token_creation && !is_refused {
                return outcome;
            }

            // A former leader probably knows its successor, and may be the only server that can be reached.
            if is_presumed_active && !self.controllers.lock().is_describe_refused {
                let active = self.describe_active_controller(&server).await;
                candidates.extend(active.ok().flatten().map(|active| (active, true)));
            }
            unusable.insert(address);
        }
        outcome
    }

    /// Whether any request has reached an active controller directly.
    pub(super) fn knows_controllers(&self) -> bool {
        !self.controllers.lock().once_active.is_empty()
    }

    /// Whether a server refuses requests about tokens because it is not the active controller. The renewal of a token
    /// without a secret changes nothing, and needs no permission.
    async fn refuses_tokens(&self, server: &Connection) -> Result<bool, ClientError> {
        let response =
            self.send_unless_frozen(server, &RenewDelegationTokenRequest::default()).await?;
        Ok(is_not_controller_response(&response))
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
            match unless_frozen(address, &self.config, open.send(&request)).await {
                Some(Ok(_)) => return Ok(open),
                // The server may have restarted.
                Some(Err(_)) => open.close(),
                None => {
                    open.close();
                    return Err(frozen_error(address));
                }
            }
        }

        let opened = unless_frozen(address, &self.config, self.connect_to(address)).await;
        opened.unwrap_or_else(|| Err(frozen_error(address)))
    }

    async fn send_unless_frozen<R: ApiRequest>(
        &self,
        server: &Connection,
        request: &R,
    ) -> Result<Response, ClientError> {
        let sending = server.send_any(request, self.config.request_timeout);
        match unless_frozen(server.server(), &self.config, sending).await {
            Some(result) => result.map(|(_version, response)| response),
            None => {
                server.close();
                let (server, api) = (server.server().clone(), request.api());
                Err(ClientError::TimedOut { server, api, timeout: PROBE_TIMEOUT })
            }
        }
    }

    /// The address of the active controller, which every controller knows. `None` if this client cannot ask for it.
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
    macro_rules! codes {
        ($items:expr) => {
            $items.iter().map(|item| item.error_code).collect()
        };
    }

    let codes: Vec<ErrorCode> = match response {
        Response::AllocateProducerIds(response) => vec![response.error_code],
        Response::AlterPartition(response) => vec![response.error_code],
        Response::AlterPartitionReassignments(response) => vec![response.error_code],
        Response::AssignReplicasToDirs(response) => vec![response.error_code],
        Response::BrokerHeartbeat(response) => vec![response.error_code],
        Response::BrokerRegistration(response) => vec![response.error_code],
        Response::CallManager(response) => vec![response.error_code],
        Response::ControllerRegistration(response) => vec![response.error_code],
        Response::CreateDelegationToken(response) => vec![response.error_code],
        Response::ElectLeaders(response) => vec![response.error_code],
        Response::Envelope(response) => vec![response.error_code],
        Response::ExpireDelegationToken(response) => vec![response.error_code],
        Response::ListPartitionReassignments(response) => vec![response.error_code],
        Response::RenewDelegationToken(response) => vec![response.error_code],
        Response::UnregisterBroker(response) => vec![response.error_code],
        Response::UnregisterController(response) => vec![response.error_code],
        Response::UpdateFeatures(response) => vec![response.error_code],
        Response::AlterClientQuotas(response) => codes!(response.entries),
        Response::AlterConfigs(response) => codes!(response.responses),
        Response::AlterUserScramCredentials(response) => codes!(response.results),
        Response::CreateAcls(response) => codes!(response.results),
        Response::CreatePartitions(response) => codes!(response.results),
        Response::CreateTopics(response) => codes!(response.topics),
        Response::DeleteAcls(response) => codes!(response.filter_results),
        Response::DeleteTopics(response) => codes!(response.responses),
        Response::IncrementalAlterConfigs(response) => codes!(response.responses),
        Response::DescribeQuorum(response) => {
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            return partitions.any(|it| it.error_code == ErrorCode::NotLeaderOrFollower);
        }
        Response::TransferLeader(response) => {
            return response.error_code == ErrorCode::NotLeaderOrFollower;
        }
        Response::Fetch(response) => {
            let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            return partitions.any(|it| it.error_code == ErrorCode::NotLeaderOrFollower);
        }
        _ => return false,
    };
    codes.contains(&ErrorCode::NotController) && !codes.contains(&ErrorCode::None)
}
