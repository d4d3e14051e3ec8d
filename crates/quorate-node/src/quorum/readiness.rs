//! Whether this node is ready: it has a live leader, has applied what that leader has committed,
//! and is not joining the voters.
//!
//! - A leader is live once it has committed a record of its epoch, and until it resigns, which it
//!   does without a majority. For a follower, the leader is live as long as it responds within the
//!   fetch timeout.
//! - Under steady writes a follower is never at the high watermark, and the number of records that
//!   it lacks says nothing. So the delay is measured in time: how long it takes to apply a high
//!   watermark after learning of it.
//! - An orchestrator stops the next node once this node is ready. If this node were not a voter
//!   yet, the quorum could lose its majority, and without a leader this node could never be added.

use std::time::Duration;

use quorate_raft::{Role, rpc};
use quorate_types::{Epoch, MonoTime, Offset};

use super::local_replica::LocalReplica;
use crate::metrics::Readiness;

/// A node has caught up with a delay of at most one fetch timeout, and has fallen behind with a
/// delay of this many fetch timeouts. The gap keeps a busy node from flapping.
const FALLEN_BEHIND_TIMEOUTS: u32 = 5;

/// The last response of a leader to a fetch.
#[derive(Debug, Clone, Copy)]
struct LeaderResponse {
    at: MonoTime,
    epoch: Epoch,
    /// Unlike Raft's high watermark, this value is also known while the log diverges or a snapshot
    /// is fetched.
    high_watermark: Offset,
}

/// Compares the published state with the leader's high watermark.
#[derive(Debug, Default)]
struct CatchUp {
    /// The end of the published state.
    published_end: Offset,
    /// A high watermark that is not published yet, and when it became known.
    target: Option<(Offset, MonoTime)>,
    updated_at: MonoTime,
    is_caught_up: bool,
}

impl CatchUp {
    /// A live leader has this high watermark.
    fn update(&mut self, now: MonoTime, high_watermark: Offset, fetch_timeout: Duration) {
        // After a long time without a leader, any number of records may be missing.
        let max_delay = fetch_timeout * FALLEN_BEHIND_TIMEOUTS;
        if now.since(self.updated_at) >= max_delay {
            self.is_caught_up = false;
        }
        self.updated_at = now;

        if let Some((target, since)) = self.target {
            let delay = now.since(since);
            if self.published_end >= target {
                self.is_caught_up |= delay <= fetch_timeout;
            } else if delay < max_delay {
                return;
            } else {
                self.is_caught_up = false;
            }
        }

        let has_all = self.published_end >= high_watermark;
        self.is_caught_up |= has_all;
        self.target = (!has_all).then_some((high_watermark, now));
    }
}

/// Follows the leader's responses and the published state.
#[derive(Debug, Default)]
pub(super) struct ReadinessMonitor {
    leader_response: Option<LeaderResponse>,
    /// Unlike `leader_response`, this outlasts the search for a new leader.
    leader_responded_at: Option<MonoTime>,
    catch_up: CatchUp,
}

impl ReadinessMonitor {
    /// The time of the last response of any leader.
    pub(super) fn leader_responded_at(&self) -> Option<MonoTime> {
        self.leader_responded_at
    }

    pub(super) fn on_published(&mut self, local: &LocalReplica, now: MonoTime, end: Offset) {
        self.catch_up.published_end = end;
        self.update_readiness(local, now);
    }

    /// Whether this node has a live leader, has caught up with it, and is not joining the voters.
    pub(super) fn readiness(
        &self,
        local: &LocalReplica,
        now: MonoTime,
        is_receiving: bool,
    ) -> Readiness {
        match self.live_high_watermark(local, now) {
            None if local.raft.role() == Role::Follower && is_receiving => Readiness::CatchingUp,
            None => Readiness::NoLeader,
            Some(_) if !self.catch_up.is_caught_up => Readiness::CatchingUp,
            Some(_) if local.lacks_voters() => Readiness::VotersUnknown,
            Some(_) if local.raft.is_joining() => Readiness::Joining,
            Some(_) => Readiness::Ready,
        }
    }

    /// The high watermark of the leader, if there is a live one.
    pub(super) fn live_high_watermark(
        &self,
        local: &LocalReplica,
        now: MonoTime,
    ) -> Option<Offset> {
        match local.raft.role() {
            Role::Leader => local.raft.leader_high_watermark(),
            Role::Follower => {
                let last = self.leader_response?;
                let is_recent = now.since(last.at) < local.config.raft.fetch_timeout;
                (is_recent && last.epoch == local.raft.epoch()).then_some(last.high_watermark)
            }
            _ => None,
        }
    }

    /// Records a response if only a leader can have sent it.
    pub(super) fn record_leader_response<P>(
        &mut self,
        local: &LocalReplica,
        now: MonoTime,
        response: &rpc::PeerResponse<P>,
    ) {
        let (epoch, high_watermark) = match response {
            rpc::PeerResponse::Fetch(fetch) if fetch.error.is_none() => {
                (fetch.leadership.epoch, fetch.high_watermark)
            }
            rpc::PeerResponse::FetchSnapshot(chunk) if chunk.error.is_none() => {
                (chunk.leadership.epoch, self.leader_response.map(|last| last.high_watermark))
            }
            _ => return,
        };

        // A late response of a deposed leader must not replace that of its successor.
        if let Some(high_watermark) = high_watermark
            && epoch >= local.raft.epoch()
        {
            self.leader_response = Some(LeaderResponse { at: now, epoch, high_watermark });
            self.leader_responded_at = Some(now);
        }
    }

    /// Checks whether this node has caught up or fallen behind.
    pub(super) fn update_readiness(&mut self, local: &LocalReplica, now: MonoTime) {
        // A failed pre-vote leads back to the same leader, which has to respond again to count as
        // live.
        if local.raft.role() != Role::Follower {
            self.leader_response = None;
        }

        if let Some(high_watermark) = self.live_high_watermark(local, now) {
            self.catch_up.update(now, high_watermark, local.config.raft.fetch_timeout);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Updates at a second with the published end and the high watermark. Returns whether it has
    /// caught up.
    fn update(catch_up: &mut CatchUp, second: i64, published_end: i64, committed: i64) -> bool {
        let now = MonoTime::ZERO + Duration::from_secs(second as u64);
        catch_up.published_end = Offset(published_end);
        catch_up.update(now, Offset(committed), Duration::from_secs(2));
        catch_up.is_caught_up
    }

    #[test]
    fn a_follower_that_never_reaches_the_high_watermark_catches_up_and_stays_so() {
        let mut catch_up = CatchUp::default();
        assert!(!update(&mut catch_up, 1, 0, 1000));
        for second in 2..30 {
            assert!(update(&mut catch_up, second, (second - 1) * 1000, second * 1000));
        }

        // A burst delays it by six seconds.
        for second in 30..90 {
            let published_end = (second - 6).max(29) * 1000;
            assert!(update(&mut catch_up, second, published_end, second * 1000));
        }
    }

    #[test]
    fn a_high_watermark_that_took_long_to_reach_proves_nothing() {
        let mut catch_up = CatchUp::default();
        assert!(!update(&mut catch_up, 1, 0, 1000));
        assert!(!update(&mut catch_up, 8, 1000, 9000));
        assert!(update(&mut catch_up, 9, 9000, 9100));
    }

    #[test]
    fn a_follower_that_stops_applying_falls_behind() {
        let mut catch_up = CatchUp::default();
        assert!(update(&mut catch_up, 1, 10, 10));
        for second in 2..30 {
            assert_eq!(update(&mut catch_up, second, 10, 10 + second), second < 12, "{second}");
        }
    }

    #[test]
    fn a_follower_catches_up_again_after_a_long_time_without_a_leader() {
        let mut catch_up = CatchUp::default();
        assert!(update(&mut catch_up, 1, 10, 10));
        assert!(update(&mut catch_up, 4, 10, 11), "an election changes nothing");
        assert!(!update(&mut catch_up, 60, 11, 5000));
    }
}
