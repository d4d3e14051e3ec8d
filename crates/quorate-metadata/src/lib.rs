//! Kafka's cluster metadata as immutable in-memory images.
//!
//! The metadata log is a sequence of changes, but controllers, brokers and tools need the current
//! state: which topics exist, and which broker leads each partition. This crate builds that state
//! from the log's records, and tells you what changed between two versions of the state.
//!
//! # Example
//!
//! Pass the committed batches of the log to a [`Loader`]. It publishes each new image together with
//! its delta, from which broker 1 learns here that it leads a new partition:
//!
//! ```
//! use quorate_engine::DecodedBatch;
//! use quorate_metadata::{Delta, Loader, MetadataImage, MetadataVersion};
//! use quorate_protocol::records::{PartitionRecord, TopicRecord};
//! use quorate_types::{Epoch, NodeId, Offset, Uuid, WallTime};
//!
//! // The controller writes these records when it creates a topic.
//! let topic_id = Uuid::from_bytes([7; 16]);
//! let topic = TopicRecord { name: "orders".into(), topic_id, ..Default::default() };
//! let partition = PartitionRecord {
//!     topic_id,
//!     partition_id: 0,
//!     replicas: vec![1, 2, 3],
//!     isr: vec![1, 2, 3],
//!     leader: 1,
//!     leader_epoch: 0,
//!     partition_epoch: 0,
//!     ..Default::default()
//! };
//! let version = MetadataVersion::LATEST;
//! let records = vec![version.versioned(topic), version.versioned(partition)];
//!
//! let mut loader = Loader::new(Default::default());
//! loader.apply_committed(&[DecodedBatch::data(Offset(0), Epoch(1), WallTime(0), records)])?;
//! loader.update_leader_high_watermark(Offset(2));
//!
//! let mut new_leaderships = 0;
//! loader.publish(&mut |delta: &Delta, image: &MetadataImage, _end| {
//!     assert_eq!(image.topics().by_name("orders").unwrap().partition_count(), 1);
//!     new_leaderships += delta.local_changes(NodeId(1)).elected_leaders().count();
//! })?;
//! assert_eq!(new_leaderships, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The parts
//!
//! A [`MetadataImage`] contains all metadata at one offset of the log: brokers, controllers,
//! topics, configurations, quotas, permissions (ACLs), credentials, the versions of the metadata's
//! format, and user-defined [`Tables`], among others. Cloning an image is cheap, because a clone
//! copies a few pointers and shares the rest.
//!
//! - [`MetadataStateMachine`] applies records to an image. It is a state machine for
//!   `quorate-engine`.
//! - A [`Delta`] lists the differences between two images. [`LocalChanges`] describes how those
//!   differences affect the replicas of one broker.
//! - A [`Loader`] applies the committed log on a broker, and passes each image with its delta to a
//!   [`MetadataPublisher`].
//! - [`SnapshotBatches`] writes an image as a snapshot, and [`SnapshotLoader`] loads a snapshot
//!   into an image.
//! - The [`authorizer`] checks a client's permissions against the ACLs in an image.
//! - With the feature `directory`, `directory::StoredMetadata` reads the metadata from the files in
//!   which a node keeps the metadata log.
//! - With the feature `serde`, `Table` provides typed access to the keys and values of a
//!   user-defined table.
//! - The feature `triomphe` speeds up changing and loading partitions. quorate's Kafka nodes enable
//!   this feature.
//!
//! The crate only applies changes that the controller has already decided. Apart from the feature
//! `directory`, it does no I/O.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod apply;
pub mod authorizer;
pub mod balancing;
mod change;
mod delta;
#[cfg(feature = "directory")]
pub mod directory;
#[cfg(feature = "serde")]
mod dropped_fields;
mod durability;
mod image;
mod image_sections;
mod invalid_record;
mod loader;
mod metadata_version;
mod program_levels;
mod quorate_version;
mod record_decoder;
mod recovery;
mod safe_defaults;
pub mod shards;
mod snapshot;
mod store_nodes;
mod store_settings;
#[cfg(feature = "serde")]
mod string_keys;
mod table_error;
mod topic_name;
mod topics;
#[cfg(feature = "serde")]
mod typed_table;
mod watermarks;

pub use apply::MetadataStateMachine;
pub use change::Change;
pub use delta::{Delta, ImageSection, LocalChanges, LocalDelete, LocalReplica};
pub use image::MetadataImage;
pub use image_sections::{
    Acl, AclId, AclOperation, AclPermission, Acls, BrokerRegistration, ClientQuotas, Cluster,
    ConfigChange, ConfigKind, ConfigResource, ConfigValues, Configs, ControllerRegistration,
    DelegationToken, DelegationTokens, Features, PatternType, ProducerIds, QuotaChange,
    QuotaEntity, QuotaValue, RegisteredListener, ResourceType, ScramCredentials, TableKey,
    TableValue, Tables,
};
pub use invalid_record::{InvalidRecord, InvalidRecordKind};
pub use loader::{InvalidRecords, Loader, MetadataPublisher};
pub use metadata_version::{MetadataVersion, UnknownMetadataVersion};
pub use program_levels::{NodeFeatures, ProgramLevelError, ProgramLevels};
pub use quorate_types::SecurityProtocol;
pub use record_decoder::{RecordDecodeError, decode_batch, decode_records};
pub use snapshot::{
    LoadedSnapshot, SnapshotBatches, SnapshotLoadError, SnapshotLoader, SnapshotRecords,
    SnapshotWriteError, UnsupportedMetadata, UnwritableMetadataError, decode_snapshot,
    encode_snapshot,
};
pub use table_error::TableError;
pub use topic_name::{InvalidTopicName, check_topic_name};
pub use topics::{
    BrokerCounts, DirectoryList, LeaderRecovery, NodeList, Partition, PartitionId,
    PartitionLeaderChange, Selection, Topic, Topics,
};
#[cfg(feature = "serde")]
pub use typed_table::Table;

/// For quorate's own controller, which writes the reserved tables, walks partitions in steps, and
/// recovers a lost quorum. This module can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::durability::{Durability, parse_min_isr};
    pub use crate::recovery::{ImageRecovery, ImageRecoveryError, raise_epoch};
    pub use crate::safe_defaults::safe_defaults_record;

    /// The feature that ends the compatibility with the previous release.
    pub mod quorate_version {
        pub use crate::quorate_version::*;
    }
    pub use crate::shards::ejection::worker_ejection_record;
    pub use crate::shards::last_owner::last_owner_record;
    pub use crate::shards::table_records::{
        deleted_topic_record, recovery_lease_wait_record, shard_failure_record,
    };
    pub use crate::snapshot::excerpt::excerpt;
    pub use crate::topics::partition_selection::{SelectionChunk, SelectionPosition, select_chunk};

    /// The nodes of a store.
    pub mod store_nodes {
        pub use crate::store_nodes::*;
    }

    /// The settings that a store obeys.
    pub mod store_settings {
        pub use crate::store_settings::*;
    }

    /// The watermarks of a store's nodes.
    pub mod watermarks {
        pub use crate::watermarks::*;
    }
}

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
