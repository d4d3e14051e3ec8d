//! The result of a conformance suite.

use std::fmt;

/// An implementation of a trait violates a property. `P` lists the properties of that trait.
///
/// All conformance suites return it. The output of `Debug` is made for people, because `unwrap` prints it.
#[derive(Clone, PartialEq, Eq)]
pub struct Violation<P> {
    /// The violated property.
    pub property: P,
    /// What is wrong.
    pub details: String,
    /// The input that shows it, with its seed, in lines. It is empty if the input is always the same.
    pub case: String,
}

impl<P> Violation<P> {
    /// A violation without a case.
    pub fn new(property: P, details: impl fmt::Display) -> Violation<P> {
        Violation { property, details: details.to_string(), case: String::new() }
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
        write!(f, "{:?} is violated: {}", self.property, self.details)?;
        for line in self.case.lines() {
            write!(f, "\n{line}")?;
        }
        Ok(())
    }
}
