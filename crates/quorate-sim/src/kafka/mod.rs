//! Simulated Kafka clusters: controllers, brokers and clients.
//!
//! [`run()`] chooses a cluster and its faults from a seed, and runs them.
//! In a [`test_cluster`] a test chooses both.
//! In [`data`] the brokers also replicate records, with your code.
//! In `shards`, which needs the feature of that name, workers run your `ShardOwner`.

mod client;
mod cluster;
pub mod data;
mod direct_requests;
mod false_crashes;
mod faults;
mod forged_requests;
mod invariants;
mod marks;
mod node_configs;
mod operator_errors;
mod process;
mod recovered_disk;
mod report;
mod run;
#[cfg(feature = "shards")]
pub mod shards;
#[doc(hidden)]
pub mod spec;
pub mod test_cluster;

#[doc(hidden)]
pub use self::cluster::KafkaCluster;
pub use self::recovered_disk::SourceDisk;
pub use self::run::{RunOptions, RunReport, run};
