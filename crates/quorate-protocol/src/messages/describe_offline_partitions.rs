//! Lists the partitions without a leader, with what the active controller knows about their
//! replicas. Kafka does not have this API.

use quorate_types::{ErrorCode, Uuid};

use crate::codec::{Fields, Message, UnknownTags};
use crate::extensions::EpochEndData;
use crate::records::Listener;

/// Requests one page of the offline partitions. Shards are not included. A controller lists this
/// API only to clients whose software is quorate.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 10002, versions = 0, flexible = 0)]
pub struct DescribeOfflinePartitionsRequest {
    /// The topic; null for all topics.
    pub topic: Option<String>,
    /// The partition of that topic; -1 for all partitions.
    #[field(default = -1)]
    pub index: i32,
    /// The `next_cursor` of the previous page; -1 for the first page.
    #[field(default = -1)]
    pub cursor: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The response to [`DescribeOfflinePartitionsRequest`]. A page can be empty, or repeat partitions
/// of earlier pages: a new active controller starts from the beginning.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(key = 10002, versions = 0, flexible = 0)]
pub struct DescribeOfflinePartitionsResponse {
    /// The error code.
    pub error_code: ErrorCode,
    /// The error message; null if there is none.
    pub error_message: Option<String>,
    /// The partitions, in no particular order.
    pub partitions: Vec<OfflinePartition>,
    /// The active brokers that have a replica on this page.
    pub brokers: Vec<ActiveBroker>,
    /// The cursor of the next page; -1 after the last page.
    #[field(default = -1)]
    pub next_cursor: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A partition without a leader.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct OfflinePartition {
    /// The name of the partition's topic.
    pub topic: String,
    /// The id of that topic.
    pub topic_id: Uuid,
    /// The partition's index.
    pub index: i32,
    /// The current leader epoch, in which no log can change.
    pub leader_epoch: i32,
    /// The replica that has led last; -1 if that is unknown.
    #[field(default = -1)]
    pub last_leader_id: i32,
    /// The replicas, the preferred one first.
    pub replicas: Vec<OfflineReplica>,
    /// Why the controller elects no leader, such as "waits for a complete log on broker 1". Empty
    /// if it is about to elect one.
    #[field(tag = 1)]
    pub reason: String,
    /// Whether a recovery of the controllers has forgotten the ISR.
    #[field(tag = 2)]
    pub has_unknown_isr: bool,
    /// Whether the replicas store watermarks.
    #[field(tag = 3)]
    pub has_watermarks: bool,
    /// Whether the minimum ISR and the number of replicas are above 1.
    #[field(tag = 4)]
    pub commits_need_follower: bool,
    /// Whether a report has shown entries that the last leader must have lost.
    #[field(tag = 5)]
    pub is_last_leader_behind: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A replica of an [`OfflinePartition`].
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct OfflineReplica {
    /// The replica's broker.
    pub broker_id: i32,
    /// The epoch of the broker's registration; -1 if the broker is unregistered.
    pub broker_epoch: i64,
    /// Whether the broker is active, and the replica is not in an offline directory.
    pub can_lead: bool,
    /// Whether the broker runs with its data, but is fenced because it starts or is sick. A new
    /// active controller assumes that of each fenced broker for one session.
    pub is_starting: bool,
    /// Whether the broker is draining or demoted.
    pub is_marked: bool,
    /// Whether the replica is on a new disk, or has lost files.
    pub is_presumed_empty: bool,
    /// Whether the controller still expects the replica's report.
    pub is_report_due: bool,
    /// The start of the reported log.
    pub start: i64,
    /// The [epochs](crate::extensions::LogReport::epochs) of the reported log; null if the replica
    /// has reported no log.
    pub epochs: Option<Vec<EpochEndData>>,
    /// Whether a reassignment is adding the replica.
    #[field(tag = 0)]
    pub is_being_added: bool,
    /// Whether the replica has a new disk. A controller of 0.3 omits this for some new disks.
    #[field(tag = 1)]
    pub is_disk_missing: bool,
    /// Whether the replica is presumed empty although it has kept its disk.
    #[field(tag = 2)]
    pub has_lost_files: bool,
    /// Whether the replica is in the ISR or the ELR, or has left the ELR to be mended.
    #[field(tag = 3)]
    pub is_eligible: bool,
    /// Whether the broker reports the log in its heartbeats.
    #[field(tag = 4)]
    pub can_report: bool,
    /// As in the [report](crate::extensions::LogReport::is_durable).
    #[field(tag = 5)]
    pub is_durable: bool,
    /// As in the [report](crate::extensions::LogReport::trust); -1 if the controller does not say.
    #[field(tag = 6, default = -1)]
    pub trust: i8,
    /// As in the [report](crate::extensions::LogReport::committed_end).
    #[field(tag = 7)]
    pub committed_end: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A broker that is unfenced and not shutting down.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ActiveBroker {
    /// The broker's id.
    pub broker_id: i32,
    /// The broker's Kafka listeners, at which a client can ask for the logs that are not reported.
    pub listeners: Vec<Listener>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
