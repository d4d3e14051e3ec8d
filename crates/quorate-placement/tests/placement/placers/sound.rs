//! Sound placers of different designs pass the suite, with and without labels.

use std::collections::BTreeMap;

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    LabelPlacer, PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber, UsableBroker,
};
use quorate_types::{NodeId, Rng};

use super::check_with_proptest;
use super::faulty::PlacementResult;

/// Runs a placer on the brokers that have the label `disk=ssd`.
pub struct SsdOnly<'a>(pub &'a dyn ReplicaPlacer);

pub fn ssd_suite() -> PlacerSuite {
    PlacerSuite::new().label("disk", &["ssd", "hdd"])
}

impl ReplicaPlacer for SsdOnly<'_> {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> PlacementResult {
        let mut ssds = brokers.to_vec();
        ssds.retain(|broker| broker.label("disk") == Some("ssd"));
        self.0.place(rng, topic, spec, &ssds).map_err(|error| error.among("brokers with SSDs"))
    }

    fn check_rules(
        &self,
        _: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        for broker in replicas.iter().filter(|broker| broker.label("disk") != Some("ssd")) {
            violations.add(format_args!("Broker {} has no SSD.", broker.id));
        }
        Some(violations)
    }
}

/// A broker that could get the next replica, with the load of the replicas so far.
pub struct Candidate<'a> {
    pub broker: &'a UsableBroker,
    pub partition: i32,
    pub is_leader: bool,
}

/// Spreads each partition over the racks, and prefers unfenced brokers. Otherwise the candidate
/// with the lowest score gets the replica, and then the one with the lowest id.
pub fn place_by_score<S: Ord>(
    spec: PlacementSpec,
    brokers: &[UsableBroker],
    mut score: impl FnMut(Candidate<'_>) -> S,
) -> PlacementResult {
    let replicas = spec.validate(brokers)?;
    let mut brokers = brokers.to_vec();
    brokers.sort_by_key(|broker| broker.id);
    let rack_numbers = BTreeMap::from_iter(brokers.iter().map(|broker| &broker.rack).zip(0..));
    let racks: Vec<usize> = brokers.iter().map(|broker| rack_numbers[&broker.rack]).collect();

    let mut placed = Vec::new();
    for partition in spec.start_partition..spec.start_partition + spec.partitions {
        let mut rack_counts = vec![0; brokers.len()];
        let mut free = Vec::from_iter(0..brokers.len());
        let mut ids = Vec::new();
        while ids.len() < replicas {
            let is_leader = ids.is_empty();
            let mut best: Option<((usize, bool), S, usize)> = None;
            for (position, &at) in free.iter().enumerate() {
                let broker = &brokers[at];
                let rank = (rack_counts[racks[at]], broker.fenced);
                if best.as_ref().is_some_and(|(best_rank, ..)| *best_rank < rank) {
                    continue;
                }

                let candidate = (rank, score(Candidate { broker, partition, is_leader }), position);
                if best.as_ref().is_none_or(|best| candidate < *best) {
                    best = Some(candidate);
                }
            }

            let (.., position) = best.unwrap();
            let chosen = free.remove(position);
            rack_counts[racks[chosen]] += 1;
            brokers[chosen].replica_count += 1;
            brokers[chosen].leader_count += usize::from(is_leader);
            ids.push(brokers[chosen].id);
        }
        placed.push(ids);
    }
    Ok(placed)
}

/// The finalizer of SplitMix64. Seeding an `Rng` for each hash would make the tests slow.
pub fn mix(hash: u64, value: u64) -> u64 {
    let mut bits = (hash ^ value).wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[derive(Debug, Clone, Copy)]
pub enum Design {
    LeastLoaded,
    Rendezvous,
    Random,
    Copysets,
    /// Ceph's weighted rendezvous hashing.
    Straw2,
    /// Consistent hashing, with 256 virtual nodes for the default weight.
    Ring,
}

/// The first follower takes over from a failed leader, so no broker may always come first.
fn shuffle_followers(rng: &mut Rng, mut placed: Vec<Vec<NodeId>>) -> Vec<Vec<NodeId>> {
    placed.iter_mut().for_each(|replicas| rng.shuffle(&mut replicas[1..]));
    placed
}

fn place_on_ring(name: u64, spec: PlacementSpec, brokers: &[UsableBroker]) -> PlacementResult {
    let points = |broker: &UsableBroker| {
        let numbers = 0..u64::from(broker.weight * 256).div_ceil(100);
        let mut points =
            Vec::from_iter(numbers.map(|number| mix(mix(0, broker.id.0 as u64), number)));
        points.sort_unstable();
        (broker.id, points)
    };
    let ring = BTreeMap::from_iter(brokers.iter().map(points));

    place_by_score(spec, brokers, |Candidate { broker, partition, .. }| {
        let key = mix(name, partition as u64);
        let points = &ring[&broker.id];
        points[points.partition_point(|point| *point < key) % points.len()].wrapping_sub(key)
    })
}

impl ReplicaPlacer for Design {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> PlacementResult {
        let name = topic.name().bytes().map(u64::from).fold(0, mix);
        let hash = |candidate: &Candidate<'_>| {
            mix(name, (candidate.partition as u64) << 32 | candidate.broker.id.0 as u64)
        };
        match self {
            Design::LeastLoaded => {
                place_by_score(spec, brokers, |Candidate { broker, is_leader, .. }| {
                    let count = if is_leader { broker.leader_count } else { broker.replica_count };
                    (count * 1_000_000 / broker.weight.max(1) as usize, rng.next_u64())
                })
                .map(|placed| shuffle_followers(rng, placed))
            }
            Design::Rendezvous => place_by_score(spec, brokers, |candidate| hash(&candidate)),
            Design::Straw2 => place_by_score(spec, brokers, |candidate| {
                let draw = hash(&candidate) as f64 / u64::MAX as f64;
                (-draw.ln() / f64::from(candidate.broker.weight)).to_bits()
            }),
            Design::Ring => place_on_ring(name, spec, brokers),
            Design::Random => place_by_score(spec, brokers, |_| rng.next_u64()),
            Design::Copysets => place_in_copysets(rng, spec, brokers),
        }
    }
}

/// The brokers of each rack stand in a circle. A partition takes those at the same angle of all
/// circles, so there are few sets of replicas.
fn place_in_copysets(
    rng: &mut Rng,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> PlacementResult {
    const ANGLES: usize = 1 << 20;

    let replicas = spec.validate(brokers)?;
    let mut by_rack: BTreeMap<_, [Vec<NodeId>; 2]> = BTreeMap::new();
    for broker in brokers {
        by_rack.entry(&broker.rack).or_default()[usize::from(broker.fenced)].push(broker.id);
    }
    let mut racks = Vec::from_iter(by_rack.into_values());
    racks.iter_mut().flatten().for_each(|ids| ids.sort());

    let place_partition = |_| {
        let angle = rng.index(ANGLES);
        rng.shuffle(&mut racks);
        racks.sort_by_key(|[unfenced, _]| unfenced.is_empty());

        let nth = |[unfenced, fenced]: &[Vec<NodeId>; 2], round: usize| match unfenced.len() {
            size if round < size => Some(unfenced[(angle * size / ANGLES + round) % size]),
            size => fenced.get(round - size).copied(),
        };
        let rounds = (0..).flat_map(|round| racks.iter().filter_map(move |rack| nth(rack, round)));
        rounds.take(replicas).collect()
    };
    Ok((0..spec.partitions).map(place_partition).collect())
}

fn for_each_sound_placer(check: impl Fn(&str, PlacerSuite, &dyn ReplicaPlacer)) {
    type Adapt = fn(PlacerSuite) -> PlacerSuite;
    let with_weights: Adapt = |suite| suite.weights(&[100, 300]);
    let placers: [(&str, &dyn ReplicaPlacer, Adapt); 8] = [
        ("straw2", &Design::Straw2, |suite| suite.weights(&[100, 200])),
        ("ring", &Design::Ring, |suite| suite.weights(&[100, 200])),
        ("built in", &LabelPlacer, |suite| suite),
        ("built in, with weights", &LabelPlacer, with_weights),
        ("least loaded", &Design::LeastLoaded, with_weights),
        ("rendezvous", &Design::Rendezvous, |suite| suite),
        ("random", &Design::Random, |suite| suite),
        ("copysets", &Design::Copysets, |suite| suite.without(PlacerProperty::FollowerSpread)),
    ];
    for (name, placer, adapt) in placers {
        check(name, adapt(PlacerSuite::new()), placer);
        check(name, adapt(ssd_suite()), &SsdOnly(placer));
    }
}

#[test]
fn a_placer_that_is_balanced_only_on_average_passes() {
    assert_eq!(PlacerSuite::new().check(&Design::Random), Ok(()));
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_sound_placers_pass() {
    for_each_sound_placer(|name, suite, placer| assert_eq!(suite.check(placer), Ok(()), "{name}"));
}

#[test]
#[ignore = "takes minutes with optimization"]
fn sound_placers_pass_with_100_seeds_and_with_proptest() {
    for_each_sound_placer(|name, suite, placer| {
        println!("{name}");
        assert_eq!(check_with_proptest(&suite, placer), Ok(()), "{name}");
        assert_eq!(suite.seeds(100).check(placer), Ok(()), "{name}");
    });
}

#[test]
fn copysets_do_not_spread_followers() {
    let violation = PlacerSuite::new().check(&Design::Copysets).unwrap_err();
    assert_eq!(violation.property, PlacerProperty::FollowerSpread, "{violation}");
}

#[test]
fn the_placer_of_the_readme_passes_by_both_routes() {
    let placer = SsdOnly(&quorate_placement::StripedPlacer);
    ssd_suite().check(&placer).unwrap();
    check_with_proptest(&ssd_suite(), &placer).unwrap();
}
