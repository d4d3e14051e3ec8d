//! The broker's side of the control plane: registration, metadata requests and replica state.
//!
//! Before a Kafka broker can serve data, it must register with the controller, send heartbeats,
//! follow the metadata, and track which replicas are in sync. This crate implements that logic for
//! people who write their own broker and want to run the I/O themselves. For a broker that comes
//! with networking and threads, use the crate `quorate`.
//!
//! Start with [`Broker`]. The guide `docs/controller.md` connects a `Broker` to a controller, and
//! `examples/composed/broker.rs` is a complete driver. A `Broker` combines these parts, which you
//! can also use alone:
//!
//! - [`lifecycle`] handles registration, heartbeats, fencing and controlled shutdown.
//! - [`cache`] responds to Metadata, DescribeCluster, DescribeTopicPartitions and ApiVersions
//!   requests.
//! - [`replicas`] turns metadata changes into jobs for a
//!   [`ReplicaStorage`](replicas::ReplicaStorage). For each partition that the broker leads, it
//!   also maintains the in-sync replica set (ISR) and the high watermark. A
//!   [`PartitionReplica`](replicas::PartitionReplica) replicates your log over your own protocol.
//! - [`shards`] opens and closes the shards of a worker, and maintains the worker's lease. To run a
//!   worker, use `WorkerSpec` of the crate `quorate`.
//! - [`isr`] sends the ISR changes of partition leaders to the controller.
//! - [`directory_assignments`] tells the controller which log directory holds each replica.
//!
//! The crate does no I/O. Its inputs are the time, responses and metadata images, and its outputs
//! are requests. The *driver*, which is your code around the crate, finds the active controller and
//! sends those requests. Connections, logs of user data, authentication and configuration keys are
//! outside the scope of this crate.
//!
//! # Example
//! This example uses only the lifecycle, which registers and sends heartbeats until the broker is
//! running. (A broker with replicas needs the whole [`Broker`], or its followers never return to
//! the ISR.) The loop plays a controller that accepts every request:
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_broker::lifecycle::{LifecycleInput, LifecycleOutput};
//! use quorate_broker::{BrokerLifecycleManager, BrokerState, LifecycleConfig};
//! use quorate_protocol::messages::{
//!     BrokerHeartbeatResponse, BrokerRegistrationResponse, Request, Response,
//! };
//! use quorate_types::{BrokerEpoch, IncarnationId, MonoTime, NodeId, Offset, Rng};
//!
//! // Each start needs a new incarnation id. In a real broker, use a random seed.
//! let incarnation = IncarnationId(Rng::new(1).uuid());
//! let config = LifecycleConfig::new(NodeId(4), "mTGiFOYvQA-l7MVmesF4UQ", incarnation);
//! let mut broker = BrokerLifecycleManager::new(config);
//!
//! let mut now = MonoTime::ZERO;
//! broker.handle(now, LifecycleInput::Start);
//! broker.handle(now, LifecycleInput::ReadyToUnfence);
//! while broker.state() != BrokerState::Running {
//!     while let Some(output) = broker.poll() {
//!         let LifecycleOutput::Send { id, request } = output else {
//!             continue; // an event, such as a change of state
//!         };
//!         let response = match request {
//!             Request::BrokerRegistration(_) => Response::from(BrokerRegistrationResponse {
//!                 broker_epoch: 7, // the offset of its record
//!                 ..Default::default()
//!             }),
//!             Request::BrokerHeartbeat(heartbeat) => {
//!                 let is_caught_up = heartbeat.current_metadata_offset >= 7;
//!                 Response::from(BrokerHeartbeatResponse {
//!                     is_caught_up,
//!                     is_fenced: !is_caught_up || heartbeat.want_fence,
//!                     ..Default::default()
//!                 })
//!             }
//!             other => unreachable!("{other:?} has another sender"),
//!         };
//!         broker.handle(now, LifecycleInput::Response { id, response: Some(response) });
//!     }
//!     // The broker has applied the record of its registration.
//!     let registered_epoch = broker.epoch();
//!     broker.handle(now, LifecycleInput::Published { end: Offset(8), registered_epoch });
//!     now = broker.deadline().unwrap_or(now + Duration::from_millis(10));
//!     broker.handle(now, LifecycleInput::Tick);
//! }
//! assert_eq!(broker.epoch(), Some(BrokerEpoch(7)));
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod broker;
pub mod cache;
pub mod clean_shutdown;
pub mod directory_assignments;
pub mod isr;
pub mod lifecycle;
pub mod outbound_requests;
pub mod replicas;
pub mod shards;
#[cfg(test)]
mod testing;

pub use broker::{Broker, BrokerInput, BrokerOutput, BrokerRequestId};
pub use cache::{
    ApiVersionManager, ClientContext, MetadataCache, MetadataCacheConfig, MetadataResult,
    find_coordinator,
};
pub use lifecycle::{BrokerLifecycleManager, BrokerState, LifecycleConfig, ShutdownReason};
pub use outbound_requests::RequestNumber;

/// For quorate's own nodes, which drive workers and share API handling between brokers and
/// controllers. This module can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::broker::worker::FIRST_WORKER_HEARTBEAT_INTERVAL;
    pub use crate::cache::api_versions::{
        FORWARDABLE_API_KEYS, api_versions_response, unsupported_version_response,
    };
    pub use crate::shards::call::{ShardCall, ShardCallResult};
    pub use crate::shards::config::WorkerConfig;
    pub use crate::shards::lease::LeaseClock;
    pub use crate::shards::runner::ShardRunner;
}
