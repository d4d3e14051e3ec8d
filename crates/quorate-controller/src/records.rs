//! Builds metadata records, each in the version for the finalized metadata.version.

use quorate_metadata::{ConfigResource, LeaderRecovery, MetadataVersion};
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{Extension, SingleOwnerTopic, WorkerRegistration};
use quorate_protocol::messages::broker_registration::BrokerRegistrationRequest;
use quorate_protocol::messages::controller_registration::ControllerRegistrationRequest;
use quorate_protocol::records::{
    BrokerRegistrationChangeRecord, ClearElrRecord, ConfigRecord, Feature, FeatureLevelRecord,
    Listener, MetadataRecord, PartitionRecord, RegisterBrokerRecord, RegisterControllerRecord,
    RemoveTopicRecord, TopicRecord, UnregisterBrokerRecord, VersionedRecord,
};
use quorate_types::{BrokerEpoch, DirectoryId, LeaderEpoch, NodeId, TopicId, Uuid};

/// Wraps a record whose type has only version 0, and which is therefore the same in every
/// metadata.version.
pub(crate) fn version_0_record(data: impl Into<MetadataRecord>) -> VersionedRecord {
    VersionedRecord::new(0, data)
}

pub(crate) fn topic_record(name: &str, id: TopicId, is_single_owner: bool) -> VersionedRecord {
    let mut record = TopicRecord { name: name.to_string(), topic_id: id.0, ..Default::default() };
    if is_single_owner {
        SingleOwnerTopic::default().add_to(&mut record.unknown_tags);
    }
    version_0_record(record)
}

pub(crate) fn remove_topic_record(id: TopicId) -> VersionedRecord {
    version_0_record(RemoveTopicRecord { topic_id: id.0, ..Default::default() })
}

/// The initial state of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewPartition {
    pub replicas: Vec<i32>,
    pub directories: Vec<Uuid>,
    pub isr: Vec<i32>,
    pub leader: i32,
    pub leader_recovery: LeaderRecovery,
}

impl NewPartition {
    /// A shard that is opening at `owner`, or is unowned.
    pub(crate) fn shard(owner: Option<NodeId>) -> NewPartition {
        let replicas = Vec::from_iter(owner.map(|owner| owner.0));
        NewPartition {
            isr: replicas.clone(),
            replicas,
            directories: Vec::new(),
            leader: NodeId::to_wire(owner),
            leader_recovery: LeaderRecovery::Recovering,
        }
    }
}

pub(crate) fn partition_record(
    partition: &NewPartition,
    topic: TopicId,
    index: i32,
    leader_epoch: LeaderEpoch,
    version: MetadataVersion,
) -> VersionedRecord {
    let directories =
        if version.has_directories() { partition.directories.clone() } else { Vec::new() };
    let record = PartitionRecord {
        partition_id: index,
        topic_id: topic.0,
        replicas: partition.replicas.clone(),
        isr: partition.isr.clone(),
        leader: partition.leader,
        leader_recovery_state: partition.leader_recovery.to_wire(),
        leader_epoch: leader_epoch.0,
        partition_epoch: 0,
        directories,
        ..Default::default()
    };
    version.versioned(record)
}

/// Sets a configuration, or deletes it if there is no value. A change of `min.insync.replicas` also
/// needs a record that clears the ELRs, in the same batch.
pub fn config_record(
    resource: &ConfigResource,
    name: &str,
    value: Option<&str>,
) -> VersionedRecord {
    version_0_record(ConfigRecord {
        resource_type: resource.kind.0,
        resource_name: resource.name.to_string(),
        name: name.to_string(),
        value: value.map(str::to_string),
        ..Default::default()
    })
}

/// Clears the eligible leader replicas of one topic, or of all.
pub(crate) fn clear_elr_record(topic: Option<&str>) -> VersionedRecord {
    let topic_name = topic.unwrap_or_default().to_string();
    version_0_record(ClearElrRecord { topic_name, ..Default::default() })
}

/// Finalizes the level of a feature.
pub fn feature_level_record(name: &str, feature_level: i16) -> VersionedRecord {
    version_0_record(FeatureLevelRecord {
        name: name.to_string(),
        feature_level,
        ..Default::default()
    })
}

/// The fields of a registration record that are not in the request.
#[derive(Debug, Clone)]
pub(crate) struct RegistrationRecordFields {
    pub epoch: BrokerEpoch,
    pub fenced: bool,
    pub in_controlled_shutdown: bool,
    pub worker: Option<WorkerRegistration>,
}

pub(crate) fn register_broker_record(
    request: &BrokerRegistrationRequest,
    state: RegistrationRecordFields,
    version: MetadataVersion,
) -> VersionedRecord {
    let directories = version.has_directories().then(|| request.log_dirs.clone());

    let mut record = RegisterBrokerRecord {
        broker_id: request.broker_id,
        is_migrating_zk_broker: false,
        incarnation_id: request.incarnation_id,
        broker_epoch: state.epoch.0,
        end_points: listeners_without_unknown_tags(&request.listeners),
        features: features_without_unknown_tags(&request.features),
        rack: request.rack.clone(),
        fenced: state.fenced,
        in_controlled_shutdown: state.in_controlled_shutdown,
        log_dirs: directories.unwrap_or_default(),
        ..Default::default()
    };
    if let Some(worker) = state.worker {
        worker.add_to(&mut record.unknown_tags);
    }
    version.versioned(record)
}

pub(crate) fn unregister_broker_record(id: NodeId, epoch: BrokerEpoch) -> VersionedRecord {
    version_0_record(UnregisterBrokerRecord {
        broker_id: id.0,
        broker_epoch: epoch.0,
        ..Default::default()
    })
}

/// The listeners without unknown fields of the request.
fn listeners_without_unknown_tags(listeners: &[Listener]) -> Vec<Listener> {
    let known =
        |listener: &Listener| Listener { unknown_tags: UnknownTags::default(), ..listener.clone() };
    listeners.iter().map(known).collect()
}

/// The features without unknown fields of the request.
fn features_without_unknown_tags(features: &[Feature]) -> Vec<Feature> {
    let known =
        |feature: &Feature| Feature { unknown_tags: UnknownTags::default(), ..feature.clone() };
    features.iter().map(known).collect()
}

pub(crate) fn fence_broker_record(id: NodeId, epoch: BrokerEpoch) -> VersionedRecord {
    registration_change_record(0, id, epoch, |change| change.fenced = 1)
}

pub(crate) fn unfence_broker_record(id: NodeId, epoch: BrokerEpoch) -> VersionedRecord {
    registration_change_record(0, id, epoch, |change| change.fenced = -1)
}

pub(crate) fn controlled_shutdown_record(id: NodeId, epoch: BrokerEpoch) -> VersionedRecord {
    registration_change_record(1, id, epoch, |change| change.in_controlled_shutdown = 1)
}

/// Sets the online directories of the broker.
pub(crate) fn online_directories_record(
    id: NodeId,
    epoch: BrokerEpoch,
    directories: &[DirectoryId],
) -> VersionedRecord {
    registration_change_record(2, id, epoch, |change| {
        change.log_dirs = directories.iter().map(|directory| directory.0).collect();
    })
}

/// Sets the directories of the broker that accept no new replicas.
pub(crate) fn cordoned_directories_record(
    id: NodeId,
    epoch: BrokerEpoch,
    directories: &[Uuid],
) -> VersionedRecord {
    registration_change_record(3, id, epoch, |change| {
        change.cordoned_log_dirs = Some(directories.to_vec());
    })
}

/// Changes a registration, in the first version that has the changed field.
fn registration_change_record(
    version: i16,
    id: NodeId,
    epoch: BrokerEpoch,
    change: impl FnOnce(&mut BrokerRegistrationChangeRecord),
) -> VersionedRecord {
    let mut record = BrokerRegistrationChangeRecord {
        broker_id: id.0,
        broker_epoch: epoch.0,
        ..Default::default()
    };
    change(&mut record);
    VersionedRecord::new(version, record)
}

pub(crate) fn register_controller_record(
    request: &ControllerRegistrationRequest,
) -> VersionedRecord {
    version_0_record(RegisterControllerRecord {
        controller_id: request.controller_id,
        incarnation_id: request.incarnation_id,
        zk_migration_ready: false,
        end_points: listeners_without_unknown_tags(&request.listeners),
        features: features_without_unknown_tags(&request.features),
        ..Default::default()
    })
}
