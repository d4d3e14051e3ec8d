//! Moves the shards off a worker that leaves, or that an operator has drained or demoted. One
//! policy serves both, and does not depend on the balancer.
//!
//! 1. Up to `worker.moves.max` shards move at a time, each to the
//!    [successor](OwnerCandidates::choose_successor).
//! 2. A new worker gets one shard as its trial, and the others wait up to [`TRIAL_WAIT`] for it.
//!    In a rolling replacement all shards then go to that worker, and move only once. A worker that
//!    leaves ends the wait after a quarter of its leave timeout.
//! 3. After that wait, a shard that still prepares on a worker that is not trusted goes to a
//!    trusted one instead.
//!
//! The two cases differ only where the worker's future matters:
//!
//! | | The worker leaves | The worker is marked |
//! |---|---|---|
//! | no trusted worker may own a shard | the next best worker takes it | it moves only as a trial |
//! | no worker may own it | the shard is closed, so that it flushes | the shard stays open |
//! | `prepare` fails | the shard moves without a warm-up | the shard retries after its backoff |
//! | the balancer is paused | the drain continues | the drain pauses |

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::{SelectionPosition, select_chunk};
use quorate_metadata::shards::ShardPhase;
use quorate_metadata::{PartitionId, Selection};
use quorate_types::NodeId;

use super::candidates::{Candidate, ChosenOwner, OwnerCandidates};
use super::placement::{current_candidates, spend_budget_for_workers};
use super::{ShardControlManager, ShardEvent, WorkerRank, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};

/// How long after its start a drain waits for the trials of new workers.
const TRIAL_WAIT: Duration = Duration::from_secs(5);

/// The shards that are copied out of the image at a time.
const SHARDS_PER_CHUNK: usize = 256;

/// One round of a drain.
struct Drain {
    worker: NodeId,
    is_leaving: bool,
    /// Whether the drain has just begun, so that its shards wait for trials. A stream of new
    /// workers must not stall it.
    waits_for_trials: bool,
    candidates: OwnerCandidates,
}

/// What happens to an open shard.
enum Decision {
    Start(ShardEvent),
    /// The shard waits for a condition that ends soon.
    Wait,
    /// Neither this shard nor any other shard of its topic has a successor.
    Stay,
}

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Starts the next moves of a worker that is leaving or marked. This runs on each of the
    /// worker's heartbeats, whose reports complete earlier moves and so make room for more.
    pub(crate) fn drain_worker(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
        skips_trials: bool,
    ) -> Result<(), EarlyReturn> {
        let Some(mut drain) = Drain::begin_round(proposal, worker) else {
            return Ok(());
        };
        drain.waits_for_trials &= !skips_trials;

        self.start_moves(proposal, drain)?;
        spend_budget_for_workers(proposal);
        Ok(())
    }

    fn start_moves(
        &self,
        proposal: &mut Proposal<'_, C>,
        mut drain: Drain,
    ) -> Result<(), EarlyReturn> {
        let worker = drain.worker;

        // A shard that has moved is no longer selected, so the selection starts with the shards
        // that are moving or are next to move.
        let max_moves = proposal.image().balancer_settings().max_worker_moves.max(1);
        let mut room = max_moves;
        let state = proposal.managers_mut().shards.worker_mut(worker);
        let mut next = Some(std::mem::take(&mut state.drain_position));
        let mut staying_topic = None;
        while let Some(position) = next {
            let topics = proposal.image().topics();
            let chunk =
                select_chunk(topics, Selection::ReplicaOn(worker), position, SHARDS_PER_CHUNK);
            next = chunk.next;

            for (id, shard) in chunk.partitions {
                if room == 0 {
                    return Ok(());
                }

                // Shards that have to stay can spend the whole budget. The next heartbeat then
                // continues behind them, or the later shards would never move.
                if proposal.is_budget_spent() {
                    let position = SelectionPosition::of(proposal.image().topics(), id);
                    if let Some(position) = position.filter(|_| room == max_moves) {
                        proposal.managers_mut().shards.worker_mut(worker).drain_position = position;
                    }
                    return Ok(());
                }

                let phase = ShardPhase::of(&shard);
                if staying_topic == Some(id.topic) && phase == (ShardPhase::Open { owner: worker })
                {
                    continue;
                }
                match self.decide(proposal, &mut drain, id, phase) {
                    Decision::Start(event) => {
                        if let ShardEvent::MoveRequested(target) = event {
                            drain.candidates.add_shard(target);
                        }
                        push_shard_event(proposal, id, phase, event)?;
                        room -= 1;
                    }
                    Decision::Wait => room -= 1,
                    Decision::Stay => staying_topic = Some(id.topic),
                }
            }
        }
        Ok(())
    }

    fn decide(
        &self,
        proposal: &mut Proposal<'_, C>,
        drain: &mut Drain,
        id: PartitionId,
        phase: ShardPhase,
    ) -> Decision {
        match phase {
            _ if phase.target() == Some(drain.worker) => Decision::Start(ShardEvent::TargetDropped),
            ShardPhase::Open { .. } if proposal.image().is_being_deleted(id.topic) => {
                Decision::Start(ShardEvent::CloseRequested)
            }
            ShardPhase::Open { .. } => self.decide_move(proposal, drain, id),
            ShardPhase::Preparing { target, .. } if drain.has_given_up_on(target) => {
                let successor = self.ask_candidates(
                    proposal,
                    &mut drain.candidates,
                    id,
                    |candidates, rng, shard| {
                        candidates.choose_successor(rng, shard, Some(drain.worker))
                    },
                );

                // Two workers that are not trusted would take the shard from each other, and
                // neither would finish.
                match successor {
                    Ok(successor) if successor.rank == WorkerRank::Trusted => {
                        Decision::Start(ShardEvent::MoveRequested(successor.worker))
                    }
                    _ => Decision::Wait,
                }
            }
            _ => Decision::Wait,
        }
    }

    fn decide_move(
        &self,
        proposal: &mut Proposal<'_, C>,
        drain: &mut Drain,
        id: PartitionId,
    ) -> Decision {
        let health = proposal.managers().shards.shards.get(&id);
        let has_lost_target = health.is_some_and(|health| health.has_lost_target());

        // A suspect that moved during its test would be judged by the next worker's crash.
        let is_unsettled = health.is_some_and(|health| !health.can_move(proposal.now()))
            || proposal.image().shard_failure(id).is_some_and(|failure| failure.is_suspect);
        if !drain.is_leaving && is_unsettled {
            return Decision::Wait;
        }

        let successor =
            self.ask_candidates(proposal, &mut drain.candidates, id, |candidates, rng, shard| {
                candidates.choose_successor(rng, shard, Some(drain.worker))
            });
        let successor = match successor {
            Ok(successor) => successor,
            Err(reason) if reason.is_temporary => return Decision::Wait,
            Err(_) if drain.is_leaving => return Decision::Start(ShardEvent::CloseRequested),
            Err(_) => return Decision::Stay,
        };

        let is_safe = drain.is_leaving || successor.rank == WorkerRank::Trusted;
        if is_safe && has_lost_target {
            return Decision::Start(ShardEvent::CloseRequested);
        }
        if (drain.waits_for_trials || !is_safe)
            && let Some(decision) = self.decide_trial(proposal, drain, id, successor)
        {
            return decision;
        }
        if is_safe {
            Decision::Start(ShardEvent::MoveRequested(successor.worker))
        } else {
            Decision::Stay
        }
    }

    /// Uses the shard as the trial of a new worker, or lets the shard wait for a running trial.
    /// Returns `None` if no new worker may own the shard.
    fn decide_trial(
        &self,
        proposal: &mut Proposal<'_, C>,
        drain: &mut Drain,
        id: PartitionId,
        successor: ChosenOwner,
    ) -> Option<Decision> {
        if !drain.candidates.standings().any(|(_, standing)| standing.rank == WorkerRank::Probing) {
            return None;
        }

        let may_be_demoted =
            drain.candidates.standing(successor.worker).is_some_and(|standing| standing.is_demoted);
        let is_new = |candidate: Candidate<'_>| {
            candidate.standing.rank == WorkerRank::Probing
                && (may_be_demoted || !candidate.standing.is_demoted)
        };
        let is_idle = |candidate: Candidate<'_>| {
            is_new(candidate)
                && candidate.standing.window > 0
                && candidate.broker.replica_count == candidate.broker.leader_count
        };
        let candidates = &mut drain.candidates;
        if let Ok(idle) = self.ask_candidates(proposal, candidates, id, |candidates, rng, shard| {
            candidates.choose(rng, shard, is_idle)
        }) {
            return Some(Decision::Start(ShardEvent::MoveRequested(idle.worker)));
        }

        let busy = self.ask_candidates(proposal, candidates, id, |candidates, rng, shard| {
            candidates.choose(rng, shard, is_new)
        });
        busy.ok().map(|_| Decision::Wait)
    }
}

impl Drain {
    /// `None` if the worker keeps its shards for now.
    fn begin_round<C: ControllerContext>(
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
    ) -> Option<Drain> {
        let image = proposal.image();
        let now = proposal.now();
        let is_leaving = image.broker(worker)?.in_controlled_shutdown;
        let is_marked = image.broker_mark(worker).is_some() && !image.balancer_settings().is_paused;
        let has_shards = image.topics().broker_counts(worker).replicas > 0;

        let state = proposal.managers_mut().shards.worker_mut(worker);
        state.drain_start =
            ((is_leaving || is_marked) && has_shards).then(|| state.drain_start.unwrap_or(now));
        let waits_for_trials = now.since(state.drain_start?) < TRIAL_WAIT;

        // A drain does not wait for a trial to settle. But on read-only storage every trial opens,
        // so a drain that has time waits for a worker that has failed before.
        let state = &proposal.managers().shards;
        let health = |id| state.workers.get(&id).map(|worker| &worker.health);
        let must_settle =
            |id| !is_leaving && health(id).is_some_and(|health| health.was_suspended());

        let mut candidates = current_candidates(proposal);
        candidates.trust(|id| {
            !must_settle(id) && health(id).is_some_and(|health| health.has_opened_shard())
        });
        for (id, standing) in candidates.standings_mut().filter(|(id, _)| must_settle(*id)) {
            standing.window = state.accepts_move(proposal.image(), id).into();
        }
        Some(Drain { worker, is_leaving, waits_for_trials, candidates })
    }

    /// Whether a move to `target` is a trial that the drain no longer waits for.
    fn has_given_up_on(&self, target: NodeId) -> bool {
        match self.candidates.standing(target).map(|standing| standing.rank) {
            Some(WorkerRank::Trusted) | None => false,
            Some(WorkerRank::Probing) => !self.waits_for_trials,
            Some(WorkerRank::Suspended | WorkerRank::Ejected) => true,
        }
    }
}
