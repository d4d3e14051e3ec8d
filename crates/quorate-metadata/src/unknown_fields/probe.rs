//! Learns how a user's type reads a JSON text, by decoding the text with one part replaced.
//!
//! Serde does not describe a type. A wrapper around the decoder, such as `serde_ignored`, would not
//! do either: tagged enums and flattened fields buffer their input, and then skip fields unseen.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::{Fields, MergeError};

/// A value that fits no ordinary type.
const PROBE: &str = r#"[{"":[]},0.5,"",null]"#;

/// Each probe decodes the whole text, on the thread that Raft needs too.
const MAX_PROBED_BYTES: usize = 64 << 20;

/// Decodes a text as the user's type, and encodes the value again.
pub(super) type Reencode = fn(&str) -> serde_json::Result<String>;

/// An object in one of the probed texts.
pub(super) struct Object<'a> {
    pub(super) json: &'a RawValue,
    pub(super) fields: Fields<'a>,
    /// The number of objects and arrays around the object.
    pub(super) depth: usize,
}

impl Object<'_> {
    /// The object's text, in which these fields exist and have the value [`PROBE`].
    fn with_probes(&self, names: &[&str]) -> String {
        let probe: &RawValue = serde_json::from_str(PROBE).expect("the probe is JSON");
        let mut fields = self.fields.clone();
        fields.extend(names.iter().map(|name| ((*name).to_owned(), probe)));
        serde_json::to_string(&fields).expect("the keys are strings")
    }
}

/// Asks one type about the parts of two texts.
pub(super) struct TypeProbe<'a> {
    reencode: Reencode,
    texts: [&'a str; 2],
    probed_bytes: usize,
    /// The answers by their questions. A question names the depth and the fields of an object, and
    /// not its place, so all values of a large map share one probe.
    answers: BTreeMap<String, bool>,
}

impl<'a> TypeProbe<'a> {
    pub(super) fn new(reencode: Reencode, texts: [&'a str; 2]) -> TypeProbe<'a> {
        TypeProbe { reencode, texts, probed_bytes: 0, answers: BTreeMap::new() }
    }

    /// Whether the type ignores all these fields in `object`.
    pub(super) fn ignores(&mut self, object: &Object, names: &[&str]) -> Result<bool, MergeError> {
        self.ask(format!("ignores {names:?} at {}", object.depth), |probe| {
            let result = probe.replace(object.json, &object.with_probes(names))?;
            Ok(result.is_ok_and(|text| !text.contains(PROBE)))
        })
    }

    /// Whether two objects at the same place are different variants of an enum.
    pub(super) fn is_other_variant(
        &mut self,
        old: &Object,
        new: &Object,
    ) -> Result<bool, MergeError> {
        for (name, value) in &new.fields {
            let is_changed = old.fields.get(name).is_some_and(|old| old.get() != value.get());
            if is_changed && value.get().starts_with('"') && self.is_tag(new, name)? {
                return Ok(true);
            }
        }

        // An untagged enum differs only in its fields. A struct reads an optional field whether or
        // not it is present, but another variant does without the field.
        for (one, other) in [(old, new), (new, old)] {
            let names = one.fields.keys().filter(|name| !other.fields.contains_key(*name));
            let names: Vec<&str> = names.map(String::as_str).collect();
            if !names.is_empty() && self.ignores(other, &names)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a string field selects the variant. An enum without fields accepts the same strings
    /// as a tag does, so only the errors of serde's derived code tell the two apart.
    fn is_tag(&mut self, object: &Object, name: &str) -> Result<bool, MergeError> {
        let question = format!("tag {name:?} of {:?} at {}", object.fields.keys(), object.depth);
        self.ask(question, |probe| {
            Ok(probe.expects(object.fields[name], "variant identifier")?
                || probe.expects(object.json, "adjacently tagged enum")?)
        })
    }

    /// Whether an array is a tuple, which accepts no further item.
    pub(super) fn is_tuple(
        &mut self,
        array: &RawValue,
        item: &RawValue,
    ) -> Result<bool, MergeError> {
        let longer = format!("[{item},{}", &array.get()[1..]);
        Ok(self.replace(array, &longer)?.is_err())
    }

    fn expects(&mut self, part: &RawValue, expected: &str) -> Result<bool, MergeError> {
        Ok(self.replace(part, "0.5")?.is_err_and(|error| error.to_string().contains(expected)))
    }

    fn ask(
        &mut self,
        question: String,
        find_answer: impl FnOnce(&mut Self) -> Result<bool, MergeError>,
    ) -> Result<bool, MergeError> {
        if let Some(answer) = self.answers.get(&question) {
            return Ok(*answer);
        }
        let answer = find_answer(self)?;
        self.answers.insert(question, answer);
        Ok(answer)
    }

    /// Encodes what the type reads if `part` is replaced in the text that it belongs to.
    fn replace(
        &mut self,
        part: &RawValue,
        replacement: &str,
    ) -> Result<serde_json::Result<String>, MergeError> {
        let place = self.texts.iter().find_map(|text| Some((text, text.substr_range(part.get())?)));
        let (text, range) = place.expect("each part is borrowed from one of the texts");

        self.probed_bytes += text.len();
        if self.probed_bytes > MAX_PROBED_BYTES {
            return Err(MergeError::TooManyProbes);
        }
        Ok((self.reencode)(&[&text[..range.start], replacement, &text[range.end..]].concat()))
    }
}
