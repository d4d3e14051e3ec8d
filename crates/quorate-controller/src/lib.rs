//! Components for writing your own controller: heartbeats, broker registration and partition replication.
//!
//! A controller must track which nodes are alive, elect partition leaders, and move replicas safely. This crate
//! implements those decisions as four *managers*, which turn requests into Kafka's metadata records. Kafka's
//! controller in `quorate-kafka` is built from these managers. Use them directly if you need a controller with its own
//! commands and records. If you only want to add requests and tables to the existing controller, use the crate
//! `quorate`.
//!
//! The managers use Kafka's terms. In a system other than Kafka, read "broker" as a worker, "topic" as a collection,
//! and "partition" as a shard.
//!
//! | Manager | Owns | Calls |
//! |---|---|---|
//! | [`heartbeat`] | sessions and their expiry; whether a broker is fenced, unfenced, in controlled shutdown, or allowed to stop | no other manager |
//! | [`replication`] | topics, partitions, leaders, in-sync replicas (ISR), eligible leader replicas (ELR), reassignments, directories | a [`ReplicaPlacer`](quorate_placement::ReplicaPlacer), which you pass with each call; the shard manager |
//! | [`cluster`] | registrations, broker epochs, fencing, controlled shutdown | the other managers |
//! | [`shards`] | the owners of the shards of single-owner topics; the health of workers and shards | the heartbeat manager |
//!
//! Your controller is run by `quorate-engine`. It implements the engine's trait
//! [`CommandHandler`](quorate_engine::CommandHandler), with its own commands, records and state. The managers access
//! your controller through the trait [`ControllerContext`], whose documentation lists the requirements.
//! `examples/own_controller.rs` is a complete controller. The feature `conformance` adds the module `conformance`,
//! which contains a test suite for such controllers and the sandbox that the examples here run in.
//!
//! The managers accept and return Kafka's messages, and never access the log or the network. Your controller is
//! responsible for authorization, quotas, policies and the validation of configurations.
//!
//! # Commands, tasks and building blocks
//!
//! Work that grows with the size of the cluster runs in steps: a command saves its progress and pauses
//! ([`Proposal::pause`](quorate_engine::Proposal::pause)). The engine stores only one progress value per command, so
//! two methods that pause cannot share a command. The managers therefore have two kinds of methods:
//!
//! - A method named `handle_…` is a **whole command**, and a method named `run_…` is a **whole task**. Such a method
//!   may pause, and may allow its records to be split into several batches. Call only one such method per command, and
//!   do not push other records in that command.
//! - All other methods are **building blocks**, which never pause and never allow a split. Combine any number of
//!   building blocks with your own records. If a building block can need several steps, it accepts and returns a
//!   cursor, which you store in your own progress value.
//!
//! ```
//! use quorate_controller::ItemError;
//! use quorate_controller::conformance::ManagerSandbox;
//! use quorate_controller::replication::ReplicationControlManager;
//! use quorate_placement::StripedPlacer;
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
//!         ItemError::separate(replication.create_topic(proposal, &topic, &StripedPlacer))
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
mod manager_state;
mod partitions;
pub mod records;
mod rejection_log;
pub mod replication;
pub mod shards;

pub use context::{ControllerContext, TopicRules, check_broker_epoch};
pub use error::{ApiError, ItemError, error_code_and_message};
pub use manager_state::ManagerState;
pub use rejection_log::RejectionLog;
