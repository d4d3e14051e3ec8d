//! Chooses the next worker of a shard that nobody serves.
//!
//! The shard goes to the best [candidate](OwnerCandidates), but that preference has a limit: the
//! shards of a mass restart would pile up on the few trusted workers, and crash those too. So a
//! shard *spills over* to a probing worker that is emptier. If that worker's window is full, the
//! shard waits, for at most [`WAIT_MAX`].
//!
//! A [suspect](super::health::suspect) waits for a worker whose crash would be new evidence.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::PartitionId;
use quorate_metadata::shards::ShardPhase;
use quorate_types::{MonoTime, NodeId};

use super::candidates::{Candidate, ChosenOwner, NoOwner, OwnerCandidates};
use super::failures::{current_failure, end_quarantine, record_no_owner};
use super::health::suspect::{CrashHistory, FailedTest, Suspicion};
use super::health::{SETTLE_TIME, WAIT_MAX};
use super::workers::{is_opening, is_preparing};
use super::{ShardControlManager, ShardEvent, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};

/// If no test has begun for this long, a suspect accepts any worker. Some clusters are never quiet.
const TEST_WAIT_MAX: Duration = Duration::from_secs(30);

/// The order in which a pass offers the workers to the unowned shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// The suspects that need a worker while it is still empty.
    SecondTests,
    /// The shards that need no test. They make controls of the new workers.
    Ordinary,
    Tests,
}

impl Turn {
    pub(super) const ALL: [Turn; 3] = [Turn::SecondTests, Turn::Ordinary, Turn::Tests];
}

/// The shards that a pass has left waiting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Backlog {
    /// Since when ordinary shards have waited in every pass.
    waiting_since: Option<MonoTime>,
    /// The fewest crashes of a suspect that waits for an empty worker; 0 for an untested one.
    fewest_crashes: Option<u16>,
    /// Whether a shard waits only for an `open`, so that the next pass should follow soon.
    pub(super) is_urgent: bool,
}

/// The state of consecutive assignments.
pub(super) struct Assignments<'a> {
    pub(super) candidates: &'a mut OwnerCandidates,
    pub(super) turn: Turn,
    pub(super) backlog: &'a mut Backlog,
}

impl<C: ControllerContext> ShardControlManager<'_, C> {
    /// Gives an unowned shard to a worker, unless it has to wait. Returns whether it did.
    pub(super) fn assign_shard(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
    ) -> Result<bool, EarlyReturn> {
        let shard = proposal.managers().shards.shards.get(&id);
        if pass.candidates.is_empty() || shard.is_some_and(|it| !it.is_due(proposal.now())) {
            return Ok(false);
        }

        match self.next_owner(proposal, pass, id) {
            Ok(Some(worker)) => {
                end_quarantine(proposal, id)?;
                push_shard_event(
                    proposal,
                    id,
                    ShardPhase::Unowned,
                    ShardEvent::WorkerChosen(worker),
                )?;
                Ok(true)
            }
            Ok(None) => Ok(false),
            Err(reason) => record_no_owner(proposal, id, &reason).map(|()| false),
        }
    }

    /// The same for a single shard, outside of a pass.
    pub(super) fn assign_shard_now(
        &self,
        proposal: &mut Proposal<'_, C>,
        candidates: &mut OwnerCandidates,
        id: PartitionId,
    ) -> Result<(), EarlyReturn> {
        for turn in Turn::ALL {
            let pass = &mut Assignments { candidates, turn, backlog: &mut Backlog::default() };
            if self.assign_shard(proposal, pass, id)? {
                break;
            }
        }
        Ok(())
    }

    /// The worker that the caller must give the shard to; `None` if the shard waits.
    pub(super) fn next_owner(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
    ) -> Result<Option<NodeId>, NoOwner> {
        let (failure, history) = current_failure(proposal, id);

        // Quarantines end one at a time, or their shards could crash all workers at once.
        if let Some(end) = failure.quarantine_end.filter(|_| history.is_suspect()) {
            let state = &proposal.managers().shards;
            let is_flaky = failure
                .worker
                .is_some_and(|(it, _)| state.is_flaky(proposal.image(), it, proposal.now()));
            let is_due =
                end <= proposal.wall_time() || state.crashes.ends_quarantine(id, history, is_flaky);
            let mut alive = state.workers.iter().filter(|(_, worker)| worker.crash.is_none());
            if !is_due || alive.any(|(id, worker)| worker.is_testing(proposal.image(), *id)) {
                return Ok(None);
            }
        }

        let tester = match pass.turn {
            Turn::Ordinary if history.suspicion() != Suspicion::Isolated => {
                return self.choose_or_spill(proposal, pass, id, history);
            }
            Turn::SecondTests if history.failed_test() == FailedTest::OnControl => {
                self.choose_tester(proposal, pass, id, |it| it.is_empty() && it.tier.is_sound())
            }
            Turn::Tests if history.is_suspect() => self.choose_test(proposal, pass, id, history)?,
            _ => None,
        };

        if let Some(worker) = tester {
            let now = proposal.now();
            let state = &mut proposal.managers_mut().shards;
            state.worker_mut(worker).activity.on_test_started(id);
            state.last_test = now;
            pass.candidates.add_test(worker);
        }
        Ok(tester)
    }

    fn choose_or_spill(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
        history: CrashHistory,
    ) -> Result<Option<NodeId>, NoOwner> {
        // Otherwise workers in crash loops would pass the same shards around for ever.
        let needs_peer = history.crash_count() > 0;
        let needs_control = history.is_suspect();

        let now = proposal.now();
        let since = proposal.managers().shards.backlog.waiting_since.unwrap_or(now);
        let can_wait = now.since(since) < WAIT_MAX;
        let is_worker_expected = is_worker_expected(proposal);

        let (best, spill) =
            self.ask_candidates(proposal, pass.candidates, id, |it, rng, shard| {
                let best = it.choose(rng, shard, |_| true)?;

                // A shard that has just failed must not be the trial of the next broken worker.
                let can_spill = can_wait && shard.failed_on.is_empty();
                Ok((
                    best,
                    if can_spill { it.choose_spill(rng, shard, best, needs_peer) } else { None },
                ))
            })?;
        let standing_of = |chosen: ChosenOwner| pass.candidates.standing(chosen.worker);
        if needs_control && !standing_of(best).is_some_and(|it| it.is_control) {
            return Ok(None);
        }

        let chosen = spill.unwrap_or(best);
        let is_free = standing_of(chosen).is_some_and(|it| {
            !it.is_testing
                && (spill.is_none() || it.window > 0)
                && (it.is_control || !needs_control)
        });

        // A shard that waits counts too, so that only the worker's share waits for it.
        pass.candidates.add_shard(chosen.worker);
        if can_wait && (!is_free || is_worker_expected) {
            pass.backlog.waiting_since = Some(since);
            pass.backlog.is_urgent |= !needs_control;
            return Ok(None);
        }
        Ok(Some(chosen.worker))
    }

    /// A quiet control for a suspect, or else an empty worker that may become a control.
    fn choose_test(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
        history: CrashHistory,
    ) -> Result<Option<NodeId>, NoOwner> {
        let best = self.choose_worker(proposal, pass.candidates, id)?;
        let now = proposal.now();
        let state = &proposal.managers().shards;
        let waited = now.since(state.crashes.last_crash_of(id).unwrap_or(state.active_since));
        let is_overdue = waited.min(now.since(state.last_test)) >= TEST_WAIT_MAX;
        let is_next = state.backlog.fewest_crashes == Some(history.crash_count());

        // The worker that it has crashed is about to restart, and will be empty.
        if history.failed_test() == FailedTest::OnControl && waited < WAIT_MAX {
            return Ok(None);
        }

        // A worker in a crash loop gives poor evidence, so it is used only for lack of a better control.
        let has_control = pass.candidates.standing(best.worker).is_some_and(|it| it.is_control);
        let is_fit = |it: Candidate<'_>| {
            it.tier.is_peer_of(best.tier) || (!has_control && it.tier.is_sound())
        };

        // A withheld shard that is left although there is a control waits for an emptier worker.
        if history.suspicion() == Suspicion::Isolated || !has_control {
            pass.backlog.is_urgent |= has_control && history.probation().is_zero();
            let quiet = quiet_controls(proposal, pass.candidates, history.probation());
            let is_wanted = |it: Candidate<'_>| is_fit(it) && quiet.contains(&it.broker.id);
            if let Some(worker) = self.choose_tester(proposal, pass, id, is_wanted) {
                return Ok(Some(worker));
            }
        }

        // Crashing a second empty worker proves nothing. It is risked only if no control is in the
        // making, and in turns, so that a shard that crashes cannot keep a healthy one from its test.
        let is_untested = history.failed_test() == FailedTest::None;
        let is_in_use = |it: Candidate<'_>| is_fit(it) && !it.is_empty();
        let is_in_line = is_untested
            || (waited >= SETTLE_TIME
                && !has_control
                && !pass.candidates.has_silent_worker()
                && self.choose_tester(proposal, pass, id, is_in_use).is_none());
        if is_in_line {
            let fewest = pass.backlog.fewest_crashes.get_or_insert(u16::MAX);
            *fewest = if is_untested { 0 } else { history.crash_count().min(*fewest) };
        }

        let can_go_first = is_untested || (is_in_line && is_next);
        Ok(self.choose_tester(proposal, pass, id, |it| {
            let is_free = can_go_first && it.is_empty() && !it.standing.has_dying_predecessor;
            it.tier.is_peer_of(best.tier) && (is_free || is_overdue)
        }))
    }

    /// The best worker that `is_wanted` accepts, and that is not testing a suspect.
    fn choose_tester(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
        is_wanted: impl Fn(Candidate<'_>) -> bool,
    ) -> Option<NodeId> {
        let chosen = self.ask_candidates(proposal, pass.candidates, id, |it, rng, shard| {
            let is_free = |it: Candidate<'_>| !it.standing.is_testing && is_wanted(it);

            // Most suspects find no worker in most passes. The reason for that would cost a call of
            // the placer for each dead registration, of which a crash loop leaves hundreds.
            if !it.has_candidate(shard, is_free) {
                return Ok(None);
            }
            it.choose_emptiest(rng, shard, is_free).map(Some)
        });
        chosen.ok().flatten().map(|chosen| chosen.worker)
    }
}

/// The controls that receive no shard, and have survived their last `open` for `probation`.
fn quiet_controls<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    candidates: &mut OwnerCandidates,
    probation: Duration,
) -> Vec<NodeId> {
    let image = proposal.image();
    let workers = &proposal.managers().shards.workers;

    let mut quiet = Vec::new();
    for (id, standing) in
        candidates.standings_mut().filter(|(_, it)| it.is_control && !it.is_testing)
    {
        let is_receiving = || is_preparing(image, id) || is_opening(image, id);
        if workers.get(&id).is_some_and(|it| it.activity.is_quiet_for(probation))
            && !*standing.is_receiving.get_or_insert_with(is_receiving)
        {
            quiet.push(id);
        }
    }
    quiet
}

/// Whether a worker with an id of its own has restarted, and can register now that the session of
/// its previous process has ended.
fn is_worker_expected<C: ControllerContext>(proposal: &Proposal<'_, C>) -> bool {
    let managers = proposal.managers();
    managers.shards.cold_start.expected_workers().any(|id| {
        managers.isr_removals.is_leaving_isrs(id)
            || proposal.image().broker(id).is_some_and(|worker| worker.fenced)
    })
}
