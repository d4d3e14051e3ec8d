//! The data node's files: one log for each replica, with one line of JSON for each entry.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate::broker::replicas::*;
use quorate::metadata::PartitionId;
use quorate::storage::vfs::{OpenMode, Vfs, VfsFile};
use quorate::types::{LeaderEpoch, Offset, TopicId};

/// Appends to a file, and reads from a copy in memory.
pub struct Log {
    file: Arc<dyn VfsFile>,
    entries: Vec<LogEntry>,
}

fn encode(entry: &LogEntry) -> String {
    format!("{}\n", serde_json::json!(entry))
}

impl ReplicaLog for Log {
    fn end(&self) -> Offset {
        self.entries.end()
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.entries.epoch_at(offset)
    }

    fn read(&self, from: Offset, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.entries.read(from, max_bytes)
    }

    fn append(&mut self, entry: LogEntry) -> io::Result<()> {
        self.file.write_at(self.file.len()?, encode(&entry).as_bytes())?;
        self.entries.push(entry);
        self.sync()
    }

    fn truncate(&mut self, end: Offset) -> io::Result<()> {
        self.entries.retain(|entry| entry.end <= end);
        self.file.truncate(self.entries.iter().map(|entry| encode(entry).len() as u64).sum())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }
}

pub type Replica = Mutex<PartitionReplica<Log>>;

#[derive(Clone)]
pub struct Storage {
    pub files: Arc<dyn Vfs>,
    pub replicas: Arc<Mutex<BTreeMap<PartitionId, Arc<Replica>>>>,
    pub on_open: fn(Weak<Replica>),
}

impl Storage {
    fn open(&self, id: PartitionId, dir: &ReplicaDirectory) -> io::Result<Arc<Replica>> {
        let path = dir.path().join(format!("{id}.blobs"));
        let file = self.files.open(&path, OpenMode::Write)?;
        let bytes = self.files.read_all(&path, u64::MAX)?;
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let decode = |line: &[u8]| serde_json::from_slice(line.strip_suffix(b"\n")?).ok();
        let mut log = Log { file, entries: lines.clone().map_while(decode).collect() };

        // A crash can leave a partial line. Damage after a clean stop may cost committed blobs.
        if log.entries.len() < lines.count() {
            if dir.was_closed_cleanly() {
                return Err(io::Error::other(format!("{} is damaged", path.display())));
            }
            log.truncate(log.end())?;
        }

        // A new file is durable only with its directory, and a killed process may not have synced.
        log.sync()?;
        self.files.sync_dir(dir.path())?;

        let replica = Arc::new(Mutex::new(PartitionReplica::new(id, dir, log)));
        (self.on_open)(Arc::downgrade(&replica));
        Ok(replica)
    }
}

impl ReplicaStorage for Storage {
    fn recover(
        &mut self,
        dir: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        let parse = |name: &str| {
            let (topic, index) = name.strip_suffix(".blobs")?.rsplit_once('-')?;
            Some(PartitionId::new(TopicId(topic.parse().ok()?), index.parse().ok()?))
        };
        Ok(self.files.list(dir.path())?.iter().filter_map(|file| parse(&file.name)).collect())
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        let mut replicas = self.replicas.lock();
        if let Entry::Vacant(entry) = replicas.entry(assigned.partition) {
            entry.insert(self.open(assigned.partition, &assigned.directory)?);
        }
        replicas[&assigned.partition].lock().assign(assigned);
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        dir: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        self.replicas.lock().remove(&id);
        let path = dir.path().join(format!("{id}.blobs"));
        let mut strays = (1..).map(|number| path.with_extension(format!("{number}-stray")));
        match strays.find(|stray| !self.files.exists(stray)) {
            Some(unused) if reason == RemovalReason::Unknown => self.files.rename(&path, &unused),
            _ => self.files.remove(&path),
        }
    }

    fn close(&mut self, dir: &ReplicaDirectory) -> io::Result<()> {
        self.replicas.lock().values().try_for_each(|replica| replica.lock().close())?;
        self.files.sync_dir(dir.path())
    }
}
