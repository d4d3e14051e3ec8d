//! The votes of a campaign.

use std::collections::BTreeSet;

use quorate_types::{NodeId, VoterSet};

use crate::explain::format_list;

#[derive(Debug, Clone, Default)]
pub(crate) struct Votes {
    granted: BTreeSet<NodeId>,
    rejected: BTreeSet<NodeId>,
}

impl Votes {
    /// A campaign in which `own` votes for itself.
    pub(crate) fn new(own: NodeId) -> Votes {
        Votes { granted: BTreeSet::from([own]), rejected: BTreeSet::new() }
    }

    /// Counts a vote. Only the first response of each voter counts, so none both grants and denies.
    pub(crate) fn record_vote(&mut self, voter: NodeId, granted: bool) {
        if self.has_voted(voter) {
            return;
        }

        if granted {
            self.granted.insert(voter);
        } else {
            self.rejected.insert(voter);
        }
    }

    pub(crate) fn has_denial(&self) -> bool {
        !self.rejected.is_empty()
    }

    pub(crate) fn has_voted(&self, voter: NodeId) -> bool {
        self.granted.contains(&voter) || self.rejected.contains(&voter)
    }

    /// Whether a majority of the voters has granted its vote. Two majorities share a voter, which
    /// votes once in an epoch, so at most one candidate wins (Raft, 5.2).
    pub(crate) fn is_won(&self, voters: &VoterSet) -> bool {
        self.granting_voters(voters).count() >= voters.majority()
    }

    /// Whether a majority can no longer be reached.
    pub(crate) fn is_lost(&self, voters: &VoterSet) -> bool {
        let denied = voters.ids().filter(|id| self.rejected.contains(id)).count();
        voters.len() - denied < voters.majority()
    }

    /// The voters that have granted their vote, in ascending order. A candidate that is being
    /// removed is not in `voters`, so its own vote does not count (Ongaro's thesis, 4.2.2).
    pub(crate) fn granting_voters<'a>(
        &'a self,
        voters: &'a VoterSet,
    ) -> impl Iterator<Item = NodeId> + 'a {
        voters.ids().filter(|id| self.granted.contains(id))
    }

    /// The state of the campaign, for a log line.
    pub(crate) fn describe(&self, voters: &VoterSet) -> String {
        format!(
            "granted by {}, denied by {}, still open {}",
            format_list(self.granting_voters(voters)),
            format_list(self.rejected.iter()),
            format_list(voters.ids().filter(|id| !self.has_voted(*id))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_is_lost_once_a_majority_is_impossible() {
        let voters = VoterSet::of_ids([1, 2, 3, 4]);
        let mut votes = Votes::new(NodeId(1));
        votes.record_vote(NodeId(9), true);
        votes.record_vote(NodeId(2), true);
        assert!(!votes.is_won(&voters), "two of four, and a stranger");
        votes.record_vote(NodeId(3), false);
        votes.record_vote(NodeId(3), true);
        assert!(!votes.is_won(&voters), "the first response stands");
        assert!(!votes.is_lost(&voters));
        votes.record_vote(NodeId(4), false);
        assert!(votes.is_lost(&voters));
    }
}
