//! The result of checking replicas against a placer's rules.

use std::fmt::Display;

use crate::placer::UsableBroker;

/// Checks the replicas of a partition against the rules of one topic; see
/// [`ReplicaPlacer::read_rules`](crate::ReplicaPlacer::read_rules).
pub type RuleCheck<'a> = Box<dyn Fn(&[&UsableBroker]) -> Option<RuleViolations> + 'a>;

/// How often the replicas of a partition violate a placer's rules, and why. The default has no
/// violation, keeps the replicas spread over the racks, and allocates nothing.
///
/// ```
/// use quorate_placement::{RuleViolations, UsableBroker};
///
/// let mut violations = RuleViolations::default();
/// for broker in [UsableBroker::new(1, None), UsableBroker::new(2, None)] {
///     if broker.label("disk") != Some("ssd") {
///         violations.add(format_args!("Broker {} has no SSD.", broker.id));
///     }
/// }
/// assert_eq!((violations.count, violations.reason.as_str()), (2, "Broker 1 has no SSD."));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RuleViolations {
    /// The number of violations; 0 if the rules hold.
    pub count: u32,
    /// A sentence for the client about the first violation; empty if the rules hold.
    pub reason: String,
    /// Whether the planner also spreads the replicas over the racks of the brokers that the rules
    /// allow. Set this to `false` only if your rules have failure domains of their own. The value
    /// must be the same for all partitions of a topic.
    pub keeps_rack_spread: bool,
    /// For each level of failure domains, such as regions and zones, the number of domains that
    /// have a replica. The planner lowers none of these numbers merely for a better balance.
    /// Drains, repairs and manual reassignments may lower them.
    pub domain_counts: Vec<usize>,
}

impl Default for RuleViolations {
    fn default() -> RuleViolations {
        RuleViolations {
            count: 0,
            reason: String::new(),
            keeps_rack_spread: true,
            domain_counts: Vec::new(),
        }
    }
}

impl RuleViolations {
    /// Counts a violation. Only the first reason is formatted and kept.
    pub fn add(&mut self, reason: impl Display) {
        if self.count == 0 {
            self.reason = reason.to_string();
        }
        self.count = self.count.saturating_add(1);
    }
}
