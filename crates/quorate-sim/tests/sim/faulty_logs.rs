//! The simulator with data finds the mistakes of a user's log.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use quorate_broker::replicas::*;
use quorate_metadata::PartitionId;
use quorate_sim::data::{self, Replication};
use quorate_sim::{InvariantViolation, RunOptions};
use quorate_storage::vfs::{OpenMode, Vfs, VfsFile};
use quorate_types::{LeaderEpoch, Offset};

const NO_MISTAKE: u8 = 0;
const TRUNCATES_TOO_LITTLE: u8 = 1;
const SKIPS_SYNC: u8 = 2;
const DROPS_OLDER_HALF: u8 = 3;
const IGNORES_REMOVALS: u8 = 4;

/// Keeps its entries in memory, and writes all of them at each sync.
struct Log {
    mistake: u8,
    file: Arc<dyn VfsFile>,
    start: LogPosition,
    entries: Vec<LogEntry>,
}

impl ReplicaLog for Log {
    fn start(&self) -> LogPosition {
        self.start
    }

    fn end(&self) -> Offset {
        self.entries.end()
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.entries.epoch_at(offset)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.entries.read(from, max_bytes)
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        self.entries.extend_from_slice(entries);
        Ok(())
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        self.entries.truncate(end.0 as usize + usize::from(self.mistake == TRUNCATES_TOO_LITTLE));
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.truncate(0)?;
        self.file.write_at(0, &serde_json::to_vec(&self.entries)?)?;
        if self.mistake == SKIPS_SYNC { Ok(()) } else { self.file.sync() }
    }
}

struct Storage<const MISTAKE: u8> {
    files: Arc<dyn Vfs>,
    replicas: BTreeMap<PartitionId, PartitionReplica<Log>>,
}

impl<const MISTAKE: u8> ReplicaStorage for Storage<MISTAKE> {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        assigned: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let exists = |id: &PartitionId| self.files.exists(&directory.path().join(id.to_string()));
        Ok(assigned.iter().copied().filter(exists).collect())
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        let AssignedReplica { partition, directory, .. } = assigned;
        if !self.replicas.contains_key(partition) {
            let path = directory.path().join(partition.to_string());
            let file = self.files.open(&path, OpenMode::Write)?;
            let entries = serde_json::from_slice(&self.files.read_all(&path, u64::MAX)?);
            let entries: Vec<LogEntry> = entries.unwrap_or_default();
            let dropped = entries.get(entries.len() / 2).filter(|_| MISTAKE == DROPS_OLDER_HALF);
            let start = dropped.map(LogPosition::after).unwrap_or_default();
            let log = Log { mistake: MISTAKE, file, start, entries };
            self.replicas.insert(*partition, PartitionReplica::new(*partition, directory, log));
        }

        self.replicas.get_mut(partition).unwrap().assign(assigned);
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        directory: &ReplicaDirectory,
        _: RemovalReason,
    ) -> io::Result<()> {
        if MISTAKE == IGNORES_REMOVALS {
            return Ok(());
        }
        self.replicas.remove(&id);
        self.files.remove(&directory.path().join(id.to_string()))
    }

    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        self.replicas.values_mut().try_for_each(PartitionReplica::close)?;
        self.files.sync_dir(directory.path())
    }
}

impl<const MISTAKE: u8> Replication for Storage<MISTAKE> {
    type Storage = Self;
    type Log = Log;

    fn new_storage(files: Arc<dyn Vfs>) -> Self {
        Storage { files, replicas: BTreeMap::new() }
    }

    fn with_replica<T>(
        storage: &mut Self,
        partition: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<Log>) -> T,
    ) -> Option<T> {
        storage.replicas.get_mut(&partition).map(action)
    }
}

/// The first violation of a log with this mistake. A correct log must pass the same history.
fn first_violation<const MISTAKE: u8>() -> InvariantViolation {
    let mut options = RunOptions::default();
    options.steps = 10;
    for seed in 1..=100 {
        if let Some(violation) = data::run::<Storage<MISTAKE>>(seed, options).violation {
            println!("seed {seed}: {violation}");
            assert_eq!(data::run::<Storage<NO_MISTAKE>>(seed, options).violation, None);
            return violation;
        }
    }
    panic!("no history has found the mistake");
}

#[test]
fn a_log_that_truncates_too_little_is_found() {
    let violation = first_violation::<TRUNCATES_TOO_LITTLE>();
    assert!(violation.detail.contains("after a truncation to"), "{violation}");
}

#[test]
fn a_log_that_skips_its_sync_at_a_clean_stop_is_found() {
    let violation = first_violation::<SKIPS_SYNC>();
    assert_eq!(violation.invariant, "a clean stop loses no entry", "{violation}");
}

#[test]
fn a_log_that_drops_its_older_half_at_each_start_is_found() {
    let violation = first_violation::<DROPS_OLDER_HALF>();
    assert!(violation.invariant.contains("removes only what was trimmed"), "{violation}");
}

#[test]
fn a_storage_that_ignores_removals_is_found() {
    assert_eq!(first_violation::<IGNORES_REMOVALS>().invariant, "`remove` closes a replica");
}
