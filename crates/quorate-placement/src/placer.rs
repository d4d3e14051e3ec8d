//! The interface of placers.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::{DirectoryId, NodeId, Rng};

use crate::topic::TopicDescriber;

/// A policy that chooses the brokers of new partitions.
///
/// A placer has no state, since another controller may become active between two calls. It need not use the
/// random number generator.
pub trait ReplicaPlacer: Send + Sync {
    /// Chooses the replicas of `spec.partitions` new partitions of `topic` among `brokers`, which have distinct
    /// ids and are in no particular order. Returns the replicas of each partition, beginning with the preferred
    /// leader. The caller limits the number of partitions.
    ///
    /// The result must depend only on the arguments, so that a run can be reproduced. The
    /// [`conformance`](crate::conformance) suite defines and checks all requirements.
    ///
    /// # Errors
    /// If there are too few brokers, or all are fenced.
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError>;
}

/// The partitions to place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlacementSpec {
    /// The index of the first new partition, which is the number of existing ones.
    pub start_partition: i32,
    /// The number of partitions; a negative number means 0.
    pub partitions: i32,
    /// The number of replicas of each partition.
    pub replication_factor: i16,
}

impl PlacementSpec {
    /// Checks whether a placement is possible, and returns the number of replicas of each partition.
    ///
    /// # Errors
    /// If the replication factor is not positive, all brokers are fenced, or there are too few brokers.
    pub fn validate(&self, brokers: &[UsableBroker]) -> Result<usize, PlacementError> {
        let replication_factor = self.replication_factor;
        let replicas = usize::try_from(replication_factor).unwrap_or(0);
        if replicas == 0 {
            return Err(PlacementError::NotPositive { replication_factor });
        }

        if brokers.iter().all(|broker| broker.fenced) {
            return Err(PlacementError::AllFenced);
        }
        let brokers = brokers.len();
        if replicas > brokers {
            return Err(PlacementError::TooFewBrokers { replication_factor, brokers });
        }
        Ok(replicas)
    }

    /// Checks the result of a placer: each partition has the correct number of replicas, which are on
    /// different `brokers`, and the first one is not fenced.
    ///
    /// # Errors
    /// The first violation.
    pub fn check_placement(
        &self,
        brokers: &[UsableBroker],
        placed: &[Vec<NodeId>],
    ) -> Result<(), InvalidPlacement> {
        let expected = usize::try_from(self.partitions).unwrap_or(0);
        if placed.len() != expected {
            let placed = placed.len();
            return Err(InvalidPlacement::Partitions { placed, expected });
        }

        let expected = usize::try_from(self.replication_factor).unwrap_or(0);
        // Whether each broker is fenced, and its last partition so far.
        let mut seen: BTreeMap<NodeId, (bool, Option<i32>)> =
            brokers.iter().map(|broker| (broker.id, (broker.fenced, None))).collect();
        for (partition, replicas) in (self.start_partition..).zip(placed) {
            if replicas.len() != expected {
                let placed = replicas.len();
                return Err(InvalidPlacement::Replicas { partition, placed, expected });
            }

            for (index, &broker) in replicas.iter().enumerate() {
                let Some((fenced, last)) = seen.get_mut(&broker) else {
                    return Err(InvalidPlacement::Unknown { partition, broker });
                };
                if last.replace(partition) == Some(partition) {
                    return Err(InvalidPlacement::Repeated { partition, broker });
                }
                if index == 0 && *fenced {
                    return Err(InvalidPlacement::FencedLeader { partition, broker });
                }
            }
        }
        Ok(())
    }
}

/// A broker that replicas can be placed on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsableBroker {
    /// The broker's id.
    pub id: NodeId,
    /// The broker's rack, if it has one.
    pub rack: Option<Arc<str>>,
    /// Whether the broker is fenced. A fenced broker can have replicas, but cannot be a leader.
    pub fenced: bool,
    /// The log directories that can get new replicas, in ascending order; none for brokers that do not report them.
    pub directories: Vec<DirectoryId>,
    /// The number of replicas on the broker.
    pub replica_count: usize,
    /// The number of partitions that the broker leads now.
    pub leader_count: usize,
}

impl UsableBroker {
    /// An unfenced broker without replicas.
    pub fn new(id: i32, rack: Option<&str>) -> UsableBroker {
        UsableBroker {
            id: NodeId(id),
            rack: rack.map(Arc::from),
            fenced: false,
            directories: Vec::new(),
            replica_count: 0,
            leader_count: 0,
        }
    }
}

/// Why no placement is possible. Clients get the error `INVALID_REPLICATION_FACTOR` for all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// The replication factor is not positive.
    #[error(
        "Invalid replication factor {replication_factor}: the replication factor must be positive."
    )]
    NotPositive {
        /// The requested replication factor.
        replication_factor: i16,
    },
    /// No broker can be a leader.
    #[error("All brokers are currently fenced.")]
    AllFenced,
    /// There are fewer brokers than replicas.
    #[error(
        "The target replication factor of {replication_factor} cannot be reached because only \
         {brokers} broker(s) are registered."
    )]
    TooFewBrokers {
        /// The requested replication factor.
        replication_factor: i16,
        /// The number of brokers.
        brokers: usize,
    },
}

/// Why the result of a placer is invalid. This is a bug of the placer and not an error of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidPlacement {
    /// The number of partitions is wrong.
    #[error("{placed} partition(s) were placed instead of {expected}")]
    Partitions {
        /// The number of placed partitions.
        placed: usize,
        /// The requested number.
        expected: usize,
    },
    /// The number of replicas of a partition is wrong.
    #[error("partition {partition} has {placed} replica(s) instead of {expected}")]
    Replicas {
        /// The partition's index.
        partition: i32,
        /// The number of its replicas.
        placed: usize,
        /// The requested number.
        expected: usize,
    },
    /// A partition has two replicas on one broker.
    #[error("partition {partition} is on broker {broker} more than once")]
    Repeated {
        /// The partition's index.
        partition: i32,
        /// The broker.
        broker: NodeId,
    },
    /// A partition has a replica on an unknown broker.
    #[error("partition {partition} is on broker {broker}, which cannot have replicas")]
    Unknown {
        /// The partition's index.
        partition: i32,
        /// The broker.
        broker: NodeId,
    },
    /// The first replica of a partition is on a fenced broker.
    #[error("partition {partition} is led by broker {broker}, which is fenced")]
    FencedLeader {
        /// The partition's index.
        partition: i32,
        /// The broker.
        broker: NodeId,
    },
}
