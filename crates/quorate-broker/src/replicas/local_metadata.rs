//! What the latest image says about this broker and its replicas.

use std::collections::BTreeSet;

use quorate_metadata::{MetadataImage, Partition, PartitionId};
use quorate_types::{Address, BrokerEpoch, NodeId, Offset};

use super::ReplicaStorageConfig;

#[derive(Debug)]
pub(super) struct LocalMetadata {
    pub broker: NodeId,
    /// The epoch with which this process has registered.
    pub epoch: Option<BrokerEpoch>,
    pub config: ReplicaStorageConfig,
    pub image: MetadataImage,
    /// The image contains all records before this offset.
    pub end: Offset,
}

impl LocalMetadata {
    pub(super) fn new(broker: NodeId, config: ReplicaStorageConfig) -> LocalMetadata {
        LocalMetadata { broker, epoch: None, config, image: Default::default(), end: Offset::ZERO }
    }

    /// Whether the metadata version has a directory for each replica.
    pub(super) fn has_directories(&self) -> bool {
        self.image.features().metadata_version().has_directories()
    }

    /// Whether the image has the registration of this process.
    pub(super) fn is_registered(&self) -> bool {
        self.epoch.is_some() && self.registered_epoch() == self.epoch
    }

    pub(super) fn registered_epoch(&self) -> Option<BrokerEpoch> {
        self.image.broker(self.broker).map(|broker| broker.epoch)
    }

    pub(super) fn assigned(&self) -> BTreeSet<PartitionId> {
        self.image.topics().replicas_on(self.broker).map(|(id, _)| id).collect()
    }

    pub(super) fn unfinished_copies(&self) -> impl Iterator<Item = PartitionId> {
        let reassigning = self.image.topics().reassigning();
        reassigning
            .filter(|(_, partition)| partition.is_unfinished_copy(self.broker))
            .map(|(id, _)| id)
    }

    pub(super) fn partition_name(&self, id: PartitionId) -> String {
        let topic = self.image.topics().by_id(id.topic);
        topic.map_or_else(|| id.to_string(), |topic| format!("{}-{}", topic.name(), id.index))
    }

    pub(super) fn address_of(&self, leader: NodeId) -> Option<String> {
        if let Some(address) = self.image.advertised_address(leader) {
            return Some(address.to_owned());
        }

        let listener = self.config.inter_broker_listener.as_deref()?;
        let endpoint = self.image.broker(leader)?.endpoint(listener)?;
        Some(Address::new(endpoint.host.clone(), endpoint.port).to_string())
    }

    /// Whether the controller may prefer this broker's replica to a better copy, and can be told
    /// not to. For the only replica of a store, that report raises the alarm of a lossy election.
    pub(super) fn is_trusted(&self, partition: &Partition) -> bool {
        let is_electable = partition.is_in_isr(self.broker)
            || partition.is_in_elr(self.broker)
            || (partition.leader.is_none() && partition.last_known_elr.contains(&self.broker));
        is_electable
            && !partition.is_presumed_empty(self.broker)
            && (partition.replicas.len() > 1 || self.config.hosts_store)
            && self.has_directories()
    }
}
