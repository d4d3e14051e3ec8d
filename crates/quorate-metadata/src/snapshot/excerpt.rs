//! The part of an image that describes some topics.

use std::collections::BTreeSet;

use quorate_engine::ReplicatedState;
use quorate_protocol::records::MetadataRecord;
use quorate_types::Offset;

use super::snapshot_records::topic_record;
use crate::image_sections::entry_record;
use crate::shards::RESERVED_TABLE_PREFIX;
use crate::{MetadataImage, MetadataStateMachine, PartitionId};

/// A controller builds the excerpt on Raft's thread, so it has at most this many replicas and
/// entries of tables.
const MAX_ITEMS: usize = 30_000;

/// A registration can have kilobytes of labels.
const MAX_BROKERS: usize = 500;

/// The features, the named topics that exist, the states of their shards, and their brokers.
/// The excerpt has no configuration, so it has no secret.
///
/// Returns `None` if it would be too large.
pub fn excerpt(image: &MetadataImage, names: &[String]) -> Option<MetadataImage> {
    let version = image.features().metadata_version();
    let mut excerpt = MetadataImage { features: image.features.clone(), ..Default::default() };
    let mut room = MAX_ITEMS;
    let mut apply = |record: MetadataRecord, items: usize| {
        room = room.checked_sub(items)?;
        MetadataStateMachine::apply(&mut excerpt, &version.versioned(record), Offset::ZERO).ok()
    };

    let mut brokers = BTreeSet::new();
    let mut entries_to_scan = MAX_ITEMS;
    let names = BTreeSet::from_iter(names);
    for topic in names.into_iter().filter_map(|name| image.topics().by_name(name)) {
        apply(topic_record(topic).into(), 1)?;
        for (index, partition) in topic.partitions() {
            let id = PartitionId::new(topic.id(), index);
            let record = partition.to_record(id, version, image.features());
            apply(record.into(), partition.replicas.len().max(1))?;
            brokers.extend(partition.replicas.iter().copied());
        }

        for (key, value) in image.tables().of_topic(topic.id()) {
            entries_to_scan = entries_to_scan.checked_sub(1)?;
            if key.table.starts_with(RESERVED_TABLE_PREFIX) {
                apply(entry_record(key, value).into(), 1)?;
            }
        }
    }

    if brokers.len() > MAX_BROKERS {
        return None;
    }
    for broker in brokers.into_iter().filter_map(|id| image.broker(id)) {
        apply(broker.to_record(version).into(), 1)?;
    }
    Some(excerpt)
}
