//! DescribeCluster on a controller returns the registered controllers. The request is read-only.

use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{AclOperation, MetadataImage};
use quorate_protocol::messages::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};
use quorate_types::{ErrorCode, NodeId};

use crate::ApiError;
use crate::acls::required_operations::cluster_authorization_error;

/// The value of the authorized operations if the client does not request them.
const AUTHORIZED_OPERATIONS_OMITTED: i32 = i32::MIN;

/// The state that DescribeCluster depends on.
#[derive(Debug, Clone)]
pub struct DescribeClusterContext<'a> {
    /// The metadata.
    pub image: &'a MetadataImage,
    /// The cluster's id.
    pub cluster_id: &'a str,
    /// The listener that received the request.
    pub listener: &'a str,
    /// The leader of the quorum, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The client's permissions. The request needs ALTER on the cluster, or the permission of an
    /// observer.
    pub authorizer: ClientAuthorizer<'a>,
}

/// Returns the registered controllers that have a listener named like the listener that received
/// the request.
pub fn describe_cluster(
    context: &DescribeClusterContext<'_>,
    request: &DescribeClusterRequest,
    version: i16,
) -> DescribeClusterResponse {
    let DescribeClusterContext { image, authorizer, .. } = context;
    if !image.features().has_metadata_version() {
        // Clients retry after this error, but not after UNSUPPORTED_VERSION.
        let message = "this controller has not read the metadata yet";
        return describe_cluster_error_response(ErrorCode::NotController, message);
    }
    if !image.features().metadata_version().has_controller_registration() {
        // Kafka returns this error too. Observers and backups need only the id.
        let message = "controllers are not registered below metadata.version 3.7-IV0";
        return DescribeClusterResponse {
            cluster_id: context.cluster_id.to_string(),
            ..describe_cluster_error_response(ErrorCode::UnsupportedVersion, message)
        };
    }

    // Routers, observers, workers and data nodes need the cluster's id, and can read the rest in
    // the log.
    if !authorizer.allows_cluster(AclOperation::ALTER) && !authorizer.allows_router() {
        let ApiError { code, message } = cluster_authorization_error(AclOperation::ALTER);
        return describe_cluster_error_response(code, &message.unwrap_or_default());
    }

    if request.endpoint_type != DescribeClusterRequest::CONTROLLERS {
        let (error_code, message) = match request.endpoint_type {
            DescribeClusterRequest::BROKERS => {
                let message = "The request was sent to an endpoint of type CONTROLLER, but we \
                               wanted an endpoint of type BROKER";
                (ErrorCode::MismatchedEndpointType, message.to_owned())
            }
            other => {
                let message = format!("Unsupported endpoint type {other}");
                (ErrorCode::UnsupportedEndpointType, message)
            }
        };

        // Version 0 has neither of these errors.
        let code = if version == 0 { ErrorCode::InvalidRequest } else { error_code };
        return describe_cluster_error_response(code, &message);
    }

    let brokers: Vec<DescribeClusterBroker> = image
        .controllers()
        .filter_map(|controller| {
            let endpoint = controller.endpoint(context.listener)?;
            Some(DescribeClusterBroker {
                broker_id: controller.id.0,
                host: endpoint.host.clone(),
                port: i32::from(endpoint.port),
                rack: None,
                is_fenced: false,
                ..Default::default()
            })
        })
        .collect();

    let leader =
        context.leader.filter(|leader| brokers.iter().any(|node| node.broker_id == leader.0));
    if leader.is_none() && !brokers.is_empty() {
        // Kafka's tools retry at once after this error, but only after a minute if no controller is
        // listed.
        return describe_cluster_error_response(
            ErrorCode::NotController,
            "the active controller is not known",
        );
    }

    DescribeClusterResponse {
        endpoint_type: DescribeClusterRequest::CONTROLLERS,
        cluster_id: context.cluster_id.to_string(),
        controller_id: NodeId::to_wire(leader),
        cluster_authorized_operations: if request.include_cluster_authorized_operations {
            authorizer.cluster_operations()
        } else {
            AUTHORIZED_OPERATIONS_OMITTED
        },
        brokers,
        ..Default::default()
    }
}

fn describe_cluster_error_response(
    error_code: ErrorCode,
    message: &str,
) -> DescribeClusterResponse {
    DescribeClusterResponse {
        error_code,
        error_message: Some(message.to_string()),
        ..Default::default()
    }
}
