//! A node of a service. It bootstraps or finds its deployment if it has none, and then runs Raft.

use quorate_node::bootstrap::{
    BootstrapNode, ClusterBootstrap, Discovery, DiscoveryNode, Handover, MemberConfig, NodeStatus,
};
use quorate_node::io::Now;
use quorate_node::metrics::NodeMetrics;
use quorate_raft::{PersistentState, PersistentStateError};

use crate::member::{NodeConfig, ServiceMember, api_versions_response};
use crate::state_machine::StateMachine;

/// A node that runs, or that does not know its deployment yet.
pub(crate) type ServiceNode<S> = BootstrapNode<ServiceParts<S>>;

/// A node before it knows its deployment.
pub(crate) struct ServiceParts<S: StateMachine> {
    pub(crate) config: NodeConfig<S>,
    pub(crate) state: PersistentState,
    /// Whether empty nodes are told about the deployment, so that they join it.
    pub(crate) can_be_joined: bool,
}

impl<S: StateMachine> ServiceParts<S> {
    pub(crate) fn into_node(
        self,
        discovery: Discovery,
        now: Now,
    ) -> Result<ServiceNode<S>, PersistentStateError> {
        let backoff = self.config.quorum.raft.retry_backoff;
        let discovery = DiscoveryNode::new(discovery, api_versions_response(None), backoff);
        BootstrapNode::new(self, discovery, now)
    }
}

impl<S: StateMachine> MemberConfig for ServiceParts<S> {
    type Member = ServiceMember<S>;

    fn into_member(
        self,
        bootstrap: &ClusterBootstrap,
        status: NodeStatus,
        handover: Handover,
        now: Now,
    ) -> Result<ServiceMember<S>, PersistentStateError> {
        let ServiceParts { mut config, mut state, can_be_joined } = self;
        config.quorum.cluster_id.clone_from(&bootstrap.cluster_id);
        bootstrap.move_restored_state(status.key(), &mut state);
        bootstrap.add_initial_voters(status.key(), &config.quorum.listener, &mut state);

        let Handover { connections, conn_ids, events, outputs } = handover;
        let mut member = ServiceMember::new(config, state, connections, conn_ids, now)?;
        member.status = can_be_joined.then_some(status);
        member.events = events;
        member.outputs = outputs;
        Ok(member)
    }

    fn discovery_metrics() -> Option<NodeMetrics> {
        Some(NodeMetrics::default())
    }
}
