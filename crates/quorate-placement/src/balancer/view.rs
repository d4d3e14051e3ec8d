//! What a balancer knows about a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_types::{NodeId, TopicId};

use crate::placer::{ReplicaPlacer, UsableBroker};
use crate::topic::TopicDescriber;

/// A cluster at one moment.
#[derive(Clone)]
#[non_exhaustive]
pub struct ClusterView<'a> {
    /// The registered brokers and workers, with distinct ids, in no particular order.
    pub brokers: Vec<BrokerView>,
    /// The topics, with distinct ids, in no particular order.
    pub topics: Vec<TopicView<'a>>,
    /// The placer whose [rules](ReplicaPlacer::check_rules) must hold.
    pub placer: &'a dyn ReplicaPlacer,
    /// [`BalancerPlan::is_balancing`](super::BalancerPlan::is_balancing) of the previous round;
    /// false in the first round.
    pub is_balancing: bool,
    /// Whether the controller is new and still waits for the first loads of some workers. Balancing
    /// by count would then undo the work of its predecessor.
    pub is_awaiting_loads: bool,
    /// How long a worker must have been active before it takes load from other active workers.
    /// Until then, the worker receives only shards that have to move, such as the shards of a
    /// worker that it replaces.
    pub fill_delay: Duration,
    /// How long a broker must have been in sync before it gets its leaderships back. `None` if the
    /// balancer does not return leaders.
    pub leader_return_delay: Option<Duration>,
}

impl<'a> ClusterView<'a> {
    /// A view of a first round, without delays, in which leaders are not returned.
    pub fn new(
        brokers: Vec<BrokerView>,
        topics: Vec<TopicView<'a>>,
        placer: &'a dyn ReplicaPlacer,
    ) -> ClusterView<'a> {
        ClusterView {
            brokers,
            topics,
            placer,
            is_balancing: false,
            is_awaiting_loads: false,
            fill_delay: Duration::ZERO,
            leader_return_delay: None,
        }
    }

    /// The shards of all topics.
    pub fn shards(&self) -> impl Iterator<Item = (&TopicView<'a>, &ShardView)> {
        self.topics.iter().flat_map(|topic| topic.shards.iter().map(move |shard| (topic, shard)))
    }

    /// How many more shards each worker with a [limit](BrokerView::max_shards) may receive. A
    /// shard that moves counts for both its owner and its target.
    pub fn shard_room(&self) -> BTreeMap<NodeId, usize> {
        let limits =
            self.brokers.iter().filter_map(|worker| Some((worker.broker.id, worker.max_shards?)));
        let mut room = BTreeMap::from_iter(limits);
        if room.is_empty() {
            return room;
        }

        for (_, shard) in self.shards() {
            for worker in shard.target.into_iter().chain([shard.owner]) {
                room.entry(worker).and_modify(|room| *room = room.saturating_sub(1));
            }
        }
        room
    }

    /// The replicated partitions of all topics.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicView<'a>, &PartitionView)> {
        self.topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)))
    }
}

/// A broker or a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerView {
    /// The broker's id, rack, labels and weight, as a placer sees them.
    pub broker: UsableBroker,
    /// Whether the node is a worker, which owns shards instead of replicas.
    pub is_worker: bool,
    /// Whether the broker may receive and keep work.
    pub state: BrokerAvailability,
    /// How long a worker has been active, or a broker has been in sync, as far as the controller
    /// knows.
    pub in_sync_for: Duration,
    /// The maximum number of shards that a worker may own and prepare at a time, if it has declared
    /// a limit.
    pub max_shards: Option<usize>,
}

/// Whether a broker may receive and keep work. If several states apply, the state that is listed
/// last takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum BrokerAvailability {
    /// The broker may receive shards and leaderships. No other state permits that.
    Active,
    /// The broker keeps its current work, but receives no new work.
    Cordoned,
    /// The broker gives up its shards and leaderships.
    Demoted,
    /// The broker gives up its shards and leaderships, because it is marked for a drain or is
    /// stopping.
    Draining,
    /// The broker has no session. The controller replaces the broker without a balancer.
    Fenced,
}

impl BrokerAvailability {
    /// Whether a balancer should move all leaderships away. The controller moves the shards.
    pub fn is_leaving(self) -> bool {
        matches!(self, BrokerAvailability::Demoted | BrokerAvailability::Draining)
    }
}

/// A topic. It has either shards or replicated partitions.
#[derive(Clone)]
pub struct TopicView<'a> {
    /// The topic's id.
    pub id: TopicId,
    /// The topic's name and configuration, for the rules.
    pub describer: &'a dyn TopicDescriber,
    /// The shards that have an owner, by ascending index.
    pub shards: Vec<ShardView>,
    /// The replicated partitions that have a leader and are not being reassigned, by ascending
    /// index.
    pub partitions: Vec<PartitionView>,
}

/// A shard of a single-owner topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardView {
    /// The shard's index.
    pub index: i32,
    /// The worker that owns the shard.
    pub owner: NodeId,
    /// The worker that the shard is moving to, if a move is in flight.
    pub target: Option<NodeId>,
    /// The shard's load in thousandths of the application's unit, averaged over about a minute and
    /// across its moves.
    pub load: Option<u64>,
    /// Whether a move may start now. If not, the shard counts as load only.
    pub is_movable: bool,
}

/// A replicated partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionView {
    /// The partition's index.
    pub index: i32,
    /// The present leader.
    pub leader: NodeId,
    /// The replicas, beginning with the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The replicas that are not in the ISR, and so cannot lead.
    pub out_of_sync: Vec<NodeId>,
}

impl PartitionView {
    /// Whether a broker is in the ISR.
    pub fn is_in_sync(&self, broker: NodeId) -> bool {
        self.replicas.contains(&broker) && !self.out_of_sync.contains(&broker)
    }
}
