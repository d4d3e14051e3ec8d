//! The voters of the quorum: replica keys, endpoints and voter sets (KIP-853).

use std::collections::BTreeMap;
use std::fmt;

use crate::{DirectoryId, NodeId};

/// A replica of the metadata log: a node and, if known, its metadata directory.
///
/// A node with a new disk is another replica with the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ReplicaKey {
    /// The node.
    pub id: NodeId,
    /// Its metadata directory; `None` in static quorums and from older peers.
    pub directory: Option<DirectoryId>,
}

impl ReplicaKey {
    /// Combines a node and its directory.
    pub fn new(id: NodeId, directory: Option<DirectoryId>) -> ReplicaKey {
        ReplicaKey { id, directory }
    }

    /// Whether both can be the same replica: their ids are equal, and so are their directories if
    /// both are known.
    pub fn matches(self, other: ReplicaKey) -> bool {
        self.id == other.id
            && match (self.directory, other.directory) {
                (Some(mine), Some(theirs)) => mine == theirs,
                _ => true,
            }
    }
}

impl fmt::Display for ReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.directory {
            Some(directory) => write!(f, "{}/{directory}", self.id),
            None => write!(f, "{}", self.id),
        }
    }
}

/// An endpoint of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Endpoint {
    /// The name of the listener, for instance `CONTROLLER`.
    pub name: String,
    /// The host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

/// The format of configurations, with IPv6 addresses in brackets.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { name, host, port } = self;
        if host.contains(':') {
            write!(f, "{name}://[{host}]:{port}")
        } else {
            write!(f, "{name}://{host}:{port}")
        }
    }
}

/// An inclusive range of versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct VersionRange {
    /// The lowest supported version.
    pub min: i16,
    /// The highest supported version.
    pub max: i16,
}

impl VersionRange {
    /// Whether the range contains `version`.
    pub fn contains(self, version: i16) -> bool {
        (self.min..=self.max).contains(&version)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.min, self.max)
    }
}

/// One voter of a [`VoterSet`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Voter {
    /// The directory of the voter; `None` in a static quorum.
    pub directory: Option<DirectoryId>,
    /// The endpoints. The first endpoint belongs to the default controller listener.
    pub endpoints: Vec<Endpoint>,
    /// The supported `kraft.version`s.
    pub kraft_versions: VersionRange,
}

impl Voter {
    /// The endpoint of the listener with that name.
    pub fn endpoint(&self, name: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.name == name)
    }
}

/// The voters of the quorum by id.
///
/// ```
/// use quorate_types::{NodeId, VoterSet};
///
/// let voters = VoterSet::of_ids([1, 2, 3]);
/// assert_eq!(voters.majority(), 2);
/// assert!(voters.contains_id(NodeId(2)));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct VoterSet {
    voters: BTreeMap<NodeId, Voter>,
}

impl VoterSet {
    /// A voter set without directories and endpoints, for tests and examples.
    pub fn of_ids(ids: impl IntoIterator<Item = i32>) -> VoterSet {
        ids.into_iter()
            .map(|id| {
                let voter = Voter {
                    directory: None,
                    endpoints: Vec::new(),
                    kraft_versions: VersionRange { min: 0, max: 1 },
                };
                (NodeId(id), voter)
            })
            .collect()
    }

    /// The number of voters.
    pub fn len(&self) -> usize {
        self.voters.len()
    }

    /// Whether there are no voters.
    pub fn is_empty(&self) -> bool {
        self.voters.is_empty()
    }

    /// The number of voters in a majority; 1 for an empty set, which never has a majority.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The voters, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Voter)> {
        self.voters.iter().map(|(id, voter)| (*id, voter))
    }

    /// The ids, ascending.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.keys().copied()
    }

    /// The replica keys, ascending by id.
    pub fn replica_keys(&self) -> impl Iterator<Item = ReplicaKey> + '_ {
        self.voters.iter().map(|(id, voter)| ReplicaKey::new(*id, voter.directory))
    }

    /// The voter with that id.
    pub fn get(&self, id: NodeId) -> Option<&Voter> {
        self.voters.get(&id)
    }

    /// Whether a voter has that id, with any directory.
    pub fn contains_id(&self, id: NodeId) -> bool {
        self.voters.contains_key(&id)
    }

    /// Whether the replica is a voter: the set has its id with the same directory. A static voter
    /// has no directory, so only the id counts.
    pub fn contains(&self, key: ReplicaKey) -> bool {
        match self.voters.get(&key.id) {
            Some(Voter { directory: Some(directory), .. }) => key.directory == Some(*directory),
            Some(Voter { directory: None, .. }) => true,
            None => false,
        }
    }

    /// The set with that voter added or replaced.
    #[must_use]
    pub fn with_voter(&self, id: NodeId, voter: Voter) -> VoterSet {
        let mut next = self.clone();
        next.voters.insert(id, voter);
        next
    }

    /// The set without that id.
    #[must_use]
    pub fn without_voter(&self, id: NodeId) -> VoterSet {
        let mut next = self.clone();
        next.voters.remove(&id);
        next
    }
}

impl FromIterator<(NodeId, Voter)> for VoterSet {
    fn from_iter<I: IntoIterator<Item = (NodeId, Voter)>>(voters: I) -> VoterSet {
        VoterSet { voters: voters.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Uuid;

    #[test]
    fn ipv6_hosts_are_formatted_in_brackets() {
        let endpoint = |name: &str, host: &str, port| {
            let name = name.to_owned();
            let host = host.to_owned();
            Endpoint { name, host, port }.to_string()
        };
        assert_eq!(endpoint("A", "::1", 9), "A://[::1]:9");
        assert_eq!(endpoint("A", "one.example.com", 9), "A://one.example.com:9");
    }

    #[test]
    fn majorities_grow_with_every_second_voter() {
        let sizes = [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)];
        for (voters, majority) in sizes {
            assert_eq!(VoterSet::of_ids(1..=voters).majority(), majority, "{voters} voters");
        }
        assert!(VoterSet::default().len() < VoterSet::default().majority());
    }

    #[test]
    fn a_replaced_disk_is_another_replica() {
        let directory = |n| Some(DirectoryId(Uuid::from_bytes([n; 16])));
        let fixed =
            Voter { directory: directory(1), ..VoterSet::of_ids([1]).voters[&NodeId(1)].clone() };
        let voters = VoterSet::of_ids([2]).with_voter(NodeId(1), fixed);
        assert!(voters.contains(ReplicaKey::new(NodeId(1), directory(1))));
        assert!(!voters.contains(ReplicaKey::new(NodeId(1), directory(2))));
        assert!(!voters.contains(ReplicaKey::new(NodeId(1), None)));
        assert!(
            voters.contains(ReplicaKey::new(NodeId(2), directory(9))),
            "static voters have no directory"
        );
        assert!(ReplicaKey::new(NodeId(1), None).matches(ReplicaKey::new(NodeId(1), directory(2))));
    }
}
