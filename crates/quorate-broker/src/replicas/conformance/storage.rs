//! A conformance suite for implementations of [`ReplicaStorage`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, LeaderEpoch, NodeId, Rng, TopicId, Violation};

use crate::replicas::notifications::Notifications;
use crate::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage,
};

/// A property of every correct storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaStorageProperty {
    /// No call, directory or replica fails on a working disk.
    Succeeds,
    /// `assign` starts the ISR of a leader.
    StartsLeaders,
    /// After `close` and a restart, `recover` finds each replica in its directory, even a replica
    /// that is no longer assigned. A storage that keeps nothing of replicas without records may
    /// return no replicas instead.
    KeepsReplicas,
    /// A replica is gone after `remove`, even if its records are quarantined instead of deleted.
    DeletesReplicas,
}

const PARTITION_COUNT: i32 = 6;
const BROKER: NodeId = NodeId(1);

type Outcome<T = ()> = Result<T, (ReplicaStorageProperty, String)>;

/// Makes `steps` random changes to a new storage. `directories` must exist and contain no replicas.
/// `restart` receives the closed storage and returns the storage of the next process.
///
/// The suite checks which replicas the storage recovers. It writes no records and never cuts the
/// power, so **a storage that loses data can pass.** Only the simulator (`quorate_sim::data::run`)
/// sees whether `close` and `remove` sync, whether an unknown replica is quarantined instead of
/// deleted, whether damage is reported, and whether `measure` is right.
///
/// ```
/// use quorate_broker::replicas::{ReplicaStorage, conformance};
///
/// /// `open` creates your storage, as a new process does.
/// fn check<S: ReplicaStorage>(open: fn() -> S) {
///     let directories = ["/first".into(), "/second".into()];
///     let restart = |old| {
///         drop(old);
///         open()
///     };
///     conformance::check_replica_storage(open(), restart, &directories, 42, 1000).unwrap();
/// }
/// ```
///
/// # Errors
/// The first violated property, or a property that the steps were too few to exercise.
///
/// # Panics
/// If there are no directories.
pub fn check_replica_storage<S: ReplicaStorage>(
    mut storage: S,
    mut restart: impl FnMut(S) -> S,
    directories: &[PathBuf],
    seed: u64,
    steps: usize,
) -> Result<(), Violation<ReplicaStorageProperty>> {
    assert!(!directories.is_empty(), "a storage needs a directory");
    let mut model = Model::new(directories, seed);
    let violation = |step, (property, details)| Violation {
        case: format!("step {step} of seed {seed}"),
        ..Violation::new(property, details)
    };

    model.recover(&mut storage).map_err(|failure| violation(0, failure))?;
    for step in 0..steps {
        let outcome = match model.rng.below(8) {
            0 => {
                model.close(&mut storage).map_err(|failure| violation(step, failure))?;
                storage = restart(storage);
                model.recover(&mut storage)
            }
            1 | 2 => model.remove(&mut storage),
            _ => model.assign(&mut storage),
        };
        outcome.map_err(|failure| violation(step, failure))?;
    }
    model.close(&mut storage).map_err(|failure| violation(steps, failure))?;

    match model.unchecked.first() {
        Some(property) => {
            Err(Violation::unchecked(*property, format!("{steps} steps are too few")))
        }
        None => Ok(()),
    }
}

/// What the storage must contain.
struct Model {
    rng: Rng,
    topic: TopicId,
    directories: Vec<ReplicaDirectory>,
    replicas: BTreeMap<PartitionId, AssignedReplica>,
    leader_epoch: LeaderEpoch,
    /// Whether a replica has been removed.
    has_removed: bool,
    /// The properties that no step has exercised yet.
    unchecked: Vec<ReplicaStorageProperty>,
}

impl Model {
    fn new(paths: &[PathBuf], seed: u64) -> Model {
        let mut rng = Rng::new(seed);
        let directory = |path: &PathBuf| {
            // Every restart follows a close.
            ReplicaDirectory::new(
                DirectoryId(rng.uuid()),
                path.clone(),
                true,
                Default::default(),
                Notifications::default(),
            )
        };
        let directories = paths.iter().map(directory).collect();
        let topic = TopicId(rng.uuid());
        Model {
            rng,
            topic,
            directories,
            replicas: BTreeMap::new(),
            leader_epoch: LeaderEpoch(0),
            has_removed: false,
            unchecked: vec![
                ReplicaStorageProperty::StartsLeaders,
                ReplicaStorageProperty::KeepsReplicas,
                ReplicaStorageProperty::DeletesReplicas,
            ],
        }
    }

    fn mark_checked(&mut self, property: ReplicaStorageProperty) {
        self.unchecked.retain(|other| *other != property);
    }

    fn random_partition(&mut self) -> PartitionId {
        PartitionId::new(self.topic, self.rng.index(PARTITION_COUNT as usize) as i32)
    }

    fn recover(&mut self, storage: &mut dyn ReplicaStorage) -> Outcome {
        // One replica was removed while the broker was down. All other partitions are listed as
        // assigned, so that the storage reveals a replica that it should have deleted before.
        let removed = self.random_partition();
        let all = (0..PARTITION_COUNT).map(|index| PartitionId::new(self.topic, index));
        let assigned: BTreeSet<_> = all.filter(|id| *id != removed).collect();

        for directory in &self.directories {
            let found = succeeds("recover", storage.recover(directory, &assigned))?;
            let found = BTreeSet::from_iter(found);
            let here =
                self.replicas.values().filter(|replica| replica.directory.id() == directory.id());
            let expected: BTreeSet<_> = here.map(|replica| replica.partition).collect();

            let path = directory.path().display();
            if let Some(id) = expected.difference(&found).next().filter(|_| !found.is_empty()) {
                return Err((ReplicaStorageProperty::KeepsReplicas, format!("{path} lacks {id}")));
            }
            if let Some(id) = found.difference(&expected).next() {
                return Err((ReplicaStorageProperty::DeletesReplicas, format!("{path} has {id}")));
            }
        }

        if !self.replicas.is_empty() {
            self.mark_checked(ReplicaStorageProperty::KeepsReplicas);
        }
        if self.has_removed {
            self.mark_checked(ReplicaStorageProperty::DeletesReplicas);
        }

        self.remove_replica(storage, removed)?;

        // The roles of the last process have ended.
        for replica in self.replicas.values_mut() {
            replica.role = ReplicaRole::Idle;
            succeeds("assign", storage.assign(replica))?;
        }
        Ok(())
    }

    fn assign(&mut self, storage: &mut dyn ReplicaStorage) -> Outcome {
        let id = self.random_partition();
        let known = self.replicas.get(&id).cloned();
        let replica = match known {
            Some(same) if self.rng.one_in(3) => same,
            Some(known) => self.in_next_epoch(id, known.directory),
            None => {
                let directory = self.directories[self.rng.index(self.directories.len())].clone();
                self.in_next_epoch(id, directory)
            }
        };

        succeeds("assign", storage.assign(&replica))?;
        if let ReplicaRole::Leader(isr) = &replica.role {
            if isr.is_waiting_for_start() {
                let detail = format!("SharedIsr::start was not called for {id}");
                return Err((ReplicaStorageProperty::StartsLeaders, detail));
            }
            self.mark_checked(ReplicaStorageProperty::StartsLeaders);
        }
        self.replicas.insert(id, replica);
        Ok(())
    }

    /// The replica with a random role in a new leader epoch.
    fn in_next_epoch(&mut self, id: PartitionId, directory: ReplicaDirectory) -> AssignedReplica {
        self.leader_epoch.0 += 1;
        let isr: &[NodeId] = match self.rng.below(3) {
            0 => &[BROKER],
            1 if self.rng.one_in(2) => &[NodeId(2), BROKER],
            1 => &[NodeId(2)],
            _ => &[],
        };
        super::assignment(id, &directory, BROKER, isr, self.leader_epoch)
    }

    fn remove(&mut self, storage: &mut dyn ReplicaStorage) -> Outcome {
        let id = self.random_partition();
        self.remove_replica(storage, id)
    }

    fn remove_replica(&mut self, storage: &mut dyn ReplicaStorage, id: PartitionId) -> Outcome {
        let reasons = [RemovalReason::Deleted, RemovalReason::Moved, RemovalReason::Unknown];
        let reason = reasons[self.rng.index(reasons.len())];
        self.has_removed |= self.replicas.contains_key(&id);
        match self.replicas.remove(&id) {
            Some(replica) => succeeds("remove", storage.remove(id, &replica.directory, reason)),
            None => Ok(()),
        }
    }

    fn close(&self, storage: &mut dyn ReplicaStorage) -> Outcome {
        for directory in &self.directories {
            succeeds("close", storage.close(directory))?;
            if !directory.is_intact() {
                let detail =
                    format!("{} or a replica in it was failed", directory.path().display());
                return Err((ReplicaStorageProperty::Succeeds, detail));
            }
        }
        Ok(())
    }
}

fn succeeds<T>(call: &str, result: io::Result<T>) -> Outcome<T> {
    result.map_err(|error| (ReplicaStorageProperty::Succeeds, format!("{call}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::ReplicaStorageProperty::*;
    use super::*;
    use crate::testing::EmptyStorage;

    /// A storage that violates one property.
    struct BrokenStorage(EmptyStorage, ReplicaStorageProperty);

    impl ReplicaStorage for BrokenStorage {
        fn recover(
            &mut self,
            directory: &ReplicaDirectory,
            assigned: &BTreeSet<PartitionId>,
        ) -> io::Result<Vec<PartitionId>> {
            let mut found = self.0.recover(directory, assigned)?;
            if self.1 == KeepsReplicas {
                found.pop();
            }
            Ok(found)
        }

        fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
            match self.1 {
                StartsLeaders => {
                    self.0.assign(&AssignedReplica { role: ReplicaRole::Idle, ..replica.clone() })
                }
                _ => self.0.assign(replica),
            }
        }

        fn remove(
            &mut self,
            id: PartitionId,
            directory: &ReplicaDirectory,
            reason: RemovalReason,
        ) -> io::Result<()> {
            match self.1 {
                DeletesReplicas => Ok(()),
                _ => self.0.remove(id, directory, reason),
            }
        }

        fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
            match self.1 {
                Succeeds => Err(io::Error::other("no sync")),
                _ => self.0.close(directory),
            }
        }
    }

    #[test]
    fn a_run_that_is_too_short_to_check_a_property_fails() {
        let check = |steps| {
            check_replica_storage(
                EmptyStorage::default(),
                |storage| storage,
                &["/data".into()],
                7,
                steps,
            )
        };
        assert!(check(0).unwrap_err().is_unchecked);
        assert!(check(2).unwrap_err().is_unchecked);
        check(1000).unwrap();
    }

    #[test]
    fn violations_are_found() {
        for property in [Succeeds, StartsLeaders, KeepsReplicas, DeletesReplicas] {
            let storage = BrokenStorage(EmptyStorage::default(), property);
            let checked =
                check_replica_storage(storage, |storage| storage, &["/data".into()], 7, 1000);
            assert_eq!(checked.expect_err("a violation").property, property);
        }
    }
}
