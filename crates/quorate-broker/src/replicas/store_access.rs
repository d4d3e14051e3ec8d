//! What `quorate-store` needs of a replica beyond the public API, because its log syncs in the
//! background and its fetches wait without a future.

use std::io;
use std::time::Duration;

pub use quorate_protocol::extensions::{LostEntries, StateProblem};
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset};

pub use super::agreed_clock::AgreedClock;
pub use super::hang_detector::{StoreWork, WatchedWork};
pub use super::log_reporter::LogDescription;
pub use super::partition_isr::StateReadiness;
pub use super::store_link::{ReplicaMetadata, StoreLink};
use super::{
    AssignedReplica, FetchedData, LogEntry, LogPosition, PartitionReplica, PendingReplicaFetch,
    ReplicaFetchRequest, ReplicaLog, ReplicaStorageConfig, SharedIsr,
};

/// The methods of a [`PartitionReplica`] with the same names.
pub trait ReplicaAccess<L> {
    /// Whether the log or its directory has failed.
    fn is_offline(&self) -> bool;
    /// Whether the log itself has failed.
    fn is_damaged(&self) -> bool;
    /// The log, also if it has failed. The caller must not change its entries.
    fn log_mut(&mut self) -> &mut L;
    /// Calls the log, and contains its errors and panics.
    fn call_log<T>(&mut self, call: impl FnOnce(&mut L) -> io::Result<T>) -> Result<T, ErrorCode>;
    /// What an election needs to know of the log.
    fn describe_log(&self) -> LogDescription;
    /// Takes a high watermark that the log has stored.
    fn restore_high_watermark(&mut self, stored: Offset);
    /// Lets the log continue at another committed position.
    fn skip_entries(&mut self, skip: impl FnOnce(&mut L) -> io::Result<()>);
    /// Removes the followers that hold up a leader. Returns whether to call again within half a
    /// second.
    fn handle_stalls(&self, now: MonoTime, sync_time: Duration) -> bool;
    /// Removes entries that a replica which does not lead has never synced.
    fn drop_unsynced(&mut self, end: Offset) -> Result<(), ErrorCode>;
    /// Appends the entry that commits the entries of earlier epochs.
    fn append_empty(&mut self) -> Result<(), ErrorCode>;
    /// Appends the entries of a backup to a partition's only replica.
    fn append_restored(&mut self, entries: &[LogEntry]) -> Result<(), ErrorCode>;
    /// Reads committed entries in any role.
    fn read_to_high_watermark(
        &mut self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, ErrorCode>;
    /// Builds the response to a fetch that has begun earlier.
    fn read_fetch(
        &mut self,
        request: ReplicaFetchRequest,
        max_bytes: usize,
    ) -> Result<FetchedData, ErrorCode>;
}

impl<L: ReplicaLog> ReplicaAccess<L> for PartitionReplica<L> {
    fn is_offline(&self) -> bool {
        self.is_offline()
    }

    fn is_damaged(&self) -> bool {
        self.is_damaged()
    }

    fn log_mut(&mut self) -> &mut L {
        self.log_mut()
    }

    fn call_log<T>(&mut self, call: impl FnOnce(&mut L) -> io::Result<T>) -> Result<T, ErrorCode> {
        self.call_log(call)
    }

    fn describe_log(&self) -> LogDescription {
        self.describe_log()
    }

    fn restore_high_watermark(&mut self, stored: Offset) {
        self.restore_high_watermark(stored);
    }

    fn skip_entries(&mut self, skip: impl FnOnce(&mut L) -> io::Result<()>) {
        self.skip_entries(skip);
    }

    fn handle_stalls(&self, now: MonoTime, sync_time: Duration) -> bool {
        self.handle_stalls(now, sync_time)
    }

    fn drop_unsynced(&mut self, end: Offset) -> Result<(), ErrorCode> {
        self.drop_unsynced(end)
    }

    fn append_empty(&mut self) -> Result<(), ErrorCode> {
        self.append_empty()
    }

    fn append_restored(&mut self, entries: &[LogEntry]) -> Result<(), ErrorCode> {
        self.append_restored(entries)
    }

    fn read_to_high_watermark(
        &mut self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, ErrorCode> {
        self.read_to_high_watermark(from, max_bytes)
    }

    fn read_fetch(
        &mut self,
        request: ReplicaFetchRequest,
        max_bytes: usize,
    ) -> Result<FetchedData, ErrorCode> {
        self.read_fetch(request, max_bytes)
    }
}

/// Tells a broker that its storage is a store's.
pub fn host_store(config: &mut ReplicaStorageConfig, has_states: bool) {
    (config.hosts_store, config.has_states) = (true, has_states);
}

/// Whether the broker expects a description of the log from this call of `assign`.
pub fn needs_description(assigned: &AssignedReplica) -> bool {
    assigned.description.is_some()
}

/// Describes the log in place of [`PartitionReplica::assign`], if the broker needs a description.
pub fn describe_log(assigned: &AssignedReplica, describe: impl FnOnce() -> LogDescription) {
    if let Some(description) = &assigned.description {
        description.get_or_init(describe);
    }
}

/// Whether the follower's log continues with the leader's entries, or why its fetch is refused.
pub fn do_logs_match(fetch: PendingReplicaFetch) -> Result<bool, ErrorCode> {
    fetch.wait.map(|wait| wait.is_some())
}

/// Whether a log can end at this position.
pub fn is_valid_position(position: LogPosition) -> bool {
    position.is_valid()
}

/// Each follower, with the end of its log at its last fetch in this epoch.
pub fn follower_ends(isr: &SharedIsr) -> Vec<(NodeId, Option<Offset>)> {
    isr.update(|isr| isr.follower_ends().collect())
}

/// Whether the metadata says that a follower's directory stores no entries.
pub fn is_out_of_space(isr: &SharedIsr, follower: NodeId) -> bool {
    isr.update(|isr| isr.is_out_of_space(follower))
}

/// Takes what a follower says of its state. Call this function before each of its fetches counts.
pub fn set_state(isr: &SharedIsr, id: NodeId, readiness: StateReadiness, applied: Option<Offset>) {
    isr.update(|isr| isr.set_state(id, readiness, applied));
}

/// Whether the leader is to slow its commands, so that a successor's state can catch up.
pub fn is_slowed(isr: &SharedIsr) -> bool {
    isr.update(|isr| isr.is_slowed)
}

/// Whether the leader leads with its minimum ISR, whether or not its directory has room.
pub fn can_commit(isr: &SharedIsr) -> bool {
    isr.update(|isr| isr.check_append(true)).is_ok()
}
