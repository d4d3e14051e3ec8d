//! Reads the table of keys in `keys.txt`, whose head describes the format.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::key::{ConfigKey, ConfigSynonym, ConfigUnit, UpdateMode};
use crate::validator::{ConfigType, Validator};

const TABLE: &str = include_str!("keys.txt");

/// The keys by the heading of their scope. They live as long as the process.
static KEYS: LazyLock<BTreeMap<&str, Vec<ConfigKey>>> = LazyLock::new(|| {
    let mut keys: BTreeMap<&str, Vec<ConfigKey>> = BTreeMap::new();
    let mut heading = "";
    for line in TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            heading = line;
        } else {
            let key = parse_key(line).unwrap_or_else(|| panic!("invalid line in keys.txt: {line}"));
            keys.entry(heading).or_default().push(key);
        }
    }
    keys
});

/// What a key configures. The same name can have a definition in several scopes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// A topic.
    Topic,
    /// A consumer, share or streams group.
    Group,
    /// A subscription to client metrics (KIP-714).
    ClientMetrics,
    /// A broker or a controller.
    Node,
    /// Keys that a node's properties file can have, and that Kafka's nodes do not define: the keys
    /// of the authorizer, of older releases, and of quorate.
    File,
}

/// Every key of a scope, sorted by name.
pub fn config_keys(scope: Scope) -> &'static [ConfigKey] {
    let heading = match scope {
        Scope::Topic => "[topic]",
        Scope::Group => "[group]",
        Scope::ClientMetrics => "[client-metrics]",
        Scope::Node => "[node]",
        Scope::File => "[file]",
    };
    &KEYS[heading]
}

/// The key with exactly this name.
pub fn config_key(scope: Scope, name: &str) -> Option<&'static ConfigKey> {
    let keys = config_keys(scope);
    let at = keys.binary_search_by(|key| key.name.cmp(name)).ok()?;
    keys.get(at)
}

fn parse_key(line: &'static str) -> Option<ConfigKey> {
    let mut fields = line.split('\t');
    let name = fields.next()?;
    let config_type = ConfigType::from_name(fields.next()?)?;
    let mut key = ConfigKey {
        name,
        config_type,
        validator: Validator::parse(config_type, fields.next()?)?,
        default: match fields.next()? {
            "-" => None,
            "\"\"" => Some(""),
            default => Some(default),
        },
        is_internal: false,
        synonyms: &[],
        max_value_bytes: ConfigKey::DEFAULT_MAX_VALUE_BYTES,
        update_mode: UpdateMode::ReadOnly,
        is_checked_if_dynamic: true,
    };

    let mut synonyms = Vec::new();
    for attribute in fields.next().unwrap_or_default().split_whitespace() {
        match attribute {
            "internal" => key.is_internal = true,
            "long" => key.max_value_bytes = usize::MAX,
            "cluster" => key.update_mode = UpdateMode::ClusterWide,
            "broker" => key.update_mode = UpdateMode::PerBroker,
            "listener" => key.update_mode = UpdateMode::PerListener,
            "quota" => key.update_mode = UpdateMode::Quota,
            "unchecked-if-dynamic" => key.is_checked_if_dynamic = false,
            _ => synonyms.push(parse_synonym(attribute.strip_prefix("from=")?)?),
        }
    }
    key.synonyms = synonyms.leak();
    Some(key)
}

fn parse_synonym(text: &'static str) -> Option<ConfigSynonym> {
    let (name, unit) = match text.split_once(':') {
        None => (text, ConfigUnit::Same),
        Some((name, "minutes")) => (name, ConfigUnit::Minutes),
        Some((name, "hours")) => (name, ConfigUnit::Hours),
        Some(_) => return None,
    };
    Some(ConfigSynonym { name, unit })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPES: [Scope; 5] =
        [Scope::Topic, Scope::Group, Scope::ClientMetrics, Scope::Node, Scope::File];

    #[test]
    fn every_key_is_found_by_its_name() {
        assert_eq!(KEYS.len(), SCOPES.len());
        for scope in SCOPES {
            let keys = config_keys(scope);
            assert!(keys.windows(2).all(|pair| pair[0].name < pair[1].name), "{scope:?}");
            for key in keys {
                assert_eq!(config_key(scope, key.name), Some(key));
            }
            assert_eq!(config_key(scope, "no.such.config"), None);
        }
    }

    #[test]
    fn every_default_is_valid() {
        for key in SCOPES.into_iter().flat_map(config_keys) {
            assert!(key.default.is_none_or(|default| key.parse(default).is_ok()), "{}", key.name);
        }
    }

    #[test]
    fn synonyms_are_keys_of_nodes() {
        for synonym in config_keys(Scope::Topic).iter().flat_map(|key| key.synonyms) {
            assert!(config_key(Scope::Node, synonym.name).is_some(), "{}", synonym.name);
        }
    }

    #[test]
    fn a_properties_file_has_one_definition_of_each_key() {
        for key in config_keys(Scope::File) {
            assert_eq!(config_key(Scope::Node, key.name), None);
        }
    }
}
