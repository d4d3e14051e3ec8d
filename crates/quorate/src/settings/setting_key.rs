//! The keys of a properties file, and how far a controller supports them.

use std::fmt::Write;

use quorate_config::ConfigKey;
use quorate_config::node::{LISTENER_CONNECTION_LIMITS, file_key, file_keys};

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
    /// How far it is supported.
    support: Support,
    /// A remark. For a key without effect, what happens instead or why it must not be set.
    note: &'static str,
    /// The default that the tables show, if a controller does not use Kafka's default.
    default: Option<&'static str>,
}

impl SettingKey {
    /// Documents a default that differs from Kafka's. The code that reads the key applies it.
    pub(super) const fn with_default(self, default: &'static str) -> SettingKey {
        SettingKey { default: Some(default), ..self }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Support {
    Full,
    DefaultOnly,
    Ignored,
    Unsupported,
}

/// A key that has an effect.
pub const fn supported_key(name: &'static str, note: &'static str) -> SettingKey {
    SettingKey { name, support: Support::Full, note, default: None }
}

/// A key that can only have its default.
pub const fn default_only_key(name: &'static str, note: &'static str) -> SettingKey {
    SettingKey { name, support: Support::DefaultOnly, note, default: None }
}

/// A key that is validated but has no effect.
pub const fn ignored_key(name: &'static str, note: &'static str) -> SettingKey {
    SettingKey { name, support: Support::Ignored, note, default: None }
}

/// A key that must not be set, for the reason in the note.
pub const fn unsupported_key(name: &'static str, note: &'static str) -> SettingKey {
    SettingKey { name, support: Support::Unsupported, note, default: None }
}

fn setting_keys() -> impl Iterator<Item = &'static SettingKey> {
    CONTROLLER_KEY_SECTIONS.iter().flat_map(|section| section.keys)
}

/// The definitions of all keys that concern controllers.
pub fn controller_keys() -> impl Iterator<Item = &'static ConfigKey> {
    setting_keys().filter_map(|key| file_key(key.name))
}

/// The key of that name, if it concerns controllers.
pub fn find_controller_setting(name: &str) -> Option<&'static ConfigKey> {
    file_key(name).filter(|_| setting_keys().any(|key| key.name == name))
}

/// What is wrong with a trimmed value; `None` if it is allowed. Keys that only concern brokers have
/// no effect, but values that stock Kafka rejects are rejected here too.
pub fn value_problem(key: &ConfigKey, value: &str) -> Option<String> {
    match setting_keys().find(|setting| setting.name == key.name) {
        Some(SettingKey { support: Support::Unsupported, note, .. }) => Some((*note).to_owned()),
        Some(SettingKey { support: Support::DefaultOnly, .. }) => {
            let default = key.default.unwrap_or_default();
            (value != default).then(|| format!("must be {default}"))
        }
        _ => key.parse(value).err().map(|_| format!("must be {}", key.allowed_values())),
    }
}

/// The key that a name such as `listener.name.controller.ssl.client.auth` sets for one listener.
pub fn find_listener_setting(name: &str) -> Option<&'static ConfigKey> {
    let (_, key) = name.strip_prefix("listener.name.")?.split_once('.')?;
    let can_be_set_for_listener = |key: &&ConfigKey| {
        LISTENER_CONNECTION_LIMITS.contains(&key.name)
            || ["ssl.", "sasl."].iter().any(|prefix| key.name.starts_with(prefix))
    };
    find_controller_setting(key).filter(can_be_set_for_listener)
}

/// The value for messages. Secrets are hidden.
pub fn redact_secret<'a>(name: &str, value: &'a str) -> &'a str {
    let secret_suffixes = ["password", "sasl.jaas.config", "ssl.keystore.key", "secret.key"];
    if secret_suffixes.iter().any(|end| name.ends_with(end)) { "[hidden]" } else { value }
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
    file_keys()
        .map(|key| key.name)
        // The distance is at least the difference of the lengths, which is much cheaper to compute.
        .filter(|known| known.len().abs_diff(name.chars().count()) <= known.len() / 5)
        .map(|known| (strsim::levenshtein(name, known), known))
        .filter(|(distance, known)| *distance <= known.len() / 5)
        .min()
        .map(|(_, known)| known)
}

/// Lists the keys of a properties file as Markdown tables, with their types, their defaults, and
/// whether quorate supports them. The text is meant for people, and may change between releases.
pub fn keys_to_markdown() -> String {
    let mut text = String::new();
    for section in CONTROLLER_KEY_SECTIONS {
        // Writing into a string does not fail.
        let _ = write!(
            text,
            "## {}\n\n| Key | Allowed values | Default | Support |\n|---|---|---|---|\n",
            section.title
        );
        for setting in section.keys {
            if let Some(key) = file_key(setting.name) {
                text.push_str(&markdown_row(setting, key));
            }
        }
        text.push('\n');
    }
    text
}

fn markdown_row(setting: &SettingKey, key: &ConfigKey) -> String {
    let allowed = match setting.support {
        Support::Full | Support::Ignored => key.allowed_values(),
        Support::DefaultOnly => key.default.unwrap_or_default().to_owned(),
        Support::Unsupported => "–".to_owned(),
    };
    let default = match setting.default.or(key.default).unwrap_or_default() {
        "" => "–".to_owned(),
        default => format!("`{default}`"),
    };
    let support = match (setting.support, setting.note) {
        (Support::Unsupported, note) => note.to_owned(),
        (Support::Ignored, note) => format!("no effect: {note}"),
        (_, "") => "supported".to_owned(),
        (_, note) => format!("supported; {note}"),
    };
    format!("| `{}` | {allowed} | {default} | {support} |\n", key.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_defined_and_listed_once() {
        let mut names: Vec<&str> = setting_keys().map(|key| key.name).collect();
        names.sort_unstable();
        for pair in names.windows(2) {
            assert_ne!(pair[0], pair[1]);
        }
        for name in names {
            assert!(file_key(name).is_some(), "{name}");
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
            let key = file_key(name).unwrap();
            assert_eq!(value_problem(key, good), None, "{name}={good}");
            assert!(value_problem(key, bad).is_some(), "{name}={bad}");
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
        let document = include_str!("../../../../deploy/settings.md");
        assert!(
            document.contains(keys_to_markdown().trim_end()),
            "deploy/settings.md must contain these tables:\n{}",
            keys_to_markdown()
        );
    }

    #[test]
    fn the_manual_lists_each_of_our_own_keys() {
        let page = include_str!("../../../../docs/operations/configuration.md");
        for key in setting_keys().filter(|key| key.name.starts_with("quorate.")) {
            let row = format!("| `{}` |", key.name);
            assert!(page.contains(&row), "docs/operations/configuration.md lacks {}", key.name);
        }
    }
}
