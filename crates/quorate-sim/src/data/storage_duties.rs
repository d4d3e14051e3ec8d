//! A fixed story for each duty of a [`ReplicaStorage`], on a simulated disk and without a cluster.
//!
//! A story demands only what the trait's documentation states, and assumes nothing about the format
//! of the files.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_broker::replicas::{
    DirectoryUsage, LogEntry, RemovalReason, ReplicaDirectory, ReplicaLog, ReplicaStorage,
    conformance,
};
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{Crash, MemVfs, OpenMode, Vfs, replace_file};
use quorate_types::{LeaderEpoch, NodeId, Offset, Rng, TopicId, catch_panic};

use super::brokers::LARGE_DISK;
use super::{ClientWrite, Replication};
use crate::violation::{CheckResult, InvariantViolation};

/// The error describes what the storage has done wrong.
type Outcome<T = ()> = Result<T, String>;

const DIRECTORIES: [&str; 2] = ["/duties/first", "/duties/second"];
const FIRST: usize = 0;
const SECOND: usize = 1;

const BROKER: NodeId = NodeId(1);
const LEADING: &[NodeId] = &[BROKER];
const FOLLOWING: &[NodeId] = &[NodeId(2), BROKER];
const IDLE: &[NodeId] = &[];

/// The entries of a long log. Whatever the format, it has at least one byte for each entry.
const LONG: usize = 40;

const COMBINATIONS: [(bool, bool); 4] =
    [(true, false), (false, false), (true, true), (false, true)];

/// Returns the first duty that the storage neglects. Later stories rely on the earlier duties.
pub(super) fn check<R: Replication>() -> CheckResult {
    let duties: [(_, fn() -> Outcome); 15] = [
        ("`assign` gives a replica its role, and keeps its records", assigns_roles::<R>),
        ("`recover` returns the ids of the replicas", returns_ids::<R>),
        ("`close` stops the writes, and makes all records durable", closes::<R>),
        ("`close` reports a failed sync", reports_failed_close::<R>),
        ("`recover` returns unassigned replicas, and leaves them alone", spares_unassigned::<R>),
        ("`recover` ignores the metadata log", ignores_metadata_log::<R>),
        ("`recover` returns each copy, and `assign` chooses one", returns_each_copy::<R>),
        ("damage after a clean stop is reported, not removed", reports_damage::<R>),
        ("a removed replica is stopped and gone", forgets_removed::<R>),
        (
            "`remove` accepts a replica that has failed or was never assigned",
            removes_unassigned::<R>,
        ),
        ("`remove` deletes the records of a deleted or moved replica", deletes_records::<R>),
        ("`remove` quarantines the records of an unknown replica", quarantines_records::<R>),
        ("a quarantine overwrites nothing", keeps_earlier_quarantine::<R>),
        ("a removal is durable before the next log is used", syncs_removal::<R>),
        ("`measure` reports the bytes of each replica and of the directory", measures::<R>),
    ];
    duties.into_iter().try_for_each(|(duty, story)| {
        let outcome =
            catch_panic(story).unwrap_or_else(|panic| Err(format!("the storage {panic}")));
        outcome.map_err(|detail| InvariantViolation::new(duty, detail))
    })
}

fn assigns_roles<R: Replication>() -> Outcome {
    let mut broker = Broker::<R>::start()?;
    let id = partition(0);
    let written = broker.create(id, FIRST, 3)?;
    broker.finish_background_sync(id);

    for isr in [FOLLOWING, FOLLOWING, IDLE, LEADING] {
        broker.assign(id, FIRST, isr)?;
        let expected = (isr == LEADING, isr == FOLLOWING);
        let role = R::with_replica(&mut broker.storage, id, |replica| {
            (replica.leader_isr(None).is_ok(), replica.fetch_request().is_some())
        });
        require(role == Some(expected), "the replica does not have the role that it was given")?;
        require(broker.entries(id)? == written, "the log has changed with the role")?;
    }
    Ok(())
}

fn closes<R: Replication>() -> Outcome {
    let mut broker = Broker::<R>::start()?;
    let mut logs = Vec::new();
    for directory in [FIRST, SECOND] {
        let id = partition(directory as i32);
        logs.push((id, directory, broker.create(id, directory, 3)?));
    }

    broker.close()?;
    for (id, ..) in &logs {
        require(broker.append(*id, 1).is_err(), "a closed replica has accepted an entry")?;
    }

    broker.files.crash(Crash::LoseUnsynced);
    let found = broker.restart(true, &[partition(0), partition(1)])?;
    for (id, directory, written) in logs {
        let lost =
            "a power failure after `close` has lost a log; sync the files and their directory";
        require(found[directory] == [id], lost)?;
        broker.assign(id, directory, IDLE)?;
        require(broker.entries(id)? == written, lost)?;
    }
    Ok(())
}

/// File names often separate the topic's id from the index by a character that the id can contain.
fn returns_ids<R: Replication>() -> Outcome {
    for text in ["AbcdefghijklmnopqrstuQ", "Abcde-ghij-12-opq_stuQ"] {
        let topic = text.parse().map_err(|_| "the id is invalid")?;
        let id = PartitionId::new(TopicId(topic), 12);
        let mut broker = Broker::<R>::start()?;
        broker.create(id, FIRST, 3)?;

        let found = broker.stop_and_restart(&[id])?;
        let detail = format!("`recover` returns {found:?} for {id}; an id can contain `-` and `_`");
        require(found[FIRST] == [id], &detail)?;
    }
    Ok(())
}

/// After a clean stop, the controller may elect a replica without a comparison.
fn reports_failed_close<R: Replication>() -> Outcome {
    let mut broker = Broker::<R>::start()?;
    let id = partition(0);
    let written = broker.create(id, FIRST, 3)?;

    broker.files.fail_syncs(0, u64::MAX);
    if broker.close().is_err() || broker.directories[FIRST].has_failed() {
        return Ok(());
    }

    broker.files.crash(Crash::LoseUnsynced);
    let found = broker.restart(true, &[id])?;
    let detail = "`close` has succeeded although its sync has failed, and records are lost";
    require(found[FIRST] == [id], detail)?;
    broker.assign(id, FIRST, IDLE)?;
    require(broker.entries(id)? == written, detail)
}

fn spares_unassigned<R: Replication>() -> Outcome {
    let mut broker = Broker::<R>::start()?;
    let id = partition(0);
    let written = broker.create(id, FIRST, 3)?;

    let found = broker.stop_and_restart(&[])?;
    require(found[FIRST] == [id], "a replica that is not in `assigned` was not returned")?;
    require(broker.entries(id).is_err(), "a replica that is not in `assigned` was opened")?;

    broker.stop_and_restart(&[id])?;
    broker.assign(id, FIRST, IDLE)?;
    require(broker.entries(id)? == written, "a replica that was not in `assigned` has lost records")
}

fn ignores_metadata_log<R: Replication>() -> Outcome {
    let mut broker = Broker::<R>::start()?;
    let names = ["meta.properties", "__cluster_metadata-0/00000000000000000000.log"];
    let paths = names.map(|name| Path::new(DIRECTORIES[FIRST]).join(name));
    for path in &paths {
        succeeds("the disk", broker.files.create_dir_all(path.parent().unwrap_or(path)))?;
        succeeds("the disk", replace_file(&broker.files, path, b"metadata"))?;
    }

    let found = broker.stop_and_restart(&[])?;
    require(found[FIRST].is_empty(), "the metadata log was returned as a replica")?;
    let is_intact = |path: &PathBuf| {
        broker.files.read_all(path, u64::MAX).is_ok_and(|bytes| bytes == b"metadata")
    };
    require(paths.iter().all(is_intact), "a file of the broker was changed or removed")
}

fn returns_each_copy<R: Replication>() -> Outcome {
    for chosen in [FIRST, SECOND] {
        // The first directory is offline while the broker creates the replica again.
        let mut broker = Broker::<R>::start()?;
        let id = partition(0);
        let first = broker.create(id, FIRST, 3)?;
        broker.close()?;
        broker.replace_storage();
        succeeds("recover", broker.storage.recover(&broker.directories[SECOND], &[id].into()))?;
        let second = broker.create(id, SECOND, 2)?;
        succeeds("close", broker.storage.close(&broker.directories[SECOND]))?;

        let found = broker.restart(true, &[id])?;
        require(found == [[id], [id]], "the replica was not returned for both directories")?;
        broker.assign(id, chosen, IDLE)?;
        let is_chosen = broker.entries(id)? == [first, second][chosen];
        require(is_chosen, "the log is not the one in the directory that `assign` has named")?;
    }
    Ok(())
}

fn reports_damage<R: Replication>() -> Outcome {
    let mut broker = Broker::<R>::start()?;
    let id = partition(0);
    let written = broker.create(id, FIRST, LONG)?;
    let path = broker.stop_and_damage()?;
    let damaged = succeeds("the disk", broker.files.read_all(&path, u64::MAX))?;

    // Any error tells the broker of the damage.
    if let Ok(found) = broker.restart(true, &[id]) {
        require(found[FIRST] == [id], "the damaged replica was not returned")?;
        if broker.assign(id, FIRST, IDLE).is_ok() {
            let detail = format!(
                "{} has lost its last byte, and the log was cut without an error",
                path.display()
            );
            return require(broker.entries(id)? == written, &detail);
        }
    }

    let is_kept = broker.files.files().iter().any(|(_, bytes)| bytes.starts_with(&damaged));
    require(is_kept, &format!("{} was cut before its damage was reported", path.display()))
}

fn removes_unassigned<R: Replication>() -> Outcome {
    for reason in reasons::<R>() {
        let mut broker = Broker::<R>::start()?;
        broker.create(partition(0), FIRST, 3)?;
        broker.stop_and_restart(&[])?;
        broker.remove(partition(0), FIRST, reason)?;
        let found = broker.stop_and_restart(&[])?;
        require(
            found[FIRST].is_empty(),
            &format!("the replica remains after a removal as {reason:?}"),
        )?;

        // An `assign` that fails, for example without a free descriptor, may not create any file.
        broker.remove(partition(1), FIRST, reason)?;

        broker.create(partition(2), FIRST, LONG)?;
        broker.stop_and_damage()?;
        if broker.restart(true, &[partition(2)]).is_ok() && !broker.directories[FIRST].has_failed()
        {
            // The damage probably fails this call.
            let _ = broker.assign(partition(2), FIRST, IDLE);
            broker.remove(partition(2), FIRST, reason)?;
        }
    }
    Ok(())
}

fn reasons<R: Replication>() -> impl Iterator<Item = RemovalReason> {
    let unknown = R::CAN_QUARANTINE.then_some(RemovalReason::Unknown);
    [RemovalReason::Deleted, RemovalReason::Moved].into_iter().chain(unknown)
}

fn forgets_removed<R: Replication>() -> Outcome {
    for reason in reasons::<R>() {
        let mut broker = Broker::<R>::start()?;
        let [removed, kept] = [partition(1), partition(10)];
        broker.create(removed, FIRST, 3)?;
        broker.checkpoint_and_trim(removed);
        let written = broker.create(kept, FIRST, 3)?;

        broker.remove(removed, FIRST, reason)?;
        let is_stopped = broker.append(removed, 1).is_err();
        require(is_stopped, &format!("the replica accepts entries after a removal as {reason:?}"))?;

        let found = broker.stop_and_restart(&[removed, kept])?;
        let detail =
            format!("after {removed} was removed as {reason:?}, `recover` returns {found:?}");
        require(found[FIRST] == [kept], &detail)?;
        broker.assign(kept, FIRST, IDLE)?;
        require(broker.entries(kept)? == written, "another replica has lost records")?;

        broker.assign(removed, FIRST, IDLE)?;
        let end = R::with_replica(&mut broker.storage, removed, |replica| replica.log().end());
        require(end == Some(Offset::ZERO), "the next log inherits entries or a checkpoint")?;
    }
    Ok(())
}

fn deletes_records<R: Replication>() -> Outcome {
    for reason in [RemovalReason::Deleted, RemovalReason::Moved] {
        for (is_open, has_checkpoint) in COMBINATIONS {
            let remain = records_remain::<R>(has_checkpoint, |broker| {
                broker.remove_first(is_open, reason)?;

                // A storage may only mark the files at first, as Kafka does.
                broker.stop_and_restart(&[]).map(drop)
            })?;
            require(!remain, &format!("the records are still on the disk after {reason:?}"))?;
        }
    }
    Ok(())
}

fn quarantines_records<R: Replication>() -> Outcome {
    check_quarantine::<R>("are gone, although they may be the last copy", |broker, is_open| {
        broker.remove_first(is_open, RemovalReason::Unknown)?;

        // Records that were durable must stay so, also if the quarantine copies them.
        if !is_open {
            broker.close()?;
            broker.files.crash(Crash::LoseUnsynced);
            broker.restart(true, &[])?;
        }
        Ok(())
    })
}

fn keeps_earlier_quarantine<R: Replication>() -> Outcome {
    check_quarantine::<R>(
        "were replaced by the partition's next quarantine",
        |broker, has_restart| {
            broker.remove(partition(0), FIRST, RemovalReason::Unknown)?;
            if has_restart {
                broker.stop_and_restart(&[])?;
            }
            broker.create(partition(0), FIRST, 1)?;
            broker.checkpoint_and_trim(partition(0));
            broker.remove(partition(0), FIRST, RemovalReason::Unknown)
        },
    )
}

/// Checks that both variants of `story` keep the records of a log, and those of a checkpoint.
fn check_quarantine<R: Replication>(
    failure: &str,
    story: impl Fn(&mut Broker<R>, bool) -> Outcome,
) -> Outcome {
    for (variant, has_checkpoint) in COMBINATIONS.into_iter().filter(|_| R::CAN_QUARANTINE) {
        // Without a state, the trimming itself removes the records.
        if has_checkpoint && !records_remain::<R>(true, |_| Ok(()))? {
            continue;
        }
        let remain = records_remain::<R>(has_checkpoint, |broker| story(broker, variant))?;
        let place = if has_checkpoint { "checkpoint" } else { "log" };
        require(remain, &format!("the records of the {place} {failure}"))?;
    }
    Ok(())
}

/// Whether the records of the first partition are still on the disk after `story` and a clean stop.
fn records_remain<R: Replication>(
    has_checkpoint: bool,
    story: impl Fn(&mut Broker<R>) -> Outcome,
) -> Outcome<bool> {
    let bytes_after = |entries| -> Outcome<usize> {
        let mut broker = Broker::<R>::start()?;
        broker.create(partition(0), FIRST, entries)?;
        if has_checkpoint {
            broker.checkpoint_and_trim(partition(0));
        }
        story(&mut broker)?;
        broker.close()?;

        // Zeros may be space that the storage has only reserved.
        let files = broker.files.files();
        Ok(files.iter().flat_map(|(_, bytes)| bytes).filter(|byte| **byte != 0).count())
    };
    Ok(bytes_after(LONG + 1)? >= bytes_after(1)? + LONG)
}

fn syncs_removal<R: Replication>() -> Outcome {
    for (reason, is_open) in reasons::<R>().flat_map(|reason| [(reason, true), (reason, false)]) {
        let mut broker = Broker::<R>::start()?;
        let id = partition(0);
        broker.create(id, FIRST, 3)?;
        if is_open {
            broker.stop_and_restart(&[id])?;
            broker.assign(id, FIRST, IDLE)?;
        } else {
            broker.stop_and_restart(&[])?;
        }

        broker.remove(id, FIRST, reason)?;
        let written = broker.create(id, FIRST, 1)?;
        broker.files.crash(Crash::LoseUnsynced);

        broker.restart(false, &[id])?;
        broker.assign(id, FIRST, IDLE)?;
        let detail =
            format!("a power failure has undone a removal as {reason:?}; sync the directory");
        require(written.starts_with(&broker.entries(id)?), &detail)?;
    }
    Ok(())
}

fn measures<R: Replication>() -> Outcome {
    for has_checkpoint in [false, true] {
        let measure = |entries| measure_log::<R>(entries, has_checkpoint);
        let (Some((short, short_bytes)), Some((long, long_bytes))) = (measure(1)?, measure(LONG)?)
        else {
            return Ok(());
        };

        // A storage may leave out its headers and indexes, which are larger than these tiny
        // records.
        let growth = long_bytes.saturating_sub(short_bytes);
        let least = (growth / 2).min(LONG as u64 - 1);
        let sizes = &long.replica_bytes;
        let detail = format!(
            "the files of the second of three replicas have grown by {growth} bytes, and the sizes \
             have changed from {:?} to {sizes:?}; a size also includes the checkpoint",
            short.replica_bytes
        );
        require(sizes.len() == 3 && short.replica_bytes.len() == 3, &detail)?;
        require(sizes[1].saturating_sub(short.replica_bytes[1]) >= least, &detail)?;

        let used = short.space.available_bytes.saturating_sub(long.space.available_bytes);
        let detail = format!(
            "the files have grown by {growth} bytes, and the space has changed from {:?} to {:?}",
            short.space, long.space
        );
        require(used >= least && long.space.available_bytes <= long.space.total_bytes, &detail)?;
    }
    Ok(())
}

/// The size that the storage reports for a log with one entry. A storage that allocates whole
/// blocks grows in such steps.
pub(super) fn smallest_log_bytes<R: Replication>() -> u64 {
    let measured = measure_log::<R>(1, false).ok().flatten();
    measured.and_then(|(usage, _)| usage.replica_bytes.get(1).copied()).unwrap_or(0)
}

/// Measures a log between two empty ones. Also returns the true bytes of all files.
fn measure_log<R: Replication>(
    entries: usize,
    has_checkpoint: bool,
) -> Outcome<Option<(DirectoryUsage, u64)>> {
    // The order of this request is neither that of the ids nor that of the assignments.
    let request = [partition(2), partition(0), partition(1)];
    let mut broker = Broker::<R>::start()?;
    broker.create(partition(0), FIRST, entries)?;
    if has_checkpoint {
        broker.checkpoint_and_trim(partition(0));
    }

    // The storage may keep its records in memory until it is closed.
    broker.stop_and_restart(&request)?;
    (0..3).try_for_each(|index| broker.assign(partition(index), FIRST, IDLE))?;

    let usage = succeeds("measure", broker.storage.measure(&broker.directories[FIRST], &request))?;
    let bytes = broker.files.files().iter().map(|(_, bytes)| bytes.len() as u64).sum();
    Ok(usage.map(|usage| (usage, bytes)))
}

/// Calls a storage as a broker does.
struct Broker<R: Replication> {
    files: MemVfs,
    storage: R::Storage,
    directories: [ReplicaDirectory; 2],
    leader_epoch: LeaderEpoch,
    /// Each call of `append` is another client, so the entries of any two logs differ.
    clients: i64,
}

impl<R: Replication> Broker<R> {
    fn start() -> Outcome<Broker<R>> {
        let files = MemVfs::new();
        files.set_space(Some(LARGE_DISK));
        for path in DIRECTORIES {
            succeeds("the disk", files.create_dir_all(Path::new(path)))?;
        }

        let mut broker = Broker {
            storage: R::new_storage(Arc::new(files.clone())),
            files,
            directories: DIRECTORIES.map(|path| conformance::directory(path, false)),
            leader_epoch: LeaderEpoch(0),
            clients: 0,
        };
        broker.recover(&[])?;
        Ok(broker)
    }

    /// Starts the next process. Returns the replicas of each directory.
    fn restart(
        &mut self,
        was_closed: bool,
        assigned: &[PartitionId],
    ) -> Outcome<Vec<Vec<PartitionId>>> {
        self.replace_storage();
        self.directories = DIRECTORIES.map(|path| conformance::directory(path, was_closed));
        self.recover(assigned)
    }

    fn replace_storage(&mut self) {
        // The old storage must release its locks before the new one takes them.
        self.storage = R::new_storage(Arc::new(MemVfs::new()));
        self.storage = R::new_storage(Arc::new(self.files.clone()));
    }

    fn recover(&mut self, assigned: &[PartitionId]) -> Outcome<Vec<Vec<PartitionId>>> {
        let assigned = BTreeSet::from_iter(assigned.iter().copied());
        let recover = |directory| succeeds("recover", self.storage.recover(directory, &assigned));
        self.directories.iter().map(recover).collect()
    }

    fn stop_and_restart(&mut self, assigned: &[PartitionId]) -> Outcome<Vec<Vec<PartitionId>>> {
        self.close()?;
        self.restart(true, assigned)
    }

    /// Removes the last byte of the largest file after a clean stop. Returns the path of that file.
    fn stop_and_damage(&mut self) -> Outcome<PathBuf> {
        self.close()?;

        // Zeros may be space that the storage has only reserved.
        let size = |(_, bytes): &(_, Vec<u8>)| bytes.iter().filter(|byte| **byte != 0).count();
        let largest = self.files.files().into_iter().max_by_key(size);
        let (path, bytes) = largest.ok_or("the log has no file")?;

        let file = succeeds("the disk", self.files.open(&path, OpenMode::Write))?;
        succeeds("the disk", file.truncate(bytes.len().saturating_sub(1) as u64))?;
        Ok(path)
    }

    fn close(&mut self) -> Outcome {
        let close = |directory| succeeds("close", self.storage.close(directory));
        self.directories.iter().try_for_each(close)
    }

    fn assign(&mut self, id: PartitionId, directory: usize, isr: &[NodeId]) -> Outcome {
        self.leader_epoch.0 += 1;
        let directory = &self.directories[directory];
        let assigned = conformance::assignment(id, directory, BROKER, isr, self.leader_epoch);
        succeeds("assign", self.storage.assign(&assigned))?;
        require(directory.is_intact(), &format!("{directory:?} has failed on a working disk"))
    }

    fn remove(&mut self, id: PartitionId, directory: usize, reason: RemovalReason) -> Outcome {
        succeeds("remove", self.storage.remove(id, &self.directories[directory], reason))
    }

    /// Removes the first partition, either while it leads or after a restart.
    fn remove_first(&mut self, is_open: bool, reason: RemovalReason) -> Outcome {
        if !is_open {
            self.stop_and_restart(&[])?;
        }
        self.remove(partition(0), FIRST, reason)
    }

    /// Creates a leader with so many committed entries, and returns them.
    fn create(
        &mut self,
        id: PartitionId,
        directory: usize,
        count: usize,
    ) -> Outcome<Vec<LogEntry>> {
        self.assign(id, directory, LEADING)?;
        self.append(id, count)?;
        self.entries(id)
    }

    fn append(&mut self, id: PartitionId, count: usize) -> Outcome {
        self.clients += 1;
        (0..count as i32).try_for_each(|sequence| {
            let write = ClientWrite { client: self.clients, sequence };
            let appended = R::append(&mut self.storage, id, write);
            appended.map(drop).map_err(|error| format!("the leader refuses an entry with {error}"))
        })
    }

    /// A log that syncs in the background neither commits nor fetches before its sync.
    fn finish_background_sync(&mut self, id: PartitionId) {
        R::with_replica(&mut self.storage, id, |replica| {
            if replica.log().synced_end().is_some() {
                let _ = replica.complete_sync(ReplicaLog::sync);
            }
        });
    }

    fn checkpoint_and_trim(&mut self, id: PartitionId) {
        self.finish_background_sync(id);
        R::apply(&mut self.storage, id);
        if let Some(end) = R::with_replica(&mut self.storage, id, |replica| replica.log().end()) {
            R::trim(&mut self.storage, id, end);
        }
    }

    fn entries(&mut self, id: PartitionId) -> Outcome<Vec<LogEntry>> {
        let read = R::with_replica(&mut self.storage, id, |replica| {
            let log = replica.log();
            let mut entries: Vec<LogEntry> = Vec::new();
            let mut from = log.start().offset;
            while from < log.end() {
                entries.extend(succeeds("read", log.read(from, 1 << 20))?);
                let end = entries.last().map(|entry| entry.end).filter(|end| *end > from);
                from = end.ok_or("`read` returns nothing before the end of the log")?;
            }
            Ok(entries)
        });
        read.ok_or("the replica is not open")?
    }
}

fn partition(index: i32) -> PartitionId {
    PartitionId::new(TopicId(Rng::new(1).uuid()), index)
}

fn require(holds: bool, detail: &str) -> Outcome {
    if holds { Ok(()) } else { Err(detail.to_owned()) }
}

fn succeeds<T>(call: &str, result: io::Result<T>) -> Outcome<T> {
    result.map_err(|error| format!("`{call}` has failed: {error}"))
}
