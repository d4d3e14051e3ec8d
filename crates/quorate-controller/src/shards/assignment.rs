//! Chooses the next worker of a shard that nobody serves.
//!
//! The shard goes to the best [candidate](OwnerCandidates), but that preference has a limit: the
//! shards of a mass restart would pile up on the few trusted workers, and crash those too. So a
//! shard *spills over* to a probing worker that is emptier. If that worker's window is full, the
//! shard waits, for at most [`MAX_ASSIGNMENT_WAIT`].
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
use super::health::suspect::{CrashHistory, ProvenProcesses, Suspicion, Tester};
use super::placement::spend_budget_for_workers;
use super::workers::{WorkerLocation, is_opening, is_preparing};
use super::{ShardControlManager, ShardEvent, WorkerRank, push_shard_event};
use crate::context::{ControllerContext, ManagerProposal};

/// How long unowned shards wait for a probing or restarting worker. A longer wait spreads the
/// shards more evenly, but they are unavailable meanwhile.
const MAX_ASSIGNMENT_WAIT: Duration = Duration::from_secs(10);

/// The order in which a pass offers the workers to the unowned shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// The suspects that need a worker while it is still empty.
    SecondTests,
    /// The shards that need no test. When they settle, their processes are proven and can run
    /// tests.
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
    /// The fewest failed tests among the suspects for which no proven process exists.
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
    /// Assigns an unowned shard, unless the shard has to wait. Returns whether it was assigned.
    pub(super) fn assign_shard(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
    ) -> Result<bool, EarlyReturn> {
        let shard = proposal.managers().shards.shards.get(&id);
        if pass.candidates.is_empty() || shard.is_some_and(|shard| !shard.is_due(proposal.now())) {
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

    /// Tries to assign a single shard, outside of a pass.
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
            Turn::SecondTests if history.suspicion() == Suspicion::FailedOnProven => {
                // A worker in a crash loop would fail the test with any shard. It qualifies only if
                // it ran the previous test, because this shard may then be the cause of the loop.
                let image = proposal.image().clone();
                let location = |id| image.broker(id).map(WorkerLocation::of);
                let last_tester = failure.worker.and_then(|(id, _)| location(id));
                let is_fit = |candidate: Candidate<'_>| {
                    candidate.is_empty()
                        && candidate.tier.is_sound()
                        && (candidate.standing.rank != WorkerRank::Ejected
                            || location(candidate.broker.id) == last_tester)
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
        // A second crash would make the shard a suspect.
        let avoids_crash_loops = history.suspicion() == Suspicion::Involved;

        let now = proposal.now();
        let since = proposal.managers().shards.backlog.waiting_since.unwrap_or(now);
        let can_wait = now.since(since) < MAX_ASSIGNMENT_WAIT;

        let (best, spill) =
            self.ask_candidates(proposal, pass.candidates, id, |candidates, rng, shard| {
                // A shard that has just failed must not be the trial of the next broken worker.
                if !shard.failed_on.is_empty() {
                    return Ok((candidates.choose_emptiest(rng, shard, |_| true)?, None));
                }

                let best = candidates.choose(rng, shard, |_| true)?;
                let spill =
                    can_wait.then(|| candidates.choose_spill(rng, shard, best, avoids_crash_loops));
                Ok((best, spill.flatten()))
            })?;

        let worker = spill.unwrap_or(best).worker;
        let standing = pass.candidates.standing(worker);
        let is_testing = standing.is_some_and(|standing| standing.is_testing);
        let is_window_full =
            spill.is_some() && standing.is_some_and(|standing| standing.window == 0);

        // A waiting shard counts as assigned, so that no more than its share waits for a worker.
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
        let has_proven =
            pass.candidates.standing(best.worker).is_some_and(|standing| standing.is_proven);
        pass.backlog.is_urgent |= history.crash_delay().is_zero()
            && pass
                .candidates
                .standings()
                .any(|(_, standing)| standing.is_proven && standing.is_testing);

        // A worker in a crash loop gives poor evidence, so it is used only if no process is proven.
        let is_fit = |candidate: Candidate<'_>| {
            candidate.tier.is_peer_of(best.tier) || (!has_proven && candidate.tier.is_sound())
        };

        // A worker in a later tier that owns shards can run tests once its suspension has ended.
        let mut has_used_worker = false;
        let mut used_levels = Vec::new();
        self.ask_candidates(proposal, pass.candidates, id, |candidates, _, shard| {
            for candidate in candidates.list(shard) {
                has_used_worker |= candidate.standing.is_proven || !candidate.is_empty();
                if is_fit(candidate) && !candidate.is_empty() {
                    used_levels.push(fill_level(candidate.broker));
                }
            }
        });

        let proven = if has_proven {
            ProvenProcesses::Present
        } else {
            // The suspects take turns, so that a crashing suspect cannot block the other tests.
            let failed_tests = history.failed_tests();
            let fewest = pass.backlog.fewest_failed_tests.get_or_insert(failed_tests);
            *fewest = failed_tests.min(*fewest);
            let is_next =
                proposal.managers().shards.backlog.fewest_failed_tests == Some(failed_tests);

            let is_expected = !is_next
                || has_used_worker
                || pass.candidates.has_full_worker()
                || has_silent_owner(proposal);
            if is_expected { ProvenProcesses::Expected } else { ProvenProcesses::Missing }
        };

        let state = &proposal.managers().shards;
        let since = state.shards.get(&id).map_or(state.active_since, |shard| shard.due_since());
        let mut testers = list_testers(proposal, pass.candidates, history.crash_delay());
        testers.retain(|_, tester| history.accepts(*tester, proven, proposal.now().since(since)));

        // Tests must not overload a worker while others have room.
        let mean_level = used_levels.iter().sum::<u64>() / used_levels.len().max(1) as u64;
        let is_wanted = |candidate: Candidate<'_>| {
            is_fit(candidate)
                && fill_level(candidate.broker) <= mean_level * 5 / 4
                && testers.contains_key(&candidate.broker.id)
        };
        Ok(self.start_test(proposal, pass, id, is_wanted))
    }

    /// Starts a test on the best worker that `is_wanted` accepts and that is not already testing.
    fn start_test(
        &self,
        proposal: &mut Proposal<'_, C>,
        pass: &mut Assignments<'_>,
        id: PartitionId,
        is_wanted: impl Fn(Candidate<'_>) -> bool,
    ) -> Option<NodeId> {
        let is_free =
            |candidate: Candidate<'_>| !candidate.standing.is_testing && is_wanted(candidate);
        let chosen =
            self.ask_candidates(proposal, pass.candidates, id, |candidates, rng, shard| {
                // In most passes, most suspects find no worker. `choose` would explain why, which
                // calls the placer for each dead registration, and a crash loop leaves hundreds.
                if !candidates.list(shard).any(is_free) {
                    return None;
                }
                candidates.choose(rng, shard, is_free).ok()
            })?;

        proposal.managers_mut().shards.worker_mut(chosen.worker).activity.on_test_started(id);
        pass.candidates.add_test(chosen.worker);
        Some(chosen.worker)
    }
}

fn stays_in_quarantine<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    failure: &ShardFailure,
    history: CrashHistory,
) -> bool {
    let Some(end) = failure.quarantine_end else {
        return false;
    };

    let crashes = &proposal.managers().shards.crashes;
    let is_flaky = was_on_flaky_worker(proposal, failure);
    if !crashes.ends_quarantine(history, end, is_flaky, proposal.wall_time()) {
        return true;
    }

    // Quarantines end one at a time, or their shards could crash all workers at once.
    spend_budget_for_workers(proposal);
    let image = proposal.image();
    let state = &proposal.managers().shards;
    state.workers.iter().any(|(id, worker)| worker.crash.is_none() && worker.is_testing(image, *id))
}

/// The workers that could test a suspect with that `crash_delay`.
fn list_testers<C: ControllerContext>(
    proposal: &Proposal<'_, C>,
    candidates: &mut OwnerCandidates,
    crash_delay: Duration,
) -> BTreeMap<NodeId, Tester> {
    let image = proposal.image();
    let state = &proposal.managers().shards;

    let mut testers = BTreeMap::new();
    for (id, standing) in candidates.standings_mut().filter(|(_, standing)| !standing.is_testing) {
        let Some(activity) = state.workers.get(&id).map(|worker| &worker.activity) else {
            continue;
        };

        if standing.is_proven {
            let is_receiving = || is_preparing(image, id) || is_opening(image, id);
            let is_quiet = activity.is_quiet_for(crash_delay)
                && !activity.is_within_crash_delay()
                && !*standing.is_receiving.get_or_insert_with(is_receiving);
            let busy = Tester::BusyProven(state.crashes.time_since_crash(proposal.now()));
            testers.insert(id, if is_quiet { Tester::QuietProven } else { busy });
        } else if image.topics().broker_counts(id).replicas == 0
            && !state.has_dying_predecessor(image, id)
        {
            testers.insert(id, Tester::Empty(activity.session_age()));
        }
    }
    testers
}

/// Whether a worker with a fixed id has restarted, and can register now that the session of its
/// previous process has ended.
fn is_worker_expected<C: ControllerContext>(proposal: &Proposal<'_, C>) -> bool {
    let managers = proposal.managers();
    managers.shards.cold_start.expected_workers().any(|id| {
        managers.isr_removals.is_leaving_isrs(id)
            || proposal.image().broker(id).is_some_and(|worker| worker.fenced)
    })
}
