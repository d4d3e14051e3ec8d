//! What brokers tell the controller about the logs of partitions that have no leader, so that the
//! controller can elect the most complete log (unclean recovery, KIP-966).

use quorate_types::Uuid;

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};

/// The reports in the request BrokerHeartbeat. A broker that can report adds this field to every
/// heartbeat, even without reports, because the controller does not wait for other brokers.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct LogReports {
    /// The reports that the active controller has not acknowledged yet.
    pub reports: Vec<LogReport>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for LogReports {
    const TAG: u32 = 10_017;
    const MAX_BYTES: usize = 48 * 1024;
}

/// The log of one replica, which neither leads nor follows.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct LogReport {
    /// The partition's topic.
    pub topic_id: Uuid,
    /// The partition's index.
    pub index: i32,
    /// The leader epoch in which the partition has no leader. Only mending changes the log then.
    pub leader_epoch: i32,
    /// The start of the log. All earlier entries were committed, and are trimmed.
    pub start: i64,
    /// The last [`MAX_EPOCHS`](Self::MAX_EPOCHS) epochs that have entries, newest first, including
    /// the epoch before the start. The list is empty if the log ends at offset 0, and null if the
    /// broker's storage cannot describe the log.
    pub epochs: Option<Vec<EpochEndData>>,
    /// Whether the log makes each entry durable before the replica acknowledges it.
    #[field(tag = 0)]
    pub is_durable: bool,
    /// How many entries this replica, as the leader, may have sent before its own sync. A crash can
    /// leave a follower with so many more entries, none of which is committed.
    #[field(tag = 1)]
    pub max_unsynced_entries: i32,
    /// What the replica's watermark shows: 1 if the log is intact, 2 if it seems so after a crash,
    /// 3 if it may have lost entries, and 4 while it is being mended. It is 0 without a watermark.
    #[field(tag = 2)]
    pub trust: i8,
    /// Whether the replica has left the ELR in this leader epoch, to be mended. Nothing is
    /// committed meanwhile.
    #[field(tag = 3)]
    pub was_in_elr: bool,
    /// The end of the committed entries by the watermark, if the readable log ends before it.
    /// Otherwise 0.
    #[field(tag = 4)]
    pub committed_end: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl LogReport {
    /// The maximum number of epochs in a report.
    pub const MAX_EPOCHS: usize = 32;
}

/// Where the entries of a leader epoch end in a log.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct EpochEndData {
    /// The leader epoch.
    pub epoch: i32,
    /// The offset after the epoch's last entry.
    pub end: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// Acknowledges [`LogReports`], in the response to BrokerHeartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct LogReportsResponse {
    /// The epoch of the active controller. Reports are not replicated, so a broker sends all its
    /// reports again when this epoch changes.
    pub controller_epoch: i32,
    /// Whether elections wait for a log that is being mended. Only a store's node is told.
    #[field(tag = 0)]
    pub awaits_mending: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for LogReportsResponse {
    const TAG: u32 = LogReports::TAG;
    const MAX_BYTES: usize = 1024;
}
