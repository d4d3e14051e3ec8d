//! Invariant: a voter votes for one candidate in an epoch, and its epoch never decreases, also
//! after crashes.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::{DiskSeq, ElectionState};
use quorate_types::{Epoch, NodeId};

use crate::violation::{CheckResult, InvariantViolation};

/// The durable votes.
#[derive(Debug, Default)]
pub(super) struct OneVote {
    votes: BTreeMap<(NodeId, Epoch), NodeId>,
    epochs: BTreeMap<NodeId, Epoch>,
    /// States that the disks have not reported yet. They are not sent, so a crash may lose them.
    pending: BTreeMap<NodeId, VecDeque<(DiskSeq, ElectionState)>>,
}

impl OneVote {
    /// A process starts.
    pub(super) fn on_start(&mut self, id: NodeId) {
        self.pending.remove(&id);
    }

    /// A node has got another disk, and is thus another voter.
    pub(super) fn on_disk_replaced(&mut self, id: NodeId) {
        self.epochs.remove(&id);
        self.votes.retain(|(voter, _), _| *voter != id);
    }

    /// A node saves its election state.
    pub(super) fn on_save(&mut self, id: NodeId, seq: DiskSeq, state: &ElectionState) {
        self.pending.entry(id).or_default().push_back((seq, *state));
    }

    /// A node's disk has completed all jobs up to `upto`.
    pub(super) fn on_durable(&mut self, id: NodeId, upto: DiskSeq) -> CheckResult {
        while let Some((seq, state)) = self.pending.get(&id).and_then(|pending| pending.front()) {
            if *seq > upto {
                break;
            }
            let state = *state;
            self.check_saved(id, &state)?;
            self.pending.entry(id).or_default().pop_front();
        }
        Ok(())
    }

    /// The durable vote of a node in an epoch.
    pub(super) fn vote_of(&self, id: NodeId, epoch: Epoch) -> Option<NodeId> {
        self.votes.get(&(id, epoch)).copied()
    }

    fn check_saved(&mut self, id: NodeId, state: &ElectionState) -> CheckResult {
        let invariant = "one vote in an epoch";
        if let Some(before) = self.epochs.insert(id, state.epoch)
            && before > state.epoch
        {
            let detail = format!("{id} goes from epoch {before} back to {}", state.epoch);
            return Err(InvariantViolation::new(invariant, detail));
        }
        // With static voters the file contains no directory id, so only the node id is compared.
        let Some(vote) = state.voted.map(|key| key.id) else {
            return Ok(());
        };
        match self.votes.insert((id, state.epoch), vote) {
            Some(before) if before != vote => {
                let detail = format!("{id} votes for {before} and {vote} in {}", state.epoch);
                Err(InvariantViolation::new(invariant, detail))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::ReplicaKey;

    use super::*;

    fn save(invariant: &mut OneVote, seq: u64, epoch: i32, voted: Option<i32>) -> CheckResult {
        let voted = voted.map(|id| ReplicaKey::new(NodeId(id), None));
        let state = ElectionState { epoch: Epoch(epoch), voted, ..ElectionState::default() };
        invariant.on_save(NodeId(1), DiskSeq(seq), &state);
        invariant.on_durable(NodeId(1), DiskSeq(seq))
    }

    #[test]
    fn a_second_vote_is_a_violation_also_after_a_restart() {
        let mut invariant = OneVote::default();
        assert!(save(&mut invariant, 1, 4, Some(2)).is_ok());
        assert!(save(&mut invariant, 2, 4, None).is_ok());
        invariant.on_start(NodeId(1));
        assert!(save(&mut invariant, 1, 4, Some(3)).is_err());
    }

    #[test]
    fn a_vote_that_is_not_durable_does_not_count() {
        let mut invariant = OneVote::default();
        let voted = Some(ReplicaKey::new(NodeId(2), None));
        let state = ElectionState { epoch: Epoch(4), voted, ..ElectionState::default() };
        invariant.on_save(NodeId(1), DiskSeq(1), &state);
        invariant.on_start(NodeId(1));
        assert!(save(&mut invariant, 1, 4, Some(3)).is_ok());
    }

    #[test]
    fn a_smaller_epoch_is_a_violation() {
        let mut invariant = OneVote::default();
        assert!(save(&mut invariant, 1, 4, None).is_ok());
        assert!(save(&mut invariant, 2, 3, None).is_err());
    }
}
