//! Full disks and failed syncs stop the log. Nothing is acknowledged that is not durable.

use crate::common::*;
use bytes::Bytes;
use quorate_storage::vfs::{Crash, MemVfs};
use quorate_storage::{MetadataLog, QuorumState, RecoveredVote, StorageError};
use quorate_types::{Epoch, KRaftVersion, Offset, OffsetAndEpoch};

fn quorum_state(epoch: i32) -> QuorumState {
    QuorumState { epoch: Epoch(epoch), ..QuorumState::default() }
}

/// A synced log that ends at 3.
fn synced_log(disk: &MemVfs) -> MetadataLog {
    let (mut log, _) = open_log_with(disk, small_segments()).unwrap();
    log.save_election(&quorum_state(1), KRaftVersion::DYNAMIC).unwrap();
    log.append(&[batch(0, 1, 1), batch(1, 1, 1), batch(2, 1, 1)]).unwrap();
    log.sync().unwrap();
    log
}

fn assert_stopped(log: &mut MetadataLog) {
    assert!(log.is_stopped());
    let end = log.end().0;
    let stopped = |error: StorageError| matches!(error, StorageError::Stopped { .. });
    assert!(stopped(log.append(&[batch(end, 9, 1)]).unwrap_err()));
    assert!(stopped(log.sync().unwrap_err()));
    assert!(stopped(log.truncate(Offset(0)).unwrap_err()));
    assert!(stopped(log.save_election(&quorum_state(9), KRaftVersion::DYNAMIC).unwrap_err()));
    assert!(stopped(log.create_snapshot(OffsetAndEpoch::new(1, 1)).unwrap_err()));
}

#[test]
fn a_failed_sync_stops_the_log() {
    let disk = MemVfs::new();
    let mut log = synced_log(&disk);
    log.append(&[batch(3, 1, 1)]).unwrap();
    disk.fail_syncs(0, 1);
    let error = log.sync().unwrap_err();
    assert!(error.to_string().contains("cannot sync /data/__cluster_metadata-0/"), "{error}");
    // The next sync of the disk would succeed although the data is lost.
    assert_stopped(&mut log);
    assert!(log.close().is_err());
    disk.crash(Crash::LoseUnsynced);
    assert_eq!(open_log(&disk).unwrap().1.end, Offset(3));
}

#[test]
fn a_disk_that_is_full_within_a_batch_leaves_a_torn_tail() {
    let size = batch(3, 1, 1).len() as u64;
    for space in 0..size {
        let disk = MemVfs::new();
        let mut log = synced_log(&disk);
        disk.set_space_left(Some(space));
        let error = log.append(&[batch(3, 1, 1)]).unwrap_err();
        assert!(matches!(error, StorageError::Io { .. }), "{error}");
        assert_eq!(log.end(), Offset(3), "the batch is not part of the log");
        disk.set_space_left(None);
        assert_stopped(&mut log);
        drop(log);
        // Restart with enough space.
        let (mut log, recovered) = open_log_with(&disk, small_segments()).unwrap();
        assert_eq!(recovered.end, Offset(3));
        log.append(&[batch(3, 1, 1)]).unwrap();
        log.sync().unwrap();
        assert_eq!(read_all_batches(&log.reader()).len(), 4);
    }
}

#[test]
fn a_failed_sync_loses_no_data_that_was_synced_before() {
    for successful in 0..12 {
        let disk = MemVfs::new();
        let mut log = synced_log(&disk);
        disk.fail_syncs(successful, 1);
        let mut durable = 3;
        for base in 3..20 {
            let done = log.append(&[batch(base, 1 + base as i32 / 4, 1)]).and_then(|_| log.sync());
            match done {
                Ok(end) => durable = end.0,
                Err(_) => {
                    assert_stopped(&mut log);
                    break;
                }
            }
        }
        assert!(durable < 20 && log.is_stopped(), "{successful} successful syncs");
        disk.crash(Crash::LoseUnsynced);
        let (log, recovered) = open_log(&disk).unwrap();
        assert!(recovered.end >= Offset(durable), "{successful}: {} < {durable}", recovered.end);
        assert_eq!(read_all_batches(&log.reader()).len() as i64, recovered.end.0);
    }
}

#[test]
fn the_old_vote_remains_if_the_new_one_cannot_be_saved() {
    for successful in 0..2 {
        let disk = MemVfs::new();
        let mut log = synced_log(&disk);
        disk.fail_syncs(successful, 1);
        assert!(log.save_election(&quorum_state(2), KRaftVersion::DYNAMIC).is_err());
        assert_stopped(&mut log);
        disk.crash(Crash::LoseUnsynced);
        assert_eq!(open_log(&disk).unwrap().1.vote, RecoveredVote::Known(quorum_state(1)));
    }
    let disk = MemVfs::new();
    let mut log = synced_log(&disk);
    disk.set_space_left(Some(20));
    assert!(log.save_election(&quorum_state(2), KRaftVersion::DYNAMIC).is_err());
    drop(log);
    disk.set_space_left(None);
    assert_eq!(open_log(&disk).unwrap().1.vote, RecoveredVote::Known(quorum_state(1)));
}

#[test]
fn a_failed_snapshot_does_not_stop_the_log() {
    let disk = MemVfs::new();
    let mut log = synced_log(&disk);
    let mut partial = log.create_snapshot(OffsetAndEpoch::new(2, 1)).unwrap().unwrap();
    disk.set_space_left(Some(10));
    assert!(partial.append(&snapshot_content(1, None)).is_err());
    disk.set_space_left(None);
    partial.discard().unwrap();
    let mut partial = log.create_snapshot(OffsetAndEpoch::new(2, 1)).unwrap().unwrap();
    partial.append(&snapshot_content(1, None)).unwrap();
    disk.fail_syncs(0, 1);
    assert!(log.publish_snapshot(partial).is_err());
    assert_eq!(log.snapshots(), []);
    assert!(!log.is_stopped(), "the snapshot was not visible");
    log.append(&[batch(3, 1, 1)]).unwrap();
    log.sync().unwrap();
}

#[test]
fn a_failed_truncation_removes_nothing_or_the_end() {
    for successful in 0..2 {
        let disk = MemVfs::new();
        let mut log = synced_log(&disk);
        log.append(&(3..9).map(|base| batch(base, 1, 1)).collect::<Vec<Bytes>>()).unwrap();
        log.sync().unwrap();
        disk.fail_syncs(successful, 1);
        assert!(log.truncate(Offset(1)).is_err(), "{successful}");
        assert_stopped(&mut log);
        disk.crash(Crash::LoseUnsynced);
        let (log, recovered) = open_log(&disk).unwrap();
        assert!(recovered.end > Offset(1) && recovered.notes.is_empty());
        assert_eq!(read_all_batches(&log.reader()).len() as i64, recovered.end.0);
    }
}
