//! Changes single configs (KIP-339).

use crate::codec::{Fields, Message, UnknownTags};

pub use super::alter_configs::AlterConfigsResourceResponse;

/// Requests changes of configs.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 44, versions = 0..=1, flexible = 1)]
pub struct IncrementalAlterConfigsRequest {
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
    /// The changes.
    pub configs: Vec<AlterableConfig>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A config to change.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AlterableConfig {
    /// The config's name.
    pub name: String,
    /// The operation: 0 set, 1 delete, 2 append to the list, 3 subtract from the list.
    pub config_operation: i8,
    /// The value; null only with operation 1.
    pub value: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl AlterableConfig {
    /// Sets the config to `value`, or deletes it if that is `None`.
    pub fn set_or_delete(name: &str, value: Option<String>) -> AlterableConfig {
        const SET: i8 = 0;
        const DELETE: i8 = 1;

        let config_operation = if value.is_some() { SET } else { DELETE };
        AlterableConfig { name: name.to_owned(), config_operation, value, ..Default::default() }
    }
}

/// The response to [`IncrementalAlterConfigsRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 44, versions = 0..=1, flexible = 1)]
pub struct IncrementalAlterConfigsResponse {
    /// The throttle time because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// The results.
    pub responses: Vec<AlterConfigsResourceResponse>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
