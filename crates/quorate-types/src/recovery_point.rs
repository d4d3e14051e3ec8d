//! The place where a log continues after its quorum was lost.

use std::ops::RangeInclusive;

use crate::{NodeId, Offset, OffsetAndEpoch};

/// A recovery after the loss of a majority: a snapshot with the state of a surviving log and new
/// voters.
///
/// The headers of that snapshot and of all later snapshots list the recovery. Every node of the
/// recovered quorum can therefore recognize the logs from before the recovery, and knows which of
/// them the snapshot may replace.
///
/// ```
/// use quorate_types::{OffsetAndEpoch, RecoveryPoint};
///
/// let point = RecoveryPoint {
///     start: OffsetAndEpoch::new(100_500_000, 1_005),
///     source: OffsetAndEpoch::new(90, 5),
///     ..RecoveryPoint::default()
/// };
/// assert!(point.is_after(OffsetAndEpoch::new(95, 5)));
/// assert!(point.lacks_records_of(OffsetAndEpoch::new(95, 5)));
/// assert!(!point.lacks_records_of(OffsetAndEpoch::new(80, 5)));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct RecoveryPoint {
    /// The id of the snapshot. Its offset and epoch are far beyond those of all earlier logs.
    pub start: OffsetAndEpoch,
    /// The end of the log whose state the snapshot contains.
    pub source: OffsetAndEpoch,
    /// Whether that log is a backup. Any number of later changes may be missing then.
    pub is_from_backup: bool,
    /// The voters of the lost quorum, as far as they are known.
    pub old_voters: Vec<NodeId>,
    /// The logs of other recoveries that this recovery has replaced, each from its start to its
    /// known end.
    pub replaced_logs: Vec<RangeInclusive<OffsetAndEpoch>>,
}

impl RecoveryPoint {
    /// Whether a log with that end has records, and was written before this recovery.
    ///
    /// The epoch alone does not show that: old controllers can learn the new epoch and continue in
    /// it.
    pub fn is_after(&self, end: OffsetAndEpoch) -> bool {
        end.offset > Offset::ZERO
            && (end.offset < self.start.offset || end.epoch < self.start.epoch)
    }

    /// Whether a log from before this recovery is newer than the source, so that replacing the log
    /// with the snapshot would lose records. The records of a replaced log were considered when the
    /// snapshot was written.
    pub fn lacks_records_of(&self, end: OffsetAndEpoch) -> bool {
        let is_replaced = self.replaced_logs.iter().any(|log| log.contains(&end));
        self.is_after(end) && end > self.source && !is_replaced
    }
}
