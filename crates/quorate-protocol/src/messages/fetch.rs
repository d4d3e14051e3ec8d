//! Reads a log, for consumers, followers and replicas of the metadata log (KIP-595).

use bytes::Bytes;
use quorate_types::{Epoch, ErrorCode, METADATA_TOPIC, OffsetAndEpoch, Uuid};

use crate::codec::{Fields, Message, UnknownTags};

/// Requests records.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 1, versions = 4..=18, flexible = 12)]
pub struct FetchRequest {
    /// The sender's cluster id; null if unknown.
    #[field(since = 12, tag = 0, ignorable)]
    pub cluster_id: Option<String>,
    /// The follower's id; -1 from consumers.
    #[field(until = 14, default = -1)]
    pub replica_id: i32,
    /// The fetching replica.
    #[field(since = 15, tag = 1)]
    pub replica_state: ReplicaState,
    /// The maximum wait for `min_bytes`, in milliseconds.
    pub max_wait_ms: i32,
    /// The minimum size of the records for an immediate response, in bytes.
    pub min_bytes: i32,
    /// The maximum size of the response, in bytes; one batch may exceed it.
    #[field(default = i32::MAX)]
    pub max_bytes: i32,
    /// The isolation level: 0 all records, 1 only records of committed transactions.
    pub isolation_level: i8,
    /// The fetch session's id; 0 without a session.
    #[field(since = 7, ignorable)]
    pub session_id: i32,
    /// The fetch session's epoch; -1 without a session.
    #[field(since = 7, default = -1, ignorable)]
    pub session_epoch: i32,
    /// The topics.
    pub topics: Vec<FetchTopic>,
    /// The partitions to remove from the fetch session.
    #[field(since = 7)]
    pub forgotten_topics_data: Vec<ForgottenTopic>,
    /// The consumer's rack; empty if it has none.
    #[field(since = 11, ignorable)]
    pub rack_id: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl FetchRequest {
    /// A fetch from the metadata log without a replica id, so it acknowledges no records. It does
    /// not wait.
    ///
    /// Only the leader of `epoch` serves the fetch. Other controllers reject the fetch, and name
    /// the leader and the epoch that they know. `from` is the first offset to read, with the epoch
    /// of the record before that offset.
    pub fn anonymous(cluster_id: &str, epoch: Epoch, from: OffsetAndEpoch) -> FetchRequest {
        let partition = FetchPartition {
            current_leader_epoch: epoch.0,
            fetch_offset: from.offset.0,
            last_fetched_epoch: from.epoch.0,
            ..Default::default()
        };
        let topic = FetchTopic {
            topic: METADATA_TOPIC.into(),
            topic_id: Uuid::METADATA_TOPIC,
            partitions: vec![partition],
            ..Default::default()
        };
        FetchRequest {
            cluster_id: Some(cluster_id.to_owned()),
            topics: vec![topic],
            ..Default::default()
        }
    }
}

/// The fetching replica.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ReplicaState {
    /// The follower's id; -1 from consumers.
    #[field(since = 15, default = -1)]
    pub replica_id: i32,
    /// The follower's broker epoch; -1 if it has none.
    #[field(since = 15, default = -1)]
    pub replica_epoch: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A topic to fetch.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct FetchTopic {
    /// The topic's name.
    #[field(until = 12, ignorable)]
    pub topic: String,
    /// The topic's id.
    #[field(since = 13, ignorable)]
    pub topic_id: Uuid,
    /// The partitions.
    pub partitions: Vec<FetchPartition>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A partition to fetch.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct FetchPartition {
    /// The partition's number.
    pub partition: i32,
    /// The leader epoch known to the sender; -1 disables the check.
    #[field(since = 9, default = -1, ignorable)]
    pub current_leader_epoch: i32,
    /// The first offset to read.
    pub fetch_offset: i64,
    /// The epoch of the follower's last record; -1 if not given.
    #[field(since = 12, default = -1)]
    pub last_fetched_epoch: i32,
    /// The first offset of the follower's log; -1 from consumers.
    #[field(since = 5, default = -1, ignorable)]
    pub log_start_offset: i64,
    /// The maximum size of the partition's records, in bytes; one batch may exceed it.
    pub partition_max_bytes: i32,
    /// The replica's metadata directory; zero if unknown.
    #[field(since = 17, tag = 0, ignorable)]
    pub replica_directory_id: Uuid,
    /// The high watermark known to the follower; -1 if unknown. The leader responds at once if its
    /// own is higher.
    #[field(since = 18, tag = 1, default = i64::MAX, ignorable)]
    pub high_watermark: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// Partitions to remove from the fetch session.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ForgottenTopic {
    /// The topic's name.
    #[field(since = 7, until = 12, ignorable)]
    pub topic: String,
    /// The topic's id.
    #[field(since = 13, ignorable)]
    pub topic_id: Uuid,
    /// The numbers of the partitions.
    #[field(since = 7)]
    pub partitions: Vec<i32>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The records.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 1, versions = 4..=18, flexible = 12)]
pub struct FetchResponse {
    /// The throttle time because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// The error code.
    #[field(since = 7, ignorable)]
    pub error_code: ErrorCode,
    /// The fetch session's id; 0 without a session.
    #[field(since = 7)]
    pub session_id: i32,
    /// The topics.
    pub responses: Vec<FetchableTopicResponse>,
    /// The endpoints of the leaders in this response.
    #[field(since = 16, tag = 0)]
    pub node_endpoints: Vec<NodeEndpoint>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The records of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct FetchableTopicResponse {
    /// The topic's name.
    #[field(until = 12, ignorable)]
    pub topic: String,
    /// The topic's id.
    #[field(since = 13, ignorable)]
    pub topic_id: Uuid,
    /// The partitions.
    pub partitions: Vec<PartitionData>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The records of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct PartitionData {
    /// The partition's number.
    pub partition_index: i32,
    /// The error code.
    pub error_code: ErrorCode,
    /// The high watermark; -1 if unknown.
    pub high_watermark: i64,
    /// The last stable offset: all transactions before it are committed or aborted; -1 if there is
    /// none.
    #[field(default = -1)]
    pub last_stable_offset: i64,
    /// The first offset of the log; -1 if unknown.
    #[field(since = 5, default = -1, ignorable)]
    pub log_start_offset: i64,
    /// Where the follower's log diverges from the leader's; -1 if it does not.
    #[field(since = 12, tag = 0)]
    pub diverging_epoch: EpochEndOffset,
    /// The current leader known to the responding node.
    #[field(since = 12, tag = 1)]
    pub current_leader: LeaderIdAndEpoch,
    /// The snapshot to fetch instead, if the offset is before the start of the log.
    #[field(since = 12, tag = 2)]
    pub snapshot_id: SnapshotId,
    /// The aborted transactions within the records; null unless the isolation level is 1.
    #[field(default = Some(Vec::new()))]
    pub aborted_transactions: Option<Vec<AbortedTransaction>>,
    /// The preferred replica for the consumer's reads; -1 for the leader.
    #[field(since = 11, default = -1)]
    pub preferred_read_replica: i32,
    /// Record batches; the last may be incomplete.
    pub records: Option<Bytes>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// An epoch and its end offset.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct EpochEndOffset {
    /// The largest epoch common to both logs.
    #[field(since = 12, default = -1)]
    pub epoch: i32,
    /// The end offset of the epoch; -1 if unknown.
    #[field(since = 12, default = -1)]
    pub end_offset: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A leader and its epoch.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct LeaderIdAndEpoch {
    /// The leader's id; -1 for none or unknown.
    #[field(since = 12, default = -1)]
    pub leader_id: i32,
    /// The leader epoch.
    #[field(since = 12, default = -1)]
    pub leader_epoch: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The id of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct SnapshotId {
    /// The offset after the snapshot's last record.
    #[field(default = -1)]
    pub end_offset: i64,
    /// The epoch of the snapshot's last record.
    #[field(default = -1)]
    pub epoch: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// An aborted transaction within the records.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct AbortedTransaction {
    /// The producer's id.
    pub producer_id: i64,
    /// The first offset of the transaction.
    pub first_offset: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// An endpoint of a node.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct NodeEndpoint {
    /// The node's id.
    pub node_id: i32,
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: i32,
    /// The node's rack; null if it has none.
    pub rack: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
