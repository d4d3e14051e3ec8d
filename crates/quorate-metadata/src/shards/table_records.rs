//! The records with which a controller writes the reserved tables of shards.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::records::TableEntryRecord;
use quorate_types::TopicId;

use super::{DELETED_TOPICS, RECOVERY, SHARD_FAILURES, ShardFailure, duration_to_ms, shard_key};
use crate::PartitionId;

/// Builds the record that marks a single-owner topic as being deleted.
pub fn deleted_topic_record(topic: TopicId) -> TableEntryRecord {
    TableEntryRecord {
        table: DELETED_TOPICS.to_owned(),
        topic_id: topic.0,
        key: Bytes::copy_from_slice(topic.0.as_bytes()),
        value: Some(Bytes::new()),
        ..Default::default()
    }
}

/// Builds the record that stores the failure of a shard. With `None`, the record clears the
/// failure.
pub fn shard_failure_record(
    shard: PartitionId,
    failure: Option<&ShardFailure>,
) -> TableEntryRecord {
    TableEntryRecord {
        table: SHARD_FAILURES.to_owned(),
        topic_id: shard.topic.0,
        key: shard_key(shard).into(),
        value: failure.map(ShardFailure::encode),
        ..Default::default()
    }
}

/// Builds the record that sets the
/// [wait after a recovery](crate::MetadataImage::recovery_lease_wait).
/// With `None`, the record ends the wait.
pub fn recovery_lease_wait_record(wait: Option<Duration>) -> TableEntryRecord {
    TableEntryRecord {
        table: RECOVERY.to_owned(),
        value: wait.map(|wait| Bytes::copy_from_slice(&duration_to_ms(wait).to_be_bytes())),
        ..Default::default()
    }
}
