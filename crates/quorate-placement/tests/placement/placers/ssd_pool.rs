//! The suite fits a placer that uses a subset of the brokers, and names the faults that such a
//! placer can have.

use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    LabelPlacer, PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, StripedPlacer,
    TopicDescriber, UsableBroker,
};
use quorate_types::{NodeId, Rng};

use super::{assert_both_routes_find, check_with_proptest};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    MisleadingError,
    EmptyReason,
    RuleAboutFencing,
    FollowersOnAnyDisk,
    IgnoresTheRule,
    UsesTheOtherDisks,
    AllReplicasOnOneBroker,
    UndeclaredRule,
    FallsBackToAllBrokers,
    FallsBackAndIgnoresRacks,
    OneViolationForThePartition,
    IgnoresRacks,
    FixedSeed,
    SkipsABroker,
}

/// Keeps a topic on the brokers whose label `disk` is the topic's configuration `disk`.
struct DiskPlacer(Option<Fault>);

impl ReplicaPlacer for DiskPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let Some(disk) = topic.config("disk") else {
            return StripedPlacer.place(rng, topic, spec, brokers);
        };
        let mut pool = brokers.to_vec();
        pool.retain(|broker| broker.label("disk") == Some(&disk));

        match self.0 {
            Some(Fault::FollowersOnAnyDisk) if spec.replication_factor > 1 => {
                pool = brokers.to_vec()
            }
            Some(Fault::IgnoresTheRule) => pool = brokers.to_vec(),
            Some(Fault::UsesTheOtherDisks) => {
                pool = brokers.to_vec();
                pool.retain(|broker| broker.label("disk") == Some("hdd"));
            }
            Some(Fault::AllReplicasOnOneBroker) => {
                let placed = DiskPlacer(None).place(rng, topic, spec, brokers)?;
                return Ok(placed.iter().map(|ids| vec![ids[0]; ids.len()]).collect());
            }
            Some(Fault::FallsBackToAllBrokers) if spec.validate(&pool).is_err() => {
                pool = brokers.to_vec()
            }
            Some(Fault::FallsBackAndIgnoresRacks) if spec.validate(&pool).is_err() => {
                pool = brokers.to_vec();
                pool.iter_mut().for_each(|broker| broker.rack = None);
            }
            Some(Fault::IgnoresRacks) => pool.iter_mut().for_each(|broker| broker.rack = None),
            Some(Fault::FixedSeed) => *rng = Rng::new(0),
            Some(Fault::SkipsABroker) if spec.partitions > 100 && spec.replication_factor == 1 => {
                pool.sort_by_key(|broker| broker.id);
                let has_other_leader = pool.iter().rev().skip(1).any(|broker| !broker.fenced);
                pool.pop_if(|_| has_other_leader);
            }
            _ => {}
        }
        StripedPlacer.place(rng, topic, spec, &pool).map_err(|error| match self.0 {
            Some(Fault::MisleadingError) => error,
            Some(Fault::EmptyReason) => PlacementError::refused(""),
            _ => error.among(&format!("brokers with disk={disk}")),
        })
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let disk = topic.config("disk").filter(|_| self.0 != Some(Fault::UndeclaredRule))?;
        let mut violations = RuleViolations::default();
        for broker in replicas {
            if broker.label("disk") != Some(&disk) {
                violations.add(format_args!("Broker {} has no {disk}.", broker.id));
            }
            if broker.fenced && self.0 == Some(Fault::RuleAboutFencing) {
                violations.add("A broker is fenced.");
            }
        }
        if self.0 == Some(Fault::OneViolationForThePartition) {
            violations.count = violations.count.min(1);
        }
        Some(violations)
    }
}

fn suite() -> PlacerSuite {
    PlacerSuite::new().topic("topic-*", &[("disk", "ssd")]).label("disk", &["ssd", "hdd"])
}

mod conforms {
    quorate_placement::placer_tests!(super::DiskPlacer(None), super::suite());
}

#[test]
fn it_conforms_with_the_cases_of_proptest() {
    check_with_proptest(&suite(), &DiskPlacer(None)).unwrap();
}

#[test]
fn each_fault_violates_the_expected_property() {
    for (fault, property) in [
        (Fault::MisleadingError, PlacerProperty::Errors),
        (Fault::EmptyReason, PlacerProperty::Errors),
        (Fault::RuleAboutFencing, PlacerProperty::StableRules),
        (Fault::FollowersOnAnyDisk, PlacerProperty::ObeysRules),
        (Fault::IgnoresTheRule, PlacerProperty::ObeysRules),
        (Fault::UsesTheOtherDisks, PlacerProperty::ObeysRules),
        (Fault::AllReplicasOnOneBroker, PlacerProperty::DistinctBrokers),
        (Fault::UndeclaredRule, PlacerProperty::JustifiedRefusal),
        (Fault::FallsBackToAllBrokers, PlacerProperty::StrictRules),
        (Fault::FallsBackAndIgnoresRacks, PlacerProperty::StrictRules),
        (Fault::OneViolationForThePartition, PlacerProperty::FixableViolations),
        (Fault::IgnoresRacks, PlacerProperty::RackSpread),
        (Fault::SkipsABroker, PlacerProperty::ReplicaBalance),
        (Fault::FixedSeed, PlacerProperty::TopicBalance),
    ] {
        println!("{fault:?}");
        assert_both_routes_find(&suite(), &DiskPlacer(Some(fault)), property);
    }
}

#[test]
fn a_suite_without_the_labels_does_not_pass_on_refusals_alone() {
    let suite = PlacerSuite::new().topic("topic-*", &[("disk", "ssd")]);
    let placer = DiskPlacer(None);

    let mut results = vec![suite.check(&placer), check_with_proptest(&suite, &placer)];
    results.extend(PlacerProperty::ALL[1..].iter().map(|it| suite.check_property(*it, &placer)));
    for result in results {
        let violation = result.unwrap_err();
        assert!(violation.is_unchecked, "{violation}");
        assert!(violation.details.contains("PlacerSuite::label"), "{violation}");
    }
}

#[test]
fn a_suite_in_which_the_rule_makes_no_difference_does_not_pass() {
    let all_forbidden = PlacerSuite::new().topic("topic-*", &[("disk", "ssd")]);
    let all_allowed =
        PlacerSuite::new().topic("topic-*", &[(LabelPlacer::POOL_CONFIG, "disk!=hdd")]);
    let careless = DiskPlacer(Some(Fault::IgnoresTheRule));

    let runs: [(_, &dyn ReplicaPlacer); 2] =
        [(all_forbidden, &careless), (all_allowed, &LabelPlacer)];
    for (suite, placer) in runs {
        for result in [suite.check(placer), check_with_proptest(&suite, placer)] {
            let message = result.unwrap_err().to_string();
            assert!(
                message.starts_with("The property ObeysRules could not be checked"),
                "{message}"
            );
        }
    }
}

#[test]
fn a_case_that_violates_a_rule_is_shrunk() {
    // Two replicas, two SSDs for an allowed placement, and one other broker.
    let violation = suite().check(&DiskPlacer(Some(Fault::FollowersOnAnyDisk))).unwrap_err();
    assert!(violation.case.contains("partitions: 1, replication_factor: 2"), "{violation}");
    assert_eq!(violation.case.matches("  broker ").count(), 3, "{violation}");
    assert_eq!(violation.case.matches("disk=ssd").count(), 2, "{violation}");
}

#[test]
#[ignore = "takes minutes, so only the checks before a release run it"]
fn it_conforms_with_100_seeds() {
    suite().seeds(100).check(&DiskPlacer(None)).unwrap();
}
