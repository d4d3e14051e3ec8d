//! The state of a log directory when it is opened, and the repairs that were made.

use std::fmt;
use std::path::PathBuf;

use quorate_protocol::batch::BatchError;
use quorate_types::{ControlRecord, Epoch, EpochHistory, Offset, OffsetAndEpoch};

use crate::error::ParseError;
use crate::quorum_state::QuorumState;
use crate::snapshot_file::SnapshotInfo;

/// The state of a log directory, which Raft starts from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredState {
    /// The first offset of the log.
    pub log_start: Offset,
    /// The end of the log, exclusive.
    pub end: Offset,
    /// Each epoch in the log with the offset of its first batch, in ascending order.
    pub epochs: Vec<(Epoch, Offset)>,
    /// The first batches of the epochs in the latest snapshot and in the log.
    pub history: EpochHistory,
    /// The `KRaftVersion` and `Voters` records of the latest snapshot and of the log after it, by
    /// offset. The records of a snapshot have the offset before its end, which is −1 for the
    /// initial snapshot `0-0`.
    pub control: Vec<(Offset, ControlRecord)>,
    /// The snapshots in ascending order, including the initial one, `0-0`.
    pub snapshots: Vec<SnapshotInfo>,
    /// The vote.
    pub vote: RecoveredVote,
    /// The repairs that were made, or would be made.
    pub notes: Vec<RepairNote>,
}

impl RecoveredState {
    /// The latest snapshot.
    pub fn latest_snapshot(&self) -> Option<OffsetAndEpoch> {
        self.snapshots.last().map(|snapshot| snapshot.id)
    }

    /// The earliest snapshot.
    pub fn earliest_snapshot(&self) -> Option<OffsetAndEpoch> {
        self.snapshots.first().map(|snapshot| snapshot.id)
    }

    /// The highest epoch in the log and the snapshots.
    pub fn last_epoch(&self) -> Epoch {
        let log = self.epochs.last().map(|(epoch, _)| *epoch);
        let snapshot = self.latest_snapshot().map(|id| id.epoch);
        log.max(snapshot).unwrap_or_default()
    }
}

/// The node's vote, as far as it is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoveredVote {
    /// The node has never voted: there is no `quorum-state`, and the log is empty.
    NeverVoted,
    /// The content of `quorum-state`.
    Known(QuorumState),
    /// The node may have voted, but the vote cannot be read. With this directory, the node must
    /// never vote or lead again, but may follow leaders from epoch `min_epoch` on.
    Lost {
        /// The file, `quorum-state`.
        path: PathBuf,
        /// Why the vote is unknown.
        problem: VoteLoss,
        /// The highest epoch in the log and the snapshots.
        min_epoch: Epoch,
    },
}

/// Why a vote is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum VoteLoss {
    /// The file is missing, but there is a log or a snapshot.
    Missing,
    /// The file cannot be parsed.
    Invalid(ParseError),
    /// The file's epoch is lower than the log's epoch. A node writes each epoch to the file before
    /// the log, so either the file is an old copy, or the log's epoch is corrupt.
    Outdated {
        /// The file's epoch.
        epoch: Epoch,
    },
    /// The file, the log and all snapshots were deleted.
    DirectoryCleared,
}

impl fmt::Display for VoteLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            VoteLoss::Missing => f.write_str("the file is missing"),
            VoteLoss::Invalid(problem) => write!(f, "{problem}"),
            VoteLoss::Outdated { epoch } => {
                write!(f, "the file's epoch is {epoch}, which is lower than that of the log")
            }
            VoteLoss::DirectoryCleared => f.write_str(
                "the file was deleted, and so were the log and all snapshots of this directory",
            ),
        }
    }
}

/// A repair that is made when a log is opened.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RepairNote {
    /// The last write was torn. The segment is truncated.
    TornTail {
        /// The segment.
        path: PathBuf,
        /// The position where the segment is truncated.
        position: u64,
        /// How many bytes are removed.
        bytes: u64,
        /// What was wrong with the removed bytes.
        found: BatchError,
    },
    /// The log has a gap or a corrupt batch before the end of a snapshot, for example after an
    /// interrupted deletion. The log starts after the damage from now on.
    DamageBeforeSnapshot {
        /// The damaged segment, or the one after the gap.
        path: PathBuf,
        /// What is wrong with the segment.
        found: BatchError,
        /// The snapshot.
        snapshot: OffsetAndEpoch,
        /// The first segment of the log from now on.
        first: PathBuf,
    },
    /// A segment is removed because a snapshot covers it.
    CoveredSegment {
        /// The segment.
        path: PathBuf,
        /// The snapshot.
        snapshot: OffsetAndEpoch,
    },
    /// A segment is removed because a truncation was interrupted.
    TruncatedSegment {
        /// The segment.
        path: PathBuf,
    },
    /// The log is cleared because its latest snapshot is ahead of it.
    ClearedLog {
        /// The snapshot.
        snapshot: OffsetAndEpoch,
        /// The log's end before.
        end: Offset,
    },
    /// There is no segment. The log continues at its latest snapshot.
    NoSegments {
        /// The snapshot.
        snapshot: OffsetAndEpoch,
    },
    /// The log ends before the offset of a producer snapshot, which was the log's end when the
    /// producer snapshot was written.
    LostTail {
        /// The file.
        path: PathBuf,
        /// The log's end.
        end: Offset,
        /// The offset of the producer snapshot.
        previous_end: Offset,
    },
    /// An invalid snapshot is ignored. The file stays.
    InvalidSnapshot {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        problem: String,
    },
    /// A snapshot that ends before the log's start is removed.
    OldSnapshot {
        /// The file.
        path: PathBuf,
    },
    /// A temporary or deleted file is removed.
    TemporaryFile {
        /// The file.
        path: PathBuf,
    },
}

impl fmt::Display for RepairNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RepairNote::TornTail { path, position, bytes, found } => write!(
                f,
                "{}: the last {bytes} bytes, from position {position}, are a torn write ({found}) and are removed",
                path.display()
            ),
            RepairNote::CoveredSegment { path, snapshot } => {
                write!(f, "{} is removed because snapshot {snapshot} covers it", path.display())
            }
            RepairNote::DamageBeforeSnapshot { path, found, snapshot, first } => write!(
                f,
                "{}: the log is damaged ({found}); snapshot {snapshot} covers the damage, and the log \
                 starts with {} from now on",
                path.display(),
                first.display()
            ),
            RepairNote::TruncatedSegment { path } => {
                write!(f, "{} is removed because a truncation was interrupted", path.display())
            }

            RepairNote::ClearedLog { snapshot, end } => write!(
                f,
                "the log ends at {end}, before snapshot {snapshot}; it is cleared and continues at the snapshot"
            ),
            RepairNote::NoSegments { snapshot } => write!(
                f,
                "the log has no segments and continues at snapshot {snapshot}; later records are lost on \
                 this node, but not on the other voters"
            ),
            RepairNote::LostTail { path, end, previous_end } => write!(
                f,
                "{} shows that the log ended at {previous_end}, but it ends at {end}; unless it was truncated, \
                 the records between are lost on this node, but not on the other voters",
                path.display()
            ),

            RepairNote::InvalidSnapshot { path, problem } => {
                write!(f, "{} is ignored: {problem}", path.display())
            }
            RepairNote::OldSnapshot { path } => {
                write!(f, "{} is removed because it ends before the log's start", path.display())
            }
            RepairNote::TemporaryFile { path } => {
                write!(f, "{} is a temporary file and is removed", path.display())
            }
        }
    }
}
