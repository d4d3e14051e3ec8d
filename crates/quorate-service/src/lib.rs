//! Turns your state machine into a highly available service that is replicated with Raft.
//!
//! Some state, such as locks, counters or configuration, must stay consistent and available when a
//! machine fails. With this crate you write only the state machine. The crate stores the state
//! durably on several machines, usually three, and provides failover, snapshots, linearizable reads
//! and a client that finds the leader.
//!
//! Implement [`StateMachine`], and start a [`ServiceSpec`] on each machine. You can then submit
//! requests on any of those machines, or from elsewhere through a [`Client`]:
//!
//! ```
//! use quorate_service::prelude::*;
//!
//! /// A counter that never goes below zero.
//! struct Counter;
//!
//! impl StateMachine for Counter {
//!     type State = i64;
//!     type Record = i64;
//!     type Request = i64;
//!     type Response = Result<i64, String>;
//!
//!     fn apply(count: &mut i64, change: &i64) {
//!         *count += change;
//!     }
//!
//!     fn snapshot(count: i64) -> impl Iterator<Item = i64> + Send + 'static {
//!         std::iter::once(count)
//!     }
//!
//!     fn handle(
//!         &self,
//!         changes: &mut Changes<'_, Self>,
//!         change: &i64,
//!     ) -> Result<Self::Response, EarlyReturn> {
//!         if changes.state() + change < 0 {
//!             return Ok(Err("below zero".into()));
//!         }
//!         changes.push(*change)?;
//!         Ok(Ok(*changes.state()))
//!     }
//! }
//!
//! # let directory = tempfile::tempdir()?;
//! # let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
//! # let peers = format!("1@127.0.0.1:{port}");
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! // Usually there are three nodes, such as "1@a:7101,2@b:7101,3@c:7101", which bootstrap the
//! // service together.
//! // A single one has to be told to.
//! let peers: Peers = peers.parse()?;
//! let spec = ServiceSpec::new(Counter, NodeId(1), directory.path(), &peers);
//! let counter = spec.with_start_mode(StartMode::Standalone).start().await?;
//! assert_eq!(counter.submit(5).await?, Ok(5));
//! assert_eq!(counter.submit(-7).await?, Err("below zero".into()));
//! assert_eq!(counter.read().await?.state, 5);
//! counter.shutdown().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Guarantees
//! - A response is sent only after a majority of the nodes has the request's records on disk.
//! - A request takes effect once, even if the client retries the request because the outcome is
//!   unknown.
//! - [`RunningService::read`] reflects every change that was acknowledged before the read began,
//!   even after a failover.
//! - A node that is killed restarts from its files. A node that has lost its files rejoins the
//!   cluster.
//! - Each deployment has a random id, and rejects nodes from other deployments.
//!
//! # Limits
//! Without the feature `tls`, connections are neither encrypted nor authenticated. Anyone who can
//! connect to a node's port in [`Peers`] can then read and change the log, so allow only the other
//! nodes to reach that port. Clients connect to a separate address ([`RunningService::listen`]),
//! which accepts only requests to the service.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod backup;
mod client;
mod client_connections;
mod client_request;
mod completed_requests;
#[cfg(feature = "conformance")]
pub mod conformance;
mod directory;
mod encoding;
mod event_log;
mod forwarder;
mod leadership;
mod listeners;
mod member;
mod open_access;
mod peers;
mod service;
mod service_node;
#[cfg(feature = "simulation")]
pub mod simulation;
mod spec;
mod state_dropper;
mod state_machine;
mod state_versions;
#[cfg(feature = "tls")]
mod tls;
mod unknown_fields;

pub use backup::{BackupError, backup_from_directory, restore};
pub use client::{Client, RequestError};
pub use completed_requests::ServiceRequestId;
pub use im::OrdMap;
pub use leadership::Leadership;
pub use peers::{InvalidPeers, Peers};
pub use quorate_engine::EarlyReturn;
#[doc(inline)]
pub use quorate_node::bootstrap::StartMode;
#[doc(inline)]
pub use quorate_node::io::NodeFailure;
#[doc(inline)]
pub use quorate_node::quorum::Divergence;
#[doc(inline)]
pub use quorate_node::replica::CodecError;
#[doc(inline)]
pub use quorate_node::startup::VoteLost;
#[cfg(feature = "tls")]
#[doc(inline)]
pub use quorate_runtime::tls::{ClientTls, KeyStore, TlsOptions, TrustStore, trust_from_pem};
#[doc(inline)]
pub use quorate_runtime::{ClientSecurity, DirectoryError, NodeError, StartError};
pub use quorate_types::{Epoch, NodeId, Offset, OffsetAndEpoch};
pub use service::{CommittedState, RunningService, Watch};
pub use spec::ServiceSpec;
pub use state_machine::{Changes, EncodingError, StateMachine};
#[cfg(feature = "tls")]
pub use tls::{Tls, TlsError};

#[cfg(feature = "simulation")]
pub use simulation::Simulation;

/// Everything that a service needs.
pub mod prelude {
    #[cfg(feature = "simulation")]
    pub use quorate_types::Rng;
    pub use std::time::Duration;

    pub use serde::{Deserialize, Serialize};

    pub use crate::{
        Changes, Client, CommittedState, EarlyReturn, Epoch, NodeId, Offset, OrdMap, Peers,
        RequestError, RunningService, ServiceSpec, StartMode, StateMachine, Watch,
    };
}

/// Runs the code in the README and the documentation as doctests.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../../../docs/service.md")]
    struct ServicePage;
}
