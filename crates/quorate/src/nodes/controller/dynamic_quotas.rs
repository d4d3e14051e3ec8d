//! Updates the connection quotas while the controller runs, after `kafka-configs --alter` for all
//! nodes or for this one.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::Duration;

use quorate_config::java::{self, Host};
use quorate_config::node::{
    DynamicScope, MAX_CONNECTION_CREATION_RATE, MAX_CONNECTIONS, MAX_CONNECTIONS_PER_IP,
    MAX_CONNECTIONS_PER_IP_OVERRIDES, check_dynamic_config, is_connection_limit,
};
use quorate_metadata::{ConfigKind, ConfigResource, MetadataImage};
use quorate_runtime::ConnectionQuotaConfig;
use quorate_types::NodeId;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::ControllerSpec;
use crate::nodes::{MetadataWatch, run_blocking};

/// The pause between two checks. The metadata can change thousands of times a second.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The pause before the hosts of the overrides are looked up again, if one had no address.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The key with which an operator ends a lockout by stored limits.
pub(crate) const DYNAMIC_LIMITS_ENABLE: &str = "quorate.dynamic.connection.limits.enable";

/// Dynamic configs by name.
type DynamicConfigs = BTreeMap<String, String>;

/// The connection limits that the metadata has for one node.
#[derive(Debug, Clone, Default, PartialEq)]
struct StoredLimits {
    values: DynamicConfigs,
    /// The other keys, each with the reason why it is ignored.
    ignored: Vec<(String, String)>,
    /// Whether a host among the overrides has no address now.
    has_unresolved_host: bool,
}

impl StoredLimits {
    /// The valid limits for all nodes, overridden by the valid limits for this node.
    fn read(image: &MetadataImage, node: NodeId) -> StoredLimits {
        let mut limits = StoredLimits::default();
        for (name, scope) in [
            (String::new(), DynamicScope::ClusterWide),
            (node.to_string(), DynamicScope::PerBroker),
        ] {
            let resource = ConfigResource::new(ConfigKind::BROKER, name);
            let entries = image.configs().entries(&resource);
            for (key, value) in entries.filter(|(key, _)| is_connection_limit(key)) {
                // One bad entry must not switch a list of allowed addresses off.
                let is_valid_entry = |entry: &str| {
                    !entry.trim().is_empty() && check_dynamic_config(key, entry, scope).is_ok()
                };
                let is_usable_list =
                    key == MAX_CONNECTIONS_PER_IP_OVERRIDES && value.split(',').any(is_valid_entry);

                match check_dynamic_config(key, value, scope) {
                    Err(reason) if !is_usable_list => limits.ignore(key, reason),
                    _ => drop(limits.values.insert(key.to_owned(), value.to_owned())),
                }
            }
        }
        limits
    }

    fn ignore(&mut self, key: &str, reason: impl ToString) {
        self.ignored.push((key.to_owned(), reason.to_string()));
    }
}

/// The quotas that a controller was started with.
#[derive(Clone)]
pub(super) struct DynamicQuotas {
    node: NodeId,
    configured: ConnectionQuotaConfig,
    listeners: Vec<String>,
    is_enabled: bool,
}

impl DynamicQuotas {
    pub(super) fn new(spec: &ControllerSpec) -> DynamicQuotas {
        DynamicQuotas {
            node: spec.node,
            configured: spec.limits.quotas.clone(),
            listeners: spec
                .listeners
                .iter()
                .map(|listener| listener.endpoint.name.clone())
                .collect(),
            is_enabled: spec.applies_dynamic_connection_limits,
        }
    }

    /// Sets the quotas after each change of the dynamic settings, until the node stops.
    pub(super) async fn run(
        self,
        mut metadata: MetadataWatch,
        set_quotas: impl Fn(ConnectionQuotaConfig),
    ) {
        let mut handled = StoredLimits::default();
        let mut retry_at = None;
        loop {
            // Without the address of another controller, the metadata may never change again.
            let update = match retry_at {
                Some(at) => timeout_at(at, metadata.next()).await,
                None => Ok(metadata.next().await),
            };
            let stored = match update {
                Ok(Some(update)) => StoredLimits::read(&update.image, self.node),
                Ok(None) => return,
                Err(_elapsed) => handled.clone(),
            };

            if stored != handled || retry_at.is_some_and(|at| at <= Instant::now()) {
                handled = stored.clone();
                let needs_retry = self.apply(stored, &set_quotas).await;
                retry_at = needs_retry.then(|| Instant::now() + LOOKUP_RETRY_INTERVAL);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether the limits must be applied again later, because a lookup has failed.
    async fn apply(
        &self,
        mut stored: StoredLimits,
        set_quotas: impl Fn(ConnectionQuotaConfig),
    ) -> bool {
        if !self.is_enabled {
            if !stored.values.is_empty() {
                let limits = describe_config_changes(&stored.values);
                warn!(
                    "{DYNAMIC_LIMITS_ENABLE} is false, so the stored connection limits are ignored: {limits}"
                );
            }
            return false;
        }

        // The lookup of a host name blocks.
        let this = self.clone();
        let resolve = move || (this.quotas_with(&mut stored), stored);
        let Ok((quotas, stored)) = run_blocking(resolve).await else {
            return false;
        };

        set_quotas(quotas);
        for (key, reason) in &stored.ignored {
            warn!("the stored limit {key} is ignored: {reason}");
        }
        info!("connection limits changed: {}", describe_config_changes(&stored.values));
        stored.has_unresolved_host
    }

    /// The configured quotas, overridden by the stored limits. A limit that cannot be applied moves
    /// to the ignored ones, and does not affect the others.
    fn quotas_with(&self, stored: &mut StoredLimits) -> ConnectionQuotaConfig {
        let number = |key: &str| u32::try_from(java::parse_int(stored.values.get(key)?)?).ok();
        let count = |key: &str| number(key).map(|count| count as usize);

        let mut quotas = self.configured.clone();
        quotas.max_connections = count(MAX_CONNECTIONS).unwrap_or(quotas.max_connections);
        quotas.max_creation_rate =
            number(MAX_CONNECTION_CREATION_RATE).unwrap_or(quotas.max_creation_rate);
        quotas.max_per_ip = count(MAX_CONNECTIONS_PER_IP).unwrap_or(quotas.max_per_ip);

        for name in &self.listeners {
            let own = |key| format!("listener.name.{}.{key}", name.to_lowercase());
            let listener = quotas.listeners.entry(name.clone()).or_default();
            listener.max_connections =
                count(&own(MAX_CONNECTIONS)).unwrap_or(listener.max_connections);
            listener.max_creation_rate =
                number(&own(MAX_CONNECTION_CREATION_RATE)).unwrap_or(listener.max_creation_rate);
        }

        // A host without an address is skipped. The others must still apply, because together with
        // a limit of 0 they are the list of the allowed clients.
        if let Some(text) = stored.values.get(MAX_CONNECTIONS_PER_IP_OVERRIDES).cloned() {
            quotas.max_per_ip_overrides.clear();
            for pair in text.split(',') {
                match parse_connections_per_ip(pair) {
                    Ok(overrides) => quotas.max_per_ip_overrides.extend(overrides),
                    Err(reason) => {
                        stored.ignore(
                            &format!("{} in {MAX_CONNECTIONS_PER_IP_OVERRIDES}", pair.trim()),
                            reason,
                        );
                        stored.has_unresolved_host = true;
                    }
                }
            }
        }

        // Nobody could connect any more, not even to undo the change.
        if quotas.max_per_ip == 0 && quotas.max_per_ip_overrides.is_empty() {
            quotas.max_per_ip = self.configured.max_per_ip;
            quotas.max_per_ip_overrides = self.configured.max_per_ip_overrides.clone();
            for key in [MAX_CONNECTIONS_PER_IP, MAX_CONNECTIONS_PER_IP_OVERRIDES] {
                if stored.values.remove(key).is_some() {
                    stored.ignore(
                        key,
                        "a limit of 0 for each address needs overrides for the allowed addresses",
                    );
                }
            }
        }
        quotas
    }
}

/// Parses a comma-separated list of `host:count`. A host name means all of its addresses.
pub(crate) fn parse_connections_per_ip(text: &str) -> Result<BTreeMap<IpAddr, usize>, String> {
    let mut overrides = BTreeMap::new();
    let pairs = text.split(',').map(str::trim);
    for pair in pairs.filter(|pair| !pair.is_empty()) {
        let form = || format!("{pair} is not of the form host:count");
        let (host, count) = pair.rsplit_once(':').ok_or_else(form)?;
        let count = java::parse_int(count).ok_or_else(form)?.max(0) as usize;
        let host = host.trim();
        if host.starts_with('[') {
            return Err(format!("{host}: write the address without brackets"));
        }

        // The system's resolver would read `010` as an octal number, and limit another address.
        if let Host::Address(address) = Host::parse(host) {
            overrides.insert(address, count);
            continue;
        }
        let found = (host, 0)
            .to_socket_addrs()
            .map_err(|error| format!("{host} has no address: {error}"))?;
        overrides.extend(found.map(|address| (address.ip().to_canonical(), count)));
    }
    Ok(overrides)
}

fn describe_config_changes(changes: &DynamicConfigs) -> String {
    let mut pairs: Vec<String> =
        changes.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if pairs.is_empty() {
        pairs.push("the values of the configuration file apply".into());
    }
    pairs.join(", ")
}

#[cfg(test)]
mod tests {
    use quorate_controller::records::config_record;
    use quorate_engine::ReplicatedState;
    use quorate_metadata::MetadataStateMachine;
    use quorate_types::Offset;

    use super::*;

    fn quotas_with(changes: &[(&str, &str)]) -> ConnectionQuotaConfig {
        let mut image = MetadataImage::default();
        for (key, value) in changes {
            let record = config_record(&ConfigResource::cluster(), key, Some(value));
            MetadataStateMachine::apply(&mut image, &record, Offset(0)).unwrap();
        }

        let mut configured = ConnectionQuotaConfig::default();
        configured.max_connections = 100;
        configured.max_per_ip = 5;
        configured.max_per_ip_overrides = [([127, 0, 0, 1].into(), 7)].into();
        let listeners = vec!["CLIENTS".into()];
        let quotas = DynamicQuotas { node: NodeId(1), configured, listeners, is_enabled: true };
        quotas.quotas_with(&mut StoredLimits::read(&image, NodeId(1)))
    }

    #[test]
    fn valid_dynamic_configs_take_precedence() {
        let quotas = quotas_with(&[
            ("max.connections", "50"),
            ("max.connections.per.ip", "many"),
            ("max.connections.per.ip.overrides", "invalid"),
            ("listener.name.clients.max.connections", "3"),
        ]);
        assert_eq!((quotas.max_connections, quotas.max_per_ip), (50, 5));
        assert_eq!(quotas.max_per_ip_overrides, BTreeMap::from([([127, 0, 0, 1].into(), 7)]));
        assert_eq!(quotas.listeners["CLIENTS"].max_connections, 3);
        for (name, expected) in [
            ("max.connections", true),
            ("listener.name.clients.max.connections", true),
            ("listener.name.clients.max.connections.per.ip", false),
            ("connections.max.idle.ms", false),
        ] {
            assert_eq!(is_connection_limit(name), expected, "{name}");
        }
    }

    #[test]
    fn addresses_with_leading_zeros_are_decimal_as_in_java() {
        let overrides = parse_connections_per_ip("127.0.010.1:0,127.0.09.1:1").unwrap();
        let expected = [([127, 0, 10, 1].into(), 0), ([127, 0, 9, 1].into(), 1)];
        assert_eq!(overrides, BTreeMap::from(expected));
    }

    #[test]
    fn an_invalid_value_of_the_node_does_not_hide_the_limit_of_the_cluster() {
        let mut image = MetadataImage::default();
        for (name, value) in [("", "5"), ("1", "many"), ("2", "0")] {
            let resource = ConfigResource::new(ConfigKind::BROKER, name);
            let record = config_record(&resource, MAX_CONNECTIONS, Some(value));
            MetadataStateMachine::apply(&mut image, &record, Offset(0)).unwrap();
        }
        for node in [1, 2] {
            assert_eq!(StoredLimits::read(&image, NodeId(node)).values[MAX_CONNECTIONS], "5");
        }
    }

    #[test]
    fn a_limit_that_locks_everybody_out_is_ignored_and_the_others_apply() {
        let changes = [
            ("max.connections", "50"),
            ("max.connections.per.ip", "0"),
            ("max.connections.per.ip.overrides", ""),
        ];
        assert_eq!(quotas_with(&changes[..2]).max_per_ip, 0);

        assert_eq!(quotas_with(&[changes[1], (changes[2].0, "gone.invalid:5")]).max_per_ip, 5);

        let quotas = quotas_with(&changes);
        assert_eq!((quotas.max_connections, quotas.max_per_ip), (50, 5));
    }

    #[test]
    fn a_host_without_an_address_does_not_disable_the_list_of_allowed_addresses() {
        let quotas = quotas_with(&[
            ("max.connections.per.ip", "0"),
            ("max.connections.per.ip.overrides", "gone.invalid:5, 10.0.0.0/8:5, 10.0.0.1:9"),
        ]);
        assert_eq!(quotas.max_per_ip, 0);
        assert_eq!(quotas.max_per_ip_overrides, BTreeMap::from([([10, 0, 0, 1].into(), 9)]));
    }
}
