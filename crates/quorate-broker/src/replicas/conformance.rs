//! A conformance suite for implementations of [`ReplicaStorage`].
//!
//! [`check_replica_storage`] makes random changes to a host, in the same order as
//! [`LocalReplicas`](super::LocalReplicas) would, and checks its replicas.
//!
//! ```
//! use quorate_broker::replicas::{DatalessReplicas, conformance};
//! use quorate_types::{DirectoryId, NodeId, Rng};
//!
//! let directory = DirectoryId(Rng::new(1).uuid());
//! let mut host = DatalessReplicas::new(NodeId(1), directory);
//! conformance::check_replica_storage(&mut host, NodeId(1), 42, 1000).unwrap();
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_metadata::{LocalDelete, LocalReplica, Partition, PartitionId};
use quorate_types::{DirectoryId, LeaderEpoch, NodeId, PartitionEpoch, Rng, TopicId};

use super::ReplicaStorage;

/// A property of every correct host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaStorageProperty {
    /// A partition that the broker leads or follows has a replica here, whether it fetches or not.
    HasReplica,
    /// A replica stays in its directory as long as it is here.
    KeepsDirectory,
    /// A deleted replica is not here, and deleting what is not here does nothing.
    DeletesReplicas,
}

/// A property that is violated. The same seed gives the same violation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{property:?} is violated for {partition} at step {step} of seed {seed}")]
pub struct PropertyViolation {
    /// Which property.
    pub property: ReplicaStorageProperty,
    /// The partition.
    pub partition: PartitionId,
    /// The step.
    pub step: usize,
    /// The seed.
    pub seed: u64,
}

const PARTITION_COUNT: u64 = 6;

/// Makes `steps` random changes to an empty host of `broker`.
///
/// # Errors
/// The first violated property.
pub fn check_replica_storage(
    host: &mut dyn ReplicaStorage,
    broker: NodeId,
    seed: u64,
    steps: usize,
) -> Result<(), PropertyViolation> {
    let mut rng = Rng::new(seed);
    let topic = TopicId(rng.uuid());
    let mut expected: BTreeMap<PartitionId, (LocalReplica, DirectoryId)> = BTreeMap::new();
    for step in 0..steps {
        let index = i32::try_from(rng.below(PARTITION_COUNT)).unwrap_or(0);
        let id = PartitionId::new(topic, index);
        let violated = |property| PropertyViolation { property, partition: id, step, seed };
        match rng.below(8) {
            0 | 1 => {
                host.delete(&LocalDelete { id, topic_name: Arc::from("topic") });
                expected.remove(&id);
            }
            2 if expected.contains_key(&id) => host.stop_fetching(id),
            _ => {
                let before = expected.get(&id).map(|(replica, _)| replica);
                let next = next_replica_state(&mut rng, broker, id, before);
                match next.partition.leader == Some(broker) {
                    true => host.become_leader(&next),
                    false => host.become_follower(&next),
                }
                let directory = host
                    .directory(id)
                    .ok_or_else(|| violated(ReplicaStorageProperty::HasReplica))?;
                let first = expected.get(&id).map_or(directory, |(_, first)| *first);
                expected.insert(id, (next, first));
            }
        }
        match (host.directory(id), expected.get(&id)) {
            (Some(_), None) => return Err(violated(ReplicaStorageProperty::DeletesReplicas)),
            (None, Some(_)) => return Err(violated(ReplicaStorageProperty::HasReplica)),
            (Some(now), Some((_, first))) if now != *first => {
                return Err(violated(ReplicaStorageProperty::KeepsDirectory));
            }
            _ => {}
        }
    }
    Ok(())
}

/// The partition's next state: another partition epoch, and perhaps another leader.
fn next_replica_state(
    rng: &mut Rng,
    broker: NodeId,
    id: PartitionId,
    before: Option<&LocalReplica>,
) -> LocalReplica {
    let other = NodeId(broker.0 + 1);
    let mut partition = before.map_or_else(
        || Partition {
            replicas: [broker, other].into_iter().collect(),
            directories: [DirectoryId::UNASSIGNED; 2].into_iter().collect(),
            isr: [broker, other].into_iter().collect(),
            ..Default::default()
        },
        |before| before.partition.clone(),
    );
    let new_leader_epoch = before.is_none() || rng.one_in(2);
    partition.partition_epoch = PartitionEpoch(partition.partition_epoch.0 + 1);
    if new_leader_epoch {
        partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
        partition.leader = [Some(broker), Some(other), None][rng.index(3)];
    }
    LocalReplica {
        id,
        topic_name: Arc::from("topic"),
        partition,
        has_new_leader_epoch: new_leader_epoch,
        is_new_replica: before.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Either keeps deleted replicas, or moves replicas to other directories.
    #[derive(Default)]
    struct BrokenStorage {
        move_counts: BTreeMap<PartitionId, u8>,
        keeps_deleted_replicas: bool,
    }

    impl ReplicaStorage for BrokenStorage {
        fn become_leader(&mut self, replica: &LocalReplica) {
            let moves = self.move_counts.entry(replica.id).or_default();
            if !self.keeps_deleted_replicas {
                *moves = moves.wrapping_add(1);
            }
        }

        fn become_follower(&mut self, replica: &LocalReplica) {
            self.become_leader(replica);
        }

        fn delete(&mut self, replica: &LocalDelete) {
            if !self.keeps_deleted_replicas {
                self.move_counts.remove(&replica.id);
            }
        }

        fn directory(&self, partition: PartitionId) -> Option<DirectoryId> {
            let moves = self.move_counts.get(&partition)?;
            Some(DirectoryId(quorate_types::Uuid::from_bytes([*moves; 16])))
        }
    }

    #[test]
    fn violations_are_found() {
        let broken = |keeps_deleted| {
            let mut host =
                BrokenStorage { keeps_deleted_replicas: keeps_deleted, ..Default::default() };
            check_replica_storage(&mut host, NodeId(1), 7, 1000).expect_err("a violation").property
        };
        assert_eq!(broken(true), ReplicaStorageProperty::DeletesReplicas);
        assert_eq!(broken(false), ReplicaStorageProperty::KeepsDirectory);
    }
}
