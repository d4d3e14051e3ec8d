//! The keys of brokers and controllers: their other names, and which dynamic values take effect.

use crate::{ConfigKey, ConfigType, Scope, UpdateMode, Validator, config_key, config_keys, java};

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
    [MAX_CONNECTION_CREATION_RATE, MAX_CONNECTIONS, "num.network.threads"];

/// The limit on the connections of a node, or of one listener.
pub const MAX_CONNECTIONS: &str = "max.connections";
/// The limit on the new connections per second of a node, or of one listener.
pub const MAX_CONNECTION_CREATION_RATE: &str = "max.connection.creation.rate";
/// The limit on the connections from one address.
pub const MAX_CONNECTIONS_PER_IP: &str = "max.connections.per.ip";
/// Other values of [`MAX_CONNECTIONS_PER_IP`] for single hosts, as a list of `host:count`.
pub const MAX_CONNECTIONS_PER_IP_OVERRIDES: &str = "max.connections.per.ip.overrides";

/// The limits of connections that can also be set for one listener.
pub const LISTENER_CONNECTION_LIMITS: [&str; 2] = [MAX_CONNECTIONS, MAX_CONNECTION_CREATION_RATE];

/// Every key that a properties file can have.
pub fn file_keys() -> impl Iterator<Item = &'static ConfigKey> {
    config_keys(Scope::Node).iter().filter(|key| !key.is_quota()).chain(config_keys(Scope::File))
}

/// The key of a properties file with exactly this name.
pub fn file_key(name: &str) -> Option<&'static ConfigKey> {
    let of_node = node_key(name).filter(|key| !key.is_quota());
    of_node.or_else(|| config_key(Scope::File, name))
}

fn node_key(name: &str) -> Option<&'static ConfigKey> {
    config_key(Scope::Node, name)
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
    let known = node_key(name).or_else(|| node_key(strip_listener_prefix(name)?));
    known.map(|config| config.config_type)
}

/// The names under which the value of a configuration can be set.
pub fn broker_config_synonyms(name: &str) -> Vec<&str> {
    if let Some(units) = UNIT_SYNONYMS.iter().find(|units| units.contains(&name))
        && name != "log.flush.scheduler.interval.ms"
    {
        return units.to_vec();
    }
    let mut names = vec![name];
    names.extend(strip_listener_prefix(name));
    names
}

/// The nodes for which a dynamic value is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DynamicScope {
    /// One broker or controller.
    PerBroker,
    /// All nodes, as their default.
    ClusterWide,
}

/// Why nodes ignore a dynamic value. The text never contains the value, which may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IgnoredConfig {
    /// The key cannot be changed at runtime.
    #[error("nodes read it only from their properties files")]
    ReadOnly,
    /// The key has a dynamic synonym in another unit.
    #[error("nodes read it only from their properties files; set {0} instead")]
    OtherUnit(&'static str),
    /// The key lacks the prefix of a listener.
    #[error("it must be set for one listener of one node, with the prefix listener.name.NAME.")]
    NotPerListener,
    /// The key is set for the whole cluster.
    #[error("it must be set for one node, and not for the whole cluster")]
    NotPerBroker,
    /// The value is not among these.
    #[error("its value must be {0}")]
    InvalidValue(String),
    /// A limit of connections is 0.
    #[error(
        "0 does not mean unlimited, but would lock everybody out; delete the key to remove the limit"
    )]
    ZeroLimit,
}

/// Whether a node loads a dynamic value, and lists it in DescribeConfigs. The controller also
/// stores other values, because only the broker that forwards a change validates them.
pub fn dynamic_config_takes_effect(name: &str, value: &str, scope: DynamicScope) -> bool {
    check_definition(name, value, scope).is_ok()
}

/// Checks that a node would load a dynamic value, and would then apply it. An unknown key passes,
/// because a plugin or a newer Kafka may define it.
///
/// # Errors
/// Why the value would be ignored.
pub fn check_dynamic_config(
    name: &str,
    value: &str,
    scope: DynamicScope,
) -> Result<(), IgnoredConfig> {
    if config_key(Scope::File, name).is_some() {
        return Err(IgnoredConfig::ReadOnly);
    }
    if broker_config_type(name).is_none() {
        return Ok(());
    }
    check_definition(name, value, scope)?;

    match strip_listener_prefix(name).unwrap_or(name) {
        MAX_CONNECTIONS | MAX_CONNECTION_CREATION_RATE if java::parse_int(value) == Some(0) => {
            Err(IgnoredConfig::ZeroLimit)
        }
        MAX_CONNECTIONS_PER_IP_OVERRIDES if !is_list_of_overrides(value) => {
            let expected = "a list of host:count, without brackets or ranges";
            Err(IgnoredConfig::InvalidValue(expected.to_owned()))
        }
        _ => Ok(()),
    }
}

fn is_list_of_overrides(value: &str) -> bool {
    let is_host = |host: &str| {
        let is_allowed =
            |character: char| character.is_ascii_alphanumeric() || "-._:%".contains(character);
        !host.is_empty() && host.chars().all(is_allowed)
    };

    let mut pairs = value.split(',').map(str::trim).filter(|pair| !pair.is_empty());
    pairs.all(|pair| {
        let parts = pair.rsplit_once(':');
        parts.is_some_and(|(host, count)| is_host(host.trim()) && java::parse_int(count).is_some())
    })
}

/// Checks a dynamic value against the definition of its key.
fn check_definition(name: &str, value: &str, scope: DynamicScope) -> Result<(), IgnoredConfig> {
    let check_value = |key: &ConfigKey| {
        if !key.is_dynamic() || is_valid_dynamic_value(key, value) {
            return Ok(());
        }
        let restriction =
            if key.config_type == ConfigType::List { ", without duplicates" } else { "" };
        Err(IgnoredConfig::InvalidValue(key.allowed_values() + restriction))
    };

    if let Some(key) = node_key(name) {
        return match key.update_mode {
            UpdateMode::ReadOnly => {
                let units = UNIT_SYNONYMS.iter().find(|units| units.contains(&name));
                Err(units
                    .map_or(IgnoredConfig::ReadOnly, |units| IgnoredConfig::OtherUnit(units[0])))
            }
            UpdateMode::PerListener => Err(IgnoredConfig::NotPerListener),
            UpdateMode::PerBroker if scope == DynamicScope::ClusterWide => {
                Err(IgnoredConfig::NotPerBroker)
            }
            _ => check_value(key),
        };
    }

    let Some(base) = strip_listener_prefix(name) else {
        return Ok(());
    };
    if scope == DynamicScope::ClusterWide && !CLUSTER_WIDE_LISTENER_CONFIGS.contains(&base) {
        return Err(IgnoredConfig::NotPerBroker);
    }
    node_key(base).map_or(Ok(()), check_value)
}

/// Whether a key is a limit of connections, which controllers apply at runtime as brokers do.
pub fn is_connection_limit(name: &str) -> bool {
    LISTENER_CONNECTION_LIMITS.contains(&strip_listener_prefix(name).unwrap_or(name))
        || [MAX_CONNECTIONS_PER_IP, MAX_CONNECTIONS_PER_IP_OVERRIDES].contains(&name)
}

/// Formats a node's value as the node reports it in DescribeConfigs.
pub fn described_value(key: &ConfigKey, value: &str) -> String {
    // A dynamic value can take effect although the validator rejects it.
    let by_type = || key.config_type.parse(key.name, value, &Validator::Any);
    key.parse(value).or_else(|_| by_type()).unwrap_or_else(|_| value.to_owned())
}

/// A node ignores a dynamic list with duplicates, although it drops the duplicates of other lists.
fn is_valid_dynamic_value(key: &ConfigKey, value: &str) -> bool {
    let validator = if key.is_checked_if_dynamic { key.validator } else { Validator::Any };
    let Ok(parsed) = key.config_type.parse(key.name, value, &validator) else {
        return false;
    };
    key.config_type != ConfigType::List
        || java::split_list(&parsed).len() == java::split_list(value).len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kafka 4.4.1-rc1 has this key, and applies it to a listener of all brokers.
    #[test]
    fn an_unknown_key_of_a_listener_may_be_set_for_the_whole_cluster() {
        let check = |key| check_dynamic_config(key, "131072", DynamicScope::ClusterWide);
        assert_eq!(check("listener.name.a.ssl.max.net.write.buffer.bytes"), Ok(()));
        assert_eq!(check("listener.name.a.ssl.keystore.type"), Err(IgnoredConfig::NotPerBroker));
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
            ("log.roll.ms", "0", true, true),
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
                dynamic_config_takes_effect(name, value, DynamicScope::ClusterWide),
                cluster_wide,
                "{name}={value}"
            );
            assert_eq!(
                dynamic_config_takes_effect(name, value, DynamicScope::PerBroker),
                for_one,
                "{name}={value}"
            );
        }
    }

    #[test]
    fn values_that_only_a_file_cannot_have_are_described_like_others() {
        for (name, value, described) in [
            ("log.roll.ms", " +7 ", "7"),
            ("log.roll.ms", " +0 ", "0"),
            ("config.providers", "c, a, c", "c,a"),
            ("config.providers", "c, ,a", "c,,a"),
        ] {
            assert!(
                dynamic_config_takes_effect(name, value, DynamicScope::PerBroker),
                "{name}={value}"
            );
            assert_eq!(described_value(node_key(name).unwrap(), value), described);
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
