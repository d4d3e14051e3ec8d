//! An internal crate, whose API can change in any release: depend on `quorate` or `quorate-service`
//! instead.
//!
//! Every node of a replicated service must connect Raft to a log, to snapshots and to its peers.
//! This crate does that once, for any state machine and without I/O. Kafka's controllers and
//! `quorate-service` are both built on it.
//!
//! A node is one plain struct. Its inputs are network frames, disk results and the time. Its
//! outputs are frames to send, disk requests and connections to open. A node uses no threads and no
//! `async`, and is deterministic: the same inputs at the same times produce the same outputs. A
//! simulator can therefore run exactly the code that the runtime (`quorate-runtime`) runs.
//!
//! - [`io::Node`] is the interface to a driver: [`NodeInput`](io::NodeInput)s,
//!   [`NodeOutput`](io::NodeOutput)s, events and a deadline.
//! - [`replica::Replica`] combines the quorum with the engine. Its [`Codec`](replica::Codec) stores
//!   the records and snapshots of a state machine.
//! - [`quorum::Quorum`] wraps Raft: it supplies the encoded batches, translates between Raft's
//!   messages and Kafka's, and tracks the addresses of the peers.
//! - [`batch_cache`] keeps the newest batches in memory.
//! - [`disk::DiskWorker`] executes the [`DiskJob`](disk::DiskJob)s of a node on its files.
//! - [`storage_monitor::StorageMonitor`] detects a disk that is slow, hangs or fills up, and files
//!   that are lost.
//! - [`snapshots`] schedules the snapshots that a node writes.
//! - [`connection_pool::ConnectionPool`] manages the outgoing connections to other nodes.
//! - [`accepted_connections::AcceptedConnections`] manages the incoming connections, and keeps
//!   their responses in order.
//! - [`sasl_logins::SaslLogins`] authenticates the accepted connections.
//! - [`events`] and [`metrics`] define the events and metrics that are common to all nodes.
//! - [`certificates`] describes the certificates that a node has loaded.
//! - [`bootstrap`] decides whether a node with an empty directory bootstraps a cluster, joins one,
//!   or waits.
//! - [`recovery`] restarts a cluster from a surviving log after the quorum is lost.
//! - [`startup`] turns the recovered state of a log directory into the initial state of Raft.
//!
//! # Example
//!
//! This node echoes every frame back to its sender. `quorate-runtime` can run the same node on real
//! sockets.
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
//!             NodeInput::Frame { conn, frame } => {
//!                 self.0.push_back(NodeOutput::Send { conn, frame })
//!             }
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
pub mod loggers;
pub mod metrics;
pub mod quorum;
mod quorum_log;
pub mod recovery;
pub mod replica;
pub mod responder;
mod response_timer;
pub mod sasl_logins;
mod snapshot_files;
pub mod snapshots;
pub mod startup;
pub mod storage_monitor;
mod sync_timer;
