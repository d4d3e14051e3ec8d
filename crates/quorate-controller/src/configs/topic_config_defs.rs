//! The configurations that a topic can have, as Kafka 4.4 defines them.
//!
//! `topic-configs.txt` has one configuration a line, with tabs between the fields: name, type,
//! accepted values, synonyms, and the default if there is one. All code that validates, resolves or
//! describes a topic's configuration uses it.

use std::sync::LazyLock;

use super::config_value::{ConfigType, InvalidConfigValue, Validator};
use super::java;

/// A node setting that is a default of a topic configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The name of the node setting.
    pub name: &'static str,
    /// The unit of its value.
    pub unit: ConfigUnit,
}

/// The unit of a node setting, compared with the topic configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigUnit {
    /// The same unit.
    Same,
    /// Minutes, where the topic has milliseconds.
    Minutes,
    /// Hours, where the topic has milliseconds.
    Hours,
}

impl ConfigUnit {
    /// Converts a node's value to the topic's unit. A value that is not a number is unchanged.
    pub fn convert_to_topic_unit(self, value: &str) -> String {
        let factor: i64 = match self {
            ConfigUnit::Same => return value.to_string(),
            ConfigUnit::Minutes => 60_000,
            ConfigUnit::Hours => 3_600_000,
        };
        match java::parse_long(value) {
            Some(number) => number.saturating_mul(factor).to_string(),
            None => value.to_string(),
        }
    }
}

/// The definition of a configuration.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ConfigKey {
    /// The name.
    pub name: &'static str,
    /// The type of its values.
    pub config_type: ConfigType,
    /// The default, if there is one.
    pub default: Option<&'static str>,
    /// The accepted values.
    pub validator: Validator,
    /// Whether it is described only if it is set.
    pub is_internal: bool,
    /// The node settings that are its defaults, in order of precedence.
    pub synonyms: &'static [ConfigSynonym],
}

impl ConfigKey {
    /// A configuration without synonyms.
    pub(crate) const fn new(
        name: &'static str,
        config_type: ConfigType,
        default: &'static str,
        validator: Validator,
    ) -> ConfigKey {
        ConfigKey {
            name,
            config_type,
            default: Some(default),
            validator,
            is_internal: false,
            synonyms: &[],
        }
    }

    /// Parses a value like Kafka, and returns it as Kafka shows it.
    pub fn parse(&self, value: &str) -> Result<String, InvalidConfigValue> {
        self.config_type.parse(self.name, value, &self.validator)
    }
}

/// The number of replicas that must be in sync for a write with `acks=all`.
pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
/// Whether a replica outside the ISR may become leader if no other can.
pub const UNCLEAN_LEADER_ELECTION: &str = "unclean.leader.election.enable";
/// What happens to old segments: `delete`, `compact`, both or neither.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// Whether segments move to remote storage.
pub const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";
/// The minimum time before a record is compacted.
pub const MIN_COMPACTION_LAG_MS: &str = "min.compaction.lag.ms";
/// The maximum time before a record can be compacted.
pub const MAX_COMPACTION_LAG_MS: &str = "max.compaction.lag.ms";

/// The log directories of a broker that accept no new replicas (KIP-1066).
pub const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

static TOPIC_CONFIGS: LazyLock<Vec<ConfigKey>> = LazyLock::new(|| {
    let lines = include_str!("topic-configs.txt").lines();
    lines.filter_map(parse_topic_config_definition).collect()
});

/// Parses a line of the table. The definitions live as long as the process.
fn parse_topic_config_definition(line: &'static str) -> Option<ConfigKey> {
    let mut fields = line.split('\t');
    let (name, config_type) = (fields.next()?, ConfigType::from_name(fields.next()?)?);
    let validator = Validator::parse(fields.next()?);
    let synonym = |text: &'static str| {
        let (name, unit) = text.split_once(':').unwrap_or((text, ""));
        let unit = match unit {
            "minutes" => ConfigUnit::Minutes,
            "hours" => ConfigUnit::Hours,
            _ => ConfigUnit::Same,
        };
        ConfigSynonym { name, unit }
    };
    let synonyms: Vec<ConfigSynonym> = fields.next()?.split_whitespace().map(synonym).collect();
    Some(ConfigKey {
        name,
        config_type,
        default: fields.next(),
        validator,
        is_internal: name.starts_with("internal."),
        synonyms: synonyms.leak(),
    })
}

/// Every configuration of a topic, sorted by name.
pub fn topic_config_keys() -> &'static [ConfigKey] {
    &TOPIC_CONFIGS
}

/// The configuration with this name.
pub fn topic_config_key(name: &str) -> Option<&'static ConfigKey> {
    let at = TOPIC_CONFIGS.binary_search_by(|key| key.name.cmp(name)).ok()?;
    TOPIC_CONFIGS.get(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_configs_are_found_by_name() {
        assert!(TOPIC_CONFIGS.windows(2).all(|pair| pair[0].name < pair[1].name));
        for key in topic_config_keys() {
            assert_eq!(topic_config_key(key.name), Some(key));
        }
        assert_eq!(topic_config_key("no.such.config"), None);
    }

    #[test]
    fn every_topic_config_has_a_valid_default() {
        for key in topic_config_keys() {
            if let Some(default) = key.default {
                assert!(key.parse(default).is_ok(), "{}", key.name);
            }
        }
    }

    #[test]
    fn node_settings_in_hours_are_milliseconds_for_a_topic() {
        assert_eq!(ConfigUnit::Hours.convert_to_topic_unit("168"), "604800000");
        assert_eq!(ConfigUnit::Minutes.convert_to_topic_unit(" 2 "), "120000");
        assert_eq!(ConfigUnit::Same.convert_to_topic_unit("168"), "168");
        assert_eq!(
            ConfigUnit::Hours.convert_to_topic_unit("9223372036854775807"),
            i64::MAX.to_string()
        );
    }
}
