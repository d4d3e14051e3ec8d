//! The replication manager creates topics and decides the replicas, the leader and the ISR of every
//! partition.
//!
//! A broker is *active* if it is unfenced, not shutting down and not leaving the ISRs. Only active
//! brokers are elected or join an ISR. The *ELR* (eligible leader replicas, KIP-966) are the
//! replicas that have left an ISR below its minimum size. They still have all committed records,
//! because the leader of such an ISR commits nothing.
//!
//! The partitions of a *single-owner topic* have no replicas. Requests for them are passed on to
//! the [shard manager](crate::shards).
//!
//! # The states of a replica
//!
//! | From | Event | To |
//! |---|---|---|
//! | none | its partition is created | in the ISR if its broker is active, else out of sync |
//! | none | a reassignment adds it | out of sync |
//! | out of sync, in the ELR | the leader proposes it, and its broker is active | in the ISR |
//! | in the ISR | the leader drops it, its broker is fenced or shuts down, or its directory fails | in the ELR if the ISR is now below the minimum, else out of sync |
//! | in the ISR, in the ELR | its broker registers after an unclean shutdown, or is unregistered | out of sync |
//! | in the ELR | the ISR reaches the minimum, or the minimum changes | out of sync |
//! | in the ELR | the ISR is empty, and it is elected | the leader, alone in the ISR |
//! | out of sync | it wins a forced election, or an election with an empty ISR and ELR | the leader, alone in the ISR, and recovering |
//! | any | a reassignment that removes it completes | none |
//!
//! If the feature ELR is off, the last member of an ISR stays in it instead.
//!
//! # Rules
//!
//! - **A leader comes from the ISR or, if that is empty, from the ELR.** Only these replicas have
//!   all committed records. Any other election is unclean, and is marked so.
//! - **An unclean election takes the most complete log,** if all replicas can report their logs.
//!   The followers truncate whatever the winner lacks.
//! - **A replica on a replaced disk is presumed empty.** Its old disk may have the best log, so it
//!   is awaited like a replica that is down.
//! - **A broker that is leaving the ISRs is not elected,** although it is fenced only in the last
//!   step. Otherwise it could get back partitions that the earlier steps have taken from it.
//! - **A change of the ISR must name the current leader epoch and partition epoch.** A leader that
//!   has missed a change would undo it.
//! - **A new member of an ISR must have its current broker epoch.** The replica that has caught up
//!   may since have restarted with an empty disk (KIP-903).
//! - **A reassignment completes when the added replicas are in sync,** so the removed replicas
//!   never hold the only copies of the records.
//! - **The result of a placer is checked.** The placer is the user's code, and an invalid
//!   assignment would stay in the log.
//! - **The rules of a placer also hold for replicas that a request names.** Otherwise the first
//!   reassignment would undo what the placer has decided.

mod alter_partition;
mod assignment_senders;
mod balancer_moves;
mod change_builder;
mod create_partitions;
pub(crate) mod default_factor;
mod elect_leaders;
mod election;
pub(crate) mod election_reasons;
mod elr;
mod leader_and_isr;
mod log_directories;
pub(crate) mod log_epochs;
pub(crate) mod log_reads;
mod multi_step_requests;
mod offline_partitions;
mod reassign;
pub(crate) mod replica_assignment;
pub(crate) mod reported_logs;
#[cfg(test)]
mod tests;
mod topics;
pub(crate) mod unclean_recovery;

pub(crate) use assignment_senders::AssignmentSenders;
pub(crate) use balancer_moves::hand_over;
pub(crate) use change_builder::awaited_replicas;
#[cfg(feature = "raft")]
pub(crate) use change_builder::node_ids_to_wire;
pub(crate) use create_partitions::count_new_partitions;
pub(crate) use elect_leaders::elect_leaders_error_response;
pub(crate) use leader_and_isr::{IsrRemovalCursor, IsrRemovalReason};
pub(crate) use log_directories::FailedDirectoriesCursor;
pub use reassign::list_reassignments;
pub(crate) use replica_assignment::PlacementCache;
pub(crate) use reported_logs::ReportedLogs;
pub(crate) use topics::{TopicPlan, check_new_topic_name, new_topic_configs};
pub(crate) use unclean_recovery::DEFAULT_RECOVERY_TIMEOUT;

use crate::context::ControllerContext;
use crate::shards::ShardControlManager;

/// The maximum number of partitions that one call creates, which is limited by the number of
/// records in a batch.
pub(crate) const MAX_NEW_PARTITIONS: i32 = 10_000;

/// The replication manager of the controller `C`; see the [module](self). The manager is stateless,
/// so create an instance wherever you need it.
///
/// An [`EarlyReturn`](quorate_engine::EarlyReturn) ends a step or a failed proposal: pass it on
/// with `?`. A method that returns an [`ApiError`](crate::ApiError) has pushed no records.
pub(crate) struct ReplicationControlManager<'a, C> {
    controller: &'a C,
    default_partitions: i32,
    default_replication_factor: i16,
    is_full_node: bool,
}

impl<'a, C: ControllerContext> ReplicationControlManager<'a, C> {
    /// Creates the manager for `controller`. By default, a new topic has one partition with one
    /// replica.
    pub fn new(controller: &'a C) -> ReplicationControlManager<'a, C> {
        ReplicationControlManager {
            controller,
            default_partitions: 1,
            default_replication_factor: 1,
            is_full_node: false,
        }
    }

    /// Sets `num.partitions` and `default.replication.factor`, which apply if a request for a new
    /// topic specifies −1. The full node has a [safer default](default_factor) for the factor.
    #[must_use]
    pub fn with_topic_defaults(
        mut self,
        partitions: i32,
        replication_factor: i16,
        is_full_node: bool,
    ) -> Self {
        self.is_full_node = is_full_node;
        self.default_partitions = partitions;
        self.default_replication_factor = replication_factor;
        self
    }

    fn shards(&self) -> ShardControlManager<'a, C> {
        ShardControlManager::new(self.controller)
    }
}
