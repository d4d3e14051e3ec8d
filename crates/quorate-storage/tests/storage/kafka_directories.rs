//! Log directories that Apache Kafka has written can be opened, and are changed only where
//! necessary.

use std::path::Path;
use std::sync::Arc;

use crate::common::*;
use quorate_protocol::batch::{BatchView, split_batches};
use quorate_protocol::records::VersionedRecord;
use quorate_protocol::snapshot::SnapshotEntry;
use quorate_storage::vfs::{MemVfs, Vfs};
use quorate_storage::{
    FormatSpec, LogConfig, MetaProperties, MetadataLog, QuorumState, RecoveredVote, RepairNote,
    format,
};
use quorate_types::{
    ControlRecord, Epoch, KRaftVersion, NodeId, Offset, OffsetAndEpoch, VoterSet, WallTime,
};

#[test]
fn all_batches_and_snapshots_can_be_read() {
    let ends = [
        (0, 1254, 264),
        (0, 1254, 264),
        (0, 1253, 263),
        (0, 452, 132),
        (255, 452, 68),
        (379, 452, 64),
        (379, 452, 64),
    ];
    for (name, (start, end, batches)) in FIXTURES.into_iter().zip(ends) {
        let (log, recovered) = open_log(&load_fixture(name)).unwrap();
        assert_eq!((recovered.log_start, recovered.end), (Offset(start), Offset(end)), "{name}");
        let read = read_all_batches(&log.reader());
        assert_eq!(read.len(), batches, "{name}");
        for batch in &read {
            if batch.is_control() {
                batch.control_records().unwrap();
            }
            for value in batch.record_values().filter(|_| !batch.is_control()) {
                VersionedRecord::decode_frame(&value.unwrap()).unwrap();
            }
        }
        for info in log.snapshots() {
            let entries = log.reader().open_snapshot(info.id).unwrap().entries();
            let entries: Vec<SnapshotEntry> = entries.map(Result::unwrap).collect();
            assert_eq!(entries.last(), Some(&SnapshotEntry::Footer), "{name} {}", info.id);
        }
    }
}

#[test]
fn epochs_snapshots_and_voters_are_recovered() {
    let (_, recovered) = open_log(&load_fixture("dynamic-quorum/node-1")).unwrap();
    assert_eq!(recovered.epochs, [(Epoch(1), Offset(0)), (Epoch(3), Offset(350))]);
    assert_eq!(recovered.earliest_snapshot(), Some(OffsetAndEpoch::default()));
    assert_eq!(recovered.latest_snapshot(), Some(OffsetAndEpoch::new(1253, 3)));
    let [(version_at, version), (voters_at, voters), ..] = &recovered.control[..] else {
        panic!("{:?}", recovered.control);
    };
    assert_eq!((*version_at, *voters_at), (Offset(1252), Offset(1252)));
    assert_eq!(*version, ControlRecord::KRaftVersion(KRaftVersion::DYNAMIC));
    let ControlRecord::Voters(voters) = voters else {
        panic!("{voters:?}");
    };
    assert_eq!(voters.ids().map(|id| id.0).collect::<Vec<_>>(), [1, 2, 3]);
    let RecoveredVote::Known(state) = &recovered.vote else {
        panic!("{:?}", recovered.vote);
    };
    assert_eq!((state.epoch, state.leader, state.voted), (Epoch(3), Some(NodeId(1)), None));

    let (_, recovered) = open_log(&load_fixture("static-quorum/node-1")).unwrap();
    let epochs = [(1, 0), (2, 414), (4, 450)];
    assert_eq!(recovered.epochs, epochs.map(|(epoch, start)| (Epoch(epoch), Offset(start))));
}

#[test]
fn the_upgrade_of_a_static_quorum_is_recovered() {
    let (_, recovered) = open_log(&load_fixture("static-quorum/node-7")).unwrap();
    assert!(recovered.control.iter().all(|(at, _)| *at >= Offset(379)));
    assert!(
        recovered
            .control
            .iter()
            .any(|(_, record)| *record == ControlRecord::KRaftVersion(KRaftVersion::DYNAMIC)),
        "{:?}",
        recovered.control
    );
}

#[test]
fn opening_removes_only_temporary_files() {
    for name in FIXTURES {
        let disk = load_fixture(name);
        let before = disk.files();
        let (log, recovered) = open_log(&disk).unwrap();
        let temporary_files =
            before.iter().filter(|(path, _)| path.to_string_lossy().ends_with(".deleted"));
        assert_eq!(recovered.notes.len(), temporary_files.count(), "{name}: {:?}", recovered.notes);
        assert!(
            recovered.notes.iter().all(|note| matches!(note, RepairNote::TemporaryFile { .. }))
        );
        drop(log);
        let after = disk.files();
        for (path, bytes) in before {
            let kept = after.iter().find(|(kept, _)| *kept == path);
            let deleted = path.to_string_lossy().ends_with(".deleted");
            assert_eq!(kept.map(|(_, bytes)| bytes), (!deleted).then_some(&bytes), "{path:?}");
        }
    }
}

#[test]
fn verification_changes_no_file() {
    for name in FIXTURES {
        let disk = load_fixture(name);
        let before = disk.files();
        let syncs = disk.sync_count();
        let verified = MetadataLog::verify(&disk, Path::new(LOG_DIR)).unwrap();
        assert_eq!((disk.files(), disk.sync_count()), (before, syncs), "{name}");
        let (_, recovered) = open_log(&disk).unwrap();
        assert_eq!(verified, recovered, "{name}");
    }
}

#[test]
fn indexes_have_kafkas_format() {
    for (name, base) in [("dynamic-quorum/node-1", 0), ("static-quorum/node-3", 387)] {
        let disk = load_fixture(name);
        let index = |kind: &str| read_file(&disk, &log_path(&format!("{base:020}.{kind}")));
        let offsets = index("index");
        let times = index("timeindex");
        let (log, _) = open_log(&disk).unwrap();
        log.close().unwrap();
        assert_eq!(index("index"), offsets, "{name}");
        assert_eq!(index("timeindex"), times, "{name}");
    }
}

#[test]
fn checkpoints_and_partition_metadata_have_kafkas_format() {
    let disk = load_fixture("dynamic-quorum/node-1");
    let names = ["leader-epoch-checkpoint", "00000000000000001254.snapshot"];
    let before = names.map(|name| read_file(&disk, &log_path(name)));
    for name in names {
        remove_file(&disk, &log_path(name));
    }
    open_log(&disk).unwrap().0.close().unwrap();
    assert_eq!(names.map(|name| read_file(&disk, &log_path(name))), before);

    let fresh = MemVfs::new();
    open_log(&fresh).unwrap();
    let metadata = log_path("partition.metadata");
    assert_eq!(read_file(&fresh, &metadata), read_file(&disk, &metadata));
}

#[test]
fn quorum_state_has_kafkas_format() {
    for name in FIXTURES {
        let disk = load_fixture(name);
        let before = read_file(&disk, &log_path("quorum-state"));
        let (mut log, recovered) = open_log(&disk).unwrap();
        let RecoveredVote::Known(state) = recovered.vote else {
            panic!("{name}: {:?}", recovered.vote);
        };
        log.save_election(&state, KRaftVersion::DYNAMIC).unwrap();
        assert_eq!(read_file(&disk, &log_path("quorum-state")), before, "{name}");
    }
}

#[test]
fn meta_properties_have_kafkas_format() {
    for name in FIXTURES.into_iter().chain(["dynamic-quorum/broker-4-dir-2"]) {
        let disk = load_fixture(name);
        let path = Path::new(LOG_DIR).join("meta.properties");
        let before = String::from_utf8(read_file(&disk, &path)).unwrap();
        let meta = MetaProperties::read(&disk, Path::new(LOG_DIR)).unwrap();
        let after = String::from_utf8(meta.encode(WallTime(1_796_067_863_000))).unwrap();
        let without_date = |text: &str| {
            let lines = text.split('\n').enumerate();
            let kept = lines.filter(|(line, _)| *line != 1).map(|(_, text)| text.to_owned());
            kept.collect::<Vec<_>>()
        };
        assert_eq!(without_date(&after), without_date(&before), "{name}");
    }
}

/// The bytes of a batch without timestamps and checksum.
fn without_timestamps(batch: &BatchView) -> Vec<u8> {
    let mut bytes = batch.bytes().to_vec();
    bytes[17..21].fill(0);
    bytes[27..43].fill(0);
    if batch.is_control() {
        // The timestamp is after the version in the value of the first control record.
        let records = batch.control_records().unwrap();
        if let Some(ControlRecord::SnapshotHeader { .. }) = records.first() {
            bytes[73..81].fill(0);
        }
    }
    bytes
}

#[test]
fn a_formatted_directory_has_kafkas_format() {
    let stock = load_fixture("dynamic-quorum/node-1");
    let bootstrap = Path::new(LOG_DIR).join("bootstrap.checkpoint");
    let initial = log_path("00000000000000000000-0000000000.checkpoint");
    let batches = |bytes: Vec<u8>| {
        let batches = split_batches(bytes.into()).map(Result::unwrap);
        batches.collect::<Vec<BatchView>>()
    };
    let mut spec = FormatSpec::new(
        "mTGiFOYvQA-l7MVmesF4UQ",
        NodeId(1),
        "MvDxzVmcRsaTz33bUuRU6A".parse::<quorate_types::Uuid>().unwrap().into(),
        WallTime(1_796_067_860_113),
    );
    spec.features = [
        ("transaction.version", 2),
        ("share.version", 1),
        ("streams.version", 1),
        ("group.version", 1),
        ("kraft.version", 1),
        ("eligible.leader.replicas.version", 1),
        ("metadata.version", 29),
        ("unused.version", 0),
    ]
    .map(|(name, level)| (name.to_owned(), level))
    .to_vec();
    spec.records = batches(read_file(&stock, &bootstrap))[1]
        .record_values()
        .skip(6)
        .map(|value| VersionedRecord::decode_frame(&value.unwrap()).unwrap())
        .collect();
    spec.initial_voters = Some(voters_of(&batches(read_file(&stock, &initial))[0]));
    let ours = MemVfs::new();
    format(&ours, Path::new(LOG_DIR), &spec).unwrap();
    for path in [bootstrap, initial] {
        let batches_of = |disk| {
            batches(read_file(disk, &path)).iter().map(without_timestamps).collect::<Vec<_>>()
        };
        assert_eq!(batches_of(&ours), batches_of(&stock), "{path:?}");
    }
    let names = |disk: &MemVfs| disk.list(Path::new(LOG_DIR)).unwrap();
    assert_eq!(names(&ours), names(&stock));
    let meta = |disk: &MemVfs| MetaProperties::read(disk, Path::new(LOG_DIR)).unwrap();
    assert_eq!(meta(&ours), meta(&stock));
}

fn voters_of(header: &BatchView) -> VoterSet {
    let records = header.control_records().unwrap();
    let voters = records.into_iter().find_map(|record| match record {
        ControlRecord::Voters(voters) => Some(voters),
        _ => None,
    });
    voters.unwrap()
}

#[test]
fn a_formatted_directory_is_not_formatted_again() {
    let disk = load_fixture("dynamic-quorum/broker-4-dir-2");
    let spec = FormatSpec::new("x", NodeId(1), Default::default(), WallTime(0));
    let before = disk.files();
    let error = format(&disk, Path::new(LOG_DIR), &spec).unwrap_err().to_string();
    assert_eq!(error, "/data/meta.properties exists: the directory is already formatted");
    assert_eq!(disk.files(), before);
}

#[test]
fn a_log_of_kafka_can_be_appended_to() {
    for name in FIXTURES {
        let disk = load_fixture(name);
        let (mut log, recovered) = open_log(&disk).unwrap();
        let end = recovered.end.0;
        let epoch = recovered.last_epoch().0 + 1;
        let state = QuorumState { epoch: Epoch(epoch), ..QuorumState::default() };
        log.save_election(&state, KRaftVersion::DYNAMIC).unwrap();
        log.append(&[leader_change_batch(end, epoch), batch(end + 1, epoch, 3)]).unwrap();
        log.close().unwrap();
        let (_, recovered) = open_log(&disk).unwrap();
        assert_eq!(recovered.end, Offset(end + 4), "{name}");
        assert_eq!(recovered.epochs.last(), Some(&(Epoch(epoch), Offset(end))), "{name}");
        assert_eq!(recovered.vote, RecoveredVote::Known(state), "{name}");
    }
}

#[test]
fn a_directory_without_a_log_has_never_voted() {
    let disk = load_fixture("dynamic-quorum/broker-4-dir-2");
    let vfs: Arc<dyn Vfs> = Arc::new(disk);
    let (_, recovered) = MetadataLog::open(vfs, Path::new(LOG_DIR), LogConfig::default()).unwrap();
    assert_eq!(recovered.vote, RecoveredVote::NeverVoted);
    assert_eq!((recovered.end, recovered.notes.len()), (Offset(0), 0));
}
