//! The open replicas and watermarks of a node, which its storage and its core share.

use std::cmp;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_broker::__private::store::{ReplicaAccess, follower_ends};
use quorate_broker::replicas::{PartitionReplica, ReplicaDirectory, ReplicaLog};
use quorate_metadata::PartitionId;
use quorate_types::{DirectoryId, LeaderEpoch, NodeId, Offset};

use crate::log::{LogSizes, SegmentLog};
use crate::replica::{NextRole, StoreReplica};
use crate::round::Round;
use crate::state::StateProgress;
use crate::turns::Turns;
use crate::watermarks::{ScrubPosition, Watermarks};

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
    /// Whether the log may have lost entries, so that no election relies on it until it is in sync.
    pub is_suspect: bool,
    /// Whether the log has entries that it cannot read, and waits for another replica's copy.
    pub is_damaged: bool,
    /// Whether the replica has cut committed entries in the last week, and has not got them back.
    pub has_lost_entries: bool,
    /// The size of the files with bytes that were cut from the log, or wait to be mended.
    pub kept_bytes: u64,
    /// The first offset that has not expired.
    pub start: Offset,
    /// The end of the entries that this replica knows to be committed.
    pub high_watermark: Offset,
    /// The end of the log.
    pub end: Offset,
    /// The size of the log's files, with the checkpoint.
    pub bytes: u64,
    /// On the leader: each follower, with the number of entries that it has not acknowledged. A
    /// follower that has not fetched in this leader epoch lacks all entries.
    pub follower_lags: Vec<(NodeId, u64)>,
    /// The replica's state, if the node has states.
    pub state: Option<StateProgress>,
}

#[derive(Debug, Clone)]
pub(crate) struct HostedReplica {
    pub replica: Arc<Mutex<StoreReplica>>,
    pub directory: DirectoryId,
    pub sizes: Arc<LogSizes>,
    /// The leader and its epoch. This changes before the replica's role does.
    pub followed: Option<(NodeId, LeaderEpoch)>,
    pub next_role: NextRole,
}

impl HostedReplica {
    pub(crate) fn log_bytes(&self) -> u64 {
        self.sizes.segments.load(Ordering::Relaxed) + self.sizes.checkpoint.load(Ordering::Relaxed)
    }

    /// The checkpoint and the state's own files, which no trim frees.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.sizes.checkpoint.load(Ordering::Relaxed) + self.sizes.scratch.load(Ordering::Relaxed)
    }

    /// The room for the next checkpoint, which is read back into a second state with its own files.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.sizes.reserve.load(Ordering::Relaxed) + self.sizes.scratch.load(Ordering::Relaxed)
    }

    /// The room that a copy of the replica may need on another node.
    ///
    /// The controller takes the size of an unfinished copy for room that is already used. So this
    /// omits the bytes that the disk's free space does not show yet.
    pub(crate) fn needed_bytes(&self) -> u64 {
        let stored = self.log_bytes().saturating_sub(self.sizes.unsynced.load(Ordering::Relaxed));
        stored + self.sizes.scratch.load(Ordering::Relaxed) + self.reserved_bytes()
    }

    pub(crate) fn other_bytes(&self) -> u64 {
        self.sizes.other.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Registry {
    pub replicas: BTreeMap<PartitionId, HostedReplica>,
    pub watermarks: BTreeMap<DirectoryId, Arc<Watermarks>>,
    pub turns: Turns,
    scrub: ScrubPosition,
    /// How often the scrub of this process has reached the last replica.
    scrub_count: u64,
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
        let followers = registry
            .replicas
            .iter()
            .filter(|(_, hosted)| hosted.followed.is_some_and(|(id, _)| id == leader));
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

    /// The progress of the open replicas. The call waits for their jobs, but omits a replica
    /// that is still busy after `patience`, which each such replica halves.
    pub fn progress(&self, mut patience: Duration) -> Vec<ReplicaProgress> {
        let progress = self.all().into_iter().filter_map(|(partition, hosted)| {
            let Some(locked) = hosted.replica.try_lock_for(patience) else {
                patience /= 2;
                return None;
            };
            let replica = &locked.replica;
            let start = replica.log().start().offset;
            let end = replica.log().end();
            let isr = replica.leader_isr(None).ok();
            let lag = |(id, own): (_, Option<Offset>)| (id, (end - own.unwrap_or(start)) as u64);
            Some(ReplicaProgress {
                partition,
                is_leader: isr.is_some(),
                is_offline: replica.is_offline(),
                is_suspect: replica.log().trust().is_suspect(),
                is_damaged: replica.log().is_damaged(),
                has_lost_entries: replica.log().lost_entries().is_some(),
                kept_bytes: hosted.other_bytes(),
                state: locked.state.as_ref().map(|state| state.status().progress(replica.log())),
                start,
                high_watermark: replica.high_watermark(),
                end,
                bytes: hosted.log_bytes(),
                follower_lags: isr
                    .map(|isr| follower_ends(&isr).into_iter().map(lag).collect())
                    .unwrap_or_default(),
            })
        });
        progress.collect()
    }

    /// How many passes the scrub has completed in this process, and the share of the bytes that its
    /// present pass has read.
    pub fn scrub_progress(&self) -> (u64, f64) {
        let Registry { scrub, scrub_count, .. } = *self.lock();
        let share_of_current = (scrub.from.0 as f64 / scrub.until.0.max(1) as f64).min(1.0);
        let (mut read, mut all) = (0.0, 0.0);
        for (id, bytes) in self.sizes() {
            let share = match id.cmp(&scrub.partition) {
                cmp::Ordering::Less => 1.0,
                cmp::Ordering::Equal => share_of_current,
                cmp::Ordering::Greater => 0.0,
            };
            read += share * bytes as f64;
            all += bytes as f64;
        }
        (scrub_count, read / f64::max(all, 1.0))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock()
    }

    /// Whether the replica still follows this leader in this epoch, and so leads in no later one.
    pub(crate) fn follows(
        &self,
        partition: PartitionId,
        leader: NodeId,
        epoch: LeaderEpoch,
    ) -> bool {
        self.lock().replicas.get(&partition).is_some_and(|it| it.followed == Some((leader, epoch)))
    }

    pub(crate) fn any_directory(&self) -> Option<ReplicaDirectory> {
        Some(self.lock().watermarks.values().next()?.directory.clone())
    }

    pub(crate) fn sizes(&self) -> Vec<(PartitionId, u64)> {
        self.lock().replicas.iter().map(|(id, hosted)| (*id, hosted.log_bytes())).collect()
    }

    pub(crate) fn set_scrub_position(&self, position: ScrubPosition) {
        self.lock().scrub = position;
    }

    /// Lets the next flush of each directory store the position.
    pub(crate) fn save_scrub_position(&self) {
        let registry = self.lock();
        registry.watermarks.values().for_each(|file| file.set_scrub_position(registry.scrub));
    }

    /// The replica that the scrub reads next, and the entries that are left there.
    pub(crate) fn next_to_scrub(&self) -> Option<(Arc<Mutex<StoreReplica>>, ScrubPosition)> {
        let Registry { replicas, scrub, scrub_count, .. } = &mut *self.lock();
        if let Some(hosted) = replicas.get(&scrub.partition).filter(|_| scrub.from < scrub.until) {
            return Some((hosted.replica.clone(), *scrub));
        }

        let later = replicas.range((Bound::Excluded(scrub.partition), Bound::Unbounded)).next();
        let (&partition, hosted) = later.or(replicas.first_key_value())?;
        *scrub_count += u64::from(later.is_none());
        let position = ScrubPosition { partition, from: Offset::ZERO, until: Offset(i64::MAX) };
        Some((hosted.replica.clone(), position))
    }

    pub(crate) fn get(&self, partition: PartitionId) -> Option<Arc<Mutex<StoreReplica>>> {
        Some(self.0.lock().replicas.get(&partition)?.replica.clone())
    }

    pub(crate) fn take_changes(&self) -> Vec<Round> {
        std::mem::take(&mut self.0.lock().changes)
    }

    pub(crate) fn all(&self) -> BTreeMap<PartitionId, HostedReplica> {
        self.0.lock().replicas.clone()
    }

    /// Changes a replica on the storage's thread, and lets the node run it afterwards.
    pub(crate) fn change<T>(
        &self,
        partition: PartitionId,
        replica: &Mutex<StoreReplica>,
        change: impl FnOnce(&mut StoreReplica, &mut Round) -> T,
    ) -> T {
        let mut round = Round::without_time(partition);
        let result = change(&mut replica.lock(), &mut round);
        self.wake(round);
        result
    }

    /// Lets the node take the outputs of a round, and run its replica.
    pub(crate) fn wake(&self, round: Round) {
        let mut registry = self.0.lock();
        registry.changes.push(round);
        let waker = registry.waker.clone();
        drop(registry);
        waker.iter().for_each(Waker::wake_by_ref);
    }
}
