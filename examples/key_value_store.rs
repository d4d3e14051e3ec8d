//! The storage of a replicated key-value store with checkpoints, in the simulator. For a data node
//! and its transport, see `blob_store`.
//!
//! ```text
//! cargo run --profile simulation --example key_value_store -- --seeds 1000
//! ```

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use bytes::Bytes;
use clap::Parser;
use quorate::broker::replicas::*;
use quorate::metadata::PartitionId;
use quorate::storage::vfs::{Vfs, replace_file};
use quorate::types::{ErrorCode, LeaderEpoch, Offset, TopicId};
use quorate_sim::RunOptions;
use quorate_sim::data::{self, ClientWrite, LostWrites, Replication};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The values of one partition, after the entries before `applied`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    applied: LogPosition,
    values: BTreeMap<String, String>,
}

/// An entry is `put KEY VALUE` or `delete KEY COMMENT`.
fn parse_command(data: &[u8]) -> Option<(&str, &str, &str)> {
    let mut parts = str::from_utf8(data).ok()?.splitn(3, ' ');
    Some((parts.next()?, parts.next()?, parts.next()?))
}

impl State {
    fn apply(&mut self, entry: &LogEntry) {
        match parse_command(&entry.data) {
            Some(("put", key, value)) => self.values.insert(key.to_owned(), value.to_owned()),
            Some(("delete", key, _)) => self.values.remove(key),
            _ => None,
        };
        self.applied = LogPosition::after(entry);
    }
}

/// The durable part of a partition: one file for the entries, and one for the checkpoint. Appends
/// stay in memory until the next sync, so a crash loses as much as the contract allows.
struct Log {
    files: Arc<dyn Vfs>,
    path: PathBuf,
    start: LogPosition,
    entries: Vec<LogEntry>,
    checkpoint: State,
}

fn read_file<T: DeserializeOwned + Default>(files: &dyn Vfs, path: &Path) -> io::Result<T> {
    match files.read_all(path, u64::MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

impl Log {
    fn open(files: Arc<dyn Vfs>, path: PathBuf) -> io::Result<Log> {
        let (start, entries) = read_file(&*files, &path)?;
        let checkpoint = read_file(&*files, &path.with_extension("checkpoint"))?;
        let mut log = Log { files, path, start, entries, checkpoint };

        // Create the file now, because `recover` finds replicas by their files.
        log.sync()?;
        Ok(log)
    }

    fn store_checkpoint(&mut self, state: &State) -> io::Result<()> {
        let path = self.path.with_extension("checkpoint");
        replace_file(&*self.files, &path, &serde_json::to_vec(state)?)?;
        self.checkpoint = state.clone();
        Ok(())
    }
}

impl ReplicaLog for Log {
    fn start(&self) -> LogPosition {
        self.start
    }

    fn checkpoint(&self) -> Option<LogPosition> {
        Some(self.checkpoint.applied)
    }

    fn end(&self) -> Offset {
        self.entries.end().max(self.start.offset)
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.entries.epoch_at(offset)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.entries.read(from, max_bytes)
    }

    fn append(&mut self, entries: &[LogEntry]) -> io::Result<()> {
        self.entries.extend_from_slice(entries);
        self.sync()
    }

    fn syncs_appends(&self) -> bool {
        true
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        self.entries.retain(|entry| entry.end <= end);
        Ok(())
    }

    fn trim(&mut self, start: LogPosition) -> io::Result<()> {
        self.start = start;
        self.entries.retain(|entry| entry.offset >= start.offset);
        self.sync()
    }

    fn reset(&mut self, start: LogPosition) -> io::Result<()> {
        self.entries.clear();
        self.trim(start)
    }

    fn sync(&mut self) -> io::Result<()> {
        replace_file(&*self.files, &self.path, &serde_json::to_vec(&(self.start, &self.entries))?)
    }
}

struct Partition {
    replica: PartitionReplica<Log>,
    state: State,
}

impl Partition {
    /// Applies all committed entries, in any role.
    fn current_state(&mut self) -> Result<&State, ErrorCode> {
        loop {
            match self.replica.read_unapplied(self.state.applied, 1 << 20)? {
                Unapplied::Entries(entries) if entries.is_empty() => return Ok(&self.state),
                Unapplied::Entries(entries) => {
                    entries.iter().for_each(|entry| self.state.apply(entry))
                }
                Unapplied::Rebuild(_) => self.state = self.replica.log().checkpoint.clone(),
            }
        }
    }

    fn trim(&mut self, offset: Offset) -> Result<(), ErrorCode> {
        self.replica
            .save_checkpoint(self.state.applied, |log| log.store_checkpoint(&self.state))?;
        self.replica.trim(offset)
    }

    /// `bytes` are a copy of the leader's checkpoint.
    fn install(&mut self, needed: NeededSnapshot, bytes: &[u8]) -> Result<(), ErrorCode> {
        let state: State = serde_json::from_slice(bytes).map_err(|_| ErrorCode::CorruptMessage)?;
        self.replica.install_snapshot(needed, state.applied, |log| log.store_checkpoint(&state))
    }
}

#[cfg_attr(
    not(test),
    expect(dead_code, reason = "your server calls this, and the simulator does not")
)]
impl Partition {
    /// The state with all acknowledged writes, or `None` while the read must wait.
    fn latest_state(&mut self, read: UnconfirmedRead) -> Result<Option<&State>, ErrorCode> {
        if !self.replica.is_confirmed(read)? {
            return Ok(None);
        }
        self.current_state().map(Some)
    }
}

struct Store {
    files: Arc<dyn Vfs>,
    partitions: BTreeMap<PartitionId, Partition>,
}

fn log_path(id: PartitionId, dir: &ReplicaDirectory) -> PathBuf {
    dir.path().join(format!("{id}.entries"))
}

impl ReplicaStorage for Store {
    fn recover(
        &mut self,
        dir: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let parse = |name: &str| {
            let (topic, index) = name.strip_suffix(".entries")?.rsplit_once('-')?;
            Some(PartitionId::new(TopicId(topic.parse().ok()?), index.parse().ok()?))
        };
        Ok(self.files.list(dir.path())?.iter().filter_map(|file| parse(&file.name)).collect())
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        let AssignedReplica { partition: id, directory, .. } = assigned;
        let partition = match self.partitions.entry(*id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let log = Log::open(self.files.clone(), log_path(*id, directory))?;
                let state = log.checkpoint.clone();
                entry.insert(Partition {
                    replica: PartitionReplica::new(*id, directory, log),
                    state,
                })
            }
        };
        partition.replica.assign(assigned);
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        dir: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        if let Some(mut partition) = self.partitions.remove(&id) {
            partition.replica.close()?;
        }

        for kind in ["entries", "checkpoint"] {
            let path = log_path(id, dir).with_extension(kind);
            let mut strays =
                (1..).map(|number| path.with_extension(format!("{kind}-{number}-stray")));
            match strays.find(|stray| !self.files.exists(stray)) {
                _ if !self.files.exists(&path) => {}
                Some(unused) if reason == RemovalReason::Unknown => {
                    self.files.rename(&path, &unused)?
                }
                _ => self.files.remove(&path)?,
            }

            // A crash must not leave trimmed entries without their checkpoint.
            self.files.sync_dir(dir.path())?;
        }
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        self.partitions.values_mut().try_for_each(|partition| partition.replica.close())
    }

    fn measure(
        &mut self,
        dir: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let size = |id: &PartitionId| {
            let path = log_path(*id, dir);
            Ok(self.files.file_size(&path)?
                + self.files.file_size(&path.with_extension("checkpoint"))?)
        };
        let replica_bytes = replicas.iter().map(size).collect::<io::Result<_>>()?;
        let space = self.files.space_within(dir.path(), None)?;
        Ok(space.map(|space| DirectoryUsage { space, replica_bytes }))
    }
}

impl Replication for Store {
    type Storage = Self;
    type Log = Log;

    fn new_storage(files: Arc<dyn Vfs>) -> Self {
        Store { files, partitions: BTreeMap::new() }
    }

    fn with_replica<T>(
        store: &mut Self,
        id: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<Log>) -> T,
    ) -> Option<T> {
        Some(action(&mut store.partitions.get_mut(&id)?.replica))
    }

    /// Writes each key only three times, so that later writes cannot hide a lost or reordered
    /// write.
    fn append(
        store: &mut Self,
        id: PartitionId,
        write: ClientWrite,
    ) -> Result<AppendedEntry, ErrorCode> {
        let ClientWrite { client, sequence } = write;
        let verb = if sequence % 6 == 5 { "delete" } else { "put" };
        let command = format!("{verb} {client}/{} {client} {sequence}", sequence / 3);

        let partition = store.partitions.get_mut(&id).ok_or(ErrorCode::NotLeaderOrFollower)?;
        partition.replica.append(command.into())
    }

    fn decode(data: &Bytes) -> Option<ClientWrite> {
        let (client, sequence) = parse_command(data)?.2.split_once(' ')?;
        Some(ClientWrite { client: client.parse().ok()?, sequence: sequence.parse().ok()? })
    }

    fn apply(store: &mut Self, id: PartitionId) -> Option<(LogPosition, String)> {
        let state = store.partitions.get_mut(&id)?.current_state().ok()?;
        Some((state.applied, format!("{:?}", state.values)))
    }

    fn trim(store: &mut Self, id: PartitionId, offset: Offset) {
        // After an error the replica is offline, and the broker has logged the reason.
        let Some(partition) = store.partitions.get_mut(&id) else { return };
        let _ = partition.trim(offset);
    }

    fn read_snapshot(store: &mut Self, id: PartitionId) -> Option<(LogPosition, Bytes)> {
        let checkpoint = &store.partitions.get(&id)?.replica.log().checkpoint;
        Some((checkpoint.applied, serde_json::to_vec(checkpoint).ok()?.into()))
    }

    fn install_snapshot(
        store: &mut Self,
        id: PartitionId,
        needed: NeededSnapshot,
        _: LogPosition,
        bytes: Bytes,
    ) -> Result<(), ErrorCode> {
        store.partitions.get_mut(&id).ok_or(ErrorCode::NotLeaderOrFollower)?.install(needed, &bytes)
    }
}

/// Runs random histories, and prints those that fail. The exit code is 1 if there are any.
#[derive(Parser)]
struct Args {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Let the seed choose settings that can lose writes, such as a minimum ISR of 1.
    #[arg(long)]
    unsafe_settings: bool,
    /// Print the trace of each seed.
    #[arg(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let mut options = RunOptions::default();
    options.trace = args.trace;
    options.has_unsafe_settings = args.unsafe_settings;

    let mut violations = 0;
    let mut snapshots = 0;
    let mut lost = LostWrites::default();
    for (count, seed) in (1..=args.seeds).zip(args.seed..=u64::MAX) {
        let report = data::run::<Store>(seed, options);
        report.lines.iter().for_each(|line| println!("{line}"));
        if report.violation.is_some() {
            violations += 1;
            println!("{report}");
        }

        snapshots += report.stats.snapshots;
        lost = lost + report.stats.lost;
        if count % 100 == 0 || count == args.seeds {
            println!("{count} histories, {violations} violations, {snapshots} snapshots, {lost}");
        }
    }
    ExitCode::from(u8::from(violations > 0))
}

#[cfg(test)]
#[path = "tests/unit/key_value_store.rs"]
mod tests;
