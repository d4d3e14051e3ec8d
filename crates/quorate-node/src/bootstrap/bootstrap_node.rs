//! Runs a [`DiscoveryNode`] until the directory belongs to a cluster, and then the member of that
//! cluster.

use std::time::Duration;

use quorate_raft::PersistentStateError;
use quorate_types::MonoTime;

use super::{ClusterBootstrap, DiscoveryNode, Handover, NodeStatus};
use crate::io::{Node, NodeFailure, NodeInput, NodeOutput, Now};
use crate::metrics::EventLoopMetrics;

/// Everything that a member of a cluster is made of, except what the bootstrap decides.
pub trait MemberConfig {
    /// The member.
    type Member: Node;

    /// Creates the member. `bootstrap` is the bootstrap in `status`.
    ///
    /// # Errors
    /// If the recovered state does not allow this node to take part safely.
    fn into_member(
        self,
        bootstrap: &ClusterBootstrap,
        status: NodeStatus,
        handover: Handover,
        now: Now,
    ) -> Result<Self::Member, PersistentStateError>;

    /// The metrics of a node that belongs to no cluster yet.
    fn discovery_metrics() -> Option<<Self::Member as Node>::Metrics> {
        None
    }
}

/// A node that bootstraps or finds its cluster if its directory is empty, and then runs as a
/// member.
pub struct BootstrapNode<C: MemberConfig>(BootstrapStage<C>);

enum BootstrapStage<C: MemberConfig> {
    /// The configuration is taken when the member starts.
    Discovery(Box<DiscoveryNode>, Option<Box<C>>),
    Member(Box<C::Member>),
}

impl<C: MemberConfig> BootstrapNode<C> {
    /// Starts the member at once if the status of `discovery` has a cluster already.
    ///
    /// # Errors
    /// As [`MemberConfig::into_member`].
    pub fn new(
        config: C,
        discovery: DiscoveryNode,
        now: Now,
    ) -> Result<Self, PersistentStateError> {
        let status = discovery.status();
        let Some(bootstrap) = status.bootstrap() else {
            let config = Some(Box::new(config));
            return Ok(BootstrapNode(BootstrapStage::Discovery(Box::new(discovery), config)));
        };

        let member = config.into_member(bootstrap, status.clone(), Handover::default(), now)?;
        Ok(BootstrapNode::from_member(member))
    }

    /// A node that needs no discovery, because its directory was formatted for its cluster.
    pub fn from_member(member: C::Member) -> Self {
        BootstrapNode(BootstrapStage::Member(Box::new(member)))
    }

    /// The member, once the node has a cluster.
    pub fn member(&self) -> Option<&C::Member> {
        match &self.0 {
            BootstrapStage::Discovery(..) => None,
            BootstrapStage::Member(member) => Some(member),
        }
    }

    /// Replaces the discovery by the member, once the bootstrap is durable.
    fn start_member_if_ready(&mut self, now: Now) {
        let BootstrapStage::Discovery(discovery, config) = &mut self.0 else {
            return;
        };
        let Some(bootstrap) = discovery.status().bootstrap().cloned() else {
            return;
        };
        let Some(config) = config.take() else {
            return;
        };

        let status = discovery.status().clone();
        let handover = discovery.hand_over(now.mono);
        match config.into_member(&bootstrap, status, handover, now) {
            Ok(member) => *self = BootstrapNode::from_member(member),
            Err(error) => discovery.stop(Some(NodeFailure::InvalidConfig(error.to_string()))),
        }
    }
}

impl<C: MemberConfig> Node for BootstrapNode<C> {
    type Event = <C::Member as Node>::Event;
    type Metrics = <C::Member as Node>::Metrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        match &mut self.0 {
            BootstrapStage::Discovery(discovery, _) => discovery.handle(now, input),
            BootstrapStage::Member(member) => member.handle(now, input),
        }
    }

    fn drive(&mut self, now: Now) {
        if let BootstrapStage::Discovery(discovery, _) = &mut self.0 {
            discovery.drive(now);
            self.start_member_if_ready(now);
        }
        if let BootstrapStage::Member(member) = &mut self.0 {
            member.drive(now);
        }
    }

    fn poll_event(&mut self) -> Option<Self::Event> {
        match &mut self.0 {
            BootstrapStage::Discovery(discovery, _) => discovery.poll_event().map(Into::into),
            BootstrapStage::Member(member) => member.poll_event(),
        }
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        match &mut self.0 {
            BootstrapStage::Discovery(discovery, _) => discovery.poll(),
            BootstrapStage::Member(member) => member.poll(),
        }
    }

    fn deadline(&self) -> Option<MonoTime> {
        match &self.0 {
            BootstrapStage::Discovery(discovery, _) => discovery.deadline(),
            BootstrapStage::Member(member) => member.deadline(),
        }
    }

    fn take_slowest_operation(&mut self) -> Option<(String, Duration)> {
        match &mut self.0 {
            BootstrapStage::Discovery(..) => None,
            BootstrapStage::Member(member) => member.take_slowest_operation(),
        }
    }

    fn describe_last_request(&self) -> Option<String> {
        match &self.0 {
            BootstrapStage::Discovery(..) => None,
            BootstrapStage::Member(member) => member.describe_last_request(),
        }
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<Self::Metrics> {
        match &self.0 {
            BootstrapStage::Discovery(..) => C::discovery_metrics(),
            BootstrapStage::Member(member) => member.metrics(now, event_loop),
        }
    }
}
