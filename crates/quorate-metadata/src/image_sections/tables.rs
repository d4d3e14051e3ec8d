//! Users' tables, as bytes. Every node stores their entries without understanding them.

use std::sync::Arc;

use bytes::Bytes;
use im::{OrdMap, OrdSet};
use quorate_protocol::records::TableEntryRecord;
use quorate_types::{TopicId, Uuid};

use super::range_after;
use crate::change::{Change, diff_maps};

/// Identifies an entry of a user's table.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableKey {
    /// The table's name.
    pub table: Arc<str>,
    /// The key in that table.
    pub key: Bytes,
}

impl TableKey {
    /// Copies the name and the key, because a slice of a record would keep its whole batch in
    /// memory.
    fn new(table: &str, key: &[u8]) -> TableKey {
        TableKey { table: table.into(), key: Bytes::copy_from_slice(key) }
    }
}

/// The content of an entry of a user's table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableValue {
    /// The topic with which the entry is deleted.
    pub topic: Option<TopicId>,
    /// The value.
    pub bytes: Bytes,
}

/// The entries of all users' tables. With the feature `serde`, `Table` gives them types.
///
/// A table exists while it has entries. An entry may belong to a topic, and is then deleted with
/// that topic. The topic is not part of the key: setting a key again replaces both the value and
/// the topic.
#[derive(Debug, Clone, Default, Eq)]
pub struct Tables {
    entries: OrdMap<TableKey, TableValue>,
    /// The entries that belong to a topic, so that deleting a topic needs no scan.
    by_topic: OrdSet<(TopicId, TableKey)>,
}

impl PartialEq for Tables {
    /// The index follows from the entries.
    fn eq(&self, other: &Tables) -> bool {
        self.entries == other.entries
    }
}

impl Tables {
    /// The entry with that key.
    pub fn get(&self, table: &str, key: &[u8]) -> Option<&TableValue> {
        self.entries.get(&TableKey::new(table, key))
    }

    /// The entries of one table, by the bytes of their keys.
    pub fn entries<'a>(
        &'a self,
        table: &str,
    ) -> impl Iterator<Item = (&'a TableKey, &'a TableValue)> + use<'a> {
        self.entries_with_prefix(table, &[])
    }

    /// The entries of one table whose keys begin with these bytes.
    pub(crate) fn entries_with_prefix<'a>(
        &'a self,
        table: &str,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&'a TableKey, &'a TableValue)> + use<'a> {
        let first = TableKey::new(table, prefix);
        let entries = self.entries.range(first.clone()..);
        entries
            .take_while(move |(key, _)| key.table == first.table && key.key.starts_with(&first.key))
    }

    /// The entries that belong to a topic, by table and key.
    pub fn of_topic(&self, topic: TopicId) -> impl Iterator<Item = (&TableKey, &TableValue)> {
        self.by_topic
            .range((topic, TableKey::default())..)
            .take_while(move |(owner, _)| *owner == topic)
            .filter_map(|(_, key)| self.entries.get_key_value(key))
    }

    /// All entries, by table and key.
    pub fn iter(&self) -> impl Iterator<Item = (&TableKey, &TableValue)> {
        self.entries.iter()
    }

    /// The number of entries in all tables.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn changes<'a>(
        &'a self,
        after: &'a Tables,
    ) -> impl Iterator<Item = Change<&'a TableKey, &'a TableValue>> {
        diff_maps(&self.entries, &after.entries)
    }

    /// Sets an entry, or removes it if the record has no value.
    pub(crate) fn set(&mut self, record: &TableEntryRecord) {
        let key = TableKey::new(&record.table, &record.key);
        let topic = record.topic_id.non_zero().map(TopicId);
        let value = record.value.as_deref().map(Bytes::copy_from_slice);

        let previous = match value {
            Some(bytes) => self.entries.insert(key.clone(), TableValue { topic, bytes }),
            None => self.entries.remove(&key),
        };

        if let Some(previous) = previous.and_then(|value| value.topic) {
            self.by_topic.remove(&(previous, key.clone()));
        }
        if let Some(topic) = topic
            && record.value.is_some()
        {
            self.by_topic.insert((topic, key));
        }
    }

    /// Removes the entries of a deleted topic.
    pub(crate) fn remove_topic(&mut self, topic: TopicId) {
        let keys: Vec<TableKey> = self.of_topic(topic).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.entries.remove(&key);
            self.by_topic.remove(&(topic, key));
        }
    }

    /// The entries after that key as records.
    pub(crate) fn to_records(
        &self,
        after: Option<TableKey>,
    ) -> impl Iterator<Item = (TableKey, TableEntryRecord)> {
        self.entries.range(range_after(after)).map(|(key, value)| {
            let record = TableEntryRecord {
                table: key.table.to_string(),
                topic_id: value.topic.map_or(Uuid::ZERO, |topic| topic.0),
                key: key.key.clone(),
                value: Some(value.bytes.clone()),
                ..Default::default()
            };
            (key.clone(), record)
        })
    }
}
