//! Appends, reads, new segments, truncations and snapshots, without faults.

use std::path::Path;

use crate::common::*;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_protocol::batch::encode_data_batch;
use quorate_storage::vfs::{Crash, MemVfs, Vfs};
use quorate_storage::{LogConfig, MetadataLog, Retention, SnapshotInfo, StorageError};
use quorate_types::{Epoch, Offset, OffsetAndEpoch, VoterSet, WallTime};

/// A log with one record in each segment.
fn log_of_segments(disk: &MemVfs, count: i64) -> MetadataLog {
    let mut config = LogConfig::default();
    config.segment_bytes = 1;
    let (mut log, _) = open_log_with(disk, config).unwrap();
    for base in 0..count {
        log.append(&[batch(base, 1, 1)]).unwrap();
    }
    log.sync().unwrap();
    log
}

fn segment_names(disk: &MemVfs) -> Vec<String> {
    let names = file_names(disk).into_iter();
    names.filter(|name| name.ends_with(".log")).collect()
}

fn publish_snapshot(log: &mut MetadataLog, end: i64, epoch: i32) -> SnapshotInfo {
    let id = OffsetAndEpoch::new(end, epoch);
    let mut partial = log.create_snapshot(id).unwrap().unwrap();
    partial.append(&snapshot_content(epoch, None)).unwrap();
    log.publish_snapshot(partial).unwrap().0
}

#[test]
fn appended_batches_can_be_read() {
    let (mut log, _) = open_log(&MemVfs::new()).unwrap();
    let batches = [leader_change_batch(0, 1), batch(1, 1, 3), batch(4, 2, 1)];
    assert_eq!(log.append(&batches).unwrap(), Offset(5));
    let reader = log.reader();
    assert_eq!(concat_batches(&read_all_batches(&reader)), batches.concat());
    let from = |offset| reader.read(Offset(offset), 1).unwrap();
    assert_eq!(from(2)[0].bytes(), &batches[1], "the batch that contains the offset");
    assert_eq!(from(2).len(), 1, "at least one batch, and no more than requested");
    assert_eq!(reader.read(Offset(0), usize::MAX).unwrap().len(), 3);
    assert_eq!(from(5), [], "the end");
    assert_eq!(log.epochs(), [(Epoch(1), Offset(0)), (Epoch(2), Offset(4))]);
    for outside in [-1, 6] {
        let error = reader.read(Offset(outside), 1).unwrap_err();
        assert!(matches!(error, StorageError::OffsetOutOfRange { end: 5, .. }), "{error}");
    }
}

#[test]
fn a_read_returns_at_most_the_requested_bytes() {
    let (mut log, _) = open_log(&MemVfs::new()).unwrap();
    let batches: Vec<Bytes> = (0..100).map(|base| batch(base, 1, 1)).collect();
    log.append(&batches).unwrap();
    let two = batches[3].len() + batches[4].len();
    let reader = log.reader();
    assert_eq!(reader.read(Offset(3), two).unwrap().len(), 2);
    assert_eq!(reader.read(Offset(3), two - 1).unwrap().len(), 1);
    assert_eq!(reader.read(Offset(3), 0).unwrap().len(), 1);
}

#[test]
fn a_batch_that_is_larger_than_a_read_is_returned_completely() {
    let (mut log, _) = open_log(&MemVfs::new()).unwrap();
    let large = batch(1, 1, 20_000);
    assert!(large.len() > 200_000);
    log.append(&[batch(0, 1, 1), large.clone(), batch(20_001, 1, 1)]).unwrap();
    let read = log.reader().read(Offset(15_000), 100).unwrap();
    assert_eq!(read[0].bytes(), &large);
    assert_eq!(read_all_batches(&log.reader()).len(), 3);
}

#[test]
fn no_batch_is_appended_if_one_does_not_continue_the_log() {
    let disk = MemVfs::new();
    let (mut log, _) = open_log(&disk).unwrap();
    log.append(&[batch(0, 3, 2)]).unwrap();
    let good = batch(2, 3, 1);
    for bad in [
        batch(4, 3, 1),
        batch(2, 3, 1),
        batch(3, 2, 1),
        Bytes::new(),
        Bytes::from([&batch(3, 3, 1)[..], b"x"].concat()),
        batch(3, 3, 1).slice(..60),
    ] {
        let error = log.append(&[good.clone(), bad]).unwrap_err();
        assert!(matches!(error, StorageError::InvalidAppend { .. }), "{error}");
        assert_eq!(log.end(), Offset(2));
    }
    log.append(&[good]).unwrap();
    assert_eq!(read_all_batches(&log.reader()).len(), 2);
}

#[test]
fn a_new_segment_starts_by_size_and_by_time() {
    let disk = MemVfs::new();
    let size = batch(0, 1, 1).len() as u64;
    let mut config = LogConfig::default();
    config.segment_bytes = 2 * size;
    config.segment_ms = 100;
    let (mut log, _) = open_log_with(&disk, config.clone()).unwrap();
    log.append(&[batch(0, 1, 1), batch(1, 1, 1), batch(2, 1, 1)]).unwrap();
    let names =
        |bases: &[i64]| bases.iter().map(|base| format!("{base:020}.log")).collect::<Vec<_>>();
    assert_eq!(segment_names(&disk), names(&[0, 2]));
    // The timestamp of a batch is its base offset here.
    log.append(&[batch(3, 1, 100)]).unwrap();
    assert_eq!(
        segment_names(&disk),
        names(&[0, 2, 3]),
        "a batch above the limit gets its own segment"
    );
    log.truncate(Offset(3)).unwrap();
    log.append(&[batch(3, 1, 1)]).unwrap();
    drop(log);

    config.segment_bytes = u64::MAX;
    let (mut log, _) = open_log_with(&disk, config).unwrap();
    log.append(&(4..=104).map(|base| batch(base, 1, 1)).collect::<Vec<_>>()).unwrap();
    assert_eq!(segment_names(&disk), names(&[0, 2, 3, 104]), "100 ms after the first");
    let bases: Vec<Offset> =
        read_all_batches(&log.reader()).iter().map(|batch| batch.base_offset()).collect();
    assert_eq!(bases, (0..105).map(Offset).collect::<Vec<_>>());
}

#[test]
fn a_complete_segment_has_kafkas_index_files() {
    let disk = MemVfs::new();
    let _log = log_of_segments(&disk, 2);
    let expected = [
        "00000000000000000000.index",
        "00000000000000000000.log",
        "00000000000000000000.timeindex",
        "00000000000000000001.log",
        "00000000000000000001.snapshot",
        "leader-epoch-checkpoint",
        "partition.metadata",
    ];
    assert_eq!(file_names(&disk), expected);
}

#[test]
fn one_sync_makes_several_appends_durable() {
    let disk = MemVfs::new();
    let (mut log, _) = open_log(&disk).unwrap();
    log.append(&[batch(0, 1, 1)]).unwrap();
    log.sync().unwrap();
    let before = disk.sync_count();
    for base in 1..50 {
        log.append(&[batch(base, 1, 1)]).unwrap();
    }
    log.sync().unwrap();
    log.sync().unwrap();
    assert_eq!(disk.sync_count(), before + 1);
    disk.crash(Crash::LoseUnsynced);
    assert_eq!(open_log(&disk).unwrap().1.end, Offset(50));
}

#[test]
fn a_truncation_is_durable_and_removes_later_epochs() {
    let disk = MemVfs::new();
    let (mut log, _) = open_log(&disk).unwrap();
    log.append(&[batch(0, 1, 2), batch(2, 2, 2), batch(4, 3, 2)]).unwrap();
    assert_eq!(log.truncate(Offset(4)).unwrap(), Offset(4));
    assert_eq!(log.truncate(Offset(9)).unwrap(), Offset(4), "there is nothing to truncate");
    assert_eq!(log.epochs(), [(Epoch(1), Offset(0)), (Epoch(2), Offset(2))]);
    assert_eq!(log.truncate(Offset(3)).unwrap(), Offset(2), "batches are not split");
    log.append(&[batch(2, 5, 1)]).unwrap();
    log.sync().unwrap();
    assert_eq!(read_file(&disk, &log_path("leader-epoch-checkpoint")), b"0\n2\n1 0\n5 2\n");
    disk.crash(Crash::LoseUnsynced);
    let (log, recovered) = open_log(&disk).unwrap();
    assert_eq!(recovered.epochs, [(Epoch(1), Offset(0)), (Epoch(5), Offset(2))]);
    assert_eq!(read_all_batches(&log.reader()).len(), 2);
}

#[test]
fn a_truncation_removes_segments() {
    for end in 0..=6 {
        let disk = MemVfs::new();
        let mut log = log_of_segments(&disk, 6);
        assert_eq!(log.truncate(Offset(end)).unwrap(), Offset(end));
        let left = segment_names(&disk).len() as i64;
        assert_eq!(left, (end + 1).min(6), "one segment remains, even if it is empty");
        disk.crash(Crash::LoseUnsynced);
        let (mut log, recovered) = open_log(&disk).unwrap();
        assert_eq!((recovered.end, recovered.notes.len()), (Offset(end), 0));
        log.append(&[batch(end, 1, 1)]).unwrap();
        assert_eq!(read_all_batches(&log.reader()).len() as i64, end + 1);
    }
}

#[test]
fn a_truncated_log_has_the_same_indexes_as_one_that_was_never_longer() {
    let batches: Vec<Bytes> = (0..400).map(|index| batch(index * 3, 1, 3)).collect();
    for kept in [0, 1, 17, 100, 399] {
        let disk = MemVfs::new();
        let (mut log, _) = open_log(&disk).unwrap();
        log.append(&batches).unwrap();
        log.truncate(Offset(3 * kept as i64)).unwrap();
        log.append(&batches[kept..300.max(kept)]).unwrap();
        log.close().unwrap();
        let other = MemVfs::new();
        let (mut log, _) = open_log(&other).unwrap();
        log.append(&batches[..300.max(kept)]).unwrap();
        log.close().unwrap();
        assert_eq!(disk.files(), other.files(), "{kept} kept");
    }
}

#[test]
fn a_directory_cannot_be_opened_twice() {
    let disk = MemVfs::new();
    let (log, _) = open_log(&disk).unwrap();
    let error = open_log(&disk).unwrap_err();
    assert!(matches!(&error, StorageError::Locked { path } if path == Path::new("/data/.lock")));
    drop(log);
    open_log(&disk).unwrap();
}

#[test]
fn a_snapshot_is_visible_once_it_is_complete() {
    let disk = MemVfs::new();
    let (mut log, _) = open_log(&disk).unwrap();
    log.append(&[batch(0, 1, 5)]).unwrap();
    log.sync().unwrap();
    let id = OffsetAndEpoch::new(5, 1);
    let bytes = snapshot_content(1, None);
    let mut partial = log.create_snapshot(id).unwrap().unwrap();
    for piece in bytes.chunks(50) {
        assert_eq!(log.snapshots(), []);
        partial.append(&Bytes::copy_from_slice(piece)).unwrap();
    }
    assert_eq!(partial.size(), bytes.len() as u64);
    let (info, header) = log.publish_snapshot(partial).unwrap();
    assert_eq!((info.id, info.size), (id, bytes.len() as u64));
    assert_eq!(header.last_contained_log_timestamp.0, 77);
    assert!(log.create_snapshot(id).unwrap().is_none(), "it exists");
    disk.crash(Crash::LoseUnsynced);
    let (log, recovered) = open_log(&disk).unwrap();
    assert_eq!(recovered.snapshots, [info]);
    let file = log.reader().open_snapshot(id).unwrap();
    let chunks: Vec<Bytes> =
        (0..bytes.len()).step_by(70).map(|at| file.read_chunk(at as u64, 70).unwrap()).collect();
    assert_eq!(chunks.concat(), bytes);
    assert_eq!(file.read_chunk(bytes.len() as u64, 70).unwrap(), Bytes::new());
    assert_eq!(file.entries().count(), 3);
    let missing = OffsetAndEpoch::new(4, 1);
    assert!(matches!(
        log.reader().open_snapshot(missing),
        Err(StorageError::SnapshotNotFound { .. })
    ));
}

#[test]
fn an_incomplete_snapshot_is_not_published() {
    let disk = MemVfs::new();
    let (mut log, _) = open_log(&disk).unwrap();
    let id = OffsetAndEpoch::new(0, 1);
    let bytes = snapshot_content(1, None);
    let mut partial = log.create_snapshot(id).unwrap().unwrap();
    partial.append(&bytes.slice(..bytes.len() - 1)).unwrap();
    let error = log.publish_snapshot(partial).unwrap_err();
    assert!(matches!(error, StorageError::IncompleteSnapshot { .. }), "{error}");
    let mut partial = log.create_snapshot(id).unwrap().unwrap();
    let error = partial.append(&bytes.slice(1..)).unwrap_err();
    assert!(matches!(error, StorageError::InvalidSnapshot { .. }), "{error}");
    partial.discard().unwrap();
    assert_eq!(log.snapshots(), []);
    log.append(&[batch(0, 1, 1)]).unwrap();
    drop(log);
    let (_, recovered) = open_log(&disk).unwrap();
    assert_eq!(
        (recovered.notes.len(), recovered.snapshots.len()),
        (0, 0),
        "no temporary file remains"
    );
}

#[test]
fn an_installed_snapshot_replaces_the_log() {
    let disk = MemVfs::new();
    let mut log = log_of_segments(&disk, 5);
    publish_snapshot(&mut log, 3, 1);
    let voters = VoterSet::of_ids([1, 2]);
    let id = OffsetAndEpoch::new(300, 4);
    let mut partial = log.create_snapshot(id).unwrap().unwrap();
    partial.append(&snapshot_content(4, Some(voters.clone()))).unwrap();
    let (info, header) = log.install_snapshot(partial).unwrap();
    assert_eq!(header.quorum.unwrap().1, voters);
    assert_eq!((log.start(), log.end()), (Offset(300), Offset(300)));
    assert_eq!((log.snapshots(), log.epochs()), (vec![info], vec![]));
    assert_eq!(segment_names(&disk).len(), 1);
    log.append(&[batch(300, 4, 2)]).unwrap();
    log.sync().unwrap();
    disk.crash(Crash::LoseUnsynced);
    let (log, recovered) = open_log(&disk).unwrap();
    assert_eq!((recovered.log_start, recovered.end), (Offset(300), Offset(302)));
    assert_eq!((recovered.snapshots, recovered.notes), (vec![info], vec![]));
    assert_eq!(recovered.control.len(), 2);
    assert!(recovered.control.iter().all(|(at, _)| *at == Offset(299)));
    assert_eq!(read_all_batches(&log.reader()).len(), 1);
}

#[test]
fn segments_before_a_snapshot_are_deleted() {
    let disk = MemVfs::new();
    let mut log = log_of_segments(&disk, 6);
    let early = publish_snapshot(&mut log, 2, 1);
    let late = publish_snapshot(&mut log, 4, 1);
    let open_file = log.reader().open_snapshot(early.id).unwrap();
    log.cleaner().delete_before_snapshot(late.id).unwrap();
    assert_eq!((log.start(), log.end()), (Offset(4), Offset(6)));
    assert_eq!((log.snapshots(), segment_names(&disk).len()), (vec![late], 2));
    assert_eq!(log.epochs(), [(Epoch(1), Offset(4))]);
    assert!(matches!(
        log.reader().read(Offset(3), 1),
        Err(StorageError::OffsetOutOfRange { start: 4, .. })
    ));
    assert_eq!(read_all_batches(&log.reader()).len(), 2);
    assert!(open_file.read_chunk(0, 10).is_ok(), "an open snapshot stays readable");
    log.cleaner().delete_before_snapshot(late.id).unwrap();
    assert!(log.cleaner().delete_before_snapshot(early.id).is_err());
    drop(log);
    let (_, recovered) = open_log(&disk).unwrap();
    assert_eq!(
        (recovered.log_start, recovered.end, recovered.snapshots),
        (Offset(4), Offset(6), vec![late])
    );
}

#[test]
fn the_cleaner_keeps_the_latest_snapshot_and_what_the_limits_allow() {
    let disk = MemVfs::new();
    let nothing = Retention::new(None, None);
    // The timestamp of the snapshots' last record is 77 ms.
    let age = |age_ms| Retention::new(None, Some(age_ms));
    let mut log = log_of_segments(&disk, 9);
    let first = publish_snapshot(&mut log, 2, 1);
    assert_eq!(
        log.cleaner().clean(&age(0), WallTime(1000)).unwrap(),
        None,
        "it is the only snapshot"
    );
    let second = publish_snapshot(&mut log, 4, 1);
    let third = publish_snapshot(&mut log, 6, 1);
    assert_eq!(log.cleaner().clean(&nothing, WallTime(1000)).unwrap(), None);
    assert_eq!(log.cleaner().clean(&age(923), WallTime(1000)).unwrap(), None);
    assert_eq!(log.snapshots(), [first, second, third]);
    let bytes = Retention::new(Some(log.size() + 3 * first.size - 1), None);
    assert_eq!(log.cleaner().clean(&bytes, WallTime(1000)).unwrap(), Some(second.id));
    assert_eq!((log.start(), log.snapshots()), (Offset(4), vec![second, third]));
    assert_eq!(
        log.cleaner().clean(&bytes, WallTime(1000)).unwrap(),
        None,
        "the size is below the limit"
    );
    assert_eq!(log.cleaner().clean(&age(922), WallTime(1000)).unwrap(), Some(third.id));
    assert_eq!((log.start(), log.end()), (Offset(6), Offset(9)));
    assert_eq!(read_all_batches(&log.reader()).len(), 3);
}

#[test]
fn a_clock_that_was_ahead_does_not_keep_old_snapshots_and_segments() {
    const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;
    let disk = MemVfs::new();
    let (mut log, _) = open_log(&disk).unwrap();
    let mut snapshots = Vec::new();
    for (base, time) in [(0, YEAR_MS), (1, YEAR_MS), (2, 100), (3, 900), (4, 950)] {
        let id = OffsetAndEpoch::new(base + 1, 1);
        let time = WallTime(time);
        log.append(&[encode_data_batch(Offset(base), id.epoch, time, &[b"value"]).unwrap()])
            .unwrap();
        log.sync().unwrap();

        let mut partial = log.create_snapshot(id).unwrap().unwrap();
        partial.append(&snapshot_content_at(time, 1, None)).unwrap();
        snapshots.push(log.publish_snapshot(partial).unwrap().0);
    }
    assert_eq!(segment_names(&disk).len(), 2);

    let retention = Retention::new(None, Some(500));
    assert_eq!(log.cleaner().clean(&retention, WallTime(500)).unwrap(), None);
    log.cleaner().clean(&retention, WallTime(1000)).unwrap();
    assert_eq!(log.snapshots(), snapshots[3..]);
    assert_eq!(segment_names(&disk).len(), 1);
}

#[test]
fn records_of_a_snapshot_cannot_be_truncated() {
    let disk = MemVfs::new();
    let mut log = log_of_segments(&disk, 6);
    let info = publish_snapshot(&mut log, 4, 1);
    let error = log.truncate(Offset(3)).unwrap_err();
    assert!(
        matches!(error, StorageError::TruncationBelowSnapshot { end: 3, snapshot } if snapshot == info.id),
        "{error}"
    );
    assert!(!log.is_stopped());
    assert_eq!(log.truncate(Offset(4)).unwrap(), Offset(4));
}

#[test]
fn readers_see_appends_and_truncations() {
    let disk = MemVfs::new();
    let (mut log, _) = open_log_with(&disk, small_segments()).unwrap();
    let reader = log.reader();
    for base in 0..50 {
        log.append(&[batch(base, 1, 1)]).unwrap();
        assert_eq!(reader.end(), Offset(base + 1));
        let last = reader.read(Offset(base), 1).unwrap();
        assert_eq!(last[0].base_offset(), Offset(base));
    }
    log.truncate(Offset(20)).unwrap();
    assert_eq!(reader.end(), Offset(20));
    assert!(reader.read(Offset(30), 1).is_err());
    assert_eq!(read_all_batches(&reader).len(), 20);
}

#[test]
fn a_corrupt_batch_is_not_returned() {
    let disk = MemVfs::new();
    let (mut log, _) = open_log(&disk).unwrap();
    log.append(&[batch(0, 1, 1), batch(1, 1, 1)]).unwrap();
    log.sync().unwrap();
    let file = disk.open(&segment_path(0), quorate_storage::vfs::OpenMode::Write).unwrap();
    file.write_at(70, b"?").unwrap();
    let error = log.reader().read(Offset(0), 1).unwrap_err();
    assert!(matches!(error, StorageError::CorruptBatch { position: 0, .. }), "{error}");
    assert_eq!(log.reader().read(Offset(1), 1).unwrap().len(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_offset_can_be_read(
        counts in prop::collection::vec(1..40_usize, 1..120),
        segment_bytes in 100..30_000_u64,
        cut: prop::sample::Index,
    ) {
        let disk = MemVfs::new();
        let mut config = LogConfig::default();
        config.segment_bytes = segment_bytes;
        let (mut log, _) = open_log_with(&disk, config).unwrap();
        let mut bases = Vec::new();
        for count in &counts {
            let base = log.end().0;
            log.append(&[batch(base, 1, *count)]).unwrap();
            bases.extend(std::iter::repeat_n(base, *count));
        }
        let end = cut.index(bases.len());
        let cut_end = bases[end];
        prop_assert_eq!(log.truncate(Offset(end as i64)).unwrap(), Offset(cut_end));
        let reader = log.reader();
        for (offset, base) in bases.iter().enumerate().take(cut_end as usize) {
            let read = reader.read(Offset(offset as i64), 1).unwrap();
            prop_assert_eq!(read[0].base_offset(), Offset(*base));
        }
    }
}
