//! Rejects values that Kafka's validators accept, but that stop its nodes.
//!
//! A broker that applies such a value fails in the middle of a metadata update, or does not create
//! the topic's replicas. Only new values are checked, so that a topic that already has such a value
//! can still be changed.

use quorate_config::{MIN_INSYNC_REPLICAS, java};
use quorate_metadata::ConfigKind;
use quorate_types::__private::shorten_name;
use quorate_types::ErrorCode;

use super::group_configs;
use crate::ApiError;

/// The size of one entry of a time index. An index file must have room for at least one entry.
const MIN_INDEX_BYTES: i32 = 12;

/// Rejects new values that stock brokers or controllers fail to load.
pub(super) fn reject_unloadable_values<'a>(
    kind: ConfigKind,
    changed_values: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), ApiError> {
    for (name, value) in changed_values {
        if let Some(reason) = config_load_error(kind, name, value) {
            let value = shorten_name(value);
            let message = format!(
                "Invalid value {value} for configuration {name}: Kafka's nodes fail on {reason}"
            );
            return Err(ApiError::new(ErrorCode::InvalidConfig, message));
        }
    }
    Ok(())
}

/// Why nodes fail to load the value, if they do.
fn config_load_error(kind: ConfigKind, name: &str, value: &str) -> Option<&'static str> {
    match (kind, name) {
        (ConfigKind::TOPIC, "segment.index.bytes")
        | (ConfigKind::BROKER, "log.index.size.max.bytes") => java::parse_int(value)
            .is_some_and(|bytes| bytes < MIN_INDEX_BYTES)
            .then_some("an index of less than 12 bytes"),

        // Kafka's controllers parse the value untrimmed, and fail over if parsing fails.
        (ConfigKind::TOPIC | ConfigKind::BROKER, MIN_INSYNC_REPLICAS) => {
            let is_number = java::trim(value) == value && java::parse_int(value).is_some();
            (!is_number).then_some("blanks beside the number")
        }

        // From 4.4 on, nodes parse these untrimmed when they apply the limits.
        (ConfigKind::GROUP, _) if group_configs::has_limits(name) => {
            (java::trim(value) != value).then_some("blanks beside the number")
        }
        (ConfigKind::BROKER, _) if name.ends_with(".assignment.interval.ms") => {
            (java::trim(value) != value).then_some("blanks beside the number")
        }

        // With `preallocate` a broker creates a file of that size. If that fails, its log directory
        // goes offline.
        (ConfigKind::TOPIC, "internal.segment.bytes") => java::parse_int(value)
            .is_some_and(|bytes| bytes < 0)
            .then_some("segments of a negative size"),

        (
            ConfigKind::TOPIC,
            "leader.replication.throttled.replicas" | "follower.replication.throttled.replicas",
        ) => (!can_load_throttled_replicas(value))
            .then_some("blanks, empty members and numbers beyond 2147483647"),
        _ => None,
    }
}

/// Whether brokers can parse the list. Unlike the validator, they do not trim members.
fn can_load_throttled_replicas(value: &str) -> bool {
    let value = java::trim(value);
    let is_number = |text: &str| text.parse::<i32>().is_ok();
    let is_replica = |member: &str| {
        member
            .split_once(':')
            .is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
    };
    let members = value.trim_end_matches(',');
    value == "*" || members.is_empty() || members.split(',').all(is_replica)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected results are those of Kafka 4.4, whose nodes throw an exception for the rejected
    /// values.
    #[test]
    fn kafka_nodes_can_load_accepted_values() {
        let replicas = "leader.replication.throttled.replicas";
        for (kind, name, value, is_loaded) in [
            (ConfigKind::TOPIC, "segment.index.bytes", "12", true),
            (ConfigKind::TOPIC, "segment.index.bytes", "11", false),
            (ConfigKind::BROKER, "log.index.size.max.bytes", "11", false),
            (ConfigKind::TOPIC, MIN_INSYNC_REPLICAS, "+2", true),
            (ConfigKind::TOPIC, MIN_INSYNC_REPLICAS, "2 ", false),
            (ConfigKind::BROKER, MIN_INSYNC_REPLICAS, "two", false),
            (ConfigKind::TOPIC, "internal.segment.bytes", "0", true),
            (ConfigKind::TOPIC, "internal.segment.bytes", "-1", false),
            (ConfigKind::GROUP, "share.session.timeout.ms", "45000", true),
            (ConfigKind::GROUP, "share.session.timeout.ms", " 45000", false),
            (ConfigKind::GROUP, "streams.initial.rebalance.delay.ms", " 1", true),
            (ConfigKind::BROKER, "group.share.assignment.interval.ms", "1 ", false),
            (ConfigKind::TOPIC, replicas, "*", true),
            (ConfigKind::TOPIC, replicas, " 0:1,1:2,, ", true),
            (ConfigKind::TOPIC, replicas, "", true),
            (ConfigKind::TOPIC, replicas, ",", true),
            (ConfigKind::TOPIC, replicas, "*,", false),
            (ConfigKind::TOPIC, replicas, ",0:1", false),
            (ConfigKind::TOPIC, replicas, "0:1, 1:2", false),
            (ConfigKind::TOPIC, replicas, "0:2147483648", false),
        ] {
            let loaded = config_load_error(kind, name, value).is_none();
            assert_eq!(loaded, is_loaded, "{name}={value:?}");
        }
    }
}
