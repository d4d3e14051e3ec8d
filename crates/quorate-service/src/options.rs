//! The options of a replica, and the addresses that it listens on.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use quorate_node::io::Address;
#[cfg(feature = "http")]
use quorate_runtime::http::HttpServer;
use quorate_runtime::{SocketOptions, bind_listener};

use crate::service::ConnectionSecurity;

/// How a replica listens and connects, for [`Service::start_with_options`](crate::Service::start_with_options).
///
/// ```
/// let options = quorate_service::ReplicaOptions::default().with_bind_address("10.0.0.7:7101");
/// ```
#[derive(Clone)]
pub struct ReplicaOptions {
    bind_address: Option<String>,
    #[cfg(feature = "http")]
    http_address: Option<String>,
    pub(crate) security: ConnectionSecurity,
}

impl Default for ReplicaOptions {
    fn default() -> ReplicaOptions {
        ReplicaOptions {
            bind_address: None,
            #[cfg(feature = "http")]
            http_address: None,
            security: ConnectionSecurity::plaintext(),
        }
    }
}

impl ReplicaOptions {
    /// Listens for the other replicas at this address, such as `10.0.0.7:7101`, `[::1]:7101`, or `:7101` for all
    /// interfaces. They still connect to the address in [`Peers`](crate::Peers), which may be translated on its way.
    ///
    /// By default a replica listens on the port that it has in the peers. It uses all interfaces, unless its host
    /// there is `localhost` or a loopback address.
    #[must_use]
    pub fn with_bind_address(self, address: &str) -> ReplicaOptions {
        ReplicaOptions { bind_address: Some(address.to_owned()), ..self }
    }

    /// Serves `/livez`, `/readyz` and `/metrics` over HTTP at this address, such as `:9404`, without authentication.
    /// The listener opens before the replica reads its files, and closes with the replica.
    #[cfg(feature = "http")]
    #[must_use]
    pub fn with_http_address(self, address: &str) -> ReplicaOptions {
        ReplicaOptions { http_address: Some(address.to_owned()), ..self }
    }

    /// Uses TLS between the replicas and to clients. All replicas need it.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(self, tls: &crate::Tls) -> ReplicaOptions {
        ReplicaOptions { security: tls.security.clone(), ..self }
    }

    /// Starts the HTTP listener, if there is an address for it.
    #[cfg(feature = "http")]
    pub(crate) fn start_http_server(&self) -> io::Result<Option<HttpServer>> {
        self.http_address.as_deref().map(|text| HttpServer::bind(&parse_address(text)?)).transpose()
    }

    /// Opens the listener of the replica that has this address in the peers.
    pub(crate) fn bind_replica_listener(&self, advertised: &Address) -> io::Result<TcpListener> {
        match &self.bind_address {
            Some(text) => bind(text),
            None => bind_address(&Address::new(default_host(&advertised.host), advertised.port)),
        }
    }
}

/// The host to listen on. The others may reach this machine at an address that none of its interfaces has.
fn default_host(advertised: &str) -> &str {
    match advertised.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => advertised,
        Ok(IpAddr::V4(_)) => "0.0.0.0",
        Err(_) if advertised == "localhost" => advertised,
        // A name may have addresses of either family.
        _ => "",
    }
}

/// Opens a listener at `HOST:PORT`. An empty host means all interfaces.
pub(crate) fn bind(text: &str) -> io::Result<TcpListener> {
    bind_address(&parse_address(text)?)
}

fn parse_address(text: &str) -> io::Result<Address> {
    Address::parse_listener(text.trim()).map_err(|_| {
        let reason = format!("cannot listen on {text:?}: write HOST:PORT, or :PORT");
        io::Error::new(io::ErrorKind::InvalidInput, reason)
    })
}

fn bind_address(address: &Address) -> io::Result<TcpListener> {
    bind_listener(address, SocketOptions::default()).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
    })
}

/// The address at which this process reaches its own listener. The address in the peers may not be reachable from
/// here, or lead to another process.
pub(crate) fn local_address(listener: &TcpListener) -> io::Result<SocketAddr> {
    let mut address = listener.local_addr()?;
    // `::` accepts IPv4 too, and containers often have no `::1`.
    if address.ip() == Ipv4Addr::UNSPECIFIED || address.ip() == Ipv6Addr::UNSPECIFIED {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_with_a_host_name_listens_with_both_families() {
        for (advertised, host) in [
            ("replica-1.example.org", ""),
            ("2001:db8::1", ""),
            ("192.0.2.1", "0.0.0.0"),
            ("localhost", "localhost"),
            ("127.0.0.2", "127.0.0.2"),
            ("::1", "::1"),
        ] {
            assert_eq!(default_host(advertised), host, "{advertised}");
        }
    }
}
