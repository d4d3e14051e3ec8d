//! Parses Java properties files like `java.util.Properties`: `server.properties`,
//! `meta.properties`, and the configuration of clients and tools.
//!
//! - A line that ends with an odd number of backslashes continues on the next line, without that
//!   line's leading whitespace. Comments (`#`, `!`) do not continue.
//! - A key ends at the first unescaped `=`, `:` or whitespace. Whitespace around the separator is
//!   ignored, but not at the end of a value.
//! - `\t`, `\n`, `\r`, `\f` and `\uXXXX` are escape sequences. Any other escaped character
//!   represents itself.
//! - The encoding is Latin-1: `é` in a UTF-8 file is read as two characters, as in Kafka.
//!
//! Unlike Java, Rust cannot represent an unpaired surrogate (`\ud83d` alone), which becomes U+FFFD.

use std::collections::BTreeMap;

/// One assignment of a properties file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Property {
    /// The line number of the key, from 1.
    pub line: usize,
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
}

/// An invalid escape sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("\\u must be followed by four hexadecimal digits")]
#[non_exhaustive]
pub struct InvalidEscape {
    /// The line number of the assignment, from 1.
    pub line: usize,
}

/// Parses the assignments of a file, in order. The last assignment of a key is the effective one.
///
/// # Errors
/// [`InvalidEscape`]
pub fn parse_properties(bytes: &[u8]) -> Result<Vec<Property>, InvalidEscape> {
    let text: String = bytes.iter().copied().map(char::from).collect();
    parse_properties_text(&text)
}

/// Parses the assignments of decoded text.
///
/// # Errors
/// [`InvalidEscape`]
pub fn parse_properties_text(text: &str) -> Result<Vec<Property>, InvalidEscape> {
    let mut properties = Vec::new();
    for (line, logical) in logical_lines(text) {
        let (key, value) = split_key_value(&logical);
        let key = unescape(key).ok_or(InvalidEscape { line })?;
        let value = unescape(value).ok_or(InvalidEscape { line })?;
        properties.push(Property { line, key, value });
    }
    Ok(properties)
}

/// The values of a file by key.
pub(crate) fn parse_properties_to_map(
    bytes: &[u8],
) -> Result<BTreeMap<String, String>, InvalidEscape> {
    let properties = parse_properties(bytes)?;
    Ok(properties.into_iter().map(|property| (property.key, property.value)).collect())
}

/// Escapes a value like `Properties.store`.
pub(crate) fn escape_value(value: &str, into: &mut String) {
    for (index, char) in value.chars().enumerate() {
        match char {
            ' ' if index == 0 => into.push_str("\\ "),
            '\t' => into.push_str("\\t"),
            '\n' => into.push_str("\\n"),
            '\r' => into.push_str("\\r"),
            '\x0c' => into.push_str("\\f"),
            '\\' | '=' | ':' | '#' | '!' => into.extend(['\\', char]),
            other => into.push(other),
        }
    }
}

/// Formats a time in milliseconds since 1970 like Java's `Date` in UTC. A time outside the years
/// 1970 to 9999 becomes the nearest one within them.
pub(crate) fn java_date(millis: i64) -> String {
    let start = jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0);
    let time = start.saturating_add(jiff::SignedDuration::from_millis(millis.max(0)));
    time.strftime("%a %b %d %H:%M:%S UTC %Y").to_string()
}

/// The logical lines except blank ones and comments, with the number of their first line.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines = Vec::new();
    let mut logical = String::new();
    let mut first = 0;

    for (line, number) in natural_lines(text).zip(1..) {
        let line = line.trim_start_matches(is_whitespace);
        if logical.is_empty() {
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            first = number;
        }

        logical.push_str(line);
        if continues_on_next_line(&logical) {
            logical.pop();
        } else {
            lines.push((first, std::mem::take(&mut logical)));
        }
    }

    // The last line ended with a backslash.
    if !logical.is_empty() {
        lines.push((first, logical));
    }
    lines
}

/// Splits text at `\n`, `\r` and `\r\n`.
fn natural_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split('\n').flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'))
}

fn is_whitespace(char: char) -> bool {
    matches!(char, ' ' | '\t' | '\x0c')
}

fn continues_on_next_line(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Splits a line into the key and the value, both still escaped.
fn split_key_value(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let ends_key = |char: char| {
        let ends = !escaped && (is_whitespace(char) || char == '=' || char == ':');
        escaped = !escaped && char == '\\';
        ends
    };
    let Some(end) = line.find(ends_key) else {
        return (line, "");
    };

    let after_key = line[end..].trim_start_matches(is_whitespace);
    let after_separator = after_key.strip_prefix(['=', ':']).unwrap_or(after_key);
    (&line[..end], after_separator.trim_start_matches(is_whitespace))
}

/// Returns `None` if `\u` is not followed by four hexadecimal digits.
fn unescape(text: &str) -> Option<String> {
    // A Java character has 16 bits, and an escape sequence represents one of them.
    let mut plain: Vec<u16> = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        let char = match char {
            '\\' => match chars.next()? {
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                'f' => '\x0c',
                'u' => {
                    plain.push(parse_unicode_escape(&mut chars)?);
                    continue;
                }
                other => other,
            },
            char => char,
        };
        plain.extend_from_slice(char.encode_utf16(&mut [0; 2]));
    }

    Some(String::from_utf16_lossy(&plain))
}

fn parse_unicode_escape(chars: &mut std::str::Chars<'_>) -> Option<u16> {
    let mut code = 0;
    for _ in 0..4 {
        code = code << 4 | chars.next()?.to_digit(16)? as u16;
    }
    Some(code)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The assignments of a text, as `line key=value`.
    fn formatted_properties(text: &str) -> Vec<String> {
        let properties = parse_properties(text.as_bytes()).unwrap().into_iter();
        properties.map(|entry| format!("{} {}={}", entry.line, entry.key, entry.value)).collect()
    }

    #[test]
    fn all_java_syntax_is_parsed() {
        for (text, expected) in [
            ("a=b", "1 a=b"),
            ("a:b", "1 a=b"),
            ("a b", "1 a=b"),
            ("a\x0cb", "1 a=b"),
            ("  a \t=  b c ", "1 a=b c "),
            ("a = = b", "1 a== b"),
            ("a", "1 a="),
            ("=b", "1 =b"),
            ("a\\=b\\:c\\ d=e", "1 a=b:c d=e"),
            ("a=b#c!d", "1 a=b#c!d"),
            ("a=\\t\\n\\r\\f\\q\\\\", "1 a=\t\n\r\x0cq\\"),
            ("a=\\u0041\\u00fC", "1 a=A\u{fc}"),
            ("a=\\ud83d\\ude00", "1 a=😀"),
            ("a=\\ud83d", "1 a=\u{fffd}"),
            ("a=b\\", "1 a=b"),
        ] {
            assert_eq!(formatted_properties(text), [expected], "{text:?}");
        }
    }

    #[test]
    fn lines_continue_after_an_odd_backslash_and_comments_do_not() {
        let text = "# a comment \\\n\n! another\na=b,\\\n   c,\\\r\n\td\ne=f\\\\\ng=\\\n\nh=i";
        assert_eq!(formatted_properties(text), ["4 a=b,c,d", "7 e=f\\", "8 g=", "10 h=i"]);
        // A line with only a backslash does not start an assignment.
        assert_eq!(formatted_properties("\\\n#a=b\nc=d"), ["3 c=d"]);
    }

    #[test]
    fn all_line_endings_are_accepted() {
        assert_eq!(
            formatted_properties("a=1\rb=2\r\nc=3\nd=4"),
            ["1 a=1", "2 b=2", "3 c=3", "4 d=4"]
        );
    }

    #[test]
    fn the_encoding_is_latin1() {
        assert_eq!(formatted_properties("a=café"), ["1 a=caf\u{c3}\u{a9}"]);
        let properties = parse_properties(b"a=caf\xe9").unwrap();
        assert_eq!(properties[0].value, "café");
        assert_eq!(parse_properties_text("a=café").unwrap(), properties);
    }

    #[test]
    fn an_invalid_escape_is_rejected_with_its_line_number() {
        for text in ["\na=\\u12", "\na=\\u12x4", "\n\\u00=1"] {
            let result = parse_properties(text.as_bytes());
            assert_eq!(result, Err(InvalidEscape { line: 2 }), "{text:?}");
        }
    }

    #[test]
    fn the_last_assignment_of_a_key_is_effective() {
        let map = parse_properties_to_map(b"a=1\nb=2\na=3\n").unwrap();
        assert_eq!(map["a"], "3");
    }

    #[test]
    fn dates_have_javas_format() {
        for (millis, text) in [
            (0, "Thu Jan 01 00:00:00 UTC 1970"),
            (951_782_399_000, "Mon Feb 28 23:59:59 UTC 2000"),
            (951_825_600_000, "Tue Feb 29 12:00:00 UTC 2000"),
            (1_796_067_863_999, "Mon Nov 30 19:44:23 UTC 2026"),
            (i64::MAX, "Fri Dec 31 23:59:59 UTC 9999"),
        ] {
            assert_eq!(java_date(millis), text);
        }
    }

    proptest! {
        #[test]
        fn escaped_values_are_parsed_back(value in "[ -~\t\n\\x0c]{0,20}") {
            let mut text = String::from("key=");
            escape_value(&value, &mut text);
            let map = parse_properties_to_map(text.as_bytes()).unwrap();
            prop_assert_eq!(map.get("key"), Some(&value));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = parse_properties(&bytes);
        }
    }
}
