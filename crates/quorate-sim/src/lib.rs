//! A deterministic simulator for testing replicated nodes under crashes, network faults and disk
//! faults.
//!
//! Many bugs in distributed systems need a rare sequence of failures, which is hard to trigger and
//! harder to reproduce on real machines. This simulator runs the same nodes as the real runtime,
//! but in virtual time, on a simulated network and simulated disks. It injects faults, and checks
//! Raft's invariants at every step. The same seed always produces the same run, so you can replay
//! any failure.
//!
//! | To test … | use |
//! |---|---|
//! | a manager or a storage implementation, in a cluster that the test controls step by step | `kafka::test_cluster` |
//! | the replication of your store, in any protocol, or a manager, with random faults | `data` |
//! | a `ShardOwner` and its request path, with random faults | `kafka::shards`, with the feature `shards` |
//! | quorate's own controllers and brokers with random faults | `kafka::run`, or the binary `quorate-sim` |
//! | a service | the feature `simulation` of `quorate-service` |
//!
//! The modules `kafka` and `data` run the controllers, and need the default feature `kafka`.
//!
//! Where POSIX or TCP allows several behaviours, the simulator picks from the worst cases. For
//! example, a crash can lose writes that were not synced.
//!
//! ```
//! # #[cfg(feature = "kafka")] {
//! use quorate_sim::RunOptions;
//! use quorate_sim::kafka::run;
//!
//! let mut options = RunOptions::default();
//! options.steps = 2;
//! let report = run(7, options);
//! assert_eq!(report.violation, None);
//! assert!(report.stats.acknowledged > 0);
//! # }
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod cluster;
mod connections;
mod cpu_costs;
#[cfg(feature = "kafka")]
pub mod data;
mod disk;
mod disk_rounds;
mod event_counts;
mod faults;
mod history;
mod interruption;
mod invariants;
#[cfg(feature = "kafka")]
pub mod kafka;
mod machine;
mod model_checker;
mod narrow_link;
mod net;
mod queue;
mod reference_log;
mod simulation;
mod trace;
mod violation;

pub use event_counts::EventCounts;
pub use interruption::{Interruption, InterruptionKind, ParseInterruptionError};
#[cfg(feature = "kafka")]
pub use kafka::{driver::RunOptions, report::RunReport};
pub use violation::{CheckResult, InvariantViolation};

/// The engine of the simulator, for `quorate-service` and for our own binary and tests. It can
/// change in any release.
///
/// The engine cannot move to an internal crate, because the module `kafka` adds inherent methods to
/// `Simulation`.
#[doc(hidden)]
pub mod __private {
    #[cfg(feature = "shards")]
    pub use crate::kafka::shards::counters::Counters;
    #[cfg(feature = "kafka")]
    pub use crate::kafka::{cluster::KafkaCluster, spec::*, test_cluster::internals::*};
    pub use crate::{
        cluster::*, cpu_costs::*, disk::*, faults::*, history::*, machine::*, net::*, simulation::*,
    };

    pub mod model_checker {
        pub use crate::model_checker::*;
    }
}
