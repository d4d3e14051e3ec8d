//! Keeps the fields of a stored value that the running version of a program cannot read.
//!
//! During an upgrade or after a rollback, an older version reads a value, changes it, and writes it
//! back. Its type lacks the newer fields, so they would be lost. Three JSON texts show which fields
//! those are:
//!
//! | Text | Content |
//! |---|---|
//! | `stored` | the entry |
//! | `known` | the entry after the type has decoded and encoded it |
//! | `new` | the value to write |
//!
//! A field that is in `stored` alone is added to `new`, at any depth. It keeps its text, so a large
//! number loses no digits. There are two exceptions:
//!
//! - **A field that the type reads, but does not write, is dropped.** That is an alias, or a field
//!   that the program is migrating away from. The type reads a field if it rejects [`PROBE`] there.
//! - **An item of an array keeps its fields only if it is unchanged.** A changed item may as well
//!   be a new one, which must not inherit the fields of another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_core::Serialize;
use serde_core::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

/// A value that fits no ordinary type.
const PROBE: &str = r#"[{"":[]},0.5,"",null]"#;

/// Each probe decodes the whole value.
const MAX_PROBED_NAMES: usize = 64;

/// Returns the value that a stored field with this name gets in the result, if it gets one.
type Carry<'a> = dyn FnMut(&str, &RawValue) -> Option<Box<RawValue>> + 'a;

/// Returns `new` with the unknown fields of `stored`. Returns `None` if there are none, or if they
/// would change what the type `V` reads.
pub(crate) fn with_unknown_fields<V>(stored: &[u8], new: &[u8]) -> Option<Vec<u8>>
where
    V: Serialize + DeserializeOwned,
{
    if stored == new {
        return None;
    }
    let parse = serde_json::from_slice::<&RawValue>;
    let (stored, new) = (parse(stored).ok()?, parse(new).ok()?);
    let reencode =
        |json: &RawValue| to_raw_value(&serde_json::from_str::<V>(json.get()).ok()?).ok();
    let known = reencode(stored)?;

    let probe = RawValue::from_string(PROBE.to_owned()).ok()?;
    let mut names = BTreeSet::new();
    let probed = merge(stored, &known, new, &mut |name, _| {
        names.insert(name.to_owned());
        Some(probe.clone())
    })?;

    let ignores_all = reencode(&probed).is_some();
    if !ignores_all {
        let is_ignored = |name: &String| {
            let mut carry = |other: &str, _: &RawValue| (other == name).then(|| probe.clone());
            merge(stored, &known, new, &mut carry).is_some_and(|probed| reencode(&probed).is_some())
        };
        names = names.into_iter().take(MAX_PROBED_NAMES).filter(is_ignored).collect();
    }

    // Storing an unchanged value must write nothing, but the merge sorts the fields.
    if ignores_all && known.get() == new.get() {
        return Some(stored.get().into());
    }

    let mut carry = |name: &str, value: &RawValue| names.contains(name).then(|| value.to_owned());
    let merged = merge(stored, &known, new, &mut carry)?;
    (normalize(&reencode(&merged)?)? == normalize(&reencode(new)?)?).then(|| merged.get().into())
}

/// Returns `None` if there is nothing to add to `new`.
fn merge(
    stored: &RawValue,
    known: &RawValue,
    new: &RawValue,
    carry: &mut Carry<'_>,
) -> Option<Box<RawValue>> {
    match new.get().as_bytes().first()? {
        _ if stored.get() == known.get() => None,
        b'{' => merge_objects(fields(stored)?, &fields(known)?, fields(new)?, carry),
        b'[' => merge_arrays(&items(stored)?, &items(known)?, &items(new)?, carry),
        _ => None,
    }
}

type Fields<'a> = BTreeMap<String, &'a RawValue>;

fn merge_objects(
    stored: Fields<'_>,
    known: &Fields<'_>,
    new: Fields<'_>,
    carry: &mut Carry<'_>,
) -> Option<Box<RawValue>> {
    let mut changed = BTreeMap::new();
    for (name, stored) in stored {
        let value = match (known.get(&name), new.get(&name)) {
            (None, None) => carry(&name, stored),
            (Some(known), Some(new)) => merge(stored, known, new, carry),
            _ => None,
        };
        changed.extend(value.map(|value| (name, value)));
    }
    if changed.is_empty() {
        return None;
    }

    let mut merged = new;
    merged.extend(changed.iter().map(|(name, value)| (name.clone(), &**value)));
    to_raw_value(&merged).ok()
}

fn merge_arrays(
    stored: &[&RawValue],
    known: &[&RawValue],
    new: &[&RawValue],
    carry: &mut Carry<'_>,
) -> Option<Box<RawValue>> {
    let mut unused = BTreeMap::<String, VecDeque<usize>>::new();
    for (index, item) in known.iter().enumerate() {
        unused.entry(normalize(item)?).or_default().push_back(index);
    }

    let merge_item = |item: &&RawValue| {
        let index = unused.get_mut(&normalize(item)?)?.pop_front()?;
        let (stored, known) = (*stored.get(index)?, known[index]);

        // A set may have decoded its items in another order.
        agree(&value(stored)?, &value(known)?).then(|| merge(stored, known, item, carry))?
    };
    let changed: Vec<_> = new.iter().map(merge_item).collect();
    if changed.iter().all(Option::is_none) {
        return None;
    }

    let merged = changed.iter().zip(new).map(|(changed, item)| changed.as_deref().unwrap_or(item));
    to_raw_value(&merged.collect::<Vec<_>>()).ok()
}

/// Whether the fields that both values have are equal, apart from the order of arrays.
fn agree(stored: &Value, known: &Value) -> bool {
    match (stored, known) {
        (Value::Object(stored), Value::Object(known)) => known
            .iter()
            .all(|(name, known)| stored.get(name).is_none_or(|stored| agree(stored, known))),
        (Value::Array(stored), Value::Array(known)) => stored.len() == known.len(),
        _ => stored == known,
    }
}

/// A text that is the same for equal values, although hash maps and sets encode in any order.
fn normalize(json: &RawValue) -> Option<String> {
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

    let mut value = value(json)?;
    value.sort_all_objects();
    sort_arrays(&mut value);
    Some(value.to_string())
}

fn value(json: &RawValue) -> Option<Value> {
    serde_json::from_str(json.get()).ok()
}

fn fields(json: &RawValue) -> Option<Fields<'_>> {
    serde_json::from_str(json.get()).ok()
}

fn items(json: &RawValue) -> Option<Vec<&RawValue>> {
    serde_json::from_str(json.get()).ok()
}
