//! `StoredRaft` opens only a complete storage that was formatted for its node.

use quorate_raft::{
    CommittedData, Config, MemoryRaftStorage, RaftStorage, RaftStorageError, Role, StorageIdentity,
    StoredRaft, Survivors,
};
use quorate_types::{MonoTime, NodeId, Offset, OffsetAndEpoch, ReplicaKey, Rng, WallTime};

use crate::stored_raft::{
    CLUSTER_ID, Disk, ELECTION, LOG, SNAPSHOT, config, identity, single_voter,
};

fn open_as(
    disk: &Disk,
    cluster_id: &str,
    local: ReplicaKey,
) -> Result<StoredRaft<Disk>, RaftStorageError> {
    let mut config = config(0);
    config.local = local;
    StoredRaft::open(disk.clone(), cluster_id, config, Rng::new(1), MonoTime(0))
}

/// Starts the node of a new storage, and lets it do all that it can do alone.
fn run_alone(disk: &Disk, identity: &StorageIdentity) -> StoredRaft<Disk> {
    let local = ReplicaKey::new(identity.node_id, None);
    let mut node = open_as(disk, &identity.cluster_id, local).unwrap();
    while node.poll(MonoTime::ZERO).unwrap().is_some() {}
    node
}

/// Opens the disk as node 0, whose configuration has no directory id.
fn open(disk: &Disk) -> Result<StoredRaft<Disk>, RaftStorageError> {
    open_as(disk, CLUSTER_ID, ReplicaKey::new(NodeId(0), None))
}

/// The disk of node 0, with a vote, a snapshot and later records.
fn used_disk() -> Disk {
    let disk = Disk::formatted(0, 1);
    single_voter(&disk).save_snapshot(OffsetAndEpoch::new(3, 1), b"state").unwrap();
    disk
}

fn content(disk: &Disk) -> [MemoryRaftStorage; 3] {
    disk.0.borrow().written.clone()
}

#[track_caller]
fn assert_explains_replacement(error: &RaftStorageError) {
    let text = error.to_string();
    assert!(text.contains("let an empty one join the cluster"), "{text}");
}

/// The same content as a later version of the crate would store it, with a valid FNV-1a checksum.
pub fn with_next_format_version(bytes: &[u8]) -> Vec<u8> {
    let content = [&2i64.to_be_bytes(), &bytes[8..bytes.len() - 8]].concat();
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let checksum = content.iter().fold(0xcbf2_9ce4_8422_2325, add);
    [&content[..], &checksum.to_be_bytes()].concat()
}

#[test]
fn a_voter_does_not_start_on_an_empty_storage_with_its_old_configuration() {
    let disk = Disk::default();
    let error = open_as(&disk, CLUSTER_ID, identity(0).replica_key()).unwrap_err();

    assert!(matches!(error, RaftStorageError::NotFormatted));
    assert_explains_replacement(&error);
    assert_eq!(content(&disk), content(&Disk::default()));
}

#[test]
fn the_node_that_creates_a_cluster_is_its_only_voter() {
    let mut disk = Disk::default();
    let identity = StoredRaft::create(&mut disk, &config(0), &mut Rng::new(1)).unwrap();

    for _ in 0..2 {
        let node = run_alone(&disk, &identity);
        assert_eq!(*node.identity(), identity);
        assert_eq!(node.raft().role(), Role::Leader);
        assert!(node.raft().voters().replica_keys().eq([identity.replica_key()]));
        assert_eq!(node.raft().leader_endpoints(), config(0).endpoints);
    }
    open_as(&disk, &identity.cluster_id, identity.replica_key()).unwrap();
}

#[test]
fn a_lost_disk_that_is_formatted_as_before_cannot_act_as_the_old_voter() {
    let rng = &mut Rng::new(1);
    let old = StoredRaft::create(&mut Disk::default(), &config(0), rng).unwrap();

    // A script that creates the cluster again makes another cluster.
    let mut disk = Disk::default();
    StoredRaft::create(&mut disk, &config(0), rng).unwrap();
    let result = open_as(&disk, &old.cluster_id, ReplicaKey::new(NodeId(0), None));
    assert!(matches!(result, Err(RaftStorageError::ForeignStorage { .. })), "{result:?}");

    // A node that joins is another replica, and waits for the voters.
    let mut disk = Disk::default();
    let joined = StoredRaft::join(&mut disk, &old.cluster_id, NodeId(0), rng).unwrap();
    assert_eq!(joined.cluster_id, old.cluster_id);
    assert_ne!(joined.directory_id, old.directory_id);
    assert!(run_alone(&disk, &joined).raft().voters().is_empty());
}

#[test]
fn the_storage_of_another_cluster_node_or_directory_is_refused_unchanged() {
    let disk = used_disk();
    let before = content(&disk);

    for (cluster_id, local) in [
        ("other", identity(0).replica_key()),
        (CLUSTER_ID, ReplicaKey::new(NodeId(1), None)),
        (CLUSTER_ID, ReplicaKey::new(NodeId(0), Some(identity(1).directory_id))),
    ] {
        let error = open_as(&disk, cluster_id, local).unwrap_err().to_string();
        let expected = format!(
            "belongs to node 0/{} of the cluster test, but this is node {local} of the cluster \
             {cluster_id};",
            identity(0).directory_id
        );
        assert!(error.contains(&expected), "{error}");
    }
    assert_eq!(content(&disk), before);
}

#[test]
fn a_storage_that_has_lost_a_value_or_has_an_old_vote_does_not_start() {
    let empty = content(&Disk::default());
    let formatted = content(&Disk::formatted(0, 1));

    for (part, source, reason) in [
        (ELECTION, &empty, "election state is damaged, outdated or missing"),
        (SNAPSHOT, &empty, "snapshot is damaged, outdated or missing"),
        (ELECTION, &formatted, "election state is damaged, outdated or missing"),
    ] {
        let disk = used_disk();
        disk.0.borrow_mut().written[part] = source[part].clone();

        let error = open(&disk).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert_explains_replacement(&error);
    }
}

#[test]
fn the_error_for_a_newer_format_advises_to_keep_the_storage() {
    for part in [ELECTION, SNAPSHOT] {
        let mut disk = used_disk();
        if part == ELECTION {
            let bytes = disk.read_election().unwrap().unwrap();
            disk.save_election(&with_next_format_version(&bytes)).unwrap();
        } else {
            let bytes = disk.read_snapshot().unwrap().unwrap();
            disk.save_snapshot(&with_next_format_version(&bytes)).unwrap();
        }
        let before = content(&disk);

        let error = open(&disk).unwrap_err().to_string();
        assert!(error.contains("in format 2; keep the storage as it is"), "{error}");
        assert!(!error.contains("replace") && !error.contains("empty"), "{error}");
        assert_eq!(content(&disk), before);
    }
}

#[test]
fn a_storage_with_an_identity_a_snapshot_or_records_is_not_formatted_again() {
    for part in [ELECTION, SNAPSHOT, LOG] {
        let mut disk = Disk::default();
        disk.0.borrow_mut().written[part] = content(&used_disk())[part].clone();
        let before = content(&disk);

        let error = StoredRaft::join(&mut disk, CLUSTER_ID, NodeId(1), &mut Rng::new(1));
        let error = error.unwrap_err().to_string();
        let expected = if part == ELECTION { &identity(0).to_string() } else { "or missing" };
        assert!(error.contains(expected), "{error}");
        assert_eq!(content(&disk), before);
    }
}

#[test]
fn a_voter_needs_an_endpoint_and_must_be_a_controller() {
    let defects: [fn(&mut Config); 2] =
        [|config| config.endpoints.clear(), |config| config.is_controller = false];
    for defect in defects {
        let mut config = config(0);
        defect(&mut config);

        let mut disk = Disk::default();
        let result = StoredRaft::create(&mut disk, &config, &mut Rng::new(1));
        assert!(matches!(result, Err(RaftStorageError::CannotVote(NodeId(0)))), "{result:?}");
        assert_eq!(content(&disk), content(&Disk::default()));
    }
}

#[test]
fn only_an_observer_starts_without_an_endpoint() {
    let mut joined = Disk::default();
    StoredRaft::join(&mut joined, CLUSTER_ID, NodeId(0), &mut Rng::new(1)).unwrap();

    for (disk, auto_join, starts) in
        [(&used_disk(), false, false), (&joined, true, false), (&joined, false, true)]
    {
        let mut config = Config::new(ReplicaKey::new(NodeId(0), None));
        config.auto_join = auto_join;
        let result = StoredRaft::open(disk.clone(), CLUSTER_ID, config, Rng::new(1), MonoTime(0));
        let is_refused = matches!(result, Err(RaftStorageError::CannotVote(_)));
        assert_eq!((result.is_ok(), is_refused), (starts, !starts), "{result:?}");
    }
}

#[test]
fn an_interrupted_formatting_is_complete_or_can_be_repeated_without_a_trace() {
    for lost in [ELECTION, SNAPSHOT] {
        for writes in 0..=4 {
            let mut disk = Disk::default();
            disk.0.borrow_mut().writes_until_failure = Some(writes);
            let result = StoredRaft::create(&mut disk, &config(0), &mut Rng::new(1));
            assert_eq!(result.is_ok(), writes == 4);

            let mut state = disk.0.take();
            state.written[lost] = state.durable[lost].clone();
            disk.0.borrow_mut().written = state.written;

            match StoredRaft::join(&mut disk, CLUSTER_ID, NodeId(0), &mut Rng::new(2)) {
                Err(RaftStorageError::AlreadyFormatted(identity)) => {
                    assert_eq!(run_alone(&disk, &identity).raft().role(), Role::Leader)
                }
                Ok(_) => {
                    assert!(result.is_err());
                    assert!(open(&disk).unwrap().raft().voters().is_empty());
                }
                Err(error) => panic!("after {writes} writes: {error}"),
            }
        }
    }
}

#[test]
fn a_recovery_draws_a_new_cluster_id_even_with_the_old_seed() {
    let mut sources = [Disk::default()];
    let old = StoredRaft::create(&mut sources[0], &config(0), &mut Rng::new(1)).unwrap();
    run_alone(&sources[0], &old);

    let survivors = Survivors::read(&mut sources, WallTime(0)).unwrap();
    let mut disk = Disk::default();
    let new = StoredRaft::recover(&mut disk, &config(0), &survivors, b"state", &mut Rng::new(1));
    let new = new.unwrap();
    assert_ne!(new.cluster_id, old.cluster_id);

    let state = CommittedData::Snapshot { id: survivors.start(), data: b"state" };
    assert_eq!(run_alone(&disk, &new).read_committed(Offset::ZERO).unwrap(), Some(state));
}
