//! Shortens the texts of clients before they go into a message or a log line.

use std::borrow::Cow;

/// The length of the longest valid topic name.
const MAX_NAME_BYTES: usize = 249;

/// The text if it has at most `max_bytes`. Otherwise its start, followed by `...`.
pub fn shorten(text: &str, max_bytes: usize) -> Cow<'_, str> {
    if text.len() <= max_bytes {
        return text.into();
    }
    let end = (0..=max_bytes).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    format!("{}...", &text[..end]).into()
}

/// A name or a value as an error message quotes it. One response can have thousands of messages.
pub fn shorten_name(name: &str) -> Cow<'_, str> {
    shorten(name, MAX_NAME_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_ends_between_two_characters() {
        assert_eq!(shorten("caf\u{e9}", 5), "caf\u{e9}");
        assert_eq!(shorten("caf\u{e9}", 4), "caf...");
        assert_eq!(shorten("\u{e9}", 0), "...");
    }
}
