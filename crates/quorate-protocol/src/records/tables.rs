//! Entries of users' tables. Kafka does not have this record.

use bytes::Bytes;
use quorate_types::Uuid;

use crate::codec::{Message, UnknownTags};

/// An entry of a user's table is set or removed.
///
/// Kafka cannot read this record, so only a log with the feature `quorate.tables.version` contains
/// it. Its record key is far above those that Kafka assigns.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 10000, versions = 0, flexible = 0)]
pub struct TableEntryRecord {
    /// The table's name.
    pub table: String,
    /// The topic with which the entry is deleted; zero for none. A removal ignores this field.
    pub topic_id: Uuid,
    /// The key, which is unique in the table.
    pub key: Bytes,
    /// The value; null removes the entry.
    pub value: Option<Bytes>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
