//! Dynamic configuration of topics, brokers, client metrics and groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use im::OrdMap;
use quorate_protocol::records::ConfigRecord;

use super::{range_after, set_value};
use crate::change::{Change, diff_entries, diff_maps};

/// A resource with configurations.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigResource {
    /// The type of the resource.
    pub kind: ConfigKind,
    /// The name of the resource; empty for all brokers.
    pub name: Arc<str>,
}

impl ConfigResource {
    /// The resource with that type and name.
    pub fn new(kind: ConfigKind, name: impl Into<Arc<str>>) -> ConfigResource {
        ConfigResource { kind, name: name.into() }
    }

    /// The resource that holds the configuration of a topic.
    pub fn topic(name: impl Into<Arc<str>>) -> ConfigResource {
        ConfigResource::new(ConfigKind::TOPIC, name)
    }

    /// The resource that holds the cluster-wide defaults for brokers.
    pub fn cluster() -> ConfigResource {
        ConfigResource::new(ConfigKind::BROKER, "")
    }
}

/// The type of a configured resource, with Kafka's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConfigKind(pub i8);

impl ConfigKind {
    /// A topic.
    pub const TOPIC: ConfigKind = ConfigKind(2);
    /// A broker, or all brokers if the name is empty.
    pub const BROKER: ConfigKind = ConfigKind(4);
    /// The loggers of a broker, which are never in the log.
    pub const BROKER_LOGGER: ConfigKind = ConfigKind(8);
    /// A subscription to client metrics.
    pub const CLIENT_METRICS: ConfigKind = ConfigKind(16);
    /// A group.
    pub const GROUP: ConfigKind = ConfigKind(32);
}

type Values = Arc<BTreeMap<Arc<str>, Arc<str>>>;

/// The configuration of one resource. It shares its memory with the image, and a clone copies a
/// pointer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigValues(Option<Values>);

impl ConfigValues {
    /// The value of one key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.as_ref()?.get(key).map(|value| &**value)
    }

    /// The keys and values, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        key_value_pairs(self.0.as_ref())
    }
}

/// All dynamic configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Configs {
    by_resource: OrdMap<ConfigResource, Values>,
}

impl Configs {
    /// The value of one key.
    pub fn get(&self, resource: &ConfigResource, key: &str) -> Option<&str> {
        self.by_resource.get(resource)?.get(key).map(|value| &**value)
    }

    /// The value that is set for the topic `name` itself. Cluster-wide and built-in defaults are
    /// not considered.
    pub fn topic_config(&self, name: &str, key: &str) -> Option<&str> {
        self.get(&ConfigResource::topic(name), key)
    }

    /// The cluster-wide default that is set for `key`. Built-in defaults are not considered.
    pub fn cluster_config(&self, key: &str) -> Option<&str> {
        self.get(&ConfigResource::cluster(), key)
    }

    /// The keys and values of one resource, by key.
    pub fn entries<'a>(
        &'a self,
        resource: &ConfigResource,
    ) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        key_value_pairs(self.by_resource.get(resource))
    }

    /// The configuration of one resource, for a caller that keeps it longer than the image.
    pub fn values(&self, resource: &ConfigResource) -> ConfigValues {
        ConfigValues(self.by_resource.get(resource).cloned())
    }

    /// The resources with configurations, by type and name.
    pub fn resources(&self) -> impl Iterator<Item = &ConfigResource> {
        self.by_resource.keys()
    }

    /// The resources of that type with configurations, by name.
    pub fn resources_of(&self, kind: ConfigKind) -> impl Iterator<Item = &ConfigResource> {
        self.by_resource
            .range(ConfigResource::new(kind, "")..)
            .map(|(resource, _)| resource)
            .take_while(move |resource| resource.kind == kind)
    }

    /// All configured values, by resource and key.
    pub fn iter(&self) -> impl Iterator<Item = (&ConfigResource, &str, &str)> {
        self.by_resource.iter().flat_map(|(resource, values)| {
            key_value_pairs(Some(values)).map(move |(key, value)| (resource, key, value))
        })
    }

    pub(crate) fn changes<'a>(
        &'a self,
        after: &'a Configs,
    ) -> impl Iterator<Item = ConfigChange<'a>> {
        diff_maps(&self.by_resource, &after.by_resource).map(|change| ConfigChange {
            resource: change.key,
            before: change.before,
            after: change.after,
        })
    }

    /// Sets a value, or deletes it if the record has no value.
    pub(crate) fn set(&mut self, record: &ConfigRecord) {
        let kind = ConfigKind(record.resource_type);
        let resource = ConfigResource::new(kind, record.resource_name.as_str());
        let value = record.value.as_deref().map(Arc::from);
        set_value(&mut self.by_resource, resource, &record.name, value);
    }

    /// Deletes the configuration of a deleted topic.
    pub(crate) fn remove_topic(&mut self, name: Arc<str>) {
        self.by_resource.remove(&ConfigResource::topic(name));
    }

    /// Deletes the configurations of all topics for which `exists` is false, and returns their
    /// names.
    pub(crate) fn drop_missing_topics(&mut self, exists: impl Fn(&str) -> bool) -> Vec<Arc<str>> {
        let topics = self.resources_of(ConfigKind::TOPIC);
        let missing: Vec<_> =
            topics.filter(|topic| !exists(&topic.name)).map(|topic| topic.name.clone()).collect();
        for name in &missing {
            self.remove_topic(name.clone());
        }
        missing
    }

    /// The configurations after that resource as records, one resource at a time.
    pub(crate) fn to_records(
        &self,
        after: Option<ConfigResource>,
    ) -> impl Iterator<Item = (ConfigResource, Vec<ConfigRecord>)> {
        self.by_resource.range(range_after(after)).map(|(resource, values)| {
            let records = key_value_pairs(Some(values)).map(|(key, value)| ConfigRecord {
                resource_type: resource.kind.0,
                resource_name: resource.name.to_string(),
                name: key.to_owned(),
                value: Some(value.to_owned()),
                ..Default::default()
            });
            (resource.clone(), records.collect())
        })
    }
}

/// A resource whose configuration has changed.
#[derive(Debug, Clone, Copy)]
pub struct ConfigChange<'a> {
    resource: &'a ConfigResource,
    before: Option<&'a Values>,
    after: Option<&'a Values>,
}

impl<'a> ConfigChange<'a> {
    /// The resource.
    pub fn resource(&self) -> &'a ConfigResource {
        self.resource
    }

    /// The keys whose values have changed. Updated and removed keys come before added keys, and
    /// each group is sorted.
    pub fn value_changes(&self) -> impl Iterator<Item = Change<&'a str, &'a str>> + use<'a> {
        diff_entries(self.before, self.after)
            .map(|change| change.map_key(|key| &**key).map(|value| &**value))
    }

    /// All keys and values of the resource in the newer image, sorted by key.
    pub fn after(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        key_value_pairs(self.after)
    }
}

fn key_value_pairs(values: Option<&Values>) -> impl Iterator<Item = (&str, &str)> {
    values.into_iter().flat_map(|values| values.iter().map(|(key, value)| (&**key, &**value)))
}
