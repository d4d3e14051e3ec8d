//! Gives a producer its id, for idempotence and transactions (KIP-98).

use quorate_types::ErrorCode;

use crate::codec::{Message, UnknownTags};

/// Requests a producer id. Version 6 (KIP-939) is not stable in Kafka 4.4, and is left out.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 22, versions = 0..=5, flexible = 2)]
pub struct InitProducerIdRequest {
    /// The transactional id; null for a producer without transactions.
    pub transactional_id: Option<String>,
    /// The time after which an idle transaction is aborted, in milliseconds.
    pub transaction_timeout_ms: i32,
    /// The producer's current id; -1 if it has none.
    #[field(since = 3, default = -1)]
    pub producer_id: i64,
    /// The producer's current epoch; -1 if it has none.
    #[field(since = 3, default = -1)]
    pub producer_epoch: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The producer's id.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 22, versions = 0..=5, flexible = 2)]
pub struct InitProducerIdResponse {
    /// The throttle time because of a quota, in milliseconds.
    #[field(ignorable)]
    pub throttle_time_ms: i32,
    /// The error code.
    pub error_code: ErrorCode,
    /// The producer's id; -1 on error.
    #[field(default = -1)]
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
