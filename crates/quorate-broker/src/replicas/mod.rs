//! The replicas of a broker: the jobs for their storage, and the replication of their logs.
//!
//! You implement [`ReplicaStorage`], which owns the records. The broker decides everything else:
//! which replicas exist, in which directory they are, who leads, and who is in sync.
//!
//! # Jobs
//! The broker calls the storage through [`StorageJob`]s, one at a time. The driver runs the jobs
//! away from the broker's thread, so a slow storage never delays a heartbeat.
//!
//! | Job | When | Calls |
//! |---|---|---|
//! | Recover | once, when the metadata contains the registration of this process | [`recover`](ReplicaStorage::recover) for each directory |
//! | Assign | replicas were added or removed, or have another role or configuration | [`assign`](ReplicaStorage::assign) for open replicas, then [`remove`](ReplicaStorage::remove), then `assign` for new replicas; leaders come first |
//! | Measure | after Recover, and then about once a second | [`measure`](ReplicaStorage::measure) for each directory |
//! | Close | the broker stops | [`close`](ReplicaStorage::close) for each directory |
//!
//! - Changes that arrive during a job are merged into the next job. A job opens or removes at most
//!   eight replicas, so that no role waits behind a large new topic. Removals come before opens.
//! - The broker requests unfencing when all replicas are open, and it has reported their logs.
//! - If a call of Assign or Measure takes 30 seconds, the broker warns, and tells the controller.
//! - A heartbeat reports an offset of the metadata only when the jobs up to that offset are done.
//!   The controller grants a shutdown when all brokers report the offset that has moved the
//!   leaderships.
//! - A stop is marked as clean only after Close. The controller then trusts that the broker has
//!   lost no records (KIP-966).
//!
//! # Directories
//! A replica stays in the directory in which Recover finds it. A new replica goes to the directory
//! that the metadata names, or else to the directory with the fewest replicas. An error or a panic
//! in `recover`, `remove` or `close` takes the directory offline: its replicas become
//! [`Idle`](ReplicaRole::Idle), and the controller moves their leaderships (KIP-858). A broker
//! without a working directory shuts down.
//!
//! If a replica has two copies, the broker uses the copy that the metadata names, and logs the
//! other copy. While a directory is offline at the start, a replica that may be in that directory
//! stays offline: an empty or older copy in its place could become the leader.
//!
//! A directory is *full* if its measurement shows less than the reserve free, which is 10 % by
//! default. A replica that a reassignment is adding to a full directory is `Idle`, unless it is in
//! the ISR or the ELR already. Such a replica is also `Idle` after a failed measurement.
//!
//! A directory is [*out of space*](ReplicaDirectory::is_out_of_space) below 2 % or 1 GiB, whichever
//! is less. Its leaders then refuse appends and hand over, and its followers fetch without storing.
//! Reads, trims and removals go on.
//!
//! # Failed replicas
//! An error or a panic in `assign`
//! [takes only that replica offline](ReplicaDirectory::fail_replica):
//! 1. The replica becomes `Idle`, and the broker logs a warning.
//! 2. The broker reports the replica's directory as [`LOST`](quorate_types::DirectoryId::LOST). The
//!    controller removes the replica from the ISR and does not elect it.
//! 3. The broker's stop is not clean, since the replica may lack records. So the next process is in
//!    no ELR, and its storage may remove damaged records.
//! 4. The next process assigns the replica again and reports its real directory. That process
//!    requests unfencing when the metadata shows that directory, because a report causes no
//!    election.
//!
//! # Lost entries
//! A [`PartitionReplica`] describes its log to the broker, which protects the other copies in two
//! ways:
//! - While a partition has no leader, heartbeats report the log. If no replica is known to be
//!   complete, the controller elects the most complete log.
//! - A clean stop records the end of the log. If the next process finds less, it assigns the
//!   replica to [`INCOMPLETE`](quorate_types::DirectoryId::INCOMPLETE), which removes the replica
//!   from the ELR. Only then does the broker request unfencing. A store's replica does the same
//!   after any stop, if its watermark makes it suspect.
//!
//! The last leader is trusted without a comparison only if ELR is off, or if a replica does not use
//! `PartitionReplica`. The controller then detects only a new disk, and files that were lost after
//! a clean stop.
//!
//! # Removals
//! The storage learns a [`RemovalReason`] for each replica that leaves, also for replicas that
//! Recover finds without an assignment. The broker logs the replicas whose reason is unknown.
//!
//! # Replication
//! If your data is a log, implement [`ReplicaLog`], and keep each log in a [`PartitionReplica`].
//! That type makes all decisions of a leader and of a follower, and you carry its messages. If you
//! need no log and no protocol of your own, use `quorate::store`, which has both.
//!
//! To replicate in another way, use the [`SharedIsr`] in the leader's role directly: report appends
//! and the progress of followers, and read the high watermark. [`PartitionIsr`] lists the rules.
//!
//! Data in storage that all nodes reach needs no replicas; see [`shards`](crate::shards).
//!
//! # Threads
//! Produce and Fetch run on the user's tasks, and never enter the event loop:
//!
//! ```text
//!  event loop                           a blocking thread           the user's tasks
//!
//!  Broker ── StorageJob ──────────────► ReplicaStorage ── role ───► Produce, Fetch
//!    ▲ │     Recover, Assign, Measure, Close  │                        │
//!    │ │ ◄── StorageJobResult ────────────────┘                        │ on_append,
//!    │ │                                                               │ on_follower_fetch,
//!    │ │                                                               ▼ high_watermark
//!    │ └──── metadata, lag checks, responses ────────────────────► SharedIsr of a leadership
//!    └────── a proposed ISR, a failed directory (wakes the loop) ──────┘
//! ```
//!
//! Kafka: `ReplicaManager.applyDelta`, `LogManager`, `Partition`, `ReplicaFetcherThread`.

mod agreed_clock;
mod checked_log;
mod config;
mod confirmations;
#[cfg(feature = "conformance")]
pub mod conformance;
mod disk_monitor;
mod disk_reporter;
mod found_replicas;
mod hang_detector;
mod isr_shrink_log;
pub(crate) mod known_topics;
mod local_metadata;
mod local_replicas;
mod log_reporter;
mod lost_entries;
mod notifications;
mod partition_isr;
mod partition_replica;
mod pending_changes;
mod planned_stop;
mod rebuilds;
mod removals;
mod replica_directory;
mod replica_fetch;
mod replica_log;
mod replica_storage;
mod replica_table;
mod shared_isr;
mod stalls;
mod storage_jobs;
pub(crate) mod store_access;
mod store_link;
mod store_monitor;
#[cfg(test)]
mod tests;
mod trim_lease;
mod write_budget;

pub use config::ReplicaStorageConfig;
pub use confirmations::{LeadershipCheck, UnconfirmedRead};
pub use local_replicas::LocalReplicas;
pub(crate) use local_replicas::ReplicasOutput;
pub use partition_isr::PartitionIsr;
pub use partition_replica::{AppendedEntry, PartitionReplica, Unapplied};
pub(crate) use removals::unknown_replica_warnings;
pub use replica_directory::ReplicaDirectory;
pub use replica_fetch::{
    FetchedData, NeededSnapshot, PendingReplicaFetch, ReplicaFetchRequest, ReplicaFetchResponse,
};
pub use replica_log::{EpochEnd, LogEntry, LogPosition, ReplicaLog};
pub use replica_storage::{
    AssignedReplica, DirectoryUsage, FollowedLeader, RemovalReason, ReplicaRole, ReplicaStorage,
};
pub use shared_isr::SharedIsr;
pub use storage_jobs::{StorageJob, StorageJobResult};
