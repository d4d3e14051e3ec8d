//! Removes replicas while producers write: by a reassignment, and by the deletion of the topic.

use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_protocol::messages::alter_partition_reassignments::{
    ReassignablePartition, ReassignableTopic,
};
use quorate_protocol::messages::delete_topics::DeleteTopicState;
use quorate_protocol::messages::{AlterPartitionReassignmentsRequest, DeleteTopicsRequest};
use quorate_types::NodeId;

use super::Replication;
use super::run::TOPIC;
use super::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::kafka::faults::cut_power;
use crate::violation::CheckResult;

const CLOSED: &str = "`remove` closes a replica";

impl<R: Replication> DataSimulation<R> {
    /// Takes all replicas from one broker, and gives them back, so that it copies them anew.
    pub(super) fn reassign_partitions(&mut self) -> CheckResult {
        let brokers = self.shuffled_brokers();
        self.producers.iter_mut().for_each(|producer| producer.is_paused = false);
        self.maybe_cut_power(brokers[0])?;
        self.remove_replicas(&brokers)?;
        self.maybe_cut_power(brokers[0])?;
        self.return_replicas(&brokers)?;
        self.maybe_cut_power(brokers[0])
    }

    /// Takes all replicas from the first broker.
    pub(super) fn remove_replicas(&mut self, brokers: &[NodeId]) -> CheckResult {
        self.reassign(&brokers[1..])?;
        self.wait_until(CLOSED, |this| Ok(this.has_closed_replicas(brokers[0])))
    }

    pub(super) fn return_replicas(&mut self, brokers: &[NodeId]) -> CheckResult {
        self.brokers.entry(brokers[0]).and_modify(|broker| broker.forget_log_ends());
        self.invariants.on_replicas_removed(brokers[0]);
        self.reassign(brokers)
    }

    /// Replaces the topic by another one with the same name, which must not inherit any entry.
    pub(super) fn recreate_topic(&mut self) -> CheckResult {
        let brokers = self.shuffled_brokers();
        let old = self.partitions[0].topic;
        self.producers.iter_mut().for_each(|producer| producer.is_paused = false);
        self.maybe_cut_power(brokers[0])?;

        self.nodes.note(None, || "an operator deletes the topic");
        self.store.permissions.on_topic_deleted(old);
        let topics = vec![DeleteTopicState { name: None, topic_id: old.0, ..Default::default() }];
        let request = DeleteTopicsRequest { topics, timeout_ms: 1000, ..Default::default() };
        self.wait_until("a topic can be deleted", |this| {
            this.nodes.send_to_controller(request.clone())?;
            Ok(this.image().topics().by_id(old).is_none())
        })?;
        self.wait_until(CLOSED, |this| Ok(brokers.iter().all(|id| this.has_closed_replicas(*id))))?;
        self.maybe_cut_power(brokers[0])?;

        self.producers.iter_mut().for_each(|producer| producer.is_paused = true);
        if let Some(this) = self.as_store() {
            this.check_topic_has_left(old)?;
        }
        self.create_topic()?;
        self.check_new_logs_are_empty()?;
        self.start_producers();
        Ok(())
    }

    fn check_new_logs_are_empty(&mut self) -> CheckResult {
        self.wait_until("each broker opens an empty log for a new topic", |this| {
            for id in this.partitions.clone() {
                let logs = this.read_logs(id)?;
                if logs.iter().filter(|log| log.entries.is_empty()).count() < this.brokers.len() {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// Returns when the metadata names these replicas. New replicas may still be copying.
    fn reassign(&mut self, replicas: &[NodeId]) -> CheckResult {
        self.nodes.note(None, || format!("an operator moves all partitions to {replicas:?}"));
        let request = reassignment_request(&self.partitions, replicas);

        self.wait_until("partitions can be reassigned", |this| {
            let mut partitions =
                this.partitions.iter().filter_map(|id| this.image().topics().partition(*id));
            let is_done = partitions.all(|partition| *partition.replicas == *replicas);
            if !is_done {
                this.nodes.send_to_controller(request.clone())?;
            }
            Ok(is_done)
        })
    }

    fn has_closed_replicas(&mut self, broker: NodeId) -> bool {
        let unfenced = self
            .image()
            .broker(broker)
            .filter(|known| known.is_active())
            .map(|known| known.incarnation);
        self.process(broker).is_some_and(|process| Some(process.incarnation) == unfenced)
            && self.log_ends(broker).is_empty()
    }

    /// The broker then misses the next change, or loses a part of the last one.
    fn maybe_cut_power(&mut self, broker: NodeId) -> CheckResult {
        if self.nodes.rng.one_in(3) {
            cut_power(self, broker);
        }
        self.run_for(Duration::from_millis(1))?;
        self.react_to_nodes()
    }
}

pub(super) fn reassignment_request(
    partitions: &[PartitionId],
    replicas: &[NodeId],
) -> AlterPartitionReassignmentsRequest {
    let partitions = partitions.iter().map(|id| ReassignablePartition {
        partition_index: id.index,
        replicas: Some(replicas.iter().map(|replica| replica.0).collect()),
        ..Default::default()
    });
    let topic = ReassignableTopic {
        name: TOPIC.to_owned(),
        partitions: partitions.collect(),
        ..Default::default()
    };

    AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() }
}
