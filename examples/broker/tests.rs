//! Tests of the log and of duplicate detection. The simulator and `checks/interop/` test the rest.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate::broker::replicas::ReplicaLog;
use quorate::protocol::batch::{ProducerSequence, UserBatch};
use quorate::storage::vfs::{MemVfs, OpenMode, Vfs};
use quorate::types::{ErrorCode, LeaderEpoch, Offset, WallTime};

use super::log::{PartitionLog, log_entry};

const PATH: &str = "/data/log";

fn open(files: &MemVfs) -> PartitionLog {
    files.create_dir_all(Path::new("/data")).unwrap();
    PartitionLog::open(Arc::new(files.clone()), PATH.into(), false).unwrap()
}

/// Two records of a producer. Their timestamp is the sequence.
fn batch(producer_id: i64, producer_epoch: i16, base_sequence: i32) -> UserBatch {
    let producer = ProducerSequence { producer_id, producer_epoch, base_sequence };
    let values = vec![Bytes::from(vec![7; 300]); 2];
    UserBatch::encode(Some(producer), WallTime(base_sequence.into()), &values).unwrap()
}

fn append(log: &mut PartitionLog, batch: &UserBatch, epoch: i32) {
    log.append(&[log_entry(&batch.with_position(log.end(), LeaderEpoch(epoch)))]).unwrap();
}

/// A log with a batch of producer 1 for each of these leader epochs.
fn log_with_epochs(files: &MemVfs, epochs: &[i32]) -> PartitionLog {
    let mut log = open(files);
    for (index, epoch) in (0..).zip(epochs) {
        append(&mut log, &batch(1, 0, 2 * index), *epoch);
    }
    log
}

#[test]
fn a_torn_or_damaged_last_batch_is_removed() {
    let size = batch(1, 0, 0).bytes().len() as u64;
    for (length, damaged) in [(size + 5, None), (2 * size - 1, None), (2 * size, Some(size + 99))] {
        let files = MemVfs::new();
        log_with_epochs(&files, &[0, 1]);
        let file = files.open(Path::new(PATH), OpenMode::Write).unwrap();
        file.truncate(length).unwrap();
        if let Some(position) = damaged {
            file.write_at(position, b"x").unwrap();
        }

        let log = open(&files);
        assert_eq!((log.end(), log.epoch_at(Offset(1))), (Offset(2), Some(LeaderEpoch(0))));
        assert_eq!(file.len().unwrap(), size);
    }
}

#[test]
fn damage_after_a_clean_stop_or_before_a_truncation_is_an_error_and_removes_nothing() {
    let files = MemVfs::new();
    let mut log = log_with_epochs(&files, &[0, 0, 0]);
    files.open(Path::new(PATH), OpenMode::Write).unwrap().write_at(99, b"x").unwrap();
    let before = files.files();

    let error = PartitionLog::open(Arc::new(files.clone()), PATH.into(), true).unwrap_err();
    assert!(error.to_string().contains("/data/log is damaged at byte 0"), "{error}");
    assert!(log.truncate(Offset(4)).is_err());
    assert_eq!((log.end(), files.files()), (Offset(6), before));
}

#[test]
fn a_read_starts_at_the_batch_of_its_offset_and_keeps_its_limits() {
    let log = log_with_epochs(&MemVfs::new(), &[0; 50]);
    let read = |from, end, max_bytes, needs_one_batch| -> Vec<i64> {
        let bytes =
            log.read_batches(Offset(from), Offset(end), max_bytes, needs_one_batch).unwrap();
        UserBatch::split(bytes).map(|batch| batch.unwrap().header().base_offset.0).collect()
    };

    for offset in 0..100 {
        assert_eq!(read(offset, 100, 1, true), [offset / 2 * 2]);
        let found = log.find_time(WallTime(offset - 1)).unwrap().unwrap();
        assert_eq!(found.header().base_offset.0, offset / 2 * 2);
    }
    assert_eq!(read(41, 47, usize::MAX, false), [40, 42, 44]);
    assert_eq!(read(40, 100, 1500, false), [40, 42]);
    assert!(read(40, 100, 1, false).is_empty());
    assert!(read(60, 40, usize::MAX, true).is_empty());
    assert_eq!(log.find_time(WallTime(99)).unwrap(), None);
}

#[test]
fn an_epoch_ends_where_the_next_one_with_records_starts() {
    let log = log_with_epochs(&MemVfs::new(), &[2, 2, 5]);
    for (offset, epoch) in [(0, 2), (3, 2), (4, 5), (5, 5)] {
        assert_eq!(log.epoch_at(Offset(offset)), Some(LeaderEpoch(epoch)));
    }
}

#[test]
fn duplicates_are_known_after_a_restart_but_not_after_their_truncation() {
    let files = MemVfs::new();
    log_with_epochs(&files, &[0; 8]);
    let mut log = open(&files);
    let find = |log: &PartitionLog, sequence| {
        log.producers().find_duplicate(batch(1, 0, sequence).header()).map(|it| it.base_offset)
    };
    assert_eq!([4, 6, 14].map(|it| find(&log, it)), [None, Some(Offset(6)), Some(Offset(14))]);

    log.truncate(Offset(13)).unwrap();
    assert_eq!([4, 10, 12].map(|it| find(&log, it)), [Some(Offset(4)), Some(Offset(10)), None]);
    assert_eq!(log.producers().check_sequence(batch(1, 0, 12).header(), true), Ok(()));
}

#[test]
fn a_producer_continues_its_sequence_or_starts_a_new_epoch_at_zero() {
    let mut log = open(&MemVfs::new());
    append(&mut log, &batch(1, 3, 0), 0);
    append(&mut log, &batch(2, 0, i32::MAX), 0);

    let out_of_order = Err(ErrorCode::OutOfOrderSequenceNumber);
    for (producer, epoch, sequence, expected) in [
        (1, 3, 2, Ok(())),
        (1, 3, 3, out_of_order),
        (1, 4, 0, Ok(())),
        (1, 4, 2, out_of_order),
        (1, 2, 2, Err(ErrorCode::InvalidProducerEpoch)),
        (2, 0, 1, Ok(())),
        (9, 0, 0, Ok(())),
        (9, 0, 2, out_of_order),
    ] {
        let result =
            log.producers().check_sequence(batch(producer, epoch, sequence).header(), true);
        assert_eq!(result, expected, "{producer} {epoch} {sequence}");
    }
}

#[test]
fn an_unknown_producer_starts_at_any_sequence_unless_it_may_overtake_a_batch() {
    let mut log = open(&MemVfs::new());
    append(&mut log, &batch(1, 0, 0), 0);

    let check = |id| log.producers().check_sequence(batch(id, 0, 40).header(), false);
    assert_eq!([1, 2].map(check), [Err(ErrorCode::OutOfOrderSequenceNumber), Ok(())]);
}

#[test]
fn the_log_conforms() {
    let files = MemVfs::new();
    files.create_dir_all(Path::new("/data")).unwrap();
    files.sync_dir(Path::new("/")).unwrap();
    quorate::broker::replicas::conformance::ReplicaLogSuite::new()
        .cases(3)
        .entries(|entry| log_entry(&batch(1, 0, 0).with_position(entry.offset, entry.epoch)))
        .check(|name| {
            files.crash(quorate::storage::vfs::Crash::LoseUnsynced);
            PartitionLog::open(Arc::new(files.clone()), Path::new("/data").join(name), false)
        })
        .unwrap();
}
