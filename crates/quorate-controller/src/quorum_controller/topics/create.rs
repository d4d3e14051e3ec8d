//! CreateTopics.
//!
//! Duplicate names, and topics that the client may not create, are rejected. If the other topics
//! have too many partitions, the whole request fails. Otherwise each topic is checked
//! independently, and its first error counts:
//!
//! 1. The name is new and valid, and does not collide with another name.
//! 2. The configuration is valid.
//! 3. The listed replicas are valid, or the placer finds replicas.
//! 4. The policy accepts the topic.
//! 5. The client's quota allows that many partitions now.
//!
//! A valid topic is written at once: its topic record, its configuration, its partitions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::ConfigKey;
use quorate_engine::EarlyReturn;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_metadata::{AclOperation, ConfigKind, ConfigResource, MetadataImage};
use quorate_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse,
};
use quorate_types::{ErrorCode, METADATA_TOPIC};

use super::{UniqueAndDuplicates, placement_budget};
use crate::client_quotas::ControllerMutationQuota;
use crate::configuration::stores::StoreDefault;
use crate::configuration::{
    CONFIG_BYTES_PER_BUDGET_UNIT, ConfigSource, check_configs, check_key_count,
};
use crate::error::policy_error;
use crate::features::check_tables_enabled;
use crate::quorum_controller::Proposal;
use crate::quorum_controller::steps::RequestSteps;
use crate::replication::{
    MAX_NEW_PARTITIONS, PlacementCache, TopicPlan, check_new_topic_name, new_topic_configs,
};
use crate::{ApiError, ControllerCommand, ItemError, NewTopic, NewTopicReplicas, QuorumController};
use quorate_metadata::__private::store_settings::reaches_only_stores;

/// What one pass over the topics of a request keeps.
struct PassState {
    quota: ControllerMutationQuota,
    /// The topics that this pass has created.
    created: BTreeSet<String>,
}

impl PassState {
    fn new(quota: ControllerMutationQuota) -> PassState {
        PassState { quota, created: BTreeSet::new() }
    }
}

/// Handles CreateTopics, in [steps](RequestSteps).
pub(crate) fn create_topics(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    request: &CreateTopicsRequest,
    command: &ControllerCommand,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<CreateTopicsResponse, EarlyReturn> {
    if request.validate_only {
        proposal.set_dry_run();
    }

    let resumed = RequestSteps::resume(proposal).map(Ok);
    let steps = match resumed
        .unwrap_or_else(|| check_request(controller, proposal, request, command, authorizer))
    {
        Ok(steps) => steps,
        Err(error) => return Ok(create_topics_error_response(request, &error)),
    };

    let mut cache = PlacementCache::default();
    let handle = |proposal: &mut Proposal<'_>, pass: &mut PassState, at: usize| {
        let topic = &request.topics[at];
        let created = create_topic(controller, proposal, &mut cache, pass, topic);
        proposal.spend_budget(placement_budget(proposal) + validation_budget(topic));

        Ok(match ItemError::separate(created)? {
            Ok(created) if authorizer.allows_topic(AclOperation::DESCRIBE_CONFIGS, &topic.name) => {
                created
            }
            Ok(created) => hide_topic_configs(created),
            Err(error) => failed_topic(&topic.name, &error),
        })
    };
    let done = steps.run(proposal, handle, |_, _| Ok(()))?;

    // The configurations are hundreds of times as large as their request. They are added last, so
    // that the paused requests do not hold them.
    let mut topics = done.final_pass.results;
    let defaults = describe_defaults(controller, proposal.state());
    for (result, at) in topics.iter_mut().zip(done.wanted) {
        if result.error_code.is_none() && result.topic_config_error_code.is_none() {
            let topic = &request.topics[at];
            let is_store =
                reaches_only_stores(proposal.state(), &ConfigResource::topic(&*topic.name));
            result.configs = Some(describe_new_topic(&defaults, topic, is_store));
        }
    }

    topics.extend(done.rejected);
    Ok(CreateTopicsResponse {
        throttle_time_ms: done.final_pass.state.quota.throttle_time_ms(),
        topics,
        ..Default::default()
    })
}

/// Judges the request as a whole, before anything is written.
fn check_request(
    controller: &QuorumController,
    proposal: &Proposal<'_>,
    request: &CreateTopicsRequest,
    command: &ControllerCommand,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<RequestSteps<CreatableTopicResult, PassState>, ApiError> {
    let UniqueAndDuplicates { unique: names, duplicates } =
        request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let can_create_all = authorizer.allows_cluster(AclOperation::CREATE);

    let mut positions = Vec::new();
    let mut unauthorized = BTreeSet::new();
    let mut partitions = 0;
    for (position, topic) in request.topics.iter().enumerate() {
        let name = topic.name.as_str();
        if name == METADATA_TOPIC || duplicates.contains(name) {
            continue;
        }
        if !can_create_all && !authorizer.allows_topic(AclOperation::CREATE, name) {
            unauthorized.insert(name);
            continue;
        }

        // All this happens in one round, so the rest of a huge request is not looked at.
        partitions += count_partitions(controller, topic);
        if partitions > i64::from(MAX_NEW_PARTITIONS) {
            let message = "Excessively large number of partitions per request.";
            return Err(ApiError::new(ErrorCode::PolicyViolation, message));
        }
        positions.push(position);
    }

    // A topic with a configuration may also have a record that clears its ELRs, and two that
    // confirm a store's values.
    let wanted = positions.iter().map(|position| &request.topics[*position]);
    let other_records =
        wanted.map(|topic| 1 + topic.configs.len() + 3 * usize::from(!topic.configs.is_empty()));
    let max_records = usize::try_from(partitions).unwrap_or(0) + other_records.sum::<usize>();

    let duplicate = ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
    let mut rejected: Vec<_> =
        duplicates.into_iter().map(|name| failed_topic(name, &duplicate)).collect();
    if names.contains(METADATA_TOPIC) {
        let message = format!("Creation of internal topic {METADATA_TOPIC} is prohibited.");
        let error = ApiError::new(ErrorCode::InvalidRequest, message);
        rejected.push(failed_topic(METADATA_TOPIC, &error));
    }
    let error = ApiError::new(ErrorCode::TopicAuthorizationFailed, "Authorization failed.");
    rejected.extend(unauthorized.into_iter().map(|name| failed_topic(name, &error)));

    let state = PassState::new(ControllerMutationQuota::for_request(proposal, command, 6));
    let to_dry_run = |state: &PassState| PassState::new(state.quota.to_dry_run());
    Ok(RequestSteps::new(proposal, positions, rejected, max_records, state, to_dry_run))
}

/// The budget for validating the configuration of a new topic.
fn validation_budget(topic: &CreatableTopic) -> usize {
    let entries = topic.configs.iter();
    let bytes = entries.map(|entry| entry.name.len() + entry.value.as_ref().map_or(0, String::len));
    bytes.sum::<usize>() / CONFIG_BYTES_PER_BUDGET_UNIT
}

/// The response to a request that fails as a whole.
pub(crate) fn create_topics_error_response(
    request: &CreateTopicsRequest,
    error: &ApiError,
) -> CreateTopicsResponse {
    let topics = request.topics.iter().map(|topic| failed_topic(&topic.name, error)).collect();
    CreateTopicsResponse { topics, ..Default::default() }
}

/// The result for a client that may not see the configuration of the topic it created.
fn hide_topic_configs(created: CreatableTopicResult) -> CreatableTopicResult {
    CreatableTopicResult {
        name: created.name,
        topic_id: created.topic_id,
        topic_config_error_code: ErrorCode::TopicAuthorizationFailed,
        ..Default::default()
    }
}

fn count_partitions(controller: &QuorumController, topic: &CreatableTopic) -> i64 {
    match topic.num_partitions {
        _ if !topic.assignments.is_empty() => topic.assignments.len() as i64,
        -1 => i64::from(controller.config().num_partitions),
        number => i64::from(number.max(0)),
    }
}

fn create_topic(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    cache: &mut PlacementCache,
    pass: &mut PassState,
    topic: &CreatableTopic,
) -> Result<CreatableTopicResult, ItemError> {
    // As in Kafka, the topics of one request do not collide with each other. `plan_topic` still
    // checks that the name is valid and free.
    let similar = proposal.state().topics().find_name_collision(&topic.name);
    if !similar.is_some_and(|name| pass.created.contains(&**name)) {
        check_new_topic_name(proposal.state(), &topic.name)?;
    }

    let plan = plan_topic(controller, proposal, cache, topic)?;
    let partitions = plan.partition_count();
    let factor = plan.replication_factor();

    // The quota comes last, so that a topic that is rejected costs no tokens.
    pass.quota.take_quota_tokens(proposal, partitions)?;

    let id = controller.replication().write_topic(proposal, plan)?;
    pass.created.insert(topic.name.clone());
    Ok(CreatableTopicResult {
        name: topic.name.clone(),
        topic_id: id.0,
        num_partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(factor).unwrap_or(i16::MAX),
        ..Default::default()
    })
}

/// Validates the configuration of a new topic, chooses its replicas, and applies the policy.
pub(crate) fn plan_topic(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    cache: &mut PlacementCache,
    topic: &CreatableTopic,
) -> Result<TopicPlan, ApiError> {
    check_key_count(ConfigKind::TOPIC, topic.configs.len())?;
    let config = new_topic_configs(topic)?;
    if config.contains_key(SINGLE_OWNER_CONFIG) {
        check_shards_enabled(controller, proposal)?;
    }

    let stored = config.iter().filter(|(name, _)| *name != SINGLE_OWNER_CONFIG);
    let changes: Vec<_> = stored.map(|(name, value)| (&name[..], Some(&value[..]))).collect();
    let resource = ConfigResource::topic(topic.name.as_str());
    check_configs(controller, proposal.state(), &resource, &changes)?;

    let plan = controller.replication().plan_topic(proposal, cache, topic)?;
    check_new_topic(controller, topic, &config, &plan)?;
    Ok(plan)
}

fn check_shards_enabled(
    controller: &QuorumController,
    proposal: &Proposal<'_>,
) -> Result<(), ApiError> {
    if !controller.config().supports_tables() {
        let message =
            format!("{SINGLE_OWNER_CONFIG} needs quorate.shards.enable=true on all controllers.");
        return Err(ApiError::new(ErrorCode::InvalidConfig, message));
    }
    Ok(check_tables_enabled(controller, proposal)?)
}

/// Applies the operator's policy to a valid topic whose replicas are chosen.
fn check_new_topic(
    controller: &QuorumController,
    topic: &CreatableTopic,
    configs: &BTreeMap<String, String>,
    plan: &TopicPlan,
) -> Result<(), ApiError> {
    let Some(policy) = &controller.config().plugins.create_topic_policy else {
        return Ok(());
    };

    let replicas = if topic.assignments.is_empty() {
        NewTopicReplicas::Automatic {
            partitions: plan.partition_count(),
            replication_factor: plan.replication_factor(),
        }
    } else {
        NewTopicReplicas::Manual(plan.replicas())
    };
    let check = || policy.check(&NewTopic { name: &topic.name, replicas, configs });
    controller.timer.time_plugin("create_topic_policy", check).map_err(policy_error)
}

/// Each key with the entry that a response has for a topic that does not set the key.
fn describe_defaults<'a>(
    controller: &'a QuorumController,
    image: &MetadataImage,
) -> Vec<(&'a ConfigKey, CreatableTopicConfigs)> {
    let resolver = controller.topic_config_resolver(image);
    let describe = |key: &ConfigKey| {
        let layer = resolver.effective_config_with_own_value(key, None);
        CreatableTopicConfigs {
            name: key.name.to_string(),
            value: layer.value,
            read_only: false,
            config_source: layer.source.to_wire(),
            is_sensitive: false,
            ..Default::default()
        }
    };

    let keys = controller.config().plugins.topic_config_keys();
    keys.iter().map(|key| (key, describe(key))).collect()
}

/// The configurations that the response lists for a valid topic.
fn describe_new_topic(
    defaults: &[(&ConfigKey, CreatableTopicConfigs)],
    topic: &CreatableTopic,
    is_store: bool,
) -> Vec<CreatableTopicConfigs> {
    let own: BTreeMap<&str, &Option<String>> =
        topic.configs.iter().map(|entry| (entry.name.as_str(), &entry.value)).collect();

    let described = defaults.iter().filter_map(|(key, default)| match own.get(key.name) {
        Some(&value) => Some(CreatableTopicConfigs {
            value: value.clone(),
            config_source: ConfigSource::Topic.to_wire(),
            ..default.clone()
        }),
        None if key.is_internal => None,
        None if !is_store => Some(default.clone()),
        None => match StoreDefault::of(key.name, default.value.as_deref()) {
            StoreDefault::Inherited => Some(default.clone()),
            StoreDefault::Own(value) => Some(CreatableTopicConfigs {
                value: Some(value.to_owned()),
                config_source: ConfigSource::Default.to_wire(),
                ..default.clone()
            }),
            StoreDefault::Hidden => None,
        },
    });
    described.collect()
}

fn failed_topic(name: &str, error: &ApiError) -> CreatableTopicResult {
    CreatableTopicResult {
        name: name.to_string(),
        error_code: error.code,
        error_message: error.message.clone(),
        ..Default::default()
    }
}
