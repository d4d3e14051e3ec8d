//! Compares the host of an ACL with the address of a client.
//!
//! One address has many spellings, and a rule must not depend on the one that its author chose. As
//! in Kafka 4.4.1-rc1, `::1` equals `0:0:0:0:0:0:0:1`, and both `::ffff:10.0.0.1` and `010.0.0.1`
//! equal `10.0.0.1`. The interface in `fe80::1%eth0` is ignored. Host names are never resolved.

use std::net::IpAddr;

use quorate_config::java::Host;

use super::CidrRange;

/// Whether `host` is the client's address, or a network that contains that address.
pub(super) fn host_covers(host: &str, client: &str) -> bool {
    if host.contains('/') {
        return CidrRange::parse(host).is_some_and(|network| network.contains(client));
    }
    host == client || parse_address(host).is_some_and(|host| parse_address(client) == Some(host))
}

/// Parses a single address. An IPv4 address inside IPv6 becomes IPv4.
fn parse_address(text: &str) -> Option<IpAddr> {
    // This is the usual case, and needs no allocation.
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(address.to_canonical());
    }

    // Leading zeros are decimal. Short forms such as `10.1` are no addresses.
    if !text.contains(':') {
        let octet = |field: &str| field.parse::<u8>().ok().filter(|_| !field.starts_with('+'));
        let octets = text.split('.').map(octet).collect::<Option<Vec<_>>>()?;
        return <[u8; 4]>::try_from(octets).ok().map(IpAddr::from);
    }

    match Host::parse(without_interface(text)) {
        Host::Address(address) if !text.starts_with('[') => Some(address),
        _ => None,
    }
}

/// Turns `[fe80::%eth0]/64` into `fe80::/64`.
pub(super) fn without_interface_and_brackets(host: &str) -> String {
    let (address, length) = host.split_at(host.find('/').unwrap_or(host.len()));
    let address = address.strip_circumfix('[', ']').unwrap_or(address);
    format!("{}{length}", without_interface(address))
}

fn without_interface(address: &str) -> &str {
    address.split_once('%').map_or(address, |(address, _interface)| address)
}
