//! The mover's periodic task. It runs the plans on another thread, writes the records of the
//! actions, and publishes the status.
//!
//! A broken invariant panics. The engine then drops all records of that run, and reports the error.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_engine::EarlyReturn;
use quorate_metadata::balancing::{DEAD_CONFIG, REBALANCE_CONFIG, REPLACE_AFTER_CONFIG};
use quorate_metadata::{ConfigResource, MetadataImage};
use quorate_types::MonoTime;

use super::down_brokers::is_obsolete_death;
use super::plan::MoverPlan;
use super::{Action, Cluster, Decisions, Mover};
use crate::cluster::push_config;
use crate::planner::{BUSY_INTERVAL, IDLE_INTERVAL, POLL_INTERVAL, Planner, has_same_layout};
use crate::quorum_controller::Proposal;
use crate::records::config_record;
use crate::replication::awaited_replicas;
use crate::{BalancerEvent, ControllerSoftState, QuorumController, WaitReason};

/// A plan that is unlikely to find work waits this many times as long as the last plan took.
const IDLE_PLAN_FACTOR: u32 = 20;

/// The mover's state in the active controller.
#[derive(Debug, Default)]
pub(crate) struct MoverState {
    pub core: Mover,
    planner: Planner<MoverPlan>,
    /// When the task next does the work that passes all brokers.
    next_refresh: MonoTime,
}

impl MoverState {
    /// Whether a plan could find more than the last one.
    fn needs_plan(&self, cluster: &Cluster<'_>, has_disk_reports: bool) -> bool {
        let Some(idle) = &self.planner.idle_input else {
            return true;
        };
        let Mover { brokers, memory, planned, .. } = &self.core;
        if self.core.has_work()
            && (idle.brokers.dead != brokers.dead || !has_same_layout(&idle.image, cluster.image))
        {
            return true;
        }

        // Without a record, only the timeout of a copy, a report or a clock can change a plan.
        let age = cluster.now.since(idle.now);
        let is_cheap = age >= self.planner.last_plan_time * IDLE_PLAN_FACTOR;
        let has_changing_inputs = has_disk_reports
            || planned.waiting.contains_key(&WaitReason::NoReport)
            || !brokers.lagging.is_empty();
        age >= IDLE_INTERVAL
            && ((has_changing_inputs && is_cheap) || memory.moves.managed().next().is_some())
    }
}

/// Returns the delay of the next run.
pub(crate) fn run_task(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
) -> Result<Duration, EarlyReturn> {
    let image = proposal.state().clone();
    let result =
        refresh(controller, proposal).and_then(|()| move_replicas(controller, proposal, &image));

    let has_records = !proposal.records().is_empty();
    let ControllerSoftState { mover: MoverState { core, planner, .. }, balancer, .. } =
        proposal.soft_state_mut();
    let status = core.status(&image);
    if status.has_new_obstacle(&balancer.status.repair) {
        balancer.push_event(BalancerEvent::Blocked { obstacles: status.describe(true) });
    }
    balancer.status.repair = status;

    result.map(|()| match core.has_work() {
        _ if has_records || planner.is_running() => POLL_INTERVAL,
        true => BUSY_INTERVAL,
        false => IDLE_INTERVAL,
    })
}

/// The work that is also done while the mover is off.
fn refresh(controller: &QuorumController, proposal: &mut Proposal<'_>) -> Result<(), EarlyReturn> {
    let image = proposal.state().clone();
    let now = proposal.now();
    let soft = proposal.soft_state_mut();
    if now < soft.mover.next_refresh {
        return Ok(());
    }
    soft.mover.next_refresh = now + IDLE_INTERVAL;
    soft.balancer.status.update_disks(&image, &soft.managers.disks, now);

    // Only the stored settings count, so that all controllers and tools agree on them.
    let config = controller.config();
    let delay = config.replace_after.filter(|delay| !delay.is_zero());
    for (key, value) in [
        (REPLACE_AFTER_CONFIG, delay.map(|delay| delay.as_millis().to_string())),
        (REBALANCE_CONFIG, config.rebalance.then(|| "true".to_owned())),
    ] {
        if value.is_some() && image.configs().cluster_config(key).is_none() {
            proposal.push(config_record(&ConfigResource::cluster(), key, value.as_deref()))?;
        }
    }

    // A broker that reuses the id would be dead from its start.
    let obsolete =
        BTreeSet::from_iter(image.stored_deaths().filter(|id| is_obsolete_death(&image, *id)));
    obsolete.into_iter().try_for_each(|id| push_config(proposal, id, DEAD_CONFIG, None))
}

fn move_replicas(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    image: &MetadataImage,
) -> Result<(), EarlyReturn> {
    let settings = &image.balancer_settings();
    let now = proposal.now();
    let next_offset = proposal.next_offset();
    let has_records = !proposal.records().is_empty();
    let ControllerSoftState { mover: state, balancer, managers, .. } = proposal.soft_state_mut();
    if settings.replace_after.is_none() {
        managers.disks.forget_sizes();
        *state = MoverState { next_refresh: state.next_refresh, ..MoverState::default() };
        return Ok(());
    }

    let plan = match state.planner.poll_plan(now).transpose() {
        Ok(plan) => plan,
        Err(reason) => {
            // Each driver reports the error of a task. The same failure is reported only once.
            state.planner.delay_until(now + IDLE_INTERVAL);
            if state.core.planned.failure.replace(reason.clone()).as_ref() != Some(&reason) {
                return Err(proposal.abandon(format!("the repair's plan has failed: {reason}")));
            }
            None
        }
    };

    let cluster = Cluster { controller, image, managers, settings, now };
    let Decisions { actions, events, started, dropped_count } = state.core.update(&cluster, plan);
    balancer.report_moves(image, &started, dropped_count);
    events.into_iter().for_each(|event| balancer.push_event(event));

    // The next plan must know of the copies that these records begin, so it gets the next run.
    if has_records || !actions.is_empty() {
        return actions.into_iter().try_for_each(|action| execute(controller, proposal, action));
    }

    state.core.recent.update(image, &managers.disks, next_offset, now);
    if !state.planner.is_due(now) {
        return Ok(());
    }
    if state.core.is_idle(settings) {
        state.planner.idle_input = None;
        state.core.planned = Default::default();
    } else if state.needs_plan(&cluster, !balancer.status.disks.is_empty()) {
        match state.planner.begin_plan(controller, state.core.plan_input(&cluster), now) {
            Ok(job) => proposal.spawn(job),
            Err(reason) => state.core.planned.failure = Some(reason),
        }
    }
    Ok(())
}

fn execute(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    action: Action,
) -> Result<(), EarlyReturn> {
    let state_of =
        |proposal: &Proposal<'_>, id| proposal.state().topics().partition(id).unwrap_or_default();
    match action {
        Action::DeclareDead(broker) => push_config(proposal, broker, DEAD_CONFIG, Some("true")),
        Action::Complete(id) => {
            let before = state_of(proposal, id);
            // The minimum ISR may have changed since the plan, so the completion checks it again.
            assert!(awaited_replicas(&before, 0).is_empty(), "{id:?} still waits for a copy");
            controller.replication().complete_reassignment(proposal, id, &before)
        }
        Action::Reassign(id, replaced, target) => {
            let before = state_of(proposal, id);
            assert!(before.leader.is_some(), "{id:?} has no leader to copy from");
            controller.replication().replace_replica(proposal, id, &before, replaced, &target)?;

            let after = state_of(proposal, id);
            let factors = [&before, &after].map(|partition| partition.target_replicas().len());
            assert_eq!(factors[0], factors[1], "the replication factor of {id:?} has changed");

            // The same record also replaces a leader that is just leaving its ISRs.
            assert!(
                after.leader != before.leader
                    || after.isr.len() == after.replicas.len()
                    || before.isr.iter().all(|node| after.is_in_isr(*node)),
                "the ISR of {id:?} has lost a member, although a replica is out of sync"
            );
            Ok(())
        }
    }
}
