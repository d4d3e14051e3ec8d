//! What the replication manager and the shard manager both need, because both store their state in
//! partitions: the active brokers, the placer's view, and passes over many partitions in steps.

pub(crate) mod active_brokers;
pub(crate) mod isr_removals;
pub(crate) mod placement_rules;
pub(crate) mod topic_to_place;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::{SelectionPosition, select_chunk};
use quorate_metadata::{Partition, PartitionId, Selection};
use quorate_protocol::records::PartitionChangeRecord;

use crate::context::{ControllerContext, ManagerProposal};

/// The number of partitions that are read from the state at a time. A chunk fits into the
/// processor's L1 cache.
const PARTITIONS_PER_CHUNK: usize = 64;

/// Handles as many selected partitions as this step allows. Returns the position for the next step,
/// if there are more.
pub(crate) fn for_each_selected<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    selection: Selection,
    from: SelectionPosition,
    mut handle: impl FnMut(&mut Proposal<'_, C>, PartitionId, &Partition) -> Result<(), EarlyReturn>,
) -> Result<Option<SelectionPosition>, EarlyReturn> {
    let mut next = Some(from);
    while let Some(position) = next
        && !proposal.is_budget_spent()
    {
        // Partitions are copied out in chunks, because every record changes the image.
        let limit = proposal.remaining_budget().min(PARTITIONS_PER_CHUNK);
        let chunk = select_chunk(proposal.image().topics(), selection, position, limit);
        next = chunk.next;

        // A short chunk before the end means that the scan has skipped many other partitions, which
        // also costs time.
        if next.is_some() {
            proposal.spend_budget(limit - chunk.partitions.len());
        }

        for (id, partition) in &chunk.partitions {
            // One choice among thousands of workers can spend the budget of a whole step.
            if proposal.is_budget_spent()
                && let Some(position) = SelectionPosition::of(proposal.image().topics(), *id)
            {
                return Ok(Some(position));
            }

            // A partition without a change spends budget too, or a single step could scan all
            // partitions.
            let records = proposal.records().len();
            handle(proposal, *id, partition)?;
            if proposal.records().len() == records {
                proposal.spend_budget(1);
            }
        }
    }
    Ok(next)
}

/// Pushes the record of a change, if there is one. Returns whether a record was pushed.
pub(crate) fn push_partition_change<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    record: Option<PartitionChangeRecord>,
) -> Result<bool, EarlyReturn> {
    let Some(record) = record else {
        return Ok(false);
    };

    let version = proposal.image().features().metadata_version();
    proposal.push_metadata(version.versioned(record))?;
    Ok(true)
}
