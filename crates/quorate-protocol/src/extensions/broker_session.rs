//! The session timeout, which Kafka's protocol does not tell a broker.

use super::Extension;
use crate::codec::{Message, UnknownTags};

/// Requests the session timeout in a BrokerHeartbeat, and reports it in the response.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct BrokerSession {
    /// `broker.session.timeout.ms` of the active controller; 0 in a request.
    pub timeout_ms: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for BrokerSession {
    const TAG: u32 = 10_015;
    const MAX_BYTES: usize = 1024;
}
