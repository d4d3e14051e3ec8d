//! Simulated Kafka clusters: controllers, brokers and clients.
//!
//! [`spec`] chooses the cluster and `faults` the faults, both from the seed. [`run()`] runs them.
//! In a [`test_cluster`] a test chooses both.
//! In [`data`] the brokers also replicate records, with your code.

pub mod client;
pub mod cluster;
pub mod data;
mod faults;
mod forged_requests;
pub mod invariants;
pub mod mistakes;
mod node_configs;
pub mod process;
mod recovered_disk;
mod report;
mod run;
pub mod spec;
pub mod test_cluster;

pub use self::cluster::KafkaCluster;
pub use self::recovered_disk::SourceDisk;
pub use self::run::{RunOptions, RunReport, run};
