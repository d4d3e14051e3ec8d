//! The changes of replicas that the storage has not received yet.
//!
//! Opening or removing a replica takes syncs, and the storage runs one job at a time. If one job
//! opened thousands of replicas, the new leader of an older partition would wait for all of them.
//! So a job has all roles of open replicas, but only a few opens and removals.

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;

use quorate_metadata::PartitionId;

use super::storage_jobs::Removal;
use super::{RemovalReason, ReplicaDirectory};

/// The most opens and removals in one job.
const MAX_SLOW_CHANGES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    roles: BTreeSet<PartitionId>,
    removals: VecDeque<Removal>,
    /// The replicas among the removals that the metadata does not explain, until they are logged.
    unknown: Vec<(PartitionId, PathBuf)>,
    unopened: BTreeSet<PartitionId>,
    /// The order of `unopened`. It also has the replicas that were cancelled.
    open_order: VecDeque<PartitionId>,
}

impl PendingChanges {
    pub(super) fn assign(&mut self, id: PartitionId, is_open: bool) {
        if is_open {
            self.roles.insert(id);
        } else if self.unopened.insert(id) {
            self.open_order.push_back(id);
        }
    }

    pub(super) fn cancel_assignment(&mut self, id: PartitionId) {
        self.roles.remove(&id);
        self.unopened.remove(&id);
    }

    pub(super) fn remove(&mut self, removal: Removal) {
        if let (id, directory, RemovalReason::Unknown) = &removal {
            self.unknown.push((*id, directory.path().to_owned()));
        }
        self.removals.push_back(removal);
    }

    /// Queues the close of a store's failed replica. The store leaves the files of an unknown
    /// replica in place if the metadata still assigns that replica.
    pub(super) fn close(&mut self, id: PartitionId, directory: ReplicaDirectory) {
        self.removals.push_back((id, directory, RemovalReason::Unknown));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.roles.is_empty() && self.removals.is_empty() && self.unopened.is_empty()
    }

    pub(super) fn has_removals(&self) -> bool {
        !self.removals.is_empty()
    }

    pub(super) fn take_unknown(&mut self) -> Vec<(PartitionId, PathBuf)> {
        std::mem::take(&mut self.unknown)
    }

    pub(super) fn take_roles(&mut self) -> BTreeSet<PartitionId> {
        std::mem::take(&mut self.roles)
    }

    pub(super) fn take_removals(&mut self) -> Vec<Removal> {
        self.removals.drain(..self.removals.len().min(MAX_SLOW_CHANGES)).collect()
    }

    /// The opens that fit into a job beside so many removals. None is taken while a removal is
    /// left, because a new log can have the name or the partition of a removed log.
    pub(super) fn take_opens(&mut self, removal_count: usize) -> Vec<PartitionId> {
        let queued = std::iter::from_fn(|| self.open_order.pop_front());
        let wanted = queued.filter(|id| self.unopened.remove(id));
        wanted.take(MAX_SLOW_CHANGES - removal_count).collect()
    }
}
