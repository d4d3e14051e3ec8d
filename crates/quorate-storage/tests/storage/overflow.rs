//! A broker's log on a disk that fills up, beside the same log on an infinite disk.

use std::path::Path;
use std::sync::Arc;

use quorate_storage::file_names::INCOMPLETE_MARKER;
use quorate_storage::vfs::{Crash, MemVfs, OverflowVfs, Vfs};
use quorate_storage::{MetadataLog, QuorumState, RecoveredVote};
use quorate_types::{DiskSpace, Epoch, KRaftVersion, Offset, OffsetAndEpoch, Rng};

use crate::common::*;

fn open_overflowing(disk: &MemVfs) -> MetadataLog {
    let vfs = OverflowVfs::new(Arc::new(disk.clone()), Path::new(LOG_DIR));
    MetadataLog::open(Arc::new(vfs), Path::new(LOG_DIR), small_segments()).unwrap().0
}

fn content(log: &MetadataLog) -> (Offset, Vec<u8>) {
    let start = log.snapshots().last().map_or(Offset::ZERO, |snapshot| snapshot.id.offset);
    let mut batches = read_all_batches(&log.reader());
    batches.retain(|batch| batch.end_offset() > start);
    (log.end(), concat_batches(&batches))
}

fn set_free_bytes(disk: &MemVfs, available_bytes: u64) {
    disk.set_space(Some(DiskSpace { available_bytes, total_bytes: 10_000_000 }));
}

fn vote(log: &mut MetadataLog, epoch: i32) {
    let state = QuorumState { epoch: Epoch(epoch), leader: None, voted: None, voters: vec![] };
    log.save_election(&state, KRaftVersion::DYNAMIC).unwrap();
}

fn change(log: &mut MetadataLog, kind: u64, epoch: i32) {
    let end = log.end();
    let covered = log.snapshots().last().map_or(Offset::ZERO, |snapshot| snapshot.id.offset);
    let mut snapshot = |id| {
        let mut partial = log.create_snapshot(id).unwrap().unwrap();
        partial.append(&snapshot_content(epoch, None)).unwrap();
        partial
    };
    match kind {
        0 => {
            let partial = snapshot(OffsetAndEpoch::new(end.0 + 10, epoch));
            log.install_snapshot(partial).unwrap();
        }
        1 => {
            let id = OffsetAndEpoch::new(end.0 + 1, epoch);
            let partial = snapshot(id);
            log.append(&[batch(end.0, epoch, 1)]).unwrap();
            log.publish_snapshot(partial).unwrap();
            log.cleaner().delete_before_snapshot(id).unwrap();
        }
        2 => drop(log.truncate((end - 7).max(covered)).unwrap()),
        3 => log.probe_disk().unwrap(),
        _ => drop(log.append(&[batch(end.0, epoch, 2)]).unwrap()),
    }
}

#[test]
fn a_log_without_room_goes_on_and_its_stored_copy_is_always_valid() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let disk = MemVfs::new();
        let mut log = open_overflowing(&disk);
        let mut expected = open_log_with(&MemVfs::new(), small_segments()).unwrap().0;
        let mut epoch = 1;
        vote(&mut log, epoch);

        for _ in 0..60 {
            match rng.below(12) {
                0 => set_free_bytes(&disk, [0, 100_300, 1_000_000][rng.index(3)]),
                1 => {
                    epoch += 1;
                    vote(&mut log, epoch);
                }
                _ => {
                    let kind = rng.below(12);
                    [&mut log, &mut expected].into_iter().for_each(|it| change(it, kind, epoch));
                }
            }
            assert_eq!(content(&log), content(&expected), "{seed}");
            log.check_files().unwrap();

            let (stored, _) = open_log(&disk.copy()).unwrap();
            assert!(content(&stored) == content(&log) || disk.exists(&log_path(INCOMPLETE_MARKER)));
        }

        // The power may fail at any sync while the log returns to the disk.
        set_free_bytes(&disk, 1_000_000);
        if seed % 2 == 0 {
            disk.fail_syncs(rng.below(20), u64::MAX);
        }
        let is_stored = log.probe_disk().is_ok();
        disk.crash(Crash::Torn(&mut rng));
        let (stored, state) = open_log(&disk).unwrap();
        assert!(matches!(state.vote, RecoveredVote::Known(_)), "{seed}: {:?}", state.vote);
        assert!(!is_stored || content(&stored) == content(&expected), "{seed}");
    }
}

#[test]
fn a_log_opens_on_a_full_disk_and_leaves_room_for_others() {
    let disk = MemVfs::new();
    set_free_bytes(&disk, 110_000);
    let mut log = open_overflowing(&disk);
    (0..500).for_each(|_| change(&mut log, 9, 1));
    assert!(disk.space(Path::new(LOG_DIR)).unwrap().unwrap().available_bytes >= 100_000);
    drop(log);

    set_free_bytes(&disk, 0);
    let mut log = open_overflowing(&disk);
    let stored_end = log.end();
    change(&mut log, 0, 2);
    assert!(Offset::ZERO < stored_end && stored_end < log.end());
    assert!(disk.exists(&log_path(INCOMPLETE_MARKER)));

    set_free_bytes(&disk, 1_000_000);
    log.probe_disk().unwrap();
    assert!(!disk.exists(&log_path(INCOMPLETE_MARKER)));
    assert_eq!(open_log(&disk.copy()).unwrap().0.end(), log.end());
}
