//! Applies metadata records to an image. An image is never changed in another way.

use quorate_engine::{ReplicatedState, TransactionMarker};
use quorate_protocol::extensions::{Extension, SingleOwnerTopic};
use quorate_protocol::records::{
    ClearElrRecord, ConfigRecord, FeatureLevelRecord, MetadataRecord, TableEntryRecord,
    VersionedRecord,
};
use quorate_types::{NodeId, Offset, TopicId};

use crate::balancing::is_balancing_config;
use crate::{ConfigKind, InvalidRecord, InvalidRecordKind, MetadataImage, Partition, PartitionId};

/// The state machine of Kafka's metadata log.
///
/// An invalid record does not change the image. Tagged fields that neither Kafka nor quorate
/// defines are ignored.
///
/// ```
/// use quorate_engine::ReplicatedState;
/// use quorate_metadata::{MetadataStateMachine, MetadataImage};
/// use quorate_protocol::records::{RemoveTopicRecord, TopicRecord, VersionedRecord};
/// use quorate_types::{Offset, Uuid};
///
/// let topic = TopicRecord {
///     name: "foo".into(),
///     topic_id: Uuid::from_bytes([7; 16]),
///     ..Default::default()
/// };
/// let mut image = MetadataImage::default();
/// MetadataStateMachine::apply(&mut image, &VersionedRecord::new(0, topic), Offset(0))?;
/// assert!(image.topics().by_name("foo").is_some());
///
/// let wrong = RemoveTopicRecord { topic_id: Uuid::from_bytes([8; 16]), ..Default::default() };
/// let error = MetadataStateMachine::apply(&mut image, &VersionedRecord::new(0, wrong), Offset(1));
/// assert_eq!(
///     error.unwrap_err().to_string(),
///     "RemoveTopicRecord at offset 1 does not fit: there is no topic CAgICAgICAgICAgICAgICA",
/// );
/// # Ok::<(), quorate_metadata::InvalidRecord>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetadataStateMachine;

impl ReplicatedState for MetadataStateMachine {
    type State = MetadataImage;
    type Record = VersionedRecord;
    type Error = InvalidRecord;

    fn apply(
        image: &mut MetadataImage,
        record: &VersionedRecord,
        at: Offset,
    ) -> Result<(), InvalidRecord> {
        image.apply(&record.data, at).map_err(|why| InvalidRecord {
            record_name: record.data.name(),
            offset: at,
            reason: why,
        })
    }

    fn transaction_marker(record: &VersionedRecord) -> TransactionMarker {
        match record.data {
            MetadataRecord::BeginTransaction(_) => TransactionMarker::Begin,
            MetadataRecord::EndTransaction(_) => TransactionMarker::End,
            MetadataRecord::AbortTransaction(_) => TransactionMarker::Abort,
            _ => TransactionMarker::None,
        }
    }
}

impl MetadataImage {
    fn apply(&mut self, record: &MetadataRecord, at: Offset) -> Result<(), InvalidRecordKind> {
        match record {
            MetadataRecord::RegisterBroker(record) => {
                self.cluster.register_broker(record, at)?;
                self.update_broker_settings(NodeId(record.broker_id));
                Ok(())
            }
            MetadataRecord::UnregisterBroker(record) => {
                self.cluster.unregister_broker(record)?;
                self.update_broker_settings(NodeId(record.broker_id));
                Ok(())
            }
            MetadataRecord::BrokerRegistrationChange(record) => self.cluster.change_broker(record),
            MetadataRecord::FenceBroker(record) => {
                self.cluster.set_broker_fenced(record.id, record.epoch, true)
            }
            MetadataRecord::UnfenceBroker(record) => {
                self.cluster.set_broker_fenced(record.id, record.epoch, false)
            }

            MetadataRecord::RegisterController(record) => self.cluster.register_controller(record),
            MetadataRecord::UnregisterController(record) => {
                self.cluster.unregister_controller(record)
            }

            MetadataRecord::FeatureLevel(record) => self.set_feature_level(record),
            MetadataRecord::RemoveAccessControlEntry(record) => self.acls.remove(record),
            MetadataRecord::RemoveUserScramCredential(record) => self.scram.remove(record),

            MetadataRecord::Topic(record) => {
                let is_single_owner = SingleOwnerTopic::find_in(&record.unknown_tags).is_some();
                self.topics.create_topic(record.topic_id.into(), &record.name, is_single_owner)
            }
            MetadataRecord::RemoveTopic(record) => self.remove_topic(record.topic_id.into()),
            MetadataRecord::Partition(record) => {
                let id = PartitionId::new(TopicId(record.topic_id), record.partition_id);
                self.topics.put_partition(id, &Partition::from_record(record)?)
            }
            MetadataRecord::PartitionChange(record) => self.topics.change_partition(record),
            MetadataRecord::ClearElr(record) => self.clear_elr(record),
            MetadataRecord::TableEntry(record) => self.set_table_entry(record),

            other => {
                self.apply_infallible(other);
                Ok(())
            }
        }
    }

    fn apply_infallible(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::Config(record) => self.set_config(record),
            MetadataRecord::ClientQuota(record) => self.client_quotas.set(record),
            MetadataRecord::ProducerIds(record) => self.producer_ids.set(record),
            MetadataRecord::AccessControlEntry(record) => self.acls.add(record),
            MetadataRecord::UserScramCredential(record) => self.scram.set(record),
            MetadataRecord::DelegationToken(record) => self.delegation_tokens.set(record),
            MetadataRecord::RemoveDelegationToken(record) => self.delegation_tokens.remove(record),
            // Some records do not affect the image: no-ops, the state of a migration from
            // ZooKeeper, and transaction markers, which the engine handles.
            _ => {}
        }
    }

    fn set_config(&mut self, record: &ConfigRecord) {
        self.configs.set(record);

        if ConfigKind(record.resource_type) == ConfigKind::BROKER
            && is_balancing_config(&record.name)
            && let Ok(id) = record.resource_name.parse()
        {
            self.update_broker_settings(NodeId(id));
        }
    }

    /// Snapshots without the feature contain no eligible leader replicas. Removing them here makes
    /// a replayed image equal to a loaded image. The partition epochs do not change.
    fn set_feature_level(&mut self, record: &FeatureLevelRecord) -> Result<(), InvalidRecordKind> {
        let had_elr = self.features.is_elr_enabled();
        self.features.set_level(record)?;
        if had_elr && !self.features.is_elr_enabled() {
            self.topics.clear_elrs(None, 0);
        }
        Ok(())
    }

    /// The configuration and the table entries of the topic are removed too.
    pub(crate) fn remove_topic(&mut self, id: TopicId) -> Result<(), InvalidRecordKind> {
        let name = self.topics.remove_topic(id)?;
        self.configs.remove_topic(name);
        self.tables.remove_topic(id);
        Ok(())
    }

    fn set_table_entry(&mut self, record: &TableEntryRecord) -> Result<(), InvalidRecordKind> {
        // The finalized feature is the only thing that keeps nodes that cannot read this record out
        // of the cluster.
        if !self.features.has_tables() {
            return Err(InvalidRecordKind::TablesNotFinalized);
        }

        // An entry that belongs to a missing topic would never be removed by a topic deletion.
        if let Some(topic) = record.topic_id.non_zero().map(TopicId)
            && record.value.is_some()
            && self.topics.by_id(topic).is_none()
        {
            return Err(InvalidRecordKind::UnknownTopic(topic));
        }

        self.tables.set(record);
        Ok(())
    }

    fn clear_elr(&mut self, record: &ClearElrRecord) -> Result<(), InvalidRecordKind> {
        let topic = match record.topic_name.as_str() {
            "" => None,
            name => match self.topics.by_name(name) {
                Some(topic) => Some(topic.id()),
                None => return Err(InvalidRecordKind::UnknownTopicName(name.to_owned())),
            },
        };
        self.topics.clear_elrs(topic, 1);
        Ok(())
    }
}
