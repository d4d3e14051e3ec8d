//! CreateTopics.
//!
//! Duplicate names, and topics that the client may not create, are rejected. If the other topics
//! have too many partitions, the whole request fails. Otherwise each topic is checked
//! independently, and its first error counts:
//!
//! 1. The name is new and valid, and does not collide with another name.
//! 2. The configuration is valid.
//! 3. The listed replicas are valid, or the placer finds some.
//! 4. The policy accepts the topic.
//! 5. The client's quota allows as many partitions now.
//!
//! A valid topic is written at once: its topic record, its configuration, its partitions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::{ConfigKey, MIN_INSYNC_REPLICAS, Scope, config_keys};
use quorate_engine::EarlyReturn;
use quorate_metadata::{AclOperation, ConfigResource, check_topic_name};
use quorate_placement::PlacementSpec;
use quorate_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse,
};
use quorate_types::{ErrorCode, TopicId};

use super::UniqueAndDuplicates;
use super::replica_assignment::{InitialReplicaStates, place_partitions};
use crate::authorizer::ClientAuthorizer;
use crate::command::RequestContext;
use crate::configs::{self, ConfigChange};
use crate::controller::{KafkaController, Proposal};
use crate::error::{ApiError, ItemError};
use crate::partitions::node_ids_from_wire;
use crate::policy::{NewTopic, NewTopicReplicas, policy_error};
use crate::record_builders::{
    NewPartition, clear_elr_record, config_record, partition_record, topic_record,
};
use crate::security::ControllerMutationQuota;

/// The topic of the metadata log, which clients cannot create.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The most partitions that one request may create.
const MAX_CREATED_PARTITIONS: i64 = 10_000;

/// Handles CreateTopics.
pub(crate) fn create_topics(
    controller: &KafkaController,
    proposal: &mut Proposal<'_>,
    request: &CreateTopicsRequest,
    context: &RequestContext,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<CreateTopicsResponse, EarlyReturn> {
    if request.validate_only {
        proposal.set_dry_run();
    }
    let UniqueAndDuplicates { unique: names, duplicates } =
        request.topics.iter().map(|it| it.name.as_str()).collect();
    let unauthorized = unauthorized_topics(&names, authorizer);
    let wanted = |topic: &&CreatableTopic| {
        let name = topic.name.as_str();
        names.contains(name) && name != METADATA_TOPIC && !unauthorized.contains(name)
    };
    let wanted: Vec<&CreatableTopic> = request.topics.iter().filter(wanted).collect();
    if count_partitions(controller, &wanted) > MAX_CREATED_PARTITIONS {
        let message = "Excessively large number of partitions per request.";
        let error = ApiError::new(ErrorCode::PolicyViolation, message);
        return Ok(create_topics_error_response(request, &error));
    }
    let mut quota = ControllerMutationQuota::for_request(proposal, context, 6);
    let mut errors = find_name_errors(proposal, &wanted);
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in wanted {
        let result = match errors.remove(topic.name.as_str()) {
            Some(error) => Err(ItemError::Api(error)),
            None => create_topic(controller, proposal, topic, &mut quota),
        };
        topics.push(match result {
            Ok(created) if authorizer.allows_topic(AclOperation::DESCRIBE_CONFIGS, &topic.name) => {
                created
            }
            Ok(created) => hide_topic_configs(created),
            Err(ItemError::Api(error)) => failed_topic(&topic.name, &error),
            Err(ItemError::Aborted(halt)) => return Err(halt),
        });
    }
    let duplicate = ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.");
    topics.extend(duplicates.into_iter().map(|name| failed_topic(name, &duplicate)));
    if names.contains(METADATA_TOPIC) {
        let error = ApiError::new(
            ErrorCode::InvalidRequest,
            "Creation of internal topic __cluster_metadata is prohibited.",
        );
        topics.push(failed_topic(METADATA_TOPIC, &error));
    }
    let error = ApiError::new(ErrorCode::TopicAuthorizationFailed, "Authorization failed.");
    topics.extend(unauthorized.into_iter().map(|name| failed_topic(name, &error)));
    Ok(CreateTopicsResponse {
        throttle_time_ms: quota.throttle_time_ms(),
        topics,
        ..Default::default()
    })
}

/// The response to a request that fails as a whole.
pub(crate) fn create_topics_error_response(
    request: &CreateTopicsRequest,
    error: &ApiError,
) -> CreateTopicsResponse {
    let topics = request.topics.iter().map(|topic| failed_topic(&topic.name, error)).collect();
    CreateTopicsResponse { topics, ..Default::default() }
}

/// The topics that the client may not create.
fn unauthorized_topics<'a>(
    names: &BTreeSet<&'a str>,
    authorizer: &ClientAuthorizer<'_>,
) -> BTreeSet<&'a str> {
    if authorizer.allows_cluster(AclOperation::CREATE) {
        return BTreeSet::new();
    }
    let may_create = |name: &str| authorizer.allows_topic(AclOperation::CREATE, name);
    let names = names.iter().copied();
    names.filter(|name| *name != METADATA_TOPIC && !may_create(name)).collect()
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

fn count_partitions(controller: &KafkaController, topics: &[&CreatableTopic]) -> i64 {
    let of = |topic: &&CreatableTopic| match topic.num_partitions {
        _ if !topic.assignments.is_empty() => topic.assignments.len() as i64,
        -1 => i64::from(controller.config().num_partitions),
        number => i64::from(number.max(0)),
    };
    topics.iter().map(of).sum()
}

/// Checks the names against the topics that existed before the request.
fn find_name_errors(
    proposal: &Proposal<'_>,
    topics: &[&CreatableTopic],
) -> BTreeMap<String, ApiError> {
    let existing = proposal.state().topics();
    let mut errors = BTreeMap::new();
    for topic in topics {
        let name = topic.name.as_str();
        let error = if existing.by_name(name).is_some() {
            let message = format!("Topic '{name}' already exists.");
            Some(ApiError::new(ErrorCode::TopicAlreadyExists, message))
        } else if let Err(error) = check_topic_name(name) {
            Some(ApiError::new(ErrorCode::InvalidTopicException, error.to_string()))
        } else {
            existing.find_name_collision(name).map(|other| {
                let message = format!("Topic '{name}' collides with existing topic: {other}");
                ApiError::new(ErrorCode::InvalidTopicException, message)
            })
        };
        errors.extend(error.map(|error| (name.to_string(), error)));
    }
    errors
}

fn create_topic(
    controller: &KafkaController,
    proposal: &mut Proposal<'_>,
    topic: &CreatableTopic,
    quota: &mut ControllerMutationQuota,
) -> Result<CreatableTopicResult, ItemError> {
    let config = validate_topic_config(controller, proposal, topic)?;
    let partitions = assign_new_partitions(controller, proposal, topic, &config)?;
    check_create_topic_policy(controller, topic, &config, &partitions)?;
    quota.take_quota_tokens(proposal, partitions.len())?;
    let id = TopicId(proposal.rng().uuid());
    write_topic_records(proposal, topic, id, &config, &partitions)?;
    let factor = partitions.first().map_or(0, |partition| partition.replicas.len());
    Ok(CreatableTopicResult {
        name: topic.name.clone(),
        topic_id: id.0,
        num_partitions: i32::try_from(partitions.len()).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(factor).unwrap_or(i16::MAX),
        configs: Some(effective_topic_configs(controller, proposal, &config)),
        ..Default::default()
    })
}

/// The topic's configuration by name, if it is valid.
fn validate_topic_config(
    controller: &KafkaController,
    proposal: &Proposal<'_>,
    topic: &CreatableTopic,
) -> Result<BTreeMap<String, String>, ApiError> {
    let mut config = BTreeMap::new();
    for entry in &topic.configs {
        let Some(value) = &entry.value else {
            let message = format!("Null value not supported for topic configs: {}", entry.name);
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        };
        config.insert(entry.name.clone(), value.clone());
    }
    let set = |(name, value): (&String, &String)| (name.clone(), ConfigChange::Set(value.clone()));
    let resource = ConfigResource::topic(topic.name.as_str());
    let changes = config.iter().map(set).collect();
    configs::check_config_changes(
        controller,
        proposal.state(),
        &resource,
        &changes,
        configs::ResourceExistence::BeingCreated,
    )?;
    Ok(config)
}

fn assign_new_partitions(
    controller: &KafkaController,
    proposal: &mut Proposal<'_>,
    topic: &CreatableTopic,
    config: &BTreeMap<String, String>,
) -> Result<Vec<NewPartition>, ApiError> {
    if !topic.assignments.is_empty() {
        return manually_assigned_partitions(proposal, topic);
    }
    let reject = |code, message: &str| Err(ApiError::new(code, message));
    let factor = match topic.replication_factor {
        -1 => controller.config().default_replication_factor,
        factor if factor > 0 => factor,
        _ => {
            let message =
                "Replication factor must be larger than 0, or -1 to use the default value.";
            return reject(ErrorCode::InvalidReplicationFactor, message);
        }
    };
    let count = match topic.num_partitions {
        -1 => controller.config().num_partitions,
        count if count > 0 => count,
        _ => {
            let message = "Number of partitions was set to an invalid non-positive value.";
            return reject(ErrorCode::InvalidPartitions, message);
        }
    };
    let spec = PlacementSpec { start_partition: 0, partitions: count, replication_factor: factor };
    place_partitions(controller, proposal, &topic.name, config, spec)
}

fn manually_assigned_partitions(
    proposal: &Proposal<'_>,
    topic: &CreatableTopic,
) -> Result<Vec<NewPartition>, ApiError> {
    let set = [
        ("replication factor", topic.replication_factor != -1),
        ("numPartitions", topic.num_partitions != -1),
    ];
    if let Some((what, _)) = set.iter().find(|(_, set)| *set) {
        let message =
            format!("A manual partition assignment was specified, but {what} was not set to -1.");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    let mut partitions = BTreeMap::new();
    let mut replica_states = InitialReplicaStates::new(proposal);
    let mut factor = None;
    for assignment in &topic.assignments {
        let index = assignment.partition_index;
        if partitions.contains_key(&index) {
            return reject(format!(
                "Found multiple manual partition assignments for partition {index}"
            ));
        }
        let partition =
            replica_states.manually_assigned_partition(index, &assignment.broker_ids, factor)?;
        factor = Some(partition.replicas.len());
        partitions.insert(index, partition);
    }
    if partitions.keys().zip(0..).any(|(index, expected)| *index != expected) {
        return reject("partitions should be a consecutive 0-based integer sequence".to_string());
    }
    Ok(partitions.into_values().collect())
}

fn check_create_topic_policy(
    controller: &KafkaController,
    topic: &CreatableTopic,
    config: &BTreeMap<String, String>,
    partitions: &[NewPartition],
) -> Result<(), ApiError> {
    let Some(policy) = &controller.config().plugins.create_topic_policy else {
        return Ok(());
    };
    let factor = partitions.first().map_or(0, |partition| partition.replicas.len());
    let replicas = if topic.assignments.is_empty() {
        NewTopicReplicas::Automatic { partitions: partitions.len(), replication_factor: factor }
    } else {
        let of = |partition: &NewPartition| node_ids_from_wire(&partition.replicas);
        NewTopicReplicas::Manual(partitions.iter().map(of).collect())
    };
    let checked = policy.check(&NewTopic { name: &topic.name, replicas, configs: config });
    checked.map_err(policy_error)
}

fn write_topic_records(
    proposal: &mut Proposal<'_>,
    topic: &CreatableTopic,
    id: TopicId,
    config: &BTreeMap<String, String>,
    partitions: &[NewPartition],
) -> Result<(), EarlyReturn> {
    proposal.push(topic_record(&topic.name, id))?;
    let resource = ConfigResource::topic(topic.name.as_str());
    for (name, value) in config {
        proposal.push(config_record(&resource, name, Some(value)))?;
    }
    if proposal.state().features().is_elr_enabled() && config.contains_key(MIN_INSYNC_REPLICAS) {
        proposal.push(clear_elr_record(Some(&topic.name)))?;
    }
    let version = proposal.state().features().metadata_version();
    for (index, partition) in (0..).zip(partitions) {
        proposal.push(partition_record(partition, id, index, version))?;
    }
    Ok(())
}

fn effective_topic_configs(
    controller: &KafkaController,
    proposal: &Proposal<'_>,
    config: &BTreeMap<String, String>,
) -> Vec<CreatableTopicConfigs> {
    let resolver = controller.topic_config_resolver(proposal.state());
    let shown = |key: &&'static ConfigKey| !key.is_internal || config.contains_key(key.name);
    config_keys(Scope::Topic)
        .iter()
        .filter(shown)
        .map(|key| {
            let own = config.get(key.name).map(String::as_str);
            let layer = resolver.effective_config_with_own_value(key, own);
            CreatableTopicConfigs {
                name: key.name.to_string(),
                value: layer.value,
                read_only: false,
                config_source: layer.source.to_wire(),
                is_sensitive: false,
                ..Default::default()
            }
        })
        .collect()
}

fn failed_topic(name: &str, error: &ApiError) -> CreatableTopicResult {
    CreatableTopicResult {
        name: name.to_string(),
        error_code: error.code,
        error_message: error.message.clone(),
        ..Default::default()
    }
}
