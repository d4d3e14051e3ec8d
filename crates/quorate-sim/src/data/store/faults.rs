//! The faults that only a store meets: a capacity that the clients exhaust, a sync that fails,
//! and a damaged replica that must be rebuilt without a restart.

use std::io;

use quorate_broker::replicas::{PartitionReplica, ReplicaDirectory};
use quorate_metadata::PartitionId;
use quorate_store::{SegmentLog, StoreJob, StoreJobResult};
use quorate_types::{ErrorCode, NodeId};

use super::Store;
use crate::data::brokers::{LARGE_DISK, broker_node};
use crate::data::simulation::DataSimulation;
use crate::violation::CheckResult;

const REBUILT: &str = "a failed replica is rebuilt without a restart when another replica leads";

pub(super) fn is_offline(replica: &PartitionReplica<SegmentLog>) -> bool {
    replica.leader_isr(None) == Err(ErrorCode::KafkaStorageError)
}

impl DataSimulation<Store> {
    /// The capacity of a new process. A capacity that runs out is no excuse for a failed replica.
    /// The runs with the repair change the sizes of the disks instead.
    pub(super) fn choose_capacity(&mut self, broker: NodeId) -> Option<u64> {
        if self.has_repair || !self.nodes.rng.one_in(4) {
            return None;
        }
        if !self.faults.are_active || self.nodes.rng.one_in(2) {
            return Some(LARGE_DISK.total_bytes / 2);
        }

        let files = self.brokers[&broker].files.files();
        let used: u64 = files.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        let capacity = 1 + used + self.nodes.rng.below(5000);
        self.nodes.note(Some(broker), || format!("uses {used} bytes of a capacity of {capacity}"));
        Some(capacity)
    }

    /// While there are faults, a few syncs fail, and drop their unwritten pages.
    pub(super) fn run_sync(&mut self, broker: NodeId, job: StoreJob) -> StoreJobResult {
        if !self.faults.are_active || !self.nodes.rng.one_in(5000) {
            return job.run();
        }
        self.remember_logs(broker);
        if let Some(process) = self.process(broker) {
            process.has_storage_fault = true;
            process.has_failed_sync = true;
        }
        self.nodes.note(Some(broker), || "fails a sync of records");

        let files = &self.brokers[&broker].files;
        files.fail_syncs(0, 1);
        let result = job.run();
        files.fail_syncs(0, 0);
        result
    }

    /// Sometimes damages a replica in addition to the next fault.
    pub(in crate::data) fn damage_replica_at_random(&mut self) {
        if self.nodes.rng.one_in(25) {
            let broker = self.random_broker();
            let id = self.partitions[self.nodes.rng.index(self.partitions.len())];
            self.damage_replica(broker, id);
        }
    }

    /// Fails a replica as damage does that cannot be mended. The rebuild discards the replica's
    /// entries, so the damage counts among the disks that the run loses.
    pub(in crate::data) fn damage_replica(&mut self, broker: NodeId, id: PartitionId) {
        let may_lose_disk = self.faults.lost_disks < self.invariants.settings.max_lost_disks;
        let Some(process) = self.store.processes.get_mut(&broker).filter(|_| may_lose_disk) else {
            return;
        };
        let error = io::Error::new(io::ErrorKind::InvalidData, "a simulated fault");
        if process.replicas.with_replica(id, |replica| replica.on_log_error(error)).is_none() {
            return;
        }

        self.store.failed_replicas.insert((broker, id));
        self.faults.lost_disks += 1;
        self.invariants.on_replica_failed(id, broker);
        if let Some(process) = self.process(broker) {
            process.has_storage_fault = true;
        }
        self.nodes.note(Some(broker), || format!("finds damage in partition {}", id.index));
        self.wake_store(broker);
    }

    /// Raises the capacities, and waits for the rebuilds.
    pub(in crate::data) fn end_store_faults(&mut self) -> CheckResult {
        for process in self.brokers.values_mut().filter_map(|broker| broker.process.as_mut()) {
            let capacity = &mut process.storage.capacity;
            *capacity = capacity.map(|_| LARGE_DISK.total_bytes / 2);
        }

        if self.store.failed_replicas.is_empty() {
            return Ok(());
        }
        self.wait_until(REBUILT, |this| {
            let damaged = Vec::from_iter(this.store.failed_replicas.clone());
            Ok(!damaged.into_iter().any(|(broker, id)| this.is_rebuild_due(broker, id)))
        })
    }

    fn is_rebuild_due(&mut self, broker: NodeId, id: PartitionId) -> bool {
        let partition = self.image().topics().partition(id).unwrap_or_default();
        let is_dead = self.nodes.dead_machines.contains(&broker);
        if is_dead || partition.leader.is_none() || !partition.has_replica(broker) {
            return false;
        }

        // A failed directory needs a restart.
        let has_failed_directory = broker_node(&mut self.nodes, broker).is_some_and(|(node, _)| {
            node.broker().replicas().directories().any(ReplicaDirectory::has_failed)
        });
        let process = self.store.processes.get(&broker);
        let is_offline =
            process.and_then(|own| own.replicas.with_replica(id, |replica| is_offline(replica)));
        is_offline != Some(false) && !has_failed_directory
    }
}
