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

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::records::PartitionChangeRecord;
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
    pub(crate) active_since: MonoTime,
    backoffs: BTreeMap<PartitionId, Backoff>,
    /// The last suspect that each worker was given.
    suspects: BTreeMap<NodeId, PartitionId>,
    /// Since when the workers with a drawn id have had no session.
    pub(crate) absent_workers: BTreeMap<NodeId, MonoTime>,
    /// The workers that have sent no heartbeat for half a session. The cluster manager keeps it up to date.
    pub(crate) overdue_workers: BTreeSet<NodeId>,
}

impl ShardLeaderState {
    pub(crate) fn new(now: MonoTime) -> ShardLeaderState {
        ShardLeaderState {
            active_since: now,
            backoffs: BTreeMap::new(),
            suspects: BTreeMap::new(),
            absent_workers: BTreeMap::new(),
            overdue_workers: BTreeSet::new(),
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
    let record = shard_event_record(proposal.image(), id, phase, event);
    push_partition_change(proposal, record)?;
    Ok(())
}

/// The record for an event of a shard that is in `phase`; `None` if the event changes nothing.
fn shard_event_record(
    image: &MetadataImage,
    id: PartitionId,
    phase: ShardPhase,
    event: ShardEvent,
) -> Option<PartitionChangeRecord> {
    let version = image.features().metadata_version();
    let (before, mut record) =
        (phase.to_record(id, version), next_phase(phase, event)?.to_record(id, version));

    // Every node applies four records for each move, and one with fewer fields takes less time.
    record.isr.take_if(|isr| before.isr.as_ref() == Some(isr));
    record.replicas.take_if(|replicas| before.replicas.as_ref() == Some(replicas));
    record.adding_replicas.take_if(|adding| before.adding_replicas.as_ref() == Some(adding));
    record
        .removing_replicas
        .take_if(|removing| before.removing_replicas.as_ref() == Some(removing));
    record.directories = None;
    Some(record)
}
