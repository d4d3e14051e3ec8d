//! Where the log of a cluster begins that is bootstrapped from restored directories.
//!
//! The lost cluster has used epochs and offsets beyond its backup, and they may be fencing tokens.
//! So the new log begins above them, by the margins of a [recovery](crate::recovery). Those margins
//! follow the clock, and each node is restored at another time, so only one node computes them:
//!
//! 1. A restore puts the snapshot at the end of the backup, which is the same on all nodes.
//! 2. The node that bootstraps [raises](RestorePoint::raised) that point, and makes the result a
//!    part of the cluster id.
//! 3. Each initial voter moves its snapshot there before it becomes a member. So no node ever votes
//!    with the lower numbers. Other members load the snapshot from the leader.

use std::{fmt, io};

use quorate_raft::{ElectionState, PersistentState};
use quorate_storage::{BatchReader, MetadataLog, QuorumState, StorageError};
use quorate_types::__private::recovery_start;
use quorate_types::{Epoch, KRaftVersion, OffsetAndEpoch, ReplicaKey, WallTime};

use super::ClusterBootstrap;

/// The start of a restored log. A cluster id has it as `COUNT-EPOCH-OFFSET`, between its last two
/// `~`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestorePoint {
    /// How many restores have raised the numbers of this log.
    pub count: u16,
    /// The id of the log's first snapshot.
    pub start: OffsetAndEpoch,
}

impl RestorePoint {
    /// The point in a cluster id, if the id has one.
    pub fn find_in(cluster_id: &str) -> Option<RestorePoint> {
        let (count, start) = cluster_id.rsplit('~').nth(1)?.split_once('-')?;
        let (epoch, offset) = start.split_once('-')?;
        let start = OffsetAndEpoch::new(offset.parse().ok()?, epoch.parse().ok()?);
        Some(RestorePoint { count: count.parse().ok()?, start })
    }

    /// The point at which a cluster that is bootstrapped `now` continues this log.
    ///
    /// # Errors
    /// The new epoch, if nodes would not accept that epoch or the new offset.
    pub fn raised(self, now: WallTime) -> Result<RestorePoint, Epoch> {
        let start = recovery_start(self.start.offset, self.start.epoch, self.count.into(), now)?;
        Ok(RestorePoint { count: self.count.saturating_add(1), start })
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.count, self.start.epoch, self.start.offset)
    }
}

impl ClusterBootstrap {
    /// Like [`save`](Self::save), for a directory whose log is open. A restored log is first moved
    /// to the [`RestorePoint`] in the cluster id. After a crash, the call can be repeated with the
    /// same or a later point.
    ///
    /// # Errors
    /// If a file cannot be read or written, or the log is beyond that point.
    pub fn save_with_log(
        &self,
        log: &mut MetadataLog,
        owner: ReplicaKey,
        at: WallTime,
    ) -> Result<(), StorageError> {
        if let Some(start) = self.restored_start(owner) {
            move_snapshot(log, start)?;
        }

        let (vfs, directory) = log.vfs_and_log_dir();
        self.save(&*vfs, &directory, owner, at)?;

        // Otherwise the check of the files would report this change as damage.
        log.on_meta_properties_written()
    }

    /// Repeats the move of [`save_with_log`](Self::save_with_log) in a state that was read before
    /// that call.
    pub fn move_restored_state(&self, local: ReplicaKey, state: &mut PersistentState) {
        let log = &mut state.log;
        if let Some(start) = self.restored_start(local).filter(|start| log.end < start.offset) {
            log.snapshots =
                log.snapshots.pop_last().map(|(_, size)| (start, size)).into_iter().collect();
            log.start = start.offset;
            log.end = start.offset;
            state.election = Some(ElectionState { epoch: start.epoch, ..ElectionState::default() });
        }
    }

    /// Only the initial voters have restored directories.
    fn restored_start(&self, local: ReplicaKey) -> Option<OffsetAndEpoch> {
        let point = RestorePoint::find_in(&self.cluster_id)?;
        self.has_initial_voter(local).then_some(point.start)
    }
}

/// Replaces the snapshot of a log without records by a copy with the id `start`.
fn move_snapshot(log: &mut MetadataLog, start: OffsetAndEpoch) -> Result<(), StorageError> {
    let (vfs, path) = log.vfs_and_log_dir();
    let Some(snapshot) = log.snapshots().pop().filter(|snapshot| snapshot.id <= start) else {
        let error = io::Error::other(format!(
            "it has no snapshot up to {start}, where the cluster begins; check the clocks, and \
             restore the backup into an empty directory again"
        ));
        return Err(StorageError::Io { operation: "continue the log in", path, error });
    };
    let Some(mut copy) = log.create_snapshot(start)? else {
        return Ok(());
    };

    let mut batches = BatchReader::open(&*vfs, log.reader().open_snapshot(snapshot.id)?.path())?;
    while let Some((_, batch)) = batches.next_batch()? {
        copy.append(&batch.into_bytes())?;
    }

    // A log with a larger epoch than `quorum-state` would count as one whose vote is lost.
    let election = QuorumState { epoch: start.epoch, ..QuorumState::default() };
    log.save_election(&election, KRaftVersion::DYNAMIC)?;
    log.install_snapshot(copy).map(drop)
}
