//! The rules for names of topics.

use quorate_types::__private::shorten_name;

/// The maximum length, so that names of directories and files that contain it stay below 255
/// characters.
const MAX_TOPIC_NAME_LENGTH: usize = 249;

/// Why a topic cannot have a name, with Kafka's message. A name is cut after 249 bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTopicName {
    /// The name is empty.
    #[error("Topic name is invalid: the empty string is not allowed")]
    Empty,
    /// The name is `.` or `..`.
    #[error("Topic name is invalid: '{0}' is not allowed")]
    Reserved(String),
    /// The name has more than 249 characters.
    #[error(
        "Topic name is invalid: the length of '{0}' is longer than the max allowed length \
         {MAX_TOPIC_NAME_LENGTH}"
    )]
    TooLong(String),
    /// The name has a character that is not allowed.
    #[error(
        "Topic name is invalid: '{0}' contains one or more characters other than ASCII \
         alphanumerics, '.', '_' and '-'"
    )]
    InvalidCharacter(String),
}

/// Checks the name of a topic.
///
/// A name has 1 to 249 ASCII letters, digits, `.`, `_` and `-`, and is neither `.` nor `..`.
///
/// ```
/// use quorate_metadata::check_topic_name;
///
/// assert!(check_topic_name("orders.v2_eu-1").is_ok());
/// assert!(check_topic_name("orders/v2").is_err());
/// ```
///
/// # Errors
/// If the name is invalid.
pub fn check_topic_name(name: &str) -> Result<(), InvalidTopicName> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if name.is_empty() {
        Err(InvalidTopicName::Empty)
    } else if matches!(name, "." | "..") {
        Err(InvalidTopicName::Reserved(name.to_owned()))
    } else if name.chars().count() > MAX_TOPIC_NAME_LENGTH {
        Err(InvalidTopicName::TooLong(shorten_name(name).into_owned()))
    } else if !name.bytes().all(is_allowed) {
        Err(InvalidTopicName::InvalidCharacter(shorten_name(name).into_owned()))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::check_topic_name;

    #[test]
    fn valid_names_are_short_and_have_only_allowed_characters() {
        for name in ["a", "...", "__consumer_offsets", &"a".repeat(249)] {
            assert_eq!(check_topic_name(name), Ok(()));
        }
        for name in ["", ".", "..", "a b", "a/b", "caf\u{e9}", &"a".repeat(250)] {
            assert!(check_topic_name(name).is_err(), "{name}");
        }
    }
}
