//! `StoredRaft` opens only a complete storage that was formatted for its node.

use quorate_raft::{
    Config, MemoryRaftStorage, RaftStorage, RaftStorageError, StorageIdentity, StoredRaft,
};
use quorate_types::{MonoTime, NodeId, OffsetAndEpoch, ReplicaKey, Rng, Voter, VoterSet};

use crate::stored_raft::{CLUSTER_ID, Disk, ELECTION, LOG, SNAPSHOT, identity, single_voter};

fn initial_voters() -> VoterSet {
    let voter = |identity: StorageIdentity| {
        let Config { local, endpoints, kraft_versions, .. } = Config::new(identity.replica_key());
        (local.id, Voter { directory: local.directory, endpoints, kraft_versions })
    };
    (0..3).map(identity).map(voter).collect()
}

fn open_as(
    disk: &Disk,
    cluster_id: &str,
    local: ReplicaKey,
) -> Result<StoredRaft<Disk>, RaftStorageError> {
    StoredRaft::open(disk.clone(), cluster_id, Config::new(local), None, Rng::new(1), MonoTime(0))
}

/// Opens the disk as node 0, whose configuration has no directory id.
fn open(disk: &Disk) -> Result<StoredRaft<Disk>, RaftStorageError> {
    open_as(disk, CLUSTER_ID, ReplicaKey::new(NodeId(0), None))
}

/// The disk of node 0, with a vote, a snapshot and later records.
fn used_disk() -> Disk {
    let disk = Disk::formatted(0);
    single_voter(&disk).save_snapshot(OffsetAndEpoch::new(3, 1), b"state").unwrap();
    disk
}

fn content(disk: &Disk) -> [MemoryRaftStorage; 3] {
    disk.0.borrow().written.clone()
}

#[track_caller]
fn assert_explains_replacement(error: &RaftStorageError) {
    let text = error.to_string();
    assert!(text.contains("a new random directory id and no initial voters"), "{text}");
    assert!(text.contains("static, a voter's storage cannot be replaced safely"), "{text}");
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
fn the_storage_supplies_the_directory_id() {
    let mut disk = Disk::default();
    StoredRaft::format(&mut disk, &identity(0), Some(&initial_voters())).unwrap();

    for _ in 0..2 {
        let mut node = open(&disk).unwrap();
        while node.poll(MonoTime::ZERO).unwrap().is_some() {}
        assert_eq!(*node.identity(), identity(0));
        assert!(node.raft().is_voter());
    }
    open_as(&disk, CLUSTER_ID, identity(0).replica_key()).unwrap();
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
    let formatted = content(&Disk::formatted(0));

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

        let error = StoredRaft::format(&mut disk, &identity(1), None).unwrap_err().to_string();
        let expected = if part == ELECTION { &identity(0).to_string() } else { "or missing" };
        assert!(error.contains(expected), "{error}");
        assert_eq!(content(&disk), before);
    }
}

#[test]
fn initial_voters_must_have_directory_ids_and_include_this_storage() {
    let mut disk = Disk::default();
    let result = StoredRaft::format(&mut disk, &identity(0), Some(&VoterSet::of_ids([0])));
    assert!(matches!(result, Err(RaftStorageError::VoterWithoutDirectory(NodeId(0)))));

    let replaced = StorageIdentity { directory_id: identity(9).directory_id, ..identity(0) };
    for (identity, voters) in [
        (replaced, initial_voters()),
        (identity(3), initial_voters()),
        (identity(0), VoterSet::default()),
    ] {
        let result = StoredRaft::format(&mut disk, &identity, Some(&voters));
        assert!(matches!(result, Err(RaftStorageError::NotAnInitialVoter(_))));
    }
    assert_eq!(content(&disk), content(&Disk::default()));
}

#[test]
fn static_voters_are_refused_beside_initial_voters() {
    let mut disk = Disk::default();
    StoredRaft::format(&mut disk, &identity(0), Some(&initial_voters())).unwrap();

    let result = crate::stored_raft::open(0, 3, &disk, MonoTime::ZERO);
    assert!(matches!(result, Err(RaftStorageError::UnexpectedStaticVoters)));
}

#[test]
fn an_interrupted_formatting_is_complete_or_can_be_repeated_without_a_trace() {
    for lost in [ELECTION, SNAPSHOT] {
        for writes in 0..=4 {
            let mut disk = Disk::default();
            disk.0.borrow_mut().writes_until_failure = Some(writes);
            let result = StoredRaft::format(&mut disk, &identity(0), Some(&initial_voters()));
            assert_eq!(result.is_ok(), writes == 4);

            let mut state = disk.0.take();
            state.written[lost] = state.durable[lost].clone();
            disk.0.borrow_mut().written = state.written;

            match open(&disk) {
                Ok(node) => assert_eq!(*node.raft().voters(), initial_voters()),
                Err(RaftStorageError::NotFormatted) if result.is_err() => {
                    StoredRaft::format(&mut disk, &identity(0), None).unwrap();
                    assert!(open(&disk).unwrap().raft().voters().is_empty());
                }
                Err(error) => panic!("after {writes} writes: {error}"),
            }
        }
    }
}
