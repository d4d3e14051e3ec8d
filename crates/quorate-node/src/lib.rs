//! An internal crate, whose API can change in any release: depend on `quorate` or `quorate-service` instead.
//!
//! One node of a replicated service, without I/O and for any state machine.
//!
//! A node is one plain struct that receives frames, disk results and the time, and returns frames, disk
//! requests and connections to make. There is no thread and no `async`, and the same inputs at the same times
//! give the same outputs. So a simulator runs exactly the code that the runtime (`quorate-runtime`) runs.
//!
//! - [`io::Node`] is the interface to a driver: [`NodeInput`](io::NodeInput)s, [`NodeOutput`](io::NodeOutput)s, events and a
//!   deadline.
//! - [`replica::Replica`] combines the quorum with the engine. Its [`Codec`](replica::Codec) stores the records
//!   and snapshots of a state machine.
//! - [`quorum::Quorum`] connects Raft to the encoded batches, to Kafka's messages, and to the addresses of
//!   its peers.
//! - [`batch_cache::BatchCache`] keeps the newest batches in memory.
//! - [`disk::DiskWorker`] executes the [`DiskJob`](disk::DiskJob)s of a node on its files.
//! - [`storage_monitor::StorageMonitor`] notices a disk that hangs or fills up, and files that are lost.
//! - [`snapshots`] schedules the snapshots that a node writes.
//! - [`connection_pool::ConnectionPool`] has the connections to other nodes,
//!   [`accepted_connections::AcceptedConnections`] the accepted ones and the order of their responses.
//! - [`sasl_logins::SaslLogins`] authenticates the accepted connections.
//! - [`events`] and [`metrics`] are those that all nodes have.
//! - [`certificates`] describes the certificates that a node has loaded.
//! - [`bootstrap`] decides whether a node with an empty directory bootstraps a cluster, joins one, or waits.
//! - [`recovery`] continues a log whose quorum is lost.
//! - [`startup`] turns the recovered state of a log directory into the initial state of Raft.
//!
//! # Example
//!
//! A node that returns every frame to its sender. `quorate-runtime` runs it on real sockets.
//!
//! ```
//! use std::collections::VecDeque;
//! use quorate_node::events::NodeEvent;
//! use quorate_node::io::{ConnId, NodeInput, Node, Now, NodeOutput};
//! use quorate_node::metrics::NodeMetrics;
//! use quorate_types::{MonoTime, WallTime};
//!
//! #[derive(Default)]
//! struct Echo(VecDeque<NodeOutput>);
//!
//! impl Node for Echo {
//!     type Event = NodeEvent;
//!     type Metrics = NodeMetrics;
//!
//!     fn handle(&mut self, _: Now, input: NodeInput) {
//!         match input {
//!             NodeInput::Frame { conn, frame } => self.0.push_back(NodeOutput::Send { conn, frame }),
//!             NodeInput::Shutdown => self.0.push_back(NodeOutput::Stopped { fault: None }),
//!             _ => {}
//!         }
//!     }
//!     fn drive(&mut self, _: Now) {}
//!     fn poll(&mut self) -> Option<NodeOutput> {
//!         self.0.pop_front()
//!     }
//!     fn deadline(&self) -> Option<MonoTime> {
//!         None
//!     }
//! }
//!
//! let now = Now { mono: MonoTime::ZERO, wall: WallTime(1_700_000_000_000) };
//! let mut echo = Echo::default();
//! echo.handle(now, NodeInput::Frame { conn: ConnId::Accepted(1), frame: "hello".into() });
//! echo.drive(now);
//! assert!(matches!(echo.poll(), Some(NodeOutput::Send { frame, .. }) if frame == "hello"));
//! ```
#![forbid(unsafe_code)]

pub mod accepted_connections;
mod append_backlog;
pub mod background;
pub mod batch_cache;
pub mod bootstrap;
pub mod certificates;
mod codec_error;
pub mod connection_pool;
pub mod disk;
pub mod events;
pub mod io;
pub mod log_rate_limit;
pub mod metrics;
pub mod quorum;
mod quorum_log;
pub mod recovery;
pub mod replica;
pub mod responder;
pub mod sasl_logins;
mod snapshot_files;
mod snapshot_trigger;
pub mod snapshots;
pub mod startup;
pub mod storage_monitor;
mod unconfirmed_responses;
