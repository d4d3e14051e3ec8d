//! The properties of a placer's rules. Most clusters are small, so the suite finds out what the
//! rules permit by trying the placements.

use std::ops::ControlFlow;

use quorate_types::{Rng, Violation};

use super::PlacerProperty;
use super::call::{Checked, PlacerCall};
use crate::placer::{PlacementError, UsableBroker};

/// How many placements a search tries. It is enough for the small random clusters. In a
/// larger one a fault may be missed, but none is invented.
const MAX_SEARCH_STEPS: usize = 3000;

/// The longest list of replicas whose rules are checked.
const MAX_REPLICAS: usize = 20;

/// How many random placements of a case are improved move by move, and up to which size of the
/// cluster. A partition that no move improves shows in small clusters too.
const IMPROVED_PLACEMENTS: usize = 6;
const MAX_BROKERS_FOR_MOVES: usize = 16;

impl<'a> PlacerCall<'a> {
    pub fn violation_count(&self, replicas: &[&UsableBroker]) -> u32 {
        self.placer.check_rules(self.topic, replicas).map_or(0, |violations| violations.count)
    }

    pub fn check_stable_rules(&self) -> Checked {
        let change = |broker: &UsableBroker| UsableBroker {
            fenced: !broker.fenced,
            directories: Vec::new(),
            replica_count: broker.replica_count + 1000,
            leader_count: broker.leader_count + 1000,
            weight: broker.weight / 2 + 1,
            ..broker.clone()
        };
        let changed: Vec<UsableBroker> = self.brokers.iter().map(change).collect();
        let check = |replicas: &[UsableBroker]| {
            self.placer.check_rules(self.topic, &replicas.iter().collect::<Vec<_>>())
        };
        let kind = check(&[]).map(|rules| rules.keeps_rack_spread);

        for length in 1..=self.brokers.len().min(MAX_REPLICAS) {
            let before = check(&self.brokers[..length]);
            let after = check(&changed[..length]);
            let problem = if before.as_ref().map(|rules| rules.keeps_rack_spread) != kind {
                "the topic has other rules than for no replicas"
            } else if before
                .as_ref()
                .is_some_and(|violations| violations.count > 0 && violations.reason.is_empty())
            {
                "a violation has no reason"
            } else if before.map(|violations| violations.count)
                != after.map(|violations| violations.count)
            {
                "the count of violations changes with the state, load or weight of the brokers"
            } else {
                continue;
            };
            let details = format!("for replicas on {:?}, {problem}", ids(&self.brokers[..length]));
            return Err(Violation::new(PlacerProperty::StableRules, details));
        }
        Ok(())
    }

    pub fn check_obeys_rules(
        &self,
        partitions: impl Iterator<Item = Vec<&'a UsableBroker>>,
    ) -> Checked {
        if let Some((replicas, reason)) = self.find_violating(partitions)
            && let Some(allowed) = self.find_allowed_placement()
        {
            let details = format!(
                "a partition is on {replicas:?}, although {allowed:?} is allowed: {reason}"
            );
            return Err(Violation::new(PlacerProperty::ObeysRules, details));
        }
        Ok(())
    }

    pub fn check_strict_rules(
        &self,
        partitions: impl Iterator<Item = Vec<&'a UsableBroker>>,
    ) -> Checked {
        let Some((replicas, reason)) = self.find_violating(partitions) else {
            return Ok(());
        };
        let details = format!(
            "a partition is on {replicas:?}, against the placer's own rules: {reason} If the brokers \
             permit nothing better, return PlacementError::refused, unless the rule is only a preference"
        );
        Err(Violation::new(PlacerProperty::StrictRules, details))
    }

    /// The replicas of the first partition that violates a rule, and the reason.
    fn find_violating(
        &self,
        mut partitions: impl Iterator<Item = Vec<&'a UsableBroker>>,
    ) -> Option<(Vec<i32>, String)> {
        partitions.find_map(|replicas| {
            let violations = self.placer.check_rules(self.topic, &replicas)?;
            (violations.count > 0).then(|| (ids(replicas), violations.reason))
        })
    }

    pub fn check_fixable_violations(&self) -> Checked {
        if self.brokers.len() > MAX_BROKERS_FOR_MOVES {
            return Ok(());
        }

        let mut rng = Rng::new(self.seed);
        let stuck = (0..IMPROVED_PLACEMENTS).find_map(|_| {
            let mut replicas: Vec<_> = self.brokers.iter().collect();
            rng.shuffle(&mut replicas);
            replicas.truncate(usize::try_from(self.spec.replication_factor).unwrap_or(0));
            self.improve_until_stuck(replicas)
        });
        let Some(replicas) = stuck else {
            return Ok(());
        };
        let Some(allowed) = self.find_allowed_placement() else {
            return Ok(());
        };

        let count = self.violation_count(&replicas);
        let details = format!(
            "a partition on {:?} would stay there for ever, although {allowed:?} is allowed: it has \
             {count} violation(s), and no replacement of one replica and no other leader lowers that \
             count. Count one violation for each misplaced replica, not one for the partition. \
             Correct rules over crossing failure domains, such as zones and power feeds, can also \
             fail here; such a partition then needs a manual reassignment",
            ids(replicas)
        );
        Err(Violation::new(PlacerProperty::FixableViolations, details))
    }

    /// Makes moves that lower the count. Returns the replicas if they still violate a rule then.
    fn improve_until_stuck(
        &self,
        mut replicas: Vec<&'a UsableBroker>,
    ) -> Option<Vec<&'a UsableBroker>> {
        // A count that is not stable could fall for ever.
        for _ in 0..MAX_SEARCH_STEPS {
            let count = self.violation_count(&replicas);
            if count == 0 {
                break;
            }
            let better = self.moves(&replicas).find(|moved| self.violation_count(moved) < count);
            match better {
                Some(better) => replicas = better,
                None => return Some(replicas),
            }
        }
        None
    }

    /// The replicas after each move that the planner can make.
    fn moves(&self, replicas: &[&'a UsableBroker]) -> impl Iterator<Item = Vec<&'a UsableBroker>> {
        let is_free = |broker: &&UsableBroker| replicas.iter().all(|used| used.id != broker.id);
        let replaced = self.brokers.iter().filter(is_free).flat_map(move |broker| {
            (0..replicas.len()).map(move |at| {
                let mut replaced = replicas.to_vec();
                replaced[at] = broker;
                replaced
            })
        });

        [replicas.to_vec()].into_iter().chain(replaced).flat_map(|replaced| {
            (0..replaced.len()).map(move |leader| {
                let mut moved = replaced.clone();
                moved.swap(0, leader);
                moved
            })
        })
    }

    pub fn check_refusal(&self, error: &PlacementError) -> Checked {
        let Some(allowed) = self.find_allowed_placement() else {
            return Ok(());
        };
        let details = format!(
            "the placer refused with \"{error}\", but its check_rules finds nothing wrong with {allowed:?}"
        );
        Err(Violation::new(PlacerProperty::JustifiedRefusal, details))
    }

    /// Whether `broker` is free, and can replace the replica at index `at` without more violations.
    pub fn can_replace(
        &self,
        replicas: &[&UsableBroker],
        at: usize,
        broker: &UsableBroker,
    ) -> bool {
        let is_used = replicas.iter().any(|replica| replica.id == broker.id);
        let would_be_fenced_leader = at == 0 && broker.fenced;
        if is_used || would_be_fenced_leader {
            return false;
        }

        let mut changed = replicas.to_vec();
        changed[at] = broker;
        self.violation_count(&changed) <= self.violation_count(replicas)
    }

    /// Whether the rules allow one placement and forbid another.
    pub fn can_obey_and_violate_rules(&self) -> bool {
        self.find_allowed_placement().is_some() && self.find_placement(|count| count > 0).is_some()
    }

    fn find_allowed_placement(&self) -> Option<Vec<i32>> {
        self.find_placement(|count| count == 0)
    }

    /// Searches for a placement by its number of violations.
    fn find_placement(&self, is_wanted: fn(u32) -> bool) -> Option<Vec<i32>> {
        let mut found = None;
        let mut steps = 0;
        self.for_each_placement(|replicas| {
            steps += 1;
            if is_wanted(self.violation_count(replicas)) {
                found = Some(ids(replicas.iter().copied()));
            }
            if found.is_some() || steps == MAX_SEARCH_STEPS {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        found
    }

    /// Visits each unfenced leader with each set of followers, in one order and in its reverse. For
    /// up to three replicas these are all placements.
    pub fn for_each_placement(
        &self,
        mut visit: impl FnMut(&[&'a UsableBroker]) -> ControlFlow<()>,
    ) {
        let followers =
            usize::try_from(self.spec.replication_factor).unwrap_or(0).saturating_sub(1);
        let _ = self.brokers.iter().filter(|broker| !broker.fenced).try_for_each(|leader| {
            let others: Vec<_> =
                self.brokers.iter().filter(|broker| broker.id != leader.id).collect();
            visit_followers(&mut vec![leader], &others, followers, &mut visit)
        });
    }
}

/// Completes `replicas` in each way with `missing` of the `candidates`.
fn visit_followers<'a>(
    replicas: &mut Vec<&'a UsableBroker>,
    candidates: &[&'a UsableBroker],
    missing: usize,
    visit: &mut impl FnMut(&[&'a UsableBroker]) -> ControlFlow<()>,
) -> ControlFlow<()> {
    if missing == 0 {
        if replicas.len() > 2 {
            let mut reversed = replicas.clone();
            reversed[1..].reverse();
            visit(&reversed)?;
        }
        return visit(replicas);
    }

    for at in 0..(candidates.len() + 1).saturating_sub(missing) {
        replicas.push(candidates[at]);
        visit_followers(replicas, &candidates[at + 1..], missing - 1, visit)?;
        replicas.pop();
    }
    ControlFlow::Continue(())
}

fn ids<'a>(brokers: impl IntoIterator<Item = &'a UsableBroker>) -> Vec<i32> {
    brokers.into_iter().map(|broker| broker.id.0).collect()
}
