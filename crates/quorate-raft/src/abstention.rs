//! A voter that has lost its log stays out of elections until it has the committed records again.
//!
//! A committed record survives an election because the winner needs the vote of a voter that has
//! the record (Raft, 5.4.1). A voter that keeps its identity on an empty disk would vote for any
//! log. So it abstains: it fetches as usual, but neither votes nor campaigns.
//!
//! The abstention ends when this log reaches the first high watermark that a leader reports. That
//! leader was elected without the new disk, and no longer counts what the old disk has
//! acknowledged. Later high watermarks are not awaited, because under steady writes a follower may
//! never reach the latest.

use quorate_types::{MonoTime, Offset};

use crate::explain::explain;
use crate::{Raft, Role};

/// What a voter that abstains waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Abstention {
    /// The high watermark of a leader.
    AwaitingLeader,
    /// The records before that high watermark.
    AwaitingRecords(Offset),
}

impl<P> Raft<P> {
    /// Keeps this node from voting and campaigning until it has fetched the committed records of a
    /// leader. Call this if a voter has lost its log but kept its identity, as a static voter with
    /// a new disk does. Afterwards, drain the outputs with [`poll`](Self::poll).
    ///
    /// Raft does not store the abstention. Store it before the first fetched record, and call this
    /// method after each start until [`is_abstaining`](Self::is_abstaining) has become false.
    ///
    /// The call has no effect on an empty log with one or two voters: every committed record is on
    /// all of them, and no leader could be elected without this node.
    pub fn abstain_until_caught_up(&mut self, now: MonoTime) {
        self.advance_time(now);

        // The voters in a part of the log may be fewer than the current ones.
        let is_needed_for_quorum =
            self.log_end() == Offset::ZERO && matches!(self.voters().len(), 1 | 2);
        if is_needed_for_quorum || self.is_failed() {
            return;
        }

        explain!(self, "abstaining from elections until this log has the committed records");
        self.abstention = Some(Abstention::AwaitingLeader);
        if matches!(self.role(), Role::Prospective | Role::Candidate) {
            let reason = "this node has lost its log";
            self.become_unattached(self.election.epoch, self.election.leader, reason);
        }
        self.run_due_actions();
    }

    /// Whether this node still [abstains](Self::abstain_until_caught_up) from elections.
    pub fn is_abstaining(&self) -> bool {
        self.abstention.is_some()
    }

    /// Whether this node is the only voter, has an empty log, and waits for
    /// [`allow_first_election`](Self::allow_first_election).
    pub fn is_first_election_deferred(&self) -> bool {
        self.config.defers_first_election
            && self.log_end() == Offset::ZERO
            && self.voters().len() == 1
            && self.is_voter()
    }

    /// Ends the wait of [`Config::defers_first_election`](crate::Config::defers_first_election).
    /// Afterwards, drain the outputs with [`poll`](Self::poll).
    pub fn allow_first_election(&mut self, now: MonoTime) {
        self.advance_time(now);
        if self.is_first_election_deferred() {
            self.timer.schedule_campaign(self.now);
        }
        self.config.defers_first_election = false;
        self.run_due_actions();
    }

    pub(crate) fn update_abstention(&mut self) {
        if self.abstention == Some(Abstention::AwaitingLeader)
            && let Some(end) = self.leader_high_watermark()
        {
            self.abstention = Some(Abstention::AwaitingRecords(end));
        }

        if let Some(Abstention::AwaitingRecords(end)) = self.abstention
            && self.high_watermark >= Some(end)
        {
            explain!(self, "voting again: this log has the committed records before {end}");
            self.abstention = None;
        }
    }
}
