//! Transactions (KIP-868) and no-ops.

use crate::codec::{Message, UnknownTags};

/// Begins a transaction, whose records take effect together (KIP-868).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 23, versions = 0, flexible = 0)]
pub struct BeginTransactionRecord {
    /// The transaction's name; null if it has none.
    #[field(tag = 0)]
    pub name: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// Commits a transaction (KIP-868).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 24, versions = 0, flexible = 0)]
pub struct EndTransactionRecord {
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// Aborts a transaction, whose records have no effect (KIP-868).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 25, versions = 0, flexible = 0)]
pub struct AbortTransactionRecord {
    /// The reason for the abort; null if none is given.
    #[field(tag = 0)]
    pub reason: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// Has no effect but advances the log.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 20, versions = 0, flexible = 0)]
pub struct NoOpRecord {
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
