//! Adds partitions to topics (KIP-195).

use quorate_types::ErrorCode;

use crate::codec::{Fields, Message, UnknownTags};

/// Requests more partitions.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 37, versions = 0..=3, flexible = 2)]
pub struct CreatePartitionsRequest {
    /// The topics.
    pub topics: Vec<CreatePartitionsTopic>,
    /// The timeout on the server, in milliseconds.
    #[field(default = 60000)]
    pub timeout_ms: i32,
    /// Whether to validate without applying the changes.
    pub validate_only: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A topic and its new number of partitions.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct CreatePartitionsTopic {
    /// The topic's name.
    pub name: String,
    /// The new total number of partitions.
    pub count: i32,
    /// The replicas of the new partitions; null to let the controller place them.
    #[field(default = Some(Vec::new()))]
    pub assignments: Option<Vec<CreatePartitionsAssignment>>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The replicas of one new partition.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct CreatePartitionsAssignment {
    /// The brokers of the replicas; the first is the preferred leader.
    pub broker_ids: Vec<i32>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The response to [`CreatePartitionsRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 37, versions = 0..=3, flexible = 2)]
pub struct CreatePartitionsResponse {
    /// The throttle time because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// The results.
    pub results: Vec<CreatePartitionsTopicResult>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The result for one topic.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct CreatePartitionsTopicResult {
    /// The topic's name.
    pub name: String,
    /// The error code.
    pub error_code: ErrorCode,
    /// The error message; null if there is none.
    pub error_message: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
