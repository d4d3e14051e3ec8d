//! Passes the requests that the cluster, heartbeat and replication managers handle to these
//! managers, for both of our controllers.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_protocol::messages::{Request, Response, UnregisterControllerResponse};
use quorate_types::{ErrorCode, NodeId};

use super::ClusterControlManager;
use crate::context::{ControllerContext, ManagerProposal};
use crate::replication::list_reassignments;
use crate::{ControllerCommand, RequestContext};

impl<C: ControllerContext> ClusterControlManager<'_, C> {
    /// Handles a request on the controller `node_id`. Returns `None`, and does nothing, if the
    /// request is not for one of these managers.
    pub(crate) fn route(
        &self,
        proposal: &mut Proposal<'_, C>,
        command: &ControllerCommand,
        node_id: NodeId,
    ) -> Result<Option<Response>, EarlyReturn> {
        let RequestContext { api_version: version, received_at, kraft_version, .. } =
            command.context;
        let replication = &self.replication;

        Ok(Some(match &command.request {
            Request::BrokerHeartbeat(request) => {
                self.handle_heartbeat(proposal, request, received_at)?.into()
            }
            Request::BrokerRegistration(request) => {
                self.handle_broker_registration(proposal, request, version, kraft_version)?.into()
            }
            Request::UnregisterBroker(request) => {
                self.handle_unregister_broker(proposal, request)?.into()
            }

            Request::AlterPartition(request) => {
                replication.handle_alter_partition(proposal, request, version)?.into()
            }
            Request::AssignReplicasToDirs(request) => {
                replication.handle_assign_replicas_to_dirs(proposal, request)?.into()
            }
            Request::ElectLeaders(request) => {
                replication.handle_elect_leaders(proposal, request)?.into()
            }
            Request::DescribeOfflinePartitions(request) => {
                replication.handle_describe_offline_partitions(proposal, request).into()
            }
            Request::ElectReplicas(request) => {
                replication.handle_elect_replicas(proposal, request)?.into()
            }
            Request::AlterPartitionReassignments(request) => {
                replication.handle_alter_partition_reassignments(proposal, request)?.into()
            }
            Request::ListPartitionReassignments(request) => {
                list_reassignments(proposal.image(), request).into()
            }

            Request::ControllerRegistration(request) => {
                self.handle_controller_registration(proposal, request)?.into()
            }
            Request::UnregisterController(request) if request.controller_id == node_id.0 => {
                let message = "Controller cannot unregister itself while it is active.";
                let error_message = Some(message.to_owned());
                let error_code = ErrorCode::InvalidRequest;
                UnregisterControllerResponse { error_code, error_message, ..Default::default() }
                    .into()
            }
            Request::UnregisterController(request) => {
                self.handle_unregister_controller(proposal, request)?.into()
            }
            _ => return Ok(None),
        }))
    }
}
