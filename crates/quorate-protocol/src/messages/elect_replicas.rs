//! Makes the replicas that an operator has chosen the leaders of offline partitions. Kafka does not
//! have this API, and its ElectLeaders cannot name a winner.

use quorate_types::{ErrorCode, Uuid};

use crate::codec::{Fields, Message, UnknownTags};

/// Requests elections that wait for no other replica. The other replicas truncate whatever the
/// winner lacks. A controller lists this API only to clients whose software is quorate.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 10003, versions = 0, flexible = 0)]
pub struct ElectReplicasRequest {
    /// The elections, each of which succeeds or fails on its own.
    pub elections: Vec<ReplicaElection>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The winner of one partition, and the state in which the logs were compared.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ReplicaElection {
    /// The partition's topic.
    pub topic_id: Uuid,
    /// The partition's index.
    pub index: i32,
    /// The leader epoch in which the partition has no leader.
    pub leader_epoch: i32,
    /// The winner.
    pub broker_id: i32,
    /// The epoch of the winner's registration.
    pub broker_epoch: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The response to [`ElectReplicasRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 10003, versions = 0, flexible = 0)]
pub struct ElectReplicasResponse {
    /// The error code of the whole request.
    pub error_code: ErrorCode,
    /// The error message; null if there is none.
    pub error_message: Option<String>,
    /// The results, in the order of the request.
    pub results: Vec<ElectReplicaResult>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The result of one [`ReplicaElection`].
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ElectReplicaResult {
    /// The ID of the topic, as in the request.
    pub topic_id: Uuid,
    /// The index of the partition, as in the request.
    pub index: i32,
    /// The name of the topic; empty if the topic does not exist.
    pub topic: String,
    /// ELECTION_NOT_NEEDED if the winner leads already, as after a retry. FENCED_LEADER_EPOCH or
    /// STALE_BROKER_EPOCH if the logs must be compared again.
    pub error_code: ErrorCode,
    /// The error message; null if there is none.
    pub error_message: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Reader;

    /// The decoder refuses a frame that takes much more room in memory than on the wire.
    #[test]
    fn many_results_of_the_smallest_size_can_be_decoded() {
        let results = vec![ElectReplicaResult::default(); 10_000];
        let response = ElectReplicasResponse { results, ..Default::default() };

        let bytes = response.to_bytes(0).unwrap();
        assert_eq!(ElectReplicasResponse::decode(0, &mut Reader::new(&bytes)), Ok(response));
    }
}
