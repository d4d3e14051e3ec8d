//! An internal crate, whose API can change in any release: depend on `quorate` instead.
//!
//! A simulation only finds real bugs if it runs the production code. This crate therefore assembles
//! Kafka's controllers and brokers as complete nodes without I/O, which both the runtime and the
//! simulator can drive.
//!
//! Each node is one plain struct that implements [`Node`](quorate_node::io::Node). The parts that
//! are not specific to Kafka, such as the quorum, the disk jobs and the connections, are in
//! `quorate_node`.
//!
//! - [`controller::ControllerNode`] combines a replica of Kafka's controller logic with the
//!   listeners of a controller.
//! - [`observer::ObserverNode`] follows the metadata log without voting, and builds metadata
//!   images.
//! - [`broker::BrokerNode`] combines an observer, the metadata cache, and the listener for clients.
//!   It forwards changes of the metadata to the active controller. [`broker::routing`] routes the
//!   requests of clients, on any thread.
//! - [`codec::KafkaCodec`] stores the metadata records in Kafka's format.
//! - [`events`] and [`metrics`] define what these nodes report, using Kafka's names.
//! - [`health`] finds the problems of a cluster.
//! - [`audit`] records who changed what, and whose requests were denied.
//! - [`startup`] reads the files that a node needs at startup from its log directory, apart from
//!   the log itself.
//!
//! Controllers and brokers both guarantee:
//! - **A change is acknowledged only after it is durable and visible.** A node publishes a metadata
//!   image before it sends the responses that report the image's changes.
//! - **Each request receives one response, in request order** on its connection. Otherwise the node
//!   closes the connection.
//! - **An invalid request closes its connection**, and never stops the node.
//! - **A failed disk write is fatal.** The node acknowledges no further records, and reports the
//!   reason.
//!
//! # Example
//!
//! This loop drives a single-node quorum with an in-memory disk until the controller is active:
//!
//! ```
//! use std::{collections::VecDeque, path::Path, sync::Arc};
//! use quorate_controller::{ControllerConfig, QuorumController};
//! use quorate_engine::EngineConfig;
//! use quorate_raft::Config;
//! use quorate_node::disk::DiskWorker;
//! use quorate_node::io::{NodeInput, Node, Now, NodeOutput};
//! use quorate_node::quorum::QuorumConfig;
//! use quorate_node::snapshots::SnapshotConfig;
//! use quorate_node::startup::initial_raft_state;
//! use quorate_kafka_node::controller::{
//!     SecurityConfig, ControllerNode, ControllerNodeConfig, ControllerRegistrationConfig,
//! };
//! use quorate_storage::{LogConfig, MetadataLog, vfs::MemVfs};
//! use quorate_types::{
//!     DirectoryId, IncarnationId, MonoTime, NodeId, ReplicaKey, Rng, Uuid, VoterSet, WallTime,
//! };
//!
//! let disk = Arc::new(MemVfs::new());
//! let (log, recovered) = MetadataLog::open(disk, Path::new("/log"), LogConfig::default())?;
//! let voters = Some(VoterSet::of_ids([1]));
//! let boot = initial_raft_state(&recovered, voters, true)?;
//! let mut worker = DiskWorker::new(log);
//!
//! let me = ReplicaKey::new(NodeId(1), Some(DirectoryId(Uuid::from_bytes([1; 16]))));
//! let config = ControllerNodeConfig {
//!     quorum: QuorumConfig {
//!         raft: Config::new(me),
//!         cluster_id: "example".into(),
//!         listener: "CONTROLLER".into(),
//!         bootstrap_servers: Vec::new(),
//!         batch_cache_bytes: 1 << 20,
//!         snapshots: SnapshotConfig::default(),
//!     },
//!     controller: QuorumController::new("example", ControllerConfig::default()),
//!     engine: EngineConfig::default(),
//!     registration: ControllerRegistrationConfig {
//!         incarnation: IncarnationId(Uuid::from_bytes([2; 16])),
//!         listeners: Vec::new(),
//!     },
//!     security: SecurityConfig::default(),
//! };
//! let mut now = Now { mono: MonoTime::ZERO, wall: WallTime(1_700_000_000_000) };
//! let mut node = ControllerNode::new(config, boot, Rng::new(7), now)?;
//!
//! let mut inputs = VecDeque::new();
//! while !node.is_active() {
//!     // One round: all inputs, one `drive`, all events and outputs.
//!     while let Some(input) = inputs.pop_front() {
//!         node.handle(now, input);
//!     }
//!     node.drive(now);
//!     while let Some(event) = node.poll_event() {
//!         println!("{event}"); // active controller in epoch 1, …
//!     }
//!     let mut jobs = Vec::new();
//!     while let Some(output) = node.poll() {
//!         // A quorum of one needs no connections and frames.
//!         if let NodeOutput::Disk(job) = output {
//!             jobs.push(job);
//!         }
//!     }
//!     inputs.extend(worker.execute_jobs(jobs).into_iter().map(NodeInput::Disk));
//!     // No input: advance the time.
//!     if inputs.is_empty() {
//!         now.mono = node.deadline().unwrap_or(now.mono).max(now.mono);
//!     }
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]

pub mod audit;
pub mod broker;
pub mod codec;
pub mod controller;
mod delta_events;
pub mod events;
pub mod health;
pub mod metrics;
pub mod observer;
pub mod quorum_info;
pub mod recovery;
pub mod startup;

/// Formats the error in a response for an operator: the message if there is one, and the error
/// code.
pub fn error_text(code: quorate_types::ErrorCode, message: &Option<String>) -> String {
    match message.as_deref() {
        Some(message) if !message.is_empty() => format!("{message} ({code})"),
        _ => code.to_string(),
    }
}
