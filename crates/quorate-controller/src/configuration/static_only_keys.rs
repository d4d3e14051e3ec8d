//! Rejects dynamic values that an operator would rely on for security, but that our nodes do not
//! apply.
//!
//! Kafka's brokers apply dynamic TLS and SASL settings, and forward each such change to the
//! controller. So these settings are accepted for a registered broker.

use quorate_config::node::broker_config_type;
use quorate_metadata::{ConfigKind, ConfigResource, MetadataImage};
use quorate_types::{ErrorCode, NodeId};

use super::config_change::NewConfigValues;
use crate::{ApiError, ProtectedTopics};

/// The protections that every node reads only at its start.
const START_ONLY_KEYS: [&str; 6] = [
    ProtectedTopics::KEY,
    "allow.everyone.if.no.acl.found",
    "authorizer.class.name",
    "delete.topic.enable",
    "quorate.open.access",
    "super.users",
];

/// Whether a key is a TLS setting: `ssl.*` or `listener.name.<listener>.ssl.*`.
pub fn is_tls_key(key: &str) -> bool {
    let of_listener = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    of_listener.map_or(key, |(_, key)| key).starts_with("ssl.")
}

/// Whether a key is a SASL setting: `sasl.*`, also after `listener.name.<listener>.` and a
/// mechanism.
fn is_sasl_key(key: &str) -> bool {
    let of_listener = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    let is_of_mechanism = of_listener.is_some_and(|(_, key)| key.contains(".sasl."));
    is_of_mechanism || of_listener.map_or(key, |(_, key)| key).starts_with("sasl.")
}

/// Whether a key is a TLS or SASL setting that quorate knows. Another key may belong to a plugin or
/// to a later Kafka, whose brokers may apply it for the whole cluster.
pub fn is_known_security_key(key: &str) -> bool {
    (is_tls_key(key) || is_sasl_key(key)) && broker_config_type(key).is_some()
}

/// Rejects new values of static-only keys for a node that exists, or for all nodes. Old values can
/// be deleted, or written back unchanged.
pub(super) fn reject_static_only_keys(
    image: &MetadataImage,
    resource: &ConfigResource,
    values: &NewConfigValues,
) -> Result<(), ApiError> {
    if resource.kind != ConfigKind::BROKER {
        return Ok(());
    }
    let is_broker = resource.name.parse().is_ok_and(|id| image.broker(NodeId(id)).is_some());

    for (key, value) in values {
        let Some(value) = value else { continue };

        // Setting the same location again is how an operator makes Kafka reload a store.
        if image.configs().get(resource, key) == Some(value) && !key.ends_with("store.location") {
            continue;
        }

        let reason = if START_ONLY_KEYS.contains(&key.as_str()) {
            "set it in the configuration of each node, and restart them"
        } else if is_broker || !is_known_security_key(key) {
            continue;
        } else if resource.name.is_empty() {
            "no node applies TLS or SASL settings that are set for the whole cluster"
        } else if is_sasl_key(key) {
            "change the configuration file of the controller, and restart it"
        } else {
            "a quorate controller reloads its key and trust stores when their files change; for other TLS \
             settings, change its configuration file and send it SIGHUP"
        };
        let message = format!("Cannot update {key} dynamically: {reason}.");
        return Err(ApiError::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}
