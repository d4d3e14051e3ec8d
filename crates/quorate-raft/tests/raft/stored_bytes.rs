//! The bytes that `StoredRaft` stores change only on purpose. A new layout needs a new format
//! version and new files, and the old files must stay readable.

use quorate_raft::rpc::{Request, VoteRequest};
use quorate_raft::{
    CommittedData, Config, ElectionState, MemoryRaftStorage, RaftBatch, RaftInput, RaftStorage,
    RequestId, StorageIdentity, StoredRaft,
};
use quorate_types::{
    DirectoryId, Endpoint, Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Rng, Uuid,
    VersionRange, Voter, VoterSet,
};

const ELECTION: &str = include_str!("../data/election-1.hex");
const SNAPSHOT: &str = include_str!("../data/snapshot-1.hex");

const NOW: MonoTime = MonoTime::ZERO;
const SNAPSHOT_ID: OffsetAndEpoch = OffsetAndEpoch { offset: Offset(4), epoch: Epoch(1) };

/// Each line has bytes in hex, and then a comment.
fn decode(file: &str) -> Vec<u8> {
    let hex: String = file.lines().filter_map(|line| line.split(' ').next()).collect();
    let byte = |index| u8::from_str_radix(&hex[index..index + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn identity(id: u8) -> StorageIdentity {
    let directory_id = DirectoryId(Uuid::from_bytes([id; 16]));
    StorageIdentity { cluster_id: "test".into(), node_id: NodeId(id.into()), directory_id }
}

fn voters(ids: &[u8]) -> VoterSet {
    let voter = |identity: StorageIdentity| {
        let endpoints = vec![Endpoint { name: "RAFT".into(), host: "host".into(), port: 9093 }];
        let kraft_versions = VersionRange { min: 0, max: 1 };
        (
            identity.node_id,
            Voter { directory: Some(identity.directory_id), endpoints, kraft_versions },
        )
    };
    ids.iter().copied().map(identity).map(voter).collect()
}

fn open(storage: MemoryRaftStorage) -> StoredRaft<MemoryRaftStorage> {
    let mut config = Config::new(ReplicaKey::new(NodeId(5), None));
    config.endpoints = voters(&[5]).get(NodeId(5)).unwrap().endpoints.clone();
    StoredRaft::open(storage, "test", config, Rng::new(1), NOW).unwrap()
}

fn start(voter_ids: &[u8]) -> StoredRaft<MemoryRaftStorage> {
    let mut storage = MemoryRaftStorage::default();
    StoredRaft::create_with_voters(&mut storage, &identity(5), &voters(voter_ids)).unwrap();
    let mut node = open(storage);
    drain(&mut node);
    node
}

fn drain(node: &mut StoredRaft<MemoryRaftStorage>) {
    while node.poll(NOW).unwrap().is_some() {}
}

#[test]
fn a_vote_is_stored_as_in_the_golden_file() {
    let mut node = start(&[5, 6, 7]);
    let body = Request::Vote(VoteRequest {
        voter: Some(identity(5).replica_key()),
        candidate: identity(6).replica_key(),
        epoch: Epoch(2),
        last: OffsetAndEpoch::default(),
        pre_vote: false,
    });
    node.receive(NOW, "test", RaftInput::Request { from: RequestId(1), body }).unwrap();
    drain(&mut node);

    assert_eq!(node.into_storage().read_election(), Ok(Some(decode(ELECTION))));
}

#[test]
fn a_snapshot_is_stored_as_in_the_golden_file() {
    // The first three records name the leader, the kraft.version and the voters.
    let mut node = start(&[5]);
    let batch = RaftBatch::data(Offset(3), 1, Epoch(1), Vec::new());
    node.raft_mut().append(NOW, batch.epoch, batch.base, vec![batch]).unwrap();
    drain(&mut node);

    node.save_snapshot(SNAPSHOT_ID, b"state").unwrap();
    assert_eq!(node.into_storage().read_snapshot(), Ok(Some(decode(SNAPSHOT))));
}

#[test]
fn a_node_starts_from_the_golden_files() {
    let mut storage = MemoryRaftStorage::default();
    storage.save_election(&decode(ELECTION)).unwrap();
    storage.save_snapshot(&decode(SNAPSHOT)).unwrap();
    let mut node = open(storage);

    assert_eq!(*node.identity(), identity(5));
    assert_eq!(*node.raft().voters(), voters(&[5]));
    let ElectionState { epoch, incarnation, .. } = node.raft().election();
    assert!(epoch >= Epoch(2) && incarnation == 2);

    let snapshot = CommittedData::Snapshot { id: SNAPSHOT_ID, data: b"state" };
    assert_eq!(node.read_committed(Offset::ZERO).unwrap(), Some(snapshot));
}

#[test]
fn a_request_changes_nothing_unless_it_comes_with_the_id_of_the_cluster() {
    let mut node = start(&[5, 6, 7]);
    let request = || {
        let body = Request::Vote(VoteRequest {
            voter: None,
            candidate: identity(6).replica_key(),
            epoch: Epoch(2),
            last: OffsetAndEpoch::default(),
            pre_vote: false,
        });
        RaftInput::Request { from: RequestId(1), body }
    };

    assert_eq!(node.receive(NOW, "other", request()).unwrap_err().sender, "other");
    node.handle(NOW, request());
    assert_eq!(node.raft().epoch(), Epoch(0));
    assert!(node.poll(NOW).unwrap_err().to_string().contains("StoredRaft::receive"));
}
