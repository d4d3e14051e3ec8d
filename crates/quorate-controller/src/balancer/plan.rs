//! Computes one plan, away from the event loop: the view, the balancer's moves, and their check.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::balancing::{BalancerSettings, BrokerMark};
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{BrokerRegistration, MetadataImage, PartitionId, Topic};
use quorate_placement::TopicDescriber;
use quorate_placement::balancer::{
    BrokerAvailability, BrokerView, ClusterView, InvalidMove, Move, MoveChecker, MoveLimits,
    PartitionView, ShardView, TopicView,
};
use quorate_types::NodeId;

use crate::partitions::placement_rules::describe_broker;
use crate::planner::{Plan, PlanContext, has_same_layout, shorten};
use crate::shards::ReportedLoads;

/// Limits a balancer's explanations, which appear in logs and responses.
const MAX_OBSTACLES: usize = 8;

/// Everything that a plan depends on.
#[derive(Debug)]
pub(super) struct PlanInput {
    pub image: MetadataImage,
    pub loads: ReportedLoads,
    pub settings: BalancerSettings,
    pub in_sync_for: BTreeMap<NodeId, Duration>,
    pub conditions: Conditions,
}

/// The part of the input that changes without a record.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Conditions {
    pub limits: MoveLimits,
    /// Whether the view has the replicated partitions.
    pub has_partitions: bool,
    pub is_balancing: bool,
    pub is_awaiting_loads: bool,
    /// The workers that may receive no shards for now.
    pub excluded_workers: BTreeSet<NodeId>,
    pub held_shards: BTreeSet<PartitionId>,
    /// The number of brokers and workers that have been in sync for their delay.
    pub settled_count: usize,
}

/// The result of a plan.
#[derive(Debug)]
pub(super) struct CheckedPlan {
    /// The moves that the view and the limits allow.
    pub moves: Vec<Move>,
    /// The number of refused moves. `refusal` describes the first move that was refused for a
    /// reason other than a limit.
    pub refused_count: usize,
    pub refusal: Option<String>,
    pub is_balancing: bool,
    pub obstacles: Vec<String>,
}

impl Plan for CheckedPlan {
    type Input = PlanInput;

    /// A user's balancer may hang on one input, and succeed with the next.
    const IS_ABANDONED_IF_LATE: bool = true;

    fn compute(context: &PlanContext, input: &PlanInput) -> CheckedPlan {
        input.compute_moves(context)
    }

    fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }
}

impl PlanInput {
    /// Asks the balancer for its moves, and checks them.
    fn compute_moves(&self, context: &PlanContext) -> CheckedPlan {
        let PlanInput { image, settings, conditions, .. } = self;

        let topics = image.topics().iter().filter(|topic| match topic.is_single_owner() {
            true => !image.is_being_deleted(topic.id()),
            false => conditions.has_partitions,
        });
        let topics: Vec<_> =
            topics.map(|topic| (topic, context.describe_topic(image, topic.name()))).collect();

        let brokers: Vec<_> = image.brokers().map(|broker| self.broker_view(broker)).collect();
        let mut topics: Vec<_> =
            topics.iter().map(|(topic, describer)| self.topic_view(*topic, describer)).collect();

        let draining =
            brokers.iter().filter(|view| view.state.is_leaving()).map(|view| view.broker.id);
        let draining = BTreeSet::from_iter(draining);
        for shard in topics.iter_mut().flat_map(|topic| &mut topic.shards) {
            shard.is_movable &= !draining.contains(&shard.owner);
        }

        let mut view = ClusterView::new(brokers, topics, &*context.plugins.placer);
        view.is_balancing = conditions.is_balancing;
        view.is_awaiting_loads = conditions.is_awaiting_loads;
        view.fill_delay = settings.fill_delay;
        view.leader_return_delay = settings.returns_leaders.then_some(settings.leader_return_delay);

        let plan = context.plugins.balancer.next_moves(&view, &conditions.limits);
        let mut checked = CheckedPlan {
            moves: Vec::new(),
            refused_count: 0,
            refusal: None,
            is_balancing: plan.is_balancing,
            obstacles: plan
                .obstacles
                .iter()
                .take(MAX_OBSTACLES)
                .map(|obstacle| shorten(obstacle))
                .collect(),
        };

        let mut checker = MoveChecker::new(&view, &conditions.limits);
        for planned in plan.moves {
            let Err(error) = checker.admit(&planned) else {
                checked.moves.push(planned);
                continue;
            };
            checked.refused_count += 1;
            if error != InvalidMove::OverLimit && checked.refusal.is_none() {
                let text = format!(
                    "a move from {} to {} is not allowed: {error}",
                    planned.from, planned.to
                );
                checked.refusal = Some(shorten(&text));
            }
        }
        checked
    }

    /// Whether a balancer would decide the same as for an earlier input.
    pub(super) fn is_like(&self, earlier: &PlanInput) -> bool {
        self.conditions == earlier.conditions
            && self.loads.change_count() == earlier.loads.change_count()
            && has_same_layout(&earlier.image, &self.image)
    }

    fn broker_view(&self, registered: &BrokerRegistration) -> BrokerView {
        let id = registered.id;
        let (broker, mark) = describe_broker(&self.image, id);
        let state = match mark {
            _ if registered.fenced => BrokerAvailability::Fenced,
            _ if registered.in_controlled_shutdown => BrokerAvailability::Draining,
            Some(BrokerMark::Drain) => BrokerAvailability::Draining,
            Some(BrokerMark::Demote) => BrokerAvailability::Demoted,
            None if !registered.is_placeable() => BrokerAvailability::Cordoned,
            None if self.conditions.excluded_workers.contains(&id) => BrokerAvailability::Cordoned,
            None => BrokerAvailability::Active,
        };

        let in_sync_for = self.in_sync_for.get(&id).copied().unwrap_or_default();
        let max_shards = registered.worker.as_ref().and_then(|worker| worker.max_shards);
        BrokerView { broker, is_worker: registered.is_worker(), state, in_sync_for, max_shards }
    }

    fn topic_view<'a>(&self, topic: Topic<'_>, describer: &'a dyn TopicDescriber) -> TopicView<'a> {
        let mut view =
            TopicView { id: topic.id(), describer, shards: Vec::new(), partitions: Vec::new() };

        for (index, partition) in topic.partitions() {
            let Some(leader) = partition.leader else {
                continue;
            };
            if topic.is_single_owner() {
                let id = PartitionId::new(topic.id(), index);
                view.shards.push(self.shard_view(id, leader, ShardPhase::of(&partition)));
            } else if !partition.is_reassigning() {
                let replicas = partition.replicas.to_vec();
                let out_of_sync = replicas
                    .iter()
                    .copied()
                    .filter(|replica| !partition.is_in_isr(*replica))
                    .collect();
                view.partitions.push(PartitionView { index, leader, replicas, out_of_sync });
            }
        }
        view
    }

    fn shard_view(&self, id: PartitionId, owner: NodeId, phase: ShardPhase) -> ShardView {
        let is_movable =
            phase == ShardPhase::Open { owner } && !self.conditions.held_shards.contains(&id);
        let load = self.loads.get(id);
        ShardView { index: id.index, owner, target: phase.target(), load, is_movable }
    }
}
