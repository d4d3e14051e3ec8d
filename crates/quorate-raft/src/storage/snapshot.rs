//! The bytes of a snapshot, in the storage and on the network.
//!
//! They consist of the format's version, the snapshot's id, the `kraft.version`, the voters, the
//! application's data, and a checksum; see `encoding.rs`.

use quorate_types::{
    Endpoint, KRaftVersion, NodeId, OffsetAndEpoch, VersionRange, Voter, VoterSet,
};

use super::RaftStorageError;
use super::encoding::{
    header, put_checksum, put_directory, put_number, put_string, take_directory, take_number,
    take_string, verify,
};

/// The name of this value in errors.
pub(super) const SNAPSHOT: &str = "snapshot";

const CHECKSUM_BYTES: usize = size_of::<u64>();

pub(super) struct Snapshot {
    pub id: OffsetAndEpoch,
    pub version: KRaftVersion,
    /// Empty on a node that has joined, until it has learned the voters from the leader.
    pub voters: VoterSet,
    pub bytes: Vec<u8>,
    data_start: usize,
}

impl Snapshot {
    pub fn new(id: OffsetAndEpoch, version: KRaftVersion, voters: &VoterSet, data: &[u8]) -> Self {
        let voters =
            if version == KRaftVersion::STATIC { VoterSet::default() } else { voters.clone() };

        let mut bytes = header();
        put_number(&mut bytes, id.offset.0);
        put_number(&mut bytes, id.epoch.0);
        put_number(&mut bytes, version.0);
        put_number(&mut bytes, voters.len() as i64);
        voters.iter().for_each(|(id, voter)| put_voter(&mut bytes, id, voter));

        let data_start = bytes.len();
        bytes.reserve_exact(data.len() + CHECKSUM_BYTES);
        bytes.extend_from_slice(data);
        put_checksum(&mut bytes);
        Snapshot { id, version, voters, bytes, data_start }
    }

    /// The first snapshot of a node that learns everything from the leader.
    pub fn without_voters() -> Snapshot {
        Snapshot::new(OffsetAndEpoch::default(), KRaftVersion::STATIC, &VoterSet::default(), &[])
    }

    pub fn decode(bytes: Vec<u8>) -> Result<Snapshot, RaftStorageError> {
        let rest = &mut verify(SNAPSHOT, &bytes)?;
        let (id, version, voters) =
            take_fields(rest).ok_or(RaftStorageError::Damaged { part: SNAPSHOT })?;

        let data_start = bytes.len() - CHECKSUM_BYTES - rest.len();
        Ok(Snapshot { id, version, voters, bytes, data_start })
    }

    /// The application's part.
    pub fn data(&self) -> &[u8] {
        &self.bytes[self.data_start..self.bytes.len() - CHECKSUM_BYTES]
    }
}

fn take_fields(rest: &mut &[u8]) -> Option<(OffsetAndEpoch, KRaftVersion, VoterSet)> {
    let id = OffsetAndEpoch::new(take_number(rest)?, take_number(rest)?);
    let version = KRaftVersion(take_number(rest)?);
    let voter_count: usize = take_number(rest)?;
    let voters = (0..voter_count).map(|_| take_voter(rest)).collect::<Option<_>>()?;
    Some((id, version, voters))
}

fn put_voter(bytes: &mut Vec<u8>, id: NodeId, voter: &Voter) {
    put_number(bytes, id.0);
    put_directory(bytes, voter.directory);
    put_number(bytes, voter.kraft_versions.min);
    put_number(bytes, voter.kraft_versions.max);

    put_number(bytes, voter.endpoints.len() as i64);
    for Endpoint { name, host, port } in &voter.endpoints {
        put_string(bytes, name);
        put_string(bytes, host);
        put_number(bytes, *port);
    }
}

fn take_voter(rest: &mut &[u8]) -> Option<(NodeId, Voter)> {
    let id = NodeId(take_number(rest)?);
    let directory = take_directory(rest)?;
    let kraft_versions = VersionRange { min: take_number(rest)?, max: take_number(rest)? };

    let mut endpoints = Vec::new();
    for _ in 0..take_number::<usize>(rest)? {
        let name = take_string(rest)?;
        let host = take_string(rest)?;
        endpoints.push(Endpoint { name, host, port: take_number(rest)? });
    }
    Some((id, Voter { directory, endpoints, kraft_versions }))
}

#[cfg(test)]
mod tests {
    use quorate_types::{DirectoryId, Uuid};

    use super::*;

    #[test]
    fn a_snapshot_keeps_its_voters_and_any_damage_is_noticed() {
        let voter = Voter {
            directory: Some(DirectoryId(Uuid::from_bytes([7; 16]))),
            endpoints: vec![Endpoint { name: "RAFT".into(), host: "höst".into(), port: 65_535 }],
            kraft_versions: VersionRange { min: 0, max: 1 },
        };
        let voters = VoterSet::of_ids([1]).with_voter(NodeId(2), voter);
        let id = OffsetAndEpoch::new(1 << 40, 3);
        let bytes = Snapshot::new(id, KRaftVersion::DYNAMIC, &voters, b"state").bytes;

        let decoded = Snapshot::decode(bytes.clone()).unwrap();
        assert_eq!(decoded.data(), b"state");
        assert_eq!(
            (decoded.id, decoded.version, decoded.voters),
            (id, KRaftVersion::DYNAMIC, voters)
        );

        for position in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[position] ^= 0x40;
            for damaged in [flipped, bytes[..position].to_vec()] {
                assert!(matches!(Snapshot::decode(damaged), Err(RaftStorageError::Damaged { .. })));
            }
        }
    }
}
