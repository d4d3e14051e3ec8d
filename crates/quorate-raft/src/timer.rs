//! The timer that ends a role. Each role has one, so exactly one timer runs at a time.
//!
//! [`Timer`] lists what restarts and postpones each timer, and `election.rs` acts when a timer
//! expires. Slow disks lengthen some timers (`slow_disks.rs`). Timers decide only how soon there is
//! a leader and how long the leader stays. Safety does not depend on them.

use std::time::Duration;

use quorate_types::{MonoTime, Rng};

use crate::{Config, Raft, Role};

/// What a node waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timer {
    /// A follower waits for its leader, and campaigns after the fetch timeout.
    ///
    /// Each usable response of the leader restarts the timer, and a response that is still arriving
    /// postpones it (`slow_links.rs`). The campaign is rescheduled if the leader has resigned or
    /// its process is gone.
    Fetch,
    /// An Unattached or Prospective node waits for a leader or for pre-votes.
    ///
    /// Granting a vote restarts the timer. A larger epoch does not, and nothing postpones it.
    Election,
    /// A candidate waits for votes. Nothing restarts or postpones the timer of a voter.
    Votes,
    /// A leader waits for fetches, and resigns after the check-quorum timeout.
    ///
    /// Fetches of a majority restart the timer, and so does a new voter set. A majority that may
    /// still be receiving or syncing a response postpones it for a limited time (`slow_links.rs`).
    CheckQuorum,
    /// A resigned leader waits for a successor. Nothing restarts or postpones the timer.
    Successor,
}

impl Timer {
    pub(crate) fn of_role(role: Role) -> Timer {
        match role {
            Role::Follower => Timer::Fetch,
            Role::Unattached | Role::Prospective => Timer::Election,
            Role::Candidate => Timer::Votes,
            Role::Leader => Timer::CheckQuorum,
            Role::Resigned => Timer::Successor,
        }
    }

    pub(crate) fn timeout(self, config: &Config, rng: &mut Rng) -> Duration {
        match self {
            Timer::Fetch => config.fetch_timeout,
            Timer::CheckQuorum => config.check_quorum_timeout(),
            // Random, so that voters rarely campaign together and split the vote (Raft, 5.2).
            Timer::Election | Timer::Votes | Timer::Successor => {
                rng.duration(config.election_timeout, config.election_timeout * 2)
            }
        }
    }
}

/// The running timer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoleTimer {
    kind: Timer,
    /// The deadline without a postponement.
    due: MonoTime,
    postponed_until: MonoTime,
}

impl RoleTimer {
    pub(crate) fn new(kind: Timer, due: MonoTime) -> RoleTimer {
        RoleTimer { kind, due, postponed_until: MonoTime::ZERO }
    }

    pub(crate) fn kind(&self) -> Timer {
        self.kind
    }

    pub(crate) fn deadline(&self) -> MonoTime {
        self.due.max(self.postponed_until)
    }

    /// Sets the time of the next campaign, for voters that take turns to avoid a split vote.
    pub(crate) fn schedule_campaign(&mut self, at: MonoTime) {
        debug_assert_ne!(self.kind, Timer::CheckQuorum, "a leader does not campaign");
        *self = RoleTimer::new(self.kind, at);
    }

    /// Waits for a fetch timeout after `contact`, when a slow transfer was last seen to progress.
    /// A leader counts contacts only until `disk_time` after its regular deadline.
    pub(crate) fn postpone(&mut self, contact: MonoTime, disk_time: Duration, config: &Config) {
        let from = match self.kind {
            Timer::Fetch => contact,
            // The leader's own link may have collapsed, and then a successor does better.
            Timer::CheckQuorum => contact.min(self.due + disk_time),
            Timer::Election | Timer::Votes | Timer::Successor => return,
        };

        let until = from + config.fetch_timeout;
        if until > self.due {
            self.postponed_until = until;
        }
    }
}

impl<P> Raft<P> {
    /// A timer that starts now, with its full timeout.
    pub(crate) fn new_timer(&mut self, kind: Timer) -> RoleTimer {
        RoleTimer::new(kind, self.now + kind.timeout(&self.config, &mut self.rng))
    }

    /// Restarts that timer if it is the running timer.
    pub(crate) fn restart_timer(&mut self, kind: Timer) {
        if self.timer.kind == kind {
            self.timer = self.new_timer(kind);
        }
    }
}
