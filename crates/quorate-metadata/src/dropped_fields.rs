//! Finds the fields of a stored value that a type drops when it decodes and encodes the value.
//!
//! A newer version of the program may have written such a field. It cannot be carried over into a
//! new value, because JSON does not tell an edit from a replacement: a new owner would inherit the
//! fields of the old one. So the write is refused.
//!
//! Only the presence of fields is compared, because a type may respell a number, normalize a string
//! or reorder a set. Where that leaves a doubt, the value is decoded once more with nonsense in
//! that place, which shows whether the type reads the place.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::{Value, json};

/// The bytes that one check may decode again. It runs on the controller's event loop.
const MAX_PROBED_BYTES: usize = 8 << 20;

/// More places than the structs of a value have, so that only the keys of a map reach this number.
const MAX_EXACT_PROBES: usize = 32;

/// Decodes JSON as the user's type, and encodes it again.
pub(crate) type Reencode = fn(&[u8]) -> serde_json::Result<Vec<u8>>;

/// The JSON pointers of the first `limit` fields that the type drops from `json`.
///
/// # Errors
/// If the type cannot decode `json`.
pub(crate) fn dropped_fields(
    json: &[u8],
    reencode: Reencode,
    limit: usize,
) -> serde_json::Result<Vec<String>> {
    let reencoded = reencode(json)?;
    if reencoded == json {
        return Ok(Vec::new());
    }

    let stored: Value = serde_json::from_slice(json)?;
    let known: Value = serde_json::from_slice(&reencoded)?;
    let mut differences = Vec::new();
    compare(&stored, Some(&known), String::new(), &mut differences);

    let mut probe = Probe {
        stored: &stored,
        known: &known,
        reencode,
        results: BTreeMap::new(),
        max_results: MAX_PROBED_BYTES / json.len(),
    };
    let dropped = differences.into_iter().filter(|difference| probe.is_dropped(difference));
    Ok(dropped.map(|difference| difference.pointer).take(limit).collect())
}

/// A part of the stored value, and what the type has made of it.
struct Difference<'a> {
    pointer: String,
    stored: &'a Value,
    known: Option<&'a Value>,
}

fn compare<'a>(
    stored: &'a Value,
    known: Option<&'a Value>,
    pointer: String,
    differences: &mut Vec<Difference<'a>>,
) {
    match (stored, known) {
        _ if stored.is_null() || Some(stored) == known => {}
        (Value::Object(stored), Some(Value::Object(known))) => {
            for (name, field) in stored {
                let escaped = name.replace('~', "~0").replace('/', "~1");
                compare(field, known.get(name), format!("{pointer}/{escaped}"), differences);
            }
        }
        (Value::Array(stored), Some(Value::Array(known))) => {
            for (index, known) in pair_items(stored, known).into_iter().enumerate() {
                compare(&stored[index], known, format!("{pointer}/{index}"), differences);
            }
        }
        (Value::Bool(_) | Value::Number(_), Some(known)) if !known.is_null() => {}
        _ => differences.push(Difference { pointer, stored, known }),
    }
}

/// The counterpart of each stored item. A set may have changed its order, so an item is recognized
/// by its scalars, as far as both lists have them.
fn pair_items<'a>(stored: &[Value], known: &'a [Value]) -> Vec<Option<&'a Value>> {
    let all = |items: &[Value]| BTreeSet::from_iter(items.iter().flat_map(scalars));
    let shared = &all(stored) & &all(known);
    let key = |item| Vec::from_iter(scalars(item).into_iter().filter(|hash| shared.contains(hash)));
    let by_key = BTreeMap::from_iter(known.iter().map(|item| (key(item), item)));

    let pair = |(index, item)| {
        let item_key = key(item);
        let in_place: Option<&Value> = known.get(index).filter(|_| stored.len() == known.len());
        let unmoved = in_place.filter(|other| key(other) == item_key);
        unmoved.or(by_key.get(&item_key).copied()).or(in_place)
    };
    stored.iter().enumerate().map(pair).collect()
}

/// The sorted hashes of all scalars in a value, each with the names that lead to it.
fn scalars(value: &Value) -> Vec<u64> {
    let mut hashes = Vec::new();
    let mut pending = vec![(value, DefaultHasher::new())];
    while let Some((value, mut path)) = pending.pop() {
        match value {
            Value::Object(fields) => pending.extend(fields.iter().map(|(name, field)| {
                let mut path = path.clone();
                name.hash(&mut path);
                (field, path)
            })),
            Value::Array(items) => pending.extend(items.iter().map(|item| (item, path.clone()))),
            scalar => {
                scalar.hash(&mut path);
                hashes.push(path.finish());
            }
        }
    }
    hashes.sort_unstable();
    hashes
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Nonsense {
    /// A string that names no variant.
    Name,
    /// A number that no field holds. A list would not do, because it can stand for a struct.
    Number,
}

/// Asks the type whether it reads a part of the stored value.
struct Probe<'a> {
    stored: &'a Value,
    known: &'a Value,
    reencode: Reencode,
    /// By the place of the field, so that many items of one type need one probe.
    results: BTreeMap<(String, Nonsense), bool>,
    max_results: usize,
}

impl Probe<'_> {
    fn is_dropped(&mut self, Difference { pointer, stored, known }: &Difference<'_>) -> bool {
        // A changed string is lost only if it names an unknown variant, as with `#[serde(other)]`.
        if stored.is_string() && known.is_some_and(|known| !known.is_null()) {
            return self.notices(pointer, Nonsense::Name) == Some(false)
                && self.notices(pointer, Nonsense::Number) == Some(true);
        }

        // The type declares this field, and omits it with `skip_serializing_if`.
        let is_empty =
            [json!(false), json!(0), json!(0.0), json!(""), json!([]), json!({})].contains(stored);
        if is_empty && self.notices(pointer, Nonsense::Number) == Some(true) {
            return false;
        }

        // The type computes a field that it writes and never reads, so its old content may go.
        let parent = pointer.rsplit_once('/').map_or("", |(parent, _)| parent);
        let written = if known.is_some() { pointer } else { parent };
        self.notices(written, Nonsense::Number) != Some(false)
    }

    /// Whether nonsense at `pointer` changes what the type decodes; `None` after too many probes.
    fn notices(&mut self, pointer: &str, nonsense: Nonsense) -> Option<bool> {
        // The items of a list have one type. So have the values of a map, but their keys look like
        // the names of fields. Only after many probes does the last name stand for its whole path.
        let mut names = pointer.rsplit('/').filter(|name| name.parse::<usize>().is_err());
        let place = if self.results.len() < MAX_EXACT_PROBES.min(self.max_results / 2) {
            names.map(|name| format!("{name}/")).collect()
        } else {
            names.next().unwrap_or_default().to_owned()
        };

        let key = (place, nonsense);
        if self.results.contains_key(&key) || self.results.len() >= self.max_results {
            return self.results.get(&key).copied();
        }

        let mut changed = self.stored.clone();
        *changed.pointer_mut(pointer)? = match nonsense {
            Nonsense::Name => json!("\0"),
            Nonsense::Number => json!(-1.234e-7),
        };
        let decoded = (self.reencode)(changed.to_string().as_bytes())
            .and_then(|json| serde_json::from_slice(&json));
        let is_noticed = !decoded.is_ok_and(|value| scalars(&value) == scalars(self.known));
        self.results.insert(key, is_noticed);
        Some(is_noticed)
    }
}
