//! Creates and deletes topics.

use std::collections::BTreeMap;

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::deleted_topic_record;
use quorate_metadata::{ConfigResource, MetadataImage, check_topic_name};
use quorate_placement::PlacementSpec;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_types::__private::shorten_name;
use quorate_types::{ErrorCode, LeaderEpoch, METADATA_TOPIC, NodeId, TopicId};

use super::ReplicationControlManager;
use super::change_builder::node_ids_from_wire;
use super::replica_assignment::{
    InitialReplicaStates, PlacementCache, check_directory_names, check_partition_count,
};
use crate::configuration::stores::{check_store_values, confirm_store_value};
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::{ApiError, ItemError};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::placement_rules::check_rules_of_new_partitions;
use crate::records::{
    NewPartition, config_record, partition_record, remove_topic_record, topic_record,
    version_0_record,
};
use crate::shards::{check_single_owner_topic, take_single_owner_config};
use quorate_metadata::__private::store_settings::are_stores;

/// Removing this many partitions takes about as long as a record.
const REMOVED_PARTITIONS_PER_BUDGET_UNIT: usize = 8;

/// A new topic whose replicas are chosen, but which is not written yet.
#[derive(Debug)]
pub(crate) struct TopicPlan {
    name: String,
    configs: BTreeMap<String, String>,
    partitions: Vec<NewPartition>,
    is_single_owner: bool,
}

impl TopicPlan {
    /// The number of partitions.
    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// The number of replicas of each partition.
    pub(crate) fn replication_factor(&self) -> usize {
        if self.is_single_owner {
            return 1;
        }
        self.partitions.first().map_or(0, |partition| partition.replicas.len())
    }

    /// The replicas of each partition, beginning with the preferred leader. A shard has its first
    /// owner, or none.
    pub(crate) fn replicas(&self) -> Vec<Vec<NodeId>> {
        self.partitions.iter().map(|partition| node_ids_from_wire(&partition.replicas)).collect()
    }

    /// The replicas of the first few partitions, for a log line.
    fn describe_replicas(&self) -> String {
        let listed: Vec<_> =
            self.partitions.iter().take(4).map(|partition| &partition.replicas).collect();
        match self.partitions.len() - listed.len() {
            0 => format!("{listed:?}"),
            more => format!("{listed:?}, with {more} more partitions"),
        }
    }
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Creates a topic with its configuration and its partitions, and returns its id.
    ///
    /// The [controller's placer](ControllerContext::placer) chooses the replicas, unless `topic`
    /// lists them. The caller validates the configuration. With
    /// [`SINGLE_OWNER_CONFIG`](quorate_metadata::shards::SINGLE_OWNER_CONFIG) the partitions are
    /// shards.
    ///
    /// # Errors
    /// If the name is taken or invalid, a configuration has no value, the numbers or the listed
    /// replicas are invalid or violate a rule of the placer, there are too few brokers, or the
    /// placer refuses or returns an invalid assignment.
    pub fn create_topic(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: &CreatableTopic,
    ) -> Result<TopicId, ItemError> {
        check_new_topic_name(proposal.image(), &topic.name)?;
        let plan = self.plan_topic(proposal, &mut PlacementCache::default(), topic)?;
        Ok(self.write_topic(proposal, plan)?)
    }

    /// Chooses the replicas of a new topic, and pushes no records. A controller can then apply its
    /// policies and quotas, before it calls [`write_topic`](Self::write_topic).
    ///
    /// This method does not look for similar names; [`check_new_topic_name`] does.
    pub(crate) fn plan_topic(
        &self,
        proposal: &mut Proposal<'_, C>,
        cache: &mut PlacementCache,
        topic: &CreatableTopic,
    ) -> Result<TopicPlan, ApiError> {
        check_name_is_available(proposal.image(), &topic.name)?;
        let mut configs = new_topic_configs(topic)?;
        let is_single_owner = take_single_owner_config(&mut configs)?;

        let placer = self.controller.placer();
        let partitions = if is_single_owner {
            check_single_owner_topic(proposal.image(), topic)?;
            let spec = PlacementSpec { replication_factor: 1, ..self.placement_spec(topic, 1)? };
            self.shards().place_new_shards(proposal, &topic.name, &configs, spec)?
        } else if topic.assignments.is_empty() {
            let mut place = |proposal: &mut Proposal<'_, C>, factor| {
                let spec = self.placement_spec(topic, factor)?;
                self.place_partitions(proposal, cache, &topic.name, &configs, spec)
            };
            match topic.replication_factor {
                -1 => {
                    let min_isr = configs.get(MIN_INSYNC_REPLICAS);
                    let min_isr = min_isr.and_then(|text| text.trim().parse().ok());
                    self.place_with_default_factor(proposal, min_isr, place)?
                }
                factor => place(proposal, factor)?,
            }
        } else {
            let listed =
                manually_assigned_partitions(ActiveBrokers::from_proposal(proposal), topic)?;
            check_rules_of_new_partitions(
                self.controller,
                proposal,
                placer,
                (&topic.name, &configs),
                0,
                &listed,
            )?;
            listed
        };
        check_directory_names(&topic.name, partitions.len())?;

        let first_replicas = partitions.iter().take(1).flat_map(|first| &first.replicas);
        if are_stores(proposal.image(), first_replicas.copied().map(NodeId)) {
            let values = configs.iter().map(|(name, value)| (&name[..], &value[..]));
            check_store_values(&ConfigResource::topic(topic.name.as_str()), values)?;
        }
        Ok(TopicPlan { name: topic.name.clone(), configs, partitions, is_single_owner })
    }

    /// Writes the topic, its configuration and its partitions, and returns its id.
    ///
    /// Call this method in the step that made the plan, before other changes of brokers: the plan
    /// has chosen leaders among the brokers that were active then.
    pub(crate) fn write_topic(
        &self,
        proposal: &mut Proposal<'_, C>,
        plan: TopicPlan,
    ) -> Result<TopicId, EarlyReturn> {
        tracing::debug!(
            target: "quorate.requests",
            step = "placed",
            topic = plan.name,
            base = proposal.next_offset().0,
            "topic {} on {}",
            plan.name,
            plan.describe_replicas()
        );

        let id = TopicId(proposal.rng().uuid());
        proposal.push_metadata(topic_record(&plan.name, id, plan.is_single_owner))?;

        let resource = ConfigResource::topic(plan.name.as_str());
        for (key, value) in &plan.configs {
            proposal.push_metadata(config_record(&resource, key, Some(value)))?;
        }

        // There is nothing to clear yet, but Kafka's controller writes this record too.
        if plan.configs.contains_key(MIN_INSYNC_REPLICAS) {
            self.clear_elr(proposal, Some(&plan.name))?;
        }

        let version = proposal.image().features().metadata_version();
        for (index, partition) in (0..).zip(&plan.partitions) {
            let record = partition_record(partition, id, index, LeaderEpoch(0), version);
            proposal.push_metadata(record)?;
        }
        for key in plan.configs.keys() {
            confirm_store_value(proposal, &resource, key)?;
        }
        Ok(id)
    }

    /// Deletes a topic. One record removes it with its partitions and its configuration.
    ///
    /// A single-owner topic is only marked as deleted. It is removed when the owners have deleted
    /// its shards. A further call abandons the shards that are quarantined or have failed five
    /// times, and leaves their data behind. With more than 10,000 failing shards, that may need
    /// several calls.
    ///
    /// # Errors
    /// If the topic does not exist.
    pub fn delete_topic(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: TopicId,
    ) -> Result<(), ItemError> {
        let Some(topic) = proposal.image().topics().by_id(id) else {
            return Err(ApiError::with_default_message(ErrorCode::UnknownTopicId).into());
        };

        // One small request can remove thousands of partitions, and a round has many requests.
        let is_single_owner = topic.is_single_owner();
        proposal.spend_budget(topic.partition_count() / REMOVED_PARTITIONS_PER_BUDGET_UNIT);

        if !is_single_owner {
            proposal.push_metadata(remove_topic_record(id))?;
        } else if !proposal.image().is_being_deleted(id) {
            proposal.push_metadata(version_0_record(deleted_topic_record(id)))?;
        } else {
            self.shards().abandon_failing_shards(proposal, id)?;
        }
        Ok(())
    }

    /// The numbers of partitions and replicas that a topic requests, with the defaults for −1.
    fn placement_spec(
        &self,
        topic: &CreatableTopic,
        default_factor: i16,
    ) -> Result<PlacementSpec, ApiError> {
        let replication_factor = match topic.replication_factor {
            -1 => default_factor,
            factor if factor > 0 => factor,
            _ => {
                let message =
                    "Replication factor must be larger than 0, or -1 to use the default value.";
                return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
            }
        };

        let partitions = match topic.num_partitions {
            -1 => self.default_partitions,
            count => count,
        };
        if partitions <= 0 {
            let message = "Number of partitions was set to an invalid non-positive value.";
            return Err(ApiError::new(ErrorCode::InvalidPartitions, message));
        }
        check_partition_count(partitions)?;

        Ok(PlacementSpec { start_partition: 0, partitions, replication_factor })
    }
}

/// Checks that a new topic can have this name.
///
/// # Errors
/// If the name is taken or invalid, or differs from the name of an existing topic only in `.` and
/// `_`. The metrics of the two topics would have the same names.
pub(crate) fn check_new_topic_name(image: &MetadataImage, name: &str) -> Result<(), ApiError> {
    check_name_is_available(image, name)?;

    if let Some(other) = image.topics().find_name_collision(name) {
        let message = format!("Topic '{name}' collides with existing topic: {other}");
        return Err(ApiError::new(ErrorCode::InvalidTopicException, message));
    }
    Ok(())
}

fn check_name_is_available(image: &MetadataImage, name: &str) -> Result<(), ApiError> {
    // The first partition of such a topic would use the directory of a broker's metadata log.
    if name == METADATA_TOPIC {
        let message = format!("Creation of internal topic {METADATA_TOPIC} is prohibited.");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }

    if let Some(topic) = image.topics().by_name(name) {
        // Clients interpret TOPIC_ALREADY_EXISTS as the success of an earlier attempt, and this
        // topic is about to vanish.
        if image.is_being_deleted(topic.id()) {
            let message =
                format!("Topic '{name}' is being deleted; retry when its workers have done that.");
            return Err(ApiError::new(ErrorCode::ReassignmentInProgress, message));
        }
        let message = format!("Topic '{name}' already exists.");
        return Err(ApiError::new(ErrorCode::TopicAlreadyExists, message));
    }

    check_topic_name(name)
        .map_err(|error| ApiError::new(ErrorCode::InvalidTopicException, error.to_string()))
}

/// Collects the configuration of a topic in a CreateTopics request, for example to validate it
/// before the topic is created. If a key is repeated, its last value is used.
///
/// # Errors
/// If a key has no value.
pub(crate) fn new_topic_configs(
    topic: &CreatableTopic,
) -> Result<BTreeMap<String, String>, ApiError> {
    let mut configs = BTreeMap::new();
    for entry in &topic.configs {
        let Some(value) = &entry.value else {
            let name = shorten_name(&entry.name);
            let message = format!("Null value not supported for topic configs: {name}");
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        };
        configs.insert(entry.name.clone(), value.clone());
    }
    Ok(configs)
}

fn manually_assigned_partitions(
    active: ActiveBrokers<'_>,
    topic: &CreatableTopic,
) -> Result<Vec<NewPartition>, ApiError> {
    let reject_number = |what: &str| {
        let message =
            format!("A manual partition assignment was specified, but {what} was not set to -1.");
        Err(ApiError::new(ErrorCode::InvalidRequest, message))
    };
    if topic.replication_factor != -1 {
        return reject_number("replication factor");
    }
    if topic.num_partitions != -1 {
        return reject_number("numPartitions");
    }

    // The first partition sets the replication factor for the others.
    let reject = |message: String| Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    let mut partitions = BTreeMap::new();
    let mut states = InitialReplicaStates::new(active);
    let mut factor = None;
    for assignment in &topic.assignments {
        let index = assignment.partition_index;
        if partitions.contains_key(&index) {
            return reject(format!(
                "Found multiple manual partition assignments for partition {index}"
            ));
        }

        let partition =
            states.manually_assigned_partition(index, &assignment.broker_ids, factor)?;
        factor = Some(partition.replicas.len());
        partitions.insert(index, partition);
    }

    if partitions.keys().zip(0..).any(|(index, expected)| *index != expected) {
        return reject("partitions should be a consecutive 0-based integer sequence".to_string());
    }
    Ok(partitions.into_values().collect())
}
