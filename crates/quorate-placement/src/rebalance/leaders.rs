//! Distributes preferred leaders among the brokers that have the replicas.

use std::collections::{BTreeMap, BTreeSet};

use super::loads::{BalanceLoads, BrokerLoads, Tolerance, Weighted};
use super::{AssignedPartition, Measure, PlannedPartition, Planner};

/// The preferred leaders of a cluster.
pub(super) struct LeaderBalancer<'a> {
    planner: &'a Planner<'a>,
    measure: Measure,
    partitions: Vec<PlannedPartition>,
    /// The partitions that each broker leads, by their followers. A search by numbers removes those
    /// that it cannot transfer, because passing them again would take quadratic time.
    candidates: Vec<BTreeMap<usize, Candidates>>,
    /// The partitions or bytes that each broker leads.
    amounts: Vec<u64>,
    loads: BrokerLoads<u128>,
    /// The partitions or bytes of each topic that each broker leads, by topic and broker.
    topic_amounts: BTreeMap<(usize, usize), u64>,
    /// The mean level of bytes, unless rules may divide the cluster into pools.
    mean_level: Option<u128>,
    /// Whether transfers that make the leaders of a topic less even are forbidden.
    keeps_topics_spread: bool,
    transfer_count: usize,
    transfers_max: usize,
}

/// Partitions by their size and number.
type Candidates = BTreeSet<(u64, usize)>;

/// What a [`LeaderBalancer`] evens out. In a plan by bytes, the large partitions even out the
/// bytes, and then the small ones even out the numbers. So neither step undoes the other.
#[derive(Clone, Copy)]
pub(super) struct LeaderStep {
    pub(super) measure: Measure,
    /// The size from which a partition is large. `None` if all are small.
    pub(super) large_bytes: Option<u64>,
}

/// A partition that gets another leader.
#[derive(Clone, Copy)]
struct LeaderTransfer {
    partition: usize,
    from: usize,
}

impl<'a> LeaderBalancer<'a> {
    /// All replicas of movable partitions must be on the planner's brokers.
    pub(super) fn new(
        planner: &'a Planner<'a>,
        all: &[AssignedPartition],
        step: LeaderStep,
    ) -> Self {
        let ids = &planner.ids;
        let mut this = LeaderBalancer {
            planner,
            measure: step.measure,
            partitions: Vec::new(),
            candidates: vec![BTreeMap::new(); ids.len()],
            amounts: vec![0; ids.len()],
            loads: BrokerLoads::new(Vec::new()),
            topic_amounts: BTreeMap::new(),
            mean_level: None,
            keeps_topics_spread: false,
            transfer_count: 0,
            transfers_max: usize::MAX,
        };

        let position = |id| ids.binary_search(id).ok();
        for (index, partition) in all.iter().enumerate() {
            let AssignedPartition { topic_number, replica_bytes, .. } = *partition;
            let is_large = step.large_bytes.is_some_and(|large| replica_bytes >= large);
            let (size, is_in_step) = match step.measure {
                Measure::Replicas => (1, !is_large),
                Measure::Bytes => (if is_large { replica_bytes } else { 0 }, is_large),
            };
            let Some(leader) = partition.replicas.first().and_then(position) else {
                continue;
            };

            this.change_amount(topic_number, leader, |amount| amount.saturating_add(size));
            if partition.is_movable && is_in_step {
                let replicas = partition.replicas.iter().filter_map(position).collect();
                this.partitions.push(PlannedPartition {
                    index,
                    topic_number,
                    replicas,
                    replica_bytes,
                });
                this.add_candidate(this.partitions.len() - 1);
            }
        }

        this.loads = BrokerLoads::new((0..ids.len()).map(|broker| this.load(broker)).collect());
        this.mean_level =
            planner.mean_level(this.amounts.iter().copied().fold(0, u64::saturating_add));
        this
    }

    /// Ends the plan when it has this many transfers.
    pub(super) fn limit_transfers(&mut self, transfers_max: usize) {
        self.transfers_max = transfers_max;
    }

    pub(super) fn transfer_count(&self) -> usize {
        self.transfer_count
    }

    fn amount(&self, broker: usize) -> Weighted {
        self.planner.weighted(broker, self.amounts[broker])
    }

    fn load(&self, broker: usize) -> u128 {
        match self.measure {
            Measure::Replicas => self.amount(broker).level_when_giving(),
            Measure::Bytes => self.amount(broker).level(),
        }
    }

    fn size(&self, partition: usize) -> u64 {
        match self.measure {
            Measure::Replicas => 1,
            Measure::Bytes => self.partitions[partition].replica_bytes,
        }
    }

    fn add_candidate(&mut self, partition: usize) {
        let candidate = (self.size(partition), partition);
        let replicas = &self.partitions[partition].replicas;
        for follower in &replicas[1..] {
            self.candidates[replicas[0]].entry(*follower).or_default().insert(candidate);
        }
    }

    fn change_amount(&mut self, topic: usize, broker: usize, change: impl Fn(u64) -> u64) {
        self.amounts[broker] = change(self.amounts[broker]);
        let of_topic = self.topic_amounts.entry((topic, broker)).or_default();
        *of_topic = change(*of_topic);
    }

    /// Forbids transfers that make the leaders of a topic less even.
    pub(super) fn keep_topics_spread(&mut self) {
        self.keeps_topics_spread = true;
    }

    fn can_transfer(&self, partition: usize, from: usize, to: usize) -> bool {
        let PlannedPartition { topic_number: topic, ref replicas, .. } = self.partitions[partition];
        if self.keeps_topics_spread {
            let [more, less] = [from, to].map(|broker| {
                let amount = self.topic_amounts.get(&(topic, broker)).copied().unwrap_or(0);
                self.planner.weighted(broker, amount)
            });
            let size = self.size(partition);
            let is_even = match self.measure {
                Measure::Replicas => size <= more.gap_to(less),
                Measure::Bytes => level_with(less, size, 0) <= more.level(),
            };
            if !is_even {
                return false;
            }
        }

        let rules = &self.planner.rules;
        if !rules.has_rules(topic) {
            return true;
        }
        let mut after = replicas.clone();
        after.swap(0, replicas.iter().position(|at| *at == to).unwrap_or(0));
        rules.count(topic, &after) <= rules.count(topic, replicas)
    }

    fn transfer(&mut self, partition: usize, to: usize) {
        let size = self.size(partition);
        let PlannedPartition { topic_number: topic, ref mut replicas, .. } =
            self.partitions[partition];
        let from = replicas[0];
        for follower in &replicas[1..] {
            self.candidates[from].entry(*follower).or_default().remove(&(size, partition));
        }
        let slot = replicas.iter().position(|at| *at == to).unwrap_or(0);
        replicas.swap(0, slot);

        self.add_candidate(partition);
        self.change_amount(topic, from, |amount| amount.saturating_sub(size));
        self.change_amount(topic, to, |amount| amount.saturating_add(size));
        for broker in [from, to] {
            self.loads.set_load(broker, self.load(broker));
        }
        self.transfer_count += 1;
    }

    /// Relieves a broker by bytes: it transfers a partition to a broker that leads much less, or to
    /// a second broker, which transfers another one to such a broker. All of them end below its
    /// present level, so the plan ends.
    fn relieve_by_bytes(&mut self, first: usize) -> bool {
        let amount = self.amount(first);
        let level = self.loads.get(first);
        let is_low = |to| Tolerance::BYTES.is_exceeded(amount, self.amount(to), self.mean_level);
        let max_size = |to| Tolerance::BYTES.size_max(amount, self.amount(to));
        let can_take = |from, to, &(size, partition): &(u64, usize)| {
            level_with(self.amount(to), size, 0) < level && self.can_transfer(partition, from, to)
        };
        let low_followers =
            |from: usize| self.candidates[from].iter().filter(|(to, _)| is_low(**to));
        if !self.loads.ascending().take(1).all(is_low) {
            return false;
        }

        // The best size evens out the two brokers, so only its neighbours need to be compared.
        let nearest = low_followers(first).flat_map(|(&to, candidates)| {
            let best = (amount.gap_to(self.amount(to)) / 2, usize::MAX);
            let is_suitable = |candidate: &&(u64, usize)| can_take(first, to, candidate);
            let smaller = candidates.range(..best).rev().find(is_suitable);
            let mut larger = candidates.range(best..).take_while(|(size, _)| *size <= max_size(to));
            smaller.into_iter().chain(larger.find(is_suitable)).map(move |found| (*found, to))
        });
        let direct = nearest.min_by_key(|&((size, _), to)| {
            level_with(amount, 0, size).max(level_with(self.amount(to), size, 0))
        });
        if let Some(((_, partition), to)) = direct {
            self.transfer(partition, to);
            return true;
        }

        let indirect = self.candidates[first].iter().find_map(|(&second, candidates)| {
            // The smallest partition is the easiest to make room for.
            let &(size, partition) = candidates
                .iter()
                .find(|(_, partition)| self.can_transfer(*partition, first, second))?;
            let onward = low_followers(second).find_map(|(&to, candidates)| {
                let largest_first = candidates.range(..(max_size(to), usize::MAX)).rev();
                let (_, other) = largest_first
                    .take_while(|(other, _)| level_with(self.amount(second), size, *other) < level)
                    .find(|candidate| can_take(second, to, candidate))?;
                Some((*other, to))
            })?;
            Some([onward, (partition, second)])
        });
        indirect.into_iter().flatten().for_each(|(partition, to)| self.transfer(partition, to));
        indirect.is_some()
    }

    /// Whether one leader fewer on the first broker and one more on the second improve the balance.
    fn is_uneven(&self, from: usize, to: usize) -> bool {
        self.loads.get(from) > self.amount(to).level_when_taking()
    }

    /// The broker that is the best for one more leader.
    fn least_loaded(&self, brokers: impl Iterator<Item = usize>) -> Option<usize> {
        brokers.min_by_key(|to| (self.amount(*to).level_when_taking(), *to))
    }

    fn first_transferable(&mut self, from: usize, to: usize) -> Option<usize> {
        loop {
            let &(_, partition) = self.candidates[from].get(&to)?.first()?;
            if self.can_transfer(partition, from, to) {
                return Some(partition);
            }
            self.candidates[from].get_mut(&to)?.pop_first();
        }
    }

    /// Finds a short way to relieve a broker: it transfers a partition to a second broker, which
    /// transfers another one to a third broker, and so on until a broker leads at least two
    /// partitions fewer than the first. `lowest` is the broker that leads the fewest. Returns the
    /// last broker, and the transfer to each broker, or all reached brokers if there is no such
    /// way.
    fn find_transfers(
        &mut self,
        first: usize,
        lowest: usize,
    ) -> Result<(usize, Vec<Option<LeaderTransfer>>), Vec<usize>> {
        let brokers = self.amounts.len();
        let mut transfers: Vec<Option<LeaderTransfer>> = vec![None; brokers];
        let mut is_reached = vec![false; brokers];
        is_reached[first] = true;
        let mut reached_last = vec![first];

        while !reached_last.is_empty() {
            let mut reached = Vec::new();
            for from in reached_last {
                // Nothing is better than a transfer to the lowest broker.
                let followers = Vec::from_iter(self.candidates[from].keys().copied());
                for to in [lowest].into_iter().chain(followers) {
                    if !is_reached[to]
                        && let Some(partition) = self.first_transferable(from, to)
                    {
                        is_reached[to] = true;
                        transfers[to] = Some(LeaderTransfer { partition, from });
                        if to == lowest {
                            return Ok((to, transfers));
                        }
                        reached.push(to);
                    }
                }
            }

            let least = self.least_loaded(reached.iter().copied());
            if let Some(last) = least.filter(|to| self.is_uneven(first, *to)) {
                return Ok((last, transfers));
            }
            reached_last = reached;
        }

        // None of them leads fewer than the first one minus 1, so none of them can relieve another
        // one.
        Err((0..brokers).filter(|broker| is_reached[*broker]).collect())
    }

    pub(super) fn into_movable_partitions(self) -> Vec<PlannedPartition> {
        self.partitions
    }
}

/// The level of a broker after it has gained and lost these amounts.
fn level_with(present: Weighted, gained: u64, lost: u64) -> u128 {
    Weighted { amount: present.amount.saturating_add(gained).saturating_sub(lost), ..present }
        .level()
}

impl BalanceLoads for LeaderBalancer<'_> {
    type Load = u128;

    fn loads(&self) -> &BrokerLoads<u128> {
        &self.loads
    }

    fn has_moves_left(&self) -> bool {
        self.transfer_count < self.transfers_max
    }

    /// A transfer can make other partitions of its topic transferable.
    fn begin_pass(&mut self) {
        if self.keeps_topics_spread {
            (0..self.partitions.len()).for_each(|partition| self.add_candidate(partition));
        }
    }

    fn relieve_broker(&mut self, broker: usize) -> Result<(), Vec<usize>> {
        if self.measure == Measure::Bytes {
            return if self.relieve_by_bytes(broker) { Ok(()) } else { Err(vec![broker]) };
        }

        // With a difference of one, a transfer would only swap the loads of the two brokers.
        let lowest = self.least_loaded(0..self.amounts.len()).unwrap_or(broker);
        if !self.is_uneven(broker, lowest) {
            return Err(vec![broker]);
        }

        let (mut to, transfers) = self.find_transfers(broker, lowest)?;
        while let Some(LeaderTransfer { partition, from }) = transfers[to] {
            self.transfer(partition, to);
            to = from;
        }
        Ok(())
    }
}
