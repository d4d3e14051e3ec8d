//! Simulated Kafka clusters: controllers, brokers and clients.
//!
//! [`run()`] chooses a cluster and its faults from a seed, and runs them.
//! In a [`test_cluster`] a test chooses both.
//! In [`data`](crate::data) the brokers also replicate records, with your code.
//! In `shards`, which needs the feature of that name, workers run your `ShardOwner`.
//!
//! The three kinds of random runs share their driver, their faults, their [`RunOptions`] and their
//! [`RunReport`].

mod broker;
mod client;
pub(crate) mod cluster;
mod direct_requests;
pub(crate) mod driver;
mod false_crashes;
pub(crate) mod faults;
mod forged_requests;
mod invariants;
pub(crate) mod marks;
mod metadata;
mod node_configs;
mod operator_errors;
pub(crate) mod process;
pub(crate) mod recovered_disk;
pub(crate) mod report;
#[cfg(feature = "shards")]
pub mod shards;
pub(crate) mod spec;
pub mod test_cluster;

pub(crate) use self::cluster::KafkaCluster;
pub(crate) use self::driver::RunOptions;
pub use self::metadata::{MetadataStats, run};
pub use self::recovered_disk::SourceDisk;
pub(crate) use self::report::RunReport;
