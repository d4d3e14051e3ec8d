//! One call of a placer, and the properties that its result shows.

use quorate_types::{NodeId, Rng, Violation, catch_panic};

use super::property::check_partition;
use super::{PlacerProperty, PlacerSuite};
use crate::placer::{PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};
use crate::topic::TopicDescription;

/// How many brokers the message of a violation lists.
const MAX_LISTED_BROKERS: usize = 15;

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

    /// Calls the placer, checks one property, and returns the placer's result.
    pub fn check(&self, suite: &PlacerSuite, property: PlacerProperty) -> Checked<PlacementResult> {
        let checked = self.place(self.brokers).and_then(|result| {
            without_panic(|| self.check_result(suite, property, &result))??;
            Ok(result)
        });
        checked.map_err(|violation| self.with_case(violation))
    }

    fn check_result(
        &self,
        suite: &PlacerSuite,
        property: PlacerProperty,
        result: &PlacementResult,
    ) -> Checked {
        let is_possible = self.spec.validate(self.brokers).is_ok();
        match (property, result) {
            (PlacerProperty::Errors, _) => self.check_error(result.as_ref().err()),
            (PlacerProperty::Deterministic, _) => self.check_deterministic(result),
            (PlacerProperty::StableRules, _) => self.check_stable_rules(),
            (PlacerProperty::JustifiedRefusal, Err(error)) if is_possible => {
                self.check_refusal(error)
            }
            (_, Ok(placed)) if is_possible => {
                match self.spec.check_placement(self.brokers, placed).map_err(Violation::from) {
                    Ok(()) => self.check_valid_result(suite, property, placed),
                    Err(violation) if violation.property == property => Err(violation),
                    // Another property is violated.
                    Err(_) => Ok(()),
                }
            }
            _ => Ok(()),
        }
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
                let expected = expected.map_or("no error".into(), |it| format!("\"{it}\""));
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

    fn check_valid_result(
        &self,
        suite: &PlacerSuite,
        property: PlacerProperty,
        placed: &[Vec<NodeId>],
    ) -> Checked {
        let find = |id: &NodeId| self.brokers.iter().find(|broker| broker.id == *id);
        let mut partitions =
            placed.iter().map(|ids| ids.iter().filter_map(find).collect::<Vec<_>>());
        match property {
            PlacerProperty::ObeysRules => self.check_obeys_rules(partitions),
            PlacerProperty::RackSpread | PlacerProperty::UnfencedFirst => {
                partitions.try_for_each(|replicas| self.check_choice(property, &replicas))
            }
            PlacerProperty::Custom => {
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
        let Some(rules) = self.placer.check_rules(self.topic, replicas) else {
            return check_partition(property, self.brokers, &ids);
        };

        if property == PlacerProperty::RackSpread {
            if !rules.keeps_rack_spread {
                return Ok(());
            }
            return check_partition(property, &self.substitutes(replicas), &ids);
        }

        // A placer may prefer a fenced broker to an unfenced one in a failure domain that has a
        // replica already.
        replicas.iter().filter(|broker| broker.fenced).try_for_each(|fenced| {
            let mut alike = self.substitutes(replicas);
            alike.retain(|broker| broker.labels == fenced.labels);
            check_partition(property, &alike, &ids)
        })
    }

    /// Adds the arguments of this call to a violation.
    pub fn with_case(&self, violation: Violation<PlacerProperty>) -> Violation<PlacerProperty> {
        let case = describe_arguments(self.seed, self.topic, self.spec, self.brokers);
        Violation { case, ..violation }
    }
}

/// The arguments of a call, with one line for each broker.
pub(super) fn describe_arguments(
    seed: u64,
    topic: &TopicDescription,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> String {
    let mut case = format!("seed {seed}, topic {}, {spec:?}, on\n", topic.name);

    for broker in brokers.iter().take(MAX_LISTED_BROKERS) {
        let rack = broker.rack.as_deref().unwrap_or("(none)");
        case += &format!("  broker {} in rack {rack}", broker.id);
        for (name, value) in broker.labels.iter() {
            case += &format!(", {name}={value}");
        }
        if broker.weight != UsableBroker::DEFAULT_WEIGHT {
            case += &format!(", weight {}", broker.weight);
        }
        if broker.fenced {
            case += ", fenced";
        }
        if broker.replica_count > 0 {
            let replicas = broker.replica_count;
            let leaders = broker.leader_count;
            case += &format!(", with {replicas} replicas and {leaders} leaders");
        }
        case += "\n";
    }
    if brokers.len() > MAX_LISTED_BROKERS {
        case += &format!("  and {} more\n", brokers.len() - MAX_LISTED_BROKERS);
    }

    case
}
