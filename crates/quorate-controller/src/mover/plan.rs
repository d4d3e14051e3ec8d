//! Plans the next changes, away from the event loop: first the ends of managed moves, then the
//! repairs by their urgency, and then the [rebalancing](super::layout).

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_metadata::balancing::BalancerSettings;
use quorate_metadata::{MetadataImage, NodeList, Partition, PartitionId};
use quorate_placement::TopicDescriber;
use quorate_placement::balancer::MoveReason;
use quorate_types::{MonoTime, NodeId, PartitionEpoch, catch_panic};

use super::copy::CopyState;
use super::disks::Disks;
use super::down_brokers::DownBrokers;
use super::full_brokers::FreedSpace;
use super::layout::LayoutPlanner;
use super::moves::Moves;
use super::receivers::{Demand, Purpose, Receivers};
use crate::balancer_status::name_copies;
use crate::partitions::placement_rules::Rules;
use crate::planner::{Plan, PlanContext, shorten};
use crate::replication::awaited_replicas;
use crate::shards::is_single_owner;
use crate::{BlockedReplicas, RepairStatus, WaitReason, WaitingPartitions};

/// The changes of a plan are made in one step of the event loop, which asks the placer about each.
const MAX_CHANGES: usize = 40;

/// Everything that a plan depends on.
#[derive(Debug)]
pub(super) struct MoverInput {
    pub image: MetadataImage,
    pub now: MonoTime,
    pub settings: BalancerSettings,
    pub brokers: DownBrokers,
    pub disks: Disks,
    pub memory: Arc<PlanMemory>,
    /// The moves of the memory whose reassignments have ended since.
    pub ended: BTreeSet<PartitionId>,
}

/// What each plan leaves to the next.
#[derive(Debug, Clone, Default)]
pub(super) struct PlanMemory {
    pub moves: Moves,
    pub freed: FreedSpace,
    /// Where the [sample](super::sample) continues.
    pub sample_position: u64,
}

#[derive(Debug, Default)]
pub(super) struct MoverPlan {
    pub changes: Vec<PlannedChange>,
    pub memory: PlanMemory,
    pub new_stalls: Vec<(PartitionId, NodeId)>,
    /// The fields about partitions and copies. Those about brokers are empty.
    pub status: RepairStatus,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PlannedChange {
    pub id: PartitionId,
    /// The state of the partition that the plan has seen.
    pub partition_epoch: PartitionEpoch,
    pub change: Change,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    /// The replica on `to` takes the place of the replica on `from`.
    Replace { from: NodeId, to: NodeId, reason: MoveReason },
    /// The copy to `receiver` ends, because that broker is full. The partition has at least
    /// `bytes`.
    TakeBack { receiver: NodeId, bytes: u64 },
    /// The reassignment waits for no replica. An unclean election completes no reassignment, and
    /// its winner may never change its ISR.
    Complete,
}

/// Why a partition waits, and the details for an example.
#[derive(Debug)]
pub(super) struct Wait {
    pub reason: WaitReason,
    pub details: String,
}

impl From<WaitReason> for Wait {
    fn from(reason: WaitReason) -> Wait {
        Wait { reason, details: String::new() }
    }
}

/// A partition for which a receiver is sought.
pub(super) struct Candidate<'a> {
    pub id: PartitionId,
    pub state: &'a Partition,
    pub topic: &'a dyn TopicDescriber,
    /// Whether the placer has rules for the topic.
    pub has_rules: bool,
}

impl MoverInput {
    /// The replicas that the partition's reassignment waits for.
    pub(super) fn awaited_replicas(
        &self,
        context: &PlanContext,
        id: PartitionId,
        partition: &Partition,
    ) -> NodeList {
        let topic = self.image.topics().by_id(id.topic);
        let min_isr = topic.map_or(1, |topic| context.min_isr(&self.image, topic.name()));
        awaited_replicas(partition, min_isr)
    }

    pub(super) fn is_leaving(&self, partition: &Partition, node: NodeId) -> bool {
        self.brokers.is_leaving(&self.image, partition, node)
    }

    /// Whether the broker is full, and the mover takes replicas off full brokers.
    pub(super) fn must_free_space(&self, broker: NodeId) -> bool {
        self.settings.is_rebalancing()
            && self.disks.measurement(broker).is_some_and(|disk| self.settings.is_full(disk.space))
    }
}

impl Plan for MoverPlan {
    type Input = MoverInput;

    /// The next plan would be as slow.
    const IS_ABANDONED_IF_LATE: bool = false;

    fn compute(context: &PlanContext, input: &MoverInput) -> MoverPlan {
        let (moves, new_stalls) = input.memory.moves.update(context, input);
        let rules = Rules::new(&input.image, context.plugins.placer());
        let mut receivers = Receivers::new(input, &moves, rules);

        // These changes come first, because they add no load and may free a disk.
        let endings = moves.managed().filter_map(|id| plan_ending(context, input, &moves, id));
        let mut plan = MoverPlan {
            changes: endings.take(MAX_CHANGES).collect(),
            status: describe_moves(input, &moves),
            memory: PlanMemory { moves, freed: input.memory.freed.update(input), ..*input.memory },
            new_stalls,
        };

        let ending: BTreeSet<PartitionId> = plan.changes.iter().map(|change| change.id).collect();
        for id in partitions_by_urgency(input, &plan.memory.moves) {
            let partition = input.image.topics().partition(id).unwrap_or_default();
            plan.count_remaining(input, id, &partition);
            if !ending.contains(&id) {
                plan.repair(context, input, &mut receivers, id, &partition);
            }
        }

        if input.settings.is_rebalancing() && !input.settings.is_paused {
            LayoutPlanner::new(context, input, &mut receivers, &mut plan).add_moves();
        }
        plan
    }

    fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

impl MoverPlan {
    pub(super) fn is_full(&self) -> bool {
        self.changes.len() >= MAX_CHANGES
    }

    pub(super) fn changes_partition(&self, id: PartitionId) -> bool {
        self.changes.iter().any(|change| change.id == id)
    }

    pub(super) fn push(&mut self, id: PartitionId, partition: &Partition, change: Change) {
        assert!(!self.is_full() && !self.changes_partition(id), "too many changes for {id:?}");
        self.changes.push(PlannedChange { id, partition_epoch: partition.partition_epoch, change });
    }

    /// Whether the repair is moving a replica, or soon will. A stalled copy, or a partition without
    /// a leader or a receiver, may stay as it is for ever.
    pub(super) fn is_repairing(&self, input: &MoverInput) -> bool {
        let is_brief =
            |reason: &WaitReason| reason.is_routine() || *reason == WaitReason::ReceiverDown;
        !self.changes.is_empty()
            || self.memory.moves.running_copies(input.image.topics()).next().is_some()
            || self.status.waiting.keys().any(is_brief)
    }

    fn count_remaining(&mut self, input: &MoverInput, id: PartitionId, partition: &Partition) {
        let mut bytes = 0u64;
        for &node in partition.replicas.iter().filter(|node| input.is_leaving(partition, **node)) {
            self.status.offline_replicas += usize::from(!input.brokers.leaving.contains(&node));
            if !partition.is_unfinished_copy(node) {
                bytes = bytes.saturating_add(input.disks.needed_bytes(id));
            }
        }

        for copy in partition.adding.iter().filter_map(|to| self.memory.moves.managed_copy(id, *to))
        {
            bytes = bytes.saturating_sub(copy.largest_bytes());
        }
        self.status.remaining_bytes = self.status.remaining_bytes.saturating_add(bytes);
    }

    /// Plans the partition's next replacement, or counts why the partition waits.
    fn repair(
        &mut self,
        context: &PlanContext,
        input: &MoverInput,
        receivers: &mut Receivers<'_>,
        id: PartitionId,
        state: &Partition,
    ) {
        let Some(name) = input.image.topics().by_id(id.topic).map(|topic| topic.name()) else {
            return;
        };

        let to_replace = replicas_to_replace(context, input, &self.memory.moves, id, state);
        let result = if state.leader.is_none() {
            Err(WaitReason::NoLeader.into())
        } else if to_replace.is_empty() {
            return;
        } else if input.settings.is_paused {
            Err(WaitReason::Paused.into())
        } else if self.is_full() {
            Err(WaitReason::PlanFull.into())
        } else {
            // A placer that panics for one topic must not stop the repair of the other topics.
            let topic = &context.describe_topic(&input.image, name);
            let plan = || {
                let has_rules = receivers.rules.has_rules(topic);
                let partition = Candidate { id, state, topic, has_rules };
                plan_replacement(input, receivers, &partition, &to_replace)
            };
            catch_panic(plan).unwrap_or_else(|panic| {
                Err(Wait { reason: WaitReason::PlacerFailed, details: format!("it {panic}") })
            })
        };
        let Wait { reason, details } = match result {
            Ok(change) => return self.push(id, state, change),
            Err(wait) => wait,
        };

        let separator = if details.is_empty() { "" } else { ": " };
        let example = || shorten(&format!("{name}-{}{separator}{details}", id.index));
        let first = || WaitingPartitions { count: 0, example: example() };
        self.status.waiting.entry(reason).or_insert_with(first).count += 1;

        // A drain also waits if the receiver of its replica has to be replaced.
        let waiting = to_replace.iter().chain(&state.removing).filter(|_| reason.needs_operator());
        for broker in waiting.filter(|node| input.is_leaving(state, **node)) {
            let first = || BlockedReplicas { count: 0, reason, example: example() };
            self.status.blocked.entry(*broker).or_insert_with(first).count += 1;
        }
    }
}

fn describe_moves(input: &MoverInput, moves: &Moves) -> RepairStatus {
    let mut status = RepairStatus {
        copy_count: moves.managed_copies().count(),
        oldest_copy_age: moves.managed_copies().map(|(.., copy)| copy.age(input.now)).max(),
        ..RepairStatus::default()
    };
    for reason in moves.reasons() {
        *status.rebalancing.moves.entry(reason).or_default() += 1;
    }

    let stalled = moves.observed_copies().filter(|(.., copy)| copy.state() == CopyState::Stalled);
    let stalled = Vec::from_iter(stalled.map(|(id, receiver, _)| (id, receiver)));
    status.rebalancing.stalled_count = stalled.len();
    status.rebalancing.stalled_examples = name_copies(&input.image, &stalled);
    status
}

/// Completes a managed move, or takes its copy back. Both also happen during a pause.
fn plan_ending(
    context: &PlanContext,
    input: &MoverInput,
    moves: &Moves,
    id: PartitionId,
) -> Option<PlannedChange> {
    let partition = input.image.topics().partition(id).filter(|state| state.leader.is_some())?;

    let take_back = |receiver: NodeId| {
        let disk = input.disks.measurement(receiver)?;

        // A copy of unknown size would otherwise fill the same disk again and again.
        let is_size_known = disk.has_sizes || input.disks.reported_size(id).is_some();
        let copied = moves.managed_copy(id, receiver)?.largest_bytes();
        let bytes = if is_size_known { copied } else { disk.space.total_bytes };
        (disk.copies.get(&id)?.is_paused && can_take_back(&partition, receiver))
            .then_some(Change::TakeBack { receiver, bytes })
    };
    let change = match input.awaited_replicas(context, id, &partition) {
        awaited if awaited.is_empty() => Change::Complete,
        awaited => awaited.into_iter().find_map(take_back)?,
    };
    Some(PlannedChange { id, partition_epoch: partition.partition_epoch, change })
}

/// Whether a paused copy on `receiver` is taken back. Without a leader, that copy may be all that
/// is left. Without a replica that takes its place again, the partition would lose a replica for
/// good.
pub(super) fn can_take_back(partition: &Partition, receiver: NodeId) -> bool {
    partition.leader.is_some()
        && !partition.removing.is_empty()
        && partition.is_unfinished_copy(receiver)
}

/// The partitions with a leaving replica or a managed move. Those with the fewest in-sync
/// replicas are the closest to a loss, so they come first.
fn partitions_by_urgency(input: &MoverInput, moves: &Moves) -> Vec<PartitionId> {
    let topics = input.image.topics();
    let DownBrokers { leaving, lagging, .. } = &input.brokers;
    let leaving = leaving.union(lagging).flat_map(|&broker| {
        topics.replicas_on(broker).filter(move |(_, partition)| input.is_leaving(partition, broker))
    });
    let managed = moves.managed().filter_map(|id| Some((id, topics.partition(id)?)));

    let mut sorted: Vec<_> =
        leaving.chain(managed).map(|(id, partition)| (partition.isr.len(), id)).collect();
    sorted.sort_unstable();
    sorted.dedup();
    let ids = sorted.into_iter().map(|(_, id)| id);
    ids.filter(|id| !is_single_owner(&input.image, id.topic)).collect()
}

/// The replicas that should be replaced next, in the order in which they are tried.
fn replicas_to_replace(
    context: &PlanContext,
    input: &MoverInput,
    moves: &Moves,
    id: PartitionId,
    state: &Partition,
) -> NodeList {
    let mut replicas = if state.is_reassigning() {
        input.awaited_replicas(context, id, state)
    } else {
        state.replicas.clone()
    };
    replicas.retain(|node| input.is_leaving(state, *node) || moves.is_stalled(id, *node));

    // Replacing a replica that is out of sync enlarges the ISR, so that comes first.
    replicas.sort_by_key(|node| (state.is_in_isr(*node), state.is_in_elr(*node)));
    replicas
}

/// Replaces the first of `replicas` that has a receiver.
fn plan_replacement(
    input: &MoverInput,
    receivers: &mut Receivers<'_>,
    partition: &Candidate<'_>,
    replicas: &[NodeId],
) -> Result<Change, Wait> {
    let Candidate { id, state, .. } = *partition;
    let is_only_full = |node| input.must_free_space(node) && !input.is_leaving(state, node);
    let purpose = match state.removing[..] {
        [source] if is_only_full(source) => Purpose::Repair,
        _ if state.isr.len() == 1 => Purpose::LastReplica,
        _ => Purpose::Repair,
    };
    let demand = Demand::new(input, id, purpose);
    let is_size_awaited = input.disks.reported_size(id).is_none()
        && state.leader.is_some_and(|leader| input.disks.may_report_sizes(leader));

    let replace = |from, to| Change::Replace { from, to, reason: MoveReason::Repair };
    let mut refusal = None;
    for &from in replicas {
        // A full broker would give the replica up again.
        if let Some(to) = receivers.choose_removed(partition, from, false) {
            return Ok(replace(from, to));
        }

        match receivers.choose(partition, from, demand) {
            Ok(_) if is_size_awaited => return Err(WaitReason::NoReport.into()),
            Ok(to) => return receivers.reserve(to, demand).map(|()| replace(from, to)),
            Err(wait) if input.is_leaving(state, from) => refusal = Some(wait),

            // A stalled copy may still end.
            Err(_) => {
                let details = format!("the receiver is broker {from}");
                refusal.get_or_insert(Wait { reason: WaitReason::SlowCopy, details });
            }
        }
    }

    // A move off a full broker that cannot go on must not block a drain or another repair.
    if state.replicas.iter().any(|node| input.is_leaving(state, *node))
        && let Some(&from) = replicas.first()
        && let Some(to) = receivers.choose_removed(partition, from, true)
    {
        return Ok(replace(from, to));
    }
    Err(refusal.unwrap_or(WaitReason::NoReceiver.into()))
}
