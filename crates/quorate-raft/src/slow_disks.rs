//! Gives elections and fetches the time that slow disks need.
//!
//! A follower syncs before each fetch, and an election needs several syncs in a row. If those take
//! longer than the timeouts, the followers depose a working leader, and no election ever completes.
//!
//! - A node whose own disk is slow adds some syncs to the timeout of its role. If the other disks
//!   are fast, their nodes therefore campaign first.
//! - A candidate cannot know the disks of its voters. It waits longer after repeated failures.
//!
//! Only timers change.

use std::time::Duration;

use crate::Raft;
use crate::timer::Timer;

/// An append can wait behind a running sync, and behind a change of the election state.
const FETCH_SYNCS: u32 = 3;

/// The candidate and then its voter save their election states, each with a file and a directory.
/// The voter may save the epoch and the vote separately, and both may wait behind a running sync.
const ELECTION_SYNCS: u32 = 8;

/// So many campaigns have the plain timeout, because a split vote is the more common failure.
const PLAIN_CAMPAIGNS: i32 = 2;
const MAX_EXTRA_ELECTION_TIMEOUTS: i32 = 4;

impl<P> Raft<P> {
    /// The time that is added to the timeout of the current role.
    pub(crate) fn time_for_slow_disks(&self) -> Duration {
        // A disk that is slower still is as good as dead.
        let sync = self.slow_sync_time.min(self.config.fetch_timeout);

        match self.timer.kind() {
            Timer::Fetch => sync * FETCH_SYNCS,
            Timer::Votes => (sync * ELECTION_SYNCS).max(self.campaign_backoff()),
            Timer::Election | Timer::CheckQuorum | Timer::Successor => sync * ELECTION_SYNCS,
        }
    }

    fn campaign_backoff(&self) -> Duration {
        // Each leader appends a record, so the epochs after the last record have been in vain.
        let campaigns = self.election.epoch.0.saturating_sub(self.log.last_epoch().0);
        let extra = campaigns.saturating_sub(PLAIN_CAMPAIGNS).clamp(0, MAX_EXTRA_ELECTION_TIMEOUTS);
        self.config.election_timeout * extra as u32
    }
}
