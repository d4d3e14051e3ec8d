//! IncrementalAlterConfigs and AlterConfigs. Each resource gets all of its changes or none.

use std::collections::BTreeMap;

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_config::node::{DynamicScope, check_dynamic_config};
use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::balancing::{DEAD_CONFIG, LABELS_CONFIG, WEIGHT_CONFIG, is_balancing_config};
use quorate_metadata::{AclOperation, ConfigKind, ConfigResource, MetadataImage};
use quorate_placement::LabelPlacer;
use quorate_protocol::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource as LegacyResource, AlterConfigsResourceResponse,
    AlterConfigsResponse,
};
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use quorate_types::{ErrorCode, NodeId};

use super::TopicConfigKeys;
use super::config_change::{ConfigChange, ConfigChanges, NewConfigValues, is_change};
use super::describe_configs::check_config_permission;
use super::loggers::alter_log_levels;
use super::validate_configs::{ResourceExistence, check_config_changes, check_config_values};
use crate::quorum_controller::Proposal;
use crate::quorum_controller::error_responses::config_resource_response;
use crate::records::config_record;
use crate::{ApiError, QuorumController, RequestContext};

/// One request can name thousands of keys.
const MAX_WARNINGS_PER_RESOURCE: usize = 10;

/// The type and name of a resource, as in requests and responses.
type ConfigResourceId = (i8, String);

/// Handles IncrementalAlterConfigs.
pub(crate) fn incremental_alter_configs(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &IncrementalAlterConfigsRequest,
    context: &RequestContext,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<IncrementalAlterConfigsResponse, EarlyReturn> {
    let voters = proposal.other_voters().unwrap_or_default();

    let id_of =
        |resource: &AlterConfigsResource| (resource.resource_type, resource.resource_name.clone());
    let validate =
        |image: &MetadataImage, named: &AlterConfigsResource, target: &ConfigResource| {
            // The levels of loggers belong to this process, and are not written to the log.
            if target.kind == ConfigKind::BROKER_LOGGER {
                alter_log_levels(controller, named, authorizer, request.validate_only)?;
                return Ok(NewConfigValues::new());
            }

            check_config_permission(
                authorizer,
                AclOperation::ALTER_CONFIGS,
                target.kind,
                &target.name,
            )?;
            let changes = parse_config_changes(named)?;
            let existence = ResourceExistence::MustExist(context, &voters);
            check_config_changes(controller, image, target, &changes, existence)
        };

    let responses = alter_each_resource(
        controller,
        proposal,
        &request.resources,
        request.validate_only,
        id_of,
        validate,
    )?;
    Ok(IncrementalAlterConfigsResponse { responses, ..Default::default() })
}

/// Handles AlterConfigs, which replaces configurations: keys that it does not name are deleted.
pub(crate) fn legacy_alter_configs(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &AlterConfigsRequest,
    context: &RequestContext,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<AlterConfigsResponse, EarlyReturn> {
    let voters = proposal.other_voters().unwrap_or_default();

    let id_of =
        |resource: &LegacyResource| (resource.resource_type, resource.resource_name.clone());
    let validate = |image: &MetadataImage, named: &LegacyResource, target: &ConfigResource| {
        if target.kind == ConfigKind::BROKER_LOGGER {
            let message = "Unexpected resource type BROKER_LOGGER.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        check_config_permission(
            authorizer,
            AclOperation::ALTER_CONFIGS,
            target.kind,
            &target.name,
        )?;

        let topic_keys = controller.config().plugins.topic_config_keys();
        let (values, altered) = replaced_values(image, topic_keys, named, target);
        let existence = ResourceExistence::MustExist(context, &voters);
        check_config_values(controller, image, target, &values, &altered, existence)?;
        Ok(values)
    };

    let responses = alter_each_resource(
        controller,
        proposal,
        &request.resources,
        request.validate_only,
        id_of,
        validate,
    )?;
    Ok(AlterConfigsResponse { responses, ..Default::default() })
}

/// Returns all changes that replace the configuration of a resource, and the subset that the
/// request names. A policy sees only that subset.
fn replaced_values(
    image: &MetadataImage,
    topic_keys: &TopicConfigKeys,
    named: &LegacyResource,
    target: &ConfigResource,
) -> (NewConfigValues, NewConfigValues) {
    let requested: BTreeMap<&str, &Option<String>> =
        named.configs.iter().map(|entry| (entry.name.as_str(), &entry.value)).collect();

    let mut altered = NewConfigValues::new();
    for (name, value) in &requested {
        if is_change(image, topic_keys, target, name, value.as_deref()) {
            altered.insert((*name).to_string(), (*value).clone());
        }
    }

    let mut values = altered.clone();
    for (name, _) in image.configs().entries(target) {
        if !requested.contains_key(name) {
            values.insert(name.to_string(), None);
        }
    }

    // Kafka's brokers describe these keys without their values. A tool that writes back what it has
    // read would end a drain, or remove the rules of a topic.
    let is_kept = |name: &str| match target.kind {
        ConfigKind::BROKER => is_balancing_config(name),
        ConfigKind::TOPIC => LabelPlacer::CONFIGS.iter().any(|(key, _)| *key == name),
        _ => false,
    };
    for changes in [&mut values, &mut altered] {
        changes.retain(|name, value| value.is_some() || !is_kept(name));
    }
    (values, altered)
}

/// Handles the resources in order. The changes of each resource are applied before the next
/// resource is checked. After changes of `min.insync.replicas`, the affected ELRs are cleared at
/// the end.
fn alter_each_resource<R>(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    resources: &[R],
    validate_only: bool,
    id_of: impl Fn(&R) -> ConfigResourceId,
    validate: impl Fn(&MetadataImage, &R, &ConfigResource) -> Result<NewConfigValues, ApiError>,
) -> Result<Vec<AlterConfigsResourceResponse>, EarlyReturn> {
    if validate_only {
        proposal.set_dry_run();
    }

    let mut occurrences: BTreeMap<ConfigResourceId, usize> = BTreeMap::new();
    for resource in resources {
        *occurrences.entry(id_of(resource)).or_default() += 1;
    }

    let mut responses = Vec::with_capacity(occurrences.len());
    let mut cleared_elrs = Vec::new();
    for resource in resources {
        let named = id_of(resource);

        // A duplicate resource has one result, at its first occurrence.
        let Some(count) = occurrences.remove(&named) else {
            continue;
        };

        let result = parse_config_resource(&named, count).and_then(|target| {
            let values = validate(proposal.state(), resource, &target)?;
            check_protected_values(proposal.state(), &target, &values)?;
            Ok((target, values))
        });
        let error = match result {
            Ok((target, values)) => {
                write_config_records(proposal, &target, &values, &mut cleared_elrs)?;
                if !validate_only {
                    warn_of_ignored_values(&target, &values);
                }
                ApiError::from(ErrorCode::None)
            }
            Err(error) => error,
        };
        responses.push(config_resource_response(named.0, &named.1, &error));
    }

    for topic in cleared_elrs {
        controller.replication().clear_elr(proposal, topic.as_deref())?;
    }
    Ok(responses)
}

/// Followers fetch from the registered address, so a client that could change it could replace
/// their logs. What a node that is gone has left may be deleted. A forged death would move a
/// broker's replicas at its next restart.
fn check_protected_values(
    image: &MetadataImage,
    target: &ConfigResource,
    values: &NewConfigValues,
) -> Result<(), ApiError> {
    let is_registered = || target.name.parse().is_ok_and(|id| image.broker(NodeId(id)).is_some());
    for (name, value) in values {
        if target.kind != ConfigKind::BROKER
            || image.configs().get(target, name) == value.as_deref()
        {
            continue;
        }

        if name == DEAD_CONFIG {
            let message = format!(
                "Only the controller sets {name}, and removes it when the broker returns. To move \
                 a broker's replicas now, drain the broker."
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }
        if name.starts_with("quorate.registered.") && (value.is_some() || is_registered()) {
            let message = format!(
                "Only the node itself sets {name}. Restart it with another value, or override its \
                 labels and its weight with {LABELS_CONFIG} and {WEIGHT_CONFIG}."
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }
    }
    Ok(())
}

/// Kafka's controllers store a node's value that no broker has checked, and so do ours. Whoever
/// sets it believes that it applies.
fn warn_of_ignored_values(target: &ConfigResource, values: &NewConfigValues) {
    if target.kind != ConfigKind::BROKER {
        return;
    }
    let (scope, owner) = match &*target.name {
        "" => (DynamicScope::ClusterWide, "the cluster".to_owned()),
        id => (DynamicScope::PerBroker, format!("node {id}")),
    };

    let ignored = values.iter().filter_map(|(name, value)| {
        Some((name, check_dynamic_config(name, value.as_deref()?, scope).err()?))
    });
    for (name, reason) in ignored.take(MAX_WARNINGS_PER_RESOURCE) {
        // The name of a listener is the client's text.
        let name = name.escape_debug().to_string();
        tracing::warn!(
            target: "quorate.brokers",
            "nodes ignore the stored setting {name:.200} of {owner}: {reason}"
        );
    }
}

fn write_config_records(
    proposal: &mut Proposal<'_>,
    target: &ConfigResource,
    values: &NewConfigValues,
    cleared_elrs: &mut Vec<Option<String>>,
) -> Result<(), EarlyReturn> {
    for (name, value) in values {
        proposal.push(config_record(target, name, value.as_deref()))?;
        if name == MIN_INSYNC_REPLICAS {
            let topic = (target.kind == ConfigKind::TOPIC).then(|| target.name.to_string());
            cleared_elrs.push(topic);
        }
    }
    Ok(())
}

fn parse_config_resource(
    (kind, name): &ConfigResourceId,
    occurrences: usize,
) -> Result<ConfigResource, ApiError> {
    let kind = ConfigKind(*kind);
    let known = [
        ConfigKind::TOPIC,
        ConfigKind::BROKER,
        ConfigKind::BROKER_LOGGER,
        ConfigKind::CLIENT_METRICS,
        ConfigKind::GROUP,
    ];
    if !known.contains(&kind) {
        let message = format!("Unknown resource type {}.", kind.0);
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }

    if occurrences > 1 {
        let message = "Duplicate resource.";
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    Ok(ConfigResource::new(kind, name.as_str()))
}

/// The changes of a resource. The last change of a key counts.
fn parse_config_changes(resource: &AlterConfigsResource) -> Result<ConfigChanges, ApiError> {
    let changes = resource.configs.iter().map(|entry| {
        let change = ConfigChange::from_operation(entry.config_operation, entry.value.as_deref())?;
        Ok((entry.name.clone(), change))
    });
    changes.collect()
}
