//! Placers written without knowledge of the conformance suite: ten faulty and three sound ones.

use std::collections::BTreeMap;

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
};
use quorate_types::{NodeId, Rng};

use super::assert_both_routes_find;

type Placed = Result<Vec<Vec<NodeId>>, PlacementError>;

/// A placement in progress. Brokers are known by their index in the order of ids.
struct Plan<'a> {
    brokers: Vec<&'a UsableBroker>,
    racks: Vec<usize>,
    weights: Vec<u64>,
    load: Vec<u64>,
    factor: usize,
    rows: Vec<Vec<usize>>,
}

impl<'a> Plan<'a> {
    fn new(spec: PlacementSpec, brokers: &'a [UsableBroker]) -> Result<Self, PlacementError> {
        let factor = spec.validate(brokers)?;
        let mut brokers: Vec<_> = brokers.iter().collect();
        brokers.sort_by_key(|broker| broker.id);
        let (weights, load) = (vec![1; brokers.len()], vec![0; brokers.len()]);
        let rows = vec![Vec::new(); usize::try_from(spec.partitions).unwrap_or(0)];
        let plan = Plan { brokers, racks: Vec::new(), weights, load, factor, rows };
        Ok(plan.racks_by(|broker| broker.rack.as_deref()))
    }

    fn racks_by<K: Ord>(mut self, key: impl Fn(&'a UsableBroker) -> K) -> Self {
        let mut first = BTreeMap::new();
        let brokers = self.brokers.iter().enumerate();
        self.racks = brokers.map(|(at, &broker)| *first.entry(key(broker)).or_insert(at)).collect();
        self
    }

    fn weights_by(mut self, weight: impl Fn(&UsableBroker) -> u64) -> Self {
        self.weights = self.brokers.iter().map(|broker| weight(broker).max(1)).collect();
        self
    }

    fn add(&mut self, row: usize, broker: usize) {
        self.rows[row].push(broker);
        self.load[broker] += 1;
    }

    /// The unfenced brokers in random order.
    fn unfenced(&self, rng: &mut Rng) -> Vec<usize> {
        let mut all: Vec<_> = (0..self.load.len()).filter(|&at| !self.brokers[at].fenced).collect();
        rng.shuffle(&mut all);
        all
    }

    /// The cheapest of the brokers that racks and fencing allow as the next follower.
    fn pick<K: Ord>(&self, row: usize, mut cost: impl FnMut(usize) -> K) -> usize {
        let count = self.brokers.len();
        let (mut used, mut free) = (vec![0; count], vec![true; count]);
        for &at in &self.rows[row] {
            used[self.racks[at]] += 1;
            free[at] = false;
        }
        (0..count)
            .filter(|&at| free[at])
            .min_by_key(|&at| (used[self.racks[at]], self.brokers[at].fenced, cost(at)))
            .expect("the spec is valid")
    }

    fn lead_in_turn(mut self, ring: &[usize]) -> Self {
        for row in 0..self.rows.len() {
            self.add(row, ring[row % ring.len()]);
        }
        self
    }

    fn lead(self, rng: &mut Rng) -> Self {
        let ring = self.unfenced(rng);
        self.lead_in_turn(&ring)
    }

    /// Samples the leaders at equal distances along the sum of the weights.
    fn lead_by_weight(self, rng: &mut Rng) -> Self {
        let unfenced = self.unfenced(rng);
        let total: u64 = unfenced.iter().map(|&at| self.weights[at]).sum();
        let (mut credit, mut ring) = (rng.below(total), Vec::new());
        for at in unfenced {
            credit += self.weights[at] * self.rows.len() as u64;
            ring.extend((0..credit / total).map(|_| at));
            credit %= total;
        }
        rng.shuffle(&mut ring);
        self.lead_in_turn(&ring)
    }

    /// Fills each partition with the brokers that have the least load for their weight.
    fn follow(mut self, rng: &mut Rng) -> Self {
        let mut jitter: Vec<_> = self.load.iter().map(|_| rng.below(1 << 40)).collect();
        let mut order: Vec<_> = (0..self.rows.len()).collect();
        rng.shuffle(&mut order);
        for row in order {
            while self.rows[row].len() < self.factor {
                let at =
                    self.pick(row, |at| ((self.load[at] << 40) + jitter[at]) / self.weights[at]);
                jitter[at] = rng.below(1 << 40);
                self.add(row, at);
            }
            rng.shuffle(&mut self.rows[row][1..]);
        }
        self
    }

    fn ids(&self) -> Vec<Vec<NodeId>> {
        self.rows.iter().map(|row| row.iter().map(|&at| self.brokers[at].id).collect()).collect()
    }
}

/// Takes what follows the last dash of a rack name for a shelf. The zones `us-east-1a` and
/// `us-east-1b` become one rack, so a partition can have all replicas in one zone.
fn drops_rack_suffix(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?.racks_by(|broker| {
        broker.rack.as_deref().map(|rack| rack.rsplit_once('-').map_or(rack, |(zone, _)| zone))
    });
    Ok(plan.lead(rng).follow(rng).ids())
}

/// Divides weights by the default in integers. Brokers of weight 50, 100 and 190 get the same load,
/// which overloads the small ones.
fn truncates_weight_ratio(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?
        .weights_by(|broker| u64::from(broker.weight / UsableBroker::DEFAULT_WEIGHT));
    Ok(plan.lead_by_weight(rng).follow(rng).ids())
}

/// Orders followers by a leader count that it never updates. The broker that led the least is first
/// in line in all its partitions, and is flooded in a failover.
fn orders_followers_by_stale_leader_count(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let mut plan = Plan::new(spec, brokers)?.lead(rng).follow(rng);
    for row in &mut plan.rows {
        row[1..].sort_by_key(|&at| plan.brokers[at].leader_count);
    }
    Ok(plan.ids())
}

/// Continues the rotation after the leader of the last existing partition. Panics when a topic
/// grows after that broker was fenced or removed.
fn expects_previous_leader_to_be_usable(
    rng: &mut Rng,
    topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?;
    let mut ring = plan.unfenced(rng);
    if let Some(last) = topic.replicas(spec.start_partition - 1) {
        let at = ring.iter().position(|&at| last.first() == Some(&plan.brokers[at].id));
        ring.rotate_left(at.expect("the previous leader is in the ring") + 1);
    }
    Ok(plan.lead_in_turn(&ring).follow(rng).ids())
}

/// Avoids leaders without log directories, although such brokers merely do not report them. During
/// an upgrade, the first upgraded broker leads every new partition.
fn takes_unreported_directories_for_full(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?;
    let mut ring = plan.unfenced(rng);
    if ring.iter().any(|&at| !plan.brokers[at].directories.is_empty()) {
        ring.retain(|&at| !plan.brokers[at].directories.is_empty());
    }
    Ok(plan.lead_in_turn(&ring).follow(rng).ids())
}

/// Places at least `min.insync.replicas` replicas. The result is invalid for a topic with a lower
/// replication factor, so the topic cannot be created.
fn raises_factor_to_min_isr(
    rng: &mut Rng,
    topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let mut plan = Plan::new(spec, brokers)?;
    let min = topic.config("min.insync.replicas").and_then(|value| value.parse::<usize>().ok());
    plan.factor = plan.factor.max(min.unwrap_or(1)).min(brokers.len());
    Ok(plan.lead(rng).follow(rng).ids())
}

/// Seeds the order of leaders with only the first 16 bytes of the topic name. The small topics of
/// an application share a prefix, and so all get the same leaders.
fn seeds_from_name_prefix(
    rng: &mut Rng,
    topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?;
    let hash = |sum: u64, byte: u8| sum.wrapping_mul(31).wrapping_add(u64::from(byte));
    let mut ring = plan.unfenced(&mut Rng::new(topic.name().bytes().take(16).fold(0, hash)));
    let start = usize::try_from(spec.start_partition).unwrap_or(0) % ring.len();
    ring.rotate_left(start);
    Ok(plan.lead_in_turn(&ring).follow(rng).ids())
}

/// Balances followers by the replica counts of the whole cluster, without a limit for one topic. A
/// new broker follows every partition of the next topic, and takes all of its traffic.
fn floods_empty_broker_with_followers(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let mut plan = Plan::new(spec, brokers)?;
    plan.load = plan.brokers.iter().map(|broker| broker.replica_count as u64).collect();
    Ok(plan.lead(rng).follow(rng).ids())
}

/// Keeps the unfenced brokers in a mask of 64 bits, indexed by id. A fenced broker becomes a leader
/// if the id of an unfenced one differs by a multiple of 64.
fn tracks_fencing_in_wrapping_mask(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?;
    let bit = |at: usize| 1_u64 << plan.brokers[at].id.0.rem_euclid(64);
    let alive = plan.unfenced(rng).into_iter().fold(0, |mask, at| mask | bit(at));
    let mut ring: Vec<_> = (0..brokers.len()).filter(|&at| alive & bit(at) != 0).collect();
    rng.shuffle(&mut ring);
    Ok(plan.lead_in_turn(&ring).follow(rng).ids())
}

/// Uses racks only if every broker has one. A single broker without a rack, even a fenced one,
/// costs all new partitions their rack safety.
fn forgets_racks_if_one_is_missing(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?;
    let aware = brokers.iter().all(|broker| broker.rack.is_some());
    let plan = plan.racks_by(|broker| broker.rack.as_deref().filter(|_| aware));
    Ok(plan.lead(rng).follow(rng).ids())
}

/// Rotates leaders through a shuffled ring, and takes the least loaded brokers as followers.
fn ring_and_least_loaded(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?;
    Ok(plan.lead(rng).follow(rng).ids())
}

/// Samples leaders in proportion to weights, and chooses followers by weighted fair queueing.
fn weighted_sampling(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let plan = Plan::new(spec, brokers)?.weights_by(|broker| u64::from(broker.weight));
    Ok(plan.lead_by_weight(rng).follow(rng).ids())
}

/// Gives every partition one more follower in each pass. Among the least loaded brokers, prefers
/// the one that has followed the same leader the least.
fn columns_of_rare_pairs(
    rng: &mut Rng,
    _topic: &dyn TopicDescriber,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Placed {
    let mut plan = Plan::new(spec, brokers)?.lead(rng);
    let mut pairs = BTreeMap::<usize, Vec<u32>>::new();
    let mut order: Vec<_> = (0..plan.rows.len()).collect();
    for _ in 1..plan.factor {
        rng.shuffle(&mut order);
        for &row in &order {
            let shared = pairs.entry(plan.rows[row][0]).or_insert_with(|| vec![0; brokers.len()]);
            let at = plan.pick(row, |at| (plan.load[at], shared[at], rng.next_u64()));
            shared[at] += 1;
            plan.add(row, at);
        }
    }
    for row in &mut plan.rows {
        rng.shuffle(&mut row[1..]);
    }
    Ok(plan.ids())
}

struct TopicPlacer(fn(&mut Rng, &dyn TopicDescriber, PlacementSpec, &[UsableBroker]) -> Placed);

impl ReplicaPlacer for TopicPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Placed {
        self.0(rng, topic, spec, brokers)
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_nine_faults_are_found_by_both_routes() {
    use PlacerProperty::*;
    for (placer, property) in [
        (TopicPlacer(drops_rack_suffix), RackSpread),
        (TopicPlacer(orders_followers_by_stale_leader_count), FollowerSpread),
        (TopicPlacer(expects_previous_leader_to_be_usable), NoPanic),
        (TopicPlacer(takes_unreported_directories_for_full), LeaderBalance),
        (TopicPlacer(raises_factor_to_min_isr), Counts),
        (TopicPlacer(seeds_from_name_prefix), TopicBalance),
        (TopicPlacer(tracks_fencing_in_wrapping_mask), UnfencedLeader),
        (TopicPlacer(forgets_racks_if_one_is_missing), RackSpread),
    ] {
        println!("{}", assert_both_routes_find(&PlacerSuite::new(), &placer, property));
    }

    let suite = PlacerSuite::new().weights(&[100, 200]);
    assert_both_routes_find(&suite, &TopicPlacer(truncates_weight_ratio), ReplicaBalance);
}

/// How fast a new broker is filled is a policy, which the suite does not judge.
#[test]
fn the_report_shows_a_flooded_broker() {
    let broker = |id| UsableBroker {
        replica_count: 1000 * usize::from(id > 0),
        ..UsableBroker::new(id, None)
    };
    let placer = TopicPlacer(floods_empty_broker_with_followers);
    let report = PlacerSuite::new().cluster((0..9).map(broker)).report(&[("", &placer)], 1, 90, 3);
    assert_eq!(report.unwrap().placers[0].brokers[0].new_replicas, 90);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_sound_placers_pass() {
    PlacerSuite::new().check(&TopicPlacer(ring_and_least_loaded)).unwrap();
    PlacerSuite::new().check(&TopicPlacer(columns_of_rare_pairs)).unwrap();
    PlacerSuite::new().weights(&[100, 200]).check(&TopicPlacer(weighted_sampling)).unwrap();
}
