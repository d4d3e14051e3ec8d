//! Keeps shards away from bad workers (Envoy's *outlier ejection*).
//!
//! | Cause | A worker is ejected when | The ejection ends when |
//! |---|---|---|
//! | failed shards | [another worker serves](super::failures) its failed trial, or a few of its failed shards | a trial stays open for [`TRIAL_TIME`] |
//! | crash loop | its address loses the second session within [`SESSION_LOSS_MEMORY`] | it has kept a session for [`STABLE_SESSION`] |
//! | no lease | its heartbeats have reported no lease for a whole session | it reports a lease |
//!
//! An ejected worker keeps the shards that it serves. A worker without a lease serves none, so its session is ended.
//! The ejection is in the log. The evidence and the timers are not, so a failover only makes an ejection begin or end later.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::{EjectionCause, ShardPhase, WorkerEjection, worker_ejection_record};
use quorate_metadata::{BrokerRegistration, MetadataImage, PartitionId};
use quorate_types::{MonoTime, NodeId};

use super::candidates::{Candidate, OwnerCandidates};
use super::placement::current_candidates;
use super::worker_history::RecentFailures;
use super::{ShardControlManager, ShardEvent, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};
use crate::records::version_0_record;

/// The pause before the first trial of an ejected worker, and before each further one. A trial can cost its shard a whole
/// timeout of `open`.
const FIRST_TRIAL_DELAY: Duration = Duration::from_secs(30);
const TRIAL_INTERVAL: Duration = Duration::from_secs(60);

/// Time enough for a write to the shard of a trial.
const TRIAL_TIME: Duration = Duration::from_secs(10);

/// The shards of each topic that are looked at to find one for a trial.
const TRIAL_SAMPLES: usize = 16;

const SESSION_LOSS_MEMORY: Duration = Duration::from_secs(300);
const STABLE_SESSION: Duration = Duration::from_secs(60);

/// What stays the same when a worker restarts. It draws a new id then, unless it has one of its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WorkerLocation {
    Address(String),
    Id(NodeId),
}

impl WorkerLocation {
    pub(super) fn of(worker: &BrokerRegistration) -> WorkerLocation {
        match &worker.worker {
            Some(info) if !info.address.is_empty() => WorkerLocation::Address(info.address.clone()),
            _ => WorkerLocation::Id(worker.id),
        }
    }
}

/// The sessions that were recently lost at one location.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SessionLosses {
    pub(super) last: MonoTime,
    /// How long the last of those sessions has lasted.
    pub(super) last_lifetime: Duration,
    pub(super) is_crash_loop: bool,
    /// When a worker has last died there while it was opening nothing.
    pub(super) last_idle: Option<MonoTime>,
    /// The shards that were quarantined for a death there.
    pub(super) quarantined: Vec<PartitionId>,
}

impl SessionLosses {
    pub(super) fn is_outdated(&self, now: MonoTime) -> bool {
        now.since(self.last) > SESSION_LOSS_MEMORY
    }

    /// Whether workers die there without the help of a shard.
    pub(super) fn has_idle_death(&self) -> bool {
        self.last_idle.is_some_and(|at| self.last.since(at) <= SESSION_LOSS_MEMORY)
    }
}

/// Counts failures against a worker, and ejects it if there are enough.
pub(super) fn blame_worker<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: NodeId,
    failure_count: u32,
    reason: &str,
) -> Result<(), EarlyReturn> {
    let image = proposal.image();
    let now = proposal.now();
    if image.worker(id).is_none() || image.worker_ejection(id).is_some() {
        return Ok(());
    }

    let history = proposal.managers_mut().shards.worker_mut(id);
    if !history.blame.add(failure_count, now) {
        return Ok(());
    }
    history.next_trial = Some(now + FIRST_TRIAL_DELAY);
    history.open_trial = None;
    push_ejection(proposal, id, Some(WorkerEjection::new(EjectionCause::FailedShards, reason)))
}

/// Delays the next trial of a worker on which a shard has failed.
pub(super) fn fail_trial<C: ControllerContext>(proposal: &mut Proposal<'_, C>, id: NodeId) {
    let now = proposal.now();
    let history = proposal.managers_mut().shards.worker_mut(id);
    history.open_trial = None;

    // The shards that it has kept do not delay a trial when they fail, or it might never get one.
    if std::mem::take(&mut history.is_on_trial) {
        history.next_trial = Some(now + TRIAL_INTERVAL);
    }
}

/// Notes what the heartbeat of a worker says about its lease. Returns whether its session must not be extended any more.
///
/// A worker whose heartbeats arrive but whose responses are lost would hold its shards for ever, and serve none of them.
/// If no worker has a lease, the cause is more likely here, and the shards stay.
pub(crate) fn has_forfeited_session<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    worker: &BrokerRegistration,
    lacks_lease: bool,
) -> bool {
    let now = proposal.now();
    let history = proposal.managers_mut().shards.worker_mut(worker.id);
    history.has_lease = !lacks_lease;
    history.lacks_lease_since =
        (lacks_lease && !worker.fenced).then(|| history.lacks_lease_since.unwrap_or(now));

    let state = &proposal.managers().shards;
    let has_lease = |id| state.workers.get(&id).is_some_and(|it| it.has_lease);
    lacks_lease_for_a_session(proposal, worker)
        && proposal.image().topics().broker_counts(worker.id).leaders > 0
        && current_candidates(proposal).standings().any(|(id, _)| has_lease(id))
}

/// Brings the ejections up to date.
pub(crate) fn review_workers<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
) -> Result<(), EarlyReturn> {
    let image = proposal.image().clone();
    let now = proposal.now();
    for id in image.ejected_workers().filter(|id| image.worker_ejection(*id).is_none()) {
        push_ejection(proposal, id, None)?;
    }

    for worker in image.brokers().filter(|it| it.worker.is_some() && !it.fenced) {
        proposal.managers_mut().shards.worker_mut(worker.id).check_progress(&image, worker.id, now);

        let current = image.worker_ejection(worker.id).map(|ejection| ejection.cause);
        let due = due_cause(proposal, worker, current);
        if due != current {
            push_ejection(proposal, worker.id, due.map(|cause| WorkerEjection::new(cause, "")))?;
        }
    }
    Ok(())
}

/// The cause for which a worker should be ejected from now on.
fn due_cause<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    worker: &BrokerRegistration,
    current: Option<EjectionCause>,
) -> Option<EjectionCause> {
    let image = proposal.image();
    let now = proposal.now();
    let history = proposal.managers().shards.workers.get(&worker.id)?;
    let is_stable = now.since(history.session_start) >= STABLE_SESSION;
    let has_passed_trial = history.open_trial.is_some_and(|(at, id)| {
        history.last_heartbeat >= at + TRIAL_TIME && serves(image, worker.id, id)
    });

    match current {
        _ if lacks_lease_for_a_session(proposal, worker) => Some(EjectionCause::NoLease),
        Some(EjectionCause::NoLease) if !history.has_lease => current,
        Some(EjectionCause::CrashLoop) if !is_stable => current,
        _ if !is_stable && is_in_crash_loop(proposal, worker) => Some(EjectionCause::CrashLoop),
        Some(EjectionCause::FailedShards) if !has_passed_trial => current,
        _ => None,
    }
}

fn lacks_lease_for_a_session<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    worker: &BrokerRegistration,
) -> bool {
    let history = proposal.managers().shards.workers.get(&worker.id);
    let since = history.and_then(|history| history.lacks_lease_since);
    since
        .zip(worker.worker.as_ref())
        .is_some_and(|(since, info)| proposal.now().since(since) > info.session_timeout)
}

fn is_in_crash_loop<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    worker: &BrokerRegistration,
) -> bool {
    let state = &proposal.managers().shards;
    let location = WorkerLocation::of(worker);
    let Some(losses) = state.session_losses.get(&location) else {
        return false;
    };

    // A worker often restarts before the session of its predecessor has ended, and would be filled meanwhile.
    let is_dying_predecessor = |other: &BrokerRegistration| {
        other.epoch < worker.epoch
            && other.is_active()
            && state.overdue_workers.contains(&other.id)
            && WorkerLocation::of(other) == location
    };
    losses.is_crash_loop || proposal.image().brokers().any(is_dying_predecessor)
}

fn push_ejection<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: NodeId,
    ejection: Option<WorkerEjection>,
) -> Result<(), EarlyReturn> {
    let worker = proposal.image().broker(id).cloned();
    let previous = proposal.image().worker_ejection(id);
    let is_empty = proposal.image().topics().broker_counts(id).leaders == 0;

    // The old evidence would eject the worker again.
    if let (Some(worker), Some(previous), None) = (&worker, previous, &ejection) {
        let state = &mut proposal.managers_mut().shards;
        let history = state.worker_mut(id);
        history.blame = RecentFailures::default();
        history.failures = RecentFailures::default();
        history.next_trial = None;
        history.is_on_trial = false;
        history.open_trial = None;

        // What it has opened before its ejection proves little, so it starts slowly again.
        if is_empty {
            history.restart_slow_start();
        }

        if previous.cause == EjectionCause::CrashLoop
            && let Some(losses) = state.session_losses.get_mut(&WorkerLocation::of(worker))
        {
            losses.is_crash_loop = false;
        }
    }

    let entry = worker.map(|worker| worker.epoch).zip(ejection);
    proposal.push_metadata(version_0_record(worker_ejection_record(id, entry)))
}

fn serves(image: &MetadataImage, worker: NodeId, id: PartitionId) -> bool {
    let shard = image.topics().partition(id);
    shard.is_some_and(|shard| ShardPhase::of(&shard).serving_owner() == Some(worker))
}

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Moves one shard to each ejected worker whose trial is due. A paused balancer pauses the trials too.
    pub(super) fn start_trials(&self, proposal: &mut Proposal<'_, C>) -> Result<(), EarlyReturn> {
        let image = proposal.image().clone();
        let now = proposal.now();
        for id in image.ejected_workers() {
            if image.worker_ejection(id).is_none_or(|it| it.cause != EjectionCause::FailedShards) {
                continue;
            }

            // A new controller does not know when the last trial was.
            let history = proposal.managers_mut().shards.worker_mut(id);
            let is_due = now >= *history.next_trial.get_or_insert(now + TRIAL_INTERVAL);
            if !is_due || image.balancer_settings().is_paused {
                continue;
            }

            let mut candidates = current_candidates(proposal);
            if candidates.standing(id).is_none_or(|standing| standing.is_demoted) {
                continue;
            }
            proposal.managers_mut().shards.worker_mut(id).next_trial = Some(now + TRIAL_INTERVAL);

            // A prepare can take longer than the interval.
            let counts = image.topics().broker_counts(id);
            if counts.replicas > counts.leaders {
                continue;
            }
            match self.find_trial_shard(proposal, &mut candidates, id) {
                Some((shard, phase)) => {
                    proposal.managers_mut().shards.worker_mut(id).is_on_trial = true;
                    push_shard_event(proposal, shard, phase, ShardEvent::MoveRequested(id))?;
                }
                // Nothing could ever end the ejection, and it protects no shard.
                None => push_ejection(proposal, id, None)?,
            }
        }
        Ok(())
    }

    /// A healthy shard of another worker that `worker` may own.
    fn find_trial_shard(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        worker: NodeId,
    ) -> Option<(PartitionId, ShardPhase)> {
        let image = proposal.image().clone();
        let topics = image.topics().iter().filter(|topic| topic.is_single_owner());

        for topic in topics.filter(|topic| !image.is_being_deleted(topic.id())) {
            // A random start keeps one shard from paying for all trials, and from failing them all.
            let count = topic.partition_count();
            let start = proposal.rng().index(count.max(1)) as i32;
            let shards = topic.partitions_from(start).chain(topic.partitions());

            let mut samples = Vec::from_iter(shards.take(TRIAL_SAMPLES.min(count)));

            // An idle shard would stay open on a read-only storage.
            let loads = &proposal.managers().loads;
            samples.sort_by_key(|(index, _)| {
                loads.get(PartitionId::new(topic.id(), *index)).is_none_or(|it| it == 0)
            });

            for (index, shard) in samples {
                let id = PartitionId::new(topic.id(), index);
                let phase = ShardPhase::of(&shard);
                if !matches!(phase, ShardPhase::Open { owner } if owner != worker)
                    || image.shard_failure(id).is_some()
                {
                    continue;
                }

                let is_worker = |it: Candidate<'_>| it.broker.id == worker;
                let chosen = self.ask_candidates(proposal, candidates, id, |it, rng, shard| {
                    it.choose(rng, shard, is_worker)
                });
                if chosen.is_ok() {
                    return Some((id, phase));
                }
            }
        }
        None
    }
}
