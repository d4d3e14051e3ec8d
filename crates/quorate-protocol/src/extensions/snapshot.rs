//! The history of a log, in the header of its snapshots.

use quorate_types::{Epoch, EpochStart, NodeId, Offset, OffsetAndEpoch, RecoveryPoint};

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};

/// The first batches of the epochs in a snapshot. Nodes compare them to notice diverged logs.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct SnapshotEpochs {
    /// The epochs, the oldest first.
    pub epochs: Vec<EpochStartData>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for SnapshotEpochs {
    const TAG: u32 = 10_001;
}

/// An [`EpochStart`] in a message.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct EpochStartData {
    /// The epoch.
    pub epoch: i32,
    /// The offset of its first batch.
    pub offset: i64,
    /// The checksum of that batch.
    pub checksum: u32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The disaster recoveries of a log.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct SnapshotRecoveries {
    /// The recoveries, the oldest first.
    pub recoveries: Vec<RecoveryPointData>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for SnapshotRecoveries {
    const TAG: u32 = 10_002;
}

/// A [`RecoveryPoint`] in a message.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct RecoveryPointData {
    /// Where the recovered log begins.
    pub start: OffsetAndEpochData,
    /// The end of the log whose state was recovered.
    pub source: OffsetAndEpochData,
    /// Whether that log was a backup.
    pub is_from_backup: bool,
    /// The ids of the voters before the recovery.
    pub old_voters: Vec<i32>,
    /// The logs of earlier recoveries that this recovery replaces.
    pub replaced_logs: Vec<ReplacedLogData>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The log of a recovery that a later recovery has replaced.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ReplacedLogData {
    /// The replaced log's start.
    pub start: OffsetAndEpochData,
    /// The replaced log's end.
    pub end: OffsetAndEpochData,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// An [`OffsetAndEpoch`] in a message.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct OffsetAndEpochData {
    /// The offset.
    pub offset: i64,
    /// The epoch.
    pub epoch: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl From<&EpochStart> for EpochStartData {
    fn from(start: &EpochStart) -> EpochStartData {
        EpochStartData {
            epoch: start.epoch.0,
            offset: start.offset.0,
            checksum: start.checksum,
            ..Default::default()
        }
    }
}

impl From<EpochStartData> for EpochStart {
    fn from(data: EpochStartData) -> EpochStart {
        EpochStart {
            epoch: Epoch(data.epoch),
            offset: Offset(data.offset),
            checksum: data.checksum,
        }
    }
}

impl From<&RecoveryPoint> for RecoveryPointData {
    fn from(point: &RecoveryPoint) -> RecoveryPointData {
        let replaced_logs = point.replaced_logs.iter().map(|log| ReplacedLogData {
            start: (*log.start()).into(),
            end: (*log.end()).into(),
            ..Default::default()
        });
        RecoveryPointData {
            start: point.start.into(),
            source: point.source.into(),
            is_from_backup: point.is_from_backup,
            old_voters: point.old_voters.iter().map(|id| id.0).collect(),
            replaced_logs: replaced_logs.collect(),
            ..Default::default()
        }
    }
}

impl From<RecoveryPointData> for RecoveryPoint {
    fn from(data: RecoveryPointData) -> RecoveryPoint {
        let replaced_logs = data.replaced_logs.into_iter();
        RecoveryPoint {
            start: data.start.into(),
            source: data.source.into(),
            is_from_backup: data.is_from_backup,
            old_voters: data.old_voters.into_iter().map(NodeId).collect(),
            replaced_logs: replaced_logs.map(|log| log.start.into()..=log.end.into()).collect(),
        }
    }
}

impl From<OffsetAndEpoch> for OffsetAndEpochData {
    fn from(place: OffsetAndEpoch) -> OffsetAndEpochData {
        OffsetAndEpochData { offset: place.offset.0, epoch: place.epoch.0, ..Default::default() }
    }
}

impl From<OffsetAndEpochData> for OffsetAndEpoch {
    fn from(data: OffsetAndEpochData) -> OffsetAndEpoch {
        OffsetAndEpoch::new(data.offset, data.epoch)
    }
}
