//! Builders of records and images.

use std::error::Error;

use quorate_engine::ReplicatedState;
use quorate_metadata::{
    InvalidRecordKind, MetadataImage, MetadataStateMachine, MetadataVersion, SnapshotRecords, Topic,
};
use quorate_protocol::extensions::{Extension, WorkerRegistration};
use quorate_protocol::records::*;
use quorate_types::{Offset, TopicId, Uuid};

pub fn id(n: u8) -> TopicId {
    TopicId(Uuid::from_bytes([n; 16]))
}

pub fn topic(name: &str, n: u8) -> MetadataRecord {
    TopicRecord { name: name.into(), topic_id: id(n).0, ..Default::default() }.into()
}

pub fn remove_topic(n: u8) -> MetadataRecord {
    RemoveTopicRecord { topic_id: id(n).0, ..Default::default() }.into()
}

pub fn partition(n: u8, index: i32, replicas: &[i32], leader: i32) -> PartitionRecord {
    PartitionRecord {
        topic_id: id(n).0,
        partition_id: index,
        replicas: replicas.to_vec(),
        isr: replicas.to_vec(),
        leader,
        leader_epoch: 0,
        partition_epoch: 0,
        ..Default::default()
    }
}

pub fn change(n: u8, index: i32) -> PartitionChangeRecord {
    PartitionChangeRecord { topic_id: id(n).0, partition_id: index, ..Default::default() }
}

pub fn broker(broker_id: i32, broker_epoch: i64) -> RegisterBrokerRecord {
    RegisterBrokerRecord { broker_id, broker_epoch, ..Default::default() }
}

pub fn feature(name: &str, feature_level: i16) -> MetadataRecord {
    FeatureLevelRecord { name: name.into(), feature_level, ..Default::default() }.into()
}

/// Sets or removes an entry that belongs to topic `n`, or to none if that is 0.
pub fn table_entry(table: &str, n: u8, key: &str, value: Option<&str>) -> MetadataRecord {
    TableEntryRecord {
        table: table.into(),
        topic_id: id(n).0,
        key: key.to_owned().into(),
        value: value.map(|value| value.to_owned().into()),
        ..Default::default()
    }
    .into()
}

pub fn begin_transaction() -> MetadataRecord {
    BeginTransactionRecord::default().into()
}

pub fn versioned(record: impl Into<MetadataRecord>) -> VersionedRecord {
    MetadataVersion::LATEST.versioned(record)
}

pub fn apply(
    image: &mut MetadataImage,
    record: impl Into<MetadataRecord>,
) -> Result<(), InvalidRecordKind> {
    let result = MetadataStateMachine::apply(image, &versioned(record), Offset(9));
    result.map_err(|error| {
        assert_eq!(error.offset, Offset(9));
        error.reason
    })
}

pub fn image(records: impl IntoIterator<Item = MetadataRecord>) -> MetadataImage {
    let mut image = MetadataImage::default();
    for record in records {
        apply(&mut image, record).unwrap();
    }
    image
}

pub fn image_after(
    image: &MetadataImage,
    records: impl IntoIterator<Item = MetadataRecord>,
) -> MetadataImage {
    let mut image = image.clone();
    for record in records {
        apply(&mut image, record).unwrap();
    }
    image
}

/// The image after it was written as the records of a snapshot and loaded again.
pub fn reload_from_snapshot(image: &MetadataImage) -> Result<MetadataImage, Box<dyn Error>> {
    let mut loaded = MetadataImage::default();
    let records = SnapshotRecords::new(image.clone())?;
    for record in records.flatten() {
        MetadataStateMachine::apply(&mut loaded, &record, Offset(7))?;
    }
    Ok(loaded)
}

pub fn topic_names<'a>(topics: impl Iterator<Item = Topic<'a>>) -> Vec<String> {
    topics.map(|topic| topic.name().to_string()).collect()
}

pub fn listener(name: &str, port: u16) -> Listener {
    Listener { name: name.into(), host: "host".into(), port, ..Default::default() }
}

/// Sets a configuration of one broker, or of all brokers if the name is empty.
pub fn broker_config(broker: &str, key: &str, value: &str) -> MetadataRecord {
    ConfigRecord {
        resource_type: 4,
        resource_name: broker.into(),
        name: key.into(),
        value: Some(value.into()),
        ..Default::default()
    }
    .into()
}

/// A worker whose epoch is its id.
pub fn worker(id: i32, registration: WorkerRegistration) -> RegisterBrokerRecord {
    let mut record = broker(id, id.into());
    registration.add_to(&mut record.unknown_tags);
    record
}
