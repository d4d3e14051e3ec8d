//! Balancers, which move the owners of shards and the leaders of replicated partitions while a
//! cluster runs.
//!
//! A controller works in rounds:
//! 1. It describes the cluster in a [`ClusterView`].
//! 2. A [`Balancer`] returns the next moves. [`DefaultBalancer`] is used unless the user supplies
//!    another balancer.
//! 3. A [`MoveChecker`] drops the moves that are not allowed, and the controller starts the others.
//!
//! Each of these moves only writes a metadata record. Moving a replica copies its data, so only
//! [`rebalance`](crate::rebalance) moves replicas.

mod check;
#[cfg(feature = "conformance")]
pub mod conformance;
mod default;
mod shards;
mod view;

use quorate_types::{NodeId, TopicId};

pub use self::check::{InvalidMove, MoveChecker};
pub use self::default::DefaultBalancer;
pub use self::view::{
    BrokerAvailability, BrokerView, ClusterView, PartitionView, ShardView, TopicView,
};

/// A policy that chooses the next moves of shards and leaders.
///
/// A balancer has no state, since another controller may become active between two calls.
///
/// The controller moves the shards of draining and demoted workers itself, to the emptiest worker.
/// A rolling replacement then moves each shard once, provided that the balancer does not fill a new
/// worker before the [`fill_delay`](ClusterView::fill_delay).
///
/// The balancer runs on a separate thread. The controller discards moves that are not allowed, and
/// discards the whole plan if the balancer panics or takes more than 30 s. A thread cannot be
/// stopped, so the controller starts no further plan while four abandoned plans still run.
/// `quorate health` reports these failures.
pub trait Balancer: Send + Sync {
    /// Returns the next moves, the most urgent first. With the moves in flight, they must stay
    /// within `limits`.
    ///
    /// The result must depend only on the arguments, so that a run can be reproduced. The suite in
    /// the module `conformance` (feature `conformance`) defines and checks all requirements.
    fn next_moves(&self, view: &ClusterView<'_>, limits: &MoveLimits) -> BalancerPlan;
}

/// The result of one round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerPlan {
    /// The moves to start now.
    pub moves: Vec<Move>,
    /// Whether the balancer has begun to even out the load, and has not finished. The next view
    /// returns this flag as [`ClusterView::is_balancing`], so that a balancer can start and stop at
    /// different thresholds.
    pub is_balancing: bool,
    /// Sentences for an operator about what the balancer leaves undone, and why. Empty if nothing
    /// is left.
    pub obstacles: Vec<String>,
}

impl From<Vec<Move>> for BalancerPlan {
    fn from(moves: Vec<Move>) -> BalancerPlan {
        BalancerPlan { moves, ..BalancerPlan::default() }
    }
}

/// A new owner for a shard, or a new leader for a replicated partition. The replicas of a partition
/// and their order stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The topic.
    pub topic: TopicId,
    /// The index of the shard or partition.
    pub partition: i32,
    /// The present owner or leader. A move is dropped if the owner or leader has changed since the
    /// view.
    pub from: NodeId,
    /// The new owner or leader.
    pub to: NodeId,
    /// The purpose, for logs and metrics.
    pub reason: MoveReason,
}

/// The purpose of a [`Move`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum MoveReason {
    /// The leader is draining or demoted.
    Drain,
    /// The owner violates a rule of the placer. For a replica, the partition may instead gain a
    /// failure domain or a rack.
    Rule,
    /// The new owner has less load, or the new broker has fewer replicas for its weight.
    Load,
    /// The preferred leader is in sync again.
    PreferredLeader,
    /// The controller replaces a replica on a dead or draining broker, or a copy that has stalled.
    /// A balancer cannot make such a move.
    Repair,
    /// The controller moves a replica off a full broker. A balancer cannot make such a move.
    FullDisk,
}

impl MoveReason {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            MoveReason::Drain => "drain",
            MoveReason::Rule => "rule",
            MoveReason::Load => "load",
            MoveReason::PreferredLeader => "preferred_leader",
            MoveReason::Repair => "repair",
            MoveReason::FullDisk => "full_disk",
        }
    }
}

/// How much may move at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveLimits {
    /// The maximum number of shards that move at a time, including moves in flight.
    pub max_moves: usize,
    /// The maximum number of shards that move to or from one worker at a time, including moves in
    /// flight.
    pub max_worker_moves: usize,
    /// The maximum number of leaders of replicated partitions that move in one round.
    pub max_leader_moves: usize,
}

impl Default for MoveLimits {
    fn default() -> MoveLimits {
        MoveLimits { max_moves: 1024, max_worker_moves: 512, max_leader_moves: 100 }
    }
}
