//! Checks moves against the states, the rules and the limits of a view.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{NodeId, TopicId};

use super::{BrokerAvailability, BrokerView, ClusterView, Move, MoveLimits, ShardView, TopicView};

/// Why a move is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidMove {
    /// The view has no such shard or partition, `from` is not its owner or leader, or `to` already
    /// is.
    #[error("it does not lead from the present owner or leader to another one")]
    WrongSource,
    /// Another move of the shard or partition is in flight or in the same plan, or the shard is not
    /// movable.
    #[error("it is moving already, or must not move now")]
    NotMovable,
    /// The target is not active, or would receive a shard but is not a worker.
    #[error("the target is not an active worker or broker")]
    WrongTarget,
    /// The target would exceed its [limit](BrokerView::max_shards).
    #[error("the target is at its limit of shards")]
    TargetFull,
    /// The new leader is not in the ISR, so it may lack committed records.
    #[error("the new leader is not in the ISR")]
    NotInSync,
    /// The move raises the number of violations of the placer's rules.
    #[error("it violates a rule of the placer: {reason}")]
    ViolatesRule {
        /// The placer's reason.
        reason: String,
    },
    /// The move exceeds one of the [`MoveLimits`].
    #[error("too many moves are in flight")]
    OverLimit,
}

/// Checks the moves of one plan, in their order. A balancer can use the checker too, to propose
/// only allowed moves.
pub struct MoveChecker<'a> {
    view: &'a ClusterView<'a>,
    limits: MoveLimits,
    brokers: BTreeMap<NodeId, &'a BrokerView>,
    topics: BTreeMap<TopicId, &'a TopicView<'a>>,
    admitted: BTreeSet<(TopicId, i32)>,
    shard_room: BTreeMap<NodeId, usize>,
    shard_moves: usize,
    worker_moves: BTreeMap<NodeId, usize>,
    leader_moves: usize,
}

impl<'a> MoveChecker<'a> {
    /// A checker that has counted the moves in flight.
    pub fn new(view: &'a ClusterView<'a>, limits: &MoveLimits) -> MoveChecker<'a> {
        let mut checker = MoveChecker {
            view,
            limits: *limits,
            brokers: view.brokers.iter().map(|entry| (entry.broker.id, entry)).collect(),
            topics: view.topics.iter().map(|topic| (topic.id, topic)).collect(),
            admitted: BTreeSet::new(),
            shard_room: view.shard_room(),
            shard_moves: 0,
            worker_moves: BTreeMap::new(),
            leader_moves: 0,
        };
        for (_, shard) in view.shards() {
            if let Some(target) = shard.target {
                checker.count_shard_move(shard.owner, target);
            }
        }
        checker
    }

    /// Checks a move, and counts it against the limits if it is allowed. The check calls the
    /// placer, which may panic.
    ///
    /// # Errors
    /// Why the move is not allowed. A rejected move is not counted.
    pub fn admit(&mut self, next: &Move) -> Result<(), InvalidMove> {
        let topic = *self.topics.get(&next.topic).ok_or(InvalidMove::WrongSource)?;
        if self.admitted.contains(&(next.topic, next.partition)) {
            return Err(InvalidMove::NotMovable);
        }
        let target =
            self.brokers.get(&next.to).filter(|broker| broker.state == BrokerAvailability::Active);
        let target = *target.ok_or(InvalidMove::WrongTarget)?;

        match topic.shards.binary_search_by_key(&next.partition, |shard| shard.index) {
            Ok(at) => self.admit_shard(topic, &topic.shards[at], next.from, target)?,
            Err(_) => self.admit_leader(topic, next)?,
        }
        self.admitted.insert((next.topic, next.partition));
        Ok(())
    }

    fn admit_shard(
        &mut self,
        topic: &TopicView<'_>,
        shard: &ShardView,
        from: NodeId,
        target: &BrokerView,
    ) -> Result<(), InvalidMove> {
        let to = target.broker.id;
        let owner = self.brokers.get(&from).filter(|_| shard.owner == from && from != to);
        let owner = owner.ok_or(InvalidMove::WrongSource)?;
        if !shard.is_movable || shard.target.is_some() {
            return Err(InvalidMove::NotMovable);
        }
        if !target.is_worker {
            return Err(InvalidMove::WrongTarget);
        }
        if self.shard_room.get(&to) == Some(&0) {
            return Err(InvalidMove::TargetFull);
        }

        let is_busy =
            |id| self.worker_moves.get(&id).copied().unwrap_or(0) >= self.limits.max_worker_moves;
        if self.shard_moves >= self.limits.max_moves || is_busy(from) || is_busy(to) {
            return Err(InvalidMove::OverLimit);
        }

        let check = |on: &BrokerView| {
            self.view.placer.check_rules(topic.describer, &[&on.broker]).unwrap_or_default()
        };
        let after = check(target);
        if after.count > 0 && after.count > check(owner).count {
            return Err(InvalidMove::ViolatesRule { reason: after.reason });
        }

        self.shard_room.entry(to).and_modify(|room| *room -= 1);
        self.count_shard_move(from, to);
        Ok(())
    }

    /// The rules are about the list of replicas, which an election does not change.
    fn admit_leader(&mut self, topic: &TopicView<'_>, next: &Move) -> Result<(), InvalidMove> {
        let at =
            topic.partitions.binary_search_by_key(&next.partition, |partition| partition.index);
        let partition = &topic.partitions[at.map_err(|_| InvalidMove::WrongSource)?];
        if partition.leader != next.from || next.from == next.to {
            return Err(InvalidMove::WrongSource);
        }
        if !partition.is_in_sync(next.to) {
            return Err(InvalidMove::NotInSync);
        }
        if self.leader_moves >= self.limits.max_leader_moves {
            return Err(InvalidMove::OverLimit);
        }

        self.leader_moves += 1;
        Ok(())
    }

    fn count_shard_move(&mut self, from: NodeId, to: NodeId) {
        self.shard_moves += 1;
        for worker in [from, to] {
            *self.worker_moves.entry(worker).or_default() += 1;
        }
    }
}
