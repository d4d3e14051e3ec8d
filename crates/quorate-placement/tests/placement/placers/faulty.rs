//! The conformance suite names the fault of each faulty placer.

use std::collections::BTreeMap;

use proptest::test_runner::{Config, TestError, TestRng, TestRunner};
use quorate_placement::conformance::{self, PlacerProperty, PlacerSuite};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescriber, TopicDescription,
    UsableBroker,
};
use quorate_types::{NodeId, Rng};

use super::sound::{Design, SsdOnly, ssd_suite};
use super::{assert_both_routes_find, check_with_proptest};

pub type PlacementResult = Result<Vec<Vec<NodeId>>, PlacementError>;

type PlaceFn = fn(&mut Rng, PlacementSpec, &[UsableBroker]) -> PlacementResult;

/// A placer made of a function.
pub struct FnPlacer(pub PlaceFn);

impl ReplicaPlacer for FnPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        _: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> PlacementResult {
        (self.0)(rng, spec, brokers)
    }
}

/// Asserts that both routes find the fault, without labels and behind a rule about labels.
#[track_caller]
pub fn assert_finds(expected: PlacerProperty, place: PlaceFn) {
    let placer = FnPlacer(place);
    let runs: [(_, &dyn ReplicaPlacer); 2] =
        [(PlacerSuite::new(), &placer), (ssd_suite(), &SsdOnly(&placer))];
    for (suite, placer) in runs {
        let message = assert_both_routes_find(&suite, placer, expected).to_string();
        assert!(message.lines().count() <= 20, "{message}");
        println!("{message}");
    }
}

pub fn sorted_ids(brokers: &[UsableBroker]) -> Vec<NodeId> {
    let mut ids = Vec::from_iter(brokers.iter().map(|broker| broker.id));
    ids.sort_unstable();
    ids
}

/// The brokers of each rack, sorted by id.
pub fn racks(brokers: &[UsableBroker]) -> BTreeMap<Option<&str>, Vec<&UsableBroker>> {
    let mut racks: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for broker in brokers {
        racks.entry(broker.rack.as_deref()).or_default().push(broker);
    }
    racks.values_mut().for_each(|rack| rack.sort_by_key(|broker| broker.id));
    racks
}

pub fn place_striped(
    rng: &mut Rng,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> PlacementResult {
    StripedPlacer.place(rng, &TopicDescription::default(), spec, brokers)
}

/// Changes each partition of the striped placer.
pub fn place_modified(
    rng: &mut Rng,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
    modify: impl Fn(usize, &mut Vec<NodeId>),
) -> PlacementResult {
    let mut placed = place_striped(rng, spec, brokers)?;
    placed.iter_mut().enumerate().for_each(|(index, replicas)| modify(index, replicas));
    Ok(placed)
}

pub fn find_broker(brokers: &[UsableBroker], id: NodeId) -> &UsableBroker {
    brokers.iter().find(|broker| broker.id == id).unwrap()
}

fn last_unfenced_broker(brokers: &[UsableBroker]) -> NodeId {
    let unfenced = brokers.iter().filter(|broker| !broker.fenced);
    unfenced.map(|broker| broker.id).max().unwrap_or(NodeId(0))
}

/// Puts a broker in the place of another one of its rack. Returns its position.
fn replace_in_rack(brokers: &[UsableBroker], replicas: &mut [NodeId], id: NodeId) -> Option<usize> {
    let same_rack =
        |other: &NodeId| find_broker(brokers, *other).rack == find_broker(brokers, id).rack;
    let present = replicas.iter().position(|other| *other == id);
    let at = present.or_else(|| replicas.iter().position(same_rack))?;
    replicas[at] = id;
    Some(at)
}

/// The first brokers in this order, for all partitions.
fn place_on_first_by<K: Ord>(
    spec: PlacementSpec,
    brokers: &[UsableBroker],
    key: impl Fn(&UsableBroker) -> K,
) -> PlacementResult {
    let replicas = spec.validate(brokers)?;
    let mut sorted: Vec<&UsableBroker> = brokers.iter().collect();
    sorted.sort_by_key(|broker| key(broker));
    let ids: Vec<NodeId> = sorted.iter().map(|broker| broker.id).take(replicas).collect();
    Ok((0..spec.partitions).map(|_| ids.clone()).collect())
}

/// What a placer does wrong, the placer, and the property that it violates.
const FAULTY_PLACERS: [(&str, FnPlacer, PlacerProperty); 21] = [
    (
        "panics if there are two partitions",
        FnPlacer(|rng, spec, brokers| {
            assert_ne!(spec.partitions, 2);
            place_striped(rng, spec, brokers)
        }),
        PlacerProperty::NoPanic,
    ),
    (
        "always returns an error",
        FnPlacer(|_, _, _| Err(PlacementError::NotPositive { replication_factor: 0 })),
        PlacerProperty::Errors,
    ),
    (
        "omits a partition",
        FnPlacer(|rng, spec, brokers| {
            let mut placed = place_striped(rng, spec, brokers)?;
            placed.pop();
            Ok(placed)
        }),
        PlacerProperty::Counts,
    ),
    (
        "omits a replica",
        FnPlacer(|rng, spec, brokers| {
            place_modified(rng, spec, brokers, |_, replicas| replicas.truncate(replicas.len() - 1))
        }),
        PlacerProperty::Counts,
    ),
    (
        "uses an unknown broker",
        FnPlacer(|rng, spec, brokers| {
            place_modified(rng, spec, brokers, |_, replicas| replicas[0] = NodeId(5000))
        }),
        PlacerProperty::KnownBrokers,
    ),
    (
        "puts all replicas on one broker",
        FnPlacer(|rng, spec, brokers| {
            place_modified(rng, spec, brokers, |_, replicas| {
                let leader = replicas[0];
                replicas.fill(leader);
            })
        }),
        PlacerProperty::DistinctBrokers,
    ),
    (
        "chooses fenced leaders",
        FnPlacer(|rng, spec, brokers| {
            place_modified(rng, spec, brokers, |_, replicas| {
                replicas.sort_by_key(|id| !find_broker(brokers, *id).fenced);
            })
        }),
        PlacerProperty::UnfencedLeader,
    ),
    (
        "uses brokers in the given order",
        FnPlacer(|_, spec, brokers| place_on_first_by(spec, brokers, |broker| broker.fenced)),
        PlacerProperty::Deterministic,
    ),
    (
        "fills one rack after the other",
        FnPlacer(|_, spec, brokers| {
            place_on_first_by(spec, brokers, |broker| {
                (broker.fenced, broker.rack.clone(), broker.id)
            })
        }),
        PlacerProperty::RackSpread,
    ),
    (
        "prefers fenced followers",
        FnPlacer(|rng, spec, brokers| {
            place_modified(rng, spec, brokers, |_, replicas| {
                let fenced = brokers.iter().filter(|broker| broker.fenced);
                if let Some(fenced) = fenced.map(|broker| broker.id).min() {
                    replace_in_rack(brokers, &mut replicas[1..], fenced);
                }
            })
        }),
        PlacerProperty::UnfencedFirst,
    ),
    (
        "never uses one rack, if there are enough others",
        FnPlacer(|rng, spec, brokers| {
            let last = brokers.iter().map(|broker| &broker.rack).max().cloned().flatten();
            let others = brokers.iter().filter(|broker| broker.rack != last).cloned();
            let others: Vec<UsableBroker> = others.collect();
            let mut racks: Vec<_> = others.iter().map(|broker| &broker.rack).collect();
            racks.sort();
            racks.dedup();
            match spec.validate(&others) {
                Ok(replicas) if replicas <= racks.len() => place_striped(rng, spec, &others),
                _ => place_striped(rng, spec, brokers),
            }
        }),
        PlacerProperty::AllRacksUsed,
    ),
    (
        "lets the last broker lead all that it has",
        FnPlacer(|rng, spec, brokers| {
            place_modified(rng, spec, brokers, |_, replicas| {
                let last = last_unfenced_broker(brokers);
                if let Some(at) = replicas.iter().position(|id| *id == last) {
                    replicas.swap(0, at);
                }
            })
        }),
        PlacerProperty::LeaderBalance,
    ),
    (
        "always chooses the same leader",
        FnPlacer(|rng, spec, brokers| {
            place_modified(rng, spec, brokers, |_, replicas| {
                let last = last_unfenced_broker(brokers);
                match replace_in_rack(brokers, replicas, last) {
                    Some(at) => replicas.swap(0, at),
                    None => replicas[0] = last,
                }
            })
        }),
        PlacerProperty::LeaderBalance,
    ),
    (
        "gives a broker 1.8 times its share",
        FnPlacer(|rng, spec, brokers| {
            place_modified(rng, spec, brokers, |index, replicas| {
                if index * 4 % 15 < 4 {
                    // Always replacing the first replica would also favor the broker as a leader.
                    let first = index / 15 % replicas.len();
                    replicas.rotate_left(first);
                    replace_in_rack(brokers, replicas, last_unfenced_broker(brokers));
                    replicas.rotate_right(first);
                }
            })
        }),
        PlacerProperty::ReplicaBalance,
    ),
    (
        "always starts with the same broker",
        FnPlacer(|_, spec, brokers| place_striped(&mut Rng::new(0), spec, brokers)),
        PlacerProperty::TopicBalance,
    ),
    (
        "puts small topics on one broker",
        FnPlacer(|rng, spec, brokers| match spec.partitions {
            0..=3 => place_striped(&mut Rng::new(5), spec, brokers),
            _ => place_striped(rng, spec, brokers),
        }),
        PlacerProperty::TopicBalance,
    ),
    (
        "always lets the next brokers follow",
        FnPlacer(|rng, spec, brokers| {
            let ids = sorted_ids(brokers);
            let is_plain = brokers.iter().all(|it| !it.fenced && it.rack == brokers[0].rack);
            place_modified(rng, spec, brokers, |_, replicas| {
                if is_plain {
                    let from_leader = ids.iter().cycle().skip_while(|id| **id != replicas[0]);
                    *replicas = from_leader.take(replicas.len()).copied().collect();
                }
            })
        }),
        PlacerProperty::FollowerSpread,
    ),
    (
        "repeats its first round",
        FnPlacer(|rng, spec, brokers| {
            let placed = place_striped(rng, spec, brokers)?;
            let is_one_rack = brokers.iter().all(|broker| broker.rack == brokers[0].rack);
            let unfenced = brokers.iter().filter(|broker| !broker.fenced).count();
            let round = if is_one_rack { unfenced } else { placed.len() };
            Ok((0..placed.len()).map(|index| placed[index % round].clone()).collect())
        }),
        PlacerProperty::FollowerSpread,
    ),
    (
        "grows all topics on the same brokers",
        FnPlacer(|rng, spec, brokers| match spec.start_partition {
            0 => place_striped(rng, spec, brokers),
            _ => place_striped(&mut Rng::new(5), spec, brokers),
        }),
        PlacerProperty::GrowthBalance,
    ),
    (
        "gives the partitions of a fenced broker to the next one",
        FnPlacer(|rng, spec, brokers| {
            let mut sorted: Vec<&UsableBroker> = brokers.iter().collect();
            sorted.sort_by_key(|broker| broker.id);
            let mut placed = place_striped(rng, spec, brokers)?;
            for replicas in placed.iter_mut().filter(|replicas| replicas.len() == 1) {
                let mut from_random = sorted.iter().cycle().skip(rng.index(sorted.len()));
                replicas[0] = from_random.find(|broker| !broker.fenced).unwrap().id;
            }
            Ok(placed)
        }),
        PlacerProperty::FencedLeaderBalance,
    ),
    (
        "lets the last broker lead all that it has while a broker is fenced",
        FnPlacer(|rng, spec, brokers| {
            let has_fenced = brokers.iter().any(|broker| broker.fenced);
            place_modified(rng, spec, brokers, |_, replicas| {
                let last = replicas.iter().position(|id| *id == last_unfenced_broker(brokers));
                replicas.swap(0, last.filter(|_| has_fenced).unwrap_or(0));
            })
        }),
        PlacerProperty::FencedLeaderBalance,
    ),
];

#[test]
fn each_faulty_placer_violates_the_expected_property() {
    for (fault, placer, property) in FAULTY_PLACERS {
        let violation = PlacerSuite::new().check(&placer).expect_err(fault);
        assert_eq!(violation.property, property, "a placer that {fault}: {violation}");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_each_faulty_placer_is_found_by_both_routes_and_with_labels() {
    for (fault, placer, property) in FAULTY_PLACERS {
        println!("A placer that {fault}:");
        assert_finds(property, placer.0);
    }
}

#[test]
fn a_violation_message_names_the_broker_and_the_input() {
    let (_, placer, _) = &FAULTY_PLACERS[13];
    let message = conformance::check(placer).unwrap_err().to_string();
    let (first, rest) = message.split_once('\n').unwrap();
    assert!(first.starts_with("ReplicaBalance is violated: broker 3 has 10"), "{message}");
    assert!(
        first.ends_with(" of 2400 partitions; its share among 4 brokers that are alike is 600"),
        "{message}"
    );
    assert!(rest.contains("partitions: 2400"), "{message}");
    assert!(rest.ends_with("broker 3 in rack rack-0"), "{message}");
}

#[test]
fn the_minimal_input_of_proptest_is_the_unbalanced_cluster() {
    let (_, placer, property) = &FAULTY_PLACERS[13];
    let runs: [(_, &dyn ReplicaPlacer); 2] =
        [(PlacerSuite::new(), placer), (ssd_suite(), &SsdOnly(placer))];

    for (suite, placer) in runs {
        let config = Config { failure_persistence: None, ..Config::default() };
        let rng = TestRng::deterministic_rng(config.rng_algorithm);
        let result = TestRunner::new_with_rng(config, rng)
            .run(&suite.any_case(), |case| Ok(case.check(placer)?));
        let Err(TestError::Fail(reason, case)) = result else {
            panic!("{result:?}");
        };

        let violation = case.check(placer).unwrap_err();
        assert_eq!(violation.property, *property);
        assert_eq!(format!("{case:?}"), violation.case);
        assert!(reason.message().contains(&violation.details), "{reason}");

        // The public fields reproduce the imbalance without the suite.
        let placed = placer.place(&mut Rng::new(case.seed), &case.topic, case.spec, &case.brokers);
        let favored = last_unfenced_broker(&case.brokers);
        let count = placed.unwrap().iter().filter(|replicas| replicas.contains(&favored)).count();
        assert!(violation.details.starts_with(&format!("broker {favored} has {count} of")));
    }
}

#[test]
fn required_properties_can_be_checked_alone() {
    let suite = PlacerSuite::new().required_only();
    for (fault, placer, property) in FAULTY_PLACERS {
        let violated = suite.check(&placer).map_err(|violation| violation.property);
        let expected =
            if property <= PlacerProperty::Deterministic { Err(property) } else { Ok(()) };
        assert_eq!(violated, expected, "{fault}");
    }
}

#[test]
fn a_property_can_be_switched_off_by_name() {
    for (fault, placer, property) in &FAULTY_PLACERS[16..] {
        let checked = PlacerSuite::new().without(*property).check(placer);
        assert_eq!(checked, Ok(()), "{fault}");
        let others = PlacerProperty::ALL.into_iter().filter(|other| other != property);
        let only = others.fold(PlacerSuite::new(), PlacerSuite::without);
        assert_eq!(only.check(placer).unwrap_err().property, *property, "{fault}");
    }
}

#[test]
fn a_suite_that_checks_nothing_fails() {
    let places_only_nothing = FnPlacer(|rng, spec, brokers| match spec.partitions {
        ..=0 => place_striped(rng, spec, brokers),
        _ => Err(PlacementError::refused("never")),
    });
    let refuses_large_topics = FnPlacer(|rng, spec, brokers| match spec.partitions {
        ..100 => place_striped(rng, spec, brokers),
        _ => Err(PlacementError::refused("too large")),
    });
    let violation = conformance::check(&refuses_large_topics).unwrap_err();
    assert_eq!(violation.property, PlacerProperty::JustifiedRefusal);

    let may_refuse = PlacerSuite::new().without(PlacerProperty::JustifiedRefusal);
    let no_properties =
        PlacerProperty::ALL.into_iter().fold(PlacerSuite::new(), PlacerSuite::without);

    for (suite, placer, explanation) in [
        (PlacerSuite::new(), places_only_nothing, "refused every case"),
        (may_refuse, refuses_large_topics, "refused all clusters"),
        (PlacerSuite::new().cases(0), FnPlacer(place_striped), "raise PlacerSuite::cases"),
        (no_properties, FnPlacer(place_striped), "switched off every property"),
    ] {
        for result in [suite.check(&placer), check_with_proptest(&suite, &placer)] {
            let violation = result.expect_err(explanation);
            assert!(violation.is_unchecked, "{violation}");
            assert!(violation.details.contains(explanation), "{violation}");
        }
    }
    assert!(conformance::check_cluster(&[], &[]).unwrap_err().is_unchecked);
}

/// Rendezvous hashing that numbers the partitions of each request from 0.
struct IgnoresStartPartition;

impl ReplicaPlacer for IgnoresStartPartition {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> PlacementResult {
        Design::Rendezvous.place(rng, topic, PlacementSpec { start_partition: 0, ..spec }, brokers)
    }
}

#[test]
fn rendezvous_hashing_conforms_if_the_names_of_topics_differ() {
    let placer = Design::Rendezvous;
    PlacerSuite::new().seed(2).topic("orders.*", &[]).check(&placer).unwrap();

    let one_name = PlacerSuite::new().topic("orders", &[]);
    let violation = one_name.check_property(PlacerProperty::TopicBalance, &placer).unwrap_err();
    assert!(violation.details.contains("unless it contains a *\n"), "{violation}");
}

#[test]
fn hashing_without_the_index_of_a_new_partition_does_not_conform() {
    let placer = IgnoresStartPartition;
    assert_both_routes_find(&PlacerSuite::new(), &placer, PlacerProperty::GrowthBalance);
    assert_both_routes_find(&ssd_suite(), &SsdOnly(&placer), PlacerProperty::GrowthBalance);
}

/// Broker 0 has twice the capacity of others.
fn capacity(broker: &UsableBroker) -> u32 {
    if broker.id == NodeId(0) { 2 } else { 1 }
}

/// Replaces each broker of the striped placer by a random one of the same rack, in proportion to
/// the capacity.
fn place_by_capacity(
    rng: &mut Rng,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> PlacementResult {
    let mut placed = place_striped(rng, spec, brokers)?;
    let mut sorted: Vec<&UsableBroker> = brokers.iter().collect();
    sorted.sort_by_key(|broker| broker.id);
    for replicas in &mut placed {
        let mut chosen: Vec<NodeId> = Vec::new();
        for id in replicas.iter() {
            let old = find_broker(brokers, *id);
            let is_similar =
                |broker: &UsableBroker| (&broker.rack, broker.fenced) == (&old.rack, old.fenced);
            let free =
                sorted.iter().filter(|broker| is_similar(broker) && !chosen.contains(&broker.id));
            let tickets = free.flat_map(|broker| (0..capacity(broker)).map(|_| broker.id));
            let tickets: Vec<NodeId> = tickets.collect();
            chosen.push(tickets[rng.index(tickets.len())]);
        }
        rng.shuffle(&mut chosen);
        let leader = chosen.iter().position(|id| !find_broker(brokers, *id).fenced);
        chosen.swap(0, leader.unwrap_or(0));
        *replicas = chosen;
    }
    Ok(placed)
}

#[test]
fn expected_shares_can_be_weighted() {
    let placer = FnPlacer(place_by_capacity);
    assert_both_routes_find(&PlacerSuite::new(), &placer, PlacerProperty::ReplicaBalance);
    let weighted = PlacerSuite::new().replica_weight(capacity);
    weighted.check(&placer).unwrap();
    assert_both_routes_find(&weighted, &StripedPlacer, PlacerProperty::ReplicaBalance);
}

/// Panics unless the topic is `changes`, which is compacted.
struct SingleTopicPlacer;

impl ReplicaPlacer for SingleTopicPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> PlacementResult {
        assert_eq!(topic.name(), "changes");
        assert_eq!(topic.config("cleanup.policy").as_deref(), Some("compact"));
        // All existing partitions can be looked up, and no others.
        assert!((0..spec.start_partition).all(|index| topic.replicas(index).is_some()));
        assert_eq!(topic.replicas(spec.start_partition), None);
        StripedPlacer.place(rng, topic, spec, brokers)
    }
}

#[test]
fn a_suite_can_set_the_topic_name_and_configs() {
    assert_both_routes_find(&PlacerSuite::new(), &SingleTopicPlacer, PlacerProperty::NoPanic);
    let suite = PlacerSuite::new().topic("changes", &[("cleanup.policy", "compact")]);
    suite.check(&SingleTopicPlacer).unwrap();
}
