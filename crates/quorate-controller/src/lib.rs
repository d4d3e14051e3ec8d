//! The decisions of a KRaft controller: which brokers are alive, where replicas go, and who leads.
//!
//! A controller turns requests into metadata records. [`QuorumController`] is ready to use:
//! the `quorate` binary and the simulator run this type. You can give it your own replica placer,
//! and your own [`manager`] with requests and replicated tables.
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
//!
//! | Manager | Module | Owns |
//! |---|---|---|
//! | `ClusterControlManager` | [`cluster`] | registrations, broker epochs, fencing, controlled shutdown |
//! | `BrokerHeartbeatManager` | [`heartbeat`] | sessions and their expiry; the state that each broker should have |
//! | `ReplicationControlManager` | [`replication`] | topics, leaders, in-sync replicas (ISR), eligible leader replicas (ELR), reassignments, directories |
//! | `ConfigurationControlManager` | `configuration` | dynamic configurations and their validation |
//! | `FeatureControlManager` | `features` | `metadata.version` and the other feature levels |
//! | `AclControlManager` | `acls` | access control lists |
//! | `ClientQuotaControlManager` | `client_quotas` | the quotas of users, clients and addresses |
//! | `ScramControlManager` | `scram` | SCRAM credentials |
//! | `DelegationTokenControlManager` | `delegation_tokens` | delegation tokens and their expiry |
//! | `ProducerIdControlManager` | `producer_ids` | blocks of producer ids |
//! | the shard manager (not in Kafka) | [`shards`] | the owners of shards; the health of workers and shards |
//! | the balancer (not in Kafka) | `balancer` | gradual moves of shards and leaders |
//!
//! # A controller with its own record types
//!
//! If your state does not fit into tables, build a controller from the first three managers. It
//! implements the engine's [`CommandHandler`](quorate_engine::CommandHandler), and
//! [`ControllerContext`], whose documentation lists the requirements. The feature `conformance`
//! adds a test suite for those requirements, and `tests/own_records` in this crate is a complete
//! example. Such a controller is itself responsible for authorization, quotas, policies, feature
//! upgrades and the validation of configurations.
//!
//! Work that grows with the size of the cluster runs in steps: a command saves its progress and
//! pauses ([`Proposal::pause`](quorate_engine::Proposal::pause)). The engine stores only one
//! progress value per command, so two methods that pause cannot share a command. The managers
//! therefore have two kinds of methods:
//!
//! - A method named `handle_…` is a **whole command**, and a method named `run_…` is a **whole
//!   task**. Such a method may pause, and may allow its records to be split into several batches.
//!   Call only one such method per command, and do not push other records in that command.
//! - All other methods are **building blocks**, which never pause and never allow a split. For
//!   example, [`create_topic`](replication::ReplicationControlManager::create_topic) and a record
//!   of your own in the same command are committed atomically.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod acls;
mod balancer;
mod client_quotas;
pub mod cluster;
mod configuration;
#[cfg(feature = "conformance")]
pub mod conformance;
mod context;
mod delegation_tokens;
mod error;
mod features;
pub mod heartbeat;
pub mod manager;
mod manager_state;
mod partitions;
mod plugins;
mod producer_ids;
mod quorum_controller;
pub mod records;
mod rejection_log;
pub mod replication;
mod scram;
pub mod shards;

pub use balancer::{BalancerEvent, BalancerState, BalancerStatus};
pub use configuration::{LogLevel, Loggers, NodeSetting, TopicConfigKeys};
pub use context::{ControllerContext, TopicRules, check_broker_epoch};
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
pub use quorum_controller::command::{ControllerCommand, RequestContext};
pub use quorum_controller::config::{ControllerConfig, DelegationTokenConfig};
pub use quorum_controller::soft_state::ControllerSoftState;
pub use quorum_controller::tasks::ControllerTask;
pub use quorum_controller::topics::protected_topics::ProtectedTopics;
pub use rejection_log::RejectionLog;
pub use replication::replica_assignment::usable_brokers;

/// For quorate's own nodes, which serve reads and reject requests without the engine. This module
/// can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::acls::describe_acls;
    pub use crate::acls::required_operations::{
        acl_operation_name, cluster_authorization_error, denied_cluster_operation,
        required_cluster_operation,
    };
    pub use crate::client_quotas::hosts_to_resolve;
    pub use crate::cluster::describe_cluster::{DescribeClusterContext, describe_cluster};
    pub use crate::configuration::{
        DescribeConfigsContext, ROOT_LOGGER, TopicConfigResolver, alter_broker_loggers,
        describe_configs, is_sasl_key, is_tls_key,
    };
    pub use crate::delegation_tokens::token_secret;
    pub use crate::features::{
        DOWNGRADE_TO_NEWER_MESSAGE, UNKNOWN_UPGRADE_TYPE_MESSAGE, UPGRADE_TO_OLDER_MESSAGE,
        bootstrap_feature_level, bootstrap_records, check_feature_support, check_finalized_levels,
        check_finalized_tables, default_feature_levels, invalid_feature_update, nodes_in_service,
        take_kraft_version_update,
    };
    pub use crate::manager_state::worker_rank;
    pub use crate::quorum_controller::command::{
        command_api_error, is_command, not_controller_error, queue_deadline,
    };
    pub use crate::quorum_controller::error_responses::{
        error_response, no_authorizer_error, response_if_empty,
    };
    pub use crate::replication::election_reasons::{MissingLeader, explain_missing_leader};
    pub use crate::shards::candidates::{NoOwner, OwnerCandidates};
    pub use crate::shards::health::worker::WorkerRank;
    pub use crate::shards::successors::{SuccessorSearch, describe_topic};
}
