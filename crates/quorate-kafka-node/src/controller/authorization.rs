//! Authorization of requests on the cluster as a whole, by the published metadata.
//!
//! Permissions on single topics and other resources are checked where the request is handled, and
//! the ids in the requests of observers and workers in `node_permissions.rs`.
//!
//! Until this node has published what was committed before it started, only super users are served:
//! an ACL that denies the request may not be loaded yet.

use quorate_controller::__private::{
    acl_operation_name, cluster_authorization_error, denied_cluster_operation,
    required_cluster_operation,
};
use quorate_controller::{ApiError, RequestContext};
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_protocol::messages::api_properties::{ApiPermission, api_properties};
use quorate_protocol::messages::describe_configs::DescribeConfigsResult;
use quorate_protocol::messages::*;
use quorate_types::ErrorCode;

use super::node_permissions::NodePermission;
use super::published_state::ControllerView;

/// Why a request is denied as a whole.
pub(super) struct Denial {
    /// The error for the client.
    pub(super) error: ApiError,
    /// The reason for the audit trail.
    pub(super) reason: String,
}

/// What the sender of one request may do. All checks before the request's handler share it.
pub(super) struct Permissions<'a> {
    pub(super) view: ControllerView<'a>,
    pub(super) context: &'a RequestContext,
    pub(super) authorizer: ClientAuthorizer<'a>,
}

impl<'a> Permissions<'a> {
    pub(super) fn new(view: ControllerView<'a>, context: &'a RequestContext) -> Permissions<'a> {
        Permissions { view, context, authorizer: view.authorizer_for(context) }
    }

    /// Checks whether the client may call that API.
    pub(super) fn authorize(&self, api: ApiKey) -> Result<(), Denial> {
        let Permissions { view, authorizer, .. } = self;
        let needs_no_permission = api_properties(api).permission == ApiPermission::Anyone;
        if authorizer.is_unrestricted() || needs_no_permission {
            return Ok(());
        }

        let is_loaded = view.replica.is_loaded() && view.image.features().has_metadata_version();
        let (error, reason) = if is_loaded {
            let plugins = &view.config().plugins;
            let Some(operation) = denied_cluster_operation(plugins, authorizer, api) else {
                return Ok(());
            };
            let alternative = NodePermission::for_api(api);
            if alternative.is_some_and(|permission| permission.is_granted(authorizer)) {
                return Ok(());
            }

            let needed = acl_operation_name(operation);
            let error = cluster_authorization_error(operation);

            match plugins.manager_acl_topic().filter(|_| api == ApiKey::CallManager) {
                Some(topic) => {
                    let reason = format!(
                        "it requires WRITE on the topic {topic}, or {needed} on the cluster"
                    );
                    (ApiError::new(error.code, &reason), reason)
                }
                None => {
                    let other =
                        alternative.map(|permission| format!(", or {}", permission.acl_text()));
                    let other = other.unwrap_or_default();
                    (error, format!("it requires {needed} on the cluster{other}"))
                }
            }
        } else {
            let reason = "only super users are allowed until the metadata is loaded";
            // Our own clients should try again, here or at the active controller.
            let code = match api {
                ApiKey::CallManager | ApiKey::DescribeOfflinePartitions | ApiKey::ElectReplicas => {
                    ErrorCode::NotController
                }
                _ => ErrorCode::UnknownServerError,
            };
            (code.into(), reason.to_owned())
        };
        Err(Denial { error, reason })
    }

    /// Whether the client is allowed every request of an API, whatever resources it names.
    pub(super) fn is_allowed_as_a_whole(&self, api: ApiKey) -> bool {
        if self.authorizer.is_unrestricted() {
            return true;
        }

        // The request of an observer or a worker is denied if it names another node.
        let is_enough = |operation| {
            NodePermission::for_api(api).is_none() || self.authorizer.allows_cluster(operation)
        };
        required_cluster_operation(api).is_some_and(is_enough) && self.authorize(api).is_ok()
    }

    /// Whether the client may learn the peers and the first voters from ApiVersions.
    pub(super) fn can_read_status(&self) -> bool {
        self.authorize(ApiKey::Fetch).is_ok() || self.authorize(ApiKey::DescribeQuorum).is_ok()
    }
}

/// A response that contains only an error code.
macro_rules! with_code {
    ($response:ident, $error:expr) => {
        Response::from($response { error_code: $error.code, ..Default::default() })
    };
}

/// The same with an error message.
macro_rules! with_message {
    ($response:ident, $error:expr) => {
        Response::from($response {
            error_code: $error.code,
            error_message: $error.message.clone(),
            ..Default::default()
        })
    };
}

/// The response to a request that is rejected as a whole; `None` if its API has no error field.
pub(crate) fn error_response(request: Request, error: &ApiError) -> Option<Response> {
    Some(match request {
        Request::Fetch(_) => with_code!(FetchResponse, error),
        Request::FetchSnapshot(_) => with_code!(FetchSnapshotResponse, error),
        Request::Vote(_) => with_code!(VoteResponse, error),
        Request::BeginQuorumEpoch(_) => with_code!(BeginQuorumEpochResponse, error),
        Request::EndQuorumEpoch(_) => with_code!(EndQuorumEpochResponse, error),
        Request::UpdateRaftVoter(_) => with_code!(UpdateRaftVoterResponse, error),

        Request::AddRaftVoter(_) => with_message!(AddRaftVoterResponse, error),
        Request::RemoveRaftVoter(_) => with_message!(RemoveRaftVoterResponse, error),
        Request::TransferLeader(_) => with_message!(TransferLeaderResponse, error),
        Request::DescribeQuorum(_) => with_message!(DescribeQuorumResponse, error),
        Request::DescribeCluster(_) => with_message!(DescribeClusterResponse, error),

        Request::SaslHandshake(_) => with_code!(SaslHandshakeResponse, error),
        Request::SaslAuthenticate(_) => with_message!(SaslAuthenticateResponse, error),
        Request::DescribeDelegationToken(_) => with_code!(DescribeDelegationTokenResponse, error),
        Request::DescribeUserScramCredentials(_) => {
            with_message!(DescribeUserScramCredentialsResponse, error)
        }

        Request::DescribeConfigs(request) => {
            let failed =
                |resource: describe_configs::DescribeConfigsResource| DescribeConfigsResult {
                    error_code: error.code,
                    error_message: error.message.clone(),
                    resource_type: resource.resource_type,
                    resource_name: resource.resource_name,
                    ..Default::default()
                };
            Response::from(DescribeConfigsResponse {
                results: request.resources.into_iter().map(failed).collect(),
                ..Default::default()
            })
        }
        request => return quorate_controller::__private::error_response(&request, error),
    })
}
