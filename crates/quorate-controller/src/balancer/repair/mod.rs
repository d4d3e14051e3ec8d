//! Replaces the replicas of dead brokers and of failed directories, and moves the replicas off
//! draining brokers.
//!
//! Without a repair, the partitions of a broker that is gone for good stay one replica short. The
//! repair is off unless `quorate.balancer.replace.after.ms` is set. It ignores workers and shards.
//! The balancer's task takes these steps:
//!
//! 1. Advance the [clocks](down_brokers) of the brokers. The replicas on dead and draining brokers
//!    are *leaving*, and so are those that have been offline for long.
//! 2. Hand a [plan] to the driver, which runs it on another thread. The plan follows the
//!    [copies] in progress, and chooses the [receivers] of the next replicas by their [disks].
//!    It may also [rebalance] the replicas that need no repair.
//! 3. Make the planned changes that are still right, as ordinary reassignments.
//!
//! # Rules
//!
//! - **A partition replaces one replica at a time, and only while it has a leader.** The old
//!   replica goes when the new one is in sync, so a repair never shrinks the ISR.
//! - **A reassignment does not wait for ever.** Once a partition has a leaving replica, or the
//!   rebalancing finds that it moves to or from a full broker, its reassignment is *covered* until
//!   it ends, whoever began it: a replica that it waits for is replaced if that replica is leaving,
//!   or if its copy has stalled. If it waits for no replica, it is completed. Other reassignments
//!   are left alone.
//! - **A covered copy on a full disk is taken back at once,** even during a pause or without
//!   another receiver. The broker has paused the copy, but writes to its other replicas go on, and
//!   need the space. A copy that replaces no replica stays paused until it has stalled.
//! - **The repair has a job of its own,** so a user's balancer that panics or hangs cannot stop it.
//! - **Only the deaths and the reassignments are replicated.** A new active controller restarts the
//!   clocks.

mod copies;
mod disks;
mod down_brokers;
mod freed_space;
mod plan;
mod rebalance;
mod receivers;
mod sample;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::EarlyReturn;
use quorate_metadata::balancing::{
    BalancerSettings, DEAD_CONFIG, REBALANCE_CONFIG, REPLACE_AFTER_CONFIG,
};
use quorate_metadata::{ConfigResource, MetadataImage, NodeList, Partition, PartitionId};
use quorate_placement::balancer::{Move, MoveReason};
use quorate_protocol::records::MetadataRecord;
use quorate_types::{MonoTime, NodeId, Offset, TopicId};

use self::copies::{Copies, CopyProgress};
use self::disks::{Disks, RecentChanges};
use self::down_brokers::{DownBrokers, DownClocks, has_replicas, is_obsolete_death};
use self::freed_space::FreedSpace;
use self::plan::{Action, PlannedChange, RepairInput, RepairPlan};
use self::receivers::{best_target, max_violations, may_receive};
use super::plan::has_same_layout;
use super::planner::Planner;
use super::status::name_copies;
use super::{BUSY_INTERVAL, IDLE_INTERVAL, POLL_INTERVAL};
use crate::cluster::push_config;
use crate::partitions::active_brokers::ActiveBrokers;
use crate::partitions::placement_rules::Rules;
use crate::partitions::topic_to_place::TopicToPlace;
use crate::quorum_controller::Proposal;
use crate::records::config_record;
use crate::{
    BalancerEvent, BalancerState, ControllerContext, QuorumController, RebalanceStatus, WaitReason,
};

/// A plan that is unlikely to find work waits this many times as long as the last plan took.
const IDLE_PLAN_FACTOR: u32 = 20;

/// The repair's state in the active controller.
#[derive(Debug, Default)]
pub(super) struct RepairState {
    clocks: DownClocks,
    brokers: DownBrokers,
    copies: Arc<Copies>,
    /// The covered reassignments that have ended since the last plan began.
    ended: BTreeSet<PartitionId>,
    recent: RecentChanges,
    freed: FreedSpace,
    /// The number of replicas in offline directories that the last plan has found.
    offline_replicas: usize,
    sample_position: u64,
    planner: Planner<RepairPlan>,
}

impl RepairState {
    /// Notes the changes that the periodic task could miss, because a later record can hide them.
    pub(super) fn on_record_appended(
        &mut self,
        image: &MetadataImage,
        record: &MetadataRecord,
        offset: Offset,
        now: MonoTime,
    ) {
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
                self.recent.on_partition_changed(id, change, offset, now);
            }
            MetadataRecord::RemoveTopic(record) => {
                self.recent.on_topic_removed(TopicId(record.topic_id))
            }
            _ => {}
        }
    }

    /// The longest delay of the task's next run.
    pub(super) fn task_delay(&self) -> Duration {
        if self.planner.is_running() {
            POLL_INTERVAL
        } else if self.has_work() {
            BUSY_INTERVAL
        } else {
            IDLE_INTERVAL
        }
    }

    fn has_work(&self) -> bool {
        !self.brokers.leaving.is_empty() || !self.copies.is_empty() || self.offline_replicas > 0
    }

    /// Whether a plan could find more than the last one.
    fn needs_plan(&self, image: &MetadataImage, has_reports: bool, now: MonoTime) -> bool {
        let Some(idle) = &self.planner.idle_input else {
            return true;
        };
        if self.has_work()
            && (idle.brokers.dead != self.brokers.dead || !has_same_layout(&idle.image, image))
        {
            return true;
        }

        // Without a record, only the timeout of a copy, a report or a clock can change a plan.
        let age = now.since(idle.now);
        let is_cheap = age >= self.planner.last_plan_time * IDLE_PLAN_FACTOR;
        let may_differ = has_reports || !self.brokers.lagging.is_empty();
        age >= IDLE_INTERVAL && (!self.copies.reassignments.is_empty() || (may_differ && is_cheap))
    }
}

/// Runs the repair's part of the balancer's task.
pub(super) fn run_task(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    settings: &BalancerSettings,
) -> Result<(), EarlyReturn> {
    // Only the stored settings count, so that all controllers and tools agree on them.
    let config = controller.config();
    let delay = config.replace_after.filter(|delay| !delay.is_zero());
    let defaults = [
        (REPLACE_AFTER_CONFIG, delay.map(|delay| delay.as_millis().to_string())),
        (REBALANCE_CONFIG, config.rebalance.then(|| "true".to_owned())),
    ];
    for (key, value) in defaults {
        if value.is_some() && proposal.state().configs().cluster_config(key).is_none() {
            proposal.push(config_record(&ConfigResource::cluster(), key, value.as_deref()))?;
        }
    }

    let Some(delay) = settings.replace_after else {
        let soft = proposal.soft_state_mut();
        soft.managers.disks.forget_sizes();
        soft.balancer.repair = RepairState::default();
        soft.balancer.status.repair = Default::default();
        return Ok(());
    };

    let changes = take_plan(proposal)?;
    update_brokers(proposal, delay, settings.is_rebalancing())?;
    make_changes(controller, proposal, settings, &changes)?;

    // The next plan must know of the copies that these records begin, so it gets the next run.
    if proposal.records().is_empty() {
        repair_if_due(controller, proposal, settings);
    }
    Ok(())
}

/// Runs also while the repair is off, or a broker that reuses the id would be dead from the start.
pub(super) fn remove_obsolete_deaths(proposal: &mut Proposal<'_>) -> Result<(), EarlyReturn> {
    let image = proposal.state().clone();
    let obsolete: BTreeSet<NodeId> =
        image.stored_deaths().filter(|id| is_obsolete_death(&image, *id)).collect();
    obsolete.into_iter().try_for_each(|id| push_config(proposal, id, DEAD_CONFIG, None))
}

/// Advances the clocks, stores new deaths, and reports what has changed.
fn update_brokers(
    proposal: &mut Proposal<'_>,
    delay: Duration,
    is_rebalancing: bool,
) -> Result<(), EarlyReturn> {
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
    let count_replicas = |brokers: &mut dyn Iterator<Item = &NodeId>| -> usize {
        brokers.map(|id| image.topics().broker_counts(*id).replicas).sum()
    };
    let status = &mut state.status.repair;
    status.offline_replicas = state.repair.offline_replicas;
    status.remaining_replicas =
        status.offline_replicas + count_replicas(&mut brokers.leaving.iter());
    status.outage_replicas = count_replicas(&mut brokers.outage.iter());
    status.leaving_brokers = brokers.leaving.into_iter().collect();
    status.outage = brokers.outage;
    status.countdowns = brokers.countdowns;
    status.fill_countdowns = brokers.fill_countdowns;
    status.fill_countdowns.retain(|_, _| is_rebalancing);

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

/// Returns the changes of the running plan, if that plan has just ended, and reports the rest.
fn take_plan(proposal: &mut Proposal<'_>) -> Result<Vec<PlannedChange>, EarlyReturn> {
    let now = proposal.now();
    let image = proposal.state().clone();
    let state = &mut proposal.soft_state_mut().balancer;
    let status = &mut state.status.repair;

    let plan = match state.repair.planner.poll_plan(now) {
        None => return Ok(Vec::new()),
        Some(Ok(plan)) => plan,

        // Each driver reports the error of a task. The same failure is reported only once.
        Some(Err(reason)) => {
            state.repair.planner.delay_until(now + IDLE_INTERVAL);
            if status.failure.replace(reason.clone()).as_ref() == Some(&reason) {
                return Ok(Vec::new());
            }
            return Err(proposal.abandon(format_args!("the repair's plan has failed: {reason}")));
        }
    };

    let earlier = std::mem::replace(&mut status.waiting, plan.waiting);
    status.blocked = plan.blocked;
    status.remaining_bytes = plan.remaining_bytes;
    status.failure = None;
    status.copy_count = plan.copies.iter().count();
    let oldest = plan.copies.iter().map(CopyProgress::started_at).min();
    status.oldest_copy_age = oldest.map(|started_at| now.since(started_at));

    if status.waiting.keys().any(|reason| !reason.is_routine() && !earlier.contains_key(reason)) {
        let obstacles = status.describe(true);
        state.push_event(BalancerEvent::Blocked { obstacles });
    }
    if let Some(event) = BalancerEvent::for_stalls(&image, &plan.copies.new_stalls) {
        state.push_event(event);
    }
    state.status.repair.rebalancing = RebalanceStatus {
        placer_failure: plan.placer_failure,
        ..describe_rebalancing(&image, &plan.copies)
    };

    state.repair.copies = Arc::new(plan.copies);
    state.repair.freed = plan.freed;
    state.repair.sample_position = plan.sample_position;
    state.repair.offline_replicas = plan.offline_replicas;
    Ok(plan.changes)
}

fn describe_rebalancing(image: &MetadataImage, copies: &Copies) -> RebalanceStatus {
    let mut status = RebalanceStatus::default();
    for reason in copies.reasons.values() {
        *status.moves.entry(*reason).or_default() += 1;
    }

    let stalled = copies.watched.iter().filter(|(_, copy)| copy.is_stalled());
    let stalled: Vec<_> = stalled.map(|(key, _)| *key).collect();
    status.stalled_count = stalled.len();
    status.stalled_examples = name_copies(image, &stalled);
    status
}

/// Begins a plan of the repair, if one is due and could find something to do.
fn repair_if_due(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    settings: &BalancerSettings,
) {
    let image = proposal.state().clone();
    let now = proposal.now();
    let next_offset = proposal.next_offset();
    let soft = proposal.soft_state_mut();
    let reported = &soft.managers.disks;
    let BalancerState { repair, status, .. } = &mut soft.balancer;

    repair.recent.update(&image, reported, next_offset, now);
    if !repair.planner.is_due(now) {
        return;
    }
    if !repair.has_work() && repair.brokers.lagging.is_empty() && !settings.is_rebalancing() {
        repair.planner.idle_input = None;
        status.repair.failure = None;
        status.repair.remaining_bytes = 0;
        status.repair.blocked.clear();
        return status.repair.waiting.clear();
    }

    let has_reports =
        !status.disks.is_empty() || status.repair.waiting.contains_key(&WaitReason::NoReport);
    if !repair.needs_plan(&image, has_reports, now) {
        return;
    }

    let input = RepairInput {
        disks: Disks::new(&image, reported, &repair.recent, now),
        image,
        now,
        settings: settings.clone(),
        brokers: repair.brokers.clone(),
        copies: repair.copies.clone(),
        ended: std::mem::take(&mut repair.ended),
        freed: repair.freed.clone(),
        sample_position: repair.sample_position,
    };
    match repair.planner.begin_plan(controller, input, now) {
        Ok(job) => proposal.spawn(job),
        Err(reason) => status.repair.failure = Some(reason),
    }
}

/// Makes the planned changes of the partitions that have not changed since the plan.
fn make_changes(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    settings: &BalancerSettings,
    changes: &[PlannedChange],
) -> Result<(), EarlyReturn> {
    let mut started = Vec::new();
    let mut taken_back = Vec::new();
    for &PlannedChange { id, partition_epoch, action } in changes {
        let partition = proposal.state().topics().partition(id);
        let Some(partition) = partition.filter(|now| now.partition_epoch == partition_epoch) else {
            continue;
        };

        match action {
            // The settings may have changed while the plan was computed.
            Action::Replace { .. } if settings.is_paused => {}
            Action::Replace { reason, .. }
                if reason != MoveReason::Repair && !settings.is_rebalancing() => {}
            Action::Replace { from, to, reason } => {
                let planned = Move { topic: id.topic, partition: id.index, from, to, reason };
                if start_replacement(controller, proposal, &partition, planned)? {
                    started.push(planned);
                }
            }
            Action::TakeBack { receiver, bytes } => {
                take_back(controller, proposal, id, &partition, receiver, bytes)?;
                taken_back.push((id, receiver));
            }
            Action::Complete => {
                controller.replication().complete_reassignment(proposal, id, &partition)?
            }
        }
    }

    let planned = changes.iter().filter(|change| matches!(change.action, Action::Replace { .. }));
    super::record_moves(proposal, &started, planned.count());
    if let Some(event) = BalancerEvent::for_take_backs(proposal.state(), &taken_back) {
        proposal.soft_state_mut().balancer.push_event(event);
    }
    Ok(())
}

/// Starts a replacement, unless its reason or its receiver no longer qualifies. Returns whether it
/// was started.
fn start_replacement(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    partition: &Partition,
    Move { topic, partition: index, from, to, reason }: Move,
) -> Result<bool, EarlyReturn> {
    let id = PartitionId::new(topic, index);
    let image = proposal.state();
    let topic = TopicToPlace::existing(controller, image, id.topic);
    let mut rules = Rules::new(image, controller.placer());
    let current = partition.target_replicas();
    let (target, violations) = best_target(&mut rules, &topic, &current, from, to);

    let active = ActiveBrokers::from_proposal(proposal);
    let RepairState { brokers, copies, .. } = &proposal.soft_state().balancer.repair;
    let has_reason = reason != MoveReason::Repair
        || brokers.is_leaving(image, partition, from)
        || copies.is_stalled(id, from);
    let has_receiver = if partition.has_replica(to) {
        !brokers.is_leaving(image, partition, to)
    } else {
        active.get(to).is_some_and(|broker| may_receive(image, brokers, broker))
            && (!rules.has_rules(&topic)
                || violations.count <= max_violations(&mut rules, &topic, &current))
    };
    if !has_reason || !has_receiver {
        return Ok(false);
    }

    let gives_up_running = partition.is_reassigning() && active.get(from).is_some();
    controller.replication().replace_replica(proposal, id, partition, from, &target)?;

    let now = proposal.now();
    let copies = Arc::make_mut(&mut proposal.soft_state_mut().balancer.repair.copies);
    if matches!(reason, MoveReason::Repair | MoveReason::FullDisk) {
        copies.on_started(id, to, now, gives_up_running);
    }
    if reason != MoveReason::Repair {
        copies.reasons.insert(id, reason);
    }
    Ok(true)
}

/// Ends the copy to `receiver`. A replica that the reassignment is removing takes its place again,
/// even if that replica is dead, so that the partition keeps its replication factor.
fn take_back(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    id: PartitionId,
    partition: &Partition,
    receiver: NodeId,
    bytes: u64,
) -> Result<(), EarlyReturn> {
    let returning =
        partition.removing.iter().copied().min_by_key(|node| !partition.is_in_isr(*node));
    let current = partition.target_replicas().into_iter();
    let target: NodeList =
        current.filter_map(|node| if node == receiver { returning } else { Some(node) }).collect();
    controller.replication().replace_replica(proposal, id, partition, receiver, &target)?;

    let now = proposal.now();
    proposal.soft_state_mut().balancer.repair.recent.on_taken_back(id, bytes, now);
    Ok(())
}
