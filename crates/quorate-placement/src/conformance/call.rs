//! One call of a placer, and the properties that its result shows.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use quorate_types::{NodeId, Rng, Violation, catch_panic};

use super::property::check_partition;
use super::{PlacerProperty, PlacerSuite};
use crate::placer::{PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};
use crate::topic::TopicDescription;

/// A valid result of a placer with its arguments, for a
/// [property of your own](PlacerSuite::property).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Placement<'a> {
    /// The topic, with the partitions that it had before.
    pub topic: &'a TopicDescription,
    /// The request.
    pub spec: PlacementSpec,
    /// All brokers that the placer could choose from.
    pub brokers: &'a [UsableBroker],
    /// The replicas of each new partition, beginning with the preferred leader.
    pub partitions: Vec<Vec<&'a UsableBroker>>,
}

/// A call of a placer.
#[derive(Clone, Copy)]
pub(super) struct PlacerCall<'a> {
    pub placer: &'a dyn ReplicaPlacer,
    pub seed: u64,
    pub topic: &'a TopicDescription,
    pub spec: PlacementSpec,
    pub brokers: &'a [UsableBroker],
}

type PlacementResult = Result<Vec<Vec<NodeId>>, PlacementError>;

pub(super) type Checked<T = ()> = Result<T, Violation<PlacerProperty>>;

/// Runs code that calls the placer.
pub(super) fn without_panic<T>(run: impl FnOnce() -> T) -> Checked<T> {
    catch_panic(run)
        .map_err(|panic| Violation::new(PlacerProperty::NoPanic, format!("the placer {panic}")))
}

impl PlacerCall<'_> {
    pub fn place(&self, brokers: &[UsableBroker]) -> Checked<PlacementResult> {
        without_panic(|| {
            self.placer.place(&mut Rng::new(self.seed), self.topic, self.spec, brokers)
        })
    }

    /// Calls the placer, and checks properties in their order.
    pub fn check(&self, suite: &PlacerSuite, properties: &[PlacerProperty]) -> Checked {
        let result = self.place(self.brokers)?;
        let is_possible = self.spec.validate(self.brokers).is_ok();
        let validated =
            result.as_ref().ok().filter(|_| is_possible).map(|placed| {
                self.spec.check_placement(self.brokers, placed).map_err(Violation::from)
            });

        properties.iter().try_for_each(|&property| match (property, &result, &validated) {
            (PlacerProperty::Errors, ..) => self.check_error(result.as_ref().err()),
            (PlacerProperty::Deterministic, ..) => self.check_deterministic(&result),
            (PlacerProperty::StableRules, ..) => self.check_stable_rules(),
            (PlacerProperty::JustifiedRefusal, Err(error), _) if is_possible => {
                self.check_refusal(error)
            }
            (PlacerProperty::FixableViolations, ..) if is_possible => {
                self.check_fixable_violations()
            }
            (_, Ok(placed), Some(Ok(()))) => self.check_valid_result(suite, property, placed),
            (.., Some(Err(violation))) if violation.property == property => Err(violation.clone()),
            _ => Ok(()),
        })
    }

    /// Validates a result, and replaces its ids by indexes into the brokers (sorted by id).
    /// An invalid result counts as a refusal if the suite lacks the violated property.
    pub fn to_indexes(
        self,
        suite: &PlacerSuite,
        result: PlacementResult,
    ) -> Checked<Result<Vec<Vec<usize>>, PlacementError>> {
        let validated = self.check_error(result.as_ref().err()).and_then(|()| match &result {
            Ok(placed) => Ok(self.spec.check_placement(self.brokers, placed)?),
            Err(_) => Ok(()),
        });
        match validated {
            Err(violation) if suite.has_property(violation.property) => return Err(violation),
            Err(violation) => return Ok(Err(PlacementError::refused(violation.details))),
            Ok(()) => {}
        }

        let index = |id: &NodeId| self.brokers.partition_point(|broker| broker.id < *id);
        Ok(result.map(|placed| placed.iter().map(|ids| ids.iter().map(index).collect()).collect()))
    }

    fn check_error(&self, error: Option<&PlacementError>) -> Checked {
        let violation = |details: &str| Err(Violation::new(PlacerProperty::Errors, details));
        let expected = self.spec.validate(self.brokers).err();
        match error {
            Some(PlacementError::Refused { reason }) if reason.trim().is_empty() => {
                violation("the placer refused without a reason")
            }
            Some(PlacementError::Refused { .. }) => Ok(()),
            _ if error == expected.as_ref() => Ok(()),
            Some(error) => {
                let expected = expected.map_or("no error".into(), |error| format!("\"{error}\""));
                violation(&format!(
                    "the placer returned the error \"{error}\"; expected was {expected}, or a refusal with a \
                     reason (PlacementError::among)"
                ))
            }
            None => violation("the placer returned no error, although no placement is possible"),
        }
    }

    fn check_deterministic(&self, result: &PlacementResult) -> Checked {
        let mut reversed = self.brokers.to_vec();
        reversed.reverse();
        for (brokers, what) in [
            (self.brokers, "for the same arguments"),
            (&reversed, "if the order of the brokers is reversed"),
        ] {
            if self.place(brokers)? != *result {
                let details = format!("the result differs {what}");
                return Err(Violation::new(PlacerProperty::Deterministic, details));
            }
        }
        Ok(())
    }

    pub fn check_valid_result(
        &self,
        suite: &PlacerSuite,
        property: PlacerProperty,
        placed: &[Vec<NodeId>],
    ) -> Checked {
        let by_id = LazyCell::new(|| {
            BTreeMap::from_iter(self.brokers.iter().map(|broker| (broker.id, broker)))
        });
        let to_brokers = |ids: &Vec<NodeId>| ids.iter().map(|id| by_id[id]).collect::<Vec<_>>();
        let mut partitions = placed.iter().map(to_brokers);

        match property {
            PlacerProperty::ObeysRules => self.check_obeys_rules(partitions),
            PlacerProperty::StrictRules => self.check_strict_rules(partitions),
            PlacerProperty::RackSpread | PlacerProperty::UnfencedFirst => {
                // The full check looks at all brokers. Most partitions are plainly right or repeat
                // an earlier one, and need none.
                let mut checked = BTreeSet::new();
                partitions.try_for_each(|replicas| {
                    let ids = || replicas.iter().map(|broker| broker.id).collect::<Vec<_>>();
                    if may_violate(property, &replicas) && checked.insert(ids()) {
                        self.check_choice(property, &replicas)?;
                    }
                    Ok(())
                })
            }
            PlacerProperty::Custom if !suite.custom_properties.is_empty() => {
                let PlacerCall { topic, spec, brokers, .. } = *self;
                let placement =
                    Placement { topic, spec, brokers, partitions: partitions.collect() };
                suite.custom_properties.iter().try_for_each(|custom| {
                    let problem = catch_panic(|| (custom.check)(&placement))
                        .unwrap_or_else(|panic| Some(format!("the check {panic}")));
                    match problem {
                        Some(why) => {
                            Err(Violation::new(property, format!("{}: {why}", custom.name)))
                        }
                        None => Ok(()),
                    }
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks [`PlacerProperty::RackSpread`] or [`PlacerProperty::UnfencedFirst`] among the brokers
    /// that the rules allow.
    fn check_choice(&self, property: PlacerProperty, replicas: &[&UsableBroker]) -> Checked {
        let ids: Vec<NodeId> = replicas.iter().map(|broker| broker.id).collect();
        let Err(violation) = check_partition(property, self.brokers, &ids) else {
            return Ok(());
        };
        let Some(rules) = self.placer.check_rules(self.topic, replicas) else {
            return Err(violation);
        };

        if property == PlacerProperty::RackSpread && !rules.keeps_rack_spread {
            return Ok(());
        }

        // The rules may give each replica a role. For example, a free witness in an empty rack
        // cannot replace one of two data replicas that share a rack. So the placer is wrong only if
        // a better broker can replace the very replica that is badly placed.
        let count_in_rack_of = |broker: &UsableBroker| {
            replicas.iter().filter(|replica| replica.rack == broker.rack).count()
        };
        for (at, replica) in replicas.iter().enumerate() {
            let is_better = |broker: &UsableBroker| {
                if property == PlacerProperty::RackSpread {
                    return count_in_rack_of(broker) + 1 < count_in_rack_of(replica);
                }

                // A placer may prefer a fenced broker to an unfenced one in a failure domain that
                // has a replica already, and its labels may name that domain.
                let is_alike = broker.rack == replica.rack && broker.labels == replica.labels;
                is_alike && replica.fenced && !broker.fenced
            };
            let mut better = self.brokers.iter().filter(|broker| is_better(broker));
            let Some(free) = better.find(|broker| self.can_replace(replicas, at, broker)) else {
                continue;
            };

            // The violation is described with the two racks that it concerns.
            let concerned = replicas
                .iter()
                .copied()
                .filter(|other| other.rack == replica.rack || other.rack == free.rack);
            let concerned: Vec<UsableBroker> = concerned.chain([free]).cloned().collect();
            return check_partition(property, &concerned, &ids);
        }
        Ok(())
    }
}

/// Whether a partition has a fenced replica or two replicas in one rack, as `property` asks.
fn may_violate(property: PlacerProperty, replicas: &[&UsableBroker]) -> bool {
    replicas.iter().enumerate().any(|(at, broker)| match property {
        PlacerProperty::UnfencedFirst => broker.fenced,
        _ => replicas[..at].iter().any(|earlier| earlier.rack == broker.rack),
    })
}
