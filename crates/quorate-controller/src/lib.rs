//! The decisions of a KRaft controller: which brokers are alive, where replicas go, and who leads.
//!
//! A controller turns requests into metadata records. [`QuorumController`] is a complete one, and
//! Kafka's controller in the `quorate` binary is built around it. You can give it your own replica
//! placer, and your own [`manager`] with requests and replicated tables.
//!
//! The controller does no I/O. `quorate-engine` runs it on a replicated log: `RaftEngine` on
//! `quorate-raft`, `Engine` on any other log, and `SingleNode` in tests. `docs/controller.md` and
//! `examples/composed` show a whole cluster.
//!
//! ```
//! use quorate_controller::{ControllerCommand, QuorumController};
//! use quorate_engine::SingleNode;
//! use quorate_placement::StripedPlacer;
//! use quorate_protocol::messages::{ApiKey, BrokerRegistrationRequest, Response};
//! use quorate_types::{ErrorCode, NodeId};
//!
//! let controller = QuorumController::new("search").with_placer(StripedPlacer);
//! let mut node = SingleNode::new(controller, 1);
//!
//! // A broker of another cluster tries to register.
//! let cluster_id = "billing".to_owned();
//! let request = BrokerRegistrationRequest { broker_id: 4, cluster_id, ..Default::default() };
//! let response = node.execute(ControllerCommand::new(request, node.now()))?;
//! let Response::BrokerRegistration(response) = response else { unreachable!() };
//! assert_eq!(response.error_code, ErrorCode::InconsistentClusterId);
//!
//! let rejections = &node.soft_state().managers.rejections;
//! let reason = rejections.latest(ApiKey::BrokerRegistration, NodeId(4)).unwrap();
//! assert!(reason.to_string().contains("billing"));
//! # Ok::<(), quorate_engine::CommandError>(())
//! ```
//!
//! # The built-in managers
//!
//! As in Kafka, the logic is divided into *managers*. Their modules describe the states and rules.
//! You need the rest of this page only for a controller with record types of your own.
//!
//! | Manager | Owns | Calls |
//! |---|---|---|
//! | [`heartbeat`] | sessions and their expiry; whether a broker is fenced, unfenced, in controlled shutdown, or allowed to stop | no other manager |
//! | [`replication`] | topics, partitions, leaders, in-sync replicas (ISR), eligible leader replicas (ELR), reassignments, directories | the controller's [placer](ControllerContext::placer); the shard manager |
//! | [`cluster`] | registrations, broker epochs, fencing, controlled shutdown | the other managers |
//! | [`shards`] | the owners of the shards of single-owner topics; the health of workers and shards | the heartbeat manager |
//!
//! Such a controller implements the engine's trait
//! [`CommandHandler`](quorate_engine::CommandHandler), with its own commands, records and state.
//! The managers access your controller through the trait [`ControllerContext`], whose documentation
//! lists the requirements. The feature `conformance` adds the module `conformance`, which contains
//! a test suite for such controllers and the sandbox that the examples here run in.
//!
//! The managers accept and return Kafka's messages, and never access the log or the network. Your
//! controller is responsible for authorization, quotas, policies and the validation of
//! configurations.
//!
//! # Commands, tasks and building blocks
//!
//! Work that grows with the size of the cluster runs in steps: a command saves its progress and
//! pauses ([`Proposal::pause`](quorate_engine::Proposal::pause)). The engine stores only one
//! progress value per command, so two methods that pause cannot share a command. The managers
//! therefore have two kinds of methods:
//!
//! - A method named `handle_…` is a **whole command**, and a method named `run_…` is a **whole
//!   task**. Such a method may pause, and may allow its records to be split into several batches.
//!   Call only one such method per command, and do not push other records in that command.
//! - All other methods are **building blocks**, which never pause and never allow a split. Combine
//!   any number of building blocks with your own records. If a building block can need several
//!   steps, it accepts and returns a cursor, which you store in your own progress value.
//!
//! ```
//! use quorate_controller::ItemError;
//! use quorate_controller::conformance::ManagerSandbox;
//! use quorate_controller::replication::ReplicationControlManager;
//! use quorate_protocol::messages::create_topics::CreatableTopic;
//!
//! let mut sandbox = ManagerSandbox::with_brokers(3);
//!
//! // The body of a command that creates two topics in one batch.
//! let created = sandbox.run(|controller, proposal| {
//!     let replication = ReplicationControlManager::new(controller).with_topic_defaults(4, 3);
//!     ["books", "books-archive"].into_iter().map(|name| {
//!         let topic = CreatableTopic {
//!             name: name.into(),
//!             num_partitions: -1,
//!             replication_factor: -1,
//!             ..Default::default()
//!         };
//!         ItemError::separate(replication.create_topic(proposal, &topic))
//!     }).collect::<Result<Vec<_>, _>>()
//! })?;
//!
//! assert!(created.iter().all(Result::is_ok));
//! assert_eq!(sandbox.image().topics().by_name("books").unwrap().partition_count(), 4);
//! # Ok::<(), quorate_engine::CommandError>(())
//! ```
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod cluster;
#[cfg(feature = "conformance")]
pub mod conformance;
mod context;
mod error;
pub mod heartbeat;
pub mod manager;
mod manager_state;
mod partitions;
mod quorum_controller;
pub mod records;
mod rejection_log;
pub mod replication;
pub mod shards;

pub use context::{ControllerContext, TopicRules, check_broker_epoch};
pub use error::{ApiError, ItemError, error_code_and_message};
pub use manager_state::ManagerState;
pub use quorum_controller::command::ControllerCommand;
pub use quorum_controller::wiring::ControllerTask;
pub use quorum_controller::{ControllerSoftState, QuorumController};
pub use rejection_log::RejectionLog;

/// For `quorate-kafka`, which builds Kafka's controller around a [`QuorumController`]. This module
/// can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::error::policy_error;
    pub use crate::manager::dispatch::InstalledManager;
    pub use crate::manager::leader_state::UserLeaderState;
    pub use crate::manager::messages::TABLES_DISABLED;
    pub use crate::quorum_controller::command::{request_priority, request_timeout};
    pub use crate::quorum_controller::extension::{
        ControllerExtension, MutationQuota, RequestView,
    };
    pub use crate::quorum_controller::topics::{
        create_partitions_error_response, create_topics_error_response,
        delete_topics_error_response,
    };
    pub use crate::quorum_controller::{config_values, controller_with_plugins, wiring};
}
