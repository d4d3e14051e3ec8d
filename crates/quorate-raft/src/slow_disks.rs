//! Gives elections and fetches the time that slow disks need.
//!
//! A follower syncs records before it acknowledges them, and an election needs several syncs in a
//! row. If these syncs take longer than the timeouts, the followers depose a working leader, and no
//! election ever completes.
//!
//! - A node whose own disk is slow adds some syncs to its timers. If the other disks are fast,
//!   their nodes therefore campaign first.
//! - A node cannot know the disks of the others. After repeated failures, everybody who takes part
//!   in an election waits longer for its first commit.
//! - A node that may be unable to serve gets no more time, because brokers stay with that node
//!   while their sessions expire at its successor. This applies to a resigned leader, and to an
//!   established leader unless a majority responds (`slow_links.rs`).
//!
//! Only timers change.

use std::time::Duration;

use crate::Raft;
use crate::role::RoleState;
use crate::timer::Timer;

/// An append can wait behind a running sync, and behind a change of the election state.
const FETCH_SYNCS: u32 = 3;

/// The candidate and then its voter save their election states, each with a file and a directory.
/// Both may wait behind an earlier election state.
const ELECTION_SYNCS: u32 = 8;

impl<P> Raft<P> {
    /// The time that is added to the running timer.
    pub(crate) fn time_for_slow_disks(&self) -> Duration {
        match self.timer.kind() {
            Timer::Fetch => self.sync_time() * FETCH_SYNCS,
            Timer::Successor => Duration::ZERO,
            Timer::CheckQuorum if self.leader_high_watermark().is_some() => Duration::ZERO,
            Timer::Election => self.time_for_own_disk(),
            Timer::Votes | Timer::CheckQuorum => {
                self.time_for_own_disk().max(self.election_backoff())
            }
        }
    }

    /// The time for the longest sequence of syncs, on disks as slow as that of this node.
    pub(crate) fn time_for_own_disk(&self) -> Duration {
        self.sync_time() * ELECTION_SYNCS
    }

    fn sync_time(&self) -> Duration {
        // A disk that is slower still is as good as dead.
        self.slow_sync_time.min(self.config.fetch_timeout)
    }

    /// How much longer a candidate, its voters and the winner wait after failed elections.
    pub(crate) fn election_backoff(&self) -> Duration {
        let timeouts = match (self.votes_since_commit, &self.role) {
            // The first failures usually have other causes, and a denial points to a split vote.
            (0..=2, _) => 0,
            (3, RoleState::Candidate(votes)) if votes.has_denial() => 0,
            (_, RoleState::Candidate(votes)) if votes.is_lost(self.voters()) => 0,
            (3, _) => 4,
            _ => 8,
        };
        self.config.election_timeout * timeouts
    }
}
