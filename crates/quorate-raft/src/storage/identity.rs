//! The identity of a storage, and the bytes that store it together with the election state.
//!
//! The two share one value, so that a storage cannot lose its vote and still keep the directory id
//! under which it has voted.

use std::fmt;

use quorate_types::{DirectoryId, Epoch, NodeId, ReplicaKey, Rng, Voter};

use super::RaftStorageError;
use super::encoding::{
    header, is_unversioned, put_checksum, put_directory, put_number, put_string, take_directory,
    take_number, take_string, verify,
};
use crate::{Config, ElectionState};

/// The name of this value in errors.
pub(super) const ELECTION_STATE: &str = "election state";

/// Says whose data a storage holds, as Kafka's file `meta.properties` does.
/// [`StoredRaft::create`](crate::StoredRaft::create) and
/// [`StoredRaft::join`](crate::StoredRaft::join) store it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "MetaProperties")]
pub struct StorageIdentity {
    /// The id that all nodes of a cluster share. It is random, because a name would not be enough:
    /// a cluster that is created again under the same name uses the same offsets and epochs for
    /// other records, and a surviving node would mix the two logs.
    pub cluster_id: String,
    /// The id of the node, which stays the same when its disk is replaced.
    pub node_id: NodeId,
    /// A random id that is new each time a storage is formatted (KIP-853). The quorum knows a voter
    /// by this id, and therefore does not count a new disk as the voter whose data is lost.
    pub directory_id: DirectoryId,
}

impl StorageIdentity {
    /// The node id and the directory id, by which the other nodes know this replica.
    pub fn replica_key(&self) -> ReplicaKey {
        ReplicaKey::new(self.node_id, Some(self.directory_id))
    }

    /// The identity of a new disk.
    pub(crate) fn draw(cluster_id: String, node_id: NodeId, rng: &mut Rng) -> StorageIdentity {
        StorageIdentity { cluster_id, node_id, directory_id: rng.uuid().into() }
    }

    /// The entry of this storage in a voter set.
    pub(crate) fn to_voter(&self, config: &Config) -> (NodeId, Voter) {
        let voter = Voter {
            directory: Some(self.directory_id),
            endpoints: config.endpoints.clone(),
            kraft_versions: config.kraft_versions,
        };
        (self.node_id, voter)
    }

    /// The bytes for [`RaftStorage::save_election`](crate::RaftStorage::save_election).
    pub(super) fn encode_with(&self, election: ElectionState) -> Vec<u8> {
        let mut bytes = header();
        put_string(&mut bytes, &self.cluster_id);
        put_number(&mut bytes, self.node_id.0);
        put_directory(&mut bytes, Some(self.directory_id));

        let ElectionState { epoch, leader, voted, incarnation } = election;
        put_number(&mut bytes, epoch.0);
        put_node(&mut bytes, leader);
        put_node(&mut bytes, voted.map(|candidate| candidate.id));
        put_directory(&mut bytes, voted.and_then(|candidate| candidate.directory));
        put_number(&mut bytes, incarnation);

        put_checksum(&mut bytes);
        bytes
    }

    /// Decodes the result of [`encode_with`](Self::encode_with).
    pub(super) fn decode(bytes: &[u8]) -> Result<(Self, ElectionState), RaftStorageError> {
        if is_unversioned(bytes) {
            return Err(RaftStorageError::OlderFormat);
        }

        let rest = &mut verify(ELECTION_STATE, bytes)?;
        let decoded = take_identity(rest).zip(take_election(rest));
        decoded.ok_or(RaftStorageError::Damaged { part: ELECTION_STATE })
    }
}

impl fmt::Display for StorageIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of the cluster {}", self.replica_key(), self.cluster_id)
    }
}

fn take_identity(rest: &mut &[u8]) -> Option<StorageIdentity> {
    let cluster_id = take_string(rest)?;
    let node_id = NodeId(take_number(rest)?);
    let directory_id = take_directory(rest)??;
    Some(StorageIdentity { cluster_id, node_id, directory_id })
}

fn take_election(rest: &mut &[u8]) -> Option<ElectionState> {
    let epoch = Epoch(take_number(rest)?);
    let leader = take_node(rest)?;
    let candidate = take_node(rest)?;
    let directory = take_directory(rest)?;
    let voted = candidate.map(|id| ReplicaKey::new(id, directory));
    Some(ElectionState { epoch, leader, voted, incarnation: take_number(rest)? })
}

/// A missing node is a number outside the range of node ids, which includes the negative ids.
fn put_node(bytes: &mut Vec<u8>, node: Option<NodeId>) {
    put_number(bytes, node.map_or(i64::MIN, |id| id.0.into()));
}

fn take_node(rest: &mut &[u8]) -> Option<Option<NodeId>> {
    let number: i64 = take_number(rest)?;
    Some(number.try_into().ok().map(NodeId))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_is_kept_and_any_damage_is_noticed() {
        let mut rng = Rng::new(1);
        let directory_id = rng.uuid().into();
        let identity =
            StorageIdentity { cluster_id: "ü".into(), node_id: NodeId(0), directory_id };

        for (leader, voted) in [
            (None, None),
            (Some(NodeId(-1)), Some(ReplicaKey::new(NodeId(i32::MIN), None))),
            (Some(NodeId(0)), Some(ReplicaKey::new(NodeId(i32::MAX), Some(rng.uuid().into())))),
        ] {
            let election = ElectionState { epoch: Epoch(7), leader, voted, incarnation: u32::MAX };
            let bytes = identity.encode_with(election);
            assert_eq!(StorageIdentity::decode(&bytes).unwrap(), (identity.clone(), election));

            for position in 0..bytes.len() {
                let mut flipped = bytes.clone();
                flipped[position] ^= 0x40;
                for damaged in [&flipped, &bytes[..position]] {
                    let result = StorageIdentity::decode(damaged);
                    assert!(matches!(result, Err(RaftStorageError::Damaged { .. })), "{result:?}");
                }
            }
        }
    }
}
