//! Updates the connection quotas while the controller runs, after `kafka-configs --alter` for all
//! nodes or for this one.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::Duration;

use quorate_config::java::{self, Host};
use quorate_config::node::{DynamicScope, dynamic_config_takes_effect};
use quorate_metadata::{ConfigKind, ConfigResource, MetadataImage};
use quorate_runtime::ConnectionQuotaConfig;
use quorate_types::NodeId;
use tracing::{info, warn};

use super::ControllerSpec;
use crate::nodes::{MetadataWatch, run_blocking};

pub(crate) const MAX_CONNECTIONS: &str = "max.connections";
pub(crate) const MAX_CONNECTION_CREATION_RATE: &str = "max.connection.creation.rate";
pub(crate) const MAX_CONNECTIONS_PER_IP: &str = "max.connections.per.ip";
pub(crate) const MAX_CONNECTIONS_PER_IP_OVERRIDES: &str = "max.connections.per.ip.overrides";

/// The pause between two checks. The metadata can change thousands of times a second.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Dynamic configs by name.
type DynamicConfigs = BTreeMap<String, String>;

/// Whether a key can be changed at runtime.
fn is_dynamic_key(name: &str) -> bool {
    let of_listener = name.strip_prefix("listener.name.");
    match of_listener.and_then(|rest| rest.split_once('.')) {
        Some((_, key)) => [MAX_CONNECTIONS, MAX_CONNECTION_CREATION_RATE].contains(&key),
        None => [
            MAX_CONNECTIONS,
            MAX_CONNECTION_CREATION_RATE,
            MAX_CONNECTIONS_PER_IP,
            MAX_CONNECTIONS_PER_IP_OVERRIDES,
        ]
        .contains(&name),
    }
}

/// The quotas that a controller was started with.
#[derive(Clone)]
pub(super) struct DynamicQuotas {
    node: NodeId,
    configured: ConnectionQuotaConfig,
    listeners: Vec<String>,
}

impl DynamicQuotas {
    pub(super) fn new(spec: &ControllerSpec) -> DynamicQuotas {
        let listeners = spec.listeners.iter().map(|it| it.endpoint.name.clone()).collect();
        DynamicQuotas { node: spec.node, configured: spec.limits.quotas.clone(), listeners }
    }

    /// Sets the quotas after each change of the dynamic settings, until the node stops.
    pub(super) async fn run(
        self,
        mut metadata: MetadataWatch,
        set_quotas: impl Fn(ConnectionQuotaConfig),
    ) {
        let mut applied = DynamicConfigs::new();
        while let Some(changes) =
            metadata.next().await.map(|it| dynamic_configs(&it.image, self.node))
        {
            if changes != applied {
                applied = changes.clone();
                let this = self.clone();

                // The lookup of a host name blocks.
                match run_blocking(move || this.quotas_with(&changes)).await {
                    Ok(Ok(quotas)) => {
                        set_quotas(quotas);
                        info!("connection limits changed: {}", describe_config_changes(&applied));
                    }
                    Ok(Err(problem)) => warn!("the connection limits are unchanged: {problem}"),
                    Err(_) => return,
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// The configured quotas, overridden by the dynamic settings that are valid.
    fn quotas_with(&self, changes: &DynamicConfigs) -> Result<ConnectionQuotaConfig, String> {
        let number = |key: &str| u32::try_from(java::parse_int(changes.get(key)?)?).ok();
        let count = |key: &str| number(key).map(|count| count as usize);

        let mut quotas = self.configured.clone();
        quotas.max_connections = count(MAX_CONNECTIONS).unwrap_or(quotas.max_connections);
        quotas.max_creation_rate =
            number(MAX_CONNECTION_CREATION_RATE).unwrap_or(quotas.max_creation_rate);
        quotas.max_per_ip = count(MAX_CONNECTIONS_PER_IP).unwrap_or(quotas.max_per_ip);
        if let Some(text) = changes.get(MAX_CONNECTIONS_PER_IP_OVERRIDES)
            && let Ok(overrides) = parse_connections_per_ip(text)
        {
            quotas.max_per_ip_overrides = overrides;
        }

        for name in &self.listeners {
            let own = |key| format!("listener.name.{}.{key}", name.to_lowercase());
            let listener = quotas.listeners.entry(name.clone()).or_default();
            listener.max_connections =
                count(&own(MAX_CONNECTIONS)).unwrap_or(listener.max_connections);
            listener.max_creation_rate =
                number(&own(MAX_CONNECTION_CREATION_RATE)).unwrap_or(listener.max_creation_rate);
        }

        // Nobody could connect any more, not even to undo the change.
        if quotas.max_per_ip == 0 && quotas.max_per_ip_overrides.is_empty() {
            return Err(format!(
                "{MAX_CONNECTIONS_PER_IP}=0: 0 requires {MAX_CONNECTIONS_PER_IP_OVERRIDES}, which is not set"
            ));
        }
        Ok(quotas)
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
        overrides.extend(found.map(|it| (it.ip().to_canonical(), count)));
    }
    Ok(overrides)
}

/// The valid dynamic settings for all nodes, overridden by those for this node.
fn dynamic_configs(image: &MetadataImage, node: NodeId) -> DynamicConfigs {
    let mut changes = DynamicConfigs::new();
    for (name, scope) in
        [(String::new(), DynamicScope::ClusterWide), (node.to_string(), DynamicScope::PerBroker)]
    {
        let resource = ConfigResource::new(ConfigKind::BROKER, name);
        let entries = image.configs().entries(&resource);
        let dynamic = entries.filter(|(key, value)| {
            is_dynamic_key(key) && dynamic_config_takes_effect(key, value, scope)
        });
        changes.extend(dynamic.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    changes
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

    fn quotas_with(changes: &[(&str, &str)]) -> Result<ConnectionQuotaConfig, String> {
        let mut configured = ConnectionQuotaConfig::default();
        configured.max_connections = 100;
        configured.max_per_ip = 5;
        configured.max_per_ip_overrides = [([127, 0, 0, 1].into(), 7)].into();
        let quotas =
            DynamicQuotas { node: NodeId(1), configured, listeners: vec!["CLIENTS".into()] };
        quotas.quotas_with(&changes.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect())
    }

    #[test]
    fn valid_dynamic_configs_take_precedence() {
        let quotas = quotas_with(&[
            ("max.connections", "50"),
            ("max.connections.per.ip", "many"),
            ("max.connections.per.ip.overrides", "invalid"),
            ("listener.name.clients.max.connections", "3"),
        ])
        .unwrap();
        assert_eq!((quotas.max_connections, quotas.max_per_ip), (50, 5));
        assert_eq!(quotas.max_per_ip_overrides, BTreeMap::from([([127, 0, 0, 1].into(), 7)]));
        assert_eq!(quotas.listeners["CLIENTS"].max_connections, 3);
        for (name, expected) in [
            ("max.connections", true),
            ("listener.name.clients.max.connections", true),
            ("listener.name.clients.max.connections.per.ip", false),
            ("connections.max.idle.ms", false),
        ] {
            assert_eq!(is_dynamic_key(name), expected, "{name}");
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
        for (name, value) in [("", "5"), ("1", "many")] {
            let resource = ConfigResource::new(ConfigKind::BROKER, name);
            let record = config_record(&resource, MAX_CONNECTIONS, Some(value));
            MetadataStateMachine::apply(&mut image, &record, Offset(0)).unwrap();
        }
        assert_eq!(dynamic_configs(&image, NodeId(1))[MAX_CONNECTIONS], "5");
    }

    #[test]
    fn a_change_that_locks_everybody_out_is_refused() {
        let changes = [("max.connections.per.ip", "0"), ("max.connections.per.ip.overrides", "")];
        assert!(quotas_with(&changes[..1]).is_ok());
        assert!(quotas_with(&changes).unwrap_err().contains("0 requires"));
    }
}
