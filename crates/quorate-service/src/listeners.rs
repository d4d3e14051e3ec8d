//! The addresses that a node listens on.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use quorate_node::io::Address;
use quorate_runtime::{SocketOptions, StartError, bind_listener};

/// Opens the listener of the node that has the address `advertised` in the peers.
pub(crate) fn bind_peer_listener(
    configured: Option<&str>,
    advertised: &Address,
) -> Result<TcpListener, StartError> {
    let address = match configured {
        Some(text) => parse_address(text).map_err(StartError::invalid_config)?,
        None => Address::new(default_host(&advertised.host), advertised.port),
    };
    bind_listener(&address, SocketOptions::default())
        .map_err(|error| StartError::Listen { address, error })
}

/// The host to listen on. The others may reach this machine at an address that none of its
/// interfaces has.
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

pub(crate) fn parse_address(text: &str) -> io::Result<Address> {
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

/// The address at which this process reaches its own listener. The address in the peers may not be
/// reachable from here, or lead to another process.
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
    fn a_node_with_a_host_name_listens_with_both_families() {
        for (advertised, host) in [
            ("node-1.example.org", ""),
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
