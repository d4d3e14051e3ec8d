//! Validates the configurations of tiered topics (KIP-405), whose segments brokers move to remote
//! storage.

use quorate_config::{CLEANUP_POLICY, REMOTE_STORAGE_ENABLE, java};

/// The node setting that allows tiered topics.
pub(super) const REMOTE_LOG_STORAGE_SYSTEM_ENABLE: &str = "remote.log.storage.system.enable";

/// The value of a local retention that equals the total retention.
const LOCAL_RETENTION_EQUALS_TOTAL: i64 = -2;

/// Checks a topic's configuration. `value` returns effective values, `was_tiered` says whether the
/// topic is tiered now, and `allowed` whether the node permits tiered topics.
pub(super) fn check_tiered_topic(
    value: impl Fn(&str) -> Option<String>,
    was_tiered: bool,
    allowed: bool,
) -> Result<(), String> {
    let is_set =
        |name: &str| value(name).and_then(|value| java::parse_boolean(&value)) == Some(true);

    if !is_set(REMOTE_STORAGE_ENABLE) {
        let deletes = is_set("remote.log.delete.on.disable");
        if was_tiered && !deletes {
            return Err(format!(
                "It is invalid to disable remote storage without deleting remote data. If you want to \
                 keep the remote data and turn to read only, please set `{REMOTE_STORAGE_ENABLE}=true,\
                 remote.log.copy.disable=true`. If you want to disable remote storage and delete \
                 all remote data, please set `{REMOTE_STORAGE_ENABLE}=false,\
                 remote.log.delete.on.disable=true`."
            ));
        }
        return Ok(());
    }

    if !allowed {
        let message = "Tiered Storage functionality is disabled in the broker. Topic cannot be \
                       configured with remote log storage.";
        return Err(message.to_owned());
    }

    let policy = value(CLEANUP_POLICY).unwrap_or_default();
    if java::split_list(&policy).iter().any(|policy| *policy != "delete") {
        return Err(format!(
            "Remote log storage only supports topics with {CLEANUP_POLICY}=delete or \
             {CLEANUP_POLICY} being an empty list."
        ));
    }

    let copies = !is_set("remote.log.copy.disable");
    for unit in ["bytes", "ms"] {
        check_local_retention(&value, unit, copies)?;
        check_copy_lag(&value, unit)?;
    }
    Ok(())
}

/// The local retention must not exceed the total. If segments are no longer copied, the two must be
/// equal.
fn check_local_retention(
    value: impl Fn(&str) -> Option<String>,
    unit: &str,
    copies: bool,
) -> Result<(), String> {
    let number = |name: &str| value(name).and_then(|value| java::parse_long(&value));
    let total_name = format!("retention.{unit}");
    let local_name = format!("local.retention.{unit}");
    let (Some(total), Some(local)) = (number(&total_name), number(&local_name)) else {
        return Ok(());
    };
    if local == LOCAL_RETENTION_EQUALS_TOTAL {
        return Ok(());
    }

    // Negative values mean no limit.
    if total > -1 && (local == -1 || local > total) {
        let reason = match local {
            -1 => format!("Value must not be -1 as {total_name} value is set as {total}."),
            _ => format!("Value must not be more than {total_name} property value: {total}"),
        };
        return Err(format!("Invalid value {local} for configuration {local_name}: {reason}"));
    }

    if !copies && local != total {
        return Err(format!(
            "When `remote.log.copy.disable` is set to true, the `{local_name}` and `{total_name}` \
             must be set to the identical value because there will be no more logs copied to the \
             remote storage."
        ));
    }
    Ok(())
}

/// A segment must be copied before the local retention deletes it.
fn check_copy_lag(value: impl Fn(&str) -> Option<String>, unit: &str) -> Result<(), String> {
    let number = |name: &str| value(name).and_then(|value| java::parse_long(&value));
    let lag_name = format!("remote.copy.lag.{unit}");
    let local_name = format!("local.retention.{unit}");
    let local = match number(&local_name) {
        Some(LOCAL_RETENTION_EQUALS_TOTAL) => number(&format!("retention.{unit}")),
        local => local,
    };

    match (number(&lag_name), local) {
        (Some(lag), Some(local @ 0..)) if lag > local => Err(format!(
            "Invalid value {lag} for configuration {lag_name}: Value must not exceed {local_name} \
             (effective value: {local})"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn is_valid_tiered_topic(text: &str, was_tiered: bool, allowed: bool) -> bool {
        let set: BTreeMap<&str, &str> =
            text.split_whitespace().filter_map(|pair| pair.split_once('=')).collect();
        let value = |name: &str| {
            let default = match name {
                "cleanup.policy" => "delete",
                "retention.ms" => "1000",
                "retention.bytes" => "-1",
                "local.retention.ms" | "local.retention.bytes" => "-2",
                _ => "false",
            };
            Some(set.get(name).copied().unwrap_or(default).to_string())
        };
        check_tiered_topic(value, was_tiered, allowed).is_ok()
    }

    #[test]
    fn nodes_must_allow_tiered_topics() {
        assert!(is_valid_tiered_topic("", false, false));
        assert!(!is_valid_tiered_topic("remote.storage.enable=true", false, false));
        assert!(is_valid_tiered_topic("remote.storage.enable=true", false, true));
    }

    #[test]
    fn tiered_topics_need_a_delete_policy_and_valid_local_retention() {
        for (text, fits) in [
            ("cleanup.policy=compact", false),
            ("cleanup.policy=compact,delete", false),
            ("cleanup.policy=", true),
            ("local.retention.ms=1000", true),
            ("local.retention.ms=1001", false),
            ("local.retention.ms=-1", false),
            ("retention.ms=-1 local.retention.ms=-1", true),
            ("retention.ms=-1 local.retention.ms=5", true),
            ("local.retention.bytes=5", true),
            ("retention.bytes=4 local.retention.bytes=5", false),
            ("retention.bytes=4 local.retention.bytes=-1", false),
            ("remote.copy.lag.ms=1000", true),
            ("remote.copy.lag.ms=1001", false),
            ("local.retention.ms=5 remote.copy.lag.ms=6", false),
            ("remote.copy.lag.bytes=6", true),
            ("local.retention.bytes=5 remote.copy.lag.bytes=6", false),
            ("remote.log.copy.disable=true", true),
            ("remote.log.copy.disable=true local.retention.ms=1000", true),
            ("remote.log.copy.disable=true local.retention.ms=999", false),
            ("remote.log.copy.disable=true local.retention.bytes=5", false),
        ] {
            let text = format!("remote.storage.enable=true {text}");
            assert_eq!(is_valid_tiered_topic(&text, false, true), fits, "{text}");
        }
    }

    #[test]
    fn disabling_tiering_requires_deleting_the_remote_data() {
        assert!(!is_valid_tiered_topic("", true, true));
        assert!(is_valid_tiered_topic("remote.log.delete.on.disable=true", true, true));
    }
}
