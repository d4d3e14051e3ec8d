//! Parses hosts like Java (`InetAddress.getByName`). Brokers load the quotas of addresses with it,
//! and a host that they cannot parse keeps other quotas from being enforced.

use std::net::Ipv6Addr;

/// The kind of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostKind {
    /// An address.
    Address,
    /// A name that needs a lookup.
    Name,
    /// Neither.
    Invalid,
}

impl HostKind {
    /// Parses a host. The scope of an IPv6 address must be a number, because the names of
    /// interfaces differ between machines.
    pub(super) fn parse_host(text: &str) -> HostKind {
        let address = |is_address| if is_address { HostKind::Address } else { HostKind::Invalid };
        if let Some(rest) = text.strip_prefix('[') {
            return address(rest.strip_suffix(']').is_some_and(is_ipv6));
        }
        if !text.starts_with(|first: char| first.is_ascii_hexdigit() || first == ':') {
            return HostKind::Name;
        }

        if is_ipv4(text) {
            HostKind::Address
        } else if text.contains(':') {
            address(is_ipv6(text))
        } else if has_ipv4_fields(text, parse_c_number) {
            // The system's resolver would accept it as an address, but Java rejects it as
            // ambiguous.
            HostKind::Invalid
        } else {
            HostKind::Name
        }
    }
}

/// Whether the text is an IPv4 address of up to four decimal numbers. The last one fills the
/// remaining bytes: `10.1` is `10.0.0.1`.
fn is_ipv4(text: &str) -> bool {
    text.len() <= 15 && has_ipv4_fields(text, |field| parse_digits(field, 10))
}

fn has_ipv4_fields(text: &str, number: impl Fn(&str) -> Option<u64>) -> bool {
    let fields: Vec<&str> = text.split('.').collect();
    let is_last = |index| index + 1 == fields.len();
    fields.len() <= 4
        && fields.iter().enumerate().all(|(index, field)| {
            let bytes = if is_last(index) { 4 - index } else { 1 };
            number(field).is_some_and(|value| value < 1 << (8 * bytes))
        })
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

/// Whether the text is an IPv6 address. Unlike Rust, Java accepts any number of leading zeros.
fn is_ipv6(text: &str) -> bool {
    let (address, scope) = match text.split_once('%') {
        Some((address, scope)) => (address, Some(scope)),
        None => (text, None),
    };
    let is_number =
        |scope: &str| parse_digits(scope, 10).is_some_and(|scope| scope <= i32::MAX as u64);
    if !scope.is_none_or(is_number) {
        return false;
    }

    // An embedded IPv4 address stands for two groups.
    let (start, last) = address.rsplit_once(':').unwrap_or(("", address));
    let is_embedded = last.matches('.').count() == 3 && is_ipv4(last);
    let last = if is_embedded { "0:0" } else { last };

    let without_zeros =
        start.split(':').chain([last]).map(|group| match group.trim_start_matches('0') {
            "" if !group.is_empty() => "0",
            _ if group.contains(':') => group,
            short => short,
        });
    let groups: Vec<&str> = without_zeros.collect();
    address.contains(':') && groups.join(":").parse::<Ipv6Addr>().is_ok()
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
            let expected = match kind {
                "address" => HostKind::Address,
                "name" => HostKind::Name,
                "invalid" => HostKind::Invalid,
                _ => panic!("{line}"),
            };
            assert_eq!(HostKind::parse_host(text), expected, "{text}");
            count += 1;
        }
        assert!(count >= 150, "{count}");
    }

    #[test]
    fn an_ipv6_scope_must_be_a_number() {
        assert_eq!(HostKind::parse_host("fe80::1%eth0"), HostKind::Invalid);
    }
}
