//! A placer's rules, as the planner asks for them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use quorate_types::NodeId;
use smallvec::SmallVec;

use crate::placer::{ReplicaPlacer, UsableBroker};
use crate::rules::{RuleCheck, RuleViolations};
use crate::topic::TopicDescriber;

/// The [rules](ReplicaPlacer::check_rules) that a plan obeys.
#[derive(Clone, Copy)]
pub struct PlacementRules<'a> {
    /// The placer that has the rules.
    pub placer: &'a dyn ReplicaPlacer,
    /// The topics, by [`topic_number`](super::AssignedPartition::topic_number). Other topics have
    /// no rules.
    pub topics: &'a [&'a dyn TopicDescriber],
    /// The brokers that are drained, as far as they are known. A replica that violates a rule on a
    /// drained broker may move to a broker where it also violates a rule. A replica on an unknown
    /// broker is assumed to violate nothing.
    pub removed: &'a [UsableBroker],
}

impl fmt::Debug for PlacementRules<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlacementRules").field("removed", &self.removed).finish_non_exhaustive()
    }
}

/// Counts violations. Brokers are numbered by their position in the sorted ids; lists may have
/// other numbers for removed brokers, which are skipped.
pub(super) struct RuleCounter<'a> {
    rules: Option<PlacementRules<'a>>,
    brokers: Vec<&'a UsableBroker>,
    /// For each topic with rules, those rules, and whether the planner's rule about racks holds
    /// too.
    topics: Vec<Option<(RuleCheck<'a>, bool)>>,
    has_any_rules: bool,
    /// The counts for one replica, by topic and broker. All shards of a topic ask the same
    /// questions.
    single_counts: RefCell<BTreeMap<(usize, usize), u32>>,
}

impl<'a> RuleCounter<'a> {
    pub(super) fn new(rules: Option<PlacementRules<'a>>, brokers: Vec<&'a UsableBroker>) -> Self {
        let checks = rules
            .iter()
            .flat_map(|rules| rules.topics.iter().map(|topic| rules.placer.read_rules(*topic)));
        let topics: Vec<_> =
            checks.map(|check| check(&[]).map(|found| (check, found.keeps_rack_spread))).collect();
        let has_any_rules = topics.iter().any(Option::is_some);
        RuleCounter { rules, brokers, topics, has_any_rules, single_counts: RefCell::default() }
    }

    pub(super) fn has_any_rules(&self) -> bool {
        self.has_any_rules
    }

    pub(super) fn has_rules(&self, topic: usize) -> bool {
        matches!(self.topics.get(topic), Some(Some(_)))
    }

    /// Whether the planner's own rule about racks holds for a topic.
    pub(super) fn keeps_rack_spread(&self, topic: usize) -> bool {
        !matches!(self.topics.get(topic), Some(Some((_, false))))
    }

    pub(super) fn check(&self, topic: usize, replicas: &[usize]) -> RuleViolations {
        self.check_brokers(topic, replicas.iter().filter_map(|at| self.brokers.get(*at).copied()))
    }

    /// The violations before a drain.
    pub(super) fn count_with_removed(&self, topic: usize, replicas: &[NodeId]) -> u32 {
        let removed = self.rules.map_or(&[][..], |rules| rules.removed);
        let find = |id: &NodeId| match self.brokers.binary_search_by_key(id, |broker| broker.id) {
            Ok(at) => Some(self.brokers[at]),
            Err(_) => removed.iter().find(|broker| broker.id == *id),
        };
        self.check_brokers(topic, replicas.iter().filter_map(find)).count
    }

    fn check_brokers(
        &self,
        topic: usize,
        brokers: impl Iterator<Item = &'a UsableBroker>,
    ) -> RuleViolations {
        let Some(Some((check, _))) = self.topics.get(topic) else {
            return RuleViolations::default();
        };
        let brokers: SmallVec<&UsableBroker, 4> = brokers.collect();
        if brokers.is_empty() {
            return RuleViolations::default();
        }
        check(&brokers).unwrap_or_default()
    }

    pub(super) fn count(&self, topic: usize, replicas: &[usize]) -> u32 {
        let count = || self.check(topic, replicas).count;
        match replicas {
            _ if !self.has_rules(topic) => 0,
            [only] => *self.single_counts.borrow_mut().entry((topic, *only)).or_insert_with(count),
            _ => count(),
        }
    }

    /// Whether a move of the replica in `slot` adds no violation, and leaves as many failure
    /// domains at every level.
    pub(super) fn allows_move(
        &self,
        topic: usize,
        replicas: &[usize],
        slot: usize,
        to: usize,
    ) -> bool {
        if !self.has_rules(topic) || replicas.len() == 1 {
            return self.count(topic, &[to]) <= self.count(topic, replicas);
        }

        let mut moved = SmallVec::<usize, 4>::from(replicas);
        moved[slot] = to;
        let after = self.check(topic, &moved);
        if after.count == 0 && after.domain_counts.iter().all(|count| *count >= replicas.len()) {
            return true;
        }

        let before = self.check(topic, replicas);
        let mut domains = before.domain_counts.iter().zip(&after.domain_counts);
        domains.all(|(before, after)| after >= before)
            && (after.count <= before.count
                || self.choose_leader(topic, &mut moved) <= before.count)
    }

    /// Puts those followers first that the rules would accept as the leader, because a failover
    /// elects the first replica that is in sync.
    pub(super) fn sort_followers(&self, topic: usize, replicas: &mut [NodeId]) {
        if !self.has_rules(topic) || replicas.len() < 3 {
            return;
        }

        let mut sorted = replicas.to_vec();
        sorted[1..].sort_by_cached_key(|follower| {
            let mut as_leader = replicas.to_vec();
            as_leader.sort_by_key(|id| id != follower);
            self.count_with_removed(topic, &as_leader)
        });

        // A placer can have rules for the later positions too.
        if self.count_with_removed(topic, &sorted) <= self.count_with_removed(topic, replicas) {
            replicas.copy_from_slice(&sorted);
        }
    }

    /// Changes the preferred leader if another one has fewer violations, and returns the
    /// violations.
    pub(super) fn choose_leader(&self, topic: usize, replicas: &mut [usize]) -> u32 {
        let mut best = (self.count(topic, replicas), 0);
        for slot in 1..replicas.len() {
            if best.0 == 0 {
                break;
            }
            replicas.swap(0, slot);
            best = best.min((self.count(topic, replicas), slot));
            replicas.swap(0, slot);
        }

        if best.1 != 0 {
            replicas.swap(0, best.1);
        }
        best.0
    }
}
