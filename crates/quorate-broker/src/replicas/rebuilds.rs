//! Decides when a failed replica of a store is replaced by a new copy, without a restart.
//!
//! | The metadata names | Step | Why |
//! |---|---|---|
//! | the real directory | wait | The broker has reported the replica as `LOST`, which moves its leadership. |
//! | `LOST` | report `INCOMPLETE` | That removes the replica from the ELR. Otherwise it would stay there until the ISR reaches its minimum, which may need this very replica. |
//! | a placeholder | quarantine the files, and begin an empty log | No election trusts the replica any more. |
//!
//! Each step needs another replica that leads. Without one, the damaged log may be the best copy.

use std::collections::BTreeMap;

use quorate_metadata::{Partition, PartitionId};
use quorate_types::{DirectoryId, NodeId};

/// How often one process rebuilds a replica. A cause that lasts would otherwise fill the disk with
/// quarantined copies.
const MAX_REBUILDS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RebuildStep {
    Wait,
    ReportIncomplete,
    Quarantine,
}

#[derive(Debug, Default)]
pub(super) struct Rebuilds {
    counts: BTreeMap<PartitionId, u32>,
}

impl Rebuilds {
    /// The step that the caller must take now for the failed replica of `broker`.
    pub(super) fn take_step(
        &mut self,
        broker: NodeId,
        id: PartitionId,
        partition: &Partition,
    ) -> RebuildStep {
        let count = self.counts.entry(id).or_default();
        if *count == MAX_REBUILDS || partition.leader.is_none_or(|leader| leader == broker) {
            return RebuildStep::Wait;
        }
        if partition.directory(broker) == Some(DirectoryId::LOST) {
            return RebuildStep::ReportIncomplete;
        }

        let is_trusted = partition.is_in_isr(broker) || partition.is_in_elr(broker);
        if is_trusted || !partition.is_presumed_empty(broker) {
            return RebuildStep::Wait;
        }
        *count += 1;
        RebuildStep::Quarantine
    }
}
