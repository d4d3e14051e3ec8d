//! Distributes replicas among brokers.

mod repair;

use std::collections::{BTreeMap, BTreeSet};

use super::loads::{BalanceLoads, BrokerLoads, Tolerance, Weighted};
use super::{AssignedPartition, Measure, PlannedPartition, Planner, UndrainablePartition};

/// A broker that is not in the list of brokers, and has to be left.
const REMOVED_BROKER: usize = usize::MAX;

/// How many replicas on each side of the best size are compared by topic.
const SIMILAR_SIZE_CANDIDATES: usize = 8;

/// How many other replicas are compared by topic.
const ANY_SIZE_CANDIDATES: usize = 12;

/// While topics must stay spread, few partitions can move. A search for further candidates then
/// ends after this many partitions. Other plans would need more moves with that limit.
const MAX_SEARCHED_WHILE_SPREAD: usize = 64;

/// What a broker has. The derived order is that of [`Measure::Replicas`], and by bytes if equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct BrokerTotals {
    replicas: u64,
    bytes: u64,
}

/// A move of a replica. Brokers are numbered by their position in the sorted ids.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaMove {
    /// The index of the partition in the arguments.
    pub(crate) partition: usize,
    /// `None` for a removed broker.
    pub(crate) from: Option<usize>,
    pub(crate) to: usize,
}

/// The replicas of a cluster.
pub(crate) struct ReplicaBalancer<'a> {
    planner: &'a Planner<'a>,
    measure: Measure,
    /// The number of each broker's rack. Brokers without a rack form a rack.
    broker_racks: Vec<usize>,
    /// The number of brokers in each rack.
    rack_sizes: Vec<usize>,
    /// Whether replicas may be moved to a broker.
    is_receiver: Vec<bool>,
    /// The movable partitions from the smallest to the largest. Their positions are the numbers
    /// below.
    partitions: Vec<PlannedPartition>,
    /// Whether a replica of the partition has moved. The replicas of others are preferred, since a
    /// partition should not move as a whole.
    has_moved: Vec<bool>,
    /// The moves so far, in their order.
    moves: Vec<ReplicaMove>,
    /// With this many moves, only drains go on.
    max_moves: usize,
    /// The violations that partitions with a replica on a removed broker had, by their index.
    violations_before_drain: BTreeMap<usize, u32>,
    /// The partitions whose drain would raise their violations.
    undrainable: Vec<UndrainablePartition>,
    /// False if no replica of the broker can move to another rack. It saves searching its
    /// partitions for each broker.
    may_leave_rack: Vec<bool>,
    /// The movable partitions on each broker.
    partitions_on_broker: Vec<BTreeSet<usize>>,
    /// Those of them that have not moved. A search would otherwise pass all earlier moves.
    unmoved_on_broker: Vec<BTreeSet<usize>>,
    broker_totals: Vec<BrokerTotals>,
    /// What each broker has of other partitions than the given ones. If it is known, it breaks
    /// ties.
    other_amounts: Option<Vec<u64>>,
    /// The level of each broker by the measure, and what breaks ties.
    loads: BrokerLoads<(u128, u128)>,
    /// What each broker has of each topic, sorted by topic.
    topic_totals: Vec<Vec<(usize, BrokerTotals)>>,
    /// Whether moves that make a topic less even are forbidden.
    keeps_topics_spread: bool,
    /// For two brokers, the first partition that may be movable from the one to the other. It saves
    /// searching the same partitions again. The list of a broker is empty until it is needed.
    first_movable_cache: Vec<Vec<usize>>,
    /// When two brokers are balanced by bytes.
    tolerance: Tolerance,
    /// The mean level of bytes, unless rules may divide the cluster into pools.
    mean_level: Option<u128>,
    /// The first partition that is large enough to matter.
    first_relevant: usize,
}

impl<'a> ReplicaBalancer<'a> {
    pub(crate) fn new(planner: &'a Planner<'a>, partitions: &[AssignedPartition]) -> Self {
        let ids = &planner.ids;
        let measure = planner.measure;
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
            planner,
            measure,
            broker_racks: racks,
            rack_sizes,
            is_receiver: planner.is_receiver.clone(),
            partitions: Vec::new(),
            has_moved: Vec::new(),
            moves: Vec::new(),
            max_moves: usize::MAX,
            violations_before_drain: BTreeMap::new(),
            undrainable: Vec::new(),
            may_leave_rack: vec![false; ids.len()],
            partitions_on_broker: Vec::new(),
            unmoved_on_broker: Vec::new(),
            broker_totals: vec![BrokerTotals::default(); ids.len()],
            loads: BrokerLoads::new(Vec::new()),
            other_amounts: None,
            topic_totals: vec![Vec::new(); ids.len()],
            keeps_topics_spread: false,
            first_movable_cache: vec![Vec::new(); ids.len()],
            tolerance: Tolerance::BYTES,
            mean_level: None,
            first_relevant: 0,
        };

        let total = this.add_partitions(partitions);
        this.index_partitions();
        this.loads = BrokerLoads::new((0..ids.len()).map(|broker| this.load(broker)).collect());
        if measure == Measure::Bytes {
            this.mean_level = planner.mean_level(total.bytes);
            let relevant = planner.relevant_bytes(partitions, total.bytes / total.replicas.max(1));
            this.first_relevant = this.first_with_min_size(relevant);
        }
        this
    }

    /// Counts all partitions, and keeps the movable ones. Returns what the cluster has after the
    /// drain.
    fn add_partitions(&mut self, partitions: &[AssignedPartition]) -> BrokerTotals {
        let Planner { ids, rules, .. } = self.planner;
        let mut total = BrokerTotals::default();
        let mut topic_sizes: BTreeMap<usize, usize> = BTreeMap::new();
        let mut sorted = Vec::new();
        let mut all_replicas = Vec::new();
        for (index, partition) in partitions.iter().enumerate() {
            let AssignedPartition { topic_number, replica_bytes, .. } = *partition;
            let start = all_replicas.len();
            for id in &partition.replicas {
                let broker =
                    ids.binary_search(id).ok().filter(|at| !all_replicas[start..].contains(at));
                all_replicas.push(broker.unwrap_or(REMOVED_BROKER));
            }
            let replicas = &all_replicas[start..];

            let known = replicas.iter().filter(|broker| **broker != REMOVED_BROKER);
            for broker in known.clone() {
                self.broker_totals[*broker].add(replica_bytes);
                let of_topic = BrokerTotals { replicas: 1, bytes: replica_bytes };
                self.topic_totals[*broker].push((topic_number, of_topic));
            }
            let counted = if partition.is_movable { replicas.len() } else { known.count() };
            (0..counted).for_each(|_| total.add(replica_bytes));
            if !partition.is_movable {
                continue;
            }

            if rules.has_rules(topic_number) && replicas.contains(&REMOVED_BROKER) {
                let count = rules.count_with_removed(topic_number, &partition.replicas);
                self.violations_before_drain.insert(index, count);
            }
            let in_topic = topic_sizes.entry(topic_number).or_default();
            *in_topic += 1;
            sorted.push((replica_bytes, *in_topic, index, start));
        }

        // Of partitions with the same size, neighbours are from different topics.
        sorted.sort_unstable();
        // Lists that are allocated in this order are read without cache misses later.
        let planned = sorted.into_iter().map(|(replica_bytes, _, index, start)| {
            let AssignedPartition { topic_number, ref replicas, .. } = partitions[index];
            let replicas = all_replicas[start..start + replicas.len()].to_vec();
            PlannedPartition { index, topic_number, replicas, replica_bytes }
        });
        self.partitions = planned.collect();
        total
    }

    /// Builds the indices of each broker from sorted lists, which is much faster than inserting
    /// each replica.
    fn index_partitions(&mut self) {
        for totals in &mut self.topic_totals {
            totals.sort_by_key(|(topic, _)| *topic);
            totals.dedup_by(|(topic, replica), (kept_topic, kept)| {
                if topic == kept_topic {
                    kept.add(replica.bytes);
                }
                topic == kept_topic
            });
        }

        let mut on_broker = vec![Vec::new(); self.broker_totals.len()];
        for number in 0..self.partitions.len() {
            for broker in
                self.partitions[number].replicas.iter().filter(|at| **at != REMOVED_BROKER)
            {
                on_broker[*broker].push(number);
            }
            self.update_may_leave_rack(number);
        }
        self.partitions_on_broker = on_broker.into_iter().map(BTreeSet::from_iter).collect();
        self.unmoved_on_broker = self.partitions_on_broker.clone();
        self.has_moved = vec![false; self.partitions.len()];
    }

    /// A partition that has the same number of replicas in every rack can move only within racks.
    fn update_may_leave_rack(&mut self, number: usize) {
        let PlannedPartition { topic_number, replicas, .. } = &self.partitions[number];
        let known = replicas.iter().filter(|at| **at != REMOVED_BROKER);
        let has_even_share = |broker: &usize| {
            let is_in_rack = |at: &&usize| self.broker_racks[**at] == self.broker_racks[*broker];
            known.clone().filter(is_in_rack).count() * self.rack_sizes.len() == replicas.len()
        };
        let is_bound = self.planner.rules.keeps_rack_spread(*topic_number)
            && !replicas.contains(&REMOVED_BROKER)
            && replicas.iter().all(has_even_share);
        if !is_bound {
            known.for_each(|broker| self.may_leave_rack[*broker] = true);
        }
    }

    /// Ends the plan when it has this many moves. Drains go on.
    pub(crate) fn limit_moves(&mut self, max_moves: usize) {
        self.max_moves = max_moves;
    }

    pub(crate) fn set_tolerance(&mut self, tolerance: Tolerance) {
        self.tolerance = tolerance;
    }

    /// Compares brokers only with each other, and lets replicas of every size move. One huge
    /// replica raises the means so far that all other differences would seem negligible.
    pub(crate) fn ignore_means(&mut self) {
        self.mean_level = None;
        self.first_relevant = 0;
    }

    /// Forbids further moves to a broker.
    pub(crate) fn stop_receiving(&mut self, broker: usize) {
        self.is_receiver[broker] = false;
    }

    pub(crate) fn moves(&self) -> &[ReplicaMove] {
        &self.moves
    }

    /// Lets the amounts of the whole cluster decide between brokers that have the same of the given
    /// partitions.
    pub(super) fn break_ties_by_totals(&mut self, totals: &[u64]) {
        let amounts = totals.iter().zip(self.broker_amounts());
        self.other_amounts = Some(amounts.map(|(total, own)| total.saturating_sub(own)).collect());
        (0..totals.len()).for_each(|broker| self.update_load(broker));
    }

    /// Forbids moves that make a topic less even.
    pub(super) fn keep_topics_spread(&mut self) {
        self.keeps_topics_spread = true;
    }

    /// The amount of each broker by the measure, including that of other partitions.
    pub(super) fn broker_amounts(&self) -> Vec<u64> {
        let amount = |broker: usize| {
            let others = self.other_amounts.as_ref().map_or(0, |others| others[broker]);
            self.amount(broker).amount.saturating_add(others)
        };
        (0..self.broker_totals.len()).map(amount).collect()
    }

    /// What a broker has by the measure.
    fn amount(&self, broker: usize) -> Weighted {
        self.planner.weighted(broker, self.broker_totals[broker].load(self.measure).0)
    }

    fn load(&self, broker: usize) -> (u128, u128) {
        let second = self.broker_totals[broker].load(self.measure).1;
        let tie_breaker = self.other_amounts.as_ref().map_or(second, |others| others[broker]);
        (self.amount(broker).level(), self.planner.weighted(broker, tie_breaker).level())
    }

    fn update_load(&mut self, broker: usize) {
        self.loads.set_load(broker, self.load(broker));
    }

    /// Whether the first broker has so much more than the second that a replica should move.
    fn is_uneven(&self, from: usize, to: usize) -> bool {
        let from = self.amount(from);
        let to = self.amount(to);
        match self.measure {
            Measure::Replicas => from.level_when_giving() > to.level_when_taking(),
            Measure::Bytes => self.tolerance.is_exceeded(from, to, self.mean_level),
        }
    }

    fn topic_totals(&self, topic: usize, broker: usize) -> BrokerTotals {
        let totals = &self.topic_totals[broker];
        let found = totals.binary_search_by_key(&topic, |(topic, _)| *topic);
        found.map_or(BrokerTotals::default(), |at| totals[at].1)
    }

    fn topic_totals_mut(&mut self, topic: usize, broker: usize) -> &mut BrokerTotals {
        let totals = &mut self.topic_totals[broker];
        let at = totals.binary_search_by_key(&topic, |(topic, _)| *topic).unwrap_or_else(|at| {
            totals.insert(at, (topic, BrokerTotals::default()));
            at
        });
        &mut totals[at].1
    }

    /// The violations of a partition as it is.
    fn violations(&self, number: usize) -> u32 {
        let partition = &self.partitions[number];
        self.planner.rules.count(partition.topic_number, &partition.replicas)
    }

    /// The violations of a partition after [`put_replica`](Self::put_replica).
    fn violations_after(&self, number: usize, slot: usize, to: usize) -> u32 {
        let partition = &self.partitions[number];
        if !self.planner.rules.has_rules(partition.topic_number) {
            return 0;
        }
        let mut replicas = partition.replicas.clone();
        replicas[slot] = to;
        self.planner.rules.choose_leader(partition.topic_number, &mut replicas)
    }

    /// Puts a replica on another broker. The preferred leader changes if the rules ask for that.
    fn put_replica(&mut self, number: usize, slot: usize, to: usize) {
        let partition = &mut self.partitions[number];
        let topic = partition.topic_number;
        let bytes = partition.replica_bytes;
        for broker in partition.replicas.iter().filter(|at| **at != REMOVED_BROKER) {
            self.unmoved_on_broker[*broker].remove(&number);
        }
        let from = std::mem::replace(&mut partition.replicas[slot], to);
        self.planner.rules.choose_leader(topic, &mut partition.replicas);
        let known_from = (from != REMOVED_BROKER).then_some(from);
        self.moves.push(ReplicaMove { partition: partition.index, from: known_from, to });

        if from != REMOVED_BROKER {
            self.partitions_on_broker[from].remove(&number);
            self.broker_totals[from].subtract(bytes);
            self.update_load(from);
            self.topic_totals_mut(topic, from).subtract(bytes);
        }
        self.partitions_on_broker[to].insert(number);
        self.broker_totals[to].add(bytes);
        self.update_load(to);
        self.topic_totals_mut(topic, to).add(bytes);
        self.has_moved[number] = true;
        self.update_may_leave_rack(number);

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

    /// Whether a replica may move without more violations or fewer failure domains, and without
    /// making the distribution among racks less even, nor that of a topic that has to stay spread.
    fn is_movable(&self, number: usize, from: usize, to: usize) -> bool {
        let PlannedPartition { topic_number, replica_bytes, ref replicas, .. } =
            self.partitions[number];
        if !self.is_receiver[to] || replicas.contains(&to) {
            return false;
        }
        if self.keeps_topics_spread {
            let [more, less] = [from, to].map(|broker| {
                let amount = self.topic_totals(topic_number, broker).load(self.measure).0;
                self.planner.weighted(broker, amount)
            });
            let size = BrokerTotals { replicas: 1, bytes: replica_bytes }.load(self.measure).0;
            if more.level() < less.level() || size > more.gap_to(less) {
                return false;
            }
        }

        let rules = &self.planner.rules;
        if rules.keeps_rack_spread(topic_number) && !self.keeps_racks_even(replicas, from, to) {
            return false;
        }
        let slot = replicas.iter().position(|broker| *broker == from).unwrap_or(0);
        rules.allows_move(topic_number, replicas, slot, to)
    }

    fn keeps_racks_even(&self, replicas: &[usize], from: usize, to: usize) -> bool {
        let from = self.broker_racks[from];
        let to = self.broker_racks[to];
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
        let is_other_rack = self.broker_racks[from] != self.broker_racks[to];
        if !self.is_receiver[to] || is_other_rack && !self.may_leave_rack[from] {
            return None;
        }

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

        let gap = |amount: fn(BrokerTotals) -> u64| {
            let [more, less] =
                [from, to].map(|at| self.planner.weighted(at, amount(self.broker_totals[at])));
            more.gap_to(less)
        };
        let bytes = gap(|totals| totals.bytes);
        let (best, max) = match self.measure {
            Measure::Replicas => (bytes / gap(|totals| totals.replicas).max(1), u64::MAX),
            Measure::Bytes => {
                (bytes / 2, self.tolerance.size_max(self.amount(from), self.amount(to)))
            }
        };
        let middle = self.first_with_min_size(best).max(first);

        // In addition, some of all sizes, so that all topics are distributed.
        let interval = (self.partitions.len() - first) / ANY_SIZE_CANDIDATES + 1;
        let sample_count = match self.measure {
            Measure::Replicas => ANY_SIZE_CANDIDATES,
            Measure::Bytes => 0,
        };
        let samples = (first + self.moves.len() % interval..).step_by(interval).take(sample_count);

        let max_searched =
            if self.keeps_topics_spread { MAX_SEARCHED_WHILE_SPREAD } else { usize::MAX };
        let nearest = |candidates: &BTreeSet<usize>| {
            let is_suitable = |number: &usize| self.is_movable(*number, from, to);
            let smaller = candidates
                .range(first..middle)
                .rev()
                .take(max_searched)
                .copied()
                .filter(is_suitable)
                .take(SIMILAR_SIZE_CANDIDATES);
            let larger = candidates
                .range(middle..)
                .take(max_searched)
                .copied()
                .take_while(|number| self.partitions[*number].replica_bytes <= max)
                .filter(is_suitable)
                .take(SIMILAR_SIZE_CANDIDATES);
            let samples = samples.clone().filter_map(|start| {
                candidates.range(start..).take(max_searched).copied().find(is_suitable)
            });
            smaller.chain(larger).chain(samples).min_by_key(|number| {
                let partition = &self.partitions[*number];
                let of_topic = |broker| self.topic_totals(partition.topic_number, broker).replicas;
                // Negative if `from` has more replicas of the topic.
                let surplus = of_topic(to) as i64 - of_topic(from) as i64;
                (surplus, partition.replica_bytes.abs_diff(best), *number)
            })
        };

        let fits = self.partitions[first].replica_bytes <= max;
        nearest(&self.unmoved_on_broker[from])
            .or_else(|| nearest(&self.partitions_on_broker[from]))
            .or(fits.then_some(first))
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

    /// Relieves a broker in two moves: to a second broker, which gives a replica to a third one.
    /// Racks can make this necessary.
    fn relieve_in_two_moves(&mut self, from: usize) -> bool {
        let brokers = 0..self.broker_totals.len();
        let lower: Vec<usize> = brokers.clone().filter(|to| self.is_uneven(from, *to)).collect();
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

    /// The partitions that may have changed: a replica has moved, or a rule may have chosen another
    /// leader.
    pub(super) fn into_changed_partitions(self) -> Vec<PlannedPartition> {
        let all = self.partitions.into_iter().zip(self.has_moved);
        let changed = all.filter(|(partition, has_moved)| {
            *has_moved || self.planner.rules.has_rules(partition.topic_number)
        });
        changed.map(|(partition, _)| partition).collect()
    }
}

impl BalanceLoads for ReplicaBalancer<'_> {
    type Load = (u128, u128);

    fn loads(&self) -> &BrokerLoads<(u128, u128)> {
        &self.loads
    }

    fn has_moves_left(&self) -> bool {
        self.moves.len() < self.max_moves
    }

    /// A move can make other partitions of its topic movable. To search for them after each move
    /// would take quadratic time.
    fn begin_pass(&mut self) {
        if self.keeps_topics_spread {
            self.first_movable_cache.iter_mut().for_each(Vec::clear);
        }
    }

    fn relieve_broker(&mut self, from: usize) -> Result<(), Vec<usize>> {
        let mut next = self.loads.next_broker_by_load(None);
        while let Some(to) = next.filter(|to| self.loads.get(*to).0 < self.loads.get(from).0) {
            if self.is_uneven(from, to) && self.move_one_replica(from, to) {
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
