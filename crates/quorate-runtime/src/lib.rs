//! An internal crate, whose API can change in any release: depend on `quorate` or `quorate-service`
//! instead.
//!
//! quorate's nodes are state machines without I/O. To run in production, a node needs threads,
//! sockets, files and timers, and this crate provides them.
//!
//! The runtime passes bytes and the time to any [`Node`](quorate_node::io::Node), and leaves all
//! decisions to the node. It runs Kafka's controllers and brokers, and the replicas of
//! `quorate-service`.
//!
//! A running node ([`NodeHandle`]) consists of:
//!
//! | Part | Task |
//! |---|---|
//! | the **event loop**, a thread | owns the node: passes inputs and the time to the node, reports its events, and executes its outputs |
//! | the **disk thread** | owns the log: performs all queued writes, syncs once, and reports the results |
//! | the **background thread** | performs the file operations that no commit waits for |
//! | **tokio tasks** | own the sockets: read and write whole frames |
//! | a **handshake thread** for each listener with TLS | computes the TLS handshakes of accepted connections |
//!
//! These parts communicate through queues. All nodes in a process may share one tokio runtime, and
//! must share one [`Clock`].
//!
//! - [`LogDirectory`] opens a node's directory, and [`format_if_new`] formats a new directory.
//! - [`BootstrapDirectory`] opens a directory that may still be empty. A node with an empty
//!   directory bootstraps a new cluster or joins an existing cluster.
//! - [`NodeHandle`] starts a node, reads its metrics, and stops the node, either gracefully or as
//!   if it had crashed.
//! - [`message_channel`] delivers messages from other threads and tasks to a running node.
//! - [`FramedStream`] is a connection that is served by one of your tasks instead of by a node.
//! - [`PeerStream`] is a connection between two nodes of a store.
//! - `http` serves probes and metrics on a separate thread. It needs the feature `http`.
//! - `tls` configures the encryption of listeners and connections. It needs the feature `tls`.
//!
//! # Example
//!
//! This node echoes every frame back to its sender, on a real socket:
//!
//! ```
//! use std::collections::VecDeque;
//! use std::io::{Read, Write};
//! use std::net::{TcpListener, TcpStream};
//! use std::path::Path;
//! use std::sync::Arc;
//! use quorate_runtime::{Clock, Limits, ListenerSocket, NodeHandle, RuntimeConfig};
//! use quorate_node::disk::DiskWorker;
//! use quorate_node::events::NodeEvent;
//! use quorate_node::io::{NodeInput, Node, Now, NodeOutput};
//! use quorate_node::metrics::NodeMetrics;
//! use quorate_storage::{LogConfig, MetadataLog, vfs::MemVfs};
//! use quorate_types::MonoTime;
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
//! let listener = TcpListener::bind("127.0.0.1:0")?;
//! let (log, _) =
//!     MetadataLog::open(Arc::new(MemVfs::new()), Path::new("/"), LogConfig::default())?;
//! let tokio = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
//! let runtime =
//!     RuntimeConfig { tokio: tokio.handle(), clock: Clock::new(), limits: Limits::default() };
//! let node = NodeHandle::start(
//!     "echo",
//!     Echo::default(),
//!     DiskWorker::new(log),
//!     ListenerSocket::plaintext("ECHO", listener),
//!     &runtime,
//!     Box::new(|event| println!("{event}")),
//! )?;
//!
//! let mut client = TcpStream::connect(node.address())?;
//! // Each frame begins with its length.
//! client.write_all(b"\0\0\0\x05hello")?;
//! let mut response = [0; 9];
//! client.read_exact(&mut response)?;
//! assert_eq!(&response, b"\0\0\0\x05hello");
//!
//! node.shutdown()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod acceptor;
mod backup_output;
mod bind;
mod bootstrap_directory;
mod clock;
mod connection;
mod connection_quotas;
mod connector;
mod disk_thread;
mod event_loop;
mod fair_queue;
mod frame_buffer;
mod framed_stream;
mod host_monitor;
#[cfg(feature = "http")]
pub mod http;
mod inbox;
mod limits;
mod loaded_certificates;
mod log_directory;
mod loop_times;
mod memory_limit;
mod messages;
mod node_handle;
mod peer_stream;
mod request_memory;
mod rng;
mod slow_rounds;
mod start_error;
#[cfg(feature = "tls")]
pub mod tls;
#[cfg(not(feature = "tls"))]
#[path = "no_tls.rs"]
pub mod tls;

pub use backup_output::{BackupFile, BackupOutput};
pub use bind::{SocketOptions, bind_listener};
pub use bootstrap_directory::{
    BootstrapDirectory, empty_cluster_id, read_cluster_id, restored_cluster_id,
};
pub use clock::Clock;
pub use connection::EncryptedStream;
pub use connector::ClientSecurity;
pub use framed_stream::{FramedStream, StreamMemory};
pub use limits::{ConnectionQuotaConfig, Limits, ListenerQuotas};
pub use loaded_certificates::LoadedCertificates;
pub use log_directory::{BATCH_CACHE_BYTES, LogDirectory, format_if_new};
pub use messages::{MessageReceiver, MessageSender, message_channel};
pub use node_handle::{
    ListenerSocket, MetricsReader, NodeError, NodeHandle, OnEvent, RuntimeConfig, Sockets,
};
pub use peer_stream::{FrameReader, FrameWriter, PeerSocket, PeerStream};
pub use rng::{os_random_bytes, os_seeded_rng};
pub use start_error::{DirectoryError, StartError};
