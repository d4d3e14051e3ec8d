//! Plans the moves of replicas that balance a cluster.
//!
//! [`rebalance`] returns new replicas for each partition. The result has the same
//! [properties](crate::conformance::PlacerProperty) as that of a placer, as far as the cluster permits:
//! 1. Replicas are only on the given brokers. Replicas on other brokers are moved first, so a broker is drained
//!    by leaving it out.
//! 2. The replicas of a partition are distributed evenly among racks.
//! 3. All brokers have the same number of replicas, or of bytes.
//! 4. All brokers are the preferred leader of the same number of partitions, as far as they have replicas of them.
//!
//! Algorithm: while a broker has too much, the most loaded broker gives a replica to the least loaded broker
//! that may have it. Then preferred leaders change within the replicas of their partitions, which moves no data.
//! A plan ends when no move is left that improves the balance, so a second plan changes nothing.
//!
//! For [`Goal::EachTopic`], the algorithm first runs for each topic alone. Then it runs for the cluster, with only
//! those moves that make no topic less even.
//!
//! The directories of a broker are balanced by the same function: each directory is a broker without a rack, and each
//! replica is a partition with one replica.

mod leaders;
mod loads;
mod replicas;

use std::collections::BTreeMap;

use quorate_types::NodeId;

use self::leaders::LeaderBalancer;
use self::loads::BalanceLoads;
use self::replicas::ReplicaBalancer;
use crate::placer::UsableBroker;

/// A partition of a cluster to balance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedPartition {
    /// A number for the topic. Partitions of a topic are distributed among brokers if there is a choice.
    pub topic_number: usize,
    /// The brokers that have a replica, beginning with the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The size of one replica in bytes.
    pub replica_bytes: u64,
    /// Whether its replicas and its preferred leader may change. If not, they count as load only.
    pub is_movable: bool,
}

/// What brokers have equal amounts of in a balanced cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Measure {
    /// The number of replicas differs by at most 1. The sizes of the moved replicas are chosen such that the
    /// bytes are balanced as well, as far as no additional moves are necessary.
    #[default]
    Replicas,
    /// The bytes differ by at most a tenth of the average.
    Bytes,
}

/// What a plan achieves, besides draining the brokers that are left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Goal {
    /// The totals of the brokers are balanced with the fewest moves.
    #[default]
    Totals,
    /// Each topic with movable partitions is distributed evenly, and the totals only break ties. This is for a few
    /// topics of a cluster: they could balance the totals only by ending up on a few brokers.
    EachTopic,
    /// Nothing else changes. A new replica has the position of the one that it replaces.
    DrainOnly,
}

/// How a cluster is balanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct RebalanceOptions<'a> {
    /// What brokers have equal amounts of.
    pub measure: Measure,
    /// What the plan achieves.
    pub goal: Goal,
    /// The only brokers that get replicas, also if another one is in a better rack. `None` means all.
    pub receivers: Option<&'a [NodeId]>,
}

/// Why a cluster cannot be balanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RebalanceError {
    /// A broker is fenced. Its replicas should neither be moved during a short outage, nor be ignored.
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
}

/// Returns balanced replicas for each partition, in the order of `partitions`. Each list begins with the
/// preferred leader. A partition that need not change keeps its list.
///
/// # Errors
/// If a broker is fenced, or there are too few brokers or receivers.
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
    // Sorted by id, so the result does not depend on the order of `brokers`.
    let by_id: BTreeMap<NodeId, Option<&str>> =
        brokers.iter().map(|broker| (broker.id, broker.rack.as_deref())).collect();
    let is_receiver = |id| options.receivers.is_none_or(|receivers| receivers.contains(id));
    let planner = Planner {
        ids: by_id.keys().copied().collect(),
        racks: by_id.values().copied().collect(),
        is_receiver: by_id.keys().map(is_receiver).collect(),
        measure: options.measure,
    };

    let mut partitions = partitions.to_vec();
    match options.goal {
        Goal::Totals => planner.balance_totals(&mut partitions)?,
        Goal::EachTopic => {
            let topics = movable_topics(&partitions);
            planner.spread_replicas(&mut partitions, &topics)?;
            planner.spread_leaders(&mut partitions, &topics);
        }
        Goal::DrainOnly => {
            let mut replicas = ReplicaBalancer::new(&planner, &partitions);
            replicas.drain_removed_brokers()?;
            planner.apply(&mut partitions, replicas.into_movable_partitions());
        }
    }
    Ok(partitions.into_iter().map(|partition| partition.replicas).collect())
}

/// The brokers of a plan, sorted by id, and the steps of each goal.
struct Planner<'a> {
    ids: Vec<NodeId>,
    racks: Vec<Option<&'a str>>,
    is_receiver: Vec<bool>,
    measure: Measure,
}

impl Planner<'_> {
    fn balance_totals(&self, partitions: &mut [AssignedPartition]) -> Result<(), RebalanceError> {
        let mut replicas = ReplicaBalancer::new(self, partitions);
        replicas.move_where_necessary()?;
        replicas.balance_loads();
        self.apply(partitions, replicas.into_movable_partitions());

        let mut leaders = LeaderBalancer::new(&self.ids, partitions);
        leaders.balance_loads();
        self.apply(partitions, leaders.into_movable_partitions());
        Ok(())
    }

    fn spread_replicas(
        &self,
        partitions: &mut [AssignedPartition],
        topics: &[Vec<usize>],
    ) -> Result<(), RebalanceError> {
        // This ends: a step for a topic makes it more even, and a step for the cluster makes no topic less even.
        loop {
            let mut totals = ReplicaBalancer::new(self, partitions).broker_amounts();
            for indices in topics {
                let mut replicas = ReplicaBalancer::new(self, &select(partitions, indices));
                replicas.break_ties_by_totals(&totals);
                replicas.move_where_necessary().map_err(|error| error.in_cluster(indices))?;
                replicas.balance_loads();
                totals = replicas.broker_amounts();
                self.apply(partitions, in_cluster(replicas.into_movable_partitions(), indices));
            }

            let mut replicas = ReplicaBalancer::new(self, partitions);
            replicas.keep_topics_spread();
            replicas.balance_loads();
            if !replicas.has_moves() {
                return Ok(());
            }
            self.apply(partitions, replicas.into_movable_partitions());
        }
    }

    fn spread_leaders(&self, partitions: &mut [AssignedPartition], topics: &[Vec<usize>]) {
        for indices in topics {
            let mut leaders = LeaderBalancer::new(&self.ids, &select(partitions, indices));
            leaders.balance_loads();
            self.apply(partitions, in_cluster(leaders.into_movable_partitions(), indices));
        }

        let mut leaders = LeaderBalancer::new(&self.ids, partitions);
        leaders.keep_topics_spread();
        leaders.balance_loads();
        self.apply(partitions, leaders.into_movable_partitions());
    }

    /// Gives partitions their planned replicas.
    fn apply(&self, partitions: &mut [AssignedPartition], planned: Vec<PlannedPartition>) {
        for planned in planned {
            let ids = planned.replicas.iter().map(|at| self.ids[*at]);
            partitions[planned.index].replicas = ids.collect();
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
        if let Self::TooFewBrokers { partition, .. } | Self::NoReceiver { partition } = &mut self {
            *partition = indices[*partition];
        }
        self
    }
}

/// A movable partition while it is planned. Brokers are numbered by their position in the sorted ids.
struct PlannedPartition {
    /// The index of the partition in the arguments.
    index: usize,
    topic_number: usize,
    replicas: Vec<usize>,
    replica_bytes: u64,
}
