//! Finds a range of strings among the keys of a table, which are sorted by their JSON.
//!
//! Two strings have another order than their JSON only if, where they first differ, one of them
//! ends or has a character that JSON escapes. For example, `"a b"` comes before `"a"`.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::typed_table::MAX_KEY_BYTES;
use crate::{TableKey, TableValue, Tables};

/// The JSON of a string without its closing quote, with which the JSON of all longer strings
/// begins.
pub(crate) fn open_json(text: &str) -> Vec<u8> {
    let mut json = serde_json::Value::from(text).to_string().into_bytes();
    json.pop();
    json
}

/// All entries whose keys are in the range, and a few others.
pub(crate) fn candidates<'a>(
    tables: &'a Tables,
    table: &'static str,
    (start, end): (Bound<&'a str>, Bound<&'a str>),
) -> impl Iterator<Item = (&'a TableKey, &'a TableValue)> {
    let text_of = |bound| match bound {
        Bound::Included(text) | Bound::Excluded(text) => Some(text),
        Bound::Unbounded => None,
    };

    // An escape begins with a backslash, which would skip the digits and the capital letters.
    let mut first = open_json(text_of(start).unwrap_or_default());
    first.truncate(first.iter().position(|byte| *byte == b'\\').unwrap_or(first.len()));
    let end = text_of(end);
    let limit = end.map(open_json);
    let is_below_limit = move |key: &[u8]| limit.as_deref().is_none_or(|limit| key < limit);
    let in_order = tables.entries_from(table, &first, is_below_limit.clone());

    // These keys share a prefix with the end of the range, and then end or have an escape.
    let prefixes = end.into_iter().flat_map(|end| {
        (0..=end.len().min(MAX_KEY_BYTES)).filter_map(|length| end.get(..length)).map(open_json)
    });
    let out_of_order = prefixes
        .flat_map(|prefix| [b"\"", b"\\"].map(|next| [&prefix[..], next].concat()))
        .flat_map(move |prefix| tables.entries_with_prefix(table, &prefix))
        .filter(move |(key, _)| !is_below_limit(&key.key));
    in_order.chain(std::iter::once(out_of_order).flat_map(BTreeMap::from_iter))
}
