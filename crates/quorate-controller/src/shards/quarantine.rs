//! Shards that kill their workers, for example by their size.
//!
//! The controller sees only that a session has ended. Dozens of shards may have been opening then, so it narrows them down:
//!
//! 1. A death counts against the shards that the worker was opening, or had opened within [`SETTLE_TIME`].
//! 2. A shard becomes a *suspect* at its second death. If few workers are left and few shards were opening, the first is enough.
//! 3. A suspect goes to a worker that is opening nothing else. The innocent ones stay open, and are cleared.
//! 4. A suspect that dies with that worker too is *quarantined*: it gets no worker for [`FIRST_QUARANTINE`].
//! 5. One shard at a time is released. If it kills again, its next quarantine is twice as long.
//!
//! # What is no evidence
//!
//! - **The worker returns with the same registration.** It was only cut off.
//! - **The worker has not announced the `open`.** It was dead before the shard arrived. Workers announce only the shards with
//!   earlier deaths, so that other shards pay no round trip.
//! - **The dead workers are replaced, and not restarted.** That is how a deploy without a graceful shutdown looks. Shards that
//!   were open become suspects only after [`SUSPECT_DEATHS`] then, because they would be unavailable until their turn.
//! - **Workers at that address also die while they are opening nothing.** Two shards that kill are not each other's excuse,
//!   because one of them is always opening. If two such deaths follow a quarantine, they end it early.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::{EjectionCause, ShardFailure, ShardPhase};
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_types::{MonoTime, NodeId, WallTime};

use super::ShardControlManager;
use super::ShardLeaderState;
use super::candidates::{Candidate, NoOwner, OwnerCandidates};
use super::ejection::{WorkerLocation, review_workers};
use super::failures::{current_failure, next_failure, push_bounded, push_failure};
use super::worker_history::{SETTLE_TIME, WorkerHistory};
use crate::context::{ControllerContext, ManagerProposal};

const FIRST_QUARANTINE: Duration = Duration::from_secs(600);

/// The quarantine doubles until it lasts about a week.
const QUARANTINE_DOUBLINGS_MAX: u32 = 10;

/// With this many workers left, a third death would leave none.
const FEW_WORKERS: usize = 2;

/// Suspects open one after the other, so one death makes no more than these a suspect. It is most likely an ordinary crash.
const FEW_SHARDS: usize = 16;

/// The assumed lifetime of the processes in a crash loop, if an earlier controller has seen them die.
const UNKNOWN_LIFETIME: Duration = Duration::from_secs(10);

/// A suspect that has killed after its `open` takes seconds to clear. So if more shards than this have died twice together,
/// further deaths split them up first. The smaller number applies if a shard that was opening is the likelier cause.
const OPEN_SUSPECTS_MAX: usize = 64;
const OPEN_SUSPECTS_BESIDE_OPENING_MAX: usize = 8;

/// So many deaths in a row make any shard a suspect, and so many quarantine a suspect that was never alone on its worker.
const SUSPECT_DEATHS: u32 = 5;
const QUARANTINE_DEATHS: u32 = 6;

/// A worker dies up to a heartbeat interval after its last heartbeat.
const PROBATION_MARGIN: Duration = Duration::from_millis(1500);

/// After this time a suspect accepts a worker that is opening other shards. Some clusters are never quiet.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(30);

/// What a worker was doing when it died.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Death {
    last_heartbeat: MonoTime,
    /// The shards that it had opened within [`SETTLE_TIME`], and how long it has survived each.
    survived: BTreeMap<PartitionId, Duration>,
    /// The number of those that have earlier deaths.
    repeat_count: usize,
    opening_count: usize,
    /// Whether a shard with earlier deaths explains this one. It then does not count against the shards that were open, or
    /// each search for a culprit would make new suspects.
    is_explained: bool,
    has_excuse: bool,
    /// Whether dead workers come back at their addresses, as crashed processes do.
    are_workers_restarted: bool,
    /// The shards that it was counted against.
    accused: Vec<PartitionId>,
}

impl Death {
    fn new(image: &MetadataImage, worker: NodeId, history: &WorkerHistory) -> Death {
        let last_heartbeat = history.last_heartbeat;
        let mut survived = BTreeMap::new();
        for (opened_at, id) in &history.recent_opens {
            let is_owner =
                image.topics().partition(*id).is_some_and(|it| it.leader == Some(worker));
            if is_owner && last_heartbeat.since(*opened_at) < SETTLE_TIME {
                survived.insert(*id, last_heartbeat.since(*opened_at));
            }
        }

        let shards = image.topics().leaders_on(worker);
        let opening =
            shards.filter(|(id, shard)| was_opening(image, history, *id, ShardPhase::of(shard)));
        let mut death = Death {
            last_heartbeat,
            repeat_count: survived.keys().filter(|id| has_deaths(image, **id)).count(),
            opening_count: opening.count(),
            survived,
            is_explained: false,
            has_excuse: false,
            are_workers_restarted: false,
            accused: Vec::new(),
        };

        let is_opening_here = |id: &PartitionId| {
            let shard = image.topics().partition(*id);
            shard.is_some_and(|it| ShardPhase::of(&it) == ShardPhase::Opening { owner: worker })
        };
        let open_suspect = history.suspect.filter(|id| death.survived.contains_key(id));
        let is_lone_suspect = |id| {
            let failure = image.shard_failure(id).filter(|it| !it.probation.is_zero());
            failure.is_some_and(|it| death.is_only_cause(id, false, it.probation))
        };
        death.is_explained = history.announced.iter().any(is_opening_here)
            || open_suspect.is_some_and(is_lone_suspect);
        death
    }

    /// Whether nothing but this suspect has begun within the time in which it kills.
    fn is_only_cause(&self, id: PartitionId, is_opening: bool, probation: Duration) -> bool {
        self.opening_count == usize::from(is_opening)
            && self.survived.iter().all(|(other, time)| *other == id || *time >= probation)
    }
}

/// Records that an unfenced worker has lost its session. Each step of its fencing calls this, and only the first counts.
pub(super) fn record_session_loss<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: NodeId,
) -> Result<(), EarlyReturn> {
    let image = proposal.image().clone();
    let now = proposal.now();
    let Some(worker) = image.broker(id).filter(|worker| !worker.fenced) else {
        return Ok(());
    };
    let state = &mut proposal.managers_mut().shards;
    let history = state.worker_mut(id);
    if history.death.as_ref().is_some_and(|death| death.last_heartbeat == history.last_heartbeat) {
        return Ok(());
    }

    let mut death = Death::new(&image, id, history);
    let last_lifetime = history.last_heartbeat.since(history.session_start);
    let location = WorkerLocation::of(worker);
    let counts = image.topics().broker_counts(id);
    let is_preparing = counts.replicas > counts.leaders;
    let is_idle = death.opening_count == 0 && death.survived.is_empty() && !is_preparing;

    // The earlier loss may have been under another controller.
    let is_crash_loop =
        state.session_losses.contains_key(&location) || is_ejected_for_crash_loop(&image, id);
    let losses = state.session_losses.entry(location).or_default();
    losses.last = now;
    losses.last_lifetime = last_lifetime;
    losses.is_crash_loop = is_crash_loop;

    // One idle death may be an operator's kill, which must not release a shard that kills.
    let mut exonerated = Vec::new();
    if is_idle {
        if losses.has_idle_death() {
            exonerated = std::mem::take(&mut losses.quarantined);
        }
        losses.last_idle = Some(now);
    }

    death.has_excuse = losses.has_idle_death();
    death.are_workers_restarted = is_crash_loop || has_restarted_worker(&image, state, id);
    state.worker_mut(id).death = Some(death);
    drop(image);

    for shard in exonerated {
        if let Some(mut failure) =
            proposal.image().shard_failure(shard).filter(|it| it.is_quarantined())
        {
            failure.quarantine_end = Some(proposal.wall_time());
            push_failure(proposal, shard, &failure)?;
        }
    }

    // Its shards must not go to the next process of a crash loop.
    review_workers(proposal)
}

/// Counts the death of its owner against a shard in `phase`, if the shard may be the cause.
pub(super) fn record_death<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: PartitionId,
    phase: ShardPhase,
    worker: NodeId,
    remaining_workers: usize,
) -> Result<(), EarlyReturn> {
    let Some(history) = proposal.managers().shards.workers.get(&worker) else {
        return Ok(());
    };
    let Some(death) = &history.death else {
        return Ok(());
    };

    let is_opening = was_opening(proposal.image(), history, id, phase);
    let survived = death.survived.get(&id).copied();
    let reason = match survived {
        _ if is_opening => "the worker's session has ended while it opened the shard",
        Some(_) if death.is_explained && history.suspect != Some(id) => return Ok(()),
        Some(_) => "the worker's session has ended soon after it opened the shard",
        None => return Ok(()),
    };

    let mut failure = next_failure(proposal, id, worker, reason);
    failure.death_count = failure.death_count.saturating_add(1);

    let has_few_workers = remaining_workers <= FEW_WORKERS;
    let may_kill_after_open = death.are_workers_restarted
        || has_few_workers
        || failure.is_suspect
        || failure.death_count >= SUSPECT_DEATHS;

    // A suspect that died in `open` before has no probation yet. Without one, it would be blamed for an earlier open.
    if let Some(survived) = survived.filter(|_| !is_opening && may_kill_after_open) {
        failure.probation = failure.probation.max(survived + PROBATION_MARGIN);
    }

    let was_alone =
        history.suspect == Some(id) && death.is_only_cause(id, is_opening, failure.probation);
    let is_proven_guilty =
        was_alone || failure.quarantine_count > 0 || failure.death_count >= QUARANTINE_DEATHS;
    if failure.is_suspect && is_proven_guilty && !death.has_excuse {
        let length =
            FIRST_QUARANTINE * 2u32.pow(failure.quarantine_count.min(QUARANTINE_DOUBLINGS_MAX));
        failure.quarantine_count = failure.quarantine_count.saturating_add(1);
        failure.quarantine_end = Some(WallTime(proposal.wall_time().0 + length.as_millis() as i64));
    }

    let open_suspects_max =
        if death.opening_count > 0 { OPEN_SUSPECTS_BESIDE_OPENING_MAX } else { OPEN_SUSPECTS_MAX };
    let deaths_of_suspect = if is_opening && has_few_workers && death.opening_count <= FEW_SHARDS {
        1
    } else if is_opening || (may_kill_after_open && death.repeat_count <= open_suspects_max) {
        2
    } else {
        SUSPECT_DEATHS
    };
    failure.is_suspect |= failure.death_count >= deaths_of_suspect;

    let now = proposal.now();
    let location = proposal.image().broker(worker).map(WorkerLocation::of);
    let state = &mut proposal.managers_mut().shards;
    if failure.is_quarantined()
        && let Some(losses) = location.and_then(|it| state.session_losses.get_mut(&it))
    {
        push_bounded(&mut losses.quarantined, id);
    }

    let attempts = state.attempts_mut(id, now);
    attempts.since = now;
    attempts.is_excused = false;
    if let Some(death) = &mut state.worker_mut(worker).death {
        death.accused.push(id);
    }
    push_failure(proposal, id, &failure)
}

/// Takes back the death of a worker that has returned with its registration. It was only cut off.
pub(super) fn revoke_death(state: &mut ShardLeaderState, worker: NodeId) {
    let accused = state.worker_mut(worker).death.take().map(|death| death.accused);
    for id in accused.into_iter().flatten() {
        state.attempts.entry(id).and_modify(|attempts| attempts.is_excused = true);
    }
}

/// Whether the worker may have been running `open` for a shard in `phase`.
fn was_opening(
    image: &MetadataImage,
    history: &WorkerHistory,
    id: PartitionId,
    phase: ShardPhase,
) -> bool {
    matches!(phase, ShardPhase::Opening { .. })
        && (history.announced.contains(&id) || !has_deaths(image, id))
}

/// Whether owners have died with the shard since it was last served.
pub(super) fn has_deaths(image: &MetadataImage, id: PartitionId) -> bool {
    image.shard_failure(id).is_some_and(|failure| failure.death_count > 0)
}

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Ends the quarantine of a shard if its time is over, and the shard that was released last is judged. Returns whether it did.
    pub(super) fn end_quarantine_if_due(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: PartitionId,
        failure: &mut ShardFailure,
    ) -> Result<bool, EarlyReturn> {
        let last_released = proposal.managers().shards.last_released;
        let last = last_released.and_then(|last| current_failure(proposal, last));
        let is_last_undecided =
            last.is_some_and(|it| it.is_suspect && !it.is_quarantined() && it.worker.is_some());
        if is_last_undecided || failure.quarantine_end > Some(proposal.wall_time()) {
            return Ok(false);
        }

        proposal.managers_mut().shards.last_released = Some(id);
        failure.quarantine_end = None;
        push_failure(proposal, id, failure)?;
        Ok(true)
    }

    /// One of the best workers for a suspect, on which a death would be evidence. `None` if the suspect has to wait for one.
    pub(super) fn choose_worker_for_suspect(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
        failure: &ShardFailure,
    ) -> Result<Option<NodeId>, NoOwner> {
        let best = self.choose_worker(proposal, candidates, id)?;

        let image = proposal.image();
        let state = &proposal.managers().shards;
        let since = state.attempts.get(&id).map_or(state.active_since, |it| it.since);
        let is_patient = proposal.now().since(since) < QUIET_WAIT_MAX;

        let mut free = Vec::new();
        for (worker, standing) in candidates.standings_mut().filter(|(_, it)| !it.has_suspect) {
            let mut is_quiet = || {
                has_survived(image, state, worker, failure.probation)
                    && !*standing.is_receiving.get_or_insert_with(|| is_receiving(image, worker))
            };
            if !is_patient || is_quiet() {
                free.push(worker);
            }
        }
        if free.is_empty() {
            return Ok(None);
        }

        let is_wanted = |it: Candidate<'_>| it.tier == best.tier && free.contains(&it.broker.id);
        let chosen = self.ask_candidates(proposal, candidates, id, |it, rng, shard| {
            it.choose(rng, shard, is_wanted)
        });
        let Ok(chosen) = chosen else {
            return Ok(None);
        };

        proposal.managers_mut().shards.worker_mut(chosen.worker).suspect = Some(id);
        for (worker, standing) in candidates.standings_mut() {
            standing.has_suspect |= worker == chosen.worker;
        }
        Ok(Some(chosen.worker))
    }
}

/// Whether a worker has survived its last `open` for `probation`, and has had time to die by itself.
fn has_survived(
    image: &MetadataImage,
    state: &ShardLeaderState,
    worker: NodeId,
    probation: Duration,
) -> bool {
    let Some(history) = state.workers.get(&worker) else {
        return true;
    };

    // A process in a crash loop must clearly outlive its predecessor. If it dies meanwhile, later deaths there are no evidence.
    if is_ejected_for_crash_loop(image, worker) {
        let losses =
            image.broker(worker).and_then(|it| state.session_losses.get(&WorkerLocation::of(it)));
        let lifetime = losses.map_or(UNKNOWN_LIFETIME, |it| it.last_lifetime);
        let age = history.last_heartbeat.since(history.session_start);
        if age < lifetime + lifetime / 2 + PROBATION_MARGIN {
            return false;
        }
    }

    history.recent_opens.back().is_none_or(|(at, _)| history.last_heartbeat >= *at + probation)
}

/// Whether a worker other than `dead` runs where a session was lost. Without an address nobody can tell, so that counts too.
fn has_restarted_worker(image: &MetadataImage, state: &ShardLeaderState, dead: NodeId) -> bool {
    let mut workers = image.brokers().filter(|it| it.worker.is_some() && !it.fenced);
    workers.any(|worker| match WorkerLocation::of(worker) {
        WorkerLocation::Id(id) if id == dead => true,
        location => worker.id != dead && state.session_losses.contains_key(&location),
    })
}

fn is_ejected_for_crash_loop(image: &MetadataImage, worker: NodeId) -> bool {
    image.worker_ejection(worker).is_some_and(|it| it.cause == EjectionCause::CrashLoop)
}

/// Whether a worker opens or prepares a shard.
fn is_receiving(image: &MetadataImage, worker: NodeId) -> bool {
    let mut phases = image.topics().replicas_on(worker).map(|(_, shard)| ShardPhase::of(&shard));
    phases.any(|it| it == ShardPhase::Opening { owner: worker } || it.target() == Some(worker))
}
