//! The replicas of broker 1, with a metadata log and a storage that records its calls.

mod directories;
mod durability;
mod failed_replicas;
mod isr;
mod jobs;
mod lost_entries;
mod out_of_space;
mod planned_stop;
mod removals;
mod replication;
mod trimming;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorate_metadata::{Delta, MetadataImage, PartitionId};
use quorate_types::{BrokerEpoch, DirectoryId, MonoTime, NodeId, Offset};

use super::*;
use crate::testing::{TestMetadataLog, broker_directory};

const LOCAL_BROKER: NodeId = NodeId(1);

fn at(millis: u64) -> MonoTime {
    MonoTime(millis * 1000)
}

#[derive(Default)]
struct RecordingStorage {
    calls: Vec<String>,
    removals: Vec<(PartitionId, RemovalReason)>,
    /// The replicas that the storage has before the start.
    on_disk: Vec<(PartitionId, DirectoryId)>,
    replicas: BTreeMap<PartitionId, AssignedReplica>,
    quarantined: BTreeSet<PartitionId>,
    /// The log end of each new leader.
    log_end: Offset,
    /// Calls for this directory fail.
    broken: Option<DirectoryId>,
    /// Whether the failing calls panic instead of returning an error.
    panics: bool,
    /// Whether the storage fails to start the ISR of a new leader.
    skips_start: bool,
}

impl RecordingStorage {
    fn check(&self, directory: &ReplicaDirectory) -> io::Result<()> {
        if self.broken != Some(directory.id()) {
            return Ok(());
        }
        assert!(!self.panics, "a bug");
        Err(io::Error::other("bad sector"))
    }
}

impl ReplicaStorage for RecordingStorage {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        assigned: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        self.calls.push(format!("recover {}", assigned.len()));
        self.check(directory)?;
        let here = self.on_disk.iter().filter(|(_, id)| *id == directory.id());
        Ok(here.map(|(partition, _)| *partition).collect())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        let verb = match &replica.role {
            ReplicaRole::Leader(isr) => {
                if !self.skips_start {
                    isr.start(self.log_end, Offset::ZERO);
                }
                "lead"
            }
            ReplicaRole::Follower(_) => "follow",
            ReplicaRole::Idle => "idle",
        };
        let topic = &replica.topic_name;
        let index = replica.partition.index;
        self.calls.push(format!("{verb} {topic}-{index}@{}", replica.leader_epoch));
        self.replicas.insert(replica.partition, replica.clone());
        self.check(&replica.directory)
    }

    fn remove(
        &mut self,
        partition: PartitionId,
        directory: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        self.removals.push((partition, reason));
        self.quarantined.retain(|id| *id != partition || reason != RemovalReason::Deleted);
        let name =
            self.replicas.remove(&partition).map_or("?".into(), |replica| replica.topic_name);
        self.calls.push(format!("remove {name}-{}", partition.index));
        self.check(directory)
    }

    fn quarantined(&mut self, _: &ReplicaDirectory) -> io::Result<Vec<(PartitionId, u64)>> {
        Ok(self.quarantined.iter().map(|id| (*id, 100)).collect())
    }

    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        self.calls.push("close".to_owned());
        self.check(directory)
    }
}

struct TestReplicas {
    log: TestMetadataLog,
    published: MetadataImage,
    replicas: LocalReplicas,
    storage: RecordingStorage,
}

impl TestReplicas {
    /// Brokers 1, 2 and 3, unfenced. Broker 1 has the directories with these numbers, and has
    /// published nothing.
    fn with_directories(numbers: &[i32]) -> TestReplicas {
        TestReplicas::with_config(numbers, |_| {})
    }

    fn with_config(numbers: &[i32], change: fn(&mut ReplicaStorageConfig)) -> TestReplicas {
        let mut log = TestMetadataLog::new();
        for id in [1, 2, 3] {
            log.add_broker(id).unfence_broker(id);
        }

        let directories = numbers.iter().map(|n| (broker_directory(*n), format!("/d{n}").into()));
        let mut config = ReplicaStorageConfig::new(directories.collect());
        config.inter_broker_listener = Some("PLAINTEXT".to_owned());
        change(&mut config);
        let mut replicas = LocalReplicas::new(LOCAL_BROKER, config, false);
        replicas.on_registered(BrokerEpoch(log.broker_epoch(1)));

        let (published, storage) = Default::default();
        TestReplicas { log, published, replicas, storage }
    }

    /// Like `with_directories`, but with one directory, after the recovery.
    fn new() -> TestReplicas {
        let mut test = TestReplicas::with_directories(&[1]);
        assert_eq!(test.publish(), ["recover 0"]);
        test.take_outputs();
        test
    }

    /// Publishes the metadata, runs all jobs, and returns the calls of the storage.
    fn publish(&mut self) -> Vec<String> {
        self.apply_metadata();
        self.run_jobs()
    }

    fn apply_metadata(&mut self) {
        let before = std::mem::replace(&mut self.published, self.log.image.clone());
        self.replicas.apply_delta(&Delta::new(before, self.published.clone()), self.log.end);
    }

    fn run_jobs(&mut self) -> Vec<String> {
        self.replicas.tick(MonoTime::ZERO);
        while let Some(job) = self.replicas.poll_job() {
            self.finish_job(job);
        }
        std::mem::take(&mut self.storage.calls)
    }

    fn finish_job(&mut self, job: StorageJob) {
        self.replicas.on_job_done(MonoTime::ZERO, job.run(&mut self.storage));
        self.replicas.tick(MonoTime::ZERO);
    }

    fn take_outputs(&mut self) -> Vec<ReplicasOutput> {
        self.replicas.tick(MonoTime::ZERO);
        std::iter::from_fn(|| self.replicas.poll()).collect()
    }

    fn isr_of(&self, partition: PartitionId) -> SharedIsr {
        match &self.storage.replicas[&partition].role {
            ReplicaRole::Leader(isr) => isr.clone(),
            other => panic!("{partition} is {other:?}"),
        }
    }
}
