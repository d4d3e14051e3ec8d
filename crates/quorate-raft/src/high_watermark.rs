//! The commit rule: when the high watermark moves.
//!
//! All records before the high watermark are committed: every later leader has them. The leader
//! moves the high watermark to the largest offset for which all of this holds:
//!
//! 1. A majority of the voter set in force has the records before that offset on disk. Every later
//!    leader needs the vote of one of these voters, and receives that vote only with a log that is
//!    as up to date (Raft, 5.3 and 5.4.1).
//! 2. One of these records belongs to the leader's epoch. Otherwise a log can be as up to date
//!    without having them (Raft, 5.4.2).
//! 3. The records are on the leader's own disk. Raft does not need this, but snapshots do.
//!
//! A follower takes the high watermark from the leader's fetch responses. The high watermark is not
//! saved: after a restart it begins at the latest snapshot, and the leader supplies the rest.

use quorate_types::{Offset, ReplicaKey, VoterSet};

use crate::leader_state::LeaderState;
use crate::role::RoleState;
use crate::{Raft, RaftOutput};

impl<P> Raft<P> {
    /// Moves the high watermark as far as role and disk allow.
    pub(crate) fn advance_high_watermark(&mut self) {
        match &self.role {
            RoleState::Leader(_) => self.advance_leader_high_watermark(),
            RoleState::Follower(follower) => {
                // The leader may have committed records that this node has not fetched or synced
                // yet, and the state machine cannot read those (Raft, figure 2).
                if let Some(leader_hw) = follower.leader_hw {
                    self.raise_high_watermark(leader_hw.min(self.log.durable_end()));
                }
            }
            _ => {}
        }
    }

    fn advance_leader_high_watermark(&mut self) {
        // A voter set counts as soon as it is in the log, also for its own commit (Ongaro's thesis,
        // 4.1). A majority of the new set shares a voter with every majority of the old set. After
        // the commit, that voter denies its vote to a log without the new set.
        let voters = self.voter_set_history.voters();

        // A record that is only written can be lost in a power failure, so it is no replica yet.
        let durable_end = self.log.durable_end();

        let RoleState::Leader(leader_state) = &mut self.role else {
            return;
        };
        let Some(end) = committed_end(leader_state, self.config.local, durable_end, voters) else {
            return;
        };

        // The result can be smaller than before: a new voter may be behind, or a voter may return
        // with an emptied disk. But committed records may have been applied, so they stay
        // committed.
        if Some(end) <= leader_state.high_watermark {
            return;
        }
        leader_state.high_watermark = Some(end);
        self.raise_high_watermark(end);

        // The followers get the new high watermark first, because the commit of its own removal
        // makes this leader resign.
        self.announce_commit();
        self.on_committed(end);
    }

    /// On the leader, the end of the records that a majority has stored even without this node. If
    /// that is beyond [`durable_end`](Self::durable_end), commits wait only for the leader's disk.
    pub fn replicated_end(&self) -> Option<Offset> {
        let RoleState::Leader(leader_state) = &self.role else {
            return None;
        };
        let ends = self.voters().replica_keys().map(|voter| leader_state.progress_of(voter).end);
        reached_by_majority(ends.collect())?
    }

    /// Reports a high watermark if it has increased. A new leader's high watermark can be lower
    /// than this node's.
    pub(crate) fn raise_high_watermark(&mut self, to: Offset) {
        if to <= self.high_watermark.unwrap_or(Offset::ZERO) {
            return;
        }

        let durable_end = self.log.durable_end();
        assert!(to <= durable_end, "high watermark {to} is beyond the durable end {durable_end}");
        self.high_watermark = Some(to);
        self.votes_since_commit = 0;
        self.push_output(RaftOutput::HighWatermark(to));

        tracing::debug!(
            target: "quorate.requests",
            step = "committed",
            node = self.config.local.id.0,
            end = to.0,
            "the high watermark is {to}"
        );
    }
}

/// The end of the records that the leader can commit, if there are any.
fn committed_end(
    leader_state: &LeaderState,
    local: ReplicaKey,
    durable_end: Offset,
    voters: &VoterSet,
) -> Option<Offset> {
    // Only voters count, because only they take part in the next election. That excludes observers,
    // and a leader that has removed itself (Ongaro's thesis, 4.2.2).
    let is_voter = voters.contains(local);
    let ends = voters.replica_keys().map(|voter| {
        if is_voter && voter.id == local.id {
            Some(durable_end)
        } else {
            leader_state.progress_of(voter).end
        }
    });
    let majority_end = reached_by_majority(ends.collect())??;

    // The followers can form a majority before the leader's own sync ends. Raft would allow the
    // commit (Ongaro's thesis, 10.2.1), but `RaftOutput::HighWatermark` promises durable records: a
    // snapshot of the applied state must not be ahead of the log after a crash.
    let end = majority_end.min(durable_end);

    // A record of an earlier epoch can still be replaced although a majority has it: a candidate
    // whose last record has a larger epoch gets their votes (Raft, 5.4.2 and figure 8). So it is
    // committed only together with a record of this epoch.
    if end <= leader_state.epoch_start {
        return None;
    }
    Some(end)
}

/// The largest value that a majority has reached, from one value for each voter. `None` if there
/// are no voters.
pub(crate) fn reached_by_majority<T: Ord + Copy>(mut values: Vec<T>) -> Option<T> {
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_end_is_the_largest_offset_on_a_majority() {
        let cases: [(&[i64], Option<i64>); 6] = [
            (&[7], Some(7)),
            (&[7, -1], None),
            (&[7, 5], Some(5)),
            (&[7, 5, -1], Some(5)),
            (&[9, 7, 5, 3], Some(5)),
            (&[], None),
        ];
        for (ends, expected) in cases {
            let offsets = ends.iter().map(|end| Offset::from_wire(*end)).collect();
            assert_eq!(reached_by_majority(offsets).flatten(), expected.map(Offset), "{ends:?}");
        }
    }
}
