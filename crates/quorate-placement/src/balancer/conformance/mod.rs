//! A property suite for balancers.
//!
//! [`check`] runs a balancer in a loop on small random clusters. Workers join, drain and fail,
//! loads change, moves take several rounds or never end, and the controller fails over. The result
//! names the first violated [`BalancerProperty`], with the smallest case that was found to violate
//! it.
//!
//! The suite looks for bugs that otherwise show only in production: a balancer may move shards back
//! and forth forever, assign work to a node that is being decommissioned, or ignore its concurrency
//! limit during a drain. The clusters begin with up to 6 workers and 80 shards, and the suite takes
//! a few seconds. The suite cannot interrupt your balancer, so a balancer that never returns makes
//! the test hang.
//!
//! If your balancer violates a property on purpose, switch the property off with
//! `BalancerSuite::without`. To filter its moves before it proposes them, your balancer can use
//! `MoveChecker`.
//!
//! ```
//! use quorate_placement::balancer::conformance::{BalancerProperty, BalancerSuite};
//! use quorate_placement::balancer::{Balancer, BalancerPlan, ClusterView, MoveLimits};
//!
//! struct Idle;
//!
//! impl Balancer for Idle {
//!     fn next_moves(&self, _view: &ClusterView<'_>, _limits: &MoveLimits) -> BalancerPlan {
//!         BalancerPlan::default()
//!     }
//! }
//!
//! let suite = BalancerSuite::new().cases(20);
//! let violation = suite.required_only().with(BalancerProperty::Drains).check(&Idle).unwrap_err();
//! assert_eq!(violation.property, BalancerProperty::Drains);
//!
//! // The required properties are about moves, so a balancer cannot pass them by doing nothing.
//! assert!(suite.required_only().check(&Idle).unwrap_err().is_unchecked);
//! ```

mod case;
mod cluster;
mod run;

use quorate_types::Rng;
pub use quorate_types::Violation;

use self::case::Case;
use super::Balancer;

/// What a balancer should do. A cluster is at rest when the balancer proposes nothing and no move
/// that can end is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BalancerProperty {
    /// The balancer does not panic. Required.
    NoPanic,
    /// The same arguments give the same plan. Required.
    Deterministic,
    /// Each move starts at the present owner or leader, of a shard that is not moving, and a new
    /// leader is in the ISR. Required.
    ValidMoves,
    /// Nothing goes to a cordoned, demoted, draining or fenced broker. Required.
    ActiveTargets,
    /// No move raises the violations of the placer's rules. Required.
    Rules,
    /// The moves stay within the limits, together with those in flight. Required.
    Limits,
    /// The cluster comes to rest after each event. Required.
    Converges,
    /// At rest, a draining or demoted broker leads no partition that another broker could lead.
    Drains,
    /// At rest, no shard violates a rule that an active worker would meet.
    RepairsRules,
    /// At rest, no worker has a quarter more load for its weight than another worker, if a move
    /// could clearly reduce the difference.
    Balance,
    /// At rest, each partition is led by its preferred leader, if that broker has been in sync for
    /// the delay.
    ReturnsLeaders,
    /// A new worker and a broker that has just restarted receive only work that has to move, until
    /// their delay has passed.
    Delays,
    /// Loads that vary by 5 % cause no move in a cluster at rest, as long as all workers stay
    /// within 9 % of each other.
    IgnoresNoise,
    /// A new controller moves nothing in a cluster at rest, neither before it has received the
    /// loads nor afterwards.
    Failover,
    /// If each worker is replaced by a new worker within the fill delay, there are at most 1.5
    /// moves for each shard.
    RollingReplacement,
}

/// A bit for each property that a controller works without.
const OPTIONAL_PROPERTIES: u32 = u32::MAX << (BalancerProperty::Converges as u32 + 1);

/// Checks all properties.
///
/// # Errors
/// The first violation.
pub fn check(balancer: &dyn Balancer) -> Result<(), Violation<BalancerProperty>> {
    BalancerSuite::new().check(balancer)
}

/// The properties to check, and the random clusters.
#[derive(Debug, Clone, Copy)]
pub struct BalancerSuite {
    seed: u64,
    cases: usize,
    /// A bit for each property that is not checked.
    skipped_properties: u32,
}

impl Default for BalancerSuite {
    fn default() -> BalancerSuite {
        BalancerSuite::new()
    }
}

impl BalancerSuite {
    /// All properties, on 200 clusters.
    pub const fn new() -> BalancerSuite {
        BalancerSuite { seed: 1, cases: 200, skipped_properties: 0 }
    }

    /// Only the properties without which a controller drops moves, or never comes to rest.
    #[must_use]
    pub const fn required_only(mut self) -> BalancerSuite {
        self.skipped_properties |= OPTIONAL_PROPERTIES;
        self
    }

    /// Switches a property off, for a balancer that violates it on purpose. Moves that are not
    /// allowed are dropped, as by a controller.
    #[must_use]
    pub const fn without(mut self, property: BalancerProperty) -> BalancerSuite {
        self.skipped_properties |= 1 << property as u32;
        self
    }

    /// Switches a property on again.
    #[must_use]
    pub const fn with(mut self, property: BalancerProperty) -> BalancerSuite {
        self.skipped_properties &= !(1 << property as u32);
        self
    }

    /// The seed of the random clusters.
    #[must_use]
    pub const fn seed(mut self, seed: u64) -> BalancerSuite {
        self.seed = seed;
        self
    }

    /// The number of random clusters.
    #[must_use]
    pub const fn cases(mut self, cases: usize) -> BalancerSuite {
        self.cases = cases;
        self
    }

    /// Runs the balancer on the clusters.
    ///
    /// # Errors
    /// The first violation, with a shrunk case. The check also fails if the balancer never makes a
    /// move, because the properties of moves have then not been tested.
    pub fn check(&self, balancer: &dyn Balancer) -> Result<(), Violation<BalancerProperty>> {
        if self.skipped_properties.trailing_ones() > BalancerProperty::RollingReplacement as u32 {
            let details = "BalancerSuite::without has switched off every property";
            return Err(Violation::unchecked(BalancerProperty::NoPanic, details));
        }

        let mut rng = Rng::new(self.seed);
        let mut moves = 0;
        for _ in 0..self.cases {
            let case = Case::random(&mut rng);
            match run::run_case(self, balancer, &case) {
                Ok(count) => moves += count,
                Err(violation) => {
                    return Err(explain_if_optional(self.shrink(balancer, case, violation)));
                }
            }
        }

        if moves == 0 {
            let details = format!(
                "the balancer made no move in {} clusters; raise BalancerSuite::cases, or check \
                 whether the balancer needs labels or topics that these clusters lack",
                self.cases
            );
            return Err(Violation::unchecked(BalancerProperty::ValidMoves, details));
        }
        Ok(())
    }

    fn is_checked(&self, property: BalancerProperty) -> bool {
        self.skipped_properties & (1 << property as u32) == 0
    }

    /// Takes a smaller case that violates the same property, until there is none.
    fn shrink(
        &self,
        balancer: &dyn Balancer,
        mut case: Case,
        mut violation: Violation<BalancerProperty>,
    ) -> Violation<BalancerProperty> {
        let property = violation.property;
        let violates = |smaller: Case| {
            let found = run::run_case(self, balancer, &smaller).err()?;
            (found.property == property).then_some((smaller, found))
        };
        while let Some(smaller) = case.smaller_cases().into_iter().find_map(violates) {
            (case, violation) = smaller;
        }
        Violation { case: format!("seed {}, shrunk to:\n{case}", self.seed), ..violation }
    }
}

fn explain_if_optional(mut violation: Violation<BalancerProperty>) -> Violation<BalancerProperty> {
    let property = violation.property;
    if OPTIONAL_PROPERTIES & (1 << property as u32) != 0 {
        violation.details += &format!(
            "\nThis property is optional: a controller works without it. Switch it off with \
             `.without(BalancerProperty::{property:?})` on your `BalancerSuite`, or all optional \
             properties with `.required_only()`."
        );
    }
    violation
}
