//! The permission on the cluster that each API needs.

use quorate_metadata::AclOperation;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_protocol::messages::ApiKey;
use quorate_protocol::messages::api_properties::{ApiPermission, api_properties};
use quorate_types::ErrorCode;

use crate::{ApiError, Plugins};

/// The operation on the cluster that a client must be allowed before a controller handles its
/// request.
///
/// `None` for APIs that anyone may use (versions, authentication), and for APIs that check each
/// named resource. DescribeCluster checks its permission itself, after the metadata.version.
///
/// For some requests of nodes, a controller also accepts the permission of an
/// [observer](quorate_metadata::authorizer::ClientAuthorizer::allows_observer) or a worker.
pub fn required_cluster_operation(api: ApiKey) -> Option<AclOperation> {
    match api_properties(api).permission {
        ApiPermission::Anyone | ApiPermission::PerResource => None,
        ApiPermission::Describe => Some(AclOperation::DESCRIBE),
        ApiPermission::Alter => Some(AclOperation::ALTER),
        ApiPermission::AlterConfigs => Some(AclOperation::ALTER_CONFIGS),
        ApiPermission::ClusterAction | ApiPermission::Observer | ApiPermission::Worker => {
            Some(AclOperation::CLUSTER_ACTION)
        }
    }
}

/// Returns the cluster operation that the API requires, if the client lacks permission for that
/// operation.
pub fn denied_cluster_operation(
    plugins: &Plugins,
    authorizer: &ClientAuthorizer<'_>,
    api: ApiKey,
) -> Option<AclOperation> {
    let operation = required_cluster_operation(api)?;
    let manager_topic = plugins.manager_acl_topic().filter(|_| api == ApiKey::CallManager);
    let is_allowed = authorizer.allows_cluster(operation)
        || manager_topic.is_some_and(|topic| authorizer.allows_topic(AclOperation::WRITE, topic));
    if is_allowed { None } else { Some(operation) }
}

/// The error of a request without this permission on the cluster.
pub fn cluster_authorization_error(operation: AclOperation) -> ApiError {
    let message = format!("{} on the cluster is needed", acl_operation_name(operation));
    ApiError::new(ErrorCode::ClusterAuthorizationFailed, message)
}

/// The error of an item without permission, with Kafka's message.
pub(crate) fn authorization_error(code: ErrorCode) -> ApiError {
    match code {
        ErrorCode::TopicAuthorizationFailed => ApiError::new(code, "Topic authorization failed."),
        ErrorCode::GroupAuthorizationFailed => ApiError::new(code, "Group authorization failed."),
        _ => ApiError::new(code, "Cluster authorization failed."),
    }
}

/// The name of an operation, as Kafka's tools print it.
pub fn acl_operation_name(operation: AclOperation) -> &'static str {
    const OPERATION_NAMES: [&str; 16] = [
        "UNKNOWN",
        "ANY",
        "ALL",
        "READ",
        "WRITE",
        "CREATE",
        "DELETE",
        "ALTER",
        "DESCRIBE",
        "CLUSTER_ACTION",
        "DESCRIBE_CONFIGS",
        "ALTER_CONFIGS",
        "IDEMPOTENT_WRITE",
        "CREATE_TOKENS",
        "DESCRIBE_TOKENS",
        "TWO_PHASE_COMMIT",
    ];
    let index = usize::try_from(operation.0).unwrap_or(0);
    OPERATION_NAMES.get(index).copied().unwrap_or(OPERATION_NAMES[0])
}
