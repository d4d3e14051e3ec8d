//! The managers of a controller: they turn requests into Kafka's metadata records.
//!
//! Kafka's controller in `quorate-kafka` is built from them, and yours can be. A worker of your
//! system is a broker, a collection is a topic, and a shard is a partition.
//!
//! | Manager | Owns | Calls |
//! |---|---|---|
//! | [`heartbeat`] | sessions, the four states of a broker, expiry | no other |
//! | [`replication`] | topics, partitions, leaders, ISR, ELR, reassignments, directories | a [`ReplicaPlacer`](quorate_placement::ReplicaPlacer), given with each call |
//! | [`cluster`] | registrations, broker epochs, fencing, controlled shutdown | both |
//!
//! A controller is a [`CommandHandler`](quorate_engine::CommandHandler) of the engine, with its own
//! commands, records and state. The managers see it through [`ControllerContext`], whose
//! documentation lists what it must do. `examples/own_controller.rs` is a complete one. The feature
//! `conformance` adds the module `conformance`, with a test suite for such controllers and the
//! sandbox in which the examples here run.
//!
//! The managers take and return Kafka's messages. They know neither the log nor the network.
//! Authorization, quotas, policies and the validation of configurations are up to the controller.
//!
//! # Commands, tasks and building blocks
//!
//! Work that grows with the cluster runs in steps ([`Proposal::pause`](quorate_engine::Proposal::pause)),
//! and the engine keeps one value of progress for each command. So there are two kinds of methods:
//!
//! - A method named `handle_…` is a **whole command**, and one named `run_…` a **whole task**. It
//!   may pause, and may let its records be split into batches. Call one of them in a command, and
//!   push no records beside it.
//! - All other methods are **building blocks**, which never do either. Combine any number of them
//!   with your own records. A block that can take several steps takes and returns a cursor, which
//!   you keep in your progress.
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
pub mod records;
pub mod replication;

pub use context::{ControllerContext, TopicRules, has_broker_epoch};
pub use error::{ApiError, ItemError, error_code_and_message};
pub use manager_state::ManagerState;
