//! The records of an image.

use std::sync::Arc;

use quorate_protocol::extensions::{Extension, SingleOwnerTopic};
use quorate_protocol::records::{MetadataRecord, TopicRecord, VersionedRecord};

use super::UnwritableMetadataError;
use crate::image_sections::ScramCredentialId;
use crate::{
    AclId, ConfigResource, MetadataImage, MetadataVersion, PartitionId, QuotaEntity, TableKey,
    Topic,
};

/// The approximate number of records in one call.
const TARGET_BATCH_RECORDS: usize = 1024;

/// Converts an image into the records that rebuild it, in groups of about a thousand. The records
/// have Kafka's order, and the versions that the image's `metadata.version` requires.
///
/// The converter owns a clone of the image, so the node can keep applying records in the meantime.
#[derive(Debug, Clone)]
pub struct SnapshotRecords {
    image: MetadataImage,
    version: MetadataVersion,
    stage: SnapshotStage,
}

/// The next part of the image. A variant's key is the last key that was written.
#[derive(Debug, Clone)]
enum SnapshotStage {
    Features,
    Nodes,
    /// The topic and the number of its partitions that were written.
    Topics(Option<(Arc<str>, i32)>),
    Configs(Option<ConfigResource>),
    Quotas(Option<QuotaEntity>),
    ProducerIds,
    Acls(Option<AclId>),
    Scram(Option<ScramCredentialId>),
    Tokens(Option<Arc<str>>),
    /// After the features and the topics, without which an entry cannot be applied.
    Tables(Option<TableKey>),
    Done,
}

impl SnapshotRecords {
    /// Begins to convert `image`.
    ///
    /// # Errors
    /// If the image contains metadata that its own `metadata.version` cannot represent. A valid log
    /// never produces such an image.
    pub fn new(image: MetadataImage) -> Result<SnapshotRecords, UnwritableMetadataError> {
        let version = image.features.metadata_version();
        let lost = image.unsupported_metadata(version);
        if lost.is_empty() {
            Ok(SnapshotRecords { image, version, stage: SnapshotStage::Features })
        } else {
            Err(UnwritableMetadataError { version, lost })
        }
    }

    /// Writes the next records of the current stage and sets the next stage.
    fn write_stage(&mut self, out: &mut Vec<VersionedRecord>) {
        let room = TARGET_BATCH_RECORDS.saturating_sub(out.len());
        self.stage = match std::mem::replace(&mut self.stage, SnapshotStage::Done) {
            SnapshotStage::Features => {
                self.write_records(out, self.image.features.to_records());
                SnapshotStage::Nodes
            }
            SnapshotStage::Nodes => {
                self.write_registrations(out);
                SnapshotStage::Topics(None)
            }

            SnapshotStage::Topics(place) => match self.write_partitions(place, room, out) {
                Some(place) => SnapshotStage::Topics(Some(place)),
                None => SnapshotStage::Configs(None),
            },

            SnapshotStage::Configs(after) => {
                match self.write_records_by_key(out, self.image.configs.to_records(after), room) {
                    Some(last) => SnapshotStage::Configs(Some(last)),
                    None => SnapshotStage::Quotas(None),
                }
            }
            SnapshotStage::Quotas(after) => {
                match self.write_records_by_key(
                    out,
                    self.image.client_quotas.to_records(after),
                    room,
                ) {
                    Some(last) => SnapshotStage::Quotas(Some(last)),
                    None => SnapshotStage::ProducerIds,
                }
            }

            SnapshotStage::ProducerIds => {
                self.write_records(out, self.image.producer_ids.to_record());
                SnapshotStage::Acls(None)
            }

            SnapshotStage::Acls(after) => {
                let acls = self.image.acls.to_records(after).map(single_record);
                match self.write_records_by_key(out, acls, room) {
                    Some(last) => SnapshotStage::Acls(Some(last)),
                    None => SnapshotStage::Scram(None),
                }
            }
            SnapshotStage::Scram(after) => {
                let scram = self.image.scram.to_records(after).map(single_record);
                match self.write_records_by_key(out, scram, room) {
                    Some(last) => SnapshotStage::Scram(Some(last)),
                    None => SnapshotStage::Tokens(None),
                }
            }
            SnapshotStage::Tokens(after) => {
                let tokens = self.image.delegation_tokens.to_records(after).map(single_record);
                match self.write_records_by_key(out, tokens, room) {
                    Some(last) => SnapshotStage::Tokens(Some(last)),
                    None => SnapshotStage::Tables(None),
                }
            }
            SnapshotStage::Tables(after) => {
                let entries = self.image.tables.to_records(after).map(single_record);
                self.write_records_by_key(out, entries, room)
                    .map_or(SnapshotStage::Done, |last| SnapshotStage::Tables(Some(last)))
            }
            SnapshotStage::Done => SnapshotStage::Done,
        };
    }

    fn write_registrations(&self, out: &mut Vec<VersionedRecord>) {
        self.write_records(out, self.image.brokers().map(|broker| broker.to_record(self.version)));
        self.write_records(out, self.image.controllers().map(|controller| controller.to_record()));
    }

    /// Writes the remaining partitions of a topic, or the partitions of the next topic, up to the
    /// limit. Returns the next position, or `None` after the last topic.
    fn write_partitions(
        &self,
        place: Option<(Arc<str>, i32)>,
        room: usize,
        out: &mut Vec<VersionedRecord>,
    ) -> Option<(Arc<str>, i32)> {
        let topics = &self.image.topics;
        let (topic, first) = match &place {
            Some((name, first)) if *first != i32::MAX => (topics.by_name(name)?, *first),
            Some((name, _)) => (topics.iter_from(name).find(|topic| topic.name() != name)?, 0),
            None => (topics.iter().next()?, 0),
        };

        if first == 0 {
            self.write_records(out, [topic_record(topic)]);
        }

        let mut next = i32::MAX;
        for (written, (index, partition)) in topic.partitions_from(first).enumerate() {
            if written >= room {
                next = index;
                break;
            }
            let id = PartitionId::new(topic.id(), index);
            let record = partition.to_record(id, self.version, &self.image.features);
            self.write_records(out, [record]);
        }

        Some((topic.name().clone(), next))
    }

    fn write_records<R: Into<MetadataRecord>>(
        &self,
        out: &mut Vec<VersionedRecord>,
        records: impl IntoIterator<Item = R>,
    ) {
        out.extend(records.into_iter().map(|record| self.version.versioned(record)));
    }

    /// Writes the records of the next keys up to the limit. Returns the last key, or `None` if
    /// there were none left.
    fn write_records_by_key<K, R: Into<MetadataRecord>>(
        &self,
        out: &mut Vec<VersionedRecord>,
        keyed: impl Iterator<Item = (K, Vec<R>)>,
        room: usize,
    ) -> Option<K> {
        let mut last = None;
        let full = out.len() + room.max(1);
        for (key, records) in keyed {
            self.write_records(out, records);
            last = Some(key);
            if out.len() >= full {
                break;
            }
        }
        last
    }
}

impl Iterator for SnapshotRecords {
    type Item = Vec<VersionedRecord>;

    fn next(&mut self) -> Option<Vec<VersionedRecord>> {
        let mut out = Vec::with_capacity(TARGET_BATCH_RECORDS + 1);
        while out.len() < TARGET_BATCH_RECORDS && !matches!(self.stage, SnapshotStage::Done) {
            self.write_stage(&mut out);
        }
        (!out.is_empty()).then_some(out)
    }
}

pub(super) fn topic_record(topic: Topic<'_>) -> TopicRecord {
    let name = topic.name().to_string();
    let topic_id = topic.id().0;
    let mut record = TopicRecord { name, topic_id, ..Default::default() };
    if topic.is_single_owner() {
        SingleOwnerTopic::default().add_to(&mut record.unknown_tags);
    }
    record
}

fn single_record<K, R>((key, record): (K, R)) -> (K, Vec<R>) {
    (key, vec![record])
}
