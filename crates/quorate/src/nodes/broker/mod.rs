//! A broker with the user's storage, or a worker with the user's owner of shards.
//!
//! | Runs on | Part | File |
//! |---|---|---|
//! | the event loop | the `BrokerNode`: registration, heartbeats, the metadata log, requests to controllers | `hosted_node.rs` |
//! | the socket thread | the node's connections to controllers; those of a controller in this process | `socket_thread.rs` |
//! | the storage thread | the jobs of the `ReplicaStorage`, one at a time; the clean-shutdown files | `storage_thread.rs` |
//! | the publisher thread | the user's `MetadataPublisher`, if there is one | `publisher_thread.rs` |
//! | the user's tasks | TLS, frames, SASL, routing, Produce and Fetch | `connection.rs`, `session.rs` |
//! | the user's runtime | the calls of a `ShardOwner`, concurrently | `shards/worker.rs` |
//!
//! The event loop publishes an immutable router, which the user's tasks read without a lock. They
//! send it a message only for what needs the active controller.

mod cluster_id;
mod connection;
mod connection_log;
mod handle;
pub(crate) mod hosted_node;
pub(crate) mod listeners;
mod publisher_thread;
mod session;
pub(crate) mod socket_thread;
mod spec;
pub(crate) mod start;
mod storage_thread;

pub use connection::ClientConnection;
pub use handle::{BrokerHandle, RunningBroker};
pub use session::{Routed, Session};
pub use spec::{BrokerListener, BrokerSpec};
