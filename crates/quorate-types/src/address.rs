//! A host and a port.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use crate::Endpoint;

/// A host and a port to connect to.
///
/// ```
/// use quorate_types::Address;
///
/// let address: Address = "localhost:9092".parse()?;
/// assert_eq!(address, Address::new("localhost", 9092));
/// assert_eq!(Address::new("::1", 9092).to_string(), "[::1]:9092");
/// # Ok::<(), quorate_types::InvalidAddress>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// The host name or IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Address {
    /// The address of a host and a port.
    pub fn new(host: impl Into<String>, port: u16) -> Address {
        Address { host: host.into(), port }
    }

    /// Whether the host is `localhost` or a loopback address. No name is resolved.
    pub fn is_loopback(&self) -> bool {
        let is_loopback = |ip: std::net::IpAddr| ip.to_canonical().is_loopback();
        self.host == "localhost" || self.host.parse().is_ok_and(is_loopback)
    }

    /// Parses the `host:port` of a listener, with the characters that Kafka allows. The host is
    /// empty for all interfaces, and the port is 0 if the system chooses it. Brackets are optional,
    /// even for IPv6 addresses.
    ///
    /// # Errors
    /// If the text has another form.
    pub fn parse_listener(text: &str) -> Result<Address, InvalidAddress> {
        let invalid = || InvalidAddress(text.to_owned());
        let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
        let host = host.strip_prefix('[').unwrap_or(host);
        let host = host.strip_suffix(']').unwrap_or(host);

        let is_valid = |letter: char| letter.is_ascii_alphanumeric() || "-%._:".contains(letter);
        let is_number = port.bytes().all(|digit| digit.is_ascii_digit());
        if !host.chars().all(is_valid) || !is_number {
            return Err(invalid());
        }
        Ok(Address::new(host, port.parse().map_err(|_| invalid())?))
    }

    /// Whether `text` stands for all interfaces or for any port, as `0.0.0.0:9092` does. A server
    /// can listen on such an address, but must not advertise it.
    ///
    /// The text is a host, `host:port` or a URL, or several of them separated by commas. Any other
    /// text is not a wildcard.
    pub fn is_wildcard(text: &str) -> bool {
        text.split(',').any(|text| {
            let without_scheme = text.split_once("://").map_or(text, |(_, rest)| rest);
            let authority = without_scheme.split(['/', '?', '#']).next().unwrap_or_default();
            let address = authority.rsplit('@').next().unwrap_or_default().trim();

            // The last group of an IPv6 address without brackets looks like a port.
            if address.parse::<Ipv6Addr>().is_ok() {
                return is_wildcard_host(address);
            }
            let split = address.rsplit_once(':');
            match split.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?))) {
                Some((host, port)) => port == 0 || host.is_empty() || is_wildcard_host(host),
                None => is_wildcard_host(address.strip_suffix(':').unwrap_or(address)),
            }
        })
    }
}

fn is_wildcard_host(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    let without_zone = host.split('%').next().unwrap_or_default();
    if let Ok(ip) = without_zone.parse::<Ipv6Addr>() {
        return ip.to_canonical().is_unspecified();
    }

    // Resolvers accept one to four numbers as an IPv4 address, also in octal or hexadecimal.
    let is_zero = |number: &str| {
        let digits = number.strip_prefix("0x").or(number.strip_prefix("0X")).unwrap_or(number);
        !digits.is_empty() && digits.bytes().all(|digit| digit == b'0')
    };
    host == "*" || host.strip_suffix('.').unwrap_or(host).split('.').all(is_zero)
}

impl From<&Endpoint> for Address {
    fn from(endpoint: &Endpoint) -> Address {
        Address::new(endpoint.host.clone(), endpoint.port)
    }
}

/// A text that is not an [`Address`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not of the form host:port")]
pub struct InvalidAddress(pub String);

/// Parses `host:port`, with brackets around an IPv6 address. Unlike a listener, it needs a host and
/// a port.
impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Address, InvalidAddress> {
        match Address::parse_listener(text.trim()) {
            Ok(address) if !address.host.is_empty() && address.port > 0 => Ok(address),
            _ => Err(InvalidAddress(text.to_owned())),
        }
    }
}

/// `host:port`, with brackets around an IPv6 address.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_and_printed() {
        for (text, host) in [("a.b:9093", "a.b"), ("[::1]:9093", "::1")] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address, Address::new(host, 9093));
            assert_eq!(address.to_string(), text);
        }
        for text in ["", "a", "a:", ":1", "a:0", "a:65536", "a:+1", "a b:1", "a,b:1"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }

    #[test]
    fn wildcards_are_found_in_any_spelling() {
        let wildcards = "0.0.0.0 0.0.0.0:1 0:1 0.0:1 000.0.0.0:1 0x0:1 0.0.0.0.:1 :: [::] [::]:1 :::1 [::%2]:1 \
                         [0:0:0:0:0:0:0:0]:1 [::ffff:0.0.0.0]:1 :1 *:1 * a:0 a:00 [::1]:0 http://0.0.0.0/a \
                         grpc://me@[::]:1/a http://:1 a:1,0.0.0.0:1";
        for text in wildcards.split(' ').chain([" 0.0.0.0:1 "]) {
            assert!(Address::is_wildcard(text), "{text}");
        }

        let others = "a a:1 10.0.0.0:1 0.a:1 ::1 [::1]:1 fe80::0 http://a/0.0.0.0:0 unix:///run/a.sock a:http";
        for text in others.split(' ').chain([""]) {
            assert!(!Address::is_wildcard(text), "{text}");
        }
    }

    #[test]
    fn a_listener_needs_neither_a_host_nor_a_port() {
        assert_eq!(Address::parse_listener(":0"), Ok(Address::new("", 0)));
    }
}
