//! The suite fits a placer with two levels of failure domains, and checks properties of the user's
//! own.

use std::collections::BTreeSet;

use quorate_placement::conformance::{Placement, PlacerProperty, PlacerSuite};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer, TopicDescriber,
    UsableBroker,
};
use quorate_types::{NodeId, Rng};

/// Puts the replicas of a partition in at least two regions, and in different zones.
struct RegionPlacer {
    /// A zone that it avoids although the rules allow it, which is a fault.
    neglected_zone: Option<&'static str>,
}

const PLACER: RegionPlacer = RegionPlacer { neglected_zone: None };

fn zone(broker: &UsableBroker) -> Option<(&str, &str)> {
    broker.label("region").zip(broker.label("zone"))
}

fn region_count(brokers: &[&UsableBroker]) -> usize {
    brokers.iter().filter_map(|broker| broker.label("region")).collect::<BTreeSet<_>>().len()
}

impl ReplicaPlacer for RegionPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let mut located: Vec<_> = brokers.iter().filter(|it| zone(it).is_some()).cloned().collect();
        located.sort_by_key(|broker| broker.id);
        let factor = spec.validate(&located).map_err(|error| error.among("brokers with a zone"))?;

        let mut place_partition = || {
            let mut free: Vec<&UsableBroker> = located.iter().collect();
            rng.shuffle(&mut free);
            let mut chosen: Vec<&UsableBroker> = Vec::new();
            while chosen.len() < factor {
                let cost = |broker: &&UsableBroker| {
                    let region = broker.label("region");
                    let in_region = chosen.iter().filter(|it| it.label("region") == region).count();
                    (in_region, broker.fenced, broker.label("zone") == self.neglected_zone)
                };
                let next = free.iter().copied().min_by_key(cost);
                let next =
                    next.ok_or_else(|| PlacementError::refused("There are too few zones."))?;
                free.retain(|broker| zone(broker) != zone(next));
                chosen.push(next);
            }

            match self.check_rules(topic, &chosen) {
                Some(found) if found.count > 0 => Err(PlacementError::refused(found.reason)),
                _ => Ok(chosen.iter().map(|broker| broker.id).collect()),
            }
        };
        (0..spec.partitions).map(|_| place_partition()).collect()
    }

    fn check_rules(
        &self,
        _: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        violations.keeps_rack_spread = false;
        let mut zones = BTreeSet::new();
        for broker in replicas {
            if !zone(broker).is_some_and(|zone| zones.insert(zone)) {
                violations.add(format_args!("Broker {} is not in a zone of its own.", broker.id));
            }
        }
        if replicas.len() > 1 && region_count(replicas) < 2 {
            violations.add("All replicas are in one region.");
        }
        Some(violations)
    }
}

fn survives_a_region(placement: &Placement<'_>) -> Option<String> {
    let is_exposed = |replicas: &Vec<_>| replicas.len() > 1 && region_count(replicas) < 2;
    let index = placement.partitions.iter().position(is_exposed)?;
    Some(format!("new partition {index} is in one region"))
}

fn suite() -> PlacerSuite {
    PlacerSuite::new()
        .label("region", &["eu", "us"])
        .label("zone", &["a", "b"])
        .property("survives a region", survives_a_region)
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_it_conforms() {
    suite().check(&PLACER).unwrap();
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_neglected_zone_violates_the_balance() {
    let placer = RegionPlacer { neglected_zone: Some("b") };
    let violation = suite().check_property(PlacerProperty::ReplicaBalance, &placer).unwrap_err();
    assert_eq!(violation.property, PlacerProperty::ReplicaBalance, "{violation}");

    let violation = super::check_with_proptest(&suite(), &placer).unwrap_err();
    assert!(violation.details.contains("its share among"), "{violation}");
}

#[test]
fn both_routes_check_a_custom_property() {
    super::assert_both_routes_find(&suite(), &StripedPlacer, PlacerProperty::Custom);
}

#[test]
fn a_case_that_violates_a_custom_property_is_shrunk() {
    for seed in 0..10 {
        let suite = suite().required_only().seed(seed);
        let violation = suite.check_property(PlacerProperty::Custom, &StripedPlacer).unwrap_err();
        assert_eq!(violation.details, "survives a region: new partition 0 is in one region");
        let smallest = "start_partition: 0, partitions: 1, replication_factor: 2";
        assert!(violation.case.contains(smallest), "{violation}");
        assert_eq!(violation.case.matches("  broker ").count(), 2, "{violation}");
    }
}

#[test]
fn a_custom_property_may_panic() {
    let suite = PlacerSuite::new().property("small", |placement| {
        assert!(placement.partitions.len() < 3);
        None
    });
    let violation = suite.check(&StripedPlacer).unwrap_err();
    assert_eq!(violation.property, PlacerProperty::Custom);
    assert!(violation.case.contains("partitions: 3, replication_factor: 1"), "{violation}");
}

#[test]
#[ignore = "takes minutes, so only the checks before a release run it"]
fn it_conforms_with_100_seeds() {
    suite().seeds(100).check(&PLACER).unwrap();
}
