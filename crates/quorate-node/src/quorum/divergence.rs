//! Evidence that the log of this node and that of a leader have diverged.

use std::fmt;

use quorate_types::{Epoch, EpochHistory, Offset};

use super::local_replica::LocalReplica;

/// A difference between two logs that crashes and network faults cannot cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Divergence {
    /// Both logs have records of an epoch, but they are not the same.
    DifferentRecords {
        /// The epoch.
        epoch: Epoch,
        /// An offset at which they differ.
        offset: Offset,
    },
    /// The leader lacks a record that this node knows to be committed.
    MissingCommittedRecord {
        /// The offset of the record.
        offset: Offset,
    },
}

/// A part of a leader's log whose records may be deleted.
#[derive(Debug)]
pub(super) struct LeaderHistory {
    /// The known starts of its epochs.
    pub(super) epochs: EpochHistory,
    /// The end of its committed records.
    pub(super) committed_end: Offset,
    /// The epoch of the last committed record.
    pub(super) last_epoch: Epoch,
}

impl LeaderHistory {
    /// Compares the epochs of both logs. The rules hold also for a leader that has been replaced.
    pub(super) fn compare_epochs(&self, local: &LocalReplica) -> Result<(), Divergence> {
        // An epoch has one leader, so it begins with the same batch in every log that has it.
        for theirs in self.epochs.starts_before(Offset(i64::MAX)) {
            if let Some(own) = local.epoch_history.start_of_epoch(theirs.epoch)
                && own != *theirs
            {
                let epoch = own.epoch;
                let offset = own.offset;
                return Err(Divergence::DifferentRecords { epoch, offset });
            }
        }

        // Committed records are the same in every log (Raft, section 5.4.3). It is enough to
        // compare the last committed record that both logs know, because the start of its epoch
        // determines all earlier records.
        let end = local.known_committed_end().min(self.committed_end);
        let Some(own_epoch) = local.epoch_before(end) else {
            return Ok(());
        };
        let their_epoch = if end == self.committed_end {
            Some(self.last_epoch)
        } else {
            self.epochs.start_of_epoch_at(end - 1).map(|start| start.epoch)
        };
        let differs = match their_epoch {
            Some(their_epoch) => their_epoch != own_epoch,
            // Epochs never decrease along a log.
            None => self.last_epoch < own_epoch,
        };
        if differs {
            return Err(Divergence::MissingCommittedRecord { offset: end - 1 });
        }
        Ok(())
    }
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Divergence::DifferentRecords { epoch, offset } => {
                write!(f, "its records of epoch {epoch} differ from those here at offset {offset}")
            }
            Divergence::MissingCommittedRecord { offset } => {
                write!(f, "it lacks the record at offset {offset}, which was committed")
            }
        }
    }
}
