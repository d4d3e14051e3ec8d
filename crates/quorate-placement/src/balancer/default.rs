//! The default balancer, and its moves of leaders.

use std::collections::BTreeMap;

use quorate_types::NodeId;

use super::{
    Balancer, BalancerPlan, BrokerAvailability, BrokerView, ClusterView, Move, MoveLimits,
    MoveReason, PartitionView, TopicView, shards,
};
use crate::placer::UsableBroker;
use crate::rebalance::Weighted;

/// The balancer that a controller uses unless you supply your own.
///
/// The balancer moves shards with the planner of [`rebalance`](crate::rebalance), for two reasons:
/// 1. The shard violates a rule, and would cause fewer violations on another worker.
/// 2. The load of a worker, divided by its weight, is more than 10 % off the mean of the workers
///    that may own the same topic. Shards then move until the loads differ by at most 4 %, or no
///    shard is small enough to help. A shard without a reported load counts as a typical shard, so
///    shards are balanced by count if no load is known. An idle shard counts as a tenth of a
///    typical shard, and at least as 1. A huge shard gets a worker to itself, and the other workers
///    are balanced.
///
/// The balancer moves the leaders of replicated partitions within their ISR, for two reasons:
/// 1. The leader is draining or demoted.
/// 2. The preferred leader has been in sync for the
///    [`leader_return_delay`](ClusterView::leader_return_delay).
#[derive(Debug, Clone, Copy, Default)]
pub struct DefaultBalancer;

impl Balancer for DefaultBalancer {
    fn next_moves(&self, view: &ClusterView<'_>, limits: &MoveLimits) -> BalancerPlan {
        let mut plan = shards::plan_moves(view, limits);

        let mut leaders = LeaderMoves::new(view, limits);
        leaders.move_off_leaving_brokers(&mut plan.obstacles);
        leaders.return_to_preferred();
        plan.moves.extend(leaders.moves);
        plan
    }
}

/// The moves of leaders in one round.
struct LeaderMoves<'a> {
    view: &'a ClusterView<'a>,
    brokers: BTreeMap<NodeId, &'a BrokerView>,
    moves: Vec<Move>,
    max_moves: usize,
}

impl<'a> LeaderMoves<'a> {
    fn new(view: &'a ClusterView<'a>, limits: &MoveLimits) -> LeaderMoves<'a> {
        let brokers = view
            .brokers
            .iter()
            .filter(|entry| !entry.is_worker)
            .map(|entry| (entry.broker.id, entry));
        LeaderMoves {
            view,
            brokers: brokers.collect(),
            moves: Vec::new(),
            max_moves: limits.max_leader_moves,
        }
    }

    fn is_leaving(&self, id: NodeId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.state.is_leaving())
    }

    fn candidate(&self, partition: &PartitionView, id: NodeId) -> Option<&'a BrokerView> {
        let broker = *self.brokers.get(&id)?;
        (broker.state == BrokerAvailability::Active && partition.is_in_sync(id)).then_some(broker)
    }

    fn add(
        &mut self,
        topic: &TopicView<'_>,
        partition: &PartitionView,
        to: NodeId,
        reason: MoveReason,
    ) {
        let from = partition.leader;
        self.moves.push(Move { topic: topic.id, partition: partition.index, from, to, reason });
    }

    fn move_off_leaving_brokers(&mut self, obstacles: &mut Vec<String>) {
        if !self.brokers.values().any(|broker| broker.state.is_leaving()) {
            return;
        }
        let mut leader_counts: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (_, partition) in self.view.partitions() {
            *leader_counts.entry(partition.leader).or_default() += 1;
        }

        let mut stuck = Vec::new();
        for (topic, partition) in self.view.partitions() {
            if !self.is_leaving(partition.leader) {
                continue;
            }
            if !partition.replicas.iter().any(|id| self.candidate(partition, *id).is_some()) {
                stuck.push((topic, partition));
            } else if self.moves.len() < self.max_moves
                && let Some(to) = self.choose_leader(topic, partition, &leader_counts)
            {
                *leader_counts.entry(to).or_default() += 1;
                self.add(topic, partition, to, MoveReason::Drain);
            }
        }

        if let Some((topic, first)) = stuck.first() {
            obstacles.push(format!(
                "{} partition(s) keep a draining or demoted leader, such as {}-{} on broker {}: no active broker is in \
                 their ISR.",
                stuck.len(),
                topic.describer.name(),
                first.index,
                first.leader
            ));
        }
    }

    /// The preferred leader, since any other one would lose the partition again. Otherwise the
    /// replica that the rules like best in the first place, and of those the one that leads the
    /// least.
    fn choose_leader(
        &self,
        topic: &TopicView<'_>,
        partition: &PartitionView,
        leader_counts: &BTreeMap<NodeId, u64>,
    ) -> Option<NodeId> {
        let violations = |leader: NodeId| {
            let known = partition.replicas.iter().filter_map(|id| self.brokers.get(id));
            let mut replicas: Vec<&UsableBroker> = known.map(|entry| &entry.broker).collect();
            replicas.sort_by_key(|broker| broker.id != leader);
            self.view
                .placer
                .check_rules(topic.describer, &replicas)
                .map_or(0, |violations| violations.count)
        };
        let candidates = partition.replicas.iter().filter_map(|id| self.candidate(partition, *id));
        let best = candidates.map(|candidate| &candidate.broker).min_by_key(|broker| {
            let count = leader_counts.get(&broker.id).copied().unwrap_or(0);
            let level = Weighted::new(count, broker.weight.into()).level();
            (partition.replicas.first() != Some(&broker.id), violations(broker.id), level)
        });
        best.map(|broker| broker.id)
    }

    fn return_to_preferred(&mut self) {
        let Some(delay) = self.view.leader_return_delay else {
            return;
        };
        for (topic, partition) in self.view.partitions() {
            if self.moves.len() >= self.max_moves {
                return;
            }
            // The partitions of a leaving broker have their moves already.
            if let Some(&preferred) = partition.replicas.first()
                && preferred != partition.leader
                && !self.is_leaving(partition.leader)
                && self
                    .candidate(partition, preferred)
                    .is_some_and(|candidate| candidate.in_sync_for >= delay)
            {
                self.add(topic, partition, preferred, MoveReason::PreferredLeader);
            }
        }
    }
}
