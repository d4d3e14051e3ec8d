//! Moves replicas between the log directories of a broker (KIP-113).

use quorate_types::ErrorCode;

use crate::codec::{Fields, Message, UnknownTags};

/// Moves replicas to other log directories. A replica that the broker does not have yet is created
/// there later.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 34, versions = 1..=2, flexible = 2)]
pub struct AlterReplicaLogDirsRequest {
    /// The log directories.
    pub dirs: Vec<AlterReplicaLogDir>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A log directory and the replicas to move there.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AlterReplicaLogDir {
    /// The absolute path of the log directory.
    pub path: String,
    /// The topics.
    pub topics: Vec<AlterReplicaLogDirTopic>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A topic and the partitions to move.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AlterReplicaLogDirTopic {
    /// The topic's name.
    pub name: String,
    /// The numbers of the partitions.
    pub partitions: Vec<i32>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The results.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 34, versions = 1..=2, flexible = 2)]
pub struct AlterReplicaLogDirsResponse {
    /// The throttle time because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// The results by topic.
    pub results: Vec<AlterReplicaLogDirTopicResult>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The results for a topic.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AlterReplicaLogDirTopicResult {
    /// The topic's name.
    pub topic_name: String,
    /// The results by partition.
    pub partitions: Vec<AlterReplicaLogDirPartitionResult>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The result for a partition.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AlterReplicaLogDirPartitionResult {
    /// The partition's number.
    pub partition_index: i32,
    /// The error code. `REPLICA_NOT_AVAILABLE` means that the broker does not have the replica yet.
    pub error_code: ErrorCode,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
