//! The address and the principal of a client, as Kafka writes them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use quorate_metadata::authorizer::Principal;
use quorate_protocol::DefaultPrincipalData;
use quorate_protocol::codec::{Message, Reader};

use super::authentication::ClientIdentity;

/// Formats an address of 4 or 16 bytes as the JVM does, because the hosts of ACLs have that format:
/// without shortened zeros, and with IPv4 addresses inside IPv6 as IPv4.
pub fn format_host(address: &[u8]) -> Option<String> {
    let address = match address.len() {
        4 => IpAddr::V4(Ipv4Addr::from(<[u8; 4]>::try_from(address).ok()?)),
        _ => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(address).ok()?)).to_canonical(),
    };
    Some(match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join(":"),
    })
}

/// Decodes a serialized principal: a version of two bytes, then `DefaultPrincipalData`.
pub(super) fn decode_principal(bytes: &Bytes) -> Option<ClientIdentity> {
    let mut reader = Reader::from_shared(bytes);
    let version = reader.read_i16().ok()?;
    let data = DefaultPrincipalData::decode(version, &mut reader).ok()?;
    Some(ClientIdentity {
        principal: Principal { kind: data.principal_type, name: data.name },
        is_token_authenticated: data.token_authenticated,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_written_as_the_jvm_writes_them() {
        let mapped = Ipv4Addr::new(10, 0, 0, 1).to_ipv6_mapped().octets();
        for (address, text) in [
            (&[10, 0, 0, 1][..], Some("10.0.0.1")),
            (&mapped[..], Some("10.0.0.1")),
            (&Ipv6Addr::LOCALHOST.octets(), Some("0:0:0:0:0:0:0:1")),
            (&[1, 2, 3], None),
            (&[], None),
        ] {
            assert_eq!(format_host(address).as_deref(), text);
        }
    }
}
