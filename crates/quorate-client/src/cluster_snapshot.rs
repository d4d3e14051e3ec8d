//! The metadata of a cluster: brokers, topics and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_types::{ErrorCode, LeaderEpoch, NodeId, TopicId};

use crate::Address;

/// A broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerEndpoint {
    /// The broker's id.
    pub id: NodeId,
    /// The address for clients.
    pub address: Address,
    /// The rack.
    pub rack: Option<String>,
}

/// A partition, from the last response that was accepted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionInfo {
    /// The error code of the partition.
    pub error: ErrorCode,
    /// The leader.
    pub leader: Option<NodeId>,
    /// The leader epoch; `None` if the broker's version does not return reliable epochs.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The replicas.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas.
    pub isr: Vec<NodeId>,
    /// The offline replicas.
    pub offline_replicas: Vec<NodeId>,
}

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicInfo {
    /// The topic's id; `None` if the broker's version does not return it.
    pub id: Option<TopicId>,
    /// Whether it is an internal topic.
    pub is_internal: bool,
    /// The partitions by index.
    pub partitions: BTreeMap<i32, PartitionInfo>,
}

/// The metadata of a cluster at one [`UpdateVersion`](crate::UpdateVersion).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterSnapshot {
    /// The cluster's id.
    pub cluster_id: Option<String>,
    /// The brokers by id. Empty while only the bootstrap servers are known.
    pub nodes: BTreeMap<NodeId, BrokerEndpoint>,
    /// The broker that administrative requests are sent to.
    pub controller: Option<NodeId>,
    /// The topics by name.
    pub topics: BTreeMap<Arc<str>, TopicInfo>,
    /// Requested topics that the client is not authorized to describe.
    pub unauthorized_topics: BTreeSet<Arc<str>>,
    /// Requested topics whose name is invalid.
    pub invalid_topics: BTreeSet<Arc<str>>,
}

/// Why the metadata does not contain a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MissingMetadata {
    /// The topic does not exist, or its metadata was not requested yet.
    #[error("the topic does not exist")]
    Topic,
    /// The topic has fewer partitions.
    #[error("the topic has only {partitions} partitions")]
    Partition {
        /// The number of partitions.
        partitions: usize,
    },
    /// `TOPIC_AUTHORIZATION_FAILED` or `INVALID_TOPIC_EXCEPTION`.
    #[error("{0}")]
    Rejected(ErrorCode),
}

impl ClusterSnapshot {
    /// Returns the reason if a partition is missing.
    ///
    /// # Errors
    /// After [`MissingMetadata::Topic`] and [`MissingMetadata::Partition`] the partition may appear
    /// in a later version of the metadata.
    pub fn check_partition(&self, topic: &str, index: i32) -> Result<(), MissingMetadata> {
        if self.unauthorized_topics.contains(topic) {
            return Err(MissingMetadata::Rejected(ErrorCode::TopicAuthorizationFailed));
        }
        if self.invalid_topics.contains(topic) {
            return Err(MissingMetadata::Rejected(ErrorCode::InvalidTopicException));
        }
        match self.topics.get(topic).map_or(0, |topic| topic.partitions.len()) {
            0 => Err(MissingMetadata::Topic),
            _ if self.partition(topic, index).is_some() => Ok(()),
            partitions => Err(MissingMetadata::Partition { partitions }),
        }
    }

    /// A partition.
    pub fn partition(&self, topic: &str, index: i32) -> Option<&PartitionInfo> {
        self.topics.get(topic)?.partitions.get(&index)
    }

    /// The name of the topic with this id.
    pub fn topic_name(&self, id: TopicId) -> Option<&Arc<str>> {
        self.topics.iter().find(|(_, topic)| topic.id == Some(id)).map(|(name, _)| name)
    }
}
