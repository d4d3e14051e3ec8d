//! The configurations that a broker or a controller can have, as Kafka 4.4 defines them.
//!
//! `broker-configs.txt` has one configuration a line, with tabs between the fields: name, type,
//! update mode (and `internal`), accepted values, and the default if there is one.

use std::sync::LazyLock;

use super::config_value::{ConfigType, Validator};
use super::java;
use super::topic_config_defs::{ConfigKey, topic_config_keys};

static BROKER_CONFIGS: LazyLock<Vec<BrokerConfigKey>> = LazyLock::new(|| {
    let lines = include_str!("broker-configs.txt").lines();
    lines.filter_map(BrokerConfigKey::parse_definition).collect()
});

/// Configurations that exist in several units. The first one that is set counts.
const UNIT_SYNONYMS: [&[&str]; 4] = [
    &["log.flush.interval.ms", "log.flush.scheduler.interval.ms"],
    &["log.retention.ms", "log.retention.minutes", "log.retention.hours"],
    &["log.roll.jitter.ms", "log.roll.jitter.hours"],
    &["log.roll.ms", "log.roll.hours"],
];

/// Listener configurations that can have the name of a SASL mechanism in front.
const SASL_MECHANISM_CONFIGS: [&str; 5] = [
    "connections.max.reauth.ms",
    "sasl.jaas.config",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.server.callback.handler.class",
];

/// Listener configurations that can be set for the whole cluster.
const CLUSTER_WIDE_LISTENER_CONFIGS: [&str; 3] =
    ["max.connection.creation.rate", "max.connections", "num.network.threads"];

/// One configuration of a node.
#[derive(Debug, PartialEq)]
pub(crate) struct BrokerConfigKey {
    pub key: ConfigKey,
    update_mode: UpdateMode,
}

/// How a configuration can be changed while nodes run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UpdateMode {
    /// Not at all: it is read from the configuration file at the start.
    ReadOnly,
    /// For one node, or for the whole cluster.
    ClusterWide,
    /// For one node.
    PerBroker,
    /// For one listener of one node.
    PerListener,
    /// Like [`UpdateMode::ClusterWide`], but not in the configuration file.
    Quota,
}

impl BrokerConfigKey {
    fn parse_definition(line: &'static str) -> Option<BrokerConfigKey> {
        let mut fields = line.split('\t');
        let name = fields.next()?;
        let config_type = ConfigType::from_name(fields.next()?)?;
        let mode = fields.next()?;
        let update_mode = match mode.trim_end_matches(" internal") {
            "cluster" => UpdateMode::ClusterWide,
            "broker" => UpdateMode::PerBroker,
            "listener" => UpdateMode::PerListener,
            "quota" => UpdateMode::Quota,
            _ => UpdateMode::ReadOnly,
        };
        let validator = match Validator::parse(fields.next()?) {
            Validator::Any => topic_validator(name).unwrap_or(Validator::Any),
            validator => validator,
        };
        let key = ConfigKey {
            name,
            config_type,
            default: fields.next(),
            validator,
            is_internal: mode.ends_with(" internal"),
            synonyms: &[],
        };
        Some(BrokerConfigKey { key, update_mode })
    }

    /// Whether it is a quota, which the configuration file cannot have.
    pub(crate) fn is_quota(&self) -> bool {
        self.update_mode == UpdateMode::Quota
    }

    /// Whether it can be changed while nodes run.
    pub(crate) fn is_dynamic(&self) -> bool {
        self.update_mode != UpdateMode::ReadOnly
    }
}

/// The accepted values, if this is a default of a topic configuration that lists them.
fn topic_validator(name: &str) -> Option<Validator> {
    let is_default = |key: &&ConfigKey| key.synonyms.iter().any(|synonym| synonym.name == name);
    let validator = topic_config_keys().iter().find(is_default)?.validator;
    matches!(validator, Validator::OneOf(_) | Validator::Members(_)).then_some(validator)
}

/// Every configuration of a node, sorted by name.
pub(crate) fn broker_config_keys() -> &'static [BrokerConfigKey] {
    &BROKER_CONFIGS
}

/// The configuration with exactly this name.
pub(crate) fn broker_config_key(name: &str) -> Option<&'static BrokerConfigKey> {
    let configs = broker_config_keys();
    let at = configs.binary_search_by(|config| config.key.name.cmp(name)).ok()?;
    configs.get(at)
}

/// The name without the listener and the SASL mechanism in front, as in
/// `listener.name.internal.plain.sasl.jaas.config`. `None` for names without a listener.
fn strip_listener_prefix(name: &str) -> Option<&str> {
    let (_, base) = name.strip_prefix("listener.name.")?.split_once('.')?;
    let mechanism_config = SASL_MECHANISM_CONFIGS.iter().find(|config| base.ends_with(*config));
    Some(mechanism_config.map_or(base, |config| *config))
}

/// The type of a node's configuration, also for a single listener. `None` for unknown names, whose
/// values might be secrets.
pub fn broker_config_type(name: &str) -> Option<ConfigType> {
    let known = broker_config_key(name).or_else(|| broker_config_key(strip_listener_prefix(name)?));
    known.map(|config| config.key.config_type)
}

/// The names under which the value of a configuration can be set.
pub(crate) fn broker_config_synonyms(name: &str) -> Vec<&str> {
    if let Some(units) = UNIT_SYNONYMS.iter().find(|units| units.contains(&name))
        && name != "log.flush.scheduler.interval.ms"
    {
        return units.to_vec();
    }
    let mut names = vec![name];
    names.extend(strip_listener_prefix(name));
    names
}

/// Whether a dynamic value takes effect on nodes. Other values are stored as well, because only the
/// broker that forwards a change checks it.
pub(crate) fn dynamic_config_takes_effect(name: &str, value: &str, cluster_wide: bool) -> bool {
    let is_valid = |config: &BrokerConfigKey| {
        !config.is_dynamic() || is_valid_dynamic_value(&config.key, value)
    };
    if let Some(config) = broker_config_key(name) {
        return match config.update_mode {
            UpdateMode::ReadOnly | UpdateMode::PerListener => false,
            UpdateMode::PerBroker if cluster_wide => false,
            _ => is_valid(config),
        };
    }
    let Some(base) = strip_listener_prefix(name) else {
        return true;
    };
    let is_allowed = !cluster_wide || CLUSTER_WIDE_LISTENER_CONFIGS.contains(&base);
    is_allowed && broker_config_key(base).is_none_or(is_valid)
}

/// A node ignores a dynamic list with duplicates, although it drops the duplicates of other lists.
fn is_valid_dynamic_value(key: &ConfigKey, value: &str) -> bool {
    let Ok(parsed) = key.parse(value) else {
        return false;
    };
    key.config_type != ConfigType::List
        || java::split_list(&parsed).len() == java::split_list(value).len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_broker_config_has_a_valid_default() {
        let lines: Vec<&str> = include_str!("broker-configs.txt").lines().collect();
        assert_eq!(broker_config_keys().len(), lines.len());
        assert!(broker_config_keys().windows(2).all(|pair| pair[0].key.name < pair[1].key.name));
        for config in broker_config_keys() {
            let key = &config.key;
            assert!(key.default.is_none_or(|default| key.parse(default).is_ok()), "{}", key.name);
        }
    }

    /// The expected results are those of a stock controller.
    #[test]
    fn only_valid_dynamic_values_take_effect() {
        for (name, value, cluster_wide, for_one) in [
            ("log.cleanup.policy", "delete,compact", true, true),
            ("log.cleanup.policy", "delete,delete", false, false),
            ("listeners", "", false, false),
            ("ssl.client.auth", "none", false, true),
            ("ssl.client.auth", "never", false, false),
            ("log.cleanup.policy", "delete,", false, false),
            ("config.providers", ",", true, true),
            ("metric.reporters", "", true, true),
            ("metric.reporters", "a, b", true, true),
            ("metric.reporters", " ,", false, false),
            ("metric.reporters", ",b", false, false),
            ("log.retention.ms", " 12 ", true, true),
            ("log.retention.ms", "abc", false, false),
            ("num.io.threads", "0", false, false),
            ("num.partitions", "12", false, false),
            ("broker.rack", "a", false, false),
            ("my.own.key", "a", true, true),
            ("leader.replication.throttled.rate", "12", true, true),
            ("leader.replication.throttled.rate", "x", false, false),
            ("max.connections", "12", true, true),
            ("ssl.keystore.type", "PEM", false, false),
            ("listener.name.x.ssl.keystore.type", "PEM", false, true),
            ("listener.name.x.max.connections", "12", true, true),
        ] {
            assert_eq!(
                dynamic_config_takes_effect(name, value, true),
                cluster_wide,
                "{name}={value}"
            );
            assert_eq!(dynamic_config_takes_effect(name, value, false), for_one, "{name}={value}");
        }
    }

    #[test]
    fn a_listener_prefix_does_not_change_the_config_type() {
        let password = Some(ConfigType::Password);
        assert_eq!(broker_config_type("ssl.keystore.password"), password);
        assert_eq!(broker_config_type("listener.name.x.ssl.keystore.password"), password);
        assert_eq!(broker_config_type("listener.name.x.plain.sasl.jaas.config"), password);
        assert_eq!(broker_config_type("rsm.config.s3.access.key.id"), None);
    }
}
