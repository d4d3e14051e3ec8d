//! The reads and changes of one command or tick of an extension.

use std::fmt;

use quorate_engine::Proposal;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::messages::alter_partition_reassignments::ReassignablePartition;
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_types::{ErrorCode, MonoTime, NodeId, Rng, TopicId, WallTime};

use super::{ControllerExtension, ExtendedController, ExtendedRecord};
use crate::configuration::config_values::{check_topic_value, check_value_size};
use crate::manager::TopicSpec;
use crate::replication::ReplicationControlManager;
use crate::{ApiError, ItemError};

/// The limit of a string in Kafka's records.
const MAX_STRING_BYTES: usize = i16::MAX as usize;

/// The transaction of one command or tick of a [`ControllerExtension`]. The extension sees its own
/// changes immediately. Other readers see all of the changes or none.
///
/// A method that returns [`ItemError::Api`] has changed nothing, so the extension can go on. Each
/// method that changes something returns [`ItemError::Aborted`] if the batch is full. All changes
/// are then dropped, whatever the extension returns.
pub struct ExtensionTx<'a, E: ControllerExtension> {
    pub(super) controller: &'a ExtendedController<E>,
    pub(super) proposal: Proposal<'a, ExtendedController<E>>,
}

impl<'a, E: ControllerExtension> ExtensionTx<'a, E> {
    /// Your state, with the records so far.
    pub fn state(&self) -> &E::State {
        &self.proposal.state().own
    }

    /// Kafka's metadata, with the changes so far.
    pub fn image(&self) -> &MetadataImage {
        &self.proposal.state().image
    }

    /// The monotonic time of this node.
    pub fn now(&self) -> MonoTime {
        self.proposal.now()
    }

    /// The system's time on this node.
    pub fn wall_time(&self) -> WallTime {
        self.proposal.wall_time()
    }

    /// The engine's random generator.
    pub fn rng(&mut self) -> &mut Rng {
        self.proposal.rng()
    }

    /// How many more records fit in the batch. A tick with more work than that must stop early,
    /// because it would otherwise fail every time.
    pub fn remaining_records(&self) -> usize {
        self.proposal.remaining_batch_records()
    }

    /// Adds one of your records, and applies it to your [state](Self::state).
    ///
    /// # Errors
    /// If the batch is full.
    pub fn push(&mut self, record: E::Record) -> Result<(), ItemError> {
        Ok(self.proposal.push(ExtendedRecord::Own(record))?)
    }

    /// Creates a topic whose replicas the controller's placer chooses, and returns its id. The
    /// default numbers of partitions and replicas are 1. A configuration key of your own needs no
    /// declaration here.
    ///
    /// # Errors
    /// If the name is taken or invalid, there are too few brokers, or the placer refuses. Also for
    /// a configuration that [`set_topic_config`](Self::set_topic_config) would refuse.
    pub fn create_topic(&mut self, topic: &TopicSpec) -> Result<TopicId, ItemError> {
        for config in &topic.0.configs {
            self.check_config(&topic.0.name, &config.name, config.value.as_deref())?;
        }
        self.replication().create_topic(&mut self.proposal, &topic.0)
    }

    /// Adds partitions until the topic has `total` partitions. Does nothing if the topic already
    /// has that many.
    ///
    /// # Errors
    /// If the topic does not exist or has more partitions, there are too few brokers,
    /// or the placer refuses.
    pub fn add_partitions(&mut self, topic: &str, total: i32) -> Result<(), ItemError> {
        let count = self.image().topics().by_name(topic).map(|topic| topic.partition_count());
        if count.is_some_and(|count| usize::try_from(total) == Ok(count)) {
            return Ok(());
        }

        let name = topic.to_owned();
        let request =
            CreatePartitionsTopic { name, count: total, assignments: None, ..Default::default() };
        self.replication().create_partitions(&mut self.proposal, &request)
    }

    /// Sets a configuration of a topic, or deletes it if there is no value. A key of your own needs
    /// no declaration, and the placer can read it. So a misspelled key is stored too, and each
    /// value is validated alone: check the keys and their combinations before you pass on a
    /// client's input.
    ///
    /// # Errors
    /// If the topic does not exist, or the value is invalid or
    /// [too long](crate::ConfigKey::max_value_bytes) for a declared key. Also for the key that
    /// turns partitions into shards, an empty key, and a text of more than 32,767 bytes.
    pub fn set_topic_config(
        &mut self,
        topic: &str,
        key: &str,
        value: Option<&str>,
    ) -> Result<(), ItemError> {
        self.check_config(topic, key, value)?;
        self.replication().set_topic_config(&mut self.proposal, topic, key, value)
    }

    /// Starts to move a partition to `replicas`. The other replicas are removed when the new
    /// replicas are in sync.
    ///
    /// # Errors
    /// If the partition does not exist, the replicas are not distinct, registered brokers, or they
    /// violate more rules of the placer than the current replicas do.
    pub fn reassign(
        &mut self,
        topic: &str,
        partition: i32,
        replicas: &[NodeId],
    ) -> Result<(), ItemError> {
        let replicas = Some(replicas.iter().map(|id| id.0).collect());
        let target =
            ReassignablePartition { partition_index: partition, replicas, ..Default::default() };
        self.replication().reassign_partition(&mut self.proposal, topic, &target)
    }

    /// Makes an in-sync replica the leader of its partition at once, unless it leads already.
    ///
    /// Every five minutes the leadership returns to the first replica. For a lasting change, also
    /// [`reassign`](Self::reassign) the partition, with `leader` first.
    ///
    /// # Errors
    /// If the partition does not exist, or `leader` is not in its ISR, is fenced or is shutting
    /// down.
    pub fn elect_leader(
        &mut self,
        topic: &str,
        partition: i32,
        leader: NodeId,
    ) -> Result<(), ItemError> {
        let topic =
            self.image().topics().by_name(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let id = PartitionId::new(topic.id(), partition);
        self.replication().elect_in_sync_replica(&mut self.proposal, id, leader)
    }

    /// Deletes a topic with its partitions and its configuration. Does nothing if the topic does
    /// not exist.
    ///
    /// # Errors
    /// If the batch is full.
    pub fn delete_topic(&mut self, topic: TopicId) -> Result<(), ItemError> {
        if self.image().topics().by_id(topic).is_none() {
            return Ok(());
        }
        self.replication().delete_topic(&mut self.proposal, topic)
    }

    fn replication(&self) -> ReplicationControlManager<'a, ExtendedController<E>> {
        ReplicationControlManager::new(self.controller)
    }

    /// Elections and brokers rely on keys such as `min.insync.replicas`, so an invalid value must
    /// not reach the log.
    fn check_config(&self, topic: &str, key: &str, value: Option<&str>) -> Result<(), ApiError> {
        if key == SINGLE_OWNER_CONFIG {
            let message = format!("{key} needs a QuorumController, because only that has shards.");
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }

        // The user's log may accept a longer text, but then no snapshot of the image could be
        // written.
        if key.is_empty() || key.len().max(value.map_or(0, str::len)) > MAX_STRING_BYTES {
            let message = format!(
                "A configuration needs a key, and its key and its value can each have at most \
                 {MAX_STRING_BYTES} bytes."
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }

        let Some(value) = value else { return Ok(()) };
        let definition = self.controller.config.plugins.topic_config_keys().get(key);
        check_topic_value(key, definition, value)?;

        match definition {
            Some(definition) if self.image().configs().topic_config(topic, key) != Some(value) => {
                check_value_size(definition, value)
            }
            _ => Ok(()),
        }
    }
}

impl<E: ControllerExtension> fmt::Debug for ExtensionTx<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExtensionTx").finish_non_exhaustive()
    }
}
