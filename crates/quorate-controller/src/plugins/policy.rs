//! Policies with which an operator rejects more than Kafka does.

use std::collections::BTreeMap;

use quorate_metadata::ConfigResource;
use quorate_types::NodeId;

use crate::ApiError;

/// A topic that a request creates. It has passed validation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewTopic<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its replicas.
    pub replicas: NewTopicReplicas,
    /// Its configuration, by name.
    pub configs: &'a BTreeMap<String, String>,
}

/// How the replicas of a new topic are assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewTopicReplicas {
    /// The controller places them.
    Automatic {
        /// The number of partitions.
        partitions: usize,
        /// The number of replicas of each partition.
        replication_factor: usize,
    },
    /// The request lists them, by partition.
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
    /// Accepts or rejects a change. `changes` has the new values by name, `None` for those that are
    /// deleted.
    ///
    /// # Errors
    /// The error with which the change is rejected.
    fn check(
        &self,
        resource: &ConfigResource,
        changes: &BTreeMap<&str, Option<&str>>,
    ) -> Result<(), ApiError>;
}
