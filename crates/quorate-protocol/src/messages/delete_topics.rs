//! Deletes topics (KIP-4, by id KIP-516).

use quorate_types::{ErrorCode, Uuid};

use crate::codec::{Fields, Message, UnknownTags};

/// Requests the deletion of topics.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 20, versions = 1..=6, flexible = 4)]
pub struct DeleteTopicsRequest {
    /// The topics.
    #[field(since = 6)]
    pub topics: Vec<DeleteTopicState>,
    /// The topics' names (versions without ids).
    #[field(until = 5, ignorable)]
    pub topic_names: Vec<String>,
    /// The timeout on the server, in milliseconds.
    #[field(default = 60000)]
    pub timeout_ms: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A topic to delete, by name or by id.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct DeleteTopicState {
    /// The topic's name; null if the topic is identified by its id.
    #[field(since = 6)]
    pub name: Option<String>,
    /// The topic's id; zero if the topic is identified by its name.
    #[field(since = 6)]
    pub topic_id: Uuid,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The response to [`DeleteTopicsRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 20, versions = 1..=6, flexible = 4)]
pub struct DeleteTopicsResponse {
    /// The throttle time because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// The results.
    pub responses: Vec<DeletableTopicResult>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The result for one topic.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct DeletableTopicResult {
    /// The topic's name; null if it is unknown or the caller may not see it.
    #[field(nullable = 6)]
    pub name: Option<String>,
    /// The topic's id; zero if unknown.
    #[field(since = 6, ignorable)]
    pub topic_id: Uuid,
    /// The error code.
    pub error_code: ErrorCode,
    /// The error message; null if there is none.
    #[field(since = 5, ignorable)]
    pub error_message: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
