//! Hands over the leadership if the leader works, but much worse than a follower would.
//!
//! The leader needs evidence that the fault is its own, because a handover does not cure a fault
//! that all nodes share. For the disk, the evidence is that the followers store the same records
//! much sooner. A node can bring evidence of its own to
//! [`Quorum::hand_over`](super::Quorum::hand_over).
//!
//! Evidence can mislead, so there is a cooldown. The cooldown depends on the changes of leader that
//! every voter has seen, and therefore binds the successors too. It delays no other kind of
//! resignation.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_raft::{RaftInput, RequestId, Role, rpc};
use quorate_types::{Epoch, MonoTime, NodeId, Offset};

use super::local_replica::LocalReplica;
use super::outbox::Outbox;
use crate::io::Now;
use crate::sync_timer::SyncTimer;

/// The cooldown after zero, one and two changes of leader within [`CHANGE_MEMORY`]. After three
/// changes, the cooldown lasts until the oldest change is forgotten.
const COOLDOWNS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(5), Duration::from_secs(15)];
const CHANGE_MEMORY: Duration = Duration::from_secs(600);

/// The longest cooldown during an outage. While nothing is served, another change of leader does
/// little harm.
const MAX_OUTAGE_COOLDOWN: Duration = Duration::from_secs(30);

/// The followers outperform a slow disk if they store `SLOW_APPEND_COUNT` appends in a row at least
/// `SLOW_APPEND_RATIO` times as fast.
const SLOW_APPEND_COUNT: u32 = 3;
const SLOW_APPEND_RATIO: u32 = 4;

/// The id of this node's own request for a transfer. No peer's request has it.
pub(super) const OWN_REQUEST: RequestId = RequestId(u64::MAX);

/// The recent changes of leader.
#[derive(Debug, Default)]
struct Cooldown {
    epoch: Option<Epoch>,
    changes: VecDeque<MonoTime>,
    /// When this leader has begun to hand over.
    transfer_started_at: Option<MonoTime>,
}

impl Cooldown {
    /// `epoch` has a leader. The first leader that this node sees may have been elected long ago,
    /// so it does not count as a change.
    fn on_leader(&mut self, now: MonoTime, epoch: Epoch) {
        self.transfer_started_at = None;
        if self.epoch.replace(epoch).is_some_and(|known| known != epoch) {
            self.changes.push_front(now);
            self.changes.truncate(COOLDOWNS.len());
        }
    }

    fn has_passed(&self, now: MonoTime, limit: Duration) -> bool {
        let count = self.changes.iter().filter(|at| now.since(**at) < CHANGE_MEMORY).count();
        let age = self.changes.front().map_or(Duration::MAX, |at| now.since(*at));
        age >= limit || COOLDOWNS.get(count).is_some_and(|cooldown| age >= *cooldown)
    }
}

/// Times one append after the other, on the leader's disk and on a majority of followers.
/// Whether the leader's disk is slow at all is for the `SyncTimer` to decide.
#[derive(Debug, Default)]
struct DiskComparison {
    /// The end and the start time of the append that is being timed.
    append: Option<(Offset, MonoTime)>,
    followers_time: Option<Duration>,
    slow_count: u32,
}

impl DiskComparison {
    fn on_append(&mut self, now: MonoTime, end: Offset) {
        self.append.get_or_insert((end, now));
    }

    /// Returns the time of the leader and that of the followers, if the followers do better.
    fn update(
        &mut self,
        now: MonoTime,
        durable_end: Offset,
        replicated_end: impl FnOnce() -> Option<Offset>,
    ) -> Option<(Duration, Duration)> {
        let (end, started_at) = self.append?;
        let elapsed = now.since(started_at);
        if durable_end < end {
            if self.followers_time.is_none() && replicated_end() >= Some(end) {
                self.followers_time = Some(elapsed);
            }
            return None;
        }

        let previous = std::mem::take(self);
        let followers_time = previous.followers_time?;
        if elapsed < followers_time * SLOW_APPEND_RATIO {
            return None;
        }

        self.slow_count = previous.slow_count.saturating_add(1);
        (self.slow_count >= SLOW_APPEND_COUNT).then_some((elapsed, followers_time))
    }
}

/// Decides when this node gives up its leadership.
#[derive(Debug, Default)]
pub(super) struct Handover {
    cooldown: Cooldown,
    disk_comparison: DiskComparison,
}

impl Handover {
    pub(super) fn on_leader_changed(
        &mut self,
        now: MonoTime,
        epoch: Epoch,
        leader: Option<NodeId>,
    ) {
        if leader.is_some() {
            self.cooldown.on_leader(now, epoch);
        }
        self.disk_comparison = DiskComparison::default();
    }

    pub(super) fn on_append(&mut self, now: MonoTime, end: Offset) {
        self.disk_comparison.on_append(now, end);
    }

    pub(super) fn hand_over(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        now: Now,
        successor: NodeId,
        reason: &str,
    ) {
        if !self.can_hand_over(local, now.mono, MAX_OUTAGE_COOLDOWN) {
            return;
        }

        // The failure of a transfer long ago says nothing about the next transfer.
        let started_at = self.cooldown.transfer_started_at;
        match started_at.filter(|at| now.mono.since(*at) < MAX_OUTAGE_COOLDOWN) {
            None => {
                self.cooldown.transfer_started_at = Some(now.mono);
                outbox.warn(format!(
                    "this node transfers the leadership to node {successor}: {reason}"
                ));
                let body = rpc::Request::TransferLeader(Some(successor));
                outbox.send_to_raft(RaftInput::Request { from: OWN_REQUEST, body });
            }
            // Each of the transfer's two steps has an election timeout, which slow commits exceed
            // every time.
            Some(at) if now.mono.since(at) > 2 * local.config.raft.election_timeout => {
                outbox.warn(
                    "the transfer has not completed in time, so this node resigns".to_owned(),
                );
                outbox.send_to_raft(RaftInput::Resign { epoch: local.raft.epoch() });
            }
            Some(_) => {}
        }
    }

    pub(super) fn on_own_transfer_ended(
        outbox: &mut Outbox,
        response: &rpc::TransferLeaderResponse,
    ) {
        if !response.error.is_none() {
            let reason = response.message.clone().unwrap_or_else(|| response.error.to_string());
            outbox.warn(format!("the transfer of the leadership has failed: {reason}"));
        }
    }

    pub(super) fn resign_if_disk_is_slow(
        &mut self,
        local: &LocalReplica,
        outbox: &mut Outbox,
        now: Now,
        sync_timer: &SyncTimer,
    ) {
        let raft = &local.raft;
        let times =
            self.disk_comparison.update(now.mono, raft.durable_end(), || raft.replicated_end());

        // A disk counts as slow for some time after it has recovered, so this append must be slow.
        if let Some((own, followers)) = times
            && sync_timer.slow_sync_duration().is_some_and(|sync| own >= sync / 2)
            && self.can_hand_over(local, now.mono, Duration::MAX)
        {
            outbox.warn(format!(
                "this node gives up the leadership, because its disk is slow: an append has taken {} ms \
                 here, and {} ms on the followers",
                own.as_millis(),
                followers.as_millis()
            ));

            // A transfer would wait for this disk, and time out.
            outbox.send_to_raft(RaftInput::Resign { epoch: local.raft.epoch() });
        }
    }

    fn can_hand_over(&self, local: &LocalReplica, now: MonoTime, limit: Duration) -> bool {
        local.raft.role() == Role::Leader && self.cooldown.has_passed(now, limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn leaders_that_always_want_to_hand_over_change_three_times_in_ten_minutes() {
        let mut cooldown = Cooldown::default();
        cooldown.on_leader(at(0), Epoch(0));

        let mut changes = Vec::new();
        for second in 1..=1200 {
            if cooldown.has_passed(at(second * 1000), Duration::MAX) {
                cooldown.on_leader(at(second * 1000), Epoch(second as i32));
                changes.push(second);
            }
        }
        assert_eq!(changes, [1, 6, 21, 601, 616, 631]);
    }

    #[test]
    fn the_followers_do_better_only_if_they_stay_much_faster() {
        // The milliseconds of each append on the followers and on the leader.
        let table: [(&[(u64, u64)], bool); 4] = [
            (&[(5, 1000); 3], true),
            (&[(5, 2500); 2], false),
            (&[(1000, 2000); 20], false),
            (&[(5, 2000), (5, 2000), (5, 9), (5, 2000), (5, 2000)], false),
        ];
        for (appends, expected) in table {
            let mut comparison = DiskComparison::default();
            let is_slow = appends.iter().any(|(followers, leader)| {
                comparison.on_append(at(0), Offset(1));
                comparison.update(at(*followers), Offset(0), || Some(Offset(1)));
                comparison.update(at(*leader), Offset(1), || Some(Offset(1))).is_some()
            });
            assert_eq!(is_slow, expected, "{appends:?}");
        }
    }
}
