//! Replica placement: decides which brokers hold the replicas of each partition.
//!
//! Placement determines whether a partition survives the loss of a rack, and whether the load is
//! spread evenly. Use this crate to write and test your own placement rules, or to plan the moves
//! that rebalance a cluster.
//!
//! - A [`ReplicaPlacer`] chooses the brokers for the partitions of a new or growing topic.
//!   [`StripedPlacer`] uses Kafka's algorithm. [`LabelPlacer`], the default, also respects broker
//!   labels and weights. A placer's rules still apply when replicas move later.
//! - [`rebalance`] plans how to move existing replicas so that the cluster becomes balanced.
//! - A [`Balancer`](balancer::Balancer) moves shard ownership and partition leadership while a
//!   cluster runs.
//! - `conformance` tests placers and plans. It checks every property that a controller relies on,
//!   and also the properties of a good general-purpose placer, such as spreading replicas across
//!   racks.
//! - `PlacerSuite::any_case` generates the cases of that suite with `proptest` (feature
//!   `proptest`).
//!
//! A placer receives each broker's rack, labels, weight, state, directories and replica count. The
//! placer can also look up the topic's name, configuration and existing replicas
//! ([`TopicDescriber`]). To install a placer in a controller, add it to the controller's `Plugins`
//! (see the crate `quorate`).
//!
//! This example implements a naive placer, and the conformance suite finds its weakness:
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
//!         let fewest: Vec<NodeId> =
//!             sorted.iter().map(|broker| broker.id).take(replicas).collect();
//!         Ok((0..spec.partitions).map(|_| fewest.clone()).collect())
//!     }
//! }
//!
//! // A controller accepts its results.
//! PlacerSuite::new().required_only().check(&FewestReplicas).unwrap();
//! // But they are not distributed among racks.
//! let violation = conformance::check(&FewestReplicas).unwrap_err();
//! assert_eq!(violation.property, PlacerProperty::RackSpread);
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod balancer;
#[cfg(feature = "conformance")]
pub mod conformance;
mod label;
mod placer;
pub mod rebalance;
mod rules;
mod striped;
mod topic;

pub use label::{InvalidPlacementConfig, LabelPlacer};
pub use placer::{InvalidPlacement, PlacementError, PlacementSpec, ReplicaPlacer, UsableBroker};
pub use rules::{RuleCheck, RuleViolations};
pub use striped::StripedPlacer;
pub use topic::{TopicDescriber, TopicDescription};

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
