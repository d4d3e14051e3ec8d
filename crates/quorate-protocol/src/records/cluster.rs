//! Registrations of brokers and controllers.

use quorate_types::{Uuid, VersionRange};

use crate::codec::{Fields, Message, UnknownTags};

/// A broker registers, for the first time or again.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 0, versions = 0..=4, flexible = 0)]
pub struct RegisterBrokerRecord {
    /// The broker's id.
    pub broker_id: i32,
    /// Whether the broker is migrating from ZooKeeper; no longer supported.
    #[field(since = 2)]
    pub is_migrating_zk_broker: bool,
    /// The incarnation id, which is new with every start of the process.
    pub incarnation_id: Uuid,
    /// The broker epoch of this registration.
    pub broker_epoch: i64,
    /// The node's listeners.
    pub end_points: Vec<Listener>,
    /// The supported features and their levels.
    pub features: Vec<Feature>,
    /// The node's rack; null if it has none.
    pub rack: Option<String>,
    /// Whether the broker is fenced.
    #[field(default = true)]
    pub fenced: bool,
    /// Whether the broker is in a controlled shutdown.
    #[field(since = 1)]
    pub in_controlled_shutdown: bool,
    /// The ids of the broker's log directories.
    #[field(since = 3, tag = 0)]
    pub log_dirs: Vec<Uuid>,
    /// The ids of the cordoned log directories, which get no new replicas (KIP-1066); null until
    /// the broker reports them.
    #[field(since = 4, tag = 1)]
    pub cordoned_log_dirs: Option<Vec<Uuid>>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A listener of a broker or a controller, in registrations and their records.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
pub struct Listener {
    /// The listener's name.
    pub name: String,
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The security protocol: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
    pub security_protocol: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The supported levels of a feature.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
pub struct Feature {
    /// The feature's name.
    pub name: String,
    /// The lowest supported level.
    pub min_supported_version: i16,
    /// The highest supported level.
    pub max_supported_version: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Feature {
    /// A feature that is supported at these levels.
    pub fn new(name: &str, levels: VersionRange) -> Feature {
        Feature {
            name: name.to_owned(),
            min_supported_version: levels.min,
            max_supported_version: levels.max,
            ..Feature::default()
        }
    }
}

/// A broker is unregistered.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 1, versions = 0, flexible = 0)]
pub struct UnregisterBrokerRecord {
    /// The broker's id.
    pub broker_id: i32,
    /// The broker epoch of the removed registration.
    pub broker_epoch: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A broker's registration changes; fields without a value stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 17, versions = 0..=3, flexible = 0)]
pub struct BrokerRegistrationChangeRecord {
    /// The broker's id.
    pub broker_id: i32,
    /// The broker epoch of the registration.
    pub broker_epoch: i64,
    /// -1 unfences the broker, 1 fences it, 0 leaves it as it is.
    #[field(tag = 0)]
    pub fenced: i8,
    /// 1 starts a controlled shutdown, 0 leaves the state unchanged.
    #[field(since = 1, tag = 1)]
    pub in_controlled_shutdown: i8,
    /// The ids of the broker's log directories; empty leaves them as they are.
    #[field(since = 2, tag = 2)]
    pub log_dirs: Vec<Uuid>,
    /// The ids of the cordoned log directories, which get no new replicas (KIP-1066); null leaves
    /// them as they are.
    #[field(since = 3, tag = 3)]
    pub cordoned_log_dirs: Option<Vec<Uuid>>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A broker is fenced (no longer written).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 7, versions = 0, flexible = 0)]
pub struct FenceBrokerRecord {
    /// The broker's id.
    pub id: i32,
    /// The broker epoch.
    pub epoch: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A broker is unfenced (no longer written).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 8, versions = 0, flexible = 0)]
pub struct UnfenceBrokerRecord {
    /// The broker's id.
    pub id: i32,
    /// The broker epoch.
    pub epoch: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A controller registers (KIP-919).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 27, versions = 0, flexible = 0)]
pub struct RegisterControllerRecord {
    /// The controller's id.
    pub controller_id: i32,
    /// The incarnation id, which is new with every start of the process.
    pub incarnation_id: Uuid,
    /// Whether the node is ready for a migration from ZooKeeper; always false now.
    pub zk_migration_ready: bool,
    /// The node's listeners.
    pub end_points: Vec<Listener>,
    /// The supported features and their levels.
    pub features: Vec<Feature>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A controller is unregistered (from metadata.version 4.4-IV2 on).
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[cfg_attr(feature = "json", derive(crate::json::ToJson))]
#[message(key = 29, versions = 0, flexible = 0)]
pub struct UnregisterControllerRecord {
    /// The controller's id.
    pub controller_id: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
