//! The shard manager decides which worker owns each shard of a single-owner topic. Any active
//! worker can own a shard, and a shard has one owner at a time.
//!
//! Shards have no requests of their own. The [cluster manager](crate::cluster) passes the
//! heartbeats of workers on to this manager, and the [replication manager](crate::replication) the
//! requests that name a single-owner topic.
//!
//! The partition record only stores a shard's [phase](ShardPhase). Kafka's rules for replicas would
//! complete a move before the owner has closed the shard, so the module `phases` decides the
//! transitions in place of `PartitionChangeBuilder`.
//!
//! A planned move has these steps. Workers never talk to each other.
//!
//! 1. The shard is *preparing*. The target warms up while the owner serves, and reports.
//! 2. The shard is *closing*. The owner stops serving, flushes, ends its grant, and reports.
//! 3. The shard is *opening* at the target, with a new leader epoch. The target opens it, and
//!    reports.
//!
//! | Module | decides |
//! |---|---|
//! | `candidates` | who may own a shard |
//! | `assignment` | which of those workers receives an unowned shard, and when |
//! | `health` | which workers and shards are broken; `workers`, `failures` and `crashes` feed it |
//! | `trials` | with which shard a worker shows that it works |
//! | `drain` | how a worker gives up its shards |
//!
//! # Rules
//!
//! - **A shard leaves its owner only after the owner's report, or after the end of its session.**
//!   Until then the owner may serve reads from its memory.
//! - **A report names the epoch that it is about.** A delayed report must not end a later grant,
//!   or start a later move.
//! - **The controller has no timeouts for the steps.** A worker gives up on its own code and
//!   reports that, and a worker that reports nothing loses its session.
//! - **Every step is in the log,** so a new active controller continues all moves.

mod assignment;
pub(crate) mod candidates;
mod cold_start;
mod crashes;
mod drain;
mod failures;
pub(crate) mod health;
mod last_owners;
mod loads;
mod maintenance;
mod moves;
mod phases;
mod placement;
mod reports;
pub(crate) mod successors;
#[cfg(test)]
pub(crate) mod tests;
mod topics;
mod trials;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::{EjectionCause, LastOwner, ShardPhase};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::records::PartitionChangeRecord;
use quorate_types::{MonoTime, NodeId, TopicId};

use self::assignment::Backlog;
pub(crate) use self::candidates::{ChosenOwner, NoOwner, OwnerCandidates, ShardToPlace};
use self::cold_start::ColdStart;
use self::health::crash_loop::SessionLosses;
use self::health::shard::ShardHealth;
use self::health::timeline::CrashTimeline;
pub(crate) use self::health::worker::WorkerRank;
use self::last_owners::LastOwnerSearch;
pub(crate) use self::loads::ReportedLoads;
pub(crate) use self::maintenance::{end_recovery_lease_wait, find_overdue_workers};
use self::phases::{ShardEvent, next_phase};
pub(crate) use self::topics::{
    check_single_owner_topic, is_revocation, manual_shards_error, take_single_owner_config,
};
pub(crate) use self::workers::has_forfeited_session;
use self::workers::{WorkerLocation, WorkerState};
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::push_partition_change;

/// A new active controller reads at most this many shards, because it does so in one round. If it
/// misses a suspect, only the next crash of that suspect goes unattributed.
const MAX_SHARDS_READ_AT_ACTIVATION: usize = 100_000;

/// The recent failures of at most this many shards are remembered, in about 100 MB. A shard that is
/// forgotten is retried without a backoff, also on a worker where it has failed.
const MAX_FAILING_SHARDS: usize = 250_000;

/// The lost sessions of at most this many addresses are remembered. A worker chooses its address,
/// and can register with a new one after each loss.
const MAX_LOSS_LOCATIONS: usize = 20_000;

/// The shard manager of the controller `C`. It has no state of its own.
pub(crate) struct ShardControlManager<'a, C> {
    controller: &'a C,
}

impl<'a, C: ControllerContext> ShardControlManager<'a, C> {
    pub(crate) fn new(controller: &'a C) -> ShardControlManager<'a, C> {
        ShardControlManager { controller }
    }
}

/// What the active controller knows about shards and workers beyond the log. Losing this state only
/// makes a retry happen sooner, and an ejection or a removal later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShardLeaderState {
    pub(crate) active_since: MonoTime,
    shards: BTreeMap<PartitionId, ShardHealth>,
    workers: BTreeMap<NodeId, WorkerState>,
    session_losses: BTreeMap<WorkerLocation, SessionLosses>,
    crashes: CrashTimeline,
    /// The shards whose last crash does not count, because the worker has returned.
    revoked_crashes: BTreeSet<PartitionId>,
    /// Where the periodic task continues to look for outdated entries in that set.
    next_revoked_crash: Option<PartitionId>,
    /// What the last pass over the unowned shards has left.
    backlog: Backlog,
    cold_start: ColdStart,
    /// The last owners of the shards that a successor is opening.
    pending_last_owners: BTreeMap<PartitionId, LastOwner>,
    /// Since when each worker with a generated id has had no session.
    pub(crate) absent_workers: BTreeMap<NodeId, MonoTime>,
    /// The search for the absent workers that must stay registered.
    pub(crate) last_owner_search: LastOwnerSearch,
    /// The workers that have sent no heartbeat for half a session timeout. The cluster manager
    /// keeps this set up to date.
    pub(crate) overdue_workers: BTreeSet<NodeId>,
}

impl ShardLeaderState {
    pub(crate) fn new(image: &MetadataImage, now: MonoTime) -> ShardLeaderState {
        let mut workers = BTreeMap::new();
        let mut session_losses = BTreeMap::new();
        let mut budget = MAX_SHARDS_READ_AT_ACTIVATION;
        for worker in image.workers() {
            workers.insert(worker.id, WorkerState::from_image(image, worker.id, now, &mut budget));
            if image
                .worker_ejection(worker.id)
                .is_some_and(|ejection| ejection.cause == EjectionCause::CrashLoop)
            {
                session_losses.insert(WorkerLocation::of(worker), SessionLosses::looping(now));
            }
        }

        ShardLeaderState {
            active_since: now,
            shards: BTreeMap::new(),
            workers,
            session_losses,
            crashes: CrashTimeline::new(now),
            revoked_crashes: BTreeSet::new(),
            next_revoked_crash: None,
            backlog: Backlog::default(),
            cold_start: ColdStart::new(count_active_workers(image), now),
            pending_last_owners: BTreeMap::new(),
            absent_workers: BTreeMap::new(),
            last_owner_search: LastOwnerSearch::default(),
            overdue_workers: BTreeSet::new(),
        }
    }

    /// Forgets a registration that was replaced or removed.
    pub(crate) fn forget_worker(&mut self, id: NodeId) {
        self.workers.remove(&id);
    }

    pub(crate) fn on_heartbeat_received(&mut self, id: NodeId, now: MonoTime) {
        self.worker_mut(id).last_contact = now;
    }

    pub(crate) fn on_session_extended(&mut self, id: NodeId, now: MonoTime) {
        self.overdue_workers.remove(&id);
        self.worker_mut(id).activity.on_heartbeat(now);
    }

    /// Whether unowned shards wait for more workers to start.
    pub(crate) fn is_cold_start(&self) -> bool {
        self.cold_start.is_waiting()
    }

    /// A new process could not register, because the previous process still has a session.
    pub(crate) fn on_duplicate_registration(&mut self, id: NodeId, now: MonoTime) {
        if self.workers.contains_key(&id) {
            self.cold_start.expect_worker(id, now);
        }
    }

    fn shard_mut(&mut self, id: PartitionId) -> &mut ShardHealth {
        if self.shards.len() >= MAX_FAILING_SHARDS && !self.shards.contains_key(&id) {
            self.shards.pop_first();
        }
        self.shards.entry(id).or_default()
    }

    fn session_losses_mut(&mut self, location: WorkerLocation) -> &mut SessionLosses {
        let losses = &mut self.session_losses;
        if losses.len() >= MAX_LOSS_LOCATIONS && !losses.contains_key(&location) {
            losses.pop_first();
        }
        losses.entry(location).or_default()
    }

    fn worker_mut(&mut self, id: NodeId) -> &mut WorkerState {
        self.workers.entry(id).or_default()
    }
}

fn count_active_workers(image: &MetadataImage) -> usize {
    image.workers().filter(|broker| broker.is_active()).count()
}

fn phase_of(image: &MetadataImage, id: PartitionId) -> Option<ShardPhase> {
    image.topics().partition(id).as_ref().map(ShardPhase::of)
}

/// Whether the topic exists, and its partitions are shards.
pub(crate) fn is_single_owner(image: &MetadataImage, topic: TopicId) -> bool {
    image.topics().by_id(topic).is_some_and(|topic| topic.is_single_owner())
}

/// Pushes the record for an event of a shard that is in `phase`, unless the event changes nothing.
fn push_shard_event<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    phase: ShardPhase,
    event: ShardEvent,
) -> Result<(), EarlyReturn> {
    last_owners::update_last_owner(proposal, id, phase, event)?;

    if let Some(ShardPhase::Opening { owner }) = next_phase(phase, event) {
        let now = proposal.now();
        proposal.managers_mut().shards.worker_mut(owner).health.on_assigned(now);
    }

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
    let before = phase.to_record(id, version);
    let mut record = next_phase(phase, event)?.to_record(id, version);

    // Omit unchanged fields. Every node applies four records per move, and small records are
    // faster.
    record.isr.take_if(|isr| before.isr.as_ref() == Some(isr));
    record.replicas.take_if(|replicas| before.replicas.as_ref() == Some(replicas));
    record.adding_replicas.take_if(|adding| before.adding_replicas.as_ref() == Some(adding));
    record
        .removing_replicas
        .take_if(|removing| before.removing_replicas.as_ref() == Some(removing));
    record.directories = None;
    Some(record)
}
