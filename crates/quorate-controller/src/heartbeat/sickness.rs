//! Decides whether a running node of a store is sick.
//!
//! A node cannot tell its own fault from one of its peers or from one that all share. So each node
//! only reports what it sees, and the controller compares the reports of the nodes that share a
//! partition. The first row that applies decides:
//!
//! | The node | Its peers | Verdict |
//! |---|---|---|
//! | waits 3 s for its disk | most have just reported less than an eighth of that | [`SlowDisk`](Sickness::SlowDisk) |
//! | | two cannot connect to it, or its only one | [`Unreachable`](Sickness::Unreachable) |
//! | has applied no metadata for 30 s, although there is more | | [`StaleMetadata`](Sickness::StaleMetadata) |
//!
//! - **Silence is no evidence.** A peer without a recent report does not count as healthy.
//! - **A peer's report does not count if more nodes miss that peer.** In a split network, the nodes
//!   of the smaller side miss all others.
//! - **No timer ends a verdict.** Nodes probe their disks and their peers all the time, so the
//!   evidence stays until a probe succeeds, and a new controller has it within a second.
//!
//! A sick node loses its leaderships, and is elected only if no other replica can be.

use std::time::Duration;

use quorate_types::NodeId;

const MAX_DISK_DELAY: Duration = Duration::from_secs(3);

/// On a disk that is as slow as all others, an operation may take about so many syncs.
const MAX_SYNCS_PER_OPERATION: u32 = 8;

/// A node that opens thousands of new replicas may rightly apply nothing for several seconds.
const MAX_METADATA_PAUSE: Duration = Duration::from_secs(30);

/// What is wrong with a running node of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Sickness {
    /// A leader has removed the node from an ISR, because it has not answered in time. This alone
    /// moves no leadership.
    StalledFollower,
    /// A disk with the node's data or metadata is far slower than those of its peers, or hangs.
    SlowDisk {
        /// How long an operation has taken, or is taking.
        delay: Duration,
    },
    /// The node's peers cannot connect to it.
    Unreachable {
        /// The first of those peers.
        from: NodeId,
        /// The number of those peers.
        count: usize,
    },
    /// The node cannot connect to a peer that others can reach. This moves only the partitions that
    /// have no other running follower.
    BrokenLink {
        /// The first such peer.
        to: NodeId,
    },
    /// The node applies no metadata, so it would not learn that it leads.
    StaleMetadata {
        /// How long that has lasted.
        pause: Duration,
    },
    /// The clocks of most nodes contradict the node's clock. This alone moves no leadership.
    WrongClock {
        /// How far the clock is ahead, or behind if the value is negative.
        ahead_ms: i64,
    },
}

/// What is known of the node that is judged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Symptoms {
    pub disk_delay: Duration,
    pub metadata_pause: Duration,
    /// How many running nodes cannot connect to the node.
    pub missed_by: usize,
}

/// What is known of one of its running peers.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerReport {
    pub id: NodeId,
    /// `None` without a recent report.
    pub disk_delay: Option<Duration>,
    /// If this peer cannot connect to the node: how many nodes cannot connect to this peer.
    pub misses_node: Option<usize>,
}

impl Symptoms {
    /// Listing the peers takes a pass over the node's partitions, which a healthy node is spared.
    pub(super) fn judge(self, peers: impl FnOnce() -> Vec<PeerReport>) -> Option<Sickness> {
        let is_slow = self.disk_delay >= MAX_DISK_DELAY;
        let peers = if is_slow || self.missed_by > 0 { peers() } else { Vec::new() };

        let limit = self.disk_delay / MAX_SYNCS_PER_OPERATION;
        let quick = peers.iter().filter(|peer| peer.disk_delay.is_some_and(|delay| delay < limit));
        if is_slow && quick.count() * 2 > peers.len() {
            return Some(Sickness::SlowDisk { delay: self.disk_delay });
        }

        let counts = |peer: &&PeerReport| peer.misses_node.is_some_and(|own| own <= self.missed_by);
        let count = peers.iter().filter(counts).count();
        if let Some(first) = peers.iter().find(counts).filter(|_| count >= peers.len().min(2)) {
            return Some(Sickness::Unreachable { from: first.id, count });
        }

        let pause = self.metadata_pause;
        (pause >= MAX_METADATA_PAUSE).then_some(Sickness::StaleMetadata { pause })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(delay_ms: u64, peers: &[(Option<u64>, Option<usize>)]) -> Option<Sickness> {
        let peers = Vec::from_iter(peers.iter().zip(1..).map(|(&(delay_ms, misses_node), id)| {
            let disk_delay = delay_ms.map(Duration::from_millis);
            PeerReport { id: NodeId(id), disk_delay, misses_node }
        }));
        let symptoms = Symptoms {
            disk_delay: Duration::from_millis(delay_ms),
            metadata_pause: Duration::ZERO,
            missed_by: peers.iter().filter(|peer| peer.misses_node.is_some()).count(),
        };
        symptoms.judge(|| peers)
    }

    #[test]
    fn a_disk_is_slow_only_beside_quick_ones() {
        for (case, own, of_peers, is_sick) in [
            ("syncs of 4 s", 4000, &[Some(5), Some(300)][..], true),
            ("two nodes", 4000, &[Some(5)], true),
            ("one of five shares the fault", 4000, &[Some(5), Some(5), Some(5), Some(4000)], true),
            ("a short stall", 2900, &[Some(5), Some(5)], false),
            ("a new segment while all syncs take 2 s", 15_000, &[Some(2000), Some(2000)], false),
            ("all have just begun to hang", 3000, &[Some(1000), Some(1000)], false),
            ("half of the peers hang too", 60_000, &[Some(5), Some(60_000)], false),
            ("the peers are silent", 60_000, &[None, None], false),
            ("an only node", 60_000, &[], false),
        ] {
            let peers = Vec::from_iter(of_peers.iter().map(|delay| (*delay, None)));
            assert_eq!(judge(own, &peers).is_some(), is_sick, "{case}");
        }
    }

    #[test]
    fn a_node_is_unreachable_by_two_reports_or_by_that_of_its_only_peer() {
        for (case, reports, is_sick) in [
            ("a closed port", &[Some(0), Some(0)][..], true),
            ("two nodes", &[Some(0)], true),
            ("the smaller side of a split", &[None, Some(2), Some(2), Some(2)], true),
            ("the larger side of a split", &[None, None, Some(3), Some(3)], false),
            ("one peer reaches nobody", &[Some(0), None], false),
        ] {
            let peers = Vec::from_iter(reports.iter().map(|report| (Some(5), *report)));
            assert_eq!(judge(5, &peers).is_some(), is_sick, "{case}");
        }
    }
}
