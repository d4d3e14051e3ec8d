//! A deterministic simulator for replicated nodes: machines in virtual time, on a simulated network and
//! simulated disks.
//!
//! It runs the same [`Node`](quorate_node::io::Node)s as the real runtime, injects faults, and checks
//! the [`invariants`] of Raft at every step. The same seed gives the same history.
//!
//! - [`simulation`] is the event loop. [`machine`], [`disk`] and [`net`] are the simulated hardware, and
//!   [`cpu_costs`] is the CPU time of each kind of work.
//! - [`cluster`] has the traits of what runs on the machines.
//! - [`faults`] are crashes, and faults of disks, clocks and the network.
//! - [`invariants`] has a module for each invariant. `docs/testing.md` lists them.
//! - [`history`] is the trace and its hash.
//! - [`model_checker`] runs Raft alone, with every order of events within a small scope.
//! - `kafka`, with the feature of that name, has Kafka's nodes, clients and invariants. It is also the binary
//!   `quorate-sim`, whose `run --seed N --trace` repeats a failure. `kafka::test_cluster` lets a test control such a
//!   cluster step by step.
//!
//! Where POSIX and TCP allow several behaviours, the simulator chooses among the worst ones.
//!
//! ```
//! # #[cfg(feature = "kafka")] {
//! use quorate_sim::kafka::{RunOptions, run};
//!
//! let report = run(7, RunOptions { steps: 2, ..RunOptions::default() });
//! assert_eq!(report.violation, None);
//! assert!(report.acknowledged > 0);
//! # }
//! ```
#![forbid(unsafe_code)]

pub mod cluster;
pub mod cpu_costs;
pub mod disk;
mod disk_rounds;
pub mod event_counts;
pub mod faults;
pub mod history;
pub mod interruption;
pub mod invariants;
#[cfg(feature = "kafka")]
pub mod kafka;
pub mod machine;
pub mod model_checker;
pub mod net;
pub mod queue;
pub mod reference_log;
pub mod simulation;
mod trace;
pub mod violation;
