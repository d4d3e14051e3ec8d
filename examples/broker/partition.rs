//! One replica of a partition: its log, and what it does as the leader or as a follower.
//!
//! The library decides the role, and keeps the ISR and the high watermark of a leader in a
//! [`SharedIsr`]. The leader only reports two things to it: its appends, and its followers' fetches.

use std::io;

use bytes::Bytes;
use quorate::broker::replicas::{
    AssignedReplica, FollowedLeader, ReplicaDirectory, ReplicaRole, SharedIsr,
};
use quorate::protocol::batch::{BatchError, UserBatch};
use quorate::protocol::messages::fetch::{EpochEndOffset, FetchPartition, PartitionData};
use quorate::types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use super::log::PartitionLog;

/// Kafka's default of `max.message.bytes`.
const BATCH_BYTES_MAX: usize = 1_048_588;
/// How much a follower requests of each partition.
const FETCH_BYTES_MAX: i32 = 1 << 20;

/// A replica on this broker.
#[derive(Debug)]
pub struct PartitionReplica {
    log: PartitionLog,
    directory: ReplicaDirectory,
    /// The topic and the partition's number, for log lines.
    name: String,
    batch_bytes_max: usize,
    role: ReplicaRole,
    leader_epoch: LeaderEpoch,
    /// The high watermark while this replica does not lead. It is 0 after a restart.
    high_watermark: Offset,
    /// The leader's error for the last fetch, so that it is logged only once.
    fetch_error: ErrorCode,
}

/// A batch in the leader's log. It is committed when the high watermark of `isr` reaches `end`.
#[derive(Debug)]
pub struct AppendedBatch {
    /// The offset of the first record.
    pub base_offset: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The ISR in the leader epoch of the request.
    pub isr: SharedIsr,
}

/// The sender of a Fetch.
#[derive(Debug, Clone, Copy)]
pub enum FetchSender {
    /// It reads up to the high watermark.
    Consumer,
    /// It reads up to the end of the log.
    Follower {
        /// Its broker.
        id: NodeId,
        /// The epoch of its broker.
        broker_epoch: BrokerEpoch,
        /// When the request arrived. `None` if it has waited and is read again: it is then no
        /// news about the follower, which may have crashed meanwhile.
        received_at: Option<MonoTime>,
    },
}

impl PartitionReplica {
    /// A replica without a role.
    pub fn new(log: PartitionLog, directory: ReplicaDirectory) -> PartitionReplica {
        PartitionReplica {
            log,
            directory,
            name: String::new(),
            batch_bytes_max: BATCH_BYTES_MAX,
            role: ReplicaRole::Idle,
            leader_epoch: LeaderEpoch(-1),
            high_watermark: Offset::ZERO,
            fetch_error: ErrorCode::None,
        }
    }

    /// Takes the role and the configuration that the library has assigned.
    pub fn assign(&mut self, assigned: &AssignedReplica) {
        self.name = format!("{}-{}", assigned.topic_name, assigned.partition.index);
        let configured = assigned.configs.get("max.message.bytes").and_then(|it| it.parse().ok());
        self.batch_bytes_max = configured.unwrap_or(BATCH_BYTES_MAX);

        self.high_watermark = self.high_watermark();
        self.role = assigned.role.clone();
        self.leader_epoch = assigned.leader_epoch;
        if let ReplicaRole::Leader(isr) = &self.role {
            isr.start(self.log.end(), self.high_watermark);
        }
    }

    /// The directory of the log.
    pub fn directory(&self) -> &ReplicaDirectory {
        &self.directory
    }

    /// Stops all appends and makes the log durable.
    pub fn close(&mut self) -> io::Result<()> {
        self.high_watermark = self.high_watermark();
        self.role = ReplicaRole::Idle;
        self.log.sync()
    }

    /// Stops all appends and deletes the log.
    pub fn delete(&mut self) -> io::Result<()> {
        self.role = ReplicaRole::Idle;
        self.log.delete()
    }

    /// All batches and the high watermark, in any role.
    pub fn read_all(&self) -> io::Result<(Bytes, Offset)> {
        let batches = self.log.read(Offset::ZERO, self.log.end(), usize::MAX, true)?;
        Ok((batches, self.high_watermark()))
    }

    fn high_watermark(&self) -> Offset {
        match &self.role {
            ReplicaRole::Leader(isr) => isr.high_watermark(),
            _ => self.high_watermark,
        }
    }

    /// Gives up the directory after an I/O error. The controller then elects other leaders.
    fn fail(&self, error: io::Error) -> ErrorCode {
        // Too many open files (ENFILE, EMFILE) are no fault of the disk, and nothing was written.
        if matches!(error.raw_os_error(), Some(23 | 24)) {
            tracing::warn!("{}: {error}; raise the limit with `ulimit -n`", self.name);
        } else {
            self.directory.fail(format_args!("{}: {error}", self.name));
        }
        ErrorCode::KafkaStorageError
    }
}

// As the leader.
impl PartitionReplica {
    /// The ISR, if this replica leads in the requested epoch. -1 accepts any epoch.
    pub fn leader_isr(&self, requested_epoch: i32) -> Result<SharedIsr, ErrorCode> {
        if self.directory.has_failed() {
            return Err(ErrorCode::KafkaStorageError);
        }
        let ReplicaRole::Leader(isr) = &self.role else {
            return Err(ErrorCode::NotLeaderOrFollower);
        };
        isr.check_leader_epoch((requested_epoch >= 0).then_some(LeaderEpoch(requested_epoch)))?;
        Ok(isr.clone())
    }

    /// Appends a producer's batch, unless it is in the log already.
    pub fn produce(
        &mut self,
        bytes: &Bytes,
        is_acks_all: bool,
    ) -> Result<AppendedBatch, ErrorCode> {
        let isr = self.leader_isr(-1)?;
        isr.check_append(is_acks_all)?;

        if bytes.len() > self.batch_bytes_max {
            return Err(ErrorCode::MessageTooLarge);
        }
        let batch = match UserBatch::from_producer(bytes) {
            Ok(batch) if !batch.header().is_transactional() => batch,
            Err(BatchError::Crc { .. }) => return Err(ErrorCode::CorruptMessage),
            _ => return Err(ErrorCode::InvalidRecord),
        };

        // The original of a duplicate may not be committed yet. So its response must wait for the
        // high watermark too, or a record that only this replica has would be acknowledged.
        if let Some(base_offset) = self.log.producers().find_duplicate(batch.header()) {
            let end = base_offset + batch.header().offset_count;
            return Ok(AppendedBatch { base_offset, end, isr });
        }
        self.log.producers().check_sequence(batch.header())?;

        let base_offset = self.log.end();
        let batch = batch.with_position(base_offset, self.leader_epoch);
        self.log.append(&batch).map_err(|error| self.fail(error))?;
        isr.on_append(self.log.end());
        Ok(AppendedBatch { base_offset, end: self.log.end(), isr })
    }

    /// Handles one partition of a Fetch. `PartitionLog::read` explains the limits.
    pub fn fetch(
        &self,
        sender: FetchSender,
        request: &FetchPartition,
        max_bytes: usize,
        needs_one_batch: bool,
    ) -> Result<PartitionData, ErrorCode> {
        let isr = self.leader_isr(request.current_leader_epoch)?;
        let offset = Offset(request.fetch_offset);

        // A follower whose last epoch is not in our log, or ends earlier here, has records that we
        // do not have. Its offset says nothing about our records, so the ISR must not hear of it.
        if request.last_fetched_epoch >= 0 {
            let (epoch, end) = self.log.end_of_epoch(LeaderEpoch(request.last_fetched_epoch));
            if epoch.0 < request.last_fetched_epoch || end < offset {
                let diverging_epoch =
                    EpochEndOffset { epoch: epoch.0, end_offset: end.0, ..Default::default() };
                return Ok(PartitionData { diverging_epoch, ..empty_response(&isr) });
            }
        }
        if offset < Offset::ZERO || offset > self.log.end() {
            return Err(ErrorCode::OffsetOutOfRange);
        }

        if let FetchSender::Follower { id, broker_epoch, received_at: Some(now) } = sender {
            let leader_epoch = LeaderEpoch(request.current_leader_epoch);
            isr.on_follower_fetch(now, id, broker_epoch, leader_epoch, offset)?;
        }

        // Records above the high watermark can be lost with this broker, so consumers do not see them.
        let response = empty_response(&isr);
        let end = match sender {
            FetchSender::Consumer => Offset(response.high_watermark),
            FetchSender::Follower { .. } => self.log.end(),
        };
        let records = self.log.read(offset, end, max_bytes, needs_one_batch);
        Ok(PartitionData { records: Some(records.map_err(|error| self.fail(error))?), ..response })
    }

    /// Handles one partition of ListOffsets. Returns the offset and its timestamp, or -1 for none.
    pub fn list_offset(
        &self,
        requested_epoch: i32,
        timestamp: i64,
        is_follower: bool,
    ) -> Result<(i64, i64), ErrorCode> {
        const LATEST: i64 = -1;
        const EARLIEST: i64 = -2;
        const EARLIEST_LOCAL: i64 = -4;

        let isr = self.leader_isr(requested_epoch)?;
        let end = if is_follower { self.log.end() } else { isr.high_watermark() };
        match timestamp {
            EARLIEST | EARLIEST_LOCAL => Ok((0, -1)),
            // The previous leader may have reported a higher offset (KIP-207).
            LATEST.. if end < isr.epoch_start() => Err(ErrorCode::OffsetNotAvailable),
            LATEST => Ok((end.0, -1)),
            0.. => {
                let found =
                    self.find_time(WallTime(timestamp)).map_err(|error| self.fail(error))?;
                let visible = found.filter(|(offset, _)| *offset < end);
                Ok(visible.map_or((-1, -1), |(offset, time)| (offset.0, time.0)))
            }
            _ => Err(ErrorCode::UnsupportedVersion),
        }
    }

    /// The first record at `time` or later. In a compressed batch, it is the batch's first record.
    fn find_time(&self, time: WallTime) -> io::Result<Option<(Offset, WallTime)>> {
        let Some(batch) = self.log.find_time(time)? else {
            return Ok(None);
        };
        Ok(Some(match batch.records().flatten().find(|record| record.timestamp >= time) {
            Some(record) => (record.offset, record.timestamp),
            None => (batch.header().base_offset, batch.header().base_timestamp),
        }))
    }

    /// Handles one partition of OffsetForLeaderEpoch, with which consumers detect truncations
    /// (KIP-320). Returns -1 for an unknown epoch.
    pub fn end_of_epoch(
        &self,
        requested_epoch: i32,
        epoch: LeaderEpoch,
    ) -> Result<(LeaderEpoch, Offset), ErrorCode> {
        self.leader_isr(requested_epoch)?;
        if epoch.0 < 0 || epoch > self.leader_epoch {
            return Ok((LeaderEpoch(-1), Offset(-1)));
        }
        Ok(self.log.end_of_epoch(epoch))
    }
}

/// A response without records.
fn empty_response(isr: &SharedIsr) -> PartitionData {
    // Without transactions all committed records are stable, and without retention the log starts at 0.
    let Offset(high_watermark) = isr.high_watermark();
    PartitionData {
        high_watermark,
        last_stable_offset: high_watermark,
        log_start_offset: 0,
        records: Some(Bytes::new()),
        ..Default::default()
    }
}

// As a follower.
impl PartitionReplica {
    /// The leader to fetch from.
    pub fn followed_leader(&self) -> Option<&FollowedLeader> {
        match &self.role {
            ReplicaRole::Follower(leader) if !self.directory.has_failed() => Some(leader),
            _ => None,
        }
    }

    /// The request for the next records. It also acknowledges all earlier ones.
    pub fn fetch_request(&self, index: i32) -> FetchPartition {
        FetchPartition {
            partition: index,
            current_leader_epoch: self.leader_epoch.0,
            fetch_offset: self.log.end().0,
            last_fetched_epoch: self.log.last_epoch().map_or(-1, |epoch| epoch.0),
            log_start_offset: 0,
            partition_max_bytes: FETCH_BYTES_MAX,
            ..Default::default()
        }
    }

    /// Appends the leader's records, or removes those that the leader does not have.
    pub fn handle_fetch_response(
        &mut self,
        leader: NodeId,
        request: &FetchPartition,
        response: &PartitionData,
    ) {
        // The role, the epoch or the log may have changed while the request was in flight.
        let is_following = self.followed_leader().is_some_and(|followed| followed.id == leader);
        if !is_following || *request != self.fetch_request(request.partition) {
            return;
        }

        let result = if !response.error_code.is_none() {
            Err(response.error_code)
        } else if response.diverging_epoch.end_offset >= 0 {
            self.truncate(&response.diverging_epoch)
        } else {
            self.append_fetched(response)
        };

        let error = result.err().unwrap_or(ErrorCode::None);
        if error != self.fetch_error && !error.is_none() {
            tracing::info!("{}: cannot fetch from broker {leader}: {error}", self.name);
        }
        self.fetch_error = error;
    }

    /// Both logs agree at most up to the earlier of their ends of the epoch. If they differ before
    /// that, the next fetch shows it (KIP-279).
    fn truncate(&mut self, leaders: &EpochEndOffset) -> Result<(), ErrorCode> {
        let (_, our_end) = self.log.end_of_epoch(LeaderEpoch(leaders.epoch));
        let end = our_end.min(Offset(leaders.end_offset));
        tracing::info!("{}: truncating from offset {} to {end}", self.name, self.log.end());

        self.log.truncate(end).map_err(|error| self.fail(error))?;
        self.high_watermark = self.high_watermark.min(self.log.end());
        Ok(())
    }

    fn append_fetched(&mut self, response: &PartitionData) -> Result<(), ErrorCode> {
        for batch in UserBatch::split(response.records.clone().unwrap_or_default()) {
            let batch = batch.map_err(|_| ErrorCode::CorruptMessage)?;
            if !self.log.can_append(batch.header()) {
                return Err(ErrorCode::CorruptMessage);
            }
            self.log.append(&batch).map_err(|error| self.fail(error))?;
        }

        self.high_watermark = Offset(response.high_watermark).clamp(Offset::ZERO, self.log.end());
        Ok(())
    }
}
