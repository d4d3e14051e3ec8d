//! What a replica writes and syncs, and what the suite for logs finds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use quorate_types::{ErrorCode, LeaderEpoch, MonoTime, Offset, Violation};

use super::replication::{EPOCH, assign, assign_copy, fetch, following, leading, log, replica};
use super::trimming::{TrimmedLog, position};
use crate::replicas::conformance::{ReplicaLogProperty, ReplicaLogSuite};
use crate::replicas::*;

/// Keeps its appends in memory until a sync.
#[derive(Default)]
struct BufferedLog {
    disk: Rc<RefCell<TrimmedLog>>,
    memory: TrimmedLog,
    append_count: usize,
    /// An append stores this many entries, and then fails with `ResourceBusy`.
    busy_after: Option<usize>,
}

impl BufferedLog {
    fn open(disk: &Rc<RefCell<TrimmedLog>>) -> BufferedLog {
        BufferedLog { disk: disk.clone(), memory: disk.borrow().clone(), ..Default::default() }
    }

    fn store(&mut self, position: LogPosition) -> io::Result<()> {
        self.disk.borrow_mut().store(position)?;
        self.memory.store(position)
    }
}

impl ReplicaLog for BufferedLog {
    fn start(&self) -> LogPosition {
        self.memory.start
    }

    fn checkpoint(&self) -> Option<LogPosition> {
        self.memory.checkpoint
    }

    fn accepts_gaps(&self) -> bool {
        self.memory.accepts_gaps
    }

    fn end(&self) -> Offset {
        self.memory.end()
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.memory.epoch_at(offset)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.memory.read(from, max_bytes)
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        self.append_count += 1;
        self.memory.append(&entries[..self.busy_after.unwrap_or(entries.len())])?;
        self.busy_after.map_or(Ok(()), |_| Err(io::ErrorKind::ResourceBusy.into()))
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        self.memory.truncate(end)
    }

    fn trim(&mut self, start: LogPosition) -> io::Result<()> {
        self.disk.borrow_mut().trim(start)?;
        self.memory.trim(start)
    }

    fn reset(&mut self, start: LogPosition) -> io::Result<()> {
        self.memory.reset(start)?;
        self.sync()
    }

    fn sync(&mut self) -> io::Result<()> {
        self.disk.replace(self.memory.clone());
        Ok(())
    }
}

#[test]
fn a_leaders_batch_and_a_fetch_response_are_one_append_each() {
    let mut leader = replica(BufferedLog::default(), leading(EPOCH));
    let mut follower = replica(BufferedLog::default(), following());
    assert!(leader.append_all([]).unwrap().is_empty());
    let appended = leader.append_all(vec!["blob".into(); 100]).unwrap();
    assert!(appended.iter().map(|entry| entry.offset.0).eq(0..100));

    for _ in 0..2 {
        let (_, request) = follower.fetch_request().unwrap();
        follower
            .handle_fetch_response(leader.handle_fetch(MonoTime::ZERO, request, 1 << 20))
            .unwrap();
    }
    assert_eq!(follower.high_watermark(), Offset(100));
    assert_eq!([leader.log().append_count, follower.log().append_count], [1, 1]);
}

fn unfinished_copy(log: BufferedLog, role: ReplicaRole) -> PartitionReplica<BufferedLog> {
    let mut copy = replica(log, ReplicaRole::Idle);
    assign_copy(&mut copy, EPOCH, role, true);
    copy
}

#[test]
fn a_replica_that_is_being_added_syncs_when_it_reaches_the_high_watermark() {
    let mut leader = replica(BufferedLog::default(), leading(EPOCH));
    drop(leader.append_all(vec!["blob".into(); 3]).unwrap());
    let disk = Rc::default();
    let mut copy = unfinished_copy(BufferedLog::open(&disk), following());

    let mut synced_ends = Vec::new();
    for _ in 0..3 {
        let (_, request) = copy.fetch_request().unwrap();
        let entries = leader.log().read(request.offset, 1).unwrap()[..1].to_vec();
        let result = Ok(FetchedData::Entries { entries, high_watermark: Offset(2) });
        copy.handle_fetch_response(ReplicaFetchResponse { request, result }).unwrap();
        synced_ends.push(disk.borrow().end().0);
    }
    assert_eq!(synced_ends, [0, 2, 3]);
}

#[test]
fn a_replica_that_is_being_added_syncs_what_an_earlier_process_has_copied() {
    for role in [following(), ReplicaRole::Idle] {
        let disk = Rc::default();
        let mut reopened = BufferedLog::open(&disk);
        reopened.append(&log(&[0, 0])).unwrap();

        drop(unfinished_copy(reopened, role));
        assert_eq!(disk.borrow().end(), Offset(2));
    }
}

#[test]
fn an_unfinished_copy_that_is_elected_syncs_before_it_leads() {
    let disk = Rc::default();
    let mut copy = unfinished_copy(BufferedLog::open(&disk), following());
    let (_, request) = copy.fetch_request().unwrap();
    let result = Ok(FetchedData::Entries { entries: log(&[0, 0]), high_watermark: Offset(9) });
    copy.handle_fetch_response(ReplicaFetchResponse { request, result }).unwrap();
    assert_eq!(disk.borrow().end(), Offset::ZERO);

    assign(&mut copy, EPOCH + 1, leading(EPOCH + 1));
    assert_eq!(disk.borrow().end(), Offset(2));
}

#[test]
fn a_busy_log_stays_online_only_if_it_has_kept_nothing() {
    for kept in [0, 1] {
        let log = BufferedLog { busy_after: Some(kept), ..Default::default() };
        let mut leader = replica(log, leading(EPOCH));
        assert_eq!(
            leader.append_all(vec!["blob".into(); 2]).err(),
            Some(ErrorCode::KafkaStorageError)
        );
        assert_eq!(leader.directory().is_intact(), kept == 0);
    }
}

#[test]
fn a_crash_after_a_checkpoint_keeps_the_entries_before_it() {
    const EPOCHS: [i32; 3] = [1, 1, 1];
    for is_install in [false, true] {
        // Only the first entry is synced. The leader lacks the last entry, and so the checkpoint.
        let disk = Rc::new(RefCell::new(TrimmedLog::new(&[1], 0, Some(0))));
        let memory = TrimmedLog::new(&EPOCHS, 0, Some(3));
        let mut follower = replica(BufferedLog { memory, ..BufferedLog::open(&disk) }, following());
        let mut leader = replica(TrimmedLog::new(&[1, 1], 0, Some(2)), leading(EPOCH));

        let at = position(&EPOCHS, 2);
        if is_install {
            let needed = follower.handle_fetch_response(fetch(&mut leader, &follower));
            follower.install_snapshot(needed.unwrap().unwrap(), at, |log| log.store(at)).unwrap();
        } else {
            follower.save_checkpoint(at, |log| log.store(at)).unwrap();
        }

        let restarted = replica(BufferedLog::open(&disk), following());
        assert!(restarted.log().memory.entries.starts_with(&log(&[1, 1])));
    }
}

/// Runs the suite on copies of `empty`, which `damage` changes at each opening.
fn check_log(
    empty: TrimmedLog,
    damage: fn(&mut TrimmedLog),
) -> Result<(), Violation<ReplicaLogProperty>> {
    let mut suite = ReplicaLogSuite::new();
    if empty.checkpoint.is_some() {
        suite = suite.checkpoints(BufferedLog::store);
    }

    let mut disks = BTreeMap::new();
    suite.check(|name| {
        let disk = disks.entry(name.to_owned()).or_insert(Rc::new(RefCell::new(empty.clone())));
        damage(&mut disk.borrow_mut());
        Ok(BufferedLog::open(disk))
    })
}

#[test]
fn the_suite_accepts_a_log_that_loses_only_unsynced_entries() {
    for (checkpoint, accepts_gaps) in [(None, false), (Some(0), false), (None, true)] {
        check_log(TrimmedLog { accepts_gaps, ..TrimmedLog::new(&[], 0, checkpoint) }, |_| ())
            .unwrap();
    }
}

/// Has only the required methods.
#[derive(Clone, Default)]
struct MinimalLog(Rc<RefCell<Vec<LogEntry>>>);

impl ReplicaLog for MinimalLog {
    fn end(&self) -> Offset {
        self.0.borrow().end()
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.0.borrow().epoch_at(offset)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.0.borrow().read(from, max_bytes)
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        ReplicaLog::append(&mut *self.0.borrow_mut(), entries)
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        ReplicaLog::truncate(&mut *self.0.borrow_mut(), end)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_suite_requires_no_reset_from_a_log_that_never_trims() {
    let mut disks = BTreeMap::<String, MinimalLog>::new();
    ReplicaLogSuite::new()
        .syncs_appends()
        .check(|name| Ok(disks.entry(name.to_owned()).or_default().clone()))
        .unwrap();
}

#[test]
fn the_suite_names_what_a_reopening_loses() {
    use ReplicaLogProperty::*;

    let check = |property, damage| {
        let violation = check_log(TrimmedLog::new(&[], 0, Some(0)), damage).unwrap_err();
        assert_eq!(violation.property, property, "{violation}");
        assert!(violation.case.lines().count() <= 10, "{violation}");
    };

    check(Start, |log| {
        let middle = log.entries.get(log.entries.len() / 2).map(LogPosition::after);
        log.trim(middle.unwrap_or(log.start)).unwrap();
    });
    check(Start, |log| log.start.last_epoch = None);
    check(End, |log| drop(log.entries.pop()));
    check(Entries, |log| log.entries.iter_mut().for_each(|entry| entry.data.truncate(65_535)));
    check(Checkpoint, |log| log.checkpoint = Some(log.start));
}

#[test]
fn the_suite_finds_faults_that_need_a_large_entry_or_thousands_of_entries() {
    let check = |damage| check_log(TrimmedLog::new(&[], 0, Some(0)), damage).unwrap_err().property;

    let cut_at_one_mib =
        check(|log| log.entries.iter_mut().for_each(|entry| entry.data.truncate(1 << 20)));
    assert_eq!(cut_at_one_mib, ReplicaLogProperty::Entries);
    assert_eq!(check(|log| log.entries.truncate(4096)), ReplicaLogProperty::End);
}

#[test]
fn closing_a_replica_syncs_its_log() {
    let mut leader = replica(BufferedLog::default(), leading(EPOCH));
    drop(leader.append("blob".into()).unwrap());
    leader.close().unwrap();
    assert_eq!(leader.log().disk.borrow().end(), Offset(1));
}
