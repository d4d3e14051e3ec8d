//! The replication of one partition's log, as its leader and as a follower.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::PartitionId;
use quorate_protocol::extensions::LogReport;
use quorate_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, catch_panic};

use super::checked_log::{CheckedLog, invalid_log};
use super::confirmations::Confirmations;
use super::log_reporter::LogDescription;
use super::write_budget::Append;
use super::{
    AssignedReplica, EpochEnd, FetchedData, FollowedLeader, LeadershipCheck, LogEntry, LogPosition,
    NeededSnapshot, PendingReplicaFetch, ReplicaDirectory, ReplicaFetchRequest,
    ReplicaFetchResponse, ReplicaLog, ReplicaRole, SharedIsr, UnconfirmedRead,
};
use crate::clean_shutdown::ClosedReplica;

/// An entry in the leader's log, which may still be lost.
#[derive(Debug, Clone)]
#[must_use = "acknowledge the entry only when it is committed"]
pub struct AppendedEntry {
    /// The offset of the entry.
    pub offset: Offset,
    /// The offset after the entry.
    pub end: Offset,
    /// The ISR in the leader epoch of the append. Without an executor, poll
    /// [`SharedIsr::is_committed`] with `end`.
    pub isr: SharedIsr,
}

impl AppendedEntry {
    /// Waits until all in-sync replicas have the entry, and returns its offset. There is no
    /// timeout. Release your lock on the replica first, because followers must fetch meanwhile.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if the leadership ends first. The next leader may keep or discard
    /// the entry.
    pub async fn committed(self) -> Result<Offset, ErrorCode> {
        self.isr.committed(self.end).await.map(|()| self.offset)
    }
}

/// What a state needs next; see [`PartitionReplica::read_unapplied`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Unapplied {
    /// Apply these committed entries in order. There are none if the state is up to date.
    Entries(Vec<LogEntry>),
    /// The log does not continue the state: applied entries were lost, or unapplied entries were
    /// trimmed. Discard the state, load your checkpoint, and read again from this position. Without
    /// checkpoints, the position is the start of the log.
    Rebuild(LogPosition),
}

/// Replicates a [`ReplicaLog`]: decides what a follower requests, what the leader responds, and
/// where a follower truncates. You carry the messages, with any protocol.
///
/// Your [`ReplicaStorage`](super::ReplicaStorage) keeps one `PartitionReplica` for each partition,
/// usually behind a lock, and passes on [`assign`](Self::assign) and [`close`](Self::close). Each
/// follower repeats this exchange, also while there is nothing to copy:
///
/// ```
/// # use quorate_broker::replicas::{LogEntry, PartitionReplica};
/// # type InMemory = PartitionReplica<Vec<LogEntry>>;
/// # fn fetch(leader: &mut InMemory, follower: &mut InMemory, now: quorate_types::MonoTime) {
/// if let Some((_to, request)) = follower.fetch_request() {
///     let response = leader.handle_fetch(now, request, 1 << 20);
///     match follower.handle_fetch_response(response) {
///         Ok(None) => { /* Fetch again. */ }
///         Ok(Some(needed)) => { /* Get the leader's checkpoint, and call `install_snapshot`. */ }
///         Err(_) => { /* Pause before the next fetch. */ }
///     }
/// }
/// # }
/// ```
///
/// # Hosting replicas
/// - All roles of the broker wait while `assign` waits for one replica's lock, so hold that lock
///   for one append at most. Never wait for the lock on a thread of an async runtime, or one slow
///   sync delays all partitions.
/// - Cancel a waiting fetch at each `assign`, because the former leader may be frozen.
/// - Limit how many replicas outside the ISR fetch at once. Their large responses would otherwise
///   delay the commits.
/// - If each log keeps a file open, count the replicas that a node has after a repair. A replica
///   that cannot be opened stays offline until its node restarts.
/// - Treat an index of the entries as a cache. Store it with its position, and pass that position
///   to [`read_unapplied`](Self::read_unapplied).
///
/// # Rules
/// A leader epoch has only one leader, and that leader only appends. So two logs that have the same
/// epoch at some offset are equal up to that offset (KIP-101). These rules build on that property:
///
/// 1. A fetch names the end of the follower's log and the epoch of its last entry. The logs have
///    diverged if the leader's log lacks that epoch, or ends that epoch earlier (KIP-595).
/// 2. A diverged fetch acknowledges nothing. Otherwise different entries at the same offsets would
///    count as replicated.
/// 3. The follower truncates to the end of the reported epoch in the leader's log or in its own,
///    whichever is earlier. If the logs differ even before that offset, the next fetch detects the
///    divergence (KIP-279). The follower never truncates to its high watermark, which lags behind
///    the commits.
/// 4. A truncation is synced before the next append. A power failure could otherwise bring removed
///    entries back among the new entries.
/// 5. The follower adopts the leader's high watermark only when the logs agree (KAFKA-14704), and
///    only if it is higher, because a new leader's high watermark lags.
/// 6. The follower ignores a response unless it would send the same request now. A deposed leader's
///    response could otherwise truncate entries that the new leader has committed. The same holds
///    for a snapshot.
/// 7. The leader compares a fetch with its start before it looks for a divergence, because it no
///    longer knows the earlier epochs (KAFKA-12996).
/// 8. The follower never truncates past its checkpoint or its start, because it could not rebuild
///    its state. It installs a snapshot instead, and acknowledges nothing until then.
/// 9. A replica that a reassignment adds syncs before each fetch that could add it to the ISR, and
///    before it can win an election. The old replica is deleted then, so a power failure could
///    otherwise cost entries of any age.
/// 10. A follower that is [out of space](ReplicaDirectory::is_out_of_space) keeps fetching without
///     storing, because only fetches tell it how far it may trim. It stores only what it lacks for
///     a new leader's ISR, without which that leader might serve no reads.
/// 11. A follower whose log [syncs in the background](ReplicaLog::synced_end) fetches only when its
///     whole log is synced, also after a restart or after leading. A fetch acknowledges everything.
///
/// [`PartitionIsr`](super::PartitionIsr) has the rules for the ISR and the high watermark.
#[derive(Debug)]
#[doc(alias = "ReplicaFetcherThread")]
pub struct PartitionReplica<L> {
    partition: PartitionId,
    /// The topic's name and the partition's index, for log lines.
    name: String,
    directory: ReplicaDirectory,
    log: L,
    role: ReplicaRole,
    leader_epoch: LeaderEpoch,
    /// The high watermark while this replica does not lead.
    high_watermark: Offset,
    /// What the last response has told each follower's process.
    sent_high_watermarks: BTreeMap<NodeId, (BrokerEpoch, Offset)>,
    confirmations: Confirmations,
    released_end: Offset,
    /// The number of snapshots that this follower has installed since it last caught up.
    install_count: u64,
    is_unfinished_copy: bool,
    /// The end of the log at the last sync of rule 9.
    synced_copy: LogPosition,
    has_failed: bool,
    is_closed: bool,
    /// The error of the last fetch, so that a lasting error is logged only once.
    fetch_error: Option<ErrorCode>,
}

impl<L: ReplicaLog> PartitionReplica<L> {
    /// Creates an idle replica whose log is stored in `directory`. The replica goes offline if the
    /// log breaks [its contract](ReplicaLog#removing-old-entries).
    pub fn new(
        partition: PartitionId,
        directory: &ReplicaDirectory,
        log: L,
    ) -> PartitionReplica<L> {
        // Only committed entries are trimmed or checkpointed (KAFKA-9491).
        let snapshot = log.snapshot_position();
        let mut replica = PartitionReplica {
            partition,
            name: partition.to_string(),
            directory: directory.clone(),
            log,
            role: ReplicaRole::Idle,
            leader_epoch: LeaderEpoch(-1),
            high_watermark: snapshot.offset,
            sent_high_watermarks: BTreeMap::new(),
            confirmations: Confirmations::default(),
            released_end: Offset::ZERO,
            install_count: 0,
            is_unfinished_copy: false,
            synced_copy: LogPosition::default(),
            has_failed: false,
            is_closed: false,
            fetch_error: None,
        };

        let _ = replica.call_log_or_fail(|log| {
            // A crash has interrupted the install of a snapshot.
            if snapshot.is_valid() && log.end() < snapshot.offset {
                let dropped = log.start().offset..log.end();
                if !dropped.is_empty() {
                    tracing::warn!(
                        "{partition}: dropping the entries from {} to {}, which end before the \
                         checkpoint at {snapshot}; unless a crash has interrupted the install of a \
                         snapshot, the log has lost synced entries",
                        dropped.start,
                        dropped.end
                    );
                }
                log.checked_reset(snapshot)?;
            }
            log.check_bounds(snapshot.offset)
        });
        let _ = replica.call_log(|log| log.checked_read(log.start().offset, 1));
        replica
    }

    /// Takes the role that the broker has assigned. Call this method for every role, before
    /// [`ReplicaStorage::assign`](super::ReplicaStorage::assign) returns. Otherwise the broker
    /// cannot report the log, and an election cannot compare it with the other logs.
    pub fn assign(&mut self, assigned: &AssignedReplica) {
        self.name = format!("{}-{}", assigned.topic_name, assigned.partition.index);
        self.leader_epoch = assigned.leader_epoch;
        self.set_role(assigned.role.clone());

        // Rule 9. The copy may have been elected, or an earlier process may have left it unsynced.
        self.is_unfinished_copy |= assigned.is_unfinished_copy;
        let _ = self.sync_unfinished_copy();
        self.is_unfinished_copy = assigned.is_unfinished_copy;

        // A leader below the minimum ISR cannot learn from its followers what is committed.
        if let Some(closed) = assigned.closed
            && closed.end == self.log.end()
        {
            self.high_watermark = self.high_watermark.max(closed.high_watermark);
        }
        if let Some(description) = &assigned.description {
            description.get_or_init(|| self.describe_log());
        }

        self.report_synced_end();
        if let ReplicaRole::Leader(isr) = &self.role {
            isr.start(self.log.end(), self.high_watermark);
        }
    }

    /// Calls `complete`, which tells the log the result of a sync that has run without the replica.
    /// A leader then commits up to the log's new [synced end](ReplicaLog::synced_end).
    ///
    /// # Errors
    /// `KAFKA_STORAGE_ERROR` if `complete` or the log has failed.
    pub fn complete_sync(
        &mut self,
        complete: impl FnOnce(&mut L) -> io::Result<()>,
    ) -> Result<(), ErrorCode> {
        self.call_log(complete)
    }

    pub(super) fn describe_log(&self) -> LogDescription {
        LogDescription {
            start: self.log.start().offset,
            last_epochs: self.log.epoch_ends().take(LogReport::MAX_EPOCHS).collect(),
            is_durable: self.log.syncs_appends() || self.log.synced_end().is_some(),
            max_unsynced_entries: 0,
            trust: None,
            eligible_in: None,
            committed_end: None,
        }
    }

    /// Takes a high watermark that the log has stored. The replica must not lead.
    pub(super) fn restore_high_watermark(&mut self, stored: Offset) {
        debug_assert!(stored <= self.log.end(), "the high watermark is beyond the log");
        self.high_watermark = self.high_watermark.max(stored);
    }

    /// Calls `skip`, which may reset the log to a committed position.
    /// The replica must not lead.
    pub(super) fn skip_entries(&mut self, skip: impl FnOnce(&mut L) -> io::Result<()>) {
        let _ = self.call_log_or_fail(skip);
        self.released_end = self.released_end.max(self.log.start().offset);
        self.high_watermark = self.high_watermark.clamp(self.log.start().offset, self.log.end());
    }

    /// Removes the entries from `end` on, which this replica has neither synced nor acknowledged.
    pub(super) fn drop_unsynced(&mut self, end: Offset) -> Result<(), ErrorCode> {
        assert!(self.log.synced_end() <= Some(end), "a synced entry is dropped");

        // Followers may have the entries, so this replica must append no others in the same epoch.
        self.set_role(match &self.role {
            ReplicaRole::Leader(_) => ReplicaRole::Idle,
            role => role.clone(),
        });
        self.call_log(|log| log.truncate(end))?;
        self.high_watermark = self.high_watermark.min(end);
        Ok(())
    }

    fn report_synced_end(&self) {
        if let ReplicaRole::Leader(isr) = &self.role
            && let Some(end) = self.log.synced_end()
        {
            isr.on_synced(end);
        }
    }

    /// Stops leading and following, and syncs the log. From now on every method that would read or
    /// change entries returns an error, so that a late `trim` cannot bring back a removed file.
    ///
    /// # Errors
    /// The error of [`ReplicaLog::sync`]. It also fails the directory, so the stop does not count
    /// as clean, whatever the caller does with the error.
    pub fn close(&mut self) -> io::Result<()> {
        self.set_role(ReplicaRole::Idle);
        self.is_closed = true;
        if let Err(error) = self.log.sync() {
            self.directory.fail(format_args!("{}: {error}", self.name));
            return Err(error);
        }

        let closed = ClosedReplica { end: self.log.end(), high_watermark: self.high_watermark };
        self.directory.on_replica_closed(self.partition, closed);
        Ok(())
    }

    /// The log. Its entries from the [high watermark](Self::high_watermark) on may still be lost.
    /// To apply entries to a state, use [`read_unapplied`](Self::read_unapplied).
    pub fn log(&self) -> &L {
        &self.log
    }

    /// The directory of the log.
    pub fn directory(&self) -> &ReplicaDirectory {
        &self.directory
    }

    /// The end of the entries that this replica knows to be committed. The value falls only if
    /// an unclean election has lost committed entries, and survives a clean stop. After a crash it
    /// restarts at the checkpoint, or else at the start of the log.
    pub fn high_watermark(&self) -> Offset {
        match &self.role {
            // An epoch that has ended before the storage could start it has no high watermark.
            ReplicaRole::Leader(isr) => isr.high_watermark().max(self.high_watermark),
            ReplicaRole::Follower(_) | ReplicaRole::Idle => self.high_watermark,
        }
    }

    /// The largest epoch up to `epoch` that has entries, and where those entries end. If the log
    /// has no such epoch, the result is `epoch` with the start of the log (KIP-279).
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> EpochEnd {
        self.log.end_of_epoch(epoch)
    }

    /// Handles an error that you have encountered while using the log directly, as if a method of
    /// [`ReplicaLog`](ReplicaLog#errors) had returned it. Returns the error code for the client.
    pub fn on_log_error(&mut self, error: io::Error) -> ErrorCode {
        match error.kind() {
            // A log that reports a lasting cause by itself leaves the text out.
            io::ErrorKind::ResourceBusy
                if error.get_ref().is_none() && error.raw_os_error().is_none() => {}
            io::ErrorKind::ResourceBusy => tracing::warn!("{}: {error}", self.name),
            io::ErrorKind::InvalidData => {
                self.has_failed = true;
                self.directory.fail_replica(self.partition, error);
            }
            _ => self.directory.fail(format_args!("{}: {error}", self.name)),
        }
        ErrorCode::KafkaStorageError
    }

    fn set_role(&mut self, role: ReplicaRole) {
        self.high_watermark = self.high_watermark();
        self.role = role;
        self.sent_high_watermarks.clear();
    }

    /// The broker makes a failed replica idle, but only with its next job.
    pub(super) fn is_offline(&self) -> bool {
        self.has_failed || self.directory.has_failed()
    }

    /// Whether the log itself has failed, and not its directory.
    pub(super) fn is_damaged(&self) -> bool {
        self.has_failed
    }

    /// The log, also if it has failed. The caller must not change its entries.
    pub(super) fn log_mut(&mut self) -> &mut L {
        &mut self.log
    }

    /// Calls the log, and contains its errors and panics.
    pub(super) fn call_log<T>(
        &mut self,
        call: impl FnOnce(&mut L) -> io::Result<T>,
    ) -> Result<T, ErrorCode> {
        if self.is_offline() || self.is_closed {
            return Err(ErrorCode::KafkaStorageError);
        }
        let synced_end = self.log.synced_end();
        let result = catch_panic(|| call(&mut self.log))
            .unwrap_or_else(|panic| invalid_log(format!("has failed: {panic}")))
            .map_err(|error| self.on_log_error(error));

        // Any call may sync, for example an append that begins a segment.
        if !self.is_offline() && self.log.synced_end() != synced_end {
            self.report_synced_end();
        }
        result
    }

    /// Like `call_log`, for a change in several steps, after which no error is temporary.
    fn call_log_or_fail(
        &mut self,
        call: impl FnOnce(&mut L) -> io::Result<()>,
    ) -> Result<(), ErrorCode> {
        self.call_log(|log| match call(log) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                invalid_log(format!("could not complete a change: {error}"))
            }
            result => result,
        })
    }

    pub(super) fn read_to_high_watermark(
        &mut self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, ErrorCode> {
        let high_watermark = self.high_watermark();
        let max_bytes = if from < high_watermark { max_bytes.max(1) } else { 0 };

        let mut entries = self.call_log(|log| log.checked_read(from, max_bytes))?;
        entries.retain(|entry| entry.end <= high_watermark);
        Ok(entries)
    }
}

/// Applying and removing committed entries, in any role.
///
/// A checkpoint of your state replaces the trimmed entries, and a follower that is too far behind
/// [installs](Self::install_snapshot) it as a snapshot. A checkpoint releases all earlier entries,
/// so a queue must not have one. `examples/key_value_store.rs` is a whole program, and
/// `quorate::store::States` does all this for you.
///
/// Always apply through [`read_unapplied`](Self::read_unapplied), because a forced election can
/// remove entries that you have applied:
///
/// ```
/// # use quorate_broker::replicas::{LogEntry, LogPosition, PartitionReplica, Unapplied};
/// # #[derive(Clone)]
/// # struct State { applied: LogPosition }
/// # impl State { fn apply(&mut self, entry: &LogEntry) { self.applied = LogPosition::after(entry)
/// } }
/// # fn apply(replica: &mut PartitionReplica<Vec<LogEntry>>, mut state: State, checkpoint: State)
/// #     -> Result<State, quorate_types::ErrorCode> {
/// loop {
///     match replica.read_unapplied(state.applied, 1 << 20)? {
///         Unapplied::Entries(entries) if entries.is_empty() => return Ok(state),
///         Unapplied::Entries(entries) => entries.iter().for_each(|entry| state.apply(entry)),
///         Unapplied::Rebuild(_) => state = checkpoint.clone(),
///     }
/// }
/// # }
/// ```
///
/// Then store the state in [`save_checkpoint`](Self::save_checkpoint), and [`trim`](Self::trim).
///
/// # A state that changes in place
/// For a database, the checkpoint is its last commit:
///
/// 1. Take the entries from `read_unapplied`, and release your lock on the replica. Slow commands
///    would otherwise delay commits, and the changes of leader on the whole node.
/// 2. Run the commands in an open transaction, which also stores their [`LogPosition`].
/// 3. Commit inside `save_checkpoint`, and return that position from [`ReplicaLog::checkpoint`]. An
///    earlier commit could put the database ahead of the synced log, or keep entries that an
///    election has just removed.
/// 4. Roll back if `save_checkpoint` refuses, or after [`Unapplied::Rebuild`].
impl<L: ReplicaLog> PartitionReplica<L> {
    /// Reads about `max_bytes` of committed entries for a state that has applied the log up to
    /// `applied`, or demands that you rebuild that state. Call this method until it returns no
    /// entries, at the latest before each read of the state.
    ///
    /// # Errors
    /// `KAFKA_STORAGE_ERROR` if the log has failed.
    pub fn read_unapplied(
        &mut self,
        applied: LogPosition,
        max_bytes: usize,
    ) -> Result<Unapplied, ErrorCode> {
        // The epoch also reveals a truncation after which the log has grown again.
        let is_in_log = self.call_log(|log| Ok(log.has_position(applied)))?;
        if !is_in_log || applied.offset > self.high_watermark() {
            return Ok(Unapplied::Rebuild(self.log.snapshot_position()));
        }
        self.read_to_high_watermark(applied.offset, max_bytes).map(Unapplied::Entries)
    }

    /// Calls `store`, which atomically and durably makes your state at `position` the log's
    /// [checkpoint](ReplicaLog::checkpoint). You may write a large checkpoint beforehand, without a
    /// lock on the replica, and only rename its file in `store`.
    ///
    /// The log is synced first. **The checkpoint releases all entries before `position`:** a new
    /// follower may begin there, however many entries this replica keeps.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE`, without a call of `store`, if `position` is not in the committed log,
    /// for example after a truncation, or is inside a batch. `KAFKA_STORAGE_ERROR` if the log has
    /// failed.
    pub fn save_checkpoint(
        &mut self,
        position: LogPosition,
        store: impl FnOnce(&mut L) -> io::Result<()>,
    ) -> Result<(), ErrorCode> {
        let high_watermark = self.high_watermark();
        if position.offset > high_watermark
            || !self.log.has_position(position)
            || self.call_log(|log| log.entry_boundary(position.offset))? != position.offset
        {
            return Err(ErrorCode::OffsetOutOfRange);
        }

        self.released_end = self.released_end.max(position.offset);
        self.call_log(|log| {
            // A log that a crash leaves shorter than its checkpoint would lose all its entries.
            log.sync()?;
            log.checked_change(high_watermark, |log| retry_if_full(log, store))?;
            check_stored(log.checkpoint().unwrap_or_default(), position)
        })
    }

    /// [Trims](ReplicaLog::trim) the entries that end at or before `offset`, but none after the
    /// high watermark or the checkpoint. Each replica trims on its own.
    ///
    /// Keep entries for longer than the transfer of a snapshot takes. Otherwise a follower needs
    /// the next snapshot as soon as it has installed one.
    ///
    /// # Errors
    /// `KAFKA_STORAGE_ERROR` if the log has failed.
    pub fn trim(&mut self, offset: Offset) -> Result<(), ErrorCode> {
        // A rebuild needs all entries after the checkpoint.
        let limit =
            self.log.checkpoint().map_or(self.high_watermark(), |checkpoint| checkpoint.offset);
        self.released_end = self.released_end.max(offset.min(limit));

        self.call_log(|log| {
            let offset = log.entry_boundary(offset.min(limit).max(log.start().offset))?;
            let start = LogPosition { offset, last_epoch: log.epoch_before(offset) };
            if offset <= log.start().offset || !start.is_valid() {
                return Ok(());
            }
            log.checked_change(limit, |log| retry_if_full(log, |log| log.trim(start)))
        })
    }

    /// The highest offset before which this value has released entries, by a trim, a checkpoint or
    /// an install. A correct log never starts beyond the highest such offset of all its openings.
    pub fn released_end(&self) -> Offset {
        self.released_end
    }
}

/// As the leader.
impl<L: ReplicaLog> PartitionReplica<L> {
    /// The ISR, if this replica leads. Pass the leader epoch of a request, if the request names an
    /// epoch.
    ///
    /// # Errors
    /// `KAFKA_STORAGE_ERROR` if the log has failed, `NOT_LEADER_OR_FOLLOWER` in any other role, or
    /// an error of [`SharedIsr::check_leader_epoch`].
    pub fn leader_isr(&self, epoch: Option<LeaderEpoch>) -> Result<SharedIsr, ErrorCode> {
        if self.is_offline() {
            return Err(ErrorCode::KafkaStorageError);
        }
        let ReplicaRole::Leader(isr) = &self.role else {
            return Err(ErrorCode::NotLeaderOrFollower);
        };

        isr.check_leader_epoch(epoch)?;
        Ok(isr.clone())
    }

    /// Appends an entry. A client that retries appends its data twice, unless you detect that.
    ///
    /// # Errors
    /// `NOT_ENOUGH_REPLICAS` if the ISR is smaller than `min.insync.replicas`,
    /// `KAFKA_STORAGE_ERROR` if the directory is [out of space](ReplicaDirectory::is_out_of_space),
    /// or an error of [`leader_isr`](Self::leader_isr).
    pub fn append(&mut self, data: Bytes) -> Result<AppendedEntry, ErrorCode> {
        self.append_batch(1, true, |_, _| data)
    }

    /// Appends one entry for each item, in one call of the log. Several writers can thus share a
    /// sync. This is no transaction: a crash or an election may keep only the first entries.
    ///
    /// # Errors
    /// The errors of [`append`](Self::append), for all entries together.
    pub fn append_all(
        &mut self,
        items: impl IntoIterator<Item = Bytes>,
    ) -> Result<Vec<AppendedEntry>, ErrorCode> {
        let isr = self.leader_isr(None)?;
        isr.check_append(true)?;

        let mut entries = Vec::new();
        let mut offset = self.log.end();
        for data in items {
            let end = entry_end(offset, 1)?;
            entries.push(LogEntry { offset, end, epoch: self.leader_epoch, data });
            offset = end;
        }

        self.append_as_leader(&isr, &entries)?;
        let appended =
            |LogEntry { offset, end, .. }| AppendedEntry { offset, end, isr: isr.clone() };
        Ok(entries.into_iter().map(appended).collect())
    }

    /// Appends an entry that occupies `count` offsets, as a batch of Kafka's records does. `encode`
    /// receives the entry's offset and epoch, and returns its data. Unless `needs_min_isr` is set,
    /// the entry is appended even if the ISR is too small to commit it (`acks=1`).
    ///
    /// # Errors
    /// `INVALID_RECORD` if `count` is not positive or the offsets overflow, or an error of
    /// [`append`](Self::append).
    pub fn append_batch(
        &mut self,
        count: i32,
        needs_min_isr: bool,
        encode: impl FnOnce(Offset, LeaderEpoch) -> Bytes,
    ) -> Result<AppendedEntry, ErrorCode> {
        let isr = self.leader_isr(None)?;
        isr.check_append(needs_min_isr)?;

        let offset = self.log.end();
        let end = entry_end(offset, count)?;
        let epoch = self.leader_epoch;
        self.append_as_leader(
            &isr,
            &[LogEntry { offset, end, epoch, data: encode(offset, epoch) }],
        )?;
        Ok(AppendedEntry { offset, end, isr })
    }

    /// Appends the entries of a backup as they are, or notes that the log has skipped some.
    pub(super) fn append_restored(&mut self, entries: &[LogEntry]) -> Result<(), ErrorCode> {
        let isr = self.leader_isr(None)?;
        isr.on_append(self.log.end());
        if entries.is_empty() { Ok(()) } else { self.append_admitted(&isr, entries) }
    }

    fn append_as_leader(&mut self, isr: &SharedIsr, entries: &[LogEntry]) -> Result<(), ErrorCode> {
        if !self.directory.admit(Append::Entries, entries) {
            return Err(ErrorCode::KafkaStorageError);
        }
        self.append_admitted(isr, entries)
    }

    /// Appends the empty entry that commits the entries of earlier epochs. Readers need those
    /// entries on a full disk too, so the entry needs no budget. It has only a few bytes, and a
    /// broker that has started by releasing its ballast has no budget at all.
    pub(super) fn append_empty(&mut self) -> Result<(), ErrorCode> {
        let isr = self.leader_isr(None)?;
        isr.update(|isr| isr.check_append(true))?;

        let offset = self.log.end();
        let end = entry_end(offset, 1)?;
        let entries = [LogEntry { offset, end, epoch: self.leader_epoch, data: Bytes::new() }];
        self.append_admitted(&isr, &entries)
    }

    fn append_admitted(&mut self, isr: &SharedIsr, entries: &[LogEntry]) -> Result<(), ErrorCode> {
        self.call_log(|log| {
            log.checked_append(entries)?;
            log.check_bounds(isr.high_watermark())
        })?;
        isr.on_append(self.log.end());
        Ok(())
    }

    /// Reads about `max_bytes` of committed entries for a client, and at least one entry if there
    /// is any.
    ///
    /// An empty result does not prove that nothing is committed at `from`. A new leader's high
    /// watermark lags for a moment, and a deposed leader may not have heard of its successor. Use
    /// [`begin_read`](Self::begin_read) to exclude both.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if `from` is outside the log, or an error of
    /// [`leader_isr`](Self::leader_isr).
    pub fn read_committed(
        &mut self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, ErrorCode> {
        self.leader_isr(None)?;
        if from < self.log.start().offset || from > self.log.end() {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        self.read_to_high_watermark(from, max_bytes)
    }

    /// Takes a follower's request as the acknowledgement of its log. `now` is the time of the
    /// broker's clock. Then wait until the fetch is [ready](PendingReplicaFetch::ready) or a
    /// timeout has passed, and call [`complete_fetch`](Self::complete_fetch).
    ///
    /// Call this method once, when the request arrives, because each call counts as a sign that the
    /// follower is alive. A fetch can commit entries, so accept fetches only from other brokers.
    /// A follower joins the ISR only at a fetch, so keep the timeout short while it is
    /// [outside](FollowedLeader::is_in_isr).
    pub fn begin_fetch(
        &mut self,
        now: MonoTime,
        request: ReplicaFetchRequest,
    ) -> PendingReplicaFetch {
        PendingReplicaFetch { request, wait: self.acknowledge_fetch(now, request) }
    }

    /// Builds the response from the log as it is now, with about `max_bytes` of entries. With a
    /// limit of 0 nothing is read.
    pub fn complete_fetch(
        &mut self,
        fetch: PendingReplicaFetch,
        max_bytes: usize,
    ) -> ReplicaFetchResponse {
        let PendingReplicaFetch { request, wait } = fetch;
        ReplicaFetchResponse {
            request,
            result: wait.and_then(|_| self.read_fetch(request, max_bytes)),
        }
    }

    /// [Begins](Self::begin_fetch) a fetch and [completes](Self::complete_fetch) it at once.
    pub fn handle_fetch(
        &mut self,
        now: MonoTime,
        request: ReplicaFetchRequest,
        max_bytes: usize,
    ) -> ReplicaFetchResponse {
        let fetch = self.begin_fetch(now, request);
        self.complete_fetch(fetch, max_bytes)
    }

    /// Compares this log with a log that ends at `end`, and whose last entry has `last_epoch`.
    /// Returns `None` if that log is a prefix of this log (rule 1), or ends before its start (rule
    /// 7).
    ///
    /// [`handle_fetch`](Self::handle_fetch) makes this comparison for followers. A consumer can use
    /// this method to detect that an unclean election has removed entries that it has read
    /// (KIP-320).
    pub fn find_divergence(&self, end: Offset, last_epoch: LeaderEpoch) -> Option<EpochEnd> {
        // Nearly all fetches end here, without a search.
        if self.log.epoch_before(end) == Some(last_epoch) {
            return None;
        }

        let start = self.log.start();
        let own = self.end_of_epoch(last_epoch);
        let differs =
            own.epoch < last_epoch || own.end < end || Some(last_epoch) < start.last_epoch;
        (differs && end >= start.offset).then_some(own)
    }

    fn isr_for_fetch(&self, request: ReplicaFetchRequest) -> Result<SharedIsr, ErrorCode> {
        // A caller that finds replicas by name may pass a request for a deleted topic.
        if request.partition != self.partition {
            return Err(ErrorCode::InconsistentTopicId);
        }

        // A node without a replica must not learn the epochs of the log either. A move can also
        // remove a replica while its fetch waits.
        let isr = self.leader_isr(Some(request.leader_epoch))?;
        isr.update(|isr| isr.find_follower(request.follower))?;
        Ok(isr)
    }

    /// The response for a follower that cannot continue its log with this log's entries.
    fn find_mismatch(&self, request: ReplicaFetchRequest) -> Option<FetchedData> {
        let start = self.log.start();
        let snapshot = self.log.snapshot_position();

        // Rule 7.
        let has_trimmed_epoch =
            request.last_epoch.is_some() && request.last_epoch < start.last_epoch;
        if has_trimmed_epoch || (Offset::ZERO..start.offset).contains(&request.offset) {
            return Some(FetchedData::Trimmed { snapshot });
        }

        let epoch_end = self.find_divergence(request.offset, request.last_epoch?)?;
        Some(FetchedData::Diverged { epoch_end, snapshot })
    }

    fn acknowledge_fetch(
        &self,
        now: MonoTime,
        request: ReplicaFetchRequest,
    ) -> Result<Option<(SharedIsr, Offset)>, ErrorCode> {
        let ReplicaFetchRequest { follower, follower_epoch, leader_epoch, offset, .. } = request;
        let isr = self.isr_for_fetch(request)?;

        // Rule 2.
        if self.find_mismatch(request).is_some() {
            return Ok(None);
        }
        isr.on_follower_fetch(now, follower, follower_epoch, leader_epoch, offset)?;

        let known = match self.sent_high_watermarks.get(&follower) {
            Some(&(epoch, high_watermark)) if epoch == follower_epoch => high_watermark,
            _ => Offset::ZERO,
        };
        Ok(Some((isr, known)))
    }

    pub(super) fn read_fetch(
        &mut self,
        request: ReplicaFetchRequest,
        max_bytes: usize,
    ) -> Result<FetchedData, ErrorCode> {
        // While the fetch has waited, the leadership may have ended, or the start may have moved.
        let isr = self.isr_for_fetch(request)?;
        if let Some(mismatch) = self.find_mismatch(request) {
            return Ok(mismatch);
        }

        let entries = self.call_log(|log| log.checked_read(request.offset, max_bytes))?;
        let high_watermark = isr.high_watermark();
        self.sent_high_watermarks
            .insert(request.follower, (request.follower_epoch, high_watermark));
        Ok(FetchedData::Entries { entries, high_watermark })
    }
}

/// Reads that see every acknowledged entry (linearizable reads).
///
/// A read waits until each follower that the controller could elect has echoed a check which was
/// sent after the read began. So no successor had begun to lead by then, unless an election was
/// forced. A lease would not do, because the controller moves a leadership without waiting. Neither
/// would a fetch, which may have waited in the socket of a frozen leader.
///
/// ```
/// # use quorate_broker::replicas::{LogEntry, PartitionReplica, conformance};
/// # use quorate_metadata::PartitionId;
/// # use quorate_types::{LeaderEpoch, MonoTime, NodeId, Rng, TopicId};
/// # let (id, now) = (PartitionId::new(TopicId(Rng::new(1).uuid()), 0), MonoTime::ZERO);
/// # let isr = [NodeId(1), NodeId(2)];
/// # let [mut leader, follower] = isr.map(|broker| {
/// #     let directory = conformance::directory("data", false);
/// #     let mut replica = PartitionReplica::new(id, &directory, Vec::<LogEntry>::new());
/// #     replica.assign(&conformance::assignment(id, &directory, broker, &isr, LeaderEpoch(0)));
/// #     replica
/// # });
/// let read = leader.begin_read()?;
/// assert!(!leader.is_confirmed(read)?);
///
/// for (follower_id, check) in leader.take_leadership_checks(now) {
///     if follower.confirms(check) {
///         leader.on_leadership_confirmed(follower_id, check);
///     }
/// }
/// assert!(leader.is_confirmed(read)?);
/// # Ok::<(), quorate_types::ErrorCode>(())
/// ```
impl<L: ReplicaLog> PartitionReplica<L> {
    /// Begins a read when its request arrives. Concurrent reads share their checks.
    ///
    /// # Errors
    /// An error of [`leader_isr`](Self::leader_isr).
    pub fn begin_read(&mut self) -> Result<UnconfirmedRead, ErrorCode> {
        self.leader_isr(None)?;
        let number = self.confirmations.begin_read();
        Ok(UnconfirmedRead(self.leadership_check(number)))
    }

    /// The checks to send now, each with its follower. Call this method after
    /// [`begin_read`](Self::begin_read), and every few milliseconds while a read waits, because it
    /// repeats the checks that have no echo. `now` is the time of the broker's clock.
    pub fn take_leadership_checks(&mut self, now: MonoTime) -> Vec<(NodeId, LeadershipCheck)> {
        let Ok(isr) = self.leader_isr(None) else {
            return Vec::new();
        };
        let due = self.confirmations.take_due(now, &isr);
        due.into_iter().map(|(id, number)| (id, self.leadership_check(number))).collect()
    }

    /// Whether this replica follows in the epoch of `check`. If so, send `check` back.
    pub fn confirms(&self, check: LeadershipCheck) -> bool {
        matches!(self.role, ReplicaRole::Follower(_))
            && !self.is_offline()
            && check == self.leadership_check(check.number)
    }

    /// Takes the echo of a check. Accept echoes only from other brokers. They may be late or
    /// repeated.
    pub fn on_leadership_confirmed(&mut self, follower: NodeId, check: LeadershipCheck) {
        if check == self.leadership_check(check.number) {
            self.confirmations.on_echo(follower, check.number);
        }
    }

    /// Whether the entries below the high watermark now include all that were acknowledged before
    /// the read began. There is no timeout. A log that [syncs in the
    /// background](ReplicaLog::synced_end) may need an entry of this epoch first.
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if the epoch of the read has ended, `NOT_ENOUGH_REPLICAS` below the
    /// minimum ISR, or an error of [`leader_isr`](Self::leader_isr).
    pub fn is_confirmed(&self, UnconfirmedRead(check): UnconfirmedRead) -> Result<bool, ErrorCode> {
        if check != self.leadership_check(check.number) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        self.confirmations.is_confirmed(check.number, &self.leader_isr(None)?)
    }

    /// Removes the followers that hold up this leader. Returns whether the leader waits for an
    /// answer, and must make this call again soon. A sync takes `sync_time` on this node.
    pub(super) fn handle_stalls(&self, now: MonoTime, sync_time: Duration) -> bool {
        let Ok(isr) = self.leader_isr(None) else {
            return false;
        };
        self.confirmations.find_stall(now, sync_time, &isr)
    }

    fn leadership_check(&self, number: u64) -> LeadershipCheck {
        LeadershipCheck { partition: self.partition, leader_epoch: self.leader_epoch, number }
    }
}

/// As a follower.
impl<L: ReplicaLog> PartitionReplica<L> {
    /// The leader and the next request to it, if this replica is a follower that waits for no
    /// [sync](ReplicaLog::synced_end).
    pub fn fetch_request(&self) -> Option<(FollowedLeader, ReplicaFetchRequest)> {
        let ReplicaRole::Follower(leader) = &self.role else {
            return None;
        };
        if self.is_offline() {
            return None;
        }

        // Rule 11.
        let offset = self.log.end();
        if self.log.synced_end().is_some_and(|synced| synced < offset) {
            return None;
        }

        let request = ReplicaFetchRequest {
            partition: self.partition,
            follower: leader.follower,
            follower_epoch: leader.follower_epoch,
            leader_epoch: self.leader_epoch,
            offset,
            last_epoch: self.log.epoch_before(offset),
        };
        Some((leader.clone(), request))
    }

    /// Appends the leader's entries, or removes the entries that the leader does not have. A late
    /// response is ignored. If the logs are trimmed too far for either, the result is a snapshot
    /// that you must [install](Self::install_snapshot).
    ///
    /// # Errors
    /// The leader's error, `CORRUPT_MESSAGE` if the response does not fit this log, or
    /// `KAFKA_STORAGE_ERROR`. The error is logged already. Pause briefly, and fetch again.
    pub fn handle_fetch_response(
        &mut self,
        response: ReplicaFetchResponse,
    ) -> Result<Option<NeededSnapshot>, ErrorCode> {
        // Rule 6.
        let request = response.request;
        let leader = match self.fetch_request() {
            Some((leader, current)) if current == request => leader.id,
            _ => return Ok(None),
        };

        let result = response.result.and_then(|data| self.apply_fetched(data));
        let error = match result {
            Ok(snapshot) => snapshot.map(|_| ErrorCode::OffsetOutOfRange),
            Err(error) => Some(error),
        };

        if std::mem::replace(&mut self.fetch_error, error) != error {
            let name = &self.name;
            match result {
                Ok(None) => {}
                Ok(Some(at)) if self.install_count.is_power_of_two() => tracing::warn!(
                    "{name}: needs another snapshot, at {at}, after installing {} without catching \
                     up; broker {leader} must keep its entries for longer than a transfer takes",
                    self.install_count
                ),
                Ok(Some(at)) => tracing::info!("{name}: needs broker {leader}'s snapshot at {at}"),
                Err(error) => tracing::info!("{name}: cannot fetch from broker {leader}: {error}"),
            }
        }
        Ok(result?.map(|position| NeededSnapshot { request, position }))
    }

    /// Continues the log at the leader's snapshot.
    ///
    /// If old entries just expire, pass [`needed.position()`](NeededSnapshot::position) and
    /// `|_| Ok(())`. Otherwise first copy the leader's checkpoint and verify its bytes, without a
    /// lock on either replica. Pass the `position` of that copy, and make it your own checkpoint in
    /// `store`, atomically and durably. The node may crash at any time during this call.
    ///
    /// After an unclean election, the position can precede your own checkpoint. It can even be the
    /// default position, whose snapshot is the empty state.
    ///
    /// # Errors
    /// `SNAPSHOT_NOT_FOUND` if the snapshot is no longer needed, or may not belong to the leader's
    /// log. Nothing has changed then, so fetch again. `KAFKA_STORAGE_ERROR` if the log has failed.
    pub fn install_snapshot(
        &mut self,
        needed: NeededSnapshot,
        position: LogPosition,
        store: impl FnOnce(&mut L) -> io::Result<()>,
    ) -> Result<(), ErrorCode> {
        // Rule 6. The leader may have saved a newer checkpoint since its response. Only its own
        // epoch proves that it has not truncated its log in between.
        let is_needed = self.fetch_request().is_some_and(|(_, request)| request == needed.request);
        let is_newer = position.offset > needed.position.offset
            && position.last_epoch == Some(self.leader_epoch);
        if !is_needed || (position != needed.position && !is_newer) {
            return Err(ErrorCode::SnapshotNotFound);
        }

        // As for any checkpoint, the entries that stay must be durable first.
        self.call_log(L::sync)?;
        self.released_end = self.released_end.max(position.offset);

        if position.offset < self.high_watermark {
            self.warn_of_lost_entries(position.offset);
        }
        tracing::info!("{}: continuing at the leader's snapshot at {position}", self.name);

        self.high_watermark = self.high_watermark.min(position.offset);

        // For the log of a store, one reset is the whole change. A full disk only delays that
        // reset, and must not make the replica count as damaged.
        let is_one_reset = self.log.synced_end().is_some()
            && self.log.checkpoint().is_none()
            && !self.log.has_position(position);
        let install = |log: &mut L| {
            // Entries that the leader has too stay, unless lost entries may have compacted them.
            let keeps_entries = log.has_position(position) && !log.accepts_gaps();

            // After a crash, `new` can repair a log that is shorter than its checkpoint, but not a
            // log that contradicts it.
            if !keeps_entries && !is_one_reset && log.end() >= position.offset {
                log.checked_reset(LogPosition::default())?;
            }
            store(log)?;
            check_stored(log.checkpoint().unwrap_or(position), position)?;

            if !keeps_entries {
                log.checked_reset(position)?;
            }
            log.check_bounds(position.offset)
        };
        if is_one_reset { self.call_log(install) } else { self.call_log_or_fail(install) }?;

        self.high_watermark = position.offset;
        self.install_count += 1;
        self.fetch_error = None;
        self.sync_unfinished_copy()
    }

    /// Returns the position of a snapshot, if the replica needs one.
    fn apply_fetched(&mut self, data: FetchedData) -> Result<Option<LogPosition>, ErrorCode> {
        let snapshot = match data {
            FetchedData::Entries { entries, high_watermark } => {
                return self.append_fetched(entries, high_watermark).map(|()| None);
            }

            FetchedData::Diverged { epoch_end, snapshot } => {
                // Rule 3.
                let end = epoch_end.end.min(self.end_of_epoch(epoch_end.epoch).end);
                if end < Offset::ZERO {
                    return Err(self.refuse_response(format!("a divergence at offset {end}")));
                }

                // Rule 8.
                let own = self.log.snapshot_position();
                if end >= own.offset && Some(epoch_end.epoch) >= own.last_epoch {
                    return self.truncate(end).map(|()| None);
                }
                snapshot
            }

            FetchedData::Trimmed { snapshot } if self.log.has_position(snapshot) => {
                return Err(self.refuse_response(format!("a needless snapshot at {snapshot}")));
            }
            FetchedData::Trimmed { snapshot } => snapshot,
        };

        if !snapshot.is_valid() || snapshot.last_epoch > Some(self.leader_epoch) {
            return Err(self.refuse_response(format!("a snapshot at {snapshot}")));
        }

        // Rule 10. Without checkpoints, an install only frees space.
        if self.log.checkpoint().is_some() && self.directory.is_out_of_space() {
            return Err(ErrorCode::KafkaStorageError);
        }
        Ok(Some(snapshot))
    }

    fn append_fetched(
        &mut self,
        entries: Vec<LogEntry>,
        high_watermark: Offset,
    ) -> Result<(), ErrorCode> {
        let mut end = self.log.end();
        let mut last_epoch = self.log.epoch_before(end);
        for entry in &entries {
            // The searches in the log rely on this order. An epoch after the requested epoch would
            // also let this replica append a lower epoch once it leads (KAFKA-18723).
            let has_later_offsets = end <= entry.offset && entry.offset < entry.end;
            let epochs = last_epoch..=Some(self.leader_epoch);
            if !has_later_offsets || !epochs.contains(&Some(entry.epoch)) {
                let entry =
                    format!("an entry from {} to {}", entry.offset, LogPosition::after(entry));
                return Err(self.refuse_response(entry));
            }

            // This replica would join the ISR without the missing entries.
            if entry.offset > end && !self.log.accepts_gaps() {
                let gap = format!("a gap up to {}, which this log does not accept", entry.offset);
                return Err(self.refuse_response(gap));
            }
            end = entry.end;
            last_epoch = Some(entry.epoch);
        }

        let admitted = self.admit_fetched(&entries, high_watermark);
        self.call_log(|log| log.checked_append(admitted))?;
        if self.log.end() >= high_watermark {
            self.install_count = 0;

            // Rule 11 is stricter than rule 9.
            if self.log.synced_end().is_none() {
                self.sync_unfinished_copy()?;
            }
        }

        // Rule 5.
        let high_watermark = high_watermark.min(self.log.end()).max(self.high_watermark);
        self.high_watermark = high_watermark;
        self.call_log(|log| log.check_bounds(high_watermark))?;

        // The error makes the caller pause before its next fetch.
        if admitted.len() < entries.len() { Err(ErrorCode::KafkaStorageError) } else { Ok(()) }
    }

    /// Rule 10. Returns the first of the entries, for which the directory has room.
    fn admit_fetched<'a>(&self, entries: &'a [LogEntry], high_watermark: Offset) -> &'a [LogEntry] {
        if self.directory.admit(Append::Entries, entries) {
            return entries;
        }

        // If the leader has committed more than this log has, it has an ISR without this replica.
        let is_needed = self.log.end() >= high_watermark;
        let fits = |entry: &&LogEntry| {
            // This is the entry of `append_empty`.
            if is_needed && self.log.synced_end().is_some() && entry.data.is_empty() {
                return true;
            }

            let is_tail = is_needed && entry.epoch < self.leader_epoch;
            let append = if is_tail { Append::Tail } else { Append::Entries };
            self.directory.admit(append, std::slice::from_ref(entry))
        };
        &entries[..entries.iter().take_while(fits).count()]
    }

    /// Rule 9.
    fn sync_unfinished_copy(&mut self) -> Result<(), ErrorCode> {
        if !self.is_unfinished_copy {
            return Ok(());
        }

        // The next fetch would acknowledge the entries, so no error of this sync is temporary.
        let synced = self.synced_copy;
        let mut end = synced;
        self.call_log_or_fail(|log| {
            end = LogPosition { offset: log.end(), last_epoch: log.epoch_before(log.end()) };
            if end == synced { Ok(()) } else { log.sync() }
        })?;
        self.synced_copy = end;
        Ok(())
    }

    fn truncate(&mut self, mut end: Offset) -> Result<(), ErrorCode> {
        if end >= self.log.end() {
            return Err(self.refuse_response(format!("a divergence at offset {end}")));
        }

        let loses_entries = end < self.high_watermark;
        if loses_entries {
            self.warn_of_lost_entries(end);

            // A lost entry may have replaced an earlier entry, which must then be copied again.
            end = self.call_log(|log| log.first_gap_before(end))?.unwrap_or(end);
        }
        tracing::info!("{}: truncating from offset {} to {end}", self.name, self.log.end());

        self.high_watermark = self.high_watermark.min(end);
        self.synced_copy = LogPosition::default();
        self.call_log(|log| {
            log.truncate(end)?;
            if log.end() > end {
                return invalid_log(format!("ends at {} after a truncation to {end}", log.end()));
            }

            // Rule 4. The log has changed already, so no error of this sync is temporary.
            log.sync().map_err(io::Error::other)
        })?;

        // The log ends earlier if `end` was inside a batch.
        if loses_entries {
            self.high_watermark = self.high_watermark.min(self.log.end());
        }
        let high_watermark = self.high_watermark;
        self.call_log(|log| log.check_bounds(high_watermark))
    }

    /// The mistake is the leader's, so this replica stays online.
    fn refuse_response(&self, content: String) -> ErrorCode {
        if self.fetch_error != Some(ErrorCode::CorruptMessage) {
            let end = self.log.end();
            tracing::warn!("{}: the log ends at {end}, but the leader sends {content}", self.name);
        }
        ErrorCode::CorruptMessage
    }

    fn warn_of_lost_entries(&self, from: Offset) {
        tracing::warn!(
            "{}: committed entries between the offsets {from} and {} are lost, because the leader \
             does not have them; look for an unclean election in the controller's log",
            self.name,
            self.high_watermark
        );
    }
}

/// Makes a change that is meant to free space. If it finds no room itself and has changed nothing,
/// its error is temporary, so that the node keeps running until something else frees space.
fn retry_if_full<L: ReplicaLog>(
    log: &mut L,
    change: impl FnOnce(&mut L) -> io::Result<()>,
) -> io::Result<()> {
    let bounds = |log: &L| (log.start(), log.checkpoint(), log.end());
    let before = bounds(log);
    change(log).map_err(|error| {
        let is_temporary = error.kind() == io::ErrorKind::StorageFull && bounds(log) == before;
        if is_temporary { io::Error::new(io::ErrorKind::ResourceBusy, error) } else { error }
    })
}

fn entry_end(offset: Offset, count: i32) -> Result<Offset, ErrorCode> {
    offset
        .0
        .checked_add(count.into())
        .filter(|_| count > 0)
        .map(Offset)
        .ok_or(ErrorCode::InvalidRecord)
}

fn check_stored(checkpoint: LogPosition, expected: LogPosition) -> io::Result<()> {
    if checkpoint != expected {
        return invalid_log(format!("has its checkpoint at {checkpoint} after storing {expected}"));
    }
    Ok(())
}
