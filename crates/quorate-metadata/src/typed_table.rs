//! Users' tables with types for their keys and values, which are stored as JSON.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;

use bytes::Bytes;
use quorate_protocol::records::TableEntryRecord;
use quorate_types::{TopicId, Uuid};
use serde_core::Serialize;
use serde_core::de::DeserializeOwned;

use crate::dropped_fields::dropped_fields;
use crate::string_keys::{candidates, open_json};
use crate::{Change, Delta, MetadataImage, TableError, TableKey, TableValue};

/// The maximum size of an encoded key in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 4 * 1024;

/// The maximum size of an encoded value in bytes. A batch of the log or of a snapshot holds several
/// values.
const MAX_VALUE_BYTES: usize = 1024 * 1024;

/// The number of bytes of a key that an error shows.
const SHOWN_KEY_BYTES: usize = 100;

/// The name of a user's table, and the types of its keys and values. The entries are in the image.
///
/// Keys and values are stored as JSON: a key in at most 4 KiB, a value in at most 1 MiB. Every node
/// keeps all entries in memory.
///
/// - **Entries are found by the JSON of their key.** So equal keys must have the same JSON, also in
///   later versions of your program. Keys are `Ord`, which rules out floats and the hash
///   collections, whose order varies.
/// - **Stored values outlive your program.** Add fields with `#[serde(default)]`. A value that does
///   not fit the type is an error of that entry alone, which can still be removed.
///
/// ```
/// use quorate_engine::ReplicatedState;
/// use quorate_metadata::{Delta, Features, MetadataImage, MetadataStateMachine, Table};
/// use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};
/// use quorate_types::Offset;
///
/// const FIELDS: Table<String, Vec<String>> = Table::new("fields");
///
/// // A controller with a manager writes these records.
/// let name = Features::TABLES.to_owned();
/// let feature = FeatureLevelRecord { name, feature_level: 1, ..Default::default() };
/// let entry = FIELDS.put_record(None, "books", &vec!["title".to_owned()])?;
/// let mut image = MetadataImage::default();
/// MetadataStateMachine::apply(&mut image, &VersionedRecord::new(0, feature), Offset(0))?;
/// MetadataStateMachine::apply(&mut image, &VersionedRecord::new(0, entry), Offset(1))?;
///
/// assert_eq!(FIELDS.get(&image, "books")?, Some(vec!["title".to_owned()]));
///
/// let delta = Delta::new(MetadataImage::default(), image);
/// for change in delta.table(FIELDS) {
///     let change = change?;
///     assert!(change.is_created() && change.key == "books");
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Table<K, V> {
    name: &'static str,
    types: PhantomData<fn() -> (K, V)>,
}

// Deriving these traits would require the keys and values to implement them too.
impl<K, V> Copy for Table<K, V> {}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Table<K, V> {
        *self
    }
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Table").field(&self.name).finish()
    }
}

impl<K, V> Table<K, V> {
    /// The table with that name. Tables with the same name share their entries.
    pub const fn new(name: &'static str) -> Table<K, V> {
        Table { name, types: PhantomData }
    }

    /// The table's name.
    pub const fn name(self) -> &'static str {
        self.name
    }
}

impl<K, V> Table<K, V>
where
    K: Serialize + DeserializeOwned + Ord,
    V: Serialize + DeserializeOwned,
{
    /// The value of a key.
    ///
    /// # Errors
    /// If the key cannot be encoded, or the stored value cannot be decoded.
    pub fn get<Q>(self, image: &MetadataImage, key: &Q) -> Result<Option<V>, TableError>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        let key = self.encode_key(key)?;
        let value = image.tables().get(self.name, &key);
        value.map(|value| self.decode(&key, &value.bytes)).transpose()
    }

    /// Iterates over all entries, sorted by the JSON text of their keys. For example, 10 comes
    /// before 9. An entry that cannot be decoded yields an error, and the iteration continues.
    pub fn iter(self, image: &MetadataImage) -> impl Iterator<Item = Result<(K, V), TableError>> {
        image.tables().entries(self.name).map(move |entry| self.decode_entry(entry))
    }

    /// Like [`iter`](Self::iter), for the string keys that begin with `prefix`. The other entries
    /// cost no time.
    pub fn with_prefix<'a>(
        self,
        image: &'a MetadataImage,
        prefix: &str,
    ) -> impl Iterator<Item = Result<(K, V), TableError>> + use<'a, K, V>
    where
        K: Borrow<str>,
    {
        let entries = image.tables().entries_with_prefix(self.name, &open_json(prefix));
        entries.map(move |entry| self.decode_entry(entry))
    }

    /// Like [`iter`](Self::iter), for the string keys in a range, such as `"a".."b"`. The other
    /// entries cost no time. Strings compare character by character, so pad numbers with zeros:
    /// `format!("{number:020}")`.
    ///
    /// The entries come in the order of their keys, unless a key contains a space, `!`, `"`, `\` or
    /// a control character.
    pub fn range<'a, R: RangeBounds<&'a str>>(
        self,
        image: &'a MetadataImage,
        range: R,
    ) -> impl Iterator<Item = Result<(K, V), TableError>> + use<'a, K, V, R>
    where
        K: Borrow<str>,
    {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        let is_in_range = move |key: &K| RangeBounds::<str>::contains(&bounds, key.borrow());
        let entries = candidates(image.tables(), self.name, bounds).filter(move |(key, _)| {
            self.decode(&key.key, &key.key).ok().is_none_or(|key| is_in_range(&key))
        });
        entries.map(move |entry| self.decode_entry(entry))
    }

    /// Builds the record that sets the value of a key. The table changes only when that record is
    /// applied. If you pass a `topic`, the entry is deleted together with that topic.
    ///
    /// # Errors
    /// If the key or the value is too large, or if its JSON cannot be decoded again.
    pub fn put_record<Q>(
        self,
        topic: Option<TopicId>,
        key: &Q,
        value: &V,
    ) -> Result<TableEntryRecord, TableError>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        let key = self.encode_key(key)?;
        let refuse = |reason: String| self.unwritable(&key, reason);
        let mut value = serde_json::to_vec(value).map_err(|error| refuse(error.to_string()))?;
        check_entry_size(&key, &value).map_err(refuse)?;

        // Some values encode and do not decode, such as NaN. Every reader would fail on them.
        let unreadable = |error| refuse(format!("it could not be read again: {error}"));
        serde_json::from_slice::<K>(&key).map_err(unreadable)?;
        let unread = dropped_fields(&value, reencode::<V>, usize::MAX).map_err(unreadable)?;

        // A type may write fields that it does not read back. A trailing space for each of them
        // lets `update_record` tell them from the fields of another version. Parsers skip it.
        value.resize(value.len() + unread.len(), b' ');
        check_entry_size(&key, &value).map_err(refuse)?;

        Ok(TableEntryRecord {
            table: self.name.to_owned(),
            topic_id: topic.map_or(Uuid::ZERO, |topic| topic.0),
            key,
            value: Some(value.into()),
            ..Default::default()
        })
    }

    /// Like [`put_record`](Self::put_record), but first checks that the entry in `image` loses
    /// nothing that another version of your program has written.
    ///
    /// # Errors
    /// As for `put_record`. Also if `V` cannot decode the stored value, or would drop one of its
    /// fields that is not null. That includes a field that `V` knows only as an alias.
    pub fn update_record<Q>(
        self,
        image: &MetadataImage,
        topic: Option<TopicId>,
        key: &Q,
        value: &V,
    ) -> Result<TableEntryRecord, TableError>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        let record = self.put_record(topic, key, value)?;
        if let Some(stored) = image.tables().get(self.name, &record.key) {
            check_nothing_dropped::<V>(&stored.bytes).map_err(|reason| {
                let advice = "run the version that has written it, or declare a retired field or \
                              variant again; to drop it, remove the entry before the put";
                self.unwritable(&record.key, format!("this program {reason}; {advice}"))
            })?;
        }
        Ok(record)
    }

    /// The record that removes a key. It has no effect if the key does not exist.
    ///
    /// # Errors
    /// If the key cannot be encoded.
    pub fn remove_record<Q>(self, key: &Q) -> Result<TableEntryRecord, TableError>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        let key = self.encode_key(key)?;
        Ok(TableEntryRecord { table: self.name.to_owned(), key, value: None, ..Default::default() })
    }

    fn encode_key<Q: Serialize + ?Sized>(self, key: &Q) -> Result<Bytes, TableError> {
        match serde_json::to_vec(key) {
            Ok(bytes) => Ok(bytes.into()),
            Err(error) => {
                Err(TableError::InvalidKey { table: self.name, reason: error.to_string() })
            }
        }
    }

    fn decode_entry(self, (key, value): (&TableKey, &TableValue)) -> Result<(K, V), TableError> {
        Ok((self.decode(&key.key, &key.key)?, self.decode(&key.key, &value.bytes)?))
    }

    /// Decodes the key or the value of the entry with that key.
    fn decode<T: DeserializeOwned>(self, key: &[u8], bytes: &[u8]) -> Result<T, TableError> {
        serde_json::from_slice(bytes).map_err(|error| TableError::Unreadable {
            table: self.name,
            key: shown_key(key),
            reason: error.to_string(),
        })
    }

    fn unwritable(self, key: &[u8], reason: String) -> TableError {
        TableError::Unwritable { table: self.name, key: shown_key(key), reason }
    }
}

fn reencode<V: Serialize + DeserializeOwned>(json: &[u8]) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&serde_json::from_slice::<V>(json)?)
}

/// Checks that `V` reads as much of a stored value as the type that has written it.
fn check_nothing_dropped<V: Serialize + DeserializeOwned>(stored: &[u8]) -> Result<(), String> {
    let json = stored.trim_ascii_end();
    let unread_by_writer = stored.len() - json.len();
    if json == b"null" {
        return Ok(());
    }

    let dropped = dropped_fields(json, reencode::<V>, unread_by_writer + 1)
        .map_err(|error| format!("cannot read the stored value ({error})"))?;
    if dropped.len() > unread_by_writer {
        return Err(format!(
            "would drop the stored field {}",
            shown_key(dropped.join(" or ").as_bytes())
        ));
    }
    Ok(())
}

fn check_entry_size(key: &[u8], value: &[u8]) -> Result<(), String> {
    for (part, size, limit) in
        [("key", key.len(), MAX_KEY_BYTES), ("value", value.len(), MAX_VALUE_BYTES)]
    {
        if size > limit {
            return Err(format!("its {part} has {size} bytes; the limit is {limit}"));
        }
    }
    Ok(())
}

impl Delta {
    /// The added, changed and removed entries of one table, including those of deleted topics. An
    /// entry that now belongs to another topic counts as changed.
    ///
    /// A change whose key, old value or new value cannot be decoded yields an error, and the
    /// iteration continues. [`Table::get`] on [`after`](Delta::after) does not need the old value.
    pub fn table<K, V>(
        &self,
        table: Table<K, V>,
    ) -> impl Iterator<Item = Result<Change<K, V>, TableError>>
    where
        K: Serialize + DeserializeOwned + Ord,
        V: Serialize + DeserializeOwned,
    {
        self.tables().filter(move |change| *change.key.table == *table.name).map(move |change| {
            let key = &change.key.key;
            let decode = |value: &TableValue| table.decode(key, &value.bytes);
            Ok(Change {
                key: table.decode(key, key)?,
                before: change.before.map(decode).transpose()?,
                after: change.after.map(decode).transpose()?,
            })
        })
    }
}

fn shown_key(key: &[u8]) -> String {
    let start = String::from_utf8_lossy(&key[..key.len().min(SHOWN_KEY_BYTES)]);
    let more = if key.len() > SHOWN_KEY_BYTES { "…" } else { "" };
    format!("{start}{more}")
}
