//! Random values, with the sizes and the optional fields that storages tend to get wrong.

use quorate_types::{
    ControlRecord, Endpoint, Epoch, KRaftVersion, NodeId, Offset, Rng, VersionRange, Voter,
};

use crate::{RaftBatch, RaftPayload};

/// A real election state has 120 bytes besides its cluster id.
const MAX_ELECTION_BYTES: usize = 400;

/// Mostly a few bytes, and sometimes more than fit into a page or a 16-bit length.
pub(super) fn random_bytes(rng: &mut Rng) -> Vec<u8> {
    let length = match rng.below(60) {
        0 => 70_000,
        1..=3 => 5_000,
        4..=8 => 0,
        _ => rng.index(300),
    };
    let byte = |_| [0, b'\n', 0xff, rng.next_u64() as u8][rng.index(4)];
    (0..length).map(byte).collect()
}

pub(super) fn random_snapshot(rng: &mut Rng) -> Vec<u8> {
    let mut bytes = rng.uuid().as_bytes().repeat(if rng.one_in(30) { 100_000 } else { 3 });
    bytes.extend(random_bytes(rng));
    bytes
}

/// Successive states differ in their length, so a storage that does not cut its file is noticed.
pub(super) fn random_election(rng: &mut Rng) -> Vec<u8> {
    let mut bytes = rng.uuid().as_bytes().to_vec();
    bytes.extend(random_bytes(rng));
    bytes.truncate(MAX_ELECTION_BYTES);
    bytes
}

pub(super) fn random_batch<P: RaftPayload>(
    rng: &mut Rng,
    base: Offset,
    epoch: Epoch,
    new_payload: fn(Vec<u8>) -> P,
) -> RaftBatch<P> {
    if !rng.one_in(6) {
        let count = [1, 1, 1, 2, 7, 300][rng.index(6)];
        return RaftBatch::data(base, count, epoch, new_payload(random_bytes(rng)));
    }

    let ids = [0, 1, 2].map(NodeId);
    let voters = ids.into_iter().map(|id| (id, random_voter(rng))).collect();
    let mut records = vec![
        ControlRecord::LeaderChange {
            leader: ids[1],
            voters: ids.into(),
            granting: ids[1..].into(),
        },
        ControlRecord::KRaftVersion(KRaftVersion::DYNAMIC),
        ControlRecord::Voters(voters),
    ];
    records.rotate_left(rng.index(3));
    records.truncate(1 + rng.index(3));
    RaftBatch::control(base, epoch, records, P::from_chunk(Vec::new()))
}

fn random_voter(rng: &mut Rng) -> Voter {
    let endpoint = |name: &str| Endpoint { name: name.into(), host: "::1".into(), port: 49_093 };
    Voter {
        directory: Some(rng.uuid().into()),
        endpoints: vec![endpoint("RAFT"), endpoint("ADMIN")],
        kraft_versions: VersionRange { min: 0, max: 1 },
    }
}
