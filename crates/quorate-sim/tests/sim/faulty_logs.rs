//! The simulator with data finds the mistakes of a user's log and storage.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_broker::replicas::*;
use quorate_metadata::PartitionId;
use quorate_sim::data::{self, Replication};
use quorate_sim::{InvariantViolation, RunOptions};
use quorate_storage::vfs::{OpenMode, Vfs, VfsFile};
use quorate_types::{DiskSpace, LeaderEpoch, Offset, TopicId};

use self::Mistake::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mistake {
    Nothing,
    TruncatesTooLittle,
    SkipsSync,
    DropsOlderHalf,
    IgnoresRemovals,
    KeepsFirstRole,
    SkipsClose,
    ClosesWithoutDirectorySync,
    HidesUnassigned,
    DeletesUnassigned,
    DeletesForeignFiles,
    ReturnsOneCopy,
    RepairsAfterCleanStop,
    CutsBeforeReporting,
    NeedsFileToRemove,
    QuarantinesOnlyOpenLogs,
    KeepsRemovedOpen,
    RecoversQuarantined,
    AlwaysQuarantines,
    DeletesUnknown,
    QuarantinesWithoutClose,
    QuarantinesUnsyncedCopy,
    OverwritesQuarantine,
    NeverSyncsRemoval,
    MeasuresInSortedOrder,
    MeasuresConstantSpace,
    SplitsAtFirstDash,
    HidesFailedSyncs,
    /// The replica fails its directory, so this does no harm.
    IgnoresErrorsOfClose,
    /// No mistake: each append is synced, and the file is padded with zeros.
    GrowsInBlocks,
}

thread_local! {
    static MISTAKE: Cell<Mistake> = const { Cell::new(Nothing) };
    /// Whether the mistake spares the fixed stories, so that the random histories must find it.
    static SPARES_STORIES: Cell<bool> = const { Cell::new(false) };
}

fn mistake_in(directory: &ReplicaDirectory) -> Mistake {
    let is_spared = SPARES_STORIES.get() && directory.path().starts_with("/duties");
    if is_spared { Nothing } else { MISTAKE.get() }
}

/// Keeps its entries in memory, and writes all of them at each sync.
struct Log {
    mistake: Mistake,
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
        if self.mistake == GrowsInBlocks { self.sync() } else { Ok(()) }
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        self.entries.truncate(end.0 as usize + usize::from(self.mistake == TruncatesTooLittle));
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(&self.entries)?;
        if self.mistake == GrowsInBlocks {
            bytes.resize(bytes.len().next_multiple_of(4096), 0);
        }

        self.file.truncate(0)?;
        self.file.write_at(0, &bytes)?;
        match self.mistake {
            SkipsSync => Ok(()),
            HidesFailedSyncs => self.file.sync().or(Ok(())),
            _ => self.file.sync(),
        }
    }
}

struct Storage {
    files: Arc<dyn Vfs>,
    replicas: BTreeMap<PartitionId, PartitionReplica<Log>>,
    found: BTreeSet<PartitionId>,
}

fn log_path(id: PartitionId, directory: &ReplicaDirectory) -> PathBuf {
    directory.path().join(format!("{id}.log"))
}

fn parse_name(name: &str) -> Option<PartitionId> {
    let name = name.strip_suffix(".log")?;
    let parts = if MISTAKE.get() == SplitsAtFirstDash {
        name.split_once('-')
    } else {
        name.rsplit_once('-')
    };
    let (topic, index) = parts?;
    Some(PartitionId::new(TopicId(topic.parse().ok()?), index.parse().ok()?))
}

impl Storage {
    fn open(&self, id: PartitionId, directory: &ReplicaDirectory) -> io::Result<Log> {
        let mistake = mistake_in(directory);
        let path = log_path(id, directory);
        let file = self.files.open(&path, OpenMode::Write)?;
        let mut bytes = self.files.read_all(&path, u64::MAX)?;
        while mistake == GrowsInBlocks && bytes.last() == Some(&0) {
            bytes.pop();
        }

        let may_repair =
            !directory.was_closed_cleanly() || matches!(mistake, RepairsAfterCleanStop | SkipsSync);
        let entries: Vec<LogEntry> = match serde_json::from_slice(&bytes) {
            Err(_) if bytes.is_empty() || may_repair => Vec::new(),
            Err(error) if mistake == CutsBeforeReporting => {
                file.truncate(0)?;
                return Err(error.into());
            }
            parsed => parsed?,
        };
        let dropped = entries.get(entries.len() / 2).filter(|_| mistake == DropsOlderHalf);
        let start = dropped.map(LogPosition::after).unwrap_or_default();
        Ok(Log { mistake, file, start, entries })
    }

    fn quarantine(&self, id: PartitionId, directory: &ReplicaDirectory) -> io::Result<()> {
        let mistake = mistake_in(directory);
        let path = log_path(id, directory);
        let mut strays = (1..).map(|number| path.with_extension(format!("log.{number}-stray")));
        let stray =
            strays.find(|stray| mistake == OverwritesQuarantine || !self.files.exists(stray));
        let stray = stray.unwrap();

        if mistake == QuarantinesUnsyncedCopy {
            let bytes = self.files.read_all(&path, u64::MAX)?;
            self.files.open(&stray, OpenMode::Write)?.write_at(0, &bytes)?;
            return self.files.remove(&path);
        }
        self.files.rename(&path, &stray)
    }
}

impl ReplicaStorage for Storage {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        assigned: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let mut found = Vec::new();
        for file in self.files.list(directory.path())? {
            let path = directory.path().join(&file.name);
            match (mistake_in(directory), parse_name(&file.name)) {
                (HidesUnassigned, Some(id)) if !assigned.contains(&id) => {}
                (DeletesUnassigned, Some(id)) if !assigned.contains(&id) => {
                    self.files.remove(&path)?;
                    found.push(id);
                }
                (ReturnsOneCopy, Some(id)) if !self.found.insert(id) => {}
                (DeletesForeignFiles, None) if !file.is_dir => self.files.remove(&path)?,
                (RecoversQuarantined, None) => {
                    found.extend(parse_name(file.name.trim_end_matches(".1-stray")))
                }
                (_, id) => found.extend(id),
            }
        }
        Ok(found)
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        let AssignedReplica { partition, directory, .. } = assigned;
        if !self.replicas.contains_key(partition) {
            let log = self.open(*partition, directory)?;
            self.replicas.insert(*partition, PartitionReplica::new(*partition, directory, log));
        } else if mistake_in(directory) == KeepsFirstRole {
            return Ok(());
        }

        self.replicas.get_mut(partition).unwrap().assign(assigned);
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        directory: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        let mistake = mistake_in(directory);
        let is_unopened = reason == RemovalReason::Unknown && !self.replicas.contains_key(&id);
        if mistake == IgnoresRemovals || (mistake == QuarantinesOnlyOpenLogs && is_unopened) {
            return Ok(());
        }
        if mistake != KeepsRemovedOpen
            && let Some(mut replica) = self.replicas.remove(&id)
            && mistake != QuarantinesWithoutClose
        {
            replica.close()?;
        }

        let path = log_path(id, directory);
        if !self.files.exists(&path) && mistake != NeedsFileToRemove {
            return Ok(());
        }
        if (reason == RemovalReason::Unknown && mistake != DeletesUnknown)
            || mistake == AlwaysQuarantines
        {
            self.quarantine(id, directory)?;
        } else {
            self.files.remove(&path)?;
        }
        if mistake == NeverSyncsRemoval { Ok(()) } else { self.files.sync_dir(directory.path()) }
    }

    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        let mistake = mistake_in(directory);
        if [HidesFailedSyncs, IgnoresErrorsOfClose].contains(&mistake) {
            self.replicas.values_mut().for_each(|replica| drop(replica.close()));
            return self.files.sync_dir(directory.path()).or(Ok(()));
        }
        if mistake != SkipsClose {
            self.replicas.values_mut().try_for_each(PartitionReplica::close)?;
        }
        if mistake == ClosesWithoutDirectorySync {
            Ok(())
        } else {
            self.files.sync_dir(directory.path())
        }
    }

    fn measure(
        &mut self,
        directory: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let mut replicas = replicas.to_vec();
        let mut space = self.files.space(directory.path())?;
        match mistake_in(directory) {
            MeasuresInSortedOrder => replicas.sort(),
            MeasuresConstantSpace => space = Some(DiskSpace::of_share(1 << 30, 0)),
            _ => {}
        }

        let size = |id: &PartitionId| self.files.file_size(&log_path(*id, directory));
        let replica_bytes = replicas.iter().map(size).collect::<io::Result<_>>()?;
        Ok(space.map(|space| DirectoryUsage { space, replica_bytes }))
    }
}

struct Simulated<const CAN_QUARANTINE: bool>;

impl<const QUARANTINES: bool> Replication for Simulated<QUARANTINES> {
    type Storage = Storage;
    type Log = Log;

    const CAN_QUARANTINE: bool = QUARANTINES;

    fn new_storage(files: Arc<dyn Vfs>) -> Storage {
        Storage { files, replicas: BTreeMap::new(), found: BTreeSet::new() }
    }

    fn with_replica<T>(
        storage: &mut Storage,
        partition: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<Log>) -> T,
    ) -> Option<T> {
        storage.replicas.get_mut(&partition).map(action)
    }
}

fn run<const CAN_QUARANTINE: bool>(
    mistake: Mistake,
    seed: u64,
    steps: u32,
) -> Option<InvariantViolation> {
    MISTAKE.set(mistake);
    let mut options = RunOptions::default();
    options.steps = steps;
    data::run::<Simulated<CAN_QUARANTINE>>(seed, options).violation
}

/// The first violation in a random history. A correct log must pass the same history.
fn first_violation(mistake: Mistake) -> InvariantViolation {
    SPARES_STORIES.set(true);
    for seed in 1..=100 {
        if let Some(violation) = run::<true>(mistake, seed, 10) {
            println!("seed {seed}: {violation}");
            assert_eq!(run::<true>(Nothing, seed, 10), None);
            return violation;
        }
    }
    panic!("no history has found the mistake");
}

#[test]
fn a_log_that_truncates_too_little_is_found() {
    let violation = first_violation(TruncatesTooLittle);
    assert!(violation.detail.contains("after a truncation to"), "{violation}");
}

#[test]
fn a_log_that_skips_its_sync_at_a_clean_stop_is_found() {
    let violation = first_violation(SkipsSync);
    assert_eq!(violation.invariant, "a clean stop loses no entry", "{violation}");
}

#[test]
fn a_log_that_drops_its_older_half_at_each_start_is_found() {
    let violation = first_violation(DropsOlderHalf);
    assert!(violation.invariant.contains("removes only what was trimmed"), "{violation}");
}

#[test]
fn a_storage_that_ignores_removals_is_found() {
    assert_eq!(first_violation(IgnoresRemovals).invariant, "`remove` closes a replica");
}

#[test]
fn each_neglected_duty_of_a_storage_is_named() {
    for (mistake, duty) in [
        (KeepsFirstRole, "`assign` gives a replica its role"),
        (SkipsClose, "`close` stops the writes"),
        (SkipsSync, "makes all records durable"),
        (ClosesWithoutDirectorySync, "makes all records durable"),
        (HidesFailedSyncs, "`close` reports a failed sync"),
        (SplitsAtFirstDash, "`recover` returns the ids"),
        (HidesUnassigned, "returns unassigned replicas"),
        (DeletesUnassigned, "leaves them alone"),
        (DeletesForeignFiles, "ignores the metadata log"),
        (ReturnsOneCopy, "returns each copy"),
        (RepairsAfterCleanStop, "damage after a clean stop"),
        (CutsBeforeReporting, "damage after a clean stop"),
        (NeedsFileToRemove, "was never assigned"),
        (QuarantinesOnlyOpenLogs, "was never assigned"),
        (IgnoresRemovals, "stopped and gone"),
        (KeepsRemovedOpen, "stopped and gone"),
        (RecoversQuarantined, "stopped and gone"),
        (AlwaysQuarantines, "`remove` deletes"),
        (DeletesUnknown, "`remove` quarantines"),
        (QuarantinesWithoutClose, "`remove` quarantines"),
        (QuarantinesUnsyncedCopy, "`remove` quarantines"),
        (OverwritesQuarantine, "overwrites nothing"),
        (NeverSyncsRemoval, "a removal is durable"),
        (MeasuresInSortedOrder, "`measure`"),
        (MeasuresConstantSpace, "`measure`"),
    ] {
        let violation = run::<true>(mistake, 1, 0).unwrap_or_else(|| panic!("{mistake:?} passes"));
        assert!(violation.invariant.contains(duty), "{mistake:?}: {violation}");
    }
}

#[test]
fn a_storage_can_waive_the_quarantine_but_no_other_duty() {
    assert_eq!(run::<false>(DeletesUnknown, 1, 0), None);
    assert!(run::<false>(NeverSyncsRemoval, 1, 0).is_some());
}

#[test]
fn a_replica_that_cannot_sync_when_it_closes_fails_its_directory() {
    assert_eq!(run::<true>(IgnoresErrorsOfClose, 1, 0), None);
}

#[test]
fn a_log_that_grows_in_blocks_passes_a_run_with_the_repair() {
    MISTAKE.set(GrowsInBlocks);
    let mut options = RunOptions::default();
    options.steps = 0;
    options.has_repair = true;
    for seed in 1..=2 {
        let report = data::run::<Simulated<true>>(seed, options);
        assert!(report.violation.is_none(), "{report}");
    }
}
