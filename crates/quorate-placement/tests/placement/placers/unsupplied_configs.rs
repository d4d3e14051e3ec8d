//! The suite names the configurations that a placer reads but no case supplies.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use quorate_placement::conformance::{PlacerProperty, PlacerSuite};
use quorate_placement::{
    LabelPlacer, PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber,
    UsableBroker,
};
use quorate_types::{NodeId, Rng};

use super::check_with_proptest;

/// The built-in placer, which also reads one key in each method, and a third only rarely.
struct Reader;

impl ReplicaPlacer for Reader {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        topic.config("in.place");
        topic.config("cleanup.policy");
        if brokers.len() > 100 {
            topic.config("in.large.clusters");
        }
        LabelPlacer.place(rng, topic, spec, brokers)
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        topic.config("in.rules");
        LabelPlacer.check_rules(topic, replicas)
    }
}

fn suite() -> PlacerSuite {
    PlacerSuite::new().required_only()
}

#[test]
fn each_key_is_named_until_it_is_supplied_or_waived() {
    let violation = suite().check(&Reader).unwrap_err();
    assert!(violation.is_unchecked);
    assert!(
        violation.details.contains("tested: in.large.clusters, in.place, in.rules; set"),
        "{violation}"
    );

    let suite = suite().topic("t", &[("in.place", "1")]).without_config("in.rules");
    for result in [suite.check(&Reader), check_with_proptest(&suite, &Reader)] {
        let violation = result.unwrap_err();
        assert!(violation.details.contains("tested: in.large.clusters; set"), "{violation}");
    }

    let suite = suite.without_config("in.large.clusters");
    suite.check(&Reader).unwrap();
    check_with_proptest(&suite, &Reader).unwrap();
}

#[test]
fn one_of_the_tests_for_single_properties_fails_and_no_property_can_hide_the_keys() {
    suite().check_property(PlacerProperty::Counts, &Reader).unwrap();
    suite().check_property(PlacerProperty::ObeysRules, &Reader).unwrap_err();

    let violation = suite().without(PlacerProperty::ObeysRules).check(&Reader).unwrap_err();
    assert!(violation.details.contains("in.place"), "{violation}");
}

#[test]
fn a_violation_is_reported_before_the_keys() {
    let suite = suite().property("never", |_| Some("violated".into()));
    assert_eq!(suite.check(&Reader).unwrap_err().property, PlacerProperty::Custom);
}

#[test]
fn without_the_property_for_rules_still_only_one_test_fails() {
    let suite = suite().without(PlacerProperty::ObeysRules);
    let fails = |property: &&PlacerProperty| {
        let result = suite.check_property(**property, &Reader);
        result.is_err_and(|violation| violation.details.contains("in.place"))
    };
    let required =
        PlacerProperty::ALL.iter().filter(|property| **property < PlacerProperty::Custom);
    let enabled = required.filter(|property| **property != PlacerProperty::ObeysRules);
    assert_eq!(enabled.filter(fails).count(), 1);
}

#[test]
fn a_case_of_proptest_can_supply_a_key_itself() {
    let suite = suite().without_config("in.rules").without_config("in.large.clusters");
    let mut runner = TestRunner::deterministic();
    let mut case = suite.any_case().new_tree(&mut runner).unwrap().current();
    case.check(&Reader).unwrap_err();

    case.topic.configs.insert("in.place".into(), "1".into());
    case.check(&Reader).unwrap();
}
