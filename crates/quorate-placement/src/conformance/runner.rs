//! Runs a placer on the cases and scenarios of a suite, under a watchdog.
//!
//! One fault often violates several properties, and the earliest names it best. So after a
//! violation, the remaining cases are still checked for the earlier properties.

use std::sync::Arc;

use quorate_types::{Rng, Violation};

use super::balance::Distribution;
use super::call::{Checked, PlacerCall, without_panic};
use super::cases::Case;
use super::config_reads::ObservedPlacer;
use super::scenarios::{Scenario, Workload};
use super::timing::Watchdog;
use super::{PlacerProperty, PlacerSuite};
use crate::placer::{PlacementError, ReplicaPlacer};

/// The replicas of partitions, as indexes into the brokers, or the placer's refusal.
type Placed = Result<Vec<Vec<usize>>, PlacementError>;

pub(super) struct Runner<'a> {
    pub suite: &'a PlacerSuite,
    pub placer: &'a ObservedPlacer<'a>,
    watchdog: &'a Watchdog,
}

impl Runner<'_> {
    pub fn run<T>(
        suite: &PlacerSuite,
        placer: &dyn ReplicaPlacer,
        work: impl FnOnce(&Runner<'_>) -> T,
    ) -> T {
        let placer = &ObservedPlacer::new(suite, placer);
        Watchdog::run(suite.time_limit, |watchdog| work(&Runner { suite, placer, watchdog }))
    }

    /// All code that calls the placer runs here, so that each failure names its case.
    pub fn call<T>(
        &self,
        case: &Arc<Case>,
        work: impl FnOnce(PlacerCall<'_>) -> Checked<T>,
    ) -> Checked<T> {
        let result = self.watchdog.watch(case, || without_panic(|| work(case.call(self.placer)))?);
        result.map_err(|violation| case.add_to(violation))
    }

    pub fn check_case(&self, case: &Arc<Case>, properties: &[PlacerProperty]) -> Checked {
        self.call(case, |call| call.check(self.suite, properties))
    }

    pub fn check_random_cases(&self, properties: &[PlacerProperty], seed: u64) -> Checked {
        let mut open = properties.to_vec();
        open.retain(|property| property.is_of_one_call());

        let mut failure = None;
        for case in self.suite.random_cases(seed) {
            if open.is_empty() {
                break;
            }
            if let Err(violation) = self.check_case(&case, &open) {
                let checked = open.clone();
                open.retain(|property| *property < violation.property);
                failure = Some((case, checked, violation));
            }
        }

        self.require_meaningful_cases(&open, seed).or_else(|unchecked| match &failure {
            // A broken requirement explains more, for example why no case was placed.
            Some((.., violation)) if violation.property < PlacerProperty::Custom => Ok(()),
            _ => Err(unchecked),
        })?;
        match failure {
            Some((case, checked, violation)) => Err(case
                .shrink(self.suite, violation, |simpler| self.check_case(simpler, &checked))
                .1),
            None => Ok(()),
        }
    }

    /// Fails if the random cases cannot show a violation of these properties.
    pub fn require_meaningful_cases(&self, properties: &[PlacerProperty], seed: u64) -> Checked {
        // A refusal is as good a test for panics as a placement.
        let needs_placement = |property: &&PlacerProperty| {
            **property != PlacerProperty::NoPanic || self.suite.cases == 0
        };
        if let Some(property) = properties.iter().find(needs_placement) {
            self.require_placement(*property, seed)?;
        }
        if properties.contains(&PlacerProperty::ObeysRules) {
            self.require_effective_rules(seed)?;
        }
        Ok(())
    }

    /// Fails unless the placer places a partition in at least one of the random cases.
    fn require_placement(&self, property: PlacerProperty, seed: u64) -> Checked {
        let mut refusal = None;
        for case in self.suite.random_cases(seed).filter(|case| case.needs_placement()) {
            match self.call(&case, |call| call.place(call.brokers))? {
                Ok(_) => return Ok(()),
                Err(error) => refusal = Some(error),
            }
        }

        let details = match refusal {
            Some(error) => format!(
                "the placer refused every case, the last one with \"{error}\"; if it needs labels \
                 or configurations, set them with PlacerSuite::label and PlacerSuite::topic"
            ),
            None => "no case has a partition to place; raise PlacerSuite::cases".to_owned(),
        };
        Err(Violation::unchecked(property, details))
    }

    /// Fails if the placer has rules, but no random case lets it choose between obeying and
    /// violating them. A placer that ignores its rules would pass in such cases.
    fn require_effective_rules(&self, seed: u64) -> Checked {
        let is_sufficient = |call: PlacerCall<'_>| {
            let has_rules = call.placer.check_rules(call.topic, &[]).is_some();
            Ok(!has_rules || call.can_obey_and_violate_rules())
        };
        for case in self.suite.random_cases(seed).filter(|case| case.needs_placement()) {
            if self.call(&case, is_sufficient)? {
                return Ok(());
            }
        }

        let details = "in each case, check_rules allows either all placements or none; give the \
                       brokers both allowed and forbidden values with PlacerSuite::label, or choose \
                       a topic that the rules apply to with PlacerSuite::topic";
        Err(Violation::unchecked(PlacerProperty::ObeysRules, details))
    }

    pub fn check_scenarios(&self, properties: &[PlacerProperty], seed: u64) -> Checked {
        let mut rng = Rng::new(seed);
        let mut open = properties.to_vec();
        let mut result = Ok(());
        let mut has_failed_uniformly = false;

        for group in self.suite.scenario_groups(properties, seed) {
            // A fault that needs no labels gets the same name as in a suite without labels.
            if has_failed_uniformly && group[0].has_mixed_labels() {
                break;
            }
            if let Err(violation) = self.check_first_accepted(&group, &open, rng.next_u64()) {
                // The remaining scenarios would take a quadratic placer minutes.
                if violation.property == PlacerProperty::LinearCost {
                    return Err(violation);
                }
                open.retain(|property| *property < violation.property);
                result = Err(violation);
                has_failed_uniformly |= !group[0].has_mixed_labels();
            }
        }

        result?;
        let mut of_scenarios = properties.iter().filter(|property| !property.is_of_one_call());
        of_scenarios.try_for_each(|property| self.require_accepted_scenario(*property))
    }

    /// Fails if a property has scenarios, and the placer refuses them all.
    pub fn require_accepted_scenario(&self, property: PlacerProperty) -> Checked {
        let mut refusal = None;
        for scenario in self.suite.scenario_groups(&[property], self.suite.seed).concat() {
            let (case, _) = scenario.first_case(self.suite, self.suite.seed);
            match self.place(&Arc::new(case))? {
                Ok(_) => return Ok(()),
                Err(error) => refusal = Some(error),
            }
        }

        let Some(error) = refusal else {
            return Ok(());
        };
        let details = format!(
            "the placer refused all clusters for this property, the last one with \"{error}\"; \
             add values with PlacerSuite::label, or skip the property with PlacerSuite::without"
        );
        Err(Violation::unchecked(property, details))
    }

    /// Returns whether the placer has accepted one of the scenarios.
    pub fn check_first_accepted(
        &self,
        group: &[Scenario],
        properties: &[PlacerProperty],
        seed: u64,
    ) -> Checked<bool> {
        for scenario in group {
            if self.check_scenario(*scenario, properties, seed)?.is_none() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the placer's error if there was nothing to check because the placer refused.
    fn check_scenario(
        &self,
        scenario: Scenario,
        properties: &[PlacerProperty],
        seed: u64,
    ) -> Checked<Option<PlacementError>> {
        let workload = scenario.workload;
        let mut shown = workload.properties().to_vec();
        shown.retain(|property| properties.contains(property));
        if !scenario.is_needed_for(self.suite, properties) {
            return Ok(None);
        }

        let (case, calls) = scenario.first_case(self.suite, seed);
        if shown == [PlacerProperty::LinearCost] {
            return self.check_cost(workload, &case);
        }

        let case = Arc::new(case);
        let partitions = match self.place_repeatedly(case.clone(), workload, calls, |case| {
            self.place_and_check(case, properties)
        })? {
            Ok(partitions) => partitions,
            Err(refusal) => return Ok(Some(refusal)),
        };

        if shown.is_empty() {
            return Ok(None);
        }

        let is_even = scenario.is_even(self.suite);
        let checked = self.call(&case, |call| {
            Distribution::new(self.suite, call, &partitions, is_even).check(&shown)
        });
        checked.map(|()| None).map_err(|mut violation| {
            if violation.property == PlacerProperty::TopicBalance && !self.suite.topic.contains('*')
            {
                violation.details += "; all topics have the same name, unless it contains a *";
            }
            violation
        })
    }

    /// Some faults show only late in a large topic, or in a cluster as regular as a scenario's.
    fn place_and_check(&self, case: &Arc<Case>, properties: &[PlacerProperty]) -> Checked<Placed> {
        self.call(case, |call| {
            let result = call.place(call.brokers)?;
            let placed = call.to_indexes(self.suite, result.clone())?;
            if let (Ok(ids), Ok(_)) = (&result, &placed) {
                for property in properties.iter().filter(|property| property.is_of_each_partition())
                {
                    call.check_valid_result(self.suite, *property, ids)?;
                }
            }
            Ok(placed)
        })
    }

    /// Each call gets the loads that the earlier calls have left, and a new or a longer topic.
    pub fn place_repeatedly(
        &self,
        mut case: Arc<Case>,
        workload: Workload,
        calls: usize,
        mut place: impl FnMut(&Arc<Case>) -> Checked<Placed>,
    ) -> Checked<Placed> {
        let mut rng = Rng::new(!case.seed);
        let mut all = Vec::new();
        for _ in 0..calls {
            let mut partitions = match place(&case)? {
                Ok(partitions) => partitions,
                refusal => return Ok(refusal),
            };

            let Case { seed, topic, spec, brokers } = Arc::make_mut(&mut case);
            for replicas in &partitions {
                brokers[replicas[0]].leader_count += 1;
                replicas.iter().for_each(|at| brokers[*at].replica_count += 1);
            }

            *seed = rng.next_u64();
            if workload == Workload::GrowingTopic {
                let ids =
                    |replicas: &Vec<usize>| replicas.iter().map(|at| brokers[*at].id).collect();
                topic.partitions.extend(partitions.iter().map(ids));
                spec.start_partition += spec.partitions;
            } else {
                topic.name = self.suite.topic_name(*seed);
            }
            all.append(&mut partitions);
        }
        Ok(Ok(all))
    }

    /// Places partitions on brokers that are sorted by id, and checks that the result is valid.
    pub fn place(&self, case: &Arc<Case>) -> Checked<Placed> {
        self.call(case, |call| call.to_indexes(self.suite, call.place(call.brokers)?))
    }
}
