//! Finds the replicas that have less than the last clean stop has left.
//!
//! The controller trusts a replica of a broker that has stopped cleanly. If its files were removed
//! or damaged since, the broker must say so before it is unfenced.

use std::collections::BTreeSet;

use quorate_metadata::PartitionId;
use quorate_types::Offset;

use crate::clean_shutdown::{ClosedReplica, ClosedReplicas};

#[derive(Debug, Default)]
pub(super) struct LostEntries {
    /// What the last clean stop has left. A replica stays here until its log has proved complete,
    /// or the controller knows of the loss, so that another clean stop cannot hide the loss.
    pub closed: ClosedReplicas,
    /// The replicas that have lost entries, while the controller still trusts them.
    incomplete: BTreeSet<PartitionId>,
}

impl LostEntries {
    /// The state at the last clean stop, if the replica's log has yet to be compared with it.
    pub(super) fn to_compare(&self, id: PartitionId) -> Option<ClosedReplica> {
        self.closed.0.get(&id).copied().filter(|_| !self.is_incomplete(id))
    }

    /// `end` is the end of the replica's log, or `None` if the storage cannot tell. If entries are
    /// lost, returns that end and the end at the last clean stop.
    pub(super) fn compare(
        &mut self,
        id: PartitionId,
        end: Option<Offset>,
    ) -> Option<(Offset, Offset)> {
        let ends = end.zip(self.closed.0.get(&id).map(|closed| closed.end));
        let loss = ends.filter(|(end, closed_at)| end < closed_at);
        if loss.is_some() {
            self.mark_incomplete(id);
        } else {
            self.closed.0.remove(&id);
        }
        loss
    }

    pub(super) fn mark_incomplete(&mut self, id: PartitionId) {
        self.incomplete.insert(id);
    }

    pub(super) fn is_incomplete(&self, id: PartitionId) -> bool {
        self.incomplete.contains(&id)
    }

    pub(super) fn has_incomplete(&self) -> bool {
        !self.incomplete.is_empty()
    }

    /// The replica has left, or the controller knows of its loss.
    pub(super) fn forget(&mut self, id: PartitionId) {
        self.incomplete.remove(&id);
        self.closed.0.remove(&id);
    }
}
