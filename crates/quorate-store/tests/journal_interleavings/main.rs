//! Interleaves a journal's append, its flushes, a truncation and a power failure at each lock.
//!
//! The simulator runs each job whole. This test compiles the log's own modules with the locks of a
//! seeded scheduler instead, and prints the schedule of a failure.
#![expect(dead_code, unused_imports, unreachable_pub, reason = "only a part of the crate is here")]

extern crate self as parking_lot;

#[path = "../../src/backup_messages.rs"]
mod backup_messages;
#[path = "../../src/codec.rs"]
mod codec;
#[path = "../../src/epochs.rs"]
mod epochs;
#[path = "../../src/history.rs"]
mod history;
#[path = "../../src/io_errors.rs"]
mod io_errors;
#[path = "../../src/log/mod.rs"]
mod log;
#[path = "../../src/receipt.rs"]
mod receipt;
#[path = "../../src/requests.rs"]
mod requests;
#[path = "../../src/unreadable.rs"]
mod unreadable;
#[path = "../../src/user_state.rs"]
mod user_state;
#[path = "../../src/watermarks/mod.rs"]
mod watermarks;
#[path = "../../src/writers.rs"]
mod writers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use quorate_broker::replicas::{LogEntry, ReplicaLog, conformance};
use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{Crash, MemVfs, Vfs};
use quorate_types::{LeaderEpoch, Offset, TopicId, Uuid};
use shuttle::rand::{Rng, thread_rng};
use shuttle::scheduler::RandomScheduler;
use shuttle::{Runner, thread};

use self::log::{Journal, JournalFile, LogFile, LogFiles, LogSync, SegmentLog};
use self::watermarks::{WatermarkSlot, Watermarks};

const PARTITION: PartitionId = PartitionId { topic: TopicId(Uuid::from_bytes([1; 16])), index: 0 };

/// Takes the place of `parking_lot::Mutex`.
#[derive(Debug, Default)]
struct Mutex<T>(shuttle::sync::Mutex<T>);

impl<T> Mutex<T> {
    fn new(value: T) -> Mutex<T> {
        Mutex(shuttle::sync::Mutex::new(value))
    }

    fn lock(&self) -> shuttle::sync::MutexGuard<'_, T> {
        self.0.lock().unwrap()
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Mutex<T> {
        Mutex::new(value)
    }
}

/// What the threads have done so far. Reading or setting these lets no other thread run.
#[derive(Default)]
struct Progress {
    is_third_entry_synced: AtomicBool,
    has_begun_cut: AtomicBool,
    has_cut: AtomicBool,
    is_replaced: AtomicBool,
}

/// All entries have the same length, so a replayed one would be a valid record.
fn entry(offset: i64, epoch: i32) -> LogEntry {
    let data = vec![b'a' + epoch as u8; 50].into();
    LogEntry { offset: Offset(offset), end: Offset(offset + 1), epoch: LeaderEpoch(epoch), data }
}

/// Replays the journal, and opens the log as after a crash.
fn start(disk: &MemVfs) -> (Arc<Journal>, SegmentLog) {
    let (vfs, directory) = (Arc::new(disk.clone()), conformance::directory("/data", false));
    vfs.create_dir_all(directory.path()).unwrap();
    let watermarks = Watermarks::open(vfs.clone(), &directory, &BTreeSet::new()).unwrap();
    let journal = Arc::new(Journal::open(vfs.clone(), &watermarks, 1).unwrap());
    journal.on_measured(None);

    let names = vfs.list(directory.path()).unwrap();
    let mut files = LogFiles::new(vfs, directory.path(), PARTITION);
    files.existing.extend(names.iter().filter_map(|entry| Some(LogFile::parse(&entry.name)?.1)));
    let watermark = WatermarkSlot::new(Arc::new(watermarks), PARTITION, LogTrust::Intact);
    let mut log = SegmentLog::open(&mut files, watermark, None).unwrap();
    log.use_journal(journal.clone()).unwrap();
    (journal, log)
}

/// Appends an entry, and admits its sync to a new file of the journal.
fn admit(journal: &Journal, log: &mut SegmentLog, offset: i64) -> (Arc<JournalFile>, LogSync) {
    log.append(&[entry(offset, 0)]).unwrap();
    let (file, sync) = (journal.begin_file().unwrap(), log.begin_sync().unwrap());
    assert!(journal.admit(&file, PARTITION, &sync));
    (file, sync)
}

/// A random scheduler alone would rarely let one thread fall far behind.
fn pause(max_steps: u32) {
    (0..thread_rng().gen_range(0..max_steps)).for_each(|_| thread::yield_now());
}

fn run_schedule() {
    let disk = MemVfs::new();
    let (journal, mut log) = start(&disk);
    log.append(&[entry(0, 0)]).and_then(|()| log.sync()).unwrap();
    let (older, sync) = admit(&journal, &mut log, 1);
    log.complete_sync(journal.append(&older, vec![(PARTITION, sync)]).finished.remove(0).1);
    let (newer, sync) = admit(&journal, &mut log, 2);

    let cut = thread_rng().gen_range(1..=2);
    let progress = Progress::default();
    thread::scope(|scope| {
        // The errors of these threads come from the power failure, or from the cut.
        scope.spawn(|| {
            pause(100);
            journal.flush(&older, PARTITION)
        });
        scope.spawn(|| {
            pause(60);
            let appended = journal.append(&newer, vec![(PARTITION, sync)]);
            let is_synced = appended.refused.into_iter().all(|(_, sync)| sync.run().is_ok());
            progress.is_third_entry_synced.store(is_synced, Relaxed);
            pause(100);
            journal.flush(&newer, PARTITION)
        });
        scope.spawn(|| {
            pause(20);
            progress.has_begun_cut.store(true, Relaxed);
            log.truncate(Offset(cut))?;
            progress.has_cut.store(true, Relaxed);
            log.append(&[entry(cut, 1)])?;
            log.sync().map(|()| progress.is_replaced.store(true, Relaxed))
        });

        pause(150);
        disk.crash(Crash::LoseUnsynced);
        let Progress { is_third_entry_synced, has_begun_cut, has_cut, is_replaced } = &progress;
        let allowed: &[&[i32]] = match (cut, has_begun_cut.load(Relaxed)) {
            (1, _) if is_replaced.load(Relaxed) => &[&[0, 1]],
            (2, _) if is_replaced.load(Relaxed) => &[&[0, 0, 1]],
            (1, _) if has_cut.load(Relaxed) => &[&[0], &[0, 1]],
            (2, _) if has_cut.load(Relaxed) => &[&[0, 0], &[0, 0, 1]],
            (1, true) => &[&[0], &[0, 0], &[0, 0, 0]],
            (_, false) if is_third_entry_synced.load(Relaxed) => &[&[0, 0, 0]],
            _ => &[&[0, 0], &[0, 0, 0]],
        };

        let (_, log) = start(&disk.copy());
        assert_eq!(log.cause_of_rest(), None);
        let entries = log.read(Offset::ZERO, usize::MAX).unwrap();
        let epochs = Vec::from_iter(entries.iter().map(|entry| entry.epoch.0));
        assert!(
            allowed.contains(&&epochs[..]),
            "the log has the epochs {epochs:?} after a cut at {cut}"
        );
    });
}

#[test]
fn no_schedule_loses_a_synced_entry_or_brings_a_truncated_one_back() {
    Runner::new(RandomScheduler::new_from_seed(1, 3000), Default::default()).run(run_schedule);
}
