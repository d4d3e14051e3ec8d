//! The identity of a call of a manager, by which a controller recognizes a retry.

use quorate_types::Uuid;

use super::Extension;
use crate::codec::{Message, UnknownTags};

/// Identifies a CallManager request, so that it takes effect once. A response has this field only
/// if it reports that the call was already applied.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ManagerCallId {
    /// A random id, which has one call in flight at a time.
    pub client_id: Uuid,
    /// Higher than in all earlier calls with this id, and the same in each retry.
    pub sequence: i64,
    /// How many earlier attempts of this call have had no response, and so may still arrive.
    #[field(tag = 0)]
    pub unanswered_attempts: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for ManagerCallId {
    const TAG: u32 = 10_020;
    const MAX_BYTES: usize = 1024;
}

/// Tells the client of a call what the error of its response alone does not say.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ManagerCallStatus {
    /// The call has had no effect, and its unanswered attempts will have none.
    pub is_cancelled: bool,
    /// Another call has used the id, so the controller cannot tell whether this call has had an
    /// effect. The client must draw a new id.
    pub is_id_reused: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for ManagerCallStatus {
    const TAG: u32 = 10_023;
    const MAX_BYTES: usize = 1024;
}
