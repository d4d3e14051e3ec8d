//! Power failures at any time lose no synced data, and return only data that was written.

use crate::common::*;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_storage::vfs::{Crash, MemVfs};
use quorate_storage::{MetadataLog, QuorumState, RecoveredState, RecoveredVote, RepairNote};
use quorate_types::{Epoch, KRaftVersion, Offset, OffsetAndEpoch, Rng};

#[derive(Debug, Clone)]
enum LogOperation {
    Append { count: usize, records: usize },
    Sync,
    NextEpoch,
    Truncate(prop::sample::Index),
    Snapshot(prop::sample::Index),
    Install { ahead: i64 },
    DeleteOldSegments,
    Crash(u64),
    LoseUnsynced,
}

fn log_operations() -> impl Strategy<Value = Vec<LogOperation>> {
    let step = prop_oneof![
        6 => (1..4_usize, 1..5_usize).prop_map(|(count, records)| LogOperation::Append { count, records }),
        4 => Just(LogOperation::Sync),
        2 => Just(LogOperation::NextEpoch),
        1 => any::<prop::sample::Index>().prop_map(LogOperation::Truncate),
        1 => any::<prop::sample::Index>().prop_map(LogOperation::Snapshot),
        1 => (0..20_i64).prop_map(|ahead| LogOperation::Install { ahead }),
        1 => Just(LogOperation::DeleteOldSegments),
        2 => any::<u64>().prop_map(LogOperation::Crash),
        1 => Just(LogOperation::LoseUnsynced),
    ];
    prop::collection::vec(step, 1..60)
}

/// A log, and the data that it must contain.
struct LogModel {
    disk: MemVfs,
    log: Option<MetadataLog>,
    /// All batches of the log. The first ones may be deleted from the disk.
    batches: Vec<(i64, Bytes)>,
    /// The end of the synced batches.
    durable_end: i64,
    epoch: i32,
    start: i64,
}

impl LogModel {
    fn new() -> LogModel {
        let disk = MemVfs::new();
        let log = Some(open_log_with(&disk, small_segments()).unwrap().0);
        LogModel { disk, log, batches: Vec::new(), durable_end: 0, epoch: 0, start: 0 }
    }

    fn log(&mut self) -> &mut MetadataLog {
        self.log.as_mut().unwrap()
    }

    fn end(&self) -> i64 {
        self.log.as_ref().unwrap().end().0
    }

    fn apply_operation(&mut self, step: &LogOperation) {
        match step {
            LogOperation::Append { count, records } => self.append(*count, *records),
            LogOperation::Sync => self.durable_end = self.log().sync().unwrap().0,
            LogOperation::NextEpoch => {
                self.epoch += 1;
                let vote = self.quorum_state();
                self.log().save_election(&vote, KRaftVersion::DYNAMIC).unwrap();
            }
            LogOperation::Truncate(index) => {
                let snapshots = self.log().snapshots();
                let committed = snapshots.last().map_or(0, |snapshot| snapshot.id.offset.0);
                let lowest = self.start.max(committed);
                let span = (self.end() - lowest + 1) as usize;
                let end = Offset(lowest + index.index(span) as i64);
                let before = self.end();
                let end = self.log().truncate(end).unwrap().0;
                // Without a change, nothing is synced.
                self.durable_end = if end < before { end } else { self.durable_end };
                self.batches.retain(|(base, _)| *base < end);
            }
            LogOperation::Snapshot(index) => self.snapshot(index),
            LogOperation::Install { ahead } => {
                let id = OffsetAndEpoch::new(self.end() + ahead + 1, self.epoch);
                let mut partial = self.log().create_snapshot(id).unwrap().unwrap();
                partial.append(&snapshot_content(id.epoch.0, None)).unwrap();
                self.log().install_snapshot(partial).unwrap();
                self.batches.clear();
                self.start = id.offset.0;
                self.durable_end = id.offset.0;
            }
            LogOperation::DeleteOldSegments => {
                if let Some(last) = self.log().snapshots().last().copied() {
                    self.log().cleaner().delete_before_snapshot(last.id).unwrap();
                    self.start = self.start.max(last.id.offset.0);
                }
            }
            LogOperation::Crash(seed) => self.crash(Crash::Torn(&mut Rng::new(*seed))),
            LogOperation::LoseUnsynced => self.crash(Crash::LoseUnsynced),
        }
    }

    fn append(&mut self, count: usize, records: usize) {
        let mut base = self.end();
        let mut new = Vec::new();
        for _ in 0..count {
            new.push((base, batch(base, self.epoch, records)));
            base += records as i64;
        }
        let bytes: Vec<Bytes> = new.iter().map(|(_, bytes)| bytes.clone()).collect();
        self.log().append(&bytes).unwrap();
        self.batches.extend(new);
    }

    /// Writes a snapshot that ends at the start of a durable batch.
    fn snapshot(&mut self, index: &prop::sample::Index) {
        let start = self.start;
        let durable = self.durable_end;
        let ends: Vec<i64> = self.batches.iter().map(|(base, _)| *base).collect();
        let ends: Vec<i64> =
            ends.into_iter().filter(|end| (start + 1..=durable).contains(end)).collect();
        if ends.is_empty() {
            return;
        }
        let end = Offset(ends[index.index(ends.len())]);
        let epochs = self.log().epochs();
        let before = epochs.iter().rev().find(|(_, start)| *start < end);
        let id =
            OffsetAndEpoch { offset: end, epoch: before.map_or(Epoch(0), |(epoch, _)| *epoch) };
        if let Some(mut partial) = self.log().create_snapshot(id).unwrap() {
            partial.append(&snapshot_content(id.epoch.0, None)).unwrap();
            self.log().publish_snapshot(partial).unwrap();
        }
    }

    fn crash(&mut self, crash: Crash<'_>) {
        self.disk.crash(crash);
        self.log = None;
        let (log, recovered) = open_log_with(&self.disk, small_segments()).unwrap();
        assert!(recovered.end.0 >= self.durable_end, "{} < {}", recovered.end, self.durable_end);
        assert!(recovered.log_start.0 <= self.start);
        let read = concat_batches(&read_all_batches(&log.reader()));
        let first = recovered.log_start.0;
        let kept = |(base, _): &&(i64, Bytes)| (first..recovered.end.0).contains(base);
        let expected: Vec<u8> =
            self.batches.iter().filter(kept).flat_map(|(_, bytes)| bytes.to_vec()).collect();
        assert_eq!(read, expected, "the log contains what was written");
        if self.epoch > 0 {
            assert_eq!(recovered.vote, RecoveredVote::Known(self.quorum_state()));
        }
        self.batches.retain(|(base, _)| *base < recovered.end.0);
        self.durable_end = recovered.end.0;
        self.start = first;
        self.log = Some(log);
    }

    fn quorum_state(&self) -> QuorumState {
        QuorumState { epoch: Epoch(self.epoch), ..QuorumState::default() }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_crash_loses_no_synced_data_and_adds_nothing(steps in log_operations(), seed: u64) {
        let mut model = LogModel::new();
        // A node writes its vote before the log.
        model.apply_operation(&LogOperation::NextEpoch);
        for step in &steps {
            model.apply_operation(step);
        }
        model.apply_operation(&LogOperation::Crash(seed));
    }
}

/// Interrupts a change of a log with eight segments by a power failure at each of its syncs, with
/// several random outcomes. `check` gets the recovered state.
fn crash_at_each_sync(change: impl Fn(&mut MetadataLog), check: impl Fn(&RecoveredState, &str)) {
    for successful in 0..40 {
        for seed in 0..8 {
            let mut model = LogModel::new();
            model.apply_operation(&LogOperation::NextEpoch);
            for _ in 0..8 {
                model.apply_operation(&LogOperation::Append { count: 1, records: 20 });
            }
            model.apply_operation(&LogOperation::Sync);
            let id = OffsetAndEpoch::new(80, 1);
            let mut partial = model.log().create_snapshot(id).unwrap().unwrap();
            partial.append(&snapshot_content(1, None)).unwrap();
            model.log().publish_snapshot(partial).unwrap();
            model.disk.fail_syncs(successful, u64::MAX);
            change(model.log());
            let crash = Crash::Torn(&mut Rng::new(seed));
            model.disk.crash(crash);
            model.log = None;
            let at = format!("sync {successful}, seed {seed}");
            let (log, recovered) = open_log_with(&model.disk, small_segments())
                .unwrap_or_else(|error| panic!("{at}: {error}"));
            let read = concat_batches(&read_all_batches(&log.reader()));
            let inside =
                |(base, _): &&(i64, Bytes)| (recovered.log_start.0..recovered.end.0).contains(base);
            let kept = model.batches.iter().filter(inside);
            let expected: Vec<u8> = kept.flat_map(|(_, bytes)| bytes.to_vec()).collect();
            assert_eq!(read, expected, "{at}");
            check(&recovered, &at);
        }
    }
}

#[test]
fn an_interrupted_truncation_leaves_no_gap() {
    crash_at_each_sync(
        |log| drop(log.truncate(Offset(90))),
        |recovered, at| {
            assert!((Offset(80)..=Offset(160)).contains(&recovered.end), "{at}");
            assert_eq!(recovered.log_start, Offset(0), "{at}");
        },
    );
}

#[test]
fn an_interrupted_deletion_leaves_no_gap() {
    crash_at_each_sync(
        |log| drop(log.cleaner().delete_before_snapshot(OffsetAndEpoch::new(80, 1))),
        |recovered, at| {
            assert!(recovered.log_start <= Offset(80), "{at}");
            assert_eq!(recovered.end, Offset(160), "{at}");
        },
    );
}

#[test]
fn an_interrupted_installation_leaves_the_old_log_or_the_snapshot() {
    let id = OffsetAndEpoch::new(100, 7);
    crash_at_each_sync(
        |log| {
            let mut partial = log.create_snapshot(id).unwrap().unwrap();
            partial.append(&snapshot_content(7, None)).unwrap();
            drop(log.install_snapshot(partial));
        },
        |recovered, at| {
            let installed = recovered.latest_snapshot() == Some(id);
            let expected = if installed { (100, 100) } else { (0, 160) };
            assert_eq!((recovered.log_start.0, recovered.end.0), expected, "{at}");
        },
    );
}

#[test]
fn an_interrupted_snapshot_is_complete_or_missing() {
    let id = OffsetAndEpoch::new(100, 1);
    crash_at_each_sync(
        |log| {
            let mut partial = log.create_snapshot(id).unwrap().unwrap();
            partial.append(&snapshot_content(1, None)).unwrap();
            drop(log.publish_snapshot(partial));
        },
        |recovered, at| {
            assert_eq!(recovered.end, Offset(160), "{at}");
            let is_invalid = |note: &RepairNote| matches!(note, RepairNote::InvalidSnapshot { .. });
            assert!(!recovered.notes.iter().any(is_invalid), "{at}");
        },
    );
}
