//! The placement of replicas.
//!
//! - A [`ReplicaPlacer`] chooses the brokers for the partitions of a new or growing topic. [`StripedPlacer`] does it
//!   like Kafka. [`LabelPlacer`], the default, also follows labels and weights. A placer's rules hold when replicas
//!   move later.
//! - [`rebalance`] plans the moves of existing replicas that balance a cluster.
//! - A [`Balancer`](balancer::Balancer) moves the owners of shards and the leaders of partitions while a cluster runs.
//! - [`conformance`] checks placers and plans. It has all properties that a controller relies on, and those of a good
//!   general placer.
//! - `proptest_strategies` generates clusters and requests for tests with `proptest` (feature `proptest`).
//!
//! A placer gets the rack, labels, weight, state, directories and number of replicas of each broker. It can look up the
//! name, the configuration and the existing replicas of the topic ([`TopicDescriber`]). `Plugins` of the crate
//! `quorate-kafka` pass it to a controller.
//!
//! ```
//! use quorate_placement::conformance::{self, PlacerProperty, PlacerSuite};
//! use quorate_placement::{
//!     PlacementError, PlacementSpec, ReplicaPlacer, TopicDescriber, UsableBroker,
//! };
//! use quorate_types::{NodeId, Rng};
//!
//! /// Chooses the brokers with the fewest replicas, in any rack.
//! struct FewestReplicas;
//!
//! impl ReplicaPlacer for FewestReplicas {
//!     fn place(
//!         &self,
//!         _rng: &mut Rng,
//!         _topic: &dyn TopicDescriber,
//!         spec: PlacementSpec,
//!         brokers: &[UsableBroker],
//!     ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
//!         let replicas = spec.validate(brokers)?;
//!         let mut sorted = brokers.to_vec();
//!         sorted.sort_by_key(|broker| (broker.fenced, broker.replica_count, broker.id));
//!         let fewest: Vec<NodeId> = sorted.iter().map(|broker| broker.id).take(replicas).collect();
//!         Ok((0..spec.partitions).map(|_| fewest.clone()).collect())
//!     }
//! }
//!
//! PlacerSuite::new().required_only().check(&FewestReplicas).unwrap(); // a controller accepts its results
//! let violation = conformance::check(&FewestReplicas).unwrap_err(); // but they are not distributed among racks
//! assert_eq!(violation.property, PlacerProperty::RackSpread);
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod balancer;
#[cfg(feature = "conformance")]
pub mod conformance;
mod label;
mod placer;
#[cfg(any(test, feature = "proptest"))]
pub mod proptest_strategies;
pub mod rebalance;
mod rules;
mod striped;
mod topic;

pub use label::{InvalidPlacementConfig, LabelPlacer};
pub use placer::{InvalidPlacement, PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};
pub use rules::RuleViolations;
pub use striped::StripedPlacer;
pub use topic::{TopicDescriber, TopicDescription};

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Runs the code in the guide to testing balancers as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/balancer-tests.md")]
struct BalancerTests;
