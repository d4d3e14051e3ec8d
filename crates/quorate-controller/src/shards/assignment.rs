//! Chooses the next worker of a shard that nobody serves.
//!
//! The shard goes to the best [candidate](OwnerCandidates), but that preference has a limit: the
//! shards of a mass restart would pile up on the few trusted workers, and crash those too. So a
//! shard *spills over* to a probing worker that is emptier. If that worker's window is full, the
//! shard waits, for at most [`WAIT_MAX`].
//!
//! A [suspect](super::health::suspect) waits for a worker whose crash would be new evidence.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::PartitionId;
use quorate_metadata::shards::{ShardFailure, ShardPhase};
use quorate_types::{MonoTime, NodeId};

use super::candidates::{Candidate, NoOwner, OwnerCandidates, fill_level};
use super::crashes::has_silent_owner;
use super::failures::{current_failure, end_quarantine, record_no_owner, was_on_flaky_worker};
use super::health::WAIT_MAX;
use super::health::suspect::{Controls, CrashHistory, Suspicion, Tester};
use super::workers::{WorkerLocation, is_opening, is_preparing};
use super::{ShardControlManager, ShardEvent, WorkerRank, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};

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
    /// The fewest failed tests of a suspect that has no control.
    fewest_failed_tests: Option<u16>,
    /// Whether a shard waits only for an `open`, so that the next pass should follow soon.
    pub(super) is_urgent: bool,
}

/// The state of consecutive assignments.
pub(super) struct Assignments<'a> {
    pub(super) candidates: &'a mut OwnerCandidates,
    pub(super) turn: Turn,
    /// Whether the crashes have stopped, so that suspects can count as ordinary shards.
    pub(super) allows_groups: bool,
    pub(super) backlog: Backlog,
}

impl Assignments<'_> {
    /// For single shards, outside of a pass.
    pub(super) fn new(candidates: &mut OwnerCandidates, turn: Turn) -> Assignments<'_> {
        Assignments { candidates, turn, allows_groups: false, backlog: Backlog::default() }
    }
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
            let pass = &mut Assignments::new(candidates, turn);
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
        if history.is_suspect() && stays_in_quarantine(proposal, &failure, history) {
            return Ok(None);
        }

        let is_in_group =
            pass.allows_groups && proposal.managers().shards.crashes.admits_to_group(history);
        let needs_test = history.is_suspect() && !is_in_group;
        match pass.turn {
            Turn::SecondTests if history.suspicion() == Suspicion::FailedOnControl => {
                // A crash loop would fail the test by itself, unless this shard may be its cause.
                let image = proposal.image().clone();
                let location = |id| image.broker(id).map(WorkerLocation::of);
                let last_tester = failure.worker.and_then(|(id, _)| location(id));
                let is_fit = |it: Candidate<'_>| {
                    it.is_empty()
                        && it.tier.is_sound()
                        && (it.standing.rank != WorkerRank::Ejected
                            || location(it.broker.id) == last_tester)
                };
                Ok(self.start_test(proposal, pass, id, is_fit))
            }
            Turn::Ordinary if !needs_test => self.choose_or_spill(proposal, pass, id, history),
            Turn::Tests if needs_test => self.find_test(proposal, pass, id, history),
            _ => Ok(None),
        }
    }

    fn choose_or_spill(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
        history: CrashHistory,
    ) -> Result<Option<NodeId>, NoOwner> {
        // A second crash would make a suspect of it.
        let avoids_crash_loops = history.suspicion() == Suspicion::Involved;

        let now = proposal.now();
        let since = proposal.managers().shards.backlog.waiting_since.unwrap_or(now);
        let can_wait = now.since(since) < WAIT_MAX;

        let (best, spill) =
            self.ask_candidates(proposal, pass.candidates, id, |it, rng, shard| {
                // A shard that has just failed must not be the trial of the next broken worker.
                if !shard.failed_on.is_empty() {
                    return Ok((it.choose_emptiest(rng, shard, |_| true)?, None));
                }

                let best = it.choose(rng, shard, |_| true)?;
                let spill = can_wait.then(|| it.choose_spill(rng, shard, best, avoids_crash_loops));
                Ok((best, spill.flatten()))
            })?;

        let worker = spill.unwrap_or(best).worker;
        let standing = pass.candidates.standing(worker);
        let is_testing = standing.is_some_and(|it| it.is_testing);
        let is_window_full = spill.is_some() && standing.is_some_and(|it| it.window == 0);

        // A shard that waits counts too, so that only the worker's share waits for it.
        pass.candidates.add_shard(worker);
        if is_testing || is_window_full || (can_wait && is_worker_expected(proposal)) {
            pass.backlog.waiting_since = Some(since);
            pass.backlog.is_urgent |= is_window_full;
            return Ok(None);
        }
        Ok(Some(worker))
    }

    /// Starts a test that the suspect [accepts](CrashHistory::accepts), if a worker is free for it.
    fn find_test(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
        history: CrashHistory,
    ) -> Result<Option<NodeId>, NoOwner> {
        let best = self.choose_worker(proposal, pass.candidates, id)?;
        let has_control = pass.candidates.standing(best.worker).is_some_and(|it| it.is_control);
        pass.backlog.is_urgent |= history.probation().is_zero()
            && pass.candidates.standings().any(|(_, it)| it.is_control && it.is_testing);

        // A worker in a crash loop gives poor evidence, so it is used only for lack of a control.
        let is_fit = |it: Candidate<'_>| {
            it.tier.is_peer_of(best.tier) || (!has_control && it.tier.is_sound())
        };

        // A worker in a later tier that has shards will be a control when its suspension has ended.
        let mut has_used_worker = false;
        let mut used_levels = Vec::new();
        self.ask_candidates(proposal, pass.candidates, id, |it, _, shard| {
            for candidate in it.list(shard) {
                has_used_worker |= candidate.standing.is_control || !candidate.is_empty();
                if is_fit(candidate) && !candidate.is_empty() {
                    used_levels.push(fill_level(candidate.broker));
                }
            }
        });

        let controls = if has_control {
            Controls::Present
        } else {
            // The suspects take turns, so that one that crashes cannot keep the others from a test.
            let failed_tests = history.failed_tests();
            let fewest = pass.backlog.fewest_failed_tests.get_or_insert(failed_tests);
            *fewest = failed_tests.min(*fewest);
            let is_next =
                proposal.managers().shards.backlog.fewest_failed_tests == Some(failed_tests);

            let is_expected = !is_next
                || has_used_worker
                || pass.candidates.has_full_worker()
                || has_silent_owner(proposal);
            if is_expected { Controls::Expected } else { Controls::Missing }
        };

        let state = &proposal.managers().shards;
        let since = state.shards.get(&id).map_or(state.active_since, |it| it.due_since());
        let mut testers = list_testers(proposal, pass.candidates, history.probation());
        testers.retain(|_, tester| history.accepts(*tester, controls, proposal.now().since(since)));

        // Tests must not overload a worker while others have room.
        let mean_level = used_levels.iter().sum::<u64>() / used_levels.len().max(1) as u64;
        let is_wanted = |it: Candidate<'_>| {
            is_fit(it)
                && fill_level(it.broker) <= mean_level * 5 / 4
                && testers.contains_key(&it.broker.id)
        };
        Ok(self.start_test(proposal, pass, id, is_wanted))
    }

    /// Starts a test on the best worker that `is_wanted` accepts, and that is not running another.
    fn start_test(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
        is_wanted: impl Fn(Candidate<'_>) -> bool,
    ) -> Option<NodeId> {
        let is_free = |it: Candidate<'_>| !it.standing.is_testing && is_wanted(it);
        let chosen = self.ask_candidates(proposal, pass.candidates, id, |it, rng, shard| {
            // Most suspects find no worker in most passes. The reason for that would cost a call of
            // the placer for each dead registration, of which a crash loop leaves hundreds.
            if !it.list(shard).any(is_free) {
                return None;
            }
            it.choose(rng, shard, is_free).ok()
        })?;

        proposal.managers_mut().shards.worker_mut(chosen.worker).activity.on_test_started(id);
        pass.candidates.add_test(chosen.worker);
        Some(chosen.worker)
    }
}

fn stays_in_quarantine<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    failure: &ShardFailure,
    history: CrashHistory,
) -> bool {
    let Some(end) = failure.quarantine_end else {
        return false;
    };

    let image = proposal.image();
    let state = &proposal.managers().shards;
    let is_flaky = was_on_flaky_worker(proposal, failure);
    if !state.crashes.ends_quarantine(history, end, is_flaky, proposal.wall_time()) {
        return true;
    }

    // Quarantines end one at a time, or their shards could crash all workers at once.
    state.workers.iter().any(|(id, worker)| worker.crash.is_none() && worker.is_testing(image, *id))
}

/// The workers that could test a suspect with that `probation`.
fn list_testers<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    candidates: &mut OwnerCandidates,
    probation: Duration,
) -> BTreeMap<NodeId, Tester> {
    let image = proposal.image();
    let state = &proposal.managers().shards;

    let mut testers = BTreeMap::new();
    for (id, standing) in candidates.standings_mut().filter(|(_, it)| !it.is_testing) {
        let Some(activity) = state.workers.get(&id).map(|worker| &worker.activity) else {
            continue;
        };

        if standing.is_control {
            let is_receiving = || is_preparing(image, id) || is_opening(image, id);
            let is_quiet = activity.is_quiet_for(probation)
                && !activity.is_on_probation()
                && !*standing.is_receiving.get_or_insert_with(is_receiving);
            let busy = Tester::BusyControl(state.crashes.time_since_crash(proposal.now()));
            testers.insert(id, if is_quiet { Tester::QuietControl } else { busy });
        } else if image.topics().broker_counts(id).replicas == 0
            && !state.has_dying_predecessor(image, id)
        {
            testers.insert(id, Tester::Empty(activity.session_age()));
        }
    }
    testers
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
