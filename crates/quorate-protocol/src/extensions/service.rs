//! The requests of clients to a replicated service. Kafka's Envelope carries them.

use bytes::Bytes;
use quorate_types::Uuid;

use super::Extension;
use crate::codec::{Message, UnknownTags};

/// The `request_data` of an Envelope to a service.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ServiceRequestData {
    /// One of the constants of this type.
    pub kind: i8,
    /// The id of a submitted request. Retries use the same id.
    pub request_id: Uuid,
    /// Whether an earlier attempt may have taken effect, or may still arrive.
    pub is_retry: bool,
    /// The voter to remove; -1 for the other kinds.
    #[field(default = -1)]
    pub voter_id: i32,
    /// A submitted request, in the encoding of the service.
    pub payload: Bytes,
    /// A leader of a later epoch does not run the request. It responds with FENCED_LEADER_EPOCH and
    /// its epoch as an int32, so that the client can limit the number of leaders.
    #[field(tag = 0, default = i32::MAX)]
    pub max_epoch: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ServiceRequestData {
    /// Handles the payload. The `response_data` is the response, in the encoding of the service.
    pub const SUBMIT: i8 = 0;
    /// Begins a linearizable read. The `response_data` is a [`ServiceReadResponse`].
    pub const READ: i8 = 1;
    /// Removes a voter. The `response_data` is empty, or the reason for a rejection in UTF-8.
    pub const REMOVE_VOTER: i8 = 2;
}

/// The response to [`ServiceRequestData::READ`].
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ServiceReadResponse {
    /// The end of the log that a node must have applied before the read.
    pub end_offset: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// How long a client waits for the response to an Envelope, if that is not the usual time.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct AttemptTimeout {
    /// The time in milliseconds.
    pub timeout_ms: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for AttemptTimeout {
    const TAG: u32 = 10_006;
    const MAX_BYTES: usize = 1024;
}

/// Tells a client that a node other than the leader has forwarded the request.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ForwardedResponse {
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for ForwardedResponse {
    const TAG: u32 = 10_007;
}
