//! DescribeConfigs of nodes: the dynamic configurations of the cluster, and all configurations of
//! the node that responds.

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::node::{
    DynamicScope, broker_config_synonyms, broker_config_type, described_value,
    dynamic_config_takes_effect,
};
use quorate_config::{ConfigType, Scope, config_key, config_keys, java};
use quorate_metadata::balancing::is_balancing_config;
use quorate_metadata::{ConfigKind, ConfigResource};
use quorate_protocol::messages::describe_configs::{
    DescribeConfigsResourceResult, DescribeConfigsSynonym,
};
use quorate_types::ErrorCode;

use super::describe_configs::DescribeConfigsContext;
use super::effective_config::ConfigSource;
use super::group_configs::clamp_to_limits;
use crate::ApiError;
use crate::replication::default_factor::{DEFAULT_REPLICATION_FACTOR, built_in_factor};

/// A setting of the node that responds. Secret values are not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSetting {
    name: String,
    value: Option<String>,
    is_set: bool,
    config_type: Option<ConfigType>,
}

impl NodeSetting {
    /// The setting `name`. `value` is from the configuration file if `is_set`, otherwise it is the
    /// default. `config_type` is for names that Kafka does not know; without a type the value might
    /// be a password.
    pub fn new(
        name: &str,
        value: Option<&str>,
        is_set: bool,
        config_type: Option<ConfigType>,
    ) -> NodeSetting {
        let config_type = known_config_type(name).or(config_type);
        let value = value.filter(|_| !is_sensitive_type(config_type));
        NodeSetting {
            name: name.to_string(),
            value: value.map(str::to_string),
            is_set,
            config_type,
        }
    }

    /// The name of the setting.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the value was configured, and is not the node's default.
    pub fn is_set(&self) -> bool {
        self.is_set
    }
}

/// The type of one of Kafka's keys, or of a quorate key for labels, marks and the balancer.
fn known_config_type(name: &str) -> Option<ConfigType> {
    broker_config_type(name).or_else(|| is_balancing_config(name).then_some(ConfigType::String))
}

/// Whether the value of a node's key is hidden from those who may describe the node.
pub fn is_sensitive_config(name: &str) -> bool {
    is_sensitive_type(known_config_type(name))
}

/// Whether values of the type are hidden. Values without a known type might be secrets.
fn is_sensitive_type(config_type: Option<ConfigType>) -> bool {
    matches!(config_type, None | Some(ConfigType::Password))
}

/// The wire value of an unknown type.
const UNKNOWN_CONFIG_TYPE: i8 = 0;

/// The resource with the dynamic configurations of the cluster, or of the node that responds.
fn broker_resource(context: &DescribeConfigsContext<'_>, scope: DynamicScope) -> ConfigResource {
    match scope {
        DynamicScope::ClusterWide => ConfigResource::cluster(),
        DynamicScope::PerBroker => {
            ConfigResource::new(ConfigKind::BROKER, context.node_id.to_string())
        }
    }
}

/// The dynamic values that take effect.
fn effective_dynamic_configs<'a>(
    context: &DescribeConfigsContext<'a>,
    scope: DynamicScope,
) -> Vec<(&'a str, &'a str)> {
    let image = context.image;
    let resource = broker_resource(context, scope);
    let entries = image.configs().entries(&resource);
    entries.filter(|(name, value)| dynamic_config_takes_effect(name, value, scope)).collect()
}

/// The value in one source, under exactly this name.
fn config_value_in_source(
    context: &DescribeConfigsContext<'_>,
    name: &str,
    source: ConfigSource,
) -> Option<String> {
    let dynamic_value = |scope| {
        let value = context.image.configs().get(&broker_resource(context, scope), name)?;
        dynamic_config_takes_effect(name, value, scope).then(|| value.to_string())
    };

    match source {
        ConfigSource::DynamicBroker => dynamic_value(DynamicScope::PerBroker),
        ConfigSource::DynamicCluster => dynamic_value(DynamicScope::ClusterWide),

        ConfigSource::StaticBroker => {
            let mut own = context.described_settings.iter();
            match own.find(|own| own.is_set && own.name == name) {
                // A secret value is not stored, so we know only that it is set.
                Some(own) => Some(own.value.clone().unwrap_or_default()),
                None => context.static_configs.get(name).cloned(),
            }
        }

        // A broker cannot tell whether the controllers of an older cluster are Kafka's.
        _ if name == DEFAULT_REPLICATION_FACTOR => {
            Some(built_in_factor(context.image, !context.is_broker).to_string())
        }

        _ => match config_key(Scope::Node, name) {
            // Kafka describes no default of a quota.
            Some(config) if config.is_quota() => None,
            // The node's default can differ from Kafka's.
            Some(config) => {
                let mut own = context.described_settings.iter();
                let own = own.find(|own| !own.is_set && own.name == name);
                own.and_then(|own| own.value.as_deref()).or(config.default).map(str::to_string)
            }
            None => context.described_settings.iter().find(|own| own.name == name)?.value.clone(),
        },
    }
}

/// All values that are set for `name`, unparsed and in order of precedence. As in Kafka, values of
/// the same configuration in other units are listed only after a value with this name.
pub(super) fn config_synonyms(
    context: &DescribeConfigsContext<'_>,
    name: &str,
) -> Vec<DescribeConfigsSynonym> {
    let sources = [
        ConfigSource::DynamicBroker,
        ConfigSource::DynamicCluster,
        ConfigSource::StaticBroker,
        ConfigSource::Default,
    ];
    let lookup_names = broker_config_synonyms(name);
    let is_sensitive = is_sensitive_type(known_config_type(name));

    let set = sources.into_iter().flat_map(|source| {
        let named = lookup_names.iter().map(move |name| (*name, source));
        named.filter_map(|(name, source)| {
            let value = config_value_in_source(context, name, source)?;
            Some(DescribeConfigsSynonym {
                name: name.to_string(),
                value: (!is_sensitive).then_some(value),
                source: source.to_wire(),
                ..Default::default()
            })
        })
    });
    set.skip_while(|synonym| synonym.name != name).collect()
}

/// Describes the dynamic configurations of the cluster if `name` is empty, otherwise the
/// configurations of the node that responds. A node cannot describe other nodes.
pub(super) fn describe_node_configs(
    context: &DescribeConfigsContext<'_>,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    if name.is_empty() {
        let set = effective_dynamic_configs(context, DynamicScope::ClusterWide);
        let described = set.into_iter().map(|(key, value)| {
            let mut synonyms = config_synonyms(context, key);
            synonyms.retain(|synonym| synonym.source == ConfigSource::DynamicCluster.to_wire());
            described_node_config(key, known_config_type(key), Some(value.to_string()), synonyms)
        });
        return Ok(described.collect());
    }

    match name.parse::<i32>() {
        Ok(id) if id == context.node_id.0 => {}
        Ok(_) => {
            return reject(format!(
                "Unexpected broker id, expected {} or empty string, but received {name}",
                context.node_id
            ));
        }
        Err(_) => {
            return reject(format!("Broker id must be an integer, but it is: {name}"));
        }
    }

    let own: BTreeMap<&str, &NodeSetting> =
        context.described_settings.iter().map(|own| (own.name.as_str(), own)).collect();
    let mut keys: BTreeSet<&str> = own.keys().copied().collect();
    let listed = config_keys(Scope::Node).iter().filter(|key| !key.is_quota() && !key.is_internal);
    keys.extend(listed.map(|key| key.name));
    for scope in [DynamicScope::PerBroker, DynamicScope::ClusterWide] {
        keys.extend(effective_dynamic_configs(context, scope).into_iter().map(|(key, _)| key));
    }

    let described = keys.into_iter().map(|key| {
        let synonyms = config_synonyms(context, key);
        let own_type = || own.get(key).and_then(|own| own.config_type);
        let config_type = known_config_type(key).or_else(own_type);
        let value = effective_node_value(context, key, &synonyms);
        described_node_config(key, config_type, value, synonyms)
    });
    Ok(described.collect())
}

/// The value that the node uses, given the [`config_synonyms`] of `name`.
pub(super) fn effective_node_value(
    context: &DescribeConfigsContext<'_>,
    name: &str,
    synonyms: &[DescribeConfigsSynonym],
) -> Option<String> {
    let value = synonyms.iter().find(|synonym| synonym.name == name)?.value.clone()?;
    // Kafka returns internal configurations and quotas unparsed.
    let Some(config) =
        config_key(Scope::Node, name).filter(|key| !key.is_internal && !key.is_quota())
    else {
        return Some(value);
    };

    // A dynamic default of groups is not checked against the node's limits when it is set, so clamp
    // the value here.
    if let Some(of_group) = name.strip_prefix("group.")
        && config.is_dynamic()
        && let Some(number) = java::parse_long(&value)
    {
        return Some(clamp_to_limits(of_group, number, context.static_configs).to_string());
    }
    Some(described_value(config, &value))
}

fn described_node_config(
    key: &str,
    config_type: Option<ConfigType>,
    value: Option<String>,
    synonyms: Vec<DescribeConfigsSynonym>,
) -> DescribeConfigsResourceResult {
    let is_sensitive = is_sensitive_type(config_type);
    let source = synonyms.first().map(|synonym| synonym.source);
    DescribeConfigsResourceResult {
        name: key.to_string(),
        value: value.filter(|_| !is_sensitive),
        read_only: !is_balancing_config(key)
            && !config_key(Scope::Node, key).is_some_and(|config| config.is_dynamic()),
        config_source: source.unwrap_or(ConfigSource::Default.to_wire()),
        is_sensitive,
        synonyms,
        config_type: config_type.map_or(UNKNOWN_CONFIG_TYPE, ConfigType::to_wire),
        ..Default::default()
    }
}
