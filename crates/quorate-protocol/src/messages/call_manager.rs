//! A request to the user's manager in the active controller. Kafka does not have this API, so its
//! key is far above those that Kafka assigns.

use bytes::Bytes;
use quorate_types::ErrorCode;

use crate::codec::{Message, UnknownTags};

/// Carries a request to the manager. Only a controller with a manager offers this API.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 10000, versions = 0, flexible = 0)]
pub struct CallManagerRequest {
    /// How long the request may wait in the controller's queue, in milliseconds.
    #[field(default = 60000)]
    pub timeout_ms: i32,
    /// The request, in the manager's encoding.
    pub payload: Bytes,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The response to [`CallManagerRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 10000, versions = 0, flexible = 0)]
pub struct CallManagerResponse {
    /// The error code.
    pub error_code: ErrorCode,
    /// The error message; null if there is none.
    pub error_message: Option<String>,
    /// The response, in the manager's encoding; empty after an error.
    pub payload: Bytes,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
