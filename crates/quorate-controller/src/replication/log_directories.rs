//! Log directories of brokers: assignment of replicas, and failures (KIP-858).
//!
//! # Replaced disks
//!
//! A replica is *presumed empty* when its broker assigns it away from a directory that the broker
//! no longer registers. While the partition has a leader, that replica simply catches up. Without
//! a leader, Kafka would elect the replica if it has led last, and erase the other copies.
//!
//! The controller therefore records a [placeholder](DirectoryId::placeholder) instead of the new
//! directory, until the partition has a leader again. The directory is the only field of Kafka's
//! records that survives a failover and a `ClearElrRecord`, with or without ELR. Keeping the old id
//! would not suffice: a new controller could not tell a replaced disk from an offline disk, and a
//! broker repeats its assignment only after a change of the directories.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::SelectionPosition;
use quorate_metadata::{Partition, PartitionId, Selection};
use quorate_protocol::messages::ApiKey;
use quorate_protocol::messages::assign_replicas_to_dirs::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, RequestTopicData,
    ResponseDirectoryData, ResponsePartitionData, ResponseTopicData,
};
use quorate_types::{BrokerEpoch, DirectoryId, ErrorCode, NodeId, TopicId, Uuid};

use super::ReplicationControlManager;
use super::change_builder::{PartitionChangeBuilder, assign_directory_record};
use super::leader_and_isr::{BrokerToRemove, PartitionChangeCache};
use super::multi_step_requests::{handle_each_in_steps, results_of_earlier_steps};
use crate::context::{ControllerContext, ManagerProposal, check_broker_epoch};
use crate::error::{ApiError, ItemError};
use crate::partitions::push_partition_change;
use crate::records::online_directories_record;

/// How far the replicas in failed directories have left their ISRs. The default is the start.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FailedDirectoriesCursor {
    /// The number of directories that are done.
    directories_done: usize,
    /// The position in the next directory.
    position: SelectionPosition,
}

impl<C: ControllerContext> ReplicationControlManager<'_, C> {
    /// Handles AssignReplicasToDirs, in steps.
    ///
    /// A replica that moved to an offline directory leaves the ISR. A replica whose previous
    /// directory is gone starts empty in the new directory.
    ///
    /// A request that may come from a new process with its predecessor's epoch fails with
    /// STALE_BROKER_EPOCH, and changes nothing.
    pub fn handle_assign_replicas_to_dirs(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &AssignReplicasToDirsRequest,
    ) -> Result<AssignReplicasToDirsResponse, EarlyReturn> {
        proposal.allow_split();

        let broker = NodeId(request.broker_id);
        let api = ApiKey::AssignReplicasToDirs;
        if let Err(error) = check_assignment_request(proposal, request) {
            let error_code = proposal.reject(api, broker, error);
            return Ok(AssignReplicasToDirsResponse { error_code, ..Default::default() });
        }

        let mut cache = PartitionChangeCache::default();
        let replicas = assigned_replicas(request);
        let results = handle_each_in_steps(proposal, replicas, |proposal, (directory, id)| {
            let assigned = self.assign_replica_to_dir(proposal, &mut cache, id, broker, directory);
            let error_code = match ItemError::separate(assigned)? {
                Ok(()) => ErrorCode::None,
                Err(error) => proposal.reject(api, broker, error.for_partition(id)),
            };
            Ok(ResponsePartitionData {
                partition_index: id.index,
                error_code,
                ..Default::default()
            })
        })?;

        let mut remaining = results.into_iter();
        let mut of_topic = |topic: &RequestTopicData| ResponseTopicData {
            topic_id: topic.topic_id,
            partitions: remaining.by_ref().take(topic.partitions.len()).collect(),
            ..Default::default()
        };
        let directories = request.directories.iter().map(|directory| ResponseDirectoryData {
            id: directory.id,
            topics: directory.topics.iter().map(&mut of_topic).collect(),
            ..Default::default()
        });
        Ok(AssignReplicasToDirsResponse {
            directories: directories.collect(),
            ..Default::default()
        })
    }

    fn assign_replica_to_dir(
        &self,
        proposal: &mut Proposal<'_, C>,
        cache: &mut PartitionChangeCache,
        id: PartitionId,
        broker: NodeId,
        directory: DirectoryId,
    ) -> Result<(), ItemError> {
        let image = proposal.image();
        let topic = image.topics().by_id(id.topic).ok_or(ErrorCode::UnknownTopicId)?;
        let before = topic.partition(id.index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        if !before.has_replica(broker) || topic.is_single_owner() {
            let message = "the sender has no replica of this partition";
            return Err(ApiError::new(ErrorCode::NotLeaderOrFollower, message).into());
        }

        let registered = image.broker(broker);
        let is_online = |known| registered.is_some_and(|broker| broker.has_online_dir(known));
        let is_empty =
            !before.directory(broker).is_some_and(is_online) || directory.is_placeholder();
        let is_offline = !is_online(directory);
        let directory = directory_to_record(&before, broker, directory, is_online);
        let record = assign_directory_record(id, &before, broker, directory, is_empty);
        push_partition_change(proposal, record)?;

        // The failure of the directory was handled before the controller knew of this replica.
        if is_offline && let Some(moved) = proposal.image().topics().partition(id) {
            let mut change = PartitionChangeBuilder::new(id, &moved);
            change.remove_from_isr(broker);
            self.push_change(proposal, cache, id.topic, &mut change)?;
        } else if before.leader.is_none() {
            self.elect_if_leaderless(proposal, cache, id)?;
        }
        Ok(())
    }

    /// Removes the replicas in failed directories of a broker from their ISRs, as many as this step
    /// allows, and then the directories from its registration. Returns the cursor for the next
    /// step, if there is more to do.
    pub(crate) fn remove_failed_directories(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: NodeId,
        failed: &[Uuid],
        from: FailedDirectoriesCursor,
    ) -> Result<Option<FailedDirectoriesCursor>, EarlyReturn> {
        let Some(registered) = proposal.image().broker(id) else {
            return Ok(None);
        };
        let epoch = registered.epoch;
        let (gone, online): (Vec<DirectoryId>, Vec<DirectoryId>) =
            registered.directories.iter().partition(|directory| failed.contains(&directory.0));
        if gone.is_empty() {
            return Ok(None);
        }

        // The registration changes last. Until then these entries keep replicas in the failed
        // directories from being elected.
        for directory in &gone {
            proposal.managers_mut().isr_removals.add_failed_directory(id, *directory);
        }

        let broker = BrokerToRemove { id, is_clean: true };
        let mut start = from.position;
        for (done, directory) in gone.into_iter().enumerate().skip(from.directories_done) {
            let selection = Selection::InDirectory(id, directory);
            if let Some(position) = self.remove_from_selected(proposal, selection, start, broker)? {
                return Ok(Some(FailedDirectoriesCursor { directories_done: done, position }));
            }
            start = SelectionPosition::default();
        }

        // An empty list in the record means "no change", so it cannot say that all directories have
        // failed.
        if !online.is_empty() {
            proposal.push_metadata(online_directories_record(id, epoch, &online))?;
        }
        Ok(None)
    }
}

/// The directory that the broker has `assigned`, or a placeholder if the replica is presumed empty.
fn directory_to_record(
    partition: &Partition,
    broker: NodeId,
    assigned: DirectoryId,
    is_online: impl Fn(DirectoryId) -> bool,
) -> DirectoryId {
    if partition.leader.is_some() || partition.replicas.len() == 1 {
        return assigned;
    }

    let previous = partition.directory(broker).unwrap_or(DirectoryId::UNASSIGNED);
    if previous.is_placeholder() {
        // The old disk can return, for example if it was only not mounted.
        let has_returned = is_online(assigned) && assigned.placeholder() == previous;
        return if has_returned { assigned } else { previous };
    }

    // A replica that was LOST or moves to an offline directory may still have all its records.
    let is_replaced = !previous.is_reserved() && !is_online(previous) && is_online(assigned);
    if is_replaced { previous.placeholder() } else { assigned }
}

fn check_assignment_request<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    request: &AssignReplicasToDirsRequest,
) -> Result<(), ApiError> {
    let image = proposal.image();
    let version = image.features().metadata_version();
    if !version.has_directories() {
        let message = format!("metadata.version {version} does not record log directories");
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }

    let broker =
        check_broker_epoch(image, NodeId(request.broker_id), BrokerEpoch(request.broker_epoch))?;

    // The sender is judged once, so that its refusal never follows a step with records.
    if results_of_earlier_steps::<C, ResponsePartitionData>(proposal).next().is_some() {
        return Ok(());
    }
    proposal.managers().assignment_senders.check(image, broker, assigned_replicas(request))
}

/// The replicas that a request names, in its order, each with its new directory.
fn assigned_replicas(
    request: &AssignReplicasToDirsRequest,
) -> impl Iterator<Item = (DirectoryId, PartitionId)> {
    request.directories.iter().flat_map(|directory| {
        directory.topics.iter().flat_map(move |topic| {
            topic.partitions.iter().map(move |partition| {
                let id = PartitionId::new(TopicId(topic.topic_id), partition.partition_index);
                (DirectoryId(directory.id), id)
            })
        })
    })
}
