//! Simulated Kafka clusters: controllers, brokers and clients.
//!
//! [`spec`] chooses the cluster and `faults` the faults, both from the seed. [`run()`] runs them.

pub mod client;
pub mod cluster;
mod faults;
mod forged_requests;
pub mod invariants;
pub mod mistakes;
pub mod process;
mod report;
mod run;
pub mod spec;

pub use self::cluster::KafkaCluster;
pub use self::run::{RunOptions, RunReport, run};
