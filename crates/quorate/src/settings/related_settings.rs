//! Checks constraints between several keys. Kafka checks them on every node, even those that only
//! concern brokers, so a controller does too.

use quorate_config::java;

use super::{Settings, SettingsError};

/// The types of groups with limits for assignments, heartbeats and sessions.
const GROUP_KEY_PREFIXES: [&str; 3] = ["group.consumer", "group.share", "group.streams"];

/// Pairs of keys. The first value must not be greater than the second.
const ORDERED_KEYS: [(&str, &str); 12] = [
    ("group.share.min.delivery.count.limit", "group.share.delivery.count.limit"),
    ("group.share.delivery.count.limit", "group.share.max.delivery.count.limit"),
    ("group.share.min.partition.max.record.locks", "group.share.partition.max.record.locks"),
    ("group.share.partition.max.record.locks", "group.share.max.partition.max.record.locks"),
    ("group.share.min.record.lock.duration.ms", "group.share.record.lock.duration.ms"),
    ("group.share.record.lock.duration.ms", "group.share.max.record.lock.duration.ms"),
    ("group.share.max.size", "group.share.max.share.sessions"),
    ("group.streams.num.standby.replicas", "group.streams.max.standby.replicas"),
    ("group.streams.num.warmup.replicas", "group.streams.max.warmup.replicas"),
    ("group.streams.min.task.offset.interval.ms", "group.streams.task.offset.interval.ms"),
    ("replica.fetch.wait.max.ms", "replica.socket.timeout.ms"),
    ("replica.fetch.wait.max.ms", "replica.lag.time.max.ms"),
];

/// The minimum memory of a log cleaner thread, in bytes.
const MIN_CLEANER_THREAD_BYTES: i64 = 1024 * 1024;

/// Checks the values of a configuration against each other.
///
/// # Errors
/// The first violated constraint, with file and line.
pub fn check_related_settings(settings: &Settings) -> Result<(), SettingsError> {
    let number = |key: &str| settings.integer_value::<i64>(key);
    for (low, high) in ORDERED_KEYS {
        check_at_most(settings, low, high)?;
    }

    for group in GROUP_KEY_PREFIXES {
        let key = |end: &str| format!("{group}.{end}");
        for end in ["assignment.interval.ms", "heartbeat.interval.ms", "session.timeout.ms"] {
            check_at_most(settings, &key(&format!("min.{end}")), &key(end))?;
            check_at_most(settings, &key(end), &key(&format!("max.{end}")))?;
        }
        let heartbeat = key("heartbeat.interval.ms");
        let session = key("session.timeout.ms");
        if number(&heartbeat) == number(&session) {
            return Err(settings.setting_error(&heartbeat, format!("must be less than {session}")));
        }
        check_at_most(settings, &heartbeat, &session)?;
    }

    if !settings.list_value("group.coordinator.rebalance.protocols").contains(&"classic") {
        return Err(
            settings.setting_error("group.coordinator.rebalance.protocols", "must contain classic")
        );
    }
    if settings.list_value("group.share.assignors").len() != 1 {
        return Err(settings.setting_error("group.share.assignors", "must contain exactly one"));
    }

    let tags = "group.streams.rack.aware.assignment.tags";
    let listed = java::split_list(settings.text_value(tags).unwrap_or_default());
    if listed.len() != settings.list_value(tags).len() {
        return Err(settings.setting_error(tags, "must not contain a tag twice"));
    }

    let retention = ["log.retention.ms", "log.retention.minutes", "log.retention.hours"];
    let in_force = retention.into_iter().find(|key| number(key).is_some());
    if let Some(key) = in_force.filter(|key| number(key) == Some(0)) {
        return Err(settings.setting_error(key, "must be at least 1, or -1 for no limit"));
    }

    let number = |key| number(key).unwrap_or_default();
    let buffer = "log.cleaner.dedupe.buffer.size";
    let threads = "log.cleaner.threads";
    let of_thread = number(buffer).checked_div(number(threads));
    if of_thread.is_none_or(|bytes| bytes <= MIN_CLEANER_THREAD_BYTES) {
        return Err(settings
            .setting_error(buffer, format!("each thread of {threads} needs more than 1 MiB")));
    }

    let queued = "queued.max.request.bytes";
    let request = "socket.request.max.bytes";
    if number(queued) > 0 {
        check_at_most(settings, request, queued)?;
    }

    Ok(())
}

fn check_at_most(settings: &Settings, low: &str, high: &str) -> Result<(), SettingsError> {
    match (settings.integer_value::<i64>(low), settings.integer_value(high)) {
        (Some(small), Some(large)) if small > large => {
            Err(settings.setting_error(low, format!("must not be greater than {high}={large}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(), SettingsError> {
        check_related_settings(&Settings::from_text(text)?)
    }

    /// Stock Kafka gives the same results.
    #[test]
    fn values_that_contradict_each_other_are_rejected() {
        for (good, bad) in [
            ("", "group.consumer.heartbeat.interval.ms=4999"),
            ("group.share.session.timeout.ms=60000", "group.share.session.timeout.ms=60001"),
            ("group.streams.num.standby.replicas=2", "group.streams.num.standby.replicas=3"),
            (
                "group.share.assignment.interval.ms=15000",
                "group.share.assignment.interval.ms=15001",
            ),
            ("group.share.min.delivery.count.limit=5", "group.share.min.delivery.count.limit=6"),
            ("group.streams.max.warmup.replicas=2", "group.streams.max.warmup.replicas=1"),
            (
                "group.share.partition.max.record.locks=4000",
                "group.share.partition.max.record.locks=4001",
            ),
            (
                "group.streams.rack.aware.assignment.tags=a,b",
                "group.streams.rack.aware.assignment.tags=a, a",
            ),
            ("replica.socket.timeout.ms=500", "replica.socket.timeout.ms=499"),
            ("log.retention.ms=-7", "log.retention.ms=0"),
            ("log.retention.hours=0\nlog.retention.ms=1", "log.retention.hours=0"),
            ("log.cleaner.threads=127", "log.cleaner.threads=128"),
            ("", "log.cleaner.threads=0"),
            ("queued.max.request.bytes=0", "queued.max.request.bytes=1"),
            (
                "group.coordinator.rebalance.protocols=classic",
                "group.coordinator.rebalance.protocols=consumer",
            ),
            ("group.share.assignors=simple", "group.share.assignors=simple,other"),
        ] {
            assert!(read(good).is_ok(), "{good}");
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
