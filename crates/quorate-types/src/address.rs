//! A host and a port.

use std::fmt;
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

/// Parses `host:port`, with brackets around an IPv6 address.
impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Address, InvalidAddress> {
        let invalid = || InvalidAddress(text.to_owned());
        let (host, port) = text.trim().rsplit_once(':').ok_or_else(invalid)?;
        let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        match (in_brackets.unwrap_or(host), port.parse()) {
            ("", _) | (_, Ok(0) | Err(_)) => Err(invalid()),
            (host, Ok(port)) => Ok(Address::new(host, port)),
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
        for text in ["", "a", "a:", ":1", "a:0", "a:65536"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
