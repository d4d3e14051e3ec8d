//! Storages of earlier commits keep their records.
//!
//! The commit in the name of each file has written it: node 5, as the only voter, has committed the
//! records `a`, `b` and `c`. In 2b72d287 the program encoded the election state, here as JSON.

use quorate_raft::{
    CommittedData, Config, ElectionState, MemoryRaftStorage, RaftBatch, RaftStorage,
    RaftStorageError, Role, StorageIdentity, StoredRaft, Survivors, migrate_storage,
};
use quorate_types::{
    DirectoryId, Endpoint, Epoch, MonoTime, NodeId, Offset, ReplicaKey, Rng, Uuid, WallTime,
};
use serde_json::{Value, from_value};

const STATIC: &str = include_str!("../data/storage-49504d09-static.json");
const STATIC_COMPACTED: &str = include_str!("../data/storage-49504d09-static-compacted.json");
const OLDER: &str = include_str!("../data/storage-2b72d287-dynamic.json");
const OLDER_COMPACTED: &str = include_str!("../data/storage-2b72d287-dynamic-compacted.json");
const OLDER_STATIC: &str = include_str!("../data/storage-2b72d287-static.json");

type Node = StoredRaft<MemoryRaftStorage>;

fn parse(file: &str) -> Value {
    serde_json::from_str(file).unwrap()
}

fn load(mut file: Value) -> MemoryRaftStorage {
    let mut storage = MemoryRaftStorage::default();
    storage.save_election(&from_value::<Vec<u8>>(file["election"].take()).unwrap()).unwrap();
    if let Some(snapshot) = from_value::<Option<Vec<u8>>>(file["snapshot"].take()).unwrap() {
        storage.save_snapshot(&snapshot).unwrap();
    }
    let batches: Vec<RaftBatch<Vec<u8>>> = from_value(file["batches"].take()).unwrap();
    storage.append(&batches).unwrap();
    storage
}

fn identity(directory: u8) -> StorageIdentity {
    let directory_id = DirectoryId(Uuid::from_bytes([directory; 16]));
    StorageIdentity { cluster_id: "test".into(), node_id: NodeId(5), directory_id }
}

fn config() -> Config {
    let mut config = Config::new(ReplicaKey::new(NodeId(5), None));
    config.endpoints = vec![Endpoint { name: "RAFT".into(), host: "host".into(), port: 9093 }];
    config
}

fn open(storage: MemoryRaftStorage, cluster_id: &str) -> Result<Node, RaftStorageError> {
    StoredRaft::open(storage, cluster_id, config(), Rng::new(1), MonoTime::ZERO)
}

fn migrate(storage: &mut MemoryRaftStorage, directory: u8) -> Result<(), RaftStorageError> {
    migrate_storage(storage, &identity(directory), |bytes| serde_json::from_slice(bytes))
}

/// The state is the concatenation of all payloads. Returns the end of `data`.
fn apply(state: &mut Vec<u8>, data: CommittedData<'_, Vec<u8>>) -> Offset {
    let (end, bytes) = match &data {
        CommittedData::Snapshot { id, data } => (id.offset, *data),
        CommittedData::Batch(batch) => (batch.end, &batch.payload[..]),
    };
    state.extend_from_slice(bytes);
    end
}

/// Lets the node elect itself, and returns its committed state.
fn state_as_leader(mut node: Node) -> Vec<u8> {
    while node.poll(MonoTime::ZERO).unwrap().is_some() {}
    assert_eq!(node.raft().role(), Role::Leader);

    let (mut state, mut next) = (Vec::new(), Offset::ZERO);
    while let Some(data) = node.read_committed(next).unwrap() {
        next = apply(&mut state, data);
    }
    state
}

/// The way that the error for static voters names.
fn recover(source: MemoryRaftStorage) -> Node {
    let mut sources = [source];
    let mut survivors = Survivors::read(&mut sources, WallTime(1_800_000_000_000)).unwrap();
    let (mut state, mut next) = (Vec::new(), Offset::ZERO);
    while let Some(data) = survivors.read_newest(next).unwrap() {
        next = apply(&mut state, data);
    }

    let mut target = MemoryRaftStorage::default();
    let identity =
        StoredRaft::recover(&mut target, &config(), &survivors, &state, &mut Rng::new(2)).unwrap();
    open(target, &identity.cluster_id).unwrap()
}

#[test]
fn a_storage_of_static_voters_is_refused_and_a_recovery_keeps_its_records() {
    let mut older = load(parse(OLDER_STATIC));
    migrate(&mut older, 5).unwrap();

    for storage in [load(parse(STATIC)), load(parse(STATIC_COMPACTED)), older] {
        let error = open(storage.clone(), "test").unwrap_err();
        assert!(error.to_string().contains("StoredRaft::recover"), "{error}");
        assert_eq!(state_as_leader(recover(storage)), b"abc");
    }
}

#[test]
fn a_joining_node_and_an_observer_of_static_voters_open_without_voters() {
    let mut joining = MemoryRaftStorage::default();
    StoredRaft::join(&mut joining, "test", NodeId(5), &mut Rng::new(1)).unwrap();
    assert!(open(joining, "test").unwrap().raft().voters().is_empty());

    let mut config = config();
    config.is_controller = false;
    let observer = Node::open(load(parse(STATIC)), "test", config, Rng::new(1), MonoTime::ZERO);
    assert!(observer.unwrap().raft().voters().is_empty());
}

#[test]
fn a_storage_without_an_identity_names_the_migration_and_then_opens_with_its_records() {
    // A node that had joined had no snapshot at first.
    let mut joined = parse(OLDER);
    joined["snapshot"].take();

    for mut storage in [parse(OLDER), parse(OLDER_COMPACTED), joined].map(load) {
        let error = open(storage.clone(), "test").unwrap_err();
        assert!(error.to_string().contains("migrate_storage"), "{error}");

        migrate(&mut storage, 5).unwrap();
        let migrated = storage.clone();
        migrate(&mut storage, 5).unwrap();
        assert_eq!(storage, migrated);
        assert_eq!(state_as_leader(open(storage, "test").unwrap()), b"abc");
    }
}

#[test]
fn the_migration_keeps_the_vote() {
    let voted = Some(ReplicaKey::new(NodeId(6), None));
    let election = ElectionState { epoch: Epoch(9), leader: None, voted, incarnation: 3 };
    let mut storage = load(parse(OLDER));
    storage.save_election(&serde_json::to_vec(&election).unwrap()).unwrap();
    migrate(&mut storage, 5).unwrap();

    // The only voter campaigns at once, in the epoch after its vote.
    let reopened = open(storage, "test").unwrap().raft().election();
    assert_eq!((reopened.epoch, reopened.incarnation), (Epoch(10), 4));
}

#[test]
fn a_refused_migration_changes_nothing() {
    let mut damaged = load(parse(STATIC));
    let election = damaged.read_election().unwrap().unwrap();
    damaged.save_election(&election[..election.len() - 1]).unwrap();

    // The storages know node 5 by directory 5.
    for (mut storage, directory) in
        [(load(parse(OLDER)), 6), (load(parse(STATIC)), 6), (damaged, 5)]
    {
        let before = storage.clone();
        migrate(&mut storage, directory).unwrap_err();
        assert_eq!(storage, before);
    }
}
