//! The worker's side of single-owner topics: it prepares, opens and closes shards as the metadata
//! says.
//!
//! | Part | Does |
//! |---|---|
//! | [`ShardOwner`] | your code |
//! | [`Grant`] | says whether this worker may serve a shard now |
//! | `LocalShards`, inside a [`Broker`](crate::Broker) | decides the order and the deadlines of the calls, and what to report |
//! | [`ShardRunner`] | makes a future of each call, and holds the open shards for the request path |
//!
//! Nothing here does I/O or needs a particular async runtime. A driver takes each [`ShardCall`]
//! from the broker, spawns its future, and passes the result back. `WorkerSpec` of the crate
//! `quorate` does that with tokio, and the simulator in virtual time.

mod call;
mod concurrency_limit;
mod confirmation;
mod lease;
mod loads;
mod local_shard;
mod local_shards;
mod owner;
mod runner;
mod shard_ref;
#[cfg(test)]
mod tests;
mod waiters;

use std::collections::BTreeMap;
use std::time::Duration;

pub use call::{ShardCall, ShardCallResult};
pub use confirmation::ConfirmError;
pub use lease::{Grant, LeaseClock, NotOwner};
pub(crate) use local_shards::LocalShards;
pub use owner::{CloseReason, ShardError, ShardInfo, ShardOwner};
use quorate_protocol::extensions::{WorkerLabel, WorkerRegistration};
pub use runner::{OpenShard, ShardRunner};
pub use shard_ref::{InvalidShardRef, ShardRef};

/// The settings of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerConfig {
    /// Where clients reach it, in any form; empty for nowhere. Routers get this text.
    pub address: String,
    /// Its labels, which managers can read.
    pub labels: BTreeMap<String, String>,
    /// Whether its grants are valid only while its lease is. On by default.
    pub has_lease: bool,
    /// Whether its id was drawn at random, so that the controller removes it when it is gone.
    pub is_ephemeral: bool,
    /// The most shards that the controller lets it own and prepare at a time. No limit by default.
    pub max_shards: Option<usize>,
    /// How long `open`, `close` and `discard` may take; 30 seconds by default.
    pub call_timeout: Duration,
    /// How long `prepare` may take; two minutes by default.
    pub prepare_timeout: Duration,
    /// How long the worker may take to leave; 25 seconds by default. After half of it, the worker
    /// closes its remaining shards without a handover.
    pub leave_timeout: Duration,
    /// The most calls of `prepare` at a time, and the most other calls; 256 by default. They have
    /// separate limits, so that a shard that nobody serves never waits for a warm-up. A worker
    /// lowers a limit while calls time out, and raises it again when they succeed.
    pub max_concurrent_calls: usize,
}

impl Default for WorkerConfig {
    fn default() -> WorkerConfig {
        WorkerConfig {
            address: String::new(),
            labels: BTreeMap::new(),
            has_lease: true,
            is_ephemeral: false,
            max_shards: None,
            call_timeout: Duration::from_secs(30),
            prepare_timeout: Duration::from_secs(120),
            leave_timeout: Duration::from_secs(25),
            max_concurrent_calls: 256,
        }
    }
}

impl From<&WorkerConfig> for WorkerRegistration {
    fn from(config: &WorkerConfig) -> WorkerRegistration {
        let labels = config.labels.iter().map(|(name, value)| WorkerLabel {
            name: name.clone(),
            value: value.clone(),
            ..Default::default()
        });
        WorkerRegistration {
            has_lease: config.has_lease,
            is_ephemeral: config.is_ephemeral,
            address: config.address.clone(),
            labels: labels.collect(),
            max_shards: config.max_shards.map_or(-1, |max| max.try_into().unwrap_or(i32::MAX)),
            ..Default::default()
        }
    }
}
