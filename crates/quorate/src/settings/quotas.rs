//! Reads the connection quotas (`max.connections` and others) from the file.

use quorate_config::node::{
    MAX_CONNECTION_CREATION_RATE, MAX_CONNECTIONS, MAX_CONNECTIONS_PER_IP,
    MAX_CONNECTIONS_PER_IP_OVERRIDES,
};
use quorate_runtime::{ConnectionQuotaConfig, ListenerQuotas};

use super::{Settings, SettingsError};
use crate::nodes::controller::dynamic_quotas::parse_connections_per_ip;

const CONNECTIONS_MAX_IDLE_MS: &str = "connections.max.idle.ms";
const FAILED_AUTHENTICATION_DELAY_MS: &str = "connection.failed.authentication.delay.ms";

/// The quotas of a controller with these listeners.
///
/// # Errors
/// Invalid settings, with file and line.
pub fn read_quotas(
    settings: &Settings,
    listeners: &[String],
) -> Result<ConnectionQuotaConfig, SettingsError> {
    let number = |name: &str| settings.integer_value::<u32>(name);
    let count = |name: &str| number(name).map(|count| count as usize);
    let unlimited = ConnectionQuotaConfig::default();

    let of_listener = |listener: &String| {
        let own = |key| format!("listener.name.{}.{key}", listener.to_lowercase());
        let unlimited = ListenerQuotas::default();
        let mut quotas = ListenerQuotas::default();
        quotas.max_connections = count(&own(MAX_CONNECTIONS)).unwrap_or(unlimited.max_connections);
        quotas.max_creation_rate =
            number(&own(MAX_CONNECTION_CREATION_RATE)).unwrap_or(unlimited.max_creation_rate);
        (listener.clone(), quotas)
    };

    let overrides = settings.text_value(MAX_CONNECTIONS_PER_IP_OVERRIDES).unwrap_or_default();
    let overrides = parse_connections_per_ip(overrides)
        .map_err(|problem| settings.setting_error(MAX_CONNECTIONS_PER_IP_OVERRIDES, problem))?;

    let max_per_ip = count(MAX_CONNECTIONS_PER_IP).unwrap_or(unlimited.max_per_ip);
    if max_per_ip == 0 && overrides.is_empty() {
        return Err(settings.setting_error(
            MAX_CONNECTIONS_PER_IP,
            format!("0 requires {MAX_CONNECTIONS_PER_IP_OVERRIDES}, which is not set"),
        ));
    }

    let mut quotas = ConnectionQuotaConfig::default();
    quotas.max_connections = count(MAX_CONNECTIONS).unwrap_or(unlimited.max_connections);
    quotas.max_creation_rate =
        number(MAX_CONNECTION_CREATION_RATE).unwrap_or(unlimited.max_creation_rate);
    quotas.max_per_ip = max_per_ip;
    quotas.max_per_ip_overrides = overrides;
    quotas.listeners = listeners.iter().map(of_listener).collect();
    Ok(quotas)
}

/// Checks that the response to a failed authentication is sent before the connection is closed as
/// idle.
///
/// # Errors
/// The delay is too long.
pub fn check_failed_authentication_delay(settings: &Settings) -> Result<(), SettingsError> {
    match (
        settings.integer_value::<i64>(FAILED_AUTHENTICATION_DELAY_MS),
        settings.integer_value(CONNECTIONS_MAX_IDLE_MS),
    ) {
        (Some(delay), Some(idle)) if (0..=delay).contains(&idle) => {
            let problem = format!("must be less than {CONNECTIONS_MAX_IDLE_MS}={idle}");
            Err(settings.setting_error(FAILED_AUTHENTICATION_DELAY_MS, problem))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    use super::*;

    fn read(text: &str) -> Result<ConnectionQuotaConfig, SettingsError> {
        let settings = Settings::from_text(text)?;
        check_failed_authentication_delay(&settings)?;
        read_quotas(&settings, &["CONTROLLER".into(), "CLIENTS".into()])
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn connections_are_unlimited_by_default() {
        let quotas = read("").unwrap();
        assert_eq!(quotas.max_connections, i32::MAX as usize);
        assert_eq!(quotas.max_per_ip, i32::MAX as usize);
        assert_eq!(quotas.max_creation_rate, i32::MAX as u32);
        let listener = quotas.listeners["CLIENTS"];
        assert_eq!(listener, ListenerQuotas::default());
    }

    #[test]
    fn quotas_can_be_set_for_one_listener_or_address() {
        let quotas = read(
            "max.connections=100\nmax.connections.per.ip=0\nmax.connection.creation.rate=20\n\
             max.connections.per.ip.overrides=127.0.0.1:7, ::1:8,10.0.0.1:9\n\
             listener.name.clients.max.connections=30\n\
             listener.name.clients.max.connection.creation.rate=4\n",
        )
        .unwrap();
        assert_eq!((quotas.max_connections, quotas.max_creation_rate), (100, 20));
        assert_eq!(quotas.max_per_ip, 0);
        let expected = [(ip("127.0.0.1"), 7), (ip("::1"), 8), (ip("10.0.0.1"), 9)];
        assert_eq!(quotas.max_per_ip_overrides, BTreeMap::from(expected));
        let clients = quotas.listeners["CLIENTS"];
        assert_eq!((clients.max_connections, clients.max_creation_rate), (30, 4));
        let controllers = quotas.listeners["CONTROLLER"];
        assert_eq!(controllers, ListenerQuotas::default());
    }

    #[test]
    fn invalid_quotas_are_rejected_with_their_line() {
        for (text, expected) in [
            ("max.connections.per.ip=0\n", "c.properties:1: max.connections.per.ip=0: 0 requires"),
            ("max.connections.per.ip.overrides=here\n", "here is not of the form host:count"),
            (
                "listener.name.clients.max.connections=x\n",
                "c.properties:1: listener.name.clients.max.connections=x: must be",
            ),
            (
                "connections.max.idle.ms=100\n",
                "delay.ms is not set: must be less than connections.max.idle.ms=100",
            ),
        ] {
            let problem = read(text).unwrap_err().to_string();
            assert!(problem.contains(expected), "{expected}\nin\n{problem}");
        }
        assert!(read("connections.max.idle.ms=-1\n").is_ok());
    }
}
