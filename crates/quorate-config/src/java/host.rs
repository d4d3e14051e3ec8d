//! Parses hosts like Java (`InetAddress.getByName`). Kafka stores the hosts of ACLs, quotas and
//! connection limits as text, and that text must mean the same address here as on its nodes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// What the text of a host means to Java.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Host {
    /// An address, without its scope. An IPv4 address in IPv6 form counts as IPv4.
    Address(IpAddr),
    /// A name that needs a lookup.
    Name,
    /// Neither.
    Invalid,
}

impl Host {
    /// Parses a host. The scope of an IPv6 address must be a number, because the names of
    /// interfaces differ between machines.
    pub fn parse(text: &str) -> Host {
        if let Some(rest) = text.strip_prefix('[') {
            let address = rest.strip_suffix(']').and_then(parse_ipv6);
            return address.map_or(Host::Invalid, Host::Address);
        }
        if !text.starts_with(|first: char| first.is_ascii_hexdigit() || first == ':') {
            return Host::Name;
        }

        if let Some(address) = parse_ipv4(text) {
            Host::Address(address.into())
        } else if text.contains(':') {
            parse_ipv6(text).map_or(Host::Invalid, Host::Address)
        } else if parse_ipv4_fields(text, parse_c_number).is_some() {
            // The system's resolver would accept it as an address, but Java rejects it as
            // ambiguous.
            Host::Invalid
        } else {
            Host::Name
        }
    }
}

/// Parses an IPv4 address of up to four decimal numbers. The last one fills the remaining bytes:
/// `10.1` is `10.0.0.1`.
fn parse_ipv4(text: &str) -> Option<Ipv4Addr> {
    parse_ipv4_fields(text, |field| parse_digits(field, 10)).filter(|_| text.len() <= 15)
}

fn parse_ipv4_fields(text: &str, number: impl Fn(&str) -> Option<u64>) -> Option<Ipv4Addr> {
    let fields: Vec<&str> = text.split('.').collect();
    if fields.len() > 4 {
        return None;
    }

    let mut address = 0;
    for (index, field) in fields.iter().enumerate() {
        let bits = if index + 1 == fields.len() { 32 - 8 * index } else { 8 };
        address = address << bits | number(field).filter(|value| *value < 1 << bits)?;
    }
    u32::try_from(address).ok().map(Ipv4Addr::from)
}

/// Parses a number like C: hexadecimal after `0x`, octal after `0`.
fn parse_c_number(field: &str) -> Option<u64> {
    let hexadecimal = field.strip_prefix("0x").or(field.strip_prefix("0X"));
    if let Some(field) = hexadecimal {
        return parse_digits(field, 16);
    }
    match field.strip_prefix('0') {
        Some(field) if !field.is_empty() => parse_digits(field, 8),
        _ => parse_digits(field, 10),
    }
}

fn parse_digits(field: &str, radix: u32) -> Option<u64> {
    let has_sign = field.starts_with('+');
    u64::from_str_radix(field, radix).ok().filter(|_| !has_sign)
}

/// Parses an IPv6 address. Unlike Rust, Java accepts any number of leading zeros.
fn parse_ipv6(text: &str) -> Option<IpAddr> {
    let (address, scope) = match text.split_once('%') {
        Some((address, scope)) => (address, Some(scope)),
        None => (text, None),
    };
    let is_number =
        |scope: &str| parse_digits(scope, 10).is_some_and(|scope| scope <= i32::MAX as u64);
    if !scope.is_none_or(is_number) {
        return None;
    }

    let groups = address.split(':').map(|group| {
        let embedded = parse_ipv4(group).filter(|_| group.matches('.').count() == 3);
        match embedded {
            Some(address) => Some(address.to_string()),
            None if group.is_empty() => Some(String::new()),
            None => parse_digits(group, 16).map(|number| format!("{number:x}")),
        }
    });
    let without_zeros = groups.collect::<Option<Vec<_>>>()?.join(":");
    Some(without_zeros.parse::<Ipv6Addr>().ok()?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_parsed_like_in_java() {
        let mut count = 0;
        for line in include_str!("hosts.txt").lines() {
            let Some((kind, text)) = line.split_once(' ').filter(|(kind, _)| *kind != "#") else {
                continue;
            };
            let parsed = match Host::parse(text) {
                Host::Address(_) => "address",
                Host::Name => "name",
                Host::Invalid => "invalid",
            };
            assert_eq!(parsed, kind, "{text}");
            count += 1;
        }
        assert!(count >= 150, "{count}");
    }

    #[test]
    fn an_ipv6_scope_must_be_a_number() {
        assert_eq!(Host::parse("fe80::1%eth0"), Host::Invalid);
    }
}
