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
    /// Removed topics whose entries are still stored, and are skipped by every read.
    hidden: OrdSet<TopicId>,
}

impl PartialEq for Tables {
    fn eq(&self, other: &Tables) -> bool {
        self.changes(other).next().is_none()
    }
}

impl Tables {
    /// The entry with that key.
    pub fn get(&self, table: &str, key: &[u8]) -> Option<&TableValue> {
        self.visible_value(&TableKey::new(table, key))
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
        let wanted = Bytes::copy_from_slice(prefix);
        self.entries_from(table, prefix, move |key| key.starts_with(&wanted))
    }

    /// The entries of one table from the key `first` on, until a key is not `is_wanted`.
    pub(crate) fn entries_from<'a, F: Fn(&[u8]) -> bool>(
        &'a self,
        table: &str,
        first: &[u8],
        is_wanted: F,
    ) -> impl Iterator<Item = (&'a TableKey, &'a TableValue)> + use<'a, F> {
        let first = TableKey::new(table, first);
        self.entries
            .range(first.clone()..)
            .take_while(move |(key, _)| key.table == first.table && is_wanted(&key.key))
            .filter(|(_, value)| self.is_visible(value))
    }

    /// The entries that belong to a topic, by table and key.
    pub fn of_topic(&self, topic: TopicId) -> impl Iterator<Item = (&TableKey, &TableValue)> {
        self.keys_of(topic).filter_map(|key| Some((key, self.visible_value(key)?)))
    }

    /// All entries, by table and key.
    pub fn iter(&self) -> impl Iterator<Item = (&TableKey, &TableValue)> {
        self.entries.iter().filter(|(_, value)| self.is_visible(value))
    }

    /// The number of entries in all tables.
    pub fn len(&self) -> usize {
        self.entries.len() - self.hidden.iter().flat_map(|topic| self.keys_of(*topic)).count()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    pub(crate) fn changes<'a>(
        &'a self,
        after: &'a Tables,
    ) -> impl Iterator<Item = Change<&'a TableKey, &'a TableValue>> {
        // An entry also changes when its topic is hidden.
        let topics = self.hidden.clone().symmetric_difference(after.hidden.clone());
        let of_topics = topics.into_iter().flat_map(|topic| self.keys_of(topic));
        let untouched = of_topics.filter(|key| self.entries.get(*key) == after.entries.get(*key));
        let hidden = untouched.map(|key| {
            let value = self.entries.get(key);
            Change { key, before: value, after: value }
        });

        let changes = diff_maps(&self.entries, &after.entries).chain(hidden).map(|change| Change {
            key: change.key,
            before: change.before.filter(|value| self.is_visible(value)),
            after: change.after.filter(|value| after.is_visible(value)),
        });
        changes.filter(|change| change.before.is_some() || change.after.is_some())
    }

    fn is_visible(&self, value: &TableValue) -> bool {
        value.topic.is_none_or(|topic| !self.hidden.contains(&topic))
    }

    fn visible_value(&self, key: &TableKey) -> Option<&TableValue> {
        self.entries.get(key).filter(|value| self.is_visible(value))
    }

    fn keys_of(&self, topic: TopicId) -> impl Iterator<Item = &TableKey> {
        let keys = self.by_topic.range((topic, TableKey::default())..);
        keys.take_while(move |(owner, _)| *owner == topic).map(|(_, key)| key)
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
        for key in Vec::from_iter(self.keys_of(topic).cloned()) {
            self.entries.remove(&key);
            self.by_topic.remove(&(topic, key));
        }
    }

    /// Like [`remove_topic`](Self::remove_topic), but takes no time and frees no memory. A topic
    /// can have an entry for each of a million shards.
    pub(crate) fn hide_topic(&mut self, topic: TopicId) {
        self.hidden.insert(topic);
    }

    /// The entries after that key as records.
    pub(crate) fn to_records(
        &self,
        after: Option<TableKey>,
    ) -> impl Iterator<Item = (TableKey, TableEntryRecord)> {
        let entries = self.entries.range(range_after(after));
        let visible = entries.filter(|(_, value)| self.is_visible(value));
        visible.map(|(key, value)| (key.clone(), entry_record(key, value)))
    }
}

pub(crate) fn entry_record(key: &TableKey, value: &TableValue) -> TableEntryRecord {
    TableEntryRecord {
        table: key.table.to_string(),
        topic_id: value.topic.map_or(Uuid::ZERO, |topic| topic.0),
        key: key.key.clone(),
        value: Some(value.bytes.clone()),
        ..Default::default()
    }
}
