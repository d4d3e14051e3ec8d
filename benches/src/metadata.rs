//! Metadata of any size: topics with ten partitions and three replicas.

use quorate_engine::ReplicatedState;
use quorate_metadata::{
    InvalidRecord, MetadataImage, MetadataStateMachine, MetadataVersion, PartitionId,
};
use quorate_protocol::records::{
    FeatureLevelRecord, PartitionChangeRecord, PartitionRecord, TopicRecord, VersionedRecord,
};
use quorate_types::{NodeId, Offset, Rng, TopicId, Uuid};

/// The number of partitions of a topic.
pub const PARTITIONS_PER_TOPIC: usize = 10;

/// The number of brokers. Their ids start at 0.
pub const BROKER_COUNT: usize = 12;

/// The id of the n-th topic.
pub fn topic_id(n: usize) -> TopicId {
    TopicId(Rng::new(n as u64).uuid())
}

/// The id of the n-th partition of all topics.
pub fn partition_id(n: usize) -> PartitionId {
    PartitionId::new(topic_id(n / PARTITIONS_PER_TOPIC), (n % PARTITIONS_PER_TOPIC) as i32)
}

/// The record of the n-th partition.
pub fn partition_record(n: usize) -> PartitionRecord {
    let replicas: Vec<i32> = (0..3).map(|r| ((n + r * 5) % BROKER_COUNT) as i32).collect();
    let id = partition_id(n);
    PartitionRecord {
        partition_id: id.index,
        topic_id: id.topic.0,
        isr: replicas.clone(),
        leader: replicas[0],
        leader_epoch: 0,
        partition_epoch: 0,
        directories: replicas.iter().map(|r| Uuid::from_bytes([*r as u8 + 1; 16])).collect(),
        replicas,
        ..Default::default()
    }
}

/// The records of an image with this many partitions.
pub fn records(partitions: usize) -> Vec<VersionedRecord> {
    let version = MetadataVersion::LATEST;
    let feature = FeatureLevelRecord {
        name: "metadata.version".to_owned(),
        feature_level: version.level(),
        ..Default::default()
    };
    let mut records = vec![version.versioned(feature)];
    for n in 0..partitions {
        if n % PARTITIONS_PER_TOPIC == 0 {
            let topic = TopicRecord {
                name: format!("topic-{:07}", n / PARTITIONS_PER_TOPIC),
                topic_id: topic_id(n / PARTITIONS_PER_TOPIC).0,
                ..Default::default()
            };
            records.push(version.versioned(topic));
        }
        records.push(version.versioned(partition_record(n)));
    }
    records
}

/// An image with this many partitions.
///
/// # Errors
/// If the records are invalid, which would be a bug.
pub fn image(partitions: usize) -> Result<MetadataImage, InvalidRecord> {
    let mut image = MetadataImage::default();
    for (at, record) in records(partitions).iter().enumerate() {
        MetadataStateMachine::apply(&mut image, record, Offset(at as i64))?;
    }
    Ok(image)
}

/// Removes a broker from a partition's ISR, and its leadership.
pub fn isr_shrink(id: PartitionId, isr: &[NodeId], without: NodeId) -> VersionedRecord {
    let left: Vec<i32> = isr.iter().filter(|node| **node != without).map(|node| node.0).collect();
    MetadataVersion::LATEST.versioned(PartitionChangeRecord {
        partition_id: id.index,
        topic_id: id.topic.0,
        leader: left.first().copied().unwrap_or(-1),
        isr: Some(left),
        ..Default::default()
    })
}

/// Removes the last member of the ISR from `count` random partitions.
pub fn random_isr_shrinks(
    image: &MetadataImage,
    partitions: usize,
    count: usize,
) -> Vec<VersionedRecord> {
    let mut rng = Rng::new(1);
    (0..count)
        .filter_map(|_| {
            let id = partition_id(rng.index(partitions));
            let partition = image.topics().partition(id)?;
            let last = *partition.isr.last()?;
            Some(isr_shrink(id, &partition.isr, last))
        })
        .collect()
}
