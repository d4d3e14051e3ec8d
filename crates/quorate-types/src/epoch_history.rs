//! The identity of a log: the first batches of its epochs.

use crate::{Epoch, Offset, RecoveryPoint};

/// The first batch of an epoch, which contains the `LeaderChange` record.
///
/// Only one leader writes in an epoch, and it appends to a log that is fixed when it is elected. So
/// two logs with the same first batch of an epoch are equal up to the end of the shorter part of
/// that epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EpochStart {
    /// The epoch.
    pub epoch: Epoch,
    /// The offset of the batch.
    pub offset: Offset,
    /// The CRC-32C of the batch. It covers the leader, the voters and the time of the election.
    pub checksum: u32,
}

/// The starts of the latest epochs of a log, including epochs whose records are deleted.
///
/// Raft treats two records with the same offset and epoch as the same record. That assumption is
/// wrong after directories were formatted again or replaced by old copies, because the epochs are
/// then used a second time. The checksums tell such logs apart.
///
/// ```
/// use quorate_types::{Epoch, EpochHistory, EpochStart, Offset};
///
/// let mut history = EpochHistory::default();
/// history.add_epoch(EpochStart { epoch: Epoch(1), offset: Offset(0), checksum: 0xf00d });
/// history.add_epoch(EpochStart { epoch: Epoch(4), offset: Offset(90), checksum: 0xbeef });
/// assert_eq!(history.start_of_epoch_at(Offset(89)).map(|start| start.epoch), Some(Epoch(1)));
///
/// history.add_data_batch(Epoch(4));
/// assert_eq!(history.committed_end(), Offset(91));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EpochHistory {
    /// Ascending. No epoch of the log between the first and the last one is missing.
    starts: Vec<EpochStart>,
    committed_end: Offset,
    recoveries: Vec<RecoveryPoint>,
}

impl EpochHistory {
    /// The number of epochs that are kept. Each takes 16 bytes in a snapshot.
    pub const MAX_EPOCHS: usize = 1_000;

    /// The history in the header of a snapshot.
    pub fn of_snapshot(epochs: &[EpochStart], recoveries: &[RecoveryPoint]) -> EpochHistory {
        EpochHistory { recoveries: recoveries.to_vec(), ..epochs.iter().copied().collect() }
    }

    /// The recoveries of the log after the loss of its quorum, the oldest first.
    pub fn recoveries(&self) -> &[RecoveryPoint] {
        &self.recoveries
    }

    /// Adds the next epoch of the log. Ignores an epoch that does not start after the last known
    /// epoch.
    pub fn add_epoch(&mut self, start: EpochStart) {
        let is_later = |last: &EpochStart| start.epoch > last.epoch && start.offset > last.offset;
        if !self.starts.last().is_none_or(is_later) {
            return;
        }

        if self.starts.len() == EpochHistory::MAX_EPOCHS {
            self.starts.remove(0);
        }
        self.starts.push(start);
    }

    /// Records that a batch of data records of this epoch was appended to the log.
    pub fn add_data_batch(&mut self, epoch: Epoch) {
        if let Some(last) = self.starts.last()
            && last.epoch == epoch
        {
            self.committed_end = self.committed_end.max(last.offset + 1);
        }
    }

    /// Records that the log was truncated to `end`.
    pub fn truncate(&mut self, end: Offset) {
        self.starts.retain(|start| start.offset < end);
        self.committed_end = self.committed_end.min(end);
    }

    /// All records before this offset are committed, as the log itself proves: a leader appends
    /// data records only after the first record of its epoch is committed. Kafka's leaders do the
    /// same.
    ///
    /// The high watermark is not stored, so after a restart this bound and the latest snapshot are
    /// all that a node knows about commits.
    pub fn committed_end(&self) -> Offset {
        self.committed_end
    }

    /// The starts of the epochs before `end`, ascending.
    pub fn starts_before(&self, end: Offset) -> &[EpochStart] {
        &self.starts[..self.starts.partition_point(|start| start.offset < end)]
    }

    /// The start of the epoch of the record at `offset`, unless that epoch is too old to be known.
    pub fn start_of_epoch_at(&self, offset: Offset) -> Option<EpochStart> {
        self.starts.iter().rev().find(|start| start.offset <= offset).copied()
    }

    /// The start of an epoch, if it is known.
    pub fn start_of_epoch(&self, epoch: Epoch) -> Option<EpochStart> {
        let index = self.starts.binary_search_by_key(&epoch, |start| start.epoch).ok()?;
        Some(self.starts[index])
    }
}

impl FromIterator<EpochStart> for EpochHistory {
    fn from_iter<I: IntoIterator<Item = EpochStart>>(starts: I) -> EpochHistory {
        let mut history = EpochHistory::default();
        for start in starts {
            history.add_epoch(start);
        }
        history
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(epoch: i32, offset: i64) -> EpochStart {
        EpochStart { epoch: Epoch(epoch), offset: Offset(offset), checksum: 7 }
    }

    #[test]
    fn an_epoch_without_data_proves_no_commit() {
        let mut history = EpochHistory::from_iter([start(1, 0)]);
        assert_eq!(history.committed_end(), Offset(0));

        history.add_data_batch(Epoch(1));
        history.add_epoch(start(2, 10));
        assert_eq!(history.committed_end(), Offset(1));
    }

    #[test]
    fn a_truncated_epoch_is_forgotten() {
        let mut history = EpochHistory::from_iter([start(1, 0), start(3, 10)]);
        history.truncate(Offset(10));
        history.add_epoch(start(2, 10));
        assert_eq!(history.starts_before(Offset(99)), [start(1, 0), start(2, 10)]);
    }

    #[test]
    fn only_the_latest_epochs_are_kept() {
        let history: EpochHistory = (1..=1_500).map(|epoch| start(epoch, epoch.into())).collect();
        assert_eq!(history.starts_before(Offset(i64::MAX)).len(), EpochHistory::MAX_EPOCHS);
        assert_eq!(history.start_of_epoch_at(Offset(500)), None);
        assert_eq!(history.start_of_epoch_at(Offset(501)), Some(start(501, 501)));
    }
}
