//! The metadata control plane of a Kafka cluster (KRaft).
//!
//! This crate re-exports the other crates: each module below is one of them under a shorter name. If
//! you need only one, such as Raft without I/O or Kafka's wire format, depend on that crate instead.
//! `docs/architecture.md` in the repository describes the crates and their dependencies.
//!
//! The program `quorate` is in the crate `quorate-cli`. With the feature `tls`, nodes and clients can encrypt their
//! connections. With the feature `properties`, the module `settings` reads Kafka's properties files. With the
//! feature `http`, a controller can serve probes, metrics and a status page.
//!
//! | To … | start with |
//! |---|---|
//! | run a controller in a process | [`ControllerSpec`] |
//! | build a broker with your own storage | [`BrokerSpec`], [`broker::replicas::ReplicaStorage`] |
//! | run a node without threads and sockets | [`kafka_node::controller::ControllerNode`] |
//! | handle requests like Kafka's controller | [`kafka::KafkaController`] |
//! | add requests and tables of your own to the controller | [`manager::Manager`], [`manager::ManagerClient`] |
//! | compose your own controller from its managers | [`controller::ControllerContext`] |
//! | read metadata | [`metadata::MetadataImage`] |
//! | follow the metadata of a running cluster | [`Observer`] |
//! | find the leader of a partition, or send any request | [`client::Client`], [`client::blocking`] |
//! | read the metadata in a log directory | [`metadata::directory::StoredMetadata`] |
//! | place replicas differently | [`placement::ReplicaPlacer`], and [`kafka::Plugins`] to run it |
//! | replicate your own state machine | [`engine::CommandHandler`] in a [`node::replica::Replica`] |
//! | check the value of one of Kafka's configuration keys | [`config::config_key`] |
//! | read and write Kafka's protocol and files | [`protocol`], [`storage`] |
//!
//! # Example
//!
//! A broker registers and is unfenced, and a topic is created. `engine::SingleNode` (feature `test-util`) commits
//! every record at once; a real controller replicates the records with Raft.
//!
//! ```
//! use quorate::kafka::{
//!     Command, ControllerConfig, ControllerResponse, KafkaController, RequestContext,
//! };
//! use quorate::kafka::ControllerRequest;
//! use quorate::engine::SingleNode;
//! use quorate::protocol::messages::{
//!     BrokerHeartbeatRequest, BrokerRegistrationRequest, CreateTopicsRequest,
//!     broker_registration::{Feature, Listener}, create_topics::CreatableTopic,
//! };
//! use quorate::types::{NodeId, Uuid};
//!
//! let config = ControllerConfig::new(NodeId(1), "example");
//! let mut kafka = SingleNode::new(KafkaController::new(config), 7);
//! let mut execute = |request: ControllerRequest| {
//!     let latest = request.api_key().versions().unwrap().max;
//!     let context = RequestContext::anonymous(latest, kafka.now());
//!     let response = kafka.execute(Command { context, request });
//!     (response, kafka.state().clone(), kafka.end())
//! };
//!
//! let features = quorate::kafka::features::SUPPORTED_FEATURES;
//! let registration = BrokerRegistrationRequest {
//!     broker_id: 4,
//!     cluster_id: "example".into(),
//!     incarnation_id: Uuid::from_bytes([1; 16]),
//!     listeners: vec![Listener {
//!         name: "PLAINTEXT".into(), host: "localhost".into(), port: 9092, ..Default::default()
//!     }],
//!     features: features.iter().map(|feature| Feature {
//!         name: feature.name.into(),
//!         min_supported_version: feature.min,
//!         max_supported_version: feature.max,
//!         ..Default::default()
//!     }).collect(),
//!     log_dirs: vec![Uuid::from_bytes([2; 16])],
//!     ..Default::default()
//! };
//! let (response, image, end) = execute(registration.into());
//! let Ok(ControllerResponse::BrokerRegistration(registered)) = response else { unreachable!() };
//! assert!(image.broker(NodeId(4)).unwrap().fenced);
//!
//! // A heartbeat that reports the broker's registration as applied unfences the broker.
//! let heartbeat = BrokerHeartbeatRequest {
//!     broker_id: 4,
//!     broker_epoch: registered.broker_epoch,
//!     current_metadata_offset: end.0 - 1,
//!     ..Default::default()
//! };
//! let (_, image, _) = execute(heartbeat.into());
//! assert!(!image.broker(NodeId(4)).unwrap().fenced);
//!
//! let topic = CreatableTopic {
//!     name: "orders".into(), num_partitions: 3, replication_factor: 1, ..Default::default()
//! };
//! let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
//! let (_, image, _) = execute(request.into());
//! assert_eq!(image.topics().by_name("orders").unwrap().partition_count(), 3);
//! assert_eq!(image.topics().leaders_on(NodeId(4)).count(), 3);
//! ```
#![forbid(unsafe_code)]

pub mod backup;
pub mod health;
pub mod loggers;
pub mod manager;
mod nodes;
#[cfg(feature = "properties")]
pub mod settings;

#[cfg(feature = "tls")]
pub use nodes::controller::certificates::CertificateError;
pub use nodes::{
    BrokerHandle, BrokerListener, BrokerSpec, ClientConnection, ControllerSpec, FormatOptions,
    ListenerSecurity, ListenerSpec, MetadataUpdate, MetadataWatch, Observer, ObserverError,
    ObserverSpec, Routed, RunningBroker, RunningNode, Session,
};
#[doc(inline)]
pub use quorate_kafka_node::broker::routing::{ClientRequest, SessionError};
#[doc(inline)]
pub use quorate_node::bootstrap::StartMode;
#[doc(inline)]
pub use quorate_runtime::{DirectoryError, NodeError, StartError};
#[doc(inline)]
pub use quorate_types::NodeId;

#[doc(inline)]
pub use quorate_broker as broker;
#[doc(inline)]
pub use quorate_client as client;
#[doc(inline)]
pub use quorate_config as config;
#[doc(inline)]
pub use quorate_controller as controller;
#[doc(inline)]
pub use quorate_engine as engine;
#[doc(inline)]
pub use quorate_kafka as kafka;
#[doc(inline)]
pub use quorate_kafka_node as kafka_node;
#[doc(inline)]
pub use quorate_metadata as metadata;
#[doc(inline)]
pub use quorate_node as node;
#[doc(inline)]
pub use quorate_placement as placement;
#[doc(inline)]
pub use quorate_protocol as protocol;
#[doc(inline)]
pub use quorate_raft as raft;
#[doc(inline)]
pub use quorate_runtime as runtime;
#[doc(inline)]
pub use quorate_sasl as sasl;
#[doc(inline)]
pub use quorate_storage as storage;
#[doc(inline)]
pub use quorate_types as types;

/// The text of an error in a response. The binary uses it too.
#[doc(hidden)]
pub fn error_text(code: quorate_types::ErrorCode, message: &Option<String>) -> String {
    match message.as_deref() {
        Some(message) if !message.is_empty() => format!("{message} ({code})"),
        _ => code.to_string(),
    }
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
