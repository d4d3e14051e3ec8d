//! The result of a conformance suite.

use std::fmt;

/// An implementation of a trait violates a property, or a conformance suite was unable to check the
/// property. `P` lists the properties of that trait.
///
/// All conformance suites return this error. The output of `Debug` is made for people, because
/// `unwrap` prints it.
#[derive(Clone, PartialEq, Eq)]
pub struct Violation<P> {
    /// The violated property.
    pub property: P,
    /// What is wrong.
    pub details: String,
    /// The input that reproduces the violation, with its seed, as lines of text. Empty if the input
    /// is always the same.
    pub case: String,
    /// Whether the suite failed because it had nothing to check, for example because the
    /// implementation refused every case. `details` then says how to change the suite.
    pub is_unchecked: bool,
}

impl<P> Violation<P> {
    /// A violation without a case.
    pub fn new(property: P, details: impl fmt::Display) -> Violation<P> {
        Violation {
            property,
            details: details.to_string(),
            case: String::new(),
            is_unchecked: false,
        }
    }

    /// The failure of a suite that has not exercised the property. Passing would prove nothing.
    pub fn unchecked(property: P, details: impl fmt::Display) -> Violation<P> {
        Violation { is_unchecked: true, ..Violation::new(property, details) }
    }

    /// Checks a sequence of steps. If that fails, steps are removed for as long as it still fails.
    ///
    /// # Errors
    /// The violation of the shortest sequence that was found.
    pub fn check_and_shrink<T: Clone>(
        mut steps: Vec<T>,
        mut check: impl FnMut(&[T]) -> Result<(), Violation<P>>,
    ) -> Result<(), Violation<P>> {
        let Err(mut violation) = check(&steps) else { return Ok(()) };

        for removed_count in [16, 4, 1, 1] {
            for start in (0..steps.len()).step_by(removed_count).rev() {
                let mut fewer = steps.clone();
                fewer.drain(start..steps.len().min(start + removed_count));
                if let Err(shorter) = check(&fewer) {
                    violation = shorter;
                    steps = fewer;
                }
            }
        }
        Err(violation)
    }
}

impl<P: fmt::Debug> std::error::Error for Violation<P> {}

impl<P: fmt::Debug> fmt::Debug for Violation<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<P: fmt::Debug> fmt::Display for Violation<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Violation { property, details, .. } = self;
        if self.is_unchecked {
            write!(f, "The property {property:?} could not be checked: {details}")?;
        } else {
            write!(f, "{property:?} is violated: {details}")?;
        }

        for line in self.case.lines() {
            write!(f, "\n{line}")?;
        }
        Ok(())
    }
}
