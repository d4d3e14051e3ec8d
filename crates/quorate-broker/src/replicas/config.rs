//! The settings of a broker's replicas.

use std::path::PathBuf;
use std::time::Duration;

use quorate_metadata::{ConfigKind, ConfigResource, MetadataImage};
use quorate_types::{DirectoryId, NodeId, TopicId};

const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// The settings of a broker's replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStorageConfig {
    /// `log.dirs`, with their ids. The broker registers with these directories.
    pub directories: Vec<(DirectoryId, PathBuf)>,
    /// Whether `log.dirs` has a further directory whose id cannot be read. Replicas that may be in
    /// that directory are not created again.
    pub has_offline_directory: bool,
    /// `replica.lag.time.max.ms`
    pub max_replica_lag_time: Duration,
    /// `min.insync.replicas`, unless the metadata sets it for the topic, the broker or the cluster.
    pub min_insync_replicas: usize,
    /// `inter.broker.listener.name`; `None` for the broker's first listener.
    pub inter_broker_listener: Option<String>,
    /// Whether the storage is that of `quorate::store`. The broker then rebuilds failed replicas,
    /// and only a topic can lower the minimum ISR to 1.
    pub(super) hosts_store: bool,
}

impl ReplicaStorageConfig {
    /// Kafka's defaults, with these directories.
    pub fn new(directories: Vec<(DirectoryId, PathBuf)>) -> ReplicaStorageConfig {
        ReplicaStorageConfig {
            directories,
            has_offline_directory: false,
            max_replica_lag_time: Duration::from_secs(30),
            min_insync_replicas: 1,
            inter_broker_listener: None,
            hosts_store: false,
        }
    }

    /// The effective `min.insync.replicas`, in Kafka's order of precedence.
    pub(super) fn min_isr(&self, image: &MetadataImage, broker: NodeId, topic: TopicId) -> usize {
        let configs = image.configs();
        let topic = image.topics().by_id(topic);
        let broker = || ConfigResource::new(ConfigKind::BROKER, broker.to_string());
        let of_topic =
            topic.and_then(|topic| configs.topic_config(topic.name(), MIN_INSYNC_REPLICAS));
        let least = if self.hosts_store && of_topic.is_none() { 2 } else { 0 };
        of_topic
            .or_else(|| configs.get(&broker(), MIN_INSYNC_REPLICAS))
            .or_else(|| configs.cluster_config(MIN_INSYNC_REPLICAS))
            .and_then(|value| value.trim().parse().ok())
            .unwrap_or(self.min_insync_replicas)
            .max(least)
    }
}
