//! The definition of a configuration key.

use crate::java;
use crate::validator::{ConfigType, InvalidConfigValue, Validator};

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
#[non_exhaustive]
pub struct ConfigKey {
    /// The name.
    pub name: &'static str,
    /// The type of its values.
    pub config_type: ConfigType,
    /// The default, if there is one.
    pub default: Option<&'static str>,
    /// The accepted values.
    pub(crate) validator: Validator,
    /// Whether the key is described only if it is set.
    pub is_internal: bool,
    /// The node settings that provide the default of this key, in order of precedence.
    pub synonyms: &'static [ConfigSynonym],
    /// The maximum size of a new value of a topic or a group, in bytes. A controller checks it when
    /// the value changes. [`parse`](Self::parse) does not, so longer stored values stay valid.
    pub max_value_bytes: usize,
    /// How a key of nodes can be changed while they run. It has no meaning in other scopes.
    pub(crate) update_mode: UpdateMode,
    /// Whether a node applies the validator to a dynamic value, too.
    pub(crate) is_checked_if_dynamic: bool,
}

/// How a node setting can be changed at run time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateMode {
    /// The setting cannot be changed: the node reads it from the properties file at startup.
    ReadOnly,
    /// For one node, or for the whole cluster.
    ClusterWide,
    /// For one node.
    PerBroker,
    /// For one listener of one node.
    PerListener,
    /// Like [`UpdateMode::ClusterWide`], but not in the properties file.
    Quota,
}

impl ConfigKey {
    /// The usual limit of a value of a topic or a group. Kafka allows 32 KB even for a number,
    /// which can have leading zeros, and every use of a value parses or copies it.
    pub const DEFAULT_MAX_VALUE_BYTES: usize = 256;

    /// A key of your own, without a default. The key accepts all values of its type, up to
    /// [256 bytes](Self::with_max_value_bytes).
    ///
    /// ```
    /// use quorate_config::{ConfigKey, ConfigType, Validator};
    ///
    /// const SEGMENTS: ConfigKey = ConfigKey::new("index.segments", ConfigType::Int)
    ///     .with_default("8")
    ///     .with_validator(Validator::AtLeast(1));
    /// assert!(SEGMENTS.parse("0").is_err());
    /// ```
    pub const fn new(name: &'static str, config_type: ConfigType) -> ConfigKey {
        ConfigKey {
            name,
            config_type,
            default: None,
            validator: Validator::Any,
            is_internal: false,
            synonyms: &[],
            max_value_bytes: ConfigKey::DEFAULT_MAX_VALUE_BYTES,
            update_mode: UpdateMode::ReadOnly,
            is_checked_if_dynamic: false,
        }
    }

    /// The same key with a default.
    #[must_use]
    pub const fn with_default(self, default: &'static str) -> ConfigKey {
        ConfigKey { default: Some(default), ..self }
    }

    /// The same key, which accepts only the values that `validator` accepts.
    #[must_use]
    pub const fn with_validator(self, validator: Validator) -> ConfigKey {
        ConfigKey { validator, ..self }
    }

    /// The same key with another [limit](Self::max_value_bytes) for its values. Kafka's limit of
    /// 32,767 characters applies too. Whoever may create a topic can make your placer read such a
    /// value for every placement, so allow no more than you need.
    #[must_use]
    pub const fn with_max_value_bytes(self, max_value_bytes: usize) -> ConfigKey {
        ConfigKey { max_value_bytes, ..self }
    }

    /// Whether this node setting can be changed at run time.
    pub fn is_dynamic(&self) -> bool {
        self.update_mode != UpdateMode::ReadOnly
    }

    /// Whether the key is a quota of nodes, which a properties file cannot set.
    pub fn is_quota(&self) -> bool {
        self.update_mode == UpdateMode::Quota
    }

    /// The accepted values in words, such as `a whole number from 1`.
    pub fn allowed_values(&self) -> String {
        self.validator.describe(self.config_type)
    }

    /// Parses a value like Kafka, and returns it as Kafka shows it.
    ///
    /// # Errors
    /// If the value does not have the type, or the validator does not accept it.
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

#[cfg(test)]
mod tests {
    use super::*;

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
