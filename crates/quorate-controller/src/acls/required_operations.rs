//! The permission on the cluster that each API needs.

use quorate_metadata::AclOperation;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_protocol::messages::ApiKey;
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
    Some(match api {
        // The requests that nodes send to controllers.
        ApiKey::Fetch
        | ApiKey::FetchSnapshot
        | ApiKey::Vote
        | ApiKey::BeginQuorumEpoch
        | ApiKey::EndQuorumEpoch
        | ApiKey::UpdateRaftVoter
        | ApiKey::Envelope
        | ApiKey::BrokerRegistration
        | ApiKey::BrokerHeartbeat
        | ApiKey::ControllerRegistration
        | ApiKey::AlterPartition
        | ApiKey::AssignReplicasToDirs
        | ApiKey::AllocateProducerIds => AclOperation::CLUSTER_ACTION,

        // The requests of administrators.
        ApiKey::CreateAcls
        | ApiKey::DeleteAcls
        | ApiKey::ElectLeaders
        | ApiKey::DescribeOfflinePartitions
        | ApiKey::ElectReplicas
        | ApiKey::AlterPartitionReassignments
        | ApiKey::AlterUserScramCredentials
        | ApiKey::UpdateFeatures
        | ApiKey::UnregisterBroker
        | ApiKey::UnregisterController
        | ApiKey::AddRaftVoter
        | ApiKey::RemoveRaftVoter
        | ApiKey::TransferLeader
        | ApiKey::CallManager => AclOperation::ALTER,
        ApiKey::AlterClientQuotas => AclOperation::ALTER_CONFIGS,
        ApiKey::DescribeAcls | ApiKey::DescribeQuorum | ApiKey::ListPartitionReassignments => {
            AclOperation::DESCRIBE
        }

        _ => return None,
    })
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
