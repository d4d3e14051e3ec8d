//! Records the [last owner](quorate_metadata::MetadataImage::last_owner) of a shard that finds no
//! successor, so that routers keep trying that worker.
//!
//! When a worker's session ends, the worker becomes the last owner of the shards that it has
//! opened. The last owner is written to the log only if the shard becomes unowned, and is forgotten
//! when a successor opens the shard.
//!
//! So an ordinary failover writes nothing. A successor that is cut off before it opens the shard
//! does not replace the last owner.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::last_owner_record;
use quorate_metadata::PartitionId;
use quorate_metadata::shards::{LastOwner, ShardPhase};

use super::phases::ShardEvent;
use crate::context::{ControllerContext, ManagerProposal};
use crate::records::version_0_record;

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
