//! The start of a replica that belongs to no deployment yet: the service is new or restored, or the replica is new or
//! has lost its disk.
//!
//! A [`DiscoveryNode`] decides which it is. This module then starts Raft on its connections.

use quorate_node::events::NodeEvent;
use quorate_node::founding::{Discovery, DiscoveryNode, Founding, Handover};
use quorate_node::io::{Node, NodeFailure, NodeInput, NodeOutput, Now};
use quorate_node::metrics::{EventLoopMetrics, NodeMetrics};
use quorate_raft::{PersistentState, RecoveryError};
use quorate_types::MonoTime;

use crate::directory::new_cluster_id;
use crate::running_replica::{NodeConfig, RunningReplica, api_versions_response};
use crate::state_machine::StateMachine;

/// A replica that runs, or that does not know its deployment yet.
pub(crate) enum ReplicaNode<S: StateMachine> {
    Starting(Box<StartingReplica<S>>),
    Running(Box<RunningReplica<S>>),
}

/// What a replica without a deployment may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartMode {
    FoundOrJoin,
    Join,
}

/// A replica that founds or finds its deployment.
pub(crate) struct StartingReplica<S: StateMachine> {
    /// Taken when the replica starts.
    parts: Option<(NodeConfig<S>, PersistentState)>,
    node: DiscoveryNode,
}

impl<S: StateMachine> ReplicaNode<S> {
    pub(crate) fn new(
        mut config: NodeConfig<S>,
        state: PersistentState,
        mode: StartMode,
        now: Now,
    ) -> Result<ReplicaNode<S>, RecoveryError> {
        if let Some(founding) = config.status.founding().cloned() {
            let node = start_member(config, &founding, state, Handover::default(), now)?;
            return Ok(ReplicaNode::Running(Box::new(node)));
        }

        let cluster_id = (mode == StartMode::FoundOrJoin)
            .then(|| new_cluster_id::<S>(&mut config.rng, &config.status));
        let discovery = Discovery::new(config.status.clone(), cluster_id, now.mono);
        let backoff = config.quorum.raft.retry_backoff;
        let node = DiscoveryNode::new(discovery, api_versions_response(None), backoff);
        Ok(ReplicaNode::Starting(Box::new(StartingReplica { parts: Some((config, state)), node })))
    }
}

/// Starts Raft in the deployment with this founding.
fn start_member<S: StateMachine>(
    mut config: NodeConfig<S>,
    founding: &Founding,
    mut state: PersistentState,
    handover: Handover,
    now: Now,
) -> Result<RunningReplica<S>, RecoveryError> {
    config.quorum.cluster_id.clone_from(&founding.cluster_id);
    founding.add_initial_voters(config.status.key(), &config.quorum.listener, &mut state);

    let Handover { connections, conn_ids, events, outputs } = handover;
    let mut replica = RunningReplica::new(config, state, connections, conn_ids, now)?;
    replica.events = events;
    replica.outputs = outputs;
    Ok(replica)
}

impl<S: StateMachine> StartingReplica<S> {
    /// The replica that continues with the accepted connections, once the founding is durable.
    fn start_if_member(&mut self, now: Now) -> Option<RunningReplica<S>> {
        let founding = self.node.status().founding()?.clone();
        let (mut config, state) = self.parts.take()?;
        config.status = self.node.status().clone();

        match start_member(config, &founding, state, self.node.hand_over(now.mono), now) {
            Ok(replica) => Some(replica),
            Err(error) => {
                self.node.stop(Some(NodeFailure::other(error)));
                None
            }
        }
    }
}

impl<S: StateMachine> Node for ReplicaNode<S> {
    type Event = NodeEvent;
    type Metrics = NodeMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        match self {
            ReplicaNode::Starting(starting) => starting.node.handle(now, input),
            ReplicaNode::Running(node) => node.handle(now, input),
        }
    }

    fn drive(&mut self, now: Now) {
        match self {
            ReplicaNode::Running(node) => node.drive(now),
            ReplicaNode::Starting(starting) => {
                starting.node.discover(now);
                if let Some(mut started) = starting.start_if_member(now) {
                    started.drive(now);
                    *self = ReplicaNode::Running(Box::new(started));
                }
            }
        }
    }

    fn poll_event(&mut self) -> Option<NodeEvent> {
        match self {
            ReplicaNode::Starting(starting) => starting.node.poll_event(),
            ReplicaNode::Running(node) => node.poll_event(),
        }
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        match self {
            ReplicaNode::Starting(starting) => starting.node.poll(),
            ReplicaNode::Running(node) => node.poll(),
        }
    }

    fn deadline(&self) -> Option<MonoTime> {
        match self {
            ReplicaNode::Starting(starting) => starting.node.deadline(),
            ReplicaNode::Running(node) => node.deadline(),
        }
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<NodeMetrics> {
        match self {
            ReplicaNode::Starting(starting) => starting.node.metrics(now, event_loop),
            ReplicaNode::Running(node) => node.metrics(now, event_loop),
        }
    }
}
