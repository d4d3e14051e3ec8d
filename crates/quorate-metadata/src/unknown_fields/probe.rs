//! Learns how a user's type reads a JSON text, by decoding the text with one part replaced.
//!
//! Serde does not describe a type. A wrapper around the decoder, such as `serde_ignored`, would not
//! do either: tagged enums and flattened fields buffer their input, and then skip fields unseen.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::compare::{normalize, value};
use super::{Fields, MergeError};

/// A value that fits no ordinary type.
const PROBE: &str = r#"[{"":[]},0.5,"",null]"#;

/// Each probe decodes the whole text, on the thread that Raft needs too.
const MAX_PROBED_BYTES: usize = 64 << 20;

/// After so many bytes, parts of the same shape share their probes, as the values of a large map
/// must. Until then, no part is mistaken for one of another type.
const EXACTLY_PROBED_BYTES: usize = 256 << 10;

/// The most fields of an object that count for its shape, or are tried as its tag. Also the most
/// variants that are tried by their numbers.
const MAX_TRIES: usize = 32;

/// Decodes a text as the user's type, and encodes the value again.
pub(super) type Reencode = fn(&str) -> serde_json::Result<String>;

type Answer = Result<bool, MergeError>;

/// An object in one of the probed texts.
pub(super) struct Object<'a> {
    pub(super) json: &'a RawValue,
    pub(super) fields: Fields<'a>,
    /// The number of objects and arrays around the object.
    pub(super) depth: usize,
}

impl<'a> Object<'a> {
    fn shape(&self) -> String {
        format!("{} {:?}", self.depth, Vec::from_iter(self.fields.keys().take(MAX_TRIES)))
    }

    /// The object's text with these further fields.
    fn with<'b>(&self, added: impl Iterator<Item = (&'b str, &'b RawValue)>) -> String {
        let mut fields: Fields<'_> = self.fields.clone();
        fields.extend(added.map(|(name, value)| (name.to_owned(), value)));
        serde_json::to_string(&fields).expect("the keys are strings")
    }

    /// The string fields that have another value in `other`.
    fn changed_strings(&self, other: &Fields<'_>) -> Vec<&str> {
        let changed = self.fields.iter().filter(|(name, value)| {
            value.get().starts_with('"')
                && other.get(*name).is_some_and(|other| other.get() != value.get())
        });
        changed.map(|(name, _)| name.as_str()).take(MAX_TRIES).collect()
    }
}

/// Asks one type about the parts of two texts.
pub(super) struct TypeProbe<'a> {
    reencode: Reencode,
    texts: [&'a str; 2],
    probed_bytes: usize,
    /// The answers by their questions, which name the shape of a part instead of its place.
    answers: BTreeMap<String, bool>,
}

impl<'a> TypeProbe<'a> {
    pub(super) fn new(reencode: Reencode, texts: [&'a str; 2]) -> TypeProbe<'a> {
        TypeProbe { reencode, texts, probed_bytes: 0, answers: BTreeMap::new() }
    }

    /// Whether the type ignores all these fields in `object`.
    pub(super) fn ignores(&mut self, object: &Object, names: &[&str]) -> Answer {
        self.ask(format!("ignores {names:?} in {}", object.shape()), |probe| {
            let value: &RawValue = serde_json::from_str(PROBE).expect("the probe is JSON");
            let probed = object.with(names.iter().map(|name| (*name, value)));
            Ok(probe.read(object.json, &probed)?.is_ok_and(|text| !text.contains(PROBE)))
        })
    }

    /// Whether `new` is another variant of an enum than the `stored` object, which the type has
    /// read as `known`.
    pub(super) fn is_other_variant(
        &mut self,
        stored: &Fields<'_>,
        known: &Object,
        new: &Object,
    ) -> Answer {
        for name in new.changed_strings(&known.fields) {
            if self.is_tag(new, name)? {
                return Ok(true);
            }
        }

        // The type has replaced the stored tag: either an alias, or any tag that it does not know.
        for name in known.changed_strings(stored) {
            let tag = known.fields[name];
            let question = format!("catches all {name:?} {tag} in {}", known.shape());
            if self.is_tag(known, name)?
                && self.ask(question, |probe| probe.reads_as(tag, r#""?""#, tag.get()))?
            {
                return Ok(true);
            }
        }

        Ok(self.excludes_fields_of(new, known)? || self.excludes_fields_of(known, new)?)
    }

    /// Whether `object` is a variant without the fields that only `other` has. That is the only
    /// difference between the variants of an untagged enum.
    fn excludes_fields_of(&mut self, object: &Object, other: &Object) -> Answer {
        let names = other.fields.keys().filter(|name| !object.fields.contains_key(*name));
        let names: Vec<&str> = names.map(String::as_str).collect();
        if names.is_empty() || !self.ignores(object, &names)? {
            return Ok(false);
        }

        // A flattened `Option` ignores invalid values too, but keeps valid ones.
        self.ask(format!("excludes {names:?} in {}", object.shape()), |probe| {
            let both = object.with(names.iter().map(|name| (*name, other.fields[*name])));
            Ok(probe.complaint(object.json)?.contains("untagged enum")
                || !probe.reads_as(object.json, &both, &both)?)
        })
    }

    /// Whether a string field selects the variant. An enum without fields accepts the same strings
    /// as a tag does, so the errors of serde's derived code have to tell the two apart.
    fn is_tag(&mut self, object: &Object, name: &str) -> Answer {
        self.ask(format!("tag {name:?} in {}", object.shape()), |probe| {
            let field = object.fields[name];
            let complaint = probe.complaint(field)?;
            if !complaint.is_empty() && !complaint.contains("untagged enum") {
                return Ok(complaint.contains("variant identifier")
                    || probe.complaint(object.json)?.contains("adjacently tagged enum"));
            }

            // An untagged enum around the object hides the error. But it also buffers the object,
            // and a buffered tag can be the number of its variant.
            for number in 0..MAX_TRIES {
                if probe.reads_as(field, &number.to_string(), field.get())? {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    /// Whether an array with these `items` is a tuple, which accepts no other length.
    pub(super) fn is_tuple(
        &mut self,
        array: &RawValue,
        items: &[&RawValue],
        depth: usize,
    ) -> Answer {
        self.ask(format!("tuple of {} at {depth}", items.len()), |probe| {
            let mut is_refused = |items: &[&RawValue]| {
                let text = serde_json::to_string(items).expect("the items are JSON");
                Ok(probe.read(array, &text)?.is_err())
            };
            Ok(is_refused(&items[1..])? && is_refused(&[items, &items[..1]].concat())?)
        })
    }

    fn ask(&mut self, question: String, find_answer: impl FnOnce(&mut Self) -> Answer) -> Answer {
        if self.probed_bytes > EXACTLY_PROBED_BYTES
            && let Some(answer) = self.answers.get(&question)
        {
            return Ok(*answer);
        }
        let answer = find_answer(self)?;
        self.answers.insert(question, answer);
        Ok(answer)
    }

    /// The error for a number in the place of `part`; empty if the type accepts that.
    fn complaint(&mut self, part: &RawValue) -> Result<String, MergeError> {
        Ok(self.read(part, "0.5")?.err().map(|error| error.to_string()).unwrap_or_default())
    }

    /// Whether the type reads `replacement` in the place of `part` as `expected`.
    fn reads_as(&mut self, part: &RawValue, replacement: &str, expected: &str) -> Answer {
        let expected = self.replace(part, expected);
        Ok(self.read(part, replacement)?.is_ok_and(|read| {
            read.len() == expected.len() && normalize(value(&read)) == normalize(value(&expected))
        }))
    }

    /// Encodes what the type reads with `replacement` in the place of `part`.
    fn read(
        &mut self,
        part: &RawValue,
        replacement: &str,
    ) -> Result<serde_json::Result<String>, MergeError> {
        let text = self.replace(part, replacement);
        self.probed_bytes += text.len();
        if self.probed_bytes > MAX_PROBED_BYTES {
            return Err(MergeError::TooManyProbes);
        }
        Ok((self.reencode)(&text))
    }

    fn replace(&self, part: &RawValue, replacement: &str) -> String {
        let place = self.texts.iter().find_map(|text| Some((text, text.substr_range(part.get())?)));
        let (text, range) = place.expect("each part is borrowed from one of the texts");
        [&text[..range.start], replacement, &text[range.end..]].concat()
    }
}
