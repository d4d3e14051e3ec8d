//! DescribeCluster on a broker's listener, versions 0 to 2.

use quorate_protocol::messages::describe_cluster::DescribeClusterBroker;
use quorate_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use quorate_types::{ErrorCode, NodeId, Rng};

use super::listener_view::ListenerView;
use super::{ClientContext, MetadataCache};

/// The endpoint type of brokers. Controllers handle requests for controller endpoints on their own
/// listeners.
const ENDPOINT_TYPE_BROKERS: i8 = DescribeClusterRequest::BROKERS;

impl MetadataCache {
    /// Builds the response to DescribeCluster. The response lists the brokers that have the
    /// listener which the client is connected to. Fenced brokers are included only on request
    /// (KIP-1073).
    ///
    /// Clients cannot reach the controllers, so the response names a broker as the controller.
    /// `rng` chooses that broker.
    pub fn describe_cluster(
        &self,
        client: &ClientContext<'_>,
        request: &DescribeClusterRequest,
        rng: &mut Rng,
    ) -> DescribeClusterResponse {
        if request.endpoint_type != ENDPOINT_TYPE_BROKERS {
            return endpoint_type_error_response(client.api_version, request.endpoint_type);
        }

        let view = ListenerView::new(self.image(), client.listener);
        let brokers: Vec<DescribeClusterBroker> = view
            .brokers()
            .filter(|(broker, _)| !broker.fenced || request.include_fenced_brokers)
            .map(|(broker, listener)| DescribeClusterBroker {
                broker_id: broker.id.0,
                host: listener.host.clone(),
                port: i32::from(listener.port),
                rack: broker.rack.as_deref().map(str::to_owned),
                is_fenced: broker.fenced,
                ..Default::default()
            })
            .collect();

        // A client must find the controller among the listed brokers.
        let is_listed = |id: &NodeId| brokers.iter().any(|broker| broker.broker_id == id.0);
        let controller = self.random_unfenced_broker(rng).filter(is_listed);
        DescribeClusterResponse {
            endpoint_type: ENDPOINT_TYPE_BROKERS,
            cluster_id: self.cluster_id().to_owned(),
            controller_id: NodeId::to_wire(controller),
            brokers,
            cluster_authorized_operations: client
                .cluster_authorized_operations(request.include_cluster_authorized_operations),
            ..Default::default()
        }
    }
}

fn endpoint_type_error_response(version: i16, endpoint_type: i8) -> DescribeClusterResponse {
    let error_code = match (version, endpoint_type) {
        (0, _) => ErrorCode::InvalidRequest,
        (_, DescribeClusterRequest::CONTROLLERS) => ErrorCode::MismatchedEndpointType,
        _ => ErrorCode::UnsupportedEndpointType,
    };
    DescribeClusterResponse {
        error_code,
        error_message: Some(format!(
            "this listener describes brokers (endpoint type {ENDPOINT_TYPE_BROKERS}), not endpoint type {endpoint_type}"
        )),
        ..Default::default()
    }
}
