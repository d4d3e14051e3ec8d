//! Parses `NAME://host:port`, `host:port`, `id@host:port` and `id@host:port:directory`.

use quorate_node::io::Address;
use quorate_types::{DirectoryId, Endpoint, NodeId};

/// Why a text is not a listener, an address or a voter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The text does not have the expected form.
    #[error("{text} is not of the form {expected}")]
    Malformed {
        /// The text.
        text: String,
        /// The expected form.
        expected: &'static str,
    },
    /// The id in this voter is negative.
    #[error("{0}: the id of a controller must not be negative")]
    NegativeId(String),
    /// No directory can have the id.
    #[error("{text}: the directory id {directory} is reserved")]
    ReservedDirectory {
        /// The text.
        text: String,
        /// The directory id in the text.
        directory: DirectoryId,
    },
}

fn malformed(text: &str, expected: &'static str) -> AddressError {
    AddressError::Malformed { text: text.to_owned(), expected }
}

/// Parses `NAME://host:port`. The host is empty for all interfaces, and the port is 0 if the system
/// chooses it.
pub fn parse_listener(text: &str) -> Result<Endpoint, AddressError> {
    let form = || malformed(text, "NAME://host:port");
    let (name, address) = text.rsplit_once("://").ok_or_else(form)?;
    let Address { host, port } = Address::parse_listener(address).map_err(|_| form())?;
    if name.trim().is_empty() {
        return Err(form());
    }
    Ok(Endpoint { name: name.to_uppercase(), host, port })
}

/// Parses `host:port`.
pub fn parse_address(text: &str) -> Result<Address, AddressError> {
    text.parse().map_err(|_| malformed(text, "host:port"))
}

/// Parses the `host:port` of a controller, which may start with `NAME://`. Without a host it is
/// localhost.
pub fn parse_controller(text: &str) -> Result<Address, AddressError> {
    let is_valid = |letter: char| letter.is_ascii_alphanumeric() || "-%._".contains(letter);
    let address = match text.split_once("://") {
        Some((name, address)) if name.chars().all(is_valid) => address,
        _ => text,
    };
    match Address::parse_listener(address) {
        Ok(address) if address.host.is_empty() => Ok(Address::new("localhost", address.port)),
        parsed => parsed.map_err(|_| malformed(text, "host:port")),
    }
}

/// Parses `id@host:port`.
pub fn parse_voter(text: &str) -> Result<(NodeId, Address), AddressError> {
    let form = || malformed(text, "id@host:port");
    let (id, rest) = text.split_once('@').ok_or_else(form)?;
    let id: i32 = id.parse().map_err(|_| form())?;
    if id < 0 {
        return Err(AddressError::NegativeId(text.to_owned()));
    }
    Ok((NodeId(id), parse_controller(rest).map_err(|_| form())?))
}

/// Parses `id@host:port:directory`, the form of an entry in `--initial-controllers`.
pub fn parse_initial_controller(
    text: &str,
) -> Result<(NodeId, Address, DirectoryId), AddressError> {
    let form = || malformed(text, "ID@HOST:PORT:DIRECTORY, with a directory id from random-uuid");
    let (address, directory) = text.rsplit_once(':').ok_or_else(form)?;
    if address.contains("://") {
        return Err(form());
    }
    let (id, address) = parse_voter(address).map_err(|_| form())?;
    let directory = DirectoryId(directory.parse().map_err(|_| form())?);
    if directory.is_reserved() {
        return Err(AddressError::ReservedDirectory { text: text.to_owned(), directory });
    }
    Ok((id, address, directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_parsed() {
        for (text, name, host, port) in [
            ("CONTROLLER://localhost:9093", "CONTROLLER", "localhost", 9093),
            ("controller://:0", "CONTROLLER", "", 0),
            ("A://[::1]:1", "A", "::1", 1),
            ("A://::1:9", "A", "::1", 9),
        ] {
            let listener = parse_listener(text).unwrap();
            assert_eq!((&*listener.name, &*listener.host, listener.port), (name, host, port));
        }
        for bad in ["", "A", "A://", "A://h", "A://h:70000", "://h:1", "A://h h:1", "A://é:1"] {
            assert!(parse_listener(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn voters_are_parsed() {
        assert_eq!(
            parse_voter("1@localhost:9093"),
            Ok((NodeId(1), Address::new("localhost", 9093)))
        );
        // Like Kafka, this ignores a name in front of the address.
        assert_eq!(parse_voter("1@CONTROLLER://h:1"), Ok((NodeId(1), Address::new("h", 1))));
        for bad in ["1", "x@h:1", "-1@h:1", "1@h", "1@a@h:1", "1@h h:1", "1 @h:1"] {
            assert!(parse_voter(bad).is_err(), "{bad}");
        }
        let (id, _, directory) = parse_initial_controller("1@h:2:MvDxzVmcRsaTz33bUuRU6A").unwrap();
        assert_eq!((id, directory.to_string().as_str()), (NodeId(1), "MvDxzVmcRsaTz33bUuRU6A"));
        for bad in
            ["1@h:2", "1@h:2:x", "1@h:2:AAAAAAAAAAAAAAAAAAAAAQ", "1@X://h:2:MvDxzVmcRsaTz33bUuRU6A"]
        {
            assert!(parse_initial_controller(bad).is_err(), "{bad}");
        }
    }
}
