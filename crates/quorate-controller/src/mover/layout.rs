//! Moves replicas that need no repair: off full brokers, into better racks, and onto new brokers.
//!
//! Each repair wears the layout down, because it takes the receivers that happen to exist. This
//! part of the plan restores the layout, if `quorate.balancer.rebalance.enable` is set. It moves
//! one replica of a partition at a time, in this order:
//!
//! 1. **A [full broker](super::full_brokers) gives up replicas as in a repair,** the largest first.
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
//! - **A repair does not wait for them,** so a receiver can make twice as many copies as usual.
//! - **The new replica takes the position of the old one,** so leaders balance only on average.
//! - **They look at a [sample](Sample) of the partitions,** so a plan costs the same in any
//!   cluster.
//!
//! # Limits
//!
//! Kafka's brokers cap the minimum ISR at the number of replicas, and count a replica that is still
//! being copied. On those brokers, a move therefore stops the writes of a partition that has fewer
//! replicas than `min.insync.replicas`.
//!
//! Because of the sample, the controller needs some minutes to notice one wrong partition among a
//! million. Among more than 32 receivers, it assumes that the placer treats brokers with the same
//! rack and labels alike, and tries only the least loaded of them. If each broker has labels of its
//! own, such as a host, and most partitions must share a rack, that search can take an hour or
//! more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_metadata::{Partition, PartitionId};
use quorate_placement::TopicDescriber;
use quorate_placement::balancer::MoveReason;
use quorate_types::{NodeId, Rng, TopicId, catch_panic};

use super::full_brokers::{full_brokers, large_replicas};
use super::plan::{Candidate, Change, MoverInput, MoverPlan};
use super::receivers::{Demand, Purpose, Receivers, best_target};
use super::sample::Sample;
use crate::planner::{PlanContext, shorten};

/// The most partitions that one plan looks at.
const MAX_SAMPLE: usize = 4096;

/// About the most layouts that each step evaluates in vain in one plan.
const MAX_EVALUATIONS: usize = 30_000;

/// Among more receivers than this, only the least loaded of those with the same rack and labels is
/// tried for a partition. One plan tries no more groups than this either.
const MAX_GROUPS: usize = 32;

/// Adds moves to a plan.
pub(super) struct LayoutPlanner<'a, 'b> {
    context: &'a PlanContext,
    input: &'a MoverInput,
    receivers: &'b mut Receivers<'a>,
    plan: &'b mut MoverPlan,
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

impl<'a, 'b> LayoutPlanner<'a, 'b> {
    pub(super) fn new(
        context: &'a PlanContext,
        input: &'a MoverInput,
        receivers: &'b mut Receivers<'a>,
        plan: &'b mut MoverPlan,
    ) -> LayoutPlanner<'a, 'b> {
        let image = &input.image;
        let running = image.data_brokers().filter(|broker| broker.is_active());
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
        LayoutPlanner {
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
        let is_freeing_space = self.free_space();
        if is_freeing_space
            || self.plan.is_repairing(self.input)
            || !self.input.brokers.outage.is_empty()
        {
            return;
        }

        self.group_receivers();
        let sample = self.improve_partitions();
        self.balance_counts(&sample);
    }

    /// Step 1. Returns whether a replica moves, or waits for its receiver.
    fn free_space(&mut self) -> bool {
        let full = full_brokers(self.input, &self.plan.memory.freed);

        // Each attempt asks the placer about all brokers, and a repair waits for this plan.
        let max_failures = (MAX_EVALUATIONS / (self.loads.len() * full.len()).max(1)).max(2);

        let mut has_receiver = false;
        for (from, used, mut excess) in full {
            let mut replicas = large_replicas(self.input, from, used);
            let fitting =
                replicas.partition_point(|(bytes, _)| self.receivers.has_room_for(*bytes));
            replicas.truncate(fitting);

            let mut failures = 0;
            let mut moved = Vec::new();
            while excess > 0
                && failures < max_failures
                && !self.plan.is_full()
                && let Some((bytes, id)) = replicas.pop()
            {
                if self.try_partition(id, |this, partition| this.move_off(partition, from)) {
                    if self.plan.changes_partition(id) {
                        moved.push((bytes, id));
                    }
                    excess = excess.saturating_sub(bytes);
                    has_receiver = true;
                    continue;
                }

                // The largest replicas may never be able to move.
                failures += 1;
                if failures == max_failures / 2 {
                    self.rng.shuffle(&mut replicas);
                }
            }
            self.plan.memory.freed.add(self.input, from, &moved);
        }
        has_receiver
    }

    /// Returns whether the replica has a receiver, even a busy one.
    fn move_off(&mut self, partition: &Candidate<'_>, from: NodeId) -> bool {
        if !self.may_move(partition) {
            return false;
        }
        let demand = Demand::new(self.input, partition.id, Purpose::Repair);
        let to = self.receivers.choose(partition, from, demand);
        to.map(|to| self.add_move(partition, (from, to), demand, MoveReason::FullDisk)).is_ok()
    }

    fn group_receivers(&mut self) {
        let MoverInput { image, brokers, disks, .. } = self.input;
        for (id, receiver, _) in self.plan.memory.moves.observed_copies() {
            self.receivers.occupy(receiver, disks.reported_size(id));
        }

        let mut qualified = Vec::from_iter(brokers.long_running.iter().copied());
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
        let mut sample = Sample::new(&self.input.image, self.plan.memory.sample_position);
        let mut seen = Vec::new();
        while !self.groups.is_empty()
            && !self.plan.is_full()
            && seen.len() < MAX_SAMPLE
            && self.evaluations < MAX_EVALUATIONS
            && let Some(id) = sample.next()
        {
            self.try_partition(id, Self::improve);
            seen.push(id);
        }

        self.plan.memory.sample_position = sample.next_position();
        seen
    }

    fn improve(&mut self, partition: &Candidate<'_>) -> bool {
        let replicas = &partition.state.replicas;
        let current = self.score(partition, (replicas[0], replicas[0]));
        if current.is_perfect(replicas.len()) || !self.may_move(partition) {
            return false;
        }

        // Among equal replacements, the one that is best for the balance wins.
        let demand = Demand::new(self.input, partition.id, Purpose::Balance);
        let mut replacements = Vec::new();
        for to in self.free_receivers(partition.state, demand, |_| true) {
            for &from in replicas {
                let score = self.score(partition, (from, to));
                let load = |id| self.loads.get(&id).map(|load| load.per_weight());
                replacements.push((score, load(to), Reverse(load(from)), (from, to)));
            }
        }

        let best = replacements.into_iter().min().filter(|(score, ..)| *score < current);
        best.is_some_and(|(.., pair)| self.add_move(partition, pair, demand, MoveReason::Rule))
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

        while !self.plan.is_full()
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
                if self.try_partition(id, |this, partition| this.give(partition, from)) {
                    replicas.insert(from, remaining);
                    break;
                }
                *spent += self.evaluations - before;
            }
        }
    }

    fn give(&mut self, partition: &Candidate<'_>, from: NodeId) -> bool {
        let demand = Demand::new(self.input, partition.id, Purpose::Balance);
        let receivers = self.free_receivers(partition.state, demand, |to| self.may_give(from, to));
        if receivers.is_empty() {
            return false;
        }

        let current = self.score(partition, (from, from));
        let is_no_worse =
            |to: &NodeId| self.score(partition, (from, *to)).is_no_worse_than(&current);
        receivers.into_iter().find(is_no_worse).is_some_and(|to| {
            self.may_move(partition)
                && self.add_move(partition, (from, to), demand, MoveReason::Load)
        })
    }

    fn may_give(&self, from: NodeId, to: NodeId) -> bool {
        let loads = self.loads.get(&from).zip(self.loads.get(&to));
        loads.is_some_and(|(from, to)| from.may_give_to(*to))
    }

    /// The least loaded suitable broker of each group that can take a replica of the partition now.
    fn free_receivers(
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
    fn score(&mut self, candidate: &Candidate<'_>, (from, to): (NodeId, NodeId)) -> Score {
        let Candidate { topic, state: partition, has_rules, .. } = *candidate;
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
        action: impl FnOnce(&mut Self, &Candidate<'_>) -> bool,
    ) -> bool {
        let input = self.input;
        let topics = input.image.topics();
        let Some((topic, partition)) = topics.by_id(id.topic).zip(topics.partition(id)) else {
            return false;
        };
        if partition.leader.is_none()
            || partition.is_reassigning()
            || partition.isr.len() < partition.replicas.len()
            || partition.replicas.iter().any(|node| input.is_leaving(&partition, *node))
            || self.failed_topics.contains(&id.topic)
            || self.plan.changes_partition(id)
        {
            return false;
        }

        // A placer that panics for one topic must not stop the moves of the other topics.
        let topic = self.context.describe_topic(&input.image, topic.name());
        let result = catch_panic(|| {
            let has_rules = self.receivers.rules.has_rules(&topic);
            action(self, &Candidate { id, state: &partition, topic: &topic, has_rules })
        });
        result.unwrap_or_else(|panic| {
            self.failed_topics.insert(id.topic);
            let failure = shorten(&format!("for {}, it {panic}", topic.name()));
            self.plan.status.rebalancing.placer_failure = Some(failure);
            false
        })
    }

    /// The conditions that cost more, and so are checked only for a partition that should move.
    fn may_move(&self, &Candidate { id, state, topic, .. }: &Candidate<'_>) -> bool {
        let min_isr = self.context.min_isr(&self.input.image, topic.name());
        let disks = &self.input.disks;
        disks.reported_size(id).is_some()
            && (state.replicas.len() >= min_isr || disks.commits_while_moving(state))
    }

    /// Returns whether the receiver can begin the copy now.
    fn add_move(
        &mut self,
        partition: &Candidate<'_>,
        (from, to): (NodeId, NodeId),
        demand: Demand,
        reason: MoveReason,
    ) -> bool {
        if self.receivers.reserve(to, demand).is_err() {
            return false;
        }

        self.plan.push(partition.id, partition.state, Change::Replace { from, to, reason });
        self.loads.entry(from).and_modify(|load| load.replicas -= 1);
        self.loads.entry(to).and_modify(|load| load.replicas += 1);
        self.sort_groups();
        true
    }
}
