//! The broker's side of the control plane: registration, metadata requests and replica state.
//!
//! Before a Kafka broker can serve data, it must register with the controller, send heartbeats,
//! follow the metadata, and track which replicas are in sync. This crate implements that logic for
//! people who write their own broker and want to run the I/O themselves. For a broker that comes
//! with networking and threads, use the crate `quorate`.
//!
//! # Example
//!
//! A [`Broker`] registers with a controller in the same thread, and sends heartbeats until it is
//! running. The guide `docs/driver.md` adds a replicated log, partitions and a shutdown.
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_broker::lifecycle::{BrokerState, LifecycleConfig};
//! use quorate_broker::replicas::ReplicaStorageConfig;
//! use quorate_broker::{Broker, BrokerInput, BrokerOutput};
//! use quorate_controller::{ControllerCommand, QuorumController};
//! use quorate_engine::SingleNode;
//! use quorate_types::{DirectoryId, IncarnationId, NodeId, Rng};
//! # use std::{collections::BTreeSet, io};
//! # use quorate_broker::replicas::*;
//! # use quorate_metadata::PartitionId;
//! # struct YourStorage;
//! # impl ReplicaStorage for YourStorage {
//! #     fn recover(&mut self, _: &ReplicaDirectory, _: &BTreeSet<PartitionId>)
//! #         -> io::Result<Vec<PartitionId>> { Ok(Vec::new()) }
//! #     fn assign(&mut self, _: &AssignedReplica) -> io::Result<()> { Ok(()) }
//! #     fn remove(&mut self, _: PartitionId, _: &ReplicaDirectory, _: RemovalReason)
//! #         -> io::Result<()> { Ok(()) }
//! #     fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> { Ok(()) }
//! # }
//!
//! let mut controller = SingleNode::new(QuorumController::new("search", Default::default()), 1);
//!
//! // Each start needs a new incarnation id, and each disk stores its own directory id. In a real
//! // broker, use a random seed.
//! let mut rng = Rng::new(1);
//! let (incarnation, disk) = (IncarnationId(rng.uuid()), DirectoryId(rng.uuid()));
//! let config = LifecycleConfig::new(NodeId(4), "search", incarnation, vec![disk]);
//! let directories = ReplicaStorageConfig::new(vec![(disk, "data".into())]);
//! let mut broker = Broker::new(config, Default::default(), directories);
//! broker.handle(controller.now(), BrokerInput::Start);
//!
//! while broker.lifecycle().state() != BrokerState::Running {
//!     controller.advance_time(Duration::from_millis(10));
//!     let now = controller.now();
//! #   assert!(controller.end().0 < 100, "the broker does not start");
//!
//!     // 1. Publish the metadata. In its own process, a broker receives it from a `Loader`.
//!     broker.publish_image(now, controller.state().clone(), controller.end());
//!
//!     // 2. Your `ReplicaStorage` learns which replicas it leads and follows.
//!     while let Some(job) = broker.poll_storage_job() {
//!         broker.on_storage_job_done(now, job.run(&mut YourStorage));
//!     }
//!
//!     // 3. Send the registration and the heartbeats.
//!     broker.handle(now, BrokerInput::Tick);
//!     while let Some(output) = broker.poll() {
//!         if let BrokerOutput::Send { id, request } = output {
//!             let response = controller.execute(ControllerCommand::new(request, now)).ok();
//!             broker.handle(now, BrokerInput::Response { id, response });
//!         }
//!     }
//! }
//! assert!(!controller.state().broker(NodeId(4)).unwrap().fenced);
//! ```
//!
//! # The parts
//!
//! A `Broker` combines these parts, which you can also use alone:
//!
//! - [`lifecycle`] handles registration, heartbeats, fencing and controlled shutdown.
//! - [`cache`] responds to the requests with which Kafka's clients discover the brokers and the
//!   leader of each partition, such as Metadata and DescribeCluster.
//! - [`replicas`] turns metadata changes into jobs for a
//!   [`ReplicaStorage`](replicas::ReplicaStorage). For each partition that the broker leads, it
//!   also maintains the in-sync replica set (ISR) and the partition's high watermark, which is the
//!   end of the data that all in-sync replicas have. A
//!   [`PartitionReplica`](replicas::PartitionReplica) replicates your log over your own protocol.
//! - [`shards`] opens and closes the shards of a worker, and maintains the worker's lease. To run a
//!   worker, use `WorkerSpec` of the crate `quorate`.
//! - [`isr`] sends the ISR changes of partition leaders to the controller.
//! - [`directory_assignments`] tells the controller which of the broker's disks holds each replica.
//!
//! The crate does no I/O. Its inputs are the time, responses and metadata images, and its outputs
//! are requests. The *driver*, which is your code around the crate, finds the active controller and
//! sends those requests. Connections, logs of user data, authentication and configuration keys are
//! outside the scope of this crate.
//!
//! # Where the rules are
//!
//! | Rules | File |
//! |---|---|
//! | registration, heartbeats, fencing, controlled shutdown | `lifecycle/mod.rs` |
//! | the proof of a clean shutdown | `clean_shutdown.rs`, `replicas/lost_entries.rs` |
//! | the directory and the role of each replica | `replicas/replica_table.rs`, `replicas/found_replicas.rs` |
//! | the order of the storage's jobs | `replicas/local_replicas.rs` |
//! | commits, and who joins or leaves the ISR | `replicas/partition_isr.rs`, `replicas/stalls.rs` |
//! | fetches and truncation | `replicas/partition_replica.rs` |
//! | reads that are not stale | `replicas/confirmations.rs` |
//! | deleting or quarantining a replica | `replicas/removals.rs`, `replicas/known_topics.rs` |
//! | the logs that an election compares | `replicas/log_reporter.rs` |
//! | full disks | `replicas/write_budget.rs`, `replicas/disk_reporter.rs` |
//! | hanging storages and sick nodes | `replicas/hang_detector.rs`, `replicas/store_monitor.rs` |
//! | a worker's lease, and the calls for one shard | `shards/lease.rs`, `shards/local_shard.rs` |
//!
//! # Names from the ZooKeeper era
//!
//! Kafka's ZooKeeper-based controller pushed changes to the brokers. In KRaft and in quorate, each
//! broker fetches the metadata log, and derives the same changes from the log.
//!
//! | With ZooKeeper | In quorate |
//! |---|---|
//! | UpdateMetadata | `Broker::publish_image` updates the `MetadataCache`. |
//! | LeaderAndIsr | `LocalChanges` lists the partitions whose roles on this broker have changed. |
//! | becomeLeaderOrFollower | `ReplicaStorage::assign` gives a replica its role. |
//! | StopReplica | `ReplicaStorage::remove` is called for a deleted or moved replica. |
//! | PartitionStateMachine | The controller's `ReplicationControlManager` elects leaders, with its private `PartitionChangeBuilder`. |
//! | ReplicaStateMachine | A replica's state follows from its `Partition` and its broker's registration. |
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod broker;
pub mod cache;
pub mod clean_shutdown;
pub mod directory_assignments;
pub mod isr;
pub mod lifecycle;
mod outbound_requests;
pub mod replicas;
pub mod shards;
#[cfg(test)]
mod testing;

pub use broker::{Broker, BrokerInput, BrokerOutput, BrokerRequestId};
pub use outbound_requests::RequestNumber;

/// For quorate's own nodes, which drive workers, host a store, and share API handling between
/// brokers and controllers. This module can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::broker::worker::FIRST_WORKER_HEARTBEAT_INTERVAL;
    pub use crate::cache::api_versions::{api_versions_response, unsupported_version_response};
    pub use crate::replicas::known_topics::FILE_NAME as KNOWN_TOPICS_FILE;
    /// For `quorate-store`.
    pub mod store {
        pub use crate::replicas::store_access::*;
    }

    pub use crate::shards::call::{ShardCall, ShardCallResult};
    pub use crate::shards::config::WorkerConfig;
    pub use crate::shards::lease::LeaseClock;
    pub use crate::shards::runner::ShardRunner;
}
