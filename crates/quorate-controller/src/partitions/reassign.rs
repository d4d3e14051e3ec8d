//! AlterPartitionReassignments and ListPartitionReassignments (KIP-455).
//!
//! During a reassignment, a partition has the target replicas and those that are being removed. It
//! completes when the added replicas are in the ISR, which may be at once. If it lowers the replication
//! factor, all targets must be in the ISR.

use std::collections::BTreeMap;

use quorate_engine::EarlyReturn;
use quorate_metadata::{MetadataImage, NodeList, Partition, PartitionId};
use quorate_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use quorate_protocol::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use quorate_types::{ErrorCode, NodeId, TopicId};

use super::change_builder::{
    PartitionChangeBuilder, PartitionChangeRules, node_ids_from_wire, node_ids_to_wire,
};
use super::election::Election;
use super::leader_and_isr::push_partition_change;
use crate::controller::{KafkaController, Proposal};
use crate::error::{ApiError, ItemError, error_code_and_message};
use crate::multi_step_requests::{handle_each_in_steps, results_of_earlier_steps};
use crate::topics::check_replica_assignment;

/// The most partitions that one request may change, as in Kafka.
const MAX_REASSIGNED_PARTITIONS: usize = 10_000;

/// The result for one partition.
#[derive(Clone)]
struct ReassignmentResult {
    response: ReassignablePartitionResponse,
    is_changed: bool,
}

/// Starts, changes or cancels reassignments, each partition independently, in steps.
pub(crate) fn alter_partition_reassignments(
    controller: &KafkaController,
    proposal: &mut Proposal<'_>,
    request: &AlterPartitionReassignmentsRequest,
) -> Result<AlterPartitionReassignmentsResponse, EarlyReturn> {
    let may_resize = request.allow_replication_factor_change;
    let topics = request.topics.iter();
    let targets = topics.flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let earlier = results_of_earlier_steps::<ReassignmentResult>(proposal);
    let mut changed = earlier.filter(|result| result.is_changed).count();
    let results = handle_each_in_steps(proposal, targets, |proposal, (topic, target)| {
        let records = proposal.records().len();
        let remaining = MAX_REASSIGNED_PARTITIONS - changed;
        let result =
            reassign_partition(controller, proposal, &topic.name, target, may_resize, remaining);
        let (error_code, error_message) = error_code_and_message(result)?;
        let is_changed = proposal.records().len() > records;
        changed += usize::from(is_changed);
        let response = ReassignablePartitionResponse {
            partition_index: target.partition_index,
            error_code,
            error_message,
            ..Default::default()
        };
        Ok(ReassignmentResult { response, is_changed })
    })?;
    let mut results = results.into_iter().map(|result| result.response);
    let responses = request.topics.iter().map(|topic| ReassignableTopicResponse {
        name: topic.name.clone(),
        partitions: results.by_ref().take(topic.partitions.len()).collect(),
        ..Default::default()
    });
    Ok(AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: may_resize,
        responses: responses.collect(),
        ..Default::default()
    })
}

fn reassign_partition(
    controller: &KafkaController,
    proposal: &mut Proposal<'_>,
    topic: &str,
    target: &ReassignablePartition,
    may_resize: bool,
    remaining: usize,
) -> Result<(), ItemError> {
    let image = proposal.state();
    let found = image.topics().by_name(topic);
    let found = found
        .ok_or_else(|| unknown_partition_error(format!("Unable to find a topic named {topic}.")))?;
    let id = PartitionId::new(found.id(), target.partition_index);
    let before = found.partition(id.index).ok_or_else(|| {
        unknown_partition_error(format!("Unable to find partition {topic}:{}.", id.index))
    })?;
    let rules = PartitionChangeRules::for_topic(controller, image, id.topic)
        .ok_or_else(|| unknown_partition_error(format!("Unable to find a topic named {topic}.")))?;
    let (change, rules) = match &target.replicas {
        None => (cancel_reassignment(id, &before, &rules)?, rules),
        Some(replicas) => {
            let target = node_ids_from_wire(replicas);
            let change = change_reassignment(image, id, &before, &target, may_resize)?;
            (change, rules.with_election(Election::Online))
        }
    };
    let record = change.build(proposal, &rules);
    if record.is_some() && remaining == 0 {
        let message = "Unable to perform excessively large batch operation.";
        return Err(ApiError::new(ErrorCode::PolicyViolation, message).into());
    }
    push_partition_change(proposal, record)?;
    Ok(())
}

fn unknown_partition_error(message: String) -> ApiError {
    ApiError::new(ErrorCode::UnknownTopicOrPartition, message)
}

/// Restores the previous replicas, and removes those that were being added.
fn cancel_reassignment<'a>(
    id: PartitionId,
    before: &'a Partition,
    rules: &PartitionChangeRules,
) -> Result<PartitionChangeBuilder<'a>, ApiError> {
    if !before.is_reassigning() {
        return Err(ErrorCode::NoReassignmentInProgress.into());
    }
    let stays = |node: &&NodeId| !before.adding.contains(node);
    let replicas: NodeList = before.replicas.iter().filter(stays).copied().collect();
    let mut isr: NodeList = before.isr.iter().filter(stays).copied().collect();
    if isr.is_empty() {
        let first = *replicas.first().ok_or_else(|| {
            let message = "all replicas are being added";
            ApiError::new(ErrorCode::InvalidReplicaAssignment, message)
        })?;
        if rules.election != Election::Unclean {
            let message = "no previous replica is in sync, and the topic does not allow an \
                           unclean election";
            return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
        }
        // With ELR on, the ISR may be empty, and the election chooses the leader.
        if !rules.elr_enabled {
            isr.push(first);
        }
    }
    Ok(PartitionChangeBuilder::new(id, before).target_isr(isr).target_assignment(
        replicas,
        NodeList::new(),
        NodeList::new(),
    ))
}

/// Moves the partition to `target`, also if another reassignment is in progress.
fn change_reassignment<'a>(
    image: &MetadataImage,
    id: PartitionId,
    before: &'a Partition,
    target: &[NodeId],
    may_resize: bool,
) -> Result<PartitionChangeBuilder<'a>, ApiError> {
    check_replica_assignment(image, target, &before.replicas, None)?;
    if !may_resize {
        let stays = before.replicas.iter().filter(|node| !before.removing.contains(node));
        let size = stays.count();
        if size != target.len() {
            let wanted = target.len();
            let message = format!("The replication factor is changed from {size} to {wanted}");
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
        }
    }
    let mut removing: NodeList =
        before.replicas.iter().filter(|node| !target.contains(node)).copied().collect();
    let joins = |node: &&NodeId| !before.has_replica(**node) || before.adding.contains(node);
    let mut adding: NodeList = target.iter().filter(joins).copied().collect();
    removing.sort_unstable();
    adding.sort_unstable();
    let replicas = target.iter().chain(&removing).copied().collect();
    Ok(PartitionChangeBuilder::new(id, before).target_assignment(replicas, removing, adding))
}

/// Handles ListPartitionReassignments, for the named partitions or for all. It only reads.
pub fn list_reassignments(
    image: &MetadataImage,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let topics = match &request.topics {
        None => {
            let mut ongoing: BTreeMap<TopicId, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
            for (id, partition) in image.topics().reassigning() {
                ongoing
                    .entry(id.topic)
                    .or_default()
                    .push(describe_reassignment(id.index, &partition));
            }
            ongoing
                .into_iter()
                .filter_map(|(id, partitions)| Some((image.topics().by_id(id)?, partitions)))
                .map(|(topic, partitions)| (topic.name().to_string(), partitions))
                .collect::<Vec<_>>()
        }
        Some(named) => named
            .iter()
            .filter_map(|named| {
                let topic = image.topics().by_name(&named.name)?;
                let ongoing = named.partition_indexes.iter().filter_map(|index| {
                    let partition = topic.partition(*index)?;
                    partition.is_reassigning().then(|| describe_reassignment(*index, &partition))
                });
                Some((named.name.clone(), ongoing.collect()))
            })
            .collect(),
    };
    let topics = topics
        .into_iter()
        .filter(|(_, partitions)| !partitions.is_empty())
        .map(|(name, partitions)| OngoingTopicReassignment {
            name,
            partitions,
            ..Default::default()
        })
        .collect();
    ListPartitionReassignmentsResponse { topics, ..Default::default() }
}

fn describe_reassignment(
    partition_index: i32,
    partition: &Partition,
) -> OngoingPartitionReassignment {
    OngoingPartitionReassignment {
        partition_index,
        replicas: node_ids_to_wire(&partition.replicas),
        adding_replicas: node_ids_to_wire(&partition.adding),
        removing_replicas: node_ids_to_wire(&partition.removing),
        ..Default::default()
    }
}
