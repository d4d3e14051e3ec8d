//! Replaces all configs of a resource (KIP-133); superseded by IncrementalAlterConfigs.

use quorate_types::ErrorCode;

use crate::codec::{Fields, Message, UnknownTags};

/// Requests the replacement of resources' configs.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 33, versions = 0..=2, flexible = 2)]
pub struct AlterConfigsRequest {
    /// The resources.
    pub resources: Vec<AlterConfigsResource>,
    /// Whether to validate without applying the changes.
    pub validate_only: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The changes of one resource.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AlterConfigsResource {
    /// The resource type: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
    pub resource_type: i8,
    /// The resource's name.
    pub resource_name: String,
    /// All configs of the resource; others are deleted.
    pub configs: Vec<AlterableConfig>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A config to change.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AlterableConfig {
    /// The config's name.
    pub name: String,
    /// The value. Brokers refuse null, and controllers treat it as an omitted config.
    pub value: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The response to [`AlterConfigsRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 33, versions = 0..=2, flexible = 2)]
pub struct AlterConfigsResponse {
    /// The throttle time because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// The results.
    pub responses: Vec<AlterConfigsResourceResponse>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The result for one resource.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AlterConfigsResourceResponse {
    /// The error code.
    pub error_code: ErrorCode,
    /// The error message; null if there is none.
    pub error_message: Option<String>,
    /// The resource type: 2 topic, 4 broker, 8 broker logger, 16 client metrics, 32 group.
    pub resource_type: i8,
    /// The resource's name.
    pub resource_name: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
