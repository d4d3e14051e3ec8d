//! Notices the configurations that a placer reads, but that no case supplies.
//!
//! A rule that depends on such a key never applies. If the placer has a second rule, that rule
//! satisfies the check for rules that make no difference, and the first would pass without a test.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use quorate_types::{NodeId, Rng, Violation};

use super::call::Checked;
use super::runner::Runner;
use super::{PlacerProperty, PlacerSuite};
use crate::placer::{PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};
use crate::rules::RuleViolations;
use crate::topic::TopicDescriber;

/// A placer, and the keys for which its topics have had no value.
pub(super) struct ObservedPlacer<'a> {
    suite: &'a PlacerSuite,
    placer: &'a dyn ReplicaPlacer,
    missing_keys: Mutex<BTreeSet<String>>,
}

struct ObservedTopic<'a> {
    observer: &'a ObservedPlacer<'a>,
    topic: &'a dyn TopicDescriber,
}

impl<'a> ObservedPlacer<'a> {
    pub fn new(suite: &'a PlacerSuite, placer: &'a dyn ReplicaPlacer) -> ObservedPlacer<'a> {
        ObservedPlacer { suite, placer, missing_keys: Mutex::default() }
    }
}

impl ReplicaPlacer for ObservedPlacer<'_> {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        self.placer.place(rng, &ObservedTopic { observer: self, topic }, spec, brokers)
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        self.placer.check_rules(&ObservedTopic { observer: self, topic }, replicas)
    }
}

impl TopicDescriber for ObservedTopic<'_> {
    fn name(&self) -> &str {
        self.topic.name()
    }

    fn config(&self, name: &str) -> Option<String> {
        let ObservedPlacer { suite, missing_keys, .. } = self.observer;
        let value = self.topic.config(name);
        if value.is_none() && !suite.waived_configs.contains(name) {
            missing_keys.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
        }
        value
    }

    fn replicas(&self, partition: i32) -> Option<Vec<NodeId>> {
        self.topic.replicas(partition)
    }
}

impl Runner<'_> {
    /// Fails if the placer has read a key that no case supplies. A violation in the `result` of the
    /// checks of these `properties` takes precedence, unless it only says that something is
    /// unchecked. `own_topic` is the topic of a case that the user can have changed.
    pub fn require_supplied_configs(
        &self,
        properties: &[PlacerProperty],
        own_topic: Option<&dyn TopicDescriber>,
        result: Checked,
    ) -> Checked {
        // With one test for each property, only one of the tests needs to fail.
        let mut candidates =
            [PlacerProperty::ObeysRules].into_iter().chain(PlacerProperty::ALL.iter().copied());
        let Some(property) = candidates.find(|property| self.suite.has_property(*property)) else {
            return result;
        };

        let mut keys = self.placer.missing_keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.retain(|key| own_topic.is_none_or(|topic| topic.config(key).is_none()));
        let is_violated = result.as_ref().is_err_and(|violation| !violation.is_unchecked);
        if keys.is_empty() || is_violated || !properties.contains(&property) {
            return result;
        }

        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let details = format!(
            "the placer reads configurations that no case supplies, so the rules that depend on \
             them are not tested: {}; set each with PlacerSuite::topic, or waive it with \
             PlacerSuite::without_config",
            keys.join(", ")
        );
        Err(Violation::unchecked(property, details))
    }
}
