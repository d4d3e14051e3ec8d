//! Kafka's metadata after the loss of a quorum; see [`quorate_node::recovery`].
//!
//! The lost records may have raised counters that brokers and clients still remember:
//!
//! | Counter | If a value were used again |
//! |---|---|
//! | leader epoch | Replicas would take different records for the same, and clients would ignore the leader. |
//! | partition epoch | Brokers would ignore changes of the partition. |
//! | producer id | The records of a new producer would be dropped as duplicates. |
//! | broker epoch | A new process would be taken for an old one. It is an offset of the log, and jumps with it. |

use std::collections::BTreeSet;

use quorate_engine::ReplicatedState;
use quorate_metadata::{
    ConfigKind, MetadataImage, MetadataStateMachine, PartitionId, SnapshotRecords,
};
use quorate_node::recovery::{RecoveryMargins, RecoveryPlan};
use quorate_node::replica::{Codec, CodecError};
use quorate_node::snapshots::SnapshotContent;
use quorate_protocol::records::{
    MetadataRecord, PartitionRecord, ProducerIdsRecord, RegisterBrokerRecord, RemoveTopicRecord,
    TopicRecord, VersionedRecord,
};
use quorate_types::{NodeId, Offset, RecoveryPoint, VoterSet};

use crate::codec::KafkaCodec;

/// The snapshot with which a recovered log begins. `image` and `replaced` are the metadata of the sources
/// that the plan names. `voters` are those of a dynamic quorum.
///
/// # Errors
/// If a counter is too large to be raised, or the metadata cannot be written.
pub fn recovered_snapshot(
    plan: &RecoveryPlan,
    image: &MetadataImage,
    replaced: Option<&MetadataImage>,
    voters: Option<VoterSet>,
) -> Result<Box<dyn SnapshotContent>, CodecError> {
    let mut recovery = ImageRecovery { plan, source: image, image: image.clone() };
    recovery.raise_partition_epochs(replaced)?;
    if let (Some(replaced), Some(point)) = (replaced, &plan.replaced_point) {
        recovery.keep_changes(replaced, point)?;
    }
    recovery.raise_producer_ids(replaced)?;

    let header = plan.snapshot_header(voters);
    KafkaCodec::snapshot_content(recovery.image, &header, plan.point.start, plan.time)
}

/// Builds the recovered metadata by applying records to that of the source.
struct ImageRecovery<'a> {
    plan: &'a RecoveryPlan,
    source: &'a MetadataImage,
    image: MetadataImage,
}

impl ImageRecovery<'_> {
    fn raise_partition_epochs(
        &mut self,
        replaced: Option<&MetadataImage>,
    ) -> Result<(), CodecError> {
        for record in records_of(self.source)? {
            let MetadataRecord::Partition(mut partition) = record else {
                continue;
            };
            let other = replaced.and_then(|image| image.topics().partition(id_of(&partition)));
            let (leader_epoch, partition_epoch) =
                other.map_or((0, 0), |other| (other.leader_epoch.0, other.partition_epoch.0));

            let (margin, min) = (self.plan.margins.epochs, RecoveryMargins::MIN.epochs);
            partition.leader_epoch =
                raise(partition.leader_epoch, margin)?.max(raise(leader_epoch, min)?);
            partition.partition_epoch =
                raise(partition.partition_epoch, margin)?.max(raise(partition_epoch, min)?);
            self.apply(partition)?;
        }
        Ok(())
    }

    fn raise_producer_ids(&mut self, replaced: Option<&MetadataImage>) -> Result<(), CodecError> {
        let next_id = |image: &MetadataImage, margin| {
            let next = image.producer_ids().next.unwrap_or(0).checked_add(margin);
            next.ok_or_else(|| CodecError::new("the next producer id is too large to be raised"))
        };

        let mut next_producer_id = next_id(self.source, self.plan.margins.producer_ids)?;
        if let Some(replaced) = replaced {
            next_producer_id =
                next_producer_id.max(next_id(replaced, RecoveryMargins::MIN.producer_ids)?);
        }
        self.apply(ProducerIdsRecord { next_producer_id, ..Default::default() })
    }

    /// Keeps the changes of a replaced recovery on which acknowledged records depend: topics, leaders, ISRs
    /// and registrations. Its followers have served clients meanwhile.
    fn keep_changes(
        &mut self,
        replaced: &MetadataImage,
        point: &RecoveryPoint,
    ) -> Result<(), CodecError> {
        let mut added_topics = BTreeSet::new();
        for record in records_of(replaced)? {
            match record {
                MetadataRecord::RegisterBroker(broker) => self.keep_broker(broker, point)?,
                MetadataRecord::Topic(topic)
                    if self.source.topics().by_id(topic.topic_id.into()).is_none() =>
                {
                    added_topics.insert(topic.name.clone());
                    self.keep_topic(topic)?;
                }
                MetadataRecord::Partition(partition) => self.keep_partition(partition, point)?,
                MetadataRecord::Config(config)
                    if ConfigKind(config.resource_type) == ConfigKind::TOPIC
                        && added_topics.contains(&config.resource_name) =>
                {
                    self.apply(config)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn keep_broker(
        &mut self,
        broker: RegisterBrokerRecord,
        point: &RecoveryPoint,
    ) -> Result<(), CodecError> {
        let has_restarted = broker.broker_epoch >= point.start.offset.0;
        // It may have been elected since, and a fenced leader would never be replaced.
        let is_unfenced = !broker.fenced
            && (self.source.broker(NodeId(broker.broker_id)))
                .is_some_and(|known| known.fenced && known.epoch.0 == broker.broker_epoch);

        if has_restarted || is_unfenced { self.apply(broker) } else { Ok(()) }
    }

    fn keep_topic(&mut self, topic: TopicRecord) -> Result<(), CodecError> {
        // A client has created the topic again, because the replaced recovery lacked it.
        if let Some(earlier) = self.source.topics().by_name(&topic.name) {
            self.apply(RemoveTopicRecord { topic_id: earlier.id().0, ..Default::default() })?;
        }
        self.apply(topic)
    }

    /// Takes the version of a partition that has changed more often since the two logs have parted.
    fn keep_partition(
        &mut self,
        partition: PartitionRecord,
        point: &RecoveryPoint,
    ) -> Result<(), CodecError> {
        let id = id_of(&partition);
        let (Some(original), Some(raised)) =
            (self.source.topics().partition(id), self.image.topics().partition(id))
        else {
            let leader_epoch = raise(partition.leader_epoch, RecoveryMargins::MIN.epochs)?;
            let partition_epoch = raise(partition.partition_epoch, RecoveryMargins::MIN.epochs)?;
            return self.apply(PartitionRecord { leader_epoch, partition_epoch, ..partition });
        };

        // The count is negative for a partition that the replaced recovery has created.
        let margin = i64::from(point.start.epoch.0) - i64::from(point.source.epoch.0);
        let change_count = i64::from(partition.partition_epoch) - margin;
        if (0..i64::from(original.partition_epoch.0)).contains(&change_count) {
            return Ok(());
        }

        let (leader_epoch, partition_epoch) = (raised.leader_epoch.0, raised.partition_epoch.0);
        self.apply(PartitionRecord { leader_epoch, partition_epoch, ..partition })
    }

    fn apply(&mut self, record: impl Into<MetadataRecord>) -> Result<(), CodecError> {
        // An image keeps neither the version nor the offset of a record when it is written.
        let record = VersionedRecord { version: 0, data: record.into() };
        MetadataStateMachine::apply(&mut self.image, &record, Offset::ZERO).map_err(CodecError::new)
    }
}

fn records_of(
    image: &MetadataImage,
) -> Result<impl Iterator<Item = MetadataRecord> + use<>, CodecError> {
    let records = SnapshotRecords::new(image.clone()).map_err(CodecError::new)?;
    Ok(records.flatten().map(|record| record.data))
}

fn id_of(partition: &PartitionRecord) -> PartitionId {
    PartitionId::new(partition.topic_id.into(), partition.partition_id)
}

fn raise(epoch: i32, margin: i32) -> Result<i32, CodecError> {
    let error = || CodecError::new(format!("the epoch {epoch} of a partition cannot be raised"));
    epoch.checked_add(margin).ok_or_else(error)
}
