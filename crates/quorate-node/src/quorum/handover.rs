//! A leader that works, but much worse than a follower would, hands over.
//!
//! It needs evidence against itself, because a fault of all nodes follows the leadership. For the
//! disk, the evidence is that the followers store the same records much sooner. A node can bring
//! evidence of its own to [`Quorum::hand_over`].
//!
//! Evidence can mislead, so there is a cooldown. It depends on the changes of leader that every
//! voter has seen, and therefore binds the successors too. It delays no other kind of resignation.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_raft::{RaftInput, RequestId, Role, rpc};
use quorate_types::{Epoch, MonoTime, NodeId, Offset};

use super::Quorum;
use crate::io::Now;

/// How long a leader stays after none, one and two changes within [`CHANGE_MEMORY`]. After three,
/// it stays until one of them is forgotten.
const COOLDOWNS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(5), Duration::from_secs(15)];
const CHANGE_MEMORY: Duration = Duration::from_secs(600);

/// While nothing is served, one more change of leader does little harm.
const OUTAGE_COOLDOWN_MAX: Duration = Duration::from_secs(30);

/// An append is slow if it takes this long, and so many times as long as on the followers.
const SLOW_APPEND_TIME: Duration = Duration::from_millis(500);
const SLOW_APPEND_RATIO: u32 = 4;

/// A disk is slow after so many slow appends in a row, which have taken this long together.
const SLOW_APPEND_COUNT: u32 = 3;
const SLOW_APPENDS_TOTAL: Duration = Duration::from_secs(4);

/// The id of this node's own request for a transfer. No peer's request has it.
pub(super) const OWN_REQUEST: RequestId = RequestId(u64::MAX);

/// The recent changes of leader.
#[derive(Debug, Default)]
pub(super) struct Cooldown {
    epoch: Option<Epoch>,
    changes: VecDeque<MonoTime>,
    /// When this leader has begun to hand over.
    transfer_started_at: Option<MonoTime>,
}

impl Cooldown {
    /// `epoch` has a leader. The first one that this node sees may be of any age.
    pub(super) fn on_leader(&mut self, now: MonoTime, epoch: Epoch) {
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
#[derive(Debug, Default)]
pub(super) struct DiskComparison {
    /// The end and the start time of the append that is being timed.
    append: Option<(Offset, MonoTime)>,
    followers_time: Option<Duration>,
    slow_count: u32,
    slow_total: Duration,
}

impl DiskComparison {
    pub(super) fn on_append(&mut self, now: MonoTime, end: Offset) {
        self.append.get_or_insert((end, now));
    }

    /// Returns the time of the leader and that of the followers, if the leader's disk is slow.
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
        if elapsed < SLOW_APPEND_TIME.max(followers_time * SLOW_APPEND_RATIO) {
            return None;
        }

        self.slow_count = previous.slow_count.saturating_add(1);
        self.slow_total = previous.slow_total + elapsed;
        let is_slow = self.slow_count >= SLOW_APPEND_COUNT && self.slow_total >= SLOW_APPENDS_TOTAL;
        is_slow.then_some((elapsed, followers_time))
    }
}

impl Quorum {
    /// Transfers the leadership to `successor` to end an outage, and logs the `reason`. Call it
    /// again while the reason holds: after recent changes of leader, it does nothing for up to 30
    /// s.
    pub fn hand_over(&mut self, now: Now, successor: NodeId, reason: &str) {
        if !self.can_hand_over(now.mono, OUTAGE_COOLDOWN_MAX) {
            return;
        }

        // The failure of a transfer long ago says nothing about the next one.
        let started_at = self.handover_cooldown.transfer_started_at;
        match started_at.filter(|at| now.mono.since(*at) < OUTAGE_COOLDOWN_MAX) {
            None => {
                self.handover_cooldown.transfer_started_at = Some(now.mono);
                self.warn(format!(
                    "this node transfers the leadership to node {successor}: {reason}"
                ));
                let body = rpc::Request::TransferLeader(Some(successor));
                self.step_raft(now, RaftInput::Request { from: OWN_REQUEST, body });
            }
            // Each of its two steps has an election timeout, which slow commits exceed every time.
            Some(at) if now.mono.since(at) > 2 * self.config.raft.election_timeout => {
                self.warn(
                    "the transfer has not completed in time, so this node resigns".to_owned(),
                );
                self.resign(now, self.raft.epoch());
            }
            Some(_) => {}
        }
    }

    pub(super) fn on_own_transfer_ended(&mut self, response: &rpc::TransferLeaderResponse) {
        if !response.error.is_none() {
            let reason = response.message.clone().unwrap_or_else(|| response.error.to_string());
            self.warn(format!("the transfer of the leadership has failed: {reason}"));
        }
    }

    pub(super) fn resign_if_disk_is_slow(&mut self, now: Now) {
        let raft = &self.raft;
        let times =
            self.disk_comparison.update(now.mono, raft.durable_end(), || raft.replicated_end());
        if let Some((own, followers)) = times
            && self.can_hand_over(now.mono, Duration::MAX)
        {
            self.warn(format!(
                "this node gives up the leadership, because its disk is slow: an append has taken {} ms \
                 here, and {} ms on the followers",
                own.as_millis(),
                followers.as_millis()
            ));

            // A transfer would wait for this disk, and time out.
            self.resign(now, self.raft.epoch());
        }
    }

    fn can_hand_over(&self, now: MonoTime, limit: Duration) -> bool {
        self.raft.role() == Role::Leader && self.handover_cooldown.has_passed(now, limit)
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
    fn only_a_disk_that_stays_much_slower_than_those_of_the_followers_is_slow() {
        // The milliseconds of each append on the followers and on the leader.
        let table: [(&[(u64, u64)], bool); 6] = [
            (&[(5, 1000); 4], true),
            (&[(5, 1000); 3], false),
            (&[(5, 2500); 2], false),
            (&[(5, 400); 20], false),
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
