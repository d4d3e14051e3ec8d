//! The leader's view of its replicas: how far their logs reach, and whether a majority of the
//! voters still fetches.
//!
//! This state starts empty in each epoch, because another leader may have truncated what a replica
//! has acknowledged in an earlier epoch (Raft, figure 2).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::{Epoch, MonoTime, NodeId, Offset, ReplicaKey, Voter, VoterSet};

use crate::leader_transfer::LeaderTransfer;
use crate::linearizable_reads::PendingReads;
use crate::membership::VoterChange;

/// The largest number of replicas that a leader tracks; far more than a cluster has.
const MAX_REPLICAS: usize = 10_000;

/// The progress of a replica, known from its fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ReplicaProgress {
    /// The end of its log, which it acknowledges.
    pub(crate) end: Option<Offset>,
    pub(crate) last_fetch: Option<MonoTime>,
    /// When the replica last had all records of the leader.
    pub(crate) last_caught_up: Option<MonoTime>,
    /// The end of the leader's log at an earlier fetch, and the time of that fetch.
    target: Option<(Offset, MonoTime)>,
}

#[derive(Debug, Clone)]
pub(crate) struct LeaderState {
    /// The offset at which the epoch begins.
    pub(crate) epoch_start: Offset,
    /// The high watermark, once it lies in this epoch.
    pub(crate) high_watermark: Option<Offset>,
    /// All replicas that have fetched. Static voters are stored without a directory.
    progress: BTreeMap<ReplicaKey, ReplicaProgress>,
    /// The voters that have been in contact since the check-quorum timer was restarted.
    voters_in_contact: BTreeSet<NodeId>,
    /// When each voter has last accepted BeginQuorumEpoch; see `slow_links.rs`.
    pub(crate) accepted_at: BTreeMap<NodeId, MonoTime>,
    observers_pruned_at: MonoTime,
    /// When BeginQuorumEpoch is due for each voter.
    begin_quorum_epoch_due: BTreeMap<NodeId, MonoTime>,
    /// The data that voters have reported about themselves (kraft.version 0).
    pub(crate) reported_voters: BTreeMap<NodeId, Voter>,
    pub(crate) reads: PendingReads,
    pub(crate) voter_change: Option<VoterChange>,
    pub(crate) transfer: Option<LeaderTransfer>,
    /// The largest epoch of observers that are ahead, and when the first fetch with it arrived.
    pub(crate) newer_observer_epoch: Option<(Epoch, MonoTime)>,
}

impl LeaderState {
    /// The state of a new leader whose epoch begins at `epoch_start`.
    pub(crate) fn new(epoch_start: Offset) -> LeaderState {
        LeaderState {
            epoch_start,
            high_watermark: None,
            progress: BTreeMap::new(),
            voters_in_contact: BTreeSet::new(),
            accepted_at: BTreeMap::new(),
            observers_pruned_at: MonoTime::ZERO,
            begin_quorum_epoch_due: BTreeMap::new(),
            reported_voters: BTreeMap::new(),
            reads: PendingReads::default(),
            voter_change: None,
            transfer: None,
            newer_observer_epoch: None,
        }
    }

    /// Records a fetch from `end` by a replica whose log is a prefix of the leader's log. Ignores
    /// new observers above the limit.
    pub(crate) fn record_fetch(
        &mut self,
        now: MonoTime,
        replica: ReplicaKey,
        is_voter: bool,
        end: Offset,
        leader_end: Offset,
    ) {
        assert!(end <= leader_end, "{replica} acknowledges {end}, beyond the end {leader_end}");

        // Any client can fetch with any key, so the map needs a limit. Commits depend on the
        // voters, so invented observers must not take their place.
        if !is_voter && self.progress.len() >= MAX_REPLICAS && !self.progress.contains_key(&replica)
        {
            return;
        }

        // Before the voter set moved into the log, the replica was known by its id alone.
        if replica.directory.is_some() {
            self.progress.remove(&ReplicaKey::new(replica.id, None));
        }

        // Under steady writes a replica is never at the very end. If it has all that the leader had
        // at an earlier fetch, it counts as caught up at that time.
        let progress = self.progress.entry(replica).or_default();
        let reached = progress.target.take_if(|(target, _)| end >= *target);
        if end == leader_end {
            progress.last_caught_up = Some(now);
        } else if let Some((_, at)) = reached {
            progress.last_caught_up = Some(at);
        }

        // A voter's next fetch may be on its way already, so its target stays until it is reached.
        // An observer must reach its target with one fetch, as in Kafka, before it can be added.
        if progress.target.is_none() || !is_voter {
            progress.target = Some((leader_end, now));
        }

        // The end can decrease: a static voter may return with an emptied disk.
        progress.end = Some(end);
        progress.last_fetch = Some(now);
    }

    /// Records a contact with a voter. Returns whether the check-quorum timer restarts, because a
    /// majority of the voters, including the leader if it is one, has been in contact.
    pub(crate) fn record_contact(
        &mut self,
        from: NodeId,
        local: NodeId,
        voters: &VoterSet,
    ) -> bool {
        if from != local && voters.contains_id(from) {
            self.voters_in_contact.insert(from);
        }

        let own = usize::from(voters.contains_id(local));
        let others = self.voters_in_contact.iter().filter(|id| voters.contains_id(**id)).count();
        let is_majority = others + own >= voters.majority();

        // Each restart needs new contacts. Otherwise one voter could keep renewing an old majority.
        if is_majority {
            self.voters_in_contact.clear();
        }
        is_majority
    }

    /// Forgets all contacts, because the check-quorum timer restarts for a new voter set.
    pub(crate) fn clear_contacts(&mut self) {
        self.voters_in_contact.clear();
    }

    /// When BeginQuorumEpoch is due for the voter.
    pub(crate) fn begin_quorum_epoch_due(&self, voter: NodeId) -> MonoTime {
        self.begin_quorum_epoch_due.get(&voter).copied().unwrap_or(MonoTime::ZERO)
    }

    pub(crate) fn postpone_begin_quorum_epoch(&mut self, voter: NodeId, until: MonoTime) {
        self.begin_quorum_epoch_due.insert(voter, until);
    }

    /// The progress of a replica. For a voter, pass its key in the voter set.
    pub(crate) fn progress_of(&self, replica: ReplicaKey) -> ReplicaProgress {
        self.progress.get(&replica).copied().unwrap_or_default()
    }

    /// All replicas that have fetched, in ascending order.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (ReplicaKey, ReplicaProgress)> + '_ {
        self.progress.iter().map(|(key, progress)| (*key, *progress))
    }

    /// The number of replicas that have fetched.
    pub(crate) fn replica_count(&self) -> usize {
        self.progress.len()
    }

    /// Removes the observers that have not fetched for `timeout`.
    pub(crate) fn clear_inactive_observers(
        &mut self,
        now: MonoTime,
        timeout: Duration,
        voters: &VoterSet,
    ) {
        // Every fetch calls this, and must not cost a pass over all replicas.
        if now.since(self.observers_pruned_at) < timeout / 10 {
            return;
        }
        self.observers_pruned_at = now;

        let oldest = now - timeout;
        self.progress.retain(|key, progress| {
            voters.contains(*key) || progress.last_fetch.is_some_and(|at| at >= oldest)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reaching_the_previous_leader_end_counts_as_caught_up() {
        let key = ReplicaKey::new(NodeId(2), None);
        let mut leader_state = LeaderState::new(Offset(0));
        leader_state.record_fetch(MonoTime(1), key, false, Offset(0), Offset(5));
        assert_eq!(leader_state.progress_of(key).last_caught_up, None);
        leader_state.record_fetch(MonoTime(2), key, false, Offset(5), Offset(9));
        assert_eq!(leader_state.progress_of(key).last_caught_up, Some(MonoTime(1)));
        leader_state.record_fetch(MonoTime(3), key, false, Offset(9), Offset(9));
        assert_eq!(leader_state.progress_of(key).last_caught_up, Some(MonoTime(3)));
    }

    #[test]
    fn the_check_quorum_timer_restarts_after_contact_with_a_majority() {
        let voters = VoterSet::of_ids([1, 2, 3, 4, 5]);
        let mut leader_state = LeaderState::new(Offset(0));
        for from in [2, 2, 9, 1] {
            assert!(!leader_state.record_contact(NodeId(from), NodeId(1), &voters), "{from}");
        }
        assert!(leader_state.record_contact(NodeId(3), NodeId(1), &voters));
        let others = voters.without_voter(NodeId(1));
        for from in [2, 3] {
            let restarts = leader_state.record_contact(NodeId(from), NodeId(1), &others);
            assert!(!restarts, "a leader outside the set does not count");
        }
        assert!(leader_state.record_contact(NodeId(4), NodeId(1), &others));
    }

    #[test]
    fn at_the_limit_of_replicas_only_new_observers_are_ignored() {
        let key = |id| ReplicaKey::new(NodeId(id as i32), None);
        let mut leader_state = LeaderState::new(Offset(0));
        leader_state.progress =
            (0..MAX_REPLICAS).map(|id| (key(id), ReplicaProgress::default())).collect();

        for (id, is_voter, is_recorded) in
            [(MAX_REPLICAS, false, false), (0, false, true), (MAX_REPLICAS, true, true)]
        {
            leader_state.record_fetch(MonoTime(1), key(id), is_voter, Offset(5), Offset(5));
            assert_eq!(leader_state.progress_of(key(id)).end.is_some(), is_recorded, "{id}");
        }
    }
}
