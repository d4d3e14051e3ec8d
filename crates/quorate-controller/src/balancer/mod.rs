//! Runs a [`Balancer`](quorate_placement::balancer::Balancer) in the active controller.
//!
//! The balancer makes metadata-only changes: it moves shards and leaderships. The
//! [mover](crate::mover) moves replicas. A periodic task takes these steps, for one plan at a time:
//!
//! 1. Skip planning unless workers own shards, a marked broker leads, or leaders should return to
//!    their preferred replicas. Also skip it if the last plan was empty and nothing has changed.
//! 2. Hand a job with a clone of the image to the driver, which runs the job on another
//!    thread.
//! 3. Poll for the result, check each move against the current state, and start the moves that are
//!    still allowed.
//!
//! # Rules
//!
//! - **The balancer's code never runs on the event loop.** A plan for a large cluster takes longer
//!   than a heartbeat may wait, and a user's balancer may hang.
//! - **Failed moves are retried with exponential backoff.** Meanwhile the view shows their shards
//!   as not movable, so every balancer chooses other shards.
//! - **Only healthy workers receive shards.** The view shows a worker as cordoned while it is on
//!   trial, failing or ejected. Of the moves to a new worker only the first is started, as its
//!   trial.
//! - **The controller drains workers itself,** so that a worker can leave whatever the balancer
//!   does. The view shows their shards as not movable.
//! - **Nothing here is replicated.** Marks, settings and moves in flight are in the log, so a new
//!   controller plans anew.

mod plan;
mod recent_moves;
mod steady_loads;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::EarlyReturn;
use quorate_metadata::balancing::BalancerSettings;
use quorate_metadata::{MetadataImage, PartitionId};
use quorate_placement::balancer::{Move, MoveLimits};
use quorate_types::{BrokerEpoch, MonoTime, NodeId};

use self::plan::{CheckedPlan, Conditions, PlanInput};
use self::recent_moves::RecentMoves;
use self::steady_loads::SteadyLoads;
use crate::planner::{BUSY_INTERVAL, IDLE_INTERVAL, POLL_INTERVAL, Planner};
use crate::quorum_controller::Proposal;
use crate::{BalancerEvent, BalancerStatus, ManagerState, QuorumController};

/// The capacity of the event queue. New events are dropped while the queue is full.
const MAX_EVENTS: usize = 16;

/// A broker counts as in sync if this share of its replicas is in the ISR. If all replicas were
/// required, a single reassignment would keep every leadership away from the broker.
const IN_SYNC_PERCENT: usize = 90;

/// The balancer's state in the active controller. The state is lost when the controller steps down.
#[derive(Debug, Default)]
pub struct BalancerState {
    events: VecDeque<BalancerEvent>,
    planner: Planner<CheckedPlan>,
    next_leader_moves: MonoTime,
    is_balancing: bool,
    /// Since when each worker has been active, or each broker in sync.
    in_sync_since: BTreeMap<(NodeId, BrokerEpoch), MonoTime>,
    loads: SteadyLoads,
    recent_moves: RecentMoves,
    /// The mover's task writes the parts about replicas and disks.
    pub(crate) status: BalancerStatus,
}

/// The progress of starting the moves of a plan.
#[derive(Clone)]
struct StartedMoves {
    plan: Arc<CheckedPlan>,
    /// The position of the next move.
    next: usize,
    /// The positions of the moves that were started.
    started: Vec<usize>,
}

impl BalancerState {
    /// Removes and returns the oldest queued event, for the driver to log. `RaftController` and
    /// the full node do that.
    pub fn take_event(&mut self) -> Option<BalancerEvent> {
        self.events.pop_front()
    }

    /// The balancer's counters, and the reasons why it is blocked.
    pub fn status(&self) -> &BalancerStatus {
        &self.status
    }

    /// Counts and reports the moves that were started, and counts those that were dropped.
    pub(crate) fn report_moves(
        &mut self,
        image: &MetadataImage,
        started: &[Move],
        dropped_count: usize,
    ) {
        self.status.dropped_move_count += dropped_count as u64;
        for started in started {
            *self.status.started_moves.entry(started.reason.name()).or_default() += 1;
        }
        if let Some(event) = BalancerEvent::for_moves(image, started) {
            self.push_event(event);
        }
    }

    pub(crate) fn push_event(&mut self, event: BalancerEvent) {
        if self.events.len() < MAX_EVENTS {
            self.events.push_back(event);
        }
    }

    /// Updates the status for a plan that has ended. Returns its result, except for a failure that
    /// was reported before.
    fn on_plan_ended(
        &mut self,
        result: Result<CheckedPlan, String>,
        now: MonoTime,
        interval: Duration,
    ) -> Option<Result<CheckedPlan, String>> {
        let has_moves = result.as_ref().is_ok_and(|plan| !plan.moves.is_empty());
        let is_busy = result.is_ok() && (has_moves || self.status.moves_in_flight > 0);
        self.planner.delay_until(now + plan_interval(is_busy, interval));

        self.status.plan_count += 1;
        self.status.last_plan_time = self.planner.last_plan_time;
        self.status.failed_plan_count += u64::from(result.is_err());
        match result {
            Ok(plan) => {
                self.is_balancing = plan.is_balancing;
                self.status.dropped_move_count += plan.refused_count as u64;
                self.set_failure(plan.refusal.clone());

                let mut obstacles = plan.obstacles.clone();
                obstacles.extend(self.recent_moves.obstacles(now));
                self.set_obstacles(obstacles);
                Some(Ok(plan))
            }
            Err(reason) => {
                // The same failure is reported only once.
                if self.status.failure.as_ref() == Some(&reason) {
                    return None;
                }
                self.set_failure(Some(reason.clone()));
                Some(Err(reason))
            }
        }
    }

    fn set_failure(&mut self, failure: Option<String>) {
        if let Some(reason) = failure.as_ref().filter(|_| failure != self.status.failure) {
            self.push_event(BalancerEvent::PlanFailed { reason: reason.clone() });
        }
        self.status.failure = failure;
    }

    fn set_obstacles(&mut self, obstacles: Vec<String>) {
        // The texts contain counts that change with each plan, so log them only when the list of
        // obstacles grows.
        if obstacles.len() > self.status.obstacles.len() {
            self.push_event(BalancerEvent::Blocked { obstacles: obstacles.clone() });
        }
        self.status.obstacles = obstacles;
    }

    fn update_in_sync_times(&mut self, image: &MetadataImage, now: MonoTime) {
        let in_sync = image.brokers().filter(|broker| {
            let counts = image.topics().broker_counts(broker.id);
            let has_caught_up = counts.isr_members * 100 >= counts.replicas * IN_SYNC_PERCENT;
            broker.is_active() && (has_caught_up || broker.is_worker())
        });
        let keys = in_sync.map(|broker| (broker.id, broker.epoch));
        let since = |key| self.in_sync_since.get(&key).copied().unwrap_or(now);
        self.in_sync_since = keys.map(|key| (key, since(key))).collect();
    }

    /// What the next plan depends on; `None` if there is nothing to balance.
    fn plan_input(
        &self,
        image: &MetadataImage,
        managers: &ManagerState,
        settings: BalancerSettings,
        now: MonoTime,
    ) -> Option<PlanInput> {
        let leads = |id| image.topics().broker_counts(id).leaders > 0;
        let workers = || image.workers().map(|broker| broker.id);
        let moves_leaders = (settings.returns_leaders && image.topics().not_preferred_count() > 0)
            || image.marked_brokers().any(|(id, _)| !image.is_worker(id) && leads(id));
        if settings.is_paused || !(moves_leaders || workers().any(leads)) {
            return None;
        }

        let is_excluded = |id: &NodeId| !managers.accepts_shard_moves(image, *id, now);
        let in_sync_for: BTreeMap<_, _> =
            self.in_sync_since.iter().map(|((id, _), since)| (*id, now.since(*since))).collect();
        let delay_of = |id| match image.worker(id) {
            Some(_) => settings.fill_delay,
            None => settings.leader_return_delay,
        };
        let is_leader_round = now >= self.next_leader_moves;

        let conditions = Conditions {
            limits: MoveLimits {
                max_moves: settings.max_moves,
                max_worker_moves: settings.max_worker_moves,
                max_leader_moves: if is_leader_round { settings.max_leader_moves } else { 0 },
            },
            has_partitions: moves_leaders && is_leader_round,
            is_balancing: self.is_balancing,
            is_awaiting_loads: self.loads.is_awaiting,
            excluded_workers: workers().filter(is_excluded).collect(),
            held_shards: self.recent_moves.held_shards(now),
            settled_count: in_sync_for.iter().filter(|(id, time)| **time >= delay_of(**id)).count(),
        };
        let image = image.clone();
        let loads = self.loads.loads.clone();
        Some(PlanInput { image, loads, settings, in_sync_for, conditions })
    }
}

/// The periodic task. Returns the delay of its next run.
pub(crate) fn run_task(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
) -> Result<Duration, EarlyReturn> {
    let settings = proposal.state().balancer_settings();
    let now = proposal.now();

    let mut progress = proposal.progress::<StartedMoves>().cloned();
    let state = &mut proposal.soft_state_mut().balancer;
    if progress.is_none()
        && let Some(result) = state.planner.poll_plan(now)
        && let Some(result) = state.on_plan_ended(result, now, settings.interval)
    {
        // Fail the task, because every driver reports task errors. Otherwise a demotion could
        // silently have no effect.
        let plan = result.map_err(|reason| {
            proposal.abandon(format_args!("the balancer's plan has failed: {reason}"))
        })?;
        progress = Some(StartedMoves { plan: Arc::new(plan), next: 0, started: Vec::new() });
    }

    match progress {
        // The balancer may have been paused while the plan was computed.
        Some(_) if settings.is_paused => {}
        Some(progress) => start_moves(controller, proposal, &settings, progress)?,
        None => balance_if_due(controller, proposal, settings),
    }

    let state = &proposal.soft_state().balancer;
    if state.planner.is_running() {
        return Ok(POLL_INTERVAL);
    }
    Ok(state.planner.next_plan.since(now).clamp(POLL_INTERVAL, IDLE_INTERVAL))
}

/// The time until the next plan, which is shorter than the configured interval while shards move.
fn plan_interval(is_busy: bool, configured: Duration) -> Duration {
    if is_busy { BUSY_INTERVAL.min(configured) } else { configured }
}

/// Begins a plan of the balancer, if one is due and there is something to balance.
fn balance_if_due(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    settings: BalancerSettings,
) {
    let image = proposal.state().clone();
    let now = proposal.now();
    let soft = proposal.soft_state_mut();
    let state = &mut soft.balancer;
    if state.planner.is_running() {
        return;
    }

    if settings.returns_leaders || image.features().has_tables() {
        state.update_in_sync_times(&image, now);
    } else {
        state.in_sync_since.clear();
    }

    let reported = &soft.managers.loads;
    let workers = image.workers().map(|broker| broker.id);
    let mut owners = workers.filter(|id| image.topics().broker_counts(*id).leaders > 0);
    state.loads.update(reported, owners.any(|id| !reported.has_all_of(id)), now);

    // A shorter interval takes effect at once.
    let planner = &mut state.planner;
    planner.next_plan = planner.next_plan.min(now + settings.interval.max(planner.last_plan_time));
    if !planner.is_due(now) {
        return;
    }

    state.status.failed_move_count += state.recent_moves.update(&image, now);
    state.status.moves_in_flight = state.recent_moves.in_flight_count();

    // If this plan is skipped because the moves in flight are still preparing, the next moves must
    // not wait for a whole interval.
    state
        .planner
        .delay_until(now + plan_interval(state.status.moves_in_flight > 0, settings.interval));

    let Some(input) = state.plan_input(&image, &soft.managers, settings, now) else {
        state.planner.idle_input = None;
        state.status.failure = None;
        return state.status.obstacles.clear();
    };
    if state.planner.idle_input.as_ref().is_some_and(|idle| input.is_like(idle)) {
        // Keep the newer input, so that the memory of the older image is freed.
        state.planner.idle_input = Some(Arc::new(input));
        return;
    }

    match state.planner.begin_plan(controller, input, now) {
        Ok(job) => proposal.spawn(job),
        Err(reason) => state.set_failure(Some(reason)),
    }
}

/// Starts the moves of a plan that are still allowed, in steps.
fn start_moves(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    settings: &BalancerSettings,
    mut progress: StartedMoves,
) -> Result<(), EarlyReturn> {
    proposal.allow_split();
    let plan = progress.plan.clone();
    let now = proposal.now();

    for (at, planned) in plan.moves.iter().enumerate().skip(progress.next) {
        if proposal.is_budget_spent() {
            return Err(proposal.pause(StartedMoves { next: at, ..progress }));
        }
        // Checking a move costs more time than writing its record.
        proposal.spend_budget(4);
        if !controller.replication().start_move(proposal, planned)? {
            continue;
        }
        progress.started.push(at);

        let id = PartitionId::new(planned.topic, planned.partition);
        let is_shard = proposal.state().is_worker(planned.to);
        let soft = proposal.soft_state_mut();
        if is_shard {
            soft.balancer.recent_moves.add(id, planned.to);
        } else {
            soft.balancer.next_leader_moves = now + settings.interval;
        }
    }

    let started: Vec<_> = progress.started.iter().map(|at| plan.moves[*at]).collect();
    let image = proposal.state().clone();
    let state = &mut proposal.soft_state_mut().balancer;
    state.report_moves(&image, &started, plan.moves.len() - started.len());
    state.status.moves_in_flight = state.recent_moves.in_flight_count();
    Ok(())
}
