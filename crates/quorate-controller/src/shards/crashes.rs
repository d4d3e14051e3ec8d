//! Collects the evidence when a worker's session ends, and records what
//! [follows](super::health::suspect) for its shards.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::PartitionId;
use quorate_metadata::shards::ShardPhase;
use quorate_types::{MonoTime, NodeId, WallTime};

use super::failures::{add_attempt, current_failure, push_failure};
use super::health::SETTLE_TIME;
use super::health::crash::Involvement;
use super::health::crash_loop::LossCause;
use super::health::suspect::{CrashHistory, Evidence, OtherWorkers, Process};
use super::workers::{WorkerLocation, WorkerState, is_preparing, review_workers};
use crate::context::{ControllerContext, ManagerProposal};

/// A worker without a settled shard counts as established once its session is this old. A lost
/// session counts towards a crash loop only if an established worker has kept its own session.
const ESTABLISHED_SESSION_AGE: Duration = Duration::from_secs(20);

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

    // A worker that lags or lacks a lease loses its session although it is running. Its heartbeats
    // then arrive for most of the time in which that session runs out.
    let has_crashed = worker.last_contact.since(died_at) <= now.since(worker.last_contact);
    let opening = ShardPhase::Opening { owner: id };
    let owned =
        image.topics().leaders_on(id).map(|(id, shard)| (id, ShardPhase::of(&shard) == opening));
    let crash = worker.activity.to_crash(owned.filter(|_| has_crashed), |shard| {
        let failure = image.shard_failure(shard).filter(|failure| failure.has_crashes())?;
        Some(CrashHistory::decode(&failure.crash_history).crash_delay())
    });
    let has_shards = crash.shards().next().is_some();
    let cause = if crash.is_repeated() {
        LossCause::Shard
    } else if has_shards || is_preparing(image, id) {
        LossCause::Unknown
    } else {
        LossCause::NoShard
    };

    // Without a proven process, a shard is never quarantined and can crash its worker forever.
    // These crashes must not delay the suspects of other pools, so the timeline ignores them. A
    // crash outside a test does count, or the shard would rejoin its group at once.
    let is_known = !worker.activity.is_proven()
        && worker.is_testing(image, id)
        && crash
            .only_cause()
            .is_some_and(|shard| current_failure(proposal, shard).1.failed_tests() >= 2);
    let has_survivor = has_surviving_worker(proposal, died_at);
    let location = WorkerLocation::of(registered);

    let state = &mut proposal.managers_mut().shards;
    state.session_losses_mut(location).on_loss(has_survivor, cause, now);
    state.worker_mut(id).crash = Some(crash);
    if has_shards && !is_known {
        state.crashes.on_crash(died_at, now);
    }

    // Update the ejections now, so that the shards do not go to the next process of a crash loop.
    review_workers(proposal)
}

/// Whether an established worker has kept its session through whatever happened at `time`.
fn has_surviving_worker<C: ControllerContext>(proposal: &Proposal<'_, C>, time: MonoTime) -> bool {
    let managers = proposal.managers();
    managers.shards.workers.iter().any(|(id, worker)| {
        let activity = &worker.activity;
        let is_established =
            activity.is_proven() || activity.session_age() >= ESTABLISHED_SESSION_AGE;
        is_established
            && activity.session_start() <= time
            && proposal.image().broker(*id).is_some_and(|broker| !broker.fenced)
            && !managers.sessions.is_overdue(*id, proposal.now())
    })
}

/// What the other workers did around a crash. `remaining` workers can still receive shards.
pub(super) fn other_workers<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    crashed: NodeId,
    remaining: usize,
) -> OtherWorkers {
    if !has_restarts(proposal) {
        return OtherWorkers::Last(remaining);
    }

    let managers = proposal.managers();
    let workers = &managers.shards.workers;
    let died_at =
        workers.get(&crashed).map_or(proposal.now(), |worker| worker.activity.last_heartbeat());
    let has_second_crash = workers.iter().any(|(id, other)| {
        *id != crashed
            && other.activity.is_proven()
            && died_at.since(other.activity.last_heartbeat()) < SETTLE_TIME
            && (other.crash.is_some() || managers.sessions.is_overdue(*id, proposal.now()))
    });
    if has_second_crash { OtherWorkers::Crashed } else { OtherWorkers::Running(remaining) }
}

/// Whether the suspects may open as a group: the crashes have stopped, and the cluster can afford
/// another crash.
pub(super) fn allows_groups<C: ControllerContext>(proposal: &Proposal<'_, C>) -> bool {
    let state = &proposal.managers().shards;
    let running = state
        .workers
        .iter()
        .filter(|(id, worker)| worker.crash.is_none() && !state.overdue_workers.contains(id));
    let proven =
        running.map(|(_, worker)| &worker.activity).filter(|activity| activity.is_proven());
    let proven_age = proven.map(|activity| activity.session_age()).max().unwrap_or_default();

    // A restart shows a crash sooner than missing heartbeats do.
    let is_restart = |(id, worker): (&NodeId, &WorkerState)| {
        worker.crash.is_none()
            && !worker.activity.is_proven()
            && state.has_dying_predecessor(proposal.image(), *id)
    };

    state.crashes.have_crashes_stopped(proven_age, proposal.now())
        && !state.workers.iter().any(is_restart)
        && !has_silent_owner(proposal)
        && has_restarts(proposal)
}

/// Whether a worker with shards is late with its heartbeats, and so may have crashed.
pub(super) fn has_silent_owner<C: ControllerContext>(proposal: &Proposal<'_, C>) -> bool {
    let has_shards = |id: &NodeId| proposal.image().topics().broker_counts(*id).leaders > 0;
    proposal.managers().shards.overdue_workers.iter().any(has_shards)
}

/// Counts the crash of its owner against a shard, if the shard may be the cause.
pub(super) fn record_crash<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    owner: NodeId,
    others: OtherWorkers,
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
        history.on_crash_delay_survived();
        return push_failure(proposal, id, failure, history);
    };

    // A new controller does not know how long a shard was open before the failover. The shard's
    // crash delay may have passed, so this crash must not count as a test on a proven process.
    let observed = worker.activity.last_heartbeat().since(state.active_since);
    let is_timing_known = survived.is_none_or(|time| time < observed);

    let process = if state.is_flaky(proposal.image(), owner, now) {
        Process::Flaky
    } else if worker.activity.is_proven() && is_timing_known {
        Process::Proven
    } else {
        Process::New
    };

    let state = &mut proposal.managers_mut().shards;
    state.revoked_crashes.remove(&id);
    state.shard_mut(id).delay_until(now);

    let event = match survived {
        None => "the worker's session has ended while it opened the shard",
        Some(_) => "the worker's session has ended soon after it opened the shard",
    };
    add_attempt(&mut failure, proposal.image(), owner, event);
    let evidence = Evidence { survived, among, process, others };
    if let Some((reason, length)) = history.on_crash(evidence) {
        failure.reason = format!("{event}; {reason}");
        failure.quarantine_end = Some(WallTime(proposal.wall_time().0 + length.as_millis() as i64));
    }
    push_failure(proposal, id, failure, history)
}

/// Whether crashed workers are replaced: a process has started since the first crash, is trying to
/// register, or runs where a session was lost.
fn has_restarts<C: ControllerContext>(proposal: &Proposal<'_, C>) -> bool {
    let state = &proposal.managers().shards;
    let Some(time) = state.crashes.first_death() else {
        return true;
    };
    let is_successor = |id: NodeId| {
        let location = proposal.image().broker(id).map(WorkerLocation::of);
        location.is_some_and(|location| state.session_losses.contains_key(&location))
    };

    state.workers.values().any(|worker| worker.activity.session_start() > time)
        || state.cold_start.expected_workers().next().is_some()
        || state.workers.iter().any(|(id, worker)| worker.crash.is_none() && is_successor(*id))
}

/// Discards the crash of a worker that has returned with the same registration, and so was only cut
/// off.
pub(super) fn revoke_crash<C: ControllerContext>(proposal: &mut Proposal<'_, C>, worker: NodeId) {
    let Some(crash) = proposal.managers_mut().shards.worker_mut(worker).crash.take() else {
        return;
    };

    // A shard keeps its history if another worker has crashed with it since. A failure that a
    // worker has reported is not such a crash.
    let is_last_crash = |id: &PartitionId| {
        let failure = proposal.image().shard_failure(*id);
        failure.is_some_and(|failure| {
            failure.is_reported || failure.worker.is_some_and(|(last, _)| last == worker)
        })
    };
    let revoked: Vec<_> = crash.shards().filter(is_last_crash).collect();
    proposal.managers_mut().shards.revoked_crashes.extend(revoked);
}
