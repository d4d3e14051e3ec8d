//! The state of the quorum as its leader knows it, for DescribeQuorum and metrics.

use std::time::Duration;

use quorate_types::{ErrorCode, MonoTime, ReplicaKey};

use crate::Raft;
use crate::leader_state::{LeaderState, ReplicaProgress};
use crate::role::RoleState;
use crate::rpc::{DescribeQuorumResponse, ReplicaStatus};

impl<P> Raft<P> {
    /// The response to DescribeQuorum. As in Kafka, it names the voters as the voter set does, so
    /// static voters have no directory.
    pub(crate) fn describe_quorum_response(&self) -> DescribeQuorumResponse {
        let mut response = self.describe_quorum(self.now);
        for (status, key) in response.voters.iter_mut().zip(self.voters().replica_keys()) {
            status.replica = key;
        }
        response
    }

    /// Describes the leader and the progress of each replica. Only the leader knows that progress.
    /// Unlike the response to DescribeQuorum, the result includes the directory ids of static
    /// voters.
    pub fn describe_quorum(&self, now: MonoTime) -> DescribeQuorumResponse {
        let Some(leader_state) = self.leader_state() else {
            return DescribeQuorumResponse {
                error: ErrorCode::NotLeaderOrFollower,
                leadership: self.leadership(),
                ..DescribeQuorumResponse::default()
            };
        };

        // The leader does not fetch, so it adds itself if it has left the voter set.
        let voters = self.voters();
        let is_observer =
            |key: &ReplicaKey| !voters.contains(*key) && key.id != self.config.local.id;
        let mut observers: Vec<ReplicaStatus> = leader_state
            .replicas()
            .filter(|(key, _)| is_observer(key))
            .map(|(key, progress)| replica_status(key, &progress, now))
            .collect();
        if !self.is_voter() {
            observers.push(self.local_replica_status());
            observers.sort_by_key(|status| status.replica);
        }

        let voter_status = |key| self.voter_status(leader_state, key, now);
        DescribeQuorumResponse {
            error: ErrorCode::None,
            leadership: self.leadership(),
            high_watermark: leader_state.high_watermark,
            voters: voters.replica_keys().map(voter_status).collect(),
            observers,
            nodes: voters.ids().map(|id| (id, self.known_endpoints(leader_state, id))).collect(),
        }
    }

    /// The number of observers that fetch from this node, or `None` if this node is not the leader.
    pub fn observer_count(&self) -> Option<usize> {
        let is_observer = |key: ReplicaKey| !self.voters().contains(key);
        let replicas = self.leader_state()?.replicas();
        Some(replicas.filter(|(key, _)| is_observer(*key)).count())
    }

    /// Whether a change of the voters is in progress, or `None` if this node is not the leader.
    pub fn is_changing_voters(&self) -> Option<bool> {
        Some(self.leader_state()?.voter_change.is_some())
    }

    /// Whether the configured static voters are ignored, because the log contains a voter set
    /// (KIP-853). Kafka reports this as the metric `IgnoredStaticVoters`.
    pub fn ignores_static_voters(&self) -> bool {
        self.voter_set_history.has_static_voters()
            && self.voter_set_history.last_voters_offset().is_some()
    }

    fn leader_state(&self) -> Option<&LeaderState> {
        match &self.role {
            RoleState::Leader(leader_state) => Some(leader_state),
            _ => None,
        }
    }

    fn voter_status(
        &self,
        leader_state: &LeaderState,
        key: ReplicaKey,
        now: MonoTime,
    ) -> ReplicaStatus {
        if self.is_voter() && key.id == self.config.local.id {
            return self.local_replica_status();
        }

        // A static voter set has no directories, but the voters report theirs.
        let mut status = replica_status(key, &leader_state.progress_of(key), now);
        if let Some(reported) = leader_state.reported_voters.get(&key.id) {
            status.replica.directory = reported.directory;
        }
        status
    }

    fn local_replica_status(&self) -> ReplicaStatus {
        ReplicaStatus {
            replica: self.config.local,
            log_end: Some(self.log_end()),
            time_since_last_fetch: Some(Duration::ZERO),
            time_since_last_caught_up: Some(Duration::ZERO),
        }
    }
}

fn replica_status(replica: ReplicaKey, progress: &ReplicaProgress, now: MonoTime) -> ReplicaStatus {
    ReplicaStatus {
        replica,
        log_end: progress.end,
        time_since_last_fetch: progress.last_fetch.map(|at| now.since(at)),
        time_since_last_caught_up: progress.last_caught_up.map(|at| now.since(at)),
    }
}
