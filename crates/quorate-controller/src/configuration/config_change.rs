//! Changes of configurations, and the resulting values.

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::{ConfigType, Scope, config_key};
use quorate_metadata::{ConfigKind, ConfigResource, MetadataImage};
use quorate_protocol::messages::incremental_alter_configs::AlterableConfig;
use quorate_types::__private::shorten_name;
use quorate_types::ErrorCode;

use super::TopicConfigKeys;
use crate::ApiError;

/// A change of one configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ConfigChange {
    /// Sets the value.
    Set(String),
    /// Removes the value.
    Delete,
    /// Adds members to a list, unless the list already contains them.
    Append(String),
    /// Removes members from a list.
    Subtract(String),
}

/// The changes of one resource, by the name of the configuration.
pub(crate) type ConfigChanges = BTreeMap<String, ConfigChange>;

/// The new values, by the name of the configuration; `None` removes a value.
pub(crate) type NewConfigValues = BTreeMap<String, Option<String>>;

impl ConfigChange {
    /// Parses an operation of a request.
    pub fn from_operation(entry: &AlterableConfig) -> Result<ConfigChange, ApiError> {
        let value = || entry.value.clone().ok_or_else(|| null_value_error(&entry.name));
        match entry.config_operation {
            0 => value().map(ConfigChange::Set),
            1 => Ok(ConfigChange::Delete),
            2 => value().map(ConfigChange::Append),
            3 => value().map(ConfigChange::Subtract),
            other => {
                let message = format!("unknown configuration operation {other}");
                Err(ApiError::new(ErrorCode::InvalidRequest, message))
            }
        }
    }
}

/// A null is usually a value that the client has failed to read, and must not delete the stored
/// value (KAFKA-21785).
pub(super) fn null_value_error(name: &str) -> ApiError {
    let message = format!("Null value not supported for : {}", shorten_name(name));
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Whether resources of this kind have the key. Nodes can have any key, for their plugins.
///
/// Another release may have stored other keys. Like Kafka 4.4, the controller ignores those keys.
pub(super) fn is_known_key(topic_keys: &TopicConfigKeys, kind: ConfigKind, name: &str) -> bool {
    match kind {
        ConfigKind::TOPIC => topic_keys.get(name).is_some(),
        ConfigKind::GROUP => config_key(Scope::Group, name).is_some(),
        ConfigKind::CLIENT_METRICS => config_key(Scope::ClientMetrics, name).is_some(),
        _ => true,
    }
}

/// Whether a requested value must be validated and written. As in Kafka, a value that equals the
/// stored value counts as a change if the resource is a node, or if the key is unknown.
pub(super) fn is_change(
    image: &MetadataImage,
    topic_keys: &TopicConfigKeys,
    resource: &ConfigResource,
    name: &str,
    value: Option<&str>,
) -> bool {
    value != image.configs().get(resource, name)
        || resource.kind == ConfigKind::BROKER
        || value.is_some() && !is_known_key(topic_keys, resource.kind, name)
}

/// The values that result from the operations, and that are [changes](is_change).
pub(crate) fn apply_config_changes(
    image: &MetadataImage,
    topic_keys: &TopicConfigKeys,
    resource: &ConfigResource,
    changes: &ConfigChanges,
) -> Result<NewConfigValues, ApiError> {
    let mut values = NewConfigValues::new();
    for (name, change) in changes {
        let current = image.configs().get(resource, name);
        let value = match change {
            ConfigChange::Set(value) => Some(value.clone()),
            ConfigChange::Delete => None,
            ConfigChange::Append(members) => {
                let list = current_list_members(topic_keys, resource, name, current, "APPEND")?;
                Some(append_members(list, split_operation_value(members)).join(","))
            }
            ConfigChange::Subtract(members) => {
                let list = current_list_members(topic_keys, resource, name, current, "SUBTRACT")?;
                Some(subtract_members(list, split_operation_value(members)).join(","))
            }
        };

        if is_change(image, topic_keys, resource, name, value.as_deref()) {
            values.insert(name.clone(), value);
        }
    }
    Ok(values)
}

/// Adds each member that the list lacks. Duplicates in the list stay, as in Kafka.
fn append_members<'a>(mut list: Vec<&'a str>, members: Vec<&'a str>) -> Vec<&'a str> {
    let mut present: BTreeSet<&str> = list.iter().copied().collect();
    list.extend(members.into_iter().filter(|member| present.insert(member)));
    list
}

/// Each member removes the first of its occurrences in the list, as in Kafka.
fn subtract_members<'a>(mut list: Vec<&'a str>, members: Vec<&'a str>) -> Vec<&'a str> {
    let mut removals: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members {
        *removals.entry(member).or_default() += 1;
    }

    list.retain(|member| match removals.get_mut(member) {
        Some(count @ 1..) => {
            *count -= 1;
            false
        }
        _ => true,
    });
    list
}

/// The members of a list before APPEND or SUBTRACT. Kafka's controller supports these operations
/// only for topics and nodes.
fn current_list_members<'a>(
    topic_keys: &TopicConfigKeys,
    resource: &ConfigResource,
    name: &str,
    current: Option<&'a str>,
    verb: &str,
) -> Result<Vec<&'a str>, ApiError> {
    let key = match resource.kind {
        ConfigKind::TOPIC => topic_keys.get(name),
        ConfigKind::BROKER => config_key(Scope::Node, name),
        _ => None,
    };
    let Some(key) = key.filter(|key| key.config_type == ConfigType::List) else {
        let name = shorten_name(name);
        let message = format!("Can't {verb} to key {name} because its type is not LIST.");
        return Err(ApiError::new(ErrorCode::InvalidConfig, message));
    };

    let base = current.or(key.default).unwrap_or_default();
    Ok(base.split(',').filter(|part| !part.is_empty()).collect())
}

/// `String.split(",")`: keeps blanks around members, and drops empty members at the end.
fn split_operation_value(members: &str) -> Vec<&str> {
    match members.trim_end_matches(',') {
        "" if !members.is_empty() => Vec::new(),
        members => members.split(',').collect(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn members() -> impl Strategy<Value = Vec<&'static str>> {
        vec(select(&["a", "b", "c", " a", ""][..]), 0..8)
    }

    proptest! {
        /// Kafka applies one member at a time to a Java list.
        #[test]
        fn lists_keep_the_order_and_the_duplicates_of_kafka(list in members(), named in members()) {
            let mut appended = list.clone();
            let mut subtracted = list.clone();
            for member in &named {
                if !appended.contains(member) {
                    appended.push(member);
                }
                if let Some(at) = subtracted.iter().position(|other| other == member) {
                    subtracted.remove(at);
                }
            }

            prop_assert_eq!(append_members(list.clone(), named.clone()), appended);
            prop_assert_eq!(subtract_members(list, named), subtracted);
        }
    }
}
