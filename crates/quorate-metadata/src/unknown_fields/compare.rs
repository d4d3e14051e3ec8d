//! Compares JSON values that a type may have reordered, or stripped of unknown fields.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use serde_json::value::RawValue;

/// Pairs each stored item with what the type has made of it.
pub(super) fn pair_items<'a>(
    stored: &[&'a RawValue],
    known: &[&'a RawValue],
) -> Vec<(&'a RawValue, &'a RawValue)> {
    let [stored_values, known_values] =
        [stored, known].map(|items| Vec::from_iter(items.iter().map(|item| value(item.get()))));

    // A list keeps its order, even if the type spells some of its items differently.
    let mut pairs = Vec::from_iter((0..stored.len()).zip(0..known.len()));
    let values = stored_values.iter().zip(&known_values);
    let in_order = values.filter(|(stored, known)| agree(stored, known)).count();
    if in_order < stored.len() {
        // A set encodes its items in another order, or merges some of them.
        let [stored_keys, known_keys] = common_keys(&stored_values, &known_values);
        let mut unused = BTreeMap::<_, Vec<_>>::new();
        for (at, key) in stored_keys.iter().enumerate().rev() {
            unused.entry(key).or_default().push(at);
        }
        let by_key = known_keys.iter().enumerate();
        let by_key = by_key.filter_map(|(at, key)| Some((unused.get_mut(key)?.pop()?, at)));

        let by_key = Vec::from_iter(by_key);
        if by_key.len() > in_order || stored.len() != known.len() {
            pairs = by_key;
        }
    }
    pairs.into_iter().map(|(one, other)| (stored[one], known[other])).collect()
}

/// A text for each item, which is equal for items that differ only in the fields of one side.
fn common_keys(stored: &[Value], known: &[Value]) -> [Vec<String>; 2] {
    let [stored_names, known_names] = [stored, known].map(|items| {
        let mut names = BTreeSet::new();
        items.iter().for_each(|item| collect_names(item, &mut names));
        names
    });
    let common = &stored_names & &known_names;
    [stored, known]
        .map(|items| items.iter().map(|item| normalize(project(item, &common))).collect())
}

fn collect_names(value: &Value, names: &mut BTreeSet<String>) {
    for (name, value) in value.as_object().into_iter().flatten() {
        names.insert(name.clone());
        collect_names(value, names);
    }
    value.as_array().into_iter().flatten().for_each(|item| collect_names(item, names));
}

/// The value with only these fields, at any depth.
fn project(value: &Value, names: &BTreeSet<String>) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(name, _)| names.contains(*name));
            fields.map(|(name, value)| (name.clone(), project(value, names))).collect()
        }
        Value::Array(items) => items.iter().map(|item| project(item, names)).collect(),
        // A type may read 1 and write 1.0.
        Value::Number(number) => number.to_string().trim_end_matches(".0").into(),
        other => other.clone(),
    }
}

/// Whether the fields that both values have are equal.
fn agree(stored: &Value, known: &Value) -> bool {
    match (stored, known) {
        (Value::Object(stored), Value::Object(known)) => known
            .iter()
            .all(|(name, known)| stored.get(name).is_none_or(|stored| agree(stored, known))),
        (Value::Array(stored), Value::Array(known)) => {
            stored.len() == known.len() && stored.iter().zip(known).all(|(a, b)| agree(a, b))
        }
        _ => stored == known,
    }
}

/// A text that is the same for equal values, although hash maps and sets encode in any order.
pub(super) fn normalize(mut value: Value) -> String {
    fn sort_arrays(value: &mut Value) {
        match value {
            Value::Object(fields) => fields.values_mut().for_each(sort_arrays),
            Value::Array(items) => {
                items.iter_mut().for_each(sort_arrays);
                items.sort_by_cached_key(Value::to_string);
            }
            _ => {}
        }
    }

    value.sort_all_objects();
    sort_arrays(&mut value);
    value.to_string()
}

/// A text that is nested too deeply for `Value` is compared as a string.
pub(super) fn value(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|_| json.into())
}
