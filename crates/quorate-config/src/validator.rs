//! Types and accepted values of single configurations.

use std::collections::BTreeSet;
use std::fmt::Display;

use crate::java;

/// The type of a configuration's values, with its number in DescribeConfigs responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigType {
    /// `true` or `false`, in any case.
    Boolean = 1,
    /// Text.
    String = 2,
    /// A 32-bit integer.
    Int = 3,
    /// A 16-bit integer.
    Short = 4,
    /// A 64-bit integer.
    Long = 5,
    /// A floating-point number.
    Double = 6,
    /// Texts, separated by commas.
    List = 7,
    /// The name of a Java class.
    Class = 8,
    /// Text that is never shown.
    Password = 9,
}

/// Restricts the values that a configuration accepts, beyond their type.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub enum Validator {
    /// All values.
    Any,
    /// Numbers that are at least this value.
    AtLeast(i64),
    /// Numbers between these two, both included.
    Between(i64, i64),
    /// Numbers between the first two values, or equal to the third value.
    BetweenOr(i64, i64, i64),
    /// Floating-point numbers between these two, both included.
    BetweenDoubles(f64, f64),
    /// One of these texts.
    OneOf(&'static [&'static str]),
    /// One of these texts, in upper or lower case.
    OneOfIgnoringCase(&'static [&'static str]),
    /// A list whose members are among the given texts. If no texts are given, any member is
    /// accepted. The list may be empty, and duplicates are dropped.
    Members(&'static [&'static str]),
    /// A text or a list that is not empty. Duplicates in a list are dropped.
    NonEmpty,
    /// `*`, or a list of `partition:broker`. This validator accepts some lists that Kafka's brokers
    /// fail to load.
    ThrottledReplicas,
    /// `earliest`, `latest` or `by_duration:` with a non-negative duration.
    OffsetReset,
}

/// Why a value is invalid, with Kafka's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidConfigValue {
    /// The value, or a member of a list, is not accepted.
    #[error("Invalid value {value} for configuration {name}: {reason}")]
    NotAccepted {
        /// The configuration.
        name: String,
        /// The invalid text, truncated.
        value: String,
        /// What is expected.
        reason: String,
    },
    /// A member of a list is empty.
    #[error("Configuration '{name}' values must not be empty.")]
    EmptyMember {
        /// The configuration.
        name: String,
    },
}

/// The invalid part of a value, and the reason.
type ValueAndReason = (String, String);

impl ConfigType {
    /// The number of the type in DescribeConfigs responses.
    pub const fn to_wire(self) -> i8 {
        self as i8
    }

    /// The type with this name.
    pub(crate) fn from_name(name: &str) -> Option<ConfigType> {
        Some(match name {
            "boolean" => ConfigType::Boolean,
            "string" => ConfigType::String,
            "short" => ConfigType::Short,
            "int" => ConfigType::Int,
            "long" => ConfigType::Long,
            "double" => ConfigType::Double,
            "list" => ConfigType::List,
            "class" => ConfigType::Class,
            "password" => ConfigType::Password,
            _ => return None,
        })
    }

    /// Parses a value like Kafka, and returns it as Kafka shows it: trimmed, with plain digits, and
    /// with nothing but commas between members of a list.
    pub(crate) fn parse(
        self,
        name: &str,
        value: &str,
        accepts: &Validator,
    ) -> Result<String, InvalidConfigValue> {
        let not_a_number = |kind: &str| {
            let reason = format!("Not a number of type {kind}");
            (value.to_owned(), reason)
        };

        let parsed = match self {
            ConfigType::Boolean => {
                java::parse_boolean(value).map(|flag| flag.to_string()).ok_or_else(|| {
                    let reason = "Expected value to be either true or false";
                    (value.to_owned(), reason.to_owned())
                })
            }
            ConfigType::String | ConfigType::Class | ConfigType::Password => {
                accepts.check_string(java::trim(value))
            }
            ConfigType::Short => java::parse_int(value)
                .filter(|number| i16::try_from(*number).is_ok())
                .ok_or_else(|| not_a_number("SHORT"))
                .and_then(|number| accepts.check_integer(number.into())),
            ConfigType::Int => java::parse_int(value)
                .ok_or_else(|| not_a_number("INT"))
                .and_then(|number| accepts.check_integer(number.into())),
            ConfigType::Long => java::parse_long(value)
                .ok_or_else(|| not_a_number("LONG"))
                .and_then(|number| accepts.check_integer(number)),
            ConfigType::Double => java::parse_double(value)
                .ok_or_else(|| not_a_number("DOUBLE"))
                .and_then(|number| accepts.check_double(number)),
            ConfigType::List => return accepts.check_list(name, java::split_list(value)),
        };

        parsed.map_err(|invalid| invalid_config_value(name, invalid))
    }
}

fn invalid_config_value(name: &str, (value, reason): ValueAndReason) -> InvalidConfigValue {
    InvalidConfigValue::NotAccepted {
        name: name.to_owned(),
        value: value.chars().take(80).collect(),
        reason,
    }
}

impl Validator {
    /// Parses the notation of `keys.txt`.
    pub(crate) fn parse(config_type: ConfigType, text: &'static str) -> Option<Validator> {
        let (kind, list) = text.split_once(' ').unwrap_or((text, ""));
        let names = || &*list.split_terminator(',').collect::<Vec<_>>().leak();
        Some(match kind {
            "any" => Validator::Any,
            "non-empty" => Validator::NonEmpty,
            "one-of" => Validator::OneOf(names()),
            "one-of-ignoring-case" => Validator::OneOfIgnoringCase(names()),
            "members" => Validator::Members(names()),
            "throttled-replicas" => Validator::ThrottledReplicas,
            "offset-reset" => Validator::OffsetReset,
            _ => return Validator::parse_range(config_type, text),
        })
    }

    /// Parses `1..`, `1..9` or `1..9|-1`.
    fn parse_range(config_type: ConfigType, text: &str) -> Option<Validator> {
        let (low, rest) = text.split_once("..")?;
        if config_type == ConfigType::Double {
            return Some(Validator::BetweenDoubles(low.parse().ok()?, rest.parse().ok()?));
        }
        let low = low.parse().ok()?;
        Some(match rest.split_once('|') {
            Some((high, or)) => Validator::BetweenOr(low, high.parse().ok()?, or.parse().ok()?),
            None if rest.is_empty() => Validator::AtLeast(low),
            None => Validator::Between(low, rest.parse().ok()?),
        })
    }

    /// The accepted values of a type in words.
    pub(crate) fn describe(self, config_type: ConfigType) -> String {
        let between = |low: i64, high: i64| format!("a whole number from {low} to {high}");

        match (self, config_type) {
            // The limits of the other types of integers are too far away to be of interest.
            (Validator::Any, ConfigType::Short) => between(i16::MIN.into(), i16::MAX.into()),
            (Validator::AtLeast(low), ConfigType::Short) => between(low, i16::MAX.into()),
            (Validator::AtLeast(low), _) => format!("a whole number from {low}"),
            (Validator::Between(low, high), _) => between(low, high),
            (Validator::BetweenOr(low, high, or), _) => format!("{}, or {or}", between(low, high)),
            (Validator::BetweenDoubles(low, high), _) => format!("a number from {low} to {high}"),

            (Validator::OneOf(texts) | Validator::OneOfIgnoringCase(texts), _) => {
                format!("one of {}", texts.join(", "))
            }
            (Validator::Members([]), _) | (Validator::Any, ConfigType::List) => "a list".into(),
            (Validator::Members(texts), _) => format!("a list of {}", texts.join(", ")),
            (Validator::NonEmpty, ConfigType::List) => "a non-empty list".into(),
            (Validator::NonEmpty, _) => "non-empty text".into(),
            (Validator::ThrottledReplicas, _) => "*, or a list of partition:broker".into(),
            (Validator::OffsetReset, _) => "earliest, latest, or by_duration:PnDTnHnMn.nS".into(),

            (Validator::Any, ConfigType::Boolean) => "true or false".into(),
            (Validator::Any, ConfigType::Int | ConfigType::Long) => "a whole number".into(),
            (Validator::Any, ConfigType::Double) => "a number".into(),
            (Validator::Any, _) => "text".into(),
        }
    }

    fn check_integer(&self, number: i64) -> Result<String, ValueAndReason> {
        let reason = match *self {
            Validator::AtLeast(low) | Validator::Between(low, _) if number < low => {
                at_least_message(low)
            }
            Validator::Between(_, high) if number > high => at_most_message(high),
            Validator::BetweenOr(low, high, other)
                if !(low..=high).contains(&number) && number != other =>
            {
                format!("Value must be between {low} and {high} or equal to {other}")
            }
            _ => return Ok(number.to_string()),
        };
        Err((number.to_string(), reason))
    }

    fn check_double(&self, number: f64) -> Result<String, ValueAndReason> {
        let shown = java::double_to_string(number);
        let reason = match *self {
            Validator::BetweenDoubles(low, _) if number < low => at_least_message(low),
            Validator::BetweenDoubles(_, high) if number > high => at_most_message(high),
            _ => return Ok(shown),
        };
        Err((shown, reason))
    }

    fn check_string(&self, text: &str) -> Result<String, ValueAndReason> {
        match self {
            Validator::OneOf(texts) => check_one_of(texts, text)?,
            Validator::OneOfIgnoringCase(texts)
                if !texts.iter().any(|allowed| allowed.eq_ignore_ascii_case(text)) =>
            {
                let reason =
                    format!("String must be one of (case insensitive): {}", texts.join(", "));
                return Err((text.to_owned(), reason));
            }
            Validator::NonEmpty if text.is_empty() => {
                return Err((String::new(), "String must be non-empty".to_owned()));
            }
            Validator::OffsetReset if !is_offset_reset(text) => {
                let reason = "The value must be either 'earliest', 'latest' or of the format \
                              'by_duration:<PnDTnHnMn.nS>'.";
                return Err((text.to_owned(), reason.to_owned()));
            }
            _ => {}
        }
        Ok(text.to_owned())
    }

    fn check_list(&self, name: &str, mut members: Vec<&str>) -> Result<String, InvalidConfigValue> {
        match self {
            Validator::NonEmpty if members.is_empty() => {
                let reason = "The list must not be empty".to_owned();
                return Err(invalid_config_value(name, (String::new(), reason)));
            }
            Validator::NonEmpty => return Validator::Members(&[]).check_list(name, members),
            Validator::Members(texts) => {
                let mut known = BTreeSet::new();
                members.retain(|member| known.insert(*member));
                if members.contains(&"") {
                    let name = name.to_owned();
                    return Err(InvalidConfigValue::EmptyMember { name });
                }
                if !texts.is_empty() {
                    let mut members = members.iter();
                    let checked = members.try_for_each(|member| check_one_of(texts, member));
                    checked.map_err(|invalid| invalid_config_value(name, invalid))?;
                }
            }
            Validator::ThrottledReplicas
                if members.concat() != "*"
                    && !members.iter().all(|member| is_throttled_replica(member)) =>
            {
                let reason = format!(
                    "{name} must be the literal '*' or a list of replicas in the following format: \
                     [partitionId]:[brokerId],[partitionId]:[brokerId],..."
                );
                let members = format!("[{}]", members.join(", "));
                return Err(invalid_config_value(name, (members, reason)));
            }
            _ => {}
        }

        Ok(members.join(","))
    }
}

fn at_least_message(low: impl Display) -> String {
    format!("Value must be at least {low}")
}

fn at_most_message(high: impl Display) -> String {
    format!("Value must be no more than {high}")
}

fn check_one_of(texts: &[&str], text: &str) -> Result<(), ValueAndReason> {
    if texts.contains(&text) {
        return Ok(());
    }
    let reason = format!("String must be one of: {}", texts.join(", "));
    Err((text.to_owned(), reason))
}

fn is_throttled_replica(member: &str) -> bool {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    member.is_empty()
        || member
            .split_once(':')
            .is_some_and(|(partition, broker)| digits(partition) && digits(broker))
}

fn is_offset_reset(text: &str) -> bool {
    let duration = text.strip_prefix("by_duration:");
    let is_past = || duration.and_then(java::parse_duration).is_some_and(|nanos| nanos >= 0);
    matches!(text, "earliest" | "latest") || is_past()
}

#[cfg(test)]
mod tests {
    use crate::{Scope, config_key};

    fn is_valid_topic_config(name: &str, value: &str) -> bool {
        let key = config_key(Scope::Topic, name).unwrap();
        key.parse(value).is_ok()
    }

    #[test]
    fn values_are_checked_by_type_and_range() {
        let cases = [
            ("min.insync.replicas", "1", true),
            ("min.insync.replicas", "0", false),
            ("min.insync.replicas", " 2 ", true),
            ("min.insync.replicas", "2147483648", false),
            ("min.insync.replicas", "two", false),
            ("retention.ms", "-1", true),
            ("retention.ms", "-2", false),
            ("retention.ms", "9223372036854775807", true),
            ("retention.bytes", "-9", true),
            ("cleanup.policy", "compact, delete", true),
            ("cleanup.policy", "", true),
            ("cleanup.policy", "compact,", false),
            ("cleanup.policy", "compact,compact", true),
            ("cleanup.policy", "compact,,compact", false),
            ("cleanup.policy", "shred", false),
            ("compression.type", "zstd", true),
            ("compression.type", "ZSTD", false),
            ("compression.gzip.level", "-1", true),
            ("compression.gzip.level", "0", false),
            ("compression.zstd.level", "-131072", true),
            ("compression.lz4.level", "18", false),
            ("min.cleanable.dirty.ratio", "0.25", true),
            ("min.cleanable.dirty.ratio", "1.01", false),
            ("preallocate", "TRUE", true),
            ("preallocate", "yes", false),
            ("leader.replication.throttled.replicas", "*", true),
            ("leader.replication.throttled.replicas", "0:1,12:3", true),
            ("leader.replication.throttled.replicas", "0:1,*", false),
            ("leader.replication.throttled.replicas", "0-1", false),
            ("segment.bytes", "1048575", false),
        ];
        for (name, value, expected) in cases {
            assert_eq!(is_valid_topic_config(name, value), expected, "{name}={value}");
        }
    }

    /// The expected results are those of a stock controller.
    #[test]
    fn parsed_values_are_normalized_as_in_kafka() {
        for (name, value, shown) in [
            ("retention.ms", " 7000 ", "7000"),
            ("retention.ms", "+7\u{1c}", "7"),
            ("preallocate", "TRUE", "true"),
            ("min.cleanable.dirty.ratio", "0x1p-2", "0.25"),
            ("min.cleanable.dirty.ratio", "NaN", "NaN"),
            ("cleanup.policy", "compact,compact", "compact"),
            ("cleanup.policy", "compact, delete", "compact,delete"),
            ("leader.replication.throttled.replicas", "*,", "*,"),
            ("leader.replication.throttled.replicas", "1:1, 1:1", "1:1,1:1"),
        ] {
            let key = config_key(Scope::Topic, name).unwrap();
            assert_eq!(key.parse(value).as_deref(), Ok(shown), "{name}={value:?}");
        }
        for blank in ["\u{a0}", "\u{85}", "\u{2003}", "\u{3000}"] {
            assert!(
                !is_valid_topic_config("retention.ms", &format!("86400000{blank}")),
                "{blank:?}"
            );
        }
    }

    #[test]
    fn errors_name_the_key_the_value_and_the_expected_values() {
        let message = |name: &str, value: &str| {
            let key = config_key(Scope::Topic, name).unwrap();
            key.parse(value).unwrap_err().to_string()
        };
        let soon = "Invalid value soon for configuration retention.ms: Not a number of type LONG";
        assert_eq!(message("retention.ms", "soon"), soon);
        let empty = "Configuration 'cleanup.policy' values must not be empty.";
        assert_eq!(message("cleanup.policy", "compact,"), empty);
        let level = "Invalid value 10 for configuration compression.gzip.level: Value must be \
                     between 1 and 9 or equal to -1";
        assert_eq!(message("compression.gzip.level", "10"), level);
    }
}
