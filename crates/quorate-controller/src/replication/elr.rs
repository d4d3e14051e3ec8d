//! Changes of the settings that the ELR depends on: the minimum ISR, and the feature itself.

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::{ConfigResource, LeaderRecovery, Partition, PartitionId};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::ErrorCode;

use super::ReplicationControlManager;
use super::change_builder::{node_ids_to_wire, unchanged_record};
use crate::configuration::stores::confirm_store_value;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ItemError;
use crate::partitions::push_partition_change;
use crate::records::{clear_elr_record, config_record};

/// Clearing the ELRs of this many partitions takes about as long as a record.
const CLEARED_PARTITIONS_PER_BUDGET_UNIT: usize = 8;

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Sets a configuration of a topic, or deletes it if there is no value. A change of
    /// `min.insync.replicas` also clears the topic's ELRs. Does nothing if the topic already has
    /// that value. The caller validates key and value.
    ///
    /// # Errors
    /// If the topic does not exist.
    pub fn set_topic_config(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: &str,
        key: &str,
        value: Option<&str>,
    ) -> Result<(), ItemError> {
        if proposal.image().topics().by_name(topic).is_none() {
            return Err(ErrorCode::UnknownTopicOrPartition.into());
        }

        // A retried request must not clear the ELRs: they may hold the only safe leaders.
        let resource = ConfigResource::topic(topic);
        let is_new = proposal.image().configs().get(&resource, key) != value;
        if is_new {
            proposal.push_metadata(config_record(&resource, key, value))?;
        }

        confirm_store_value(proposal, &resource, key)?;
        if is_new && key == MIN_INSYNC_REPLICAS {
            self.spend_budget_for_elrs(proposal, Some(topic));
            self.clear_elr(proposal, Some(topic))?;
        }
        Ok(())
    }

    /// Spends the budget for [clearing](Self::clear_elr) the ELRs of one topic, or of all topics.
    /// That is one record, but during a rolling restart it can change every partition.
    pub(crate) fn spend_budget_for_elrs(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: Option<&str>,
    ) {
        let topics = proposal.image().topics();
        let partition_count = match topic {
            Some(name) => topics.by_name(name).map_or(0, |topic| topic.partition_count()),
            None => topics.partition_count(),
        };
        proposal.spend_budget(partition_count / CLEARED_PARTITIONS_PER_BUDGET_UNIT);
    }

    /// Clears the ELRs of one topic, or of all topics. Call this method in the same batch as a
    /// change of their minimum ISR: with a lower minimum, leaders commit records that the ELR does
    /// not have. Does nothing if ELR is off.
    pub fn clear_elr(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: Option<&str>,
    ) -> Result<(), EarlyReturn> {
        if !proposal.image().features().is_elr_enabled() {
            return Ok(());
        }

        // Without its lists, a partition whose last election was unclean would look like one whose
        // ISR a recovery has forgotten.
        let topics = proposal.image().topics();
        let is_recovering = |partition: &Partition| {
            partition.leader_recovery == LeaderRecovery::Recovering
                && partition.leader.is_none()
                && !partition.has_unknown_isr()
        };
        let mut recovering = Vec::new();
        match topic.and_then(|name| topics.by_name(name)) {
            Some(topic) => {
                let found = topic.partitions().filter(|(_, partition)| is_recovering(partition));
                recovering.extend(found.map(|(index, _)| PartitionId::new(topic.id(), index)));
            }
            None => {
                let found = topics.leaderless().filter(|(_, partition)| is_recovering(partition));
                recovering.extend(found.map(|(id, _)| id));
            }
        }
        for id in recovering {
            let leader_recovery_state = LeaderRecovery::Recovered.to_wire();
            let record = PartitionChangeRecord { leader_recovery_state, ..unchanged_record(id) };
            push_partition_change(proposal, Some(record))?;
        }

        proposal.push_metadata(clear_elr_record(topic))
    }

    /// Call this method before pushing the record that turns ELR off, because no ISR may be empty
    /// without ELR. The ELR replaces each empty ISR, so that the partition gets a leader as soon as
    /// one of these replicas is back.
    pub(crate) fn move_elr_to_empty_isrs(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<(), EarlyReturn> {
        let waiting: Vec<_> = proposal
            .image()
            .topics()
            .leaderless()
            .filter(|(_, partition)| partition.isr.is_empty() && !partition.elr.is_empty())
            .collect();

        for (id, partition) in waiting {
            let record = PartitionChangeRecord {
                partition_id: id.index,
                topic_id: id.topic.0,
                isr: Some(node_ids_to_wire(&partition.elr)),
                eligible_leader_replicas: Some(Vec::new()),
                ..Default::default()
            };
            push_partition_change(proposal, Some(record))?;
        }
        Ok(())
    }
}
