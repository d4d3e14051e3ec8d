//! Reads the listeners of a node from `controller.listener.names`, `listeners`,
//! `advertised.listeners` and `listener.security.protocol.map`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quorate_node::io::Address;
use quorate_types::{Endpoint, SecurityProtocol};

use super::addresses::parse_listener;
use super::{ProcessRoles, Settings, SettingsError};

const CONTROLLER_LISTENER_NAMES: &str = "controller.listener.names";
const LISTENERS: &str = "listeners";
const ADVERTISED_LISTENERS: &str = "advertised.listeners";
const SECURITY_PROTOCOL_MAP: &str = "listener.security.protocol.map";

/// A listener of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerSettings {
    /// The address to bind; an empty host means all interfaces.
    pub bind: Address,
    /// The name and the advertised address. The port is 0 if the system chooses it.
    pub endpoint: Endpoint,
    /// Whether it is in `advertised.listeners`.
    pub(crate) is_advertised: bool,
    /// Whether the advertised host is configured; otherwise it is the name of this machine.
    pub has_configured_host: bool,
    /// The security protocol.
    pub protocol: SecurityProtocol,
}

/// The listeners of a node, by its roles.
pub(super) struct NodeListeners {
    /// In the order of `controller.listener.names`. A controller has at least one, and other
    /// controllers use the first.
    pub(super) of_controller: Vec<ListenerSettings>,
    /// A broker has at least one, and other brokers use the first.
    pub(super) of_broker: Vec<ListenerSettings>,
    /// The name and the protocol of the listener at which this node connects to controllers.
    pub(super) to_controllers: (String, SecurityProtocol),
}

/// Reads the listeners. `advertised.listeners` may contain those of other nodes, which can share
/// the file.
///
/// # Errors
/// Invalid settings, with file and line.
pub(super) fn read_listeners(
    settings: &Settings,
    roles: ProcessRoles,
) -> Result<NodeListeners, SettingsError> {
    let names = settings.list_value(CONTROLLER_LISTENER_NAMES);
    if names.is_empty() {
        return Err(settings.setting_error(
            CONTROLLER_LISTENER_NAMES,
            "must contain the name of a listener, such as CONTROLLER",
        ));
    }
    let protocols = ListenerProtocols::new(settings, &names)?;
    let mut listeners = parse_listeners(settings, LISTENERS, &protocols)?;
    check_ports(settings, &listeners)?;
    check_listeners_of_roles(settings, &listeners, &names, roles)?;
    check_early_start_listeners(settings, &listeners)?;

    let inter_broker = read_inter_broker_listener(settings, &names, &protocols)?;
    let is_inter_broker =
        |endpoint: &Endpoint| endpoint.name == inter_broker && !names.contains(&&*endpoint.name);
    if roles != ProcessRoles::Controller && !listeners.iter().any(is_inter_broker) {
        let problem = format!(
            "the inter-broker listener {inter_broker} is missing; add it, or set inter.broker.listener.name"
        );
        return Err(settings.setting_error(LISTENERS, problem));
    }
    listeners.sort_by_key(|listener| {
        (names.iter().position(|name| *name == listener.name), !is_inter_broker(listener))
    });

    let advertised = self::parse_listeners(settings, ADVERTISED_LISTENERS, &protocols)?;
    if advertised.iter().any(|listener| listener.host == "0.0.0.0") {
        return Err(settings.setting_error(
            ADVERTISED_LISTENERS,
            "clients cannot connect to 0.0.0.0; advertise a host name or an IP address",
        ));
    }
    let listeners = listeners
        .into_iter()
        .map(|listener| {
            let advertised = advertised.iter().find(|endpoint| endpoint.name == listener.name);
            let host = configured_host(&listener, advertised);
            Ok(ListenerSettings {
                is_advertised: advertised.is_some(),
                has_configured_host: host.is_some(),
                endpoint: Endpoint {
                    name: listener.name.clone(),
                    host: host.map_or_else(host_name, str::to_owned),
                    port: advertised.unwrap_or(&listener).port,
                },
                protocol: protocols.listener_protocol(&listener.name, settings, LISTENERS)?,
                bind: Address::new(listener.host, listener.port),
            })
        })
        .collect::<Result<Vec<_>, SettingsError>>()?;

    let (of_controller, of_broker) =
        listeners.into_iter().partition(|listener| names.contains(&&*listener.endpoint.name));
    let protocol = protocols.listener_protocol(names[0], settings, CONTROLLER_LISTENER_NAMES)?;
    Ok(NodeListeners { of_controller, of_broker, to_controllers: (names[0].to_owned(), protocol) })
}

/// Checks that a controller has all listeners in `names`, and that no node has a listener of a role
/// that it lacks.
fn check_listeners_of_roles(
    settings: &Settings,
    listeners: &[Endpoint],
    names: &[&str],
    roles: ProcessRoles,
) -> Result<(), SettingsError> {
    for name in names {
        let exists = listeners.iter().any(|listener| listener.name == *name);
        let problem = match (exists, roles == ProcessRoles::Broker) {
            (false, false) => format!("the controller listener {name} is missing"),
            (true, true) => {
                format!("{name} is a controller listener, but this node is only a broker")
            }
            _ => continue,
        };
        return Err(settings.setting_error(LISTENERS, problem));
    }

    match listeners.iter().find(|listener| !names.contains(&&*listener.name)) {
        Some(other) if roles == ProcessRoles::Controller => Err(settings.setting_error(
            LISTENERS,
            format!(
                "the listener {} is not in {CONTROLLER_LISTENER_NAMES}; add it there, or remove it here",
                other.name
            ),
        )),
        _ => Ok(()),
    }
}

/// Parses a list of listeners, each of which must have a security protocol.
fn parse_listeners(
    settings: &Settings,
    key: &str,
    protocols: &ListenerProtocols,
) -> Result<Vec<Endpoint>, SettingsError> {
    let mut listeners: Vec<Endpoint> = Vec::new();
    for listener in settings.parse_list(key, parse_listener)? {
        protocols.listener_protocol(&listener.name, settings, key)?;
        if listeners.iter().any(|other| other.name == listener.name) {
            return Err(settings.setting_error(key, format!("{} is listed twice", listener.name)));
        }
        listeners.push(listener);
    }
    Ok(listeners)
}

/// Checks that listeners do not share a port, except for an IPv4 and an IPv6 address.
fn check_ports(settings: &Settings, listeners: &[Endpoint]) -> Result<(), SettingsError> {
    for (index, listener) in listeners.iter().enumerate() {
        let same = |other: &&Endpoint| other.port != 0 && other.port == listener.port;
        for other in listeners[..index].iter().filter(same) {
            match (listener.host.parse(), other.host.parse()) {
                (Ok(IpAddr::V4(_)), Ok(IpAddr::V6(_))) | (Ok(IpAddr::V6(_)), Ok(IpAddr::V4(_))) => {
                }
                _ => {
                    return Err(settings.setting_error(
                        LISTENERS,
                        format!("{} and {} have the same port", other.name, listener.name),
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Checks that the listeners in `early.start.listeners` exist.
fn check_early_start_listeners(
    settings: &Settings,
    listeners: &[Endpoint],
) -> Result<(), SettingsError> {
    const EARLY: &str = "early.start.listeners";
    match settings
        .list_value(EARLY)
        .iter()
        .find(|name| !listeners.iter().any(|listener| listener.name == **name))
    {
        Some(name) => Err(settings.setting_error(EARLY, format!("there is no listener {name}"))),
        None => Ok(()),
    }
}

/// The name of the inter-broker listener. A controller has none, but Kafka rejects contradictory
/// settings.
fn read_inter_broker_listener(
    settings: &Settings,
    names: &[&str],
    protocols: &ListenerProtocols,
) -> Result<String, SettingsError> {
    const NAME: &str = "inter.broker.listener.name";
    const PROTOCOL: &str = "security.inter.broker.protocol";
    const MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";

    let (name, protocol) = if settings.is_set(NAME) {
        if settings.is_set(PROTOCOL) {
            return Err(settings.setting_error(NAME, format!("{PROTOCOL} must not be set as well")));
        }
        let name = settings.text_value(NAME).unwrap_or_default().to_uppercase();
        if names.contains(&&*name) {
            return Err(settings.setting_error(NAME, format!("{name} is a controller listener")));
        }
        let protocol = protocols.listener_protocol(&name, settings, NAME)?;
        (name, protocol)
    } else {
        let name = settings.text_value(PROTOCOL).unwrap_or("PLAINTEXT").to_owned();
        let protocol = SecurityProtocol::from_name(&name).unwrap_or(SecurityProtocol::PLAINTEXT);
        (name, protocol)
    };

    let of_listener = settings.for_listener(&name);
    let enabled = of_listener.list_value("sasl.enabled.mechanisms");
    let mechanism = settings.text_value(MECHANISM).unwrap_or_default();
    if protocol.has_sasl() && !enabled.contains(&mechanism) {
        return Err(settings.setting_error(
            MECHANISM,
            format!("must be in sasl.enabled.mechanisms of the listener {name}"),
        ));
    }

    Ok(name)
}

/// The security protocols by listener name, in capitals.
struct ListenerProtocols(BTreeMap<String, SecurityProtocol>);

impl ListenerProtocols {
    /// Reads `listener.security.protocol.map`. By default, a listener named like a protocol uses
    /// it, and controller listeners use PLAINTEXT unless any listener is named like another
    /// protocol.
    fn new(settings: &Settings, controllers: &[&str]) -> Result<ListenerProtocols, SettingsError> {
        let mut protocols = BTreeMap::new();
        for pair in settings.text_value(SECURITY_PROTOCOL_MAP).unwrap_or_default().split(',') {
            let Some((name, protocol)) = pair.rsplit_once(':') else {
                if pair.is_empty() {
                    continue;
                }
                return Err(settings.setting_error(
                    SECURITY_PROTOCOL_MAP,
                    format!("{pair} is not of the form NAME:PROTOCOL"),
                ));
            };
            let name = name.trim().to_uppercase();
            let protocol = protocol.trim();
            let known = SecurityProtocol::from_name(protocol).ok_or_else(|| {
                let known = "PLAINTEXT, SSL, SASL_PLAINTEXT and SASL_SSL";
                settings.setting_error(
                    SECURITY_PROTOCOL_MAP,
                    format!("{protocol} of {name} is not one of {known}"),
                )
            })?;
            protocols.insert(name, known);
        }

        if !settings.is_set(SECURITY_PROTOCOL_MAP) {
            let is_secure = |name: &str| ["SSL", "SASL_SSL", "SASL_PLAINTEXT"].contains(&name);
            let listeners = settings.list_value(LISTENERS).into_iter();
            let mut names =
                listeners.map(|listener| listener.split(':').next().unwrap_or_default());
            if !controllers.iter().any(|name| is_secure(name))
                && !names.any(|name| is_secure(&name.to_uppercase()))
            {
                let plain = controllers
                    .iter()
                    .map(|name| ((*name).to_owned(), SecurityProtocol::PLAINTEXT));
                protocols.extend(plain);
            }
        }

        Ok(ListenerProtocols(protocols))
    }

    fn listener_protocol(
        &self,
        name: &str,
        settings: &Settings,
        key: &str,
    ) -> Result<SecurityProtocol, SettingsError> {
        let known = self.0.get(name).copied();
        known.ok_or_else(|| {
            settings.setting_error(
                key,
                format!(
                    "{SECURITY_PROTOCOL_MAP} has no protocol for {name}; add {name}:PLAINTEXT, or another protocol"
                ),
            )
        })
    }
}

/// The advertised host of a listener, or else the host that it binds; `None` if that means all
/// interfaces.
fn configured_host<'a>(
    listener: &'a Endpoint,
    advertised: Option<&'a Endpoint>,
) -> Option<&'a str> {
    match advertised {
        Some(advertised) => Some(&*advertised.host).filter(|host| !host.is_empty()),
        None => Some(&*listener.host).filter(|host| !["", "0.0.0.0", "::"].contains(host)),
    }
}

/// The host name of this machine.
fn host_name() -> String {
    let read = |file| std::fs::read_to_string(file).unwrap_or_default();
    let name = ["/proc/sys/kernel/hostname", "/etc/hostname"]
        .map(read)
        .into_iter()
        .find(|name| !name.trim().is_empty())
        .unwrap_or_else(|| "localhost".to_owned());
    full_host_name(name.trim(), &read("/etc/hosts")).to_owned()
}

/// The full name of a host that has a short name in `/etc/hosts`, as in
/// `10.1.2.3 one.example.com one`; otherwise the name itself.
fn full_host_name<'a>(name: &'a str, hosts: &'a str) -> &'a str {
    let names = |line: &'a str| {
        let line = line.split('#').next().unwrap_or_default();
        line.split_whitespace().skip(1)
    };
    let is_full = |other: &&str| other.strip_prefix(name).is_some_and(|rest| rest.starts_with('.'));
    let lines = hosts.lines().map(names);
    lines
        .filter(|names| names.clone().any(|other| other == name))
        .find_map(|mut names| names.find(is_full))
        .unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<ListenerSettings>, SettingsError> {
        Ok(read_listeners(&Settings::from_text(text)?, ProcessRoles::Controller)?.of_controller)
    }

    const TWO_LISTENERS: &str = "listeners=B://:9094,A://here:9093\ncontroller.listener.names=A,B\n\
        advertised.listeners=B://there:1\n\
        listener.security.protocol.map=A:SASL_PLAINTEXT,B:ssl,C:PLAINTEXT\n";

    #[test]
    fn listeners_have_the_order_of_controller_listener_names() {
        let [a, b] = &read(TWO_LISTENERS).unwrap()[..] else {
            panic!("expected two listeners");
        };
        assert_eq!(a.endpoint.to_string(), "A://here:9093");
        assert_eq!(b.endpoint.to_string(), "B://there:1");
        assert_eq!(b.bind, Address::new("", 9094));
        assert_eq!(
            (a.protocol, b.protocol),
            (SecurityProtocol::SASL_PLAINTEXT, SecurityProtocol::SSL)
        );
        assert!(a.protocol.has_sasl() && !a.protocol.has_tls());
    }

    #[test]
    fn listeners_on_all_interfaces_advertise_the_host_name() {
        for host in ["", "0.0.0.0", "[::]"] {
            let text = format!("listeners=A://{host}:9093\ncontroller.listener.names=A\n");
            let [listener] = &read(&text).unwrap()[..] else {
                panic!("expected one listener");
            };
            assert_eq!(listener.endpoint.host, host_name(), "{host}");
            let problem = read(&format!("{text}advertised.listeners=A://0.0.0.0:9093\n"));
            let problem = problem.unwrap_err().to_string();
            assert!(problem.contains("cannot connect to 0.0.0.0"), "{problem}");
        }
    }

    /// Stock Kafka only rejects 0.0.0.0 as an advertised host.
    #[test]
    fn the_wildcard_of_ipv6_can_be_advertised() {
        let text = "listeners=A://:9093\ncontroller.listener.names=A\n\
                    advertised.listeners=A://[::]:1\n";
        let [listener] = &read(text).unwrap()[..] else {
            panic!("expected one listener");
        };
        assert_eq!(listener.endpoint.host, "::");
    }

    #[test]
    fn host_names_are_completed_from_etc_hosts() {
        let hosts = "127.0.0.1 localhost one two\n# 10.1.2.2 one.not.this one\n\
            10.1.2.3\tone.example.com one # ours\n10.1.2.4 two\n";
        assert_eq!(full_host_name("one", hosts), "one.example.com");
        assert_eq!(full_host_name("two", hosts), "two");
        assert_eq!(full_host_name("three", hosts), "three");
    }

    #[test]
    fn listeners_of_brokers_may_be_advertised_in_the_same_file() {
        let text = "listeners=A://here:9093\ncontroller.listener.names=A\n\
                    advertised.listeners=PLAINTEXT://localhost:9092\n";
        let [listener] = &read(text).unwrap()[..] else {
            panic!("expected one listener");
        };
        assert_eq!(listener.endpoint.to_string(), "A://here:9093");
    }

    /// Stock Kafka rejects each of these.
    #[test]
    fn contradictory_settings_are_rejected() {
        for (from, to, expected) in [
            ("names=A,B", "names=A,B,C", "listener C is missing"),
            ("names=A,B", "names=a,B", "listener a is missing"),
            ("names=A,B", "names=A", "listener B is not in"),
            ("listeners=B://:9094,", "listeners=A://:1,B://:2,", "A is listed twice"),
            ("B://:9094", "B://:9093", "B and A have the same port"),
            ("listeners=B://there", "listeners=D://there", "has no protocol for D"),
            ("B:ssl", "B:TLS", "TLS of B is not one of PLAINTEXT, SSL"),
            ("B:ssl,", "", "has no protocol for B"),
            ("C:PLAINTEXT", "C", "C is not of the form NAME:PROTOCOL"),
        ] {
            let problem = read(&TWO_LISTENERS.replacen(from, to, 1)).unwrap_err().to_string();
            assert!(problem.contains(expected), "{expected}\nin\n{problem}");
        }
    }

    #[test]
    fn without_a_map_listeners_use_plaintext_unless_one_is_named_like_a_protocol() {
        let text = |name| format!("listeners={name}://:9093\ncontroller.listener.names={name}\n");
        assert_eq!(read(&text("A")).unwrap()[0].protocol, SecurityProtocol::PLAINTEXT);
        assert_eq!(read(&text("SSL")).unwrap()[0].protocol, SecurityProtocol::SSL);
        let both = text("A,SSL").replace("A,SSL://:9093", "A://:9093,SSL://:9094");
        assert!(read(&both).is_err());
    }
}
