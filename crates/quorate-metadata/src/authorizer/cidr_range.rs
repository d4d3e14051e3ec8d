//! Networks as hosts of ACLs.

use std::net::IpAddr;

/// A range of addresses, such as `10.0.0.0/8` or `2001:db8::/32`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CidrRange {
    address: IpAddr,
    prefix_length: u32,
}

impl CidrRange {
    /// Parses a network. `None` for any other text, such as a single address.
    pub fn parse(text: &str) -> Option<CidrRange> {
        let (address, prefix) = text.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let prefix = prefix.parse().ok()?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        (prefix <= bits).then_some(CidrRange { address, prefix_length: prefix })
    }

    /// Whether the network contains the address. `false` if `host` is not an address.
    pub fn contains(self, host: &str) -> bool {
        match (self.address, host.parse()) {
            (IpAddr::V4(own), Ok(IpAddr::V4(other))) => {
                let differing = u32::from(own) ^ u32::from(other);
                differing.leading_zeros() >= self.prefix_length
            }
            (IpAddr::V6(own), Ok(IpAddr::V6(other))) => {
                let differing = u128::from(own) ^ u128::from(other);
                differing.leading_zeros() >= self.prefix_length
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr_contains(host: &str, network: &str) -> bool {
        CidrRange::parse(network).unwrap().contains(host)
    }

    #[test]
    fn a_cidr_range_contains_the_addresses_with_its_prefix() {
        for (host, network) in [
            ("10.1.2.3", "10.0.0.0/8"),
            ("10.1.2.3", "10.9.9.9/8"),
            ("192.168.1.129", "192.168.1.128/25"),
            ("192.168.1.7", "192.168.1.7/32"),
            ("8.8.8.8", "0.0.0.0/0"),
            ("2001:db8:0:0:0:0:0:1", "2001:db8::/32"),
            ("0:0:0:0:0:0:0:1", "::1/128"),
        ] {
            assert!(cidr_contains(host, network), "{host} {network}");
        }
        for (host, network) in [
            ("11.0.0.1", "10.0.0.0/8"),
            ("192.168.1.127", "192.168.1.128/25"),
            ("192.168.1.8", "192.168.1.7/32"),
            ("2001:db9:0:0:0:0:0:1", "2001:db8::/32"),
            ("0:0:0:0:0:0:0:1", "0.0.0.0/0"),
            ("client.example.org", "0.0.0.0/0"),
        ] {
            assert!(!cidr_contains(host, network), "{host} {network}");
        }
    }

    #[test]
    fn other_texts_are_not_cidr_ranges() {
        for text in [
            "10.0.0.1",
            "*",
            "",
            "/",
            "10.0.0.0/",
            "10.0.0.0/33",
            "10.0.0/8",
            "::/129",
            "a/8",
            "10.0.0.0/-1",
            "10.0.0.0/8/8",
        ] {
            assert_eq!(CidrRange::parse(text), None, "{text}");
        }
    }
}
