//! A conformance suite for placers.
//!
//! [`check`] tests a placer with many small random clusters and with a few large topics, and names the first violated
//! [`PlacerProperty`]. [`placer_tests!`](crate::placer_tests) expands to one test for each property. A placer with other
//! goals than an even distribution describes them with a [`PlacerSuite`]. [`check_cluster`] checks replicas that exist, for
//! example after [`rebalance`](crate::rebalance::rebalance).
//!
//! ```
//! use quorate_placement::conformance::{self, PlacerProperty, PlacerSuite};
//! use quorate_placement::StripedPlacer;
//!
//! conformance::check(&StripedPlacer).unwrap();
//!
//! // Broker 0 should have twice as many replicas as others.
//! let suite = PlacerSuite::new().replica_weight(|broker| if broker.id.0 == 0 { 2 } else { 1 });
//! let violation = suite.check(&StripedPlacer).unwrap_err();
//! assert_eq!(violation.property, PlacerProperty::ReplicaBalance);
//!
//! // A placer that keeps the replicas of partitions in fixed groups of brokers would need this.
//! PlacerSuite::new().without(PlacerProperty::FollowerSpread).check(&StripedPlacer).unwrap();
//! ```

mod balance;
mod property;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use quorate_types::Violation;
use quorate_types::{DirectoryId, NodeId, Rng, catch_panic};

use self::balance::BalanceCluster;
use self::property::check_partition;
pub use self::property::{PlacerProperty, check_cluster};
use crate::placer::{PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};
use crate::topic::TopicDescription;

/// How many brokers the message of a violation lists.
const MAX_LISTED_BROKERS: usize = 15;

/// A broker that existing partitions have replicas on, but that is not available for new ones.
const MISSING_BROKER: NodeId = NodeId(i32::MAX);

/// Checks all properties.
///
/// # Errors
/// The first violation.
pub fn check(placer: &dyn ReplicaPlacer) -> Result<(), Violation<PlacerProperty>> {
    PlacerSuite::new().check(placer)
}

/// The properties to check, the topic, and the expected shares of brokers.
#[derive(Debug, Clone, Copy)]
pub struct PlacerSuite {
    topic: &'static str,
    configs: &'static [(&'static str, &'static str)],
    seed: u64,
    cases: usize,
    /// A bit for each property that is not checked.
    skipped_properties: u32,
    replica_weight: fn(&UsableBroker) -> u32,
    leader_weight: fn(&UsableBroker) -> u32,
}

impl Default for PlacerSuite {
    fn default() -> PlacerSuite {
        PlacerSuite::new()
    }
}

impl PlacerSuite {
    /// All properties, with equal shares.
    pub const fn new() -> PlacerSuite {
        PlacerSuite {
            topic: "topic-*",
            configs: &[],
            seed: 1,
            cases: 300,
            skipped_properties: 0,
            replica_weight: |_| 1,
            leader_weight: |_| 1,
        }
    }

    /// Only the properties that a controller requires.
    #[must_use]
    pub const fn required_only(mut self) -> PlacerSuite {
        self.skipped_properties |= u32::MAX << (PlacerProperty::Deterministic as u32 + 1);
        self
    }

    /// Switches a property off, for a placer that violates it on purpose.
    #[must_use]
    pub const fn without(mut self, property: PlacerProperty) -> PlacerSuite {
        self.skipped_properties |= 1 << property as u32;
        self
    }

    /// The name and the effective configurations of the topics, for placers that depend on them.
    ///
    /// A `*` in the name stands for a number that differs for each topic, as in the default `topic-*`. A placer that
    /// hashes the name needs one.
    #[must_use]
    pub const fn topic(
        mut self,
        name: &'static str,
        configs: &'static [(&'static str, &'static str)],
    ) -> PlacerSuite {
        self.topic = name;
        self.configs = configs;
        self
    }

    /// The seed of the random clusters.
    #[must_use]
    pub const fn seed(mut self, seed: u64) -> PlacerSuite {
        self.seed = seed;
        self
    }

    /// The number of random clusters.
    #[must_use]
    pub const fn cases(mut self, cases: usize) -> PlacerSuite {
        self.cases = cases;
        self
    }

    /// The expected number of replicas of a broker, relative to others in its rack. All racks have the same
    /// share. The clusters have up to 12 brokers with ids from 0 in racks `rack-0` to `rack-3`.
    #[must_use]
    pub const fn replica_weight(mut self, weight: fn(&UsableBroker) -> u32) -> PlacerSuite {
        self.replica_weight = weight;
        self
    }

    /// How often a broker leads a partition that it has a replica of, relative to other brokers.
    #[must_use]
    pub const fn leader_weight(mut self, weight: fn(&UsableBroker) -> u32) -> PlacerSuite {
        self.leader_weight = weight;
        self
    }

    /// Checks all properties of the suite.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self, placer: &dyn ReplicaPlacer) -> Result<(), Violation<PlacerProperty>> {
        PlacerProperty::ALL
            .into_iter()
            .try_for_each(|property| self.check_property(property, placer))
    }

    /// Checks one property, if it belongs to the suite.
    ///
    /// # Errors
    /// The first violation. A panic is a violation of [`PlacerProperty::NoPanic`].
    pub fn check_property(
        &self,
        property: PlacerProperty,
        placer: &dyn ReplicaPlacer,
    ) -> Result<(), Violation<PlacerProperty>> {
        let clusters = BalanceCluster::for_property(property);
        if !self.has_property(property) {
            return Ok(());
        }
        if !clusters.is_empty() {
            let mut clusters = clusters.iter();
            return clusters
                .try_for_each(|it| self.check_balance(property, placer, self.seed, *it));
        }

        let mut rng = Rng::new(self.seed);
        for case in 0..self.cases {
            // The first violation is often in a small cluster.
            let size = 1 + 9 * case as u64 / self.cases as u64;
            let (spec, mut brokers) = random_case(&mut rng, size);
            let topic = TopicDescription {
                partitions: existing_partitions(spec, &mut brokers),
                ..self.new_topic(case as u64)
            };
            self.check_case(property, placer, rng.next_u64(), &topic, spec, &brokers)?;
        }
        Ok(())
    }

    /// Checks one property with one case, if it belongs to the suite. This is for cases from a generator such as
    /// `proptest`.
    ///
    /// The properties from [`PlacerProperty::AllRacksUsed`] on need many partitions and racks of the same size. They ignore
    /// `topic`, `spec` and `brokers`: the seed selects one of the clusters of [`PlacerSuite::check`] for them.
    ///
    /// # Errors
    /// The violation.
    pub fn check_case(
        &self,
        property: PlacerProperty,
        placer: &dyn ReplicaPlacer,
        seed: u64,
        topic: &TopicDescription,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<(), Violation<PlacerProperty>> {
        if !self.has_property(property) {
            return Ok(());
        }
        let clusters = BalanceCluster::for_property(property);
        if let Some(cluster) = clusters.get(Rng::new(seed).index(clusters.len())) {
            return self.check_balance(property, placer, seed, *cluster);
        }

        let call = PlacerCall { placer, seed, topic, spec, brokers };
        let checked =
            call.place(brokers).and_then(|result| call.check_placement(property, &result));
        checked.map_err(|failure| call.with_case(failure))
    }

    fn has_property(&self, property: PlacerProperty) -> bool {
        self.skipped_properties & (1 << property as u32) == 0
    }

    fn topic_name(&self, number: u64) -> String {
        self.topic.replace('*', &number.to_string())
    }

    fn new_topic(&self, number: u64) -> TopicDescription {
        let configs = self.configs.iter();
        TopicDescription {
            configs: configs
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            ..TopicDescription::new(&self.topic_name(number))
        }
    }
}

/// Checks one property with one case: [`PlacerSuite::check_case`] with equal shares.
///
/// # Errors
/// The violation.
pub fn check_case(
    property: PlacerProperty,
    placer: &dyn ReplicaPlacer,
    seed: u64,
    topic: &TopicDescription,
    spec: PlacementSpec,
    brokers: &[UsableBroker],
) -> Result<(), Violation<PlacerProperty>> {
    PlacerSuite::new().check_case(property, placer, seed, topic, spec, brokers)
}

/// Clusters with up to `size` brokers in up to four racks, and partitions to place, which may be impossible.
fn random_case(rng: &mut Rng, size: u64) -> (PlacementSpec, Vec<UsableBroker>) {
    let racks = rng.below(5);
    let fenced_one_in = rng.below(5);
    let brokers = (0..rng.below(size + 1)).map(|_| {
        let rack = rng.below(racks + 1);
        UsableBroker {
            id: NodeId(rng.below(1000) as i32),
            rack: (rack > 0).then(|| format!("rack-{rack}").into()),
            fenced: rng.one_in(fenced_one_in),
            directories: (0..rng.below(3)).map(|_| DirectoryId(rng.uuid())).collect(),
            replica_count: rng.index(20),
            ..UsableBroker::new(0, None)
        }
    });
    let by_id: BTreeMap<NodeId, UsableBroker> = brokers.map(|broker| (broker.id, broker)).collect();

    let spec = PlacementSpec {
        start_partition: rng.below(3) as i32,
        partitions: rng.below(4 * size) as i32,
        replication_factor: rng.below(6) as i16,
    };
    let mut brokers: Vec<UsableBroker> = by_id.into_values().collect();
    rng.shuffle(&mut brokers);
    (spec, brokers)
}

/// The replicas of the partitions before the new ones: on the brokers in turn, and on a missing one. They are added to
/// the load of the brokers.
pub(crate) fn existing_partitions(
    spec: PlacementSpec,
    brokers: &mut [UsableBroker],
) -> Vec<Vec<NodeId>> {
    let ids: Vec<NodeId> = brokers.iter().map(|broker| broker.id).chain([MISSING_BROKER]).collect();
    let factor = usize::try_from(spec.replication_factor).unwrap_or(0).clamp(1, ids.len());
    let replicas = |partition| {
        let in_turn = ids.iter().cycle().skip(partition);
        in_turn.take(factor).copied().collect()
    };
    let count = usize::try_from(spec.start_partition).unwrap_or(0);
    let partitions: Vec<Vec<NodeId>> = (0..count).map(replicas).collect();
    add_partition_load(brokers, &partitions);
    partitions
}

/// Adds the replicas and leaders of partitions to those of the brokers.
fn add_partition_load(brokers: &mut [UsableBroker], partitions: &[Vec<NodeId>]) {
    for replicas in partitions {
        for (index, id) in replicas.iter().enumerate() {
            if let Some(broker) = brokers.iter_mut().find(|broker| broker.id == *id) {
                broker.replica_count += 1;
                broker.leader_count += usize::from(index == 0 && !broker.fenced);
            }
        }
    }
}

/// A call of a placer.
#[derive(Clone, Copy)]
struct PlacerCall<'a> {
    placer: &'a dyn ReplicaPlacer,
    seed: u64,
    topic: &'a TopicDescription,
    spec: PlacementSpec,
    brokers: &'a [UsableBroker],
}

type PlacementResult = Result<Vec<Vec<NodeId>>, PlacementError>;

impl PlacerCall<'_> {
    fn place(
        &self,
        brokers: &[UsableBroker],
    ) -> Result<PlacementResult, Violation<PlacerProperty>> {
        let placed = catch_panic(|| {
            self.placer.place(&mut Rng::new(self.seed), self.topic, self.spec, brokers)
        });
        placed
            .map_err(|panic| Violation::new(PlacerProperty::NoPanic, format!("the placer {panic}")))
    }

    fn check_placement(
        &self,
        property: PlacerProperty,
        result: &PlacementResult,
    ) -> Result<(), Violation<PlacerProperty>> {
        let fault = |details: String| Err(Violation::new(property, details));
        let expected = self.spec.validate(self.brokers).err();

        match (property, result) {
            (PlacerProperty::Errors, result) if result.as_ref().err() != expected.as_ref() => {
                let text = |error: Option<&PlacementError>| match error {
                    Some(error) => format!("the error \"{error}\""),
                    None => "no error".to_string(),
                };
                let (got, expected) = (text(result.as_ref().err()), text(expected.as_ref()));
                fault(format!("the placer returned {got}; expected was {expected}"))
            }

            (PlacerProperty::Deterministic, result) => {
                let mut reversed = self.brokers.to_vec();
                reversed.reverse();
                for (brokers, what) in [
                    (self.brokers, "for the same arguments"),
                    (&reversed, "if the order of the brokers is reversed"),
                ] {
                    if self.place(brokers)? != *result {
                        return fault(format!("the result differs {what}"));
                    }
                }
                Ok(())
            }

            (_, Ok(placed)) if expected.is_none() => {
                match self.spec.check_placement(self.brokers, placed).map_err(Violation::from) {
                    Err(fault) if fault.property == property => Err(fault),
                    Ok(())
                        if matches!(
                            property,
                            PlacerProperty::RackSpread | PlacerProperty::UnfencedFirst
                        ) =>
                    {
                        placed.iter().try_for_each(|replicas| {
                            check_partition(property, self.brokers, replicas)
                        })
                    }
                    // Another property is violated.
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Adds the arguments of this call to a violation.
    fn with_case(&self, violation: Violation<PlacerProperty>) -> Violation<PlacerProperty> {
        let mut case = format!(
            "seed {}, topic {}, {:?}, on
",
            self.seed, self.topic.name, self.spec
        );

        for broker in self.brokers.iter().take(MAX_LISTED_BROKERS) {
            let rack = broker.rack.as_deref().unwrap_or("(none)");
            case += &format!("  broker {} in rack {rack}", broker.id);
            if broker.fenced {
                case += ", fenced";
            }
            if broker.replica_count > 0 {
                let (replicas, leaders) = (broker.replica_count, broker.leader_count);
                case += &format!(", with {replicas} replicas and {leaders} leaders");
            }
            case += "
";
        }
        if self.brokers.len() > MAX_LISTED_BROKERS {
            case += &format!(
                "  and {} more
",
                self.brokers.len() - MAX_LISTED_BROKERS
            );
        }

        Violation { case, ..violation }
    }
}

/// Expands to one test for each [`PlacerProperty`](crate::conformance::PlacerProperty) of a placer.
///
/// ```
/// mod conformance {
///     quorate_placement::placer_tests!(quorate_placement::StripedPlacer);
/// }
/// ```
///
/// A second argument is the [`PlacerSuite`](crate::conformance::PlacerSuite).
#[macro_export]
macro_rules! placer_tests {
    ($placer:expr) => {
        $crate::placer_tests!($placer, $crate::conformance::PlacerSuite::new());
    };
    ($placer:expr, $suite:expr) => {
        $crate::placer_tests!(@tests $placer, $suite,
            no_panic NoPanic,
            errors Errors,
            counts Counts,
            known_brokers KnownBrokers,
            distinct_brokers DistinctBrokers,
            unfenced_leader UnfencedLeader,
            deterministic Deterministic,
            rack_spread RackSpread,
            unfenced_first UnfencedFirst,
            all_racks_used AllRacksUsed,
            leader_balance LeaderBalance,
            replica_balance ReplicaBalance,
            topic_balance TopicBalance,
            follower_spread FollowerSpread,
            growth_balance GrowthBalance,
            fenced_leader_balance FencedLeaderBalance
        );
    };
    (@tests $placer:expr, $suite:expr, $($name:ident $property:ident),*) => {
        $(
            #[test]
            fn $name() {
                let property = $crate::conformance::PlacerProperty::$property;
                if let Err(violation) = $suite.check_property(property, &$placer) {
                    panic!("{violation}");
                }
            }
        )*
    };
}
