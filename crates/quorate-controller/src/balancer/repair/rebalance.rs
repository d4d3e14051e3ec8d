//! Moves replicas that need no repair: off full brokers, into better racks, and onto new brokers.
//!
//! Each repair wears the layout down, because it takes the receivers that happen to exist. This
//! part of the plan restores the layout, if `quorate.balancer.rebalance.enable` is set. It moves
//! one replica of a partition at a time, in this order:
//!
//! 1. **A full broker gives up replicas as in a repair,** the largest first, until it will no
//!    longer be full. It keeps replicas below a tenth of its average, because its disk may be full
//!    of other files. A broker with several directories keeps all, because its report does not say
//!    which replicas are in the full one.
//! 2. **A partition makes its best single replacement,** if that gives it fewer violations, else
//!    more failure domains, else fewer shared racks.
//! 3. **The broker with the most replicas for its weight gives one away,** to a broker that is more
//!    than 10 % lower and does not end higher, if the partition gets no worse. An exact balance
//!    would make each short-lived topic cause moves.
//!
//! Each move of steps 2 and 3 improves a partition, or else the balance, so the moves come to rest.
//!
//! # Rules
//!
//! - **A partition moves only if its size is known, and all its replicas are in sync.** With fewer
//!   replicas than `min.insync.replicas`, its brokers must also say that a move stops no writes.
//! - **Steps 2 and 3 wait while the repair or step 1 has anything that it can move.** Those moves
//!   change the counts, so many replicas would be copied twice.
//! - **Their receivers have run for the repair's delay, and have a free slot now.** Nothing is
//!   urgent, so no partition waits for a broker that may keep restarting.
//! - **Their copies have no timeout.** The partition lacks no replica, and a copy without visible
//!   progress would be restarted for ever. If the receiver dies or is drained, the repair takes
//!   over.
//! - **They look at a [sample](Sample) of the partitions,** so a plan costs the same in any
//!   cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_metadata::{Partition, PartitionId};
use quorate_placement::TopicDescriber;
use quorate_placement::balancer::MoveReason;
use quorate_types::{NodeId, Rng, TopicId, catch_panic};

use super::disks::DiskState;
use super::freed_space::FreedSpace;
use super::plan::{Action, MAX_CHANGES, PlannedChange, RepairInput, RepairPlan, can_take_back};
use super::receivers::{Demand, Purpose, Receivers, best_target};
use super::sample::Sample;
use crate::balancer::plan::{PlanContext, shorten};

/// The most partitions that one plan looks at.
const MAX_SAMPLE: usize = 4096;

/// About the most layouts that each step evaluates in vain in one plan.
const MAX_EVALUATIONS: usize = 30_000;

/// Among more receivers than this, only the least loaded of those with the same rack and labels is
/// tried for a partition. One plan tries no more groups than this either.
const MAX_GROUPS: usize = 32;

/// Adds moves to a plan.
pub(super) struct Rebalancer<'a, 'b> {
    context: &'a PlanContext,
    input: &'a RepairInput,
    receivers: &'b mut Receivers<'a>,
    plan: &'b mut RepairPlan,
    loads: BTreeMap<NodeId, Load>,
    /// The receivers of steps 2 and 3, in groups that the placer is assumed to treat alike. The
    /// least loaded broker of each group comes first.
    groups: Vec<Vec<NodeId>>,
    evaluations: usize,
    /// The topics for which the placer has panicked.
    failed_topics: BTreeSet<TopicId>,
    /// Chooses what a plan tries if it cannot try everything, so that later plans try the rest.
    rng: Rng,
}

/// The replicas of a broker when all moves have ended.
#[derive(Clone, Copy)]
struct Load {
    replicas: u64,
    weight: u64,
}

/// How well the replicas of a partition are placed. Less is better, in the order of the fields.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    violations: u32,
    failure_domains: Reverse<Vec<usize>>,
    /// The pairs of replicas that are in the same rack.
    shared_racks: usize,
}

impl Load {
    fn per_weight(self) -> u64 {
        (self.replicas << 32) / self.weight
    }

    /// The conditions of step 3.
    fn may_give_to(self, other: Load) -> bool {
        let is_far_above = 9 * self.replicas * other.weight > 10 * other.replicas * self.weight;
        is_far_above && (self.replicas - 1) * other.weight >= (other.replicas + 1) * self.weight
    }
}

impl Score {
    fn is_perfect(&self, replicas: usize) -> bool {
        let has_own_domains = self.failure_domains.0.iter().all(|domains| *domains >= replicas);
        self.violations == 0 && has_own_domains && self.shared_racks == 0
    }

    /// A gain in one respect does not pay for a loss in another, as it does in step 2.
    fn is_no_worse_than(&self, other: &Score) -> bool {
        let mut domains = self.failure_domains.0.iter().zip(&other.failure_domains.0);
        self <= other && domains.all(|(own, others)| own >= others)
    }
}

impl<'a, 'b> Rebalancer<'a, 'b> {
    pub(super) fn new(
        context: &'a PlanContext,
        input: &'a RepairInput,
        receivers: &'b mut Receivers<'a>,
        plan: &'b mut RepairPlan,
    ) -> Rebalancer<'a, 'b> {
        let image = &input.image;
        let running =
            image.brokers().filter(|broker| broker.is_active() && broker.worker.is_none());
        let load = |id| Load {
            replicas: image.topics().broker_counts(id).replicas as u64,
            weight: image.broker_settings(id).weight.into(),
        };
        let mut loads: BTreeMap<_, _> =
            running.map(|broker| (broker.id, load(broker.id))).collect();

        // Otherwise a broker would keep giving while its replicas are on their way.
        for source in image.topics().reassigning().flat_map(|(_, partition)| partition.removing) {
            loads.entry(source).and_modify(|load| load.replicas -= 1);
        }
        Rebalancer {
            context,
            input,
            receivers,
            plan,
            loads,
            groups: Vec::new(),
            evaluations: 0,
            failed_topics: BTreeSet::new(),
            rng: Rng::new(input.now.0),
        }
    }

    pub(super) fn add_moves(mut self) {
        let is_relieving = self.relieve_full_brokers();
        if is_relieving || self.plan.can_repair() || !self.input.brokers.outage.is_empty() {
            return;
        }

        self.group_receivers();
        let sample = self.improve_partitions();
        self.balance_counts(&sample);
    }

    /// Step 1. Returns whether a replica moves, or waits for its receiver.
    fn relieve_full_brokers(&mut self) -> bool {
        let full = full_brokers(self.input, &self.plan.freed);

        // Each attempt asks the placer about all brokers, and a repair waits for this plan.
        let max_failures = (MAX_EVALUATIONS / (self.loads.len() * full.len()).max(1)).max(2);

        let mut is_relieving = false;
        for (from, used, mut excess) in full {
            let mut replicas = large_replicas(self.input, from, used);
            let fitting = replicas.partition_point(|(bytes, _)| self.receivers.can_relieve(*bytes));
            replicas.truncate(fitting);

            let mut failures = 0;
            let mut moved = Vec::new();
            while excess > 0
                && failures < max_failures
                && !self.is_plan_full()
                && let Some((bytes, id)) = replicas.pop()
            {
                if self.try_partition(id, |this, topic, partition| {
                    this.relieve(topic, id, partition, from)
                }) {
                    if self.plan.changes.last().is_some_and(|change| change.id == id) {
                        moved.push((bytes, id));
                    }
                    excess = excess.saturating_sub(bytes);
                    is_relieving = true;
                    continue;
                }

                // The largest replicas may never be able to move.
                failures += 1;
                if failures == max_failures / 2 {
                    self.rng.shuffle(&mut replicas);
                }
            }
            self.plan.freed.add(self.input, from, &moved);
        }
        is_relieving
    }

    /// Returns whether the replica has a receiver, even a busy one.
    fn relieve(
        &mut self,
        topic: &dyn TopicDescriber,
        id: PartitionId,
        partition: &Partition,
        from: NodeId,
    ) -> bool {
        if !self.may_move(topic, id, partition) {
            return false;
        }

        let demand = Demand::new(self.input, id, Purpose::Repair);
        let Ok(to) = self.receivers.choose(topic, partition, from, demand) else {
            return false;
        };
        self.add_move(id, partition, (from, to), demand, MoveReason::FullDisk);
        true
    }

    fn group_receivers(&mut self) {
        let RepairInput { image, brokers, .. } = self.input;
        for &(id, receiver) in self.plan.copies.watched.keys() {
            self.receivers.occupy(receiver, Demand::new(self.input, id, Purpose::Balance));
        }

        let mut qualified = Vec::from_iter(brokers.settled.iter().copied());
        qualified.retain(|id| self.receivers.accepts(*id, Demand::SMALLEST));

        let mut groups = BTreeMap::<_, Vec<NodeId>>::new();
        for &id in &qualified {
            let own = (qualified.len() <= MAX_GROUPS).then_some(id);
            let rack = image.broker(id).and_then(|broker| broker.rack.as_ref());
            groups.entry((own, rack, image.broker_settings(id).labels)).or_default().push(id);
        }
        self.groups = groups.into_values().collect();
        self.sort_groups();

        // A label such as the host makes each broker a group. The least loaded ones always remain.
        if self.groups.len() > MAX_GROUPS {
            self.rng.shuffle(&mut self.groups[MAX_GROUPS / 2..]);
            self.groups.truncate(MAX_GROUPS);
            self.sort_groups();
        }
    }

    fn sort_groups(&mut self) {
        let key = |id: &NodeId| (self.loads.get(id).map(|load| load.per_weight()), *id);
        self.groups.iter_mut().for_each(|group| group.sort_by_key(key));
        self.groups.sort_by_key(|group| key(&group[0]));
    }

    /// Step 2. Returns the partitions that it has looked at.
    fn improve_partitions(&mut self) -> Vec<PartitionId> {
        let mut sample = Sample::new(&self.input.image, self.input.sample_position);
        let mut seen = Vec::new();
        while !self.groups.is_empty()
            && !self.is_plan_full()
            && seen.len() < MAX_SAMPLE
            && self.evaluations < MAX_EVALUATIONS
            && let Some(id) = sample.next()
        {
            self.try_partition(id, |this, topic, partition| this.improve(topic, id, partition));
            seen.push(id);
        }

        self.plan.sample_position = sample.next_position();
        seen
    }

    fn improve(
        &mut self,
        topic: &dyn TopicDescriber,
        id: PartitionId,
        partition: &Partition,
    ) -> bool {
        let has_rules = self.receivers.rules.has_rules(topic);
        let first = partition.replicas[0];
        let current = self.score(topic, has_rules, partition, (first, first));
        if current.is_perfect(partition.replicas.len()) || !self.may_move(topic, id, partition) {
            return false;
        }

        // Among equal replacements, the one that is best for the balance wins.
        let demand = Demand::new(self.input, id, Purpose::Balance);
        let mut replacements = Vec::new();
        for to in self.candidates(partition, demand, |_| true) {
            for &from in &partition.replicas {
                let load = |id| self.loads.get(&id).map(|load| load.per_weight());
                let loads = (load(to), Reverse(load(from)));
                replacements.push((
                    self.score(topic, has_rules, partition, (from, to)),
                    loads,
                    (from, to),
                ));
            }
        }

        let best = replacements.into_iter().min().filter(|(score, ..)| *score < current);
        best.is_some_and(|(.., pair)| self.add_move(id, partition, pair, demand, MoveReason::Rule))
    }

    /// Step 3.
    fn balance_counts(&mut self, sample: &[PartitionId]) {
        let topics = self.input.image.topics();
        let mut replicas = BTreeMap::<NodeId, Vec<PartitionId>>::new();
        for &id in sample.iter().rev() {
            for broker in topics.partition(id).unwrap_or_default().replicas {
                replicas.entry(broker).or_default().push(id);
            }
        }
        replicas.retain(|broker, _| self.loads.contains_key(broker));

        // Brokers that can give nothing, such as the only one in a rack, must not use up the budget
        // of the others.
        let budget = MAX_EVALUATIONS / replicas.len().max(1);
        let mut spent = BTreeMap::<NodeId, usize>::new();

        while !self.is_plan_full()
            && let Some(from) =
                replicas.keys().copied().max_by_key(|id| self.loads[id].per_weight())
        {
            let spent = spent.entry(from).or_default();
            let mut remaining = replicas.remove(&from).unwrap_or_default();
            while *spent < budget
                && self.groups.iter().flatten().any(|to| self.may_give(from, *to))
                && let Some(id) = remaining.pop()
            {
                let before = self.evaluations;
                if self.try_partition(id, |this, topic, partition| {
                    this.give(topic, id, partition, from)
                }) {
                    replicas.insert(from, remaining);
                    break;
                }
                *spent += self.evaluations - before;
            }
        }
    }

    fn give(
        &mut self,
        topic: &dyn TopicDescriber,
        id: PartitionId,
        partition: &Partition,
        from: NodeId,
    ) -> bool {
        let demand = Demand::new(self.input, id, Purpose::Balance);
        let candidates = self.candidates(partition, demand, |to| self.may_give(from, to));
        if candidates.is_empty() {
            return false;
        }

        let has_rules = self.receivers.rules.has_rules(topic);
        let current = self.score(topic, has_rules, partition, (from, from));
        let is_no_worse = |to: &NodeId| {
            self.score(topic, has_rules, partition, (from, *to)).is_no_worse_than(&current)
        };
        let Some(to) = candidates.into_iter().find(is_no_worse) else {
            return false;
        };
        self.may_move(topic, id, partition)
            && self.add_move(id, partition, (from, to), demand, MoveReason::Load)
    }

    fn may_give(&self, from: NodeId, to: NodeId) -> bool {
        self.loads
            .get(&from)
            .zip(self.loads.get(&to))
            .is_some_and(|(from, to)| from.may_give_to(*to))
    }

    /// The least loaded suitable broker of each group that can take a replica of the partition now.
    fn candidates(
        &self,
        partition: &Partition,
        demand: Demand,
        is_suitable: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let can_take = |id: &NodeId| {
            !partition.has_replica(*id) && is_suitable(*id) && self.receivers.accepts(*id, demand)
        };
        self.groups.iter().filter_map(|group| group.iter().copied().find(can_take)).collect()
    }

    /// The score of the partition after `to` has taken the place of `from`. Both may be the same
    /// broker. The replicas count in their best order, because a wrong order needs no copy.
    fn score(
        &mut self,
        topic: &dyn TopicDescriber,
        has_rules: bool,
        partition: &Partition,
        (from, to): (NodeId, NodeId),
    ) -> Score {
        self.evaluations += 1;
        let violations = match has_rules {
            true => best_target(&mut self.receivers.rules, topic, &partition.replicas, from, to).1,
            false => Default::default(),
        };

        let replicas = partition.replicas.iter().map(|&node| if node == from { to } else { node });
        let racks = replicas.filter_map(|node| self.input.image.broker(node)?.rack.as_ref());
        let racks: Vec<_> = racks.filter(|_| violations.keeps_rack_spread).collect();
        let shared = |(at, rack)| racks[..at].iter().filter(|other| *other == rack).count();
        Score {
            violations: violations.count,
            failure_domains: Reverse(violations.domain_counts),
            shared_racks: racks.iter().enumerate().map(shared).sum(),
        }
    }

    /// Calls `action` if all replicas of the partition are in sync, and nothing moves it.
    fn try_partition(
        &mut self,
        id: PartitionId,
        action: impl FnOnce(&mut Self, &dyn TopicDescriber, &Partition) -> bool,
    ) -> bool {
        let input = self.input;
        let Some(topic) = input.image.topics().by_id(id.topic) else {
            return false;
        };
        let Some(partition) = topic.partition(id.index) else {
            return false;
        };
        if partition.leader.is_none()
            || partition.is_reassigning()
            || partition.isr.len() < partition.replicas.len()
            || partition.replicas.iter().any(|node| input.is_leaving(&partition, *node))
            || self.failed_topics.contains(&id.topic)
            || self.plan.changes.iter().any(|change| change.id == id)
        {
            return false;
        }

        // A placer that panics for one topic must not stop the moves of the other topics.
        let topic = self.context.describe_topic(&input.image, topic.name());
        catch_panic(|| action(self, &topic, &partition)).unwrap_or_else(|panic| {
            self.failed_topics.insert(id.topic);
            self.plan.placer_failure = Some(shorten(&format!("for {}, it {panic}", topic.name())));
            false
        })
    }

    /// The conditions that cost more, and so are checked only for a partition that should move.
    fn may_move(&self, topic: &dyn TopicDescriber, id: PartitionId, partition: &Partition) -> bool {
        let min_isr = topic.config(MIN_INSYNC_REPLICAS).and_then(|text| text.trim().parse().ok());
        let disks = &self.input.disks;
        disks.reported_size(id).is_some()
            && (partition.replicas.len() >= min_isr.unwrap_or(1)
                || disks.commits_while_moving(partition))
    }

    /// Returns whether the receiver can begin the copy now.
    fn add_move(
        &mut self,
        id: PartitionId,
        partition: &Partition,
        (from, to): (NodeId, NodeId),
        demand: Demand,
        reason: MoveReason,
    ) -> bool {
        if self.receivers.reserve(to, demand).is_err() {
            return false;
        }

        let action = Action::Replace { from, to, reason };
        self.plan.changes.push(PlannedChange {
            id,
            partition_epoch: partition.partition_epoch,
            action,
        });
        self.loads.entry(from).and_modify(|load| load.replicas -= 1);
        self.loads.entry(to).and_modify(|load| load.replicas += 1);
        self.sort_groups();
        true
    }

    fn is_plan_full(&self) -> bool {
        self.plan.changes.len() >= MAX_CHANGES
    }
}

/// The brokers of step 1, each with its used bytes and the bytes that it must still give up.
fn full_brokers(input: &RepairInput, freed: &FreedSpace) -> Vec<(NodeId, u64, u64)> {
    let leaving_bytes = input.disks.leaving_bytes();
    let single = input.image.brokers().filter(|broker| broker.directories.len() <= 1);
    let measured = single.filter(|broker| input.disks.state(broker.id) == DiskState::Measured);

    let excess_of = |id: NodeId| {
        let disk = input.disks.measurement(id).filter(|disk| input.settings.is_full(disk.space))?;
        let space = disk.space;

        // A paused copy frees its bytes if it is taken back, which may have happened already.
        let is_taken_back = |copy| {
            input
                .image
                .topics()
                .partition(copy)
                .is_some_and(|state| !state.has_replica(id) || can_take_back(&state, id))
        };
        let paused =
            disk.copies.iter().filter(|(key, copy)| copy.is_paused && is_taken_back(**key));
        let leaving =
            leaving_bytes.get(&id).copied().unwrap_or(0).max(freed.pending_bytes(input, id));
        let soon_free = paused
            .map(|(_, copy)| copy.bytes)
            .chain([leaving])
            .fold(space.available_bytes, u64::saturating_add);

        let excess = input.settings.disk_reserve(space).saturating_sub(soon_free);
        (excess > 0).then_some((id, space.total_bytes - space.available_bytes, excess))
    };
    measured.filter_map(|broker| excess_of(broker.id)).collect()
}

/// The replicas of a broker whose moves would free a fair part of its `used` bytes, with their
/// sizes, the largest last.
fn large_replicas(input: &RepairInput, broker: NodeId, used: u64) -> Vec<(u64, PartitionId)> {
    let topics = input.image.topics();
    let min_bytes = used / topics.broker_counts(broker).replicas.max(1) as u64 / 10;
    let sized =
        topics.replicas_on(broker).filter_map(|(id, _)| Some((input.disks.reported_size(id)?, id)));

    let mut replicas: Vec<_> = sized.filter(|(bytes, _)| *bytes >= min_bytes.max(1)).collect();
    replicas.sort_unstable_by_key(|(bytes, id)| (*bytes, Reverse(*id)));
    replicas
}
