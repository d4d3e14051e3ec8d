//! Compares JSON values that a type may have reordered, or stripped of unknown fields.

use std::collections::BTreeSet;

use serde_json::Value;
use serde_json::value::RawValue;

/// Pairs each stored item with what the type has made of it.
pub(super) fn pair_items<'a>(
    stored: Vec<&'a RawValue>,
    known: Vec<&'a RawValue>,
) -> Vec<(&'a RawValue, &'a RawValue)> {
    let pair = |stored: &[&'a RawValue], known: &[&'a RawValue]| {
        Vec::from_iter(stored.iter().copied().zip(known.iter().copied()))
    };
    let all_agree = |pairs: &[(&RawValue, &RawValue)]| {
        pairs.iter().all(|(stored, known)| agree(&value(stored.get()), &value(known.get())))
    };
    let in_order = pair(&stored, &known);
    if all_agree(&in_order) {
        return in_order;
    }

    // A set encodes its items in another order. Sorting by the common fields aligns both sides.
    let [stored_names, known_names] = [&stored, &known].map(|items| {
        let mut names = BTreeSet::new();
        items.iter().for_each(|item| collect_names(&value(item.get()), &mut names));
        names
    });
    let common = &stored_names & &known_names;
    let [stored, known] = [stored, known].map(|mut items| {
        items.sort_by_cached_key(|item| normalize(project(value(item.get()), &common)));
        items
    });
    Some(pair(&stored, &known)).filter(|sorted| all_agree(sorted)).unwrap_or(in_order)
}

fn collect_names(value: &Value, names: &mut BTreeSet<String>) {
    for (name, value) in value.as_object().into_iter().flatten() {
        names.insert(name.clone());
        collect_names(value, names);
    }
    value.as_array().into_iter().flatten().for_each(|item| collect_names(item, names));
}

/// The value with only these fields, at any depth.
fn project(value: Value, names: &BTreeSet<String>) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(name, _)| names.contains(name));
            fields.map(|(name, value)| (name, project(value, names))).collect()
        }
        Value::Array(items) => items.into_iter().map(|item| project(item, names)).collect(),
        other => other,
    }
}

/// Whether the fields that both values have are equal, apart from the order of arrays.
pub(super) fn agree(stored: &Value, known: &Value) -> bool {
    match (stored, known) {
        (Value::Object(stored), Value::Object(known)) => known
            .iter()
            .all(|(name, known)| stored.get(name).is_none_or(|stored| agree(stored, known))),
        (Value::Array(stored), Value::Array(known)) => stored.len() == known.len(),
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
