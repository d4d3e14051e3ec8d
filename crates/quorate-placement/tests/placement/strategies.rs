//! The cases that proptest draws from a suite.

use proptest::prelude::*;
use proptest::test_runner::{Config, TestError, TestRunner};
use quorate_placement::conformance::{PlacerCase, PlacerProperty, PlacerSuite};
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescriber, UsableBroker,
};
use quorate_types::{NodeId, Rng};

fn labeled_suite() -> PlacerSuite {
    PlacerSuite::new().topic("logs-*", &[("a", "b")]).label("disk", &["ssd"]).weights(&[3, 7])
}

proptest! {
    #[test]
    fn the_striped_placer_conforms(case in PlacerSuite::new().any_case()) {
        case.check(&StripedPlacer)?;
    }

    #[test]
    fn possible_cases_can_be_placed(case in PlacerSuite::new().possible_case()) {
        let mut rng = Rng::new(case.seed);
        let placed = StripedPlacer.place(&mut rng, &case.topic, case.spec, &case.brokers)?;
        prop_assert!(!placed.is_empty());
    }

    #[test]
    fn cases_have_the_topic_and_the_weights_of_the_suite(case in labeled_suite().any_case()) {
        prop_assert!(case.topic.name.starts_with("logs-"));
        prop_assert_eq!(&case.topic.configs["a"], "b");
        prop_assert!(case.brokers.iter().all(|broker| [3, 7].contains(&broker.weight)));
    }
}

fn check_shrinking(runs: usize) {
    for _ in 0..runs {
        let mut runner = TestRunner::new(Config { failure_persistence: None, ..Config::default() });
        let failure = runner.run(&labeled_suite().possible_case(), |case| {
            prop_assert!(case.spec.replication_factor < 2);
            Ok(())
        });
        let Err(TestError::Fail(_, PlacerCase { spec, brokers, .. })) = failure else {
            panic!("{failure:?}");
        };
        assert_eq!((spec.partitions, spec.replication_factor, brokers.len()), (1, 2, 2));
    }
}

#[test]
fn failures_shrink_to_two_brokers_and_one_partition() {
    check_shrinking(20);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_failures_shrink_to_two_brokers_and_one_partition_with_more_seeds() {
    check_shrinking(500);
}

struct IgnoresRacks;

impl ReplicaPlacer for IgnoresRacks {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        let mut brokers = brokers.to_vec();
        brokers.iter_mut().for_each(|broker| broker.rack = None);
        StripedPlacer.place(rng, topic, spec, &brokers)
    }
}

#[test]
fn a_random_placer_gets_a_small_counterexample_and_learns_how_to_skip_the_property() {
    const ADVICE: &str = ".without(PlacerProperty::RackSpread)";
    assert!(PlacerSuite::new().check(&IgnoresRacks).unwrap_err().details.contains(ADVICE));

    // Only single calls shrink, so the properties of whole clusters are off.
    let later = PlacerProperty::ALL.into_iter().filter(|other| *other > PlacerProperty::RackSpread);
    let suite = later.fold(PlacerSuite::new(), PlacerSuite::without);
    let mut runner = TestRunner::deterministic();
    for _ in 0..20 {
        let config = Config { failure_persistence: None, ..Config::default() };
        let failure = TestRunner::new_with_rng(config, runner.new_rng())
            .run(&suite.any_case(), |case| Ok(case.check(&IgnoresRacks)?));
        let Err(TestError::Fail(reason, case)) = failure else { panic!("{failure:?}") };
        assert!(case.brokers.len() <= 5 && reason.message().contains(ADVICE), "{reason}");
    }
}
