//! Damaged log directories. Damage that a crash can cause is repaired and reported. Other damage is
//! an error that names the file, the position and what to do.

use std::path::Path;

use crate::common::*;
use quorate_storage::vfs::{Crash, MemVfs, OpenMode, Vfs};
use quorate_storage::{
    FormatSpec, LogConfig, MetaProperties, MetadataLog, ParseError, QuorumState, RecoveredVote,
    RepairNote, StorageError, VoteLoss, format,
};
use quorate_types::{
    DirectoryId, Epoch, KRaftVersion, NodeId, Offset, OffsetAndEpoch, Rng, Uuid, VoterSet, WallTime,
};

/// A disk with a closed log and a vote.
fn disk_with_log(batches: i64, segment_bytes: u64) -> MemVfs {
    let disk = MemVfs::new();
    let mut config = LogConfig::default();
    config.segment_bytes = segment_bytes;
    let (mut log, _) = open_log_with(&disk, config).unwrap();
    let vote = QuorumState { epoch: Epoch(3), leader: Some(NodeId(1)), ..QuorumState::default() };
    log.save_election(&vote, KRaftVersion::DYNAMIC).unwrap();
    for base in 0..batches {
        log.append(&[batch(base, 3, 1)]).unwrap();
    }
    log.close().unwrap();
    disk
}

/// Opens a log twice, and checks that the second time there is nothing to repair.
fn recover(disk: &MemVfs) -> quorate_storage::RecoveredState {
    let (log, recovered) = open_log(disk).unwrap();
    let read = read_all_batches(&log.reader());
    let end = read.last().map_or(recovered.log_start, |last| last.end_offset());
    assert_eq!(end, recovered.end);
    drop(log);
    let (_, again) = open_log(disk).unwrap();
    assert_eq!((again.log_start, again.end), (recovered.log_start, recovered.end));
    let is_permanent = |note: &&RepairNote| matches!(note, RepairNote::InvalidSnapshot { .. });
    assert_eq!(again.notes.iter().filter(is_permanent).count(), again.notes.len());
    recovered
}

/// The error when opening a log, which must not change the directory.
fn open_error(disk: &MemVfs) -> String {
    let before = disk.files();
    let error = open_log(disk).unwrap_err();
    let without_lock = |files: Vec<_>| {
        let is_other = |(path, _): &(std::path::PathBuf, Vec<u8>)| !path.ends_with(".lock");
        files.into_iter().filter(is_other).collect::<Vec<_>>()
    };
    assert_eq!(without_lock(disk.files()), without_lock(before), "no file is changed");
    assert!(MetadataLog::verify(disk, Path::new(LOG_DIR)).is_err());
    error.to_string()
}

fn append_bytes(disk: &MemVfs, path: &Path, bytes: &[u8]) {
    let mut all = read_file(disk, path);
    all.extend_from_slice(bytes);
    write_file(disk, path, &all);
}

fn flip_bit(disk: &MemVfs, path: &Path, at: usize) {
    let mut bytes = read_file(disk, path);
    bytes[at] ^= 1;
    write_file(disk, path, &bytes);
}

#[test]
fn a_torn_write_of_any_length_is_removed() {
    let torn = batch(5, 3, 2);
    for length in 1..torn.len() {
        let disk = disk_with_log(5, u64::MAX);
        let before = read_file(&disk, &segment_path(0));
        append_bytes(&disk, &segment_path(0), &torn[..length]);
        let recovered = recover(&disk);
        assert_eq!(recovered.end, Offset(5));
        let [note @ RepairNote::TornTail { position, bytes, .. }] = &recovered.notes[..] else {
            panic!("{:?}", recovered.notes);
        };
        assert_eq!((*position, *bytes), (before.len() as u64, length as u64));
        assert!(note.to_string().contains(".log: the last "), "{note}");
        assert_eq!(read_file(&disk, &segment_path(0)), before);
    }
}

#[test]
fn a_tail_of_zeros_or_garbage_is_removed() {
    for tail in [vec![0; 5000], vec![2; 5000], vec![0xff; 70]] {
        let disk = disk_with_log(5, u64::MAX);
        append_bytes(&disk, &segment_path(0), &tail);
        assert_eq!(recover(&disk).end, Offset(5));
    }
}

#[test]
fn a_corrupt_last_batch_is_removed_as_a_torn_write() {
    let disk = disk_with_log(5, u64::MAX);
    let last = read_file(&disk, &segment_path(0)).len() - 2;
    flip_bit(&disk, &segment_path(0), last);
    assert_eq!(recover(&disk).end, Offset(4));
}

#[test]
fn a_corrupt_batch_before_valid_ones_is_an_error() {
    let size = batch(0, 3, 1).len();
    // Each byte of the second of five batches: length, checksum, epoch, values.
    for at in size..2 * size {
        let disk = disk_with_log(5, u64::MAX);
        flip_bit(&disk, &segment_path(0), at);
        let message = open_error(&disk);
        // The checksum does not cover the epoch, so a higher one is only detected at the next
        // batch.
        let is_epoch = (size + 12..size + 16).contains(&at);
        let positions = if is_epoch { size..=2 * size } else { size..=size };
        let is_reported = |position: usize| {
            message
                .contains(&format!("00000000000000000000.log is corrupt at position {position} ("))
        };
        assert!(positions.step_by(size).any(is_reported), "byte {at}: {message}");
        assert!(message.contains("if a majority of the voters is intact"), "{message}");
    }
}

#[test]
fn a_corrupt_segment_before_others_is_an_error() {
    let disk = disk_with_log(3, 1);
    let bytes = read_file(&disk, &segment_path(1));
    write_file(&disk, &segment_path(1), &bytes[..20]);
    let message = open_error(&disk);
    assert!(message.contains("00000000000000000001.log is corrupt at position 0"), "{message}");
}

#[test]
fn a_missing_segment_is_an_error() {
    let disk = disk_with_log(4, 1);
    remove_file(&disk, &segment_path(1));
    let message = open_error(&disk);
    assert!(
        message
            .contains("00000000000000000002.log starts at 2, but the segment before it ends at 1"),
        "{message}"
    );
}

#[test]
fn a_missing_first_segment_without_a_snapshot_is_an_error() {
    let disk = disk_with_log(4, 1);
    remove_file(&disk, &segment_path(0));
    let message = open_error(&disk);
    assert!(message.contains("the log in /data/__cluster_metadata-0 starts at 1"), "{message}");
    assert!(message.contains("there is no valid snapshot"), "{message}");
    let early = log_path("00000000000000000000-0000000000.checkpoint");
    write_file(&disk, &early, &snapshot_content(0, None));
    assert!(open_error(&disk).contains("its latest valid snapshot ends at 0@0"));
}

#[test]
fn a_missing_log_is_an_error() {
    let disk = disk_with_log(1, 1);
    remove_file(&disk, &segment_path(0));
    assert!(open_error(&disk).contains("neither a log nor a snapshot"));
}

#[test]
fn an_interrupted_truncation_of_kafka_is_completed() {
    let disk = disk_with_log(4, 1);
    let bytes = read_file(&disk, &segment_path(2));
    write_file(&disk, &log_path("00000000000000000002.log.deleted"), &bytes);
    remove_file(&disk, &segment_path(2));
    let recovered = recover(&disk);
    assert_eq!(recovered.end, Offset(2));
    assert!(recovered.notes.contains(&RepairNote::TruncatedSegment { path: segment_path(3) }));
    assert!(!file_names(&disk).iter().any(|name| name.ends_with(".deleted")));
}

#[test]
fn an_interrupted_deletion_before_a_snapshot_is_completed() {
    let disk = disk_with_log(5, 1);
    write_file(
        &disk,
        &log_path("00000000000000000003-0000000003.checkpoint"),
        &snapshot_content(3, None),
    );
    remove_file(&disk, &segment_path(1));
    let recovered = recover(&disk);
    assert_eq!((recovered.log_start, recovered.end), (Offset(2), Offset(5)));
    let snapshot = OffsetAndEpoch::new(3, 3);
    let path = segment_path(0);
    let [damage, removed] = &recovered.notes[..] else {
        panic!("{:?}", recovered.notes);
    };
    assert_eq!(*removed, RepairNote::CoveredSegment { path, snapshot });
    let text = damage.to_string();
    for part in ["00000000000000000002.log: the log is damaged (", "snapshot 3@3 covers the damage"]
    {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn damage_before_a_snapshot_is_repaired() {
    let disk = disk_with_log(5, 1);
    write_file(
        &disk,
        &log_path("00000000000000000003-0000000003.checkpoint"),
        &snapshot_content(3, None),
    );
    flip_bit(&disk, &segment_path(1), 70);
    let recovered = recover(&disk);
    assert_eq!(recovered.log_start, Offset(2));
    let text = recovered.notes[0].to_string();
    assert!(text.contains("00000000000000000001.log: the log is damaged (the checksum"), "{text}");
}

/// One segment with ten batches, and a snapshot that ends at this offset.
fn disk_with_snapshot_at(end: i64) -> MemVfs {
    let disk = disk_with_log(10, u64::MAX);
    let name = format!("{end:020}-0000000003.checkpoint");
    write_file(&disk, &log_path(&name), &snapshot_content(3, None));
    disk
}

/// Checks that the log has exactly the original batches from the snapshot at `snapshot` to `end`.
#[track_caller]
fn assert_has_tail(disk: &MemVfs, snapshot: i64, end: i64) {
    let recovered = recover(disk);
    assert!(recovered.log_start <= Offset(snapshot), "{recovered:?}");
    assert_eq!(recovered.end, Offset(end), "{recovered:?}");

    let (log, _) = open_log(disk).unwrap();
    let expected: Vec<_> = (recovered.log_start.0..end).map(|base| batch(base, 3, 1)).collect();
    assert_eq!(concat_batches(&read_all_batches(&log.reader())), expected.concat());
}

#[test]
fn any_flipped_bit_before_the_snapshot_costs_no_record_after_it() {
    let size = batch(0, 3, 1).len();
    for (damaged, snapshot) in [(0, 6), (2, 6), (5, 6), (2, 10), (9, 10)] {
        for bit in 0..8 * size {
            let disk = disk_with_snapshot_at(snapshot);
            let mut bytes = read_file(&disk, &segment_path(0));
            bytes[damaged * size + bit / 8] ^= 1 << (bit % 8);
            write_file(&disk, &segment_path(0), &bytes);

            // Nothing reveals a lower epoch in the log's first batch.
            if damaged == 0 && bit / 8 == 15 && bit % 8 < 2 {
                continue;
            }
            assert_has_tail(&disk, snapshot, 10);
        }
    }
}

#[test]
fn covered_damage_is_repaired_together_with_more_of_it_and_with_a_torn_write() {
    let size = batch(0, 3, 1).len();
    let disk = disk_with_snapshot_at(6);
    flip_bit(&disk, &segment_path(0), size + 70);
    flip_bit(&disk, &segment_path(0), 4 * size + 70);
    append_bytes(&disk, &segment_path(0), &batch(10, 3, 1)[..30]);
    assert_has_tail(&disk, 6, 10);
}

#[test]
fn damage_after_the_snapshot_is_an_error_also_behind_covered_damage() {
    let size = batch(0, 3, 1).len();
    for damaged in [&[6][..], &[8], &[5, 6], &[1, 7]] {
        let disk = disk_with_snapshot_at(6);
        damaged.iter().for_each(|index| flip_bit(&disk, &segment_path(0), index * size + 70));

        let error = open_error(&disk);
        for part in ["if a majority of the voters is intact", "truncate -s", "no controller may"] {
            assert!(error.contains(part), "{error}");
        }
    }
}

#[test]
fn an_interrupted_repair_of_covered_damage_loses_nothing() {
    for successful in 0..8 {
        for seed in 0..16 {
            let disk = disk_with_snapshot_at(6);
            flip_bit(&disk, &segment_path(0), 70);
            disk.fail_syncs(successful, u64::MAX);
            drop(open_log(&disk));
            disk.crash(Crash::Torn(&mut Rng::new(seed)));
            assert_has_tail(&disk, 6, 10);
        }
    }
}

#[test]
fn a_snapshot_ahead_of_the_log_clears_it() {
    for (end, epoch) in [(9, 3), (3, 4), (9, 9), (9, 2), (5, 2)] {
        let disk = disk_with_log(5, 1);
        let voters = VoterSet::of_ids([1]);
        let id = OffsetAndEpoch::new(end, epoch);
        let name = format!("{end:020}-{epoch:010}.checkpoint");
        write_file(&disk, &log_path(&name), &snapshot_content(epoch, Some(voters)));
        let recovered = recover(&disk);
        assert_eq!((recovered.log_start, recovered.end), (Offset(end), Offset(end)), "{id}");
        assert_eq!((recovered.latest_snapshot(), recovered.last_epoch()), (Some(id), Epoch(epoch)));
        assert_eq!(recovered.control[0].0, Offset(end - 1));
        assert!(recovered.notes.contains(&RepairNote::ClearedLog { snapshot: id, end: Offset(5) }));
    }
}

#[test]
fn an_interrupted_installation_is_completed() {
    // This crate removes the last segments first, Kafka the first ones.
    let left = (0..=5).map(|end| 0..end).chain((0..5).map(|start| start..5));
    for left in left {
        let disk = disk_with_log(5, 1);
        write_file(
            &disk,
            &log_path("00000000000000000003-0000000004.checkpoint"),
            &snapshot_content(4, None),
        );
        for base in (0..5).filter(|base| !left.contains(base)) {
            remove_file(&disk, &segment_path(base));
        }
        let recovered = recover(&disk);
        assert_eq!((recovered.log_start, recovered.end), (Offset(3), Offset(3)), "{left:?}");
    }
}

#[test]
fn incomplete_snapshots_are_ignored() {
    let complete = snapshot_content(3, None);
    for bytes in [&complete[..0], &complete[..complete.len() - 1], &complete[..100]] {
        let disk = disk_with_log(5, 1);
        let path = log_path("00000000000000000004-0000000003.checkpoint");
        write_file(&disk, &path, bytes);
        write_file(&disk, &log_path("00000000000000000002-0000000003.checkpoint"), &complete);
        let recovered = recover(&disk);
        assert_eq!(recovered.latest_snapshot(), Some(OffsetAndEpoch::new(2, 3)));
        assert!(
            matches!(&recovered.notes[..], [RepairNote::InvalidSnapshot { path: bad, .. }] if *bad == path)
        );
        assert_eq!(read_file(&disk, &path), bytes, "the file stays");
    }
}

#[test]
fn an_earlier_snapshot_is_used_if_it_reaches_the_logs_start() {
    let disk = disk_with_log(5, 1);
    let complete = snapshot_content(3, None);
    let bad = log_path("00000000000000000004-0000000003.checkpoint");
    write_file(&disk, &bad, &complete[..50]);
    write_file(&disk, &log_path("00000000000000000002-0000000003.checkpoint"), &complete);
    remove_file(&disk, &segment_path(0));
    assert_eq!(recover(&disk).latest_snapshot(), Some(OffsetAndEpoch::new(2, 3)));
    remove_file(&disk, &segment_path(1));
    remove_file(&disk, &segment_path(2));
    assert!(open_error(&disk).contains("its latest valid snapshot ends at 2@3"));
}

#[test]
fn temporary_files_and_old_snapshots_are_removed() {
    let disk = disk_with_log(5, 1);
    let complete = snapshot_content(3, None);
    let names = [
        "00000000000000000001-0000000003.checkpoint",
        "00000000000000000003-0000000003-17.checkpoint.part",
        "00000000000000000001-0000000003.checkpoint.deleted",
        "00000000000000000000.log.deleted",
        "quorum-state.tmp",
    ];
    for name in names {
        write_file(&disk, &log_path(name), &complete);
    }
    write_file(&disk, &log_path("00000000000000000004-0000000003.checkpoint"), &complete);
    write_file(&disk, &log_path("other.txt"), b"stays");
    for base in 0..2 {
        remove_file(&disk, &segment_path(base));
    }
    let recovered = recover(&disk);
    assert_eq!(recovered.notes.len(), names.len(), "{:?}", recovered.notes);
    let left = file_names(&disk);
    assert!(names.iter().all(|name| !left.contains(&(*name).to_owned())), "{left:?}");
    assert!(left.contains(&"other.txt".to_owned()));
}

#[test]
fn an_incomplete_vote_is_lost() {
    let path = log_path("quorum-state");
    let complete = read_file(&disk_with_log(0, 1), &path);
    for length in 0..complete.len() {
        let disk = disk_with_log(5, 1);
        write_file(&disk, &path, &complete[..length]);
        let RecoveredVote::Lost { problem: VoteLoss::Invalid(problem), min_epoch, path: named } =
            recover(&disk).vote
        else {
            panic!("{length} bytes are not a vote");
        };
        assert_eq!((min_epoch, named), (Epoch(3), path.clone()));
        assert_eq!(problem == ParseError::Empty, length == 0);
    }
    // This also holds for an empty log.
    let disk = disk_with_log(0, 1);
    write_file(&disk, &path, b"");
    assert!(matches!(recover(&disk).vote, RecoveredVote::Lost { min_epoch: Epoch(0), .. }));
}

#[test]
fn a_vote_is_lost_if_there_is_a_log_or_a_snapshot_but_no_vote() {
    let disk = disk_with_log(5, 1);
    remove_file(&disk, &log_path("quorum-state"));
    let lost = |min_epoch| RecoveredVote::Lost {
        path: log_path("quorum-state"),
        problem: VoteLoss::Missing,
        min_epoch: Epoch(min_epoch),
    };
    assert_eq!(recover(&disk).vote, lost(3));

    let disk = MemVfs::new();
    disk.create_dir_all(&log_path("")).unwrap();
    write_file(
        &disk,
        &log_path("00000000000000000007-0000000006.checkpoint"),
        &snapshot_content(6, None),
    );
    assert_eq!(recover(&disk).vote, lost(6));

    let disk = MemVfs::new();
    disk.create_dir_all(&log_path("")).unwrap();
    let initial = log_path("00000000000000000000-0000000000.checkpoint");
    write_file(&disk, &initial, &snapshot_content(0, Some(VoterSet::of_ids([1]))));
    let recovered = recover(&disk);
    assert_eq!(recovered.vote, RecoveredVote::NeverVoted, "the node has never started");
    assert_eq!(recovered.control[0].0, Offset(-1));
}

#[test]
fn a_vote_older_than_the_logs_last_epoch_is_lost() {
    let disk = disk_with_log(5, 1);
    let old = QuorumState { epoch: Epoch(2), ..QuorumState::default() };
    write_file(&disk, &log_path("quorum-state"), &old.encode(KRaftVersion::DYNAMIC));
    let lost = RecoveredVote::Lost {
        path: log_path("quorum-state"),
        problem: VoteLoss::Outdated { epoch: Epoch(2) },
        min_epoch: Epoch(3),
    };
    assert_eq!(recover(&disk).vote, lost);
}

/// Formats the log directory with this id.
fn format_with_id(disk: &MemVfs, directory: u8) {
    let mut spec = FormatSpec::new(
        "cluster",
        NodeId(1),
        DirectoryId(Uuid::from_bytes([directory; 16])),
        WallTime(0),
    );
    spec.initial_voters = Some(VoterSet::of_ids([1]));
    format(disk, Path::new(LOG_DIR), &spec).unwrap();
}

#[test]
fn a_vote_stays_lost_until_the_directory_is_formatted_again() {
    let disk = MemVfs::new();
    format_with_id(&disk, 7);
    for _ in 0..2 {
        assert_eq!(recover(&disk).vote, RecoveredVote::NeverVoted, "the node has not voted yet");
    }
    let (mut log, _) = open_log(&disk).unwrap();
    let vote = QuorumState::default();
    log.save_election(&vote, KRaftVersion::DYNAMIC).unwrap();
    drop(log);
    for name in file_names(&disk) {
        remove_file(&disk, &log_path(&name));
    }
    for _ in 0..2 {
        let RecoveredVote::Lost { problem, .. } = recover(&disk).vote else {
            panic!("the node may have voted");
        };
        assert_eq!(problem, VoteLoss::DirectoryCleared);
    }
    // Only `.lock` remains of the old directory.
    for name in file_names(&disk) {
        remove_file(&disk, &log_path(&name));
    }
    for name in ["meta.properties", "bootstrap.checkpoint"] {
        remove_file(&disk, &Path::new(LOG_DIR).join(name));
    }
    format_with_id(&disk, 8);
    assert_eq!(recover(&disk).vote, RecoveredVote::NeverVoted);
}

#[test]
fn a_directory_with_a_log_but_no_meta_properties_is_not_formatted() {
    let disk = MemVfs::new();
    format_with_id(&disk, 7);
    drop(open_log(&disk).unwrap());
    remove_file(&disk, &Path::new(LOG_DIR).join("meta.properties"));
    let error = MetaProperties::read(&disk, Path::new(LOG_DIR)).unwrap_err();
    assert!(matches!(error, StorageError::MissingMetaProperties { .. }), "{error}");
    let spec =
        FormatSpec::new("cluster", NodeId(1), DirectoryId(Uuid::from_bytes([9; 16])), WallTime(0));
    let error = format(&disk, Path::new(LOG_DIR), &spec).unwrap_err();
    assert!(matches!(error, StorageError::MissingMetaProperties { .. }), "{error}");
}

#[test]
fn a_lost_tail_is_reported_once() {
    for (name, left) in [("emptied", Some(&b""[..])), ("removed", None)] {
        let disk = disk_with_log(5, 1);
        match left {
            Some(bytes) => write_file(&disk, &segment_path(4), bytes),
            None => remove_file(&disk, &segment_path(4)),
        }
        let recovered = recover(&disk);
        assert_eq!(recovered.end, Offset(4), "{name}");
        let note = RepairNote::LostTail {
            path: log_path("00000000000000000005.snapshot"),
            end: Offset(4),
            previous_end: Offset(5),
        };
        assert_eq!(recovered.notes, [note], "{name}");
    }
}

#[test]
fn a_truncation_is_not_reported_as_a_lost_tail() {
    let disk = disk_with_log(5, 1);
    let (mut log, _) = open_log(&disk).unwrap();
    log.truncate(Offset(3)).unwrap();
    drop(log);
    assert_eq!(recover(&disk).notes, []);
}

#[test]
fn a_log_without_segments_continues_at_its_snapshot() {
    let disk = disk_with_log(5, 1);
    let path = log_path("00000000000000000003-0000000003.checkpoint");
    write_file(&disk, &path, &snapshot_content(3, None));
    for base in 0..5 {
        remove_file(&disk, &segment_path(base));
    }
    let recovered = recover(&disk);
    let snapshot = OffsetAndEpoch::new(3, 3);
    assert_eq!(recovered.notes[..], [RepairNote::NoSegments { snapshot }]);
    assert_eq!((recovered.log_start, recovered.end), (Offset(3), Offset(3)));
}

#[test]
fn a_vote_of_newer_software_is_an_error() {
    let disk = disk_with_log(5, 1);
    write_file(&disk, &log_path("quorum-state"), b"{\"leaderEpoch\":9,\"data_version\":2}");
    let message = open_error(&disk);
    assert!(message.contains("quorum-state: version 2 is not supported"), "{message}");
}

#[test]
fn a_read_error_is_not_treated_as_a_missing_file() {
    for name in [".log", "quorum-state", ".checkpoint"] {
        let disk = load_fixture("static-quorum/node-1");
        disk.fail_reads_of(Some(name));
        let error = open_log(&disk).unwrap_err();
        assert!(matches!(error, StorageError::Io { .. }), "{name}: {error}");
        disk.fail_reads_of(None);
        assert_eq!(open_log(&disk).unwrap().1.end, Offset(452));
    }
}

#[test]
fn a_control_batch_of_newer_software_is_an_error() {
    let disk = disk_with_log(1, u64::MAX);
    let mut bytes = leader_change_batch(1, 3).to_vec();
    let kind = bytes.windows(4).rposition(|window| window == [0, 0, 0, 2]).unwrap();
    bytes[kind + 3] = 9;
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    append_bytes(&disk, &segment_path(0), &bytes);
    let message = open_error(&disk);
    assert!(message.contains("control record 0 of the batch at 1"), "{message}");
}

#[test]
fn a_file_that_is_truncated_while_it_is_read_causes_no_panic() {
    let disk = disk_with_log(3, u64::MAX);
    let (log, _) = open_log(&disk).unwrap();
    let file = disk.open(&segment_path(0), OpenMode::Write).unwrap();
    file.truncate(10).unwrap();
    assert_eq!(log.reader().read(Offset(1), 1000).unwrap(), []);
}
