//! Sharding with a single owner per shard: workers open the shards, and
//! [`routing`](crate::routing) finds a shard's owner.
//!
//! Use this module if your service splits its data into shards, and each shard must be served by
//! one process at a time. The controller assigns each shard of a *single-owner topic* to one
//! worker. quorate does not store or copy the shard's data: keep the data in storage that all
//! workers can reach, such as an object store.
//!
//! A planned move makes three calls, in this order: `prepare` on the next owner, `close` on the old
//! owner, and `open` on the next owner. If a worker crashes, other workers open its shards after
//! its session has ended.
//!
//! ```
//! use std::sync::Mutex;
//!
//! use quorate::ControllerSpec;
//! use quorate::admin::AdminClient;
//! use quorate::routing::Routes;
//! use quorate::shards::{CloseReason, Grant, ShardError, ShardInfo, ShardOwner, WorkerSpec};
//!
//! struct Counters;
//!
//! impl ShardOwner for Counters {
//!     type Shard = Mutex<u64>;
//!
//!     async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<Mutex<u64>, ShardError> {
//!         println!("fence the storage of {shard} with {}, and load it", grant.epoch());
//!         Ok(Mutex::new(0))
//!     }
//!
//!     async fn close(&self, count: Mutex<u64>, reason: CloseReason) -> Result<(), ShardError> {
//!         println!("{reason:?}: flush {count:?}");
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let mut spec = ControllerSpec::standalone(directory.path(), "127.0.0.1:0")?;
//! spec.config.shards_enable = true;
//! let controller = spec.start().await?;
//! let controllers = controller.address().to_string();
//! let worker =
//!     WorkerSpec::new(&controllers)?.with_address("10.0.0.7:7000").start(Counters).await?;
//!
//! AdminClient::new(&controllers)?.create_single_owner_topic("visits", 8).await?;
//! let routes = Routes::follow(&controllers).await?;
//! let hash_of_key = 1234;
//! let route = routes.owner_of_hash("visits", hash_of_key).await?;
//! assert_eq!(route.address, "10.0.0.7:7000");
//!
//! // The request brings `route.shard()` to the worker. The check follows the read.
//! let shard = worker.shard("visits", route.shard())?;
//! let count = *shard.lock().unwrap();
//! shard.grant().check()?;
//! # assert_eq!(count, 0);
//! drop(shard);
//!
//! worker.leave().await?;
//! controller.shutdown().await?;
//! # Ok(()) }
//! ```

mod dyn_runner;
mod worker;
mod worker_status;

#[doc(inline)]
pub use quorate_broker::shards::{
    CloseReason, ConfirmError, Grant, InvalidShardRef, NotOwner, OpenShard, ShardError, ShardInfo,
    ShardOwner, ShardRef,
};
#[doc(no_inline)]
pub use quorate_metadata::shards::{EjectionCause, ShardPhase};

pub use self::worker::{RunningWorker, WorkerHandle, WorkerSpec};
pub use self::worker_status::{CallStats, ShardCounts, WorkerStatus};
