//! The persistent state from which a node starts.

use std::collections::BTreeMap;

use quorate_types::{
    ControlRecord, Epoch, EpochHistory, NodeId, Offset, OffsetAndEpoch, ReplicaKey, VoterSet,
};

use crate::RaftBatch;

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
    /// The log of a controller has records, but its `quorum-state` is missing. The controller may
    /// have voted in any epoch, so it must not vote again with this directory id.
    #[error(
        "quorum-state is missing beside a log that ends in epoch {log_epoch}: this voter no longer \
         knows its vote; restore the file or format the directory anew and join as a new replica"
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
        "epoch {epoch} cannot have been reached: quorum-state or the log is damaged; restore it, or \
         empty the directory, format it and join as a new replica"
    )]
    ImpossibleEpoch {
        /// The epoch of `quorum-state` or, if that is larger, of the log.
        epoch: Epoch,
    },
    /// The offsets or epochs of the log contradict each other.
    #[error("the log summary contradicts itself at offset {at}")]
    Inconsistent {
        /// The offset of the contradiction.
        at: Offset,
    },
}

impl LogSummary {
    /// Summarizes a log that starts at offset 0 and has no snapshot. For a log with a snapshot, use
    /// [`after_snapshot`](Self::after_snapshot).
    pub fn of_batches<P>(batches: &[RaftBatch<P>]) -> LogSummary {
        let mut summary = LogSummary::default();
        for batch in batches {
            summary.end = batch.end;
            if summary.epochs.last().is_none_or(|(last, _)| batch.epoch > *last) {
                summary.epochs.push((batch.epoch, batch.base));
            }
            for (index, record) in (0..).zip(&batch.control_records) {
                summary.control_records.push((batch.base + index, record.clone()));
            }
        }
        summary
    }

    /// Summarizes a log that consists of one snapshot of `size` bytes and the `batches` after it.
    ///
    /// In a dynamic quorum, also insert the snapshot's `kraft.version` and voter set at the front
    /// of [`control_records`](Self::control_records).
    pub fn after_snapshot<P>(
        id: OffsetAndEpoch,
        size: u64,
        batches: &[RaftBatch<P>],
    ) -> LogSummary {
        LogSummary {
            start: batches.first().map_or(id.offset, |batch| batch.base),
            end: batches.last().map_or(id.offset, |batch| batch.end),
            snapshots: BTreeMap::from([(id, size)]),
            ..LogSummary::of_batches(batches)
        }
    }

    /// Checks that the ends, epochs and snapshots are consistent. They come from a disk, so a
    /// contradiction is an error and not a failed assertion.
    pub(crate) fn check_consistency(&self) -> Result<(), PersistentStateError> {
        if self.end < self.start || self.start < Offset::ZERO {
            return Err(PersistentStateError::Inconsistent { at: self.end });
        }

        // Logs are compared by a binary search in the epochs.
        let are_ascending = self.epochs.is_sorted_by(|(epoch, start), (next_epoch, next_start)| {
            epoch < next_epoch && start < next_start
        });
        let is_last_inside = self.epochs.last().is_none_or(|(_, start)| *start < self.end);
        if !are_ascending || !is_last_inside {
            return Err(PersistentStateError::Inconsistent { at: self.end });
        }

        // A snapshot counts as committed, and the high watermark must not be beyond the log.
        if let Some(ahead) = self.snapshots.keys().find(|id| id.offset > self.end) {
            return Err(PersistentStateError::Inconsistent { at: ahead.offset });
        }

        // Without a snapshot, the state that the deleted records have built is lost.
        let is_start_covered = self.snapshots.keys().any(|id| id.offset >= self.start);
        if self.start > Offset::ZERO && !is_start_covered {
            return Err(PersistentStateError::Uncovered { start: self.start });
        }
        Ok(())
    }
}
