//! Plans the next changes of the repair, away from the event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_metadata::balancing::BalancerSettings;
use quorate_metadata::{MetadataImage, NodeList, Partition, PartitionId};
use quorate_placement::TopicDescriber;
use quorate_placement::balancer::MoveReason;
use quorate_types::{MonoTime, NodeId, PartitionEpoch, catch_panic};

use super::copies::Copies;
use super::disks::Disks;
use super::down_brokers::DownBrokers;
use super::freed_space::FreedSpace;
use super::rebalance::Rebalancer;
use super::receivers::{Demand, Purpose, Receivers};
use crate::balancer::plan::{PlanContext, shorten};
use crate::balancer::planner::Plan;
use crate::balancer::{BlockedReplicas, WaitReason, WaitingPartitions};
use crate::partitions::placement_rules::Rules;
use crate::replication::awaited_replicas;
use crate::shards::is_single_owner;

/// The changes of a plan are made in one step of the event loop, which asks the placer about each.
pub(super) const MAX_CHANGES: usize = 40;

/// Everything that a plan depends on.
#[derive(Debug)]
pub(super) struct RepairInput {
    pub image: MetadataImage,
    pub now: MonoTime,
    pub settings: BalancerSettings,
    pub brokers: DownBrokers,
    pub disks: Disks,
    /// The copies as of the last plan, and the reassignments among them that have ended since.
    pub copies: Arc<Copies>,
    pub ended: BTreeSet<PartitionId>,
    pub freed: FreedSpace,
    /// Where the sample of the rebalancing continues.
    pub sample_position: u64,
}

#[derive(Debug, Default)]
pub(super) struct RepairPlan {
    pub changes: Vec<PlannedChange>,
    pub copies: Copies,
    pub freed: FreedSpace,
    pub waiting: BTreeMap<WaitReason, WaitingPartitions>,
    pub blocked: BTreeMap<NodeId, BlockedReplicas>,
    pub offline_replicas: usize,
    pub remaining_bytes: u64,
    pub sample_position: u64,
    /// A panic of the placer during the rebalancing.
    pub placer_failure: Option<String>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PlannedChange {
    pub id: PartitionId,
    /// The state of the partition that the plan has seen.
    pub partition_epoch: PartitionEpoch,
    pub action: Action,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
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

impl RepairInput {
    pub(super) fn is_leaving(&self, partition: &Partition, node: NodeId) -> bool {
        self.brokers.is_leaving(&self.image, partition, node)
    }

    /// Whether the broker is full, and the controller moves replicas off full brokers.
    pub(super) fn is_relieved(&self, broker: NodeId) -> bool {
        self.settings.is_rebalancing()
            && self.disks.measurement(broker).is_some_and(|disk| self.settings.is_full(disk.space))
    }

    /// Whether the partition's size is unknown, but its leader may be about to report it.
    pub(super) fn is_size_awaited(&self, id: PartitionId, partition: &Partition) -> bool {
        self.disks.reported_size(id).is_none()
            && partition.leader.is_some_and(|leader| self.disks.may_report_sizes(leader))
    }
}

impl Plan for RepairPlan {
    type Input = RepairInput;

    /// The next plan would be as slow.
    const IS_ABANDONED_IF_LATE: bool = false;

    fn compute(context: &PlanContext, input: &RepairInput) -> RepairPlan {
        let copies = input.copies.update(input);
        let rules = Rules::new(&input.image, context.plugins.placer());
        let mut receivers = Receivers::new(input, &copies, rules);
        let freed = input.freed.update(input);
        let mut plan = RepairPlan {
            copies,
            freed,
            sample_position: input.sample_position,
            ..RepairPlan::default()
        };

        // These changes come first, because they add no load and may free a disk.
        let covered = plan.copies.reassignments.keys();
        let endings = covered.filter_map(|id| plan_ending(input, &plan.copies, *id));
        plan.changes = endings.take(MAX_CHANGES).collect();
        let ending: BTreeSet<PartitionId> = plan.changes.iter().map(|change| change.id).collect();

        for id in partitions_by_urgency(input, &plan.copies) {
            let partition = input.image.topics().partition(id).unwrap_or_default();
            plan.count_remaining(input, id, &partition);
            if !ending.contains(&id) {
                plan.add_partition(context, input, &mut receivers, id, &partition);
            }
        }

        if input.settings.is_rebalancing() && !input.settings.is_paused {
            Rebalancer::new(context, input, &mut receivers, &mut plan).add_moves();
        }
        plan
    }

    fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}

impl RepairPlan {
    /// Whether the repair is moving a replica, or soon will. A stalled copy, or a partition without
    /// a leader or a receiver, may stay as it is for ever.
    pub(super) fn can_repair(&self) -> bool {
        let is_brief =
            |reason: &WaitReason| reason.is_routine() || *reason == WaitReason::ReceiverDown;
        !self.changes.is_empty()
            || !self.copies.used_parts.is_empty()
            || self.waiting.keys().any(is_brief)
    }

    fn count_remaining(&mut self, input: &RepairInput, id: PartitionId, partition: &Partition) {
        let mut bytes = 0u64;
        for &node in partition.replicas.iter().filter(|node| input.is_leaving(partition, **node)) {
            self.offline_replicas += usize::from(!input.brokers.leaving.contains(&node));
            if !partition.is_unfinished_copy(node) {
                bytes = bytes.saturating_add(input.disks.needed_bytes(id));
            }
        }

        for copy in partition.adding.iter().filter_map(|node| self.copies.get(id, *node)) {
            bytes = bytes.saturating_sub(copy.largest_bytes());
        }
        self.remaining_bytes = self.remaining_bytes.saturating_add(bytes);
    }

    /// Plans the partition's next replacement, or counts why the partition waits.
    fn add_partition(
        &mut self,
        context: &PlanContext,
        input: &RepairInput,
        receivers: &mut Receivers<'_>,
        id: PartitionId,
        partition: &Partition,
    ) {
        let Some(topic) = input.image.topics().by_id(id.topic) else {
            return;
        };

        let to_replace = replicas_to_replace(input, &self.copies, id, partition);
        let result = if partition.leader.is_none() {
            Err(WaitReason::NoLeader.into())
        } else if to_replace.is_empty() {
            return;
        } else if input.settings.is_paused {
            Err(WaitReason::Paused.into())
        } else if self.changes.len() == MAX_CHANGES {
            Err(WaitReason::PlanFull.into())
        } else {
            // A placer that panics for one topic must not stop the repair of the other topics.
            let topic = context.describe_topic(&input.image, topic.name());
            let plan = || plan_replacement(input, receivers, &topic, id, partition, &to_replace);
            catch_panic(plan).unwrap_or_else(|panic| {
                Err(Wait { reason: WaitReason::PlacerFailed, details: format!("it {panic}") })
            })
        };

        match result {
            Ok(action) => {
                let partition_epoch = partition.partition_epoch;
                self.changes.push(PlannedChange { id, partition_epoch, action });
            }
            Err(Wait { reason, details }) => {
                let separator = if details.is_empty() { "" } else { ": " };
                let example =
                    || shorten(&format!("{}-{}{separator}{details}", topic.name(), id.index));

                // A drain also waits if the receiver of its replica has to be replaced.
                let waiting = to_replace.iter().chain(&partition.removing);
                let leaving = waiting.filter(|node| input.is_leaving(partition, **node));
                self.add_wait(reason, leaving.copied(), example);
            }
        }
    }

    /// Counts a partition that cannot replace its replicas on the `leaving` brokers now.
    fn add_wait(
        &mut self,
        reason: WaitReason,
        leaving: impl Iterator<Item = NodeId>,
        example: impl Fn() -> String,
    ) {
        let first = || WaitingPartitions { count: 0, example: example() };
        self.waiting.entry(reason).or_insert_with(first).count += 1;

        for broker in leaving.filter(|_| reason.needs_operator()) {
            let first = || BlockedReplicas { count: 0, reason, example: example() };
            self.blocked.entry(broker).or_insert_with(first).count += 1;
        }
    }
}

/// Completes a covered reassignment, or takes its copy back. Both also happen during a pause.
fn plan_ending(input: &RepairInput, copies: &Copies, id: PartitionId) -> Option<PlannedChange> {
    let partition = input.image.topics().partition(id).filter(|state| state.leader.is_some())?;

    let take_back = |receiver: NodeId| {
        let disk = input.disks.measurement(receiver)?;

        // A copy of unknown size would otherwise fill the same disk again and again.
        let is_size_known = disk.has_sizes || input.disks.reported_size(id).is_some();
        let copied = copies.get(id, receiver)?.largest_bytes();
        let bytes = if is_size_known { copied } else { disk.space.total_bytes };
        (disk.copies.get(&id)?.is_paused && can_take_back(&partition, receiver))
            .then_some(Action::TakeBack { receiver, bytes })
    };
    let action = match awaited_replicas(&partition) {
        awaited if awaited.is_empty() => Action::Complete,
        awaited => awaited.into_iter().find_map(take_back)?,
    };
    Some(PlannedChange { id, partition_epoch: partition.partition_epoch, action })
}

/// Whether a paused copy on `receiver` is taken back. Without a leader, that copy may be all that
/// is left. Without a replica that takes its place again, the partition would lose a replica for
/// good.
pub(super) fn can_take_back(partition: &Partition, receiver: NodeId) -> bool {
    partition.leader.is_some()
        && !partition.removing.is_empty()
        && partition.is_unfinished_copy(receiver)
}

/// The partitions with a leaving replica or a covered reassignment. Those with the fewest in-sync
/// replicas are the closest to a loss, so they come first.
fn partitions_by_urgency(input: &RepairInput, copies: &Copies) -> Vec<PartitionId> {
    let topics = input.image.topics();
    let DownBrokers { leaving, lagging, .. } = &input.brokers;
    let leaving = leaving.union(lagging).flat_map(|&broker| {
        topics.replicas_on(broker).filter(move |(_, partition)| input.is_leaving(partition, broker))
    });
    let covered = copies.reassignments.keys().filter_map(|&id| Some((id, topics.partition(id)?)));

    let mut sorted: Vec<_> =
        leaving.chain(covered).map(|(id, partition)| (partition.isr.len(), id)).collect();
    sorted.sort_unstable();
    sorted.dedup();
    sorted
        .into_iter()
        .map(|(_, id)| id)
        .filter(|id| !is_single_owner(&input.image, id.topic))
        .collect()
}

/// The replicas that should be replaced next, in the order in which they are tried.
fn replicas_to_replace(
    input: &RepairInput,
    copies: &Copies,
    id: PartitionId,
    partition: &Partition,
) -> NodeList {
    let mut replicas = if partition.is_reassigning() {
        awaited_replicas(partition)
    } else {
        partition.replicas.clone()
    };
    replicas.retain(|node| input.is_leaving(partition, *node) || copies.is_stalled(id, *node));

    // Replacing a replica that is out of sync enlarges the ISR, so that comes first.
    replicas.sort_by_key(|node| (partition.is_in_isr(*node), partition.is_in_elr(*node)));
    replicas
}

/// Replaces the first of `replicas` that has a receiver.
fn plan_replacement(
    input: &RepairInput,
    receivers: &mut Receivers<'_>,
    topic: &dyn TopicDescriber,
    id: PartitionId,
    partition: &Partition,
    replicas: &[NodeId],
) -> Result<Action, Wait> {
    let purpose = match partition.removing.as_slice() {
        [source] if input.is_relieved(*source) && !input.is_leaving(partition, *source) => {
            Purpose::Repair
        }
        _ if partition.isr.len() == 1 => Purpose::LastReplica,
        _ => Purpose::Repair,
    };
    let demand = Demand::new(input, id, purpose);
    let reason = MoveReason::Repair;

    let mut refusal = None;
    for &from in replicas {
        // A full broker would give the replica up again.
        if let Some(to) = receivers.choose_removed(topic, partition, from, false) {
            return Ok(Action::Replace { from, to, reason });
        }

        match receivers.choose(topic, partition, from, demand) {
            Ok(_) if input.is_size_awaited(id, partition) => {
                return Err(WaitReason::NoReport.into());
            }
            Ok(to) => {
                return receivers.reserve(to, demand).map(|()| Action::Replace {
                    from,
                    to,
                    reason,
                });
            }
            Err(wait) if input.is_leaving(partition, from) => refusal = Some(wait),

            // A stalled copy may still end.
            Err(_) => {
                let details = format!("the receiver is broker {from}");
                refusal.get_or_insert(Wait { reason: WaitReason::SlowCopy, details });
            }
        }
    }

    // A relief that cannot go on must not block a drain, or the repair of another replica.
    if partition.replicas.iter().any(|node| input.is_leaving(partition, *node))
        && let Some(&from) = replicas.first()
        && let Some(to) = receivers.choose_removed(topic, partition, from, true)
    {
        return Ok(Action::Replace { from, to, reason });
    }
    Err(refusal.unwrap_or(WaitReason::NoReceiver.into()))
}
