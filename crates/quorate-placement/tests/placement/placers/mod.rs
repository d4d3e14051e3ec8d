//! The suite with faulty placers, the built-in placer for labels, and two that a user might write.

#[cfg(unix)]
mod cost;
mod faulty;
mod hanging;
mod hosts;
mod independent;
mod label_placer;
mod production_faults;
mod regions;
mod report;
mod reported_faults;
mod sound;
mod ssd_pool;
mod unsupplied_configs;
mod witness;

use proptest::test_runner::{Config, TestError, TestRng, TestRunner};
use quorate_placement::ReplicaPlacer;
use quorate_placement::conformance::{PlacerProperty, PlacerSuite, Violation};

/// Runs proptest's default number of cases, with a fixed seed and without shrinking.
fn check_with_proptest(
    suite: &PlacerSuite,
    placer: &dyn ReplicaPlacer,
) -> Result<(), Violation<PlacerProperty>> {
    let config = Config { failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
    let rng = TestRng::deterministic_rng(config.rng_algorithm);
    let mut runner = TestRunner::new_with_rng(config, rng);

    match runner.run(&suite.any_case(), |case| Ok(case.check(placer)?)) {
        Ok(()) => Ok(()),
        Err(TestError::Fail(_, case)) => Err(case.check(placer).expect_err("it fails again")),
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    }
}

/// Asserts that the suite's own cases and those of proptest violate `expected`. Returns the
/// violation of the suite's own cases.
#[track_caller]
fn assert_both_routes_find(
    suite: &PlacerSuite,
    placer: &dyn ReplicaPlacer,
    expected: PlacerProperty,
) -> Violation<PlacerProperty> {
    // A fault often violates several properties, and proptest may meet any of them first.
    let mut remaining = suite.clone();
    loop {
        let found = check_with_proptest(&remaining, placer).expect_err("proptest misses the fault");
        if found.property == expected {
            break;
        }
        assert!(found.property > expected, "{found}");
        remaining = remaining.without(found.property);
    }

    let violation = suite.check(placer).expect_err("the suite misses the fault");
    assert_eq!((violation.property, violation.is_unchecked), (expected, false), "{violation}");
    violation
}
