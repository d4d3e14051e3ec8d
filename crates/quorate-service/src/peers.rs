//! The nodes of a service and their addresses.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use quorate_node::io::Address;
use quorate_runtime::StartError;
use quorate_types::{Endpoint, NodeId};

/// The name of the listener for the other nodes.
pub(crate) const PEER_LISTENER_NAME: &str = "PEERS";

/// The nodes that start a service, written as `1@host:7101,2@host:7102,3@host:7103`.
///
/// ```
/// use quorate_service::Peers;
///
/// let peers: Peers = "1@localhost:7101,2@[::1]:7102".parse()?;
/// assert_eq!(peers.to_string(), "1@localhost:7101,2@[::1]:7102");
/// assert!("1@localhost".parse::<Peers>().is_err());
/// # Ok::<(), quorate_service::InvalidPeers>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peers(BTreeMap<NodeId, Address>);

/// The list of nodes is malformed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a node; write ID@HOST:PORT, separated by commas")]
pub struct InvalidPeers(String);

impl Peers {
    /// The address of the node with this id, or an error if it is not in the list.
    pub(crate) fn address_of(&self, id: NodeId) -> Result<Address, StartError> {
        let missing = || StartError::invalid_config(format!("{self} does not contain node {id}"));
        self.0.get(&id).cloned().ok_or_else(missing)
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.0.values()
    }

    pub(crate) fn to_map(&self) -> BTreeMap<NodeId, Address> {
        self.0.clone()
    }
}

/// The address as an endpoint of the listener for nodes.
pub(crate) fn peer_endpoint(address: &Address) -> Endpoint {
    Endpoint { name: PEER_LISTENER_NAME.to_owned(), host: address.host.clone(), port: address.port }
}

impl FromStr for Peers {
    type Err = InvalidPeers;

    fn from_str(text: &str) -> Result<Peers, InvalidPeers> {
        let peer = |text: &str| {
            let (id, address) = text.split_once('@')?;
            let id = id.parse().ok().filter(|id| *id >= 0)?;
            Some((NodeId(id), address.parse().ok()?))
        };
        let mut peers = BTreeMap::new();
        for text in text.split(',').map(str::trim) {
            let invalid = || InvalidPeers(text.to_owned());
            let (id, address) = peer(text).ok_or_else(invalid)?;
            if peers.insert(id, address).is_some() {
                return Err(invalid());
            }
        }
        Ok(Peers(peers))
    }
}

impl fmt::Display for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peers = self.0.iter().map(|(id, address)| format!("{id}@{address}"));
        f.write_str(&peers.collect::<Vec<_>>().join(","))
    }
}
