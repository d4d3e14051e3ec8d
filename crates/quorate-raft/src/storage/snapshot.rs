//! The bytes of a snapshot, in the storage and on the network.
//!
//! They consist of the format's version, the snapshot's id, the `kraft.version`, the voters, the
//! application's data, and a checksum of all that. Each number takes eight bytes, big-endian.

use quorate_types::{
    DirectoryId, Endpoint, KRaftVersion, NodeId, OffsetAndEpoch, Uuid, VersionRange, Voter,
    VoterSet,
};

const FORMAT_VERSION: i64 = 1;

pub(super) struct Snapshot {
    pub id: OffsetAndEpoch,
    pub version: KRaftVersion,
    /// Empty in a static quorum, whose voters come from the configuration.
    pub voters: VoterSet,
    pub bytes: Vec<u8>,
    data_start: usize,
}

impl Snapshot {
    pub fn new(id: OffsetAndEpoch, version: KRaftVersion, voters: &VoterSet, data: &[u8]) -> Self {
        let voters =
            if version == KRaftVersion::STATIC { VoterSet::default() } else { voters.clone() };

        let mut bytes = Vec::new();
        put_number(&mut bytes, FORMAT_VERSION);
        put_number(&mut bytes, id.offset.0);
        put_number(&mut bytes, id.epoch.0);
        put_number(&mut bytes, version.0);
        put_number(&mut bytes, voters.len() as i64);
        voters.iter().for_each(|(id, voter)| put_voter(&mut bytes, id, voter));

        let data_start = bytes.len();
        bytes.reserve_exact(data.len() + size_of::<u64>());
        bytes.extend_from_slice(data);
        bytes.extend(checksum(&bytes).to_be_bytes());
        Snapshot { id, version, voters, bytes, data_start }
    }

    /// Returns `None` if the bytes are damaged.
    pub fn decode(bytes: Vec<u8>) -> Option<Snapshot> {
        let (content, stored_checksum) = bytes.split_last_chunk()?;
        let rest = &mut &*content;
        if checksum(content) != u64::from_be_bytes(*stored_checksum)
            || take_number(rest) != Some(FORMAT_VERSION)
        {
            return None;
        }

        let id = OffsetAndEpoch::new(take_number(rest)?, take_number(rest)?);
        let version = KRaftVersion(take_number(rest)?);
        let voters =
            (0..take_number::<usize>(rest)?).map(|_| take_voter(rest)).collect::<Option<_>>()?;

        let data_start = content.len() - rest.len();
        Some(Snapshot { id, version, voters, bytes, data_start })
    }

    /// The application's part.
    pub fn data(&self) -> &[u8] {
        &self.bytes[self.data_start..self.bytes.len() - size_of::<u64>()]
    }
}

/// FNV-1a, because this crate has no dependency with a CRC.
fn checksum(bytes: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, add)
}

fn put_voter(bytes: &mut Vec<u8>, id: NodeId, voter: &Voter) {
    put_number(bytes, id.0);
    put_slice(bytes, voter.directory.as_ref().map_or(&[], |directory| directory.0.as_bytes()));
    put_number(bytes, voter.kraft_versions.min);
    put_number(bytes, voter.kraft_versions.max);

    put_number(bytes, voter.endpoints.len() as i64);
    for Endpoint { name, host, port } in &voter.endpoints {
        put_slice(bytes, name.as_bytes());
        put_slice(bytes, host.as_bytes());
        put_number(bytes, *port);
    }
}

fn take_voter(rest: &mut &[u8]) -> Option<(NodeId, Voter)> {
    let id = NodeId(take_number(rest)?);
    let directory = take_slice(rest)?.try_into().ok().map(Uuid::from_bytes).map(DirectoryId);
    let kraft_versions = VersionRange { min: take_number(rest)?, max: take_number(rest)? };

    let mut endpoints = Vec::new();
    for _ in 0..take_number::<usize>(rest)? {
        let name = str::from_utf8(take_slice(rest)?).ok()?.to_owned();
        let host = str::from_utf8(take_slice(rest)?).ok()?.to_owned();
        endpoints.push(Endpoint { name, host, port: take_number(rest)? });
    }
    Some((id, Voter { directory, endpoints, kraft_versions }))
}

fn put_number(bytes: &mut Vec<u8>, number: impl Into<i64>) {
    bytes.extend(number.into().to_be_bytes());
}

fn take_number<T: TryFrom<i64>>(rest: &mut &[u8]) -> Option<T> {
    let bytes = rest.split_off(..size_of::<i64>())?;
    i64::from_be_bytes(bytes.try_into().ok()?).try_into().ok()
}

fn put_slice(bytes: &mut Vec<u8>, slice: &[u8]) {
    put_number(bytes, slice.len() as i64);
    bytes.extend_from_slice(slice);
}

fn take_slice<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length: usize = take_number(rest)?;
    rest.split_off(..length)
}

#[cfg(test)]
mod tests {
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
            let mut damaged = bytes.clone();
            damaged[position] ^= 0x40;
            assert!(Snapshot::decode(damaged).is_none());
            assert!(Snapshot::decode(bytes[..position].to_vec()).is_none());
        }
    }

    #[test]
    fn an_intact_snapshot_of_another_format_version_is_refused() {
        let id = OffsetAndEpoch::new(1, 1);
        let original = Snapshot::new(id, KRaftVersion::STATIC, &VoterSet::default(), &[]).bytes;

        for version in [FORMAT_VERSION, FORMAT_VERSION + 1] {
            let mut bytes = [&version.to_be_bytes(), &original[8..original.len() - 8]].concat();
            bytes.extend(checksum(&bytes).to_be_bytes());
            assert_eq!(Snapshot::decode(bytes).is_some(), version == FORMAT_VERSION);
        }
    }
}
