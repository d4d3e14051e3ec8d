//! A node of a service. It bootstraps or finds its deployment if it has none, and then runs Raft.

use quorate_node::bootstrap::{
    BootstrapNode, ClusterBootstrap, Discovery, DiscoveryNode, Handover, MemberConfig, NodeStatus,
};
use quorate_node::io::Now;
use quorate_node::metrics::NodeMetrics;
use quorate_raft::{PersistentState, PersistentStateError};

use crate::running_replica::{NodeConfig, RunningReplica, api_versions_response};
use crate::state_machine::StateMachine;

/// A node that runs, or that does not know its deployment yet.
pub(crate) type ReplicaNode<S> = BootstrapNode<ReplicaParts<S>>;

/// A node before it knows its deployment.
pub(crate) struct ReplicaParts<S: StateMachine> {
    pub(crate) config: NodeConfig<S>,
    pub(crate) state: PersistentState,
    /// Whether empty nodes are told about the deployment, so that they join it.
    pub(crate) can_be_joined: bool,
}

impl<S: StateMachine> ReplicaParts<S> {
    pub(crate) fn into_node(
        self,
        discovery: Discovery,
        now: Now,
    ) -> Result<ReplicaNode<S>, PersistentStateError> {
        let backoff = self.config.quorum.raft.retry_backoff;
        let discovery = DiscoveryNode::new(discovery, api_versions_response(None), backoff);
        BootstrapNode::new(self, discovery, now)
    }
}

impl<S: StateMachine> MemberConfig for ReplicaParts<S> {
    type Member = RunningReplica<S>;

    fn into_member(
        self,
        bootstrap: &ClusterBootstrap,
        status: NodeStatus,
        handover: Handover,
        now: Now,
    ) -> Result<RunningReplica<S>, PersistentStateError> {
        let ReplicaParts { mut config, mut state, can_be_joined } = self;
        config.quorum.cluster_id.clone_from(&bootstrap.cluster_id);
        bootstrap.add_initial_voters(status.key(), &config.quorum.listener, &mut state);

        let Handover { connections, conn_ids, events, outputs } = handover;
        let mut replica = RunningReplica::new(config, state, connections, conn_ids, now)?;
        replica.status = can_be_joined.then_some(status);
        replica.events = events;
        replica.outputs = outputs;
        Ok(replica)
    }

    fn discovery_metrics() -> Option<NodeMetrics> {
        Some(NodeMetrics::default())
    }
}
