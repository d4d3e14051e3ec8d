//! Counters and durations of the quorum: Kafka's `raft-metrics`.

use std::collections::VecDeque;

use quorate_raft::Role;
use quorate_types::{MonoTime, Offset};

use super::definitions::duration_to_ms;
use super::{Histogram, WindowedStat};

/// Appended records that are not known to be committed.
#[derive(Debug)]
struct UncommittedBatch {
    end: Offset,
    records: i64,
    appended_at: MonoTime,
}

/// Counts appends, fetches, commits and elections.
#[derive(Debug)]
pub(crate) struct QuorumCounts {
    pub(crate) appended_records: WindowedStat,
    pub(crate) fetched_records: WindowedStat,
    pub(crate) commit_ms: WindowedStat,
    pub(crate) commit_duration: Histogram,
    pub(crate) election_ms: WindowedStat,
    pub(crate) snapshots_loaded: u64,
    /// The size and time of the last written snapshot, or 0 and the start.
    pub(crate) last_snapshot: (u64, MonoTime),
    /// The batches that this node appended as the leader, in the order of offsets.
    uncommitted: VecDeque<UncommittedBatch>,
    role: Role,
    campaign_start: Option<MonoTime>,
}

impl QuorumCounts {
    pub(crate) fn new(role: Role, now: MonoTime) -> QuorumCounts {
        QuorumCounts {
            appended_records: WindowedStat::new(now),
            fetched_records: WindowedStat::new(now),
            commit_ms: WindowedStat::new(now),
            commit_duration: Histogram::default(),
            election_ms: WindowedStat::new(now),
            snapshots_loaded: 0,
            last_snapshot: (0, now),
            uncommitted: VecDeque::new(),
            role,
            campaign_start: None,
        }
    }

    /// This node appended a batch as the leader.
    pub(crate) fn record_append(&mut self, now: MonoTime, base: Offset, end: Offset) {
        let records = end - base;
        self.appended_records.record_value(now, records as f64);
        self.uncommitted.push_back(UncommittedBatch { end, records, appended_at: now });
    }

    /// Fetched records were appended.
    pub(crate) fn record_fetch(&mut self, now: MonoTime, base: Offset, end: Offset) {
        self.fetched_records.record_value(now, (end - base) as f64);
    }

    /// The log was truncated; those records are never committed.
    pub(crate) fn record_truncation(&mut self, end: Offset) {
        while self.uncommitted.back().is_some_and(|last| last.end > end) {
            self.uncommitted.pop_back();
        }
    }

    /// Everything before `end` is committed. As in Kafka, the latency is the time of a batch
    /// divided by its records.
    pub(crate) fn record_commit(&mut self, now: MonoTime, end: Offset) {
        while let Some(first) = self.uncommitted.front().filter(|first| first.end <= end) {
            let duration = now.since(first.appended_at);
            self.commit_duration.record(duration);
            let each = duration_to_ms(duration) / first.records.max(1) as f64;
            self.commit_ms.record_value(now, each);
            self.uncommitted.pop_front();
        }
    }

    /// The current state of this node. A former leader does not count commits of its records.
    ///
    /// An election lasts from the start of a campaign or pre-vote until this node leads or follows.
    /// An election that is won at once does not count.
    pub(crate) fn record_role_change(&mut self, now: MonoTime, role: Role) {
        if role == self.role {
            return;
        }

        if self.role == Role::Leader {
            self.uncommitted.clear();
        }
        self.role = role;

        match role {
            Role::Prospective | Role::Candidate => self.campaign_start = Some(now),
            Role::Leader | Role::Follower => {
                if let Some(began) = self.campaign_start.take() {
                    self.election_ms.record_value(now, duration_to_ms(now.since(began)));
                }
            }
            Role::Unattached | Role::Resigned => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at_millis(ms: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn commit_latency_covers_committed_but_not_truncated_batches() {
        let mut counts = QuorumCounts::new(Role::Leader, at_millis(0));
        counts.record_append(at_millis(0), Offset(0), Offset(1));
        counts.record_append(at_millis(2), Offset(1), Offset(5));
        counts.record_append(at_millis(3), Offset(5), Offset(6));
        counts.record_commit(at_millis(10), Offset(5));
        assert_eq!(counts.commit_ms.max(at_millis(10)), Some(10.0));
        assert_eq!(counts.commit_ms.average(at_millis(10)), Some(6.0));
        counts.record_truncation(Offset(5));
        counts.record_commit(at_millis(5000), Offset(6));
        assert_eq!(counts.commit_ms.max(at_millis(10)), Some(10.0));
        assert_eq!(counts.appended_records.per_second(at_millis(10)), 6.0 / 30.0);
        assert_eq!(counts.commit_duration.sum(), Duration::from_millis(10 + 8));
    }

    #[test]
    fn an_election_lasts_from_the_last_campaign_to_a_leader() {
        let mut counts = QuorumCounts::new(Role::Unattached, at_millis(0));
        counts.record_role_change(at_millis(5), Role::Prospective);
        counts.record_role_change(at_millis(7), Role::Candidate);
        counts.record_role_change(at_millis(10), Role::Leader);
        assert_eq!(counts.election_ms.max(at_millis(10)), Some(3.0));
        counts.record_append(at_millis(15), Offset(0), Offset(1));
        counts.record_role_change(at_millis(20), Role::Unattached);
        counts.record_commit(at_millis(20), Offset(1));
        assert_eq!(
            counts.commit_ms.max(at_millis(20)),
            None,
            "a former leader does not count commits"
        );
        counts.record_role_change(at_millis(90), Role::Follower);
        assert_eq!(counts.election_ms.max(at_millis(90)), Some(3.0), "no campaign_start");
    }
}
