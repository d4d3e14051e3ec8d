//! Finds a field of an encoded record that the type of the records ignores.
//!
//! A node that went on without such a field would differ from the others, and its next snapshot
//! would lose the field for good. Serde does not report ignored fields inside tagged, untagged or
//! flattened types, so the search has two steps, which work in every encoding with field names:
//!
//! 1. Encode the decoded record again. Usually the bytes are the same. Otherwise each stored field
//!    that is missing now is a candidate.
//! 2. A candidate may be an alias, or a field that the type reads and does not write. So decode the
//!    record with that field twice. Serde refuses a repeated field, unless it ignores the field.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_content::{Number, Value};

use crate::state_machine::{EncodingError, StateMachine};

/// The candidates that are tried in one record. Each try decodes the whole record, so thousands of
/// items with an alias would otherwise stall the node.
const MAX_CANDIDATES: usize = 64;

/// An encoded record, without its type.
type Tree = Value<'static>;

/// The error of a record with an ignored field.
#[derive(thiserror::Error)]
#[error(
    "unknown field `{name}`; run the version that has written the record, or, if the field is \
     retired, declare it again until no log, snapshot or backup has it"
)]
struct UnknownField<R> {
    name: String,
    /// The record without that field.
    record: R,
}

impl<R> fmt::Debug for UnknownField<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnknownField").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The default of [`StateMachine::decode_record`].
pub(crate) fn decode_strictly<S: StateMachine>(bytes: &[u8]) -> Result<S::Record, EncodingError> {
    let record = S::decode(bytes)?;
    match find_ignored_field::<S>(bytes, &record) {
        Some(name) => Err(Box::new(UnknownField { name, record })),
        None => Ok(record),
    }
}

/// Like [`StateMachine::decode_record`], but accepts ignored fields. Also returns whether the
/// record has none.
pub(crate) fn decode_leniently<S: StateMachine>(
    bytes: &[u8],
) -> Result<(S::Record, bool), EncodingError> {
    match S::decode_record(bytes) {
        Ok(record) => Ok((record, true)),
        Err(error) => Ok((error.downcast::<UnknownField<S::Record>>()?.record, false)),
    }
}

fn find_ignored_field<S: StateMachine>(bytes: &[u8], record: &S::Record) -> Option<String> {
    if S::encode(record).is_ok_and(|encoded| encoded == bytes) {
        return None;
    }

    // An encoding without field names cannot be decoded as a tree, and has nothing to ignore.
    let mut stored: Tree = S::decode(bytes).ok()?;
    let known = written_fields::<S>(record);
    let candidates = missing_fields(fields(&mut stored), &known);
    if candidates.is_empty() {
        return None;
    }

    let known_paths = count(&known, |field| field.path);
    let decodes_alike = |tree: &Tree| {
        let record = S::encode(tree).and_then(|bytes| S::decode(&bytes));
        record.is_ok_and(|record| {
            count(&written_fields::<S>(&record), |field| field.path) == known_paths
        })
    };
    if !decodes_alike(&stored) {
        visit(&mut stored, 0, &mut |node, _| restore_large_integer(node));
    }

    // Inside a field that the type declares and discards, everything looks ignored. Unlike a
    // struct, such a field also accepts a boolean.
    let ignored = candidates.into_iter().take(MAX_CANDIDATES).find(|field| {
        let repeat = |node: &mut Tree| {
            if let Value::Map(entries) = node {
                entries.push((entries[field.entry].0.clone(), nonsense()));
            }
        };
        decodes_alike(&with_change(&stored, field.node, repeat))
            && !decodes_alike(&with_change(&stored, field.node, |node| *node = Value::Bool(true)))
    });
    ignored.map(|field| field.name)
}

/// An entry of a struct or a map.
struct Field {
    name: String,
    /// A hash of the names that lead here. It has no positions, because a set changes its order.
    path: u64,
    /// The number of its map in the order of [`visit`], and its index in that map.
    node: usize,
    entry: usize,
    is_null: bool,
}

fn fields(tree: &mut Tree) -> Vec<Field> {
    let mut fields = Vec::new();
    let mut node = 0;
    visit(tree, 0, &mut |value, parent| {
        if let Value::Map(entries) = value {
            fields.extend(entries.iter().enumerate().map(|(entry, (key, value))| {
                let name = key_text(key);
                let is_null = matches!(value, Value::Unit | Value::Option(None));
                Field { path: child_path(parent, &name), name, node, entry, is_null }
            }));
        }
        node += 1;
    });
    fields
}

/// The fields that the type writes. There are none if it only reads this variant.
fn written_fields<S: StateMachine>(record: &S::Record) -> Vec<Field> {
    let tree = S::encode(record).and_then(|bytes| S::decode(&bytes));
    tree.map(|mut tree| fields(&mut tree)).unwrap_or_default()
}

/// The stored fields that hold a value and are not written again, the most suspicious first.
fn missing_fields(mut stored: Vec<Field>, known: &[Field]) -> Vec<Field> {
    let [stored_paths, known_paths] = [&stored, known].map(|all| count(all, |field| field.path));
    let [stored_names, known_names] =
        [&stored, known].map(|all| count(all, |field| field.name.clone()));
    stored.retain(|field| {
        !field.is_null && stored_paths.get(&field.path) > known_paths.get(&field.path)
    });

    // Below an alias, all paths are missing but the names are not. And each name gets its first
    // try before any name gets a second.
    let mut tries = BTreeMap::<String, usize>::new();
    stored.sort_by_cached_key(|field| {
        let count = tries.entry(field.name.clone()).or_default();
        *count += 1;
        (stored_names.get(&field.name) <= known_names.get(&field.name), *count)
    });
    stored
}

fn count<K: Ord>(fields: &[Field], key: impl Fn(&Field) -> K) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    for field in fields {
        *counts.entry(key(field)).or_default() += 1;
    }
    counts
}

/// Calls `action` with each node and its path, parents first.
fn visit(tree: &mut Tree, path: u64, action: &mut dyn FnMut(&mut Tree, u64)) {
    action(tree, path);
    match tree {
        Value::Map(entries) => {
            for (key, value) in entries {
                visit(value, child_path(path, &key_text(key)), action);
            }
        }
        Value::Seq(items) => items.iter_mut().for_each(|item| visit(item, path, action)),
        _ => {}
    }
}

/// A copy of `tree` in which the node with this number is changed.
fn with_change(tree: &Tree, number: usize, change: impl Fn(&mut Tree)) -> Tree {
    let mut tree = tree.clone();
    let mut next = 0;
    visit(&mut tree, 0, &mut |node, _| {
        if next == number {
            change(node);
        }
        next += 1;
    });
    tree
}

fn key_text(key: &Tree) -> String {
    match key {
        Value::String(text) => text.to_string(),
        other => format!("{other:?}"),
    }
}

fn child_path(parent: u64, name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (parent, name).hash(&mut hasher);
    hasher.finish()
}

/// A value of a shape that no field has.
fn nonsense() -> Tree {
    let map = Value::Map(vec![(Value::String("\0".into()), Value::Bool(true))]);
    Value::Seq(vec![Value::Seq(vec![map])])
}

/// Without a type, JSON decodes an integer beyond 64 bits as a float, which its field would refuse.
fn restore_large_integer(node: &mut Tree) {
    if let Value::Number(Number::F64(float)) = *node
        && float.abs() >= i64::MAX as f64
    {
        let is_negative = float < 0.0;
        let integer =
            if is_negative { Number::I128(float as i128) } else { Number::U128(float as u128) };
        *node = Value::Number(integer);
    }
}
