//! A conformance suite for placers.
//!
//! [`check`] tests a placer on 300 random clusters, and with thousands of partitions on clusters
//! with even and uneven racks and loads. The result names the first violated [`PlacerProperty`].
//! [`placer_tests!`](crate::placer_tests) expands to one test for each property. A placer with
//! other goals than an even distribution describes them with a [`PlacerSuite`].
//!
//! [`PlacerSuite::report`] compares placers on [your own cluster](PlacerSuite::cluster).
//! [`check_cluster`] checks replicas that exist, for example after
//! [`rebalance`](crate::rebalance::rebalance).
//!
//! The suite learns from a placer's [rules](ReplicaPlacer::check_rules) which brokers it may use. A
//! random case that violates a property is shrunk. With the feature `proptest`,
//! `PlacerSuite::any_case` generates the cases instead.
//!
//! A refusal satisfies most properties. The suite therefore fails, with an
//! [explanation](Violation::is_unchecked), if the placer refuses every case, or if its rules never
//! make a difference. Both usually mean that the brokers lack a [label](PlacerSuite::label). It
//! also fails if the placer reads a configuration that the suite's [topic](PlacerSuite::topic)
//! lacks.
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
//!
//! # What the suite cannot see
//!
//! - **Policies.** The suite does not judge how quickly a new or restarted broker should receive
//!   replicas and leaders, or how many replicas a broker in a small rack should hold. Compare such
//!   choices with the report.
//! - **Small errors.** A broker may receive up to 25 % more or less than its fair share. The suite
//!   also accepts any larger difference that chance could explain, so its tolerance is wider for
//!   smaller shares. The tolerance for followers is wider still. If the partitions of one leader
//!   would evenly give another broker 100 replicas, the suite accepts 10 to 400.
//! - **Inputs that you have not declared.** The suite tries labels and most topic configurations
//!   only if you name them. It checks the balance by weights only if you name weights.
//! - **Patterns within a topic of a few partitions,** such as all its leaders in one rack. Add a
//!   property of your own.
//! - **Bytes and traffic,** which no placer sees either.

mod balance;
mod call;
mod cases;
mod config_reads;
mod cost;
mod property;
mod report;
mod rules;
mod runner;
mod scenarios;
#[cfg(feature = "proptest")]
mod strategies;
mod timing;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use quorate_types::Violation;

use self::call::Checked;
pub use self::call::Placement;
pub use self::property::{PlacerProperty, check_cluster};
pub use self::report::{
    BrokerShare, LeaderIncrease, OfflinePartitions, PlacementReport, PlacerReport,
};
use self::runner::Runner;
#[cfg(feature = "proptest")]
pub use self::strategies::PlacerCase;
use crate::LabelPlacer;
use crate::placer::{ReplicaPlacer, UsableBroker};
use crate::topic::TopicDescription;

/// The topics of one application often differ only in the middle of their names.
const DEFAULT_TOPIC: &str = "com.example.payments.settlements-*-store-changelog";

/// A controller has a value for each of Kafka's topic configurations. These are the likeliest to
/// matter to a placer, each with Kafka's default first.
const TOPIC_CONFIGS: [(&str, [&str; 3]); 4] = [
    ("cleanup.policy", ["delete", "compact", "compact,delete"]),
    ("min.insync.replicas", ["1", "2", "3"]),
    ("retention.bytes", ["-1", "0", "5000000000000"]),
    ("retention.ms", ["604800000", "-1", "9223372036854775807"]),
];

/// Checks all properties.
///
/// # Errors
/// The first violation.
pub fn check(placer: &dyn ReplicaPlacer) -> Result<(), Violation<PlacerProperty>> {
    PlacerSuite::new().check(placer)
}

/// The properties to check, the topic, the labels and weights of brokers, and their expected
/// shares.
#[derive(Debug, Clone)]
pub struct PlacerSuite {
    topic: &'static str,
    configs: &'static [(&'static str, &'static str)],
    labels: Vec<(&'static str, &'static [&'static str])>,
    /// The names of the labels whose values each lie within one rack.
    labels_within_rack: BTreeSet<&'static str>,
    waived_configs: BTreeSet<&'static str>,
    weights: &'static [u32],
    /// The user's own brokers, sorted by id.
    cluster: Vec<UsableBroker>,
    time_limit: Duration,
    seed: u64,
    seeds: u64,
    cases: usize,
    skipped_properties: BTreeSet<PlacerProperty>,
    custom_properties: Vec<CustomProperty>,
    replica_weight: fn(&UsableBroker) -> u32,
    leader_weight: fn(&UsableBroker) -> u32,
}

type CustomCheck = dyn Fn(&Placement<'_>) -> Option<String> + Send + Sync;

#[derive(Clone)]
struct CustomProperty {
    name: &'static str,
    check: Arc<CustomCheck>,
}

impl fmt::Debug for CustomProperty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Default for PlacerSuite {
    fn default() -> PlacerSuite {
        PlacerSuite::new()
    }
}

impl PlacerSuite {
    /// All properties, with equal shares.
    pub fn new() -> PlacerSuite {
        PlacerSuite {
            topic: DEFAULT_TOPIC,
            configs: &[],
            labels: Vec::new(),
            labels_within_rack: BTreeSet::new(),
            waived_configs: LabelPlacer::CONFIGS.into_iter().map(|(name, _)| name).collect(),
            weights: &[],
            cluster: Vec::new(),
            time_limit: Duration::from_secs(10),
            seed: 1,
            seeds: 1,
            cases: 300,
            skipped_properties: BTreeSet::new(),
            custom_properties: Vec::new(),
            replica_weight: |broker| broker.weight,
            leader_weight: |_| 1,
        }
    }

    /// Only the properties that a controller requires, and your own.
    #[must_use]
    pub fn required_only(mut self) -> PlacerSuite {
        let all = PlacerProperty::ALL.into_iter();
        self.skipped_properties.extend(all.filter(|property| property.is_optional()));
        self
    }

    /// Switches a property off, for a placer that violates it on purpose.
    #[must_use]
    pub fn without(mut self, property: PlacerProperty) -> PlacerSuite {
        self.skipped_properties.insert(property);
        self
    }

    /// The name and the effective configurations of the topics, for placers that depend on them.
    ///
    /// A `*` in the name stands for a number that differs for each topic. A placer that hashes the
    /// name needs a `*`. Unless you set them, the name, the cleanup policy, the minimum ISR and the
    /// retention vary.
    #[must_use]
    pub fn topic(
        mut self,
        name: &'static str,
        configs: &'static [(&'static str, &'static str)],
    ) -> PlacerSuite {
        self.topic = name;
        self.configs = configs;
        self
    }

    /// Accepts that the placer reads a configuration which the [topic](Self::topic) lacks.
    ///
    /// Otherwise the suite fails and names the key, because a rule that depends on the key would
    /// pass without a test. The keys of [`LabelPlacer::CONFIGS`] are always accepted.
    #[must_use]
    pub fn without_config(mut self, name: &'static str) -> PlacerSuite {
        self.waived_configs.insert(name);
        self
    }

    /// Gives brokers a label with one of these values. In random clusters, some brokers lack the
    /// label.
    ///
    /// Some clusters have brokers for each combination of labels and weights, so list few values.
    #[must_use]
    pub fn label(mut self, name: &'static str, values: &'static [&'static str]) -> PlacerSuite {
        if !values.is_empty() {
            self.labels.push((name, values));
        }
        self
    }

    /// Like [`label`](Self::label), for a failure domain inside a rack, such as a host. Each rack
    /// has its own `values`, prefixed with a name of that rack, so no value spans two racks.
    ///
    /// With a plain label, one host could be in two racks. A placer that keeps replicas on separate
    /// hosts could then fail [`PlacerProperty::RackSpread`] on a cluster that cannot exist.
    ///
    /// If all labels come from [your own cluster](Self::cluster), pass no values. The generated
    /// values have the prefix then too. Several such labels are drawn independently of each other.
    #[must_use]
    pub fn label_within_rack(
        mut self,
        name: &'static str,
        values: &'static [&'static str],
    ) -> PlacerSuite {
        self.labels_within_rack.insert(name);
        self.label(name, values)
    }

    /// Gives each broker one of these weights, and expects shares in proportion to them.
    #[must_use]
    pub fn weights(mut self, weights: &'static [u32]) -> PlacerSuite {
        self.weights = weights;
        self
    }

    /// Adds a property of your own, which is reported as [`PlacerProperty::Custom`] with its name.
    /// `check` receives each valid result, and returns what is wrong with
    /// the result, if anything. `check` may also panic.
    ///
    /// ```
    /// use quorate_placement::StripedPlacer;
    /// use quorate_placement::conformance::PlacerSuite;
    ///
    /// let suite = PlacerSuite::new().property("no fenced replicas", |placement| {
    ///     let fenced = placement.partitions.iter().flatten().find(|broker| broker.fenced)?;
    ///     Some(format!("broker {} is fenced", fenced.id))
    /// });
    /// let violation = suite.check(&StripedPlacer).unwrap_err();
    /// assert!(violation.details.starts_with("no fenced replicas: broker"));
    /// ```
    #[must_use]
    pub fn property(
        mut self,
        name: &'static str,
        check: impl Fn(&Placement<'_>) -> Option<String> + Send + Sync + 'static,
    ) -> PlacerSuite {
        self.custom_properties.push(CustomProperty { name, check: Arc::new(check) });
        self
    }

    /// Also checks placers on your own brokers, and uses them for the [report](Self::report). Of
    /// several brokers with the same id, the first counts.
    ///
    /// Unless you call [`label`](Self::label), the generated clusters get the labels of these
    /// brokers. `quorate_controller::usable_brokers` lists the brokers of a `MetadataImage`.
    #[must_use]
    pub fn cluster(mut self, brokers: impl IntoIterator<Item = UsableBroker>) -> PlacerSuite {
        self.cluster = brokers.into_iter().collect();
        self.cluster.sort_by_key(|broker| broker.id);
        self.cluster.dedup_by_key(|broker| broker.id);
        self
    }

    /// The time after which a placer counts as hanging: 10 s by default, and up to twelve times as
    /// much for large inputs. The suite then prints the input and **ends the process** with exit
    /// code 101, because Rust cannot stop a thread.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> PlacerSuite {
        self.time_limit = limit;
        self
    }

    /// The seed of the random clusters.
    #[must_use]
    pub fn seed(mut self, seed: u64) -> PlacerSuite {
        self.seed = seed;
        self
    }

    /// Repeats each check with this many consecutive seeds, at least one.
    #[must_use]
    pub fn seeds(mut self, seeds: u64) -> PlacerSuite {
        self.seeds = seeds.max(1);
        self
    }

    /// The number of random clusters; 300 by default.
    #[must_use]
    pub fn cases(mut self, cases: usize) -> PlacerSuite {
        self.cases = cases;
        self
    }

    /// The expected number of replicas of a broker, relative to others in its rack. The default is
    /// the broker's weight. Most clusters have ids from 0, and racks from `rack-0`.
    #[must_use]
    pub fn replica_weight(mut self, weight: fn(&UsableBroker) -> u32) -> PlacerSuite {
        self.replica_weight = weight;
        self
    }

    /// How often a broker leads a partition that it has a replica of, relative to other brokers.
    #[must_use]
    pub fn leader_weight(mut self, weight: fn(&UsableBroker) -> u32) -> PlacerSuite {
        self.leader_weight = weight;
        self
    }

    /// Checks all properties of the suite.
    ///
    /// # Errors
    /// The first property that is violated, or that no case has exercised.
    pub fn check(&self, placer: &dyn ReplicaPlacer) -> Result<(), Violation<PlacerProperty>> {
        self.check_properties(&self.enabled_properties()?, placer)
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
        if !self.has_property(property) {
            return Ok(());
        }

        self.check_properties(&[property], placer)
    }

    fn check_properties(
        &self,
        properties: &[PlacerProperty],
        placer: &dyn ReplicaPlacer,
    ) -> Checked {
        Runner::run(self, placer, |runner| {
            let result = (0..self.seeds).try_for_each(|offset| {
                let seed = self.seed.wrapping_add(offset);
                runner.check_random_cases(properties, seed)?;
                runner.check_scenarios(properties, seed)
            });
            runner.require_supplied_configs(properties, None, result)
        })
        .map_err(explain_if_optional)
    }

    fn enabled_properties(&self) -> Checked<Vec<PlacerProperty>> {
        let mut enabled = PlacerProperty::ALL.to_vec();
        enabled.retain(|property| self.has_property(*property));
        if enabled.is_empty() {
            let details = "PlacerSuite::without has switched off every property";
            return Err(Violation::unchecked(PlacerProperty::NoPanic, details));
        }

        if let Some(name) = self.labels_within_rack.iter().find(|name| !self.supplies_label(name)) {
            let details = format!(
                "no generated broker has the label {name}; pass values to \
                 PlacerSuite::label_within_rack, or take all labels from PlacerSuite::cluster"
            );
            return Err(Violation::unchecked(enabled[0], details));
        }
        Ok(enabled)
    }

    fn supplies_label(&self, name: &str) -> bool {
        if self.takes_labels_from_cluster() {
            return self.cluster.iter().any(|broker| broker.label(name).is_some());
        }
        self.labels.iter().any(|(declared, _)| *declared == name)
    }

    fn has_property(&self, property: PlacerProperty) -> bool {
        !self.skipped_properties.contains(&property)
    }

    fn topic_name(&self, number: u64) -> String {
        self.topic.replace('*', &number.to_string())
    }

    fn new_topic(&self, number: u64) -> TopicDescription {
        self.new_topic_with(number, || 0)
    }

    /// `choose` selects the value of each of the [`TOPIC_CONFIGS`].
    fn new_topic_with(&self, number: u64, mut choose: impl FnMut() -> usize) -> TopicDescription {
        let usual = TOPIC_CONFIGS.map(|(name, values)| (name, values[choose()]));
        let configs = usual.iter().chain(self.configs);
        TopicDescription {
            configs: configs
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            ..TopicDescription::new(&self.topic_name(number))
        }
    }
}

fn explain_if_optional(mut violation: Violation<PlacerProperty>) -> Violation<PlacerProperty> {
    let property = violation.property;
    if property.is_optional() && !violation.is_unchecked {
        violation.details += &format!(
            "\nThis property is optional: a controller works without it. Switch it off with \
             `.without(PlacerProperty::{property:?})` on your `PlacerSuite`, or all optional \
             properties with `.required_only()`."
        );
    }
    violation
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
            stable_rules StableRules,
            obeys_rules ObeysRules,
            deterministic Deterministic,
            custom_properties Custom,
            justified_refusal JustifiedRefusal,
            strict_rules StrictRules,
            fixable_violations FixableViolations,
            rack_spread RackSpread,
            unfenced_first UnfencedFirst,
            linear_cost LinearCost,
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
