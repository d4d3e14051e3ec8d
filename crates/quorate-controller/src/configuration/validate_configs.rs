//! Validates changes of configurations.

use std::collections::BTreeMap;

use quorate_config::{
    CORDONED_LOG_DIRS, MAX_COMPACTION_LAG_MS, MIN_COMPACTION_LAG_MS, MIN_INSYNC_REPLICAS,
    REMOTE_STORAGE_ENABLE, Scope, config_key, java,
};
use quorate_metadata::__private::store_settings::reaches_only_stores;
use quorate_metadata::{
    ConfigKind, ConfigResource, MetadataImage, MetadataVersion, check_topic_name,
};
use quorate_types::__private::shorten_name;
use quorate_types::{ErrorCode, NodeId};

use super::config_change::{
    ConfigChange, ConfigChanges, NewConfigValues, apply_config_changes, is_known_key,
};
use super::static_only_keys::reject_static_only_keys;
use super::stores::check_store_values;
use super::unloadable_values::reject_unloadable_values;
use super::{TopicConfigKeys, client_metrics, config_values, group_configs, tiered_storage};
use crate::error::policy_error;
use crate::{ApiError, QuorumController, RequestContext};

/// Each record of a group's configuration repeats the name of the group.
const MAX_GROUP_NAME_BYTES: usize = 1024;

/// The most keys that a request may name for one topic or group.
const MAX_NAMED_KEYS: usize = 1_000;

/// Parsing or copying this many bytes of configurations takes about as long as a record.
pub(crate) const CONFIG_BYTES_PER_BUDGET_UNIT: usize = 256;

/// Refuses too many keys before they are sorted and copied, which would take most of a round.
pub(crate) fn check_key_count(kind: ConfigKind, count: usize) -> Result<(), ApiError> {
    if count > MAX_NAMED_KEYS && [ConfigKind::TOPIC, ConfigKind::GROUP].contains(&kind) {
        let message = format!("The request names {count} keys, and the limit is {MAX_NAMED_KEYS}.");
        return Err(ApiError::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}

/// Whether the resource must exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResourceExistence<'a> {
    /// The resource is being created, or the caller has already checked that it exists.
    NotChecked,
    /// The resource must exist. The listed voters count as existing nodes.
    MustExist(&'a RequestContext, &'a [NodeId]),
}

/// Checks the changes of one resource, all or nothing, and returns the new values.
pub(crate) fn check_config_changes(
    controller: &QuorumController,
    image: &MetadataImage,
    resource: &ConfigResource,
    changes: &ConfigChanges,
    existence: ResourceExistence<'_>,
) -> Result<NewConfigValues, ApiError> {
    let topic_keys = controller.config().plugins.topic_config_keys();
    let values = apply_config_changes(image, topic_keys, resource, changes)?;
    check_config_values(controller, image, resource, &values, &values, existence)?;
    Ok(values)
}

/// Checks new values. `altered` contains the values that the request names.
pub(crate) fn check_config_values(
    controller: &QuorumController,
    image: &MetadataImage,
    resource: &ConfigResource,
    values: &NewConfigValues,
    altered: &NewConfigValues,
    existence: ResourceExistence<'_>,
) -> Result<(), ApiError> {
    for (name, value) in values {
        check_min_insync_replicas(image, resource, name, value.as_deref())?;
        value.as_deref().map_or(Ok(()), config_values::check_length)?;
    }

    if let ResourceExistence::MustExist(context, _) = existence {
        check_cordoned_log_dirs(image, resource, values, context.is_forwarded)?;
    }
    check_resource_name(resource)?;

    // Keys depend on each other, so the whole configuration after the change is checked.
    let mut all: BTreeMap<&str, &str> = image.configs().entries(resource).collect();
    let topic_keys = controller.config().plugins.topic_config_keys();
    all.retain(|name, _| is_known_key(topic_keys, resource.kind, name));
    for (name, value) in values {
        match value {
            Some(value) => all.insert(name, value),
            None => all.remove(name.as_str()),
        };
    }

    match resource.kind {
        ConfigKind::TOPIC => check_topic_configs(controller, image, resource, &all)?,
        ConfigKind::GROUP => {
            group_configs::check_group_configs(&all, &controller.config().static_configs)?
        }
        ConfigKind::CLIENT_METRICS => {
            let stored_match = image.configs().get(resource, client_metrics::MATCH_CONFIG);
            client_metrics::check_client_metrics_configs(&all, stored_match)?;
        }
        // Only brokers can check their other configurations, and do so before they forward a
        // request.
        ConfigKind::BROKER => check_balancing_configs(image, resource, values)?,
        _ => {}
    }
    reject_unloadable_values(resource.kind, changed_values(image, resource, values))?;
    check_size_limits(topic_keys, image, resource, values)?;

    if let ResourceExistence::MustExist(_, voters) = existence {
        check_resource_exists(controller, image, voters, resource)?;
    }
    reject_static_only_keys(image, resource, values)?;
    if reaches_only_stores(image, resource) {
        check_store_values(resource, changed_values(image, resource, values))?;
    }

    // The policy comes last, so it sees only changes that Kafka accepts.
    match &controller.config().plugins.alter_config_policy {
        Some(policy) => {
            let changes = altered.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
            let check = || policy.check(resource, &changes.collect());
            controller.timer.time_plugin("alter_config_policy", check).map_err(policy_error)
        }
        None => Ok(()),
    }
}

/// The values that differ from the stored ones. A stored value may stem from another controller, or
/// from a release without our limits, and must not block other changes.
fn changed_values<'a>(
    image: &'a MetadataImage,
    resource: &'a ConfigResource,
    values: &'a NewConfigValues,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let set = values.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?)));
    set.filter(|(name, value)| image.configs().get(resource, name) != Some(value))
}

/// Limits what a user can store who has no rights on the cluster. Kafka has no such limits.
fn check_size_limits(
    topic_keys: &TopicConfigKeys,
    image: &MetadataImage,
    resource: &ConfigResource,
    values: &NewConfigValues,
) -> Result<(), ApiError> {
    let is_new_group = resource.kind == ConfigKind::GROUP
        && image.configs().entries(resource).next().is_none()
        && values.values().any(Option::is_some);
    if is_new_group && resource.name.len() > MAX_GROUP_NAME_BYTES {
        let message = format!(
            "The name of the group has {} bytes, which exceeds the limit of \
             {MAX_GROUP_NAME_BYTES} bytes for a group with configurations.",
            resource.name.len()
        );
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }

    for (name, value) in changed_values(image, resource, values) {
        let key = match resource.kind {
            ConfigKind::TOPIC => topic_keys.get(name),
            ConfigKind::GROUP => config_key(Scope::Group, name),
            _ => None,
        };
        if let Some(key) = key {
            config_values::check_value_size(key, value)?;
        }
    }
    Ok(())
}

fn check_balancing_configs(
    image: &MetadataImage,
    resource: &ConfigResource,
    values: &NewConfigValues,
) -> Result<(), ApiError> {
    for (name, value) in changed_values(image, resource, values) {
        config_values::check_broker_value(resource, name, value)?;
    }
    Ok(())
}

/// With ELR on, the whole cluster must have the same `min.insync.replicas`.
fn check_min_insync_replicas(
    image: &MetadataImage,
    resource: &ConfigResource,
    name: &str,
    value: Option<&str>,
) -> Result<(), ApiError> {
    let is_relevant = image.features().is_elr_enabled()
        && resource.kind == ConfigKind::BROKER
        && name == MIN_INSYNC_REPLICAS;
    if !is_relevant {
        return Ok(());
    }

    let reject = |message: &str| Err(ApiError::new(ErrorCode::InvalidConfig, message));
    match (resource.name.is_empty(), value) {
        (false, _) => {
            reject("Broker-level min.insync.replicas cannot be altered while ELR is enabled.")
        }
        (true, None) => {
            reject("Cluster-level min.insync.replicas cannot be removed while ELR is enabled.")
        }
        (true, Some(_)) => Ok(()),
    }
}

/// Only the broker knows its log directories, and it checks the value before it forwards the
/// change. A client of the controller can only remove directories from the list.
fn check_cordoned_log_dirs(
    image: &MetadataImage,
    resource: &ConfigResource,
    values: &NewConfigValues,
    forwarded: bool,
) -> Result<(), ApiError> {
    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidConfig, message));
    let value = values.get(CORDONED_LOG_DIRS).and_then(Option::as_deref);
    let Some(value) = value.filter(|_| resource.kind == ConfigKind::BROKER) else {
        return Ok(());
    };

    let version = image.features().metadata_version();
    if !version.has_cordoned_directories() {
        return reject(format!(
            "The {CORDONED_LOG_DIRS} configuration value cannot be set because it requires \
             metadata.version >= {}",
            MetadataVersion::V4_3_IV0
        ));
    }

    let current =
        java::split_list(image.configs().get(resource, CORDONED_LOG_DIRS).unwrap_or_default());
    let is_known = |dir: &&str| current.contains(dir);
    if !forwarded && !java::split_list(value).iter().all(is_known) {
        return reject(format!(
            "When updating {CORDONED_LOG_DIRS} via controllers, the new value must be a subset of \
             the current configuration value."
        ));
    }
    Ok(())
}

fn check_resource_name(resource: &ConfigResource) -> Result<(), ApiError> {
    let reject = |message: &str| Err(ApiError::new(ErrorCode::InvalidRequest, message));
    let name = &*resource.name;
    match resource.kind {
        ConfigKind::TOPIC if name.is_empty() => reject("Default topic resources are not allowed."),
        ConfigKind::TOPIC => check_topic_name(name)
            .map_err(|error| ApiError::new(ErrorCode::InvalidTopicException, error.to_string())),
        ConfigKind::BROKER if name.is_empty() => Ok(()),
        ConfigKind::BROKER => match name.parse::<i32>() {
            Ok(0..) => Ok(()),
            Ok(_) => reject("Invalid negative broker ID."),
            Err(_) => reject("Unable to parse broker name as a base 10 number."),
        },
        ConfigKind::GROUP if name.is_empty() => reject("Default group resources are not allowed."),
        ConfigKind::CLIENT_METRICS if name.is_empty() => reject("Subscription name can't be empty"),
        ConfigKind::GROUP | ConfigKind::CLIENT_METRICS => Ok(()),
        other => reject(&format!("Unexpected resource type {}.", other.0)),
    }
}

fn check_topic_configs(
    controller: &QuorumController,
    image: &MetadataImage,
    topic: &ConfigResource,
    all: &BTreeMap<&str, &str>,
) -> Result<(), ApiError> {
    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidConfig, message));
    for (name, value) in all {
        let Some(key) = controller.config().plugins.topic_config_keys().get(name) else {
            return reject(format!("Unknown topic config name: {}", shorten_name(name)));
        };
        config_values::check_topic_value(name, Some(key), value)?;
    }

    let resolver = controller.topic_config_resolver(image);
    // As in Kafka, the dynamic configurations of nodes do not count here.
    let in_force = |name: &str| {
        let own = all.get(name).map(|value| (*value).to_owned());
        own.or_else(|| resolver.static_or_default_value(config_key(Scope::Topic, name)?))
    };

    let number = |name: &str| in_force(name).and_then(|value| java::parse_long(&value));
    let min = number(MIN_COMPACTION_LAG_MS);
    let max = number(MAX_COMPACTION_LAG_MS);
    if let (Some(min), Some(max)) = (min, max)
        && min > max
    {
        return reject(format!(
            "conflict topic config setting {MIN_COMPACTION_LAG_MS} ({min}) > {MAX_COMPACTION_LAG_MS} ({max})"
        ));
    }

    let is_true = |value: Option<&str>| value.and_then(java::parse_boolean) == Some(true);
    let was_tiered = is_true(image.configs().get(topic, REMOTE_STORAGE_ENABLE));
    let settings = &controller.config().static_configs;
    let allowed =
        is_true(settings.get(tiered_storage::REMOTE_LOG_STORAGE_SYSTEM_ENABLE).map(String::as_str));
    tiered_storage::check_tiered_topic(in_force, was_tiered, allowed).or_else(reject)
}

fn check_resource_exists(
    controller: &QuorumController,
    image: &MetadataImage,
    voters: &[NodeId],
    resource: &ConfigResource,
) -> Result<(), ApiError> {
    // A change of a topic that is being deleted would be acknowledged, and vanish with it.
    let has_topic = |name| {
        image.topics().by_name(name).is_some_and(|topic| !image.is_being_deleted(topic.id()))
    };

    match resource.kind {
        ConfigKind::TOPIC if !has_topic(&resource.name) => {
            let message = format!("The topic '{}' does not exist.", resource.name);
            Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, message))
        }

        ConfigKind::BROKER if !resource.name.is_empty() => {
            let id = NodeId(resource.name.parse().unwrap_or(-1));
            let is_controller =
                id == controller.node_id || voters.contains(&id) || image.controller(id).is_some();

            // The settings of a worker that has left apply when it returns, so an operator must be
            // able to change them.
            if is_controller || image.broker(id).is_some() || image.has_operator_settings(id) {
                return Ok(());
            }

            let message = format!("No node with id {id} found.");
            Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, message))
        }

        _ => Ok(()),
    }
}

/// Validates the values of a new topic, or those that a manager sets. `None` deletes a key.
pub(crate) fn check_configs(
    controller: &QuorumController,
    image: &MetadataImage,
    resource: &ConfigResource,
    changes: &[(&str, Option<&str>)],
) -> Result<(), ApiError> {
    let changes = changes.iter().map(|&(name, value)| {
        let change =
            value.map_or(ConfigChange::Delete, |value| ConfigChange::Set(value.to_owned()));
        (name.to_owned(), change)
    });
    let existence = ResourceExistence::NotChecked;
    check_config_changes(controller, image, resource, &changes.collect(), existence)?;
    Ok(())
}
