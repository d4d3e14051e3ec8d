//! Conformance suites for the traits of this crate.
//!
//! | Suite | Trait | One test for each property |
//! |---|---|---|
//! | [`log`] | [`Log`](crate::Log) | [`log_tests!`](crate::log_tests) |
//! | [`state_machine`] | [`ReplicatedState`](crate::ReplicatedState) | [`state_machine_tests!`](crate::state_machine_tests) |
//! | [`controller`] | [`CommandHandler`](crate::CommandHandler) | [`controller_tests!`](crate::controller_tests) |
//!
//! A suite uses an implementation as the engine does, in random histories, and returns the first
//! [`Violation`]. The properties are ordered, because violating an earlier property often violates
//! later properties too. A suite also fails if it had nothing to check, for example because no
//! command has written a record.
//!
//! ```
//! use quorate_engine::conformance::{log, state_machine};
//! use quorate_engine::{MemoryLog, ReplicatedState};
//! use quorate_types::Offset;
//!
//! log::check(MemoryLog::<u64>::new).unwrap();
//!
//! /// Counts the records, but not in its state.
//! struct Counter;
//!
//! static COUNT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
//!
//! impl ReplicatedState for Counter {
//!     type State = u64;
//!     type Record = ();
//!     type Error = std::convert::Infallible;
//!
//!     fn apply(count: &mut u64, _: &(), _: Offset) -> Result<(), Self::Error> {
//!         *count = COUNT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
//!         Ok(())
//!     }
//! }
//!
//! let suite = state_machine::StateSuite::<Counter>::new(|rng| vec![(); rng.index(10)]);
//! let violation = suite.check().unwrap_err();
//! assert_eq!(violation.property, state_machine::StateProperty::Deterministic);
//! ```

pub mod controller;
pub mod log;
pub mod state_machine;

use std::fmt::{self, Write};

pub use quorate_types::Violation;
use quorate_types::{Rng, catch_panic};

/// How many steps the message of a violation lists.
const LISTED_STEPS: usize = 10;

/// The maximum length of a step in the message.
const STEP_CHARS: usize = 160;

/// The length of an excerpt of a value, and how much of it is before the first difference.
const EXCERPT_CHARS: usize = 160;
const EXCERPT_CHARS_BEFORE: usize = 60;

/// A violated property, and what is wrong.
type CheckFailure<P> = (P, String);

/// The steps of a history so far.
#[derive(Default)]
struct Steps(Vec<String>);

impl Steps {
    /// Adds a step, before it is executed.
    fn add(&mut self, step: fmt::Arguments<'_>) {
        let mut text = LimitedText::default();
        if text.write_fmt(step).is_err() {
            text.0.push('…');
        }
        self.0.push(text.0);
    }

    /// The seed and the last steps, a line each.
    fn describe(&self, seed: u64) -> String {
        let omitted = self.0.len().saturating_sub(LISTED_STEPS);
        let mut text = match omitted {
            0 => format!("The steps with seed {seed}:\n"),
            _ => format!("The steps with seed {seed}, after {omitted} more:\n"),
        };
        text.extend(self.0[omitted..].iter().map(|step| format!("  {step}\n")));
        text
    }
}

/// The first characters of a text. Values may be much longer.
#[derive(Default)]
struct LimitedText(String);

impl Write for LimitedText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.push_str(text);

        // A text has no more characters than bytes, and bytes are much faster to count.
        if self.0.len() > STEP_CHARS
            && let Some((end, _)) = self.0.char_indices().nth(STEP_CHARS)
        {
            // The error stops the formatting of the rest.
            self.0.truncate(end);
            self.0.shrink_to_fit();
            return Err(fmt::Error);
        }
        Ok(())
    }
}

/// Checks a property with this many random histories. A violation of another property is ignored,
/// because the check of that property finds it. But a panic is always reported, and so are the
/// `fatal` properties.
///
/// If other violations cut every history short, one of them is reported, because nothing was
/// checked.
fn check_histories<P: Copy + Ord>(
    property: P,
    no_panic: P,
    fatal: &[P],
    histories: u64,
    run: impl Fn(&mut Rng, &mut Steps) -> Result<(), CheckFailure<P>>,
) -> Result<(), Violation<P>> {
    let is_reported =
        |violated| violated == property || violated == no_panic || fatal.contains(&violated);

    let mut ignored = Vec::new();
    for seed in 1..=histories {
        let mut steps = Steps::default();
        let (property, details) = match catch_panic(|| run(&mut Rng::new(seed), &mut steps)) {
            Ok(Ok(())) => continue,
            Ok(Err(failure)) => failure,
            Err(panic) => (no_panic, format!("the last step {panic}")),
        };

        let violation =
            Violation { case: steps.describe(seed), ..Violation::new(property, details) };
        if is_reported(property) {
            return Err(violation);
        }
        ignored.push(violation);
    }

    if (ignored.len() as u64) < histories {
        return Ok(());
    }
    let first = ignored.into_iter().min_by_key(|violation| violation.property);
    Err(first.unwrap_or_else(|| Violation::unchecked(property, "the number of histories is 0")))
}

/// Excerpts of two different values, from shortly before the first difference.
fn describe_difference(actual: &impl fmt::Debug, expected: &impl fmt::Debug) -> String {
    let actual = format!("{actual:?}");
    let expected = format!("{expected:?}");
    let equal = actual.chars().zip(expected.chars()).take_while(|(a, b)| a == b).count();
    let start = equal.saturating_sub(EXCERPT_CHARS_BEFORE);

    let excerpt = |text: &str| {
        let mut rest = text.chars().skip(start);
        let excerpt: String = rest.by_ref().take(EXCERPT_CHARS).collect();
        let before = if start > 0 { "…" } else { "" };
        let after = if rest.next().is_some() { "…" } else { "" };
        format!("{before}{excerpt}{after}")
    };
    format!("{} instead of {}", excerpt(&actual), excerpt(&expected))
}
