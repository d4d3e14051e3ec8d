//! Collects the evidence when a worker's session ends, and records what
//! [follows](super::health::suspect) for its shards.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::PartitionId;
use quorate_metadata::shards::ShardPhase;
use quorate_types::{MonoTime, NodeId, WallTime};

use super::ShardLeaderState;
use super::failures::{add_attempt, current_failure, push_failure};
use super::health::WAIT_MAX;
use super::health::crash::Involvement;
use super::health::suspect::{CrashHistory, Evidence, Process};
use super::workers::{WorkerLocation, is_preparing, review_workers};
use crate::context::{ControllerContext, ManagerProposal};

/// Records that an unfenced worker has lost its session. Each step of its fencing calls this, and
/// only the first counts.
pub(super) fn record_session_loss<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: NodeId,
) -> Result<(), EarlyReturn> {
    let image = proposal.image();
    let now = proposal.now();
    let registered = image.broker(id).filter(|worker| !worker.fenced);
    let Some((registered, worker)) = registered.zip(proposal.managers().shards.workers.get(&id))
    else {
        return Ok(());
    };
    let died_at = worker.activity.last_heartbeat();
    if worker.crash.as_ref().is_some_and(|crash| crash.last_heartbeat() == died_at) {
        return Ok(());
    }

    let opening = ShardPhase::Opening { owner: id };
    let owned = image.topics().leaders_on(id).map(|(id, it)| (id, ShardPhase::of(&it) == opening));
    let crash = worker.activity.to_crash(owned, |shard| {
        let failure = image.shard_failure(shard).filter(|failure| failure.has_crashes())?;
        Some(CrashHistory::decode(&failure.crash_history).probation())
    });
    let is_idle = crash.shards().next().is_none() && !is_preparing(image, id);
    let has_control = has_surviving_worker(proposal, died_at);
    let location = WorkerLocation::of(registered);

    let state = &mut proposal.managers_mut().shards;
    state.session_losses.entry(location).or_default().on_loss(has_control, is_idle, now);
    state.worker_mut(id).crash = Some(crash);

    // Its shards must not go to the next process of a crash loop.
    review_workers(proposal)
}

/// Whether an established worker has kept its session through whatever happened at `time`.
fn has_surviving_worker<C: ControllerContext>(proposal: &Proposal<'_, C>, time: MonoTime) -> bool {
    let managers = proposal.managers();
    managers.shards.workers.iter().any(|(id, worker)| {
        let activity = &worker.activity;
        let is_established = activity.has_settled_shard() || activity.session_age() >= 2 * WAIT_MAX;
        is_established
            && activity.session_start() <= time
            && proposal.image().broker(*id).is_some_and(|it| !it.fenced)
            && !managers.sessions.is_overdue(*id, proposal.now())
    })
}

/// Counts the crash of its owner against a shard, if the shard may be the cause.
pub(super) fn record_crash<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    owner: NodeId,
    remaining_workers: usize,
) -> Result<(), EarlyReturn> {
    let now = proposal.now();
    let state = &proposal.managers().shards;
    let Some(worker) = state.workers.get(&owner) else {
        return Ok(());
    };
    let Some(involvement) = worker.crash.as_ref().and_then(|crash| crash.involvement(id)) else {
        return Ok(());
    };

    let (mut failure, mut history) = current_failure(proposal, id);
    let Involvement::Cause { survived, among } = involvement else {
        history.on_probation_survived();
        return push_failure(proposal, id, failure, history);
    };

    let process = if state.is_flaky(proposal.image(), owner, now) {
        Process::Flaky
    } else if worker.activity.has_settled_shard() {
        Process::Control
    } else {
        Process::New
    };
    let died_at = worker.activity.last_heartbeat();
    let state = &mut proposal.managers_mut().shards;
    let first_crash = state.crashes.on_crash(id, died_at, now);

    // If an earlier controller has seen the first crash, it may have seen restarts too.
    let is_inherited = history.crash_count() > 0 && first_crash == died_at;
    let has_restarts = is_inherited || has_restarts(proposal, first_crash);
    let last_workers = (!has_restarts).then_some(remaining_workers);

    let event = match survived {
        None => "the worker's session has ended while it opened the shard",
        Some(_) => "the worker's session has ended soon after it opened the shard",
    };
    add_attempt(&mut failure, proposal.image(), owner, event);
    let evidence = Evidence { survived, among, process, last_workers };
    if let Some((reason, length)) = history.on_crash(evidence) {
        failure.reason = format!("{event}; {reason}");
        failure.quarantine_end = Some(WallTime(proposal.wall_time().0 + length.as_millis() as i64));
    }
    push_failure(proposal, id, failure, history)
}

/// Whether crashed workers are replaced: a process has started after `time`, is trying to register,
/// or runs where a session was lost.
fn has_restarts<C: ControllerContext>(proposal: &Proposal<'_, C>, time: MonoTime) -> bool {
    let state = &proposal.managers().shards;
    let is_successor = |id: NodeId| {
        let location = proposal.image().broker(id).map(WorkerLocation::of);
        location.is_some_and(|location| state.session_losses.contains_key(&location))
    };

    state.workers.values().any(|worker| worker.activity.session_start() > time)
        || state.cold_start.expected_workers().next().is_some()
        || state.workers.iter().any(|(id, worker)| worker.crash.is_none() && is_successor(*id))
}

/// Takes back the crash of a worker that has returned with its registration. It was only cut off.
pub(super) fn revoke_crash(state: &mut ShardLeaderState, worker: NodeId) {
    if let Some(crash) = state.worker_mut(worker).crash.take() {
        crash.shards().for_each(|id| state.crashes.on_crash_revoked(id));
    }
}
