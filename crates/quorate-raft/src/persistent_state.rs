//! The persistent state from which a node starts.

use std::collections::BTreeMap;

use quorate_types::{
    ControlRecord, Epoch, EpochHistory, KRaftVersion, NodeId, Offset, OffsetAndEpoch, ReplicaKey,
    VoterSet,
};

use crate::RaftBatch;
use crate::responses::is_valid_offset;
use crate::storage::REPLACEMENT_RULES;

/// Each incarnation has 2⁴⁰ ids, and the ids repeat after 2²³ starts.
const IDS_PER_INCARNATION: u64 = 1 << 40;
const MAX_INCARNATIONS: u32 = 1 << 23;

/// The content of `quorum-state`: the epoch, its leader, and the vote.
///
/// The state of a leader names itself as the leader and has no vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ElectionState {
    /// The largest epoch seen.
    pub epoch: Epoch,
    /// The leader of that epoch, if known.
    pub leader: Option<NodeId>,
    /// The candidate that this node has voted for in this epoch.
    pub voted: Option<ReplicaKey>,
    /// How often the node has started. Raft derives the ids of its requests and disk operations
    /// from this number, so that it ignores the responses and reports that are meant for an earlier
    /// start. An old response could otherwise truncate records that were committed since.
    ///
    /// Kafka's file has no such field. You may restore it as zero only if no response and no report
    /// can outlive the `Raft` that has requested it, for example because each start is a new
    /// process that receives responses on its own TCP connections.
    pub incarnation: u32,
}

impl ElectionState {
    /// A bound for the ids of the requests and disk operations of all starts so far.
    pub(crate) fn last_used_id(&self) -> u64 {
        u64::from(self.incarnation % MAX_INCARNATIONS) * IDS_PER_INCARNATION
    }
}

/// The log and its snapshots after log recovery. All of it is durable.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogSummary {
    /// The first offset of the log.
    pub start: Offset,
    /// The end of the log, exclusive.
    pub end: Offset,
    /// The epochs in the log with the offsets of their first records, both ascending.
    pub epochs: Vec<(Epoch, Offset)>,
    /// The checksum of the first batch of each epoch. Raft does not read this field, so you can
    /// leave it empty. quorate's own nodes use it to detect logs that have diverged.
    pub history: EpochHistory,
    /// All `Voters` and `KRaftVersion` records that are in force or later, by offset. Records of a
    /// snapshot have the offset before the end of the snapshot: −1 for the `0-0` checkpoint that
    /// formatting a dynamic quorum creates.
    pub control_records: Vec<(Offset, ControlRecord)>,
    /// The snapshots with their sizes in bytes, without `0-0`, which is never served. A snapshot
    /// beyond the end of the log is refused: log recovery has to reset the log to it first.
    /// Snapshots that end before the start of the log are ignored.
    pub snapshots: BTreeMap<OffsetAndEpoch, u64>,
}

/// The persistent state of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PersistentState {
    /// The content of `quorum-state`; `None` only if it never existed.
    pub election: Option<ElectionState>,
    /// The log and its snapshots.
    pub log: LogSummary,
    /// The voters of `controller.quorum.voters`. They are used as long as the log and the snapshots
    /// contain no voter set.
    pub static_voters: Option<VoterSet>,
}

/// The reason why a node cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PersistentStateError {
    /// The log of a controller has records, but its `quorum-state` is missing or older than those
    /// records. The controller may have voted since, so it must not vote with this directory id.
    #[error(
        "quorum-state is missing or outdated beside a log that ends in epoch {log_epoch}: this \
         voter no longer knows its vote; if the file was moved away, put it back. {REPLACEMENT_RULES}"
    )]
    VoteLost {
        /// The last epoch of the log.
        log_epoch: Epoch,
    },
    /// The log starts after offset 0, and no snapshot reaches its start.
    #[error("the log starts at {start} but no snapshot reaches that far")]
    Uncovered {
        /// The start of the log.
        start: Offset,
    },
    /// The epoch is too large to be the result of elections.
    #[error(
        "epoch {epoch} cannot have been reached: quorum-state or the log is damaged. \
         {REPLACEMENT_RULES}"
    )]
    ImpossibleEpoch {
        /// The epoch of `quorum-state` or, if that is larger, of the log.
        epoch: Epoch,
    },
    /// The offsets or epochs of the log contradict each other.
    #[error("the log summary contradicts itself at offset {at}: {problem}")]
    Inconsistent {
        /// The offset of the contradiction.
        at: Offset,
        /// What is wrong at that offset.
        problem: &'static str,
    },
}

impl LogSummary {
    /// Summarizes a log that starts at offset 0 and has no snapshot. For a log with a snapshot, use
    /// [`after_snapshot`](Self::after_snapshot).
    ///
    /// # Errors
    /// [`PersistentStateError::Inconsistent`] if the batches have gaps, overlaps or decreasing
    /// epochs.
    pub fn of_batches<P>(batches: &[RaftBatch<P>]) -> Result<LogSummary, PersistentStateError> {
        let start = batches.first().map_or(Offset::ZERO, |batch| batch.base);
        let mut summary = LogSummary { start, end: start, ..LogSummary::default() };

        for batch in batches {
            let last_epoch = summary.epochs.last().map(|(epoch, _)| *epoch);
            if batch.base != summary.end {
                return inconsistent(summary.end, "the next batch does not start there");
            }
            if !batch.has_valid_bounds() {
                return inconsistent(batch.base, "the batch has an impossible end");
            }
            if Some(batch.epoch) < last_epoch {
                return inconsistent(batch.base, "the epoch decreases");
            }

            summary.end = batch.end;
            if Some(batch.epoch) > last_epoch {
                summary.epochs.push((batch.epoch, batch.base));
            }
            for (index, record) in (0..).zip(&batch.control_records) {
                summary.control_records.push((batch.base + index, record.clone()));
            }
        }
        Ok(summary)
    }

    /// Summarizes a log that consists of a snapshot of `size` bytes and of `batches`, which may
    /// begin before the end of the snapshot.
    ///
    /// `voters` and `version` come from the snapshot. Only a static quorum may have no voters. A
    /// dynamic quorum begins with an empty snapshot that has the id `0@0` and the initial voters.
    ///
    /// # Errors
    /// The errors of [`of_batches`](Self::of_batches). The call also fails if the snapshot ends
    /// within a batch or lacks its voters.
    pub fn after_snapshot<P>(
        id: OffsetAndEpoch,
        size: u64,
        voters: Option<VoterSet>,
        version: KRaftVersion,
        batches: &[RaftBatch<P>],
    ) -> Result<LogSummary, PersistentStateError> {
        let splits_batch =
            batches.iter().any(|batch| batch.base < id.offset && id.offset < batch.end);
        if splits_batch || !is_valid_offset(id.offset) {
            return inconsistent(id.offset, "the snapshot does not end with a batch");
        }

        let mut summary = LogSummary::of_batches(batches)?;
        summary.snapshots.insert(id, size);
        if batches.is_empty() {
            summary.start = id.offset;
            summary.end = id.offset;
        }

        if let Some(voters) = voters.filter(|voters| !voters.is_empty()) {
            let records = [ControlRecord::KRaftVersion(version), ControlRecord::Voters(voters)];
            summary.control_records.retain(|(at, _)| *at >= id.offset);
            summary.control_records.splice(..0, records.map(|record| (id.offset - 1, record)));
        } else if version > KRaftVersion::STATIC {
            return inconsistent(id.offset, "the snapshot of a dynamic quorum has no voters");
        }
        Ok(summary)
    }

    /// Checks that the ends, epochs and snapshots are consistent. They come from a disk, so a
    /// contradiction is an error and not a failed assertion.
    pub(crate) fn check_consistency(&self) -> Result<(), PersistentStateError> {
        if self.end < self.start || self.start < Offset::ZERO || !is_valid_offset(self.end) {
            return inconsistent(self.end, "no log can have this start and end");
        }
        self.check_epochs()?;
        self.check_snapshots()?;

        // A truncated voter set would stay in force.
        match self.control_records.iter().find(|(at, _)| *at >= self.end) {
            Some((at, _)) => inconsistent(*at, "a control record is beyond the end of the log"),
            None => Ok(()),
        }
    }

    fn check_epochs(&self) -> Result<(), PersistentStateError> {
        // Logs are compared by a binary search in the epochs.
        let are_ascending = self.epochs.is_sorted_by(|(epoch, start), (next_epoch, next_start)| {
            epoch < next_epoch && start < next_start
        });
        let is_last_inside = self.epochs.last().is_none_or(|(_, start)| *start < self.end);
        if !are_ascending || !is_last_inside {
            return inconsistent(self.end, "the epochs and their offsets do not ascend to the end");
        }

        // Without an epoch, the log would look older than it is, and its node would vote for logs
        // that are behind.
        if self.start < self.end && self.epoch_at(self.start) < Some(Epoch(0)) {
            return inconsistent(self.start, "the first record has no valid epoch");
        }
        Ok(())
    }

    fn check_snapshots(&self) -> Result<(), PersistentStateError> {
        // A snapshot counts as committed, and the high watermark must not be beyond the log.
        if let Some(ahead) = self.snapshots.keys().find(|id| id.offset > self.end) {
            return inconsistent(
                ahead.offset,
                "a snapshot is ahead of the log; complete its installation",
            );
        }

        match self.snapshots.keys().rfind(|id| id.offset >= self.start) {
            // Without a snapshot, the state that the deleted records have built is lost.
            None if self.start > Offset::ZERO => {
                Err(PersistentStateError::Uncovered { start: self.start })
            }
            // For example, a crash has left a diverged log beside the snapshot that replaces it.
            Some(latest) if !self.matches_log(*latest) => inconsistent(
                latest.offset,
                "the latest snapshot and the log differ in their epochs",
            ),
            _ => Ok(()),
        }
    }

    /// The snapshots that this log continues. A stray older file must not prevent a start.
    pub(crate) fn usable_snapshots(&self) -> BTreeMap<OffsetAndEpoch, u64> {
        let mut usable = BTreeMap::new();
        let mut next_end = self.end + 1;
        for (id, size) in self.snapshots.iter().rev() {
            // The checkpoint `0-0` comes from formatting. It has no records and is never served.
            if id.offset > Offset::ZERO && id.offset < next_end && self.matches_log(*id) {
                usable.insert(*id, *size);
                next_end = id.offset;
            }
        }
        usable
    }

    /// Whether the records of this log can follow those of a snapshot.
    fn matches_log(&self, id: OffsetAndEpoch) -> bool {
        if id.offset > self.start {
            return self.epoch_at(id.offset - 1) == Some(id.epoch);
        }
        id.offset == self.start
            && id.epoch >= Epoch(0)
            && self.epoch_at(self.start).is_none_or(|first| id.epoch <= first)
    }

    fn epoch_at(&self, offset: Offset) -> Option<Epoch> {
        self.epochs.iter().rfind(|(_, start)| *start <= offset).map(|(epoch, _)| *epoch)
    }
}

fn inconsistent<T>(at: Offset, problem: &'static str) -> Result<T, PersistentStateError> {
    Err(PersistentStateError::Inconsistent { at, problem })
}
