//! Records the [last owner](quorate_metadata::MetadataImage::last_owner) of a shard that finds no
//! successor, so that routers keep trying that worker.
//!
//! When a worker's session ends, the worker becomes the last owner of the shards that it has
//! opened. The last owner is written to the log only if the shard becomes unowned, and is forgotten
//! when a successor opens the shard.
//!
//! So an ordinary failover writes nothing. A successor that is cut off before it opens the shard
//! does not replace the last owner.

use std::collections::BTreeSet;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::{SelectionPosition, last_owner_record, select_chunk};
use quorate_metadata::shards::{LastOwner, ShardPhase};
use quorate_metadata::{MetadataImage, PartitionId, Selection};
use quorate_types::NodeId;

use super::phases::ShardEvent;
use crate::context::{ControllerContext, ManagerProposal};
use crate::records::version_0_record;

/// One run of the periodic task looks up the last owners of this many shards.
const MAX_SEARCHED_SHARDS: usize = 10_000;

/// A pass over the unowned shards that collects their last owners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LastOwnerSearch {
    position: SelectionPosition,
    found: BTreeSet<NodeId>,
}

impl LastOwnerSearch {
    /// Continues the pass. At its end, returns the workers that are the last owner of any shard,
    /// and starts again.
    pub(crate) fn advance(&mut self, image: &MetadataImage) -> Option<BTreeSet<NodeId>> {
        let chunk =
            select_chunk(image.topics(), Selection::Leaderless, self.position, MAX_SEARCHED_SHARDS);
        let owners = chunk.partitions.iter().filter_map(|(id, _)| image.last_owner(*id));
        self.found.extend(owners.map(|last| last.worker));

        self.position = chunk.next.unwrap_or_default();
        chunk.next.is_none().then(|| std::mem::take(&mut self.found))
    }
}

/// Call this before pushing the event's record, because that record changes the leader epoch.
pub(super) fn update_last_owner<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    phase: ShardPhase,
    event: ShardEvent,
) -> Result<(), EarlyReturn> {
    let last = match event {
        ShardEvent::Opened => {
            proposal.managers_mut().shards.pending_last_owners.remove(&id);
            None
        }
        ShardEvent::GrantEnded { successor } => {
            let earlier = proposal.managers_mut().shards.pending_last_owners.remove(&id);
            let Some(last) = owner_without_session(proposal, id, phase).or(earlier) else {
                return Ok(());
            };
            if successor.is_some() {
                proposal.managers_mut().shards.pending_last_owners.insert(id, last);
                return Ok(());
            }
            Some(last)
        }
        _ => return Ok(()),
    };

    push_last_owner(proposal, id, last)
}

/// Stores the last owner of a shard, or with `None` removes it.
pub(super) fn push_last_owner<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    last: Option<LastOwner>,
) -> Result<(), EarlyReturn> {
    match last_owner_record(proposal.image(), id, last) {
        Some(record) => proposal.push_metadata(version_0_record(record)),
        None => Ok(()),
    }
}

/// The owner, if it has opened the shard and is being fenced. A closing shard counts too, because
/// its owner may never have learned of that phase.
fn owner_without_session<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    id: PartitionId,
    phase: ShardPhase,
) -> Option<LastOwner> {
    let worker = phase.owner()?;
    let is_being_fenced = proposal.managers().isr_removals.is_leaving_isrs(worker);
    if !is_being_fenced || matches!(phase, ShardPhase::Opening { .. }) {
        return None;
    }
    Some(LastOwner { worker, epoch: proposal.image().topics().partition(id)?.leader_epoch })
}
