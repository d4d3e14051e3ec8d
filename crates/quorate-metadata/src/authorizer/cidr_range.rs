//! Networks as hosts of ACLs.

use std::net::IpAddr;

use ipnet::IpNet;
use quorate_config::java::{self, Host};

/// A range of IP addresses that an ACL names as its host, such as `10.0.0.0/8` or `2001:db8::/32`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CidrRange(IpNet);

impl CidrRange {
    /// Parses a network. `None` for any other text, such as a single address.
    ///
    /// The syntax matches Kafka 4.4. A stricter parser would ignore denials that Kafka has stored,
    /// and a more lenient parser would store denials that Kafka's brokers ignore.
    pub fn parse(text: &str) -> Option<CidrRange> {
        let (host, length) = text.split_once('/')?;
        let Host::Address(address) = Host::parse(host) else {
            return None;
        };

        let is_well_formed = if address.is_ipv4() {
            host.split('.').map(|field| is_short_number(field, 3)).eq([true; 4])
                && is_short_number(length, 2)
        } else {
            java::trim(length) == length
        };
        if !is_well_formed {
            return None;
        }

        let length = java::parse_int(length)?.try_into().ok()?;
        IpNet::new(address, length).ok().map(CidrRange)
    }

    /// Whether the network contains the address. `false` if `host` is not an address.
    pub fn contains(self, host: &str) -> bool {
        host.parse::<IpAddr>().is_ok_and(|address| self.0.contains(&address.to_canonical()))
    }
}

fn is_short_number(text: &str, max_digits: usize) -> bool {
    (1..=max_digits).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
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
            ("10.1.2.3", "010.0.0.0/08"),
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
            "10.0.0.0/+008",
            "10.0.0.0/-1",
            "10.0.0.0/8/8",
        ] {
            assert_eq!(CidrRange::parse(text), None, "{text}");
        }
    }
}
