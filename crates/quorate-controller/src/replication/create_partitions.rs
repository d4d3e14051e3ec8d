//! Adds partitions to an existing topic.

use std::collections::BTreeMap;

use quorate_engine::Proposal;
use quorate_metadata::MetadataImage;
use quorate_placement::PlacementSpec;
use quorate_protocol::messages::create_partitions::CreatePartitionsTopic;
use quorate_types::{ErrorCode, LeaderEpoch, TopicId};

use super::ReplicationControlManager;
use super::replica_assignment::{
    InitialReplicaStates, PlacementCache, check_directory_names, check_partition_count,
};
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::{ApiError, ItemError};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::placement_rules::check_rules_of_new_partitions;
use crate::records::partition_record;
use crate::shards::manual_shards_error;

/// Copying this many replicas within the image takes about as long as a record.
const COPIED_REPLICAS_PER_BUDGET_UNIT: usize = 16;

/// The partitions that a valid request adds.
struct AddedPartitions {
    topic: TopicId,
    /// The index of the first added partition.
    start: i32,
    count: i32,
    /// The replication factor of the topic's first partition. During a reassignment that is the
    /// size of the target, because the partition also has the replicas that are being removed.
    replication_factor: usize,
    is_single_owner: bool,
    /// The leader epoch at which each added partition starts.
    leader_epoch: LeaderEpoch,
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Adds partitions to a topic, until it has `request.count` partitions. The [controller's
    /// placer](ControllerContext::placer) chooses their replicas, unless the request lists them.
    ///
    /// # Errors
    /// If the topic does not exist, the count or the listed replicas are invalid, there are too few
    /// brokers, or the placer returns an invalid assignment.
    pub fn create_partitions(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &CreatePartitionsTopic,
    ) -> Result<(), ItemError> {
        self.add_partitions(proposal, &mut PlacementCache::default(), request)
    }

    /// Like [`create_partitions`](Self::create_partitions), for one of many topics.
    pub(crate) fn add_partitions(
        &self,
        proposal: &mut Proposal<'_, C>,
        cache: &mut PlacementCache,
        request: &CreatePartitionsTopic,
    ) -> Result<(), ItemError> {
        let added = added_partitions(proposal.image(), request)?;
        let placer = self.controller.placer();

        // All partitions are checked before the first is written, so a rejection changes nothing.
        let partitions = match &request.assignments {
            Some(assignments) => {
                let mut states = InitialReplicaStates::new(ActiveBrokers::from_proposal(proposal));
                let factor = Some(added.replication_factor);
                let assigned = assignments.iter().zip(added.start..).map(|(assignment, index)| {
                    states.manually_assigned_partition(index, &assignment.broker_ids, factor)
                });
                let listed: Vec<_> = assigned.collect::<Result<_, _>>()?;

                let topic = (request.name.as_str(), &BTreeMap::new());
                check_rules_of_new_partitions(
                    self.controller,
                    proposal,
                    placer,
                    topic,
                    added.start,
                    &listed,
                )?;
                listed
            }
            None => {
                let spec = PlacementSpec {
                    start_partition: added.start,
                    partitions: added.count,
                    replication_factor: i16::try_from(added.replication_factor).unwrap_or(i16::MAX),
                };
                let name = &request.name;
                let configs = BTreeMap::new();
                if added.is_single_owner {
                    self.shards().place_new_shards(proposal, name, &configs, spec)?
                } else {
                    self.place_partitions(proposal, cache, name, &configs, spec)?
                }
            }
        };

        // To make room, the image may have to copy the partitions that the topic already has.
        let replica_count = (added.start as usize).saturating_mul(added.replication_factor);
        proposal.spend_budget(replica_count / COPIED_REPLICAS_PER_BUDGET_UNIT);

        let version = proposal.image().features().metadata_version();
        for (index, partition) in (added.start..).zip(&partitions) {
            let record =
                partition_record(partition, added.topic, index, added.leader_epoch, version);
            proposal.push_metadata(record)?;
        }
        Ok(())
    }
}

/// The number of partitions that
/// [`create_partitions`](ReplicationControlManager::create_partitions) would add, for example for a
/// quota.
///
/// # Errors
/// If the topic does not exist, the request adds no partitions or too many, or it lists the
/// replicas of another number of partitions.
pub(crate) fn count_new_partitions(
    image: &MetadataImage,
    request: &CreatePartitionsTopic,
) -> Result<usize, ApiError> {
    Ok(added_partitions(image, request)?.count as usize)
}

fn added_partitions(
    image: &MetadataImage,
    request: &CreatePartitionsTopic,
) -> Result<AddedPartitions, ApiError> {
    let topic = image.topics().by_name(&request.name).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let (_, first) = topic.partitions().next().ok_or(ErrorCode::UnknownTopicOrPartition)?;

    let is_single_owner = topic.is_single_owner();
    if is_single_owner && image.is_being_deleted(topic.id()) {
        return Err(ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            "The topic is being deleted.",
        ));
    }
    if is_single_owner && request.assignments.is_some() {
        return Err(manual_shards_error());
    }

    let start = i32::try_from(topic.partition_count()).unwrap_or(i32::MAX);
    if request.count <= start {
        let message = if request.count == start {
            format!("Topic already has {start} partition(s).")
        } else {
            format!(
                "The topic {} currently has {start} partition(s); {} would not be an increase.",
                request.name, request.count
            )
        };
        return Err(ApiError::new(ErrorCode::InvalidPartitions, message));
    }

    let count = request.count - start;
    if let Some(assignments) = &request.assignments
        && assignments.len() != count as usize
    {
        let message = format!(
            "Attempted to add {count} additional partition(s), but only {} assignment(s) were \
             specified.",
            assignments.len()
        );
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message));
    }
    check_partition_count(count)?;
    check_directory_names(&request.name, request.count as usize)?;

    // Start at the leader epoch of the first partition. Records that were lost in a disaster
    // recovery may have added these partitions already, and users fence their storage with the
    // epochs. The recovery has raised the first partition's epoch beyond all lost epochs. A cluster
    // without a manager or shards starts at 0, as Kafka does.
    let leader_epoch =
        if image.features().has_tables() { first.leader_epoch } else { LeaderEpoch(0) };

    Ok(AddedPartitions {
        leader_epoch,
        topic: topic.id(),
        start,
        count,
        replication_factor: if is_single_owner { 1 } else { first.target_replicas().len() },
        is_single_owner,
    })
}
