//! Records that cannot be applied to an image.

use std::sync::Arc;

use quorate_types::{BrokerEpoch, NodeId, Offset, TopicId};

use crate::{Features, PartitionId};

/// A record that cannot be applied. Such a record does not change the image.
///
/// The active controller never appends such a record. A controller that reads an invalid record
/// from the log stops. A broker skips and counts the record, and writes no more snapshots.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{record_name} at offset {offset} does not fit: {reason}")]
#[non_exhaustive]
pub struct InvalidRecord {
    /// The name of the record.
    pub record_name: &'static str,
    /// The record's offset.
    pub offset: Offset,
    /// The reason.
    pub reason: InvalidRecordKind,
}

/// The reason why a record cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidRecordKind {
    /// The record changes a topic that does not exist.
    #[error("there is no topic {0}")]
    UnknownTopic(TopicId),
    /// The record refers to a topic that does not exist.
    #[error("there is no topic {0:?}")]
    UnknownTopicName(String),
    /// The record changes a partition that does not exist.
    #[error("there is no partition {0}")]
    UnknownPartition(PartitionId),
    /// The record creates a topic whose name is taken.
    #[error("topic {name:?} exists with id {id}")]
    TopicNameTaken {
        /// The name.
        name: Arc<str>,
        /// The id of the topic that has this name.
        id: TopicId,
    },
    /// The record creates a topic whose id is taken.
    #[error("topic id {id} belongs to {name:?}")]
    TopicIdTaken {
        /// The id.
        id: TopicId,
        /// The name of the topic that has this id.
        name: Arc<str>,
    },
    /// The partition index is negative.
    #[error("partition {0} has a negative number")]
    NegativePartition(PartitionId),
    /// The partition index is too large.
    #[error("partition {0} has a number beyond 16,777,215")]
    PartitionIndexTooLarge(PartitionId),
    /// There are too many topics or partitions.
    #[error("there are too many topics or partitions")]
    CapacityExceeded,
    /// The numbers of replicas and directories differ.
    #[error("partition {id} would have {replicas} replicas and {directories} directories")]
    UnpairedDirectories {
        /// The partition.
        id: PartitionId,
        /// The number of replicas.
        replicas: usize,
        /// The number of directories.
        directories: usize,
    },
    /// The record changes a broker that is not registered.
    #[error("broker {0} is not registered")]
    UnknownBroker(NodeId),
    /// The record removes a controller that is not registered.
    #[error("controller {0} is not registered")]
    UnknownController(NodeId),
    /// The record's broker epoch differs from the epoch of the broker's registration.
    #[error("broker {id} is registered with epoch {registered}, the record names {named}")]
    OtherBrokerEpoch {
        /// The broker.
        id: NodeId,
        /// The epoch of the broker's registration.
        registered: BrokerEpoch,
        /// The epoch in the record.
        named: BrokerEpoch,
    },
    /// An endpoint has no listener name.
    #[error("node {0} registers a listener without a name")]
    UnnamedListener(NodeId),
    /// A field has an invalid value.
    #[error("{field} is {value}, which means nothing here")]
    UnknownValue {
        /// The field.
        field: &'static str,
        /// The field's value.
        value: i64,
    },
    /// The `metadata.version` is not supported.
    #[error("metadata.version {0} is not known here")]
    UnknownMetadataVersion(i16),
    /// The record removes an access control entry that does not exist.
    #[error("there is no access control entry {0}")]
    UnknownAcl(quorate_types::Uuid),
    /// The record removes a credential that does not exist.
    #[error("user {0:?} has no such credential")]
    UnknownCredential(String),
    /// The record changes a user's table before the feature for tables is finalized.
    #[error("the feature {} is not finalized", Features::TABLES)]
    TablesNotFinalized,
    /// The record turns the feature for tables off.
    #[error("the feature {} cannot be lowered", Features::TABLES)]
    TablesLowered,
    /// The record lowers the level of the user's program.
    #[error("the feature {} cannot be lowered", Features::PROGRAM)]
    ProgramLevelLowered,
}
