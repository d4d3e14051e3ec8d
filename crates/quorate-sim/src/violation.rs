//! The violation of an invariant.

use std::fmt;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvariantViolation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// How it was violated.
    pub detail: String,
}

impl InvariantViolation {
    /// A violation of that invariant; `detail` describes it.
    pub fn new(invariant: &'static str, detail: impl Into<String>) -> InvariantViolation {
        InvariantViolation { invariant, detail: detail.into() }
    }
}

impl fmt::Display for InvariantViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.detail)
    }
}

/// The result of a check.
pub type CheckResult = Result<(), InvariantViolation>;
