//! A Kafka client for cluster metadata and administration.
//!
//! A program that talks to a Kafka cluster must find out which broker leads a partition, and must
//! notice when the leader changes. This crate tracks that metadata and manages the connections to
//! brokers and controllers. Use it to write administration tools, or as the base of a producer or
//! consumer.
//!
//! With the feature `transport`, a `Client` finds the leader of a partition and sends any request.
//! The client uses tokio, and the feature `tls` adds encryption with rustls. The module `blocking`
//! offers the same client without `async`.
//!
//! ```no_run
//! # #[cfg(feature = "transport")]
//! # async fn example() -> Result<(), quorate_client::ClientError> {
//! use quorate_client::Client;
//! use quorate_protocol::messages::DescribeClusterRequest;
//!
//! let client = Client::connect("localhost:9092").await?;
//! let leader = client.leader("orders", 3).await?;
//! println!("broker {} at {} leads orders-3", leader.id, leader.address);
//!
//! let cluster = client.send(&DescribeClusterRequest::default()).await?;
//! println!("{} brokers are running", cluster.brokers.len());
//! # Ok(())
//! # }
//! ```
//!
//! Without any features, the crate does no I/O, so you can use it with your own networking.
//! [`ConnectionProtocol`] implements the protocol of one connection, and [`ClientMetadata`] decides
//! when to request metadata.
//!
//! # Metadata
//!
//! [`ClientMetadata`] is the counterpart of `org.apache.kafka.clients.Metadata` for producers,
//! consumers and administrative clients. It decides:
//!
//! - **when to request metadata**: on demand, for a new topic, after an error that indicates a
//!   change of leadership ([`invalidates_metadata`]), and when the metadata is too old, but never
//!   before the back-off has elapsed;
//! - **which leader is current**: the one with the highest epoch, so an outdated response cannot
//!   replace a newer one;
//! - **when to bootstrap again**: if none of the known brokers responds (KIP-899, KIP-1102).
//!
//! [`ClientMetadata`] does no I/O: you pass in the time and the responses, and it returns the
//! requests to send. It has no method that waits. To wait for an update, check the metadata's
//! [`version`](ClientMetadata::version) after each response. Wait for a partition to appear in the
//! same way.
//!
//! In this example, a producer looks up the leader of a partition:
//!
//! ```
//! use quorate_client::{Address, ClientMetadataConfig, ClientMetadata, MissingMetadata};
//! use quorate_protocol::messages::MetadataResponse;
//! use quorate_protocol::messages::metadata::{
//!     MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
//! };
//! use quorate_types::{MonoTime, NodeId, Rng};
//!
//! let config = ClientMetadataConfig::new([Address::new("localhost", 9092)]);
//! let mut metadata = ClientMetadata::new(config, Rng::new(1));
//! let now = MonoTime::ZERO;
//!
//! metadata.add_topic(now, "orders");
//! assert_eq!(metadata.snapshot().check_partition("orders", 0), Err(MissingMetadata::Topic));
//!
//! let outbound = metadata.next_request(now).expect("an update is due");
//! assert_eq!(metadata.servers(), [Address::new("localhost", 9092)]);
//! let response = MetadataResponse {
//!     brokers: vec![MetadataResponseBroker {
//!         node_id: 4,
//!         host: "localhost".into(),
//!         port: 9094,
//!         ..Default::default()
//!     }],
//!     topics: vec![MetadataResponseTopic {
//!         name: Some("orders".into()),
//!         partitions: vec![MetadataResponsePartition {
//!             leader_id: 4,
//!             leader_epoch: 7,
//!             ..Default::default()
//!         }],
//!         ..Default::default()
//!     }],
//!     ..Default::default()
//! };
//! metadata.on_response(now, outbound.id, 13, &response);
//!
//! assert_eq!(metadata.snapshot().check_partition("orders", 0), Ok(()));
//! let leader = metadata.leader("orders", 0).node.expect("a leader");
//! assert_eq!((leader.id, leader.address.port), (NodeId(4), 9094));
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod backoff;
mod cluster_snapshot;
mod config;
mod connection_protocol;
mod leader_epochs;
mod lookup_problem;
mod metadata;
mod metadata_errors;
mod tracked_topics;
#[cfg(feature = "transport")]
mod transport;

pub use cluster_snapshot::{
    BrokerEndpoint, ClusterSnapshot, MissingMetadata, PartitionInfo, TopicInfo,
};
pub use config::ClientMetadataConfig;
pub use connection_protocol::{ConnectionProtocol, ProtocolError, ProtocolEvent};
pub use lookup_problem::LookupProblem;
pub use metadata::{
    ClientMetadata, KnownLeader, LeaderIdAndEpoch, MetadataRequestId, OutboundMetadataRequest,
    UpdateVersion,
};
pub use metadata_errors::invalidates_metadata;
#[doc(inline)]
pub use quorate_sasl::{Credentials, Mechanism, Nonces, ScramHash};
pub use quorate_types::Address;
#[cfg(feature = "transport")]
pub use transport::{
    Client, ClientError, ClusterConnector, Connection, ConnectionConfig, HedgedAttempts,
    PartitionLeader, Resolver, RetryBudget, RetryPolicy, TransferProgress, blocking,
    check_one_cluster, connect_tcp, hedging_delay,
};

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
