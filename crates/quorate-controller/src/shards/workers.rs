//! Keeps the [health](super::health) of each worker up to date, and records its ejection.
//!
//! An ejected worker keeps the shards that it serves. The ejection is in the log. The evidence and
//! the timers are not, so a failover only makes an ejection begin or end later.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::{SelectionPosition, worker_ejection_record};
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{BrokerRegistration, MetadataImage};
use quorate_types::{MonoTime, NodeId};

use super::health::crash::{Activity, Crash};
use super::health::worker::{WorkerHealth, WorkerRank};
use super::placement::{current_candidates, spend_budget_for_workers};
use super::trials::TrialSearch;
use super::{ShardLeaderState, phase_of};
use crate::context::{ControllerContext, ManagerProposal};
use crate::records::version_0_record;

/// How many of the previous processes at its address a worker remembers.
const MAX_PREDECESSORS: usize = 8;

/// Identifies a worker across restarts. A restart generates a new id, unless the id is fixed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WorkerLocation {
    Address(String),
    Id(NodeId),
}

impl WorkerLocation {
    pub(super) fn of(worker: &BrokerRegistration) -> WorkerLocation {
        match address_of(worker) {
            Some(address) => WorkerLocation::Address(address.to_owned()),
            None => WorkerLocation::Id(worker.id),
        }
    }
}

/// Whether `other` has registered before `worker` at the same address.
fn is_predecessor(other: &BrokerRegistration, worker: &BrokerRegistration) -> bool {
    other.epoch < worker.epoch
        && address_of(worker).is_some_and(|address| address_of(other) == Some(address))
}

fn address_of(worker: &BrokerRegistration) -> Option<&str> {
    worker.worker.as_ref().map(|info| info.address.as_str()).filter(|address| !address.is_empty())
}

/// One registration of a worker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct WorkerState {
    pub(super) health: WorkerHealth,
    pub(super) activity: Activity,
    /// The worker's last heartbeat, even if that heartbeat did not extend the session.
    pub(super) last_contact: MonoTime,
    /// The reason of its latest failure, which an ejection names. Each shard remembers up to 16
    /// failures, so their own reasons could take gigabytes.
    pub(super) failure_reason: String,
    /// What the worker was doing when its session last ended.
    pub(super) crash: Option<Crash>,
    /// Since when the worker has been leaving or marked.
    pub(super) drain_start: Option<MonoTime>,
    /// Where its next heartbeat continues the drain. Mostly that is the first shard.
    pub(super) drain_position: SelectionPosition,
    /// The latest of the workers that had registered at its address when its session started.
    predecessors: Vec<NodeId>,
    /// Where the search for the shard of its trial continues with the next heartbeat.
    pub(super) trial_search: Option<TrialSearch>,
}

impl WorkerState {
    /// What the log tells a controller that becomes active at `now`. Each shard that is read
    /// lowers `budget`. Once that is spent, the worker is judged by its first shard.
    pub(super) fn from_image(
        image: &MetadataImage,
        worker: NodeId,
        now: MonoTime,
        budget: &mut usize,
    ) -> WorkerState {
        let mut state = WorkerState::default();
        state.activity.on_session_started(now);

        // A single shard may be a trial that has just begun.
        let is_trial = image.topics().broker_counts(worker).leaders == 1;
        let has_failures = image.has_shard_failures();
        for (id, shard) in image.topics().leaders_on(worker).take((*budget).max(1)) {
            *budget = budget.saturating_sub(1);

            let has_crashes = image.shard_failure(id).is_some_and(|failure| failure.has_crashes());
            if matches!(ShardPhase::of(&shard), ShardPhase::Opening { .. }) {
                // The previous controller may have acknowledged the announcement.
                state.activity.set_announced(id, has_crashes);
                state.health.on_assigned(now);
            } else if is_trial || has_crashes {
                state.activity.on_opened(id, Duration::ZERO, now);
                state.health.on_open_ended(true, now);
            } else {
                state.activity.on_settled();
                state.health.on_settled(now);
                state.health.expect_progress(now);
                if !has_failures {
                    break;
                }
            }
        }

        if let Some(ejection) = image.worker_ejection(worker) {
            state.health.restore(ejection, now);
        }
        state
    }

    /// Whether the worker is opening a suspect alone, or is still within that suspect's crash
    /// delay.
    pub(super) fn is_testing(&self, image: &MetadataImage, owner: NodeId) -> bool {
        self.activity.is_testing(|id| phase_of(image, id) == Some(ShardPhase::Opening { owner }))
    }
}

impl ShardLeaderState {
    pub(crate) fn worker_rank(&self, id: NodeId) -> WorkerRank {
        self.workers.get(&id).map_or(WorkerRank::Probing, |worker| worker.health.rank())
    }

    pub(crate) fn strict_rank(&self, id: NodeId) -> WorkerRank {
        self.workers.get(&id).map_or(WorkerRank::Probing, |worker| worker.health.strict_rank())
    }

    /// Whether a shard that has an owner may move to the worker, apart from an ejection. A probing
    /// worker accepts one such shard at a time, its *trial*.
    pub(crate) fn accepts_move(&self, image: &MetadataImage, id: NodeId) -> bool {
        let Some(worker) = self.workers.get(&id) else {
            return false;
        };
        let accepts_trial = || {
            worker.health.can_begin_trial()
                && worker.activity.is_quiet_for(worker.health.settle_time())
                && !is_preparing(image, id)
                && !self.has_dying_predecessor(image, id)
        };
        (worker.health.rank() == WorkerRank::Trusted || accepts_trial())
            && !worker.is_testing(image, id)
    }

    /// Whether the worker's only shard has yet to settle. Moving it would void the trial.
    pub(super) fn is_on_trial(&self, image: &MetadataImage, id: NodeId) -> bool {
        let is_unsettled =
            |worker: &WorkerState| !worker.activity.is_quiet_for(worker.health.settle_time());
        self.worker_rank(id) == WorkerRank::Probing
            && image.topics().broker_counts(id).leaders == 1
            && self.workers.get(&id).is_some_and(is_unsettled)
    }

    /// Starts the session of a worker, and looks for its predecessors. That passes all workers, so
    /// it is done only now, and not each time that the worker is considered for a shard.
    pub(super) fn on_session_started(&mut self, image: &MetadataImage, id: NodeId, now: MonoTime) {
        self.worker_mut(id).activity.on_session_started(now);
        self.worker_mut(id).trial_search = None;

        let Some(worker) = image.broker(id) else { return };
        let mut earlier: Vec<_> =
            image.brokers().filter(|other| is_predecessor(other, worker)).collect();
        earlier.sort_unstable_by_key(|other| Reverse((other.is_active(), other.epoch)));
        let latest = earlier.iter().take(MAX_PREDECESSORS).map(|other| other.id);
        self.worker_mut(id).predecessors = latest.collect();
    }

    /// Whether the worker has restarted, and the session of its previous process has yet to end.
    /// Only that end shows whether the worker is in a crash loop, or is needed for a test.
    pub(super) fn has_dying_predecessor(&self, image: &MetadataImage, id: NodeId) -> bool {
        let Some((worker, state)) = image.broker(id).zip(self.workers.get(&id)) else {
            return false;
        };

        let started_at = state.activity.session_start();
        let is_silent = |other: &WorkerState| {
            other.crash.is_none() && other.activity.last_heartbeat() < started_at
        };
        state.predecessors.iter().filter_map(|other| image.broker(*other)).any(|other| {
            other.is_active()
                && is_predecessor(other, worker)
                && self.workers.get(&other.id).is_some_and(is_silent)
        })
    }

    /// Whether workers at this worker's address crash without any new shard.
    pub(super) fn is_flaky(&self, image: &MetadataImage, id: NodeId, now: MonoTime) -> bool {
        let worker = image.broker(id).filter(|_| !self.session_losses.is_empty());
        let losses = worker.and_then(|worker| self.session_losses.get(&WorkerLocation::of(worker)));
        losses.is_some_and(|losses| losses.is_flaky(now))
    }
}

/// Notes what the heartbeat of a worker says about its lease. Returns whether its session must not
/// be extended any more.
///
/// A worker whose heartbeats arrive but whose responses are lost would hold its shards forever, and
/// serve none of them. If no worker has a lease, the controller is the more likely cause, and the
/// worker keeps its shards.
pub(crate) fn has_forfeited_session<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    worker: &BrokerRegistration,
    lacks_lease: bool,
) -> bool {
    let now = proposal.now();
    let session =
        worker.worker.as_ref().filter(|_| !worker.fenced).map(|info| info.session_timeout);
    let health = &mut proposal.managers_mut().shards.worker_mut(worker.id).health;
    let is_overdue = health.on_lease_report(!lacks_lease, session, now);
    if !is_overdue || proposal.image().topics().broker_counts(worker.id).leaders == 0 {
        return false;
    }

    spend_budget_for_workers(proposal);
    let state = &proposal.managers().shards;
    let has_lease = |id| state.workers.get(&id).is_some_and(|other| other.health.has_lease());
    current_candidates(proposal).standings().any(|(id, _)| has_lease(id))
}

/// Advances each worker's timers, and brings the ejections in the log up to date.
pub(super) fn review_workers<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
) -> Result<(), EarlyReturn> {
    let image = proposal.image().clone();
    let now = proposal.now();
    for id in image.ejected_workers().filter(|id| image.worker_ejection(*id).is_none()) {
        proposal.push_metadata(version_0_record(worker_ejection_record(id, None)))?;
    }

    for registered in image.workers().filter(|broker| !broker.fenced) {
        let id = registered.id;
        let state = &mut proposal.managers_mut().shards;
        let WorkerState { health, activity, .. } = state.workers.entry(id).or_default();

        // A slow `prepare` costs nothing, unless other shards wait for the trial.
        let is_preparing_trial = !health.has_opened_shard() && is_preparing(&image, id);
        if is_preparing_trial {
            health.expect_progress(now);
        }
        health.on_tick(now, || is_preparing_trial || is_opening(&image, id));

        let mut is_in_crash_loop = false;
        if let Some(losses) = state.session_losses.get_mut(&WorkerLocation::of(registered)) {
            losses.on_session_kept(activity.session_age());
            is_in_crash_loop = losses.is_crash_loop();
        }

        let ejection = health.ejection(is_in_crash_loop);
        if ejection != image.worker_ejection(id) {
            let entry = ejection.map(|ejection| (registered.epoch, ejection));
            proposal.push_metadata(version_0_record(worker_ejection_record(id, entry)))?;
        }
    }
    Ok(())
}

/// Whether the worker is the target of a move.
pub(super) fn is_preparing(image: &MetadataImage, worker: NodeId) -> bool {
    let counts = image.topics().broker_counts(worker);
    counts.replicas > counts.leaders
}

/// Whether the worker is opening a shard. This scans the worker's shards.
pub(super) fn is_opening(image: &MetadataImage, owner: NodeId) -> bool {
    let mut shards = image.topics().leaders_on(owner);
    shards.any(|(_, shard)| ShardPhase::of(&shard) == ShardPhase::Opening { owner })
}
