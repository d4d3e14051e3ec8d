//! Plans the moves of replicas that balance a cluster.
//!
//! [`rebalance`] returns new replicas for each partition. The result has the same properties as a
//! placer's result, as far as the cluster permits:
//! 1. Replicas are only on the given brokers. Replicas on other brokers are moved first, so a
//!    broker is drained by leaving it out.
//! 2. No partition violates a placer's [rules](PlacementRules) more often than before, and the
//!    violations decrease where single moves can reduce them.
//! 3. The replicas of a partition are distributed evenly among racks, unless a placer's rules
//!    replace this rule. A move for the balance never leaves a partition in fewer of the placer's
//!    [failure domains](crate::RuleViolations::domain_counts).
//! 4. All brokers have the same number of replicas, or of bytes, for each unit of their weight.
//!    Rules can divide a cluster into pools, each of which is then balanced by itself.
//! 5. Likewise, all brokers are the preferred leader of the same number of partitions, or of bytes,
//!    as far as they have replicas of them.
//!
//! Algorithm: while a broker is overloaded, the most loaded broker gives a replica to the least
//! loaded broker that may hold the replica. Then preferred leaders change within the replicas of
//! their partitions, which moves no data. A plan ends when no move is left that improves the
//! balance, so a second plan changes nothing.
//!
//! For [`Goal::EachTopic`], the algorithm first runs for each topic alone. Then the algorithm runs
//! for the cluster, with only those moves that make no topic less even.
//!
//! The directories of a broker are balanced by the same function: each directory is a broker
//! without a rack, and each replica is a partition with one replica.

mod leaders;
mod loads;
mod replicas;
mod rules;

use std::collections::BTreeMap;

use quorate_types::NodeId;

use self::leaders::{LeaderBalancer, LeaderStep};
pub(crate) use self::loads::{BalanceLoads, Tolerance, Weighted};
pub(crate) use self::replicas::{ReplicaBalancer, ReplicaMove};
pub use self::rules::PlacementRules;
use self::rules::RuleCounter;
use crate::placer::UsableBroker;

/// A partition of a cluster to balance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedPartition {
    /// A number for the topic. Partitions of a topic are distributed among brokers if there is a
    /// choice.
    pub topic_number: usize,
    /// The brokers that have a replica, beginning with the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The size of one replica in bytes.
    pub replica_bytes: u64,
    /// Whether the partition's replicas and its preferred leader may change. If not, they count as
    /// load only.
    pub is_movable: bool,
}

/// The quantity that a plan distributes evenly among the brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Measure {
    /// The number of replicas differs by at most 1. The sizes of the moved replicas are chosen such
    /// that the bytes are balanced as well, as far as no additional moves are necessary.
    #[default]
    Replicas,
    /// The bytes differ by at most a tenth of the average. The leaders of large partitions are
    /// spread by their bytes too, and the leaders of empty and very small partitions even out the
    /// leader counts.
    Bytes,
}

/// What a plan achieves, besides draining the brokers that are left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Goal {
    /// The totals of the brokers are balanced with the fewest moves.
    #[default]
    Totals,
    /// Each topic with movable partitions is distributed evenly, and the totals only break ties.
    /// Use this goal to move only a few topics of a cluster, because these topics could balance the
    /// totals only by ending up on a few brokers.
    EachTopic,
    /// Nothing else changes. A new replica takes the position of the replica that it replaces,
    /// unless a rule about leaders asks for another order.
    DrainOnly,
}

/// How a cluster is balanced.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct RebalanceOptions<'a> {
    /// The quantity that a plan distributes evenly among the brokers.
    pub measure: Measure,
    /// What the plan achieves.
    pub goal: Goal,
    /// The only brokers that receive replicas, even if another broker is in a better rack. `None`
    /// means all brokers.
    pub receivers: Option<&'a [NodeId]>,
    /// The rules of a placer. `None` means that no topic has rules.
    pub rules: Option<PlacementRules<'a>>,
    /// Ends a plan for [`Goal::Totals`] after about this many moves of replicas and leaders, which
    /// saves time in a large cluster. Drains are always complete. `None` means no limit.
    pub max_moves: Option<usize>,
}

/// A partition that cannot leave a removed broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndrainablePartition {
    /// The index of the partition in the arguments.
    pub partition: usize,
    /// The placer's objection to the best receiver.
    pub reason: String,
}

/// Why a cluster cannot be balanced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RebalanceError {
    /// A broker is fenced. Its replicas should neither be moved during a short outage, nor be
    /// ignored.
    #[error("broker {broker} is fenced")]
    Fenced {
        /// The broker.
        broker: NodeId,
    },
    /// A partition has more replicas than there are brokers.
    #[error("a partition has {replicas} replicas, but there are only {brokers} brokers for them")]
    TooFewBrokers {
        /// The index of the partition in the arguments.
        partition: usize,
        /// The number of its replicas.
        replicas: usize,
        /// The number of brokers.
        brokers: usize,
    },
    /// A replica has to leave its broker, but no receiver can take it.
    #[error("no broker that may get replicas is without a replica of the partition")]
    NoReceiver {
        /// The index of the partition in the arguments.
        partition: usize,
    },
    /// Replicas have to leave their brokers, but each receiver would violate a rule of the placer.
    #[error(
        "the placer's rules permit no other broker for {} partition(s). {}",
        partitions.len(),
        partitions.first().map_or("", |first| &first.reason)
    )]
    Undrainable {
        /// All such partitions, with the reasons.
        partitions: Vec<UndrainablePartition>,
    },
}

/// Returns balanced replicas for each partition, in the order of `partitions`. Each list begins
/// with the preferred leader. A partition that need not change keeps its list.
///
/// # Errors
/// If a broker is fenced, there are too few brokers or receivers, or the rules forbid a drain.
///
/// ```
/// use quorate_placement::UsableBroker;
/// use quorate_placement::rebalance::{AssignedPartition, RebalanceOptions, rebalance};
/// use quorate_types::NodeId;
///
/// let partition = AssignedPartition {
///     topic_number: 0,
///     replicas: vec![NodeId(1), NodeId(2)],
///     replica_bytes: 1000,
///     is_movable: true,
/// };
/// let brokers = [1, 2, 3].map(|id| UsableBroker::new(id, None)); // 3 is new
/// let balanced = rebalance(&brokers, &vec![partition; 3], RebalanceOptions::default())?;
/// let on_new = balanced.iter().filter(|replicas| replicas.contains(&NodeId(3))).count();
/// assert_eq!(on_new, 2);
/// # Ok::<(), quorate_placement::rebalance::RebalanceError>(())
/// ```
pub fn rebalance(
    brokers: &[UsableBroker],
    partitions: &[AssignedPartition],
    options: RebalanceOptions<'_>,
) -> Result<Vec<Vec<NodeId>>, RebalanceError> {
    if let Some(broker) = brokers.iter().find(|broker| broker.fenced) {
        return Err(RebalanceError::Fenced { broker: broker.id });
    }
    let planner = Planner::new(brokers, options);

    let current = partitions;
    let mut partitions = partitions.to_vec();
    match options.goal {
        Goal::Totals => {
            planner.balance_totals(&mut partitions, options.max_moves.unwrap_or(usize::MAX))?
        }
        Goal::EachTopic => {
            let topics = movable_topics(&partitions);
            planner.spread_replicas(&mut partitions, &topics)?;
            planner.spread_leaders(&mut partitions, &topics);
        }
        Goal::DrainOnly => {
            let mut replicas = ReplicaBalancer::new(&planner, &partitions);
            replicas.drain_removed_brokers()?;
            planner.apply(&mut partitions, replicas.into_changed_partitions());
        }
    }

    for (planned, current) in partitions.iter_mut().zip(current) {
        if planned.replicas != current.replicas {
            planner.rules.sort_followers(planned.topic_number, &mut planned.replicas);
        }
    }
    Ok(partitions.into_iter().map(|partition| partition.replicas).collect())
}

/// The brokers of a plan, sorted by id, and the steps of each goal.
pub(crate) struct Planner<'a> {
    ids: Vec<NodeId>,
    racks: Vec<Option<&'a str>>,
    weights: Vec<u64>,
    is_receiver: Vec<bool>,
    measure: Measure,
    rules: RuleCounter<'a>,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(brokers: &'a [UsableBroker], options: RebalanceOptions<'a>) -> Planner<'a> {
        // Sorted by id, so the result does not depend on the order of `brokers`.
        let by_id: BTreeMap<NodeId, &UsableBroker> =
            brokers.iter().map(|broker| (broker.id, broker)).collect();
        let is_receiver = |id| options.receivers.is_none_or(|receivers| receivers.contains(id));
        Planner {
            ids: by_id.keys().copied().collect(),
            racks: by_id.values().map(|broker| broker.rack.as_deref()).collect(),
            weights: by_id.values().map(|broker| broker.weight.into()).collect(),
            is_receiver: by_id.keys().map(is_receiver).collect(),
            measure: options.measure,
            rules: RuleCounter::new(options.rules, by_id.values().copied().collect()),
        }
    }

    fn weighted(&self, broker: usize, amount: u64) -> Weighted {
        Weighted::new(amount, self.weights[broker])
    }

    /// The level of all brokers if they share `total`. `None` if rules may divide the cluster into
    /// pools.
    fn mean_level(&self, total: u64) -> Option<u128> {
        (!self.rules.has_any_rules())
            .then(|| Weighted::new(total, self.weights.iter().sum()).level())
    }

    /// The size from which a replica matters for the bytes. Smaller ones would be many moves with
    /// little effect.
    fn relevant_bytes(&self, partitions: &[AssignedPartition], mean_bytes: u64) -> u64 {
        // A topic with rules may have a pool to itself, in which its replicas matter however large
        // others are.
        let mut largest: BTreeMap<usize, u64> = BTreeMap::new();
        for partition in
            partitions.iter().filter(|partition| self.rules.has_rules(partition.topic_number))
        {
            let of_topic = largest.entry(partition.topic_number).or_default();
            *of_topic = partition.replica_bytes.max(*of_topic);
        }
        (largest.into_values().filter(|bytes| *bytes > 0).fold(mean_bytes, u64::min) / 100).max(1)
    }

    fn leader_steps(&self, partitions: &[AssignedPartition]) -> Vec<LeaderStep> {
        if self.measure == Measure::Replicas {
            return vec![LeaderStep { measure: Measure::Replicas, large_bytes: None }];
        }
        let total =
            partitions.iter().map(|partition| partition.replica_bytes).fold(0, u64::saturating_add);
        let large_bytes =
            Some(self.relevant_bytes(partitions, total / partitions.len().max(1) as u64));
        [Measure::Bytes, Measure::Replicas]
            .map(|measure| LeaderStep { measure, large_bytes })
            .into()
    }

    fn balance_totals(
        &self,
        partitions: &mut [AssignedPartition],
        max_moves: usize,
    ) -> Result<(), RebalanceError> {
        let mut replicas = ReplicaBalancer::new(self, partitions);
        replicas.limit_moves(max_moves);
        replicas.repair_and_balance()?;
        let mut moves_left = max_moves.saturating_sub(replicas.moves().len());
        self.apply(partitions, replicas.into_changed_partitions());

        for step in self.leader_steps(partitions) {
            if moves_left == 0 {
                break;
            }
            let mut leaders = LeaderBalancer::new(self, partitions, step);
            leaders.limit_transfers(moves_left);
            leaders.balance_loads();
            moves_left = moves_left.saturating_sub(leaders.transfer_count());
            self.apply(partitions, leaders.into_movable_partitions());
        }
        Ok(())
    }

    fn spread_replicas(
        &self,
        partitions: &mut [AssignedPartition],
        topics: &[Vec<usize>],
    ) -> Result<(), RebalanceError> {
        // This ends: a step for a topic makes it more even, and a step for the cluster makes no
        // topic less even.
        loop {
            let mut totals = ReplicaBalancer::new(self, partitions).broker_amounts();
            let mut undrainable = Vec::new();
            for indices in topics {
                let mut replicas = ReplicaBalancer::new(self, &select(partitions, indices));
                replicas.break_ties_by_totals(&totals);
                match replicas.repair_and_balance().map_err(|error| error.in_cluster(indices)) {
                    Err(RebalanceError::Undrainable { partitions }) => {
                        undrainable.extend(partitions);
                        continue;
                    }
                    result => result?,
                }
                totals = replicas.broker_amounts();
                self.apply(partitions, in_cluster(replicas.into_changed_partitions(), indices));
            }
            if !undrainable.is_empty() {
                return Err(RebalanceError::Undrainable { partitions: undrainable });
            }

            let mut replicas = ReplicaBalancer::new(self, partitions);
            replicas.keep_topics_spread();
            replicas.balance_loads();
            if replicas.moves().is_empty() {
                return Ok(());
            }
            self.apply(partitions, replicas.into_changed_partitions());
        }
    }

    fn spread_leaders(&self, partitions: &mut [AssignedPartition], topics: &[Vec<usize>]) {
        for step in self.leader_steps(partitions) {
            // This ends for the same reason as the loop for replicas.
            loop {
                for indices in topics {
                    let mut leaders = LeaderBalancer::new(self, &select(partitions, indices), step);
                    leaders.balance_loads();
                    self.apply(partitions, in_cluster(leaders.into_movable_partitions(), indices));
                }

                let mut leaders = LeaderBalancer::new(self, partitions, step);
                leaders.keep_topics_spread();
                leaders.balance_loads();
                // By numbers, a topic that was as even as possible still is.
                let is_done = leaders.transfer_count() == 0 || step.measure == Measure::Replicas;
                self.apply(partitions, leaders.into_movable_partitions());
                if is_done {
                    break;
                }
            }
        }
    }

    /// Gives partitions their planned replicas.
    fn apply(&self, partitions: &mut [AssignedPartition], planned: Vec<PlannedPartition>) {
        for planned in planned {
            let ids = planned.replicas.iter().map(|at| self.ids[*at]);
            let replicas = &mut partitions[planned.index].replicas;
            replicas.clear();
            replicas.extend(ids);
        }
    }
}

/// The indices of the partitions of each topic that has a movable one.
fn movable_topics(partitions: &[AssignedPartition]) -> Vec<Vec<usize>> {
    let mut topics: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, partition) in partitions.iter().enumerate() {
        topics.entry(partition.topic_number).or_default().push(index);
    }
    let is_movable = |indices: &Vec<usize>| indices.iter().any(|at| partitions[*at].is_movable);
    topics.into_values().filter(is_movable).collect()
}

fn select(partitions: &[AssignedPartition], indices: &[usize]) -> Vec<AssignedPartition> {
    indices.iter().map(|at| partitions[*at].clone()).collect()
}

/// Changes the indices from those within a topic to those within the cluster.
fn in_cluster(mut planned: Vec<PlannedPartition>, indices: &[usize]) -> Vec<PlannedPartition> {
    planned.iter_mut().for_each(|partition| partition.index = indices[partition.index]);
    planned
}

impl RebalanceError {
    /// Changes the index from that within a topic to that within the cluster.
    fn in_cluster(mut self, indices: &[usize]) -> RebalanceError {
        match &mut self {
            Self::TooFewBrokers { partition, .. } | Self::NoReceiver { partition } => {
                *partition = indices[*partition]
            }
            Self::Undrainable { partitions } => partitions
                .iter_mut()
                .for_each(|violation| violation.partition = indices[violation.partition]),
            Self::Fenced { .. } => {}
        }
        self
    }
}

/// A movable partition while it is planned. Brokers are numbered by their position in the sorted
/// ids.
struct PlannedPartition {
    /// The index of the partition in the arguments.
    index: usize,
    topic_number: usize,
    replicas: Vec<usize>,
    replica_bytes: u64,
}
