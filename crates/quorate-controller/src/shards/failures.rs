//! Reports the failures and the successes of shards to the [health](super::health) of shards and
//! workers, and records the failures in the log.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::shard_failure_record;
use quorate_metadata::shards::{ShardFailure, ShardPhase};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_protocol::extensions::ShardReport;
use quorate_types::{NodeId, WallTime};

use super::candidates::NoOwner;
use super::health::suspect::CrashHistory;
use super::workers::{WorkerLocation, WorkerState};
use super::{MAX_FAILING_SHARDS, ShardLeaderState, WorkerRank, phase_of};
use crate::context::{ControllerContext, ManagerProposal};
use crate::partitions::active_brokers::ActiveBrokers;
use crate::records::version_0_record;

/// The retry delay of a shard that no worker may own. The delay does not grow, because a new worker
/// or label can make the shard assignable at any time.
const NO_OWNER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A process that starts at a new address within this time of a crash counts as a restart of the
/// crashed worker, and so does not end any quarantine.
const MAX_RESTART_TIME: Duration = Duration::from_secs(10);

/// After this many failures, a shard is assumed to keep failing.
const PERSISTENT_FAILURES: u32 = 5;

/// Notes that a call for a shard in `phase` has failed on a worker.
pub(super) fn count_failure<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    phase: ShardPhase,
    worker: NodeId,
    reason: &str,
) {
    let now = proposal.now();
    let mut rng = proposal.rng().fork();
    let is_only_shard = proposal.image().topics().broker_counts(worker).replicas <= 1;
    let is_opening = matches!(phase, ShardPhase::Opening { .. });

    // A shard that was forgotten for lack of room must not count as healthy, or one corrupt shard
    // would suspend one worker after another.
    let known = &proposal.managers().shards.shards;
    let is_forgotten = known.len() >= MAX_FAILING_SHARDS
        && !known.contains_key(&id)
        && proposal.image().shard_failure(id).is_some();

    let state = &mut proposal.managers_mut().shards;
    let is_untrusted = state.worker_rank(worker) != WorkerRank::Trusted;
    let is_counted =
        state.shard_mut(id).on_failure(worker, is_opening || is_untrusted, now, &mut rng);
    ShardReport::shorten_reason(reason).clone_into(&mut state.worker_mut(worker).failure_reason);

    let health = &mut state.worker_mut(worker).health;
    if is_opening {
        health.on_open_ended(false, now);
    }
    if is_counted && !is_forgotten {
        health.on_failure(is_only_shard && is_untrusted, now);
    } else {
        health.on_shared_failure(now);
    }
}

/// `owner` serves the shard without failing, which confirms its failures on other workers.
pub(super) fn confirm_failures<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    owner: NodeId,
) {
    let now = proposal.now();
    let ShardLeaderState { shards, workers, .. } = &mut proposal.managers_mut().shards;
    let Some(shard) = shards.get_mut(&id) else {
        return;
    };

    let Some((first, last)) = shard.failure_times() else {
        return;
    };
    let failures = shard.on_served(owner);

    // A process that has started after the failures has not met the same conditions.
    let was_running = |worker: &WorkerState| worker.activity.session_start() <= last;
    if !workers
        .get(&owner)
        .is_some_and(|worker| was_running(worker) && worker.health.is_healthy_since(first))
    {
        return;
    }

    for failure in failures {
        if let Some(worker) = workers.get_mut(&failure.worker).filter(|worker| was_running(worker))
        {
            if !failure.is_counted {
                worker.health.on_failure(false, now);
            }
            worker.health.on_failure_confirmed(worker.failure_reason.clone());
        }
    }
}

/// Forgets the unconfirmed failures when a worker joins a cluster in which no worker is trusted.
/// Otherwise the new worker would receive all shards, only because it is too new to have failed.
pub(super) fn forget_common_failures<C: ControllerContext>(proposal: &mut Proposal<'_, C>) {
    let ShardLeaderState { shards, workers, .. } = &mut proposal.managers_mut().shards;
    if workers
        .values()
        .any(|worker| worker.crash.is_none() && worker.health.rank() == WorkerRank::Trusted)
    {
        return;
    }

    shards.values_mut().for_each(|shard| shard.forget_workers());
    workers.values_mut().for_each(|worker| worker.health.end_unconfirmed_suspension());
}

/// Notes that a worker has opened a shard.
pub(super) fn record_open<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    owner: NodeId,
) -> Result<(), EarlyReturn> {
    let (_, history) = current_failure(proposal, id);
    let now = proposal.now();
    let worker = proposal.managers_mut().shards.worker_mut(owner);
    worker.health.on_open_ended(true, now);
    worker.activity.on_opened(id, history.crash_delay(), now);

    // The shard may still crash this worker, so its history stays until it has settled.
    if history.has_crashes() {
        return Ok(());
    }
    clear_failure(proposal, id)
}

/// Updates the health of a worker and of the shards that have just settled on that worker.
pub(super) fn settle_shards<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    owner: NodeId,
) -> Result<(), EarlyReturn> {
    let now = proposal.now();
    let wall = proposal.wall_time();
    while !proposal.is_budget_spent() {
        let worker = proposal.managers_mut().shards.worker_mut(owner);
        let Some((opened_at, id)) = worker.activity.pop_survived(worker.health.settle_time())
        else {
            break;
        };
        proposal.spend_budget(1);

        // The shard may have left and returned since, under another leader epoch.
        let shard = proposal.managers().shards.shards.get(&id);
        if phase_of(proposal.image(), id).and_then(|phase| phase.serving_owner()) != Some(owner)
            || shard.is_some_and(|shard| shard.has_failed_after(opened_at))
        {
            continue;
        }

        // A test that has failed on a flaky worker was no evidence, so nothing has changed since.
        let (failure, history) = current_failure(proposal, id);
        let is_news = !was_on_flaky_worker(proposal, &failure);
        let state = &mut proposal.managers_mut().shards;
        if is_news {
            state.crashes.on_settled(history, now, wall);
        }

        let worker = state.worker_mut(owner);
        worker.health.on_settled(opened_at);
        if worker.activity.on_settled() {
            record_proven(proposal, owner);
        }

        confirm_failures(proposal, id, owner);
        clear_failure(proposal, id)?;
    }
    Ok(())
}

/// Notes that the first shard of a process has settled.
fn record_proven<C: ControllerContext>(proposal: &mut Proposal<'_, C>, worker: NodeId) {
    let now = proposal.now();
    let wall = proposal.wall_time();
    let location = proposal.image().broker(worker).map(WorkerLocation::of);
    let state = &mut proposal.managers_mut().shards;
    let started_at = state.worker_mut(worker).activity.session_start();

    // A worker may restart at another address. Only its start time then distinguishes the restarted
    // worker from a new worker.
    let losses = location.and_then(|location| state.session_losses.get_mut(&location));
    let is_restart = match losses {
        Some(losses) => losses.on_proven(),
        None => state.crashes.time_since_crash(started_at) < MAX_RESTART_TIME,
    };

    // A process that this controller has not seen starting may be of any age.
    if !is_restart && started_at > state.active_since {
        let age_ms = now.since(started_at).as_millis() as i64;
        state.crashes.on_new_worker(started_at, WallTime(wall.0.saturating_sub(age_ms)));
    }
}

/// Records in the log that a worker could not open or serve a shard.
pub(super) fn record_failure<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    worker: NodeId,
    reason: &str,
) -> Result<(), EarlyReturn> {
    // Keep the crash history, because on broken storage the code that crashes may never have run.
    let (mut failure, history) = current_failure(proposal, id);
    add_attempt(&mut failure, proposal.image(), worker, reason);
    failure.is_reported = true;
    if let Some(shard) = proposal.managers().shards.shards.get(&id) {
        failure.failure_count = failure.failure_count.max(shard.failure_count());
    }
    push_failure(proposal, id, failure, history)
}

/// Records why no worker may own a shard.
pub(super) fn record_no_owner<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    reason: &NoOwner,
) -> Result<(), EarlyReturn> {
    if reason.is_temporary {
        return Ok(());
    }

    let now = proposal.now();
    proposal.managers_mut().shards.shard_mut(id).delay_until(now + NO_OWNER_RETRY_DELAY);

    let (mut failure, history) = current_failure(proposal, id);
    failure.worker = None;
    failure.quarantine_end = None;
    ShardReport::shorten_reason(&reason.to_string()).clone_into(&mut failure.reason);
    push_failure(proposal, id, failure, history)
}

/// Stores the failure of a shard, unless the log says the same already.
pub(super) fn push_failure<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    mut failure: ShardFailure,
    history: CrashHistory,
) -> Result<(), EarlyReturn> {
    failure.is_suspect = history.is_suspect();
    failure.crash_history = history.encode().into();
    if proposal.image().shard_failure(id).unwrap_or_default() == failure {
        return Ok(());
    }
    proposal.push_metadata(version_0_record(shard_failure_record(id, Some(&failure))))
}

/// Removes the failure of a shard from the metadata.
pub(super) fn clear_failure<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
) -> Result<(), EarlyReturn> {
    if proposal.image().shard_failure(id).is_none() {
        return Ok(());
    }
    proposal.push_metadata(version_0_record(shard_failure_record(id, None)))
}

/// Ends the quarantine of a shard, if it has one. The shard stays a suspect.
pub(super) fn end_quarantine<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
) -> Result<(), EarlyReturn> {
    if !proposal.image().shard_failure(id).is_some_and(|failure| failure.is_quarantined()) {
        return Ok(());
    }

    let (mut failure, history) = current_failure(proposal, id);
    failure.quarantine_end = None;
    push_failure(proposal, id, failure, history)
}

/// Whether the shard is unlikely to open without help.
pub(super) fn keeps_failing(image: &MetadataImage, id: PartitionId) -> bool {
    image.shard_failure(id).is_some_and(|failure| is_persistent(&failure))
}

pub(super) fn is_persistent(failure: &ShardFailure) -> bool {
    failure.is_quarantined()
        || failure.worker.is_none()
        || failure.failure_count >= PERSISTENT_FAILURES
}

/// The failure of a shard in the log, and its crash history. The history is empty if the last crash
/// turned out to be a lost connection.
pub(super) fn current_failure<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    id: PartitionId,
) -> (ShardFailure, CrashHistory) {
    let Some(failure) = proposal.image().shard_failure(id) else {
        return Default::default();
    };

    // A worker that is back with the same registration was only cut off.
    let active = ActiveBrokers::from_proposal(proposal);
    let is_alive = |(worker, epoch)| active.get(worker).is_some_and(|broker| broker.epoch == epoch);
    let has_returned = !failure.is_reported && failure.worker.is_some_and(is_alive);
    if has_returned || proposal.managers().shards.revoked_crashes.contains(&id) {
        return (failure, CrashHistory::default());
    }

    let history = CrashHistory::decode(&failure.crash_history);
    (failure, history)
}

/// Whether the last attempt was at an address where workers also crash without any new shard.
pub(super) fn was_on_flaky_worker<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    failure: &ShardFailure,
) -> bool {
    let state = &proposal.managers().shards;
    failure.worker.is_some_and(|(id, _)| state.is_flaky(proposal.image(), id, proposal.now()))
}

/// Adds a failed attempt on `worker`.
pub(super) fn add_attempt(
    failure: &mut ShardFailure,
    image: &MetadataImage,
    worker: NodeId,
    reason: &str,
) {
    failure.failure_count = failure.failure_count.saturating_add(1);
    failure.quarantine_end = None;
    failure.is_reported = false;
    failure.worker = image.broker(worker).map(|broker| (worker, broker.epoch));
    ShardReport::shorten_reason(reason).clone_into(&mut failure.reason);
}
