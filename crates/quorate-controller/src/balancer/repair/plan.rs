//! Plans the next replacements of replicas, away from the event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_metadata::balancing::BalancerSettings;
use quorate_metadata::{MetadataImage, NodeList, Partition, PartitionId};
use quorate_placement::TopicDescriber;
use quorate_types::{MonoTime, NodeId, PartitionEpoch, catch_panic};

use super::copies::Copies;
use super::down_brokers::DownBrokers;
use super::receivers::Receivers;
use crate::balancer::plan::{PlanContext, shorten};
use crate::balancer::{BlockedReplicas, WaitReason, WaitingPartitions};
use crate::partitions::placement_rules::Rules;
use crate::replication::awaited_replicas;

/// The replacements of a plan start in one step of the event loop, which asks the placer about
/// each.
const MAX_REPLACEMENTS: usize = 40;

/// Everything that a plan depends on.
#[derive(Debug)]
pub(super) struct RepairInput {
    pub image: MetadataImage,
    pub now: MonoTime,
    pub settings: BalancerSettings,
    pub brokers: DownBrokers,
    /// The copies as of the last plan, and the reassignments among them that have ended since.
    pub copies: Arc<Copies>,
    pub ended: BTreeSet<PartitionId>,
}

#[derive(Debug, Default)]
pub(super) struct RepairPlan {
    pub replacements: Vec<Replacement>,
    /// The covered reassignments that wait for no replica.
    pub completions: Vec<PartitionId>,
    pub copies: Copies,
    pub waiting: BTreeMap<WaitReason, WaitingPartitions>,
    pub blocked: BTreeMap<NodeId, BlockedReplicas>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Replacement {
    pub id: PartitionId,
    /// The state of the partition that the plan has seen.
    pub partition_epoch: PartitionEpoch,
    /// The replica on `to` takes the place of the replica on `from`.
    pub from: NodeId,
    pub to: NodeId,
}

pub(super) fn compute(context: &PlanContext, input: &RepairInput) -> RepairPlan {
    let image = &input.image;
    let copies = input.copies.update(input);
    let mut receivers = Receivers::new(input, &copies, Rules::new(image, context.plugins.placer()));
    let mut plan = RepairPlan { copies, ..RepairPlan::default() };

    for id in partitions_by_urgency(input, &plan.copies) {
        let topic = image.topics().by_id(id.topic).filter(|topic| !topic.is_single_owner());
        let Some((topic, partition)) = topic.zip(image.topics().partition(id)) else {
            continue;
        };

        let to_replace = replicas_to_replace(input, &plan.copies, id, &partition);
        let result = if partition.leader.is_none() {
            Err((WaitReason::NoLeader, String::new()))
        } else if to_replace.is_empty() {
            let is_complete = partition.is_reassigning() && awaited_replicas(&partition).is_empty();
            if is_complete && plan.completions.len() < MAX_REPLACEMENTS {
                plan.completions.push(id);
            }
            continue;
        } else if input.settings.is_paused {
            Err((WaitReason::Paused, String::new()))
        } else if plan.replacements.len() == MAX_REPLACEMENTS {
            Err((WaitReason::ReceiverBusy, String::new()))
        } else {
            // A placer that panics for one topic must not stop the repair of the other topics.
            let topic = context.describe_topic(image, topic.name());
            catch_panic(|| plan_replacement(&mut receivers, &topic, id, &partition, &to_replace))
                .unwrap_or_else(|panic| Err((WaitReason::PlacerFailed, format!("it {panic}"))))
        };

        match result {
            Ok(replacement) => plan.replacements.push(replacement),
            Err((reason, details)) => {
                let separator = if details.is_empty() { "" } else { ": " };
                let example =
                    || shorten(&format!("{}-{}{separator}{details}", topic.name(), id.index));

                // A drain also waits if the receiver of its replica has to be replaced.
                let waiting = to_replace.iter().chain(&partition.removing);
                let leaving = waiting.filter(|node| input.brokers.leaving.contains(node));
                plan.add_wait(reason, leaving.copied(), example);
            }
        }
    }
    plan
}

impl RepairPlan {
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

/// The partitions with a leaving replica or a covered reassignment. Those with the fewest in-sync
/// replicas are the closest to a loss, so they come first.
fn partitions_by_urgency(input: &RepairInput, copies: &Copies) -> Vec<PartitionId> {
    let topics = input.image.topics();
    let leaving = input.brokers.leaving.iter().flat_map(|broker| topics.replicas_on(*broker));
    let covered = copies.reassignments.keys().filter_map(|&id| Some((id, topics.partition(id)?)));

    let mut sorted: Vec<_> =
        leaving.chain(covered).map(|(id, partition)| (partition.isr.len(), id)).collect();
    sorted.sort_unstable();
    sorted.dedup();
    sorted.into_iter().map(|(_, id)| id).collect()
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
    replicas.retain(|node| input.brokers.leaving.contains(node) || copies.is_stalled(id, *node));

    // Replacing a replica that is out of sync adds a copy, so that comes first.
    replicas.sort_by_key(|node| (partition.is_in_isr(*node), partition.is_in_elr(*node)));
    replicas
}

/// Replaces the first of `replicas` that has a receiver.
///
/// # Errors
/// Why the partition waits, and the details for an example.
fn plan_replacement(
    receivers: &mut Receivers<'_>,
    topic: &dyn TopicDescriber,
    id: PartitionId,
    partition: &Partition,
    replicas: &[NodeId],
) -> Result<Replacement, (WaitReason, String)> {
    let mut refusal = None;
    for &from in replicas {
        let to = match receivers.choose(topic, partition, from) {
            Ok(to) => to,
            Err(violation) if receivers.is_leaving(from) => {
                let details = format!("the replica on broker {from} cannot move. {violation}");
                refusal = Some((WaitReason::NoReceiver, details));
                continue;
            }
            // A stalled copy may still end.
            Err(_) => {
                refusal.get_or_insert((
                    WaitReason::SlowCopy,
                    format!("the receiver is broker {from}"),
                ));
                continue;
            }
        };
        if !partition.has_replica(to) {
            receivers
                .reserve(to)
                .map_err(|reason| (reason, format!("the receiver is broker {to}")))?;
        }
        return Ok(Replacement { id, partition_epoch: partition.partition_epoch, from, to });
    }
    Err(refusal.unwrap_or((WaitReason::NoReceiver, String::new())))
}
