//! The decisions of a KRaft controller: which brokers are alive, where replicas go, and who leads.
//!
//! A controller turns requests into metadata records. [`QuorumController`] is ready to use:
//! the `quorate` binary and the simulator run this type. You can give it your own replica placer,
//! and your own [`manager`] with requests and replicated tables.
//!
//! The controller does no I/O. **Most programs run it in the full node of the crate `quorate`,**
//! which has the sockets, the disks and the operators' tools; `docs/controller.md` shows how.
//!
//! For your own transport and storage, `RaftController` (feature `raft`) runs the controller on
//! `quorate-raft`. `quorate-engine` has `Engine` for any other log, and `SingleNode` for tests.
//! `docs/driver.md` and `examples/composed` show a whole cluster.
//!
//! # Example
//!
//! A broker registers and is unfenced, a client creates a topic on it, and the broker's session
//! expires. `SingleNode` needs the feature `test-util` of `quorate-engine`.
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_controller::{ControllerCommand, ControllerConfig, QuorumController};
//! use quorate_engine::SingleNode;
//! use quorate_protocol::messages::broker_registration::Feature;
//! use quorate_protocol::messages::create_topics::CreatableTopic;
//! use quorate_protocol::messages::{
//!     BrokerHeartbeatRequest, BrokerRegistrationRequest, CreateTopicsRequest,
//! };
//! use quorate_types::{NodeId, Rng};
//!
//! let mut config = ControllerConfig::default();
//! config.broker_session_timeout = Duration::from_secs(6);
//! let features = config.feature_ranges();
//! let mut node = SingleNode::new(QuorumController::new("search", config), 1);
//!
//! // `quorate-broker` sends these two requests for you.
//! let registration = BrokerRegistrationRequest {
//!     broker_id: 4,
//!     cluster_id: "search".into(),
//!     features: features.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
//!     log_dirs: vec![Rng::new(1).uuid()],
//!     ..Default::default()
//! };
//! node.execute(ControllerCommand::new(registration, node.now()))?;
//!
//! let heartbeat = BrokerHeartbeatRequest {
//!     broker_id: 4,
//!     broker_epoch: node.state().broker(NodeId(4)).unwrap().epoch.0,
//!     current_metadata_offset: node.end().0 - 1,
//!     ..Default::default()
//! };
//! node.execute(ControllerCommand::new(heartbeat, node.now()))?;
//!
//! let topic = CreatableTopic {
//!     name: "books".into(),
//!     num_partitions: 3,
//!     replication_factor: 1,
//!     ..Default::default()
//! };
//! let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
//! node.execute(ControllerCommand::new(request, node.now()))?;
//! assert_eq!(node.state().topics().leaders_on(NodeId(4)).count(), 3);
//!
//! // Without further heartbeats, the controller fences the broker and ends its leaderships.
//! node.advance_time(Duration::from_secs(10));
//! assert!(node.state().broker(NodeId(4)).unwrap().fenced);
//! assert_eq!(node.state().topics().leaderless_count(), 3);
//! # Ok::<(), quorate_engine::CommandError>(())
//! ```
//!
//! # The built-in managers
//!
//! As in Kafka, the logic is divided into *managers*. Their modules describe the states and rules.
//!
//! | Manager | Owns |
//! |---|---|
//! | [`cluster`] | registrations, broker epochs, fencing, controlled shutdown |
//! | [`heartbeat`] | sessions and their expiry; the state that each broker should have |
//! | [`replication`] | topics, leaders, in-sync replicas (ISR), moves of replicas, the disk of each replica |
//!
//! The replication manager also tracks *eligible leader replicas* (ELR). They have left the ISR,
//! but still have all committed data.
//!
//! `QuorumController` itself handles the rest: configurations, upgrades of the metadata's format,
//! permissions (ACLs), quotas, passwords, login tokens, and *producer ids*, with which Kafka's
//! brokers recognize a repeated write. Beyond Kafka, it assigns [`shards`] to workers, and balances
//! shards and leaders. Its *mover* replaces the replicas of dead brokers.
//!
//! # A controller with its own record types
//!
//! If your state does not fit into tables, add your own records and commands to just these three
//! managers, with the module [`extension`].
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod acls;
mod balancer;
mod balancer_status;
mod client_quotas;
#[doc(alias = "ClusterControlManager")]
pub mod cluster;
mod configuration;
mod context;
mod delegation_tokens;
mod error;
pub mod extension;
mod features;
pub mod heartbeat;
pub mod manager;
mod manager_state;
mod mover;
mod partitions;
mod planner;
mod plugins;
mod producer_ids;
mod quorum_controller;
#[cfg(feature = "raft")]
mod raft_controller;
#[cfg(feature = "raft")]
mod raft_recovery;
pub mod records;
mod rejection_log;
#[doc(alias = "ReplicationControlManager")]
pub mod replication;
mod scram;
pub mod shards;

pub use balancer::BalancerState;
pub use balancer_status::{
    BalancerEvent, BalancerStatus, BlockedReplicas, DiskStatus, RebalanceStatus, RepairStatus,
    WaitReason, WaitingPartitions,
};
pub use configuration::{LogLevel, Loggers, NodeSetting, TopicConfigKeys};
pub use context::check_broker_epoch;
pub(crate) use context::{ControllerContext, TopicRules};
pub(crate) use error::error_code_and_message;
pub use error::{ApiError, ItemError};
pub use features::feature_upgrade;
pub use manager_state::ManagerState;
pub use plugins::Plugins;
pub use plugins::policy::{AlterConfigPolicy, CreateTopicPolicy, NewTopic, NewTopicReplicas};
pub use plugins::timer::PluginTime;
pub use quorate_config::{
    ConfigKey, ConfigSynonym, ConfigType, ConfigUnit, InvalidConfigValue, UpdateMode, Validator,
};
pub use quorum_controller::QuorumController;
pub use quorum_controller::command::{ControllerCommand, RequestContext, failure_response};
pub use quorum_controller::config::{ControllerConfig, DelegationTokenConfig, InvalidInterval};
pub use quorum_controller::soft_state::ControllerSoftState;
pub use quorum_controller::tasks::ControllerTask;
pub use quorum_controller::topics::protected_topics::ProtectedTopics;
#[cfg(feature = "raft")]
pub use raft_controller::{
    RaftController, RaftControllerConfig, RaftControllerError, RaftControllerOutput,
};
#[cfg(feature = "raft")]
pub use raft_recovery::{RecoveryError, RecoveryReport, recover_cluster};
pub use rejection_log::RejectionLog;
pub use replication::replica_assignment::usable_brokers;

/// For quorate's own nodes, which serve reads and reject requests without the engine. This module
/// can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::acls::describe_acls;
    pub use crate::acls::node_identity::{
        NodeDenial, check_node_identity, check_node_request, new_listeners, sending_node,
    };
    pub use crate::acls::required_operations::{
        acl_operation_name, cluster_authorization_error, denied_cluster_operation,
        required_cluster_operation,
    };
    pub use crate::acls::spelling::{MisspeltPrincipal, check_principal, has_stray_characters};
    pub use crate::acls::subject_form::{MisspeltSubject, check_subject};
    pub use crate::client_quotas::hosts_to_resolve;
    pub use crate::cluster::describe_cluster::{DescribeClusterContext, describe_cluster};
    pub use crate::configuration::is_sensitive_config;
    pub use crate::configuration::{
        DescribeConfigsContext, ROOT_LOGGER, TopicConfigResolver, alter_broker_loggers,
        describe_configs, is_known_security_key, is_tls_key,
    };
    pub use crate::delegation_tokens::{MAX_TOKEN_PRINCIPAL_BYTES, find_token_id, token_secret};
    pub use crate::features::{
        DOWNGRADE_TO_NEWER_MESSAGE, UNKNOWN_UPGRADE_TYPE_MESSAGE, UPGRADE_TO_OLDER_MESSAGE,
        bootstrap_feature_level, bootstrap_records, check_feature_support, default_feature_levels,
        invalid_feature_update, next_first_level, nodes_in_service, take_kraft_version_update,
    };
    pub use crate::manager_state::{nodes_with_untrusted_listeners, worker_rank};
    pub use crate::plugins::timer::describe_request;
    pub use crate::quorum_controller::command::{
        command_api_error, not_controller_error, queue_deadline,
    };
    pub use crate::quorum_controller::error_responses::{
        error_response, no_authorizer_error, response_if_empty,
    };
    pub use crate::quorum_controller::{for_full_node, with_log_reader};
    pub use crate::replication::election_reasons::{
        MissingLeader, explain_missing_leader, unreadable_brokers,
    };
    pub use crate::replication::log_epochs::LogEpochs;
    pub use crate::replication::log_reads::{
        BrokerLogError, LogRead, LogReadResult, LogReader, WantedLog,
    };
    pub use crate::replication::unclean_recovery::{
        Evidence, Ranking, ReplicaEvidence, ReplicaPresence, Risk, RiskKind,
    };
    pub use crate::shards::candidates::{NoOwner, OwnerCandidates};
    pub use crate::shards::health::worker::WorkerRank;
    pub use crate::shards::successors::{SuccessorSearch, describe_topic};
}
