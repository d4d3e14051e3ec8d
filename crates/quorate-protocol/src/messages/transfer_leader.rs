//! Moves the leadership of the quorum to another voter. Kafka does not have this API, so its key is
//! far above those that Kafka assigns.

use quorate_types::ErrorCode;

use crate::codec::{Message, UnknownTags};

/// Requests that the leader resigns in favour of another voter. A controller lists this API only to
/// clients whose software is quorate.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 10001, versions = 0, flexible = 0)]
pub struct TransferLeaderRequest {
    /// The voter that should lead; -1 for any other.
    #[field(default = -1)]
    pub target_id: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The response to [`TransferLeaderRequest`]. Success means that the leader has resigned, or is
/// itself the target. Any voter can win the election that follows a resignation.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 10001, versions = 0, flexible = 0)]
pub struct TransferLeaderResponse {
    /// The error code.
    pub error_code: ErrorCode,
    /// The error message; null if there is none.
    pub error_message: Option<String>,
    /// The voter that campaigns first; -1 after an error.
    #[field(default = -1)]
    pub successor_id: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
