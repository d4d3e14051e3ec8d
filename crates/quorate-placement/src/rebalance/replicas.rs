//! Distributes replicas among brokers.

use std::collections::{BTreeMap, BTreeSet};

use super::loads::{BalanceLoads, BrokerLoads};
use super::{AssignedPartition, Measure, PlannedPartition, Planner, RebalanceError};

/// A broker that is not in the list of brokers, and has to be left.
const REMOVED_BROKER: usize = usize::MAX;

/// How many replicas on each side of the best size are compared by topic.
const SIMILAR_SIZE_CANDIDATES: usize = 8;

/// How many other replicas are compared by topic.
const ANY_SIZE_CANDIDATES: usize = 12;

/// What a broker has. The derived order is that of [`Measure::Replicas`], and by bytes if equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct BrokerTotals {
    replicas: u64,
    bytes: u64,
}

/// The replicas of a cluster.
pub(super) struct ReplicaBalancer {
    measure: Measure,
    /// The number of each broker's rack. Brokers without a rack form a rack.
    broker_racks: Vec<usize>,
    /// The number of brokers in each rack.
    rack_sizes: Vec<usize>,
    /// Whether replicas may be moved to a broker.
    is_receiver: Vec<bool>,
    /// The movable partitions from the smallest to the largest. Their positions are the numbers below.
    partitions: Vec<PlannedPartition>,
    /// Whether a replica of the partition has moved. The replicas of others are preferred, since a partition
    /// should not move as a whole.
    has_moved: Vec<bool>,
    /// The number of moves so far.
    move_count: usize,
    /// The movable partitions on each broker.
    partitions_on_broker: Vec<BTreeSet<usize>>,
    broker_totals: Vec<BrokerTotals>,
    /// What each broker has of other partitions than the given ones. If it is known, it breaks ties.
    other_amounts: Option<Vec<u64>>,
    /// The amount of each broker by the measure, and what breaks ties.
    loads: BrokerLoads<(u64, u64)>,
    /// What each broker has of each topic, by topic and broker.
    topic_totals: BTreeMap<(usize, usize), BrokerTotals>,
    /// The first movable partition of each topic, if moves that make a topic less even are forbidden.
    spread_topics: Option<BTreeMap<usize, usize>>,
    /// For two brokers, the first partition that may be movable from the one to the other. It saves
    /// searching the same partitions again. The list of a broker is empty until it is needed.
    first_movable_cache: Vec<Vec<usize>>,
    /// If the loads of two brokers differ by no more than this, they are balanced.
    tolerance: u64,
    /// The first partition that is large enough to matter.
    first_relevant: usize,
}

impl ReplicaBalancer {
    pub(super) fn new(planner: &Planner<'_>, partitions: &[AssignedPartition]) -> ReplicaBalancer {
        let (ids, measure) = (&planner.ids, planner.measure);
        let mut rack_numbers: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        let mut rack_sizes = Vec::new();
        let mut racks = Vec::new();
        for name in &planner.racks {
            let rack = *rack_numbers.entry(*name).or_insert(rack_sizes.len());
            if rack == rack_sizes.len() {
                rack_sizes.push(0);
            }
            rack_sizes[rack] += 1;
            racks.push(rack);
        }

        let mut this = ReplicaBalancer {
            measure,
            broker_racks: racks,
            rack_sizes,
            is_receiver: planner.is_receiver.clone(),
            partitions: Vec::new(),
            has_moved: Vec::new(),
            move_count: 0,
            partitions_on_broker: vec![BTreeSet::new(); ids.len()],
            broker_totals: vec![BrokerTotals::default(); ids.len()],
            loads: BrokerLoads::new(Vec::new()),
            other_amounts: None,
            topic_totals: BTreeMap::new(),
            spread_topics: None,
            first_movable_cache: vec![Vec::new(); ids.len()],
            tolerance: 1,
            first_relevant: 0,
        };

        let mut total = BrokerTotals::default();
        let mut topic_sizes: BTreeMap<usize, usize> = BTreeMap::new();
        let mut sorted = Vec::new();
        for (index, partition) in partitions.iter().enumerate() {
            let mut replicas = Vec::with_capacity(partition.replicas.len());
            for id in &partition.replicas {
                let broker = ids.binary_search(id).ok().filter(|broker| !replicas.contains(broker));
                replicas.push(broker.unwrap_or(REMOVED_BROKER));
            }

            let known = replicas.iter().filter(|broker| **broker != REMOVED_BROKER);
            for broker in known.clone() {
                this.broker_totals[*broker].add(partition.replica_bytes);
                let of_topic = this.topic_totals.entry((partition.topic_number, *broker));
                of_topic.or_default().add(partition.replica_bytes);
            }
            let counted = if partition.is_movable { replicas.len() } else { known.count() };
            (0..counted).for_each(|_| total.add(partition.replica_bytes));

            if partition.is_movable {
                let in_topic = topic_sizes.entry(partition.topic_number).or_default();
                *in_topic += 1;
                let planned = PlannedPartition {
                    index,
                    topic_number: partition.topic_number,
                    replicas,
                    replica_bytes: partition.replica_bytes,
                };
                sorted.push((*in_topic, planned));
            }
        }

        // Of partitions with the same size, neighbours are from different topics.
        sorted.sort_by_key(|(in_topic, planned)| (planned.replica_bytes, *in_topic, planned.index));
        this.partitions = sorted.into_iter().map(|(_, planned)| planned).collect();
        this.has_moved = vec![false; this.partitions.len()];
        for (number, partition) in this.partitions.iter().enumerate() {
            for broker in partition.replicas.iter().filter(|broker| **broker != REMOVED_BROKER) {
                this.partitions_on_broker[*broker].insert(number);
            }
        }

        this.loads =
            BrokerLoads::new(this.broker_totals.iter().map(|held| held.load(measure)).collect());
        if measure == Measure::Bytes {
            this.tolerance = total.bytes / (10 * ids.len().max(1) as u64);
            // Smaller replicas would be many moves with little effect.
            let relevant = (total.bytes / total.replicas.max(1) / 100).max(1);
            this.first_relevant = this.first_with_min_size(relevant);
        }
        this
    }

    /// Lets the amounts of the whole cluster decide between brokers that have the same of the given partitions.
    pub(super) fn break_ties_by_totals(&mut self, totals: &[u64]) {
        let amounts = totals.iter().zip(self.broker_amounts());
        self.other_amounts = Some(amounts.map(|(total, own)| total.saturating_sub(own)).collect());
        (0..totals.len()).for_each(|broker| self.update_load(broker));
    }

    /// Forbids moves that make a topic less even.
    pub(super) fn keep_topics_spread(&mut self) {
        let last_to_first = self.partitions.iter().enumerate().rev();
        let mut first = BTreeMap::new();
        for (number, partition) in last_to_first {
            first.insert(partition.topic_number, number);
        }
        self.spread_topics = Some(first);
    }

    /// The amount of each broker by the measure, including that of other partitions.
    pub(super) fn broker_amounts(&self) -> Vec<u64> {
        let amount = |broker: usize| {
            let others = self.other_amounts.as_ref().map_or(0, |others| others[broker]);
            self.loads.get(broker).0.saturating_add(others)
        };
        (0..self.broker_totals.len()).map(amount).collect()
    }

    pub(super) fn has_moves(&self) -> bool {
        self.move_count > 0
    }

    fn update_load(&mut self, broker: usize) {
        let (amount, second) = self.broker_totals[broker].load(self.measure);
        let tie_breaker = self.other_amounts.as_ref().map_or(second, |others| others[broker]);
        self.loads.set_load(broker, (amount, tie_breaker));
    }

    fn topic_totals(&self, topic: usize, broker: usize) -> BrokerTotals {
        self.topic_totals.get(&(topic, broker)).copied().unwrap_or_default()
    }

    /// Moves replicas off removed brokers, and to other racks if those have fewer replicas of the partition.
    pub(super) fn move_where_necessary(&mut self) -> Result<(), RebalanceError> {
        // Large partitions first: the small ones then compensate for differences.
        for number in (0..self.partitions.len()).rev() {
            self.drain_partition(number)?;
            while let Some((slot, to)) = self.move_to_other_rack(number) {
                self.put_replica(number, slot, to);
            }
        }
        Ok(())
    }

    /// Moves replicas off removed brokers, and no others.
    pub(super) fn drain_removed_brokers(&mut self) -> Result<(), RebalanceError> {
        (0..self.partitions.len()).rev().try_for_each(|number| self.drain_partition(number))
    }

    fn drain_partition(&mut self, number: usize) -> Result<(), RebalanceError> {
        let partition = self.partitions[number].index;
        let (replicas, brokers) =
            (self.partitions[number].replicas.len(), self.broker_totals.len());
        if replicas > brokers {
            return Err(RebalanceError::TooFewBrokers { partition, replicas, brokers });
        }

        for slot in 0..replicas {
            if self.partitions[number].replicas[slot] == REMOVED_BROKER {
                let to = self.best_receiver(number, &self.replicas_in_racks(number));
                self.put_replica(number, slot, to.ok_or(RebalanceError::NoReceiver { partition })?);
            }
        }
        Ok(())
    }

    /// The number of replicas of a partition in each rack.
    fn replicas_in_racks(&self, number: usize) -> Vec<usize> {
        let mut in_rack = vec![0; self.rack_sizes.len()];
        for broker in self.partitions[number].replicas.iter().filter(|at| **at != REMOVED_BROKER) {
            in_rack[self.broker_racks[*broker]] += 1;
        }
        in_rack
    }

    /// The least loaded receiver in the racks with the fewest replicas of a partition.
    fn best_receiver(&self, number: usize, in_rack: &[usize]) -> Option<usize> {
        let replicas = &self.partitions[number].replicas;
        let brokers = 0..self.broker_totals.len();
        let free = brokers.filter(|to| self.is_receiver[*to] && !replicas.contains(to));
        free.min_by_key(|to| {
            // Tiny replicas do not change which broker has the fewest bytes, so that one would get them all.
            let is_tiny = number < self.first_relevant;
            let replica_count = if is_tiny { self.broker_totals[*to].replicas } else { 0 };
            (in_rack[self.broker_racks[*to]], replica_count, self.loads.get(*to))
        })
    }

    /// A replica's position in the partition's list, and a broker in a rack that has at least two replicas fewer.
    fn move_to_other_rack(&self, number: usize) -> Option<(usize, usize)> {
        if self.rack_sizes.len() < 2 {
            return None;
        }
        let in_rack = self.replicas_in_racks(number);
        let to = self.best_receiver(number, &in_rack)?;
        let replicas = self.partitions[number].replicas.iter().enumerate();
        let key = |broker: usize| (in_rack[self.broker_racks[broker]], self.loads.get(broker));
        let (slot, from) = replicas.max_by_key(|(_, broker)| key(**broker))?;
        (in_rack[self.broker_racks[*from]] > in_rack[self.broker_racks[to]] + 1)
            .then_some((slot, to))
    }

    /// Puts a replica on another broker.
    fn put_replica(&mut self, number: usize, slot: usize, to: usize) {
        let partition = &mut self.partitions[number];
        let (topic, bytes) = (partition.topic_number, partition.replica_bytes);
        let from = std::mem::replace(&mut partition.replicas[slot], to);
        if from != REMOVED_BROKER {
            self.partitions_on_broker[from].remove(&number);
            self.broker_totals[from].subtract(bytes);
            self.update_load(from);
            self.topic_totals.entry((topic, from)).and_modify(|totals| totals.subtract(bytes));
        }
        self.partitions_on_broker[to].insert(number);
        self.broker_totals[to].add(bytes);
        self.update_load(to);
        self.topic_totals.entry((topic, to)).or_default().add(bytes);
        self.has_moved[number] = true;
        self.move_count += 1;

        // Other partitions of the topic may now be movable off `to`, or onto `from`.
        if let Some(first) = self.spread_topics.as_ref().and_then(|first| first.get(&topic)) {
            let lower = |cached: &mut usize| *cached = (*cached).min(*first);
            self.first_movable_cache[to].iter_mut().for_each(lower);
            self.first_movable_cache.iter_mut().filter_map(|row| row.get_mut(from)).for_each(lower);
        }

        // The replicas of the partition may now be movable to other brokers than before.
        for slot in 0..self.partitions[number].replicas.len() {
            let from = self.partitions[number].replicas[slot];
            let known = self.first_movable_cache.get(from).map_or(0, Vec::len);
            for to in 0..known {
                if self.first_movable_cache[from][to] > number && self.is_movable(number, from, to)
                {
                    self.first_movable_cache[from][to] = number;
                }
            }
        }
    }

    /// Whether a replica may move without making the distribution among racks less even, nor that of a topic
    /// that has to stay spread.
    fn is_movable(&self, number: usize, from: usize, to: usize) -> bool {
        let replicas = &self.partitions[number].replicas;
        if !self.is_receiver[to] || replicas.contains(&to) {
            return false;
        }
        if self.spread_topics.is_some() {
            let PlannedPartition { topic_number, replica_bytes, .. } = self.partitions[number];
            let mut after = self.topic_totals(topic_number, to);
            after.add(replica_bytes);
            let before = self.topic_totals(topic_number, from);
            if after.load(self.measure).0 > before.load(self.measure).0 {
                return false;
            }
        }

        let (from, to) = (self.broker_racks[from], self.broker_racks[to]);
        if from == to {
            return true;
        }
        let in_rack = |rack| replicas.iter().filter(|at| self.broker_racks[**at] == rack).count();
        let in_from = in_rack(from);
        in_from > in_rack(to)
            && replicas.iter().all(|at| in_rack(self.broker_racks[*at]) <= in_from)
    }

    /// The first partition that can move from one broker to another.
    fn find_first_movable(&mut self, from: usize, to: usize) -> Option<usize> {
        if self.first_movable_cache[from].is_empty() {
            self.first_movable_cache[from] = vec![0; self.broker_totals.len()];
        }
        let start = self.first_movable_cache[from][to].max(self.first_relevant);
        let first = self.partitions_on_broker[from]
            .range(start..)
            .copied()
            .find(|number| self.is_movable(*number, from, to));
        self.first_movable_cache[from][to] = first.unwrap_or(self.partitions.len());
        first
    }

    /// The partition to move between two brokers of which the first has more.
    fn select_partition(&mut self, from: usize, to: usize) -> Option<usize> {
        let first = self.find_first_movable(from, to)?;

        let (more, less) = (self.broker_totals[from], self.broker_totals[to]);
        let bytes = more.bytes.saturating_sub(less.bytes);
        let (best, max) = match self.measure {
            Measure::Replicas => {
                (bytes / more.replicas.saturating_sub(less.replicas).max(1), u64::MAX)
            }
            // A larger replica would only exchange the roles of the two brokers.
            Measure::Bytes => (bytes / 2, bytes / 4 * 3),
        };
        let middle = self.first_with_min_size(best).max(first);

        // In addition, some of all sizes, so that all topics are distributed.
        let interval = (self.partitions.len() - first) / ANY_SIZE_CANDIDATES + 1;
        let sample_count = match self.measure {
            Measure::Replicas => ANY_SIZE_CANDIDATES,
            Measure::Bytes => 0,
        };
        let samples = (first + self.move_count % interval..).step_by(interval).take(sample_count);

        let nearest = |may_have_moved: bool| {
            let is_suitable = |number: &usize| {
                (may_have_moved || !self.has_moved[*number]) && self.is_movable(*number, from, to)
            };
            let smaller = self.partitions_on_broker[from]
                .range(first..middle)
                .rev()
                .copied()
                .filter(is_suitable)
                .take(SIMILAR_SIZE_CANDIDATES);
            let larger = self.partitions_on_broker[from]
                .range(middle..)
                .copied()
                .take_while(|number| self.partitions[*number].replica_bytes <= max)
                .filter(is_suitable)
                .take(SIMILAR_SIZE_CANDIDATES);
            let samples = samples.clone().filter_map(|start| {
                self.partitions_on_broker[from].range(start..).copied().find(is_suitable)
            });
            smaller.chain(larger).chain(samples).min_by_key(|number| {
                let partition = &self.partitions[*number];
                let of_topic = |broker| self.topic_totals(partition.topic_number, broker).replicas;
                // Negative if `from` has more replicas of the topic.
                let surplus = of_topic(to) as i64 - of_topic(from) as i64;
                (surplus, partition.replica_bytes.abs_diff(best), *number)
            })
        };

        nearest(false).or_else(|| nearest(true))
    }

    /// Moves a replica between two brokers if there is a suitable one.
    fn move_one_replica(&mut self, from: usize, to: usize) -> bool {
        let Some(number) = self.select_partition(from, to) else {
            return false;
        };
        let slot = self.partitions[number].replicas.iter().position(|broker| *broker == from);
        self.put_replica(number, slot.unwrap_or(0), to);
        true
    }

    /// Relieves a broker in two moves: to a second broker, which gives a replica to a third one. Racks can
    /// make this necessary.
    fn relieve_in_two_moves(&mut self, from: usize) -> bool {
        let load = self.loads.get(from).0;
        let brokers = 0..self.broker_totals.len();
        let is_lower = |to: &usize| load - self.loads.get(*to).0.min(load) > self.tolerance;
        let lower: Vec<usize> = brokers.clone().filter(is_lower).collect();
        if lower.is_empty() {
            return false;
        }

        let between = brokers.filter(|between| self.find_first_movable(from, *between).is_some());
        for between in between.collect::<Vec<_>>() {
            for to in &lower {
                if self.find_first_movable(between, *to).is_some() {
                    return self.move_one_replica(between, *to)
                        && self.move_one_replica(from, between);
                }
            }
        }
        false
    }

    /// The first partition that has at least this size.
    fn first_with_min_size(&self, bytes: u64) -> usize {
        self.partitions.partition_point(|partition| partition.replica_bytes < bytes)
    }

    pub(super) fn into_movable_partitions(self) -> Vec<PlannedPartition> {
        self.partitions
    }
}

impl BalanceLoads for ReplicaBalancer {
    type Load = (u64, u64);

    fn loads(&self) -> &BrokerLoads<(u64, u64)> {
        &self.loads
    }

    fn relieve_broker(&mut self, from: usize) -> Result<(), Vec<usize>> {
        let mut next = self.loads.next_broker_by_load(None);
        while let Some(to) = next {
            if self.loads.get(from).0 - self.loads.get(to).0 <= self.tolerance {
                break;
            }
            if self.move_one_replica(from, to) {
                return Ok(());
            }
            next = self.loads.next_broker_by_load(next);
        }
        if self.measure == Measure::Replicas && self.relieve_in_two_moves(from) {
            return Ok(());
        }
        Err(vec![from])
    }
}

impl BrokerTotals {
    fn add(&mut self, bytes: u64) {
        self.replicas += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    fn subtract(&mut self, bytes: u64) {
        self.replicas -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// The measure, and the other one to decide between equal brokers.
    fn load(self, measure: Measure) -> (u64, u64) {
        match measure {
            Measure::Replicas => (self.replicas, self.bytes),
            Measure::Bytes => (self.bytes, self.replicas),
        }
    }
}
