//! Shortens the texts of clients before they go into a message or a log line.

use std::borrow::Cow;

/// What to do with a log directory on which its node cannot start. The condition comes first,
/// because the directory may be the last copy of the metadata, or hold a broker's partitions.
pub const REJOIN_ADVICE: &str = "if a majority of the voters is intact, this node can copy the log \
    again. For a broker, move only __cluster_metadata-0 away. A controller has voted, so it must be \
    replaced: give it an empty directory, format that directory unless the node does that itself, \
    and let the node join again. Without an intact majority, keep the directory, which may be the \
    last copy, and recover the quorum from it";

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

/// An error and its causes on one line. A cause that its error quotes already is left out.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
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
