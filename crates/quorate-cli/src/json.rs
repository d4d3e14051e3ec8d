//! Prints values as JSON: in one line as Kafka's tools do, or indented.
//!
//! The fields of an object are printed in the order of their struct. Indented objects have them
//! sorted by name.

use std::io;

use serde::Serialize;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter, Serializer};

use crate::output::escape_invisible;

/// The JSON of a value in one line.
pub fn to_json<T: Serialize + ?Sized>(value: &T) -> String {
    let mut json = Vec::new();
    // Writing into memory does not fail.
    let _ = value.serialize(&mut Serializer::with_formatter(&mut json, JavaFormatter));
    escape_invisible(&String::from_utf8_lossy(&json)).into_owned()
}

/// The JSON of a value, indented.
pub fn to_indented_json<T: Serialize + ?Sized>(value: &T) -> String {
    serde_json::to_string_pretty(value).expect("the keys of all maps are strings")
}

/// Writes doubles and control characters as Java does.
struct JavaFormatter;

impl Formatter for JavaFormatter {
    fn write_f64<W: io::Write + ?Sized>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        writer.write_all(java_double(value).as_bytes())
    }

    fn write_char_escape<W: io::Write + ?Sized>(
        &mut self,
        writer: &mut W,
        escape: CharEscape,
    ) -> io::Result<()> {
        match escape {
            CharEscape::AsciiControl(byte) => write!(writer, "\\u{byte:04X}"),
            other => CompactFormatter.write_char_escape(writer, other),
        }
    }
}

/// A finite number: plain between 0.001 and 10,000,000, else with an exponent.
fn java_double(value: f64) -> String {
    if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return format!("{value:?}");
    }
    let text = format!("{value:E}");
    match text.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_have_javas_format() {
        for (value, text) in [
            (0.0, "0.0"),
            (10.0, "10.0"),
            (50.5, "50.5"),
            (1048576.0, "1048576.0"),
            (10_000_000.0, "1.0E7"),
            (-12_345_678.9, "-1.23456789E7"),
            (0.0001, "1.0E-4"),
        ] {
            assert_eq!(to_json(&value), text);
        }
    }

    #[test]
    fn strings_are_escaped() {
        assert_eq!(to_json("a\"\\\n\x01\x1b\u{9b}é"), r#""a\"\\\n\u0001\u001B\u009Bé""#);
    }
}
