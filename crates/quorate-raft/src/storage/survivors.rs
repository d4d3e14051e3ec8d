//! Reads the storages that have survived the loss of a majority, and chooses the newest log.

use std::fmt;

use quorate_types::__private::recovery_start;
use quorate_types::{ControlRecord, Epoch, Offset, OffsetAndEpoch, VoterSet, WallTime};

use super::snapshot::Snapshot;
use super::stored_raft::{read_identity, read_snapshot, summarize_log};
use super::{CommittedData, RaftStorage, RaftStorageError, StorageIdentity, failed};

/// The storages of the stopped nodes of a cluster that has lost its majority, or whose voters all
/// have new addresses. They are only read.
///
/// A recovery takes these steps. For the metadata of a controller,
/// `quorate_controller::recover_cluster` makes the calls of steps 1 to 3.
///
/// 1. Stop all nodes, and pass their storages to `Survivors::read`. Include the observers, which
///    may have newer records than the surviving voters. The storages are only read.
/// 2. Rebuild your state from `Survivors::read_newest`, which returns the same data as
///    `StoredRaft::read_committed`.
/// 3. Pass the encoded state to `StoredRaft::recover`, with an empty storage. That storage becomes
///    the only voter of a new cluster.
/// 4. Let all other nodes `join` with empty storages, and the new cluster id. That id keeps the old
///    nodes out if they ever return.
///
/// **The records that only the lost nodes had are gone, even if they were acknowledged.** In turn,
/// the uncommitted records of the newest log take effect. The new log continues at a larger epoch
/// and offset than the lost nodes can have reached. If your state has counters that others
/// remember, raise them by a margin in step 2.
///
/// ```
/// use quorate_raft::{CommittedData, Config, MemoryRaftStorage, StoredRaft, Survivors};
/// use quorate_types::{Offset, Rng, WallTime};
///
/// /// The state is the concatenation of all payloads. Returns the id of the new cluster.
/// fn recover(
///     sources: &mut [MemoryRaftStorage],
///     target: &mut MemoryRaftStorage,
///     config: &Config,
///     now: WallTime,
///     rng: &mut Rng,
/// ) -> Result<String, Box<dyn std::error::Error>> {
///     let mut survivors = Survivors::read(sources, now)?;
///
///     let mut state = Vec::new();
///     let mut next = Offset::ZERO;
///     while let Some(data) = survivors.read_newest(next)? {
///         let (end, bytes) = match &data {
///             CommittedData::Snapshot { id, data } => (id.offset, *data),
///             CommittedData::Batch(batch) => (batch.end, &batch.payload[..]),
///         };
///         state.extend_from_slice(bytes);
///         next = end;
///     }
///
///     Ok(StoredRaft::recover(target, config, &survivors, &state, rng)?.cluster_id)
/// }
/// ```
pub struct Survivors<'a, S> {
    logs: Vec<SurvivingLog>,
    /// The index of the newest log, with its storage and its snapshot.
    newest: usize,
    storage: &'a mut S,
    snapshot: Snapshot,
    start: OffsetAndEpoch,
}

/// The log in one surviving storage.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SurvivingLog {
    /// The node and the cluster that the storage belongs to.
    pub identity: StorageIdentity,
    /// The end of the log and the epoch of its last record, whether that is committed or not.
    pub end: OffsetAndEpoch,
    /// The voters at the end of the log.
    pub voters: VoterSet,
}

/// Why [`Survivors::read`] has refused its sources.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SurvivorsError {
    /// A source cannot be read.
    #[error(
        "source number {} cannot be read; correct its path, or repair a copy of it. If you leave it \
         out, the changes that only it has are lost: {error}",
        index + 1
    )]
    Unreadable {
        /// The index of the source.
        index: usize,
        /// The reason.
        error: RaftStorageError,
    },
    /// Two sources belong to different clusters, whose logs cannot be compared.
    #[error(
        "the sources belong to different clusters: {} and {}. If one stems from an earlier recovery \
         whose nodes have run, pass only the storages of that cluster; otherwise leave it out",
        .0[0], .0[1]
    )]
    DifferentClusters(Box<[StorageIdentity; 2]>),
    /// No source has a record.
    #[error("no source contains any records; pass the storages of all surviving nodes")]
    NoRecords,
    /// The new log would begin at an epoch or offset that nodes do not accept.
    #[error(
        "the log cannot continue in epoch {0}, which is out of range; check the clock. If it is \
         right, a source has an implausible epoch or offset; leaving it out loses what only it has"
    )]
    OutOfRange(Epoch),
}

impl<'a, S: RaftStorage> Survivors<'a, S> {
    /// Reads the storages of all surviving nodes, including the observers, which may have newer
    /// records than the surviving voters. `now` is the system's time.
    ///
    /// # Errors
    /// If a storage cannot be read, if they belong to different clusters, or if none has a record.
    pub fn read(sources: &'a mut [S], now: WallTime) -> Result<Survivors<'a, S>, SurvivorsError> {
        let mut logs: Vec<SurvivingLog> = Vec::new();
        let mut newest: Option<(usize, Snapshot)> = None;
        let mut seen_epoch = Epoch(0);
        for (index, storage) in sources.iter_mut().enumerate() {
            let (log, snapshot, epoch) = read_source(storage)
                .map_err(|error| SurvivorsError::Unreadable { index, error })?;
            if let Some(first) = logs.first()
                && first.identity.cluster_id != log.identity.cluster_id
            {
                let identities = Box::new([first.identity.clone(), log.identity]);
                return Err(SurvivorsError::DifferentClusters(identities));
            }

            // As in an election, a later epoch counts for more than a longer log (Raft, 5.4.1).
            let newest_end = newest.as_ref().map(|(index, _)| logs[*index].end);
            if log.end > newest_end.unwrap_or_default() {
                newest = Some((index, snapshot));
            }
            seen_epoch = seen_epoch.max(epoch).max(log.end.epoch);
            logs.push(log);
        }

        let (newest, snapshot) = newest.ok_or(SurvivorsError::NoRecords)?;
        let seen_offset = logs.iter().map(|log| log.end.offset).max().unwrap_or_default();
        let start =
            recovery_start(seen_offset, seen_epoch, 0, now).map_err(SurvivorsError::OutOfRange)?;
        Ok(Survivors { logs, newest, storage: &mut sources[newest], snapshot, start })
    }

    /// All logs, in the order of the sources.
    pub fn logs(&self) -> &[SurvivingLog] {
        &self.logs
    }

    /// The log with the highest last epoch, and among those the highest end.
    pub fn newest(&self) -> &SurvivingLog {
        &self.logs[self.newest]
    }

    /// The offset and the epoch at which the new cluster's log begins. They are far beyond those of
    /// all sources, and so beyond those that the lost nodes can have reached. If your state has
    /// counters that others remember, raise them by a margin too.
    pub fn start(&self) -> OffsetAndEpoch {
        self.start
    }

    /// Returns what follows the records before `from` in the newest log, or `None` at its end.
    /// Begin at offset 0.
    ///
    /// All records of that log count as committed, because a lost leader may have acknowledged
    /// them. So the new cluster can contain a write whose client has never received a response.
    ///
    /// # Errors
    /// If the storage fails, or `from` lies within a batch.
    pub fn read_newest(
        &mut self,
        from: Offset,
    ) -> Result<Option<CommittedData<'_, S::Payload>>, RaftStorageError> {
        if from >= self.newest().end.offset {
            return Ok(None);
        }
        if from < self.snapshot.id.offset {
            return Ok(Some(CommittedData::Snapshot {
                id: self.snapshot.id,
                data: self.snapshot.data(),
            }));
        }

        let batch = self.storage.read_batch(from).map_err(failed("read_batch"))?;
        let batch = batch.filter(|batch| batch.base == from && batch.has_valid_bounds());
        Ok(Some(CommittedData::Batch(batch.ok_or(RaftStorageError::MissingBatch(from))?)))
    }
}

/// The log of a storage, its snapshot, and the epoch of its election state.
fn read_source<S: RaftStorage>(
    storage: &mut S,
) -> Result<(SurvivingLog, Snapshot, Epoch), RaftStorageError> {
    let (identity, election) = read_identity(storage)?;
    let snapshot = read_snapshot(storage)?;
    let log = summarize_log(storage, &snapshot)?;
    log.check_consistency().map_err(RaftStorageError::Inconsistent)?;

    let epoch = log.epochs.last().map_or(snapshot.id.epoch, |(epoch, _)| *epoch);
    let end = OffsetAndEpoch { offset: log.end, epoch };
    let voters = log.control_records.into_iter().rev().find_map(|(_, record)| match record {
        ControlRecord::Voters(voters) => Some(voters),
        _ => None,
    });
    Ok((
        SurvivingLog { identity, end, voters: voters.unwrap_or_default() },
        snapshot,
        election.epoch,
    ))
}

impl<S> fmt::Debug for Survivors<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Survivors").field("logs", &self.logs).finish_non_exhaustive()
    }
}
