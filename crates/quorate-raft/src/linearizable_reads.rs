//! Linearizable reads (Ongaro's thesis, 6.4).
//!
//! A leader that has been replaced may not know it yet, so its state alone cannot answer a read.
//!
//! 1. The driver reports a read with [`RaftInput::Read`](crate::RaftInput::Read).
//! 2. The leader sends BeginQuorumEpoch to the other voters. All reads that wait share the
//!    requests.
//! 3. A voter that accepts the request was in the leader's epoch after the read had begun. If a
//!    majority accepts it, no later leader committed anything before the read.
//! 4. [`RaftOutput::ReadConfirmed`](crate::RaftOutput::ReadConfirmed) returns the high watermark.
//!    The state machine answers the read when it has applied all records before that offset.
//!
//! Fetches cannot confirm a read, because they may have been sent before the read began. The
//! leader's lease does not either, because it depends on clocks.

use std::collections::BTreeMap;

use quorate_types::{NodeId, ReplicaKey, VoterSet};

use crate::high_watermark::reached_by_majority;
use crate::role::RoleState;
use crate::{Raft, RaftOutput, ReadId};

/// The reads of a leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct PendingReads {
    last_requested: Option<ReadId>,
    confirmed: Option<ReadId>,
    /// The last read before the latest BeginQuorumEpoch that each voter has accepted.
    accepted: BTreeMap<NodeId, Option<ReadId>>,
}

impl PendingReads {
    /// The last read that a new BeginQuorumEpoch confirms.
    pub(crate) fn last_requested(&self) -> Option<ReadId> {
        self.last_requested
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.last_requested == self.confirmed
    }

    /// Whether a read waits for this voter.
    pub(crate) fn is_waiting_for(&self, voter: NodeId) -> bool {
        let accepted = self.accepted.get(&voter).copied().unwrap_or_default();
        self.last_requested > self.confirmed && accepted < self.last_requested
    }

    /// The last read that a majority has confirmed, if it is new.
    fn take_confirmed(&mut self, local: ReplicaKey, voters: &VoterSet) -> Option<ReadId> {
        if self.is_empty() {
            return None;
        }

        let is_voter = voters.contains(local);
        let accepted = voters.ids().map(|voter| {
            if is_voter && voter == local.id {
                self.last_requested
            } else {
                self.accepted.get(&voter).copied().unwrap_or_default()
            }
        });
        let reached = reached_by_majority(accepted.collect())?;
        if reached <= self.confirmed {
            return None;
        }

        self.confirmed = reached;
        reached
    }
}

impl<P> Raft<P> {
    /// Adds a read. Ignored unless this node leads.
    pub(crate) fn on_read(&mut self, id: ReadId) {
        if let RoleState::Leader(leader_state) = &mut self.role {
            let reads = &mut leader_state.reads;
            if Some(id) > reads.last_requested {
                reads.last_requested = Some(id);
            } else {
                // Confirming a larger id would confirm this read too, with requests that were sent
                // before this read began.
                reads.confirmed = None;
                reads.accepted.clear();
                self.requests.forget_reads();
            }
        }
    }

    /// A voter has accepted a BeginQuorumEpoch that was sent after `read` had begun.
    pub(crate) fn on_begin_quorum_epoch_response(&mut self, voter: NodeId, read: Option<ReadId>) {
        if let RoleState::Leader(leader_state) = &mut self.role {
            leader_state.reads.accepted.insert(voter, read);
        }
    }

    /// Reports the reads that a majority has confirmed, once a record of this epoch is committed.
    /// Until then the leader does not know how much its predecessors have committed (Raft, 8).
    pub(crate) fn confirm_reads(&mut self) {
        let local = self.config.local;
        let voters = self.voter_set_history.voters();
        if let RoleState::Leader(leader_state) = &mut self.role
            && let Some(end) = leader_state.high_watermark
            && let Some(upto) = leader_state.reads.take_confirmed(local, voters)
        {
            debug_assert!(
                end > leader_state.epoch_start,
                "a read precedes the epoch's first commit"
            );
            self.push_output(RaftOutput::ReadConfirmed { upto, end });
        }
    }
}
