//! Compares the replies of a state with those that a leader has given.
//!
//! Replicas agree only if the user's code is deterministic, and the same in all its versions. So
//! each state sums its replies, also in its checkpoints. A leader stores its sum as a [`Receipt`]
//! with its watermark, and sends it to its followers, which store it too.
//!
//! 1. **Whichever comes first waits for the other:** a receipt for the state, or the state's recent
//!    sums for a receipt. A lagging state skips the receipts that arrive meanwhile, because a later
//!    one covers them.
//! 2. **A state that differs from a receipt fails.**
//! 3. **A restored state serves nothing until it has passed the stored receipt,** and neither does
//!    a new leader's state. A receipt counts only while the log contains its position.
//! 4. **A leader keeps its own sum if an operator has accepted this very difference.** Its next
//!    receipt then replaces the old one.
//! 5. **A state adopts a receipt with another origin,** because the two sums cannot be compared.
//!    Only a checkpoint from before the cluster had receipts leads to that.
//!
//! Receipts are no entries of the log, because a full leader could append none, and a stop would
//! have to wait for their commit.

use std::collections::VecDeque;

use quorate_broker::replicas::{LogPosition, ReplicaLog};
use quorate_types::Offset;

use crate::log::SegmentLog;
use crate::receipt::{Checksum, Receipt};

/// A follower that is further ahead of its leader's state waits for a later receipt.
const MAX_SUMS: usize = 1 << 16;

/// What a comparison has found, unless the state simply agrees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// The replies before this offset differ.
    Differs(Offset),
    /// The state goes on with a sum that its checkpoint would not lead to.
    NeedsCheckpoint,
}

#[derive(Debug, Default)]
pub(super) struct Receipts {
    /// The offsets of the differences that an operator has accepted.
    pub accepted: Vec<Offset>,
    origin: Offset,
    /// The state's sum at each of its last positions. It is empty while there is no state.
    sums: VecDeque<u32>,
    end: Offset,
    /// The receipt that the state has yet to reach, and the last one that it has passed.
    due: Option<Receipt>,
    passed: Option<Receipt>,
    /// Rule 3.
    must_pass: Option<Offset>,
}

impl Receipts {
    pub(super) fn on_restored(&mut self, log: &SegmentLog, end: Offset, own: Option<Checksum>) {
        self.begin(end, own.unwrap_or(Checksum { origin: end, sum: 0 }));
        self.must_pass = log.receipt().map(|receipt| receipt.position.offset);
    }

    /// Also for a checkpoint without a checksum, so that a restore from it gives the same sums.
    pub(super) fn begin(&mut self, end: Offset, checksum: Checksum) {
        (self.origin, self.sums, self.end) = (checksum.origin, [checksum.sum].into(), end);
    }

    pub(super) fn on_dropped(&mut self) {
        (self.sums, self.passed) = (VecDeque::new(), None);
    }

    /// Takes the hash of the reply to each further entry. Returns the end of those entries.
    pub(super) fn on_applied(&mut self, hashes: &[u32]) -> Offset {
        for hash in hashes {
            self.sums.push_back(self.checksum().sum.wrapping_add(*hash));
            self.end += 1;
        }
        self.end
    }

    pub(super) fn checksum(&self) -> Checksum {
        Checksum { origin: self.origin, sum: self.sums.back().copied().unwrap_or_default() }
    }

    /// Whether the state has passed a receipt at this offset or later.
    pub(super) fn has_passed(&self, offset: Offset) -> bool {
        self.passed.is_some_and(|receipt| receipt.position.offset >= offset)
    }

    /// Rule 3.
    pub(super) fn may_serve(&self, is_leader: bool) -> bool {
        self.due.is_none() || (!is_leader && self.must_pass.is_none_or(|end| self.has_passed(end)))
    }

    /// Rules 1, 2, 4 and 5.
    pub(super) fn compare(&mut self, log: &SegmentLog, is_leader: bool) -> Option<Finding> {
        let mut finding = None;
        loop {
            let earlier = self.due.filter(|due| log.history().epochs.contains(due.position));
            self.due = earlier.or_else(|| log.receipt().filter(|it| Some(*it) != self.passed));
            let is_reached = |due: &mut Receipt| due.position.offset <= self.end;
            let Some(receipt) = self.due.take_if(|due| !self.sums.is_empty() && is_reached(due))
            else {
                break;
            };
            self.passed = Some(receipt);

            // The state may have been restored from a later checkpoint.
            let Receipt { position: LogPosition { offset, .. }, checksum } = receipt;
            let Some(index) = self.sums.len().checked_sub((self.end - offset) as usize + 1) else {
                continue;
            };
            self.sums.drain(..index);
            let error = checksum.sum.wrapping_sub(self.sums[0]);

            if checksum.origin != self.origin {
                self.origin = checksum.origin;
                self.sums.iter_mut().for_each(|sum| *sum = sum.wrapping_add(error));
            } else if error == 0 {
                continue;
            } else if !(is_leader && self.accepted.contains(&offset)) {
                return Some(Finding::Differs(offset));
            }
            finding = Some(Finding::NeedsCheckpoint);
        }

        self.must_pass.take_if(|_| self.due.is_none());
        self.sums.drain(..self.sums.len().saturating_sub(MAX_SUMS));
        finding
    }

    /// Stores the receipt of a leader's state that may serve. Returns whether it is new.
    pub(super) fn issue(&mut self, log: &mut SegmentLog) -> bool {
        let position = LogPosition { offset: self.end, last_epoch: log.epoch_at(self.end - 1) };
        let receipt = Receipt { position, checksum: self.checksum() };
        if self.end == Offset::ZERO || self.passed.replace(receipt) == Some(receipt) {
            return false;
        }
        self.begin(self.end, receipt.checksum);
        log.store_receipt(receipt, true);
        true
    }
}
