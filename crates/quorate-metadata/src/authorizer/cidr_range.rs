//! Networks as hosts of ACLs.

use std::net::IpAddr;

use ipnet::IpNet;

/// A range of IP addresses that an ACL names as its host, such as `10.0.0.0/8` or `2001:db8::/32`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CidrRange(IpNet);

impl CidrRange {
    /// Parses a network. `None` for any other text, such as a single address.
    pub fn parse(text: &str) -> Option<CidrRange> {
        // The parser of `IpNet` rejects a length such as `+8` or `008`, which a stored ACL can
        // have.
        let (address, prefix_length) = text.split_once('/')?;
        let network = IpNet::new(address.parse().ok()?, prefix_length.parse().ok()?);
        network.ok().map(CidrRange)
    }

    /// Whether the network contains the address. `false` if `host` is not an address.
    pub fn contains(self, host: &str) -> bool {
        host.parse::<IpAddr>().is_ok_and(|address| self.0.contains(&address))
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
            ("10.1.2.3", "10.0.0.0/+008"),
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
            "010.0.0.0/8",
            "10.0.0.0/-1",
            "10.0.0.0/8/8",
        ] {
            assert_eq!(CidrRange::parse(text), None, "{text}");
        }
    }
}
