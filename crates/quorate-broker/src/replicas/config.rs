//! The settings of a broker's replicas.

use std::path::PathBuf;
use std::time::Duration;

use quorate_metadata::__private::Durability;
use quorate_metadata::MetadataImage;
use quorate_types::{DirectoryId, NodeId, TopicId};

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
    /// For a store, only a topic can set a lower value.
    pub min_insync_replicas: usize,
    /// `inter.broker.listener.name`; `None` for the broker's first listener.
    pub inter_broker_listener: Option<String>,
    /// Whether the storage is that of `quorate::store`. The broker then reopens failed replicas,
    /// and only a topic can lower the minimum ISR to 1.
    pub(crate) hosts_store: bool,
    pub(crate) has_states: bool,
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
            has_states: false,
        }
    }

    /// The effective `min.insync.replicas`, in Kafka's order of precedence.
    pub(super) fn min_isr(&self, image: &MetadataImage, broker: NodeId, topic: TopicId) -> usize {
        let settings = Durability::new(image).of_node(broker);
        let own = image.topics().by_id(topic).and_then(|topic| settings.own_min_isr(topic.name()));

        // With ELR the cluster always has a value, which would hide a store's own higher one.
        let least = if self.hosts_store { self.min_insync_replicas.max(2) } else { 0 };
        own.unwrap_or_else(|| settings.min_isr(None).unwrap_or(self.min_insync_replicas).max(least))
    }
}
