//! Interprets a response to DescribeQuorum, for the health check and for the command
//! `quorate quorum`.

use std::time::Duration;

use quorate_node::metrics::VoterMetrics;
use quorate_protocol::messages::DescribeQuorumResponse;
use quorate_protocol::messages::describe_quorum::{ReplicaState, ResponsePartitionData};
use quorate_types::{Address, Endpoint, ErrorCode, NodeId};

use crate::error_text;

/// A voter is silent after this time without a fetch. A running voter fetches at least twice a
/// second.
pub const MIN_SILENCE: Duration = Duration::from_secs(3);

/// A response that does not describe the quorum.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DescribeQuorumError(String);

/// The state of the quorum. Only a leader lists the replicas.
pub struct QuorumInfo {
    /// The state of the metadata partition.
    pub partition: ResponsePartitionData,
    response: DescribeQuorumResponse,
}

impl QuorumInfo {
    /// The state in the response of any controller.
    pub fn new(response: DescribeQuorumResponse) -> Result<QuorumInfo, DescribeQuorumError> {
        if response.error_code != ErrorCode::None {
            return Err(DescribeQuorumError(error_text(
                response.error_code,
                &response.error_message,
            )));
        }

        let Some(partition) = metadata_partition(&response).cloned() else {
            return Err(DescribeQuorumError("the response does not contain the quorum".to_owned()));
        };
        if !matches!(partition.error_code, ErrorCode::None | ErrorCode::NotLeaderOrFollower) {
            let text = error_text(partition.error_code, &partition.error_message);
            return Err(DescribeQuorumError(text));
        }
        Ok(QuorumInfo { partition, response })
    }

    /// Whether the controller that has responded leads.
    pub fn is_from_leader(&self) -> bool {
        self.partition.error_code == ErrorCode::None
    }

    /// The leader, as far as the responding controller knows. A controller of Kafka reports a
    /// leader only if it is the leader itself.
    pub fn leader_id(&self) -> Option<NodeId> {
        NodeId::from_wire(self.partition.leader_id)
    }

    /// The voters and then the observers, each with its role.
    pub fn replicas(&self) -> impl Iterator<Item = (&ReplicaState, &'static str)> {
        let voters = self.partition.current_voters.iter().map(|voter| {
            let leads = voter.replica_id == self.partition.leader_id;
            (voter, if leads { "Leader" } else { "Follower" })
        });
        voters.chain(self.partition.observers.iter().map(|observer| (observer, "Observer")))
    }

    /// The leader's own entry. It is an observer while it is being removed.
    fn leader(&self) -> Option<&ReplicaState> {
        let mut replicas = self.replicas().map(|(replica, _)| replica);
        replicas.find(|replica| replica.replica_id == self.partition.leader_id)
    }

    /// The time of the response by the leader's clock, in milliseconds since 1970.
    pub fn leader_timestamp(&self) -> Option<i64> {
        self.leader().map(|leader| leader.last_caught_up_timestamp).filter(|at| *at >= 0)
    }

    /// The number of records that a replica lacks.
    pub fn lag(&self, replica: &ReplicaState) -> Option<i64> {
        let end = self.leader().map_or(-1, |leader| leader.log_end_offset);
        (replica.log_end_offset >= 0).then(|| end.saturating_sub(replica.log_end_offset))
    }

    /// The time since the last fetch of a replica; `None` if it has not fetched from this leader.
    pub(crate) fn time_since_fetch(&self, replica: &ReplicaState) -> Option<Duration> {
        let fetched_at = Some(replica.last_fetch_timestamp).filter(|at| *at >= 0)?;
        let millis = self.leader_timestamp()? - fetched_at;
        Some(Duration::from_millis(millis.try_into().unwrap_or(0)))
    }

    /// Whether the leader does not hear from a replica.
    pub fn is_silent(&self, replica: &ReplicaState) -> bool {
        self.time_since_fetch(replica).is_none_or(|time| time >= MIN_SILENCE)
    }

    /// The leader's view of the voters.
    pub fn voter_metrics(&self) -> Vec<VoterMetrics> {
        let voters = self.partition.current_voters.iter().map(|voter| VoterMetrics {
            id: NodeId(voter.replica_id),
            address: None,
            lag: self.lag(voter).and_then(|lag| lag.try_into().ok()),
            since_contact: self.time_since_fetch(voter),
            is_silent: self.is_silent(voter),
            is_unreachable: false,
        });
        voters.collect()
    }

    /// The listeners of a voter.
    pub fn endpoints(&self, id: i32) -> Vec<Endpoint> {
        let node = self.response.nodes.iter().find(|node| node.node_id == id);
        node.into_iter()
            .flat_map(|node| node.listeners.iter().cloned().map(Endpoint::from))
            .collect()
    }

    /// The address of a voter that has a single listener.
    pub fn only_address(&self, id: NodeId) -> Option<Address> {
        match &self.endpoints(id.0)[..] {
            [endpoint] => Some(Address::from(endpoint)),
            _ => None,
        }
    }
}

/// The metadata partition, which is the only partition in a response.
pub fn metadata_partition(response: &DescribeQuorumResponse) -> Option<&ResponsePartitionData> {
    response.topics.first()?.partitions.first()
}
