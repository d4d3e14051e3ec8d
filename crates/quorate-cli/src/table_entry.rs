//! Shows the entries of users' tables. Their keys and values are usually JSON, but can be any
//! bytes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate::types::TopicId;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

/// The number of characters that a column of text shows.
const SHOWN_CHARACTERS: usize = 120;

/// An entry, or its removal, in JSON. A key that is JSON itself is the field `key`, other text is
/// `keyText`, and other bytes are `keyBase64`. The value has the same three forms.
pub struct TableEntryJson<'a> {
    /// The table's name.
    pub table: &'a str,
    /// The topic that the entry belongs to.
    pub topic: Option<TopicId>,
    /// The key.
    pub key: &'a [u8],
    /// The value; `None` for a removal.
    pub value: Option<&'a [u8]>,
}

impl Serialize for TableEntryJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(None)?;
        fields.serialize_entry("table", self.table)?;
        fields.serialize_entry("topicId", &self.topic.map(|topic| topic.to_string()))?;
        serialize_bytes(&mut fields, "key", self.key)?;
        match self.value {
            Some(value) => serialize_bytes(&mut fields, "value", value)?,
            // A value can be `null`, so that does not mean a removal.
            None => fields.serialize_entry("remove", &true)?,
        }
        fields.end()
    }
}

fn serialize_bytes<M: SerializeMap>(
    fields: &mut M,
    name: &str,
    bytes: &[u8],
) -> Result<(), M::Error> {
    let Ok(text) = str::from_utf8(bytes) else {
        return fields.serialize_entry(&format!("{name}Base64"), &STANDARD.encode(bytes));
    };

    match embeddable_json(text) {
        Some(json) => fields.serialize_entry(name, json),
        None => fields.serialize_entry(&format!("{name}Text"), text),
    }
}

/// The text as JSON, if the output stays valid and in one line with it.
fn embeddable_json(text: &str) -> Option<&RawValue> {
    // A raw value alone may contain what parsers reject, such as half a surrogate pair.
    if text.contains(['\n', '\r']) || serde_json::from_str::<Value>(text).is_err() {
        return None;
    }
    serde_json::from_str(text).ok()
}

/// The start of a key or a value for a column of text. Bytes that are not UTF-8 are escaped.
pub fn column_text(bytes: &[u8]) -> String {
    let mut text = match str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => bytes.escape_ascii().to_string(),
    };

    if let Some((end, _)) = text.char_indices().nth(SHOWN_CHARACTERS) {
        text.truncate(end);
        text.push_str(&format!("… ({} bytes)", bytes.len()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::to_json;

    #[test]
    fn any_value_gives_one_line_of_valid_json() {
        let cases: [(Option<&[u8]>, &str); 8] = [
            (Some(br#"{"b":1,"a":[null]}"#), r#""value":{"b":1,"a":[null]}"#),
            (Some(b"null"), r#""value":null"#),
            (None, r#""remove":true"#),
            (Some("\"\u{9b}\"".as_bytes()), r#""value":"\u009B""#),
            (Some(b"[\n1]"), r#""valueText":"[\n1]""#),
            (Some(b"1,\"x\":\x1b"), r#""valueText":"1,\"x\":\u001B""#),
            (Some(br#""\ud800""#), r#""valueText":"\"\\ud800\"""#),
            (Some(b"\xff"), r#""valueBase64":"/w==""#),
        ];
        for (value, shown) in cases {
            let json = to_json(&TableEntryJson { table: "t", topic: None, key: b"7", value });
            assert_eq!(json, format!(r#"{{"table":"t","topicId":null,"key":7,{shown}}}"#));
            serde_json::from_str::<Value>(&json).unwrap();
        }
    }

    #[test]
    fn a_key_that_is_not_json_has_a_field_of_its_own() {
        let cases: [(&[u8], &str); 2] =
            [(b"a b", r#""keyText":"a b""#), (b"\xff", r#""keyBase64":"/w==""#)];
        for (key, shown) in cases {
            let json = to_json(&TableEntryJson { table: "t", topic: None, key, value: None });
            assert_eq!(json, format!(r#"{{"table":"t","topicId":null,{shown},"remove":true}}"#));
        }
    }

    #[test]
    fn a_column_shows_the_start_of_a_long_value() {
        assert_eq!(column_text(b"a\xff"), "a\\xff");
        assert_eq!(column_text("é".repeat(121).as_bytes()), "é".repeat(120) + "… (242 bytes)");
    }
}
