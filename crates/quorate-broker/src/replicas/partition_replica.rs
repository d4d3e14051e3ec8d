//! The replication of one partition's log, as its leader and as a follower.

use std::io;

use bytes::Bytes;
use quorate_metadata::PartitionId;
use quorate_protocol::extensions::LogReport;
use quorate_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, catch_panic};

use super::{
    AssignedReplica, FollowedLeader, LogEntry, ReplicaDirectory, ReplicaLog, ReplicaRole, SharedIsr,
};
use crate::clean_shutdown::ClosedReplica;

/// A follower's request for the entries after its log. The request also acknowledges that log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ReplicaFetchRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The follower's broker.
    pub follower: NodeId,
    /// The epoch of that broker's registration (KIP-903).
    pub follower_epoch: BrokerEpoch,
    /// The leader epoch in the follower's metadata.
    pub leader_epoch: LeaderEpoch,
    /// The end of the follower's log.
    pub offset: Offset,
    /// The epoch of the follower's last entry, or `None` if its log is empty.
    /// As in Kafka, the leader does not compare the logs then, so never omit this value.
    pub last_epoch: Option<LeaderEpoch>,
}

/// The leader's response to a [`ReplicaFetchRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ReplicaFetchResponse {
    /// The request. The follower recognizes a late response by this copy, so your transport may
    /// lose, duplicate and reorder responses.
    pub request: ReplicaFetchRequest,
    /// What the leader has found, or why it has refused the request.
    pub result: Result<FetchedData, ErrorCode>,
}

impl ReplicaFetchResponse {
    /// Whether the follower has nothing to append or truncate. Delay such a response until the next
    /// append, or for a fraction of a second, so that an idle follower does not fetch in a loop.
    pub fn is_empty(&self) -> bool {
        match &self.result {
            Ok(FetchedData::Entries { entries, .. }) => entries.is_empty(),
            Ok(FetchedData::Diverged(_)) => false,
            Err(_) => true,
        }
    }
}

/// The result of a fetch that the leader has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum FetchedData {
    /// The follower's log is a prefix of the leader's log.
    Entries {
        /// The next entries, if there are any.
        entries: Vec<LogEntry>,
        /// The leader's high watermark.
        high_watermark: Offset,
    },
    /// The follower has entries that the leader does not have. The logs agree at most up to the end
    /// of this epoch in the leader's log.
    Diverged(EpochEnd),
}

/// Where the entries of a leader epoch end in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EpochEnd {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The offset at which the next epoch begins, or the end of the log.
    pub end: Offset,
}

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
///     if follower.handle_fetch_response(response).is_err() {
///         // Pause before the next fetch.
///     }
/// }
/// # }
/// ```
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
/// 5. The follower adopts the leader's high watermark only when the logs agree (KAFKA-14704).
/// 6. The follower ignores a response unless it would send the same request now. A deposed leader's
///    response could otherwise truncate entries that the new leader has committed.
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
    has_failed: bool,
    /// The error of the last fetch, so that a lasting error is logged only once.
    fetch_error: Option<ErrorCode>,
}

impl<L: ReplicaLog> PartitionReplica<L> {
    /// Creates an idle replica whose log is stored in `directory`.
    pub fn new(
        partition: PartitionId,
        directory: &ReplicaDirectory,
        log: L,
    ) -> PartitionReplica<L> {
        PartitionReplica {
            partition,
            name: partition.to_string(),
            directory: directory.clone(),
            log,
            role: ReplicaRole::Idle,
            leader_epoch: LeaderEpoch(-1),
            high_watermark: Offset::ZERO,
            has_failed: false,
            fetch_error: None,
        }
    }

    /// Takes the role that the broker has assigned. Call this method for every role, before
    /// [`ReplicaStorage::assign`](super::ReplicaStorage::assign) returns. Otherwise the broker
    /// cannot report the log, and an election cannot compare it with the other logs.
    pub fn assign(&mut self, assigned: &AssignedReplica) {
        self.name = format!("{}-{}", assigned.topic_name, assigned.partition.index);
        self.leader_epoch = assigned.leader_epoch;
        self.set_role(assigned.role.clone());

        // A leader below the minimum ISR cannot learn from its followers what is committed.
        if let Some(closed) = assigned.closed
            && closed.end == self.log.end()
        {
            self.high_watermark = self.high_watermark.max(closed.high_watermark);
        }
        if let Some(last_epochs) = &assigned.last_epochs {
            last_epochs.get_or_init(|| self.last_epochs());
        }

        if let ReplicaRole::Leader(isr) = &self.role {
            isr.start(self.log.end(), self.high_watermark);
        }
    }

    /// Stops leading and following, and syncs the log.
    ///
    /// # Errors
    /// The error of [`ReplicaLog::sync`].
    pub fn close(&mut self) -> io::Result<()> {
        self.set_role(ReplicaRole::Idle);
        self.log.sync()?;

        let closed = ClosedReplica { end: self.log.end(), high_watermark: self.high_watermark };
        self.directory.on_replica_closed(self.partition, closed);
        Ok(())
    }

    /// The log. Its entries from the [high watermark](Self::high_watermark) on may still be lost.
    pub fn log(&self) -> &L {
        &self.log
    }

    /// The log, for maintenance such as compaction. Never append or truncate through this
    /// reference.
    pub fn log_mut(&mut self) -> &mut L {
        &mut self.log
    }

    /// The directory of the log.
    pub fn directory(&self) -> &ReplicaDirectory {
        &self.directory
    }

    /// The end of the entries that this replica knows to be committed. The value survives a clean
    /// stop. After a crash it is 0 until the in-sync replicas have fetched.
    pub fn high_watermark(&self) -> Offset {
        match &self.role {
            ReplicaRole::Leader(isr) => isr.high_watermark(),
            ReplicaRole::Follower(_) | ReplicaRole::Idle => self.high_watermark,
        }
    }

    /// The largest epoch up to `epoch` that has entries, and where those entries end. If the log
    /// has no such epoch, the result is `epoch` with the start of the log (KIP-279).
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> EpochEnd {
        // Epochs never decrease, so a binary search finds the first offset of a later epoch.
        let mut low = 0;
        let mut high = self.log.end().0;
        while low < high {
            let middle = low + (high - low) / 2;
            if self.log.epoch_at(Offset(middle)) <= Some(epoch) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        let end = Offset(low);
        EpochEnd { epoch: self.epoch_before(end).unwrap_or(epoch), end }
    }

    /// Handles an error that you have encountered while using the log directly, as if a method of
    /// [`ReplicaLog`](ReplicaLog#errors) had returned it. Returns the error code for the client.
    pub fn on_log_error(&mut self, error: io::Error) -> ErrorCode {
        match error.kind() {
            io::ErrorKind::ResourceBusy => tracing::warn!("{}: {error}", self.name),
            io::ErrorKind::InvalidData => {
                self.has_failed = true;
                self.directory.fail_replica(self.partition, error);
            }
            _ => self.directory.fail(format_args!("{}: {error}", self.name)),
        }
        ErrorCode::KafkaStorageError
    }

    /// The last epochs that have entries, newest first.
    fn last_epochs(&self) -> Vec<EpochEnd> {
        let mut epochs = Vec::new();
        let mut end = self.log.end();
        while epochs.len() < LogReport::MAX_EPOCHS
            && let Some(epoch) = self.epoch_before(end)
        {
            epochs.push(EpochEnd { epoch, end });
            end = self.end_of_epoch(LeaderEpoch(epoch.0.saturating_sub(1))).end;
        }
        epochs
    }

    fn set_role(&mut self, role: ReplicaRole) {
        self.high_watermark = self.high_watermark();
        self.role = role;
    }

    /// The broker makes a failed replica idle, but only with its next job.
    fn is_offline(&self) -> bool {
        self.has_failed || self.directory.has_failed()
    }

    fn epoch_before(&self, end: Offset) -> Option<LeaderEpoch> {
        if end <= Offset::ZERO || end > self.log.end() {
            return None;
        }
        self.log.epoch_at(Offset(end.0 - 1))
    }

    /// Calls the log, and contains its errors and panics.
    fn call_log<T>(&mut self, call: impl FnOnce(&mut L) -> io::Result<T>) -> Result<T, ErrorCode> {
        catch_panic(|| call(&mut self.log))
            .unwrap_or_else(|panic| Err(invalid_log(panic.to_string())))
            .map_err(|error| self.on_log_error(error))
    }

    fn read_log(&mut self, from: Offset, max_bytes: usize) -> Result<Vec<LogEntry>, ErrorCode> {
        if from >= self.log.end() || max_bytes == 0 {
            return Ok(Vec::new());
        }

        self.call_log(|log| {
            let entries = log.read(from, max_bytes)?;
            if entries.first().is_none_or(|first| first.end <= from) {
                return Err(invalid_log(format!("its log has not returned the entry at {from}")));
            }
            Ok(entries)
        })
    }

    fn append_to_log(&mut self, entry: LogEntry) -> Result<(), ErrorCode> {
        self.call_log(|log| {
            let end = entry.end;
            log.append(entry)?;
            if log.end() != end {
                let text = format!("its log ends at {} after an append up to {end}", log.end());
                return Err(invalid_log(text));
            }
            Ok(())
        })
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
    /// `NOT_ENOUGH_REPLICAS` if the ISR is smaller than `min.insync.replicas`, or an error of
    /// [`leader_isr`](Self::leader_isr).
    pub fn append(&mut self, data: Bytes) -> Result<AppendedEntry, ErrorCode> {
        self.append_batch(1, true, |_, _| data)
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
        let end = match offset.0.checked_add(count.into()) {
            Some(end) if count > 0 => Offset(end),
            _ => return Err(ErrorCode::InvalidRecord),
        };

        let epoch = self.leader_epoch;
        self.append_to_log(LogEntry { offset, end, epoch, data: encode(offset, epoch) })?;
        isr.on_append(end);
        Ok(AppendedEntry { offset, end, isr })
    }

    /// Reads about `max_bytes` of committed entries for a client, and at least one entry if there
    /// is any.
    ///
    /// An empty result does not prove that nothing is committed at `from`. A new leader's high
    /// watermark lags for a moment, and a deposed leader may not have heard of its successor.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if `from` is outside the log, or an error of
    /// [`leader_isr`](Self::leader_isr).
    pub fn read_committed(
        &mut self,
        from: Offset,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, ErrorCode> {
        let high_watermark = self.leader_isr(None)?.high_watermark();
        if from < Offset::ZERO || from > self.log.end() {
            return Err(ErrorCode::OffsetOutOfRange);
        }

        let mut entries = self.read_log(from, max_bytes.max(1))?;
        entries.retain(|entry| entry.end <= high_watermark);
        Ok(entries)
    }

    /// Handles a follower's request, and reads about `max_bytes` of entries for it. With a limit of
    /// 0 nothing is read. `now` is the time of the broker's clock.
    ///
    /// Call this method once, when the request arrives, because each call counts as a sign that the
    /// follower is alive. A fetch can commit entries, so accept fetches only from other brokers.
    pub fn handle_fetch(
        &mut self,
        now: MonoTime,
        request: ReplicaFetchRequest,
        max_bytes: usize,
    ) -> ReplicaFetchResponse {
        ReplicaFetchResponse { request, result: self.fetch(now, request, max_bytes) }
    }

    /// Compares this log with a log that ends at `end`, and whose last entry has `last_epoch`.
    /// Returns `None` if that log is a prefix of this log (rule 1).
    ///
    /// [`handle_fetch`](Self::handle_fetch) makes this comparison for followers. A consumer can use
    /// this method to detect that an unclean election has removed entries that it has read
    /// (KIP-320).
    pub fn find_divergence(&self, end: Offset, last_epoch: LeaderEpoch) -> Option<EpochEnd> {
        // Nearly all fetches end here, without a search.
        if self.epoch_before(end) == Some(last_epoch) {
            return None;
        }

        let own = self.end_of_epoch(last_epoch);
        (own.epoch < last_epoch || own.end < end).then_some(own)
    }

    fn fetch(
        &mut self,
        now: MonoTime,
        request: ReplicaFetchRequest,
        max_bytes: usize,
    ) -> Result<FetchedData, ErrorCode> {
        let ReplicaFetchRequest { follower, follower_epoch, leader_epoch, offset, .. } = request;

        // A caller that finds replicas by name may pass a request for a deleted topic.
        if request.partition != self.partition {
            return Err(ErrorCode::InconsistentTopicId);
        }
        let isr = self.leader_isr(Some(leader_epoch))?;

        // Rule 2.
        if let Some(last_epoch) = request.last_epoch
            && let Some(epoch_end) = self.find_divergence(offset, last_epoch)
        {
            return Ok(FetchedData::Diverged(epoch_end));
        }

        isr.on_follower_fetch(now, follower, follower_epoch, leader_epoch, offset)?;
        let entries = self.read_log(offset, max_bytes)?;
        Ok(FetchedData::Entries { entries, high_watermark: isr.high_watermark() })
    }
}

/// As a follower.
impl<L: ReplicaLog> PartitionReplica<L> {
    /// The leader and the next request to it, if this replica is a follower.
    pub fn fetch_request(&self) -> Option<(FollowedLeader, ReplicaFetchRequest)> {
        let ReplicaRole::Follower(leader) = &self.role else {
            return None;
        };
        if self.is_offline() {
            return None;
        }

        let offset = self.log.end();
        let request = ReplicaFetchRequest {
            partition: self.partition,
            follower: leader.follower,
            follower_epoch: leader.follower_epoch,
            leader_epoch: self.leader_epoch,
            offset,
            last_epoch: self.epoch_before(offset),
        };
        Some((leader.clone(), request))
    }

    /// Appends the leader's entries, or removes the entries that the leader does not have. A late
    /// response is ignored.
    ///
    /// # Errors
    /// The leader's error, `CORRUPT_MESSAGE` if the response does not fit this log, or
    /// `KAFKA_STORAGE_ERROR`. The error is logged already. Pause briefly, and fetch again.
    pub fn handle_fetch_response(
        &mut self,
        response: ReplicaFetchResponse,
    ) -> Result<(), ErrorCode> {
        // Rule 6.
        let leader = match self.fetch_request() {
            Some((leader, request)) if request == response.request => leader.id,
            _ => return Ok(()),
        };

        let result = match response.result {
            Ok(FetchedData::Entries { entries, high_watermark }) => {
                self.append_fetched(entries, high_watermark)
            }
            Ok(FetchedData::Diverged(epoch_end)) => self.truncate(epoch_end),
            Err(error) => Err(error),
        };

        if let Err(error) = result
            && self.fetch_error != Some(error)
        {
            tracing::info!("{}: cannot fetch from broker {leader}: {error}", self.name);
        }
        self.fetch_error = result.err();
        result
    }

    fn append_fetched(
        &mut self,
        entries: Vec<LogEntry>,
        high_watermark: Offset,
    ) -> Result<(), ErrorCode> {
        for entry in entries {
            // The searches in the log rely on this order. An epoch after the requested epoch would
            // also let this replica append a lower epoch once it leads (KAFKA-18723).
            let end = self.log.end();
            let has_later_offsets = end <= entry.offset && entry.offset < entry.end;
            let epochs = self.epoch_before(end)..=Some(self.leader_epoch);
            if !has_later_offsets || !epochs.contains(&Some(entry.epoch)) {
                return Err(ErrorCode::CorruptMessage);
            }
            self.append_to_log(entry)?;
        }

        // Rule 5.
        self.high_watermark = high_watermark.min(self.log.end()).max(Offset::ZERO);
        Ok(())
    }

    fn truncate(&mut self, in_leader: EpochEnd) -> Result<(), ErrorCode> {
        // Rule 3.
        let end = in_leader.end.min(self.end_of_epoch(in_leader.epoch).end);
        if end < Offset::ZERO || end >= self.log.end() {
            return Err(ErrorCode::CorruptMessage);
        }

        if end < self.high_watermark {
            tracing::warn!(
                "{}: the committed entries from offset {end} to {} are lost, because the leader \
                 does not have them; look for an unclean election in the controller's log",
                self.name,
                self.high_watermark
            );
        }
        tracing::info!("{}: truncating from offset {} to {end}", self.name, self.log.end());

        self.high_watermark = self.high_watermark.min(end);
        self.call_log(|log| {
            log.truncate(end)?;
            if log.end() > end {
                let text = format!("its log ends at {} after a truncation to {end}", log.end());
                return Err(invalid_log(text));
            }

            // Rule 4. The log has changed already, so no error of this sync is temporary.
            log.sync().map_err(io::Error::other)
        })?;

        // The log ends earlier if `end` was inside a batch.
        self.high_watermark = self.high_watermark.min(self.log.end());
        Ok(())
    }
}

fn invalid_log(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
