//! The cases that proptest draws from a suite.

use proptest::prelude::*;
use proptest::test_runner::{Config, TestError, TestRunner};
use quorate_placement::conformance::{PlacerCase, PlacerSuite};
use quorate_placement::{ReplicaPlacer, StripedPlacer};
use quorate_types::Rng;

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
