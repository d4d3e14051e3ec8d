//! KRaft, the metadata control plane of Apache Kafka, as Rust crates.
//!
//! The machines of a distributed system must agree on which machines are alive, where each
//! partition of the data is stored, and which copy leads. quorate keeps this metadata in a log that
//! a few *controllers* replicate with Raft. The *brokers*, which hold the data, register with the
//! controllers, send heartbeats, and follow the log.
//!
//! Four crates do this work without any I/O. They are re-exported here, and you can use each alone:
//!
//! | Crate | Its job | Start with |
//! |---|---|---|
//! | [`raft`] | replicates a log, and tracks what is committed | [`raft::StoredRaft`] |
//! | [`controller`] | detects dead brokers, places replicas, elects leaders | [`controller::QuorumController`] |
//! | [`metadata`] | turns the log into immutable images and deltas | [`metadata::Loader`] |
//! | [`broker`] | registers a node, sends heartbeats, shuts down gracefully | [`broker::Broker`] |
//!
//! This crate runs them in your program, on real sockets and disks and with Kafka's protocol. It
//! also adds *shards*, which are partitions without replicas, and the *workers* that own them.
//!
//! | To … | start with |
//! |---|---|
//! | run controllers in your process | [`ControllerSpec`] |
//! | run a controller on your own transport and storage | [`controller::RaftController`], [`raft::StoredRaft`] |
//! | add your own request types and replicated tables to the controllers | [`controller::manager`], [`ManagerClient`] |
//! | keep a replicated, durable log for each partition | the module `store` |
//! | run a Kafka broker with your own replicated storage | [`BrokerSpec`] |
//! | follow the metadata of a running cluster | [`ObserverSpec`] |
//! | assign each shard to one worker | [`shards`] |
//! | route your own requests to the owner of a shard or the leader of a partition | [`routing`] |
//! | drain or label a worker, move a shard, or end a quarantine | [`admin`] |
//! | take a backup, or check whether a node can be stopped safely | [`backup`], [`health`] |
//! | recover from the loss of most controllers | [`recovery`] |
//! | find the leader of a partition, or send any request | [`client::Client`] |
//! | customize replica placement, topic policies or authorization | [`placement`], [`controller::Plugins`] |
//! | replicate a state machine that has no workers | the crate `quorate-service` |
//!
//! Every kind of node has the same life cycle: create a spec, configure the spec, await `start`,
//! and finally await `shutdown`. A node runs partly on your tokio runtime and partly on its own
//! threads, and [logs](loggers) with `tracing`.
//!
//! # A controller with a manager, and a worker
//!
//! A *manager* is your code inside the controllers. It handles your requests on the active
//! controller (the Raft leader), and stores its state in tables that are replicated to every
//! worker. In this example, a client adds a route to a table, and a worker waits until the route
//! arrives:
//!
//! ```
//! use quorate::controller::manager::{Manager, Tx};
//! use quorate::controller::{ApiError, Plugins};
//! use quorate::metadata::Table;
//! use quorate::shards::WorkerSpec;
//! use quorate::{ControllerSpec, ManagerClient};
//!
//! const ROUTES: Table<String, String> = Table::new("routes");
//!
//! struct Router;
//!
//! impl Manager for Router {
//!     type Request = (String, String);
//!     type Response = ();
//!
//!     fn handle(&self, tx: &mut Tx<'_>, (name, address): Self::Request) -> Result<(), ApiError> {
//!         tx.put(ROUTES, &name, &address)
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let data = directory.path();
//! let mut spec = ControllerSpec::standalone(data.join("controller"), "127.0.0.1:0")?;
//! spec.config.plugins = Plugins::default().with_manager(Router);
//! let controller = spec.start().await?;
//! let address = controller.address().to_string();
//!
//! // This worker has no shards, so it needs no code that opens them.
//! let worker = WorkerSpec::new(&address)?.start(()).await?;
//!
//! let client = ManagerClient::<Router>::new(&address)?;
//! client.call(&("search".into(), "10.0.0.7:80".into())).await?;
//!
//! let mut changes = worker.watch();
//! while let Some(metadata) = changes.next().await {
//!     if ROUTES.get(&metadata.image, "search")?.is_some() {
//!         break;
//!     }
//! }
//!
//! worker.leave().await?;
//! controller.shutdown().await?;
//! # Ok(()) }
//! ```
//!
//! # Three controllers with TLS, and a backup
//!
//! Each of the three machines runs this code with its own node id. On the first start, all three
//! controllers must be running, and controller 1 needs the permission to bootstrap the cluster.
//! After that, any two of them keep the cluster available. The example needs the feature `tls`.
//!
//! ```no_run
//! use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
//! use quorate::{ControllerSpec, NodeId, StartMode};
//!
//! # async fn run(id: i32, is_first_start: bool) -> Result<(), Box<dyn std::error::Error>> {
//! let mode = if is_first_start { StartMode::BootstrapOrJoin } else { StartMode::Auto };
//! let mut spec = ControllerSpec::new(NodeId(id), "data", "a:9093,b:9093,c:9093")?
//!     .with_start_mode(mode)
//!     .with_tls_files("controller.pem", "ca.pem")?;
//! let super_users = ["CN=controller", "CN=admin"].map(Principal::user);
//! spec.config.authorizer = Some(AuthorizerConfig::new(super_users));
//! let controller = spec.start().await?;
//!
//! // The first metadata shows that the cluster exists.
//! controller.watch().next().await;
//! controller.backup("metadata.backup").await?;
//! # Ok(()) }
//! ```
//!
//! Add a manager to `config.plugins`, as above. Workers, observers and clients get their
//! certificates from `tls::watch_pem_files`. Pass the result to `with_client_security`, which
//! every spec and client has. Only the low-level [`client::Client`] takes its
//! [`connection_config`](ClientSecurity::connection_config) instead.
//!
//! # Features
//!
//! | Feature | adds |
//! |---|---|
//! | `tls` | the module `tls`, and `ControllerSpec::with_tls_files` |
//! | `properties` | Kafka's properties files: the module `settings`, and `from_properties` of the specs |
//! | `key-stores` | `tls` and `properties`, and the JKS, PKCS #12 and PEM stores that properties files name |
//! | `http` | probes, metrics and a status page: `ControllerSpec::with_http_server` |
//! | `store` | the module `store`: replicated logs for your own system |
//! | `serde` | serialization of ids, such as a `TopicId`, and of the messages of Raft and of replicas |
//! | `test-util` | helpers for your tests, such as `ManagerHarness` |
//! | `conformance` | test suites for your implementations of the traits |
//!
//! The feature `tls` enables the provider `ring` of rustls. If your program also enables the
//! default provider, its own `ClientConfig::builder()` panics, because rustls cannot choose. To
//! avoid that, call `rustls::crypto::ring::default_provider().install_default()` at the start of
//! `main`.
//!
//! # The supporting crates
//!
//! [`engine`], [`placement`], [`protocol`], [`storage`], [`client`] and [`types`] can also be used
//! alone. The `quorate` binary is in the crate `quorate-cli`.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod admin;
pub mod backup;
mod box_future;
mod broker_identity;
#[cfg(feature = "tls")]
mod certificates;
mod client_options;
pub mod health;
mod manager_client;
mod nodes;
pub mod recovery;
pub mod routing;
mod sequence;
#[cfg(feature = "properties")]
pub mod settings;
pub mod shards;
mod stock_logs;
#[cfg(feature = "store")]
pub mod store;
#[cfg(feature = "tls")]
mod tls_stream;

#[cfg(feature = "tls")]
pub use certificates::CertificateError;
pub use manager_client::{ManagerCallError, ManagerClient};
pub use nodes::{
    BrokerHandle, BrokerListener, BrokerSpec, ClientConnection, ControllerSpec, FormatOptions,
    ListenerSecurity, ListenerSpec, MetadataUpdate, MetadataWatch, ObserverError, ObserverSpec,
    Routed, RunningBroker, RunningController, RunningObserver, Session,
};
#[doc(inline)]
pub use quorate_broker as broker;
#[doc(inline)]
pub use quorate_client as client;
#[doc(inline)]
pub use quorate_controller as controller;
#[doc(inline)]
pub use quorate_engine as engine;
#[doc(inline)]
pub use quorate_kafka_node::broker::routing::{ClientRequest, RouterConfig, SessionError};
#[doc(inline)]
pub use quorate_kafka_node::events::{KafkaEvent, PublishedMetadata};
#[doc(inline)]
pub use quorate_metadata as metadata;
#[doc(inline)]
pub use quorate_node::bootstrap::StartMode;
#[doc(inline)]
pub use quorate_node::events::{ConnectionErrorKind, NodeEvent};
#[doc(inline)]
pub use quorate_node::io::{NodeFailure, Now};
#[doc(inline)]
pub use quorate_node::loggers;
#[doc(inline)]
pub use quorate_node::quorum::Divergence;
#[doc(inline)]
pub use quorate_node::snapshots::SnapshotConfig;
#[doc(inline)]
pub use quorate_node::startup::VoteLost;
#[doc(inline)]
pub use quorate_placement as placement;
#[doc(inline)]
pub use quorate_protocol as protocol;
#[doc(inline)]
pub use quorate_raft as raft;
#[cfg(feature = "http")]
#[doc(inline)]
pub use quorate_runtime::http::HttpServer;
#[doc(inline)]
pub use quorate_runtime::{
    ClientSecurity, Clock, ConnectionQuotaConfig, DirectoryError, Limits, ListenerQuotas,
    NodeError, StartError,
};
#[doc(inline)]
pub use quorate_storage as storage;
#[doc(inline)]
pub use quorate_types as types;
#[doc(inline)]
pub use quorate_types::NodeId;

/// The audit events of a controller: who has changed what, and who was denied. They arrive as
/// [`KafkaEvent`]s.
pub mod audit {
    #[doc(inline)]
    pub use quorate_kafka_node::audit::{
        AuditEntry, AuditEvent, AuditResult, Caller, SuppressedLines,
    };
}

/// The metrics of a running node, for your own monitoring. Read them through
/// [`RunningController::metrics`] or [`RunningBroker::metrics`].
pub mod metrics {
    #[doc(inline)]
    pub use quorate_kafka_node::health::OverdueShards;
    #[doc(inline)]
    pub use quorate_kafka_node::metrics::{
        BrokerRegistrationMetrics, BrokerRegistrationState, ControllerCounts, ControllerMetrics,
        KafkaMetrics,
    };
    #[doc(inline)]
    pub use quorate_node::metrics::{
        ChannelMetrics, EventLoopMetrics, Histogram, Latency, NodeMetrics, QuorumMetrics,
        Readiness, RequestMetrics, SnapshotMetrics, StorageFault, StorageMetrics, VoterMetrics,
    };
    #[doc(inline)]
    pub use quorate_runtime::MetricsReader;
}

/// Authentication with SASL PLAIN and SCRAM: the users that a [listener](ListenerSecurity) accepts,
/// and the credentials that a [client](ClientSecurity) presents.
pub mod sasl {
    #[doc(inline)]
    pub use quorate_sasl::{
        Credentials, Mechanism, MechanismConfig, Nonces, SaslConfig, ScramHash, Secret,
    };
}

/// TLS settings for a [listener](ListenerSecurity) and for a [client](ClientSecurity), and mutual
/// TLS [on your own sockets](tls::TlsStream). This module needs the feature `tls`.
#[cfg(feature = "tls")]
pub mod tls {
    #[doc(inline)]
    pub use quorate_runtime::tls::{
        ClientAuth, ClientTls, KeyStore, ServerTls, TlsError, TlsOptions, TrustStore,
        trust_from_pem,
    };

    pub use crate::certificates::watch_pem_files;
    pub use crate::tls_stream::TlsStream;
}

/// For `quorate topics elect`. This module can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::stock_logs::{StockBroker, StockLog};
}

/// Runs the code in the README and the documentation as doctests.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../../../docs/follow.md")]
    struct Follow;
    #[doc = include_str!("../../../docs/shards.md")]
    struct Shards;
}
