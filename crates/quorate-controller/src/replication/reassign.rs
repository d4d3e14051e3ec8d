//! AlterPartitionReassignments and ListPartitionReassignments (KIP-455).
//!
//! During a reassignment, a partition has the target replicas and the replicas that are being
//! removed. The reassignment completes when the added replicas are in the ISR, which may be at
//! once. If it lowers the replication factor, all targets must be in the ISR. Neither its end
//! nor its cancellation reduces the replicas with all committed records below the minimum ISR.

use std::collections::BTreeMap;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, NodeList, Partition, PartitionId};
use quorate_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use quorate_protocol::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::__private::shorten_name;
use quorate_types::{ErrorCode, NodeId, TopicId};

use super::ReplicationControlManager;
use super::change_builder::{
    PartitionChangeBuilder, PartitionChangeRules, leaves_too_few, node_ids_from_wire,
    node_ids_to_wire,
};
use super::election::Election;
use super::leader_and_isr::PartitionChangeCache;
use super::multi_step_requests::{handle_each_in_steps, results_of_earlier_steps};
use super::replica_assignment::check_replica_assignment;
use super::unclean_recovery::has_repair_key;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::{ApiError, ItemError};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::placement_rules::check_rules_of_move;
use crate::partitions::push_partition_change;

/// The most partitions that one request may change, as in Kafka.
const MAX_REASSIGNED_PARTITIONS: usize = 10_000;

/// The result for one partition.
#[derive(Clone)]
struct ReassignmentResult {
    response: ReassignablePartitionResponse,
    is_changed: bool,
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Handles AlterPartitionReassignments: starts, changes or cancels reassignments, each
    /// partition independently, in steps.
    pub fn handle_alter_partition_reassignments(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &AlterPartitionReassignmentsRequest,
    ) -> Result<AlterPartitionReassignmentsResponse, EarlyReturn> {
        let may_resize = request.allow_replication_factor_change;

        // The limit is for the whole request, so the changes of earlier steps count.
        let earlier = results_of_earlier_steps::<C, ReassignmentResult>(proposal);
        let mut changed = earlier.filter(|result| result.is_changed).count();

        let targets = request
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(move |target| (topic, target)));
        let results = handle_each_in_steps(proposal, targets, |proposal, (topic, target)| {
            let mut is_changed = false;
            let error = match self.reassignment_record(proposal, &topic.name, target, may_resize) {
                Ok(Some(_)) if changed == MAX_REASSIGNED_PARTITIONS => {
                    let message = "Unable to perform excessively large batch operation.";
                    ApiError::new(ErrorCode::PolicyViolation, message)
                }
                Ok(record) => {
                    is_changed = self.push_reassignment(proposal, record)?;
                    ErrorCode::None.into()
                }
                Err(error) => error,
            };
            changed += usize::from(is_changed);

            let response = ReassignablePartitionResponse {
                partition_index: target.partition_index,
                error_code: error.code,
                error_message: error.message,
                ..Default::default()
            };
            Ok(ReassignmentResult { response, is_changed })
        })?;

        let mut remaining = results.into_iter().map(|result| result.response);
        let responses = request.topics.iter().map(|topic| ReassignableTopicResponse {
            name: topic.name.clone(),
            partitions: remaining.by_ref().take(topic.partitions.len()).collect(),
            ..Default::default()
        });
        Ok(AlterPartitionReassignmentsResponse {
            allow_replication_factor_change: may_resize,
            responses: responses.collect(),
            ..Default::default()
        })
    }

    /// Moves one partition to the replicas of `target`, which may be more or fewer than it has.
    /// Without replicas, its reassignment is cancelled. A shard moves to the one worker in
    /// `target`.
    ///
    /// # Errors
    /// If the partition does not exist, the replicas are invalid or violate more rules of the
    /// placer than the current replicas do, or there is nothing to cancel.
    pub(crate) fn reassign_partition(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: &str,
        target: &ReassignablePartition,
    ) -> Result<(), ItemError> {
        let record = self.reassignment_record(proposal, topic, target, true)?;
        self.push_reassignment(proposal, record)?;
        Ok(())
    }

    /// Moves a partition to `target`, in which another replica takes the place of `replaced`. The
    /// caller has checked the target.
    pub(crate) fn replace_replica(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        before: &Partition,
        replaced: NodeId,
        target: &[NodeId],
    ) -> Result<(), EarlyReturn> {
        let Some(rules) = self.change_rules(proposal, id.topic) else {
            return Ok(());
        };
        let (mut removing, mut adding) = removing_and_adding(before, target);

        // An unfinished copy goes at once, or the replicas would grow with each attempt. A member
        // of the ISR or the ELR has all committed records, so it stays until the completion.
        if before.is_unfinished_copy(replaced) {
            removing.retain(|node| *node != replaced);
        }

        // If nothing is left to copy, this record would complete the reassignment, and could remove
        // an in-sync replica although a target is out of sync. Without added replicas, the
        // reassignment waits for all targets instead.
        let is_in_sync = |node: &NodeId| before.is_in_isr(*node);
        if adding.iter().all(is_in_sync) && removing.iter().any(is_in_sync) {
            adding.clear();
        }

        let replicas = target.iter().chain(&removing).copied().collect();
        let record = PartitionChangeBuilder::new(id, before)
            .target_assignment(replicas, removing, adding)
            .build(ActiveBrokers::from_proposal(proposal), &rules.with_election(Election::Online));
        push_partition_change(proposal, record).map(drop)
    }

    /// Completes the reassignment of a partition if it waits for no replica.
    pub(crate) fn complete_reassignment(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        partition: &Partition,
    ) -> Result<(), EarlyReturn> {
        let mut change = PartitionChangeBuilder::new(id, partition);
        self.push_change(proposal, &mut PartitionChangeCache::default(), id.topic, &mut change)
    }

    /// Pushes the record of a reassignment, if there is one, and the election that it makes
    /// possible. Returns whether a record was pushed.
    fn push_reassignment(
        &self,
        proposal: &mut Proposal<'_, C>,
        record: Option<PartitionChangeRecord>,
    ) -> Result<bool, EarlyReturn> {
        let Some(record) = record else {
            return Ok(false);
        };

        let id = PartitionId::new(TopicId(record.topic_id), record.partition_id);
        push_partition_change(proposal, Some(record))?;
        self.elect_if_leaderless(proposal, &mut PartitionChangeCache::default(), id)?;
        Ok(true)
    }

    /// The record of a reassignment; `None` if it changes nothing.
    fn reassignment_record(
        &self,
        proposal: &mut Proposal<'_, C>,
        topic: &str,
        target: &ReassignablePartition,
        may_resize: bool,
    ) -> Result<Option<PartitionChangeRecord>, ApiError> {
        let unknown = |message| ApiError::new(ErrorCode::UnknownTopicOrPartition, message);
        let unknown_topic =
            || unknown(format!("Unable to find a topic named {}.", shorten_name(topic)));

        let image = proposal.image();
        let found = image.topics().by_name(topic).ok_or_else(unknown_topic)?;
        let id = PartitionId::new(found.id(), target.partition_index);
        let Some(before) = found.partition(id.index) else {
            return Err(unknown(format!("Unable to find partition {topic}:{}.", id.index)));
        };

        if found.is_single_owner() {
            let phase = ShardPhase::of(&before);
            return self.shards().shard_move_record(
                proposal,
                id,
                phase,
                target.replicas.as_deref(),
            );
        }

        let rules = self.change_rules(proposal, id.topic).ok_or_else(unknown_topic)?;
        let Some(replicas) = &target.replicas else {
            let mut change = cancel_reassignment(id, &before, &rules)?;
            let record = change.build(ActiveBrokers::from_proposal(proposal), &rules);
            self.log_if_unclean(proposal, &change);
            return Ok(record);
        };

        let replicas = node_ids_from_wire(replicas);
        let mut change = change_reassignment(image, id, &before, &replicas, may_resize)?;

        check_rules_of_move(self.controller, proposal, id, &before.target_replicas(), &replicas)?;

        // A move must not lose records, even if the topic allows unclean elections.
        let active = ActiveBrokers::from_proposal(proposal);
        let record = change.build(active, &rules.with_election(Election::Online));
        self.log_if_unclean(proposal, &change);
        Ok(record)
    }
}

/// Restores the previous replicas, and removes the replicas that were being added.
fn cancel_reassignment<'a>(
    id: PartitionId,
    before: &'a Partition,
    rules: &PartitionChangeRules,
) -> Result<PartitionChangeBuilder<'a>, ApiError> {
    let reject = |message: &str| Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    if !before.is_reassigning() {
        return Err(ErrorCode::NoReassignmentInProgress.into());
    }

    if before.has_unknown_isr() && !before.adding.is_empty() {
        return reject(
            "the ISR is unknown after a recovery of the controllers, so an added replica may have \
             the newest log; cancel when the partition has a leader",
        );
    }

    let stays = |node: &&NodeId| !before.adding.contains(node);
    let replicas: NodeList = before.replicas.iter().filter(stays).copied().collect();
    let mut isr: NodeList = before.isr.iter().filter(stays).copied().collect();

    // Without ELR, the last leader stays in the ISR although it has lost its records.
    if rules.election != Election::Unclean {
        isr.retain(|node| !before.is_presumed_empty(*node));
    }

    // If only added replicas are in sync, removing them loses records.
    if isr.is_empty() {
        let Some(first) = replicas.first() else {
            return reject("all replicas are being added");
        };
        if rules.election != Election::Unclean {
            return reject(
                "no previous replica is in sync, and the topic does not allow an unclean election",
            );
        }

        // With ELR on, the ISR may be empty, and the election chooses the leader.
        if !rules.elr_enabled {
            isr.push(*first);
        }
    }

    let has_copy = |node| before.is_in_isr(node) || before.is_in_elr(node);
    if rules.election != Election::Unclean
        && leaves_too_few(&replicas, &isr, rules.min_isr, &before.adding, has_copy)
    {
        return reject(
            "without the added replicas, fewer than min.insync.replicas would be in sync; \
             let a previous replica catch up first",
        );
    }

    let change = PartitionChangeBuilder::new(id, before).target_isr(isr);
    Ok(change.target_assignment(replicas, NodeList::new(), NodeList::new()))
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

    let size = before.target_replicas().len();
    if !may_resize && size != target.len() {
        let message = format!("The replication factor is changed from {size} to {}", target.len());
        return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, message));
    }

    let (mut removing, adding) = removing_and_adding(before, target);
    if has_repair_key(image) {
        drop_unfinished_copies(image, before, &mut removing)?;
    }

    let replicas = target.iter().chain(&removing).copied().collect();
    Ok(PartitionChangeBuilder::new(id, before).target_assignment(replicas, removing, adding))
}

/// Removes unfinished copies at once. Among the removed replicas, an election could no longer tell
/// such a copy from an older replica.
///
/// # Errors
/// If the partition has no leader, because the copy may be all that is left of it.
fn drop_unfinished_copies(
    image: &MetadataImage,
    before: &Partition,
    removing: &mut NodeList,
) -> Result<(), ApiError> {
    let may_have_data =
        |node: &&NodeId| before.is_unfinished_copy(**node) && image.broker(**node).is_some();
    if before.leader.is_none()
        && let Some(copy) = removing.iter().find(may_have_data)
    {
        let message = format!(
            "The partition has no leader, so the unfinished copy on broker {copy} may be its best \
             replica. Keep that broker in the target, or elect a leader first."
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }

    removing.retain(|node| !before.is_unfinished_copy(*node));
    Ok(())
}

/// The replicas that a move to `target` removes, and those that it adds.
fn removing_and_adding(before: &Partition, target: &[NodeId]) -> (NodeList, NodeList) {
    // A replica that an earlier reassignment is adding may not have caught up, so it still counts
    // as added.
    let joins = |node: &&NodeId| !before.has_replica(**node) || before.adding.contains(node);
    let mut adding: NodeList = target.iter().filter(joins).copied().collect();
    let mut removing: NodeList =
        before.replicas.iter().filter(|node| !target.contains(node)).copied().collect();
    adding.sort_unstable();
    removing.sort_unstable();
    (removing, adding)
}

/// Handles ListPartitionReassignments, for the named partitions or for all. The request is
/// read-only.
pub fn list_reassignments(
    image: &MetadataImage,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let Some(named_topics) = &request.topics else {
        let topics = all_reassignments(image);
        return ListPartitionReassignmentsResponse { topics, ..Default::default() };
    };

    // Unknown topics and partitions are left out, like partitions without a reassignment.
    let mut topics = Vec::new();
    for named in named_topics {
        let Some(topic) = image.topics().by_name(&named.name) else {
            continue;
        };
        let ongoing = |index: &i32| {
            let partition = topic.partition(*index).filter(Partition::is_reassigning)?;
            Some(describe_reassignment(*index, &partition))
        };

        let partitions: Vec<_> = named.partition_indexes.iter().filter_map(ongoing).collect();
        if !partitions.is_empty() {
            let name = named.name.clone();
            topics.push(OngoingTopicReassignment { name, partitions, ..Default::default() });
        }
    }
    ListPartitionReassignmentsResponse { topics, ..Default::default() }
}

fn all_reassignments(image: &MetadataImage) -> Vec<OngoingTopicReassignment> {
    let mut by_topic: BTreeMap<TopicId, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for (id, partition) in image.topics().reassigning() {
        by_topic.entry(id.topic).or_default().push(describe_reassignment(id.index, &partition));
    }

    let topics = by_topic.into_iter().filter_map(|(id, partitions)| {
        let name = image.topics().by_id(id)?.name().to_string();
        Some(OngoingTopicReassignment { name, partitions, ..Default::default() })
    });
    topics.collect()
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
