//! An internal crate, whose API can change in any release: depend on `quorate` instead.
//!
//! Kafka's quorum controller, which turns requests into metadata records.
//!
//! [`KafkaController`] is a [`CommandHandler`](quorate_engine::CommandHandler) of the engine. Its state is
//! the [`MetadataImage`](quorate_metadata::MetadataImage), its records are Kafka's, and its soft
//! state is the [`SoftState`], for example the sessions of brokers. A [`Command`] is the body of a
//! request with its [`RequestContext`]; a [`ControllerResponse`] is the body of the response.
//!
//! Brokers, topics and partitions are up to the managers of [`quorate_controller`]. This crate adds
//! what is particular to Kafka:
//!
//! - permissions, quotas and policies for creating and deleting topics;
//! - [`configs`]: effective values and changes of configurations;
//! - [`features`]: finalized levels;
//! - [`authorizer`]: permissions of clients;
//! - client quotas, SCRAM credentials, ACLs, delegation tokens, producer ids and the first records
//!   of a log.
//!
//! [`Plugins`] are the parts that users can replace: the replica placer, the balancer and the policies. They can also
//! add a [`manager`] with requests and tables of its own.
//!
//! Reads do not use the engine: [`describe_configs`], [`describe_cluster()`] and
//! [`list_reassignments`] are functions of an image.
//!
//! This crate knows neither the log nor the network: the server decodes and routes requests, and
//! the engine replicates the records. The server checks the permission on the cluster
//! ([`authorizer::required_cluster_operation`]) before it passes a request on. The handlers check the
//! permissions on each resource that the request names.
//!
//! ```
//! use quorate_kafka::{
//!     Command, ControllerConfig, ControllerResponse, KafkaController, RequestContext,
//! };
//! use quorate_engine::SingleNode;
//! use quorate_protocol::messages::{CreateTopicsRequest, create_topics::CreatableTopic};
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
//! let ControllerResponse::CreateTopics(response) = response else { unreachable!() };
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
pub mod features;
pub mod manager;
mod plugins;
mod policy;
mod producer_ids;
mod record_builders;
mod security;
mod soft_state;
pub mod successors;
mod topics;

pub use command::{
    Command, ControllerRequest, ControllerResponse, RequestContext, command_api_error,
    not_controller_error,
};
pub use config::{ControllerConfig, DelegationTokenConfig};
pub use configs::describe_configs;
pub use controller::{KafkaController, Task};
pub use describe_cluster::{DescribeClusterContext, describe_cluster};
pub use error_responses::no_authorizer_error;
pub use plugins::Plugins;
pub use policy::{AlterConfigPolicy, CreateTopicPolicy, NewTopic, NewTopicReplicas};
pub use quorate_controller::ApiError;
pub use quorate_controller::heartbeat::FenceReason;
pub use quorate_controller::replication::list_reassignments;
pub use quorate_metadata::authorizer::{AuthorizerConfig, ParsePrincipalError, Principal};
pub use security::{
    ControllerMutationQuotaManager, TokenIdsBySecret, TokenSecret, describe_acls, hosts_to_resolve,
    token_secret,
};
pub use soft_state::SoftState;
pub use topics::ProtectedTopics;
