//! Compares the logs of replicas by their leader epochs, for the controller's [unclean
//! recovery](super::unclean_recovery) and for `quorate topics elect`.

use std::fmt;

use quorate_protocol::extensions::{EpochEndData, LogReport};
use quorate_types::{LeaderEpoch, Offset};

/// A log as its broker has described it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogEpochs {
    /// All earlier entries were committed, and are trimmed.
    pub start: Offset,
    /// The last epochs with their ends, newest first. A stock broker may know no epoch of a log
    /// whose records have all expired.
    pub ends: Vec<(LeaderEpoch, Offset)>,
}

impl LogEpochs {
    /// Reads the fields of a [`LogReport`].
    pub fn from_wire(start: i64, epochs: &[EpochEndData]) -> LogEpochs {
        let newest = epochs.iter().take(LogReport::MAX_EPOCHS);
        let ends = newest.map(|data| (LeaderEpoch(data.epoch), Offset(data.end))).collect();
        LogEpochs { start: Offset(start), ends }
    }

    pub(super) fn epochs_to_wire(&self) -> Vec<EpochEndData> {
        let to_wire = |(epoch, end): &(LeaderEpoch, Offset)| EpochEndData {
            epoch: epoch.0,
            end: end.0,
            ..Default::default()
        };
        self.ends.iter().map(to_wire).collect()
    }

    /// The epoch and the end of the last entry.
    pub fn last_entry(&self) -> Option<(LeaderEpoch, Offset)> {
        self.ends.first().copied()
    }

    /// The offset after the last entry.
    pub fn end(&self) -> Offset {
        self.last_entry().map_or(self.start, |(_, end)| end)
    }

    /// Whether this log has the last entry of `other`, and therefore all its entries (KIP-101).
    /// `None` if the description of this log does not reach back that far.
    pub fn contains(&self, other: &LogEpochs) -> Option<bool> {
        let Some((epoch, end)) = other.last_entry() else {
            return Some(self.end() >= other.end());
        };

        match self.ends.iter().find(|(own_epoch, _)| *own_epoch <= epoch) {
            Some(&(own_epoch, own_end)) => Some(own_epoch == epoch && own_end >= end),
            // This log has committed and trimmed that offset.
            None if end <= self.start => Some(true),
            None if self.ends.len() == LogReport::MAX_EPOCHS => None,
            None => Some(false),
        }
    }

    /// Whether the log has any entry that is not trimmed.
    pub fn has_entries(&self) -> bool {
        self.start < self.end()
    }

    /// Whether the election of this log is proven to erase nothing of `other`.
    pub fn covers(&self, other: &LogEpochs) -> bool {
        // Without an epoch, nothing shows that the expired entries were the same as the others.
        let is_incomparable = self.last_entry().is_none() && other.has_entries();
        self.contains(other) == Some(true) && !is_incomparable
    }
}

impl fmt::Display for LogEpochs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last_entry() {
            Some((epoch, end)) => write!(f, "ends at offset {end} in epoch {epoch}"),
            None if self.start > Offset::ZERO => {
                write!(f, "has expired up to offset {}", self.start)
            }
            None => f.write_str("is empty"),
        }
    }
}
