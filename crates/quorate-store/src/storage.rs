//! The broker's side of a store: finds, opens, measures and removes the replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use parking_lot::Mutex;
use quorate_broker::__private::store::{ReplicaAccess, follower_ends, host_store};
use quorate_broker::replicas::{
    AssignedReplica, DirectoryUsage, PartitionReplica, RemovalReason, ReplicaDirectory, ReplicaLog,
    ReplicaRole, ReplicaStorage, ReplicaStorageConfig,
};
use quorate_metadata::PartitionId;
use quorate_storage::vfs::Vfs;
use quorate_types::{DirectoryId, DiskSpace, MonoTime, NodeId, Offset, WallTime};

use crate::log::{LogFile, LogFiles, SegmentLog};
use crate::replica::StoreReplica;
use crate::round::Round;

/// Listing a large directory at each measurement would be most of the work of an idle node.
const MEASUREMENTS_PER_LISTING: u32 = 30;

/// How far a replica and its followers have come.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaProgress {
    /// The partition.
    pub partition: PartitionId,
    /// Whether this replica leads.
    pub is_leader: bool,
    /// Whether the replica or its directory has failed.
    pub is_offline: bool,
    /// The first offset that has not expired.
    pub start: Offset,
    /// The end of the entries that this replica knows to be committed.
    pub high_watermark: Offset,
    /// The end of the log.
    pub end: Offset,
    /// The size of the log's files.
    pub bytes: u64,
    /// On the leader: each follower, with the number of entries that it has not acknowledged. A
    /// follower that has not fetched in this leader epoch lacks all entries.
    pub follower_lags: Vec<(NodeId, u64)>,
}

#[derive(Debug, Clone)]
struct HostedReplica {
    replica: Arc<Mutex<StoreReplica>>,
    directory: DirectoryId,
    bytes: Arc<AtomicU64>,
    followed: Option<NodeId>,
}

#[derive(Debug, Default)]
struct Registry {
    replicas: BTreeMap<PartitionId, HostedReplica>,
    /// The rounds that the storage has run, until the node takes their outputs.
    changes: Vec<Round>,
    waker: Option<Waker>,
}

/// The open replicas, which the storage and the node share. Nobody waits for a replica or for the
/// disk while holding this lock.
#[derive(Debug, Clone, Default)]
pub struct HostedReplicas(Arc<Mutex<Registry>>);

impl HostedReplicas {
    /// Sets what tells the driver to [drive](crate::StoreNode::drive) the node.
    pub fn set_waker(&self, waker: Waker) {
        self.0.lock().waker = Some(waker);
    }

    /// The partitions whose replicas fetch from this leader.
    pub fn followers_of(&self, leader: NodeId) -> Vec<PartitionId> {
        let registry = self.0.lock();
        let followers =
            registry.replicas.iter().filter(|(_, hosted)| hosted.followed == Some(leader));
        followers.map(|(partition, _)| *partition).collect()
    }

    /// Runs `action` on an open replica. The call waits for the replica's job, if it has one.
    pub fn with_replica<T>(
        &self,
        partition: PartitionId,
        action: impl FnOnce(&mut PartitionReplica<SegmentLog>) -> T,
    ) -> Option<T> {
        Some(action(&mut self.get(partition)?.lock().replica))
    }

    /// The progress of all open replicas. The call waits for their jobs.
    pub fn progress(&self) -> Vec<ReplicaProgress> {
        let progress = self.all().into_iter().map(|(partition, hosted)| {
            let replica = &hosted.replica.lock().replica;
            let start = replica.log().start().offset;
            let end = replica.log().end();
            let isr = replica.leader_isr(None).ok();
            let lag = |(id, own): (_, Option<Offset>)| (id, (end - own.unwrap_or(start)) as u64);
            ReplicaProgress {
                partition,
                is_leader: isr.is_some(),
                is_offline: replica.is_offline(),
                start,
                high_watermark: replica.high_watermark(),
                end,
                bytes: hosted.bytes.load(Ordering::Relaxed),
                follower_lags: isr
                    .map(|isr| follower_ends(&isr).into_iter().map(lag).collect())
                    .unwrap_or_default(),
            }
        });
        progress.collect()
    }

    pub(crate) fn get(&self, partition: PartitionId) -> Option<Arc<Mutex<StoreReplica>>> {
        Some(self.0.lock().replicas.get(&partition)?.replica.clone())
    }

    pub(crate) fn take_changes(&self) -> Vec<Round> {
        std::mem::take(&mut self.0.lock().changes)
    }

    fn all(&self) -> BTreeMap<PartitionId, HostedReplica> {
        self.0.lock().replicas.clone()
    }

    /// Changes a replica on the storage's thread, and lets the node run it afterwards.
    fn change<T>(
        &self,
        partition: PartitionId,
        replica: &Mutex<StoreReplica>,
        change: impl FnOnce(&mut StoreReplica, &mut Round) -> T,
    ) -> T {
        // Such a change only responds to requests, and needs no time.
        let mut round = Round::new(partition, MonoTime::ZERO, WallTime(0));
        let result = change(&mut replica.lock(), &mut round);

        let mut registry = self.0.lock();
        registry.changes.push(round);
        let waker = registry.waker.clone();
        drop(registry);
        waker.iter().for_each(Waker::wake_by_ref);
        result
    }
}

/// The [`ReplicaStorage`] of a store.
#[derive(Debug)]
pub struct StoreStorage {
    /// The bytes that each directory may use, if it shares its disk.
    pub capacity: Option<u64>,
    /// A lower limit than the usual one on the size of segments.
    pub max_segment_bytes: u64,
    vfs: Arc<dyn Vfs>,
    replicas: HostedReplicas,
    /// The files of the logs that are not open.
    found: BTreeMap<(DirectoryId, PartitionId), BTreeSet<LogFile>>,
    /// For each directory: the bytes outside the open logs, and how often they may be used again.
    other_bytes: BTreeMap<DirectoryId, (u64, u32)>,
}

impl StoreStorage {
    /// A storage that has not looked at its directories yet.
    pub fn new(vfs: Arc<dyn Vfs>) -> StoreStorage {
        StoreStorage {
            capacity: None,
            max_segment_bytes: u64::MAX,
            vfs,
            replicas: HostedReplicas::default(),
            found: BTreeMap::new(),
            other_bytes: BTreeMap::new(),
        }
    }

    /// Tells a broker that its storage is a store's.
    pub fn configure(config: &mut ReplicaStorageConfig) {
        host_store(config);
    }

    /// The open replicas.
    pub fn replicas(&self) -> &HostedReplicas {
        &self.replicas
    }

    fn list_logs(
        &self,
        directory: &ReplicaDirectory,
    ) -> io::Result<BTreeMap<PartitionId, BTreeSet<LogFile>>> {
        let mut logs: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for entry in self.vfs.list(directory.path())? {
            if let Some((partition, file)) = LogFile::parse(&entry.name) {
                logs.entry(partition).or_default().insert(file);
            }
        }
        Ok(logs)
    }

    fn take_files(&mut self, partition: PartitionId, directory: &ReplicaDirectory) -> LogFiles {
        self.other_bytes.remove(&directory.id());
        LogFiles {
            vfs: self.vfs.clone(),
            directory: directory.path().to_owned(),
            partition,
            existing: self.found.remove(&(directory.id(), partition)).unwrap_or_default(),
        }
    }

    fn open(
        &mut self,
        partition: PartitionId,
        directory: &ReplicaDirectory,
    ) -> io::Result<HostedReplica> {
        let mut files = self.take_files(partition, directory);
        let is_salvaged = files.existing.contains(&LogFile::Salvage);
        let log = SegmentLog::open(&mut files, directory.was_closed_cleanly());
        let log = log.inspect_err(|error| {
            self.found.insert((directory.id(), partition), files.existing);
            if !matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::ResourceBusy) {
                directory.fail(error);
            }
        })?;

        let bytes = log.shared_bytes();
        let replica =
            StoreReplica::new(PartitionReplica::new(partition, directory, log), is_salvaged);
        let replica = Arc::new(Mutex::new(replica));
        Ok(HostedReplica { replica, directory: directory.id(), bytes, followed: None })
    }

    fn used_bytes(&mut self, directory: &ReplicaDirectory) -> io::Result<u64> {
        let other_bytes = match self.other_bytes.remove(&directory.id()) {
            Some((bytes, uses @ 1..)) => (bytes, uses - 1),
            _ => {
                let mut bytes = 0;
                for entry in self.vfs.list(directory.path())?.iter().filter(|entry| !entry.is_dir) {
                    let is_open = LogFile::parse(&entry.name)
                        .is_some_and(|(id, _)| !self.found.contains_key(&(directory.id(), id)));
                    if !is_open {
                        bytes += self.vfs.file_size(&directory.path().join(&entry.name))?;
                    }
                }
                (bytes, MEASUREMENTS_PER_LISTING)
            }
        };
        self.other_bytes.insert(directory.id(), other_bytes);

        let registry = self.replicas.0.lock();
        let here = registry.replicas.values().filter(|hosted| hosted.directory == directory.id());
        Ok(other_bytes.0 + here.map(|hosted| hosted.bytes.load(Ordering::Relaxed)).sum::<u64>())
    }
}

impl ReplicaStorage for StoreStorage {
    fn recover(
        &mut self,
        directory: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        // A killed process may have left a removal or a rename that only the page cache knows.
        self.vfs.sync_dir(directory.path())?;

        let logs = self.list_logs(directory)?;
        let partitions = logs.keys().copied().collect();
        self.found.extend(logs.into_iter().map(|(id, files)| ((directory.id(), id), files)));
        Ok(partitions)
    }

    fn assign(&mut self, assigned: &AssignedReplica) -> io::Result<()> {
        let partition = assigned.partition;
        let known = self.replicas.0.lock().replicas.get(&partition).cloned();
        let mut hosted = known.map_or_else(|| self.open(partition, &assigned.directory), Ok)?;
        hosted.followed = match &assigned.role {
            ReplicaRole::Follower(leader) => Some(leader.id),
            ReplicaRole::Leader(_) | ReplicaRole::Idle => None,
        };

        let replica = hosted.replica.clone();
        self.replicas.0.lock().replicas.insert(partition, hosted);
        self.replicas.change(partition, &replica, |replica, round| {
            replica.assign(assigned, self.max_segment_bytes, round);
        });
        Ok(())
    }

    fn remove(
        &mut self,
        partition: PartitionId,
        directory: &ReplicaDirectory,
        reason: RemovalReason,
    ) -> io::Result<()> {
        let mut files = self.take_files(partition, directory);
        let mut registry = self.replicas.0.lock();
        let is_here = |hosted: &HostedReplica| hosted.directory == directory.id();
        let is_open = registry.replicas.get(&partition).is_some_and(is_here);
        let hosted = is_open.then(|| registry.replicas.remove(&partition)).flatten();
        drop(registry);

        if let Some(hosted) = hosted {
            files = self.replicas.change(partition, &hosted.replica, |replica, round| {
                replica.stop(round);
                replica.replica.log().files()
            });
        }
        files.remove_all(reason == RemovalReason::Unknown)
    }

    fn close(&mut self, directory: &ReplicaDirectory) -> io::Result<()> {
        for (partition, hosted) in self.replicas.all() {
            if hosted.directory != directory.id() {
                continue;
            }
            self.replicas.change(partition, &hosted.replica, |replica, round| {
                replica.stop(round);

                // The failure of a replica makes the stop unclean anyway.
                let _ = replica.replica.call_log(SegmentLog::write_summary);
                if replica.replica.is_damaged() {
                    replica.replica.log_mut().mark_as_damaged();
                }
                if replica.replica.is_offline() { Ok(()) } else { replica.replica.close() }
            })?;
        }
        self.vfs.sync_dir(directory.path())
    }

    fn measure(
        &mut self,
        directory: &ReplicaDirectory,
        replicas: &[PartitionId],
    ) -> io::Result<Option<DirectoryUsage>> {
        let registry = self.replicas.0.lock();
        let bytes =
            |id| registry.replicas.get(id).map_or(0, |hosted| hosted.bytes.load(Ordering::Relaxed));
        let replica_bytes = replicas.iter().map(bytes).collect();
        drop(registry);

        let mut space = self.vfs.space_within(directory.path(), None)?;
        if let Some(capacity) = self.capacity {
            let mut share = DiskSpace::of_share(capacity, self.used_bytes(directory)?);
            share.available_bytes =
                space.map_or(u64::MAX, |disk| disk.available_bytes).min(share.available_bytes);
            if share.is_out_of_space() {
                // An operator who removes other files must see the effect at once.
                self.other_bytes.remove(&directory.id());
            }
            space = Some(share);
        }
        Ok(space.map(|space| DirectoryUsage { space, replica_bytes }))
    }
}

/// The broker unlocks its directories next, so no job may write to them any more.
impl Drop for StoreStorage {
    fn drop(&mut self) {
        for (partition, hosted) in self.replicas.all() {
            self.replicas.change(partition, &hosted.replica, StoreReplica::stop);
        }
    }
}
