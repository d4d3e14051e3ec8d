//! IncrementalAlterConfigs and AlterConfigs. Each resource gets all of its changes or none. A large
//! request runs in [steps](RequestSteps).

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_config::node::{DynamicScope, check_dynamic_config};
use quorate_engine::EarlyReturn;
use quorate_metadata::__private::watermarks::GENERATIONS_CONFIG;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::balancing::{
    DEAD_CONFIG, LABELS_CONFIG, MARK_CONFIG, OUT_OF_SPACE_CONFIG, WEIGHT_CONFIG,
    is_balancing_config,
};
use quorate_metadata::{AclOperation, ConfigKind, ConfigResource, MetadataImage};
use quorate_placement::LabelPlacer;
use quorate_protocol::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource as LegacyResource, AlterConfigsResourceResponse,
    AlterConfigsResponse,
};
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use quorate_protocol::records::{MetadataRecord, NoOpRecord};
use quorate_types::{ErrorCode, NodeId};

use super::TopicConfigKeys;
use super::config_change::{
    ConfigChange, ConfigChanges, NewConfigValues, is_change, null_value_error,
};
use super::describe_configs::check_config_permission;
use super::loggers::alter_log_levels;
use super::stores::confirm_store_value;
use super::validate_configs::{
    CONFIG_BYTES_PER_BUDGET_UNIT, ResourceExistence, check_config_changes, check_config_values,
    check_key_count,
};
use crate::quorum_controller::Proposal;
use crate::quorum_controller::error_responses::config_resource_response;
use crate::quorum_controller::steps::RequestSteps;
use crate::records::{config_record, version_0_record};
use crate::{ApiError, QuorumController, RequestContext};

/// One request can name thousands of keys.
const MAX_WARNINGS_PER_RESOURCE: usize = 10;

/// A resource in one of the two requests.
trait NamedResource {
    /// The type and the name, as in requests and responses.
    fn id(&self) -> (i8, &str);

    /// The keys and the values that the request names.
    fn entries(&self) -> impl Iterator<Item = (&str, Option<&str>)>;

    fn target(&self) -> ConfigResource {
        let (kind, name) = self.id();
        ConfigResource::new(ConfigKind(kind), name)
    }
}

impl NamedResource for AlterConfigsResource {
    fn id(&self) -> (i8, &str) {
        (self.resource_type, &self.resource_name)
    }

    fn entries(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.configs.iter().map(|entry| (entry.name.as_str(), entry.value.as_deref()))
    }
}

impl NamedResource for LegacyResource {
    fn id(&self) -> (i8, &str) {
        (self.resource_type, &self.resource_name)
    }

    fn entries(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.configs.iter().map(|entry| (entry.name.as_str(), entry.value.as_deref()))
    }
}

/// What one pass over the resources of a request keeps.
#[derive(Clone)]
struct PassState {
    /// Whether the pass must change nothing, also outside the log.
    is_dry_run: bool,
    /// The first positions of the resources that the request names more than once.
    duplicates: BTreeSet<usize>,
}

/// Handles IncrementalAlterConfigs.
pub(crate) fn incremental_alter_configs(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &IncrementalAlterConfigsRequest,
    context: &RequestContext,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<IncrementalAlterConfigsResponse, EarlyReturn> {
    let voters = proposal.other_voters().unwrap_or_default();

    let validate = |image: &MetadataImage, named: &AlterConfigsResource, is_dry_run: bool| {
        let target = &named.target();

        // The levels of loggers belong to this process, and are not written to the log.
        if target.kind == ConfigKind::BROKER_LOGGER {
            alter_log_levels(controller, named, authorizer, is_dry_run)?;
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

    let IncrementalAlterConfigsRequest { resources, validate_only, .. } = request;
    let responses = alter_each_resource(controller, proposal, resources, *validate_only, validate)?;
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

    let validate = |image: &MetadataImage, named: &LegacyResource, _| {
        let target = &named.target();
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

        // Kafka's brokers refuse a null before they forward the request, and ours rely on this
        // check. Kafka's controllers treat the key as omitted.
        if context.is_forwarded
            && let Some((name, _)) = named.entries().find(|(_, value)| value.is_none())
        {
            return Err(null_value_error(name));
        }

        let topic_keys = controller.config().plugins.topic_config_keys();
        let (values, altered) = replaced_values(image, topic_keys, named, target);
        let existence = ResourceExistence::MustExist(context, &voters);
        check_config_values(controller, image, target, &values, &altered, existence)?;
        Ok(values)
    };

    let AlterConfigsRequest { resources, validate_only, .. } = request;
    let responses = alter_each_resource(controller, proposal, resources, *validate_only, validate)?;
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
/// resource is checked. The last argument of `validate` says whether the pass is a dry run.
fn alter_each_resource<R: NamedResource>(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    resources: &[R],
    validate_only: bool,
    validate: impl Fn(&MetadataImage, &R, bool) -> Result<NewConfigValues, ApiError>,
) -> Result<Vec<AlterConfigsResourceResponse>, EarlyReturn> {
    if validate_only {
        proposal.set_dry_run();
    }

    let handle = |proposal: &mut Proposal<'_>, pass: &mut PassState, at: usize| {
        let resource = &resources[at];
        let target = resource.target();
        proposal.spend_budget(validation_budget(proposal.state(), resource, &target));

        let result = check_config_resource(&target, pass.duplicates.contains(&at)).and_then(|()| {
            check_key_count(target.kind, resource.entries().count())?;
            let values = validate(proposal.state(), resource, pass.is_dry_run)?;
            check_protected_values(proposal.state(), &target, &values)?;
            Ok(values)
        });
        let error = match result {
            Ok(values) => {
                for (name, value) in &values {
                    proposal.push(config_record(&target, name, value.as_deref()))?;
                }
                for (name, _) in resource.entries() {
                    confirm_store_value(proposal, &target, name)?;
                }
                if values.contains_key(MIN_INSYNC_REPLICAS) {
                    let topic = (target.kind == ConfigKind::TOPIC).then_some(&*target.name);
                    controller.replication().spend_budget_for_elrs(proposal, topic);
                }
                if !pass.is_dry_run {
                    warn_of_ignored_values(&target, &values);
                }
                ApiError::from(ErrorCode::None)
            }
            Err(error) => error,
        };
        Ok(config_resource_response(target.kind.0, &target.name, &error))
    };

    let steps = RequestSteps::resume(proposal)
        .unwrap_or_else(|| plan_steps(proposal, resources, validate_only));
    let done = steps.run(proposal, handle, |proposal, pass| {
        clear_affected_elrs(controller, proposal, pass.is_dry_run)
    })?;
    Ok(done.final_pass.results)
}

/// Judges the request as a whole, before anything is written.
fn plan_steps(
    proposal: &Proposal<'_>,
    resources: &[impl NamedResource],
    validate_only: bool,
) -> RequestSteps<AlterConfigsResourceResponse, PassState> {
    let mut first_positions = BTreeMap::new();
    let mut wanted = Vec::new();
    let mut duplicates = BTreeSet::new();
    let mut max_records = 0;
    for (at, resource) in resources.iter().enumerate() {
        // A duplicate resource has one result, at its first occurrence.
        let first = *first_positions.entry(resource.id()).or_insert(at);
        if first != at {
            duplicates.insert(first);
            continue;
        }
        wanted.push(at);

        // AlterConfigs deletes the stored keys. One more record can clear the ELRs, and two can
        // confirm a store's values.
        let stored = proposal.state().configs().entries(&resource.target()).count();
        max_records += resource.entries().count() + stored + 3;
    }

    let state = PassState { is_dry_run: validate_only, duplicates };
    let to_dry_run = |state: &PassState| PassState { is_dry_run: true, ..state.clone() };
    RequestSteps::new(proposal, wanted, Vec::new(), max_records, state, to_dry_run)
}

/// The budget for one resource. The whole stored configuration is validated with each change, so a
/// request of a few bytes can cause much work. Each record repeats the name of the resource.
fn validation_budget(
    image: &MetadataImage,
    resource: &impl NamedResource,
    target: &ConfigResource,
) -> usize {
    let stored = image.configs().entries(target).map(|(name, value)| (name, Some(value)));
    let entries = resource.entries().chain(stored);
    let bytes =
        entries.map(|(name, value)| target.name.len() + name.len() + value.map_or(0, str::len));
    1 + bytes.sum::<usize>() / CONFIG_BYTES_PER_BUDGET_UNIT
}

/// Clears the ELRs for each change of `min.insync.replicas` in this batch. The records come last,
/// as in Kafka.
fn clear_affected_elrs(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    is_dry_run: bool,
) -> Result<(), EarlyReturn> {
    let mut topics = Vec::new();
    for record in proposal.records() {
        if let MetadataRecord::Config(config) = &record.data
            && config.name == MIN_INSYNC_REPLICAS
        {
            let is_topic = ConfigKind(config.resource_type) == ConfigKind::TOPIC;
            topics.push(is_topic.then(|| config.resource_name.clone()));
        }
    }

    for topic in topics {
        // A dry run needs only the number of records. It leaves the ELRs, so a client could make
        // the controller clear them again and again.
        if is_dry_run && proposal.state().features().is_elr_enabled() {
            proposal.push(version_0_record(NoOpRecord::default()))?;
        } else {
            controller.replication().clear_elr(proposal, topic.as_deref())?;
        }
    }
    Ok(())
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

        // A later broker with the controller's id would start with that setting.
        let is_for_broker = [LABELS_CONFIG, WEIGHT_CONFIG, MARK_CONFIG].contains(&name.as_str());
        if is_for_broker
            && value.is_some()
            && let Ok(id) = target.name.parse().map(NodeId)
            && !is_registered()
            && !image.has_operator_settings(id)
        {
            let message = format!("Node {id} is a controller, and only brokers have {name}.");
            return Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, message));
        }
        if name == DEAD_CONFIG {
            let message = format!(
                "Only the controller sets {name}, and removes it when the broker returns. To move \
                 a broker's replicas now, drain the broker."
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }
        if name == OUT_OF_SPACE_CONFIG {
            let message = format!(
                "Only the controller sets {name}, and removes it when the broker has room."
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }
        if name == GENERATIONS_CONFIG {
            let message = format!(
                "Only the controller sets {name}, by which a node notices a restored disk."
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

fn check_config_resource(target: &ConfigResource, is_duplicate: bool) -> Result<(), ApiError> {
    let kind = target.kind;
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

    if is_duplicate {
        let message = "Duplicate resource.";
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    Ok(())
}

/// The changes of a resource. The last change of a key counts.
fn parse_config_changes(resource: &AlterConfigsResource) -> Result<ConfigChanges, ApiError> {
    let changes = resource.configs.iter().map(|entry| {
        let change = ConfigChange::from_operation(entry)?;
        Ok((entry.name.clone(), change))
    });
    changes.collect()
}
