//! Checks each change of the replicas of a partition in the [runs with the repair](super::repair).

use std::collections::BTreeMap;

use quorate_metadata::{MetadataImage, Partition, PartitionId};
use quorate_types::{NodeId, Offset};

use super::Replication;
use super::invariants::violation;
use super::run::TOPIC;
use super::simulation::DataSimulation;
use crate::violation::{CheckResult, InvariantViolation};

const REPLACEMENT_FIRST: &str = "a replica is removed only when its replacement is in sync";
const ISR_KEPT: &str = "a repair shrinks the ISR only if all remaining replicas are in sync";
const SAME_FACTOR: &str = "an added partition has the replication factor of its topic";

#[derive(Default)]
pub(super) struct RepairInvariants {
    replaced_replicas: u64,
    /// For each replica that is being added, the end of the writes that were committed before.
    ends_to_copy: BTreeMap<(PartitionId, NodeId), Offset>,
}

impl RepairInvariants {
    pub(super) fn replaced_replicas(&self) -> u64 {
        self.replaced_replicas
    }

    /// Returns the replicas that the change has removed.
    fn check_change(
        &mut self,
        id: PartitionId,
        before: &Partition,
        after: &Partition,
        factor: usize,
    ) -> Result<Vec<NodeId>, InvariantViolation> {
        let removed = Vec::from_iter(
            before.replicas.iter().copied().filter(|node| !after.has_replica(*node)),
        );
        if !removed.is_empty()
            && let Some(invariant) = violated_by_removal(before, after, &removed, factor)
        {
            return Err(violation(invariant, id, format!("from {before:?} to {after:?}")));
        }
        self.replaced_replicas += removed.len() as u64;
        Ok(removed)
    }
}

impl<R: Replication> DataSimulation<R> {
    /// Checks the partitions that one batch of the metadata has added or changed.
    pub(super) fn check_repair(
        &mut self,
        before: &MetadataImage,
        after: &MetadataImage,
    ) -> CheckResult {
        self.start_added_partitions(after)?;
        for &dead in &self.nodes.dead_machines {
            if before.broker(dead).is_some() && after.broker(dead).is_none() {
                self.invariants.on_disk_lost(dead, false);
            }
        }

        for id in self.partitions.clone() {
            let Some((before, after)) =
                before.topics().partition(id).zip(after.topics().partition(id))
            else {
                continue;
            };
            self.follow_copies(id, &before, &after);
            self.check_removal(id, &before, &after)?;
        }
        Ok(())
    }

    fn start_added_partitions(&mut self, image: &MetadataImage) -> CheckResult {
        // The first partitions begin with the run.
        let Some(topic) = image.topics().by_name(TOPIC).filter(|_| !self.producers.is_empty())
        else {
            return Ok(());
        };

        for (index, partition) in topic.partitions_from(self.partitions.len() as i32) {
            let id = PartitionId::new(topic.id(), index);
            if partition.replicas.len() != self.invariants.settings.replication_factor {
                return Err(violation(SAME_FACTOR, id, format!("{partition:?}")));
            }
            self.partitions.push(id);
            self.invariants.on_partition_added(id, &partition);
        }
        self.start_producers();
        Ok(())
    }

    /// Notes what each added replica must keep through a power failure once it is in sync: the
    /// writes that were committed before its copy began.
    fn follow_copies(&mut self, id: PartitionId, before: &Partition, after: &Partition) {
        if !self.invariants.has_pending_election(id) {
            for &added in after.adding.iter().filter(|node| !before.has_replica(**node)) {
                self.repair_invariants
                    .ends_to_copy
                    .insert((id, added), self.invariants.last_committed_offset(id));
            }
        }

        for &member in after.isr.iter().filter(|node| !before.is_in_isr(**node)) {
            // The broker may have lost its files since the fetch that has admitted it.
            let open_end = self.log_ends(member).get(&id).map(|ends| ends.end);
            let copied = self.repair_invariants.ends_to_copy.remove(&(id, member));
            let copied = copied.filter(|end| Some(*end) <= open_end && before.leader.is_some());

            self.brokers.entry(member).and_modify(|broker| {
                broker.on_replica_in_sync(id);
                broker.copied_ends.extend(copied.map(|end| (id, end)));
            });
        }
    }

    /// After an unsafe election, the replicas may rightly truncate what they have copied.
    pub(super) fn forget_copied_ends(&mut self, id: PartitionId) {
        self.repair_invariants.ends_to_copy.retain(|(partition, _), _| *partition != id);
        for broker in self.brokers.values_mut() {
            broker.copied_ends.remove(&id);
        }
    }

    fn check_removal(
        &mut self,
        id: PartitionId,
        before: &Partition,
        after: &Partition,
    ) -> CheckResult {
        let factor = self.invariants.settings.replication_factor;
        let removed = self.repair_invariants.check_change(id, before, after, factor)?;
        if removed.is_empty() {
            return Ok(());
        }
        self.read_logs(id)?.iter().for_each(|log| self.invariants.remember_log(id, log));
        self.invariants.check_removal(id, &removed, before, after)?;

        for broker in removed {
            self.brokers.entry(broker).and_modify(|broker| broker.on_replica_moved(id));
            self.store.permissions.set_moved(id, broker, true);
        }
        Ok(())
    }
}

fn violated_by_removal(
    before: &Partition,
    after: &Partition,
    removed: &[NodeId],
    factor: usize,
) -> Option<&'static str> {
    let is_unfinished_copy = |node: &NodeId| {
        before.adding.contains(node) && !before.is_in_isr(*node) && !before.is_in_elr(*node)
    };
    let mut added = after
        .replicas
        .iter()
        .filter(|node| before.adding.contains(node) || !before.has_replica(**node));
    let is_complete = after.replicas.len() == factor && added.all(|node| after.is_in_isr(*node));
    if !is_complete && !removed.iter().all(is_unfinished_copy) {
        return Some(REPLACEMENT_FIRST);
    }

    // As in Kafka, an operator's move of two replicas completes although the third is out of sync.
    let is_operators = before.adding.len() > 1 && before.target_replicas() == after.replicas;
    let has_shrunk = after.isr.len() < before.isr.len().min(after.replicas.len());
    (has_shrunk && !is_operators).then_some(ISR_KEPT)
}
