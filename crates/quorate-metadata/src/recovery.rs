//! The metadata with which a cluster continues after the loss of its quorum.
//!
//! The lost records may have raised counters that brokers and clients still remember:
//!
//! | Counter | If a value were used again |
//! |---|---|
//! | leader epoch | Replicas would take different records for the same, and clients would ignore the leader. A shard's storage would accept an old owner. |
//! | partition epoch | Brokers would ignore changes of the partition. |
//! | producer id | The records of a new producer would be dropped as duplicates. |
//! | broker epoch | A new process would be taken for an old one. It is an offset of the log, and jumps with it. |
//!
//! A shard that is missing from the recovered log can be added again. An added shard starts at the
//! epoch of its topic's first shard, so it does not reuse its old epochs either.
//!
//! A recovery also revokes all shards and the registrations of workers, and no shard opens for one
//! session timeout. A lost record may have granted a shard to a worker whose lease is still valid.
//!
//! The lost records may also have changed ISRs and leaders. A recovery then
//! [forgets](ImageRecovery::forget_isrs) them, so that the next election compares all logs.

use std::sync::Arc;
use std::time::Duration;

use quorate_engine::ReplicatedState;
use quorate_protocol::records::{
    ConfigRecord, MetadataRecord, PartitionChangeRecord, ProducerIdsRecord, UnregisterBrokerRecord,
    VersionedRecord,
};
use quorate_types::__private::RecoveryMargins;
use quorate_types::{NodeId, Offset, RecoveryPoint};

use crate::balancing::{DEAD_CONFIG, REPLACE_AFTER_CONFIG};
use crate::shards::ShardPhase;
use crate::shards::table_records::recovery_lease_wait_record;
use crate::store_settings::TRIMMING_PAUSED_CONFIG;
use crate::watermarks::has_watermarks;
use crate::{
    ConfigKind, InvalidRecord, LeaderRecovery, MetadataImage, MetadataStateMachine, PartitionId,
    SnapshotRecords, UnwritableMetadataError,
};

/// Why the metadata of a source cannot be recovered.
#[derive(Debug, thiserror::Error)]
pub enum ImageRecoveryError {
    /// A counter, which this names, would overflow.
    #[error("{0} is too large to be raised")]
    Overflow(String),
    /// The metadata cannot be turned into records.
    #[error(transparent)]
    Unwritable(#[from] UnwritableMetadataError),
    /// A change does not fit the metadata.
    #[error(transparent)]
    InvalidRecord(#[from] InvalidRecord),
}

/// Builds the recovered metadata by applying records to that of the source.
#[derive(Debug)]
pub struct ImageRecovery {
    image: MetadataImage,
}

impl ImageRecovery {
    /// Raises the counters of `source` by the margins of the recovery `point`.
    pub fn begin(
        source: &MetadataImage,
        point: &RecoveryPoint,
    ) -> Result<ImageRecovery, ImageRecoveryError> {
        let margins = RecoveryMargins::of(point);
        let last_recovery = Some(Arc::new(point.clone()));
        let mut recovery =
            ImageRecovery { image: MetadataImage { last_recovery, ..source.clone() } };

        for record in SnapshotRecords::new(source.clone())?.flatten() {
            let MetadataRecord::Partition(mut partition) = record.data else { continue };

            // The epochs of shards follow the clock, as the quorum's epoch does. With a margin over
            // the source, a recovery from an older backup could stay below an earlier recovery from
            // a newer one.
            let topic = source.topics().by_id(partition.topic_id.into());
            partition.leader_epoch = if topic.is_some_and(|topic| topic.is_single_owner()) {
                let raised = raise_epoch(partition.leader_epoch, RecoveryMargins::MIN.epochs)?;
                raised.max(point.start.epoch.0)
            } else {
                raise_epoch(partition.leader_epoch, margins.epochs)?
            };
            partition.partition_epoch = raise_epoch(partition.partition_epoch, margins.epochs)?;
            recovery.apply(partition)?;
        }

        recovery.raise_producer_ids(source, margins.producer_ids)?;
        Ok(recovery)
    }

    /// The metadata so far.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// Makes a further change.
    pub fn apply(&mut self, record: impl Into<MetadataRecord>) -> Result<(), ImageRecoveryError> {
        // An image keeps neither the version nor the offset of a record when it is written.
        let record = VersionedRecord { version: 0, data: record.into() };
        Ok(MetadataStateMachine::apply(&mut self.image, &record, Offset::ZERO)?)
    }

    /// Gives each partition an [unknown ISR](crate::Partition::has_unknown_isr). Otherwise a
    /// replica that has fallen behind in the lost records could lead, and erase the newer logs. The
    /// brokers' logs cannot rule that out, because a broker acts on records before it syncs them.
    ///
    /// A partition with one replica has no other log, so it keeps its leader.
    pub fn forget_isrs(&mut self) -> Result<(), ImageRecoveryError> {
        let image = self.image.clone();
        for topic in image.topics().iter().filter(|topic| !topic.is_single_owner()) {
            for (index, partition) in topic.partitions() {
                if partition.replicas.len() > 1 {
                    self.apply(PartitionChangeRecord {
                        topic_id: topic.id().0,
                        partition_id: index,
                        leader: NodeId::to_wire(None),
                        leader_recovery_state: LeaderRecovery::Recovering.to_wire(),
                        isr: Some(Vec::new()),
                        eligible_leader_replicas: Some(Vec::new()),
                        last_known_elr: Some(Vec::new()),
                        ..Default::default()
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Pauses the trimming of stores, if there are any. A lost record may have raised or removed a
    /// retention, and the entries would be gone before an operator could repeat that change.
    pub fn pause_trimming(&mut self) -> Result<(), ImageRecoveryError> {
        if !self.image.brokers().any(|broker| has_watermarks(&self.image, broker.id)) {
            return Ok(());
        }
        let (name, value) = (TRIMMING_PAUSED_CONFIG.to_owned(), Some("true".to_owned()));
        let resource_type = ConfigKind::BROKER.0;
        self.apply(ConfigRecord { resource_type, name, value, ..Default::default() })
    }

    /// Makes the next producer id exceed that of `other` by at least `margin`.
    pub fn raise_producer_ids(
        &mut self,
        other: &MetadataImage,
        margin: i64,
    ) -> Result<(), ImageRecoveryError> {
        let next_id = |image: &MetadataImage| image.producer_ids().next.unwrap_or(0);
        let raised = next_id(other).checked_add(margin);
        let raised = raised.ok_or(ImageRecoveryError::Overflow("the next producer id".into()))?;

        let next_producer_id = raised.max(next_id(&self.image));
        self.apply(ProducerIdsRecord { next_producer_id, ..Default::default() })
    }

    /// Lets no shard open before the leases of the workers in `other` have ended.
    pub fn wait_for_leases(&mut self, other: &MetadataImage) -> Result<(), ImageRecoveryError> {
        // The lost records may have added the first worker and the first topic too.
        let may_have_leases = self.image.features().has_tables();
        let mut wait =
            self.image.recovery_lease_wait().or(may_have_leases.then_some(Duration::ZERO));
        for broker in other.brokers() {
            wait = wait.max(broker.worker.as_ref().map(|worker| worker.session_timeout));
        }

        if wait.is_none() {
            return Ok(());
        }
        self.apply(recovery_lease_wait_record(wait))
    }

    /// Switches the repair of replicas off, if `other` has a setting for it. The recovered ISRs may
    /// be stale, so a repair could copy from a replica that lacks records, and remove the one that
    /// has them.
    pub fn switch_off_repair(&mut self, other: &MetadataImage) -> Result<(), ImageRecoveryError> {
        if other.configs().cluster_config(REPLACE_AFTER_CONFIG).is_none() {
            return Ok(());
        }
        let (name, value) = (REPLACE_AFTER_CONFIG.to_owned(), Some("0".to_owned()));
        let resource_type = ConfigKind::BROKER.0;
        self.apply(ConfigRecord { resource_type, name, value, ..Default::default() })
    }

    /// Frees the shards, switches the repair off, forgets its deaths, and returns the recovered
    /// metadata.
    pub fn finish(mut self) -> Result<MetadataImage, ImageRecoveryError> {
        let image = self.image.clone();
        self.switch_off_repair(&image)?;

        // A dead broker may have returned in the lost records.
        for id in image.stored_deaths() {
            self.apply(ConfigRecord {
                resource_type: ConfigKind::BROKER.0,
                resource_name: id.to_string(),
                name: DEAD_CONFIG.to_owned(),
                value: None,
                ..Default::default()
            })?;
        }

        // The lost records may have moved any shard, and its owner may still have a lease. So no
        // shard keeps its owner, none opens for the length of a session, and the workers register
        // again.
        let version = image.features().metadata_version();
        for topic in image.topics().iter().filter(|topic| topic.is_single_owner()) {
            for (index, _) in topic.partitions() {
                let shard = PartitionId::new(topic.id(), index);
                self.apply(ShardPhase::Unowned.to_record(shard, version))?;
            }
        }
        self.wait_for_leases(&image)?;
        for worker in image.workers() {
            let broker_id = worker.id.0;
            let broker_epoch = worker.epoch.0;
            self.apply(UnregisterBrokerRecord { broker_id, broker_epoch, ..Default::default() })?;
        }
        Ok(self.image)
    }
}

/// Adds a margin to a leader epoch or a partition epoch.
pub fn raise_epoch(epoch: i32, margin: i32) -> Result<i32, ImageRecoveryError> {
    let overflow = || ImageRecoveryError::Overflow(format!("the epoch {epoch} of a partition"));
    epoch.checked_add(margin).ok_or_else(overflow)
}
