//! Configuration keys: their types, allowed values and documentation.

use std::fmt::{self, Write};

use quorate::controller::configs::{ConfigType, java};

use super::broker_keys::BROKER_KEYS;
use super::controller_keys::CONTROLLER_KEY_SECTIONS;

/// Prefixes of keys for plug-ins and listeners.
const KNOWN_PREFIXES: [&str; 5] =
    ["listener.name.", "rlmm.config.", "rsm.config.", "metrics.", "config.providers."];

/// Suffixes of keys that start with the name of a SASL mechanism.
const KNOWN_SUFFIXES: [&str; 2] = [".sasl.jaas.config", ".connections.max.reauth.ms"];

/// A section of the documentation.
#[derive(Debug)]
pub struct SettingKeySection {
    /// The heading.
    pub title: &'static str,
    /// Whether the keys are defaults of topic configs.
    pub is_for_topics: bool,
    /// The keys.
    pub keys: &'static [SettingKey],
}

/// A key that concerns controllers.
#[derive(Debug)]
pub struct SettingKey {
    /// Its name.
    pub name: &'static str,
    /// The type and allowed values.
    pub value_type: ValueType,
    /// The default; empty if there is none.
    pub default: &'static str,
    /// Whether the key has an effect. If not, it is either ignored or [unsupported](ValueType::Unsupported).
    pub has_effect: bool,
    /// A remark. For a key without effect, what happens instead or why it must not be set.
    pub note: &'static str,
}

/// The type and allowed values of a key.
#[derive(Debug, Clone, Copy)]
pub enum ValueType {
    /// `true` or `false`.
    Flag,
    /// A whole number.
    Number {
        /// The minimum.
        min: i64,
        /// The maximum.
        max: i64,
    },
    /// A whole number from a range, or one other number.
    NumberOr {
        /// The minimum.
        min: i64,
        /// The maximum.
        max: i64,
        /// The other number.
        or: i64,
    },
    /// A floating-point number.
    Real {
        /// The minimum.
        min: f64,
        /// The maximum.
        max: f64,
    },
    /// Any text.
    Text,
    /// Any text that is not empty.
    NonEmptyText,
    /// A comma-separated list, which can be empty.
    List,
    /// A comma-separated list that is not empty.
    NonEmptyList,
    /// A comma-separated list of these values, which can be empty.
    ListOf(&'static [&'static str]),
    /// One of these values.
    OneOf(&'static [&'static str]),
    /// One of these values, case-insensitively.
    OneOfIgnoringCase(&'static [&'static str]),
    /// The key must not be set.
    Unsupported,
}

/// A key that has an effect.
pub const fn supported_key(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    note: &'static str,
) -> SettingKey {
    SettingKey { name, value_type, default, has_effect: true, note }
}

/// A key that is validated but has no effect.
pub const fn ignored_key(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
    note: &'static str,
) -> SettingKey {
    SettingKey { has_effect: false, ..supported_key(name, value_type, default, note) }
}

/// A key that must not be set, for the reason in the note.
pub const fn unsupported_key(name: &'static str, note: &'static str) -> SettingKey {
    ignored_key(name, ValueType::Unsupported, "", note)
}

/// A key that only concerns brokers.
pub const fn broker_only_key(
    name: &'static str,
    value_type: ValueType,
    default: &'static str,
) -> SettingKey {
    ignored_key(name, value_type, default, "")
}

/// All keys that concern controllers.
pub fn controller_keys() -> impl Iterator<Item = &'static SettingKey> {
    CONTROLLER_KEY_SECTIONS.iter().flat_map(|section| section.keys)
}

/// The key of that name.
pub fn find_controller_setting(name: &str) -> Option<&'static SettingKey> {
    controller_keys().find(|key| key.name == name)
}

/// The key of that name, including those that only concern brokers.
pub fn find_setting(name: &str) -> Option<&'static SettingKey> {
    find_controller_setting(name).or_else(|| BROKER_KEYS.iter().find(|key| key.name == name))
}

/// The key that a name such as `listener.name.controller.ssl.client.auth` sets for one listener.
pub fn find_listener_setting(name: &str) -> Option<&'static SettingKey> {
    let (_, key) = name.strip_prefix("listener.name.")?.split_once('.')?;
    let can_be_set_for_listener = |key: &&SettingKey| {
        let limits = ["max.connections", "max.connection.creation.rate"];
        limits.contains(&key.name) || ["ssl.", "sasl."].iter().any(|it| key.name.starts_with(it))
    };
    find_controller_setting(key).filter(can_be_set_for_listener)
}

/// The value for messages. Secrets are hidden.
pub fn redact_secret<'a>(name: &str, value: &'a str) -> &'a str {
    let is_secret = ["password", "sasl.jaas.config", "ssl.keystore.key", "secret.key"];
    match is_secret.iter().any(|end| name.ends_with(end)) {
        true => "[hidden]",
        false => value,
    }
}

/// Whether the key is a default of a topic config.
pub fn is_topic_default(name: &str) -> bool {
    let mut sections = CONTROLLER_KEY_SECTIONS.iter().filter(|section| section.is_for_topics);
    sections.any(|section| section.keys.iter().any(|key| key.name == name))
}

/// Whether the name has the form of a key for a plug-in, a listener or a mechanism.
pub fn matches_known_key_pattern(name: &str) -> bool {
    KNOWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || KNOWN_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// The known key that is most similar to an unknown one, if any is similar.
pub fn suggest_setting(name: &str) -> Option<&'static str> {
    controller_keys()
        .chain(BROKER_KEYS)
        .map(|key| key.name)
        .map(|known| (strsim::levenshtein(name, known), known))
        .filter(|(distance, known)| *distance <= known.len() / 5)
        .min()
        .map(|(_, known)| known)
}

impl ValueType {
    /// The type in DescribeConfigs responses.
    pub fn config_type(self) -> ConfigType {
        match self {
            ValueType::Flag => ConfigType::Boolean,
            ValueType::Number { max, .. } if max <= i64::from(i32::MAX) => ConfigType::Int,
            ValueType::NumberOr { .. } => ConfigType::Int,
            ValueType::Number { .. } => ConfigType::Long,
            ValueType::Real { .. } => ConfigType::Double,
            ValueType::List | ValueType::NonEmptyList | ValueType::ListOf(_) => ConfigType::List,
            ValueType::Text
            | ValueType::NonEmptyText
            | ValueType::OneOf(_)
            | ValueType::OneOfIgnoringCase(_)
            | ValueType::Unsupported => ConfigType::String,
        }
    }
}

impl SettingKey {
    /// Whether the key is quorate's own and not Kafka's.
    pub fn is_quorate_key(&self) -> bool {
        self.name.starts_with("quorate.")
    }

    /// Whether a value is allowed.
    pub fn is_allowed_value(&self, value: &str) -> bool {
        match self.value_type {
            ValueType::Flag => java::parse_boolean(value).is_some(),
            ValueType::Number { min, max } => {
                java::parse_long(value).is_some_and(|number| (min..=max).contains(&number))
            }
            ValueType::NumberOr { min, max, or } => java::parse_long(value)
                .is_some_and(|number| (min..=max).contains(&number) || number == or),
            ValueType::Real { min, max } => {
                java::parse_double(value).is_some_and(|number| !(number < min || number > max))
            }
            ValueType::Text => true,
            ValueType::NonEmptyText => !value.is_empty(),
            ValueType::List => is_list_of(value, |_| true),
            ValueType::NonEmptyList => !value.is_empty() && is_list_of(value, |_| true),
            ValueType::ListOf(allowed) => is_list_of(value, |member| allowed.contains(&member)),
            ValueType::OneOf(allowed) => allowed.contains(&value),
            ValueType::OneOfIgnoringCase(allowed) => {
                allowed.iter().any(|it| it.eq_ignore_ascii_case(value))
            }
            ValueType::Unsupported => false,
        }
    }
}

/// Whether a text is empty or a list of allowed values. Duplicates are accepted.
fn is_list_of(text: &str, is_allowed: impl Fn(&str) -> bool) -> bool {
    let mut members = java::split_list(text).into_iter();
    members.all(|member| !member.is_empty() && is_allowed(member))
}

impl fmt::Display for ValueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_type_limit = |bound: i64| {
            [i64::MIN, i64::from(i32::MIN), i64::from(i32::MAX), i64::MAX].contains(&bound)
        };
        match *self {
            ValueType::Flag => write!(f, "true or false"),
            ValueType::Number { min, max } if is_type_limit(min) && is_type_limit(max) => {
                write!(f, "a whole number")
            }
            ValueType::Number { min, max } if is_type_limit(max) => {
                write!(f, "a whole number from {min}")
            }
            ValueType::Number { min, max } => write!(f, "a whole number from {min} to {max}"),
            ValueType::NumberOr { min, max, or } => {
                write!(f, "a whole number from {min} to {max}, or {or}")
            }
            ValueType::Real { min, max } => write!(f, "a number from {min} to {max}"),
            ValueType::Text => write!(f, "text"),
            ValueType::NonEmptyText => write!(f, "non-empty text"),
            ValueType::List => write!(f, "a list"),
            ValueType::NonEmptyList => write!(f, "a non-empty list"),
            ValueType::ListOf(allowed) => write!(f, "a list of {}", allowed.join(", ")),
            ValueType::OneOf([only]) => write!(f, "{only}"),
            ValueType::OneOf(allowed) | ValueType::OneOfIgnoringCase(allowed) => {
                write!(f, "one of {}", allowed.join(", "))
            }
            ValueType::Unsupported => write!(f, "–"),
        }
    }
}

/// The tables in `docs/operations.md`.
pub fn keys_to_markdown() -> String {
    let mut text = String::new();
    for section in CONTROLLER_KEY_SECTIONS {
        // Writing into a string does not fail.
        let _ = write!(
            text,
            "### {}\n\n| Key | Allowed values | Default | Support |\n|---|---|---|---|\n",
            section.title
        );
        for key in section.keys {
            let default = match key.default {
                "" => "–".to_owned(),
                default => format!("`{default}`"),
            };
            let support = match (key.value_type, key.has_effect, key.note) {
                (ValueType::Unsupported, _, note) => note.to_owned(),
                (_, true, "") => "supported".to_owned(),
                (_, true, note) => format!("supported; {note}"),
                (_, false, note) => format!("no effect: {note}"),
            };
            let _ =
                writeln!(text, "| `{}` | {} | {default} | {support} |", key.name, key.value_type);
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_is_listed_twice() {
        let mut names: Vec<&str> =
            controller_keys().chain(BROKER_KEYS).map(|key| key.name).collect();
        names.sort_unstable();
        assert!(names.len() > 300);
        for pair in names.windows(2) {
            assert_ne!(pair[0], pair[1]);
        }
    }

    #[test]
    fn defaults_are_allowed() {
        for key in controller_keys().chain(BROKER_KEYS).filter(|key| !key.default.is_empty()) {
            assert!(key.is_allowed_value(key.default), "{}", key.name);
        }
    }

    /// Stock Kafka gives the same results.
    #[test]
    fn values_are_validated_by_type() {
        for (name, good, bad) in [
            ("num.partitions", "1", "0"),
            ("num.partitions", "2147483647", "2147483648"),
            ("delete.topic.enable", "TRUE", "yes"),
            ("log.cleanup.policy", "compact, delete", "compact,drop"),
            ("log.cleaner.min.cleanable.ratio", "0.5", "1.5"),
            ("compression.type", "gzip", "GZIP"),
            ("offsets.topic.compression.codec", "4", "5"),
            ("share.coordinator.state.topic.compression.codec", "0", "-1"),
            ("compression.gzip.level", "-1", "0"),
            ("log.cleanup.policy", "compact,compact", "compact,"),
            ("log.dirs", "/a, /b", ""),
            ("log.dirs", "/a", "/a,"),
            ("sasl.enabled.mechanisms", "", "PLAIN,"),
            ("ssl.client.auth", "none", "none,required"),
        ] {
            let key = find_setting(name).unwrap();
            assert!(key.is_allowed_value(good), "{name}={good}");
            assert!(!key.is_allowed_value(bad), "{name}={bad}");
        }
    }

    #[test]
    fn only_a_similar_key_is_suggested() {
        assert_eq!(suggest_setting("contoller.quorum.voter"), Some("controller.quorum.voters"));
        assert_eq!(suggest_setting("num.partition"), Some("num.partitions"));
        assert_eq!(suggest_setting("my.own.key"), None);
    }

    #[test]
    fn the_documentation_contains_the_tables() {
        let document = include_str!("../../../../docs/operations.md");
        assert!(
            document.contains(&keys_to_markdown()),
            "docs/operations.md must contain these tables:\n{}",
            keys_to_markdown()
        );
    }
}
