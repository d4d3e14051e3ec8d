//! The interface of placers.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_types::{DirectoryId, NodeId, Rng};

use crate::rules::{RuleCheck, RuleViolations};
use crate::topic::TopicDescriber;

/// A policy that chooses the brokers of new partitions, and whose rules hold when replicas move
/// later.
///
/// A placer has no state, since another controller may become active between two calls. A placer
/// need not use the random number generator.
pub trait ReplicaPlacer: Send + Sync {
    /// Chooses the replicas of `spec.partitions` new partitions of `topic` among `brokers`, which
    /// have distinct ids and are in no particular order. Returns the replicas of each partition,
    /// beginning with the preferred leader. The caller limits the number of partitions.
    ///
    /// The result must depend only on the arguments, so that a run can be reproduced. The
    /// suite in the module `conformance` defines and checks all requirements.
    ///
    /// # Errors
    /// If there are too few brokers, or all are fenced. [`PlacementError::Refused`] if the placer's
    /// rules permit no placement.
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError>;

    /// Counts the violations of the placer's rules by a partition of `topic` with these `replicas`,
    /// which begin with the preferred leader. Returns `None` if the placer has no rules for the
    /// topic, which is the default.
    ///
    /// A controller refuses a manual assignment with a violation, and a reassignment that raises
    /// the count. The planner never raises the count, and lowers it where it can. The planner moves
    /// one replica at a time, so count each misplaced replica. For example, if three replicas are
    /// on forbidden brokers, the first move should lower the count from 3 to 2.
    ///
    /// - Whether the result is `None` depends only on the topic. Callers may find out with an empty
    ///   list.
    /// - The count depends only on the topic's name and configuration, and on the ids, racks and
    ///   labels of the brokers. Otherwise a restart or a new topic would move replicas.
    /// - [`place`](Self::place) obeys the rules. If that is impossible, `place` either refuses or
    ///   violates a rule that is only a preference. The planner repairs the violation later.
    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let _ = (topic, replicas);
        None
    }

    /// Returns [`check_rules`](Self::check_rules) for one topic, as a function. The default calls
    /// that method.
    ///
    /// The planner checks millions of lists. Implement this method only if reading the topic's
    /// rules takes much longer than applying them, and return the same results.
    fn read_rules<'a>(&'a self, topic: &'a dyn TopicDescriber) -> RuleCheck<'a> {
        Box::new(move |replicas| self.check_rules(topic, replicas))
    }

    /// For each of the `workers`, the count of [`check_rules`](Self::check_rules) for a shard that
    /// this worker owns. The default calls that method once for each worker.
    ///
    /// A controller asks this for all workers before it chooses owners. Implement it only if
    /// reading the topic's rules takes much longer than applying them, and return the same counts.
    fn count_owner_violations(
        &self,
        topic: &dyn TopicDescriber,
        workers: &[UsableBroker],
    ) -> Vec<u32> {
        let count = |worker| self.check_rules(topic, &[worker]).map_or(0, |found| found.count);
        workers.iter().map(count).collect()
    }
}

/// The partitions to place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlacementSpec {
    /// The index of the first new partition, which is the number of existing partitions.
    pub start_partition: i32,
    /// The number of partitions; a negative number means 0.
    pub partitions: i32,
    /// The number of replicas of each partition.
    pub replication_factor: i16,
}

impl PlacementSpec {
    /// Checks whether a placement is possible, and returns the number of replicas of each
    /// partition.
    ///
    /// # Errors
    /// If the replication factor is not positive, all brokers are fenced, or there are too few
    /// brokers.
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

    /// Checks the result of a placer: each partition has the correct number of replicas, which are
    /// on different `brokers`, and the first replica is not fenced.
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
    /// The log directories that can get new replicas, in ascending order; none for brokers that do
    /// not report them.
    pub directories: Vec<DirectoryId>,
    /// The number of replicas on the broker.
    pub replica_count: usize,
    /// The number of partitions that the broker leads now.
    pub leader_count: usize,
    /// The broker's labels by name, such as `disk` = `ssd`.
    pub labels: Arc<BTreeMap<String, String>>,
    /// The broker's capacity, relative to other brokers: twice the weight asks for twice the
    /// replicas and leaders.
    pub weight: u32,
}

impl UsableBroker {
    /// The weight of a broker for which none is set.
    pub const DEFAULT_WEIGHT: u32 = 100;

    /// An unfenced broker without replicas and labels, with the default weight.
    pub fn new(id: i32, rack: Option<&str>) -> UsableBroker {
        UsableBroker {
            id: NodeId(id),
            rack: rack.map(Arc::from),
            fenced: false,
            directories: Vec::new(),
            replica_count: 0,
            leader_count: 0,
            labels: Arc::default(),
            weight: UsableBroker::DEFAULT_WEIGHT,
        }
    }

    /// Sets a label.
    #[must_use]
    pub fn with_label(mut self, name: &str, value: &str) -> UsableBroker {
        Arc::make_mut(&mut self.labels).insert(name.to_owned(), value.to_owned());
        self
    }

    /// Sets the weight.
    #[must_use]
    pub fn with_weight(self, weight: u32) -> UsableBroker {
        UsableBroker { weight, ..self }
    }

    /// The value of a label. The label `rack` is the broker's rack, unless the broker has a label
    /// of that name.
    pub fn label(&self, name: &str) -> Option<&str> {
        match self.labels.get(name) {
            Some(value) => Some(value),
            None if name == "rack" => self.rack.as_deref(),
            None => None,
        }
    }
}

/// Why no placement is possible. Clients receive the error `INVALID_REPLICATION_FACTOR` for every
/// variant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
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
    /// The placer's rules permit no placement on these brokers.
    #[error("{reason}")]
    Refused {
        /// One or more sentences for the client: which rule cannot be met, and what to change.
        reason: String,
    },
}

impl PlacementError {
    /// [`PlacementError::Refused`] with this reason.
    pub fn refused(reason: impl Into<String>) -> PlacementError {
        PlacementError::Refused { reason: reason.into() }
    }

    /// Turns an error about a subset of the brokers into a refusal that names the subset, such as
    /// `brokers with SSDs`. Otherwise a client would read that all brokers are fenced while most of
    /// them run.
    #[must_use]
    pub fn among(self, subset: &str) -> PlacementError {
        match self {
            PlacementError::AllFenced => {
                PlacementError::refused(format!("There are no unfenced {subset}."))
            }
            PlacementError::TooFewBrokers { replication_factor, brokers } => {
                PlacementError::refused(format!(
                    "{replication_factor} replicas need as many {subset}, but the cluster has {brokers}."
                ))
            }
            other => other,
        }
    }
}

/// Why the result of a placer is invalid. This is a bug of the placer and not an error of the
/// request.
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
