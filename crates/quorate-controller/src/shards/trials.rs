//! Starts *trials*: moves one healthy shard to a probing worker, to see whether the worker works.
//!
//! A new worker is ready only after its trial, which stops the rollout of a bad release, and an
//! ejection ends only with a trial. Neither can depend on the balancer, which may be paused, and
//! moves nothing if there are fewer shards than workers.
//!
//! A worker passes without a trial if it is marked, or if there is no shard that it may own. A
//! single corrupt shard does not stop a rollout, but an outage of the storage does.

use std::sync::Arc;
use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::shards::{EjectionCause, ShardPhase};
use quorate_metadata::{PartitionId, Topic};
use quorate_types::NodeId;

use super::candidates::OwnerCandidates;
use super::failures::keeps_failing;
use super::placement::{current_candidates, spend_budget_for_workers};
use super::{ShardControlManager, ShardEvent, WorkerRank, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};

/// The minimum session age for a trial, so that a crash at startup interrupts no served shard.
const TRIAL_DELAY: Duration = Duration::from_secs(2);

/// How many shards of each topic are considered for a trial.
const TRIAL_SAMPLES: usize = 64;

enum TrialShard {
    Found(PartitionId, ShardPhase),
    /// The shards that the worker may own are moving or have just failed, or the search continues.
    Later,
    None,
}

/// The progress of a search for a trial's shard. Each topic costs a pass over all workers, so a
/// search in a large cluster takes several heartbeats.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TrialSearch {
    next_topic: Arc<str>,
    /// Whether the worker may own a shard that cannot move now.
    has_busy_shard: bool,
    has_skipped_shard: bool,
}

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Starts the trial of an active worker if a trial is due. `is_requested` says that the worker
    /// is not ready yet. Returns `true` if the worker has passed a trial, or cannot be given any.
    pub(crate) fn continue_trial(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
        is_requested: bool,
    ) -> Result<bool, EarlyReturn> {
        // A search that is interrupted starts again, because the topics that it has passed can get
        // suitable shards meanwhile.
        let search = proposal.managers_mut().shards.worker_mut(worker).trial_search.take();

        let image = proposal.image();
        let state = &proposal.managers().shards;
        if state.worker_rank(worker) == WorkerRank::Trusted || image.broker_mark(worker).is_some() {
            return Ok(true);
        }

        let is_due = match image.worker_ejection(worker) {
            None => is_requested,
            Some(ejection) => ejection.cause == EjectionCause::FailedShards,
        };
        if !is_due || !state.accepts_move(image, worker) {
            return Ok(false);
        }

        let shard = self.find_trial_shard(proposal, worker, search.unwrap_or_default());
        spend_budget_for_workers(proposal);

        let state = proposal.managers_mut().shards.worker_mut(worker);
        match shard {
            TrialShard::Found(id, phase) if state.activity.session_age() >= TRIAL_DELAY => {
                push_shard_event(proposal, id, phase, ShardEvent::MoveRequested(worker))?;
                Ok(false)
            }
            TrialShard::Found(..) | TrialShard::Later => Ok(false),
            TrialShard::None => {
                state.health.on_trial_impossible();
                Ok(true)
            }
        }
    }

    /// Looks for a healthy shard of another worker that `worker` may own.
    fn find_trial_shard(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: NodeId,
        mut search: TrialSearch,
    ) -> TrialShard {
        let mut candidates = current_candidates(proposal);
        if candidates.standing(worker).is_none() {
            return TrialShard::Later;
        }

        let image = proposal.image().clone();
        let first_topic = search.next_topic.clone();
        let topics = image.topics().iter_from(&first_topic);
        let topics =
            topics.filter(|topic| topic.is_single_owner() && !image.is_being_deleted(topic.id()));
        for (searched_count, topic) in topics.enumerate() {
            if searched_count > 0 && proposal.is_budget_spent() {
                search.next_topic = topic.name().clone();
                proposal.managers_mut().shards.worker_mut(worker).trial_search = Some(search);
                return TrialShard::Later;
            }

            let found = self.search_topic(proposal, &mut candidates, &mut search, topic, worker);
            if let Some((id, phase)) = found {
                return TrialShard::Found(id, phase);
            }
        }
        if search.has_busy_shard { TrialShard::Later } else { TrialShard::None }
    }

    fn search_topic(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        search: &mut TrialSearch,
        topic: Topic<'_>,
        worker: NodeId,
    ) -> Option<(PartitionId, ShardPhase)> {
        let first = PartitionId::new(topic.id(), 0);
        let is_allowed =
            self.ask_candidates(proposal, candidates, first, |candidates, _, shard| {
                candidates.list(shard).any(|candidate| candidate.broker.id == worker)
            });
        if !is_allowed {
            return None;
        }

        // Start at random, so that no single shard is interrupted by every trial, or fails them
        // all.
        let count = topic.partition_count();
        let start = proposal.rng().index(count.max(1)) as i32;
        let shards = topic.partitions_from(start).chain(topic.partitions());
        let shards = shards
            .map(|(index, shard)| (PartitionId::new(topic.id(), index), ShardPhase::of(&shard)));
        let mut samples: Vec<_> = shards.take(TRIAL_SAMPLES.min(count)).collect();

        // Prefer shards with load, because an idle shard would stay open on read-only storage.
        samples
            .sort_by_key(|(id, _)| proposal.managers().loads.get(*id).is_none_or(|load| load == 0));

        for (id, phase) in samples {
            let failure = proposal.image().shard_failure(id);
            let is_quarantined = failure.as_ref().is_some_and(|failure| failure.is_quarantined());
            if phase.serving_owner() == Some(worker) || is_quarantined {
                continue;
            }

            let chosen = self.ask_candidates(proposal, candidates, id, |candidates, rng, shard| {
                candidates.choose(rng, shard, |candidate| candidate.broker.id == worker)
            });
            if chosen.is_err() {
                continue;
            }

            // One corrupt shard must not block a rollout, but an outage of the storage must.
            if !search.has_skipped_shard && was_broken_before(proposal, id, worker) {
                search.has_skipped_shard = true;
                continue;
            }

            let state = &proposal.managers().shards;
            if matches!(phase, ShardPhase::Open { owner } if !state.is_on_trial(proposal.image(), owner))
                && failure.is_none()
                && state.shards.get(&id).is_none_or(|shard| shard.can_move(proposal.now()))
            {
                return Some((id, phase));
            }
            search.has_busy_shard = true;
        }
        None
    }
}

/// Whether a shard is broken for another reason than this worker.
fn was_broken_before<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    id: PartitionId,
    worker: NodeId,
) -> bool {
    let state = &proposal.managers().shards;
    let has_failed_elsewhere = state.shards.get(&id).is_some_and(|shard| {
        let times = shard.failure_times().zip(state.workers.get(&worker));
        times.is_some_and(|((first, _), worker)| first < worker.activity.session_start())
    });
    has_failed_elsewhere && keeps_failing(proposal.image(), id)
}
