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
//!
//! # Start with one controller
//!
//! Workers can keep serving while the controllers are down, with `Grant::confirm`. So a small
//! system can start with one controller on a persistent volume. Take backups, because no other
//! controller has a copy of the metadata.
//!
//! A single controller that finds an empty volume cannot tell whether the cluster is new or its
//! data was lost. So bootstrap the cluster once, by starting the controller by hand with
//! `StartMode::Standalone`. Then deploy the controller without that mode. If the volume is ever
//! lost, the controller then refuses to start instead of creating a second cluster.
//!
//! To grow to three controllers:
//!
//! 1. Restart controller 1 with the address list `a:9093,b:9093,c:9093`.
//! 2. Start controllers 2 and 3 with the same list and empty volumes. They copy the metadata from
//!    controller 1 and become voters. Check the voters with `quorate quorum status`.
//! 3. Pass the new list to the workers and routers in their next deploy.
//!
//! # Split and merge
//!
//! The number of shards in a topic can only grow. If you need key ranges that split and merge, give
//! each range its own topic with a single shard, and list the ranges in a table of your manager. A
//! split then takes three steps:
//!
//! 1. In one transaction, the manager creates topics for the new ranges, and sets a "frozen" flag
//!    in the old range's table entry.
//! 2. The owner of the old range watches the metadata with `WorkerHandle::watch`, and sees the
//!    flag. The owner stops writing, flushes, and notifies the manager. If the owner dies before it
//!    has finished, the next owner sees the flag and performs this step.
//! 3. When the manager receives the notification, it replaces the old range with the new ranges in
//!    the table, and deletes the old topic. The owners of the new ranges start serving.
//!
//! The new owners read the old range's data from the storage. So when the old topic is deleted,
//! your `close` must keep any data that the new owners still need, even though its reason is
//! `Deleted`.
//!
//! # Settings of your own
//!
//! Store a per-topic setting in a table if only your code reads the value. Use a topic
//! configuration if the controller should validate the value, or if Kafka's tools or a placer need
//! it.
//!
//! Declare the configuration with `Plugins::with_topic_config`, set it with `Tx::set_topic_config`
//! or `TopicSpec::with_config`, and read it from the `configs` of `ShardInfo::image`. The image
//! contains only values that were set explicitly, so fall back to the key's default. A value may
//! have 256 bytes, unless you raise that limit with `ConfigKey::with_max_value_bytes`.
//!
//! # What a manager can look up
//!
//! `MetadataImage::shard_phase` returns a shard's owner, `MetadataImage::worker` a worker's
//! address, and `MetadataImage::broker_settings` its labels.
//!
//! # Many shards on one worker
//!
//! A worker that applies the changes of the metadata too slowly is fenced. If a worker owns tens of
//! thousands of shards, build it with `--release`.
//!
//! # After a restore from a backup
//!
//! The restored controllers lack the topics that are newer than the backup, and have the topics
//! that were deleted since. The examples `sharded_store` and `tenant_service` repair that with a
//! command `adopt`, which follows these rules:
//!
//! - Create a topic for each stored data set that has no topic and no tombstone. The grants of that
//!   topic start again at epoch zero, so add a number that exceeds every stored fence.
//! - Delete the topics whose data has a tombstone again. Until then, let `open` fail if it finds a
//!   tombstone, unless the topic is being deleted.
//!
//! # Retried deletions
//!
//! `quorate topics delete` deletes a topic by its id. But Kafka's protocol cannot tell the
//! command's retry from a second deletion, which abandons the data of shards that keep failing.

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
