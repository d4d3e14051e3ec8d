//! Restores the replicas of dead brokers, and moves the replicas off draining brokers.
//!
//! Without a repair, the partitions of a broker that is gone for good stay one copy short. The
//! repair is off unless `quorate.balancer.replace.after.ms` is set. It ignores workers and shards.
//! The balancer's task takes these steps:
//!
//! 1. Advance the [clocks](down_brokers) of the brokers that are down. The replicas on dead and
//!    draining brokers are *leaving*.
//! 2. Hand a [plan] to the driver, which runs it on another thread. The plan follows the
//!    [copies] in progress, and chooses the [receivers] of the next replicas.
//! 3. Start the planned replacements that are still right, as ordinary reassignments.
//!
//! # Rules
//!
//! - **A partition replaces one replica at a time, and only while it has a leader.** The old
//!   replica goes when the new one is in sync, so a repair never lowers the number of copies.
//! - **A reassignment does not wait for ever.** Once a partition has a leaving replica, its
//!   reassignment is *covered* until it ends, whoever began it: a replica that it waits for is
//!   replaced if that replica is leaving, or if its copy has stalled. If it waits for no replica,
//!   it is completed. Other reassignments are left alone.
//! - **The repair has a job of its own,** so a user's balancer that panics or hangs cannot stop it.
//! - **Only the deaths and the reassignments are replicated.** A new active controller restarts the
//!   clocks.

mod copies;
mod down_brokers;
mod plan;
mod receivers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::TryRecvError;
use std::time::Duration;

use quorate_engine::EarlyReturn;
use quorate_metadata::balancing::{BalancerSettings, DEAD_CONFIG, REPLACE_AFTER_CONFIG};
use quorate_metadata::{ConfigResource, MetadataImage, PartitionId};
use quorate_placement::balancer::{Move, MoveReason};
use quorate_protocol::records::MetadataRecord;
use quorate_types::{MonoTime, NodeId, TopicId};

use self::copies::Copies;
use self::down_brokers::{DownBrokers, DownClocks, has_replicas, is_obsolete_death};
use self::plan::{RepairInput, RepairPlan, Replacement};
use self::receivers::{best_target, max_violations, may_receive};
use super::plan::{RunningPlan, has_same_layout};
use super::{BUSY_INTERVAL, DROPPED_JOB, IDLE_INTERVAL, PLAN_TIMEOUT, POLL_INTERVAL};
use crate::cluster::push_config;
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::placement_rules::Rules;
use crate::partitions::topic_to_place::TopicToPlace;
use crate::quorum_controller::Proposal;
use crate::records::config_record;
use crate::{BalancerEvent, BalancerState, ControllerContext, QuorumController, WaitReason};

/// The repair's state in the active controller.
#[derive(Debug, Default)]
pub(super) struct RepairState {
    clocks: DownClocks,
    brokers: DownBrokers,
    copies: Arc<Copies>,
    /// The covered reassignments that have ended since the last plan began.
    ended: BTreeSet<PartitionId>,
    running: Option<RunningPlan<RepairInput, RepairPlan>>,
    /// The input of the last plan, if that plan had no replacements.
    idle_input: Option<Arc<RepairInput>>,
    next_plan: MonoTime,
}

impl RepairState {
    /// Notes the changes that the periodic task could miss, because a later record can hide them.
    pub(super) fn on_record_appended(&mut self, image: &MetadataImage, record: &MetadataRecord) {
        match record {
            MetadataRecord::BrokerRegistrationChange(change) if change.fenced < 0 => {
                self.clocks.on_unfenced(NodeId(change.broker_id));
            }
            MetadataRecord::PartitionChange(change) => {
                let id = PartitionId::new(TopicId(change.topic_id), change.partition_id);
                if self.copies.reassignments.contains_key(&id)
                    && image.topics().partition(id).is_none_or(|after| !after.is_reassigning())
                {
                    self.ended.insert(id);
                }
            }
            _ => {}
        }
    }

    /// The longest delay of the task's next run.
    pub(super) fn task_delay(&self) -> Duration {
        match self.running {
            Some(_) => POLL_INTERVAL,
            None if self.has_work() => BUSY_INTERVAL,
            None => IDLE_INTERVAL,
        }
    }

    fn has_work(&self) -> bool {
        !self.brokers.leaving.is_empty() || !self.copies.reassignments.is_empty()
    }
}

/// Runs the repair's part of the balancer's task.
pub(super) fn run_task(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    settings: &BalancerSettings,
) -> Result<(), EarlyReturn> {
    // Only the stored delay counts, so that all controllers and tools agree on it.
    if let Some(delay) = controller.config().replace_after.filter(|delay| !delay.is_zero())
        && proposal.state().configs().cluster_config(REPLACE_AFTER_CONFIG).is_none()
    {
        let (cluster, value) = (ConfigResource::cluster(), delay.as_millis().to_string());
        proposal.push(config_record(&cluster, REPLACE_AFTER_CONFIG, Some(&value)))?;
    }

    remove_obsolete_deaths(proposal)?;

    let now = proposal.now();
    let state = &mut proposal.soft_state_mut().balancer;
    let Some(delay) = settings.replace_after else {
        state.repair = RepairState::default();
        state.status.repair = Default::default();
        return Ok(());
    };

    // Each driver reports the error of a task. The same failure is reported only once.
    let (replacements, completions) = match poll_plan(state, now) {
        Ok(work) => work,
        Err(reason) if state.status.repair.failure.as_ref() == Some(&reason) => Default::default(),
        Err(reason) => {
            state.status.repair.failure = Some(reason.clone());
            return Err(proposal.abandon(format_args!("the repair's plan has failed: {reason}")));
        }
    };
    update_brokers(proposal, delay)?;

    // An unclean election completes no reassignment, and its winner may never change its ISR.
    for id in completions {
        let partition = proposal.state().topics().partition(id);
        if let Some(partition) = partition.filter(|partition| partition.leader.is_some()) {
            controller.replication().complete_reassignment(proposal, id, &partition)?;
        }
    }

    // The balancer may have been paused while the plan was computed.
    let mut started = Vec::new();
    for planned in replacements.iter().filter(|_| !settings.is_paused) {
        started.extend(start_replacement(controller, proposal, planned)?);
    }
    super::record_moves(proposal, &started, replacements.len());

    begin_plan_if_due(controller, proposal, settings);
    Ok(())
}

/// Runs also while the repair is off, or a broker that reuses the id would be dead from the start.
fn remove_obsolete_deaths(proposal: &mut Proposal<'_>) -> Result<(), EarlyReturn> {
    // The search passes the configurations of all brokers and workers.
    let now = proposal.now();
    let next_search = &mut proposal.soft_state_mut().balancer.next_death_search;
    if now < *next_search {
        return Ok(());
    }
    *next_search = now + IDLE_INTERVAL;

    let image = proposal.state().clone();
    let obsolete: BTreeSet<NodeId> =
        image.stored_deaths().filter(|id| is_obsolete_death(&image, *id)).collect();
    obsolete.into_iter().try_for_each(|id| push_config(proposal, id, DEAD_CONFIG, None))
}

/// Advances the clocks, stores new deaths, and reports what has changed.
fn update_brokers(proposal: &mut Proposal<'_>, delay: Duration) -> Result<(), EarlyReturn> {
    let image = proposal.state().clone();
    let now = proposal.now();
    let brokers = proposal.soft_state_mut().balancer.repair.clocks.update(&image, now, delay);

    let mut died: Vec<NodeId> =
        brokers.dead.iter().copied().filter(|id| !image.is_dead(*id)).collect();
    for &id in &died {
        push_config(proposal, id, DEAD_CONFIG, Some("true"))?;
    }

    let state = &mut proposal.soft_state_mut().balancer;
    let earlier = std::mem::replace(&mut state.repair.brokers, brokers.clone());
    let count_replicas = |brokers: &mut dyn Iterator<Item = &NodeId>| {
        brokers.map(|id| image.topics().broker_counts(*id).replicas).sum()
    };
    let status = &mut state.status.repair;
    status.remaining_replicas = count_replicas(&mut brokers.leaving.iter());
    status.outage_replicas = count_replicas(&mut brokers.outage.iter());
    status.leaving_brokers = brokers.leaving.into_iter().collect();
    status.outage = brokers.outage;
    status.countdowns = brokers.countdowns;

    if earlier.outage.is_empty() && !status.outage.is_empty() {
        let obstacles = status.describe(true);
        state.push_event(BalancerEvent::Blocked { obstacles });
    }
    died.retain(|id| has_replicas(&image, *id));
    if !died.is_empty() {
        state.push_event(BalancerEvent::BrokersDead { brokers: died });
    }
    let emptied: Vec<NodeId> =
        earlier.leaving.into_iter().filter(|id| !has_replicas(&image, *id)).collect();
    if !emptied.is_empty() {
        state.push_event(BalancerEvent::BrokersEmptied { brokers: emptied });
    }
    Ok(())
}

/// Returns the replacements and the completions of the running plan, if that plan has just ended. A
/// slow plan is reported but not abandoned, because the next plan would be as slow.
fn poll_plan(
    state: &mut BalancerState,
    now: MonoTime,
) -> Result<(Vec<Replacement>, Vec<PartitionId>), String> {
    let Some(running) = state.repair.running.take() else {
        return Ok(Default::default());
    };
    state.repair.next_plan = now + IDLE_INTERVAL;
    let RepairPlan { replacements, completions, copies, waiting, blocked } =
        match running.result.try_recv() {
            Ok(result) => result?,
            Err(TryRecvError::Disconnected) => return Err(DROPPED_JOB.to_owned()),
            Err(TryRecvError::Empty) => {
                let since = state.repair.running.insert(running).since;
                let late = || format!("it still runs after {PLAN_TIMEOUT:?}");
                return (now.since(since) < PLAN_TIMEOUT).then(Default::default).ok_or_else(late);
            }
        };

    // A busy receiver is normal, and the other reasons are logged when they appear.
    let status = &mut state.status.repair;
    let earlier = std::mem::replace(&mut status.waiting, waiting);
    status.blocked = blocked;
    status.failure = None;
    status.copy_count = copies.start_times().count();
    status.oldest_copy_age = copies.start_times().min().map(|started_at| now.since(started_at));
    let is_new = |reason| reason != &WaitReason::ReceiverBusy && !earlier.contains_key(reason);
    if status.waiting.keys().any(is_new) {
        let obstacles = status.describe(true);
        state.push_event(BalancerEvent::Blocked { obstacles });
    }
    if let Some(event) = BalancerEvent::for_stalls(&running.input.image, &copies.new_stalls) {
        state.push_event(event);
    }

    // Wait as long as this plan took, so that planning uses at most half of a processor.
    state.repair.next_plan = now + now.since(running.since);
    state.repair.idle_input =
        (replacements.is_empty() && completions.is_empty()).then_some(running.input);
    state.repair.copies = Arc::new(copies);
    Ok((replacements, completions))
}

fn begin_plan_if_due(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    settings: &BalancerSettings,
) {
    let image = proposal.state().clone();
    let now = proposal.now();
    let BalancerState { repair, status, .. } = &mut proposal.soft_state_mut().balancer;
    if repair.running.is_some() || now <= repair.next_plan {
        return;
    }
    if !repair.has_work() {
        repair.idle_input = None;
        status.repair.failure = None;
        status.repair.blocked.clear();
        return status.repair.waiting.clear();
    }

    // Without a change, only the timeout of a copy can lead to another plan.
    if let Some(idle) = &repair.idle_input
        && (repair.copies.reassignments.is_empty() || now.since(idle.now) < IDLE_INTERVAL)
        && idle.brokers.dead == repair.brokers.dead
        && has_same_layout(&idle.image, &image)
    {
        return;
    }

    let brokers = repair.brokers.clone();
    let copies = repair.copies.clone();
    let ended = std::mem::take(&mut repair.ended);
    let input = RepairInput { image, now, settings: settings.clone(), brokers, copies, ended };
    let (running, job) = RunningPlan::new(controller, input, now, plan::compute);
    repair.running = Some(running);
    proposal.spawn(job);
}

/// Starts a replacement, unless its partition has changed since the plan, or its reason or its
/// receiver no longer qualifies.
fn start_replacement(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    &Replacement { id, partition_epoch, from, to }: &Replacement,
) -> Result<Option<Move>, EarlyReturn> {
    let image = proposal.state();
    let partition = image.topics().partition(id);
    let Some(partition) = partition.filter(|now| now.partition_epoch == partition_epoch) else {
        return Ok(None);
    };

    let topic = TopicToPlace::existing(controller, image, id.topic);
    let mut rules = Rules::new(image, controller.placer());
    let current = partition.target_replicas();
    let (target, violations) = best_target(&mut rules, &topic, &current, from, to);

    let active = ActiveBrokers::from_proposal(proposal);
    let RepairState { brokers, copies, .. } = &proposal.soft_state().balancer.repair;
    let has_reason = brokers.leaving.contains(&from) || copies.is_stalled(id, from);
    let has_receiver = if partition.has_replica(to) {
        !brokers.leaving.contains(&to)
    } else {
        active.get(to).is_some_and(|broker| may_receive(image, brokers, broker))
            && (!rules.has_rules(&topic)
                || violations.count <= max_violations(&mut rules, &topic, &current))
    };
    if !has_reason || !has_receiver {
        return Ok(None);
    }

    let gives_up_running = partition.is_reassigning() && active.get(from).is_some();
    controller.replication().replace_replica(proposal, id, &partition, from, &target)?;

    let now = proposal.now();
    let copies = Arc::make_mut(&mut proposal.soft_state_mut().balancer.repair.copies);
    copies.on_started(id, to, now, gives_up_running);
    Ok(Some(Move { topic: id.topic, partition: id.index, from, to, reason: MoveReason::Repair }))
}
