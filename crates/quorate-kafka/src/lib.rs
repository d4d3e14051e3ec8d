//! An internal crate, whose API can change in any release: depend on `quorate` instead.
//!
//! Kafka's active controller must validate every request that changes the cluster, such as
//! CreateTopics, and decide which metadata records to write. This crate contains those decisions,
//! without I/O, so that the real controller, the simulator and unit tests all run the same logic.
//!
//! [`KafkaController`] implements the engine's [`CommandHandler`](quorate_engine::CommandHandler).
//! Its replicated state is the [`MetadataImage`](quorate_metadata::MetadataImage), and it writes
//! Kafka's metadata records. State that exists only on the leader, such as broker sessions, is in
//! [`SoftState`]. A [`Command`] is the body of a request together with its [`RequestContext`].
//!
//! A [`QuorumController`](quorate_controller::QuorumController) inside it handles brokers, topics
//! and partitions. This crate adds the parts that are specific to Kafka:
//!
//! - permissions, quotas and policies for creating and deleting topics;
//! - [`configs`]: the effective values of configurations, and changes to them;
//! - [`features`]: finalized feature levels;
//! - [`authorizer`]: permissions of clients;
//! - client quotas, SCRAM credentials, ACLs, delegation tokens, producer ids and the bootstrap
//!   records of a new cluster.
//!
//! [`Plugins`] holds the parts that users can replace: the replica placer, the balancer and the
//! policies. Users can also add a [`manager`], which defines its own requests and tables.
//!
//! Read-only requests bypass the engine: [`describe_configs`], [`describe_cluster()`] and
//! [`list_reassignments`] compute their responses from a metadata image.
//!
//! This crate never accesses the log or the network: the server (`quorate-kafka-node`) decodes and
//! routes requests, and the engine replicates the records. Authorization happens in two places. The
//! server checks the cluster-level permission ([`authorizer::required_cluster_operation`]) before
//! it passes a request on. The handlers in this crate then check the permissions on each resource
//! that the request names.
//!
//! ```
//! use quorate_kafka::{Command, ControllerConfig, KafkaController, RequestContext};
//! use quorate_engine::SingleNode;
//! use quorate_protocol::messages::{CreateTopicsRequest, Response, create_topics::CreatableTopic};
//! use quorate_types::{ErrorCode, NodeId};
//!
//! let config = ControllerConfig::new(NodeId(1), "example");
//! let mut node = SingleNode::new(KafkaController::new(config), 7);
//! assert_eq!(node.state().features().metadata_version().level(), 29);
//!
//! let topic = CreatableTopic {
//!     name: "orders".into(),
//!     num_partitions: 3,
//!     replication_factor: 1,
//!     ..Default::default()
//! };
//! let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
//! let context = RequestContext::anonymous(7, node.now());
//! let response = node.execute(Command { context, request: request.into() })?;
//! let Response::CreateTopics(response) = response else { unreachable!() };
//! // No broker is registered that could have a replica.
//! assert_eq!(response.topics[0].error_code, ErrorCode::InvalidReplicationFactor);
//! # Ok::<(), quorate_engine::CommandError>(())
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod authorizer;
pub mod balancer;
mod bootstrap;
mod command;
mod config;
pub mod configs;
mod controller;
mod describe_cluster;
mod empty_requests;
mod error_responses;
mod extension;
pub mod features;
pub mod manager;
mod plugins;
mod policy;
mod producer_ids;
mod protected_topics;
mod record_builders;
mod security;
mod soft_state;
pub mod successors;

pub use command::{
    Command, ControllerRequest, RequestContext, command_api_error, not_controller_error,
};
pub use config::{ControllerConfig, DelegationTokenConfig};
pub use configs::describe_configs;
pub use controller::{KafkaController, Task};
pub use describe_cluster::{DescribeClusterContext, describe_cluster};
pub use error_responses::no_authorizer_error;
pub use plugins::Plugins;
pub use policy::{AlterConfigPolicy, CreateTopicPolicy, NewTopic, NewTopicReplicas};
pub use protected_topics::ProtectedTopics;
pub use quorate_controller::heartbeat::FenceReason;
pub use quorate_controller::replication::list_reassignments;
pub use quorate_controller::{ApiError, ControllerTask};
pub use quorate_metadata::authorizer::{AuthorizerConfig, ParsePrincipalError, Principal};
pub use security::{
    ControllerMutationQuotaManager, TokenIdsBySecret, TokenSecret, describe_acls, hosts_to_resolve,
    token_secret,
};
pub use soft_state::SoftState;
