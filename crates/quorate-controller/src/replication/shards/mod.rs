//! Single-owner topics: any active worker can own a shard, and it has one owner at a time.
//!
//! The partition record only stores their [phases](ShardPhase). Kafka's rules for replicas would complete a move before
//! the owner has closed the shard, so `PartitionChangeBuilder` never sees these topics; [`phases`] decides.
//!
//! A planned move has these steps. Workers never talk to each other.
//!
//! 1. The shard is *preparing*. The target warms up while the owner serves, and reports.
//! 2. The shard is *closing*. The owner stops serving, flushes, ends its grant, and reports.
//! 3. The shard is *opening* at the target, with a new leader epoch. The target opens it, and reports.
//!
//! # Rules
//!
//! - **A shard leaves its owner only after the owner's report, or after the end of its session.** Until then the owner
//!   may serve reads from its memory.
//! - **A report names the epoch that it is about.** A delayed one must not end a later grant, or start a later move.
//! - **The controller has no timeouts for the steps.** A worker gives up on its own code and reports that, and a worker
//!   that reports nothing loses its session.
//! - **Every step is in the log,** so a new active controller continues all moves.

mod failures;
mod loads;
mod maintenance;
mod moves;
mod phases;
mod placement;
mod reports;

use std::collections::BTreeMap;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{MonoTime, NodeId, TopicId};

use self::failures::Backoff;
pub use self::loads::ReportedLoads;
use self::phases::{ShardEvent, next_phase};
use super::leader_and_isr::push_partition_change;
use crate::context::{ControllerContext, ManagerProposal};

/// What the active controller knows about shards beyond the log. Its loss only makes a retry come sooner, or a
/// removal later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShardLeaderState {
    active_since: MonoTime,
    backoffs: BTreeMap<PartitionId, Backoff>,
    /// The last suspect that each worker was given.
    suspects: BTreeMap<NodeId, PartitionId>,
    /// Since when the workers with a drawn id have had no session.
    absent_workers: BTreeMap<NodeId, MonoTime>,
}

impl ShardLeaderState {
    pub(crate) fn new(now: MonoTime) -> ShardLeaderState {
        ShardLeaderState {
            active_since: now,
            backoffs: BTreeMap::new(),
            suspects: BTreeMap::new(),
            absent_workers: BTreeMap::new(),
        }
    }
}

/// Whether the topic exists, and its partitions are shards.
pub(super) fn is_single_owner(image: &MetadataImage, topic: TopicId) -> bool {
    image.topics().by_id(topic).is_some_and(|topic| topic.is_single_owner())
}

/// Pushes the record for an event of a shard that is in `phase`, if the event changes it.
fn push_shard_event<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    phase: ShardPhase,
    event: ShardEvent,
) -> Result<(), EarlyReturn> {
    let version = proposal.image().features().metadata_version();
    let record = next_phase(phase, event).map(|next| next.to_record(id, version));
    push_partition_change(proposal, record)?;
    Ok(())
}
