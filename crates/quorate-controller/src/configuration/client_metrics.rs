//! Validates the configurations of a subscription to client metrics (KIP-714).

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::{Scope, config_key, java};
use quorate_types::ErrorCode;

use crate::ApiError;

pub(super) const MATCH_CONFIG: &str = "match";
const INTERVAL_MS_CONFIG: &str = "interval.ms";

/// The client properties that a selector can match.
const CLIENT_SELECTORS: [&str; 6] = [
    "client_id",
    "client_instance_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// Checks the complete configuration of a subscription. `stored_match` is its `match` before the
/// change.
pub(crate) fn check_client_metrics_configs(
    all: &BTreeMap<&str, &str>,
    stored_match: Option<&str>,
) -> Result<(), ApiError> {
    let reject = |code: ErrorCode, message: String| Err(ApiError::new(code, message));
    let find = |name: &str| config_key(Scope::ClientMetrics, name);

    if let Some(name) = all.keys().find(|name| find(name).is_none()) {
        let message = format!("Unknown client metrics configuration: {name}");
        return reject(ErrorCode::InvalidRequest, message);
    }
    for (name, value) in all {
        if let Some(Err(error)) = find(name).map(|key| key.parse(value)) {
            return reject(ErrorCode::InvalidConfig, error.to_string());
        }
    }

    let interval = all.get(INTERVAL_MS_CONFIG).and_then(|value| java::parse_int(value));
    if let Some(interval) = interval.filter(|interval| !(100..=3_600_000).contains(interval)) {
        let message = format!(
            "Invalid value {interval} for {INTERVAL_MS_CONFIG}, interval must be between 100 and 3600000 \
             (1 hour)"
        );
        return reject(ErrorCode::InvalidRequest, message);
    }

    // Stored patterns are not checked again: we reject a few patterns that Kafka accepts and may
    // have stored.
    let stored = BTreeSet::from_iter(java::split_list(stored_match.unwrap_or_default()));
    let selectors = java::split_list(all.get(MATCH_CONFIG).copied().unwrap_or_default());
    match selectors
        .iter()
        .find(|selector| !stored.contains(*selector) && !is_client_selector(selector))
    {
        Some(selector) => {
            let message = format!("Illegal client matching pattern: {selector}");
            reject(ErrorCode::InvalidConfig, message)
        }
        None => Ok(()),
    }
}

/// Whether the text is `client_id=pattern`. Java drops `=` at the end when it splits.
fn is_client_selector(text: &str) -> bool {
    let parts = text.trim_end_matches('=').split_once('=');
    parts.is_some_and(|(name, pattern)| {
        let is_known = CLIENT_SELECTORS.contains(&java::trim(name));
        is_known && !pattern.contains('=') && java::is_java_pattern(java::trim(pattern))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscriptions_are_checked_by_key_interval_and_selector() {
        let check = |name: &str, value: &str| {
            let checked = check_client_metrics_configs(&BTreeMap::from([(name, value)]), None);
            checked.map_err(|error| error.code)
        };
        let invalid_request = Err(ErrorCode::InvalidRequest);
        let invalid_config = Err(ErrorCode::InvalidConfig);
        for (name, value, expected) in [
            ("interval.ms", "100", Ok(())),
            ("interval.ms", "99", invalid_request),
            ("interval.ms", "soon", invalid_config),
            ("metrics", "a,a", Ok(())),
            ("metrics", "a,,b", invalid_config),
            ("period.ms", "100", invalid_request),
            ("match", "client_id=a.*, client_source_port=9092", Ok(())),
            ("match", "client_name=a", invalid_config),
            ("match", "client_id", invalid_config),
        ] {
            assert_eq!(check(name, value), expected, "{name}={value}");
        }
        for bad in r"( app** \p{Greek} (?P<n>a) [a-\d] [z-a] a=b".split(' ') {
            let selector = format!("client_id={bad}");
            assert_eq!(check("match", &selector), invalid_config, "{bad}");
        }
        for good in r"a(?!b) (a)\1 a++ \Qa.b\E \p{IsGreek} a==".split(' ') {
            let selector = format!("client_id={good}");
            assert_eq!(check("match", &selector), Ok(()), "{good}");
        }
    }
}
