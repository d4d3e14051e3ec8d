//! Chooses brokers by weight, within the limits of nested failure domains.
//!
//! For each partition:
//! 1. The leader is the unfenced broker whose turn to lead is next, among the preferred ones if
//!    there are any.
//! 2. Each follower is in the domains with the fewest replicas of the partition, from the outermost
//!    level to the racks. Among those brokers, it is an unfenced one if possible, and the one whose
//!    turn is next.
//! 3. The followers are shuffled. The first follower takes over from a failed leader, and would
//!    otherwise always be the broker that is furthest behind its turns. Followers that match the
//!    rule for leaders come first.
//!
//! The domains are nested, so no choice prevents a later one: if this finds too few brokers, no
//! placement exists.
//!
//! A broker's turns are `1 / weight` apart (stride scheduling). Each is delayed by a random part of
//! that distance, so that different brokers share partitions. The least loaded brokers start up to
//! one turn earlier. Then many small topics, and shards that are placed one by one, also follow the
//! weights, but a new broker does not get most of a large topic.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use quorate_types::{NodeId, Rng};

use super::settings::Settings;
use crate::placer::UsableBroker;

/// The distance between the turns of a broker with weight 1. It leaves precision for the largest
/// weight.
const STRIDE: u128 = 1 << 48;

/// The state of one call of the placer. Brokers are indexes into `brokers`.
pub(super) struct WeightedPlacement<'a> {
    brokers: &'a [UsableBroker],
    replicas: usize,
    /// Whether each broker matches the rule for leaders.
    is_preferred: Vec<bool>,
    /// Whether each broker has a replica of the current partition.
    is_placed: Vec<bool>,
    /// The brokers that may lead, by their next turn. A pool can have thousands of workers.
    leader_queue: BinaryHeap<Reverse<(u128, usize)>>,
    /// The levels of the spread, then the racks.
    levels: Vec<Level>,
    replica_turns: Turns,
    leader_turns: Turns,
}

impl<'a> WeightedPlacement<'a> {
    /// `brokers` are in the pool and sorted by id. Each partition is to get `replicas` replicas.
    pub fn new(
        rng: &mut Rng,
        settings: &Settings,
        brokers: &'a [UsableBroker],
        replicas: usize,
    ) -> Self {
        let is_preferred: Vec<bool> = brokers.iter().map(settings.leaders.matcher()).collect();
        let unfenced = (0..brokers.len()).filter(|at| !brokers[*at].fenced);
        let mut leader_candidates: Vec<usize> =
            unfenced.clone().filter(|at| is_preferred[*at]).collect();
        if leader_candidates.is_empty() {
            leader_candidates = unfenced.collect();
        }

        // Only followers need the domains. A shard has none, but can have thousands of candidates.
        let mut levels: Vec<Level> = Vec::new();
        if replicas > 1 {
            for level in &settings.spread {
                let values = brokers.iter().map(|broker| broker.label(&level.label));
                add_level(&mut levels, values, level.replicas_max);
            }
            let racks = brokers.iter().map(|broker| broker.rack.as_deref());
            add_level(&mut levels, racks, usize::MAX);
        }

        let all: Vec<usize> = (0..brokers.len()).collect();
        let replica_turns = Turns::new(rng, brokers, &all, |broker| broker.replica_count);
        let leader_turns =
            Turns::new(rng, brokers, &leader_candidates, |broker| broker.leader_count);
        let leader_queue =
            leader_candidates.iter().map(|at| Reverse((leader_turns.next[*at], *at)));

        WeightedPlacement {
            brokers,
            replicas,
            is_preferred,
            is_placed: vec![false; brokers.len()],
            leader_queue: leader_queue.collect(),
            levels,
            replica_turns,
            leader_turns,
        }
    }

    /// The replicas of the next partition. There are too few if the domains permit no more.
    pub fn place(&mut self, rng: &mut Rng) -> Vec<NodeId> {
        let mut next = self.leader_queue.pop().map(|Reverse((_, at))| at);
        if let Some(leader) = next {
            self.leader_turns.advance(rng, leader);
            self.leader_queue.push(Reverse((self.leader_turns.next[leader], leader)));
        }

        let mut placed = Vec::with_capacity(self.replicas);
        while let Some(broker) = next {
            placed.push(broker);
            self.is_placed[broker] = true;
            self.replica_turns.advance(rng, broker);
            for level in &mut self.levels {
                level.replica_counts[level.domains[broker]] += 1;
            }
            next = if placed.len() < self.replicas { self.next_follower() } else { None };
        }

        for &broker in &placed {
            self.is_placed[broker] = false;
            for level in &mut self.levels {
                level.replica_counts[level.domains[broker]] = 0;
            }
        }

        let followers = placed.get_mut(1..).unwrap_or_default();
        rng.shuffle(followers);
        followers.sort_by_key(|at| (!self.is_preferred[*at], self.brokers[*at].weight == 0));
        placed.into_iter().map(|at| self.brokers[at].id).collect()
    }

    fn next_follower(&self) -> Option<usize> {
        let has_room =
            |at| self.levels.iter().all(|level| level.replicas_near(at) < level.replicas_max);
        let crowding = |at| self.levels.iter().map(move |level| level.replicas_near(at));
        let turn = |at: usize| (self.brokers[at].fenced, self.replica_turns.next[at]);

        let free = (0..self.brokers.len()).filter(|at| !self.is_placed[*at] && has_room(*at));
        free.min_by(|a, b| crowding(*a).cmp(crowding(*b)).then_with(|| turn(*a).cmp(&turn(*b))))
    }
}

/// Adds a level below the others. A level that divides no domain only adds its limit, so a rule
/// that repeats a label does not slow down the choice of each replica.
fn add_level<'a>(
    levels: &mut Vec<Level>,
    values: impl Iterator<Item = Option<&'a str>>,
    replicas_max: usize,
) {
    let level = Level::new(levels.last(), values, replicas_max);
    match levels.last_mut() {
        Some(outer) if outer.domains == level.domains => {
            outer.replicas_max = outer.replicas_max.min(replicas_max);
        }
        _ => levels.push(level),
    }
}

/// A level of failure domains.
struct Level {
    /// The number of each broker's domain.
    domains: Vec<usize>,
    /// The replicas of the current partition in each domain.
    replica_counts: Vec<usize>,
    replicas_max: usize,
}

impl Level {
    /// Equal `values` in different domains of the `outer` level are different domains.
    fn new<'a>(
        outer: Option<&Level>,
        values: impl Iterator<Item = Option<&'a str>>,
        replicas_max: usize,
    ) -> Level {
        let mut numbers = BTreeMap::new();
        let mut domains = Vec::new();
        for (at, value) in values.enumerate() {
            let unused = numbers.len();
            let outer_domain = outer.map(|outer| outer.domains[at]);
            domains.push(*numbers.entry((outer_domain, value)).or_insert(unused));
        }
        Level { domains, replica_counts: vec![0; numbers.len()], replicas_max }
    }

    /// The replicas of the current partition in the domain of this broker.
    fn replicas_near(&self, broker: usize) -> usize {
        self.replica_counts[self.domains[broker]]
    }
}

/// When each broker is chosen next. The lowest number is first.
struct Turns {
    strides: Vec<u128>,
    /// The next turn without its random delay.
    earliest: Vec<u128>,
    next: Vec<u128>,
}

impl Turns {
    /// `count` is the existing load of a broker. Only that of the `candidates` is compared.
    fn new(
        rng: &mut Rng,
        brokers: &[UsableBroker],
        candidates: &[usize],
        count: fn(&UsableBroker) -> usize,
    ) -> Turns {
        let stride = |broker: &UsableBroker| STRIDE / u128::from(broker.weight.max(1));
        let load = |broker: &UsableBroker| count(broker) as u128 * stride(broker);

        let weighted = candidates.iter().map(|at| &brokers[*at]).filter(|broker| broker.weight > 0);
        let load_min = weighted.clone().map(load).min().unwrap_or(0);
        let weight_sum: u128 = weighted.clone().map(|broker| u128::from(broker.weight)).sum();
        let mean_stride = STRIDE * weighted.count() as u128 / weight_sum.max(1);

        let start = |broker: &UsableBroker| match broker.weight {
            // After every turn of the others, so it gets only the replicas that no other broker may
            // have.
            0 => u128::MAX / 2,
            _ => load(broker).saturating_sub(load_min).min(mean_stride),
        };
        let strides: Vec<u128> = brokers.iter().map(stride).collect();
        let earliest: Vec<u128> = brokers.iter().map(start).collect();
        let next = earliest.iter().zip(&strides).map(|(at, stride)| at + delay(rng, *stride));
        Turns { next: next.collect(), strides, earliest }
    }

    fn advance(&mut self, rng: &mut Rng, broker: usize) {
        self.earliest[broker] += self.strides[broker];
        self.next[broker] = self.earliest[broker] + delay(rng, self.strides[broker]);
    }
}

fn delay(rng: &mut Rng, stride: u128) -> u128 {
    u128::from(rng.below(stride as u64))
}
