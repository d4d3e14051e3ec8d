//! The replicas of a data node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate::broker::replicas::*;
use quorate::metadata::PartitionId;
use quorate::storage::vfs::Vfs;
use quorate::types::{ErrorCode, TopicId};
use tokio::task::{JoinHandle, block_in_place};

use super::log::Log;

pub type Replica = Arc<SharedReplica>;

pub struct SharedReplica {
    replica: Mutex<PartitionReplica<Log>>,
    /// Only one writer at a time waits for the replica. Otherwise `assign` would wait behind the
    /// syncs of all writers, and delay the roles of the other replicas.
    write_turn: tokio::sync::Mutex<()>,
}

impl SharedReplica {
    fn new(replica: PartitionReplica<Log>) -> SharedReplica {
        SharedReplica { replica: Mutex::new(replica), write_turn: Default::default() }
    }

    /// The holder of the lock may be in a sync. A task that waited for it on one of tokio's threads
    /// would also delay the tasks of other partitions.
    pub fn lock(&self) -> MutexGuard<'_, PartitionReplica<Log>> {
        self.replica.try_lock().unwrap_or_else(|| block_in_place(|| self.replica.lock()))
    }

    pub async fn append(&self, blob: Bytes) -> Result<AppendedEntry, ErrorCode> {
        let _turn = self.write_turn.lock().await;
        block_in_place(|| self.lock().append(blob))
    }
}

/// Starts a replica's fetch task. Returns `None` in the simulator, which delivers fetches itself.
type SpawnFetcher = Arc<dyn Fn(Replica) -> Option<JoinHandle<()>> + Send + Sync>;

struct HostedReplica {
    replica: Replica,
    retention_bytes: Option<u64>,
    fetcher: Option<JoinHandle<()>>,
}

impl Drop for HostedReplica {
    fn drop(&mut self) {
        if let Some(fetcher) = &self.fetcher {
            fetcher.abort();
        }
    }
}

#[derive(Clone)]
pub struct Storage {
    files: Arc<dyn Vfs>,
    spawn_fetcher: SpawnFetcher,
    /// The bytes that this node may use, if it shares its disk with others.
    pub capacity: Option<u64>,
    /// Every request needs this lock, so never wait for the disk while holding it.
    replicas: Arc<Mutex<BTreeMap<PartitionId, Arc<HostedReplica>>>>,
}

fn log_path(id: PartitionId, dir: &ReplicaDirectory) -> PathBuf {
    dir.path().join(format!("{id}.blobs"))
}

impl Storage {
    pub fn new(files: Arc<dyn Vfs>, spawn_fetcher: SpawnFetcher) -> Storage {
        Storage { files, spawn_fetcher, capacity: None, replicas: Arc::default() }
    }

    pub fn replica(&self, id: PartitionId) -> Option<Replica> {
        Some(self.replicas.lock().get(&id)?.replica.clone())
    }

    pub fn expire_blobs(&self) {
        for hosted in self.all() {
            let mut replica = hosted.replica.lock();
            if let Some(bytes) = hosted.retention_bytes
                && let Some(offset) = replica.log().first_retained(bytes)
            {
                // After an error the replica is offline, and the broker has logged the reason.
                let _ = replica.trim(offset);
            }
        }
    }

    fn all(&self) -> Vec<Arc<HostedReplica>> {
        self.replicas.lock().values().cloned().collect()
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
        let AssignedReplica { partition: id, directory: dir, configs, .. } = assigned;
        let replica = match self.replica(*id) {
            Some(replica) => replica,
            None => {
                let log = Log::open(self.files.clone(), dir, log_path(*id, dir))?;
                Arc::new(SharedReplica::new(PartitionReplica::new(*id, dir, log)))
            }
        };
        replica.lock().assign(assigned);

        // As in Kafka, a missing or negative value keeps everything.
        let retention_bytes = configs.get("retention.bytes").and_then(|text| text.parse().ok());
        let fetcher = (self.spawn_fetcher)(replica.clone());
        self.replicas
            .lock()
            .insert(*id, Arc::new(HostedReplica { replica, retention_bytes, fetcher }));
        Ok(())
    }

    fn remove(
        &mut self,
        id: PartitionId,
        dir: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        // Close the replica first, so that a task that still holds it cannot write its file again.
        let hosted = self.replicas.lock().remove(&id);
        if let Some(hosted) = hosted {
            hosted.replica.lock().close()?;
        }

        // `Log::open` syncs the directory before the next log is used. A sync here would need a
        // free descriptor, and its failure would stop the node.
        let path = log_path(id, dir);
        let mut strays = (1..).map(|number| path.with_extension(format!("{number}-stray")));
        let removed = match strays.find(|stray| !self.files.exists(stray)) {
            Some(unused) if reason == RemovalReason::Unknown => self.files.rename(&path, &unused),
            _ => self.files.remove(&path),
        };

        // An `assign` that has failed may not have created the file.
        match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn close(&mut self, dir: &ReplicaDirectory) -> io::Result<()> {
        self.all().iter().try_for_each(|hosted| hosted.replica.lock().close())?;
        self.files.sync_dir(dir.path())
    }

    fn measure(
        &mut self,
        dir: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let size = |id: &PartitionId| self.files.file_size(&log_path(*id, dir));
        let replica_bytes = replicas.iter().map(size).collect::<io::Result<_>>()?;
        let space = self.files.space_within(dir.path(), self.capacity)?;
        Ok(space.map(|space| DirectoryUsage { space, replica_bytes }))
    }
}
