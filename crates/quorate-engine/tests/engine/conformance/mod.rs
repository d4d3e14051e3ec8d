//! The conformance suites name the fault of each faulty implementation, and find none in the
//! correct ones.

mod controller;
mod log;
mod state_machine;

use std::fmt::Debug;

use quorate_engine::conformance::Violation;

/// Checks the property that a suite has named, and that the message fits a screen.
fn assert_violated<P: Debug + PartialEq>(
    fault: &dyn Debug,
    result: Result<(), Violation<P>>,
    expected: P,
) {
    let violation = result.expect_err(&format!("{fault:?} was not found"));
    assert_eq!(violation.property, expected, "{fault:?}: {violation}");
    let message = violation.to_string();
    let lines = message.lines().map(|line| 1 + line.chars().count() / 120);
    assert!(lines.sum::<usize>() <= 25, "{message}");
    println!("{fault:?}:\n{message}");
}
