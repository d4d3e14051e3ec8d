//! How a state is doing, for its leader, its clients, `health` and the metrics.

use std::time::Duration;

use quorate_broker::__private::store::{StateProblem, StateReadiness, StoreLink};
use quorate_broker::replicas::ReplicaLog;
use quorate_types::Offset;

use super::Replica;
use super::lag::Lag;
use crate::log::SegmentLog;
use crate::messages::FollowerState;
use crate::round::Round;

/// Requests wait for a restore for so long, and are then refused.
const MAX_RESTORE_WAIT: Duration = Duration::from_secs(1);

/// With more lag, a command could time out before its reply.
const MAX_LAG: Duration = Duration::from_secs(5);

/// How far the state of a replica has come.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateProgress {
    /// The end of the entries that the state has applied, or `None` while there is no state.
    pub applied: Option<Offset>,
    /// Whether the state has failed or hangs, and has not passed that command since.
    pub has_failed: bool,
    /// Whether the state has given other replies than a leader since this node has started.
    pub has_differed: bool,
    /// Whether the last attempt to write a checkpoint has failed.
    pub has_failed_checkpoint: bool,
    /// The end of the entries in the checkpoint, or 0 if there is none.
    pub checkpoint_end: Offset,
    /// The size of the checkpoint.
    pub checkpoint_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Status {
    pub(super) is_hung: bool,
    pub(super) has_failed_checkpoint: bool,
    has_quarantined_checkpoint: bool,
    has_error: bool,
    /// The command at which the state has failed, or `None` if that was its restore.
    failed_at: Option<Offset>,
    /// The receipt from which the state has last differed, and whether that is its present error.
    differed_at: Option<Offset>,
    is_different: bool,
    applied: Option<Offset>,
    committed: Offset,
    lag: Lag,
    lag_time: Duration,
    reported: Option<StateProblem>,
}

impl Status {
    pub(super) fn on_failure(&mut self, offset: Option<Offset>) {
        (self.has_error, self.failed_at, self.is_different) = (true, offset, false);
    }

    /// The last failure was a difference from the receipt at this offset.
    pub(super) fn on_difference(&mut self, end: Offset) {
        (self.differed_at, self.is_different) = (Some(end), true);
    }

    /// The offset of the receipt that stops the state.
    pub(super) fn difference(&self) -> Option<Offset> {
        self.differed_at.filter(|_| self.has_error && self.is_different)
    }

    pub(super) fn update(
        &mut self,
        replica: &Replica,
        applied: Option<Offset>,
        committed: Offset,
        has_commits: bool,
        round: &mut Round,
    ) {
        // A forced election may have removed the command.
        self.has_error &= applied <= self.failed_at && applied < Some(replica.log().end());
        self.has_quarantined_checkpoint = replica.log().files.has_quarantined_checkpoint();
        (self.applied, self.committed) = (applied, committed);
        self.lag.update(round.now, applied, committed, has_commits);
        self.lag_time = self.lag.time(round.now);
        if self.lag.is_behind() && self.lag_time < MAX_LAG {
            round.wake_at(round.now + MAX_RESTORE_WAIT);
        }

        let problem = self.problem();
        if std::mem::replace(&mut self.reported, problem) != problem {
            StoreLink(replica.directory()).report_state(round.partition, problem);
        }
    }

    pub(crate) fn problem(&self) -> Option<StateProblem> {
        let has_failed_command = self.has_error && self.failed_at.is_some();
        match self.applied {
            _ if self.has_quarantined_checkpoint && !self.is_hung && !has_failed_command => {
                Some(StateProblem::QuarantinedCheckpoint)
            }
            _ if let Some(end) = self.difference() => Some(StateProblem::Differs(end)),
            _ if self.has_error => Some(StateProblem::Failed(self.failed_at)),
            _ if self.is_hung => Some(StateProblem::Hung(self.applied)),
            _ if let Some(end) = self.differed_at => Some(StateProblem::HasDiffered(end)),
            None if self.lag_time >= MAX_LAG => Some(StateProblem::Restoring),
            Some(_) if self.lag_time >= MAX_LAG => Some(StateProblem::Lagging),
            _ => self.has_failed_checkpoint.then_some(StateProblem::FailedCheckpoint),
        }
    }

    pub(crate) fn applied(&self) -> Option<Offset> {
        self.applied
    }

    pub(crate) fn is_warm(&self) -> bool {
        self.lag.is_warm()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_error || self.is_hung
    }

    /// Whether the state has failed or keeps lagging.
    pub(super) fn is_stuck(&self) -> bool {
        self.has_failed() || (self.applied.is_some() && self.lag_time >= MAX_LAG)
    }

    /// Whether a command or a read should wait for the state.
    pub(crate) fn is_available(&self) -> bool {
        !self.is_stuck() && (self.applied.is_some() || self.lag_time < MAX_RESTORE_WAIT)
    }

    /// A running state elsewhere is better than this unavailable one if it has applied more than
    /// this.
    pub(crate) fn reached(&self) -> Option<Offset> {
        // Without a pending command, a read or a checkpoint has failed, and no state is further.
        let end = if self.has_error { self.failed_at } else { self.applied };
        end.filter(|end| *end < self.committed)
    }

    /// What a follower tells its leader.
    pub(crate) fn of_follower(&self, log: &SegmentLog) -> FollowerState {
        let readiness = match log.is_complete() {
            false => StateReadiness::Incomplete,
            true if self.lag.is_warm() || self.has_failed() => StateReadiness::Ready,
            true => StateReadiness::Cold,
        };
        FollowerState { readiness, applied: self.applied.filter(|_| !self.has_failed()) }
    }

    pub(crate) fn progress(&self, log: &SegmentLog) -> StateProgress {
        let checkpoint = log.usable_checkpoint().unwrap_or_default();
        StateProgress {
            applied: self.applied,
            has_failed: self.has_failed(),
            has_differed: self.differed_at.is_some(),
            has_failed_checkpoint: self.has_failed_checkpoint,
            checkpoint_end: checkpoint.position.offset,
            checkpoint_bytes: checkpoint.bytes,
        }
    }
}
