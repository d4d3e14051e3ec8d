//! Opens the sockets of the listeners.

use std::net::TcpListener;

use quorate_runtime::{SocketOptions, bind_listener};
use quorate_types::Address;

use super::{ControllerSettings, ListenerSettings, Settings, SettingsError};

/// Opens all listeners. A port of 0 is replaced by the one that the system has chosen.
///
/// # Errors
/// If a port is in use, or a host has no address on this machine.
pub fn open_listeners(
    listeners: &mut [ListenerSettings],
    settings: &Settings,
) -> Result<Vec<TcpListener>, SettingsError> {
    let number = |key| settings.integer_value(key).filter(|number| *number > 0);
    let options = SocketOptions {
        backlog: number("socket.listen.backlog.size").unwrap_or(50),
        send_bytes: number("socket.send.buffer.bytes"),
        receive_bytes: number("socket.receive.buffer.bytes"),
    };

    let mut sockets = Vec::new();
    for listener in listeners {
        let bind = &listener.bind;
        let failed = |error| SettingsError::new(format!("cannot listen on {bind}: {error}"));

        // An empty host means both IPv4 and IPv6.
        let has_both = settings.java_would_accept_ipv6(bind) && settings.has_authorizer();
        let address = if has_both { &Address::new("", bind.port) } else { bind };
        let socket = bind_listener(address, options).map_err(failed)?;
        if listener.endpoint.port == 0 {
            listener.endpoint.port = socket.local_addr().map_err(failed)?.port();
        }
        sockets.push(socket);
    }
    Ok(sockets)
}

impl Settings {
    /// The warnings about listeners that would accept IPv6 in Kafka, but do not here. Without an
    /// authorizer, the replacement of Kafka must not make a cluster reachable in a new way.
    pub fn ipv4_only_warnings(&self, controller: &ControllerSettings) -> Vec<String> {
        let addresses = controller.listeners.iter().map(|listener| &listener.bind);
        let ipv4_only =
            addresses.filter(|bind| self.java_would_accept_ipv6(bind) && !self.has_authorizer());
        let warning = |bind: &Address| {
            format!(
                "without an authorizer, {bind} accepts only IPv4, whereas Kafka also accepts IPv6 \
                 there; to accept both, leave out the host, as in :{}",
                bind.port
            )
        };
        ipv4_only.map(warning).collect()
    }

    fn java_would_accept_ipv6(&self, bind: &Address) -> bool {
        bind.host == "0.0.0.0" && !self.system_properties.prefers_ipv4_stack()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::jaas_file::SystemProperties;

    #[test]
    fn all_interfaces_include_ipv6_as_in_java_but_only_with_an_authorizer() {
        let authorizer =
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();

        for (line, options, accepts_ipv6, warnings) in [
            (authorizer, "", has_ipv6, 0),
            (authorizer, "-Djava.net.preferIPv4Stack=true", false, 0),
            ("", "", false, 1),
            ("", "-Djava.net.preferIPv4Stack=true", false, 0),
        ] {
            let text = format!(
                "process.roles=controller\nnode.id=1\nlog.dirs=data\ncontroller.listener.names=C\n\
                 controller.quorum.bootstrap.servers=a:1\nadvertised.listeners=C://a:1\n\
                 listeners=C://0.0.0.0:0\n{line}"
            );
            let mut settings = Settings::from_text(&text).unwrap();
            settings.system_properties = SystemProperties::parse(options);
            let mut controller = ControllerSettings::new(&settings).unwrap();
            assert_eq!(settings.ipv4_only_warnings(&controller).len(), warnings);

            let socket = open_listeners(&mut controller.listeners, &settings).unwrap().remove(0);
            let port = socket.local_addr().unwrap().port();
            assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
            assert_eq!(
                std::net::TcpStream::connect(("::1", port)).is_ok(),
                accepts_ipv6,
                "{line} {options}"
            );
        }
    }
}
