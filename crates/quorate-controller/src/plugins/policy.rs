//! Policies, with which an operator rejects topics and configurations that Kafka would accept.

use std::collections::BTreeMap;

use quorate_metadata::ConfigResource;
use quorate_types::NodeId;

use crate::ApiError;

/// A topic that a request creates. The topic has passed validation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewTopic<'a> {
    /// The topic's name.
    pub name: &'a str,
    /// The topic's replicas.
    pub replicas: NewTopicReplicas,
    /// The topic's configuration, by name.
    pub configs: &'a BTreeMap<String, String>,
}

/// How the replicas of a new topic are assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewTopicReplicas {
    /// The controller places the replicas.
    Automatic {
        /// The number of partitions.
        partitions: usize,
        /// The number of replicas of each partition.
        replication_factor: usize,
    },
    /// The request lists the replicas, by partition.
    Manual(Vec<Vec<NodeId>>),
}

/// Decides which topics may be created (`create.topic.policy.class.name`).
pub trait CreateTopicPolicy: Send + Sync {
    /// Accepts or rejects a topic.
    ///
    /// # Errors
    /// The error with which the topic is rejected, usually with the code POLICY_VIOLATION.
    fn check(&self, topic: &NewTopic<'_>) -> Result<(), ApiError>;
}

/// Decides which configurations may be set (`alter.config.policy.class.name`).
pub trait AlterConfigPolicy: Send + Sync {
    /// Accepts or rejects a change. `changes` contains the new values by name, with `None` for
    /// deleted keys.
    ///
    /// # Errors
    /// The error with which the change is rejected.
    fn check(
        &self,
        resource: &ConfigResource,
        changes: &BTreeMap<&str, Option<&str>>,
    ) -> Result<(), ApiError>;
}
