//! The checks of single configuration values, which need no settings of a node.

use quorate_config::ConfigKey;
use quorate_metadata::{ConfigResource, balancing};
use quorate_placement::LabelPlacer;
use quorate_types::__private::shorten_name;
use quorate_types::{ErrorCode, NodeId};

use crate::ApiError;

/// The maximum length of a value, in UTF-16 code units.
const MAX_CONFIG_VALUE_LENGTH: usize = 32_767;

/// Checks Kafka's limit on the length of a value.
pub(super) fn check_length(value: &str) -> Result<(), ApiError> {
    if value.encode_utf16().count() <= MAX_CONFIG_VALUE_LENGTH {
        return Ok(());
    }
    Err(invalid_config(format!(
        "The configuration value cannot be added because it exceeds the maximum value size of \
         {MAX_CONFIG_VALUE_LENGTH} bytes."
    )))
}

/// Checks a new value of a topic or a group against the limit of its key.
pub(crate) fn check_value_size(key: &ConfigKey, value: &str) -> Result<(), ApiError> {
    if value.len() <= key.max_value_bytes {
        return Ok(());
    }
    Err(invalid_config(format!(
        "The value of {} has {} bytes, which exceeds its limit of {} bytes.",
        key.name,
        value.len(),
        key.max_value_bytes
    )))
}

/// Checks a value of a topic against its definition, if there is one, and against the syntax of the
/// default placer's keys.
pub(crate) fn check_topic_value(
    name: &str,
    key: Option<&ConfigKey>,
    value: &str,
) -> Result<(), ApiError> {
    if let Some(key) = key {
        key.parse(value).map_err(invalid_config)?;
    }
    LabelPlacer::validate_config(name, value).map_err(invalid_config)
}

/// Checks the labels, the weight or the mark of a broker, or a setting of the balancer.
pub(super) fn check_broker_value(
    resource: &ConfigResource,
    name: &str,
    value: &str,
) -> Result<(), ApiError> {
    let broker = resource.name.parse().ok().map(NodeId);
    balancing::check_config(broker, name, value).map_err(|error| {
        let value = shorten_name(value);
        invalid_config(format!("Invalid value {value} for configuration {name}: {error}."))
    })
}

fn invalid_config(reason: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::InvalidConfig, reason.to_string())
}
