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
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for ManagerCallId {
    const TAG: u32 = 10_020;
    const MAX_BYTES: usize = 1024;
}
