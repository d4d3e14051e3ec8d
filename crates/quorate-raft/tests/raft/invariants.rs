//! Invariants of the simulated cluster, checked after every step.

use quorate_raft::{ReadId, Role};
use quorate_types::{NodeId, Offset, VoterSet};

use crate::cluster::SimulatedQuorum;

impl SimulatedQuorum {
    pub fn on_high_watermark(&mut self, id: NodeId, end: Offset) {
        let node = self.nodes.get_mut(&id).expect("a known node");
        assert!(node.high_watermark < Some(end), "the high watermark of {id} decreased to {end}");
        node.high_watermark = Some(end);
        let all = node.disk.current.all_batches();
        let durable = node.raft().durable_end();
        assert!(end <= durable, "{id} shows {end} with {durable} on disk");
        let leads = node.has_role(Role::Leader);

        // One fetch can commit records and then confirm a new voter set. That set follows this
        // output, so the commit is judged by the set in the log that the disk has been given.
        let written_end = all.last().map_or(end, |batch| batch.end);
        let voters = node.raft().version_and_voters_before(written_end).1.clone();
        for (index, entry) in all.iter().filter(|batch| batch.end <= end).enumerate() {
            match self.committed.get(index) {
                Some(known) => assert_eq!(known, entry, "{id} changed what was committed"),
                None => self.committed.push(entry.clone()),
            }
        }
        if leads {
            self.check_is_on_majority(end, &voters);
        }
    }

    /// A truncation removes no committed record. Only a leader from before the commit can lack such
    /// a record (Raft, figure 8).
    pub fn check_truncation(&self, id: NodeId, end: Offset) {
        if self.committed.last().is_some_and(|last| last.epoch > self.raft(id).epoch()) {
            return;
        }
        for batch in self.files(id).log.iter().filter(|batch| batch.end > end) {
            assert!(!self.committed.contains(batch), "{id} truncates the committed {batch:?}");
        }
    }

    /// A confirmed read includes everything that was committed when it began.
    pub fn on_read_confirmed(&mut self, id: NodeId, upto: ReadId, end: Offset) {
        let pending = self.pending_reads.len();
        self.pending_reads.retain(|(reader, read), committed| {
            let is_confirmed = *reader == id && *read <= upto;
            assert!(!is_confirmed || end >= *committed, "{id} misses {end}..{committed}");
            !is_confirmed
        });
        self.reads_confirmed += pending - self.pending_reads.len();
    }

    /// Committed records are on the disks of a majority.
    fn check_is_on_majority(&self, end: Offset, voters: &VoterSet) {
        let has = |id: &NodeId| {
            let node = self.nodes.get(id);
            node.is_some_and(|node| {
                let all = node.disk.durable.all_batches();
                let mine = all.iter().filter(|batch| batch.end <= end);
                let theirs = self.committed.iter().filter(|batch| batch.end <= end);
                mine.eq(theirs)
            })
        };
        let holders = voters.ids().filter(has).count();
        assert!(
            holders >= voters.majority(),
            "{end} is committed with {holders} of {} disks",
            voters.len()
        );
    }

    pub fn check_invariants(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let Some(raft) = &node.raft else { return };
        if let Some(deadline) = raft.deadline() {
            assert!(deadline > self.now, "{id} asks to be woken in the past");
        }
        assert_eq!(raft.log_end(), node.disk.current.end(), "{id}: core and disk disagree");
        assert!(raft.durable_end() <= raft.log_end());
        let epoch = raft.epoch();
        // A single voter that has resigned enters two epochs in one step.
        assert!(
            epoch.0 <= self.highest_epoch.0 + 2,
            "{id} is in epoch {epoch}, but elections led to {}",
            self.highest_epoch
        );
        self.highest_epoch = self.highest_epoch.max(epoch);
        if node.has_role(Role::Leader) {
            let epoch = raft.epoch();
            let first = *self.leaders.entry(epoch).or_insert(id);
            assert_eq!(first, id, "two leaders in epoch {epoch}");
        }
    }
}
