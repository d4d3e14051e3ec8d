//! Configs, client quotas, feature levels and the next producer id.

use crate::codec::{Fields, Message, UnknownTags};

/// A config is set or deleted.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 4, versions = 0, flexible = 0)]
pub struct ConfigRecord {
    /// The resource type: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
    pub resource_type: i8,
    /// The resource's name; empty for the default of all brokers.
    pub resource_name: String,
    /// The config's name.
    pub name: String,
    /// The value; null deletes the config.
    pub value: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A client quota is set or removed.
#[derive(Debug, Clone, PartialEq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 14, versions = 0, flexible = 0)]
pub struct ClientQuotaRecord {
    /// The entity: one element for each entity type.
    pub entity: Vec<EntityData>,
    /// The quota's name.
    pub key: String,
    /// The value.
    pub value: f64,
    /// Whether the quota is removed.
    pub remove: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// One component of an entity.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
pub struct EntityData {
    /// `user`, `client-id` or `ip`.
    pub entity_type: String,
    /// The entity's name; null for the default entity.
    pub entity_name: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The level of a feature is set.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 12, versions = 0, flexible = 0)]
pub struct FeatureLevelRecord {
    /// The feature's name.
    pub name: String,
    /// The new level; 0 removes the feature.
    pub feature_level: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A block of producer ids is allocated.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 15, versions = 0, flexible = 0)]
pub struct ProducerIdsRecord {
    /// The broker that requested the block.
    pub broker_id: i32,
    /// The broker's epoch.
    #[field(default = -1)]
    pub broker_epoch: i64,
    /// The first producer id that is not allocated yet.
    pub next_producer_id: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The state of a migration from ZooKeeper; ignored.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 21, versions = 0, flexible = 0)]
pub struct ZkMigrationStateRecord {
    /// The state of the migration; not used any more.
    pub zk_migration_state: i8,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
