//! The worker's side of single-owner topics: it prepares, opens and closes shards as the metadata
//! says.
//!
//! | Part | Does |
//! |---|---|
//! | [`ShardOwner`] | your code |
//! | [`Grant`] | says whether this worker may serve a shard now |
//! | `LocalShards`, inside a [`Broker`](crate::Broker) | decides the order and the deadlines of the calls, and what to report |
//! | `ShardRunner`, inside the driver | makes a future of each call, and holds the open shards for the request path |
//!
//! Nothing here does I/O or needs a particular async runtime. A driver takes each call from the
//! broker, spawns its future, and passes the result back. `WorkerSpec` of the crate `quorate` does
//! that with tokio, and the simulator in virtual time.

pub(crate) mod call;
mod concurrency_limit;
pub(crate) mod config;
mod confirmation;
pub(crate) mod lease;
mod loads;
mod local_shard;
mod local_shards;
mod owner;
pub(crate) mod runner;
mod shard_ref;
#[cfg(test)]
mod tests;
mod waiters;

pub(crate) use call::{ShardCall, ShardCallResult};
pub(crate) use config::WorkerConfig;
pub use confirmation::ConfirmError;
pub(crate) use lease::LeaseClock;
pub use lease::{Grant, NotOwner};
pub(crate) use local_shards::LocalShards;
pub use owner::{CloseReason, ShardError, ShardInfo, ShardOwner};
pub use runner::OpenShard;
pub use shard_ref::{InvalidShardRef, ShardRef};
