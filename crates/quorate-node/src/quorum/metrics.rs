//! The metrics of the quorum.

use std::time::Duration;

use quorate_raft::Role;
use quorate_types::MonoTime;

use super::Quorum;
use crate::io::Now;
use crate::metrics::{
    EventLoopMetrics, Latency, NodeMetrics, QuorumMetrics, SnapshotMetrics, StorageMetrics,
    VoterMetrics, WindowedStat,
};

impl Quorum {
    /// The current metrics of the node, except those of its requests and its storage.
    pub fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> NodeMetrics {
        let (bytes, written) = self.counts.last_snapshot;
        NodeMetrics {
            timestamp: now.wall,
            quorum: self.quorum_metrics(now.mono),
            snapshots: SnapshotMetrics {
                loaded_count: self.counts.snapshots_loaded,
                last_snapshot_bytes: bytes,
                last_snapshot_age: now.mono.since(written),
            },
            storage: StorageMetrics::default(),
            requests: Vec::new(),
            event_loop,
        }
    }

    fn quorum_metrics(&self, now: MonoTime) -> QuorumMetrics {
        let raft = &self.local.raft;
        let counts = &self.counts;
        let latency =
            |of: &WindowedStat| Latency { average_ms: of.average(now), max_ms: of.max(now) };

        // Kafka reports a leader's vote for itself, although its `quorum-state` shows none.
        let vote = match raft.role() {
            Role::Leader | Role::Candidate => Some(self.local.config.raft.local),
            _ => raft.election().voted,
        };

        let is_receiving = self.link_monitor.is_receiving(&self.local, now);
        QuorumMetrics {
            state: self.raft_state_name(),
            leader: self.live_leader(now),
            since_leader_response: self.readiness.leader_responded_at().map(|at| now.since(at)),
            vote,
            epoch: raft.epoch(),
            high_watermark: raft.high_watermark(),
            log_end: raft.end_offset_and_epoch(),
            voters: self.voter_metrics(now),
            readiness: self.readiness.readiness(&self.local, now, is_receiving),
            is_unauthorized: self.live_leader(now).is_none() && self.peers.is_denied(),
            channel: self.peers.pool.metrics(),
            slow_link: self.link_monitor.slow_link(),
            observer_count: raft.observer_count(),
            is_changing_voters: raft.is_changing_voters(),
            ignores_static_voters: raft.ignores_static_voters(),
            commit_latency: latency(&counts.commit_ms),
            commit_duration: counts.commit_duration,
            election_latency: latency(&counts.election_ms),
            fetched_per_second: counts.fetched_records.per_second(now),
            appended_per_second: counts.appended_records.per_second(now),
        }
    }

    fn voter_metrics(&self, now: MonoTime) -> Vec<VoterMetrics> {
        // The description lists no voters unless this node leads.
        let progress = self.local.raft.describe_quorum(now).voters;

        let voters = self.local.raft.voters().ids().map(|id| {
            let log_end = progress
                .iter()
                .find(|status| status.replica.id == id)
                .and_then(|status| status.log_end);
            let contact = self.peers.contacts.get(id);
            let is_local = id == self.local.config.raft.local.id && self.local.raft.is_voter();
            let is_silent = contact.is_some_and(|contact| contact.is_lost);
            let since_contact = contact.map(|contact| now.since(contact.last_at));
            VoterMetrics {
                id,
                address: self.local.voter_address(id),
                lag: log_end.map(|end| u64::try_from(self.local.raft.log_end() - end).unwrap_or(0)),
                since_contact: if is_local { Some(Duration::ZERO) } else { since_contact },
                is_silent,
                is_unreachable: is_silent && self.peers.contacts.is_unreachable(id),
            }
        });
        voters.collect()
    }

    /// Kafka's name of the state.
    fn raft_state_name(&self) -> &'static str {
        let has_voted = self.local.raft.election().voted.is_some();
        match self.local.raft.role() {
            Role::Leader => "leader",
            Role::Candidate => "candidate",
            Role::Prospective if has_voted => "prospective-voted",
            Role::Prospective => "prospective",
            Role::Follower if self.local.raft.is_voter() => "follower",
            Role::Follower => "observer",
            Role::Unattached if has_voted => "unattached-voted",
            Role::Unattached | Role::Resigned => "unattached",
        }
    }
}
