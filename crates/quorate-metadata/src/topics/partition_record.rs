//! Partitions in records.

use quorate_protocol::records::{PartitionChangeRecord, PartitionRecord};
use quorate_types::{DirectoryId, LeaderEpoch, NodeId, PartitionEpoch, TopicId, Uuid};

use super::partition::map_to_list;
use super::{DirectoryList, LeaderRecovery, NodeList, Partition, PartitionId};
use crate::{Features, InvalidRecordKind, MetadataVersion};

/// The value of PartitionChange for an unchanged leader.
pub(super) const SAME_LEADER: i32 = -2;
/// The value of PartitionChange for an unchanged recovery state.
pub(super) const SAME_RECOVERY: i8 = -1;

impl Partition {
    /// The state in a PartitionRecord.
    pub(crate) fn from_record(record: &PartitionRecord) -> Result<Partition, InvalidRecordKind> {
        let id = PartitionId::new(TopicId(record.topic_id), record.partition_id);
        let replicas = node_list(&record.replicas);
        Ok(Partition {
            directories: replica_directories(
                id,
                directory_list(&record.directories),
                replicas.len(),
            )?,
            replicas,
            isr: node_list(&record.isr),
            removing: node_list(&record.removing_replicas),
            adding: node_list(&record.adding_replicas),
            elr: record.eligible_leader_replicas.as_deref().map_or_else(NodeList::new, node_list),
            last_known_elr: record.last_known_elr.as_deref().map_or_else(NodeList::new, node_list),
            leader: NodeId::from_wire(record.leader),
            leader_recovery: leader_recovery(record.leader_recovery_state)?,
            leader_epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: PartitionEpoch(record.partition_epoch),
        })
    }

    /// The state after a change. The partition epoch always increases. The leader epoch increases
    /// if the record sets a leader, even the same leader.
    pub(crate) fn merged(
        &self,
        record: &PartitionChangeRecord,
    ) -> Result<Partition, InvalidRecordKind> {
        let id = PartitionId::new(TopicId(record.topic_id), record.partition_id);
        let or = |new: &Option<Vec<i32>>, old: &NodeList| {
            new.as_deref().map_or_else(|| old.clone(), node_list)
        };

        let replicas = or(&record.replicas, &self.replicas);
        let new_directories = record.directories.as_deref().map(directory_list);
        let same_leader = record.leader == SAME_LEADER;
        let leader_epoch = self.leader_epoch.0.wrapping_add(i32::from(!same_leader));

        Ok(Partition {
            directories: replica_directories(
                id,
                new_directories.unwrap_or_else(|| self.directories.clone()),
                replicas.len(),
            )?,
            replicas,
            isr: or(&record.isr, &self.isr),
            removing: or(&record.removing_replicas, &self.removing),
            adding: or(&record.adding_replicas, &self.adding),
            elr: or(&record.eligible_leader_replicas, &self.elr),
            last_known_elr: or(&record.last_known_elr, &self.last_known_elr),
            leader: match record.leader {
                SAME_LEADER => self.leader,
                leader => NodeId::from_wire(leader),
            },
            leader_recovery: match record.leader_recovery_state {
                SAME_RECOVERY => self.leader_recovery,
                state => leader_recovery(state)?,
            },
            leader_epoch: LeaderEpoch(leader_epoch),
            partition_epoch: next_partition_epoch(self.partition_epoch),
        })
    }

    /// Whether there is anything for ClearElr to remove.
    pub(crate) fn has_elr(&self) -> bool {
        !self.elr.is_empty() || !self.last_known_elr.is_empty()
    }

    /// The record with this state, without the fields that the features do not support.
    pub(crate) fn to_record(
        &self,
        id: PartitionId,
        version: MetadataVersion,
        features: &Features,
    ) -> PartitionRecord {
        let elr = |replicas: &[NodeId]| {
            let wanted = !replicas.is_empty() && version.has_elr() && features.is_elr_enabled();
            wanted.then(|| raw_ids(replicas))
        };
        let directories: &[DirectoryId] =
            if version.has_directories() { &self.directories } else { &[] };

        PartitionRecord {
            partition_id: id.index,
            topic_id: id.topic.0,
            replicas: raw_ids(&self.replicas),
            isr: raw_ids(&self.isr),
            removing_replicas: raw_ids(&self.removing),
            adding_replicas: raw_ids(&self.adding),
            leader: NodeId::to_wire(self.leader),
            leader_recovery_state: self.leader_recovery.to_wire(),
            leader_epoch: self.leader_epoch.0,
            partition_epoch: self.partition_epoch.0,
            directories: directories.iter().map(|directory| directory.0).collect(),
            eligible_leader_replicas: elr(&self.elr),
            last_known_elr: elr(&self.last_known_elr),
            ..Default::default()
        }
    }
}

/// The directories of the replicas. If the list is empty or all directories are unassigned, the
/// list is resized to the number of replicas, as for partitions that are older than directories.
fn replica_directories(
    id: PartitionId,
    directories: DirectoryList,
    replicas: usize,
) -> Result<DirectoryList, InvalidRecordKind> {
    if directories.iter().all(|directory| *directory == DirectoryId::MIGRATING) {
        return Ok(std::iter::repeat_n(DirectoryId::MIGRATING, replicas).collect());
    }
    if directories.len() != replicas {
        let directories = directories.len();
        return Err(InvalidRecordKind::UnpairedDirectories { id, replicas, directories });
    }
    Ok(directories)
}

fn leader_recovery(state: i8) -> Result<LeaderRecovery, InvalidRecordKind> {
    LeaderRecovery::from_wire(state).ok_or(InvalidRecordKind::UnknownValue {
        field: "LeaderRecoveryState",
        value: i64::from(state),
    })
}

fn node_list(raw: &[i32]) -> NodeList {
    map_to_list(raw, NodeId)
}

fn raw_ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

fn directory_list(raw: &[Uuid]) -> DirectoryList {
    map_to_list(raw, DirectoryId)
}

fn next_partition_epoch(epoch: PartitionEpoch) -> PartitionEpoch {
    PartitionEpoch(epoch.0.wrapping_add(1))
}
