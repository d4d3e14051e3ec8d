//! The supported API versions and the feature levels (KIP-35, KIP-511, KIP-584, KIP-1242).

use quorate_types::ErrorCode;

use crate::codec::{Fields, Message, UnknownTags};

/// Requests the supported versions; the first request of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 18, versions = 0..=5, flexible = 3)]
pub struct ApiVersionsRequest {
    /// The name of the client library.
    #[field(since = 3, ignorable)]
    pub client_software_name: String,
    /// The version of the client library.
    #[field(since = 3, ignorable)]
    pub client_software_version: String,
    /// The cluster that the client expects at this address; null if it does not know.
    #[field(since = 5, default = None, ignorable)]
    pub cluster_id: Option<String>,
    /// The node that the client expects at this address; -1 if it does not know. A client names
    /// both the cluster and the node, or neither.
    #[field(since = 5, default = -1, ignorable)]
    pub node_id: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ApiVersionsRequest {
    /// A request with the name and the version of quorate.
    pub fn from_quorate() -> ApiVersionsRequest {
        ApiVersionsRequest {
            client_software_name: "quorate".into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
            ..Default::default()
        }
    }
}

/// The API versions and the features.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 18, versions = 0..=5, flexible = 3)]
pub struct ApiVersionsResponse {
    /// The error code.
    pub error_code: ErrorCode,
    /// The APIs of this listener.
    pub api_keys: Vec<ApiVersion>,
    /// The throttle time because of a quota, in milliseconds.
    #[field(since = 1, ignorable)]
    pub throttle_time_ms: i32,
    /// The supported features.
    #[field(since = 3, tag = 0, ignorable)]
    pub supported_features: Vec<SupportedFeatureKey>,
    /// The metadata offset of the last change of a feature level; -1 if unknown.
    #[field(since = 3, tag = 1, default = -1, ignorable)]
    pub finalized_features_epoch: i64,
    /// The finalized feature levels.
    #[field(since = 3, tag = 2, ignorable)]
    pub finalized_features: Vec<FinalizedFeatureKey>,
    /// Whether the node is ready for a migration from ZooKeeper; always false now.
    #[field(since = 3, tag = 3, ignorable)]
    pub zk_migration_ready: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The versions of one API.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ApiVersion {
    /// The API key.
    pub api_key: i16,
    /// The lowest supported version.
    pub min_version: i16,
    /// The highest supported version.
    pub max_version: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The supported levels of a feature.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct SupportedFeatureKey {
    /// The feature's name.
    #[field(since = 3)]
    pub name: String,
    /// The lowest supported level.
    #[field(since = 3)]
    pub min_version: i16,
    /// The highest supported level.
    #[field(since = 3)]
    pub max_version: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The finalized level of a feature.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct FinalizedFeatureKey {
    /// The feature's name.
    #[field(since = 3)]
    pub name: String,
    /// The finalized level.
    #[field(since = 3)]
    pub max_version_level: i16,
    /// The finalized level, repeated.
    #[field(since = 3)]
    pub min_version_level: i16,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
