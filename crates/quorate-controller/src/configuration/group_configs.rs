//! Validates the configurations of a group.
//!
//! Node settings provide their defaults (`group.consumer.session.timeout.ms`) and their limits
//! (`group.consumer.min.session.timeout.ms`).

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::{Scope, config_key, java};
use quorate_types::__private::shorten_name;
use quorate_types::ErrorCode;

use crate::ApiError;

/// The task assignor of a streams group, which must be listed in [`STREAMS_ASSIGNORS`].
pub(super) const STREAMS_ASSIGNOR_NAME: &str = "streams.assignor.name";
const STREAMS_ASSIGNORS: &str = "group.streams.assignors";
const BUILT_IN_STREAMS_ASSIGNOR: &str = "sticky";
const STREAMS_RACK_AWARE_TAGS: &str = "streams.rack.aware.assignment.tags";
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// The node setting that is the default of a configuration, if there is one.
pub(super) fn default_setting(name: &str) -> Option<&'static str> {
    if name == STREAMS_ASSIGNOR_NAME {
        return Some(STREAMS_ASSIGNORS);
    }
    config_key(Scope::Node, &format!("group.{name}")).map(|config| config.name)
}

/// The node setting that limits a configuration, if there is one. `bound` is `min` or `max`.
fn limit_setting(name: &str, bound: &str) -> Option<&'static str> {
    let (kind, what) = name.split_once('.')?;
    let what = what.strip_prefix("num.").unwrap_or(what);
    config_key(Scope::Node, &format!("group.{kind}.{bound}.{what}")).map(|config| config.name)
}

/// Whether node settings limit the configuration.
pub(super) fn has_limits(name: &str) -> bool {
    limit_setting(name, "min").or_else(|| limit_setting(name, "max")).is_some()
}

/// The number that is closest to `number` within the limits of the configuration.
pub(super) fn clamp_to_limits(name: &str, number: i64, settings: &BTreeMap<String, String>) -> i64 {
    let [min, max] = ["min", "max"].map(|bound| limit(name, bound, settings));
    number.min(max.unwrap_or(i64::MAX)).max(min.unwrap_or(i64::MIN))
}

/// The value of a [`limit_setting`].
fn limit(name: &str, bound: &str, settings: &BTreeMap<String, String>) -> Option<i64> {
    setting_number(settings, limit_setting(name, bound)?)
}

/// The value of a node setting, or its default.
fn setting_value<'a>(settings: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    settings.get(name).map(String::as_str).or_else(|| config_key(Scope::Node, name)?.default)
}

fn setting_number(settings: &BTreeMap<String, String>, name: &str) -> Option<i64> {
    java::parse_long(setting_value(settings, name)?)
}

/// Checks the complete configuration of a group, on a node with these settings.
pub(crate) fn check_group_configs(
    all: &BTreeMap<&str, &str>,
    settings: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    for (name, value) in all {
        let Some(key) = config_key(Scope::Group, name) else {
            return reject(format!("Unknown group config name: {}", shorten_name(name)));
        };
        if let Err(error) = key.parse(value) {
            return reject(error.to_string());
        }
        check_group_value(name, java::trim(value), settings)?;
    }

    let in_force = |name: &str| match all.get(name) {
        Some(value) => java::parse_long(value),
        None => setting_number(settings, default_setting(name)?),
    };
    for kind in ["consumer", "share", "streams"] {
        let session = format!("{kind}.session.timeout.ms");
        let heartbeat = format!("{kind}.heartbeat.interval.ms");
        if in_force(&session) <= in_force(&heartbeat) {
            return reject(format!("{session} must be greater than {heartbeat}"));
        }
    }
    Ok(())
}

/// Checks a trimmed value that has the type of its configuration.
fn check_group_value(
    name: &str,
    value: &str,
    settings: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    match name {
        DEAD_LETTER_TOPIC if value.starts_with("__") => {
            reject(format!("{name}: DLQ topic name must not start with '__'"))
        }

        STREAMS_RACK_AWARE_TAGS => {
            let tags = java::split_list(value);
            if tags.iter().collect::<BTreeSet<_>>().len() < tags.len() {
                return reject(format!("{name} must not contain duplicate tag keys."));
            }
            Ok(())
        }

        STREAMS_ASSIGNOR_NAME => {
            // Other assignors are classes, whose names only a JVM can find out.
            let assignors = setting_value(settings, STREAMS_ASSIGNORS).unwrap_or_default();
            if assignors == BUILT_IN_STREAMS_ASSIGNOR && value != BUILT_IN_STREAMS_ASSIGNOR {
                let value = shorten_name(value);
                return reject(format!(
                    "{name} '{value}' is not a registered task assignor. Registered assignors \
                     are: [{assignors}]."
                ));
            }
            Ok(())
        }

        _ => check_limits(name, value, settings),
    }
}

fn check_limits(
    name: &str,
    value: &str,
    settings: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let Some(number) = java::parse_long(value) else {
        return Ok(());
    };

    if number == clamp_to_limits(name, number, settings) {
        return Ok(());
    }

    let [min, max] = ["min", "max"].map(|bound| limit(name, bound, settings));
    reject(match (min, max) {
        (Some(min), Some(max)) => format!("{name} must be in the range {min} to {max} inclusive."),
        (Some(min), None) => format!("{name} must be greater than or equal to {min}"),
        (None, Some(max)) => format!("{name} must be less than or equal to {max}"),
        (None, None) => return Ok(()),
    })
}

fn reject(message: String) -> Result<(), ApiError> {
    Err(ApiError::new(ErrorCode::InvalidConfig, message))
}

#[cfg(test)]
mod tests {
    use quorate_config::config_keys;

    use super::*;

    #[test]
    fn the_defaults_of_a_group_are_within_the_limits_of_nodes() {
        let defaults =
            config_keys(Scope::Group).iter().filter_map(|key| Some((key.name, key.default?)));
        assert_eq!(check_group_configs(&defaults.collect(), &BTreeMap::new()), Ok(()));
    }

    #[test]
    fn auto_offset_reset_accepts_names_and_durations() {
        let is_valid = |value: &str| {
            let all = BTreeMap::from([("share.auto.offset.reset", value)]);
            check_group_configs(&all, &BTreeMap::new()).is_ok()
        };
        for good in [
            "latest",
            " earliest",
            "by_duration:P1D",
            "by_duration:pt1,5s",
            "by_duration:-PT-5S",
            "by_duration:P106751991167300D",
        ] {
            assert!(is_valid(good), "{good}");
        }
        for bad in [
            "",
            "none",
            "by_duration:",
            "by_duration:PT",
            "by_duration:-P1D",
            "by_duration:P1H",
            "by_duration:P106751991167301D",
            "by_duration:PT153722867280912931M",
        ] {
            assert!(!is_valid(bad), "{bad}");
        }
    }

    /// The messages are those of Kafka 4.4.
    #[test]
    fn timeouts_must_be_within_the_limits_of_nodes() {
        let set =
            |name, value| check_group_configs(&BTreeMap::from([(name, value)]), &BTreeMap::new());
        assert_eq!(set("consumer.session.timeout.ms", "45000"), Ok(()));
        let message = |name, value| set(name, value).unwrap_err().message.unwrap();
        assert_eq!(
            message("consumer.session.timeout.ms", "44999"),
            "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive."
        );
        assert_eq!(
            message("streams.num.standby.replicas", "3"),
            "streams.num.standby.replicas must be less than or equal to 2"
        );
        assert_eq!(
            message("streams.task.offset.interval.ms", "14999"),
            "streams.task.offset.interval.ms must be greater than or equal to 15000"
        );
        assert!(set("consumer.no.such", "1").is_err());
    }

    /// The expected results are those of Kafka 4.4.
    #[test]
    fn configurations_of_kafka_4_4_are_validated() {
        for (name, good, bad) in [
            ("consumer.assignment.interval.ms", "15000", "15001"),
            ("errors.deadletterqueue.topic.name", "_dlq", "__dlq"),
            ("share.delivery.count.limit", "10", "11"),
            ("share.partition.max.record.locks", "4000", "4001"),
            ("share.renew.acknowledge.enable", "false", "no"),
            ("streams.assignor.name", "sticky", "range"),
            ("streams.num.warmup.replicas", "20", "21"),
            ("streams.rack.aware.assignment.tags", "a,b", "a, a"),
            ("streams.task.offset.interval.ms", "15000", "14999"),
        ] {
            let set =
                |value| check_group_configs(&BTreeMap::from([(name, value)]), &BTreeMap::new());
            assert_eq!(set(good), Ok(()), "{name}={good}");
            assert!(set(bad).is_err(), "{name}={bad}");
        }
    }

    #[test]
    fn limits_do_not_apply_to_configurations_that_the_group_does_not_set() {
        let settings = ["group.share.session.timeout.ms", "group.share.min.session.timeout.ms"];
        let settings = settings.map(|name| (name.to_owned(), "50000".to_owned())).into();
        let all = BTreeMap::from([("share.isolation.level", "read_committed")]);
        assert_eq!(check_group_configs(&all, &settings), Ok(()));
    }

    #[test]
    fn node_settings_change_the_limits_of_groups() {
        let set = |least: &str, value| {
            let setting = "group.consumer.min.session.timeout.ms".to_owned();
            let all = BTreeMap::from([("consumer.session.timeout.ms", value)]);
            check_group_configs(&all, &BTreeMap::from([(setting, least.to_owned())]))
        };
        assert_eq!(set("6000", "6000"), Ok(()));
        assert!(set("6000", "5999").is_err());
        assert_eq!(
            set("5000", "5000").unwrap_err().message.unwrap(),
            "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms"
        );
    }
}
