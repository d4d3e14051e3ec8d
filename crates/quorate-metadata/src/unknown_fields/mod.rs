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
//! A field that is in `stored` alone is inserted into `new`, at any depth. It keeps its text, so a
//! large number loses no digits. There are three exceptions:
//!
//! 1. **A field that the type reads, but does not write, is dropped.** That is an alias, or a field
//!    that the program is migrating away from.
//! 2. **The fields of an enum's variant are dropped with that variant.** The newer version may be
//!    unable to decode another variant that has them. One change of variant looks like a change of
//!    a struct's field: that of an adjacently tagged enum in a flattened field or an untagged enum,
//!    if both variants have the same known fields.
//! 3. **An item of a list keeps its fields only if it is unchanged.** A changed item may as well be
//!    a new one, which must not inherit the fields of another. So the merge fails if an item with
//!    unknown fields disappears while another item appears.

mod compare;
mod probe;

use std::collections::{BTreeMap, VecDeque};

use serde_core::Serialize;
use serde_core::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use self::compare::{normalize, pair_items, value};
use self::probe::{Object, Reencode, TypeProbe};

/// Limits the search among items that differ only in the order of their nested lists.
const MAX_SEARCH: usize = 1000;

type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// The reason why the unknown fields of an entry cannot be kept.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MergeError {
    #[error(
        "an item of a list is edited or replaced, and would lose its field {0:?}, which this version \
         of the program cannot read; to drop that field, put the value without the item first"
    )]
    EditedItem(String),
    #[error(
        "it is too large for so many different fields that this version of the program cannot read"
    )]
    TooManyProbes,
}

/// Returns `new` with the unknown fields of `stored`, or `None` if there are none to keep.
pub(crate) fn with_unknown_fields<V>(
    stored: &[u8],
    new: &[u8],
) -> Result<Option<String>, MergeError>
where
    V: Serialize + DeserializeOwned,
{
    let reencode = |json: &str| serde_json::to_string(&serde_json::from_str::<V>(json)?);
    match (serde_json::from_slice(stored), serde_json::from_slice(new)) {
        (Ok(stored_json), Ok(new_json)) if stored != new => merge(reencode, stored_json, new_json),
        _ => Ok(None),
    }
}

fn merge(
    reencode: Reencode,
    stored: &RawValue,
    new: &RawValue,
) -> Result<Option<String>, MergeError> {
    let Ok(known) = reencode(stored.get()).and_then(RawValue::from_string) else {
        return Ok(None);
    };
    let mut probe = TypeProbe::new(reencode, [known.get(), new.get()]);
    let mut kept = find_fields(&mut probe, Place { stored, known: &known, new, depth: 0 })?;
    if kept.is_empty() {
        return Ok(None);
    }

    // Inserting into the text keeps the order of `new`, which the type may depend on.
    let end_of = |field: &KeptField| {
        new.get().substr_range(field.object.get()).expect("the object is part of `new`").end - 1
    };
    kept.sort_by_key(end_of);
    let mut merged = String::new();
    let mut copied = 0;
    for field in &kept {
        merged += &new.get()[copied..end_of(field)];
        copied = end_of(field);
        let comma = if merged.trim_end().ends_with('{') { "" } else { "," };
        merged += &format!("{comma}{}:{}", Value::from(&*field.name), field.value);
    }
    merged += &new.get()[copied..];

    // The value must be stored as it was given, even if a probe has misjudged the type.
    let read = |json: &str| reencode(json).ok().map(|json| normalize(value(&json)));
    if read(&merged) != read(new.get()) {
        return Ok(None);
    }

    // Storing an unchanged value must write nothing, although its fields are in another order.
    let is_unchanged = known.get() == new.get() && value(&merged) == value(stored.get());
    Ok(Some(if is_unchanged { stored.get().to_owned() } else { merged }))
}

/// The parts of the three texts that stand for the same value.
#[derive(Clone, Copy)]
struct Place<'a> {
    stored: &'a RawValue,
    known: &'a RawValue,
    new: &'a RawValue,
    depth: usize,
}

/// An unknown field, and the object in `new` that gets it.
struct KeptField<'a> {
    object: &'a RawValue,
    name: String,
    value: &'a RawValue,
}

type Found<'a> = Result<Vec<KeptField<'a>>, MergeError>;

fn find_fields<'a>(probe: &mut TypeProbe, place: Place<'a>) -> Found<'a> {
    let texts = [place.stored, place.known, place.new].map(RawValue::get);
    if texts[0] == texts[1] {
        Ok(Vec::new())
    } else if texts.iter().all(|text| text.starts_with('{')) {
        find_in_object(probe, place)
    } else if texts.iter().all(|text| text.starts_with('[')) {
        find_in_array(probe, place)
    } else {
        Ok(Vec::new())
    }
}

fn find_in_object<'a>(probe: &mut TypeProbe, place: Place<'a>) -> Found<'a> {
    let object = |json: &'a RawValue| Object { json, fields: parse(json), depth: place.depth };
    let (known, new) = (object(place.known), object(place.new));
    let stored: Fields = parse(place.stored);

    let found = stored.iter().try_fold(Vec::new(), |mut kept, (name, &stored)| {
        match (known.fields.get(name), new.fields.get(name)) {
            (None, None) if probe.ignores(&known, &[name])? => {
                kept.push(KeptField { object: place.new, name: name.clone(), value: stored });
            }
            (Some(known), Some(new)) => {
                let inner = Place { stored, known, new, depth: place.depth + 1 };
                kept.extend(find_fields(probe, inner)?);
            }
            _ => {}
        }
        Ok(kept)
    });

    // Rule 2 comes last, because most objects have nothing to keep and so need no probe. A list
    // in a replaced variant is no reason to fail either.
    let is_at_stake = !found.as_ref().is_ok_and(Vec::is_empty);
    if is_at_stake && probe.is_other_variant(&stored, &known, &new)? {
        return Ok(Vec::new());
    }
    found
}

fn find_in_array<'a>(probe: &mut TypeProbe, place: Place<'a>) -> Found<'a> {
    let depth = place.depth + 1;
    let old_items = pair_items(&parse::<Vec<_>>(place.stored), &parse::<Vec<_>>(place.known));
    let new_items: Vec<&RawValue> = parse(place.new);

    // Items with the same key may still differ in the order of a nested list.
    let key = |item: &RawValue| normalize(value(item.get()));
    let keys = Vec::from_iter(old_items.iter().map(|(_, known)| key(known)));
    let mut unused = BTreeMap::<_, VecDeque<_>>::new();
    for (key, item) in keys.iter().zip(&old_items) {
        unused.entry(key.clone()).or_default().push_back(*item);
    }
    let mut matches = Vec::from_iter(new_items.iter().map(|item| {
        let equal = unused.get_mut(&key(item))?;
        let same = equal.iter().take(MAX_SEARCH).position(|(_, known)| known.get() == item.get());
        equal.remove(same.unwrap_or(0))
    }));

    // Rule 3. Of several equal items, any one may be the edited one.
    if matches.iter().any(Option::is_none) {
        for (key, &(stored, known)) in keys.iter().zip(&old_items) {
            if unused[key].is_empty() {
                continue;
            }
            let lost = find_fields(probe, Place { stored, known, new: known, depth })?;
            let Some(lost) = lost.into_iter().next() else { continue };

            // In a tuple, the position identifies an item.
            if old_items.len() != new_items.len()
                || !probe.is_tuple(place.new, &new_items, depth)?
            {
                return Err(MergeError::EditedItem(lost.name));
            }
            matches = old_items.iter().copied().map(Some).collect();
            break;
        }
    }

    let mut kept = Vec::new();
    for (new, old) in new_items.into_iter().zip(matches) {
        if let Some((stored, known)) = old {
            kept.extend(find_fields(probe, Place { stored, known, new, depth })?);
        }
    }
    Ok(kept)
}

/// The fields of an object, or the items of an array.
fn parse<'a, T: serde_core::Deserialize<'a> + Default>(json: &'a RawValue) -> T {
    serde_json::from_str(json.get()).unwrap_or_default()
}
