//! Workers and the shards of single-owner topics.

use bytes::Bytes;
use quorate_types::Uuid;

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};

/// Marks a broker as a worker: it owns shards, and has no replicas. This extension is in the
/// request BrokerRegistration and in its record.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct WorkerRegistration {
    /// The length of the worker's session in milliseconds. The controller sets this field, and
    /// ignores its value in a request.
    pub session_timeout_ms: i64,
    /// Whether the worker relies on a lease.
    pub has_lease: bool,
    /// Whether the worker's id is used by this process only. The controller removes such a
    /// registration when the worker is gone.
    pub is_ephemeral: bool,
    /// The address at which clients reach the worker, in any format; empty if there is no address.
    pub address: String,
    /// The worker's labels.
    pub labels: Vec<WorkerLabel>,
    /// The most shards that the worker owns and prepares at a time; -1 for no limit.
    #[field(tag = 0, default = -1)]
    pub max_shards: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for WorkerRegistration {
    const TAG: u32 = 10_008;
    const MAX_BYTES: usize = 16 * 1024;
}

/// A label of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct WorkerLabel {
    /// The label's name, such as `zone`.
    pub name: String,
    /// The label's value.
    pub value: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// Marks the record of a topic whose partitions are shards with one owner.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct SingleOwnerTopic {
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for SingleOwnerTopic {
    const TAG: u32 = 10_009;
}

/// What a worker has done with its shards, in the request BrokerHeartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ShardReports {
    /// At most [`MAX_REPORTS`](Self::MAX_REPORTS) reports, in the order in which they were made.
    pub reports: Vec<ShardReport>,
    /// Whether the worker has no valid lease, or its lease has expired during the last renewal.
    pub lacks_lease: bool,
    /// Whether the worker is leaving, and can no longer wait for new workers to pass their trials
    /// before they take its shards.
    pub skips_trials: bool,
    /// Whether the worker is still waiting for [`LeaseRenewal::has_passed_trial`].
    #[field(tag = 0)]
    pub awaits_trial: bool,
    /// Whether the worker receives responses from the quorum's leader, so that its missing records
    /// are going to arrive.
    #[field(tag = 1)]
    pub is_catching_up: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ShardReports {
    /// The maximum number of reports in one heartbeat. Other heartbeats wait while the controller
    /// handles these reports, so the number must stay small.
    pub const MAX_REPORTS: usize = 256;
}

impl Extension for ShardReports {
    const TAG: u32 = 10_010;
    const MAX_BYTES: usize = ShardReports::MAX_REPORTS * (ShardReport::MAX_REASON_BYTES + 64);
}

/// The result of one step of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ShardReport {
    /// The shard's topic.
    pub topic_id: Uuid,
    /// The shard's index.
    pub index: i32,
    /// One of the constants of this type.
    pub kind: i8,
    /// The leader epoch of the owner's grant. The target of a move names the partition epoch
    /// instead.
    pub epoch: i32,
    /// Why the step has failed; else empty.
    pub reason: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ShardReport {
    /// The owner serves the shard.
    pub const OPENED: i8 = 0;
    /// The owner has closed the shard, and its grant has ended.
    pub const CLOSED: i8 = 1;
    /// Like `CLOSED`, but for a deleted topic: the owner has deleted the shard's data.
    pub const DELETED: i8 = 2;
    /// The owner could not open, serve or close the shard, and its grant has ended.
    pub const FAILED: i8 = 3;
    /// The target of a move is ready for the shard.
    pub const PREPARED: i8 = 4;
    /// The target of a move could not prepare for the shard.
    pub const PREPARE_FAILED: i8 = 5;
    /// The owner is about to open a shard that may have crashed earlier owners. The owner waits
    /// until the controller has acknowledged this report.
    pub const OPENING: i8 = 6;

    /// The longest reason, in bytes.
    pub const MAX_REASON_BYTES: usize = 192;

    /// The start of `reason` that fits into a report.
    pub fn shorten_reason(reason: &str) -> &str {
        let end = (0..=Self::MAX_REASON_BYTES).rfind(|end| reason.is_char_boundary(*end));
        &reason[..end.unwrap_or(0)]
    }
}

/// Renews a worker's lease, in the response to BrokerHeartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct LeaseRenewal {
    /// An offset after all records, committed or not, that revoke anything from the worker. The
    /// renewal takes effect only when the worker has applied the log up to this offset.
    pub log_end: i64,
    /// Whether the worker has passed its trial by showing that it can serve a shard. Also true if
    /// no shard is available for a trial.
    #[field(tag = 0)]
    pub has_passed_trial: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for LeaseRenewal {
    const TAG: u32 = 10_010;
    const MAX_BYTES: usize = 1024;
}

/// The workers that keep asking a standby for the leader. The standby sends this list with its
/// Fetch.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct SearchingWorkers {
    /// Their ids.
    pub worker_ids: Vec<i32>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for SearchingWorkers {
    const TAG: u32 = 10_014;
    const MAX_BYTES: usize = 256 * 1024;
}

/// Why a shard is not open. It is the value of an entry in the table `quorate:shard-failures`.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct ShardFailureData {
    /// The attempts that have failed since the shard was last open.
    pub failure_count: i32,
    /// The controller's own notes on the crashes in which the shard was involved; empty for none.
    pub crash_history: Bytes,
    /// Whether the shard is suspected of crashing its owners, so that it waits for a suitable
    /// worker.
    pub is_suspect: bool,
    /// When the shard's quarantine ends, in milliseconds since 1970; -1 if it is not quarantined.
    #[field(default = -1)]
    pub quarantine_end_ms: i64,
    /// The worker of the last attempt; -1 for none.
    #[field(default = -1)]
    pub worker_id: i32,
    /// The broker epoch of that worker.
    pub worker_epoch: i64,
    /// What has happened in the last attempt.
    pub reason: String,
    /// Whether that worker has reported the failure, and so has survived it.
    #[field(tag = 0)]
    pub is_reported: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// Why the controller keeps shards away from a worker. It is the value of an entry in the table
/// `quorate:ejected-workers`.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct WorkerEjectionData {
    /// The broker epoch of the ejected worker. The entry does not apply to other registrations of
    /// the same id.
    pub worker_epoch: i64,
    /// 0 for failed shards, 1 for a crash loop, 2 for a missing lease.
    pub cause: i8,
    /// The last failure of a shard on the worker; empty for the other causes.
    pub reason: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The worker that had a shard open when its session ended. It is the value of an entry in the
/// table `quorate:last-owners`.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct LastOwnerData {
    /// The worker.
    pub worker_id: i32,
    /// The leader epoch of its grant.
    pub leader_epoch: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}
