//! The effective values of topic configurations.
//!
//! The first value that is set counts: the topic's own, this node's, the cluster's, the node's
//! static setting, the default. For the node and the cluster, the value is looked up under each of
//! the key's synonyms, in order.

use std::collections::BTreeMap;

use quorate_config::{ConfigKey, MIN_INSYNC_REPLICAS, Scope, config_key, java};
use quorate_metadata::{ConfigKind, ConfigResource, Configs, MetadataImage};
use quorate_types::NodeId;

/// The source of a value, with its number in responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigSource {
    /// The topic's own configuration.
    Topic = 1,
    /// The dynamic configuration of one broker.
    DynamicBroker = 2,
    /// The dynamic configuration of all brokers.
    DynamicCluster = 3,
    /// The node's configuration file.
    StaticBroker = 4,
    /// Nothing is set.
    Default = 5,
    /// The level of a logger.
    Logger = 6,
    /// The configuration of a subscription to client metrics.
    ClientMetrics = 7,
    /// The group's own configuration.
    Group = 8,
}

impl ConfigSource {
    /// The number of the source in responses.
    pub(crate) const fn to_wire(self) -> i8 {
        self as i8
    }
}

/// A value and its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigLayer {
    /// The value in the topic's unit; `None` only for the default of the internal configuration.
    pub value: Option<String>,
    /// The source.
    pub source: ConfigSource,
}

/// Resolves topic configurations as one node sees them.
#[derive(Debug, Clone)]
pub struct TopicConfigResolver<'a> {
    configs: &'a Configs,
    node_resource: ConfigResource,
    cluster_resource: ConfigResource,
    static_configs: &'a BTreeMap<String, String>,
}

impl<'a> TopicConfigResolver<'a> {
    /// Resolves values for the node with these static settings.
    pub fn new(
        image: &'a MetadataImage,
        node: NodeId,
        node_settings: &'a BTreeMap<String, String>,
    ) -> TopicConfigResolver<'a> {
        TopicConfigResolver {
            configs: image.configs(),
            node_resource: ConfigResource::new(ConfigKind::BROKER, node.to_string()),
            cluster_resource: ConfigResource::cluster(),
            static_configs: node_settings,
        }
    }

    /// The effective value if the topic's own value is `own`, with its source. Invalid values are
    /// skipped.
    pub fn effective_config_with_own_value(
        &self,
        key: &ConfigKey,
        own: Option<&str>,
    ) -> ConfigLayer {
        let of_topic = own.map(|value| ConfigLayer {
            value: Some(value.to_string()),
            source: ConfigSource::Topic,
        });
        let node_sources =
            [ConfigSource::DynamicBroker, ConfigSource::DynamicCluster, ConfigSource::StaticBroker];
        let of_nodes = node_sources.into_iter().flat_map(|source| self.synonym_layers(key, source));

        let is_valid = |layer: &ConfigLayer| {
            layer.value.as_ref().is_some_and(|value| key.parse(value).is_ok())
        };
        let first = of_topic.into_iter().chain(of_nodes).find(is_valid);
        first.unwrap_or_else(|| ConfigLayer {
            value: key.default.map(str::to_string),
            source: ConfigSource::Default,
        })
    }

    /// The static value or the default, ignoring the topic's own value and all dynamic values.
    pub(super) fn static_or_default_value(&self, key: &ConfigKey) -> Option<String> {
        let mut set = self.synonym_layers(key, ConfigSource::StaticBroker);
        set.next().map_or_else(|| key.default.map(str::to_string), |layer| layer.value)
    }

    /// The values of the synonyms of `key` in one source.
    fn synonym_layers(
        &self,
        key: &ConfigKey,
        source: ConfigSource,
    ) -> impl Iterator<Item = ConfigLayer> {
        key.synonyms.iter().filter_map(move |synonym| {
            let name = synonym.name;
            let value = match source {
                ConfigSource::DynamicBroker => self.configs.get(&self.node_resource, name),
                ConfigSource::DynamicCluster => self.configs.get(&self.cluster_resource, name),
                _ => self.static_configs.get(name).map(String::as_str),
            }?;
            Some(ConfigLayer { value: Some(synonym.unit.convert_to_topic_unit(value)), source })
        })
    }
}

/// The static value of `min.insync.replicas`, or its default, with which a new cluster starts.
pub(crate) fn static_min_insync_replicas(node_settings: &BTreeMap<String, String>) -> String {
    let set = node_settings.get(MIN_INSYNC_REPLICAS).map(String::as_str);
    let default = config_key(Scope::Topic, MIN_INSYNC_REPLICAS).and_then(|key| key.default);
    java::trim(set.or(default).unwrap_or("1")).to_owned()
}
